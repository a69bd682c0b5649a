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
mod schemas;
mod transactions;

use crate::Broker;
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use commit_wait::{CommitWait, PendingAck};
use coordinator_core::ProducerIdAndEpoch;
use network::Reply;
use node_context::NodeContext;
use partition::ReplicaManager;
use partition::partition::{AppendOutcome, Partition};
use partition_log::TxnVerificationGuard;
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::messages::produce_response::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse,
    ProduceResponse, TopicProduceResponse,
};
use protocol::wire::Records;
use record::{BatchValidationConfig, MAX_DECOMPRESSED_BATCH_BYTES};
use std::borrow::Cow;
use std::sync::Arc;
use std::task::Poll;
use telemetry::RequestPhase;
use types::{ApiError, ErrorCode, Offset};

/// The first version that allows zstd batches (KIP-110).
const ZSTD_MIN_VERSION: i16 = 7;
/// The first version that identifies topics by ID.
const TOPIC_IDS_MIN_VERSION: i16 = 13;
/// The first version whose response includes leaders and their endpoints.
const CURRENT_LEADER_MIN_VERSION: i16 = 10;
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

/// The partition that one batch is appended to, and the results of the transaction and schema checks that run before
/// the append.
struct ProduceTarget {
    partition: Arc<Partition>,
    /// Set if the batch is the first of its transaction in this partition.
    new_transaction: Option<TxnVerificationGuard>,
    /// The batch's transaction, if the coordinator has not yet confirmed that the transaction includes this partition.
    unverified_txn: Option<ProducerIdAndEpoch>,
    /// Set if a record names a schema that is not registered for the topic.
    schema_error: Option<Box<record::BatchRejection>>,
}

/// The partition to append a batch to, or the reason why the batch cannot be appended. A slice of these results has one
/// entry per batch, in request order.
type ProduceTargetResult = Result<ProduceTarget, ProduceError>;

pub(crate) fn handle(broker: &Arc<Broker>, caller: &Caller, request: &ProduceRequest<'_>) -> Reply {
    let manager = &broker.replica_manager;
    if !manager.partitions.may_need_schema_validation()
        && iter_partition_data(request)
            .all(|data| batch_attributes(data) & TRANSACTIONAL_FLAG_MASK == 0)
    {
        return append_all(
            manager,
            caller,
            request,
            &mut resolve_targets(manager, caller, request),
        );
    }
    if let Err(error) = transactions::authorize(caller, request) {
        return append_all(
            manager,
            caller,
            request,
            &mut iter_partition_data(request).map(|_| Err(error.clone().into())),
        );
    }
    let mut targets: Vec<ProduceTargetResult> = resolve_targets(manager, caller, request).collect();
    transactions::find_new(&broker.context, caller, request, &mut targets);
    schemas::validate_schemas(broker, caller, request, &mut targets);
    if targets
        .iter()
        .flatten()
        .all(|target| target.unverified_txn.is_none() && target.schema_error.is_none())
    {
        return append_all(manager, caller, request, &mut targets.into_iter());
    }
    let (broker, caller, request) = (
        Arc::clone(broker),
        caller.clone(),
        request.clone().into_owned(),
    );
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
        append_all(
            &broker.replica_manager,
            &caller,
            &request,
            &mut targets.into_iter(),
        )
    }))
}

fn iter_partition_data<'r, 'b>(
    request: &'r ProduceRequest<'b>,
) -> impl Iterator<Item = &'r PartitionProduceData<'b>> {
    request
        .topic_data
        .iter()
        .flat_map(|topic| &topic.partition_data)
}

/// Authorizes each topic, and finds the partition of each batch.
fn resolve_targets<'r>(
    manager: &'r ReplicaManager,
    caller: &'r Caller,
    request: &'r ProduceRequest<'_>,
) -> impl Iterator<Item = ProduceTargetResult> + 'r {
    request
        .topic_data
        .iter()
        .filter(|topic| !topic.partition_data.is_empty())
        .flat_map(move |topic| {
            let allowed = check_acks(request.acks)
                .and_then(|()| authorize_topic(&manager.context, caller, topic));
            topic.partition_data.iter().map(move |data| {
                allowed.clone()?;
                let partition = find_partition(manager, caller, topic, data.index)?;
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
    manager: &Arc<ReplicaManager>,
    caller: &Caller,
    request: &ProduceRequest<'_>,
    targets: &mut dyn Iterator<Item = ProduceTargetResult>,
) -> Reply {
    let (mut pending, mut unwritten, mut failed) = (Vec::new(), None, None);
    let mut response = ProduceResponse::default();
    // All batches of the request share one decompression limit. A request can carry a thousand batches, and the event
    // loop is blocked until all of them are handled.
    let mut decompressed_left = MAX_DECOMPRESSED_BATCH_BYTES;
    for topic in request
        .topic_data
        .iter()
        .filter(|topic| !topic.partition_data.is_empty())
    {
        let mut partition_responses = Vec::with_capacity(topic.partition_data.len());
        for (data, target) in topic.partition_data.iter().zip(&mut *targets) {
            let (context, left) = (&manager.context, &mut decompressed_left);
            match target.and_then(|target| append(context, caller, request, data, target, left)) {
                Ok(AppendedBatch {
                    partition,
                    append_outcome,
                }) => {
                    if append_outcome.is_buffered && request.acks == 1 {
                        unwritten = Some(partition);
                    } else if let (Some(required_offset), ACKS_ALL) =
                        (append_outcome.required_offset, request.acks)
                    {
                        let (topic, index) = (response.responses.len(), partition_responses.len());
                        pending.push(PendingAck {
                            partition,
                            required_offset,
                            has_earlier_uncommitted: append_outcome.has_earlier_uncommitted,
                            topic,
                            index,
                        });
                    }
                    partition_responses
                        .push(partition_success_response(data.index, &append_outcome));
                }
                Err(error) => {
                    failed = Some(error.error.clone());
                    partition_responses.push(error.into_response(data.index, caller.version()));
                }
            }
        }
        let (name, topic_id) = (Cow::Borrowed(&*topic.name), topic.topic_id);
        response.responses.push(TopicProduceResponse {
            name,
            topic_id,
            partition_responses,
            ..Default::default()
        });
    }
    if failed.is_some() && caller.version() >= CURRENT_LEADER_MIN_VERSION {
        response.node_endpoints = leader_endpoints(&manager.context, caller, &response);
    }
    match unwritten {
        Some(partition) => respond_when_written(caller, response, partition),
        None => respond(manager, caller, request, response, pending, failed),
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
    let named = results
        .map(|partition_response| partition_response.current_leader.leader_id)
        .filter(|leader| *leader >= 0)
        .collect();
    let endpoints = context
        .broker_endpoints(caller.listener(), &named)
        .into_iter();
    endpoints
        .map(|endpoint| NodeEndpoint {
            node_id: endpoint.node.0,
            host: Cow::Owned(endpoint.host),
            port: endpoint.port,
            rack: endpoint.rack.map(Cow::Owned),
            ..NodeEndpoint::default()
        })
        .collect()
}

fn respond(
    manager: &Arc<ReplicaManager>,
    caller: &Caller,
    request: &ProduceRequest<'_>,
    response: ProduceResponse<'_>,
    pending: Vec<PendingAck>,
    failed: Option<ApiError>,
) -> Reply {
    if request.acks == 0 {
        // The only way to report an error to an acks=0 producer is to close the connection, which makes it refresh its
        // metadata.
        return match failed {
            Some(error) => Reply::Close(format!("Produce request with acks=0 failed: {error}")),
            None => Reply::NoResponse,
        };
    }
    if pending.is_empty() {
        return caller.reply_now(&response);
    }

    let now = manager.context.clock.monotonic();
    let deadline = now.plus_millis(i64::from(request.timeout_ms));
    let mut wait = CommitWait::start(caller, pending, &manager.context.clock, now);

    let manager = Arc::clone(manager);
    let mut response = response.into_owned();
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
    let mut is_first = true;
    std::future::poll_fn(|cx| {
        if !std::mem::take(&mut is_first) {
            return Poll::Ready(());
        }
        // Wake the connection's task only if no further request is pipelined behind this one. Waking the task earlier
        // would prevent it from yielding to other connections (attack S16 in `docs/internals/attacks.md`).
        if !caller.has_next_request() {
            cx.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await;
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

/// The reason one partition's batch was not appended.
struct ProduceError {
    error: ApiError,
    record_errors: Vec<(u32, String)>,
    log_start_offset: Offset,
    leader: Option<(i32, i32)>,
}

impl From<ApiError> for ProduceError {
    fn from(error: ApiError) -> Self {
        Self {
            error,
            record_errors: Vec::new(),
            log_start_offset: Offset::NONE,
            leader: None,
        }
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

fn find_partition(
    manager: &ReplicaManager,
    caller: &Caller,
    topic: &TopicProduceData<'_>,
    index: i32,
) -> Result<Arc<Partition>, ProduceError> {
    let found = match caller.version() >= TOPIC_IDS_MIN_VERSION {
        true => manager.partition_by_id(topic.topic_id, index),
        false => manager.partition_by_name(&topic.name, index),
    };
    let partition = found.map_err(|error| {
        let leader = is_leader_change(&error)
            .then(|| {
                manager
                    .context
                    .partition_leader(topic.topic_id, &topic.name, index)
            })
            .flatten();
        ProduceError {
            leader: leader.map(|(leader, epoch)| (leader.0, epoch.0)),
            ..ProduceError::from(error)
        }
    })?;
    if manager.context.is_internal(&partition.tp.topic) && caller.client_id() != ADMIN_CLIENT_ID {
        let message = format!(
            "topic {} is internal: only brokers can write to it",
            partition.tp.topic
        );
        return Err(ApiError::new(ErrorCode::InvalidTopicException, message).into());
    }
    Ok(partition)
}

impl From<record::BatchRejection> for ProduceError {
    fn from(rejection: record::BatchRejection) -> Self {
        let error = ApiError::new(rejection.code, rejection.message);
        Self {
            record_errors: rejection.record_errors,
            ..Self::from(error)
        }
    }
}

struct AppendedBatch {
    partition: Arc<Partition>,
    append_outcome: AppendOutcome,
}

fn append(
    context: &NodeContext,
    caller: &Caller,
    request: &ProduceRequest<'_>,
    data: &PartitionProduceData<'_>,
    target: ProduceTarget,
    decompressed_left: &mut usize,
) -> Result<AppendedBatch, ProduceError> {
    let ProduceTarget {
        partition,
        new_transaction: new,
        unverified_txn,
        schema_error,
    } = target;
    assert!(
        unverified_txn.is_none(),
        "transactions should be verified before the append"
    );
    if let Some(rejection) = schema_error {
        return Err((*rejection).into());
    }
    let bytes = match &data.records {
        Records::Bytes(bytes) if !bytes.is_empty() => bytes,
        _ => {
            return Err(ApiError::new(
                ErrorCode::InvalidRecord,
                "each partition in a Produce request must contain one record batch",
            )
            .into());
        }
    };
    let policy = partition.produce_policy(context.clock.wall_time());
    let policy = BatchValidationConfig {
        max_decompressed_batch_bytes: *decompressed_left,
        ..policy
    };
    let mut scratch = caller.validation_buffers();
    // Check the producer's codec, not the topic's: an old producer may write to a topic that is stored as zstd.
    if caller.version() < ZSTD_MIN_VERSION && batch_attributes(data) & CODEC_MASK == ZSTD {
        let reason = format!(
            "zstd requires Produce version {ZSTD_MIN_VERSION} or later, but the request uses version {}",
            caller.version()
        );
        return Err(ApiError::new(ErrorCode::UnsupportedCompressionType, reason).into());
    }
    let validated = record::validate(bytes, &policy, &mut scratch);
    *decompressed_left = decompressed_left.saturating_sub(scratch.take_decompressed_byte_count());
    let batch = validated.map_err(|rejection| validation_error(rejection, bytes, &partition))?;
    let is_only_batch =
        matches!(&request.topic_data[..], [topic] if topic.partition_data.len() == 1);
    let append_outcome = match request.acks == 1
        && is_only_batch
        && caller.expects_same_partition_next(&partition)
    {
        true => partition.append_buffered(&batch, new, policy.now),
        false => partition.append_produced(&batch, request.acks, new, policy.now),
    };
    match append_outcome.inspect_err(|error| log_rejected_batch(caller, &partition, error)) {
        Ok(append_outcome) => {
            let (len, records) = (
                bytes.len() as u64,
                u64::from(batch.record_count().unsigned_abs()),
            );
            context.metrics.produced_bytes.add(len);
            context.metrics.produced_records.add(records);
            partition.topic_traffic_stats.produced_batches.add(1);
            partition.topic_traffic_stats.produced_bytes.add(len);
            partition.topic_traffic_stats.produced_records.add(records);
            Ok(AppendedBatch {
                partition,
                append_outcome,
            })
        }
        Err(error) => Err(ProduceError {
            leader: is_leader_change(&error)
                .then(|| partition.leader_and_epoch())
                .map(|(leader, epoch)| (leader.0, epoch.0)),
            log_start_offset: match error.code {
                ErrorCode::RecordListTooLarge => Offset::NONE,
                _ => partition.log_start_offset(),
            },
            ..ProduceError::from(error)
        }),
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
    let about_records = is_one_batch
        && !matches!(
            rejection.code,
            ErrorCode::CorruptMessage | ErrorCode::MessageTooLarge
        );
    ProduceError {
        log_start_offset: if about_records {
            partition.log_start_offset()
        } else {
            Offset::NONE
        },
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

impl ProduceError {
    fn into_response(self, index: i32, version: i16) -> PartitionProduceResponse<'static> {
        let record_errors =
            self.record_errors
                .into_iter()
                .map(|(index, message)| BatchIndexAndErrorMessage {
                    batch_index: i32::try_from(index).unwrap_or(i32::MAX),
                    batch_index_error_message: Some(Cow::Owned(message)),
                    ..BatchIndexAndErrorMessage::default()
                });
        let (leader_id, leader_epoch) = self
            .leader
            .filter(|_| version >= CURRENT_LEADER_MIN_VERSION)
            .unwrap_or((-1, -1));
        PartitionProduceResponse {
            index,
            error_code: self.error.code.code(),
            base_offset: -1,
            log_start_offset: self.log_start_offset.0,
            record_errors: record_errors.collect(),
            error_message: Some(self.error.message),
            current_leader: LeaderIdAndEpoch {
                leader_id,
                leader_epoch,
                ..LeaderIdAndEpoch::default()
            },
            ..PartitionProduceResponse::default()
        }
    }
}
