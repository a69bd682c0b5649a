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

impl MemberSpec<'_> {
    fn has_local_state(&self, task: &Task) -> bool {
        self.previous_tasks.active.contains(task)
            || self.previous_tasks.has_passive(task)
            || self.offsets.contains_key(task)
    }
}

/// The tasks of a subtopology.
#[derive(Clone, Debug)]
pub(super) struct Subtopology {
    pub(super) id: Arc<str>,
    pub(super) tasks: i32,
    pub(super) has_state: bool,
}

impl Subtopology {
    fn task_ids(&self) -> impl Iterator<Item = Task> {
        (0..self.tasks).map(|partition| (Arc::clone(&self.id), partition))
    }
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

    /// Returns whether a member that has `count` tasks may take one more.
    fn has_capacity(&self, count: usize) -> bool {
        count < self.min_tasks || (count == self.min_tasks && self.members_with_extra_task > 0)
    }

    /// Records that a member that has `count` tasks takes one more, which may use up one of the extra tasks.
    fn claim(&mut self, count: usize) {
        if count == self.min_tasks && self.members_with_extra_task > 0 {
            self.members_with_extra_task -= 1;
        }
    }
}

/// The number of tasks and members of a process.
#[derive(Clone, Copy, Default)]
struct ProcessLoad {
    tasks: usize,
    members: usize,
}

struct TaskAssignmentPlan<'a> {
    members: &'a [MemberSpec<'a>],
    /// The tasks of each member, in the order of `members`.
    tasks: Vec<Tasks>,
    task_counts: Vec<usize>,
    process_loads: BTreeMap<&'a str, ProcessLoad>,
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

    let all_tasks: Vec<Task> = subtopologies
        .iter()
        .flat_map(Subtopology::task_ids)
        .collect();
    let active_count = all_tasks.len();
    let mut plan = TaskAssignmentPlan::new(members);
    plan.assign_active(all_tasks.into_iter().collect());

    if standbys > 0 {
        // A standby only keeps a copy of a task's state, so stateless tasks get none.
        let stateful = subtopologies
            .iter()
            .filter(|subtopology| subtopology.has_state);
        let stateful_tasks: Vec<Task> = stateful.flat_map(Subtopology::task_ids).collect();
        plan.assign_standbys(&stateful_tasks, standbys, active_count);
    }

    members
        .iter()
        .map(|member| member.id.to_owned())
        .zip(plan.tasks)
        .collect()
}

impl<'a> TaskAssignmentPlan<'a> {
    fn new(members: &'a [MemberSpec<'a>]) -> Self {
        let mut process_loads: BTreeMap<&str, ProcessLoad> = BTreeMap::new();
        for member in members {
            process_loads.entry(member.process).or_default().members += 1;
        }

        Self {
            members,
            tasks: vec![Tasks::default(); members.len()],
            task_counts: vec![0; members.len()],
            process_loads,
        }
    }

    fn assign_task(&mut self, index: usize, role: TaskRole, task: Task) {
        self.tasks[index].in_role_mut(role).insert(task);
        self.task_counts[index] += 1;

        let process = self.members[index].process;
        self.process_loads.entry(process).or_default().tasks += 1;
    }

    /// Returns the key by which members are ranked by load: first the member's own task count, then the number of tasks
    /// per member in its process.
    fn load_sort_key(&self, index: usize) -> (usize, usize) {
        let process = self.members[index].process;
        let load = self.process_loads.get(process).copied().unwrap_or_default();
        let tasks_per_thousand_members = load.tasks * 1_000 / load.members.max(1);

        (self.task_counts[index], tasks_per_thousand_members)
    }

    /// Assigns active tasks in three passes. The first pass keeps tasks with their previous owners. The second moves
    /// unassigned tasks to members that have their local state. The third gives all remaining tasks to the least loaded
    /// members.
    fn assign_active(&mut self, tasks: BTreeSet<Task>) {
        let mut quota = TaskQuota::new(tasks.len(), self.members.len());

        // Sort by partition, so that tasks that consume the same partition stay together when some must move.
        let mut unassigned: Vec<Task> = tasks.into_iter().collect();
        unassigned.sort_by(
            |(a_subtopology, a_partition), (b_subtopology, b_partition)| {
                (a_partition, a_subtopology).cmp(&(b_partition, b_subtopology))
            },
        );

        unassigned = self.assign_to_previous_owners(unassigned, &mut quota);
        unassigned = self.assign_to_state_holders(unassigned, &mut quota);

        unassigned.sort();
        for task in unassigned {
            let least_loaded =
                (0..self.members.len()).min_by_key(|index| self.load_sort_key(*index));
            if let Some(index) = least_loaded {
                self.assign_task(index, TaskRole::Active, task);
            }
        }
    }

    /// Gives each active task to its previous owner, if the quota allows. Returns the tasks that remain unassigned.
    fn assign_to_previous_owners(&mut self, tasks: Vec<Task>, quota: &mut TaskQuota) -> Vec<Task> {
        let mut owners: BTreeMap<&Task, usize> = BTreeMap::new();
        for (index, member) in self.members.iter().enumerate() {
            for task in &member.previous_tasks.active {
                owners.insert(task, index);
            }
        }

        let mut unassigned = Vec::new();
        for task in tasks {
            match owners.get(&task) {
                Some(&owner) if quota.has_capacity(self.task_counts[owner]) => {
                    quota.claim(self.task_counts[owner]);
                    self.assign_task(owner, TaskRole::Active, task);
                }
                _ => unassigned.push(task),
            }
        }

        unassigned
    }

    /// Gives each active task to the best of the members that have its local state, if the quota allows. Returns the
    /// tasks that remain unassigned.
    fn assign_to_state_holders(&mut self, tasks: Vec<Task>, quota: &mut TaskQuota) -> Vec<Task> {
        let mut holders: BTreeMap<&Task, BTreeSet<usize>> = BTreeMap::new();
        for (index, member) in self.members.iter().enumerate() {
            let previous = member.previous_tasks;
            for task in previous
                .standby
                .iter()
                .chain(&previous.warmup)
                .chain(member.offsets.keys())
            {
                holders.entry(task).or_default().insert(index);
            }
        }

        let mut unassigned = Vec::new();
        for task in tasks {
            let candidates = holders.get(&task).into_iter().flatten().copied();
            match self.best_state_holder(&task, candidates) {
                Some(best) if quota.has_capacity(self.task_counts[best]) => {
                    quota.claim(self.task_counts[best]);
                    self.assign_task(best, TaskRole::Active, task);
                }
                _ => unassigned.push(task),
            }
        }

        unassigned
    }

    /// Returns the index of the candidate whose local state of the task is most recent. Ties go to the least loaded.
    fn best_state_holder(
        &self,
        task: &Task,
        candidates: impl Iterator<Item = usize>,
    ) -> Option<usize> {
        // Prefer a member that has a standby of the task, because a standby is kept up to date. Rank other members
        // that have local state by the changelog offset that they reported.
        candidates.min_by_key(|&index| {
            let member = &self.members[index];
            let has_standby = member.previous_tasks.has_passive(task);
            let offset = member.offsets.get(task).copied();
            (
                Reverse(has_standby),
                Reverse(offset),
                self.load_sort_key(index),
            )
        })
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
            let mut holders: Vec<usize> = (0..self.members.len())
                .filter(|index| self.tasks[*index].active.contains(task))
                .collect();
            for _ in 0..replicas {
                let Some(best) = self.best_standby_member(task, &holders, &quota) else {
                    break;
                };
                quota.claim(self.task_counts[best]);
                self.assign_task(best, TaskRole::Standby, task.clone());
                holders.push(best);
            }
        }
    }

    /// Returns the index of the preferred member for another standby of a task that `holders` already hold, or `None`
    /// if every process holds the task.
    fn best_standby_member(
        &self,
        task: &Task,
        holders: &[usize],
        quota: &TaskQuota,
    ) -> Option<usize> {
        // The threads of a process share a disk, so a process can hold only one copy of a task.
        let holding_processes: BTreeSet<&str> = holders
            .iter()
            .map(|holder| self.members[*holder].process)
            .collect();
        let candidates = (0..self.members.len())
            .filter(|index| !holding_processes.contains(self.members[*index].process));

        candidates.min_by_key(|&index| {
            let member = &self.members[index];
            let shared_tags = holders
                .iter()
                .map(|holder| shared_tag_count(member, &self.members[*holder]))
                .max();
            let is_sticky =
                member.has_local_state(task) && quota.has_capacity(self.task_counts[index]);
            (shared_tags, Reverse(is_sticky), self.load_sort_key(index))
        })
    }
}

/// Returns the number of tags that two members have in common.
fn shared_tag_count(member: &MemberSpec<'_>, other: &MemberSpec<'_>) -> usize {
    member
        .tags
        .iter()
        .filter(|(name, value)| other.tags.get(*name) == Some(*value))
        .count()
}

#[cfg(test)]
mod tests;
