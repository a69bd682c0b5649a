//! Reading: batches by offset, offsets by time, ends of epochs.

use super::{Event, Isolation, Moved, Partition, State, offline};
use partition_log::{ReadError, Slice, TxnEntry};
use remote_storage::Records;
use replication::Follower;
use std::sync::Arc;
use types::{Awaited, ErrorCode, LeaderEpoch, Monotonic, NodeId, Offset, Refusal, Timestamp, TopicPartition, Uuid};

/// A fetch's question to one partition.
#[derive(Clone, Copy, Debug)]
pub struct ReadRequest {
    /// The first offset to read.
    pub offset: Offset,
    /// The maximum number of bytes to return.
    pub bytes_max: usize,
    /// The first batch comes whole, whatever its size (KIP-74).
    pub at_least_one: bool,
    /// The offset that bounds the read: log end, high watermark or last stable offset.
    pub isolation: Isolation,
    /// The leader epoch that the reader knows (KIP-320).
    pub current_leader_epoch: LeaderEpoch,
    /// The epoch of the reader's last batch, to detect divergence (KIP-595).
    pub last_fetched_epoch: LeaderEpoch,
    /// The follower that asks, when, and where its log starts; `None` for a consumer.
    pub follower: Option<(Follower, Monotonic, Offset)>,
    /// Only the leader answers. Consumers that know of KIP-392 read from any replica.
    pub from_leader: bool,
}

/// The partition's answer to a fetch.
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
    /// The records that are asked for are in tiered storage only: they have to be fetched from there.
    pub is_tiered: bool,
    /// Records that were fetched from there.
    pub fetched: Option<Records>,
    /// The offset is that of a record that was written and is not on disk yet, so that it cannot be shown.
    pub awaits_sync: bool,
    /// The aborted transactions in that range, for `read_committed` readers.
    pub aborted: Option<Vec<TxnEntry>>,
    /// Where the reader's log departs from this one: an epoch and its end.
    pub diverging: Option<(LeaderEpoch, Offset)>,
    /// The follower that asks has what it needs to be in sync, and is not.
    pub may_join: bool,
    /// A replica that the consumer should read from instead.
    pub nearer: Option<NodeId>,
}

impl ReadOutcome {
    /// Bytes of batches.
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

    /// Whether the partition serves a client that knows it in this epoch. A failed log dir comes first, as in Kafka: it
    /// is why the partition has lost its leader.
    pub(super) fn check(&self, epoch: LeaderEpoch) -> Result<(), Refusal> {
        self.check_exists()?;
        match self.log.offline() {
            Some(error) => Err(offline(error)),
            None => self.replica.check(epoch),
        }?;
        if self.awaits_tiers() {
            let why = "the partition's disk is empty, and it is not known yet what tiered storage holds";
            // Java's consumers end upon LEADER_NOT_AVAILABLE, and ask again after this.
            return Err(Refusal::new(ErrorCode::KafkaStorageError, why));
        }
        Ok(())
    }

    /// As [`State::check`], where it does not matter who leads. A replica that nobody leads serves nothing: what it has
    /// may be of no log any more.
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

    /// A follower asks from `offset` on, so that it has all before.
    fn fetched_by(&mut self, (follower, now, start): (Follower, Monotonic, Offset), offset: Offset) -> Moved {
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

    /// OFFSET_NOT_AVAILABLE until the leader's own epoch is committed (R45).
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

/// A place in the log; `None` when no record matches.
#[derive(Clone, Copy, Debug)]
pub struct FoundOffset {
    /// The record's timestamp.
    pub timestamp: Timestamp,
    /// The record's offset.
    pub offset: i64,
    /// The leader epoch at that offset.
    pub epoch: Option<LeaderEpoch>,
}

/// The state of one partition as its node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionView {
    /// Topic and index.
    pub partition: TopicPartition,
    /// The topic's id.
    pub topic_id: Uuid,
    /// The first offset that can be read.
    pub log_start: Offset,
    /// The end of what readers of transactions see.
    pub last_stable: Offset,
    /// The end of what readers see.
    pub high_watermark: Offset,
    /// The leader epoch of the record before the high watermark; `None` when that is deleted.
    pub committed_epoch: Option<LeaderEpoch>,
    /// The offset that the next record gets.
    pub log_end: Offset,
    /// Up to where the log is on disk.
    pub recovery_point: Offset,
    /// Whether its log dir has failed.
    pub is_offline: bool,
    /// Whether this node leads it.
    pub leads: bool,
    /// The newest epoch of a leader that this node knows.
    pub leader_epoch: LeaderEpoch,
    /// The newest change of its leader or ISR that this node knows.
    pub partition_epoch: i32,
    /// The end of the records that a commit has made durable.
    pub durable_end: Offset,
    /// See [`replication::Replica::maximal_isr`].
    pub maximal_isr: Vec<NodeId>,
}

impl Partition {
    /// Its offsets, as an onlooker sees them.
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

    /// The high watermark while `epoch` is the leader's. In a later epoch other records may have the same offsets.
    pub fn high_watermark_in(&self, epoch: LeaderEpoch) -> Option<Offset> {
        let state = self.lock();
        (state.replica.leader().1 == epoch).then(|| state.replica.high_watermark())
    }

    /// The offsets between which groups read.
    ///
    /// # Errors
    /// When another node leads.
    pub fn readable_range(&self) -> Result<consumer_lag::Log, Refusal> {
        let state = self.lock();
        state.check(LeaderEpoch::NONE)?;
        let (start, stable_end) = (state.log.log_start().0, state.last_stable_offset().0);
        Ok(consumer_lag::Log { start, stable_end, end: state.replica.high_watermark().0 })
    }

    /// Whether offsets may hold nothing to read: markers and aborted records, or what compaction has left out.
    pub fn may_have_gaps(&self) -> bool {
        self.config.load().compact || self.lock().log.producers().has_transactions()
    }

    /// The batches that a fetch may see.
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
        // R06: the offset shows a follower's progress only if its log is a prefix of this one.
        let is_prefix = diverging.is_none() && request.offset <= state.log.log_end();
        let waited = state.commits.len();
        let moved = match request.follower.filter(|_| is_prefix) {
            Some(follower) => state.fetched_by(follower, request.offset),
            None => Moved::default(),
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

    /// The end of the log while records before it still have to be synced; `None` when all that the topic's durability
    /// asks for is on disk.
    pub fn unsynced_end(&self) -> Option<Awaited> {
        let state = self.lock();
        let (_, epoch) = state.replica.leader();
        state.replica.awaits_sync().then(|| Awaited { end: state.log.log_end(), epoch })
    }

    /// Bytes from the batch that holds `from` on, for the node itself; the last batch may be cut off.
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

    /// The replicas in sync that have the record at `offset`, beside this leader.
    pub fn readable_from(&self, offset: Offset) -> Vec<NodeId> {
        self.lock().replica.readable_from(offset).collect()
    }

    /// Checks that this node leads in the epoch that the client believes in.
    pub fn check_epoch(&self, epoch: LeaderEpoch) -> Result<(), Refusal> {
        self.lock().check(epoch)
    }

    /// The end of what can be read.
    pub fn latest(&self, epoch: LeaderEpoch, isolation: Isolation) -> Result<FoundOffset, Refusal> {
        let state = self.lock();
        state.check(epoch)?;
        state.check_available(isolation)?;
        let (_, leader_epoch) = state.replica.leader();
        Ok(FoundOffset { timestamp: Timestamp::NONE, offset: state.bound(isolation).0, epoch: Some(leader_epoch) })
    }

    /// The start of the log.
    pub fn earliest(&self, epoch: LeaderEpoch) -> Result<FoundOffset, Refusal> {
        let state = self.lock();
        state.check(epoch)?;
        let start = state.log.log_start();
        let first = state.log.epochs().entries().first();
        let epoch = first.filter(|entry| entry.start <= start).and_then(|_| state.log.epochs().epoch_of(start));
        Ok(FoundOffset { timestamp: Timestamp::NONE, offset: start.0, epoch })
    }

    /// The record with the largest timestamp, if it can be read.
    pub fn at_max_timestamp(&self, epoch: LeaderEpoch, isolation: Isolation) -> Result<Option<FoundOffset>, Refusal> {
        let mut state = self.lock();
        state.check(epoch)?;
        let found = state.log.max_timestamp().map_err(read_refusal)?;
        readable(&state, isolation, found)
    }

    /// The first record at or after `time`, if it can be read.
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

    /// The largest epoch that is at most `asked`, and where it ended.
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

/// Where the log of a reader that last saw an epoch departs from this one (KIP-595).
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
