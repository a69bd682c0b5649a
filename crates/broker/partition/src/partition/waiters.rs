//! Tracks the requests that are waiting on partitions. A request that waits for several partitions is woken only once,
//! and the disk syncs for those partitions are requested together.

use super::{CommitQueueStatus, Partition, PartitionEvent, wake_all};
use log_dirs::{Committer, GroupCommitMember};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tokio::sync::Notify;
use types::{ApiError, AwaitedOffset, LeaderEpoch, NodeId, Offset};

/// Wakes a waiting request, or the thread that handles it.
#[derive(Default)]
pub struct WakeupSignal {
    /// The number of notifications still required to wake the request. If the value is 0 or 1, the next notification
    /// wakes the request.
    remaining_notifications: AtomicUsize,
    /// Set when a partition sends a notification that does not guarantee that the awaited condition holds. The woken
    /// request must then check the condition itself.
    needs_recheck: AtomicBool,
    notify: Notify,
    /// A callback invoked instead of waking a request.
    callback: Option<Box<dyn Fn() + Send + Sync>>,
}

impl WakeupSignal {
    /// Creates a signal that invokes `calls` instead of waking a request. It is invoked with no lock held.
    pub fn with_callback(calls: impl Fn() + Send + Sync + 'static) -> WakeupSignal {
        WakeupSignal { callback: Some(Box::new(calls)), ..WakeupSignal::default() }
    }

    /// Makes the signal wake its request only after `times` more notifications. Earlier notifications are not counted.
    pub fn wake_after_notifications(&self, times: usize) {
        self.remaining_notifications.store(times, Ordering::Release);
    }

    /// Delivers one notification.
    pub fn notify_one(&self) {
        let less = |awaited: usize| Some(awaited.saturating_sub(1));
        let before = self.remaining_notifications.fetch_update(Ordering::AcqRel, Ordering::Acquire, less);
        if before.is_ok_and(|awaited| awaited <= 1) {
            match &self.callback {
                Some(calls) => calls(),
                None => self.notify.notify_one(),
            }
        }
    }

    /// Records that the next notification does not guarantee that the awaited condition holds, so the request must
    /// check it again.
    pub fn mark_needs_recheck(&self) {
        self.needs_recheck.store(true, Ordering::Release);
    }

    /// Returns whether the request must recheck its condition, and clears the flag.
    pub fn take_needs_recheck(&self) -> bool {
        self.needs_recheck.swap(false, Ordering::AcqRel)
    }

    /// Returns whether all expected notifications arrived and none requires a recheck, so that the request's condition
    /// is satisfied.
    pub fn is_fulfilled(&self) -> bool {
        // A partition sets `needs_recheck` before it notifies, so the count must be read first.
        self.remaining_notifications.load(Ordering::Acquire) == 0 && !self.needs_recheck.load(Ordering::Acquire)
    }

    /// Waits until the request is woken. Returns immediately if it was woken since the last call.
    pub async fn notified(&self) {
        self.notify.notified().await;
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
        let committed = state.is_committed(awaited)?;
        let (mut enqueue, mut followers) = (CommitQueueStatus::NotQueued, Vec::new());
        if !committed {
            state.commit_waiters.push((awaited, Arc::clone(signal)));
            followers = self.on_commit_waiter_added(&mut state);
            enqueue = state.raise_commit_urgency(CommitQueueStatus::Immediate);
        }
        drop(state);
        if enqueue != CommitQueueStatus::NotQueued {
            group.add(self);
        }
        wake_all(followers);
        Ok(committed)
    }

    /// Notifies `signal` once, after the next `event`.
    pub fn watch(self: &Arc<Self>, signal: &Arc<WakeupSignal>, event: PartitionEvent) {
        let mut state = self.lock();
        if !state.event_waiters.iter().any(|(known, watched)| Arc::ptr_eq(known, signal) && *watched == event) {
            state.event_waiters.push((Arc::clone(signal), event));
        }
        let enqueue = if event == PartitionEvent::Appended {
            CommitQueueStatus::NotQueued
        } else {
            state.raise_commit_urgency(CommitQueueStatus::Immediate)
        };
        drop(state);
        self.enqueue_commit(enqueue);
    }

    /// Requests a disk sync through `group`, and notifies `signal` when more of the log has been synced. Returns false
    /// if the whole log is already on disk.
    pub fn watch_for_sync(self: &Arc<Self>, signal: &Arc<WakeupSignal>, group: &mut CommitGroup) -> bool {
        let mut state = self.lock();
        if !state.replica.has_unsynced_records() || state.deleted || state.log.offline_error().is_some() {
            return false;
        }
        state.event_waiters.push((Arc::clone(signal), PartitionEvent::DurableOffsetAdvanced));
        let enqueue = state.raise_commit_urgency(CommitQueueStatus::Immediate);
        drop(state);
        if enqueue != CommitQueueStatus::NotQueued {
            group.add(self);
        }
        true
    }

    /// Marks the partition as idle in a follower's fetch session. `signal` is notified once, when there is next
    /// something to send to the follower.
    /// `offset` is the follower's fetch offset, and `log_start` is the log start offset last sent to it. Returns false,
    /// without marking the partition, if the follower is not up to date.
    pub fn mark_idle(&self, follower: NodeId, offset: Offset, log_start: Offset, signal: WakeupSignal) -> bool {
        let mut state = self.lock();
        let is_up_to_date = (state.log.log_end(), state.log.log_start()) == (offset, log_start);
        let is_idle = is_up_to_date
            && state.check_can_serve(LeaderEpoch::NONE).is_ok()
            && state.replica.is_fully_caught_up(follower);
        if is_idle {
            state.event_waiters.retain(|(_, watched)| *watched != PartitionEvent::ChangedWhileIdle(follower));
            state.event_waiters.push((Arc::new(signal), PartitionEvent::ChangedWhileIdle(follower)));
        }
        is_idle
    }

    /// Removes `signal` from all waiter lists.
    pub fn unwatch(&self, signal: &Arc<WakeupSignal>) {
        let mut state = self.lock();
        state.event_waiters.retain(|(known, _)| !Arc::ptr_eq(known, signal));
        state.commit_waiters.retain(|(_, known)| !Arc::ptr_eq(known, signal));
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
        if self.committer.as_ref().is_none_or(|committer| !Arc::ptr_eq(committer, &dir_context.committer)) {
            self.request_commit();
            self.committer = Some(Arc::clone(&dir_context.committer));
        }
        self.members.push(Arc::clone(partition) as Arc<dyn GroupCommitMember>);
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
