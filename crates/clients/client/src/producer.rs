//! Sending records: gathered into batches by partition, sent to leaders with several requests in flight, retried in
//! order.
//!
//! Invariants: batches of a partition are appended in the order of their records, also when some are sent again; memory
//! is bounded; with an idempotent producer nothing is appended twice. After an error that makes an order unprovable (a
//! batch that can be neither appended nor left out) the producer is broken and says so on every call: starting again is
//! the user's choice. If a leader has lost confirmed records in an unclean election, a producer without transactions
//! logs a warning and goes on.

mod accumulator;
mod partitioner;
mod sender;
mod transaction;

use crate::admin::{CommittedOffset, Place};
use crate::client::Client;
use crate::consumer::GroupMetadata;
use crate::error::Error;
use accumulator::{Accumulator, Outcome};
use parking_lot::Mutex;
pub use partitioner::partition_for_key;
use protocol::ApiKey;
use protocol::messages::init_producer_id_request::InitProducerIdRequest;
use record::{Compression, Header, NewRecord};
use sender::Sender;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;
use tokio::time::{Duration, Instant};
pub use transaction::Transactional;
use transaction::Transactions;
use types::{ErrorCode, ProducerEpoch, ProducerId, Timestamp};

/// The replicas that must have a record before it counts as sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// None: nothing is known of its fate.
    None,
    /// The leader.
    Leader,
    /// All replicas in sync.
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

/// How a producer behaves.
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
    /// `enable.idempotence`; off by itself without acks=all and where the broker does not offer it.
    pub idempotent: bool,
    /// `buffer.memory`: beyond it sending waits.
    pub buffer_bytes: usize,
    /// `max.in.flight.requests.per.connection`, at most 5 (KIP-98). Without idempotence one batch of a partition is in
    /// flight at a time, so that order holds.
    pub in_flight_max: usize,
    /// `max.request.size`.
    pub request_bytes_max: usize,
    /// `delivery.timeout.ms`.
    pub delivery_timeout: Duration,
    /// Makes every record a part of a transaction.
    pub transactional: Option<Transactional>,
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
            in_flight_max: 5,
            request_bytes_max: 1024 * 1024,
            delivery_timeout: Duration::from_secs(120),
            transactional: None,
        }
    }
}

/// A record to be sent.
#[derive(Clone, Copy, Debug, Default)]
pub struct ToSend<'a> {
    /// The partition; `None` lets the key decide, or spreads records without one.
    pub partition: Option<i32>,
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// Its value.
    pub value: Option<&'a [u8]>,
    /// Its headers.
    pub headers: &'a [Header<'a>],
    /// Its create time in milliseconds since 1970.
    pub timestamp_ms: i64,
}

impl<'a> ToSend<'a> {
    fn record(&self) -> NewRecord<'a> {
        NewRecord { timestamp: Timestamp(self.timestamp_ms), key: self.key, value: self.value, headers: self.headers }
    }
}

/// Where a record was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordMetadata {
    /// The partition.
    pub partition: i32,
    /// Its offset; -1 with acks=0, or when the broker had appended it before.
    pub offset: i64,
}

/// The fate of a record that was taken. Dropping it loses nothing: [`Producer::flush`] reports the first error too.
#[derive(Clone)]
pub struct Delivery {
    outcome: Arc<Outcome>,
    partition: i32,
    index: i64,
}

impl Delivery {
    /// Waits until the record is appended.
    ///
    /// # Errors
    /// When it could not be, or may not have been.
    pub async fn wait(self) -> Result<RecordMetadata, Error> {
        let base = self.outcome.wait().await?;
        Ok(self.place(base))
    }

    /// The same when it is known already, and since when.
    ///
    /// # Errors
    /// As [`Delivery::wait`].
    #[must_use]
    pub fn known(&self) -> Option<(Result<RecordMetadata, Error>, Instant)> {
        let (base, since) = self.outcome.get()?;
        Some((base.map(|base| self.place(base)), since))
    }

    /// Whether both records are in one batch, and so have one fate.
    #[must_use]
    pub fn is_with(&self, other: &Delivery) -> bool {
        Arc::ptr_eq(&self.outcome, &other.outcome)
    }

    fn place(&self, base: i64) -> RecordMetadata {
        RecordMetadata { partition: self.partition, offset: if base < 0 { -1 } else { base + self.index } }
    }
}

/// State that the producer's handle and its sender share.
struct Shared {
    accumulator: Mutex<Accumulator>,
    /// For the sender: a batch is ready, or the producer is closing.
    work: Notify,
    /// For users: room, or an end of everything that was outstanding.
    progress: Notify,
    transactions: Option<Arc<Transactions>>,
}

/// Sends records. Must live inside a tokio runtime.
pub struct Producer {
    client: Client,
    shared: Arc<Shared>,
}

impl Producer {
    /// Over this client, with connections of its own. Asks for a producer id when it is to be idempotent.
    ///
    /// # Errors
    /// When the options contradict each other or no producer id can be had.
    pub async fn new(client: Client, mut options: ProducerOptions) -> Result<Producer, Error> {
        if !(1..=5).contains(&options.in_flight_max) {
            return Err(Error::Invalid(format!(
                "max in-flight requests must be between 1 and 5, got {}",
                options.in_flight_max
            )));
        }
        options.idempotent &= options.acks == Acks::All;
        let transactions = match &options.transactional {
            Some(_) if !options.idempotent => {
                let why = "transactions require acks=all and an idempotent producer";
                return Err(Error::Invalid(why.to_owned()));
            }
            Some(transactional) => Some(Arc::new(Transactions::start(&client, transactional.clone()).await?)),
            None => None,
        };
        let id = match &transactions {
            Some(transactions) => Some(transactions.producer()),
            None if options.idempotent => init_producer_id(&client).await?,
            None => None,
        };
        options.idempotent = id.is_some();
        let (producer_id, producer_epoch) = id.unwrap_or((ProducerId::NONE, ProducerEpoch::NONE));
        let shared = Arc::new(Shared {
            accumulator: Mutex::new(Accumulator::new(options.clone(), producer_id, producer_epoch)),
            work: Notify::new(),
            progress: Notify::new(),
            transactions,
        });
        let sender = Sender::new(client.clone(), Arc::clone(&shared), options);
        tokio::spawn(sender.run());
        Ok(Producer { client, shared })
    }

    /// Takes a record into a batch, waiting while the buffer is full.
    ///
    /// # Errors
    /// When the topic cannot be found, the record is too large, or the producer is broken.
    pub async fn send(&self, topic: &str, record: &ToSend<'_>) -> Result<Delivery, Error> {
        if let Some(transactions) = &self.shared.transactions {
            transactions.join()?;
        }
        loop {
            let progress = self.shared.progress.notified();
            let mut unknown = false;
            {
                let mut accumulator = self.shared.accumulator.lock();
                match accumulator.append(topic, record.partition, &record.record())? {
                    accumulator::Appended::Taken { delivery, wake } => {
                        drop(accumulator);
                        if wake {
                            self.shared.work.notify_one();
                        }
                        return Ok(delivery);
                    }
                    accumulator::Appended::Full => {}
                    accumulator::Appended::Unknown => unknown = true,
                }
            }
            if unknown {
                let described = self.client.refresh_topic(topic, true).await?;
                let count = described.partitions.len();
                let is_there = |partition| usize::try_from(partition).is_ok_and(|index| index < count);
                if let Some(partition) = record.partition.filter(|partition| !is_there(*partition)) {
                    let why = format!("topic {topic} has {count} partitions, no partition {partition}");
                    return Err(Error::Invalid(why));
                }
                self.shared.accumulator.lock().set_partitions(topic, count)?;
            } else {
                self.shared.work.notify_one();
                // Registered before the lock was taken, so progress in between is not missed.
                progress.await;
            }
        }
    }

    /// Waits until everything taken so far is appended.
    ///
    /// # Errors
    /// The first error since the last flush.
    pub async fn flush(&self) -> Result<(), Error> {
        self.settle().await;
        self.shared.accumulator.lock().take_error().map_or(Ok(()), Err)
    }

    /// Waits until the fate of everything taken so far is known.
    async fn settle(&self) {
        self.shared.accumulator.lock().flush();
        self.shared.work.notify_one();
        loop {
            let progress = self.shared.progress.notified();
            tokio::pin!(progress);
            progress.as_mut().enable();
            if self.shared.accumulator.lock().outstanding() == 0 {
                return;
            }
            progress.await;
        }
    }

    /// Begins a transaction, to which all belongs that is sent until it ends.
    ///
    /// # Errors
    /// When the producer is not transactional, or has one open.
    pub fn begin(&self) -> Result<(), Error> {
        self.transactions()?.begin()
    }

    /// Makes the offsets of a group a part of the transaction: its members go on after what the transaction has dealt
    /// with, or read it again when it is aborted.
    ///
    /// # Errors
    /// When the group's coordinator refuses, as it does to a member that the group has given up (KIP-447).
    pub async fn commit_offsets(
        &self,
        member: &GroupMetadata,
        offsets: &BTreeMap<Place, CommittedOffset>,
    ) -> Result<(), Error> {
        self.transactions()?.commit_offsets(member, offsets).await
    }

    /// Commits the transaction: once this returns, readers of committed records see all of it.
    ///
    /// # Errors
    /// When a record of it could not be appended, or the coordinator refuses. Then the transaction is still open, and
    /// can only be aborted.
    pub async fn commit(&self) -> Result<(), Error> {
        let transactions = self.transactions()?;
        self.flush().await?;
        if let Some(error) = self.shared.accumulator.lock().broken() {
            return Err(error.clone());
        }
        transactions.end(true).await?;
        self.shared.accumulator.lock().go_on_as(transactions.producer());
        Ok(())
    }

    /// Aborts the transaction. Records that have not been sent yet never are.
    ///
    /// # Errors
    /// PRODUCER_FENCED when another producer has the transactional id by now; this one is of no use any more then.
    pub async fn abort(&self) -> Result<(), Error> {
        let transactions = self.transactions()?;
        let why = Error::Invalid("the transaction was aborted".to_owned());
        let is_whole = self.shared.accumulator.lock().discard(&why);
        self.settle().await;
        transactions.end(false).await?;
        if !is_whole && transactions.keeps_epoch() {
            // The broker misses sequence numbers of this epoch, and would refuse what follows.
            transactions.renew().await?;
        }
        self.shared.accumulator.lock().go_on_as(transactions.producer());
        Ok(())
    }

    fn transactions(&self) -> Result<&Transactions, Error> {
        let transactions = self.shared.transactions.as_deref();
        transactions.ok_or_else(|| Error::Invalid("the producer has no transactional id".to_owned()))
    }

    /// Records appended so far.
    #[must_use]
    pub fn acknowledged(&self) -> u64 {
        self.shared.accumulator.lock().acknowledged()
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        // The sender sends the records that are still outstanding, and ends after that; a caller who must know waits
        // with `flush`.
        self.shared.accumulator.lock().close();
        self.shared.work.notify_one();
    }
}

/// A producer id, or `None` where the broker has no such thing or does not allow it.
async fn init_producer_id(client: &Client) -> Result<Option<(ProducerId, ProducerEpoch)>, Error> {
    let request =
        InitProducerIdRequest { transactional_id: None, transaction_timeout_ms: i32::MAX, ..Default::default() };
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
        Error::check("cannot get a producer id", response.error_code, None)?;
        Ok(Some((ProducerId(response.producer_id), ProducerEpoch(response.producer_epoch))))
    };
    client.with_retries("cannot get a producer id", attempt).await
}

#[cfg(test)]
mod tests;
