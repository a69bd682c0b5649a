//! Store queries between application instances. Queries and responses go through a topic that all instances read.
//! Instances therefore need no open port, and the cluster's authentication and ACLs control access.
//!
//! A query is a record without a value. The instance whose task owns the queried key responds by producing a record
//! with the same record key and the row as its value. While a task is being reassigned, no instance responds, so
//! [`crate::Handle::query`] retries.

use crate::error::Error;
use crate::topics;
use crate::worker::handle::read_committed_row;
use crate::worker::query_channel::{MAX_PENDING_QUERIES, RemoteQueryChannel};
use crate::worker::query_channel::{RawQueryResult, RemoteQuery};
use crate::worker::shared_state::SharedAppState;
use client::{
    Client, Consumer, ConsumerOptions, OffsetResetPolicy, Producer, ProducerOptions,
    ProducerRecord, Start,
};
use record::RecordView;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use types::ErrorCode;

/// Suffix of the query topic's name, which starts with the application ID.
pub(crate) const QUERY_TOPIC_SUFFIX: &str = client::STORE_QUERIES_SUFFIX;
/// Configs of the query topic, whose records are needed only briefly.
const TOPIC_CONFIGS: [(&str, &str); 3] = [
    ("retention.ms", "60000"),
    ("segment.ms", "60000"),
    ("message.timestamp.type", "LogAppendTime"),
];
/// Backoff after an error on the query topic.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// The length of the query ID at the start of each record key. The ID consists of the querying process's ID, the offset
/// at which that process started reading the query topic, and a sequence number.
const ID_BYTES: usize = 16 + 8 + 8;

/// Returns the name of an application's query topic.
pub(crate) fn query_topic_name(application: &str) -> String {
    format!("{application}{QUERY_TOPIC_SUFFIX}")
}

/// Sends this process's queries and responds to those of other instances. Errors do not stop the application.
pub(crate) async fn serve_remote_queries(
    shared: &SharedAppState,
    channel: &RemoteQueryChannel,
    client: Client,
) -> Infallible {
    let mut unsent = channel.receiver.lock().await;
    loop {
        let Err(error) = serve_until_error(shared, &mut unsent, &client).await;
        tracing::warn!(%error, "store queries across instances are temporarily unavailable");
        tokio::time::sleep(RETRY_BACKOFF).await;
    }
}

/// Writes the `unsent` queries to the query topic, and handles the queries and responses that it reads there.
async fn serve_until_error(
    shared: &SharedAppState,
    unsent: &mut mpsc::Receiver<RemoteQuery>,
    client: &Client,
) -> Result<Infallible, Error> {
    let topic = query_topic_name(&shared.application);
    topics::ensure_single_partition_topic(
        client,
        &topic,
        &TOPIC_CONFIGS,
        &shared.options,
        shared.source_factor,
    )
    .await?;

    let producer_options = ProducerOptions {
        linger: Duration::ZERO,
        ..Default::default()
    };
    let producer = Producer::new(client.clone(), producer_options).await?;
    let options = ConsumerOptions {
        offset_reset: OffsetResetPolicy::Latest,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(client.clone(), options);
    let start_offset = consumer.assign(&topic, 0, Start::Latest).await?;

    let mut exchange = QueryExchange::new(shared, start_offset);

    loop {
        tokio::select! {
            biased;
            Some(query) = unsent.recv() => exchange.start_query(query),
            polled = consumer.poll() => for records in polled? {
                records.for_each(&mut |record| {
                    exchange.on_record(shared, record);
                    ControlFlow::Continue(())
                })?;
            },
        }

        for (id, value) in std::mem::take(&mut exchange.to_send) {
            send_record(&producer, &topic, &id, value.as_deref()).await?;
        }
    }
}

/// This process's side of the query topic.
struct QueryExchange {
    /// The start of this process's query IDs. See [`ID_BYTES`].
    id_prefix: Vec<u8>,
    sequence: u64,
    /// The queries that wait for a response, by record key.
    waiting: BTreeMap<Vec<u8>, oneshot::Sender<RawQueryResult>>,
    /// The keys and values of the records to produce.
    to_send: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl QueryExchange {
    /// Creates the exchange of a consumer that reads the query topic from `start_offset`.
    fn new(shared: &SharedAppState, start_offset: i64) -> QueryExchange {
        // The sequence number restarts at 0 with each exchange. The start offset keeps a late response to an earlier
        // query from matching a new one.
        let id_prefix = [
            &shared.state_dir.process_id().to_bytes()[..],
            &start_offset.to_be_bytes(),
        ]
        .concat();

        QueryExchange {
            id_prefix,
            sequence: 0,
            waiting: BTreeMap::new(),
            to_send: Vec::new(),
        }
    }

    /// Queues a query for sending, or drops it if too many are waiting for a response.
    fn start_query(&mut self, query: RemoteQuery) {
        self.sequence += 1;
        let id = [
            &self.id_prefix[..],
            &self.sequence.to_be_bytes(),
            query.store.as_bytes(),
            &[0],
            &query.key,
        ]
        .concat();

        if self.waiting.len() == MAX_PENDING_QUERIES {
            self.waiting
                .retain(|_, response_tx| !response_tx.is_closed());
        }
        if self.waiting.len() < MAX_PENDING_QUERIES {
            self.waiting.insert(id.clone(), query.response_tx);
            self.to_send.push((id, None));
        }
    }

    /// Responds to a query, or passes a response to the caller that waits for it.
    fn on_record(&mut self, shared: &SharedAppState, record: &RecordView<'_>) {
        let Some(id) = record.key else {
            return;
        };

        match record.value {
            None => {
                if let Some(row) = respond_to_query(shared, id) {
                    self.to_send.push((id.to_vec(), Some(row)));
                }
            }
            Some(row) => {
                if let Some(response_tx) = self.waiting.remove(id) {
                    // An empty value means that the key was not found.
                    let row = if row.is_empty() {
                        None
                    } else {
                        Some(row.to_vec())
                    };
                    // Ignore send errors, because the caller may have timed out and stopped waiting.
                    let _ = response_tx.send(row);
                }
            }
        }
    }
}

/// Produces a query or a response. One that is too large is only logged.
async fn send_record(
    producer: &Producer,
    topic: &str,
    id: &[u8],
    value: Option<&[u8]>,
) -> Result<(), Error> {
    let record = ProducerRecord {
        key: Some(id),
        value,
        // The broker sets the time, and reading the clock would make simulations nondeterministic.
        timestamp_ms: Some(0),
        ..ProducerRecord::default()
    };

    match producer.send(topic, &record).await {
        Ok(_) => Ok(()),
        Err(error) if error.code() == Some(ErrorCode::MessageTooLarge) => {
            tracing::warn!(%error, "a key or row is too large to send to another instance");
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}

/// Looks up the key that a query from another instance asks for. Returns the stored value, or an empty vector if the
/// key is absent. Returns `None` if this instance does not own the key and should not respond.
fn respond_to_query(shared: &SharedAppState, id: &[u8]) -> Option<Vec<u8>> {
    let store_and_key = id.get(ID_BYTES..)?;
    let separator = store_and_key.iter().position(|byte| *byte == 0)?;
    let store = str::from_utf8(&store_and_key[..separator]).ok()?;
    let key = &store_and_key[separator + 1..];

    let row = read_committed_row(shared, store, key).ok()?;
    Some(row.unwrap_or_default())
}
