//! Finds the topics that have segments in the store, and relates them to a backup, which may be older than they are.

use crate::format::{Backup, Configs, Coverage, PartitionBackup, TopicBackup};
use crate::recovery::RecoveredLog;
use config::{TopicKey, topic_keys};
use remote_log::RemoteTopicPartition;
use remote_log::layout::{LOG_SUFFIX, MANIFEST_SUFFIX, SegmentDirectory};
use std::collections::{BTreeMap, BTreeSet};
use types::Uuid;

/// The length of a topic ID as text.
const TOPIC_ID_CHARS: usize = 22;
/// The most partitions that a topic gets because of object keys.
const MAX_PARTITIONS: usize = 100_000;
/// The replication factor that selects the cluster's default.
const DEFAULT_REPLICATION_FACTOR: i16 = -1;

/// A topic that has remote segments under a key prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredTopic {
    /// The name of the topic when it uploaded the segments.
    pub name: String,
    /// The topic ID.
    pub id: Uuid,
    /// One more than the highest partition index that has an object. The topic may have had more partitions.
    pub partition_count: usize,
    /// The number of segments that were uploaded completely.
    pub segment_count: usize,
    /// The stored size of the records.
    pub bytes: u64,
}

/// Returns the topics that have a complete segment among `objects`, sorted by name. Each object is a key without the
/// prefix, and a size in bytes.
#[must_use]
pub fn stored_topics<'a>(objects: impl IntoIterator<Item = (&'a str, u64)>) -> Vec<StoredTopic> {
    let mut topics = BTreeMap::new();

    for (key, bytes) in objects {
        let Some(key) = SegmentKey::parse(key) else {
            continue;
        };
        let topic = topics
            .entry((key.topic, key.topic_id))
            .or_insert_with(|| StoredTopic {
                name: key.topic.to_owned(),
                id: key.topic_id,
                partition_count: 0,
                segment_count: 0,
                bytes: 0,
            });

        topic.partition_count = topic.partition_count.max(key.partition + 1);
        if key.suffix == MANIFEST_SUFFIX {
            topic.segment_count += 1;
        } else if key.suffix == LOG_SUFFIX {
            topic.bytes = topic.bytes.saturating_add(bytes);
        }
    }

    let topics = topics.into_values();
    topics.filter(|topic| topic.segment_count > 0).collect()
}

impl StoredTopic {
    /// Returns a stand-in for the backup that this topic never had. Its configs are unknown, so it keeps all records.
    #[must_use]
    pub fn to_backup(&self) -> TopicBackup {
        let configs = [
            (topic_keys::CLEANUP_POLICY.name(), "delete"),
            (topic_keys::REMOTE_STORAGE_ENABLE.name(), "true"),
            (topic_keys::RETENTION_BYTES.name(), "-1"),
            (topic_keys::RETENTION_MS.name(), "-1"),
        ];

        TopicBackup {
            name: self.name.clone(),
            id: self.id,
            replication_factor: DEFAULT_REPLICATION_FACTOR,
            leader_epoch: 0,
            configs: Configs::from(configs.map(|(name, value)| (name.into(), value.into()))),
            delete_retention_ms: 0,
            coverage: Coverage::Tiered,
            partitions: vec![PartitionBackup::default(); self.partition_count],
        }
    }

    /// Returns a stand-in for a partition that was added after the backup of the topic that is restored as `new_name`.
    fn added_partition(&self, index: i32, new_name: &str) -> PartitionBackup {
        let mut partition = PartitionBackup::default();

        // The directories of the segments keep the old name.
        if new_name != self.name {
            let tp = RemoteTopicPartition {
                topic: self.name.clone(),
                topic_id: self.id,
                partition: index,
            };
            let directory = SegmentDirectory::for_uploads(&tp);
            partition.directories.push(directory);
        }
        partition
    }
}

impl Backup {
    /// Returns the `stored` topics whose segments no topic of this backup uses. They were created after the backup or
    /// deleted before it, or belong to another cluster.
    #[must_use]
    pub fn unknown_topics(&self, stored: &[StoredTopic]) -> Vec<StoredTopic> {
        let mut used_ids = BTreeSet::new();

        for topic in &self.topics {
            used_ids.insert(topic.id);

            // A restored topic has the segments of its predecessors.
            let directories = topic
                .partitions
                .iter()
                .flat_map(|partition| &partition.directories);
            for directory in directories {
                let topic_dir = directory.path.split('/').next().unwrap_or_default();
                if let Some((_, id)) = parse_topic_dir(topic_dir) {
                    used_ids.insert(id);
                }
            }
        }

        let unknown = stored.iter().filter(|topic| !used_ids.contains(&topic.id));
        unknown.cloned().collect()
    }

    /// Adds to this backup's topics what the `stored` segments show to have changed since. Returns a description of
    /// each change.
    #[must_use]
    pub fn extend_to_stored(&mut self, stored: &[StoredTopic]) -> Vec<String> {
        let stored: BTreeMap<_, _> = stored.iter().map(|topic| (topic.id, topic)).collect();
        let mut changes = Vec::new();

        for topic in &mut self.topics {
            if let Some(stored) = stored.get(&topic.id) {
                topic.extend_to_stored(stored, &mut changes);
            }
        }
        changes
    }
}

impl TopicBackup {
    /// Returns whether the segments of this topic may have records of `partition` that its recovered `copy` lacks. A
    /// tiered topic is copied if it is named like a repartition topic, but can be too large for that.
    #[must_use]
    pub fn needs_segments(&self, partition: &PartitionBackup, copy: &RecoveredLog) -> bool {
        self.is_enabled(topic_keys::REMOTE_STORAGE_ENABLE) && partition.missing_offsets(copy) > 0
    }

    fn is_enabled(&self, key: TopicKey<bool>) -> bool {
        let value = self.configs.get(key.name());
        value.and_then(|value| key.parse(value)) == Some(true)
    }

    /// Adds the tiered storage and the partitions that the topic has gained since the backup, according to its `stored`
    /// segments. Describes in `changes` what it adds, and why it leaves segments out.
    fn extend_to_stored(&mut self, stored: &StoredTopic, changes: &mut Vec<String>) {
        let name = &self.name;
        let deletes_segments = self.is_enabled(topic_keys::REMOTE_LOG_DELETE_ON_DISABLE);

        match self.coverage {
            Coverage::Tiered | Coverage::TieredWithDelay => {}
            Coverage::NotTiered if !deletes_segments => {
                self.coverage = Coverage::Tiered;
                self.configs.insert(
                    topic_keys::REMOTE_STORAGE_ENABLE.name().to_owned(),
                    "true".to_owned(),
                );
                changes.push(format!(
                    "topic {name}: tiered storage was enabled after the backup; restoring the uploaded records"
                ));
            }
            Coverage::Copied if self.is_enabled(topic_keys::REMOTE_STORAGE_ENABLE) => {
                changes.push(format!(
                    "topic {name}: it was backed up as a repartition topic, so its segments in the bucket are restored \
                     only for partitions whose copy is incomplete"
                ));
                return;
            }
            Coverage::NotTiered | Coverage::Copied | Coverage::CopyDisabled => {
                changes.push(format!(
                    "topic {name}: its segments in the bucket are not restored, because it was not tiered at the time \
                     of the backup"
                ));
                return;
            }
        }

        let backed_up = self.partitions.len();
        if stored.partition_count > backed_up {
            let added = (0..).take(stored.partition_count).skip(backed_up);
            self.partitions
                .extend(added.map(|index| stored.added_partition(index, name)));
            changes.push(format!(
                "topic {name}: partitions were added after the backup; restoring {} instead of {backed_up}, but there \
                 may have been more",
                stored.partition_count
            ));
        }
    }
}

/// The parts of a key of the form `TOPIC-TOPIC_ID/PARTITION/OFFSET-SEGMENT_ID.SUFFIX`.
struct SegmentKey<'a> {
    topic: &'a str,
    topic_id: Uuid,
    partition: usize,
    suffix: &'a str,
}

impl SegmentKey<'_> {
    /// Returns `None` for any other key, including one under a longer prefix.
    fn parse(key: &str) -> Option<SegmentKey<'_>> {
        let (topic_dir, rest) = key.split_once('/')?;
        let (partition, file) = rest.split_once('/')?;
        let (topic, topic_id) = parse_topic_dir(topic_dir)?;
        let (_, suffix) = file.rsplit_once('.')?;

        let partition: usize = partition.parse().ok()?;
        if partition >= MAX_PARTITIONS || file.contains('/') {
            return None;
        }

        Some(SegmentKey {
            topic,
            topic_id,
            partition,
            suffix,
        })
    }
}

/// Splits `TOPIC-TOPIC_ID`. Both parts can contain dashes.
fn parse_topic_dir(dir: &str) -> Option<(&str, Uuid)> {
    let id_start = dir.len().checked_sub(TOPIC_ID_CHARS)?;
    let (name, id) = dir.split_at_checked(id_start)?;
    Some((name.strip_suffix('-')?, id.parse().ok()?))
}
