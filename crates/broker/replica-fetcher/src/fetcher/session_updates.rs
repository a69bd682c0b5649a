//! Chooses the partitions that the next fetch lists: those whose position differs from the one in the fetch session.

use super::{Fetcher, PartitionFetchState};
use crate::context::ReplicationContext;
use partition::partition::FetchPosition;
use tokio::time::Instant;
use types::TopicIdPartition;

/// The number of partitions that one request may add to a session. The leader reads them all without yielding.
const MAX_ADDED_PARTITIONS: usize = 10_000;
/// The number of partitions that a Thalweg leader accepts in one request.
const MAX_LISTED_PARTITIONS: usize = 200_000;

/// The list of partitions for one fetch, while it is being built.
struct SessionUpdates {
    now: Instant,
    /// How many more partitions the request may add to the session.
    additions_left: usize,
    to_fetch: Vec<(TopicIdPartition, FetchPosition)>,
}

/// What a fetch does with a partition that may have changed.
#[derive(PartialEq, Eq)]
enum ChangeStatus {
    /// Nothing remains to be done until the partition changes again.
    Handled,
    /// A later fetch must check the partition again.
    Postponed,
}

impl SessionUpdates {
    /// Lists a partition at `position`, unless the session already has that position. Returns whether it was listed.
    fn list_if_needed(
        &mut self,
        key: TopicIdPartition,
        followed: &mut PartitionFetchState,
        position: FetchPosition,
    ) -> bool {
        if followed.session_position == Some(position) {
            return false;
        }

        if followed.session_position.is_none() {
            self.additions_left -= 1;
        }
        followed.session_position = Some(position);
        self.to_fetch.push((key, position));
        true
    }
}

impl Fetcher {
    /// Returns the partitions to add to or update in the session, with their fetch positions.
    pub(super) fn session_updates(&mut self) -> Vec<(TopicIdPartition, FetchPosition)> {
        // Without a session, partitions cannot be added over several requests: each must list them all.
        let additions_left = if self.session.is_denied {
            MAX_LISTED_PARTITIONS
        } else {
            MAX_ADDED_PARTITIONS
        };
        let mut updates = SessionUpdates {
            now: Instant::now(),
            additions_left,
            to_fetch: Vec::new(),
        };

        self.has_more_to_add = false;
        let mut changed = std::mem::take(&mut self.changed_partitions);
        changed.retain(|key| self.handle_change(*key, &mut updates) == ChangeStatus::Postponed);
        self.changed_partitions = changed;

        let mut to_fetch = updates.to_fetch;
        if self.session.is_denied {
            self.rotation.apply(&mut to_fetch, |(key, _)| key);
        }

        to_fetch
    }

    /// Adds a partition to `updates` if the session needs its position, or removes it from the session if it can no
    /// longer be fetched. Postpones a partition that is paused or does not fit in the request.
    fn handle_change(
        &mut self,
        key: TopicIdPartition,
        updates: &mut SessionUpdates,
    ) -> ChangeStatus {
        if self.is_streamed(key) {
            return ChangeStatus::Handled;
        }
        let Some(followed) = self.partitions.get_mut(&key) else {
            return ChangeStatus::Handled;
        };
        // `finish_remote_restarts` marks the partition as changed again when its download ends.
        if followed.pending_restart.is_some() {
            return ChangeStatus::Handled;
        }

        followed.update_pause(&self.deps, updates.now);
        if followed.paused_until.is_some() {
            return ChangeStatus::Postponed;
        }

        let is_in_session = followed.session_position.is_some();
        if !is_in_session && updates.additions_left == 0 {
            self.has_more_to_add = true;
            return ChangeStatus::Postponed;
        }

        followed.partition.resume_if_space_is_available();
        let Some(position) = followed.partition.fetch_position() else {
            // This node is now the leader, or the log directory has failed.
            if is_in_session {
                followed.session_position = None;
                self.forgotten_partitions.insert(key);
            }
            return ChangeStatus::Handled;
        };

        let is_listed = updates.list_if_needed(key, followed, position);
        if is_listed {
            self.forgotten_partitions.remove(&key);
        }
        ChangeStatus::Handled
    }
}

impl PartitionFetchState {
    /// Pauses a partition that is about to enter the session for as long as the replication throttle requires.
    ///
    /// The throttle is checked even if there was no pause, because a change to the partition's metadata resets this
    /// state.
    fn update_pause(&mut self, deps: &ReplicationContext, now: Instant) {
        let is_in_session = self.session_position.is_some();
        let is_still_paused = self.paused_until.is_some_and(|until| until > now);
        if is_in_session || is_still_paused {
            return;
        }

        self.paused_until = match deps.throttle_delay(&self.partition) {
            Some(wait) if !wait.is_zero() => Some(now + wait),
            Some(_) | None => None,
        };
    }
}
