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
mod columns;
mod decode;
mod exec;
mod filter;
mod kafka;
mod latest;
mod memory;
mod reader;
mod spec;
mod warnings;

pub use batch::{AppendError, RecordFacts, SourceBatchBuilder};
pub use kafka::KafkaTopicReader;
pub use memory::MemoryTopicReader;
pub use reader::{FetchedBatches, PartitionRange, TopicReader};
pub use warnings::ScanWarnings;

use async_trait::async_trait;
pub use columns::visible_fields;
use columns::{ScanColumn, SourceColumns, field_of, schema_of};
use datafusion::arrow::datatypes::{Field, SchemaRef};
use datafusion::catalog::{Session, TableProvider};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::ExecutionPlan;
use exec::TopicScanExec;
use filter::{Condition, ScanFilter};
use spec::ScanSpec;
use sql_planner::Source;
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
            // All scans of this table in a statement, such as those of a self-join, use the same end offsets.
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
            // A partition without such a record gets an empty range, which is removed below.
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

    /// Plans a scan of the offsets that can pass `filters`. For the current rows of a table, adds the operators that
    /// keep only the latest record of each key.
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

/// Returns the extra columns that the batches of a table have. [`SourceBatchBuilder::new`] describes them.
#[must_use]
pub fn extra_table_fields() -> Vec<Field> {
    latest::extra_columns().iter().map(field_of).collect()
}
