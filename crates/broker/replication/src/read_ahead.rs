//! Read-ahead: a follower keeps several fetches in flight, so that a long link does not idle for a round trip after
//! each response. See `docs/rfcs/0009-read-ahead.md`.
//!
//! A *series* is an ordinary fetch followed by *continuations*. A continuation lists no partitions. The leader reads
//! each partition from where the series' previous response ended, and reports that position. The follower uses the
//! result only if its log ends there.

use std::time::Duration;
use types::{LeaderEpoch, Offset};

/// The number of fetches that a series has in flight. They share the size limit of one response.
pub const READ_AHEAD_DEPTH: usize = 4;
/// Below this round trip time, the link is idle too briefly to pay for more responses, syncs and acknowledgements.
const MIN_ROUND_TRIP: Duration = Duration::from_millis(2);
/// If a response takes this much longer than a round trip, the link is hardly ever idle. Several responses in flight
/// would then only delay the records of other partitions.
const MAX_TRANSFER_TIME: Duration = Duration::from_millis(250);
/// The number of measurements that must all show a long link. A busy node delays some of them.
const ROUND_TRIP_SAMPLES: usize = 4;

/// The end of a follower's log, as a Fetch request states it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadPosition {
    /// The offset after the last batch.
    pub offset: Offset,
    /// The leader epoch of the last batch, with which the leader detects divergence (KIP-595).
    pub last_epoch: LeaderEpoch,
}

impl ReadPosition {
    /// Returns the value of the tagged field: an `int64` and an `int32`.
    #[must_use]
    pub fn to_bytes(self) -> Vec<u8> {
        [
            &self.offset.0.to_be_bytes()[..],
            &self.last_epoch.0.to_be_bytes(),
        ]
        .concat()
    }

    /// Parses the tagged field. Returns `None` if it has the wrong length.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (offset, last_epoch) = bytes.split_first_chunk()?;

        Some(Self {
            offset: Offset(i64::from_be_bytes(*offset)),
            last_epoch: LeaderEpoch(i32::from_be_bytes(last_epoch.try_into().ok()?)),
        })
    }
}

/// The latest round trip times to a leader. Missing measurements count as zero.
#[derive(Debug, Default)]
pub struct RoundTrips([Duration; ROUND_TRIP_SAMPLES]);

impl RoundTrips {
    /// Replaces the oldest measurement.
    pub fn record(&mut self, round_trip: Duration) {
        self.0.rotate_right(1);
        self.0[0] = round_trip;
    }

    /// Returns whether to read ahead after a large response for which the follower has waited `elapsed`.
    #[must_use]
    pub fn favor_read_ahead(&self, elapsed: Duration) -> bool {
        let round_trip = self.0.into_iter().fold(Duration::MAX, Duration::min);

        round_trip >= MIN_ROUND_TRIP && elapsed <= round_trip + MAX_TRANSFER_TIME
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_position_is_an_offset_followed_by_an_epoch() {
        let bytes = [0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 4];
        let position = ReadPosition {
            offset: Offset(9),
            last_epoch: LeaderEpoch(4),
        };

        assert_eq!(position.to_bytes(), bytes);
        assert_eq!(ReadPosition::from_bytes(&bytes), Some(position));
    }

    #[test]
    fn read_ahead_needs_a_link_that_is_long_and_fast() {
        let millis = Duration::from_millis;
        let mut round_trips = RoundTrips::default();

        for _ in 0..ROUND_TRIP_SAMPLES {
            assert!(!round_trips.favor_read_ahead(millis(50)));
            round_trips.record(millis(10));
        }
        assert!(round_trips.favor_read_ahead(millis(50)));
        assert!(!round_trips.favor_read_ahead(millis(1_000)));

        round_trips.record(Duration::from_micros(100));
        assert!(!round_trips.favor_read_ahead(millis(50)));
    }
}
