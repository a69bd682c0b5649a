//! Postpones the creation of partitions while their log directory has no disk space.
//!
//! A postponed replica has never had a record, so it is in the same state as one whose creation a crash interrupted.
//! Requests for it fail with `KAFKA_STORAGE_ERROR`. Once there is space, its topic's metadata is applied again.

use crate::PartitionRegistry;
use crate::partition::may_use_reserve;
use crate::placement::UnopenedPartition;
use log_dirs::DiskWriter;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use types::Uuid;

/// The disk space of an empty partition, in bytes: one block each for its directory and its small files.
const NEW_PARTITION_BYTES: u64 = 16 << 10;

/// The topics with postponed partitions, each with the log directory and the writer that lack space.
#[derive(Default)]
pub(crate) struct PostponedPartitions(Mutex<BTreeSet<(Uuid, usize, DiskWriter)>>);

impl PartitionRegistry {
    /// Claims disk space for a partition that must be created. Returns true if its creation is postponed instead.
    pub(crate) fn postpone_if_out_of_space(
        &self,
        missing: &UnopenedPartition<'_>,
        counts: &[usize],
    ) -> bool {
        // While a log directory is missing at startup, the partition may be in it. That must be decided now, because a
        // later attempt would create the partition empty.
        if self.has_missing_dirs.load(Ordering::Relaxed)
            || self.found_dirs.lock().contains_key(&missing.tp)
        {
            return false;
        }
        // The loss of a directory is reported when its replacement is created, which must precede unfencing.
        if self.damaged.has_lost_dir(&missing.tp) {
            return false;
        }
        let dir = match missing.registration.directory_of(self.node) {
            Uuid::LOST_DIR => None,
            id if id.is_reserved_dir() => self.least_loaded_dir(counts),
            id => self
                .dir_index_by_id(id)
                .filter(|at| !self.dirs[*at].is_offline()),
        };
        let Some(dir) = dir else { return false };
        let writer = if may_use_reserve(&missing.tp.topic) {
            DiskWriter::InternalTopic
        } else {
            DiskWriter::NewPartition
        };
        let fits = self.dirs[dir]
            .space_budget
            .try_claim(writer, NEW_PARTITION_BYTES);
        if !fits {
            self.postponed.0.lock().insert((missing.id, dir, writer));
        }
        !fits
    }

    /// Removes and returns the topics whose postponed partitions can be created now.
    pub fn take_creatable_topics(&self) -> Vec<Uuid> {
        let has_space = |(_, dir, writer): &(Uuid, usize, DiskWriter)| {
            let budget = &self.dirs[*dir].space_budget;
            budget.can_resume(*writer) && budget.has_space(*writer, NEW_PARTITION_BYTES)
        };
        self.postponed
            .0
            .lock()
            .extract_if(.., has_space)
            .map(|(topic, ..)| topic)
            .collect()
    }
}
