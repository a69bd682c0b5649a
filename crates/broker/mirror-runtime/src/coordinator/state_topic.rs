//! The compacted topic `__thalweg_mirrors`. A record's key is a mirror ID, and its value is a [`StoredMirror`] as JSON.

use crate::cluster::{MirrorError, check_code};
use crate::{LOCAL_TIMEOUT, MirrorManager};
use metadata::MIRROR_STATE_TOPIC;
use mirror_coordinator::StoredMirror;
use node_context::{CREATE_TOPICS_VERSION, NodeContext};
use partition::partition::{CommitGroup, Partition, WakeupSignal};
use protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use record::{BatchBuilder, BatchOptions, Batches, Codec, Compression, NewRecord};
use std::collections::BTreeMap;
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
            })
            .filter(Self::is_leader))
    }

    pub(super) fn is_leader(&self) -> bool {
        self.partition.check_epoch(self.epoch).is_ok()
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
        let values = values
            .into_iter()
            .filter_map(|(id, value)| Some((id, value?)));
        values
            .map(|(id, value)| {
                Ok((
                    id,
                    serde_json::from_slice(&value).map_err(|error| corrupt(&error))?,
                ))
            })
            .collect()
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
