//! The history of one partition of a cluster, in the form that the checker of the crash rig judges. It is a second
//! opinion: the model has looked at each of these answers as it came.

use history_checker::{Acks, Event, FOREIGN, Kind, Outcome, Run, Span, Tick, Value};
use std::collections::BTreeMap;

/// Each partition has a history of its own, and is the only one in it.
const PARTITION: i32 = 0;

/// The records of one source have to keep their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Source {
    /// An idempotent producer, with the id that it had then.
    Producer(usize, i64),
    /// A record of a producer without idempotence. Such a producer has no order to keep.
    Record(u64),
}

#[derive(Debug, Default)]
pub(super) struct Transcript {
    events: Vec<Event>,
    /// The name of each source's next record.
    next: BTreeMap<Source, Value>,
    /// The name of each record, and when it was sent first.
    sent: BTreeMap<u64, (Value, Tick)>,
}

impl Transcript {
    /// A moment after all events so far, and before the next one.
    pub(super) fn now(&self) -> Tick {
        2 * self.events.len() as Tick
    }

    fn since(&self, invoked: Tick) -> Span {
        Span { invoked, completed: self.now() + 1 }
    }

    pub(super) fn write(&mut self, value: u64, source: Source) {
        let (producer, invoked) = (self.next.len() as u32, self.now());
        let next = self.next.entry(source).or_insert(Value { producer, counter: 0 });
        let name = *next;
        next.counter += 1;
        self.sent.insert(value, (name, invoked));
        self.note_sent(Span { invoked, completed: Tick::MAX }, name, Outcome::Unknown);
    }

    pub(super) fn confirm(&mut self, offset: i64, value: u64) {
        let (name, invoked) = self.sent[&value];
        self.note_sent(self.since(invoked), name, Outcome::Acked { base: offset });
    }

    fn note_sent(&mut self, span: Span, first: Value, outcome: Outcome) {
        self.events.push(Event::Sent { span, partition: PARTITION, first, count: 1, acks: Acks::All, outcome });
    }

    pub(super) fn read(&mut self, invoked: Tick, high_watermark: i64, records: &[(i64, u64)]) {
        let (span, runs) = (self.since(invoked), self.runs(records));
        self.events.push(Event::Read { span, partition: PARTITION, high_watermark, runs });
    }

    fn runs(&self, records: &[(i64, u64)]) -> Vec<Run> {
        let name = |value| self.sent.get(value).map_or(Value { producer: FOREIGN, counter: 0 }, |(name, _)| *name);
        records.iter().map(|(offset, value)| Run { offset: *offset, first: name(value), count: 1 }).collect()
    }

    /// Ends the history with a read of the whole log. Returns the number of confirmed records, or the first anomaly.
    pub(super) fn judge(mut self, start: i64, records: &[(i64, u64)]) -> Result<u64, String> {
        let (span, runs) = (self.since(self.now()), self.runs(records));
        let end = records.last().map_or(start, |(offset, _)| offset + 1);
        self.events.push(Event::Log { span, partition: PARTITION, start, end, runs });
        let verdict = history_checker::check_cluster(&self.events);
        // As in Kafka, a producer that a partition does not know may begin with any sequence. So its second batch can
        // be taken after its first was refused. The producer gives the first one up then.
        match verdict.anomalies.iter().find(|anomaly| anomaly.kind != Kind::FirstSkipped) {
            Some(anomaly) => Err(format!("the history has an anomaly: {anomaly}")),
            None => Ok(verdict.acked_all),
        }
    }
}
