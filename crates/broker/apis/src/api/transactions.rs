//! The APIs of the transaction coordinator, and what partitions and groups ask of it.

pub(crate) mod add_partitions;
pub(crate) mod describe;
pub(crate) mod end_txn;
pub(crate) mod init_producer_id;
pub(crate) mod membership;
pub(crate) mod write_markers;

use coordinator_core::{Effects, Now, Ticket};
use coordinator_runtime::Coordinators;
use coordinator_runtime::coordinators::TransactionCoordinator;
use txn_coordinator::Transactions;
use types::{ErrorCode, ProducerId, Refusal};

/// The oldest version of each of these requests whose clients know PRODUCER_FENCED; older ones know another error for
/// it (KIP-588).
const FENCED_SINCE: i16 = 2;

/// The error that a client of this version understands.
fn understood(code: ErrorCode, version: i16, fenced_since: i16) -> ErrorCode {
    match code {
        ErrorCode::ProducerFenced if version < fenced_since => ErrorCode::InvalidProducerEpoch,
        code => code,
    }
}

/// Lets the shard of a transactional id decide.
///
/// # Errors
/// What it says, or why it says nothing: NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS.
async fn ask(
    coordinators: &Coordinators,
    id: &str,
    decide: impl FnOnce(&mut Transactions, Now, Ticket, &mut Effects<Transactions>),
) -> Result<txn_coordinator::Reply, Refusal> {
    let index = TransactionCoordinator::shard_of(&coordinators.context.image(), id)?;
    let gone = |_| Refusal::new(ErrorCode::NotCoordinator, "the coordinator moved while the request was pending");
    coordinators.transactions.ask(index, decide)?.await.map_err(gone)?
}

/// As [`ask`], where the shard may need a producer id that was never given out.
async fn ask_with_spare(
    coordinators: &Coordinators,
    id: &str,
    decide: impl Fn(&mut Transactions, Option<ProducerId>, Now, Ticket, &mut Effects<Transactions>),
) -> Result<txn_coordinator::Reply, Refusal> {
    let reply = ask(coordinators, id, |all, now, ticket, effects| decide(all, None, now, ticket, effects)).await?;
    if !matches!(reply, txn_coordinator::Reply::NeedsProducerId) {
        return Ok(reply);
    }
    let spare = match coordinators.producer_ids.next_cached() {
        Some(spare) => spare,
        None => coordinators.next_producer_id().await?,
    };
    ask(coordinators, id, |all, now, ticket, effects| decide(all, Some(spare), now, ticket, effects)).await
}

/// A shard that says something else than it was asked broke an invariant.
fn mismatch() -> Refusal {
    Refusal::new(ErrorCode::UnknownServerError, "the coordinator returned the response to another request")
}

fn check_id(id: &str) -> Result<(), Refusal> {
    if id.is_empty() {
        return Err(Refusal::new(ErrorCode::InvalidRequest, "transactional ID must not be empty"));
    }
    Ok(())
}
