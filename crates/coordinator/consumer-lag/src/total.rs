//! Sums the lag of partitions.

use crate::count::PartitionLag;
use types::Timestamp;

/// Record lag and time lag at one point in time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LagMeasurement {
    /// Number of unread records, or `None` if unknown.
    pub records: Option<u64>,
    /// Age of the first unread record, in ms.
    pub time_lag_ms: Option<u64>,
}

/// The total lag of a topic or group, summed over its partitions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TotalLag {
    /// The total record lag and the maximum time lag of the partitions.
    pub lag: LagMeasurement,
    /// Whether the record lag is an upper bound.
    pub is_upper_bound: bool,
    /// Offsets that were deleted before they were read.
    pub deleted_unread_offsets: u64,
    /// Number of offsets that cannot be read yet because they follow the start of an open transaction.
    pub unstable_offsets: u64,
    /// Number of unreachable partitions.
    pub unreachable_partitions: usize,
    /// The wrapping sum of the partitions' [`PartitionLag::position`].
    pub position: u64,
}

impl TotalLag {
    /// Adds a partition's lag.
    pub fn add_partition(&mut self, count: &PartitionLag, now: Timestamp) {
        if count.records.is_none() {
            self.unreachable_partitions += 1;
        }

        self.accumulate(LagMeasurement {
            records: count.records,
            time_lag_ms: count.time_lag_ms(now),
        });
        self.is_upper_bound |= count.is_upper_bound;
        self.deleted_unread_offsets += count.deleted_unread_offsets;
        self.unstable_offsets += count.unstable_offsets;
        self.position = self.position.wrapping_add(count.position);
    }

    /// Adds the totals of `other` to these totals.
    pub fn merge(&mut self, other: &TotalLag) {
        self.unreachable_partitions += other.unreachable_partitions;
        self.accumulate(other.lag);
        self.is_upper_bound |= other.is_upper_bound;
        self.deleted_unread_offsets += other.deleted_unread_offsets;
        self.unstable_offsets += other.unstable_offsets;
        self.position = self.position.wrapping_add(other.position);
    }

    /// Returns the lag, which is unknown if that of any partition is.
    #[must_use]
    pub fn complete_lag(&self) -> LagMeasurement {
        if self.unreachable_partitions > 0 {
            return LagMeasurement::default();
        }
        self.lag
    }

    pub(crate) fn accumulate(&mut self, measure: LagMeasurement) {
        if let Some(records) = measure.records {
            self.lag.records = Some(self.lag.records.unwrap_or(0).saturating_add(records));
        }
        self.lag.time_lag_ms = self.lag.time_lag_ms.max(measure.time_lag_ms);
    }
}
