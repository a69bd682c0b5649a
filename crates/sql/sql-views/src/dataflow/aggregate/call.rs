//! Updates one aggregate of a `GROUP BY`.
//!
//! | aggregate | stored besides its result | cost of a change |
//! |---|---|---|
//! | count, sum, variance | nothing | constant |
//! | the same with `DISTINCT` | the group's values | one lookup |
//! | minimum, first value | the group's values, if rows can be removed | one lookup, and one more if the result goes |
//! | any other | the group's values | reads them all |

use crate::dataflow::accumulators::{Accumulator, Addends, Chosen, Spread};
use crate::dataflow::expressions::{InputSchema, conform, record_batch, sort_exprs};
use crate::dataflow::state::{
    Entry, Multiset, NodeId, ROW_BYTES_MAX, add_copies, append_digest, counts_of,
};
use crate::dataflow::{Delta, DeltaBuilder, EncodedRows, Groups, Store};
use crate::error::{PlanResult, RunResult};
use crate::functions::{Functions, aggregate_function};
use crate::plan::{self, AggregateCall, Method, SortKey};
use datafusion::arrow::array::{Array, ArrayRef, AsArray};
use datafusion::arrow::datatypes::{DataType, SchemaRef};
use datafusion::error::DataFusionError;
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::expr::{AggregateFunction, NullTreatment};
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::physical_expr::aggregate::{AggregateFunctionExpr, LoweredAggregateBuilder};
use sql_batch::BatchError;
use sql_batch::rows::RowWriter;
use std::sync::Arc;

/// The rows of a delta, with their groups.
pub(super) struct GroupedRows<'a> {
    pub(super) delta: &'a Delta,
    pub(super) grouping: &'a Groups,
    /// The key of each group.
    pub(super) keys: Vec<&'a [u8]>,
}

pub(super) struct Call {
    id: NodeId,
    /// The table of the groups' values.
    table: u16,
    plan: AggregateCall,
    is_append_only: bool,
    result_type: DataType,
    empty: Accumulator,
    /// Present for [`Method::Recompute`].
    recomputation: Option<Recomputation>,
}

/// The change of the number of copies of one value in one group.
struct ValueChange {
    group: usize,
    /// A row of the delta that has the value.
    row: usize,
    key: Vec<u8>,
    value: Vec<u8>,
    weight: i64,
}

impl Call {
    /// Compiles the call at position `index` of `aggregate`.
    pub(super) fn new(
        id: NodeId,
        aggregate: &plan::Aggregate,
        index: usize,
        input_types: &[DataType],
        result_type: &DataType,
        functions: &Functions,
    ) -> PlanResult<Call> {
        let plan = aggregate.calls[index].clone();
        let types: Vec<DataType> = plan
            .columns
            .iter()
            .map(|column| input_types[*column].clone())
            .collect();

        let mut recomputation = None;
        let empty = match &plan.method {
            Method::Count => Accumulator::Count(0),
            Method::Sum => Accumulator::sum(&types[0]),
            Method::Variance { .. } => Accumulator::Moments {
                count: 0,
                sums: Box::default(),
            },
            Method::First { .. } => Accumulator::First(None),
            Method::Recompute { .. } => {
                let compiled =
                    recomputation.insert(Recomputation::new(&plan, types, result_type, functions)?);
                Accumulator::Recomputed(compiled.evaluate(&[])?)
            }
        };

        Ok(Call {
            id,
            // Table 0 holds the accumulators of the groups.
            table: u16::try_from(index + 1)
                .map_err(|_| BatchError::new("54001", "too many aggregates"))?,
            plan,
            is_append_only: aggregate.is_append_only,
            result_type: result_type.clone(),
            empty,
            recomputation,
        })
    }

    pub(super) fn empty_accumulator(&self) -> Accumulator {
        self.empty.clone()
    }

    pub(super) fn write_result(
        &self,
        accumulator: &Accumulator,
        bytes: &mut Vec<u8>,
    ) -> Option<()> {
        let spread = match self.plan.method {
            Method::Variance {
                is_sample,
                is_standard_deviation,
            } => Spread {
                is_sample,
                is_standard_deviation,
            },
            _ => Spread::default(),
        };

        accumulator.write_result(&self.result_type, spread, bytes)
    }

    /// Returns whether the call's sort keys become keys of the store.
    pub(super) fn stores_sorted_values(&self) -> bool {
        match self.plan.method {
            Method::Count | Method::Sum | Method::Variance { .. } => false,
            Method::First { .. } => !self.is_append_only,
            Method::Recompute { .. } => true,
        }
    }

    /// Returns the order of the call's rows, by the columns of the aggregate's input.
    pub(super) fn input_order(&self) -> Vec<SortKey> {
        let order: &[SortKey] = match &self.plan.method {
            Method::First { order, .. } | Method::Recompute { order, .. } => order,
            Method::Count | Method::Sum | Method::Variance { .. } => &[],
        };

        let in_input = |key: &SortKey| SortKey {
            column: self.plan.columns[key.column],
            ..*key
        };
        order.iter().map(in_input).collect()
    }

    /// Applies `rows` to the accumulator of each of their groups.
    pub(super) fn update(
        &self,
        rows: &GroupedRows<'_>,
        accumulators: &mut [&mut Accumulator],
        store: &mut dyn Store,
    ) -> RunResult<()> {
        let counted = self.counted_rows(rows.delta);

        match &self.plan.method {
            Method::Count | Method::Sum | Method::Variance { .. } => {
                self.add_up(rows, &counted, accumulators, store)
            }
            Method::First { .. } if self.is_append_only => {
                self.choose_from_added(rows, &counted, accumulators)
            }
            Method::First { .. } => self.choose_from_stored(rows, &counted, accumulators, store),
            Method::Recompute { .. } => self.recompute(rows, &counted, accumulators, store),
        }
    }

    /// Returns the positions of the rows that the aggregate does not ignore.
    fn counted_rows(&self, delta: &Delta) -> Vec<usize> {
        let required: &[usize] = match self.plan.method {
            Method::Count | Method::Sum | Method::Variance { .. } => &self.plan.columns,
            Method::First {
                skips_nulls: true, ..
            } => &self.plan.columns[..1],
            Method::First { .. } | Method::Recompute { .. } => &[],
        };

        let mut rows: Vec<usize> = (0..delta.len()).collect();
        for nulls in required
            .iter()
            .filter_map(|column| delta.columns[*column].logical_nulls())
        {
            rows.retain(|row| nulls.is_valid(*row));
        }
        if let Some(column) = self.plan.filter {
            let filter = delta.columns[column].as_boolean();
            rows.retain(|row| filter.is_valid(*row) && filter.value(*row));
        }
        rows
    }

    fn values_of(&self, rows: &GroupedRows<'_>, group: usize) -> Multiset {
        self.id.multiset(self.table, rows.keys[group])
    }

    /// Merges the `counted` rows that have the same group, sort key and value.
    fn value_changes(
        &self,
        rows: &GroupedRows<'_>,
        counted: &[usize],
        values: &RowWriter,
    ) -> RunResult<Vec<ValueChange>> {
        let sort_keys = rows.delta.sort_keys(&self.input_order())?;

        let identities = EncodedRows::build(counted.len(), |index, bytes| {
            let row = counted[index];
            bytes.extend(rows.grouping.group_of(row).to_ne_bytes());
            bytes.extend_from_slice(sort_keys.get(row));
            values.write_row(row, bytes);
        });
        let distinct = Groups::of(&identities);
        let weights: Vec<i64> = counted.iter().map(|row| rows.delta.weights[*row]).collect();

        let mut changes = Vec::with_capacity(distinct.len());
        for (first, weight) in distinct.first_rows().iter().zip(distinct.sum(&weights)) {
            if weight == 0 {
                continue;
            }

            let row = counted[*first as usize];
            let group = rows.grouping.group_of(row);
            let mut value = Vec::new();
            values.write_row(row, &mut value);

            changes.push(ValueChange {
                group,
                row,
                key: self.values_of(rows, group).key(sort_keys.get(row), &value),
                value,
                weight,
            });
        }
        Ok(changes)
    }

    /// Adds the `counted` rows to a count or a sum. With `DISTINCT`, a value counts when it enters or leaves its group.
    fn add_up(
        &self,
        rows: &GroupedRows<'_>,
        counted: &[usize],
        accumulators: &mut [&mut Accumulator],
        store: &mut dyn Store,
    ) -> RunResult<()> {
        let addends = match self.plan.method {
            Method::Count => Addends::None,
            _ => Addends::of(&rows.delta.columns[self.plan.columns[0]]),
        };

        if !self.plan.is_distinct {
            for &row in counted {
                accumulators[rows.grouping.group_of(row)].add(
                    &addends,
                    row,
                    rows.delta.weights[row],
                );
            }
            return Ok(());
        }

        let values = rows.delta.writer(&self.plan.columns)?.for_comparison();
        for change in self.value_changes(rows, counted, &values)? {
            // If no row is ever removed, the number of copies of a known value does not matter.
            if self.is_append_only && counts_of(store, &change.key)?.copies > 0 {
                continue;
            }

            let transition = add_copies(store, &change.key, &[], change.weight)?;
            accumulators[change.group].add(&addends, change.row, transition.presence_change());
        }
        Ok(())
    }

    /// Finds the first row of each group, where no row is ever removed.
    fn choose_from_added(
        &self,
        rows: &GroupedRows<'_>,
        counted: &[usize],
        accumulators: &mut [&mut Accumulator],
    ) -> RunResult<()> {
        let sort_keys = rows.delta.sort_keys(&self.input_order())?;
        let values = rows.delta.writer(&self.plan.columns[..1])?;

        let mut value = Vec::new();
        let mut position = Vec::new();
        for &row in counted {
            value.clear();
            values.write_row(row, &mut value);

            position.clear();
            position.extend_from_slice(sort_keys.get(row));
            append_digest(&value, &mut position);

            offer(accumulators[rows.grouping.group_of(row)], &position, &value);
        }
        Ok(())
    }

    /// Finds the first row of each group, and reads the next one from the store if that has been removed.
    fn choose_from_stored(
        &self,
        rows: &GroupedRows<'_>,
        counted: &[usize],
        accumulators: &mut [&mut Accumulator],
        store: &mut dyn Store,
    ) -> RunResult<()> {
        let values = rows.delta.writer(&self.plan.columns[..1])?;

        let mut has_lost_first = vec![false; accumulators.len()];
        for change in self.value_changes(rows, counted, &values)? {
            let transition = add_copies(store, &change.key, &change.value, change.weight)?;
            let position = self.values_of(rows, change.group).position(&change.key);
            let accumulator = &mut *accumulators[change.group];

            if transition.after > 0 {
                offer(accumulator, position, &change.value);
            } else if matches!(accumulator, Accumulator::First(Some(chosen)) if chosen.position == position)
            {
                has_lost_first[change.group] = true;
            }
        }

        for group in (0..accumulators.len()).filter(|group| has_lost_first[*group]) {
            let stored = self.values_of(rows, group);

            let first = stored
                .first_copies(store, 1, "a group")?
                .pop()
                .map(|entry| Chosen {
                    position: stored.position(&entry.key).to_vec(),
                    value: entry.row,
                });
            *accumulators[group] = Accumulator::First(first);
        }
        Ok(())
    }

    /// Stores the changed values, and aggregates each changed group again from all of its values.
    fn recompute(
        &self,
        rows: &GroupedRows<'_>,
        counted: &[usize],
        accumulators: &mut [&mut Accumulator],
        store: &mut dyn Store,
    ) -> RunResult<()> {
        let recomputation = self
            .recomputation
            .as_ref()
            .expect("the call should have been compiled for its method");
        let values = rows.delta.writer(&self.plan.columns)?;

        let mut is_changed = vec![false; accumulators.len()];
        for change in self.value_changes(rows, counted, &values)? {
            add_copies(store, &change.key, &change.value, change.weight)?;
            is_changed[change.group] = true;
        }

        for group in (0..accumulators.len()).filter(|group| is_changed[*group]) {
            let stored = self.values_of(rows, group);
            let entries = stored.first_copies(
                store,
                usize::MAX,
                "a group of an aggregate such as array_agg",
            )?;

            *accumulators[group] = Accumulator::Recomputed(recomputation.evaluate(&entries)?);
        }
        Ok(())
    }
}

/// Makes a row the chosen one if it comes before that.
fn offer(accumulator: &mut Accumulator, position: &[u8], value: &[u8]) {
    if matches!(accumulator, Accumulator::First(Some(chosen)) if *chosen.position <= *position) {
        return;
    }

    *accumulator = Accumulator::First(Some(Chosen {
        position: position.to_vec(),
        value: value.to_vec(),
    }));
}

/// An aggregate that DataFusion computes.
struct Recomputation {
    function: Arc<AggregateFunctionExpr>,
    types: Vec<DataType>,
    schema: SchemaRef,
    result_type: DataType,
}

impl Recomputation {
    /// Creates DataFusion's aggregate for `call`, whose columns have `types`.
    fn new(
        call: &AggregateCall,
        types: Vec<DataType>,
        result_type: &DataType,
        functions: &Functions,
    ) -> PlanResult<Self> {
        let Method::Recompute {
            name,
            arguments,
            order,
            skips_nulls,
        } = &call.method
        else {
            unreachable!("only this method is recomputed");
        };

        let input = InputSchema::new(&types, functions)?;
        let arguments = arguments.iter().map(|argument| input.expr(argument));
        let expr = Expr::AggregateFunction(AggregateFunction::new_udf(
            aggregate_function(name)?,
            arguments.collect::<PlanResult<_>>()?,
            call.is_distinct,
            None,
            sort_exprs(order),
            skips_nulls.then_some(NullTreatment::IgnoreNulls),
        ));

        let schema = input.arrow();
        let properties = ExecutionProps::new();
        let context = PhysicalPlanningContext::default();
        let lowered =
            LoweredAggregateBuilder::new(&expr, &input.schema, &schema, &properties, &context)
                .build()?;

        Ok(Recomputation {
            function: lowered.aggregate,
            types,
            schema,
            result_type: result_type.clone(),
        })
    }

    /// Returns the encoded result for the rows of a group, or no bytes if the function fails or the result is too long.
    fn evaluate(&self, entries: &[Entry]) -> Result<Vec<u8>, DataFusionError> {
        let mut rows = DeltaBuilder::new(&self.types)?;
        for entry in entries {
            for _ in 0..entry.counts.copies {
                rows.push(&entry.row, 1)?;
            }
        }
        let rows = rows.take()?;

        let mut result = Vec::new();
        if let Ok(value) = self.accumulate(rows) {
            RowWriter::new([&conform(value, &self.result_type)?])?.write_row(0, &mut result);
        }
        if result.len() > ROW_BYTES_MAX {
            return Ok(Vec::new());
        }
        Ok(result)
    }

    /// Runs the aggregate over `rows`. DataFusion's accumulators take the `ORDER BY` values after the arguments.
    fn accumulate(&self, rows: Delta) -> Result<ArrayRef, DataFusionError> {
        let row_count = rows.len();
        let batch = record_batch(&self.schema, rows.columns, row_count)?;
        let mut accumulator = self.function.create_accumulator()?;

        if row_count > 0 {
            let sort_keys = self
                .function
                .order_bys()
                .iter()
                .map(|key| Arc::clone(&key.expr));

            let mut arguments = Vec::new();
            for argument in self.function.expressions().into_iter().chain(sort_keys) {
                arguments.push(argument.evaluate(&batch)?.into_array_of_size(row_count)?);
            }
            accumulator.update_batch(&arguments)?;
        }

        accumulator.evaluate()?.to_array()
    }
}
