//! Handles StreamsGroupDescribe (KIP-1071) and application-supplied topology descriptions (KIP-1331).

use super::runtime_state::MemberSession;
use super::tasks::{Task, group_by_subtopology};
use super::validate::not_found_error;
use super::{Member, StreamsGroup, StreamsRuntimeState, Tasks};
use crate::groups::{Group, GroupShardState, Reply, RequestContext};
use crate::membership::unknown_member;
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
        let mut seen = BTreeSet::new();
        let ids = ids
            .iter()
            .filter(|id| !self.groups.contains_key(**id) || seen.insert(**id));
        let described = ids.map(|id| match self.groups.get(*id) {
            Some(Group::Streams(group, live)) => {
                let mut described =
                    group.to_described_group(id, live, options.topology_description);
                if options.include_rebalance_history {
                    described.unknown_tags = UnknownTags::single(
                        REBALANCE_HISTORY_TAG,
                        self.rebalance_history.rebalances_json(id),
                    );
                }
                described
            }
            found => {
                let error = not_found_error(found, id);
                m::DescribedGroup {
                    group_id: owned_cow(id),
                    error_code: error.code.code(),
                    error_message: Some(error.message),
                    ..m::DescribedGroup::default()
                }
            }
        });
        let described = described.collect();
        effects.reply(cx.request_id, Ok(Reply::StreamsDescribe(described)));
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

    fn store_description(
        &mut self,
        request: &update::StreamsGroupTopologyDescriptionUpdateRequest<'_>,
    ) -> Result<(), ApiError> {
        let id = &*request.group_id;
        let Some(Group::Streams(group, live)) = self.groups.get_mut(id) else {
            return Err(not_found_error(self.groups.get(id), id));
        };
        if !group.members.contains_key(&*request.member_id) {
            return Err(unknown_member(id, &request.member_id));
        }
        let (known, request_epoch) = (
            group.topology.as_ref().map_or(0, |topology| topology.epoch),
            request.topology_epoch,
        );
        if known != request_epoch {
            let reason = format!(
                "the description's topology epoch {request_epoch} does not match the group's topology epoch {known}"
            );
            return Err(ApiError::new(
                ErrorCode::StreamsInvalidTopologyEpoch,
                reason,
            ));
        }
        if request
            .topology_description
            .encoded_len(0)
            .is_ok_and(|bytes| bytes <= DESCRIPTION_BYTES_MAX)
        {
            live.description = Some((
                request_epoch,
                Arc::new(request.topology_description.clone().into_owned()),
            ));
            return Ok(());
        }
        let reason = format!(
            "the description exceeds {DESCRIPTION_BYTES_MAX} bytes; the group continues without it"
        );
        Err(ApiError::new(
            ErrorCode::StreamsTopologyDescriptionUpdateFailed,
            reason,
        ))
    }
}

fn owned_cow(text: &str) -> Cow<'static, str> {
    Cow::Owned(text.to_owned())
}

impl StreamsGroup {
    fn to_described_group(
        &self,
        id: &str,
        live: &StreamsRuntimeState,
        with_description: bool,
    ) -> m::DescribedGroup<'static> {
        let members = self.members.iter().map(|(id, member)| {
            let nothing = Tasks::default();
            describe_member(
                id,
                member,
                self.target_assignments.get(id).unwrap_or(&nothing),
                live.members.get(id),
            )
        });
        let description = live.description.as_ref().filter(|_| with_description);
        m::DescribedGroup {
            group_id: owned_cow(id),
            group_state: Cow::Borrowed(self.state().name()),
            group_epoch: self.epoch(),
            assignment_epoch: self.target_epoch,
            topology: self
                .topology
                .as_ref()
                .map(|topology| describe_topology(topology, live)),
            members: members.collect(),
            topology_description: description.map(|(_, description)| describe_nodes(description)),
            topology_description_status: match (with_description, &live.description) {
                (false, _) => DESCRIPTION_NOT_REQUESTED,
                (true, None) => DESCRIPTION_NOT_STORED,
                (true, Some(_)) => DESCRIPTION_AVAILABLE,
            },
            assignor_name: Some(Cow::Borrowed("sticky")),
            ..m::DescribedGroup::default()
        }
    }
}

/// Describes the topology, with the partition counts of internal topics once they are known.
fn describe_topology(
    topology: &v::StreamsGroupTopologyValue<'_>,
    live: &StreamsRuntimeState,
) -> m::Topology<'static> {
    let count = |topic: &v::TopicInfo<'_>| {
        let known = live
            .configured_topology
            .as_ref()
            .and_then(|configured| configured.internal.get(&*topic.name));
        known.copied().unwrap_or(topic.partitions)
    };
    let infos = |topics: &[v::TopicInfo<'_>]| {
        let topics = topics.iter().map(|topic| m::TopicInfo {
            name: owned_cow(&topic.name),
            partitions: count(topic),
            replication_factor: topic.replication_factor,
            topic_configs: topic
                .topic_configs
                .iter()
                .map(|config| m::KeyValue {
                    key: owned_cow(&config.key),
                    value: owned_cow(&config.value),
                    ..m::KeyValue::default()
                })
                .collect(),
            ..m::TopicInfo::default()
        });
        topics.collect()
    };
    let names = |names: &[Cow<'_, str>]| names.iter().map(|name| owned_cow(name)).collect();
    let subtopologies = topology.subtopologies.iter().map(|sub| m::Subtopology {
        subtopology_id: owned_cow(&sub.subtopology_id),
        source_topics: names(&sub.source_topics),
        repartition_sink_topics: names(&sub.repartition_sink_topics),
        state_changelog_topics: infos(&sub.state_changelog_topics),
        repartition_source_topics: infos(&sub.repartition_source_topics),
        ..m::Subtopology::default()
    });
    m::Topology {
        epoch: topology.epoch,
        subtopologies: Some(subtopologies.collect()),
        ..m::Topology::default()
    }
}

fn describe_member(
    id: &str,
    member: &Member,
    target: &Tasks,
    session: Option<&MemberSession>,
) -> m::Member<'static> {
    let metadata = &member.metadata;
    let maybe = |text: &Option<Cow<'_, str>>| text.as_deref().map(owned_cow);
    let ids = |tasks: &BTreeSet<Task>| {
        group_by_subtopology(tasks, |subtopology_id, partitions| m::TaskIds {
            subtopology_id,
            partitions,
            ..m::TaskIds::default()
        })
    };
    let assignment = |tasks: &Tasks| m::Assignment {
        active_tasks: ids(&tasks.active),
        standby_tasks: ids(&tasks.standby),
        warmup_tasks: ids(&tasks.warmup),
        ..m::Assignment::default()
    };
    let offsets =
        |select: fn(&MemberSession) -> &BTreeMap<Task, i64>| {
            let offsets = session.map(select).into_iter().flatten().map(
                |((subtopology, partition), offset)| m::TaskOffset {
                    subtopology_id: owned_cow(subtopology),
                    partition: *partition,
                    offset: *offset,
                    ..m::TaskOffset::default()
                },
            );
            offsets.collect()
        };
    m::Member {
        member_id: owned_cow(id),
        member_epoch: member.epoch,
        instance_id: maybe(&metadata.instance_id),
        rack_id: maybe(&metadata.rack_id),
        client_id: owned_cow(&metadata.client_id),
        client_host: owned_cow(&metadata.client_host),
        topology_epoch: metadata.topology_epoch,
        process_id: owned_cow(&metadata.process_id),
        user_endpoint: metadata.user_endpoint.as_ref().map(|endpoint| m::Endpoint {
            host: owned_cow(&endpoint.host),
            port: endpoint.port,
            ..m::Endpoint::default()
        }),
        client_tags: metadata
            .client_tags
            .iter()
            .map(|tag| m::KeyValue {
                key: owned_cow(&tag.key),
                value: owned_cow(&tag.value),
                ..m::KeyValue::default()
            })
            .collect(),
        task_offsets: offsets(|session| &session.offsets),
        task_end_offsets: offsets(|session| &session.end_offsets),
        assignment: assignment(&member.assigned),
        target_assignment: assignment(target),
        ..m::Member::default()
    }
}

fn describe_nodes(
    description: &update::TopologyDescription<'_>,
) -> m::TopologyDescription<'static> {
    let names = |names: &[Cow<'_, str>]| names.iter().map(|name| owned_cow(name)).collect();
    let node = |node: &update::TopologyDescriptionNode<'_>| m::TopologyDescriptionNode {
        name: owned_cow(&node.name),
        node_type: node.node_type,
        source_topics: names(&node.source_topics),
        sink_topic: node.sink_topic.as_deref().map(owned_cow),
        stores: names(&node.stores),
        successors: names(&node.successors),
        ..m::TopologyDescriptionNode::default()
    };
    let subtopologies =
        description
            .subtopologies
            .iter()
            .map(|sub| m::TopologyDescriptionSubtopology {
                subtopology_id: owned_cow(&sub.subtopology_id),
                nodes: sub.nodes.iter().map(node).collect(),
                ..m::TopologyDescriptionSubtopology::default()
            });
    let global_stores =
        description
            .global_stores
            .iter()
            .map(|store| m::TopologyDescriptionGlobalStore {
                source: node(&store.source),
                processor: node(&store.processor),
                ..m::TopologyDescriptionGlobalStore::default()
            });
    m::TopologyDescription {
        subtopologies: subtopologies.collect(),
        global_stores: global_stores.collect(),
        ..m::TopologyDescription::default()
    }
}
