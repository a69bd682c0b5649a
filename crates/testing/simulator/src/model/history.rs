//! Records the client operations on one replicated partition in the format of the `history-checker` crate. The
//! simulator already checks each response as it arrives; the history checker provides an independent second check.

use history_checker::{
    Acks, AnomalyKind, Event, OperationInterval, ProduceOutcome, RecordRun, RecordValueId, Tick,
    UNKNOWN_PRODUCER,
};
use std::collections::BTreeMap;

/// The partition number used in events. Each partition has a separate history.
const PARTITION: i32 = 0;

/// A source of records. Records from the same source must stay in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RecordSource {
    /// An idempotent producer: its client index, and the producer ID that it had when it sent the record.
    Producer(usize, i64),
    /// A single record from a non-idempotent producer, which has no ordering guarantee.
    Record(u64),
}

#[derive(Debug, Default)]
pub(super) struct HistoryRecorder {
    events: Vec<Event>,
    /// The identifier of each source's next record.
    next: BTreeMap<RecordSource, RecordValueId>,
    /// The identifier of each record, and when it was first sent.
    sent_records: BTreeMap<u64, (RecordValueId, Tick)>,
}

impl HistoryRecorder {
    /// Returns a logical time that is after all events so far and before the next one.
    pub(super) fn now(&self) -> Tick {
        2 * self.events.len() as Tick
    }

    fn span_since(&self, invoked_at: Tick) -> OperationInterval {
        OperationInterval {
            invoked_at,
            completed_at: self.now() + 1,
        }
    }

    pub(super) fn on_record_sent(&mut self, value: u64, source: RecordSource) {
        let (producer, invoked_at) = (self.next.len() as u32, self.now());
        let next = self.next.entry(source).or_insert(RecordValueId {
            producer,
            send_index: 0,
        });
        let name = *next;
        next.send_index += 1;
        self.sent_records.insert(value, (name, invoked_at));
        self.record_produce(
            OperationInterval {
                invoked_at,
                completed_at: Tick::MAX,
            },
            name,
            ProduceOutcome::Unknown,
        );
    }

    pub(super) fn record_ack(&mut self, offset: i64, value: u64) {
        let (name, invoked) = self.sent_records[&value];
        self.record_produce(
            self.span_since(invoked),
            name,
            ProduceOutcome::Acked { base: offset },
        );
    }

    fn record_produce(
        &mut self,
        span: OperationInterval,
        first_value: RecordValueId,
        outcome: ProduceOutcome,
    ) {
        self.events.push(Event::Produced {
            span,
            partition: PARTITION,
            first_value,
            count: 1,
            acks: Acks::All,
            outcome,
        });
    }

    pub(super) fn on_records_read(
        &mut self,
        invoked: Tick,
        high_watermark: i64,
        records: &[(i64, u64)],
    ) {
        let (span, runs) = (self.span_since(invoked), self.to_record_runs(records));
        self.events.push(Event::Read {
            span,
            partition: PARTITION,
            high_watermark,
            runs,
        });
    }

    fn to_record_runs(&self, records: &[(i64, u64)]) -> Vec<RecordRun> {
        let name = |value| {
            self.sent_records.get(value).map_or(
                RecordValueId {
                    producer: UNKNOWN_PRODUCER,
                    send_index: 0,
                },
                |(name, _)| *name,
            )
        };
        records
            .iter()
            .map(|(offset, value)| RecordRun {
                offset: *offset,
                first_value: name(value),
                count: 1,
            })
            .collect()
    }

    /// Adds a read of the whole log as the last event, and runs the history checker. Returns the number of acknowledged
    /// records, or the first anomaly found.
    pub(super) fn check_history(
        mut self,
        start: i64,
        records: &[(i64, u64)],
    ) -> Result<u64, String> {
        let (span, runs) = (self.span_since(self.now()), self.to_record_runs(records));
        let end = records.last().map_or(start, |(offset, _)| offset + 1);
        self.events.push(Event::Log {
            span,
            partition: PARTITION,
            start,
            end,
            runs,
        });
        let report = history_checker::check_cluster(&self.events);
        // Ignore a producer's missing first records. A producer that a broker does not know may start at any sequence
        // number, so a new leader can accept its second batch although the first went to another node. The producer
        // then abandons the first batch.
        match report
            .anomalies
            .iter()
            .find(|anomaly| anomaly.kind != AnomalyKind::SkippedFirstRecords)
        {
            Some(anomaly) => Err(format!("the history has an anomaly: {anomaly}")),
            None => Ok(report.acks_all_records),
        }
    }
}
