//! Checks the complete logs that are read after a restart. Each log must contain every record that was acknowledged or
//! consumed earlier, have no offset gaps, and keep each producer's records in order.

use super::{AnomalyKind, CheckReport, offset_after};
use crate::events::{Acks, Event, ProduceOutcome, RecordRun, RecordValueId, Tick};
use std::collections::{BTreeMap, HashMap, HashSet};

/// The contents of a partition's log, as returned by one complete read.
struct ObservedLog<'a> {
    read_started_at: Tick,
    partition: i32,
    start: i64,
    end: i64,
    record_runs: &'a [RecordRun],
}

pub(super) fn check_logs(history: &[Event], report: &mut CheckReport) {
    let power_losses: Vec<Tick> = history
        .iter()
        .filter_map(|event| {
            if let Event::PowerLoss(span) = event {
                Some(span.completed_at)
            } else {
                None
            }
        })
        .collect();
    let idempotent: HashSet<u32> = history
        .iter()
        .filter_map(|event| match event {
            Event::Produced {
                first_value,
                acks: Acks::All,
                ..
            } => Some(first_value.producer),
            _ => None,
        })
        .collect();
    let mut of_partition: BTreeMap<i32, Vec<&Event>> = BTreeMap::new();
    for event in history {
        if let Event::Produced { partition, .. }
        | Event::Read { partition, .. }
        | Event::Log { partition, .. } = event
        {
            of_partition.entry(*partition).or_default().push(event);
        }
    }
    // A lost record is also missing from later reads of the log, so report it only once.
    let mut reported = HashSet::new();
    for event in history {
        let Event::Log {
            span,
            partition,
            start,
            end,
            runs: record_runs,
        } = event
        else {
            continue;
        };
        let history = of_partition[partition].as_slice();
        let found = ObservedLog {
            read_started_at: span.invoked_at,
            partition: *partition,
            start: *start,
            end: *end,
            record_runs,
        };
        check_no_gaps(&found, report);
        check_producer_order(&found, &idempotent, report);
        check_acked_records(history, &found, &power_losses, &mut reported, report);
        check_consumed_records(history, &found, report);
    }
}

fn check_no_gaps(found: &ObservedLog<'_>, report: &mut CheckReport) {
    let mut next = found.start;
    for run in found.record_runs {
        if run.offset != next {
            let partition = found.partition;
            report.add_anomaly(AnomalyKind::OffsetGap, || {
                format!(
                    "partition {partition}: offset {} follows {next}",
                    run.offset
                )
            });
        }
        next = offset_after(run.offset, run.count);
    }
    if next != found.end {
        report.add_anomaly(AnomalyKind::OffsetGap, || {
            format!(
                "partition {}: the records end at {next}, but the log end offset is {}",
                found.partition, found.end
            )
        });
    }
}

fn check_producer_order(
    found: &ObservedLog<'_>,
    idempotent: &HashSet<u32>,
    report: &mut CheckReport,
) {
    let mut next: BTreeMap<u32, u64> = BTreeMap::new();
    for run in found.record_runs {
        let producer = run.first_value.producer;
        let is_first = !next.contains_key(&producer);
        let due = next
            .insert(producer, run.first_value.send_index + run.count)
            .unwrap_or(0);
        let partition = found.partition;
        let describe = || {
            format!(
                "partition {partition}, offset {}: found {:?}, expected counter {due}",
                run.offset, run.first_value
            )
        };
        if run.first_value.send_index < due {
            report.add_anomaly(AnomalyKind::Reordered, describe);
        } else if run.first_value.send_index > due
            && idempotent.contains(&producer)
            && !(is_first && found.start > 0)
        {
            report.add_anomaly(
                if is_first {
                    AnomalyKind::SkippedFirstRecords
                } else {
                    AnomalyKind::SkippedRecord
                },
                describe,
            );
        }
    }
}

fn check_acked_records(
    history: &[&Event],
    found: &ObservedLog<'_>,
    power_losses: &[Tick],
    reported: &mut HashSet<(i32, RecordValueId)>,
    report: &mut CheckReport,
) {
    let offsets: HashMap<RecordValueId, i64> = found
        .record_runs
        .iter()
        .flat_map(|run| {
            (0..run.count).map(|n| {
                (
                    RecordValueId {
                        send_index: run.first_value.send_index + n,
                        ..run.first_value
                    },
                    offset_after(run.offset, n),
                )
            })
        })
        .collect();
    for event in history {
        let Event::Produced {
            span,
            partition,
            first_value,
            count,
            acks,
            outcome: ProduceOutcome::Acked { base },
        } = event
        else {
            continue;
        };
        if *partition != found.partition
            || span.completed_at >= found.read_started_at
            || *acks == Acks::None
        {
            continue;
        }
        let may_be_lost = *acks == Acks::Leader
            && power_losses.iter().any(|may_be_lost| {
                *may_be_lost > span.completed_at && *may_be_lost < found.read_started_at
            });
        for n in 0..*count {
            let (offset, value) = (
                offset_after(*base, n),
                RecordValueId {
                    send_index: first_value.send_index + n,
                    ..*first_value
                },
            );
            let found_offset = offsets.get(&value).copied();
            if offset < found.start || found_offset == Some(offset) {
                continue;
            }
            if !reported.insert((*partition, value)) {
                continue;
            }
            match found_offset {
                Some(other) => report.add_anomaly(AnomalyKind::WrongOffset, || {
                    format!(
                        "partition {partition}: {value:?} was acked at {offset} and is at {other}"
                    )
                }),
                None if may_be_lost => report.lost_acks_one_records += 1,
                None => {
                    report.lost_records += 1;
                    report.add_anomaly(AnomalyKind::LostWrite, || {
                        format!("partition {partition}: {value:?}, acked at {offset}; the log ends at {}", found.end)
                    });
                }
            }
        }
    }
}

fn check_consumed_records(history: &[&Event], found: &ObservedLog<'_>, report: &mut CheckReport) {
    let mut last = -1;
    for event in history {
        if let Event::Read {
            span,
            partition,
            runs,
            ..
        }
        | Event::Log {
            span,
            partition,
            runs,
            ..
        } = event
            && *partition == found.partition
            && span.completed_at < found.read_started_at
        {
            last = last.max(
                runs.last()
                    .map_or(-1, |run| offset_after(run.offset, run.count) - 1),
            );
        }
    }
    if last >= found.end {
        report.add_anomaly(AnomalyKind::LostAfterRead, || {
            format!(
                "partition {}: offset {last} was read, the log ends at {}",
                found.partition, found.end
            )
        });
    }
}
