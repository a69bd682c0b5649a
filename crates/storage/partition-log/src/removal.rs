//! The reasons for which records leave a local disk or tiered storage, and the one place that logs each removal.
//!
//! Segments are removed only after `Log::begin_removal`, and partition directories only through
//! [`DelayedDeletion::for_dir`](crate::DelayedDeletion::for_dir). Both require a reason.

use std::ops::Range;
use std::path::Path;
use types::{Offset, TopicPartition, Uuid};

/// The reason why records are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemovalReason {
    /// The records exceed the topic's retention time or size.
    Retention,
    /// DeleteRecords or the leader has moved the log start offset past the records.
    BelowLogStart,
    /// Compaction has written a segment with the records that remain.
    Compaction,
    /// A crash interrupted the write, so the records were never synced.
    IncompleteWrite,
    /// The leader, or the source of a mirror, does not have the records.
    Truncation,
    /// The log starts again at another offset, from the leader's log or from a snapshot.
    LogRestarted,
    /// The topic was deleted.
    TopicDeleted,
    /// The replica was reassigned to other brokers.
    Reassigned,
    /// The replica was copied to another log directory (KIP-113).
    MovedToOtherLogDir,
    /// A stray replica has been kept for `thalweg.stray.replica.retention.ms`.
    StrayExpired,
    /// The files were damaged, and the replica has fetched their records again.
    Repaired,
    /// The files are damaged, two in-sync replicas have their records, and the repair needs their disk space.
    SpaceForRepair,
    /// A remote segment is below the log start offset, was never completed, or has been replaced.
    UnneededUpload,
    /// Tiered storage was disabled with `remote.log.delete.on.disable`.
    TieringDisabled,
}

impl RemovalReason {
    fn description(self) -> &'static str {
        match self {
            Self::Retention => "retention",
            Self::BelowLogStart => "below the log start offset",
            Self::Compaction => "replaced by a compacted segment",
            Self::IncompleteWrite => "incomplete write before a crash",
            Self::Truncation => "truncation to match the leader",
            Self::LogRestarted => "the log restarts at another offset",
            Self::TopicDeleted => "the topic was deleted",
            Self::Reassigned => "the replica was reassigned",
            Self::MovedToOtherLogDir => "the replica moved to another log dir",
            Self::StrayExpired => "the stray replica has expired",
            Self::Repaired => "the damaged files were replaced",
            Self::SpaceForRepair => "the repair needs the space of the damaged files",
            Self::UnneededUpload => "the remote segment has expired, is incomplete or was replaced",
            Self::TieringDisabled => "tiered storage was disabled",
        }
    }
}

/// Logs that the records from offset `from` up to `end` are about to be removed from the partition directory `dir`.
/// `end` is `None` if all later records are removed.
pub(crate) fn log_removal(dir: &Path, from: Offset, end: Option<Offset>, reason: RemovalReason) {
    let end = end.map(|end| end.0);
    let reason = reason.description();
    tracing::info!(dir = %dir.display(), %from, end, reason, "removing records");
}

/// Logs that the remote segment with the ID `segment`, which holds `offsets`, is about to be deleted.
pub fn log_remote_removal(
    partition: &TopicPartition,
    segment: Uuid,
    offsets: Range<Offset>,
    reason: RemovalReason,
) {
    let reason = reason.description();
    tracing::info!(%partition, remote_segment = %segment, from = %offsets.start, end = offsets.end.0, reason, "removing records");
}
