//! Reading a partition: batches by offset, offsets by timestamp, and epoch end offsets.

use super::damage::VerificationExtent;
use super::follower::truncate_to_plausible_batches;
use super::{
    CommitQueueStatus, CommitRequest, EventWaiter, HighWatermarkWakeups, Isolation,
    LockedPartitionState, Partition, PartitionEvent, WakeupSignal, Wakeups, offline_error,
};
use partition_log::{InterruptedTxn, ReadError, SegmentSlice, TxnEntry};
use remote_storage::RemoteRecords;
use replication::FollowerIdentity;
use std::ops::Range;
use std::sync::Arc;
use types::{
    ApiError, AwaitedOffset, ErrorCode, LeaderEpoch, MonotonicTime, NodeId, Offset, Timestamp,
    TopicPartition, Uuid,
};

/// The fetch parameters for one partition.
#[derive(Clone, Copy, Debug)]
pub struct ReadRequest {
    /// The first offset to read.
    pub offset: Offset,
    /// The maximum number of bytes to return.
    pub bytes_max: usize,
    /// Whether the first batch is returned in full even if it exceeds the limit (KIP-74).
    pub min_one_batch: bool,
    /// Selects the upper bound of the read: the log end offset, the high watermark or the last stable offset.
    pub isolation: Isolation,
    /// The leader epoch that the reader knows (KIP-320).
    pub current_leader_epoch: LeaderEpoch,
    /// The epoch of the reader's last batch, to detect divergence (KIP-595).
    pub last_fetched_epoch: LeaderEpoch,
    /// The fetching follower; `None` for a consumer.
    pub follower: Option<FollowerFetch>,
    /// Whether only the leader may serve the read. Consumers that support KIP-392 can read from any replica.
    pub leader_only: bool,
}

/// The fetch parameters that only a follower has.
#[derive(Clone, Copy, Debug)]
pub struct FollowerFetch {
    /// The follower.
    pub identity: FollowerIdentity,
    /// The time of the fetch.
    pub time: MonotonicTime,
    /// The follower's log start offset.
    pub log_start: Offset,
}

/// Asks a partition to report its next change, if a read finds too few bytes or leaves the partition idle.
#[derive(Clone, Copy)]
pub struct ReadWatch<'a> {
    /// The signal to notify.
    pub signal: &'a Arc<WakeupSignal>,
    /// The number by which the reader recognizes the partition in [`WakeupSignal::take_changed_tokens`].
    pub token: usize,
    /// The number of bytes that the fetch still needs.
    pub bytes_wanted: usize,
}

/// The fetch result for one partition.
#[derive(Debug)]
pub struct ReadOutcome {
    /// The offset below which records are committed.
    pub high_watermark: Offset,
    /// The offset below which all transactions have been committed or aborted.
    pub last_stable_offset: Offset,
    /// The log start offset.
    pub log_start: Offset,
    /// The batches, as a range of a segment.
    pub slice: Option<SegmentSlice>,
    /// Whether there are records to read, but the first batch exceeds [`ReadRequest::bytes_max`].
    pub has_omitted_records: bool,
    /// Whether the requested records exist only in tiered storage and must be fetched from there.
    pub is_tiered: bool,
    /// The records fetched from tiered storage.
    pub fetched: Option<RemoteRecords>,
    /// Whether the record at the fetch offset may have been acknowledged, but is not yet on disk and so not visible.
    pub has_unsynced_records: bool,
    /// The aborted transactions that overlap the returned batches. Set only for `read_committed` readers.
    pub aborted: Option<Vec<TxnEntry>>,
    /// The epoch and end offset at which the reader's log diverges from this one.
    pub diverging: Option<(LeaderEpoch, Offset)>,
    /// Whether the fetching follower has caught up but is not in the ISR.
    pub can_join_isr: bool,
    /// The preferred read replica for the consumer.
    pub preferred_read_replica: Option<NodeId>,
    /// The offset below which tombstones and transaction markers may have been removed. Set only for the followers of a
    /// partition that is or was compacted.
    pub tombstone_removal_offset: Option<Offset>,
    /// Whether the reader has everything, so that the same read has the same result until the partition reports a
    /// change to the [`ReadWatch`]. Always false for a read without one.
    pub is_idle: bool,
    /// Whether a consumer that moves on to the high watermark will be idle there. Also false without a [`ReadWatch`].
    pub is_drained: bool,
}

impl ReadOutcome {
    /// Returns the size of the batches in bytes.
    #[expect(
        clippy::len_without_is_empty,
        reason = "callers only add the length to a byte budget"
    )]
    pub fn len(&self) -> usize {
        match (&self.slice, &self.fetched) {
            (Some(slice), _) => slice.len,
            (None, Some(records)) => records.len(),
            (None, None) => 0,
        }
    }

    /// Returns whether the reader could have further records now, but for a size limit or the end of a segment.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        match &self.slice {
            Some(slice) => slice.reached_offset.is_none(),
            None => self.has_omitted_records,
        }
    }
}

impl LockedPartitionState {
    /// Returns the last stable offset. An open transaction may have started below the log start offset.
    pub(super) fn last_stable_offset(&self) -> Offset {
        let high_watermark = self.replica.high_watermark();
        match self.log.producers().first_unstable_offset(high_watermark) {
            Some(first) => first.max(self.log.log_start()).min(high_watermark),
            None => high_watermark,
        }
    }

    fn visible_end_offset(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::LogEnd => self.log.log_end(),
            Isolation::ReadUncommitted => self.replica.high_watermark(),
            Isolation::ReadCommitted => self.last_stable_offset(),
        }
    }

    /// Checks that the partition can serve a client whose leader epoch is `epoch`. As in Kafka, an offline log
    /// directory is reported before any leadership error, because the directory failure is what cost the partition its
    /// leader.
    pub(super) fn check_can_serve(&self, epoch: LeaderEpoch) -> Result<(), ApiError> {
        self.check_online()?;
        self.replica.check_leader_epoch(epoch)?;

        if self.is_awaiting_remote_state() {
            let reason = "the partition's local log is empty, and its remote log metadata has not been loaded yet";
            // Use KAFKA_STORAGE_ERROR, which Java consumers retry. They treat LEADER_NOT_AVAILABLE as fatal.
            return Err(ApiError::new(ErrorCode::KafkaStorageError, reason));
        }
        Ok(())
    }

    /// Like [`LockedPartitionState::check_can_serve`], but also succeeds on a follower. Fails if the partition has no
    /// leader, because the next leader's log might not contain this replica's records.
    fn check_replica(&self, epoch: LeaderEpoch) -> Result<(), ApiError> {
        if self.replica.leader() == NodeId::NONE {
            return self.check_can_serve(epoch);
        }

        self.check_online()?;
        self.replica.check_epoch(epoch)
    }

    /// Records that a follower fetched from `offset`, and therefore has all earlier records.
    fn record_follower_fetch(
        &mut self,
        fetch: FollowerFetch,
        offset: Offset,
    ) -> HighWatermarkWakeups {
        let node = fetch.identity.node;
        let Some((old_start, old_end)) = self.replica.follower_offsets(node) else {
            return HighWatermarkWakeups::default();
        };

        let old_high_watermark = self.replica.high_watermark();
        self.replica
            .on_follower_fetch(fetch.time, fetch.identity, offset);
        let has_new_log_start = self.replica.on_follower_log_start(node, fetch.log_start);

        // The fetch may be a delayed one from a closed connection. The follower's session must then correct it. A fetch
        // that was ignored must wake nothing, because it would wake itself each time that it is retried.
        let recorded = self.replica.follower_offsets(node);
        let has_regressed = recorded.is_some_and(|(start, end)| end < old_end || start < old_start);
        let sessions = if has_regressed {
            self.take_follower_waiters()
        } else {
            Wakeups::new()
        };

        let mut wakeups = self.high_watermark_wakeups(old_high_watermark);
        wakeups.waiters.extend(sessions);
        // DeleteRecords requests wait for the followers' log start offsets.
        if has_new_log_start {
            wakeups
                .waiters
                .extend(self.take_waiters(PartitionEvent::Deleted));
        }
        wakeups
    }
}

impl super::PartitionGuard<'_> {
    /// Reads like [`partition_log::Log::read`]. Suspends the log if a file has vanished.
    pub(super) fn read_log(
        &mut self,
        offsets: Range<Offset>,
        bytes_max: usize,
        min_one_batch: bool,
    ) -> Result<SegmentSlice, ApiError> {
        let read = self
            .log
            .read(offsets.start, offsets.end, bytes_max, min_one_batch);

        if let Err(ReadError::Disk(error)) = &read
            && error.is_not_found()
        {
            self.suspend(error);
            self.check_exists()?;
        }

        read.map_err(map_read_error)
    }

    /// Reads the requested records into `outcome`, or marks them as available only in tiered storage.
    fn read_into(
        &mut self,
        request: &ReadRequest,
        outcome: &mut ReadOutcome,
    ) -> Result<(), ApiError> {
        let is_remote_only =
            (self.log.log_start()..self.log.local_start()).contains(&request.offset);
        if is_remote_only && request.follower.is_some() {
            let reason = format!(
                "offset {} is in tiered storage; fetch from the leader's local log start offset",
                request.offset
            );
            return Err(ApiError::new(ErrorCode::OffsetMovedToTieredStorage, reason));
        }

        let upper = self.visible_end_offset(request.isolation);
        if is_remote_only && request.offset < upper {
            outcome.is_tiered = true;
            return Ok(());
        }

        // Only the leader knows whether such an offset exists. OFFSET_OUT_OF_RANGE would make a consumer with stale
        // metadata reset its position.
        if !self.replica.is_leader() && request.offset > self.log.log_end() {
            let reason = format!(
                "this follower has not replicated offset {} yet",
                request.offset
            );
            return Err(ApiError::new(ErrorCode::OffsetNotAvailable, reason));
        }

        // Most reads find nothing new, and need no file.
        let is_at_end =
            (upper.max(self.log.log_start())..=self.log.log_end()).contains(&request.offset);
        // Nor does a response that is full.
        outcome.has_omitted_records = request.bytes_max == 0
            && !request.min_one_batch
            && (self.log.log_start()..upper).contains(&request.offset);
        if is_at_end || outcome.has_omitted_records {
            if request.isolation == Isolation::ReadCommitted {
                outcome.aborted = Some(Vec::new());
            }
            return Ok(());
        }

        self.read_local_into(request, request.offset..upper, outcome)
    }

    /// Reads the local batches within `offsets` into `outcome`.
    fn read_local_into(
        &mut self,
        request: &ReadRequest,
        offsets: Range<Offset>,
        outcome: &mut ReadOutcome,
    ) -> Result<(), ApiError> {
        let slice = if request.isolation == Isolation::ReadCommitted {
            let (slice, aborted) = self.read_committed(request, offsets)?;
            outcome.aborted = Some(aborted);
            slice
        } else {
            self.read_log(offsets, request.bytes_max, request.min_one_batch)?
        };

        // The caller has ruled out a read at the end of the log, so an empty slice means that no batch fit.
        outcome.has_omitted_records = slice.len == 0;
        outcome.slice = (slice.len > 0).then_some(slice);
        Ok(())
    }

    /// Reads batches within `offsets`, and lists the transactions whose records the reader must discard.
    ///
    /// A transaction that a missing segment interrupts has no known outcome, so the read stops before it.
    fn read_committed(
        &mut self,
        request: &ReadRequest,
        offsets: Range<Offset>,
    ) -> Result<(SegmentSlice, Vec<TxnEntry>), ApiError> {
        let known = offsets.start..self.end_of_known_outcomes(offsets)?;

        let slice = self.read_log(known.clone(), request.bytes_max, request.min_one_batch)?;
        let returned = self.offsets_in(&slice, known)?;
        let aborted = self.aborted_transactions(returned)?;
        Ok((slice, aborted))
    }

    /// Narrows `offsets` to the whole batches of `slice`, so that a replay does not list every later abort again and
    /// again. That reads a few headers, so it is skipped if there is no abort to list.
    fn offsets_in(
        &mut self,
        slice: &SegmentSlice,
        offsets: Range<Offset>,
    ) -> Result<Range<Offset>, ApiError> {
        let is_partial = slice.len > 0 && slice.reached_offset.is_none();
        if !is_partial || !self.log.has_aborted_from(offsets.start) {
            return Ok(offsets);
        }

        // No checksum covers a base offset, and the reader finds any damage, so the wider range is always safe.
        let end = match self.log.last_whole_batch(slice, slice.len) {
            Ok(Some((_, last))) if offsets.contains(&last.last_offset()) => last.next_offset(),
            Ok(_) | Err(ReadError::Corrupt(_)) => offsets.end,
            Err(error) => return Err(map_read_error(error)),
        };
        Ok(offsets.start..end)
    }

    /// Returns the end of `offsets`, or the start of the first transaction in them that a missing segment interrupts.
    /// Fails if that leaves nothing to read.
    fn end_of_known_outcomes(&self, offsets: Range<Offset>) -> Result<Offset, ApiError> {
        let interrupted = self.log.interrupted_transactions(offsets.clone());
        let interrupted = interrupted.map_err(map_read_error)?;

        match interrupted.iter().min_by_key(|txn| txn.first_offset) {
            None => Ok(offsets.end),
            Some(first) if first.first_offset > offsets.start => Ok(first.first_offset),
            Some(first) => Err(unknown_outcome_error(first)),
        }
    }

    /// Returns the indexed aborted transactions that overlap `offsets`. Suspends the log if an index has vanished.
    fn aborted_transactions(&mut self, offsets: Range<Offset>) -> Result<Vec<TxnEntry>, ApiError> {
        self.check_txn_indexes(offsets.start)
            .map_err(map_read_error)?;
        let aborted = self.log.aborted_transactions(offsets.start, offsets.end);

        if let Err(error) = &aborted
            && error.is_not_found()
        {
            self.suspend(error);
            self.check_exists()?;
        }

        aborted.map_err(|error| offline_error(&error))
    }
}

impl LockedPartitionState {
    /// Returns the result of a read that finds no records.
    fn empty_outcome(
        &self,
        request: &ReadRequest,
        diverging: Option<(LeaderEpoch, Offset)>,
    ) -> ReadOutcome {
        let high_watermark = self.replica.high_watermark();
        let mut outcome = ReadOutcome {
            high_watermark,
            last_stable_offset: self.last_stable_offset(),
            log_start: self.log.log_start(),
            slice: None,
            has_omitted_records: false,
            is_tiered: false,
            fetched: None,
            has_unsynced_records: false,
            aborted: None,
            diverging,
            can_join_isr: false,
            preferred_read_replica: None,
            tombstone_removal_offset: None,
            is_idle: false,
            is_drained: false,
        };

        if let Some(fetch) = request.follower {
            outcome.can_join_isr = self.replica.can_join_isr(fetch.identity.node);
            outcome.tombstone_removal_offset = self.reported_removal_offset();
        } else {
            let is_uncommitted = (high_watermark..self.log.log_end()).contains(&request.offset);
            outcome.has_unsynced_records =
                is_uncommitted && self.has_acknowledged_unsynced_records();
        }

        outcome
    }

    fn has_acknowledged_unsynced_records(&self) -> bool {
        self.has_early_acknowledgement && self.has_unsynced_records()
    }

    /// Returns whether commit batching keeps the requested records from a follower for now.
    fn is_read_delayed(&self, request: &ReadRequest) -> bool {
        let is_new = (self.replica.high_watermark()..=self.log.log_end()).contains(&request.offset);
        request.follower.is_some() && is_new && self.is_delaying_commit()
    }

    /// Applies `watch` after a successful read. Returns the commit to ask for.
    fn watch_after_read(
        &mut self,
        request: &ReadRequest,
        watch: ReadWatch<'_>,
        outcome: &mut ReadOutcome,
    ) -> CommitRequest {
        let follower = request.follower.map(|fetch| fetch.identity.node);
        let is_at_end = request.offset >= self.visible_end_offset(request.isolation);
        let has_pending_records = outcome.has_unsynced_records || outcome.is_tiered;
        outcome.is_idle = is_at_end
            && !has_pending_records
            && follower.is_none_or(|node| self.replica.is_fully_caught_up(node));

        let reached_offset = outcome
            .slice
            .as_ref()
            .and_then(|slice| slice.reached_offset);
        outcome.is_drained = follower.is_none()
            && reached_offset == Some(outcome.high_watermark)
            && !self.has_acknowledged_unsynced_records();

        // An idle reader needs a waiter too, because it skips this partition until a change is reported.
        let is_waiting = outcome.len() < watch.bytes_wanted;
        if is_waiting || outcome.is_idle || outcome.is_drained {
            let event = match follower {
                Some(node) => PartitionEvent::FollowerUpdate(node),
                None => PartitionEvent::RecordsVisible,
            };
            self.add_fetch_waiter(EventWaiter::new(watch.signal, event, Some(watch.token)));
        }

        // The consumer may be waiting for records whose sync was deferred because no producer waits for them.
        let is_consumer_waiting = is_waiting && follower.is_none();
        if is_consumer_waiting && self.has_early_acknowledgement {
            self.raise_commit_urgency(CommitQueueStatus::Immediate)
        } else {
            CommitRequest::None
        }
    }

    /// Records that `slice` is about to be sent. Returns whether earlier attempts suggest that it has unknown damage.
    fn on_slice_read(&mut self, request: &ReadRequest, slice: &SegmentSlice) -> bool {
        let positions = slice.position..slice.position + slice.len as u64;
        let has_failed_before = slice.file.take_failed_read(positions.clone());

        let Some(fetch) = request.follower else {
            return has_failed_before;
        };

        let follower = fetch.identity.node;
        if self.has_corruption_within(request.offset, &positions) {
            self.replica.on_corrupt_records_sent(follower);
            return false;
        }

        let is_sent_repeatedly = self.replica.on_records_sent(follower);
        is_sent_repeatedly || has_failed_before
    }

    /// Returns OFFSET_NOT_AVAILABLE until the high watermark reaches the start of the leader's epoch.
    fn check_offset_available(&self, isolation: Isolation) -> Result<(), ApiError> {
        if isolation != Isolation::LogEnd
            && self.replica.epoch_start() > self.replica.high_watermark()
        {
            let reason = "the high watermark has not reached the start of the leader's epoch yet";
            return Err(ApiError::new(ErrorCode::OffsetNotAvailable, reason));
        }
        Ok(())
    }
}

/// Returns the error for a `read_committed` read of a transaction that a missing segment interrupts.
fn unknown_outcome_error(txn: &InterruptedTxn) -> ApiError {
    let reason = format!(
        "the outcome of the transaction at offset {} is unknown, because the segment at offset {} is missing",
        txn.first_offset, txn.gap_start
    );
    ApiError::new(ErrorCode::CorruptMessage, reason)
}

/// Converts the error of a read at an offset. Corruption is not logged here, because the caller reports it, and the
/// scrubber then logs it with its location.
fn map_read_error(error: ReadError) -> ApiError {
    match error {
        ReadError::OutOfRange { .. } => {
            ApiError::new(ErrorCode::OffsetOutOfRange, error.to_string())
        }
        ReadError::Disk(error) => {
            tracing::error!(%error, "failed to read a log");
            offline_error(&error)
        }
        ReadError::Corrupt(_)
        | ReadError::MissingSegment { .. }
        | ReadError::TxnIndexMismatch(_) => {
            ApiError::new(ErrorCode::CorruptMessage, error.to_string())
        }
    }
}

/// Like [`map_read_error`], but also logs corruption, for callers that do not report it to the scrubber.
pub(super) fn log_and_map_read_error(partition: &Partition, error: ReadError) -> ApiError {
    if matches!(error, ReadError::Corrupt(_)) {
        tracing::error!(partition = %partition.tp, %error, "failed to read a corrupt log");
    }
    map_read_error(error)
}

/// The result of an offset lookup.
#[derive(Clone, Copy, Debug)]
pub struct FoundOffset {
    /// The record's timestamp.
    pub timestamp: Timestamp,
    /// The record's offset.
    pub offset: i64,
    /// The leader epoch at that offset.
    pub epoch: Option<LeaderEpoch>,
}

/// A snapshot of one partition's state on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionView {
    /// Topic and index.
    pub partition: TopicPartition,
    /// The topic's id.
    pub topic_id: Uuid,
    /// The first offset that can be read.
    pub log_start: Offset,
    /// The last stable offset, which bounds `read_committed` consumers.
    pub last_stable_offset: Offset,
    /// The high watermark, which bounds all consumers.
    pub high_watermark: Offset,
    /// The leader epoch of the last committed record, or `None` if that record is deleted or in a missing segment.
    pub committed_epoch: Option<LeaderEpoch>,
    /// The offset that the next record gets.
    pub log_end: Offset,
    /// See [`partition_log::Log::synced_offset`].
    pub synced_offset: Offset,
    /// Whether the partition's log directory has failed.
    pub is_offline: bool,
    /// Whether this node is the leader.
    pub is_local_leader: bool,
    /// The latest leader epoch that this node knows.
    pub leader_epoch: LeaderEpoch,
    /// The latest partition epoch that this node knows. It increases with every leader or ISR change.
    pub partition_epoch: i32,
    /// The offset up to which the disk sync thread has synced the log.
    pub durable_end_offset: Offset,
    /// The ISR plus the replicas that are being added to it. See [`replication::Replica::maximal_isr`].
    pub maximal_isr: Vec<NodeId>,
}

impl Partition {
    /// Returns a snapshot of the partition's state.
    pub fn view(&self, topic_id: Uuid) -> PartitionView {
        let state = self.lock();

        let last_committed = Offset(state.replica.high_watermark().0 - 1);
        let is_in_log = last_committed >= state.log.log_start()
            && !state
                .log
                .missing_segments()
                .any(|gap| gap.contains(&last_committed));
        let committed_epoch = if is_in_log {
            state.log.epochs().epoch_for_offset(last_committed)
        } else {
            None
        };

        PartitionView {
            partition: self.tp.clone(),
            topic_id,
            log_start: state.log.log_start(),
            last_stable_offset: state.last_stable_offset(),
            high_watermark: state.replica.high_watermark(),
            committed_epoch,
            log_end: state.log.log_end(),
            synced_offset: state.log.synced_offset(),
            is_offline: state.log.offline_error().is_some(),
            is_local_leader: state.replica.is_leader(),
            leader_epoch: state.replica.leader_epoch(),
            partition_epoch: state.replica.partition_epoch(),
            durable_end_offset: state.durable_end_offset(),
            maximal_isr: state.replica.maximal_isr(),
        }
    }

    /// Returns the high watermark, or `None` if `epoch` is no longer the current leader epoch. After a leader change,
    /// the offsets that the caller wrote to may hold different records.
    pub fn high_watermark_in_epoch(&self, epoch: LeaderEpoch) -> Option<Offset> {
        let state = self.lock();
        (state.replica.leader_epoch() == epoch).then(|| state.replica.high_watermark())
    }

    /// Returns the offset range that consumer groups can read.
    ///
    /// # Errors
    /// Fails if another node is the leader.
    pub fn readable_range(&self) -> Result<consumer_lag::LogOffsets, ApiError> {
        let state = self.lock();
        state.check_can_serve(LeaderEpoch::NONE)?;
        self.check_not_restoring()?;

        Ok(consumer_lag::LogOffsets {
            start: state.log.log_start().0,
            stable_end: state.last_stable_offset().0,
            end: state.replica.high_watermark().0,
        })
    }

    /// Returns whether some offsets may have no consumable record, because of transaction markers, aborted records or
    /// compaction.
    pub fn may_have_offset_gaps(&self) -> bool {
        self.config.load().is_compacted || self.lock().log.producers().has_transactions()
    }

    /// Reads the batches that are visible to the fetcher at its isolation level.
    pub fn read(self: &Arc<Self>, request: &ReadRequest) -> Result<ReadOutcome, ApiError> {
        self.read_and_watch(request, None)
    }

    /// Works like [`Partition::read`], and applies `watch` under the same lock, so that the reader misses no change.
    pub fn read_and_watch(
        self: &Arc<Self>,
        request: &ReadRequest,
        watch: Option<ReadWatch<'_>>,
    ) -> Result<ReadOutcome, ApiError> {
        let mut state = self.lock();
        self.check_can_read(&state, request)?;

        // A follower that fetches has left its stream, and may have truncated what it acknowledged there.
        if let Some(fetch) = request.follower {
            let mut streams = Wakeups::new();
            state.release_stream_of(fetch.identity.node, &mut streams);
            super::wake_all(streams);
        }

        let position = (request.last_fetched_epoch, request.offset);
        let diverging = diverging_epoch(&state, position, request.follower.is_some())?;

        let wakeups = self.record_reader_progress(&mut state, request, diverging.is_some());

        let is_delayed = state.is_read_delayed(request);
        let mut outcome = state.empty_outcome(request, diverging);
        let read = if diverging.is_some() || is_delayed {
            Ok(())
        } else {
            state.read_into(request, &mut outcome)
        };

        let is_suspicious = match &read {
            Ok(()) => match &outcome.slice {
                Some(slice) => state.on_slice_read(request, slice),
                None => false,
            },
            Err(error) => matches!(
                error.code,
                ErrorCode::CorruptMessage | ErrorCode::KafkaStorageError
            ),
        };
        let enqueue = match watch {
            Some(watch) if read.is_ok() && diverging.is_none() => {
                state.watch_after_read(request, watch, &mut outcome)
            }
            Some(_) | None => CommitRequest::None,
        };
        drop(state);

        self.enqueue_commit(enqueue);
        wakeups.notify();
        if is_suspicious {
            self.request_verification(VerificationExtent::covering(request.offset, outcome.len()));
        }
        if is_delayed {
            self.expire_commit_delay(self.now());
        }

        read.map(|()| outcome)
    }

    /// Records what a fetch says about its follower's log, if it comes from one. Returns the waiters to wake.
    fn record_reader_progress(
        self: &Arc<Self>,
        state: &mut LockedPartitionState,
        request: &ReadRequest,
        has_diverged: bool,
    ) -> HighWatermarkWakeups {
        // The fetch offset counts as follower progress only if the follower's log is a prefix of this one.
        let is_prefix = !has_diverged && request.offset <= state.log.log_end();

        // Count the waiting requests first, because the follower's progress may commit some of them.
        let waited = state.commit_waiters.len();
        let wakeups = match request.follower {
            Some(follower) if is_prefix => state.record_follower_fetch(follower, request.offset),
            Some(_) | None => HighWatermarkWakeups::default(),
        };
        self.start_commit_delay(state, waited);

        // A follower may join the ISR only once it has reached this log start offset.
        let log_start = state.log.log_start();
        state.replica.on_log_start(log_start);
        wakeups
    }

    /// Checks that this replica may serve the request's reader in the reader's leader epoch.
    fn check_can_read(
        &self,
        state: &LockedPartitionState,
        request: &ReadRequest,
    ) -> Result<(), ApiError> {
        if request.leader_only {
            state.check_can_serve(request.current_leader_epoch)?;
        } else {
            state.check_replica(request.current_leader_epoch)?;
        }

        let Some(fetch) = request.follower else {
            return self.check_open_to_consumers();
        };

        let node = fetch.identity.node;
        if !state.replica.has_follower(node) {
            let reason = format!("replica {node} is not assigned to this partition");
            return Err(ApiError::new(ErrorCode::NotLeaderOrFollower, reason));
        }
        Ok(())
    }

    /// Returns the log end offset if some records still have to be synced. Returns `None` if the log is already as
    /// durable as the topic's durability setting requires.
    pub fn unsynced_end_offset(&self) -> Option<AwaitedOffset> {
        let state = self.lock();
        let epoch = state.replica.leader_epoch();
        state.has_unsynced_records().then(|| AwaitedOffset {
            end: state.log.log_end(),
            epoch,
        })
    }

    /// Returns the aborted transactions that overlap the remote offsets from `from` to `upper` and have their abort
    /// marker in the local log.
    ///
    /// # Errors
    /// Fails on a disk error, or if a missing segment may have had such a marker.
    pub fn local_aborted(&self, from: Offset, upper: Offset) -> Result<Vec<TxnEntry>, ApiError> {
        let mut state = self.lock();
        state.check_exists()?;

        let interrupted = state.log.interrupted_transactions(from..upper);
        if let Some(txn) = interrupted.map_err(map_read_error)?.first() {
            return Err(unknown_outcome_error(txn));
        }

        state.aborted_transactions(from..upper)
    }

    /// Reads bytes for internal use, starting at the batch that contains `from`. The last batch may be partial.
    pub fn read_internal(&self, from: Offset, bytes_max: usize) -> Result<Vec<u8>, ApiError> {
        let mut state = self.lock();
        state.check_online()?;

        let end = state.log.log_end();
        let slice = state.read_log(from..end, bytes_max, true)?;
        let mut bytes = state
            .log
            .read_slice(&slice)
            .map_err(|error| offline_error(&error))?;
        drop(state);

        truncate_to_plausible_batches(&mut bytes, from)?;
        Ok(bytes)
    }

    /// Returns the in-sync followers whose log contains `offset` or ends there.
    pub fn followers_with_offset(&self, offset: Offset) -> Vec<NodeId> {
        self.lock().replica.read_replicas(offset).collect()
    }

    /// Checks that this node is the leader in the client's leader epoch.
    pub fn check_epoch(&self, epoch: LeaderEpoch) -> Result<(), ApiError> {
        self.lock().check_can_serve(epoch)
    }

    /// Returns the offset before which a reader with the given isolation level may read.
    pub fn visible_end_offset(&self, isolation: Isolation) -> Offset {
        self.lock().visible_end_offset(isolation)
    }

    /// Returns the latest offset for the given isolation level.
    pub fn latest_offset(
        &self,
        epoch: LeaderEpoch,
        isolation: Isolation,
    ) -> Result<FoundOffset, ApiError> {
        let state = self.lock();
        state.check_can_serve(epoch)?;
        if isolation != Isolation::LogEnd {
            self.check_not_restoring()?;
        }
        state.check_offset_available(isolation)?;

        let end = state.visible_end_offset(isolation);
        Ok(FoundOffset {
            timestamp: Timestamp::NONE,
            offset: end.0,
            epoch: state.epoch_of_end_offset(end),
        })
    }

    /// Returns the log start offset.
    pub fn earliest_offset(&self, epoch: LeaderEpoch) -> Result<FoundOffset, ApiError> {
        let state = self.lock();
        state.check_can_serve(epoch)?;

        let start = state.log.log_start();
        let first = state.log.epochs().entries().first();
        let epoch = match first {
            Some(entry) if entry.start <= start => state.log.epochs().epoch_for_offset(start),
            Some(_) | None => None,
        };

        Ok(FoundOffset {
            timestamp: Timestamp::NONE,
            offset: start.0,
            epoch,
        })
    }

    /// Returns the offset of the record with the largest timestamp, if that record is visible at the caller's isolation
    /// level.
    pub fn max_timestamp_offset(
        &self,
        epoch: LeaderEpoch,
        isolation: Isolation,
    ) -> Result<Option<FoundOffset>, ApiError> {
        let mut state = self.lock();
        state.check_can_serve(epoch)?;
        self.check_not_restoring()?;

        let found = state
            .log
            .max_timestamp()
            .map_err(|error| log_and_map_read_error(self, error))?;
        filter_visible(&state, isolation, found.map(to_found_offset))
    }

    /// Returns the offset of the first record at or after `time`, if that record is visible at the caller's isolation
    /// level.
    pub fn offset_for_timestamp(
        &self,
        time: Timestamp,
        epoch: LeaderEpoch,
        isolation: Isolation,
    ) -> Result<Option<FoundOffset>, ApiError> {
        let mut state = self.lock();
        state.check_can_serve(epoch)?;
        self.check_not_restoring()?;

        let found = state
            .log
            .offset_for_timestamp(time)
            .map_err(|error| log_and_map_read_error(self, error))?;
        filter_visible(&state, isolation, found.map(to_found_offset))
    }

    /// Works like [`Partition::offset_for_timestamp`], for a record that has been `found` in tiered storage.
    pub fn filter_remote_offset(
        &self,
        found: FoundOffset,
        epoch: LeaderEpoch,
        isolation: Isolation,
    ) -> Result<Option<FoundOffset>, ApiError> {
        let state = self.lock();
        state.check_can_serve(epoch)?;

        filter_visible(&state, isolation, Some(found))
    }

    /// Returns the largest epoch that is at most `requested_epoch`, and its end offset.
    pub fn epoch_end(
        &self,
        believed: LeaderEpoch,
        requested_epoch: LeaderEpoch,
    ) -> Result<Option<(LeaderEpoch, Offset)>, ApiError> {
        let state = self.lock();
        state.check_can_serve(believed)?;
        Ok(state.epoch_end_for_consumer(requested_epoch))
    }
}

/// Returns where the reader's log diverges from this one, based on its last fetched epoch and its next offset
/// (KIP-595). Returns `None` if it does not diverge, or if the request has no such epoch.
pub(super) fn diverging_epoch(
    state: &LockedPartitionState,
    (requested_epoch, offset): (LeaderEpoch, Offset),
    is_follower: bool,
) -> Result<Option<(LeaderEpoch, Offset)>, ApiError> {
    if requested_epoch.0 < 0 {
        return Ok(None);
    }

    let epoch_end = if is_follower {
        state.epoch_end(requested_epoch)
    } else {
        state.epoch_end_for_consumer(requested_epoch)
    };
    let Some((epoch, end)) = epoch_end else {
        let reason = format!(
            "the request's last fetched epoch {requested_epoch} is not in this partition's leader epoch history"
        );
        return Err(ApiError::new(ErrorCode::OffsetOutOfRange, reason));
    };

    // A mirrored leader that has restarted its log has no record in common with a follower.
    let is_restarted = state.is_mirrored && is_follower && state.log.epochs().latest().is_none();
    let has_diverged = is_restarted || epoch < requested_epoch || end < offset;
    Ok(has_diverged.then_some((epoch, end)))
}

fn to_found_offset(found: partition_log::TimestampLookupResult) -> FoundOffset {
    FoundOffset {
        timestamp: found.timestamp,
        offset: found.offset.0,
        epoch: Some(found.epoch).filter(|epoch| epoch.0 >= 0),
    }
}

fn filter_visible(
    state: &LockedPartitionState,
    isolation: Isolation,
    found: Option<FoundOffset>,
) -> Result<Option<FoundOffset>, ApiError> {
    let visible_end = state.visible_end_offset(isolation);

    match found {
        Some(found) if Offset(found.offset) < visible_end => Ok(Some(found)),
        Some(_) | None => state.check_offset_available(isolation).map(|()| None),
    }
}
