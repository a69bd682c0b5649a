//! Tracks why a follower is out of sync and how fast it is catching up.
//!
//! A partition has a [`FetchProgress`] only while its follower is outside the ISR or has a problem. The replica fetcher
//! reports each outcome: [`Partition::on_fetch_problem`] sets a problem, and [`Partition::on_fetch_success`] clears it.

use super::{LockedPartitionState, Partition};
use protocol::replica_status::{ReplicaCondition, ReplicaProgress, ReplicaStatus};
use std::sync::Arc;
use std::time::Duration;
use types::{MonotonicTime, NodeId, Offset};

/// Rates are measured over one to two times this duration.
const RATE_WINDOW: Duration = Duration::from_secs(10);
/// A problem is logged only if it lasts this long, in milliseconds. Most end sooner, because their cause is that the
/// leader and the follower learn of a metadata change at slightly different times.
const FIRST_LOG_DELAY_MS: i64 = 2_000;
/// The interval in milliseconds at which a lasting problem is logged again. The process-wide log limiter would format
/// a line and take its lock for every retry of every partition.
const LOG_INTERVAL_MS: i64 = 60_000;

/// A follower's position at the time of a fetch response.
#[derive(Clone, Copy, Debug)]
struct Sample {
    at: MonotonicTime,
    /// The bytes appended since the first sample.
    bytes: i64,
    lag_records: i64,
}

/// The samples from which a follower's rates are computed.
#[derive(Clone, Copy, Debug)]
struct Samples {
    previous_window_start: Sample,
    current_window_start: Sample,
    last_response: Sample,
}

#[derive(Debug)]
struct Problem {
    state: ReplicaCondition,
    detail: Arc<str>,
    log_at: MonotonicTime,
}

#[derive(Debug)]
pub(super) struct FetchProgress {
    problem: Option<Problem>,
    /// When records were last appended, or when tracking started.
    last_progress: MonotonicTime,
    /// `None` until the first successful response.
    samples: Option<Samples>,
}

impl FetchProgress {
    fn new(now: MonotonicTime) -> Box<FetchProgress> {
        Box::new(FetchProgress {
            problem: None,
            last_progress: now,
            samples: None,
        })
    }

    /// Records a successful response of which `bytes` were appended, and clears any problem.
    fn on_success(&mut self, now: MonotonicTime, bytes: usize, lag_records: i64) {
        self.problem = None;
        if bytes > 0 {
            self.last_progress = now;
        }

        let Some(samples) = &mut self.samples else {
            let first = Sample {
                at: now,
                bytes: 0,
                lag_records,
            };
            self.samples = Some(Samples {
                previous_window_start: first,
                current_window_start: first,
                last_response: first,
            });
            return;
        };

        samples.last_response = Sample {
            at: now,
            bytes: samples
                .last_response
                .bytes
                .saturating_add_unsigned(bytes as u64),
            lag_records,
        };

        // Start a window only at a response with records. A throttled follower gets many empty responses in between.
        if bytes > 0 && now.since(samples.current_window_start.at) >= RATE_WINDOW {
            samples.previous_window_start = samples.current_window_start;
            samples.current_window_start = samples.last_response;
        }
    }

    /// Records a problem. Returns whether it is due to be logged.
    fn on_problem(
        &mut self,
        now: MonotonicTime,
        state: ReplicaCondition,
        detail: Arc<str>,
    ) -> bool {
        let due_at = match &self.problem {
            Some(problem) => problem.log_at,
            None => now.plus_millis(FIRST_LOG_DELAY_MS),
        };
        let is_due = due_at <= now;

        let log_at = if is_due {
            now.plus_millis(LOG_INTERVAL_MS)
        } else {
            due_at
        };
        self.problem = Some(Problem {
            state,
            detail,
            log_at,
        });

        is_due
    }

    /// Returns the follower's condition, and its rates since the start of the previous window.
    fn status(&self, now: MonotonicTime) -> ReplicaStatus {
        let millis_since = |time| i64::try_from(now.since(time).as_millis()).unwrap_or(i64::MAX);
        let mut progress = ReplicaProgress {
            idle_ms: millis_since(self.last_progress),
            ..ReplicaProgress::default()
        };

        if let Some(samples) = self.samples {
            let first = samples.previous_window_start;
            let last = samples.last_response;
            let elapsed_ms = millis_since(first.at).max(1);

            progress.lag_records = last.lag_records;
            progress.bytes_per_second =
                (last.bytes - first.bytes).saturating_mul(1_000) / elapsed_ms;
            progress.lag_decrease_per_minute =
                (first.lag_records - last.lag_records).saturating_mul(60_000) / elapsed_ms;
        }

        let is_caught_up = self.samples.is_some() && progress.lag_records == 0;
        let (state, detail) = match &self.problem {
            Some(problem) => (problem.state, &*problem.detail),
            None if is_caught_up => (ReplicaCondition::CaughtUp, ""),
            None => (ReplicaCondition::CatchingUp, ""),
        };

        ReplicaStatus {
            state,
            progress,
            detail: detail.to_owned(),
        }
    }
}

impl LockedPartitionState {
    /// Starts, restarts or stops tracking after the leader or the ISR has changed.
    pub(super) fn update_fetch_progress(&mut self, now: MonotonicTime, has_new_leader: bool) {
        let mut previous = self.take_fetch_progress();
        if self.replica.is_leader() {
            return;
        }
        if has_new_leader {
            previous = None;
        }

        let has_problem = previous
            .as_ref()
            .is_some_and(|progress| progress.problem.is_some());
        if has_problem || !self.replica.is_in_isr() {
            let progress = previous.unwrap_or_else(|| FetchProgress::new(now));
            self.rare_mut().fetch_progress = Some(progress);
        }
    }

    /// See [`Partition::on_fetch_success`].
    pub(super) fn on_fetch_success(
        &mut self,
        now: MonotonicTime,
        appended_bytes: usize,
        leader_high_watermark: Offset,
    ) {
        let Some(progress) = self
            .rare
            .as_mut()
            .and_then(|rare| rare.fetch_progress.as_mut())
        else {
            return;
        };

        let lag_records = leader_high_watermark
            .0
            .saturating_sub(self.log.log_end().0)
            .max(0);
        if lag_records == 0 && self.replica.is_in_isr() {
            // A follower that is in sync and has no problem is not tracked.
            self.take_fetch_progress();
        } else {
            progress.on_success(now, appended_bytes, lag_records);
        }
    }

    fn take_fetch_progress(&mut self) -> Option<Box<FetchProgress>> {
        let progress = self.rare.as_mut()?.fetch_progress.take();
        self.rare.take_if(|rare| rare.is_empty());
        progress
    }
}

impl Partition {
    /// Records a fetch response without an error, of which `appended_bytes` were appended, and clears any problem.
    pub fn on_fetch_success(
        &self,
        now: MonotonicTime,
        appended_bytes: usize,
        leader_high_watermark: Offset,
    ) {
        self.lock()
            .on_fetch_success(now, appended_bytes, leader_high_watermark);
    }

    /// Records what prevents this follower from replicating from `leader`, until the next successful fetch. Does
    /// nothing if the partition has another leader by now.
    ///
    /// Returns whether the caller should log the problem: after it has lasted for 2 s, and then once a minute.
    pub fn on_fetch_problem(
        &self,
        now: MonotonicTime,
        leader: NodeId,
        cause: ReplicaCondition,
        detail: Arc<str>,
    ) -> bool {
        let mut state = self.lock();
        if state.replica.leader() != leader {
            return false;
        }

        let progress = state
            .rare_mut()
            .fetch_progress
            .get_or_insert_with(|| FetchProgress::new(now));
        progress.on_problem(now, cause, detail)
    }

    /// Returns the follower's state and progress, or `None` if this replica is the leader or is in sync and has no
    /// problem. The state reflects only the fetches, and not throttles, disk space or damage to this log.
    pub fn fetch_status(&self, now: MonotonicTime) -> Option<ReplicaStatus> {
        self.lock()
            .rare
            .as_ref()?
            .fetch_progress
            .as_ref()
            .map(|progress| progress.status(now))
    }
}

#[cfg(test)]
mod tests {
    use super::{FetchProgress, MonotonicTime, ReplicaCondition, ReplicaProgress};

    fn at_second(second: i64) -> MonotonicTime {
        MonotonicTime(0).plus_millis(second * 1_000)
    }

    #[test]
    fn fetch_progress_reports_the_recent_rate() {
        let mut progress = FetchProgress::new(at_second(0));
        for second in 0..=60 {
            let bytes = if second < 30 { 9_000 } else { 1_000 };
            progress.on_success(at_second(second), bytes, 1_000 - 10 * second);
        }
        let status = progress.status(at_second(60));
        let expected = ReplicaProgress {
            lag_records: 400,
            bytes_per_second: 1_000,
            lag_decrease_per_minute: 600,
            idle_ms: 0,
        };
        assert_eq!(
            (status.state, status.progress),
            (ReplicaCondition::CatchingUp, expected)
        );
        progress.on_success(at_second(100), 0, 400);
        assert_eq!(progress.status(at_second(100)).progress.idle_ms, 40_000);
    }

    #[test]
    fn fetch_problem_is_logged_only_if_it_lasts_and_is_cleared_by_success() {
        let mut progress = FetchProgress::new(at_second(0));
        let is_logged = |second: &i64| {
            progress.on_problem(
                at_second(*second),
                ReplicaCondition::DiskFull,
                "full".into(),
            )
        };
        assert_eq!((0..100).filter(is_logged).collect::<Vec<_>>(), [2, 62]);
        assert_eq!(
            progress.status(at_second(100)).state,
            ReplicaCondition::DiskFull
        );
        progress.on_success(at_second(100), 1, 5);
        assert_eq!(
            progress.status(at_second(100)).state,
            ReplicaCondition::CatchingUp
        );
    }
}
