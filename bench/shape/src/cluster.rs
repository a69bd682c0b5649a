//! What the load needs from the system under test, and a connection to one of its nodes.

use crate::clock;
use crate::ledger::SharedLedger;
use crate::request::EncodedRequest;
use std::io::{self, BufReader, Read, Write};
use std::net::TcpStream;
use types::{ProducerEpoch, ProducerId};

const RECEIVE_BUFFER_BYTES: usize = 64 << 10;
const MAX_FRAME_BYTES: usize = 1 << 30;

pub(crate) struct Leader {
    pub(crate) address: String,
    /// The partitions that this node leads, in ascending order.
    pub(crate) partitions: Vec<i32>,
}

pub(crate) trait Cluster: Send + Sync {
    /// Returns the nodes that lead at least one partition.
    fn leaders(&self) -> &[Leader];

    /// Returns the identity of the producer with this number.
    fn register_producer(&self, number: usize) -> io::Result<(ProducerId, ProducerEpoch)>;

    fn connect_producer(&self, leader: &Leader) -> io::Result<Connection>;

    /// Encodes a request with these batches, which have the same size.
    fn encode_request(&self, batches: &[Vec<u8>]) -> io::Result<EncodedRequest>;

    /// Waits for the response to the oldest request. Fails unless all of its batches were written.
    fn read_acknowledgement(&self, connection: &mut Connection) -> io::Result<()>;

    /// Passes each batch of the leader's partitions to `ledger`. Returns only if that fails.
    fn consume(&self, leader: &Leader, ledger: &SharedLedger) -> io::Result<()>;
}

pub(crate) struct Connection {
    stream: BufReader<TcpStream>,
    /// Holds the latest frame. It never shrinks, so that it is not filled with zeros again.
    frame: Vec<u8>,
}

impl Connection {
    pub(crate) fn open(address: &str) -> io::Result<Connection> {
        let stream = TcpStream::connect(address).map_err(|error| {
            io::Error::other(format!("failed to connect to {address}: {error}"))
        })?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(clock::TIMEOUT))?;
        stream.set_write_timeout(Some(clock::TIMEOUT))?;

        Ok(Connection {
            stream: BufReader::with_capacity(RECEIVE_BUFFER_BYTES, stream),
            frame: Vec::new(),
        })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.get_mut().write_all(bytes)
    }

    pub(crate) fn read_bytes<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut bytes = [0; N];
        self.stream.read_exact(&mut bytes)?;

        Ok(bytes)
    }

    /// Reads a 32-bit length, and returns that many bytes.
    pub(crate) fn read_frame(&mut self) -> io::Result<&[u8]> {
        let len = u32::from_be_bytes(self.read_bytes()?) as usize;
        if len > MAX_FRAME_BYTES {
            return Err(io::Error::other(format!("a response has {len} bytes")));
        }

        self.frame.resize(len.max(self.frame.len()), 0);
        self.stream.read_exact(&mut self.frame[..len])?;

        Ok(&self.frame[..len])
    }
}
