//! Handles StreamsGroupDescribe (KIP-1071) and application-supplied topology descriptions (KIP-1331).

use super::runtime_state::MemberSession;
use super::tasks::{Task, TaskRole, group_by_subtopology};
use super::validate::not_found_error;
use super::{Member, StreamsGroup, StreamsRuntimeState, Tasks};
use crate::groups::{Group, GroupShardState, Reply, RequestContext};
use crate::membership::unknown_member;
use crate::text::{owned_cow, owned_cows};
use coordinator_core::Effects;
use protocol::custom_tagged_fields::REBALANCE_HISTORY_TAG;
use protocol::messages::streams_group_describe_response as m;
use protocol::messages::streams_group_topology_description_update_request as update;
use protocol::messages::streams_group_topology_value as v;
use protocol::wire::{Encode, UnknownTags};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{ApiError, ErrorCode};

/// Maximum size of a topology description in bytes. Descriptions are kept in memory.
const DESCRIPTION_BYTES_MAX: usize = 1 << 18;
/// Topology description status codes.
const DESCRIPTION_NOT_REQUESTED: i8 = 0;
const DESCRIPTION_NOT_STORED: i8 = 1;
const DESCRIPTION_AVAILABLE: i8 = 3;

/// The optional parts that a StreamsGroupDescribe request asks for.
#[derive(Clone, Copy, Debug, Default)]
pub struct DescribeOptions {
    /// Whether to include the application's topology description.
    pub topology_description: bool,
    /// Whether to include recent rebalances, in a Thalweg-specific tagged field.
    pub include_rebalance_history: bool,
}

impl GroupShardState {
    /// Handles a StreamsGroupDescribe request for the groups of this `__consumer_offsets` partition. A group listed
    /// more than once is described only once, to bound the response size.
    pub fn describe_streams(
        &mut self,
        cx: RequestContext<'_>,
        ids: &[&str],
        options: DescribeOptions,
        effects: &mut Effects<GroupShardState>,
    ) {
        let mut described_groups = Vec::new();
        for id in self.ids_to_describe(ids) {
            let described = match self.groups.get(id) {
                Some(Group::Streams(group, runtime)) => {
                    let mut described = group.to_described_group(id, runtime, options);
                    if options.include_rebalance_history {
                        described.unknown_tags = UnknownTags::single(
                            REBALANCE_HISTORY_TAG,
                            self.rebalance_history.rebalances_json(id),
                        );
                    }
                    described
                }
                other => {
                    let error = not_found_error(other, id);
                    m::DescribedGroup {
                        group_id: owned_cow(id),
                        error_code: error.code.code(),
                        error_message: Some(error.message),
                        ..m::DescribedGroup::default()
                    }
                }
            };
            described_groups.push(described);
        }

        effects.reply(cx.request_id, Ok(Reply::StreamsDescribe(described_groups)));
    }

    /// Stores a topology description (KIP-1331) that a member has sent at the coordinator's request.
    ///
    /// # Errors
    ///
    /// The response carries GROUP_ID_NOT_FOUND, UNKNOWN_MEMBER_ID, STREAMS_INVALID_TOPOLOGY_EPOCH if the topology epoch
    /// differs from the group's, or STREAMS_TOPOLOGY_DESCRIPTION_UPDATE_FAILED if the description is too large.
    pub fn update_topology_description(
        &mut self,
        cx: RequestContext<'_>,
        request: &update::StreamsGroupTopologyDescriptionUpdateRequest<'_>,
        effects: &mut Effects<GroupShardState>,
    ) {
        let updated = self.store_description(request);
        effects.reply(cx.request_id, updated.map(|()| Reply::Done));
    }

    /// Keeps a member's topology description in memory, if it has the group's topology epoch and is small enough.
    fn store_description(
        &mut self,
        request: &update::StreamsGroupTopologyDescriptionUpdateRequest<'_>,
    ) -> Result<(), ApiError> {
        let id = &*request.group_id;
        let Some(Group::Streams(group, runtime)) = self.groups.get_mut(id) else {
            return Err(not_found_error(self.groups.get(id), id));
        };
        if !group.members.contains_key(&*request.member_id) {
            return Err(unknown_member(id, &request.member_id));
        }

        let group_epoch = group.topology_epoch();
        let request_epoch = request.topology_epoch;
        if request_epoch != group_epoch {
            let reason = format!(
                "the description's topology epoch {request_epoch} does not match the group's topology epoch \
                 {group_epoch}"
            );
            return Err(ApiError::new(
                ErrorCode::StreamsInvalidTopologyEpoch,
                reason,
            ));
        }

        let description = &request.topology_description;
        let is_within_limit = description
            .encoded_len(0)
            .is_ok_and(|bytes| bytes <= DESCRIPTION_BYTES_MAX);
        if !is_within_limit {
            let reason = format!(
                "the description exceeds {DESCRIPTION_BYTES_MAX} bytes; the group continues without it"
            );
            return Err(ApiError::new(
                ErrorCode::StreamsTopologyDescriptionUpdateFailed,
                reason,
            ));
        }

        runtime.description = Some((request_epoch, Arc::new(description.clone().into_owned())));
        Ok(())
    }
}

impl StreamsGroup {
    fn to_described_group(
        &self,
        id: &str,
        runtime: &StreamsRuntimeState,
        options: DescribeOptions,
    ) -> m::DescribedGroup<'static> {
        let no_tasks = Tasks::default();
        let members = self.members.iter().map(|(id, member)| {
            let target = self.target_assignments.get(id).unwrap_or(&no_tasks);
            describe_member(id, member, target, runtime.members.get(id))
        });

        let (topology_description, topology_description_status) = match &runtime.description {
            _ if !options.topology_description => (None, DESCRIPTION_NOT_REQUESTED),
            Some((_, description)) => (Some(describe_nodes(description)), DESCRIPTION_AVAILABLE),
            None => (None, DESCRIPTION_NOT_STORED),
        };

        m::DescribedGroup {
            group_id: owned_cow(id),
            group_state: Cow::Borrowed(self.state().name()),
            group_epoch: self.epoch(),
            assignment_epoch: self.target_epoch,
            topology: self
                .topology
                .as_ref()
                .map(|topology| describe_topology(topology, runtime)),
            members: members.collect(),
            topology_description,
            topology_description_status,
            assignor_name: Some(Cow::Borrowed("sticky")),
            ..m::DescribedGroup::default()
        }
    }
}

/// Describes the topology, with the partition counts of internal topics once they are known.
fn describe_topology(
    topology: &v::StreamsGroupTopologyValue<'_>,
    runtime: &StreamsRuntimeState,
) -> m::Topology<'static> {
    let subtopologies = topology.subtopologies.iter().map(|sub| m::Subtopology {
        subtopology_id: owned_cow(&sub.subtopology_id),
        source_topics: owned_cows(&sub.source_topics),
        repartition_sink_topics: owned_cows(&sub.repartition_sink_topics),
        state_changelog_topics: describe_internal_topics(&sub.state_changelog_topics, runtime),
        repartition_source_topics: describe_internal_topics(
            &sub.repartition_source_topics,
            runtime,
        ),
        ..m::Subtopology::default()
    });

    m::Topology {
        epoch: topology.epoch,
        subtopologies: Some(subtopologies.collect()),
        ..m::Topology::default()
    }
}

/// Describes internal topics. A partition count from the resolved topology takes precedence over the declared one.
fn describe_internal_topics(
    topics: &[v::TopicInfo<'_>],
    runtime: &StreamsRuntimeState,
) -> Vec<m::TopicInfo<'static>> {
    let configured = runtime.configured_topology.as_deref();

    let mut described = Vec::with_capacity(topics.len());
    for topic in topics {
        let resolved_count =
            configured.and_then(|configured| configured.internal.get(&*topic.name));
        let configs = topic
            .topic_configs
            .iter()
            .map(|config| key_value(&config.key, &config.value));
        described.push(m::TopicInfo {
            name: owned_cow(&topic.name),
            partitions: resolved_count.copied().unwrap_or(topic.partitions),
            replication_factor: topic.replication_factor,
            topic_configs: configs.collect(),
            ..m::TopicInfo::default()
        });
    }

    described
}

fn key_value(key: &str, value: &str) -> m::KeyValue<'static> {
    m::KeyValue {
        key: owned_cow(key),
        value: owned_cow(value),
        ..m::KeyValue::default()
    }
}

fn describe_member(
    id: &str,
    member: &Member,
    target: &Tasks,
    session: Option<&MemberSession>,
) -> m::Member<'static> {
    let metadata = &member.metadata;
    let user_endpoint = metadata.user_endpoint.as_ref().map(|endpoint| m::Endpoint {
        host: owned_cow(&endpoint.host),
        port: endpoint.port,
        ..m::Endpoint::default()
    });
    let client_tags = metadata
        .client_tags
        .iter()
        .map(|tag| key_value(&tag.key, &tag.value));

    let no_session = MemberSession::default();
    let session = session.unwrap_or(&no_session);

    m::Member {
        member_id: owned_cow(id),
        member_epoch: member.epoch,
        instance_id: metadata.instance_id.as_deref().map(owned_cow),
        rack_id: metadata.rack_id.as_deref().map(owned_cow),
        client_id: owned_cow(&metadata.client_id),
        client_host: owned_cow(&metadata.client_host),
        topology_epoch: metadata.topology_epoch,
        process_id: owned_cow(&metadata.process_id),
        user_endpoint,
        client_tags: client_tags.collect(),
        task_offsets: describe_task_offsets(&session.offsets),
        task_end_offsets: describe_task_offsets(&session.end_offsets),
        assignment: describe_assignment(&held_tasks(member)),
        target_assignment: describe_assignment(target),
        ..m::Member::default()
    }
}

/// Returns the tasks that a member is assigned or has yet to revoke.
fn held_tasks(member: &Member) -> Tasks {
    let mut held = member.assigned.clone();
    for role in TaskRole::ALL {
        let revoking = member.tasks_pending_revocation.in_role(role);
        held.in_role_mut(role).extend(revoking.iter().cloned());
    }
    held
}

fn describe_assignment(tasks: &Tasks) -> m::Assignment<'static> {
    m::Assignment {
        active_tasks: describe_task_ids(&tasks.active),
        standby_tasks: describe_task_ids(&tasks.standby),
        warmup_tasks: describe_task_ids(&tasks.warmup),
        ..m::Assignment::default()
    }
}

fn describe_task_ids(tasks: &BTreeSet<Task>) -> Vec<m::TaskIds<'static>> {
    group_by_subtopology(tasks, |subtopology_id, partitions| m::TaskIds {
        subtopology_id,
        partitions,
        ..m::TaskIds::default()
    })
}

fn describe_task_offsets(offsets: &BTreeMap<Task, i64>) -> Vec<m::TaskOffset<'static>> {
    let offsets = offsets
        .iter()
        .map(|((subtopology, partition), offset)| m::TaskOffset {
            subtopology_id: owned_cow(subtopology),
            partition: *partition,
            offset: *offset,
            ..m::TaskOffset::default()
        });
    offsets.collect()
}

/// Converts the topology description that the application sent to the response format.
fn describe_nodes(
    description: &update::TopologyDescription<'_>,
) -> m::TopologyDescription<'static> {
    let subtopologies =
        description
            .subtopologies
            .iter()
            .map(|sub| m::TopologyDescriptionSubtopology {
                subtopology_id: owned_cow(&sub.subtopology_id),
                nodes: sub.nodes.iter().map(describe_node).collect(),
                ..m::TopologyDescriptionSubtopology::default()
            });

    let global_stores =
        description
            .global_stores
            .iter()
            .map(|store| m::TopologyDescriptionGlobalStore {
                source: describe_node(&store.source),
                processor: describe_node(&store.processor),
                ..m::TopologyDescriptionGlobalStore::default()
            });

    m::TopologyDescription {
        subtopologies: subtopologies.collect(),
        global_stores: global_stores.collect(),
        ..m::TopologyDescription::default()
    }
}

fn describe_node(
    node: &update::TopologyDescriptionNode<'_>,
) -> m::TopologyDescriptionNode<'static> {
    m::TopologyDescriptionNode {
        name: owned_cow(&node.name),
        node_type: node.node_type,
        source_topics: owned_cows(&node.source_topics),
        sink_topic: node.sink_topic.as_deref().map(owned_cow),
        stores: owned_cows(&node.stores),
        successors: owned_cows(&node.successors),
        ..m::TopologyDescriptionNode::default()
    }
}
