//! Coordinates compaction between replicas, so that no replica keeps a record whose tombstone or transaction marker it
//! never receives.
//!
//! - The leader removes tombstones and markers only below the fetch offsets of all assigned replicas, in sync or not. A
//!   new leader knows no fetch offsets, so it removes nothing until every replica has fetched from it.
//! - The leader reports how far it has removed them: its *tombstone removal offset*. A follower removes them only below
//!   that offset, and judges the age of records by the leader's clock.
//! - A follower whose log ends below the leader's removal offset must start over, unless it has copied its whole log
//!   from this leader in this epoch. This covers what the first rule cannot: a new replica that changes leaders partway
//!   through its copy, and a replica that has lost records that it once fetched.

use super::Replica;
use types::{MonotonicTime, NodeId, Offset, Timestamp};

/// The compaction state that the leader of a compacted partition reports to its followers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderCompactionState {
    /// The offset below which the leader's log may lack tombstones and transaction markers.
    pub removal_offset: Offset,
    /// The time on the leader's clock.
    pub wall_time: Timestamp,
}

impl LeaderCompactionState {
    /// Encodes the state as the value of a tagged field.
    #[must_use]
    pub fn to_bytes(self) -> Vec<u8> {
        [
            self.removal_offset.0.to_be_bytes(),
            self.wall_time.0.to_be_bytes(),
        ]
        .concat()
    }

    /// Decodes the result of [`LeaderCompactionState::to_bytes`]. Returns `None` if `bytes` is too short, and ignores
    /// trailing bytes so that fields can be added.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (offset, rest) = bytes.split_first_chunk()?;
        let wall_time = Timestamp(i64::from_be_bytes(*rest.first_chunk()?));
        Some(Self {
            removal_offset: Offset(i64::from_be_bytes(*offset)),
            wall_time,
        })
    }
}

/// A follower's compaction state for the current leader epoch.
#[derive(Clone, Debug, Default)]
pub(super) struct FollowerCompactionState {
    /// The leader's last report and the time of its arrival. `None` if the leader sends none, like a Kafka broker.
    report: Option<(LeaderCompactionState, MonotonicTime)>,
    /// Whether the log has been empty in this epoch, so that all of its records come from the current leader.
    pub(super) was_empty: bool,
}

impl Replica {
    /// Returns the offset below which this replica may remove expired tombstones and transaction markers.
    #[must_use]
    pub fn tombstone_removal_bound(&self) -> Offset {
        if self.is_only_replica() {
            return self.high_watermark;
        }
        let Some(peers) = &self.peers else {
            // The other replicas are unknown.
            return Offset::ZERO;
        };

        // Wait for all assigned replicas, in sync or not. One that missed a tombstone would keep its record.
        if self.is_leader() {
            return match self.slowest_follower() {
                Some((_, end)) => end.min(self.high_watermark),
                None => self.high_watermark,
            };
        }

        let Some(compaction) = &peers.compaction else {
            return Offset::ZERO;
        };
        if let Some((report, _)) = compaction.report {
            return report.removal_offset.min(self.high_watermark);
        }

        // Without reports, the ISR is the only evidence that the other replicas have the committed records.
        let are_all_in_sync = peers.replicas.iter().all(|node| peers.isr.contains(node));
        if are_all_in_sync {
            self.high_watermark
        } else {
            Offset::ZERO
        }
    }

    /// Returns the assigned follower with the lowest fetch offset, and that offset. The offset is zero if the follower
    /// has not fetched in this epoch. Returns `None` if this replica is not the leader or has no followers.
    #[must_use]
    pub fn slowest_follower(&self) -> Option<(NodeId, Offset)> {
        self.followers()
            .iter()
            .map(|progress| (progress.node, progress.end))
            .min_by_key(|(_, end)| *end)
    }

    /// Returns the time on the leader's clock at `now`. `wall` is the time on this node's clock, which is used if the
    /// leader does not report its own. Returns `None` on a follower that has not heard from its leader yet.
    #[must_use]
    pub fn leader_wall_time(&self, now: MonotonicTime, wall: Timestamp) -> Option<Timestamp> {
        if self.is_leader() {
            return Some(wall);
        }
        let Some(peers) = &self.peers else {
            return Some(wall);
        };
        let Some((report, received_at)) = peers.compaction.as_ref()?.report else {
            return Some(wall);
        };

        let elapsed_ms = i64::try_from(now.since(received_at).as_millis()).unwrap_or(0);
        Some(report.wall_time.plus_millis(elapsed_ms))
    }

    /// Applies the compaction state and the high watermark of a fetch response, before its records are appended.
    /// `is_log_empty` means that the log has neither records nor producer state.
    ///
    /// Returns false if the log may have missed tombstones or transaction markers and must be truncated fully. This
    /// never happens to a replica that has all committed records.
    #[must_use]
    pub fn on_leader_compaction_state(
        &mut self,
        now: MonotonicTime,
        report: Option<LeaderCompactionState>,
        high_watermark: Offset,
        is_log_empty: bool,
    ) -> bool {
        let Some(peers) = &mut self.peers else {
            return true;
        };

        let compaction = peers.compaction.get_or_insert_default();
        compaction.report = report.map(|report| (report, now));
        compaction.was_empty |= is_log_empty;
        if compaction.was_empty {
            return true;
        }

        match report {
            Some(report) => self.log_end >= report.removal_offset.min(high_watermark),
            None => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{NodeId, Offset, Replica};

    /// A former leader applies no decision until it has registered, and its followers may lack its tombstones.
    #[test]
    fn replica_without_an_assignment_removes_no_tombstones() {
        let replica = Replica::new(NodeId(1), true, Offset(9), Offset(9));

        assert_eq!(replica.tombstone_removal_bound(), Offset::ZERO);
    }
}
