//! Maps a topology onto a cluster's topics: the partition counts and configs of its internal topics, and the resulting
//! tasks. Performs no I/O. The counts and configs match Kafka Streams.

use crate::error::Error;
use crate::task_id::TaskId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use streams_dsl::{StoreKind, Subtopology, Topology};

/// Extra changelog retention that Kafka Streams adds for window stores
/// (`windowstore.changelog.additional.retention.ms`).
const EXTRA_CHANGELOG_RETENTION_MS: i64 = 24 * 60 * 60 * 1000;

/// A repartition or changelog topic created for the application.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InternalTopic {
    pub(crate) name: Arc<str>,
    pub(crate) partitions: i32,
    pub(crate) configs: BTreeMap<&'static str, String>,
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
        for (&topic, &partitions) in counts
            .0
            .iter()
            .filter(|(topic, _)| topology.is_internal(**topic))
        {
            internal.push(InternalTopic {
                name: topology.topics()[topic].clone(),
                partitions,
                configs: repartition_configs(),
            });
        }
        let mut subtopology_by_changelog = BTreeMap::new();
        for (id, subtopology) in subtopologies
            .iter()
            .enumerate()
            .filter(|(_, subtopology)| !subtopology.is_global)
        {
            for store in &subtopology.stores {
                let name = topology.topics()[store.changelog].clone();
                let (partitions, configs) = (
                    counts.task_count(subtopology),
                    changelog_configs(store.kind),
                );
                internal.push(InternalTopic {
                    name,
                    partitions,
                    configs,
                });
                subtopology_by_changelog.insert(store.changelog, id);
            }
        }
        let tasks = subtopologies
            .iter()
            .map(|subtopology| counts.task_count(subtopology))
            .collect();
        let reads = |(id, subtopology): (usize, &Subtopology)| {
            subtopology
                .sources
                .iter()
                .map(|&topic| (topic, id))
                .collect::<Vec<_>>()
        };
        Ok(ResolvedTopology {
            subtopology_by_source: subtopologies.iter().enumerate().flat_map(reads).collect(),
            topic_indexes: topology.topics().iter().cloned().zip(0..).collect(),
            subtopologies,
            subtopology_by_changelog,
            internal,
            tasks,
        })
    }

    /// Returns all tasks of the application.
    pub(crate) fn all_tasks(&self) -> BTreeSet<TaskId> {
        let tasks_for = |(subtopology, &count): (usize, &i32)| {
            (0..count).map(move |partition| TaskId {
                subtopology,
                partition,
            })
        };
        let with_tasks = self
            .tasks
            .iter()
            .enumerate()
            .filter(|(id, _)| !self.subtopologies[*id].is_global);
        with_tasks.flat_map(tasks_for).collect()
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
        let is_new = |task: &&TaskId| {
            task.partition >= self.tasks[task.subtopology]
                && !self.subtopologies[task.subtopology].stores.is_empty()
        };
        let Some(task) = tasks.iter().find(is_new) else {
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
        let has = |subtopology: &Subtopology| {
            let mut stores = subtopology.stores.iter();
            !subtopology.is_global
                && stores.any(|store| store.name == name && store.kind == StoreKind::KeyValue)
        };
        let subtopology = self.subtopologies.iter().position(has)?;
        Some((subtopology, usize::try_from(self.tasks[subtopology]).ok()?))
    }

    pub(crate) fn task_count(&self, subtopology: usize) -> i32 {
        self.tasks[subtopology]
    }
}

/// The partition count of each source topic.
struct PartitionCounts(BTreeMap<usize, i32>);

impl PartitionCounts {
    fn for_source_topics(
        topology: &Topology,
        subtopologies: &[Subtopology],
        count: impl Fn(&str) -> Option<i32>,
    ) -> Result<PartitionCounts, Error> {
        let mut counts = PartitionCounts(BTreeMap::new());
        let (mut missing, mut unknown) = (Vec::new(), BTreeSet::new());
        for &topic in subtopologies
            .iter()
            .flat_map(|subtopology| &subtopology.sources)
        {
            let name = &topology.topics()[topic];
            // With watermarks, any number of tasks can feed a repartition topic. An existing one therefore keeps its
            // partitions, and the state behind it stays valid when partitions are added to a source topic.
            if topology.has_single_partition(topic) {
                counts.0.insert(topic, 1);
            } else if topology.is_internal(topic)
                && !(topology.tracks_event_time() && count(name).is_some())
            {
                unknown.insert(topic);
            } else if let Some(count) = count(name) {
                counts.0.insert(topic, count);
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
        counts.derive_repartition_counts(topology, subtopologies, unknown)?;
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
            let from_above = |topic: &usize, needs_all: bool| {
                let writers = subtopologies
                    .iter()
                    .filter(|subtopology| subtopology.sinks.contains(topic));
                let sources = writers
                    .flat_map(|writer| &writer.sources)
                    .filter(|source| *source != topic);
                let sizes: Vec<Option<i32>> =
                    sources.map(|source| self.0.get(source).copied()).collect();
                let largest = sizes
                    .iter()
                    .flatten()
                    .max()
                    .filter(|_| !needs_all || !sizes.contains(&None))?;
                Some((*topic, *largest))
            };
            let mut found: Vec<(usize, i32)> = unknown
                .iter()
                .filter_map(|topic| from_above(topic, true))
                .collect();
            if found.is_empty() {
                // A foreign-key join's subscription topic and response topic depend on each other, so neither partition
                // count can be resolved first. Break the cycle by deriving each count from the topic's other inputs.
                found = unknown
                    .iter()
                    .filter_map(|topic| from_above(topic, false))
                    .collect();
            }
            if found.is_empty() {
                let names: Vec<&str> = unknown
                    .iter()
                    .map(|&topic| &*topology.topics()[topic])
                    .collect();
                let names = names.join(", ");
                return Err(Error::Invalid(format!(
                    "cannot determine the partition count of these topics: {names}"
                )));
            }
            for (topic, count) in found {
                unknown.remove(&topic);
                self.0.insert(topic, count);
            }
        }
        Ok(())
    }

    /// Enforces co-partitioning of joined topics. Internal topics adopt the partition count of the user's topics.
    fn enforce_copartitioning(
        &mut self,
        topology: &Topology,
        together: &[usize],
    ) -> Result<(), Error> {
        let (ours, external): (Vec<usize>, Vec<usize>) = together
            .iter()
            .partition(|&&topic| topology.is_internal(topic));
        let numbers: BTreeSet<i32> = external.iter().map(|topic| self.0[topic]).collect();
        if numbers.len() > 1 {
            let each =
                |topic: &usize| format!("{} has {}", topology.topics()[*topic], self.0[topic]);
            let each: Vec<String> = external.iter().map(each).collect();
            let problem = format!(
                "joined topics must have the same number of partitions, but {}",
                each.join(", ")
            );
            return Err(Error::Partitioning {
                problem,
                remedy: "call `repartition()` before the join",
            });
        }
        let number = numbers
            .first()
            .copied()
            .or_else(|| ours.iter().map(|topic| self.0[topic]).max());
        if let Some(number) = number {
            self.0.extend(ours.into_iter().map(|topic| (topic, number)));
        }
        Ok(())
    }

    /// Returns the number of tasks of a subtopology, which is the highest partition count among its source topics.
    fn task_count(&self, subtopology: &Subtopology) -> i32 {
        subtopology
            .sources
            .iter()
            .map(|topic| self.0[topic])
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
    let longer = |millis: i64| {
        millis
            .saturating_add(EXTRA_CHANGELOG_RETENTION_MS)
            .to_string()
    };
    let (policy, more) = match kind {
        StoreKind::KeyValue | StoreKind::Suppressed => ("compact", None),
        StoreKind::Versioned { history_ms } => (
            "compact",
            Some(("min.compaction.lag.ms", longer(history_ms))),
        ),
        StoreKind::Windowed { retention_ms } => (
            "compact,delete",
            Some(("retention.ms", longer(retention_ms))),
        ),
    };
    let always = [
        ("cleanup.policy", policy.to_owned()),
        ("message.timestamp.type", "CreateTime".to_owned()),
    ];
    always.into_iter().chain(more).collect()
}

#[cfg(test)]
mod tests;
