//! Reads the offsets of all groups for a backup.

use super::BackupJob;
use crate::error::BackupError;
use backup::{Backup, GroupBackup, GroupOffset};
use client::{Isolation, ListedGroup};
use futures_util::{StreamExt, stream};
use metadata::MetadataImage;
use std::collections::BTreeSet;
use tokio::time::Instant;
use types::{LeaderEpoch, NodeId};

const OFFSETS_TOPIC: &str = "__consumer_offsets";
const MAX_CONCURRENT_GROUPS: usize = 16;
/// The length of a reported problem. It can quote a group ID, and must fit into a string of the Kafka protocol.
const MAX_PROBLEM_CHARS: usize = 1_000;

/// The kind of offsets that a group has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum GroupKind {
    /// Committed offsets, which streams groups have too.
    Consumer,
    /// Start offsets (KIP-932).
    Share,
}

impl GroupKind {
    fn of(group: &ListedGroup) -> GroupKind {
        if group.group_type.eq_ignore_ascii_case("share") {
            GroupKind::Share
        } else {
            GroupKind::Consumer
        }
    }
}

impl BackupJob<'_> {
    /// Updates the groups that `backup` has inherited.
    pub(super) async fn read_groups(&self, backup: &mut Backup) {
        let result = self.try_read_groups(backup).await;
        backup.groups.retain(|_, group| !group.offsets.is_empty());

        match result {
            Ok(()) => {
                backup.groups_problem = None;
                backup.groups_complete_at_ms = self.time_ms;
            }
            Err(error) => {
                let problem = error.to_string().chars().take(MAX_PROBLEM_CHARS).collect();
                backup.groups_problem = Some(problem);
            }
        }
    }

    /// Returns the IDs of the cluster's groups, and of those in `previous`, whose coordinators may be offline now.
    pub(super) async fn known_group_ids(&self, previous: Option<&Backup>) -> BTreeSet<String> {
        let mut ids = BTreeSet::new();

        if let Some(previous) = previous {
            ids.extend(previous.groups.keys().cloned());
        }

        // Without the list, the backup reports the topics of a new application as not backed up.
        if let Ok(listed) = self.admin.list_groups(&[], &[]).await {
            ids.extend(listed.into_iter().map(|group| group.id));
        }

        ids
    }

    /// Marks the streams applications that have committed since their offsets were read, or may have. Call this after
    /// their topics have been copied.
    pub(super) async fn mark_running_applications(&self, backup: &mut Backup) {
        let deadline = Instant::now() + self.copy_timeout;

        let reads = stream::iter(backup.application_groups()).map(async |id| {
            let read = self.read_group(&id, GroupKind::Consumer, deadline).await;
            (id, read)
        });
        let mut reads = reads.buffer_unordered(MAX_CONCURRENT_GROUPS);

        while let Some((id, read)) = reads.next().await {
            let group = backup
                .groups
                .get_mut(&id)
                .expect("the ID is of this backup");
            let is_unchanged = read.is_ok_and(|now| now.offsets == group.offsets);

            group.has_later_state = !is_unchanged && !group.is_share_group;
        }
    }

    /// Reads as many groups as possible into `backup`, and returns the first error.
    async fn try_read_groups(&self, backup: &mut Backup) -> Result<(), BackupError> {
        let coordinators = self.coordinators();
        let listed = self.admin.list_groups(&[], &[]).await?;

        // ListGroups silently omits the groups of a coordinator that is offline or moving.
        let is_complete = coordinators == self.coordinators()
            && coordinators
                .iter()
                .all(|(leader, _)| *leader != NodeId::NONE);
        if is_complete {
            let existing: BTreeSet<&String> = listed.iter().map(|group| &group.id).collect();
            backup.groups.retain(|id, _| existing.contains(id));
        }

        let read = self.read_listed_groups(&listed, backup).await;
        if !is_complete {
            let reason = format!("a partition of {OFFSETS_TOPIC} was offline or changed leaders");
            return Err(BackupError::Rejected(reason));
        }
        read
    }

    /// Reads the offsets of the `listed` groups into `backup`. Continues after an error, and returns the first one.
    async fn read_listed_groups(
        &self,
        listed: &[ListedGroup],
        backup: &mut Backup,
    ) -> Result<(), BackupError> {
        let deadline = Instant::now() + self.copy_timeout;
        let reads = stream::iter(listed).map(async |group| {
            let kind = GroupKind::of(group);
            (group, self.read_group(&group.id, kind, deadline).await)
        });
        let mut reads = reads.buffer_unordered(MAX_CONCURRENT_GROUPS);

        let mut first_error = None;
        while let Some((group, read)) = reads.next().await {
            match read {
                Ok(offsets) => {
                    backup.groups.insert(group.id.clone(), offsets);
                }
                Err(error) => {
                    first_error.get_or_insert(error);
                }
            }
        }

        first_error.map_or(Ok(()), Err)
    }

    /// Returns the leader of each partition of `__consumer_offsets`, with its epoch.
    fn coordinators(&self) -> Vec<(NodeId, LeaderEpoch)> {
        let image = (self.image)();
        let Some(topic) = image.topics().by_name(OFFSETS_TOPIC) else {
            return Vec::new();
        };

        topic
            .partitions_from(0)
            .map(|(_, partition)| (partition.leader, partition.leader_epoch))
            .collect()
    }

    /// Reads the offsets of one group, unless `deadline` has passed.
    async fn read_group(
        &self,
        id: &str,
        kind: GroupKind,
        deadline: Instant,
    ) -> Result<GroupBackup, BackupError> {
        if Instant::now() >= deadline {
            return Err(BackupError::Rejected(
                "there was no time left to read all groups".to_owned(),
            ));
        }

        let image = (self.image)();
        let offsets = match kind {
            GroupKind::Share => self.read_start_offsets(id, &image).await?,
            GroupKind::Consumer => self.read_committed_offsets(id, &image).await?,
        };

        Ok(GroupBackup {
            is_share_group: kind == GroupKind::Share,
            offsets,
            has_later_state: false,
        })
    }

    /// Reads a share group's start offsets in the topics that `image` has.
    async fn read_start_offsets(
        &self,
        id: &str,
        image: &MetadataImage,
    ) -> Result<Vec<GroupOffset>, BackupError> {
        let mut offsets = Vec::new();

        for ((topic, partition), progress) in self.admin.share_progress(id).await? {
            if let Some(offset) = progress.start
                && let Some(topic) = image.topics().by_name(&topic)
            {
                offsets.push(GroupOffset {
                    topic_id: topic.id(),
                    partition,
                    offset,
                    metadata: String::new(),
                });
            }
        }
        Ok(offsets)
    }

    /// Reads a group's committed offsets in the topics that `image` has.
    async fn read_committed_offsets(
        &self,
        id: &str,
        image: &MetadataImage,
    ) -> Result<Vec<GroupOffset>, BackupError> {
        // This isolation returns the last committed offsets without waiting for open transactions.
        let commits = self
            .admin
            .group_offsets(id, Isolation::ReadUncommitted)
            .await?;

        let mut offsets = Vec::new();
        for ((topic, partition), committed) in commits {
            if let Some(topic) = image.topics().by_name(&topic) {
                offsets.push(GroupOffset {
                    topic_id: topic.id(),
                    partition,
                    offset: committed.offset,
                    metadata: committed.metadata,
                });
            }
        }
        Ok(offsets)
    }
}
