//! Tiered storage support for simulation runs. Sets the topic configs, and after the run simulates one idle day, during
//! which all unneeded local and remote data must be deleted.

use super::Simulation;
use crate::clients::STATIC_TOPICS;
use crate::negative_controls::InjectedBug;
use crate::topics::tiered_configs;
use partition_log::Disk;
use remote_log::SegmentState;
use remote_log::layout::{SUFFIXES, object_key};
use remote_storage::{CHECK_DIR_PREFIX, StoreFaults};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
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

    pub(super) fn stop_store_faults(&self) {
        if let Some(store) = &self.store {
            store.set_faults(StoreFaults::default());
        }
    }

    /// Simulates a day without writes or node faults. Afterward, the object store must contain exactly the needed
    /// objects, and local disks must be nearly empty.
    pub(super) async fn simulate_idle_day(&mut self) {
        if let Some(store) = &self.store {
            store.set_faults(InjectedBug::store_faults(self.options.control));
        }
        for leap in 0..TIME_JUMPS_PER_DAY {
            // Keep injecting object store faults for the first half of the simulated day, because most of the run's
            // uploads happen during this day. If a bug is injected, the store keeps losing objects until the end.
            if let Some(store) = self
                .store
                .as_ref()
                .filter(|_| leap == TIME_JUMPS_PER_DAY / 2 && self.options.control.is_none())
            {
                store.set_faults(StoreFaults::default());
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
        }
        if let Some(store) = &self.store {
            self.model.event_counts.store_faults = store.faults_triggered();
            self.model.event_counts.remote_segments =
                (store.object_keys().len() / SUFFIXES.len()) as u64;
        }
        let found = self
            .find_orphan_or_missing_object()
            .or_else(|| self.find_excess_local_segments());
        if let Some(reason) = found {
            self.model
                .record_violation(format!("after a simulated day, {reason}"));
        }
    }

    /// Describes the first object that is orphaned or missing.
    fn find_orphan_or_missing_object(&self) -> Option<String> {
        let mut stored = self.store.as_ref()?.object_keys();
        // A node's periodic store check may be in progress.
        stored.retain(|key| !key.starts_with(CHECK_DIR_PREFIX));
        let mut needed = BTreeSet::new();
        for node in self
            .machines
            .iter()
            .filter_map(|machine| machine.node.as_ref())
        {
            for (tp, copy) in node.remote_segments() {
                let is_deleted = node.metadata().topics().by_id(tp.topic_id).is_none();
                if is_deleted || copy.state != SegmentState::CopyFinished {
                    return Some(format!(
                        "{tp:?} still has remote segment {copy:?}; topic deleted: {is_deleted}"
                    ));
                }
                needed.extend(SUFFIXES.map(|suffix| object_key("", &tp, &copy, suffix)));
            }
        }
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

    /// Describes the first partition that has too many local segments. Two are allowed: the active segment and one that
    /// is being uploaded.
    fn find_excess_local_segments(&self) -> Option<String> {
        for machine in &self.machines {
            for dir in ["/d1", "/d2"].map(Path::new) {
                for directory in machine.disk.list_entries(dir).unwrap_or_default() {
                    let is_tiered = STATIC_TOPICS
                        .iter()
                        .any(|topic| directory.name.starts_with(topic));
                    let files = machine
                        .disk
                        .list_entries(&dir.join(&directory.name))
                        .unwrap_or_default();
                    let segments = files
                        .iter()
                        .filter(|file| file.name.ends_with(".log"))
                        .count();
                    // Retention does not apply to a replica that has been set aside.
                    let is_stray = directory.name.ends_with("-stray");
                    if is_tiered && !is_stray && segments > 2 {
                        return Some(format!(
                            "{} still has {segments} local segments",
                            directory.name
                        ));
                    }
                }
            }
        }
        None
    }
}
