//! Tiered storage (KIP-405) as data: a partition's copied segments as a fold over `__remote_log_metadata`, the plan of
//! what to copy and delete next, and the layout of the objects in the store.
//!
//! Invariants: a segment is only deleted from the store when its records are below the log start, or when other copies
//! hold them too. Only a finished copy whose leader epochs are those of the log counts. It knows
//! neither stores nor disks: `server` reads the log, and `stores` keeps the objects.

mod blueprint;
mod census;
mod epochs;
pub mod layout;
mod murmur2;
mod plan;
mod records;
mod remote_log;
mod segment;

pub use blueprint::Blueprint;
pub use census::Census;
pub use epochs::Lineage;
pub use plan::{LocalLog, LocalSegment, Plan, Policy, plan};
pub use records::{BadRecord, DeletionState, Event, Place, decode, encode, metadata_partition};
pub use remote_log::RemoteLog;
pub use segment::{RemoteSegment, SegmentState};

/// The topic that says which segments are in the store.
pub const METADATA_TOPIC: &str = "__remote_log_metadata";
