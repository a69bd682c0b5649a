//! Computes a group's lag in one partition.

use crate::scan::ReadableRecords;
use types::Timestamp;

/// The offsets of a partition's log, according to its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogOffsets {
    /// The log start offset.
    pub start: i64,
    /// The last stable offset, where `read_committed` consumers stop.
    pub stable_end: i64,
    /// The high watermark.
    pub end: i64,
}

/// The status of a group's committed offset in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommittedOffsetStatus {
    /// An offset is committed.
    Committed,
    /// No offset is committed. The lag is then counted from the log start offset, because the coordinator cannot know
    /// where a consumer would start: that depends on the consumer's own configuration.
    NoCommittedOffset,
    /// A negative offset is committed. The KafkaJS client commits negative offsets to make consumers start at the
    /// beginning or end of the log.
    NegativeCommit,
    /// The committed offset is past the log end, so there is nothing to read until the log reaches it.
    PastLogEnd,
    /// The partition has no leader, or the leader did not respond.
    Unreachable,
}

impl CommittedOffsetStatus {
    /// Returns the name used in lag reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            CommittedOffsetStatus::Committed => "committed",
            CommittedOffsetStatus::NoCommittedOffset => "nothing_committed",
            CommittedOffsetStatus::NegativeCommit => "negative_offset",
            CommittedOffsetStatus::PastLogEnd => "past_end",
            CommittedOffsetStatus::Unreachable => "unreachable",
        }
    }
}

/// A group's lag in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionLag {
    /// The status of the group's committed offset.
    pub state: CommittedOffsetStatus,
    /// Unread records that a `read_committed` consumer would receive. `None` if the partition is unreachable.
    pub records: Option<u64>,
    /// Whether `records` is only an upper bound. This happens if there were too many batches to scan them all. Each
    /// unscanned offset is then counted as a record, although it may be a transaction marker or a record that
    /// compaction removed.
    pub is_upper_bound: bool,
    /// Offsets that were deleted before the group read them.
    pub deleted_unread_offsets: u64,
    /// The number of offsets that cannot be read yet because they follow the start of the first open transaction.
    pub unstable_offsets: u64,
    /// The timestamp of the first unread record, if known.
    pub oldest_timestamp: Option<Timestamp>,
    /// A number that changes when the group makes progress: the committed offset, plus the later records that a share
    /// group has completed. 0 if no offset is committed or the partition is unreachable.
    pub position: u64,
}

impl PartitionLag {
    /// The lag of an unreachable partition.
    pub const UNREACHABLE: PartitionLag = PartitionLag {
        state: CommittedOffsetStatus::Unreachable,
        records: None,
        is_upper_bound: false,
        deleted_unread_offsets: 0,
        unstable_offsets: 0,
        oldest_timestamp: None,
        position: 0,
    };

    /// Returns the time lag, which is the age of the first unread record in milliseconds. Returns 0 if there are no
    /// unread records, or if the record's timestamp is in the future because the producer's clock is ahead. Returns
    /// `None` if the lag is unknown.
    #[must_use]
    pub fn time_lag_ms(&self, now: Timestamp) -> Option<u64> {
        match (self.records?, self.oldest_timestamp) {
            (0, _) => Some(0),
            (_, Some(oldest)) => Some(u64::try_from(now.0.saturating_sub(oldest.0)).unwrap_or(0)),
            (_, None) => None,
        }
    }
}

fn offsets_between(from: i64, to: i64) -> u64 {
    u64::try_from(to.saturating_sub(from)).unwrap_or(0)
}

/// Returns the offset that a group reads next: its committed offset, or the log start offset if that is higher or
/// nothing is committed.
#[must_use]
pub fn next_read_offset(committed: Option<i64>, log: &LogOffsets) -> i64 {
    committed.unwrap_or(log.start).max(log.start)
}

/// Computes a group's lag in one partition.
///
/// `readable` is the result of running a [`crate::ReadableRecordScanner`] from [`next_read_offset`]. If it is `None`,
/// every offset up to the last stable offset is counted as a record, which gives an upper bound. For a share group,
/// `done` is the number of records after the group's start offset whose delivery is already complete. It is subtracted
/// from the lag.
#[must_use]
pub fn compute_partition_lag(
    committed: Option<i64>,
    log: &LogOffsets,
    readable: Option<&ReadableRecords>,
    done: u64,
) -> PartitionLag {
    let state = match committed {
        None => CommittedOffsetStatus::NoCommittedOffset,
        Some(offset) if offset < 0 => CommittedOffsetStatus::NegativeCommit,
        Some(offset) if offset > log.end => CommittedOffsetStatus::PastLogEnd,
        Some(_) => CommittedOffsetStatus::Committed,
    };
    let deleted_unread_offsets = match committed {
        Some(offset) if offset >= 0 => offsets_between(offset, log.start),
        _ => 0,
    };

    let from = next_read_offset(committed, log);
    let unread = unread_records(offsets_between(from, log.stable_end), readable);
    let records = unread.records.saturating_sub(done);
    let has_lag = records > 0;
    // A negative commit is counted from the log start offset, but it may mean "start at the end".
    let is_inexact = unread.is_upper_bound || state == CommittedOffsetStatus::NegativeCommit;

    PartitionLag {
        state,
        records: Some(records),
        is_upper_bound: has_lag && is_inexact,
        deleted_unread_offsets,
        unstable_offsets: offsets_between(from.max(log.stable_end), log.end),
        oldest_timestamp: if has_lag {
            unread.oldest_timestamp
        } else {
            None
        },
        // The position is only compared with an earlier one to detect progress, so it may wrap.
        position: committed.map_or(0, i64::cast_unsigned).wrapping_add(done),
    }
}

/// Returns the records in `unread_offsets` offsets: those that the scan found, or one per offset without a scan.
fn unread_records(unread_offsets: u64, scanned: Option<&ReadableRecords>) -> ReadableRecords {
    match scanned {
        Some(scanned) => ReadableRecords {
            records: scanned.records.min(unread_offsets),
            ..*scanned
        },
        None => ReadableRecords {
            records: unread_offsets,
            is_upper_bound: true,
            oldest_timestamp: None,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::{
        CommittedOffsetStatus, LogOffsets, PartitionLag, compute_partition_lag, next_read_offset,
    };
    use crate::scan::ReadableRecords;
    use types::Timestamp;

    const LOG_OFFSETS: LogOffsets = LogOffsets {
        start: 0,
        stable_end: 100,
        end: 100,
    };

    fn exact_readable_records(records: u64) -> ReadableRecords {
        ReadableRecords {
            records,
            is_upper_bound: false,
            oldest_timestamp: Some(Timestamp(5)),
        }
    }

    /// Returns a tuple of three counts: the unread records, the offsets that were deleted before they were read, and
    /// the offsets past the last stable offset.
    fn lag_counts(count: PartitionLag) -> (Option<u64>, u64, u64) {
        (
            count.records,
            count.deleted_unread_offsets,
            count.unstable_offsets,
        )
    }

    #[test]
    fn lag_counts_only_readable_records() {
        assert_eq!(
            lag_counts(compute_partition_lag(
                Some(40),
                &LOG_OFFSETS,
                Some(&exact_readable_records(60)),
                0
            )),
            (Some(60), 0, 0)
        );
        let trimmed = LogOffsets {
            start: 80,
            ..LOG_OFFSETS
        };
        assert_eq!(next_read_offset(Some(50), &trimmed), 80);
        assert_eq!(
            lag_counts(compute_partition_lag(
                Some(50),
                &trimmed,
                Some(&exact_readable_records(20)),
                0
            )),
            (Some(20), 30, 0)
        );
        let emptied = LogOffsets {
            start: 100,
            ..LOG_OFFSETS
        };
        assert_eq!(
            lag_counts(compute_partition_lag(Some(50), &emptied, None, 0)),
            (Some(0), 50, 0)
        );
        let open = LogOffsets {
            stable_end: 10,
            end: 40,
            start: 0,
        };
        assert_eq!(
            lag_counts(compute_partition_lag(Some(10), &open, None, 0)),
            (Some(0), 0, 30)
        );
        // A `read_uncommitted` consumer has advanced past the last stable offset.
        assert_eq!(
            lag_counts(compute_partition_lag(Some(35), &open, None, 0)),
            (Some(0), 0, 5)
        );
        assert_eq!(
            lag_counts(compute_partition_lag(
                None,
                &LOG_OFFSETS,
                Some(&exact_readable_records(100)),
                0
            )),
            (Some(100), 0, 0)
        );
        assert_eq!(
            lag_counts(compute_partition_lag(
                Some(0),
                &LOG_OFFSETS,
                Some(&exact_readable_records(100)),
                30
            )),
            (Some(70), 0, 0),
            "a share group's completed records should not count as lag"
        );
    }

    #[test]
    fn out_of_range_committed_offset_never_yields_negative_lag() {
        let past = compute_partition_lag(
            Some(100),
            &LogOffsets {
                start: 0,
                stable_end: 10,
                end: 10,
            },
            None,
            0,
        );
        assert_eq!(
            (past.state, lag_counts(past)),
            (CommittedOffsetStatus::PastLogEnd, (Some(0), 0, 0))
        );
        for committed in [-1, -2, i64::MIN] {
            let negative = compute_partition_lag(
                Some(committed),
                &LOG_OFFSETS,
                Some(&exact_readable_records(100)),
                0,
            );
            assert_eq!(
                (negative.state, negative.records, negative.is_upper_bound),
                (CommittedOffsetStatus::NegativeCommit, Some(100), true)
            );
            assert_eq!(negative.deleted_unread_offsets, 0);
        }
        assert_eq!(
            compute_partition_lag(Some(i64::MAX), &LOG_OFFSETS, None, u64::MAX).records,
            Some(0)
        );
    }

    #[test]
    fn time_lag_is_age_of_first_unread_record() {
        let behind =
            compute_partition_lag(Some(40), &LOG_OFFSETS, Some(&exact_readable_records(60)), 0);
        assert_eq!(behind.time_lag_ms(Timestamp(1_005)), Some(1_000));
        assert_eq!(
            behind.time_lag_ms(Timestamp(1)),
            Some(0),
            "time lag should be 0 when the producer's clock is ahead"
        );
        assert_eq!(
            compute_partition_lag(Some(100), &LOG_OFFSETS, None, 0).time_lag_ms(Timestamp(9)),
            Some(0)
        );
        assert_eq!(
            compute_partition_lag(Some(40), &LOG_OFFSETS, None, 0).time_lag_ms(Timestamp(9)),
            None
        );
        assert_eq!(PartitionLag::UNREACHABLE.time_lag_ms(Timestamp(9)), None);
    }
}
