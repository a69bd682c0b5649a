//! Load generators that keep running through every crash: producers of each kind, consumers, offset committers, and a
//! client that creates and deletes topics.
//!
//! Each runs on its own thread and waits at a gate while the node is down. They only record a history and do not check
//! it.

mod committer;
mod gate;
mod leader;
mod log;
mod plain;
mod reader;
mod retrying;
mod topics;

use crate::wire::connection::Connection;
use crate::wire::messages;
use conformance::fault::{ErrorContext, Fault, ensure, fail};
use conformance::process::CLIENT_DEADLINE;
use gate::Gate;
use history_checker::{Event, Span, Tick};
pub use log::{At, read_log};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

/// The topic that the load is written to.
pub const TOPIC: &str = "storm";
/// The name prefix of the topics that are created and deleted.
pub const EXTRA: &str = "extra-";
/// Retriable error codes, which do not indicate a bad request.
const TRANSIENT: &[i16] = &[5, 6, 7, 13, 14, 15, 16, 19, 20, 78];
/// The maximum number of errors listed in a stall report.
const REFUSALS_TOLD: usize = 8;
/// KAFKA_STORAGE_ERROR.
pub const STORAGE_ERROR: i16 = 56;

/// The number and behavior of the clients.
#[derive(Clone, Copy, Debug)]
pub struct Cast {
    /// The partition count of the topic.
    pub partitions: i32,
    /// The replication factor. If above 1, the topic has one partition and clients look up its leader.
    pub replicas: i16,
    /// The number of idempotent acks=all producers, which retry unacknowledged batches.
    pub idempotent: u32,
    /// The number of acks=1 producers, and also of acks=0 producers.
    pub plain: u32,
    /// The number of consumers.
    pub readers: u32,
    /// The number of groups, each with one committer.
    pub groups: u32,
    /// Whether topics are created and deleted.
    pub topics: bool,
    /// The maximum number of records per batch.
    pub batch_records_max: u64,
    /// The maximum number of value bytes after the value's identifier.
    pub extra_max: u64,
    /// The number of partitions per request.
    pub width: usize,
}

impl Default for Cast {
    fn default() -> Cast {
        Cast {
            partitions: 4,
            replicas: 1,
            idempotent: 3,
            plain: 1,
            readers: 2,
            groups: 2,
            topics: true,
            batch_records_max: 8,
            extra_max: 300,
            width: 2,
        }
    }
}

/// State that all clients share.
pub struct World {
    cast: Cast,
    gate: Gate,
    ticks: AtomicU64,
    events: Mutex<Vec<Event>>,
    /// Whether clients may only retry unacknowledged requests.
    draining: AtomicBool,
    /// Whether a power loss is in progress, during which responses are discarded.
    cutting: AtomicBool,
}

impl World {
    /// Returns the next logical timestamp.
    pub fn tick(&self) -> Tick {
        self.ticks.fetch_add(1, Ordering::SeqCst)
    }

    /// Receives the next response, or fails if a power loss is in progress. A client that trusted a node without a disk
    /// would continue from state that does not exist, such as the next sequence number.
    fn answer(&self, connection: &mut Connection) -> Result<Vec<u8>, Fault> {
        let body = connection.receive()?;
        if self.cutting.load(Ordering::SeqCst) { fail("the power is being cut") } else { Ok(body) }
    }

    /// Sends a request, and returns its time span and response.
    fn timed(
        &self,
        connection: &mut Connection,
        request: &crate::wire::connection::Request,
    ) -> Result<(Span, Vec<u8>), Fault> {
        let invoked = self.tick();
        connection.send(request)?;
        let body = self.answer(connection)?;
        Ok((Span { invoked, completed: self.tick() }, body))
    }

    fn record(&self, events: &mut Vec<Event>) {
        self.events.lock().unwrap_or_else(PoisonError::into_inner).append(events);
    }

    fn is_cluster(&self) -> bool {
        self.cast.replicas > 1
    }

    fn is_draining(&self) -> bool {
        self.draining.load(Ordering::SeqCst)
    }
}

/// A load-generating client.
trait Client: Send {
    /// Runs until the gate closes, which returns `Ok`, or the connection breaks.
    fn work(&mut self, connection: &mut Connection, world: &World, events: &mut Vec<Event>) -> Result<(), Fault>;
    /// Records the requests that will get no response on this connection.
    fn settle(&mut self, world: &World, events: &mut Vec<Event>);
    /// Returns whether everything that the client needs acknowledged has been.
    fn is_done(&self) -> bool;
}

/// The running clients and their history.
pub struct Load {
    /// The clients' shared state.
    pub world: Arc<World>,
    threads: Vec<JoinHandle<()>>,
    history: Vec<Event>,
}

impl Load {
    /// Starts the clients; they wait until [`Load::open`].
    pub fn start(cast: Cast, seed: u64) -> Result<Load, Fault> {
        let mut clients: Vec<Box<dyn Client>> = Vec::new();
        let mut number = 0;
        let mut next = || {
            number += 1;
            number - 1
        };
        for _ in 0..cast.idempotent {
            clients.push(Box::new(retrying::RetryingProducer::new(next(), &cast, seed)));
        }
        for acks in [1, 0] {
            for _ in 0..cast.plain {
                clients.push(Box::new(plain::NonIdempotentProducer::new(next(), acks, &cast, seed)));
            }
        }
        for _ in 0..cast.readers {
            clients.push(Box::new(reader::Reader::new(&cast)));
        }
        for group in 0..cast.groups {
            clients.push(Box::new(committer::OffsetCommitClient::new(group, &cast)));
        }
        if cast.topics {
            clients.push(Box::new(topics::Topics::default()));
        }
        let world = Arc::new(World {
            cast,
            gate: Gate::new(clients.len()),
            ticks: AtomicU64::new(1),
            events: Mutex::new(Vec::new()),
            draining: AtomicBool::new(false),
            cutting: AtomicBool::new(false),
        });
        let mut threads = Vec::new();
        for (number, client) in clients.into_iter().enumerate() {
            let world = Arc::clone(&world);
            let thread = std::thread::Builder::new().name("client".to_owned());
            threads.push(thread.spawn(move || live(number, client, &world)).during("starting a client")?);
        }
        Ok(Load { world, threads, history: Vec::new() })
    }

    /// Creates the topic. The node must be new.
    pub fn create_topic(&self, address: &str, configs: &[(&str, &str)]) -> Result<(), Fault> {
        let request = messages::create_topic(TOPIC, self.world.cast.partitions, self.world.cast.replicas, configs);
        let done = messages::topics_done(&Connection::open(address)?.call(&request)?, true)?;
        ensure(done.iter().all(|(_, error)| *error == 0), || format!("CreateTopics: {done:?}"))
    }

    /// Lets the clients connect. For a cluster, `address` is a comma-separated list of all nodes in ID order.
    pub fn open(&self, address: &str) {
        self.world.gate.open(address);
    }

    /// Prepares for a power loss: responses are discarded until [`Load::hear`].
    ///
    /// Clients also may not reconnect, because the node may not have read everything from the previous connection yet,
    /// and requests on a new one could overtake it.
    pub fn deafen(&self) {
        self.world.gate.bar(true);
        self.world.cutting.store(true, Ordering::SeqCst);
    }

    /// Accepts responses again. Any node that responds from now on has its disk.
    pub fn hear(&self) {
        self.world.cutting.store(false, Ordering::SeqCst);
        self.world.gate.bar(false);
    }

    /// Waits until `more` further records have been acknowledged. The error lists each client's state and any rejected
    /// requests.
    pub fn await_acks(&self, more: u64, deadline: Duration) -> Result<(), Fault> {
        let gate = &self.world.gate;
        let before = gate.acked_so_far();
        ensure(gate.await_acks(more, deadline), || {
            let mut lines = gate.report();
            let events = self.world.events.lock().unwrap_or_else(PoisonError::into_inner);
            let refused = events.iter().filter(|event| matches!(event, Event::Refused { .. }));
            lines.extend(refused.take(REFUSALS_TOLD).map(|event| format!("{event:?}")));
            let acked = gate.acked_so_far() - before;
            format!("{acked} of {more} more records were acked within {deadline:?}\n    {}", lines.join("\n    "))
        })
    }

    /// Closes the gate and waits until every client is idle. The node must either respond or be down.
    pub fn close(&mut self) -> Result<(), Fault> {
        let rested = self.world.gate.close(CLIENT_DEADLINE);
        self.collect();
        if rested { Ok(()) } else { fail("a client still waits for an answer") }
    }

    /// Waits until every batch started by an idempotent producer is acknowledged, then closes the gate.
    pub fn drain(&mut self) -> Result<(), Fault> {
        self.world.draining.store(true, Ordering::SeqCst);
        let drained = self.world.gate.await_idle(CLIENT_DEADLINE);
        self.close()?;
        self.world.draining.store(false, Ordering::SeqCst);
        if drained { Ok(()) } else { fail("an idempotent producer does not get its batches acked") }
    }

    /// Adds an event that the harness itself observed or caused.
    pub fn note(&mut self, event: Event) {
        self.history.push(event);
    }

    /// Returns the history so far.
    pub fn history(&self) -> &[Event] {
        &self.history
    }

    /// Returns the client configuration.
    pub fn cast(&self) -> &Cast {
        &self.world.cast
    }

    fn collect(&mut self) {
        let mut events = self.world.events.lock().unwrap_or_else(PoisonError::into_inner);
        self.history.append(&mut events);
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.world.gate.end();
        for thread in self.threads.drain(..) {
            // A client that panicked has already printed that to stderr, and its scenario fails on the missing
            // acknowledgements.
            drop(thread.join());
        }
    }
}

/// Runs a client's main loop: wait at the gate, connect, work and record the events.
fn live(number: usize, mut client: Box<dyn Client>, world: &World) {
    let mut last = 0;
    while let Some((generation, address)) = world.gate.enter(number, last) {
        let mut events = Vec::new();
        let connected = if world.is_cluster() { leader::connect(world, &address) } else { Connection::open(&address) };
        let is_reached = connected.is_ok();
        let ended = connected.and_then(|mut connection| {
            let ended = client.work(&mut connection, world, &mut events);
            client.settle(world, &mut events);
            ended
        });
        // Reconnect if the connection breaks while the node is up, because the node may close it after an error. If the
        // connection was not accepted, wait for the node's next start.
        if ended.is_ok() || !is_reached {
            last = generation;
        }
        world.record(&mut events);
        let why = match ended {
            Ok(()) => "it has nothing to send".to_owned(),
            Err(Fault::Failed(why) | Fault::Skipped(why)) => why,
        };
        world.gate.leave(number, client.is_done(), why);
    }
}
