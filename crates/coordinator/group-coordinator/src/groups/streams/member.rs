//! A member of a streams group: one thread of an application.

use super::tasks::{Task, TaskRole, Tasks, collect_tasks, group_by_subtopology};
use protocol::messages::streams_group_current_member_assignment_value::{
    StreamsGroupCurrentMemberAssignmentValue, TaskIds,
};
use protocol::messages::streams_group_member_metadata_value::StreamsGroupMemberMetadataValue;
use std::collections::{BTreeMap, BTreeSet};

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
        let tasks = |listed: &[TaskIds<'_>]| {
            collect_tasks(
                listed
                    .iter()
                    .map(|ids| (&*ids.subtopology_id, &*ids.partitions)),
            )
        };
        self.assigned = Tasks {
            active: tasks(&value.active_tasks),
            standby: tasks(&value.standby_tasks),
            warmup: tasks(&value.warmup_tasks),
        };
        self.tasks_pending_revocation = Tasks {
            active: tasks(&value.active_tasks_pending_revocation),
            standby: tasks(&value.standby_tasks_pending_revocation),
            warmup: tasks(&value.warmup_tasks_pending_revocation),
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
        let active = |tasks: &BTreeSet<Task>| {
            let mut epochs = tasks
                .iter()
                .map(|task| self.task_epochs.get(task).copied().unwrap_or(self.epoch));
            group_by_subtopology(tasks, |subtopology_id, partitions| TaskIds {
                assignment_epochs: Some(epochs.by_ref().take(partitions.len()).collect()),
                subtopology_id,
                partitions,
                ..TaskIds::default()
            })
        };
        let copies = |tasks: &BTreeSet<Task>| {
            group_by_subtopology(tasks, |subtopology_id, partitions| TaskIds {
                subtopology_id,
                partitions,
                ..TaskIds::default()
            })
        };
        StreamsGroupCurrentMemberAssignmentValue {
            member_epoch: self.epoch,
            previous_member_epoch: self.previous_epoch,
            state: self.state.code(),
            active_tasks: active(&self.assigned.active),
            standby_tasks: copies(&self.assigned.standby),
            warmup_tasks: copies(&self.assigned.warmup),
            active_tasks_pending_revocation: active(&self.tasks_pending_revocation.active),
            standby_tasks_pending_revocation: copies(&self.tasks_pending_revocation.standby),
            warmup_tasks_pending_revocation: copies(&self.tasks_pending_revocation.warmup),
            ..StreamsGroupCurrentMemberAssignmentValue::default()
        }
    }
}

/// Returns the epoch at which each task was assigned to the member. Records written by Kafka before 4.4 do not store
/// these epochs, so the member epoch is used instead.
fn task_epochs<'a>(
    listed: impl Iterator<Item = &'a TaskIds<'a>>,
    epoch: i32,
) -> BTreeMap<Task, i32> {
    let mut since = BTreeMap::new();
    for ids in listed {
        let epochs = ids
            .assignment_epochs
            .as_deref()
            .filter(|epochs| epochs.len() == ids.partitions.len());
        let subtopology: std::sync::Arc<str> = (&*ids.subtopology_id).into();
        for (at, partition) in ids.partitions.iter().enumerate() {
            since.insert(
                (std::sync::Arc::clone(&subtopology), *partition),
                epochs.map_or(epoch.max(0), |all| all[at]),
            );
        }
    }
    since
}
