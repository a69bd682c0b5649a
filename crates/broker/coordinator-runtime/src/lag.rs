//! Consumer lag of the groups that this node coordinates. Lag is computed on request, and is also sampled every minute
//! to build a one-month history.
//! The `lag` crate does the computation. This module supplies the inputs. It reads the groups from their coordinator
//! shards, asks local and remote partition leaders to scan their logs, and manages the topic that stores the history.

mod count;
mod lag_report;
mod leader;
mod log;
mod sampler;

pub use count::{GroupPartitionLag, compute_lag, consumed_partitions, matching_groups};
pub use lag_report::{encode_current_lag, encode_latest_sample, is_requested};
pub use leader::handle_lag_query;
pub use sampler::{GroupLagHistories, run};
