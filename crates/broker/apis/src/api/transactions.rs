//! The transaction coordinator APIs, and the requests that partitions and groups send to it.

pub(crate) mod add_or_verify;
pub(crate) mod add_partitions;
pub(crate) mod describe;
pub(crate) mod end_txn;
pub(crate) mod init_producer_id;
pub(crate) mod write_markers;

use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_core::{CurrentTime, Effects, PendingRequestId};
use coordinator_runtime::Coordinators;
use coordinator_runtime::coordinators::TransactionCoordinator;
use txn_coordinator::TransactionShardState;
use types::{ApiError, ErrorCode, ProducerId};

/// The first version of the transaction APIs in which clients understand PRODUCER_FENCED. Clients that use an older
/// version get INVALID_PRODUCER_EPOCH instead (KIP-588).
const PRODUCER_FENCED_MIN_VERSION: i16 = 2;

/// The `transaction.version` of a client that adds partitions itself and keeps its epoch across transactions.
const CLASSIC_CLIENT_VERSION: i16 = 0;
/// The `transaction.version` of a KIP-890 client, which gets a new epoch for each transaction.
const TRANSACTION_V2_CLIENT_VERSION: i16 = 2;

/// Replaces PRODUCER_FENCED with INVALID_PRODUCER_EPOCH if the request `version` is below `fenced_since`, because such
/// clients do not understand it.
fn error_for_version(code: ErrorCode, version: i16, fenced_since: i16) -> ErrorCode {
    match code {
        ErrorCode::ProducerFenced if version < fenced_since => ErrorCode::InvalidProducerEpoch,
        code => code,
    }
}

/// Runs an operation on the transaction coordinator shard that owns a transactional ID.
///
/// # Errors
/// Returns the shard's error, or NOT_COORDINATOR or COORDINATOR_LOAD_IN_PROGRESS if the shard is unavailable.
async fn run_on_shard(
    coordinators: &Coordinators,
    id: &str,
    decide: impl FnOnce(
        &mut TransactionShardState,
        CurrentTime,
        PendingRequestId,
        &mut Effects<TransactionShardState>,
    ),
) -> Result<txn_coordinator::TxnReply, ApiError> {
    let index = TransactionCoordinator::partition_for(&coordinators.context.image(), id)?;
    let receiver = coordinators.transactions.submit(index, decide)?;

    match receiver.await {
        Ok(reply) => reply,
        Err(_) => Err(ApiError::new(
            ErrorCode::NotCoordinator,
            "the coordinator moved while the request was pending",
        )),
    }
}

/// Like [`run_on_shard`], but if the coordinator replies that it needs a new producer ID, allocates one and runs the
/// operation again.
async fn run_with_producer_id(
    coordinators: &Coordinators,
    id: &str,
    decide: impl Fn(
        &mut TransactionShardState,
        Option<ProducerId>,
        CurrentTime,
        PendingRequestId,
        &mut Effects<TransactionShardState>,
    ),
) -> Result<txn_coordinator::TxnReply, ApiError> {
    let reply = run_on_shard(coordinators, id, |shard, now, ticket, effects| {
        decide(shard, None, now, ticket, effects)
    })
    .await?;
    if !matches!(reply, txn_coordinator::TxnReply::NeedsProducerId) {
        return Ok(reply);
    }

    let new_producer_id = match coordinators.cached_producer_id() {
        Some(cached) => cached,
        None => coordinators.next_producer_id().await?,
    };

    run_on_shard(coordinators, id, |shard, now, ticket, effects| {
        decide(shard, Some(new_producer_id), now, ticket, effects)
    })
    .await
}

/// Returns the internal error for a coordinator reply whose type does not match the request. This should never happen.
fn unexpected_reply_error() -> ApiError {
    ApiError::new(
        ErrorCode::UnknownServerError,
        "internal error: the coordinator's response does not match the request",
    )
}

/// Checks that the transactional ID is valid, and that the caller may write with it.
fn check_write_access(caller: &Caller, id: &str) -> Result<(), ApiError> {
    check_id(id)?;
    caller.check(Operation::Write, Resource::transactional_id(id))
}

fn check_id(id: &str) -> Result<(), ApiError> {
    if id.is_empty() {
        return Err(ApiError::new(
            ErrorCode::InvalidRequest,
            "transactional ID must not be empty",
        ));
    }
    Ok(())
}
