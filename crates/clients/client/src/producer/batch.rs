//! A batch from its first record until its outcome is known, and the totals over all such batches.

use super::delivery::{BatchOutcome, Resolution};
use super::options::FailurePolicy;
use crate::error::Error;
use crate::metrics::ProducerMetrics;
use record::{BatchBuilder, NewRecord};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;

/// How far a batch has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The batch has no sequence numbers yet, and can take more records.
    Unsent,
    /// The batch is in flight, or waits to be sent again unchanged.
    Sent,
    /// The leader has rejected the sequence numbers, although no earlier batch was in flight.
    OutOfOrder,
}

pub(super) struct ProducerBatch {
    pub(super) builder: BatchBuilder,
    pub(super) outcome: Arc<BatchOutcome>,
    pub(super) created_at: Instant,
    /// The number of flushes that began before the batch was created.
    pub(super) flush_number: u64,
    /// The number of records that the partition had accepted before this batch. It defines the order of the batches.
    pub(super) position: u64,
    pub(super) stage: Stage,
    /// Whether the batch was last sent while an earlier one was in flight.
    pub(super) is_pipelined: bool,
    /// Whether an attempt has ended without showing that the batch was not appended.
    pub(super) may_be_appended: bool,
    /// Whether sending the batch with other sequence numbers could duplicate or reorder its records.
    pub(super) must_keep_sequence: bool,
}

impl ProducerBatch {
    pub(super) fn new(
        builder: BatchBuilder,
        created_at: Instant,
        flush_number: u64,
        position: u64,
    ) -> Self {
        ProducerBatch {
            builder,
            outcome: Arc::default(),
            created_at,
            flush_number,
            position,
            stage: Stage::Unsent,
            is_pipelined: false,
            may_be_appended: false,
            must_keep_sequence: false,
        }
    }

    /// Returns the size in bytes before compression.
    pub(super) fn size(&self) -> usize {
        self.builder.uncompressed_size()
    }

    /// Appends a record unless the batch would exceed `bytes_max`, and counts its memory. Returns its index.
    pub(super) fn try_append(
        &mut self,
        record: &NewRecord<'_>,
        bytes_max: usize,
        ledger: &mut Ledger,
    ) -> Option<i32> {
        let bytes_before = self.size();
        let record_index = self.builder.try_append(record, bytes_max)?;

        ledger.buffered_bytes += self.size() - bytes_before;
        Some(record_index)
    }

    /// Replaces a batch by two halves, which keep its sequence numbers if it has any.
    pub(super) fn split(self, ledger: &mut Ledger) -> [ProducerBatch; 2] {
        let [first, second] = self.builder.split();
        let first_count = first.record_count();

        let to_batch = |builder, position| ProducerBatch {
            stage: self.stage,
            // If the whole batch is in the log, the leader does not recognize a half as its duplicate.
            must_keep_sequence: self.must_keep_sequence || self.may_be_appended,
            ..ProducerBatch::new(builder, self.created_at, self.flush_number, position)
        };
        let first = to_batch(first, self.position);
        let second = to_batch(second, self.position + first_count as u64);

        ledger.add(&first);
        ledger.add(&second);
        ledger.remove(&self);
        ledger.totals.batch_splits += 1;

        self.outcome.resolve(Resolution::Split {
            first_count,
            halves: [Arc::clone(&first.outcome), Arc::clone(&second.outcome)],
        });

        [first, second]
    }
}

/// The totals over a producer's batches.
pub(super) struct Ledger {
    on_failure: FailurePolicy,
    /// The size of all pending batches, before compression.
    pub(super) buffered_bytes: usize,
    /// The number of pending batches for each [`ProducerBatch::flush_number`] that has any.
    pending_by_flush: BTreeMap<u64, usize>,
    /// The totals for the application, without `buffered_bytes`.
    pub(super) totals: ProducerMetrics,
    /// Whether a batch has completed since the last drain ended.
    pub(super) has_completions: bool,
    /// The first error since the last flush returned.
    pub(super) unreported_error: Option<Error>,
    /// The reason why the producer sends no more batches.
    pub(super) stop_error: Option<Error>,
}

impl Ledger {
    pub(super) fn new(on_failure: FailurePolicy) -> Ledger {
        Ledger {
            on_failure,
            buffered_bytes: 0,
            pending_by_flush: BTreeMap::new(),
            totals: ProducerMetrics::default(),
            has_completions: false,
            unreported_error: None,
            stop_error: None,
        }
    }

    /// Returns the lowest flush number of any pending batch.
    pub(super) fn oldest_flush_number(&self) -> Option<u64> {
        self.pending_by_flush.keys().next().copied()
    }

    pub(super) fn add(&mut self, batch: &ProducerBatch) {
        self.buffered_bytes += batch.size();
        *self.pending_by_flush.entry(batch.flush_number).or_default() += 1;
    }

    /// Reports the base offset or the error of a batch, and releases its memory.
    pub(super) fn complete(
        &mut self,
        now: Instant,
        batch: ProducerBatch,
        base_offset: Result<i64, Error>,
    ) {
        self.remove(&batch);
        self.has_completions = true;

        let record_count = batch.builder.record_count() as u64;
        match &base_offset {
            Ok(_) => {
                self.totals.records_acknowledged += record_count;
                self.totals.batches_acknowledged += 1;
                self.totals.bytes_acknowledged += batch.size() as u64;
                self.totals.delivery_time += now - batch.created_at;
            }
            Err(error) => {
                self.totals.records_failed += record_count;
                self.record_failure(error);
            }
        }

        batch.outcome.resolve(Resolution::Completed {
            base_offset,
            at: now,
        });
    }

    fn record_failure(&mut self, error: &Error) {
        self.unreported_error.get_or_insert_with(|| error.clone());

        if self.on_failure == FailurePolicy::Stop {
            self.stop_error.get_or_insert_with(|| error.clone());
        }
    }

    fn remove(&mut self, batch: &ProducerBatch) {
        self.buffered_bytes -= batch.size();

        let pending = self.pending_by_flush.get_mut(&batch.flush_number);
        let pending = pending.expect("the batch should have been added");
        *pending -= 1;

        if *pending == 0 {
            self.pending_by_flush.remove(&batch.flush_number);
        }
    }
}
