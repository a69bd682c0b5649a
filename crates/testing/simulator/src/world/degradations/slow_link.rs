//! An episode in which all traffic between one machine and the others is slow.

use crate::machine::slow_link::SlowLink;
use crate::partition_keys::key_of;
use crate::world::Simulation;
use server::{PartitionView, SteppedNode};
use std::collections::BTreeMap;
use types::{Offset, TopicIdPartition};

/// The lowest bandwidth, which is also the lowest for which the metadata quorum is designed.
const MIN_BYTES_PER_SEC: u64 = 32 << 10;
/// The highest one-way latency in milliseconds. A round trip stays below the simulated nodes' shortest timeouts.
const MAX_LATENCY_MS: u64 = 80;

impl Simulation {
    pub(super) async fn slow_down_link(&mut self, at: usize) {
        let bytes_per_sec = MIN_BYTES_PER_SEC << self.episodes.rng.below(3);
        let latency_ms = self.episodes.millis_below(MAX_LATENCY_MS);
        self.trace.record(
            "slow link",
            [at as i64, latency_ms, bytes_per_sec.cast_signed(), 0],
        );
        self.peer_network.set_slow_link(Some(SlowLink {
            machines: at..at + 1,
            latency_ms,
            bytes_per_sec,
        }));
        self.model.event_counts.slow_links += 1;
        let millis = 1_000 + self.episodes.millis_below(4_000);
        if !self.episodes.is_isolated {
            self.run_for(millis).await;
        } else if self
            .run_until(millis, |world| world.peer_network.long_fetch().is_some())
            .await
            && let Some((follower, leader)) = self.peer_network.long_fetch()
        {
            self.expect_replication_progress(follower, leader).await;
        }
        self.peer_network.set_slow_link(None);
    }

    /// Checks that `follower` stores records from `leader`, whose response takes longer than the request's timeout.
    async fn expect_replication_progress(&mut self, follower: usize, leader: usize) {
        let led = self.log_ends(leader, true);
        let mut before = self.log_ends(follower, false);
        before.retain(|key, end| led.get(key).is_some_and(|leader_end| leader_end > end));
        let mut has_progressed = false;
        let problem = |world: &mut Simulation| {
            let (led, now) = (
                world.log_ends(leader, true),
                world.log_ends(follower, false),
            );
            // A partition no longer counts once it is deleted, has moved or has another leader.
            before.retain(|key, _| led.contains_key(key) && now.contains_key(key));
            has_progressed = before.iter().any(|(key, end)| now[key] != *end);
            (!has_progressed && !before.is_empty()).then(|| {
                format!(
                    "node {} has stored nothing from node {}: {before:?}",
                    follower + 1,
                    leader + 1
                )
            })
        };
        self.expect(problem, "behind a slow link").await;
        self.model.event_counts.slow_fetches_stored += u64::from(has_progressed);
    }

    /// Returns the log end offsets of the partitions that node `at` leads, or of those that it does not lead.
    fn log_ends(&self, at: usize, is_leader: bool) -> BTreeMap<TopicIdPartition, Offset> {
        let views = self.machines[at]
            .node
            .iter()
            .flat_map(SteppedNode::partitions);
        let end = |view: PartitionView| (key_of(&view), view.log_end);
        views
            .filter(|view| view.is_local_leader == is_leader)
            .map(end)
            .collect()
    }
}
