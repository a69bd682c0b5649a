//! A `read_committed` consumer that repeatedly reads the ledger topic from the beginning.

use super::teller::NUMBER;
use super::{Client, InFlightRequests, SimClientContext, decode, is_elsewhere, plain_fetch};
use crate::controls::Control;
use crate::model::{Entry, Key};
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::fetch_response::{AbortedTransaction, PartitionData};
use protocol::wire::Records;
use record::Batches;
use record::control::ControlType;
use std::collections::BTreeSet;
use types::{ErrorCode, Monotonic, SeededRng};

/// The decompression limit in bytes. The simulator's records are far smaller.
const RECORD_BYTES_MAX: usize = 1 << 20;

/// Builds a `read_committed` Fetch request.
pub(crate) fn committed_fetch(key: Key, epoch: i32, offset: i64) -> FetchRequest<'static> {
    FetchRequest { isolation_level: 1, ..plain_fetch(key, epoch, offset) }
}

/// Returns the committed records of a response from `position` on, and the next fetch offset. Like a real client, skips
/// the transactions that the broker lists as aborted.
pub(crate) fn committed(data: &PartitionData<'_>, position: i64) -> Result<(Vec<Entry>, i64), String> {
    let Records::Bytes(bytes) = &data.records else { return Ok((Vec::new(), position)) };
    let mut ended: Vec<&AbortedTransaction> = data.aborted_transactions.iter().flatten().collect();
    ended.sort_by_key(|aborted| std::cmp::Reverse(aborted.first_offset));
    let (mut aborted, mut entries, mut next) = (BTreeSet::new(), Vec::new(), position);
    let mut scratch = Vec::new();
    for batch in Batches::new(bytes).map_while(Result::ok) {
        batch.verify_crc().map_err(|error| format!("a batch at {}: {error}", batch.header.base_offset))?;
        next = next.max(batch.header.last_offset().0 + 1);
        while let Some(begun) = ended.pop_if(|aborted| aborted.first_offset <= batch.header.last_offset().0) {
            aborted.insert(begun.producer_id);
        }
        let producer = batch.header.producer_id.0;
        let is_aborted = batch.header.is_transactional() && aborted.contains(&producer);
        for record in batch.records(&mut scratch, RECORD_BYTES_MAX).map_err(|error| error.to_string())? {
            let record = record.map_err(|error| error.to_string())?;
            if batch.header.is_control() {
                let is_abort = record.key.and_then(ControlType::from_key) == Some(ControlType::Abort);
                if is_abort {
                    aborted.remove(&producer);
                }
            } else if !is_aborted && record.offset.0 >= position {
                let number = record.headers().find(|(key, _)| key == NUMBER).and_then(|(_, value)| value);
                let number = number.and_then(|value| value.first_chunk::<8>()).ok_or("a record without its number")?;
                let key = record.key.and_then(|key| key.first()).ok_or("a record without its key")?;
                let (number, deletes) = (u64::from_be_bytes(*number), record.value.is_none());
                entries.push(Entry { offset: record.offset.0, number, key: *key, deletes });
            }
        }
    }
    Ok((entries, next))
}

/// A `read_committed` consumer.
pub(crate) struct ReadCommittedConsumer {
    rng: SeededRng,
    /// Tracks the partition and offset of the in-flight fetch.
    wire: InFlightRequests<(i32, i64)>,
    partition: i32,
    position: i64,
    rests_until: Monotonic,
}

impl ReadCommittedConsumer {
    pub(crate) fn new(number: usize, rng: SeededRng) -> ReadCommittedConsumer {
        let wire = InFlightRequests::new(format!("auditor-{number}"));
        ReadCommittedConsumer { rng, wire, partition: 0, position: 0, rests_until: Monotonic(0) }
    }

    /// Moves to the beginning of the next partition.
    fn turn_over(&mut self, partitions: i32) {
        (self.partition, self.position) = ((self.partition + 1) % partitions.max(1), 0);
    }

    fn took(&mut self, cx: &mut SimClientContext<'_>, (partition, position): (i32, i64), data: &PartitionData<'_>) {
        let partitions = cx.model.ledger.topic.map_or(1, |(_, partitions)| partitions);
        match ErrorCode::from_code(data.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::KafkaStorageError | ErrorCode::NotLeaderOrFollower) => return,
            code if is_elsewhere(cx, code) => return,
            other => return cx.model.breach(format!("a Fetch of the ledger at {position} was refused with {other:?}")),
        }
        match committed(data, position) {
            Ok((entries, next)) => {
                cx.model.seen.read_committed += entries.len() as u64;
                let found = cx.model.ledger.read(partition, &entries);
                cx.model.check(found.map_err(|what| format!("the ledger's partition {partition}: {what}")));
                self.position = next;
                if next == position {
                    self.turn_over(partitions);
                }
            }
            Err(what) => cx.model.breach(format!("the ledger's partition {partition} at {position}: {what}")),
        }
    }
}

impl Client for ReadCommittedConsumer {
    fn act(&mut self, cx: &mut SimClientContext<'_>) {
        self.wire.check_patience(cx);
        if cx.disconnect || cx.is_ending || self.wire.len() > 0 || cx.now < self.rests_until {
            return;
        }
        self.rests_until = cx.now.plus_millis(self.rng.below(30) as i64);
        let Some((topic_id, _)) = cx.model.ledger.topic else { return };
        let isolation_level = i8::from(cx.control != Some(Control::UncommittedRead));
        let key = (topic_id, self.partition);
        let epoch = cx.model.leader_epoch(key);
        let request = FetchRequest { isolation_level, ..committed_fetch(key, epoch, self.position) };
        self.wire.send(cx, 16, &request, (self.partition, self.position));
    }

    fn answered(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8]) {
        let Some((version, asked)) = self.wire.next() else { return };
        match decode::<FetchRequest<'_>>(frame, version) {
            Ok(answer) => match answer.responses.first().and_then(|topic| topic.partitions.first()) {
                Some(data) => self.took(cx, asked, data),
                None => cx.model.breach("a Fetch of the ledger was answered without its partition".to_owned()),
            },
            Err(what) => cx.model.breach(what),
        }
    }

    fn disconnected(&mut self, cx: &mut SimClientContext<'_>) {
        drop(self.wire.drain());
        self.rests_until = cx.now.plus_millis(self.rng.below(100) as i64);
    }

    fn waits_for(&self) -> Option<String> {
        (self.wire.len() > 0).then(|| format!("{} waits for a reply", self.wire.name))
    }
}
