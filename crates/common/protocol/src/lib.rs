//! Kafka's wire protocol: frames, headers, the API table, every message of Kafka 4.4, and the metadata log's records.
//!
//! This crate performs no I/O. Decoding borrows from the received frame, and encoding writes into one buffer of known
//! size. Messages are generated from `wire-protocol/` by `cargo xtask codegen`. The crate handles only encoding, not
//! semantics or authorization.

#[rustfmt::skip]
mod api_key;
pub mod broker_history;
pub mod clock_problem;
pub mod consumer_protocol;
pub mod custom_tagged_fields;
pub mod frame;
#[rustfmt::skip]
pub mod messages;
#[rustfmt::skip]
pub mod metadata_record;
pub mod mirror;
pub mod replica_status;
pub mod wire;

pub use api_key::ApiKey;
