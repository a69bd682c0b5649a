//! What the metadata log says about the clock of the active controller.
//!
//! An active controller, Kafka's too, stamps each batch with its own clock, and writes one at least every
//! `metadata.max.idle.interval.ms`.

use raft::Quorum;
use record::Batches;
use types::{MonotonicTime, NodeId, Timestamp};

/// A time that the clock of another node, the active controller, has reached.
#[derive(Clone, Copy, Debug)]
pub struct LeaderClock {
    /// The active controller.
    pub node: NodeId,
    /// The timestamp of its latest batch.
    pub time: Timestamp,
    /// When that batch arrived.
    pub heard_at: MonotonicTime,
}

impl LeaderClock {
    /// Reads the leader's clock from the last of the `batches` that a follower has fetched at `now`.
    pub(crate) fn from_batches(
        quorum: &Quorum,
        batches: &[u8],
        now: MonotonicTime,
    ) -> Option<LeaderClock> {
        let last = Batches::new(batches).map_while(Result::ok).last()?;

        // A batch of an earlier epoch may be from this node, which must not confirm its own clock.
        if last.header.leader_epoch != quorum.epoch() {
            return None;
        }

        Some(LeaderClock {
            node: quorum.leader()?,
            time: last.header.max_timestamp,
            heard_at: now,
        })
    }
}
