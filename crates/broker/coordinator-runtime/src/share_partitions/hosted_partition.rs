//! A share partition: one share group's state for a partition that this node leads.

use super::persister;
use super::persister::ShareStateRequest;
use super::settings::{ShareAutoOffsetReset, ShareGroupSettings};
use crate::Coordinators;
use crate::deadline::AtomicDeadline;
use parking_lot::Mutex;
use partition::partition::{Partition, WakeupSignal};
use share_coordinator::coordinator::{Reply, UNINITIALIZED_START_OFFSET};
use share_coordinator::{
    LeaderEpochStarts, SharePartition, SharePartitionKey, StateUpdate, StateWrite,
};
use std::sync::Arc;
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
        for signal in self.waiters.drain(..) {
            signal.notify_one();
        }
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
    /// The earliest time a lock may expire.
    deadline: AtomicDeadline,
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
            deadline: AtomicDeadline::new(None),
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
        self.deadline.get()
    }

    pub(super) fn may_have_expired_locks(&self, now: MonotonicTime) -> bool {
        self.deadline.is_due(now)
    }

    /// Returns the group's effective settings according to the published metadata.
    pub(super) fn settings(&self, coordinators: &Coordinators) -> ShareGroupSettings {
        let image = coordinators.context.image();
        coordinators
            .share_partitions
            .settings(&image, &self.key.group)
    }

    /// Registers `signal` to be notified once, the next time that acquired records are released.
    pub fn watch(&self, signal: &Arc<WakeupSignal>) {
        let mut state = self.state.lock();
        if !state
            .waiters
            .iter()
            .any(|waiter| Arc::ptr_eq(waiter, signal))
        {
            state.waiters.push(Arc::clone(signal));
        }
    }

    /// Unregisters `signal`, so that it is no longer notified when records are released.
    pub fn unwatch(&self, signal: &Arc<WakeupSignal>) {
        self.state
            .lock()
            .waiters
            .retain(|waiter| !Arc::ptr_eq(waiter, signal));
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

        let (result, has_acquirable_records) = change(share);

        let deadline = share.next_deadline();
        self.deadline.set(deadline);
        if has_acquirable_records {
            state.wake_waiters();
        }
        drop(state);

        coordinators.waker.wake_no_later_than(deadline);
        Ok(Some(result))
    }

    fn open(&self, state_epoch: i32, share: SharePartition) {
        let mut state = self.state.lock();
        if matches!(state.state, LoadState::Loading) {
            state.state = LoadState::Open(Box::new(share));
            state.state_epoch = state_epoch;
        }
        state.wake_waiters();
    }

    pub(super) fn close(&self, reason: &ApiError) {
        let mut state = self.state.lock();
        state.state = LoadState::Closed(reason.clone());
        self.deadline.set(None);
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
        let limits = self.settings(coordinators).limits;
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
        let limits = self.settings(coordinators).limits;
        let released = self.release_records(coordinators, |share| {
            share.release_expired_locks(now, &limits)
        });
        let Some(write) = released else {
            return;
        };

        let record_count = write
            .batches
            .iter()
            .map(|batch| batch.last_offset.abs_diff(batch.first_offset) + 1)
            .sum();
        let metrics = &coordinators.context.metrics.share_groups;
        metrics.expired_locks.add(record_count);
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
            let has_released = write.is_some();
            (write, has_released)
        });
        // Nothing was released if the share partition is closed or still loading.
        let Ok(Some(Some(write))) = released else {
            return None;
        };

        persister::send_update_detached(coordinators, &self.key, self.build_state_update(&write));
        let queue = &coordinators.share_partitions.dead_letter_queue;
        queue.add(coordinators, self, write.dead_letters.iter().copied());
        Some(write)
    }
}

/// Reads a share partition's state from the share coordinator and opens it.
pub(super) async fn load_share_partition(
    coordinators: Arc<Coordinators>,
    share_partition: Arc<HostedSharePartition>,
) {
    let manager = &coordinators.share_partitions;
    let (state_epoch, share) = match read_persisted_state(&coordinators, &share_partition).await {
        Ok(loaded) => loaded,
        Err(error) => {
            tracing::warn!(share = %share_partition.key, %error, "failed to load share partition state");
            manager.evict(&share_partition, &to_client_error(error));
            return;
        }
    };

    let limits = share_partition.settings(&coordinators).limits;
    let dead_letters = share.pending_dead_letters(&limits);
    share_partition.open(state_epoch, share);

    // Write the pending dead-letter records again, because the previous leader may not have written them.
    let queue = &manager.dead_letter_queue;
    queue.add(&coordinators, &share_partition, dead_letters);
}

/// Returns the state epoch and the state that the share coordinator has stored. Chooses a start offset if it has none.
async fn read_persisted_state(
    coordinators: &Arc<Coordinators>,
    share_partition: &HostedSharePartition,
) -> Result<(i32, SharePartition), ApiError> {
    let HostedSharePartition {
        key,
        partition,
        epoch,
        ..
    } = share_partition;

    // The epoch history is incomplete while the log waits to be restored from tiered storage.
    partition.check_epoch(*epoch)?;
    let request = ShareStateRequest::Read {
        leader_epoch: epoch.0,
        epochs: LeaderEpochStarts::new(partition.epoch_history().0.entries()),
    };

    let reply = persister::send_with_retry(coordinators, key, &request).await?;
    let Reply::Read {
        state_epoch,
        mut start,
        batches,
    } = reply
    else {
        return Err(persister::unexpected_reply_error());
    };
    if start == UNINITIALIZED_START_OFFSET {
        start = initialize_start_offset(coordinators, share_partition, state_epoch).await?;
    }

    let share = SharePartition::new(start, &batches).map_err(|reason| {
        let reason = format!("the share coordinator's state for {key} is inconsistent: {reason}");
        ApiError::new(ErrorCode::UnknownServerError, reason)
    })?;
    Ok((state_epoch, share))
}

/// Chooses the start offset of a group that has not consumed anything, and persists it immediately. Otherwise members
/// that reconnect later or fetch from a new leader would start at the new log end and skip the records in between.
/// Kafka persists it only with the first acknowledgement.
async fn initialize_start_offset(
    coordinators: &Arc<Coordinators>,
    share_partition: &HostedSharePartition,
    state_epoch: i32,
) -> Result<i64, ApiError> {
    let start = initial_start_offset(coordinators, share_partition)?;

    let request = ShareStateRequest::Write(StateUpdate {
        state_epoch,
        leader_epoch: share_partition.epoch.0,
        start,
        complete_count: 0,
        batches: Vec::new(),
    });
    persister::send_with_retry(coordinators, &share_partition.key, &request).await?;

    Ok(start)
}

/// Returns the start offset for a group that has not consumed anything (`share.auto.offset.reset`).
fn initial_start_offset(
    coordinators: &Coordinators,
    share_partition: &HostedSharePartition,
) -> Result<i64, ApiError> {
    let settings = share_partition.settings(coordinators);
    let partition = &share_partition.partition;
    let epoch = share_partition.epoch;

    let position = match settings.reset {
        ShareAutoOffsetReset::Latest => partition.latest_offset(epoch, settings.isolation)?,
        ShareAutoOffsetReset::Earliest => partition.earliest_offset(epoch)?,
        ShareAutoOffsetReset::ByDuration(duration_ms) => {
            let now = coordinators.context.cluster_time().expiry;
            let since = Timestamp(now.0.saturating_sub(duration_ms).max(0));

            match partition.offset_for_timestamp(since, epoch, settings.isolation)? {
                Some(position) => position,
                // All records are older than the duration, so the group starts with the next one.
                None => partition.latest_offset(epoch, settings.isolation)?,
            }
        }
    };

    Ok(position.offset)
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
    let request = ShareStateRequest::Write(share_partition.build_state_update(&write));
    let result = persister::send_with_retry(coordinators, &share_partition.key, &request).await;

    let settings = share_partition.settings(coordinators);
    let now = coordinators.context.clock.monotonic();
    // Ignore the error if the share partition was closed during the write, because there is then nothing to update.
    //
    // If records are delivered in key order, always wake the waiting fetches: finishing a record unblocks the next
    // record with the same key.
    let _closed = share_partition.with_state(coordinators, |share| {
        let has_acquirable_records =
            share.complete_write(now, &settings.limits, &write, result.is_ok());
        ((), has_acquirable_records || settings.preserves_key_order)
    });

    let manager = &coordinators.share_partitions;
    if let Err(error) = result {
        // After a leader change, an offset reset or a group deletion, the cached state is no longer valid.
        // Evicting it makes the next fetch load it again.
        let is_outdated = matches!(
            error.code,
            ErrorCode::FencedLeaderEpoch | ErrorCode::FencedStateEpoch | ErrorCode::GroupIdNotFound
        );
        let error = to_client_error(error);
        if is_outdated {
            manager.evict(share_partition, &error);
        }
        return Err(error);
    }

    let dead_letters = write.dead_letters.iter().copied();
    manager
        .dead_letter_queue
        .add(coordinators, share_partition, dead_letters);
    Ok(())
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
