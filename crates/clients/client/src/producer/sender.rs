//! Sender task: drains the accumulator. Each broker has its own queue, so an unresponsive broker does not block the
//! others.

use super::accumulator::Batch;
use super::transaction::Transactions;
use super::{ProducerOptions, Shared};
use crate::admin::{Admin, ProducerDescription};
use crate::client::{BACKOFF, Client, Lane, OwnedConnectionPool};
use crate::error::Error;
use network::{Channel, InFlight, ResponseFrame};
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::messages::produce_response::{PartitionProduceResponse, ProduceResponse, TopicProduceResponse};
use protocol::wire::Records;
use record::Codec;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant};
use types::{ErrorCode, Uuid};

/// First Produce version that identifies topics by ID (KIP-516).
const PRODUCE_BY_ID: i16 = 13;
/// Timeout for DescribeProducers. The sender serves no other partition while it waits.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

type ProduceFrame = ResponseFrame<ProduceRequest<'static>>;

/// A batch and its destination partition.
struct PartitionBatch {
    topic: Arc<str>,
    topic_id: Uuid,
    partition: i32,
    batch: Batch,
}

/// The result of one Produce request.
struct Completion {
    node: i32,
    batches: Vec<PartitionBatch>,
    /// `None` with acks=0.
    response: Result<Option<ProduceFrame>, Error>,
}

struct Node {
    requests: mpsc::Sender<Vec<PartitionBatch>>,
    in_flight: usize,
}

pub(super) struct Sender {
    client: Client,
    lane: OwnedConnectionPool,
    shared: Arc<Shared>,
    options: ProducerOptions,
    nodes: BTreeMap<i32, Node>,
    completions: CompletionReceiver,
    completed: CompletionSender,
    /// Batches rejected as out of order although no earlier batch was pending, with the error. At most one per
    /// partition.
    out_of_order: Vec<(PartitionBatch, Error)>,
}

/// Completions are boxed because a channel reserves space for many items even when empty, and a process may have very
/// many producers.
type CompletionReceiver = mpsc::Receiver<Box<Completion>>;
type CompletionSender = mpsc::Sender<Box<Completion>>;

impl Sender {
    pub(super) fn new(client: Client, shared: Arc<Shared>, options: ProducerOptions) -> Sender {
        let lane = client.new_lane();
        let (completed, completions) = mpsc::channel(64);
        Sender {
            client,
            lane,
            shared,
            options,
            nodes: BTreeMap::new(),
            completions,
            completed,
            out_of_order: Vec::new(),
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            let next = self.send_ready().await;
            if self.shared.accumulator.lock().is_closed() {
                return;
            }
            let wake = next.unwrap_or_else(|| Instant::now() + Duration::from_secs(60));
            tokio::select! {
                biased;
                () = self.shared.work.notified() => {}
                () = tokio::time::sleep_until(wake) => {}
                completion = self.completions.recv() => {
                    if let Some(completion) = completion {
                        self.complete(*completion);
                    }
                }
            }
            while let Ok(completion) = self.completions.try_recv() {
                self.complete(*completion);
            }
            while let Some((sent, refusal)) = self.out_of_order.pop() {
                self.go_on_after_loss(sent, &refusal).await;
                self.shared.progress.notify_waiters();
            }
        }
    }

    /// Recovers from an unclean election, after which the leader lacks acknowledged records and rejects all later
    /// batches. The Java producer simply bumps the epoch. This one first checks the leader's producer state, because a
    /// restarted Kafka broker also rejects the retry of an older batch that it has already appended.
    async fn go_on_after_loss(&self, mut sent: PartitionBatch, refusal: &Error) {
        let goes_on = match tokio::time::timeout(DESCRIBE_TIMEOUT, self.known_producers(&sent)).await {
            Ok(Ok(known)) => {
                let place = (&*sent.topic, sent.partition);
                let is_renumbered = self.shared.accumulator.lock().renumber(place, &mut sent.batch, &known);
                if is_renumbered {
                    tracing::warn!("the leader of {}-{} has lost records that were confirmed", place.0, place.1);
                }
                is_renumbered
            }
            Ok(Err(error)) => {
                tracing::warn!(%error, "it is not known why a batch is out of order");
                error.is_retriable()
            }
            Err(_elapsed) => true,
        };
        self.settle(vec![sent], refusal, goes_on);
    }

    async fn known_producers(&self, sent: &PartitionBatch) -> Result<Vec<ProducerDescription>, Error> {
        let leader = self.client.look_for_leader(&sent.topic, sent.partition).await?;
        let channel = self.client.channel(Lane::COMMON, leader).await?;
        Admin::new(self.client.clone()).ask_for_producers(&channel, &sent.topic, sent.partition).await
    }

    /// Sends ready batches to every broker below its in-flight limit. Returns when to check again.
    async fn send_ready(&mut self) -> Option<Instant> {
        loop {
            let (ready, next) = self.shared.accumulator.lock().ready(Instant::now());
            let (by_node, again) = self.by_leader(ready).await;
            let mut sent = false;
            for (node, partitions) in by_node {
                let in_flight = self.nodes.get(&node).map_or(0, |node| node.in_flight);
                if in_flight < self.options.in_flight_max {
                    sent |= self.send_to(node, &partitions).await;
                }
            }
            if !sent {
                return [next, again].into_iter().flatten().min();
            }
        }
    }

    /// Groups the ready partitions by leader. A leaderless partition backs off until the returned time and does not
    /// block the others.
    async fn by_leader(
        &mut self,
        ready: Vec<(Arc<str>, i32)>,
    ) -> (BTreeMap<i32, Vec<(Arc<str>, i32)>>, Option<Instant>) {
        let (mut by_node, mut again) = (BTreeMap::<i32, Vec<_>>::new(), None);
        for (topic, partition) in ready {
            let known = self.client.metadata().partition(&topic, partition).map_or(-1, |partition| partition.leader);
            let leader = if known >= 0 { Ok(known) } else { self.client.look_for_leader(&topic, partition).await };
            match leader {
                Ok(leader) => by_node.entry(leader).or_default().push((topic, partition)),
                Err(error) => {
                    self.give_up(&topic, partition, &error);
                    again = Some(Instant::now() + BACKOFF);
                }
            }
        }
        (by_node, again)
    }

    fn give_up(&self, topic: &str, partition: i32, error: &Error) {
        let mut accumulator = self.shared.accumulator.lock();
        if let Some(batch) = accumulator.take_batch(topic, partition, usize::MAX) {
            let expired = batch.opened.elapsed() >= self.options.delivery_timeout;
            if expired || !(error.is_retriable() || matches!(error, Error::Deadline { .. })) {
                accumulator.fail(topic, partition, &batch, error.clone());
            } else {
                accumulator.put_back(topic, partition, batch, Instant::now() + BACKOFF);
            }
        }
        drop(accumulator);
        self.shared.progress.notify_waiters();
    }

    async fn send_to(&mut self, node: i32, partitions: &[(Arc<str>, i32)]) -> bool {
        let metadata = self.client.metadata();
        let mut batches = Vec::new();
        let mut room = self.options.request_bytes_max.max(self.options.batch_bytes);
        for (topic, partition) in partitions {
            let size_max = if batches.is_empty() { usize::MAX } else { room };
            let taken = self.shared.accumulator.lock().take_batch(topic, *partition, size_max);
            let Some(batch) = taken else { continue };
            room = room.saturating_sub(batch.size());
            let topic_id = metadata.topics.get(&**topic).map_or(Uuid::ZERO, |topic| topic.id);
            batches.push(PartitionBatch { topic: Arc::clone(topic), topic_id, partition: *partition, batch });
        }
        if batches.is_empty() {
            return false;
        }
        let known = self.nodes.entry(node).or_insert_with(|| {
            let (requests, receiver) = mpsc::channel(self.options.in_flight_max);
            let worker = NodeWorker {
                node,
                client: self.client.clone(),
                lane: *self.lane,
                options: self.options.clone(),
                transactions: self.shared.transactions.clone(),
                completed: self.completed.clone(),
            };
            tokio::spawn(worker.run(receiver));
            Node { requests, in_flight: 0 }
        });
        known.in_flight += 1;
        if known.requests.send(batches).await.is_err() {
            tracing::error!(node, "the producer's sender task for a broker exited");
        }
        true
    }

    fn complete(&mut self, completion: Completion) {
        if let Some(node) = self.nodes.get_mut(&completion.node) {
            node.in_flight -= 1;
        }
        match completion.response {
            Ok(None) => {
                let mut accumulator = self.shared.accumulator.lock();
                completion
                    .batches
                    .iter()
                    .for_each(|sent| accumulator.succeed(&sent.topic, sent.partition, &sent.batch, -1));
            }
            Ok(Some(frame)) => match frame.decode() {
                Ok(response) => {
                    for sent in completion.batches {
                        let answer = answer_for(&response, &sent, frame.version());
                        self.judge(sent, answer);
                    }
                }
                Err(error) => self.retry_or_fail(completion.batches, &Error::from(error)),
            },
            Err(error) => self.retry_or_fail(completion.batches, &error),
        }
        self.shared.progress.notify_waiters();
    }

    fn judge(&mut self, sent: PartitionBatch, answer: Option<&PartitionProduceResponse<'_>>) {
        let what = || format!("cannot produce to {}-{}", sent.topic, sent.partition);
        let Some(answer) = answer else {
            let error = Error::Invalid(format!("{}: the response does not include the partition", what()));
            return self.retry_or_fail(vec![sent], &error);
        };
        let mut accumulator = self.shared.accumulator.lock();
        match ErrorCode::from_code(answer.error_code) {
            Some(ErrorCode::None) => accumulator.succeed(&sent.topic, sent.partition, &sent.batch, answer.base_offset),
            // An earlier attempt appended the batch, but its response was lost.
            Some(ErrorCode::DuplicateSequenceNumber) => {
                accumulator.succeed(&sent.topic, sent.partition, &sent.batch, -1)
            }
            // An earlier batch awaits a retry or is still in flight. Retry this one after it.
            Some(ErrorCode::OutOfOrderSequenceNumber)
                if accumulator.may_have_overtaken(&sent.topic, sent.partition, &sent.batch) =>
            {
                drop(accumulator);
                let error =
                    Error::broker(what(), answer.error_code, Some("an earlier batch has not been appended yet"));
                self.settle(vec![sent], &error, true);
            }
            _ => {
                drop(accumulator);
                let mut message = answer.error_message.as_deref().unwrap_or_default().to_owned();
                for record in answer.record_errors.iter().take(3) {
                    let text = record.batch_index_error_message.as_deref().unwrap_or("invalid");
                    message.push_str(&format!("; record {} of the batch: {text}", record.batch_index));
                }
                let error = Error::broker(what(), answer.error_code, Some(message.trim_start_matches("; ")));
                let has_own_epochs = self.options.idempotent && self.shared.transactions.is_none();
                if has_own_epochs && error.code() == Some(ErrorCode::OutOfOrderSequenceNumber) {
                    self.out_of_order.push((sent, error));
                } else {
                    self.retry_or_fail(vec![sent], &error);
                }
            }
        }
    }

    fn retry_or_fail(&self, batches: Vec<PartitionBatch>, error: &Error) {
        self.settle(batches, error, error.is_retriable());
    }

    fn settle(&self, batches: Vec<PartitionBatch>, error: &Error, is_retriable: bool) {
        let now = Instant::now();
        for sent in batches {
            let in_time = sent.batch.opened + self.options.delivery_timeout > now;
            self.client.forget_topic(&sent.topic);
            let mut accumulator = self.shared.accumulator.lock();
            if is_retriable && in_time && accumulator.broken().is_none() {
                tracing::debug!(%error, "retrying a batch for {}-{}", sent.topic, sent.partition);
                accumulator.put_back(&sent.topic, sent.partition, sent.batch, now + BACKOFF);
            } else {
                accumulator.fail(&sent.topic, sent.partition, &sent.batch, error.clone());
            }
        }
    }
}

fn answer_for<'a, 'r>(
    response: &'a ProduceResponse<'r>,
    sent: &PartitionBatch,
    version: i16,
) -> Option<&'a PartitionProduceResponse<'r>> {
    let is_topic = |topic: &&TopicProduceResponse<'_>| {
        if version >= PRODUCE_BY_ID { topic.topic_id == sent.topic_id } else { *topic.name == *sent.topic }
    };
    let topics = response.responses.iter().filter(is_topic);
    topics.flat_map(|topic| &topic.partition_responses).find(|answer| answer.index == sent.partition)
}

/// Sends Produce requests to one broker, in order.
struct NodeWorker {
    node: i32,
    client: Client,
    lane: Lane,
    options: ProducerOptions,
    transactions: Option<Arc<Transactions>>,
    completed: CompletionSender,
}

impl NodeWorker {
    async fn run(self, mut requests: mpsc::Receiver<Vec<PartitionBatch>>) {
        while let Some(mut batches) = requests.recv().await {
            match self.start(&mut batches).await {
                Ok(Some(in_flight)) => {
                    let (node, completed) = (self.node, self.completed.clone());
                    tokio::spawn(async move {
                        let response = in_flight.response().await.map(Some).map_err(Error::from);
                        // The receiver is dropped only with the producer, and then the result is not needed.
                        let _ = completed.send(Box::new(Completion { node, batches, response })).await;
                    });
                }
                Ok(None) => self.report(batches, Ok(None)).await,
                Err(error) => self.report(batches, Err(error)).await,
            }
        }
    }

    async fn report(&self, batches: Vec<PartitionBatch>, response: Result<Option<ProduceFrame>, Error>) {
        let _ = self.completed.send(Box::new(Completion { node: self.node, batches, response })).await;
    }

    async fn start(&self, batches: &mut [PartitionBatch]) -> Result<Option<InFlight<ProduceRequest<'static>>>, Error> {
        let channel = self.client.channel(self.lane, self.node).await?;
        let version = self.version(&channel, batches)?;
        if let Some(transactions) = &self.transactions {
            let places: Vec<_> = batches.iter().map(|sent| (Arc::clone(&sent.topic), sent.partition)).collect();
            transactions.include(&places).await?;
        }
        let timeout = self.client.options().channel.request_timeout;
        let built: Vec<Arc<Vec<u8>>> = batches.iter_mut().map(|sent| sent.batch.build()).collect();
        let mut topic_data: Vec<TopicProduceData<'_>> = Vec::new();
        for (sent, bytes) in batches.iter().zip(&built) {
            let records = Records::Bytes(Cow::Borrowed(bytes.as_slice()));
            let data = PartitionProduceData { index: sent.partition, records, ..PartitionProduceData::default() };
            match topic_data.last_mut().filter(|topic| topic.name == *sent.topic) {
                Some(topic) => topic.partition_data.push(data),
                None => topic_data.push(TopicProduceData {
                    name: Cow::Borrowed(&sent.topic),
                    topic_id: sent.topic_id,
                    partition_data: vec![data],
                    ..TopicProduceData::default()
                }),
            }
        }
        let request = ProduceRequest {
            transactional_id: self.transactions.as_ref().map(|transactions| Cow::Borrowed(transactions.id())),
            acks: self.options.acks.code(),
            timeout_ms: i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX),
            topic_data,
            ..ProduceRequest::default()
        };
        if self.options.acks.code() == 0 {
            channel.send_unanswered(&request, version).await?;
            return Ok(None);
        }
        Ok(Some(channel.start(&request, version, timeout).await?.forget_request()))
    }

    fn version(&self, channel: &Channel, batches: &[PartitionBatch]) -> Result<i16, Error> {
        let with_ids = batches.iter().all(|sent| sent.topic_id != Uuid::ZERO);
        let allowed = self.transactions.as_ref().map_or(i16::MAX, |transactions| transactions.produce_version_max());
        let newest = if with_ids { allowed } else { allowed.min(PRODUCE_BY_ID - 1) };
        // Version 3 is the first to support message format v2, and version 7 the first to support zstd (KIP-110).
        let oldest = if self.options.compression.codec == Codec::Zstd { 7 } else { 3 };
        Ok(channel.negotiate::<ProduceRequest<'_>>(oldest..=newest)?)
    }
}
