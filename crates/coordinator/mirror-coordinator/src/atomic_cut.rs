//! Finds an offset in each partition, a *cut*, at which no transaction is visible in part.
//!
//! A *fragment* is the part of a transaction in one partition. The logs do not say which fragments belong together, so
//! this module infers it from the order in which rounds of high watermarks saw them. It relies on three facts (KIP-98):
//!
//! 1. All records of a committed transaction are below the high watermarks before any of its markers is written.
//! 2. All markers of a transaction are below the high watermarks before its producer starts the next one.
//! 3. All records of a transaction have the same producer epoch. With KIP-890, no other transaction has that epoch.
//!
//! The partitions are not read at one instant, so an offset below a round is known to be older than another only if
//! that one is at or above the round's [successor](Timeline::successor).
//!
//! Fragments that cannot be told apart form a *unit*, which the cut includes or excludes as a whole.

mod producer_history;

use crate::timeline::Timeline;
use producer_history::{Fragment, ProducerHistory, Unit};

pub(crate) use producer_history::PartitionHistory;

/// The cut of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PartitionCut {
    /// The commit markers at or after this offset are removed.
    pub(crate) offset: i64,
    /// The first offsets of the fragments that are included although their marker is removed.
    pub(crate) commits: Vec<i64>,
}

impl PartitionCut {
    /// Returns a cut that adds no commit marker.
    pub(crate) fn at(offset: i64) -> PartitionCut {
        PartitionCut {
            offset,
            commits: Vec::new(),
        }
    }
}

/// A fragment whose transaction may have committed in other partitions, but cannot be shown to be complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Undecided {
    pub(crate) partition: usize,
    pub(crate) producer_id: i64,
    pub(crate) first_offset: i64,
}

/// Returns whether no transaction was committing between the first two rounds, which must not overlap. The second round
/// is then a cut, and stable group offsets that were read between the two match it exactly.
pub(crate) fn is_idle_in_first_gap(
    partitions: &[PartitionHistory<'_>],
    timeline: &Timeline,
) -> bool {
    assert_eq!(
        timeline.successor(0),
        Some(1),
        "the first two rounds overlap"
    );

    let producers = ProducerHistory::of_all(partitions, timeline);
    producers
        .iter()
        .all(|producer| !producer.commits_between(0, 1) && producer.is_boundary(0))
}

/// Returns the latest cut between the first and the last round. It includes every transaction that was committed before
/// the first round started.
pub(crate) fn find_cut(
    partitions: &[PartitionHistory<'_>],
    timeline: &Timeline,
) -> Result<Vec<PartitionCut>, Undecided> {
    let last_round = timeline.rounds.len() - 1;
    let mut cut: Vec<PartitionCut> = partitions
        .iter()
        .map(|partition| PartitionCut::at(partition.ends[last_round]))
        .collect();

    let producers = ProducerHistory::of_all(partitions, timeline);
    let mut included: Vec<Vec<Unit<'_>>> = producers.iter().map(ProducerHistory::units).collect();

    // Excluding a unit removes its markers, and with them later records that other units need. Each pass only lowers
    // the cut and removes units, so the passes end, with every remaining unit complete.
    loop {
        let excluded_count = exclude_incomplete_units(&mut included, &mut cut)?;
        if excluded_count == 0 {
            break;
        }
    }

    add_lost_commits(&included, &mut cut);
    Ok(cut)
}

/// Removes each producer's first incomplete unit and all its later ones from `included`, which lists them oldest first.
/// Lowers the cut below their markers, and returns their number.
fn exclude_incomplete_units(
    included: &mut [Vec<Unit<'_>>],
    cut: &mut [PartitionCut],
) -> Result<usize, Undecided> {
    let mut excluded_count = 0;

    for units in included {
        let complete_count = units
            .iter()
            .take_while(|unit| is_complete(unit, cut))
            .count();
        for unit in units.drain(complete_count..) {
            exclude(&unit, cut)?;
            excluded_count += 1;
        }
    }
    Ok(excluded_count)
}

/// Records the included fragments whose marker is beyond the cut. The cutover must commit them again.
fn add_lost_commits(included: &[Vec<Unit<'_>>], cut: &mut [PartitionCut]) {
    for fragment in included.iter().flatten().flat_map(|unit| &unit.fragments) {
        let partition = &mut cut[fragment.partition];
        let loses_marker = fragment.offsets.marker_offset >= partition.offset;

        if loses_marker {
            partition.commits.push(fragment.offsets.first_offset);
        }
    }
}

/// Returns whether a unit has committed, and all its records are below the cut.
fn is_complete(unit: &Unit<'_>, cut: &[PartitionCut]) -> bool {
    let is_retained =
        |fragment: &Fragment<'_>| fragment.offsets.last_offset < cut[fragment.partition].offset;

    unit.can_include && unit.fragments.iter().all(is_retained)
}

/// Lowers the cut until it has none of the unit's markers.
fn exclude(unit: &Unit<'_>, cut: &mut [PartitionCut]) -> Result<(), Undecided> {
    if !unit.can_exclude {
        let fragment = &unit.fragments[0];
        return Err(Undecided {
            partition: fragment.partition,
            producer_id: fragment.offsets.producer_id,
            first_offset: fragment.offsets.first_offset,
        });
    }

    for fragment in &unit.fragments {
        if let Some(marker) = fragment.marker() {
            let partition = &mut cut[fragment.partition];
            partition.offset = partition.offset.min(marker);
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests;
