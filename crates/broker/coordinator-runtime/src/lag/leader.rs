//! Counts the unconsumed records of groups in a partition that this node leads.

use consumer_lag::{LagRequest, LagResponse, ReadableRecordScanner, ReadableRecords};
use partition::partition::{Isolation, Partition, ReadRequest};
use partition_log::SegmentSlice;
use std::ops::ControlFlow;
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
    request: &LagRequest,
) -> Result<LagResponse, ApiError> {
    let log = partition.readable_range()?;
    let budget = if request.needs_exact_timestamp {
        DESCRIBE_SCAN_BUDGET
    } else {
        SAMPLING_SCAN_BUDGET
    };

    let mut readable_records = Vec::with_capacity(request.offsets.len());
    for offset in &request.offsets {
        let from = consumer_lag::count::next_read_offset(Some(*offset), &log);
        let records = if from >= log.stable_end {
            ReadableRecords::default()
        } else {
            scan_records(partition, from, log.stable_end, budget)
        };
        readable_records.push(records);
    }

    Ok(LagResponse {
        log,
        readable_records,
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
    // If the log has no gaps, the record count follows from the offsets. A single read is then enough, to get the first
    // record's timestamp.
    let is_contiguous = end - from > ALWAYS_SCAN_MAX_RANGE && !partition.may_have_offset_gaps();
    // Only a `read_committed` read looks up aborted transactions, which takes too long for a large range.
    let isolation = if end - from <= MAX_ABORTED_TXN_LOOKUP_RANGE {
        Isolation::ReadCommitted
    } else {
        Isolation::ReadUncommitted
    };
    let mut scan = LogScan {
        scanner: ReadableRecordScanner::new(from, end),
        budget,
        remaining_reads: if is_contiguous { 1 } else { budget.max_reads },
        buffer: vec![0; budget.bytes],
    };

    while scan.can_continue() {
        let Some(slice) = scan.next_slice(partition, isolation) else {
            break;
        };
        let progress = scan.scan_slice(&slice);
        if progress.is_break() {
            break;
        }
    }

    let may_have_gaps = !scan.scanner.is_done() && partition.may_have_offset_gaps();
    scan.scanner.finish(may_have_gaps)
}

/// A scan of a partition's batches, with what is left of its budget.
struct LogScan {
    scanner: ReadableRecordScanner,
    budget: LagScanBudget,
    remaining_reads: usize,
    buffer: Vec<u8>,
}

impl LogScan {
    fn can_continue(&self) -> bool {
        self.remaining_reads > 0 && !self.scanner.is_done()
    }

    /// Locates the next batches in the log, and passes their aborted transactions to the scanner.
    fn next_slice(
        &mut self,
        partition: &Arc<Partition>,
        isolation: Isolation,
    ) -> Option<SegmentSlice> {
        let request = ReadRequest {
            offset: Offset(self.scanner.next_offset()),
            bytes_max: MAX_SCANNED_BYTES,
            min_one_batch: true,
            isolation,
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            follower: None,
            leader_only: true,
        };

        // Stop scanning if the read fails. The log may have changed since the scan began, its disk may have failed, or
        // the records may be in tiered storage.
        let read = partition.read(&request).ok()?;
        let slice = read.slice?;

        let aborted = read.aborted.unwrap_or_default();
        self.scanner.add_aborted(
            aborted
                .iter()
                .map(|entry| (entry.producer_id.0, entry.first_offset.0)),
        );
        Some(slice)
    }

    /// Scans the batches of `slice` while the budget lasts. Breaks if a file read fails or yields no batch.
    fn scan_slice(&mut self, slice: &SegmentSlice) -> ControlFlow<()> {
        let mut scanned_bytes = 0;
        let mut next_read_bytes = self.budget.bytes;

        while scanned_bytes < slice.len && self.can_continue() {
            self.remaining_reads -= 1;
            let buffer = &mut self.buffer[..next_read_bytes.min(slice.len - scanned_bytes)];
            let position = slice.position + scanned_bytes as u64;
            let Ok(read_bytes) = slice.file.read_at(buffer, position) else {
                return ControlFlow::Break(());
            };

            // This exceeds `read_bytes` if only the start of the last batch was read.
            let batch_bytes = self.scanner.scan_batches(&self.buffer[..read_bytes]);
            if batch_bytes == 0 {
                return ControlFlow::Break(());
            }
            scanned_bytes += batch_bytes;

            // After a large batch, the next is likely to be large too, and only its header is needed.
            let was_large_batch = batch_bytes > read_bytes + self.budget.bytes / 2;
            next_read_bytes = if was_large_batch {
                self.budget.bytes_after_large_batch
            } else {
                self.budget.bytes
            };
        }

        ControlFlow::Continue(())
    }
}
