//! The `_schemas` topic: created if it is missing, and consumed for as long as the registry runs.

pub(crate) mod writer;

use crate::response_cache::ResponseCache;

use client::{Client, Error, Isolation, PartitionRecords, ReplayState, StateTopic, read_state};
use fair_share::Turns;
use parking_lot::Mutex;
use schema_formats::registry::{IdRange, RegistryChange, RegistryError, RegistryState};
use serde_json::Value as Json;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use types::ErrorCode;

/// The name of the schemas topic. It is the same as in Confluent Schema Registry, so that either registry can take over
/// the other's data.
pub const SCHEMAS_TOPIC: &str = "_schemas";
/// Maximum number of changes of one user that are queued or being written. The user's other changes wait.
const MAX_QUEUED_CHANGES_PER_USER: usize = 4;
/// How long a request waits for a schema that a mirror is expected to import.
const MIRRORED_SCHEMA_TIMEOUT: Duration = Duration::from_secs(2);
/// The ListOffsets timestamp for the end of a partition.
const LATEST_TIMESTAMP: i64 = -1;
/// Deadline for responding to a request, regardless of the cluster's state.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

/// Reads a cluster's schemas once. Returns an empty state if the topic does not exist.
///
/// # Errors
/// Returns an error if the topic cannot be read.
pub async fn load_schemas(client: &Client) -> Result<RegistryState, Error> {
    let mut state = RegistryState::default();
    read_state(client, SCHEMAS_TOPIC, &mut |records| {
        apply_committed_records(records, &mut state).map(drop)
    })
    .await?;
    Ok(state)
}

/// A copy of a cluster's schemas that is reloaded on request. Unlike a registry, it never creates the topic.
#[derive(Clone, Debug, Default)]
pub struct SchemaSnapshot {
    /// The schemas.
    pub state: RegistryState,
    /// Whether another registry implementation wrote the newest record. Thalweg writes only in transactions, and
    /// Confluent Schema Registry does not use them.
    pub has_foreign_writer: bool,
    /// The last stable offset when the topic was read.
    end_offset: i64,
}

impl SchemaSnapshot {
    /// Reads the `_schemas` topic again if it has changed, and returns whether it has. A missing topic is empty.
    ///
    /// # Errors
    /// Returns an error if the topic cannot be read. The snapshot is then unchanged.
    pub async fn refresh(&mut self, client: &Client) -> Result<bool, Error> {
        let end_offset = Self::committed_end_offset(client).await?;
        if end_offset == self.end_offset {
            return Ok(false);
        }

        let mut next = SchemaSnapshot {
            end_offset,
            ..SchemaSnapshot::default()
        };
        read_state(client, SCHEMAS_TOPIC, &mut |records| {
            apply_committed_records(records, &mut next.state)?;

            // Thalweg writes in transactions, except for the ID range that a mirror's cutover sets. Confluent
            // Schema Registry uses none.
            let batches = record::Batches::new(records.bytes()).map_while(Result::ok);
            if let Some(last) = batches.last() {
                next.has_foreign_writer =
                    !last.header.is_transactional() && !ends_with_id_range(records)?;
            }
            Ok(())
        })
        .await?;

        *self = next;
        Ok(true)
    }

    /// Returns the last stable offset of the `_schemas` topic, or 0 if the topic does not exist.
    async fn committed_end_offset(client: &Client) -> Result<i64, Error> {
        match client.refresh_topic(SCHEMAS_TOPIC, false).await {
            Ok(_) => {}
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => return Ok(0),
            Err(error) => return Err(error),
        }

        let (offset, _) = client
            .list_offset(SCHEMAS_TOPIC, 0, LATEST_TIMESTAMP, Isolation::ReadCommitted)
            .await?;
        Ok(offset)
    }
}

/// Returns whether the last record sets the ID range, which a mirror's cutover does without a transaction.
fn ends_with_id_range(records: &PartitionRecords) -> Result<bool, Error> {
    let range_key = IdRange::from_seed(0).to_record().key;
    let mut is_id_range = false;

    records.for_each(&mut |record| {
        is_id_range = record.key == Some(range_key.as_bytes());
        ControlFlow::Continue(())
    })?;
    Ok(is_id_range)
}

/// Applies committed records and returns their offsets.
fn apply_committed_records(
    records: &PartitionRecords,
    state: &mut RegistryState,
) -> Result<BTreeSet<i64>, Error> {
    let mut committed = BTreeSet::new();
    records.for_each(&mut |record| {
        state.replay(record);
        committed.insert(record.offset.0);
        ControlFlow::Continue(())
    })?;
    Ok(committed)
}

/// The pending response to a queued change.
pub(crate) type PendingResponse = oneshot::Receiver<Result<Json, RegistryError>>;

pub(crate) async fn await_response(pending: PendingResponse) -> Result<Json, RegistryError> {
    pending
        .await
        .unwrap_or_else(|_| Err(RegistryError::new(50001, "the registry is stopping")))
}

pub(crate) struct SchemasTopic {
    log: StateTopic,
    state: Mutex<RegistryState>,
    /// Cached responses for the current state.
    pub(crate) response_cache: ResponseCache,
    /// Admits the changes of HTTP users to the queue.
    pub(crate) change_turns: Turns,
    change_sender: mpsc::Sender<QueuedChange>,
}

impl SchemasTopic {
    /// Starts the task that consumes the topic. Changes are queued on `change_sender`.
    fn follow(client: Client, change_sender: mpsc::Sender<QueuedChange>) -> Arc<SchemasTopic> {
        let topic = Arc::new(SchemasTopic {
            log: StateTopic::new(client, SCHEMAS_TOPIC),
            state: Mutex::default(),
            response_cache: ResponseCache::default(),
            change_turns: Turns::new(MAX_QUEUED_CHANGES_PER_USER),
            change_sender,
        });
        let followed = Arc::clone(&topic);
        tokio::spawn(async move { followed.log.replay_forever(&*followed).await });
        topic
    }

    pub(crate) fn client(&self) -> &Client {
        self.log.client()
    }

    pub(crate) fn cluster_id(&self) -> String {
        self.client()
            .metadata()
            .cluster_id
            .clone()
            .unwrap_or_default()
    }

    /// Returns a cheap clone of the state read so far.
    pub(crate) fn state(&self) -> RegistryState {
        self.state.lock().clone()
    }

    /// Returns a watch receiver for the offset up to which the topic has been read. It is notified when the state
    /// changes.
    pub(crate) fn watch_position(&self) -> watch::Receiver<i64> {
        self.log.watch_position()
    }

    /// Returns whether the record at this offset belongs to a committed transaction.
    pub(crate) fn is_offset_committed(&self, offset: i64) -> bool {
        self.log.has(offset)
    }

    /// Waits until the initial read of the topic is complete.
    pub(crate) async fn wait_until_loaded(&self) -> Result<(), RegistryError> {
        self.wait_for_offset(0).await
    }

    /// Waits until all records before `end` are applied.
    pub(crate) async fn wait_for_offset(&self, end: i64) -> Result<(), RegistryError> {
        if self.log.wait_until_applied(end, REQUEST_TIMEOUT).await {
            return Ok(());
        }

        let advice = "check the registry's log and try again";
        Err(RegistryError::new(
            50003,
            format!("timed out reading {SCHEMAS_TOPIC}: {advice}"),
        ))
    }

    /// Waits until this instance has applied every record that any registry instance has written to the `_schemas`
    /// topic so far.
    pub(crate) async fn catch_up(&self) -> Result<(), RegistryError> {
        let end = self.log.end().await;
        let end = end.map_err(|error| {
            RegistryError::new(50003, format!("failed to read {SCHEMAS_TOPIC}: {error}"))
        })?;
        self.wait_for_offset(end).await
    }

    /// Waits briefly if a mirror may be about to import the schema `id`. A mirrored record can arrive before its
    /// schema, and deserializers do not retry an unknown ID.
    pub(crate) async fn wait_for_mirrored_schema(&self, id: i32) {
        let mut position = self.watch_position();
        let is_imported = position.wait_for(|_| !self.state.lock().expects_id(id));

        drop(tokio::time::timeout(MIRRORED_SCHEMA_TIMEOUT, is_imported).await);
    }

    /// Submits a change and waits for its result.
    pub(crate) async fn submit_change(
        &self,
        change: RegistryChange,
    ) -> Result<Json, RegistryError> {
        await_response(self.enqueue(change).await).await
    }

    /// Queues a change for the writer.
    pub(crate) async fn enqueue(&self, change: RegistryChange) -> PendingResponse {
        let (reply, pending) = oneshot::channel();
        // Ignore a send error. If the writer task has exited, `reply` is dropped and awaiting the reply returns an
        // error.
        drop(
            self.change_sender
                .send(QueuedChange { change, reply })
                .await,
        );
        pending
    }
}

impl ReplayState for SchemasTopic {
    fn reset(&self) {
        *self.state.lock() = RegistryState::default();
        self.response_cache.clear();
    }

    fn apply(&self, records: &PartitionRecords) -> Result<BTreeSet<i64>, Error> {
        let mut state = self.state.lock();
        let committed = apply_committed_records(records, &mut state)?;
        reserve_uncommitted_ids(records, &committed, &mut state);
        self.response_cache.clear();
        Ok(committed)
    }
}

/// Reserves the schema IDs in records whose transactions were never committed. Confluent Schema Registry also reads
/// uncommitted records, and would report an error if a different schema later got the same ID.
fn reserve_uncommitted_ids(
    records: &PartitionRecords,
    committed: &BTreeSet<i64>,
    state: &mut RegistryState,
) {
    let mut scratch = Vec::new();

    for batch in record::Batches::new(records.bytes()).map_while(Result::ok) {
        if !batch.header.is_transactional() || batch.header.is_control() {
            continue;
        }
        let Ok(batch_records) = batch.records(&mut scratch, record::MAX_DECOMPRESSED_BATCH_BYTES)
        else {
            continue;
        };

        for record in batch_records.flatten() {
            if !committed.contains(&record.offset.0)
                && let Some(key) = record.key
                && let Some(value) = record.value
            {
                state.reserve_schema_id(key, value);
            }
        }
    }
}

pub(crate) type ChangeResult = Result<Json, RegistryError>;

/// A queued change and the channel for its result.
pub(crate) struct QueuedChange {
    pub(crate) change: RegistryChange,
    pub(crate) reply: oneshot::Sender<ChangeResult>,
}
