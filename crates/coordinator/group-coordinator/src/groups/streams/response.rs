//! Builds the StreamsGroupHeartbeat response.

use super::tasks::{Task, group_by_subtopology};
use super::topology::ConfiguredTopology;
use super::{Member, OperationContext, StreamsGroup, StreamsHeartbeatResult, StreamsRuntimeState};
use crate::groups::RequestContext;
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

/// Builds the heartbeat response. It contains the member's epoch and one status entry for each problem that prevents
/// the application from running. The member's tasks are included only if `send_assignment` is true.
pub(super) fn build_heartbeat_response(
    group: &StreamsGroup,
    runtime: &mut StreamsRuntimeState,
    operation: &OperationContext<'_>,
    cx: RequestContext<'_>,
    request: &StreamsGroupHeartbeatRequest<'_>,
    delay: Option<&'static str>,
    send_assignment: bool,
) -> StreamsHeartbeatResult {
    let member = &group.members()[&*request.member_id];
    let mut response = StreamsGroupHeartbeatResponse {
        member_id: Cow::Owned(request.member_id.to_string()),
        member_epoch: member.epoch,
        heartbeat_interval_ms: operation.config.heartbeat_interval_ms,
        task_offset_interval_ms: TASK_OFFSET_INTERVAL_MS,
        acceptable_recovery_lag: -1,
        status: Some(collect_statuses(
            group, runtime, operation, cx, member, delay,
        )),
        active_tasks: None,
        standby_tasks: None,
        warmup_tasks: None,
        topology_description_required: false,
        endpoint_information_epoch: runtime.endpoint_epoch,
        partitions_by_user_endpoint: None,
        ..StreamsGroupHeartbeatResponse::default()
    };

    if cx.version >= DESCRIPTION_MIN_VERSION {
        response.acceptable_recovery_lag = ACCEPTABLE_RECOVERY_LAG;
        response.topology_description_required = should_request_description(runtime, operation);
    }
    if send_assignment {
        response.active_tasks = Some(to_task_ids(&member.assigned.active));
        response.standby_tasks = Some(to_task_ids(&member.assigned.standby));
        response.warmup_tasks = Some(to_task_ids(&member.assigned.warmup));
    }
    if request.endpoint_information_epoch != runtime.endpoint_epoch {
        response.partitions_by_user_endpoint = Some(partitions_by_endpoint(group, runtime));
    }

    let topics_to_create = match &runtime.configured_topology {
        Some(configured) => configured.topics_to_create.clone(),
        None => Vec::new(),
    };
    StreamsHeartbeatResult {
        response,
        topics_to_create,
    }
}

fn to_task_ids(tasks: &BTreeSet<Task>) -> Vec<TaskIds<'static>> {
    group_by_subtopology(tasks, |subtopology_id, partitions| TaskIds {
        subtopology_id,
        partitions,
        ..TaskIds::default()
    })
}

/// Returns whether to request the topology description from this member. Only one member is asked at a time.
fn should_request_description(
    runtime: &mut StreamsRuntimeState,
    operation: &OperationContext<'_>,
) -> bool {
    let is_awaiting_description = runtime
        .description_deadline
        .is_some_and(|deadline| operation.now.monotonic < deadline);
    if runtime.description.is_some() || is_awaiting_description {
        return false;
    }

    runtime.description_deadline = Some(operation.deadline_in_ms(DESCRIPTION_TIMEOUT_MS));
    true
}

/// Returns one status for each problem that the member should know about.
fn collect_statuses(
    group: &StreamsGroup,
    runtime: &StreamsRuntimeState,
    operation: &OperationContext<'_>,
    cx: RequestContext<'_>,
    member: &Member,
    delay: Option<&'static str>,
) -> Vec<Status<'static>> {
    let mut statuses = Vec::new();

    let member_epoch = member.metadata.topology_epoch;
    let group_epoch = group.topology_epoch();
    if member_epoch < group_epoch {
        let reason = format!(
            "The member's topology epoch {member_epoch} is behind the group's topology epoch {group_epoch}."
        );
        statuses.push(status(STATUS_STALE_TOPOLOGY, reason));
    }

    if let Some(reason) = delay {
        statuses.push(status(STATUS_ASSIGNMENT_DELAYED, reason));
    }

    if let Some(configured) = &runtime.configured_topology
        && let Some(problem) = &configured.problem
    {
        let (code, text) = problem.status();
        statuses.push(status(code, text.to_owned()));
    }

    if let Some(requester) = &runtime.shutdown_requested_by {
        let reason = format!(
            "Streams group member {requester} encountered a fatal error and requested a shutdown for the entire \
             application."
        );
        statuses.push(status(SHUTDOWN_APPLICATION, reason));
    }

    let missing = missing_client_tags(member, &operation.config.rack_tags);
    // Older clients do not know the MISSING_CLIENT_TAGS status code.
    if !missing.is_empty() && cx.version >= DESCRIPTION_MIN_VERSION {
        let reason = format!(
            "Missing required client tags for rack-aware standby assignment: [{}]. Configure them via 'client.tag.<tagKey>' in your Streams config.",
            missing.join(", ")
        );
        statuses.push(status(STATUS_MISSING_CLIENT_TAGS, reason));
    }

    statuses
}

fn status(status_code: i8, detail: impl Into<Cow<'static, str>>) -> Status<'static> {
    Status {
        status_code,
        status_detail: detail.into(),
        ..Status::default()
    }
}

/// Returns the keys in `required` for which the member has no client tag.
fn missing_client_tags<'a>(member: &Member, required: &'a [String]) -> Vec<&'a str> {
    let tags = &member.metadata.client_tags;
    let mut missing: Vec<&str> = required.iter().map(String::as_str).collect();
    missing.retain(|key| tags.iter().all(|tag| tag.key != *key));
    missing
}

/// Returns the partitions served by each member's endpoint, for interactive queries.
fn partitions_by_endpoint(
    group: &StreamsGroup,
    runtime: &StreamsRuntimeState,
) -> Vec<EndpointToPartitions<'static>> {
    let configured = runtime.configured_topology.as_deref();

    let mut endpoints = Vec::new();
    for member in group.members().values() {
        let Some(endpoint) = &member.metadata.user_endpoint else {
            continue;
        };

        let passive_tasks: BTreeSet<Task> = member
            .assigned
            .standby
            .union(&member.assigned.warmup)
            .cloned()
            .collect();
        endpoints.push(EndpointToPartitions {
            user_endpoint: Endpoint {
                host: Cow::Owned(endpoint.host.to_string()),
                port: endpoint.port,
                ..Endpoint::default()
            },
            active_partitions: input_partitions(configured, &member.assigned.active),
            standby_partitions: input_partitions(configured, &passive_tasks),
            ..EndpointToPartitions::default()
        });
    }

    endpoints
}

/// Returns the partitions that the tasks consume. Task N consumes partition N of each input topic that has one.
fn input_partitions(
    configured: Option<&ConfiguredTopology>,
    tasks: &BTreeSet<Task>,
) -> Vec<TopicPartition<'static>> {
    let Some(configured) = configured else {
        return Vec::new();
    };

    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for (subtopology_id, partition) in tasks {
        let Some(subtopology) = configured.subtopologies.get(subtopology_id) else {
            continue;
        };
        for (topic, count) in &subtopology.input_topics {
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
