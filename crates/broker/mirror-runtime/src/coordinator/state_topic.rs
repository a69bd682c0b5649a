//! The compacted topic `__thalweg_mirrors`. A record's key is a mirror ID, and its value is a [`StoredMirror`] as JSON.
//!
//! The record of a deleted mirror keeps its [`CopiedState`] for as long as one of the copies exists.

use crate::cluster::{MirrorError, check_code};
use crate::{LOCAL_TIMEOUT, MirrorManager};
use metadata::{MIRROR_STATE_TOPIC, MetadataImage};
use mirror_coordinator::{CopiedState, OtherMirrors, StoredMirror, local_acls, local_settings};
use node_context::{CREATE_TOPICS_VERSION, NodeContext};
use partition::partition::{CommitGroup, Partition, WakeupSignal};
use protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use record::{BatchBuilder, BatchOptions, Batches, Codec, Compression, NewRecord};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{AwaitedOffset, ErrorCode, LeaderEpoch, Uuid};

/// Short segments keep the log small, so that a new coordinator loads it quickly.
const TOPIC_CONFIGS: [(&str, &str); 3] = [
    ("segment.bytes", "67108864"),
    ("segment.ms", "300000"),
    ("min.compaction.lag.ms", "0"),
];
const MAX_VALUE_BYTES: usize = 512 << 20;
const READ_CHUNK_BYTES: usize = 1 << 20;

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
        let (context, image) = (
            Arc::clone(&manager.replicas.context),
            manager.replicas.context.image(),
        );
        if !context.is_ready() {
            return Ok(None);
        }
        let Some(topic) = image.topics().by_name(MIRROR_STATE_TOPIC) else {
            return if manager.is_needed() {
                create(&context).await.map(|()| None)
            } else {
                Ok(None)
            };
        };
        let led = topic
            .partition(0)
            .zip(manager.replicas.partitions.get(topic.id(), 0));
        Ok(led
            .map(|(known, partition)| StateTopic {
                context,
                partition,
                epoch: known.leader_epoch,
                copied: RefCell::default(),
            })
            .filter(Self::is_leader))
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
        let corrupt = |error: &dyn std::fmt::Display| {
            MirrorError::from(format!("failed to read {MIRROR_STATE_TOPIC}: {error}"))
        };
        let (mut next, mut values, mut scratch) = (
            self.partition.log_start_offset(),
            BTreeMap::new(),
            Vec::new(),
        );
        while next < self.partition.log_end() {
            let (bytes, before) = (self.partition.read_internal(next, READ_CHUNK_BYTES)?, next);
            for batch in Batches::new(&bytes).map_while(Result::ok) {
                if let Err(error) = batch.verify_crc() {
                    self.partition.report_invalid_batch(next);
                    return Err(corrupt(&error));
                }
                for record in batch
                    .records(&mut scratch, 2 * MAX_VALUE_BYTES)
                    .map_err(|error| corrupt(&error))?
                {
                    let record = record.map_err(|error| corrupt(&error))?;
                    let id: Uuid = String::from_utf8_lossy(record.key.unwrap_or_default())
                        .parse()
                        .map_err(|error| corrupt(&error))?;
                    values.insert(id, record.value.map(<[u8]>::to_vec));
                }
                next = batch.header.next_offset();
            }
            if bytes.is_empty() {
                break;
            }
            if next <= before {
                self.partition.report_invalid_batch(next);
                return Err(corrupt(&format!("the batch at offset {next} is invalid")));
            }
            tokio::task::yield_now().await;
        }

        let mut mirrors = BTreeMap::new();
        for (id, value) in values {
            let Some(value) = value else { continue };
            let mut stored: StoredMirror =
                serde_json::from_slice(&value).map_err(|error| corrupt(&error))?;

            // Earlier builds did not store the source's ID, and a finished mirror is never stored again.
            if stored.copied.source_cluster_id.is_none() {
                let mirror = self.context.image().mirrors().find(|one| one.id == id);
                stored.copied.source_cluster_id = mirror.map(|one| one.source_cluster_id);
            }

            self.copied.borrow_mut().insert(id, stored.copied.clone());
            mirrors.insert(id, stored);
        }
        Ok(mirrors)
    }

    /// Returns what the other mirrors of the same source as mirror `id` have copied, including the deleted ones.
    pub(super) fn other_mirrors(&self, id: Uuid, image: &MetadataImage) -> OtherMirrors {
        let copied = self.copied.borrow();
        let source = copied.get(&id).map(|own| &own.source_cluster_id);
        let running = image.mirrors().filter(|one| !one.state.is_finished());
        let running: BTreeSet<Uuid> = running.map(|one| one.id).collect();

        let mut others = OtherMirrors::default();
        for (other_id, other) in copied.iter() {
            if *other_id == id || Some(&other.source_cluster_id) != source {
                continue;
            }

            match running.contains(other_id) {
                true => others.running.push(other.clone()),
                false => others.ended.push(other.clone()),
            }
        }
        others
    }

    /// Reduces the records of deleted mirrors to the copies that still exist, and deletes those that have none.
    pub(super) async fn prune_deleted_mirrors(&self) -> Result<(), MirrorError> {
        let image = self.context.image();
        let existing: BTreeSet<Uuid> = image.mirrors().map(|mirror| mirror.id).collect();
        let mut deleted = Vec::from_iter(self.copied.borrow().keys().copied());
        deleted.retain(|id| !existing.contains(id));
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
        if value
            .as_ref()
            .is_some_and(|value| value.len() > MAX_VALUE_BYTES)
        {
            return Err(
                "the mirror has too many partitions and groups; divide it into several mirrors"
                    .into(),
            );
        }
        let (timestamp, compression) = (
            self.context.clock.wall_time(),
            Compression {
                codec: Codec::Zstd,
                level: Some(1),
            },
        );
        let mut batch = BatchBuilder::new(BatchOptions {
            compression,
            ..BatchOptions::default()
        });
        batch.append(&NewRecord {
            timestamp,
            key: Some(id.to_string().as_bytes()),
            value: value.as_deref(),
            headers: &[],
        });
        let batch = batch.build();
        self.partition.check_epoch(self.epoch)?;

        match stored {
            Some(stored) => self.copied.borrow_mut().insert(id, stored.copied.clone()),
            None => self.copied.borrow_mut().remove(&id),
        };

        let awaited = AwaitedOffset {
            end: self.partition.append_internal(&batch, timestamp)?,
            epoch: self.epoch,
        };
        let signal = Arc::new(WakeupSignal::default());
        while !self
            .partition
            .wait_committed(awaited, &signal, &mut CommitGroup::default())?
        {
            let notified = tokio::time::timeout(LOCAL_TIMEOUT, signal.notified()).await;
            self.partition.unwatch(&signal);
            notified
                .map_err(|_| format!("the replicas of {MIRROR_STATE_TOPIC} are not keeping up"))?;
        }
        Ok(())
    }
}

async fn create(context: &NodeContext) -> Result<(), MirrorError> {
    let brokers = context.image().brokers().count() as i64;
    let config = |(name, value): (&'static str, &'static str)| CreatableTopicConfig {
        name: name.into(),
        value: Some(value.into()),
        ..Default::default()
    };
    let topic = CreatableTopic {
        name: MIRROR_STATE_TOPIC.into(),
        num_partitions: 1,
        replication_factor: context
            .config
            .get_i64("offsets.topic.replication.factor")
            .min(brokers) as i16,
        configs: TOPIC_CONFIGS.map(config).into(),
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
    let mut results = response
        .topics
        .iter()
        .filter(|topic| topic.error_code != ErrorCode::TopicAlreadyExists.code());
    results.try_for_each(|topic| {
        check_code(&format!("creating {MIRROR_STATE_TOPIC}"), topic.error_code)
    })
}
