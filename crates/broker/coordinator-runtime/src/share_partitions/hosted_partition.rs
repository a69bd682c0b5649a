//! A share partition: one share group's state for a partition that this node leads.

use super::persister;
use super::persister::ShareStateRequest;
use super::settings::ShareAutoOffsetReset;
use crate::Coordinators;
use parking_lot::Mutex;
use partition::partition::{Partition, WakeupSignal};
use share_coordinator::coordinator::{Reply, UNINITIALIZED_START_OFFSET};
use share_coordinator::{
    LeaderEpochStarts, SharePartition, SharePartitionKey, StateUpdate, StateWrite,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use types::{ApiError, ErrorCode, LeaderEpoch, MonotonicTime, Timestamp};

enum LoadState {
    /// The state is being read from the share coordinator.
    Loading,
    Open(Box<SharePartition>),
    /// The share partition was closed with this error. The next fetch loads it again.
    Closed(ApiError),
}

struct LockedSharePartitionState {
    state: LoadState,
    state_epoch: i32,
    /// The requests waiting for records to be released.
    waiters: Vec<Arc<WakeupSignal>>,
}

impl LockedSharePartitionState {
    fn wake_waiters(&mut self) {
        self.waiters
            .drain(..)
            .for_each(|signal| signal.notify_one());
    }
}

/// One share group's state for one partition.
pub struct HostedSharePartition {
    /// The group and the topic partition.
    pub key: SharePartitionKey,
    /// The underlying partition.
    pub partition: Arc<Partition>,
    /// The leader epoch in which this node leads the partition.
    pub epoch: LeaderEpoch,
    state: Mutex<LockedSharePartitionState>,
    /// The earliest time a lock may expire; `u64::MAX` if there is none.
    deadline: AtomicU64,
}

impl HostedSharePartition {
    pub(super) fn new(
        key: SharePartitionKey,
        partition: Arc<Partition>,
        epoch: LeaderEpoch,
    ) -> Self {
        let state = LockedSharePartitionState {
            state: LoadState::Loading,
            state_epoch: 0,
            waiters: Vec::new(),
        };
        Self {
            key,
            partition,
            epoch,
            state: Mutex::new(state),
            deadline: AtomicU64::new(u64::MAX),
        }
    }

    pub(super) fn matches_partition(&self, partition: &Arc<Partition>, epoch: LeaderEpoch) -> bool {
        Arc::ptr_eq(&self.partition, partition) && self.epoch == epoch
    }

    /// Returns whether this node still leads the partition in the epoch in which the state was loaded.
    pub(super) fn is_still_leader(&self) -> bool {
        self.partition.check_epoch(self.epoch).is_ok()
    }

    /// Returns the earliest time a lock may expire.
    pub(super) fn next_lock_expiry(&self) -> Option<MonotonicTime> {
        Some(MonotonicTime(self.deadline.load(Ordering::Acquire))).filter(|at| at.0 != u64::MAX)
    }

    /// Registers `signal` to be notified once, the next time that acquired records are released.
    pub fn watch(&self, signal: &Arc<WakeupSignal>) {
        let mut state = self.state.lock();
        if !state.waiters.iter().any(|known| Arc::ptr_eq(known, signal)) {
            state.waiters.push(Arc::clone(signal));
        }
    }

    /// Unregisters `signal`, so that it is no longer notified when records are released.
    pub fn unwatch(&self, signal: &Arc<WakeupSignal>) {
        self.state
            .lock()
            .waiters
            .retain(|known| !Arc::ptr_eq(known, signal));
    }

    /// Runs `change` on the share partition. Returns `None` while it is loading. If `change` reports that more records
    /// can be acquired, waiting requests are woken.
    ///
    /// # Errors
    /// Returns the reason the share partition was closed.
    pub fn with_state<T>(
        &self,
        coordinators: &Coordinators,
        change: impl FnOnce(&mut SharePartition) -> (T, bool),
    ) -> Result<Option<T>, ApiError> {
        let mut state = self.state.lock();
        let share = match &mut state.state {
            LoadState::Loading => return Ok(None),
            LoadState::Open(share) => share,
            LoadState::Closed(reason) => return Err(reason.clone()),
        };
        let (result, is_free) = change(share);
        let deadline = share.next_deadline();
        self.deadline
            .store(deadline.map_or(u64::MAX, |at| at.0), Ordering::Release);
        if is_free {
            state.wake_waiters();
        }
        drop(state);
        coordinators.waker.wake_no_later_than(deadline);
        Ok(Some(result))
    }

    fn open(&self, state_epoch: i32, share: SharePartition) {
        let mut state = self.state.lock();
        if matches!(state.state, LoadState::Loading) {
            (state.state, state.state_epoch) = (LoadState::Open(Box::new(share)), state_epoch);
        }
        state.wake_waiters();
    }

    pub(super) fn close(&self, reason: &ApiError) {
        let mut state = self.state.lock();
        state.state = LoadState::Closed(reason.clone());
        self.deadline.store(u64::MAX, Ordering::Release);
        state.wake_waiters();
    }

    pub(super) fn build_state_update(&self, write: &StateWrite) -> StateUpdate {
        StateUpdate {
            state_epoch: self.state.lock().state_epoch,
            leader_epoch: self.epoch.0,
            start: write.start,
            complete_count: write.complete_count,
            batches: write.batches.clone(),
        }
    }

    /// Releases the records acquired by a member that has left.
    pub(super) fn release_member(self: &Arc<Self>, coordinators: &Arc<Coordinators>, member: &str) {
        let limits = coordinators
            .share_partitions
            .settings(&coordinators.context.image(), &self.key.group)
            .limits;
        self.release_records(coordinators, |share| {
            share.release_member_records(&limits, member)
        });
    }

    /// Releases the records whose acquisition locks have expired.
    pub(super) fn release_expired_locks(
        self: &Arc<Self>,
        coordinators: &Arc<Coordinators>,
        now: MonotonicTime,
    ) {
        let limits = coordinators
            .share_partitions
            .settings(&coordinators.context.image(), &self.key.group)
            .limits;
        if let Some(write) = self.release_records(coordinators, |share| {
            share.release_expired_locks(now, &limits)
        }) {
            let records = write
                .batches
                .iter()
                .map(|batch| batch.last_offset.abs_diff(batch.first_offset) + 1);
            coordinators
                .context
                .metrics
                .share_groups
                .expired_locks
                .add(records.sum());
        }
    }

    /// Makes acquired records available for delivery again. The release takes effect immediately, whether or not the
    /// share coordinator persists it.
    fn release_records(
        self: &Arc<Self>,
        coordinators: &Arc<Coordinators>,
        change: impl FnOnce(&mut SharePartition) -> Option<StateWrite>,
    ) -> Option<StateWrite> {
        let released = self.with_state(coordinators, |share| {
            let write = change(share);
            let is_free = write.is_some();
            (write, is_free)
        });
        let write = released.ok().flatten().flatten()?;
        persister::send_update_detached(coordinators, &self.key, self.build_state_update(&write));
        coordinators.share_partitions.dead_letter_queue.add(
            coordinators,
            self,
            write.dead_letters.iter().copied(),
        );
        Some(write)
    }
}

/// Reads a share partition's state from the share coordinator and opens it.
pub(super) async fn load_share_partition(
    coordinators: Arc<Coordinators>,
    share_partition: Arc<HostedSharePartition>,
) {
    match read_persisted_state(&coordinators, &share_partition).await {
        Ok((state_epoch, share)) => {
            let limits = coordinators
                .share_partitions
                .settings(&coordinators.context.image(), &share_partition.key.group)
                .limits;
            // Write the pending dead-letter records again, because the previous leader may not have written them.
            let dying = share.pending_dead_letters(&limits);
            share_partition.open(state_epoch, share);
            coordinators.share_partitions.dead_letter_queue.add(
                &coordinators,
                &share_partition,
                dying,
            );
        }
        Err(error) => {
            tracing::warn!(share = %share_partition.key, %error, "failed to load share partition state");
            coordinators
                .share_partitions
                .evict(&share_partition, &to_client_error(error));
        }
    }
}

async fn read_persisted_state(
    coordinators: &Arc<Coordinators>,
    share_partition: &HostedSharePartition,
) -> Result<(i32, SharePartition), ApiError> {
    // The epoch history is incomplete while the log waits to be restored from tiered storage.
    share_partition
        .partition
        .check_epoch(share_partition.epoch)?;
    let epochs = LeaderEpochStarts::new(share_partition.partition.epoch_history().0.entries());
    let request = ShareStateRequest::Read {
        leader_epoch: share_partition.epoch.0,
        epochs,
    };
    let Reply::Read {
        state_epoch,
        start,
        batches,
    } = persister::send_with_retry(coordinators, &share_partition.key, &request).await?
    else {
        return Err(persister::unexpected_reply_error());
    };
    let start = if start == UNINITIALIZED_START_OFFSET {
        // Persist the initial start offset immediately. Otherwise members that reconnect later or fetch from a new
        // leader would start at the new log end and skip the records in between. Kafka persists it only with the first
        // acknowledgement.
        let start = initial_start_offset(coordinators, share_partition)?;
        let written = StateUpdate {
            state_epoch,
            leader_epoch: share_partition.epoch.0,
            start,
            complete_count: 0,
            batches: Vec::new(),
        };
        persister::send_with_retry(
            coordinators,
            &share_partition.key,
            &ShareStateRequest::Write(written),
        )
        .await?;
        start
    } else {
        start
    };
    let share = SharePartition::new(start, &batches).map_err(|reason| {
        let reason = format!(
            "the share coordinator's state for {} is inconsistent: {reason}",
            share_partition.key
        );
        ApiError::new(ErrorCode::UnknownServerError, reason)
    })?;
    Ok((state_epoch, share))
}

/// Returns the start offset for a group that has not consumed anything (`share.auto.offset.reset`).
fn initial_start_offset(
    coordinators: &Coordinators,
    share_partition: &HostedSharePartition,
) -> Result<i64, ApiError> {
    let settings = coordinators
        .share_partitions
        .settings(&coordinators.context.image(), &share_partition.key.group);
    let latest = || {
        share_partition
            .partition
            .latest_offset(share_partition.epoch, settings.isolation)
            .map(|found| found.offset)
    };
    match settings.reset {
        ShareAutoOffsetReset::Latest => latest(),
        ShareAutoOffsetReset::Earliest => share_partition
            .partition
            .earliest_offset(share_partition.epoch)
            .map(|found| found.offset),
        ShareAutoOffsetReset::ByDuration(ms) => {
            let since = Timestamp(
                coordinators
                    .context
                    .clock
                    .wall_time()
                    .0
                    .saturating_sub(ms)
                    .max(0),
            );
            let found = share_partition.partition.offset_for_timestamp(
                since,
                share_partition.epoch,
                settings.isolation,
            )?;
            found.map_or_else(latest, |found| Ok(found.offset))
        }
    }
}

/// Persists a member's acknowledgements and applies the outcome to the share partition.
///
/// # Errors
/// Returns the error to send to the member. The acknowledgements then have no effect.
pub async fn persist(
    coordinators: &Arc<Coordinators>,
    share_partition: &Arc<HostedSharePartition>,
    write: StateWrite,
) -> Result<(), ApiError> {
    let written = persister::send_with_retry(
        coordinators,
        &share_partition.key,
        &ShareStateRequest::Write(share_partition.build_state_update(&write)),
    )
    .await;
    let settings = coordinators
        .share_partitions
        .settings(&coordinators.context.image(), &share_partition.key.group);
    let now = coordinators.context.clock.monotonic();
    // Ignore the error if the share partition was closed during the write, because there is then nothing to update.
    //
    // If records are delivered in key order, always wake the waiting fetches: finishing a record unblocks the next
    // record with the same key.
    let _closed = share_partition.with_state(coordinators, |share| {
        let is_free = share.complete_write(now, &settings.limits, &write, written.is_ok());
        ((), is_free || settings.preserves_key_order)
    });
    if written.is_ok() {
        coordinators.share_partitions.dead_letter_queue.add(
            coordinators,
            share_partition,
            write.dead_letters.iter().copied(),
        );
    }
    written.map(drop).map_err(|error| {
        let code = error.code;
        let error = to_client_error(error);
        if matches!(
            code,
            ErrorCode::FencedLeaderEpoch | ErrorCode::FencedStateEpoch | ErrorCode::GroupIdNotFound
        ) {
            coordinators.share_partitions.evict(share_partition, &error);
        }
        error
    })
}

/// Maps a share coordinator error to the error sent to clients. Follows Kafka, but also reports a network error as
/// retriable.
fn to_client_error(error: ApiError) -> ApiError {
    let code = match error.code {
        code if crate::coordinators::is_transient_error(code) => ErrorCode::CoordinatorNotAvailable,
        ErrorCode::FencedLeaderEpoch | ErrorCode::FencedStateEpoch => {
            ErrorCode::NotLeaderOrFollower
        }
        code @ (ErrorCode::GroupIdNotFound
        | ErrorCode::UnknownTopicOrPartition
        | ErrorCode::NotLeaderOrFollower) => code,
        ErrorCode::KafkaStorageError => ErrorCode::KafkaStorageError,
        _ => ErrorCode::UnknownServerError,
    };
    ApiError { code, ..error }
}

#[cfg(test)]
mod tests {
    use super::{ApiError, ErrorCode, to_client_error};

    /// Regression test for a bug found by the simulator. A slow link caused `UNKNOWN_SERVER_ERROR`, which is fatal.
    #[test]
    fn unreachable_share_coordinator_is_a_retriable_error() {
        let error = ApiError::new(ErrorCode::NetworkException, "the request timed out");
        assert_eq!(
            to_client_error(error).code,
            ErrorCode::CoordinatorNotAvailable
        );
    }
}
