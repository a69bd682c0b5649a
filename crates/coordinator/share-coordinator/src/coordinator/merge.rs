//! Merges record state batches that were written at different times.

use crate::StateBatch;
use crate::delivery_state::ACKNOWLEDGED;
use std::collections::BTreeMap;

/// Decides between conflicting states of a record: whether the state ends its delivery, the delivery count, and the
/// state. Kafka compares only the last two, so a late release can bring back a record that was accepted with a lower
/// delivery count after the share-partition was reloaded.
type StatePrecedence = (bool, i16, i8);

fn precedence(batch: &StateBatch) -> StatePrecedence {
    (batch.state >= ACKNOWLEDGED, batch.count, batch.state)
}

/// Merges `known` and `changed` into sorted, non-overlapping batches that give the state of each record from offset
/// `start` on. The result does not depend on the order of the inputs, because writes can arrive out of order.
pub(super) fn merge_batches(
    known: &[StateBatch],
    changed: &[StateBatch],
    start: i64,
) -> Vec<StateBatch> {
    let mut edges: Vec<(i64, bool, StatePrecedence)> =
        Vec::with_capacity(2 * (known.len() + changed.len()));
    for batch in known
        .iter()
        .chain(changed)
        .filter(|batch| batch.last_offset >= start && batch.last_offset >= batch.first_offset)
    {
        let rank = precedence(batch);
        edges.push((batch.first_offset.max(start), true, rank));
        edges.push((batch.last_offset.saturating_add(1), false, rank));
    }
    // Sort the range boundaries by offset. Where one range ends and another starts at the same offset, the end comes
    // first.
    edges.sort_unstable();
    let (mut open, mut merged): (BTreeMap<StatePrecedence, usize>, Vec<StateBatch>) =
        Default::default();
    let mut from = i64::MIN;
    for (at, is_start, rank) in edges {
        if at > from
            && let Some((&(_, count, state), _)) = open.last_key_value()
        {
            push_coalesced(
                &mut merged,
                StateBatch {
                    first_offset: from,
                    last_offset: at - 1,
                    state,
                    count,
                },
            );
        }
        from = at;
        let count = open.entry(rank).or_default();
        match is_start {
            true => *count += 1,
            false if *count > 1 => *count -= 1,
            false => drop(open.remove(&rank)),
        }
    }
    merged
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
