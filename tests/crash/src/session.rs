//! A single scripted client, for scenarios with fixed steps instead of random load. It records the same kind of
//! history.

use crate::load::{At, Cast, Load, TOPIC, read_log};
use crate::node::Node;
use crate::wire::batch::{Producer, build};
use crate::wire::connection::Connection;
use crate::wire::messages;
use conformance::fault::{Fault, ensure, fail};
use history_checker::{Acks, Event, Outcome, Span, Tick, Value};

/// The maximum number of value bytes after the value's identifier.
const EXTRA_MAX: u64 = 60;

/// An idempotent producer with index 0, and its history.
pub struct Session {
    /// A load without clients, used only to store the history.
    pub load: Load,
    id: Option<(i64, i16)>,
    /// The next value of each partition.
    next: Vec<u64>,
}

/// A batch that was sent.
#[derive(Clone, Copy, Debug)]
pub struct Sent {
    partition: i32,
    first: u64,
    count: u64,
    invoked: Tick,
}

impl Session {
    /// Creates the topic, which must not exist yet, and starts a session.
    pub fn begin(node: &Node, partitions: i32, configs: &[(&str, &str)]) -> Result<Session, Fault> {
        let nobody = Cast {
            partitions,
            idempotent: 0,
            plain: 0,
            readers: 0,
            groups: 0,
            topics: false,
            extra_max: EXTRA_MAX,
            ..Cast::default()
        };
        let load = Load::start(nobody, 0)?;
        load.create_topic(&node.address, configs)?;
        Ok(Session { load, id: None, next: vec![0; usize::try_from(partitions).unwrap_or(1)] })
    }

    /// Sends the next `count` records with acks=all, and records the result: an offset or an error code.
    pub fn send(&mut self, connection: &mut Connection, partition: i32, count: u64) -> Result<(Sent, Answer), Fault> {
        let next = &mut self.next[usize::try_from(partition).unwrap_or(0)];
        let sent = Sent { partition, first: *next, count, invoked: self.load.world.tick() };
        *next += count;
        Ok((sent, self.send_again(connection, sent)?))
    }

    /// Resends a batch, like a client that got no response.
    pub fn send_again(&mut self, connection: &mut Connection, sent: Sent) -> Result<Answer, Fault> {
        let id = self.id(connection)?;
        let sequence = i32::try_from(sent.first).unwrap_or(i32::MAX);
        let first = Value { producer: 0, counter: sent.first };
        let producer = Producer { id: id.0, epoch: id.1, sequence };
        let batch = build(first, sent.count, sent.partition, EXTRA_MAX, producer);
        let event = |completed, outcome| Event::Sent {
            span: Span { invoked: sent.invoked, completed },
            partition: sent.partition,
            first,
            count: sent.count,
            acks: Acks::All,
            outcome,
        };
        self.load.note(event(Tick::MAX, Outcome::Unknown));
        let body = connection.call(&messages::produce(TOPIC, -1, &[(sent.partition, batch)]))?;
        let answered = messages::produced(&body)?;
        let Some((_, (error, base))) = answered.first().copied() else { return fail("an empty Produce response") };
        if error != 0 {
            return Ok(Answer::Refused(error));
        }
        self.load.note(event(self.load.world.tick(), Outcome::Acked { base }));
        Ok(Answer::Acked(base))
    }

    fn id(&mut self, connection: &mut Connection) -> Result<(i64, i16), Fault> {
        if let Some(id) = self.id {
            return Ok(id);
        }
        let (error, id, epoch) = messages::producer_id(&connection.call(&messages::init_producer_id())?)?;
        ensure(error == 0, || format!("InitProducerId: {error}"))?;
        Ok(*self.id.insert((id, epoch)))
    }

    /// Sends batches that must all be acknowledged. Returns the last one.
    pub fn fill(&mut self, node: &Node, partition: i32, batches: u64) -> Result<Option<Sent>, Fault> {
        let mut connection = Connection::open(&node.address)?;
        let mut last = None;
        for n in 0..batches {
            let (sent, answer) = self.send(&mut connection, partition, 1 + n % 4)?;
            ensure(matches!(answer, Answer::Acked(_)), || format!("batch {n}: {answer:?}"))?;
            last = Some(sent);
        }
        Ok(last)
    }

    /// Reads every log.
    pub fn look(&mut self, node: &Node) -> Result<(), Fault> {
        read_log(&mut self.load, &node.address, At::Start)
    }
}

/// The result of a Produce request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The offset of the first record.
    Acked(i64),
    /// Kafka's error code.
    Refused(i16),
}
