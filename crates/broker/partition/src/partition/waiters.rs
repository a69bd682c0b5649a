//! How requests wait at partitions: one that waits for several is woken once, and the commits that it waits for are
//! asked for at once.

use super::{Event, Partition, Queued, wake};
use log_dirs::{Commit, Committer};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use tokio::sync::Notify;
use types::{Awaited, LeaderEpoch, NodeId, Offset, Refusal};

/// Wakes a waiting request, or the thread that looks after it.
#[derive(Default)]
pub struct Signal {
    /// How many partitions have yet to tell before the request is woken; up to 1, the next one wakes it.
    awaited: AtomicUsize,
    /// One of them told without having what the request waits for.
    in_doubt: AtomicBool,
    notify: Notify,
    /// Called instead, where no request waits.
    calls: Option<Box<dyn Fn() + Send + Sync>>,
}

impl Signal {
    /// One that calls `calls` where others wake a request. It is called with no lock held.
    pub fn calling(calls: impl Fn() + Send + Sync + 'static) -> Signal {
        Signal { calls: Some(Box::new(calls)), ..Signal::default() }
    }

    /// The request is woken when it was told `times`, however often it was told before.
    pub fn expect(&self, times: usize) {
        self.awaited.store(times, Ordering::Release);
    }

    /// One of those that the request waits for has something for it.
    pub fn tell(&self) {
        let less = |awaited: usize| Some(awaited.saturating_sub(1));
        let before = self.awaited.fetch_update(Ordering::AcqRel, Ordering::Acquire, less);
        if before.is_ok_and(|awaited| awaited <= 1) {
            match &self.calls {
                Some(calls) => calls(),
                None => self.notify.notify_one(),
            }
        }
    }

    /// One of those that will tell next may never have what the request waits for.
    pub fn doubt(&self) {
        self.in_doubt.store(true, Ordering::Release);
    }

    /// Whether the request has to look again at what it waits for, since it was last asked.
    pub fn take_doubt(&self) -> bool {
        self.in_doubt.swap(false, Ordering::AcqRel)
    }

    /// Whether it was told as often as expected, and never in doubt: the request has all that it waits for.
    pub fn is_fulfilled(&self) -> bool {
        // A partition doubts before it tells, so the count has to be read first.
        self.awaited.load(Ordering::Acquire) == 0 && !self.in_doubt.load(Ordering::Acquire)
    }

    /// Waits until the request is woken, or ends at once when it was since the last time.
    pub async fn notified(&self) {
        self.notify.notified().await;
    }
}

impl Partition {
    /// As [`Partition::is_committed`]; when they are not, `signal` is told once they are or may never be, and the
    /// commit is asked for with `group`.
    pub fn wait_committed(
        self: &Arc<Self>,
        awaited: Awaited,
        signal: &Arc<Signal>,
        group: &mut CommitGroup,
    ) -> Result<bool, Refusal> {
        let mut state = self.lock();
        let committed = state.is_committed(awaited)?;
        let (mut enqueue, mut followers) = (Queued::No, Vec::new());
        if !committed {
            state.commits.push((awaited, Arc::clone(signal)));
            followers = self.gather_request(&mut state);
            enqueue = state.queue(Queued::Now);
        }
        drop(state);
        if enqueue != Queued::No {
            group.add(self);
        }
        wake(followers);
        Ok(committed)
    }

    /// Tells `signal` once after the next such event.
    pub fn watch(self: &Arc<Self>, signal: &Arc<Signal>, event: Event) {
        let mut state = self.lock();
        if !state.readers.iter().any(|(known, of)| Arc::ptr_eq(known, signal) && *of == event) {
            state.readers.push((Arc::clone(signal), event));
        }
        let enqueue = if event == Event::Appended { Queued::No } else { state.queue(Queued::Now) };
        drop(state);
        self.enqueue(enqueue);
    }

    /// Tells `signal` once more of the log is on disk, for which a commit is asked for with `group`; false when all
    /// of it is.
    pub fn wait_durable(self: &Arc<Self>, signal: &Arc<Signal>, group: &mut CommitGroup) -> bool {
        let mut state = self.lock();
        if !state.replica.awaits_sync() || state.deleted || state.log.offline().is_some() {
            return false;
        }
        state.readers.push((Arc::clone(signal), Event::Durable));
        let enqueue = state.queue(Queued::Now);
        drop(state);
        if enqueue != Queued::No {
            group.add(self);
        }
        true
    }

    /// Lets the partition rest in a follower's session: `signal` is told once when there is anything to tell the
    /// follower. False when there is already, since it fetched at `offset` and was told of `log_start`.
    pub fn rest(&self, follower: NodeId, offset: Offset, log_start: Offset, signal: Signal) -> bool {
        let mut state = self.lock();
        let is_told = (state.log.log_end(), state.log.log_start()) == (offset, log_start);
        let rests = is_told && state.check(LeaderEpoch::NONE).is_ok() && state.replica.is_settled(follower);
        if rests {
            state.readers.retain(|(_, of)| *of != Event::Changed(follower));
            state.readers.push((Arc::new(signal), Event::Changed(follower)));
        }
        rests
    }

    /// Takes `signal` off all lists.
    pub fn forget(&self, signal: &Arc<Signal>) {
        let mut state = self.lock();
        state.readers.retain(|(known, _)| !Arc::ptr_eq(known, signal));
        state.commits.retain(|(_, known)| !Arc::ptr_eq(known, signal));
    }
}

/// Partitions whose commit is asked for at once, when this is dropped. One by one, the first would begin a round that
/// all others have to wait for before theirs.
#[derive(Default)]
pub struct CommitGroup {
    committer: Option<Arc<Committer>>,
    members: Vec<Arc<dyn Commit>>,
}

impl CommitGroup {
    /// `partition` is marked as queued.
    pub(super) fn add(&mut self, partition: &Arc<Partition>) {
        let home = partition.home.load();
        if self.committer.as_ref().is_none_or(|committer| !Arc::ptr_eq(committer, &home.committer)) {
            self.ask();
            self.committer = Some(Arc::clone(&home.committer));
        }
        self.members.push(Arc::clone(partition) as Arc<dyn Commit>);
    }

    /// The partitions of the last log dir, whose commit the caller asks for itself.
    pub fn take(mut self) -> Vec<Arc<dyn Commit>> {
        self.committer = None;
        std::mem::take(&mut self.members)
    }

    fn ask(&mut self) {
        if let Some(committer) = self.committer.take() {
            committer.enqueue_all(std::mem::take(&mut self.members));
        }
    }
}

impl Drop for CommitGroup {
    fn drop(&mut self) {
        self.ask();
    }
}
