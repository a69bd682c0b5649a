//! Counts the records that groups have left in a partition that this node leads.

use consumer_lag::{Answer, Question, Readable, Walk};
use partition::partition::{Isolation, Partition, ReadRequest};
use std::sync::Arc;
use types::{LeaderEpoch, Offset, Refusal};

/// How much of a log is looked at for one group.
#[derive(Clone, Copy, Debug)]
struct Effort {
    /// Reads of the file.
    reads: usize,
    /// Bytes of each.
    bytes: usize,
    /// Bytes of a read that follows a large batch. The next batch is likely to be large too.
    bytes_after_large: usize,
}

/// For what happens each minute, or with each scrape. Headers are enough, so a read may be short.
const QUICK: Effort = Effort { reads: 16, bytes: 8 << 10, bytes_after_large: 1 << 10 };
/// For somebody who looks at a group. A batch that is whole tells the exact time of its records.
const EXACT: Effort = Effort { reads: 64, bytes: 64 << 10, bytes_after_large: 64 << 10 };
/// So many offsets are looked at in any log: its producers of transactions may have been forgotten.
const NEAR: i64 = 10_000;
/// Bytes of the log that one look covers, batches that are passed over by their headers included.
const PASSED_BYTES_MAX: usize = 64 << 20;
/// Of a longer part of the log the aborted transactions are not looked up: that would take as long as the part is long.
const WITH_ABORTED_MAX: i64 = 100_000;

/// Answers the coordinator of groups that read this partition.
///
/// # Errors
/// When another node leads.
pub fn answer(partition: &Arc<Partition>, question: &Question) -> Result<Answer, Refusal> {
    let log = partition.readable_range()?;
    let effort = if question.is_exact { EXACT } else { QUICK };
    let readable = question.offsets.iter().map(|offset| {
        let from = consumer_lag::count::begin(Some(*offset), &log);
        if from >= log.stable_end { Readable::default() } else { look(partition, from, log.stable_end, effort) }
    });
    Ok(Answer { log, readable: readable.collect() })
}

/// Walks over the batches between two offsets as far as the effort allows. Where the log cannot be read, its offsets
/// count.
fn look(partition: &Arc<Partition>, from: i64, end: i64, effort: Effort) -> Readable {
    let mut walk = Walk::new(from, end);
    // Where each offset has a record, only the first one's time is wanted.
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
        // The log may have changed since, its disk have failed, or the records be in tiered storage.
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

fn finish(partition: &Partition, walk: Walk) -> Readable {
    let may_have_gaps = !walk.is_done() && partition.may_have_gaps();
    walk.finish(may_have_gaps)
}
