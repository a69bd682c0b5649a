//! Appending to a partition: the checks of a produced batch, and who asks for its commit.

use super::{Event, Partition, Queued, State, offline, wake};
use config::CompressionType;
use coordinator_core::{Outcome, Transaction, TransactionEnd};
use partition_log::{AppendError, Appended, Log, NewTransaction, ProducerRefusal};
use record::control::{ControlRecord, EndTxnMarker, end_txn_batch};
use record::{Codec, Compression, DECOMPRESSED_BATCH_BYTES_MAX, ProducePolicy, TimestampType, ValidBatch};
use std::sync::Arc;
use types::{Awaited, ErrorCode, LeaderEpoch, Offset, Refusal, Timestamp};

/// Says where the commit of records appended with acks=all is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Asks {
    /// The append itself.
    Append,
    /// Its caller, when it has appended everything that it has: see [`super::CommitGroup`].
    Caller,
    /// As [`Asks::Caller`], and the caller also asks for the write of records with acks=1: see
    /// [`Partition::write_out`].
    CallerWhoWrites,
}

/// A batch that was appended.
#[derive(Clone, Copy, Debug)]
pub struct Written {
    /// Its place in the log.
    pub appended: Appended,
    /// The records whose commit confirms it to a producer with acks=all; `None` when they are committed.
    pub awaited: Option<Awaited>,
    /// Records before it are not committed yet.
    pub is_queued: bool,
    /// The log's last batches are not in its file yet.
    pub is_buffered: bool,
}

impl Written {
    fn new(appended: Appended, epoch: LeaderEpoch, state: &State) -> Written {
        let (high_watermark, is_buffered) = (state.replica.high_watermark(), state.log.has_buffered());
        let awaited = Awaited { end: appended.last_offset.plus(1), epoch };
        let is_queued = appended.first_offset > high_watermark;
        Written { appended, awaited: (awaited.end > high_watermark).then_some(awaited), is_queued, is_buffered }
    }
}

impl Partition {
    /// The rules that a produced batch is checked against.
    pub fn produce_policy(&self, now: Timestamp) -> ProducePolicy {
        let config = self.config.load();
        ProducePolicy {
            batch_bytes_max: config.message_bytes_max,
            decompressed_bytes_max: config.decompressed_bytes_max,
            decompressed_total_max: DECOMPRESSED_BATCH_BYTES_MAX,
            timestamp_type: if config.log_append_time {
                TimestampType::LogAppendTime
            } else {
                TimestampType::CreateTime
            },
            timestamp_before_ms_max: config.timestamp_before_ms_max,
            timestamp_after_ms_max: config.timestamp_after_ms_max,
            compacted: config.compact,
            compression: compression(&config.compression),
            now,
        }
    }

    /// The most that one record of a compressed batch may take when decompressed, in bytes.
    pub fn decompressed_bytes_max(&self) -> usize {
        self.config.load().decompressed_bytes_max
    }

    /// Whether keys and values have to name schemas here.
    pub fn wants_schemas(&self) -> (bool, bool) {
        let config = self.config.load();
        (config.keys_have_schemas, config.values_have_schemas)
    }

    /// Whether the coordinator of a transaction has to be asked before it may write here; `None` when it has written
    /// before. Clients of KIP-890 give each transaction `own_epoch`.
    ///
    /// # Errors
    /// When another node leads, and INVALID_PRODUCER_EPOCH when the producer was fenced.
    pub fn new_transaction(
        &self,
        (id, epoch): Transaction,
        own_epoch: bool,
    ) -> Result<Option<NewTransaction>, Refusal> {
        let state = self.lock();
        state.check(LeaderEpoch::NONE)?;
        Ok(state.log.producers().new_transaction(id, epoch, own_epoch)?)
    }

    /// As [`Partition::new_transaction`], when the coordinator has agreed to `new` before.
    ///
    /// # Errors
    /// INVALID_TXN_STATE when the transaction has ended since.
    pub fn admit_transaction(&self, (id, epoch): Transaction, new: Option<NewTransaction>) -> Result<(), Refusal> {
        let state = self.lock();
        state.check(LeaderEpoch::NONE)?;
        Ok(state.log.producers().admit(id, epoch, new)?)
    }

    /// Whether a marker of a coordinator's shard has to be written; see [`Partition::append_marker`].
    ///
    /// # Errors
    /// As there.
    pub fn needs_marker(&self, end: TransactionEnd, raised: bool) -> Result<bool, Refusal> {
        let (id, epoch) = end.transaction;
        let state = self.lock();
        Ok(state.log.producers().check_marker(id, epoch, end.coordinator_epoch, raised)?)
    }

    /// Appends a producer's validated batch, unless the disk is nearly full. With acks=all nothing is committed before
    /// the caller waits for it: [`Partition::wait_committed`]. The first batch of a transaction needs a `new` that its
    /// coordinator has agreed to.
    pub fn append_produced(
        self: &Arc<Self>,
        batch: &ValidBatch<'_>,
        acks: i16,
        new: Option<NewTransaction>,
        now: Timestamp,
    ) -> Result<Written, Refusal> {
        self.append_for_producer(batch, acks, Asks::Caller, new, now)
    }

    /// As [`Partition::append_produced`] with acks=all, and requests the commit itself.
    pub fn append_and_commit(self: &Arc<Self>, batch: &ValidBatch<'_>, now: Timestamp) -> Result<Written, Refusal> {
        self.append_for_producer(batch, -1, Asks::Append, None, now)
    }

    /// As [`Partition::append_produced`] with acks=1, of a batch that more are about to follow. When it
    /// [`Written::is_buffered`], it must not be confirmed before [`Partition::write_out`].
    pub fn append_followed(
        self: &Arc<Self>,
        batch: &ValidBatch<'_>,
        new: Option<NewTransaction>,
        now: Timestamp,
    ) -> Result<Written, Refusal> {
        self.append_for_producer(batch, 1, Asks::CallerWhoWrites, new, now)
    }

    /// Writes the buffered batches to the log's file.
    ///
    /// # Errors
    /// KAFKA_STORAGE_ERROR when this write or an earlier one has failed; the log dir goes offline then. Also when the
    /// partition was removed with its buffer.
    pub fn write_out(&self) -> Result<(), Refusal> {
        let mut state = self.lock();
        state.check_exists()?;
        let written = match state.log.offline() {
            Some(error) => Err(error.clone()),
            None => state.log.write_out(),
        };
        drop(state);
        written.map_err(|error| {
            self.home.load().committer.break_with(&error);
            offline(&error)
        })
    }

    fn append_for_producer(
        self: &Arc<Self>,
        batch: &ValidBatch<'_>,
        acks: i16,
        asks: Asks,
        new: Option<NewTransaction>,
        now: Timestamp,
    ) -> Result<Written, Refusal> {
        self.home.load().room.take(batch.header().size)?;
        let check = |log: &Log| match batch.header().is_transactional() {
            true => log.producers().check_transaction(batch.header(), new),
            false => Ok(()),
        };
        self.append(batch, acks, asks, check, now)
    }

    /// Ends a transaction here. `None` when the log says so already; else the records that have to be committed.
    ///
    /// # Errors
    /// As for a producer with acks=all, and when the marker is of an older producer or coordinator.
    pub fn append_marker(
        self: &Arc<Self>,
        end: TransactionEnd,
        raised: bool,
        now: Timestamp,
    ) -> Result<Option<Awaited>, Refusal> {
        let TransactionEnd { transaction: (id, epoch), coordinator_epoch, .. } = end;
        let bytes = end_batch(end, now);
        let mut is_repeated = false;
        let check = |log: &Log| {
            is_repeated = !log.producers().check_marker(id, epoch, coordinator_epoch, raised)?;
            if is_repeated { Err(ProducerRefusal::NoTransaction { id }) } else { Ok(()) }
        };
        match self.append(&internal(&bytes)?, -1, Asks::Caller, check, now) {
            Ok(written) => Ok(written.awaited),
            Err(_) if is_repeated => Ok(self.uncommitted_end()),
            Err(refusal) => Err(refusal),
        }
    }

    /// The end of the log, while not all of it is committed.
    fn uncommitted_end(&self) -> Option<Awaited> {
        let state = self.lock();
        let awaited = Awaited { end: state.log.log_end(), epoch: state.replica.leader().1 };
        (awaited.end > state.replica.high_watermark()).then_some(awaited)
    }

    /// Appends a validated batch, unless `check` refuses.
    pub(super) fn append(
        self: &Arc<Self>,
        batch: &ValidBatch<'_>,
        acks: i16,
        asks: Asks,
        check: impl FnOnce(&Log) -> Result<(), ProducerRefusal>,
        now: Timestamp,
    ) -> Result<Written, Refusal> {
        let config = self.config.load();
        let mut state = self.lock();
        state.check(LeaderEpoch::NONE)?;
        check(&state.log)?;
        if acks == -1 {
            state.replica.check_in_sync()?;
        }
        if batch.size() as u64 > config.segment_bytes {
            let why = format!("batch size of {} bytes exceeds segment.bytes ({})", batch.size(), config.segment_bytes);
            return Err(Refusal::new(ErrorCode::RecordListTooLarge, why));
        }
        let (_, epoch) = state.replica.leader();
        // Under `pagecache` a record counts as soon as it is appended, so it has to be in the file by then.
        let appended = match (acks == -1 || asks == Asks::CallerWhoWrites) && state.replica.is_fsync() {
            true => state.log.append_buffered(now, batch, epoch),
            false => state.log.append(now, batch, epoch),
        };
        let appended = match appended {
            Ok(appended) => appended,
            Err(error) => {
                drop(state);
                if let AppendError::Offline(error) = &error {
                    self.home.load().committer.break_with(error);
                }
                return Err(append_refusal(error));
            }
        };
        if appended.duplicate {
            let epoch = state.log.epochs().epoch_of(appended.last_offset).unwrap_or(epoch);
            return Ok(Written::new(appended, epoch, &state));
        }
        let end = state.log.log_end();
        // An observer of the partition looks at its high watermark after an append of its own.
        let mut woken = if state.replica.on_appended(end) { state.woken() } else { Vec::new() };
        if !state.is_gathering() {
            woken.extend(state.followers());
        }
        let written = Written::new(appended, epoch, &state);
        let has_reader = state.readers.iter().any(|(_, event)| *event == Event::Visible);
        let is_waited_for = acks == -1 || !state.commits.is_empty() || has_reader;
        let enqueue = match asks {
            Asks::Caller if acks == -1 => Queued::No,
            _ => state.queue(if is_waited_for { Queued::Now } else { Queued::Later }),
        };
        drop(state);
        self.enqueue(enqueue);
        wake(woken);
        Ok(written)
    }

    /// Appends a batch of the node's own and returns the new end of the log. Refused as a producer's with acks=all.
    pub fn append_internal(self: &Arc<Self>, bytes: &[u8], now: Timestamp) -> Result<Offset, Refusal> {
        let written = self.append(&internal(bytes)?, -1, Asks::Append, |_| Ok(()), now)?;
        Ok(written.appended.last_offset.plus(1))
    }
}

fn internal(bytes: &[u8]) -> Result<ValidBatch<'_>, Refusal> {
    ValidBatch::internal(bytes).map_err(|error| {
        Refusal::new(ErrorCode::UnknownServerError, format!("invalid batch from the node's own writer: {error}"))
    })
}

/// The batch that ends a transaction.
pub fn end_batch(end: TransactionEnd, now: Timestamp) -> Vec<u8> {
    let marker = EndTxnMarker { coordinator_epoch: end.coordinator_epoch };
    let record = match end.outcome {
        Outcome::Commit => ControlRecord::Commit(marker),
        Outcome::Abort => ControlRecord::Abort(marker),
    };
    let (id, epoch) = end.transaction;
    end_txn_batch(id, epoch, now, &record)
}

pub(super) fn append_refusal(error: AppendError) -> Refusal {
    match error {
        AppendError::Offline(error) => offline(&error),
        AppendError::Producer(refusal) => refusal.into(),
        // R32: a retry must not be told UNKNOWN_SERVER_ERROR, upon which clients begin their sequences anew.
        damaged @ AppendError::Damaged(_) => Refusal::new(ErrorCode::KafkaStorageError, damaged.to_string()),
        other => Refusal::new(ErrorCode::UnknownServerError, other.to_string()),
    }
}

fn compression(kind: &CompressionType) -> Option<Compression> {
    match kind {
        CompressionType::Producer => None,
        CompressionType::Codec { name, level } => {
            Codec::from_name(name).map(|codec| Compression { codec, level: *level })
        }
    }
}
