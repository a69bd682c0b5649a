//! The ID of a task.

use std::fmt;

/// Identifies a task by subtopology and partition number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskId {
    /// The subtopology ID.
    pub subtopology: usize,
    /// The partition that the task reads from each of its topics.
    pub partition: i32,
}

/// Formats the ID as Kafka Streams does: `0_3`.
impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}", self.subtopology, self.partition)
    }
}
