//! Tracks the requests that are waiting on partitions. A request that waits for several partitions is woken only once.

mod signal;

use super::{
    CommitGroup, CommitQueueStatus, CommitRequest, LockedPartitionState, Partition, PartitionEvent,
    Wakeups, wake_all,
};
use std::sync::{Arc, atomic};
use types::{ApiError, AwaitedOffset, Clock, MonotonicTime, NodeId, Offset};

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
    pub(super) fn take_waiters(&mut self, event: PartitionEvent) -> Wakeups {
        self.take_matching_waiters(|awaited| awaited == event)
    }

    /// Removes and returns the waiters of followers' fetches and fetch sessions, and makes their streams read the log.
    pub(super) fn take_follower_waiters(&mut self) -> Wakeups {
        let mut woken = self.take_fetching_followers();
        self.mark_streams_unread(&mut woken);
        woken
    }

    /// Removes and returns the waiters of followers' fetches and fetch sessions.
    pub(super) fn take_fetching_followers(&mut self) -> Wakeups {
        self.record_waiting_followers();
        self.take_matching_waiters(|awaited| matches!(awaited, PartitionEvent::FollowerUpdate(_)))
    }

    /// Drops the waiter that a follower's fetch session has left, and records that follower's log start offset.
    pub(super) fn on_follower_joined_stream(
        &mut self,
        node: NodeId,
        log_start: Offset,
        woken: &mut Wakeups,
    ) {
        self.record_waiting_followers();
        woken.extend(self.take_waiters(PartitionEvent::FollowerUpdate(node)));
        self.event_waiters.shrink_to_fit();

        if self.replica.on_follower_log_start(node, log_start) {
            woken.extend(self.take_waiters(PartitionEvent::Deleted));
        }
    }

    /// Gives the time `synced_at` to the requests whose records a sync up to `synced_end` is about to make durable.
    pub(super) fn report_sync_to_waiters(
        &self,
        synced_end: Offset,
        synced_at: impl FnOnce() -> MonotonicTime,
    ) {
        let previous_end = self.replica.durable_end_offset();
        if self.commit_waiters.is_empty()
            || !self.replica.requires_fsync()
            || synced_end <= previous_end
        {
            return;
        }

        let time = synced_at();
        for (awaited, signal) in &self.commit_waiters {
            if previous_end < awaited.end && awaited.end <= synced_end {
                signal.record_sync(time);
            }
        }
    }

    /// Removes and returns the waiters of consumers and followers, after the log's offset range has changed.
    pub(super) fn take_fetch_waiters(&mut self) -> Wakeups {
        let mut woken = self.take_follower_waiters();
        woken.extend(self.take_waiters(PartitionEvent::RecordsVisible));
        woken
    }

    pub(super) fn take_matching_waiters(
        &mut self,
        matches: impl Fn(PartitionEvent) -> bool,
    ) -> Wakeups {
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
        self.has_early_acknowledgement = true;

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

        let followers = self.add_commit_waiter(&mut state, awaited, signal);
        let request = state.raise_commit_urgency(CommitQueueStatus::Immediate);
        drop(state);

        group.add(self, request);
        wake_all(followers);
        Ok(false)
    }

    /// Makes the high watermark notify `signal` when it passes `awaited`. Returns the followers to wake.
    pub(super) fn add_commit_waiter(
        &self,
        state: &mut LockedPartitionState,
        awaited: AwaitedOffset,
        signal: &Arc<WakeupSignal>,
    ) -> Wakeups {
        state.commit_waiters.push((awaited, Arc::clone(signal)));
        self.on_commit_waiter_added(state)
    }

    /// Returns whether the records cannot be committed before this replica has synced them.
    pub fn awaits_sync(&self, awaited: AwaitedOffset) -> bool {
        let state = self.lock();
        state.has_unsynced_records() && state.durable_end_offset() < awaited.end
    }

    /// Notifies `signal` once, after the next `event`.
    pub fn watch(self: &Arc<Self>, signal: &Arc<WakeupSignal>, event: PartitionEvent) {
        let mut state = self.lock();
        state.add_fetch_waiter(EventWaiter::new(signal, event, None));
        let enqueue = if matches!(event, PartitionEvent::FollowerUpdate(_)) {
            CommitRequest::None
        } else {
            state.raise_commit_urgency(CommitQueueStatus::Immediate)
        };
        drop(state);
        self.enqueue_commit(enqueue);
    }

    /// Requests a disk sync through `group`, and notifies `signal` when more of the log has been synced. Returns false
    /// if the records below `end` are already on disk.
    pub fn watch_for_sync(
        self: &Arc<Self>,
        end: Offset,
        signal: &Arc<WakeupSignal>,
        group: &mut CommitGroup,
    ) -> bool {
        let mut state = self.lock();
        if !state.has_unsynced_records() || state.durable_end_offset() >= end || !state.is_online()
        {
            return false;
        }

        let waiter = EventWaiter::new(signal, PartitionEvent::DurableOffsetAdvanced, None);
        state.event_waiters.push(waiter);
        let enqueue = state.raise_commit_urgency(CommitQueueStatus::Immediate);
        drop(state);

        group.add(self, enqueue);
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

/// The signal of a request whose batches wait to be committed. It is created for the first batch that has to wait.
pub struct CommitSignal<'c> {
    clock: &'c Arc<dyn Clock>,
    batch_count: usize,
    waiting_count: usize,
    signal: Option<Arc<WakeupSignal>>,
}

impl<'c> CommitSignal<'c> {
    /// Prepares the signal of a request with `batch_count` batches.
    pub fn new(clock: &'c Arc<dyn Clock>, batch_count: usize) -> Self {
        Self {
            clock,
            batch_count,
            waiting_count: 0,
            signal: None,
        }
    }

    /// Counts one more batch that waits, and returns the signal that it must notify once.
    pub(super) fn add_batch(&mut self) -> &Arc<WakeupSignal> {
        self.waiting_count += 1;
        assert!(
            self.waiting_count <= self.batch_count,
            "more than {} batches wait",
            self.batch_count
        );

        self.signal.get_or_insert_with(|| {
            let signal = WakeupSignal::with_clock(Arc::clone(self.clock));
            signal.wake_after_notifications(self.batch_count);
            Arc::new(signal)
        })
    }

    /// Returns the signal, if any batch waits. It fires when all of those are committed or must be checked again.
    #[must_use]
    pub fn finish(self) -> Option<Arc<WakeupSignal>> {
        let signal = self.signal?;

        for _ in self.waiting_count..self.batch_count {
            signal.notify_one();
        }
        Some(signal)
    }
}
