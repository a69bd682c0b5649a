//! How far the groups that this node coordinates are behind: counted now for those who ask, and sampled each minute for
//! a history of a month.
//!
//! The count is `lag`'s. Here are the ways to what it needs: the groups, which their shards know; the partitions' logs,
//! which their leaders look at, on this node or another; and the topic that the history is in.

mod answer;
mod count;
mod leader;
mod log;
mod sampler;

pub use answer::{described, is_wanted, listed};
pub use count::{Place, count, groups, places};
pub use leader::answer;
pub use sampler::{Histories, run};
