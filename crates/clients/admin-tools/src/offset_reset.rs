//! Resets a group's offsets: checks the group, resolves a target to an offset within each partition's log, and stores
//! the new offsets. The caller selects the partitions and words the messages.

use crate::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use client::{Admin, CommittedOffset, Error, Isolation, TopicPartition};
use std::collections::{BTreeMap, BTreeSet};
use types::ErrorCode;

/// The leader epoch of a committed offset for which none is known.
const NO_LEADER_EPOCH: i32 = -1;

/// The target of an offset reset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OffsetResetTarget {
    /// The log start offset.
    Earliest,
    /// The log end offset.
    Latest,
    /// This offset in every partition.
    Offset(i64),
    /// The first record at or after this time, in ms since the Unix epoch.
    Time(i64),
    /// Moves the committed offset by this many offsets. A negative value moves it backward.
    Shift(i64),
    /// Another group's committed offsets.
    Group(String),
}

/// The offsets of one partition that a target is resolved against.
#[derive(Clone, Copy, Debug)]
pub struct PartitionOffsets {
    /// The log start offset.
    pub start: i64,
    /// The log end offset.
    pub end: i64,
    /// The group's committed offset.
    pub committed: Option<i64>,
    /// For a reset to a time, the offset at that time, which is negative if there is none. For a reset to another
    /// group's offsets, that group's committed offset.
    pub target_offset: Option<i64>,
}

impl OffsetResetTarget {
    /// Returns the offset to reset the partition to, clamped to the log's start and end offsets. Returns `None` if the
    /// reset depends on a committed offset that does not exist.
    #[must_use]
    pub fn offset(&self, offsets: &PartitionOffsets) -> Option<i64> {
        let requested = self.requested_offset(offsets)?;
        Some(offsets.clamp_to_log(requested))
    }

    /// Returns the offset that the target refers to, which may be outside the log. Returns `None` if the reset depends
    /// on a committed offset that does not exist.
    #[must_use]
    pub fn requested_offset(&self, offsets: &PartitionOffsets) -> Option<i64> {
        match self {
            OffsetResetTarget::Earliest => Some(offsets.start),
            OffsetResetTarget::Latest => Some(offsets.end),
            OffsetResetTarget::Offset(offset) => Some(*offset),
            OffsetResetTarget::Time(_) => match offsets.target_offset {
                Some(offset) if offset >= 0 => Some(offset),
                // The partition has no record at or after the target time.
                _ => Some(offsets.end),
            },
            OffsetResetTarget::Shift(shift) => Some(offsets.committed?.saturating_add(*shift)),
            OffsetResetTarget::Group(_) => offsets.target_offset,
        }
    }
}

impl PartitionOffsets {
    /// Returns the offset between the log's start and end offsets that is nearest to `offset`.
    #[must_use]
    pub fn clamp_to_log(&self, offset: i64) -> i64 {
        // The end can precede the start, if the topic was recreated between the two lookups. `clamp` would then panic.
        offset.max(self.start).min(self.end)
    }
}

/// Determines which requests read and write a group's offsets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupKind {
    /// A classic, consumer or streams group, which commits offsets.
    Consumer,
    /// A share group, which has a start offset in each partition (KIP-932).
    Share,
}

/// The properties of a group that an offset reset depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    /// How the group stores its offsets.
    pub kind: GroupKind,
    /// The number of members. Their commits would undo a reset.
    pub member_count: usize,
}

/// Returns the status of a group. A group that does not exist counts as an empty consumer group, because a reset
/// creates it with the given offsets.
///
/// # Errors
///
/// Fails if the group cannot be described for any other reason.
pub async fn group_status(admin: &Admin, group: &str) -> Result<GroupStatus, Error> {
    let description = match admin.describe_group(group, false).await {
        Ok(description) => description,
        Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => {
            return Ok(GroupStatus {
                kind: GroupKind::Consumer,
                member_count: 0,
            });
        }
        Err(error) => return Err(error),
    };

    let kind = match description.group_type {
        "share" => GroupKind::Share,
        _ => GroupKind::Consumer,
    };
    Ok(GroupStatus {
        kind,
        member_count: description.members.len(),
    })
}

/// Returns a group's committed offsets, or the start offsets of a share group.
///
/// # Errors
///
/// Fails if the coordinator cannot be reached or rejects the request.
pub async fn committed_offsets(
    admin: &Admin,
    group: &str,
    kind: GroupKind,
) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    let mut offsets = BTreeMap::new();

    match kind {
        GroupKind::Consumer => {
            // `ReadCommitted` would wait for open transactions that commit offsets.
            let commits = admin
                .group_offsets(group, Isolation::ReadUncommitted)
                .await?;
            for (topic_partition, commit) in commits {
                offsets.insert(topic_partition, commit.offset);
            }
        }
        GroupKind::Share => {
            for (topic_partition, share_offset) in admin.share_offsets(group).await? {
                if let Some(start_offset) = share_offset.start {
                    offsets.insert(topic_partition, start_offset);
                }
            }
        }
    }

    Ok(offsets)
}

/// Looks up the offsets that are needed to resolve `target` in each of `partitions`. `committed` holds the offsets of
/// the group that is being reset.
///
/// # Errors
///
/// Fails if a partition's leader does not respond, or if `target` is a group without committed offsets.
pub async fn look_up_offsets(
    admin: &Admin,
    partitions: &BTreeSet<TopicPartition>,
    committed: &BTreeMap<TopicPartition, i64>,
    target: &OffsetResetTarget,
) -> Result<BTreeMap<TopicPartition, PartitionOffsets>, Error> {
    let requested: Vec<(&str, i32)> = partitions
        .iter()
        .map(|(topic, partition)| (topic.as_str(), *partition))
        .collect();
    let client = admin.client();
    let isolation = Isolation::ReadUncommitted;
    let starts = client
        .list_offsets(&requested, EARLIEST_TIMESTAMP, isolation)
        .await?;
    let ends = client
        .list_offsets(&requested, LATEST_TIMESTAMP, isolation)
        .await?;
    let target_offsets = look_up_target_offsets(admin, &requested, target).await?;

    let mut partition_offsets = BTreeMap::new();
    for (topic_partition, key) in partitions.iter().zip(&requested) {
        let offsets = PartitionOffsets {
            start: starts[key],
            end: ends[key],
            committed: committed.get(topic_partition).copied(),
            target_offset: target_offsets.get(topic_partition).copied(),
        };
        partition_offsets.insert(topic_partition.clone(), offsets);
    }
    Ok(partition_offsets)
}

/// Returns the offsets at the target's time, or those of the target's group. Other targets need no lookup.
async fn look_up_target_offsets(
    admin: &Admin,
    partitions: &[(&str, i32)],
    target: &OffsetResetTarget,
) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    match target {
        OffsetResetTarget::Time(time_ms) => {
            // Brokers give negative timestamps special meanings.
            let time_ms = (*time_ms).max(0);
            let offsets = admin
                .client()
                .list_offsets(partitions, time_ms, Isolation::ReadUncommitted)
                .await?;
            let owned = offsets
                .into_iter()
                .map(|((topic, partition), offset)| ((topic.to_owned(), partition), offset));
            Ok(owned.collect())
        }
        OffsetResetTarget::Group(group) => {
            let status = group_status(admin, group).await?;
            let offsets = committed_offsets(admin, group, status.kind).await?;
            if offsets.is_empty() {
                return Err(Error::Invalid(format!(
                    "group {group} does not exist or has no committed offsets"
                )));
            }
            Ok(offsets)
        }
        OffsetResetTarget::Earliest
        | OffsetResetTarget::Latest
        | OffsetResetTarget::Offset(_)
        | OffsetResetTarget::Shift(_) => Ok(BTreeMap::new()),
    }
}

/// Commits offsets for a group, or sets the start offsets of a share group.
///
/// # Errors
///
/// Fails if the coordinator cannot be reached or rejects the request, as it does if a member has joined the group since
/// its status was checked.
pub async fn set_offsets(
    admin: &Admin,
    group: &str,
    kind: GroupKind,
    offsets: &BTreeMap<TopicPartition, i64>,
) -> Result<(), Error> {
    if kind == GroupKind::Share {
        return admin.alter_share_offsets(group, offsets).await;
    }

    let mut commits = BTreeMap::new();
    for (topic_partition, &offset) in offsets {
        let commit = CommittedOffset {
            offset,
            leader_epoch: NO_LEADER_EPOCH,
            metadata: String::new(),
        };
        commits.insert(topic_partition.clone(), commit);
    }

    admin.commit_group_offsets(group, &commits).await
}
