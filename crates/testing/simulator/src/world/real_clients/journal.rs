//! What the applications have sent and read, and the checks on it. A record's value is its ID, which counts the sends.

use crate::model::EventCounts;
use client::{Discontinuity, Error, RecordMetadata};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;

/// The keys, with their murmur2 hashes from Kafka's `UtilsTest`. No two partition counts place them all alike.
const KEYS: [(&str, i32); 5] = [
    ("21", -973_932_308),
    ("foobar", -790_332_482),
    ("a-little-bit-long-string", -985_981_536),
    ("a-little-bit-longer-string", -1_486_304_829),
    ("abc", 479_470_107),
];

pub(super) type SharedJournal = Rc<RefCell<Journal>>;
/// For each partition, the ID of the record at each offset.
pub(super) type Logs = Vec<Vec<usize>>;

#[derive(Default)]
struct SentRecord {
    outcome: Option<Result<RecordMetadata, Error>>,
    is_read_by_group: bool,
}

/// A partition's log as the consumer has seen it.
#[derive(Default)]
struct ConsumedLog {
    ids: Vec<usize>,
    /// Whether the consumer has reported a discontinuity since its last record.
    may_rewind: bool,
}

#[derive(Default)]
pub(super) struct Journal {
    /// The records by ID.
    records: Vec<SentRecord>,
    /// The number of partitions that the topic has, or is about to have.
    partition_count: usize,
    /// The partition counts that the producer may have used since the last check.
    possible_counts: BTreeSet<usize>,
    /// The first record whose partition has not been checked.
    first_unchecked: usize,
    /// The first record that no change may have removed. `None` from such a change until the cluster is healthy.
    first_durable: Option<usize>,
    /// The records that an unclean election has removed, and a later one has brought back.
    returned: BTreeSet<usize>,
    consumed: BTreeMap<i32, ConsumedLog>,
    pub(super) last_consumer_error: Option<Error>,
    pub(super) last_group_error: Option<Error>,
    counts: EventCounts,
}

impl Journal {
    pub(super) fn record_value(id: usize) -> [u8; 8] {
        (id as u64).to_be_bytes()
    }

    pub(super) fn record_id(value: Option<&[u8]>) -> usize {
        let bytes = value.and_then(|value| value.try_into().ok());

        u64::from_be_bytes(bytes.expect("a value should be a record ID")) as usize
    }

    pub(super) fn record_key(id: usize) -> Option<&'static [u8]> {
        key_and_hash(id).map(|(key, _)| key.as_bytes())
    }

    pub(super) fn next_record_id(&self) -> usize {
        self.records.len()
    }

    pub(super) fn pending_count(&self) -> usize {
        let is_pending = |record: &&SentRecord| record.outcome.is_none();

        self.records.iter().filter(is_pending).count()
    }

    pub(super) fn partition_count(&self) -> usize {
        self.partition_count
    }

    pub(super) fn may_have_new_partition_count(&self) -> bool {
        self.possible_counts.len() > 1
    }

    pub(super) fn on_new_count(&mut self, partition_count: usize) {
        self.partition_count = partition_count;
        self.possible_counts.insert(partition_count);
    }

    /// Excuses the loss of any record that is sent before the cluster is healthy again.
    pub(super) fn allow_loss(&mut self) {
        self.first_durable = None;
    }

    /// Excuses a second copy of a record. While it was missing, a leader may have told the producer to send it anew.
    pub(super) fn on_returned(&mut self, id: usize) {
        self.returned.insert(id);
    }

    /// Returns the ID of the first record that is sent to the healthy cluster.
    pub(super) fn on_healthy_cluster(&mut self, partition_count: usize) -> usize {
        self.on_new_count(partition_count);
        self.first_durable.get_or_insert(self.records.len());

        self.records.len()
    }

    /// Adds a record that is about to be sent, and returns its ID.
    pub(super) fn add_record(&mut self) -> usize {
        self.records.push(SentRecord::default());
        self.records.len() - 1
    }

    pub(super) fn on_outcome(&mut self, id: usize, outcome: Result<RecordMetadata, Error>) {
        match outcome {
            Ok(_) => self.counts.acked_records += 1,
            Err(_) => self.counts.failed_records += 1,
        }

        self.records[id].outcome = Some(outcome);
    }

    /// Notes that the consumer starts to read a partition from its beginning.
    pub(super) fn on_assigned(&mut self, partition: i32) {
        self.consumed.remove(&partition);
    }

    pub(super) fn on_discontinuity(&mut self, partition: i32, cause: Discontinuity) {
        match cause {
            Discontinuity::Truncated { .. } => self.counts.reported_truncations += 1,
            Discontinuity::TopicRecreated { .. } => self.counts.reported_recreations += 1,
            _ => {}
        }

        self.consumed.entry(partition).or_default().may_rewind = true;
    }

    /// Takes a record that the consumer has returned. Fails unless it follows the last one, or a discontinuity.
    pub(super) fn on_consumed(
        &mut self,
        partition: i32,
        offset: i64,
        id: usize,
    ) -> Result<(), String> {
        let log = self.consumed.entry(partition).or_default();
        if std::mem::take(&mut log.may_rewind) {
            log.ids.truncate(offset as usize);
        }

        let expected = log.ids.len() as i64;
        if offset != expected {
            return Err(format!(
                "the consumer returned offset {offset} of partition {partition} instead of {expected}"
            ));
        }

        log.ids.push(id);
        self.counts.read += 1;
        Ok(())
    }

    pub(super) fn on_consumed_by_group(&mut self, id: usize) {
        self.records[id].is_read_by_group = true;
    }

    fn acknowledgment(&self, id: usize) -> Option<RecordMetadata> {
        self.records[id].outcome.as_ref()?.as_ref().ok().copied()
    }

    /// Returns why the producer has not recovered. All records before `first_healthy` must have an outcome, and each
    /// key must since have reached its partition under the current count.
    pub(super) fn producer_problem(&self, first_healthy: usize) -> Option<String> {
        let mut missing_keys = BTreeSet::from(KEYS.map(|(key, _)| key));

        for id in first_healthy..self.records.len() {
            if let Some((key, hash)) = key_and_hash(id)
                && let Some(acknowledged) = self.acknowledgment(id)
                && acknowledged.partition == java_partition(hash, self.partition_count)
            {
                missing_keys.remove(key);
            }
        }

        if !missing_keys.is_empty() {
            let mut outcomes = self.records.iter().flat_map(|record| &record.outcome);
            return Some(format!(
                "the keys {missing_keys:?} do not reach their partitions out of {}; the last outcome is {:?}",
                self.partition_count,
                outcomes.next_back()
            ));
        }

        let pending = (0..first_healthy).find(|id| self.records[*id].outcome.is_none())?;
        Some(format!("the delivery of record {pending} is not complete"))
    }

    /// Describes a record without a key among `ids` that has not been acknowledged.
    pub(super) fn keyless_problem(&self, ids: Range<usize>) -> Option<String> {
        if ids.is_empty() {
            return Some("the producer accepts no records".to_owned());
        }

        let mut keyless = ids.filter(|id| key_and_hash(*id).is_none());
        let id = keyless.find(|id| self.acknowledgment(*id).is_none())?;

        let outcome = &self.records[id].outcome;
        Some(format!("record {id} without a key has outcome {outcome:?}"))
    }

    /// Checks the outcomes against the logs. Call this once the producer has recovered: from then on, it may use only
    /// the current partition count.
    pub(super) fn check_produced_records(&mut self, logs: &Logs) -> Result<(), String> {
        let mut without_returned = logs.clone();
        for log in &mut without_returned {
            log.retain(|id| !self.returned.contains(id));
        }
        check_order(&without_returned)?;

        let first_durable = self.first_durable.expect("the cluster has been healthy");
        for id in first_durable..self.records.len() {
            self.check_location(id, logs)?;
        }

        for id in self.first_unchecked..self.records.len() {
            self.check_partition(id)?;
        }

        self.first_unchecked = self.records.len();
        self.possible_counts = BTreeSet::from([self.partition_count]);
        Ok(())
    }

    fn check_location(&self, id: usize, logs: &Logs) -> Result<(), String> {
        let Some(acknowledged) = self.acknowledgment(id) else {
            return Ok(());
        };

        let log = logs.get(acknowledged.partition as usize);
        let found = log.and_then(|log| log.binary_search(&id).ok());

        // The acknowledgment of a duplicate may have no offset.
        match found {
            Some(offset) if [offset as i64, -1].contains(&acknowledged.offset) => Ok(()),
            _ => Err(format!(
                "record {id} was acknowledged as {acknowledged:?}, but its offset is {found:?}"
            )),
        }
    }

    fn check_partition(&self, id: usize) -> Result<(), String> {
        let (Some((key, hash)), Some(acknowledged)) = (key_and_hash(id), self.acknowledgment(id))
        else {
            return Ok(());
        };

        let counts = &self.possible_counts;
        let mut expected = counts.iter().map(|count| java_partition(hash, *count));
        if expected.any(|partition| partition == acknowledged.partition) {
            return Ok(());
        }

        Err(format!(
            "record {id} with key {key} went to partition {} out of {counts:?}",
            acknowledged.partition
        ))
    }

    /// Describes a record of `logs` that the consumer does not have at its offset, or that the group has not read.
    pub(super) fn consumer_problem(&self, logs: &Logs) -> Option<String> {
        for (partition, log) in (0..).zip(logs) {
            let consumed = self.consumed.get(&partition);

            for (offset, id) in log.iter().enumerate() {
                let has_read = consumed.is_some_and(|log| log.ids.get(offset) == Some(id));

                let (reader, error) = if !has_read {
                    ("consumer", &self.last_consumer_error)
                } else if !self.records[*id].is_read_by_group {
                    ("group", &self.last_group_error)
                } else {
                    continue;
                };

                return Some(format!(
                    "the {reader} has not read record {id} at offset {offset} of partition {partition}; its last \
                     error is {error:?}"
                ));
            }
        }

        None
    }

    pub(super) fn count_events(&self, counts: &mut EventCounts) {
        counts.add(&self.counts);
    }
}

/// Checks that no record is in the logs twice, and that each log has its records in the order of their sends.
fn check_order(logs: &Logs) -> Result<(), String> {
    let mut seen = BTreeSet::new();

    for (partition, log) in logs.iter().enumerate() {
        if let Some(id) = log.iter().find(|id| !seen.insert(**id)) {
            return Err(format!(
                "record {id} is duplicated in partition {partition}"
            ));
        }

        if let Some(pair) = log.windows(2).find(|pair| pair[0] > pair[1]) {
            return Err(format!(
                "records {pair:?} are reordered in partition {partition}"
            ));
        }
    }

    Ok(())
}

/// Returns a record's key and its hash. Every other record has none.
fn key_and_hash(id: usize) -> Option<(&'static str, i32)> {
    id.is_multiple_of(2).then(|| KEYS[id / 2 % KEYS.len()])
}

fn java_partition(hash: i32, partition_count: usize) -> i32 {
    (hash & i32::MAX) % partition_count as i32
}
