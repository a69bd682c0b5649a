//! A producer. With idempotence, it keeps up to five batches in flight and, like Kafka's clients, retries them in order
//! with the same sequence numbers until they are acknowledged. Without idempotence, it sends each batch once.

use super::{Client, InFlightRequests, STATIC_TOPICS, SimClientContext, decode, pick};
use crate::controls::Control;
use crate::model::Key;
use crate::options::Options;
use protocol::messages::init_producer_id_request::InitProducerIdRequest;
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::messages::produce_response::PartitionProduceResponse;
use protocol::wire::Records;
use record::{BatchBuilder, BatchOptions, Codec, Compression, NewRecord};
use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use types::{ErrorCode, Monotonic, ProducerEpoch, ProducerId, SeededRng};

/// The maximum number of in-flight batches: Kafka's limit for idempotent producers.
const IN_FLIGHT_MAX: usize = 5;
/// The Produce versions in use: one with topic IDs, and an older one with topic names.
const VERSIONS: [i16; 2] = [13, 9];

/// An unacknowledged batch.
#[derive(Clone, Debug)]
struct Batch {
    key: Key,
    topic: String,
    values: Vec<u64>,
    bytes: Vec<u8>,
    acks: i16,
    /// Whether the batch has been sent before.
    is_retry: bool,
    /// Whether the partition had no known records when the batch was created.
    is_first: bool,
    /// The number of node process exits before the batch was created.
    ends_before: u64,
    /// The disk space shortage marker at the time the batch was created.
    shortages_mark: u64,
}

enum Sent {
    Init,
    Batch(Batch),
}

/// A producer.
pub(crate) struct Producer {
    number: usize,
    rng: SeededRng,
    wire: InFlightRequests<Sent>,
    version: i16,
    idempotent: bool,
    acks: i16,
    /// The producer ID and epoch, once initialized.
    id: Option<(i64, i16)>,
    sequences: BTreeMap<Key, i32>,
    orders: u64,
    /// Batches to retry, in order.
    again: VecDeque<Batch>,
    /// The end of the current backoff.
    rests_until: Monotonic,
}

impl Producer {
    /// Creates a producer. In a cluster it always uses acks=all, because other batches may be lost with their leader.
    pub(crate) fn new(number: usize, options: &Options, mut rng: SeededRng) -> Producer {
        let is_cluster = options.nodes > 1;
        let idempotent = rng.below(3) != 0;
        let version = if options.has_old_producers() { VERSIONS[rng.below(2) as usize] } else { VERSIONS[0] };
        let acks = match rng.below(8) {
            _ if is_cluster => -1,
            0 if !idempotent => 0,
            0 | 1 => 1,
            _ => -1,
        };
        Producer {
            number,
            rng,
            wire: InFlightRequests::new(format!("producer-{number}")),
            version,
            idempotent,
            acks,
            id: None,
            sequences: BTreeMap::new(),
            orders: 0,
            again: VecDeque::new(),
            rests_until: Monotonic(0),
        }
    }

    fn rest(&mut self, cx: &SimClientContext<'_>) {
        self.rests_until = cx.now.plus_millis(10 + self.rng.below(200) as i64);
    }

    fn new_batch(&mut self, cx: &mut SimClientContext<'_>) -> Option<Batch> {
        let by_id = self.version >= 13;
        let topics = cx.model.topics.iter().filter(|(name, _)| by_id || STATIC_TOPICS.contains(name));
        let all: Vec<(String, Key)> = topics
            .flat_map(|(name, topic)| (0..topic.partitions).map(move |index| (name.to_owned(), (topic.id, index))))
            .collect();
        let (topic, key) = pick(&mut self.rng, &all)?.clone();
        let count = 1 + self.rng.below(4) as usize;
        let values: Vec<u64> = (0..count).map(|_| cx.model.next_value()).collect();
        let named = self.id.filter(|_| cx.control != Some(Control::NotDeduplicated));
        let (id, epoch) = named.unwrap_or((-1, -1));
        let sequence = self.sequences.entry(key).or_insert(0);
        let base_sequence = if named.is_some() { *sequence } else { -1 };
        *sequence += i32::try_from(count).unwrap_or(1);
        let codec = if self.rng.below(4) == 0 { Codec::Lz4 } else { Codec::None };
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id: ProducerId(id),
            producer_epoch: ProducerEpoch(epoch),
            base_sequence,
            compression: Compression { codec, level: None },
            ..BatchOptions::default()
        });
        // Occasionally exceed the size that is copied into a response, so that a fetch is sent from the file.
        let padding = if self.rng.below(6) == 0 { 4_000 } else { self.rng.below(300) as usize };
        for value in &values {
            self.orders += 1;
            cx.model.log(key).write(*value, (self.number, id), self.orders, self.idempotent);
            let mut bytes = value.to_be_bytes().to_vec();
            bytes.resize(8 + padding, b'.');
            builder.append(&NewRecord { timestamp: cx.wall, value: Some(&bytes), ..NewRecord::default() });
        }
        Some(Batch {
            key,
            topic,
            values,
            bytes: builder.build(),
            acks: self.acks,
            is_retry: false,
            is_first: cx.model.log(key).seen_end() == 0,
            ends_before: cx.model.seen.ends(),
            shortages_mark: cx.model.shortages.mark(),
        })
    }

    fn send(&mut self, cx: &mut SimClientContext<'_>, mut batch: Batch) {
        if cx.control == Some(Control::BufferReused) {
            batch.bytes = self.again.back().map_or(batch.bytes, |newest| newest.bytes.clone());
        }
        if batch.is_retry {
            cx.model.seen.retried += 1;
        }
        let acks = if cx.control == Some(Control::AckBeforeCommit) && batch.acks == -1 { 1 } else { batch.acks };
        let request = ProduceRequest {
            transactional_id: None,
            acks,
            timeout_ms: 500 + self.rng.below(20_000) as i32,
            topic_data: vec![TopicProduceData {
                name: if self.version >= 13 { Cow::Borrowed("") } else { Cow::Borrowed(&batch.topic) },
                topic_id: if self.version >= 13 { batch.key.0 } else { types::Uuid::ZERO },
                partition_data: vec![PartitionProduceData {
                    index: batch.key.1,
                    records: Records::Bytes(Cow::Borrowed(&batch.bytes)),
                    ..PartitionProduceData::default()
                }],
                ..TopicProduceData::default()
            }],
            ..ProduceRequest::default()
        };
        if batch.acks == 0 {
            self.wire.send_only(cx, self.version, &request);
        } else {
            self.wire.send(cx, self.version, &request, Sent::Batch(batch.clone()));
        }
    }

    fn produced(&mut self, cx: &mut SimClientContext<'_>, batch: Batch, answer: &PartitionProduceResponse<'_>) {
        let code = ErrorCode::from_code(answer.error_code);
        match code {
            Some(ErrorCode::None) => self.confirmed(cx, &batch, answer.base_offset),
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
                let is_gone = cx.model.log(batch.key).is_doomed;
                let is_unknown = matches!(code, Some(ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId));
                if is_unknown && !is_gone && !cx.is_cluster {
                    cx.model.breach(format!("{code:?} for a partition of {}, which exists", batch.topic));
                }
                if self.idempotent && !is_gone {
                    // Resend all in-flight batches in order on a new connection.
                    self.again.push_front(batch);
                    cx.disconnect = true;
                }
            }
            Some(ErrorCode::OutOfOrderSequenceNumber) if self.idempotent => self.out_of_order(cx, batch, answer),
            other => {
                let what = format!("Produce to {:?} was refused with {other:?}: {:?}", batch.key, answer.error_message);
                cx.model.breach(what);
            }
        }
    }

    fn confirmed(&mut self, cx: &mut SimClientContext<'_>, batch: &Batch, base_offset: i64) {
        let log = cx.model.log(batch.key);
        let floor = log.seen_end();
        let found = if batch.acks == -1 {
            log.confirm(base_offset, &batch.values)
        } else {
            log.confirm_softly(base_offset, &batch.values)
        };
        if batch.is_retry && base_offset < floor {
            cx.model.seen.duplicates += 1;
        }
        if batch.acks == -1 {
            cx.model.seen.confirmed += 1;
        }
        cx.model.check_log(found.map_err(|what| format!("{} {:?}: {what}", self.wire.name, batch.key)));
    }

    /// Handles `OUT_OF_ORDER_SEQUENCE_NUMBER`, which is only valid in these cases:
    /// - An earlier batch is missing: it is also in flight, or it was sent with acks=1 and lost.
    /// - The batch was written, but a restart has since lost track of it: Kafka's producer snapshot stores only each
    ///   producer's last batch.
    /// - The batch was rejected for lack of disk space: an unknown producer may start at any sequence, including that
    ///   of the next batch.
    /// - The leader changed: the first of two batches was rejected by a broker that was not yet the leader, and the
    ///   second was accepted as the start of an unknown producer. A new tiered partition does the same while it looks
    ///   up its remote segments.
    fn out_of_order(&mut self, cx: &mut SimClientContext<'_>, batch: Batch, answer: &PartitionProduceResponse<'_>) {
        let earlier = self.again.iter().any(|before| before.key == batch.key && before.values[0] < batch.values[0]);
        // Batches for a topic that is being deleted are abandoned.
        let is_doomed = cx.model.log(batch.key).is_doomed;
        let was_refused = batch.is_retry && cx.model.shortages.has_been_since(batch.shortages_mark);
        let is_forgotten = batch.is_retry && cx.model.seen.ends() > batch.ends_before;
        let came_too_early = cx.is_tiered && batch.is_retry && batch.is_first;
        let is_excused = is_doomed || was_refused || came_too_early;
        if !earlier && batch.acks == -1 && !is_excused && !cx.model.is_damaged && !cx.is_cluster {
            if is_forgotten {
                cx.model.log(batch.key).assume_written(&batch.values);
            } else {
                let what = format!("{:?}: a batch that follows its predecessor is out of order", batch.key);
                cx.model.breach(format!("{what}: {:?}", answer.error_message));
            }
        }
        if earlier {
            self.again.push_back(batch);
        } else {
            // Start over with a new producer ID, like a client that cannot know what was written.
            self.id = None;
            self.again.clear();
        }
        cx.disconnect = true;
    }
}

impl Client for Producer {
    fn act(&mut self, cx: &mut SimClientContext<'_>) {
        self.wire.check_patience(cx);
        if cx.now < self.rests_until || cx.disconnect {
            return;
        }
        if self.idempotent && self.id.is_none() {
            if self.wire.len() == 0 && (!cx.is_ending || !self.again.is_empty()) {
                self.sequences.clear();
                self.wire.send(
                    cx,
                    4,
                    &InitProducerIdRequest {
                        transactional_id: None,
                        producer_id: -1,
                        producer_epoch: -1,
                        ..Default::default()
                    },
                    Sent::Init,
                );
            }
            return;
        }
        if self.wire.len() >= IN_FLIGHT_MAX {
            return;
        }
        if let Some(mut batch) = self.again.pop_front() {
            batch.is_retry = true;
            self.send(cx, batch);
        } else if !cx.is_ending
            && let Some(batch) = self.new_batch(cx)
        {
            self.send(cx, batch);
        }
    }

    fn answered(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8]) {
        let Some((version, sent)) = self.wire.next() else { return };
        match sent {
            Sent::Init => match decode::<InitProducerIdRequest>(frame, version) {
                Ok(answer) if answer.error_code == 0 => self.id = Some((answer.producer_id, answer.producer_epoch)),
                Ok(answer) => match ErrorCode::from_code(answer.error_code) {
                    Some(ErrorCode::CoordinatorLoadInProgress) => self.rest(cx),
                    other => cx.model.breach(format!("InitProducerId was refused with {other:?}")),
                },
                Err(what) => cx.model.breach(what),
            },
            Sent::Batch(batch) => match decode::<ProduceRequest<'_>>(frame, version) {
                Ok(answer) => match answer.responses.first().and_then(|topic| topic.partition_responses.first()) {
                    Some(partition) => self.produced(cx, batch, partition),
                    None => cx.model.breach("a Produce was answered without its partition".to_owned()),
                },
                Err(what) => cx.model.breach(what),
            },
        }
    }

    fn disconnected(&mut self, cx: &mut SimClientContext<'_>) {
        let mut lost: Vec<Batch> = self.again.drain(..).collect();
        lost.extend(self.wire.drain().into_iter().filter_map(|sent| match sent {
            Sent::Batch(batch) => Some(batch),
            Sent::Init => None,
        }));
        if self.idempotent && self.id.is_some() {
            lost.retain(|batch| !cx.model.logs.get(&batch.key).is_some_and(|log| log.is_doomed));
            lost.sort_by_key(|batch| batch.values[0]);
            self.again = lost.into();
        }
        self.rest(cx);
    }

    fn waits_for(&self) -> Option<String> {
        let count = self.wire.len() + self.again.len();
        (count > 0).then(|| format!("{} waits for {count} batches to be confirmed", self.wire.name))
    }
}
