//! The sticky task assignor. As far as balance allows, tasks stay with the members that own them or have their state.
//!
//! Members differ by at most one active task. Including standbys, they also differ by at most one task if there are
//! enough processes: the threads of a process share its disk, so a standby must be in another process.

use super::tasks::{Role, Task, Tasks};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The assignor's view of a member.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seat<'a> {
    pub(super) id: &'a str,
    pub(super) process: &'a str,
    /// The member's previous target assignment.
    pub(super) had: &'a Tasks,
    /// The changelog offsets that the member reports for its local task state.
    pub(super) offsets: &'a BTreeMap<Task, i64>,
    /// The member's client tags, used to spread standbys.
    pub(super) tags: &'a BTreeMap<&'a str, &'a str>,
}

/// The tasks of a subtopology.
#[derive(Clone, Debug)]
pub(super) struct Subtopology {
    pub(super) id: Arc<str>,
    pub(super) tasks: i32,
    pub(super) has_state: bool,
}

/// Per-member task limits that assign all tasks with counts differing by at most one.
struct TaskQuota {
    floor: usize,
    /// Number of members that may still have one task more than `floor`.
    above: usize,
}

impl TaskQuota {
    fn new(tasks: usize, members: usize) -> Self {
        Self { floor: tasks / members, above: tasks % members }
    }

    /// Claims a slot for a member that has `count` tasks. Returns false if none is available.
    fn take(&mut self, count: usize) -> bool {
        let is_above = count == self.floor && self.above > 0;
        if is_above {
            self.above -= 1;
        }
        is_above || count < self.floor
    }
}

struct TaskAssignmentPlan<'a> {
    seats: &'a [Seat<'a>],
    /// The tasks of each member, in the order of `seats`.
    tasks: Vec<Tasks>,
    counts: Vec<usize>,
    /// How many tasks and members each process has.
    processes: BTreeMap<&'a str, (usize, usize)>,
}

/// Computes the target tasks of every member.
pub(super) fn assign(seats: &[Seat<'_>], subtopologies: &[Subtopology], standbys: usize) -> BTreeMap<String, Tasks> {
    if seats.is_empty() {
        return BTreeMap::new();
    }
    let mut plan = TaskAssignmentPlan::new(seats);
    let all = || subtopologies.iter().flat_map(|of| (0..of.tasks).map(|partition| (Arc::clone(&of.id), partition)));
    plan.assign_active(all().collect());
    let copied: Vec<Task> = subtopologies
        .iter()
        .filter(|of| of.has_state)
        .flat_map(|of| (0..of.tasks).map(|p| (Arc::clone(&of.id), p)))
        .collect();
    if standbys > 0 {
        plan.assign_standbys(&copied, standbys, all().count());
    }
    seats.iter().map(|seat| seat.id.to_owned()).zip(plan.tasks).collect()
}

impl<'a> TaskAssignmentPlan<'a> {
    fn new(seats: &'a [Seat<'a>]) -> Self {
        let mut processes: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
        seats.iter().for_each(|seat| processes.entry(seat.process).or_default().1 += 1);
        Self { seats, tasks: vec![Tasks::default(); seats.len()], counts: vec![0; seats.len()], processes }
    }

    fn give(&mut self, at: usize, role: Role, task: Task) {
        self.tasks[at].of_mut(role).insert(task);
        self.counts[at] += 1;
        self.processes.entry(self.seats[at].process).or_default().0 += 1;
    }

    /// Returns a member's load for ranking: first its own task count, then its process's tasks per member.
    fn load(&self, at: usize) -> (usize, usize) {
        let (tasks, members) = self.processes.get(self.seats[at].process).copied().unwrap_or_default();
        (self.counts[at], tasks * 1_000 / members.max(1))
    }

    /// Assigns active tasks in three passes: keep tasks with their previous owners, move others to members that have
    /// their state, and give the rest to the least loaded members.
    fn assign_active(&mut self, tasks: BTreeSet<Task>) {
        let mut quota = TaskQuota::new(tasks.len(), self.seats.len());
        let owners: BTreeMap<&Task, usize> = self
            .seats
            .iter()
            .enumerate()
            .flat_map(|(at, seat)| seat.had.active.iter().map(move |task| (task, at)))
            .collect();
        // Sort by partition, so that tasks that consume the same partition stay together when some must move.
        let mut left: Vec<Task> = tasks.into_iter().collect();
        left.sort_by(|a, b| (a.1, &a.0).cmp(&(b.1, &b.0)));
        left.retain(|task| match owners.get(task) {
            Some(at) if quota.take(self.counts[*at]) => {
                self.give(*at, Role::Active, task.clone());
                false
            }
            _ => true,
        });
        let mut copies: BTreeMap<&Task, Vec<usize>> = BTreeMap::new();
        for (at, seat) in self.seats.iter().enumerate() {
            let had = seat.had.standby.iter().chain(&seat.had.warmup);
            let state: BTreeSet<&Task> = had.chain(seat.offsets.keys()).collect();
            state.into_iter().for_each(|task| copies.entry(task).or_default().push(at));
        }
        left.retain(|task| {
            let Some(holders) = copies.get(task) else { return true };
            // Prefer a standby, which is kept up to date. Other local state is ranked by its reported offset.
            let rank = |at: &usize| {
                let seat = &self.seats[*at];
                let is_copy = seat.had.has_copy(task);
                (!is_copy, Reverse(seat.offsets.get(task).copied()), self.load(*at))
            };
            let Some(best) = holders.iter().copied().min_by_key(rank) else { return true };
            let is_placed = quota.take(self.counts[best]);
            if is_placed {
                self.give(best, Role::Active, task.clone());
            }
            !is_placed
        });
        left.sort();
        for task in left {
            let least = (0..self.seats.len()).min_by_key(|at| self.load(*at));
            if let Some(at) = least {
                self.give(at, Role::Active, task);
            }
        }
    }

    /// Assigns each standby to a process that does not have the task in any role. Prefers members whose tags differ
    /// from the task's other holders, then those with the task's state and spare capacity, then the least loaded.
    fn assign_standbys(&mut self, tasks: &[Task], replicas: usize, active: usize) {
        let mut quota = TaskQuota::new(active + tasks.len() * replicas, self.seats.len());
        for count in &self.counts {
            // Account for the slots that active tasks have used.
            if *count > quota.floor {
                quota.above = quota.above.saturating_sub(1);
            }
        }
        for task in tasks {
            let had = |seat: &Seat<'_>| {
                seat.had.active.contains(task) || seat.had.has_copy(task) || seat.offsets.contains_key(task)
            };
            let mut holders: Vec<usize> =
                (0..self.seats.len()).filter(|at| self.tasks[*at].active.contains(task)).collect();
            for _ in 0..replicas {
                let processes: BTreeSet<&str> = holders.iter().map(|at| self.seats[*at].process).collect();
                let candidates = (0..self.seats.len()).filter(|at| !processes.contains(self.seats[*at].process));
                let has_room = |at: usize| self.counts[at] < quota.floor + usize::from(quota.above > 0);
                let best = candidates.min_by_key(|at| {
                    let seat = &self.seats[*at];
                    let shared = holders.iter().map(|other| shared_tags(seat, &self.seats[*other])).max();
                    (shared, !(had(seat) && has_room(*at)), self.load(*at))
                });
                let Some(best) = best else { break };
                quota.take(self.counts[best]);
                self.give(best, Role::Standby, task.clone());
                holders.push(best);
            }
        }
    }
}

/// Returns the number of tags that two members have in common.
fn shared_tags(one: &Seat<'_>, other: &Seat<'_>) -> usize {
    one.tags.iter().filter(|(name, value)| other.tags.get(*name) == Some(*value)).count()
}

#[cfg(test)]
mod tests;
