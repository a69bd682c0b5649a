//! Decides which members may commit and fetch offsets (KIP-848, KIP-1251).

use super::{ConsumerGroup, Member};
use crate::membership::unknown_member;
use types::{ApiError, ErrorCode, Uuid};

/// First OffsetCommit version that carries a member epoch.
const MEMBER_EPOCH_MIN_VERSION: i16 = 9;

/// The partitions for which a member may commit offsets, as determined by validating its member ID and epoch.
#[derive(Debug)]
pub(crate) enum CommitCheck<'a> {
    /// All partitions may be committed.
    AllPartitions,
    /// The epoch in the commit request is older than the member's current epoch. The member may commit offsets only for
    /// partitions that it has owned continuously since that older epoch.
    OwnedSinceEpoch { member: &'a Member, epoch: i32 },
}

impl ConsumerGroup {
    /// Validates the member and epoch of an offset commit. Non-members may commit only while the group is empty.
    ///
    /// # Errors
    ///
    /// Returns UNKNOWN_MEMBER_ID, UNSUPPORTED_VERSION or STALE_MEMBER_EPOCH (ILLEGAL_GENERATION for classic-protocol
    /// members).
    pub(crate) fn check_commit(
        &self,
        id: &str,
        member_id: &str,
        epoch: i32,
        version: i16,
    ) -> Result<CommitCheck<'_>, ApiError> {
        if epoch < 0 && self.is_empty() {
            return Ok(CommitCheck::AllPartitions);
        }

        let member = self
            .members()
            .get(member_id)
            .ok_or_else(|| unknown_member(id, member_id))?;
        // Older versions have no member epoch, and their clients do not know STALE_MEMBER_EPOCH.
        if member.classic.is_none() && version < MEMBER_EPOCH_MIN_VERSION {
            let reason = "OffsetCommit version 9 or above must be used by members using the consumer group protocol";
            return Err(ApiError::new(ErrorCode::UnsupportedVersion, reason));
        }

        match epoch.cmp(&member.epoch) {
            std::cmp::Ordering::Equal => Ok(CommitCheck::AllPartitions),
            // KIP-1251: the epoch may have advanced while the commit was in flight. That is harmless for the
            // partitions that the member has owned throughout.
            std::cmp::Ordering::Less => Ok(CommitCheck::OwnedSinceEpoch { member, epoch }),
            std::cmp::Ordering::Greater => {
                let reason = format!(
                    "The commit's epoch {epoch} is newer than the member epoch {}.",
                    member.epoch
                );
                Err(stale_epoch_error(member, reason))
            }
        }
    }

    /// Validates the member and epoch of an offset fetch. A fetch without a member comes from an admin client and is
    /// allowed.
    ///
    /// # Errors
    ///
    /// Returns UNKNOWN_MEMBER_ID or STALE_MEMBER_EPOCH (ILLEGAL_GENERATION for classic-protocol members).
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
            return Ok(());
        }

        let reason = format!(
            "The fetch's epoch {epoch} does not match the member epoch {}.",
            member.epoch
        );
        Err(stale_epoch_error(member, reason))
    }
}

impl CommitCheck<'_> {
    /// Checks that an offset may be committed for this partition.
    ///
    /// # Errors
    ///
    /// Returns STALE_MEMBER_EPOCH or ILLEGAL_GENERATION, which rejects the entire commit.
    pub(crate) fn check_partition(&self, topic: Uuid, partition: i32) -> Result<(), ApiError> {
        let CommitCheck::OwnedSinceEpoch { member, epoch } = *self else {
            return Ok(());
        };

        let reason = match member.assignment_epoch(topic, partition) {
            Some(since) if epoch >= since => return Ok(()),
            Some(since) => format!(
                "The commit's epoch {epoch} is older than the partition's assignment epoch {since}."
            ),
            None => format!("Partition {topic}-{partition} is not assigned to the member."),
        };
        Err(stale_epoch_error(member, reason))
    }
}

fn stale_epoch_error(member: &Member, reason: String) -> ApiError {
    let code = if member.classic.is_some() {
        ErrorCode::IllegalGeneration
    } else {
        ErrorCode::StaleMemberEpoch
    };
    ApiError::new(code, reason)
}
