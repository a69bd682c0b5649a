//! A partition's claims on the free space of its log directory, and the pause of a follower that is denied space.

use super::Partition;
use log_dirs::DiskWriter;
use replication::FollowerIdentity;
use std::sync::atomic::Ordering;
use types::{ApiError, ErrorCode};

/// The reason a follower replica has stopped replicating.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaPauseReason {
    /// The disk of the replica's log directory is nearly full. The replica resumes when space is freed.
    DiskFull,
}

/// Returns whether the node itself depends on writes to `topic`. Such a topic may use part of the disk reserve. The
/// remote log metadata is included because local segments are deleted only after their upload is recorded there.
pub(crate) fn may_use_reserve(topic: &str) -> bool {
    metadata::is_internal_topic(topic) || topic == remote_log::METADATA_TOPIC
}

impl Partition {
    /// Returns the reason this replica does not replicate, or `None` if it is not a paused follower.
    pub fn pause_reason(&self) -> Option<ReplicaPauseReason> {
        let is_paused = self.is_replication_paused.load(Ordering::Relaxed) && !self.is_leader();
        is_paused.then_some(ReplicaPauseReason::DiskFull)
    }

    /// Claims disk space for `bytes` of fetched records. Returns false, and pauses the replica, if they do not fit.
    pub fn claim_replication_space(&self, bytes: usize) -> bool {
        let fits = self
            .dir_context
            .load()
            .disk_space
            .try_claim(self.disk_writer(DiskWriter::Follower), bytes as u64);
        self.is_replication_paused.store(!fits, Ordering::Relaxed);
        fits
    }

    /// Ends the replica's pause if there is enough disk space again.
    pub fn resume_if_space_is_available(&self) {
        if !self.is_replication_paused.load(Ordering::Relaxed) {
            return;
        }

        let writer = self.disk_writer(DiskWriter::Follower);
        if self.dir_context.load().disk_space.can_resume(writer) {
            self.is_replication_paused.store(false, Ordering::Relaxed);
        }
    }

    /// Records on the leader that `follower` has paused, so that the next ISR proposal omits it.
    pub fn on_follower_paused(&self, follower: FollowerIdentity) {
        self.lock().replica.on_follower_paused(follower);
    }

    /// Returns whether the disk has space for [`Partition::append_internal`].
    pub fn has_space_for_internal_append(&self) -> bool {
        self.dir_context
            .load()
            .disk_space
            .can_resume(self.disk_writer(DiskWriter::Producer))
    }

    /// Returns the writer that appends to this partition: `regular`, unless the topic may use the reserve.
    pub(super) fn disk_writer(&self, regular: DiskWriter) -> DiskWriter {
        if self.may_use_reserve {
            DiskWriter::InternalTopic
        } else {
            regular
        }
    }

    /// Claims disk space for a batch that the node itself wrote.
    ///
    /// # Errors
    /// Returns NOT_ENOUGH_REPLICAS, which coordinators treat as temporary. They treat KAFKA_STORAGE_ERROR as a failed
    /// log.
    pub(super) fn claim_internal_space(
        &self,
        writer: DiskWriter,
        bytes: usize,
    ) -> Result<(), ApiError> {
        let claimed = self.claim_space(writer, bytes);
        claimed.map_err(|error| ApiError::new(ErrorCode::NotEnoughReplicas, error.message))
    }
}
