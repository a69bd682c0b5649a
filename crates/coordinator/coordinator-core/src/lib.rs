//! The framework shared by all coordinators. A [`StateMachine`] derives its state by replaying the records of one
//! partition of an internal topic, and a [`Shard`] is that partition's only writer.
//!
//! A request is processed in four steps:
//!
//! 1. An operation reads the state and produces records and responses ([`Shard::run_operation`]).
//! 2. The shard applies the records immediately and stages them.
//! 3. The runtime appends them in batches ([`Shard::take_batch`], [`Shard::on_appended`]).
//! 4. When the high watermark passes the records that a response depends on, the shard releases the response
//!    ([`Shard::on_high_watermark`], [`Shard::take_ready_responses`]).
//!
//! A state machine can write records inside a transaction that another coordinator ends, and can write transaction
//! markers to its partition ([`Effects::append_in_transaction`], [`Effects::end_transaction`]). It can also request a
//! post-commit action: external work that runs once an operation's records are committed ([`Effects::after_commit`]).
//!
//! Invariants:
//!
//! - A response is not sent until all the state it was computed from is committed, so clients never see anything that a
//!   crash could undo.
//! - An operation's records are written in one batch, so loading never finds half of an operation. An operation can opt
//!   out by dividing its records into atomic parts ([`Effects::allow_batch_split`]).
//! - A failed append closes the shard, because the state machine is then ahead of the log. The shard is reloaded.
//! - Every waiting request gets exactly one response, at the latest when the shard closes.
//!
//! This crate uses no clock, locks, async runtime or I/O. It knows nothing about topics, wire formats or the purpose of
//! a state machine.

mod deadlines;
mod shard;
mod state_machine;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use deadlines::Deadlines;
pub use shard::{BatchKind, Shard, StagedBatch};
pub use state_machine::{
    ClockCorrection, CurrentTime, Effects, PendingRequestId, ProducerIdAndEpoch, ReadyResponse,
    RecordOrigin, StateMachine, TransactionEnd, TransactionOutcome,
};
