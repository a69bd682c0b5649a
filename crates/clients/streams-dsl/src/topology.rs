//! A built topology: the sources, sinks and stores of its subtopologies, named as in Kafka Streams.

use crate::error::TaskError;
use crate::operators::builder::pattern_topic_name;
use crate::output::DYNAMIC_TOPIC;
use crate::record::Headers;
use crate::runtime::event_time::{EventTimeClocks, ReorderBuffer};
use crate::runtime::graph::{
    Invalid, NodeRole, OperatorGraph, ProcessorNode, PunctuatedNode, StoreKind, StoreSpec,
    TopologyTopic,
};
use crate::runtime::source::TimestampExtractor;
use crate::{PunctuationType, StreamsBuilder};
use regex::Regex;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use types::Timestamp;

mod clock_allocation;
mod event_time;

/// An application's processing graph. Any number of tasks can be created from it, on any thread.
#[derive(Clone)]
pub struct Topology {
    pub(crate) nodes: Arc<[ProcessorNode]>,
    pub(crate) schedules: Arc<[PunctuatedNode]>,
    /// The sub-topology of each node.
    groups: Vec<usize>,
    pub(crate) stores: Vec<StoreSpec>,
    pub(crate) topics: Vec<Arc<str>>,
    unprefixed_topics: Vec<TopologyTopic>,
    /// Source patterns by their index in `topics`.
    source_patterns: BTreeMap<usize, Regex>,
    /// Maps the index of each matched topic to the index of its pattern.
    pattern_by_topic: BTreeMap<usize, usize>,
    /// Timestamp extractors by topic or pattern index.
    timestamp_extractors: BTreeMap<usize, TimestampExtractor>,
    pub(crate) clock_count: usize,
    copartition_groups: Vec<BTreeSet<String>>,
    single_partition_topics: BTreeSet<usize>,
    /// `None` unless the topology tracks event time.
    pub(crate) event_time_clocks: Option<EventTimeClocks>,
    /// The source topics that do not drive event time.
    lookup_topics: Vec<String>,
    pub(crate) reorder_buffers: Vec<ReorderBuffer>,
}

/// An independent part of a topology. It runs as one task for each partition of its input topics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subtopology {
    /// The source topics, as indexes into [`Topology::topics`].
    pub sources: Vec<usize>,
    /// The sink topics, excluding changelogs.
    pub sinks: Vec<usize>,
    /// The state stores.
    pub stores: Vec<Store>,
    /// Groups of [`Subtopology::sources`] that must have the same number of partitions.
    pub copartitioned: Vec<Vec<usize>>,
    /// Whether this subtopology only populates the store of a global table. If so, it has no tasks, and every
    /// application instance reads all partitions of its topic.
    pub is_global: bool,
}

/// A store of a sub-topology.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Store {
    /// The store name.
    pub name: String,
    /// The store kind, which determines the changelog's configuration.
    pub kind: StoreKind,
    /// The changelog topic's index in [`Topology::topics`].
    pub changelog: usize,
}

impl Topology {
    /// Returns whether any processor has a wall-clock punctuation.
    #[must_use]
    pub fn has_wall_clock_punctuation(&self) -> bool {
        self.schedules
            .iter()
            .any(|scheduled| scheduled.schedule.time_type == PunctuationType::WallClockTime)
    }

    /// Builds the topology that `define` describes. Internal topic names are prefixed with `application_id`.
    ///
    /// # Errors
    ///
    /// Fails if the topology is invalid. The message gives the cause and the fix.
    pub fn build(
        application_id: &str,
        define: impl FnOnce(&StreamsBuilder),
    ) -> Result<Arc<Topology>, Invalid> {
        let builder = StreamsBuilder::new();
        define(&builder);

        let mut graph = builder.graph.borrow_mut();
        let (nodes, schedules) = graph.write_nodes()?;
        check_stores(&graph)?;
        let event_time_clocks = clock_allocation::allocate_clocks(&mut graph)?;

        let full_name = |topic: &TopologyTopic| -> Arc<str> {
            if topic.internal {
                format!("{application_id}-{}", topic.name).into()
            } else {
                topic.name.as_str().into()
            }
        };

        Ok(Arc::new(Topology {
            groups: group_into_subtopologies(&nodes),
            timestamp_extractors: resolve_extractors(&graph, &nodes)?,
            nodes: nodes.into(),
            schedules: schedules.into(),
            stores: graph.stores.clone(),
            topics: graph.topics.iter().map(full_name).collect(),
            unprefixed_topics: graph.topics.clone(),
            source_patterns: graph.source_patterns.clone(),
            pattern_by_topic: BTreeMap::new(),
            clock_count: graph.clock_count,
            copartition_groups: graph.copartition_groups.clone(),
            single_partition_topics: graph.single_partition_topics.clone(),
            event_time_clocks,
            lookup_topics: graph.lookup_topics.clone().unwrap_or_default(),
            reorder_buffers: graph.reorder_buffers.clone(),
        }))
    }

    /// Returns a copy of this topology that also reads each topic in `names` that matches one of its source patterns.
    #[must_use]
    pub fn with_matching_topics<'n>(
        &self,
        names: impl IntoIterator<Item = &'n str>,
    ) -> Arc<Topology> {
        let mut extended = self.clone();

        for name in names {
            let Some(pattern) = self.matching_pattern(name) else {
                continue;
            };
            if extended.topic_index(name).is_some() {
                continue;
            }

            let index = extended.topics.len();
            extended.pattern_by_topic.insert(index, pattern);
            extended.topics.push(name.into());
            extended.unprefixed_topics.push(TopologyTopic {
                name: name.to_owned(),
                internal: false,
            });
        }

        Arc::new(extended)
    }

    /// Returns the indexes of the source patterns in [`Topology::topics`].
    pub fn patterns(&self) -> impl Iterator<Item = usize> {
        self.source_patterns.keys().copied()
    }

    /// Returns the indexes of all matching topics if `index` refers to a source pattern. Otherwise returns just
    /// `index`.
    #[must_use]
    pub fn expand_pattern(&self, index: usize) -> Vec<usize> {
        if !self.source_patterns.contains_key(&index) {
            return vec![index];
        }
        self.pattern_by_topic
            .iter()
            .filter(|(_, pattern)| **pattern == index)
            .map(|(topic, _)| *topic)
            .collect()
    }

    /// Returns the subtopology whose pattern matches `topic`, whether or not the topic is known to exist.
    #[must_use]
    pub fn subtopology_matching(&self, topic: &str) -> Option<usize> {
        let pattern = self.matching_pattern(topic)?;
        let source = self
            .nodes
            .iter()
            .position(|node| source_topic(node) == Some(pattern))?;
        Some(self.subtopology_of(source))
    }

    /// Returns a record's event time. This is the result of the topic's timestamp extractor if it has one, and
    /// otherwise the record's timestamp. Tasks use the event time as the record's timestamp, and process records in
    /// event-time order.
    ///
    /// # Errors
    ///
    /// Returns [`TaskError::Record`] if the value is invalid. A serde can also return its other errors.
    pub fn extract_timestamp(
        &self,
        topic: usize,
        value: Option<&[u8]>,
        headers: &Headers,
        timestamp: Timestamp,
    ) -> Result<Timestamp, TaskError> {
        let extractor = self.timestamp_extractors.get(&self.source_index(topic));
        match (extractor, value) {
            (Some(extract), Some(value)) => extract(value, headers, timestamp),
            _ => Ok(timestamp),
        }
    }

    fn matching_pattern(&self, topic: &str) -> Option<usize> {
        self.source_patterns
            .iter()
            .find(|(_, pattern)| pattern.is_match(topic))
            .map(|(index, _)| *index)
    }

    /// Returns the topic index under which the source node for `topic` is registered. If the topic is read through a
    /// pattern subscription, this is the pattern's index. Otherwise it is `topic` itself.
    pub(crate) fn source_index(&self, topic: usize) -> usize {
        self.pattern_by_topic.get(&topic).copied().unwrap_or(topic)
    }

    /// Returns the names of all topics in the topology. Other methods identify a topic by its index in this list. A
    /// pattern subscription is listed as `/pattern/`, and the topics of dynamic sinks as `<dynamic>`. Use
    /// [`Topology::subtopologies`] to see which topics are read and which are written.
    #[must_use]
    pub fn topics(&self) -> &[Arc<str>] {
        &self.topics
    }

    pub(crate) fn topic_index(&self, name: &str) -> Option<usize> {
        self.topics.iter().position(|topic| **topic == *name)
    }

    /// Returns whether the topology has a sink whose records choose their topics.
    #[must_use]
    pub fn has_dynamic_sink(&self) -> bool {
        self.topic_index(DYNAMIC_TOPIC).is_some()
    }

    /// Returns whether a source pattern reads the topic with this name, or will once it exists.
    pub(crate) fn is_read_by_pattern(&self, name: &str) -> bool {
        match self.topic_index(name) {
            Some(index) => self.pattern_by_topic.contains_key(&index),
            None => self.matching_pattern(name).is_some(),
        }
    }

    /// Returns whether this index stands for a pattern subscription or for dynamic sinks, instead of one topic.
    #[must_use]
    pub fn is_placeholder(&self, topic: usize) -> bool {
        self.source_patterns.contains_key(&topic) || *self.topics[topic] == *DYNAMIC_TOPIC
    }

    /// Returns whether the topic at this index is an internal topic of the application.
    #[must_use]
    pub fn is_internal(&self, topic: usize) -> bool {
        self.unprefixed_topics[topic].internal
    }

    /// Returns whether the topic at this index was added by [`KStream::gather`](crate::KStream::gather).
    #[must_use]
    pub fn has_single_partition(&self, topic: usize) -> bool {
        self.single_partition_topics.contains(&topic)
    }

    /// Returns how many values (mostly timestamps) each task tracks outside its stores. The first value is the stream
    /// time. See [`Task::committed_clocks`](crate::Task::committed_clocks).
    #[must_use]
    pub fn clock_count(&self) -> usize {
        self.clock_count
    }

    /// Returns the subtopologies in ID order.
    #[must_use]
    pub fn subtopologies(&self) -> Vec<Subtopology> {
        let count = self.groups.iter().max().map_or(0, |last| last + 1);
        (0..count).map(|id| self.build_subtopology(id)).collect()
    }

    /// Collects the topics and stores of the nodes in subtopology `id`.
    fn build_subtopology(&self, id: usize) -> Subtopology {
        let mut sources = Vec::new();
        let mut sinks = Vec::new();
        let mut is_global = false;
        let mut store_indexes = BTreeSet::new();
        let mut topics_by_source = BTreeMap::new();

        for node in self.nodes_of(id).map(|node| &self.nodes[node]) {
            store_indexes.extend(node.stores.iter().copied());
            match &node.role {
                NodeRole::Source { topic, .. } => {
                    let topics = self.expand_pattern(*topic);
                    sources.extend_from_slice(&topics);
                    topics_by_source.insert(&node.name, topics);
                }
                NodeRole::GlobalSource { topic } => {
                    sources.push(*topic);
                    is_global = true;
                }
                NodeRole::Sink { topic, .. } if !sinks.contains(topic) => sinks.push(*topic),
                NodeRole::Processor(_) | NodeRole::GlobalTable | NodeRole::Sink { .. } => {}
            }
        }

        let stores = store_indexes
            .into_iter()
            .map(|index| self.describe_store(index));
        Subtopology {
            sources,
            sinks,
            stores: stores.collect(),
            copartitioned: self.copartitioned_topics(&topics_by_source),
            is_global,
        }
    }

    fn describe_store(&self, index: usize) -> Store {
        let spec = &self.stores[index];
        Store {
            name: spec.name.clone(),
            kind: spec.kind,
            changelog: spec.changelog,
        }
    }

    /// Returns the groups of topics that must be co-partitioned, given the topics of a subtopology's source nodes.
    fn copartitioned_topics(
        &self,
        topics_by_source: &BTreeMap<&String, Vec<usize>>,
    ) -> Vec<Vec<usize>> {
        let mut groups = Vec::new();
        for source_names in &self.copartition_groups {
            let topics: Vec<usize> = source_names
                .iter()
                .filter_map(|name| topics_by_source.get(name))
                .flatten()
                .copied()
                .collect();
            if topics.len() > 1 {
                groups.push(topics);
            }
        }

        groups
    }

    pub(crate) fn subtopology_of(&self, node: usize) -> usize {
        self.groups[node]
    }

    pub(crate) fn nodes_of(&self, subtopology: usize) -> impl Iterator<Item = usize> {
        self.groups
            .iter()
            .enumerate()
            .filter(move |(_, group)| **group == subtopology)
            .map(|(node, _)| node)
    }
}

/// Returns the topic or pattern that `node` reads, if it is the source node of a task.
fn source_topic(node: &ProcessorNode) -> Option<usize> {
    match node.role {
        NodeRole::Source { topic, .. } => Some(topic),
        NodeRole::GlobalSource { .. }
        | NodeRole::GlobalTable
        | NodeRole::Processor(_)
        | NodeRole::Sink { .. } => None,
    }
}

/// Returns the timestamp extractors of the builder and of the sources with serdes, by topic or pattern index.
fn resolve_extractors(
    graph: &OperatorGraph,
    nodes: &[ProcessorNode],
) -> Result<BTreeMap<usize, TimestampExtractor>, Invalid> {
    let mut extractors = Vec::from_iter(&graph.timestamp_extractors);
    for (topic, extractor) in &graph.serde_sources {
        // Such an extractor would bypass the serde, and find every value invalid.
        if graph.timestamp_extractors.contains_key(topic) {
            return Err(Invalid(format!(
                "topic {topic} is read with `source`, so set its timestamp extractor on that source"
            )));
        }
        extractors.extend(extractor.as_ref().map(|extractor| (topic, extractor)));
    }

    let mut extractors_by_index = BTreeMap::new();
    for (name, extractor) in extractors {
        extractors_by_index.insert(extractor_topic(graph, nodes, name)?, extractor.clone());
    }

    Ok(extractors_by_index)
}

/// Returns the index of the source topic or pattern that a timestamp extractor was set for.
fn extractor_topic(
    graph: &OperatorGraph,
    nodes: &[ProcessorNode],
    name: &str,
) -> Result<usize, Invalid> {
    let pattern_name = pattern_topic_name(name);
    for index in nodes.iter().filter_map(source_topic) {
        let topic = &graph.topics[index];
        if !topic.internal && (topic.name == name || topic.name == pattern_name) {
            return Ok(index);
        }
    }

    Err(Invalid(format!(
        "topic {name} has a timestamp extractor, but the topology does not read that topic; check the topic name"
    )))
}

fn check_stores(graph: &OperatorGraph) -> Result<(), Invalid> {
    if let Some(store) = graph.unapplied_retentions_ms.keys().next() {
        return Err(Invalid(format!(
            "store {store} has a retention but no windows; remove `with_retention`"
        )));
    }

    let mut names = BTreeSet::new();
    for store in &graph.stores {
        let is_unique = names.insert(&store.name);
        if !is_unique {
            return Err(Invalid(format!(
                "two stores are named {}; rename one of them",
                store.name
            )));
        }
    }

    Ok(())
}

/// Returns the subtopology ID of each node. Nodes are in the same subtopology if they are connected or share a store.
/// IDs are assigned in the order in which each subtopology's first node appears in `nodes`.
fn group_into_subtopologies(nodes: &[ProcessorNode]) -> Vec<usize> {
    let mut groups: Vec<usize> = (0..nodes.len()).collect();
    let mut first_node_by_store = BTreeMap::new();
    for (id, node) in nodes.iter().enumerate() {
        for &parent in &node.parents {
            merge_groups(&mut groups, id, parent);
        }
        for &store in &node.stores {
            let first_node = *first_node_by_store.entry(store).or_insert(id);
            merge_groups(&mut groups, id, first_node);
        }
    }

    // Merging leaves gaps in the group numbers.
    let mut id_by_group = BTreeMap::new();
    for group in &mut groups {
        let next_id = id_by_group.len();
        *group = *id_by_group.entry(*group).or_insert(next_id);
    }

    groups
}

/// Merges the groups of two nodes into the one with the lower number.
fn merge_groups(groups: &mut [usize], node: usize, other_node: usize) {
    let kept = groups[node].min(groups[other_node]);
    let replaced = groups[node].max(groups[other_node]);

    for group in groups {
        if *group == replaced {
            *group = kept;
        }
    }
}

/// Formats the topology like Kafka Streams' `TopologyDescription`.
impl fmt::Display for Topology {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Topologies:")?;

        for (id, subtopology) in self.subtopologies().iter().enumerate() {
            let suffix = if subtopology.is_global {
                " for global store (will not generate tasks)"
            } else {
                ""
            };
            let indent = if id == 0 { "   " } else { "  " };
            writeln!(f, "{indent}Sub-topology: {id}{suffix}")?;

            let mut nodes: Vec<usize> = self.nodes_of(id).collect();
            self.sort_for_description(&mut nodes);
            for node in nodes {
                self.describe_node(f, &self.nodes[node])?;
            }
            writeln!(f)?;
        }

        Ok(())
    }
}

impl Topology {
    /// Returns the number of nodes reachable from `node`, including itself. A node that is reachable by several paths
    /// is counted once per path.
    fn reachable_node_count(&self, node: usize) -> usize {
        1 + self.nodes[node]
            .children
            .iter()
            .map(|&child| self.reachable_node_count(child))
            .sum::<usize>()
    }

    /// Sorts nodes by the number of downstream nodes, largest first, and then by name.
    fn sort_for_description(&self, nodes: &mut [usize]) {
        nodes.sort_by_key(|&node| {
            (
                std::cmp::Reverse(self.reachable_node_count(node)),
                &self.nodes[node].name,
            )
        });
    }

    /// Returns the sorted names of `nodes` as a comma-separated list.
    fn list_node_names(&self, nodes: &[usize]) -> String {
        if nodes.is_empty() {
            return "none".to_owned();
        }

        let mut nodes = nodes.to_vec();
        self.sort_for_description(&mut nodes);
        let names: Vec<&str> = nodes
            .iter()
            .map(|&node| &self.nodes[node].name[..])
            .collect();
        names.join(", ")
    }

    fn describe_node(&self, f: &mut fmt::Formatter<'_>, node: &ProcessorNode) -> fmt::Result {
        let name = &node.name;
        match &node.role {
            NodeRole::Source { topic, .. } if self.source_patterns.contains_key(topic) => {
                let placeholder = &self.topics[*topic];
                let pattern_without_slashes = &placeholder[1..placeholder.len() - 1];
                writeln!(f, "    Source: {name} (topics: {pattern_without_slashes})")?;
            }
            NodeRole::Source { topic, .. } | NodeRole::GlobalSource { topic } => {
                let topic_name = &self.unprefixed_topics[*topic].name;
                writeln!(f, "    Source: {name} (topics: [{topic_name}])")?;
            }
            NodeRole::Processor(_) | NodeRole::GlobalTable => {
                let stores: Vec<&str> = node
                    .stores
                    .iter()
                    .map(|&store| &self.stores[store].name[..])
                    .collect();
                writeln!(f, "    Processor: {name} (stores: [{}])", stores.join(", "))?;
            }
            NodeRole::Sink { topic, .. } => {
                let topic_name = &self.unprefixed_topics[*topic].name;
                writeln!(f, "    Sink: {name} (topic: {topic_name})")?;
            }
        }

        if !matches!(node.role, NodeRole::Sink { .. }) {
            writeln!(f, "      --> {}", self.list_node_names(&node.children))?;
        }
        if !node.parents.is_empty() {
            writeln!(f, "      <-- {}", self.list_node_names(&node.parents))?;
        }
        Ok(())
    }
}
