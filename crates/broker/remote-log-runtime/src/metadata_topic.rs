//! Reads and writes `__remote_log_metadata` as an ordinary client, over dedicated connections.

use crate::error::TieringError;
use crate::manager::{OUTDATED_METADATA, RemoteLogManager};
use crate::metadata_entries::{MetadataEntry, ReadError, decode_entries};
use crate::partitions::{local_partition, metadata_partition_of, tiered_partitions};
use backup_runtime::create_metadata_topic;
use client::{
    Client, Consumer, ConsumerOptions, Error, FailurePolicy, Isolation, Producer, ProducerOptions,
    ProducerRecord, Start,
};
use partition::ReplicaManager;
use record::Header;
use remote_log::{METADATA_TOPIC, RemoteLogMetadataEvent, RemoteTopicPartition, TopicDefinition};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use types::{ErrorCode, NodeId, Offset, TopicIdPartition};

/// How often the reader checks whether more metadata partitions are needed.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The backoff after an error.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// How long a task waits for the reader to reach an offset.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The writer for the metadata topic.
pub(super) struct MetadataTopic {
    client: Client,
    /// The producer, created on first use. It is discarded after an error, because a producer that does not know
    /// whether a record was written rejects all further records.
    producer: RefCell<Option<Rc<Producer>>>,
    partitions: i32,
}

impl MetadataTopic {
    /// Opens the topic, creating it if it does not exist.
    pub(super) async fn open(
        manager: &ReplicaManager,
        client: &Client,
    ) -> Result<MetadataTopic, Error> {
        let tiering = manager
            .context
            .config
            .tiered_storage
            .as_ref()
            .expect("a node with a store should have its config");
        let topic = create_metadata_topic(client, tiering).await?;

        Ok(MetadataTopic {
            client: client.clone(),
            producer: RefCell::default(),
            partitions: i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
        })
    }

    async fn producer(&self) -> Result<Rc<Producer>, Error> {
        if let Some(producer) = self.producer.borrow().as_ref() {
            return Ok(Rc::clone(producer));
        }

        // An event is invalid without those before it.
        let options = ProducerOptions {
            on_failure: FailurePolicy::Stop,
            ..ProducerOptions::default()
        };
        let producer = Rc::new(Producer::new(self.client.clone(), options).await?);
        self.producer.replace(Some(Rc::clone(&producer)));
        Ok(producer)
    }

    pub(super) fn partition_count(&self) -> i32 {
        self.partitions
    }

    /// Writes a partition's events to the metadata topic, and returns once this node has read them back, so that the
    /// caller can act on them. If `definition` is given, each record also carries that topic definition (partition
    /// count, replication factor and configs).
    pub(super) async fn write_events(
        &self,
        remote_logs: &RemoteLogManager,
        tp: &RemoteTopicPartition,
        events: &[RemoteLogMetadataEvent],
        definition: Option<&str>,
        now_ms: i64,
    ) -> Result<(), TieringError> {
        remote_logs.check_metadata_is_current()?;

        let partition = metadata_partition_of(tp.key(), self.partitions);
        let header = definition.map(|text| Header {
            key: TopicDefinition::HEADER_KEY,
            value: Some(text.as_bytes()),
        });
        let template = ProducerRecord {
            partition: Some(partition),
            headers: header.as_slice(),
            timestamp_ms: Some(now_ms),
            ..ProducerRecord::default()
        };

        let read_before = remote_logs.consumed_offsets.get().get(&partition).copied();
        let end = match self.produce(tp, events, &template).await {
            Ok(end) => end,
            Err(error) => {
                self.producer.take();
                return Err(format!("failed to write to {METADATA_TOPIC}: {error}").into());
            }
        };

        // The reader would never see these events, and the caller would take their absence for a deletion.
        let has_reused_offsets = read_before.is_some_and(|offset| offset.0 >= end);
        if !events.is_empty() && has_reused_offsets {
            remote_logs.mark_metadata_outdated();
            return Err(OUTDATED_METADATA.into());
        }

        await_read(remote_logs, partition, end).await
    }

    /// Produces each event as the value of a record like `template`. Returns the offset after the last record, or 0 if
    /// there are no events.
    async fn produce(
        &self,
        tp: &RemoteTopicPartition,
        events: &[RemoteLogMetadataEvent],
        template: &ProducerRecord<'_>,
    ) -> Result<i64, Error> {
        let producer = self.producer().await?;

        let mut deliveries = Vec::with_capacity(events.len());
        for event in events {
            let value = remote_log::encode(tp, event);
            let record = ProducerRecord {
                value: Some(&value[..]),
                ..*template
            };
            deliveries.push(producer.send(METADATA_TOPIC, &record).await?);
        }

        let mut end = 0;
        for delivery in deliveries {
            end = end.max(delivery.wait().await?.offset + 1);
        }
        Ok(end)
    }

    /// Waits until this node has applied every event that has been committed for the partition so far. Its reader may
    /// lag, or may have stopped at a record that it cannot decode.
    pub(super) async fn await_committed_events(
        &self,
        remote_logs: &RemoteLogManager,
        key: TopicIdPartition,
    ) -> Result<(), TieringError> {
        let partition = metadata_partition_of(key, self.partitions);

        let (_, end) = self
            .client
            .offset_range(METADATA_TOPIC, partition, Isolation::ReadUncommitted)
            .await
            .map_err(|error| {
                format!("failed to find the end of {METADATA_TOPIC}-{partition}: {error}")
            })?;

        await_read(remote_logs, partition, end).await?;
        remote_logs.check_metadata_is_current()
    }
}

/// Waits until the reader has applied the records of a metadata partition before the offset `end`.
async fn await_read(
    remote_logs: &RemoteLogManager,
    partition: i32,
    end: i64,
) -> Result<(), TieringError> {
    let is_read = remote_logs
        .consumed_offsets
        .wait_for(|read_to| (read_to.get(&partition)?.0 >= end).then_some(()));

    match tokio::time::timeout(READ_TIMEOUT, is_read).await {
        Ok(()) => Ok(()),
        Err(_elapsed) => Err(format!(
            "failed to read the records of {METADATA_TOPIC}-{partition} before offset {end}"
        )
        .into()),
    }
}

/// Reads the metadata partitions that this node needs from the beginning and applies their records.
pub(super) async fn consume_metadata(
    manager: Arc<ReplicaManager>,
    remote_logs: Arc<RemoteLogManager>,
    client: Client,
    count: i32,
) {
    remote_logs.metadata_cache.lock().partitions = count;
    let mut consumer = Consumer::new(client.clone(), ConsumerOptions::default());
    // The end offset that each metadata partition had when reading started. An entry is removed once that offset has
    // been reached.
    let mut ends: BTreeMap<i32, i64> = BTreeMap::new();
    let mut was_outdated = false;

    loop {
        // Followers get no further events that would tell them to keep their local segments.
        if remote_logs.is_metadata_outdated() && !was_outdated {
            remote_logs.update_all_partitions(&manager);
            was_outdated = true;
        }

        remote_logs.update_lagging_followers(&manager);

        let assigned = assign_metadata_partitions(
            &manager,
            &remote_logs,
            &client,
            &mut consumer,
            count,
            &mut ends,
        )
        .await;
        if let Err(error) = assigned {
            tracing::warn!(%error, "failed to read {METADATA_TOPIC}; retrying");
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
        if consumer.is_idle() {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }

        poll_once(&manager, &remote_logs, &mut consumer).await;
        lower_to_reachable_ends(&mut consumer, &mut ends).await;
        complete_loaded_partitions(&manager, &remote_logs, &mut ends);
    }
}

/// Applies the records that arrive within [`POLL_INTERVAL`]. Backs off after an error.
async fn poll_once(
    manager: &ReplicaManager,
    remote_logs: &RemoteLogManager,
    consumer: &mut Consumer,
) {
    let applied = match tokio::time::timeout(POLL_INTERVAL, consumer.poll()).await {
        Ok(Ok(polled)) => apply_polled(manager, remote_logs, consumer, &polled),
        Ok(Err(error)) => Err(error),
        Err(_nothing_new) => Ok(()),
    };
    let Err(error) = applied else {
        return;
    };

    // The topic no longer has this reader's position, so the cache no longer matches its records.
    if error.code() == Some(ErrorCode::OffsetOutOfRange) {
        remote_logs.mark_metadata_outdated();
    }

    tracing::warn!(%error, "failed to read {METADATA_TOPIC}; retrying");
    tokio::time::sleep(RETRY_BACKOFF).await;

    if let Error::PositionLost { partition, .. } = error {
        continue_at_position(consumer, partition).await;
    }
}

/// Replaces each of the `ends` up to which metadata partitions are loaded with the offset that the consumer can reach.
async fn lower_to_reachable_ends(consumer: &mut Consumer, ends: &mut BTreeMap<i32, i64>) {
    for (&index, end) in ends {
        match consumer.reachable_end(METADATA_TOPIC, index, *end).await {
            Ok(reachable) => *end = reachable,
            Err(error) => {
                tracing::warn!(%error, "failed to find the end of {METADATA_TOPIC}; retrying");
            }
        }
    }
}

/// Marks the metadata partitions that have been read up to their `ends` as fully loaded, and removes them from `ends`.
fn complete_loaded_partitions(
    manager: &ReplicaManager,
    remote_logs: &RemoteLogManager,
    ends: &mut BTreeMap<i32, i64>,
) {
    // Compare with the offsets that have been applied. The consumer's own position can be ahead of the records that
    // it has returned so far.
    let read_to = remote_logs.consumed_offsets.get();
    let is_reached =
        |index: &i32, end: &mut i64| read_to.get(index).is_some_and(|offset| offset.0 >= *end);
    let reached: Vec<i32> = ends
        .extract_if(.., is_reached)
        .map(|(index, _)| index)
        .collect();

    for index in reached {
        remote_logs.metadata_cache.lock().complete.insert(index);
        remote_logs.update_partitions(manager, index);
        // Wake the remote reads that are waiting for the metadata to load.
        remote_logs.consumed_offsets.update(|_| {});
    }
}

/// Reads on in a metadata partition whose log has changed, so that remote reads find the segments of later events.
async fn continue_at_position(consumer: &mut Consumer, index: i32) {
    let Some(position) = consumer.position(METADATA_TOPIC, index) else {
        return;
    };

    // After a failure, the next poll reports the lost position again.
    if let Err(error) = consumer
        .assign(METADATA_TOPIC, index, Start::Offset(position))
        .await
    {
        tracing::warn!(%error, "failed to read {METADATA_TOPIC}; retrying");
    }
}

/// Assigns the consumer every metadata partition that this node needs and is not reading yet.
/// Partitions that are no longer needed stay assigned. Keeping one costs little, and if it were needed again it would
/// have to be reread from the beginning.
async fn assign_metadata_partitions(
    manager: &ReplicaManager,
    remote_logs: &RemoteLogManager,
    client: &Client,
    consumer: &mut Consumer,
    count: i32,
    ends: &mut BTreeMap<i32, i64>,
) -> Result<(), Error> {
    // A node with many tiered partitions soon reads every metadata partition, so it does not keep scanning them.
    if (0..count).all(|index| consumer.position(METADATA_TOPIC, index).is_some()) {
        return Ok(());
    }

    for index in needed_metadata_partitions(manager, count) {
        let is_assigned = consumer.position(METADATA_TOPIC, index).is_some();
        if is_assigned {
            continue;
        }

        let (start, end) = client
            .offset_range(METADATA_TOPIC, index, Isolation::ReadUncommitted)
            .await?;
        consumer
            .assign(METADATA_TOPIC, index, Start::Offset(start))
            .await?;

        remote_logs.consumed_offsets.update(|read_to| {
            read_to.insert(index, Offset(start));
        });
        ends.insert(index, end);
    }
    Ok(())
}

/// Returns the partitions that this node must read, of a metadata topic with `count` partitions.
fn needed_metadata_partitions(manager: &ReplicaManager, count: i32) -> BTreeSet<i32> {
    let mut needed = BTreeSet::new();

    for (key, partition) in tiered_partitions(manager) {
        needed.insert(metadata_partition_of(key, count));

        // A restored topic adopts the remote segments of a deleted topic, so the deleted topic's metadata partitions
        // are needed too.
        let is_resuming = partition.is_tiered() && partition.is_awaiting_remote_state();
        if is_resuming && let Some(topic_id) = partition.restore_source() {
            let old_key = TopicIdPartition { topic_id, ..key };
            needed.insert(metadata_partition_of(old_key, count));
        }
    }

    // Also read the metadata partitions that this node leads, because their leader must purge the remote segments of
    // deleted topics.
    let image = manager.context.image();
    if let Some(topic) = image.topics().by_name(METADATA_TOPIC) {
        for (key, partition) in manager.partitions.in_topic(topic.id()) {
            if partition.is_leader() {
                needed.insert(key.partition.0);
            }
        }
    }

    needed
}

/// Applies the records of a poll. Rewinds the partitions that cannot be read, and returns the last such error.
///
/// Their records are read again until they have been repaired or salvaged, or the node has been upgraded. A node that
/// skipped them could delete a segment that is needed, or rely on one that has been deleted.
fn apply_polled(
    manager: &ReplicaManager,
    remote_logs: &RemoteLogManager,
    consumer: &mut Consumer,
    polled: &[client::PartitionRecords],
) -> Result<(), Error> {
    let mut result = Ok(());
    for records in polled {
        let position = remote_logs.consumed_offsets.get()[&records.partition];

        match decode_entries(records.bytes(), position) {
            Ok(entries) => apply_entries(manager, remote_logs, records, entries),
            Err(error) => {
                if let ReadError::Corrupt { .. } = error
                    && let Ok(local) = manager.partition_by_name(METADATA_TOPIC, records.partition)
                {
                    local.report_invalid_batch(position);
                }

                consumer.rewind(METADATA_TOPIC, records.partition, position.0);
                result = Err(error.into());
            }
        }
    }
    result
}

/// Applies the entries that were decoded from `records`, and updates the affected partitions.
fn apply_entries(
    manager: &ReplicaManager,
    remote_logs: &RemoteLogManager,
    records: &client::PartitionRecords,
    entries: Vec<MetadataEntry>,
) {
    let mut changed = BTreeSet::new();
    for entry in entries {
        let key = entry.partition.key();
        changed.insert(key);
        remote_logs.apply_event(entry.partition, entry.event);

        if let Some(definition) = entry.topic_definition {
            let mut cache = remote_logs.metadata_cache.lock();
            cache.topic_definitions.insert(key, definition.into());
        }
    }

    for key in changed {
        if let Some(partition) = local_partition(manager, key) {
            remote_logs.update_partition(key, &partition);
        }
    }

    // Writers act on their events as soon as this offset passes them, so it advances last.
    remote_logs.consumed_offsets.update(|read_to| {
        read_to.insert(records.partition, Offset(records.next_offset()));
    });
}

/// Returns whether this node leads a partition of the metadata topic.
pub(super) fn leads_metadata_partition(manager: &ReplicaManager, index: i32) -> bool {
    let image = manager.context.quorum.borrow_image();
    let partition = image
        .topics()
        .by_name(METADATA_TOPIC)
        .and_then(|topic| topic.partition(index));
    partition.map_or(NodeId::NONE, |partition| partition.leader) == manager.context.node_id
}
