//! `thalweg demo --tiered`: moves most of the demo's ride events to an object store, then reads all events again.

use super::rides::{self, DemoPlan, RidesReport};
use cli_common::output::{Failure, format_bytes, format_thousands, print_line};
use client::{Admin, Client, ClientOptions};
use config::Properties;
use std::path::Path;
use tokio::time::{Duration, Instant};

/// Configs that make the tiered storage background tasks run frequently, so that the demo does not have to wait for
/// them.
const SHORT_TASK_INTERVALS: [(&str, &str); 2] = [
    ("remote.log.manager.task.interval.ms", "100"),
    ("log.retention.check.interval.ms", "100"),
];
/// Topic configs that delete local segments as soon as they are uploaded.
pub(super) const TIERED_TOPIC_CONFIGS: &[(&str, &str)] = &[
    ("remote.storage.enable", "true"),
    ("segment.bytes", "1048576"),
    ("local.retention.bytes", "1"),
];
/// Timeout for offloading segments to the object store.
const OFFLOAD_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum bytes that stay on local disk per partition: the active segment and one being uploaded.
const MAX_LOCAL_BYTES: i64 = 2 << 20;

/// Configures a directory as the node's remote storage.
pub(super) fn set_store(properties: &mut Properties, store: &Path) {
    properties.set("remote.log.storage.system.enable", "true");
    properties.set("rsm.config.storage.backend.class", "FileSystemStorage");
    properties.set("rsm.config.storage.root", store.display().to_string());

    for (name, value) in SHORT_TASK_INTERVALS {
        properties.set(name, value);
    }
}

/// Produces the demo's ride events, waits until most have been deleted from local disk, and reads all of them again.
pub(super) fn run(plan: &DemoPlan, store: &Path) -> Result<(), Failure> {
    let report = rides::run(plan)?;
    plan.progress.finish_and_clear();
    let local_bytes = cli_common::runtime::block_on(wait_for_offload(plan))?;

    let started = Instant::now();
    let read = rides::reread_events(plan, &report)?;
    print_results(&report, store, local_bytes, read, started.elapsed())
}

/// Waits until the topic uses at most `MAX_LOCAL_BYTES` of local disk per partition. Returns the topic's total local
/// size in bytes.
async fn wait_for_offload(plan: &DemoPlan) -> Result<i64, Failure> {
    let client = Client::connect(&plan.bootstrap, ClientOptions::default()).await?;
    let admin = Admin::new(client.clone());
    let topics = [client.refresh_topic(&plan.topic, false).await?];

    let deadline = Instant::now() + OFFLOAD_TIMEOUT;
    loop {
        let mut local_bytes = 0;
        for node in client.metadata().brokers.keys() {
            let dirs = admin.describe_topic_log_dirs(*node, &topics).await?;
            for replica in dirs.iter().flat_map(|dir| &dir.replicas) {
                local_bytes += replica.size_bytes;
            }
        }
        if local_bytes <= MAX_LOCAL_BYTES * i64::from(plan.partitions) {
            return Ok(local_bytes);
        }

        if Instant::now() > deadline {
            return Err(Failure::msg(
                "timed out waiting for the rides to be uploaded to tiered storage; see the node's log",
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn print_results(
    report: &RidesReport,
    store: &Path,
    local_bytes: i64,
    read: u64,
    elapsed: Duration,
) -> Result<(), Failure> {
    let print_row = |label: &str, text: String| print_line(format_args!("{label:<10} {text}"));

    let records = format_thousands(report.records);
    let bytes = format_bytes(report.bytes);
    print_row("sent", format!("{records} rides, {bytes}"))?;

    let local = format_bytes(local_bytes.unsigned_abs());
    let store = store.display();
    print_row(
        "tiered",
        format!("{local} left on local disk; the rest is in {store}"),
    )?;

    let seconds = elapsed.as_secs_f64();
    print_row(
        "read",
        format!("verified {read} records from the beginning in {seconds:.2} s: all intact"),
    )
}
