//! A share group's in-memory state: member sessions and recent requests to the share coordinator.

use std::collections::BTreeMap;
use types::{MonotonicTime, Uuid};

/// A share group's state that is not persisted in records.
#[derive(Debug, Default)]
pub struct ShareRuntimeState {
    /// The session deadline of each member.
    pub(super) members: BTreeMap<String, MonotonicTime>,
    /// Whether the group's metadata hash is up to date, meaning that no subscribed topic has changed since the hash was
    /// computed.
    pub(super) is_hash_current: bool,
    /// For each topic, the time at which the share coordinator was last asked to initialize the topic's partition
    /// state.
    pub(super) init_requested_at: BTreeMap<Uuid, MonotonicTime>,
}

impl ShareRuntimeState {
    pub(super) fn remove_member(&mut self, id: &str) {
        self.members.remove(id);
    }

    /// Marks the subscribed topics' metadata as possibly changed.
    pub(crate) fn invalidate_metadata_hash(&mut self) {
        self.is_hash_current = false;
    }
}
