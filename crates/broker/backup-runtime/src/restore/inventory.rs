//! Finds the records of each partition in the object store.

use super::{BackupSource, MAX_CONCURRENCY, RestorePlan};
use crate::error::BackupError;
use backup::{Coverage, PartitionBackup, RecoveredLog, SCHEMAS_TOPIC, TopicBackup};
use futures_util::{StreamExt, TryStreamExt, stream};
use remote_log::layout::{self, IndexKind, SegmentDirectory};
use remote_log::{LeaderEpochHistory, RemoteSegment, TopicIdPartition};
use remote_storage::{RemoteSegmentReader, RemoteSegmentRef, RemoteStorageError};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::Uuid;

/// The number of manifests that are read concurrently for each partition.
const MAX_CONCURRENT_MANIFESTS: usize = 8;

impl RestorePlan {
    /// Returns each partition of the backup, with its topic and index.
    pub fn partitions(&self) -> impl Iterator<Item = (&TopicBackup, i32, &PartitionBackup)> {
        let topics = self.backup.topics.iter();
        topics.flat_map(|topic| {
            (0..)
                .zip(&topic.partitions)
                .map(move |(index, partition)| (topic, index, partition))
        })
    }

    pub(super) async fn recover_logs(&mut self) -> Result<(), BackupError> {
        let recoveries = stream::iter(self.partitions()).map(async |(topic, index, partition)| {
            let tp = TopicIdPartition {
                topic: topic.name.clone(),
                topic_id: topic.id,
                partition: index,
            };
            let mut damage = Vec::new();
            let log = match topic.coverage {
                Coverage::Tiered | Coverage::TieredWithDelay => {
                    self.recover_tiered(&tp, partition, &mut damage).await?
                }
                Coverage::Copied => {
                    self.recover_copied_or_tiered(topic, &tp, partition, &mut damage)
                        .await?
                }
                Coverage::CopyDisabled | Coverage::NotTiered => partition.recover_nothing(),
            };
            Ok::<_, BackupError>((tp, log, damage))
        });
        for (tp, log, damage) in recoveries
            .buffered(MAX_CONCURRENCY)
            .try_collect::<Vec<_>>()
            .await?
        {
            self.warnings.extend(
                damage
                    .iter()
                    .map(|reason| format!("{}-{} is damaged: {reason}", tp.topic, tp.partition)),
            );
            self.logs.insert((tp.topic_id, tp.partition), log);
        }
        for topic in &mut self.backup.topics {
            let logs = self.logs.range((topic.id, 0)..=(topic.id, i32::MAX));
            let last_epochs = logs.filter_map(|(_, log)| log.segments.last()?.epochs.last());
            last_epochs.for_each(|(epoch, _)| topic.allow_for_epoch(*epoch));
        }
        let has_schemas = self
            .partitions()
            .any(|(topic, _, log)| topic.name == SCHEMAS_TOPIC && log.high_watermark > 0);
        let has_newer_records = self.partitions().any(|(topic, index, partition)| {
            let last = self.logs[&(topic.id, index)].segments.last();
            last.is_some_and(|last| last.first_offset.0 >= partition.high_watermark)
        });
        if has_schemas && has_newer_records {
            let warning = "some records are newer than the backup, but schemas that were registered after it are lost";
            self.warnings.push(warning.to_owned());
        }
        Ok(())
    }

    /// Returns whether the new cluster may delete the segments of a topic. A topic that is in no backup may be that of
    /// a third cluster with the same prefix.
    fn takes_over_segments(&self, topic_id: Uuid) -> bool {
        let mut selected = self.selected.iter();
        let is_unknown = selected.any(|topic| topic.id == topic_id && !topic.is_backed_up);
        self.options.source == BackupSource::TakeOver && !is_unknown
    }

    /// Recovers the copy of a partition, unless its remote segments have more of the backup's records.
    async fn recover_copied_or_tiered(
        &self,
        topic: &TopicBackup,
        tp: &TopicIdPartition,
        partition: &PartitionBackup,
        damage: &mut Vec<String>,
    ) -> Result<RecoveredLog, BackupError> {
        let copy = self.recover_copied(partition, damage).await?;
        if !topic.needs_segments(partition, &copy) {
            return Ok(copy);
        }

        let tiered = self.recover_tiered(tp, partition, damage).await?;
        if partition.missing_offsets(&tiered) < partition.missing_offsets(&copy) {
            Ok(tiered)
        } else {
            Ok(copy)
        }
    }

    /// Reads every chunk, so that damage is found before the cluster is changed.
    async fn recover_copied(
        &self,
        partition: &PartitionBackup,
        damage: &mut Vec<String>,
    ) -> Result<RecoveredLog, BackupError> {
        for (intact, chunk) in partition.copy.chunks.iter().enumerate() {
            match self.store.read(&chunk.key).await {
                Ok(_) => {}
                Err(error) if error.is_damage() => {
                    damage.push(error.to_string());
                    return Ok(partition.recover_chunks(intact));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(partition.recover_chunks(partition.copy.chunks.len()))
    }

    async fn recover_tiered(
        &self,
        tp: &TopicIdPartition,
        partition: &PartitionBackup,
        damage: &mut Vec<String>,
    ) -> Result<RecoveredLog, BackupError> {
        let mut stored = Vec::new();
        for mut directory in partition
            .directories
            .iter()
            .cloned()
            .chain([SegmentDirectory::for_uploads(tp)])
        {
            if let BackupSource::Prefix(prefix) = &self.options.source {
                directory.prefix.get_or_insert_with(|| prefix.clone());
            }
            directory.is_read_only |= !self.takes_over_segments(tp.topic_id);
            stored.extend(self.read_directory(&directory, damage).await?);
        }
        let newest = self
            .recover_latest(tp, partition, stored.clone(), damage)
            .await?;
        let epochs = newest
            .segments
            .iter()
            .flat_map(|segment| &segment.epochs)
            .map(|(epoch, at)| (epoch.0, at.0));
        let Some(truncated_at) = partition.truncation_offset(epochs) else {
            return Ok(newest);
        };
        // Restore the version of the log that has more of the backup's records.
        let history = partition.epoch_history();
        stored.retain(|segment| history.matches_segment(segment));
        let original = self.recover_latest(tp, partition, stored, damage).await?;
        let unchanged = RecoveredLog {
            start: newest.start,
            end: truncated_at,
            ..RecoveredLog::default()
        };
        let is_intact =
            partition.missing_offsets(&original) < partition.missing_offsets(&unchanged);
        let (log, which) = if is_intact {
            (original, "original")
        } else {
            (newest, "newer")
        };
        damage
            .push(format!("it was truncated to offset {truncated_at} after the backup; restoring the {which} records"));
        Ok(log)
    }

    /// Recovers the log that ends with the latest of the `stored` segments whose leader epochs are intact.
    async fn recover_latest(
        &self,
        tp: &TopicIdPartition,
        partition: &PartitionBackup,
        mut stored: Vec<RemoteSegment>,
        damage: &mut Vec<String>,
    ) -> Result<RecoveredLog, BackupError> {
        let reader = RemoteSegmentReader::new(Arc::clone(&self.store.objects));
        loop {
            let candidates = partition.candidate_segments(stored.clone());
            let Some(latest) = candidates.latest_segment() else {
                return Ok(partition.recover_nothing());
            };
            let source = RemoteSegmentRef {
                topic_partition: Arc::new(tp.clone()),
                segment: Arc::new(latest.clone()),
            };
            let history = LeaderEpochHistory::from_checkpoint(
                &reader.read_index(&source, IndexKind::Epochs).await?,
            );
            let Some(history) = history.filter(|history| history.matches_segment(latest)) else {
                damage.push(format!(
                    "the leader epochs of the segment at offset {} are corrupt",
                    latest.first_offset
                ));
                stored.retain(|segment| segment.id != latest.id);
                continue;
            };
            let log = partition.recover_segments(&candidates, &stored, &history);
            let ends = candidates
                .segments()
                .filter(|one| history.matches_segment(one))
                .map(|one| one.end_offset().0);
            if let Some(gap) = ends.filter(|end| *end < log.start).max() {
                damage.push(format!(
                    "no segment has offset {gap}, so the segments before it are not restored"
                ));
            }
            return Ok(log);
        }
    }

    /// Returns the segments in a directory that have all three objects.
    async fn read_directory(
        &self,
        directory: &SegmentDirectory,
        damage: &mut Vec<String>,
    ) -> Result<Vec<RemoteSegment>, BackupError> {
        let prefix = directory.prefix.as_deref().unwrap_or(self.store.prefix());
        let listed = self
            .store
            .objects
            .list_prefix(&format!("{prefix}{}", directory.path))
            .await?;
        let keys: BTreeSet<String> = listed.into_iter().map(|(key, _)| key).collect();
        let is_complete = |stem: &str| {
            layout::SUFFIXES
                .iter()
                .all(|suffix| keys.contains(&format!("{stem}{suffix}")))
        };
        let manifests = keys.iter().filter(|key| {
            key.strip_suffix(layout::MANIFEST_SUFFIX)
                .is_some_and(is_complete)
        });
        let reads = stream::iter(manifests).map(async |key| {
            (
                key,
                self.store.objects.fetch_manifest_by_key(key.clone()).await,
            )
        });
        let (mut reads, mut segments) = (reads.buffered(MAX_CONCURRENT_MANIFESTS), Vec::new());
        while let Some((key, read)) = reads.next().await {
            match read.map(|manifest| manifest.segment()) {
                Ok(Some(segment)) => {
                    segments.push(RemoteSegment {
                        custom_metadata: Some(directory.custom_metadata(&segment)),
                        ..segment
                    });
                }
                Ok(None) => damage.push(format!("{key} does not describe its segment")),
                Err(error @ RemoteStorageError::Corrupt { .. }) => damage.push(error.to_string()),
                // A running source has deleted the segment since it was listed.
                Err(RemoteStorageError::NotFound(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(segments)
    }
}
