//! The producer's configuration.

use super::partitioner::Partitioner;
use super::transaction::TransactionOptions;
use crate::error::Error;
use record::{CompressError, Compression};
use std::sync::Arc;
use tokio::time::Duration;

/// The number of batches that a leader remembers for each producer (KIP-98).
const MAX_IN_FLIGHT_LIMIT: usize = 5;

/// The acknowledgments required before a record counts as sent (`acks`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// No acknowledgment: the outcome is unknown.
    None,
    /// The partition leader must acknowledge the record (`acks=1`).
    Leader,
    /// All in-sync replicas must acknowledge the record (`acks=all`).
    All,
}

impl Acks {
    pub(crate) fn code(self) -> i16 {
        match self {
            Acks::None => 0,
            Acks::Leader => 1,
            Acks::All => -1,
        }
    }
}

/// What a producer does after a batch has failed. A transactional producer always stops, until it aborts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FailurePolicy {
    /// Only the records of that batch fail. Later records are appended without them.
    #[default]
    Continue,
    /// All records that are not yet sent fail too, and so does every later send, so that the failure leaves no gap in
    /// a partition. Create a new producer to continue. An unclean election can still remove acknowledged records.
    Stop,
}

/// Producer configuration.
#[derive(Clone, Debug)]
pub struct ProducerOptions {
    /// `acks`.
    pub acks: Acks,
    /// `linger.ms`.
    pub linger: Duration,
    /// `batch.size`, before compression. A batch that a topic rejects as too large is split (KIP-126), and later
    /// batches for that topic are smaller.
    pub batch_bytes: usize,
    /// `compression.type`.
    pub compression: Compression,
    /// `enable.idempotence`. Automatically disabled if `acks` is not `all` or the broker does not support idempotence.
    pub idempotent: bool,
    /// `buffer.memory`. Sending blocks while the buffer is full.
    pub buffer_bytes: usize,
    /// `max.in.flight.requests.per.connection`, at most 5 (KIP-98). Without idempotence, only one batch per partition
    /// is in flight, to preserve ordering.
    pub max_in_flight: usize,
    /// `max.request.size`.
    pub request_bytes_max: usize,
    /// `delivery.timeout.ms`.
    pub delivery_timeout: Duration,
    /// `metadata.max.age.ms`: how long the partition count of a topic is used before it is requested again.
    pub metadata_max_age: Duration,
    /// `allow.auto.create.topics`: whether a broker that is configured to do so may create a missing topic.
    pub auto_create_topics: bool,
    /// `partitioner.class`: chooses the partition of records that do not name one.
    pub partitioner: Option<Arc<dyn Partitioner>>,
    /// What happens to later records when a batch fails.
    pub on_failure: FailurePolicy,
    /// Transaction settings. If set, every record must be sent in a transaction.
    pub transactional: Option<TransactionOptions>,
}

impl ProducerOptions {
    pub(super) fn is_idempotent(&self) -> bool {
        self.idempotent && self.acks == Acks::All
    }

    /// Rejects options that are out of range, contradict each other, or need a missing Cargo feature.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if !(1..=MAX_IN_FLIGHT_LIMIT).contains(&self.max_in_flight) {
            let reason = format!(
                "must be between 1 and {MAX_IN_FLIGHT_LIMIT}, got {}",
                self.max_in_flight
            );
            return Err(Error::config(
                "max.in.flight.requests.per.connection",
                reason,
            ));
        }

        if self.transactional.is_some() && !self.is_idempotent() {
            let reason = "transactions require acks=all and an idempotent producer";
            return Err(Error::config("transactional.id", reason));
        }

        let codec = self.compression.codec;
        if !codec.is_available() {
            let reason = CompressError::Unavailable(codec.name());
            return Err(Error::config("compression.type", reason.to_string()));
        }

        Ok(())
    }
}

impl Default for ProducerOptions {
    fn default() -> Self {
        Self {
            acks: Acks::All,
            linger: Duration::from_millis(5),
            batch_bytes: 64 * 1024,
            compression: Compression::NONE,
            idempotent: true,
            buffer_bytes: 32 * 1024 * 1024,
            max_in_flight: 5,
            request_bytes_max: 1024 * 1024,
            delivery_timeout: Duration::from_secs(120),
            metadata_max_age: Duration::from_secs(5),
            auto_create_topics: true,
            partitioner: None,
            on_failure: FailurePolicy::Continue,
            transactional: None,
        }
    }
}
