//! Record accumulator: collects records into batches and queues them for the sender task. It is a plain data structure,
//! protected by a single lock that is held only briefly.

use super::{Delivery, ProducerOptions};
use crate::admin::ProducerDescription;
use crate::error::Error;
use crate::producer::partitioner::partition_for_key;
use parking_lot::Mutex;
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::Instant;
use types::{ProducerEpoch, ProducerId};

/// The outcome of a batch.
#[derive(Default)]
pub(super) struct BatchOutcome {
    /// The base offset or error, and the completion time.
    result: Mutex<Option<(Result<i64, Error>, Instant)>>,
    completed: Notify,
}

impl BatchOutcome {
    fn set(&self, result: Result<i64, Error>) {
        *self.result.lock() = Some((result, Instant::now()));
        self.completed.notify_waiters();
    }

    /// Returns the outcome if the batch has completed.
    pub(super) fn get(&self) -> Option<(Result<i64, Error>, Instant)> {
        self.result.lock().clone()
    }

    pub(super) async fn wait(&self) -> Result<i64, Error> {
        loop {
            let known = self.completed.notified();
            tokio::pin!(known);
            known.as_mut().enable();
            if let Some((result, _)) = self.get() {
                return result;
            }
            known.await;
        }
    }
}

/// A batch, tracked from its first record until it is acknowledged.
pub(super) struct ProducerBatch {
    builder: BatchBuilder,
    /// The encoded batch, set on the first send. Retries send the same bytes.
    pub(super) bytes: Option<Arc<Vec<u8>>>,
    outcome: Arc<BatchOutcome>,
    pub(super) opened_at: Instant,
    /// Sequence number of the first record.
    pub(super) sequence: i32,
    /// Bytes of `buffer.memory` that this batch uses.
    buffered_bytes: usize,
}

impl ProducerBatch {
    fn record_count(&self) -> i32 {
        self.builder.record_count()
    }

    /// Returns the encoded batch, encoding and compressing it on the first call. This work is deferred until now so
    /// that it does not run while a lock is held.
    pub(super) fn build(&mut self) -> Arc<Vec<u8>> {
        Arc::clone(
            self.bytes
                .get_or_insert_with(|| Arc::new(self.builder.build())),
        )
    }

    /// Returns whether this batch comes after `other` in the partition's order.
    fn is_after(&self, other: &ProducerBatch) -> bool {
        self.opened_at > other.opened_at
            || (self.opened_at == other.opened_at && self.sequence > other.sequence)
    }

    /// Returns the size in bytes: uncompressed until the batch is built, encoded afterwards.
    pub(super) fn size_in_bytes(&self) -> usize {
        self.bytes
            .as_ref()
            .map_or(self.builder.uncompressed_size(), |bytes| bytes.len())
    }
}

/// A partition's batches.
#[derive(Default)]
pub(super) struct PartitionQueue {
    open: Option<ProducerBatch>,
    ready: VecDeque<ProducerBatch>,
    next_sequence: i32,
    /// The producer epoch of this partition, if it differs from the producer's.
    /// [`RecordAccumulator::bump_epoch_and_resequence`] sets it when the partition's leader has lost records.
    epoch: Option<ProducerEpoch>,
    pub(super) in_flight_batches: usize,
    /// Set when one of the partition's batches must be retried. No further batch of the partition is sent until all of
    /// its in-flight batches have completed.
    pub(super) is_draining_for_retry: bool,
    pub(super) retry_at: Option<Instant>,
}

struct TopicQueues {
    partitions: Vec<PartitionQueue>,
    /// The partition that receives records without a key until a batch is full (KIP-794).
    sticky_partition: usize,
    sticky_bytes: usize,
}

/// The result of an append.
pub(super) enum RecordAppendResult {
    /// The record was added to a batch.
    Appended {
        /// Handle to the record's outcome.
        delivery: Delivery,
        /// Whether the sender must be woken.
        should_wake_sender: bool,
    },
    /// The buffer is full.
    BufferFull,
    /// The topic or partition is not known to the accumulator.
    Unknown,
}

/// The pending batches of all partitions, and the producer's identity and error state.
pub(super) struct RecordAccumulator {
    options: ProducerOptions,
    producer_id: ProducerId,
    producer_epoch: ProducerEpoch,
    topics: BTreeMap<Arc<str>, TopicQueues>,
    buffered_bytes: usize,
    /// Number of unacknowledged batches, including open ones.
    outstanding_batches: usize,
    acknowledged_count: u64,
    is_flushing: bool,
    is_closing: bool,
    error: Option<Error>,
    /// The error that put the producer in its fatal state. It is set when a batch fails in a way that prevents any
    /// later batch from being sent.
    fatal_error: Option<Error>,
}

impl RecordAccumulator {
    pub(super) fn new(
        options: ProducerOptions,
        producer_id: ProducerId,
        producer_epoch: ProducerEpoch,
    ) -> Self {
        Self {
            options,
            producer_id,
            producer_epoch,
            topics: BTreeMap::new(),
            buffered_bytes: 0,
            outstanding_batches: 0,
            acknowledged_count: 0,
            is_flushing: false,
            is_closing: false,
            error: None,
            fatal_error: None,
        }
    }

    pub(super) fn set_partitions(&mut self, topic: &str, count: usize) -> Result<(), Error> {
        if count == 0 {
            return Err(Error::Invalid(format!("topic {topic} has no partitions")));
        }
        let known = self
            .topics
            .entry(Arc::from(topic))
            .or_insert_with(|| TopicQueues {
                partitions: Vec::new(),
                sticky_partition: 0,
                sticky_bytes: 0,
            });
        let count = count.max(known.partitions.len());
        known.partitions.resize_with(count, PartitionQueue::default);
        Ok(())
    }

    pub(super) fn append(
        &mut self,
        topic: &str,
        partition: Option<i32>,
        record: &NewRecord<'_>,
    ) -> Result<RecordAppendResult, Error> {
        if let Some(error) = &self.fatal_error {
            return Err(error.clone());
        }
        let Some(known) = self.topics.get_mut(topic) else {
            return Ok(RecordAppendResult::Unknown);
        };
        let index = match (partition, record.key) {
            (Some(partition), _) => {
                match usize::try_from(partition)
                    .ok()
                    .filter(|index| *index < known.partitions.len())
                {
                    Some(index) => index,
                    None => return Ok(RecordAppendResult::Unknown),
                }
            }
            (None, Some(key)) => partition_for_key(key, known.partitions.len()) as usize,
            (None, None) => known.sticky_partition,
        };
        let count = known.partitions.len();
        let queue = &mut known.partitions[index];
        let mut should_wake_sender = false;
        if queue
            .open
            .as_ref()
            .is_some_and(|batch| batch.builder.size_after_append(record) > self.options.batch_bytes)
        {
            queue.ready.extend(queue.open.take());
            should_wake_sender = true;
        }
        let needed = match &queue.open {
            Some(batch) => {
                batch.builder.size_after_append(record) - batch.builder.uncompressed_size()
            }
            None => BatchBuilder::new(BatchOptions::default()).size_after_append(record),
        };
        if needed > self.options.request_bytes_max {
            let limit = self.options.request_bytes_max;
            let message = format!(
                "a record of {needed} bytes exceeds the limit of {limit} (max.request.size)"
            );
            // Report MESSAGE_TOO_LARGE, the error that a broker would return for this record, as the Java producer
            // does.
            return Err(Error::broker(
                message,
                types::ErrorCode::MessageTooLarge.code(),
                None,
            ));
        }
        if self.buffered_bytes > 0 && self.buffered_bytes + needed > self.options.buffer_bytes {
            return Ok(RecordAppendResult::BufferFull);
        }
        if queue.open.is_none() {
            let epoch = queue.epoch.unwrap_or(self.producer_epoch);
            let options =
                batch_options(&self.options, self.producer_id, epoch, queue.next_sequence);
            queue.open = Some(new_batch(options));
            self.outstanding_batches += 1;
            should_wake_sender = true;
        }
        let batch = queue
            .open
            .as_mut()
            .expect("a batch should have been opened above");
        let delta = batch.builder.append(record);
        batch.buffered_bytes += needed;
        self.buffered_bytes += needed;
        queue.next_sequence = increment_sequence(queue.next_sequence, 1);
        let delivery = Delivery {
            outcome: Arc::clone(&batch.outcome),
            partition: index as i32,
            index: i64::from(delta),
        };
        if partition.is_none() && record.key.is_none() {
            known.sticky_bytes += needed;
            if known.sticky_bytes >= self.options.batch_bytes {
                (known.sticky_partition, known.sticky_bytes) =
                    ((known.sticky_partition + 1) % count, 0);
            }
        }
        Ok(RecordAppendResult::Appended {
            delivery,
            should_wake_sender,
        })
    }

    /// Starts a flush. Batches ignore `linger.ms` and are ready to send immediately until all outstanding batches have
    /// completed.
    pub(super) fn begin_flush(&mut self) {
        self.is_flushing = self.outstanding_batches > 0;
    }

    pub(super) fn close(&mut self) {
        self.is_closing = true;
        self.begin_flush();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closing && self.outstanding_batches == 0
    }

    pub(super) fn outstanding_batches(&self) -> usize {
        self.outstanding_batches
    }

    pub(super) fn acknowledged_count(&self) -> u64 {
        self.acknowledged_count
    }

    pub(super) fn take_error(&mut self) -> Option<Error> {
        self.error.take()
    }

    /// Returns the partitions that have a batch to send now, and when the next batch becomes ready.
    pub(super) fn ready_partitions(
        &mut self,
        now: Instant,
    ) -> (Vec<(Arc<str>, i32)>, Option<Instant>) {
        let per_partition_max = if self.options.idempotent || self.options.acks.code() == 0 {
            self.options.max_in_flight
        } else {
            1
        };
        let urgent = self.is_flushing || self.buffered_bytes >= self.options.buffer_bytes / 2;
        let mut ready = Vec::new();
        let mut next: Option<Instant> = None;
        let mut later = |at: Instant| next = Some(next.map_or(at, |next| next.min(at)));
        for (name, topic) in &mut self.topics {
            for (index, queue) in topic.partitions.iter_mut().enumerate() {
                let blocked = queue.in_flight_batches >= per_partition_max
                    || (queue.is_draining_for_retry && queue.in_flight_batches > 0);
                let due = queue
                    .open
                    .as_ref()
                    .map(|batch| batch.opened_at + self.options.linger);
                if urgent || due.is_some_and(|due| due <= now) {
                    queue.ready.extend(queue.open.take());
                }
                if queue.ready.is_empty() {
                    due.into_iter().for_each(&mut later);
                } else if let Some(at) = queue.retry_at.filter(|at| *at > now) {
                    later(at);
                } else if !blocked {
                    queue.retry_at = None;
                    ready.push((Arc::clone(name), index as i32));
                }
            }
        }
        (ready, next)
    }

    /// Takes the partition's first ready batch and counts it as in flight. Returns `None` if no batch is ready or the
    /// first one is larger than `size_max` bytes.
    pub(super) fn take_batch(
        &mut self,
        topic: &str,
        partition: i32,
        size_max: usize,
    ) -> Option<ProducerBatch> {
        let queue = self.partition_queue_mut(topic, partition)?;
        if queue.ready.front()?.size_in_bytes() > size_max {
            return None;
        }
        let batch = queue.ready.pop_front()?;
        queue.in_flight_batches += 1;
        Some(batch)
    }

    fn partition_queue_mut(&mut self, topic: &str, partition: i32) -> Option<&mut PartitionQueue> {
        self.topics
            .get_mut(topic)?
            .partitions
            .get_mut(usize::try_from(partition).ok()?)
    }

    /// Requeues a batch for a retry at `retry_at`, ahead of all later batches.
    pub(super) fn requeue(
        &mut self,
        topic: &str,
        partition: i32,
        batch: ProducerBatch,
        retry_at: Instant,
    ) {
        let Some(queue) = self.partition_queue_mut(topic, partition) else {
            return;
        };
        queue.in_flight_batches -= 1;
        queue.is_draining_for_retry = true;
        queue.retry_at = Some(retry_at);
        let at = queue
            .ready
            .iter()
            .position(|other| other.is_after(&batch))
            .unwrap_or(queue.ready.len());
        queue.ready.insert(at, batch);
    }

    /// Completes a batch that was appended at `base_offset`.
    pub(super) fn complete_batch(
        &mut self,
        topic: &str,
        partition: i32,
        batch: &ProducerBatch,
        base_offset: i64,
    ) {
        if let Some(queue) = self.partition_queue_mut(topic, partition) {
            queue.in_flight_batches -= 1;
            queue.is_draining_for_retry &= queue.in_flight_batches > 0;
        }
        self.acknowledged_count += u64::from(batch.record_count().unsigned_abs());
        self.finish_batch(batch, Ok(base_offset));
    }

    /// Fails a batch. With idempotence this is fatal, because later batches would have a sequence gap.
    pub(super) fn fail_batch(
        &mut self,
        topic: &str,
        partition: i32,
        batch: &ProducerBatch,
        error: Error,
    ) {
        if let Some(queue) = self.partition_queue_mut(topic, partition) {
            queue.in_flight_batches -= 1;
        }
        self.finish_batch(batch, Err(error.clone()));
        if self.options.idempotent {
            self.fatal_error.get_or_insert_with(|| error.clone());
            self.fail_queued_batches(&error);
        }
    }

    /// Fails all batches that are not in flight.
    fn fail_queued_batches(&mut self, error: &Error) {
        let mut waiting = Vec::new();
        for topic in self.topics.values_mut() {
            for queue in &mut topic.partitions {
                waiting.extend(queue.ready.drain(..));
                waiting.extend(queue.open.take());
            }
        }
        waiting
            .iter()
            .for_each(|batch| self.finish_batch(batch, Err(error.clone())));
    }

    /// Returns whether the in-flight `batch` may have overtaken an earlier batch of the same partition. This is
    /// possible while an earlier batch is waiting for a retry or is still in flight to the previous leader.
    pub(super) fn may_be_out_of_order(
        &mut self,
        topic: &str,
        partition: i32,
        batch: &ProducerBatch,
    ) -> bool {
        let waits = |queue: &PartitionQueue| {
            queue
                .ready
                .front()
                .is_some_and(|first| batch.is_after(first))
        };
        self.partition_queue_mut(topic, partition)
            .is_some_and(|queue| queue.in_flight_batches > 1 || waits(queue))
    }

    /// Bumps a partition's producer epoch and renumbers its pending batches from sequence 0, after the leader has lost
    /// earlier records (KIP-360).
    ///
    /// `first` is the partition's only in-flight batch, and `known` is the producer state that the leader reported.
    /// Returns `false` and changes nothing if `first` may already be in the leader's log, because renumbering it would
    /// append it twice.
    pub(super) fn bump_epoch_and_resequence(
        &mut self,
        (topic, partition): (&str, i32),
        first: &mut ProducerBatch,
        known: &[ProducerDescription],
    ) -> bool {
        let (id, epoch) = (self.producer_id, self.producer_epoch);
        let Some(known) = known.iter().find(|known| known.producer_id == id.0) else {
            return false;
        };
        let Some(queue) = self.partition_queue_mut(topic, partition) else {
            return false;
        };
        let epoch = queue.epoch.unwrap_or(epoch).0;
        let missing =
            increment_sequence(first.sequence, -increment_sequence(known.last_sequence, 1));
        let is_missing_records = match known.producer_epoch.cmp(&epoch.into()) {
            Ordering::Less => true,
            // `missing` is the number of records that the leader lacks, modulo 2^31. If the leader is actually ahead of
            // `first`, the subtraction wraps around to almost 2^31, so only values below 2^30 mean that records were
            // lost.
            Ordering::Equal => (1..i32::MAX / 2).contains(&missing),
            Ordering::Greater => false,
        };
        let Some(epoch) = epoch
            .checked_add(1)
            .filter(|_| is_missing_records)
            .map(ProducerEpoch)
        else {
            return false;
        };
        (queue.epoch, queue.next_sequence) = (Some(epoch), 0);
        for batch in [first]
            .into_iter()
            .chain(&mut queue.ready)
            .chain(&mut queue.open)
        {
            batch
                .builder
                .set_producer_state(id, epoch, queue.next_sequence);
            (batch.sequence, batch.bytes) = (queue.next_sequence, None);
            queue.next_sequence = increment_sequence(queue.next_sequence, batch.record_count());
        }
        true
    }

    /// Returns the fatal error, if there is one.
    pub(super) fn fatal_error(&self) -> Option<&Error> {
        self.fatal_error.as_ref()
    }

    /// Fails all unsent batches and prevents retries. Returns true if no record was dropped, meaning that every record
    /// the producer accepted has been appended or is still in flight.
    pub(super) fn discard_unsent(&mut self, reason: &Error) -> bool {
        let was_healthy = self.fatal_error.is_none();
        self.fatal_error.get_or_insert_with(|| reason.clone());
        let before = self.outstanding_batches;
        self.fail_queued_batches(reason);
        was_healthy && before == self.outstanding_batches
    }

    /// Clears the error state after a transaction has ended. Call this only when no batch is outstanding. Sequence
    /// numbers restart at 0 if the producer ID or epoch has changed.
    pub(super) fn reset_after_transaction(&mut self, producer: (ProducerId, ProducerEpoch)) {
        if producer != (self.producer_id, self.producer_epoch) {
            (self.producer_id, self.producer_epoch) = producer;
            let queues = self
                .topics
                .values_mut()
                .flat_map(|topic| &mut topic.partitions);
            queues.for_each(|queue| queue.next_sequence = 0);
        }
        (self.fatal_error, self.error) = (None, None);
    }

    fn finish_batch(&mut self, batch: &ProducerBatch, result: Result<i64, Error>) {
        self.outstanding_batches -= 1;
        self.is_flushing &= self.outstanding_batches > 0;
        self.buffered_bytes -= batch.buffered_bytes;
        if let Err(error) = &result {
            self.error.get_or_insert_with(|| error.clone());
        }
        batch.outcome.set(result);
    }
}

fn new_batch(options: BatchOptions) -> ProducerBatch {
    ProducerBatch {
        builder: BatchBuilder::new(options),
        bytes: None,
        outcome: Arc::new(BatchOutcome::default()),
        opened_at: Instant::now(),
        sequence: options.base_sequence,
        buffered_bytes: 0,
    }
}

fn batch_options(
    options: &ProducerOptions,
    id: ProducerId,
    epoch: ProducerEpoch,
    sequence: i32,
) -> BatchOptions {
    BatchOptions {
        compression: options.compression,
        producer_id: id,
        producer_epoch: epoch,
        base_sequence: if options.idempotent { sequence } else { -1 },
        transactional: options.transactional.is_some(),
        ..BatchOptions::default()
    }
}

/// Advances a sequence number, wrapping from 2^31-1 to 0.
fn increment_sequence(sequence: i32, records: i32) -> i32 {
    sequence.wrapping_add(records) & i32::MAX
}
