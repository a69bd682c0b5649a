//! Sockets, without `sendfile`, kernel TLS or Linux's TCP options.

use super::unsupported::needs_linux;
use crate::descriptors;
use crate::tls_key::{TlsDirection, TlsKey};
use rustix::io::FdFlags;
use rustix::net::{RecvFlags, SendFlags};
use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::net::{self as unix, UnixStream};
use std::time::Duration;

/// No flag, so the kernel may send a small TCP segment early.
pub const SEND_MORE: SendFlags = SendFlags::empty();
/// No flag. Rust's runtime ignores `SIGPIPE` in the whole process.
pub const SEND_NO_SIGNAL: SendFlags = SendFlags::empty();

/// The maximum number of bytes that [`send_file`] copies in one call.
const COPY_BUFFER_BYTES: usize = 64 << 10;
/// How long [`reserve_address`] waits for a local listener to accept a connection.
const LISTENER_PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Copies the start of the range to the socket through a buffer.
///
/// # Errors
/// Returns the error of the file or of the socket, which is `WouldBlock` if a non-blocking socket is full.
pub fn send_file(
    socket: BorrowedFd<'_>,
    file: BorrowedFd<'_>,
    position: u64,
    len: usize,
) -> io::Result<usize> {
    let mut buffer = vec![0; len.min(COPY_BUFFER_BYTES)];
    let read = rustix::io::pread(file, &mut buffer[..], position)?;
    if read == 0 {
        return Ok(0);
    }

    Ok(rustix::net::send(socket, &buffer[..read], SEND_NO_SIGNAL)?)
}

/// Returns 0, so that a byte counts as acknowledged once it is written to the socket.
#[must_use]
pub fn unacknowledged_bytes(_socket: BorrowedFd<'_>) -> u64 {
    0
}

/// Does nothing. The size of the send buffer still limits the unsent bytes.
///
/// # Errors
/// Never fails.
pub fn limit_unsent_bytes(_socket: BorrowedFd<'_>, _bytes: u32) -> io::Result<()> {
    Ok(())
}

/// Reports that the congestion control algorithm is unknown.
///
/// # Errors
/// Always fails with `Unsupported`.
pub fn congestion_control(_socket: BorrowedFd<'_>) -> io::Result<Vec<u8>> {
    Err(needs_linux("a choice of TCP congestion control"))
}

/// Rejects a change of the congestion control algorithm.
///
/// # Errors
/// Always fails with `Unsupported`.
pub fn set_congestion_control(_socket: BorrowedFd<'_>, _name: &[u8]) -> io::Result<()> {
    Err(needs_linux("a choice of TCP congestion control"))
}

/// Checks that an address is free, but does not hold it, because macOS would not let another process bind it then.
///
/// # Errors
/// Fails with `AddrInUse` if a process listens on the address.
pub fn reserve_address(address: SocketAddr) -> io::Result<(SocketAddr, Option<OwnedFd>)> {
    // On macOS, the bind succeeds even if a process listens on the same port of all interfaces.
    let has_listener =
        address.port() != 0 && TcpStream::connect_timeout(&address, LISTENER_PROBE_TIMEOUT).is_ok();
    if has_listener {
        return Err(io::ErrorKind::AddrInUse.into());
    }

    let bound = TcpListener::bind(address)?.local_addr()?;
    Ok((bound, None))
}

/// Receives descriptors, and then marks them close-on-exec. No other thread may start a process during the call.
///
/// # Errors
/// Returns the error of recvmsg(2) or fcntl(2).
pub fn receive_descriptors(socket: &UnixStream) -> io::Result<Vec<OwnedFd>> {
    let received = descriptors::receive(socket, RecvFlags::empty())?;

    for descriptor in &received {
        rustix::io::fcntl_setfd(descriptor, FdFlags::CLOEXEC)?;
    }
    Ok(received)
}

/// Rejects an address in the abstract namespace.
///
/// # Errors
/// Always fails with `Unsupported`.
pub fn abstract_socket_address(_name: &[u8]) -> io::Result<unix::SocketAddr> {
    Err(needs_linux("an abstract Unix socket"))
}

/// Rejects kernel TLS.
///
/// # Errors
/// Always fails with `Unsupported`.
pub fn enable_kernel_tls(_socket: BorrowedFd<'_>) -> io::Result<()> {
    Err(needs_linux("kernel TLS"))
}

/// Rejects kernel TLS.
///
/// # Errors
/// Always fails with `Unsupported`.
pub fn set_kernel_tls_key(
    _socket: BorrowedFd<'_>,
    _direction: TlsDirection,
    _key: &TlsKey<'_>,
) -> io::Result<()> {
    Err(needs_linux("kernel TLS"))
}

/// Does nothing, because no socket uses kernel TLS.
pub fn send_kernel_tls_close_notify(_socket: BorrowedFd<'_>) {}
