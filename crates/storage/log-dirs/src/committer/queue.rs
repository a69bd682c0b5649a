//! Decides which commit runs next, and whether a thread must be woken for it. Does no I/O and reads no clock.
//!
//! A member is *claimed* from the moment a commit selects it until its data has been synced. No other commit asks a
//! claimed member for more data. Its syncs therefore complete in log order, whichever threads run them.

use super::GroupCommitMember;
use crate::SyncTotals;
use partition_log::{DiskError, PendingLogSync};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use types::MonotonicTime;

/// The number of threads that separate commits leave free: one for the shared commit and one for the metadata log.
const RESERVED_THREADS: usize = 2;

pub(super) type Member = Arc<dyn GroupCommitMember>;

/// The kinds of commit. All of them may run concurrently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommitKind {
    /// Syncs the small writes of all queued members together. Only one runs at a time.
    Shared,
    /// Syncs the files of one member whose data did not fit in a shared commit.
    Separate,
    /// Syncs one member that must not wait for any other.
    Priority,
}

/// A commit that has been selected to run.
pub(super) struct SelectedCommit {
    pub(super) id: u64,
    pub(super) kind: CommitKind,
    pub(super) members: Vec<Member>,
    /// The data of `members`, in the same order. Empty until it has been collected.
    pub(super) pending_syncs: Vec<PendingLogSync>,
}

struct Claim {
    /// The commit that selected the member.
    commit_id: u64,
    /// Whether the member has more data, and must be queued again once it is released.
    is_requested_again: bool,
}

/// The state of the threads that run commits.
#[derive(Default)]
pub(super) struct Threads {
    pub(super) started: usize,
    pub(super) sleeping: usize,
    /// The number of threads that the load so far could have used.
    pub(super) wanted: usize,
    /// Whether a thread is about to inspect the queue, so that no other needs to be woken.
    pub(super) is_inspection_pending: bool,
    /// The time at which a sleeping thread wakes by itself. The other threads sleep until they are woken.
    pub(super) alarm: Option<MonotonicTime>,
}

#[derive(Default)]
pub(super) struct CommitQueue {
    pub(super) dirty_members: Vec<Member>,
    /// Whether a request is waiting for the next shared commit.
    pub(super) has_waiters: bool,
    /// Members with unsynced data that no request is waiting for. They are synced at `deferred_deadline`.
    pub(super) deferred_members: Vec<Member>,
    pub(super) deferred_deadline: Option<MonotonicTime>,
    /// The members to sync at a later time.
    pub(super) scheduled_members: BTreeMap<MonotonicTime, Vec<Member>>,
    /// Pending timers, each with its deadline and the member to notify. Deadlines are only a few milliseconds away.
    pub(super) timers: Vec<(MonotonicTime, Member)>,
    priority_members: Vec<Member>,
    /// The claimed members that wait for a separate commit, oldest first.
    separate_syncs: VecDeque<(Member, PendingLogSync)>,
    /// The claimed members, by address. The map is never iterated, so addresses do not affect the order of commits.
    claims: BTreeMap<usize, Claim>,
    /// The commits in progress, oldest first.
    running: Vec<(u64, CommitKind)>,
    last_id: u64,
    pub(super) threads: Threads,
    /// How long the most recent commit took.
    pub(super) last_commit_duration: Duration,
    pub(super) sync_totals: SyncTotals,
    pub(super) is_closing: bool,
    /// The first disk error of the log directory. `is_failure_reported` is set once it has been reported.
    pub(super) failure: Option<DiskError>,
    pub(super) is_failure_reported: bool,
}

fn address(member: &Member) -> usize {
    Arc::as_ptr(member).cast::<()>().addr()
}

impl CommitQueue {
    pub(super) fn push_priority(&mut self, member: Member) {
        self.priority_members.push(member);

        // The thread that is about to inspect the queue may first have to notify other members.
        self.threads.is_inspection_pending = false;

        let has_other_commit = self
            .running
            .iter()
            .any(|(_, kind)| *kind != CommitKind::Priority);
        if self.threads.sleeping == 0 && has_other_commit {
            self.threads.wanted = self.threads.wanted.max(self.threads.started + 1);
        }
    }

    /// Queues a separate commit for a claimed member.
    pub(super) fn push_separate(&mut self, member: Member, ticket: PendingLogSync) {
        let ticket = PendingLogSync {
            bypasses_wal: true,
            ..ticket
        };
        self.separate_syncs.push_back((member, ticket));

        let commits = self.separate_syncs.len() + self.running_count(CommitKind::Separate);
        self.threads.wanted = self.threads.wanted.max(commits + RESERVED_THREADS);
    }

    /// Selects the next commit of any kind.
    pub(super) fn select(&mut self, now: MonotonicTime) -> Option<SelectedCommit> {
        self.select_priority()
            .or_else(|| self.select_separate())
            .or_else(|| self.select_shared(now))
    }

    fn select_priority(&mut self) -> Option<SelectedCommit> {
        let index = self.next_priority_index()?;
        let member = self.priority_members.remove(index);

        Some(self.start_with_members(CommitKind::Priority, vec![member]))
    }

    pub(super) fn select_separate(&mut self) -> Option<SelectedCommit> {
        if !self.can_start_separate() {
            return None;
        }

        let (member, ticket) = self.separate_syncs.pop_front()?;
        let id = self.start(CommitKind::Separate);
        Some(SelectedCommit {
            id,
            kind: CommitKind::Separate,
            members: vec![member],
            pending_syncs: vec![ticket],
        })
    }

    /// Selects a shared commit of all members that are due at `now`, unless one is running or nothing is due.
    pub(super) fn select_shared(&mut self, now: MonotonicTime) -> Option<SelectedCommit> {
        if self.is_shared_commit_running() {
            return None;
        }

        let is_deferred_due = match self.deferred_deadline {
            // After a disk error, the deferred members are notified without waiting for their deadline.
            Some(deadline) => self.is_due(deadline, now) || self.failure.is_some(),
            None => false,
        };
        let has_work =
            self.has_shared_work() || is_deferred_due || self.has_due_scheduled_members(now);
        if !has_work {
            return None;
        }

        let mut members = std::mem::take(&mut self.dirty_members);
        self.has_waiters = false;

        if is_deferred_due {
            members.append(&mut self.deferred_members);
            self.deferred_deadline = None;
        }

        while self.has_due_scheduled_members(now)
            && let Some((_, scheduled)) = self.scheduled_members.pop_first()
        {
            members.extend(scheduled);
        }

        Some(self.start_with_members(CommitKind::Shared, members))
    }

    fn is_due(&self, deadline: MonotonicTime, now: MonotonicTime) -> bool {
        deadline <= now || self.is_closing
    }

    fn has_due_scheduled_members(&self, now: MonotonicTime) -> bool {
        let earliest = self.scheduled_members.keys().next();
        earliest.is_some_and(|deadline| self.is_due(*deadline, now))
    }

    /// Removes and returns the timers that have expired at `now`, or all of them if the queue is closing.
    pub(super) fn take_expired_timers(
        &mut self,
        now: MonotonicTime,
    ) -> Vec<(MonotonicTime, Member)> {
        let is_closing = self.is_closing;

        self.timers
            .extract_if(.., |(deadline, _)| *deadline <= now || is_closing)
            .collect()
    }

    /// Starts a commit of those `members` that it can claim.
    fn start_with_members(&mut self, kind: CommitKind, mut members: Vec<Member>) -> SelectedCommit {
        let id = self.start(kind);
        members.retain(|member| self.try_claim(member, id));

        SelectedCommit {
            id,
            kind,
            members,
            pending_syncs: Vec::new(),
        }
    }

    fn start(&mut self, kind: CommitKind) -> u64 {
        self.last_id += 1;
        self.running.push((self.last_id, kind));
        self.last_id
    }

    /// Records that commit `id` is no longer in progress. The caller must release its members or pass them on.
    pub(super) fn end(&mut self, id: u64) {
        self.running.retain(|(running_id, _)| *running_id != id);
    }

    /// Claims `member` for a commit. Returns false if it is already claimed, by this commit or by an earlier one.
    fn try_claim(&mut self, member: &Member, commit_id: u64) -> bool {
        match self.claims.entry(address(member)) {
            Entry::Vacant(free) => {
                free.insert(Claim {
                    commit_id,
                    is_requested_again: false,
                });
                true
            }
            Entry::Occupied(taken) => {
                let claim = taken.into_mut();
                claim.is_requested_again |= claim.commit_id != commit_id;
                false
            }
        }
    }

    /// Ends the claim on `member`, and queues it again if a commit has had to skip it.
    pub(super) fn release(&mut self, member: &Member) {
        let claim = self.claims.remove(&address(member));
        if claim.is_some_and(|claim| claim.is_requested_again) {
            self.dirty_members.push(Arc::clone(member));
        }
    }

    /// Releases the members that a shared commit had no room for, and puts them first in the queue.
    pub(super) fn put_back(&mut self, mut members: Vec<Member>) {
        if members.is_empty() {
            return;
        }

        for member in &members {
            self.release(member);
        }

        members.append(&mut self.dirty_members);
        self.dirty_members = members;
        self.has_waiters = true;
    }

    /// Removes and returns all queued members, so that the caller can drop them without holding a lock.
    pub(super) fn take_all(&mut self) -> Vec<Member> {
        let mut all = std::mem::take(&mut self.dirty_members);
        all.append(&mut self.deferred_members);
        all.append(&mut self.priority_members);
        all.extend(self.timers.drain(..).map(|(_, member)| member));
        all.extend(self.separate_syncs.drain(..).map(|(member, _)| member));
        all.extend(
            std::mem::take(&mut self.scheduled_members)
                .into_values()
                .flatten(),
        );

        self.claims.clear();
        self.deferred_deadline = None;
        all
    }

    /// Returns the ID of the oldest commit in progress. IDs start at 1.
    pub(super) fn oldest_commit(&self) -> Option<u64> {
        self.running.first().map(|(id, _)| *id)
    }

    pub(super) fn is_shared_commit_running(&self) -> bool {
        self.running_count(CommitKind::Shared) > 0
    }

    fn running_count(&self, kind: CommitKind) -> usize {
        self.running
            .iter()
            .filter(|(_, running_kind)| *running_kind == kind)
            .count()
    }

    fn next_priority_index(&self) -> Option<usize> {
        self.priority_members
            .iter()
            .position(|member| !self.claims.contains_key(&address(member)))
    }

    fn can_start_separate(&self) -> bool {
        let limit = match self.threads.started {
            // Without threads, as in the simulator, the caller decides how many commits run at once.
            0 => usize::MAX,
            started => started.saturating_sub(RESERVED_THREADS).max(1),
        };
        !self.separate_syncs.is_empty() && self.running_count(CommitKind::Separate) < limit
    }

    /// Returns whether there are members to sync or a disk failure to report, regardless of the time.
    fn has_shared_work(&self) -> bool {
        if !self.dirty_members.is_empty() {
            return true;
        }

        let has_deferred_members = self.deferred_deadline.is_some();
        self.failure.is_some() && (!self.is_failure_reported || has_deferred_members)
    }

    /// Returns whether a commit can start regardless of the time.
    pub(super) fn has_ready_work(&self) -> bool {
        (self.has_shared_work() && !self.is_shared_commit_running())
            || self.can_start_separate()
            || self.next_priority_index().is_some()
    }

    /// Returns the earliest time at which a timer expires or a member must be synced. Returns `None` during a shared
    /// commit, because the thread that finishes it checks the deadlines.
    pub(super) fn next_deadline(&self) -> Option<MonotonicTime> {
        if self.is_shared_commit_running() {
            return None;
        }

        let next_timer = self.timers.iter().map(|(deadline, _)| *deadline).min();
        let next_scheduled = self.scheduled_members.keys().next().copied();

        [next_timer, self.deferred_deadline, next_scheduled]
            .into_iter()
            .flatten()
            .min()
    }

    /// Returns the next deadline, unless a sleeping thread will already wake in time for it.
    pub(super) fn unwatched_deadline(&self) -> Option<MonotonicTime> {
        let deadline = self.next_deadline()?;

        match self.threads.alarm {
            Some(alarm) if alarm <= deadline => None,
            _ => Some(deadline),
        }
    }

    /// Returns whether the caller must wake one sleeping thread, and if so records that it does.
    pub(super) fn take_wakeup(&mut self) -> bool {
        if self.threads.sleeping == 0 || self.threads.is_inspection_pending {
            return false;
        }

        let needs_thread = self.has_ready_work() || self.unwatched_deadline().is_some();
        self.threads.is_inspection_pending = needs_thread;
        needs_thread
    }
}
