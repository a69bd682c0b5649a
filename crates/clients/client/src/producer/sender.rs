//! Sender task: drains the accumulator. Each broker has its own queue, so an unresponsive broker does not block the
//! others.

use super::accumulator::ProducerBatch;
use super::transaction::TransactionManager;
use super::{ProducerOptions, SharedProducerState};
use crate::admin::{Admin, ProducerDescription};
use crate::client::{Client, INITIAL_BACKOFF, OwnedConnectionPool, PoolId};
use crate::error::Error;
use network::{Channel, InFlightRequest, ResponseFrame};
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::messages::produce_response::{
    PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};
use protocol::wire::Records;
use record::Codec;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant};
use types::{ErrorCode, Uuid};

/// First Produce version that identifies topics by ID (KIP-516).
const TOPIC_IDS_MIN_VERSION: i16 = 13;
/// The timeout for DescribeProducers. It is short because the sender task cannot send batches for any partition while
/// it waits for the response.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

type ProduceFrame = ResponseFrame<ProduceRequest<'static>>;

/// A batch and its destination partition.
struct PartitionBatch {
    topic: Arc<str>,
    topic_id: Uuid,
    partition: i32,
    batch: ProducerBatch,
}

/// The result of one Produce request.
struct ProduceCompletion {
    node: i32,
    batches: Vec<PartitionBatch>,
    /// The Produce response, or `None` with `acks=0`, for which the broker sends no response.
    response: Result<Option<ProduceFrame>, Error>,
}

struct BrokerQueue {
    requests: mpsc::Sender<Vec<PartitionBatch>>,
    in_flight_requests: usize,
}

pub(super) struct Sender {
    client: Client,
    pool: OwnedConnectionPool,
    shared: Arc<SharedProducerState>,
    options: ProducerOptions,
    nodes: BTreeMap<i32, BrokerQueue>,
    completion_rx: CompletionReceiver,
    completion_tx: CompletionSender,
    /// Batches that the leader rejected as out of order even though no earlier batch was pending, each with the
    /// leader's error. There is at most one such batch per partition.
    out_of_order_batches: Vec<(PartitionBatch, Error)>,
}

/// Receives the results of Produce requests. The results are boxed to save memory: a channel reserves space for many
/// items even when it is empty, and a process may have very many producers.
type CompletionReceiver = mpsc::Receiver<Box<ProduceCompletion>>;
type CompletionSender = mpsc::Sender<Box<ProduceCompletion>>;

impl Sender {
    pub(super) fn new(
        client: Client,
        shared: Arc<SharedProducerState>,
        options: ProducerOptions,
    ) -> Sender {
        let pool = client.new_pool();
        let (completion_tx, completion_rx) = mpsc::channel(64);
        Sender {
            client,
            pool,
            shared,
            options,
            nodes: BTreeMap::new(),
            completion_rx,
            completion_tx,
            out_of_order_batches: Vec::new(),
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
                () = self.shared.sender_wakeup.notified() => {}
                () = tokio::time::sleep_until(wake) => {}
                completion = self.completion_rx.recv() => {
                    if let Some(completion) = completion {
                        self.handle_completion(*completion);
                    }
                }
            }
            while let Ok(completion) = self.completion_rx.try_recv() {
                self.handle_completion(*completion);
            }
            while let Some((sent, rejection)) = self.out_of_order_batches.pop() {
                self.recover_from_data_loss(sent, &rejection).await;
                self.shared.caller_wakeup.notify_waiters();
            }
        }
    }

    /// Recovers from an unclean leader election. The new leader lacks some acknowledged records, so it rejects all
    /// later batches as out of order until the producer epoch is bumped.
    ///
    /// Unlike the Java producer, this method checks the leader's producer state before bumping the epoch. A restarted
    /// Kafka broker returns the same error for a retried batch that it has already appended, and bumping the epoch
    /// would then duplicate that batch.
    async fn recover_from_data_loss(&self, mut sent: PartitionBatch, rejection: &Error) {
        let recovered = match tokio::time::timeout(DESCRIBE_TIMEOUT, self.describe_producers(&sent))
            .await
        {
            Ok(Ok(known)) => {
                let tp = (&*sent.topic, sent.partition);
                let is_renumbered = self.shared.accumulator.lock().bump_epoch_and_resequence(
                    tp,
                    &mut sent.batch,
                    &known,
                );
                if is_renumbered {
                    tracing::warn!(
                        "the leader of {}-{} has lost acknowledged records",
                        tp.0,
                        tp.1
                    );
                }
                is_renumbered
            }
            Ok(Err(error)) => {
                tracing::warn!(%error, "batch was rejected as out of order, and the leader's producer state could not be fetched to find out why");
                error.is_retriable()
            }
            Err(_elapsed) => true,
        };
        self.handle_failed_batches(vec![sent], rejection, recovered);
    }

    async fn describe_producers(
        &self,
        sent: &PartitionBatch,
    ) -> Result<Vec<ProducerDescription>, Error> {
        let leader = self
            .client
            .try_find_leader(&sent.topic, sent.partition)
            .await?;
        let channel = self.client.channel(PoolId::SHARED, leader).await?;
        Admin::new(self.client.clone())
            .try_describe_producers(&channel, &sent.topic, sent.partition)
            .await
    }

    /// Sends the ready batches to each broker that has fewer requests in flight than the limit. Returns the time at
    /// which the sender should check for ready batches again.
    async fn send_ready(&mut self) -> Option<Instant> {
        loop {
            let (ready, next) = self
                .shared
                .accumulator
                .lock()
                .ready_partitions(Instant::now());
            let (by_node, again) = self.group_by_leader(ready).await;
            let mut sent = false;
            for (node, partitions) in by_node {
                let in_flight = self
                    .nodes
                    .get(&node)
                    .map_or(0, |node| node.in_flight_requests);
                if in_flight < self.options.max_in_flight {
                    sent |= self.send_to_node(node, &partitions).await;
                }
            }
            if !sent {
                return [next, again].into_iter().flatten().min();
            }
        }
    }

    /// Groups the ready partitions by leader. A partition without a leader is left out, so that it does not block other
    /// partitions. If there is such a partition, also returns the time at which to try it again.
    async fn group_by_leader(
        &mut self,
        ready: Vec<(Arc<str>, i32)>,
    ) -> (BTreeMap<i32, Vec<(Arc<str>, i32)>>, Option<Instant>) {
        let (mut by_node, mut again) = (BTreeMap::<i32, Vec<_>>::new(), None);
        for (topic, partition) in ready {
            let known = self
                .client
                .metadata()
                .partition(&topic, partition)
                .map_or(-1, |partition| partition.leader);
            let leader = if known >= 0 {
                Ok(known)
            } else {
                self.client.try_find_leader(&topic, partition).await
            };
            match leader {
                Ok(leader) => by_node.entry(leader).or_default().push((topic, partition)),
                Err(error) => {
                    self.fail_partition(&topic, partition, &error);
                    again = Some(Instant::now() + INITIAL_BACKOFF);
                }
            }
        }
        (by_node, again)
    }

    fn fail_partition(&self, topic: &str, partition: i32, error: &Error) {
        let mut accumulator = self.shared.accumulator.lock();
        if let Some(batch) = accumulator.take_batch(topic, partition, usize::MAX) {
            let expired = batch.opened_at.elapsed() >= self.options.delivery_timeout;
            if expired || !(error.is_retriable() || matches!(error, Error::Deadline { .. })) {
                accumulator.fail_batch(topic, partition, &batch, error.clone());
            } else {
                accumulator.requeue(topic, partition, batch, Instant::now() + INITIAL_BACKOFF);
            }
        }
        drop(accumulator);
        self.shared.caller_wakeup.notify_waiters();
    }

    async fn send_to_node(&mut self, node: i32, partitions: &[(Arc<str>, i32)]) -> bool {
        let metadata = self.client.metadata();
        let mut batches = Vec::new();
        let mut remaining_bytes = self.options.request_bytes_max.max(self.options.batch_bytes);
        for (topic, partition) in partitions {
            let size_max = if batches.is_empty() {
                usize::MAX
            } else {
                remaining_bytes
            };
            let next_batch = self
                .shared
                .accumulator
                .lock()
                .take_batch(topic, *partition, size_max);
            let Some(batch) = next_batch else { continue };
            remaining_bytes = remaining_bytes.saturating_sub(batch.size_in_bytes());
            let topic_id = metadata
                .topics
                .get(&**topic)
                .map_or(Uuid::ZERO, |topic| topic.id);
            batches.push(PartitionBatch {
                topic: Arc::clone(topic),
                topic_id,
                partition: *partition,
                batch,
            });
        }
        if batches.is_empty() {
            return false;
        }
        let known = self.nodes.entry(node).or_insert_with(|| {
            let (requests, receiver) = mpsc::channel(self.options.max_in_flight);
            let worker = BrokerSender {
                node,
                client: self.client.clone(),
                pool: *self.pool,
                options: self.options.clone(),
                transactions: self.shared.transactions.clone(),
                completion_tx: self.completion_tx.clone(),
            };
            tokio::spawn(worker.run(receiver));
            BrokerQueue {
                requests,
                in_flight_requests: 0,
            }
        });
        known.in_flight_requests += 1;
        if known.requests.send(batches).await.is_err() {
            tracing::error!(node, "the producer's sender task for a broker exited");
        }
        true
    }

    fn handle_completion(&mut self, completion: ProduceCompletion) {
        if let Some(node) = self.nodes.get_mut(&completion.node) {
            node.in_flight_requests -= 1;
        }
        match completion.response {
            Ok(None) => {
                let mut accumulator = self.shared.accumulator.lock();
                completion.batches.iter().for_each(|sent| {
                    accumulator.complete_batch(&sent.topic, sent.partition, &sent.batch, -1)
                });
            }
            Ok(Some(frame)) => match frame.decode() {
                Ok(response) => {
                    for sent in completion.batches {
                        let result = find_partition_response(&response, &sent, frame.version());
                        self.handle_partition_response(sent, result);
                    }
                }
                Err(error) => self.retry_or_fail(completion.batches, &Error::from(error)),
            },
            Err(error) => self.retry_or_fail(completion.batches, &error),
        }
        self.shared.caller_wakeup.notify_waiters();
    }

    fn handle_partition_response(
        &mut self,
        sent: PartitionBatch,
        result: Option<&PartitionProduceResponse<'_>>,
    ) {
        let context = || format!("cannot produce to {}-{}", sent.topic, sent.partition);
        let Some(result) = result else {
            let error = Error::Invalid(format!(
                "{}: the response does not include the partition",
                context()
            ));
            return self.retry_or_fail(vec![sent], &error);
        };
        let mut accumulator = self.shared.accumulator.lock();
        match ErrorCode::from_code(result.error_code) {
            Some(ErrorCode::None) => accumulator.complete_batch(
                &sent.topic,
                sent.partition,
                &sent.batch,
                result.base_offset,
            ),
            // An earlier attempt appended the batch, but its response was lost.
            Some(ErrorCode::DuplicateSequenceNumber) => {
                accumulator.complete_batch(&sent.topic, sent.partition, &sent.batch, -1)
            }
            // An earlier batch awaits a retry or is still in flight. Retry this one after it.
            Some(ErrorCode::OutOfOrderSequenceNumber)
                if accumulator.may_be_out_of_order(&sent.topic, sent.partition, &sent.batch) =>
            {
                drop(accumulator);
                let error = Error::broker(
                    context(),
                    result.error_code,
                    Some("an earlier batch has not been appended yet"),
                );
                self.handle_failed_batches(vec![sent], &error, true);
            }
            _ => {
                drop(accumulator);
                let mut message = result
                    .error_message
                    .as_deref()
                    .unwrap_or_default()
                    .to_owned();
                for record in result.record_errors.iter().take(3) {
                    let text = record
                        .batch_index_error_message
                        .as_deref()
                        .unwrap_or("invalid");
                    message.push_str(&format!(
                        "; record {} of the batch: {text}",
                        record.batch_index
                    ));
                }
                let error = Error::broker(
                    context(),
                    result.error_code,
                    Some(message.trim_start_matches("; ")),
                );
                let has_own_epochs = self.options.idempotent && self.shared.transactions.is_none();
                if has_own_epochs && error.code() == Some(ErrorCode::OutOfOrderSequenceNumber) {
                    self.out_of_order_batches.push((sent, error));
                } else {
                    self.retry_or_fail(vec![sent], &error);
                }
            }
        }
    }

    fn retry_or_fail(&self, batches: Vec<PartitionBatch>, error: &Error) {
        self.handle_failed_batches(batches, error, error.is_retriable());
    }

    fn handle_failed_batches(
        &self,
        batches: Vec<PartitionBatch>,
        error: &Error,
        is_retriable: bool,
    ) {
        let now = Instant::now();
        for sent in batches {
            let in_time = sent.batch.opened_at + self.options.delivery_timeout > now;
            self.client.invalidate_topic(&sent.topic);
            let mut accumulator = self.shared.accumulator.lock();
            if is_retriable && in_time && accumulator.fatal_error().is_none() {
                tracing::debug!(%error, "retrying a batch for {}-{}", sent.topic, sent.partition);
                accumulator.requeue(
                    &sent.topic,
                    sent.partition,
                    sent.batch,
                    now + INITIAL_BACKOFF,
                );
            } else {
                accumulator.fail_batch(&sent.topic, sent.partition, &sent.batch, error.clone());
            }
        }
    }
}

fn find_partition_response<'a, 'r>(
    response: &'a ProduceResponse<'r>,
    sent: &PartitionBatch,
    version: i16,
) -> Option<&'a PartitionProduceResponse<'r>> {
    let is_topic = |topic: &&TopicProduceResponse<'_>| {
        if version >= TOPIC_IDS_MIN_VERSION {
            topic.topic_id == sent.topic_id
        } else {
            *topic.name == *sent.topic
        }
    };
    let topics = response.responses.iter().filter(is_topic);
    topics
        .flat_map(|topic| &topic.partition_responses)
        .find(|result| result.index == sent.partition)
}

/// Sends Produce requests to one broker, in order.
struct BrokerSender {
    node: i32,
    client: Client,
    pool: PoolId,
    options: ProducerOptions,
    transactions: Option<Arc<TransactionManager>>,
    completion_tx: CompletionSender,
}

impl BrokerSender {
    async fn run(self, mut requests: mpsc::Receiver<Vec<PartitionBatch>>) {
        while let Some(mut batches) = requests.recv().await {
            match self.start_produce_request(&mut batches).await {
                Ok(Some(in_flight)) => {
                    let (node, completed) = (self.node, self.completion_tx.clone());
                    tokio::spawn(async move {
                        let response = in_flight.response().await.map(Some).map_err(Error::from);
                        // Ignore a send error. The receiver is dropped only when the producer is dropped, and then
                        // nobody needs the result.
                        let _ = completed
                            .send(Box::new(ProduceCompletion {
                                node,
                                batches,
                                response,
                            }))
                            .await;
                    });
                }
                Ok(None) => self.report_completion(batches, Ok(None)).await,
                Err(error) => self.report_completion(batches, Err(error)).await,
            }
        }
    }

    async fn report_completion(
        &self,
        batches: Vec<PartitionBatch>,
        response: Result<Option<ProduceFrame>, Error>,
    ) {
        let _ = self
            .completion_tx
            .send(Box::new(ProduceCompletion {
                node: self.node,
                batches,
                response,
            }))
            .await;
    }

    async fn start_produce_request(
        &self,
        batches: &mut [PartitionBatch],
    ) -> Result<Option<InFlightRequest<ProduceRequest<'static>>>, Error> {
        let channel = self.client.channel(self.pool, self.node).await?;
        let version = self.select_produce_version(&channel, batches)?;
        if let Some(transactions) = &self.transactions {
            let partitions: Vec<_> = batches
                .iter()
                .map(|sent| (Arc::clone(&sent.topic), sent.partition))
                .collect();
            transactions.add_partitions(&partitions).await?;
        }
        let timeout = self.client.options().channel.request_timeout;
        let built: Vec<Arc<Vec<u8>>> = batches.iter_mut().map(|sent| sent.batch.build()).collect();
        let mut topic_data: Vec<TopicProduceData<'_>> = Vec::new();
        for (sent, bytes) in batches.iter().zip(&built) {
            let records = Records::Bytes(Cow::Borrowed(bytes.as_slice()));
            let data = PartitionProduceData {
                index: sent.partition,
                records,
                ..PartitionProduceData::default()
            };
            match topic_data
                .last_mut()
                .filter(|topic| topic.name == *sent.topic)
            {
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
            transactional_id: self
                .transactions
                .as_ref()
                .map(|transactions| Cow::Borrowed(transactions.id())),
            acks: self.options.acks.code(),
            timeout_ms: i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX),
            topic_data,
            ..ProduceRequest::default()
        };
        if self.options.acks.code() == 0 {
            channel.send_one_way(&request, version).await?;
            return Ok(None);
        }
        Ok(Some(
            channel
                .start_request(&request, version, timeout)
                .await?
                .rebind_lifetime(),
        ))
    }

    fn select_produce_version(
        &self,
        channel: &Channel,
        batches: &[PartitionBatch],
    ) -> Result<i16, Error> {
        let with_ids = batches.iter().all(|sent| sent.topic_id != Uuid::ZERO);
        let allowed = self
            .transactions
            .as_ref()
            .map_or(i16::MAX, |transactions| transactions.produce_version_max());
        let newest = if with_ids {
            allowed
        } else {
            allowed.min(TOPIC_IDS_MIN_VERSION - 1)
        };
        // Version 3 is the first to support message format v2, and version 7 the first to support zstd (KIP-110).
        let oldest = if self.options.compression.codec == Codec::Zstd {
            7
        } else {
            3
        };
        Ok(channel.negotiate_version::<ProduceRequest<'_>>(oldest..=newest)?)
    }
}
