//! Polls partition leaders with PrepareBackup until they have described their logs and uploaded their tiered records.

use super::{BackupJob, PartitionTask};
use crate::error::{BackupError, check_response};
use backup::{Coverage, SegmentId};
use client::PoolId;
use futures_util::future::join_all;
use metadata::MetadataImage;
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
/// The upload offset of a request that only describes a partition.
const NO_UPLOAD: i64 = -1;

impl BackupJob<'_> {
    /// Updates each partition from its leader. A partition has a problem afterward if that did not succeed in time.
    pub(super) async fn prepare_partitions(&self, mut tasks: Vec<&mut PartitionTask<'_>>) {
        for task in &mut tasks {
            task.backup.problem = Some("the partition has no leader".to_owned());
        }

        let started = Instant::now();
        let mut pause = Duration::ZERO;
        while started.elapsed() < self.upload_timeout {
            let image = (self.image)();
            let may_describe = started.elapsed() < DESCRIBE_TIMEOUT;

            let mut by_leader = pending_by_leader(&mut tasks, &image, may_describe);
            if by_leader.is_empty() {
                return;
            }
            // Partitions without a leader have kept the loop running, because an election may give them one.
            by_leader.remove(&NodeId::NONE);

            tokio::time::sleep(pause).await;
            pause = (2 * pause).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL);

            let polls = by_leader
                .into_iter()
                .map(|(leader, tasks)| self.poll_leader(leader, tasks));
            join_all(polls).await;
        }
    }

    /// Updates partitions from their leader. If a request fails, its error replaces the problems that remain.
    async fn poll_leader(&self, leader: NodeId, mut tasks: Vec<&mut PartitionTask<'_>>) {
        let Err(error) = self.try_poll_leader(leader, &mut tasks).await else {
            return;
        };

        for task in tasks {
            if let Some(problem) = &mut task.backup.problem {
                *problem = error.to_string();
            }
        }
    }

    /// Sends PrepareBackup for `tasks` to their leader, and updates each of them with its result or its error.
    async fn try_poll_leader(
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
            let request = PrepareBackupRequest {
                partitions: tasks.iter().map(|task| task.to_request()).collect(),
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

/// Groups the partitions that still have a problem by their leader. Omits those of deleted topics, and, unless
/// `may_describe` is set, those that no leader has described yet.
fn pending_by_leader<'t, 'a>(
    tasks: &'t mut [&mut PartitionTask<'a>],
    image: &MetadataImage,
    may_describe: bool,
) -> BTreeMap<NodeId, Vec<&'t mut PartitionTask<'a>>> {
    let mut by_leader = BTreeMap::<NodeId, Vec<_>>::new();

    for task in tasks {
        // A partition without a responding leader is given up early. Only uploads get the whole timeout.
        let is_pending = task.backup.problem.is_some() && (may_describe || task.is_described());
        if is_pending && let Some(leader) = task.leader(image) {
            by_leader.entry(leader).or_default().push(&mut **task);
        }
    }

    by_leader
}

impl PartitionTask<'_> {
    fn is_described(&self) -> bool {
        self.local_bytes.is_some()
    }

    /// Returns the partition's leader, which may be [`NodeId::NONE`]. Returns `None` if its topic has been deleted.
    fn leader(&self, image: &MetadataImage) -> Option<NodeId> {
        let topic = image.topics().by_id(self.topic_id)?;
        Some(topic.partition(self.index)?.leader)
    }

    fn to_request(&self) -> BackupPartition {
        let upload_offset = if self.is_described() {
            self.backup.high_watermark
        } else {
            NO_UPLOAD
        };

        BackupPartition {
            topic_id: self.topic_id,
            partition_index: self.index,
            upload_offset,
            ..BackupPartition::default()
        }
    }

    /// Applies the leader's description of the log. The partition keeps a problem until its records are uploaded.
    fn update(&mut self, log: PreparedPartition<'_>) {
        let epochs = log
            .epochs
            .iter()
            .map(|entry| (entry.leader_epoch, entry.start_offset));
        let has_records = matches!(
            self.coverage,
            Coverage::Tiered | Coverage::TieredWithDelay | Coverage::Copied
        );
        if has_records && self.backup.truncation_offset(epochs.clone()).is_some() {
            self.has_lost_records = true;
        }

        let target = self.target_offset(&log);

        let directories = log
            .directories
            .into_iter()
            .map(|directory| SegmentDirectory {
                prefix: directory.prefix.map(Into::into),
                path: directory.path.into(),
                is_read_only: directory.is_read_only,
            });
        self.local_bytes = Some(log.local_bytes.unsigned_abs());
        self.backup.log_start = log.log_start_offset;
        self.backup.high_watermark = target;
        self.backup.epochs = epochs.collect();
        self.backup.directories = directories.collect();
        self.backup.truncated_segments =
            log.truncated_segments.into_iter().map(SegmentId).collect();

        self.backup.problem = self.upload_problem(log.uploaded_end_offset);
    }

    /// Returns the offset up to which the backup must have the records of `log`.
    fn target_offset(&self, log: &PreparedPartition<'_>) -> i64 {
        // The first response fixes the target, or the backup of a busy partition would never finish.
        let mut target = log.high_watermark;
        if self.is_described() {
            target = target.min(self.backup.high_watermark);
        }

        target.max(log.log_start_offset)
    }

    /// Returns the problem of a tiered partition whose uploads end before the backup's high watermark.
    fn upload_problem(&self, uploaded_end: i64) -> Option<String> {
        if self.coverage != Coverage::Tiered || uploaded_end >= self.backup.high_watermark {
            return None;
        }

        Some(format!(
            "records from offset {uploaded_end} were not uploaded in time; check for slow uploads and open transactions"
        ))
    }
}
