//! Handles AlterPartition, with which leaders request ISR changes (KIP-497, KIP-841, KIP-903).
//!
//! The leader proposes a complete new ISR, to expand or shrink it. The controller accepts it if the leader and
//! partition epochs are current, the ISR contains the leader and only assigned replicas, and every member is eligible.
//! The controller also changes the ISR itself when a broker goes offline or a reassignment completes.

use crate::partition_change::PartitionChangeSpec;
use crate::{Controller, ControllerResult, VersionedRecord};
use metadata::{PartitionRegistration, TopicImage};
use protocol::messages::alter_partition_request::{AlterPartitionRequest, PartitionData};
use protocol::messages::alter_partition_response::{self as answer, AlterPartitionResponse};
use protocol::messages::partition_change_record::PartitionChangeRecord;
use types::{ApiError, BrokerEpoch, ErrorCode, NodeId};

impl Controller {
    /// Handles AlterPartition. Each partition succeeds or fails independently. The response holds each partition's
    /// resulting state, in which the ISR may be smaller than requested.
    ///
    /// # Errors
    ///
    /// Returns STALE_BROKER_EPOCH if the broker is not registered or its epoch is stale.
    pub fn alter_partition(
        &self,
        request: &AlterPartitionRequest,
    ) -> Result<ControllerResult<AlterPartitionResponse>, ApiError> {
        let leader = NodeId(request.broker_id);
        // As in Kafka, an unregistered broker also gets STALE_BROKER_EPOCH.
        self.check_broker(leader, BrokerEpoch(request.broker_epoch))
            .map_err(|error| ApiError::new(ErrorCode::StaleBrokerEpoch, error.message))?;
        let mut records = Vec::new();
        let topics = request.topics.iter().map(|requested| {
            let topic = self.image.topics().by_id(requested.topic_id);
            let partitions = requested.partitions.iter().map(|partition| {
                match self.alter_one_partition(leader, topic, partition, &mut records) {
                    Ok(now) => answer::PartitionData {
                        partition_index: partition.partition_index,
                        leader_id: now.leader.0,
                        leader_epoch: now.leader_epoch.0,
                        isr: now.isr.iter().map(|node| node.0).collect(),
                        leader_recovery_state: now.leader_recovery_state,
                        partition_epoch: now.partition_epoch,
                        ..answer::PartitionData::default()
                    },
                    Err(code) => answer::PartitionData {
                        partition_index: partition.partition_index,
                        error_code: code.code(),
                        ..answer::PartitionData::default()
                    },
                }
            });
            answer::TopicData { topic_id: requested.topic_id, partitions: partitions.collect(), ..Default::default() }
        });
        let topics = topics.collect();
        Ok(ControllerResult {
            records,
            response: AlterPartitionResponse { topics, ..AlterPartitionResponse::default() },
        })
    }

    fn alter_one_partition(
        &self,
        leader: NodeId,
        topic: Option<&TopicImage>,
        requested: &PartitionData,
        records: &mut Vec<VersionedRecord>,
    ) -> Result<PartitionRegistration, ErrorCode> {
        let topic = topic.ok_or(ErrorCode::UnknownTopicId)?;
        let partition = topic.partition(requested.partition_index).ok_or(ErrorCode::UnknownTopicOrPartition)?;
        check_epochs(partition, requested)?;
        // Since version 3, each ISR member comes with its broker epoch.
        let followers: Vec<(NodeId, BrokerEpoch)> = match requested.new_isr_with_epochs.is_empty() {
            true => requested.new_isr.iter().map(|id| (NodeId(*id), BrokerEpoch::NONE)).collect(),
            false => {
                let states = requested.new_isr_with_epochs.iter();
                states.map(|state| (NodeId(state.broker_id), BrokerEpoch(state.broker_epoch))).collect()
            }
        };
        let is_replica = |(node, _): &(NodeId, BrokerEpoch)| partition.replicas.contains(node);
        let has_leader = followers.iter().any(|(node, _)| *node == leader);
        if partition.leader != leader || !has_leader || !followers.iter().all(is_replica) {
            return Err(ErrorCode::InvalidRequest);
        }
        // A replica that its broker has re-created may join the ISR only after its log directory is recorded in the
        // metadata, because the broker relies on that directory assignment at startup.
        let is_eligible = |node: NodeId| partition.isr.contains(&node) || self.can_lead(partition, node);
        if !followers.iter().all(|(node, epoch)| self.image.is_isr_eligible(*node, *epoch) && is_eligible(*node)) {
            return Err(ErrorCode::IneligibleReplica);
        }
        let mut isr: Vec<NodeId> = followers.into_iter().map(|(node, _)| node).collect();
        isr.sort_unstable();
        isr.dedup();
        let spec = PartitionChangeSpec { isr: Some(isr), ..PartitionChangeSpec::default() };
        let changed = self.build_partition_change(topic, partition, spec, |node| self.can_lead(partition, node));
        let Some((next, record)) = changed else { return Ok(partition.clone()) };
        let record = PartitionChangeRecord { partition_id: requested.partition_index, topic_id: topic.id(), ..record };
        records.push((record.into(), self.metadata_version().partition_version()));
        Ok(next)
    }
}

/// Validates the leader epoch and partition epoch in an AlterPartition request. If they are older than the
/// controller's, the request is rejected and the leader will catch up from the metadata log. If they are newer, a newer
/// controller has issued them, and the leader must send the request to that controller.
fn check_epochs(partition: &PartitionRegistration, requested: &PartitionData) -> Result<(), ErrorCode> {
    use std::cmp::Ordering::{Equal, Greater, Less};
    match (
        requested.leader_epoch.cmp(&partition.leader_epoch.0),
        requested.partition_epoch.cmp(&partition.partition_epoch),
    ) {
        (Greater, _) | (_, Greater) => Err(ErrorCode::NotController),
        (Less, _) => Err(ErrorCode::FencedLeaderEpoch),
        (Equal, Less) => Err(ErrorCode::InvalidUpdateVersion),
        (Equal, Equal) => Ok(()),
    }
}
