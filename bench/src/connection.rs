//! A client connection: sends encoded requests and reads complete responses into one reusable buffer.

use crate::tls;
use crate::wire::{CORRELATION_AT, int32};
use conformance::fault::{ErrorContext, Fault, ensure, fail};
use conformance::process::CLIENT_DEADLINE;
use rustix::net::{AddressFamily, SocketType};
use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};

/// The maximum response size. No request sent here has a larger response.
const REPLY_BYTES_MAX: usize = 64 << 20;
/// A congestion control algorithm without pacing that every Linux kernel has.
pub const UNPACED: &str = "reno";
/// The initial read buffer size, sufficient for small responses.
const BUFFER: usize = 64 << 10;

/// One connection. Requests get correlation IDs in the order they are sent, and responses must arrive in that order.
pub struct Connection {
    stream: Stream,
    buffer: Vec<u8>,
    from: usize,
    to: usize,
    next_sent: i32,
    next_due: i32,
}

/// The underlying byte stream.
enum Stream {
    Plain(TcpStream),
    Tls(tls::Client),
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        match self {
            Stream::Plain(stream) => stream.read(buffer),
            Stream::Tls(stream) => stream.read(buffer),
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        match self {
            Stream::Plain(stream) => stream.write(bytes),
            Stream::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> std::io::Result<()> {
        match self {
            Stream::Plain(stream) => stream.flush(),
            Stream::Tls(stream) => stream.flush(),
        }
    }
}

impl Connection {
    /// Connects with read and write timeouts, using TLS if the address has the TLS scheme.
    pub fn open(address: &str) -> Result<Connection, Fault> {
        let (address, has_tls) = address.strip_prefix(tls::SCHEME).map_or((address, false), |address| (address, true));
        let stream = connect(address).during(format!("connecting to {address}"))?;
        stream.set_nodelay(true).during("TCP_NODELAY")?;
        let stream = if has_tls { Stream::Tls(tls::begin(stream)?) } else { Stream::Plain(stream) };
        Ok(Connection { stream, buffer: vec![0; BUFFER], from: 0, to: 0, next_sent: 0, next_due: 0 })
    }

    /// Returns a send-only handle to the socket, for another thread. This half must not send afterward.
    pub fn sender(&self) -> Result<Sender, Fault> {
        match &self.stream {
            Stream::Plain(stream) => {
                Ok(Sender { stream: stream.try_clone().during("cloning a socket")?, next_sent: self.next_sent })
            }
            Stream::Tls(_) => fail("one thread speaks over TLS, not two"),
        }
    }

    /// Assigns the next correlation ID to a request and sends it.
    pub fn send(&mut self, request: &mut [u8]) -> Result<(), Fault> {
        number(request, self.next_sent);
        self.next_sent = self.next_sent.wrapping_add(1);
        self.stream.write_all(request).and_then(|()| self.stream.flush()).during("sending")
    }

    /// Reads the next response, starting at its correlation ID, which must be the expected one.
    pub fn reply(&mut self) -> Result<&[u8], Fault> {
        let size = loop {
            let held = self.to - self.from;
            if held >= 4 {
                let size = int32(&self.buffer, self.from).unwrap_or(-1);
                let size = usize::try_from(size).unwrap_or(usize::MAX);
                ensure((4..=REPLY_BYTES_MAX).contains(&size), || format!("a reply of {size} bytes"))?;
                if held >= 4 + size {
                    break size;
                }
                self.make_room(4 + size);
            } else {
                self.make_room(4);
            }
            let read = self.stream.read(&mut self.buffer[self.to..]).during("reading a reply")?;
            ensure(read > 0, || "the broker closed the connection".to_owned())?;
            self.to += read;
        };
        let start = self.from + 4;
        self.from = start + size;
        let reply = &self.buffer[start..start + size];
        let due = self.next_due;
        ensure(int32(reply, 0) == Some(due), || format!("a reply out of order: {:?}, due {due}", int32(reply, 0)))?;
        self.next_due = due.wrapping_add(1);
        Ok(reply)
    }

    /// Reads and discards one byte of the next response. No response can be read on this connection afterward.
    pub fn begin_reply(&mut self) -> Result<(), Fault> {
        self.stream.read_exact(&mut [0]).during("reading a reply")
    }

    /// Frees the buffer, for use with thousands of idle connections.
    pub fn into_waiting(mut self) -> Connection {
        self.buffer = Vec::new();
        self
    }

    /// Sends a request and returns its response.
    pub fn ask(&mut self, request: &mut [u8]) -> Result<&[u8], Fault> {
        self.send(request)?;
        self.reply()
    }

    /// Ensures that the buffer has room for `wanted` bytes starting at `from`.
    fn make_room(&mut self, wanted: usize) {
        if self.from == self.to {
            (self.from, self.to) = (0, 0);
        }
        if self.buffer.len() - self.from < wanted || self.to == self.buffer.len() {
            self.buffer.copy_within(self.from..self.to, 0);
            (self.from, self.to) = (0, self.to - self.from);
        }
        if self.buffer.len() < wanted {
            self.buffer.resize(wanted, 0);
        }
    }
}

/// Connects without the pacing that the system's default congestion control may apply. BBR's timer costs several times
/// as much as the send itself. The load generator would pay that cost, and the broker would wait for it.
pub fn connect(address: &str) -> std::io::Result<TcpStream> {
    let mut addresses = address.to_socket_addrs()?.filter(std::net::SocketAddr::is_ipv4);
    let address = addresses.next().ok_or(std::io::ErrorKind::AddrNotAvailable)?;
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None)?;
    rustix::net::sockopt::set_tcp_congestion(&socket, UNPACED)?;
    rustix::net::connect(&socket, &address)?;
    let stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(CLIENT_DEADLINE))?;
    stream.set_write_timeout(Some(CLIENT_DEADLINE))?;
    Ok(stream)
}

/// The sending half of a connection whose responses another thread reads.
pub struct Sender {
    stream: TcpStream,
    next_sent: i32,
}

impl Sender {
    /// Assigns the next correlation ID to a request and sends it.
    pub fn send(&mut self, request: &mut [u8]) -> Result<(), Fault> {
        number(request, self.next_sent);
        self.next_sent = self.next_sent.wrapping_add(1);
        self.stream.write_all(request).during("sending")
    }
}

/// Writes the correlation id into an encoded request.
pub fn number(request: &mut [u8], correlation_id: i32) {
    request[CORRELATION_AT..CORRELATION_AT + 4].copy_from_slice(&correlation_id.to_be_bytes());
}
