//! Counts of the records and values that a topology skips, by reason.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

/// The reason why a record, or a value computed from it, is missing from the results.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SkipReason {
    /// The record's key, value or timestamp cannot be decoded.
    Unreadable,
    /// The record arrived after the grace period of at least one of its windows.
    Late,
    /// An aggregation, join or table needs a key, and the record's key is null.
    NullKey,
    /// The timestamp that was computed for a result is null or negative.
    InvalidTimestamp,
    /// An expression failed, and null was used in place of its value, or its row was rejected.
    FailedExpression,
}

impl SkipReason {
    /// All reasons, in the order in which they are reported.
    pub const ALL: [SkipReason; 5] = [
        SkipReason::Unreadable,
        SkipReason::Late,
        SkipReason::NullKey,
        SkipReason::InvalidTimestamp,
        SkipReason::FailedExpression,
    ];

    /// Returns the name that identifies this reason in metrics and logs.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            SkipReason::Unreadable => "unreadable",
            SkipReason::Late => "late",
            SkipReason::NullKey => "null_key",
            SkipReason::InvalidTimestamp => "invalid_timestamp",
            SkipReason::FailedExpression => "failed_expression",
        }
    }
}

/// A count for each [`SkipReason`]. Displayed as `unreadable=2 late=1`, or as `none`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SkipCounts([u64; SkipReason::ALL.len()]);

impl SkipCounts {
    /// Returns the count for `reason`.
    #[must_use]
    pub fn get(&self, reason: SkipReason) -> u64 {
        self.0[reason as usize]
    }

    /// Increases the count for `reason`.
    pub fn add(&mut self, reason: SkipReason, count: u64) {
        self.0[reason as usize] = self.get(reason).saturating_add(count);
    }

    /// Adds all counts of `other`.
    pub fn merge(&mut self, other: &SkipCounts) {
        for reason in SkipReason::ALL {
            self.add(reason, other.get(reason));
        }
    }

    /// Returns the counts with each one limited to 1. Use this for the counts of a single input record, which several
    /// windows or operators may have skipped.
    #[must_use]
    pub fn once_each(self) -> SkipCounts {
        SkipCounts(self.0.map(|count| count.min(1)))
    }
}

impl fmt::Display for SkipCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let present = SkipReason::ALL
            .into_iter()
            .filter(|reason| self.get(*reason) > 0);
        let parts: Vec<String> = present
            .map(|reason| format!("{}={}", reason.name(), self.get(reason)))
            .collect();
        if parts.is_empty() {
            f.write_str("none")
        } else {
            f.write_str(&parts.join(" "))
        }
    }
}

/// [`SkipCounts`] that threads can share.
#[derive(Debug, Default)]
pub struct SkipCounters([AtomicU64; SkipReason::ALL.len()]);

impl SkipCounters {
    /// Increases the count for `reason`.
    pub fn add(&self, reason: SkipReason, count: u64) {
        if count > 0 {
            self.0[reason as usize].fetch_add(count, Ordering::Relaxed);
        }
    }

    /// Adds all of `counts`.
    pub fn merge(&self, counts: &SkipCounts) {
        for reason in SkipReason::ALL {
            self.add(reason, counts.get(reason));
        }
    }

    /// Returns the current counts.
    #[must_use]
    pub fn counts(&self) -> SkipCounts {
        SkipCounts(self.0.each_ref().map(|count| count.load(Ordering::Relaxed)))
    }
}

/// The skips that a task's operators have reported. See [`crate::Output::take_skipped`].
#[derive(Debug, Default)]
pub struct Skipped {
    /// The number of reports for each reason.
    pub counts: SkipCounts,
    /// The most recent decoding error. Set if the count for [`SkipReason::Unreadable`] is not zero.
    pub decode_error: Option<String>,
}
