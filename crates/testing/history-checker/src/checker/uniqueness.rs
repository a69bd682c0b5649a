//! Checks that each offset holds one record, each record has one offset, and every record was written by a producer.

use super::{AnomalyKind, CheckReport, offset_after};
use crate::events::{Event, RecordRun, RecordValueId, UNKNOWN_PRODUCER};
use std::collections::{BTreeMap, HashMap};

/// The record values observed in one partition, indexed by offset and by producer.
#[derive(Default)]
struct ObservedPartitionValues {
    value_by_offset: HashMap<i64, RecordValueId>,
    offset_by_value: HashMap<RecordValueId, i64>,
    /// Number of values that each producer has sent.
    sent_counts: BTreeMap<u32, u64>,
}

pub(super) fn check_uniqueness(history: &[Event], report: &mut CheckReport) {
    let mut partitions: BTreeMap<i32, ObservedPartitionValues> = BTreeMap::new();
    for event in history {
        if let Event::Produced {
            partition,
            first_value,
            count,
            ..
        } = event
        {
            let sent = partitions
                .entry(*partition)
                .or_default()
                .sent_counts
                .entry(first_value.producer)
                .or_default();
            *sent = (*sent).max(first_value.send_index + count);
        }
    }
    for event in history {
        let (partition, runs) = match event {
            Event::Read {
                partition,
                high_watermark,
                runs,
                ..
            } => {
                let end = runs
                    .last()
                    .map_or(0, |run| offset_after(run.offset, run.count));
                if end > *high_watermark {
                    report.add_anomaly(AnomalyKind::BeyondHighWatermark, || {
                        format!("partition {partition}: read up to {end} with the high watermark at {high_watermark}")
                    });
                }
                (partition, runs)
            }
            Event::Log {
                partition, runs, ..
            } => (partition, runs),
            _ => continue,
        };
        let known = partitions.entry(*partition).or_default();
        for run in runs {
            check_record_run(*partition, known, run, report);
        }
    }
}

fn check_record_run(
    partition: i32,
    known: &mut ObservedPartitionValues,
    run: &RecordRun,
    report: &mut CheckReport,
) {
    for n in 0..run.count {
        let (offset, value) = (
            offset_after(run.offset, n),
            RecordValueId {
                send_index: run.first_value.send_index + n,
                ..run.first_value
            },
        );
        let sent = known.sent_counts.get(&value.producer).copied().unwrap_or(0);
        if value.producer == UNKNOWN_PRODUCER || value.send_index >= sent {
            report.add_anomaly(AnomalyKind::UnexpectedRecord, || {
                format!("partition {partition}, offset {offset}: {value:?} was never sent")
            });
            continue;
        }
        let before = *known.value_by_offset.entry(offset).or_insert(value);
        if before != value {
            report.add_anomaly(AnomalyKind::InconsistentOffset, || {
                format!("partition {partition}, offset {offset}: {before:?}, then {value:?}")
            });
        }
        let first = *known.offset_by_value.entry(value).or_insert(offset);
        if first != offset {
            report.duplicated_records += 1;
            report.add_anomaly(AnomalyKind::Duplicate, || {
                format!("partition {partition}: {value:?} at {first} and at {offset}")
            });
        }
    }
}
