//! Postpones the creation of partitions while their log directory has no disk space.
//!
//! A postponed replica has never had a record, so it is in the same state as one whose creation a crash interrupted.
//! Requests for it fail with `KAFKA_STORAGE_ERROR`. Once there is space, its topic's metadata is applied again.

use crate::PartitionRegistry;
use crate::lifecycle::ReplicaState;
use crate::partition::may_use_reserve;
use crate::placement::UnopenedPartition;
use log_dirs::DiskWriter;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use types::Uuid;

/// The disk space of an empty partition, in bytes: one block each for its directory and its small files.
const NEW_PARTITION_BYTES: u64 = 16 << 10;

/// The topics with postponed partitions.
#[derive(Default)]
pub(crate) struct PostponedPartitions(Mutex<BTreeSet<SpaceNeed>>);

/// The disk space that a postponed partition of a topic waits for.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SpaceNeed {
    topic: Uuid,
    /// The index of the log directory.
    dir: usize,
    writer: DiskWriter,
    bytes: u64,
}

impl PartitionRegistry {
    /// Claims disk space for a partition that must be created. Returns true if its creation is postponed instead.
    pub(crate) fn postpone_if_out_of_space(
        &self,
        missing: &UnopenedPartition<'_>,
        counts: &[usize],
    ) -> bool {
        // While a log directory is missing at startup, the partition may be in it. That must be decided now, because a
        // later attempt would create the partition empty.
        if self.has_missing_dirs.load(Ordering::Relaxed) {
            return false;
        }

        let lifecycle = self.lifecycle.lock();
        let state = lifecycle.state(&missing.tp);
        let exists = state.log_to_open().is_some();
        // The loss of a directory is reported when its replacement is created, which must precede unfencing.
        let has_lost_dir = matches!(state, ReplicaState::DirectoryMissing { .. });
        drop(lifecycle);
        if exists || has_lost_dir {
            return false;
        }

        let Some(dir) = self.expected_dir(missing, counts) else {
            return false;
        };

        let writer = if may_use_reserve(&missing.tp.topic) {
            DiskWriter::InternalTopic
        } else {
            DiskWriter::NewPartition
        };
        let budget = &self.dirs[dir].space_budget;
        let fits = budget.try_claim(writer, NEW_PARTITION_BYTES);
        if fits {
            budget.record_new_partition();
            return false;
        }

        self.postpone_until_space(missing.id, dir, writer, NEW_PARTITION_BYTES);
        true
    }

    /// Returns the log directory in which a partition would be created, or `None` if that is lost or offline.
    fn expected_dir(&self, missing: &UnopenedPartition<'_>, counts: &[usize]) -> Option<usize> {
        match missing.registration.directory_of(self.node) {
            Uuid::LOST_DIR => None,
            id if id.is_reserved_dir() => self.least_loaded_dir(missing, counts),
            id => self
                .dir_index_by_id(id)
                .filter(|dir| !self.dirs[*dir].is_offline()),
        }
    }

    /// Applies the metadata of `topic` again once `writer` has `bytes` of space in log directory `dir`.
    pub(crate) fn postpone_until_space(
        &self,
        topic: Uuid,
        dir: usize,
        writer: DiskWriter,
        bytes: u64,
    ) {
        self.postponed.0.lock().insert(SpaceNeed {
            topic,
            dir,
            writer,
            bytes,
        });
    }

    /// Removes and returns the topics whose postponed partitions can be created now.
    pub fn take_creatable_topics(&self) -> Vec<Uuid> {
        self.postponed
            .0
            .lock()
            .extract_if(.., |need| self.has_space_for(need))
            .map(|need| need.topic)
            .collect()
    }

    fn has_space_for(&self, need: &SpaceNeed) -> bool {
        let is_rebuild = need.writer == DiskWriter::Follower;
        let promised_bytes = if is_rebuild {
            self.lifecycle.lock().promised_bytes(need.dir, None)
        } else {
            0
        };

        let budget = &self.dirs[need.dir].space_budget;
        budget.can_resume(need.writer) && budget.has_space(need.writer, promised_bytes + need.bytes)
    }
}
