//! Tiered storage support for simulation runs. Sets the topic configs, and after the run simulates one idle day, during
//! which all unneeded local and remote data must be deleted.

use super::Simulation;
use crate::clients::STATIC_TOPICS;
use crate::negative_controls::InjectedBug;
use crate::topics::tiered_configs;
use partition_log::Disk;
use remote_log::layout::{SUFFIXES, object_key};
use remote_log::{RemoteSegment, RemoteTopicPartition, SegmentState};
use remote_storage::{CHECK_DIR_PREFIX, StoreFaults};
use server::{PartitionView, SteppedNode};
use std::collections::{BTreeMap, BTreeSet};
use types::Clock;

/// How far the clock jumps at a time while one idle day is simulated, in milliseconds. Each jump makes in-flight
/// requests fail, as when a machine resumes from sleep.
const TIME_JUMP_MS: u64 = 300_000;
const TIME_JUMPS_PER_DAY: u64 = 24 * 3_600_000 / TIME_JUMP_MS;
/// The number of iterations of the nodes' background work after each clock jump. One segment upload takes tens of
/// iterations.
const ITERATIONS_PER_TIME_JUMP: u64 = 60;
/// The number of iterations of the nodes' background work that run after two of every 32 clock jumps, instead of the
/// usual [`ITERATIONS_PER_TIME_JUMP`].
///
/// Each clock jump aborts the uploads in progress, and cleaning up after them also takes iterations. Without these
/// longer periods, some partitions would never finish an upload.
const ITERATIONS_TO_FINISH_UPLOADS: u64 = 400;
const ITERATION_MS: u64 = 10;

pub(super) fn topic_configs(is_tiered: bool) -> BTreeMap<String, String> {
    if is_tiered {
        tiered_configs()
    } else {
        BTreeMap::new()
    }
}

impl Simulation {
    /// Stops delaying object store requests, but keeps injecting failures. Once the already delayed requests have
    /// finished, a share group member can take an empty response to mean that no records are left.
    pub(super) fn stop_store_delays(&mut self) {
        let Some(store) = &self.store else { return };
        let faults = InjectedBug::store_faults(self.options.control);
        store.set_faults(StoreFaults {
            slow_percent: 0,
            ..faults
        });
        self.model.share_group.allow_delivery_delays_until(
            self.clock
                .monotonic()
                .plus_millis(faults.max_delay_ms.cast_signed()),
        );
    }

    pub(super) fn start_store_faults(&self) {
        if let Some(store) = &self.store {
            store.set_faults(InjectedBug::store_faults(self.options.control));
        }
    }

    pub(super) fn stop_store_faults(&self) {
        if let Some(store) = &self.store {
            store.set_faults(StoreFaults::default());
        }
    }

    /// Simulates a day without writes or node faults. Afterward, the object store must contain exactly the needed
    /// objects, and local disks must be nearly empty.
    pub(super) async fn simulate_idle_day(&mut self) {
        // Keep injecting object store faults for the first half of the simulated day, because most of the run's uploads
        // happen during this day. A swarm run has had its uploads, and ends the day as soon as it can.
        let is_swarm = self.options.swarm.is_some();
        let last_faulty_leap = if is_swarm { 0 } else { TIME_JUMPS_PER_DAY / 2 };
        self.start_store_faults();

        for leap in 0..TIME_JUMPS_PER_DAY {
            // If a bug is injected, the store keeps losing objects until the end.
            if leap == last_faulty_leap && self.options.control.is_none() {
                self.stop_store_faults();
            }

            self.advance_by(TIME_JUMP_MS).await;
            for _ in 0..if leap % 32 < 2 {
                ITERATIONS_TO_FINISH_UPLOADS
            } else {
                ITERATIONS_PER_TIME_JUMP
            } {
                self.run_background_once().await;
                self.advance_by(ITERATION_MS).await;
                // The quorum's invariants compare consecutive states, so they must see every iteration.
                if self.is_cluster() {
                    self.check_invariants(super::AffectedNodes::All);
                }
            }
            self.check_invariants(super::AffectedNodes::All);
            if self.is_finished() {
                return;
            }

            if is_swarm && self.find_leftover().is_none() {
                break;
            }
        }

        if let Some(store) = &self.store {
            self.model.event_counts.store_faults = store.faults_triggered();
            self.model.event_counts.remote_segments =
                (store.object_keys().len() / SUFFIXES.len()) as u64;
        }
        if let Some(reason) = self.find_leftover() {
            self.model
                .record_violation(format!("after a simulated day, {reason}"));
        }
    }

    fn find_leftover(&self) -> Option<String> {
        self.find_orphan_or_missing_object()
            .or_else(|| self.find_excess_local_segments())
    }

    /// Describes the first object that is orphaned or missing.
    fn find_orphan_or_missing_object(&self) -> Option<String> {
        let mut stored = self.store.as_ref()?.object_keys();
        // A node's periodic store check may be in progress.
        stored.retain(|key| !key.starts_with(CHECK_DIR_PREFIX));
        let mut needed = BTreeSet::new();
        let mut optional = BTreeSet::new();
        for node in self
            .machines
            .iter()
            .filter_map(|machine| machine.node.as_ref())
        {
            let segments = node.remote_segments();
            for (tp, copy) in &segments {
                let is_deleted = node.metadata().topics().by_id(tp.topic_id).is_none();
                if !is_deleted && is_awaiting_replacement(tp, copy, &segments) {
                    optional.extend(SUFFIXES.map(|suffix| object_key("", tp, copy, suffix)));
                    continue;
                }

                if is_deleted || copy.state != SegmentState::CopyFinished {
                    return Some(format!(
                        "{tp:?} still has remote segment {copy:?}; topic deleted: {is_deleted}"
                    ));
                }
                needed.extend(SUFFIXES.map(|suffix| object_key("", tp, copy, suffix)));
            }
        }

        stored.retain(|key| !optional.contains(key));
        let left = stored
            .difference(&needed)
            .next()
            .map(|name| format!("{name} is orphaned in the object store"));
        left.or_else(|| {
            needed
                .difference(&stored)
                .next()
                .map(|name| format!("{name} is missing from the object store"))
        })
    }

    /// Describes the first replica that has too many local segments. Two are allowed: the leader's active segment and
    /// one that is being uploaded. A follower may have split the records of the leader's active segment further.
    fn find_excess_local_segments(&self) -> Option<String> {
        let mut replicas = Vec::new();
        for (at, machine) in self.machines.iter().enumerate() {
            for view in machine.node.iter().flat_map(SteppedNode::partitions) {
                if STATIC_TOPICS.contains(&&*view.partition.topic) {
                    replicas.push((self.segment_names(at, &view), view));
                }
            }
        }

        for (names, view) in &replicas {
            let mut leaders = replicas.iter().filter(|(_, other)| other.is_local_leader);
            let leader = leaders.find(|(_, other)| other.partition == view.partition);
            let active = leader.and_then(|(names, _)| names.last());

            let older = names
                .iter()
                .filter(|name| active.is_none_or(|active| *name <= active));
            if older.count() > 2 {
                return Some(format!(
                    "{} still has the local segments {names:?}",
                    view.partition
                ));
            }
        }
        None
    }

    /// Returns the file names of a replica's segments, in offset order.
    fn segment_names(&self, at: usize, view: &PartitionView) -> Vec<String> {
        let Some(dir) = self.partition_dir(at, view) else {
            return Vec::new();
        };

        let entries = self.machines[at]
            .disk
            .list_entries(&dir)
            .unwrap_or_default();
        let names = entries.into_iter().map(|entry| entry.name);
        names.filter(|name| name.ends_with(".log")).collect()
    }
}

/// Returns whether `segment` is an unfinished upload of records that no finished one has. It is deleted once the
/// current leader has uploaded them, which it does not while they are in its active segment.
fn is_awaiting_replacement(
    partition: &RemoteTopicPartition,
    segment: &RemoteSegment,
    all: &[(RemoteTopicPartition, RemoteSegment)],
) -> bool {
    let is_replaced = all.iter().any(|(other_partition, other)| {
        other_partition == partition
            && other.state == SegmentState::CopyFinished
            && other.last_offset >= segment.last_offset
    });

    segment.state == SegmentState::CopyStarted && !is_replaced
}
