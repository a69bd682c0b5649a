//! Group commit: syncs the writes of many partitions to disk together. Each log directory has one [`Committer`], which
//! runs one group commit at a time. A group commit syncs everything written so far, and then completes the requests
//! that were waiting for that data.
//!
//! If a request is waiting for a partition's data, the partition is synced immediately. Work for the next group commit
//! accumulates while the current one is syncing, so the batch size adapts to the speed of the disk.
//!
//! Data that no request is waiting for is synced within [`LAG_MS_MAX`]. As a result, `acks=1` traffic costs only an
//! occasional sync and does not enlarge the group commits that other requests wait for.
//!
//! A partition is queued at most twice and has one scheduled sync, so the queue is bounded by the number of partitions.
//! The `Committer` does not access logs directly. It works through the [`GroupCommitMember`] trait, whose implementors
//! are called members.

use crate::OperationTracker;
use parking_lot::{Condvar, Mutex, MutexGuard};
use partition_log::{DiskError, PendingLogSync};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::{Clock, MonotonicTime};

/// Maximum delay in milliseconds before appended data starts to be synced to disk when no request is waiting for it.
/// With a longer delay, an `acks=all` request could have to wait for tens of megabytes of `acks=1` data to be synced.
pub const LAG_MS_MAX: i64 = 10;

/// [`Committer::commit_inline`] syncs on the calling thread only if the previous group commit (shared disk sync) took
/// at most this long. Syncing on the calling thread saves two context switches, but the saving is negligible when syncs
/// are slower than this.
const INLINE_COMMIT_THRESHOLD: Duration = Duration::from_millis(2);

/// A participant in group commit (a disk sync shared by many partitions), such as a partition with unsynced data in
/// this log directory.
///
/// A partition may move to another log directory while it is queued. Methods therefore receive the calling `Committer`,
/// so that the partition can ignore calls from the `Committer` of its previous directory.
pub trait GroupCommitMember: Send + Sync {
    /// Returns the data that this partition needs synced, or `None` if there is none. Also clears the flag that marks
    /// the partition as queued, so that it can be queued again.
    fn take_pending_sync(&self, committer: &Committer) -> Result<Option<PendingLogSync>, DiskError>;
    /// Called when the log has been synced to disk up to the end of the data that `ticket` covers.
    fn on_sync_complete(self: Arc<Self>, ticket: &PendingLogSync);
    /// Called when the disk has failed. The replica must be treated as having lost everything since the last successful
    /// sync.
    fn on_disk_failure(&self, committer: &Committer, error: &DiskError);
    /// Called when a timer set with [`Committer::set_timer`] expires. `at` is the time for which the timer was set.
    fn on_timer(self: Arc<Self>, at: MonotonicTime) {
        let _ = at;
    }
}

#[derive(Default)]
struct CommitQueue {
    dirty_members: Vec<Arc<dyn GroupCommitMember>>,
    /// Whether a request is waiting for the next group commit (shared disk sync). See [`Committer::has_waiters`].
    has_waiters: bool,
    /// Queued partitions with unsynced data that no request is waiting for. They are synced to disk at
    /// `deferred_deadline`.
    deferred_members: Vec<Arc<dyn GroupCommitMember>>,
    deferred_deadline: Option<MonotonicTime>,
    /// The members to sync at a later time. See [`Committer::enqueue_at`].
    scheduled_members: BTreeMap<MonotonicTime, Vec<Arc<dyn GroupCommitMember>>>,
    /// Pending timers, each with its deadline and the partition to notify. Deadlines are only a few milliseconds away.
    /// See [`Committer::set_timer`].
    timers: Vec<(MonotonicTime, Arc<dyn GroupCommitMember>)>,
    /// Whether a group commit (shared disk sync) is in progress. If the disk sync thread is waiting for it to finish,
    /// `is_thread_waiting` is also set.
    is_committing: bool,
    is_thread_waiting: bool,
    /// How long the most recent group commit (shared disk sync) took.
    last_commit_duration: Duration,
    is_closing: bool,
    /// The first disk error of the log directory. `is_failure_reported` is set once it has been reported.
    failure: Option<DiskError>,
    is_failure_reported: bool,
}

/// One group commit, which syncs the pending data of several partitions to disk together. Its steps are separate
/// methods, so that simulation tests can run other events between them.
pub struct GroupCommit {
    members: Vec<Arc<dyn GroupCommitMember>>,
    /// For each entry of `pending_syncs`, the index in `members` of the partition that the entry belongs to.
    member_index_per_sync: Vec<usize>,
    pending_syncs: Vec<PendingLogSync>,
    /// The disk error that prevents any further sync.
    error: Option<DiskError>,
    started_at: MonotonicTime,
}

impl GroupCommit {
    /// Starts a group commit by asking each partition in `members` for the data that it needs synced to disk.
    fn collect_pending_syncs(
        committer: &Committer,
        members: Vec<Arc<dyn GroupCommitMember>>,
        error: Option<DiskError>,
        started_at: MonotonicTime,
    ) -> GroupCommit {
        let mut round =
            GroupCommit { members, member_index_per_sync: Vec::new(), pending_syncs: Vec::new(), error, started_at };
        for at in 0..round.members.len() {
            if round.error.is_some() {
                break;
            }
            match round.members[at].take_pending_sync(committer) {
                Ok(None) => {}
                Ok(Some(ticket)) => {
                    round.member_index_per_sync.push(at);
                    round.pending_syncs.push(ticket);
                }
                Err(error) => round.error = Some(error),
            }
        }
        round
    }

    /// Runs all pending syncs, unless an error has already occurred.
    pub fn sync(&mut self, sync: &dyn Fn(&[PendingLogSync]) -> Result<(), DiskError>) {
        if self.error.is_none() {
            self.error = sync(&self.pending_syncs).err();
        }
    }
}

impl CommitQueue {
    /// Returns whether there are queued partitions to sync to disk or a disk failure to report.
    fn has_work(&self, now: MonotonicTime) -> bool {
        !self.dirty_members.is_empty()
            || (self.failure.is_some() && !self.is_failure_reported)
            || self.is_deferred_due(now)
            || self.scheduled_members.keys().next().is_some_and(|due| *due <= now || self.is_closing)
    }

    /// Returns whether the partitions in `deferred_members` must be synced to disk now. This is the case if their
    /// deadline has passed, the `Committer` is closing, or the log directory has failed.
    fn is_deferred_due(&self, now: MonotonicTime) -> bool {
        self.deferred_deadline.is_some_and(|due| due <= now || self.is_closing || self.failure.is_some())
    }

    /// Returns the earliest time at which a timer expires or the partitions in `deferred_members` must be synced to
    /// disk.
    fn next_deadline(&self) -> Option<MonotonicTime> {
        let scheduled = self.scheduled_members.keys().next().copied();
        self.timers.iter().map(|(at, _)| *at).chain(self.deferred_deadline).chain(scheduled).min()
    }

    fn take_members(&mut self, now: MonotonicTime) -> Vec<Arc<dyn GroupCommitMember>> {
        let mut members = std::mem::take(&mut self.dirty_members);
        self.has_waiters = false;
        if self.is_deferred_due(now) {
            members.append(&mut self.deferred_members);
            self.deferred_deadline = None;
        }
        while let Some(due) = self.scheduled_members.first_entry().filter(|due| *due.key() <= now || self.is_closing) {
            members.extend(due.remove());
        }
        members
    }
}

/// Syncs the partitions of one log directory to disk in batches (group commit). An append adds its partition to a
/// queue, and a dedicated thread drains the queue.
pub struct Committer {
    queue: Mutex<CommitQueue>,
    wakeup: Condvar,
    clock: Arc<dyn Clock>,
    /// Tracks the group commit in progress, so that a stalled disk can be detected.
    pub(crate) commits: OperationTracker,
}

impl Committer {
    /// Creates a `Committer` with an empty queue. The caller must call [`Committer::run`] on a thread to process the
    /// queue.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { queue: Mutex::default(), wakeup: Condvar::new(), clock, commits: OperationTracker::default() }
    }

    /// Queues `member` (a partition) to be synced to disk within [`LAG_MS_MAX`]. Use this for data that no request is
    /// waiting for. As with [`Committer::enqueue`], the caller must track whether the member is already queued.
    pub fn enqueue_deferred(&self, member: Arc<dyn GroupCommitMember>) {
        let mut queue = self.queue.lock();
        queue.deferred_members.push(member);
        let is_first = queue.deferred_deadline.is_none();
        if is_first {
            queue.deferred_deadline = Some(self.clock.monotonic().plus_millis(LAG_MS_MAX));
        }
        drop(queue);
        if is_first {
            self.wakeup.notify_one();
        }
    }

    /// Queues `member` (a partition) to be synced to disk by the next group commit. The caller must track whether the
    /// member is already queued, so that it is not queued twice.
    pub fn enqueue(&self, member: Arc<dyn GroupCommitMember>) {
        self.enqueue_all(vec![member]);
    }

    /// Queues several partitions to be synced to disk by the same group commit. See [`Committer::enqueue`].
    pub fn enqueue_all(&self, members: Vec<Arc<dyn GroupCommitMember>>) {
        self.push_members(members, true);
    }

    /// Like [`Committer::enqueue`], but for a disk sync that no request is waiting for, such as a sync of the records
    /// that a follower fetched while catching up.
    pub fn enqueue_background(&self, member: Arc<dyn GroupCommitMember>) {
        self.push_members(vec![member], false);
    }

    /// Returns whether a request is waiting for the next group commit (one shared disk sync). If so, background work
    /// should let the current group commit finish soon.
    pub fn has_waiters(&self) -> bool {
        self.queue.lock().has_waiters
    }

    fn push_members(&self, members: Vec<Arc<dyn GroupCommitMember>>, is_awaited: bool) {
        let mut queue = self.queue.lock();
        queue.has_waiters |= is_awaited && !members.is_empty();
        let wake = queue.dirty_members.is_empty();
        if wake {
            queue.dirty_members = members;
        } else {
            queue.dirty_members.extend(members);
        }
        drop(queue);
        if wake {
            self.wakeup.notify_one();
        }
    }

    /// Syncs `members` to disk on the calling thread, if no group commit is in progress and the previous one was fast.
    /// Otherwise queues them like [`Committer::enqueue_all`].
    ///
    /// As in [`Committer::run`], the `sync` callback performs the sync, and the `lost` callback is called with the
    /// first disk error.
    pub fn commit_inline(
        &self,
        members: Vec<Arc<dyn GroupCommitMember>>,
        sync: &dyn Fn(&[PendingLogSync]) -> Result<(), DiskError>,
        lost: &dyn Fn(&DiskError),
    ) {
        let mut queue = self.queue.lock();
        if queue.is_committing || queue.last_commit_duration > INLINE_COMMIT_THRESHOLD {
            drop(queue);
            return self.enqueue_all(members);
        }
        queue.dirty_members.extend(members);
        drop(queue);
        self.run_commit_round(sync, lost);
    }

    /// Schedules a call to [`GroupCommitMember::on_timer`] at time `at`. If a group commit is running at that time, the
    /// call is made after it ends. Any previous timer of `member` is canceled, so that it does not wake the disk sync
    /// thread needlessly.
    pub fn set_timer(&self, at: MonotonicTime, member: Arc<dyn GroupCommitMember>) {
        let mut queue = self.queue.lock();
        let is_first = queue.next_deadline().is_none_or(|due| at < due);
        queue.timers.retain(|(_, known)| !Arc::ptr_eq(known, &member));
        queue.timers.push((at, member));
        drop(queue);
        if is_first {
            self.wakeup.notify_one();
        }
    }

    /// Queues a partition to be synced to disk at time `at`, or when the `Committer` is closed.
    pub fn enqueue_at(&self, at: MonotonicTime, member: Arc<dyn GroupCommitMember>) {
        let mut queue = self.queue.lock();
        let is_first = queue.next_deadline().is_none_or(|due| at < due);
        queue.scheduled_members.entry(at).or_default().push(member);
        drop(queue);
        if is_first {
            self.wakeup.notify_one();
        }
    }

    /// Returns the current time of the node's monotonic clock.
    pub fn now(&self) -> MonotonicTime {
        self.clock.monotonic()
    }

    /// Reports a log directory failure that was detected outside a group commit, such as a failed write. Every later
    /// group commit in the directory fails.
    pub fn report_failure(&self, error: &DiskError) {
        self.queue.lock().failure.get_or_insert_with(|| error.clone());
        self.wakeup.notify_one();
    }

    /// Makes [`Committer::run`] return once its queue is empty.
    pub fn close(&self) {
        self.queue.lock().is_closing = true;
        self.wakeup.notify_one();
    }

    /// Drops all queued partitions without syncing them to disk. This breaks the reference cycle between the partitions
    /// and this `Committer`.
    pub fn drop_queued_members(&self) {
        let mut queue = self.queue.lock();
        let waiting = (std::mem::take(&mut queue.dirty_members), std::mem::take(&mut queue.deferred_members));
        let reminders = (std::mem::take(&mut queue.timers), std::mem::take(&mut queue.scheduled_members));
        queue.deferred_deadline = None;
        drop(queue);
        drop((waiting, reminders));
    }

    /// Runs group commits until [`Committer::close`] is called. This is the main loop of the disk sync thread.
    ///
    /// The first disk error is passed to the `lost` callback, and all later group commits fail. A failed sync is never
    /// retried, because the kernel would report success for the retry even though the data is lost.
    pub fn run(&self, sync: &dyn Fn(&[PendingLogSync]) -> Result<(), DiskError>, lost: &dyn Fn(&DiskError)) {
        while self.wait_for_work() {
            self.run_commit_round(sync, lost);
        }
    }

    fn run_commit_round(&self, sync: &dyn Fn(&[PendingLogSync]) -> Result<(), DiskError>, lost: &dyn Fn(&DiskError)) {
        if let Some(mut round) = self.start_commit() {
            round.sync(sync);
            self.finish_commit(round, lost);
        }
    }

    /// Blocks until there is work for the disk sync thread. Returns false once [`Committer::close`] has been called and
    /// the queue is empty.
    fn wait_for_work(&self) -> bool {
        let mut queue = self.queue.lock();
        loop {
            let (now, due) = (self.now(), queue.next_deadline());
            if queue.is_committing {
                queue.is_thread_waiting = true;
                self.wakeup.wait(&mut queue);
            } else if queue.has_work(now) || due.is_some_and(|due| due <= now || queue.is_closing) {
                return true;
            } else if queue.is_closing {
                return false;
            } else if let Some(due) = due {
                let _timed_out = self.wakeup.wait_for(&mut queue, due.since(now));
            } else {
                self.wakeup.wait(&mut queue);
            }
        }
    }

    /// Starts the next group commit (one shared disk sync). Returns `None` if there is nothing to sync or another group
    /// commit is in progress.
    pub fn start_commit(&self) -> Option<GroupCommit> {
        let (mut queue, now) = (self.queue.lock(), self.now());
        let is_closing = queue.is_closing;
        let due: Vec<_> = queue.timers.extract_if(.., |(at, _)| *at <= now || is_closing).collect();
        if !due.is_empty() {
            MutexGuard::unlocked(&mut queue, || due.into_iter().for_each(|(at, member)| member.on_timer(at)));
        }
        if queue.is_committing || !queue.has_work(now) {
            return None;
        }
        queue.is_committing = true;
        self.commits.start();
        let (members, broken) = (queue.take_members(now), queue.failure.clone());
        drop(queue);
        Some(GroupCommit::collect_pending_syncs(self, members, broken, now))
    }

    /// Ends a group commit and tells each partition in it whether the disk sync succeeded.
    pub fn finish_commit(&self, round: GroupCommit, lost: &dyn Fn(&DiskError)) {
        let (broken, was_reported) = {
            let mut queue = self.queue.lock();
            if let Some(error) = round.error {
                queue.failure.get_or_insert(error);
            }
            self.commits.finish();
            (queue.is_committing, queue.last_commit_duration) = (false, self.now().since(round.started_at));
            if std::mem::take(&mut queue.is_thread_waiting) {
                self.wakeup.notify_one();
            }
            let is_broken = queue.failure.is_some();
            (queue.failure.clone(), std::mem::replace(&mut queue.is_failure_reported, is_broken))
        };
        // The group commit succeeds only if the log directory has never had a disk error, whether in this sync or
        // elsewhere. After any error, a successful sync no longer proves that the data is durable.
        let Some(error) = broken else {
            let synced = round.member_index_per_sync.iter().zip(&round.pending_syncs);
            synced.for_each(|(at, ticket)| Arc::clone(&round.members[*at]).on_sync_complete(ticket));
            return;
        };
        if !was_reported {
            lost(&error);
        }
        round.members.iter().for_each(|member| member.on_disk_failure(self, &error));
    }
}

#[cfg(test)]
mod tests;
