//! Decides from the brokers' disk reports which log directories are demoted (docs/rfcs/0008-slow-replicas.md).
//!
//! The demotions themselves are in the metadata. This state machine holds only the evidence for changing them, so a new
//! controller can start with an empty one. Transitions of a directory:
//!
//! - To slow: all measurements have been far above both the threshold and the other brokers' for the detection time.
//! - From slow: all measurements have been normal for the recovery time, which doubles with each relapse.
//! - To full: a report says so.
//! - From full: no report has said so for [`FULL_RECOVERY_TIME`].
//!
//! A report without a measurement is evidence for neither slow transition.

use crate::disk_report::{DiskReport, LogDirReport};
use metadata::{Demotion, DemotionReason};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::{MonotonicTime, NodeId, Uuid};

/// A slow disk's latency is at least this multiple of the reference.
const SLOW_RATIO: u32 = 5;
/// A normal disk's latency is below this multiple of the reference, or below the threshold divided by it.
const NORMAL_RATIO: u32 = 2;
/// The detection time, as a multiple of the threshold.
const DETECTION_THRESHOLDS: u32 = 20;
/// The recovery time without relapses, as a multiple of the threshold.
const RECOVERY_THRESHOLDS: u32 = 60;
/// The number of consecutive measurements that either slow transition needs. If all disks become slow together, the
/// other brokers have reported that by then.
const MIN_MEASUREMENTS: u32 = 3;
/// An older measurement says nothing about the present.
const MEASUREMENT_LIFETIME: Duration = Duration::from_secs(30);
/// A demotion within this time after a recovery is a relapse.
const RELAPSE_WINDOW: Duration = Duration::from_secs(3_600);
/// The recovery time doubles at most this often.
const MAX_RELAPSES: u32 = 5;
/// How long a directory stays demoted after it was last full.
const FULL_RECOVERY_TIME: Duration = Duration::from_secs(10);

/// The recent history of all brokers' log directories.
#[derive(Debug, Default)]
pub(crate) struct DiskHealth {
    brokers: BTreeMap<NodeId, BTreeMap<Uuid, DirHistory>>,
}

#[derive(Debug, Default)]
struct DirHistory {
    latest: Option<Measurement>,
    /// The consecutive measurements that contradict the directory's current state.
    streak: Option<Streak>,
    recovered_at: Option<MonotonicTime>,
    relapses: u32,
    /// When a directory that is demoted as full was first reported to have space again.
    has_space_since: Option<MonotonicTime>,
}

#[derive(Clone, Copy, Debug)]
struct Measurement {
    at: MonotonicTime,
    latency: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Streak {
    since: MonotonicTime,
    measurements: u32,
}

/// What a latency is compared with.
#[derive(Clone, Copy, Debug)]
struct Baseline {
    threshold: Duration,
    /// The typical latency of the other brokers, if any of them has a recent measurement.
    reference: Option<Duration>,
}

impl DiskHealth {
    /// Processes a report of `node`, whose demotions are `current`. Returns the demotions that it should have now.
    pub(crate) fn on_report(
        &mut self,
        now: MonotonicTime,
        node: NodeId,
        report: &DiskReport,
        current: &BTreeSet<Demotion>,
    ) -> BTreeSet<Demotion> {
        let baseline = Baseline {
            threshold: report.slow_threshold,
            reference: self.reference_latency(now, node),
        };

        let histories = self.brokers.entry(node).or_default();
        // Only the directories in this report are put back, which drops the history of the others.
        let mut previous = std::mem::take(histories);
        let mut demotions = BTreeSet::new();

        for dir in &report.dirs {
            let directory = dir.directory;
            let mut history = previous.remove(&directory).unwrap_or_default();

            for reason in DemotionReason::ALL {
                let demotion = Demotion { directory, reason };
                let is_demoted = match (reason, current.contains(&demotion)) {
                    (DemotionReason::SlowDisk, false) => history.becomes_slow(now, dir, baseline),
                    (DemotionReason::SlowDisk, true) => history.stays_slow(now, dir, baseline),
                    (DemotionReason::FullDisk, false) => dir.is_full,
                    (DemotionReason::FullDisk, true) => history.stays_full(now, dir),
                };
                if is_demoted {
                    demotions.insert(demotion);
                }
            }

            histories.insert(directory, history);
        }

        demotions
    }

    /// Discards the history of a broker that has restarted or was unregistered.
    pub(crate) fn forget(&mut self, node: NodeId) {
        self.brokers.remove(&node);
    }

    /// Returns the upper median of the other brokers' latencies. Each broker counts with its slowest directory, so that
    /// lightly loaded directories do not make the busy ones look slow.
    fn reference_latency(&self, now: MonotonicTime, node: NodeId) -> Option<Duration> {
        let mut latencies = Vec::new();
        for (other, histories) in &self.brokers {
            if *other != node {
                let recent = histories.values().filter_map(|dir| dir.recent_latency(now));
                latencies.extend(recent.max());
            }
        }

        latencies.sort_unstable();
        latencies.get(latencies.len() / 2).copied()
    }
}

impl Baseline {
    fn is_slow(self, latency: Duration) -> bool {
        let Some(reference) = self.reference else {
            return false;
        };

        !self.threshold.is_zero() && latency >= self.threshold && latency >= reference * SLOW_RATIO
    }

    fn is_normal(self, latency: Duration) -> bool {
        let is_like_others = self
            .reference
            .is_some_and(|reference| latency < reference * NORMAL_RATIO);

        is_like_others || latency < self.threshold / NORMAL_RATIO
    }
}

impl DirHistory {
    fn recent_latency(&self, now: MonotonicTime) -> Option<Duration> {
        match self.latest {
            Some(latest) if now.since(latest.at) <= MEASUREMENT_LIFETIME => Some(latest.latency),
            _ => None,
        }
    }

    /// Processes the report of a directory that is not demoted as slow. Returns whether it should be.
    fn becomes_slow(&mut self, now: MonotonicTime, dir: &LogDirReport, baseline: Baseline) -> bool {
        let detection_time = baseline.threshold * DETECTION_THRESHOLDS;
        let is_slow = self.has_held_for(now, dir, detection_time, |latency| {
            baseline.is_slow(latency)
        });
        if !is_slow {
            return false;
        }

        self.relapses = match self.recovered_at {
            Some(recovered_at) if now.since(recovered_at) < RELAPSE_WINDOW => {
                MAX_RELAPSES.min(self.relapses + 1)
            }
            _ => 0,
        };
        true
    }

    /// Processes the report of a directory that is demoted as slow. Returns whether it should stay so.
    fn stays_slow(&mut self, now: MonotonicTime, dir: &LogDirReport, baseline: Baseline) -> bool {
        let recovery_time = baseline.threshold * (RECOVERY_THRESHOLDS << self.relapses);
        let has_recovered = self.has_held_for(now, dir, recovery_time, |latency| {
            baseline.is_normal(latency)
        });
        if !has_recovered {
            return true;
        }

        self.recovered_at = Some(now);
        false
    }

    /// Records the measurement in `dir`, if it has one. Returns true, and starts over, once `condition` has held for
    /// all measurements during `duration`.
    fn has_held_for(
        &mut self,
        now: MonotonicTime,
        dir: &LogDirReport,
        duration: Duration,
        condition: impl Fn(Duration) -> bool,
    ) -> bool {
        let Some(latency) = dir.sync_latency else {
            return false;
        };

        // After a long gap in the measurements, it is unknown whether the condition held in between.
        if self.recent_latency(now).is_none() {
            self.streak = None;
        }
        self.latest = Some(Measurement { at: now, latency });

        if !condition(latency) {
            self.streak = None;
            return false;
        }

        let streak = self.streak.get_or_insert(Streak {
            since: now,
            measurements: 0,
        });
        streak.measurements = streak.measurements.saturating_add(1);
        if streak.measurements < MIN_MEASUREMENTS || now.since(streak.since) < duration {
            return false;
        }

        self.streak = None;
        true
    }

    /// Processes the report of a directory that is demoted as full. Returns whether it should stay so.
    fn stays_full(&mut self, now: MonotonicTime, dir: &LogDirReport) -> bool {
        if dir.is_full {
            self.has_space_since = None;
            return true;
        }

        let since = *self.has_space_since.get_or_insert(now);
        if now.since(since) < FULL_RECOVERY_TIME {
            return true;
        }

        self.has_space_since = None;
        false
    }
}

#[cfg(test)]
mod tests;
