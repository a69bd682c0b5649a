//! Maps a topology onto a cluster's topics: the partition counts and configs of its internal topics, and the resulting
//! tasks. Performs no I/O. The counts and configs match Kafka Streams.

use crate::error::Error;
use crate::task_id::TaskId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use streams_dsl::{StoreKind, Subtopology, Topology};

/// Extra changelog retention that Kafka Streams adds for window stores
/// (`windowstore.changelog.additional.retention.ms`).
pub(crate) const EXTRA_CHANGELOG_RETENTION_MS: i64 = 24 * 60 * 60 * 1000;

/// A repartition or changelog topic created for the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InternalTopic {
    pub(crate) name: Arc<str>,
    pub(crate) partitions: i32,
    pub(crate) configs: BTreeMap<&'static str, String>,
    /// Whether the topic is the changelog of a windowed store.
    pub(crate) has_windows: bool,
}

impl InternalTopic {
    /// Returns the topic's configs with the user's overrides applied.
    pub(crate) fn configs_with_overrides(
        &self,
        overrides: &BTreeMap<String, String>,
    ) -> BTreeMap<String, String> {
        let defaults = self
            .configs
            .iter()
            .map(|(name, value)| ((*name).to_owned(), value.clone()));
        defaults.chain(overrides.clone()).collect()
    }
}

/// A topology resolved against its topics. Topics are identified by their index in [`Topology::topics`].
#[derive(Debug)]
pub(crate) struct ResolvedTopology {
    pub(crate) subtopologies: Vec<Subtopology>,
    /// The sub-topology that reads a topic.
    pub(crate) subtopology_by_source: BTreeMap<usize, usize>,
    pub(crate) topic_indexes: BTreeMap<Arc<str>, usize>,
    /// The sub-topology that a changelog belongs to.
    pub(crate) subtopology_by_changelog: BTreeMap<usize, usize>,
    pub(crate) internal: Vec<InternalTopic>,
    /// The number of tasks of each subtopology.
    tasks: Vec<i32>,
}

impl ResolvedTopology {
    /// Resolves the topology. `count` returns the partition count of a topic, or `None` if it does not exist.
    pub(crate) fn new(
        topology: &Topology,
        count: impl Fn(&str) -> Option<i32>,
    ) -> Result<ResolvedTopology, Error> {
        let subtopologies = topology.subtopologies();
        let counts = PartitionCounts::for_source_topics(topology, &subtopologies, count)?;

        let mut internal = Vec::new();
        for (&topic, &partitions) in &counts.by_topic {
            if topology.is_internal(topic) {
                internal.push(InternalTopic {
                    name: topology.topics()[topic].clone(),
                    partitions,
                    configs: repartition_configs(),
                    has_windows: false,
                });
            }
        }

        let mut tasks = Vec::new();
        let mut subtopology_by_source = BTreeMap::new();
        let mut subtopology_by_changelog = BTreeMap::new();
        for (id, subtopology) in subtopologies.iter().enumerate() {
            let task_count = counts.task_count(subtopology);
            tasks.push(task_count);
            for &topic in &subtopology.sources {
                subtopology_by_source.insert(topic, id);
            }

            if subtopology.is_global {
                continue;
            }
            for store in &subtopology.stores {
                internal.push(InternalTopic {
                    name: topology.topics()[store.changelog].clone(),
                    partitions: task_count,
                    configs: changelog_configs(store.kind),
                    has_windows: matches!(store.kind, StoreKind::Windowed { .. }),
                });
                subtopology_by_changelog.insert(store.changelog, id);
            }
        }

        Ok(ResolvedTopology {
            subtopology_by_source,
            topic_indexes: topology.topics().iter().cloned().zip(0..).collect(),
            subtopologies,
            subtopology_by_changelog,
            internal,
            tasks,
        })
    }

    /// Returns all tasks of the application.
    pub(crate) fn all_tasks(&self) -> BTreeSet<TaskId> {
        let mut tasks = BTreeSet::new();
        for (subtopology, &count) in self.tasks.iter().enumerate() {
            if !self.subtopologies[subtopology].is_global {
                tasks.extend((0..count).map(|partition| TaskId {
                    subtopology,
                    partition,
                }));
            }
        }
        tasks
    }

    /// Returns whether the task exists in the current topology and has stores. This can be false for a task found on
    /// disk, whose state may have been left by an older topology.
    pub(crate) fn has_state(&self, task: TaskId) -> bool {
        let has_stores = self
            .subtopologies
            .get(task.subtopology)
            .is_some_and(|part| !part.stores.is_empty());
        has_stores && task.partition < self.tasks[task.subtopology]
    }

    /// Fails if `tasks` includes a stateful task for an input partition that was added after startup. The changelog
    /// topics have no partition for such a task.
    pub(crate) fn check_added_partitions(
        &self,
        topology: &Topology,
        tasks: &BTreeSet<TaskId>,
    ) -> Result<(), Error> {
        let added_task = tasks.iter().find(|task| {
            let is_stateful = !self.subtopologies[task.subtopology].stores.is_empty();
            is_stateful && task.partition >= self.task_count(task.subtopology)
        });
        let Some(task) = added_task else {
            return Ok(());
        };

        let topics = self.subtopologies[task.subtopology]
            .sources
            .iter()
            .map(|&topic| &*topology.topics()[topic]);
        Err(Error::partitions_changed(format!(
            "a topic has more partitions than when the application first started, which changes the partitioning of \
             its state (input topics: {})",
            topics.collect::<Vec<_>>().join(", ")
        )))
    }

    /// Finds the key-value store with this name. Returns the ID of the subtopology that owns it, and that subtopology's
    /// number of tasks.
    pub(crate) fn find_store(&self, name: &str) -> Option<(usize, usize)> {
        let owns_store = |subtopology: &Subtopology| {
            let mut stores = subtopology.stores.iter();
            !subtopology.is_global
                && stores.any(|store| store.name == name && store.kind == StoreKind::KeyValue)
        };
        let subtopology = self.subtopologies.iter().position(owns_store)?;
        Some((subtopology, usize::try_from(self.tasks[subtopology]).ok()?))
    }

    pub(crate) fn task_count(&self, subtopology: usize) -> i32 {
        self.tasks[subtopology]
    }
}

/// The partition count of each source topic.
struct PartitionCounts {
    by_topic: BTreeMap<usize, i32>,
}

impl PartitionCounts {
    /// Determines the partition count of every topic that a subtopology reads. The user's topics must exist. A
    /// repartition topic takes its count from the topics that feed it, or that it is joined with.
    fn for_source_topics(
        topology: &Topology,
        subtopologies: &[Subtopology],
        count: impl Fn(&str) -> Option<i32>,
    ) -> Result<PartitionCounts, Error> {
        let mut by_topic = BTreeMap::new();
        let mut missing = Vec::new();
        let mut to_derive = BTreeSet::new();
        for &topic in subtopologies
            .iter()
            .flat_map(|subtopology| &subtopology.sources)
        {
            let name = &topology.topics()[topic];
            let is_internal = topology.is_internal(topic);
            // With watermarks, any number of tasks can feed a repartition topic. An existing one therefore keeps its
            // partitions, and the state behind it stays valid when partitions are added to a source topic.
            let keeps_existing_count = !is_internal || topology.tracks_event_time();

            if topology.has_single_partition(topic) {
                by_topic.insert(topic, 1);
            } else if keeps_existing_count && let Some(count) = count(name) {
                by_topic.insert(topic, count);
            } else if is_internal {
                to_derive.insert(topic);
            } else {
                missing.push(&**name);
            }
        }

        if !missing.is_empty() {
            let topics = missing.join(", ");
            return Err(Error::Invalid(format!(
                "the application reads topics that do not exist; create them: {topics}"
            )));
        }

        let mut counts = PartitionCounts { by_topic };
        counts.derive_repartition_counts(topology, subtopologies, to_derive)?;
        for subtopology in subtopologies {
            for together in &subtopology.copartitioned {
                counts.enforce_copartitioning(topology, together)?;
            }
        }

        Ok(counts)
    }

    /// Gives each repartition topic the partition count of its largest upstream topic.
    fn derive_repartition_counts(
        &mut self,
        topology: &Topology,
        subtopologies: &[Subtopology],
        mut unknown: BTreeSet<usize>,
    ) -> Result<(), Error> {
        while !unknown.is_empty() {
            let derived = self.derivable_counts(subtopologies, &unknown);
            if derived.is_empty() {
                let names: Vec<&str> = unknown
                    .iter()
                    .map(|&topic| &*topology.topics()[topic])
                    .collect();
                let names = names.join(", ");
                return Err(Error::Invalid(format!(
                    "cannot determine the partition count of these topics: {names}"
                )));
            }

            for (topic, count) in derived {
                unknown.remove(&topic);
                self.by_topic.insert(topic, count);
            }
        }
        Ok(())
    }

    /// Returns the `unknown` topics whose partition count can be derived next, each with that count.
    fn derivable_counts(
        &self,
        subtopologies: &[Subtopology],
        unknown: &BTreeSet<usize>,
    ) -> Vec<(usize, i32)> {
        let mut complete = Vec::new();
        let mut partial = Vec::new();
        for &topic in unknown {
            let upstream = self.upstream_counts(subtopologies, topic);
            let Some(&largest) = upstream.iter().flatten().max() else {
                continue;
            };
            if upstream.contains(&None) {
                partial.push((topic, largest));
            } else {
                complete.push((topic, largest));
            }
        }

        // A foreign-key join's subscription topic and response topic depend on each other, so neither partition
        // count can be resolved first. Break the cycle by deriving each count from the topic's other inputs.
        if complete.is_empty() {
            partial
        } else {
            complete
        }
    }

    /// Returns the partition counts of the other topics that the writers of `topic` read, with `None` for each count
    /// that is not known yet.
    fn upstream_counts(&self, subtopologies: &[Subtopology], topic: usize) -> Vec<Option<i32>> {
        let writers = subtopologies
            .iter()
            .filter(|subtopology| subtopology.sinks.contains(&topic));
        let upstream_topics = writers
            .flat_map(|writer| &writer.sources)
            .filter(|&&source| source != topic);

        upstream_topics
            .map(|source| self.by_topic.get(source).copied())
            .collect()
    }

    /// Enforces co-partitioning of joined topics. Internal topics adopt the partition count of the user's topics.
    fn enforce_copartitioning(
        &mut self,
        topology: &Topology,
        together: &[usize],
    ) -> Result<(), Error> {
        let (internal, external): (Vec<usize>, Vec<usize>) = together
            .iter()
            .partition(|&&topic| topology.is_internal(topic));

        let external_counts: BTreeSet<i32> =
            external.iter().map(|topic| self.by_topic[topic]).collect();
        if external_counts.len() > 1 {
            let descriptions: Vec<String> = external
                .iter()
                .map(|topic| format!("{} has {}", topology.topics()[*topic], self.by_topic[topic]))
                .collect();
            let problem = format!(
                "joined topics must have the same number of partitions, but {}",
                descriptions.join(", ")
            );
            return Err(Error::Partitioning {
                problem,
                remedy: "call `repartition()` before the join",
            });
        }

        let common_count = match external_counts.first() {
            Some(&count) => Some(count),
            None => internal.iter().map(|topic| self.by_topic[topic]).max(),
        };
        if let Some(count) = common_count {
            for topic in internal {
                self.by_topic.insert(topic, count);
            }
        }
        Ok(())
    }

    /// Returns the number of tasks of a subtopology, which is the highest partition count among its source topics.
    fn task_count(&self, subtopology: &Subtopology) -> i32 {
        subtopology
            .sources
            .iter()
            .map(|topic| self.by_topic[topic])
            .max()
            .unwrap_or(0)
    }
}

fn repartition_configs() -> BTreeMap<&'static str, String> {
    BTreeMap::from([
        ("cleanup.policy", "delete".to_owned()),
        ("message.timestamp.type", "CreateTime".to_owned()),
        // Disable time-based retention, because the application itself deletes records from a repartition topic once it
        // has processed them.
        ("retention.ms", "-1".to_owned()),
        ("segment.bytes", (50 * 1024 * 1024).to_string()),
    ])
}

fn changelog_configs(kind: StoreKind) -> BTreeMap<&'static str, String> {
    let mut configs = BTreeMap::from([
        ("cleanup.policy", "compact".to_owned()),
        ("message.timestamp.type", "CreateTime".to_owned()),
    ]);

    match kind {
        StoreKind::KeyValue | StoreKind::Suppressed => {}
        StoreKind::Versioned { history_ms } => {
            let lag_ms = history_ms.saturating_add(EXTRA_CHANGELOG_RETENTION_MS);
            configs.insert("min.compaction.lag.ms", lag_ms.to_string());
        }
        StoreKind::Windowed { retention_ms } => {
            let retention_ms = retention_ms.saturating_add(EXTRA_CHANGELOG_RETENTION_MS);
            configs.insert("cleanup.policy", "compact,delete".to_owned());
            configs.insert("retention.ms", retention_ms.to_string());
        }
    }

    configs
}

#[cfg(test)]
mod tests;
