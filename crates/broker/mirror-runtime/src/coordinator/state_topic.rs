//! The compacted topic `__thalweg_mirrors`. A record's key is a mirror ID, and its value is a [`StoredMirror`] as JSON.
//!
//! The record of a deleted mirror keeps its [`CopiedState`] for as long as one of the copies exists.

use crate::cluster::{MirrorError, check_code};
use crate::manager::MirrorManager;
use crate::timing::LOCAL_TIMEOUT;
use config::keys;
use metadata::{MIRROR_RESOURCE_TYPE, MIRROR_STATE_TOPIC, MetadataImage, Mirror};
use mirror_coordinator::{CopiedState, OtherMirrors, StoredMirror, local_acls, local_settings};
use node_context::{CREATE_TOPICS_VERSION, NodeContext};
use partition::partition::{CommitGroup, Partition, WakeupSignal};
use protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use record::{BatchBuilder, BatchOptions, BatchView, Batches, Codec, Compression, NewRecord};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{AwaitedOffset, ErrorCode, LeaderEpoch, Timestamp, Uuid};

/// Short segments keep the log small, so that a new coordinator loads it quickly.
const TOPIC_CONFIGS: [(&str, &str); 3] = [
    ("segment.bytes", "67108864"),
    ("segment.ms", "300000"),
    ("min.compaction.lag.ms", "0"),
];
const MAX_VALUE_BYTES: usize = 512 << 20;
const READ_CHUNK_BYTES: usize = 1 << 20;

/// The last value of each key in the topic. `None` is a tombstone.
type LatestValues = BTreeMap<Uuid, Option<Vec<u8>>>;

/// The state topic's partition, while this node leads it in one epoch.
pub(super) struct StateTopic {
    context: Arc<NodeContext>,
    partition: Arc<Partition>,
    pub(super) epoch: LeaderEpoch,
    /// What each mirror with a record has copied.
    copied: RefCell<BTreeMap<Uuid, CopiedState>>,
}

impl StateTopic {
    /// Returns the topic if this node leads it. Creates it if a mirror needs it.
    pub(super) async fn open(manager: &MirrorManager) -> Result<Option<StateTopic>, MirrorError> {
        let context = &manager.replicas.context;
        let image = context.image();
        if !context.is_ready() {
            return Ok(None);
        }

        let Some(topic) = image.topics().by_name(MIRROR_STATE_TOPIC) else {
            if manager.is_needed() {
                create(context).await?;
            }
            return Ok(None);
        };
        let Some(registration) = topic.partition(0) else {
            return Ok(None);
        };
        let Some(partition) = manager.replicas.partitions.get(topic.id(), 0) else {
            return Ok(None);
        };

        let state_topic = StateTopic {
            context: Arc::clone(context),
            partition,
            epoch: registration.leader_epoch,
            copied: RefCell::default(),
        };
        Ok(state_topic.is_leader().then_some(state_topic))
    }

    pub(super) fn is_leader(&self) -> bool {
        self.partition.check_epoch(self.epoch).is_ok()
    }

    /// Returns whether `image` has a later coordinator, whose progress this node does not know.
    ///
    /// A node publishes an image before its replicas apply it, so [`StateTopic::is_leader`] may still be true.
    pub(super) fn has_successor_in(&self, image: &MetadataImage) -> bool {
        let topic = image.topics().by_name(MIRROR_STATE_TOPIC);

        match topic.and_then(|topic| topic.partition(0)) {
            Some(registration) => registration.leader_epoch != self.epoch,
            None => true,
        }
    }

    /// Reads the latest value of each mirror. It may not be committed yet.
    pub(super) async fn load(&self) -> Result<BTreeMap<Uuid, StoredMirror>, MirrorError> {
        let values = self.read_latest_values().await?;

        let mut mirrors = BTreeMap::new();
        for (id, value) in values {
            let Some(value) = value else { continue };
            let mut stored: StoredMirror = serde_json::from_slice(&value).map_err(read_error)?;

            // Earlier builds did not store the source's ID, and a finished mirror is never stored again.
            if stored.copied.source_cluster_id.is_none() {
                let mirror = self
                    .context
                    .image()
                    .mirrors()
                    .find(|mirror| mirror.id == id);
                stored.copied.source_cluster_id = mirror.map(|mirror| mirror.source_cluster_id);
            }

            self.copied.borrow_mut().insert(id, stored.copied.clone());
            mirrors.insert(id, stored);
        }
        Ok(mirrors)
    }

    /// Reads the whole log. Lets other tasks run between its chunks.
    async fn read_latest_values(&self) -> Result<LatestValues, MirrorError> {
        let mut values = LatestValues::new();
        let mut scratch = Vec::new();
        let mut next_offset = self.partition.log_start_offset();

        while next_offset < self.partition.log_end() {
            let chunk_start = next_offset;
            let bytes = self
                .partition
                .read_internal(chunk_start, READ_CHUNK_BYTES)?;
            if bytes.is_empty() {
                break;
            }

            for batch in Batches::new(&bytes).map_while(Result::ok) {
                if let Err(error) = batch.verify_crc() {
                    self.partition.report_invalid_batch(next_offset);
                    return Err(read_error(error));
                }
                add_values(&batch, &mut scratch, &mut values)?;
                next_offset = batch.header.next_offset();
            }

            if next_offset <= chunk_start {
                self.partition.report_invalid_batch(next_offset);
                return Err(read_error(format!(
                    "the batch at offset {next_offset} is invalid"
                )));
            }
            tokio::task::yield_now().await;
        }
        Ok(values)
    }

    /// Returns what the other mirrors of the same source as mirror `id` have copied, including the deleted ones.
    pub(super) fn other_mirrors(&self, id: Uuid, image: &MetadataImage) -> OtherMirrors {
        let copied = self.copied.borrow();
        let source = copied.get(&id).map(|state| &state.source_cluster_id);
        let unfinished = image.mirrors().filter(|mirror| !mirror.state.is_finished());
        let running: BTreeSet<Uuid> = unfinished.map(|mirror| mirror.id).collect();

        let mut others = OtherMirrors::default();
        for (other_id, other) in copied.iter() {
            if *other_id == id || Some(&other.source_cluster_id) != source {
                continue;
            }

            if running.contains(other_id) {
                others.running.push(other.clone());
            } else {
                others.ended.push(other.clone());
            }
        }
        others
    }

    /// Reduces the records of deleted mirrors to the copies that still exist, and deletes those that have none.
    pub(super) async fn prune_deleted_mirrors(&self) -> Result<(), MirrorError> {
        let image = self.context.image();
        let existing = mirrors_by_id(&image)?;
        let mut deleted = Vec::from_iter(self.copied.borrow().keys().copied());
        deleted.retain(|id| !existing.contains_key(id));
        if deleted.is_empty() {
            return Ok(());
        }

        let acls = local_acls(&image);
        let settings = local_settings(&image);
        for id in deleted {
            let before = self.copied.borrow()[&id].clone();
            let mut remainder = before.clone();
            remainder.prune(&acls, &settings, &self.other_mirrors(id, &image));

            if remainder.is_empty() {
                self.write(id, None).await?;
            } else if remainder != before {
                let stored = StoredMirror::of_deleted_mirror(remainder);
                self.write(id, Some(&stored)).await?;
            }
        }
        Ok(())
    }

    /// Stores or deletes a mirror's progress, and waits until that is committed.
    pub(super) async fn write(
        &self,
        id: Uuid,
        stored: Option<&StoredMirror>,
    ) -> Result<(), MirrorError> {
        let value =
            stored.map(|stored| serde_json::to_vec(stored).expect("all map keys are strings"));
        if let Some(value) = &value
            && value.len() > MAX_VALUE_BYTES
        {
            return Err(
                "the mirror has too many partitions and groups; divide it into several mirrors"
                    .into(),
            );
        }

        let timestamp = self.context.clock.wall_time();
        let batch = build_batch(id, value.as_deref(), timestamp);
        self.partition.check_epoch(self.epoch)?;

        match stored {
            Some(stored) => self.copied.borrow_mut().insert(id, stored.copied.clone()),
            None => self.copied.borrow_mut().remove(&id),
        };

        let end = self.partition.append_internal(&batch, timestamp)?;
        self.wait_for_commit(AwaitedOffset {
            end,
            epoch: self.epoch,
        })
        .await
    }

    /// Waits until the log is committed up to `awaited`. Fails if the replicas make no progress within the timeout.
    async fn wait_for_commit(&self, awaited: AwaitedOffset) -> Result<(), MirrorError> {
        let signal = Arc::new(WakeupSignal::default());

        loop {
            let is_committed =
                self.partition
                    .wait_committed(awaited, &signal, &mut CommitGroup::default())?;
            if is_committed {
                return Ok(());
            }

            let notified = tokio::time::timeout(LOCAL_TIMEOUT, signal.notified()).await;
            self.partition.unwatch(&signal);
            if notified.is_err() {
                return Err(
                    format!("the replicas of {MIRROR_STATE_TOPIC} are not keeping up").into(),
                );
            }
        }
    }
}

/// Returns all mirrors. Fails if this release cannot read one, because the progress of a mirror that is missing from
/// the result is deleted.
pub(super) fn mirrors_by_id(image: &MetadataImage) -> Result<BTreeMap<Uuid, Mirror>, MirrorError> {
    for name in image.config_resources(MIRROR_RESOURCE_TYPE) {
        image.check_mirror_is_readable(name)?;
    }

    Ok(image.mirrors().map(|mirror| (mirror.id, mirror)).collect())
}

/// Adds the records of `batch` to `values`.
fn add_values(
    batch: &BatchView<'_>,
    scratch: &mut Vec<u8>,
    values: &mut LatestValues,
) -> Result<(), MirrorError> {
    let records = batch
        .records(scratch, 2 * MAX_VALUE_BYTES)
        .map_err(read_error)?;

    for record in records {
        let record = record.map_err(read_error)?;
        let key = String::from_utf8_lossy(record.key.unwrap_or_default());
        let id: Uuid = key.parse().map_err(read_error)?;
        values.insert(id, record.value.map(<[u8]>::to_vec));
    }
    Ok(())
}

fn read_error(reason: impl std::fmt::Display) -> MirrorError {
    format!("failed to read {MIRROR_STATE_TOPIC}: {reason}").into()
}

/// Builds a compressed batch with one record for the mirror `id`.
fn build_batch(id: Uuid, value: Option<&[u8]>, timestamp: Timestamp) -> Vec<u8> {
    let compression = Compression {
        codec: Codec::Zstd,
        level: Some(1),
    };
    let mut batch = BatchBuilder::new(BatchOptions {
        compression,
        ..BatchOptions::default()
    });

    batch.append(&NewRecord {
        timestamp,
        key: Some(id.to_string().as_bytes()),
        value,
        headers: &[],
    });
    batch.build()
}

/// Creates the state topic. It is no error if another broker has just done so.
async fn create(context: &NodeContext) -> Result<(), MirrorError> {
    let broker_count = context.image().uncordoned_brokers().count() as i64;
    let configured_replicas = context.config.get(keys::OFFSETS_TOPIC_REPLICATION_FACTOR);
    let configs = TOPIC_CONFIGS.map(|(name, value)| CreatableTopicConfig {
        name: name.into(),
        value: Some(value.into()),
        ..Default::default()
    });
    let topic = CreatableTopic {
        name: MIRROR_STATE_TOPIC.into(),
        num_partitions: 1,
        replication_factor: configured_replicas.min(broker_count) as i16,
        configs: configs.into(),
        ..CreatableTopic::default()
    };

    let request = CreateTopicsRequest {
        topics: vec![topic],
        timeout_ms: LOCAL_TIMEOUT.as_millis() as i32,
        ..Default::default()
    };
    let response = context
        .controller
        .send_request(CREATE_TOPICS_VERSION, &request, LOCAL_TIMEOUT)
        .await?;

    for result in &response.topics {
        if result.error_code != ErrorCode::TopicAlreadyExists.code() {
            check_code(&format!("creating {MIRROR_STATE_TOPIC}"), result.error_code)?;
        }
    }
    Ok(())
}
