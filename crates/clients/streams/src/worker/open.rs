//! Opens a thread's assigned tasks, loading their stores, operator timestamps and starting offsets.

use super::Worker;
use super::membership::ThreadAssignment;
use crate::active_task::{ActiveTask, InputPartition};
use crate::error::Error;
use crate::task_id::TaskId;
use crate::worker::output_check::OutputTracker;
use crate::{assignor, offset_metadata};
use client::{Admin, Assignment, CommittedOffset, Isolation, ReadPosition, Start, TopicPartition};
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
        assignment: &ThreadAssignment,
    ) -> Result<(), Error> {
        // A thread with all tasks is the sole member, so it would fence its own producer.
        if !matches!(assignment, ThreadAssignment::All) {
            self.fence_sole_member().await?;
        }

        let (tasks, standbys) = match assignment {
            ThreadAssignment::All => (self.shared.resolved_topology.all_tasks(), BTreeSet::new()),
            ThreadAssignment::Tasks { active, standbys } => (active.clone(), standbys.clone()),
            ThreadAssignment::Assigned(assigned) => (
                self.assigned_tasks(assigned)?,
                assignor::decode_standby_tasks(&assigned.user_data),
            ),
        };
        self.shared
            .resolved_topology
            .check_added_partitions(&self.shared.topology, &tasks)?;

        if let Some(sink_writers) = self.shared.options.output_check
            && !tasks.is_empty()
        {
            let audit = OutputTracker::audit(&self.client, &self.shared, sink_writers);
            self.output = Some(audit.await?);
        }

        // Fetching the committed offsets waits for transactions that other members left open, because the offsets are
        // not final until those transactions end.
        let admin = Admin::new(self.client.clone());
        let committed = admin
            .group_offsets(&self.shared.application, self.shared.options.isolation())
            .await?;
        let all_tasks = &tasks | &standbys;
        let ends = self.changelog_end_offsets(&all_tasks).await?;

        for id in tasks {
            let task = self.open_active_task(id, &committed, &ends).await?;
            self.tasks.insert(id, Box::new(task));
        }

        for id in standbys {
            // A standby task reads no input, so it has neither clocks nor input partitions.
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

    /// Opens a task at its committed offsets and starts reading its input partitions.
    async fn open_active_task(
        &mut self,
        id: TaskId,
        committed: &CommittedOffsets,
        ends: &ChangelogEndOffsets,
    ) -> Result<ActiveTask, Error> {
        let inputs = self.assign_input_partitions(id, committed).await?;
        let clocks = self.committed_clocks(&inputs, id, committed);
        let mut task = self.open_task(id, &clocks, inputs, ends)?;
        if self.shared.options.cache_entries_max > 0 {
            task.task.enable_record_cache();
        }

        // Without a committed offset, a restart could not tell that records were deleted before they were read.
        task.is_dirty = task.inputs.iter().any(|input| {
            let is_source = !self.shared.topology.is_internal(input.topic);
            is_source && !committed.contains_key(&(input.name.to_string(), id.partition))
        });
        task.is_dirty |= self
            .output
            .as_ref()
            .is_some_and(OutputTracker::needs_commit);

        Ok(task)
    }

    fn assigned_tasks(&self, assigned: &Assignment) -> Result<BTreeSet<TaskId>, Error> {
        let mut tasks = BTreeSet::new();
        for (topic, partitions) in &assigned.partitions {
            let Some(subtopology) = self.subtopology_reading(topic) else {
                return Err(topology_mismatch_error(&self.shared.application, topic));
            };

            tasks.extend(partitions.iter().map(|&partition| TaskId {
                subtopology,
                partition,
            }));
        }
        Ok(tasks)
    }

    fn subtopology_reading(&self, topic: &str) -> Option<usize> {
        let layout = &self.shared.resolved_topology;
        if let Some(index) = layout.topic_indexes.get(topic)
            && let Some(&subtopology) = layout.subtopology_by_source.get(index)
        {
            return Some(subtopology);
        }

        // The group leader may have assigned a topic that matches a source pattern but that this process has not
        // discovered yet.
        self.shared.topology.subtopology_matching(topic)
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
        let mut partitions: Vec<(&str, i32)> = Vec::new();
        for task in tasks {
            for store in &self.shared.resolved_topology.subtopologies[task.subtopology].stores {
                partitions.push((&topics[store.changelog], task.partition));
            }
        }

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
        let shared = Arc::clone(&self.shared);
        for &topic in &shared.resolved_topology.subtopologies[id.subtopology].sources {
            let name = self.shared.topology.topics()[topic].clone();
            let described = self.client.refresh_topic(&name, false).await?;
            self.shared.source_topic_ids.check_id(&name, described.id)?;

            // A subtopology's source topics can differ in size, so a task may have no partition in some.
            let is_partition_missing = usize::try_from(id.partition)
                .is_ok_and(|partition| partition >= described.partitions.len());
            if is_partition_missing {
                continue;
            }

            let commit = committed.get(&(name.to_string(), id.partition));
            inputs.push(self.assign_input(topic, id.partition, commit).await?);
        }
        Ok(inputs)
    }

    /// Starts reading one input partition after `commit`, or where the application starts if there is none.
    async fn assign_input(
        &mut self,
        topic: usize,
        partition: i32,
        commit: Option<&CommittedOffset>,
    ) -> Result<InputPartition, Error> {
        let name = self.shared.topology.topics()[topic].clone();

        let Some(commit) = commit else {
            // Skipping records of a repartition topic would lose results, so `start` does not apply to it.
            let start = match self.shared.options.start {
                Some(start) if !self.shared.topology.is_internal(topic) => start,
                _ => Start::Earliest,
            };
            let position = self.consumer.assign(&name, partition, start).await?;
            return Ok(InputPartition::new(topic, name, position, 0));
        };

        // With the leader epoch, the first fetch notices if an unclean election has replaced records that were read.
        let position = ReadPosition {
            offset: commit.offset,
            leader_epoch: commit.leader_epoch,
            topic_id: None,
        };
        self.consumer.assign_at(&name, partition, position);

        let mut input = InputPartition::new(topic, name, commit.offset, commit.offset);
        input.has_committed_epoch = commit.leader_epoch >= 0;
        Ok(input)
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
        let mut clocks = vec![offset_metadata::NO_CLOCK; count];

        for input in inputs {
            let Some(commit) = committed.get(&(input.name.to_string(), id.partition)) else {
                continue;
            };
            let input_clocks = offset_metadata::decode_clocks(&commit.metadata, count);
            for (clock, input_clock) in clocks.iter_mut().zip(input_clocks) {
                *clock = input_clock.max(*clock);
            }
        }

        clocks
    }

    fn open_stores(
        &self,
        id: TaskId,
        ends: &ChangelogEndOffsets,
    ) -> Result<BTreeMap<String, Box<dyn StateStore>>, Error> {
        let mut stores = BTreeMap::new();
        for store in &self.shared.resolved_topology.subtopologies[id.subtopology].stores {
            let changelog = &self.shared.topology.topics()[store.changelog];
            let history_id = self.shared.internal[changelog];
            let end = ends
                .get(&(changelog.clone(), id.partition))
                .copied()
                .unwrap_or_default();

            let opened = self.shared.stores.open(id, &store.name, history_id, end)?;
            stores.insert(store.name.clone(), opened);
        }
        Ok(stores)
    }
}

fn topology_mismatch_error(application: &str, topic: &str) -> Error {
    Error::Invalid(format!(
        "the leader of group {application} runs a different topology: it assigned {topic}, which this instance does \
         not read; stop the old instances first, or use a different application ID for the new topology"
    ))
}
