//! Compares this cluster with a mirror's source, for `thalweg mirror verify` and before a promotion.
//!
//! The source is read first, and this cluster is expected to have reached that state. A *difference* is something that
//! an application would lose or misread by moving here, and blocks a promotion. A *warning* is something that the
//! operator should know, but may well have intended.

mod checksums;
mod report;

use crate::schemas::SubjectDifference;
use protocol::mirror::MirrorCheck;
use std::collections::BTreeMap;
use std::ops::Range;
use types::TopicPartition;

pub use checksums::{BatchComparison, Compaction, compare_batches};
pub use report::{Finding, Report, Severity};

/// The part that a topic plays in a verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicStage {
    /// The topic is read-only, and should be the same as at the source.
    Mirrored,
    /// The topic is writable. It should have the source's records, but everything else may have changed since.
    CutOver,
}

/// The offsets of one partition on both clusters. `None` stands for an unavailable partition.
#[derive(Clone, Debug)]
pub struct PartitionOffsets {
    /// The source's high watermark, which was read before `local`, and its log start offset, which was read after.
    pub source: Option<Range<i64>>,
    /// The local log start offset, and the end of the records that came from the source.
    pub local: Option<Range<i64>>,
    /// The offset below which the source's records are older than its `retention.ms`, if that was looked up.
    pub source_expired_below: Option<i64>,
}

/// The offsets of one group in one partition.
#[derive(Clone, Copy, Debug)]
pub struct GroupPosition {
    /// The stage of the partition's topic.
    pub stage: TopicStage,
    /// The source's offset before `local` was read, lowered to the records that should be here.
    pub source: i64,
    /// The source's offset after `local` was read, if that was needed.
    pub later_source: Option<i64>,
    /// The offset on this cluster.
    pub local: Option<i64>,
}

impl GroupPosition {
    /// Describes how the group's offset in this partition differs from the source's, if it does.
    fn finding(
        &self,
        group: &str,
        name: &TopicPartition,
        if_behind: Severity,
    ) -> Option<(Severity, String)> {
        let source = self.source;
        let is_mirrored = self.stage == TopicStage::Mirrored;
        // After a cutover, the group may have been reset or deleted on purpose.
        let behind = if is_mirrored {
            if_behind
        } else {
            Severity::Warning
        };

        let Some(local) = self.local else {
            let message =
                format!("group {group} has no offset for {name} here, but {source} at the source");
            return Some((behind, message));
        };

        if local < source {
            let message = format!(
                "group {group} is at offset {local} of {name} here, but at {source} at the source"
            );
            return Some((behind, message));
        }

        // The group may have advanced between the two reads, so it is ahead only if it also passes the source's
        // offset that was read afterward.
        if is_mirrored
            && let Some(later) = self.later_source
            && local > source.max(later)
        {
            let message = format!(
                "group {group} is at offset {local} of {name} here, but only at {later} at the source"
            );
            return Some((Severity::Warning, message));
        }

        None
    }
}

impl Report {
    /// Compares the log start and end offsets of a partition. Returns the offsets that both clusters have.
    pub fn check_partition(
        &mut self,
        name: &TopicPartition,
        stage: TopicStage,
        offsets: &PartitionOffsets,
    ) -> Range<i64> {
        let topic = &*name.topic;
        let (Some(source), Some(local)) = (&offsets.source, &offsets.local) else {
            let cluster = match offsets.source {
                Some(_) => "on this cluster",
                None => "at the source",
            };
            let message = format!("{name} is unavailable {cluster}");
            self.add(MirrorCheck::LogEnds, topic, Severity::Difference, message);
            return 0..0;
        };

        // After a cutover, each cluster applies its own retention.
        if stage == TopicStage::Mirrored {
            self.check_log_start(
                name,
                source.start..local.start,
                offsets.source_expired_below,
            );
        }

        self.count(MirrorCheck::LogEnds, 1);
        if local.end < source.end {
            let missing = format!("offsets {} to {}", local.end, source.end - 1);
            let message = match stage {
                TopicStage::Mirrored => format!("{name} still lacks {missing}"),
                TopicStage::CutOver => format!(
                    "{name} was cut over without the source's {missing}. A failover has left them behind, \
                     or a producer has written to the source since"
                ),
            };
            self.add(MirrorCheck::LogEnds, topic, Severity::Difference, message);
        }

        source.start.max(local.start)..source.end.min(local.end)
    }

    /// Reports the `missing` offsets, which only the source has at the start of a partition. They are only a warning if
    /// they have expired there.
    fn check_log_start(
        &mut self,
        name: &TopicPartition,
        missing: Range<i64>,
        expired_below: Option<i64>,
    ) {
        self.count(MirrorCheck::LogStarts, 1);
        if missing.is_empty() {
            return;
        }

        let has_expired = expired_below.is_some_and(|offset| offset >= missing.end);
        if has_expired {
            let message = format!(
                "{name} lacks offsets {} to {}, which have expired at the source but are not deleted yet",
                missing.start,
                missing.end - 1
            );
            self.add(
                MirrorCheck::LogStarts,
                &name.topic,
                Severity::Warning,
                message,
            );
        } else {
            let message = describe_missing_start(name, missing);
            self.add(
                MirrorCheck::LogStarts,
                &name.topic,
                Severity::Difference,
                message,
            );
        }
    }

    /// Checks that a mirrored partition does not end after the source's, whose end must have been read later.
    pub fn check_surplus(&mut self, name: &TopicPartition, local_end: i64, later_source_end: i64) {
        if local_end <= later_source_end {
            return;
        }

        let message = format!(
            "{name} has offsets {later_source_end} to {}, which the source has lost or never had",
            local_end - 1
        );
        self.add(
            MirrorCheck::LogEnds,
            &name.topic,
            Severity::Difference,
            message,
        );
    }

    /// Compares the offsets of a group. A group that is behind counts with the severity `if_behind`.
    pub fn check_group(
        &mut self,
        group: &str,
        positions: &BTreeMap<TopicPartition, GroupPosition>,
        if_behind: Severity,
    ) {
        self.count(MirrorCheck::Groups, 1);

        let mut worst: Option<(Severity, String)> = None;
        for (name, position) in positions {
            let Some((severity, message)) = position.finding(group, name, if_behind) else {
                continue;
            };

            if worst
                .as_ref()
                .is_none_or(|(worst_severity, _)| severity > *worst_severity)
            {
                worst = Some((severity, message));
            }
        }

        if let Some((severity, message)) = worst {
            self.add(MirrorCheck::Groups, group, severity, message);
        }
    }

    /// Reports how a subject differs. `is_copied` says whether the mirror is set up to copy schemas.
    pub fn check_subject(&mut self, subject: &str, difference: SubjectDifference, is_copied: bool) {
        let mut message = difference.describe(subject);

        let severity = match difference {
            SubjectDifference::Conflict(_) => Severity::Difference,
            SubjectDifference::Missing(_) if is_copied => Severity::Difference,
            SubjectDifference::Missing(_) => {
                message += ". Add _schemas to the mirror's topics, unless your applications use another registry";
                Severity::Warning
            }
            SubjectDifference::Renumbered(_) | SubjectDifference::Deleted(_) => Severity::Warning,
        };

        self.add(MirrorCheck::Schemas, subject, severity, message);
    }
}

/// Describes the oldest records of a source partition that this cluster lacks, and how to get them.
pub(crate) fn describe_missing_start(name: &TopicPartition, missing: Range<i64>) -> String {
    format!(
        "{name} lacks offsets {} to {}, which the source still has. Deleting the topic on this cluster copies it \
         again in full, but destroys any records that only this cluster has",
        missing.start,
        missing.end - 1
    )
}

#[cfg(test)]
mod tests;
