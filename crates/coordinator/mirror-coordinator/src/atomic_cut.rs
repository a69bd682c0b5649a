//! Finds an offset in each partition, a *cut*, at which no transaction is visible in part.
//!
//! A *fragment* is the part of a transaction in one partition. The logs do not say which fragments belong together, so
//! this module infers it from the order in which rounds of high watermarks saw them. It relies on three facts (KIP-98):
//!
//! 1. All records of a committed transaction are below the high watermarks before any of its markers is written.
//! 2. All markers of a transaction are below the high watermarks before its producer starts the next one.
//! 3. All records of a transaction have the same producer epoch. With KIP-890, no other transaction has that epoch.
//!
//! The partitions are not read at one instant, so an offset below round `i` is known to be older than another only if
//! that one is at or above round `i + 1`.
//!
//! Fragments that cannot be told apart form a *unit*, which the cut includes or excludes as a whole.

use protocol::messages::sync_mirror_replicas_response::TransactionFragment;
use std::collections::{BTreeMap, BTreeSet};

/// One partition's high watermark in each round, and all its fragments that overlap that range.
#[derive(Clone, Copy)]
pub(crate) struct PartitionHistory<'a> {
    pub(crate) ends: &'a [i64],
    pub(crate) fragments: &'a [TransactionFragment],
}

/// The cut of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartitionCut {
    /// The commit markers at or after this offset are removed.
    pub(crate) offset: i64,
    /// The first offsets of the fragments that are included although their marker is removed.
    pub(crate) commits: Vec<i64>,
}

/// A fragment whose transaction may have committed in other partitions, but cannot be shown to be complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Undecided {
    pub(crate) partition: usize,
    pub(crate) producer_id: i64,
    pub(crate) first_offset: i64,
}

#[derive(Clone, Copy)]
struct Fragment<'a> {
    partition: usize,
    ends: &'a [i64],
    offsets: &'a TransactionFragment,
}

impl Fragment<'_> {
    fn marker(&self) -> Option<i64> {
        Some(self.offsets.marker_offset).filter(|offset| *offset >= 0)
    }

    fn had_ended_by(&self, round: usize) -> bool {
        self.marker()
            .is_some_and(|marker| marker < self.ends[round])
    }

    fn has_records_after(&self, round: usize) -> bool {
        self.offsets.last_offset >= self.ends[round]
    }

    fn commits_in_gap_after(&self, round: usize) -> bool {
        !self.offsets.is_aborted && !self.had_ended_by(round) && self.had_ended_by(round + 1)
    }
}

struct Unit<'a> {
    fragments: Vec<Fragment<'a>>,
    /// Whether the unit has no commit marker before the first round.
    can_exclude: bool,
    /// Whether the unit has committed, and has no record after the last round.
    can_include: bool,
}

/// Returns whether no transaction was committing between the first two rounds. The second round is then a cut, and
/// stable group offsets that were read between the two match it exactly.
pub(crate) fn is_idle_in_first_gap(
    partitions: &[PartitionHistory<'_>],
    ongoing: &BTreeSet<i64>,
) -> bool {
    fragments_by_producer(partitions)
        .iter()
        .all(|(id, fragments)| {
            !fragments.iter().any(|one| one.commits_in_gap_after(0))
                && is_boundary(fragments, 0, ongoing.contains(id))
        })
}

/// Returns the latest cut between the first and the last round. It includes every transaction that was committed before
/// the first round started. `ongoing` has one entry for each gap between two rounds.
pub(crate) fn find_cut(
    partitions: &[PartitionHistory<'_>],
    ongoing: &[BTreeSet<i64>],
) -> Result<Vec<PartitionCut>, Undecided> {
    let at_last_round = |one: &PartitionHistory<'_>| PartitionCut {
        offset: one.ends[ongoing.len()],
        commits: Vec::new(),
    };
    let mut cut: Vec<PartitionCut> = partitions.iter().map(at_last_round).collect();
    let mut included: Vec<Vec<Unit<'_>>> = fragments_by_producer(partitions)
        .into_iter()
        .map(|(id, fragments)| units(id, fragments, ongoing))
        .collect();
    // Excluding a unit removes its markers, and with them later records that other units need.
    let mut has_changed = true;
    while std::mem::take(&mut has_changed) {
        for units in &mut included {
            let is_retained =
                |one: &Fragment<'_>| one.offsets.last_offset < cut[one.partition].offset;
            let complete = units
                .iter()
                .take_while(|unit| unit.can_include && unit.fragments.iter().all(is_retained))
                .count();
            for unit in units.drain(complete..) {
                exclude(&unit, &mut cut)?;
                has_changed = true;
            }
        }
    }
    for fragment in included.iter().flatten().flat_map(|unit| &unit.fragments) {
        if fragment.offsets.marker_offset >= cut[fragment.partition].offset {
            cut[fragment.partition]
                .commits
                .push(fragment.offsets.first_offset);
        }
    }
    Ok(cut)
}

fn exclude(unit: &Unit<'_>, cut: &mut [PartitionCut]) -> Result<(), Undecided> {
    for fragment in &unit.fragments {
        let (
            partition,
            TransactionFragment {
                producer_id,
                first_offset,
                ..
            },
        ) = (fragment.partition, fragment.offsets);
        if !unit.can_exclude {
            return Err(Undecided {
                partition,
                producer_id: *producer_id,
                first_offset: *first_offset,
            });
        }
        cut[partition].offset = cut[partition]
            .offset
            .min(fragment.marker().unwrap_or(i64::MAX));
    }
    Ok(())
}

fn fragments_by_producer<'a>(
    partitions: &[PartitionHistory<'a>],
) -> BTreeMap<i64, Vec<Fragment<'a>>> {
    let mut by_producer: BTreeMap<i64, Vec<Fragment<'a>>> = BTreeMap::new();
    for (partition, PartitionHistory { ends, fragments }) in partitions.iter().enumerate() {
        let all = fragments.iter().map(|offsets| Fragment {
            partition,
            ends,
            offsets,
        });
        for fragment in all.filter(|one| !one.had_ended_by(0)) {
            by_producer
                .entry(fragment.offsets.producer_id)
                .or_default()
                .push(fragment);
        }
    }
    by_producer
}

/// Returns whether each of a producer's committed transactions has either all or none of its markers below `round`.
fn is_boundary(fragments: &[Fragment<'_>], round: usize, was_ongoing: bool) -> bool {
    // By fact 1, a fragment that was still growing afterward has no marker anywhere below this round.
    let mut unfinished = fragments
        .iter()
        .filter(|one| !one.offsets.is_aborted && !one.had_ended_by(round));
    // By fact 2, a producer that was in the middle of a transaction had no markers left to write.
    let spans_gap = |one: &Fragment<'_>| {
        one.offsets.first_offset < one.ends[round] && one.has_records_after(round + 1)
    };
    let was_writing = was_ongoing || fragments.iter().any(spans_gap);
    unfinished.all(|one| one.has_records_after(round + 1))
        || (was_writing && !fragments.iter().any(|one| one.commits_in_gap_after(round)))
}

/// Divides a producer's fragments into units, oldest first. Aborted fragments are invisible in any cut.
fn units<'a>(
    producer_id: i64,
    fragments: Vec<Fragment<'a>>,
    ongoing: &[BTreeSet<i64>],
) -> Vec<Unit<'a>> {
    let boundaries: Vec<usize> = (0..ongoing.len())
        .filter(|round| is_boundary(&fragments, *round, ongoing[*round].contains(&producer_id)))
        .collect();
    let mut grouped: BTreeMap<(i16, usize), Vec<Fragment<'a>>> = BTreeMap::new();
    for fragment in fragments.into_iter().filter(|one| !one.offsets.is_aborted) {
        let earlier_boundaries = boundaries
            .iter()
            .filter(|round| !fragment.had_ended_by(**round))
            .count();
        grouped
            .entry((fragment.offsets.producer_epoch, earlier_boundaries))
            .or_default()
            .push(fragment);
    }
    let unit = |((epoch, earlier_boundaries), fragments): ((i16, usize), Vec<Fragment<'a>>)| {
        // KIP-890 bumps the epoch in each commit marker. One fragment then speaks for the whole unit.
        let is_one_transaction = fragments.iter().any(|one| one.offsets.marker_epoch > epoch);
        let holds = |test: &dyn Fn(&Fragment<'a>) -> bool| match is_one_transaction {
            true => fragments.iter().any(test),
            false => fragments.iter().all(test),
        };
        let has_ended = earlier_boundaries < boundaries.len()
            || holds(&|one| one.had_ended_by(ongoing.len() - 1));
        Unit {
            can_exclude: earlier_boundaries > 0 || holds(&|one| one.has_records_after(1)),
            can_include: has_ended && fragments.iter().all(|one| one.marker().is_some()),
            fragments,
        }
    };
    grouped.into_iter().map(unit).collect()
}

#[cfg(test)]
mod tests;
