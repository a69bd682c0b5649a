//! Validates StreamsGroupHeartbeat requests. All checks run before any state changes.

use super::tasks::{Tasks, read};
use super::topology::{self, ConfiguredTopology};
use super::{LEAVE_STATIC, Live, Member, StreamsGroup};
use crate::groups::Group;
use crate::membership::{self, check_instance, unknown_member, unreleased_instance};
use crate::record::RECORD_BYTES_MAX;
use metadata::MetadataImage;
use protocol::messages::streams_group_heartbeat_request as m;
use protocol::messages::streams_group_heartbeat_request::StreamsGroupHeartbeatRequest;
use protocol::messages::streams_group_topology_value as v;
use protocol::messages::streams_group_topology_value::StreamsGroupTopologyValue;
use protocol::wire::Encode;
use std::borrow::Cow;
use std::sync::Arc;
use types::{ErrorCode, Refusal};

/// The result of a successful heartbeat validation.
#[derive(Debug)]
pub(super) struct Admitted {
    /// The ID of the static member being replaced, if any.
    pub(super) replaces: Option<String>,
    /// The member's topology, if the group adopts it.
    pub(super) topology: Option<StreamsGroupTopologyValue<'static>>,
    /// The group's topology, resolved against the existing topics.
    pub(super) configured: Arc<ConfiguredTopology>,
    /// The epoch of the member's topology, if the request includes one.
    pub(super) topology_epoch: Option<i32>,
}

fn invalid(why: impl Into<Cow<'static, str>>) -> Refusal {
    Refusal::new(ErrorCode::InvalidRequest, why)
}

/// Validates the request fields, independent of the group's state.
pub(super) fn check(request: &StreamsGroupHeartbeatRequest<'_>) -> Result<(), Refusal> {
    let is_empty = |text: &Option<Cow<'_, str>>| text.as_deref().is_some_and(|text| text.trim().is_empty());
    let said = [&request.active_tasks, &request.standby_tasks, &request.warmup_tasks];
    let subtopologies = request.topology.iter().flat_map(|topology| &topology.subtopologies);
    if subtopologies.into_iter().any(|of| !of.source_topic_regex.is_empty()) {
        return Err(invalid("Regular expressions for source topics are not supported yet."));
    }
    if request.member_id.trim().is_empty() {
        return Err(invalid("MemberId can't be empty."));
    }
    if request.group_id.trim().is_empty() {
        return Err(invalid("GroupId can't be empty."));
    }
    if is_empty(&request.instance_id) {
        return Err(invalid("InstanceId can't be empty."));
    }
    if is_empty(&request.rack_id) {
        return Err(invalid("RackId can't be empty."));
    }
    match request.member_epoch {
        0 if request.rebalance_timeout_ms == -1 => {
            return Err(invalid("RebalanceTimeoutMs must be provided in first request."));
        }
        0 => {
            let names = ["ActiveTasks", "StandbyTasks", "WarmupTasks"];
            let wrong = names.iter().zip(said).find(|(_, tasks)| tasks.as_ref().is_none_or(|tasks| !tasks.is_empty()));
            if let Some((name, _)) = wrong {
                return Err(invalid(format!("{name} must be empty when (re-)joining.")));
            }
            if request.topology.is_none() {
                return Err(invalid("Topology must be non-null when (re-)joining."));
            }
        }
        LEAVE_STATIC if request.instance_id.is_none() => return Err(invalid("InstanceId can't be null.")),
        epoch if epoch < LEAVE_STATIC => {
            return Err(invalid(format!("MemberEpoch is {epoch}, but must be greater than or equal to -2.")));
        }
        _ if request.topology.is_some() => {
            return Err(invalid("Topology can only be provided when (re-)joining."));
        }
        _ => {}
    }
    if said.iter().any(|tasks| tasks.is_some()) && said.iter().any(|tasks| tasks.is_none()) {
        return Err(invalid("If one task-type is non-null, all must be non-null."));
    }
    Ok(())
}

/// Returns the tasks that the member reports as owned.
pub(super) fn owned(request: &StreamsGroupHeartbeatRequest<'_>) -> Option<Tasks> {
    let tasks = |listed: &Option<Vec<m::TaskIds<'_>>>| {
        let listed = listed.as_ref()?;
        Some(read(listed.iter().map(|of| (&*of.subtopology_id, &*of.partitions))))
    };
    Some(Tasks {
        active: tasks(&request.active_tasks)?,
        standby: tasks(&request.standby_tasks)?,
        warmup: tasks(&request.warmup_tasks)?,
    })
}

/// Converts a topology to its record format. Subtopologies and configs are sorted so that equivalent topologies compare
/// equal.
fn kept(topology: &m::Topology<'_>) -> StreamsGroupTopologyValue<'static> {
    let own = |text: &str| Cow::Owned(text.to_owned());
    let all = |names: &[Cow<'_, str>]| names.iter().map(|name| own(name)).collect::<Vec<_>>();
    let infos = |topics: &[m::TopicInfo<'_>]| {
        let topics = topics.iter().map(|topic| {
            let configs = topic.topic_configs.iter().map(|config| v::TopicConfig {
                key: own(&config.key),
                value: own(&config.value),
                ..v::TopicConfig::default()
            });
            let mut topic_configs: Vec<v::TopicConfig<'static>> = configs.collect();
            topic_configs.sort_by(|a, b| a.key.cmp(&b.key));
            v::TopicInfo {
                name: own(&topic.name),
                partitions: topic.partitions,
                replication_factor: topic.replication_factor,
                topic_configs,
                ..v::TopicInfo::default()
            }
        });
        topics.collect::<Vec<_>>()
    };
    let subtopologies = topology.subtopologies.iter().map(|of| v::Subtopology {
        subtopology_id: own(&of.subtopology_id),
        source_topics: all(&of.source_topics),
        state_changelog_topics: infos(&of.state_changelog_topics),
        repartition_sink_topics: all(&of.repartition_sink_topics),
        repartition_source_topics: infos(&of.repartition_source_topics),
        copartition_groups: of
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
    StreamsGroupTopologyValue { epoch: topology.epoch, subtopologies, ..StreamsGroupTopologyValue::default() }
}

/// Validates a heartbeat against the group's state, and determines which static member it replaces, if any.
pub(super) fn admit(
    group: &StreamsGroup,
    live: &Live,
    id: &str,
    request: &StreamsGroupHeartbeatRequest<'_>,
    size_max: usize,
    image: &MetadataImage,
) -> Result<Admitted, Refusal> {
    let (member_id, is_joining, owned) = (&*request.member_id, request.member_epoch == 0, owned(request));
    let known = group.members().get(member_id);
    let mut replaces = None;
    match (request.instance_id.as_deref(), known) {
        (Some(instance), _) if is_joining => replaces = join_static(group, member_id, instance)?,
        (Some(instance), _) => {
            check_epoch(check_static(group, member_id, instance)?, request.member_epoch, owned.as_ref())?;
        }
        (None, Some(member)) => check_epoch(member, request.member_epoch, owned.as_ref())?,
        (None, None) if is_joining => {}
        (None, None) => return Err(unknown_member(id, member_id)),
    }
    if known.is_none() && replaces.is_none() && group.members().len() >= size_max {
        let why = format!("The streams group has reached its maximum capacity of {size_max} members.");
        return Err(Refusal::new(ErrorCode::GroupMaxSizeReached, why));
    }
    let said = request.topology.as_ref().map(kept);
    let topology_epoch = said.as_ref().map(|said| said.epoch);
    let topology = said.map_or(Ok(None), |said| taken_over(group, said))?;
    let configured = match (&topology, &group.topology) {
        (Some(new), _) => Arc::new(topology::configure(new, image)?),
        (None, Some(known)) => live.configured(known, image)?,
        // Only a corrupt log has members without a topology. They rejoin and send one.
        (None, None) => return Err(unknown_member(id, member_id)),
    };
    if let Some(owned) = &owned {
        check_owned(&configured, owned)?;
    }
    Ok(Admitted { replaces, topology, configured, topology_epoch })
}

/// Returns the member's topology if the group should adopt it, because the group has no topology or no members running
/// the old one.
///
/// # Errors
///
/// Returns INVALID_REQUEST if the topology differs from that of the current members. A member with an older topology
/// epoch is admitted and told that its topology is stale.
fn taken_over(
    group: &StreamsGroup,
    said: StreamsGroupTopologyValue<'static>,
) -> Result<Option<StreamsGroupTopologyValue<'static>>, Refusal> {
    match &group.topology {
        Some(known) if *known == said => Ok(None),
        Some(known) if !group.is_empty() && said.epoch < known.epoch => Ok(None),
        Some(_) if !group.is_empty() => Err(invalid("Topology updates are not supported yet.")),
        Some(_) | None => {
            topology::check(&said)?;
            if said.encoded_len(0).is_ok_and(|bytes| bytes <= RECORD_BYTES_MAX) {
                return Ok(Some(said));
            }
            let why = format!("the topology exceeds the record size limit of {RECORD_BYTES_MAX} bytes");
            Err(Refusal::new(ErrorCode::StreamsInvalidTopology, why))
        }
    }
}

/// Checks that a member's owned tasks belong to the topology. Skipped until the topology is ready.
fn check_owned(configured: &ConfiguredTopology, owned: &Tasks) -> Result<(), Refusal> {
    if configured.problem.is_some() {
        return Ok(());
    }
    for (subtopology, partition) in owned.active.iter().chain(&owned.standby).chain(&owned.warmup) {
        let known = configured.subtopologies.get(subtopology);
        let known =
            known.ok_or_else(|| invalid(format!("Subtopology {subtopology} does not exist in the topology.")))?;
        if !(0..known.tasks).contains(partition) {
            return Err(invalid(format!(
                "Task {partition} for subtopology {subtopology} is invalid. Number of tasks for this subtopology: {}",
                known.tasks
            )));
        }
    }
    Ok(())
}

/// Returns the error for a group that does not exist or is not a streams group.
pub(super) fn not_found(found: Option<&Group>, id: &str) -> Refusal {
    let why = match found {
        Some(_) => format!("Group {id} is not a streams group."),
        None => format!("Group {id} not found."),
    };
    Refusal::new(ErrorCode::GroupIdNotFound, why)
}

/// Returns the temporarily absent member that a joining static member replaces, if any.
fn join_static(group: &StreamsGroup, member_id: &str, instance: &str) -> Result<Option<String>, Refusal> {
    let Some((known, member)) = group.static_member(instance) else { return Ok(None) };
    // The response to the member's first heartbeat was lost.
    if known == member_id {
        return Ok(None);
    }
    if member.epoch != LEAVE_STATIC {
        return Err(unreleased_instance(member_id, instance, known));
    }
    Ok(Some(known.to_owned()))
}

/// Returns the member with this instance ID, checking that it has the given member ID.
pub(super) fn check_static<'a>(
    group: &'a StreamsGroup,
    member_id: &str,
    instance: &str,
) -> Result<&'a Member, Refusal> {
    check_instance(group.static_member(instance), member_id, instance)
}

fn check_epoch(member: &Member, epoch: i32, owned: Option<&Tasks>) -> Result<(), Refusal> {
    let has_only_its = || owned.is_some_and(|owned| member.assigned.contains_all(owned));
    membership::check_epoch("streams", epoch, member.epoch, member.previous_epoch, has_only_its)
}
