//! Decides when a node next tries to scan tiered storage for orphaned objects.

use std::time::Duration;

/// The pause after a complete scan. Each scan lists all objects, which takes one request per thousand objects.
const PAUSE_MAX: Duration = Duration::from_hours(6);
/// The pause before the first scan, which is short because a killed node may have left orphaned objects behind.
pub(crate) const PAUSE_MIN: Duration = Duration::from_mins(10);

/// How an attempt to scan has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScanOutcome {
    Completed,
    Failed,
    /// Another node runs the scans, but this one can become the leader at any time.
    NotLeader,
}

/// The backoff of one node's scans.
#[derive(Debug)]
pub(crate) struct OrphanScanSchedule {
    retry_pause: Duration,
}

impl OrphanScanSchedule {
    pub(crate) fn new() -> Self {
        Self {
            retry_pause: PAUSE_MIN,
        }
    }

    /// Records the outcome of an attempt, and returns the pause before the next.
    pub(crate) fn pause_after(&mut self, outcome: ScanOutcome) -> Duration {
        match outcome {
            ScanOutcome::Completed => {
                self.retry_pause = PAUSE_MIN;
                PAUSE_MAX
            }
            ScanOutcome::Failed => {
                let pause = self.retry_pause;
                self.retry_pause = (pause * 2).min(PAUSE_MAX);
                pause
            }
            ScanOutcome::NotLeader => PAUSE_MIN,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::OrphanScanSchedule;
    use super::ScanOutcome::{Completed, Failed, NotLeader};

    #[test]
    fn only_a_completed_scan_or_repeated_failures_cause_the_longest_pause() {
        let mut schedule = OrphanScanSchedule::new();
        let mut minutes_after = |outcome| schedule.pause_after(outcome).as_secs() / 60;

        assert_eq!(minutes_after(NotLeader), 10);
        assert_eq!(
            [Failed; 8].map(&mut minutes_after),
            [10, 20, 40, 80, 160, 320, 360, 360]
        );
        assert_eq!(minutes_after(Completed), 360);
        assert_eq!(minutes_after(Failed), 10);
    }
}
