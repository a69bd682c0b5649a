//! A single scripted client, for tests that send a fixed sequence of requests instead of random load. It records its
//! requests and responses in the same history format as the load generators.

use crate::load::{LoadGenerator, LoadProfile, NodeState, TOPIC, read_log};
use crate::node::Node;
use crate::wire::batch::{ProducerFields, build_record_batch};
use crate::wire::connection::Connection;
use crate::wire::messages;
use conformance::error::{TestError, ensure, fail};
use history_checker::{Acks, Event, OperationInterval, ProduceOutcome, RecordValueId, Tick};

/// The maximum number of value bytes after the value's identifier.
const MAX_PADDING_BYTES: u64 = 60;

/// A scripted idempotent producer and the history of its requests. It appears in the history as producer 0.
pub struct RecordingProducer {
    /// A `LoadGenerator` without clients, used only to store the history of requests and responses.
    pub load: LoadGenerator,
    id: Option<(i64, i16)>,
    /// For each partition, the counter value that identifies the next record to send.
    next: Vec<u64>,
}

/// A batch that was sent.
#[derive(Clone, Copy, Debug)]
pub struct SentBatch {
    partition: i32,
    first_send_index: u64,
    count: u64,
    sent_at: Tick,
}

impl RecordingProducer {
    /// Creates the topic, which must not exist yet, and starts a session.
    pub fn start(
        node: &Node,
        partitions: i32,
        configs: &[(&str, &str)],
    ) -> Result<RecordingProducer, TestError> {
        let no_clients = LoadProfile {
            partitions,
            idempotent: 0,
            non_idempotent_producers: 0,
            consumer_count: 0,
            groups: 0,
            topics: false,
            max_padding_bytes: MAX_PADDING_BYTES,
            ..LoadProfile::default()
        };
        let load = LoadGenerator::start(no_clients, 0)?;
        load.create_topic(&node.address, configs)?;
        Ok(RecordingProducer {
            load,
            id: None,
            next: vec![0; usize::try_from(partitions).unwrap_or(1)],
        })
    }

    /// Sends the next `count` records with acks=all, and records the result: an offset or an error code.
    pub fn send(
        &mut self,
        connection: &mut Connection,
        partition: i32,
        count: u64,
    ) -> Result<(SentBatch, ProduceResult), TestError> {
        let next = &mut self.next[usize::try_from(partition).unwrap_or(0)];
        let sent = SentBatch {
            partition,
            first_send_index: *next,
            count,
            sent_at: self.load.shared.next_logical_time(),
        };
        *next += count;
        Ok((sent, self.resend(connection, sent)?))
    }

    /// Resends a batch, like a client that got no response.
    pub fn resend(
        &mut self,
        connection: &mut Connection,
        sent: SentBatch,
    ) -> Result<ProduceResult, TestError> {
        let id = self.ensure_producer_id(connection)?;
        let sequence = i32::try_from(sent.first_send_index).unwrap_or(i32::MAX);
        let first_value = RecordValueId {
            producer: 0,
            send_index: sent.first_send_index,
        };
        let producer = ProducerFields {
            id: id.0,
            epoch: id.1,
            sequence,
        };
        let batch = build_record_batch(
            first_value,
            sent.count,
            sent.partition,
            MAX_PADDING_BYTES,
            producer,
        );
        let event = |completed_at, outcome| Event::Produced {
            span: OperationInterval {
                invoked_at: sent.sent_at,
                completed_at,
            },
            partition: sent.partition,
            first_value,
            count: sent.count,
            acks: Acks::All,
            outcome,
        };
        self.load
            .record_event(event(Tick::MAX, ProduceOutcome::Unknown));
        let body = connection.call(&messages::produce_request(
            TOPIC,
            -1,
            &[(sent.partition, batch)],
        ))?;
        let results = messages::parse_produce_response(&body)?;
        let Some((_, (error, base))) = results.first().copied() else {
            return fail("an empty Produce response");
        };
        if error != 0 {
            return Ok(ProduceResult::Rejected(error));
        }
        self.load.record_event(event(
            self.load.shared.next_logical_time(),
            ProduceOutcome::Acked { base },
        ));
        Ok(ProduceResult::Acked(base))
    }

    fn ensure_producer_id(&mut self, connection: &mut Connection) -> Result<(i64, i16), TestError> {
        if let Some(id) = self.id {
            return Ok(id);
        }
        let (error, id, epoch) =
            messages::producer_id(&connection.call(&messages::init_producer_id())?)?;
        ensure(error == 0, || format!("InitProducerId: {error}"))?;
        Ok(*self.id.insert((id, epoch)))
    }

    /// Sends batches that must all be acknowledged. Returns the last one.
    pub fn produce_batches(
        &mut self,
        node: &Node,
        partition: i32,
        batches: u64,
    ) -> Result<Option<SentBatch>, TestError> {
        let mut connection = Connection::open(&node.address)?;
        let mut last = None;
        for n in 0..batches {
            let (sent, response) = self.send(&mut connection, partition, 1 + n % 4)?;
            ensure(matches!(response, ProduceResult::Acked(_)), || {
                format!("batch {n}: {response:?}")
            })?;
            last = Some(sent);
        }
        Ok(last)
    }

    /// Reads every log.
    pub fn read_logs(&mut self, node: &Node) -> Result<(), TestError> {
        read_log(&mut self.load, &node.address, NodeState::Start)
    }
}

/// The result of a Produce request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProduceResult {
    /// The offset of the first record.
    Acked(i64),
    /// Kafka's error code.
    Rejected(i16),
}
