//! Reads the offsets of the source's groups, and commits them on this cluster.

use super::{MAX_MESSAGES, MirrorTask};
use crate::cluster::{Cluster, MirrorError, check_code};
use client::{Admin, CommittedOffset, Isolation};
use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt, stream};
use mirror_coordinator::{
    GroupCommit, GroupOffset, GroupOffsets, Groups, LocalOffset, LocalOffsets, OffsetOrigin,
    SourceSample,
};
use protocol::messages::list_groups_request::ListGroupsRequest;
use protocol::messages::list_groups_response::ListGroupsResponse;
use protocol::messages::offset_fetch_request::OffsetFetchRequest;
use protocol::messages::offset_fetch_response::OffsetFetchResponse;
use protocol::mirror::{CutoverKind, MirrorState};
use std::collections::BTreeMap;
use types::{ErrorCode, TopicPartition};

const MAX_CONCURRENT_GROUPS: usize = 64;
/// The number of groups that the warnings of a cutover name. It leaves room for the other notes.
const MAX_NAMED_GROUPS: usize = MAX_MESSAGES / 2;
/// The first OffsetFetch version that reports pending transactional offsets, and the last one with a single group.
const STABLE_OFFSETS_VERSION: i16 = 7;
/// Unchanged offsets are compared with the local ones once in this many cycles, because those can expire.
const RECHECK_CYCLES: usize = 60;
/// The errors with which a coordinator rejects offsets for a group that has members.
const ACTIVE_GROUP_ERRORS: [ErrorCode; 6] = [
    ErrorCode::UnknownMemberId,
    ErrorCode::IllegalGeneration,
    ErrorCode::StaleMemberEpoch,
    ErrorCode::RebalanceInProgress,
    ErrorCode::NonEmptyGroup,
    ErrorCode::GroupSubscribedToTopic,
];

type Offsets = BTreeMap<TopicPartition, GroupOffset>;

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

impl GroupListing {
    /// Returns the coordinator of each group that a broker has listed.
    pub(super) fn coordinators(&self) -> BTreeMap<String, i32> {
        let groups = self.groups.iter();

        groups
            .filter_map(|(id, group)| Some((id.clone(), group.coordinator?)))
            .collect()
    }

    /// Adds the groups that the broker `coordinator` has listed.
    fn add_response(&mut self, coordinator: i32, response: ListGroupsResponse<'_>) {
        for group in response.groups {
            let listed = ListedGroup {
                coordinator: Some(coordinator),
                is_share_group: group.group_type.eq_ignore_ascii_case("share"),
                has_members: !["", "Empty", "Dead"].contains(&&*group.group_state),
            };
            self.groups.insert(group.group_id.into_owned(), listed);
        }
    }
}

struct ListedGroup {
    coordinator: Option<i32>,
    is_share_group: bool,
    has_members: bool,
}

/// A group of this cluster.
struct LocalGroup {
    id: String,
    is_share_group: bool,
    offsets: LocalOffsets,
}

/// The offsets of one group at the source.
#[derive(Default)]
struct SourceOffsets {
    offsets: Offsets,
    /// For a share group, the number of unfinished records in each partition for which the source reports it.
    lags: BTreeMap<TopicPartition, i64>,
    /// Whether no transaction had pending offsets.
    is_stable: bool,
}

impl MirrorTask {
    /// Lists the source's groups that the mirror selects, including known ones that no broker lists at the moment.
    pub(super) async fn list_source_groups(&self, source: &Cluster) -> GroupListing {
        let mut listing = GroupListing::default();
        if self.config.groups.is_empty() {
            return listing;
        }

        // A group that is moving between two coordinators is in no broker's list.
        for (id, group) in &self.core.stored.groups {
            let unlisted = ListedGroup {
                coordinator: None,
                is_share_group: group.is_share_group,
                has_members: false,
            };
            listing.groups.insert(id.clone(), unlisted);
        }

        let brokers = source.brokers();
        let results = join_all(brokers.iter().map(|node| list_groups(source, *node))).await;
        for (node, result) in brokers.into_iter().zip(results) {
            match result {
                Ok(response) => listing.add_response(node, response),
                Err(error) => {
                    let problem =
                        format!("cannot list the groups of source broker {node}: {error}");
                    listing.problems.push(problem);
                }
            }
        }

        // Without a complete list, looking up each missing group would wait for the same broker again.
        if !listing.problems.is_empty() {
            listing
                .groups
                .retain(|_, group| group.coordinator.is_some());
        }
        listing
            .groups
            .retain(|id, _| self.config.groups.matches(id));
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
        let reads =
            stream::iter(&groups).map(|(id, group)| fetch_source_offsets(source, id, group));
        let results: Vec<_> = reads.buffered(MAX_CONCURRENT_GROUPS).collect().await;

        let mut repeated_jobs = Vec::new();
        sample.has_stable_groups = true;
        for ((id, listed), result) in groups.into_iter().zip(results) {
            let mut read = match result {
                Ok(read) => read,
                Err(error) => {
                    problems.push(format!(
                        "cannot read the offsets of group {id} at the source: {error}"
                    ));
                    continue;
                }
            };

            read.offsets
                .retain(|name, _| sample.partitions.contains_key(name));
            if read.offsets.is_empty() {
                continue;
            }
            if listed.is_share_group {
                repeated_jobs.extend(self.skip_finished_jobs(&id, &mut read, sample));
            }

            sample.has_stable_groups &= read.is_stable;
            if listed.has_members {
                sample.active_groups.push(id.clone());
            }
            let group = GroupOffsets {
                is_share_group: listed.is_share_group,
                offsets: read.offsets,
            };
            sample.groups.insert(id, group);
        }

        // A share group that would repeat records has still been read, so its problem is added afterward.
        sample.has_all_groups = problems.is_empty();
        problems.extend(repeated_jobs);
        problems
    }

    /// Moves a share group's start offsets past the records that it has certainly finished. Returns a problem if a
    /// promotion would deliver other finished records again.
    fn skip_finished_jobs(
        &self,
        group: &str,
        read: &mut SourceOffsets,
        sample: &SourceSample,
    ) -> Option<String> {
        let mut problem = None;

        for (name, start) in &mut read.offsets {
            let lag = read.lags.get(name).copied();
            let position = sample.partitions[name].share_position(start.offset, lag);
            start.offset = position.start;

            let finished = position.finished_after_start;
            if finished > 0 && self.mirror.state_of(&name.topic) == MirrorState::Promoting {
                problem = Some(format!(
                    "share group {group} would repeat {finished} finished records of {name}, because the \
                     source does not say which they are. Let the group finish its backlog there, or reset it there to \
                     the offset at which it should continue"
                ));
            }
        }
        problem
    }

    /// Commits the groups' offsets on this cluster. Returns false if that is worth trying again for some group.
    pub(super) async fn sync_groups(&mut self) -> Result<bool, MirrorError> {
        let image = self.manager.replicas.context.image();
        let mirror_name = self.mirror.name.clone();
        let topics = image.mirrored_topics(&mirror_name);
        let stopping: Vec<&str> = topics
            .map(|(topic, _)| &**topic.name())
            .filter(|topic| self.mirror.state_of(topic) == MirrorState::Stopping)
            .collect();
        let is_stopping = self.mirror.state == MirrorState::Stopping || !stopping.is_empty();
        if !is_stopping && !self.mirror.has_fetching_topics() {
            return Ok(true);
        }

        let mut is_complete = true;
        if let Err(error) = self.rewind_truncated_groups().await {
            let problem = format!("cannot rewind the groups of truncated partitions: {error}");
            self.messages.problems.push(problem);
            is_complete = false;
        }

        // Local offsets can expire, so even unchanged targets are compared with them again now and then.
        if is_stopping || self.cycles.is_multiple_of(RECHECK_CYCLES) {
            self.groups.applied.clear();
        }
        let are_targets_committed = self.commit_group_targets().await?;
        is_complete &= are_targets_committed;

        if is_complete && !stopping.is_empty() {
            self.report_cutover_warnings(&stopping).await;
        }

        Ok(is_complete)
    }

    /// Warns about the ACLs and groups that may surprise the applications of the `stopping` topics.
    async fn report_cutover_warnings(&mut self, stopping: &[&str]) {
        self.report_revocations(stopping);

        // A failover must not wait for the coordinators of unrelated groups.
        let is_promoted = |topic: &&str| self.mirror.cutover_of(topic) == CutoverKind::Promotion;
        if self.config.is_failback || stopping.iter().any(is_promoted) {
            self.report_groups_unknown_to_source().await;
        }
    }

    /// Commits the target offsets of the groups whose targets have changed since they were last applied. Returns false
    /// if it is worth trying again for some group.
    async fn commit_group_targets(&mut self) -> Result<bool, MirrorError> {
        let is_failback = self.config.is_failback;
        let targets = self.unapplied_targets();

        let fetches = stream::iter(&targets)
            .map(|(id, group)| fetch_local_offsets(&self.local, id, group.is_share_group));
        let fetched: Vec<_> = fetches.buffered(MAX_CONCURRENT_GROUPS).collect().await;

        let mut plans = Vec::new();
        for ((id, group), current) in targets.iter().zip(fetched) {
            let plan = current.map(|current| {
                self.core
                    .plan_group_commit(id, group, &current, is_failback)
            });
            plans.push((id, plan));
        }
        // The plans have recorded which start offsets the mirror sets. That must be stored before it sets them, or a
        // new coordinator would take them for the groups' own.
        self.store().await?;

        let commits = stream::iter(plans)
            .map(async |(id, plan)| commit_offsets(&self.local, id, plan?).await);
        let results: Vec<_> = commits.buffered(MAX_CONCURRENT_GROUPS).collect().await;

        let mut is_complete = true;
        for ((id, group), result) in targets.into_iter().zip(results) {
            match result {
                Ok(()) => {
                    self.core.on_group_synced(&id, &group, is_failback);
                    self.groups.applied.insert(id, group);
                }
                Err(error) => {
                    self.report_commit_error(&id, &error);
                    is_complete &= !is_temporary(&error);
                }
            }
        }
        Ok(is_complete)
    }

    /// Returns the targets that have not been applied yet. Forgets the applied ones that have changed since.
    fn unapplied_targets(&mut self) -> Groups {
        let mut targets = self.core.group_targets(&self.mirror);
        self.groups
            .applied
            .retain(|id, applied| targets.get(id) == Some(applied));

        targets.retain(|id, _| !self.groups.applied.contains_key(id));
        targets
    }

    /// Returns the groups about which the operator must decide before a failback is promoted, because the source has
    /// none of their offsets. The failback may have removed such a group's output, but nothing tells which records a
    /// group has written, and a rewind to the log start would repeat all of its work.
    pub(super) async fn failback_group_blockers(&self) -> Vec<String> {
        let config = &self.config;
        if !config.is_failback || config.discards_cutover {
            return Vec::new();
        }

        let is_undecided = |id: &str| {
            let is_accepted = config.accepted_differences.matches(&format!("groups:{id}"));
            config.groups.matches(id) && !is_accepted
        };
        let mut groups = match self.read_local_groups(is_undecided).await {
            Ok(groups) => groups,
            Err(error) => return vec![format!("cannot read the groups of this cluster: {error}")],
        };
        groups.retain(|group| {
            self.core.has_progress_unknown_to_source(
                &self.mirror,
                &group.id,
                group.is_share_group,
                &group.offsets,
            )
        });

        let describe = |LocalGroup { id, .. }| {
            format!(
                "group {id} has offsets only on this cluster, and would skip input if the failback has removed its \
                 output. Delete the group, reset it to the earliest offsets, or check its offsets and add groups:{id} \
                 to the mirror's differences.accepted"
            )
        };
        groups.into_iter().map(describe).collect()
    }

    /// Warns about the groups that keep offsets which the source does not have: copies of a group that it has deleted,
    /// and those from before a failback.
    async fn report_groups_unknown_to_source(&mut self) {
        let unknown_groups = self.find_groups_unknown_to_source().await;
        let notes = &mut self.core.stored.cutover_notes;

        let groups = match unknown_groups {
            Ok(groups) => groups,
            // A warning is no reason to keep the topics read-only.
            Err(error) => {
                tracing::warn!(%error, "failed to read the groups of this cluster");
                notes.insert(
                    "some groups may keep offsets that do not come from the source".to_owned(),
                );
                return;
            }
        };

        for group in groups.iter().take(MAX_NAMED_GROUPS) {
            let note = if self.config.is_failback {
                format!(
                    "group {group} keeps offsets that do not come from the source. Reset them if the failback has \
                     removed records that the group wrote"
                )
            } else {
                format!(
                    "group {group} keeps copied offsets that the source no longer has. Delete them here too if the \
                     group should start again"
                )
            };
            notes.insert(note);
        }

        let unnamed = groups.len().saturating_sub(MAX_NAMED_GROUPS);
        if unnamed > 0 {
            tracing::warn!(
                ?groups,
                "these groups keep offsets that do not come from the source"
            );
            notes.insert(format!(
                "{unnamed} more groups keep offsets that do not come from the source. The mirror coordinator's log \
                 names them"
            ));
        }
    }

    /// Returns the local groups that have offsets in a stopped partition which the source does not have. Outside of a
    /// failback, only the mirror's own copies count.
    async fn find_groups_unknown_to_source(&self) -> Result<Vec<String>, client::Error> {
        let mut unknown = Vec::new();

        for group in self.read_local_groups(|_| true).await? {
            let origin = self.core.origin_of_offset_unknown_to_source(
                &group.id,
                group.is_share_group,
                &group.offsets,
            );
            let is_reported = match origin {
                None => false,
                Some(_) if self.config.is_failback => true,
                Some(origin) => {
                    origin == OffsetOrigin::Source && self.config.groups.matches(&group.id)
                }
            };

            if is_reported {
                unknown.push(group.id);
            }
        }
        Ok(unknown)
    }

    /// Lowers the offsets of all local groups that are past a truncation, so that they do not skip the new records.
    /// Running consumers detect the truncation themselves (KIP-320).
    async fn rewind_truncated_groups(&mut self) -> Result<(), MirrorError> {
        let has_truncations = !self.core.stored.truncations.is_empty();
        let mut awaiting = self.core.groups_awaiting_rewind();
        if !has_truncations && awaiting.is_empty() {
            return Ok(());
        }

        let is_affected = |id: &str| has_truncations || awaiting.contains(id);
        let groups = self.read_local_groups(is_affected).await?;

        let mut plans = Vec::new();
        for group in groups {
            awaiting.remove(&group.id);
            self.groups.applied.remove(&group.id);
            let plan = self
                .core
                .plan_group_rewind(&group.id, group.is_share_group, &group.offsets);
            plans.push((group.id, plan));
        }
        for deleted in awaiting {
            self.core.forget_rewind(&deleted);
        }
        // The plans have recorded which start offsets the mirror sets, which must be stored before it sets them.
        self.store().await?;

        for (id, plan) in plans {
            let Err(error) = commit_offsets(&self.local, &id, plan).await else {
                self.core.forget_rewind(&id);
                continue;
            };

            self.report_commit_error(&id, &error);
            if is_temporary(&error) {
                return Err(error.into());
            }
            if !is_active_group_error(&error) {
                self.core.forget_rewind(&id);
            }
        }

        self.core.stored.truncations.clear();
        Ok(())
    }

    async fn read_local_groups(
        &self,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Vec<LocalGroup>, client::Error> {
        let admin = Admin::new(self.local.client.clone());
        let mut listed = admin.list_groups(&[], &[]).await?;
        listed.retain(|group| is_wanted(&group.id));

        let reads = stream::iter(listed).map(async |group| {
            let is_share_group = group.group_type.eq_ignore_ascii_case("share");
            let offsets = fetch_local_offsets(&self.local, &group.id, is_share_group).await?;
            Ok(LocalGroup {
                id: group.id,
                is_share_group,
                offsets,
            })
        });
        reads.buffered(MAX_CONCURRENT_GROUPS).try_collect().await
    }

    /// Reports a failed commit. During a cutover, a permanent error goes into the cutover's own report.
    fn report_commit_error(&mut self, group: &str, error: &client::Error) {
        let is_active = is_active_group_error(error);
        let message = if is_active {
            format!(
                "group {group} has members on this cluster, so the mirror cannot set its offsets"
            )
        } else {
            format!("cannot copy the offsets of group {group}: {error}")
        };

        let has_room = self.core.stored.cutover_notes.len() <= MAX_MESSAGES;
        if self.has_stopping_topics() && !is_temporary(error) && has_room {
            self.core.stored.cutover_notes.insert(message);
        } else if is_active {
            self.messages.notes.push(message);
        } else {
            self.messages.problems.push(message);
        }
    }
}

fn is_active_group_error(error: &client::Error) -> bool {
    error
        .code()
        .is_some_and(|code| ACTIVE_GROUP_ERRORS.contains(&code))
}

/// Returns whether a failed commit is worth trying again.
fn is_temporary(error: &client::Error) -> bool {
    let may_pass = error.is_retriable() || matches!(error, client::Error::Deadline { .. });
    may_pass && !is_active_group_error(error)
}

async fn list_groups(
    source: &Cluster,
    node: i32,
) -> Result<ListGroupsResponse<'static>, MirrorError> {
    let frame = source.send(node, &ListGroupsRequest::default()).await?;
    let response = frame.decode()?.into_owned();
    check_code("ListGroups", response.error_code)?;
    Ok(response)
}

/// Reads a group's offsets at the source. Those of a consumer group can be stable only if its coordinator is known.
async fn fetch_source_offsets(
    source: &Cluster,
    id: &str,
    group: &ListedGroup,
) -> Result<SourceOffsets, MirrorError> {
    let admin = Admin::new(source.client.clone());
    let mut read = SourceOffsets::default();

    if group.is_share_group {
        for ((topic, index), position) in or_empty(admin.share_progress(id).await)? {
            let Some(start) = position.start else {
                continue;
            };

            let name = TopicPartition::new(topic, index);
            if let Some(lag) = position.lag {
                read.lags.insert(name.clone(), lag);
            }
            read.offsets.insert(name, GroupOffset::at(start));
        }
        // A share group's offsets are never part of a transaction.
        read.is_stable = true;
    } else if let Some(node) = group.coordinator {
        read = fetch_stable_offsets(source, node, id).await?;
    } else {
        let offsets = or_empty(admin.group_offsets(id, Isolation::ReadUncommitted).await)?;
        for ((topic, index), committed) in offsets {
            read.offsets.insert(
                TopicPartition::new(topic, index),
                to_group_offset(committed),
            );
        }
    }
    Ok(read)
}

/// Reads a group's committed offsets from its coordinator, and checks whether a transaction has pending ones.
async fn fetch_stable_offsets(
    source: &Cluster,
    node: i32,
    group: &str,
) -> Result<SourceOffsets, MirrorError> {
    let channel = source.channel(node).await?;
    let version =
        channel.negotiate_version::<OffsetFetchRequest<'_>>(2..=STABLE_OFFSETS_VERSION)?;
    let mut request = OffsetFetchRequest {
        group_id: group.into(),
        topics: None,
        require_stable: version == STABLE_OFFSETS_VERSION,
        ..Default::default()
    };

    loop {
        let frame = channel.send(&request, version).await?;
        let response = frame.decode()?;
        check_code("OffsetFetch", response.error_code)?;

        let partition_error = first_partition_error(&response);
        if request.require_stable && partition_error == ErrorCode::UnstableOffsetCommit.code() {
            // A transaction has pending offsets. Ask once more, for the committed ones only.
            request.require_stable = false;
            continue;
        }
        check_code("OffsetFetch", partition_error)?;

        return Ok(SourceOffsets {
            offsets: committed_offsets(&response),
            is_stable: request.require_stable,
            ..SourceOffsets::default()
        });
    }
}

/// Returns the error code of the first partition that has failed, or that of no error.
fn first_partition_error(response: &OffsetFetchResponse<'_>) -> i16 {
    let no_error = ErrorCode::None.code();
    let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);

    partitions
        .map(|partition| partition.error_code)
        .find(|code| *code != no_error)
        .unwrap_or(no_error)
}

/// Returns the offsets in `response`, without the partitions for which the group has none.
fn committed_offsets(response: &OffsetFetchResponse<'_>) -> Offsets {
    let mut offsets = Offsets::new();

    for topic in &response.topics {
        for partition in &topic.partitions {
            if partition.committed_offset < 0 {
                continue;
            }

            let offset = GroupOffset {
                offset: partition.committed_offset,
                leader_epoch: partition.committed_leader_epoch,
                metadata: partition.metadata.as_deref().unwrap_or_default().to_owned(),
            };
            offsets.insert(
                TopicPartition::new(&*topic.name, partition.partition_index),
                offset,
            );
        }
    }
    offsets
}

/// Reads a group's offsets on this cluster, and whether each is a copy or the group's own.
async fn fetch_local_offsets(
    local: &Cluster,
    group: &str,
    is_share_group: bool,
) -> Result<LocalOffsets, client::Error> {
    let admin = Admin::new(local.client.clone());
    let mut offsets = LocalOffsets::new();

    if is_share_group {
        for ((topic, index), position) in or_empty(admin.share_offsets(group).await)? {
            let Some(start) = position.start else {
                continue;
            };

            // Setting a start offset resets the leader epoch to 0, and no leader of a mirrored partition has that.
            let offset = LocalOffset {
                committed: GroupOffset::at(start),
                origin: origin_of(position.leader_epoch <= 0),
            };
            offsets.insert(TopicPartition::new(topic, index), offset);
        }
    } else {
        for ((topic, index), stored) in or_empty(admin.group_offset_origins(group).await)? {
            let offset = LocalOffset {
                committed: to_group_offset(stored.committed),
                origin: origin_of(stored.is_mirrored),
            };
            offsets.insert(TopicPartition::new(topic, index), offset);
        }
    }
    Ok(offsets)
}

fn origin_of(is_copy: bool) -> OffsetOrigin {
    if is_copy {
        OffsetOrigin::Source
    } else {
        OffsetOrigin::ThisCluster
    }
}

/// Sets a group's offsets on this cluster, and then deletes those that `commit` lists as outdated.
async fn commit_offsets(
    local: &Cluster,
    id: &str,
    commit: GroupCommit,
) -> Result<(), client::Error> {
    let admin = Admin::new(local.client.clone());
    let offsets = commit.offsets.into_iter();

    if commit.is_share_group {
        let starts = BTreeMap::from_iter(
            offsets.map(|(name, (start, _))| (to_client_partition(&name), start.offset)),
        );
        if !starts.is_empty() {
            admin.alter_share_offsets(id, &starts).await?;
        }
    } else {
        let offsets = offsets.map(|(name, (offset, mode))| {
            (
                to_client_partition(&name),
                (to_committed_offset(offset), mode),
            )
        });
        let offsets = BTreeMap::from_iter(offsets);
        if !offsets.is_empty() {
            admin.commit_mirrored_offsets(id, &offsets).await?;
        }
    }

    if !commit.deletions.is_empty() {
        let deletions = Vec::from_iter(commit.deletions.iter().map(to_client_partition));
        admin.delete_group_offsets(id, &deletions).await?;
    }
    Ok(())
}

fn to_client_partition(name: &TopicPartition) -> client::TopicPartition {
    (name.topic.to_string(), name.partition.0)
}

/// Treats a group that does not exist as one without offsets.
fn or_empty<T: Default>(offsets: Result<T, client::Error>) -> Result<T, client::Error> {
    match offsets {
        Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => Ok(T::default()),
        other => other,
    }
}

fn to_group_offset(committed: CommittedOffset) -> GroupOffset {
    GroupOffset {
        offset: committed.offset,
        leader_epoch: committed.leader_epoch,
        metadata: committed.metadata,
    }
}

fn to_committed_offset(offset: GroupOffset) -> CommittedOffset {
    CommittedOffset {
        offset: offset.offset,
        leader_epoch: offset.leader_epoch,
        metadata: offset.metadata,
    }
}
