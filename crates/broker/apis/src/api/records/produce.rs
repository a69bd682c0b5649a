//! Produce (KIP-98, KIP-467, KIP-516).
//!
//! Each batch in a request goes through the following steps once. A [`ProduceTarget`] holds the batch's state between
//! steps.
//!
//! 1. Authorize the topic and find the partition.
//! 2. If the batch is the first of its transaction in that partition, verify the transaction with its coordinator (see
//!    `transactions`).
//! 3. If the topic requires schemas, check the schema IDs of the records (see `schemas`).
//! 4. Validate the batch while its bytes are in the CPU cache, and append it under the partition's lock.
//!
//! The response is sent when the batch is written (acks=1), or when the high watermark has passed it (acks=all).

mod commit_wait;
mod retry_order;
mod schemas;
mod target;
mod transactions;

use crate::Broker;
use crate::api::records::produce::target::CURRENT_LEADER_MIN_VERSION;
use crate::api::records::produce::target::{
    ProduceError, ProduceTarget, ProduceTargetResult, iter_partition_data,
};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use commit_wait::{CommitWait, PendingAck};
use network::Reply;
use node_context::NodeContext;
use partition::ReplicaManager;
use partition::partition::{
    Acknowledgement, AppendOutcome, CommitGroup, CommitSignal, Partition, WakeupSignal,
};
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::messages::produce_response::{
    NodeEndpoint, PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};
use protocol::wire::Records;
use record::{BatchValidationConfig, MAX_DECOMPRESSED_BATCH_BYTES};
use std::borrow::Cow;
use std::sync::Arc;
use std::task::Poll;
use telemetry::RequestPhase;
use types::{ApiError, ErrorCode, Offset, Timestamp, Uuid};

/// The first version that allows zstd batches (KIP-110).
const ZSTD_MIN_VERSION: i16 = 7;
/// The first version that identifies topics by ID.
const TOPIC_IDS_MIN_VERSION: i16 = 13;
/// The client ID with which Kafka's own tools may write to internal topics.
const ADMIN_CLIENT_ID: &str = "__admin_client";
const ACKS_ALL: i16 = -1;
/// The position of a batch's magic byte.
const MAGIC_OFFSET: usize = 16;
/// The position of the low byte of a batch's attributes.
const ATTRIBUTES_LOW_BYTE_OFFSET: usize = 22;
const CODEC_MASK: u8 = 0x07;
const ZSTD: u8 = 4;
const TRANSACTIONAL_FLAG_MASK: u8 = 0x10;

/// Appends the batches of a Produce request. Transactions and schemas are checked first, if the request needs that.
pub(crate) fn handle(broker: &Arc<Broker>, caller: &Caller, request: &ProduceRequest<'_>) -> Reply {
    let manager = &broker.replica_manager;

    let needs_prior_checks = manager.partitions.may_need_schema_validation()
        || iter_partition_data(request).any(has_transactional_flag);
    if !needs_prior_checks {
        let mut targets = resolve_targets(manager, caller, request);
        return append_all(broker, caller, request, &mut targets);
    }

    if let Err(error) = transactions::authorize(caller, request) {
        let mut denials = iter_partition_data(request).map(|_| Err(error.clone().into()));
        return append_all(broker, caller, request, &mut denials);
    }

    let mut targets: Vec<ProduceTargetResult> = resolve_targets(manager, caller, request).collect();
    transactions::find_new(&broker.context, caller, request, &mut targets);
    schemas::validate_schemas(broker, caller, request, &mut targets);

    let needs_remote_checks = targets
        .iter()
        .flatten()
        .any(|target| target.unverified_txn.is_some() || target.schema_error.is_some());
    if needs_remote_checks {
        return append_after_remote_checks(broker, caller, request, targets);
    }

    append_all(broker, caller, request, &mut targets.into_iter())
}

/// Verifies new transactions with their coordinators, rechecks rejected schemas, and then appends the batches. The
/// connection handles no later request in the meantime.
fn append_after_remote_checks(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &ProduceRequest<'_>,
    mut targets: Vec<ProduceTargetResult>,
) -> Reply {
    let broker = Arc::clone(broker);
    let caller = caller.clone();
    let request = request.clone().into_owned();

    caller.trace(|trace| trace.enter(RequestPhase::Wait));
    Reply::Blocking(Box::pin(async move {
        transactions::verify_with_coordinator(
            &broker.coordinators,
            &caller,
            &request,
            &mut targets,
        )
        .await;
        schemas::refresh_schemas_and_recheck(&broker, &caller, &request, &mut targets).await;

        caller.trace(|trace| trace.enter(RequestPhase::Append));
        append_all(&broker, &caller, &request, &mut targets.into_iter())
    }))
}

/// Authorizes each topic, and finds the partition of each batch.
fn resolve_targets<'r>(
    manager: &'r ReplicaManager,
    caller: &'r Caller,
    request: &'r ProduceRequest<'_>,
) -> impl Iterator<Item = ProduceTargetResult> + 'r {
    // `append_all` skips the same topics, and matches the targets to the batches by position.
    let topics = request
        .topic_data
        .iter()
        .filter(|topic| !topic.partition_data.is_empty());

    topics.flat_map(move |topic| {
        let topic_check = check_acks(request.acks)
            .and_then(|()| authorize_topic(&manager.context, caller, topic));

        let topic_id = find_topic_id(&manager.context, caller, topic);

        topic.partition_data.iter().map(move |data| {
            topic_check.clone()?;

            // Its batch is validated before the partition is locked.
            let partition = find_partition(manager, caller, (topic, topic_id), data.index)?;
            partition.prefetch();

            Ok(ProduceTarget {
                partition,
                new_transaction: None,
                unverified_txn: None,
                schema_error: None,
            })
        })
    })
}

/// Appends each batch of the request to its partition, and returns the reply for the client.
fn append_all(
    broker: &Broker,
    caller: &Caller,
    request: &ProduceRequest<'_>,
    targets: &mut dyn Iterator<Item = ProduceTargetResult>,
) -> Reply {
    let manager = &broker.replica_manager;
    let context = &manager.context;
    let batch_count = request
        .topic_data
        .iter()
        .map(|topic| topic.partition_data.len())
        .sum();
    let mut results = AppendResults {
        batch_count,
        ..AppendResults::default()
    };
    let mut shared = SharedByBatches {
        now: context.clock.wall_time(),
        decompressed_left: MAX_DECOMPRESSED_BATCH_BYTES,
        signal: CommitSignal::new(&context.clock, batch_count),
        group: CommitGroup::default(),
    };

    for topic in &request.topic_data {
        if topic.partition_data.is_empty() {
            continue;
        }

        results.start_topic(topic);
        for (data, target) in topic.partition_data.iter().zip(&mut *targets) {
            let appended = target.and_then(|target| {
                append(broker, caller, request, data, target, &mut shared)
                    .inspect_err(|error| count_rejected(manager, caller, topic, data.index, error))
            });

            match appended {
                Ok(batch) => results.add_success(data.index, batch, request.acks),
                Err(error) => {
                    retry_order::on_refused(broker, topic, data, error.error.code);
                    results.add_error(data.index, error, caller.version());
                }
            }
        }
    }

    drop(shared.group);

    if results.last_error.is_some() && caller.version() >= CURRENT_LEADER_MIN_VERSION {
        results.response.node_endpoints = leader_endpoints(context, caller, &results.response);
    }

    match results.buffered_partition {
        Some(partition) => respond_when_written(caller, results.response, partition),
        None => respond(manager, caller, request, results, shared.signal.finish()),
    }
}

/// What the batches of one request have in common while they are appended.
struct SharedByBatches<'c> {
    now: Timestamp,
    /// The bytes that validation may still decompress. A request can carry a thousand batches, and the event loop is
    /// blocked until all of them are handled.
    decompressed_left: usize,
    signal: CommitSignal<'c>,
    group: CommitGroup,
}

/// The response to a Produce request, and what it must wait for.
#[derive(Default)]
struct AppendResults<'r> {
    response: ProduceResponse<'r>,
    batch_count: usize,
    /// The batches of an acks=all request that are not committed yet.
    pending_acks: Vec<PendingAck>,
    /// The partition that has buffered the batch of an acks=1 request, but has not written it yet.
    buffered_partition: Option<Arc<Partition>>,
    last_error: Option<ApiError>,
}

impl<'r> AppendResults<'r> {
    /// Adds the topic to which the following results belong.
    fn start_topic(&mut self, topic: &'r TopicProduceData<'_>) {
        self.response.responses.push(TopicProduceResponse {
            name: Cow::Borrowed(&*topic.name),
            topic_id: topic.topic_id,
            partition_responses: Vec::with_capacity(topic.partition_data.len()),
            ..Default::default()
        });
    }

    /// Adds the result of an appended batch, and records what its acknowledgement must wait for.
    fn add_success(&mut self, partition_index: i32, batch: AppendedBatch, acks: i16) {
        let outcome = batch.append_outcome;
        let topic_position = self.current_topic_position();
        let partition_responses = &mut self.response.responses[topic_position].partition_responses;

        // With acks=1, a buffered batch must first be written. With acks=all, the batch must first be committed.
        if acks == 1 && outcome.is_buffered {
            self.buffered_partition = Some(batch.partition);
        } else if acks == ACKS_ALL
            && let Some(required_offset) = outcome.required_offset
        {
            self.pending_acks
                .reserve_exact(self.batch_count - self.pending_acks.len());
            self.pending_acks.push(PendingAck {
                partition: batch.partition,
                required_offset,
                has_earlier_uncommitted: outcome.has_earlier_uncommitted,
                topic: topic_position,
                index: partition_responses.len(),
            });
        }

        partition_responses.push(partition_success_response(partition_index, &outcome));
    }

    fn add_error(&mut self, partition_index: i32, error: ProduceError, version: i16) {
        self.last_error = Some(error.error.clone());

        let topic_position = self.current_topic_position();
        let partition_responses = &mut self.response.responses[topic_position].partition_responses;
        partition_responses.push(error.into_response(partition_index, version));
    }

    fn current_topic_position(&self) -> usize {
        self.response.responses.len() - 1
    }
}

/// Responds to a single-batch acks=1 request after writing the partition's buffered batches to the log. The write is
/// deferred so that it also includes the batches of later pipelined requests.
fn respond_when_written(
    caller: &Caller,
    response: ProduceResponse<'_>,
    partition: Arc<Partition>,
) -> Reply {
    let caller = caller.clone();
    let mut response = response.into_owned();

    Reply::Deferred(Box::pin(async move {
        caller.trace(|trace| trace.enter(RequestPhase::Send));
        await_second_poll(&caller).await;

        caller.trace(|trace| trace.enter(RequestPhase::Append));
        if let Err(error) = partition.write_buffered() {
            set_error(&mut response.responses[0].partition_responses[0], error);
        }

        caller.encode_delayed(&response)
    }))
}

/// Replaces a batch's success result with an error.
fn set_error(result: &mut PartitionProduceResponse<'_>, error: ApiError) {
    result.error_code = error.code.code();
    result.error_message = Some(error.message);
    result.base_offset = -1;
}

/// Returns the endpoints of the leaders named in the response, which saves the client a Metadata request (KIP-951).
fn leader_endpoints(
    context: &NodeContext,
    caller: &Caller,
    response: &ProduceResponse<'_>,
) -> Vec<NodeEndpoint<'static>> {
    let results = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partition_responses);
    let leader_ids = results
        .map(|partition_response| partition_response.current_leader.leader_id)
        .filter(|leader| *leader >= 0)
        .collect();

    let endpoints = context.broker_endpoints(caller.listener(), &leader_ids);
    endpoints
        .into_iter()
        .map(|endpoint| NodeEndpoint {
            node_id: endpoint.node.0,
            host: Cow::Owned(endpoint.host),
            port: endpoint.port,
            rack: endpoint.rack.map(Cow::Owned),
            ..NodeEndpoint::default()
        })
        .collect()
}

/// Returns the reply that the request's `acks` calls for. With acks=all, it waits for the batches to be committed.
fn respond(
    manager: &Arc<ReplicaManager>,
    caller: &Caller,
    request: &ProduceRequest<'_>,
    results: AppendResults<'_>,
    signal: Option<Arc<WakeupSignal>>,
) -> Reply {
    if request.acks == 0 {
        // The only way to report an error to an acks=0 producer is to close the connection, which makes it refresh its
        // metadata.
        return match results.last_error {
            Some(error) => Reply::Close(format!("Produce request with acks=0 failed: {error}")),
            None => Reply::NoResponse,
        };
    }

    let Some(signal) = signal else {
        return caller.reply_now(&results.response);
    };

    let now = manager.context.clock.monotonic();
    let deadline = now.plus_millis(i64::from(request.timeout_ms));
    let mut wait = CommitWait::start(caller, results.pending_acks, signal, now);

    let manager = Arc::clone(manager);
    let mut response = results.response.into_owned();
    Reply::Deferred(Box::pin(async move {
        if wait.is_pipelined() {
            await_second_poll(wait.caller()).await;
        }

        for (ack, error) in wait.finish(&manager, deadline).await {
            let result = &mut response.responses[ack.topic].partition_responses[ack.index];
            set_error(result, error.clone());
        }

        wait.caller().encode_delayed(&response)
    }))
}

/// Waits until the response future is polled a second time.
///
/// A connection polls each response future when the future is created, and again after all earlier responses have been
/// sent. Most pipelined batches are committed by the second poll, so they never need a timer or a waker.
async fn await_second_poll(caller: &Caller) {
    let mut is_first_poll = true;

    std::future::poll_fn(|cx| {
        if !is_first_poll {
            return Poll::Ready(());
        }
        is_first_poll = false;

        // Wake the connection's task only if no further request is pipelined behind this one. Waking the task earlier
        // would prevent it from yielding to other connections (attack S16 in `docs/internals/attacks.md`).
        if !caller.has_next_request() {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await;
}

fn has_transactional_flag(data: &PartitionProduceData<'_>) -> bool {
    batch_attributes(data) & TRANSACTIONAL_FLAG_MASK != 0
}

/// Returns the low byte of a batch's attributes, or 0 if there is no batch or it has an older format.
fn batch_attributes(data: &PartitionProduceData<'_>) -> u8 {
    match &data.records {
        Records::Bytes(bytes) if bytes.get(MAGIC_OFFSET) == Some(&2) => {
            bytes.get(ATTRIBUTES_LOW_BYTE_OFFSET).copied().unwrap_or(0)
        }
        Records::Bytes(_) | Records::Null | Records::FileRegionLen(_) => 0,
    }
}

fn check_acks(acks: i16) -> Result<(), ApiError> {
    if (-1..=1).contains(&acks) {
        return Ok(());
    }
    Err(ApiError::new(
        ErrorCode::InvalidRequiredAcks,
        format!("invalid acks={acks}: must be -1 (all), 0 or 1"),
    ))
}

/// Checks that the caller has WRITE permission on the topic. This check runs first, so that other errors cannot reveal
/// anything about the topic to an unauthorized caller.
fn authorize_topic(
    context: &NodeContext,
    caller: &Caller,
    topic: &TopicProduceData<'_>,
) -> Result<(), ApiError> {
    if caller.version() >= TOPIC_IDS_MIN_VERSION {
        caller.check_topic_id(
            Operation::Write,
            &context.quorum.borrow_image(),
            topic.topic_id,
        )
    } else {
        caller.check(Operation::Write, Resource::topic(&topic.name))
    }
}

/// Returns the topic's ID, or `None` if the request names a topic that does not exist.
fn find_topic_id(
    context: &NodeContext,
    caller: &Caller,
    topic: &TopicProduceData<'_>,
) -> Option<Uuid> {
    if caller.version() >= TOPIC_IDS_MIN_VERSION {
        return Some(topic.topic_id);
    }

    Some(
        context
            .quorum
            .borrow_image()
            .topics()
            .by_name(&topic.name)?
            .id(),
    )
}

/// Returns the partition, if this node hosts it and the caller may write to its kind of topic.
fn find_partition(
    manager: &ReplicaManager,
    caller: &Caller,
    (topic, topic_id): (&TopicProduceData<'_>, Option<Uuid>),
    index: i32,
) -> Result<Arc<Partition>, ProduceError> {
    let context = &manager.context;
    let lookup = if let Some(hosted) = topic_id.and_then(|id| manager.partitions.get(id, index)) {
        Ok(hosted)
    } else if caller.version() >= TOPIC_IDS_MIN_VERSION {
        manager.partition_by_id(topic.topic_id, index)
    } else {
        manager.partition_by_name(&topic.name, index)
    };

    let partition = match lookup {
        Ok(partition) => partition,
        Err(error) if is_leader_change(&error) => {
            return Err(ProduceError {
                leader: context.partition_leader(topic.topic_id, &topic.name, index),
                ..ProduceError::from(error)
            });
        }
        Err(error) => return Err(error.into()),
    };

    // As in Kafka, administrative tools identify themselves by their client ID.
    if context.is_internal(&partition.tp.topic) && caller.client_id() != ADMIN_CLIENT_ID {
        let message = format!(
            "topic {} is internal: only brokers can write to it",
            partition.tp.topic
        );
        return Err(ApiError::new(ErrorCode::InvalidTopicException, message).into());
    }

    Ok(partition)
}

struct AppendedBatch {
    partition: Arc<Partition>,
    append_outcome: AppendOutcome,
}

/// Validates one batch and appends it.
fn append(
    broker: &Broker,
    caller: &Caller,
    request: &ProduceRequest<'_>,
    data: &PartitionProduceData<'_>,
    target: ProduceTarget,
    shared: &mut SharedByBatches<'_>,
) -> Result<AppendedBatch, ProduceError> {
    assert!(
        target.unverified_txn.is_none(),
        "transactions should be verified before the append"
    );
    if let Some(rejection) = target.schema_error {
        return Err((*rejection).into());
    }

    let context = &broker.context;
    let partition = target.partition;
    let bytes = batch_bytes(data)?;
    let mut policy = BatchValidationConfig {
        max_decompressed_batch_bytes: shared.decompressed_left,
        ..partition.produce_policy(shared.now)
    };
    if policy.timestamp_type == record::TimestampType::LogAppendTime {
        policy.now = context.cluster_time().stamp;
    }
    check_codec(caller.version(), data)?;

    let mut scratch = caller.validation_buffers();
    let validated = record::validate(bytes, &policy, &mut scratch);
    shared.decompressed_left = shared
        .decompressed_left
        .saturating_sub(scratch.take_decompressed_byte_count());
    let batch = validated.map_err(|rejection| validation_error(rejection, bytes, &partition))?;

    let may_follow_refusal =
        !broker.refused_batches.is_empty() && retry_order::has_sequence(batch.header());
    if may_follow_refusal {
        retry_order::check(broker, &partition, batch.header())
            .inspect_err(|error| log_rejected_batch(caller, &partition, error))
            .map_err(|error| append_error(error, &partition))?;
    }

    // A buffered batch is written together with those of the next pipelined requests.
    let should_buffer = request.acks == 1
        && has_single_batch(request)
        && caller.expects_same_partition_next(&partition);
    let acknowledgement = if request.acks == ACKS_ALL {
        Acknowledgement::Committed(Some(&mut shared.signal))
    } else if should_buffer {
        Acknowledgement::WrittenLater
    } else {
        Acknowledgement::Written
    };
    let new = target.new_transaction;
    let appended =
        partition.append_produced(&batch, acknowledgement, new, policy.now, &mut shared.group);

    match appended {
        Ok(append_outcome) => {
            if may_follow_refusal {
                retry_order::on_appended(broker, &partition, batch.header());
            }

            count_produced(context, &partition, bytes.len(), batch.record_count());
            Ok(AppendedBatch {
                partition,
                append_outcome,
            })
        }
        Err(error) => {
            log_rejected_batch(caller, &partition, &error);
            Err(append_error(error, &partition))
        }
    }
}

fn batch_bytes<'d>(data: &'d PartitionProduceData<'_>) -> Result<&'d [u8], ApiError> {
    match &data.records {
        Records::Bytes(bytes) if !bytes.is_empty() => Ok(bytes),
        _ => Err(ApiError::new(
            ErrorCode::InvalidRecord,
            "each partition in a Produce request must contain one record batch",
        )),
    }
}

/// Checks that the request's version allows the batch's codec. The topic's codec does not matter: an old producer may
/// write to a topic that is stored as zstd.
fn check_codec(version: i16, data: &PartitionProduceData<'_>) -> Result<(), ApiError> {
    if version < ZSTD_MIN_VERSION && batch_attributes(data) & CODEC_MASK == ZSTD {
        let reason = format!(
            "zstd requires Produce version {ZSTD_MIN_VERSION} or later, \
             but the request uses version {version}"
        );
        return Err(ApiError::new(ErrorCode::UnsupportedCompressionType, reason));
    }

    Ok(())
}

fn has_single_batch(request: &ProduceRequest<'_>) -> bool {
    matches!(&request.topic_data[..], [topic] if topic.partition_data.len() == 1)
}

/// Adds an appended batch to the metrics of the node and of the topic.
fn count_produced(
    context: &NodeContext,
    partition: &Partition,
    size_bytes: usize,
    record_count: i32,
) {
    let bytes = size_bytes as u64;
    let records = u64::from(record_count.unsigned_abs());

    context.metrics.produced_bytes.add(bytes);
    context.metrics.produced_records.add(records);

    partition.topic_traffic_stats.produced_batches.add(1);
    partition.topic_traffic_stats.produced_bytes.add(bytes);
    partition.topic_traffic_stats.produced_records.add(records);
}

/// Adds a batch that its partition has rejected to the metrics of the node and of the topic.
///
/// The partition is looked up again, so that a successful append does not pay for a second reference to it.
#[cold]
fn count_rejected(
    manager: &ReplicaManager,
    caller: &Caller,
    topic: &TopicProduceData<'_>,
    index: i32,
    rejection: &ProduceError,
) {
    if is_leader_change(&rejection.error) {
        return;
    }

    manager.context.metrics.failed_produces.add(1);
    if let Ok(partition) = find_partition(manager, caller, (topic, None), index) {
        partition.topic_traffic_stats.failed_produces.add(1);
    }
}

/// Adds the current leader and the log start offset to the error of a failed append, where they apply.
fn append_error(error: ApiError, partition: &Partition) -> ProduceError {
    let leader = is_leader_change(&error).then(|| partition.leader_and_epoch());
    let log_start_offset = match error.code {
        ErrorCode::RecordListTooLarge => Offset::NONE,
        _ => partition.log_start_offset(),
    };

    ProduceError {
        leader,
        log_start_offset,
        ..ProduceError::from(error)
    }
}

/// Logs a batch that was rejected because of its producer's sequence number, epoch or transaction state.
#[cold]
fn log_rejected_batch(caller: &Caller, partition: &Partition, error: &ApiError) {
    use ErrorCode::{InvalidProducerEpoch, InvalidTxnState, OutOfOrderSequenceNumber};
    if matches!(
        error.code,
        OutOfOrderSequenceNumber | InvalidProducerEpoch | InvalidTxnState
    ) {
        tracing::warn!(partition = %partition.tp, client = %caller, %error, "rejected a produced batch");
    }
}

/// Returns whether the error means that the leader has changed, so the response should include the current leader
/// (KIP-951).
fn is_leader_change(error: &ApiError) -> bool {
    matches!(
        error.code,
        ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch
    )
}

/// Converts a batch validation failure to a [`ProduceError`]. As in Kafka, the error includes the log start offset if
/// the records are invalid, but not if the bytes do not form a valid batch.
fn validation_error(
    rejection: record::BatchRejection,
    bytes: &[u8],
    partition: &Partition,
) -> ProduceError {
    let is_one_batch =
        record::BatchHeader::parse(bytes).is_ok_and(|header| header.size == bytes.len());
    let has_invalid_records = is_one_batch
        && !matches!(
            rejection.code,
            ErrorCode::CorruptMessage | ErrorCode::MessageTooLarge
        );

    let log_start_offset = if has_invalid_records {
        partition.log_start_offset()
    } else {
        Offset::NONE
    };

    ProduceError {
        log_start_offset,
        ..ProduceError::from(rejection)
    }
}

fn partition_success_response(
    index: i32,
    AppendOutcome { append_info, .. }: &AppendOutcome,
) -> PartitionProduceResponse<'static> {
    PartitionProduceResponse {
        index,
        base_offset: append_info.first_offset.0,
        log_append_time_ms: append_info.log_append_time.0,
        log_start_offset: append_info.log_start_offset.0,
        ..PartitionProduceResponse::default()
    }
}
