//! Validates StreamsGroupHeartbeat requests. All checks run before any state changes.

use super::group::STATIC_LEAVE_EPOCH;
use super::tasks::{Task, Tasks, collect_tasks};
use super::topology::{self, ConfiguredTopology};
use super::{Member, StreamsGroup, StreamsRuntimeState};
use crate::groups::Group;
use crate::membership::{
    self, JOIN_EPOCH, UNCHANGED_TIMEOUT_MS, check_instance, check_same_instance,
    invalid_request_error, is_blank, unknown_member, unreleased_instance_error,
};
use crate::record::RECORD_BYTES_MAX;
use crate::text::{owned_cow, owned_cows};
use metadata::MetadataImage;
use protocol::messages::streams_group_heartbeat_request::StreamsGroupHeartbeatRequest;
use protocol::messages::streams_group_topology_value::StreamsGroupTopologyValue;
use protocol::messages::{streams_group_heartbeat_request as m, streams_group_topology_value as v};
use protocol::wire::Encode;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{ApiError, ErrorCode};

/// The result of a successful heartbeat validation.
#[derive(Debug)]
pub(super) struct ValidatedHeartbeat {
    /// The ID of the static member being replaced, if any.
    pub(super) replaced_id: Option<String>,
    /// The topology that the member sent, if it is to become the group's topology.
    pub(super) topology: Option<StreamsGroupTopologyValue<'static>>,
    /// The group's topology, resolved against the existing topics.
    pub(super) configured_topology: Arc<ConfiguredTopology>,
    /// The epoch of the member's topology, if the request includes one.
    pub(super) topology_epoch: Option<i32>,
}

/// Validates the request fields, independent of the group's state.
pub(super) fn validate_request_fields(
    request: &StreamsGroupHeartbeatRequest<'_>,
) -> Result<(), ApiError> {
    if let Some(topology) = &request.topology
        && topology
            .subtopologies
            .iter()
            .any(|sub| !sub.source_topic_regex.is_empty())
    {
        return Err(invalid_request_error(
            "Regular expressions for source topics are not supported yet.",
        ));
    }

    if request.member_id.trim().is_empty() {
        return Err(invalid_request_error("MemberId can't be empty."));
    }
    if request.group_id.trim().is_empty() {
        return Err(invalid_request_error("GroupId can't be empty."));
    }
    if is_blank(request.instance_id.as_deref()) {
        return Err(invalid_request_error("InstanceId can't be empty."));
    }
    if is_blank(request.rack_id.as_deref()) {
        return Err(invalid_request_error("RackId can't be empty."));
    }

    validate_fields_for_epoch(request)?;

    let has_active = request.active_tasks.is_some();
    let has_all_or_no_task_lists = request.standby_tasks.is_some() == has_active
        && request.warmup_tasks.is_some() == has_active;
    if !has_all_or_no_task_lists {
        return Err(invalid_request_error(
            "If one task-type is non-null, all must be non-null.",
        ));
    }

    Ok(())
}

/// Validates the member epoch, and the fields that it requires or forbids.
fn validate_fields_for_epoch(request: &StreamsGroupHeartbeatRequest<'_>) -> Result<(), ApiError> {
    let epoch = request.member_epoch;
    if epoch == JOIN_EPOCH {
        return validate_join_fields(request);
    }

    if epoch == STATIC_LEAVE_EPOCH && request.instance_id.is_none() {
        return Err(invalid_request_error("InstanceId can't be null."));
    }
    if epoch < STATIC_LEAVE_EPOCH {
        return Err(invalid_request_error(format!(
            "MemberEpoch is {epoch}, but must be greater than or equal to -2."
        )));
    }
    if request.topology.is_some() {
        return Err(invalid_request_error(
            "Topology can only be provided when (re-)joining.",
        ));
    }
    Ok(())
}

/// Validates the fields that a member must send when it joins or rejoins.
fn validate_join_fields(request: &StreamsGroupHeartbeatRequest<'_>) -> Result<(), ApiError> {
    if request.rebalance_timeout_ms == UNCHANGED_TIMEOUT_MS {
        return Err(invalid_request_error(
            "RebalanceTimeoutMs must be provided in first request.",
        ));
    }

    let task_lists = [
        ("ActiveTasks", &request.active_tasks),
        ("StandbyTasks", &request.standby_tasks),
        ("WarmupTasks", &request.warmup_tasks),
    ];
    for (name, tasks) in task_lists {
        let is_empty_list = tasks.as_ref().is_some_and(Vec::is_empty);
        if !is_empty_list {
            return Err(invalid_request_error(format!(
                "{name} must be empty when (re-)joining."
            )));
        }
    }

    let Some(topology) = &request.topology else {
        return Err(invalid_request_error(
            "Topology must be non-null when (re-)joining.",
        ));
    };
    if topology.epoch < 0 {
        return Err(invalid_request_error(
            "The topology epoch must not be negative.",
        ));
    }

    Ok(())
}

/// Returns the tasks that the member reports as owned.
pub(super) fn reported_owned_tasks(request: &StreamsGroupHeartbeatRequest<'_>) -> Option<Tasks> {
    Some(Tasks {
        active: from_task_ids(request.active_tasks.as_ref()?),
        standby: from_task_ids(request.standby_tasks.as_ref()?),
        warmup: from_task_ids(request.warmup_tasks.as_ref()?),
    })
}

fn from_task_ids(listed: &[m::TaskIds<'_>]) -> BTreeSet<Task> {
    collect_tasks(
        listed
            .iter()
            .map(|ids| (&*ids.subtopology_id, &*ids.partitions)),
    )
}

/// Converts a topology to its record format. Subtopologies and configs are sorted so that equivalent topologies compare
/// equal.
fn to_topology_value(topology: &m::Topology<'_>) -> StreamsGroupTopologyValue<'static> {
    let mut subtopologies: Vec<_> = topology
        .subtopologies
        .iter()
        .map(to_subtopology_value)
        .collect();
    subtopologies.sort_by(|a, b| a.subtopology_id.cmp(&b.subtopology_id));

    StreamsGroupTopologyValue {
        epoch: topology.epoch,
        subtopologies,
        ..StreamsGroupTopologyValue::default()
    }
}

fn to_subtopology_value(sub: &m::Subtopology<'_>) -> v::Subtopology<'static> {
    let copartition_groups = sub
        .copartition_groups
        .iter()
        .map(|group| v::CopartitionGroup {
            source_topics: group.source_topics.clone(),
            source_topic_regex: group.source_topic_regex.clone(),
            repartition_source_topics: group.repartition_source_topics.clone(),
            ..v::CopartitionGroup::default()
        });

    v::Subtopology {
        subtopology_id: owned_cow(&sub.subtopology_id),
        source_topics: owned_cows(&sub.source_topics),
        state_changelog_topics: sub
            .state_changelog_topics
            .iter()
            .map(to_topic_value)
            .collect(),
        repartition_sink_topics: owned_cows(&sub.repartition_sink_topics),
        repartition_source_topics: sub
            .repartition_source_topics
            .iter()
            .map(to_topic_value)
            .collect(),
        copartition_groups: copartition_groups.collect(),
        ..v::Subtopology::default()
    }
}

fn to_topic_value(topic: &m::TopicInfo<'_>) -> v::TopicInfo<'static> {
    let configs = topic.topic_configs.iter().map(|config| v::TopicConfig {
        key: owned_cow(&config.key),
        value: owned_cow(&config.value),
        ..v::TopicConfig::default()
    });
    let mut topic_configs: Vec<v::TopicConfig<'static>> = configs.collect();
    topic_configs.sort_by(|a, b| a.key.cmp(&b.key));

    v::TopicInfo {
        name: owned_cow(&topic.name),
        partitions: topic.partitions,
        replication_factor: topic.replication_factor,
        topic_configs,
        ..v::TopicInfo::default()
    }
}

/// Validates a heartbeat against the group's state, and determines which static member it replaces, if any.
pub(super) fn validate_membership(
    group: &StreamsGroup,
    runtime: &StreamsRuntimeState,
    id: &str,
    request: &StreamsGroupHeartbeatRequest<'_>,
    size_max: usize,
    image: &MetadataImage,
) -> Result<ValidatedHeartbeat, ApiError> {
    let member_id = &*request.member_id;
    let owned = reported_owned_tasks(request);
    let replaced_id = validate_sender(group, id, request, owned.as_ref())?;

    let grows_group = replaced_id.is_none() && !group.members().contains_key(member_id);
    if grows_group && group.members().len() >= size_max {
        let reason =
            format!("The streams group has reached its maximum capacity of {size_max} members.");
        return Err(ApiError::new(ErrorCode::GroupMaxSizeReached, reason));
    }

    let topology_epoch = request.topology.as_ref().map(|requested| requested.epoch);
    let topology = match &request.topology {
        Some(requested) => topology_to_adopt(group, to_topology_value(requested))?,
        None => None,
    };
    let configured_topology = match (&topology, &group.topology) {
        (Some(new), _) => Arc::new(topology::configure_topology(new, image)?),
        (None, Some(current)) => runtime.configured_topology(current, image)?,
        // A group has members but no topology only if its log is corrupt. UNKNOWN_MEMBER_ID makes the member rejoin and
        // send its topology.
        (None, None) => return Err(unknown_member(id, member_id)),
    };

    if let Some(owned) = &owned {
        check_owned(&configured_topology, owned)?;
    }

    Ok(ValidatedHeartbeat {
        replaced_id,
        topology,
        configured_topology,
        topology_epoch,
    })
}

/// Validates the sender's member ID, instance ID and epoch. Returns the ID of the static member that it replaces.
fn validate_sender(
    group: &StreamsGroup,
    id: &str,
    request: &StreamsGroupHeartbeatRequest<'_>,
    owned: Option<&Tasks>,
) -> Result<Option<String>, ApiError> {
    let member_id = &*request.member_id;
    let is_joining = request.member_epoch == JOIN_EPOCH;

    if is_joining && let Some(member) = group.members().get(member_id) {
        let held = member.metadata.instance_id.as_deref();
        check_same_instance(member_id, held, request.instance_id.as_deref())?;
    }

    let member = match request.instance_id.as_deref() {
        Some(instance) if is_joining => return validate_static_join(group, member_id, instance),
        Some(instance) => check_static_member(group, member_id, instance)?,
        None if is_joining => return Ok(None),
        None => group
            .members()
            .get(member_id)
            .ok_or_else(|| unknown_member(id, member_id))?,
    };

    check_epoch(member, request.member_epoch, owned)?;
    Ok(None)
}

/// Returns the member's topology if the group should adopt it. The group adopts a topology only if it has none yet or
/// has no members.
///
/// A member with an older topology epoch is admitted and told that its topology is stale.
///
/// # Errors
///
/// Returns INVALID_REQUEST if the topology is not stale and differs from the one that the current members run.
fn topology_to_adopt(
    group: &StreamsGroup,
    requested: StreamsGroupTopologyValue<'static>,
) -> Result<Option<StreamsGroupTopologyValue<'static>>, ApiError> {
    if let Some(current) = &group.topology {
        if is_same_topology(current, &requested) {
            return Ok(None);
        }
        if !group.is_empty() {
            let is_stale = requested.epoch < current.epoch;
            if is_stale {
                return Ok(None);
            }
            return Err(invalid_request_error(
                "Topology updates are not supported yet.",
            ));
        }
    }

    topology::validate_topology(&requested)?;
    let fits_in_record = requested
        .encoded_len(0)
        .is_ok_and(|bytes| bytes <= RECORD_BYTES_MAX);
    if !fits_in_record {
        let reason =
            format!("the topology exceeds the record size limit of {RECORD_BYTES_MAX} bytes");
        return Err(ApiError::new(ErrorCode::StreamsInvalidTopology, reason));
    }

    Ok(Some(requested))
}

/// Compares two topologies, except for the order within and among their copartition groups. That order depends on how
/// a client happens to list the topics of a join.
fn is_same_topology(
    first: &StreamsGroupTopologyValue<'static>,
    second: &StreamsGroupTopologyValue<'static>,
) -> bool {
    first == second || sort_copartitions(first.clone()) == sort_copartitions(second.clone())
}

fn sort_copartitions(
    mut topology: StreamsGroupTopologyValue<'static>,
) -> StreamsGroupTopologyValue<'static> {
    for sub in &mut topology.subtopologies {
        for group in &mut sub.copartition_groups {
            group.source_topics.sort_unstable();
            group.repartition_source_topics.sort_unstable();
        }
        sub.copartition_groups.sort_by_cached_key(|group| {
            (
                group.source_topics.clone(),
                group.repartition_source_topics.clone(),
            )
        });
    }

    topology
}

/// Checks that a member's owned tasks belong to the topology. Skipped until the topology is ready.
fn check_owned(configured: &ConfiguredTopology, owned: &Tasks) -> Result<(), ApiError> {
    if configured.problem.is_some() {
        return Ok(());
    }

    let tasks = owned
        .active
        .iter()
        .chain(&owned.standby)
        .chain(&owned.warmup);
    for (subtopology_id, partition) in tasks {
        let Some(subtopology) = configured.subtopologies.get(subtopology_id) else {
            return Err(invalid_request_error(format!(
                "Subtopology {subtopology_id} does not exist in the topology."
            )));
        };
        if !(0..subtopology.tasks).contains(partition) {
            return Err(invalid_request_error(format!(
                "Task {partition} for subtopology {subtopology_id} is invalid. Number of tasks for this \
                 subtopology: {}",
                subtopology.tasks
            )));
        }
    }

    Ok(())
}

/// Returns the error for a group that does not exist or is not a streams group.
pub(super) fn not_found_error(group: Option<&Group>, id: &str) -> ApiError {
    let reason = match group {
        Some(_) => format!("Group {id} is not a streams group."),
        None => format!("Group {id} not found."),
    };
    ApiError::new(ErrorCode::GroupIdNotFound, reason)
}

/// Validates the join of a static member. Returns the ID of the member that it replaces, if a member with the same
/// instance ID has left temporarily.
fn validate_static_join(
    group: &StreamsGroup,
    member_id: &str,
    instance: &str,
) -> Result<Option<String>, ApiError> {
    let Some((holder_id, member)) = group.static_member(instance) else {
        return Ok(None);
    };

    // The same member is joining again because the response to its first heartbeat was lost, so it replaces no one.
    if holder_id == member_id {
        return Ok(None);
    }
    if member.epoch != STATIC_LEAVE_EPOCH {
        return Err(unreleased_instance_error(member_id, instance, holder_id));
    }

    Ok(Some(holder_id.to_owned()))
}

/// Returns the member with this instance ID, checking that it has the given member ID.
pub(super) fn check_static_member<'a>(
    group: &'a StreamsGroup,
    member_id: &str,
    instance: &str,
) -> Result<&'a Member, ApiError> {
    check_instance(group.static_member(instance), member_id, instance)
}

fn check_epoch(member: &Member, epoch: i32, owned: Option<&Tasks>) -> Result<(), ApiError> {
    let owns_only_assigned = || owned.is_some_and(|owned| member.assigned.contains_all(owned));
    membership::check_epoch(
        "streams",
        epoch,
        member.epoch,
        member.previous_epoch,
        owns_only_assigned,
    )
}
