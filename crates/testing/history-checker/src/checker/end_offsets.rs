//! Checks that log end offsets never decrease from the clients' point of view. Once a client has observed an end
//! offset, or an acknowledgment has implied one, no later request may return a lower one.

use super::{AnomalyKind, CheckReport, offset_after};
use crate::events::{Acks, Event, OperationInterval, ProduceOutcome};
use std::collections::BTreeMap;

pub(super) fn check_end_offsets(history: &[Event], is_cluster: bool, report: &mut CheckReport) {
    // For each partition, collect two lists: operations that guarantee a minimum log end offset (`promises`), and
    // operations that observed a log end offset (`reports`).
    let mut promises: BTreeMap<i32, Vec<(OperationInterval, i64)>> = BTreeMap::new();
    let mut reports: BTreeMap<i32, Vec<(OperationInterval, i64)>> = BTreeMap::new();
    for event in history {
        match event {
            Event::LatestOffset {
                span,
                partition,
                offset: end,
            }
            | Event::Read {
                span,
                partition,
                high_watermark: end,
                ..
            }
            | Event::Log {
                span,
                partition,
                end,
                ..
            } => {
                promises.entry(*partition).or_default().push((*span, *end));
                if !(is_cluster && matches!(event, Event::Read { .. })) {
                    reports.entry(*partition).or_default().push((*span, *end));
                }
            }
            Event::Produced {
                span,
                partition,
                count,
                acks: Acks::All,
                outcome: ProduceOutcome::Acked { base },
                ..
            } => {
                promises
                    .entry(*partition)
                    .or_default()
                    .push((*span, offset_after(*base, *count)));
            }
            _ => {}
        }
    }
    for (partition, reports) in reports {
        let promises = promises.remove(&partition).unwrap_or_default();
        for (promised, observed) in find_regressions(promises, reports) {
            report.add_anomaly(AnomalyKind::EndOffsetRegressed, || {
                format!("partition {partition}: {promised}, then {observed}")
            });
        }
    }
}

/// Finds offsets that went backward. `promises` are operations that guaranteed a minimum offset, and `reports` are
/// operations that observed an offset.
///
/// Returns `(guaranteed, observed)` for each observation that is lower than an offset guaranteed before the observing
/// operation started.
pub(super) fn find_regressions(
    mut promises: Vec<(OperationInterval, i64)>,
    mut reports: Vec<(OperationInterval, i64)>,
) -> Vec<(i64, i64)> {
    promises.sort_by_key(|(span, _)| span.completed_at);
    reports.sort_by_key(|(span, _)| span.invoked_at);
    let mut found = Vec::new();
    let (mut at, mut highest) = (0, i64::MIN);
    for (span, observed) in reports {
        while promises
            .get(at)
            .is_some_and(|(promise, _)| promise.completed_at < span.invoked_at)
        {
            highest = highest.max(promises[at].1);
            at += 1;
        }
        if observed < highest {
            found.push((highest, observed));
        }
    }
    found
}
