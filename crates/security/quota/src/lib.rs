//! Quotas (KIP-13, KIP-55, KIP-124, KIP-599, KIP-612): how much each client may do, and how long it has to wait when it
//! did more (KIP-219).
//!
//! Invariants: of several quotas that fit a client, exactly one holds, and Kafka's order decides which. Clients that
//! share a quota share its count, so that more connections or client ids bring nobody more. Memory has a bound.
//!
//! Pure: the caller brings the time and the lock.

mod bucket;
mod budget;
mod meters;
mod rate;
mod table;

pub use bucket::Bucket;
pub use budget::Budget;
pub use meters::Meters;
pub use rate::{Rate, Window};
pub use table::{Entity, EntityKind, Limit, Quota, Sharing, Table};
