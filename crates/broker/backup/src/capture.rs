//! Decides what a new backup contains, and reports what it lacks.

use crate::format::{
    AclBackup, Backup, Configs, Coverage, DataLoss, FORMAT_VERSION, LogCopy, PartitionBackup,
    QuotaBackup, RecordChunk, TopicBackup, UserBackup,
};
use crate::retention::retention_defaults;
use config::{RestoreOrigin, RestoreSource, TopicConfig};
use metadata::{MetadataImage, TopicImage};
use remote_log::{LeaderEpochHistory, RemoteSegment};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use types::{CollectMap, ConfigError, LeaderEpoch, Offset, Uuid};

/// The schema registry's topic. It is copied whatever its size.
pub const SCHEMAS_TOPIC: &str = "_schemas";

const TOPIC_RESOURCE_TYPE: i8 = 2;
const BROKER_RESOURCE_TYPE: i8 = 4;
const CLIENT_METRICS_RESOURCE_TYPE: i8 = 16;
const GROUP_RESOURCE_TYPE: i8 = 32;
/// The number of chunks that may follow a full copy. It bounds the requests of a restore.
const MAX_INCREMENTAL_CHUNKS: usize = 500;
/// The bytes by which the increments may exceed the full copy, so that small logs are not copied again and again.
const INCREMENT_ALLOWANCE_BYTES: u64 = 16 << 20;
/// The age at which even an unchanged log is copied again, so that neither a damaged chunk nor a record that compaction
/// has removed stays in the backups forever.
const MAX_COPY_AGE_MS: i64 = 7 * 86_400_000;
/// How long the last backup before a loss of records is retained, and the maximum number of such backups.
const LOSS_RETENTION_MS: u64 = 7 * 86_400_000;
const MAX_LOSSES: usize = 10;

/// Returns whether backups include a topic. They omit the topics whose records only make sense in their own cluster.
#[must_use]
pub fn is_backed_up(topic: &str) -> bool {
    const OMITTED: [&str; 4] = [
        remote_log::METADATA_TOPIC,
        "__thalweg_group_lag",
        "__thalweg_mirrors",
        "_thalweg_sql_status",
    ];
    !metadata::is_internal_topic(topic) && !OMITTED.contains(&topic)
}

/// Returns whether the whole cluster is still being restored from a backup.
#[must_use]
pub fn is_restore_in_progress(image: &MetadataImage) -> bool {
    restore_origins(image).any(|origin| matches!(origin, RestoreOrigin::Backup(_)))
}

/// Returns the IDs of the backups from which selected topics are still being restored. They must be retained.
#[must_use]
pub fn backups_being_restored(image: &MetadataImage) -> BTreeSet<Uuid> {
    let mut ids = BTreeSet::new();
    for origin in restore_origins(image) {
        if let RestoreOrigin::PartOfBackup(id) = origin {
            ids.insert(id);
        }
    }
    ids
}

/// Returns the IDs of the `segments` that have records which are not those of the log with these epochs and offsets.
/// They stay in the store until the log has replaced their offsets.
#[must_use]
pub fn truncated_segments(
    segments: &[RemoteSegment],
    history: &LeaderEpochHistory,
    offsets: Range<Offset>,
) -> Vec<Uuid> {
    let mut truncated = Vec::new();

    for segment in segments {
        let is_deleted = segment.end_offset() <= offsets.start;
        let is_in_log = segment.end_offset() <= offsets.end && history.matches_segment(segment);
        if !is_deleted && !is_in_log {
            truncated.push(segment.id);
        }
    }
    truncated
}

impl Backup {
    /// Creates a backup of the metadata in `image`, without records or group offsets. `node_config` looks up the broker
    /// configs that topics fall back to.
    ///
    /// # Errors
    /// Fails if a topic has an invalid config.
    pub fn from_image(
        image: &MetadataImage,
        node_config: &dyn Fn(&str) -> Option<String>,
        copies_compacted: bool,
    ) -> Result<Backup, ConfigError> {
        let mut topics = Vec::new();
        for topic in image.topics().iter() {
            if is_backed_up(topic.name()) && !is_being_restored(image, topic.name()) {
                topics.push(capture_topic(image, topic, node_config, copies_compacted)?);
            }
        }
        topics.sort_by(|a, b| a.name.cmp(&b.name));

        Ok(Backup {
            version: FORMAT_VERSION,
            topics,
            cluster_configs: configs_of(image, BROKER_RESOURCE_TYPE, ""),
            retention_defaults: retention_defaults(node_config)?,
            group_configs: configs_by_resource(image, GROUP_RESOURCE_TYPE),
            client_metrics: configs_by_resource(image, CLIENT_METRICS_RESOURCE_TYPE),
            metadata_offset: Some(image.provenance().offset.0),
            users: capture_users(image),
            acls: capture_acls(image),
            quotas: capture_quotas(image),
            next_producer_id: image.next_producer_id(),
            ..Backup::default()
        })
    }

    /// Starts this backup with the partitions and groups of the previous one, so that whatever cannot be read now keeps
    /// its earlier state. Drops each log copy that has a chunk whose key is not in `stored_chunks`.
    /// Releases the earlier backups whose reason to be retained is old at `expiry_time_ms`.
    pub fn inherit(
        &mut self,
        previous: Option<Backup>,
        stored_chunks: &BTreeSet<String>,
        expiry_time_ms: i64,
    ) {
        let is_recent =
            |time_ms: i64| expiry_time_ms < time_ms.saturating_add_unsigned(LOSS_RETENTION_MS);

        let previous = previous.unwrap_or_else(|| Backup {
            time_ms: self.time_ms,
            groups_complete_at_ms: self.time_ms,
            ..Backup::default()
        });

        // They may have the only copy of a partition that no backup has been able to store since.
        let is_incomplete = !previous.problems().is_empty();
        self.unread_predecessors = previous
            .unread_predecessors
            .filter(|unread| is_incomplete || is_recent(unread.time_ms));

        self.losses = previous.losses;
        self.losses.retain(|loss| is_recent(loss.time_ms));
        self.groups = previous.groups;
        self.groups_complete_at_ms = previous.groups_complete_at_ms;

        let mut previous_partitions = BTreeMap::new();
        for topic in previous.topics {
            previous_partitions.insert(topic.id, topic.partitions);
        }

        for topic in &mut self.topics {
            let inherited = previous_partitions.remove(&topic.id).unwrap_or_default();
            inherit_partitions(topic, inherited, previous.time_ms, stored_chunks);
        }
    }

    /// Returns the IDs of the earlier backups that must be retained, because they have data that this one lacks.
    #[must_use]
    pub fn pinned_backups(&self) -> Vec<Uuid> {
        let before_losses = self.losses.iter().map(|loss| loss.backup_id);
        let before_omission = self
            .omission
            .as_ref()
            .map(|omission| omission.last_complete.backup_id);

        before_losses.chain(before_omission).collect()
    }

    /// Records that `partition` has lost records that the backup `backup_id` has.
    pub fn add_loss(&mut self, partition: String, backup_id: Uuid) {
        self.losses.push(DataLoss {
            time_ms: self.time_ms,
            partition,
            backup_id,
        });
        self.losses.truncate(MAX_LOSSES);
    }

    /// Returns the time (ms) before which all group offsets and all records are backed up, except for the topics that
    /// their configs exclude.
    #[must_use]
    pub fn complete_at_ms(&self) -> i64 {
        let mut complete_at_ms = self.groups_complete_at_ms;
        if let Some(omission) = &self.omission {
            complete_at_ms = complete_at_ms.min(omission.last_complete.time_ms);
        }

        for topic in &self.topics {
            if topic.coverage.exclusion_reason().is_some() {
                continue;
            }
            for partition in &topic.partitions {
                complete_at_ms = complete_at_ms.min(partition.complete_at_ms);
            }
        }
        complete_at_ms
    }

    /// Describes what this backup failed to store, with at most one line for omissions, the groups and each topic.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if let Some(omission) = &self.omission {
            problems.push(omission.description.clone());
        }
        if let Some(problem) = &self.groups_problem {
            problems.push(format!("group offsets: {problem}"));
        }

        problems.extend(self.topics.iter().filter_map(TopicBackup::problem));
        problems
    }

    /// Returns the chunks of all copied partitions.
    pub fn chunks(&self) -> impl Iterator<Item = &RecordChunk> {
        self.topics
            .iter()
            .flat_map(|topic| &topic.partitions)
            .flat_map(|partition| &partition.copy.chunks)
    }
}

impl TopicBackup {
    /// Describes the problem of the first partition that has one, and counts the others.
    fn problem(&self) -> Option<String> {
        let mut failed = Vec::new();
        for (index, partition) in self.partitions.iter().enumerate() {
            if let Some(problem) = &partition.problem {
                failed.push((index, problem));
            }
        }

        let name = &self.name;
        let ((index, problem), others) = failed.split_first()?;
        match others.len() {
            0 => Some(format!("{name}-{index}: {problem}")),
            count => Some(format!("{name}-{index} and {count} more: {problem}")),
        }
    }
}

impl Coverage {
    /// Explains why backups lack some or all of the topic's records. Returns `None` if they are meant to have all.
    #[must_use]
    pub fn exclusion_reason(self) -> Option<&'static str> {
        match self {
            Coverage::Tiered | Coverage::Copied => None,
            Coverage::TieredWithDelay => Some(
                "recent records are not backed up: remote.copy.lag.ms or remote.log.copy.disable is set",
            ),
            Coverage::CopyDisabled => {
                Some("records are not backed up: thalweg.backup.compacted.max.bytes is 0")
            }
            Coverage::NotTiered => {
                Some("records are not backed up: remote.storage.enable is false")
            }
        }
    }
}

impl PartitionBackup {
    /// Returns false if the log has lost the last record of its copy, other than by advancing its start offset. The
    /// other fields must describe the current log.
    #[must_use]
    pub fn is_copy_in_log(&self) -> bool {
        let Some(last) = self.copy.chunks.last() else {
            return true;
        };
        if last.end_offset <= self.log_start {
            return true;
        }

        let epoch = self
            .epoch_history()
            .epoch_for_offset(Offset(last.end_offset - 1));
        last.end_offset <= self.high_watermark && epoch == Some(LeaderEpoch(last.last_epoch))
    }

    /// Returns the offset from which the log copy can be continued, or `None` if the log must be copied in full. The
    /// other fields must describe the current log.
    #[must_use]
    pub fn copy_resume_offset(&self, now_ms: i64, delete_retention_ms: i64) -> Option<i64> {
        let last = self.copy.chunks.last()?;
        let is_prefix = self.log_start < last.end_offset && self.is_copy_in_log();
        let age_ms = now_ms.saturating_sub(self.copy.started_at_ms);
        if !is_prefix || age_ms >= MAX_COPY_AGE_MS {
            return None;
        }

        let (full, increments) = self
            .copy
            .chunks
            .split_at_checked(self.copy.full_copy_chunks)?;
        // A log without new records has no tombstone that the copy could miss, whatever the copy's age.
        let is_unchanged = increments.is_empty() && last.end_offset == self.high_watermark;
        if is_unchanged {
            return Some(last.end_offset);
        }

        // After this time, compaction may have removed a tombstone that the copy has not seen.
        if age_ms >= delete_retention_ms {
            return None;
        }

        // A restore reads every increment, so a full copy replaces them once they are too many or too large.
        let max_increment_bytes = total_bytes(full).saturating_add(INCREMENT_ALLOWANCE_BYTES);
        if increments.len() >= MAX_INCREMENTAL_CHUNKS
            || total_bytes(increments) > max_increment_bytes
        {
            return None;
        }
        Some(last.end_offset)
    }

    /// Removes the chunks of an earlier copy from the first one that has records which the log has lost since. The
    /// other fields must describe the current log.
    pub fn drop_truncated_chunks(&mut self) {
        let history = self.epoch_history();
        let is_truncated = |chunk: &RecordChunk| {
            // The history omits the epochs of deleted records.
            let epoch = history.epoch_for_offset(Offset(chunk.end_offset - 1));
            let has_diverged = epoch.is_some_and(|epoch| epoch.0 != chunk.last_epoch);
            has_diverged || chunk.end_offset > self.high_watermark
        };

        if let Some(first) = self.copy.chunks.iter().position(is_truncated) {
            self.copy.chunks.truncate(first);
            self.copy.full_copy_chunks = self.copy.full_copy_chunks.min(first);
            // The rest may lack records that compaction had replaced with truncated ones, so it is never continued.
            self.copy.started_at_ms = 0;
        }
    }
}

fn total_bytes(chunks: &[RecordChunk]) -> u64 {
    chunks
        .iter()
        .map(|chunk| chunk.bytes)
        .fold(0, u64::saturating_add)
}

fn restore_origin(image: &MetadataImage, topic: &str) -> Option<RestoreOrigin> {
    let mut configs = image.configs(TOPIC_RESOURCE_TYPE, topic);
    let (_, value) = configs.find(|(name, _)| *name == RestoreSource::CONFIG_NAME)?;
    let source: RestoreSource = value.parse().ok()?;
    Some(source.origin)
}

fn restore_origins(image: &MetadataImage) -> impl Iterator<Item = RestoreOrigin> {
    let topics = image.config_resources(TOPIC_RESOURCE_TYPE);
    topics.filter_map(|topic| restore_origin(image, topic))
}

/// Returns whether a topic is incomplete, because it is being restored into a running cluster.
fn is_being_restored(image: &MetadataImage, topic: &str) -> bool {
    matches!(
        restore_origin(image, topic),
        Some(RestoreOrigin::PartOfBackup(_))
    )
}

fn configs_of(image: &MetadataImage, kind: i8, resource: &str) -> Configs {
    image
        .configs(kind, resource)
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect_map()
}

/// Returns the configs of each resource of the type `kind`, by resource name.
fn configs_by_resource(image: &MetadataImage, kind: i8) -> BTreeMap<String, Configs> {
    image
        .config_resources(kind)
        .map(|name| (name.to_owned(), configs_of(image, kind, name)))
        .collect_map()
}

pub(crate) fn capture_users(image: &MetadataImage) -> Vec<UserBackup> {
    let users = image.scram_credentials().map(|user| UserBackup {
        name: user.name.to_string(),
        mechanism: user.mechanism,
        iterations: user.iterations,
        salt: user.salt.to_vec(),
        stored_key: user.stored_key.to_vec(),
        server_key: user.server_key.to_vec(),
    });
    users.collect()
}

pub(crate) fn capture_acls(image: &MetadataImage) -> Vec<AclBackup> {
    let acls = image.acls().map(|acl| AclBackup {
        codes: [
            acl.resource_type,
            acl.pattern_type,
            acl.operation,
            acl.permission_type,
        ],
        resource: acl.resource_name.to_string(),
        principal: acl.principal.to_string(),
        host: acl.host.to_string(),
    });
    acls.collect()
}

fn capture_quotas(image: &MetadataImage) -> Vec<QuotaBackup> {
    let quotas = image.quota_entities().map(|entity| QuotaBackup {
        entity: entity.clone(),
        values: image
            .entity_quotas(entity)
            .map(|(name, value)| (name.to_owned(), value.to_string()))
            .collect_map(),
    });
    quotas.collect()
}

/// Gives a topic the `partitions` of the backup that was taken at `previous_time_ms`. Drops each log copy that the
/// topic no longer needs, or that has a chunk whose key is not in `stored_chunks`.
fn inherit_partitions(
    topic: &mut TopicBackup,
    mut partitions: Vec<PartitionBackup>,
    previous_time_ms: i64,
    stored_chunks: &BTreeSet<String>,
) {
    // A partition that is new had no records at the time of the previous backup.
    let new_partition = PartitionBackup {
        complete_at_ms: previous_time_ms,
        ..PartitionBackup::default()
    };
    partitions.resize(topic.partitions.len(), new_partition);

    for partition in &mut partitions {
        let is_stored = partition
            .copy
            .chunks
            .iter()
            .all(|chunk| stored_chunks.contains(&chunk.key));
        if topic.coverage != Coverage::Copied || !is_stored {
            partition.copy = LogCopy::default();
        }
    }

    topic.partitions = partitions;
}

/// Captures the definition of a topic, and decides how its records are backed up. Its partitions have no state yet.
fn capture_topic(
    image: &MetadataImage,
    topic: &TopicImage,
    node_config: &dyn Fn(&str) -> Option<String>,
    copies_compacted: bool,
) -> Result<TopicBackup, ConfigError> {
    let name = topic.name().to_string();

    let mut configs = configs_of(image, TOPIC_RESOURCE_TYPE, &name);
    configs.retain(|name, _| is_backed_up_config(name));
    let config = TopicConfig::resolve(node_config, &configs)
        .map_err(|error| format!("topic {name}: {error}"))?;

    let partitions = || topic.partitions_from(0).map(|(_, partition)| partition);
    // Replicas that a reassignment is adding do not count toward the replication factor.
    let replica_count = partitions()
        .map(|partition| partition.replicas.len() - partition.adding.len())
        .max()
        .unwrap_or(1);
    let leader_epoch = partitions()
        .map(|partition| partition.leader_epoch.0)
        .max()
        .unwrap_or(0);

    Ok(TopicBackup {
        coverage: coverage_of(&name, &config, copies_compacted),
        name,
        id: topic.id(),
        replication_factor: i16::try_from(replica_count).unwrap_or(i16::MAX),
        leader_epoch,
        configs,
        delete_retention_ms: config.delete_retention_ms,
        partitions: vec![PartitionBackup::default(); topic.partition_count()],
    })
}

/// Returns whether backups include a topic config. They omit the state of restores, mirrors and reassignments.
fn is_backed_up_config(name: &str) -> bool {
    name != RestoreSource::CONFIG_NAME
        && !name.starts_with("thalweg.mirror.")
        && !name.ends_with(".throttled.replicas")
}

fn coverage_of(topic: &str, config: &TopicConfig, copies_compacted: bool) -> Coverage {
    if let Some(remote) = &config.remote_log {
        let uploads_without_lag = remote.copy_lag_ms == 0 || remote.copy_lag_bytes == 0;
        if remote.copy_enabled && uploads_without_lag {
            return Coverage::Tiered;
        }
        return Coverage::TieredWithDelay;
    }

    if topic == SCHEMAS_TOPIC || (config.is_compacted && copies_compacted) {
        Coverage::Copied
    } else if config.is_compacted {
        Coverage::CopyDisabled
    } else {
        Coverage::NotTiered
    }
}
