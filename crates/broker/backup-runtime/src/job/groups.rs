//! Reads the offsets of all groups for a backup.

use super::BackupJob;
use crate::error::BackupError;
use backup::{Backup, GroupBackup, GroupOffset};
use client::{Isolation, ListedGroup};
use futures_util::{StreamExt, stream};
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
        backup.groups_problem = self
            .try_read_groups(backup)
            .await
            .err()
            .map(|error| error.to_string().chars().take(MAX_PROBLEM_CHARS).collect());
        backup.groups.retain(|_, group| !group.offsets.is_empty());
        if backup.groups_problem.is_none() {
            backup.groups_complete_at_ms = self.time_ms;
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

    async fn try_read_groups(&self, backup: &mut Backup) -> Result<(), BackupError> {
        let before = self.coordinators();
        let listed = self.admin.list_groups(&[], &[]).await?;
        // ListGroups silently omits the groups of a coordinator that is offline or moving.
        let is_complete = before == self.coordinators()
            && before.iter().all(|(leader, _)| *leader != NodeId::NONE);
        let mut result = Ok(());
        if is_complete {
            let existing: BTreeSet<&String> = listed.iter().map(|group| &group.id).collect();
            backup.groups.retain(|id, _| existing.contains(id));
        } else {
            result = Err(BackupError::Rejected(format!(
                "a partition of {OFFSETS_TOPIC} was offline or changed leaders"
            )));
        }

        let deadline = Instant::now() + self.copy_timeout;
        let reads = stream::iter(&listed).map(async |group| {
            let kind = GroupKind::of(group);
            (group, self.read_group(&group.id, kind, deadline).await)
        });
        let mut reads = reads.buffer_unordered(MAX_CONCURRENT_GROUPS);
        while let Some((group, read)) = reads.next().await {
            result = result
                .and(read.map(|offsets| drop(backup.groups.insert(group.id.clone(), offsets))));
        }
        result
    }

    fn coordinators(&self) -> Vec<(NodeId, LeaderEpoch)> {
        let image = (self.image)();
        let partitions = image
            .topics()
            .by_name(OFFSETS_TOPIC)
            .into_iter()
            .flat_map(|topic| topic.partitions_from(0));
        partitions
            .map(|(_, partition)| (partition.leader, partition.leader_epoch))
            .collect()
    }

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
        let is_share_group = kind == GroupKind::Share;

        let entry = |(topic, partition): (String, i32), offset, metadata| {
            Some(GroupOffset {
                topic_id: image.topics().by_name(&topic)?.id(),
                partition,
                offset,
                metadata,
            })
        };
        let offsets = if is_share_group {
            let offsets = self.admin.share_progress(id).await?;
            offsets
                .into_iter()
                .filter_map(|(tp, position)| entry(tp, position.start?, String::new()))
                .collect()
        } else {
            // This isolation returns the last committed offsets without waiting for open transactions.
            let offsets = self
                .admin
                .group_offsets(id, Isolation::ReadUncommitted)
                .await?;
            offsets
                .into_iter()
                .filter_map(|(tp, committed)| entry(tp, committed.offset, committed.metadata))
                .collect()
        };
        Ok(GroupBackup {
            is_share_group,
            offsets,
            has_later_state: false,
        })
    }
}
