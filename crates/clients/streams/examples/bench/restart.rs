//! Restart benchmark. A process counts the records of many keys, and is then killed and restarted. The benchmark
//! measures how long the restarted process takes to emit an updated count for the first key.

use crate::measure::{ResultConsumer, fill_topic, produce_records};
use crate::process::{MeasuredProcess, new_group};
use crate::{RESTART_BENCH_NAME_PREFIX, TOPICS};
use client::{Admin, Client, ClientOptions, Isolation};
use thalweg_streams::Error;
use tokio::time::Instant;

pub(crate) async fn run(bootstrap: &str, rows: u64, command: &[&str]) -> Result<(), Error> {
    let client = Client::connect(bootstrap, ClientOptions::default()).await?;
    let (topic, group) = (
        format!("{RESTART_BENCH_NAME_PREFIX}{rows}"),
        new_group("restart"),
    );
    fill_topic(&client, &topic, rows, rows).await?;
    fill_topic(&client, TOPICS[2], 0, 1).await?;
    let mut process = MeasuredProcess::start(command, bootstrap, &topic, &group)?;
    process
        .wait_until_consumed(&Admin::new(client.clone()), &topic)
        .await?;
    let before = process.kill_and_report_usage()?;
    let mut results = ResultConsumer::consume_from_latest(&client).await?;
    produce_records(&client, &topic, 0..1, rows).await?;
    let started = Instant::now();
    let process = MeasuredProcess::start(command, bootstrap, &topic, &group)?;
    let count = results.next_result_value().await;
    let (first, cost) = (
        started.elapsed().as_millis(),
        process.kill_and_report_usage()?,
    );
    // Every run of this benchmark appends one more record with the first key, so the expected count is derived from the
    // topic's end offset.
    let (_, end) = client
        .offset_range(&topic, 0, Isolation::ReadUncommitted)
        .await?;
    let expected = end.unsigned_abs() - rows + 1;
    if count? != expected.to_be_bytes() {
        return Err(Error::Invalid(format!(
            "the first result after the restart is not the expected count of {expected}"
        )));
    }
    println!("{rows:>9} rows  counting {before}  restart {cost}  first result {first:>6} ms");
    Ok(())
}
