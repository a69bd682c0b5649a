//! Presents a stream or table to DataFusion.
//!
//! A scan reads committed records up to the end offsets that the topic had when the statement first scanned it:
//!
//! 1. `filter` narrows the offset range of each partition.
//! 2. A [`TopicReader`] fetches the record batches, still compressed.
//! 3. `decode` decompresses and decodes them on DataFusion's threads, with one task per output partition of `exec`.
//! 4. For a table, `latest` keeps the latest row of each key.

mod batch;
mod builder;
mod decode;
mod exec;
mod filter;
mod kafka;
mod latest;
mod memory;
mod reader;
mod warnings;

pub use batch::{AppendError, RecordFacts, SourceBatchBuilder};
pub use kafka::KafkaTopicReader;
pub use memory::MemoryTopicReader;
pub use reader::{FetchedBatches, PartitionRange, TopicReader};
pub use warnings::ScanWarnings;

use crate::columns::{DUPLICATE_SEPARATOR, PSEUDOCOLUMNS, arrow_type, batch_name};
use async_trait::async_trait;
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::arrow::error::ArrowError;
use datafusion::catalog::{Session, TableProvider};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::ExecutionPlan;
use exec::TopicScanExec;
use filter::{Condition, ScanFilter};
use sql_planner::{Source, Type};
use std::sync::Arc;
use tokio::sync::OnceCell;

/// A stream or table, for the duration of one statement.
#[derive(Debug)]
pub(crate) struct TopicTable {
    source: Arc<Source>,
    reader: Arc<dyn TopicReader>,
    warnings: Arc<ScanWarnings>,
    rows: TableRows,
    columns: Vec<ScanColumn>,
    schema: SchemaRef,
    /// The offsets of the topic's partitions. All scans share them, so both sides of a self-join read the same records.
    snapshot: OnceCell<Vec<PartitionRange>>,
}

/// The rows that a scan of a table returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableRows {
    /// The latest row of each key. A stream also has this value.
    Current,
    /// A row for each record, with the extra columns that [`SourceBatchBuilder::new`] describes.
    History,
}

/// A column that a scan can produce.
#[derive(Clone, Debug)]
struct ScanColumn {
    name: String,
    /// The type in a record.
    ty: Type,
    /// The type in a batch. For a column of a view, it can be more exact than `ty`.
    data_type: DataType,
    origin: Origin,
    /// The position among the columns of a view, if it is one of them.
    view_position: Option<usize>,
}

/// All columns of a stream or table.
struct SourceColumns {
    /// The columns that `*` selects, followed by the pseudocolumns.
    columns: Vec<ScanColumn>,
    visible_count: usize,
}

/// The part of a record from which a column is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    /// A key column, by its position among the declared columns.
    Key(usize),
    /// A value or header column, by its position among the declared columns.
    Declared(usize),
    WindowStart,
    WindowEnd,
    /// The `TIMESTAMP` column if the source has one, and otherwise the record timestamp.
    RowTime,
    Partition,
    Offset,
    RecordTimestamp,
    /// The key in a form in which equal keys have equal bytes.
    CanonicalKey,
    IsTombstone,
}

/// The parameters that all tasks of one scan share.
#[derive(Debug)]
struct ScanSpec {
    source: Arc<Source>,
    reader: Arc<dyn TopicReader>,
    warnings: Arc<ScanWarnings>,
    columns: Vec<ScanColumn>,
    schema: SchemaRef,
    filter: ScanFilter,
    /// The number of rows after which each task stops.
    limit: Option<usize>,
}

impl TopicTable {
    pub(crate) fn new(
        source: Arc<Source>,
        reader: Arc<dyn TopicReader>,
        warnings: Arc<ScanWarnings>,
        rows: TableRows,
    ) -> Result<TopicTable> {
        let mut columns = SourceColumns::of(&source)?.columns;
        if rows == TableRows::History {
            columns.extend(latest::extra_columns());
        }

        Ok(TopicTable {
            schema: schema_of(&columns),
            source,
            reader,
            warnings,
            rows,
            columns,
            snapshot: OnceCell::new(),
        })
    }

    /// Returns the offsets that can contain records that pass `filter`. Omits partitions that have none.
    async fn ranges_to_read(&self, filter: &ScanFilter) -> Result<Vec<PartitionRange>> {
        let topic = self.source.topic.as_str();
        let snapshot = self
            .snapshot
            .get_or_try_init(|| self.reader.offsets(topic))
            .await?;

        let mut ranges = filter.narrow(snapshot);
        let Some(timestamp_ms) = filter.min_timestamp_ms() else {
            return Ok(ranges);
        };

        // All records before the first one with this timestamp are older, even if timestamps are out of order.
        let partitions: Vec<i32> = ranges.iter().map(|range| range.partition).collect();
        let firsts = self
            .reader
            .offsets_for_time(topic, partitions, timestamp_ms)
            .await?;
        for (range, first) in ranges.iter_mut().zip(firsts) {
            range.offsets.start = range.offsets.start.max(first.unwrap_or(i64::MAX));
        }

        ranges.retain(|range| !range.offsets.is_empty());
        Ok(ranges)
    }
}

#[async_trait]
impl TableProvider for TopicTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> Result<Vec<TableProviderFilterPushDown>> {
        let support = |filter: &&Expr| match Condition::new(filter, &self.source, &self.columns) {
            Some(_) => TableProviderFilterPushDown::Inexact,
            None => TableProviderFilterPushDown::Unsupported,
        };
        Ok(filters.iter().map(support).collect())
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&[usize]>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let filter = ScanFilter::new(filters, &self.source, &self.columns);
        let ranges = self.ranges_to_read(&filter).await?;

        let mut columns: Vec<ScanColumn> = match projection {
            Some(projection) => projection
                .iter()
                .map(|index| self.columns[*index].clone())
                .collect(),
            None => self.columns.clone(),
        };
        let keeps_latest = self.source.is_table && self.rows == TableRows::Current;
        if keeps_latest {
            columns.extend(latest::extra_columns());
        }

        // A task can stop early only if each row that it produces is a row of the result.
        let can_stop_early = !keeps_latest && filters.is_empty();
        let spec = ScanSpec {
            source: Arc::clone(&self.source),
            reader: Arc::clone(&self.reader),
            warnings: Arc::clone(&self.warnings),
            schema: schema_of(&columns),
            columns,
            filter,
            limit: if can_stop_early { limit } else { None },
        };

        let scan = TopicScanExec::new(spec, ranges, state.config().target_partitions());
        let record_count = scan.record_count();
        let scan: Arc<dyn ExecutionPlan> = Arc::new(scan);
        if keeps_latest {
            latest::plan(scan, record_count)
        } else {
            Ok(scan)
        }
    }
}

impl ScanColumn {
    fn new(name: &str, ty: Type, origin: Origin) -> ScanColumn {
        ScanColumn {
            name: name.to_owned(),
            data_type: arrow_type(&ty),
            ty,
            origin,
            view_position: None,
        }
    }
}

impl SourceColumns {
    fn of(source: &Source) -> Result<SourceColumns, ArrowError> {
        let mut columns = match source.view_columns() {
            Some(_) => columns_of_view(source)?,
            None => declared_columns(source),
        };
        let visible_count = columns.len();

        let [time, partition, offset] = PSEUDOCOLUMNS;
        for pseudocolumn in [
            ScanColumn::new(time, Type::BigInt, Origin::RowTime),
            ScanColumn::new(partition, Type::Int, Origin::Partition),
            ScanColumn::new(offset, Type::BigInt, Origin::Offset),
        ] {
            // A view can select a pseudocolumn of its source, which then hides its own.
            if !columns
                .iter()
                .any(|column| column.name == pseudocolumn.name)
            {
                columns.push(pseudocolumn);
            }
        }

        Ok(SourceColumns {
            columns,
            visible_count,
        })
    }
}

/// Returns the names and types of the columns that `*` selects from a stream or table.
///
/// # Errors
///
/// Fails if a view has a type that this version does not know.
pub fn visible_fields(source: &Source) -> Result<Vec<Field>, ArrowError> {
    let all = SourceColumns::of(source)?;

    Ok(all.columns[..all.visible_count]
        .iter()
        .map(field_of)
        .collect())
}

/// Returns the extra columns that the batches of a table have. [`SourceBatchBuilder::new`] describes them.
#[must_use]
pub fn extra_table_fields() -> Vec<Field> {
    latest::extra_columns().iter().map(field_of).collect()
}

fn fields_in_order(source: &Source) -> Vec<ScanColumn> {
    let mut columns = Vec::new();

    for (field, (name, ty, is_key)) in source.fields().enumerate() {
        let origin = if is_key {
            Origin::Key(field)
        } else {
            Origin::Declared(field)
        };
        columns.push(ScanColumn::new(&batch_name(name), ty.clone(), origin));
    }
    columns
}

/// Returns the key, the window, the value and then the headers.
fn declared_columns(source: &Source) -> Vec<ScanColumn> {
    let mut columns = fields_in_order(source);
    columns.sort_by_key(
        |column| matches!(column.origin, Origin::Declared(field) if source.is_header_column(field)),
    );

    if source.is_windowed() {
        let bounds = [
            ScanColumn::new("windowstart", Type::BigInt, Origin::WindowStart),
            ScanColumn::new("windowend", Type::BigInt, Origin::WindowEnd),
        ];
        let key_count = source.key_column_count();
        columns.splice(key_count..key_count, bounds);
    }
    columns
}

fn columns_of_view(view: &Source) -> Result<Vec<ScanColumn>, ArrowError> {
    let fields = fields_in_order(view);
    let view_columns = view.view_columns().unwrap_or_default();
    let names: Vec<String> = view_columns
        .iter()
        .map(|column| batch_name(&column.name))
        .collect();

    let mut columns = Vec::new();
    for (position, data_type) in view_types(view)?.into_iter().enumerate() {
        let name = &names[position];

        // `*` selects the columns that share a name, but the name itself is ambiguous.
        let name = if names[..position].contains(name) {
            format!("{name}{DUPLICATE_SEPARATOR}view {position}")
        } else if names[position + 1..].contains(name) {
            format!("{name}{DUPLICATE_SEPARATOR}")
        } else {
            name.clone()
        };

        columns.push(ScanColumn {
            name,
            data_type,
            view_position: Some(position),
            ..fields[view_columns[position].field].clone()
        });
    }
    Ok(columns)
}

/// Returns the types of the columns of a view, or nothing for any other stream or table.
fn view_types(source: &Source) -> Result<Vec<DataType>, ArrowError> {
    let columns = source.view_columns().unwrap_or_default();

    columns
        .iter()
        .map(|column| column.exact_type.parse())
        .collect()
}

fn field_of(column: &ScanColumn) -> Field {
    Field::new(column.name.as_str(), column.data_type.clone(), true)
}

fn schema_of(columns: &[ScanColumn]) -> SchemaRef {
    Arc::new(Schema::new(
        columns.iter().map(field_of).collect::<Vec<_>>(),
    ))
}
