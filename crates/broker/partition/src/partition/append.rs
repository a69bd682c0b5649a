//! Appending to a partition: checks produced batches, writes them to the log and requests that they be synced to disk.

use super::{
    CommitGroup, CommitQueueStatus, CommitRequest, CommitSignal, LockedPartitionState, Partition,
    PartitionGuard, offline_error, wake_all,
};
use config::CompressionType;
use coordinator_core::{ProducerIdAndEpoch, TransactionEnd, TransactionOutcome};
use log_dirs::DiskWriter;
use partition_log::{AppendError, AppendInfo, Log, ProducerStateError, TxnVerificationGuard};
use record::control::{ControlRecord, EndTxnMarker, end_txn_batch};
use record::{
    BatchValidationConfig, Codec, Compression, MAX_DECOMPRESSED_BATCH_BYTES, TimestampType,
    ValidBatch,
};
use std::sync::Arc;
use types::{ApiError, AwaitedOffset, ErrorCode, LeaderEpoch, Offset, ProducerId, Timestamp};

/// What must have happened to a batch before it is acknowledged.
pub enum Acknowledgement<'a, 'c> {
    /// It is in its segment's file, as with acks=0 and acks=1.
    Written,
    /// Likewise, but it may stay buffered until the caller calls [`Partition::write_buffered`], because more batches
    /// are about to follow. See [`AppendOutcome::is_buffered`].
    WrittenLater,
    /// The high watermark has passed it, as with acks=all. That notifies the signal, if there is one.
    Committed(Option<&'a mut CommitSignal<'c>>),
    /// Likewise, but the caller requests its commit, with [`Partition::wait_committed`].
    CommittedLater,
}

impl Acknowledgement<'_, '_> {
    fn needs_commit(&self) -> bool {
        matches!(self, Self::Committed(_) | Self::CommittedLater)
    }
}

/// A batch that was appended.
#[derive(Clone, Copy, Debug)]
pub struct AppendOutcome {
    /// The batch's position in the log.
    pub append_info: AppendInfo,
    /// The offset that the high watermark must reach before the batch can be acknowledged with acks=all. `None` if it
    /// has already been reached.
    pub required_offset: Option<AwaitedOffset>,
    /// Whether records that were appended before this batch are still above the high watermark.
    pub has_earlier_uncommitted: bool,
    /// Whether the batch must not be acknowledged before [`Partition::write_buffered`] has been called.
    pub is_buffered: bool,
}

impl AppendOutcome {
    fn new(
        append_info: AppendInfo,
        epoch: LeaderEpoch,
        state: &LockedPartitionState,
    ) -> AppendOutcome {
        let high_watermark = state.replica.high_watermark();
        let end = append_info.last_offset.plus(1);
        let required_offset = if end > high_watermark {
            Some(AwaitedOffset { end, epoch })
        } else {
            None
        };

        AppendOutcome {
            append_info,
            required_offset,
            has_earlier_uncommitted: append_info.first_offset > high_watermark,
            is_buffered: false,
        }
    }

    /// Returns the outcome of a retry in leader epoch `epoch` that duplicates an earlier batch.
    fn for_duplicate(
        original: AppendInfo,
        epoch: LeaderEpoch,
        state: &LockedPartitionState,
    ) -> AppendOutcome {
        // The retry waits for the original records, which count as lost if their offset has another epoch.
        let original_epoch = state.log.epochs().epoch_for_offset(original.last_offset);
        AppendOutcome::new(original, original_epoch.unwrap_or(epoch), state)
    }
}

impl Partition {
    /// Returns the rules that a produced batch is validated against.
    pub fn produce_policy(&self, now: Timestamp) -> BatchValidationConfig {
        let config = self.config.load();
        BatchValidationConfig {
            batch_bytes_max: config.message_bytes_max,
            max_decompressed_record_bytes: config.max_decompressed_bytes,
            max_decompressed_batch_bytes: MAX_DECOMPRESSED_BATCH_BYTES,
            timestamp_type: if config.log_append_time {
                TimestampType::LogAppendTime
            } else {
                TimestampType::CreateTime
            },
            timestamp_before_max_ms: config.timestamp_before_max_ms,
            timestamp_after_max_ms: config.timestamp_after_max_ms,
            is_compacted_topic: config.is_compacted,
            compression: to_record_compression(&config.compression),
            now,
        }
    }

    /// Returns the maximum decompressed size of one record in a compressed batch, in bytes.
    pub fn max_decompressed_bytes(&self) -> usize {
        self.config.load().max_decompressed_bytes
    }

    /// Returns whether record keys must reference a schema, and whether record values must.
    pub fn requires_key_and_value_schemas(&self) -> (bool, bool) {
        let config = self.config.load();
        (config.key_schema_validation, config.value_schema_validation)
    }

    /// Returns whether the log has state for the producer `id`. If not, it accepts any sequence number (KIP-360).
    ///
    /// # Errors
    /// Fails like an append with acks=all if the partition takes no writes now. A follower's log may be behind.
    pub fn knows_producer(&self, id: ProducerId) -> Result<bool, ApiError> {
        let state = self.lock();
        state.check_can_serve(LeaderEpoch::NONE)?;
        self.check_writable(&state)?;
        self.check_not_restoring()?;
        state.replica.check_min_isr()?;

        Ok(state.log.producers().contains(id))
    }

    /// Checks whether a transaction is about to write to this partition for the first time. If so, returns a guard, and
    /// the caller must verify the transaction with its coordinator before appending. Returns `None` if the transaction
    /// has already written here.
    /// `own_epoch` is true for KIP-890 clients, which use a new producer epoch for each transaction.
    ///
    /// # Errors
    /// Fails if another node is the leader. Returns INVALID_PRODUCER_EPOCH if the producer was fenced.
    pub fn new_transaction(
        &self,
        (id, epoch): ProducerIdAndEpoch,
        own_epoch: bool,
    ) -> Result<Option<TxnVerificationGuard>, ApiError> {
        let state = self.lock();
        state.check_can_serve(LeaderEpoch::NONE)?;
        self.check_writable(&state)?;
        Ok(state
            .log
            .producers()
            .new_transaction(id, epoch, own_epoch)?)
    }

    /// Repeats the check of [`Partition::new_transaction`] after the coordinator has verified the transaction. `new` is
    /// the guard that the first check returned.
    ///
    /// # Errors
    /// Returns INVALID_TXN_STATE if the transaction has ended since the first check.
    pub fn accept_verified_txn(
        &self,
        (id, epoch): ProducerIdAndEpoch,
        new: Option<TxnVerificationGuard>,
    ) -> Result<(), ApiError> {
        let state = self.lock();
        state.check_can_serve(LeaderEpoch::NONE)?;
        Ok(state.log.producers().verify_transaction(id, epoch, new)?)
    }

    /// Returns whether this transaction marker still has to be written to the log. Used for partitions whose markers
    /// are written by a coordinator; see [`Partition::append_marker`].
    ///
    /// # Errors
    /// Fails if the marker has a stale producer or coordinator epoch.
    pub fn needs_txn_marker(&self, end: TransactionEnd, raised: bool) -> Result<bool, ApiError> {
        let (id, epoch) = end.transaction;
        let state = self.lock();
        Ok(state
            .log
            .producers()
            .check_marker(id, epoch, end.coordinator_epoch, raised)?)
    }

    /// Appends a producer's validated batch, unless the disk is nearly full.
    /// Its commit and its replication start when `group` is dropped. For the first batch of a transaction, `new` must
    /// be a guard that the transaction coordinator has verified.
    pub fn append_produced(
        self: &Arc<Self>,
        batch: &ValidBatch<'_>,
        acknowledgement: Acknowledgement<'_, '_>,
        new: Option<TxnVerificationGuard>,
        now: Timestamp,
        group: &mut CommitGroup,
    ) -> Result<AppendOutcome, ApiError> {
        self.claim_space(self.disk_writer(DiskWriter::Producer), batch.header().size)?;

        let check = |log: &Log| {
            if batch.header().is_transactional() {
                log.producers().check_transaction(batch.header(), new)
            } else {
                Ok(())
            }
        };
        self.append(batch, acknowledgement, check, now, group)
    }

    /// Like [`Partition::append_produced`] with acks=all, for a batch whose commit starts at once.
    pub fn append_and_commit(
        self: &Arc<Self>,
        batch: &ValidBatch<'_>,
        now: Timestamp,
    ) -> Result<AppendOutcome, ApiError> {
        let mut group = CommitGroup::default();
        self.append_produced(
            batch,
            Acknowledgement::Committed(None),
            None,
            now,
            &mut group,
        )
    }

    /// Writes the buffered batches to the log's file.
    ///
    /// # Errors
    /// Returns KAFKA_STORAGE_ERROR if this write or an earlier one failed, and the log directory goes offline. Also
    /// fails if the partition was deleted along with its buffer.
    pub fn write_buffered(&self) -> Result<(), ApiError> {
        let mut state = self.lock();
        state.check_exists()?;

        let written = match state.log.offline_error() {
            Some(error) => Err(error.clone()),
            None => state.log.write_buffered(),
        };
        drop(state);

        written.map_err(|error| {
            self.report_disk_failure(&error);
            offline_error(&error)
        })
    }

    /// Appends a transaction marker, unless the log already has it. Returns the offset that the high watermark must
    /// still reach, if any.
    ///
    /// # Errors
    /// Returns the same errors as a produce with acks=all. Also fails if the marker has a stale producer or coordinator
    /// epoch.
    pub fn append_marker(
        self: &Arc<Self>,
        end: TransactionEnd,
        raised: bool,
        now: Timestamp,
    ) -> Result<Option<AwaitedOffset>, ApiError> {
        let (id, epoch) = end.transaction;
        let bytes = end_batch(end, now);
        self.claim_internal_space(DiskWriter::TransactionMarker, bytes.len())?;
        let batch = validate_internal_batch(&bytes)?;

        // The check runs under the partition's lock, and prevents the append of a repeated marker by failing.
        let mut is_repeated = false;
        let check = |log: &Log| {
            let is_needed =
                log.producers()
                    .check_marker(id, epoch, end.coordinator_epoch, raised)?;
            if !is_needed {
                is_repeated = true;
                return Err(ProducerStateError::NoTransaction { id });
            }
            Ok(())
        };

        let mut group = CommitGroup::default();
        match self.append(
            &batch,
            Acknowledgement::CommittedLater,
            check,
            now,
            &mut group,
        ) {
            Ok(written) => Ok(written.required_offset),
            // The earlier copy of the marker may not be committed yet.
            Err(_) if is_repeated => Ok(self.uncommitted_end_offset()),
            // A mirrored log has no records of local transactions. An error would make the coordinator retry forever.
            Err(error) if error.code == ErrorCode::PolicyViolation => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the log end offset and current leader epoch if the log has uncommitted records, or `None` if all records
    /// are committed.
    fn uncommitted_end_offset(&self) -> Option<AwaitedOffset> {
        let state = self.lock();
        let awaited = AwaitedOffset {
            end: state.log.log_end(),
            epoch: state.replica.leader_epoch(),
        };
        (awaited.end > state.replica.high_watermark()).then_some(awaited)
    }

    /// Appends a validated batch, unless the partition is read-only or `check` rejects the batch.
    pub(super) fn append(
        self: &Arc<Self>,
        batch: &ValidBatch<'_>,
        acknowledgement: Acknowledgement<'_, '_>,
        check: impl FnOnce(&Log) -> Result<(), ProducerStateError>,
        now: Timestamp,
        group: &mut CommitGroup,
    ) -> Result<AppendOutcome, ApiError> {
        let check = |state: &LockedPartitionState| {
            state.check_can_serve(LeaderEpoch::NONE)?;
            self.check_writable(state)?;
            self.check_not_restoring()?;
            Ok(check(&state.log)?)
        };
        self.append_if(batch, acknowledgement, check, now, group)
    }

    /// Appends a validated batch if `check` passes, which must verify that this node is the leader.
    pub(super) fn append_if(
        self: &Arc<Self>,
        batch: &ValidBatch<'_>,
        acknowledgement: Acknowledgement<'_, '_>,
        check: impl FnOnce(&LockedPartitionState) -> Result<(), ApiError>,
        now: Timestamp,
        group: &mut CommitGroup,
    ) -> Result<AppendOutcome, ApiError> {
        let mut state = self.lock();
        check(&state)?;
        if acknowledgement.needs_commit() {
            state.replica.check_min_isr()?;
        }
        check_fits_in_segment(batch, state.log.config().segment_bytes)?;
        if acknowledgement.needs_commit() {
            self.check_first_batch(&mut state, batch.header())?;
        }

        // Request the check before writing, so that it also reveals a write that hangs on the disk.
        self.request_isr_check(&mut state);

        let epoch = state.replica.leader_epoch();
        let appended = match state.write_batch(batch, &acknowledgement, epoch, now) {
            Ok(appended) => appended,
            Err(error) => {
                drop(state);
                if let AppendError::Offline(error) = &error {
                    self.report_disk_failure(error);
                }
                return Err(map_append_error(error));
            }
        };

        let is_buffered = matches!(acknowledgement, Acknowledgement::WrittenLater)
            && state.log.has_buffered_batches();
        let outcome = if appended.is_duplicate {
            self.await_duplicate(state, appended, acknowledgement, group)?
        } else {
            self.publish_append(state, (batch, appended), acknowledgement, group)
        };

        Ok(AppendOutcome {
            is_buffered,
            ..outcome
        })
    }

    /// Makes a retry wait for the batch `original`, and releases the lock.
    fn await_duplicate(
        self: &Arc<Self>,
        mut state: PartitionGuard<'_>,
        original: AppendInfo,
        acknowledgement: Acknowledgement<'_, '_>,
        group: &mut CommitGroup,
    ) -> Result<AppendOutcome, ApiError> {
        let outcome = AppendOutcome::for_duplicate(original, state.replica.leader_epoch(), &state);
        let (Some(awaited), Acknowledgement::Committed(Some(signal))) =
            (outcome.required_offset, acknowledgement)
        else {
            return Ok(outcome);
        };

        let is_committed = state.is_committed(awaited)?;
        assert!(!is_committed, "{awaited:?} is above the high watermark");

        let followers = self.add_commit_waiter(&mut state, awaited, signal.add_batch());
        let request = state.raise_commit_urgency(CommitQueueStatus::Immediate);
        drop(state);

        group.add(self, request);
        wake_all(followers);
        Ok(outcome)
    }

    /// Passes a new batch to the replication state, the journal and the followers, and releases the lock. Then wakes
    /// the readers that wait for it.
    fn publish_append(
        self: &Arc<Self>,
        mut state: PartitionGuard<'_>,
        (batch, appended): (&ValidBatch<'_>, AppendInfo),
        mut acknowledgement: Acknowledgement<'_, '_>,
        group: &mut CommitGroup,
    ) -> AppendOutcome {
        let epoch = state.replica.leader_epoch();
        let offsets = appended.first_offset..state.log.log_end();
        self.apply_flush_policy(&mut state, offsets.end.0 - offsets.start.0);

        // Do not notify the high watermark listener here, because it reads the high watermark itself after each of its
        // appends.
        let mut woken = state.record_append(offsets.end);
        // While commit batching delays the next round, the followers are woken when that delay ends.
        if !state.is_delaying_commit() {
            woken.extend(state.take_fetching_followers());
            state.journal_as_leader(self);
        }
        if state.rounds.is_some() {
            let header = batch.stamped_header(offsets.start, epoch);
            state.stream_batch(offsets, &[&header, batch.payload()], group);
        }

        let outcome = AppendOutcome::new(appended, epoch, &state);
        if let Some(awaited) = outcome.required_offset
            && let Acknowledgement::Committed(Some(signal)) = &mut acknowledgement
        {
            woken.extend(self.add_commit_waiter(&mut state, awaited, signal.add_batch()));
        }
        let request = state.request_commit_after_append(&acknowledgement);
        drop(state);

        group.add(self, request);
        wake_all(woken);
        outcome
    }

    /// Appends a batch that the node itself produced and returns the new log end offset. Returns the same errors as a
    /// produce with acks=all, except that a nearly full disk is reported as NOT_ENOUGH_REPLICAS.
    pub fn append_internal(
        self: &Arc<Self>,
        bytes: &[u8],
        now: Timestamp,
    ) -> Result<Offset, ApiError> {
        self.claim_internal_space(self.disk_writer(DiskWriter::Producer), bytes.len())?;

        let batch = validate_internal_batch(bytes)?;
        let mut group = CommitGroup::default();
        let written = self.append(
            &batch,
            Acknowledgement::Committed(None),
            |_| Ok(()),
            now,
            &mut group,
        )?;
        Ok(written.append_info.last_offset.plus(1))
    }
}

impl LockedPartitionState {
    /// Appends a batch to the log. It may stay buffered if a commit or the caller writes it before it is acknowledged.
    fn write_batch(
        &mut self,
        batch: &ValidBatch<'_>,
        acknowledgement: &Acknowledgement<'_, '_>,
        epoch: LeaderEpoch,
        now: Timestamp,
    ) -> Result<AppendInfo, AppendError> {
        let is_written_later = !matches!(acknowledgement, Acknowledgement::Written);

        // Buffer the batch only with `fsync` durability. With `pagecache` durability, a record counts toward the high
        // watermark as soon as it is appended, so it must be written to the file immediately.
        if is_written_later && self.replica.requires_fsync() {
            self.log.append_buffered(now, batch, epoch)
        } else {
            self.log.append(now, batch, epoch)
        }
    }

    /// Returns the commit to ask for after an append. It is urgent if a producer or a consumer waits for it.
    fn request_commit_after_append(
        &mut self,
        acknowledgement: &Acknowledgement<'_, '_>,
    ) -> CommitRequest {
        match acknowledgement {
            Acknowledgement::CommittedLater => CommitRequest::None,
            Acknowledgement::Committed(_) => {
                self.raise_commit_urgency(CommitQueueStatus::Immediate)
            }
            Acknowledgement::Written | Acknowledgement::WrittenLater => {
                // The producer learns of this batch before it is visible, and may expect the next fetch to have it.
                let has_consumer = self.report_append_to_consumers();

                if has_consumer || !self.commit_waiters.is_empty() {
                    self.raise_commit_urgency(CommitQueueStatus::Immediate)
                } else {
                    self.raise_commit_urgency(CommitQueueStatus::Deferred)
                }
            }
        }
    }
}

fn check_fits_in_segment(batch: &ValidBatch<'_>, segment_bytes: u64) -> Result<(), ApiError> {
    if batch.size() as u64 > segment_bytes {
        let reason = format!(
            "batch size of {} bytes exceeds segment.bytes ({segment_bytes})",
            batch.size()
        );
        return Err(ApiError::new(ErrorCode::RecordListTooLarge, reason));
    }

    Ok(())
}

pub(super) fn validate_internal_batch(bytes: &[u8]) -> Result<ValidBatch<'_>, ApiError> {
    ValidBatch::from_internal_batch(bytes).map_err(|error| {
        ApiError::new(
            ErrorCode::UnknownServerError,
            format!("the node built an invalid batch: {error}"),
        )
    })
}

/// Builds the control batch that ends a transaction.
pub fn end_batch(end: TransactionEnd, now: Timestamp) -> Vec<u8> {
    let marker = EndTxnMarker {
        coordinator_epoch: end.coordinator_epoch,
    };
    let record = match end.outcome {
        TransactionOutcome::Commit => ControlRecord::Commit(marker),
        TransactionOutcome::Abort => ControlRecord::Abort(marker),
    };
    let (id, epoch) = end.transaction;
    end_txn_batch(id, epoch, now, &record)
}

pub(super) fn map_append_error(error: AppendError) -> ApiError {
    match error {
        AppendError::Offline(error) => offline_error(&error),
        AppendError::Producer(api_error) => api_error.into(),
        // Report corruption as KAFKA_STORAGE_ERROR. UNKNOWN_SERVER_ERROR would make a retrying producer reset its
        // sequence numbers.
        damaged @ AppendError::CorruptLog(_) => {
            ApiError::new(ErrorCode::KafkaStorageError, damaged.to_string())
        }
        other => ApiError::new(ErrorCode::UnknownServerError, other.to_string()),
    }
}

fn to_record_compression(kind: &CompressionType) -> Option<Compression> {
    match kind {
        CompressionType::Producer => None,
        CompressionType::Codec { name, level } => Codec::from_name(name).map(|codec| Compression {
            codec,
            level: *level,
        }),
    }
}
