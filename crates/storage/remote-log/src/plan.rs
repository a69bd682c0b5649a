//! The next steps of a partition's leader: which segment it copies, which copies it deletes, and where the log starts.
//!
//! The order keeps every record readable. The log start is on disk before copies below it are deleted; a copy that was
//! not finished, or that holds what others hold too, is deleted only while those others are there.

use crate::{Lineage, RemoteLog, RemoteSegment, SegmentState};
use std::collections::BTreeSet;
use types::{NodeId, Offset, Timestamp, Uuid};

/// A copy of another node may still be under way for so long. Deleting it earlier would lose nothing, but leave objects
/// that no record tells of.
const ABANDONED_MS: i64 = 600_000;

/// The settings of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// `cleanup.policy` contains `delete`.
    pub deletes: bool,
    /// `retention.ms`; -1 for ever.
    pub retention_ms: i64,
    /// `retention.bytes`; -1 for any size.
    pub retention_bytes: i64,
    /// Whether more is copied: not `remote.log.copy.disable`.
    pub copies: bool,
    /// `remote.copy.lag.ms`, of local retention where that is -1 (KIP-1241).
    pub copy_lag_ms: i64,
    /// `remote.copy.lag.bytes`, likewise.
    pub copy_lag_bytes: i64,
}

/// A segment on the leader's disk that takes no more records, and whose transactions have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalSegment {
    /// The first offset.
    pub first: Offset,
    /// The last offset, which the segment includes.
    pub last: Offset,
    /// Bytes of its file.
    pub bytes: u64,
    /// The largest timestamp of its records.
    pub max_timestamp: Timestamp,
}

/// The leader's log.
#[derive(Clone, Debug, Default)]
pub struct LocalLog {
    /// The first offset that can be read, here or from the store. It is on disk.
    pub log_start: Offset,
    /// The first offset that is here.
    pub local_start: Offset,
    /// The segments that may be copied, in order.
    pub segments: Vec<LocalSegment>,
    /// Bytes of all segments.
    pub bytes: u64,
    /// Its leader epochs, from the log start on.
    pub lineage: Lineage,
}

/// The next steps, in this order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// Where the log is to start: it lies above the present start when retention keeps less.
    pub log_start: Offset,
    /// Copies to delete.
    pub deletions: Vec<Uuid>,
    /// The segment to copy.
    pub copy: Option<LocalSegment>,
}

/// Looks at a partition that node `me` leads, and is not copying.
#[must_use]
pub fn plan(now: Timestamp, me: NodeId, policy: &Policy, local: &LocalLog, remote: &RemoteLog) -> Plan {
    let cover = remote.cover(local.log_start, &local.lineage);
    let log_start = retained_start(now, policy, local, &cover);
    Plan {
        log_start,
        deletions: deletions(now, me, local, remote, &cover),
        copy: to_copy(now, policy, local, remote, log_start),
    }
}

/// The end of the oldest segments that retention no longer keeps, of the store and of the disk together.
fn retained_start(now: Timestamp, policy: &Policy, local: &LocalLog, cover: &[&RemoteSegment]) -> Offset {
    if !policy.deletes {
        return local.log_start;
    }
    let below = cover.iter().filter(|segment| segment.first < local.local_start);
    let below =
        below.map(|segment| (segment.end().min(local.local_start), u64::from(segment.bytes), segment.max_timestamp));
    let here = local.segments.iter().map(|one| (Offset(one.last.0 + 1), one.bytes, one.max_timestamp));
    let mut surplus = u64::try_from(policy.retention_bytes).map_or(0, |kept| {
        let all = local.bytes + below.clone().map(|(_, bytes, _)| bytes).sum::<u64>();
        all.saturating_sub(kept)
    });
    let mut start = local.log_start;
    for (end, bytes, newest) in below.chain(here) {
        // As on disk, a size limit counts only whole segments beyond it.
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

fn deletions(now: Timestamp, me: NodeId, local: &LocalLog, remote: &RemoteLog, cover: &[&RemoteSegment]) -> Vec<Uuid> {
    let covered_to = cover.last().map_or(local.log_start, |last| last.end());
    let needed: BTreeSet<Uuid> = cover.iter().map(|segment| segment.id).collect();
    let is_to_go = |segment: &&RemoteSegment| {
        let is_abandoned = segment.broker == me && segment.state == SegmentState::CopyStarted;
        let is_settled = is_abandoned || now.millis_since(segment.changed) > ABANDONED_MS;
        let is_superfluous = !needed.contains(&segment.id) && segment.end() <= covered_to;
        segment.state == SegmentState::DeleteStarted
            || segment.end() <= local.log_start
            || (is_superfluous && is_settled)
    };
    remote.segments().filter(is_to_go).map(|segment| segment.id).collect()
}

/// The first segment that the store lacks, once it is due.
fn to_copy(
    now: Timestamp,
    policy: &Policy,
    local: &LocalLog,
    remote: &RemoteLog,
    log_start: Offset,
) -> Option<LocalSegment> {
    let covered_to = remote.covered_to(local.local_start.max(local.log_start), &local.lineage).max(log_start);
    let at = local.segments.iter().position(|segment| segment.last >= covered_to)?;
    let segment = local.segments[at];
    let newer: u64 = local.bytes.saturating_sub(local.segments[..=at].iter().map(|one| one.bytes).sum());
    let is_due = policy.copy_lag_ms == 0
        || policy.copy_lag_bytes == 0
        || (policy.copy_lag_ms > 0 && now.millis_since(segment.max_timestamp) >= policy.copy_lag_ms)
        || u64::try_from(policy.copy_lag_bytes).is_ok_and(|lag| newer >= lag);
    (policy.copies && is_due).then_some(segment)
}

#[cfg(test)]
mod tests;
