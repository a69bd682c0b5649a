//! A filter that compares a column with the current time, such as `at > now() - INTERVAL '1 hour'`.
//!
//! The rows are stored in the order of that column. A *boundary* separates those below the threshold from those above
//! it. When the threshold moves, the rows between the old and the new boundary enter or leave the result.

use super::delta::EMIT_ROWS;
use super::expressions::{Expressions, InputSchema};
use super::state::{Multiset, NodeId, add_copies, reject_long_sort_keys};
use super::{Delta, DeltaBuilder, Store};
use crate::dataflow::operator::{Context, Emit, Operator};
use crate::error::{PlanResult, RunResult, unsupported};
use crate::functions::Functions;
use crate::plan::{self, Comparison, Scalar, SortKey};
use datafusion::arrow::array::{ArrayRef, BooleanArray, TimestampMillisecondArray};
use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::logical_expr::ExprSchemable;
use std::ops::{Bound, ControlFlow, Range};
use std::sync::Arc;

const ROWS_TABLE: u16 = 0;
const BOUNDARY_TABLE: u16 = 1;

/// The size of the rows that cross the boundary in one batch. If more are due, the next batches continue.
const CROSSING_BYTES_MAX: usize = 32 << 20;
/// The size that a row counts for besides its key and value.
const ROW_OVERHEAD_BYTES: usize = 128;

/// Sorts after every row that has the same value, because no row starts with this byte.
const AFTER_EQUAL_ROWS: u8 = 0xff;

/// The times at which a threshold is tested for decreases: every 7 hours for four years from 2024, which covers every
/// hour of the day, every length of a month, and the changes of daylight saving time.
const SAMPLE_START_MS: i64 = 1_704_067_200_000;
const SAMPLE_STEP_MS: i64 = 7 * 3_600_000 + 1;
const SAMPLE_COUNT: i64 = 5_000;

pub(super) struct TimeFilter {
    id: NodeId,
    plan: plan::TimeFilter,
    threshold: Expressions,
    types: Vec<DataType>,
}

fn clock_type() -> DataType {
    DataType::Timestamp(TimeUnit::Millisecond, Some("+00:00".into()))
}

fn clock_column(times_ms: Vec<i64>) -> ArrayRef {
    Arc::new(TimestampMillisecondArray::from(times_ms).with_data_type(clock_type()))
}

fn ascending(column: usize) -> [SortKey; 1] {
    [SortKey {
        column,
        is_descending: false,
        nulls_first: true,
    }]
}

/// Returns whether `threshold` is a time that never decreases. `now() - INTERVAL '1 month'` does, on March 31.
pub(crate) fn is_monotonic(threshold: &Scalar, functions: &Functions) -> PlanResult<bool> {
    let clock = InputSchema::new(&[clock_type()], functions)?;
    let ty = clock.expr(threshold)?.get_type(&clock.schema)?;

    let times: Vec<i64> = (0..SAMPLE_COUNT)
        .map(|step| SAMPLE_START_MS + step * SAMPLE_STEP_MS)
        .collect();
    let sample_count = times.len();
    let columns = clock
        .compile([(threshold, &ty)])?
        .evaluate_all(vec![clock_column(times)], sample_count)?;
    if columns[0].logical_null_count() > 0 {
        return unsupported(
            "a comparison with a time that can be NULL",
            "compare with now() directly",
        );
    }

    let thresholds = Delta::new(columns, vec![1; sample_count]).sort_keys(&ascending(0))?;
    Ok(thresholds.iter().is_sorted())
}

impl TimeFilter {
    pub(super) fn new(
        id: NodeId,
        plan: &plan::TimeFilter,
        types: Vec<DataType>,
        functions: &Functions,
    ) -> PlanResult<TimeFilter> {
        let clock = InputSchema::new(&[clock_type()], functions)?;

        Ok(TimeFilter {
            id,
            plan: plan.clone(),
            threshold: clock.compile([(&plan.threshold, &types[plan.column])])?,
            types,
        })
    }

    fn rows(&self) -> Multiset {
        self.id.multiset(ROWS_TABLE, &[])
    }

    fn keeps_rows_above(&self) -> bool {
        matches!(
            self.plan.comparison,
            Comparison::Greater | Comparison::GreaterOrEqual
        )
    }

    /// Returns the lowest key that is above the threshold at `now_ms`.
    fn boundary_at(&self, now_ms: i64) -> RunResult<Vec<u8>> {
        let threshold = self
            .threshold
            .evaluate_all(vec![clock_column(vec![now_ms])], 1)?;
        let sort_keys = Delta::new(threshold, vec![1]).sort_keys(&ascending(0))?;

        let mut boundary = self.rows().key(sort_keys.get(0), &[]);
        if matches!(
            self.plan.comparison,
            Comparison::Greater | Comparison::LessOrEqual
        ) {
            boundary.push(AFTER_EQUAL_ROWS);
        }
        Ok(boundary)
    }

    /// Moves the boundary toward the threshold, past rows of about `bytes_max` at most. Emits those rows, and returns
    /// the new boundary.
    ///
    /// The boundary is stored only if a row has crossed it. Otherwise the stored one still separates the same rows.
    fn move_boundary(
        &self,
        bytes_max: usize,
        context: &mut Context<'_>,
        emit: Emit<'_>,
    ) -> RunResult<Vec<u8>> {
        let boundary_key = self.id.key(BOUNDARY_TABLE, &[]);
        let target = self.boundary_at(context.now_ms)?;
        let Some(old) = context.store.get(&boundary_key).map(|old| old.into_owned()) else {
            return Ok(target);
        };

        if target < old && self.plan.is_monotonic {
            // The clock of this node is behind, or has been set back. The rows below the boundary are gone.
            return Ok(old);
        }

        // A rising boundary takes rows from above it to below it.
        let weight_of_rising = if self.keeps_rows_above() { -1 } else { 1 };
        let (new, crossed_rows) = if target >= old {
            let new = end_of_first_rows(&old..&target, bytes_max, context.store);
            let crossed_rows = self.emit_rows(&old..&new, weight_of_rising, context, emit)?;
            (new, crossed_rows)
        } else {
            let new = start_of_last_rows(&target..&old, bytes_max, context.store);
            let crossed_rows = self.emit_rows(&new..&old, -weight_of_rising, context, emit)?;
            (new, crossed_rows)
        };

        if crossed_rows > 0 {
            context.store.put(&boundary_key, Some(&new));
        }
        Ok(new)
    }

    /// Emits the rows whose keys are in `keys`, with their counts times `weight`. Returns their number.
    fn emit_rows(
        &self,
        keys: Range<&[u8]>,
        weight: i64,
        context: &mut Context<'_>,
        emit: Emit<'_>,
    ) -> RunResult<usize> {
        let mut from = Bound::Included(keys.start.to_vec());
        let mut total = 0;

        loop {
            let mut count = 0;
            let mut entries =
                self.rows()
                    .scan(context.store, from.as_ref().map(Vec::as_slice), |entry| {
                        count += 1;
                        *entry.key < *keys.end && count < EMIT_ROWS
                    })?;
            // The scan also returns the entry at which it stopped, which can be beyond the range.
            entries.retain(|entry| *entry.key < *keys.end);

            let mut changes = DeltaBuilder::new(&self.types)?;
            for entry in &entries {
                changes.push(&entry.row, weight * entry.counts.copies)?;
                // The boundary never moves back, so a row that is now below it cannot cross again.
                if self.plan.is_monotonic {
                    context.store.put(&entry.key, None);
                }
            }
            total += entries.len();
            emit(changes.take()?, context)?;

            match entries.pop() {
                Some(last) => from = Bound::Excluded(last.key),
                None => return Ok(total),
            }
        }
    }
}

/// Returns the end of the longest part at the start of `keys` whose rows have about `bytes_max` at most.
fn end_of_first_rows(keys: Range<&[u8]>, bytes_max: usize, store: &dyn Store) -> Vec<u8> {
    let mut end = keys.end.to_vec();
    let mut bytes = 0;

    store.scan(Bound::Included(keys.start), &mut |key, value| {
        if key >= keys.end {
            return ControlFlow::Break(());
        }
        if bytes >= bytes_max {
            end = key.to_vec();
            return ControlFlow::Break(());
        }

        bytes += key.len() + value.len() + ROW_OVERHEAD_BYTES;
        ControlFlow::Continue(())
    });
    end
}

/// Returns the start of the longest part at the end of `keys` whose rows have about `bytes_max` at most.
fn start_of_last_rows(keys: Range<&[u8]>, bytes_max: usize, store: &dyn Store) -> Vec<u8> {
    let mut total_bytes = 0;
    store.scan(Bound::Included(keys.start), &mut |key, value| {
        if key >= keys.end {
            return ControlFlow::Break(());
        }

        total_bytes += key.len() + value.len() + ROW_OVERHEAD_BYTES;
        ControlFlow::Continue(())
    });

    match total_bytes.checked_sub(bytes_max) {
        Some(excess_bytes @ 1..) => end_of_first_rows(keys, excess_bytes, store),
        _ => keys.start.to_vec(),
    }
}

impl Operator for TimeFilter {
    fn advance_time(&self, context: &mut Context<'_>, emit: Emit<'_>) -> RunResult<()> {
        self.move_boundary(CROSSING_BYTES_MAX, context, emit)
            .map(drop)
    }

    /// Stores the rows of `delta` that can cross the boundary later, and emits those that are in the result now.
    fn apply(
        &self,
        _: usize,
        delta: Delta,
        context: &mut Context<'_>,
        emit: Emit<'_>,
    ) -> RunResult<()> {
        // Rows cross only once in a batch, when time advances.
        let boundary = self.move_boundary(0, context, emit)?;
        context
            .store
            .put(&self.id.key(BOUNDARY_TABLE, &[]), Some(&boundary));

        let order = ascending(self.plan.column);
        let (delta, rows) = reject_long_sort_keys(delta, &order, context.rejects)?.consolidate()?;
        let sort_keys = delta.sort_keys(&order)?;
        let values = delta.writer(&[self.plan.column])?;

        let stored = self.rows();
        let mut is_in_result = vec![false; delta.len()];
        // A comparison with NULL is never true, so such a row is neither stored nor emitted.
        for row in (0..delta.len()).filter(|row| !values.has_null(*row)) {
            let key = stored.key(sort_keys.get(row), rows.get(row));
            let is_above = key >= boundary;

            // A row below a boundary that only rises can never cross it, so it need not be stored.
            if is_above || !self.plan.is_monotonic {
                add_copies(context.store, &key, rows.get(row), delta.weights[row])?;
            }
            is_in_result[row] = is_above == self.keeps_rows_above();
        }

        emit(delta.filter(&BooleanArray::from(is_in_result))?, context)
    }
}
