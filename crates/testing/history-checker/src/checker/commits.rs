//! Checks the committed offsets of consumer groups. Each group has a single committer, whose offsets only increase. A
//! fetched offset must therefore lie between the last acknowledged commit and the last requested commit.

use super::end_offsets::find_regressions;
use super::{AnomalyKind, CheckReport};
use crate::events::{Event, Span};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
struct OffsetCommitHistory {
    requested: BTreeSet<i64>,
    acked: Vec<(Span, i64)>,
    observations: Vec<(Span, i64)>,
}

pub(super) fn check(history: &[Event], report: &mut CheckReport) {
    let mut registers: BTreeMap<(u32, i32), OffsetCommitHistory> = BTreeMap::new();
    for event in history {
        match event {
            Event::Commit { span, group, partition, offset, acked } => {
                let register = registers.entry((*group, *partition)).or_default();
                register.requested.insert(*offset);
                if *acked {
                    register.acked.push((*span, *offset));
                }
            }
            Event::Committed { span, group, partition, offset } => {
                let register = registers.entry((*group, *partition)).or_default();
                register.observations.push((*span, *offset));
                register.acked.push((*span, *offset));
            }
            _ => {}
        }
    }
    for ((group, partition), register) in registers {
        for (_, observed) in &register.observations {
            if *observed >= 0 && !register.requested.contains(observed) {
                report
                    .add(AnomalyKind::UnexpectedCommit, || format!("group {group}, partition {partition}: {observed}"));
            }
        }
        for (promised, observed) in find_regressions(register.acked, register.observations) {
            report.add(AnomalyKind::CommitRegressed, || {
                format!("group {group}, partition {partition}: {promised} was committed, but {observed} was returned")
            });
        }
    }
}
