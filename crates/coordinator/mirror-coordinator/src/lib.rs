//! The decisions of cluster mirroring, without I/O. `docs/rfcs/0004-mirroring.md` describes the design.
//!
//! Offsets are plain `i64`, and times are milliseconds since the Unix epoch, as in the requests that carry them.

mod acls;
mod as_pairs;
mod atomic_cut;
mod coordinator;
mod earlier_offsets;
mod offset_origins;
mod offsets;
mod origins;
mod partition_keys;
mod sample;
mod schemas;
mod setting_owner;
mod settings;
mod stored;
mod timeline;
mod topics;
mod transaction_links;
mod transaction_tracker;
mod verification;

pub use acls::{AclPlan, AclPlanner, TopicRole, TopicRoles, acl_covers, local_acls};
pub use coordinator::{LeaderNotReady, MirrorCoordinator};
pub use offset_origins::{GroupCommit, LocalOffset, LocalOffsets, OffsetOrigin};
pub use offsets::{GroupOffset, GroupOffsets, Groups};
pub use origins::{CopiedState, OtherMirrors};
pub use sample::{SampledPartition, SharePosition, SourceSample};
pub use schemas::{
    SchemaFacts, SchemaHandling, SubjectDifference, compare_registries, subject_owner,
};
pub use setting_owner::{SettingChanges, SettingOwner, Settings};
pub use settings::{SettingsPlan, SettingsPlanner, local_settings};
pub use stored::StoredMirror;
pub use timeline::{OngoingTransaction, RequestSpan, Tick, Timeline};
pub use topics::{ConfigsError, SourceConfig, SourceTopic, TopicPlan, TopicPlanner, TopicProblem};
pub use transaction_tracker::TransactionTracker;
pub use verification::{
    BatchComparison, Compaction, Finding, GroupPosition, PartitionOffsets, Report, Severity,
    TopicStage, compare_batches,
};
