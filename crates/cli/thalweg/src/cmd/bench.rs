//! `thalweg bench`: measures a cluster's throughput and latency from a client.
//!
//! Defaults and reported statistics match Kafka's perf tools, so results are comparable. A record's latency runs from
//! when it is handed to the producer until the broker's response is read.

mod consume;
mod latencies;
mod produce;
mod report;
mod round_trip;

use crate::cmd::produce::{CreationNotice, ProducerArgs};
use crate::invalid_value::InvalidValue;
use clap::Subcommand;
use cli_common::examples;
use cli_common::options::ConnectionArgs;
use cli_common::output::Failure;
use report::print_result;

/// Default `batch.size` of Kafka's producer.
const BATCH_BYTES: usize = 16 * 1024;

/// The largest record value, which is allocated before the measurement.
const MAX_RECORD_BYTES: usize = 256 << 20;

#[derive(Subcommand)]
pub(crate) enum BenchCommand {
    /// Produce records at full speed or at a fixed rate
    #[command(after_help = examples!(
        "thalweg bench produce load -n 10000",
        "thalweg bench produce load -n 5000 --rate 10000 --size 100 --linger 0",
    ))]
    Produce {
        /// The topic
        topic: String,
        /// Number of records
        #[arg(long, short = 'n', alias = "num-records", default_value_t = 1_000_000)]
        records: u64,
        /// Size of each record value, such as 100 or 1KiB (letters, different in each record)
        #[arg(long, short, alias = "record-size", default_value_t = 1024, value_name = "SIZE", value_parser = parse_record_size)]
        size: usize,
        /// Records per second [default: unlimited]
        #[arg(long, short, alias = "throughput", value_parser = clap::value_parser!(u64).range(1..))]
        rate: Option<u64>,
        #[command(flatten)]
        producer_args: ProducerArgs,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Consume a topic from the beginning
    #[command(after_help = examples!("thalweg bench consume load", "thalweg bench consume load -n 1000 -o json"))]
    Consume {
        /// The topic
        topic: String,
        /// Number of records [default: all]
        #[arg(long, short = 'n', alias = "messages")]
        records: Option<u64>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Measure end-to-end latency, one record at a time
    #[command(after_help = examples!("thalweg bench latency load -n 100"))]
    Latency {
        /// The topic
        topic: String,
        /// Number of records
        #[arg(long, short = 'n', alias = "num-records", default_value_t = 10_000)]
        records: u64,
        /// Size of each record value, such as 100 or 1KiB
        #[arg(long, short, alias = "record-size", default_value_t = 1024, value_name = "SIZE", value_parser = parse_record_size)]
        size: usize,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

fn parse_record_size(text: &str) -> Result<usize, InvalidValue> {
    let size = cli_common::units::parse_size(text)?;
    if size <= MAX_RECORD_BYTES {
        Ok(size)
    } else {
        Err(InvalidValue::RecordTooLarge)
    }
}

impl BenchCommand {
    pub(crate) fn connection(&self) -> &ConnectionArgs {
        match self {
            BenchCommand::Produce { connection, .. }
            | BenchCommand::Consume { connection, .. }
            | BenchCommand::Latency { connection, .. } => connection,
        }
    }
}

pub(crate) async fn run(command: BenchCommand) -> Result<(), Failure> {
    let format = command.connection().output;
    let timeout = command.connection().timeout();
    let client = command.connection().connect().await?;

    let result = match command {
        BenchCommand::Produce {
            topic,
            records,
            size,
            rate,
            producer_args,
            ..
        } => {
            let load = produce::ProduceWorkload {
                topic: &topic,
                records,
                size,
                rate,
            };
            let options = producer_args.producer_options(BATCH_BYTES, timeout)?;

            let mut creation_notice = CreationNotice::prepare(&client, &topic).await?;
            let result = produce::run(client, &load, options).await;
            creation_notice.print_if_created();
            result?
        }
        BenchCommand::Consume { topic, records, .. } => {
            consume::run(client, &topic, records, timeout).await?
        }
        BenchCommand::Latency {
            topic,
            records,
            size,
            ..
        } => {
            let mut creation_notice = CreationNotice::prepare(&client, &topic).await?;
            let result = round_trip::run(client, &topic, records, size).await;
            creation_notice.print_if_created();
            result?
        }
    };

    print_result(&result, format)
}
