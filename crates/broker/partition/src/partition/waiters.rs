//! Tracks the requests that are waiting on partitions. A request that waits for several partitions is woken only once,
//! and the disk syncs for those partitions are requested together.

mod signal;

use super::{CommitQueueStatus, LockedPartitionState, Partition, PartitionEvent, wake_all};
use log_dirs::{Committer, GroupCommitMember};
use std::sync::{Arc, atomic};
use types::{ApiError, AwaitedOffset, Offset};

pub use signal::WakeupSignal;

/// A signal that a partition notifies after an event.
pub(super) struct EventWaiter {
    signal: Arc<WakeupSignal>,
    event: PartitionEvent,
    /// The token with which to report a change, unless it has been reported.
    token: Option<usize>,
}

impl EventWaiter {
    pub(super) fn new(
        signal: &Arc<WakeupSignal>,
        event: PartitionEvent,
        token: Option<usize>,
    ) -> Self {
        Self {
            signal: Arc::clone(signal),
            event,
            token,
        }
    }

    fn is_closed(&self) -> bool {
        self.signal.is_closed()
    }

    fn report_change(&mut self) {
        let token = self.token.take();
        if let Some(token) = token
            && !self.is_closed()
        {
            self.signal.add_changed_token(token);
        }
    }
}

impl LockedPartitionState {
    /// Adds a waiter for a fetch. Removes the signal's previous waiter, and the waiters of closed signals.
    pub(super) fn add_fetch_waiter(&mut self, waiter: EventWaiter) {
        self.event_waiters
            .retain(|other| !Arc::ptr_eq(&other.signal, &waiter.signal) && !other.is_closed());
        self.event_waiters.push(waiter);
    }

    /// Removes and returns the waiters for `event`.
    pub(super) fn take_waiters(&mut self, event: PartitionEvent) -> Vec<Arc<WakeupSignal>> {
        self.take_matching_waiters(|awaited| awaited == event)
    }

    /// Removes and returns the waiters of followers' fetches and fetch sessions.
    pub(super) fn take_follower_waiters(&mut self) -> Vec<Arc<WakeupSignal>> {
        self.record_waiting_followers();
        self.take_matching_waiters(|awaited| matches!(awaited, PartitionEvent::FollowerUpdate(_)))
    }

    /// Removes and returns the waiters of consumers and followers, after the log's offset range has changed.
    pub(super) fn take_fetch_waiters(&mut self) -> Vec<Arc<WakeupSignal>> {
        let mut woken = self.take_follower_waiters();
        woken.extend(self.take_waiters(PartitionEvent::RecordsVisible));
        woken
    }

    pub(super) fn take_matching_waiters(
        &mut self,
        matches: impl Fn(PartitionEvent) -> bool,
    ) -> Vec<Arc<WakeupSignal>> {
        let into_signal = |mut waiter: EventWaiter| {
            waiter.report_change();
            waiter.signal
        };
        self.event_waiters
            .extract_if(.., |waiter| matches(waiter.event))
            .map(into_signal)
            .collect()
    }

    /// Updates the progress of the followers whose fetches have skipped this partition since they last read it.
    pub(super) fn record_waiting_followers(&mut self) {
        for waiter in &self.event_waiters {
            if let PartitionEvent::FollowerUpdate(node) = waiter.event {
                self.replica
                    .on_follower_waiting(node, waiter.signal.last_fetch());
            }
        }
    }

    /// Makes consumers read the partition in their next fetch, without waking them. That fetch then waits for the new
    /// records to be synced, however short its timeout. Returns whether there are any consumers.
    pub(super) fn report_append_to_consumers(&mut self) -> bool {
        let mut has_consumer = false;
        for waiter in &mut self.event_waiters {
            if waiter.event == PartitionEvent::RecordsVisible && !waiter.is_closed() {
                waiter.report_change();
                has_consumer = true;
            }
        }
        has_consumer
    }
}

impl Partition {
    /// Returns whether the records are committed, like [`Partition::is_committed`]. If they are not, requests a disk
    /// sync through `group`. `signal` is then notified when the high watermark passes the records, or when that may
    /// have become impossible.
    pub fn wait_committed(
        self: &Arc<Self>,
        awaited: AwaitedOffset,
        signal: &Arc<WakeupSignal>,
        group: &mut CommitGroup,
    ) -> Result<bool, ApiError> {
        let mut state = self.lock();
        if state.is_committed(awaited)? {
            return Ok(true);
        }

        state.commit_waiters.push((awaited, Arc::clone(signal)));
        let followers = self.on_commit_waiter_added(&mut state);
        let enqueue = state.raise_commit_urgency(CommitQueueStatus::Immediate);
        drop(state);

        if enqueue != CommitQueueStatus::NotQueued {
            group.add(self);
        }
        wake_all(followers);
        Ok(false)
    }

    /// Returns whether the records cannot be committed before this replica has synced them.
    pub fn awaits_sync(&self, awaited: AwaitedOffset) -> bool {
        let state = self.lock();
        state.replica.has_unsynced_records() && state.replica.durable_end_offset() < awaited.end
    }

    /// Gives the time to the requests whose records a sync up to `synced_end` is about to make durable.
    pub(super) fn report_sync_to_waiters(&self, state: &LockedPartitionState, synced_end: Offset) {
        if state.commit_waiters.is_empty() || !state.replica.requires_fsync() {
            return;
        }

        let now = self.now();
        let previous_end = state.replica.durable_end_offset();
        for (awaited, signal) in &state.commit_waiters {
            if previous_end < awaited.end && awaited.end <= synced_end {
                signal.record_sync(now);
            }
        }
    }

    /// Notifies `signal` once, after the next `event`.
    pub fn watch(self: &Arc<Self>, signal: &Arc<WakeupSignal>, event: PartitionEvent) {
        let mut state = self.lock();
        state.add_fetch_waiter(EventWaiter::new(signal, event, None));
        let enqueue = if matches!(event, PartitionEvent::FollowerUpdate(_)) {
            CommitQueueStatus::NotQueued
        } else {
            state.raise_commit_urgency(CommitQueueStatus::Immediate)
        };
        drop(state);
        self.enqueue_commit(enqueue);
    }

    /// Requests a disk sync through `group`, and notifies `signal` when more of the log has been synced. Returns false
    /// if the whole log is already on disk.
    pub fn watch_for_sync(
        self: &Arc<Self>,
        signal: &Arc<WakeupSignal>,
        group: &mut CommitGroup,
    ) -> bool {
        let mut state = self.lock();
        if !state.replica.has_unsynced_records() || !state.is_online() {
            return false;
        }

        let waiter = EventWaiter::new(signal, PartitionEvent::DurableOffsetAdvanced, None);
        state.event_waiters.push(waiter);
        let enqueue = state.raise_commit_urgency(CommitQueueStatus::Immediate);
        drop(state);

        if enqueue != CommitQueueStatus::NotQueued {
            group.add(self);
        }
        true
    }

    /// Removes `signal` from all waiter lists.
    pub fn unwatch(&self, signal: &Arc<WakeupSignal>) {
        let mut state = self.lock();
        state
            .event_waiters
            .retain(|waiter| !Arc::ptr_eq(&waiter.signal, signal));
        state
            .commit_waiters
            .retain(|(_, waiter)| !Arc::ptr_eq(waiter, signal));
    }
}

/// A set of partitions whose disk syncs are requested together when the set is dropped. If they were requested one by
/// one, the first partition would start a sync alone, and the others would have to wait for it to finish.
#[derive(Default)]
pub struct CommitGroup {
    committer: Option<Arc<Committer>>,
    members: Vec<Arc<dyn GroupCommitMember>>,
}

impl CommitGroup {
    /// Adds a partition to the set. The caller must already have marked the partition as queued for a disk sync.
    pub(super) fn add(&mut self, partition: &Arc<Partition>) {
        let dir_context = partition.dir_context.load();

        let is_same_dir = self
            .committer
            .as_ref()
            .is_some_and(|committer| Arc::ptr_eq(committer, &dir_context.committer));
        if !is_same_dir {
            self.request_commit();
            self.committer = Some(Arc::clone(&dir_context.committer));
        }

        self.members
            .push(Arc::clone(partition) as Arc<dyn GroupCommitMember>);
    }

    /// Returns the partitions for which no disk sync has been requested yet, so that the caller can sync them itself.
    /// They are all in the same log directory as the partition that was added last.
    pub fn into_partitions(mut self) -> Vec<Arc<dyn GroupCommitMember>> {
        self.committer = None;
        std::mem::take(&mut self.members)
    }

    fn request_commit(&mut self) {
        if let Some(committer) = self.committer.take() {
            committer.enqueue_all(std::mem::take(&mut self.members));
        }
    }
}

impl Drop for CommitGroup {
    fn drop(&mut self) {
        self.request_commit();
    }
}
