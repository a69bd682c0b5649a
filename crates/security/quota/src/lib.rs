//! Client quotas (KIP-13, KIP-55, KIP-124, KIP-599, KIP-612): per-client rate limits, and the throttle time for
//! exceeding them (KIP-219).
//!
//! Invariants: if several quotas match a client, exactly one applies, chosen by Kafka's precedence order. Clients that
//! share a quota share its usage, so extra connections or client IDs gain nothing. Memory use is bounded.
//!
//! This crate does no I/O; the caller provides the time and the locking.

mod budget;
mod meters;
mod rate;
mod table;
mod token_bucket;

pub use budget::QuotaBudget;
pub use meters::QuotaMeters;
pub use rate::{Rate, RateWindow};
pub use table::{EffectiveQuota, Entity, EntityKind, QuotaScope, QuotaTable, QuotaType};
pub use token_bucket::TokenBucket;
