//! Reading a partition: batches by offset, offsets by timestamp, and epoch end offsets.

use super::{Event, HighWatermarkWakeups, Isolation, Partition, State, offline};
use partition_log::{ReadError, Slice, TxnEntry};
use remote_storage::Records;
use replication::Follower;
use std::sync::Arc;
use types::{Awaited, ErrorCode, LeaderEpoch, Monotonic, NodeId, Offset, Refusal, Timestamp, TopicPartition, Uuid};

/// The fetch parameters for one partition.
#[derive(Clone, Copy, Debug)]
pub struct ReadRequest {
    /// The first offset to read.
    pub offset: Offset,
    /// The maximum number of bytes to return.
    pub bytes_max: usize,
    /// Whether the first batch is returned in full even if it exceeds the limit (KIP-74).
    pub at_least_one: bool,
    /// The offset that bounds the read: log end, high watermark or last stable offset.
    pub isolation: Isolation,
    /// The leader epoch that the reader knows (KIP-320).
    pub current_leader_epoch: LeaderEpoch,
    /// The epoch of the reader's last batch, to detect divergence (KIP-595).
    pub last_fetched_epoch: LeaderEpoch,
    /// The fetching follower, the fetch time and the follower's log start offset; `None` for a consumer.
    pub follower: Option<(Follower, Monotonic, Offset)>,
    /// Whether only the leader may serve the read. Consumers that support KIP-392 can read from any replica.
    pub from_leader: bool,
}

/// The fetch result for one partition.
#[derive(Debug)]
pub struct ReadOutcome {
    /// The offset below which records are committed.
    pub high_watermark: Offset,
    /// The offset below which all transactions are decided.
    pub last_stable_offset: Offset,
    /// The log start offset.
    pub log_start: Offset,
    /// The batches, as a range of a segment.
    pub slice: Option<Slice>,
    /// Whether the requested records exist only in tiered storage and must be fetched from there.
    pub is_tiered: bool,
    /// The records fetched from tiered storage.
    pub fetched: Option<Records>,
    /// Whether the record at the fetch offset is written but not yet on disk, and so not yet visible.
    pub awaits_sync: bool,
    /// The aborted transactions in that range, for `read_committed` readers.
    pub aborted: Option<Vec<TxnEntry>>,
    /// The epoch and end offset at which the reader's log diverges from this one.
    pub diverging: Option<(LeaderEpoch, Offset)>,
    /// Whether the fetching follower has caught up but is not in the ISR.
    pub may_join: bool,
    /// The preferred read replica for the consumer.
    pub nearer: Option<NodeId>,
}

impl ReadOutcome {
    /// Returns the size of the batches in bytes.
    #[expect(clippy::len_without_is_empty, reason = "callers only add the length to a byte budget")]
    pub fn len(&self) -> usize {
        match (&self.slice, &self.fetched) {
            (Some(slice), _) => slice.len,
            (None, Some(records)) => records.len(),
            (None, None) => 0,
        }
    }
}

impl State {
    pub(super) fn last_stable_offset(&self) -> Offset {
        let high_watermark = self.replica.high_watermark();
        self.log.producers().first_unstable(high_watermark).map_or(high_watermark, |first| first.min(high_watermark))
    }

    fn bound(&self, isolation: Isolation) -> Offset {
        match isolation {
            Isolation::LogEnd => self.log.log_end(),
            Isolation::ReadUncommitted => self.replica.high_watermark(),
            Isolation::ReadCommitted => self.last_stable_offset(),
        }
    }

    /// Checks that the partition can serve a client with this leader epoch. An offline log directory is reported first,
    /// as in Kafka, because it is the reason the partition lost its leader.
    pub(super) fn check(&self, epoch: LeaderEpoch) -> Result<(), Refusal> {
        self.check_exists()?;
        match self.log.offline() {
            Some(error) => Err(offline(error)),
            None => self.replica.check(epoch),
        }?;
        if self.awaits_tiers() {
            let why = "the partition's disk is empty, and it is not known yet what tiered storage holds";
            // Java consumers fail on LEADER_NOT_AVAILABLE, but retry on this error.
            return Err(Refusal::new(ErrorCode::KafkaStorageError, why));
        }
        Ok(())
    }

    /// Checks like [`State::check`], but also accepts a follower. A leaderless replica serves nothing, because its
    /// records may no longer be part of the log.
    fn check_replica(&self, epoch: LeaderEpoch) -> Result<(), Refusal> {
        if self.replica.leader().0 == NodeId::NONE {
            return self.check(epoch);
        }
        self.check_exists()?;
        match self.log.offline() {
            Some(error) => Err(offline(error)),
            None => self.replica.check_epoch(epoch),
        }
    }

    /// Records that a follower fetched from `offset` and therefore has all earlier records.
    fn fetched_by(
        &mut self,
        (follower, now, start): (Follower, Monotonic, Offset),
        offset: Offset,
    ) -> HighWatermarkWakeups {
        let before = self.replica.high_watermark();
        self.replica.on_fetched(now, follower, offset);
        let has_deleted = self.replica.on_start_told(follower.node, start);
        let mut moved = self.moved(before);
        if has_deleted {
            moved.woken.extend(self.waiting_for(Event::Deleted));
        }
        moved
    }

    fn read_into(&mut self, request: &ReadRequest, outcome: &mut ReadOutcome) -> Result<(), Refusal> {
        if (self.log.log_start()..self.log.local_start()).contains(&request.offset) {
            if request.follower.is_some() {
                let why = format!(
                    "offset {} is in tiered storage; fetch from the leader's local log start offset",
                    request.offset
                );
                return Err(Refusal::new(ErrorCode::OffsetMovedToTieredStorage, why));
            }
            outcome.is_tiered = true;
            return Ok(());
        }
        let upper = self.bound(request.isolation);
        let slice =
            self.log.read(request.offset, upper, request.bytes_max, request.at_least_one).map_err(read_refusal)?;
        if request.isolation == Isolation::ReadCommitted {
            let aborted = self.log.aborted(request.offset, upper).map_err(|error| offline(&error))?;
            outcome.aborted = Some(aborted);
        }
        outcome.slice = (slice.len > 0).then_some(slice);
        Ok(())
    }

    /// Returns OFFSET_NOT_AVAILABLE until the high watermark reaches the start of the leader's epoch.
    fn check_available(&self, isolation: Isolation) -> Result<(), Refusal> {
        if isolation != Isolation::LogEnd && self.replica.epoch_start() > self.replica.high_watermark() {
            let why = "the high watermark has not reached the start of the leader's epoch yet";
            return Err(Refusal::new(ErrorCode::OffsetNotAvailable, why));
        }
        Ok(())
    }
}

pub(super) fn read_refusal(error: ReadError) -> Refusal {
    match error {
        ReadError::OutOfRange { .. } => Refusal::new(ErrorCode::OffsetOutOfRange, error.to_string()),
        ReadError::Disk(error) => offline(&error),
        ReadError::Corrupt(_) => Refusal::new(ErrorCode::CorruptMessage, error.to_string()),
    }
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
    pub last_stable: Offset,
    /// The high watermark, which bounds all consumers.
    pub high_watermark: Offset,
    /// The leader epoch of the record before the high watermark; `None` if that record is deleted.
    pub committed_epoch: Option<LeaderEpoch>,
    /// The offset that the next record gets.
    pub log_end: Offset,
    /// The offset below which the log is on disk.
    pub recovery_point: Offset,
    /// Whether the partition's log directory has failed.
    pub is_offline: bool,
    /// Whether this node is the leader.
    pub leads: bool,
    /// The latest leader epoch that this node knows.
    pub leader_epoch: LeaderEpoch,
    /// The latest partition epoch that this node knows. It increases with every leader or ISR change.
    pub partition_epoch: i32,
    /// The end of the records that a commit has made durable.
    pub durable_end: Offset,
    /// See [`replication::Replica::maximal_isr`].
    pub maximal_isr: Vec<NodeId>,
}

impl Partition {
    /// Returns a snapshot of the partition's state.
    pub fn view(&self, topic_id: Uuid) -> PartitionView {
        let state = self.lock();
        let last_committed =
            Some(Offset(state.replica.high_watermark().0 - 1)).filter(|last| *last >= state.log.log_start());
        PartitionView {
            partition: self.tp.clone(),
            topic_id,
            log_start: state.log.log_start(),
            last_stable: state.last_stable_offset(),
            high_watermark: state.replica.high_watermark(),
            committed_epoch: last_committed.and_then(|last| state.log.epochs().epoch_of(last)),
            log_end: state.log.log_end(),
            recovery_point: state.log.recovery_point(),
            is_offline: state.log.offline().is_some(),
            leads: state.replica.leads(),
            leader_epoch: state.replica.leader().1,
            partition_epoch: state.replica.partition_epoch(),
            durable_end: state.replica.durable_end(),
            maximal_isr: state.replica.maximal_isr(),
        }
    }

    /// Returns the high watermark if `epoch` is still the leader epoch. In a later epoch, other records may have the
    /// same offsets.
    pub fn high_watermark_in(&self, epoch: LeaderEpoch) -> Option<Offset> {
        let state = self.lock();
        (state.replica.leader().1 == epoch).then(|| state.replica.high_watermark())
    }

    /// Returns the offset range that consumer groups can read.
    ///
    /// # Errors
    /// Fails if another node is the leader.
    pub fn readable_range(&self) -> Result<consumer_lag::Log, Refusal> {
        let state = self.lock();
        state.check(LeaderEpoch::NONE)?;
        let (start, stable_end) = (state.log.log_start().0, state.last_stable_offset().0);
        Ok(consumer_lag::Log { start, stable_end, end: state.replica.high_watermark().0 })
    }

    /// Returns whether some offsets may have no consumable record, because of transaction markers, aborted records or
    /// compaction.
    pub fn may_have_gaps(&self) -> bool {
        self.config.load().compact || self.lock().log.producers().has_transactions()
    }

    /// Reads the batches that a fetch may see.
    pub fn read(self: &Arc<Self>, request: &ReadRequest) -> Result<ReadOutcome, Refusal> {
        let mut state = self.lock();
        match request.from_leader {
            true => state.check(request.current_leader_epoch)?,
            false => state.check_replica(request.current_leader_epoch)?,
        }
        if let Some((Follower { node, .. }, ..)) = request.follower
            && !state.replica.has_follower(node)
        {
            let why = format!("replica {node} is not assigned to this partition");
            return Err(Refusal::new(ErrorCode::NotLeaderOrFollower, why));
        }
        let diverging = if request.last_fetched_epoch.0 >= 0 { diverging(&state, request)? } else { None };
        // The fetch offset counts as follower progress only if the follower's log is a prefix of this one.
        let is_prefix = diverging.is_none() && request.offset <= state.log.log_end();
        let waited = state.commits.len();
        let moved = match request.follower.filter(|_| is_prefix) {
            Some(follower) => state.fetched_by(follower, request.offset),
            None => HighWatermarkWakeups::default(),
        };
        self.gather_next(&mut state, waited);
        let is_follower = request.follower.is_some();
        let is_new = (state.replica.high_watermark()..=state.log.log_end()).contains(&request.offset);
        let is_held = is_follower && is_new && state.is_gathering();
        let log_start = state.log.log_start();
        state.replica.on_log_start(log_start);
        let mut outcome = ReadOutcome {
            high_watermark: state.replica.high_watermark(),
            last_stable_offset: state.last_stable_offset(),
            log_start: state.log.log_start(),
            slice: None,
            is_tiered: false,
            fetched: None,
            awaits_sync: !is_follower
                && state.replica.awaits_sync()
                && (state.replica.high_watermark()..state.log.log_end()).contains(&request.offset),
            aborted: None,
            diverging,
            may_join: request.follower.is_some_and(|(follower, ..)| state.replica.may_join(follower.node)),
            nearer: None,
        };
        let read = if diverging.is_some() || is_held { Ok(()) } else { state.read_into(request, &mut outcome) };
        drop(state);
        moved.tell();
        if is_held {
            self.end_gathering(self.now());
        }
        read.map(|()| outcome)
    }

    /// Returns the log end if records before it still have to be synced, or `None` if everything that the topic's
    /// durability requires is on disk.
    pub fn unsynced_end(&self) -> Option<Awaited> {
        let state = self.lock();
        let (_, epoch) = state.replica.leader();
        state.replica.awaits_sync().then(|| Awaited { end: state.log.log_end(), epoch })
    }

    /// Reads bytes for internal use, starting at the batch that contains `from`. The last batch may be partial.
    pub fn read_own(&self, from: Offset, bytes_max: usize) -> Result<Vec<u8>, Refusal> {
        let mut state = self.lock();
        state.check_exists()?;
        if let Some(error) = state.log.offline() {
            return Err(offline(error));
        }
        let end = state.log.log_end();
        let slice = state.log.read(from, end, bytes_max, true).map_err(read_refusal)?;
        state.log.read_slice(&slice).map_err(|error| offline(&error))
    }

    /// Returns the in-sync followers that have the record at `offset`.
    pub fn readable_from(&self, offset: Offset) -> Vec<NodeId> {
        self.lock().replica.readable_from(offset).collect()
    }

    /// Checks that this node is the leader in the client's leader epoch.
    pub fn check_epoch(&self, epoch: LeaderEpoch) -> Result<(), Refusal> {
        self.lock().check(epoch)
    }

    /// Returns the latest offset for the given isolation level.
    pub fn latest(&self, epoch: LeaderEpoch, isolation: Isolation) -> Result<FoundOffset, Refusal> {
        let state = self.lock();
        state.check(epoch)?;
        state.check_available(isolation)?;
        let (_, leader_epoch) = state.replica.leader();
        Ok(FoundOffset { timestamp: Timestamp::NONE, offset: state.bound(isolation).0, epoch: Some(leader_epoch) })
    }

    /// Returns the log start offset.
    pub fn earliest(&self, epoch: LeaderEpoch) -> Result<FoundOffset, Refusal> {
        let state = self.lock();
        state.check(epoch)?;
        let start = state.log.log_start();
        let first = state.log.epochs().entries().first();
        let epoch = first.filter(|entry| entry.start <= start).and_then(|_| state.log.epochs().epoch_of(start));
        Ok(FoundOffset { timestamp: Timestamp::NONE, offset: start.0, epoch })
    }

    /// Returns the record with the largest timestamp, if it is visible.
    pub fn at_max_timestamp(&self, epoch: LeaderEpoch, isolation: Isolation) -> Result<Option<FoundOffset>, Refusal> {
        let mut state = self.lock();
        state.check(epoch)?;
        let found = state.log.max_timestamp().map_err(read_refusal)?;
        readable(&state, isolation, found)
    }

    /// Returns the first record at or after `time`, if it is visible.
    pub fn at_or_after(
        &self,
        time: Timestamp,
        epoch: LeaderEpoch,
        isolation: Isolation,
    ) -> Result<Option<FoundOffset>, Refusal> {
        let mut state = self.lock();
        state.check(epoch)?;
        let found = state.log.offset_for_time(time).map_err(read_refusal)?;
        readable(&state, isolation, found)
    }

    /// Returns the largest epoch that is at most `asked`, and its end offset.
    pub fn epoch_end(
        &self,
        believed: LeaderEpoch,
        asked: LeaderEpoch,
    ) -> Result<Option<(LeaderEpoch, Offset)>, Refusal> {
        let state = self.lock();
        state.check(believed)?;
        Ok(state.log.epochs().end_of(asked, state.log.log_end()))
    }
}

/// Returns where the reader's log diverges from this one, based on its last fetched epoch (KIP-595).
fn diverging(state: &State, request: &ReadRequest) -> Result<Option<(LeaderEpoch, Offset)>, Refusal> {
    let asked = request.last_fetched_epoch;
    match state.log.epochs().end_of(asked, state.log.log_end()) {
        Some((epoch, end)) if epoch < asked || end < request.offset => Ok(Some((epoch, end))),
        Some(_) => Ok(None),
        None => {
            let why = format!("this log knows nothing of epoch {asked}, which the reader's last record is of");
            Err(Refusal::new(ErrorCode::OffsetOutOfRange, why))
        }
    }
}

fn readable(
    state: &State,
    isolation: Isolation,
    found: Option<partition_log::FoundTimestamp>,
) -> Result<Option<FoundOffset>, Refusal> {
    match found.filter(|found| found.offset < state.bound(isolation)) {
        Some(found) => Ok(Some(FoundOffset {
            timestamp: found.timestamp,
            offset: found.offset.0,
            epoch: Some(found.epoch).filter(|epoch| epoch.0 >= 0),
        })),
        None => state.check_available(isolation).map(|()| None),
    }
}
