//! Consumer lag of the groups that this node coordinates. Lag is computed on request, and is also sampled every minute
//! to build a one-month history.
//! The `lag` crate does the computation. This module supplies the inputs. It reads the groups from their coordinator
//! shards, asks local and remote partition leaders to scan their logs, and manages the topic that stores the history.

mod count;
mod lag_report;
mod leader;
mod log;
mod sampler;

pub use count::{GroupPartitionLag, consumed_partitions, count, groups};
pub use lag_report::{described, is_requested, listed};
pub use leader::handle_lag_query;
pub use sampler::{GroupLagHistories, run};
