//! The share coordinator. [`ShareStates`] holds the share-partition state stored in one partition of
//! `__share_group_state`. It is a replicated [`StateMachine`] that uses Kafka's record formats.
//!
//! Partition leaders send incremental writes, which may arrive late or twice. To tolerate that, a finished record stays
//! finished, delivery counts only grow, and the start offset only advances. A write from before the last leader change
//! or offset reset is fenced by its leader epoch or state epoch. Only a reset or a log truncation moves the start
//! offset back.

mod merge;
mod partition_state;
mod record;
mod truncation;

pub use partition_state::ShareStateSummary;
pub use record::Record;
pub use truncation::{LeaderEpochStarts, ShareRewind};

use crate::{SharePartitionKey, StateBatch};
use coordinator_core::{
    CurrentTime, Effects, PendingRequestId, RecordOrigin, StateMachine, TransactionOutcome,
};
use metadata::MetadataImage;
use partition_state::SharePartitionState;
use protocol::custom_tagged_fields::CONFIRMED_LEADER_EPOCH_TAG;
use protocol::messages::share_snapshot_value::ShareSnapshotValue;
use protocol::messages::share_update_value::ShareUpdateValue;
use record::{batch_from_snapshot, batch_from_update, batch_to_snapshot, batch_to_update};
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use types::{ApiError, ErrorCode, Uuid};

/// The placeholder start offset of a share-partition whose start offset is not set yet. The partition leader then
/// determines where to start.
pub const UNINITIALIZED_START_OFFSET: i64 = -1;
/// The placeholder for the count of acknowledged or archived records, used while a share-partition has no start offset.
const UNINITIALIZED_COMPLETE_COUNT: i32 = -1;

/// The settings of a coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `share.coordinator.snapshot.update.records.per.snapshot`.
    pub updates_per_snapshot: u32,
}

impl Default for Settings {
    /// Kafka's default.
    fn default() -> Self {
        Self {
            updates_per_snapshot: 500,
        }
    }
}

/// The initial state of a new or reset share-partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InitialState {
    /// The state epoch. It increases with each reset and fences earlier writes.
    pub state_epoch: i32,
    /// The start offset, or [`UNINITIALIZED_START_OFFSET`] to let the leader determine it.
    pub start: i64,
    /// Whether existing state is replaced, as for an offset reset. A first initialization must keep it: the request is
    /// retried, and a duplicate can arrive after members have acknowledged records.
    pub replaces_existing: bool,
}

/// A state update from a partition leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateUpdate {
    /// The state epoch that the partition leader received when it read the share-partition's state.
    pub state_epoch: i32,
    /// The leader's epoch.
    pub leader_epoch: i32,
    /// The share-partition's start offset. All records before it are complete, meaning acknowledged or archived.
    pub start: i64,
    /// The number of acknowledged or archived records at or after the start offset.
    pub complete_count: i32,
    /// The record ranges whose state has changed.
    pub batches: Vec<StateBatch>,
}

/// A response from the share coordinator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The response to a request that modifies state.
    Done,
    /// A share-partition's full state, as read by its leader.
    Read {
        /// The state epoch.
        state_epoch: i32,
        /// The start offset: the first offset that is neither acknowledged nor archived.
        start: i64,
        /// The persisted record states from the start offset on, in offset order.
        batches: Vec<StateBatch>,
    },
    /// The ReadShareGroupStateSummary response.
    Summary(ShareStateSummary),
}

/// All share-partition state in one partition of `__share_group_state`.
#[derive(Debug)]
pub struct ShareStates {
    settings: Settings,
    image: MetadataImage,
    states: BTreeMap<SharePartitionKey, SharePartitionState>,
    /// Number of records appended to the log since [`ShareStates::snapshot_all`] last wrote its snapshots.
    records: u64,
}

/// The summary of a share-partition that has no state.
const UNINITIALIZED_SUMMARY: ShareStateSummary = ShareStateSummary {
    state_epoch: 0,
    leader_epoch: 0,
    start: UNINITIALIZED_START_OFFSET,
    complete_count: UNINITIALIZED_COMPLETE_COUNT,
};

fn invalid_request_error(reason: &'static str) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, reason)
}

impl ShareStates {
    /// Creates an empty coordinator state.
    #[must_use]
    pub fn new(settings: Settings, image: MetadataImage) -> Self {
        Self {
            settings,
            image,
            states: BTreeMap::new(),
            records: 0,
        }
    }

    /// Returns the number of share-partitions with state.
    #[must_use]
    pub fn len(&self) -> usize {
        self.states.len()
    }

    /// Returns whether no share-partition has state.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.states.is_empty()
    }

    /// Applies a metadata update and deletes the state of deleted topics.
    pub fn on_metadata(
        &mut self,
        image: MetadataImage,
        topics: &[Uuid],
        effects: &mut Effects<Self>,
    ) {
        let is_deleted = |id: &&Uuid| image.topics().by_id(**id).is_none();
        let deleted: BTreeSet<Uuid> = topics.iter().filter(is_deleted).copied().collect();
        self.image = image;
        if deleted.is_empty() {
            return;
        }

        for key in self.states.keys() {
            if deleted.contains(&key.topic) {
                effects.append(Record::Snapshot(key.clone(), None));
                effects.allow_batch_split();
            }
        }
    }

    fn check_exists(&self, key: &SharePartitionKey) -> Result<(), ApiError> {
        let topic = self.image.topics().by_id(key.topic);
        if topic.is_some_and(|topic| topic.partition(key.partition).is_some()) {
            return Ok(());
        }
        Err(ApiError::new(
            ErrorCode::UnknownTopicOrPartition,
            "This server does not host this topic-partition.",
        ))
    }

    /// Returns a share-partition's state, checking that it exists and that the leader epoch is not fenced.
    fn state_for_leader(
        &self,
        key: &SharePartitionKey,
        leader_epoch: i32,
        uninitialized_message: &'static str,
    ) -> Result<&SharePartitionState, ApiError> {
        let state = self
            .states
            .get(key)
            .ok_or_else(|| invalid_request_error(uninitialized_message))?;
        if leader_epoch < state.highest_leader_epoch {
            let reason = "The leader epoch in the request is older than the epoch on the broker.";
            return Err(ApiError::new(ErrorCode::FencedLeaderEpoch, reason));
        }
        Ok(state)
    }

    /// Initializes or resets a share-partition's state.
    ///
    /// # Errors
    ///
    /// The response carries INVALID_REQUEST, FENCED_STATE_EPOCH or UNKNOWN_TOPIC_OR_PARTITION.
    pub fn initialize(
        &mut self,
        now: CurrentTime,
        ticket: PendingRequestId,
        key: &SharePartitionKey,
        initial: InitialState,
        effects: &mut Effects<Self>,
    ) {
        // A first initialization is retried, and a duplicate can arrive after members have acknowledged records.
        if !initial.replaces_existing && self.states.contains_key(key) {
            return effects.reply(ticket, Ok(Reply::Done));
        }
        if let Err(error) = self.validate_initialize(key, initial) {
            return effects.reply(ticket, Err(error));
        }

        let snapshot_epoch = match self.states.get(key) {
            Some(state) => state.snapshot_epoch + 1,
            None => 0,
        };
        let complete_count = if initial.start == UNINITIALIZED_START_OFFSET {
            UNINITIALIZED_COMPLETE_COUNT
        } else {
            0
        };
        let summary = ShareStateSummary {
            state_epoch: initial.state_epoch,
            leader_epoch: 0,
            start: initial.start,
            complete_count,
        };

        // Leader epoch 0 is only a placeholder until a leader reads the state. It says nothing about the log
        // that the offsets refer to, so it must not cause a rewind.
        let is_leader_epoch_confirmed = false;
        let record = snapshot_record(
            now,
            key,
            snapshot_epoch,
            summary,
            &[],
            is_leader_epoch_confirmed,
        );
        effects.append(record);
        effects.reply(ticket, Ok(Reply::Done));
    }

    fn validate_initialize(
        &self,
        key: &SharePartitionKey,
        initial: InitialState,
    ) -> Result<(), ApiError> {
        validate_request_fields(key, None, Some(initial.state_epoch))?;
        check_offsets([initial.start])?;
        check_state_epoch(self.states.get(key), initial.state_epoch)?;
        self.check_exists(key)
    }

    /// Reads a share-partition's state for a new partition leader. After this read, writes from leaders with an older
    /// leader epoch are fenced.
    ///
    /// If `epochs` shows that the log was truncated, first drops the state of the truncated offsets, and returns that
    /// rewind.
    ///
    /// # Errors
    ///
    /// The response carries INVALID_REQUEST (also if there is no state), FENCED_LEADER_EPOCH or
    /// UNKNOWN_TOPIC_OR_PARTITION.
    pub fn read(
        &mut self,
        now: CurrentTime,
        ticket: PendingRequestId,
        key: &SharePartitionKey,
        leader_epoch: i32,
        epochs: &LeaderEpochStarts,
        effects: &mut Effects<Self>,
    ) -> Option<ShareRewind> {
        let state = match self.validate_read(key, leader_epoch) {
            Ok(state) => state,
            Err(error) => {
                effects.reply(ticket, Err(error));
                return None;
            }
        };

        let rewind = state.required_rewind(epochs);
        let (summary, batches) = match rewind {
            Some(rewind) => state.truncated_to(rewind.truncation_offset),
            None => (state.summary, state.batches.clone()),
        };
        let summary = ShareStateSummary {
            leader_epoch,
            ..summary
        };

        let confirms_leader_epoch = !state.is_leader_epoch_confirmed && !epochs.is_empty();
        if rewind.is_some() || confirms_leader_epoch {
            // An update record can neither remove batches nor carry the tag that confirms leader epoch 0.
            let snapshot_epoch = state.snapshot_epoch + 1;
            let is_leader_epoch_confirmed = true;
            let record = snapshot_record(
                now,
                key,
                snapshot_epoch,
                summary,
                &batches,
                is_leader_epoch_confirmed,
            );
            effects.append(record);
        } else if state.highest_leader_epoch != leader_epoch {
            // Persist the new leader epoch, which fences the writes of earlier leaders.
            effects.append(self.update_or_snapshot_record(now, key, state, summary, &[]));
        }

        let reply = Reply::Read {
            state_epoch: summary.state_epoch,
            start: summary.start,
            batches,
        };
        effects.reply(ticket, Ok(reply));
        rewind
    }

    /// Validates a read, and returns the state that it refers to.
    fn validate_read(
        &self,
        key: &SharePartitionKey,
        leader_epoch: i32,
    ) -> Result<&SharePartitionState, ApiError> {
        validate_request_fields(key, Some(leader_epoch), None)?;

        let uninitialized = "Read operation on uninitialized share partition not allowed.";
        let state = self.state_for_leader(key, leader_epoch, uninitialized)?;
        self.check_exists(key)?;
        Ok(state)
    }

    /// Applies a leader's state update.
    ///
    /// # Errors
    ///
    /// The response carries INVALID_REQUEST, FENCED_LEADER_EPOCH, FENCED_STATE_EPOCH or UNKNOWN_TOPIC_OR_PARTITION.
    pub fn write(
        &mut self,
        now: CurrentTime,
        ticket: PendingRequestId,
        key: &SharePartitionKey,
        written: &StateUpdate,
        effects: &mut Effects<Self>,
    ) {
        let state = match self.validate_write(key, written) {
            Ok(state) => state,
            Err(error) => return effects.reply(ticket, Err(error)),
        };

        // A write may arrive late or twice, so it must not undo progress.
        let stored = state.summary;
        let complete_count = match written.start.cmp(&stored.start) {
            Ordering::Less => stored.complete_count,
            Ordering::Equal => stored.complete_count.max(written.complete_count),
            Ordering::Greater => written.complete_count,
        };
        let summary = ShareStateSummary {
            start: stored.start.max(written.start),
            complete_count,
            ..stored
        };

        let record = self.update_or_snapshot_record(now, key, state, summary, &written.batches);
        effects.append(record);
        effects.reply(ticket, Ok(Reply::Done));
    }

    /// Validates a write, and returns the state that it changes.
    fn validate_write(
        &self,
        key: &SharePartitionKey,
        written: &StateUpdate,
    ) -> Result<&SharePartitionState, ApiError> {
        validate_request_fields(key, Some(written.leader_epoch), Some(written.state_epoch))?;
        for batch in &written.batches {
            check_offsets([batch.first_offset, batch.last_offset])?;
        }
        check_offsets([written.start])?;

        let uninitialized = "Write operation on uninitialized share partition not allowed.";
        let state = self.state_for_leader(key, written.leader_epoch, uninitialized)?;
        check_state_epoch(Some(state), written.state_epoch)?;
        self.check_exists(key)?;
        Ok(state)
    }

    /// Responds with a share-partition's summary. A share-partition without state has no start offset.
    ///
    /// # Errors
    ///
    /// The response carries INVALID_REQUEST or UNKNOWN_TOPIC_OR_PARTITION.
    pub fn read_summary(
        &mut self,
        ticket: PendingRequestId,
        key: &SharePartitionKey,
        effects: &mut Effects<Self>,
    ) {
        let checked =
            validate_request_fields(key, None, None).and_then(|()| self.check_exists(key));
        let summary = self
            .states
            .get(key)
            .map_or(UNINITIALIZED_SUMMARY, |state| state.summary);
        effects.reply(ticket, checked.map(|()| Reply::Summary(summary)));
    }

    /// Like [`ShareStates::read_summary`], but the start offset is that of the first unfinished record. As in Kafka,
    /// the stored one does not include the last acknowledgement.
    ///
    /// # Errors
    ///
    /// The response carries INVALID_REQUEST or UNKNOWN_TOPIC_OR_PARTITION.
    pub fn read_progress(
        &mut self,
        ticket: PendingRequestId,
        key: &SharePartitionKey,
        effects: &mut Effects<Self>,
    ) {
        let checked =
            validate_request_fields(key, None, None).and_then(|()| self.check_exists(key));
        let summary = match self.states.get(key) {
            Some(state) => state.progress(),
            None => UNINITIALIZED_SUMMARY,
        };

        effects.reply(ticket, checked.map(|()| Reply::Summary(summary)));
    }

    /// Deletes a share-partition's state, if it has any.
    ///
    /// # Errors
    ///
    /// The response carries INVALID_REQUEST or UNKNOWN_TOPIC_OR_PARTITION.
    pub fn delete(
        &mut self,
        ticket: PendingRequestId,
        key: &SharePartitionKey,
        effects: &mut Effects<Self>,
    ) {
        let checked =
            validate_request_fields(key, None, None).and_then(|()| self.check_exists(key));
        if checked.is_ok() && self.states.contains_key(key) {
            effects.append(Record::Snapshot(key.clone(), None));
        }
        effects.reply(ticket, checked.map(|()| Reply::Done));
    }

    /// Writes a new snapshot of every share-partition, so that all earlier records in the log can be deleted. As in
    /// Kafka, `__share_group_state` is not compacted, so the coordinator must prune the log itself.
    ///
    /// Returns `false` and writes nothing if the log is too short to be worth pruning.
    pub fn snapshot_all(&mut self, now: CurrentTime, effects: &mut Effects<Self>) -> bool {
        let min_records =
            MIN_RECORDS_TO_SNAPSHOT_ALL.max(MIN_RECORDS_PER_SNAPSHOT * self.states.len() as u64);
        if self.records < min_records {
            return false;
        }

        self.records = 0;
        for (key, state) in &self.states {
            let record = snapshot_record(
                now,
                key,
                state.snapshot_epoch + 1,
                state.summary,
                &state.batches,
                state.is_leader_epoch_confirmed,
            );
            effects.append(record);
            effects.allow_batch_split();
        }
        true
    }

    /// Returns the record that persists a state change. This is usually an incremental update, but it is a full
    /// snapshot once `updates_per_snapshot` updates have been written.
    fn update_or_snapshot_record(
        &self,
        now: CurrentTime,
        key: &SharePartitionKey,
        state: &SharePartitionState,
        summary: ShareStateSummary,
        changed: &[StateBatch],
    ) -> Record {
        if state.updates >= self.settings.updates_per_snapshot {
            let batches = merge::merge_batches(&state.batches, changed, summary.start);
            return snapshot_record(
                now,
                key,
                state.snapshot_epoch + 1,
                summary,
                &batches,
                state.is_leader_epoch_confirmed,
            );
        }

        let batches = merge::merge_batches(&[], changed, summary.start);
        let value = ShareUpdateValue {
            snapshot_epoch: state.snapshot_epoch,
            leader_epoch: summary.leader_epoch,
            start_offset: summary.start,
            delivery_complete_count: summary.complete_count,
            state_batches: batches.iter().map(batch_to_update).collect(),
            ..ShareUpdateValue::default()
        };
        Record::Update(key.clone(), value)
    }

    /// Replaces a share-partition's state with a snapshot.
    fn apply_snapshot(&mut self, key: &SharePartitionKey, value: &ShareSnapshotValue) {
        let previous_highest_epoch = match self.states.get(key) {
            Some(state) => state.highest_leader_epoch,
            None => 0,
        };
        // Leader epoch 0 is also the placeholder after a reset, so only the tag confirms it.
        let is_leader_epoch_confirmed =
            value.leader_epoch > 0 || value.unknown_tags.get(CONFIRMED_LEADER_EPOCH_TAG).is_some();

        let state = SharePartitionState {
            snapshot_epoch: value.snapshot_epoch,
            summary: ShareStateSummary {
                state_epoch: value.state_epoch,
                leader_epoch: value.leader_epoch,
                start: value.start_offset,
                complete_count: value.delivery_complete_count,
            },
            // A reset writes leader epoch 0, but earlier leaders must stay fenced.
            highest_leader_epoch: previous_highest_epoch.max(value.leader_epoch),
            is_leader_epoch_confirmed,
            batches: value
                .state_batches
                .iter()
                .map(batch_from_snapshot)
                .collect(),
            updates: 0,
        };
        self.states.insert(key.clone(), state);
    }

    /// Merges an update into a share-partition's state, which is created if it does not exist.
    fn apply_update(&mut self, key: &SharePartitionKey, value: &ShareUpdateValue) {
        let state = self
            .states
            .entry(key.clone())
            .or_insert_with(|| SharePartitionState {
                snapshot_epoch: value.snapshot_epoch,
                summary: UNINITIALIZED_SUMMARY,
                highest_leader_epoch: 0,
                is_leader_epoch_confirmed: false,
                batches: Vec::new(),
                updates: 0,
            });

        // As in Kafka, -1 in a field of an update record means that the field is unchanged.
        if value.leader_epoch != -1 {
            state.summary.leader_epoch = value.leader_epoch;
        }
        if value.start_offset != -1 {
            state.summary.start = value.start_offset;
        }
        state.summary.complete_count = value.delivery_complete_count;

        state.highest_leader_epoch = state.highest_leader_epoch.max(value.leader_epoch);
        state.is_leader_epoch_confirmed |= value.leader_epoch > 0;

        let changed: Vec<StateBatch> = value.state_batches.iter().map(batch_from_update).collect();
        state.batches = merge::merge_batches(&state.batches, &changed, state.summary.start);
        state.updates += 1;
    }
}

/// Minimum number of log records before snapshotting all share-partitions is worthwhile.
const MIN_RECORDS_TO_SNAPSHOT_ALL: u64 = 1_000;
/// Minimum ratio of log records to share-partitions before snapshotting all share-partitions is worthwhile.
const MIN_RECORDS_PER_SNAPSHOT: u64 = 4;
/// The largest absolute value of an accepted offset.
const OFFSET_MAX: u64 = 1 << 61;

/// Rejects offsets that are too large for any real log. The bound ensures that sums and differences of accepted offsets
/// cannot overflow.
///
/// # Errors
///
/// Returns INVALID_REQUEST for an offset beyond ±2^61.
pub fn check_offsets(offsets: impl IntoIterator<Item = i64>) -> Result<(), ApiError> {
    for offset in offsets {
        if offset.unsigned_abs() > OFFSET_MAX {
            let reason = format!("offset {offset} is out of range");
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }
    }
    Ok(())
}

/// Validates the request fields, independent of the stored state.
fn validate_request_fields(
    key: &SharePartitionKey,
    leader_epoch: Option<i32>,
    state_epoch: Option<i32>,
) -> Result<(), ApiError> {
    if key.partition < 0 {
        return Err(invalid_request_error(
            "The partition id cannot be a negative number.",
        ));
    }

    if let Some(epoch) = leader_epoch
        && epoch < 0
    {
        return Err(invalid_request_error(
            "The leader epoch cannot be a negative number.",
        ));
    }

    if let Some(epoch) = state_epoch
        && epoch < 0
    {
        return Err(invalid_request_error(
            "The state epoch cannot be a negative number.",
        ));
    }

    Ok(())
}

fn check_state_epoch(state: Option<&SharePartitionState>, epoch: i32) -> Result<(), ApiError> {
    if state.is_none_or(|state| state.summary.state_epoch <= epoch) {
        return Ok(());
    }
    let reason = "The share coordinator rejected the request because the share-group state epoch did not match.";
    Err(ApiError::new(ErrorCode::FencedStateEpoch, reason))
}

fn snapshot_record(
    now: CurrentTime,
    key: &SharePartitionKey,
    snapshot_epoch: i32,
    summary: ShareStateSummary,
    batches: &[StateBatch],
    is_leader_epoch_confirmed: bool,
) -> Record {
    let mut value = ShareSnapshotValue {
        snapshot_epoch,
        state_epoch: summary.state_epoch,
        leader_epoch: summary.leader_epoch,
        start_offset: summary.start,
        delivery_complete_count: summary.complete_count,
        create_timestamp: now.cluster().stamp.0,
        write_timestamp: now.cluster().stamp.0,
        state_batches: batches.iter().map(batch_to_snapshot).collect(),
        ..ShareSnapshotValue::default()
    };

    // Any other epoch cannot be the placeholder, so it needs no tag.
    if is_leader_epoch_confirmed && summary.leader_epoch == 0 {
        value
            .unknown_tags
            .push(CONFIRMED_LEADER_EPOCH_TAG, Vec::new());
    }

    Record::Snapshot(key.clone(), Some(value))
}

impl StateMachine for ShareStates {
    type Record = Record;
    type Reply = Reply;
    type Timer = std::convert::Infallible;
    type PostCommitAction = std::convert::Infallible;

    fn apply(&mut self, record: &Record, _: RecordOrigin) {
        self.records += 1;

        match record {
            Record::Snapshot(key, None) => drop(self.states.remove(key)),
            Record::Snapshot(key, Some(value)) => self.apply_snapshot(key, value),
            Record::Update(key, value) => self.apply_update(key, value),
        }
    }

    /// Does nothing. Clients cannot write to this topic, so it has no transactions.
    fn end_transaction(&mut self, _: types::ProducerId, _: TransactionOutcome) {}

    fn on_loaded(&mut self, _: CurrentTime, _: &mut Effects<Self>) {}

    fn on_timer(&mut self, _: CurrentTime, timer: &Self::Timer, _: &mut Effects<Self>) {
        match *timer {}
    }

    fn record_bytes(record: &Record) -> usize {
        record.size()
    }
}

#[cfg(test)]
mod tests;
