//! A transactional producer. It runs transactions one at a time, writes each to several partitions of the transaction
//! topic, and retries EndTxn until the outcome is known.
//!
//! Its connection can break, so a request may arrive late, during the next transaction. Such a request must not affect
//! that transaction.

use super::{Client, InFlightRequests, SimClientContext, decode_response};
use protocol::messages::end_txn_request::EndTxnRequest;
use protocol::messages::init_producer_id_request::InitProducerIdRequest;
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::wire::Records;
use record::{BatchBuilder, BatchOptions, Header, NewRecord};
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::{ErrorCode, MonotonicTime, ProducerEpoch, ProducerId, SeededRng, Uuid};

/// The number of keys per producer. No two producers share a key.
const KEYS_PER_PRODUCER: u8 = 6;
/// The transaction timeout in milliseconds. For comparison, simulated time can advance by up to two seconds at once,
/// and the simulated wall clocks can be skewed by minutes.
const TIMEOUT_MS: i32 = 20_000;
/// The name of the header that holds a record's unique number.
pub(crate) const NUMBER_HEADER: &str = "number";

/// The ongoing transaction.
#[derive(Clone, Debug)]
struct CurrentTransaction {
    number: u64,
    /// The number of batches left to send.
    remaining_batches: u64,
    /// The partition and bytes of the unacknowledged batch.
    batch: Option<(i32, Vec<u8>)>,
    /// Whether to commit or abort, once decided.
    should_commit: Option<bool>,
    started_at: MonotonicTime,
    /// The number of wall clock jumps before the transaction began.
    clock_jump_count_at_start: usize,
}

enum SentRequest {
    Init,
    Batch,
    End,
}

/// A transactional producer.
pub(crate) struct SimTxnProducer {
    number: u8,
    id: String,
    rng: SeededRng,
    in_flight: InFlightRequests<SentRequest>,
    /// The producer ID and epoch, once initialized.
    producer: Option<(i64, i16)>,
    sequences: BTreeMap<i32, i32>,
    current: Option<CurrentTransaction>,
    /// Whether an InitProducerId from a closed connection may still arrive and fence this producer.
    may_be_fenced_by_stale_init: bool,
    backoff_until: MonotonicTime,
}

impl SimTxnProducer {
    pub(crate) fn new(number: usize, rng: SeededRng) -> SimTxnProducer {
        let id = format!("teller-{number}");
        SimTxnProducer {
            number: u8::try_from(number).unwrap_or(u8::MAX),
            in_flight: InFlightRequests::new(id.clone()),
            id,
            rng,
            producer: None,
            sequences: BTreeMap::new(),
            current: None,
            may_be_fenced_by_stale_init: false,
            backoff_until: MonotonicTime(0),
        }
    }

    fn back_off(&mut self, cx: &SimClientContext<'_>) {
        self.backoff_until = cx.now.plus_millis(5 + self.rng.below(100) as i64);
    }

    fn send_init_producer_id(&mut self, cx: &mut SimClientContext<'_>) {
        let request = InitProducerIdRequest {
            transactional_id: Some(Cow::Borrowed(&self.id)),
            transaction_timeout_ms: TIMEOUT_MS,
            producer_id: -1,
            producer_epoch: -1,
            ..InitProducerIdRequest::default()
        };
        self.in_flight.send(cx, 5, &request, SentRequest::Init);
    }

    /// Builds a batch of one to three records for a random partition.
    fn new_batch(
        &mut self,
        cx: &mut SimClientContext<'_>,
        transaction: u64,
        partitions: i32,
    ) -> (i32, Vec<u8>) {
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
            let key =
                self.number * KEYS_PER_PRODUCER + self.rng.below(KEYS_PER_PRODUCER.into()) as u8;
            let deletes = self.rng.below(5) == 0;
            cx.model
                .transactions
                .on_record_sent(number, transaction, partition, key, deletes);
            let value = vec![b'.'; self.rng.below(300) as usize];
            let headers = [Header {
                key: NUMBER_HEADER,
                value: Some(&number.to_be_bytes()),
            }];
            builder.append(&NewRecord {
                timestamp: cx.wall_time,
                key: Some(&[key]),
                value: (!deletes).then_some(&*value),
                headers: &headers,
            });
        }
        (partition, builder.build())
    }

    fn send_batch(
        &mut self,
        cx: &mut SimClientContext<'_>,
        topic_id: Uuid,
        partition: i32,
        bytes: &[u8],
    ) {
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
        self.in_flight.send(cx, 13, &request, SentRequest::Batch);
    }

    fn send_end_txn(&mut self, cx: &mut SimClientContext<'_>, transaction: u64, committed: bool) {
        let (producer_id, producer_epoch) = self.producer.unwrap_or((-1, -1));
        if committed {
            cx.model.transactions.on_commit_sent(transaction);
        }
        let request = EndTxnRequest {
            transactional_id: Cow::Borrowed(&self.id),
            producer_id,
            producer_epoch,
            committed,
            ..EndTxnRequest::default()
        };
        self.in_flight.send(cx, 5, &request, SentRequest::End);
        // Occasionally disconnect before the response and retry on a new connection.
        cx.should_disconnect |= self.rng.below(4) == 0;
    }

    /// Sends the next request of the ongoing transaction.
    fn continue_transaction(
        &mut self,
        cx: &mut SimClientContext<'_>,
        mut current: CurrentTransaction,
    ) {
        let Some((topic_id, partitions)) = cx.model.transactions.topic else {
            return;
        };
        cx.model.transactions.epochs.insert(
            self.id.clone(),
            self.producer.map_or(-1, |(_, epoch)| epoch),
        );
        if let Some(committed) = current.should_commit {
            self.send_end_txn(cx, current.number, committed);
        } else if current.remaining_batches == 0 || cx.is_run_ending {
            let committed = current.batch.is_none() && self.rng.below(4) != 0;
            current.should_commit = Some(committed);
            self.send_end_txn(cx, current.number, committed);
        } else {
            let (partition, bytes) = current
                .batch
                .take()
                .unwrap_or_else(|| self.new_batch(cx, current.number, partitions));
            self.send_batch(cx, topic_id, partition, &bytes);
            current.batch = Some((partition, bytes));
        }
        self.current = Some(current);
    }

    fn on_init_response(&mut self, cx: &mut SimClientContext<'_>, code: i16, producer: (i64, i16)) {
        if code == 0 {
            self.producer = Some(producer);
            self.sequences.clear();
        } else if is_retriable(code) {
            self.back_off(cx);
        } else {
            cx.model.record_violation(format!(
                "{}: InitProducerId failed with {:?}",
                self.id,
                ErrorCode::from_code(code)
            ));
        }
    }

    fn on_produce_response(&mut self, cx: &mut SimClientContext<'_>, code: i16) {
        let Some(current) = &mut self.current else {
            return;
        };
        match ErrorCode::from_code(code) {
            Some(ErrorCode::None | ErrorCode::DuplicateSequenceNumber) => {
                current.remaining_batches -= 1;
                current.batch = None;
            }
            // After any of these errors, the producer must abort the transaction.
            Some(
                ErrorCode::InvalidProducerEpoch
                | ErrorCode::ProducerFenced
                | ErrorCode::InvalidTxnState
                | ErrorCode::TransactionAbortable
                | ErrorCode::OutOfOrderSequenceNumber
                | ErrorCode::UnknownProducerId,
            ) => {
                current.should_commit = Some(false);
                self.check_failure_is_expected(cx, code);
            }
            // As in Kafka, the partition leader may still verify the transaction with a former coordinator that never
            // saw this transactional ID. Abort the transaction in that case.
            Some(ErrorCode::InvalidProducerIdMapping) if cx.is_cluster => {
                current.should_commit = Some(false)
            }
            _ if is_retriable(code) => self.back_off(cx),
            other => cx
                .model
                .record_violation(format!("{}: Produce failed with {other:?}", self.id)),
        }
    }

    fn on_end_txn_response(
        &mut self,
        cx: &mut SimClientContext<'_>,
        code: i16,
        producer: (i64, i16),
    ) {
        let Some(current) = &self.current else { return };
        let (number, committed) = (current.number, current.should_commit == Some(true));
        match ErrorCode::from_code(code) {
            Some(ErrorCode::None) => {
                self.producer = Some(producer);
                self.sequences.clear();
                cx.model.event_counts.transactions += u64::from(committed);
                self.on_txn_complete(cx, number, committed);
            }
            // Once the coordinator has decided to commit, every EndTxn retry succeeds. These errors therefore prove
            // that the transaction was not committed.
            Some(
                ErrorCode::ProducerFenced
                | ErrorCode::InvalidProducerEpoch
                | ErrorCode::InvalidTxnState
                | ErrorCode::InvalidProducerIdMapping,
            ) => {
                self.check_failure_is_expected(cx, code);
                self.producer = None;
                self.on_txn_complete(cx, number, false);
            }
            _ if is_retriable(code) => self.back_off(cx),
            other => cx
                .model
                .record_violation(format!("{}: EndTxn failed with {other:?}", self.id)),
        }
    }

    /// Checks that a transaction failure is justified: the transaction timed out, or the producer was fenced.
    fn check_failure_is_expected(&self, cx: &mut SimClientContext<'_>, code: i16) {
        let Some(current) = &self.current else { return };
        // A new coordinator derives the transaction's age from the cluster's time. If most clocks have jumped ahead, it
        // may therefore time out early by as much as the largest forward jump.
        let latest = cx.now.plus_millis(
            cx.model
                .clock_jumps
                .max_forward_jump_ms(current.clock_jump_count_at_start),
        );
        let is_late = latest >= current.started_at.plus_millis(i64::from(TIMEOUT_MS));
        if !is_late && !self.may_be_fenced_by_stale_init && !cx.had_disk_fault {
            let code = ErrorCode::from_code(code);
            cx.model.record_violation(format!(
                "{}: transaction {} failed with {code:?}",
                self.id, current.number
            ));
        }
    }

    fn on_txn_complete(
        &mut self,
        cx: &mut SimClientContext<'_>,
        transaction: u64,
        committed: bool,
    ) {
        self.current = None;
        let found = cx.model.transactions.record_outcome(transaction, committed);
        cx.model.record_if_violation(found);
    }
}

/// Returns whether an error code is retriable.
fn is_retriable(code: i16) -> bool {
    ErrorCode::from_code(code)
        .is_some_and(|code| code.is_retriable() || code == ErrorCode::KafkaStorageError)
}

impl Client for SimTxnProducer {
    fn maybe_send_requests(&mut self, cx: &mut SimClientContext<'_>) {
        self.in_flight.check_timeout(cx);
        if cx.should_disconnect || self.in_flight.len() > 0 || cx.now < self.backoff_until {
            return;
        }
        match self.current.take() {
            Some(current) if self.producer.is_some() => self.continue_transaction(cx, current),
            None if cx.is_run_ending => {}
            _ if self.producer.is_none() => self.send_init_producer_id(cx),
            _ => {
                let (number, remaining_batches) =
                    (cx.model.transactions.begin(), 1 + self.rng.below(4));
                let (started_at, clock_jump_count_at_start) =
                    (cx.now, cx.model.clock_jumps.count());
                self.continue_transaction(
                    cx,
                    CurrentTransaction {
                        number,
                        remaining_batches,
                        batch: None,
                        should_commit: None,
                        started_at,
                        clock_jump_count_at_start,
                    },
                );
            }
        }
    }

    fn on_response(&mut self, cx: &mut SimClientContext<'_>, frame: &[u8]) {
        let Some((version, sent)) = self.in_flight.pop_oldest() else {
            return;
        };
        let handled =
            match sent {
                SentRequest::Init => decode_response::<InitProducerIdRequest<'_>>(frame, version)
                    .map(|response| {
                        self.on_init_response(
                            cx,
                            response.error_code,
                            (response.producer_id, response.producer_epoch),
                        )
                    }),
                SentRequest::End => {
                    decode_response::<EndTxnRequest<'_>>(frame, version).map(|response| {
                        self.on_end_txn_response(
                            cx,
                            response.error_code,
                            (response.producer_id, response.producer_epoch),
                        )
                    })
                }
                SentRequest::Batch => decode_response::<ProduceRequest<'_>>(frame, version)
                    .and_then(|response| {
                        let response = response
                            .responses
                            .first()
                            .and_then(|topic| topic.partition_responses.first());
                        let code = response
                            .ok_or("the Produce response is missing its partition")?
                            .error_code;
                        self.on_produce_response(cx, code);
                        Ok(())
                    }),
            };
        cx.model.record_if_violation(handled);
    }

    fn on_disconnect(&mut self, cx: &mut SimClientContext<'_>) {
        self.may_be_fenced_by_stale_init |= self
            .in_flight
            .drain()
            .iter()
            .any(|sent| matches!(sent, SentRequest::Init));
        self.back_off(cx);
    }

    fn pending_work(&self) -> Option<String> {
        self.current.as_ref().map(|current| {
            format!(
                "{} is waiting for transaction {} to end",
                self.id, current.number
            )
        })
    }
}
