//! Gives a result without a key one: the whole row, with a number from 1 that tells its copies apart.

use super::Delta;
use super::delta::EMIT_ROWS;
use super::state::{NodeId, add_copies};
use crate::dataflow::operator::{Context, Emit, Operator};
use crate::error::RunResult;
use datafusion::arrow::array::Int64Array;
use std::sync::Arc;

const COUNTS_TABLE: u16 = 0;

pub(super) struct NumberDuplicates {
    id: NodeId,
}

/// The copies that are added or removed.
#[derive(Default)]
struct Copies {
    rows: Vec<u32>,
    numbers: Vec<i64>,
    weights: Vec<i64>,
}

impl NumberDuplicates {
    pub(super) fn new(id: NodeId) -> NumberDuplicates {
        NumberDuplicates { id }
    }
}

impl Operator for NumberDuplicates {
    /// Emits each added or removed copy of a row as a row of its own, with the number of the copy as its last column.
    fn apply(
        &self,
        _: usize,
        delta: Delta,
        context: &mut Context<'_>,
        emit: Emit<'_>,
    ) -> RunResult<()> {
        let (delta, rows) = delta.consolidate()?;

        let mut copies = Copies::default();
        for (row, weight) in delta.weights.iter().enumerate() {
            let key = self.id.key(COUNTS_TABLE, rows.get(row));
            let count = add_copies(context.store, &key, &[], *weight)?;

            // The copies of a row are numbered from 1, so only the highest numbers are added or removed.
            let lowest = count.before.min(count.after) + 1;
            let highest = count.before.max(count.after);
            for number in lowest..=highest {
                copies.rows.push(row as u32);
                copies.numbers.push(number);
                copies.weights.push(weight.signum());

                if copies.rows.len() == EMIT_ROWS {
                    emit(std::mem::take(&mut copies).into_delta(&delta)?, context)?;
                }
            }
        }

        emit(copies.into_delta(&delta)?, context)
    }
}

impl Copies {
    fn into_delta(self, input: &Delta) -> RunResult<Delta> {
        let mut columns = input.take(&self.rows)?.columns;
        columns.push(Arc::new(Int64Array::from(self.numbers)));

        Ok(Delta::new(columns, self.weights))
    }
}
