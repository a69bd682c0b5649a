//! Group commit: each log directory has one committer, which works in rounds. A round syncs everything written so far
//! and then completes the requests that were waiting for that data.
//!
//! A partition is committed immediately if a request is waiting for it. Work for the next round accumulates while the
//! current round syncs, so the batch size adapts to the speed of the disk.
//!
//! Data that no request is waiting for is committed within [`LAG_MS_MAX`]. As a result, `acks=1` traffic costs only an
//! occasional sync and does not enlarge the rounds that other requests wait for.
//!
//! A partition is queued at most twice, so the queue is bounded by the number of partitions. The committer knows
//! nothing about logs; it works through the [`GroupCommitMember`] trait, whose implementors are called members.

use parking_lot::{Condvar, Mutex, MutexGuard};
use partition_log::{DiskError, PendingLogSync};
use std::sync::Arc;
use std::time::Duration;
use types::{Clock, MonotonicTime};

/// Maximum delay in milliseconds between an append that no request waits for and the start of its commit. With a longer
/// delay, an `acks=all` commit could have to wait for tens of megabytes of `acks=1` data to be synced.
pub const LAG_MS_MAX: i64 = 10;

/// [`Committer::commit_inline`] commits on the calling thread only if the previous commit round took at most this long.
/// Committing inline saves two context switches, which is negligible when syncs are slower than this.
const INLINE_COMMIT_THRESHOLD: Duration = Duration::from_millis(2);

/// A participant in group commit, such as a partition with unsynced data in this log directory.
///
/// A partition may move to another log directory while it is queued. Methods therefore receive the calling committer,
/// so that the partition can ignore the committer of its previous directory.
pub trait GroupCommitMember: Send + Sync {
    /// Returns the data that this partition needs synced, or `None` if there is none. Also clears the flag that marks
    /// the partition as queued, so that it can be queued again.
    fn take_pending_sync(&self, committer: &Committer) -> Result<Option<PendingLogSync>, DiskError>;
    /// Called when everything up to the end of `ticket` is durable.
    fn on_sync_complete(self: Arc<Self>, ticket: &PendingLogSync);
    /// Called when the disk has failed. The replica must be treated as having lost everything since the last successful
    /// sync.
    fn on_disk_failure(&self, committer: &Committer, error: &DiskError);
    /// Called when the time `at` that was passed to [`Committer::set_timer`] is reached.
    fn on_timer(self: Arc<Self>, at: MonotonicTime) {
        let _ = at;
    }
}

#[derive(Default)]
struct CommitQueue {
    dirty_members: Vec<Arc<dyn GroupCommitMember>>,
    /// Whether a request is waiting for the next commit round. See [`Committer::has_waiters`].
    has_waiters: bool,
    /// Queued partitions with unsynced data that no request is waiting for. They are committed at `deferred_deadline`.
    deferred_members: Vec<Arc<dyn GroupCommitMember>>,
    deferred_deadline: Option<MonotonicTime>,
    /// Pending timers, each with its deadline and the partition to notify. Deadlines are only a few milliseconds away.
    /// See [`Committer::set_timer`].
    timers: Vec<(MonotonicTime, Arc<dyn GroupCommitMember>)>,
    /// Whether a commit round is in progress. While the committer thread waits for that round to end,
    /// `is_thread_waiting` is also set.
    is_committing: bool,
    is_thread_waiting: bool,
    /// Duration of the last round.
    last_commit_duration: Duration,
    is_closing: bool,
    /// The first disk error of the log directory. `is_failure_reported` is set once it has been reported.
    failure: Option<DiskError>,
    is_failure_reported: bool,
}

/// One group commit. Its steps are separate so that the simulator can interleave other events.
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
    /// Collects the pending syncs of all members.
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
    /// Returns whether there are queued partitions to commit or a disk failure to report.
    fn has_work(&self, now: MonotonicTime) -> bool {
        !self.dirty_members.is_empty()
            || (self.failure.is_some() && !self.is_failure_reported)
            || self.is_deferred_due(now)
    }

    /// Returns whether the partitions in `deferred_members` must be committed now, because their deadline has passed,
    /// the committer is closing or the log directory has failed.
    fn is_deferred_due(&self, now: MonotonicTime) -> bool {
        self.deferred_deadline.is_some_and(|due| due <= now || self.is_closing || self.failure.is_some())
    }

    /// Returns the earliest deadline of a timer or deferred commit.
    fn next_deadline(&self) -> Option<MonotonicTime> {
        self.timers.iter().map(|(at, _)| *at).chain(self.deferred_deadline).min()
    }

    fn take_members(&mut self, now: MonotonicTime) -> Vec<Arc<dyn GroupCommitMember>> {
        let mut members = std::mem::take(&mut self.dirty_members);
        self.has_waiters = false;
        if self.is_deferred_due(now) {
            members.append(&mut self.deferred_members);
            self.deferred_deadline = None;
        }
        members
    }
}

/// The group commit queue of one log directory, and the loop that drains it. Appends add their partition to the queue.
pub struct Committer {
    queue: Mutex<CommitQueue>,
    wakeup: Condvar,
    clock: Arc<dyn Clock>,
}

impl Committer {
    /// Creates an idle committer. The caller must run it on a thread.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { queue: Mutex::default(), wakeup: Condvar::new(), clock }
    }

    /// Queues `member` to be synced within [`LAG_MS_MAX`]. Use this for data that no request is waiting for. As with
    /// [`Committer::enqueue`], the caller must track whether the member is already queued.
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

    /// Queues `member` for the next commit round. The caller must track whether the member is already queued, so that
    /// it is not queued twice.
    pub fn enqueue(&self, member: Arc<dyn GroupCommitMember>) {
        self.enqueue_all(vec![member]);
    }

    /// Queues several members for the same round. See [`Committer::enqueue`].
    pub fn enqueue_all(&self, members: Vec<Arc<dyn GroupCommitMember>>) {
        self.push_members(members, true);
    }

    /// Like [`Committer::enqueue`], but for a commit that no request is waiting for, such as a commit for a follower
    /// that is catching up.
    pub fn enqueue_background(&self, member: Arc<dyn GroupCommitMember>) {
        self.push_members(vec![member], false);
    }

    /// Returns whether a request is waiting for the next round. If so, background work should let the current round
    /// finish soon.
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

    /// Commits `members` on the calling thread if no commit round is in progress and the previous round was fast.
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

    /// Schedules a call to [`GroupCommitMember::on_timer`] at time `at`. If a commit round is running at that time, the call is
    /// made after the round. Any previous timer of `member` is canceled, so that it does not wake the committer
    /// needlessly.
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

    /// Returns the current time of the node's monotonic clock.
    pub fn now(&self) -> MonotonicTime {
        self.clock.monotonic()
    }

    /// Reports a log directory failure that was detected outside the committer, such as a failed write. Nothing in the
    /// directory is committed afterward.
    pub fn report_failure(&self, error: &DiskError) {
        self.queue.lock().failure.get_or_insert_with(|| error.clone());
        self.wakeup.notify_one();
    }

    /// Makes [`Committer::run`] return once its queue is empty.
    pub fn close(&self) {
        self.queue.lock().is_closing = true;
        self.wakeup.notify_one();
    }

    /// Drops all queued members without committing them. This breaks the reference cycle between the members and the
    /// committer.
    pub fn drop_queued_members(&self) {
        let mut queue = self.queue.lock();
        let waiting = (std::mem::take(&mut queue.dirty_members), std::mem::take(&mut queue.deferred_members));
        let reminders = std::mem::take(&mut queue.timers);
        queue.deferred_deadline = None;
        drop(queue);
        drop((waiting, reminders));
    }

    /// Runs commit rounds until [`Committer::close`] is called. This is the main loop of the committer thread.
    ///
    /// The first disk error is reported to `lost`, and all later commits fail. A failed sync is never retried, because
    /// the kernel would report success for the retry even though the data is lost.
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

    /// Waits for work. Returns false once the committer is closed and its queue is empty.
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

    /// Starts the next round. Returns `None` if there is nothing to commit or another round is in progress.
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
        let (members, broken) = (queue.take_members(now), queue.failure.clone());
        drop(queue);
        Some(GroupCommit::collect_pending_syncs(self, members, broken, now))
    }

    /// Ends a round and notifies its members of success or failure.
    pub fn finish_commit(&self, round: GroupCommit, lost: &dyn Fn(&DiskError)) {
        let (broken, was_reported) = {
            let mut queue = self.queue.lock();
            if let Some(error) = round.error {
                queue.failure.get_or_insert(error);
            }
            (queue.is_committing, queue.last_commit_duration) = (false, self.now().since(round.started_at));
            if std::mem::take(&mut queue.is_thread_waiting) {
                self.wakeup.notify_one();
            }
            let is_broken = queue.failure.is_some();
            (queue.failure.clone(), std::mem::replace(&mut queue.is_failure_reported, is_broken))
        };
        // The round succeeds only if the log directory has had no disk error, even one outside this round. After any
        // error, a successful sync no longer proves that the data is durable.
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
