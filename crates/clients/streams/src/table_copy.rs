//! A continuously updated local replica of a table topic, for lookups by key.
//!
//! It lags slightly behind the committed records. It is rebuilt on every process start, because tombstones that it
//! missed may have been compacted away.

use crate::error::Error;
use crate::home::Home;
use crate::task_id::TaskId;
use client::{Client, Consumer, ConsumerOptions, Isolation, OutOfRange, PartitionRecords, Start};
use parking_lot::Mutex;
use std::convert::Infallible;
use std::ops::{Bound, ControlFlow};
use streams_dsl::{Changes, StateStore};
use tokio::sync::watch;
use types::{Offset, SeededRng, Uuid};

/// Maximum number of changes applied at a time, during which readers block.
const TOGETHER_MAX: usize = 256;
/// Size of the header before each value: timestamp, offset and key length. The original key follows only if it differs
/// from the lookup key; otherwise its length is 0.
const HEAD_BYTES: usize = 20;

/// Converts a record key to its lookup key. Returning `None` skips the record.
type LookupKeyFn = Box<dyn Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync>;

/// A row of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copied {
    /// The partition of the source record.
    pub partition: i32,
    /// The offset of the source record.
    pub offset: i64,
    /// The source record's timestamp in milliseconds since the Unix epoch.
    pub timestamp: i64,
    /// The key as stored in the topic.
    pub key: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
}

/// A local replica of a table topic.
pub struct TableReplica {
    topic: String,
    form: LookupKeyFn,
    partitions: Vec<Mutex<Box<dyn StateStore>>>,
    is_read: watch::Sender<bool>,
}

impl TableReplica {
    /// Creates an empty replica, which [`TableReplica::follow`] fills. `name` must be unique within the process.
    ///
    /// # Errors
    ///
    /// Fails if the topic does not exist or the stores cannot be opened.
    pub async fn new(
        home: &Home,
        name: &str,
        client: &Client,
        topic: &str,
        form: impl Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync + 'static,
    ) -> Result<TableReplica, Error> {
        let described = client.refresh_topic(topic, false).await?;
        let stores = home.stores(name);
        // No existing store has this random ID, so each one opens empty.
        let run = Uuid::random(&mut SeededRng::new(crate::time::now().0.unsigned_abs()));
        let open = |partition| {
            let task = TaskId { subtopology: 0, partition };
            stores.open(task, "copy", run, Offset(i64::MAX)).map(Mutex::new)
        };
        let partitions = (0..i32::try_from(described.partitions.len()).unwrap_or(i32::MAX)).map(open);
        Ok(TableReplica {
            topic: topic.to_owned(),
            form: Box::new(form),
            partitions: partitions.collect::<Result<_, _>>()?,
            is_read: watch::Sender::new(false),
        })
    }

    /// Replicates the topic's existing and future records, forever.
    ///
    /// # Errors
    ///
    /// Fails if the topic can no longer be read.
    pub async fn follow(&self, client: &Client) -> Result<Infallible, Error> {
        let isolation = Isolation::ReadCommitted;
        let options = ConsumerOptions { isolation, out_of_range: OutOfRange::Earliest, ..ConsumerOptions::default() };
        let mut consumer = Consumer::new(client.clone(), options);
        let mut behind = Vec::new();
        for (partition, store) in (0..).zip(&self.partitions) {
            let known = store.lock().changelog().0;
            let start = if known > 0 { Start::Offset(known) } else { Start::Earliest };
            let begin = consumer.assign(&self.topic, partition, start).await?;
            let (_, end) = client.offset_range(&self.topic, partition, isolation).await?;
            if begin < end {
                behind.push((partition, end));
            }
        }
        loop {
            if behind.is_empty() {
                self.is_read.send_replace(true);
            }
            for records in consumer.poll().await? {
                self.take(&records)?;
            }
            behind.retain(|(partition, end)| consumer.position(&self.topic, *partition).is_some_and(|at| at < *end));
        }
    }

    /// Waits until the replica has all records that the topic had when replication started.
    pub async fn wait_until_read(&self) {
        let mut is_read = self.is_read.subscribe();
        // This fails only if the sender is dropped, and `self` owns it.
        let _ = is_read.wait_for(|is_read| *is_read).await;
    }

    fn take(&self, records: &PartitionRecords) -> Result<(), Error> {
        let Some(store) = usize::try_from(records.partition).ok().and_then(|at| self.partitions.get(at)) else {
            return Ok(());
        };
        let mut changes = Changes::default();
        records.for_each(&mut |record| {
            if let Some((own, key)) = record.key.and_then(|own| Some((own, (self.form)(own)?))) {
                let own = if own == key { &[] } else { own };
                let row = |value: &[u8]| {
                    let mut row = Vec::with_capacity(HEAD_BYTES + own.len() + value.len());
                    row.extend_from_slice(&record.timestamp.0.to_be_bytes());
                    row.extend_from_slice(&record.offset.0.to_be_bytes());
                    row.extend_from_slice(&(own.len() as u32).to_be_bytes());
                    row.extend_from_slice(own);
                    row.extend_from_slice(value);
                    row
                };
                changes.rows.insert(&key, record.value.map(row).as_deref());
            }
            if changes.rows.len() >= TOGETHER_MAX {
                store.lock().apply(std::mem::take(&mut changes), Offset(record.offset.0 + 1));
            }
            ControlFlow::Continue(())
        })?;
        store.lock().apply(changes, Offset(records.next_offset()));
        Ok(())
    }

    /// Returns the rows for `key`. If stored keys have a suffix of `more` bytes, such as a window, returns the rows for
    /// all suffixes.
    #[must_use]
    pub fn rows(&self, key: &[u8], more: usize) -> Vec<Copied> {
        let mut found = Vec::new();
        for (partition, store) in (0..).zip(&self.partitions) {
            let store = store.lock();
            if more == 0 {
                found.extend(store.get(key).and_then(|row| copied(partition, key, &row)));
                continue;
            }
            let rows = store.scan(Bound::Included(key)).take_while(|(found, _)| found.starts_with(key));
            let rows = rows.filter(|(found, _)| found.len() == key.len() + more);
            found.extend(rows.filter_map(|(key, row)| copied(partition, &key, &row)));
        }
        found
    }
}

fn copied(partition: i32, key: &[u8], row: &[u8]) -> Option<Copied> {
    let (head, rest) = row.split_at_checked(HEAD_BYTES)?;
    let number = |bytes: &[u8]| Some(i64::from_be_bytes(bytes.try_into().ok()?));
    let (timestamp, offset) = (number(&head[..8])?, number(&head[8..16])?);
    let length = u32::from_be_bytes(head[16..].try_into().ok()?);
    let (own, value) = rest.split_at_checked(usize::try_from(length).ok()?)?;
    let key = if own.is_empty() { key } else { own };
    Some(Copied { partition, offset, timestamp, key: key.to_vec(), value: value.to_vec() })
}
