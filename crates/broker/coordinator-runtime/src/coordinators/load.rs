//! Rebuilds a coordinator shard's state by replaying the log of its internal topic partition.

use super::state_machine::CoordinatorStateMachine;
use crate::error::InternalTopicError;
use coordinator_core::{RecordOrigin, Shard, TransactionOutcome};
use partition::partition::Partition;
use record::control::{ControlType, EndTxnMarker};
use record::{BatchHeader, BatchView, Batches, CompressionScratch, RecordView};
use std::ops::ControlFlow;
use types::{ApiError, ErrorCode, Offset};

/// The number of bytes per log read.
const READ_BYTES: usize = 1 << 20;
/// The maximum size of a coordinator record.
const RECORD_BYTES_MAX: usize = 64 << 20;

/// The reason why a replay has failed.
#[derive(Debug)]
pub(super) enum ReplayError {
    /// The batch at `offset` must be repaired, which the node does by itself.
    CorruptBatch { offset: Offset, reason: String },
    /// The log is being reopened from disk.
    LogSuspended,
    /// Another attempt would fail too.
    Permanent(InternalTopicError),
}

impl ReplayError {
    /// Classifies the error of a log read at `offset`.
    fn from_read(error: &ApiError, offset: Offset) -> Self {
        match error.code {
            ErrorCode::CorruptMessage => Self::CorruptBatch {
                offset,
                reason: error.to_string(),
            },
            ErrorCode::NotLeaderOrFollower => Self::LogSuspended,
            _ => Self::Permanent(error.to_string().into()),
        }
    }
}

/// Replays the entire log and returns the log end offset.
pub(super) fn replay<M: CoordinatorStateMachine>(
    partition: &Partition,
    shard: &mut Shard<M>,
) -> Result<Offset, ReplayError> {
    let log_end = partition.log_end();
    let mut offset = partition.log_start_offset();
    let mut scratch = CompressionScratch::default();

    while offset < log_end {
        let bytes = partition
            .read_internal(offset, READ_BYTES)
            .map_err(|error| ReplayError::from_read(&error, offset))?;
        // The read can be empty before the log end offset if compaction has removed the last records.
        if bytes.is_empty() {
            break;
        }

        let next_offset = replay_batches(&bytes, offset, &mut scratch, shard)?;
        // The log has more bytes but they do not parse. Reading them again would loop forever.
        if next_offset == offset {
            let reason = format!("no complete batch at offset {offset}");
            return Err(ReplayError::CorruptBatch { offset, reason });
        }
        offset = next_offset;
    }

    Ok(log_end)
}

/// Replays the complete batches in `bytes`, which were read at `offset`. Returns the offset that follows them.
fn replay_batches<M: CoordinatorStateMachine>(
    bytes: &[u8],
    mut offset: Offset,
    scratch: &mut CompressionScratch,
    shard: &mut Shard<M>,
) -> Result<Offset, ReplayError> {
    // The last batch of a read may be partial; the next read has it in full.
    for batch in Batches::new(bytes).map_while(Result::ok) {
        if let Err(error) = batch.verify_crc() {
            let reason = format!("at offset {offset}: {error}");
            return Err(ReplayError::CorruptBatch { offset, reason });
        }

        if batch.header.last_offset() >= offset {
            replay_batch(&batch, scratch, shard).map_err(|error| {
                ReplayError::Permanent(format!("at offset {offset}: {error}").into())
            })?;
        }
        offset = batch.header.next_offset();
    }

    Ok(offset)
}

/// Replays the records of a batch, and stops at the first one that cannot be decoded.
fn replay_batch<M: CoordinatorStateMachine>(
    batch: &BatchView<'_>,
    scratch: &mut CompressionScratch,
    shard: &mut Shard<M>,
) -> Result<(), InternalTopicError> {
    let header = &batch.header;
    let mut result = Ok(());

    let visited = batch.for_each_record(scratch, RECORD_BYTES_MAX, |record| {
        if header.is_control() {
            replay_control_record(header, record, shard);
        } else if let Err(error) = replay_data_record(header, record, shard) {
            result = Err(error);
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    });

    visited.map_err(|error| error.to_string())?;
    result
}

/// Ends the batch's transaction if `record` is a valid commit or abort marker. Ignores other control records.
fn replay_control_record<M: CoordinatorStateMachine>(
    header: &BatchHeader,
    record: &RecordView<'_>,
    shard: &mut Shard<M>,
) {
    let outcome = match ControlType::from_key(record.key.unwrap_or_default()) {
        Some(ControlType::Commit) => TransactionOutcome::Commit,
        Some(ControlType::Abort) => TransactionOutcome::Abort,
        _ => return,
    };

    if EndTxnMarker::decode(record.value.unwrap_or_default()).is_some() {
        shard.load_transaction_end(header.producer_id, outcome);
    }
}

/// Decodes a record and applies it. Ignores a record that belongs to another state machine.
fn replay_data_record<M: CoordinatorStateMachine>(
    header: &BatchHeader,
    record: &RecordView<'_>,
    shard: &mut Shard<M>,
) -> Result<(), InternalTopicError> {
    let offset = record.offset;
    let decoded = M::decode(record.key.unwrap_or_default(), record.value)
        .map_err(|reason| format!("invalid record at offset {offset}: {reason}"))?;
    let Some(decoded) = decoded else {
        return Ok(());
    };

    let transaction = if header.is_transactional() {
        Some((header.producer_id, header.producer_epoch))
    } else {
        None
    };
    shard.replay_record(
        &decoded,
        RecordOrigin::Replayed {
            offset,
            transaction,
        },
    );
    Ok(())
}
