//! State restoration: each store replays its changelog from its current offset to the end offset at the time the task
//! was opened.

use super::Worker;
use crate::error::Error;
use crate::worker::changelog_records::apply_changelog_records;
use crate::worker::stop_signal::wait_for_stop;
use client::{Consumer, ConsumerOptions, Isolation, OffsetResetPolicy, Start};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::Instant;
use types::Offset;

/// The ListOffsets timestamp for the end of a log.
const LATEST_TIMESTAMP: i64 = -1;

/// The changelog partitions still being restored, each with its end offset.
type RestoringChangelogs = BTreeMap<(Arc<str>, i32), i64>;

impl Worker {
    /// Restores the stores. Returns `false` if interrupted by a rebalance or by shutdown.
    pub(super) async fn restore_stores(
        &mut self,
        stop: &mut watch::Receiver<bool>,
    ) -> Result<bool, Error> {
        // Reset to the earliest offset, because compaction or retention may have moved the changelog's log start offset
        // past the store's offset.
        let options = ConsumerOptions {
            offset_reset: OffsetResetPolicy::Earliest,
            ..self.shared.consumer_options()
        };
        let mut consumer = Consumer::new(self.client.clone(), options);
        let mut behind = self.changelogs_to_restore(&mut consumer).await?;
        if behind.is_empty() {
            return Ok(true);
        }

        let started = Instant::now();
        let mut count = 0;
        while !behind.is_empty() {
            tokio::select! {
                biased;
                () = wait_for_stop(stop) => return Ok(false),
                polled = consumer.poll() => count += apply_changelog_records(&self.shared, &mut self.tasks, polled?)?,
                () = self.membership.sleep_until_due(self.membership.next_heartbeat_at()) => {}
            }

            let owns_tasks = self.heartbeat_if_due().await?;
            if !owns_tasks {
                return Ok(false);
            }
            unassign_restored(&mut consumer, &mut behind);
        }

        self.shared.stores.check_disk_error()?;
        tracing::info!(
            "restored {count} changelog records in {} ms",
            started.elapsed().as_millis()
        );
        Ok(true)
    }

    /// Makes `consumer` read each changelog that is ahead of its store, and returns their end offsets.
    async fn changelogs_to_restore(
        &self,
        consumer: &mut Consumer,
    ) -> Result<RestoringChangelogs, Error> {
        let topics = self.shared.topology.topics();
        let mut partitions: Vec<(&str, i32)> = Vec::new();
        for task in self.tasks.values() {
            for &changelog in task.changelog_end_offsets.keys() {
                partitions.push((&topics[changelog], task.id.partition));
            }
        }

        // Restore up to the high watermark rather than the last stable offset. A transaction that is still being
        // completed may contain state changes, so restoration must wait for its outcome.
        let ends = self
            .client
            .list_offsets(&partitions, LATEST_TIMESTAMP, Isolation::ReadUncommitted)
            .await?;

        let mut behind = RestoringChangelogs::new();
        for task in self.tasks.values() {
            let partition = task.id.partition;
            for (&changelog, &Offset(store_offset)) in &task.changelog_end_offsets {
                let topic = &topics[changelog];
                let end = ends[&(&**topic, partition)];
                if store_offset < end {
                    consumer
                        .assign(topic, partition, Start::Offset(store_offset))
                        .await?;
                    behind.insert((topic.clone(), partition), end);
                }
            }
        }
        Ok(behind)
    }
}

/// Stops reading the changelog partitions that have reached their end offsets, and removes them from `behind`.
fn unassign_restored(consumer: &mut Consumer, behind: &mut RestoringChangelogs) {
    behind.retain(|(topic, partition), end| {
        let is_behind = consumer
            .position(topic, *partition)
            .is_some_and(|position| position < *end);
        if !is_behind {
            consumer.unassign(topic, *partition);
        }
        is_behind
    });
}
