//! Acts on the measurements of a log directory's free space: logs which writers are paused, and refills the emergency
//! space (see [`partition_log::Disk::set_aside_space`]).

use crate::{DiskSpaceBudget, DiskWriter};
use partition_log::{DiskSpace, LogDir};
use types::MonotonicTime;

/// The maximum emergency space of a log directory, in bytes. It is never more than a sixteenth of the reserve.
const EMERGENCY_BYTES_MAX: u64 = 8 << 20;
/// The minimum time between two messages that say that the disk has become full. This also limits the messages that
/// say that space is available again, which the process-wide log limiter ignores.
const FULL_LOG_INTERVAL_MS: i64 = 10_000;

/// The logging and allocation state of one log directory.
#[derive(Default)]
pub(crate) struct SpaceMonitor {
    /// Whether the last message said that the disk is full.
    is_logged_as_full: bool,
    next_full_log_at: MonotonicTime,
    /// Whether the emergency space has been allocated since the disk was last full.
    has_emergency_space: bool,
}

impl SpaceMonitor {
    /// Passes a measurement of `dir` to its `budget`, and logs the resulting changes.
    pub(crate) fn on_measured(
        &mut self,
        now: MonotonicTime,
        dir: &LogDir,
        budget: &DiskSpaceBudget,
        space: DiskSpace,
    ) {
        let was_full = budget.is_full();
        budget.update_inodes(space.inodes);
        budget.update(space.usable_bytes);
        self.refill_emergency_space(dir, budget);

        // The message is rate limited, so try again at each measurement while the disk is full.
        let is_or_was_full = was_full || budget.is_full();
        if is_or_was_full {
            self.log_full(now, dir, budget, space);
        }

        if self.is_logged_as_full && !budget.is_full() {
            self.is_logged_as_full = false;
            tracing::info!(
                dir = %dir.path().display(),
                usable_bytes = space.usable_bytes,
                "disk space available again; accepting produce requests and resuming replication"
            );
        }

        Self::log_paused_writers(dir, budget);
    }

    /// Logs the writers that `budget` has paused since the previous call.
    fn log_paused_writers(dir: &LogDir, budget: &DiskSpaceBudget) {
        let dir = dir.path().display();
        let reserve_bytes = budget.reserve_bytes();

        for writer in budget.take_paused_writers() {
            // Omit the free space, so that the log limiter recognizes repeated lines.
            tracing::warn!(
                %dir,
                writer,
                reserve_bytes,
                "writes paused for lack of disk space; they resume when space is freed"
            );
        }
    }

    /// Logs that the disk is full, unless the last message said so or such a message was logged recently.
    fn log_full(
        &mut self,
        now: MonotonicTime,
        dir: &LogDir,
        budget: &DiskSpaceBudget,
        space: DiskSpace,
    ) {
        if self.is_logged_as_full || now < self.next_full_log_at {
            return;
        }
        self.is_logged_as_full = true;
        self.next_full_log_at = now.plus_millis(FULL_LOG_INTERVAL_MS);

        tracing::error!(
            dir = %dir.path().display(),
            usable_bytes = space.usable_bytes,
            reserve_bytes = budget.reserve_bytes(),
            usable_inodes = space.inodes.map(|inodes| inodes.usable),
            "disk nearly full; rejecting produce requests until space is freed"
        );
    }

    /// Allocates the emergency space if that has not happened since the disk was last full.
    fn refill_emergency_space(&mut self, dir: &LogDir, budget: &DiskSpaceBudget) {
        if budget.is_full() {
            self.has_emergency_space = false;
        }

        let bytes = EMERGENCY_BYTES_MAX.min(budget.reserve_bytes() / 16);
        if self.has_emergency_space || bytes == 0 {
            return;
        }

        // Wait for twice the size, so that the allocation does not make the disk full again.
        if budget.available_bytes(DiskWriter::Producer) < 2 * bytes {
            return;
        }

        self.has_emergency_space = true;
        if let Err(error) = dir.disk().set_aside_space(dir.path(), bytes) {
            tracing::warn!(
                dir = %dir.path().display(),
                bytes,
                %error,
                "failed to allocate emergency disk space; the log dir goes offline if another program fills its disk"
            );
        }
    }
}
