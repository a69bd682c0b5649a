//! Consumer group lag. [`count`] computes the records that a group can still read in a partition, [`history`] retains
//! samples for a month at about two bytes each, and [`trend`] derives the direction of the lag.
//!
//! Invariants:
//!
//! - Lag is never negative.
//! - A group that has read all readable records has a lag of 0, regardless of markers and aborted or compacted records
//!   between its offset and the log end.
//! - The size of a history is bounded.
//!
//! This crate does no I/O: the caller supplies logs, groups and the time.

pub mod count;
pub mod history;
pub mod lag_request;
mod level;
mod progress;
pub mod report;
pub mod scan;
mod total;
pub mod trend;

pub use count::{CommittedOffsetStatus, LogOffsets, PartitionLag, compute_partition_lag};
pub use history::{GroupLagHistory, LagHistoryChunk, LagHistoryRecord, LagSeries};
pub use lag_request::{LagRequest, LagResponse};
pub use scan::{ReadableRecordScanner, ReadableRecords};
pub use total::LagMeasurement;
pub use trend::LagTrend;
