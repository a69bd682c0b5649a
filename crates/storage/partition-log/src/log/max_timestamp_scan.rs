//! The cached progress of a search for the largest timestamp. See `max_timestamp`.

use crate::segment::MaxTimestamp;
use types::Offset;

/// Cached progress of the scan through the segment that contains the log start offset.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MaxTimestampScan {
    pub(super) log_start: Offset,
    /// Position of the next batch to scan.
    pub(super) next_position: u64,
    pub(super) max_timestamp: Option<MaxTimestamp>,
}
