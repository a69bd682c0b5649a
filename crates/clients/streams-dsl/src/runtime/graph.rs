//! The operator graph of a topology that is being built. Operator names and creation order match Kafka Streams.
//!
//! As in Kafka Streams, building takes two passes:
//! 1. The user's DSL calls add operators and generate their numbered names.
//! 2. [`OperatorGraph::write_nodes`] creates the processor nodes. This must wait until all DSL calls are done, because
//!    only then is it known which tables need a store and which must emit old values.
//!
//! The order in which nodes are created matters. It determines how subtopologies are numbered, and in which order an
//! operator's children receive a record.

use crate::datum::{SharedKeyCodec, Value};
use crate::runtime::changelog_format::ChangelogFormat;
use crate::runtime::context::{Schedule, TypeErasedOperator};
use crate::runtime::event_time::ReorderBuffer;
use crate::runtime::source::{SourceOperator, TimestampExtractor, TypedSource};
use regex::Regex;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

/// An invalid topology. The message gives the cause and the fix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Invalid(pub String);

/// A logical operator created by a DSL call. It becomes one or more [`ProcessorNode`]s.
pub(crate) struct Operator {
    pub(crate) name: String,
    parents: Vec<usize>,
    children: Vec<usize>,
    build_priority: usize,
    pub(crate) properties: OperatorProperties,
    write: Option<WriteNodesFn>,
}

type WriteNodesFn = Box<dyn FnOnce(&mut NodeWriter<'_>)>;

/// Properties of an operator that other operators depend on.
#[derive(Clone, Debug, Default)]
pub(crate) struct OperatorProperties {
    /// The topic that this operator reads, if it is a stream source. Source operators that read the same topic are
    /// later merged into one.
    pub(crate) source_topic: Option<String>,
    /// Set for a left or outer stream join, which must receive records with null keys.
    pub(crate) keeps_null_keys: bool,
    /// Whether this operator's output comes from a versioned store. If `None`, the answer is the same as for its parent
    /// operators.
    pub(crate) is_versioned: Option<bool>,
    /// The window's grace period in milliseconds.
    pub(crate) grace_ms: Option<i64>,
}

impl OperatorProperties {
    /// Returns the properties of a table that is not versioned, even if its parents are.
    pub(crate) fn unversioned() -> OperatorProperties {
        OperatorProperties {
            is_versioned: Some(false),
            ..OperatorProperties::default()
        }
    }
}

/// A store that operators may use.
#[derive(Clone, Debug)]
pub(crate) struct StoreSpec {
    pub(crate) name: String,
    pub(crate) kind: StoreKind,
    /// The changelog topic's index, from [`OperatorGraph::register_topic`].
    pub(crate) changelog: usize,
    pub(crate) changelog_format: ChangelogFormat,
}

/// The kind of a store, which determines its changelog topic's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreKind {
    /// Rows by key: `cleanup.policy=compact`.
    KeyValue,
    /// A key-value store that keeps past versions. Its changelog is compacted, except for the most recent `history_ms`.
    Versioned {
        /// How long past versions are kept, in milliseconds. Determines the changelog's `min.compaction.lag.ms`.
        history_ms: i64,
    },
    /// Windows or sessions: `cleanup.policy=compact,delete`.
    Windowed {
        /// How long windows are kept, in milliseconds. The changelog's `retention.ms` is one day longer, as in Kafka
        /// Streams.
        retention_ms: i64,
    },
    /// A suppression buffer, whose changelog is written when the task commits.
    Suppressed,
}

/// A topic that a topology reads or writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopologyTopic {
    pub(crate) name: String,
    /// Whether this is an internal topic, whose name is prefixed with the application ID.
    pub(crate) internal: bool,
}

pub(crate) struct OperatorGraph {
    next_name_index: usize,
    next_build_priority: usize,
    pub(crate) operators: Vec<Operator>,
    pub(crate) stores: Vec<StoreSpec>,
    pub(crate) topics: Vec<TopologyTopic>,
    /// The regular expressions of the topology's pattern subscriptions. Each pattern has a placeholder entry in
    /// `topics` that stands for all matching topics, and this map is keyed by that entry's index.
    pub(crate) source_patterns: BTreeMap<usize, Regex>,
    /// Timestamp extractors by topic name or pattern, as the user gave it.
    pub(crate) timestamp_extractors: BTreeMap<String, TimestampExtractor>,
    /// The topics of the sources with serdes, each with its own timestamp extractor if it has one.
    pub(crate) serde_sources: BTreeMap<String, Option<TimestampExtractor>>,
    /// The retention that the user set for each store, until the windowed aggregation that owns the store takes it.
    pub(crate) unapplied_retentions_ms: BTreeMap<String, i64>,
    /// The length of `TaskContext::operator_clocks`, which holds the timestamps and counters that a task's operators
    /// keep outside their stores.
    pub(crate) clock_count: usize,
    /// Sets of source nodes whose topics must be co-partitioned.
    pub(crate) copartition_groups: Vec<BTreeSet<String>>,
    /// The indexes of the repartition topics that have one partition, however many their input has.
    pub(crate) single_partition_topics: BTreeSet<usize>,
    /// The topics that do not drive event time, or `None` if the topology does not track event time.
    pub(crate) lookup_topics: Option<Vec<String>>,
    pub(crate) reorder_buffers: Vec<ReorderBuffer>,
    /// The first error found while building the topology. Later errors are discarded because they are often
    /// consequences of the first.
    invalid: Option<Invalid>,
}

/// The root operator, which is the parent of all sources.
pub(crate) const ROOT_OPERATOR_INDEX: usize = 0;

impl OperatorGraph {
    pub(crate) fn new() -> OperatorGraph {
        let root = Operator {
            name: "root".to_owned(),
            parents: Vec::new(),
            children: Vec::new(),
            build_priority: 0,
            properties: OperatorProperties::default(),
            write: None,
        };

        OperatorGraph {
            next_name_index: 0,
            next_build_priority: 0,
            operators: vec![root],
            stores: Vec::new(),
            topics: Vec::new(),
            source_patterns: BTreeMap::new(),
            timestamp_extractors: BTreeMap::new(),
            serde_sources: BTreeMap::new(),
            unapplied_retentions_ms: BTreeMap::new(),
            clock_count: crate::runtime::context::STREAM_TIME + 1,
            copartition_groups: Vec::new(),
            single_partition_topics: BTreeSet::new(),
            lookup_topics: None,
            reorder_buffers: Vec::new(),
            invalid: None,
        }
    }

    pub(crate) fn set_invalid(&mut self, reason: String) {
        self.invalid.get_or_insert(Invalid(reason));
    }

    /// Generates a node name by appending the next value of the topology's name counter to `prefix`.
    pub(crate) fn generate_name(&mut self, prefix: &str) -> String {
        self.next_name_index += 1;
        format!("{prefix}{:010}", self.next_name_index - 1)
    }

    /// Returns `explicit_name` if it is set, and otherwise generates a name from `prefix`. The name counter advances in
    /// both cases.
    pub(crate) fn name_or_generate(&mut self, explicit_name: Option<&str>, prefix: &str) -> String {
        self.name_with_suffix(explicit_name, "", prefix)
    }

    /// Returns `explicit_name` plus `suffix` if the name is set, and otherwise generates a name from `prefix`. The name
    /// counter advances in both cases.
    pub(crate) fn name_with_suffix(
        &mut self,
        explicit_name: Option<&str>,
        suffix: &str,
        prefix: &str,
    ) -> String {
        let generated_name = self.generate_name(prefix);
        match explicit_name {
            Some(name) => format!("{name}{suffix}"),
            None => generated_name,
        }
    }

    pub(crate) fn register_topic(&mut self, name: &str, internal: bool) -> usize {
        let topic = TopologyTopic {
            name: name.to_owned(),
            internal,
        };
        if let Some(index) = self
            .topics
            .iter()
            .position(|registered| *registered == topic)
        {
            return index;
        }

        self.topics.push(topic);
        self.topics.len() - 1
    }

    pub(crate) fn register_store(&mut self, name: &str, kind: StoreKind) -> usize {
        let changelog = self.register_topic(&format!("{name}-changelog"), true);
        self.stores.push(StoreSpec {
            name: name.to_owned(),
            kind,
            changelog,
            changelog_format: ChangelogFormat::Timestamped,
        });
        self.stores.len() - 1
    }

    pub(crate) fn allocate_clock(&mut self) -> usize {
        self.clock_count += 1;
        self.clock_count - 1
    }

    /// Adds an operator downstream of `parents`. `write` creates its nodes in the second pass.
    pub(crate) fn add_operator(
        &mut self,
        parents: &[usize],
        name: &str,
        properties: OperatorProperties,
        write: impl FnOnce(&mut NodeWriter<'_>) + 'static,
    ) -> usize {
        let id = self.operators.len();
        self.operators.push(Operator {
            name: name.to_owned(),
            parents: Vec::new(),
            children: Vec::new(),
            build_priority: 0,
            properties,
            write: Some(Box::new(write)),
        });

        for &parent in parents {
            self.add_parent(parent, id);
        }

        id
    }

    /// Adds an operator with one processor node that reads the changes of the table `parent`. `factory` receives the
    /// node's children, and whether that table is versioned.
    pub(crate) fn add_table_processor(
        &mut self,
        parent: usize,
        name: &str,
        stores: &[usize],
        factory: impl Fn(&[usize], bool) -> TypeErasedOperator + Send + Sync + 'static,
    ) -> usize {
        let node_name = name.to_owned();
        let stores = stores.to_vec();

        self.add_operator(
            &[parent],
            name,
            OperatorProperties::default(),
            move |writer| {
                let parents = writer.parent_names();
                let is_versioned = writer.is_versioned(&parents[0]);
                writer.add_processor(&node_name, &parents, &stores, move |next| {
                    factory(next, is_versioned)
                });
            },
        )
    }

    /// Adds an operator that consists of one processor node. `factory` creates an instance of that node for each task.
    pub(crate) fn add_processor(
        &mut self,
        parents: &[usize],
        name: &str,
        properties: OperatorProperties,
        stores: &[usize],
        factory: impl Fn(&[usize]) -> TypeErasedOperator + Send + Sync + 'static,
    ) -> usize {
        let node_name = name.to_owned();
        let stores = stores.to_vec();

        self.add_operator(parents, name, properties, move |writer| {
            writer.add_processor(&node_name, &writer.parent_names(), &stores, factory);
        })
    }

    /// Adds an operator that consists of one processor node, which has no stores and default properties.
    pub(crate) fn add_stateless_processor(
        &mut self,
        parents: &[usize],
        name: &str,
        factory: impl Fn(&[usize]) -> TypeErasedOperator + Send + Sync + 'static,
    ) -> usize {
        self.add_processor(parents, name, OperatorProperties::default(), &[], factory)
    }

    /// Adds an operator that consists of one sink node, which writes to `topic`.
    pub(crate) fn add_sink(
        &mut self,
        parents: &[usize],
        name: &str,
        topic: usize,
        factory: impl Fn(&[usize]) -> TypeErasedOperator + Send + Sync + 'static,
    ) -> usize {
        let node_name = name.to_owned();
        let properties = OperatorProperties::default();

        self.add_operator(parents, name, properties, move |writer| {
            writer.add_sink(&node_name, &writer.parent_names(), topic, factory);
        })
    }

    /// Adds an operator that consists of one source node, which decodes the records of `topic` as `K` and `V`.
    pub(crate) fn add_typed_source<K: 'static, V: Value>(
        &mut self,
        parent: usize,
        name: &str,
        properties: OperatorProperties,
        topic: usize,
        keys: SharedKeyCodec<K>,
    ) -> usize {
        let node_name = name.to_owned();

        self.add_operator(&[parent], name, properties, move |writer| {
            writer.add_typed_source::<K, V>(&node_name, topic, keys);
        })
    }

    /// Adds `parent` as an additional parent of `child`. This also moves `child` to the end of the order in which
    /// operators are built.
    pub(crate) fn add_parent(&mut self, parent: usize, child: usize) {
        self.add_child(parent, child);
        self.operators[child].build_priority = self.next_build_priority;
        self.next_build_priority += 1;
    }

    fn add_child(&mut self, parent: usize, child: usize) {
        if !self.operators[parent].children.contains(&child) {
            self.operators[parent].children.push(child);
            self.operators[child].parents.push(parent);
        }
    }

    /// Merges source operators that read the same topic. The first one is kept and adopts the children of the others.
    fn merge_sources(&mut self) {
        let mut first_source_by_topic = BTreeMap::new();

        for source in self.operators[ROOT_OPERATOR_INDEX].children.clone() {
            let Some(topic) = self.operators[source].properties.source_topic.clone() else {
                continue;
            };
            let first_source = *first_source_by_topic.entry(topic).or_insert(source);
            if first_source == source {
                continue;
            }

            self.operators[ROOT_OPERATOR_INDEX]
                .children
                .retain(|&child| child != source);

            for child in std::mem::take(&mut self.operators[source].children) {
                self.operators[child]
                    .parents
                    .retain(|&parent| parent != source);
                self.add_child(first_source, child);
            }
        }
    }

    /// Returns whether the operator at index `operator` must forward records with null keys. It must if there is a left
    /// or outer stream join anywhere downstream of it.
    fn keeps_null_keys(&self, operator: usize) -> bool {
        let mut pending = self.operators[operator].children.clone();
        let mut visited = BTreeSet::new();

        while let Some(id) = pending.pop() {
            if self.operators[id].properties.keeps_null_keys {
                return true;
            }

            let is_first_visit = visited.insert(id);
            if is_first_visit {
                pending.extend(&self.operators[id].children);
            }
        }

        false
    }

    /// Returns whether the rows that `id` emits come from a versioned store.
    fn is_versioned(&self, id: usize) -> bool {
        let operator = &self.operators[id];
        if let Some(is_versioned) = operator.properties.is_versioned {
            return is_versioned;
        }
        if id == ROOT_OPERATOR_INDEX || operator.parents.is_empty() {
            return false;
        }

        operator
            .parents
            .iter()
            .all(|&parent| self.is_versioned(parent))
    }

    /// Returns the grace period of the windowed operators upstream of operator `id`, in milliseconds. Returns `None` if
    /// the operator's input is not windowed.
    pub(crate) fn grace_ms(&self, id: usize) -> Option<i64> {
        let operator = &self.operators[id];
        if operator.properties.grace_ms.is_some() {
            return operator.properties.grace_ms;
        }

        let parent_graces_ms: Option<Vec<i64>> = operator
            .parents
            .iter()
            .map(|&parent| self.grace_ms(parent))
            .collect();
        parent_graces_ms?.into_iter().max()
    }

    /// Converts the logical operators into runtime nodes, which is the second pass of building a topology. Operators
    /// are converted in the order of the DSL calls, except that each comes after all its parents.
    pub(crate) fn write_nodes(
        &mut self,
    ) -> Result<(Vec<ProcessorNode>, Vec<PunctuatedNode>), Invalid> {
        self.merge_sources();

        let mut writes: Vec<Option<WriteNodesFn>> = self
            .operators
            .iter_mut()
            .map(|operator| operator.write.take())
            .collect();
        let invalid = self.invalid.take();
        let mut writer = NodeWriter {
            graph: self,
            nodes: Vec::new(),
            schedules: Vec::new(),
            current_operator_index: ROOT_OPERATOR_INDEX,
            invalid,
        };

        for id in writer.graph.write_order() {
            writer.current_operator_index = id;
            if let Some(write) = writes[id].take() {
                write(&mut writer);
            }
        }

        match writer.invalid {
            Some(invalid) => Err(invalid),
            None => Ok((writer.nodes, writer.schedules)),
        }
    }

    /// Returns the operators in the order of the DSL calls, except that each comes after all its parents.
    fn write_order(&self) -> Vec<usize> {
        let mut order = Vec::new();
        let mut is_ordered = vec![false; self.operators.len()];

        // The heap yields the lowest priority first. The root has priority 0, and all others a higher one.
        let mut candidates = BinaryHeap::from([Reverse((0, ROOT_OPERATOR_INDEX))]);
        while let Some(Reverse((_, id))) = candidates.pop() {
            // An operator becomes a candidate once per parent, so a skipped one returns after its last parent.
            let operator = &self.operators[id];
            let has_unordered_parent = operator.parents.iter().any(|&parent| !is_ordered[parent]);
            if is_ordered[id] || has_unordered_parent {
                continue;
            }

            is_ordered[id] = true;
            order.push(id);
            for &child in &operator.children {
                candidates.push(Reverse((self.operators[child].build_priority + 1, child)));
            }
        }

        order
    }
}

/// A node of the runtime topology: a source, processor or sink.
pub(crate) struct ProcessorNode {
    pub(crate) name: String,
    pub(crate) role: NodeRole,
    pub(crate) parents: Vec<usize>,
    pub(crate) children: Vec<usize>,
    pub(crate) stores: BTreeSet<usize>,
    /// Set if the node is punctuated when the watermark advances. Holds the time in milliseconds by which the
    /// timestamps of its results can trail the watermark.
    pub(crate) watermark_delay_ms: Option<i64>,
    /// See [`crate::Processor::WORKS_IN_BATCHES`].
    pub(crate) works_in_batches: bool,
}

pub(crate) enum NodeRole {
    Source {
        topic: usize,
        factory: SourceFactory,
    },
    /// A source node that reads the topic of a global table. It does not belong to any task.
    GlobalSource {
        topic: usize,
    },
    /// Stores the rows of a global table.
    GlobalTable,
    Processor(ProcessorFactory),
    Sink {
        topic: usize,
        factory: ProcessorFactory,
    },
}

/// A node with a punctuation schedule.
pub(crate) struct PunctuatedNode {
    pub(crate) node: usize,
    pub(crate) schedule: Schedule,
    /// Index of the entry in `TaskContext::operator_clocks` that holds the time of the next punctuation.
    pub(crate) next: usize,
}

/// Creates a source for a task, given the indexes of its children.
pub(crate) type SourceFactory = Box<dyn Fn(&[usize]) -> Box<dyn SourceOperator> + Send + Sync>;

/// Creates a processor for a task, given the indexes of its children.
pub(crate) type ProcessorFactory = Box<dyn Fn(&[usize]) -> TypeErasedOperator + Send + Sync>;

/// Collects the runtime nodes that the logical operators create while the topology is built, in creation order.
pub(crate) struct NodeWriter<'g> {
    graph: &'g OperatorGraph,
    nodes: Vec<ProcessorNode>,
    schedules: Vec<PunctuatedNode>,
    /// The index of the operator whose nodes are currently being created.
    current_operator_index: usize,
    invalid: Option<Invalid>,
}

impl NodeWriter<'_> {
    /// Returns the names of this operator's parent nodes.
    pub(crate) fn parent_names(&self) -> Vec<String> {
        let operators = &self.graph.operators;
        operators[self.current_operator_index]
            .parents
            .iter()
            .map(|&parent| operators[parent].name.clone())
            .collect()
    }

    /// Returns whether this operator must forward records with null keys.
    pub(crate) fn keeps_null_keys(&self) -> bool {
        self.graph.keeps_null_keys(self.current_operator_index)
    }

    /// Returns whether the named parent emits rows from a versioned store.
    pub(crate) fn is_versioned(&self, parent: &str) -> bool {
        let operators = &self.graph.operators;
        let named = operators[self.current_operator_index]
            .parents
            .iter()
            .find(|&&id| operators[id].name == parent);
        named.is_some_and(|&id| self.graph.is_versioned(id))
    }

    pub(crate) fn add_source(&mut self, name: &str, topic: usize, factory: SourceFactory) {
        self.check_source(topic);
        self.add_node(name, &[], &[], NodeRole::Source { topic, factory });
    }

    /// Adds a source node that decodes the records of `topic` as `K` and `V`.
    pub(crate) fn add_typed_source<K: 'static, V: Value>(
        &mut self,
        name: &str,
        topic: usize,
        keys: SharedKeyCodec<K>,
    ) {
        let factory: SourceFactory =
            Box::new(move |children| Box::new(TypedSource::<K, V>::new(keys.clone(), children)));
        self.add_source(name, topic, factory);
    }

    /// Adds the two nodes of a global table: the source that reads its topic, and the processor that updates its store.
    pub(crate) fn global_table(&mut self, source: &str, table: &str, topic: usize, store: usize) {
        self.check_source(topic);
        self.add_node(source, &[], &[], NodeRole::GlobalSource { topic });
        self.add_node(table, &[source.to_owned()], &[store], NodeRole::GlobalTable);
    }

    fn check_source(&mut self, topic: usize) {
        let is_duplicate = |node: &ProcessorNode| match &node.role {
            NodeRole::Source { topic: other, .. } | NodeRole::GlobalSource { topic: other } => {
                *other == topic
            }
            NodeRole::Processor(_) | NodeRole::GlobalTable | NodeRole::Sink { .. } => false,
        };

        if self.nodes.iter().any(is_duplicate) {
            let topic = &self.graph.topics[topic].name;
            self.set_invalid(format!(
                "topic {topic} is read as both a stream and a table, as two tables, or with different serdes; read it \
                 once and reuse the result"
            ));
        }
    }

    pub(crate) fn add_processor(
        &mut self,
        name: &str,
        parents: &[String],
        stores: &[usize],
        factory: impl Fn(&[usize]) -> TypeErasedOperator + Send + Sync + 'static,
    ) {
        self.add_node(
            name,
            parents,
            stores,
            NodeRole::Processor(Box::new(factory)),
        );
    }

    /// Schedules punctuation for the most recently added node. `next` is the index of the entry in
    /// `TaskContext::operator_clocks` that will hold the time of the next punctuation.
    pub(crate) fn schedule_punctuation(&mut self, schedule: Schedule, next: usize) {
        self.schedules.push(PunctuatedNode {
            node: self.nodes.len() - 1,
            schedule,
            next,
        });
    }

    /// Makes the most recently added node follow the watermark. See [`ProcessorNode::watermark_delay_ms`].
    pub(crate) fn follow_watermark(&mut self, delay_ms: i64) {
        self.nodes
            .last_mut()
            .expect("a node should have been added")
            .watermark_delay_ms = Some(delay_ms);
    }

    /// Makes the task tell the most recently added node when a batch of records ends.
    pub(crate) fn work_in_batches(&mut self) {
        let node = self
            .nodes
            .last_mut()
            .expect("a node should have been added");
        node.works_in_batches = true;
    }

    pub(crate) fn add_sink(
        &mut self,
        name: &str,
        parents: &[String],
        topic: usize,
        factory: impl Fn(&[usize]) -> TypeErasedOperator + Send + Sync + 'static,
    ) {
        self.add_node(
            name,
            parents,
            &[],
            NodeRole::Sink {
                topic,
                factory: Box::new(factory),
            },
        );
    }

    fn add_node(&mut self, name: &str, parents: &[String], stores: &[usize], role: NodeRole) {
        if self.nodes.iter().any(|node| node.name == name) {
            self.set_invalid(format!(
                "two operators are named {name}; rename one of them"
            ));
        }

        let id = self.nodes.len();
        let parents: Vec<usize> = parents
            .iter()
            .map(|parent| self.parent_node_index(parent))
            .collect();
        for &parent in &parents {
            self.nodes[parent].children.push(id);
        }

        let stores = stores.iter().copied().collect();
        self.nodes.push(ProcessorNode {
            name: name.to_owned(),
            role,
            parents,
            children: Vec::new(),
            stores,
            watermark_delay_ms: None,
            works_in_batches: false,
        });
    }

    fn parent_node_index(&self, name: &str) -> usize {
        self.nodes
            .iter()
            .position(|node| node.name == name)
            .expect("parent nodes should be written before their children")
    }

    pub(crate) fn set_invalid(&mut self, reason: String) {
        self.invalid.get_or_insert(Invalid(reason));
    }
}
