//! Reconciles a member toward its target assignment: revoke tasks first, then acquire free ones and wait for those that
//! other members still own.
//!
//! An active task has one owner at a time. The threads of a process share its disk, so only one of them may hold a
//! task, in any role. A member whose role in a task changes keeps the task's state: a standby keeps running until the
//! active task is released, and an active task becomes a standby immediately.
//!
//! Member state transitions:
//!
//! - To `UnrevokedTasks`: the member still owns tasks that its target no longer includes. It keeps its epoch until it
//!   stops reporting them.
//! - To `UnreleasedTasks`: the member has nothing to revoke, but other members still hold part of its target. It moves
//!   to the target epoch.
//! - To `Stable`: the member has nothing to revoke and can acquire its entire target. It moves to the target epoch.

use super::tasks::{Task, TaskRole, Tasks};
use super::{Member, MemberState, StreamsGroup};
use types::{ApiError, CollectMap, ErrorCode};

/// The input for one reconciliation step.
pub(super) struct Reconciliation<'a> {
    pub(super) group: &'a StreamsGroup,
    /// The member's id.
    pub(super) id: &'a str,
    pub(super) target: &'a Tasks,
    /// The tasks that the member reports as owned, or `None` if it did not report them.
    pub(super) owned: Option<&'a Tasks>,
}

impl Reconciliation<'_> {
    /// Returns the member after one reconciliation step.
    ///
    /// # Errors
    ///
    /// Returns FENCED_MEMBER_EPOCH if the member's state was written by a newer version. The member must then rejoin.
    pub(super) fn step(&self, member: &Member) -> Result<Member, ApiError> {
        match member.state {
            MemberState::Stable if member.epoch == self.group.target_epoch() => Ok(member.clone()),
            MemberState::UnrevokedTasks
                if self.still_owns_any_of(&member.tasks_pending_revocation) =>
            {
                Ok(member.clone())
            }
            MemberState::Unknown if self.owned.is_none_or(|owned| !owned.is_empty()) => {
                Err(ApiError::new(
                    ErrorCode::FencedMemberEpoch,
                    "The streams group member is in a unknown state. The member must abandon all its tasks and rejoin.",
                ))
            }
            MemberState::Stable
            | MemberState::UnrevokedTasks
            | MemberState::UnreleasedTasks
            | MemberState::Unknown => Ok(self.move_toward_target(member)),
        }
    }

    /// Returns whether the member still owns any of `tasks`. If the member's heartbeat did not report its owned tasks,
    /// it is assumed to still own all of them.
    fn still_owns_any_of(&self, tasks: &Tasks) -> bool {
        !tasks.is_empty() && self.owned.is_none_or(|owned| owned.intersects(tasks))
    }

    /// Returns whether the member cannot take `task` in `role` yet, because another member still holds the task.
    fn is_owned_by_other(&self, task: &Task, role: TaskRole, process: &str) -> bool {
        self.group
            .members()
            .iter()
            .filter(|(id, _)| *id != self.id)
            .any(|(_, other)| {
                let is_same_process = other.process_id() == process;
                (other.owns_task(task, TaskRole::Active)
                    && (role == TaskRole::Active || is_same_process))
                    || (is_same_process
                        && TaskRole::PASSIVE
                            .iter()
                            .any(|role| other.owns_task(task, *role)))
            })
    }

    fn move_toward_target(&self, member: &Member) -> Member {
        let (has, process) = (&member.assigned, member.process_id());
        let mut next = Member {
            assigned: Tasks::default(),
            tasks_pending_revocation: Tasks::default(),
            ..member.clone()
        };
        let (mut free, mut waits) = (Tasks::default(), false);
        for task in &self.target.active {
            if has.active.contains(task) {
                next.assigned.active.insert(task.clone());
            } else if self.is_owned_by_other(task, TaskRole::Active, process) {
                waits = true;
            } else {
                free.active.insert(task.clone());
            }
        }
        for role in TaskRole::PASSIVE {
            for task in self.target.in_role(role) {
                // If the member already holds the task in any role, it has the task's local state and can switch to the
                // new role immediately.
                if has.active.contains(task) || has.has_passive(task) {
                    next.assigned.in_role_mut(role).insert(task.clone());
                } else if self.is_owned_by_other(task, role, process) {
                    waits = true;
                } else {
                    free.in_role_mut(role).insert(task.clone());
                }
            }
        }
        next.tasks_pending_revocation.active = has
            .active
            .difference(&self.target.active)
            .cloned()
            .collect();
        // A standby or warmup task that is to become active keeps running until it can be promoted.
        let mut promoted = Tasks::default();
        for role in TaskRole::PASSIVE {
            for task in has.in_role(role) {
                if self.target.active.contains(task) {
                    promoted.in_role_mut(role).insert(task.clone());
                } else if !self.target.has_passive(task) {
                    next.tasks_pending_revocation
                        .in_role_mut(role)
                        .insert(task.clone());
                }
            }
        }
        if self.still_owns_any_of(&next.tasks_pending_revocation) {
            next.state = MemberState::UnrevokedTasks;
            next.retain_passive_tasks(promoted, &Tasks::default());
            next.update_assignment_epochs(member, member.epoch);
            return next;
        }
        next.tasks_pending_revocation = Tasks::default();
        next.retain_passive_tasks(promoted, &free);
        for role in TaskRole::ALL {
            next.assigned
                .in_role_mut(role)
                .append(free.in_role_mut(role));
        }
        next.state = if waits {
            MemberState::UnreleasedTasks
        } else {
            MemberState::Stable
        };
        next.update_assignment_epochs(member, self.group.target_epoch());
        next
    }
}

impl Member {
    /// Adds the standby and warmup tasks in `copies` to the member's assignment, except for those that are active tasks
    /// in `assigned`.
    fn retain_passive_tasks(&mut self, copies: Tasks, assigned: &Tasks) {
        for role in TaskRole::PASSIVE {
            let stay = copies.in_role(role).difference(&assigned.active).cloned();
            self.assigned.in_role_mut(role).extend(stay);
        }
    }

    /// Moves the member to `epoch` and records the assignment epoch of each active task. A task that was already active
    /// in `before` keeps its assignment epoch, and any other task gets `epoch`.
    fn update_assignment_epochs(&mut self, before: &Member, epoch: i32) {
        self.advance_to_epoch(epoch);
        let since = |task: &Task| {
            before
                .task_epochs
                .get(task)
                .filter(|_| before.assigned.active.contains(task))
        };
        let tasks = self
            .assigned
            .active
            .iter()
            .chain(&self.tasks_pending_revocation.active);
        self.task_epochs = tasks
            .map(|task| (task.clone(), since(task).copied().unwrap_or(epoch)))
            .collect_map();
    }
}

#[cfg(test)]
mod tests;
