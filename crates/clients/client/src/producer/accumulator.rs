//! The producer's state machine: collects records into batches, decides which requests to send, and takes in their
//! results. It does no I/O and reads no clock. One lock protects it, which is held only briefly.

mod drain;

use super::batch::{Ledger, ProducerBatch, Stage};
use super::delivery::Delivery;
use super::options::{Acks, FailurePolicy, ProducerOptions};
use super::partition_queue::{Attempt, PartitionQueue, is_too_large};
use super::sequence::{Identity, ProducerIdAndEpoch};
use super::topic_queues::TopicQueues;
use crate::error::Error;
use crate::metadata::{MetadataCache, Refresh, TopicMetadata};
use crate::metrics::ProducerMetrics;
use record::{BATCH_OVERHEAD, BatchBuilder, BatchOptions, NewRecord};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::{Duration, Instant};
use types::{ErrorCode, SeededRng, Uuid};

/// The result of an append.
pub(super) enum Append {
    Accepted {
        delivery: Delivery,
        /// Whether there is work to do before the time that the last drain returned.
        should_wake_sender: bool,
    },
    BufferFull,
    /// The topic or the partition is unknown, or the partition count is too old.
    NeedsMetadata,
}

/// A batch in flight, and its destination.
pub(super) struct OutgoingBatch {
    pub(super) topic: Arc<str>,
    pub(super) topic_id: Uuid,
    pub(super) partition: i32,
    pub(super) batch: ProducerBatch,
}

/// A batch that is no longer in flight.
pub(super) struct BatchResult {
    pub(super) sent: OutgoingBatch,
    pub(super) attempt: Attempt,
    /// The ID and epoch of the current leader, if a former one has named it (KIP-951).
    pub(super) leader_hint: Option<(i32, i32)>,
}

#[derive(Default)]
struct BrokerState {
    in_flight_requests: usize,
    /// The end of the pause that the broker has asked for (KIP-219).
    throttled_until: Option<Instant>,
}

/// A request that is not tied to a batch, of which at most one is in flight.
#[derive(Clone, Copy)]
enum Lookup {
    InFlight,
    AllowedAt(Instant),
}

pub(super) struct Accumulator {
    options: ProducerOptions,
    batch_options: BatchOptions,
    identity: Identity,
    topics: BTreeMap<Arc<str>, TopicQueues>,
    brokers: BTreeMap<i32, BrokerState>,
    ledger: Ledger,
    /// The number of flushes that have begun.
    flush_number: u64,
    metadata_lookup: Lookup,
    producer_id_lookup: Lookup,
    /// When the sender drains next, unless it is woken.
    wake_at: Option<Instant>,
    rng: SeededRng,
    is_closing: bool,
}

impl Accumulator {
    /// Creates an empty accumulator. `seed` should differ between producers, so that they choose different partitions.
    pub(super) fn new(
        now: Instant,
        options: ProducerOptions,
        identity: Identity,
        seed: u64,
    ) -> Self {
        let is_transactional = matches!(identity, Identity::Transactional(_));
        // A transaction that has lost a record must not be committed, whatever the options say.
        let on_failure = if is_transactional {
            FailurePolicy::Stop
        } else {
            options.on_failure
        };

        Accumulator {
            batch_options: BatchOptions {
                compression: options.compression,
                transactional: is_transactional,
                ..BatchOptions::default()
            },
            options,
            identity,
            topics: BTreeMap::new(),
            brokers: BTreeMap::new(),
            ledger: Ledger::new(on_failure),
            flush_number: 0,
            metadata_lookup: Lookup::AllowedAt(now),
            producer_id_lookup: Lookup::AllowedAt(now),
            wake_at: None,
            rng: SeededRng::new(seed),
            is_closing: false,
        }
    }

    /// Adds a topic that has partitions, or updates it.
    pub(super) fn add_topic(&mut self, metadata: &TopicMetadata, refresh: Refresh) {
        match self.topics.get_mut(metadata.name.as_str()) {
            Some(topic) => topic.update(metadata, refresh),
            None if metadata.partitions.is_empty() => {}
            None => {
                let topic = TopicQueues::new(metadata, refresh, self.options.batch_bytes);
                self.topics.insert(Arc::from(metadata.name.as_str()), topic);
            }
        }
    }

    /// Applies what any user of the client has learned about the known topics.
    pub(super) fn update_topics(&mut self, cache: &MetadataCache) {
        for (name, topic) in &mut self.topics {
            if let Some((metadata, refresh)) = cache.topic(name) {
                topic.update(metadata, refresh);
            }
        }
    }

    /// Returns the partition count for a custom partitioner, or `None` if it must be requested first.
    pub(super) fn partition_count(&mut self, now: Instant, topic: &str) -> Option<usize> {
        let topic = self.topics.get_mut(topic)?;
        let max_age = self.options.metadata_max_age;

        if !topic.is_count_trusted(now, max_age) {
            return None;
        }

        topic.refresh_if_old(now, max_age);
        Some(topic.partition_count)
    }

    /// Adds a record to a batch of `partition`, or of the partition that the default rule chooses.
    ///
    /// # Errors
    ///
    /// Fails if the record is too large, or the producer has stopped.
    pub(super) fn append(
        &mut self,
        now: Instant,
        name: &str,
        partition: Option<i32>,
        record: &NewRecord<'_>,
    ) -> Result<Append, Error> {
        if let Some(error) = &self.ledger.stop_error {
            return Err(error.clone());
        }

        // The limits apply to the size of the record in a batch of its own.
        let mut own_batch = BatchBuilder::new(self.batch_options);
        let own_batch_bytes = own_batch.size_after_append(record);
        self.check_record_size(own_batch_bytes)?;

        if !self.has_buffer_space(own_batch_bytes) {
            return Ok(Append::BufferFull);
        }

        let Some(topic) = self.topics.get_mut(name) else {
            return Ok(Append::NeedsMetadata);
        };

        let max_age = self.options.metadata_max_age;
        let index = match (partition, record.key) {
            (Some(partition), _) => topic.named_partition(partition),
            (None, Some(key)) => topic.keyed_partition(now, max_age, key),
            (None, None) => {
                // Producers without an ID can have the same seed. The timestamp tells them apart.
                let rng = || SeededRng::new(self.rng.next_u64() ^ record.timestamp.0 as u64);
                let record_bytes = own_batch_bytes - BATCH_OVERHEAD;
                Some(topic.sticky_partition(record_bytes, rng))
            }
        };
        let Some(index) = index else {
            return Ok(Append::NeedsMetadata);
        };

        // No error reveals added partitions. Without acknowledgments, none reveals a new leader either.
        if partition.is_none() || self.options.acks == Acks::None {
            topic.refresh_if_old(now, max_age);
        }
        topic.last_append_at = now;

        let queue = &mut topic.queues[index];
        let position = queue.count_record();

        if let Some(batch) = queue.open_batch(self.flush_number)
            && let Some(record_index) =
                batch.try_append(record, topic.batch_bytes, &mut self.ledger)
        {
            return Ok(Append::Accepted {
                delivery: Delivery::new(Arc::clone(&batch.outcome), index as i32, record_index),
                should_wake_sender: false,
            });
        }

        // No open batch has room, so the record starts a new one.
        own_batch.append(record);
        let batch = ProducerBatch::new(own_batch, now, self.flush_number, position);
        let delivery = Delivery::new(Arc::clone(&batch.outcome), index as i32, 0);

        self.ledger.add(&batch);
        queue.push(batch);

        Ok(Append::Accepted {
            delivery,
            should_wake_sender: self.advance_wake_time(now, name, index),
        })
    }

    /// Returns whether `bytes` more fit into the buffer. An empty buffer takes any record, which could otherwise wait
    /// forever.
    fn has_buffer_space(&self, bytes: usize) -> bool {
        let buffered_bytes = self.ledger.buffered_bytes;
        buffered_bytes == 0 || buffered_bytes + bytes <= self.options.buffer_bytes
    }

    fn check_record_size(&self, bytes: usize) -> Result<(), Error> {
        let limit = self.options.request_bytes_max;
        if bytes <= limit {
            return Ok(());
        }

        // As the Java producer does, report the error that a broker would return.
        let message =
            format!("a record of {bytes} bytes exceeds the limit of {limit} (max.request.size)");
        Err(Error::broker(
            message,
            ErrorCode::MessageTooLarge.code(),
            None,
        ))
    }

    /// Returns whether a partition's new batch needs a drain before the planned one, which it then replaces.
    fn advance_wake_time(&mut self, now: Instant, name: &str, index: usize) -> bool {
        let topic = &self.topics[name];
        let queue = &topic.queues[index];

        // Every response causes a drain, so a broker that has no room for a request needs no other.
        let broker = queue.leader().and_then(|leader| self.brokers.get(&leader));
        if broker.is_some_and(|broker| broker.in_flight_requests >= self.options.max_in_flight) {
            return false;
        }

        let due_at = self.due_at(now, queue, topic.batch_bytes);
        let is_earlier = self.wake_at.is_none_or(|planned| due_at < planned);
        if is_earlier {
            self.wake_at = Some(due_at);
        }

        is_earlier
    }

    /// Returns when the next batch of a queue has waited long enough for more records.
    fn due_at(&self, now: Instant, queue: &PartitionQueue, batch_bytes: usize) -> Instant {
        let Some((batch, has_successor)) = queue.next_batch() else {
            return now;
        };

        let is_full = has_successor || batch.size() >= batch_bytes;
        let is_flushed = batch.flush_number < self.flush_number;
        let is_memory_short = self.ledger.buffered_bytes >= self.options.buffer_bytes / 2;

        if batch.stage != Stage::Unsent || is_full || is_flushed || is_memory_short {
            return now;
        }

        // A batch must not expire before its first attempt.
        batch.created_at + self.options.linger.min(self.options.delivery_timeout / 2)
    }

    /// Returns how many batches of a partition may be in flight. Without sequence numbers, a retry would reorder them.
    fn window(&self) -> usize {
        if self.identity == Identity::None {
            1
        } else {
            self.options.max_in_flight
        }
    }

    /// Takes in the results of a Produce request. The requests to a broker must end in the order of their drains.
    pub(super) fn on_produce_result(
        &mut self,
        now: Instant,
        broker_id: i32,
        throttle: Duration,
        results: Vec<BatchResult>,
    ) {
        let broker = self.brokers.get_mut(&broker_id);
        let broker = broker.expect("the broker should have a request in flight");

        broker.in_flight_requests -= 1;
        if !throttle.is_zero() {
            broker.throttled_until = Some(now + throttle);
            self.ledger.totals.throttle_time += throttle;
        }

        for result in results {
            self.on_batch_result(now, result);
        }
    }

    /// Returns a batch to its queue with the result of its attempt, and applies what that reveals about the topic.
    fn on_batch_result(&mut self, now: Instant, result: BatchResult) {
        let BatchResult {
            sent,
            attempt,
            leader_hint,
        } = result;

        let topic = self.topics.get_mut(&sent.topic);
        let topic = topic.expect("a topic with a batch in flight should be kept");

        if let Attempt::Failed(error) | Attempt::NotSent(error) = &attempt {
            topic.needs_refresh |= error.is_retriable();
            self.ledger.totals.failed_attempts += 1;

            // The topic's size limit is unknown, so later batches are kept to half of the rejected size.
            if is_too_large(error) && sent.batch.builder.record_count() > 1 {
                topic.batch_bytes = topic.batch_bytes.min(sent.batch.size() / 2);
            }
        }

        let queue = &mut topic.queues[sent.partition as usize];
        queue.on_attempt(now, sent.batch, attempt, self.identity, &mut self.ledger);

        // If the topic was created again in the meantime, the hint describes its predecessor.
        if let Some((leader, epoch)) = leader_hint
            && sent.topic_id == topic.id
        {
            queue.on_leader_hint(leader, epoch);
        }
    }

    /// Begins a flush, and returns its number. The batches that exist now no longer linger or take records.
    pub(super) fn begin_flush(&mut self) -> u64 {
        self.flush_number += 1;
        self.flush_number
    }

    /// Returns whether all batches from before a flush have completed.
    pub(super) fn is_flushed(&self, flush_number: u64) -> bool {
        self.ledger
            .oldest_flush_number()
            .is_none_or(|oldest| oldest >= flush_number)
    }

    pub(super) fn take_unreported_error(&mut self) -> Option<Error> {
        self.ledger.unreported_error.take()
    }

    pub(super) fn stop_error(&self) -> Option<&Error> {
        self.ledger.stop_error.as_ref()
    }

    pub(super) fn metrics(&self) -> ProducerMetrics {
        ProducerMetrics {
            buffered_bytes: self.ledger.buffered_bytes,
            ..self.ledger.totals
        }
    }

    /// Rejects new records, and makes the next drains fail every batch that is not in flight.
    pub(super) fn stop(&mut self, reason: Error) {
        self.ledger.stop_error.get_or_insert(reason);
    }

    /// Returns whether any partition is unable to continue with the ID and epoch `producer`.
    pub(super) fn has_sequence_gap(&self, producer: ProducerIdAndEpoch) -> bool {
        let mut queues = self.topics.values().flat_map(|topic| &topic.queues);

        self.identity == Identity::Transactional(producer)
            && queues.any(PartitionQueue::has_sequence_gap)
    }

    /// Prepares for the next transaction, in which the producer has the given identity. No batch may be pending.
    pub(super) fn reset_after_transaction(&mut self, producer: ProducerIdAndEpoch) {
        assert_eq!(
            self.ledger.oldest_flush_number(),
            None,
            "a batch has outlived its transaction"
        );
        assert!(
            !self.has_sequence_gap(producer),
            "the epoch of {producer:?} cannot continue"
        );

        self.ledger.stop_error = None;
        self.ledger.unreported_error = None;

        if self.identity == Identity::Transactional(producer) {
            return;
        }
        self.identity = Identity::Transactional(producer);

        for queue in self.topics.values_mut().flat_map(|topic| &mut topic.queues) {
            queue.end_sequence(&mut self.identity);
        }
    }

    /// Makes the sender finish the pending batches and exit.
    pub(super) fn close(&mut self) {
        self.is_closing = true;
        self.begin_flush();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closing && self.ledger.oldest_flush_number().is_none()
    }
}

#[cfg(test)]
mod tests;
