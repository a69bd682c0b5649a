//! Finds the subscribed partitions whose state the share coordinator must initialize, and those that are initialized
//! but not yet assigned.

use super::{InitializeStateRequest, OperationContext, ShareGroup, records};
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::{MonotonicTime, Uuid};

impl ShareGroup {
    /// Returns whether a subscribed topic has an initialized partition that is not in any member's target assignment.
    pub(super) fn has_unassigned_partitions(&self) -> bool {
        let Some(states) = &self.states else {
            return false;
        };

        states
            .initialized
            .iter()
            .any(|(topic, (name, initialized))| {
                self.is_subscribed_to(name)
                    && !self
                        .assigned_partitions(*topic)
                        .eq(initialized.iter().copied())
            })
    }
}

/// Builds a request for the share coordinator to initialize every subscribed partition that has no state yet.
/// Partitions whose initialization was requested recently are skipped.
pub(super) fn request_state_initialization(
    group: &mut ShareGroup,
    requested_at: &mut BTreeMap<Uuid, MonotonicTime>,
    operation: &mut OperationContext<'_>,
) -> Option<InitializeStateRequest> {
    let now = operation.now.monotonic;
    let mut states = group
        .states
        .as_ref()
        .map_or_else(Cow::default, Cow::Borrowed);
    let mut topics: BTreeMap<Uuid, BTreeMap<i32, i64>> = BTreeMap::new();

    for name in group.subscribed_topics() {
        let Some(topic) = operation.image.topics().by_name(name) else {
            continue;
        };

        let id = topic.id();
        let is_retry_due = match requested_at.get(&id) {
            Some(last_request) => {
                now >= last_request.plus_millis(operation.config.initialize_retry_ms)
            }
            None => true,
        };
        let missing = states.partitions_to_initialize(topic, is_retry_due);
        if missing.is_empty() {
            continue;
        }

        let start_offset = states.start_offset(id);
        let start_offsets = missing.iter().map(|partition| (*partition, start_offset));
        topics.insert(id, start_offsets.collect());
        states.to_mut().start_initializing(id, name, missing);
        requested_at.insert(id, now);
    }

    if topics.is_empty() {
        return None;
    }

    let record = records::state_metadata_record(&operation.id, &states);
    operation.apply_and_append(group, record);
    Some(InitializeStateRequest {
        state_epoch: group.assignment.group_epoch,
        topics,
        // The request may be repeated, and a duplicate must not reset what members have acknowledged since.
        replaces_existing: false,
    })
}
