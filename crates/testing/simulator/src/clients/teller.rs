//! A transactional producer. It runs transactions one at a time, writes each to several partitions of the ledger topic,
//! and retries EndTxn until the outcome is known.
//!
//! Its connection can break, so a request may arrive late, during the next transaction. Such a request must not affect
//! that transaction.

use super::{Client, InFlightRequests, SimClientContext, decode};
use protocol::messages::end_txn_request::EndTxnRequest;
use protocol::messages::init_producer_id_request::InitProducerIdRequest;
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::wire::Records;
use record::{BatchBuilder, BatchOptions, Header, NewRecord};
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::{ErrorCode, Monotonic, ProducerEpoch, ProducerId, SeededRng, Uuid};

/// The number of keys per producer. No two producers share a key.
const KEYS: u8 = 6;
/// The transaction timeout in milliseconds. Time jumps by up to two seconds, and clocks are skewed by minutes.
const TIMEOUT_MS: i32 = 20_000;
/// The name of the header that holds a record's unique number.
pub(crate) const NUMBER: &str = "number";

/// The ongoing transaction.
#[derive(Clone, Debug)]
struct CurrentTransaction {
    number: u64,
    /// The number of batches left to send.
    left: u64,
    /// The partition and bytes of the unacknowledged batch.
    batch: Option<(i32, Vec<u8>)>,
    /// Whether to commit or abort, once decided.
    commits: Option<bool>,
    began: Monotonic,
    /// The number of wall clock jumps before the transaction began.
    jumps_before: usize,
}

enum Sent {
    Init,
    Batch,
    End,
}

/// A transactional producer.
pub(crate) struct SimTxnProducer {
    number: u8,
    id: String,
    rng: SeededRng,
    wire: InFlightRequests<Sent>,
    /// The producer ID and epoch, once initialized.
    producer: Option<(i64, i16)>,
    sequences: BTreeMap<i32, i32>,
    current: Option<CurrentTransaction>,
    /// Whether an InitProducerId from a closed connection may still arrive and fence this producer.
    has_lost_init: bool,
    rests_until: Monotonic,
}

impl SimTxnProducer {
    pub(crate) fn new(number: usize, rng: SeededRng) -> SimTxnProducer {
        let id = format!("teller-{number}");
        SimTxnProducer {
            number: u8::try_from(number).unwrap_or(u8::MAX),
            wire: InFlightRequests::new(id.clone()),
            id,
            rng,
            producer: None,
            sequences: BTreeMap::new(),
            current: None,
            has_lost_init: false,
            rests_until: Monotonic(0),
        }
    }

    fn rest(&mut self, cx: &SimClientContext<'_>) {
        self.rests_until = cx.now.plus_millis(5 + self.rng.below(100) as i64);
    }

    fn init(&mut self, cx: &mut SimClientContext<'_>) {
        let request = InitProducerIdRequest {
            transactional_id: Some(Cow::Borrowed(&self.id)),
            transaction_timeout_ms: TIMEOUT_MS,
            producer_id: -1,
            producer_epoch: -1,
            ..InitProducerIdRequest::default()
        };
        self.wire.send(cx, 5, &request, Sent::Init);
    }

    /// Builds a batch of one to three records for a random partition.
    fn new_batch(&mut self, cx: &mut SimClientContext<'_>, transaction: u64, partitions: i32) -> (i32, Vec<u8>) {
        let partition = self.rng.below(partitions.unsigned_abs().into()) as i32;
        let (id, epoch) = self.producer.unwrap_or((-1, -1));
        let sequence = self.sequences.entry(partition).or_insert(0);
        let count = 1 + self.rng.below(3);
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id: ProducerId(id),
            producer_epoch: ProducerEpoch(epoch),
            base_sequence: *sequence,
            transactional: true,
            ..BatchOptions::default()
        });
        *sequence += i32::try_from(count).unwrap_or(1);
        for _ in 0..count {
            let number = cx.model.next_value();
            let key = self.number * KEYS + self.rng.below(KEYS.into()) as u8;
            let deletes = self.rng.below(5) == 0;
            cx.model.ledger.write(number, transaction, partition, key, deletes);
            let value = vec![b'.'; self.rng.below(300) as usize];
            let headers = [Header { key: NUMBER, value: Some(&number.to_be_bytes()) }];
            builder.append(&NewRecord {
                timestamp: cx.wall,
                key: Some(&[key]),
                value: (!deletes).then_some(&*value),
                headers: &headers,
            });
        }
        (partition, builder.build())
    }

    fn send_batch(&mut self, cx: &mut SimClientContext<'_>, topic_id: Uuid, partition: i32, bytes: &[u8]) {
        let request = ProduceRequest {
            transactional_id: Some(Cow::Borrowed(&self.id)),
            acks: -1,
            timeout_ms: 5_000,
            topic_data: vec![TopicProduceData {
                topic_id,
                partition_data: vec![PartitionProduceData {
                    index: partition,
                    records: Records::Bytes(Cow::Borrowed(bytes)),
                    ..PartitionProduceData::default()
                }],
                ..TopicProduceData::default()
            }],
            ..ProduceRequest::default()
        };
        self.wire.send(cx, 13, &request, Sent::Batch);
    }

    fn end(&mut self, cx: &mut SimClientContext<'_>, transaction: u64, committed: bool) {
        let (producer_id, producer_epoch) = self.producer.unwrap_or((-1, -1));
        if committed {
            cx.model.ledger.ask_commit(transaction);
        }
        let request = EndTxnRequest {
            transactional_id: Cow::Borrowed(&self.id),
            producer_id,
            producer_epoch,
            committed,
            ..EndTxnRequest::default()
        };
        self.wire.send(cx, 5, &request, Sent::End);
        // Occasionally disconnect before the response and retry on a new connection.
        cx.disconnect |= self.rng.below(4) == 0;
    }

    /// Sends the next request of the ongoing transaction.
    fn go_on(&mut self, cx: &mut SimClientContext<'_>, mut current: CurrentTransaction) {
        let Some((topic_id, partitions)) = cx.model.ledger.topic else { return };
        cx.model.ledger.epochs.insert(self.id.clone(), self.producer.map_or(-1, |(_, epoch)| epoch));
        if let Some(committed) = current.commits {
            self.end(cx, current.number, committed);
        } else if current.left == 0 || cx.is_ending {
            let committed = current.batch.is_none() && self.rng.below(4) != 0;
            current.commits = Some(committed);
            self.end(cx, current.number, committed);
        } else {
            let (partition, bytes) =
                current.batch.take().unwrap_or_else(|| self.new_batch(cx, current.number, partitions));
            self.send_batch(cx, topic_id, partition, &bytes);
            current.batch = Some((partition, bytes));
        }
        self.current = Some(current);
    }

    fn initialised(&mut self, cx: &mut SimClientContext<'_>, code: i16, producer: (i64, i16)) {
        if code == 0 {
            self.producer = Some(producer);
            self.sequences.clear();
        } else if is_passing(code) {
            self.rest(cx);
        } else {
            cx.model.breach(format!("{}: InitProducerId was refused with {:?}", self.id, ErrorCode::from_code(code)));
        }
    }

    fn appended(&mut self, cx: &mut SimClientContext<'_>, code: i16) {
        let Some(current) = &mut self.current else { return };
        match ErrorCode::from_code(code) {
            Some(ErrorCode::None | ErrorCode::DuplicateSequenceNumber) => {
                current.left -= 1;
                current.batch = None;
            }
            // The transaction can only be aborted.
            Some(
                ErrorCode::InvalidProducerEpoch
                | ErrorCode::ProducerFenced
                | ErrorCode::InvalidTxnState
                | ErrorCode::TransactionAbortable
                | ErrorCode::OutOfOrderSequenceNumber
                | ErrorCode::UnknownProducerId,
            ) => {
                current.commits = Some(false);
                self.explain(cx, code);
            }
            // As in Kafka, a leader may still contact a former coordinator that never saw this transactional ID.
            Some(ErrorCode::InvalidProducerIdMapping) if cx.is_cluster => current.commits = Some(false),
            _ if is_passing(code) => self.rest(cx),
            other => cx.model.breach(format!("{}: Produce was refused with {other:?}", self.id)),
        }
    }

    fn ended(&mut self, cx: &mut SimClientContext<'_>, code: i16, producer: (i64, i16)) {
        let Some(current) = &self.current else { return };
        let (number, committed) = (current.number, current.commits == Some(true));
        match ErrorCode::from_code(code) {
            Some(ErrorCode::None) => {
                self.producer = Some(producer);
                self.sequences.clear();
                cx.model.seen.transactions += u64::from(committed);
                self.decided(cx, number, committed);
            }
            // Retries of a decided commit always succeed, so this transaction was not committed.
            Some(
                ErrorCode::ProducerFenced
                | ErrorCode::InvalidProducerEpoch
                | ErrorCode::InvalidTxnState
                | ErrorCode::InvalidProducerIdMapping,
            ) => {
                self.explain(cx, code);
                self.producer = None;
                self.decided(cx, number, false);
            }
            _ if is_passing(code) => self.rest(cx),
            other => cx.model.breach(format!("{}: EndTxn was refused with {other:?}", self.id)),
        }
    }

    /// Checks that a transaction failure is justified: the transaction timed out, or the producer was fenced.
    fn explain(&self, cx: &mut SimClientContext<'_>, code: i16) {
        let Some(current) = &self.current else { return };
        // The coordinator uses the wall clock, which may have jumped forward and back.
        let latest = cx.now.plus_millis(cx.model.jumps.most_gained_ms(current.jumps_before));
        let is_late = latest >= current.began.plus_millis(i64::from(TIMEOUT_MS));
        if !is_late && !self.has_lost_init && !cx.is_troubled {
            let code = ErrorCode::from_code(code);
            cx.model.breach(format!("{}: transaction {} was refused with {code:?}", self.id, current.number));
        }
    }

    fn decided(&mut self, cx: &mut SimClientContext<'_>, transaction: u64, committed: bool) {
        self.current = None;
        let found = cx.model.ledger.decided(transaction, committed);
        cx.model.check(found);
    }
}

/// Returns whether an error code is retriable.
fn is_passing(code: i16) -> bool {
    ErrorCode::from_code(code).is_some_and(|code| code.is_retriable() || code == ErrorCode::KafkaStorageError)
}

impl Client for SimTxnProducer {
    fn act(&mut self, cx: &mut SimClientContext<'_>) {
        self.wire.check_patience(cx);
        if cx.disconnect || self.wire.len() > 0 || cx.now < self.rests_until {
            return;
        }
        match self.current.take() {
            Some(current) if self.producer.is_some() => self.go_on(cx, current),
            None if cx.is_ending => {}
            _ if self.producer.is_none() => self.init(cx),
            _ => {
                let (number, left) = (cx.model.ledger.begin(), 1 + self.rng.below(4));
                let (began, jumps_before) = (cx.now, cx.model.jumps.count());
                self.go_on(cx, CurrentTransaction { number, left, batch: None, commits: None, began, jumps_before });
            }
        }
    }

    fn answered(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8]) {
        let Some((version, sent)) = self.wire.next() else { return };
        let answered = match sent {
            Sent::Init => decode::<InitProducerIdRequest<'_>>(frame, version)
                .map(|answer| self.initialised(cx, answer.error_code, (answer.producer_id, answer.producer_epoch))),
            Sent::End => decode::<EndTxnRequest<'_>>(frame, version)
                .map(|answer| self.ended(cx, answer.error_code, (answer.producer_id, answer.producer_epoch))),
            Sent::Batch => decode::<ProduceRequest<'_>>(frame, version).and_then(|answer| {
                let answer = answer.responses.first().and_then(|topic| topic.partition_responses.first());
                let code = answer.ok_or("a Produce was answered without its partition")?.error_code;
                self.appended(cx, code);
                Ok(())
            }),
        };
        cx.model.check(answered);
    }

    fn disconnected(&mut self, cx: &mut SimClientContext<'_>) {
        self.has_lost_init |= self.wire.drain().iter().any(|sent| matches!(sent, Sent::Init));
        self.rest(cx);
    }

    fn waits_for(&self) -> Option<String> {
        self.current.as_ref().map(|current| format!("{} waits for the end of transaction {}", self.id, current.number))
    }
}
