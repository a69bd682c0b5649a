//! Tiered storage in a run: topic configs, and a simulated day after the run in which all unneeded data must be
//! deleted.

use super::World;
use crate::clients::STATIC_TOPICS;
use crate::controls::Control;
use crate::topics::tiered_configs;
use partition_log::Disk;
use remote_log::SegmentState;
use remote_log::layout::{SUFFIXES, object_key};
use remote_storage::StoreFaults;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use types::Clock;

/// The size of each time jump in the simulated day, in milliseconds. In-flight requests fail on a jump, as after a
/// machine resumes from sleep.
const LEAP_MS: u64 = 300_000;
const LEAPS: u64 = 24 * 3_600_000 / LEAP_MS;
/// The number of iterations after each jump. A segment upload takes tens of them.
const TURNS: u64 = 60;
/// The number of iterations after the first two of every 32 jumps. A jump aborts uploads, and cleaning up after them
/// also takes iterations. With only short windows, some partitions never finish an upload.
const LONG_TURNS: u64 = 400;
const TURN_MS: u64 = 10;

pub(super) fn configs_of(is_tiered: bool) -> BTreeMap<String, String> {
    if is_tiered { tiered_configs() } else { BTreeMap::new() }
}

impl World {
    /// Stops injecting object store delays, but not failures. Once the delayed requests have finished, a share group
    /// member that gets no records may conclude that none are left.
    pub(super) fn hurry_store(&mut self) {
        let Some(store) = &self.store else { return };
        let faults = Control::store_faults(self.options.control);
        store.set_faults(StoreFaults { slow: 0, ..faults });
        self.model.shares.expect_delays(self.clock.monotonic().plus_millis(faults.slow_ms_max.cast_signed()));
    }

    /// Simulates a day without writes or node faults. Afterward, the object store must contain exactly the needed
    /// objects, and local disks must be nearly empty.
    pub(super) async fn rest_a_day(&mut self) {
        if let Some(store) = &self.store {
            store.set_faults(Control::store_faults(self.options.control));
        }
        for leap in 0..LEAPS {
            // Most uploads happen now, and the store keeps failing for half of the day. A store that loses objects is
            // never repaired.
            if let Some(store) = self.store.as_ref().filter(|_| leap == LEAPS / 2 && self.options.control.is_none()) {
                store.set_faults(StoreFaults::default());
            }
            self.pass(LEAP_MS).await;
            for _ in 0..if leap % 32 < 2 { LONG_TURNS } else { TURNS } {
                self.turn().await;
                self.pass(TURN_MS).await;
            }
            self.look();
            if self.is_finished() {
                return;
            }
        }
        if let Some(store) = &self.store {
            self.model.seen.store_faults = store.faults_struck();
            self.model.seen.copies = (store.names().len() / SUFFIXES.len()) as u64;
        }
        let found = self.orphan().or_else(|| self.crowded_disk());
        if let Some(what) = found {
            self.model.breach(format!("a day later {what}"));
        }
    }

    /// Describes the first object that is orphaned or missing.
    fn orphan(&self) -> Option<String> {
        let there = self.store.as_ref()?.names();
        let mut needed = BTreeSet::new();
        for node in self.machines.iter().filter_map(|machine| machine.node.as_ref()) {
            for (place, copy) in node.tiered() {
                let is_gone = node.metadata().topics().by_id(place.topic_id).is_none();
                if is_gone || copy.state != SegmentState::CopyFinished {
                    return Some(format!("{place:?} still has {copy:?}; its topic is gone: {is_gone}"));
                }
                needed.extend(SUFFIXES.map(|suffix| object_key("", &place, &copy, suffix)));
            }
        }
        let left = there.difference(&needed).next().map(|name| format!("{name} is left in the store"));
        left.or_else(|| needed.difference(&there).next().map(|name| format!("{name} is not in the store")))
    }

    /// Describes the first partition with more local segments than the active one and one being uploaded.
    fn crowded_disk(&self) -> Option<String> {
        for machine in &self.machines {
            for dir in ["/d1", "/d2"].map(Path::new) {
                for folder in machine.disk.list(dir).unwrap_or_default() {
                    let is_tiered = STATIC_TOPICS.iter().any(|topic| folder.name.starts_with(topic));
                    let files = machine.disk.list(&dir.join(&folder.name)).unwrap_or_default();
                    let segments = files.iter().filter(|file| file.name.ends_with(".log")).count();
                    if is_tiered && segments > 2 {
                        return Some(format!("{} has {segments} segments on its disk", folder.name));
                    }
                }
            }
        }
        None
    }
}
