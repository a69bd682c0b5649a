//! Window functions. DataFusion computes them for each changed partition, before and after the change.
//!
//! Ties always come in the same order, so the first computation reproduces the rows that were emitted earlier.
//!
//! The rows of a partition are stored last row first. If each result depends only on a fixed number of neighbors, a
//! change reads just the rows after it and a few before it. Otherwise it reads the whole partition.

mod call;

use super::delta::{EMIT_ROWS, concat_rows};
use super::expressions::{InputSchema, record_batch};
use super::state::{Entry, ExpandedSize, Multiset, NodeId, add_copies, reject_long_sort_keys};
use super::{Delta, DeltaBuilder, Groups, Store};
use crate::dataflow::operator::{Context, Emit, Operator};
use crate::error::{PlanResult, RunResult};
use crate::functions::Functions;
use crate::plan::{self, SortKey};
use call::Call;
use datafusion::arrow::array::{ArrayRef, BooleanArray, RecordBatch};
use datafusion::arrow::datatypes::{DataType, SchemaRef};
use sql_batch::BatchError;
use std::ops::{Bound, Range};

const ROWS_TABLE: u16 = 0;

pub(super) struct Window {
    id: NodeId,
    partition: Vec<usize>,
    /// The reverse of the window's order.
    stored_order: Vec<SortKey>,
    calls: Vec<Call>,
    /// The number of rows before a change that must be read, or `None` for all of them.
    rows_before_change: Option<usize>,
    input_types: Vec<DataType>,
    schema: SchemaRef,
    result_types: Vec<DataType>,
}

/// Versions of partitions whose results have yet to be computed.
struct Versions<'a> {
    rows: DeltaBuilder<'a>,
    /// The rows of each version.
    ranges: Vec<Range<usize>>,
}

/// The position of a row that has no result, and the reason.
type Failure = (usize, BatchError);

impl Window {
    /// Compiles the calls of `window`. `types` has the `input_types`, followed by the result type of each call.
    pub(super) fn new(
        id: NodeId,
        window: &plan::Window,
        input_types: Vec<DataType>,
        mut types: Vec<DataType>,
        functions: &Functions,
    ) -> PlanResult<Window> {
        let input = InputSchema::new(&input_types, functions)?;
        let calls = window
            .calls
            .iter()
            .map(|call| Call::new(call, &window.order, &input));
        let calls: Vec<Call> = calls.collect::<PlanResult<_>>()?;

        let rows_before_change = rows_before_change(&calls);

        // The rows are stored last row first, so that a scan can stop shortly before the changed rows.
        let reverse = |key: &SortKey| SortKey {
            column: key.column,
            is_descending: !key.is_descending,
            nulls_first: !key.nulls_first,
        };
        Ok(Window {
            id,
            partition: window.partition.clone(),
            stored_order: window.order.iter().map(reverse).collect(),
            calls,
            rows_before_change,
            schema: input.arrow(),
            result_types: types.split_off(input_types.len()),
            input_types,
        })
    }

    /// Returns the rows of `partition` that are needed for changes whose highest key is `earliest_change`.
    ///
    /// The results of the first of those rows lack part of their frames. They are equally wrong before and after the
    /// change, so they cancel.
    fn read_rows(
        &self,
        partition: &Multiset,
        earliest_change: &[u8],
        store: &dyn Store,
    ) -> RunResult<Vec<Entry>> {
        let mut size = ExpandedSize::default();
        let mut rows_before: usize = 0;

        let entries = partition.scan(store, Bound::Unbounded, |entry| {
            let copies = entry.counts.copies as usize;
            size.add(&entry.row, copies);
            if *entry.key > *earliest_change {
                rows_before = rows_before.saturating_add(copies);
            }

            let has_enough = self
                .rows_before_change
                .is_some_and(|needed| rows_before > needed);
            !has_enough && size.fits()
        })?;

        size.check("a partition of a window function")?;
        Ok(entries)
    }

    /// Computes the results of `versions`, and emits the rows that differ between them.
    fn emit_versions(
        &self,
        versions: &mut Versions<'_>,
        context: &mut Context<'_>,
        emit: Emit<'_>,
    ) -> RunResult<()> {
        let mut rows = versions.rows.take()?;
        let ranges = std::mem::take(&mut versions.ranges);
        if ranges.is_empty() {
            return Ok(());
        }

        let batch = record_batch(&self.schema, rows.columns.clone(), rows.len())?;
        let mut results = Vec::new();
        let mut is_kept = vec![true; rows.len()];

        for range in ranges {
            let version = batch.slice(range.start, range.len());
            let (columns, failures) = self.evaluate_calls(&version)?;
            results.push(columns);

            // A row is rejected only once, with the error of its first call that fails.
            for (position, error) in failures {
                let row = range.start + position;
                if is_kept[row] {
                    context.rejects.add(&rows, row, error)?;
                    is_kept[row] = false;
                }
            }
        }

        let results: Vec<&[ArrayRef]> = results.iter().map(Vec::as_slice).collect();
        rows.columns.extend(concat_rows(&results)?);

        // The old rows have weight -1 and the new ones 1, so those whose results are unchanged cancel.
        let (changes, _) = rows.filter(&BooleanArray::from(is_kept))?.consolidate()?;
        emit(changes, context)
    }

    /// Returns the results of each call for the rows of one version of a partition, and the failures of all calls.
    fn evaluate_calls(&self, rows: &RecordBatch) -> RunResult<(Vec<ArrayRef>, Vec<Failure>)> {
        let mut columns = Vec::new();
        let mut failures = Vec::new();

        for (call, ty) in self.calls.iter().zip(&self.result_types) {
            let evaluated = call.evaluate(rows, ty)?;
            columns.push(evaluated.values);
            failures.extend(evaluated.failures);
        }
        Ok((columns, failures))
    }
}

impl Operator for Window {
    /// Applies `delta`, and emits the results that differ between the old and the new version of each partition.
    fn apply(
        &self,
        _: usize,
        delta: Delta,
        context: &mut Context<'_>,
        emit: Emit<'_>,
    ) -> RunResult<()> {
        let (delta, rows) =
            reject_long_sort_keys(delta, &self.stored_order, context.rejects)?.consolidate()?;
        let sort_keys = delta.sort_keys(&self.stored_order)?;
        let partition_keys = delta.keys(&self.partition)?;

        let mut versions = Versions {
            rows: DeltaBuilder::new(&self.input_types)?,
            ranges: Vec::new(),
        };
        for members in Groups::of(&partition_keys).members().iter() {
            let partition = self.id.multiset(ROWS_TABLE, partition_keys.get(members[0]));
            let keys: Vec<Vec<u8>> = members
                .iter()
                .map(|row| partition.key(sort_keys.get(*row), rows.get(*row)))
                .collect();
            // The stored order is reversed, so the highest key is the earliest row.
            let earliest_change = keys.iter().max().expect("a group should have a row");
            let read_rows = |store: &dyn Store| self.read_rows(&partition, earliest_change, store);

            versions.add(&read_rows(context.store)?, -1)?;

            for (row, key) in members.iter().zip(&keys) {
                add_copies(context.store, key, rows.get(*row), delta.weights[*row])?;
            }
            versions.add(&read_rows(context.store)?, 1)?;

            if versions.rows.len() >= EMIT_ROWS {
                self.emit_versions(&mut versions, context, emit)?;
            }
        }

        self.emit_versions(&mut versions, context, emit)
    }
}

impl Versions<'_> {
    /// Adds the stored rows of a partition in the window's order, each copy with `weight`.
    fn add(&mut self, entries: &[Entry], weight: i64) -> RunResult<()> {
        let start = self.rows.len();

        for entry in entries.iter().rev() {
            for _ in 0..entry.counts.copies {
                self.rows.push(&entry.row, weight)?;
            }
        }

        if self.rows.len() > start {
            self.ranges.push(start..self.rows.len());
        }
        Ok(())
    }
}

/// Returns the number of rows before a change that `calls` need, or `None` if they need all of them.
fn rows_before_change(calls: &[Call]) -> Option<usize> {
    let mut before = 0;
    let mut after = 0;
    for call in calls {
        let reach = call.reach()?;
        before = reach.before.max(before);
        after = reach.after.max(after);
    }

    // A change affects the rows whose frames reach it, and those need the frames of all calls.
    Some(before + after)
}
