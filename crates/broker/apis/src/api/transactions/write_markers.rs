//! WriteTxnMarkers (KIP-98): writes commit or abort markers to this node's partitions. The request is sent by a
//! transaction coordinator or by an operator.

use super::TRANSACTION_V2_CLIENT_VERSION;
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_core::{TransactionEnd, TransactionOutcome};
use coordinator_runtime::Coordinators;
use coordinator_runtime::coordinators::markers::{LocalMarkerWrites, TxnMarker};
use network::Reply;
use partition::partition::{CommitGroup, WakeupSignal};
use protocol::messages::write_txn_markers_request::{WritableTxnMarker, WriteTxnMarkersRequest};
use protocol::messages::write_txn_markers_response::{
    WritableTxnMarkerPartitionResult, WritableTxnMarkerResult, WritableTxnMarkerTopicResult,
    WriteTxnMarkersResponse,
};
use std::borrow::Cow;
use std::sync::Arc;
use types::{ApiError, ErrorCode, ProducerEpoch, ProducerId};

/// How long (ms) to wait for markers to be replicated. After a timeout, the transaction coordinator retries.
const COMMIT_MS_MAX: i64 = 25_000;

/// Appends the requested markers to this node's partitions. Responds once they are committed, or after a timeout.
pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &WriteTxnMarkersRequest<'_>,
) -> Reply {
    // Accept ALTER on the cluster as well as CLUSTER_ACTION, so that operators can abort hanging transactions with
    // Kafka's tool.
    if !caller.is_authorized(Operation::Alter, Resource::CLUSTER)
        && let Err(error) = caller.check(Operation::ClusterAction, Resource::CLUSTER)
    {
        return caller.reply_error(request, &error);
    }

    let markers: Vec<TxnMarker> = request.markers.iter().flat_map(partition_markers).collect();
    if let Err(error) = audit_aborts(caller, &markers) {
        return caller.reply_error(request, &error);
    }

    let signal = Arc::new(WakeupSignal::default());
    let mut writes = LocalMarkerWrites::start(coordinators, &markers, &signal);

    let request = request.clone().into_owned();
    let coordinators = Arc::clone(coordinators);
    let caller = caller.clone();
    Reply::Deferred(Box::pin(async move {
        let now = coordinators.context.clock.monotonic();
        let deadline = now.plus_millis(COMMIT_MS_MAX);

        while !writes.poll_complete(&signal, &mut CommitGroup::default()) {
            let is_woken = coordinators
                .replica_manager
                .wait_for_signal(caller.timers(), &signal, deadline)
                .await;
            if !is_woken {
                break;
            }
        }

        let codes = writes
            .into_error_codes()
            .into_iter()
            .map(to_retriable_error);
        caller.encode_delayed(&build_response(&request, codes))
    }))
}

/// Records the abort markers that may come from an operator in the audit log.
fn audit_aborts(caller: &Caller, markers: &[TxnMarker]) -> Result<(), ApiError> {
    for marker in markers {
        // An operator's abort looks like that of a coordinator before transaction version 2, so both are recorded.
        let may_be_from_operator =
            marker.end.outcome == TransactionOutcome::Abort && !marker.is_epoch_bumped;
        if !may_be_from_operator {
            continue;
        }

        let describe = || {
            let (producer, _) = marker.end.transaction;
            let topic = telemetry::truncate_and_escape(&marker.topic);
            format!(
                "requested to abort the transaction of producer {} in {topic}-{}",
                producer.0, marker.partition
            )
        };

        let audit = &caller.authorization().audit;
        audit.record_requested_change(caller, Resource::topic(&marker.topic), describe)?;
    }

    Ok(())
}

/// Maps a transient error to one that a Kafka transaction coordinator retries.
/// Kafka's coordinator retries a marker only for a few error codes. For any other code, such as
/// COORDINATOR_LOAD_IN_PROGRESS, it gives up and leaves the transaction open forever.
fn to_retriable_error(code: ErrorCode) -> ErrorCode {
    use ErrorCode::{
        KafkaStorageError, NotEnoughReplicas, NotEnoughReplicasAfterAppend, RequestTimedOut,
        UnknownTopicOrPartition,
    };
    match code {
        KafkaStorageError
        | NotEnoughReplicas
        | NotEnoughReplicasAfterAppend
        | RequestTimedOut
        | UnknownTopicOrPartition => code,
        _ if code.is_retriable() => ErrorCode::NotLeaderOrFollower,
        _ => code,
    }
}

/// Returns a marker for each partition that the request's entry lists.
fn partition_markers<'a>(
    marker: &'a WritableTxnMarker<'_>,
) -> impl Iterator<Item = TxnMarker> + 'a {
    let outcome = if marker.transaction_result {
        TransactionOutcome::Commit
    } else {
        TransactionOutcome::Abort
    };
    let end = TransactionEnd {
        transaction: (
            ProducerId(marker.producer_id),
            ProducerEpoch(marker.producer_epoch),
        ),
        outcome,
        coordinator_epoch: marker.coordinator_epoch,
    };
    let is_epoch_bumped = i16::from(marker.transaction_version) >= TRANSACTION_V2_CLIENT_VERSION;

    marker.topics.iter().flat_map(move |topic| {
        topic
            .partition_indexes
            .iter()
            .map(move |&partition| TxnMarker {
                end,
                is_epoch_bumped,
                topic: (&*topic.name).into(),
                partition,
            })
    })
}

/// Builds the response. `codes` are in the order of the request's markers.
fn build_response<'a>(
    request: &'a WriteTxnMarkersRequest<'_>,
    mut codes: impl Iterator<Item = ErrorCode>,
) -> WriteTxnMarkersResponse<'a> {
    let mut response = WriteTxnMarkersResponse::default();

    for marker in &request.markers {
        let mut topics = Vec::with_capacity(marker.topics.len());
        for topic in &marker.topics {
            topics.push(WritableTxnMarkerTopicResult {
                name: Cow::Borrowed(&*topic.name),
                partitions: take_partition_results(&topic.partition_indexes, &mut codes),
                ..WritableTxnMarkerTopicResult::default()
            });
        }

        response.markers.push(WritableTxnMarkerResult {
            producer_id: marker.producer_id,
            topics,
            ..WritableTxnMarkerResult::default()
        });
    }

    response
}

/// Pairs each partition with the next of `codes`.
fn take_partition_results(
    indexes: &[i32],
    codes: &mut impl Iterator<Item = ErrorCode>,
) -> Vec<WritableTxnMarkerPartitionResult> {
    let mut results = Vec::with_capacity(indexes.len());

    for &partition_index in indexes {
        let code = codes.next().unwrap_or(ErrorCode::UnknownServerError);
        results.push(WritableTxnMarkerPartitionResult {
            partition_index,
            error_code: code.code(),
            ..WritableTxnMarkerPartitionResult::default()
        });
    }

    results
}
