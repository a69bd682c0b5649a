//! `ORDER BY .. LIMIT`, and `row_number()` with an upper bound.
//!
//! The rows of each partition are stored in order. A change costs time in proportion to the limit. If no row is ever
//! removed, a row that has dropped below the limit cannot return, and is not stored.

use super::state::{
    Counts, Entry, ExpandedSize, Multiset, NodeId, add_copies, put_entry, reject_long_sort_keys,
};
use super::{Delta, DeltaBuilder, Groups, Store};
use crate::dataflow::operator::{Context, Emit, Operator};
use crate::error::RunResult;
use crate::plan;
use datafusion::arrow::datatypes::DataType;
use sql_batch::rows::write_integer;
use std::collections::BTreeMap;

const ROWS_TABLE: u16 = 0;

const SLICE_SUBJECT: &str = "the result of LIMIT or OFFSET";

pub(super) struct TopN {
    id: NodeId,
    plan: plan::TopN,
    /// The number of rows up to the end of the slice.
    end: usize,
    types: Vec<DataType>,
}

/// A changed row of one partition.
struct ChangedRow<'a> {
    key: Vec<u8>,
    row: &'a [u8],
    weight: i64,
}

/// A row that competes for the places of a partition from which no row is ever removed.
#[derive(Default)]
struct Candidate<'a> {
    row: &'a [u8],
    stored_copies: i64,
    added_copies: i64,
}

impl TopN {
    pub(super) fn new(id: NodeId, plan: &plan::TopN, types: Vec<DataType>) -> TopN {
        TopN {
            id,
            plan: plan.clone(),
            end: plan.offset.saturating_add(plan.limit.unwrap_or(usize::MAX)),
            types,
        }
    }

    /// Returns the stored rows up to the end of the slice.
    fn read_slice(&self, partition: &Multiset, store: &dyn Store) -> RunResult<Vec<Entry>> {
        partition.first_copies(store, self.end, SLICE_SUBJECT)
    }

    /// Merges added rows into `old`, which are all stored rows of a partition, and stores those that are in the slice.
    fn keep_best(
        &self,
        old: &[Entry],
        added: Vec<ChangedRow<'_>>,
        store: &mut dyn Store,
    ) -> RunResult<Vec<Entry>> {
        let candidates = merge_candidates(old, &added);

        let mut best = Vec::new();
        let mut size = ExpandedSize::default();
        for (key, candidate) in candidates {
            let free_places = i64::try_from(self.end - size.rows).unwrap_or(i64::MAX);
            let copies = free_places.min(candidate.stored_copies + candidate.added_copies);
            size.add(candidate.row, copies as usize);

            let counts = Counts { copies, matches: 0 };
            if copies != candidate.stored_copies {
                put_entry(store, key, counts, candidate.row);
            }
            if copies > 0 {
                best.push(Entry {
                    key: key.to_vec(),
                    counts,
                    row: candidate.row.to_vec(),
                });
            }
        }

        size.check(SLICE_SUBJECT)?;
        Ok(best)
    }

    /// Returns the row at each position up to the end of the slice.
    fn positions<'a>(&self, entries: &'a [Entry]) -> Vec<&'a [u8]> {
        let copies =
            |entry: &'a Entry| std::iter::repeat_n(&entry.row[..], entry.counts.copies as usize);

        entries.iter().flat_map(copies).take(self.end).collect()
    }

    /// Adds the positions of the slice at which `old` and `new` differ to `changes`.
    fn compare(
        &self,
        old: &[Entry],
        new: &[Entry],
        changes: &mut DeltaBuilder<'_>,
    ) -> RunResult<()> {
        let old = self.positions(old);
        let new = self.positions(new);

        let mut numbered = Vec::new();
        for position in self.plan.offset..old.len().max(new.len()) {
            if old.get(position) == new.get(position) {
                continue;
            }

            for (row, weight) in [(old.get(position), -1), (new.get(position), 1)] {
                let Some(row) = row else { continue };

                numbered.clear();
                numbered.extend_from_slice(row);
                write_integer(position as i64 + 1, &mut numbered);
                changes.push(&numbered, weight)?;
            }
        }
        Ok(())
    }
}

impl Operator for TopN {
    /// Applies `delta` to each partition that it touches, and emits the differences between the old and the new slice.
    fn apply(
        &self,
        _: usize,
        delta: Delta,
        context: &mut Context<'_>,
        emit: Emit<'_>,
    ) -> RunResult<()> {
        let (delta, rows) =
            reject_long_sort_keys(delta, &self.plan.order, context.rejects)?.consolidate()?;
        let sort_keys = delta.sort_keys(&self.plan.order)?;
        let partition_keys = delta.keys(&self.plan.partition)?;

        let mut changes = DeltaBuilder::new(&self.types)?;
        for members in Groups::of(&partition_keys).members().iter() {
            let partition = self.id.multiset(ROWS_TABLE, partition_keys.get(members[0]));
            let changed_rows = members.iter().map(|&row| ChangedRow {
                key: partition.key(sort_keys.get(row), rows.get(row)),
                row: rows.get(row),
                weight: delta.weights[row],
            });

            let old = self.read_slice(&partition, context.store)?;
            // If no row is ever removed, a row beyond the limit cannot return, and need not be stored.
            let new = if self.plan.is_append_only {
                self.keep_best(&old, changed_rows.collect(), context.store)?
            } else {
                for change in changed_rows {
                    add_copies(context.store, &change.key, change.row, change.weight)?;
                }
                self.read_slice(&partition, context.store)?
            };

            self.compare(&old, &new, &mut changes)?;
            if changes.is_full() {
                emit(changes.take()?, context)?;
            }
        }

        emit(changes.take()?, context)
    }
}

/// Combines the stored and the added copies of each row, in the order of the rows' keys.
fn merge_candidates<'a>(
    old: &'a [Entry],
    added: &'a [ChangedRow<'a>],
) -> BTreeMap<&'a [u8], Candidate<'a>> {
    let mut candidates: BTreeMap<&[u8], Candidate<'_>> = BTreeMap::new();
    for entry in old {
        let candidate = Candidate {
            row: &entry.row,
            stored_copies: entry.counts.copies,
            added_copies: 0,
        };
        candidates.insert(&entry.key, candidate);
    }

    for change in added {
        let candidate = candidates.entry(&change.key).or_default();
        candidate.row = change.row;
        candidate.added_copies = change.weight;
    }
    candidates
}
