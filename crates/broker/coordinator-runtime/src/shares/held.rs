//! A share partition: one share group's state for a partition that this node leads.

use super::persister;
use super::persister::Ask;
use super::settings::ShareAutoOffsetReset;
use crate::Coordinators;
use parking_lot::Mutex;
use partition::partition::{Partition, Signal};
use share_coordinator::coordinator::{NO_START, Reply};
use share_coordinator::{Key, SharePartition, Write, Written};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use types::{ErrorCode, LeaderEpoch, Monotonic, Refusal, Timestamp};

enum Phase {
    /// The state is being read from the share coordinator.
    Loading,
    Open(Box<SharePartition>),
    /// The next fetch reloads the share partition.
    Closed(Refusal),
}

struct State {
    phase: Phase,
    state_epoch: i32,
    /// The requests waiting for records to be released.
    readers: Vec<Arc<Signal>>,
}

impl State {
    fn wake(&mut self) {
        self.readers.drain(..).for_each(|signal| signal.tell());
    }
}

/// One share group's state for one partition.
pub struct Held {
    /// The group and the topic partition.
    pub key: Key,
    /// The underlying partition.
    pub partition: Arc<Partition>,
    /// The leader epoch in which this node leads the partition.
    pub epoch: LeaderEpoch,
    state: Mutex<State>,
    /// The earliest time a lock may expire; `u64::MAX` if there is none.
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

    /// Returns whether this node still leads the partition in the epoch in which the state was loaded.
    pub(super) fn is_led(&self) -> bool {
        self.partition.check_epoch(self.epoch).is_ok()
    }

    /// Returns the earliest time a lock may expire.
    pub(super) fn deadline(&self) -> Option<Monotonic> {
        Some(Monotonic(self.deadline.load(Ordering::Acquire))).filter(|at| at.0 != u64::MAX)
    }

    /// Notifies `signal` once, when records are next released.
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

    /// Runs `change` on the share partition. Returns `None` while it is loading. If `change` reports that more records
    /// can be acquired, waiting requests are woken.
    ///
    /// # Errors
    /// Returns the reason the share partition was closed.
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

    /// Releases the records acquired by a member that has left.
    pub(super) fn release(self: &Arc<Self>, coordinators: &Arc<Coordinators>, member: &str) {
        let limits = coordinators.shares.settings(&coordinators.context.image(), &self.key.group).limits;
        self.give_back(coordinators, |share| share.release(&limits, member));
    }

    /// Releases the records whose acquisition locks have expired.
    pub(super) fn expire(self: &Arc<Self>, coordinators: &Arc<Coordinators>, now: Monotonic) {
        let limits = coordinators.shares.settings(&coordinators.context.image(), &self.key.group).limits;
        if let Some(write) = self.give_back(coordinators, |share| share.expire(now, &limits)) {
            let records = write.batches.iter().map(|batch| batch.last.abs_diff(batch.first) + 1);
            coordinators.context.metrics.shares.expired_locks.add(records.sum());
        }
    }

    /// Releases records. The release takes effect immediately, whether or not the share coordinator persists it.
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

/// Reads a share partition's state from the share coordinator and opens it.
pub(super) async fn load(coordinators: Arc<Coordinators>, held: Arc<Held>) {
    match read(&coordinators, &held).await {
        Ok((state_epoch, share)) => {
            let limits = coordinators.shares.settings(&coordinators.context.image(), &held.key.group).limits;
            // The previous leader may not have written these dead-letter records.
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
        // Persist the start offset immediately. Otherwise a group whose members return later, or to another leader,
        // would start at the log end again and skip the records in between. Kafka persists it with the first
        // acknowledgement.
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

/// Returns the start offset for a group that has not consumed anything (`share.auto.offset.reset`).
fn first_offset(coordinators: &Coordinators, held: &Held) -> Result<i64, Refusal> {
    let settings = coordinators.shares.settings(&coordinators.context.image(), &held.key.group);
    let latest = || held.partition.latest(held.epoch, settings.isolation).map(|found| found.offset);
    match settings.reset {
        ShareAutoOffsetReset::Latest => latest(),
        ShareAutoOffsetReset::Earliest => held.partition.earliest(held.epoch).map(|found| found.offset),
        ShareAutoOffsetReset::Ago(ms) => {
            let since = Timestamp(coordinators.context.clock.wall().0.saturating_sub(ms).max(0));
            let found = held.partition.at_or_after(since, held.epoch, settings.isolation)?;
            found.map_or_else(latest, |found| Ok(found.offset))
        }
    }
}

/// Persists a member's acknowledgements and applies the outcome to the share partition.
///
/// # Errors
/// Returns the error to send to the member. The acknowledgements then have no effect.
pub async fn persist(coordinators: &Arc<Coordinators>, held: &Arc<Held>, write: Write) -> Result<(), Refusal> {
    let written = persister::ask(coordinators, &held.key, &Ask::Write(held.written(&write))).await;
    let settings = coordinators.shares.settings(&coordinators.context.image(), &held.key.group);
    let now = coordinators.context.clock.monotonic();
    // A share partition closed in the meantime has nothing to complete. With key ordering, a finished record unblocks
    // its key.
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

/// Maps a share coordinator error to the error sent to clients, as Kafka does.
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
