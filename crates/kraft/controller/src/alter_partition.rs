//! Handles AlterPartition, with which leaders request ISR changes (KIP-497, KIP-841, KIP-903).
//!
//! The leader proposes a complete new ISR, to expand or shrink it. The controller accepts it if the leader and
//! partition epochs are current, the ISR contains the leader and only assigned replicas, and every member is eligible.
//! The controller also changes the ISR itself when a broker goes offline or a reassignment completes.

use crate::partition_change::PartitionChangeSpec;
use crate::{Controller, ControllerResult, ResponseProgress, VersionedRecord};
use metadata::{PartitionRegistration, TopicImage};
use protocol::messages::alter_partition_request::{AlterPartitionRequest, PartitionData};
use protocol::messages::alter_partition_response::{self, AlterPartitionResponse};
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

        let mut records = Vec::new();
        let is_complete = self.alter_next_partitions(request, &mut response, &mut records);

        Ok(ControllerResult {
            records,
            response: ResponseProgress {
                response,
                is_complete,
            },
        })
    }

    /// Handles the next batch of partitions, and adds their results to `response`. Returns whether it was the last.
    fn alter_next_partitions(
        &self,
        request: &AlterPartitionRequest,
        response: &mut AlterPartitionResponse,
        records: &mut Vec<VersionedRecord>,
    ) -> bool {
        let leader = NodeId(request.broker_id);
        let mut changes_left = self.settings.partition_changes_per_batch;

        // `response` has one entry for each topic that was started, in the order of the request. Only the last of these
        // can be unfinished.
        let resume_at = response.topics.len().saturating_sub(1);
        for (position, requested) in request.topics.iter().enumerate().skip(resume_at) {
            if position == response.topics.len() {
                response.topics.push(alter_partition_response::TopicData {
                    topic_id: requested.topic_id,
                    ..Default::default()
                });
            }

            let topic = self.image.topics().by_id(requested.topic_id);
            let results = &mut response.topics[position].partitions;
            let remaining = &requested.partitions[results.len()..];
            let batch = &remaining[..remaining.len().min(changes_left)];
            for partition in batch {
                let outcome = self.alter_one_partition(leader, topic, partition, records);
                results.push(partition_result(partition.partition_index, outcome));
            }

            if batch.len() < remaining.len() {
                return false;
            }
            changes_left -= batch.len();
        }

        true
    }

    /// Adds the record that changes the ISR of one partition, if anything changes. Returns the resulting state.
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

        let proposed_isr = self.check_proposed_isr(leader, partition, requested)?;

        // Slow followers are dropped instead of failing the request, whose other changes may be urgent.
        let isr = self.without_slow_followers(topic, partition, &proposed_isr);
        let is_reduced = isr != proposed_isr;
        if is_reduced && is_current_isr(partition, &isr) {
            // Without an error or a new partition epoch, the leader's proposal would stay pending.
            return Err(ErrorCode::IneligibleReplica);
        }

        let spec = PartitionChangeSpec {
            isr: Some(isr),
            ..PartitionChangeSpec::default()
        };
        let Some((next, record)) = self.change_partition(topic, partition, spec) else {
            return Ok(partition.clone());
        };

        records.push(self.partition_record((topic.id(), requested.partition_index), record));
        Ok(next)
    }

    /// Returns `proposed_isr` without the followers that must stay out of it because their disks are slow.
    fn without_slow_followers(
        &self,
        topic: &TopicImage,
        partition: &PartitionRegistration,
        proposed_isr: &[NodeId],
    ) -> Vec<NodeId> {
        let mut isr = proposed_isr.to_vec();
        isr.retain(|node| {
            *node == partition.leader
                || !self
                    .image
                    .is_excluded_from_isr(topic, partition, proposed_isr, *node)
        });
        isr
    }

    /// Checks that `leader` leads the partition, and proposes an ISR of itself and other eligible replicas. Returns
    /// that ISR, sorted and without duplicates.
    fn check_proposed_isr(
        &self,
        leader: NodeId,
        partition: &PartitionRegistration,
        requested: &PartitionData,
    ) -> Result<Vec<NodeId>, ErrorCode> {
        let members = proposed_members(requested);
        let mut isr: Vec<NodeId> = members.iter().map(|(node, _)| *node).collect();
        isr.sort_unstable();
        isr.dedup();

        let has_only_replicas = isr.iter().all(|node| partition.replicas.contains(node));
        if partition.leader != leader || !isr.contains(&leader) || !has_only_replicas {
            return Err(ErrorCode::InvalidRequest);
        }

        for (node, epoch) in members {
            // A replica that its broker has re-created may join the ISR only after its log directory is recorded in the
            // metadata, because the broker relies on that directory assignment at startup.
            let stays_or_may_join = partition.isr.contains(&node) || self.can_lead(partition, node);
            if !self.image.is_isr_eligible(node, epoch) || !stays_or_may_join {
                return Err(ErrorCode::IneligibleReplica);
            }
        }

        Ok(isr)
    }
}

/// Returns the members of the proposed ISR. Since version 3, each comes with its broker epoch.
fn proposed_members(requested: &PartitionData) -> Vec<(NodeId, BrokerEpoch)> {
    if requested.new_isr_with_epochs.is_empty() {
        let ids = requested.new_isr.iter();
        return ids.map(|id| (NodeId(*id), BrokerEpoch::NONE)).collect();
    }

    let states = requested.new_isr_with_epochs.iter();
    states
        .map(|state| (NodeId(state.broker_id), BrokerEpoch(state.broker_epoch)))
        .collect()
}

/// Returns whether `isr`, which has no duplicates, has the same members as the ISR of `partition`.
fn is_current_isr(partition: &PartitionRegistration, isr: &[NodeId]) -> bool {
    isr.len() == partition.isr.len() && isr.iter().all(|node| partition.isr.contains(node))
}

fn partition_result(
    partition_index: i32,
    outcome: Result<PartitionRegistration, ErrorCode>,
) -> alter_partition_response::PartitionData {
    match outcome {
        Ok(partition) => alter_partition_response::PartitionData {
            partition_index,
            leader_id: partition.leader.0,
            leader_epoch: partition.leader_epoch.0,
            isr: partition.isr.into_iter().map(|node| node.0).collect(),
            leader_recovery_state: partition.leader_recovery_state,
            partition_epoch: partition.partition_epoch,
            ..Default::default()
        },
        Err(code) => alter_partition_response::PartitionData {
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
    let leader_epoch = partition.leader_epoch.0;
    let partition_epoch = partition.partition_epoch;

    if requested.leader_epoch > leader_epoch || requested.partition_epoch > partition_epoch {
        Err(ErrorCode::NotController)
    } else if requested.leader_epoch < leader_epoch {
        Err(ErrorCode::FencedLeaderEpoch)
    } else if requested.partition_epoch < partition_epoch {
        Err(ErrorCode::InvalidUpdateVersion)
    } else {
        Ok(())
    }
}
