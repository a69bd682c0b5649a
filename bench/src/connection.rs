//! A client connection: sends encoded requests and reads complete responses into one reusable buffer.

use crate::tls;
use crate::wire::{CORRELATION_ID_POSITION, read_i32_at};
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::process::CLIENT_DEADLINE;
use rustix::net::{AddressFamily, SocketType};
use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};

/// The maximum response size. No request sent here has a larger response.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// A TCP congestion control algorithm that does not pace packets and is available in every Linux kernel.
pub const UNPACED_CONGESTION_CONTROL: &str = "reno";
/// The initial read buffer size, sufficient for small responses.
const INITIAL_BUFFER_BYTES: usize = 64 << 10;

/// One connection. Requests get correlation IDs in the order they are sent, and responses must arrive in that order.
pub struct Connection {
    stream: Stream,
    buffer: Vec<u8>,
    buffer_start: usize,
    buffer_end: usize,
    next_request_id: i32,
    next_response_id: i32,
}

/// The underlying byte stream.
enum Stream {
    Plaintext(TcpStream),
    Tls(tls::TlsClientStream),
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        match self {
            Stream::Plaintext(stream) => stream.read(buffer),
            Stream::Tls(stream) => stream.read(buffer),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        match self {
            Stream::Plaintext(stream) => stream.write(bytes),
            Stream::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> std::io::Result<()> {
        match self {
            Stream::Plaintext(stream) => stream.flush(),
            Stream::Tls(stream) => stream.flush(),
        }
    }
}

impl Connection {
    /// Connects with read and write timeouts, using TLS if the address has the TLS scheme.
    pub fn open(address: &str) -> Result<Connection, TestError> {
        let (address, has_tls) =
            address.strip_prefix(tls::TLS_SCHEME).map_or((address, false), |address| (address, true));
        let stream = connect(address).context(format!("connecting to {address}"))?;
        stream.set_nodelay(true).context("TCP_NODELAY")?;
        let stream = if has_tls { Stream::Tls(tls::handshake(stream)?) } else { Stream::Plaintext(stream) };
        Ok(Connection {
            stream,
            buffer: vec![0; INITIAL_BUFFER_BYTES],
            buffer_start: 0,
            buffer_end: 0,
            next_request_id: 0,
            next_response_id: 0,
        })
    }

    /// Returns a send-only handle to the socket, for use by another thread. After this call, use `self` only to read
    /// responses.
    pub fn send_half(&self) -> Result<Sender, TestError> {
        match &self.stream {
            Stream::Plaintext(stream) => Ok(Sender {
                stream: stream.try_clone().context("cloning a socket")?,
                next_request_id: self.next_request_id,
            }),
            Stream::Tls(_) => fail("a TLS connection cannot be split between two threads"),
        }
    }

    /// Assigns the next correlation ID to a request and sends it.
    pub fn send(&mut self, request: &mut [u8]) -> Result<(), TestError> {
        set_correlation_id(request, self.next_request_id);
        self.next_request_id = self.next_request_id.wrapping_add(1);
        self.stream.write_all(request).and_then(|()| self.stream.flush()).context("sending")
    }

    /// Reads the next response, starting at its correlation ID, which must be the expected one.
    pub fn read_response(&mut self) -> Result<&[u8], TestError> {
        let size = loop {
            let buffered = self.buffer_end - self.buffer_start;
            if buffered >= 4 {
                let size = read_i32_at(&self.buffer, self.buffer_start).unwrap_or(-1);
                let size = usize::try_from(size).unwrap_or(usize::MAX);
                ensure((4..=MAX_RESPONSE_BYTES).contains(&size), || format!("invalid response size: {size} bytes"))?;
                if buffered >= 4 + size {
                    break size;
                }
                self.reserve(4 + size);
            } else {
                self.reserve(4);
            }
            let read = self.stream.read(&mut self.buffer[self.buffer_end..]).context("reading a response")?;
            ensure(read > 0, || "the broker closed the connection".to_owned())?;
            self.buffer_end += read;
        };
        let start = self.buffer_start + 4;
        self.buffer_start = start + size;
        let reply = &self.buffer[start..start + size];
        let due = self.next_response_id;
        ensure(read_i32_at(reply, 0) == Some(due), || {
            format!("response out of order: correlation ID {:?}, expected {due}", read_i32_at(reply, 0))
        })?;
        self.next_response_id = due.wrapping_add(1);
        Ok(reply)
    }

    /// Reads and discards one byte of the next response. No response can be read on this connection afterward.
    pub fn read_first_byte(&mut self) -> Result<(), TestError> {
        self.stream.read_exact(&mut [0]).context("reading a response")
    }

    /// Frees the read buffer, to save memory when thousands of idle connections are kept open.
    pub fn into_idle(mut self) -> Connection {
        self.buffer = Vec::new();
        self
    }

    /// Sends a request and returns its response.
    pub fn round_trip(&mut self, request: &mut [u8]) -> Result<&[u8], TestError> {
        self.send(request)?;
        self.read_response()
    }

    /// Ensures that the read buffer has room for `needed` bytes, counted from the first unread byte.
    fn reserve(&mut self, needed: usize) {
        if self.buffer_start == self.buffer_end {
            (self.buffer_start, self.buffer_end) = (0, 0);
        }
        if self.buffer.len() - self.buffer_start < needed || self.buffer_end == self.buffer.len() {
            self.buffer.copy_within(self.buffer_start..self.buffer_end, 0);
            (self.buffer_start, self.buffer_end) = (0, self.buffer_end - self.buffer_start);
        }
        if self.buffer.len() < needed {
            self.buffer.resize(needed, 0);
        }
    }
}

/// Opens a TCP connection that uses a congestion control algorithm without pacing.
/// The system default may be BBR, whose pacing timer costs several times as much CPU as the send itself. That would
/// slow down the load generator and leave the broker waiting for requests.
pub fn connect(address: &str) -> std::io::Result<TcpStream> {
    let mut addresses = address.to_socket_addrs()?.filter(std::net::SocketAddr::is_ipv4);
    let address = addresses.next().ok_or(std::io::ErrorKind::AddrNotAvailable)?;
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
    rustix::net::sockopt::set_tcp_congestion(&socket, UNPACED_CONGESTION_CONTROL)?;
    rustix::net::connect(&socket, &address)?;
    let stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(CLIENT_DEADLINE))?;
    stream.set_write_timeout(Some(CLIENT_DEADLINE))?;
    Ok(stream)
}

/// The sending half of a connection whose responses another thread reads.
pub struct Sender {
    stream: TcpStream,
    next_request_id: i32,
}

impl Sender {
    /// Assigns the next correlation ID to a request and sends it.
    pub fn send(&mut self, request: &mut [u8]) -> Result<(), TestError> {
        set_correlation_id(request, self.next_request_id);
        self.next_request_id = self.next_request_id.wrapping_add(1);
        self.stream.write_all(request).context("sending")
    }
}

/// Writes the correlation id into an encoded request.
pub fn set_correlation_id(request: &mut [u8], correlation_id: i32) {
    request[CORRELATION_ID_POSITION..CORRELATION_ID_POSITION + 4].copy_from_slice(&correlation_id.to_be_bytes());
}
