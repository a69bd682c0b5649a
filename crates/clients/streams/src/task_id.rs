//! The ID of a task.

use std::fmt;

/// A partition number of a sub-topology.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TaskId {
    /// The number of the sub-topology.
    pub subtopology: usize,
    /// The partition that it reads of each of its topics.
    pub partition: i32,
}

/// As Kafka Streams writes it: `0_3`.
impl fmt::Display for TaskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}", self.subtopology, self.partition)
    }
}
