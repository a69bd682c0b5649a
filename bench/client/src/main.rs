//! Compares the Rust client with rust-rdkafka on one node, and prints the tables of `docs/bench/client.md`.
//!
//! Each producer and consumer is a child process, which reports the CPU time of all its threads.

mod load;
mod with_rdkafka;
mod with_thalweg;

use load::{Load, Result, Sink};
use rustix::time::ClockId;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use thalweg_client::{Admin, Client, ClientOptions, NewTopic};

const USAGE: &str = "usage: cargo xtask bench client [--binary FILE] [--rounds N]";

const PARTITIONS: i32 = 200;
const FLAT_OUT_RECORDS: u64 = 5_000_000;
/// Records per second, and seconds, of the steady case.
const STEADY_RATE: u64 = 50_000;
const STEADY_SECONDS: u64 = 8;
/// The time that a consumer gets to join its group before the steady case produces.
const JOIN_TIME: Duration = Duration::from_secs(2);

/// Each library's API with a future per record, and its fastest API.
const APIS: [&str; 4] = [
    "thalweg-each",
    "rdkafka-each",
    "thalweg-fastest",
    "rdkafka-fastest",
];
const MEASURES: [&str; 5] = [
    "producing flat out, thousand records per CPU-second",
    "consuming flat out, thousand records per CPU-second",
    "producing steadily, thousand records per CPU-second",
    "consuming steadily, thousand records per CPU-second",
    "end-to-end p99 at the steady rate, ms",
];

/// The value of each of [`MEASURES`] in one round.
type Round = [f64; MEASURES.len()];

fn main() -> Result<()> {
    let args = Vec::from_iter(std::env::args().skip(1));
    let args = Vec::from_iter(args.iter().map(String::as_str));

    if let ["child", role, api, bootstrap, topic, record_count, rate] = args[..] {
        let load = Load {
            bootstrap: bootstrap.to_owned(),
            topic: topic.to_owned(),
            record_count: record_count.parse()?,
            rate: Some(rate.parse()?).filter(|rate| *rate > 0),
        };
        return block_on(run_child(role, api, &load));
    }

    let mut binary = std::env::var("THALWEG_CONFORMANCE_BINARY").ok();
    let mut round_count = 5;
    for option in args.chunks(2) {
        match option {
            ["--binary", file] => binary = Some((*file).to_owned()),
            ["--rounds", count] => round_count = count.parse::<usize>()?.max(1),
            _ => return Err(USAGE.into()),
        }
    }

    compare(&binary.ok_or(USAGE)?, round_count)
}

fn block_on<T>(future: impl Future<Output = Result<T>>) -> Result<T> {
    let mut builder = tokio::runtime::Builder::new_current_thread();

    builder.enable_all().build()?.block_on(future)
}

/// Runs one producer or consumer, and prints its CPU time and the p99 latency in microseconds.
async fn run_child(role: &str, api: &str, load: &Load) -> Result<()> {
    let mut sink = Sink::new(load);

    match (role, api) {
        ("produce", "thalweg-each") => with_thalweg::produce(load, true).await?,
        ("produce", "thalweg-fastest") => with_thalweg::produce(load, false).await?,
        ("produce", "rdkafka-each") => with_rdkafka::produce_with_futures(load).await?,
        ("produce", "rdkafka-fastest") => with_rdkafka::produce_with_callbacks(load)?,
        ("consume", "thalweg-each") => with_thalweg::consume_each(load, &mut sink).await?,
        ("consume", "thalweg-fastest") => with_thalweg::consume_batches(load, &mut sink).await?,
        ("consume", "rdkafka-each") => with_rdkafka::consume_as_stream(load, &mut sink).await?,
        ("consume", "rdkafka-fastest") => with_rdkafka::consume_by_polling(load, &mut sink)?,
        _ => return Err(format!("cannot {role} with {api}").into()),
    }

    let cpu_us = load::micros(ClockId::ProcessCPUTime);
    println!("{cpu_us} {}", sink.p99_us().unwrap_or(0));
    Ok(())
}

fn compare(binary: &str, round_count: usize) -> Result<()> {
    let mut rounds: [Vec<Round>; APIS.len()] = Default::default();

    for round in 0..round_count {
        // Rotate the order, so that no API always runs first.
        for turn in 0..APIS.len() {
            let index = (round + turn) % APIS.len();

            let measured = measure(binary, APIS[index])?;
            eprintln!("round {round}, {}: {measured:.1?}", APIS[index]);
            rounds[index].push(measured);
        }
    }

    println!(
        "rust-rdkafka with librdkafka {}",
        rdkafka::util::get_rdkafka_version().1
    );
    print_table("A future for each record", &rounds[0], &rounds[1]);
    print_table("The fastest API of each library", &rounds[2], &rounds[3]);
    Ok(())
}

/// Runs both cases with one API, on a new node.
fn measure(binary: &str, api: &str) -> Result<Round> {
    let (mut node, bootstrap) = start_node(binary)?;

    let flat_out = create_load(&bootstrap, "flat-out", FLAT_OUT_RECORDS, None)?;
    let produced = finish(start_child("produce", api, &flat_out)?, &flat_out)?;
    let consumed = finish(start_child("consume", api, &flat_out)?, &flat_out)?;

    let steady = create_load(
        &bootstrap,
        "steady",
        STEADY_RATE * STEADY_SECONDS,
        Some(STEADY_RATE),
    )?;
    let consumer = start_child("consume", api, &steady)?;
    std::thread::sleep(JOIN_TIME);

    let steadily_produced = finish(start_child("produce", api, &steady)?, &steady)?;
    let steadily_consumed = finish(consumer, &steady)?;

    // This closes the node's standard input, which stops it.
    node.wait()?;

    Ok([
        produced.thousands_per_cpu_second,
        consumed.thousands_per_cpu_second,
        steadily_produced.thousands_per_cpu_second,
        steadily_consumed.thousands_per_cpu_second,
        steadily_consumed.p99_ms,
    ])
}

/// Starts a node that does not sync, so that the disk does not hide the latency of the clients. Returns its address.
fn start_node(binary: &str) -> Result<(Child, String)> {
    let mut node = Command::new(binary)
        .args([
            "dev",
            "--temporary",
            "--free-ports",
            "--services=none",
            "--control",
        ])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;

    let mut line = String::new();
    let stdout = node.stdout.as_mut().expect("the output is piped");
    BufReader::new(stdout).read_line(&mut line)?;

    let cluster: serde_json::Value = serde_json::from_str(&line)?;
    let bootstrap = cluster["bootstrap_servers"].as_str();
    Ok((
        node,
        bootstrap.ok_or("the node printed no address")?.to_owned(),
    ))
}

fn create_load(bootstrap: &str, topic: &str, record_count: u64, rate: Option<u64>) -> Result<Load> {
    let new_topic = NewTopic {
        name: topic.to_owned(),
        partitions: Some(PARTITIONS),
        ..NewTopic::default()
    };

    block_on(async {
        let client = Client::connect(bootstrap, ClientOptions::default()).await?;
        Ok(Admin::new(client).create_topic(&new_topic, false).await?)
    })?;

    Ok(Load {
        bootstrap: bootstrap.to_owned(),
        topic: topic.to_owned(),
        record_count,
        rate,
    })
}

fn start_child(role: &str, api: &str, load: &Load) -> Result<Child> {
    let child = Command::new(std::env::current_exe()?)
        .args(["child", role, api, &load.bootstrap, &load.topic])
        .args([load.record_count, load.rate.unwrap_or(0)].map(|number| number.to_string()))
        .stdout(Stdio::piped())
        .spawn()?;

    Ok(child)
}

struct ChildResult {
    thousands_per_cpu_second: f64,
    p99_ms: f64,
}

fn finish(child: Child, load: &Load) -> Result<ChildResult> {
    let output = child.wait_with_output()?;
    if !output.status.success() {
        return Err(format!("a client failed: {}", output.status).into());
    }

    let text = String::from_utf8(output.stdout)?;
    let (cpu_us, p99_us) = text
        .trim()
        .split_once(' ')
        .ok_or("a client printed no result")?;

    Ok(ChildResult {
        thousands_per_cpu_second: load.record_count as f64 * 1e3 / cpu_us.parse::<f64>()?,
        p99_ms: p99_us.parse::<f64>()? / 1e3,
    })
}

fn print_table(title: &str, ours: &[Round], theirs: &[Round]) {
    println!("\n### {title}\n");
    println!("| | Thalweg | rust-rdkafka | ratio |\n|---|--:|--:|--:|");

    for (index, measure) in MEASURES.iter().enumerate() {
        let (our_median, our_cell) = summarize(ours, index);
        let (their_median, their_cell) = summarize(theirs, index);

        let ratio = our_median / their_median;
        println!("| {measure} | {our_cell} | {their_cell} | {ratio:.2} |");
    }
}

/// Returns the median of one measure, and a table cell with its range.
fn summarize(rounds: &[Round], index: usize) -> (f64, String) {
    let mut values = Vec::from_iter(rounds.iter().map(|round| round[index]));
    values.sort_by(f64::total_cmp);

    let median = values[values.len() / 2];
    let lowest = values[0];
    let highest = values[values.len() - 1];
    let decimals = usize::from(median < 100.0);

    (
        median,
        format!("{median:.decimals$} ({lowest:.decimals$} to {highest:.decimals$})"),
    )
}
