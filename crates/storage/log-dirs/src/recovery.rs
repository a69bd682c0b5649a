//! Tracks log recovery progress at startup, for log messages, `/readyz` and metrics.
//!
//! Several threads report concurrently. The counters are only for display, and this module knows nothing about the logs
//! or who recovers them.

use parking_lot::Mutex;
use partition_log::{Recovery, RecoveryWatch};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use telemetry::Metrics;
use types::{Clock, Monotonic};

/// Interval between progress log messages, in milliseconds.
const LINE_INTERVAL_MS: i64 = 2_000;
/// Number of scanned bytes between checks for whether a progress message is due.
const LOOK_BYTES: u64 = 4 << 20;

/// Progress of log recovery.
pub struct RecoveryProgress {
    clock: Arc<dyn Clock>,
    metrics: Arc<Metrics>,
    /// Number of logs that need recovery. `done` counts those that are recovered or have failed.
    logs: AtomicU64,
    done: AtomicU64,
    walked_bytes: AtomicU64,
    cut_bytes: AtomicU64,
    began: Monotonic,
    next_line: Mutex<Monotonic>,
}

impl RecoveryProgress {
    /// Creates a tracker with no logs to recover.
    pub fn new(clock: Arc<dyn Clock>, metrics: Arc<Metrics>) -> Self {
        let began = clock.monotonic();
        Self {
            clock,
            metrics,
            logs: AtomicU64::new(0),
            done: AtomicU64::new(0),
            walked_bytes: AtomicU64::new(0),
            cut_bytes: AtomicU64::new(0),
            began,
            next_line: Mutex::new(began.plus_millis(LINE_INTERVAL_MS)),
        }
    }

    /// Returns the metrics that progress is reported to.
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    /// Adds to the number of logs that need recovery.
    pub fn found(&self, logs: usize) {
        let logs = u64::try_from(logs).unwrap_or(u64::MAX);
        self.logs.fetch_add(logs, Ordering::Relaxed);
        self.metrics.remaining_logs_to_recover.add(i64::try_from(logs).unwrap_or(i64::MAX));
    }

    /// Records that the recovery of one log has finished or failed.
    pub fn one_is_done(&self, recovery: &Recovery) {
        self.done.fetch_add(1, Ordering::Relaxed);
        self.cut_bytes.fetch_add(recovery.truncated_bytes, Ordering::Relaxed);
        self.metrics.remaining_logs_to_recover.add(-1);
        self.say_if_due();
    }

    /// Returns a one-line status for the readiness probe.
    pub fn text(&self) -> String {
        let (logs, done) = (self.logs.load(Ordering::Relaxed), self.done.load(Ordering::Relaxed));
        if done < logs { format!("recovering {done} of {logs} logs") } else { "starting".to_owned() }
    }

    /// Logs a summary if any log needed recovery.
    pub fn conclude(&self) {
        let logs = self.logs.load(Ordering::Relaxed);
        if logs == 0 {
            return;
        }
        let took_ms = self.clock.monotonic().since(self.began).as_millis();
        let (walked_bytes, cut_bytes) =
            (self.walked_bytes.load(Ordering::Relaxed), self.cut_bytes.load(Ordering::Relaxed));
        tracing::info!(logs, walked_bytes, cut_bytes, took_ms, "recovered logs after an unclean shutdown");
    }

    fn say_if_due(&self) {
        let now = self.clock.monotonic();
        // If another thread holds the lock, that thread logs the message.
        let Some(mut next) = self.next_line.try_lock() else { return };
        if now < *next {
            return;
        }
        *next = now.plus_millis(LINE_INTERVAL_MS);
        drop(next);
        let (logs, done) = (self.logs.load(Ordering::Relaxed), self.done.load(Ordering::Relaxed));
        let segments_left = self.metrics.remaining_segments_to_recover.get();
        let walked_bytes = self.walked_bytes.load(Ordering::Relaxed);
        tracing::info!(done, logs, segments_left, walked_bytes, "recovering logs");
    }
}

impl RecoveryWatch for RecoveryProgress {
    fn segments_left(&self, change: i64) {
        self.metrics.remaining_segments_to_recover.add(change);
    }

    fn walked(&self, bytes: u64) {
        let before = self.walked_bytes.fetch_add(bytes, Ordering::Relaxed);
        if before / LOOK_BYTES != (before + bytes) / LOOK_BYTES {
            self.say_if_due();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::RecoveryProgress;
    use partition_log::{Recovery, RecoveryWatch};
    use std::sync::Arc;
    use test_util::ManualClock;

    #[test]
    fn remaining_logs_and_segments_are_counted_down() {
        let progress = RecoveryProgress::new(Arc::new(ManualClock::default()), Arc::default());
        assert_eq!(progress.text(), "starting");
        progress.found(3);
        progress.segments_left(5);
        progress.one_is_done(&Recovery::default());
        progress.segments_left(-4);
        assert_eq!(progress.text(), "recovering 1 of 3 logs");
        let metrics = progress.metrics();
        assert_eq!((metrics.remaining_logs_to_recover.get(), metrics.remaining_segments_to_recover.get()), (2, 1));
        progress.one_is_done(&Recovery::default());
        progress.one_is_done(&Recovery::default());
        assert_eq!(progress.text(), "starting");
    }
}
