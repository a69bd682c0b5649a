//! EndTxn (KIP-98, KIP-890): commits or aborts a transaction.

use super::{
    CLASSIC_CLIENT_VERSION, PRODUCER_FENCED_MIN_VERSION, TRANSACTION_V2_CLIENT_VERSION,
    check_write_access, error_for_version, run_with_producer_id, unexpected_reply_error,
};
use crate::request::caller::Caller;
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

/// Commits or aborts a producer's transaction, and responds with the ID and epoch that it must use next.
pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &EndTxnRequest<'_>,
) -> Reply {
    if let Err(error) = check_write_access(caller, &request.transactional_id) {
        return caller.reply_error(request, &error);
    }

    let params = end_txn_params(request, caller.version());
    let coordinators = Arc::clone(coordinators);
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        let response = match end_transaction(&coordinators, &params).await {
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

fn end_txn_params(request: &EndTxnRequest<'_>, version: i16) -> EndTxnParams {
    let outcome = if request.committed {
        TransactionOutcome::Commit
    } else {
        TransactionOutcome::Abort
    };
    let client_version = if version >= EPOCH_BUMP_MIN_VERSION {
        TRANSACTION_V2_CLIENT_VERSION
    } else {
        CLASSIC_CLIENT_VERSION
    };

    EndTxnParams {
        id: (&*request.transactional_id).into(),
        producer: (
            ProducerId(request.producer_id),
            ProducerEpoch(request.producer_epoch),
        ),
        outcome,
        client_version,
        new_producer_id: None,
    }
}

/// Commits or aborts the transaction. Returns the ID and epoch that the producer must use next.
async fn end_transaction(
    coordinators: &Coordinators,
    params: &EndTxnParams,
) -> Result<ProducerIdAndEpoch, ApiError> {
    let reply = run_with_producer_id(
        coordinators,
        &params.id,
        |shard, new_producer_id, now, ticket, effects| {
            let params = EndTxnParams {
                new_producer_id,
                ..params.clone()
            };
            shard.end_txn(now, ticket, &params, effects);
        },
    );

    match reply.await? {
        txn_coordinator::TxnReply::Producer(producer) => Ok(producer),
        _ => Err(unexpected_reply_error()),
    }
}
