//! Sends ISR changes to the controller (AlterPartition), batching the partitions that need one.

use super::PartitionKey;
use crate::ReplicationContext;
use metadata::MetadataImage;
use parking_lot::Mutex;
use partition::partition::Partition;
use protocol::messages::alter_partition_request::{
    AlterPartitionRequest, BrokerState, PartitionData, TopicData,
};
use protocol::messages::alter_partition_response::AlterPartitionResponse;
use replication::IsrProposal;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::Notify;
use tokio::time::Duration;
use types::{ErrorCode, MonotonicTime};

/// The AlterPartition version to send. This version includes each replica's broker epoch (KIP-903).
const ALTER_PARTITION_VERSION: i16 = 3;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The backoff after a failed request.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum number of partitions per request. The controller handles a request under its lock and commits it as a
/// whole, so a broker that rejoins many ISRs must not delay votes and heartbeats, or outlast [`REQUEST_TIMEOUT`].
const MAX_PARTITIONS_PER_REQUEST: usize = 5_000;

type PendingIsrChanges = BTreeMap<PartitionKey, (Arc<Partition>, IsrProposal)>;

/// The ISR changes waiting to be sent to the controller. There is at most one per partition, because a partition's next
/// change depends on the outcome of the previous one.
#[derive(Default)]
pub struct AlterPartitionQueue {
    proposals: Mutex<PendingIsrChanges>,
    pending_notify: Notify,
}

impl AlterPartitionQueue {
    /// Queues an ISR change for the partition, if one is due. Returns whether it did.
    pub fn maybe_propose(
        &self,
        key: PartitionKey,
        partition: &Arc<Partition>,
        image: &MetadataImage,
        now: MonotonicTime,
        lag_max_ms: i64,
    ) -> bool {
        let Some(proposal) = partition.isr_proposal(now, lag_max_ms, image) else {
            return false;
        };
        self.enqueue([(key, (Arc::clone(partition), proposal))]);
        self.pending_notify.notify_one();
        true
    }

    /// Queues ISR changes for the next AlterPartition request. A change is dropped unless it has a newer partition
    /// epoch than the one already queued for its partition.
    fn enqueue(
        &self,
        proposals: impl IntoIterator<Item = (PartitionKey, (Arc<Partition>, IsrProposal))>,
    ) {
        let mut waiting = self.proposals.lock();
        for (key, proposal) in proposals {
            if waiting
                .get(&key)
                .is_none_or(|(_, known)| known.partition_epoch < proposal.1.partition_epoch)
            {
                waiting.insert(key, proposal);
            }
        }
    }
}

/// Sends queued ISR changes to the controller. Runs until the future is dropped.
pub(super) async fn run(deps: Arc<ReplicationContext>) {
    let _panic_guard = deps.context.halt.panic_guard("the ISR change sender");
    let in_sync = &deps.replicas.alter_partition_queue;
    loop {
        let proposals = take_first(&mut *in_sync.proposals.lock(), MAX_PARTITIONS_PER_REQUEST);
        if proposals.is_empty() {
            in_sync.pending_notify.notified().await;
            continue;
        }
        match deps
            .context
            .controller
            .send_request(
                ALTER_PARTITION_VERSION,
                &build_request(&deps, &proposals),
                REQUEST_TIMEOUT,
            )
            .await
        {
            Ok(response) if response.error_code == ErrorCode::None.code() => {
                handle_response(&proposals, &response)
            }
            failed => {
                let error = match failed {
                    Ok(response) => error_name(response.error_code).to_owned(),
                    Err(error) => error.to_string(),
                };
                tracing::warn!(%error, "failed to send ISR changes to the controller; retrying");
                // It is unknown whether the controller applied these ISR changes. Send them again to find out.
                in_sync.enqueue(proposals);
                tokio::time::sleep(RETRY_BACKOFF).await;
            }
        }
    }
}

/// Removes and returns up to `count` entries with the lowest keys.
fn take_first<V>(all: &mut BTreeMap<PartitionKey, V>, count: usize) -> BTreeMap<PartitionKey, V> {
    let first_left = all.keys().nth(count).copied();
    let left = first_left
        .map(|key| all.split_off(&key))
        .unwrap_or_default();
    std::mem::replace(all, left)
}

fn build_request(
    deps: &ReplicationContext,
    proposals: &PendingIsrChanges,
) -> AlterPartitionRequest {
    let broker_epoch = deps.context.epoch.load(Ordering::Acquire);
    let state = |broker_id: i32, broker_epoch: i64| BrokerState {
        broker_id,
        broker_epoch,
        ..BrokerState::default()
    };
    let mut topics: Vec<TopicData> = Vec::new();
    for ((topic_id, index), (_, proposal)) in proposals {
        let followers = proposal
            .followers
            .iter()
            .map(|follower| state(follower.node.0, follower.broker_epoch.0));
        let mut isr: Vec<BrokerState> = followers
            .chain([state(deps.context.node_id.0, broker_epoch)])
            .collect();
        isr.sort_by_key(|state| state.broker_id);
        let data = PartitionData {
            partition_index: *index,
            leader_epoch: proposal.leader_epoch.0,
            new_isr_with_epochs: isr,
            partition_epoch: proposal.partition_epoch,
            ..PartitionData::default()
        };
        match topics
            .last_mut()
            .filter(|topic| topic.topic_id == *topic_id)
        {
            Some(topic) => topic.partitions.push(data),
            None => {
                topics.push(TopicData {
                    topic_id: *topic_id,
                    partitions: vec![data],
                    ..TopicData::default()
                });
            }
        }
    }
    AlterPartitionRequest {
        broker_id: deps.context.node_id.0,
        broker_epoch,
        topics,
        ..AlterPartitionRequest::default()
    }
}

/// Handles an AlterPartition response.
///
/// Action is needed here only if the controller rejected a proposal as invalid, which leaves the ISR unchanged. If a
/// proposal was accepted, or was rejected as stale, the partition's new state arrives through a metadata update.
fn handle_response(proposals: &PendingIsrChanges, response: &AlterPartitionResponse) {
    for topic in &response.topics {
        for result in &topic.partitions {
            let code = ErrorCode::from_code(result.error_code);
            let is_rejected = matches!(
                code,
                Some(ErrorCode::IneligibleReplica | ErrorCode::InvalidRequest)
            );
            if let Some((partition, proposal)) = proposals
                .get(&(topic.topic_id, result.partition_index))
                .filter(|_| is_rejected)
            {
                partition.on_isr_rejected(proposal);
                // INELIGIBLE_REPLICA is expected while a follower's broker is being fenced or unfenced.
                if code == Some(ErrorCode::InvalidRequest) {
                    tracing::warn!(partition = %partition.tp, "the controller rejected an ISR change as invalid");
                }
            }
        }
    }
}

fn error_name(code: i16) -> &'static str {
    ErrorCode::from_code(code)
        .unwrap_or(ErrorCode::UnknownServerError)
        .name()
}

#[cfg(test)]
mod tests {
    use super::take_first;
    use std::collections::BTreeMap;
    use types::Uuid;

    #[test]
    fn isr_changes_are_split_into_bounded_requests() {
        let mut all: BTreeMap<_, i32> = (0..5).map(|index| ((Uuid(7), index), index)).collect();
        let requests: Vec<Vec<i32>> = (0..4)
            .map(|_| take_first(&mut all, 2).into_values().collect())
            .collect();
        assert_eq!(requests, [vec![0, 1], vec![2, 3], vec![4], vec![]]);
    }
}
