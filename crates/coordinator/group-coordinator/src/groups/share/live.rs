//! The things that a share group remembers beside its log: sessions of members, and what the share coordinator was
//! asked for lately.

use super::{ShareGroup, Step, leave};
use crate::group_id::GroupId;
use crate::groups::Groups;
use coordinator_core::{Effects, Now};
use std::collections::{BTreeMap, BTreeSet};
use types::{Monotonic, Uuid};

/// All that a group remembers beside its records.
#[derive(Debug, Default)]
pub struct Live {
    /// Until when a sign of life is awaited of each member.
    members: BTreeMap<String, Monotonic>,
    /// The topics that the group reads have not changed since their hash was taken.
    pub(super) knows_topics: bool,
    /// When the share coordinator was asked last to begin states for a topic.
    pub(super) asked: BTreeMap<Uuid, Monotonic>,
}

impl Live {
    /// Moves the end of a member's session on.
    pub(super) fn keep_alive(&mut self, step: &mut Step<'_>, id: &str) {
        let at = step.now.mono.plus_millis(i64::from(step.config.session_timeout_ms));
        let known = match self.members.get_mut(id) {
            Some(known) => Some(std::mem::replace(known, at)),
            None => self.members.insert(id.to_owned(), at),
        };
        // Moved on, the wake-up that is set for the earlier end does: the group looks again then.
        if known.is_none_or(|known| known > at) {
            step.wake(at);
        }
    }

    pub(super) fn forget(&mut self, id: &str) {
        self.members.remove(id);
    }

    /// The topics that the group reads may have changed.
    pub(crate) fn on_topics(&mut self) {
        self.knows_topics = false;
    }
}

/// The group came out of the log: sessions begin anew.
pub(crate) fn on_loaded(group: &ShareGroup, live: &mut Live, step: &mut Step<'_>) {
    group.members().keys().for_each(|id| live.keep_alive(step, id));
}

/// Takes silent members out, and asks to be woken for what is next.
pub(crate) fn on_timer(groups: &mut Groups, id: &GroupId, now: Now, effects: &mut Effects<Groups>) {
    let Some((group, live, mut step)) = groups.share_step(id, now, effects) else { return };
    let silent = live.members.iter().filter(|(_, until)| **until <= now.mono);
    let silent: BTreeSet<String> = silent.map(|(id, _)| id.clone()).collect();
    leave::remove(group, live, &mut step, &silent, || {
        let names: Vec<&str> = silent.iter().map(String::as_str).collect();
        format!("removed members whose sessions timed out: {}", names.join(", "))
    });
    if let Some(at) = live.members.values().min() {
        step.wake(*at);
    }
}
