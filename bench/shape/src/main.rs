//! A cheap open-loop client whose requests have a fixed shape. See `bench/README.md`.
//!
//! An ordinary producer sends smaller batches to a faster broker, which hides the difference. This one sends the same
//! requests to any Kafka broker, and to the bare program in `bench/floor`.
//!
//! The program prints "window" when a measurement starts and when it ends, and then the results as JSON. A search
//! prints only the results. Any error ends the process, including a record that is lost, repeated or out of order.

mod bare;
mod clock;
mod cluster;
mod kafka;
mod latencies;
mod ledger;
mod load;
mod producer;
mod request;
mod search;

use clap::Parser;
use cluster::Cluster;
use load::{Load, Report, Trial};
use producer::Arrivals;
use request::Shape;
use std::io;
use std::num::{NonZeroU16, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

#[derive(Parser)]
struct Options {
    /// A broker as HOST:PORT, or the addresses that the bare program has printed
    #[arg(long)]
    address: String,
    /// An empty topic
    #[arg(long, required_unless_present = "bare")]
    topic: Option<String>,
    /// Load the bare program instead of a Kafka cluster
    #[arg(long, conflicts_with = "topic")]
    bare: bool,
    /// The number of partitions that the topic has
    #[arg(long, default_value = "200")]
    partitions: NonZeroU16,
    /// The number of producers, each of which connects to every leader
    #[arg(long, default_value = "4")]
    producers: NonZeroUsize,
    #[command(flatten)]
    shape: Shape,
    /// The rate of all producers together, or 0 for no limit. A search starts at this rate
    #[arg(long, default_value = "50000")]
    records_per_second: u32,
    /// How requests are spread over time
    #[arg(long, default_value = "even")]
    arrivals: Arrivals,
    /// The time under load before each measurement
    #[arg(long, default_value = "2", value_parser = parse_seconds)]
    lead_in_seconds: Duration,
    /// The length of each measurement
    #[arg(long, default_value = "10", value_parser = parse_seconds)]
    seconds: Duration,
    /// The number of records after which a measurement ends early
    #[arg(long)]
    max_records: Option<u64>,
    /// Search for the highest rate whose end-to-end p99 latency is at most this long
    #[arg(long)]
    search_p99_ms: Option<u32>,
}

fn parse_seconds(text: &str) -> io::Result<Duration> {
    let seconds = text.parse().map_err(io::Error::other)?;
    Duration::try_from_secs_f64(seconds).map_err(io::Error::other)
}

fn main() {
    exit_on_error(run(&Options::parse()));
}

fn run(options: &Options) -> io::Result<()> {
    let rate = (options.records_per_second > 0).then_some(f64::from(options.records_per_second));
    if options.search_p99_ms.is_some() && rate.is_none() {
        return Err(io::Error::other("a search needs a rate to start at"));
    }

    let partitions = options.partitions.get();
    let cluster: Arc<dyn Cluster> = match &options.topic {
        Some(topic) => Arc::new(kafka::Kafka::describe(&options.address, topic, partitions)?),
        None => Arc::new(bare::Bare::new(&options.address, partitions)),
    };
    let mut load = Load::start(&cluster, options.shape, options.producers.get())?;

    let trial = Trial {
        records_per_second: rate,
        arrivals: options.arrivals,
        lead_in: options.lead_in_seconds,
        duration: options.seconds,
        max_records: options.max_records.unwrap_or(u64::MAX),
    };
    let report = match options.search_p99_ms.zip(rate) {
        Some((bound_ms, first_rate)) => search(&mut load, trial, first_rate, bound_ms)?,
        None => load.run(trial, || println!("window"))?,
    };

    println!("{report}");
    Ok(())
}

/// Returns the results at the highest rate whose end-to-end p99 latency is at most `bound_ms`.
fn search(load: &mut Load, trial: Trial, first_rate: f64, bound_ms: u32) -> io::Result<Report> {
    let best = search::highest_rate(first_rate, |rate| {
        let trial = Trial {
            records_per_second: Some(rate),
            ..trial
        };
        let report = load.run(trial, || {})?;
        eprintln!("{rate:.0} records/s: p99 of {:.1} ms", report.p99_ms);

        let is_within_bound = report.unsent_requests == 0 && report.p99_ms <= f64::from(bound_ms);
        Ok(is_within_bound.then_some(report))
    })?;

    best.ok_or_else(|| io::Error::other(format!("no rate has a p99 within {bound_ms} ms")))
}

/// Ends the process if a thread has failed, because the measurement would be wrong.
fn exit_on_error<T>(result: io::Result<T>) -> T {
    result.unwrap_or_else(|error| {
        eprintln!("bench-shape: {error}");
        std::process::exit(1)
    })
}
