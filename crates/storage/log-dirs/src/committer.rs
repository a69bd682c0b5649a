//! Group commit: syncs the writes of many partitions to disk together, and then completes the requests that were
//! waiting for that data. Each log directory has one [`Committer`].
//!
//! If a request is waiting for a partition's data, the partition is synced immediately. Work for the next group commit
//! accumulates while the current one is syncing, so the batch size adapts to the speed of the disk.
//!
//! Data that no request is waiting for is synced within [`LAG_MS_MAX`]. As a result, `acks=1` traffic costs only an
//! occasional sync and does not enlarge the group commits that other requests wait for.
//!
//! Three kinds of commit run concurrently, on any of the `Committer`'s threads:
//!
//! - The *shared* commit makes all small writes durable with one sync. Only one runs at a time, so light traffic is
//!   never split into more syncs, and needs only one thread.
//! - A *separate* commit syncs the files of one partition. The shared commit hands over large writes, directories, and
//!   everything that the write-ahead file cannot take, and the next shared commit starts without waiting for them.
//! - A *priority* commit syncs the metadata log.
//!
//! A partition is in at most one commit at a time, so its records become durable in order.
//!
//! A partition is queued at most twice and has one scheduled sync, so the queue is bounded by the number of partitions.
//! The `Committer` does not access logs directly. It works through the [`GroupCommitMember`] trait, whose implementors
//! are called members.
//!
//! `crates/testing/thread-handoffs` also compiles this module, with the locks of a concurrency checker.

mod queue;

use crate::SyncTotals;
use parking_lot::{Condvar, Mutex, MutexGuard};
use partition_log::{DiskError, PendingLogSync, SyncMethod};
use queue::{CommitKind, CommitQueue, Member, SelectedCommit};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use types::{Clock, MonotonicTime};

/// Maximum delay in milliseconds before appended data starts to be synced to disk when no request is waiting for it.
/// With a longer delay, an `acks=all` request could have to wait for tens of megabytes of `acks=1` data to be synced.
pub const LAG_MS_MAX: i64 = 10;

/// [`Committer::commit_inline`] syncs on the calling thread only if the previous group commit (shared disk sync) took
/// at most this long. Syncing on the calling thread saves two context switches, but the saving is negligible when syncs
/// are slower than this.
const INLINE_COMMIT_THRESHOLD: Duration = Duration::from_millis(2);

/// A shared commit takes no more members once it has this many bytes. The others are first in the next one.
const MAX_SHARED_COMMIT_BYTES: u64 = 4 << 20;
/// After a shared commit of this many bytes, another thread starts the next one while the members are being notified.
/// After a smaller commit, waking a thread would cost more than it saves.
const HEAVY_COMMIT_BYTES: u64 = 256 << 10;

/// A function that syncs the data of one commit, and reports how. See [`partition_log::try_group_commit`].
type SyncFunction<'f> = &'f dyn Fn(&[PendingLogSync]) -> Result<SyncMethod, DiskError>;

/// The thread that finishes a commit.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FinishingThread {
    /// A thread in [`Committer::run`], which inspects the queue next.
    SyncThread,
    Other,
}

/// A participant in group commit (a disk sync shared by many partitions), such as a partition with unsynced data in
/// this log directory.
///
/// A partition may move to another log directory while it is queued. Methods therefore receive the calling `Committer`,
/// so that the partition can ignore calls from the `Committer` of its previous directory.
pub trait GroupCommitMember: Send + Sync {
    /// Returns the data that this partition needs synced, or `None` if there is none. Also clears the flag that marks
    /// the partition as queued, so that it can be queued again.
    fn take_pending_sync(&self, committer: &Committer)
    -> Result<Option<PendingLogSync>, DiskError>;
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

/// One commit, which syncs the pending data of one or more partitions to disk. Its steps are separate methods, so that
/// simulation tests can run other events between them.
pub struct GroupCommit {
    selected: SelectedCommit,
    /// The size of the data that was collected from the members.
    bytes: u64,
    /// How the data was synced, or the disk error that prevents any further sync.
    outcome: Result<SyncMethod, DiskError>,
    started_at: MonotonicTime,
}

impl GroupCommit {
    /// Runs all pending syncs, unless an error has already occurred.
    pub fn sync(&mut self, sync: SyncFunction<'_>) {
        if self.outcome.is_ok() && !self.selected.pending_syncs.is_empty() {
            self.outcome = sync(&self.selected.pending_syncs);
        }
    }

    /// Removes and returns the members that the sync did not make fully durable, each with what is left to sync.
    fn take_unfinished(&mut self) -> Vec<(Member, PendingLogSync)> {
        match self.outcome {
            Ok(SyncMethod::NothingToSync | SyncMethod::Files | SyncMethod::WalSynced) | Err(_) => {
                Vec::new()
            }
            Ok(SyncMethod::Declined) => self.take_members().collect(),
            Ok(SyncMethod::WalSyncedExceptDirs) => self.take_members_with_unsynced_dirs(),
        }
    }

    /// Removes and returns all members, each with its pending sync.
    fn take_members(&mut self) -> impl Iterator<Item = (Member, PendingLogSync)> + use<> {
        let members = std::mem::take(&mut self.selected.members);
        let tickets = std::mem::take(&mut self.selected.pending_syncs);
        members.into_iter().zip(tickets)
    }

    /// Removes and returns the members that have directories to sync, after a sync of the write-ahead file.
    fn take_members_with_unsynced_dirs(&mut self) -> Vec<(Member, PendingLogSync)> {
        let mut unfinished = Vec::new();

        for (member, mut ticket) in self.take_members() {
            if ticket.dirs.is_empty() {
                self.selected.members.push(member);
                self.selected.pending_syncs.push(ticket);
            } else {
                // The write-ahead file has made the writes durable, so only the directories are left.
                ticket.writes.clear();
                unfinished.push((member, ticket));
            }
        }

        unfinished
    }

    /// Returns whether the commit has waited for the disk, and succeeded.
    fn has_synced(&self) -> bool {
        match self.outcome {
            Ok(SyncMethod::Files | SyncMethod::WalSynced | SyncMethod::WalSyncedExceptDirs) => true,
            Ok(SyncMethod::NothingToSync | SyncMethod::Declined) | Err(_) => false,
        }
    }
}

/// The members that a commit has claimed, but does not sync.
#[derive(Default)]
struct SkippedMembers {
    /// The members that have nothing to sync.
    clean: Vec<Member>,
    /// The members whose writes are too large for a shared commit.
    large: Vec<(Member, PendingLogSync)>,
    /// The members for which the commit had no room.
    postponed: Vec<Member>,
}

/// Syncs the partitions of one log directory to disk in batches (group commit). An append adds its partition to a
/// queue, and one or more threads drain the queue.
pub struct Committer {
    queue: Mutex<CommitQueue>,
    wakeup: Condvar,
    clock: Arc<dyn Clock>,
    /// The ID of the oldest commit in progress, or 0. Readable without a lock, so that a stalled disk can be detected.
    oldest_commit: AtomicU64,
}

impl Committer {
    /// Creates a `Committer` with an empty queue. The caller must call [`Committer::run`] on a thread to process the
    /// queue.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self {
            queue: Mutex::default(),
            wakeup: Condvar::new(),
            clock,
            oldest_commit: AtomicU64::new(0),
        }
    }

    /// Queues `member` (a partition) to be synced to disk within `LAG_MS_MAX`. Use this for data that no request is
    /// waiting for. As with [`Committer::enqueue`], the caller must track whether the member is already queued.
    pub fn enqueue_deferred(&self, member: Arc<dyn GroupCommitMember>) {
        let mut queue = self.queue.lock();
        queue.deferred_members.push(member);
        if queue.deferred_deadline.is_none() {
            queue.deferred_deadline = Some(self.now().plus_millis(LAG_MS_MAX));
            self.unlock_and_wake(queue);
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

    /// Queues `member` for a commit of its own, which neither waits for the commits of other members nor delays them.
    /// Use this for the metadata log. The caller must track whether the member is already queued.
    pub fn enqueue_priority(&self, member: Arc<dyn GroupCommitMember>) {
        let mut queue = self.queue.lock();
        queue.push_priority(member);
        self.unlock_and_wake(queue);
    }

    /// Returns whether a request is waiting for the next group commit (one shared disk sync). If so, background work
    /// should let the current group commit finish soon.
    pub fn has_waiters(&self) -> bool {
        self.queue.lock().has_waiters
    }

    /// Returns the number of threads that the load so far could have used in [`Committer::run`]. It never decreases,
    /// and may be more than the caller is willing to start.
    pub fn wanted_threads(&self) -> usize {
        self.queue.lock().threads.wanted
    }

    fn push_members(&self, members: Vec<Member>, is_awaited: bool) {
        let mut queue = self.queue.lock();
        if is_awaited && !members.is_empty() {
            queue.has_waiters = true;
        }

        if queue.dirty_members.is_empty() {
            queue.dirty_members = members;
        } else {
            queue.dirty_members.extend(members);
        }
        self.unlock_and_wake(queue);
    }

    /// Releases the lock after a change, and wakes a thread if there is work that no other thread is about to take.
    fn unlock_and_wake(&self, mut queue: MutexGuard<'_, CommitQueue>) {
        self.oldest_commit
            .store(queue.oldest_commit().unwrap_or(0), Ordering::Relaxed);

        let is_closing = queue.is_closing;
        let should_wake_one = queue.take_wakeup();
        drop(queue);

        if is_closing {
            self.wakeup.notify_all();
        } else if should_wake_one {
            self.wakeup.notify_one();
        }
    }

    /// Starts a commit of `members` on the calling thread, if no shared commit is in progress and the previous commit
    /// was fast. Otherwise queues them like [`Committer::enqueue_all`]. Any number of threads may call this at once.
    /// Some members may be passed on to other threads, so the caller must still wait for each to be notified.
    ///
    /// As in [`Committer::run`], the `sync` callback performs the sync, and the `lost` callback is called with the
    /// first disk error.
    pub fn commit_inline(
        &self,
        members: Vec<Arc<dyn GroupCommitMember>>,
        sync: SyncFunction<'_>,
        lost: &dyn Fn(&DiskError),
    ) {
        let mut queue = self.queue.lock();

        let is_disk_slow = queue.last_commit_duration > INLINE_COMMIT_THRESHOLD;
        if queue.is_shared_commit_running() || is_disk_slow {
            drop(queue);
            self.enqueue_all(members);
            return;
        }

        queue.dirty_members.extend(members);
        let now = self.now();
        let Some(selected) = queue.select_shared(now) else {
            return;
        };

        let mut commit = self.begin(queue, selected, now);
        commit.sync(sync);
        self.finish_commit(commit, lost);
    }

    /// Schedules a call to [`GroupCommitMember::on_timer`] at time `at`. If a shared commit is running at that time,
    /// the call may be made after it ends. Any previous timer of `member` is canceled, so that it does not wake a
    /// thread needlessly.
    pub fn set_timer(&self, at: MonotonicTime, member: Arc<dyn GroupCommitMember>) {
        let mut queue = self.queue.lock();
        queue
            .timers
            .retain(|(_, timer_member)| !Arc::ptr_eq(timer_member, &member));
        queue.timers.push((at, member));
        self.unlock_and_wake(queue);
    }

    /// Queues a partition to be synced to disk at time `at`, or when the `Committer` is closed.
    pub fn enqueue_at(&self, at: MonotonicTime, member: Arc<dyn GroupCommitMember>) {
        let mut queue = self.queue.lock();
        queue.scheduled_members.entry(at).or_default().push(member);
        self.unlock_and_wake(queue);
    }

    /// Returns the current time of the node's monotonic clock.
    pub fn now(&self) -> MonotonicTime {
        self.clock.monotonic()
    }

    /// Returns the number and duration of all commits and probes so far. Never waits for a disk.
    pub fn sync_totals(&self) -> SyncTotals {
        self.queue.lock().sync_totals
    }

    /// Adds a sync that was not part of a commit to [`Committer::sync_totals`].
    pub(crate) fn record_probe(&self, duration: Duration) {
        self.queue.lock().sync_totals.add(duration);
    }

    /// Returns a number that identifies the oldest commit in progress, if there is one. Never blocks.
    pub(crate) fn oldest_commit(&self) -> Option<u64> {
        match self.oldest_commit.load(Ordering::Relaxed) {
            0 => None,
            id => Some(id),
        }
    }

    /// Reports a log directory failure that was detected outside a group commit, such as a failed write. Every later
    /// group commit in the directory fails.
    pub fn report_failure(&self, error: &DiskError) {
        let mut queue = self.queue.lock();
        queue.failure.get_or_insert_with(|| error.clone());
        self.unlock_and_wake(queue);
    }

    /// Makes [`Committer::run`] return on every thread once the queue is empty.
    pub fn close(&self) {
        let mut queue = self.queue.lock();
        queue.is_closing = true;
        self.unlock_and_wake(queue);
    }

    /// Drops all queued partitions without syncing them to disk. This breaks the reference cycle between the partitions
    /// and this `Committer`.
    pub fn drop_queued_members(&self) {
        let members = self.queue.lock().take_all();
        drop(members);
    }

    /// Runs commits until [`Committer::close`] is called. This is the main loop of each disk sync thread. One thread is
    /// enough for correctness; see [`Committer::wanted_threads`].
    ///
    /// The first disk error is passed to the `lost` callback, and all later commits fail. A failed sync is never
    /// retried, because the kernel would report success for the retry even though the data is lost.
    pub fn run(&self, sync: SyncFunction<'_>, lost: &dyn Fn(&DiskError)) {
        self.queue.lock().threads.started += 1;
        while self.wait_for_work() {
            if let Some(mut commit) = self.start_commit() {
                commit.sync(sync);
                self.finish(commit, lost, FinishingThread::SyncThread);
            }
        }
        self.queue.lock().threads.started -= 1;
    }

    /// Blocks until there is work for a disk sync thread. Returns false once [`Committer::close`] has been called, the
    /// queue is empty and no commit is in progress.
    fn wait_for_work(&self) -> bool {
        let mut queue = self.queue.lock();

        loop {
            let is_due = |due: MonotonicTime| queue.is_closing || due <= self.now();
            if queue.has_ready_work() || queue.next_deadline().is_some_and(is_due) {
                return true;
            }

            queue.threads.is_inspection_pending = false;
            if queue.is_closing && queue.oldest_commit().is_none() {
                return false;
            }

            self.sleep(&mut queue);
        }
    }

    /// Waits to be woken, or for the next deadline unless another thread is already waiting for it.
    fn sleep(&self, queue: &mut MutexGuard<'_, CommitQueue>) {
        queue.threads.sleeping += 1;

        if let Some(deadline) = queue.unwatched_deadline() {
            queue.threads.alarm = Some(deadline);
            let _timed_out = self.wakeup.wait_for(queue, deadline.since(self.now()));

            // Another thread may have set an earlier alarm meanwhile.
            if queue.threads.alarm == Some(deadline) {
                queue.threads.alarm = None;
            }
        } else {
            self.wakeup.wait(queue);
        }

        queue.threads.sleeping -= 1;
    }

    /// Starts the next commit. Returns `None` if there is nothing to sync, or if all that is left must wait for a
    /// commit in progress.
    pub fn start_commit(&self) -> Option<GroupCommit> {
        let mut queue = self.queue.lock();
        let now = self.now();

        let expired_timers = queue.take_expired_timers(now);
        if !expired_timers.is_empty() {
            queue.threads.is_inspection_pending = true;
            MutexGuard::unlocked(&mut queue, || {
                for (deadline, member) in expired_timers {
                    member.on_timer(deadline);
                }
            });
        }
        queue.threads.is_inspection_pending = false;

        let selected = queue.select(now)?;
        Some(self.begin(queue, selected, now))
    }

    /// Releases the lock, and prepares the `selected` commit to be synced.
    fn begin(
        &self,
        queue: MutexGuard<'_, CommitQueue>,
        selected: SelectedCommit,
        now: MonotonicTime,
    ) -> GroupCommit {
        // After a disk error, no sync can prove durability, so the commit fails without syncing.
        let outcome = match &queue.failure {
            Some(error) => Err(error.clone()),
            None => Ok(SyncMethod::NothingToSync),
        };
        self.unlock_and_wake(queue);

        let mut commit = GroupCommit {
            selected,
            bytes: 0,
            outcome,
            started_at: now,
        };

        // A separate commit already has its data.
        if commit.outcome.is_ok() && commit.selected.kind != CommitKind::Separate {
            let skipped = self.collect_pending_syncs(&mut commit);
            self.hand_over(&mut commit.selected, skipped);
        }
        commit
    }

    /// Asks the members of `commit` for the data that they need synced, until the commit is full. Returns those that
    /// it will not sync. After an error, all remaining members stay in the commit, which reports it to them.
    fn collect_pending_syncs(&self, commit: &mut GroupCommit) -> SkippedMembers {
        let selected = &mut commit.selected;
        let mut candidates = std::mem::take(&mut selected.members).into_iter();
        let mut skipped = SkippedMembers::default();

        while commit.bytes < MAX_SHARED_COMMIT_BYTES
            && let Some(member) = candidates.next()
        {
            match member.take_pending_sync(self) {
                Ok(None) => skipped.clean.push(member),
                Ok(Some(ticket)) if selected.kind == CommitKind::Shared && ticket.is_large() => {
                    skipped.large.push((member, ticket));
                }
                Ok(Some(ticket)) => {
                    commit.bytes += ticket.commit_bytes();
                    selected.members.push(member);
                    selected.pending_syncs.push(ticket);
                }
                Err(error) => {
                    commit.outcome = Err(error);
                    selected.members.push(member);
                    selected.members.extend(candidates.by_ref());
                }
            }
        }

        skipped.postponed.extend(candidates);
        skipped
    }

    /// Releases the members that `selected` has skipped, and passes large writes on to separate commits. If that leaves
    /// nothing, `selected` becomes one of those, which saves a thread switch.
    fn hand_over(&self, selected: &mut SelectedCommit, skipped: SkippedMembers) {
        let SkippedMembers {
            clean,
            large,
            postponed,
        } = skipped;
        if clean.is_empty() && large.is_empty() && postponed.is_empty() {
            return;
        }

        let mut queue = self.queue.lock();
        for member in &clean {
            queue.release(member);
        }
        queue.put_back(postponed);

        let has_only_large = selected.members.is_empty() && !large.is_empty();
        for (member, ticket) in large {
            queue.push_separate(member, ticket);
        }
        if has_only_large && let Some(separate) = queue.select_separate() {
            queue.end(selected.id);
            *selected = separate;
        }

        self.unlock_and_wake(queue);
    }

    /// Ends a commit and reports the result of its disk sync to each partition. Partitions that still have something to
    /// sync are passed on to separate commits instead.
    pub fn finish_commit(&self, commit: GroupCommit, lost: &dyn Fn(&DiskError)) {
        self.finish(commit, lost, FinishingThread::Other);
    }

    /// Ends `commit`, and notifies its members of the result. Members that it left unfinished are queued again instead.
    /// Calls `lost` if no earlier commit has reported the log directory's disk error.
    fn finish(&self, mut commit: GroupCommit, lost: &dyn Fn(&DiskError), thread: FinishingThread) {
        let unfinished = commit.take_unfinished();

        let mut queue = self.queue.lock();
        if let Err(error) = &commit.outcome {
            queue.failure.get_or_insert_with(|| error.clone());
        }

        let failure = queue.failure.clone();
        let was_reported = std::mem::replace(&mut queue.is_failure_reported, failure.is_some());

        self.record_duration(&mut queue, &commit);
        end_commit(&mut queue, &commit, unfinished, thread);
        self.unlock_and_wake(queue);

        // The commit succeeds only if the log directory has never had a disk error, whether in this sync or elsewhere.
        // After any error, a successful sync no longer proves that the data is durable.
        let selected = commit.selected;
        if let Some(error) = failure {
            if !was_reported {
                lost(&error);
            }
            for member in &selected.members {
                member.on_disk_failure(self, &error);
            }
            return;
        }

        for (member, ticket) in selected.members.into_iter().zip(&selected.pending_syncs) {
            member.on_sync_complete(ticket);
        }
    }

    fn record_duration(&self, queue: &mut CommitQueue, commit: &GroupCommit) {
        if commit.selected.pending_syncs.is_empty() {
            return;
        }

        let duration = self.now().since(commit.started_at);
        queue.last_commit_duration = duration;
        if commit.has_synced() {
            queue.sync_totals.add_commit(duration, commit.bytes);
        }
    }
}

/// Releases the members of `commit`, queues separate commits for the `unfinished` ones, and decides whether `thread` or
/// another one starts the next shared commit.
fn end_commit(
    queue: &mut CommitQueue,
    commit: &GroupCommit,
    unfinished: Vec<(Member, PendingLogSync)>,
    thread: FinishingThread,
) {
    queue.end(commit.selected.id);
    for member in &commit.selected.members {
        queue.release(member);
    }

    if commit.selected.kind == CommitKind::Shared {
        if commit.bytes >= HEAVY_COMMIT_BYTES {
            // Such a load can use every sync thread.
            queue.threads.wanted = usize::MAX;
        } else if thread == FinishingThread::SyncThread && unfinished.is_empty() {
            // This thread is about to inspect the queue, so no other needs to be woken.
            queue.threads.is_inspection_pending = true;
        }
    }

    for (member, ticket) in unfinished {
        queue.push_separate(member, ticket);
    }
}

#[cfg(test)]
mod tests;
