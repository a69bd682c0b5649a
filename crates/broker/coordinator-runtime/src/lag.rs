//! Consumer lag of the groups that this node coordinates: computed on request, and sampled every minute for a one-month
//! history.
//!
//! The `lag` crate does the computation. This module supplies its inputs: the groups, from their shards; the
//! partitions' logs, which their leaders scan on this or another node; and the topic that stores the history.

mod answer;
mod count;
mod leader;
mod log;
mod sampler;

pub use answer::{described, is_wanted, listed};
pub use count::{Place, count, groups, places};
pub use leader::answer;
pub use sampler::{GroupLagHistories, run};
