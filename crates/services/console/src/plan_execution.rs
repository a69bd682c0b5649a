//! The state of a reassignment plan that runs in the background, and the progress of its partitions.
//!
//! A plan starts as running, and ends as completed, stopped or failed. Moves that the user adds while it runs are
//! queued, and become part of it. This module does no I/O.

use admin_tools::plan::{ExecutionOptions, PlannedReassignment, Schedule};
use client::{Reassignment, TopicMetadata};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use tokio::sync::Notify;
use types::CollectMap;

/// A plan that the console executes, or has executed, in the background.
pub(crate) struct PlanExecution {
    plan: Vec<PlannedReassignment>,
    /// The parts of `plan` that have not started. A partition is in at most one part, which limits their number.
    queue: VecDeque<(Schedule, ExecutionOptions)>,
    state: ExecutionState,
    /// The latest progress report, or the error.
    status: String,
    stop: Arc<Notify>,
    /// The progress at the first request after the end of the plan, so that later reassignments do not change it.
    final_progress: Option<PlanProgress>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ExecutionState {
    Running,
    Completed,
    Stopped,
    Failed,
}

impl PlanExecution {
    /// Creates a running execution without moves. [`PlanExecution::request_stop`] notifies `stop`.
    pub(crate) fn new(stop: Arc<Notify>) -> PlanExecution {
        PlanExecution {
            plan: Vec::new(),
            queue: VecDeque::new(),
            state: ExecutionState::Running,
            status: String::new(),
            stop,
            final_progress: None,
        }
    }

    /// Returns the first of `moves` whose partition is already part of the plan.
    pub(crate) fn first_repeated<'m>(
        &self,
        moves: &'m [PlannedReassignment],
    ) -> Option<&'m PlannedReassignment> {
        let key = |planned: &PlannedReassignment| {
            (planned.current.topic.clone(), planned.current.partition)
        };
        let planned: BTreeSet<_> = self.plan.iter().map(key).collect();
        moves.iter().find(|added| planned.contains(&key(added)))
    }

    /// Adds `moves`, which `schedule` orders, after all others.
    pub(crate) fn enqueue(
        &mut self,
        moves: Vec<PlannedReassignment>,
        schedule: Schedule,
        options: ExecutionOptions,
    ) {
        assert!(
            self.is_running(),
            "moves were added to a plan that has ended"
        );
        self.plan.extend(moves);
        self.queue.push_back((schedule, options));
    }

    /// Returns the next part of the plan. If there is none, the plan is completed.
    pub(crate) fn next_part(&mut self) -> Option<(Schedule, ExecutionOptions)> {
        let part = self.queue.pop_front();
        if part.is_none() {
            self.record_state(ExecutionState::Completed, "");
        }
        part
    }

    pub(crate) fn record_state(&mut self, state: ExecutionState, status: &str) {
        self.state = state;
        status.clone_into(&mut self.status);
    }

    pub(crate) fn request_stop(&self) {
        self.stop.notify_one();
    }

    pub(crate) fn has_final_progress(&self) -> bool {
        self.final_progress.is_some()
    }

    pub(crate) fn is_running(&self) -> bool {
        self.state == ExecutionState::Running
    }

    /// Describes the execution. `had_ended` says whether it ended before `cluster` was loaded, which makes this
    /// progress final.
    pub(crate) fn describe(&mut self, cluster: &ClusterProgress, had_ended: bool) -> ExecutionView {
        let mut progress = match &self.final_progress {
            Some(progress) => progress.clone(),
            None => cluster.plan_progress(&self.plan),
        };

        // A broker's metadata can trail the controller, so a completed plan does not depend on it.
        if self.state == ExecutionState::Completed {
            progress.done = progress.partitions;
            progress.copied_bytes = progress.total_bytes;
        }

        if had_ended && !self.is_running() {
            self.final_progress = Some(progress.clone());
        }

        ExecutionView {
            state: self.state,
            status: self.status.clone(),
            progress,
        }
    }
}

/// Sizes in bytes, by topic, partition and broker.
pub(crate) type ReplicaSizes = BTreeMap<(String, i32, i32), i64>;

/// The reassignments in progress, and the metadata and replica sizes that show how far they are.
pub(crate) struct ClusterProgress {
    pub(crate) running: Vec<Reassignment>,
    pub(crate) topics: Vec<TopicMetadata>,
    pub(crate) sizes: ReplicaSizes,
}

#[derive(Serialize)]
pub(crate) struct RunningMove<'a> {
    topic: &'a str,
    partition: i32,
    replicas: &'a [i32],
    adding: &'a [i32],
    removing: &'a [i32],
    /// The bytes that the new replicas have copied.
    copied_bytes: u64,
    /// The bytes that the new replicas must copy in total.
    total_bytes: u64,
}

#[derive(Serialize)]
pub(crate) struct ExecutionView {
    state: ExecutionState,
    status: String,
    progress: PlanProgress,
}

#[derive(Clone, Default, Serialize)]
struct PlanProgress {
    partitions: usize,
    done: usize,
    copied_bytes: u64,
    total_bytes: u64,
    /// The partitions that are being reassigned, as `TOPIC-PARTITION`.
    moving: Vec<String>,
}

impl ClusterProgress {
    pub(crate) fn running_move<'a>(&self, reassignment: &'a Reassignment) -> RunningMove<'a> {
        let size_on = |broker: &i32| {
            let replica = (reassignment.topic.clone(), reassignment.partition, *broker);
            self.sizes
                .get(&replica)
                .map_or(0, |size| size.unsigned_abs())
        };
        let largest_size = reassignment.replicas.iter().map(size_on).max().unwrap_or(0);

        RunningMove {
            topic: &reassignment.topic,
            partition: reassignment.partition,
            replicas: &reassignment.replicas,
            adding: &reassignment.adding,
            removing: &reassignment.removing,
            copied_bytes: reassignment.adding.iter().map(size_on).sum(),
            total_bytes: largest_size * reassignment.adding.len() as u64,
        }
    }

    /// Measures the progress of `plan`. A partition is done if it has its target replicas and is not being reassigned,
    /// or if it has been deleted.
    fn plan_progress(&self, plan: &[PlannedReassignment]) -> PlanProgress {
        let running: BTreeMap<_, _> = self
            .running
            .iter()
            .map(|reassignment| ((&reassignment.topic, reassignment.partition), reassignment))
            .collect_map();

        let current_replicas = self.replicas_by_partition();

        let mut progress = PlanProgress {
            partitions: plan.len(),
            ..PlanProgress::default()
        };
        for planned in plan {
            let topic = &planned.current.topic;
            let partition = planned.current.partition;
            let planned_bytes = bytes_to_copy(planned);
            progress.total_bytes += planned_bytes;

            if let Some(reassignment) = running.get(&(topic, partition)) {
                let copied_bytes = self.running_move(reassignment).copied_bytes;
                progress.copied_bytes += copied_bytes.min(planned_bytes);
                progress.moving.push(format!("{topic}-{partition}"));
            } else if current_replicas
                .get(&(topic, partition))
                .is_none_or(|replicas| **replicas == planned.target_replicas)
            {
                progress.done += 1;
                progress.copied_bytes += planned_bytes;
            }
        }
        progress
    }

    fn replicas_by_partition(&self) -> BTreeMap<(&String, i32), &Vec<i32>> {
        let mut replicas = BTreeMap::new();
        for topic in &self.topics {
            for partition in &topic.partitions {
                replicas.insert((&topic.name, partition.partition), &partition.replicas);
            }
        }
        replicas
    }
}

pub(crate) fn bytes_to_copy(planned: &PlannedReassignment) -> u64 {
    planned.current.size_bytes * planned.added_replicas().count() as u64
}

#[cfg(test)]
mod tests {
    use super::{
        ClusterProgress, ExecutionOptions, PlanExecution, PlannedReassignment, ReplicaSizes,
        Schedule,
    };
    use admin_tools::plan::{ClusterLoad, Reason, ReplicaAssignment};
    use std::sync::Arc;

    fn moves(partition: i32) -> Vec<PlannedReassignment> {
        let current = ReplicaAssignment {
            topic: "t".to_owned(),
            partition,
            replicas: vec![1],
            size_bytes: 7,
        };
        vec![PlannedReassignment {
            current,
            target_replicas: vec![2],
            reason: Reason::Requested,
        }]
    }

    #[test]
    fn plan_completes_only_after_its_queued_moves() {
        let mut execution = PlanExecution::new(Arc::default());
        for partition in 0..2 {
            assert!(execution.first_repeated(&moves(partition)).is_none());
            let schedule = Schedule::new(&ClusterLoad::default(), moves(partition));
            execution.enqueue(moves(partition), schedule, ExecutionOptions::default());
        }
        assert!(execution.first_repeated(&moves(0)).is_some());

        let steps = [(); 3].map(|()| (execution.next_part().is_some(), execution.is_running()));
        assert_eq!(steps, [(true, true), (true, true), (false, false)]);
    }

    #[test]
    fn deleted_partition_counts_as_done() {
        let cluster = ClusterProgress {
            running: Vec::new(),
            topics: Vec::new(),
            sizes: ReplicaSizes::new(),
        };
        assert_eq!(cluster.plan_progress(&moves(0)).done, 1);
    }
}
