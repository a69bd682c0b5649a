//! Producer: batches records by partition and sends them to the leaders, with several requests in flight at a time.
//!
//! The producer guarantees the following:
//! - A partition's batches are appended in record order, even across retries.
//! - Memory use is bounded.
//! - An idempotent producer never appends a record twice, unless a partition loses that record and later gets it back.
//!
//! All decisions are made by the `accumulator` and its `partition_queue`s, which do no I/O. The `sender` and one
//! `broker_sender` for each broker carry them out.

mod accumulator;
mod batch;
mod broker_sender;
mod delivery;
mod new_record;
mod options;
mod partition_queue;
mod partitioner;
mod sender;
mod sequence;
mod shared_state;
mod topic_queues;
mod transaction;

use crate::admin::{CommittedOffset, TopicPartition};
use crate::client::Client;
use crate::consumer::GroupMetadata;
use crate::error::Error;
use crate::metrics::ProducerMetrics;
use accumulator::{Accumulator, Append};
pub use delivery::{Delivery, RecordMetadata};
pub use new_record::ProducerRecord;
pub use options::{Acks, FailurePolicy, ProducerOptions};
use parking_lot::Mutex;
pub use partitioner::{Partitioner, partition_for_key};
use sequence::Identity;
use shared_state::Shared;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio::time::Instant;
use transaction::TransactionManager;
pub use transaction::TransactionOptions;
use types::ErrorCode;

/// A Kafka producer. Requires a Tokio runtime. Many tasks can share one.
///
/// If a batch fails, only its records do, unless [`ProducerOptions::on_failure`] says otherwise. The producer also
/// continues on a topic that gains partitions, is created again, or loses records in an unclean election.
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
    shared: Arc<Shared>,
}

/// The result of offering a record to the accumulator.
enum SendAttempt<'a> {
    Accepted(Delivery),
    /// The future completes when a batch may have freed buffer space.
    BufferFull(Notified<'a>),
    NeedsMetadata,
}

impl Producer {
    /// Creates a producer with dedicated connections on `client`. Requests a producer ID if idempotence is enabled.
    ///
    /// # Errors
    ///
    /// Fails if the options conflict or no producer ID can be obtained.
    pub async fn new(client: Client, options: ProducerOptions) -> Result<Producer, Error> {
        options.check()?;

        let is_idempotent = options.is_idempotent();
        let transactions = match &options.transactional {
            Some(transactional) => {
                Some(TransactionManager::start(&client, transactional.clone()).await?)
            }
            None => None,
        };

        let identity = match &transactions {
            Some(transactions) => Identity::Transactional(transactions.producer_id_and_epoch()),
            None if is_idempotent => idempotent_identity(&client).await?,
            None => Identity::None,
        };

        let pool = client.new_pool();
        let seed = partitioner_seed(pool.number(), identity);

        let shared = Arc::new(Shared {
            accumulator: Mutex::new(Accumulator::new(
                Instant::now(),
                options.clone(),
                identity,
                seed,
            )),
            client,
            pool,
            options,
            transactions,
            sender_wakeup: Notify::new(),
            caller_wakeup: Notify::new(),
        });
        tokio::spawn(sender::run(Arc::clone(&shared)));

        Ok(Producer { shared })
    }

    /// Adds a record to a batch. Waits while the buffer is full, or the topic's partitions are being looked up.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped before it completes, the record is not sent.
    ///
    /// # Errors
    ///
    /// Fails if the topic or partition cannot be found, the record is too large, or the producer has stopped after a
    /// failure.
    pub async fn send(&self, topic: &str, record: &ProducerRecord<'_>) -> Result<Delivery, Error> {
        // A loop of sends must not keep the sender from running on this thread.
        tokio::task::consume_budget().await;

        let partition = match (record.partition, &self.shared.options.partitioner) {
            (None, Some(partitioner)) => {
                let partition_count = self.partition_count(topic).await?;
                partitioner.partition(topic, record, partition_count)
            }
            (partition, _) => partition,
        };

        loop {
            match self.try_append(topic, partition, record)? {
                SendAttempt::Accepted(delivery) => return Ok(delivery),
                SendAttempt::BufferFull(free_space) => {
                    // While memory is short, batches do not linger, so the sender may be able to free some now.
                    self.shared.sender_wakeup.notify_one();
                    free_space.await;
                }
                SendAttempt::NeedsMetadata => Box::pin(self.load_topic(topic, partition)).await?,
            }
        }
    }

    /// Offers a record to the accumulator once, and wakes the sender if that gives it earlier work.
    fn try_append(
        &self,
        topic: &str,
        partition: Option<i32>,
        record: &ProducerRecord<'_>,
    ) -> Result<SendAttempt<'_>, Error> {
        let shared = &*self.shared;
        let now = Instant::now();
        let new_record = record.to_new_record(now);

        let mut accumulator = shared.accumulator.lock();
        if let Some(transactions) = &shared.transactions {
            transactions.mark_transaction_started()?;
        }

        match accumulator.append(now, topic, partition, &new_record)? {
            Append::Accepted {
                delivery,
                should_wake_sender,
            } => {
                drop(accumulator);

                if should_wake_sender {
                    shared.sender_wakeup.notify_one();
                }
                Ok(SendAttempt::Accepted(delivery))
            }
            // Listen before the lock is released, so that no wakeup is lost.
            Append::BufferFull => Ok(SendAttempt::BufferFull(shared.caller_wakeup.notified())),
            Append::NeedsMetadata => Ok(SendAttempt::NeedsMetadata),
        }
    }

    async fn partition_count(&self, topic: &str) -> Result<usize, Error> {
        loop {
            let trusted_count = self
                .shared
                .accumulator
                .lock()
                .partition_count(Instant::now(), topic);

            match trusted_count {
                Some(count) => return Ok(count),
                None => Box::pin(self.load_topic(topic, None)).await?,
            }
        }
    }

    /// Requests a topic's metadata for the accumulator, and checks that the topic has `partition`.
    async fn load_topic(&self, topic: &str, partition: Option<i32>) -> Result<(), Error> {
        let client = &self.shared.client;
        let metadata = client
            .refresh_topic(topic, self.shared.options.auto_create_topics)
            .await?;

        let partition = partition.unwrap_or(0);
        let exists =
            usize::try_from(partition).is_ok_and(|index| index < metadata.partitions.len());
        if !exists {
            return Err(Error::unknown_partition(&metadata, partition));
        }

        // If another user of the client has just removed the topic from the cache, the caller comes back.
        if let Some((metadata, refresh)) = client.metadata_cache().topic(topic) {
            self.shared.accumulator.lock().add_topic(metadata, refresh);
            self.shared.sender_wakeup.notify_one();
        }

        Ok(())
    }

    /// Waits until all records sent before this call have succeeded or failed.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future affects no record, and the next flush reports its error.
    ///
    /// # Errors
    ///
    /// Returns the first error of any record since the last flush.
    pub async fn flush(&self) -> Result<(), Error> {
        self.wait_for_pending_batches().await;

        match self.shared.accumulator.lock().take_unreported_error() {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    async fn wait_for_pending_batches(&self) {
        let shared = &*self.shared;

        let flush_number = shared.accumulator.lock().begin_flush();
        shared.sender_wakeup.notify_one();

        loop {
            let progress = shared.caller_wakeup.notified();
            if shared.accumulator.lock().is_flushed(flush_number) {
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

    /// Commits the transaction. Once this returns, `read_committed` consumers see all of its records. Sends fail from
    /// this call until the transaction has ended.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the transaction may or may not be committed. Call this method again to find out.
    ///
    /// # Errors
    ///
    /// Fails if a record could not be appended or the coordinator rejects the commit. The transaction then stays open
    /// and can only be aborted.
    pub async fn commit(&self) -> Result<(), Error> {
        let transactions = self.require_transactions()?;
        transactions.begin_ending()?;

        self.flush().await?;
        if let Some(error) = self.shared.accumulator.lock().stop_error() {
            return Err(error.clone());
        }

        transactions.end(true).await?;
        self.finish_transaction(transactions);

        Ok(())
    }

    /// Aborts the transaction. Unsent records are discarded.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, call this method again.
    ///
    /// # Errors
    ///
    /// Returns PRODUCER_FENCED if another producer has taken over the transactional ID. This producer is then unusable.
    pub async fn abort(&self) -> Result<(), Error> {
        let transactions = self.require_transactions()?;
        transactions.begin_ending()?;

        self.shared
            .accumulator
            .lock()
            .stop(Error::TransactionAborted);
        self.wait_for_pending_batches().await;

        transactions.end(false).await?;

        // Before KIP-890, an abort leaves the epoch unchanged.
        let producer = transactions.producer_id_and_epoch();
        let has_sequence_gap = self.shared.accumulator.lock().has_sequence_gap(producer);
        if has_sequence_gap {
            transactions.bump_epoch().await?;
        }

        self.finish_transaction(transactions);
        Ok(())
    }

    fn finish_transaction(&self, transactions: &TransactionManager) {
        let mut accumulator = self.shared.accumulator.lock();

        if let Some(producer) = transactions.finish() {
            accumulator.reset_after_transaction(producer);
        }
    }

    fn require_transactions(&self) -> Result<&TransactionManager, Error> {
        let transactions = self.shared.transactions.as_ref();

        transactions.ok_or(Error::IllegalState("the producer has no transactional ID"))
    }

    /// Returns a snapshot of the producer's metrics.
    #[must_use]
    pub fn metrics(&self) -> ProducerMetrics {
        self.shared.accumulator.lock().metrics()
    }
}

impl Drop for Producer {
    /// Lets the background task send the pending records and exit. To learn their outcome, flush first.
    fn drop(&mut self) {
        self.shared.accumulator.lock().close();
        self.shared.sender_wakeup.notify_one();
    }
}

/// Requests a producer ID. Returns [`Identity::None`] if the cluster has none to give to this client.
async fn idempotent_identity(client: &Client) -> Result<Identity, Error> {
    let error = match sender::request_producer_id(client).await {
        Ok(producer) => return Ok(Identity::Idempotent(producer)),
        Err(error) => error,
    };

    let is_denied = error.code() == Some(ErrorCode::ClusterAuthorizationFailed);
    if !is_denied && !error.is_unsupported() {
        return Err(error);
    }

    tracing::info!(%error, "producing without idempotence");
    Ok(Identity::None)
}

/// Returns a seed that differs between producers. One from the operating system would make simulations unrepeatable.
fn partitioner_seed(pool_number: u32, identity: Identity) -> u64 {
    let producer_id = match identity.start_sequence() {
        Some(sequence) => {
            let (id, _) = sequence.producer;
            id.0
        }
        None => 0,
    };

    (u64::from(pool_number) << 32) ^ producer_id as u64
}

#[cfg(test)]
mod tests;
