//! A load of small requests on thousands of connections. One event loop keeps one request in flight on each connection.

use super::stats::{LoadStats, StopCondition};
use crate::connection::{Connection, set_correlation_id};
use crate::wire::{Reader, read_i32_at, requests};
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::process::now;
use conformance::wire;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::time::Instant;

/// The maximum number of events per epoll call.
const MAX_EPOLL_EVENTS: usize = 1024;
/// The maximum size in bytes of a response to the small request that this load sends.
const MAX_RESPONSE_BYTES: usize = 4096;
/// The number of connections to open before waiting for the broker to accept them. Waiting is needed because the
/// broker's accept backlog is short.
const CONNECT_BATCH_SIZE: usize = 32;
/// The run fails after this many seconds without any response.
const RESPONSE_TIMEOUT_SECS: i64 = 30;

/// A set of open connections.
pub struct ConnectionSet {
    epoll: OwnedFd,
    clients: Vec<Client>,
    request: Vec<u8>,
    /// The expected bytes of every response after its correlation ID.
    response: Vec<u8>,
}

struct Client {
    stream: TcpStream,
    sent_at: Instant,
    correlation_id: i32,
    response: Vec<u8>,
}

impl ConnectionSet {
    /// Opens the connections and waits until the broker has accepted them.
    pub fn open(address: &str, connections: usize) -> Result<ConnectionSet, TestError> {
        let request = requests::metadata_request(&[]);
        let response = Connection::open(address)?.round_trip(&mut request.clone())?.to_vec();
        check_metadata(&response)?;
        let epoll = epoll::create(CreateFlags::CLOEXEC).context("epoll")?;
        let mut storm = ConnectionSet { epoll, clients: Vec::new(), request, response: response[4..].to_vec() };
        for index in 0..connections {
            let mut stream = wire::connect(address).context(format!("connection {index}"))?;
            stream.set_nodelay(true).context("TCP_NODELAY")?;
            if index % CONNECT_BATCH_SIZE == 0 {
                // Connections are accepted in order, so a response on this one shows that the earlier ones were
                // accepted.
                let mut first = storm.request.clone();
                set_correlation_id(&mut first, 0);
                stream.write_all(&first).context("sending")?;
                wire::read_frame(&mut stream)?;
            }
            stream.set_nonblocking(true).context("making a connection non-blocking")?;
            epoll::add(&storm.epoll, &stream, EventData::new_u64(index as u64), EventFlags::IN).context("epoll")?;
            storm.clients.push(Client { stream, sent_at: now(), correlation_id: 0, response: Vec::new() });
        }
        Ok(storm)
    }

    /// Sends the next request on each connection as soon as it has a response, until the stop condition is met. Then
    /// waits for all outstanding responses.
    pub fn run(&mut self, until: &StopCondition) -> Result<LoadStats, TestError> {
        let mut counts = LoadStats::default();
        for client in &mut self.clients {
            client.send(&mut self.request)?;
        }
        let mut open = self.clients.len();
        let mut events: Vec<Event> = Vec::with_capacity(MAX_EPOLL_EVENTS);
        let silence = rustix::fs::Timespec { tv_sec: RESPONSE_TIMEOUT_SECS, tv_nsec: 0 };
        while open > 0 {
            events.clear();
            let ready = epoll::wait(&self.epoll, rustix::buffer::spare_capacity(&mut events), Some(&silence));
            ensure(ready.context("epoll")? > 0, || format!("timed out waiting for {open} responses"))?;
            for event in &events {
                let client = &mut self.clients[event.data.u64() as usize];
                if !client.receive(&self.response)? {
                    continue;
                }
                let time = now();
                counts.record_request(0, time - client.sent_at);
                if until.is_reached(time, 0) {
                    open -= 1;
                } else {
                    client.send(&mut self.request)?;
                }
            }
        }
        Ok(counts)
    }
}

impl Client {
    fn send(&mut self, request: &mut [u8]) -> Result<(), TestError> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        set_correlation_id(request, self.correlation_id);
        self.sent_at = now();
        self.response.clear();
        // One small request in flight always fits into the socket's buffer.
        self.stream.write_all(request).context("sending")
    }

    /// Reads from the socket and returns whether the response is complete. Fails if a complete response is not the
    /// expected one.
    fn receive(&mut self, expected: &[u8]) -> Result<bool, TestError> {
        let mut bytes = [0; MAX_RESPONSE_BYTES];
        match self.stream.read(&mut bytes) {
            Ok(0) => return fail("the broker closed a connection"),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            read => self.response.extend_from_slice(&bytes[..read.context("receiving")?]),
        }
        if self.response.len() < 8 + expected.len() {
            return Ok(false);
        }
        ensure(read_i32_at(&self.response, 4) == Some(self.correlation_id), || {
            "a response has the wrong correlation ID".to_owned()
        })?;
        ensure(&self.response[8..] == expected, || "a response differs from the first one".to_owned())?;
        Ok(true)
    }
}

/// Checks the response to a Metadata v4 request with an empty topic list. The response must list one broker and no
/// topics.
fn check_metadata(reply: &[u8]) -> Result<(), TestError> {
    let mut reply = Reader::new(reply);
    reply.i32()?;
    reply.i32()?;
    let brokers = reply.array_length()?;
    ensure(brokers == 1, || format!("expected one broker in the Metadata response, got {brokers}"))?;
    reply.i32()?; // node
    reply.string()?; // host
    reply.i32()?; // port
    reply.string()?; // rack
    reply.string()?; // cluster id
    reply.i32()?; // controller
    let topics = reply.array_length()?;
    ensure(topics == 0, || format!("expected no topics in the Metadata response, got {topics}"))
}
