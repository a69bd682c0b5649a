//! A partition that this node leads, as one share group reads it.

use super::persister;
use super::persister::Ask;
use super::settings::Reset;
use crate::Coordinators;
use parking_lot::Mutex;
use partition::partition::{Partition, Signal};
use share_coordinator::coordinator::{NO_START, Reply};
use share_coordinator::{Key, SharePartition, Write, Written};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use types::{ErrorCode, LeaderEpoch, Monotonic, Refusal, Timestamp};

enum Phase {
    /// The share coordinator is asked what it knows.
    Loading,
    Open(Box<SharePartition>),
    /// The next member that asks reads it anew.
    Closed(Refusal),
}

struct State {
    phase: Phase,
    state_epoch: i32,
    /// The requests that wait until records are given back.
    readers: Vec<Arc<Signal>>,
}

impl State {
    fn wake(&mut self) {
        self.readers.drain(..).for_each(|signal| signal.tell());
    }
}

/// A partition as one share group reads it.
pub struct Held {
    /// The group and the topic partition.
    pub key: Key,
    /// The underlying partition.
    pub partition: Arc<Partition>,
    /// The epoch that this node leads it in.
    pub epoch: LeaderEpoch,
    state: Mutex<State>,
    /// When a lock may run out; the end of time for none.
    deadline: AtomicU64,
}

impl Held {
    pub(super) fn new(key: Key, partition: Arc<Partition>, epoch: LeaderEpoch) -> Self {
        let state = State { phase: Phase::Loading, state_epoch: 0, readers: Vec::new() };
        Self { key, partition, epoch, state: Mutex::new(state), deadline: AtomicU64::new(u64::MAX) }
    }

    pub(super) fn is_of(&self, partition: &Arc<Partition>, epoch: LeaderEpoch) -> bool {
        Arc::ptr_eq(&self.partition, partition) && self.epoch == epoch
    }

    /// Whether this node still leads the partition as it did when this was read.
    pub(super) fn is_led(&self) -> bool {
        self.partition.check_epoch(self.epoch).is_ok()
    }

    /// When a lock may run out.
    pub(super) fn deadline(&self) -> Option<Monotonic> {
        Some(Monotonic(self.deadline.load(Ordering::Acquire))).filter(|at| at.0 != u64::MAX)
    }

    /// Tells `signal` once when records are given back.
    pub fn watch(&self, signal: &Arc<Signal>) {
        let mut state = self.state.lock();
        if !state.readers.iter().any(|known| Arc::ptr_eq(known, signal)) {
            state.readers.push(Arc::clone(signal));
        }
    }

    /// Stops waking `signal`.
    pub fn forget(&self, signal: &Arc<Signal>) {
        self.state.lock().readers.retain(|known| !Arc::ptr_eq(known, signal));
    }

    /// Looks at the partition, or changes it; `None` while it is being read. When `change` says that others may take
    /// records that they could not take before, they are woken.
    ///
    /// # Errors
    /// Why it cannot be read.
    pub fn with<T>(
        &self,
        coordinators: &Coordinators,
        change: impl FnOnce(&mut SharePartition) -> (T, bool),
    ) -> Result<Option<T>, Refusal> {
        let mut state = self.state.lock();
        let share = match &mut state.phase {
            Phase::Loading => return Ok(None),
            Phase::Open(share) => share,
            Phase::Closed(why) => return Err(why.clone()),
        };
        let (said, is_free) = change(share);
        let deadline = share.next_deadline();
        self.deadline.store(deadline.map_or(u64::MAX, |at| at.0), Ordering::Release);
        if is_free {
            state.wake();
        }
        drop(state);
        coordinators.driver.wake_by(deadline);
        Ok(Some(said))
    }

    fn open(&self, state_epoch: i32, share: SharePartition) {
        let mut state = self.state.lock();
        if matches!(state.phase, Phase::Loading) {
            (state.phase, state.state_epoch) = (Phase::Open(Box::new(share)), state_epoch);
        }
        state.wake();
    }

    pub(super) fn close(&self, why: &Refusal) {
        let mut state = self.state.lock();
        state.phase = Phase::Closed(why.clone());
        self.deadline.store(u64::MAX, Ordering::Release);
        state.wake();
    }

    pub(super) fn written(&self, write: &Write) -> Written {
        Written {
            state_epoch: self.state.lock().state_epoch,
            leader_epoch: self.epoch.0,
            start: write.start,
            complete_count: write.complete_count,
            batches: write.batches.clone(),
        }
    }

    /// A member has gone.
    pub(super) fn release(self: &Arc<Self>, coordinators: &Arc<Coordinators>, member: &str) {
        let limits = coordinators.shares.settings(&coordinators.context.image(), &self.key.group).limits;
        self.give_back(coordinators, |share| share.release(&limits, member));
    }

    /// Gives back what was held for too long.
    pub(super) fn expire(self: &Arc<Self>, coordinators: &Arc<Coordinators>, now: Monotonic) {
        let limits = coordinators.shares.settings(&coordinators.context.image(), &self.key.group).limits;
        if let Some(write) = self.give_back(coordinators, |share| share.expire(now, &limits)) {
            let records = write.batches.iter().map(|batch| batch.last.abs_diff(batch.first) + 1);
            coordinators.context.metrics.shares.expired_locks.add(records.sum());
        }
    }

    /// Records that are given back count as such at once, whether the share coordinator hears of it or not.
    fn give_back(
        self: &Arc<Self>,
        coordinators: &Arc<Coordinators>,
        change: impl FnOnce(&mut SharePartition) -> Option<Write>,
    ) -> Option<Write> {
        let given_back = self.with(coordinators, |share| {
            let write = change(share);
            let is_free = write.is_some();
            (write, is_free)
        });
        let write = given_back.ok().flatten().flatten()?;
        persister::send(coordinators, &self.key, self.written(&write));
        coordinators.shares.letters.add(coordinators, self, write.dead.iter().copied());
        Some(write)
    }
}

/// Lets the share coordinator tell what it knows of a partition, and opens it.
pub(super) async fn load(coordinators: Arc<Coordinators>, held: Arc<Held>) {
    match read(&coordinators, &held).await {
        Ok((state_epoch, share)) => {
            let limits = coordinators.shares.settings(&coordinators.context.image(), &held.key.group).limits;
            // The last leader may not have come to them.
            let dying = share.dying(&limits);
            held.open(state_epoch, share);
            coordinators.shares.letters.add(&coordinators, &held, dying);
        }
        Err(refusal) => {
            tracing::warn!(share = %held.key, %refusal, "failed to load share partition state");
            coordinators.shares.forget(&held, &understood(refusal));
        }
    }
}

async fn read(coordinators: &Arc<Coordinators>, held: &Held) -> Result<(i32, SharePartition), Refusal> {
    let ask = Ask::Read { leader_epoch: held.epoch.0 };
    let Reply::Read { state_epoch, start, batches } = persister::ask(coordinators, &held.key, &ask).await? else {
        return Err(persister::mismatch());
    };
    let start = if start == NO_START {
        // Written down at once: else a group whose members come back later, or to another leader, would begin at the
        // end again, and miss what came in between. Kafka writes it with the first acknowledgement.
        let start = first_offset(coordinators, held)?;
        let written =
            Written { state_epoch, leader_epoch: held.epoch.0, start, complete_count: 0, batches: Vec::new() };
        persister::ask(coordinators, &held.key, &Ask::Write(written)).await?;
        start
    } else {
        start
    };
    let share = SharePartition::new(start, &batches).map_err(|why| {
        let why = format!("the share coordinator's state for {} is inconsistent: {why}", held.key);
        Refusal::new(ErrorCode::UnknownServerError, why)
    })?;
    Ok((state_epoch, share))
}

/// Where a group begins that has read nothing (`share.auto.offset.reset`).
fn first_offset(coordinators: &Coordinators, held: &Held) -> Result<i64, Refusal> {
    let settings = coordinators.shares.settings(&coordinators.context.image(), &held.key.group);
    let latest = || held.partition.latest(held.epoch, settings.isolation).map(|found| found.offset);
    match settings.reset {
        Reset::Latest => latest(),
        Reset::Earliest => held.partition.earliest(held.epoch).map(|found| found.offset),
        Reset::Ago(ms) => {
            let since = Timestamp(coordinators.context.clock.wall().0.saturating_sub(ms).max(0));
            let found = held.partition.at_or_after(since, held.epoch, settings.isolation)?;
            found.map_or_else(latest, |found| Ok(found.offset))
        }
    }
}

/// Writes down what a member has decided, and tells the partition what became of it.
///
/// # Errors
/// What the member is told. Its decision does not count then.
pub async fn persist(coordinators: &Arc<Coordinators>, held: &Arc<Held>, write: Write) -> Result<(), Refusal> {
    let written = persister::ask(coordinators, &held.key, &Ask::Write(held.written(&write))).await;
    let settings = coordinators.shares.settings(&coordinators.context.image(), &held.key.group);
    let now = coordinators.context.clock.monotonic();
    // Closed in the meantime, it has nothing to settle. Where keys keep their order, what is done with frees its key.
    let _closed = held.with(coordinators, |share| {
        let is_free = share.settle(now, &settings.limits, &write, written.is_ok());
        ((), is_free || settings.keeps_order)
    });
    if written.is_ok() {
        coordinators.shares.letters.add(coordinators, held, write.dead.iter().copied());
    }
    written.map(drop).map_err(|refusal| {
        let code = refusal.code;
        let refusal = understood(refusal);
        if matches!(code, ErrorCode::FencedLeaderEpoch | ErrorCode::FencedStateEpoch | ErrorCode::GroupIdNotFound) {
            coordinators.shares.forget(held, &refusal);
        }
        refusal
    })
}

/// The refusals of the share coordinator as clients are told of them, as in Kafka.
fn understood(refusal: Refusal) -> Refusal {
    let code = match refusal.code {
        ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable | ErrorCode::CoordinatorLoadInProgress => {
            ErrorCode::CoordinatorNotAvailable
        }
        ErrorCode::FencedLeaderEpoch | ErrorCode::FencedStateEpoch => ErrorCode::NotLeaderOrFollower,
        code @ (ErrorCode::GroupIdNotFound | ErrorCode::UnknownTopicOrPartition | ErrorCode::NotLeaderOrFollower) => {
            code
        }
        ErrorCode::KafkaStorageError => ErrorCode::KafkaStorageError,
        _ => ErrorCode::UnknownServerError,
    };
    Refusal { code, ..refusal }
}
