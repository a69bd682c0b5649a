//! Partition reassignment (KIP-455): AlterPartitionReassignments and ListPartitionReassignments.

use crate::elections::find_requested_partition;
use crate::partition_change::{PartitionChangeSpec, ReassignmentReplicas};
use crate::topic_policy::ActiveTopicPolicy;
use crate::{Controller, ControllerResult, VersionedRecord, error_fields};
use metadata::{PartitionCondition, PartitionRegistration, TopicImage};
use protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use protocol::messages::alter_partition_reassignments_response::{
    AlterPartitionReassignmentsResponse, ReassignablePartitionResponse, ReassignableTopicResponse,
};
use protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use protocol::messages::list_partition_reassignments_response::{
    ListPartitionReassignmentsResponse, OngoingPartitionReassignment, OngoingTopicReassignment,
};
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::{ApiError, ErrorCode, NodeId, Uuid};

/// Whether a reassignment may change the replication factor of its partition (KIP-860).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplicationFactorChange {
    Allowed,
    Forbidden,
}

impl Controller {
    /// Handles AlterPartitionReassignments, each partition independently.
    #[must_use]
    pub fn alter_reassignments(
        &self,
        request: &AlterPartitionReassignmentsRequest<'_>,
    ) -> ControllerResult<AlterPartitionReassignmentsResponse<'static>> {
        let policy = self.topic_policy();
        let factor_change = if request.allow_replication_factor_change {
            ReplicationFactorChange::Allowed
        } else {
            ReplicationFactorChange::Forbidden
        };

        let mut records = Vec::new();
        let mut responses = Vec::new();
        for topic in &request.topics {
            responses.push(self.reassign_topic(topic, &policy, factor_change, &mut records));
        }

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

    /// Adds the records that reassign the listed partitions of one topic. Returns the result of each partition.
    fn reassign_topic(
        &self,
        requested: &ReassignableTopic<'_>,
        policy: &ActiveTopicPolicy,
        factor_change: ReplicationFactorChange,
        records: &mut Vec<VersionedRecord>,
    ) -> ReassignableTopicResponse<'static> {
        let topic = self.image.topics().by_name(&requested.name);

        let mut partitions = Vec::new();
        for partition in &requested.partitions {
            let outcome = check_policy(policy, topic, partition)
                .and_then(|()| self.reassign_partition(topic, partition, factor_change, records));

            let (error_code, error_message) = error_fields(outcome);
            partitions.push(ReassignablePartitionResponse {
                partition_index: partition.partition_index,
                error_code,
                error_message,
                ..ReassignablePartitionResponse::default()
            });
        }

        ReassignableTopicResponse {
            name: Cow::Owned(requested.name.to_string()),
            partitions,
            ..ReassignableTopicResponse::default()
        }
    }

    /// Adds the record that starts a partition's reassignment, or cancels it if the request has no replicas.
    pub(crate) fn reassign_partition(
        &self,
        topic: Option<&TopicImage>,
        requested: &ReassignablePartition,
        factor_change: ReplicationFactorChange,
        records: &mut Vec<VersionedRecord>,
    ) -> Result<(), ApiError> {
        let index = requested.partition_index;
        let (topic, partition) = find_requested_partition(topic, index)?;

        let spec = match &requested.replicas {
            Some(ids) => {
                let target = self.check_replicas(ids)?;
                if factor_change == ReplicationFactorChange::Forbidden {
                    check_same_factor(partition, &target)?;
                }
                self.start_reassignment(partition, &target)
            }
            None => cancel_reassignment(partition, |node| self.can_lead(partition, node))?,
        };

        if let Some((_, record)) = self.change_partition(topic, partition, spec) {
            records.push(self.partition_record((topic.id(), index), record));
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
    ) -> PartitionChangeSpec {
        let originals = original_replicas(partition);
        let mut adding = target.to_vec();
        adding.retain(|node| !originals.contains(node));

        let may_lead = |node: &NodeId| {
            partition.isr.contains(node)
                || partition.elr.contains(node)
                || partition.last_known_elr.contains(node)
        };
        let mut removing = partition.replicas.clone();
        removing
            .retain(|node| !target.contains(node) && (originals.contains(node) || may_lead(node)));

        let mut all_replicas = Vec::new();
        for node in target.iter().chain(&removing) {
            let mut directory = partition.directory_of(*node);
            if directory.is_open_dir() {
                directory = self.default_directory(*node);
            }
            all_replicas.push((*node, directory));
        }

        PartitionChangeSpec {
            replicas: Some(ReassignmentReplicas {
                all_replicas,
                adding,
                removing,
            }),
            ..PartitionChangeSpec::default()
        }
    }

    /// Handles ListPartitionReassignments: lists all ongoing reassignments, or those of the requested partitions.
    #[must_use]
    pub fn list_reassignments(
        &self,
        request: &ListPartitionReassignmentsRequest<'_>,
    ) -> ControllerResult<ListPartitionReassignmentsResponse<'static>> {
        let candidates = match &request.topics {
            Some(_) => self.listed_partitions(request),
            None => self.reassigning_partitions(),
        };

        let topics = candidates
            .into_iter()
            .filter_map(|(topic, indexes)| ongoing_reassignments(topic, indexes));
        ControllerResult::response_only(ListPartitionReassignmentsResponse {
            topics: topics.collect(),
            error_message: None,
            ..Default::default()
        })
    }

    /// Returns the existing topics that `request` lists, each with the listed partition indexes.
    fn listed_partitions(
        &self,
        request: &ListPartitionReassignmentsRequest<'_>,
    ) -> Vec<(&TopicImage, BTreeSet<i32>)> {
        let mut topics = Vec::new();
        for listed in request.topics.iter().flatten() {
            if let Some(topic) = self.image.topics().by_name(&listed.name) {
                topics.push((topic, listed.partition_indexes.iter().copied().collect()));
            }
        }
        topics
    }

    /// Returns the topics with an ongoing reassignment, each with the indexes of those partitions.
    fn reassigning_partitions(&self) -> Vec<(&TopicImage, BTreeSet<i32>)> {
        let mut topics: Vec<(&TopicImage, BTreeSet<i32>)> = Vec::new();

        // The partitions are sorted by topic.
        for (topic, index, _) in self
            .image
            .topics()
            .partitions_in(PartitionCondition::Reassigning)
        {
            match topics.last_mut() {
                Some((last, indexes)) if last.id() == topic.id() => {
                    indexes.insert(index);
                }
                _ => topics.push((topic, BTreeSet::from([index]))),
            }
        }
        topics
    }
}

/// Describes the reassignments of the partitions of `topic` with these `indexes`. Returns `None` if there is none.
fn ongoing_reassignments(
    topic: &TopicImage,
    indexes: BTreeSet<i32>,
) -> Option<OngoingTopicReassignment<'static>> {
    let mut partitions = Vec::new();
    for partition_index in indexes {
        if let Some(partition) = topic.partition(partition_index)
            && PartitionCondition::Reassigning.applies_to(partition)
        {
            partitions.push(OngoingPartitionReassignment {
                partition_index,
                replicas: broker_ids(&partition.replicas),
                adding_replicas: broker_ids(&partition.adding),
                removing_replicas: broker_ids(&partition.removing),
                ..OngoingPartitionReassignment::default()
            });
        }
    }

    if partitions.is_empty() {
        return None;
    }
    Some(OngoingTopicReassignment {
        name: Cow::Owned(topic.name().to_string()),
        partitions,
        ..OngoingTopicReassignment::default()
    })
}

fn broker_ids(nodes: &[NodeId]) -> Vec<i32> {
    nodes.iter().map(|node| node.0).collect()
}

/// Checks that a reassignment to `target` keeps the replication factor.
fn check_same_factor(partition: &PartitionRegistration, target: &[NodeId]) -> Result<(), ApiError> {
    let factor = target_replication_factor(partition);
    if target.len() == factor {
        return Ok(());
    }

    let reason = format!(
        "the reassignment would change the replication factor from {factor} to {}, which the \
         request does not allow",
        target.len()
    );
    Err(ApiError::new(ErrorCode::InvalidReplicationFactor, reason))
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
    let Some(partition) = topic.partition(requested.partition_index) else {
        return Ok(());
    };
    if target_replication_factor(partition) == target.len() {
        return Ok(());
    }

    policy.enforce(topic.name(), |policy| {
        policy.check_replication_factor(target.len())
    })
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

    let originals = original_replicas(partition);
    let mut isr = partition.isr.clone();
    isr.retain(|node| originals.contains(node));

    // An offline replica stays in the ISR until the sweep reaches this partition.
    let has_online = |nodes: &[NodeId]| nodes.iter().any(|node| can_lead(*node));
    let drops_last_online_member = has_online(&partition.isr) && !has_online(&isr);
    if isr.is_empty() || drops_last_online_member {
        let reason = "cannot cancel the reassignment: none of the original replicas is in sync";
        return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, reason));
    }

    let all_replicas: Vec<(NodeId, Uuid)> = originals
        .into_iter()
        .map(|node| (node, partition.directory_of(node)))
        .collect();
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
