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
    let below = readable
        .iter()
        .filter(|prefix| prefix.segment.first_offset < local.local_start);
    let below = below.map(|prefix| {
        (
            prefix.end.min(local.local_start),
            u64::from(prefix.segment.bytes),
            prefix.segment.max_timestamp,
        )
    });
    let local_segments = local
        .segments
        .iter()
        .map(|one| (Offset(one.last_offset.0 + 1), one.bytes, one.max_timestamp));
    let mut surplus = u64::try_from(policy.retention_bytes).map_or(0, |retention_bytes| {
        let all = local.bytes + below.clone().map(|(_, bytes, _)| bytes).sum::<u64>();
        all.saturating_sub(retention_bytes)
    });
    let mut start = local.log_start;
    for (end, bytes, newest) in below.chain(local_segments) {
        // As with local retention, `retention.bytes` deletes a segment only if the log exceeds the limit by at least
        // the segment's size.
        let is_surplus = surplus > 0 && surplus >= bytes;
        let is_old = policy.retention_ms >= 0 && now.millis_since(newest) > policy.retention_ms;
        if !is_surplus && !is_old {
            break;
        }
        surplus = surplus.saturating_sub(bytes);
        start = start.max(end);
    }
    start
}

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
    let needed: BTreeSet<Uuid> = cover.iter().map(|segment| segment.id).collect();
    let is_to_go = |segment: &&RemoteSegment| {
        let is_abandoned = segment.broker == me && segment.state == SegmentState::CopyStarted;
        let is_settled =
            is_abandoned || now.millis_since(segment.updated_at) > UPLOAD_ABANDON_TIMEOUT_MS;
        let is_superfluous = !needed.contains(&segment.id) && segment.end_offset() <= covered_to;
        segment.state == SegmentState::DeleteStarted
            || segment.end_offset() <= local.log_start
            || (is_superfluous && is_settled)
    };
    remote
        .segments()
        .filter(is_to_go)
        .map(|segment| segment.id)
        .collect()
}

/// Returns the first segment missing from remote storage, if its upload is due.
fn next_upload(
    now: Timestamp,
    policy: &TieringPolicy,
    local: &LocalLog,
    remote: &RemoteLog,
    log_start: Offset,
) -> Option<LocalSegment> {
    let covered_to = remote
        .contiguous_end_offset(local.local_start.max(local.log_start), &local.epoch_history)
        .max(log_start);
    let at = local
        .segments
        .iter()
        .position(|segment| segment.last_offset >= covered_to)?;
    let segment = local.segments[at];
    let newer: u64 = local
        .bytes
        .saturating_sub(local.segments[..=at].iter().map(|one| one.bytes).sum());
    let is_due = policy.copy_lag_ms == 0
        || policy.copy_lag_bytes == 0
        || (policy.copy_lag_ms > 0
            && now.millis_since(segment.max_timestamp) >= policy.copy_lag_ms)
        || u64::try_from(policy.copy_lag_bytes).is_ok_and(|lag| newer >= lag);
    (policy.copy_enabled && is_due).then_some(segment)
}

#[cfg(test)]
mod tests;
