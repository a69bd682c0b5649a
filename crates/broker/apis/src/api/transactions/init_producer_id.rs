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

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &InitProducerIdRequest<'_>,
) -> Reply {
    if (request.producer_id == -1) != (request.producer_epoch == -1) {
        let reason = "producer ID and epoch must both be set or both be omitted (KIP-360)";
        return caller.reply_error(request, &ApiError::new(ErrorCode::InvalidRequest, reason));
    }
    if let Err(error) = authorize(caller, request) {
        return caller.reply_error(request, &error);
    }
    let transactional = match request.transactional_id.as_deref() {
        Some(id) => match check_id(id) {
            Ok(()) => Some(build_init_operation(id, request)),
            Err(error) => return caller.reply_error(request, &error),
        },
        None => None,
    };
    if let Some(init) = transactional
        .as_ref()
        .filter(|init| init.current_producer.is_none())
    {
        let describe = || {
            let id = telemetry::truncate_and_escape(&init.id);
            format!(
                "requested a new producer for transactional ID {id}, which aborts any open transaction"
            )
        };
        let resource = Resource::transactional_id(&init.id);

        if let Err(error) = caller
            .authorization()
            .audit
            .record_requested_change(caller, resource, describe)
        {
            return caller.reply_error(request, &error);
        }
    }
    if let (None, Some(id)) = (&transactional, coordinators.cached_producer_id()) {
        return caller.reply_now(&success_response((id, ProducerEpoch(0))));
    }
    let (coordinators, caller) = (Arc::clone(coordinators), caller.clone());
    Reply::Deferred(Box::pin(async move {
        let producer = match &transactional {
            Some(init) => init_producer(&coordinators, init).await,
            None => coordinators
                .next_producer_id()
                .await
                .map(|id| (id, ProducerEpoch(0))),
        };
        let response = producer.map(success_response).unwrap_or_else(|error| {
            let code = error_for_version(error.code, caller.version(), PRODUCER_FENCED_MIN_VERSION);
            InitProducerIdResponse::from_error(&ApiError { code, ..error })
        });
        caller.encode_delayed(&response)
    }))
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
    let known = (
        ProducerId(request.producer_id),
        ProducerEpoch(request.producer_epoch),
    );
    InitProducerIdParams {
        id: id.into(),
        timeout_ms: request.transaction_timeout_ms,
        current_producer: (request.producer_id >= 0).then_some(known),
        new_producer_id: None,
    }
}

async fn init_producer(
    coordinators: &Coordinators,
    init: &InitProducerIdParams,
) -> Result<ProducerIdAndEpoch, ApiError> {
    let reply = run_with_producer_id(
        coordinators,
        &init.id,
        |transactions, new_producer_id, now, ticket, effects| {
            transactions.init_producer_id(
                now,
                ticket,
                InitProducerIdParams {
                    new_producer_id,
                    ..init.clone()
                },
                effects,
            );
        },
    );
    match reply.await? {
        txn_coordinator::TxnReply::Producer(producer) => Ok(producer),
        _ => Err(unexpected_reply_error()),
    }
}

fn success_response((id, epoch): ProducerIdAndEpoch) -> InitProducerIdResponse {
    InitProducerIdResponse {
        producer_id: id.0,
        producer_epoch: epoch.0,
        ..InitProducerIdResponse::default()
    }
}
