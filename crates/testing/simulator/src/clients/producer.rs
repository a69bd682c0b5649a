//! A producer. With idempotence, it keeps up to five batches in flight and, like Kafka's clients, retries them in order
//! with the same sequence numbers until they are acknowledged. Without idempotence, it sends each batch once.

use super::{
    Client, InFlightRequests, STATIC_TOPICS, SimClientContext, decode_response, pick_random,
};
use crate::negative_controls::InjectedBug;
use crate::options::Options;
use crate::partition_keys::partition_key;
use protocol::messages::init_producer_id_request::InitProducerIdRequest;
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::messages::produce_response::PartitionProduceResponse;
use protocol::wire::Records;
use record::{BatchBuilder, BatchOptions, Codec, Compression, NewRecord};
use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use types::{ErrorCode, MonotonicTime, ProducerEpoch, ProducerId, SeededRng, TopicIdPartition};

/// The maximum number of in-flight batches: Kafka's limit for idempotent producers.
const MAX_IN_FLIGHT: usize = 5;
/// The Produce versions in use: one with topic IDs, and an older one with topic names.
const PRODUCE_VERSIONS: [i16; 2] = [13, 9];

/// An unacknowledged batch.
#[derive(Clone, Debug)]
struct Batch {
    key: TopicIdPartition,
    topic: String,
    values: Vec<u64>,
    bytes: Vec<u8>,
    acks: i16,
    /// Whether the batch has been sent before.
    is_retry: bool,
    /// Whether the partition had no known records when the batch was created.
    is_first_in_partition: bool,
    /// The number of times that a node process had exited when the batch was created. Used to tell whether a node has
    /// restarted since then.
    node_exits_at_creation: u64,
    /// The value of `LowDiskPeriods::current_marker` when the batch was created. Used to tell whether free disk space
    /// has been low at any time since then.
    low_disk_marker: u64,
}

enum SentRequest {
    Init,
    Batch(Batch),
}

/// A producer.
pub(crate) struct Producer {
    client_index: usize,
    rng: SeededRng,
    in_flight: InFlightRequests<SentRequest>,
    version: i16,
    idempotent: bool,
    acks: i16,
    /// The producer ID and epoch, once initialized.
    id: Option<(i64, i16)>,
    sequences: BTreeMap<TopicIdPartition, i32>,
    record_counter: u64,
    /// Batches to retry, in order.
    retry_queue: VecDeque<Batch>,
    /// The end of the current backoff.
    backoff_until: MonotonicTime,
}

impl Producer {
    /// Creates a producer. In a cluster, the producer always uses acks=all, because batches sent with a weaker setting
    /// may be lost when the leader fails.
    pub(crate) fn new(client_index: usize, options: &Options, mut rng: SeededRng) -> Producer {
        let is_cluster = options.nodes > 1;
        let idempotent = rng.below(3) != 0;
        let version = if options.allows_old_produce_versions() {
            PRODUCE_VERSIONS[rng.below(2) as usize]
        } else {
            PRODUCE_VERSIONS[0]
        };
        let acks = match rng.below(8) {
            _ if is_cluster => -1,
            0 if !idempotent => 0,
            0 | 1 => 1,
            _ => -1,
        };
        Producer {
            client_index,
            rng,
            in_flight: InFlightRequests::new(format!("producer-{client_index}")),
            version,
            idempotent,
            acks,
            id: None,
            sequences: BTreeMap::new(),
            record_counter: 0,
            retry_queue: VecDeque::new(),
            backoff_until: MonotonicTime(0),
        }
    }

    fn back_off(&mut self, cx: &SimClientContext<'_>) {
        self.backoff_until = cx.now.plus_millis(10 + self.rng.below(200) as i64);
    }

    fn new_batch(&mut self, cx: &mut SimClientContext<'_>) -> Option<Batch> {
        let by_id = self.version >= 13;
        let topics = cx
            .model
            .topics
            .iter()
            .filter(|(name, _)| by_id || STATIC_TOPICS.contains(name));
        let all: Vec<(String, TopicIdPartition)> = topics
            .flat_map(|(name, topic)| {
                (0..topic.partitions)
                    .map(move |index| (name.to_owned(), partition_key(topic.id, index)))
            })
            .collect();
        let (topic, key) = pick_random(&mut self.rng, &all)?.clone();
        let count = 1 + self.rng.below(4) as usize;
        let values: Vec<u64> = (0..count).map(|_| cx.model.next_value()).collect();
        let named = self
            .id
            .filter(|_| cx.control != Some(InjectedBug::NotDeduplicated));
        let (id, epoch) = named.unwrap_or((-1, -1));
        let sequence = self.sequences.entry(key).or_insert(0);
        let base_sequence = if named.is_some() { *sequence } else { -1 };
        *sequence += i32::try_from(count).unwrap_or(1);
        let codec = if self.rng.below(4) == 0 {
            Codec::Lz4
        } else {
            Codec::None
        };
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id: ProducerId(id),
            producer_epoch: ProducerEpoch(epoch),
            base_sequence,
            compression: Compression { codec, level: None },
            ..BatchOptions::default()
        });
        // Occasionally make the record too large to be copied into a Fetch response buffer, so that the broker sends it
        // directly from the segment file.
        let padding = if self.rng.below(6) == 0 {
            4_000
        } else {
            self.rng.below(300) as usize
        };
        for value in &values {
            self.record_counter += 1;
            cx.model.log_model_mut(key).on_record_sent(
                *value,
                (self.client_index, id),
                self.record_counter,
                self.idempotent,
            );
            let mut bytes = value.to_be_bytes().to_vec();
            bytes.resize(8 + padding, b'.');
            builder.append(&NewRecord {
                timestamp: cx.wall_time,
                value: Some(&bytes),
                ..NewRecord::default()
            });
        }
        Some(Batch {
            key,
            topic,
            values,
            bytes: builder.build(),
            acks: self.acks,
            is_retry: false,
            is_first_in_partition: cx.model.log_model_mut(key).max_seen_high_watermark() == 0,
            node_exits_at_creation: cx.model.event_counts.process_exits(),
            low_disk_marker: cx.model.low_disk_periods.current_marker(),
        })
    }

    fn send_batch(&mut self, cx: &mut SimClientContext<'_>, mut batch: Batch) {
        if cx.control == Some(InjectedBug::RetrySendsWrongBatch) {
            batch.bytes = self
                .retry_queue
                .back()
                .map_or(batch.bytes, |newest| newest.bytes.clone());
        }
        if batch.is_retry {
            cx.model.event_counts.retried_batches += 1;
        }
        let acks = if cx.control == Some(InjectedBug::AckBeforeCommit) && batch.acks == -1 {
            1
        } else {
            batch.acks
        };
        let request = ProduceRequest {
            transactional_id: None,
            acks,
            timeout_ms: 500 + self.rng.below(20_000) as i32,
            topic_data: vec![TopicProduceData {
                name: if self.version >= 13 {
                    Cow::Borrowed("")
                } else {
                    Cow::Borrowed(&batch.topic)
                },
                topic_id: if self.version >= 13 {
                    batch.key.topic_id
                } else {
                    types::Uuid::ZERO
                },
                partition_data: vec![PartitionProduceData {
                    index: batch.key.partition.0,
                    records: Records::Bytes(Cow::Borrowed(&batch.bytes)),
                    ..PartitionProduceData::default()
                }],
                ..TopicProduceData::default()
            }],
            ..ProduceRequest::default()
        };
        if batch.acks == 0 {
            self.in_flight
                .send_without_response(cx, self.version, &request);
        } else {
            self.in_flight.send(
                cx,
                self.version,
                &request,
                SentRequest::Batch(batch.clone()),
            );
        }
    }

    fn on_produce_response(
        &mut self,
        cx: &mut SimClientContext<'_>,
        batch: Batch,
        response: &PartitionProduceResponse<'_>,
    ) {
        let code = ErrorCode::from_code(response.error_code);
        cx.model.event_counts.full_disk_rejections +=
            u64::from(cx.model.has_full_disk && code == Some(ErrorCode::KafkaStorageError));
        match code {
            Some(ErrorCode::None) => self.on_acked(cx, &batch, response.base_offset),
            Some(ErrorCode::DuplicateSequenceNumber) => {}
            Some(
                ErrorCode::RequestTimedOut
                | ErrorCode::KafkaStorageError
                | ErrorCode::NotLeaderOrFollower
                | ErrorCode::UnknownTopicOrPartition
                | ErrorCode::UnknownTopicId
                | ErrorCode::NotEnoughReplicas
                | ErrorCode::NotEnoughReplicasAfterAppend,
            ) => {
                let is_deleted = cx.model.log_model_mut(batch.key).is_being_deleted;
                let is_unknown = matches!(
                    code,
                    Some(ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId)
                );
                if is_unknown && !is_deleted && !cx.is_cluster {
                    cx.model.record_violation(format!(
                        "{code:?} for a partition of {}, which exists",
                        batch.topic
                    ));
                }
                if self.idempotent && !is_deleted {
                    // Resend all in-flight batches in order on a new connection.
                    self.retry_queue.push_front(batch);
                    cx.should_disconnect = true;
                }
            }
            Some(ErrorCode::OutOfOrderSequenceNumber) if self.idempotent => {
                self.on_out_of_order(cx, batch, response)
            }
            other => {
                let reason = format!(
                    "Produce to {:?} failed with {other:?}: {:?}",
                    batch.key, response.error_message
                );
                cx.model.record_violation(reason);
            }
        }
    }

    fn on_acked(&mut self, cx: &mut SimClientContext<'_>, batch: &Batch, base_offset: i64) {
        let log = cx.model.log_model_mut(batch.key);
        let floor = log.max_seen_high_watermark();
        let found = if batch.acks == -1 {
            log.on_acked_all(base_offset, &batch.values)
        } else {
            log.on_acked_by_leader(base_offset, &batch.values)
        };
        if batch.is_retry && base_offset < floor {
            cx.model.event_counts.deduplicated_batches += 1;
        }
        if batch.acks == -1 {
            cx.model.event_counts.acked_batches += 1;
        }
        cx.model.check_log(
            found.map_err(|reason| format!("{} {:?}: {reason}", self.in_flight.name, batch.key)),
        );
    }

    /// Handles `OUT_OF_ORDER_SEQUENCE_NUMBER`. The error is expected only in these cases:
    ///
    /// - An earlier batch is missing from the log, because it is still in flight or was sent with acks=1 and lost.
    /// - The batch was already written, but the broker has restarted and no longer recognizes the retry. Kafka's
    ///   producer snapshot stores only each producer's last batch.
    /// - The broker rejected the batch temporarily and then accepted the next one, because an unknown producer may
    ///   start at any sequence number. A batch is rejected temporarily if the disk is full, if the broker is not yet
    ///   the leader, or if a new tiered partition is still looking up its remote segments.
    fn on_out_of_order(
        &mut self,
        cx: &mut SimClientContext<'_>,
        batch: Batch,
        response: &PartitionProduceResponse<'_>,
    ) {
        let earlier = self
            .retry_queue
            .iter()
            .any(|before| before.key == batch.key && before.values[0] < batch.values[0]);
        // Batches for a topic that is being deleted are abandoned.
        let is_doomed = cx.model.log_model_mut(batch.key).is_being_deleted;
        let was_rejected = batch.is_retry
            && cx
                .model
                .low_disk_periods
                .occurred_since(batch.low_disk_marker);
        let is_forgotten =
            batch.is_retry && cx.model.event_counts.process_exits() > batch.node_exits_at_creation;
        let is_tiered_first_retry = cx.is_tiered && batch.is_retry && batch.is_first_in_partition;
        let is_excused = is_doomed || was_rejected || is_tiered_first_retry;
        if !earlier && batch.acks == -1 && !is_excused && !cx.model.is_corrupt && !cx.is_cluster {
            if is_forgotten {
                cx.model
                    .log_model_mut(batch.key)
                    .assume_written(&batch.values);
            } else {
                let reason = format!(
                    "{:?}: a batch with the correct next sequence was rejected as out of order",
                    batch.key
                );
                cx.model
                    .record_violation(format!("{reason}: {:?}", response.error_message));
            }
        }
        if earlier {
            self.retry_queue.push_back(batch);
        } else {
            // Start over with a new producer ID, as a real client does when it cannot tell which of its batches were
            // written.
            self.id = None;
            self.retry_queue.clear();
        }
        cx.should_disconnect = true;
    }
}

impl Client for Producer {
    fn maybe_send_requests(&mut self, cx: &mut SimClientContext<'_>) {
        self.in_flight.check_timeout(cx);
        if cx.now < self.backoff_until || cx.should_disconnect {
            return;
        }
        if self.idempotent && self.id.is_none() {
            if self.in_flight.len() == 0 && (!cx.is_run_ending || !self.retry_queue.is_empty()) {
                self.sequences.clear();
                self.in_flight.send(
                    cx,
                    4,
                    &InitProducerIdRequest {
                        transactional_id: None,
                        producer_id: -1,
                        producer_epoch: -1,
                        ..Default::default()
                    },
                    SentRequest::Init,
                );
            }
            return;
        }
        if self.in_flight.len() >= MAX_IN_FLIGHT {
            return;
        }
        if let Some(mut batch) = self.retry_queue.pop_front() {
            batch.is_retry = true;
            self.send_batch(cx, batch);
        } else if !cx.is_run_ending
            && let Some(batch) = self.new_batch(cx)
        {
            self.send_batch(cx, batch);
        }
    }

    fn on_response(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8]) {
        let Some((version, sent)) = self.in_flight.pop_oldest() else {
            return;
        };
        match sent {
            SentRequest::Init => match decode_response::<InitProducerIdRequest>(frame, version) {
                Ok(response) if response.error_code == 0 => {
                    self.id = Some((response.producer_id, response.producer_epoch))
                }
                Ok(response) => match ErrorCode::from_code(response.error_code) {
                    Some(ErrorCode::CoordinatorLoadInProgress) => self.back_off(cx),
                    other => cx
                        .model
                        .record_violation(format!("InitProducerId failed with {other:?}")),
                },
                Err(reason) => cx.model.record_violation(reason),
            },
            SentRequest::Batch(batch) => {
                match decode_response::<ProduceRequest<'_>>(frame, version) {
                    Ok(response) => match response
                        .responses
                        .first()
                        .and_then(|topic| topic.partition_responses.first())
                    {
                        Some(partition) => self.on_produce_response(cx, batch, partition),
                        None => cx.model.record_violation(
                            "the Produce response is missing its partition".to_owned(),
                        ),
                    },
                    Err(reason) => cx.model.record_violation(reason),
                }
            }
        }
    }

    fn on_disconnect(&mut self, cx: &mut SimClientContext<'_>) {
        let mut lost: Vec<Batch> = self.retry_queue.drain(..).collect();
        lost.extend(
            self.in_flight
                .drain()
                .into_iter()
                .filter_map(|sent| match sent {
                    SentRequest::Batch(batch) => Some(batch),
                    SentRequest::Init => None,
                }),
        );
        if self.idempotent && self.id.is_some() {
            lost.retain(|batch| {
                !cx.model
                    .logs
                    .get(&batch.key)
                    .is_some_and(|log| log.is_being_deleted)
            });
            lost.sort_by_key(|batch| batch.values[0]);
            self.retry_queue = lost.into();
        }
        self.back_off(cx);
    }

    fn pending_work(&self) -> Option<String> {
        let count = self.in_flight.len() + self.retry_queue.len();
        (count > 0).then(|| {
            format!(
                "{} is waiting for {count} batches to be acknowledged",
                self.in_flight.name
            )
        })
    }
}
