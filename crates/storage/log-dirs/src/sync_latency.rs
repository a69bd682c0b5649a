//! Measures how long a log directory's syncs take, so that the controller can compare the brokers' disks.

use partition_log::{DiskError, LogDir, OpenMode};
use std::time::Duration;
use types::Clock;

/// The file that a probe syncs. It exists only during the probe, or after a crash in one.
const PROBE_FILE: &str = "thalweg.probe";

/// The size above which the duration of a commit reflects its size rather than the latency of the disk.
const REFERENCE_COMMIT_BYTES: u64 = 8 << 20;

/// The number and the total duration of the syncs that a log directory has completed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncTotals {
    count: u64,
    duration: Duration,
}

impl SyncTotals {
    /// Adds a commit of `bytes`. A large commit counts by its time per [`REFERENCE_COMMIT_BYTES`], because a broker
    /// that is catching up writes more at once than the others, and its disk is not slower for that.
    pub(crate) fn add_commit(&mut self, duration: Duration, bytes: u64) {
        let units = u32::try_from(bytes / REFERENCE_COMMIT_BYTES).unwrap_or(u32::MAX);
        self.add(duration / units.max(1));
    }

    pub(crate) fn add(&mut self, duration: Duration) {
        self.count += 1;
        self.duration += duration;
    }

    /// Returns the mean duration of the syncs that were added after `earlier`, or `None` if there are none.
    #[must_use]
    pub fn mean_since(self, earlier: SyncTotals) -> Option<Duration> {
        let count = self.count.saturating_sub(earlier.count);
        let duration = self.duration.saturating_sub(earlier.duration);

        duration.checked_div(u32::try_from(count).unwrap_or(u32::MAX))
    }
}

/// Writes a small file in `dir`, and returns how long it took to sync.
pub(crate) fn probe(dir: &LogDir, clock: &dyn Clock) -> Result<Duration, DiskError> {
    let path = dir.path().join(PROBE_FILE);
    let disk = dir.disk();

    let file = disk
        .open(&path, OpenMode::Truncate)
        .map_err(DiskError::context("create", &path))?;
    file.write_all_at(&[&[0]], 0)
        .map_err(DiskError::context("write", &path))?;

    let started_at = clock.monotonic();
    file.sync_data()
        .map_err(DiskError::context("sync", &path))?;
    let duration = clock.monotonic().since(started_at);

    disk.remove_file(&path)
        .map_err(DiskError::context("remove", &path))?;
    Ok(duration)
}

#[cfg(test)]
mod tests {
    use super::SyncTotals;
    use std::time::Duration;

    #[test]
    fn mean_covers_only_the_syncs_since_the_earlier_totals() {
        let mut totals = SyncTotals::default();
        totals.add(Duration::from_secs(60));
        let earlier = totals;
        assert_eq!(totals.mean_since(earlier), None);

        totals.add(Duration::from_secs(1));
        totals.add_commit(Duration::from_secs(30), 80 << 20);
        assert_eq!(totals.mean_since(earlier), Some(Duration::from_secs(2)));
    }
}
