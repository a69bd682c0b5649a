//! Checks the committed offsets of consumer groups. Only one client commits offsets for each group, and its offsets
//! only increase. A fetched offset must therefore lie between the last acknowledged commit and the last requested
//! commit.

use super::end_offsets::find_regressions;
use super::{AnomalyKind, CheckReport};
use crate::events::{Event, OperationInterval};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
struct OffsetCommitHistory {
    requested: BTreeSet<i64>,
    acked_commits: Vec<(OperationInterval, i64)>,
    observed_offsets: Vec<(OperationInterval, i64)>,
}

pub(super) fn check_committed_offsets(history: &[Event], report: &mut CheckReport) {
    let mut registers: BTreeMap<(u32, i32), OffsetCommitHistory> = BTreeMap::new();
    for event in history {
        match event {
            Event::Commit {
                span,
                group,
                partition,
                offset,
                acked,
            } => {
                let register = registers.entry((*group, *partition)).or_default();
                register.requested.insert(*offset);
                if *acked {
                    register.acked_commits.push((*span, *offset));
                }
            }
            Event::Committed {
                span,
                group,
                partition,
                offset,
            } => {
                let register = registers.entry((*group, *partition)).or_default();
                register.observed_offsets.push((*span, *offset));
                register.acked_commits.push((*span, *offset));
            }
            _ => {}
        }
    }
    for ((group, partition), register) in registers {
        for (_, observed) in &register.observed_offsets {
            if *observed >= 0 && !register.requested.contains(observed) {
                report.add_anomaly(AnomalyKind::UnexpectedCommittedOffset, || {
                    format!("group {group}, partition {partition}: {observed}")
                });
            }
        }
        for (promised, observed) in
            find_regressions(register.acked_commits, register.observed_offsets)
        {
            report.add_anomaly(AnomalyKind::CommittedOffsetRegressed, || {
                format!("group {group}, partition {partition}: {promised} was committed, but {observed} was returned")
            });
        }
    }
}
