//! Schedules the heartbeats of all group members that share a client.
//!
//! As members are added, each member's heartbeat interval grows, so that the client's total heartbeat rate stays
//! constant. The interval is capped at a third of the session timeout. When one member sees a rebalance, all members
//! send a heartbeat soon afterward.

use parking_lot::Mutex;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Notify;
use tokio::time::{Duration, Instant};

/// The desired average time between heartbeats, counting those of all group members that share the client.
const MIN_HEARTBEAT_SPACING: Duration = Duration::from_millis(150);
/// When a client has many group members, their heartbeats are sent in batches. This is the approximate number of
/// batches per heartbeat interval.
const HEARTBEAT_BATCHES_PER_INTERVAL: u32 = 8;
/// The shortest interval at which a group leader checks its topics for new partitions. The longest interval,
/// `MAX_METADATA_AGE`, matches the Java client's default `metadata.max.age.ms` of five minutes.
const MIN_METADATA_AGE: Duration = Duration::from_secs(60);
const MAX_METADATA_AGE: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(crate) struct HeartbeatScheduler {
    count: AtomicUsize,
    /// The fixed point in time from which all members' heartbeats are scheduled, so that several members send theirs at
    /// the same moment.
    schedule_origin: OnceLock<Instant>,
    rebalanced_at: Mutex<Option<Instant>>,
    rebalance_notify: Notify,
}

impl HeartbeatScheduler {
    pub(crate) fn add_member(&self) {
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn remove_member(&self) {
        self.count.fetch_sub(1, Ordering::Relaxed);
    }

    /// Returns a member's heartbeat interval, which is between 1/15 and 1/3 of its session timeout.
    fn heartbeat_interval(&self, session: Duration) -> Duration {
        let count = u32::try_from(self.count.load(Ordering::Relaxed)).unwrap_or(u32::MAX);
        min_heartbeat_interval(session)
            .max(MIN_HEARTBEAT_SPACING.saturating_mul(count))
            .min(session / 3)
    }

    /// Returns when a member should send its next heartbeat, given that it sent the previous one at `last`.
    ///
    /// If the client has many members, the time is rounded down slightly so that several members send their heartbeats
    /// together. This saves thread wake-ups, which cost more than the heartbeats themselves.
    pub(crate) fn schedule_next_heartbeat(&self, last: Instant, session: Duration) -> Instant {
        let interval = self.heartbeat_interval(session);
        let due_at = last + interval;

        // With few members, the spacing is zero and nothing is rounded.
        let added_interval = interval.saturating_sub(min_heartbeat_interval(session));
        let batch_spacing = added_interval / HEARTBEAT_BATCHES_PER_INTERVAL;

        let origin = *self.schedule_origin.get_or_init(|| last);
        let since_origin_ns = due_at.duration_since(origin).as_nanos();
        let since_batch_ns = since_origin_ns
            .checked_rem(batch_spacing.as_nanos())
            .unwrap_or(0);

        due_at - Duration::from_nanos_u128(since_batch_ns)
    }

    /// Returns how often a group leader checks for new partitions. The interval grows with the number of members.
    pub(crate) fn metadata_refresh_interval(&self) -> Duration {
        let count = u32::try_from(self.count.load(Ordering::Relaxed)).unwrap_or(u32::MAX);
        MIN_METADATA_AGE
            .max((MIN_HEARTBEAT_SPACING * 2).saturating_mul(count))
            .min(MAX_METADATA_AGE)
    }

    /// Tells all group members on this client that one of them has seen a rebalance. Their groups may be rebalancing
    /// too, for example because a process with members in several groups has started or stopped.
    pub(crate) fn notify_rebalance(&self) {
        *self.rebalanced_at.lock() = Some(Instant::now());
        self.rebalance_notify.notify_waiters();
    }

    /// Returns when a member should send its next heartbeat. This is normally `planned`, but is earlier if any member
    /// has seen a rebalance since this member's previous heartbeat at `last`.
    pub(crate) fn heartbeat_due_at(
        &self,
        planned: Instant,
        last: Instant,
        session: Duration,
    ) -> Instant {
        match *self.rebalanced_at.lock() {
            Some(rebalanced_at) if rebalanced_at > last => {
                let earliest_allowed = last + min_heartbeat_interval(session);
                planned.min(rebalanced_at.max(earliest_allowed))
            }
            _ => planned,
        }
    }

    pub(crate) async fn wait_for_rebalance(&self) {
        self.rebalance_notify.notified().await;
    }
}

fn min_heartbeat_interval(session: Duration) -> Duration {
    session / 15
}

#[cfg(test)]
mod tests {
    use super::{Duration, HeartbeatScheduler, Instant, Ordering};
    use std::collections::BTreeSet;

    const SESSION_TIMEOUT: Duration = Duration::from_secs(45);

    #[test]
    fn heartbeat_interval_grows_with_member_count() {
        let members = HeartbeatScheduler::default();
        for (count, seconds) in [(1, 3), (20, 3), (50, 7), (100, 15), (100_000, 15)] {
            members.count.store(count, Ordering::Relaxed);
            assert_eq!(
                members.heartbeat_interval(SESSION_TIMEOUT).as_secs(),
                seconds,
                "{count} members"
            );
        }
    }

    #[test]
    fn heartbeat_batching_never_delays_a_heartbeat() {
        let (members, started) = (HeartbeatScheduler::default(), Instant::now());
        let lasts = || (0..1_000).map(|member| started + Duration::from_millis(15) * member);
        assert!(lasts().all(
            |last| members.schedule_next_heartbeat(last, SESSION_TIMEOUT)
                == last + Duration::from_secs(3)
        ));
        members.count.store(1_000, Ordering::Relaxed);
        let waits = Duration::from_secs(13)..=Duration::from_secs(15);
        assert!(lasts().all(|last| {
            waits.contains(&(members.schedule_next_heartbeat(last, SESSION_TIMEOUT) - last))
        }));
        assert_eq!(
            lasts()
                .map(|last| members.schedule_next_heartbeat(last, SESSION_TIMEOUT))
                .collect::<BTreeSet<_>>()
                .len(),
            10
        );
    }

    #[tokio::test(start_paused = true)]
    async fn rebalance_triggers_early_heartbeat() {
        let (members, last) = (HeartbeatScheduler::default(), Instant::now());
        let planned = last + Duration::from_secs(15);
        assert_eq!(
            members.heartbeat_due_at(planned, last, SESSION_TIMEOUT),
            planned
        );
        tokio::time::advance(Duration::from_secs(1)).await;
        members.notify_rebalance();
        assert_eq!(
            members.heartbeat_due_at(planned, last, SESSION_TIMEOUT),
            last + Duration::from_secs(3)
        );
        tokio::time::advance(Duration::from_secs(4)).await;
        members.notify_rebalance();
        assert_eq!(
            members.heartbeat_due_at(planned, last, SESSION_TIMEOUT),
            Instant::now()
        );
        assert_eq!(
            members.heartbeat_due_at(planned, Instant::now(), SESSION_TIMEOUT),
            planned
        );
    }
}
