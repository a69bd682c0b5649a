//! Polls partition leaders with PrepareBackup until they have described their logs and uploaded their tiered records.

use super::{BackupJob, PartitionTask};
use crate::error::{BackupError, check_response};
use backup::{Coverage, SegmentId};
use client::PoolId;
use futures_util::future::join_all;
use protocol::messages::prepare_backup_request::{BackupPartition, PrepareBackupRequest};
use protocol::messages::prepare_backup_response::PreparedPartition;
use remote_log::layout::SegmentDirectory;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;
use types::NodeId;

/// The maximum number of partitions in a PrepareBackup request. It bounds how long the leader's rolls delay its reads.
pub const MAX_PARTITIONS_PER_REQUEST: usize = 200;
/// How long to wait for a partition's leader to describe it. This is enough for a failover.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(15);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(2);

impl BackupJob<'_> {
    /// Updates each partition from its leader. A partition has a problem afterward if that did not succeed in time.
    pub(super) async fn prepare_partitions(&self, mut tasks: Vec<&mut PartitionTask<'_>>) {
        tasks
            .iter_mut()
            .for_each(|task| task.backup.problem = Some("the partition has no leader".to_owned()));
        let (started, mut pause) = (Instant::now(), Duration::ZERO);
        while started.elapsed() < self.upload_timeout {
            let (image, mut by_leader) = ((self.image)(), BTreeMap::<NodeId, Vec<_>>::new());
            let may_describe = started.elapsed() < DESCRIBE_TIMEOUT;
            for task in &mut tasks {
                let is_pending =
                    task.backup.problem.is_some() && (may_describe || task.local_bytes.is_some());
                let partition = image
                    .topics()
                    .by_id(task.topic_id)
                    .and_then(|topic| topic.partition(task.index));
                if let Some(partition) = partition.filter(|_| is_pending) {
                    by_leader
                        .entry(partition.leader)
                        .or_default()
                        .push(&mut **task);
                }
            }
            if by_leader.is_empty() {
                return;
            }
            by_leader.remove(&NodeId::NONE);
            tokio::time::sleep(pause).await;
            pause = (2 * pause).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);
            join_all(by_leader.into_iter().map(async |(leader, mut tasks)| {
                if let Err(error) = self.poll_leader(leader, &mut tasks).await {
                    let problems = tasks
                        .iter_mut()
                        .filter_map(|task| task.backup.problem.as_mut());
                    problems.for_each(|problem| *problem = error.to_string());
                }
            }))
            .await;
        }
    }

    async fn poll_leader(
        &self,
        leader: NodeId,
        tasks: &mut [&mut PartitionTask<'_>],
    ) -> Result<(), BackupError> {
        let client = self.admin.client();
        let context = format!("broker {leader} failed");

        // The leader comes from this node's metadata. It may have been down, or had another address, when the client
        // last looked.
        let channel = match client.channel(PoolId::SHARED, leader.0).await {
            Ok(channel) => channel,
            Err(_) => {
                client.refresh_topics(&[]).await?;
                client.channel(PoolId::SHARED, leader.0).await?
            }
        };

        for tasks in tasks.chunks_mut(MAX_PARTITIONS_PER_REQUEST) {
            let partitions = tasks.iter().map(|task| BackupPartition {
                topic_id: task.topic_id,
                partition_index: task.index,
                upload_offset: task.local_bytes.map_or(-1, |_| task.backup.high_watermark),
                ..BackupPartition::default()
            });
            let request = PrepareBackupRequest {
                partitions: partitions.collect(),
                ..PrepareBackupRequest::default()
            };
            let frame = client.send(&channel, &request).await?;
            let response = frame.decode()?;
            check_response(
                &context,
                response.error_code,
                response.error_message.as_deref(),
            )?;
            for (task, result) in tasks.iter_mut().zip(response.results) {
                match check_response(&context, result.error_code, result.error_message.as_deref()) {
                    Ok(()) => task.update(result),
                    Err(error) => task.backup.problem = Some(error.to_string()),
                }
            }
        }
        Ok(())
    }
}

impl PartitionTask<'_> {
    fn update(&mut self, log: PreparedPartition<'_>) {
        let epochs = log
            .epochs
            .iter()
            .map(|entry| (entry.leader_epoch, entry.start_offset));
        let has_records = matches!(
            self.coverage,
            Coverage::Tiered | Coverage::TieredWithDelay | Coverage::Copied
        );
        self.has_lost_records |=
            has_records && self.backup.truncation_offset(epochs.clone()).is_some();
        // The first response fixes the target, or the backup of a busy partition would never finish.
        let target = self
            .local_bytes
            .map_or(i64::MAX, |_| self.backup.high_watermark);
        let target = target.min(log.high_watermark).max(log.log_start_offset);
        self.local_bytes = Some(log.local_bytes.unsigned_abs());
        (self.backup.log_start, self.backup.high_watermark) = (log.log_start_offset, target);
        self.backup.epochs = epochs.collect();
        let directories = log
            .directories
            .into_iter()
            .map(|directory| SegmentDirectory {
                prefix: directory.prefix.map(Into::into),
                path: directory.path.into(),
                is_read_only: directory.is_read_only,
            });
        self.backup.directories = directories.collect();
        self.backup.truncated_segments =
            log.truncated_segments.into_iter().map(SegmentId).collect();
        self.backup.problem = (self.coverage == Coverage::Tiered && log.uploaded_end_offset < target).then(|| {
            let from = log.uploaded_end_offset;
            format!(
                "records from offset {from} were not uploaded in time; check for slow uploads and open transactions"
            )
        });
    }
}
