//! Counts the unconsumed records of groups in a partition that this node leads.

use consumer_lag::{LagRequest, LagResponse, ReadableRecordScanner, ReadableRecords};
use partition::partition::{Isolation, Partition, ReadRequest};
use std::sync::Arc;
use types::{ApiError, LeaderEpoch, Offset};

/// Limits on how much of the log is read to compute one group's lag.
#[derive(Clone, Copy, Debug)]
struct LagScanBudget {
    /// The maximum number of file reads.
    max_reads: usize,
    /// The size of each read in bytes.
    bytes: usize,
    /// The size in bytes of the next read after a large batch. A small read is enough, because the next batch is likely
    /// to be large too and only its header is needed.
    bytes_after_large_batch: usize,
}

/// The log scan budget for per-minute lag samples and metrics scrapes. These need only batch headers, so the reads are
/// small.
const SAMPLING_SCAN_BUDGET: LagScanBudget = LagScanBudget {
    max_reads: 16,
    bytes: 8 << 10,
    bytes_after_large_batch: 1 << 10,
};
/// The log scan budget for describing a single group. The reads are large enough to cover complete batches, which gives
/// exact record timestamps.
const DESCRIBE_SCAN_BUDGET: LagScanBudget = LagScanBudget {
    max_reads: 64,
    bytes: 64 << 10,
    bytes_after_large_batch: 64 << 10,
};
/// Offset ranges up to this size are always scanned, even if the log appears to have no gaps. The log may still contain
/// transaction markers from producers whose state has expired.
const ALWAYS_SCAN_MAX_RANGE: i64 = 10_000;
/// The maximum length in bytes of the log range that one read covers. A batch counts with its full size even if only
/// its header is read.
const MAX_SCANNED_BYTES: usize = 64 << 20;
/// The maximum number of offsets in a lag scan for which aborted transactions are still looked up. The limit is needed
/// because the lookup time grows with the offset range.
const MAX_ABORTED_TXN_LOOKUP_RANGE: i64 = 100_000;

/// Handles a consumer lag query for this partition. The query is sent by a group coordinator.
///
/// # Errors
/// Fails if another node is the leader.
pub fn handle_lag_query(
    partition: &Arc<Partition>,
    question: &LagRequest,
) -> Result<LagResponse, ApiError> {
    let log = partition.readable_range()?;
    let budget = if question.needs_exact_timestamp {
        DESCRIBE_SCAN_BUDGET
    } else {
        SAMPLING_SCAN_BUDGET
    };
    let readable = question.offsets.iter().map(|offset| {
        let from = consumer_lag::count::next_read_offset(Some(*offset), &log);
        if from >= log.stable_end {
            ReadableRecords::default()
        } else {
            scan_records(partition, from, log.stable_end, budget)
        }
    });
    Ok(LagResponse {
        log,
        readable_records: readable.collect(),
    })
}

/// Counts the records from offset `from` to `end` by scanning their batches. `budget` limits how much of the log is
/// read. For any part of the range that cannot be read, each offset is counted as one record.
fn scan_records(
    partition: &Arc<Partition>,
    from: i64,
    end: i64,
    budget: LagScanBudget,
) -> ReadableRecords {
    let mut walk = ReadableRecordScanner::new(from, end);
    // If the log has no gaps, the record count follows from the offsets. A single read is then enough, to get the first
    // record's timestamp.
    let is_plain = end - from > ALWAYS_SCAN_MAX_RANGE && !partition.may_have_offset_gaps();
    let (mut reads, mut bytes) = (
        if is_plain { 1 } else { budget.max_reads },
        vec![0; budget.bytes],
    );
    let with_aborted = end - from <= MAX_ABORTED_TXN_LOOKUP_RANGE;
    while reads > 0 && !walk.is_done() {
        let request = ReadRequest {
            offset: Offset(walk.next_offset()),
            bytes_max: MAX_SCANNED_BYTES,
            min_one_batch: true,
            isolation: if with_aborted {
                Isolation::ReadCommitted
            } else {
                Isolation::ReadUncommitted
            },
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            follower: None,
            leader_only: true,
        };
        // Stop scanning if the read fails. The log may have changed since the scan began, its disk may have failed, or
        // the records may be in tiered storage.
        let Ok(read) = partition.read(&request) else {
            break;
        };
        let Some(slice) = read.slice else { break };
        let aborted = read.aborted.unwrap_or_default();
        walk.add_aborted(
            aborted
                .iter()
                .map(|entry| (entry.producer_id.0, entry.first_offset.0)),
        );
        let (mut at, mut next_bytes) = (0, budget.bytes);
        while at < slice.len && reads > 0 && !walk.is_done() {
            reads -= 1;
            let read_len = next_bytes.min(slice.len - at);
            let Ok(got) = slice
                .file
                .read_at(&mut bytes[..read_len], slice.position + at as u64)
            else {
                return finish_scan(partition, walk);
            };
            let passed = walk.scan_batches(&bytes[..got]);
            if passed == 0 {
                return finish_scan(partition, walk);
            }
            at += passed;
            let was_large = passed > got + budget.bytes / 2;
            next_bytes = if was_large {
                budget.bytes_after_large_batch
            } else {
                budget.bytes
            };
        }
    }
    finish_scan(partition, walk)
}

fn finish_scan(partition: &Partition, walk: ReadableRecordScanner) -> ReadableRecords {
    let may_have_gaps = !walk.is_done() && partition.may_have_offset_gaps();
    walk.finish(may_have_gaps)
}
