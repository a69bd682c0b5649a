//! Producer: batches records by partition and sends them to the leaders, with several requests in flight at a time.
//!
//! The producer guarantees the following:
//! - A partition's batches are appended in record order, even across retries.
//! - Memory use is bounded.
//! - An idempotent producer never appends a record twice.
//!
//! If a batch fails and later batches cannot be sent without it, the producer enters a fatal state. Every call then
//! returns that batch's error, and you must create a new producer to continue.
//!
//! If a leader has lost acknowledged records in an unclean election, a non-transactional producer logs a warning and
//! continues.

mod accumulator;
mod partitioner;
mod sender;
mod transaction;

use crate::admin::{CommittedOffset, TopicPartition};
use crate::client::Client;
use crate::consumer::GroupMetadata;
use crate::error::Error;
use accumulator::{BatchOutcome, RecordAccumulator};
use parking_lot::Mutex;
pub use partitioner::partition_for_key;
use protocol::ApiKey;
use protocol::messages::init_producer_id_request::InitProducerIdRequest;
use record::{Compression, Header, NewRecord};
use sender::Sender;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use tokio::sync::Notify;
use tokio::time::{Duration, Instant};
use transaction::TransactionManager;
pub use transaction::TransactionOptions;
use types::{ErrorCode, ProducerEpoch, ProducerId, Timestamp};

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

/// Producer configuration.
#[derive(Clone, Debug)]
pub struct ProducerOptions {
    /// `acks`.
    pub acks: Acks,
    /// `linger.ms`.
    pub linger: Duration,
    /// `batch.size`, before compression.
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
    /// Transaction settings. If set, every record must be sent in a transaction.
    pub transactional: Option<TransactionOptions>,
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
            transactional: None,
        }
    }
}

/// A record to be sent.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProducerRecord<'a> {
    /// The target partition. If `None`, the partition is chosen by key, and records without a key are spread across
    /// partitions.
    pub partition: Option<i32>,
    /// The record key.
    pub key: Option<&'a [u8]>,
    /// The record value.
    pub value: Option<&'a [u8]>,
    /// The record headers.
    pub headers: &'a [Header<'a>],
    /// The record's create time in milliseconds since the Unix epoch. If `None`, it is the time of [`Producer::send`].
    pub timestamp_ms: Option<i64>,
}

impl<'a> ProducerRecord<'a> {
    fn to_new_record(self) -> NewRecord<'a> {
        NewRecord {
            timestamp: self.timestamp_ms.map_or_else(wall_time, Timestamp),
            key: self.key,
            value: self.value,
            headers: self.headers,
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "simulations give every record a timestamp"
)]
fn wall_time() -> Timestamp {
    let since_epoch = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    Timestamp(i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX))
}

/// Where a record was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordMetadata {
    /// The partition.
    pub partition: i32,
    /// The record's offset, or -1 with `acks=0` or if the broker reported a duplicate.
    pub offset: i64,
}

/// A handle for waiting on the result of sending one record. Dropping it does not hide failures, because
/// [`Producer::flush`] also reports the first error.
#[derive(Clone)]
pub struct Delivery {
    outcome: Arc<BatchOutcome>,
    partition: i32,
    index: i64,
}

impl Delivery {
    /// Waits until the record is appended.
    ///
    /// # Errors
    ///
    /// Fails if the record was not appended or its outcome is unknown.
    pub async fn wait(self) -> Result<RecordMetadata, Error> {
        let base = self.outcome.wait().await?;
        Ok(self.record_metadata(base))
    }

    /// Returns the record's outcome and the time at which its batch completed, or `None` if the record is still
    /// pending. Does not wait.
    ///
    /// # Errors
    ///
    /// See [`Delivery::wait`].
    #[must_use]
    pub fn try_result(&self) -> Option<(Result<RecordMetadata, Error>, Instant)> {
        let (base, since) = self.outcome.get()?;
        Some((base.map(|base| self.record_metadata(base)), since))
    }

    /// Returns whether both records are in the same batch and therefore share an outcome.
    #[must_use]
    pub fn is_same_batch(&self, other: &Delivery) -> bool {
        Arc::ptr_eq(&self.outcome, &other.outcome)
    }

    fn record_metadata(&self, base: i64) -> RecordMetadata {
        RecordMetadata {
            partition: self.partition,
            offset: if base < 0 { -1 } else { base + self.index },
        }
    }
}

/// The state shared between the `Producer` and its background sender task.
struct SharedProducerState {
    accumulator: Mutex<RecordAccumulator>,
    /// Wakes the sender when a batch is ready or the producer is closing.
    sender_wakeup: Notify,
    /// Wakes callers when buffer space is freed or all outstanding batches have completed.
    caller_wakeup: Notify,
    transactions: Option<Arc<TransactionManager>>,
}

/// A Kafka producer. Requires a Tokio runtime.
///
/// # Examples
///
/// Send a record and wait for the acknowledgment:
///
/// ```no_run
/// use thalweg_client::{Producer, ProducerOptions, ProducerRecord};
///
/// # async fn example(client: thalweg_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let producer = Producer::new(client, ProducerOptions::default()).await?;
/// let record = ProducerRecord { key: Some(b"alice"), value: Some(b"book"), ..Default::default() };
/// let metadata = producer.send("orders", &record).await?.wait().await?;
/// println!("partition {}, offset {}", metadata.partition, metadata.offset);
/// # Ok(())
/// # }
/// ```
///
/// Write to two topics in one transaction:
///
/// ```no_run
/// use std::time::Duration;
/// use thalweg_client::{Producer, ProducerOptions, ProducerRecord, TransactionOptions};
///
/// # async fn example(client: thalweg_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let transactional = Some(TransactionOptions { id: "checkout-1".into(), timeout: Duration::from_secs(60) });
/// let producer = Producer::new(client, ProducerOptions { transactional, ..Default::default() }).await?;
/// let record = ProducerRecord { value: Some(b"book"), ..Default::default() };
///
/// producer.begin_transaction()?;
/// let transaction = async {
///     producer.send("orders", &record).await?;
///     producer.send("invoices", &record).await?;
///     producer.commit().await
/// };
/// if let Err(error) = transaction.await {
///     eprintln!("aborting the transaction: {error}");
///     producer.abort().await?;
/// }
/// # Ok(())
/// # }
/// ```
pub struct Producer {
    client: Client,
    shared: Arc<SharedProducerState>,
}

impl Producer {
    /// Creates a producer with dedicated connections on `client`. Requests a producer ID if idempotence is enabled.
    ///
    /// # Errors
    ///
    /// Fails if the options conflict or no producer ID can be obtained.
    pub async fn new(client: Client, mut options: ProducerOptions) -> Result<Producer, Error> {
        if !(1..=5).contains(&options.max_in_flight) {
            return Err(Error::Invalid(format!(
                "max in-flight requests must be between 1 and 5, got {}",
                options.max_in_flight
            )));
        }
        options.idempotent &= options.acks == Acks::All;
        let transactions = match &options.transactional {
            Some(_) if !options.idempotent => {
                let reason = "transactions require acks=all and an idempotent producer";
                return Err(Error::Invalid(reason.to_owned()));
            }
            Some(transactional) => Some(Arc::new(
                TransactionManager::start(&client, transactional.clone()).await?,
            )),
            None => None,
        };
        let id = match &transactions {
            Some(transactions) => Some(transactions.producer_id_and_epoch()),
            None if options.idempotent => init_producer_id(&client).await?,
            None => None,
        };
        options.idempotent = id.is_some();
        let (producer_id, producer_epoch) = id.unwrap_or((ProducerId::NONE, ProducerEpoch::NONE));
        let shared = Arc::new(SharedProducerState {
            accumulator: Mutex::new(RecordAccumulator::new(
                options.clone(),
                producer_id,
                producer_epoch,
            )),
            sender_wakeup: Notify::new(),
            caller_wakeup: Notify::new(),
            transactions,
        });
        let sender = Sender::new(client.clone(), Arc::clone(&shared), options);
        tokio::spawn(sender.run());
        Ok(Producer { client, shared })
    }

    /// Adds a record to a batch, waiting while the buffer is full.
    ///
    /// # Errors
    ///
    /// Fails if the topic cannot be found, the record is too large, or the producer has had a fatal error.
    pub async fn send(&self, topic: &str, record: &ProducerRecord<'_>) -> Result<Delivery, Error> {
        if let Some(transactions) = &self.shared.transactions {
            transactions.mark_transaction_started()?;
        }
        let new_record = record.to_new_record();
        loop {
            let progress = self.shared.caller_wakeup.notified();
            let mut unknown = false;
            {
                let mut accumulator = self.shared.accumulator.lock();
                match accumulator.append(topic, record.partition, &new_record)? {
                    accumulator::RecordAppendResult::Appended {
                        delivery,
                        should_wake_sender,
                    } => {
                        drop(accumulator);
                        if should_wake_sender {
                            self.shared.sender_wakeup.notify_one();
                        }
                        return Ok(delivery);
                    }
                    accumulator::RecordAppendResult::BufferFull => {}
                    accumulator::RecordAppendResult::Unknown => unknown = true,
                }
            }
            if unknown {
                let described = self.client.refresh_topic(topic, true).await?;
                let count = described.partitions.len();
                let exists =
                    |partition| usize::try_from(partition).is_ok_and(|index| index < count);
                if let Some(partition) = record.partition.filter(|partition| !exists(*partition)) {
                    let reason = format!(
                        "topic {topic} has {count} partitions; partition {partition} does not exist"
                    );
                    return Err(Error::Invalid(reason));
                }
                self.shared
                    .accumulator
                    .lock()
                    .set_partitions(topic, count)?;
            } else {
                self.shared.sender_wakeup.notify_one();
                // Wait for buffer space. No wake-up can be lost, because `progress` started listening for notifications
                // before we checked the accumulator for space.
                progress.await;
            }
        }
    }

    /// Waits until all records sent so far are appended.
    ///
    /// # Errors
    ///
    /// Returns the first error since the last flush.
    pub async fn flush(&self) -> Result<(), Error> {
        self.wait_for_outstanding().await;
        self.shared
            .accumulator
            .lock()
            .take_error()
            .map_or(Ok(()), Err)
    }

    /// Waits until all records sent so far have succeeded or failed.
    async fn wait_for_outstanding(&self) {
        self.shared.accumulator.lock().begin_flush();
        self.shared.sender_wakeup.notify_one();
        loop {
            let progress = self.shared.caller_wakeup.notified();
            tokio::pin!(progress);
            progress.as_mut().enable();
            if self.shared.accumulator.lock().outstanding_batches() == 0 {
                return;
            }
            progress.await;
        }
    }

    /// Begins a transaction. It includes everything sent until it is committed or aborted.
    ///
    /// # Errors
    ///
    /// Fails if the producer is not transactional or a transaction is already open.
    pub fn begin_transaction(&self) -> Result<(), Error> {
        self.require_transactions()?.begin()
    }

    /// Adds a group's offsets to the transaction. The group resumes after these offsets if the transaction commits, and
    /// reads the records again if it aborts.
    ///
    /// # Errors
    ///
    /// Fails if the group coordinator rejects the commit, for example because the member was fenced (KIP-447).
    pub async fn commit_offsets(
        &self,
        member: &GroupMetadata,
        offsets: &BTreeMap<TopicPartition, CommittedOffset>,
    ) -> Result<(), Error> {
        self.require_transactions()?
            .commit_offsets(member, offsets)
            .await
    }

    /// Commits the transaction. Once this returns, `read_committed` consumers see all of its records.
    ///
    /// # Errors
    ///
    /// Fails if a record could not be appended or the coordinator rejects the commit. The transaction then stays open
    /// and can only be aborted.
    pub async fn commit(&self) -> Result<(), Error> {
        let transactions = self.require_transactions()?;
        self.flush().await?;
        if let Some(error) = self.shared.accumulator.lock().fatal_error() {
            return Err(error.clone());
        }
        transactions.end(true).await?;
        self.shared
            .accumulator
            .lock()
            .reset_after_transaction(transactions.producer_id_and_epoch());
        Ok(())
    }

    /// Aborts the transaction. Unsent records are discarded.
    ///
    /// # Errors
    ///
    /// Returns PRODUCER_FENCED if another producer has taken over the transactional ID. This producer is then unusable.
    pub async fn abort(&self) -> Result<(), Error> {
        let transactions = self.require_transactions()?;
        let reason = Error::Invalid("the transaction was aborted".to_owned());
        let is_complete = self.shared.accumulator.lock().discard_unsent(&reason);
        self.wait_for_outstanding().await;
        transactions.end(false).await?;
        if !is_complete && transactions.needs_explicit_epoch_bump() {
            // Some batches were never appended, which leaves a gap in this epoch's sequence numbers. Get a new producer
            // epoch, because the broker would reject all later batches in the current one.
            transactions.bump_epoch().await?;
        }
        self.shared
            .accumulator
            .lock()
            .reset_after_transaction(transactions.producer_id_and_epoch());
        Ok(())
    }

    fn require_transactions(&self) -> Result<&TransactionManager, Error> {
        let transactions = self.shared.transactions.as_deref();
        transactions
            .ok_or_else(|| Error::Invalid("the producer has no transactional ID".to_owned()))
    }

    /// Returns the number of records acknowledged so far.
    #[must_use]
    pub fn acknowledged_count(&self) -> u64 {
        self.shared.accumulator.lock().acknowledged_count()
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        // Closing the accumulator makes the sender task send the outstanding records and then exit. To learn the
        // outcome of those records, call `flush` before dropping the producer.
        self.shared.accumulator.lock().close();
        self.shared.sender_wakeup.notify_one();
    }
}

/// Requests a producer ID. Returns `None` if the broker does not support InitProducerId or the client is not authorized
/// to use it.
async fn init_producer_id(client: &Client) -> Result<Option<(ProducerId, ProducerEpoch)>, Error> {
    let request = InitProducerIdRequest {
        transactional_id: None,
        transaction_timeout_ms: i32::MAX,
        ..Default::default()
    };
    let attempt = async || {
        let channel = client.any_channel().await?;
        if channel.broker_versions(ApiKey::InitProducerId).is_none() {
            return Ok(None);
        }
        let frame = client.send(&channel, &request).await?;
        let response = frame.decode()?;
        if response.error_code == ErrorCode::ClusterAuthorizationFailed.code() {
            return Ok(None);
        }
        Error::check_error_code("cannot get a producer ID", response.error_code, None)?;
        Ok(Some((
            ProducerId(response.producer_id),
            ProducerEpoch(response.producer_epoch),
        )))
    };
    client
        .with_retries("cannot get a producer ID", attempt)
        .await
}

#[cfg(test)]
mod tests;
