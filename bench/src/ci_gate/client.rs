//! A minimal client for one partition. Requests are encoded by hand, in non-flexible versions, so that the fields of
//! their responses have fixed positions.

use conformance::batch_builder::{HandcraftedBatch, encode_record};
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::process::{CLIENT_DEADLINE, now};
use conformance::wire::{read_frame, request_frame};
use rustix::net::{AddressFamily, SocketType};
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::time::{SystemTime, UNIX_EPOCH};

/// An API key and a request version.
type Api = (i16, i16);

const PRODUCE: Api = (0, 7);
const FETCH: Api = (1, 11);
const CREATE_TOPICS: Api = (19, 4);
/// The topic name, with its length prefix.
const TOPIC: &[u8] = b"\x00\x04gate";
const ZERO: &[u8] = &[0, 0, 0, 0];
const ONE: &[u8] = &[0, 0, 0, 1];
const MINUS_ONE: &[u8] = &[0xff; 4];
const TIMEOUT_MS: &[u8] = &30_000_i32.to_be_bytes();
const FETCH_MAX_BYTES: &[u8] = &65_536_i32.to_be_bytes();

/// A connection to a node. It sends one request at a time.
pub struct Client(TcpStream);

impl Client {
    /// Connects to `HOST:PORT`.
    pub fn connect(address: &str) -> Result<Client, TestError> {
        let Ok(socket_address) = address.parse::<SocketAddr>() else {
            return fail(format!("{address} is not a valid address"));
        };
        let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
        // BBR would pace a large request, and the node would read it in a varying number of system calls.
        rustix::net::sockopt::set_tcp_congestion(&socket, "reno")?;
        rustix::net::connect(&socket, &socket_address)
            .context(format!("connecting to {address}"))?;
        let stream = TcpStream::from(socket);
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(CLIENT_DEADLINE))?;
        stream.set_write_timeout(Some(CLIENT_DEADLINE))?;
        Ok(Client(stream))
    }

    /// Creates the topic, and waits until its partition has accepted one record.
    pub fn create_topic(&mut self) -> Result<(), TestError> {
        // One topic with one partition and one replica, without assignments or configs.
        let body: [&[u8]; 8] = [ONE, TOPIC, ONE, &[0, 1], ZERO, ZERO, TIMEOUT_MS, &[0]];
        let response = self.call(CREATE_TOPICS, &body.concat())?;
        // The error code follows the correlation ID, throttle time, topic count and topic name.
        check_error_code(&response, 12 + TOPIC.len()).context("CreateTopics")?;
        let (probe, deadline) = (encode_batch(1), now() + CLIENT_DEADLINE);
        loop {
            let result = self.produce(1, &probe);
            if result.is_ok() || now() > deadline {
                return result;
            }
        }
    }

    /// Appends a batch.
    pub fn produce(&mut self, acks: i16, batch: &[u8]) -> Result<(), TestError> {
        let (acks, length) = (acks.to_be_bytes(), (batch.len() as i32).to_be_bytes());
        // The first field is a null transactional ID.
        let body: [&[u8]; 9] = [
            &[0xff, 0xff],
            &acks,
            TIMEOUT_MS,
            ONE,
            TOPIC,
            ONE,
            ZERO,
            &length,
            batch,
        ];
        let response = self.call(PRODUCE, &body.concat())?;
        // The error code follows the correlation ID, topic count, topic name, partition count and partition index.
        check_error_code(&response, 16 + TOPIC.len()).context("Produce")
    }

    /// Fetches up to 64 KiB from `offset`, without a fetch session. Fails if the response is smaller than `min_bytes`.
    pub fn fetch(&mut self, offset: i64, min_bytes: usize) -> Result<(), TestError> {
        let (max_wait_ms, offset_bytes) = (500_i32.to_be_bytes(), offset.to_be_bytes());
        // Replica ID, wait time, minimum and maximum bytes, isolation level, session ID and session epoch.
        let header: [&[u8]; 7] = [
            MINUS_ONE,
            &max_wait_ms,
            ONE,
            FETCH_MAX_BYTES,
            &[0],
            ZERO,
            MINUS_ONE,
        ];
        // Partition 0 of one topic: leader epoch, fetch offset, log start offset and maximum bytes.
        let topics: [&[u8]; 8] = [
            ONE,
            TOPIC,
            ONE,
            ZERO,
            MINUS_ONE,
            &offset_bytes,
            &[0xff; 8],
            FETCH_MAX_BYTES,
        ];
        // The request ends with no forgotten topics and an empty rack.
        let response = self.call(
            FETCH,
            &[header.concat(), topics.concat(), vec![0; 6]].concat(),
        )?;
        // The partition's error code follows the correlation ID, throttle time, top-level error code, session ID, topic
        // count, topic name, partition count and partition index.
        check_error_code(&response, 26 + TOPIC.len()).context("Fetch")?;
        ensure(response.len() >= min_bytes, || {
            format!("Fetch at {offset} returned only {} bytes", response.len())
        })
    }

    fn call(&mut self, (key, version): Api, body: &[u8]) -> Result<Vec<u8>, TestError> {
        self.0
            .write_all(&request_frame(key, version, 0, body))
            .context("sending a request")?;
        read_frame(&mut self.0)
    }
}

/// Encodes a batch of `count` records with 100-byte values.
#[expect(
    clippy::disallowed_methods,
    reason = "retention would delete batches with old timestamps"
)]
pub fn encode_batch(count: i64) -> Vec<u8> {
    let time_ms = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_millis() as i64);
    let value: &[u8] = &[b'x'; 100];
    let records: Vec<Vec<u8>> = (0..count)
        .map(|index| encode_record(index, None, Some(value)))
        .collect();
    HandcraftedBatch::new(time_ms, &records).encode()
}

fn check_error_code(response: &[u8], position: usize) -> Result<(), TestError> {
    match response.get(position..position + 2) {
        Some([0, 0]) => Ok(()),
        Some(&[high, low]) => fail(format!("error code {}", i16::from_be_bytes([high, low]))),
        _ => fail(format!("the response has only {} bytes", response.len())),
    }
}
