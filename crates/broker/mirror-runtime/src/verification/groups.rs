//! Reads the offsets of groups on both clusters.

use super::offsets::CommonOffsets;
use super::source_groups::{GroupKind, Offsets, SourceGroup, SourceGroups};
use super::{Purpose, SourceState, Stages, Verification};
use crate::cluster::Cluster;
use client::{Admin, Error, Isolation};
use futures_util::{StreamExt, stream};
use mirror_coordinator::{GroupPosition, Report, Severity, SourceTopic};
use protocol::mirror::MirrorCheck;
use std::collections::{BTreeMap, BTreeSet};
use types::{ErrorCode, TopicPartition};

const MAX_CONCURRENT_GROUPS: usize = 64;

impl Verification {
    /// Reads the mirrored groups that have, or may have, offsets in `topics`.
    pub(super) async fn read_source_groups(
        &self,
        topics: &BTreeMap<String, SourceTopic>,
    ) -> Result<SourceGroups, Error> {
        if self.config.groups.is_empty() {
            return Ok(SourceGroups::new());
        }

        let admin = Admin::new(self.source.client.clone());
        let mut listed = admin.list_groups(&[], &[]).await?;
        listed.retain(|group| self.config.groups.matches(&group.id));

        let reads = stream::iter(listed).map(async |group| {
            let kind = if group.group_type.eq_ignore_ascii_case("share") {
                GroupKind::Share
            } else {
                GroupKind::Consumer
            };

            let mut offsets = read_offsets(&self.source, &group.id, kind).await;
            if let Ok(offsets) = &mut offsets {
                offsets.retain(|name, _| topics.contains_key(&*name.topic));
            }
            (group.id, SourceGroup { kind, offsets })
        });

        let mut groups: SourceGroups = reads.buffered(MAX_CONCURRENT_GROUPS).collect().await;
        groups.retain(|_, group| !group.offsets.as_ref().is_ok_and(Offsets::is_empty));
        Ok(groups)
    }

    /// Compares the groups of the verified topics, and returns their IDs.
    pub(super) async fn check_groups(
        &self,
        source: &SourceState,
        stages: &Stages,
        common: &CommonOffsets,
        report: &mut Report,
    ) -> BTreeSet<String> {
        // A promotion copies the offsets once more and reports its own failures. What remains are the groups that have
        // their own offsets here, and waiting would not change those.
        let severity = match self.purpose {
            Purpose::Report => Severity::Difference,
            Purpose::Promotion => Severity::Warning,
        };

        let groups = match &source.groups {
            Ok(groups) => groups,
            Err(error) => {
                let message = format!("cannot list the source's groups: {error}");
                report.add(MirrorCheck::Groups, "", severity, message);
                return BTreeSet::new();
            }
        };

        let reads =
            stream::iter(groups).map(|(id, group)| self.positions(id, group, stages, common));
        let results: Vec<_> = reads.buffered(MAX_CONCURRENT_GROUPS).collect().await;

        for (id, result) in groups.keys().zip(results) {
            match result {
                Ok(positions) => report.check_group(id, &positions, severity),
                Err(error) => {
                    let message = format!("cannot compare the offsets of group {id}: {error}");
                    report.add(MirrorCheck::Groups, id, severity, message);
                }
            }
        }

        groups.keys().cloned().collect()
    }

    /// Returns a group's offsets on both clusters, for each partition in which it has one at the source.
    async fn positions(
        &self,
        id: &str,
        group: &SourceGroup,
        stages: &Stages,
        common: &CommonOffsets,
    ) -> Result<BTreeMap<TopicPartition, GroupPosition>, Error> {
        let source = group.offsets.as_ref().map_err(Error::clone)?;
        let local = read_offsets(&self.local, id, group.kind).await?;

        // The group may only seem to be ahead, because it has continued at the source.
        let is_ahead = source
            .iter()
            .any(|(name, offset)| local.get(name) > Some(offset));
        let later_source = if is_ahead {
            read_offsets(&self.source, id, group.kind).await?
        } else {
            Offsets::new()
        };

        let mut positions = BTreeMap::new();
        for (name, offset) in source {
            // Another check reports a partition or records that are missing.
            let Some(common) = common.get(name) else {
                continue;
            };

            let position = GroupPosition {
                stage: stages[&*name.topic],
                // The mirror never commits an offset past the records that it has copied.
                source: common.end.min(*offset),
                later_source: later_source.get(name).copied(),
                local: local.get(name).copied(),
            };
            positions.insert(name.clone(), position);
        }
        Ok(positions)
    }
}

async fn read_offsets(cluster: &Cluster, group: &str, kind: GroupKind) -> Result<Offsets, Error> {
    match try_read_offsets(&Admin::new(cluster.client.clone()), group, kind).await {
        Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => Ok(Offsets::new()),
        result => result,
    }
}

/// Reads a consumer group's committed offsets, or a share group's start offsets.
async fn try_read_offsets(admin: &Admin, group: &str, kind: GroupKind) -> Result<Offsets, Error> {
    let mut offsets = Offsets::new();

    match kind {
        GroupKind::Consumer => {
            let committed_offsets = admin
                .group_offsets(group, Isolation::ReadUncommitted)
                .await?;
            for ((topic, index), committed) in committed_offsets {
                offsets.insert(TopicPartition::new(topic, index), committed.offset);
            }
        }
        GroupKind::Share => {
            for ((topic, index), position) in admin.share_offsets(group).await? {
                if let Some(start) = position.start {
                    offsets.insert(TopicPartition::new(topic, index), start);
                }
            }
        }
    }

    Ok(offsets)
}
