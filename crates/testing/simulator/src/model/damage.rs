//! The one replica whose files the simulator has damaged, and the exceptions that this makes to the invariants.

use types::{MonotonicTime, TopicIdPartition};

/// A damaged replica.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicaDamage {
    pub(crate) machine: usize,
    pub(crate) key: TopicIdPartition,
    /// Whether the controller cannot know of the damage yet. This ends when the replica is first seen outside the ISR
    /// and the ELR, or is repaired. Until then it may lack acknowledged records, but it still must not lead without
    /// them.
    pub(crate) is_undetected: bool,
    /// Whether the damage is in a batch's base offset or leader epoch. The CRC does not cover those fields, so a
    /// consumer cannot detect the damage.
    pub(crate) evades_crc: bool,
    /// When the last response that was read before the repair has arrived. `None` until the replica is repaired.
    pub(crate) harmless_at: Option<MonotonicTime>,
}

impl ReplicaDamage {
    /// Returns whether a response for partition `key` that arrives at `now` may contain damaged bytes.
    pub(crate) fn may_reach_consumer(self, key: TopicIdPartition, now: MonotonicTime) -> bool {
        self.key == key && self.harmless_at.is_none_or(|at| now < at)
    }

    /// Returns whether this is the replica of partition `key` on machine `at`, and it is not repaired yet.
    pub(crate) fn affects(self, at: usize, key: TopicIdPartition) -> bool {
        (self.machine, self.key) == (at, key) && self.harmless_at.is_none()
    }
}
