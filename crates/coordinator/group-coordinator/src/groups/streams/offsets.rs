//! Decides which members may commit and fetch offsets (KIP-1071).

use super::{Member, StreamsGroup};
use crate::membership::unknown_member;
use std::cmp::Ordering;
use std::sync::Arc;
use types::{ApiError, ErrorCode};

/// First OffsetCommit version that carries a member epoch.
const MEMBER_EPOCH_MIN_VERSION: i16 = 9;

impl StreamsGroup {
    /// Validates an offset commit for the given topic-partitions. A client that is not a member may commit only while
    /// the group is empty. A member with a stale epoch may commit only for tasks that it has owned continuously since
    /// that epoch.
    ///
    /// # Errors
    ///
    /// Returns UNKNOWN_MEMBER_ID, UNSUPPORTED_VERSION or STALE_MEMBER_EPOCH.
    pub(crate) fn check_commit<'a>(
        &self,
        id: &str,
        member_id: &str,
        epoch: i32,
        version: i16,
        mut partitions: impl Iterator<Item = (&'a str, i32)>,
    ) -> Result<(), ApiError> {
        if epoch < 0 && self.is_empty() {
            return Ok(());
        }

        let member = self
            .members()
            .get(member_id)
            .ok_or_else(|| unknown_member(id, member_id))?;
        if version < MEMBER_EPOCH_MIN_VERSION {
            let reason = "OffsetCommit version 9 or above must be used by members using the streams group protocol";
            return Err(ApiError::new(ErrorCode::UnsupportedVersion, reason));
        }

        let may_commit = match epoch.cmp(&member.epoch) {
            Ordering::Equal => true,
            Ordering::Less => partitions.all(|(topic, partition)| {
                self.owns_partition_since(member, topic, partition, epoch)
            }),
            Ordering::Greater => false,
        };
        if may_commit {
            Ok(())
        } else {
            Err(stale_epoch_error(epoch, member))
        }
    }

    fn owns_partition_since(
        &self,
        member: &Member,
        topic: &str,
        partition: i32,
        epoch: i32,
    ) -> bool {
        self.subtopologies_reading(topic).any(|subtopology| {
            let task = (Arc::from(subtopology), partition);
            member
                .task_epochs
                .get(&task)
                .is_some_and(|since| *since <= epoch)
        })
    }

    /// Validates the member and epoch of an offset fetch. A fetch without a member comes from an admin client and is
    /// allowed.
    ///
    /// # Errors
    ///
    /// Returns UNKNOWN_MEMBER_ID or STALE_MEMBER_EPOCH.
    pub(crate) fn check_fetch(
        &self,
        id: &str,
        member_id: Option<&str>,
        epoch: i32,
    ) -> Result<(), ApiError> {
        if member_id.is_none() && epoch < 0 {
            return Ok(());
        }

        let member_id = member_id.unwrap_or_default();
        let member = self
            .members()
            .get(member_id)
            .ok_or_else(|| unknown_member(id, member_id))?;

        if epoch == member.epoch {
            Ok(())
        } else {
            Err(stale_epoch_error(epoch, member))
        }
    }
}

fn stale_epoch_error(epoch: i32, member: &Member) -> ApiError {
    let reason = format!(
        "The received member epoch {epoch} does not match the expected member epoch {}.",
        member.epoch
    );
    ApiError::new(ErrorCode::StaleMemberEpoch, reason)
}
