//! A change of a relation, as Arrow columns and as encoded rows.

use crate::plan::{Encoded, SortKey};
use datafusion::arrow::array::{Array, ArrayRef, BooleanArray, UInt32Array};
use datafusion::arrow::compute::{FilterBuilder, SortOptions, concat, take};
use datafusion::arrow::datatypes::DataType;
use datafusion::arrow::error::ArrowError;
use foldhash::fast::RandomState;
use hashbrown::HashMap;
use sql_batch::columns_bytes;
use sql_batch::rows::{RowReader, RowWriter};
use std::sync::Arc;

type ArrowResult<T> = Result<T, ArrowError>;

/// The number of rows from which an operator emits what it has, so that a large change needs little memory.
pub(crate) const EMIT_ROWS: usize = 32_768;

/// The size in bytes of the largest delta that an operator receives, unless that has only one row. Many rows of a join
/// can share one string, which the next operator copies for each of them.
const DELTA_BYTES_MAX: usize = 64 << 20;

/// Returns how many rows of `row_bytes` each an operator should emit at once.
pub(crate) fn rows_to_emit(row_bytes: usize) -> usize {
    (DELTA_BYTES_MAX / row_bytes.max(1)).clamp(1, EMIT_ROWS)
}

/// Rows that are added to a relation or removed from it.
#[derive(Clone, Debug)]
pub(crate) struct Delta {
    pub(crate) columns: Vec<ArrayRef>,
    /// For each row, the number of copies that are added. A negative number removes copies.
    pub(crate) weights: Vec<i64>,
    /// For each row, the position of its record in the batch that was read from a source. Empty in the stateful task.
    pub(crate) origins: Vec<u32>,
}

impl Delta {
    pub(crate) fn new(columns: Vec<ArrayRef>, weights: Vec<i64>) -> Delta {
        assert!(
            columns.iter().all(|column| column.len() == weights.len()),
            "each row should have a weight"
        );

        Delta {
            columns,
            weights,
            origins: Vec::new(),
        }
    }

    /// Returns a delta that adds each of `rows` once.
    pub(crate) fn of_encoded(rows: &[Encoded], types: &[DataType]) -> ArrowResult<Delta> {
        let mut builder = DeltaBuilder::new(types)?;

        for Encoded(row) in rows {
            builder.push(row, 1)?;
        }
        builder.take()
    }

    pub(crate) fn len(&self) -> usize {
        self.weights.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.weights.is_empty()
    }

    /// Returns the rows at `positions`, in that order.
    pub(crate) fn take(&self, positions: &[u32]) -> ArrowResult<Delta> {
        let origins = if self.origins.is_empty() {
            &[]
        } else {
            positions
        };

        Ok(Delta {
            columns: take_rows(&self.columns, positions)?,
            weights: positions
                .iter()
                .map(|row| self.weights[*row as usize])
                .collect(),
            origins: origins
                .iter()
                .map(|row| self.origins[*row as usize])
                .collect(),
        })
    }

    /// Returns the rows for which `mask` is true.
    pub(crate) fn filter(self, mask: &BooleanArray) -> ArrowResult<Delta> {
        if mask.true_count() == self.len() {
            return Ok(self);
        }

        let predicate = FilterBuilder::new(mask).optimize().build();
        let columns = self.columns.iter().map(|column| predicate.filter(column));
        let is_kept = |row: &usize| mask.is_valid(*row) && mask.value(*row);

        Ok(Delta {
            columns: columns.collect::<ArrowResult<_>>()?,
            weights: (0..self.len())
                .filter(is_kept)
                .map(|row| self.weights[row])
                .collect(),
            origins: (0..self.origins.len())
                .filter(is_kept)
                .map(|row| self.origins[row])
                .collect(),
        })
    }

    /// Removes the rows from position `at` on, and returns them.
    pub(crate) fn split_off(&mut self, at: usize) -> Delta {
        let rest_length = self.len() - at;
        let rest = Delta {
            columns: self
                .columns
                .iter()
                .map(|column| column.slice(at, rest_length))
                .collect(),
            weights: self.weights.split_off(at),
            origins: self.origins.split_off(at.min(self.origins.len())),
        };

        self.columns = self
            .columns
            .iter()
            .map(|column| column.slice(0, at))
            .collect();
        rest
    }

    /// Returns the size in bytes that the rows have once they are encoded or copied.
    pub(crate) fn bytes(&self) -> usize {
        columns_bytes(&self.columns) + self.len() * size_of::<i64>()
    }

    /// If the delta is too large for an operator, removes its second half and returns that.
    pub(crate) fn split_off_if_large(&mut self) -> Option<Delta> {
        let is_large = self.len() > 1 && self.bytes() > DELTA_BYTES_MAX;

        is_large.then(|| self.split_off(self.len() / 2))
    }

    /// Joins deltas of the stateful task. There must be at least one.
    pub(crate) fn concat(parts: &[Delta]) -> ArrowResult<Delta> {
        let columns: Vec<&[ArrayRef]> = parts.iter().map(|part| &part.columns[..]).collect();
        let weights = parts.iter().flat_map(|part| part.weights.iter().copied());

        Ok(Delta::new(concat_rows(&columns)?, weights.collect()))
    }

    /// Merges equal rows, and drops those whose weights cancel. Also returns the encodings of the remaining rows.
    pub(crate) fn consolidate(self) -> ArrowResult<(Delta, EncodedRows)> {
        let rows = EncodedRows::of(&self.columns, self.len())?;
        let groups = Groups::of(&rows);
        if groups.len() == self.len() {
            return Ok((self, rows));
        }

        let mut kept = Vec::new();
        let mut kept_rows = EncodedRows::default();
        let mut weights = Vec::new();
        for (first_row, weight) in groups.first_rows().iter().zip(groups.sum(&self.weights)) {
            if weight != 0 {
                kept.push(*first_row);
                kept_rows.push(rows.get(*first_row as usize));
                weights.push(weight);
            }
        }

        Ok((
            Delta::new(take_rows(&self.columns, &kept)?, weights),
            kept_rows,
        ))
    }

    /// Returns a writer for the columns at `positions`.
    pub(crate) fn writer(&self, positions: &[usize]) -> ArrowResult<RowWriter> {
        RowWriter::new(positions.iter().map(|position| &self.columns[*position]))
    }

    /// Encodes the columns at `positions`, so that values that compare as equal have equal bytes.
    pub(crate) fn keys(&self, positions: &[usize]) -> ArrowResult<EncodedRows> {
        let writer = self.writer(positions)?.for_comparison();

        Ok(EncodedRows::build(self.len(), |row, bytes| {
            writer.write_row(row, bytes)
        }))
    }

    /// Returns bytes for each row that sort as the rows do by `order`.
    pub(crate) fn sort_keys(&self, order: &[SortKey]) -> ArrowResult<EncodedRows> {
        let positions: Vec<usize> = order.iter().map(|key| key.column).collect();
        let options: Vec<SortOptions> = order.iter().map(|key| key.options()).collect();
        let writer = self.writer(&positions)?.for_comparison();

        Ok(EncodedRows::build(self.len(), |row, bytes| {
            writer.write_sort_key(row, &options, bytes)
        }))
    }
}

pub(crate) fn take_rows(columns: &[ArrayRef], positions: &[u32]) -> ArrowResult<Vec<ArrayRef>> {
    let positions = UInt32Array::from(positions.to_vec());

    columns
        .iter()
        .map(|column| take(column, &positions, None))
        .collect()
}

/// Appends the rows of `parts`, which have the same types. There must be at least one.
pub(crate) fn concat_rows(parts: &[&[ArrayRef]]) -> ArrowResult<Vec<ArrayRef>> {
    if let [only] = parts {
        return Ok(only.iter().map(Arc::clone).collect());
    }

    let mut columns = Vec::new();
    for position in 0..parts[0].len() {
        let pieces: Vec<&dyn Array> = parts.iter().map(|part| part[position].as_ref()).collect();
        columns.push(concat(&pieces)?);
    }
    Ok(columns)
}

/// Collects encoded rows into a [`Delta`].
pub(crate) struct DeltaBuilder<'a> {
    types: &'a [DataType],
    reader: RowReader,
    weights: Vec<i64>,
}

impl<'a> DeltaBuilder<'a> {
    pub(crate) fn new(types: &'a [DataType]) -> ArrowResult<DeltaBuilder<'a>> {
        Ok(DeltaBuilder {
            types,
            reader: RowReader::new(types)?,
            weights: Vec::new(),
        })
    }

    /// Appends the row at the start of `bytes`, and returns the bytes after it.
    pub(crate) fn push<'b>(&mut self, bytes: &'b [u8], weight: i64) -> ArrowResult<&'b [u8]> {
        self.weights.push(weight);
        self.reader.read_row(bytes)
    }

    pub(crate) fn len(&self) -> usize {
        self.weights.len()
    }

    /// Returns whether the rows should be emitted now.
    pub(crate) fn is_full(&self) -> bool {
        self.len() >= EMIT_ROWS
    }

    /// Returns the rows, and starts again without any.
    pub(crate) fn take(&mut self) -> ArrowResult<Delta> {
        let full = std::mem::replace(self, DeltaBuilder::new(self.types)?);

        Ok(Delta::new(full.reader.finish()?, full.weights))
    }
}

/// A list of byte strings in one allocation.
#[derive(Default)]
pub(crate) struct EncodedRows {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl EncodedRows {
    pub(crate) fn of(columns: &[ArrayRef], row_count: usize) -> ArrowResult<EncodedRows> {
        let writer = RowWriter::new(columns)?;

        Ok(EncodedRows::build(row_count, |row, bytes| {
            writer.write_row(row, bytes)
        }))
    }

    /// Calls `write` to append each of `row_count` rows.
    pub(crate) fn build(
        row_count: usize,
        mut write: impl FnMut(usize, &mut Vec<u8>),
    ) -> EncodedRows {
        let mut rows = EncodedRows {
            bytes: Vec::new(),
            ends: Vec::with_capacity(row_count),
        };

        for row in 0..row_count {
            write(row, &mut rows.bytes);
            rows.ends.push(rows.bytes.len());
        }
        rows
    }

    pub(crate) fn push(&mut self, row: &[u8]) {
        self.bytes.extend_from_slice(row);
        self.ends.push(self.bytes.len());
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(crate) fn get(&self, row: usize) -> &[u8] {
        let start = if row == 0 { 0 } else { self.ends[row - 1] };

        &self.bytes[start..self.ends[row]]
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).map(|row| self.get(row))
    }
}

/// The sets of equal rows in a list, in the order in which they first appear.
pub(crate) struct Groups {
    first_rows: Vec<u32>,
    group_of_row: Vec<u32>,
}

impl Groups {
    pub(crate) fn of(rows: &EncodedRows) -> Groups {
        let mut numbers: HashMap<&[u8], u32, RandomState> =
            HashMap::with_capacity_and_hasher(rows.len(), RandomState::default());
        let mut first_rows = Vec::new();
        let mut group_of_row = Vec::with_capacity(rows.len());

        for (row, bytes) in rows.iter().enumerate() {
            let group = *numbers.entry(bytes).or_insert_with(|| {
                first_rows.push(row as u32);
                first_rows.len() as u32 - 1
            });
            group_of_row.push(group);
        }

        Groups {
            first_rows,
            group_of_row,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.first_rows.len()
    }

    pub(crate) fn first_rows(&self) -> &[u32] {
        &self.first_rows
    }

    pub(crate) fn group_of(&self, row: usize) -> usize {
        self.group_of_row[row] as usize
    }

    /// Returns the total of the rows' `weights` for each group.
    pub(crate) fn sum(&self, weights: &[i64]) -> Vec<i64> {
        let mut totals = vec![0; self.len()];

        for (row, weight) in weights.iter().enumerate() {
            totals[self.group_of(row)] += weight;
        }
        totals
    }

    /// Returns the rows of each group, in their original order.
    pub(crate) fn members(&self) -> Members {
        let mut starts = vec![0; self.len() + 1];
        for group in &self.group_of_row {
            starts[*group as usize + 1] += 1;
        }
        for group in 0..self.len() {
            starts[group + 1] += starts[group];
        }

        let mut next_slots = starts.clone();
        let mut rows = vec![0; self.group_of_row.len()];
        for (row, group) in self.group_of_row.iter().enumerate() {
            let slot = &mut next_slots[*group as usize];
            rows[*slot] = row;
            *slot += 1;
        }

        Members { rows, starts }
    }
}

/// The rows of each of some [`Groups`].
pub(crate) struct Members {
    rows: Vec<usize>,
    starts: Vec<usize>,
}

impl Members {
    /// Iterates over the groups. None is empty.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &[usize]> {
        self.starts
            .windows(2)
            .map(|bounds| &self.rows[bounds[0]..bounds[1]])
    }
}
