//! InitProducerId (KIP-98, KIP-360): assigns a producer ID to an idempotent producer, or to a new instance of a
//! transactional producer.

use super::{check_id, error_for_version, run_with_producer_id, unexpected_reply_error};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource, ResourceType};
use coordinator_core::ProducerIdAndEpoch;
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::init_producer_id_request::InitProducerIdRequest;
use protocol::messages::init_producer_id_response::InitProducerIdResponse;
use protocol::wire::FromApiError;
use std::sync::Arc;
use txn_coordinator::InitProducerIdParams;
use types::{ApiError, ErrorCode, ProducerEpoch, ProducerId};

/// The first version whose clients understand PRODUCER_FENCED.
const PRODUCER_FENCED_MIN_VERSION: i16 = 4;
/// The epoch of a newly allocated producer ID.
const FIRST_EPOCH: ProducerEpoch = ProducerEpoch(0);

/// Responds with a producer ID and epoch, for an idempotent or a transactional producer.
pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &InitProducerIdRequest<'_>,
) -> Reply {
    let has_id = request.producer_id != -1;
    let has_epoch = request.producer_epoch != -1;
    if has_id != has_epoch {
        let reason = "producer ID and epoch must both be set or both be omitted (KIP-360)";
        return caller.reply_error(request, &ApiError::new(ErrorCode::InvalidRequest, reason));
    }

    if let Err(error) = authorize(caller, request) {
        return caller.reply_error(request, &error);
    }

    let reply = match request.transactional_id.as_deref() {
        Some(id) => init_transactional(coordinators, caller, build_init_operation(id, request)),
        None => Ok(init_idempotent(coordinators, caller)),
    };
    reply.unwrap_or_else(|error| caller.reply_error(request, &error))
}

/// Assigns an unused producer ID to a producer without a transactional ID.
fn init_idempotent(coordinators: &Arc<Coordinators>, caller: &Caller) -> Reply {
    if let Some(id) = coordinators.cached_producer_id() {
        return caller.reply_now(&success_response((id, FIRST_EPOCH)));
    }

    let coordinators = Arc::clone(coordinators);
    let caller = caller.clone();
    Reply::Deferred(Box::pin(async move {
        let id = coordinators.next_producer_id().await;
        let producer = id.map(|id| (id, FIRST_EPOCH));
        caller.encode_delayed(&build_response(producer, caller.version()))
    }))
}

/// Asks the transaction coordinator for the producer ID and epoch of a transactional producer.
fn init_transactional(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    params: InitProducerIdParams,
) -> Result<Reply, ApiError> {
    check_id(&params.id)?;

    let is_new_instance = params.current_producer.is_none();
    if is_new_instance {
        audit_new_producer(caller, &params.id)?;
    }

    let coordinators = Arc::clone(coordinators);
    let caller = caller.clone();
    Ok(Reply::Deferred(Box::pin(async move {
        let producer = init_producer(&coordinators, &params).await;
        caller.encode_delayed(&build_response(producer, caller.version()))
    })))
}

fn audit_new_producer(caller: &Caller, transactional_id: &str) -> Result<(), ApiError> {
    let describe = || {
        let id = telemetry::truncate_and_escape(transactional_id);
        format!(
            "requested a new producer for transactional ID {id}, which aborts any open transaction"
        )
    };

    let audit = &caller.authorization().audit;
    audit.record_requested_change(
        caller,
        Resource::transactional_id(transactional_id),
        describe,
    )
}

/// Authorizes the request. Without a transactional ID, permission to write to any topic is enough (KIP-679).
fn authorize(caller: &Caller, request: &InitProducerIdRequest<'_>) -> Result<(), ApiError> {
    match request.transactional_id.as_deref() {
        Some(id) => caller.check(Operation::Write, Resource::transactional_id(id)),
        None if caller.is_authorized_for_any(Operation::Write, ResourceType::Topic) => Ok(()),
        None => caller.check(Operation::IdempotentWrite, Resource::CLUSTER),
    }
}

fn build_init_operation(id: &str, request: &InitProducerIdRequest<'_>) -> InitProducerIdParams {
    let producer = (
        ProducerId(request.producer_id),
        ProducerEpoch(request.producer_epoch),
    );

    InitProducerIdParams {
        id: id.into(),
        timeout_ms: request.transaction_timeout_ms,
        current_producer: (request.producer_id >= 0).then_some(producer),
        new_producer_id: None,
    }
}

/// Initializes a transactional producer on its coordinator shard, and returns its ID and epoch.
async fn init_producer(
    coordinators: &Coordinators,
    params: &InitProducerIdParams,
) -> Result<ProducerIdAndEpoch, ApiError> {
    let reply = run_with_producer_id(
        coordinators,
        &params.id,
        |shard, new_producer_id, now, ticket, effects| {
            let params = InitProducerIdParams {
                new_producer_id,
                ..params.clone()
            };
            shard.init_producer_id(now, ticket, params, effects);
        },
    );

    match reply.await? {
        txn_coordinator::TxnReply::Producer(producer) => Ok(producer),
        _ => Err(unexpected_reply_error()),
    }
}

fn build_response(
    producer: Result<ProducerIdAndEpoch, ApiError>,
    version: i16,
) -> InitProducerIdResponse {
    match producer {
        Ok(producer) => success_response(producer),
        Err(error) => {
            let code = error_for_version(error.code, version, PRODUCER_FENCED_MIN_VERSION);
            InitProducerIdResponse::from_error(&ApiError { code, ..error })
        }
    }
}

fn success_response((id, epoch): ProducerIdAndEpoch) -> InitProducerIdResponse {
    InitProducerIdResponse {
        producer_id: id.0,
        producer_epoch: epoch.0,
        ..InitProducerIdResponse::default()
    }
}
