//! Reduces the records of a table to the latest row of each key.
//!
//! DataFusion's sort, which obeys the memory limit and spills, orders the records by key, partition and offset. One
//! pass then picks each key's row in constant memory:
//!
//! - Within a partition, the record with the highest offset wins.
//! - A key is in several partitions if partitions were added or producers use different partitioners. Among the winners
//!   of those partitions, the one with the highest record timestamp wins, and then the one in the highest partition.
//! - If the winner is a tombstone, the key has no row.

use crate::scan::columns::{Origin, ScanColumn};
use datafusion::arrow::array::{
    AsArray, BinaryArray, BooleanArray, Int32Array, Int64Array, UInt64Array,
};
use datafusion::arrow::compute::take_record_batch;
use datafusion::arrow::datatypes::{Int32Type, Int64Type, Schema};
use datafusion::arrow::record_batch::RecordBatch;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{
    EquivalenceProperties, LexOrdering, OrderingRequirements, PhysicalSortExpr,
};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, Distribution, ExecutionPlan, InputDistributionRequirements,
    Partitioning, PhysicalExpr, PlanProperties, SendableRecordBatchStream, Statistics,
    StatisticsArgs,
};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use sql_planner::Type;
use std::fmt;
use std::sync::Arc;

// The positions of the extra columns, counted from the first of them.
const KEY: usize = 0;
const PARTITION: usize = 1;
const OFFSET: usize = 2;
const TIMESTAMP: usize = 3;
const IS_TOMBSTONE: usize = 4;
const EXTRA_COLUMN_COUNT: usize = 5;

/// Returns the columns that a table's scan must produce after the selected ones.
pub(super) fn extra_columns() -> [ScanColumn; EXTRA_COLUMN_COUNT] {
    [
        ScanColumn::new("__key", Type::Bytes, Origin::CanonicalKey),
        ScanColumn::new("__partition", Type::Int, Origin::Partition),
        ScanColumn::new("__offset", Type::BigInt, Origin::Offset),
        ScanColumn::new("__timestamp", Type::BigInt, Origin::RecordTimestamp),
        ScanColumn::new("__is_tombstone", Type::Boolean, Origin::IsTombstone),
    ]
}

/// Returns a plan for the table's rows, without the extra columns. `record_count` is an upper bound on their number.
pub(super) fn plan(
    scan: Arc<dyn ExecutionPlan>,
    record_count: usize,
) -> Result<Arc<dyn ExecutionPlan>> {
    let schema = scan.schema();
    let task_count = scan.properties().output_partitioning().partition_count();

    // All records of a key must reach the same task.
    let mut input = scan;
    if task_count > 1 {
        let by_key = Partitioning::Hash(vec![extra_column(&schema, KEY)], task_count);
        input = Arc::new(RepartitionExec::try_new(input, by_key)?);
    }

    let sorted = SortExec::new(ordering(&schema), input).with_preserve_partitioning(true);
    let latest = LatestRowExec::new(Arc::new(sorted), record_count)?;
    Ok(Arc::new(latest))
}

fn extra_column(schema: &Schema, column: usize) -> Arc<dyn PhysicalExpr> {
    let index = schema.fields().len() - EXTRA_COLUMN_COUNT + column;
    Arc::new(Column::new(schema.field(index).name(), index))
}

fn ordering(schema: &Schema) -> LexOrdering {
    LexOrdering::from(
        [KEY, PARTITION, OFFSET]
            .map(|column| PhysicalSortExpr::new_default(extra_column(schema, column))),
    )
}

#[derive(Debug)]
struct LatestRowExec {
    input: Arc<dyn ExecutionPlan>,
    record_count: usize,
    /// The input columns that are part of the output.
    projection: Vec<usize>,
    properties: Arc<PlanProperties>,
}

impl LatestRowExec {
    fn new(input: Arc<dyn ExecutionPlan>, record_count: usize) -> Result<LatestRowExec> {
        let projection: Vec<usize> =
            (0..input.schema().fields().len() - EXTRA_COLUMN_COUNT).collect();
        let properties = PlanProperties::new(
            EquivalenceProperties::new(Arc::new(input.schema().project(&projection)?)),
            Partitioning::UnknownPartitioning(
                input.properties().output_partitioning().partition_count(),
            ),
            EmissionType::Incremental,
            Boundedness::Bounded,
        );
        Ok(LatestRowExec {
            input,
            record_count,
            projection,
            properties: Arc::new(properties),
        })
    }
}

impl DisplayAs for LatestRowExec {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match format {
            DisplayFormatType::Default | DisplayFormatType::Verbose => f.write_str("LatestRowExec"),
            DisplayFormatType::TreeRender => Ok(()),
        }
    }
}

impl ExecutionPlan for LatestRowExec {
    fn name(&self) -> &str {
        "LatestRowExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn input_distribution_requirements(&self) -> InputDistributionRequirements {
        let key = extra_column(&self.input.schema(), KEY);
        InputDistributionRequirements::new(vec![Distribution::KeyPartitioned(vec![key])])
    }

    fn required_input_ordering(&self) -> Vec<Option<OrderingRequirements>> {
        vec![Some(OrderingRequirements::from(ordering(
            &self.input.schema(),
        )))]
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.input]
    }

    fn apply_expressions(
        &self,
        _visit: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(LatestRowExec::new(
            Arc::clone(&children[0]),
            self.record_count,
        )?))
    }

    /// Reduces the sorted records of one partition of the input to the latest row of each key.
    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let mut reducer = Reducer {
            projection: self.projection.clone(),
            previous: None,
            best: None,
        };
        let reduce = move |batch: Option<Result<RecordBatch>>| match batch {
            Some(batch) => reducer.push(batch?),
            None => reducer.finish(),
        };

        // A final `None` tells the reducer that the last key has ended.
        let input = self
            .input
            .execute(partition, context)?
            .map(Some)
            .chain(stream::iter([None]));

        let flatten = |batches: Vec<RecordBatch>| {
            stream::iter(batches.into_iter().map(Ok::<_, DataFusionError>))
        };
        let output = input.map(reduce).map_ok(flatten).try_flatten();
        Ok(Box::pin(RecordBatchStreamAdapter::new(
            self.schema(),
            output,
        )))
    }

    fn statistics_from_inputs(
        &self,
        _inputs: &[Arc<Statistics>],
        args: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        let shares = match args.partition() {
            Some(_) => self.properties.output_partitioning().partition_count(),
            None => 1,
        };
        let count = Precision::Inexact(self.record_count.div_ceil(shares));
        Ok(Arc::new(
            Statistics::new_unknown(&self.schema()).with_num_rows(count),
        ))
    }
}

/// An input batch, with its extra columns downcast.
struct SortedBatch {
    rows: RecordBatch,
    keys: BinaryArray,
    partitions: Int32Array,
    timestamps: Int64Array,
    tombstones: BooleanArray,
}

impl SortedBatch {
    /// Downcasts the extra columns of `rows`, which start at the position `first_extra`.
    fn new(rows: RecordBatch, first_extra: usize) -> SortedBatch {
        let extra = &rows.columns()[first_extra..];
        let keys = extra[KEY].as_binary::<i32>().clone();
        let partitions = extra[PARTITION].as_primitive::<Int32Type>().clone();
        let timestamps = extra[TIMESTAMP].as_primitive::<Int64Type>().clone();
        let tombstones = extra[IS_TOMBSTONE].as_boolean().clone();

        SortedBatch {
            rows,
            keys,
            partitions,
            timestamps,
            tombstones,
        }
    }
}

struct Row {
    batch: Arc<SortedBatch>,
    index: usize,
}

impl Row {
    fn key(&self) -> &[u8] {
        self.batch.keys.value(self.index)
    }

    fn partition(&self) -> i32 {
        self.batch.partitions.value(self.index)
    }

    fn timestamp(&self) -> i64 {
        self.batch.timestamps.value(self.index)
    }

    fn is_tombstone(&self) -> bool {
        self.batch.tombstones.value(self.index)
    }
}

struct Reducer {
    projection: Vec<usize>,
    /// The last input row. The next row shows whether it is the last of its partition and of its key.
    previous: Option<Row>,
    /// The winner among the partitions of the current key that have ended.
    best: Option<Row>,
}

impl Reducer {
    /// Returns the rows of the keys that end before the last row of `rows`.
    fn push(&mut self, rows: RecordBatch) -> Result<Vec<RecordBatch>> {
        let batch = Arc::new(SortedBatch::new(rows, self.projection.len()));

        let mut winners = Vec::new();
        for index in 0..batch.rows.num_rows() {
            let row = Row {
                batch: Arc::clone(&batch),
                index,
            };
            match self.previous.take() {
                Some(previous) if previous.key() != row.key() => {
                    winners.extend(self.end_key(previous))
                }
                Some(previous) if previous.partition() != row.partition() => {
                    self.end_partition(previous)
                }
                Some(_) | None => {}
            }
            self.previous = Some(row);
        }

        self.gather(&winners)
    }

    fn finish(&mut self) -> Result<Vec<RecordBatch>> {
        let winner = self.previous.take().and_then(|last| self.end_key(last));
        self.gather(winner.as_slice())
    }

    /// Makes the last row of a key in one partition the key's winner, unless the winner so far has a later timestamp.
    fn end_partition(&mut self, last: Row) {
        let is_latest = self
            .best
            .as_ref()
            .is_none_or(|best| best.timestamp() <= last.timestamp());
        if is_latest {
            self.best = Some(last);
        }
    }

    /// Returns the winner of the key that ends with `last`, or `None` if it is a tombstone.
    fn end_key(&mut self, last: Row) -> Option<Row> {
        self.end_partition(last);
        self.best.take().filter(|best| !best.is_tombstone())
    }

    /// Copies rows into batches. Only the first row can be from an earlier input batch than the others.
    fn gather(&self, rows: &[Row]) -> Result<Vec<RecordBatch>> {
        let mut batches = Vec::new();
        for rows in rows.chunk_by(|a, b| Arc::ptr_eq(&a.batch, &b.batch)) {
            let indices = UInt64Array::from_iter_values(rows.iter().map(|row| row.index as u64));
            let taken = take_record_batch(&rows[0].batch.rows, &indices)?;
            batches.push(taken.project(&self.projection)?);
        }
        Ok(batches)
    }
}
