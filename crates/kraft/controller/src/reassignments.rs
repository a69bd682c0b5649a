//! Partition reassignment (KIP-455): AlterPartitionReassignments and ListPartitionReassignments.

use crate::partition_change::{PartitionChangeSpec, ReassignmentReplicas};
use crate::topic_policy::ActiveTopicPolicy;
use crate::{Controller, ControllerResult, VersionedRecord};
use metadata::{PartitionCondition, PartitionRegistration, TopicImage};
use protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition,
};
use protocol::messages::alter_partition_reassignments_response::{
    AlterPartitionReassignmentsResponse, ReassignablePartitionResponse, ReassignableTopicResponse,
};
use protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use protocol::messages::list_partition_reassignments_response::{
    ListPartitionReassignmentsResponse, OngoingPartitionReassignment, OngoingTopicReassignment,
};
use protocol::messages::partition_change_record::PartitionChangeRecord;
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::{ApiError, ErrorCode, NodeId, Uuid};

impl Controller {
    /// Handles AlterPartitionReassignments, each partition independently.
    #[must_use]
    pub fn alter_reassignments(
        &self,
        request: &AlterPartitionReassignmentsRequest<'_>,
    ) -> ControllerResult<AlterPartitionReassignmentsResponse<'static>> {
        let mut records = Vec::new();
        let policy = self.topic_policy();
        let responses = request.topics.iter().map(|requested| {
            let topic = self.image.topics().by_name(&requested.name);
            let partitions = requested.partitions.iter().map(|partition| {
                let may_change_factor = request.allow_replication_factor_change;
                let error = check_policy(&policy, topic, partition)
                    .and_then(|()| {
                        self.reassign_partition(topic, partition, may_change_factor, &mut records)
                    })
                    .err();
                ReassignablePartitionResponse {
                    partition_index: partition.partition_index,
                    error_code: error.as_ref().map_or(0, |error| error.code.code()),
                    error_message: error.map(|error| error.message),
                    ..ReassignablePartitionResponse::default()
                }
            });
            ReassignableTopicResponse {
                name: Cow::Owned(requested.name.to_string()),
                partitions: partitions.collect(),
                ..ReassignableTopicResponse::default()
            }
        });
        let responses: Vec<_> = responses.collect();
        // As in Kafka, the message is empty if the request has no topics, and null otherwise.
        let error_message = responses.is_empty().then_some(Cow::Borrowed(""));
        ControllerResult {
            records,
            response: AlterPartitionReassignmentsResponse {
                responses,
                error_message,
                ..Default::default()
            },
        }
    }

    pub(crate) fn reassign_partition(
        &self,
        topic: Option<&TopicImage>,
        requested: &ReassignablePartition,
        may_change_factor: bool,
        records: &mut Vec<VersionedRecord>,
    ) -> Result<(), ApiError> {
        let found =
            topic.and_then(|topic| Some((topic, topic.partition(requested.partition_index)?)));
        let (topic, partition) = found.ok_or_else(|| {
            ApiError::new(
                ErrorCode::UnknownTopicOrPartition,
                "This server does not host this topic-partition.",
            )
        })?;
        let spec = match &requested.replicas {
            Some(target) => self.start_reassignment(
                partition,
                &self.check_replicas(target)?,
                may_change_factor,
            )?,
            None => cancel_reassignment(partition, |node| self.can_lead(partition, node))?,
        };
        if let Some((_, record)) = self.build_partition_change(topic, partition, spec, |node| {
            self.can_lead(partition, node)
        }) {
            let record = PartitionChangeRecord {
                partition_id: requested.partition_index,
                topic_id: topic.id(),
                ..record
            };
            records.push((record.into(), self.metadata_version().partition_version()));
        }
        Ok(())
    }

    /// Builds the partition change that starts a reassignment. The new replica list starts with the target replicas,
    /// followed by the replicas being removed, which stay until the target replicas have caught up. A replica that an
    /// earlier, unfinished reassignment added is also kept if it is already eligible to become leader.
    fn start_reassignment(
        &self,
        partition: &PartitionRegistration,
        target: &[NodeId],
        may_change_factor: bool,
    ) -> Result<PartitionChangeSpec, ApiError> {
        let settled = original_replicas(partition);
        let factor = target_replication_factor(partition);
        if target.len() != factor && !may_change_factor {
            let reason = format!(
                "the reassignment would change the replication factor from {factor} to {}, which the request does not allow",
                target.len()
            );
            return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, reason));
        }
        let missing = |source: &[NodeId], from: &[NodeId]| -> Vec<NodeId> {
            source
                .iter()
                .copied()
                .filter(|node| !from.contains(node))
                .collect()
        };
        let candidates = [&partition.isr, &partition.elr, &partition.last_known_elr];
        let mut retained = partition.replicas.clone();
        retained.retain(|node| {
            settled.contains(node) || candidates.iter().any(|nodes| nodes.contains(node))
        });
        let (adding, removing) = (missing(target, &settled), missing(&retained, target));
        let directory = |node: NodeId| match partition.directory_of(node) {
            open if open.is_open_dir() => self.default_directory(node),
            known => known,
        };
        let all_replicas = target
            .iter()
            .chain(&removing)
            .map(|node| (*node, directory(*node)))
            .collect();
        Ok(PartitionChangeSpec {
            replicas: Some(ReassignmentReplicas {
                all_replicas,
                adding,
                removing,
            }),
            ..PartitionChangeSpec::default()
        })
    }

    /// Handles ListPartitionReassignments: lists all ongoing reassignments, or those of the requested partitions.
    #[must_use]
    pub fn list_reassignments(
        &self,
        request: &ListPartitionReassignmentsRequest<'_>,
    ) -> ControllerResult<ListPartitionReassignmentsResponse<'static>> {
        let mut topics = Vec::new();
        let mut add = |topic: &TopicImage, indexes: BTreeSet<i32>| {
            let found = indexes
                .into_iter()
                .filter_map(|index| Some((index, topic.partition(index)?)));
            let moving = found
                .filter(|(_, partition)| PartitionCondition::Reassigning.applies_to(partition));
            let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<i32>>();
            let partitions =
                moving.map(
                    |(partition_index, partition)| OngoingPartitionReassignment {
                        partition_index,
                        replicas: ids(&partition.replicas),
                        adding_replicas: ids(&partition.adding),
                        removing_replicas: ids(&partition.removing),
                        ..OngoingPartitionReassignment::default()
                    },
                );
            let partitions: Vec<_> = partitions.collect();
            if !partitions.is_empty() {
                let name = Cow::Owned(topic.name().to_string());
                topics.push(OngoingTopicReassignment {
                    name,
                    partitions,
                    ..OngoingTopicReassignment::default()
                });
            }
        };
        match &request.topics {
            None => {
                let moving: Vec<_> = self
                    .image
                    .topics()
                    .partitions_in(PartitionCondition::Reassigning)
                    .collect();
                for of_topic in moving.chunk_by(|a, b| a.0.id() == b.0.id()) {
                    add(
                        of_topic[0].0,
                        of_topic.iter().map(|(_, index, _)| *index).collect(),
                    );
                }
            }
            Some(requested) => {
                for one in requested {
                    if let Some(topic) = self.image.topics().by_name(&one.name) {
                        add(topic, one.partition_indexes.iter().copied().collect());
                    }
                }
            }
        }
        let error_message = None;
        ControllerResult::response_only(ListPartitionReassignmentsResponse {
            topics,
            error_message,
            ..Default::default()
        })
    }
}

/// Checks a reassignment against the topic policy if it changes the partition's replication factor.
fn check_policy(
    policy: &ActiveTopicPolicy,
    topic: Option<&TopicImage>,
    requested: &ReassignablePartition,
) -> Result<(), ApiError> {
    let (Some(topic), Some(target)) = (topic, &requested.replicas) else {
        return Ok(());
    };
    match topic.partition(requested.partition_index) {
        Some(partition) if target_replication_factor(partition) != target.len() => policy
            .enforce(topic.name(), |policy| {
                policy.check_replication_factor(target.len())
            }),
        _ => Ok(()),
    }
}

/// Returns the replica count that a partition has once its ongoing reassignment, if any, is complete.
pub(crate) fn target_replication_factor(partition: &PartitionRegistration) -> usize {
    partition
        .replicas
        .iter()
        .filter(|node| !partition.removing.contains(node))
        .count()
}

/// Returns the replicas from before the ongoing reassignment.
fn original_replicas(partition: &PartitionRegistration) -> Vec<NodeId> {
    partition
        .replicas
        .iter()
        .copied()
        .filter(|node| !partition.adding.contains(node))
        .collect()
}

/// Builds the change that cancels a reassignment and restores the previous replicas.
fn cancel_reassignment(
    partition: &PartitionRegistration,
    can_lead: impl Fn(NodeId) -> bool,
) -> Result<PartitionChangeSpec, ApiError> {
    if partition.adding.is_empty() && partition.removing.is_empty() {
        return Err(ApiError::new(
            ErrorCode::NoReassignmentInProgress,
            "No partition reassignment is in progress.",
        ));
    }
    let all_replicas: Vec<(NodeId, Uuid)> = original_replicas(partition)
        .into_iter()
        .map(|node| (node, partition.directory_of(node)))
        .collect();
    let is_left = |node: &NodeId| all_replicas.iter().any(|(left, _)| left == node);
    let isr: Vec<NodeId> = partition.isr.iter().copied().filter(is_left).collect();
    // An offline replica stays in the ISR until the sweep reaches this partition.
    let has_online = |nodes: &[NodeId]| nodes.iter().any(|node| can_lead(*node));
    if isr.is_empty() || (has_online(&partition.isr) && !has_online(&isr)) {
        let reason = "cannot cancel the reassignment: none of the original replicas is in sync";
        return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, reason));
    }
    let replicas = Some(ReassignmentReplicas {
        all_replicas,
        adding: Vec::new(),
        removing: Vec::new(),
    });
    Ok(PartitionChangeSpec {
        isr: Some(isr),
        replicas,
        ..PartitionChangeSpec::default()
    })
}
