//! Advances the watermarks and reorder buffers of a thread's tasks, if the topology tracks event time.
//!
//! The thread periodically fetches the group's committed offsets, with the clocks in their metadata, and then the end
//! offsets of all input topics. [`ProgressTracker`] turns this snapshot into time bounds. A task applies them once it
//! has read its repartition topics up to the end offsets of the same snapshot.

use super::Worker;
use crate::active_task::ActiveTask;
use crate::error::Error;
use crate::offset_metadata;
use crate::task_id::TaskId;
use client::{Admin, Isolation};
use std::collections::{BTreeMap, VecDeque};
use streams_dsl::{
    GlobalStores, IDLE_TIMEOUT_MS, InputPartitionId, PartitionProgress, ProgressTracker, TaskError,
    TimeBounds, Topology,
};
use tokio::time::{Duration, Instant};
use types::{CollectMap, Timestamp};

/// The time between snapshots while records wait in a reorder buffer.
const BUFFERED_INTERVAL: Duration = Duration::from_millis(100);
/// The time between snapshots while a watermark may be about to advance.
const ACTIVE_INTERVAL: Duration = Duration::from_secs(1);
/// The time between snapshots when nothing has changed for [`SETTLING_TIME`].
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// How long after the last change a partition may still turn idle.
const SETTLING_TIME: Duration = Duration::from_millis(3 * IDLE_TIMEOUT_MS.unsigned_abs());
/// The maximum number of barriers that a lagging task keeps. A further one replaces the newest.
const MAX_BARRIERS: usize = 64;
/// The ListOffsets timestamp for the end of a log.
const LATEST_TIMESTAMP: i64 = -1;

/// Time bounds that apply once a task has read its repartition topics up to the given offsets.
struct Barrier {
    /// The end offsets by topic index.
    ends: Vec<(usize, i64)>,
    watermark: Timestamp,
    release_until: Timestamp,
}

impl Barrier {
    /// Returns whether the task has read each of the barrier's topics up to its end offset.
    fn is_reached_by(&self, task: &ActiveTask) -> bool {
        self.ends.iter().all(|&(topic, end)| {
            task.inputs
                .iter()
                .any(|input| input.topic == topic && input.committable_offset() >= end)
        })
    }
}

#[derive(Default)]
struct TaskBarriers {
    pending: VecDeque<Barrier>,
    /// The newest record that was buffered at the previous snapshot. Later records are not released yet, because a
    /// source partition counts as read if its task has reached the end offset of that snapshot.
    newest_buffered: Option<Timestamp>,
}

/// The progress of the application as a thread sees it.
pub(super) struct EventTimeProgress {
    tracker: ProgressTracker,
    tasks: BTreeMap<TaskId, TaskBarriers>,
    started_at: Instant,
    polled_at: Instant,
    changed_at: Instant,
}

impl EventTimeProgress {
    /// Queues a barrier for each task that follows a watermark. `bounds` is indexed by subtopology.
    fn add_barriers<'t>(
        &mut self,
        tasks: impl Iterator<Item = &'t ActiveTask>,
        bounds: &[TimeBounds],
        is_internal: impl Fn(usize) -> bool,
    ) {
        for task in tasks {
            let Some(barriers) = self.tasks.get_mut(&task.id) else {
                continue;
            };
            let TimeBounds {
                watermark,
                complete_until,
            } = bounds[task.id.subtopology];
            let previous_newest =
                std::mem::replace(&mut barriers.newest_buffered, task.task.newest_buffered());
            let Some(ends) = repartition_end_offsets(&self.tracker, task, &is_internal) else {
                continue;
            };

            // If the queue is full, the new barrier replaces the newest one. The older ones stay, because a lagging
            // task reaches them first.
            barriers.pending.truncate(MAX_BARRIERS - 1);
            // Only records that were buffered at the previous snapshot may be released, because a source partition
            // counts as read once its task has reached the end offset of that snapshot.
            barriers.pending.push_back(Barrier {
                ends,
                watermark,
                release_until: complete_until.min(previous_newest.unwrap_or(Timestamp::NONE)),
            });
        }
    }

    /// Applies the barriers that a task has passed, releasing at most `limit` buffered records. Returns the number of
    /// records released.
    pub(super) fn advance_task(
        &mut self,
        task: &mut ActiveTask,
        topology: &Topology,
        globals: &GlobalStores,
        limit: usize,
        now: Timestamp,
    ) -> Result<usize, TaskError> {
        // Other tasks compare the committed offset with the end offset, so it must also move past transaction markers.
        task.is_dirty |= task
            .inputs
            .iter()
            .any(|input| input.committable_offset() > input.committed);

        let Some(barriers) = self.tasks.get_mut(&task.id) else {
            return Ok(0);
        };

        let mut released = 0;
        while let Some(barrier) = barriers.pending.front() {
            if !barrier.is_reached_by(task) {
                break;
            }

            released += task.release_buffered(
                topology,
                globals,
                barrier.release_until,
                limit - released,
                now,
            )?;
            // More records may be due. The barrier stays, so that its watermark does not overtake them.
            if released == limit {
                break;
            }

            let has_advanced = task
                .task
                .advance_watermark(globals, barrier.watermark, now)?;
            task.is_dirty |= has_advanced;
            barriers.pending.pop_front();
        }

        task.is_dirty |= released > 0;
        Ok(released)
    }
}

/// Returns the end offsets of a task's repartition topics, or `None` if the tracker's snapshot lacks one of them.
fn repartition_end_offsets(
    tracker: &ProgressTracker,
    task: &ActiveTask,
    is_internal: impl Fn(usize) -> bool,
) -> Option<Vec<(usize, i64)>> {
    let mut ends = Vec::new();
    for input in &task.inputs {
        if is_internal(input.topic) {
            let progress = tracker.snapshot().get(&(input.topic, task.id.partition))?;
            ends.push((input.topic, progress.end));
        }
    }
    Some(ends)
}

impl Worker {
    /// Makes the newly opened tasks track event time, if the topology enables it.
    pub(super) async fn start_event_time(&mut self) -> Result<(), Error> {
        self.event_time = None;
        if !self.shared.topology.tracks_event_time() || self.tasks.is_empty() {
            return Ok(());
        }

        let counts = self.input_partition_counts().await?;
        let count = |topic: usize| counts.get(&topic).copied().unwrap_or(0);
        let Some(tracker) = ProgressTracker::new(&self.shared.topology, count) else {
            return Ok(());
        };

        for task in self.tasks.values_mut() {
            task.task
                .track_event_time(tracker.is_single_partition(task.id.subtopology));
        }
        if !tracker.is_needed() {
            return Ok(());
        }

        let tasks = self
            .tasks
            .keys()
            .filter(|id| tracker.has_watermark(id.subtopology))
            .map(|id| (*id, TaskBarriers::default()))
            .collect_map();
        let now = Instant::now();
        self.event_time = Some(Box::new(EventTimeProgress {
            tracker,
            tasks,
            started_at: now,
            polled_at: now,
            changed_at: now,
        }));
        Ok(())
    }

    /// Returns when the next snapshot is due, or `None` if no task of this thread needs one.
    pub(super) fn next_progress_poll(&self) -> Option<Instant> {
        let progress = self.event_time.as_ref()?;
        if progress.tasks.is_empty() {
            return None;
        }

        let has_buffered_records = self
            .tasks
            .values()
            .any(|task| task.task.newest_buffered().is_some());
        let has_committed_since_poll = self
            .last_committed_at
            .is_some_and(|committed_at| committed_at > progress.polled_at);
        let is_settling = progress.polled_at.duration_since(progress.changed_at) < SETTLING_TIME;

        let interval = if has_buffered_records {
            BUFFERED_INTERVAL
        } else if has_committed_since_poll || is_settling {
            ACTIVE_INTERVAL
        } else {
            IDLE_INTERVAL
        };
        Some(progress.polled_at + interval)
    }

    /// Takes a snapshot of the application's progress and queues the resulting barriers.
    pub(super) async fn poll_progress(&mut self) -> Result<(), Error> {
        let snapshot = self.fetch_progress().await?;
        let Some(progress) = &mut self.event_time else {
            return Ok(());
        };

        progress.polled_at = Instant::now();
        if snapshot != *progress.tracker.snapshot() {
            progress.changed_at = progress.polled_at;
        }

        let now_ms = i64::try_from(progress.started_at.elapsed().as_millis()).unwrap_or(i64::MAX);
        let bounds = progress.tracker.update(snapshot, now_ms);
        let topology = &self.shared.topology;
        progress.add_barriers(self.tasks.values().map(|task| &**task), &bounds, |topic| {
            topology.is_internal(topic)
        });
        Ok(())
    }

    /// Returns the current partition count of each source and repartition topic, by topic index.
    async fn input_partition_counts(&self) -> Result<BTreeMap<usize, usize>, Error> {
        let mut inputs = Vec::new();
        for subtopology in &self.shared.resolved_topology.subtopologies {
            if !subtopology.is_global {
                inputs.extend_from_slice(&subtopology.sources);
            }
        }

        let topics = self.shared.topology.topics();
        let names: Vec<&str> = inputs.iter().map(|&topic| &*topics[topic]).collect();
        let metadata = self.client.refresh_topics(&names).await?;

        let mut counts = BTreeMap::new();
        for (&topic, name) in inputs.iter().zip(names) {
            let count = match metadata.topics.get(name) {
                Some(described) => described.partitions.len(),
                // Leaving the topic out would let the watermark overtake it.
                None => {
                    let described = self.client.refresh_topic(name, false).await?;
                    described.partitions.len()
                }
            };
            counts.insert(topic, count);
        }
        Ok(counts)
    }

    /// Takes a snapshot of the committed offset, committed clocks and end offset of every input partition.
    async fn fetch_progress(&self) -> Result<BTreeMap<InputPartitionId, PartitionProgress>, Error> {
        let topology = &self.shared.topology;
        let counts = self.input_partition_counts().await?;

        // The commits must be fetched before the end offsets, so that those cover all output that the committed
        // clocks account for. The last completed commit is a valid lower bound, so there is no need to wait for
        // pending ones.
        let admin = Admin::new(self.client.clone());
        let committed = admin
            .group_offsets(&self.shared.application, Isolation::ReadUncommitted)
            .await?;

        // A repartition topic is listed up to its high watermark, because the commit of a transaction's offsets can
        // become visible before that of its records.
        let repartition_ends = self
            .list_end_offsets(
                &counts,
                |topic| topology.is_internal(topic),
                Isolation::ReadUncommitted,
            )
            .await?;
        let source_ends = self
            .list_end_offsets(
                &counts,
                |topic| !topology.is_internal(topic),
                self.shared.options.isolation(),
            )
            .await?;

        let mut snapshot = BTreeMap::new();
        for ((topic, partition), end) in repartition_ends.into_iter().chain(source_ends) {
            let name = topology.topics()[topic].to_string();
            let (offset, metadata) = match committed.get(&(name, partition)) {
                Some(commit) => (commit.offset, commit.metadata.as_str()),
                None => (0, ""),
            };

            let progress = PartitionProgress {
                committed: offset,
                end,
                clocks: offset_metadata::decode_clocks(metadata, topology.clock_count()),
            };
            snapshot.insert((topic, partition), progress);
        }
        Ok(snapshot)
    }

    /// Returns the end offset of each partition of the selected topics. `counts` has each topic's partition count.
    async fn list_end_offsets(
        &self,
        counts: &BTreeMap<usize, usize>,
        is_selected: impl Fn(usize) -> bool,
        isolation: Isolation,
    ) -> Result<Vec<(InputPartitionId, i64)>, Error> {
        let mut ids: Vec<InputPartitionId> = Vec::new();
        for (&topic, &count) in counts {
            if is_selected(topic) {
                ids.extend((0..).take(count).map(|partition| (topic, partition)));
            }
        }

        let topics = self.shared.topology.topics();
        let partitions: Vec<(&str, i32)> = ids
            .iter()
            .map(|&(topic, partition)| (&*topics[topic], partition))
            .collect();
        let ends = self
            .client
            .list_offsets(&partitions, LATEST_TIMESTAMP, isolation)
            .await?;

        let ends_in_order = partitions.iter().map(|partition| ends[partition]);
        Ok(ids.into_iter().zip(ends_in_order).collect())
    }
}
