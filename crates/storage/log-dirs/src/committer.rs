//! Group commit: one committer per log dir makes everything written so far durable in one round, then releases the
//! requests that wait for it.
//!
//! A partition with a waiting request is committed at once: while one round syncs, the next one gathers, so the batch
//! adapts to the disk. Bytes that no request waits for are committed within [`LAG_MS_MAX`], so that a stream of acks=1
//! costs a sync now and then, and no waiting round carries its bytes. The queue is bounded by the number of partitions,
//! since a partition stands in it at most twice. The committer does not know what a log is; a [`Commit`] does.

use parking_lot::{Condvar, Mutex, MutexGuard};
use partition_log::{DiskError, SyncTicket};
use std::sync::Arc;
use std::time::Duration;
use types::{Clock, Monotonic};

/// The longest time in milliseconds between an append that no request waits for and the begin of its commit. If this
/// were longer, an acks=all commit could wait until tens of megabytes of acks=1 data are synced.
pub const LAG_MS_MAX: i64 = 10;

/// [`Committer::commit_here`] keeps its caller only while rounds are this short. Beside a longer sync the two changes
/// of threads that it saves do not count.
const QUICK_ROUND: Duration = Duration::from_millis(2);

/// Something with unsynced bytes on this committer's log dir.
///
/// A partition may have moved to another log dir since it was queued. So it is told who asks: what it has to sync is no
/// business of its old log dir's committer.
pub trait Commit: Send + Sync {
    /// Clears the "queued" mark and says what must be synced; `None` when nothing is.
    fn ticket(&self, of: &Committer) -> Result<Option<SyncTicket>, DiskError>;
    /// Everything up to the ticket's end is on disk.
    fn synced(self: Arc<Self>, ticket: &SyncTicket);
    /// The disk failed: the replica must be treated as having lost everything since the last good sync (R25).
    fn failed(&self, of: &Committer, error: &DiskError);
    /// The time that it gave to [`Committer::remind`] has come. `at` is that time.
    fn reminded(self: Arc<Self>, at: Monotonic) {
        let _ = at;
    }
}

#[derive(Default)]
struct Queue {
    dirty: Vec<Arc<dyn Commit>>,
    /// See [`Committer::is_awaited`].
    is_awaited: bool,
    /// Those that nobody waits for, and when their commit is due.
    later: Vec<Arc<dyn Commit>>,
    due: Option<Monotonic>,
    /// See [`Committer::remind`]. Each lasts a few milliseconds.
    reminders: Vec<(Monotonic, Arc<dyn Commit>)>,
    /// A round is under way, and whether the committer's thread waits for its end.
    is_busy: bool,
    is_put_off: bool,
    /// How long the last round took.
    last_round: Duration,
    closing: bool,
    /// The first error of the log dir, and whether it was told.
    broken: Option<DiskError>,
    is_told: bool,
}

/// Those who are committed together. Its steps are apart so that a simulator can let other things happen between them.
pub struct Round {
    members: Vec<Arc<dyn Commit>>,
    /// Of the members that had something to sync: where they stand, and what.
    dirty: Vec<usize>,
    tickets: Vec<SyncTicket>,
    /// Why nothing may be synced any more.
    error: Option<DiskError>,
    began: Monotonic,
}

impl Round {
    /// Asks the members for what they have written so far.
    fn collect(of: &Committer, members: Vec<Arc<dyn Commit>>, error: Option<DiskError>, began: Monotonic) -> Round {
        let mut round = Round { members, dirty: Vec::new(), tickets: Vec::new(), error, began };
        for at in 0..round.members.len() {
            if round.error.is_some() {
                break;
            }
            match round.members[at].ticket(of) {
                Ok(None) => {}
                Ok(Some(ticket)) => {
                    round.dirty.push(at);
                    round.tickets.push(ticket);
                }
                Err(error) => round.error = Some(error),
            }
        }
        round
    }

    /// Makes all of it durable, unless something has failed before.
    pub fn sync(&mut self, sync: &dyn Fn(&[SyncTicket]) -> Result<(), DiskError>) {
        if self.error.is_none() {
            self.error = sync(&self.tickets).err();
        }
    }
}

impl Queue {
    /// Somebody is to be committed, or to be told that nothing is any more.
    fn has_work(&self, now: Monotonic) -> bool {
        !self.dirty.is_empty() || (self.broken.is_some() && !self.is_told) || self.is_late(now)
    }

    /// Those that nobody waits for are due.
    fn is_late(&self, now: Monotonic) -> bool {
        self.due.is_some_and(|due| due <= now || self.closing || self.broken.is_some())
    }

    /// When there is something to do that nothing else will tell of.
    fn next_due(&self) -> Option<Monotonic> {
        self.reminders.iter().map(|(at, _)| *at).chain(self.due).min()
    }

    fn take(&mut self, now: Monotonic) -> Vec<Arc<dyn Commit>> {
        let mut members = std::mem::take(&mut self.dirty);
        self.is_awaited = false;
        if self.is_late(now) {
            members.append(&mut self.later);
            self.due = None;
        }
        members
    }
}

/// The queue that a partition's append puts the partition into, and the loop that empties it.
pub struct Committer {
    queue: Mutex<Queue>,
    woken: Condvar,
    clock: Arc<dyn Clock>,
}

impl Committer {
    /// A committer with no work yet; a thread has to run it.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { queue: Mutex::default(), woken: Condvar::new(), clock }
    }

    /// Asks for `member` to be made durable within [`LAG_MS_MAX`]: nobody waits for it. The caller keeps a mark as for
    /// [`Committer::enqueue`].
    pub fn enqueue_later(&self, member: Arc<dyn Commit>) {
        let mut queue = self.queue.lock();
        queue.later.push(member);
        let is_first = queue.due.is_none();
        if is_first {
            queue.due = Some(self.clock.monotonic().plus_millis(LAG_MS_MAX));
        }
        drop(queue);
        if is_first {
            self.woken.notify_one();
        }
    }

    /// Asks for `member` to be made durable with the next round. The caller keeps a mark so that a member is queued
    /// once.
    pub fn enqueue(&self, member: Arc<dyn Commit>) {
        self.enqueue_all(vec![member]);
    }

    /// As [`Committer::enqueue`], of several that shall not be parted by rounds.
    pub fn enqueue_all(&self, members: Vec<Arc<dyn Commit>>) {
        self.push(members, true);
    }

    /// As [`Committer::enqueue`], of a member whose commit no request waits for, such as a follower that catches up.
    pub fn enqueue_unawaited(&self, member: Arc<dyn Commit>) {
        self.push(vec![member], false);
    }

    /// Whether a request waits for the next round. Background work should then let the current round end soon.
    pub fn is_awaited(&self) -> bool {
        self.queue.lock().is_awaited
    }

    fn push(&self, members: Vec<Arc<dyn Commit>>, is_awaited: bool) {
        let mut queue = self.queue.lock();
        queue.is_awaited |= is_awaited && !members.is_empty();
        let wake = queue.dirty.is_empty();
        if wake {
            queue.dirty = members;
        } else {
            queue.dirty.extend(members);
        }
        drop(queue);
        if wake {
            self.woken.notify_one();
        }
    }

    /// As [`Committer::enqueue_all`], but the caller makes the round itself if none is under way and the disk has been
    /// quick. `sync` and `lost` are those of [`Committer::run`].
    pub fn commit_here(
        &self,
        members: Vec<Arc<dyn Commit>>,
        sync: &dyn Fn(&[SyncTicket]) -> Result<(), DiskError>,
        lost: &dyn Fn(&DiskError),
    ) {
        let mut queue = self.queue.lock();
        if queue.is_busy || queue.last_round > QUICK_ROUND {
            drop(queue);
            return self.enqueue_all(members);
        }
        queue.dirty.extend(members);
        drop(queue);
        self.commit(sync, lost);
    }

    /// Calls [`Commit::reminded`] at `at`, or once the round is over that is under way then. This replaces the
    /// member's earlier reminder, which would wake the committer for nothing.
    pub fn remind(&self, at: Monotonic, member: Arc<dyn Commit>) {
        let mut queue = self.queue.lock();
        let is_first = queue.next_due().is_none_or(|due| at < due);
        queue.reminders.retain(|(_, known)| !Arc::ptr_eq(known, &member));
        queue.reminders.push((at, member));
        drop(queue);
        if is_first {
            self.woken.notify_one();
        }
    }

    /// The time of the node's clock.
    pub fn now(&self) -> Monotonic {
        self.clock.monotonic()
    }

    /// The log dir has failed elsewhere, such as in a write: from now on nothing of it is committed (R21, R25).
    pub fn break_with(&self, error: &DiskError) {
        self.queue.lock().broken.get_or_insert_with(|| error.clone());
        self.woken.notify_one();
    }

    /// Lets [`Committer::run`] return once its queue is empty.
    pub fn close(&self) {
        self.queue.lock().closing = true;
        self.woken.notify_one();
    }

    /// Lets go of who waits, without committing them: they hold the committer, which holds them.
    pub fn abandon(&self) {
        let mut queue = self.queue.lock();
        let waiting = (std::mem::take(&mut queue.dirty), std::mem::take(&mut queue.later));
        let reminders = std::mem::take(&mut queue.reminders);
        queue.due = None;
        drop(queue);
        drop((waiting, reminders));
    }

    /// Commits rounds until [`Committer::close`]; the body of the committer's thread. The first disk error is told to
    /// `lost`, and every member is failed from then on: a second sync would succeed and lie (R25).
    pub fn run(&self, sync: &dyn Fn(&[SyncTicket]) -> Result<(), DiskError>, lost: &dyn Fn(&DiskError)) {
        while self.wait() {
            self.commit(sync, lost);
        }
    }

    fn commit(&self, sync: &dyn Fn(&[SyncTicket]) -> Result<(), DiskError>, lost: &dyn Fn(&DiskError)) {
        if let Some(mut round) = self.begin() {
            round.sync(sync);
            self.finish(round, lost);
        }
    }

    /// Waits for something to do; false once closed and empty.
    fn wait(&self) -> bool {
        let mut queue = self.queue.lock();
        loop {
            let (now, due) = (self.now(), queue.next_due());
            if queue.is_busy {
                queue.is_put_off = true;
                self.woken.wait(&mut queue);
            } else if queue.has_work(now) || due.is_some_and(|due| due <= now || queue.closing) {
                return true;
            } else if queue.closing {
                return false;
            } else if let Some(due) = due {
                let _timed_out = self.woken.wait_for(&mut queue, due.since(now));
            } else {
                self.woken.wait(&mut queue);
            }
        }
    }

    /// The next round; `None` when there is nothing to commit, or another round is under way.
    pub fn begin(&self) -> Option<Round> {
        let (mut queue, now) = (self.queue.lock(), self.now());
        let is_closing = queue.closing;
        let due: Vec<_> = queue.reminders.extract_if(.., |(at, _)| *at <= now || is_closing).collect();
        if !due.is_empty() {
            MutexGuard::unlocked(&mut queue, || due.into_iter().for_each(|(at, member)| member.reminded(at)));
        }
        if queue.is_busy || !queue.has_work(now) {
            return None;
        }
        queue.is_busy = true;
        let (members, broken) = (queue.take(now), queue.broken.clone());
        drop(queue);
        Some(Round::collect(self, members, broken, now))
    }

    /// Tells the members of a round that was synced, or that it failed.
    pub fn finish(&self, round: Round, lost: &dyn Fn(&DiskError)) {
        let (broken, is_told) = {
            let mut queue = self.queue.lock();
            if let Some(error) = round.error {
                queue.broken.get_or_insert(error);
            }
            (queue.is_busy, queue.last_round) = (false, self.now().since(round.began));
            if std::mem::take(&mut queue.is_put_off) {
                self.woken.notify_one();
            }
            let is_broken = queue.broken.is_some();
            (queue.broken.clone(), std::mem::replace(&mut queue.is_told, is_broken))
        };
        // Also an error from elsewhere: what this round's syncs said after it cannot be trusted (R25).
        let Some(error) = broken else {
            let synced = round.dirty.iter().zip(&round.tickets);
            synced.for_each(|(at, ticket)| Arc::clone(&round.members[*at]).synced(ticket));
            return;
        };
        if !is_told {
            lost(&error);
        }
        round.members.iter().for_each(|member| member.failed(self, &error));
    }
}

#[cfg(test)]
mod tests;
