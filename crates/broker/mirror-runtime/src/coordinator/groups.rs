//! Reads the offsets of the source's groups, and commits them on this cluster.

use super::{MAX_MESSAGES, MirrorTask};
use crate::cluster::{Cluster, MirrorError, check_code};
use client::{Admin, CommittedOffset, Isolation};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use mirror_coordinator::{GroupOffset, GroupOffsets, Groups, PartitionName, SourceSample};
use protocol::messages::list_groups_request::ListGroupsRequest;
use protocol::messages::offset_fetch_request::OffsetFetchRequest;
use protocol::mirror::MirrorState;
use std::collections::BTreeMap;
use types::ErrorCode;

const MAX_CONCURRENT_GROUPS: usize = 64;
/// The number of groups that a failback's warning names. It leaves room for the other notes.
const MAX_NAMED_GROUPS: usize = MAX_MESSAGES / 2;
/// The first OffsetFetch version that reports pending transactional offsets, and the last one with a single group.
const STABLE_OFFSETS_VERSION: i16 = 7;
/// Unchanged offsets are compared with the local ones once in this many cycles, because those can expire.
const RECHECK_CYCLES: usize = 60;
/// The errors with which a coordinator rejects offsets for a group that has members.
const ACTIVE_GROUP_ERRORS: [ErrorCode; 5] = [
    ErrorCode::UnknownMemberId,
    ErrorCode::IllegalGeneration,
    ErrorCode::StaleMemberEpoch,
    ErrorCode::RebalanceInProgress,
    ErrorCode::NonEmptyGroup,
];

type Offsets = BTreeMap<PartitionName, GroupOffset>;

#[derive(Default)]
pub(super) struct GroupSync {
    /// The targets that need no commit.
    applied: Groups,
}

/// The source's groups, and the reasons why some may be missing.
#[derive(Default)]
pub(super) struct GroupListing {
    groups: BTreeMap<String, ListedGroup>,
    problems: Vec<String>,
}

struct ListedGroup {
    coordinator: Option<i32>,
    is_share_group: bool,
    has_members: bool,
}

impl MirrorTask {
    pub(super) async fn list_source_groups(&self, source: &Cluster) -> GroupListing {
        let mut listing = GroupListing::default();
        if self.config.groups.is_empty() {
            return listing;
        }
        // A group that is moving between two coordinators is in no broker's list.
        for (id, group) in &self.core.stored.groups {
            listing.groups.insert(
                id.clone(),
                ListedGroup {
                    coordinator: None,
                    is_share_group: group.is_share_group,
                    has_members: false,
                },
            );
        }
        let list = async |node: &i32| {
            let response = source
                .send(*node, &ListGroupsRequest::default())
                .await?
                .decode()?
                .into_owned();
            check_code("ListGroups", response.error_code).map(|()| response.groups)
        };
        let brokers = source.brokers();
        for (node, result) in brokers.iter().zip(join_all(brokers.iter().map(list)).await) {
            listing.problems.extend(
                result.as_ref().err().map(|error| {
                    format!("cannot list the groups of source broker {node}: {error}")
                }),
            );
            for group in result.into_iter().flatten() {
                let is_share_group = group.group_type.eq_ignore_ascii_case("share");
                let has_members = !["", "Empty", "Dead"].contains(&&*group.group_state);
                listing.groups.insert(
                    group.group_id.into_owned(),
                    ListedGroup {
                        coordinator: Some(*node),
                        is_share_group,
                        has_members,
                    },
                );
            }
        }
        // Without a complete list, looking up each missing group would wait for the same broker again.
        listing.groups.retain(|id, group| {
            self.config.groups.matches(id)
                && (group.coordinator.is_some() || listing.problems.is_empty())
        });
        listing
    }

    /// Adds the groups' offsets to `sample`, and returns the problems.
    pub(super) async fn read_source_groups(
        &self,
        source: &Cluster,
        listing: GroupListing,
        sample: &mut SourceSample,
    ) -> Vec<String> {
        let GroupListing {
            groups,
            mut problems,
        } = listing;
        let read = async |(id, group): (&String, &ListedGroup)| match group
            .coordinator
            .filter(|_| !group.is_share_group)
        {
            Some(node) => fetch_stable_offsets(source, node, id).await,
            None => Ok((
                fetch_offsets(source, id, group.is_share_group).await?,
                group.is_share_group,
            )),
        };
        let results: Vec<_> = stream::iter(&groups)
            .map(read)
            .buffered(MAX_CONCURRENT_GROUPS)
            .collect()
            .await;
        sample.has_stable_groups = true;
        for (
            (
                id,
                ListedGroup {
                    is_share_group,
                    has_members,
                    ..
                },
            ),
            result,
        ) in groups.into_iter().zip(results)
        {
            match result {
                Ok((mut offsets, is_stable)) => {
                    offsets.retain(|name, _| sample.partitions.contains_key(name));
                    if !offsets.is_empty() {
                        sample.has_stable_groups &= is_stable;
                        sample.active_groups.extend(has_members.then(|| id.clone()));
                        sample.groups.insert(
                            id,
                            GroupOffsets {
                                is_share_group,
                                offsets,
                            },
                        );
                    }
                }
                Err(error) => problems.push(format!(
                    "cannot read the offsets of group {id} at the source: {error}"
                )),
            }
        }
        sample.has_all_groups = problems.is_empty();
        problems
    }

    /// Commits the groups' offsets on this cluster. Returns false if that is worth trying again for some group.
    pub(super) async fn sync_groups(&mut self) -> Result<bool, MirrorError> {
        let is_stopping = self.mirror.state == MirrorState::Stopping;
        if !is_stopping && !self.mirror.state.is_fetching() {
            return Ok(true);
        }
        let rewound = self.rewind_truncated_groups().await;
        self.messages.problems.extend(
            rewound
                .as_ref()
                .err()
                .map(|error| format!("cannot rewind the groups of truncated partitions: {error}")),
        );
        let mut targets = self.core.group_targets(&self.mirror);
        let rechecks = is_stopping || self.cycles.is_multiple_of(RECHECK_CYCLES);
        self.groups
            .applied
            .retain(|id, applied| !rechecks && targets.get(id) == Some(applied));
        targets.retain(|id, _| !self.groups.applied.contains_key(id));
        let fetches = stream::iter(&targets)
            .map(|(id, group)| fetch_offsets(&self.local, id, group.is_share_group));
        let current: Vec<_> = fetches.buffered(MAX_CONCURRENT_GROUPS).collect().await;
        let plans = targets.iter().zip(current).map(|((id, group), current)| {
            Ok((
                id,
                self.core
                    .plan_group_commit(id, group, &current?, self.config.is_failback),
            ))
        });
        let plans: Vec<Result<_, client::Error>> = plans.collect();
        self.store().await?;
        let commits = stream::iter(plans).map(async |plan| {
            let (id, group) = plan?;
            commit_offsets(&self.local, id, group).await
        });
        let results: Vec<_> = commits.buffered(MAX_CONCURRENT_GROUPS).collect().await;
        let mut is_complete = rewound.is_ok();
        for ((id, group), result) in targets.into_iter().zip(results) {
            match result {
                Ok(()) => drop(self.groups.applied.insert(id, group)),
                Err(error) => is_complete &= !self.report_commit_error(&id, &error),
            }
        }

        let ends_failback = is_stopping && is_complete && self.config.is_failback;
        if ends_failback {
            self.report_groups_unknown_to_source().await;
        }

        Ok(is_complete)
    }

    /// Warns about the groups that keep offsets from before a failback. The failback may have removed their output, but
    /// nothing tells which records a group has written, and a rewind to the log start would repeat all of its work.
    async fn report_groups_unknown_to_source(&mut self) {
        let found = self.find_groups_unknown_to_source().await;
        let notes = &mut self.core.stored.cutover_notes;

        match found {
            Ok(groups) => {
                for group in groups.iter().take(MAX_NAMED_GROUPS) {
                    notes.insert(format!(
                        "group {group} keeps offsets that do not come from the source. Reset them if the failback has \
                         removed records that the group wrote"
                    ));
                }

                let unnamed = groups.len().saturating_sub(MAX_NAMED_GROUPS);
                if unnamed > 0 {
                    tracing::warn!(
                        ?groups,
                        "these groups keep offsets that do not come from the source"
                    );
                    notes.insert(format!(
                        "{unnamed} more groups keep offsets that do not come from the source. The mirror coordinator's \
                         log names them"
                    ));
                }
            }
            // A warning is no reason to keep the topics read-only.
            Err(error) => {
                tracing::warn!(%error, "failed to read the groups of this cluster");
                notes.insert(
                    "some groups may keep offsets that do not come from the source".to_owned(),
                );
            }
        }
    }

    async fn find_groups_unknown_to_source(&self) -> Result<Vec<String>, client::Error> {
        let admin = Admin::new(self.local.client.clone());
        let groups = admin.list_groups(&[], &[]).await?;

        let fetches = stream::iter(&groups).map(|group| {
            let is_share_group = group.group_type.eq_ignore_ascii_case("share");
            fetch_offsets(&self.local, &group.id, is_share_group)
        });
        let offsets: Vec<_> = fetches.buffered(MAX_CONCURRENT_GROUPS).collect().await;

        let mut unknown = Vec::new();
        for (group, current) in groups.iter().zip(offsets) {
            if self.core.has_offset_unknown_to_source(&group.id, &current?) {
                unknown.push(group.id.clone());
            }
        }
        Ok(unknown)
    }

    /// Lowers the offsets of all local groups that are past a truncation, so that they do not skip the new records.
    /// Running consumers detect the truncation themselves (KIP-320).
    async fn rewind_truncated_groups(&mut self) -> Result<(), client::Error> {
        if self.core.stored.truncations.is_empty() {
            return Ok(());
        }
        self.groups.applied.clear();
        for group in Admin::new(self.local.client.clone())
            .list_groups(&[], &[])
            .await?
        {
            let is_share_group = group.group_type.eq_ignore_ascii_case("share");
            let lower = |(name, current): (PartitionName, GroupOffset)| {
                let offset = *self
                    .core
                    .stored
                    .truncations
                    .get(&name)
                    .filter(|end| **end < current.offset)?;
                Some((
                    name,
                    GroupOffset {
                        offset,
                        leader_epoch: -1,
                        ..current
                    },
                ))
            };
            let offsets = fetch_offsets(&self.local, &group.id, is_share_group)
                .await?
                .into_iter()
                .filter_map(lower)
                .collect();
            if let Err(error) = commit_offsets(
                &self.local,
                &group.id,
                GroupOffsets {
                    is_share_group,
                    offsets,
                },
            )
            .await
                && self.report_commit_error(&group.id, &error)
            {
                return Err(error);
            }
        }
        self.core.stored.truncations.clear();
        Ok(())
    }

    /// Reports a failed commit, and returns whether the error is temporary.
    fn report_commit_error(&mut self, group: &str, error: &client::Error) -> bool {
        let is_active = error
            .code()
            .is_some_and(|code| ACTIVE_GROUP_ERRORS.contains(&code));
        let is_temporary =
            !is_active && (error.is_retriable() || matches!(error, client::Error::Deadline { .. }));
        let message = match is_active {
            true => format!(
                "group {group} has members on this cluster, so the mirror cannot set its offsets"
            ),
            false => format!("cannot copy the offsets of group {group}: {error}"),
        };
        if self.mirror.state == MirrorState::Stopping
            && !is_temporary
            && self.core.stored.cutover_notes.len() <= MAX_MESSAGES
        {
            self.core.stored.cutover_notes.insert(message);
        } else if is_active {
            self.messages.notes.push(message);
        } else {
            self.messages.problems.push(message);
        }
        is_temporary
    }
}

/// Returns a group's committed offsets, and whether no transaction had pending ones.
async fn fetch_stable_offsets(
    source: &Cluster,
    node: i32,
    group: &str,
) -> Result<(Offsets, bool), MirrorError> {
    let channel = source.channel(node).await?;
    let version =
        channel.negotiate_version::<OffsetFetchRequest<'_>>(2..=STABLE_OFFSETS_VERSION)?;
    let require_stable = version == STABLE_OFFSETS_VERSION;
    let mut request = OffsetFetchRequest {
        group_id: group.into(),
        topics: None,
        require_stable,
        ..Default::default()
    };
    'request: loop {
        let (frame, mut offsets) = (channel.send(&request, version).await?, Offsets::new());
        let response = frame.decode()?;
        check_code("OffsetFetch", response.error_code)?;
        for (topic, one) in response
            .topics
            .iter()
            .flat_map(|topic| std::iter::repeat(&topic.name).zip(&topic.partitions))
        {
            if one.error_code == ErrorCode::UnstableOffsetCommit.code()
                && std::mem::take(&mut request.require_stable)
            {
                continue 'request;
            }
            check_code("OffsetFetch", one.error_code)?;
            let metadata = one.metadata.as_deref().unwrap_or_default().to_owned();
            let offset = GroupOffset {
                offset: one.committed_offset,
                leader_epoch: one.committed_leader_epoch,
                metadata,
            };
            offsets.extend(
                (offset.offset >= 0).then(|| ((topic.to_string(), one.partition_index), offset)),
            );
        }
        return Ok((offsets, request.require_stable));
    }
}

async fn fetch_offsets(
    cluster: &Cluster,
    group: &str,
    is_share_group: bool,
) -> Result<Offsets, client::Error> {
    let admin = Admin::new(cluster.client.clone());
    let offsets = if is_share_group {
        let offsets = admin.share_offsets(group).await;
        offsets.map(|all| {
            all.into_iter()
                .filter_map(|(name, one)| Some((name, GroupOffset::at(one.start?))))
                .collect()
        })
    } else {
        let convert = |(
            name,
            CommittedOffset {
                offset,
                leader_epoch,
                metadata,
            },
        )| {
            (
                name,
                GroupOffset {
                    offset,
                    leader_epoch,
                    metadata,
                },
            )
        };
        admin
            .group_offsets(group, Isolation::ReadUncommitted)
            .await
            .map(|all| all.into_iter().map(convert).collect())
    };
    offsets.or_else(|error| {
        if error.code() == Some(ErrorCode::GroupIdNotFound) {
            Ok(Offsets::new())
        } else {
            Err(error)
        }
    })
}

async fn commit_offsets(
    cluster: &Cluster,
    id: &str,
    group: GroupOffsets,
) -> Result<(), client::Error> {
    let admin = Admin::new(cluster.client.clone());
    if group.offsets.is_empty() {
        Ok(())
    } else if group.is_share_group {
        admin
            .alter_share_offsets(
                id,
                &group
                    .offsets
                    .into_iter()
                    .map(|(name, one)| (name, one.offset))
                    .collect(),
            )
            .await
    } else {
        let convert = |(
            name,
            GroupOffset {
                offset,
                leader_epoch,
                metadata,
            },
        )| {
            (
                name,
                CommittedOffset {
                    offset,
                    leader_epoch,
                    metadata,
                },
            )
        };
        admin
            .commit_group_offsets(id, &group.offsets.into_iter().map(convert).collect())
            .await
    }
}
