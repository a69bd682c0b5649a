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

use super::tasks::{Role, Task, Tasks};
use super::{Member, MemberState, StreamsGroup};
use types::{ErrorCode, Refusal};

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
    pub(super) fn step(&self, member: &Member) -> Result<Member, Refusal> {
        match member.state {
            MemberState::Stable if member.epoch == self.group.target_epoch() => Ok(member.clone()),
            MemberState::UnrevokedTasks if self.still_has(&member.revoking) => Ok(member.clone()),
            MemberState::Unknown if self.owned.is_none_or(|owned| !owned.is_empty()) => Err(Refusal::new(
                ErrorCode::FencedMemberEpoch,
                "The streams group member is in a unknown state. The member must abandon all its tasks and rejoin.",
            )),
            MemberState::Stable | MemberState::UnrevokedTasks | MemberState::UnreleasedTasks | MemberState::Unknown => {
                Ok(self.advance(member))
            }
        }
    }

    /// Returns whether the member still owns any of `tasks`. A member that reports nothing is assumed to own them all.
    fn still_has(&self, tasks: &Tasks) -> bool {
        !tasks.is_empty() && self.owned.is_none_or(|owned| owned.intersects(tasks))
    }

    /// Returns whether another member prevents this one from taking the task in this role.
    fn is_taken(&self, task: &Task, role: Role, process: &str) -> bool {
        self.group.members().iter().filter(|(id, _)| *id != self.id).any(|(_, other)| {
            let is_beside = other.process() == process;
            (other.holds(task, Role::Active) && (role == Role::Active || is_beside))
                || (is_beside && Role::PASSIVE.iter().any(|role| other.holds(task, *role)))
        })
    }

    fn advance(&self, member: &Member) -> Member {
        let (has, process) = (&member.assigned, member.process());
        let mut next = Member { assigned: Tasks::default(), revoking: Tasks::default(), ..member.clone() };
        let (mut free, mut waits) = (Tasks::default(), false);
        for task in &self.target.active {
            if has.active.contains(task) {
                next.assigned.active.insert(task.clone());
            } else if self.is_taken(task, Role::Active, process) {
                waits = true;
            } else {
                free.active.insert(task.clone());
            }
        }
        for role in Role::PASSIVE {
            for task in self.target.of(role) {
                // The member already has the state, so only its role changes.
                if has.active.contains(task) || has.has_copy(task) {
                    next.assigned.of_mut(role).insert(task.clone());
                } else if self.is_taken(task, role, process) {
                    waits = true;
                } else {
                    free.of_mut(role).insert(task.clone());
                }
            }
        }
        next.revoking.active = has.active.difference(&self.target.active).cloned().collect();
        // A standby or warmup task that is to become active keeps running until it can be promoted.
        let mut promoted = Tasks::default();
        for role in Role::PASSIVE {
            for task in has.of(role) {
                if self.target.active.contains(task) {
                    promoted.of_mut(role).insert(task.clone());
                } else if !self.target.has_copy(task) {
                    next.revoking.of_mut(role).insert(task.clone());
                }
            }
        }
        if self.still_has(&next.revoking) {
            next.state = MemberState::UnrevokedTasks;
            next.keep(promoted, &Tasks::default());
            next.date(member, member.epoch);
            return next;
        }
        next.revoking = Tasks::default();
        next.keep(promoted, &free);
        for role in Role::ALL {
            next.assigned.of_mut(role).append(free.of_mut(role));
        }
        next.state = if waits { MemberState::UnreleasedTasks } else { MemberState::Stable };
        next.date(member, self.group.target_epoch());
        next
    }
}

impl Member {
    /// Keeps standby and warmup tasks, except those that become active now.
    fn keep(&mut self, copies: Tasks, given: &Tasks) {
        for role in Role::PASSIVE {
            let stay = copies.of(role).difference(&given.active).cloned();
            self.assigned.of_mut(role).extend(stay);
        }
    }

    /// Moves the member to `epoch`. Tasks that it already had in `before` keep their assignment epoch.
    fn date(&mut self, before: &Member, epoch: i32) {
        self.move_to(epoch);
        let since = |task: &Task| before.since.get(task).filter(|_| before.assigned.active.contains(task));
        let tasks = self.assigned.active.iter().chain(&self.revoking.active);
        self.since = tasks.map(|task| (task.clone(), since(task).copied().unwrap_or(epoch))).collect();
    }
}

#[cfg(test)]
mod tests;
