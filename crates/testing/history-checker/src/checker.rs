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
mod ends;
mod logs;
mod placed;
mod topics;
pub(crate) mod transactions;

use crate::events::{Acks, Event, Outcome, Span, Tick};
use std::fmt;

/// The kinds of anomalies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// An acknowledged record is missing.
    Lost,
    /// A record that a consumer has seen is now missing.
    Vanished,
    /// An offset held different records at different times.
    Changed,
    /// A record that no producer wrote, or that was altered.
    Foreign,
    /// A record is present more than once.
    Duplicate,
    /// A producer's records are not in the order in which it sent them.
    Reordered,
    /// An idempotent producer's record is missing although a later one is present.
    Skipped,
    /// An idempotent producer's first records in the partition are missing although a later one is present.
    FirstSkipped,
    /// A record is not at its acknowledged offset.
    Moved,
    /// An offset has no record.
    Hole,
    /// A consumer received a record above the high watermark.
    BeyondHighWatermark,
    /// A log end offset decreased, or is below an acknowledged offset.
    EndRegressed,
    /// A group's committed offset decreased, or an acknowledged commit was lost.
    CommitRegressed,
    /// A group's committed offset is one that no client committed.
    CommitForeign,
    /// A created topic is missing.
    TopicLost,
    /// A topic exists although it was deleted or never created.
    TopicForeign,
    /// A valid client request was rejected.
    Refused,
    /// A `read_committed` consumer received a record of an aborted transaction.
    AbortedRead,
    /// Only some records of a transaction are visible.
    Torn,
}

/// One detected anomaly.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Anomaly {
    /// The kind of anomaly.
    pub kind: Kind,
    /// A description of where and how it occurred.
    pub what: String,
}

impl fmt::Display for Anomaly {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "{:?}: {}", self.kind, self.what)
    }
}

/// The result of a check: the anomalies found, and statistics about the history.
#[derive(Debug, Default)]
pub struct Verdict {
    /// The anomalies found. Beyond [`ANOMALIES_MAX`] of one kind, they are only counted.
    pub anomalies: Vec<Anomaly>,
    /// Total number of anomalies omitted from the list.
    pub left_out: usize,
    /// Number of records acknowledged with `acks=all`.
    pub acked_all: u64,
    /// Number of records acknowledged with `acks=1`.
    pub acked_leader: u64,
    /// Number of acknowledged records that were lost although they had to survive.
    pub lost: u64,
    /// Number of duplicated records.
    pub duplicated: u64,
    /// Number of `acks=1` records lost in a power loss, which is allowed.
    pub given_up: u64,
    /// Number of acknowledged offset commits.
    pub commits: u64,
}

/// Maximum number of anomalies of one kind that are reported individually.
const ANOMALIES_MAX: usize = 5;

impl Verdict {
    fn add(&mut self, kind: Kind, what: impl FnOnce() -> String) {
        if self.anomalies.iter().filter(|anomaly| anomaly.kind == kind).count() < ANOMALIES_MAX {
            self.anomalies.push(Anomaly { kind, what: what() });
        } else {
            self.left_out += 1;
        }
    }

    /// Returns whether an anomaly of this kind was found.
    pub fn has(&self, kind: Kind) -> bool {
        self.anomalies.iter().any(|anomaly| anomaly.kind == kind)
    }
}

/// Checks the history of a single node.
pub fn check(history: &[Event]) -> Verdict {
    judge(history, false)
}

/// Checks the history of a cluster. Here a fetch may report a lower high watermark than an earlier one, because a new
/// leader learns it from its followers and a deposed leader keeps responding until it learns of the change.
pub fn check_cluster(history: &[Event]) -> Verdict {
    judge(history, true)
}

fn judge(history: &[Event], is_cluster: bool) -> Verdict {
    let mut verdict = Verdict::default();
    let history = &before_cuts(history);
    count(history, &mut verdict);
    placed::check(history, &mut verdict);
    logs::check(history, &mut verdict);
    ends::check(history, is_cluster, &mut verdict);
    commits::check(history, &mut verdict);
    topics::check(history, &mut verdict);
    for event in history {
        if let Event::Refused { partition, what, .. } = event {
            verdict.add(Kind::Refused, || format!("partition {partition}: {what}"));
        }
    }
    verdict.anomalies.sort();
    verdict
}

/// Returns the history without the responses received during a simulated power loss, which no real client would have
/// seen.
///
/// Such responses are unreliable: the system call that cuts the power takes a moment, and an `fdatasync` in progress
/// may return 0 even though its blocks are then lost.
fn before_cuts(history: &[Event]) -> Vec<Event> {
    let cuts: Vec<Span> =
        history.iter().filter_map(|event| if let Event::PowerCut(span) = event { Some(*span) } else { None }).collect();
    let in_cut = |span: &Span| cuts.iter().any(|cut| cut.invoked < span.completed && span.completed < cut.completed);
    let never = |span: &mut Span| span.completed = Tick::MAX;
    let mut kept = Vec::with_capacity(history.len());
    for event in history {
        let mut event = event.clone();
        match &mut event {
            Event::Sent { span, outcome, .. } if in_cut(span) => {
                never(span);
                *outcome = Outcome::Unknown;
            }
            Event::Commit { span, acked, .. } | Event::Topic { span, acked, .. } if in_cut(span) => {
                never(span);
                *acked = false;
            }
            Event::Read { span, .. }
            | Event::Latest { span, .. }
            | Event::Committed { span, .. }
            | Event::Topics { span, .. }
            | Event::Refused { span, .. }
                if in_cut(span) =>
            {
                continue;
            }
            _ => {}
        }
        kept.push(event);
    }
    kept
}

fn count(history: &[Event], verdict: &mut Verdict) {
    for event in history {
        match event {
            Event::Sent { count, acks: Acks::All, outcome: Outcome::Acked { .. }, .. } => verdict.acked_all += count,
            Event::Sent { count, acks: Acks::Leader, outcome: Outcome::Acked { .. }, .. } => {
                verdict.acked_leader += count;
            }
            Event::Commit { acked: true, .. } => verdict.commits += 1,
            _ => {}
        }
    }
}

/// Returns the offset `n` records after `base`.
fn after(base: i64, n: u64) -> i64 {
    base.saturating_add(i64::try_from(n).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests;
