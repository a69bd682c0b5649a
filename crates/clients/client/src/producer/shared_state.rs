//! The state through which a producer, its sender and its broker senders work together.

use super::accumulator::Accumulator;
use super::options::ProducerOptions;
use super::transaction::TransactionManager;
use crate::client::{Client, OwnedConnectionPool};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The state that a producer shares with its tasks.
pub(super) struct Shared {
    pub(super) client: Client,
    pub(super) pool: OwnedConnectionPool,
    pub(super) options: ProducerOptions,
    pub(super) transactions: Option<TransactionManager>,
    pub(super) accumulator: Mutex<Accumulator>,
    /// Makes the sender drain the accumulator.
    pub(super) sender_wakeup: Notify,
    /// Wakes the callers that wait for buffer space or a flush, after batches have completed.
    pub(super) caller_wakeup: Notify,
}
