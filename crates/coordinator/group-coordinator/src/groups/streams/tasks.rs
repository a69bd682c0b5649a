//! Tasks of a streams group. A task is a subtopology and one partition of its input. A member holds a task in one of
//! three roles.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A task ID: a subtopology ID and a partition number.
pub type Task = (Arc<str>, i32);

/// The role in which a member holds a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskRole {
    /// The member processes the task's input and writes its results.
    Active,
    /// The member maintains a replica of the task's state.
    Standby,
    /// The member restores the state of a task that it will take over.
    Warmup,
}

impl TaskRole {
    /// All roles.
    pub const ALL: [TaskRole; 3] = [TaskRole::Active, TaskRole::Standby, TaskRole::Warmup];
    /// The roles in which a member only replays the task's changelog and does not process its input.
    pub(super) const PASSIVE: [TaskRole; 2] = [TaskRole::Standby, TaskRole::Warmup];
}

/// The tasks of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tasks {
    /// Tasks that the member processes.
    pub active: BTreeSet<Task>,
    /// Tasks whose state the member replicates.
    pub standby: BTreeSet<Task>,
    /// Tasks that the member will take over once it has restored their state.
    pub warmup: BTreeSet<Task>,
}

impl Tasks {
    /// Returns the tasks in this role.
    #[must_use]
    pub fn in_role(&self, role: TaskRole) -> &BTreeSet<Task> {
        match role {
            TaskRole::Active => &self.active,
            TaskRole::Standby => &self.standby,
            TaskRole::Warmup => &self.warmup,
        }
    }

    pub(super) fn in_role_mut(&mut self, role: TaskRole) -> &mut BTreeSet<Task> {
        match role {
            TaskRole::Active => &mut self.active,
            TaskRole::Standby => &mut self.standby,
            TaskRole::Warmup => &mut self.warmup,
        }
    }

    /// Returns whether there are no tasks.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        TaskRole::ALL
            .iter()
            .all(|role| self.in_role(*role).is_empty())
    }

    /// Returns whether `self` and `other` have at least one task in common in the same role.
    pub(super) fn intersects(&self, other: &Tasks) -> bool {
        TaskRole::ALL
            .iter()
            .any(|role| !self.in_role(*role).is_disjoint(other.in_role(*role)))
    }

    /// Returns whether this set contains all tasks of `other`, in the same roles.
    pub(super) fn contains_all(&self, other: &Tasks) -> bool {
        TaskRole::ALL
            .iter()
            .all(|role| other.in_role(*role).is_subset(self.in_role(*role)))
    }

    /// Returns whether the task is held as a standby or warmup task.
    pub(super) fn has_passive(&self, task: &Task) -> bool {
        TaskRole::PASSIVE
            .iter()
            .any(|role| self.in_role(*role).contains(task))
    }
}

/// Converts the list of (subtopology ID, partitions) pairs in a protocol message to a set of tasks.
pub(super) fn collect_tasks<'a>(
    listed: impl Iterator<Item = (&'a str, &'a [i32])>,
) -> BTreeSet<Task> {
    let mut tasks = BTreeSet::new();
    for (subtopology, partitions) in listed {
        let subtopology: Arc<str> = subtopology.into();
        tasks.extend(
            partitions
                .iter()
                .map(|partition| (Arc::clone(&subtopology), *partition)),
        );
    }
    tasks
}

/// Converts tasks to the per-subtopology list that protocol messages use. `build` creates each entry from a subtopology
/// ID and its partitions.
pub(super) fn group_by_subtopology<'a, T>(
    tasks: impl IntoIterator<Item = &'a Task>,
    mut build: impl FnMut(Cow<'static, str>, Vec<i32>) -> T,
) -> Vec<T> {
    let mut entries: Vec<(&str, Vec<i32>)> = Vec::new();
    for (subtopology, partition) in tasks {
        match entries.last_mut() {
            Some((last, partitions)) if **last == **subtopology => partitions.push(*partition),
            _ => entries.push((subtopology, vec![*partition])),
        }
    }

    entries
        .into_iter()
        .map(|(subtopology, partitions)| build(Cow::Owned(subtopology.to_owned()), partitions))
        .collect()
}
