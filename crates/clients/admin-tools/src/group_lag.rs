//! The parts of a group's lag report that a client computes itself.

use client::{GroupDescription, TopicPartition};
use std::collections::BTreeMap;

/// Returns the number of offsets from `committed` to `log_end`, or 0 if there are none. Records before `log_start` were
/// deleted and can no longer be read, so they are not lag.
#[must_use]
pub fn offset_lag(committed: i64, log_start: i64, log_end: i64) -> i64 {
    (log_end - committed.max(log_start)).max(0)
}

/// Maps each partition to the member that it is assigned to.
#[must_use]
pub fn partition_owners(group: &GroupDescription) -> BTreeMap<TopicPartition, String> {
    let mut owners = BTreeMap::new();
    for member in &group.members {
        for (topic, partitions) in member.assignment.iter().flatten() {
            for partition in partitions {
                owners.insert((topic.clone(), *partition), member.id.clone());
            }
        }
    }
    owners
}
