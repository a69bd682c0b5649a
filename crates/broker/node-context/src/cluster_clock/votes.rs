//! Decides the cluster's time from this node's clock and the clocks that it has heard. Reads no clock itself.
//!
//! Each clock has one vote. Data expires by the lower median, and is stamped with the upper median:
//!
//! | clocks | expiry | stamp |
//! |---|---|---|
//! | three or more | the median | the median |
//! | two | the earlier | the later |
//! | one, and others could be heard | never | this clock, or the metadata log's if that is later |
//! | one, and no other can be heard | as with two: for a day after a jump, the time before it has a vote | |
//!
//! A clock is stored as its offset from the monotonic clock, so a reading stays valid while its node is away. A
//! message's delay only makes a reading earlier, which deletes nothing.

use protocol::clock_problem::ClockProblem;
use std::collections::BTreeMap;
use std::time::Duration;
use types::{ClusterTime, MonotonicTime, NodeId, Timestamp};

/// Clocks that differ by no more than this agree. It is also the most by which a wrong clock can hasten a deletion.
const TOLERANCE_MS: u64 = 30_000;
/// How long a node that cannot compare clocks distrusts its own after a jump.
const JUMP_HOLD: Duration = Duration::from_hours(24);
/// The least downtime that counts as a jump, on a node whose cluster cannot tell it the time.
const MIN_SUSPECT_DOWNTIME_MS: u64 = 3_600_000;
/// A reading loses its vote when another is newer by this much.
const READING_LIFETIME: Duration = Duration::from_secs(15);
/// How long a node may wait for its first reading before that is a problem.
const FIRST_READING_GRACE: Duration = Duration::from_secs(10);

/// What a node can expect from the rest of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherNodes {
    /// The cluster has no other node.
    Absent,
    /// The other nodes cannot be asked for the time, or do not understand the question.
    Silent,
    /// Another node will tell the time once it can be reached.
    Expected,
}

/// A wall clock, as its difference from this node's monotonic clock in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ClockOffset(i64);

impl ClockOffset {
    const EARLIEST: ClockOffset = ClockOffset(i64::MIN);
    const LATEST: ClockOffset = ClockOffset(i64::MAX);

    fn of(time: Timestamp, now: MonotonicTime) -> ClockOffset {
        ClockOffset(time.0.saturating_sub(millis(now)))
    }

    fn time_at(self, now: MonotonicTime) -> Timestamp {
        Timestamp(self.0.saturating_add(millis(now)).max(0))
    }

    fn agrees_with(self, other: ClockOffset) -> bool {
        self.0.abs_diff(other.0) <= TOLERANCE_MS
    }
}

fn millis(time: MonotonicTime) -> i64 {
    (time.0 / 1_000_000).cast_signed()
}

/// The range to which the other clocks confine one of the medians, whatever this node's clock shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct MedianRange {
    earliest: ClockOffset,
    latest: ClockOffset,
}

impl MedianRange {
    /// Returns the range of the clock at index `rank`, once this node's is inserted into the sorted `others`.
    fn at_rank(others: &[ClockOffset], rank: usize) -> MedianRange {
        let (before, after) = others.split_at(rank);

        MedianRange {
            earliest: before.last().copied().unwrap_or(ClockOffset::EARLIEST),
            latest: after.first().copied().unwrap_or(ClockOffset::LATEST),
        }
    }

    /// Returns the median at `now`. This node's clock stands in for a median that it agrees with, because it is exact.
    fn time_at(self, now: MonotonicTime, wall: Timestamp) -> Timestamp {
        let own = ClockOffset::of(wall, now);
        let median = own.clamp(self.earliest, self.latest);

        if median.agrees_with(own) {
            wall
        } else {
            median.time_at(now)
        }
    }
}

/// The result of the votes, from which a reading of this node's clock gives the cluster's time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TimeBounds {
    expiry: MedianRange,
    stamp: MedianRange,
}

impl TimeBounds {
    fn from_sorted(others: &[ClockOffset]) -> TimeBounds {
        assert!(others.is_sorted(), "unsorted clocks: {others:?}");

        TimeBounds {
            expiry: MedianRange::at_rank(others, others.len() / 2),
            stamp: MedianRange::at_rank(others, others.len().div_ceil(2)),
        }
    }

    pub(super) fn time_at(&self, now: MonotonicTime, wall: Timestamp) -> ClusterTime {
        let expiry = self.expiry.time_at(now, wall);
        let stamp = self.stamp.time_at(now, wall);

        ClusterTime { expiry, stamp }
    }
}

#[derive(Clone, Copy, Debug)]
struct Reading {
    clock: ClockOffset,
    heard_at: MonotonicTime,
}

/// The clocks that a node knows.
#[derive(Debug)]
pub(super) struct ClockVotes {
    others: OtherNodes,
    /// When `others` last changed.
    others_since: MonotonicTime,
    readings: BTreeMap<NodeId, Reading>,
    /// The last clock that this node had no reason to doubt.
    trusted: ClockOffset,
    /// Since when this node's clock has differed from `trusted`, without a reading to decide between them.
    jumped_at: Option<MonotonicTime>,
    /// The metadata log's clock, as if the node had not been down. `None` once there is better evidence.
    stored: Option<ClockOffset>,
}

impl ClockVotes {
    pub(super) fn new(
        now: MonotonicTime,
        wall: Timestamp,
        last_stored: Option<Timestamp>,
    ) -> ClockVotes {
        ClockVotes {
            others: OtherNodes::Expected,
            others_since: now,
            readings: BTreeMap::new(),
            trusted: ClockOffset::of(wall, now),
            jumped_at: None,
            stored: last_stored.map(|time| ClockOffset::of(time, now)),
        }
    }

    pub(super) fn on_heard(&mut self, node: NodeId, time: Timestamp, heard_at: MonotonicTime) {
        let clock = ClockOffset::of(time, heard_at);
        self.readings.insert(node, Reading { clock, heard_at });

        // The last readings stay, however old, so that data still expires while the other nodes are down.
        self.readings
            .retain(|_, reading| heard_at.since(reading.heard_at) <= READING_LIFETIME);
    }

    /// Drops the evidence that is too old, and accepts a jump that has lasted long enough.
    pub(super) fn update(&mut self, now: MonotonicTime, wall: Timestamp, others: OtherNodes) {
        if others != self.others {
            self.others = others;
            self.others_since = now;
        }

        match others {
            OtherNodes::Absent => self.readings.clear(),
            // Nothing would replace the reading of a wrong clock.
            OtherNodes::Silent => self
                .readings
                .retain(|_, reading| now.since(reading.heard_at) < JUMP_HOLD),
            OtherNodes::Expected => {}
        }

        if !self.readings.is_empty() {
            let agreed = self.bounds().time_at(now, wall).expiry;
            self.trusted = ClockOffset::of(agreed, now);
            self.jumped_at = None;
            self.stored = None;
        } else if others != OtherNodes::Expected {
            self.watch_for_jump(now, ClockOffset::of(wall, now));
        }
    }

    fn watch_for_jump(&mut self, now: MonotonicTime, own: ClockOffset) {
        // A lone node that distrusted its downtime would hold back after every weekend.
        if let Some(stored) = self.stored.take()
            && self.others == OtherNodes::Silent
            && stored.0.abs_diff(own.0) >= MIN_SUSPECT_DOWNTIME_MS
        {
            self.trusted = stored;
        }

        let jumped_at = *self.jumped_at.get_or_insert(now);
        if own.agrees_with(self.trusted) || now.since(jumped_at) >= JUMP_HOLD {
            self.trusted = own;
            self.jumped_at = None;
        }
    }

    pub(super) fn bounds(&self) -> TimeBounds {
        if !self.readings.is_empty() {
            let readings = self.readings.values();
            let mut clocks: Vec<ClockOffset> = readings.map(|reading| reading.clock).collect();
            clocks.sort_unstable();
            return TimeBounds::from_sorted(&clocks);
        }

        match self.others {
            OtherNodes::Absent | OtherNodes::Silent => TimeBounds::from_sorted(&[self.trusted]),
            OtherNodes::Expected => TimeBounds {
                expiry: MedianRange::at_rank(&[ClockOffset::EARLIEST], 0),
                stamp: MedianRange::at_rank(&[self.stored.unwrap_or(self.trusted)], 1),
            },
        }
    }

    pub(super) fn problem(&self, now: MonotonicTime, wall: Timestamp) -> Option<ClockProblem> {
        if self.readings.is_empty() && self.others == OtherNodes::Expected {
            let is_overdue = now.since(self.others_since) >= FIRST_READING_GRACE;
            return is_overdue.then_some(ClockProblem::Unconfirmed);
        }

        let time = self.bounds().time_at(now, wall);
        let other = [time.expiry, time.stamp]
            .into_iter()
            .find(|other| *other != wall)?;
        let ahead_ms = wall.millis_since(other);

        Some(if self.readings.is_empty() {
            ClockProblem::Jumped { ahead_ms }
        } else if time.stamp.0.abs_diff(time.expiry.0) > TOLERANCE_MS {
            ClockProblem::Disputed { ahead_ms }
        } else {
            ClockProblem::Outvoted { ahead_ms }
        })
    }
}

#[cfg(test)]
mod tests;
