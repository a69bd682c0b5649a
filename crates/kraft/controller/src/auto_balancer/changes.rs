//! Validates and applies the balancer's changes. The metadata may have changed since the balancer decided on them.
//!
//! No change reduces durability. A reassignment keeps the replication factor, and removes the old replicas only when
//! all new ones are in sync. A cancellation drops an in-sync replica only if all original replicas are in sync.

use crate::load_report::LoadReport;
use crate::partition_change::LeaderElectionType;
use crate::reassignments::ReplicationFactorChange;
use crate::{Controller, ControllerResult, VersionedRecord};
use balancer::PlannedReassignment;
use metadata::{MetadataImage, PartitionCondition, PartitionRegistration};
use protocol::messages::alter_partition_reassignments_request::ReassignablePartition;
use std::collections::BTreeMap;
use types::{ApiError, BrokerEpoch, ErrorCode, NodeId};

/// A change to one partition that the balancer requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BalancerChange {
    /// Start this reassignment.
    Start(PlannedReassignment),
    /// Cancel this reassignment.
    Cancel(PlannedReassignment),
    /// Elect the preferred leader after this reassignment.
    Elect(PlannedReassignment),
}

impl BalancerChange {
    /// Returns the reassignment that the change belongs to.
    #[must_use]
    pub fn planned(&self) -> &PlannedReassignment {
        match self {
            Self::Start(planned) | Self::Cancel(planned) | Self::Elect(planned) => planned,
        }
    }
}

impl Controller {
    /// Removes and returns the latest load report of each broker that has sent one since the last call.
    pub fn take_load_reports(&mut self) -> BTreeMap<NodeId, LoadReport> {
        std::mem::take(&mut self.load_reports)
    }

    /// Applies the changes that are still valid, and returns the result of each. No two changes may be for the same
    /// partition.
    #[must_use]
    pub fn apply_balancer_changes(
        &self,
        changes: &[BalancerChange],
    ) -> ControllerResult<Vec<Result<(), ApiError>>> {
        let mut records = Vec::new();
        let response = changes
            .iter()
            .map(|change| self.apply_balancer_change(change, &mut records))
            .collect();
        ControllerResult { records, response }
    }

    /// Adds the record of one change to `records`. Fails if the change is no longer valid.
    fn apply_balancer_change(
        &self,
        change: &BalancerChange,
        records: &mut Vec<VersionedRecord>,
    ) -> Result<(), ApiError> {
        let planned = change.planned();
        let topic = self.image.topics().by_name(&planned.current.topic);
        let partition_index = planned.current.partition;

        let replicas = match change {
            BalancerChange::Start(_) => {
                if !can_start(&self.image, planned) {
                    let reason = "the partition or a target broker has changed since the plan";
                    return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, reason));
                }
                Some(planned.target_replicas.clone())
            }
            BalancerChange::Cancel(_) => {
                if !can_cancel(&self.image, planned) {
                    let reason = "the reassignment has changed, or a new replica is needed";
                    return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, reason));
                }
                // KIP-455: a reassignment without replicas is a cancellation.
                None
            }
            BalancerChange::Elect(_) => {
                let elect = LeaderElectionType::Preferred;
                return self.elect_partition(topic, partition_index, elect, records);
            }
        };

        let requested = ReassignablePartition {
            partition_index,
            replicas,
            ..ReassignablePartition::default()
        };
        self.reassign_partition(
            topic,
            &requested,
            ReplicationFactorChange::Forbidden,
            records,
        )
    }
}

pub(super) fn find_partition<'i>(
    image: &'i MetadataImage,
    planned: &PlannedReassignment,
) -> Option<&'i PartitionRegistration> {
    image
        .topics()
        .by_name(&planned.current.topic)?
        .partition(planned.current.partition)
}

/// Returns the replicas that a partition has once its reassignment, if any, is complete.
pub(super) fn target_replicas(partition: &PartitionRegistration) -> Vec<i32> {
    partition
        .replicas
        .iter()
        .filter(|node| !partition.removing.contains(node))
        .map(|node| node.0)
        .collect()
}

/// Returns whether a partition has a leader, has all its replicas in sync, and is not being reassigned.
pub(super) fn is_fully_replicated(partition: &PartitionRegistration) -> bool {
    !PartitionCondition::Unstable.applies_to(partition)
        && partition.isr.len() == partition.replicas.len()
}

/// Returns whether a reassignment still matches the metadata and is safe to start.
pub(super) fn can_start(image: &MetadataImage, planned: &PlannedReassignment) -> bool {
    let Some(partition) = find_partition(image, planned) else {
        return false;
    };
    if target_replicas(partition) != planned.current.replicas {
        return false;
    }

    // A full disk or a dead broker is itself a cause of under-replication, so an urgent move needs only a leader.
    let is_repair = planned.reason.is_urgent() && partition.leader != NodeId::NONE;
    if !is_repair && !is_fully_replicated(partition) {
        return false;
    }

    let is_registered = |id: &i32| image.broker(NodeId(*id)).is_some();
    let can_join_isr = |id: i32| image.is_isr_eligible(NodeId(id), BrokerEpoch::NONE);
    planned.target_replicas.iter().all(is_registered) && planned.added_replicas().all(can_join_isr)
}

/// Returns whether a reassignment is still the balancer's, and its partition does not depend on an added replica.
fn can_cancel(image: &MetadataImage, planned: &PlannedReassignment) -> bool {
    let Some(partition) = find_partition(image, planned) else {
        return false;
    };
    if target_replicas(partition) != planned.target_replicas {
        return false;
    }

    let has_all_records =
        |node: &NodeId| partition.isr.contains(node) || partition.elr.contains(node);
    let are_originals_in_sync = partition
        .replicas
        .iter()
        .all(|node| partition.adding.contains(node) || partition.isr.contains(node));
    are_originals_in_sync || !partition.adding.iter().any(has_all_records)
}
