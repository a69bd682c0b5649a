//! The places in groups that are held over one client. A program with very many sends no more heartbeats for that, and
//! all of them hear at once when one hears that the members of its group have changed.

use crate::client::Client;
use parking_lot::Mutex;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Notify;
use tokio::time::{Duration, Instant};

/// The least time between the heartbeats of different members, on average.
const SPACING: Duration = Duration::from_millis(150);
/// The heartbeats of very many members leave in about so many bunches an interval.
const BUNCHES: u32 = 8;
/// Bounds of the time between two looks at the partitions of a topic (`metadata.max.age.ms` is five minutes in Java).
const METADATA_AGE: Duration = Duration::from_secs(60);
const METADATA_AGE_MAX: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(crate) struct Members {
    count: AtomicUsize,
    /// The time from which bunches are counted.
    first_planned_at: OnceLock<Instant>,
    rebalanced_at: Mutex<Option<Instant>>,
    rebalanced: Notify,
}

impl Members {
    /// The time from one heartbeat of a member to the next: at least a 15th of its session, and at most a third.
    fn interval(&self, session: Duration) -> Duration {
        let count = u32::try_from(self.count.load(Ordering::Relaxed)).unwrap_or(u32::MAX);
        least_interval(session).max(SPACING.saturating_mul(count)).min(session / 3)
    }

    /// The time of the heartbeat after the one at `last`. Those of many members are moved forward to the same moments,
    /// because waking the thread costs more than a heartbeat does.
    pub(crate) fn plan(&self, last: Instant, session: Duration) -> Instant {
        let interval = self.interval(session);
        let between_bunches = interval.saturating_sub(least_interval(session)) / BUNCHES;
        let since_first = (last + interval).duration_since(*self.first_planned_at.get_or_init(|| last));
        let after_bunch = since_first.as_nanos().checked_rem(between_bunches.as_nanos()).unwrap_or(0);
        last + interval - Duration::from_nanos_u128(after_bunch)
    }

    /// The time after which the leader of a group looks whether a topic has grown: longer where there are very many
    /// groups.
    pub(crate) fn metadata_age(&self) -> Duration {
        let count = u32::try_from(self.count.load(Ordering::Relaxed)).unwrap_or(u32::MAX);
        METADATA_AGE.max((SPACING * 2).saturating_mul(count)).min(METADATA_AGE_MAX)
    }

    /// Tells all that a group shares its work out anew. Where a process has come or gone, theirs may do so, too.
    pub(crate) fn tell_of_rebalance(&self) {
        *self.rebalanced_at.lock() = Some(Instant::now());
        self.rebalanced.notify_waiters();
    }

    /// When a member is to send its next heartbeat that was planned for `planned`, and sent its last one at `last`.
    pub(crate) fn due(&self, planned: Instant, last: Instant, session: Duration) -> Instant {
        match *self.rebalanced_at.lock() {
            Some(at) if at > last => planned.min(at.max(last + least_interval(session))),
            _ => planned,
        }
    }

    pub(crate) async fn rebalance(&self) {
        self.rebalanced.notified().await;
    }
}

fn least_interval(session: Duration) -> Duration {
    session / 15
}

/// Counts a member for as long as it is there.
pub(crate) struct Counted(Client);

impl Counted {
    pub(crate) fn new(client: Client) -> Counted {
        client.members().count.fetch_add(1, Ordering::Relaxed);
        Counted(client)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.members().count.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::{Duration, Instant, Members, Ordering};
    use std::collections::BTreeSet;

    const SESSION: Duration = Duration::from_secs(45);

    #[test]
    fn many_members_send_no_more_heartbeats_than_some() {
        let members = Members::default();
        for (count, seconds) in [(1, 3), (20, 3), (50, 7), (100, 15), (100_000, 15)] {
            members.count.store(count, Ordering::Relaxed);
            assert_eq!(members.interval(SESSION).as_secs(), seconds, "{count} members");
        }
    }

    #[test]
    fn heartbeats_of_many_members_leave_together_and_none_is_later_for_it() {
        let (members, begun) = (Members::default(), Instant::now());
        let lasts = || (0..1_000).map(|member| begun + Duration::from_millis(15) * member);
        assert!(lasts().all(|last| members.plan(last, SESSION) == last + Duration::from_secs(3)));
        members.count.store(1_000, Ordering::Relaxed);
        let waits = Duration::from_secs(13)..=Duration::from_secs(15);
        assert!(lasts().all(|last| waits.contains(&(members.plan(last, SESSION) - last))));
        assert_eq!(lasts().map(|last| members.plan(last, SESSION)).collect::<BTreeSet<_>>().len(), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn a_rebalance_is_asked_for_by_all_and_by_none_more_often_than_before() {
        let (members, last) = (Members::default(), Instant::now());
        let planned = last + Duration::from_secs(15);
        assert_eq!(members.due(planned, last, SESSION), planned);
        tokio::time::advance(Duration::from_secs(1)).await;
        members.tell_of_rebalance();
        assert_eq!(members.due(planned, last, SESSION), last + Duration::from_secs(3));
        tokio::time::advance(Duration::from_secs(4)).await;
        members.tell_of_rebalance();
        assert_eq!(members.due(planned, last, SESSION), Instant::now());
        assert_eq!(members.due(planned, Instant::now(), SESSION), planned);
    }
}
