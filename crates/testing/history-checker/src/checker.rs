//! Checks a history of client operations for anomalies. The checker is pure and uses no node, disk or clock, so
//! handwritten histories work as well as recorded ones.
//!
//! It verifies these rules:
//!
//! - A record acknowledged with `acks=all` is present exactly once, at the acknowledged offset and in producer order.
//!   So is one acknowledged with `acks=1`, unless a power loss followed.
//! - Records that a consumer has seen never change, and every record that is read was written by a producer.
//! - Log end offsets and committed offsets never decrease.
//! - A topic exists from the acknowledgment of its creation until that of its deletion.
//! - A transaction is visible either completely or not at all, and never after an abort. A transactional copy contains
//!   each input record exactly once.

mod commits;
mod end_offsets;
mod logs;
mod topics;
pub(crate) mod transactions;
mod uniqueness;

use crate::events::{Acks, Event, OperationInterval, ProduceOutcome, Tick};
use std::fmt;

/// The kinds of anomalies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AnomalyKind {
    /// An acknowledged record is missing.
    LostWrite,
    /// A record that a consumer has seen is now missing.
    LostAfterRead,
    /// An offset held different records at different times.
    InconsistentOffset,
    /// A record that no producer wrote, or that was altered.
    UnexpectedRecord,
    /// A record is present more than once.
    Duplicate,
    /// A producer's records are not in the order in which it sent them.
    Reordered,
    /// A record from an idempotent producer is missing, although a later record from the same producer is present.
    SkippedRecord,
    /// The first records that an idempotent producer sent to the partition are missing, although a later record from
    /// that producer is present.
    SkippedFirstRecords,
    /// A record is not at its acknowledged offset.
    WrongOffset,
    /// An offset has no record.
    OffsetGap,
    /// A consumer received a record above the high watermark.
    BeyondHighWatermark,
    /// A log end offset decreased, or is below an acknowledged offset.
    EndOffsetRegressed,
    /// A group's committed offset decreased, or an acknowledged commit was lost.
    CommittedOffsetRegressed,
    /// A group's committed offset is one that no client committed.
    UnexpectedCommittedOffset,
    /// A created topic is missing.
    TopicLost,
    /// A topic exists although it was deleted or never created.
    UnexpectedTopic,
    /// A valid client request was rejected.
    UnexpectedError,
    /// A `read_committed` consumer received a record of an aborted transaction.
    AbortedRead,
    /// Only some records of a transaction are visible.
    PartialTransaction,
}

/// One detected anomaly.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Anomaly {
    /// The kind of anomaly.
    pub kind: AnomalyKind,
    /// A description of where and how it occurred.
    pub description: String,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{:?}: {}", self.kind, self.description)
    }
}

/// The result of a check: the anomalies found, and statistics about the history.
#[derive(Debug, Default)]
pub struct CheckReport {
    /// The anomalies found. At most `MAX_ANOMALIES_PER_KIND` of each kind are listed; any others are counted in
    /// `omitted_anomalies`.
    pub anomalies: Vec<Anomaly>,
    /// Total number of anomalies omitted from the list.
    pub omitted_anomalies: usize,
    /// Number of records acknowledged with `acks=all`.
    pub acks_all_records: u64,
    /// Number of records acknowledged with `acks=1`.
    pub acks_leader_records: u64,
    /// Number of acknowledged records that were lost in violation of their durability guarantee. Excludes
    /// `lost_acks_one_records`.
    pub lost_records: u64,
    /// Number of duplicated records.
    pub duplicated_records: u64,
    /// Number of `acks=1` records lost in a power loss, which is allowed.
    pub lost_acks_one_records: u64,
    /// Number of acknowledged offset commits.
    pub acked_commits: u64,
}

/// Maximum number of anomalies of one kind that are reported individually.
const MAX_ANOMALIES_PER_KIND: usize = 5;

impl CheckReport {
    fn add_anomaly(&mut self, kind: AnomalyKind, description: impl FnOnce() -> String) {
        if self
            .anomalies
            .iter()
            .filter(|anomaly| anomaly.kind == kind)
            .count()
            < MAX_ANOMALIES_PER_KIND
        {
            self.anomalies.push(Anomaly {
                kind,
                description: description(),
            });
        } else {
            self.omitted_anomalies += 1;
        }
    }

    /// Returns whether an anomaly of this kind was found.
    pub fn has_anomaly(&self, kind: AnomalyKind) -> bool {
        self.anomalies.iter().any(|anomaly| anomaly.kind == kind)
    }
}

/// Checks a history of client operations that was recorded against a single node.
pub fn check_single_node_history(history: &[Event]) -> CheckReport {
    check_history(history, false)
}

/// Checks a history recorded against a multi-node cluster. Unlike on a single node, a fetch may report a lower high
/// watermark than an earlier fetch: a new leader has to learn the high watermark from its followers, and a former
/// leader keeps responding until it learns that it was replaced.
pub fn check_cluster(history: &[Event]) -> CheckReport {
    check_history(history, true)
}

fn check_history(history: &[Event], is_cluster: bool) -> CheckReport {
    let mut report = CheckReport::default();
    let history = &drop_power_loss_responses(history);
    count_acked_operations(history, &mut report);
    uniqueness::check_uniqueness(history, &mut report);
    logs::check_logs(history, &mut report);
    end_offsets::check_end_offsets(history, is_cluster, &mut report);
    commits::check_committed_offsets(history, &mut report);
    topics::check_topic_existence(history, &mut report);
    for event in history {
        if let Event::Rejected {
            partition,
            description,
            ..
        } = event
        {
            report.add_anomaly(AnomalyKind::UnexpectedError, || {
                format!("partition {partition}: {description}")
            });
        }
    }
    report.anomalies.sort();
    report
}

/// Returns the history without the responses that were received while a power loss was being simulated. After a real
/// power loss, no client would have received them.
///
/// Such responses are unreliable. The system call that simulates the power loss takes a moment, and during that time an
/// `fdatasync` may report success even though its blocks are then lost.
fn drop_power_loss_responses(history: &[Event]) -> Vec<Event> {
    let power_losses: Vec<OperationInterval> = history
        .iter()
        .filter_map(|event| {
            if let Event::PowerLoss(span) = event {
                Some(*span)
            } else {
                None
            }
        })
        .collect();
    let in_power_loss = |span: &OperationInterval| {
        power_losses.iter().any(|loss| {
            loss.invoked_at < span.completed_at && span.completed_at < loss.completed_at
        })
    };
    let never = |span: &mut OperationInterval| span.completed_at = Tick::MAX;
    let mut retained = Vec::with_capacity(history.len());
    for event in history {
        let mut event = event.clone();
        match &mut event {
            Event::Produced { span, outcome, .. } if in_power_loss(span) => {
                never(span);
                *outcome = ProduceOutcome::Unknown;
            }
            Event::Commit { span, acked, .. } | Event::Topic { span, acked, .. }
                if in_power_loss(span) =>
            {
                never(span);
                *acked = false;
            }
            Event::Read { span, .. }
            | Event::LatestOffset { span, .. }
            | Event::Committed { span, .. }
            | Event::Topics { span, .. }
            | Event::Rejected { span, .. }
                if in_power_loss(span) =>
            {
                continue;
            }
            _ => {}
        }
        retained.push(event);
    }
    retained
}

fn count_acked_operations(history: &[Event], report: &mut CheckReport) {
    for event in history {
        match event {
            Event::Produced {
                count,
                acks: Acks::All,
                outcome: ProduceOutcome::Acked { .. },
                ..
            } => report.acks_all_records += count,
            Event::Produced {
                count,
                acks: Acks::Leader,
                outcome: ProduceOutcome::Acked { .. },
                ..
            } => {
                report.acks_leader_records += count;
            }
            Event::Commit { acked: true, .. } => report.acked_commits += 1,
            _ => {}
        }
    }
}

/// Returns the offset `n` records after `base`.
fn offset_after(base: i64, n: u64) -> i64 {
    base.saturating_add(i64::try_from(n).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests;
