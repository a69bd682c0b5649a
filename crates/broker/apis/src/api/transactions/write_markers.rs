//! WriteTxnMarkers (KIP-98): writes commit or abort markers to this node's partitions. The request is sent by a
//! transaction coordinator or by an operator.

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
use types::{ErrorCode, ProducerEpoch, ProducerId};

/// How long (ms) to wait for markers to be replicated. After a timeout, the transaction coordinator retries.
const COMMIT_MS_MAX: i64 = 25_000;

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
    // An operator's abort looks like that of a coordinator before transaction version 2, so both are recorded.
    for marker in markers
        .iter()
        .filter(|one| one.end.outcome == TransactionOutcome::Abort && !one.is_epoch_bumped)
    {
        let describe = || {
            let (producer, _) = marker.end.transaction;
            let topic = telemetry::truncate_and_escape(&marker.topic);
            format!(
                "requested to abort the transaction of producer {} in {topic}-{}",
                producer.0, marker.partition
            )
        };
        let resource = Resource::topic(&marker.topic);

        if let Err(error) = caller
            .authorization()
            .audit
            .record_requested_change(caller, resource, describe)
        {
            return caller.reply_error(request, &error);
        }
    }
    let signal = Arc::new(WakeupSignal::default());
    let mut writing = LocalMarkerWrites::start(coordinators, &markers, &signal);
    let request = request.clone().into_owned();
    let (coordinators, caller) = (Arc::clone(coordinators), caller.clone());
    Reply::Deferred(Box::pin(async move {
        let deadline = coordinators
            .context
            .clock
            .monotonic()
            .plus_millis(COMMIT_MS_MAX);
        while !writing.poll_complete(&signal, &mut CommitGroup::default()) {
            if !coordinators
                .replica_manager
                .wait_for_signal(caller.timers(), &signal, deadline)
                .await
            {
                break;
            }
        }
        caller.encode_delayed(&build_response(
            &request,
            writing
                .into_error_codes()
                .into_iter()
                .map(to_retriable_error),
        ))
    }))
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

fn partition_markers<'a>(
    marker: &'a WritableTxnMarker<'_>,
) -> impl Iterator<Item = TxnMarker> + 'a {
    let end = TransactionEnd {
        transaction: (
            ProducerId(marker.producer_id),
            ProducerEpoch(marker.producer_epoch),
        ),
        outcome: if marker.transaction_result {
            TransactionOutcome::Commit
        } else {
            TransactionOutcome::Abort
        },
        coordinator_epoch: marker.coordinator_epoch,
    };
    let is_epoch_bumped = marker.transaction_version >= 2;
    let partitions = marker.topics.iter().flat_map(|topic| {
        topic
            .partition_indexes
            .iter()
            .map(|one| (&topic.name, *one))
    });
    partitions.map(move |(topic, partition)| TxnMarker {
        end,
        is_epoch_bumped,
        topic: (&**topic).into(),
        partition,
    })
}

/// Builds the response. `codes` are in the order of the request's markers.
fn build_response<'a>(
    request: &'a WriteTxnMarkersRequest<'_>,
    mut codes: impl Iterator<Item = ErrorCode>,
) -> WriteTxnMarkersResponse<'a> {
    let markers = request.markers.iter().map(|marker| {
        let topics = marker.topics.iter().map(|topic| {
            let partitions =
                topic
                    .partition_indexes
                    .iter()
                    .map(|index| WritableTxnMarkerPartitionResult {
                        partition_index: *index,
                        error_code: codes.next().unwrap_or(ErrorCode::UnknownServerError).code(),
                        ..WritableTxnMarkerPartitionResult::default()
                    });
            WritableTxnMarkerTopicResult {
                name: Cow::Borrowed(&*topic.name),
                partitions: partitions.collect(),
                ..WritableTxnMarkerTopicResult::default()
            }
        });
        WritableTxnMarkerResult {
            producer_id: marker.producer_id,
            topics: topics.collect(),
            ..WritableTxnMarkerResult::default()
        }
    });
    WriteTxnMarkersResponse {
        markers: markers.collect(),
        ..WriteTxnMarkersResponse::default()
    }
}
