//! A local copy of a topic that holds a table. The copy is updated continuously and supports lookups by key.
//!
//! The copy lags slightly behind the topic's committed records. It is rebuilt from scratch whenever the process starts.
//! Resuming could miss deletions, because compaction may already have removed tombstones that were written while the
//! process was down.

use crate::error::Error;
use crate::shared_state_dir::SharedStateDir;
use crate::task_id::TaskId;
use client::{Client, Consumer, ConsumerOptions, Isolation, PartitionRecords, Start};
use parking_lot::Mutex;
use record::RecordView;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::{Bound, ControlFlow};
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;
use streams_dsl::{StateStore, StoreChanges};
use tokio::sync::watch;
use types::{ErrorCode, Offset, SeededRng, Uuid};

/// The maximum number of changes applied at a time. It is limited because readers are blocked while changes are
/// applied.
const MAX_APPLY_BATCH: usize = 256;
/// The size of the header stored before each value, which holds the timestamp, the offset, the key length and whether
/// the record has headers. The record's original key follows the header only if it differs from the lookup key.
/// Otherwise the key length is 0.
const HEADER_BYTES: usize = 21;
/// The size of a stored deletion, which consists of only a timestamp.
const DELETION_BYTES: usize = 8;
/// How often a replica compares itself with its topic's metadata and log start offsets.
const TOPIC_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The ListOffsets timestamp for the start of a log.
const EARLIEST_TIMESTAMP: i64 = -2;

/// Converts a record key to its lookup key. Returning `None` skips the record.
type LookupKeyFn = Box<dyn Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync>;

/// A row of the table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableRow {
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
    /// Whether the source record has headers. The replica does not store them.
    pub has_headers: bool,
}

/// A local replica of a table topic.
pub struct TableReplica {
    topic: String,
    topic_id: Uuid,
    lookup_key: LookupKeyFn,
    partitions: Vec<Mutex<Box<dyn StateStore>>>,
    /// The last known log start offset of each partition. The topic no longer has the rows below it.
    log_start_offsets: Vec<AtomicI64>,
    is_read: watch::Sender<bool>,
}

impl TableReplica {
    /// Creates an empty replica, which [`TableReplica::replicate`] fills. `name` must be unique within the process.
    ///
    /// # Errors
    ///
    /// Fails if the topic does not exist or the stores cannot be opened.
    pub async fn new(
        shared_dir: &SharedStateDir,
        name: &str,
        client: &Client,
        topic: &str,
        form: impl Fn(&[u8]) -> Option<Vec<u8>> + Send + Sync + 'static,
    ) -> Result<TableReplica, Error> {
        let described = client.refresh_topic(topic, false).await?;
        let stores = shared_dir.stores_for_application(name);

        // Pass a random ID instead of the real topic ID when opening the stores. A store discards its contents when the
        // topic ID changes, so this clears any data from earlier runs.
        let run_id = Uuid::random(&mut SeededRng::new(crate::time::now().0.unsigned_abs()));
        let partition_count = i32::try_from(described.partitions.len()).unwrap_or(i32::MAX);
        let mut partitions = Vec::new();
        let mut log_start_offsets = Vec::new();
        for partition in 0..partition_count {
            let task = TaskId {
                subtopology: 0,
                partition,
            };
            let store = stores.open(task, "copy", run_id, Offset(i64::MAX))?;
            partitions.push(Mutex::new(store));
            log_start_offsets.push(AtomicI64::new(0));
        }

        Ok(TableReplica {
            topic: topic.to_owned(),
            topic_id: described.id,
            log_start_offsets,
            lookup_key: Box::new(form),
            partitions,
            is_read: watch::Sender::new(false),
        })
    }

    /// Replicates the topic's existing and future records, forever.
    ///
    /// # Errors
    ///
    /// Fails if the topic can no longer be read. After [`Error::SourceRecreated`], [`Error::SourceTruncated`] or
    /// [`Error::RecordsLost`], the replica must be replaced. After any other error, you can call this function again.
    pub async fn replicate(&self, client: &Client) -> Result<Infallible, Error> {
        if client.refresh_topic(&self.topic, false).await?.id != self.topic_id {
            return Err(Error::source_recreated(&self.topic));
        }

        let isolation = Isolation::ReadCommitted;
        let options = ConsumerOptions {
            isolation,
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(client.clone(), options);

        let mut behind = self
            .assign_partitions(client, &mut consumer, isolation)
            .await?;

        loop {
            if behind.is_empty() {
                self.is_read.send_replace(true);
            }

            for records in consumer.poll().await.map_err(Error::from_poll)? {
                self.apply_records(&records)?;
            }

            behind.retain(|(partition, end)| {
                consumer
                    .position(&self.topic, *partition)
                    .is_some_and(|position| position < *end)
            });
        }
    }

    /// Makes `consumer` read each partition from where its store ends. Returns the partitions that have records left to
    /// read, each with its end offset.
    async fn assign_partitions(
        &self,
        client: &Client,
        consumer: &mut Consumer,
        isolation: Isolation,
    ) -> Result<Vec<(i32, i64)>, Error> {
        let mut behind = Vec::new();
        for (partition, store) in (0..).zip(&self.partitions) {
            let resume_offset = store.lock().changelog().0;
            let start = if resume_offset > 0 {
                Start::Offset(resume_offset)
            } else {
                Start::Earliest
            };
            let start_offset = consumer.assign(&self.topic, partition, start).await?;

            let (_, end) = client
                .offset_range(&self.topic, partition, isolation)
                .await?;
            if start_offset < end {
                behind.push((partition, end));
            }
        }

        Ok(behind)
    }

    /// Waits until the replica has all records that the topic had when replication started.
    pub async fn wait_until_caught_up(&self) {
        let mut is_read = self.is_read.subscribe();
        // Ignore the result. `wait_for` fails only if the watch channel's sender is dropped, which cannot happen
        // because `self` owns it.
        let _ = is_read.wait_for(|is_read| *is_read).await;
    }

    /// Waits until the topic has been deleted, or has partitions that this replica does not read. The replica must then
    /// be replaced. Until then, hides the rows that retention or DeleteRecords removes from the topic.
    pub async fn wait_until_outdated(&self, client: &Client) {
        loop {
            tokio::time::sleep(TOPIC_CHECK_INTERVAL).await;

            let checked = match client.refresh_topic(&self.topic, false).await {
                Ok(topic) if topic.id != self.topic_id => return,
                Ok(topic) if topic.partitions.len() > self.partitions.len() => return,
                Ok(_) => self.update_log_start_offsets(client).await,
                Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => return,
                Err(error) => Err(error),
            };

            if let Err(error) = checked {
                tracing::debug!(topic = %self.topic, %error, "failed to check the topic of a table replica");
            }
        }
    }

    async fn update_log_start_offsets(&self, client: &Client) -> Result<(), client::Error> {
        let partitions: Vec<(&str, i32)> = (0..)
            .take(self.partitions.len())
            .map(|partition| (self.topic.as_str(), partition))
            .collect();
        let offsets = client
            .list_offsets(&partitions, EARLIEST_TIMESTAMP, Isolation::ReadUncommitted)
            .await?;

        for (partition, known) in partitions.iter().zip(&self.log_start_offsets) {
            known.store(offsets[partition], Ordering::Relaxed);
        }
        Ok(())
    }

    /// Returns whether the topic has deleted the record of a stored row.
    fn is_below_log_start(&self, row: &StoredRow) -> bool {
        let log_start_offset = &self.log_start_offsets[row.partition.unsigned_abs() as usize];

        decode_offset(&row.bytes)
            .is_some_and(|offset| offset < log_start_offset.load(Ordering::Relaxed))
    }

    /// Returns whether a deletion of `key` in `partition` must be stored, because it may hide a row in another one.
    fn must_store_deletion(&self, partition: i32, key: &[u8]) -> bool {
        let is_loading = !*self.is_read.borrow();
        let mut others = (0..)
            .zip(&self.partitions)
            .filter(|(other, _)| *other != partition);
        others.any(|(_, store)| is_loading || store.lock().get(key).is_some())
    }

    fn apply_records(&self, records: &PartitionRecords) -> Result<(), Error> {
        let Ok(partition) = usize::try_from(records.partition) else {
            return Ok(());
        };
        let Some(store) = self.partitions.get(partition) else {
            return Ok(());
        };

        let mut changes = StoreChanges::default();
        records.for_each(&mut |record| {
            self.add_change(&mut changes, records.partition, record);
            if changes.rows.len() >= MAX_APPLY_BATCH {
                let batch = std::mem::take(&mut changes);
                store.lock().apply(batch, Offset(record.offset.0 + 1));
            }
            ControlFlow::Continue(())
        })?;

        store.lock().apply(changes, Offset(records.next_offset()));
        Ok(())
    }

    /// Adds a record's row or deletion to `changes`, unless it has no lookup key.
    fn add_change(&self, changes: &mut StoreChanges, partition: i32, record: &RecordView<'_>) {
        let Some(record_key) = record.key else {
            return;
        };
        let Some(key) = (self.lookup_key)(record_key) else {
            return;
        };

        let stored = match record.value {
            Some(value) if record_key == key => Some(encode_row(record, &[], value)),
            Some(value) => Some(encode_row(record, record_key, value)),
            None if self.must_store_deletion(partition, &key) => {
                Some(record.timestamp.0.to_be_bytes().to_vec())
            }
            None => None,
        };
        changes.rows.insert(&key, stored.as_deref());
    }

    /// Returns the rows for `key`. If `more` is 0, the stored key must equal `key`. Otherwise this returns every row
    /// whose stored key is `key` followed by exactly `more` bytes, such as a window's timestamps.
    ///
    /// If a key has records in several partitions, such as after partitions were added, the newest one applies.
    #[must_use]
    pub fn rows(&self, key: &[u8], more: usize) -> Vec<TableRow> {
        let mut rows = Vec::new();
        for (partition, store) in (0..).zip(&self.partitions) {
            rows.extend(stored_rows(&**store.lock(), partition, key, more));
        }

        rows.retain(|row| !self.is_below_log_start(row));
        newest_rows(rows)
    }
}

/// Returns the rows and deletions of one partition whose key is `key` followed by exactly `suffix_bytes` bytes.
fn stored_rows(
    store: &dyn StateStore,
    partition: i32,
    key: &[u8],
    suffix_bytes: usize,
) -> Vec<StoredRow> {
    if suffix_bytes == 0 {
        return Vec::from_iter(store.get(key).map(|bytes| StoredRow {
            partition,
            key: key.to_vec(),
            bytes: bytes.into_owned(),
        }));
    }

    let mut rows = Vec::new();
    for (stored_key, bytes) in store.scan(Bound::Included(key)) {
        if !stored_key.starts_with(key) {
            break;
        }
        if stored_key.len() == key.len() + suffix_bytes {
            rows.push(StoredRow {
                partition,
                key: stored_key.into_owned(),
                bytes: bytes.into_owned(),
            });
        }
    }
    rows
}

/// A row or a deletion, as a partition's store holds it.
struct StoredRow {
    partition: i32,
    /// The lookup key.
    key: Vec<u8>,
    bytes: Vec<u8>,
}

/// Returns the row with the highest timestamp for each key, or the one in the highest partition if there is a tie.
fn newest_rows(mut rows: Vec<StoredRow>) -> Vec<TableRow> {
    rows.sort_by_key(|row| {
        let timestamp = row.bytes.first_chunk().copied().map(i64::from_be_bytes);
        (timestamp, row.partition)
    });

    let mut newest = BTreeMap::new();
    for row in &rows {
        newest.insert(&row.key, row);
    }

    newest
        .into_values()
        .filter(|row| row.bytes.len() != DELETION_BYTES)
        .filter_map(|row| decode_row(row.partition, &row.key, &row.bytes))
        .collect()
}

/// Encodes a row in the format that [`HEADER_BYTES`] describes.
fn encode_row(record: &RecordView<'_>, record_key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut row = Vec::with_capacity(HEADER_BYTES + record_key.len() + value.len());
    row.extend_from_slice(&record.timestamp.0.to_be_bytes());
    row.extend_from_slice(&record.offset.0.to_be_bytes());
    row.extend_from_slice(&(record_key.len() as u32).to_be_bytes());
    row.push(u8::from(record.headers().next().is_some()));
    row.extend_from_slice(record_key);
    row.extend_from_slice(value);
    row
}

/// Returns the offset of a stored row, or `None` for a deletion.
fn decode_offset(row: &[u8]) -> Option<i64> {
    Some(i64::from_be_bytes(*row.get(8..)?.first_chunk()?))
}

/// Decodes a row that [`encode_row`] wrote under the lookup key `key`.
fn decode_row(partition: i32, key: &[u8], row: &[u8]) -> Option<TableRow> {
    let (timestamp, rest) = row.split_first_chunk()?;
    let (offset, rest) = rest.split_first_chunk()?;
    let (key_length, rest) = rest.split_first_chunk()?;
    let (headers_flag, rest) = rest.split_first()?;

    let key_length = usize::try_from(u32::from_be_bytes(*key_length)).ok()?;
    let (record_key, value) = rest.split_at_checked(key_length)?;
    let key = if record_key.is_empty() {
        key
    } else {
        record_key
    };
    Some(TableRow {
        partition,
        offset: i64::from_be_bytes(*offset),
        timestamp: i64::from_be_bytes(*timestamp),
        key: key.to_vec(),
        value: value.to_vec(),
        has_headers: *headers_flag != 0,
    })
}

#[cfg(test)]
mod tests {
    use super::{HEADER_BYTES, StoredRow, newest_rows};

    #[test]
    fn newest_record_of_a_key_applies_across_partitions() {
        let deletion = |timestamp: i64| timestamp.to_be_bytes().to_vec();
        let row = |timestamp: i64| [deletion(timestamp), vec![0; HEADER_BYTES - 8]].concat();
        let stored = |partition, key: &[u8], bytes| StoredRow {
            partition,
            key: key.to_vec(),
            bytes,
        };
        let found = vec![
            stored(0, b"moved", row(9)),
            stored(0, b"deleted", row(1)),
            stored(3, b"moved", row(2)),
            stored(3, b"deleted", deletion(5)),
        ];
        let rows: Vec<(Vec<u8>, i32)> = newest_rows(found)
            .into_iter()
            .map(|row| (row.key, row.partition))
            .collect();
        assert_eq!(rows, [(b"moved".to_vec(), 0)]);
    }
}
