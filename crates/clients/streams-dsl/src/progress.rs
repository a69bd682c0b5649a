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
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::Timestamp;

/// How long the watermark waits for a partition that has no new events, in milliseconds.
pub const IDLE_TIMEOUT_MS: i64 = 5_000;

/// The value of a clock that has not seen any event.
const NO_TIME: i64 = -1;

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
        let elapsed_wait = self
            .wait
            .take_if(|(started_ms, _)| now_ms - *started_ms >= IDLE_TIMEOUT_MS);
        if let Some((_, times_before_wait)) = elapsed_wait {
            self.advance_idle(partitions, &times_before_wait);
        }

        if self.wait.is_none() {
            let event_times = partitions.iter().map(|(id, time)| (*id, time.event_time));
            self.wait = Some((now_ms, event_times.collect()));
        }

        let mut watermarks = BTreeMap::new();
        for (id @ (topic, _), time) in partitions {
            let assumed_time = self.assumed.get(id).copied().unwrap_or(NO_TIME);
            let partition_time = time.event_time.max(assumed_time);

            let watermark = watermarks.entry(*topic).or_insert(partition_time);
            *watermark = partition_time.min(*watermark);
        }

        watermarks
    }

    /// Assumes that each partition that was idle during a wait has reached the highest event time from before it.
    fn advance_idle(
        &mut self,
        partitions: &BTreeMap<InputPartitionId, PartitionTime>,
        times_before_wait: &BTreeMap<InputPartitionId, i64>,
    ) {
        let highest = times_before_wait.values().copied().max().unwrap_or(NO_TIME);

        for (id, time) in partitions {
            let is_unchanged = times_before_wait.get(id) == Some(&time.event_time);
            if time.is_caught_up && is_unchanged {
                self.assumed.insert(*id, highest);
            }
        }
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
    fn restrict(&mut self, other: TimeBounds) {
        self.watermark = self.watermark.min(other.watermark);
        self.complete_until = self.complete_until.min(other.complete_until);
    }

    fn restrict_watermark(&mut self, watermark: i64) {
        self.watermark = self.watermark.min(Timestamp(watermark));
    }

    fn restrict_complete_until(&mut self, complete_until: i64) {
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
        let subtopologies = topology.subtopologies();
        let upstream = topology.upstream_subtopologies();

        let writers = writers_outside_cycles(topology, &upstream);

        // A subtopology has everything upstream that its remaining writers have, and itself in addition. Sorting
        // by that count therefore puts it after them.
        let mut order: Vec<usize> = (0..subtopologies.len()).collect();
        order.sort_by_key(|&id| count_including_self(&upstream[id], id));

        let has_one_input = |id: &usize| {
            timed_partition_count(topology, &subtopologies[*id], &partition_count) <= 1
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
        let times = self.partition_times(&snapshot);
        let topic_watermarks = self.idle.watermarks(&times, now_ms);

        let highest = times.values().map(|time| time.event_time).max();
        let unrestricted = TimeBounds {
            watermark: Timestamp(highest.unwrap_or(NO_TIME)),
            complete_until: Timestamp(i64::MAX),
        };
        let mut inputs = vec![unrestricted; self.order.len()];
        let mut outputs = vec![unrestricted; self.order.len()];

        // `order` lists each subtopology after its writers, so their outputs are final when it reads them.
        for &id in &self.order {
            for &writer in &self.writers[id] {
                inputs[id].restrict(outputs[writer]);
            }
            self.restrict_by_sources(&mut inputs[id], id, &snapshot, &topic_watermarks);

            outputs[id] = self.output_bounds(id, inputs[id], &snapshot);
        }

        self.previous = snapshot;
        inputs
    }

    /// Returns the event time of each partition that counts for the watermark.
    fn partition_times(
        &self,
        snapshot: &BTreeMap<InputPartitionId, PartitionProgress>,
    ) -> BTreeMap<InputPartitionId, PartitionTime> {
        let mut times = BTreeMap::new();
        for (&id @ (topic, _), progress) in snapshot {
            if !self.topology.drives_event_time(topic) {
                continue;
            }

            let clock = self.clocks.source(self.topology.source_index(topic));
            let time = PartitionTime {
                event_time: progress.clocks[clock],
                is_caught_up: self.is_caught_up(id, progress),
            };
            times.insert(id, time);
        }

        times
    }

    /// Restricts a subtopology's input bounds by its progress in the topics that are not internal.
    fn restrict_by_sources(
        &self,
        input: &mut TimeBounds,
        subtopology: usize,
        snapshot: &BTreeMap<InputPartitionId, PartitionProgress>,
        topic_watermarks: &BTreeMap<usize, i64>,
    ) {
        let sources = &self.subtopologies[subtopology].sources;

        for (&id @ (topic, _), progress) in snapshot {
            if !sources.contains(&topic) || self.topology.is_internal(topic) {
                continue;
            }

            if let Some(&watermark) = topic_watermarks.get(&topic) {
                input.restrict_watermark(watermark);
            }
            if !self.is_caught_up(id, progress) {
                input.restrict_complete_until(written_until(progress));
            }
        }
    }

    /// Returns the bounds that a subtopology passes downstream: those of its input, restricted by how far its tasks
    /// have actually advanced.
    fn output_bounds(
        &self,
        subtopology: usize,
        input: TimeBounds,
        snapshot: &BTreeMap<InputPartitionId, PartitionProgress>,
    ) -> TimeBounds {
        let sources = &self.subtopologies[subtopology].sources;
        let has_watermark = self.has_watermark(subtopology);

        let mut output = input;
        for (&(topic, _), progress) in snapshot {
            if !sources.contains(&topic) {
                continue;
            }

            if self.topology.is_internal(topic) && !self.is_drained(progress) {
                output.restrict_complete_until(written_until(progress));
            }
            if has_watermark {
                output.restrict_watermark(progress.clocks[self.clocks.watermark()]);
            }
        }

        // Results such as closed windows have timestamps that trail the watermark by up to this delay. They must
        // not be late downstream.
        let delay_ms = self.topology.watermark_delay_ms(subtopology).unwrap_or(0);
        output.watermark = Timestamp(output.watermark.0.saturating_sub(delay_ms));
        output
    }

    /// Returns whether a task has read a partition to its end, and its reorder buffers are empty.
    fn is_drained(&self, progress: &PartitionProgress) -> bool {
        progress.committed >= progress.end && progress.clocks[self.clocks.newest_buffered()] < 0
    }

    /// Returns whether a source partition has been read to its end. Under steady traffic the end always moves on before
    /// the next commit, so it is enough that a running task has reached the end of the previous snapshot.
    fn is_caught_up(&self, id: InputPartitionId, progress: &PartitionProgress) -> bool {
        if progress.committed >= progress.end {
            return true;
        }

        match self.previous.get(&id) {
            Some(previous) => {
                progress.committed >= previous.end && progress.committed > previous.committed
            }
            None => false,
        }
    }
}

/// Returns the highest order time for which a task has written all records. A task that has more to read can write
/// further records at its current stream time.
fn written_until(progress: &PartitionProgress) -> i64 {
    progress.clocks[STREAM_TIME] - 1
}

/// Counts the subtopology `id` and those upstream of it. `upstream` already contains `id` if it is in a cycle.
fn count_including_self(upstream: &BTreeSet<usize>, id: usize) -> usize {
    if upstream.contains(&id) {
        upstream.len()
    } else {
        upstream.len() + 1
    }
}

/// Counts a subtopology's input partitions, except those of lookup topics.
fn timed_partition_count(
    topology: &Topology,
    subtopology: &Subtopology,
    partition_count: &impl Fn(usize) -> usize,
) -> usize {
    let is_timed =
        |topic: &usize| topology.is_internal(*topic) || topology.drives_event_time(*topic);

    let timed_topics = subtopology.sources.iter().copied().filter(is_timed);
    timed_topics.map(partition_count).sum()
}

/// Returns the subtopologies that write to each one, except those that are also downstream of it. Subtopologies in a
/// cycle would wait for each other forever.
fn writers_outside_cycles(topology: &Topology, upstream: &[BTreeSet<usize>]) -> Vec<Vec<usize>> {
    let mut writers = topology.direct_writers();
    for (id, writers) in writers.iter_mut().enumerate() {
        writers.retain(|&writer| !upstream[writer].contains(&id));
    }
    writers
}

#[cfg(test)]
mod tests;
