//! `thalweg demo --tiered`: moves most of the rides to an object store, then reads all of them again.

use super::rides::{self, Plan, Report};
use cli_common::output::{Failure, grouped, line, size};
use client::{Admin, Client, ClientOptions};
use config::Properties;
use std::path::Path;
use tokio::time::{Duration, Instant};

/// Short task intervals, so that the demo does not have to wait.
const HURRY: [(&str, &str); 2] =
    [("remote.log.manager.task.interval.ms", "100"), ("log.retention.check.interval.ms", "100")];
/// Topic configs that delete local segments as soon as they are uploaded.
pub(super) const TOPIC: &[(&str, &str)] =
    &[("remote.storage.enable", "true"), ("segment.bytes", "1048576"), ("local.retention.bytes", "1")];
/// Timeout for offloading segments to the object store.
const PATIENCE: Duration = Duration::from_secs(120);
const LOOK: Duration = Duration::from_millis(50);
/// Maximum bytes that stay on local disk per partition: the active segment and one being uploaded.
const LEFT_BYTES_MAX: i64 = 2 << 20;

/// Configures a directory as the node's remote storage.
pub(super) fn set_store(properties: &mut Properties, store: &Path) {
    properties.set("remote.log.storage.system.enable", "true");
    properties.set("rsm.config.storage.backend.class", "FileSystemStorage");
    properties.set("rsm.config.storage.root", store.display().to_string());
    HURRY.iter().for_each(|(name, value)| properties.set(*name, *value));
}

/// Sends the rides, waits until most have been deleted from local disk, and reads all of them again.
pub(super) fn run(plan: &Plan, store: &Path) -> Result<(), Failure> {
    let report = rides::run(plan)?;
    plan.progress.finish_and_clear();
    let left = cli_common::runtime::block_on(wait_for_the_store(plan))?;
    let began = Instant::now();
    let read = rides::read_again(plan, &report)?;
    tell(&report, store, left, read, began.elapsed())
}

/// Waits until the topic's local size has dropped to the minimum, and returns it in bytes.
async fn wait_for_the_store(plan: &Plan) -> Result<i64, Failure> {
    let client = Client::connect(&plan.bootstrap, ClientOptions::default()).await?;
    let admin = Admin::new(client.clone());
    let topics = [client.refresh_topic(&plan.topic, false).await?];
    let deadline = Instant::now() + PATIENCE;
    loop {
        let mut left = 0;
        for node in client.metadata().brokers.keys() {
            let dirs = admin.log_dirs_of(*node, &topics).await?;
            left += dirs.iter().flat_map(|dir| &dir.replicas).map(|replica| replica.size_bytes).sum::<i64>();
        }
        if left <= LEFT_BYTES_MAX * i64::from(plan.partitions) {
            return Ok(left);
        }
        if Instant::now() > deadline {
            return Err(Failure::said(
                "timed out waiting for the rides to be uploaded to tiered storage; see the node's log",
            ));
        }
        tokio::time::sleep(LOOK).await;
    }
}

fn tell(report: &Report, store: &Path, left: i64, read: u64, took: Duration) -> Result<(), Failure> {
    let say = |what: &str, text: String| line(format_args!("{what:<10} {text}"));
    say("sent", format!("{} rides, {}", grouped(report.records), size(report.bytes)))?;
    say("tiered", format!("{} left on local disk; the rest is in {}", size(left.unsigned_abs()), store.display()))?;
    say("read", format!("verified {read} records from the beginning in {:.2} s: all intact", took.as_secs_f64()))
}
