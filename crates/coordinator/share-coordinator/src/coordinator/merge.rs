//! Merges record state batches that were written at different times.

use crate::StateBatch;
use crate::delivery_state::ACKNOWLEDGED;
use std::collections::BTreeMap;

/// Decides between conflicting states of a record: whether the state ends its delivery, the delivery count, and the
/// state. Kafka compares only the last two, so a late release can bring back a record that was accepted with a lower
/// delivery count after the share-partition was reloaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct StatePrecedence {
    ends_delivery: bool,
    count: i16,
    state: i8,
}

fn precedence(batch: &StateBatch) -> StatePrecedence {
    StatePrecedence {
        ends_delivery: batch.state >= ACKNOWLEDGED,
        count: batch.count,
        state: batch.state,
    }
}

/// A boundary of a batch. Where one batch ends and another starts at the same offset, the end sorts first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Edge {
    /// The batch's first offset, or the offset after its last.
    offset: i64,
    is_start: bool,
    precedence: StatePrecedence,
}

/// Merges `known` and `changed` into sorted, non-overlapping batches that give the state of each record from offset
/// `start` on. The result does not depend on the order of the inputs, because writes can arrive out of order.
pub(super) fn merge_batches(
    known: &[StateBatch],
    changed: &[StateBatch],
    start: i64,
) -> Vec<StateBatch> {
    let edges = sorted_edges(known, changed, start);
    let mut covering = CoveringStates::default();
    let mut merged = Vec::new();

    // The same batches cover all offsets between two consecutive edges.
    for (edge, next_edge) in edges.iter().zip(edges.iter().skip(1)) {
        covering.cross(edge);

        if edge.offset < next_edge.offset
            && let Some(winner) = covering.winner()
        {
            let batch = StateBatch {
                first_offset: edge.offset,
                last_offset: next_edge.offset - 1,
                state: winner.state,
                count: winner.count,
            };
            push_coalesced(&mut merged, batch);
        }
    }

    merged
}

/// The states of the batches that cover an offset, each with the number of batches that have it.
#[derive(Default)]
struct CoveringStates(BTreeMap<StatePrecedence, usize>);

impl CoveringStates {
    /// Adds the batch that starts at `edge`, or removes the one that ends there.
    fn cross(&mut self, edge: &Edge) {
        let batch_count = self.0.entry(edge.precedence).or_default();
        if edge.is_start {
            *batch_count += 1;
        } else if *batch_count > 1 {
            *batch_count -= 1;
        } else {
            self.0.remove(&edge.precedence);
        }
    }

    /// Returns the state with the highest precedence, or `None` if no batch covers the offset.
    fn winner(&self) -> Option<StatePrecedence> {
        self.0.keys().next_back().copied()
    }
}

/// Returns the boundaries of the batches from offset `start` on, in offset order.
fn sorted_edges(known: &[StateBatch], changed: &[StateBatch], start: i64) -> Vec<Edge> {
    let mut edges = Vec::with_capacity(2 * (known.len() + changed.len()));

    for batch in known.iter().chain(changed) {
        let first_offset = batch.first_offset.max(start);
        if batch.last_offset < first_offset {
            continue;
        }

        let precedence = precedence(batch);
        edges.push(Edge {
            offset: first_offset,
            is_start: true,
            precedence,
        });
        edges.push(Edge {
            offset: batch.last_offset.saturating_add(1),
            is_start: false,
            precedence,
        });
    }

    edges.sort_unstable();
    edges
}

fn push_coalesced(merged: &mut Vec<StateBatch>, next: StateBatch) {
    match merged.last_mut() {
        Some(last)
            if last.last_offset + 1 == next.first_offset
                && (last.count, last.state) == (next.count, next.state) =>
        {
            last.last_offset = next.last_offset;
        }
        _ => merged.push(next),
    }
}

#[cfg(test)]
mod tests {
    use super::{StateBatch, merge_batches, precedence};
    use types::SeededRng;

    fn batch(first_offset: i64, last_offset: i64, state: i8, count: i16) -> StateBatch {
        StateBatch {
            first_offset,
            last_offset,
            state,
            count,
        }
    }

    #[test]
    fn merge_prefers_finished_records_and_then_the_highest_delivery_count() {
        let known = [batch(0, 9, 0, 1), batch(20, 29, 2, 1)];
        let changed = [batch(5, 22, 0, 2), batch(9, 9, 4, 2)];
        let all = [
            batch(3, 4, 0, 1),
            batch(5, 8, 0, 2),
            batch(9, 9, 4, 2),
            batch(10, 19, 0, 2),
            batch(20, 29, 2, 1),
        ];
        assert_eq!(merge_batches(&known, &changed, 3), all);
        assert_eq!(
            merge_batches(&changed, &known, 3),
            all,
            "the result should not depend on the order"
        );
        assert_eq!(merge_batches(&known, &changed, 30), []);
    }

    /// Checks `merge_batches` against a naive implementation that determines the state of each offset separately.
    #[test]
    fn merge_matches_per_record_reference() {
        let mut rng = SeededRng::new(3);
        for _ in 0..500 {
            let mut some = |max: u64| -> Vec<StateBatch> {
                let one = |rng: &mut SeededRng| {
                    let first = rng.below(30) as i64;
                    batch(
                        first,
                        first + rng.below(8) as i64,
                        rng.below(5) as i8,
                        rng.below(4) as i16,
                    )
                };
                (0..rng.below(max)).map(|_| one(&mut rng)).collect()
            };
            let (known, changed) = (some(8), some(8));
            let merged = merge_batches(&known, &changed, 4);
            for offset in 0..45 {
                let contains = |batch: &&StateBatch| {
                    (batch.first_offset..=batch.last_offset).contains(&offset)
                };
                let best = known
                    .iter()
                    .chain(&changed)
                    .filter(contains)
                    .map(precedence)
                    .max();
                let found: Vec<_> = merged.iter().filter(contains).map(precedence).collect();
                assert_eq!(
                    found,
                    best.filter(|_| offset >= 4).into_iter().collect::<Vec<_>>(),
                    "offset {offset}"
                );
            }
        }
    }
}
