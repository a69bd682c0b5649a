//! Names the topics that have records in the bucket, and that a restore leaves there.

use super::RestorePlan;
use super::options::BackupSource;
use super::unrestored::UnrestoredTopic;
use crate::error::BackupError;
use backup::{Backup, BackupName, StoredTopic};
use std::collections::{BTreeMap, BTreeSet};
use types::Uuid;

impl RestorePlan {
    /// Lists the topics that have segments under the prefix of the backup, other than the new cluster's own.
    pub(super) async fn list_stored_topics(&self) -> Result<Vec<StoredTopic>, BackupError> {
        let prefix = self.store.prefix();
        let objects = self.store.objects.list_prefix(prefix).await?;
        let objects = objects
            .iter()
            .filter_map(|(key, bytes)| Some((key.strip_prefix(prefix)?, *bytes)));
        let mut topics = backup::stored_topics(objects);

        // A mirror can give a topic the ID of its source, so an ID says nothing about another prefix.
        if !matches!(self.options.source, BackupSource::Prefix(_)) {
            let own_ids: BTreeSet<Uuid> =
                self.target.topics.values().map(|topic| topic.id).collect();
            topics.retain(|topic| !own_ids.contains(&topic.id));
        }
        Ok(topics)
    }

    /// Finds the topics that the backup lacks, in the `stored` segments and in the other backups of the old cluster and
    /// its predecessors.
    pub(super) async fn account_for_topics(
        &mut self,
        stored: &[StoredTopic],
    ) -> Result<(), BackupError> {
        let mut unrestored = BTreeMap::new();
        for topic in self.backup.unknown_topics(stored) {
            unrestored.insert(topic.id, UnrestoredTopic::from(&topic));
        }

        for name in self.store.list_backups(None).await? {
            let is_related = name.instance == self.name.instance
                || self.backup.predecessors.contains(&name.instance);
            if !is_related || name == self.name {
                continue;
            }

            match self.store.read_backup(name).await {
                Ok(other) => self.add_topics_of(name, &other, &mut unrestored),
                Err(error) if error.is_unreadable_backup() => self.warnings.push(format!(
                    "backup {} may have further topics, but cannot be read: {error}",
                    name.id
                )),
                Err(error) => return Err(error),
            }
        }

        self.unrestored = unrestored.into_values().collect();
        self.unrestored.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(())
    }

    /// Adds the topics of which `other` has records, unless they are restored. Backups must come oldest first.
    fn add_topics_of(
        &self,
        name: BackupName,
        other: &Backup,
        unrestored: &mut BTreeMap<Uuid, UnrestoredTopic>,
    ) {
        let topics = &self.backup.topics;
        let restored_ids: BTreeSet<Uuid> = topics.iter().map(|topic| topic.id).collect();
        let restored_names: BTreeSet<&str> = topics.iter().map(|topic| &*topic.name).collect();

        for topic in &other.topics {
            // A topic that is already listed is attributed to the latest backup that has it.
            if let Some(tiered) = unrestored.get_mut(&topic.id) {
                tiered.backup_id = Some(name.id);
                continue;
            }

            // An earlier restore has given the topics of a predecessor new IDs.
            let is_restored = if name.instance == self.name.instance {
                restored_ids.contains(&topic.id)
            } else {
                restored_names.contains(&*topic.name)
            };
            let chunks = topic
                .partitions
                .iter()
                .flat_map(|partition| &partition.copy.chunks);
            let bytes = chunks.map(|chunk| chunk.bytes).fold(0, u64::saturating_add);
            if is_restored || bytes == 0 {
                continue;
            }

            let compacted = UnrestoredTopic {
                name: topic.name.clone(),
                id: topic.id,
                bytes,
                backup_id: Some(name.id),
            };
            unrestored.insert(topic.id, compacted);
        }
    }
}
