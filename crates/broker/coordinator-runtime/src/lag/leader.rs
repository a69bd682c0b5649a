//! Counts the unconsumed records of groups in a partition that this node leads.

use consumer_lag::{Answer, Question, ReadableRecords, Walk};
use partition::partition::{Isolation, Partition, ReadRequest};
use std::sync::Arc;
use types::{LeaderEpoch, Offset, Refusal};

/// The log scan budget for one group.
#[derive(Clone, Copy, Debug)]
struct LagScanBudget {
    /// The maximum number of file reads.
    reads: usize,
    /// The size of each read in bytes.
    bytes: usize,
    /// Bytes of a read that follows a large batch. The next batch is likely to be large too.
    bytes_after_large: usize,
}

/// The budget for per-minute samples and metrics scrapes. Batch headers are enough, so reads can be short.
const QUICK: LagScanBudget = LagScanBudget { reads: 16, bytes: 8 << 10, bytes_after_large: 1 << 10 };
/// The budget for describing a group. Reading a complete batch gives exact record timestamps.
const EXACT: LagScanBudget = LagScanBudget { reads: 64, bytes: 64 << 10, bytes_after_large: 64 << 10 };
/// A range of up to this many offsets is scanned in any log, because its transactional producers may have expired.
const NEAR: i64 = 10_000;
/// The maximum bytes that one log read covers, including batches skipped by their headers.
const PASSED_BYTES_MAX: usize = 64 << 20;
/// The maximum offset range for which aborted transactions are looked up. The lookup time grows with the range.
const WITH_ABORTED_MAX: i64 = 100_000;

/// Serves a lag query from the coordinator of groups that consume this partition.
///
/// # Errors
/// Fails if another node is the leader.
pub fn answer(partition: &Arc<Partition>, question: &Question) -> Result<Answer, Refusal> {
    let log = partition.readable_range()?;
    let effort = if question.is_exact { EXACT } else { QUICK };
    let readable = question.offsets.iter().map(|offset| {
        let from = consumer_lag::count::begin(Some(*offset), &log);
        if from >= log.stable_end { ReadableRecords::default() } else { look(partition, from, log.stable_end, effort) }
    });
    Ok(Answer { log, readable: readable.collect() })
}

/// Scans the batches between two offsets within the budget. Where the log cannot be read, each offset counts as a
/// record.
fn look(partition: &Arc<Partition>, from: i64, end: i64, effort: LagScanBudget) -> ReadableRecords {
    let mut walk = Walk::new(from, end);
    // If every offset has a record, only the first record's timestamp is needed.
    let is_plain = end - from > NEAR && !partition.may_have_gaps();
    let (mut reads, mut bytes) = (if is_plain { 1 } else { effort.reads }, vec![0; effort.bytes]);
    let with_aborted = end - from <= WITH_ABORTED_MAX;
    while reads > 0 && !walk.is_done() {
        let request = ReadRequest {
            offset: Offset(walk.next()),
            bytes_max: PASSED_BYTES_MAX,
            at_least_one: true,
            isolation: if with_aborted { Isolation::ReadCommitted } else { Isolation::ReadUncommitted },
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            follower: None,
            from_leader: true,
        };
        // The log may have changed since, its disk may have failed, or the records may be in tiered storage.
        let Ok(read) = partition.read(&request) else { break };
        let Some(slice) = read.slice else { break };
        let aborted = read.aborted.unwrap_or_default();
        walk.add_aborted(aborted.iter().map(|entry| (entry.producer_id.0, entry.first_offset.0)));
        let (mut at, mut next_bytes) = (0, effort.bytes);
        while at < slice.len && reads > 0 && !walk.is_done() {
            reads -= 1;
            let wanted = next_bytes.min(slice.len - at);
            let Ok(got) = slice.file.read_at(&mut bytes[..wanted], slice.position + at as u64) else {
                return finish(partition, walk);
            };
            let passed = walk.look(&bytes[..got]);
            if passed == 0 {
                return finish(partition, walk);
            }
            at += passed;
            let was_large = passed > got + effort.bytes / 2;
            next_bytes = if was_large { effort.bytes_after_large } else { effort.bytes };
        }
    }
    finish(partition, walk)
}

fn finish(partition: &Partition, walk: Walk) -> ReadableRecords {
    let may_have_gaps = !walk.is_done() && partition.may_have_gaps();
    walk.finish(may_have_gaps)
}
