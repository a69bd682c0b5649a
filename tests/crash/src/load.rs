//! Load generators that keep running through every crash: producers of each kind, consumers, clients that commit
//! offsets, and a client that creates and deletes topics.
//!
//! Each client runs on its own thread and is paused while the node is down. The clients only record a history of their
//! requests and responses; they do not check it.

mod committer;
mod gate;
mod idempotent;
mod leader;
mod log;
mod non_idempotent;
mod reader;
mod topics;

use crate::wire::connection::Connection;
use crate::wire::messages;
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::process::CLIENT_DEADLINE;
use gate::ClientPauseGate;
use history_checker::{Event, OperationInterval, Tick};
pub use log::{NodeState, read_log};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

/// The topic that the load is written to.
pub const TOPIC: &str = "storm";
/// The name prefix of the topics that are created and deleted.
pub const CHURN_TOPIC_PREFIX: &str = "extra-";
/// Retriable error codes, which do not indicate a bad request.
const RETRIABLE_ERRORS: &[i16] = &[5, 6, 7, 13, 14, 15, 16, 19, 20, 78];
/// The maximum number of errors listed in a stall report.
const MAX_REPORTED_ERRORS: usize = 8;
/// KAFKA_STORAGE_ERROR.
pub const STORAGE_ERROR: i16 = 56;

/// The number and behavior of the clients.
#[derive(Clone, Copy, Debug)]
pub struct LoadProfile {
    /// The partition count of the topic.
    pub partitions: i32,
    /// The replication factor. If above 1, the topic has one partition and clients look up its leader.
    pub replicas: i16,
    /// The number of idempotent acks=all producers, which retry unacknowledged batches.
    pub idempotent: u32,
    /// The number of acks=1 producers, and also of acks=0 producers.
    pub non_idempotent_producers: u32,
    /// The number of consumers.
    pub consumer_count: u32,
    /// The number of consumer groups. Each has one client that commits offsets.
    pub groups: u32,
    /// Whether topics are created and deleted.
    pub topics: bool,
    /// The maximum number of records per batch.
    pub batch_records_max: u64,
    /// The maximum number of padding bytes that follow the identifier in each record value.
    pub max_padding_bytes: u64,
    /// The number of partitions per request.
    pub partitions_per_request: usize,
}

impl Default for LoadProfile {
    fn default() -> LoadProfile {
        LoadProfile {
            partitions: 4,
            replicas: 1,
            idempotent: 3,
            non_idempotent_producers: 1,
            consumer_count: 2,
            groups: 2,
            topics: true,
            batch_records_max: 8,
            max_padding_bytes: 300,
            partitions_per_request: 2,
        }
    }
}

/// State that all clients share.
pub struct SharedState {
    cast: LoadProfile,
    gate: ClientPauseGate,
    logical_clock: AtomicU64,
    events: Mutex<Vec<Event>>,
    /// Whether the load is draining: clients may retry unacknowledged requests, but must not start new ones.
    draining: AtomicBool,
    /// Whether a power loss is in progress, during which responses are discarded.
    power_loss_active: AtomicBool,
}

impl SharedState {
    /// Returns the next logical timestamp.
    pub fn next_logical_time(&self) -> Tick {
        self.logical_clock.fetch_add(1, Ordering::SeqCst)
    }

    /// Receives the next response, or fails if a simulated power loss is in progress. During a power loss the node may
    /// still respond although its disk is gone. A client that trusted such a response would advance its state, such as
    /// its sequence number, past data that was lost.
    fn receive_response(&self, connection: &mut Connection) -> Result<Vec<u8>, TestError> {
        let body = connection.receive()?;
        if self.is_discarding_responses() {
            fail("a power loss is in progress")
        } else {
            Ok(body)
        }
    }

    /// Returns whether a power loss is in progress, during which responses prove nothing.
    fn is_discarding_responses(&self) -> bool {
        self.power_loss_active.load(Ordering::SeqCst)
    }

    /// Sends a request, and returns its time span and response.
    fn send_timed(
        &self,
        connection: &mut Connection,
        request: &crate::wire::connection::Request,
    ) -> Result<(OperationInterval, Vec<u8>), TestError> {
        let invoked_at = self.next_logical_time();
        connection.send(request)?;
        let body = self.receive_response(connection)?;
        Ok((
            OperationInterval {
                invoked_at,
                completed_at: self.next_logical_time(),
            },
            body,
        ))
    }

    fn record_events(&self, events: &mut Vec<Event>) {
        self.events
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .append(events);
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
    /// Sends requests until the test pauses the clients or the connection breaks. Returns `Ok` if the clients were
    /// paused.
    fn run(
        &mut self,
        connection: &mut Connection,
        world: &SharedState,
        events: &mut Vec<Event>,
    ) -> Result<(), TestError>;
    /// Adds the in-flight requests to `events` with an unknown outcome, because their connection has ended.
    fn abandon_in_flight(&mut self, world: &SharedState, events: &mut Vec<Event>);
    /// Returns whether the client has no unacknowledged requests that it still needs to retry.
    fn is_done(&self) -> bool;
}

/// The running clients and their history.
pub struct LoadGenerator {
    /// The clients' shared state.
    pub shared: Arc<SharedState>,
    threads: Vec<JoinHandle<()>>,
    history: Vec<Event>,
}

impl LoadGenerator {
    /// Starts the client threads. They stay paused until [`LoadGenerator::resume_clients`] is called.
    pub fn start(cast: LoadProfile, seed: u64) -> Result<LoadGenerator, TestError> {
        let mut clients: Vec<Box<dyn Client>> = Vec::new();
        let mut number = 0;
        let mut next = || {
            number += 1;
            number - 1
        };
        for _ in 0..cast.idempotent {
            clients.push(Box::new(idempotent::IdempotentProducer::new(
                next(),
                &cast,
                seed,
            )));
        }
        for acks in [1, 0] {
            for _ in 0..cast.non_idempotent_producers {
                clients.push(Box::new(non_idempotent::NonIdempotentProducer::new(
                    next(),
                    acks,
                    &cast,
                    seed,
                )));
            }
        }
        for _ in 0..cast.consumer_count {
            clients.push(Box::new(reader::TailingConsumer::new(&cast)));
        }
        for group in 0..cast.groups {
            clients.push(Box::new(committer::OffsetCommitClient::new(group, &cast)));
        }
        if cast.topics {
            clients.push(Box::new(topics::TopicChurnClient::default()));
        }
        let shared = Arc::new(SharedState {
            cast,
            gate: ClientPauseGate::new(clients.len()),
            logical_clock: AtomicU64::new(1),
            events: Mutex::new(Vec::new()),
            draining: AtomicBool::new(false),
            power_loss_active: AtomicBool::new(false),
        });
        let mut threads = Vec::new();
        for (number, client) in clients.into_iter().enumerate() {
            let shared = Arc::clone(&shared);
            let thread = std::thread::Builder::new().name("client".to_owned());
            threads.push(
                thread
                    .spawn(move || run_client(number, client, &shared))
                    .context("starting a client")?,
            );
        }
        Ok(LoadGenerator {
            shared,
            threads,
            history: Vec::new(),
        })
    }

    /// Creates the topic. The node must be new.
    pub fn create_topic(&self, address: &str, configs: &[(&str, &str)]) -> Result<(), TestError> {
        let request = messages::create_topic(
            TOPIC,
            self.shared.cast.partitions,
            self.shared.cast.replicas,
            configs,
        );
        let done =
            messages::parse_topic_results(&Connection::open(address)?.call(&request)?, true)?;
        ensure(done.iter().all(|(_, error)| *error == 0), || {
            format!("CreateTopics: {done:?}")
        })
    }

    /// Lets the clients connect. For a cluster, `address` is a comma-separated list of all nodes in ID order.
    pub fn resume_clients(&self, address: &str) {
        self.shared.gate.open(address);
    }

    /// Prepares for a power loss: responses are discarded until [`LoadGenerator::accept_responses`] is called.
    ///
    /// Clients are also blocked from reconnecting. The node may not have read all requests from a client's previous
    /// connection yet, and requests on a new connection could overtake them.
    pub fn discard_responses(&self) {
        self.shared.gate.set_blocked(true);
        self.shared.power_loss_active.store(true, Ordering::SeqCst);
    }

    /// Stops discarding responses after a simulated power loss. Call this once the node that lost its disk can no
    /// longer respond.
    pub fn accept_responses(&self) {
        self.shared.power_loss_active.store(false, Ordering::SeqCst);
        self.shared.gate.set_blocked(false);
    }

    /// Waits until `more` additional records have been acknowledged. On timeout, the error lists each client's state
    /// and any rejected requests.
    pub fn await_acks(&self, more: u64, deadline: Duration) -> Result<(), TestError> {
        let gate = &self.shared.gate;
        let before = gate.acked_count();
        ensure(gate.await_acks(more, deadline), || {
            let mut lines = gate.describe_clients();
            let events = self
                .shared
                .events
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            let rejected = events
                .iter()
                .filter(|event| matches!(event, Event::Rejected { .. }));
            lines.extend(
                rejected
                    .take(MAX_REPORTED_ERRORS)
                    .map(|event| format!("{event:?}")),
            );
            let acked = gate.acked_count() - before;
            format!(
                "{acked} of {more} more records were acked within {deadline:?}\n    {}",
                lines.join("\n    ")
            )
        })
    }

    /// Pauses the clients and waits until all of them are idle. The node must be either responsive or down, because
    /// clients waiting for a hung node do not become idle.
    pub fn pause_clients(&mut self) -> Result<(), TestError> {
        let rested = self.shared.gate.close(CLIENT_DEADLINE);
        self.collect_events();
        if rested {
            Ok(())
        } else {
            fail("a client is still waiting for a response")
        }
    }

    /// Waits until every batch started by an idempotent producer is acknowledged, then pauses the clients.
    pub fn drain(&mut self) -> Result<(), TestError> {
        self.shared.draining.store(true, Ordering::SeqCst);
        let drained = self.shared.gate.await_idle(CLIENT_DEADLINE);
        self.pause_clients()?;
        self.shared.draining.store(false, Ordering::SeqCst);
        if drained {
            Ok(())
        } else {
            fail("an idempotent producer still has unacknowledged batches")
        }
    }

    /// Adds an event that the harness itself observed or caused.
    pub fn record_event(&mut self, event: Event) {
        self.history.push(event);
    }

    /// Returns the history so far.
    pub fn history(&self) -> &[Event] {
        &self.history
    }

    /// Returns the client configuration.
    pub fn profile(&self) -> &LoadProfile {
        &self.shared.cast
    }

    fn collect_events(&mut self) {
        let mut events = self
            .shared
            .events
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        self.history.append(&mut events);
    }
}

impl Drop for LoadGenerator {
    fn drop(&mut self) {
        self.shared.gate.shut_down();
        for thread in self.threads.drain(..) {
            // Ignore the join error. A client that panicked has already printed its message to stderr, and the scenario
            // fails because of the missing acknowledgements.
            drop(thread.join());
        }
    }
}

/// Runs a client's main loop: wait until the clients are resumed, connect, send requests, and add the results to the
/// history.
fn run_client(number: usize, mut client: Box<dyn Client>, world: &SharedState) {
    let mut last = 0;
    while let Some((generation, address)) = world.gate.wait_until_reopened(number, last) {
        let mut events = Vec::new();
        let connected = if world.is_cluster() {
            leader::connect_to_leader(world, &address)
        } else {
            Connection::open(&address)
        };
        let is_reached = connected.is_ok();
        let ended = connected.and_then(|mut connection| {
            let ended = client.run(&mut connection, world, &mut events);
            client.abandon_in_flight(world, &mut events);
            ended
        });
        // Reconnect if the connection breaks while the node is up, because the node may close it after an error. If the
        // connection was not accepted, wait for the node's next start.
        if ended.is_ok() || !is_reached {
            last = generation;
        }
        world.record_events(&mut events);
        let reason = match ended {
            Ok(()) => "nothing to send".to_owned(),
            Err(TestError::Failed(reason) | TestError::Skipped(reason)) => reason,
        };
        world
            .gate
            .mark_client_idle(number, client.is_done(), reason);
    }
}
