//! Resolves a topology against the existing topics: how many tasks each subtopology has, and which internal topics must
//! be created with how many partitions.
//!
//! The rules are those of Kafka Streams. A repartition topic has as many partitions as the largest input of the
//! subtopology that writes it. Joined topics are co-partitioned. A changelog has one partition per task.

use crate::text::owned_cow;
use metadata::MetadataImage;
use protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use protocol::messages::streams_group_topology_value::{
    CopartitionGroup, StreamsGroupTopologyValue, Subtopology, TopicInfo,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{ApiError, ErrorCode};

/// Maximum number of tasks in a group. The limit bounds memory and CPU use: each task takes a few hundred bytes, and
/// computing an assignment visits every task.
pub(super) const TASKS_MAX: i64 = 100_000;
/// Maximum number of topics in a topology. `REPARTITION_TOPICS_MAX` limits how many of them may be repartition topics.
/// The limits are needed because the time to compute partition counts is proportional to the number of topics times the
/// number of repartition topics.
const TOPICS_MAX: usize = 10_000;
const REPARTITION_TOPICS_MAX: usize = 1_000;
/// Maximum number of topics listed by name in a message. For any further topics, the message gives only their number.
const MAX_LISTED_TOPICS: usize = 3;

/// The reason why a topology cannot run yet, in which case no member is assigned any tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum TopologyProblem {
    MissingSourceTopics(String),
    IncorrectlyPartitioned(String),
    MissingInternalTopics(String),
}

impl TopologyProblem {
    /// Returns the status code and detail text for the heartbeat response.
    pub(super) fn status(&self) -> (i8, &str) {
        match self {
            TopologyProblem::MissingSourceTopics(text) => (1, text),
            TopologyProblem::IncorrectlyPartitioned(text) => (2, text),
            TopologyProblem::MissingInternalTopics(text) => (3, text),
        }
    }
}

/// A subtopology that is ready to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ConfiguredSubtopology {
    /// The number of tasks: one per partition of the largest input topic.
    pub(super) tasks: i32,
    /// Whether the subtopology is stateful, so that it can have standbys.
    pub(super) has_state: bool,
    /// The input topics and their partition counts.
    pub(super) input_topics: Vec<(String, i32)>,
}

/// A topology resolved against the existing topics.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ConfiguredTopology {
    /// The subtopologies by ID. Empty while the topology is not ready.
    pub(super) subtopologies: BTreeMap<Arc<str>, ConfiguredSubtopology>,
    /// The actual or required partition count of each internal topic.
    pub(super) internal: BTreeMap<String, i32>,
    pub(super) problem: Option<TopologyProblem>,
    /// The internal topics to create.
    pub(super) topics_to_create: Vec<CreatableTopic<'static>>,
}

impl ConfiguredTopology {
    fn not_ready(problem: TopologyProblem) -> Self {
        Self {
            problem: Some(problem),
            ..Self::default()
        }
    }
}

/// Returns a subtopology's input topics.
pub(super) fn subtopology_inputs<'a>(sub: &'a Subtopology<'_>) -> impl Iterator<Item = &'a str> {
    let repartitioned = sub
        .repartition_source_topics
        .iter()
        .map(|topic| &*topic.name);
    sub.source_topics
        .iter()
        .map(AsRef::as_ref)
        .chain(repartitioned)
}

/// Returns a subtopology's internal topics.
fn subtopology_internal_topics<'a, 'b>(
    sub: &'a Subtopology<'b>,
) -> impl Iterator<Item = &'a TopicInfo<'b>> {
    sub.repartition_source_topics
        .iter()
        .chain(&sub.state_changelog_topics)
}

/// Returns all topics that the topology requires. Their partition counts determine the group's tasks.
pub(super) fn required_topics<'a>(
    topology: &'a StreamsGroupTopologyValue<'_>,
) -> BTreeSet<&'a str> {
    let mut topics = BTreeSet::new();
    for sub in &topology.subtopologies {
        topics.extend(subtopology_inputs(sub));
        topics.extend(sub.state_changelog_topics.iter().map(|topic| &*topic.name));
    }

    topics
}

/// Formats up to three names, followed by the number of additional ones.
fn format_names<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.collect();
    if names.len() <= MAX_LISTED_TOPICS {
        return names.join(", ");
    }

    let (listed, rest) = names.split_at(MAX_LISTED_TOPICS);
    format!("{} and {} additional topics", listed.join(", "), rest.len())
}

fn invalid_topology_error(reason: String) -> ApiError {
    ApiError::new(ErrorCode::StreamsInvalidTopology, reason)
}

/// Resolves the topology against the existing topics.
///
/// # Errors
///
/// Returns STREAMS_INVALID_TOPOLOGY if no set of topics could satisfy the topology, or if it has more than
/// [`TASKS_MAX`] tasks.
pub(super) fn configure_topology(
    topology: &StreamsGroupTopologyValue<'_>,
    image: &MetadataImage,
) -> Result<ConfiguredTopology, ApiError> {
    let mut counts = match source_partition_counts(topology, image) {
        Ok(counts) => counts,
        Err(problem) => return Ok(ConfiguredTopology::not_ready(problem)),
    };

    size_repartition_topics(topology, &mut counts)?;
    if let Err(problem) = enforce_copartitioning(topology, &mut counts) {
        return Ok(ConfiguredTopology::not_ready(problem));
    }

    let subtopologies = configure_subtopologies(topology, &counts)?;
    let internal = internal_topics(topology, &counts, &subtopologies);
    Ok(check_internal_topics(subtopologies, &internal, image))
}

/// Returns the partition count of each source topic. Fails if any of them does not exist.
fn source_partition_counts<'a>(
    topology: &'a StreamsGroupTopologyValue<'_>,
    image: &MetadataImage,
) -> Result<BTreeMap<&'a str, i32>, TopologyProblem> {
    let mut counts: BTreeMap<&str, i32> = BTreeMap::new();
    let mut missing: BTreeSet<&str> = BTreeSet::new();
    for name in topology
        .subtopologies
        .iter()
        .flat_map(|sub| &sub.source_topics)
    {
        if let Some(count) = existing_partition_count(image, name) {
            counts.insert(name, count);
        } else {
            missing.insert(name);
        }
    }

    if !missing.is_empty() {
        let text = format!(
            "Source topics {} are missing.",
            format_names(missing.into_iter())
        );
        return Err(TopologyProblem::MissingSourceTopics(text));
    }
    Ok(counts)
}

fn existing_partition_count(image: &MetadataImage, name: &str) -> Option<i32> {
    let topic = image.topics().by_name(name)?;
    i32::try_from(topic.partition_count()).ok()
}

/// Compares the required internal topics with the existing ones. The result is ready to run only if all of them exist
/// with the required partition count.
fn check_internal_topics(
    subtopologies: BTreeMap<Arc<str>, ConfiguredSubtopology>,
    internal: &BTreeMap<&str, (&TopicInfo<'_>, i32)>,
    image: &MetadataImage,
) -> ConfiguredTopology {
    let mut configured = ConfiguredTopology::default();
    let mut missing = Vec::new();
    for (&name, &(topic, expected)) in internal {
        configured.internal.insert(name.to_owned(), expected);

        match existing_partition_count(image, name) {
            Some(actual) if actual == expected => {}
            Some(actual) => {
                let text = format!(
                    "Existing topic {name} has different number of partitions: expected {expected}, found {actual}"
                );
                return ConfiguredTopology::not_ready(TopologyProblem::IncorrectlyPartitioned(
                    text,
                ));
            }
            None => {
                missing.push(name);
                configured
                    .topics_to_create
                    .push(to_creatable_topic(topic, expected));
            }
        }
    }

    if missing.is_empty() {
        configured.subtopologies = subtopologies;
    } else {
        let text = format!("Internal topics are missing: {}", missing.join(", "));
        configured.problem = Some(TopologyProblem::MissingInternalTopics(text));
    }

    configured
}

/// Determines the partition count of each repartition topic. If the topology does not specify a count, the topic gets
/// as many partitions as its largest upstream topic.
fn size_repartition_topics<'a>(
    topology: &'a StreamsGroupTopologyValue<'_>,
    counts: &mut BTreeMap<&'a str, i32>,
) -> Result<(), ApiError> {
    let mut unresolved: BTreeSet<&str> = BTreeSet::new();
    for topic in topology
        .subtopologies
        .iter()
        .flat_map(|sub| &sub.repartition_source_topics)
    {
        if topic.partitions > 0 {
            counts.insert(&topic.name, topic.partitions);
        } else {
            unresolved.insert(&topic.name);
        }
    }

    // One repartition topic can feed another, so each pass resolves those whose inputs are known by then.
    loop {
        unresolved.retain(|name| !counts.contains_key(name));
        if unresolved.is_empty() {
            return Ok(());
        }

        resolve_from_upstreams(topology, counts, &unresolved)?;
    }
}

/// Adds the partition count of at least one of the `unresolved` repartition topics to `counts`, or fails.
fn resolve_from_upstreams<'a>(
    topology: &StreamsGroupTopologyValue<'_>,
    counts: &mut BTreeMap<&'a str, i32>,
    unresolved: &BTreeSet<&'a str>,
) -> Result<(), ApiError> {
    let upstreams = upstream_counts(topology, counts, unresolved);
    if upstreams.is_empty() {
        return Err(invalid_topology_error(format!(
            "Failed to compute number of partitions for all repartition topics. There may be loops in the \
             topology that cannot be resolved, or nothing writes to them: {}",
            format_names(unresolved.iter().copied())
        )));
    }

    // If every remaining repartition topic has an upstream topic whose partition count is unknown, the topics form
    // a cycle. In that case, use the partition count of the cycle's external input topic.
    let is_cycle = upstreams.values().all(|upstream| upstream.has_unknown);
    for (name, upstream) in upstreams {
        if is_cycle || !upstream.has_unknown {
            counts.insert(name, upstream.largest);
        }
    }
    Ok(())
}

/// What is known about the partition counts of the topics upstream of a repartition topic.
#[derive(Default)]
struct UpstreamCounts {
    /// The largest partition count known so far.
    largest: i32,
    /// Whether the count of some upstream topic is still unknown.
    has_unknown: bool,
}

/// Returns the upstream partition counts of each unresolved topic for which at least one such count is known.
fn upstream_counts<'a>(
    topology: &StreamsGroupTopologyValue<'_>,
    counts: &BTreeMap<&str, i32>,
    unresolved: &BTreeSet<&'a str>,
) -> BTreeMap<&'a str, UpstreamCounts> {
    let mut upstreams: BTreeMap<&str, UpstreamCounts> = BTreeMap::new();
    for sub in &topology.subtopologies {
        let input_counts = subtopology_inputs(sub).filter_map(|input| counts.get(input));
        let largest = input_counts.max().copied().unwrap_or(0);
        let has_unknown = subtopology_inputs(sub).any(|input| !counts.contains_key(input));

        for sink in &sub.repartition_sink_topics {
            if let Some(name) = unresolved.get(&**sink) {
                let upstream = upstreams.entry(name).or_default();
                upstream.largest = upstream.largest.max(largest);
                upstream.has_unknown |= has_unknown;
            }
        }
    }

    upstreams.retain(|_, upstream| upstream.largest > 0);
    upstreams
}

/// Ensures that topics that are joined with each other have the same partition count. A repartition topic without a
/// fixed partition count adopts the count of the topics that it is joined with.
fn enforce_copartitioning<'a>(
    topology: &'a StreamsGroupTopologyValue<'_>,
    counts: &mut BTreeMap<&'a str, i32>,
) -> Result<(), TopologyProblem> {
    for sub in &topology.subtopologies {
        for group in &sub.copartition_groups {
            copartition(sub, group, counts)?;
        }
    }

    Ok(())
}

/// Gives all topics of one copartition group the same partition count. Fails if their fixed counts differ.
fn copartition<'a>(
    sub: &'a Subtopology<'_>,
    group: &CopartitionGroup,
    counts: &mut BTreeMap<&'a str, i32>,
) -> Result<(), TopologyProblem> {
    let mut fixed_counts: BTreeMap<&str, i32> = BTreeMap::new();
    for name in select_by_index(&sub.source_topics, &group.source_topics) {
        if let Some(count) = counts.get(&**name) {
            fixed_counts.insert(name, *count);
        }
    }

    let mut flexible: Vec<&str> = Vec::new();
    for topic in select_by_index(
        &sub.repartition_source_topics,
        &group.repartition_source_topics,
    ) {
        if topic.partitions > 0 {
            fixed_counts.insert(&topic.name, topic.partitions);
        } else {
            flexible.push(&topic.name);
        }
    }

    let distinct_counts: BTreeSet<i32> = fixed_counts.values().copied().collect();
    if distinct_counts.len() > 1 {
        return Err(copartition_problem(&fixed_counts));
    }

    // Without a fixed count, use the largest, so that no repartition topic loses parallelism.
    let common_count = match distinct_counts.first() {
        Some(fixed) => Some(*fixed),
        None => flexible
            .iter()
            .filter_map(|name| counts.get(name))
            .max()
            .copied(),
    };
    if let Some(count) = common_count {
        counts.extend(flexible.into_iter().map(|name| (name, count)));
    }

    Ok(())
}

/// Returns the items at `indexes`, skipping indexes that are out of range.
fn select_by_index<'a, T>(items: &'a [T], indexes: &[i16]) -> impl Iterator<Item = &'a T> {
    indexes
        .iter()
        .filter_map(|index| items.get(usize::try_from(*index).ok()?))
}

fn copartition_problem(counts: &BTreeMap<&str, i32>) -> TopologyProblem {
    let entries: Vec<String> = counts
        .iter()
        .map(|(name, count)| format!("{name}={count}"))
        .collect();
    TopologyProblem::IncorrectlyPartitioned(format!(
        "Following topics do not have the same number of partitions: [{{{}}}]",
        entries.join(", ")
    ))
}

/// Gives each subtopology one task per partition of its largest input. Fails if there are too many tasks in total.
fn configure_subtopologies(
    topology: &StreamsGroupTopologyValue<'_>,
    counts: &BTreeMap<&str, i32>,
) -> Result<BTreeMap<Arc<str>, ConfiguredSubtopology>, ApiError> {
    let mut subtopologies = BTreeMap::new();
    for sub in &topology.subtopologies {
        let input_topics: Vec<(String, i32)> = subtopology_inputs(sub)
            .map(|name| (name.to_owned(), counts.get(name).copied().unwrap_or(0)))
            .collect();
        let largest_input = input_topics.iter().map(|(_, count)| *count).max();

        let configured = ConfiguredSubtopology {
            tasks: largest_input.unwrap_or(0),
            has_state: !sub.state_changelog_topics.is_empty(),
            input_topics,
        };
        subtopologies.insert(Arc::from(&*sub.subtopology_id), configured);
    }

    let tasks: i64 = subtopologies.values().map(|sub| i64::from(sub.tasks)).sum();
    if tasks > TASKS_MAX {
        return Err(invalid_topology_error(format!(
            "the topology has {tasks} tasks; the limit is {TASKS_MAX}"
        )));
    }

    Ok(subtopologies)
}

/// Returns the internal topics and their partition counts, by name.
fn internal_topics<'a, 'b>(
    topology: &'a StreamsGroupTopologyValue<'b>,
    counts: &BTreeMap<&str, i32>,
    subtopologies: &BTreeMap<Arc<str>, ConfiguredSubtopology>,
) -> BTreeMap<&'a str, (&'a TopicInfo<'b>, i32)> {
    let mut topics = BTreeMap::new();
    for sub in &topology.subtopologies {
        let tasks = subtopologies
            .get(&*sub.subtopology_id)
            .map_or(0, |sub| sub.tasks);
        for topic in subtopology_internal_topics(sub) {
            // A changelog topic normally gets one partition per task. However, Kafka Streams can also use a source
            // topic as a changelog, so keep the topic's partition count if it is already known.
            let count = counts.get(&*topic.name).copied().unwrap_or(tasks);
            topics.insert(&*topic.name, (topic, count));
        }
    }

    topics
}

fn to_creatable_topic(topic: &TopicInfo<'_>, num_partitions: i32) -> CreatableTopic<'static> {
    let configs = topic
        .topic_configs
        .iter()
        .map(|config| CreatableTopicConfig {
            name: owned_cow(&config.key),
            value: Some(owned_cow(&config.value)),
            ..CreatableTopicConfig::default()
        });

    CreatableTopic {
        name: owned_cow(&topic.name),
        num_partitions,
        // Both 0 and -1 mean unspecified, so the cluster default applies.
        replication_factor: if topic.replication_factor == 0 {
            -1
        } else {
            topic.replication_factor
        },
        configs: configs.collect(),
        ..CreatableTopic::default()
    }
}

/// Validates a topology's topics.
///
/// # Errors
///
/// Returns STREAMS_INVALID_TOPOLOGY if there are too many topics, a name is invalid or belongs to a Kafka internal
/// topic, or a changelog specifies a partition count.
pub(super) fn validate_topology(topology: &StreamsGroupTopologyValue<'_>) -> Result<(), ApiError> {
    check_topic_limits(topology)?;
    check_topic_names(topology)?;

    let mut changelogs = topology
        .subtopologies
        .iter()
        .flat_map(|sub| &sub.state_changelog_topics);
    if let Some(sized) = changelogs.find(|topic| topic.partitions != 0) {
        return Err(invalid_topology_error(format!(
            "Changelog topic {} must have an undefined partition count, but it is set to {}.",
            sized.name, sized.partitions
        )));
    }

    Ok(())
}

/// Checks the number of topics. A topic counts once for each time that the topology names it.
fn check_topic_limits(topology: &StreamsGroupTopologyValue<'_>) -> Result<(), ApiError> {
    let mut total = 0;
    let mut repartitioned = 0;
    for sub in &topology.subtopologies {
        total += subtopology_inputs(sub).count();
        total += subtopology_internal_topics(sub).count();
        total += sub.repartition_sink_topics.len();
        repartitioned += sub.repartition_source_topics.len();
    }

    if total > TOPICS_MAX || repartitioned > REPARTITION_TOPICS_MAX {
        let reason = format!(
            "the topology names {total} topics, including {repartitioned} repartition topics; the limits are \
             {TOPICS_MAX} and {REPARTITION_TOPICS_MAX}"
        );
        return Err(invalid_topology_error(reason));
    }

    Ok(())
}

/// Checks that all topic names are valid and that none belongs to a Kafka internal topic.
fn check_topic_names(topology: &StreamsGroupTopologyValue<'_>) -> Result<(), ApiError> {
    let mut names = required_topics(topology);
    for sub in &topology.subtopologies {
        names.extend(sub.repartition_sink_topics.iter().map(|name| &**name));
    }

    let internal = join_matching(&names, metadata::is_internal_topic);
    if !internal.is_empty() {
        let reason = format!(
            "Use of Kafka internal topics {internal} in a Kafka Streams topology is prohibited."
        );
        return Err(invalid_topology_error(reason));
    }

    let malformed = join_matching(&names, |name| metadata::check_topic_name(name).is_err());
    if !malformed.is_empty() {
        return Err(invalid_topology_error(format!(
            "Topic names {malformed} are not valid topic names."
        )));
    }

    Ok(())
}

/// Returns the names that match `predicate`, separated by commas.
fn join_matching(names: &BTreeSet<&str>, predicate: fn(&str) -> bool) -> String {
    let matching: Vec<&str> = names
        .iter()
        .copied()
        .filter(|name| predicate(name))
        .collect();
    matching.join(",")
}

#[cfg(test)]
mod tests;
