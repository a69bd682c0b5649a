//! The second stage of a view: applies the rows from all partitions to its operators, and writes what has changed.

use super::changes::Changes;
use super::result_writer::ResultWriter;
use crate::dataflow::{
    BATCH_OUTPUT_BYTES_MAX, Context, Dataflow, Delta, DeltaBuilder, Emit, Rejects, Store,
};
use crate::error::{RunResult, ViewError};
use crate::topology::stage_context::{Bytes, StageContext, report_rejects};
use crate::view::View;
use sql_planner::Source;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::time::Duration;
use streams_dsl::{
    KeyValueStore, Offset, Processor, Punctuation, PunctuationType, Record, Schedule, TaskError,
};

/// The number of rows from which a batch is processed before the task ends it. The changes of a key are combined within
/// a batch, so larger batches write less. The limit starts low, and rises as long as the rows cause little output.
const BATCH_ROWS_MIN: usize = 1_000;
const BATCH_ROWS_MAX: usize = 100_000;
const BATCH_GROWTH_FACTOR: usize = 4;
/// The size in bytes that the changes of the state and of the result should have at most for one batch.
const BATCH_OUTPUT_BYTES_TARGET: usize = 32 << 20;
/// The size of the rows from which a batch is processed, however few they are.
const BATCH_BYTES_MAX: usize = 16 << 20;

/// The memory that a change of the state takes besides its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// How often a view whose query has `now()` checks for rows that have expired.
const CLOCK_INTERVAL: Duration = Duration::from_secs(1);

type StateStore = KeyValueStore<Vec<u8>, Vec<u8>>;

pub(super) struct StatefulStage {
    view: Arc<View>,
    result: Arc<Source>,
    store: StateStore,
    /// Whether this task has made sure that the view's initial rows were written.
    has_started: bool,
    batch: Batch,
    batch_rows_limit: usize,
    /// The topic that the task reads. Empty until its first record.
    topic: String,
}

/// The rows that have not been applied yet.
#[derive(Default)]
struct Batch {
    /// By the position of their input in the plan.
    inputs: BTreeMap<usize, EncodedInput>,
    row_count: usize,
    bytes: usize,
    last_offset: Option<Offset>,
}

#[derive(Default)]
struct EncodedInput {
    row_count: usize,
    rows: Vec<u8>,
}

/// The changes of the view's result during one batch.
#[derive(Default)]
struct ResultBuffer {
    deltas: Vec<Delta>,
    bytes: usize,
}

impl ResultBuffer {
    fn push(&mut self, delta: Delta) -> RunResult<()> {
        self.bytes += delta.bytes();
        if self.bytes > BATCH_OUTPUT_BYTES_MAX {
            return Err(ViewError::BatchTooLarge(BATCH_OUTPUT_BYTES_MAX));
        }

        self.deltas.push(delta);
        Ok(())
    }
}

impl StatefulStage {
    pub(super) fn new(view: Arc<View>, result: Arc<Source>, store: StateStore) -> StatefulStage {
        StatefulStage {
            view,
            result,
            store,
            has_started: false,
            batch: Batch::default(),
            batch_rows_limit: BATCH_ROWS_MIN,
            topic: String::new(),
        }
    }

    /// Applies the batch and the passing of time, and writes the net change of the view.
    fn run(&mut self, context: &mut StageContext<'_, '_>) -> RunResult<()> {
        let dataflow = self.view.dataflow()?;
        let batch = std::mem::take(&mut self.batch);
        let now = context.wall_clock_time();

        let mut results = ResultBuffer::default();
        let collect: Emit<'_> = &mut |delta, _| results.push(delta);

        let mut rejects = Rejects::default();
        let mut store = TaskStore {
            context,
            store: &self.store,
            written_bytes: 0,
        };
        let mut operators = Context {
            store: &mut store,
            rejects: &mut rejects,
            now_ms: now.0,
        };

        if !self.has_started {
            dataflow.start_once(&mut operators, collect)?;
            self.has_started = true;
        }
        dataflow.advance_time(&mut operators, collect)?;
        for (input, encoded) in &batch.inputs {
            let rows = encoded.decode(*input, &dataflow)?;
            dataflow.apply(*input, rows, &mut operators, collect)?;
        }

        let output_bytes = store.written_bytes + results.bytes;
        self.adapt_batch_size(batch.row_count, output_bytes);

        if !results.deltas.is_empty() {
            let writer = ResultWriter::new(&self.view.plan, &self.result);
            writer.write_changes(Delta::concat(&results.deltas)?, &mut rejects, context)?;
        }

        let last_offset = batch.last_offset.unwrap_or(Offset::NONE);
        report_rejects(rejects, &self.topic, |_| last_offset, context);
        Ok(())
    }

    /// Sizes the next batch by the output that the `row_count` rows of the last one have caused.
    fn adapt_batch_size(&mut self, row_count: usize, output_bytes: usize) {
        if row_count == 0 {
            return;
        }

        let rows_for_target = row_count * BATCH_OUTPUT_BYTES_TARGET / output_bytes.max(1);
        let limit = rows_for_target.min(self.batch_rows_limit * BATCH_GROWTH_FACTOR);
        self.batch_rows_limit = limit.clamp(BATCH_ROWS_MIN, BATCH_ROWS_MAX);
    }
}

impl Processor<Vec<u8>, Bytes> for StatefulStage {
    type Key = Bytes;
    type Value = Bytes;

    const WORKS_IN_BATCHES: bool = true;

    /// Adds the rows of a record to the batch, and runs the batch if it is full.
    fn process(
        &mut self,
        context: &mut StageContext<'_, '_>,
        record: Record<'_, Vec<u8>, Bytes>,
    ) -> Result<(), TaskError> {
        let changes = Changes::parse(record.key.map(Vec::as_slice), record.value.as_deref())?;
        if self.topic.is_empty() {
            self.topic = context.topic().to_owned();
        }

        let input = self.batch.inputs.entry(changes.input).or_default();
        input.row_count += changes.row_count;
        input.rows.extend_from_slice(changes.rows);

        self.batch.row_count += changes.row_count;
        self.batch.bytes += changes.rows.len();
        self.batch.last_offset = Some(context.offset());

        if self.batch.row_count >= self.batch_rows_limit || self.batch.bytes >= BATCH_BYTES_MAX {
            self.run(context)?;
        }
        Ok(())
    }

    fn end_batch(&mut self, context: &mut StageContext<'_, '_>) -> Result<(), TaskError> {
        if !self.has_started || self.batch.row_count > 0 {
            self.run(context)?;
        }
        Ok(())
    }

    fn schedules(&self) -> Vec<Schedule> {
        let schedule = Schedule::every(CLOCK_INTERVAL, PunctuationType::WallClockTime);

        Vec::from_iter(self.view.plan.follows_clock().then_some(schedule))
    }

    fn punctuate(
        &mut self,
        context: &mut StageContext<'_, '_>,
        _: Punctuation,
    ) -> Result<(), TaskError> {
        Ok(self.run(context)?)
    }
}

impl EncodedInput {
    fn decode(&self, input: usize, dataflow: &Dataflow) -> RunResult<Delta> {
        let input = dataflow.inputs.get(input).ok_or(ViewError::UnknownChange)?;
        let mut builder = DeltaBuilder::new(&input.types)?;

        let mut rest = &self.rows[..];
        for _ in 0..self.row_count {
            rest = builder.push(rest, 1)?;
        }
        Ok(builder.take()?)
    }
}

/// The state store of the running task.
struct TaskStore<'a, 'c, 't> {
    context: &'a mut StageContext<'c, 't>,
    store: &'a StateStore,
    written_bytes: usize,
}

impl Store for TaskStore<'_, '_, '_> {
    fn get(&self, key: &[u8]) -> Option<Cow<'_, [u8]>> {
        self.context.get_serialized(self.store, key)
    }

    fn put(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.context.put_serialized(self.store, key, value);
        self.written_bytes += key.len() + value.map_or(0, <[u8]>::len) + ENTRY_OVERHEAD_BYTES;
    }

    fn written_bytes(&self) -> usize {
        self.written_bytes
    }

    fn scan(&self, from: Bound<&[u8]>, visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) {
        for (key, value) in self.context.scan_serialized(self.store, from) {
            if visit(&key, &value).is_break() {
                return;
            }
        }
    }
}
