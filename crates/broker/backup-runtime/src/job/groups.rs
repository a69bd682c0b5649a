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
        let reads = stream::iter(&listed)
            .map(async |group| (group, self.read_group(group, deadline).await));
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
        group: &ListedGroup,
        deadline: Instant,
    ) -> Result<GroupBackup, BackupError> {
        if Instant::now() >= deadline {
            return Err(BackupError::Rejected(
                "there was no time left to read all groups".to_owned(),
            ));
        }

        let (image, is_share_group) = (
            (self.image)(),
            group.group_type.eq_ignore_ascii_case("share"),
        );
        let entry = |(topic, partition): (String, i32), offset, metadata| {
            Some(GroupOffset {
                topic_id: image.topics().by_name(&topic)?.id(),
                partition,
                offset,
                metadata,
            })
        };
        let offsets = if is_share_group {
            let offsets = self.admin.share_progress(&group.id).await?;
            offsets
                .into_iter()
                .filter_map(|(tp, position)| entry(tp, position.start?, String::new()))
                .collect()
        } else {
            // This isolation returns the last committed offsets without waiting for open transactions.
            let offsets = self
                .admin
                .group_offsets(&group.id, Isolation::ReadUncommitted)
                .await?;
            offsets
                .into_iter()
                .filter_map(|(tp, committed)| entry(tp, committed.offset, committed.metadata))
                .collect()
        };
        Ok(GroupBackup {
            is_share_group,
            offsets,
        })
    }
}
