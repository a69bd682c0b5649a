//! The timers that the group coordinator sets.

use crate::group_id::GroupId;

/// Identifies a timer.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Timer {
    /// One of the given group's deadlines. When the timer fires, the group checks which of its deadlines is due.
    Group(GroupId),
    /// The periodic check for expired offsets.
    OffsetRetention,
}
