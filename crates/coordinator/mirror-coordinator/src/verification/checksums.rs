//! Compares the batches that two clusters have returned for the same offsets.

use record::{BatchHeader, BatchView, Batches};
use std::collections::BTreeMap;
use std::ops::Range;

/// Whether compaction may have changed the batches. Each cluster compacts at its own pace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compaction {
    /// All batches must be identical.
    Impossible,
    /// Only the batches that are intact on both clusters can be compared.
    Possible,
}

/// The result of [`compare_batches`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BatchComparison {
    /// The offset from which to continue. It has not advanced if a cluster has returned no batch.
    pub next_offset: i64,
    /// The number of identical batches.
    pub compared: usize,
    /// The number of batches that compaction has changed or removed.
    pub skipped: usize,
    /// The description of the first difference, at which the comparison has ended.
    pub difference: Option<String>,
}

/// Compares the batches of two fetch responses for `offsets`, as far as both reach. Each batch is also checked against
/// its own CRC, because a disk can damage it after it was mirrored.
#[must_use]
pub fn compare_batches(
    source: &[u8],
    local: &[u8],
    offsets: &Range<i64>,
    compaction: Compaction,
) -> BatchComparison {
    let source = batches_from(source, offsets.start);
    let local = batches_from(local, offsets.start);

    let end = end_offset(&source, offsets.start)
        .min(end_offset(&local, offsets.start))
        .min(offsets.end);

    let mut comparison = BatchComparison {
        next_offset: end,
        ..BatchComparison::default()
    };
    if end <= offsets.start {
        return comparison;
    }

    let mut base_offsets = Vec::from_iter(source.keys().chain(local.keys()).copied());
    base_offsets.retain(|offset| *offset < end);
    base_offsets.sort_unstable();
    base_offsets.dedup();

    for offset in base_offsets {
        match compare_pair(source.get(&offset), local.get(&offset), compaction) {
            Pair::Identical => comparison.compared += 1,
            Pair::Compacted => comparison.skipped += 1,
            Pair::Different(difference) => {
                comparison.difference = Some(format!("the batch at offset {offset} {difference}"));
                break;
            }
        }
    }

    comparison
}

/// Returns the offset after the last of the `batches`, or `start` if there are none.
fn end_offset(batches: &BTreeMap<i64, BatchView<'_>>, start: i64) -> i64 {
    match batches.last_key_value() {
        Some((_, last)) => last.header.next_offset().0,
        None => start,
    }
}

enum Pair {
    Identical,
    Compacted,
    Different(&'static str),
}

/// Compares the batches that the two clusters have at one base offset. At least one of them is present.
fn compare_pair(
    source: Option<&BatchView<'_>>,
    local: Option<&BatchView<'_>>,
    compaction: Compaction,
) -> Pair {
    if local.is_some_and(|batch| batch.verify_crc().is_err()) {
        return Pair::Different("is corrupt on this cluster");
    }
    if source.is_some_and(|batch| batch.verify_crc().is_err()) {
        return Pair::Different("is corrupt at the source");
    }

    // Each cluster compacts on its own schedule, so either may have rewritten or removed a batch.
    let may_be_compacted = compaction == Compaction::Possible;
    match (source, local) {
        (Some(source), Some(local)) if source.header.crc == local.header.crc => Pair::Identical,
        (Some(source), Some(local)) => {
            let is_rewritten = is_rewritten(&source.header) || is_rewritten(&local.header);
            if may_be_compacted && is_rewritten {
                Pair::Compacted
            } else {
                Pair::Different("has other records than the source's")
            }
        }
        _ if may_be_compacted => Pair::Compacted,
        (Some(_), None) => Pair::Different("is missing on this cluster"),
        (None, _) => Pair::Different("is missing at the source"),
    }
}

fn is_rewritten(header: &BatchHeader) -> bool {
    header.record_count <= header.last_offset_delta || header.has_delete_horizon()
}

/// Returns the complete batches that end after `start`, by their base offsets.
fn batches_from(bytes: &[u8], start: i64) -> BTreeMap<i64, BatchView<'_>> {
    let is_in_range = |batch: &BatchView<'_>| {
        let base_offset = batch.header.base_offset.0;
        (0..i64::MAX / 2).contains(&base_offset) && batch.header.last_offset_delta >= 0
    };

    Batches::new(bytes)
        .map_while(Result::ok)
        .take_while(is_in_range)
        .filter(|batch| batch.header.next_offset().0 > start)
        .map(|batch| (batch.header.base_offset.0, batch))
        .collect()
}
