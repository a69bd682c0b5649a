//! `ORDER BY .. LIMIT`, and `row_number()` with an upper bound.
//!
//! The rows of each partition are stored in order. A change costs time in proportion to the limit. If no row is ever
//! removed, a row that has dropped below the limit cannot return, and is not stored.

use super::state::{Counts, Entry, Multiset, NodeId, add_copies, put_entry, reject_long_sort_keys};
use super::{Context, Delta, DeltaBuilder, Emit, Groups, Operator, Store};
use crate::error::{RunResult, ViewError};
use crate::plan;
use datafusion::arrow::datatypes::DataType;
use sql_batch::rows::write_integer;

const ROWS_TABLE: u16 = 0;

/// The maximum number of rows of a partition that are read for a change.
const SLICE_ROWS_MAX: usize = 1_000_000;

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
        partition.first_copies(store, self.end.min(SLICE_ROWS_MAX + 1))
    }

    /// Merges added rows into `old`, which are all stored rows of a partition, and stores those that are in the slice.
    fn keep_best(
        &self,
        old: &[Entry],
        added: Vec<ChangedRow<'_>>,
        store: &mut dyn Store,
    ) -> Vec<Entry> {
        let old_keys = old.iter().map(|entry| {
            (
                &entry.key,
                &entry.row[..],
                entry.counts.copies,
                entry.counts.copies,
            )
        });
        let added_keys = added
            .iter()
            .map(|change| (&change.key, change.row, 0, change.weight));
        let mut all: Vec<_> = old_keys.chain(added_keys).collect();
        all.sort_by_key(|(key, ..)| *key);

        let mut best = Vec::new();
        let mut free_places = i64::try_from(self.end).unwrap_or(i64::MAX);
        for versions in all.chunk_by(|(key, ..), (next, ..)| key == next) {
            let (key, row, stored_copies, _) = versions[0];
            let copies = versions
                .iter()
                .map(|(.., copies)| copies)
                .sum::<i64>()
                .min(free_places);
            free_places -= copies;

            let counts = Counts { copies, matches: 0 };
            if copies != stored_copies {
                put_entry(store, key, counts, row);
            }
            if copies > 0 {
                best.push(Entry {
                    key: key.clone(),
                    counts,
                    row: row.to_vec(),
                });
            }
        }
        best
    }

    /// Returns the row at each position up to the end of the slice.
    fn positions<'a>(&self, entries: &'a [Entry]) -> RunResult<Vec<&'a [u8]>> {
        let copies =
            |entry: &'a Entry| std::iter::repeat_n(&entry.row[..], entry.counts.copies as usize);
        let rows: Vec<&[u8]> = entries
            .iter()
            .flat_map(copies)
            .take(self.end.min(SLICE_ROWS_MAX + 1))
            .collect();

        if rows.len() > SLICE_ROWS_MAX {
            return Err(ViewError::TooManyRows(
                "the result of LIMIT or OFFSET",
                SLICE_ROWS_MAX,
            ));
        }
        Ok(rows)
    }

    /// Adds the positions of the slice at which `old` and `new` differ to `changes`.
    fn compare(
        &self,
        old: &[Entry],
        new: &[Entry],
        changes: &mut DeltaBuilder<'_>,
    ) -> RunResult<()> {
        let old = self.positions(old)?;
        let new = self.positions(new)?;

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
            let new = if self.plan.is_append_only {
                self.keep_best(&old, changed_rows.collect(), context.store)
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
