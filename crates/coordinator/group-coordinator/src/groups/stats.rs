//! Statistics for the metrics of one group coordinator partition: the number of groups and offsets, and counts of the
//! events since the statistics were last collected.

use super::EventCounters;
use crate::groups::{Group, GroupShardState, classic, consumer, share, streams};
use std::collections::BTreeMap;
use types::CollectMap;

/// The number of groups and committed offsets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupCounts {
    /// Classic groups by state name, with an entry for every state.
    pub classic: BTreeMap<&'static str, u64>,
    /// Consumer groups by state name, with an entry for every state.
    pub consumer: BTreeMap<&'static str, u64>,
    /// Streams groups by state name, with an entry for every state.
    pub streams: BTreeMap<&'static str, u64>,
    /// Share groups by state name, with an entry for every state.
    pub share: BTreeMap<&'static str, u64>,
    /// Committed offsets.
    pub offsets: u64,
}

impl Default for GroupCounts {
    /// Returns a count of zero for every state.
    fn default() -> Self {
        Self {
            classic: classic::State::ALL
                .iter()
                .map(|state| (state.name(), 0))
                .collect_map(),
            consumer: consumer::State::ALL
                .iter()
                .map(|state| (state.name(), 0))
                .collect_map(),
            streams: streams::State::ALL
                .iter()
                .map(|state| (state.name(), 0))
                .collect_map(),
            share: share::State::ALL
                .iter()
                .map(|state| (state.name(), 0))
                .collect_map(),
            offsets: 0,
        }
    }
}

impl GroupShardState {
    /// Returns and resets the activity counters.
    pub fn take_counters(&mut self) -> EventCounters {
        std::mem::take(&mut self.counters)
    }

    /// Returns and resets only [`EventCounters::oversized_assignments`].
    pub fn take_oversized_assignments(&mut self) -> u64 {
        std::mem::take(&mut self.counters.oversized_assignments)
    }

    /// Adds the groups and committed offsets of this `__consumer_offsets` partition to `counts`. Scans every group.
    pub fn add_to_counts(&self, counts: &mut GroupCounts) {
        for group in self.groups.values() {
            let in_state = match group {
                Group::Classic(group) => counts.classic.entry(group.state().name()),
                Group::Consumer(group, _) => counts.consumer.entry(group.state().name()),
                Group::Streams(group, _) => counts.streams.entry(group.state().name()),
                Group::Share(group, _) => counts.share.entry(group.state().name()),
            };
            *in_state.or_default() += 1;
        }
        counts.offsets += self.offsets.count();
    }
}

#[cfg(test)]
mod tests;
