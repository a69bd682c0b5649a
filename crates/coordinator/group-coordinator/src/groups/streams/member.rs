//! A member of a streams group: one thread of an application.

use super::tasks::{Task, TaskRole, Tasks, collect_tasks, group_by_subtopology};
use protocol::messages::streams_group_current_member_assignment_value::{
    StreamsGroupCurrentMemberAssignmentValue, TaskIds,
};
use protocol::messages::streams_group_member_metadata_value::StreamsGroupMemberMetadataValue;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A member's reconciliation state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemberState {
    /// The member owns its full target assignment for its epoch.
    #[default]
    Stable,
    /// The member must revoke tasks before it can advance.
    UnrevokedTasks,
    /// The member is waiting for other members to release tasks.
    UnreleasedTasks,
    /// An unrecognized state, which a newer broker version wrote to the log.
    Unknown,
}

impl MemberState {
    fn from_code(code: i8) -> Self {
        match code {
            1 => Self::Stable,
            2 => Self::UnrevokedTasks,
            3 => Self::UnreleasedTasks,
            _ => Self::Unknown,
        }
    }

    fn code(self) -> i8 {
        match self {
            Self::Stable => 1,
            Self::UnrevokedTasks => 2,
            Self::UnreleasedTasks => 3,
            Self::Unknown => 127,
        }
    }
}

/// A member of a streams group.
#[derive(Clone, Debug, PartialEq)]
pub struct Member {
    /// The member's metadata, as stored in the log.
    pub metadata: StreamsGroupMemberMetadataValue<'static>,
    /// The reconciliation state.
    pub state: MemberState,
    /// The member epoch: the target epoch that the member has reached.
    pub epoch: i32,
    /// The previous member epoch.
    pub previous_epoch: i32,
    /// The assigned tasks.
    pub assigned: Tasks,
    /// The tasks pending revocation.
    pub tasks_pending_revocation: Tasks,
    /// The epoch at which each active task was assigned, including tasks pending revocation.
    pub task_epochs: BTreeMap<Task, i32>,
}

impl Default for Member {
    fn default() -> Self {
        Self {
            metadata: StreamsGroupMemberMetadataValue::default(),
            state: MemberState::Stable,
            epoch: 0,
            previous_epoch: -1,
            assigned: Tasks::default(),
            tasks_pending_revocation: Tasks::default(),
            task_epochs: BTreeMap::new(),
        }
    }
}

impl Member {
    /// Returns whether the member is stable at `epoch`, which means that it owns its whole target assignment for that
    /// epoch.
    #[must_use]
    pub fn has_reconciled_to(&self, epoch: i32) -> bool {
        self.state == MemberState::Stable && self.epoch == epoch
    }

    /// Returns the member's process ID. Two threads of one process cannot hold a task's local state at the same time.
    pub(super) fn process_id(&self) -> &str {
        &self.metadata.process_id
    }

    /// Returns whether the task is assigned to the member in `role`, or is pending revocation in that role.
    pub(super) fn owns_task(&self, task: &Task, role: TaskRole) -> bool {
        self.assigned.in_role(role).contains(task)
            || self.tasks_pending_revocation.in_role(role).contains(task)
    }

    pub(super) fn advance_to_epoch(&mut self, epoch: i32) {
        self.previous_epoch = self.epoch;
        self.epoch = epoch;
    }

    pub(super) fn apply_current(&mut self, value: &StreamsGroupCurrentMemberAssignmentValue<'_>) {
        self.epoch = value.member_epoch;
        self.previous_epoch = value.previous_member_epoch;
        self.state = MemberState::from_code(value.state);

        self.assigned = Tasks {
            active: from_task_ids(&value.active_tasks),
            standby: from_task_ids(&value.standby_tasks),
            warmup: from_task_ids(&value.warmup_tasks),
        };
        self.tasks_pending_revocation = Tasks {
            active: from_task_ids(&value.active_tasks_pending_revocation),
            standby: from_task_ids(&value.standby_tasks_pending_revocation),
            warmup: from_task_ids(&value.warmup_tasks_pending_revocation),
        };

        let active = value
            .active_tasks
            .iter()
            .chain(&value.active_tasks_pending_revocation);
        self.task_epochs = task_epochs(active, value.member_epoch);
    }

    pub(super) fn to_assignment_record_value(
        &self,
    ) -> StreamsGroupCurrentMemberAssignmentValue<'static> {
        let revoking = &self.tasks_pending_revocation;

        StreamsGroupCurrentMemberAssignmentValue {
            member_epoch: self.epoch,
            previous_member_epoch: self.previous_epoch,
            state: self.state.code(),
            active_tasks: self.to_task_ids_with_epochs(&self.assigned.active),
            standby_tasks: to_task_ids(&self.assigned.standby),
            warmup_tasks: to_task_ids(&self.assigned.warmup),
            active_tasks_pending_revocation: self.to_task_ids_with_epochs(&revoking.active),
            standby_tasks_pending_revocation: to_task_ids(&revoking.standby),
            warmup_tasks_pending_revocation: to_task_ids(&revoking.warmup),
            ..StreamsGroupCurrentMemberAssignmentValue::default()
        }
    }

    /// Converts active tasks to the record format, with the epoch at which each was assigned.
    fn to_task_ids_with_epochs(&self, tasks: &BTreeSet<Task>) -> Vec<TaskIds<'static>> {
        let mut epochs = tasks
            .iter()
            .map(|task| self.task_epochs.get(task).copied().unwrap_or(self.epoch));

        // The entries list the tasks in the same order as `epochs`.
        let mut entries = to_task_ids(tasks);
        for entry in &mut entries {
            entry.assignment_epochs = Some(epochs.by_ref().take(entry.partitions.len()).collect());
        }

        entries
    }
}

fn to_task_ids(tasks: &BTreeSet<Task>) -> Vec<TaskIds<'static>> {
    group_by_subtopology(tasks, |subtopology_id, partitions| TaskIds {
        subtopology_id,
        partitions,
        ..TaskIds::default()
    })
}

fn from_task_ids(listed: &[TaskIds<'_>]) -> BTreeSet<Task> {
    collect_tasks(
        listed
            .iter()
            .map(|ids| (&*ids.subtopology_id, &*ids.partitions)),
    )
}

/// Returns the epoch at which each task was assigned to the member. Records written by Kafka before 4.4 do not store
/// these epochs, so the member epoch is used instead.
fn task_epochs<'a>(
    listed: impl Iterator<Item = &'a TaskIds<'a>>,
    epoch: i32,
) -> BTreeMap<Task, i32> {
    let mut task_epochs = BTreeMap::new();
    for ids in listed {
        let subtopology: Arc<str> = (&*ids.subtopology_id).into();
        for (index, partition) in ids.partitions.iter().enumerate() {
            let assignment_epoch = match &ids.assignment_epochs {
                Some(epochs) if epochs.len() == ids.partitions.len() => epochs[index],
                _ => epoch.max(0),
            };
            task_epochs.insert((Arc::clone(&subtopology), *partition), assignment_epoch);
        }
    }

    task_epochs
}
