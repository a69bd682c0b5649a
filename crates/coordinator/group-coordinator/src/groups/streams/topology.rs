//! Resolves a topology against the existing topics: how many tasks each subtopology has, and which internal topics must
//! be created with how many partitions.
//!
//! The rules are those of Kafka Streams. A repartition topic has as many partitions as the largest input of the
//! subtopology that writes it. Joined topics are co-partitioned. A changelog has one partition per task.

use metadata::MetadataImage;
use protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use protocol::messages::streams_group_topology_value::{
    StreamsGroupTopologyValue, Subtopology, TopicInfo,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{ApiError, CollectMap, ErrorCode};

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
    let topics_of = |topics_of: &'a Subtopology<'_>| {
        subtopology_inputs(topics_of)
            .chain(
                topics_of
                    .state_changelog_topics
                    .iter()
                    .map(|topic| &*topic.name),
            )
            .collect::<Vec<_>>()
    };
    topology.subtopologies.iter().flat_map(topics_of).collect()
}

/// Formats up to three names, followed by the number of additional ones.
fn format_names<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.collect();
    let first = names
        .iter()
        .take(MAX_LISTED_TOPICS)
        .copied()
        .collect::<Vec<_>>()
        .join(", ");
    match names
        .len()
        .checked_sub(MAX_LISTED_TOPICS)
        .filter(|more| *more > 0)
    {
        Some(more) => format!("{first} and {more} additional topics"),
        None => first,
    }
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
    let existing = |name: &str| i32::try_from(image.topics().by_name(name)?.partition_count()).ok();
    let of_problem = |problem| {
        Ok(ConfiguredTopology {
            problem: Some(problem),
            ..ConfiguredTopology::default()
        })
    };
    let mut counts: BTreeMap<&str, i32> = BTreeMap::new();
    let mut missing: BTreeSet<&str> = BTreeSet::new();
    for name in topology
        .subtopologies
        .iter()
        .flat_map(|sub| &sub.source_topics)
    {
        match existing(name) {
            Some(count) => drop(counts.insert(name, count)),
            None => drop(missing.insert(name)),
        }
    }
    if !missing.is_empty() {
        let text = format!(
            "Source topics {} are missing.",
            format_names(missing.into_iter())
        );
        return of_problem(TopologyProblem::MissingSourceTopics(text));
    }
    size_repartition_topics(topology, &mut counts)?;
    if let Err(text) = enforce_copartitioning(topology, &mut counts) {
        return of_problem(TopologyProblem::IncorrectlyPartitioned(text));
    }
    let subtopologies = configure_subtopologies(topology, &counts)?;
    let internal = internal_topics(topology, &counts, &subtopologies);
    for (name, (_, expected)) in &internal {
        if let Some(found) = existing(name).filter(|found| found != expected) {
            let text = format!(
                "Existing topic {name} has different number of partitions: expected {expected}, found {found}"
            );
            return of_problem(TopologyProblem::IncorrectlyPartitioned(text));
        }
    }
    let missing: Vec<_> = internal
        .iter()
        .filter(|(name, _)| existing(name).is_none())
        .collect();
    let text = missing
        .iter()
        .map(|(name, _)| **name)
        .collect::<Vec<_>>()
        .join(", ");
    let is_ready = missing.is_empty();
    Ok(ConfiguredTopology {
        subtopologies: if is_ready {
            subtopologies
        } else {
            BTreeMap::new()
        },
        internal: internal
            .iter()
            .map(|(name, (_, count))| ((*name).to_owned(), *count))
            .collect_map(),
        problem: (!is_ready).then(|| {
            TopologyProblem::MissingInternalTopics(format!("Internal topics are missing: {text}"))
        }),
        topics_to_create: missing
            .into_iter()
            .map(|(_, (topic, count))| to_creatable_topic(topic, *count))
            .collect(),
    })
}

/// Determines the partition count of each repartition topic. If the topology does not specify a count, the topic gets
/// as many partitions as its largest upstream topic.
fn size_repartition_topics<'a>(
    topology: &'a StreamsGroupTopologyValue<'_>,
    counts: &mut BTreeMap<&'a str, i32>,
) -> Result<(), ApiError> {
    let sources = || {
        topology
            .subtopologies
            .iter()
            .flat_map(|sub| &sub.repartition_source_topics)
    };
    counts.extend(
        sources()
            .filter(|topic| topic.partitions > 0)
            .map(|topic| (&*topic.name, topic.partitions)),
    );
    loop {
        let unknown: BTreeSet<&str> = sources()
            .map(|topic| &*topic.name)
            .filter(|name| !counts.contains_key(name))
            .collect();
        if unknown.is_empty() {
            return Ok(());
        }
        // For each repartition topic that has no partition count yet, this map holds two values: the largest partition
        // count known so far among its upstream topics, and whether the counts of all its upstream topics are known.
        let mut fed: BTreeMap<&str, (i32, bool)> = BTreeMap::new();
        for sub in &topology.subtopologies {
            let sizes = || subtopology_inputs(sub).map(|input| counts.get(input).copied());
            let (largest, is_settled) = (
                sizes().flatten().max().unwrap_or(0),
                sizes().all(|size| size.is_some()),
            );
            for name in sub
                .repartition_sink_topics
                .iter()
                .filter_map(|name| unknown.get(&**name))
            {
                let known = fed.entry(name).or_insert((0, true));
                *known = (known.0.max(largest), known.1 && is_settled);
            }
        }
        fed.retain(|_, (largest, _)| *largest > 0);
        if fed.is_empty() {
            return Err(invalid_topology_error(format!(
                "Failed to compute number of partitions for all repartition topics. There may be loops in the topology that cannot be resolved, or nothing writes to them: {}",
                format_names(unknown.into_iter())
            )));
        }
        // If every remaining repartition topic has an upstream topic whose partition count is unknown, the topics form
        // a cycle. In that case, use the partition count of the cycle's external input topic.
        let is_loop = fed.values().all(|(_, is_settled)| !is_settled);
        fed.retain(|_, (_, is_settled)| *is_settled || is_loop);
        counts.extend(fed.into_iter().map(|(name, (largest, _))| (name, largest)));
    }
}

/// Ensures that topics that are joined with each other have the same partition count. A repartition topic without a
/// fixed partition count adopts the count of the topics that it is joined with.
fn enforce_copartitioning<'a>(
    topology: &'a StreamsGroupTopologyValue<'_>,
    counts: &mut BTreeMap<&'a str, i32>,
) -> Result<(), String> {
    for sub in &topology.subtopologies {
        for group in &sub.copartition_groups {
            let to_index = |at: &i16| usize::try_from(*at).ok();
            let sources = group
                .source_topics
                .iter()
                .filter_map(|at| sub.source_topics.get(to_index(at)?));
            let sources: BTreeMap<&str, i32> = sources
                .filter_map(|name| Some((&**name, *counts.get(&**name)?)))
                .collect_map();
            let repartitioned = group.repartition_source_topics.iter();
            let repartitioned: Vec<&TopicInfo<'_>> = repartitioned
                .filter_map(|at| sub.repartition_source_topics.get(to_index(at)?))
                .collect();
            let (fixed, flexible): (Vec<_>, Vec<_>) = repartitioned
                .into_iter()
                .partition(|topic| topic.partitions > 0);
            let fixed = fixed
                .into_iter()
                .map(|topic| (&*topic.name, topic.partitions));
            let fixed_counts: BTreeMap<&str, i32> = sources.into_iter().chain(fixed).collect();
            if fixed_counts.values().collect::<BTreeSet<_>>().len() > 1 {
                let all = fixed_counts
                    .iter()
                    .map(|(name, count)| format!("{name}={count}"))
                    .collect::<Vec<_>>()
                    .join(", ");
                return Err(format!(
                    "Following topics do not have the same number of partitions: [{{{all}}}]"
                ));
            }
            let most = flexible
                .iter()
                .filter_map(|topic| counts.get(&*topic.name))
                .max()
                .copied();
            if let Some(count) = fixed_counts.values().next().copied().or(most) {
                counts.extend(flexible.into_iter().map(|topic| (&*topic.name, count)));
            }
        }
    }
    Ok(())
}

fn configure_subtopologies(
    topology: &StreamsGroupTopologyValue<'_>,
    counts: &BTreeMap<&str, i32>,
) -> Result<BTreeMap<Arc<str>, ConfiguredSubtopology>, ApiError> {
    let configure_one = |configure_one: &Subtopology<'_>| {
        let input_topics = subtopology_inputs(configure_one)
            .map(|name| (name.to_owned(), counts.get(name).copied().unwrap_or(0)));
        let input_topics: Vec<(String, i32)> = input_topics.collect();
        let tasks = input_topics
            .iter()
            .map(|(_, count)| *count)
            .max()
            .unwrap_or(0);
        (
            Arc::from(&*configure_one.subtopology_id),
            ConfiguredSubtopology {
                tasks,
                has_state: !configure_one.state_changelog_topics.is_empty(),
                input_topics,
            },
        )
    };
    let all: BTreeMap<Arc<str>, ConfiguredSubtopology> =
        topology.subtopologies.iter().map(configure_one).collect();
    let tasks: i64 = all
        .values()
        .map(|configure_one| i64::from(configure_one.tasks))
        .sum();
    if tasks > TASKS_MAX {
        return Err(invalid_topology_error(format!(
            "the topology has {tasks} tasks; the limit is {TASKS_MAX}"
        )));
    }
    Ok(all)
}

/// Returns the internal topics and their partition counts, by name.
fn internal_topics<'a, 'b>(
    topology: &'a StreamsGroupTopologyValue<'b>,
    counts: &BTreeMap<&str, i32>,
    subtopologies: &BTreeMap<Arc<str>, ConfiguredSubtopology>,
) -> BTreeMap<&'a str, (&'a TopicInfo<'b>, i32)> {
    let mut all = BTreeMap::new();
    for sub in &topology.subtopologies {
        let tasks = subtopologies
            .get(&*sub.subtopology_id)
            .map_or(0, |sub| sub.tasks);
        for topic in subtopology_internal_topics(sub) {
            // A changelog topic normally gets one partition per task. However, Kafka Streams can also use a source
            // topic as a changelog, so keep the topic's partition count if it is already known.
            let count = counts.get(&*topic.name).copied().unwrap_or(tasks);
            all.insert(&*topic.name, (topic, count));
        }
    }
    all
}

fn to_creatable_topic(topic: &TopicInfo<'_>, num_partitions: i32) -> CreatableTopic<'static> {
    let owned_text = |text: &str| Cow::Owned(text.to_owned());
    CreatableTopic {
        name: owned_text(&topic.name),
        num_partitions,
        // Both 0 and -1 mean unspecified, so the cluster default applies.
        replication_factor: if topic.replication_factor == 0 {
            -1
        } else {
            topic.replication_factor
        },
        configs: topic
            .topic_configs
            .iter()
            .map(|config| CreatableTopicConfig {
                name: owned_text(&config.key),
                value: Some(owned_text(&config.value)),
                ..CreatableTopicConfig::default()
            })
            .collect(),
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
    let names = || {
        let sinks = |sub: &'_ Subtopology<'_>| sub.repartition_sink_topics.len();
        topology
            .subtopologies
            .iter()
            .map(|sub| {
                subtopology_inputs(sub).count()
                    + subtopology_internal_topics(sub).count()
                    + sinks(sub)
            })
            .sum::<usize>()
    };
    let repartitioned: usize = topology
        .subtopologies
        .iter()
        .map(|sub| sub.repartition_source_topics.len())
        .sum();
    if names() > TOPICS_MAX || repartitioned > REPARTITION_TOPICS_MAX {
        let reason = format!(
            "the topology names {} topics, including {repartitioned} repartition topics; the limits are {TOPICS_MAX} \
             and {REPARTITION_TOPICS_MAX}",
            names()
        );
        return Err(invalid_topology_error(reason));
    }
    let sinks = topology
        .subtopologies
        .iter()
        .flat_map(|sub| &sub.repartition_sink_topics)
        .map(AsRef::as_ref);
    let all: BTreeSet<&str> = required_topics(topology).into_iter().chain(sinks).collect();
    let those = |is_bad: fn(&str) -> bool| {
        all.iter()
            .copied()
            .filter(|name| is_bad(name))
            .collect::<Vec<_>>()
            .join(",")
    };
    let of_kafka = those(metadata::is_internal_topic);
    if !of_kafka.is_empty() {
        let reason = format!(
            "Use of Kafka internal topics {of_kafka} in a Kafka Streams topology is prohibited."
        );
        return Err(invalid_topology_error(reason));
    }
    let malformed = those(|name| metadata::check_topic_name(name).is_err());
    if !malformed.is_empty() {
        return Err(invalid_topology_error(format!(
            "Topic names {malformed} are not valid topic names."
        )));
    }
    let changelogs = topology
        .subtopologies
        .iter()
        .flat_map(|sub| &sub.state_changelog_topics);
    if let Some(sized) = changelogs.into_iter().find(|topic| topic.partitions != 0) {
        return Err(invalid_topology_error(format!(
            "Changelog topic {} must have an undefined partition count, but it is set to {}.",
            sized.name, sized.partitions
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
