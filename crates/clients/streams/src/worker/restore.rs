//! State restoration: each store replays its changelog from its current offset to the end offset at the time the task
//! was opened.

use super::{ActiveTasks, SharedAppState, Worker, wait_for_stop};
use crate::active_task::copy_headers;
use crate::error::Error;
use crate::task_id::TaskId;
use client::{Consumer, ConsumerOptions, Isolation, OffsetResetPolicy, PartitionRecords, Start};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use streams_dsl::InputRecord;
use tokio::sync::watch;
use tokio::time::Instant;
use types::Offset;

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
        let (started, mut count) = (Instant::now(), 0);
        while !behind.is_empty() {
            tokio::select! {
                biased;
                () = wait_for_stop(stop) => return Ok(false),
                polled = consumer.poll() => count += apply_changelog_records(&self.shared, &mut self.tasks, polled?)?,
                () = self.membership.sleep_until_due(self.membership.next_heartbeat_at()) => {}
            }
            if Instant::now() >= self.membership.next_heartbeat_at()
                && !self.membership.heartbeat().await?
            {
                return Ok(false);
            }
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
        self.shared.stores.check_disk_error()?;
        tracing::info!(
            "restored {count} changelog records in {} ms",
            started.elapsed().as_millis()
        );
        Ok(true)
    }

    async fn changelogs_to_restore(
        &self,
        consumer: &mut Consumer,
    ) -> Result<RestoringChangelogs, Error> {
        let topics = self.shared.topology.topics();
        let changelogs = self.tasks.values().flat_map(|task| {
            task.changelog_end_offsets
                .iter()
                .map(|(&changelog, from)| ((topics[changelog].clone(), task.id.partition), from.0))
        });
        let changelogs: Vec<((Arc<str>, i32), i64)> = changelogs.collect();
        let partitions: Vec<(&str, i32)> = changelogs
            .iter()
            .map(|((topic, partition), _)| (&**topic, *partition))
            .collect();
        // Restore up to the high watermark rather than the last stable offset. A transaction that is still being
        // completed may contain state changes, so restoration must wait for its outcome.
        let ends = self
            .client
            .list_offsets(&partitions, -1, Isolation::ReadUncommitted)
            .await?;
        let mut behind = RestoringChangelogs::new();
        for (tp, from) in &changelogs {
            let end = ends[&(&*tp.0, tp.1)];
            if *from < end {
                consumer.assign(&tp.0, tp.1, Start::Offset(*from)).await?;
                behind.insert(tp.clone(), end);
            }
        }
        Ok(behind)
    }
}

/// Applies changelog records to their tasks' stores and returns the number of records.
pub(super) fn apply_changelog_records(
    shared: &SharedAppState,
    tasks: &mut ActiveTasks,
    polled: Vec<PartitionRecords>,
) -> Result<u64, Error> {
    let mut count = 0;
    for records in polled {
        let changelog = shared.resolved_topology.topic_indexes[&records.topic];
        let id = TaskId {
            subtopology: shared.resolved_topology.subtopology_by_changelog[&changelog],
            partition: records.partition,
        };
        let Some(task) = tasks.get_mut(&id) else {
            continue;
        };
        let mut outcome = Ok(());
        records.for_each(&mut |record| {
            let headers = &copy_headers(record);
            let (offset, timestamp, key, value) =
                (record.offset, record.timestamp, record.key, record.value);
            count += 1;
            outcome = task.task.restore(
                changelog,
                InputRecord {
                    offset,
                    timestamp,
                    key,
                    value,
                    headers,
                },
            );
            if outcome.is_ok() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        })?;
        outcome.map_err(|error| task.task_error(error))?;
        task.changelog_end_offsets
            .insert(changelog, Offset(records.next_offset()));
        task.commit_local_state();
    }
    shared.counters.restored.add(count);
    Ok(count)
}
