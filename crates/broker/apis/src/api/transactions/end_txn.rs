//! EndTxn (KIP-98, KIP-890): commits or aborts a transaction.

use super::{
    PRODUCER_FENCED_MIN_VERSION, check_id, error_for_version, run_with_producer_id,
    unexpected_reply_error,
};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_core::{ProducerIdAndEpoch, TransactionOutcome};
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::end_txn_request::EndTxnRequest;
use protocol::messages::end_txn_response::EndTxnResponse;
use protocol::wire::FromApiError;
use std::sync::Arc;
use txn_coordinator::EndTxnParams;
use types::{ApiError, ProducerEpoch, ProducerId};

/// The first version in which the response tells the producer which epoch to use for its next transaction.
const EPOCH_BUMP_MIN_VERSION: i16 = 5;

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &EndTxnRequest<'_>,
) -> Reply {
    if let Err(error) = check_id(&request.transactional_id) {
        return caller.reply_error(request, &error);
    }
    if let Err(error) = caller.check(
        Operation::Write,
        Resource::transactional_id(&request.transactional_id),
    ) {
        return caller.reply_error(request, &error);
    }
    let end = EndTxnParams {
        id: (&*request.transactional_id).into(),
        producer: (
            ProducerId(request.producer_id),
            ProducerEpoch(request.producer_epoch),
        ),
        outcome: if request.committed {
            TransactionOutcome::Commit
        } else {
            TransactionOutcome::Abort
        },
        client_version: if caller.version() >= EPOCH_BUMP_MIN_VERSION {
            2
        } else {
            0
        },
        new_producer_id: None,
    };
    let (coordinators, caller) = (Arc::clone(coordinators), caller.clone());
    Reply::Deferred(Box::pin(async move {
        let response = match end_transaction(&coordinators, &end).await {
            Ok((id, epoch)) => EndTxnResponse {
                producer_id: id.0,
                producer_epoch: epoch.0,
                ..EndTxnResponse::default()
            },
            Err(error) => {
                let code =
                    error_for_version(error.code, caller.version(), PRODUCER_FENCED_MIN_VERSION);
                EndTxnResponse::from_error(&ApiError { code, ..error })
            }
        };
        caller.encode_delayed(&response)
    }))
}

async fn end_transaction(
    coordinators: &Coordinators,
    end: &EndTxnParams,
) -> Result<ProducerIdAndEpoch, ApiError> {
    let reply = run_with_producer_id(
        coordinators,
        &end.id,
        |transactions, new_producer_id, now, ticket, effects| {
            transactions.end_txn(
                now,
                ticket,
                &EndTxnParams {
                    new_producer_id,
                    ..end.clone()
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
