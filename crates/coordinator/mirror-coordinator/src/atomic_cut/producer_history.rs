//! Divides the fragments of one producer into units. The facts are those of the parent module.
//!
//! A round is a *boundary* for a producer if each of its committed transactions has either all or none of its markers
//! below that round. Two fragments are in different units if a boundary or a producer epoch separates them.

use crate::timeline::{OngoingTransaction, Timeline};
use protocol::messages::sync_mirror_replicas_response::TransactionFragment;
use std::collections::BTreeMap;

/// One partition's high watermark in each round, and all its fragments that overlap that range.
#[derive(Clone, Copy)]
pub(crate) struct PartitionHistory<'a> {
    /// One offset for each round of the timeline, in ascending order.
    pub(crate) ends: &'a [i64],
    pub(crate) fragments: &'a [TransactionFragment],
}

/// A fragment, and the first round that shows each of its parts. That is the number of rounds if none does.
#[derive(Clone, Copy)]
pub(super) struct Fragment<'a> {
    pub(super) partition: usize,
    pub(super) offsets: &'a TransactionFragment,
    first_record_round: usize,
    last_record_round: usize,
    marker_round: usize,
    /// The round of the first record of the producer's next fragment in this partition.
    next_fragment_round: usize,
}

impl<'a> Fragment<'a> {
    fn new(partition: usize, ends: &[i64], offsets: &'a TransactionFragment) -> Self {
        let round_of = |offset: i64| ends.partition_point(|end| *end <= offset);
        let has_marker = offsets.marker_offset >= 0;

        Fragment {
            partition,
            offsets,
            first_record_round: round_of(offsets.first_offset),
            last_record_round: round_of(offsets.last_offset),
            marker_round: if has_marker {
                round_of(offsets.marker_offset)
            } else {
                ends.len()
            },
            next_fragment_round: ends.len(),
        }
    }

    pub(super) fn marker(&self) -> Option<i64> {
        Some(self.offsets.marker_offset).filter(|offset| *offset >= 0)
    }

    fn had_ended_by(&self, round: usize) -> bool {
        self.marker_round <= round
    }

    fn ends_between(&self, earlier: usize, later: usize) -> bool {
        !self.had_ended_by(earlier) && self.had_ended_by(later)
    }

    fn has_records_after(&self, round: usize) -> bool {
        self.last_record_round > round
    }
}

/// Fragments that may belong to the same transaction.
pub(super) struct Unit<'a> {
    /// Not empty.
    pub(super) fragments: Vec<Fragment<'a>>,
    /// Whether the unit has no commit marker before the first round.
    pub(super) can_exclude: bool,
    /// Whether the unit has committed, and has no record after the last round.
    pub(super) can_include: bool,
}

/// What a sample shows of one producer.
pub(super) struct ProducerHistory<'a> {
    timeline: &'a Timeline,
    /// The fragments that had not ended by the first round, sorted by partition and offset.
    fragments: Vec<Fragment<'a>>,
    ongoing: Vec<OngoingTransaction>,
}

impl<'a> ProducerHistory<'a> {
    /// Returns the history of each producer that has a fragment.
    pub(super) fn of_all(partitions: &[PartitionHistory<'a>], timeline: &'a Timeline) -> Vec<Self> {
        let mut producers: BTreeMap<i64, Self> = BTreeMap::new();

        for (partition, history) in partitions.iter().enumerate() {
            assert_eq!(history.ends.len(), timeline.rounds.len());
            assert!(history.ends.is_sorted(), "a high watermark has decreased");

            for offsets in history.fragments {
                let fragment = Fragment::new(partition, history.ends, offsets);
                // Every cut is at or after the first round, so it cannot remove this fragment's marker.
                if fragment.had_ended_by(0) {
                    continue;
                }

                let producer = producers
                    .entry(offsets.producer_id)
                    .or_insert_with(|| Self {
                        timeline,
                        fragments: Vec::new(),
                        ongoing: Vec::new(),
                    });
                producer.fragments.push(fragment);
            }
        }

        for transaction in &timeline.ongoing {
            if let Some(producer) = producers.get_mut(&transaction.producer_id) {
                producer.ongoing.push(*transaction);
            }
        }

        for producer in producers.values_mut() {
            producer.link_consecutive_fragments();
        }
        producers.into_values().collect()
    }

    fn link_consecutive_fragments(&mut self) {
        self.fragments
            .sort_by_key(|fragment| (fragment.partition, fragment.offsets.first_offset));

        for index in 1..self.fragments.len() {
            let next = self.fragments[index];
            let previous = &mut self.fragments[index - 1];

            if previous.partition == next.partition {
                previous.next_fragment_round = next.first_record_round;
            }
        }
    }

    /// Returns the fragments that have committed or may still commit. Aborted ones are invisible in any cut.
    fn unaborted(&self) -> impl Iterator<Item = &Fragment<'a>> {
        self.fragments
            .iter()
            .filter(|fragment| !fragment.offsets.is_aborted)
    }

    /// Returns whether the `later` round shows a commit marker that the `earlier` one does not.
    pub(super) fn commits_between(&self, earlier: usize, later: usize) -> bool {
        self.unaborted()
            .any(|fragment| fragment.ends_between(earlier, later))
    }

    /// Returns whether `round` can be proved to be a boundary.
    pub(super) fn is_boundary(&self, round: usize) -> bool {
        if self.was_reported_ongoing(round) {
            return true;
        }

        match self.timeline.successor(round) {
            Some(successor) => {
                self.was_still_writing(round, successor) || self.had_started_again(round, successor)
            }
            None => false,
        }
    }

    /// A round that precedes the end of an ongoing transaction has none of its markers. By fact 2, a round that follows
    /// its beginning has all markers of the earlier ones. A round that shows the same markers as both is a boundary.
    fn was_reported_ongoing(&self, round: usize) -> bool {
        self.ongoing.iter().any(|transaction| {
            let before_end = self.timeline.last_round_before(transaction.lasted_past);
            let after_beginning = self.timeline.first_round_after(transaction.began_before);

            match (before_end, after_beginning) {
                (Some(before_end), Some(after_beginning)) => {
                    round <= before_end && !self.commits_between(round, after_beginning)
                }
                _ => false,
            }
        })
    }

    /// By fact 1, a fragment that was still growing after a round has no marker anywhere below that round.
    fn was_still_writing(&self, round: usize, successor: usize) -> bool {
        self.unaborted()
            .filter(|fragment| !fragment.had_ended_by(round))
            .all(|fragment| fragment.has_records_after(successor))
    }

    /// Without a commit between a round and its successor, both show the markers of one instant between them. By
    /// fact 2, only the transaction that was open at that instant can have had some of its markers. It had none if
    /// every recent marker was already followed by the producer's next fragment.
    fn had_started_again(&self, round: usize, successor: usize) -> bool {
        if self.commits_between(round, successor) {
            return false;
        }

        let open = self.fragments.iter().filter(|fragment| {
            fragment.first_record_round <= round && !fragment.had_ended_by(successor)
        });
        let Some(last_record_round) = open.map(|fragment| fragment.last_record_round).max() else {
            return false;
        };

        // By fact 1, a marker that is older than a record of the open transaction belongs to another one.
        let before_last_record = last_record_round
            .checked_sub(1)
            .and_then(|without_record| self.timeline.predecessor(without_record));
        let Some(before_last_record) = before_last_record else {
            return false;
        };

        self.unaborted()
            .filter(|fragment| fragment.ends_between(before_last_record, round))
            .all(|fragment| fragment.next_fragment_round <= round)
    }

    /// Returns the producer's units, oldest first.
    pub(super) fn units(&self) -> Vec<Unit<'a>> {
        let boundaries: Vec<usize> = (0..self.timeline.rounds.len())
            .filter(|round| self.is_boundary(*round))
            .collect();

        let mut grouped: BTreeMap<(i16, usize), Vec<Fragment<'a>>> = BTreeMap::new();
        for fragment in self.unaborted() {
            let earlier_boundaries =
                boundaries.partition_point(|round| !fragment.had_ended_by(*round));

            // Two fragments are known to be in different transactions only if a producer epoch or a boundary
            // separates them.
            let key = (fragment.offsets.producer_epoch, earlier_boundaries);
            grouped.entry(key).or_default().push(*fragment);
        }

        let mut units = Vec::new();
        for ((_, earlier_boundaries), fragments) in grouped {
            let follows_boundary = earlier_boundaries > 0;
            let precedes_boundary = earlier_boundaries < boundaries.len();

            // Excluding a unit requires that none of its markers precedes the first round. Including it requires
            // that none of its records follows the last round.
            let can_exclude = follows_boundary || self.commits_after_first_round(&fragments);
            let has_ended = precedes_boundary || self.commits_before_last_round(&fragments);
            let has_all_markers = fragments.iter().all(|fragment| fragment.marker().is_some());

            units.push(Unit {
                fragments,
                can_exclude,
                can_include: has_ended && has_all_markers,
            });
        }
        units
    }

    fn commits_after_first_round(&self, unit: &[Fragment<'a>]) -> bool {
        match self.timeline.successor(0) {
            Some(successor) => {
                each_transaction_has(unit, |fragment| fragment.has_records_after(successor))
            }
            None => false,
        }
    }

    fn commits_before_last_round(&self, unit: &[Fragment<'a>]) -> bool {
        match self.timeline.predecessor(self.timeline.rounds.len() - 1) {
            Some(predecessor) => {
                each_transaction_has(unit, |fragment| fragment.had_ended_by(predecessor))
            }
            None => false,
        }
    }
}

/// Returns whether each transaction of a unit is known to have a fragment that passes `test`.
fn each_transaction_has(unit: &[Fragment<'_>], test: impl Fn(&Fragment<'_>) -> bool) -> bool {
    // KIP-890 bumps the epoch in each commit marker.
    let is_one_transaction = unit
        .iter()
        .any(|fragment| fragment.offsets.marker_epoch > fragment.offsets.producer_epoch);

    if is_one_transaction {
        unit.iter().any(test)
    } else {
        unit.iter().all(test)
    }
}
