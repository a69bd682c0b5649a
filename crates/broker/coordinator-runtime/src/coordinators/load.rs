//! Rebuilds a coordinator shard's state by replaying the log of its internal topic partition.

use super::CoordinatorStateMachine;
use crate::error::InternalTopicError;
use coordinator_core::{RecordOrigin, Shard, TransactionOutcome};
use partition::partition::Partition;
use record::control::{ControlType, EndTxnMarker};
use record::{BatchView, Batches, CompressionScratch};
use std::ops::ControlFlow;
use types::{ErrorCode, Offset};

/// The number of bytes per log read.
const READ_BYTES: usize = 1 << 20;
/// The maximum size of a coordinator record.
const RECORD_BYTES_MAX: usize = 64 << 20;

/// A reason why a replay has failed that the node removes by itself.
#[derive(Clone, Copy, Debug)]
pub(super) enum TemporaryFailure {
    /// The batch at this offset must be repaired.
    CorruptBatch(Offset),
    /// The log is being reopened from disk.
    LogSuspended,
}

/// Replays the entire log and returns the log end offset. If it fails for a temporary reason, sets `failure`.
pub(super) fn replay<M: CoordinatorStateMachine>(
    partition: &Partition,
    shard: &mut Shard<M>,
    failure: &mut Option<TemporaryFailure>,
) -> Result<Offset, InternalTopicError> {
    let end = partition.log_end();
    let mut at = partition.log_start_offset();
    let mut scratch = CompressionScratch::default();
    while at < end {
        let bytes = partition
            .read_internal(at, READ_BYTES)
            .map_err(|api_error| {
                *failure = match api_error.code {
                    ErrorCode::CorruptMessage => Some(TemporaryFailure::CorruptBatch(at)),
                    ErrorCode::NotLeaderOrFollower => Some(TemporaryFailure::LogSuspended),
                    _ => None,
                };
                api_error.to_string()
            })?;
        // The read can be empty before the log end offset if compaction has removed the last records.
        if bytes.is_empty() {
            break;
        }
        let before = at;
        // The last batch of a read may be partial; the next iteration reads it in full.
        for batch in Batches::new(&bytes).map_while(Result::ok) {
            batch.verify_crc().map_err(|error| {
                *failure = Some(TemporaryFailure::CorruptBatch(at));
                format!("at offset {at}: {error}")
            })?;
            if batch.header.last_offset() >= at {
                replay_batch(&batch, &mut scratch, shard)
                    .map_err(|error| format!("at offset {at}: {error}"))?;
            }
            at = batch.header.next_offset();
        }
        if at == before {
            *failure = Some(TemporaryFailure::CorruptBatch(at));
            return Err(format!("no complete batch at offset {at}").into());
        }
    }
    Ok(end)
}

fn replay_batch<M: CoordinatorStateMachine>(
    batch: &BatchView<'_>,
    scratch: &mut CompressionScratch,
    shard: &mut Shard<M>,
) -> Result<(), InternalTopicError> {
    let header = &batch.header;
    let mut first_error = None;
    let is_control = header.is_control();
    let transaction = header
        .is_transactional()
        .then_some((header.producer_id, header.producer_epoch));
    batch
        .for_each_record(scratch, RECORD_BYTES_MAX, |record| {
            let key = record.key.unwrap_or_default();
            if is_control {
                let outcome = match ControlType::from_key(key) {
                    Some(ControlType::Commit) => TransactionOutcome::Commit,
                    Some(ControlType::Abort) => TransactionOutcome::Abort,
                    _ => return ControlFlow::Continue(()),
                };
                if EndTxnMarker::decode(record.value.unwrap_or_default()).is_some() {
                    shard.load_transaction_end(header.producer_id, outcome);
                }
                return ControlFlow::Continue(());
            }
            match M::decode(key, record.value) {
                Ok(Some(decoded)) => shard.replay_record(
                    &decoded,
                    RecordOrigin::Replayed {
                        offset: record.offset,
                        transaction,
                    },
                ),
                Ok(None) => {}
                Err(reason) => {
                    first_error = Some(format!(
                        "invalid record at offset {}: {reason}",
                        record.offset
                    ));
                    return ControlFlow::Break(());
                }
            }
            ControlFlow::Continue(())
        })
        .map_err(|error| error.to_string())?;
    first_error.map_or(Ok(()), |error| Err(error.into()))
}
