//! The sticky task assignor. As far as balance allows, a task stays with the member that owns it or that has its local
//! state.
//!
//! Members' active task counts differ by at most one. Their total task counts, including standbys, also differ by at
//! most one if there are enough processes. The number of processes matters because the threads of a process share a
//! disk, so a standby must be placed in a different process from the task's other copies.

use super::tasks::{Task, TaskRole, Tasks};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::CollectMap;

/// The assignor's view of a member.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemberSpec<'a> {
    pub(super) id: &'a str,
    pub(super) process: &'a str,
    /// The member's previous target assignment.
    pub(super) previous_tasks: &'a Tasks,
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

/// Limits the number of tasks per member, so that every task can be assigned and the members' task counts differ by at
/// most one.
struct TaskQuota {
    min_tasks: usize,
    /// Number of members that may still have one task more than `min_tasks`.
    members_with_extra_task: usize,
}

impl TaskQuota {
    fn new(tasks: usize, members: usize) -> Self {
        Self {
            min_tasks: tasks / members,
            members_with_extra_task: tasks % members,
        }
    }

    /// Returns whether a member that has `count` tasks may take one more. If that takes the member above `min_tasks`,
    /// `members_with_extra_task` is decremented.
    fn try_claim(&mut self, count: usize) -> bool {
        let is_above = count == self.min_tasks && self.members_with_extra_task > 0;
        if is_above {
            self.members_with_extra_task -= 1;
        }
        is_above || count < self.min_tasks
    }
}

struct TaskAssignmentPlan<'a> {
    members: &'a [MemberSpec<'a>],
    /// The tasks of each member, in the order of `members`.
    tasks: Vec<Tasks>,
    task_counts: Vec<usize>,
    /// How many tasks and members each process has.
    process_loads: BTreeMap<&'a str, (usize, usize)>,
}

/// Computes the target tasks of every member.
pub(super) fn assign(
    members: &[MemberSpec<'_>],
    subtopologies: &[Subtopology],
    standbys: usize,
) -> BTreeMap<String, Tasks> {
    if members.is_empty() {
        return BTreeMap::new();
    }
    let mut plan = TaskAssignmentPlan::new(members);
    let all = || {
        subtopologies
            .iter()
            .flat_map(|sub| (0..sub.tasks).map(|partition| (Arc::clone(&sub.id), partition)))
    };
    plan.assign_active(all().collect());
    let copied: Vec<Task> = subtopologies
        .iter()
        .filter(|sub| sub.has_state)
        .flat_map(|sub| (0..sub.tasks).map(|p| (Arc::clone(&sub.id), p)))
        .collect();
    if standbys > 0 {
        plan.assign_standbys(&copied, standbys, all().count());
    }
    members
        .iter()
        .map(|member| member.id.to_owned())
        .zip(plan.tasks)
        .collect()
}

impl<'a> TaskAssignmentPlan<'a> {
    fn new(members: &'a [MemberSpec<'a>]) -> Self {
        let mut process_loads: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
        members
            .iter()
            .for_each(|member| process_loads.entry(member.process).or_default().1 += 1);
        Self {
            members,
            tasks: vec![Tasks::default(); members.len()],
            task_counts: vec![0; members.len()],
            process_loads,
        }
    }

    fn assign_task(&mut self, at: usize, role: TaskRole, task: Task) {
        self.tasks[at].in_role_mut(role).insert(task);
        self.task_counts[at] += 1;
        self.process_loads
            .entry(self.members[at].process)
            .or_default()
            .0 += 1;
    }

    /// Returns the key by which members are ranked by load: first the member's own task count, then the number of tasks
    /// per member in its process.
    fn load_sort_key(&self, at: usize) -> (usize, usize) {
        let (tasks, members) = self
            .process_loads
            .get(self.members[at].process)
            .copied()
            .unwrap_or_default();
        (self.task_counts[at], tasks * 1_000 / members.max(1))
    }

    /// Assigns active tasks in three passes. The first pass keeps tasks with their previous owners. The second moves
    /// unassigned tasks to members that have their local state. The third gives all remaining tasks to the least loaded
    /// members.
    fn assign_active(&mut self, tasks: BTreeSet<Task>) {
        let mut quota = TaskQuota::new(tasks.len(), self.members.len());
        let owners: BTreeMap<&Task, usize> = self
            .members
            .iter()
            .enumerate()
            .flat_map(|(at, member)| {
                member
                    .previous_tasks
                    .active
                    .iter()
                    .map(move |task| (task, at))
            })
            .collect_map();
        // Sort by partition, so that tasks that consume the same partition stay together when some must move.
        let mut left: Vec<Task> = tasks.into_iter().collect();
        left.sort_by(|a, b| (a.1, &a.0).cmp(&(b.1, &b.0)));
        left.retain(|task| match owners.get(task) {
            Some(at) if quota.try_claim(self.task_counts[*at]) => {
                self.assign_task(*at, TaskRole::Active, task.clone());
                false
            }
            _ => true,
        });
        let mut copies: BTreeMap<&Task, Vec<usize>> = BTreeMap::new();
        for (at, member) in self.members.iter().enumerate() {
            let had = member
                .previous_tasks
                .standby
                .iter()
                .chain(&member.previous_tasks.warmup);
            let state: BTreeSet<&Task> = had.chain(member.offsets.keys()).collect();
            state
                .into_iter()
                .for_each(|task| copies.entry(task).or_default().push(at));
        }
        left.retain(|task| {
            let Some(holders) = copies.get(task) else {
                return true;
            };
            // Prefer a member that has a standby of the task, because a standby is kept up to date. Rank other members
            // that have local state by the changelog offset that they reported.
            let rank = |at: &usize| {
                let member = &self.members[*at];
                let is_copy = member.previous_tasks.has_passive(task);
                (
                    !is_copy,
                    Reverse(member.offsets.get(task).copied()),
                    self.load_sort_key(*at),
                )
            };
            let Some(best) = holders.iter().copied().min_by_key(rank) else {
                return true;
            };
            let is_assigned = quota.try_claim(self.task_counts[best]);
            if is_assigned {
                self.assign_task(best, TaskRole::Active, task.clone());
            }
            !is_assigned
        });
        left.sort();
        for task in left {
            let least = (0..self.members.len()).min_by_key(|at| self.load_sort_key(*at));
            if let Some(at) = least {
                self.assign_task(at, TaskRole::Active, task);
            }
        }
    }

    /// Assigns each standby task to a process that does not already hold the task in any role. Among the eligible
    /// members, the order of preference is:
    ///
    /// 1. Members whose client tags differ from those of the task's other holders.
    /// 2. Members that have the task's local state and spare capacity.
    /// 3. The least loaded members.
    fn assign_standbys(&mut self, tasks: &[Task], replicas: usize, active: usize) {
        let mut quota = TaskQuota::new(active + tasks.len() * replicas, self.members.len());
        for count in &self.task_counts {
            // Only a limited number of members may have more than `min_tasks` tasks. A member that already has more
            // active tasks than that counts against the limit.
            if *count > quota.min_tasks {
                quota.members_with_extra_task = quota.members_with_extra_task.saturating_sub(1);
            }
        }
        for task in tasks {
            let had = |member: &MemberSpec<'_>| {
                member.previous_tasks.active.contains(task)
                    || member.previous_tasks.has_passive(task)
                    || member.offsets.contains_key(task)
            };
            let mut holders: Vec<usize> = (0..self.members.len())
                .filter(|at| self.tasks[*at].active.contains(task))
                .collect();
            for _ in 0..replicas {
                let processes: BTreeSet<&str> =
                    holders.iter().map(|at| self.members[*at].process).collect();
                let candidates = (0..self.members.len())
                    .filter(|at| !processes.contains(self.members[*at].process));
                let has_capacity = |at: usize| {
                    self.task_counts[at]
                        < quota.min_tasks + usize::from(quota.members_with_extra_task > 0)
                };
                let best = candidates.min_by_key(|at| {
                    let member = &self.members[*at];
                    let shared = holders
                        .iter()
                        .map(|other| shared_tag_count(member, &self.members[*other]))
                        .max();
                    (
                        shared,
                        !(had(member) && has_capacity(*at)),
                        self.load_sort_key(*at),
                    )
                });
                let Some(best) = best else { break };
                quota.try_claim(self.task_counts[best]);
                self.assign_task(best, TaskRole::Standby, task.clone());
                holders.push(best);
            }
        }
    }
}

/// Returns the number of tags that two members have in common.
fn shared_tag_count(one: &MemberSpec<'_>, other: &MemberSpec<'_>) -> usize {
    one.tags
        .iter()
        .filter(|(name, value)| other.tags.get(*name) == Some(*value))
        .count()
}

#[cfg(test)]
mod tests;
