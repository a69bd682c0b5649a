//! A share group's in-memory state: member sessions and recent requests to the share coordinator.

use super::{OperationContext, ShareGroup, leave};
use crate::group_id::GroupId;
use crate::groups::GroupShardState;
use coordinator_core::{CurrentTime, Effects};
use std::collections::{BTreeMap, BTreeSet};
use types::{MonotonicTime, Uuid};

/// A share group's state that is not persisted in records.
#[derive(Debug, Default)]
pub struct ShareRuntimeState {
    /// The session deadline of each member.
    members: BTreeMap<String, MonotonicTime>,
    /// Whether the group's metadata hash is up to date, meaning that no subscribed topic has changed since the hash was
    /// computed.
    pub(super) is_hash_current: bool,
    /// For each topic, the time at which the share coordinator was last asked to initialize the topic's partition
    /// state.
    pub(super) init_requested_at: BTreeMap<Uuid, MonotonicTime>,
}

impl ShareRuntimeState {
    /// Renews a member's session.
    pub(super) fn renew_session(&mut self, step: &mut OperationContext<'_>, id: &str) {
        let at = step
            .now
            .monotonic
            .plus_millis(i64::from(step.config.session_timeout_ms));
        let known = match self.members.get_mut(id) {
            Some(known) => Some(std::mem::replace(known, at)),
            None => self.members.insert(id.to_owned(), at),
        };
        // Extending a session deadline needs no new timer. When the timer for the old deadline fires, the group
        // rechecks its deadlines and schedules the next timer.
        if known.is_none_or(|known| known > at) {
            step.set_timer(at);
        }
    }

    pub(super) fn remove_member(&mut self, id: &str) {
        self.members.remove(id);
    }

    /// Marks the subscribed topics' metadata as possibly changed.
    pub(crate) fn invalidate_metadata_hash(&mut self) {
        self.is_hash_current = false;
    }
}

/// Restarts session timers after the group is loaded.
pub(crate) fn on_loaded(
    group: &ShareGroup,
    live: &mut ShareRuntimeState,
    step: &mut OperationContext<'_>,
) {
    group
        .members()
        .keys()
        .for_each(|id| live.renew_session(step, id));
}

/// Removes members whose session has expired and schedules the next timer.
pub(crate) fn on_timer(
    groups: &mut GroupShardState,
    id: &GroupId,
    now: CurrentTime,
    effects: &mut Effects<GroupShardState>,
) {
    let Some((group, live, mut step)) = groups.share_context(id, now, effects) else {
        return;
    };
    let expired = live
        .members
        .iter()
        .filter(|(_, until)| **until <= now.monotonic);
    let expired: BTreeSet<String> = expired.map(|(id, _)| id.clone()).collect();
    leave::remove_members(group, live, &mut step, &expired, || {
        let names: Vec<&str> = expired.iter().map(String::as_str).collect();
        format!(
            "removed members whose sessions timed out: {}",
            names.join(", ")
        )
    });
    if let Some(at) = live.members.values().min() {
        step.set_timer(*at);
    }
}
