//! The first stage of a view: decodes the records of one partition into Arrow, and runs the steps that need no state.

use super::changes;
use super::result_writer::ResultWriter;
use crate::dataflow::{Delta, Rejects};
use crate::error::{RunResult, ViewError};
use crate::topology::stage_context::{Bytes, StageContext, report_rejects};
use crate::view::View;
use datafusion::arrow::array::BooleanArray;
use sql_batch::{AppendError, EXACT_ROW_HEADER, RecordFacts, SourceBatchBuilder};
use sql_planner::{DecodeError, RecordDecoder, Source};
use std::collections::BTreeSet;
use std::sync::Arc;
use streams_dsl::{Headers, Offset, Processor, Record, TaskError, Timestamp};

/// The size of the records from which a batch is processed before the task ends it.
const BATCH_BYTES_MAX: usize = 512 << 10;

type SourceRecord<'a> = Record<'a, Vec<u8>, Bytes>;

/// Reads one topic.
pub(super) struct SourceStage {
    view: Arc<View>,
    result: Arc<Source>,
    topic: String,
    /// One for each stream or table on the topic. `None` until the first record.
    readers: Option<Vec<SourceReader>>,
}

/// Decodes each record once, with the columns of all inputs that read its stream or table.
struct SourceReader {
    source: Arc<Source>,
    /// The position of the source in the plan.
    position: usize,
    column_names: Vec<String>,
    decoder: RecordDecoder,
    builder: SourceBatchBuilder,
    /// The record of each row of the batch.
    records: Vec<RecordOrigin>,
    batch_bytes: usize,
}

struct RecordOrigin {
    offset: Offset,
    timestamp: Timestamp,
    is_readable: bool,
}

impl SourceStage {
    pub(super) fn new(view: Arc<View>, result: Arc<Source>, topic: &str) -> SourceStage {
        SourceStage {
            view,
            result,
            topic: topic.to_owned(),
            readers: None,
        }
    }

    /// Creates a reader for each source on this stage's topic, which decodes the columns that any of its inputs uses.
    fn new_readers(&self) -> RunResult<Vec<SourceReader>> {
        let mut readers = Vec::new();

        for (position, source) in self.view.sources.iter().enumerate() {
            let inputs: Vec<_> = self
                .view
                .plan
                .inputs
                .iter()
                .filter(|input| input.source == position)
                .collect();
            if source.topic != self.topic || inputs.is_empty() {
                continue;
            }

            let names: BTreeSet<&String> = inputs.iter().flat_map(|input| &input.columns).collect();
            let column_names: Vec<String> = names.into_iter().cloned().collect();
            let builder = SourceBatchBuilder::new(source, &column_names)?;

            readers.push(SourceReader {
                source: Arc::clone(source),
                position,
                column_names,
                decoder: builder.new_decoder(),
                builder,
                records: Vec::new(),
                batch_bytes: 0,
            });
        }
        Ok(readers)
    }

    /// Runs the inputs that read the source of `reader` on its batch, and forwards their rows.
    fn process_batch(
        &self,
        reader: &mut SourceReader,
        context: &mut StageContext<'_, '_>,
    ) -> RunResult<()> {
        let dataflow = self.view.dataflow()?;
        let decoded = reader.take_rows()?;
        let records = std::mem::take(&mut reader.records);

        let mut rejects = Rejects::default();
        for (index, input) in self.view.plan.inputs.iter().enumerate() {
            if input.source != reader.position {
                continue;
            }

            let rows = reader.select(&decoded, &input.columns);
            dataflow.inputs[index].run(rows, &mut rejects, &mut |rows, rejects| {
                self.forward(index, &rows, &records, rejects, context)
            })?;
        }

        let offset_of =
            |origin: Option<u32>| origin.map_or(Offset::NONE, |row| records[row as usize].offset);
        report_rejects(rejects, &self.topic, offset_of, context);
        Ok(())
    }

    /// Writes `rows` to the view's topic if the view has no state, and otherwise sends them to the stateful stage.
    fn forward(
        &self,
        input: usize,
        rows: &Delta,
        records: &[RecordOrigin],
        rejects: &mut Rejects,
        context: &mut StageContext<'_, '_>,
    ) -> RunResult<()> {
        if self.view.plan.is_stateless() {
            // A result keeps the timestamp of its record, so that both expire together.
            let timestamp_of = |row: usize| records[rows.origins[row] as usize].timestamp;
            return ResultWriter::new(&self.view.plan, &self.result).append(
                rows,
                &timestamp_of,
                rejects,
                context,
            );
        }

        let key = changes::key();
        let now = context.wall_clock_time();
        for value in changes::encode(input, rows)? {
            context.forward_borrowed(Some(&key), &Some(value), now, Headers::NONE)?;
        }
        Ok(())
    }

    /// Processes the batches that have at least `min_bytes`.
    fn process_batches(
        &mut self,
        min_bytes: usize,
        context: &mut StageContext<'_, '_>,
    ) -> RunResult<()> {
        let Some(mut readers) = self.readers.take() else {
            return Ok(());
        };

        for reader in &mut readers {
            if !reader.records.is_empty() && reader.batch_bytes >= min_bytes {
                self.process_batch(reader, context)?;
            }
        }

        self.readers = Some(readers);
        Ok(())
    }
}

impl Processor<Vec<u8>, Bytes> for SourceStage {
    type Key = Bytes;
    type Value = Bytes;

    const WORKS_IN_BATCHES: bool = true;

    fn process(
        &mut self,
        context: &mut StageContext<'_, '_>,
        record: SourceRecord<'_>,
    ) -> Result<(), TaskError> {
        if self.readers.is_none() {
            self.readers = Some(self.new_readers()?);
        }

        for reader in self.readers.iter_mut().flatten() {
            reader.read(record, context)?;
        }
        Ok(self.process_batches(BATCH_BYTES_MAX, context)?)
    }

    fn end_batch(&mut self, context: &mut StageContext<'_, '_>) -> Result<(), TaskError> {
        Ok(self.process_batches(0, context)?)
    }
}

impl SourceReader {
    /// Adds a record to the batch, or reports it as unreadable, by the rules of bounded queries.
    fn read(
        &mut self,
        record: SourceRecord<'_>,
        context: &mut StageContext<'_, '_>,
    ) -> RunResult<()> {
        let framed = self.source.frame_with_headers(
            record.key.map(Vec::as_slice),
            record.value.as_deref(),
            record.headers,
        );
        let (key, value) = (framed.key(), framed.value());

        let row_time_ms = match self.decode(key, value, record.timestamp) {
            Ok(row_time_ms) => row_time_ms,
            Err(DecodeError::Unreadable) => {
                context.report_unreadable(self.decoder.unreadable_reason(key, value));
                return Ok(());
            }
            Err(error @ DecodeError::TooLarge) => {
                context.report_unreadable(error.to_string());
                return Ok(());
            }
            Err(DecodeError::TypeMismatch(message)) => {
                return Err(TaskError::Processor(message).into());
            }
            Err(error @ DecodeError::RegistryUnavailable(_)) => {
                return Err(TaskError::SerdeUnavailable(error.to_string()).into());
            }
        };

        if self.source.is_table && key.is_none() {
            context.report_unreadable("the record has no key, which a table requires".to_owned());
            return Ok(());
        }
        // Only a table needs its tombstones.
        if !self.source.is_table && value.is_none() {
            return Ok(());
        }

        self.append(record, row_time_ms, context)
    }

    /// Adds the record that has just been decoded to the batch.
    fn append(
        &mut self,
        record: SourceRecord<'_>,
        row_time_ms: i64,
        context: &mut StageContext<'_, '_>,
    ) -> RunResult<()> {
        let key = record.key.map(Vec::as_slice);
        let value = record.value.as_deref();

        self.decoder.read_headers(|| record.headers.clone());
        let exact_row = record
            .headers
            .0
            .iter()
            .find(|(name, _)| name == EXACT_ROW_HEADER);
        let facts = RecordFacts {
            partition: context.partition().0,
            offset: context.offset().0,
            timestamp_ms: record.timestamp.0,
            row_time_ms,
            key,
            is_tombstone: value.is_none(),
            exact_row: exact_row.and_then(|(_, row)| row.as_deref()),
        };

        let is_readable = match self.builder.append(&self.decoder, &facts) {
            Ok(()) => true,
            // The builder has appended the row regardless. `take_rows` removes it, by this flag.
            Err(error @ AppendError::OutOfRange { .. }) => {
                context.report_unreadable(error.to_string());
                false
            }
            Err(AppendError::Damaged(error)) => return Err(ViewError::Arrow(error)),
        };

        self.records.push(RecordOrigin {
            offset: context.offset(),
            timestamp: record.timestamp,
            is_readable,
        });
        self.batch_bytes += key.unwrap_or_default().len() + value.unwrap_or_default().len();
        self.batch_bytes += self.decoder.nested_value_count() * size_of::<sql_planner::Value>();
        Ok(())
    }

    /// Decodes a record, and returns its `ROWTIME`.
    fn decode(
        &mut self,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
        timestamp: Timestamp,
    ) -> Result<i64, DecodeError> {
        self.decoder.read_key(key)?;

        self.decoder.read_value(value, timestamp.0)
    }

    /// Returns the readable rows of the batch.
    fn take_rows(&mut self) -> RunResult<Delta> {
        let batch = self.builder.take_batch()?;
        self.batch_bytes = 0;

        let rows = Delta {
            columns: batch.columns().to_vec(),
            weights: vec![1; batch.num_rows()],
            origins: (0..batch.num_rows() as u32).collect(),
        };
        let is_readable: Vec<bool> = self
            .records
            .iter()
            .map(|record| record.is_readable)
            .collect();
        Ok(rows.filter(&BooleanArray::from(is_readable))?)
    }

    /// Returns the columns with these `names`, followed by the extra columns of a table.
    fn select(&self, rows: &Delta, names: &[String]) -> Delta {
        let position_of = |name: &String| {
            self.column_names
                .binary_search(name)
                .expect("each column should be decoded")
        };
        let extra = self.column_names.len()..rows.columns.len();
        let columns = names
            .iter()
            .map(position_of)
            .chain(extra)
            .map(|position| Arc::clone(&rows.columns[position]));

        Delta {
            columns: columns.collect(),
            ..rows.clone()
        }
    }
}
