//! Sends ISR changes to the controller (AlterPartition), batching the partitions that need one.

use crate::alter_partition_queue::PendingIsrChanges;
use crate::context::ReplicationContext;
use partition::keys::partition_key;
use protocol::messages::alter_partition_request::{
    AlterPartitionRequest, BrokerState, PartitionData, TopicData,
};
use protocol::messages::alter_partition_response::AlterPartitionResponse;
use replication::IsrProposal;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::Duration;
use types::{ErrorCode, NodeId};

/// The AlterPartition version to send. This version includes each replica's broker epoch (KIP-903).
const ALTER_PARTITION_VERSION: i16 = 3;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The backoff after a failed request.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum number of partitions per request. The controller handles a request under its lock and commits it as a
/// whole, so a broker that rejoins many ISRs must not delay votes and heartbeats, or outlast [`REQUEST_TIMEOUT`].
const MAX_PARTITIONS_PER_REQUEST: usize = 5_000;

/// Sends queued ISR changes to the controller. Runs until the future is dropped.
pub(super) async fn run(deps: Arc<ReplicationContext>) {
    let _panic_guard = deps.context.halt.panic_guard("the ISR change sender");
    let queue = &deps.replicas.alter_partition_queue;

    loop {
        let proposals = queue.take_batch(MAX_PARTITIONS_PER_REQUEST);
        if proposals.is_empty() {
            queue.wait_for_proposal().await;
            continue;
        }

        let request = build_request(&deps, &proposals);
        let controller = &deps.context.controller;
        let sent = controller
            .send_request(ALTER_PARTITION_VERSION, &request, REQUEST_TIMEOUT)
            .await;

        let error = match sent {
            Ok(response) if response.error_code == ErrorCode::None.code() => {
                handle_response(&proposals, &response);
                continue;
            }
            Ok(response) => error_name(response.error_code).to_owned(),
            Err(error) => error.to_string(),
        };
        tracing::warn!(%error, "failed to send ISR changes to the controller; retrying");

        // It is unknown whether the controller applied these ISR changes. Send them again to find out.
        queue.enqueue(proposals);
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

/// Builds the request for `proposals`, grouped by topic.
fn build_request(
    deps: &ReplicationContext,
    proposals: &PendingIsrChanges,
) -> AlterPartitionRequest {
    let broker_epoch = deps.context.epoch.load(Ordering::Acquire);

    let mut topics: Vec<TopicData> = Vec::new();
    for (key, (_, proposal)) in proposals {
        let data = PartitionData {
            partition_index: key.partition.0,
            leader_epoch: proposal.leader_epoch.0,
            new_isr_with_epochs: proposed_isr(proposal, deps.context.node_id, broker_epoch),
            partition_epoch: proposal.partition_epoch,
            ..PartitionData::default()
        };

        match topics.last_mut() {
            Some(topic) if topic.topic_id == key.topic_id => topic.partitions.push(data),
            Some(_) | None => topics.push(TopicData {
                topic_id: key.topic_id,
                partitions: vec![data],
                ..TopicData::default()
            }),
        }
    }

    AlterPartitionRequest {
        broker_id: deps.context.node_id.0,
        broker_epoch,
        topics,
        ..AlterPartitionRequest::default()
    }
}

/// Returns the followers of a proposal and their leader, ordered by broker ID.
fn proposed_isr(
    proposal: &IsrProposal,
    leader: NodeId,
    leader_broker_epoch: i64,
) -> Vec<BrokerState> {
    let mut isr = Vec::new();
    for follower in &proposal.followers {
        isr.push(broker_state(follower.node, follower.broker_epoch.0));
    }
    isr.push(broker_state(leader, leader_broker_epoch));

    isr.sort_by_key(|state| state.broker_id);
    isr
}

fn broker_state(node: NodeId, broker_epoch: i64) -> BrokerState {
    BrokerState {
        broker_id: node.0,
        broker_epoch,
        ..BrokerState::default()
    }
}

/// Handles an AlterPartition response.
///
/// Action is needed here only if the controller rejected a proposal as invalid, which leaves the ISR unchanged. If a
/// proposal was accepted, or was rejected as stale, the partition's new state arrives through a metadata update.
fn handle_response(proposals: &PendingIsrChanges, response: &AlterPartitionResponse) {
    for topic in &response.topics {
        for result in &topic.partitions {
            let key = partition_key(topic.topic_id, result.partition_index);
            let Some((partition, proposal)) = proposals.get(&key) else {
                continue;
            };

            match ErrorCode::from_code(result.error_code) {
                // This error is expected while a follower's broker is being fenced or unfenced.
                Some(ErrorCode::IneligibleReplica) => partition.on_isr_rejected(proposal),
                Some(ErrorCode::InvalidRequest) => {
                    partition.on_isr_rejected(proposal);
                    tracing::warn!(partition = %partition.tp, "the controller rejected an ISR change as invalid");
                }
                _ => {}
            }
        }
    }
}

fn error_name(code: i16) -> &'static str {
    ErrorCode::from_code(code)
        .unwrap_or(ErrorCode::UnknownServerError)
        .name()
}
