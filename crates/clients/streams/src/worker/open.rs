//! Opens a thread's assigned tasks, loading their stores, operator timestamps and starting offsets.

use super::Worker;
use super::membership::ThreadAssignment;
use crate::active_task::{ActiveTask, InputPartition};
use crate::error::Error;
use crate::task_id::TaskId;
use crate::{assignor, offset_metadata};
use client::{Admin, Assignment, CommittedOffset, Isolation, Start, TopicPartition};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use streams_dsl::{StateStore, Task};
use types::{CollectMap, Offset, PartitionId};

/// The ListOffsets timestamp for the end of a log.
const LATEST_TIMESTAMP: i64 = -1;

type CommittedOffsets = BTreeMap<TopicPartition, CommittedOffset>;
/// The end offsets of changelog partitions.
type ChangelogEndOffsets = BTreeMap<(Arc<str>, i32), Offset>;

impl Worker {
    /// Opens the active and standby tasks of an assignment.
    pub(super) async fn open_assigned_tasks(
        &mut self,
        share: &ThreadAssignment,
    ) -> Result<(), Error> {
        let (tasks, standbys) = match share {
            ThreadAssignment::All => (self.shared.resolved_topology.all_tasks(), BTreeSet::new()),
            ThreadAssignment::Tasks { active, standbys } => {
                self.fence_sole_member().await?;
                (active.clone(), standbys.clone())
            }
            ThreadAssignment::Assigned(assigned) => {
                self.fence_sole_member().await?;
                (
                    self.assigned_tasks(assigned)?,
                    assignor::decode_standby_tasks(&assigned.user_data),
                )
            }
        };
        self.shared
            .resolved_topology
            .check_added_partitions(&self.shared.topology, &tasks)?;
        // Fetching the committed offsets waits for transactions that other members left open, because the offsets are
        // not final until those transactions end.
        let admin = Admin::new(self.client.clone());
        let committed = admin
            .group_offsets(&self.shared.application, self.shared.options.isolation())
            .await?;
        let ends = self.changelog_end_offsets(&(&tasks | &standbys)).await?;
        for id in tasks {
            let inputs = self.assign_input_partitions(id, &committed).await?;
            let clocks = self.committed_clocks(&inputs, id, &committed);
            let mut task = self.open_task(id, &clocks, inputs, &ends)?;
            if self.shared.options.cache_entries_max > 0 {
                task.task.enable_record_cache();
            }

            // Without a committed offset, a restart could not tell that records were deleted before they were read.
            task.is_dirty = task.inputs.iter().any(|input| {
                let is_source = !self.shared.topology.is_internal(input.topic);
                is_source && !committed.contains_key(&(input.name.to_string(), id.partition))
            });

            self.tasks.insert(id, Box::new(task));
        }
        for id in standbys {
            let task = self.open_task(id, &[], Vec::new(), &ends)?;
            self.standbys.add(&self.shared, task).await?;
        }
        if !self.tasks.is_empty() {
            let names: Vec<String> = self.tasks.keys().map(TaskId::to_string).collect();
            tracing::info!(
                "thread {} is assigned tasks {}",
                self.thread_index,
                names.join(" ")
            );
        }
        Ok(())
    }

    fn assigned_tasks(&self, assigned: &Assignment) -> Result<BTreeSet<TaskId>, Error> {
        let layout = &self.shared.resolved_topology;
        let mut tasks = BTreeSet::new();
        for (topic, partitions) in &assigned.partitions {
            let reader = layout
                .topic_indexes
                .get(&**topic)
                .and_then(|topic| layout.subtopology_by_source.get(topic));
            // The group leader may have assigned a topic that matches a source pattern but that this process has not
            // discovered yet.
            let reader = reader
                .copied()
                .or_else(|| self.shared.topology.subtopology_matching(topic));
            let subtopology =
                reader.ok_or_else(|| topology_mismatch_error(&self.shared.application, topic))?;
            tasks.extend(partitions.iter().map(|&partition| TaskId {
                subtopology,
                partition,
            }));
        }
        Ok(tasks)
    }

    fn open_task(
        &self,
        id: TaskId,
        clocks: &[i64],
        inputs: Vec<InputPartition>,
        ends: &ChangelogEndOffsets,
    ) -> Result<ActiveTask, Error> {
        let mut stores = self.open_stores(id, ends)?;
        let open = |name: &str| {
            stores
                .remove(name)
                .expect("the subtopology should list all of its stores")
        };
        let task = Task::new(
            &self.shared.topology,
            id.subtopology,
            PartitionId(id.partition),
            clocks,
            open,
        );
        Ok(ActiveTask::new(id, task, inputs))
    }

    /// Returns the end offsets of the tasks' changelogs, including records of open transactions.
    async fn changelog_end_offsets(
        &self,
        tasks: &BTreeSet<TaskId>,
    ) -> Result<ChangelogEndOffsets, Error> {
        let topics = self.shared.topology.topics();
        let changelogs = tasks.iter().flat_map(|task| {
            let stores = &self.shared.resolved_topology.subtopologies[task.subtopology].stores;
            stores
                .iter()
                .map(|store| (topics[store.changelog].clone(), task.partition))
        });
        let changelogs: Vec<(Arc<str>, i32)> = changelogs.collect();
        let partitions: Vec<(&str, i32)> = changelogs
            .iter()
            .map(|(topic, partition)| (&**topic, *partition))
            .collect();
        let ends = self
            .client
            .list_offsets(&partitions, LATEST_TIMESTAMP, Isolation::ReadUncommitted)
            .await?;
        Ok(ends
            .into_iter()
            .map(|((topic, partition), end)| ((Arc::from(topic), partition), Offset(end)))
            .collect_map())
    }

    /// Starts reading a task's input partitions.
    async fn assign_input_partitions(
        &mut self,
        id: TaskId,
        committed: &CommittedOffsets,
    ) -> Result<Vec<InputPartition>, Error> {
        let mut inputs = Vec::new();
        for &topic in &self.shared.resolved_topology.subtopologies[id.subtopology].sources {
            let name = self.shared.topology.topics()[topic].clone();
            let described = self.client.refresh_topic(&name, false).await?;
            self.shared.source_topic_ids.check_id(&name, described.id)?;

            if usize::try_from(id.partition)
                .is_ok_and(|partition| partition >= described.partitions.len())
            {
                continue;
            }
            let known = committed.get(&(name.to_string(), id.partition));
            let start_position = match self.shared.topology.is_internal(topic) {
                true => Start::Earliest,
                false => self.shared.options.start.unwrap_or(Start::Earliest),
            };
            let start = known.map_or(start_position, |known| Start::Offset(known.offset));
            let position = self.consumer.assign(&name, id.partition, start).await?;
            inputs.push(InputPartition::new(
                topic,
                name,
                position,
                known.map_or(0, |known| known.offset),
            ));
        }
        Ok(inputs)
    }

    /// Returns the operator timestamps, such as the stream time, that were stored in the metadata of the task's
    /// committed offsets. If the input partitions have different values because they were committed at different times,
    /// takes the maximum of each.
    fn committed_clocks(
        &self,
        inputs: &[InputPartition],
        id: TaskId,
        committed: &CommittedOffsets,
    ) -> Vec<i64> {
        let count = self.shared.topology.clock_count();
        let known = inputs
            .iter()
            .filter_map(|input| committed.get(&(input.name.to_string(), id.partition)));
        known
            .map(|known| offset_metadata::decode_clocks(&known.metadata, count))
            .fold(vec![-1; count], |clocks, others| {
                clocks
                    .into_iter()
                    .zip(others)
                    .map(|(clock, other)| clock.max(other))
                    .collect()
            })
    }

    fn open_stores(
        &self,
        id: TaskId,
        ends: &ChangelogEndOffsets,
    ) -> Result<BTreeMap<String, Box<dyn StateStore>>, Error> {
        let stores = &self.shared.resolved_topology.subtopologies[id.subtopology].stores;
        let open = |store: &streams_dsl::Store| {
            let changelog = &self.shared.topology.topics()[store.changelog];
            let end = ends
                .get(&(changelog.clone(), id.partition))
                .copied()
                .unwrap_or_default();
            let opened =
                self.shared
                    .stores
                    .open(id, &store.name, self.shared.internal[changelog], end)?;
            Ok((store.name.clone(), opened))
        };
        stores.iter().map(open).collect()
    }
}

fn topology_mismatch_error(application: &str, topic: &str) -> Error {
    Error::Invalid(format!(
        "the leader of group {application} runs a different topology: it assigned {topic}, which this instance does \
         not read; stop the old instances first, or use a different application ID for the new topology"
    ))
}
