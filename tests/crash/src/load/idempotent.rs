//! An idempotent acks=all producer that retries unacknowledged batches in order, like Kafka's client with default
//! settings. It keeps many requests in flight, so that every crash interrupts some of them.

use super::{Client, LoadProfile, RETRIABLE_ERRORS, STORAGE_ERROR, SharedState, TOPIC};
use crate::rng::Rng;
use crate::wire::batch::{ProducerFields, build_record_batch};
use crate::wire::connection::{Connection, Request};
use crate::wire::messages;
use conformance::error::{TestError, ensure, fail};
use history_checker::{Acks, Event, OperationInterval, ProduceOutcome, RecordValueId, Tick};
use std::collections::VecDeque;

/// The maximum number of in-flight batches per partition: Kafka's limit, and the number that the broker remembers per
/// producer.
const MAX_IN_FLIGHT_PER_PARTITION: usize = 5;
/// The maximum number of in-flight requests.
const MAX_IN_FLIGHT: usize = 24;
/// The value at which Kafka's sequence numbers wrap. No test gets that far.
const SEQUENCE_MAX: u64 = 1 << 31;

/// An unacknowledged batch.
struct PendingBatch {
    first_send_index: u64,
    count: u64,
    bytes: Vec<u8>,
    sent_at: Tick,
    is_in_flight: bool,
}

/// The batches for one partition.
struct PartitionBatchQueue {
    partition: i32,
    next: u64,
    pending: VecDeque<PendingBatch>,
    /// Whether sending to this partition is suspended until the client reconnects. It is set when a batch is rejected,
    /// for example because the log directory is offline or the topic does not exist yet.
    is_suspended: bool,
}

pub(super) struct IdempotentProducer {
    producer_index: u32,
    id: Option<(i64, i16)>,
    queues: Vec<PartitionBatchQueue>,
    /// The index of the partition to send to next.
    next_partition: usize,
    /// The partitions of each in-flight request.
    in_flight: VecDeque<Vec<usize>>,
    batch_records_max: u64,
    max_padding_bytes: u64,
    partitions_per_request: usize,
    rng: Rng,
}

impl IdempotentProducer {
    pub(super) fn new(producer_index: u32, cast: &LoadProfile, seed: u64) -> IdempotentProducer {
        let queue = |partition| PartitionBatchQueue {
            partition,
            next: 0,
            pending: VecDeque::new(),
            is_suspended: false,
        };
        IdempotentProducer {
            producer_index,
            id: None,
            queues: (0..cast.partitions).map(queue).collect(),
            next_partition: 0,
            in_flight: VecDeque::new(),
            batch_records_max: cast.batch_records_max,
            max_padding_bytes: cast.max_padding_bytes,
            partitions_per_request: cast.partitions_per_request,
            rng: Rng::new(seed ^ u64::from(producer_index) << 40),
        }
    }

    fn init_producer_id(&mut self, connection: &mut Connection) -> Result<(i64, i16), TestError> {
        if let Some(id) = self.id {
            return Ok(id);
        }
        let (error, id, epoch) =
            messages::producer_id(&connection.call(&messages::init_producer_id())?)?;
        ensure(error == 0, || format!("InitProducerId: {error}"))?;
        self.id = Some((id, epoch));
        Ok((id, epoch))
    }

    /// Builds the next request, if there is anything to send.
    fn next_request(&mut self, (id, epoch): (i64, i16), world: &SharedState) -> Option<Request> {
        let may_start = !world.is_draining() && world.gate.is_open();
        let (mut batches, mut flight) = (Vec::new(), Vec::new());
        for step in 0..self.queues.len() {
            let at = (self.next_partition + step) % self.queues.len();
            let queue = &mut self.queues[at];
            if flight.len() == self.partitions_per_request {
                break;
            }
            if queue.is_suspended {
                continue;
            }
            let unsent = queue
                .pending
                .iter()
                .position(|pending| !pending.is_in_flight);
            if unsent.is_none()
                && (!may_start
                    || queue.pending.len() >= MAX_IN_FLIGHT_PER_PARTITION
                    || queue.next >= SEQUENCE_MAX)
            {
                continue;
            }
            let unsent = unsent.unwrap_or_else(|| {
                let count = 1 + self.rng.below(self.batch_records_max);
                let first = RecordValueId {
                    producer: self.producer_index,
                    send_index: queue.next,
                };
                let producer = ProducerFields {
                    id,
                    epoch,
                    sequence: i32::try_from(queue.next).unwrap_or(i32::MAX),
                };
                let bytes = build_record_batch(
                    first,
                    count,
                    queue.partition,
                    self.max_padding_bytes,
                    producer,
                );
                queue.pending.push_back(PendingBatch {
                    first_send_index: queue.next,
                    count,
                    bytes,
                    sent_at: world.next_logical_time(),
                    is_in_flight: false,
                });
                queue.next += count;
                queue.pending.len() - 1
            });
            let pending = &mut queue.pending[unsent];
            pending.is_in_flight = true;
            batches.push((queue.partition, pending.bytes.clone()));
            flight.push(at);
        }
        self.next_partition =
            (self.next_partition + self.partitions_per_request) % self.queues.len();
        if flight.is_empty() {
            return None;
        }
        self.in_flight.push_back(flight);
        Some(messages::produce_request(TOPIC, -1, &batches))
    }

    fn handle_response(
        &mut self,
        body: &[u8],
        world: &SharedState,
        events: &mut Vec<Event>,
    ) -> Result<(), TestError> {
        let flight = self.in_flight.pop_front().unwrap_or_default();
        let completed_at = world.next_logical_time();
        let responses = messages::parse_produce_response(body)?;
        ensure(responses.len() == flight.len(), || {
            format!(
                "{} partition responses for {} batches",
                responses.len(),
                flight.len()
            )
        })?;
        let mut failed = None;
        for (partition, (error, base)) in responses {
            let at = flight
                .iter()
                .copied()
                .find(|at| self.queues[*at].partition == partition);
            let Some(at) = at else {
                return fail(format!("unexpected response for partition {partition}"));
            };
            let queue = &mut self.queues[at];
            if error == 0 && !queue.is_suspended {
                let Some(done) = queue.pending.pop_front() else {
                    return fail("a response has no pending batch");
                };
                let span = OperationInterval {
                    invoked_at: done.sent_at,
                    completed_at,
                };
                let first_value = RecordValueId {
                    producer: self.producer_index,
                    send_index: done.first_send_index,
                };
                let outcome = ProduceOutcome::Acked { base };
                events.push(Event::Produced {
                    span,
                    partition,
                    first_value,
                    count: done.count,
                    acks: Acks::All,
                    outcome,
                });
                world.gate.record_acks(done.count);
            } else if queue.is_suspended {
                // An earlier batch for this partition was rejected, so this batch was rejected too. Both are retried
                // later.
            } else if error == STORAGE_ERROR && !world.is_cluster() {
                queue.is_suspended = true;
            } else if error == STORAGE_ERROR || RETRIABLE_ERRORS.contains(&error) {
                // Fail the connection, so that the client reconnects to the partition's new leader.
                failed = Some(error);
                queue.is_suspended = true;
            } else {
                let span = OperationInterval {
                    invoked_at: completed_at,
                    completed_at,
                };
                let first_value = queue
                    .pending
                    .front()
                    .map_or(0, |pending| pending.first_send_index);
                let description = format!(
                    "Produce of {}#{first_value}: error {error}",
                    self.producer_index
                );
                events.push(Event::Rejected {
                    span,
                    partition,
                    description,
                });
                queue.is_suspended = true;
            }
        }
        failed.map_or(Ok(()), |error| fail(format!("Produce: {error}")))
    }
}

impl Client for IdempotentProducer {
    fn run(
        &mut self,
        connection: &mut Connection,
        world: &SharedState,
        events: &mut Vec<Event>,
    ) -> Result<(), TestError> {
        let id = self.init_producer_id(connection)?;
        loop {
            while self.in_flight.len() < MAX_IN_FLIGHT
                && let Some(request) = self.next_request(id, world)
            {
                connection.send(&request)?;
            }
            if self.in_flight.is_empty() {
                return Ok(());
            }
            let body = world.receive_response(connection)?;
            self.handle_response(&body, world, events)?;
        }
    }

    fn abandon_in_flight(&mut self, _world: &SharedState, events: &mut Vec<Event>) {
        self.in_flight.clear();
        for queue in &mut self.queues {
            queue.is_suspended = false;
            for pending in &mut queue.pending {
                pending.is_in_flight = false;
                events.push(Event::Produced {
                    span: OperationInterval {
                        invoked_at: pending.sent_at,
                        completed_at: Tick::MAX,
                    },
                    partition: queue.partition,
                    first_value: RecordValueId {
                        producer: self.producer_index,
                        send_index: pending.first_send_index,
                    },
                    count: pending.count,
                    acks: Acks::All,
                    outcome: ProduceOutcome::Unknown,
                });
            }
        }
    }

    fn is_done(&self) -> bool {
        self.queues.iter().all(|queue| queue.pending.is_empty())
    }
}
