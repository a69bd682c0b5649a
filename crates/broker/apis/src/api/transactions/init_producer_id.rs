//! InitProducerId (KIP-98, KIP-360): assigns a producer ID to an idempotent producer, or to the next producer with a
//! given transactional ID.

use super::{ask_with_spare, check_id, mismatch, understood};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource, ResourceType};
use coordinator_core::Transaction;
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::init_producer_id_request::InitProducerIdRequest;
use protocol::messages::init_producer_id_response::InitProducerIdResponse;
use protocol::wire::Refusing;
use std::sync::Arc;
use txn_coordinator::Init;
use types::{ErrorCode, ProducerEpoch, ProducerId, Refusal};

/// The first version whose clients understand PRODUCER_FENCED.
const FENCED_SINCE: i16 = 4;

pub(crate) fn handle(coordinators: &Arc<Coordinators>, caller: &Caller, request: &InitProducerIdRequest<'_>) -> Reply {
    if (request.producer_id == -1) != (request.producer_epoch == -1) {
        let why = "producer ID and epoch must both be set or both be omitted (KIP-360)";
        return caller.refuse(request, &Refusal::new(ErrorCode::InvalidRequest, why));
    }
    if let Err(refusal) = rights(caller, request) {
        return caller.refuse(request, &refusal);
    }
    let transactional = match request.transactional_id.as_deref() {
        Some(id) => match check_id(id) {
            Ok(()) => Some(init(id, request)),
            Err(refusal) => return caller.refuse(request, &refusal),
        },
        None => None,
    };
    if let (None, Some(id)) = (&transactional, coordinators.producer_ids.next_cached()) {
        return caller.now(&granted((id, ProducerEpoch(0))));
    }
    let (coordinators, caller) = (Arc::clone(coordinators), caller.clone());
    Reply::Later(Box::pin(async move {
        let producer = match &transactional {
            Some(init) => producer_of(&coordinators, init).await,
            None => coordinators.next_producer_id().await.map(|id| (id, ProducerEpoch(0))),
        };
        let response = producer.map(granted).unwrap_or_else(|refusal| {
            let code = understood(refusal.code, caller.version(), FENCED_SINCE);
            InitProducerIdResponse::refusing(&Refusal { code, ..refusal })
        });
        caller.later(&response)
    }))
}

/// Authorizes the request. Without a transactional ID, permission to write to any topic is enough (KIP-679).
fn rights(caller: &Caller, request: &InitProducerIdRequest<'_>) -> Result<(), Refusal> {
    match request.transactional_id.as_deref() {
        Some(id) => caller.check(Operation::Write, Resource::transactional_id(id)),
        None if caller.may_any(Operation::Write, ResourceType::Topic) => Ok(()),
        None => caller.check(Operation::IdempotentWrite, Resource::CLUSTER),
    }
}

fn init(id: &str, request: &InitProducerIdRequest<'_>) -> Init {
    let known = (ProducerId(request.producer_id), ProducerEpoch(request.producer_epoch));
    Init {
        id: id.into(),
        timeout_ms: request.transaction_timeout_ms,
        known: (request.producer_id >= 0).then_some(known),
        spare: None,
    }
}

async fn producer_of(coordinators: &Coordinators, init: &Init) -> Result<Transaction, Refusal> {
    let reply = ask_with_spare(coordinators, &init.id, |transactions, spare, now, ticket, effects| {
        transactions.init(now, ticket, Init { spare, ..init.clone() }, effects);
    });
    match reply.await? {
        txn_coordinator::Reply::Producer(producer) => Ok(producer),
        _ => Err(mismatch()),
    }
}

fn granted((id, epoch): Transaction) -> InitProducerIdResponse {
    InitProducerIdResponse { producer_id: id.0, producer_epoch: epoch.0, ..InitProducerIdResponse::default() }
}
