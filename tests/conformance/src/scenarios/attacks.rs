//! Attacks on a listener without authentication. Attack IDs such as S01 refer to docs/internals/attacks.md.
//! Each attack runs against its own node. [`monitor::NodeUnderAttack`] checks that the node stays alive, keeps its
//! memory within a stated bound, keeps serving a well-behaved client, and writes few log lines.

pub(super) mod connections;
pub(super) mod decompression_bombs;
pub(super) mod fake_clients;
pub(super) mod floods;
pub(super) mod frames;
pub(super) mod invalid_batches;
mod monitor;
pub(super) mod names;
pub(crate) mod requests;
