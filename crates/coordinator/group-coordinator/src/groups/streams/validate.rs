//! Validates StreamsGroupHeartbeat requests. All checks run before any state changes.

use super::tasks::{Tasks, collect_tasks};
use super::topology::{self, ConfiguredTopology};
use super::{Member, STATIC_LEAVE_EPOCH, StreamsGroup, StreamsRuntimeState};
use crate::groups::Group;
use crate::membership::{self, check_instance, unknown_member, unreleased_instance_error};
use crate::record::RECORD_BYTES_MAX;
use metadata::MetadataImage;
use protocol::messages::streams_group_heartbeat_request as m;
use protocol::messages::streams_group_heartbeat_request::StreamsGroupHeartbeatRequest;
use protocol::messages::streams_group_topology_value as v;
use protocol::messages::streams_group_topology_value::StreamsGroupTopologyValue;
use protocol::wire::Encode;
use std::borrow::Cow;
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

fn invalid_request_error(reason: impl Into<Cow<'static, str>>) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, reason)
}

/// Validates the request fields, independent of the group's state.
pub(super) fn validate_request_fields(
    request: &StreamsGroupHeartbeatRequest<'_>,
) -> Result<(), ApiError> {
    let is_empty =
        |text: &Option<Cow<'_, str>>| text.as_deref().is_some_and(|text| text.trim().is_empty());
    let task_lists = [
        &request.active_tasks,
        &request.standby_tasks,
        &request.warmup_tasks,
    ];
    let subtopologies = request
        .topology
        .iter()
        .flat_map(|topology| &topology.subtopologies);
    if subtopologies
        .into_iter()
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
    if is_empty(&request.instance_id) {
        return Err(invalid_request_error("InstanceId can't be empty."));
    }
    if is_empty(&request.rack_id) {
        return Err(invalid_request_error("RackId can't be empty."));
    }
    match request.member_epoch {
        0 if request.rebalance_timeout_ms == -1 => {
            return Err(invalid_request_error(
                "RebalanceTimeoutMs must be provided in first request.",
            ));
        }
        0 => {
            let names = ["ActiveTasks", "StandbyTasks", "WarmupTasks"];
            let invalid_field = names
                .iter()
                .zip(task_lists)
                .find(|(_, tasks)| tasks.as_ref().is_none_or(|tasks| !tasks.is_empty()));
            if let Some((name, _)) = invalid_field {
                return Err(invalid_request_error(format!(
                    "{name} must be empty when (re-)joining."
                )));
            }
            if request.topology.is_none() {
                return Err(invalid_request_error(
                    "Topology must be non-null when (re-)joining.",
                ));
            }
        }
        STATIC_LEAVE_EPOCH if request.instance_id.is_none() => {
            return Err(invalid_request_error("InstanceId can't be null."));
        }
        epoch if epoch < STATIC_LEAVE_EPOCH => {
            return Err(invalid_request_error(format!(
                "MemberEpoch is {epoch}, but must be greater than or equal to -2."
            )));
        }
        _ if request.topology.is_some() => {
            return Err(invalid_request_error(
                "Topology can only be provided when (re-)joining.",
            ));
        }
        _ => {}
    }
    if task_lists.iter().any(|tasks| tasks.is_some())
        && task_lists.iter().any(|tasks| tasks.is_none())
    {
        return Err(invalid_request_error(
            "If one task-type is non-null, all must be non-null.",
        ));
    }
    Ok(())
}

/// Returns the tasks that the member reports as owned.
pub(super) fn reported_owned_tasks(request: &StreamsGroupHeartbeatRequest<'_>) -> Option<Tasks> {
    let tasks = |listed: &Option<Vec<m::TaskIds<'_>>>| {
        let listed = listed.as_ref()?;
        Some(collect_tasks(
            listed
                .iter()
                .map(|sub| (&*sub.subtopology_id, &*sub.partitions)),
        ))
    };
    Some(Tasks {
        active: tasks(&request.active_tasks)?,
        standby: tasks(&request.standby_tasks)?,
        warmup: tasks(&request.warmup_tasks)?,
    })
}

/// Converts a topology to its record format. Subtopologies and configs are sorted so that equivalent topologies compare
/// equal.
fn to_topology_value(topology: &m::Topology<'_>) -> StreamsGroupTopologyValue<'static> {
    let owned_text = |text: &str| Cow::Owned(text.to_owned());
    let all = |names: &[Cow<'_, str>]| {
        names
            .iter()
            .map(|name| owned_text(name))
            .collect::<Vec<_>>()
    };
    let infos = |topics: &[m::TopicInfo<'_>]| {
        let topics = topics.iter().map(|topic| {
            let configs = topic.topic_configs.iter().map(|config| v::TopicConfig {
                key: owned_text(&config.key),
                value: owned_text(&config.value),
                ..v::TopicConfig::default()
            });
            let mut topic_configs: Vec<v::TopicConfig<'static>> = configs.collect();
            topic_configs.sort_by(|a, b| a.key.cmp(&b.key));
            v::TopicInfo {
                name: owned_text(&topic.name),
                partitions: topic.partitions,
                replication_factor: topic.replication_factor,
                topic_configs,
                ..v::TopicInfo::default()
            }
        });
        topics.collect::<Vec<_>>()
    };
    let subtopologies = topology.subtopologies.iter().map(|sub| v::Subtopology {
        subtopology_id: owned_text(&sub.subtopology_id),
        source_topics: all(&sub.source_topics),
        state_changelog_topics: infos(&sub.state_changelog_topics),
        repartition_sink_topics: all(&sub.repartition_sink_topics),
        repartition_source_topics: infos(&sub.repartition_source_topics),
        copartition_groups: sub
            .copartition_groups
            .iter()
            .map(|group| v::CopartitionGroup {
                source_topics: group.source_topics.clone(),
                source_topic_regex: group.source_topic_regex.clone(),
                repartition_source_topics: group.repartition_source_topics.clone(),
                ..v::CopartitionGroup::default()
            })
            .collect(),
        ..v::Subtopology::default()
    });
    let mut subtopologies: Vec<v::Subtopology<'static>> = subtopologies.collect();
    subtopologies.sort_by(|a, b| a.subtopology_id.cmp(&b.subtopology_id));
    StreamsGroupTopologyValue {
        epoch: topology.epoch,
        subtopologies,
        ..StreamsGroupTopologyValue::default()
    }
}

/// Validates a heartbeat against the group's state, and determines which static member it replaces, if any.
pub(super) fn validate_membership(
    group: &StreamsGroup,
    live: &StreamsRuntimeState,
    id: &str,
    request: &StreamsGroupHeartbeatRequest<'_>,
    size_max: usize,
    image: &MetadataImage,
) -> Result<ValidatedHeartbeat, ApiError> {
    let (member_id, is_joining, owned) = (
        &*request.member_id,
        request.member_epoch == 0,
        reported_owned_tasks(request),
    );
    let known = group.members().get(member_id);
    let mut replaced_id = None;
    match (request.instance_id.as_deref(), known) {
        (Some(instance), _) if is_joining => {
            replaced_id = validate_static_join(group, member_id, instance)?
        }
        (Some(instance), _) => {
            check_epoch(
                check_static_member(group, member_id, instance)?,
                request.member_epoch,
                owned.as_ref(),
            )?;
        }
        (None, Some(member)) => check_epoch(member, request.member_epoch, owned.as_ref())?,
        (None, None) if is_joining => {}
        (None, None) => return Err(unknown_member(id, member_id)),
    }
    if known.is_none() && replaced_id.is_none() && group.members().len() >= size_max {
        let reason =
            format!("The streams group has reached its maximum capacity of {size_max} members.");
        return Err(ApiError::new(ErrorCode::GroupMaxSizeReached, reason));
    }
    let requested = request.topology.as_ref().map(to_topology_value);
    let topology_epoch = requested.as_ref().map(|requested| requested.epoch);
    let topology = requested.map_or(Ok(None), |requested| topology_to_adopt(group, requested))?;
    let configured_topology = match (&topology, &group.topology) {
        (Some(new), _) => Arc::new(topology::configure_topology(new, image)?),
        (None, Some(known)) => live.configured_topology(known, image)?,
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
    match &group.topology {
        Some(known) if *known == requested => Ok(None),
        Some(known) if !group.is_empty() && requested.epoch < known.epoch => Ok(None),
        Some(_) if !group.is_empty() => Err(invalid_request_error(
            "Topology updates are not supported yet.",
        )),
        Some(_) | None => {
            topology::validate_topology(&requested)?;
            if requested
                .encoded_len(0)
                .is_ok_and(|bytes| bytes <= RECORD_BYTES_MAX)
            {
                return Ok(Some(requested));
            }
            let reason =
                format!("the topology exceeds the record size limit of {RECORD_BYTES_MAX} bytes");
            Err(ApiError::new(ErrorCode::StreamsInvalidTopology, reason))
        }
    }
}

/// Checks that a member's owned tasks belong to the topology. Skipped until the topology is ready.
fn check_owned(configured: &ConfiguredTopology, owned: &Tasks) -> Result<(), ApiError> {
    if configured.problem.is_some() {
        return Ok(());
    }
    for (subtopology, partition) in owned
        .active
        .iter()
        .chain(&owned.standby)
        .chain(&owned.warmup)
    {
        let known = configured.subtopologies.get(subtopology);
        let known = known.ok_or_else(|| {
            invalid_request_error(format!(
                "Subtopology {subtopology} does not exist in the topology."
            ))
        })?;
        if !(0..known.tasks).contains(partition) {
            return Err(invalid_request_error(format!(
                "Task {partition} for subtopology {subtopology} is invalid. Number of tasks for this subtopology: {}",
                known.tasks
            )));
        }
    }
    Ok(())
}

/// Returns the error for a group that does not exist or is not a streams group.
pub(super) fn not_found_error(found: Option<&Group>, id: &str) -> ApiError {
    let reason = match found {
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
    let Some((known, member)) = group.static_member(instance) else {
        return Ok(None);
    };
    // The same member is joining again because the response to its first heartbeat was lost, so it replaces no one.
    if known == member_id {
        return Ok(None);
    }
    if member.epoch != STATIC_LEAVE_EPOCH {
        return Err(unreleased_instance_error(member_id, instance, known));
    }
    Ok(Some(known.to_owned()))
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
    let has_only_its = || owned.is_some_and(|owned| member.assigned.contains_all(owned));
    membership::check_epoch(
        "streams",
        epoch,
        member.epoch,
        member.previous_epoch,
        has_only_its,
    )
}
