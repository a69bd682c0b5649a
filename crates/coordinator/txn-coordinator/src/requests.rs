//! The requests that change a transactional ID, and the form in which they wait for a transaction to complete.

use crate::record::TransactionalId;
use coordinator_core::{PendingRequestId, ProducerIdAndEpoch, TransactionOutcome};
use types::{MonotonicTime, ProducerId};

/// A request to add partitions to a transaction, or to verify them.
#[derive(Clone, Debug)]
pub struct AddPartitionsParams {
    /// The transactional ID.
    pub id: TransactionalId,
    /// The producer ID and epoch.
    pub producer: ProducerIdAndEpoch,
    /// Topics and partitions.
    pub partitions: Vec<(Box<str>, i32)>,
    /// Whether to only verify that the client has already added the partitions to its transaction.
    pub verify_only: bool,
    /// The `transaction.version` that the client uses.
    pub client_version: i16,
}

/// An InitProducerId request for a transactional ID.
#[derive(Clone, Debug)]
pub struct InitProducerIdParams {
    /// The transactional ID.
    pub id: TransactionalId,
    /// The transaction timeout in ms.
    pub timeout_ms: i32,
    /// The client's current producer ID and epoch, if it is recovering from an error.
    pub current_producer: Option<ProducerIdAndEpoch>,
    /// An unused producer ID, supplied after [`TxnReply::NeedsProducerId`](crate::TxnReply::NeedsProducerId).
    pub new_producer_id: Option<ProducerId>,
}

/// An EndTxn request.
#[derive(Clone, Debug)]
pub struct EndTxnParams {
    /// The transactional ID.
    pub id: TransactionalId,
    /// The producer ID and epoch.
    pub producer: ProducerIdAndEpoch,
    /// Whether to commit or abort.
    pub outcome: TransactionOutcome,
    /// The `transaction.version` that the client uses.
    pub client_version: i16,
    /// An unused producer ID, supplied after [`TxnReply::NeedsProducerId`](crate::TxnReply::NeedsProducerId).
    pub new_producer_id: Option<ProducerId>,
}

/// A request that is waiting for the previous transaction's markers to be written.
#[derive(Clone, Debug)]
pub(crate) struct WaitingTxnRequest {
    pub(crate) request_id: PendingRequestId,
    pub(crate) deadline: MonotonicTime,
    pub(crate) request: Request,
}

/// The types of request that can wait for the previous transaction's markers to be written.
#[derive(Clone, Debug)]
pub(crate) enum Request {
    Init(InitProducerIdParams),
    Add(AddPartitionsParams),
    End(EndTxnParams),
}
