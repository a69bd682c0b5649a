//! Processing context: gives operators access to the task's state and forwards their records.
//!
//! While an operator runs, it is moved out of the task's operator list. This lets it borrow itself mutably and still
//! call downstream operators. It cannot be called again in the meantime, because a topology has no cycles.

use crate::buffered_change::BufferedChange;
use crate::datum::Value;
use crate::error::TaskError;
use crate::output::{Output, RecordEnvelope};
use crate::record::{Change, Headers, Record};
use crate::runtime::cache::RecordCache;
use crate::runtime::event_time::{OperatorTime, is_future};
use crate::runtime::graph::StoreSpec;
use crate::skipped::SkipReason;
use crate::store::TransactionalStore;
use crate::window::to_clamped_millis;
use std::any::Any;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;
use types::{Offset, PartitionId, Timestamp};

pub(crate) type ProcessResult = Result<(), TaskError>;

/// A task's state, borrowed while it processes a record.
pub(crate) struct TaskContext<'t> {
    pub(crate) operator_slots: &'t mut [Option<TypeErasedOperator>],
    /// Stores by index. Only those of this subtopology are present.
    pub(crate) stores: &'t mut [Option<TransactionalStore>],
    /// The stores of global tables, which all tasks share.
    pub(crate) global_stores: &'t [Option<TransactionalStore>],
    /// Timestamps that operators track. They are kept here rather than in the operators so that an abort can roll them
    /// back.
    pub(crate) operator_clocks: &'t mut [i64],
    pub(crate) output: &'t mut Output,
    /// The record cache, if enabled.
    pub(crate) cache: Option<&'t mut RecordCache>,
    pub(crate) store_specs: &'t [StoreSpec],
    pub(crate) dropped_records: &'t mut u64,
    pub(crate) partition: PartitionId,
    pub(crate) wall_clock: Timestamp,
    /// The origin of the current record.
    pub(crate) origin: RecordOrigin,
    pub(crate) topics: &'t [Arc<str>],
    pub(crate) operator_time: OperatorTime,
    /// The event time that decoding assigned to the current source record, which replaces the record's timestamp. It is
    /// [`Timestamp::NONE`] if the record has no event time.
    pub(crate) decoded_time: Option<Timestamp>,
}

/// The source topic and offset of a record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordOrigin {
    /// The topic index, or `None` during a punctuation.
    pub(crate) topic: Option<usize>,
    pub(crate) offset: Offset,
}

impl RecordOrigin {
    /// The origin while there is no current record.
    pub(crate) const NONE: RecordOrigin = RecordOrigin {
        topic: None,
        offset: Offset::NONE,
    };
}

impl TaskContext<'_> {
    pub(crate) fn store_at(&self, store: usize) -> &TransactionalStore {
        self.stores[store]
            .as_ref()
            .expect("a task has the stores that its operators are connected to")
    }

    pub(crate) fn store_at_mut(&mut self, store: usize) -> &mut TransactionalStore {
        self.stores[store]
            .as_mut()
            .expect("a task has the stores that its operators are connected to")
    }

    /// Sets the value of the store key `row` to the concatenation of `parts`, or deletes the key if `parts` is `None`.
    /// The caller must then emit the change with [`ChangeForwarder::emit`].
    pub(crate) fn set_row(&mut self, store: usize, row: &[u8], parts: Option<&[&[u8]]>) {
        let rows = self.stores[store]
            .as_mut()
            .expect("a task has the stores that its operators are connected to");
        if let Some(cache) = &mut self.cache {
            cache.track_row(store, row, || rows.get(row).is_some());
        }
        rows.put(row, parts);
    }

    /// Returns the topic of the current record.
    pub(crate) fn topic(&self) -> &str {
        self.origin.topic.map_or("", |topic| &self.topics[topic])
    }

    /// Runs `work` for a record that was buffered earlier. While it runs, the context reports that record's original
    /// topic and offset.
    pub(crate) fn with_origin(
        &mut self,
        buffered: &BufferedChange,
        work: impl FnOnce(&mut Self) -> ProcessResult,
    ) -> ProcessResult {
        let topic = self
            .topics
            .iter()
            .position(|topic| **topic == *buffered.topic);
        let buffered_origin = RecordOrigin {
            topic,
            offset: buffered.offset,
        };

        let current_origin = std::mem::replace(&mut self.origin, buffered_origin);
        let outcome = work(self);
        self.origin = current_origin;

        outcome
    }

    /// Advances `operator_clocks[clock]` to the timestamp `to`, unless it is already later. Returns the entry's new
    /// value.
    pub(crate) fn advance_clock(&mut self, clock: usize, to: Timestamp) -> i64 {
        self.operator_clocks[clock] = self.operator_clocks[clock].max(to.0);
        self.operator_clocks[clock]
    }

    /// Increments the counter in `operator_clocks[counter]`, and returns its new value in big-endian order. As in Kafka
    /// Streams, the numbers start at 1 and have 31 bits.
    pub(crate) fn next_sequence_number(&mut self, counter: usize) -> [u8; 4] {
        let number = (self.operator_clocks[counter].max(0) + 1) & i64::from(i32::MAX);
        self.operator_clocks[counter] = number;

        (number as u32).to_be_bytes()
    }

    /// Returns the time by which a windowed operator closes windows, after it has received an event with timestamp
    /// `seen`. `clock` is the index of the entry in `operator_clocks` that holds this time.
    pub(crate) fn advance_window_time(&mut self, clock: usize, seen: Timestamp) -> i64 {
        match self.operator_time {
            OperatorTime::Highest => self.advance_clock(clock, seen),
            OperatorTime::SinglePartition(_) if is_future(seen, self.wall_clock) => {
                self.operator_clocks[clock]
            }
            OperatorTime::SinglePartition(clocks) => {
                self.advance_clock(clocks.watermark(), seen);
                self.advance_clock(clock, seen)
            }
            OperatorTime::Watermark(clocks) => {
                let watermark = Timestamp(self.operator_clocks[clocks.watermark()]);
                self.advance_clock(clock, watermark)
            }
        }
    }

    /// Counts a record that was dropped because it was late or lacked a required key.
    pub(crate) fn drop_record(&mut self) {
        *self.dropped_records += 1;
    }

    /// Reports why a record is missing from the results. Unlike [`TaskContext::drop_record`], which counts as Kafka
    /// Streams' `dropped-records-total` does, this is not called for stale responses or for records without a value.
    pub(crate) fn report_skip(&mut self, reason: SkipReason) {
        self.output.report_skip(reason);
    }

    /// Reports a dropped record if it has a value but no key.
    pub(crate) fn report_null_key<K, V: Value>(&mut self, record: Record<'_, K, V>) {
        if record.key.is_none() && record.value.as_non_null().is_some() {
            self.report_skip(SkipReason::NullKey);
        }
    }

    /// Returns the destination, timestamp and headers for a changelog record. The destination is this task's partition
    /// of the changelog topic.
    pub(crate) fn changelog_envelope<'a>(
        &self,
        topic: usize,
        timestamp: Timestamp,
        headers: &'a Headers,
    ) -> RecordEnvelope<'a> {
        RecordEnvelope {
            topic,
            partition: Some(self.partition),
            timestamp,
            headers,
        }
    }

    /// Writes a change of a store to its changelog.
    pub(crate) fn write_changelog(
        &mut self,
        topic: usize,
        key: &[u8],
        value: Option<&[u8]>,
        timestamp: Timestamp,
        headers: &Headers,
    ) {
        let envelope = self.changelog_envelope(topic, timestamp, headers);
        let key = |bytes: &mut Vec<u8>| bytes.extend_from_slice(key);
        self.output.push(
            envelope,
            Some(key),
            value.map(|value| |bytes: &mut Vec<u8>| bytes.extend_from_slice(value)),
        );
    }
}

/// An operator that processes events.
pub(crate) trait RecordOperator<K, V>: Send {
    fn process(&mut self, context: &mut TaskContext<'_>, record: Record<'_, K, V>)
    -> ProcessResult;

    /// Called when a scheduled punctuation is due.
    fn punctuate(
        &mut self,
        _context: &mut TaskContext<'_>,
        _punctuation: Punctuation,
    ) -> ProcessResult {
        Ok(())
    }

    /// See [`crate::Processor::end_batch`].
    fn end_batch(&mut self, _context: &mut TaskContext<'_>) -> ProcessResult {
        Ok(())
    }
}

/// An operator that processes table changes.
pub(crate) trait ChangeOperator<K, V>: Send {
    fn process(&mut self, context: &mut TaskContext<'_>, change: Change<'_, K, V>)
    -> ProcessResult;
}

/// A type-erased operator.
pub(crate) struct TypeErasedOperator {
    operator: Box<dyn Any + Send>,
    punctuate: fn(&mut dyn Any, &mut TaskContext<'_>, Punctuation) -> ProcessResult,
    end_batch: fn(&mut dyn Any, &mut TaskContext<'_>) -> ProcessResult,
}

type BoxedRecordOperator<K, V> = Box<dyn RecordOperator<K, V>>;
type BoxedChangeOperator<K, V> = Box<dyn ChangeOperator<K, V>>;

const MATCHING_TYPES_EXPECT_MESSAGE: &str =
    "the DSL ensures that an operator's output type matches its children's input type";
const ACYCLIC_EXPECT_MESSAGE: &str =
    "operator should not be reentered, because a topology has no cycles";

impl TypeErasedOperator {
    pub(crate) fn from_record_operator<K: 'static, V: 'static>(
        operator: impl RecordOperator<K, V> + 'static,
    ) -> TypeErasedOperator {
        let typed: BoxedRecordOperator<K, V> = Box::new(operator);

        let punctuate = |operator: &mut dyn Any, context: &mut TaskContext<'_>, punctuation| {
            operator
                .downcast_mut::<BoxedRecordOperator<K, V>>()
                .expect(MATCHING_TYPES_EXPECT_MESSAGE)
                .punctuate(context, punctuation)
        };

        let end_batch = |operator: &mut dyn Any, context: &mut TaskContext<'_>| {
            operator
                .downcast_mut::<BoxedRecordOperator<K, V>>()
                .expect(MATCHING_TYPES_EXPECT_MESSAGE)
                .end_batch(context)
        };

        TypeErasedOperator {
            operator: Box::new(typed),
            punctuate,
            end_batch,
        }
    }

    pub(crate) fn from_change_operator<K: 'static, V: 'static>(
        operator: impl ChangeOperator<K, V> + 'static,
    ) -> TypeErasedOperator {
        let typed: BoxedChangeOperator<K, V> = Box::new(operator);
        TypeErasedOperator {
            operator: Box::new(typed),
            punctuate: |_, _, _| Ok(()),
            end_batch: |_, _| Ok(()),
        }
    }
}

impl TaskContext<'_> {
    /// Calls `work` with the operator at index `slot` and this context. The operator is moved out of the context during
    /// the call, so that both can be borrowed mutably.
    fn with_operator(
        &mut self,
        slot: usize,
        work: impl FnOnce(&mut TypeErasedOperator, &mut Self) -> ProcessResult,
    ) -> ProcessResult {
        let mut op = self.operator_slots[slot]
            .take()
            .expect(ACYCLIC_EXPECT_MESSAGE);
        let outcome = work(&mut op, self);
        self.operator_slots[slot] = Some(op);
        outcome
    }

    pub(crate) fn end_batch(&mut self, slot: usize) -> ProcessResult {
        self.with_operator(slot, |op, context| {
            (op.end_batch)(op.operator.as_mut(), context)
        })
    }

    pub(crate) fn punctuate(&mut self, slot: usize, punctuation: Punctuation) -> ProcessResult {
        self.with_operator(slot, |op, context| {
            (op.punctuate)(op.operator.as_mut(), context, punctuation)
        })
    }
}

/// The downstream operators of an operator that emits events.
pub(crate) struct RecordForwarder<K, V> {
    child_slots: Box<[usize]>,
    types: PhantomData<fn(K, V)>,
}

impl<K: 'static, V: 'static> RecordForwarder<K, V> {
    pub(crate) fn new(slots: &[usize]) -> RecordForwarder<K, V> {
        RecordForwarder {
            child_slots: slots.into(),
            types: PhantomData,
        }
    }

    pub(crate) fn forward(
        &self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, V>,
    ) -> ProcessResult {
        (0..self.child_slots.len())
            .try_for_each(|child| self.forward_to_child(child, context, record))
    }

    /// Forwards the record to one downstream operator.
    pub(crate) fn forward_to_child(
        &self,
        child: usize,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, V>,
    ) -> ProcessResult {
        context.with_operator(self.child_slots[child], |slot, context| {
            slot.operator
                .downcast_mut::<BoxedRecordOperator<K, V>>()
                .expect(MATCHING_TYPES_EXPECT_MESSAGE)
                .process(context, record)
        })
    }
}

/// The downstream operators of an operator that emits table changes.
pub(crate) struct ChangeForwarder<K, V> {
    child_slots: Box<[usize]>,
    types: PhantomData<fn(K, V)>,
}

impl<K: 'static, V: 'static> ChangeForwarder<K, V> {
    pub(crate) fn new(slots: &[usize]) -> ChangeForwarder<K, V> {
        ChangeForwarder {
            child_slots: slots.into(),
            types: PhantomData,
        }
    }

    pub(crate) fn forward(
        &self,
        context: &mut TaskContext<'_>,
        change: Change<'_, K, V>,
    ) -> ProcessResult {
        self.child_slots.iter().try_for_each(|&slot| {
            context.with_operator(slot, |slot, context| {
                slot.operator
                    .downcast_mut::<BoxedChangeOperator<K, V>>()
                    .expect(MATCHING_TYPES_EXPECT_MESSAGE)
                    .process(context, change)
            })
        })
    }
}

struct ClosureOperator<F>(F);

impl<K, V, F: FnMut(&mut TaskContext<'_>, Record<'_, K, V>) -> ProcessResult + Send>
    RecordOperator<K, V> for ClosureOperator<F>
{
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        record: Record<'_, K, V>,
    ) -> ProcessResult {
        (self.0)(context, record)
    }
}

impl<K, V, F: FnMut(&mut TaskContext<'_>, Change<'_, K, V>) -> ProcessResult + Send>
    ChangeOperator<K, V> for ClosureOperator<F>
{
    fn process(
        &mut self,
        context: &mut TaskContext<'_>,
        change: Change<'_, K, V>,
    ) -> ProcessResult {
        (self.0)(context, change)
    }
}

/// Creates an operator that forwards records unchanged.
pub(crate) fn pass_through_operator<K: 'static, V: 'static>(next: &[usize]) -> TypeErasedOperator {
    let next = RecordForwarder::<K, V>::new(next);
    record_operator(move |context, record: Record<'_, K, V>| next.forward(context, record))
}

/// Creates an operator that calls `take` for each event.
pub(crate) fn record_operator<K: 'static, V: 'static>(
    take: impl FnMut(&mut TaskContext<'_>, Record<'_, K, V>) -> ProcessResult + Send + 'static,
) -> TypeErasedOperator {
    TypeErasedOperator::from_record_operator(ClosureOperator(take))
}

/// Creates an operator that calls `take` for each change.
pub(crate) fn change_operator<K: 'static, V: 'static>(
    take: impl FnMut(&mut TaskContext<'_>, Change<'_, K, V>) -> ProcessResult + Send + 'static,
) -> TypeErasedOperator {
    TypeErasedOperator::from_change_operator(ClosureOperator(take))
}

/// Index of the entry in `TaskContext::operator_clocks` that holds the stream time, which is the highest timestamp that
/// the task has processed.
pub(crate) const STREAM_TIME: usize = 0;

/// A scheduled call to a processor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Punctuation {
    /// The type of time that triggered the call.
    pub time_type: PunctuationType,
    /// The current stream time or wall-clock time.
    pub time: Timestamp,
}

/// A processor's punctuation interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Schedule {
    pub(crate) time_type: PunctuationType,
    pub(crate) interval_ms: i64,
}

impl Schedule {
    /// Creates a schedule that fires every `interval`. Several missed intervals result in a single call.
    #[must_use]
    pub fn every(interval: Duration, time_type: PunctuationType) -> Schedule {
        Schedule {
            time_type,
            interval_ms: to_clamped_millis(interval).max(1),
        }
    }
}

/// The type of time that drives a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PunctuationType {
    /// The highest timestamp that the task has seen. It does not advance without records.
    StreamTime,
    /// The system's wall-clock time.
    WallClockTime,
}
