//! The task that turns the fetched record batches of some partitions into Arrow batches.
//!
//! A task's ordinary buffers have fixed bounds and are not reserved in the statement's memory pool. Operators that
//! spill fill the pool first, so a reservation could fail even though the statement can finish. Only record batches
//! that decompress to more than [`UNRESERVED_BATCH_BYTES`] need a reservation.

use super::batch::{RecordFacts, SourceBatchBuilder};
use super::reader::{FetchedBatches, PartitionRange};
use crate::exact_rows::EXACT_ROW_HEADER;
use crate::scan::columns::Origin;
use crate::scan::spec::ScanSpec;
use datafusion::arrow::record_batch::RecordBatch;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::physical_plan::metrics::BaselineMetrics;
use futures_util::StreamExt;
use record::{BatchError, BatchView, CompressError, RecordIter, RecordView};
use sql_planner::{DecodeError, FramedRecord, Headers, RecordDecoder, Value};
use std::sync::Arc;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::mpsc::Sender;

const UNRESERVED_BATCH_BYTES: usize = 8 << 20;
const MAX_DECOMPRESSED_BYTES: usize = 256 << 20;
/// An Arrow batch is complete when its records have this total size, even if it has few rows.
const MAX_OUTPUT_BYTES: usize = 2 << 20;
/// The amount of input after which the task lets other tasks run. Each record counts as [`RECORD_COST_BYTES`] more
/// than its size.
const YIELD_BYTES: usize = 1 << 20;
const RECORD_COST_BYTES: usize = 100;

pub(super) struct ScanTask {
    spec: Arc<ScanSpec>,
    decoder: RecordDecoder,
    /// The columns of the next Arrow batch.
    builder: SourceBatchBuilder,
    buffered_bytes: usize,
    max_batch_rows: usize,
    /// The number of rows until the scan's limit is reached.
    rows_left: usize,
    bytes_since_yield: usize,
    reservation: MemoryReservation,
    metrics: BaselineMetrics,
    output: Sender<Result<RecordBatch>>,
}

impl ScanTask {
    pub(super) fn new(
        spec: Arc<ScanSpec>,
        context: &TaskContext,
        metrics: BaselineMetrics,
        output: Sender<Result<RecordBatch>>,
    ) -> Result<ScanTask> {
        let builder = SourceBatchBuilder::with_columns(&spec.source, spec.columns.clone())?;
        // The filter needs its key columns decoded even if the query does not select them.
        let is_selected =
            |field: usize| spec.filter.uses(Origin::Key(field)) || builder.reads(field);
        let decoder = RecordDecoder::new(Arc::clone(&spec.source), is_selected);

        Ok(ScanTask {
            decoder,
            builder,
            buffered_bytes: 0,
            max_batch_rows: context.session_config().batch_size(),
            rows_left: spec.limit.unwrap_or(usize::MAX),
            bytes_since_yield: 0,
            reservation: MemoryConsumer::new("TopicScanExec").register(context.memory_pool()),
            metrics,
            output,
            spec,
        })
    }

    /// Reads `ranges` and sends their rows to the output.
    pub(super) async fn run(mut self, ranges: Vec<PartitionRange>) -> Result<()> {
        if ranges.is_empty() {
            return Ok(());
        }

        let spec = Arc::clone(&self.spec);
        let mut fetches = spec.reader.fetch(&spec.source.topic, ranges).await?;
        let mut scratch = Vec::new();

        while self.rows_left > 0
            && let Some(fetched) = fetches.next().await
        {
            let fetched = fetched?;
            self.read_fetched(&fetched, &mut scratch).await?;
            // Deliver the rows now, because a `LIMIT` above a selective filter may need no more.
            self.flush().await?;
        }

        Ok(())
    }

    /// Reads the record batches of one fetch, until the scan's limit is reached.
    async fn read_fetched(
        &mut self,
        fetched: &FetchedBatches,
        scratch: &mut Vec<u8>,
    ) -> Result<()> {
        let range = &fetched.range;
        let mut rest = fetched.bytes.as_slice();

        while !rest.is_empty() && self.rows_left > 0 {
            let (batch, after) = BatchView::parse(rest)
                .map_err(|error| self.error(range.partition, range.offsets.start, &error))?;
            rest = after;
            // A fetch can return batches beyond the end of the range.
            if batch.header.base_offset.0 < range.offsets.end {
                self.read_batch(batch, range, scratch).await?;
            }

            // The reservation of a large batch covers both its decompressed records and its rows.
            if self.reservation.size() > 0 {
                *scratch = Vec::new();
                self.flush().await?;
                self.reservation.free();
            }
        }

        Ok(())
    }

    /// Decompresses `batch` into `scratch`, and turns its records within `range` into rows.
    async fn read_batch(
        &mut self,
        batch: BatchView<'_>,
        range: &PartitionRange,
        scratch: &mut Vec<u8>,
    ) -> Result<()> {
        let base_offset = batch.header.base_offset.0;
        let mut max_bytes = UNRESERVED_BATCH_BYTES;
        // The decompressed size is not known in advance, so retry with more memory until the records fit.
        let mut records = loop {
            match batch.records(scratch, max_bytes) {
                Ok(records) => break records,
                Err(BatchError::Compression(CompressError::TooLarge(_))) => {
                    max_bytes = self.reserve_more_than(max_bytes, range.partition, base_offset)?;
                }
                Err(error) => return Err(self.error(range.partition, base_offset, &error)),
            }
            tokio::task::yield_now().await;
        };

        self.read_all_records(&mut records, range).await
    }

    /// Reads `records` until they end or the scan's limit is reached. Flushes full batches, and yields regularly.
    async fn read_all_records(
        &mut self,
        records: &mut RecordIter<'_>,
        range: &PartitionRange,
    ) -> Result<()> {
        loop {
            let has_more = self.read_records(records, range)?;

            if self.is_full() {
                self.flush().await?;
            }
            if self.bytes_since_yield >= YIELD_BYTES {
                self.bytes_since_yield = 0;
                tokio::task::yield_now().await;
            }

            if !has_more || self.rows_left == 0 {
                return Ok(());
            }
        }
    }

    /// Reserves memory for a batch that decompresses to more than `bytes`, and returns the new size limit.
    fn reserve_more_than(&self, bytes: usize, partition: i32, offset: i64) -> Result<usize> {
        let max_bytes = 2 * bytes;

        if max_bytes > MAX_DECOMPRESSED_BYTES {
            return Err(self.batch_too_large(bytes, partition, offset, "the limit for one batch"));
        }

        // The records are held twice: decompressed, and in Arrow columns.
        match self.reservation.try_resize(2 * max_bytes) {
            Ok(()) => Ok(max_bytes),
            Err(_) => {
                Err(self.batch_too_large(bytes, partition, offset, "the statement's memory limit"))
            }
        }
    }

    fn batch_too_large(
        &self,
        bytes: usize,
        partition: i32,
        offset: i64,
        limit: &str,
    ) -> DataFusionError {
        DataFusionError::ResourcesExhausted(format!(
            "the record batch in topic {}, partition {partition}, offset {offset} decompresses to more than {} MiB, \
             which exceeds {limit}",
            self.spec.source.topic,
            bytes >> 20
        ))
    }

    /// Reads records until the task must flush, yield or stop. Returns false at the end of the batch.
    fn read_records(
        &mut self,
        records: &mut RecordIter<'_>,
        range: &PartitionRange,
    ) -> Result<bool> {
        while !self.is_full() && self.bytes_since_yield < YIELD_BYTES && self.rows_left > 0 {
            let Some(record) = records.next() else {
                return Ok(false);
            };
            let record =
                record.map_err(|error| self.error(range.partition, range.offsets.start, &error))?;
            self.bytes_since_yield += record.size() + RECORD_COST_BYTES;

            // `rowtime` has conditions only if it is the record timestamp.
            let is_wanted = range.offsets.contains(&record.offset.0)
                && self.spec.filter.allows(Origin::Offset, record.offset.0)
                && self.spec.filter.allows(Origin::RowTime, record.timestamp.0);
            if !is_wanted {
                continue;
            }

            let framed = self.spec.source.frame(record.key, record.value, |name| {
                let named = record.headers().filter(|(key, _)| key == name);
                named.last().and_then(|(_, value)| value)
            });

            // Hand the thread's other tasks to another thread while it may wait for the schema registry.
            if self.decoder.has_new_schema(framed.key(), framed.value())
                && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread
            {
                tokio::task::block_in_place(|| {
                    self.read_record(&record, &framed, range.partition)
                })?;
            } else {
                self.read_record(&record, &framed, range.partition)?;
            }
        }

        Ok(true)
    }

    /// Appends the row of a record, if it has one. An unreadable record becomes a warning.
    fn read_record(
        &mut self,
        record: &RecordView<'_>,
        framed: &FramedRecord<'_>,
        partition: i32,
    ) -> Result<()> {
        let offset = record.offset.0;
        let decoded = self.decode(record, framed);
        let ScanSpec {
            source, warnings, ..
        } = &*self.spec;
        let lacks_key = || {
            source.is_table && record.key.is_none() && source.fields().any(|(.., is_key)| is_key)
        };

        match decoded {
            Ok(None) => {}
            Ok(Some(_)) if lacks_key() => {
                warnings.add(source, partition, offset, || {
                    "the record has no key, which a table requires".to_owned()
                });
            }
            Ok(Some(row_time)) => self.append_row(record, partition, row_time)?,
            Err(DecodeError::Unreadable) => {
                warnings.add(source, partition, offset, || {
                    self.decoder.unreadable_reason(framed.key(), framed.value())
                });
            }
            Err(error @ DecodeError::TooLarge) => {
                return Err(DataFusionError::ResourcesExhausted(
                    self.error_message(partition, offset, &error),
                ));
            }
            Err(error @ (DecodeError::TypeMismatch(_) | DecodeError::RegistryUnavailable(_))) => {
                return Err(self.error(partition, offset, &error));
            }
        }

        Ok(())
    }

    /// Decodes a record and returns its `rowtime`, or `None` if it yields no row.
    fn decode(
        &mut self,
        record: &RecordView<'_>,
        framed: &FramedRecord<'_>,
    ) -> Result<Option<i64>, DecodeError> {
        self.decoder.read_key(framed.key())?;
        if !self.spec.filter.allows_key(&self.decoder) {
            return Ok(None);
        }

        let row_time = self
            .decoder
            .read_value(framed.value(), record.timestamp.0)?;
        self.decoder.read_headers(|| {
            Headers(
                record
                    .headers()
                    .map(|(name, value)| (name.into_owned(), value.map(<[u8]>::to_vec)))
                    .collect(),
            )
        });

        // Only a table needs its tombstones.
        let has_row = record.value.is_some() || self.spec.source.is_table;
        Ok(if has_row { Some(row_time) } else { None })
    }

    /// Appends the row of the record that has just been decoded, and counts it against the batch size and the limit.
    fn append_row(&mut self, record: &RecordView<'_>, partition: i32, row_time: i64) -> Result<()> {
        let mut exact_row = None;
        if self.spec.source.is_view {
            let header = record.headers().find(|(name, _)| name == EXACT_ROW_HEADER);
            exact_row = header.and_then(|(_, value)| value);
        }

        let facts = RecordFacts {
            partition,
            offset: record.offset.0,
            timestamp_ms: record.timestamp.0,
            row_time_ms: row_time,
            key: record.key,
            is_tombstone: record.value.is_none(),
            exact_row,
        };
        if let Err(error) = self.builder.append(&self.decoder, &facts) {
            return Err(self.error(partition, record.offset.0, &error));
        }

        // A nested value can take more memory than its encoding, so each one is counted in addition.
        self.buffered_bytes +=
            record.size() + self.decoder.nested_value_count() * size_of::<Value>();
        self.rows_left -= 1;
        Ok(())
    }

    fn is_full(&self) -> bool {
        self.builder.row_count() >= self.max_batch_rows || self.buffered_bytes >= MAX_OUTPUT_BYTES
    }

    async fn flush(&mut self) -> Result<()> {
        if self.builder.row_count() == 0 {
            return Ok(());
        }
        let batch = self.builder.take_batch()?;
        self.buffered_bytes = 0;
        self.metrics.record_output(batch.num_rows());
        if self.output.send(Ok(batch)).await.is_err() {
            // The query needs no more rows.
            self.rows_left = 0;
        }
        Ok(())
    }

    fn error(
        &self,
        partition: i32,
        offset: i64,
        reason: &dyn std::fmt::Display,
    ) -> DataFusionError {
        DataFusionError::External(self.error_message(partition, offset, reason).into())
    }

    fn error_message(&self, partition: i32, offset: i64, reason: &dyn std::fmt::Display) -> String {
        format!(
            "failed to read topic {}, partition {partition}, offset {offset}: {reason}",
            self.spec.source.topic
        )
    }
}
