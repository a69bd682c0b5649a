//! Plans a partition leader's next tiered storage actions: which segment to upload, which remote segments to delete,
//! and the new log start offset.
//!
//! The order of these actions keeps every record readable. The log start offset is persisted before remote segments
//! below it are deleted. An unfinished or redundant remote segment is deleted only while other segments hold its
//! records.

use crate::{LeaderEpochHistory, RemoteLog, RemoteSegment, SegmentPrefix, SegmentState};
use std::collections::BTreeSet;
use types::{NodeId, Offset, Timestamp, Uuid};

/// How long, in milliseconds, an unfinished upload by another node is assumed to be still in progress. Deleting the
/// partially uploaded segment sooner would lose no data, but that node might keep writing objects that no metadata
/// record refers to.
const UPLOAD_ABANDON_TIMEOUT_MS: i64 = 600_000;

/// A topic's retention and upload settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TieringPolicy {
    /// Whether `cleanup.policy` contains `delete`.
    pub delete_enabled: bool,
    /// `retention.ms`. -1 means no time limit.
    pub retention_ms: i64,
    /// `retention.bytes`. -1 means no size limit.
    pub retention_bytes: i64,
    /// Whether new segments are uploaded; the negation of `remote.log.copy.disable`.
    pub copy_enabled: bool,
    /// `remote.copy.lag.ms`, or the local retention time if that config is -1 (KIP-1241).
    pub copy_lag_ms: i64,
    /// `remote.copy.lag.bytes`, or the local retention size if that config is -1.
    pub copy_lag_bytes: i64,
}

/// A closed segment on the leader's disk whose transactions are all complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalSegment {
    /// The first offset.
    pub first_offset: Offset,
    /// The last offset (inclusive).
    pub last_offset: Offset,
    /// Size of the segment file in bytes.
    pub bytes: u64,
    /// The largest record timestamp.
    pub max_timestamp: Timestamp,
}

/// The state of the leader's local log.
#[derive(Clone, Debug, Default)]
pub struct LocalLog {
    /// The persisted log start offset: the first offset readable locally or from remote storage.
    pub log_start: Offset,
    /// The local log start offset.
    pub local_start: Offset,
    /// The segments eligible for upload, in order.
    pub segments: Vec<LocalSegment>,
    /// Total size of all local segments in bytes.
    pub bytes: u64,
    /// The leader epoch history from the log start offset onward.
    pub epoch_history: LeaderEpochHistory,
}

/// The tiered storage actions to take next. They must be performed in the order of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TieringPlan {
    /// The new log start offset, which is above the current one if retention has expired records.
    pub log_start: Offset,
    /// IDs of the remote segments to delete.
    pub deletions: Vec<Uuid>,
    /// The segment to upload.
    pub segment_to_upload: Option<LocalSegment>,
}

/// Plans the next tiered storage actions for a partition. Node `me` must be the partition's leader. If it has an
/// upload in progress, it must not delete that segment, even if the plan lists it.
#[must_use]
pub fn plan_tiering(
    now: Timestamp,
    me: NodeId,
    policy: &TieringPolicy,
    local: &LocalLog,
    remote: &RemoteLog,
) -> TieringPlan {
    let cover = remote.covering_segments(local.log_start, &local.epoch_history);
    let readable = remote.readable_prefixes(local.log_start, &local.epoch_history);
    let log_start = log_start_after_retention(now, policy, local, &readable);

    TieringPlan {
        log_start,
        deletions: segments_to_delete(now, me, local, remote, &cover),
        segment_to_upload: next_upload(now, policy, local, remote, log_start),
    }
}

/// A remote or local segment that retention may delete.
struct RetentionCandidate {
    /// The log start offset once the segment is deleted.
    end: Offset,
    bytes: u64,
    max_timestamp: Timestamp,
}

/// Returns the log start offset after applying retention to the remote and local segments together.
fn log_start_after_retention(
    now: Timestamp,
    policy: &TieringPolicy,
    local: &LocalLog,
    readable: &[SegmentPrefix<'_>],
) -> Offset {
    if !policy.delete_enabled {
        return local.log_start;
    }

    let mut candidates = remote_only_segments(local, readable);
    let remote_only_bytes: u64 = candidates.iter().map(|segment| segment.bytes).sum();
    candidates.extend(local.segments.iter().map(|segment| RetentionCandidate {
        end: Offset(segment.last_offset.0 + 1),
        bytes: segment.bytes,
        max_timestamp: segment.max_timestamp,
    }));

    let surplus_bytes = match u64::try_from(policy.retention_bytes) {
        Ok(limit) => (local.bytes + remote_only_bytes).saturating_sub(limit),
        Err(_unlimited) => 0,
    };

    match end_of_expired_prefix(now, policy, candidates, surplus_bytes) {
        Some(end) => local.log_start.max(end),
        None => local.log_start,
    }
}

/// Returns the highest end offset among the leading `candidates` that exceed a retention limit, if there are any.
/// `surplus_bytes` is the amount by which the log exceeds `retention.bytes`.
fn end_of_expired_prefix(
    now: Timestamp,
    policy: &TieringPolicy,
    candidates: Vec<RetentionCandidate>,
    mut surplus_bytes: u64,
) -> Option<Offset> {
    let mut end = None;

    for segment in candidates {
        // As with local retention, `retention.bytes` deletes a segment only if the log exceeds the limit by at least
        // the segment's size.
        let is_surplus = surplus_bytes > 0 && surplus_bytes >= segment.bytes;
        let is_expired = policy.retention_ms >= 0
            && now.millis_since(segment.max_timestamp) > policy.retention_ms;
        if !is_surplus && !is_expired {
            break;
        }

        surplus_bytes = surplus_bytes.saturating_sub(segment.bytes);
        end = end.max(Some(segment.end));
    }

    end
}

/// Returns the `readable` segments that start before the local log.
fn remote_only_segments(
    local: &LocalLog,
    readable: &[SegmentPrefix<'_>],
) -> Vec<RetentionCandidate> {
    readable
        .iter()
        .filter(|prefix| prefix.segment.first_offset < local.local_start)
        .map(|prefix| RetentionCandidate {
            end: prefix.end.min(local.local_start),
            bytes: u64::from(prefix.segment.bytes),
            max_timestamp: prefix.segment.max_timestamp,
        })
        .collect()
}

/// Returns the remote segments that are partly deleted, below the log start offset, or redundant. `cover` holds the
/// segments that cover the log without gaps from its start.
fn segments_to_delete(
    now: Timestamp,
    me: NodeId,
    local: &LocalLog,
    remote: &RemoteLog,
    cover: &[&RemoteSegment],
) -> Vec<Uuid> {
    let covered_to = cover
        .last()
        .map_or(local.log_start, |last| last.end_offset());
    let needed_ids: BTreeSet<Uuid> = cover.iter().map(|segment| segment.id).collect();

    let mut deletions = Vec::new();
    for segment in remote.segments() {
        let is_partly_deleted = segment.state == SegmentState::DeleteStarted;
        let is_below_log_start = segment.end_offset() <= local.log_start;
        let is_redundant = !needed_ids.contains(&segment.id) && segment.end_offset() <= covered_to;

        // Wait for another node's upload, because it could write objects that no metadata refers to.
        if is_partly_deleted
            || is_below_log_start
            || (is_redundant && is_upload_over(now, me, segment))
        {
            deletions.push(segment.id);
        }
    }
    deletions
}

/// Returns whether no other node can still be writing the objects of `segment`.
fn is_upload_over(now: Timestamp, me: NodeId, segment: &RemoteSegment) -> bool {
    let is_abandoned_here = segment.broker == me && segment.state == SegmentState::CopyStarted;
    is_abandoned_here || now.millis_since(segment.updated_at) > UPLOAD_ABANDON_TIMEOUT_MS
}

/// Returns the first segment missing from remote storage, if its upload is due.
fn next_upload(
    now: Timestamp,
    policy: &TieringPolicy,
    local: &LocalLog,
    remote: &RemoteLog,
    log_start: Offset,
) -> Option<LocalSegment> {
    if !policy.copy_enabled {
        return None;
    }

    let first_local = local.local_start.max(local.log_start);
    let uploaded_end = remote.contiguous_end_offset(first_local, &local.epoch_history);
    let first_needed = uploaded_end.max(log_start);

    let index = local
        .segments
        .iter()
        .position(|segment| segment.last_offset >= first_needed)?;
    let segment = local.segments[index];

    let bytes_through_segment = local.segments[..=index]
        .iter()
        .map(|segment| segment.bytes)
        .sum();
    let newer_bytes = local.bytes.saturating_sub(bytes_through_segment);
    if !is_upload_due(now, policy, &segment, newer_bytes) {
        return None;
    }

    Some(segment)
}

/// Returns whether `segment`, after which the log has `newer_bytes`, has reached either copy lag (KIP-1241).
fn is_upload_due(
    now: Timestamp,
    policy: &TieringPolicy,
    segment: &LocalSegment,
    newer_bytes: u64,
) -> bool {
    if policy.copy_lag_ms == 0 || policy.copy_lag_bytes == 0 {
        return true;
    }

    let has_time_lag =
        policy.copy_lag_ms > 0 && now.millis_since(segment.max_timestamp) >= policy.copy_lag_ms;
    let has_size_lag =
        u64::try_from(policy.copy_lag_bytes).is_ok_and(|lag_bytes| newer_bytes >= lag_bytes);
    has_time_lag || has_size_lag
}

#[cfg(test)]
mod tests;
