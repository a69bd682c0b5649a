//! The state through which the task that talks to the coordinator hands partitions to the application, and gets them
//! back. It lasts for one membership.
//!
//! Invariant: the coordinator is told that a partition is free only when it is neither in `target` nor in `held`. The
//! application holds a partition before it starts to read it, so no two members read the same one.

use crate::admin::TopicPartition;
use crate::consumer::GroupMetadata;
use crate::error::Error;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::Instant;

pub(super) type Partitions = BTreeSet<TopicPartition>;
pub(super) type SharedHandoff = Arc<watch::Sender<Handoff>>;

/// What the application must do next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// Stop reading these partitions, and release them.
    Revoke(Partitions),
    /// Start reading these partitions, which it now holds. There may be none.
    Acquire(Partitions),
    /// Stop reading all partitions, because the membership has ended.
    End,
}

pub(super) struct Handoff {
    /// The identity for offset commits.
    pub(super) member: GroupMetadata,
    /// The partitions that the application should hold.
    target: Partitions,
    /// The partitions that the application may be reading, or has yet to commit.
    held: Partitions,
    /// Whether `held` equals `target`. The application asks for every record, so it must not compare the sets.
    holds_target: bool,
    /// Whether the application has yet to learn of the latest assignment.
    is_assignment_new: bool,
    /// Whether the member is rejoining with partitions that it keeps, so that `member` is about to change.
    pub(super) is_rejoining: bool,
    /// When the application last polled.
    pub(super) polled_at: Instant,
    /// Whether the application wants to leave the group.
    pub(super) is_closing: bool,
    has_ended: bool,
    /// The error that has ended the membership, if it was one.
    pub(super) error: Option<Error>,
}

impl Handoff {
    pub(super) fn new(now: Instant, group: &str) -> Handoff {
        Handoff {
            member: GroupMetadata::without_members(group),
            target: Partitions::new(),
            held: Partitions::new(),
            holds_target: true,
            is_assignment_new: false,
            is_rejoining: false,
            polled_at: now,
            is_closing: false,
            has_ended: false,
            error: None,
        }
    }

    /// Takes an assignment from the coordinator.
    pub(super) fn assign(&mut self, target: Partitions) {
        self.target = target;
        self.holds_target = self.held == self.target;
        self.is_assignment_new = true;
    }

    /// Asks the application for all of its partitions.
    pub(super) fn revoke_all(&mut self) {
        self.target.clear();
        self.holds_target = self.held.is_empty();
        self.is_assignment_new = false;
    }

    pub(super) fn end(&mut self, error: Option<Error>) {
        self.has_ended = true;
        self.error = error;
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    /// Returns the partitions that no other member may be given.
    pub(super) fn owned(&self) -> Partitions {
        &self.target | &self.held
    }

    /// Returns whether the application has released every partition that it should not hold.
    pub(super) fn is_released(&self) -> bool {
        self.held.is_subset(&self.target)
    }

    /// Returns whether [`Handoff::take_change`] has anything to return.
    pub(super) fn has_change(&self) -> bool {
        self.has_ended || self.is_assignment_new || !self.holds_target
    }

    /// Returns the application's next step. It must finish that before it takes another.
    pub(super) fn take_change(&mut self) -> Option<Change> {
        if !self.has_change() {
            return None;
        }
        if self.has_ended {
            return Some(Change::End);
        }
        if !self.is_released() {
            return Some(Change::Revoke(&self.held - &self.target));
        }

        let added = &self.target - &self.held;
        self.held.clone_from(&self.target);
        self.holds_target = true;
        self.is_assignment_new = false;

        Some(Change::Acquire(added))
    }

    /// Takes back partitions from the application. Those that are still in the target are offered again.
    pub(super) fn release(&mut self, partitions: &Partitions) {
        self.held
            .retain(|partition| !partitions.contains(partition));
        self.holds_target = self.held == self.target;
    }
}

/// Waits until `condition` holds for the handoff.
pub(super) async fn wait_until(handoff: &SharedHandoff, condition: impl FnMut(&Handoff) -> bool) {
    let mut changes = handoff.subscribe();
    let is_open = changes.wait_for(condition).await.is_ok();

    assert!(is_open, "the caller holds the sender");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn partitions(numbers: &[i32]) -> Partitions {
        numbers
            .iter()
            .map(|number| ("t".to_owned(), *number))
            .collect()
    }

    #[test]
    fn partition_stays_owned_until_the_application_has_released_it() {
        let mut handoff = Handoff::new(Instant::now(), "g");

        handoff.assign(partitions(&[0, 1]));
        assert_eq!(
            handoff.take_change(),
            Some(Change::Acquire(partitions(&[0, 1])))
        );

        handoff.assign(partitions(&[1, 2]));
        assert_eq!(
            handoff.take_change(),
            Some(Change::Revoke(partitions(&[0])))
        );
        assert_eq!(handoff.owned(), partitions(&[0, 1, 2]));

        handoff.release(&partitions(&[0]));
        assert_eq!(handoff.owned(), partitions(&[1, 2]));
        assert_eq!(
            handoff.take_change(),
            Some(Change::Acquire(partitions(&[2])))
        );
        assert_eq!(handoff.take_change(), None);
    }

    #[test]
    fn assignment_that_is_revoked_before_a_poll_never_reaches_the_application() {
        let mut handoff = Handoff::new(Instant::now(), "g");

        handoff.assign(partitions(&[0]));
        handoff.revoke_all();

        assert!(handoff.is_released());
        assert_eq!(handoff.take_change(), None);
    }
}
