//! Builds the StreamsGroupHeartbeat response.

use super::tasks::{Task, group_by_subtopology};
use super::topology::ConfiguredTopology;
use super::{Member, OperationContext, StreamsGroup, StreamsRuntimeState};
use crate::groups::RequestContext;
use protocol::messages::create_topics_request::CreatableTopic;
use protocol::messages::streams_group_heartbeat_request::StreamsGroupHeartbeatRequest;
use protocol::messages::streams_group_heartbeat_response::{
    Endpoint, EndpointToPartitions, Status, StreamsGroupHeartbeatResponse, TaskIds, TopicPartition,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// Interval in ms at which members report their changelog offsets.
const TASK_OFFSET_INTERVAL_MS: i32 = 60_000;
/// Maximum changelog lag, in records, at which a state replica counts as caught up.
const ACCEPTABLE_RECOVERY_LAG: i64 = 10_000;
/// First StreamsGroupHeartbeat version whose clients support topology descriptions (KIP-1331) and the
/// MISSING_CLIENT_TAGS status code.
const DESCRIPTION_MIN_VERSION: i16 = 1;
/// Time in ms that a member has to send the topology description before another member is asked.
const DESCRIPTION_TIMEOUT_MS: i32 = 60_000;

/// Status codes of the StreamsGroupHeartbeat response.
const STATUS_STALE_TOPOLOGY: i8 = 0;
const SHUTDOWN_APPLICATION: i8 = 4;
const STATUS_ASSIGNMENT_DELAYED: i8 = 5;
const STATUS_MISSING_CLIENT_TAGS: i8 = 6;

/// A StreamsGroupHeartbeat response, together with the application's internal topics that do not exist yet. The topics
/// are created under the member's principal, because the coordinator has no permissions of its own.
#[derive(Clone, Debug, PartialEq)]
pub struct StreamsHeartbeatResult {
    /// The response.
    pub response: StreamsGroupHeartbeatResponse<'static>,
    /// The topics to create.
    pub topics_to_create: Vec<CreatableTopic<'static>>,
}

/// Builds the heartbeat response. It contains the member's epoch and one status entry for each problem that prevents
/// the application from running. The member's tasks are included only if `send_assignment` is true.
pub(super) fn build_heartbeat_response(
    group: &StreamsGroup,
    live: &mut StreamsRuntimeState,
    step: &OperationContext<'_>,
    cx: RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    delay: Option<&'static str>,
    send_assignment: bool,
) -> StreamsHeartbeatResult {
    let member = &group.members()[&*request.member_id];
    let tasks = |tasks: &BTreeSet<Task>| {
        send_assignment.then(|| {
            group_by_subtopology(tasks, |subtopology_id, partitions| TaskIds {
                subtopology_id,
                partitions,
                ..TaskIds::default()
            })
        })
    };
    let knows_endpoints = request.endpoint_information_epoch == live.endpoint_epoch;
    let response = StreamsGroupHeartbeatResponse {
        member_id: Cow::Owned(request.member_id.to_string()),
        member_epoch: member.epoch,
        heartbeat_interval_ms: step.config.heartbeat_interval_ms,
        task_offset_interval_ms: TASK_OFFSET_INTERVAL_MS,
        acceptable_recovery_lag: if cx.version >= DESCRIPTION_MIN_VERSION {
            ACCEPTABLE_RECOVERY_LAG
        } else {
            -1
        },
        status: Some(collect_statuses(group, live, step, cx, member, delay)),
        active_tasks: tasks(&member.assigned.active),
        standby_tasks: tasks(&member.assigned.standby),
        warmup_tasks: tasks(&member.assigned.warmup),
        topology_description_required: cx.version >= DESCRIPTION_MIN_VERSION
            && should_request_description(live, step),
        endpoint_information_epoch: live.endpoint_epoch,
        partitions_by_user_endpoint: (!knows_endpoints)
            .then(|| partitions_by_endpoint(group, live)),
        ..StreamsGroupHeartbeatResponse::default()
    };
    let topics_to_create = live
        .configured_topology
        .as_ref()
        .map(|configured| configured.topics_to_create.clone())
        .unwrap_or_default();
    StreamsHeartbeatResult {
        response,
        topics_to_create,
    }
}

/// Returns whether to request the topology description from this member. Only one member is asked at a time.
fn should_request_description(live: &mut StreamsRuntimeState, step: &OperationContext<'_>) -> bool {
    if live.description.is_some()
        || live
            .description_deadline
            .is_some_and(|until| step.now.monotonic < until)
    {
        return false;
    }
    live.description_deadline = Some(step.deadline_in_ms(DESCRIPTION_TIMEOUT_MS));
    true
}

fn collect_statuses(
    group: &StreamsGroup,
    live: &StreamsRuntimeState,
    step: &OperationContext<'_>,
    cx: RequestContext<'_>,
    member: &Member,
    delay: Option<&'static str>,
) -> Vec<Status<'static>> {
    let mut all: Vec<(i8, Cow<'static, str>)> = Vec::new();
    let (member_topology_epoch, known) = (
        member.metadata.topology_epoch,
        group.topology.as_ref().map_or(0, |topology| topology.epoch),
    );
    if member_topology_epoch < known {
        let reason = format!(
            "The member's topology epoch {member_topology_epoch} is behind the group's topology epoch {known}."
        );
        all.push((STATUS_STALE_TOPOLOGY, reason.into()));
    }
    all.extend(delay.map(|reason| (STATUS_ASSIGNMENT_DELAYED, reason.into())));
    let problem = live
        .configured_topology
        .as_ref()
        .and_then(|configured| configured.problem.as_ref());
    all.extend(problem.map(|problem| {
        let (code, text) = problem.status();
        (code, text.to_owned().into())
    }));
    if let Some(by) = &live.shutdown_requested_by {
        let reason = format!(
            "Streams group member {by} encountered a fatal error and requested a shutdown for the entire application."
        );
        all.push((SHUTDOWN_APPLICATION, reason.into()));
    }
    let has_tag = |name: &str| {
        member
            .metadata
            .client_tags
            .iter()
            .any(|tag| tag.key == name)
    };
    let missing: Vec<&str> = step
        .config
        .rack_tags
        .iter()
        .map(String::as_str)
        .filter(|name| !has_tag(name))
        .collect();
    if !missing.is_empty() && cx.version >= DESCRIPTION_MIN_VERSION {
        let reason = format!(
            "Missing required client tags for rack-aware standby assignment: [{}]. Configure them via 'client.tag.<tagKey>' in your Streams config.",
            missing.join(", ")
        );
        all.push((STATUS_MISSING_CLIENT_TAGS, reason.into()));
    }
    let status = |(status_code, status_detail)| Status {
        status_code,
        status_detail,
        ..Status::default()
    };
    all.into_iter().map(status).collect()
}

/// Returns the partitions served by each member's endpoint, for interactive queries.
fn partitions_by_endpoint(
    group: &StreamsGroup,
    live: &StreamsRuntimeState,
) -> Vec<EndpointToPartitions<'static>> {
    let configured = live.configured_topology.as_deref();
    let members = group.members().values().filter_map(|member| {
        let endpoint = member.metadata.user_endpoint.as_ref()?;
        let copies: BTreeSet<Task> = member
            .assigned
            .standby
            .union(&member.assigned.warmup)
            .cloned()
            .collect();
        Some(EndpointToPartitions {
            user_endpoint: Endpoint {
                host: Cow::Owned(endpoint.host.to_string()),
                port: endpoint.port,
                ..Endpoint::default()
            },
            active_partitions: input_partitions(configured, &member.assigned.active),
            standby_partitions: input_partitions(configured, &copies),
            ..EndpointToPartitions::default()
        })
    });
    members.collect()
}

/// Returns the partitions that the tasks consume. Task N consumes partition N of each input topic that has one.
fn input_partitions(
    configured: Option<&ConfiguredTopology>,
    tasks: &BTreeSet<Task>,
) -> Vec<TopicPartition<'static>> {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for (subtopology, partition) in tasks {
        let runnable = configured.and_then(|configured| configured.subtopologies.get(subtopology));
        for (topic, count) in runnable.iter().flat_map(|runnable| &runnable.input_topics) {
            if partition < count {
                topics.entry(topic).or_default().push(*partition);
            }
        }
    }
    let listed = topics
        .into_iter()
        .map(|(topic, partitions)| TopicPartition {
            topic: Cow::Owned(topic.to_owned()),
            partitions,
            ..TopicPartition::default()
        });
    listed.collect()
}
