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
        let event_time_clocks = event_time::allocate_clocks(&mut graph)?;
        let decorate = |topic: &TopologyTopic| match topic.internal {
            true => format!("{application_id}-{}", topic.name).into(),
            false => topic.name.as_str().into(),
        };
        Ok(Arc::new(Topology {
            groups: group_into_subtopologies(&nodes),
            timestamp_extractors: resolve_extractors(&graph, &nodes)?,
            nodes: nodes.into(),
            schedules: schedules.into(),
            stores: graph.stores.clone(),
            topics: graph.topics.iter().map(decorate).collect(),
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
        let mut with = self.clone();
        for name in names {
            let Some(pattern) = self.matching_pattern(name) else {
                continue;
            };
            if with.topics.iter().all(|known| **known != *name) {
                with.pattern_by_topic.insert(with.topics.len(), pattern);
                with.topics.push(name.into());
                with.unprefixed_topics.push(TopologyTopic {
                    name: name.to_owned(),
                    internal: false,
                });
            }
        }
        Arc::new(with)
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
        let reads = |node: &ProcessorNode| matches!(node.role, NodeRole::Source { topic, .. } if topic == pattern);
        self.nodes
            .iter()
            .position(reads)
            .map(|node| self.groups[node])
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
        match (
            self.timestamp_extractors.get(&self.source_index(topic)),
            value,
        ) {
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

    fn build_subtopology(&self, id: usize) -> Subtopology {
        let mut found = Subtopology {
            sources: Vec::new(),
            sinks: Vec::new(),
            stores: Vec::new(),
            copartitioned: Vec::new(),
            is_global: false,
        };
        let (mut stores, mut topics) = (BTreeSet::new(), BTreeMap::new());
        for node in self.nodes_of(id).map(|node| &self.nodes[node]) {
            stores.extend(&node.stores);
            match &node.role {
                NodeRole::Source { topic, .. } => {
                    topics.insert(&node.name, self.expand_pattern(*topic));
                    found.sources.extend(self.expand_pattern(*topic));
                }
                NodeRole::GlobalSource { topic } => {
                    found.sources.push(*topic);
                    found.is_global = true;
                }
                NodeRole::Sink { topic, .. } if !found.sinks.contains(topic) => {
                    found.sinks.push(*topic)
                }
                NodeRole::Processor(_) | NodeRole::GlobalTable | NodeRole::Sink { .. } => {}
            }
        }
        let store = |&store: &usize| {
            let StoreSpec {
                name,
                kind,
                changelog,
                ..
            } = self.stores[store].clone();
            Store {
                name,
                kind,
                changelog,
            }
        };
        found.stores = stores.iter().map(store).collect();
        let together = |names: &BTreeSet<String>| {
            names
                .iter()
                .filter_map(|name| topics.get(name))
                .flatten()
                .copied()
                .collect()
        };
        found.copartitioned = self
            .copartition_groups
            .iter()
            .map(together)
            .filter(|group: &Vec<usize>| group.len() > 1)
            .collect();
        found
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

fn resolve_extractors(
    graph: &OperatorGraph,
    nodes: &[ProcessorNode],
) -> Result<BTreeMap<usize, TimestampExtractor>, Invalid> {
    let sources = nodes.iter().filter_map(|node| {
        if let NodeRole::Source { topic, .. } = node.role {
            Some(topic)
        } else {
            None
        }
    });
    let to_indexed = |(name, extractor): (&String, &TimestampExtractor)| {
        let names = [name.clone(), pattern_topic_name(name)];
        let found = sources.clone().find(|&topic| {
            !graph.topics[topic].internal && names.contains(&graph.topics[topic].name)
        });
        let unread = || {
            Invalid(format!(
                "topic {name} has a timestamp extractor, but the topology does not read that topic; check the topic name"
            ))
        };
        Ok((found.ok_or_else(unread)?, extractor.clone()))
    };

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

    extractors.into_iter().map(to_indexed).collect()
}

fn check_stores(graph: &OperatorGraph) -> Result<(), Invalid> {
    if let Some(store) = graph.unapplied_retentions_ms.keys().next() {
        return Err(Invalid(format!(
            "store {store} has a retention but no windows; remove `with_retention`"
        )));
    }

    let mut names = BTreeSet::new();
    match graph.stores.iter().find(|store| !names.insert(&store.name)) {
        Some(twice) => Err(Invalid(format!(
            "two stores are named {}; rename one of them",
            twice.name
        ))),
        None => Ok(()),
    }
}

/// Returns the subtopology ID of each node. Nodes are in the same subtopology if they are connected or share a store.
/// IDs are assigned in the order in which each subtopology's first node appears in `nodes`.
fn group_into_subtopologies(nodes: &[ProcessorNode]) -> Vec<usize> {
    let mut groups: Vec<usize> = (0..nodes.len()).collect();
    let mut first_with_store = BTreeMap::new();
    for (id, node) in nodes.iter().enumerate() {
        let shared = node.stores.iter().filter_map(|&store| {
            let first = *first_with_store.entry(store).or_insert(id);
            (first != id).then_some(first)
        });
        for other in node
            .parents
            .iter()
            .copied()
            .chain(shared.collect::<Vec<_>>())
        {
            let (from, to) = (groups[id].max(groups[other]), groups[id].min(groups[other]));
            groups
                .iter_mut()
                .filter(|group| **group == from)
                .for_each(|group| *group = to);
        }
    }
    let mut numbers = BTreeMap::new();
    for group in &mut groups {
        let next = numbers.len();
        *group = *numbers.entry(*group).or_insert(next);
    }
    groups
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
            // Sort by the number of downstream nodes, largest first, and then by name.
            let mut nodes: Vec<usize> = self.nodes_of(id).collect();
            nodes.sort_by_key(|&node| {
                (
                    std::cmp::Reverse(self.reachable_node_count(node)),
                    &self.nodes[node].name,
                )
            });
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

    fn describe_node(&self, f: &mut fmt::Formatter<'_>, node: &ProcessorNode) -> fmt::Result {
        let names = |nodes: &[usize]| {
            let mut nodes = nodes.to_vec();
            nodes.sort_by_key(|&node| {
                (
                    std::cmp::Reverse(self.reachable_node_count(node)),
                    &self.nodes[node].name,
                )
            });
            let names: Vec<&str> = nodes
                .iter()
                .map(|&node| &self.nodes[node].name[..])
                .collect();
            if names.is_empty() {
                "none".to_owned()
            } else {
                names.join(", ")
            }
        };
        let name = &node.name;
        match &node.role {
            NodeRole::Source { topic, .. } if self.source_patterns.contains_key(topic) => {
                let between_slashes = &self.topics[*topic];
                writeln!(
                    f,
                    "    Source: {name} (topics: {})",
                    &between_slashes[1..between_slashes.len() - 1]
                )?;
            }
            NodeRole::Source { topic, .. } | NodeRole::GlobalSource { topic } => {
                writeln!(
                    f,
                    "    Source: {name} (topics: [{}])",
                    self.unprefixed_topics[*topic].name
                )?;
            }
            NodeRole::Processor(_) | NodeRole::GlobalTable => {
                let stores: Vec<&str> = node
                    .stores
                    .iter()
                    .map(|&store| &self.stores[store].name[..])
                    .collect();
                writeln!(f, "    Processor: {name} (stores: [{}])", stores.join(", "))?;
            }
            NodeRole::Sink { topic, .. } => writeln!(
                f,
                "    Sink: {name} (topic: {})",
                self.unprefixed_topics[*topic].name
            )?,
        }
        if !matches!(node.role, NodeRole::Sink { .. }) {
            writeln!(f, "      --> {}", names(&node.children))?;
        }
        if !node.parents.is_empty() {
            writeln!(f, "      <-- {}", names(&node.parents))?;
        }
        Ok(())
    }
}
