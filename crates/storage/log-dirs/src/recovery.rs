//! Tracks log recovery progress at startup, for log messages, `/readyz` and metrics.
//!
//! Several threads report concurrently. The counters are only for display, and this module knows nothing about the logs
//! or who recovers them.

use parking_lot::Mutex;
use partition_log::{RecoveryListener, RecoveryStats};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use telemetry::Metrics;
use types::{Clock, MonotonicTime};

/// Interval between progress log messages, in milliseconds.
const PROGRESS_LOG_INTERVAL_MS: i64 = 2_000;
/// Number of scanned bytes between checks for whether a progress message is due.
const PROGRESS_CHECK_INTERVAL_BYTES: u64 = 4 << 20;

/// Progress of log recovery.
pub struct RecoveryProgress {
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
    /// `logs` is the total number of logs that need recovery. `recovered_log_count` is the number of logs whose
    /// recovery has finished or failed.
    logs: AtomicU64,
    recovered_log_count: AtomicU64,
    scanned_bytes: AtomicU64,
    truncated_bytes: AtomicU64,
    started_at: MonotonicTime,
    next_log_at: Mutex<MonotonicTime>,
}

impl RecoveryProgress {
    /// Creates a tracker with no logs to recover.
    pub fn new(clock: Arc<dyn Clock>, metrics: Arc<Metrics>) -> Self {
        let started_at = clock.monotonic();
        Self {
            clock,
            metrics,
            logs: AtomicU64::new(0),
            recovered_log_count: AtomicU64::new(0),
            scanned_bytes: AtomicU64::new(0),
            truncated_bytes: AtomicU64::new(0),
            started_at,
            next_log_at: Mutex::new(started_at.plus_millis(PROGRESS_LOG_INTERVAL_MS)),
        }
    }

    /// Returns the metrics that progress is reported to.
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    /// Adds to the number of logs that need recovery.
    pub fn add_logs(&self, logs: usize) {
        let logs = u64::try_from(logs).unwrap_or(u64::MAX);
        self.logs.fetch_add(logs, Ordering::Relaxed);
        self.metrics
            .remaining_logs_to_recover
            .add(i64::try_from(logs).unwrap_or(i64::MAX));
    }

    /// Records that the recovery of one log has finished or failed.
    pub fn record_log_done(&self, recovery: &RecoveryStats) {
        self.recovered_log_count.fetch_add(1, Ordering::Relaxed);
        self.truncated_bytes
            .fetch_add(recovery.truncated_bytes, Ordering::Relaxed);
        self.metrics.remaining_logs_to_recover.add(-1);
        self.log_if_due();
    }

    /// Returns a one-line status for the readiness probe.
    pub fn status_line(&self) -> String {
        let logs = self.logs.load(Ordering::Relaxed);
        let done = self.recovered_log_count.load(Ordering::Relaxed);

        if done < logs {
            format!("recovering {done} of {logs} logs")
        } else {
            "starting".to_owned()
        }
    }

    /// Logs a summary if any log needed recovery.
    pub fn log_summary(&self) {
        let logs = self.logs.load(Ordering::Relaxed);
        if logs == 0 {
            return;
        }

        let elapsed_ms = self.clock.monotonic().since(self.started_at).as_millis();
        let walked_bytes = self.scanned_bytes.load(Ordering::Relaxed);
        let truncated_bytes = self.truncated_bytes.load(Ordering::Relaxed);
        tracing::info!(
            logs,
            walked_bytes,
            truncated_bytes,
            elapsed_ms,
            "recovered logs after an unclean shutdown"
        );
    }

    fn log_if_due(&self) {
        let now = self.clock.monotonic();

        // Skip logging if another thread holds the lock, because that thread will log the progress message if one is
        // due.
        let Some(mut next_log_at) = self.next_log_at.try_lock() else {
            return;
        };
        if now < *next_log_at {
            return;
        }
        *next_log_at = now.plus_millis(PROGRESS_LOG_INTERVAL_MS);
        drop(next_log_at);

        let logs = self.logs.load(Ordering::Relaxed);
        let done = self.recovered_log_count.load(Ordering::Relaxed);
        let segments_left = self.metrics.remaining_segments_to_recover.get();
        let walked_bytes = self.scanned_bytes.load(Ordering::Relaxed);
        tracing::info!(done, logs, segments_left, walked_bytes, "recovering logs");
    }
}

impl RecoveryListener for RecoveryProgress {
    fn add_remaining_segments(&self, change: i64) {
        self.metrics.remaining_segments_to_recover.add(change);
    }

    fn on_bytes_scanned(&self, bytes: u64) {
        let before = self.scanned_bytes.fetch_add(bytes, Ordering::Relaxed);
        let after = before + bytes;

        let has_crossed_interval =
            before / PROGRESS_CHECK_INTERVAL_BYTES != after / PROGRESS_CHECK_INTERVAL_BYTES;
        if has_crossed_interval {
            self.log_if_due();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RecoveryProgress;
    use partition_log::{RecoveryListener, RecoveryStats};
    use std::sync::Arc;
    use test_util::ManualClock;

    #[test]
    fn remaining_log_and_segment_metrics_decrease_as_recovery_progresses() {
        let progress = RecoveryProgress::new(Arc::new(ManualClock::default()), Arc::default());
        assert_eq!(progress.status_line(), "starting");
        progress.add_logs(3);
        progress.add_remaining_segments(5);
        progress.record_log_done(&RecoveryStats::default());
        progress.add_remaining_segments(-4);
        assert_eq!(progress.status_line(), "recovering 1 of 3 logs");
        let metrics = progress.metrics();
        assert_eq!(
            (
                metrics.remaining_logs_to_recover.get(),
                metrics.remaining_segments_to_recover.get()
            ),
            (2, 1)
        );
        progress.record_log_done(&RecoveryStats::default());
        progress.record_log_done(&RecoveryStats::default());
        assert_eq!(progress.status_line(), "starting");
    }
}
