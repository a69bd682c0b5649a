//! The decisions of cluster mirroring, without I/O. `docs/rfcs/0004-mirroring.md` describes the design.
//!
//! Offsets are plain `i64`, and times are milliseconds since the Unix epoch, as in the requests that carry them.

mod atomic_cut;
mod coordinator;
mod sample;
mod stored;
mod topics;
mod transaction_tracker;

pub use coordinator::MirrorCoordinator;
pub use sample::{SampledPartition, SourceSample};
pub use stored::{GroupOffset, GroupOffsets, Groups, PartitionName, StoredAcl, StoredMirror};
pub use topics::{SourceConfig, SourceTopic, TopicPlan, TopicPlanner};
pub use transaction_tracker::TransactionTracker;
