//! Decides which members may commit and fetch offsets (KIP-1071).

use super::{Member, StreamsGroup};
use crate::membership::unknown_member;
use std::sync::Arc;
use types::{ErrorCode, Refusal};

/// From this version on OffsetCommit carries member epochs.
const MEMBER_EPOCHS_FROM: i16 = 9;

impl StreamsGroup {
    /// Validates an offset commit for the given topic-partitions. Non-members may commit only while the group is empty.
    /// A member with a stale epoch may commit for tasks that it has owned throughout.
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
    ) -> Result<(), Refusal> {
        if epoch < 0 && self.is_empty() {
            return Ok(());
        }
        let member = self.members().get(member_id).ok_or_else(|| unknown_member(id, member_id))?;
        if version < MEMBER_EPOCHS_FROM {
            let why = "OffsetCommit version 9 or above must be used by members using the streams group protocol";
            return Err(Refusal::new(ErrorCode::UnsupportedVersion, why));
        }
        if epoch == member.epoch
            || (epoch < member.epoch
                && partitions.all(|(topic, partition)| self.has_since(member, topic, partition, epoch)))
        {
            return Ok(());
        }
        Err(stale(epoch, member))
    }

    fn has_since(&self, member: &Member, topic: &str, partition: i32, epoch: i32) -> bool {
        let mut readers = self.readers_of(topic);
        readers.any(|of| member.since.get(&(Arc::from(of), partition)).is_some_and(|since| *since <= epoch))
    }

    /// Validates the member and epoch of an offset fetch. A fetch without a member comes from an admin client and is
    /// allowed.
    ///
    /// # Errors
    ///
    /// Returns UNKNOWN_MEMBER_ID or STALE_MEMBER_EPOCH.
    pub(crate) fn check_fetch(&self, id: &str, member_id: Option<&str>, epoch: i32) -> Result<(), Refusal> {
        let member_id = match member_id {
            None if epoch < 0 => return Ok(()),
            member_id => member_id.unwrap_or_default(),
        };
        let member = self.members().get(member_id).ok_or_else(|| unknown_member(id, member_id))?;
        if epoch == member.epoch { Ok(()) } else { Err(stale(epoch, member)) }
    }
}

fn stale(epoch: i32, member: &Member) -> Refusal {
    let why = format!("The received member epoch {epoch} does not match the expected member epoch {}.", member.epoch);
    Refusal::new(ErrorCode::StaleMemberEpoch, why)
}
