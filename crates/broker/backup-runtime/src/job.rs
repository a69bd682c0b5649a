//! Takes one backup. A partition or group that cannot be read keeps its previous state, and is reported.

mod groups;
mod leaders;
mod log_copy;
mod repartition;
mod size_limit;

pub use leaders::MAX_PARTITIONS_PER_REQUEST;

use crate::error::BackupError;
use crate::store::{BackupStore, to_json};
use backup::{
    Backup, BackupName, Coverage, InstanceId, LastComplete, OwnershipStatus, PartitionBackup,
    SCHEMAS_TOPIC, TopicBackup, UnreadPredecessors,
};
use client::Admin;
use metadata::MetadataImage;
use remote_storage::MAX_DOCUMENT_BYTES;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::Uuid;

const MAX_CONCURRENT_COPIES: usize = 4;

/// The inputs of one backup.
pub struct BackupJob<'a> {
    /// A connection to the cluster, with the permissions of a broker.
    pub admin: &'a Admin,
    /// The cluster's object store.
    pub store: &'a BackupStore,
    /// Returns the current metadata.
    pub image: &'a dyn Fn() -> Arc<MetadataImage>,
    /// Looks up a broker config.
    pub node_config: &'a dyn Fn(&str) -> Option<String>,
    /// The current time, in milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// The time by which earlier state expires. It is before `time_ms` while the cluster's clocks disagree.
    pub expiry_time_ms: i64,
    /// How long to wait for partition leaders to upload their segments.
    pub upload_timeout: Duration,
    /// How long each step may keep starting to read groups or to copy compacted partitions. The rest keep their
    /// previous state, so that users cannot delay a backup forever by storing more.
    pub copy_timeout: Duration,
    /// `thalweg.backup.compacted.max.bytes`.
    pub compacted_max_bytes: u64,
    /// `remote.log.manager.copy.max.bytes.per.second`.
    pub bytes_per_second: u64,
}

/// A partition that is being backed up.
struct PartitionTask<'a> {
    topic: &'a str,
    topic_id: Uuid,
    index: i32,
    coverage: Coverage,
    delete_retention_ms: i64,
    /// The size of the leader's local log, once the leader has described the partition.
    local_bytes: Option<u64>,
    /// Whether the log has lost records that the previous backup has.
    has_lost_records: bool,
    backup: &'a mut PartitionBackup,
}

/// The steps in which a backup stores records, in order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    /// Repartition topics come first, because the results of the records that they have deleted are in other topics.
    Repartition,
    /// Some compacted topics hold the progress of what is written to the remaining topics.
    Copied,
    Remaining,
    /// The schemas come last, so that they include the schema of every record.
    Schemas,
}

impl PartitionTask<'_> {
    fn stage(&self) -> Stage {
        if self.topic == SCHEMAS_TOPIC {
            Stage::Schemas
        } else if self.coverage != Coverage::Copied {
            Stage::Remaining
        } else if config::is_repartition_topic(self.topic) {
            Stage::Repartition
        } else {
            Stage::Copied
        }
    }
}

impl BackupJob<'_> {
    /// Takes a backup of cluster `instance`, with the random ID `id`.
    ///
    /// # Errors
    /// Fails if the backup object cannot be written, the cluster is being restored, or it has been taken over.
    pub async fn run(
        &self,
        instance: InstanceId,
        id: Uuid,
    ) -> Result<(BackupName, Backup), BackupError> {
        let mut backup = self.capture_metadata(instance).await?;
        let names = self.store.list_backups(Some(instance)).await?;
        let sequence = match names.last() {
            Some(last) => last.sequence.saturating_add(1),
            None => 1,
        };
        let name = BackupName {
            instance,
            sequence,
            id,
        };

        let (previous_name, previous) = self.read_previous(&names).await?.unzip();
        let last_complete = self.last_complete(previous.as_ref(), previous_name.unwrap_or(name));

        if self.compacted_max_bytes > 0 {
            let group_ids = self.known_group_ids(previous.as_ref()).await;
            backup.cover_application_topics(&group_ids);
        }
        let stored_chunks = self.store.list(&backup::records_dir(instance)).await?;
        backup.inherit(previous, &stored_chunks, self.expiry_time_ms);
        if previous_name.is_none() {
            backup.unread_predecessors = names.last().map(|last| UnreadPredecessors {
                time_ms: self.time_ms,
                last_sequence: last.sequence,
            });
        }

        // Offsets come before records, so that an application repeats work after a restore instead of skipping it.
        self.read_groups(&mut backup).await;
        let truncated = self.store_records(name, &mut backup).await;
        self.mark_running_applications(&mut backup).await;

        // This retains the previous backup, which still has the lost records.
        if let Some(partition) = truncated
            && let Some(previous_name) = previous_name
        {
            backup.add_loss(partition, previous_name.id);
        }

        // Logs are read by name, so a topic that was deleted meanwhile may have the records of its successor.
        let image = (self.image)();
        backup
            .topics
            .retain(|topic| image.topics().by_id(topic.id).is_some());
        size_limit::fit(&mut backup, MAX_DOCUMENT_BYTES, last_complete);

        self.store
            .write(&name.key(), &to_json(&backup), self.bytes_per_second)
            .await?;
        Ok((name, backup))
    }

    /// Returns the last backup that omitted nothing. `name` is that of `previous`, or else of this backup.
    fn last_complete(&self, previous: Option<&Backup>, name: BackupName) -> LastComplete {
        let Some(previous) = previous else {
            return LastComplete {
                time_ms: self.time_ms,
                backup_id: name.id,
            };
        };

        match &previous.omission {
            Some(omission) => omission.last_complete,
            None => LastComplete {
                time_ms: previous.time_ms,
                backup_id: name.id,
            },
        }
    }

    /// Stores the records of all partitions. Returns the name of a partition that has lost records, if there is one.
    async fn store_records(&self, name: BackupName, backup: &mut Backup) -> Option<String> {
        let mut stages = BTreeMap::<Stage, Vec<_>>::new();
        for task in tasks(&mut backup.topics) {
            stages.entry(task.stage()).or_default().push(task);
        }

        let mut truncated = None;
        for (stage, mut tasks) in stages {
            if stage == Stage::Repartition {
                self.copy_repartition_logs(name, &mut tasks).await;
            } else {
                self.prepare_partitions(tasks.iter_mut().collect()).await;
                self.copy_logs(name, &mut tasks).await;
            }

            for task in tasks {
                if task.has_lost_records && truncated.is_none() {
                    truncated = Some(format!("{}-{}", task.topic, task.index));
                }
                if task.backup.problem.is_none() {
                    task.backup.complete_at_ms = self.time_ms;
                }
            }
        }

        truncated
    }

    /// Reads the newest intact one of `names`, from which the next backup inherits. Returns `None` if it cannot.
    async fn read_previous(
        &self,
        names: &[BackupName],
    ) -> Result<Option<(BackupName, Backup)>, BackupError> {
        // The deletion of old backups reports the skipped ones.
        let mut skipped = Vec::new();

        match self.store.read_latest(names, &mut skipped).await {
            Err(error) if error.lacks_key_pair() => Ok(None),
            // Inheriting from an unencrypted backup would encrypt whatever a writer to the bucket has put there.
            Err(BackupError::Unencrypted(_)) => Ok(None),
            read => read,
        }
    }

    /// Starts a backup with the cluster's metadata. Fails if the cluster has been taken over, or is being restored.
    async fn capture_metadata(&self, instance: InstanceId) -> Result<Backup, BackupError> {
        let status = self
            .store
            .ownership_status(instance, self.expiry_time_ms)
            .await?;
        if status == OwnershipStatus::Superseded
            && let Some(problem) = status.problem()
        {
            return Err(BackupError::Rejected(problem.to_owned()));
        }

        // A restore creates its topics before it takes over. Reading in the opposite order ensures that only the backup
        // of a completely restored cluster claims to replace its predecessors.
        let ownership = self.store.read_ownership(instance).await?;
        let image = (self.image)();
        if backup::is_restore_in_progress(&image) {
            let reason = "the cluster is being restored; if `thalweg cluster restore` was interrupted, run it again";
            return Err(BackupError::Rejected(reason.to_owned()));
        }

        let copies_compacted = self.compacted_max_bytes > 0;
        let captured = Backup::from_image(&image, self.node_config, copies_compacted)?;

        let cluster_id = self.admin.client().metadata().cluster_id.clone();
        let predecessors = match ownership {
            Some(ownership) => ownership.former.into_keys().collect(),
            None => Vec::new(),
        };
        Ok(Backup {
            cluster_id: cluster_id.unwrap_or_default(),
            predecessors,
            time_ms: self.time_ms,
            ..captured
        })
    }
}

/// Returns a task for each partition of `topics`.
fn tasks(topics: &mut [TopicBackup]) -> Vec<PartitionTask<'_>> {
    let mut tasks = Vec::new();

    for topic in topics {
        for (index, backup) in (0..).zip(&mut topic.partitions) {
            tasks.push(PartitionTask {
                topic: &topic.name,
                topic_id: topic.id,
                index,
                coverage: topic.coverage,
                delete_retention_ms: topic.delete_retention_ms,
                local_bytes: None,
                has_lost_records: false,
                backup,
            });
        }
    }
    tasks
}
