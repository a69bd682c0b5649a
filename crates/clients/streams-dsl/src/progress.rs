//! Derives watermarks from the committed progress of all tasks of an application.
//!
//! A task commits its clocks together with its offsets, and only after the output that they account for is written. So
//! a task that has read its internal topics up to the end offsets that were listed *after* those commits has received
//! everything that the clocks promise, whichever instance wrote it. No messages pass between tasks, and nothing is lost
//! in a restart or a rebalance.
//!
//! A partition holds the watermark back until it is idle: read to its end, with an event time that has not advanced for
//! [`IDLE_TIMEOUT_MS`]. A partition with unread records is never idle, even if no instance is running its task.

use crate::runtime::context::STREAM_TIME;
use crate::runtime::event_time::EventTimeClocks;
use crate::topology::{Subtopology, Topology};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::Timestamp;

/// How long the watermark waits for a partition that has no new events, in milliseconds.
pub const IDLE_TIMEOUT_MS: i64 = 5_000;

/// A topic's index in [`Topology::topics`], and a partition number.
pub type InputPartitionId = (usize, i32);

/// The event time of one source partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionTime {
    /// The highest event time read so far, or -1.
    pub event_time: i64,
    /// Whether the partition has been read to its end.
    pub is_caught_up: bool,
}

/// Advances the time of idle partitions, so that they do not keep windows open.
#[derive(Debug, Default)]
pub struct IdlePartitions {
    /// The time at which the current wait started, and the event times at that moment.
    wait: Option<(i64, BTreeMap<InputPartitionId, i64>)>,
    /// The event time that each partition is assumed to have reached because it was idle.
    assumed: BTreeMap<InputPartitionId, i64>,
}

impl IdlePartitions {
    /// Returns the watermark of each topic in `partitions`. `now_ms` is the time of any monotonic clock.
    ///
    /// An idle partition advances only to the time that the others had reached [`IDLE_TIMEOUT_MS`] earlier. If several
    /// idle partitions receive old records at about the same moment, the first one therefore cannot close the windows
    /// of the others.
    pub fn watermarks(
        &mut self,
        partitions: &BTreeMap<InputPartitionId, PartitionTime>,
        now_ms: i64,
    ) -> BTreeMap<usize, i64> {
        if let Some((_, before)) = self
            .wait
            .take_if(|(since, _)| now_ms - *since >= IDLE_TIMEOUT_MS)
        {
            let highest = before.values().copied().max().unwrap_or(-1);
            let idle = partitions.iter().filter(|(id, time)| {
                time.is_caught_up && before.get(*id) == Some(&time.event_time)
            });
            self.assumed.extend(idle.map(|(id, _)| (*id, highest)));
        }
        self.wait.get_or_insert_with(|| {
            (
                now_ms,
                partitions
                    .iter()
                    .map(|(id, time)| (*id, time.event_time))
                    .collect(),
            )
        });
        let mut watermarks = BTreeMap::new();
        for (id, time) in partitions {
            let time = time
                .event_time
                .max(self.assumed.get(id).copied().unwrap_or(-1));
            let lowest = watermarks.entry(id.0).or_insert(time);
            *lowest = time.min(*lowest);
        }
        watermarks
    }
}

/// The committed progress of the task that reads a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionProgress {
    /// The committed offset, or 0 if there is none.
    pub committed: i64,
    /// The partition's end offset. It must be listed after the committed offsets of all partitions were fetched.
    pub end: i64,
    /// The [clocks](crate::Task::clocks) that were committed with the offset. All are -1 if there is no commit.
    pub clocks: Vec<i64>,
}

/// How far a task may advance once it has read its internal topics up to the [`PartitionProgress::end`] offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimeBounds {
    /// The argument for [`Task::advance_watermark`](crate::Task::advance_watermark).
    pub watermark: Timestamp,
    /// The highest order time for which all records have arrived. It is `i64::MAX` if all upstream partitions have been
    /// read to their ends. See [`Task::release_buffered`](crate::Task::release_buffered).
    pub complete_until: Timestamp,
}

impl TimeBounds {
    fn restrict(&mut self, watermark: i64, complete_until: i64) {
        self.watermark = self.watermark.min(Timestamp(watermark));
        self.complete_until = self.complete_until.min(Timestamp(complete_until));
    }
}

/// Computes the [`TimeBounds`] of each subtopology from successive snapshots of an application's progress.
pub struct ProgressTracker {
    topology: Arc<Topology>,
    clocks: EventTimeClocks,
    subtopologies: Vec<Subtopology>,
    /// The direct writers of each subtopology, without those in a cycle with it, which would wait for each other.
    writers: Vec<Vec<usize>>,
    /// The subtopology IDs, each after its `writers`.
    order: Vec<usize>,
    is_single_partition: Vec<bool>,
    idle: IdlePartitions,
    previous: BTreeMap<InputPartitionId, PartitionProgress>,
}

impl ProgressTracker {
    /// Creates a tracker, or returns `None` if the topology does not track event time. `partition_count` receives the
    /// index of a source or repartition topic.
    pub fn new(
        topology: &Arc<Topology>,
        partition_count: impl Fn(usize) -> usize,
    ) -> Option<ProgressTracker> {
        let clocks = topology.event_time_clocks?;
        let (subtopologies, upstream) =
            (topology.subtopologies(), topology.upstream_subtopologies());
        let mut writers = topology.direct_writers();
        for (id, writers) in writers.iter_mut().enumerate() {
            writers.retain(|&writer| !upstream[writer].contains(&id));
        }
        let mut order: Vec<usize> = (0..subtopologies.len()).collect();
        order.sort_by_key(|id| upstream[*id].len() + usize::from(!upstream[*id].contains(id)));
        let has_one_input = |id: &usize| {
            let sources = subtopologies[*id].sources.iter().copied();
            let timed = sources
                .filter(|&topic| topology.is_internal(topic) || topology.drives_event_time(topic));
            timed.map(&partition_count).sum::<usize>() <= 1
        };
        let is_single_partition = (0..subtopologies.len())
            .map(|id| has_one_input(&id) && upstream[id].iter().all(has_one_input))
            .collect();
        Some(ProgressTracker {
            topology: topology.clone(),
            clocks,
            subtopologies,
            writers,
            order,
            is_single_partition,
            idle: IdlePartitions::default(),
            previous: BTreeMap::new(),
        })
    }

    /// Returns the argument for [`Task::track_event_time`](crate::Task::track_event_time).
    #[must_use]
    pub fn is_single_partition(&self, subtopology: usize) -> bool {
        self.is_single_partition[subtopology]
    }

    /// Returns whether any task waits for [`TimeBounds`]. If none does, there is no need to take snapshots.
    #[must_use]
    pub fn is_needed(&self) -> bool {
        let waits = |id: usize| {
            !self.is_single_partition[id] && self.topology.watermark_delay_ms(id).is_some()
        };
        !self.topology.reorder_buffers.is_empty() || (0..self.subtopologies.len()).any(waits)
    }

    /// Returns whether the tasks of a subtopology must be given their [`TimeBounds`], either for their own windows and
    /// buffers or to pass the watermark on.
    #[must_use]
    pub fn has_watermark(&self, subtopology: usize) -> bool {
        self.topology.watermark_delay_ms(subtopology).is_some()
            || self.subtopologies[subtopology]
                .sources
                .iter()
                .any(|&topic| self.topology.is_internal(topic))
    }

    /// Returns the snapshot that was last passed to [`ProgressTracker::update`].
    #[must_use]
    pub fn snapshot(&self) -> &BTreeMap<InputPartitionId, PartitionProgress> {
        &self.previous
    }

    /// Returns the bounds of each subtopology, given the progress in all partitions of all source and repartition
    /// topics. `now_ms` is the time of any monotonic clock.
    pub fn update(
        &mut self,
        snapshot: BTreeMap<InputPartitionId, PartitionProgress>,
        now_ms: i64,
    ) -> Vec<TimeBounds> {
        let timed = snapshot
            .iter()
            .filter(|(id, _)| self.topology.drives_event_time(id.0));
        let time = |(id, progress): (&InputPartitionId, &PartitionProgress)| {
            let event_time = progress.clocks[self.clocks.source(self.topology.source_index(id.0))];
            (
                *id,
                PartitionTime {
                    event_time,
                    is_caught_up: self.is_caught_up(*id, progress),
                },
            )
        };
        let times: BTreeMap<InputPartitionId, PartitionTime> = timed.map(time).collect();
        let watermarks = self.idle.watermarks(&times, now_ms);
        let highest = times
            .values()
            .map(|time| time.event_time)
            .max()
            .unwrap_or(-1);
        let open = TimeBounds {
            watermark: Timestamp(highest),
            complete_until: Timestamp(i64::MAX),
        };
        let (mut inputs, mut outputs) =
            (vec![open; self.order.len()], vec![open; self.order.len()]);
        for &id in &self.order {
            let (mut input, mut output) = (open, open);
            for &writer in &self.writers[id] {
                input.restrict(
                    outputs[writer].watermark.0,
                    outputs[writer].complete_until.0,
                );
            }
            let has_watermark = self.has_watermark(id);
            for (partition, progress) in snapshot
                .iter()
                .filter(|(at, _)| self.subtopologies[id].sources.contains(&at.0))
            {
                // A task that has more to read can write further records at its current stream time.
                let written_until = progress.clocks[STREAM_TIME] - 1;
                let is_done = progress.committed >= progress.end
                    && progress.clocks[self.clocks.newest_buffered()] < 0;
                if self.topology.is_internal(partition.0) {
                    output.restrict(i64::MAX, if is_done { i64::MAX } else { written_until });
                } else {
                    let complete_until = if self.is_caught_up(*partition, progress) {
                        i64::MAX
                    } else {
                        written_until
                    };
                    input.restrict(
                        watermarks.get(&partition.0).copied().unwrap_or(i64::MAX),
                        complete_until,
                    );
                }
                if has_watermark {
                    output.restrict(progress.clocks[self.clocks.watermark()], i64::MAX);
                }
            }
            output.restrict(input.watermark.0, input.complete_until.0);
            let delay_ms = self.topology.watermark_delay_ms(id).unwrap_or(0);
            output.watermark = Timestamp(output.watermark.0.saturating_sub(delay_ms));
            (inputs[id], outputs[id]) = (input, output);
        }
        self.previous = snapshot;
        inputs
    }

    /// Returns whether a source partition has been read to its end. Under steady traffic the end always moves on before
    /// the next commit, so it is enough that a running task has reached the end of the previous snapshot.
    fn is_caught_up(&self, id: InputPartitionId, progress: &PartitionProgress) -> bool {
        let keeps_up = |before: &PartitionProgress| {
            progress.committed >= before.end && progress.committed > before.committed
        };
        progress.committed >= progress.end || self.previous.get(&id).is_some_and(keeps_up)
    }
}

#[cfg(test)]
mod tests;
