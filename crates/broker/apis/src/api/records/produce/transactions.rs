//! Verifies that a partition is part of a transaction before the transaction's first batch is written to that partition
//! (KIP-890).
//! If the coordinator did not know about the partition, it would never write a commit or abort marker there, and
//! `read_committed` consumers would wait forever.

use crate::api::records::produce::target::{ProduceTargetResult, iter_partition_data};
use crate::api::transactions::add_or_verify::{TxnPartitionsToAdd, add_or_verify_partitions};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_core::ProducerIdAndEpoch;
use coordinator_runtime::Coordinators;
use coordinator_runtime::coordinators::is_transient_error;
use node_context::{DynamicConfig, NodeContext};
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest};
use protocol::wire::Records;
use record::BatchHeader;
use std::collections::BTreeMap;
use types::{ApiError, ErrorCode};

/// From this version on, the leader adds the partition to the transaction for the client.
const TRANSACTION_V2_MIN_VERSION: i16 = 12;
/// The first version whose clients understand TRANSACTION_ABORTABLE.
const ABORTABLE_ERROR_MIN_VERSION: i16 = 11;

/// Checks that the caller may use the request's transactional ID, if any batch is transactional.
pub(super) fn authorize(caller: &Caller, request: &ProduceRequest<'_>) -> Result<(), ApiError> {
    if iter_partition_data(request).all(|data| transactional_batch_header(data).is_none()) {
        return Ok(());
    }

    let Some(id) = &request.transactional_id else {
        let message = "the request contains a transactional batch but no transactional ID";
        return Err(ApiError::new(
            ErrorCode::TransactionalIdAuthorizationFailed,
            message,
        ));
    };

    caller.check(Operation::Write, Resource::transactional_id(id))
}

/// Finds the batches that are the first of their transaction in their partition, and records this in their entries in
/// `targets`.
pub(super) fn find_new(
    context: &NodeContext,
    caller: &Caller,
    request: &ProduceRequest<'_>,
    targets: &mut [ProduceTargetResult],
) {
    let uses_transaction_v2 = caller.version() >= TRANSACTION_V2_MIN_VERSION;

    for (data, resolved) in iter_partition_data(request).zip(targets) {
        let Some(header) = transactional_batch_header(data) else {
            continue;
        };
        let Ok(target) = resolved else {
            continue;
        };
        if context.is_internal(&target.partition.tp.topic) {
            continue;
        }

        let producer = (header.producer_id, header.producer_epoch);
        match target
            .partition
            .new_transaction(producer, uses_transaction_v2)
        {
            Ok(guard) => {
                let must_verify = guard.is_some() && needs_txn_verification(context, caller);
                target.unverified_txn = must_verify.then_some(producer);
                target.new_transaction = guard;
            }
            Err(error) if error.code == ErrorCode::InvalidProducerEpoch => {
                *resolved = Err(error.into())
            }
            // Another node leads the partition. Ignore the error here, because the append reports it along with the
            // leader's address.
            Err(_) => {}
        }
    }
}

/// Asks the coordinator about all unverified batches, with one request for each producer.
pub(super) async fn verify_with_coordinator(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &ProduceRequest<'_>,
    targets: &mut [ProduceTargetResult],
) {
    for (producer, producer_targets) in take_unverified(targets) {
        let partitions = producer_targets
            .iter()
            .filter_map(|resolved| resolved.as_ref().ok())
            .map(|target| &target.partition.tp)
            .map(|tp| (Box::from(&*tp.topic), tp.partition.0));
        let to_add = TxnPartitionsToAdd {
            id: request.transactional_id.as_deref().unwrap_or_default(),
            producer,
            partitions: partitions.collect(),
            should_add: caller.version() >= TRANSACTION_V2_MIN_VERSION,
        };

        let mut codes = add_or_verify_partitions(coordinators, &to_add)
            .await
            .into_iter();

        for resolved in producer_targets {
            let code = codes.next().unwrap_or(ErrorCode::UnknownServerError);
            if code != ErrorCode::None {
                *resolved = Err(error_for_version(code, caller.version()).into());
            }
        }
    }
}

/// Returns the targets with an unverified transaction, grouped by producer, and clears their `unverified_txn`.
fn take_unverified(
    targets: &mut [ProduceTargetResult],
) -> BTreeMap<ProducerIdAndEpoch, Vec<&mut ProduceTargetResult>> {
    let mut by_producer: BTreeMap<_, Vec<_>> = BTreeMap::new();

    for resolved in targets {
        let Ok(target) = resolved else {
            continue;
        };

        if let Some(producer) = target.unverified_txn.take() {
            by_producer.entry(producer).or_default().push(resolved);
        }
    }

    by_producer
}

/// Returns whether the leader must contact the transaction coordinator before appending. If verification is disabled,
/// an older client is trusted to have added the partition to its transaction itself.
fn needs_txn_verification(context: &NodeContext, caller: &Caller) -> bool {
    if caller.version() >= TRANSACTION_V2_MIN_VERSION {
        return true;
    }

    DynamicConfig::new(&context.config, &context.quorum.borrow_image())
        .verifies_transaction_partitions()
}

/// Returns the batch's header if the batch is transactional.
fn transactional_batch_header(data: &PartitionProduceData<'_>) -> Option<BatchHeader> {
    let Records::Bytes(bytes) = &data.records else {
        return None;
    };
    BatchHeader::parse(bytes)
        .ok()
        .filter(BatchHeader::is_transactional)
}

/// Maps a transaction coordinator error to an error code that the client's Produce version understands. Transient
/// errors map to a code that the client retries.
fn error_for_version(code: ErrorCode, version: i16) -> ApiError {
    let client_code = match code {
        ErrorCode::ProducerFenced => ErrorCode::InvalidProducerEpoch,
        ErrorCode::TransactionAbortable if version < ABORTABLE_ERROR_MIN_VERSION => {
            ErrorCode::InvalidTxnState
        }
        ErrorCode::ConcurrentTransactions if version < TRANSACTION_V2_MIN_VERSION => {
            ErrorCode::NotEnoughReplicas
        }
        // The coordinator does not know another partition of the request yet, because its metadata is behind ours.
        ErrorCode::OperationNotAttempted => ErrorCode::NotEnoughReplicas,
        code if is_transient_error(code) => ErrorCode::NotEnoughReplicas,
        code => code,
    };

    ApiError::new(
        client_code,
        format!("the transaction coordinator rejected the partition: {code}"),
    )
}

#[cfg(test)]
mod tests {
    use super::{TRANSACTION_V2_MIN_VERSION, error_for_version};
    use types::ErrorCode;

    #[test]
    fn partition_is_retried_if_the_coordinator_does_not_know_another_one_yet() {
        let error = error_for_version(ErrorCode::OperationNotAttempted, TRANSACTION_V2_MIN_VERSION);

        assert_eq!(error.code, ErrorCode::NotEnoughReplicas);
    }
}
