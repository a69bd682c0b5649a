//! A step of a group whose state is kept as records: what it needs besides the group, whatever kind the group is of.

use crate::Activity;
use crate::group_id::GroupId;
use crate::groups::consumer::TopicHashes;
use crate::groups::{Group, Groups, Timer};
use crate::journal::Journal;
use crate::record::Record;
use coordinator_core::{Effects, Now};
use metadata::MetadataImage;
use types::Monotonic;

/// A group that is a fold over its records.
pub(crate) trait KeptGroup: Default {
    /// Folds in a record of this group that does not remove it.
    fn apply(&mut self, record: &Record);

    /// Whether the record removes a group of this kind.
    fn is_removed_by(record: &Record) -> bool;

    /// The group, if it is of this kind.
    fn of(group: &mut Group) -> Option<&mut Self>;

    /// As one of all groups, of whose members nothing is known yet but what the records say.
    fn into_group(self) -> Group;
}

/// The things that a step needs besides the group. `C` is what is set for groups of its kind.
pub(crate) struct Step<'a, C> {
    pub(crate) id: GroupId,
    pub(crate) now: Now,
    pub(crate) config: C,
    pub(crate) image: &'a MetadataImage,
    pub(crate) hashes: &'a mut TopicHashes,
    pub(crate) journal: &'a mut Journal,
    pub(crate) activity: &'a mut Activity,
    pub(crate) effects: &'a mut Effects<Groups>,
}

impl<C> Step<'_, C> {
    /// Changes the group by a record that goes into the log.
    pub(crate) fn record(&mut self, group: &mut impl KeptGroup, record: Record) {
        group.apply(&record);
        self.effects.append_applied(record);
    }

    pub(crate) fn journal(&mut self, what: String) {
        self.journal.event(&self.id, self.now, what);
    }

    /// How long ago something was written down. A time that is still to come, since a clock was put back or the node
    /// before this one was ahead, counts as long ago: else nothing would happen until the clock has caught up.
    pub(crate) fn age_ms(&self, timestamp: i64) -> i64 {
        Some(self.now.wall.0.saturating_sub(timestamp)).filter(|age| *age >= 0).unwrap_or(i64::MAX)
    }

    pub(crate) fn wake(&mut self, at: Monotonic) {
        self.effects.wake(Timer::Group(GroupId::clone(&self.id)), at);
    }

    pub(crate) fn after_ms(&self, ms: i32) -> Monotonic {
        self.now.mono.plus_millis(i64::from(ms))
    }
}
