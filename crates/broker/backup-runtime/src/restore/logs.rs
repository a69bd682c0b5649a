//! Restores the partitions: records their remote segments, and drives their leaders with RestorePartition.

use super::{MAX_CONCURRENCY, RestorePlan};
use crate::error::{BackupError, check_response};
use backup::{RecoveredLog, TopicBackup};
use client::{FailurePolicy, PoolId, Producer, ProducerOptions, ProducerRecord, TopicMetadata};
use futures_util::{StreamExt, TryStreamExt, stream};
use protocol::messages::restore_partition_request::RestorePartitionRequest;
use protocol::messages::restore_partition_response::RestorePartitionResponse;
use remote_log::{METADATA_TOPIC, RemoteLogMetadataEvent, RemoteTopicPartition};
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

/// The point up to which [`PartitionRestore::run`] drives a partition.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    /// The leader has all records.
    Appended,
    /// The followers have them too.
    Replicated,
}

/// The leader of a partition.
#[derive(Clone, Copy)]
struct Leader {
    id: i32,
    epoch: i32,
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

        let metadata_partitions = metadata_topic
            .partitions
            .len()
            .try_into()
            .unwrap_or(i32::MAX);
        self.adopt_segments(&partitions, metadata_partitions)
            .await?;
        self.admin.client().refresh_all().await?;

        // Wait for the followers in a second pass, so that they replicate all partitions concurrently.
        for goal in [Goal::Appended, Goal::Replicated] {
            let runs = stream::iter(&mut partitions).map(|partition| partition.run(goal));
            runs.buffer_unordered(MAX_CONCURRENCY)
                .try_collect::<()>()
                .await?;
        }

        let results: Vec<_> = partitions
            .into_iter()
            .map(|restore| (restore.topic.id, restore.index, restore.progress))
            .collect();
        for (topic_id, index, progress) in results {
            self.update_recovered_log(topic_id, index, &progress);
        }
        Ok(())
    }

    /// Replaces the planned offsets of a partition with those that its leader has restored. They differ if an earlier
    /// run restored the log, and a running source has uploaded more since.
    fn update_recovered_log(
        &mut self,
        topic_id: Uuid,
        index: i32,
        progress: &RestorePartitionResponse<'_>,
    ) {
        let Some(log) = self.logs.get_mut(&(topic_id, index)) else {
            return;
        };

        log.start = progress.log_start_offset;
        log.end = progress.recovery_offset;
        log.segments
            .retain(|segment| segment.first_offset.0 < progress.recovery_offset);
    }

    /// Records the remote segments of `partitions` in `__remote_log_metadata`, under the IDs of the new topics.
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

        let now = Timestamp(self.options.time_ms);
        for restore in partitions {
            let tp = RemoteTopicPartition {
                topic: restore.topic.name.clone(),
                topic_id: restore.new_topic_id,
                partition: restore.index,
            };
            let metadata_partition =
                remote_log::metadata_partition(tp.topic_id, tp.partition, metadata_partitions);

            let segments = restore.log.segments.iter().cloned();
            let events =
                segments.flat_map(|segment| RemoteLogMetadataEvent::adoption(segment, now));
            for event in events {
                let value = remote_log::encode(&tp, &event);
                let record = ProducerRecord {
                    partition: Some(metadata_partition),
                    value: Some(&value),
                    timestamp_ms: Some(now.0),
                    ..ProducerRecord::default()
                };
                producer.send(METADATA_TOPIC, &record).await?;
            }
        }

        Ok(producer.flush().await?)
    }
}

impl PartitionRestore<'_> {
    /// Retries until the partition has reached `goal`. Fails if it makes no progress for [`STALL_TIMEOUT`].
    async fn run(&mut self, goal: Goal) -> Result<(), BackupError> {
        let mut deadline = Instant::now() + STALL_TIMEOUT;
        let mut is_leader_stale = false;

        loop {
            let offsets_before = (self.progress.log_end_offset, self.progress.high_watermark);
            let result = self.attempt(is_leader_stale).await;
            is_leader_stale = result.is_err();

            let error = match result {
                Ok(()) if goal == Goal::Appended || self.progress.is_replicated => return Ok(()),
                Ok(()) => BackupError::Rejected(format!(
                    "{}: its followers are not catching up",
                    self.context()
                )),
                Err(BackupError::Cluster(error)) if error.is_retriable() => error.into(),
                Err(error) => return Err(error),
            };

            // A longer log counts as progress, and so does a higher high watermark for the same log end offset.
            let offsets = (self.progress.log_end_offset, self.progress.high_watermark);
            if offsets > offsets_before {
                deadline = Instant::now() + STALL_TIMEOUT;
            } else if Instant::now() >= deadline {
                return Err(error);
            }
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }

    /// Appends the records unless the current leader has them, and then has it abort the open transactions.
    async fn attempt(&mut self, is_leader_stale: bool) -> Result<(), BackupError> {
        let leader = self.find_leader(is_leader_stale).await?;

        if self.appended_in_epoch != Some(leader.epoch) {
            self.append_records(leader).await?;
            self.appended_in_epoch = Some(leader.epoch);
        }

        let request = RestorePartitionRequest {
            marker_epoch: self.topic.abort_marker_epoch().0,
            marker_time: self.plan.backup.time_ms,
            ..self.empty_request(leader)
        };
        self.send(leader, &request).await
    }

    /// Starts the leader's log, and appends the chunks that it lacks.
    async fn append_records(&mut self, leader: Leader) -> Result<(), BackupError> {
        let last_segment = self.log.segments.last();
        let start_request = RestorePartitionRequest {
            log_start_offset: self.log.start,
            last_segment_id: last_segment.map_or(Uuid::ZERO, |segment| segment.id),
            ..self.empty_request(leader)
        };
        self.send(leader, &start_request).await?;

        let log_end = self.progress.log_end_offset;
        for chunk in &self.log.chunks {
            // An earlier attempt has already appended this chunk.
            if chunk.end_offset <= log_end {
                continue;
            }

            let batches = self.plan.store.read(&chunk.key).await?.into();
            let append_request = RestorePartitionRequest {
                batches,
                ..self.empty_request(leader)
            };
            self.send(leader, &append_request).await?;
        }
        Ok(())
    }

    /// Returns a request that only identifies the partition and its leader epoch.
    fn empty_request(&self, leader: Leader) -> RestorePartitionRequest<'static> {
        RestorePartitionRequest {
            topic_id: self.new_topic_id,
            partition_index: self.index,
            current_leader_epoch: leader.epoch,
            ..RestorePartitionRequest::default()
        }
    }

    /// Looks the leader up in the client's metadata, after refreshing that if `refresh` is set.
    async fn find_leader(&self, refresh: bool) -> Result<Leader, client::Error> {
        let client = self.plan.admin.client();
        if refresh {
            client.refresh_topic(&self.topic.name, false).await?;
        }

        let cluster = client.metadata();
        match cluster.partition(&self.topic.name, self.index) {
            Some(partition) if partition.leader >= 0 => Ok(Leader {
                id: partition.leader,
                epoch: partition.leader_epoch,
            }),
            Some(_) | None => Err(client::Error::Broker {
                context: self.context(),
                code: ErrorCode::LeaderNotAvailable,
                message: None,
            }),
        }
    }

    async fn send(
        &mut self,
        leader: Leader,
        request: &RestorePartitionRequest<'_>,
    ) -> Result<(), BackupError> {
        let client = self.plan.admin.client();
        let channel = client.channel(PoolId::SHARED, leader.id).await?;
        let frame = client.send(&channel, request).await?;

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
