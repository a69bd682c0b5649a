//! The lag in one partition, or the sum over several.

use crate::Count;
use serde::{Deserialize, Serialize};

/// The lag in a partition, a topic, a group or several groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Lag {
    /// The unread records in the partitions whose lag is known, or `None` if there is no such partition. Use
    /// [`Lag::count`] to present it.
    pub records: Option<u64>,
    /// Whether `records` includes offsets that may not be records.
    pub is_upper_bound: bool,
    /// The age of the oldest unread record, in seconds. Can be negative if the producer's clock is ahead.
    pub seconds: Option<f64>,
    /// The offsets that were deleted before the group read them.
    pub lost: u64,
    /// The offsets that follow the start of an open transaction. They are not part of `records`. `None` if the
    /// coordinator does not tell them apart.
    pub in_transactions: Option<u64>,
    /// The number of partitions that are missing from the other fields.
    pub unreachable: usize,
}

impl Lag {
    /// The lag in a partition whose offsets cannot be looked up.
    pub const UNREACHABLE: Lag = Lag {
        records: None,
        is_upper_bound: false,
        seconds: None,
        lost: 0,
        in_transactions: None,
        unreachable: 1,
    };

    /// Returns the lag in a partition according to its offsets. Without a committed offset, or with a negative one, it
    /// counts from `log_start`.
    #[must_use]
    pub fn from_offsets(committed: Option<i64>, log_start: i64, log_end: i64) -> Lag {
        let offsets_between =
            |from: i64, to: i64| u64::try_from(to.saturating_sub(from)).unwrap_or(0);
        let position = committed.filter(|offset| *offset >= 0).unwrap_or(log_start);
        let records = offsets_between(position.max(log_start), log_end);

        Lag {
            records: Some(records),
            is_upper_bound: records > 0,
            seconds: (records == 0).then_some(0.0),
            lost: offsets_between(position, log_start),
            in_transactions: None,
            unreachable: 0,
        }
    }

    /// Returns what is known about the number of unread records.
    #[must_use]
    pub fn count(&self) -> Count {
        let known = match self.records {
            None => Count::Unknown,
            Some(records) if self.is_upper_bound => Count::AtMost(records),
            Some(records) => Count::Exact(records),
        };

        if self.unreachable > 0 {
            known.plus_unknown()
        } else {
            known
        }
    }

    /// Returns whether there are unread records in the partitions whose lag is known.
    #[must_use]
    pub fn has_records(&self) -> bool {
        self.records.is_some_and(|records| records > 0)
    }

    /// Returns whether there are unread records, but the age of none is known.
    #[must_use]
    pub fn lacks_time_lag(&self) -> bool {
        self.has_records() && self.seconds.is_none()
    }
}

/// Adds up the counts, and takes the longest time lag.
impl std::iter::Sum for Lag {
    fn sum<I: Iterator<Item = Lag>>(lags: I) -> Lag {
        let add = |left: Option<u64>, right: Option<u64>| {
            left.into_iter().chain(right).reduce(u64::saturating_add)
        };

        let mut total = Lag::default();
        let mut lacks_time_lag = false;
        for lag in lags {
            total.records = add(total.records, lag.records);
            total.is_upper_bound |= lag.is_upper_bound;
            total.seconds = total
                .seconds
                .into_iter()
                .chain(lag.seconds)
                .reduce(f64::max);
            total.lost = total.lost.saturating_add(lag.lost);
            total.in_transactions = add(total.in_transactions, lag.in_transactions);
            total.unreachable += lag.unreachable;
            lacks_time_lag |= lag.lacks_time_lag();
        }

        // The 0 of a partition that is caught up is not the age of another partition's unread records.
        if lacks_time_lag && total.seconds == Some(0.0) {
            total.seconds = None;
        }
        total
    }
}
