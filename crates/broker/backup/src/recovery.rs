//! Decides what a restore recovers, from a backup and the objects that the store holds now.

use crate::format::{Backup, PartitionBackup, RecordChunk, TopicBackup};
use crate::names::BackupName;
use remote_log::{LeaderEpochHistory, RemoteLog, RemoteLogMetadataEvent, RemoteSegment};
use std::collections::BTreeSet;
use types::{LeaderEpoch, Offset};

/// The records that can be restored for one partition. It has segments or chunks, but not both.
#[derive(Clone, Debug, Default)]
pub struct RecoveredLog {
    /// The log start offset.
    pub start: i64,
    /// The recovery point: the offset after the last restored record.
    pub end: i64,
    /// The remote segments that cover these offsets, in order.
    pub segments: Vec<RemoteSegment>,
    /// The chunks that cover these offsets, in order.
    pub chunks: Vec<RecordChunk>,
    /// The latest transaction in these records. Only reading the objects reveals it.
    pub last_transaction: LastTransaction,
}

/// The latest transaction in a restored log. The variants are ordered by time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LastTransaction {
    /// The log has none.
    #[default]
    None,
    /// It ended at this time, in milliseconds since the Unix epoch by a broker's clock.
    EndedAt(i64),
    /// The restore aborts it, although it may be committed in another partition.
    Open,
}

impl RecoveredLog {
    /// Returns the largest timestamp (ms) of the last segment or batch, or `None` if there is none.
    #[must_use]
    pub fn last_timestamp_ms(&self) -> Option<i64> {
        let timestamp_ms = match self.segments.last() {
            Some(segment) => segment.max_timestamp.0,
            None => self.chunks.last()?.last_timestamp_ms,
        };

        if timestamp_ms >= 0 {
            Some(timestamp_ms)
        } else {
            None
        }
    }

    /// Returns the offset at which a group that had reached `offset` continues.
    #[must_use]
    pub fn clamp(&self, offset: i64) -> i64 {
        offset.min(self.end).max(self.start)
    }
}

impl PartitionBackup {
    /// Returns the offset from which the log has lost records of this backup, given its later leader epochs with their
    /// start offsets.
    pub fn truncation_offset(&self, later: impl IntoIterator<Item = (i32, i64)>) -> Option<i64> {
        let (last_known, _) = self.epochs.last()?;
        let (_, start) = later.into_iter().find(|(epoch, _)| epoch > last_known)?;
        (start < self.high_watermark).then_some(start)
    }

    /// Returns the `stored` segments that can belong to this log. A segment that contradicts the backup's leader epochs
    /// came from a deposed leader or another cluster, unless it is newer than the backup.
    #[must_use]
    pub fn candidate_segments(&self, stored: Vec<RemoteSegment>) -> RemoteLog {
        let history = self.epoch_history();
        let last_known_epoch = self.epochs.last().map(|(epoch, _)| LeaderEpoch(*epoch));
        let truncated_ids: BTreeSet<_> = self.truncated_segments.iter().map(|id| id.0).collect();

        let mut candidates = RemoteLog::default();
        let mut truncated = Vec::new();
        for segment in stored {
            let is_deleted = segment.end_offset().0 <= self.log_start;
            let is_newer = last_epoch(&segment) > last_known_epoch;
            let is_plausible = is_newer || history.matches_segment(&segment);
            if is_deleted || !is_plausible {
                continue;
            }

            if truncated_ids.contains(&segment.id) {
                truncated.push(segment);
            } else {
                candidates.apply(RemoteLogMetadataEvent::SegmentAdded(segment));
            }
        }

        add_truncated_segments(&mut candidates, truncated);
        candidates
    }

    /// Recovers the gap-free run of `candidates` that ends with the latest one. `history` is the epoch checkpoint
    /// that is stored with that segment. Records before a gap count as deleted, because deletions finish out of order.
    ///
    /// The beginning of another of the `stored` segments fills a gap if a mirror has truncated the log inside it.
    #[must_use]
    pub fn recover_segments(
        &self,
        candidates: &RemoteLog,
        stored: &[RemoteSegment],
        history: &LeaderEpochHistory,
    ) -> RecoveredLog {
        let Some(latest) = candidates.latest_segment() else {
            return self.recover_nothing();
        };

        // A log drops the epochs of deleted records, so its history can show a deletion that followed the backup.
        let first_known = history
            .entries()
            .first()
            .map_or(Offset::ZERO, |(_, start)| *start);
        let from = first_known.max(Offset(self.log_start));
        let end = latest.end_offset();

        let usable = usable_segments(candidates, stored, history, end);
        let start = usable.readable_start_offset(from, end, history);
        let prefixes = usable.readable_prefixes(start, history);
        let segments = prefixes
            .iter()
            .map(|prefix| prefix.segment.clone())
            .collect();

        RecoveredLog {
            start: start.0,
            end: end.0,
            segments,
            ..RecoveredLog::default()
        }
    }

    /// Recovers the first `intact` chunks of the log copy.
    #[must_use]
    pub fn recover_chunks(&self, intact: usize) -> RecoveredLog {
        let chunks = self
            .copy
            .chunks
            .iter()
            .take(intact)
            .filter(|chunk| chunk.end_offset > self.log_start);
        let chunks: Vec<RecordChunk> = chunks.cloned().collect();
        let Some(end) = chunks.last().map(|last| last.end_offset) else {
            return self.recover_nothing();
        };

        RecoveredLog {
            start: self.log_start,
            end,
            chunks,
            ..RecoveredLog::default()
        }
    }

    /// Returns an empty log that continues after the offsets that are known to have been used.
    #[must_use]
    pub fn recover_nothing(&self) -> RecoveredLog {
        RecoveredLog {
            start: self.high_watermark,
            end: self.high_watermark,
            ..RecoveredLog::default()
        }
    }

    /// Returns the number of offsets that existed at the time of the backup and are not in `log`.
    #[must_use]
    pub fn missing_offsets(&self, log: &RecoveredLog) -> i64 {
        let restored_start = log.start.max(self.log_start);
        let restored_end = log.end.min(self.high_watermark);
        let restored_count = restored_end.saturating_sub(restored_start).max(0);

        let backed_up_count = self.high_watermark.saturating_sub(self.log_start);
        backed_up_count.saturating_sub(restored_count).max(0)
    }
}

impl TopicBackup {
    /// Allows for a recovered record with leader epoch `epoch`, which can have jumped since the backup, as it does when
    /// a mirror is promoted. Ordinary elections change nothing, so that every run of a restore uses the same epochs.
    pub fn allow_for_epoch(&mut self, epoch: LeaderEpoch) {
        let ahead = epoch.0.saturating_sub(self.leader_epoch).max(0);
        self.leader_epoch += ahead - ahead % LeaderEpoch::CLUSTER_GAP;
    }

    /// Returns the leader epoch of the markers that abort open transactions. It is above that of any record.
    #[must_use]
    pub fn abort_marker_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(self.leader_epoch.saturating_add(LeaderEpoch::CLUSTER_GAP))
    }

    /// Returns the first leader epoch of the restored topic. The gap after the abort markers makes the log forget their
    /// producers too.
    #[must_use]
    pub fn restored_epoch(&self) -> LeaderEpoch {
        let marker_epoch = self.abort_marker_epoch();
        LeaderEpoch(marker_epoch.0.saturating_add(LeaderEpoch::CLUSTER_GAP))
    }
}

/// Adds the segments that a mirror has truncated, as far as they precede the latest of the `candidates`.
///
/// A mirror can fetch truncated records again, and then does not upload them twice. Only the epochs of a later segment
/// can show that, so a truncated segment never ends the log.
fn add_truncated_segments(candidates: &mut RemoteLog, truncated: Vec<RemoteSegment>) {
    let Some(latest) = candidates.latest_segment().cloned() else {
        return;
    };

    for segment in truncated {
        let precedes_latest =
            segment.last_offset < latest.last_offset && last_epoch(&segment) <= last_epoch(&latest);
        if precedes_latest {
            candidates.apply(RemoteLogMetadataEvent::SegmentAdded(segment));
        }
    }
}

/// Returns the `candidates` that match `history`, and the `stored` segments that diverge from it before `end`.
fn usable_segments(
    candidates: &RemoteLog,
    stored: &[RemoteSegment],
    history: &LeaderEpochHistory,
    end: Offset,
) -> RemoteLog {
    // `history` says nothing about the records from `end` on.
    let divergent = stored
        .iter()
        .filter(|segment| diverges_before(segment, history, end));
    let matching = candidates
        .segments()
        .filter(|segment| history.matches_segment(segment));

    let mut usable = RemoteLog::default();
    for segment in matching.chain(divergent) {
        usable.apply(RemoteLogMetadataEvent::SegmentAdded(segment.clone()));
    }
    usable
}

/// Returns whether `segment` starts with records of the log that has `history`, but has others before the offset `end`.
fn diverges_before(segment: &RemoteSegment, history: &LeaderEpochHistory, end: Offset) -> bool {
    match history.matching_end(segment) {
        Some(divergence) => divergence < segment.end_offset().min(end),
        None => false,
    }
}

fn last_epoch(segment: &RemoteSegment) -> Option<LeaderEpoch> {
    segment.epochs.last().map(|(epoch, _)| *epoch)
}

/// Given the latest backup of each cluster, returns those whose cluster no other one has replaced.
#[must_use]
pub fn current_backups(mut latest: Vec<(BackupName, Backup)>) -> Vec<(BackupName, Backup)> {
    let replaced: BTreeSet<_> = latest
        .iter()
        .flat_map(|(_, backup)| &backup.predecessors)
        .copied()
        .collect();
    latest.retain(|(name, _)| !replaced.contains(&name.instance));
    latest
}
