//! Measures the resource use of a Thalweg streams application, for comparison with an equivalent Kafka Streams
//! application.
//!
//! - `bench app ..` runs the Thalweg application.
//! - `bench measure ..` fills the input topics and starts the application under test, appending the arguments BOOTSTRAP
//!   OPERATION APPLICATION GUARANTEE to its command line. Once the application has consumed all input, the benchmark
//!   reads its CPU time and memory use.
//! - `bench restart ..` also kills the application, restarts it, and waits for its first result.
//!
//! The script `bench/streams/run` runs the benchmarks for Thalweg and for Kafka Streams in turn.

mod measure;
mod process;
mod restart;

use std::time::Duration;
use thalweg_streams::dsl::{Materialized, StreamsBuilder, TimeWindows};
use thalweg_streams::{App, Error, ProcessingGuarantee, StreamsOptions};

/// The input topic, the table topic for joins, and the output topic.
const TOPICS: [&str; 3] = ["bench-in", "bench-table", "bench-out"];
/// The name prefix of the restart benchmark's input topics. If the OPERATION argument starts with this prefix, the
/// application treats it as a topic name and counts that topic's records by key.
const RESTART_BENCH_NAME_PREFIX: &str = "bench-rows-";

fn build_topology(operation: &str, builder: &StreamsBuilder) {
    let is_restart = operation.starts_with(RESTART_BENCH_NAME_PREFIX);
    let records = builder.stream::<String, String>(if is_restart { operation } else { TOPICS[0] });
    match if is_restart { "count" } else { operation } {
        "map" => records
            .map_values(|_, value| value.to_uppercase())
            .to(TOPICS[2]),
        "count" => records
            .group_by_key()
            .count("counts")
            .to_stream()
            .to(TOPICS[2]),
        "windowed" => {
            let windows = TimeWindows::of_size(Duration::from_secs(10));
            let counts = records
                .group_by_key()
                .windowed_by(windows)
                .count("counts")
                .to_stream();
            counts.to(TOPICS[2]);
        }
        "join" => {
            let rows =
                builder.materialized_table::<String, String>(TOPICS[1], Materialized::from("rows"));
            records
                .join_table(&rows, |left, right| format!("{left}{right}"))
                .to(TOPICS[2]);
        }
        other => panic!("unknown operation {other}: expected map, count, windowed or join"),
    }
}

fn usage_error() -> Error {
    let usage = "bench app BOOTSTRAP OPERATION APPLICATION GUARANTEE | \
                 bench measure BOOTSTRAP OPERATION RECORDS COMMAND.. | bench restart BOOTSTRAP ROWS COMMAND..";
    Error::Invalid(format!("usage: {usage}"))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    match *words {
        ["app", bootstrap, operation, application, guarantee] => {
            let guarantee = match guarantee {
                "at_least_once" => ProcessingGuarantee::AtLeastOnce,
                _ => ProcessingGuarantee::ExactlyOnce,
            };
            let options = StreamsOptions {
                guarantee,
                ..StreamsOptions::with_bootstrap(bootstrap)
            };
            App::new(
                application,
                |builder| build_topology(operation, builder),
                options,
            )?
            .run()
            .await
        }
        ["measure", bootstrap, operation, records, ref command @ ..] if !command.is_empty() => {
            let records = records.parse().map_err(|_| usage_error())?;
            measure::run(bootstrap, operation, records, command).await
        }
        ["restart", bootstrap, rows, ref command @ ..] if !command.is_empty() => {
            restart::run(bootstrap, rows.parse().map_err(|_| usage_error())?, command).await
        }
        _ => Err(usage_error()),
    }
}
