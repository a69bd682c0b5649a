//! Restores the partitions: records their remote segments, and drives their leaders with RestorePartition.

use super::{MAX_CONCURRENCY, RestorePlan};
use crate::error::{BackupError, check_response};
use backup::{RecoveredLog, TopicBackup};
use client::{FailurePolicy, PoolId, Producer, ProducerOptions, ProducerRecord, TopicMetadata};
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::messages::restore_partition_request::RestorePartitionRequest;
use protocol::messages::restore_partition_response::RestorePartitionResponse;
use remote_log::{METADATA_TOPIC, RemoteLogMetadataEvent, TopicIdPartition};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use types::{ErrorCode, Timestamp, Uuid};

const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// How long a partition may make no progress. This is enough for a failed follower to leave the ISR.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);

/// The restore of one partition.
struct PartitionRestore<'a> {
    plan: &'a RestorePlan,
    topic: &'a TopicBackup,
    log: &'a RecoveredLog,
    new_topic_id: Uuid,
    index: i32,
    /// The leader epoch in which all records were appended. Another leader may lack some of them.
    appended_in_epoch: Option<i32>,
    /// The leader's latest response.
    progress: RestorePartitionResponse<'static>,
}

impl RestorePlan {
    /// Restores all partitions, and returns once they are replicated. `topic_ids` maps old topic IDs to new ones.
    pub(super) async fn restore_logs(
        &mut self,
        topic_ids: &BTreeMap<Uuid, Uuid>,
        metadata_topic: &TopicMetadata,
    ) -> Result<(), BackupError> {
        let partitions = self.partitions().map(|(topic, index, _)| PartitionRestore {
            plan: self,
            topic,
            log: &self.logs[&(topic.id, index)],
            new_topic_id: topic_ids[&topic.id],
            index,
            appended_in_epoch: None,
            progress: RestorePartitionResponse::default(),
        });
        let mut partitions: Vec<_> = partitions.collect();
        self.adopt_segments(
            &partitions,
            metadata_topic
                .partitions
                .len()
                .try_into()
                .unwrap_or(i32::MAX),
        )
        .await?;
        self.admin.client().refresh_all().await?;
        // Wait for the followers in a second pass, so that they replicate all partitions concurrently.
        for awaits_replication in [false, true] {
            let runs =
                stream::iter(&mut partitions).map(|partition| partition.run(awaits_replication));
            runs.buffer_unordered(MAX_CONCURRENCY)
                .try_collect::<()>()
                .await?;
        }
        // A log differs from the plan if an earlier run restored it, and a running source has uploaded more since.
        let results: Vec<_> = partitions
            .into_iter()
            .map(|one| ((one.topic.id, one.index), one.progress))
            .collect();
        for (key, restored) in results {
            self.logs.entry(key).and_modify(|log| {
                (log.start, log.end) = (restored.log_start_offset, restored.recovery_offset);
                log.segments
                    .retain(|segment| segment.first_offset.0 < restored.recovery_offset);
            });
        }
        Ok(())
    }

    async fn adopt_segments(
        &self,
        partitions: &[PartitionRestore<'_>],
        metadata_partitions: i32,
    ) -> Result<(), BackupError> {
        // An event is invalid without those before it.
        let options = ProducerOptions {
            on_failure: FailurePolicy::Stop,
            ..ProducerOptions::default()
        };
        let producer = Producer::new(self.admin.client().clone(), options).await?;

        let timestamp_ms = self.options.time_ms;
        for restore in partitions {
            let (topic, topic_id) = (restore.topic.name.clone(), restore.new_topic_id);
            let tp = TopicIdPartition {
                topic,
                topic_id,
                partition: restore.index,
            };
            let partition = Some(remote_log::metadata_partition(
                topic_id,
                restore.index,
                metadata_partitions,
            ));
            let segments = restore.log.segments.iter().cloned();
            for event in segments.flat_map(|segment| {
                RemoteLogMetadataEvent::adoption(segment, Timestamp(timestamp_ms))
            }) {
                let value = remote_log::encode(&tp, &event);
                let record = ProducerRecord {
                    partition,
                    value: Some(&value),
                    timestamp_ms: Some(timestamp_ms),
                    ..ProducerRecord::default()
                };
                producer.send(METADATA_TOPIC, &record).await?;
            }
        }
        Ok(producer.flush().await?)
    }
}

impl PartitionRestore<'_> {
    async fn run(&mut self, awaits_replication: bool) -> Result<(), BackupError> {
        let (mut deadline, mut is_leader_stale) = (Instant::now() + STALL_TIMEOUT, false);
        loop {
            let before = (self.progress.log_end_offset, self.progress.high_watermark);
            let result = self.attempt(is_leader_stale).await;
            is_leader_stale = result.is_err();
            let error = match result {
                Ok(()) if self.progress.is_replicated || !awaits_replication => return Ok(()),
                Ok(()) => BackupError::Rejected(format!(
                    "{}: its followers are not catching up",
                    self.context()
                )),
                Err(BackupError::Cluster(error)) if error.is_retriable() => error.into(),
                Err(error) => return Err(error),
            };
            if (self.progress.log_end_offset, self.progress.high_watermark) > before {
                deadline = Instant::now() + STALL_TIMEOUT;
            } else if Instant::now() >= deadline {
                return Err(error);
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }

    async fn attempt(&mut self, is_leader_stale: bool) -> Result<(), BackupError> {
        let (leader, epoch) = self.find_leader(is_leader_stale).await?;
        let request = RestorePartitionRequest {
            topic_id: self.new_topic_id,
            partition_index: self.index,
            current_leader_epoch: epoch,
            ..RestorePartitionRequest::default()
        };
        if self.appended_in_epoch != Some(epoch) {
            let (log_start_offset, last) = (self.log.start, self.log.segments.last());
            let last_segment_id = last.map_or(Uuid::ZERO, |segment| segment.id);
            self.send(
                leader,
                &RestorePartitionRequest {
                    log_start_offset,
                    last_segment_id,
                    ..request.clone()
                },
            )
            .await?;
            let log_end = self.progress.log_end_offset;
            for chunk in self
                .log
                .chunks
                .iter()
                .filter(|chunk| chunk.end_offset > log_end)
            {
                let batches = self.plan.store.read(&chunk.key).await?.into();
                self.send(
                    leader,
                    &RestorePartitionRequest {
                        batches,
                        ..request.clone()
                    },
                )
                .await?;
            }
            self.appended_in_epoch = Some(epoch);
        }
        let (marker_epoch, marker_time) =
            (self.topic.abort_marker_epoch().0, self.plan.backup.time_ms);
        self.send(
            leader,
            &RestorePartitionRequest {
                marker_epoch,
                marker_time,
                ..request
            },
        )
        .await
    }

    /// Returns the leader and its epoch.
    async fn find_leader(&self, refresh: bool) -> Result<(i32, i32), client::Error> {
        let client = self.plan.admin.client();
        if refresh {
            client.refresh_topic(&self.topic.name, false).await?;
        }
        let cluster = client.metadata();
        let partition = cluster
            .partition(&self.topic.name, self.index)
            .filter(|partition| partition.leader >= 0);
        let none = || client::Error::Broker {
            context: self.context(),
            code: ErrorCode::LeaderNotAvailable,
            message: None,
        };
        partition
            .map(|partition| (partition.leader, partition.leader_epoch))
            .ok_or_else(none)
    }

    async fn send(
        &mut self,
        leader: i32,
        request: &RestorePartitionRequest<'_>,
    ) -> Result<(), BackupError> {
        let client = self.plan.admin.client();
        let frame = client
            .send(&client.channel(PoolId::SHARED, leader).await?, request)
            .await?;
        let response = frame.decode()?;
        check_response(
            &self.context(),
            response.error_code,
            response.error_message.as_deref(),
        )?;
        self.progress = response.into_owned();
        Ok(())
    }

    fn context(&self) -> String {
        format!("cannot restore {}-{}", self.topic.name, self.index)
    }
}
