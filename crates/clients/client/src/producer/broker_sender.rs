//! Sends Produce requests to one broker, and reports their results in the same order.

use super::accumulator::{BatchResult, OutgoingBatch};
use super::delivery::UNKNOWN_OFFSET;
use super::options::Acks;
use super::partition_queue::Attempt;
use super::shared_state::Shared;
use crate::error::Error;
use channel::{Channel, InFlightRequest};
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::messages::produce_response::{PartitionProduceResponse, ProduceResponse};
use protocol::wire::Records;
use record::{Codec, CompressionScratch};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant};
use types::{ErrorCode, TopicPartition, Uuid};

/// First Produce version that carries record batches (format v2).
const RECORD_BATCH_MIN_VERSION: i16 = 3;
/// First Produce version that allows zstd (KIP-110).
const ZSTD_MIN_VERSION: i16 = 7;
/// First Produce version that identifies topics by ID (KIP-516).
const TOPIC_IDS_MIN_VERSION: i16 = 13;
/// How many of a batch's invalid records its error message names.
const REPORTED_RECORD_ERRORS_MAX: usize = 3;

/// What became of a request when it was started.
enum Started {
    AwaitingResponse(InFlightRequest<ProduceRequest<'static>>),
    /// The request needs no response, or has already failed.
    Ended(Attempt),
}

/// Boxed in its queue, which reserves room for many items even when it is empty.
struct StartedRequest {
    batches: Vec<OutgoingBatch>,
    started: Started,
}

pub(super) struct BrokerSender {
    shared: Arc<Shared>,
    broker: i32,
}

impl BrokerSender {
    /// Starts the task for `broker`, and returns its queue of requests. The task ends when that is dropped.
    pub(super) fn spawn(shared: Arc<Shared>, broker: i32) -> mpsc::Sender<Vec<OutgoingBatch>> {
        let (request_tx, request_rx) = mpsc::channel(shared.options.max_in_flight);
        let (started_tx, started_rx) = mpsc::channel(shared.options.max_in_flight);
        let sender = BrokerSender { shared, broker };

        tokio::spawn(async move {
            tokio::join!(
                biased;
                sender.finish_requests(started_rx),
                sender.start_requests(request_rx, started_tx),
            );
        });

        request_tx
    }

    async fn start_requests(
        &self,
        mut requests: mpsc::Receiver<Vec<OutgoingBatch>>,
        started_requests: mpsc::Sender<Box<StartedRequest>>,
    ) {
        while let Some(batches) = requests.recv().await {
            let started = match self.start_request(&batches).await {
                Ok(started) => started,
                Err(error) => Started::Ended(Attempt::NotSent(error)),
            };

            let queued = started_requests
                .send(Box::new(StartedRequest { batches, started }))
                .await;
            assert!(queued.is_ok(), "the receiver should outlive this function");
        }
    }

    /// Connects to the broker, adds the partitions to the transaction if there is one, and writes a Produce request.
    async fn start_request(&self, batches: &[OutgoingBatch]) -> Result<Started, Error> {
        let Shared {
            client,
            pool,
            options,
            transactions,
            ..
        } = &*self.shared;

        let channel = client.channel(**pool, self.broker).await?;
        let version = self.select_version(&channel, batches)?;

        if let Some(transactions) = transactions {
            let partition =
                |sent: &OutgoingBatch| TopicPartition::new(Arc::clone(&sent.topic), sent.partition);
            let partitions = Vec::from_iter(batches.iter().map(partition));
            transactions.add_partitions(&partitions).await?;
        }

        let timeout = client.options().channel.request_timeout;
        let request = ProduceRequest {
            transactional_id: transactions
                .as_ref()
                .map(|transactions| Cow::Borrowed(transactions.id())),
            acks: options.acks.code(),
            timeout_ms: i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX),
            topic_data: encode_batches(batches),
            ..ProduceRequest::default()
        };

        if options.acks == Acks::None {
            channel.send_one_way(&request, version).await?;

            let base_offset = UNKNOWN_OFFSET;
            return Ok(Started::Ended(Attempt::Appended { base_offset }));
        }

        let in_flight = channel.start_request(&request, version, timeout).await?;
        Ok(Started::AwaitingResponse(in_flight.rebind_lifetime()))
    }

    fn select_version(&self, channel: &Channel, batches: &[OutgoingBatch]) -> Result<i16, Error> {
        let oldest = match self.shared.options.compression.codec {
            Codec::Zstd => ZSTD_MIN_VERSION,
            _ => RECORD_BATCH_MIN_VERSION,
        };

        let mut newest = match &self.shared.transactions {
            Some(transactions) => transactions.produce_version_max(),
            None => i16::MAX,
        };
        if batches.iter().any(|sent| sent.topic_id == Uuid::ZERO) {
            newest = newest.min(TOPIC_IDS_MIN_VERSION - 1);
        }

        Ok(channel.negotiate_version::<ProduceRequest<'_>>(oldest..=newest)?)
    }

    async fn finish_requests(&self, mut started_requests: mpsc::Receiver<Box<StartedRequest>>) {
        while let Some(request) = started_requests.recv().await {
            let StartedRequest { batches, started } = *request;

            let (throttle, results) = match started {
                Started::AwaitingResponse(in_flight) => receive_results(in_flight, batches).await,
                Started::Ended(attempt) => (Duration::ZERO, same_result(batches, &attempt)),
            };

            let shared = &self.shared;
            shared.accumulator.lock().on_produce_result(
                Instant::now(),
                self.broker,
                throttle,
                results,
            );
            shared.sender_wakeup.notify_one();
        }
    }
}

/// Compresses and checksums the batches, which must be sorted by topic. This runs without the accumulator's lock.
fn encode_batches(batches: &[OutgoingBatch]) -> Vec<TopicProduceData<'_>> {
    let mut scratch = CompressionScratch::default();
    let mut topics = Vec::new();

    for same_topic in batches.chunk_by(|a, b| a.topic == b.topic) {
        let encode = |sent: &OutgoingBatch| PartitionProduceData {
            index: sent.partition,
            records: Records::Bytes(Cow::Owned(
                sent.batch.builder.build_with_scratch(&mut scratch),
            )),
            ..PartitionProduceData::default()
        };

        topics.push(TopicProduceData {
            name: Cow::Borrowed(&same_topic[0].topic),
            topic_id: same_topic[0].topic_id,
            partition_data: same_topic.iter().map(encode).collect(),
            ..TopicProduceData::default()
        });
    }

    topics
}

/// Waits for a response, and returns its throttle time and the result of each batch.
async fn receive_results(
    in_flight: InFlightRequest<ProduceRequest<'static>>,
    batches: Vec<OutgoingBatch>,
) -> (Duration, Vec<BatchResult>) {
    let frame = in_flight.response().await;

    let decoded = match &frame {
        Ok(frame) => frame.decode().map(|response| (response, frame.version())),
        Err(error) => Err(error.clone()),
    };

    match decoded {
        Ok((response, version)) => {
            let throttle_ms = u64::try_from(response.throttle_time_ms).unwrap_or(0);
            (
                Duration::from_millis(throttle_ms),
                match_results(&response, version, batches),
            )
        }
        Err(error) => (
            Duration::ZERO,
            same_result(batches, &Attempt::Failed(error.into())),
        ),
    }
}

fn same_result(batches: Vec<OutgoingBatch>, attempt: &Attempt) -> Vec<BatchResult> {
    let to_result = |sent| BatchResult {
        sent,
        attempt: attempt.clone(),
        leader_hint: None,
    };

    batches.into_iter().map(to_result).collect()
}

/// How a version of the response identifies a topic.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum TopicKey<'a> {
    Id(Uuid),
    Name(&'a str),
}

impl<'a> TopicKey<'a> {
    fn new(version: i16, id: Uuid, name: &'a str) -> Self {
        if version >= TOPIC_IDS_MIN_VERSION {
            TopicKey::Id(id)
        } else {
            TopicKey::Name(name)
        }
    }
}

/// Pairs each batch with the result and the leader hint that the response has for its partition.
fn match_results(
    response: &ProduceResponse<'_>,
    version: i16,
    batches: Vec<OutgoingBatch>,
) -> Vec<BatchResult> {
    let mut by_partition = BTreeMap::new();
    for topic in &response.responses {
        for partition in &topic.partition_responses {
            let topic = TopicKey::new(version, topic.topic_id, &topic.name);
            by_partition.insert((topic, partition.index), partition);
        }
    }

    let mut results = Vec::with_capacity(batches.len());
    for sent in batches {
        let topic = TopicKey::new(version, sent.topic_id, &sent.topic);
        let partition = by_partition.get(&(topic, sent.partition)).copied();

        let leader_hint = match partition.map(|partition| &partition.current_leader) {
            Some(leader) if leader.leader_id >= 0 => Some((leader.leader_id, leader.leader_epoch)),
            _ => None,
        };

        results.push(BatchResult {
            attempt: to_attempt(&sent, partition),
            leader_hint,
            sent,
        });
    }

    results
}

fn to_attempt(sent: &OutgoingBatch, response: Option<&PartitionProduceResponse<'_>>) -> Attempt {
    let context = || format!("cannot produce to {}-{}", sent.topic, sent.partition);

    let Some(response) = response else {
        let reason = "the response does not include the partition";
        return Attempt::Failed(Error::malformed(context(), reason));
    };

    match ErrorCode::from_code(response.error_code) {
        Some(ErrorCode::None) => Attempt::Appended {
            base_offset: response.base_offset,
        },
        // An earlier attempt appended the batch, but its response was lost.
        Some(ErrorCode::DuplicateSequenceNumber) => Attempt::Appended {
            base_offset: UNKNOWN_OFFSET,
        },
        _ => {
            let message = error_message(response);
            Attempt::Failed(Error::broker(
                context(),
                response.error_code,
                Some(&message),
            ))
        }
    }
}

fn error_message(response: &PartitionProduceResponse<'_>) -> String {
    let mut parts = Vec::from_iter(response.error_message.as_deref().map(str::to_owned));

    for record in response
        .record_errors
        .iter()
        .take(REPORTED_RECORD_ERRORS_MAX)
    {
        let reason = record
            .batch_index_error_message
            .as_deref()
            .unwrap_or("invalid");
        parts.push(format!(
            "record {} of the batch: {reason}",
            record.batch_index
        ));
    }

    parts.retain(|part| !part.is_empty());
    parts.join("; ")
}
