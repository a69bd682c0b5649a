//! Enforces `max.compaction.lag.ms` for the active segment, which compaction never rewrites. An append closes a segment
//! that is too old, but an idle log has no append.

use super::Log;
use crate::error::DiskError;
use types::Timestamp;

impl Log {
    /// Closes the active segment of a compacted log if it has a record that is older than `max.compaction.lag.ms`.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, which takes the log offline.
    pub fn roll_if_compaction_overdue(&mut self, now: Timestamp) -> Result<(), DiskError> {
        if !self.config.is_compacted || self.offline.is_some() {
            return Ok(());
        }

        // Records with old timestamps are overdue on arrival. Without this limit, each of their batches would cause a
        // compaction of the whole log. It delays no record beyond the lag, because all have arrived since that roll.
        let max_lag_ms = self.config.max_compaction_lag_ms;
        let has_rolled_recently = self
            .rare
            .last_overdue_roll()
            .is_some_and(|time| (0..max_lag_ms).contains(&now.millis_since(time)));
        if has_rolled_recently {
            return Ok(());
        }

        // The scrubber reports and repairs a first batch that cannot be read.
        let is_overdue = self
            .exceeds_max_compaction_lag(self.segments.len() - 1, now)
            .unwrap_or(false);
        if !is_overdue {
            return Ok(());
        }

        self.rare.on_overdue_roll(now);
        self.roll()
    }
}
