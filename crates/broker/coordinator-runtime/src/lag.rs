//! Consumer lag of the groups that this node coordinates: computed on request, and sampled every minute for a one-month
//! history.
//!
//! The `lag` crate does the computation. This module supplies its inputs: the groups, from their shards; the
//! partitions' logs, which their leaders scan on this or another node; and the topic that stores the history.

mod count;
mod lag_report;
mod leader;
mod log;
mod sampler;

pub use count::{GroupPartitionLag, consumed_partitions, count, groups};
pub use lag_report::{described, is_requested, listed};
pub use leader::handle_lag_query;
pub use sampler::{GroupLagHistories, run};
