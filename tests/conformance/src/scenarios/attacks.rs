//! Attacks on an unauthenticated listener, numbered as in docs/internals/attacks.md (S01, ...). Each runs against its
//! own node under a [`monitor::NodeUnderAttack`], which checks that memory stays within a stated bound, a well-behaved
//! client is served throughout, the node survives, and its log output stays short.

pub(super) mod bombs;
pub(super) mod connections;
pub(super) mod fake_clients;
pub(super) mod floods;
pub(super) mod frames;
pub(super) mod invalid_batches;
mod monitor;
pub(super) mod names;
pub(crate) mod requests;
