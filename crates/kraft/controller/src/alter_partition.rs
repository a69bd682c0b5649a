//! Handles AlterPartition, with which leaders request ISR changes (KIP-497, KIP-841, KIP-903).
//!
//! The leader proposes a complete new ISR, to expand or shrink it. The controller accepts it if the leader and
//! partition epochs are current, the ISR contains the leader and only assigned replicas, and every member is eligible.
//! The controller also changes the ISR itself when a broker goes offline or a reassignment completes.

use crate::partition_change::PartitionChangeSpec;
use crate::{Controller, ControllerResult, ResponseProgress, VersionedRecord};
use metadata::{PartitionRegistration, TopicImage};
use protocol::messages::alter_partition_request::{AlterPartitionRequest, PartitionData};
use protocol::messages::alter_partition_response::{self as answer, AlterPartitionResponse};
use protocol::messages::partition_change_record::PartitionChangeRecord;
use types::{ApiError, BrokerEpoch, ErrorCode, NodeId};

impl Controller {
    /// Handles AlterPartition. Each partition succeeds or fails independently. The response holds each partition's
    /// resulting state, in which the ISR may be smaller than requested.
    ///
    /// One call handles one batch of partitions, starting with the first that `response` does not have yet.
    ///
    /// # Errors
    ///
    /// Returns STALE_BROKER_EPOCH if the broker is not registered or its epoch is stale.
    pub fn alter_partition(
        &self,
        request: &AlterPartitionRequest,
        mut response: AlterPartitionResponse,
    ) -> Result<ControllerResult<ResponseProgress<AlterPartitionResponse>>, ApiError> {
        let leader = NodeId(request.broker_id);
        // As in Kafka, an unregistered broker also gets STALE_BROKER_EPOCH.
        self.check_broker(leader, BrokerEpoch(request.broker_epoch))
            .map_err(|error| ApiError::new(ErrorCode::StaleBrokerEpoch, error.message))?;
        let (mut records, mut left) = (Vec::new(), self.settings.partition_changes_per_batch);
        for (at, requested) in request
            .topics
            .iter()
            .enumerate()
            .skip(response.topics.len().saturating_sub(1))
        {
            if at == response.topics.len() {
                response.topics.push(answer::TopicData {
                    topic_id: requested.topic_id,
                    ..Default::default()
                });
            }
            let (topic, results) = (
                self.image.topics().by_id(requested.topic_id),
                &mut response.topics[at].partitions,
            );
            let remaining = &requested.partitions[results.len()..];
            for partition in remaining.iter().take(left) {
                let outcome = self.alter_one_partition(leader, topic, partition, &mut records);
                results.push(partition_result(partition.partition_index, outcome));
            }
            if remaining.len() > left {
                return Ok(ControllerResult {
                    records,
                    response: ResponseProgress {
                        response,
                        is_complete: false,
                    },
                });
            }
            left -= remaining.len();
        }
        Ok(ControllerResult {
            records,
            response: ResponseProgress {
                response,
                is_complete: true,
            },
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
        let partition = topic
            .partition(requested.partition_index)
            .ok_or(ErrorCode::UnknownTopicOrPartition)?;
        check_epochs(partition, requested)?;
        // Since version 3, each ISR member comes with its broker epoch.
        let followers: Vec<(NodeId, BrokerEpoch)> = match requested.new_isr_with_epochs.is_empty() {
            true => requested
                .new_isr
                .iter()
                .map(|id| (NodeId(*id), BrokerEpoch::NONE))
                .collect(),
            false => {
                let states = requested.new_isr_with_epochs.iter();
                states
                    .map(|state| (NodeId(state.broker_id), BrokerEpoch(state.broker_epoch)))
                    .collect()
            }
        };
        let is_replica = |(node, _): &(NodeId, BrokerEpoch)| partition.replicas.contains(node);
        let has_leader = followers.iter().any(|(node, _)| *node == leader);
        if partition.leader != leader || !has_leader || !followers.iter().all(is_replica) {
            return Err(ErrorCode::InvalidRequest);
        }
        // A replica that its broker has re-created may join the ISR only after its log directory is recorded in the
        // metadata, because the broker relies on that directory assignment at startup.
        let is_eligible =
            |node: NodeId| partition.isr.contains(&node) || self.can_lead(partition, node);
        if !followers
            .iter()
            .all(|(node, epoch)| self.image.is_isr_eligible(*node, *epoch) && is_eligible(*node))
        {
            return Err(ErrorCode::IneligibleReplica);
        }
        let mut isr: Vec<NodeId> = followers.into_iter().map(|(node, _)| node).collect();
        isr.sort_unstable();
        isr.dedup();

        // Slow followers are dropped instead of failing the request, whose other changes may be urgent.
        let proposed = isr.clone();
        let is_excluded = |node: NodeId| {
            self.image
                .is_excluded_from_isr(topic, partition, &proposed, node)
        };
        isr.retain(|node| *node == leader || !is_excluded(*node));

        let keeps_members =
            isr.len() == partition.isr.len() && isr.iter().all(|node| partition.isr.contains(node));
        if isr != proposed && keeps_members {
            // Without an error or a new partition epoch, the leader's proposal would stay pending.
            return Err(ErrorCode::IneligibleReplica);
        }

        let spec = PartitionChangeSpec {
            isr: Some(isr),
            ..PartitionChangeSpec::default()
        };
        let changed = self.build_partition_change(topic, partition, spec, |node| {
            self.can_lead(partition, node)
        });
        let Some((next, record)) = changed else {
            return Ok(partition.clone());
        };
        let record = PartitionChangeRecord {
            partition_id: requested.partition_index,
            topic_id: topic.id(),
            ..record
        };
        records.push((record.into(), self.metadata_version().partition_version()));
        Ok(next)
    }
}

fn partition_result(
    partition_index: i32,
    outcome: Result<PartitionRegistration, ErrorCode>,
) -> answer::PartitionData {
    match outcome {
        Ok(now) => answer::PartitionData {
            partition_index,
            leader_id: now.leader.0,
            leader_epoch: now.leader_epoch.0,
            isr: now.isr.into_iter().map(|node| node.0).collect(),
            leader_recovery_state: now.leader_recovery_state,
            partition_epoch: now.partition_epoch,
            ..answer::PartitionData::default()
        },
        Err(code) => answer::PartitionData {
            partition_index,
            error_code: code.code(),
            ..Default::default()
        },
    }
}

/// Validates the leader epoch and partition epoch in an AlterPartition request. If they are older than the
/// controller's, the request is rejected and the leader will catch up from the metadata log. If they are newer, a newer
/// controller has issued them, and the leader must send the request to that controller.
fn check_epochs(
    partition: &PartitionRegistration,
    requested: &PartitionData,
) -> Result<(), ErrorCode> {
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
