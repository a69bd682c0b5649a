//! Finds the records of each partition in the object store.

use super::options::BackupSource;
use super::transactions::{TransactionScan, last_transaction_in_snapshot};
use super::{MAX_CONCURRENCY, RestorePlan};
use crate::error::BackupError;
use backup::{Coverage, PartitionBackup, RecoveredLog, SCHEMAS_TOPIC, TopicBackup};
use futures_util::{StreamExt, TryStreamExt, stream};
use remote_log::layout::{self, IndexKind, SegmentDirectory};
use remote_log::{LeaderEpochHistory, RemoteLog, RemoteSegment, RemoteTopicPartition};
use remote_storage::{RemoteSegmentReader, RemoteSegmentRef, RemoteStorageError};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::Uuid;

/// The number of manifests that are read concurrently for each partition.
const MAX_CONCURRENT_MANIFESTS: usize = 8;

/// What can be restored of one partition.
struct RecoveredPartition {
    tp: RemoteTopicPartition,
    log: RecoveredLog,
    /// The reasons why the log may lack records.
    damage: Vec<String>,
}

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

    /// Determines the records that can be restored for each partition, and warns about damage.
    pub(super) async fn recover_logs(&mut self) -> Result<(), BackupError> {
        let recovered: Vec<RecoveredPartition> = stream::iter(self.partitions())
            .map(|(topic, index, partition)| self.recover_partition(topic, index, partition))
            .buffered(MAX_CONCURRENCY)
            .try_collect()
            .await?;

        for RecoveredPartition { tp, log, damage } in recovered {
            for reason in damage {
                self.warnings.push(format!(
                    "{}-{} is damaged: {reason}",
                    tp.topic, tp.partition
                ));
            }
            self.logs.insert((tp.topic_id, tp.partition), log);
        }

        self.allow_for_recovered_epochs();

        if self.may_have_lost_schemas() {
            let warning = "some records are newer than the backup, but schemas that were registered after it are lost";
            self.warnings.push(warning.to_owned());
        }
        Ok(())
    }

    /// Determines the records that can be restored for one partition, from the place where its topic is backed up.
    async fn recover_partition(
        &self,
        topic: &TopicBackup,
        index: i32,
        partition: &PartitionBackup,
    ) -> Result<RecoveredPartition, BackupError> {
        let tp = RemoteTopicPartition {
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
        Ok(RecoveredPartition { tp, log, damage })
    }

    /// Raises the leader epoch of each topic whose recovered records have a much higher one than its backup.
    fn allow_for_recovered_epochs(&mut self) {
        for topic in &mut self.backup.topics {
            for (_, log) in self.logs.range((topic.id, 0)..=(topic.id, i32::MAX)) {
                if let Some(segment) = log.segments.last()
                    && let Some((epoch, _)) = segment.epochs.last()
                {
                    topic.allow_for_epoch(*epoch);
                }
            }
        }
    }

    /// Returns whether the old cluster had schemas, and a segment that is newer than the backup is restored.
    fn may_have_lost_schemas(&self) -> bool {
        let has_schemas = self.partitions().any(|(topic, _, partition)| {
            topic.name == SCHEMAS_TOPIC && partition.high_watermark > 0
        });
        let has_newer_records = self.partitions().any(|(topic, index, partition)| {
            let last = self.logs[&(topic.id, index)].segments.last();
            last.is_some_and(|last| last.first_offset.0 >= partition.high_watermark)
        });

        has_schemas && has_newer_records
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
        tp: &RemoteTopicPartition,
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
        let mut scan = TransactionScan::default();
        let mut intact = 0;

        for chunk in &partition.copy.chunks {
            match self.store.read(&chunk.key).await {
                Ok(batches) => scan.add_chunk(&batches),
                Err(error) if error.is_damage() => {
                    damage.push(error.to_string());
                    break;
                }
                Err(error) => return Err(error),
            }
            intact += 1;
        }

        Ok(RecoveredLog {
            last_transaction: scan.last_transaction(),
            ..partition.recover_chunks(intact)
        })
    }

    /// Recovers a partition from its remote segments. If the log was truncated after the backup, the store has two
    /// versions of it, and the one that has more of the backup's records is restored.
    async fn recover_tiered(
        &self,
        tp: &RemoteTopicPartition,
        partition: &PartitionBackup,
        damage: &mut Vec<String>,
    ) -> Result<RecoveredLog, BackupError> {
        let mut stored = self.read_stored_segments(tp, partition, damage).await?;
        let newest = self
            .recover_latest(tp, partition, stored.clone(), damage)
            .await?;

        let epochs = newest
            .segments
            .iter()
            .flat_map(|segment| &segment.epochs)
            .map(|(epoch, start)| (epoch.0, start.0));
        let Some(truncated_at) = partition.truncation_offset(epochs) else {
            return Ok(newest);
        };

        let history = partition.epoch_history();
        stored.retain(|segment| history.matches_segment(segment));
        let original = self.recover_latest(tp, partition, stored, damage).await?;

        // The newer version has the backup's records only below the truncation.
        let unchanged = RecoveredLog {
            start: newest.start,
            end: truncated_at,
            ..RecoveredLog::default()
        };
        let prefers_original =
            partition.missing_offsets(&original) < partition.missing_offsets(&unchanged);

        let version = if prefers_original {
            "original"
        } else {
            "newer"
        };
        damage.push(format!(
            "it was truncated to offset {truncated_at} after the backup; restoring the {version} \
             records"
        ));
        Ok(if prefers_original { original } else { newest })
    }

    /// Returns the complete segments in all directories of a partition.
    async fn read_stored_segments(
        &self,
        tp: &RemoteTopicPartition,
        partition: &PartitionBackup,
        damage: &mut Vec<String>,
    ) -> Result<Vec<RemoteSegment>, BackupError> {
        let mut directories = partition.directories.clone();
        directories.push(SegmentDirectory::for_uploads(tp));

        let mut segments = Vec::new();
        for mut directory in directories {
            if let BackupSource::Prefix(prefix) = &self.options.source {
                directory.prefix.get_or_insert_with(|| prefix.clone());
            }
            if !self.takes_over_segments(tp.topic_id) {
                directory.is_read_only = true;
            }

            segments.extend(self.read_directory(&directory, damage).await?);
        }
        Ok(segments)
    }

    /// Recovers the log that ends with the latest of the `stored` segments whose leader epochs are intact.
    async fn recover_latest(
        &self,
        tp: &RemoteTopicPartition,
        partition: &PartitionBackup,
        mut stored: Vec<RemoteSegment>,
        damage: &mut Vec<String>,
    ) -> Result<RecoveredLog, BackupError> {
        loop {
            let candidates = partition.candidate_segments(stored.clone());
            let Some(latest) = candidates.latest_segment() else {
                return Ok(partition.recover_nothing());
            };

            let Some(history) = self.read_epoch_history(tp, latest).await? else {
                damage.push(format!(
                    "the leader epochs of the segment at offset {} are corrupt",
                    latest.first_offset
                ));
                stored.retain(|segment| segment.id != latest.id);
                continue;
            };

            let snapshot = self.read_index(tp, latest, IndexKind::Producers).await?;
            let log = RecoveredLog {
                last_transaction: last_transaction_in_snapshot(&snapshot),
                ..partition.recover_segments(&candidates, &stored, &history)
            };
            if let Some(gap) = last_gap_before(log.start, &candidates, &history) {
                damage.push(format!(
                    "no segment has offset {gap}, so the segments before it are not restored"
                ));
            }
            return Ok(log);
        }
    }

    /// Reads the leader epochs that are stored with a segment. Returns `None` if they are corrupt or contradict it.
    async fn read_epoch_history(
        &self,
        tp: &RemoteTopicPartition,
        segment: &RemoteSegment,
    ) -> Result<Option<LeaderEpochHistory>, BackupError> {
        let checkpoint = self.read_index(tp, segment, IndexKind::Epochs).await?;

        let history = LeaderEpochHistory::from_checkpoint(&checkpoint);
        Ok(history.filter(|history| history.matches_segment(segment)))
    }

    async fn read_index(
        &self,
        tp: &RemoteTopicPartition,
        segment: &RemoteSegment,
        kind: IndexKind,
    ) -> Result<Vec<u8>, BackupError> {
        let reader = RemoteSegmentReader::new(Arc::clone(&self.store.objects));
        let source = RemoteSegmentRef {
            topic_partition: Arc::new(tp.clone()),
            segment: Arc::new(segment.clone()),
        };

        Ok(reader.read_index(&source, kind).await?.to_vec())
    }

    /// Returns the segments in a directory that have all three objects.
    async fn read_directory(
        &self,
        directory: &SegmentDirectory,
        damage: &mut Vec<String>,
    ) -> Result<Vec<RemoteSegment>, BackupError> {
        let prefix = directory.prefix.as_deref().unwrap_or(self.store.prefix());
        let path = format!("{prefix}{}", directory.path);
        let objects = self.store.objects.list_prefix(&path).await?;
        let keys: BTreeSet<String> = objects.into_iter().map(|(key, _)| key).collect();

        let manifest_keys = keys.iter().filter(|key| is_complete_manifest(key, &keys));
        let reads = stream::iter(manifest_keys).map(async |key| {
            let manifest = self.store.objects.fetch_manifest_by_key(key.clone()).await;
            (key, manifest)
        });
        let mut reads = reads.buffered(MAX_CONCURRENT_MANIFESTS);

        let mut segments = Vec::new();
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

/// Returns the highest end offset below `log_start` among the `candidates` that match `history`.
fn last_gap_before(
    log_start: i64,
    candidates: &RemoteLog,
    history: &LeaderEpochHistory,
) -> Option<i64> {
    let matching = candidates
        .segments()
        .filter(|segment| history.matches_segment(segment));
    let ends = matching.map(|segment| segment.end_offset().0);
    ends.filter(|end| *end < log_start).max()
}

/// Returns whether `key` is the manifest of a segment that has all of its objects among `keys`.
fn is_complete_manifest(key: &str, keys: &BTreeSet<String>) -> bool {
    let Some(stem) = key.strip_suffix(layout::MANIFEST_SUFFIX) else {
        return false;
    };

    layout::SUFFIXES
        .iter()
        .all(|suffix| keys.contains(&format!("{stem}{suffix}")))
}
