//! Reconciles a member toward its target assignment: revoke partitions first, then acquire free ones and wait for those
//! that other members still own.
//!
//! Member state transitions:
//!
//! - To `UnrevokedPartitions`: the member still owns partitions that its target or subscription no longer includes. It
//!   keeps its epoch until it stops reporting them.
//! - To `UnreleasedPartitions`: the member has nothing to revoke, but other members still own part of its target. It
//!   moves to the target epoch.
//! - To `Stable`: the member has nothing to revoke and can acquire its entire target. It moves to the target epoch.
//! - From `Unknown` (a state written by a newer version): the member is fenced, unless it reports no owned partitions.
//!
//! A heartbeat takes one step. A `Stable` member changes only when the target epoch or its subscription does.
//!
//! Invariants:
//!
//! - A partition is assigned only when no other member owns it or is still revoking it.
//! - A member acquires no partitions while it has partitions to revoke.

use super::member::contains_partition;
use super::{ConsumerGroup, Member, MemberState, OwnedPartitions};
use crate::assignor::TopicPartitions;
use std::collections::BTreeSet;
use types::{ApiError, ErrorCode, Uuid};

/// The input for one reconciliation step.
pub(super) struct Reconciliation<'a> {
    pub(super) group: &'a ConsumerGroup,
    pub(super) target_epoch: i32,
    pub(super) target: &'a TopicPartitions,
    /// The topics that the member subscribes to. The member must revoke any partitions of topics that are not in this
    /// set.
    pub(super) subscribed: &'a BTreeSet<Uuid>,
    pub(super) has_subscription_changed: bool,
    /// The partitions that the member reports as owned, or `None` if it did not report them.
    pub(super) owned: Option<&'a TopicPartitions>,
}

impl Reconciliation<'_> {
    /// Returns the member after one reconciliation step.
    ///
    /// # Errors
    ///
    /// Returns FENCED_MEMBER_EPOCH if the member's state was written by a newer version. The member must then rejoin.
    pub(super) fn reconcile_once(&self, member: &Member) -> Result<Member, ApiError> {
        let must_wait = match member.state {
            MemberState::Stable => member.epoch == self.target_epoch,
            MemberState::UnrevokedPartitions => self.still_owns_any(&member.pending_revocation),
            MemberState::UnreleasedPartitions => false,
            MemberState::Unknown => return self.recover_from_unknown_state(member),
        };

        // A member that waits for a new target or for its own revocation keeps its epoch, but still loses the topics
        // that it no longer subscribes to.
        if !must_wait {
            Ok(self.advance_to_target(member, member.epoch))
        } else if self.has_subscription_changed {
            Ok(self.revoke_unsubscribed(member))
        } else {
            Ok(member.clone())
        }
    }

    /// Moves a member in an unknown state toward its target, once it reports that it owns no partitions.
    fn recover_from_unknown_state(&self, member: &Member) -> Result<Member, ApiError> {
        if self.owned.is_some_and(TopicPartitions::is_empty) {
            return Ok(self.advance_to_target(member, self.target_epoch));
        }

        Err(ApiError::new(
            ErrorCode::FencedMemberEpoch,
            "The consumer group member is in a unknown state. The member must abandon all its partitions and rejoin.",
        ))
    }

    /// Returns whether the member still owns any of `partitions`. If the member's heartbeat did not report its owned
    /// partitions, it is assumed to still own all of them.
    fn still_owns_any(&self, partitions: &OwnedPartitions) -> bool {
        let Some(owned) = self.owned else { return true };

        for (&topic, owned_partitions) in owned {
            if owned_partitions
                .iter()
                .any(|&partition| contains_partition(partitions, topic, partition))
            {
                return true;
            }
        }

        false
    }

    /// Revokes the partitions of topics that the member no longer subscribes to, without changing its epoch.
    fn revoke_unsubscribed(&self, member: &Member) -> Member {
        let mut next = member.clone();
        let mut revoking = member.pending_revocation.clone();
        for (topic, partitions) in &member.assigned {
            if !self.subscribed.contains(topic) {
                next.assigned.remove(topic);
                revoking.entry(*topic).or_default().extend(partitions);
            }
        }
        if next.assigned == member.assigned {
            return next;
        }

        // The epoch stays the same, but is also recorded as the previous epoch.
        next.advance_epoch(member.epoch);
        if !revoking.is_empty() && self.still_owns_any(&revoking) {
            next.state = MemberState::UnrevokedPartitions;
            next.pending_revocation = revoking;
        }

        next
    }

    /// Moves the member toward its target. A member that must first revoke partitions goes to `revoking_epoch`, and any
    /// other member to the target epoch.
    fn advance_to_target(&self, member: &Member, revoking_epoch: i32) -> Member {
        let mut kept = OwnedPartitions::new();
        let mut revoking = OwnedPartitions::new();
        for (&topic, partitions) in &member.assigned {
            for (&partition, &since) in partitions {
                if self.is_in_target(topic, partition) {
                    insert_partition(&mut kept, topic, partition, since);
                } else {
                    insert_partition(&mut revoking, topic, partition, since);
                }
            }
        }

        let mut next = Member {
            assigned: kept,
            pending_revocation: OwnedPartitions::new(),
            ..member.clone()
        };
        // The member keeps its epoch and acquires nothing until it has revoked. If it reports that it no
        // longer owns those partitions, there is nothing to wait for.
        if !revoking.is_empty() && self.still_owns_any(&revoking) {
            next.state = MemberState::UnrevokedPartitions;
            next.pending_revocation = revoking;
            next.advance_epoch(revoking_epoch);
        } else {
            next.state = self.acquire_released_partitions(member, &mut next.assigned);
            next.advance_epoch(self.target_epoch);
        }

        next
    }

    /// Returns whether the partition is in the target assignment and the member still subscribes to its topic.
    fn is_in_target(&self, topic: Uuid, partition: i32) -> bool {
        self.subscribed.contains(&topic)
            && self
                .target
                .get(&topic)
                .is_some_and(|target| target.contains(&partition))
    }

    /// Adds to `assigned` the member's new target partitions that no other member owns. Returns the member's next
    /// state, which is `Stable` if it got all of them.
    fn acquire_released_partitions(
        &self,
        member: &Member,
        assigned: &mut OwnedPartitions,
    ) -> MemberState {
        let mut state = MemberState::Stable;
        for (&topic, partitions) in self.target {
            // The target may predate a change of the member's subscription.
            if !self.subscribed.contains(&topic) {
                continue;
            }

            for &partition in partitions {
                if member.is_assigned(topic, partition) {
                    continue;
                }

                // If the member is still revoking a partition that is back in its target, it can keep that partition
                // immediately, because no other member can have acquired it yet.
                let is_revoking = contains_partition(&member.pending_revocation, topic, partition);
                if is_revoking || !self.group.has_owner(topic, partition) {
                    insert_partition(assigned, topic, partition, self.target_epoch);
                } else {
                    state = MemberState::UnreleasedPartitions;
                }
            }
        }

        state
    }
}

fn insert_partition(into: &mut OwnedPartitions, topic: Uuid, partition: i32, since: i32) {
    into.entry(topic).or_default().insert(partition, since);
}

#[cfg(test)]
mod tests;
