//! Runs the group, transaction and share coordinators of a node. Also manages share partitions and the lag history of
//! consumer groups, which depend on the coordinators.
//! The coordinators' logic is in separate crates that do no I/O. This crate loads their state from the internal topics,
//! appends their records, and sends their requests to other nodes.

pub mod coordinators;
pub mod lag;
pub mod share_partitions;

mod deadline;
mod error;

use authorizer::Action;
use coordinators::markers::{self, PendingTxnMarkers};
use coordinators::{
    CoordinatorWaker, GroupCoordinator, ProducerIds, ShareCoordinator, ShareStatePruner,
    TransactionCoordinator,
};
use lag::GroupLagHistories;
use node_context::NodeContext;
use partition::ReplicaManager;
use protocol::messages::allocate_producer_ids_request::AllocateProducerIdsRequest;
use protocol::replica_status::ReplicaCondition;
use share_partitions::SharePartitionManager;
use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use types::{ApiError, ErrorCode, MonotonicTime, ProducerId, TopicPartition};

/// How long the controller may take to allocate producer IDs.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(5);

/// The group protocols that `group.coordinator.rebalance.protocols` enables besides the classic one.
#[derive(Clone, Copy, Debug)]
pub struct GroupProtocols {
    /// Whether the consumer protocol (KIP-848) is enabled.
    pub consumer: bool,
    /// Whether the streams protocol (KIP-1071) is enabled.
    pub streams: bool,
}

/// The coordinators of a node.
pub struct Coordinators {
    /// The node's identity and its view of the cluster.
    pub context: Arc<NodeContext>,
    /// The node's partitions, including those of the internal topics.
    pub replica_manager: Arc<ReplicaManager>,
    /// Wakes the coordinators' thread.
    pub waker: Arc<CoordinatorWaker>,
    /// Groups and their committed offsets.
    pub groups: Arc<GroupCoordinator>,
    /// The enabled group protocols.
    pub group_protocols: GroupProtocols,
    /// The lag of groups over time.
    pub lag_histories: GroupLagHistories,
    /// The transaction coordinator.
    pub transactions: Arc<TransactionCoordinator>,
    /// The transaction markers that are being written.
    pub pending_markers: PendingTxnMarkers,
    /// The block of producer IDs that this node hands out.
    pub producer_ids: ProducerIds,
    /// The persisted state of share groups.
    pub share_states: Arc<ShareCoordinator>,
    /// Deletes superseded share group state records.
    pub share_state_pruner: ShareStatePruner,
    /// The share partitions that this node leads.
    pub share_partitions: Arc<SharePartitionManager>,
    /// Checks whether the user who configured a dead-letter topic may perform an action, and records the decision in
    /// the audit log.
    pub dead_letter_authorizer: Box<dyn Fn(&Action<'_>) -> bool + Send + Sync>,
}

impl Coordinators {
    /// Returns the partitions of the internal topics whose coordinators do not serve requests, each with the reason.
    pub fn shard_problems(&self) -> Vec<(TopicPartition, ReplicaCondition)> {
        let mut problems = self.groups.shard_problems();
        problems.extend(self.transactions.shard_problems());
        problems.extend(self.share_states.shard_problems());
        problems
    }

    /// Runs one iteration of the coordinator thread, and returns the time at which the next iteration is due.
    pub fn run_once(self: &Arc<Self>) -> Option<MonotonicTime> {
        let deadlines = [
            self.groups.run_once(),
            self.transactions.run_once(),
            self.share_states.run_once(),
            self.share_partitions.run_once(self),
            self.share_state_pruner.run_once(self),
        ];
        markers::run_once(self);

        deadlines.into_iter().flatten().min()
    }

    /// Returns an unassigned producer ID from this broker's block, or `None` if it needs a new block.
    pub fn cached_producer_id(&self) -> Option<ProducerId> {
        // A block from before a restore or a mirror overlaps the IDs that the other cluster's producers may be using.
        let lowest =
            self.context.quorum.borrow_image().next_producer_id() - ProducerId::RESTORE_GAP / 2;
        self.producer_ids.next_cached().filter(|id| id.0 >= lowest)
    }

    /// Returns a producer ID that has never been assigned.
    ///
    /// # Errors
    /// As in Kafka, every failure is reported as COORDINATOR_LOAD_IN_PROGRESS, because idempotent producers retry that
    /// error. Other codes do not work: some clients treat NOT_CONTROLLER as fatal, and COORDINATOR_NOT_AVAILABLE makes
    /// them look up a coordinator although they have no transactional ID.
    pub async fn next_producer_id(&self) -> Result<ProducerId, ApiError> {
        let request = AllocateProducerIdsRequest {
            broker_id: self.context.node_id.0,
            broker_epoch: self.context.epoch.load(Ordering::Acquire),
            ..AllocateProducerIdsRequest::default()
        };
        let retriable =
            |reason: Cow<'static, str>| ApiError::new(ErrorCode::CoordinatorLoadInProgress, reason);

        let controller = &self.context.controller;
        let response = controller
            .send_request(0, &request, CONTROLLER_TIMEOUT)
            .await
            .map_err(|error| retriable(error.message))?;
        if let Some(code) = ErrorCode::from_code(response.error_code)
            && code != ErrorCode::None
        {
            let reason = format!("the controller failed to allocate producer IDs: {code:?}");
            return Err(retriable(reason.into()));
        }

        let first_id = response.producer_id_start;
        let block = first_id..first_id + i64::from(response.producer_id_len);
        match self.producer_ids.refill(block) {
            Some(id) => Ok(id),
            None => Err(retriable(
                "the controller allocated an empty block of producer IDs".into(),
            )),
        }
    }
}
