//! Session timers of share group members.

use super::{OperationContext, ShareGroup, ShareRuntimeState, leave};
use crate::group_id::GroupId;
use crate::groups::GroupShardState;
use crate::membership::format_ids;
use coordinator_core::{CurrentTime, Effects};
use std::collections::BTreeSet;

impl ShareRuntimeState {
    /// Renews a member's session.
    pub(super) fn renew_session(&mut self, operation: &mut OperationContext<'_>, id: &str) {
        let deadline = operation.deadline_in_ms(operation.config.session_timeout_ms);
        let old_deadline = match self.members.get_mut(id) {
            Some(stored) => Some(std::mem::replace(stored, deadline)),
            None => self.members.insert(id.to_owned(), deadline),
        };
        operation.update_session_timer(old_deadline, deadline);
    }
}

/// Restarts session timers after the group is loaded.
pub(crate) fn on_loaded(
    group: &ShareGroup,
    runtime: &mut ShareRuntimeState,
    operation: &mut OperationContext<'_>,
) {
    for id in group.members().keys() {
        runtime.renew_session(operation, id);
    }
}

/// Removes members whose session has expired and schedules the next timer.
pub(crate) fn on_timer(
    shard: &mut GroupShardState,
    id: &GroupId,
    now: CurrentTime,
    effects: &mut Effects<GroupShardState>,
) {
    let Some((group, runtime, mut operation)) = shard.share_context(id, now, effects) else {
        return;
    };

    let mut expired = BTreeSet::new();
    for (member_id, deadline) in &runtime.members {
        if *deadline <= now.monotonic {
            expired.insert(member_id.clone());
        }
    }
    leave::remove_members(group, runtime, &mut operation, &expired, || {
        format!(
            "removed members whose sessions timed out: {}",
            format_ids(&expired)
        )
    });

    if let Some(deadline) = runtime.members.values().min() {
        operation.set_timer(*deadline);
    }
}
