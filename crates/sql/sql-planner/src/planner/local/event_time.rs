//! The watermark of a push query: the lowest event time of the partitions that it reads.

use super::LocalQueryRunner;
use crate::planner::query::ResultUpdate;
use std::collections::BTreeMap;
use streams_dsl::{IdlePartitions, InputPartitionId, PartitionTime, TaskError};
use types::Timestamp;

/// The event time before any record has been processed.
const NO_EVENT_TIME: i64 = -1;

/// The time of a partition of which no record has been processed.
const UNREAD_PARTITION: PartitionTime = PartitionTime {
    event_time: NO_EVENT_TIME,
    is_caught_up: false,
};

pub(super) struct EventTime {
    /// Returns the wall-clock time in milliseconds since the Unix epoch.
    clock: fn() -> i64,
    /// The partitions whose event time counts for the watermark.
    partitions: BTreeMap<InputPartitionId, PartitionTime>,
    idle: IdlePartitions,
    /// The tasks that wait for the watermark, each with the time by which its watermark trails that of the sources.
    windowed_tasks: Vec<(usize, i64)>,
}

impl LocalQueryRunner {
    /// Tracks event time for each of `partitions`, given as topic index and partition number, so that a record is never
    /// late just because another partition was read faster. `clock` returns milliseconds since the Unix epoch. Call
    /// this before the first record.
    pub fn track_event_time(
        &mut self,
        partitions: impl IntoIterator<Item = (usize, i32)>,
        clock: fn() -> i64,
    ) {
        let partitions: BTreeMap<InputPartitionId, PartitionTime> = partitions
            .into_iter()
            .filter(|(topic, _)| self.topology.drives_event_time(*topic))
            .map(|id| (id, UNREAD_PARTITION))
            .collect();

        let is_single_partition = partitions.len() <= 1;
        for task in &mut self.tasks {
            task.track_event_time(is_single_partition);
        }

        // With one partition, the records themselves close the windows, so no task waits for a watermark.
        let windowed_tasks = if is_single_partition {
            Vec::new()
        } else {
            self.topology.windowed_subtopologies()
        };
        self.event_time = Some(EventTime {
            clock,
            partitions,
            idle: IdlePartitions::default(),
            windowed_tasks,
        });
    }

    /// Tracks event time for a partition that was added after [`LocalQueryRunner::track_event_time`]. Windows that have
    /// closed stay closed.
    pub fn track_added_partition(&mut self, topic: usize, partition: i32) {
        if !self.topology.drives_event_time(topic) {
            return;
        }
        let Some(time) = &mut self.event_time else {
            return;
        };

        if time.partitions.len() == 1 {
            // From now on, windows wait for the watermark. Each task keeps the time that it has reached.
            time.windowed_tasks = self.topology.windowed_subtopologies();
            for task in &mut self.tasks {
                task.track_event_time(false);
            }
        }

        time.partitions.insert((topic, partition), UNREAD_PARTITION);
    }

    /// Returns whether windows close only in [`LocalQueryRunner::advance_watermark`]. If so, call that method about
    /// once per second even if no records arrive.
    #[must_use]
    pub fn has_watermark(&self) -> bool {
        self.event_time
            .as_ref()
            .is_some_and(|time| !time.windowed_tasks.is_empty())
    }

    /// Closes the windows that all partitions have passed, and passes each resulting update to `found`. `is_caught_up`
    /// receives a topic index and a partition number, and returns whether all of its records have been processed.
    ///
    /// # Errors
    ///
    /// Fails if the query cannot continue.
    pub fn advance_watermark(
        &mut self,
        is_caught_up: impl Fn(usize, i32) -> bool,
        found: &mut impl FnMut(ResultUpdate),
    ) -> Result<(), TaskError> {
        let now = self.wall_clock();
        let Some(time) = &mut self.event_time else {
            return Ok(());
        };
        if time.windowed_tasks.is_empty() {
            return Ok(());
        }

        for ((topic, partition), partition_time) in &mut time.partitions {
            partition_time.is_caught_up = is_caught_up(*topic, *partition);
        }
        let watermarks = time.idle.watermarks(&time.partitions, now.0);
        let watermark = watermarks.into_values().min().unwrap_or(NO_EVENT_TIME);

        for (id, delay_ms) in time.windowed_tasks.clone() {
            // Windows upstream of this task hold records back, so its watermark must trail by as much.
            let watermark = Timestamp(watermark.saturating_sub(delay_ms));
            self.tasks[id].advance_watermark(&self.global_stores, watermark, now)?;
            self.drain_task_output(id, found);
            // The tasks are ordered upstream first. Deliver these results before later windows close.
            self.process_in_transit(found)?;
        }

        Ok(())
    }

    /// Returns the wall-clock time, which matters only if event time is tracked.
    pub(super) fn wall_clock(&self) -> Timestamp {
        Timestamp(self.event_time.as_ref().map_or(0, |time| (time.clock)()))
    }

    /// Advances the event time of a partition after one of its records has been processed.
    pub(super) fn observe_event_time(&mut self, topic: usize, partition: i32) {
        let Some(id) = self.task_by_topic.get(topic).copied().flatten() else {
            return;
        };
        let Some(Timestamp(seen)) = self.tasks[id].take_event_time() else {
            return;
        };

        if let Some(time) = &mut self.event_time
            && let Some(partition_time) = time.partitions.get_mut(&(topic, partition))
        {
            partition_time.event_time = partition_time.event_time.max(seen);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Catalog, Headers, LocalQueryRunner, SourceRecord, StatementOutcome, Value};

    const NOW_MS: i64 = 1_000_000;

    /// Counts events per second, given as partition and timestamp, and returns the counts of the closed windows. A
    /// partition beyond the first `partitions` is added before its first event.
    fn final_counts(mut partitions: i32, events: &[(i32, i64)]) -> Vec<Value> {
        let mut catalog = Catalog::new(|| 0);
        let declaration =
            "CREATE STREAM s (k STRING) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON')";
        catalog
            .execute(declaration)
            .expect("the stream should be declared");
        let select =
            "SELECT COUNT(*) AS n, k FROM s WINDOW TUMBLING (SIZE 1 SECOND) GROUP BY k EMIT FINAL";
        let Ok(StatementOutcome::RunTransientQuery(query)) = catalog.execute(select) else {
            panic!("{select} should be a push query")
        };
        let mut runner = LocalQueryRunner::new(&query).expect("the topology should build");
        let topic = runner
            .topic_index("s")
            .expect("the query should read the topic");
        runner.track_event_time((0..partitions).map(|partition| (topic, partition)), || {
            NOW_MS
        });
        let mut counts = Vec::new();
        let mut found =
            |update: crate::ResultUpdate| counts.extend(update.row.map(|row| row.0[0].clone()));
        for (offset, &(partition, timestamp)) in (0..).zip(events) {
            if partition == partitions {
                runner.track_added_partition(topic, partition);
                partitions += 1;
            }
            let value = Some(&br#"{"k":"a"}"#[..]);
            let event = SourceRecord {
                partition,
                offset,
                timestamp,
                key: None,
                value,
                headers: Headers::NONE,
            };
            runner
                .process_event(topic, &event, &mut found)
                .expect("the event should be processed");
            runner
                .advance_watermark(|_, _| false, &mut found)
                .expect("the watermark should advance");
        }
        counts
    }

    #[test]
    fn faster_partition_does_not_close_the_windows_of_a_slower_one() {
        assert_eq!(
            final_counts(2, &[(0, 100), (0, 5_000), (1, 200), (1, 5_000)]),
            [Value::BigInt(2)]
        );
    }

    #[test]
    fn added_partition_holds_back_open_windows_and_does_not_reopen_closed_ones() {
        let events = [
            (0, 100),
            (0, 5_000),
            (1, 200),
            (0, 9_000),
            (1, 5_100),
            (1, 9_000),
        ];
        assert_eq!(
            final_counts(1, &events),
            [Value::BigInt(1), Value::BigInt(2)]
        );
    }

    #[test]
    fn future_timestamp_does_not_make_later_records_late() {
        assert_eq!(
            final_counts(1, &[(0, 100), (0, 100 * NOW_MS), (0, 200), (0, 5_000)]),
            [Value::BigInt(2)]
        );
    }
}
