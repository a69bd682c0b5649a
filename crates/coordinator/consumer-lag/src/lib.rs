//! How far groups are behind. [`count`] says how many records a group can still read in a partition; [`history`] keeps
//! what was counted, for a month, in about two bytes a sample; [`trend`] says where it leads.
//!
//! Invariants: no count is negative; a group that has read everything there is to read has 0 left, whatever markers,
//! aborted and compacted records lie between its offset and the end of the log; a history has a bound.
//!
//! Pure: it does not know where logs, groups and the time come from.

pub mod count;
pub mod history;
mod level;
pub mod question;
pub mod report;
pub mod trend;
pub mod walk;

pub use count::{Count, Log, State, count};
pub use history::{Chunk, GroupHistory, Record, Series};
pub use question::{Answer, Question};
pub use trend::Measure;
pub use trend::Trend;
pub use walk::{Readable, Walk};
