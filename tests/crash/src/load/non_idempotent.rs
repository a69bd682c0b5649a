//! A non-idempotent producer with acks=1 or acks=0. It never retries unacknowledged batches.

use super::{Client, LoadProfile, RETRIABLE_ERRORS, SharedState, TOPIC};
use crate::rng::Rng;
use crate::wire::batch::{NON_IDEMPOTENT, build_record_batch};
use crate::wire::connection::Connection;
use crate::wire::messages;
use conformance::error::TestError;
use history_checker::{Acks, Event, OperationInterval, ProduceOutcome, RecordValueId, Tick};
use std::collections::VecDeque;

/// The maximum number of in-flight requests. With acks=0 there are no Produce responses to wait for, so after this many
/// requests the producer sends ListOffsets and waits for that response instead.
const MAX_IN_FLIGHT: usize = 16;

/// How far this producer may get ahead of the acks=all producers, in records. It is throttled once the number of
/// records that it has sent exceeds their total number of acknowledged records by more than this limit.
const MAX_RECORDS_AHEAD_OF_ACKS: u64 = 1_000;

struct InFlightProduce {
    partition: i32,
    first_send_index: u64,
    count: u64,
    sent_at: Tick,
}

pub(super) struct NonIdempotentProducer {
    producer_index: u32,
    acks: Acks,
    next: Vec<u64>,
    next_partition: usize,
    /// The total number of records sent.
    records_sent: u64,
    in_flight: VecDeque<InFlightProduce>,
    batch_records_max: u64,
    max_padding_bytes: u64,
    rng: Rng,
}

impl NonIdempotentProducer {
    pub(super) fn new(
        producer_index: u32,
        acks: i16,
        cast: &LoadProfile,
        seed: u64,
    ) -> NonIdempotentProducer {
        NonIdempotentProducer {
            producer_index,
            acks: if acks == 0 { Acks::None } else { Acks::Leader },
            next: vec![0; usize::try_from(cast.partitions).unwrap_or(1)],
            next_partition: 0,
            records_sent: 0,
            in_flight: VecDeque::new(),
            batch_records_max: cast.batch_records_max,
            max_padding_bytes: cast.max_padding_bytes,
            rng: Rng::new(seed ^ u64::from(producer_index) << 40),
        }
    }

    fn send(&mut self, connection: &mut Connection, world: &SharedState) -> Result<(), TestError> {
        let at = self.next_partition % self.next.len();
        self.next_partition += 1;
        let (partition, count) = (
            i32::try_from(at).unwrap_or(0),
            1 + self.rng.below(self.batch_records_max),
        );
        let first_send_index = self.next[at];
        self.next[at] += count;
        self.records_sent += count;
        self.in_flight.push_back(InFlightProduce {
            partition,
            first_send_index,
            count,
            sent_at: world.next_logical_time(),
        });
        let value = RecordValueId {
            producer: self.producer_index,
            send_index: first_send_index,
        };
        let batch = build_record_batch(
            value,
            count,
            partition,
            self.max_padding_bytes,
            NON_IDEMPOTENT,
        );
        if self.acks == Acks::None {
            connection.send_one_way(&messages::produce_request(TOPIC, 0, &[(partition, batch)]))
        } else {
            connection.send(&messages::produce_request(TOPIC, 1, &[(partition, batch)]))
        }
    }

    fn record_outcome(
        &self,
        flight: InFlightProduce,
        completed_at: Tick,
        outcome: ProduceOutcome,
        events: &mut Vec<Event>,
    ) {
        events.push(Event::Produced {
            span: OperationInterval {
                invoked_at: flight.sent_at,
                completed_at,
            },
            partition: flight.partition,
            first_value: RecordValueId {
                producer: self.producer_index,
                send_index: flight.first_send_index,
            },
            count: flight.count,
            acks: self.acks,
            outcome,
        });
    }

    fn handle_response(
        &mut self,
        body: &[u8],
        world: &SharedState,
        events: &mut Vec<Event>,
    ) -> Result<(), TestError> {
        // Discard the response, but keep the connection. The node may still be handling its requests, and those of a
        // new connection could overtake them. Only an idempotent producer is protected from that.
        if world.is_discarding_responses() {
            if let Some(flight) = self.in_flight.pop_front() {
                self.record_outcome(flight, Tick::MAX, ProduceOutcome::Unknown, events);
            }
            return Ok(());
        }

        let completed_at = world.next_logical_time();
        for (partition, (error, base)) in messages::parse_produce_response(body)? {
            let Some(flight) = self.in_flight.pop_front() else {
                break;
            };
            if error == 0 {
                self.record_outcome(flight, completed_at, ProduceOutcome::Acked { base }, events);
            } else {
                self.record_outcome(flight, Tick::MAX, ProduceOutcome::Unknown, events);
                if error != super::STORAGE_ERROR && !RETRIABLE_ERRORS.contains(&error) {
                    let span = OperationInterval {
                        invoked_at: completed_at,
                        completed_at,
                    };
                    let description = format!("Produce with acks=1: error {error}");
                    events.push(Event::Rejected {
                        span,
                        partition,
                        description,
                    });
                }
            }
        }
        Ok(())
    }

    /// Waits until the broker has processed all earlier acks=0 requests. Sends ListOffsets, because the broker only
    /// responds to it after the requests before it on the connection.
    fn sync_with_broker(
        &mut self,
        connection: &mut Connection,
        world: &SharedState,
        events: &mut Vec<Event>,
    ) -> Result<(), TestError> {
        let all: Vec<i32> = (0..i32::try_from(self.next.len()).unwrap_or(0)).collect();
        let (span, body) =
            world.send_timed(connection, &messages::latest_offsets_request(TOPIC, &all))?;
        for (partition, (error, offset)) in messages::parse_list_offsets_response(&body)? {
            if error == 0 {
                events.push(Event::LatestOffset {
                    span,
                    partition,
                    offset,
                });
            }
        }
        for flight in std::mem::take(&mut self.in_flight) {
            self.record_outcome(flight, Tick::MAX, ProduceOutcome::Unknown, events);
        }
        Ok(())
    }
}

impl Client for NonIdempotentProducer {
    fn run(
        &mut self,
        connection: &mut Connection,
        world: &SharedState,
        events: &mut Vec<Event>,
    ) -> Result<(), TestError> {
        loop {
            let keep_sending = world.gate.is_open() && !world.is_draining();
            if keep_sending
                && self.records_sent > world.gate.acked_count() + MAX_RECORDS_AHEAD_OF_ACKS
            {
                // This client does not wait for the disk, so without throttling it would dominate the load.
                world.gate.throttle(MAX_RECORDS_AHEAD_OF_ACKS / 8);
            }
            if keep_sending && self.in_flight.len() < MAX_IN_FLIGHT {
                self.send(connection, world)?;
            } else if self.in_flight.is_empty() {
                return Ok(());
            } else if self.acks == Acks::None {
                self.sync_with_broker(connection, world, events)?;
            } else {
                let body = connection.receive()?;
                self.handle_response(&body, world, events)?;
            }
        }
    }

    fn abandon_in_flight(&mut self, _world: &SharedState, events: &mut Vec<Event>) {
        for flight in std::mem::take(&mut self.in_flight) {
            self.record_outcome(flight, Tick::MAX, ProduceOutcome::Unknown, events);
        }
    }

    fn is_done(&self) -> bool {
        true
    }
}
