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
use std::collections::BTreeMap;
use types::{ApiError, ErrorCode};

/// The input for one reconciliation step.
pub(super) struct Reconciliation<'a> {
    pub(super) group: &'a StreamsGroup,
    /// The member's id.
    pub(super) id: &'a str,
    pub(super) target: &'a Tasks,
    /// The tasks that the member reports as owned, or `None` if it did not report them.
    pub(super) owned: Option<&'a Tasks>,
}

/// What happens to a member's assigned and target tasks in one reconciliation step.
#[derive(Default)]
struct TaskPlan {
    /// Target tasks that the member can hold immediately, in their target roles.
    kept: Tasks,
    /// Target tasks that the member does not hold and that no other member blocks.
    free: Tasks,
    /// Assigned tasks that the member must give up.
    revoking: Tasks,
    /// Assigned standby and warmup tasks that the target makes active.
    promoting: Tasks,
    /// Whether another member still holds a target task.
    has_unreleased: bool,
}

impl Reconciliation<'_> {
    /// Returns the member after one reconciliation step.
    ///
    /// # Errors
    ///
    /// Returns FENCED_MEMBER_EPOCH if the member's state was written by a newer version. The member must then rejoin.
    pub(super) fn step(&self, member: &Member) -> Result<Member, ApiError> {
        let reports_no_tasks = self.owned.is_some_and(Tasks::is_empty);
        let must_wait = match member.state {
            MemberState::Stable => member.epoch == self.group.target_epoch(),
            MemberState::UnrevokedTasks => self.still_owns_any_of(&member.tasks_pending_revocation),
            MemberState::UnreleasedTasks => false,
            MemberState::Unknown if reports_no_tasks => false,
            MemberState::Unknown => {
                return Err(ApiError::new(
                    ErrorCode::FencedMemberEpoch,
                    "The streams group member is in a unknown state. The member must abandon all its tasks and rejoin.",
                ));
            }
        };

        if must_wait {
            Ok(member.clone())
        } else {
            Ok(self.move_toward_target(member))
        }
    }

    /// Returns whether the member still owns any of `tasks`. If the member's heartbeat did not report its owned tasks,
    /// it is assumed to still own all of them.
    fn still_owns_any_of(&self, tasks: &Tasks) -> bool {
        !tasks.is_empty() && self.owned.is_none_or(|owned| owned.intersects(tasks))
    }

    /// Returns whether the member cannot take `task` in `role` yet, because another member still holds the task.
    fn is_owned_by_other(&self, task: &Task, role: TaskRole, process: &str) -> bool {
        for (id, other) in self.group.members() {
            if id == self.id {
                continue;
            }

            // Within a process, any two roles conflict. Between processes, only two active tasks do.
            let conflicts = if other.process_id() == process {
                TaskRole::ALL
                    .iter()
                    .any(|other_role| other.owns_task(task, *other_role))
            } else {
                role == TaskRole::Active && other.owns_task(task, TaskRole::Active)
            };
            if conflicts {
                return true;
            }
        }

        false
    }

    /// Makes the member revoke the tasks outside its target or, once it has, acquire the tasks that are free.
    fn move_toward_target(&self, member: &Member) -> Member {
        let mut plan = TaskPlan::default();
        self.plan_target_tasks(member, &mut plan);
        self.plan_current_tasks(&member.assigned, &mut plan);

        let mut next = Member {
            assigned: plan.kept,
            tasks_pending_revocation: Tasks::default(),
            ..member.clone()
        };
        if self.still_owns_any_of(&plan.revoking) {
            // The member keeps its epoch and acquires nothing until it has revoked. The standbys that await
            // promotion therefore all keep running.
            next.state = MemberState::UnrevokedTasks;
            next.tasks_pending_revocation = plan.revoking;
            next.retain_passive_tasks(plan.promoting, &Tasks::default());
            next.update_assignment_epochs(member, member.epoch);
            return next;
        }

        // A standby that awaits promotion keeps running, unless its active task is acquired now.
        next.retain_passive_tasks(plan.promoting, &plan.free);
        for role in TaskRole::ALL {
            next.assigned
                .in_role_mut(role)
                .append(plan.free.in_role_mut(role));
        }
        next.state = if plan.has_unreleased {
            MemberState::UnreleasedTasks
        } else {
            MemberState::Stable
        };
        next.update_assignment_epochs(member, self.group.target_epoch());
        next
    }

    /// Sorts the target's tasks into those that the member keeps, those that are free and those that it must wait for.
    fn plan_target_tasks(&self, member: &Member, plan: &mut TaskPlan) {
        let assigned = &member.assigned;

        for role in TaskRole::ALL {
            for task in self.target.in_role(role) {
                // If the member already holds the task in any role, it has the task's local state and can switch to a
                // standby or warmup role immediately.
                let can_keep = match role {
                    TaskRole::Active => assigned.active.contains(task),
                    TaskRole::Standby | TaskRole::Warmup => {
                        assigned.active.contains(task) || assigned.has_passive(task)
                    }
                };

                if can_keep {
                    plan.kept.in_role_mut(role).insert(task.clone());
                } else if self.is_owned_by_other(task, role, member.process_id()) {
                    plan.has_unreleased = true;
                } else {
                    plan.free.in_role_mut(role).insert(task.clone());
                }
            }
        }
    }

    /// Finds the assigned tasks that the member must revoke, and those that wait for promotion.
    fn plan_current_tasks(&self, assigned: &Tasks, plan: &mut TaskPlan) {
        plan.revoking.active = assigned
            .active
            .difference(&self.target.active)
            .cloned()
            .collect();

        for role in TaskRole::PASSIVE {
            for task in assigned.in_role(role) {
                if self.target.active.contains(task) {
                    // A standby or warmup task that is to become active keeps running until it can be promoted.
                    plan.promoting.in_role_mut(role).insert(task.clone());
                } else if !self.target.has_passive(task) {
                    plan.revoking.in_role_mut(role).insert(task.clone());
                }
            }
        }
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

        let mut task_epochs = BTreeMap::new();
        for task in self
            .assigned
            .active
            .union(&self.tasks_pending_revocation.active)
        {
            let assignment_epoch = match before.task_epochs.get(task) {
                Some(since) if before.assigned.active.contains(task) => *since,
                _ => epoch,
            };
            task_epochs.insert(task.clone(), assignment_epoch);
        }
        self.task_epochs = task_epochs;
    }
}

#[cfg(test)]
mod tests;
