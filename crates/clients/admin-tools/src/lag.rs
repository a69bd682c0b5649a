//! The lag of consumer groups, for the command line, the console and the REST proxy, which only present it.
//!
//! A Thalweg coordinator counts the unread records and sends a report (`docs/internals/groups.md`). For any other
//! coordinator, this module subtracts offsets. The difference includes transaction markers, records that compaction
//! has removed and those behind an open transaction, so it is an upper bound.
//!
//! Invariants:
//!
//! - A partition whose lag is unknown is never counted as 0. Every total that lacks it says so.
//! - A report says when it was measured.

mod measure;
mod report;
mod status;
mod total;

pub use measure::{
    current_lag, describe_group, measure_lag, partition_owners, summaries_from_offsets,
};
pub use report::{LagReport, LagSeries, OffsetState, PartitionLag, TopicLag, Trend, TrendState};
pub use status::LagStatus;
pub use total::Lag;

#[cfg(test)]
mod tests;
