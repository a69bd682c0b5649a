//! A connection with in-order requests and responses. Several requests may be in flight; the caller tracks them.

use conformance::error::{ErrorContext, TestError, ensure};
use conformance::wire::connect;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// The maximum response size in bytes. No request here gets a larger one.
const FRAME_BYTES_MAX: usize = 64 << 20;

/// A request: key, version and body.
#[derive(Clone, Debug)]
pub struct Request {
    /// Kafka's API key.
    pub key: i16,
    /// The API version that `body` is encoded in.
    pub version: i16,
    /// The encoded request body.
    pub body: Vec<u8>,
}

/// A connection to a broker.
pub struct Connection {
    stream: TcpStream,
    last_correlation_id: i32,
    read: i32,
}

impl Connection {
    /// Connects with read and write timeouts.
    pub fn open(address: &str) -> Result<Connection, TestError> {
        let stream = connect(address)?;
        stream.set_nodelay(true).context("nodelay")?;
        Ok(Connection {
            stream,
            last_correlation_id: 0,
            read: 0,
        })
    }

    /// Like [`Connection::open`], for a node that may be unresponsive: connecting, reads and writes time out after
    /// `timeout`.
    pub fn open_with_timeout(address: &str, timeout: Duration) -> Result<Connection, TestError> {
        let to: SocketAddr = address
            .parse()
            .map_err(std::io::Error::other)
            .context(address)?;
        let stream = TcpStream::connect_timeout(&to, timeout).context(address)?;
        stream
            .set_read_timeout(Some(timeout))
            .and_then(|()| stream.set_write_timeout(Some(timeout)))?;
        stream.set_nodelay(true).context("nodelay")?;
        Ok(Connection {
            stream,
            last_correlation_id: 0,
            read: 0,
        })
    }

    /// Sends a request without waiting. [`Connection::receive`] returns responses in request order.
    pub fn send(&mut self, request: &Request) -> Result<(), TestError> {
        self.last_correlation_id += 1;
        let bytes = conformance::wire::request_frame(
            request.key,
            request.version,
            self.last_correlation_id,
            &request.body,
        );
        self.stream.write_all(&bytes).context("sending")
    }

    /// Sends a request that has no response: Produce with acks=0.
    pub fn send_one_way(&mut self, request: &Request) -> Result<(), TestError> {
        let bytes =
            conformance::wire::request_frame(request.key, request.version, 0, &request.body);
        self.stream.write_all(&bytes).context("sending")
    }

    /// Reads the next response and returns its body.
    pub fn receive(&mut self) -> Result<Vec<u8>, TestError> {
        let mut head = [0; 8];
        self.stream
            .read_exact(&mut head)
            .context("reading a response")?;
        let size = u32::from_be_bytes([head[0], head[1], head[2], head[3]]) as usize;
        ensure((4..=FRAME_BYTES_MAX).contains(&size), || {
            format!("invalid response size: {size} bytes")
        })?;
        let mut body = vec![0; size - 4];
        self.stream
            .read_exact(&mut body)
            .context("reading a response")?;
        self.read += 1;
        let id = i32::from_be_bytes([head[4], head[5], head[6], head[7]]);
        ensure(id == self.read, || {
            format!("received response {id}, expected {}", self.read)
        })?;
        Ok(body)
    }

    /// Sends a request and waits for its response.
    pub fn call(&mut self, request: &Request) -> Result<Vec<u8>, TestError> {
        self.send(request)?;
        self.receive()
    }
}
