//! The next step of a member towards its target: give up first, then take, and wait for tasks that others still have.
//!
//! An active task has one holder at a time. The threads of a process share its disk, so that one of them has a task, in
//! whatever role. A member that changes its role in a task keeps the task's state: a standby goes on until the active
//! task is free, and an active task goes on as a standby at once.

use super::tasks::{Role, Task, Tasks};
use super::{Member, MemberState, StreamsGroup};
use types::{ErrorCode, Refusal};

/// The input of a step.
pub(super) struct Reconciliation<'a> {
    pub(super) group: &'a StreamsGroup,
    /// The member's id.
    pub(super) id: &'a str,
    pub(super) target: &'a Tasks,
    /// The tasks that the member says it has; none when it does not say.
    pub(super) owned: Option<&'a Tasks>,
}

impl Reconciliation<'_> {
    /// The member after the step.
    ///
    /// # Errors
    /// FENCED_MEMBER_EPOCH for a member in a state of a newer version, which has to begin anew.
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

    /// Whether the member has some of these tasks; one that does not say may have all of them.
    fn still_has(&self, tasks: &Tasks) -> bool {
        !tasks.is_empty() && self.owned.is_none_or(|owned| owned.intersects(tasks))
    }

    /// Whether another member stands in the way of this one's having the task.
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
                // The member itself has the state, so it only changes its role.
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
        // A copy whose task the member is to process stays until it can.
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
    /// Keeps copies, but for those whose task becomes active now.
    fn keep(&mut self, copies: Tasks, given: &Tasks) {
        for role in Role::PASSIVE {
            let stay = copies.of(role).difference(&given.active).cloned();
            self.assigned.of_mut(role).extend(stay);
        }
    }

    /// Moves to an epoch. Tasks that it had `before` keep the epoch that they came in.
    fn date(&mut self, before: &Member, epoch: i32) {
        self.move_to(epoch);
        let since = |task: &Task| before.since.get(task).filter(|_| before.assigned.active.contains(task));
        let tasks = self.assigned.active.iter().chain(&self.revoking.active);
        self.since = tasks.map(|task| (task.clone(), since(task).copied().unwrap_or(epoch))).collect();
    }
}

#[cfg(test)]
mod tests;
