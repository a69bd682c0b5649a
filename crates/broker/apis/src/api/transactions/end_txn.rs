//! EndTxn (KIP-98, KIP-890): commits or aborts a transaction.

use super::{FENCED_SINCE, ask_with_spare, check_id, mismatch, understood};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_core::{Outcome, Transaction};
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::end_txn_request::EndTxnRequest;
use protocol::messages::end_txn_response::EndTxnResponse;
use protocol::wire::Refusing;
use std::sync::Arc;
use txn_coordinator::End;
use types::{ProducerEpoch, ProducerId, Refusal};

/// The first version in which the client takes its next epoch from the response.
const NEXT_EPOCH_SINCE: i16 = 5;

pub(crate) fn handle(coordinators: &Arc<Coordinators>, caller: &Caller, request: &EndTxnRequest<'_>) -> Reply {
    if let Err(refusal) = check_id(&request.transactional_id) {
        return caller.refuse(request, &refusal);
    }
    if let Err(refusal) = caller.check(Operation::Write, Resource::transactional_id(&request.transactional_id)) {
        return caller.refuse(request, &refusal);
    }
    let end = End {
        id: (&*request.transactional_id).into(),
        producer: (ProducerId(request.producer_id), ProducerEpoch(request.producer_epoch)),
        outcome: if request.committed { Outcome::Commit } else { Outcome::Abort },
        client_version: if caller.version() >= NEXT_EPOCH_SINCE { 2 } else { 0 },
        spare: None,
    };
    let (coordinators, caller) = (Arc::clone(coordinators), caller.clone());
    Reply::Later(Box::pin(async move {
        let response = match ended(&coordinators, &end).await {
            Ok((id, epoch)) => {
                EndTxnResponse { producer_id: id.0, producer_epoch: epoch.0, ..EndTxnResponse::default() }
            }
            Err(refusal) => {
                let code = understood(refusal.code, caller.version(), FENCED_SINCE);
                EndTxnResponse::refusing(&Refusal { code, ..refusal })
            }
        };
        caller.later(&response)
    }))
}

async fn ended(coordinators: &Coordinators, end: &End) -> Result<Transaction, Refusal> {
    let reply = ask_with_spare(coordinators, &end.id, |transactions, spare, now, ticket, effects| {
        transactions.end(now, ticket, &End { spare, ..end.clone() }, effects);
    });
    match reply.await? {
        txn_coordinator::Reply::Producer(producer) => Ok(producer),
        _ => Err(mismatch()),
    }
}
