//! Sockets: `sendfile`, TCP options, port reservations, and Unix sockets.

use crate::descriptors;
use rustix::net::{RecvFlags, SendFlags};
use socket2::{Domain, SockRef, Socket, Type};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{self as unix, UnixStream};

/// Tells the kernel that more bytes follow, so that it does not send a small TCP segment early.
pub const SEND_MORE: SendFlags = SendFlags::MORE;
/// Prevents `SIGPIPE` if the peer has closed the connection.
pub const SEND_NO_SIGNAL: SendFlags = SendFlags::NOSIGNAL;

/// Sends at most `len` bytes from `position` of a file. Returns how many were sent, which is 0 at the end of the file.
///
/// # Errors
/// Returns the error of the file or of the socket, which is `WouldBlock` if a non-blocking socket is full.
#[inline]
pub fn send_file(
    socket: BorrowedFd<'_>,
    file: BorrowedFd<'_>,
    mut position: u64,
    len: usize,
) -> io::Result<usize> {
    Ok(rustix::fs::sendfile(
        socket,
        file,
        Some(&mut position),
        len,
    )?)
}

/// Returns the number of bytes in a TCP socket's send buffer, or 0 if the kernel does not report it.
#[must_use]
#[expect(
    unsafe_code,
    reason = "needed for the SIOCOUTQ ioctl, which rustix lacks"
)]
pub fn unacknowledged_bytes(socket: BorrowedFd<'_>) -> u64 {
    let mut bytes: libc::c_int = 0;
    // SAFETY: this ioctl writes one `int` through the pointer, which refers to `bytes`.
    let result = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    if result != 0 {
        return 0;
    }

    u64::try_from(bytes).unwrap_or(0)
}

/// Limits the bytes that a TCP socket buffers before it has sent them for the first time.
///
/// # Errors
/// Returns the error of setsockopt(2).
pub fn limit_unsent_bytes(socket: BorrowedFd<'_>, bytes: u32) -> io::Result<()> {
    SockRef::from(&socket).set_tcp_notsent_lowat(bytes)
}

/// Returns the name of a TCP socket's congestion control algorithm, padded with zero bytes.
///
/// # Errors
/// Returns the error of getsockopt(2).
pub fn congestion_control(socket: BorrowedFd<'_>) -> io::Result<Vec<u8>> {
    SockRef::from(&socket).tcp_congestion()
}

/// Selects a TCP socket's congestion control algorithm.
///
/// # Errors
/// Fails if the kernel lacks the algorithm, or does not allow this process to use it.
pub fn set_congestion_control(socket: BorrowedFd<'_>, name: &[u8]) -> io::Result<()> {
    SockRef::from(&socket).set_tcp_congestion(name)
}

/// Reserves a TCP address for another process, with a free port if the port is 0. Returns the address, and the socket
/// that holds it.
///
/// The socket is bound with `SO_REUSEADDR`, but is not listening. Another process can listen on the address, but the
/// kernel never picks it for a process that asks for a free port, or for an outgoing connection.
///
/// # Errors
/// Fails with `AddrInUse` if a process listens on the address.
pub fn reserve_address(address: SocketAddr) -> io::Result<(SocketAddr, Option<OwnedFd>)> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;

    let bound = socket
        .local_addr()?
        .as_socket()
        .ok_or(io::ErrorKind::AddrNotAvailable)?;
    Ok((bound, Some(socket.into())))
}

/// Reads one byte, and returns the descriptors that were sent with it. Child processes do not inherit them.
///
/// # Errors
/// Returns the error of recvmsg(2).
pub fn receive_descriptors(socket: &UnixStream) -> io::Result<Vec<OwnedFd>> {
    descriptors::receive(socket, RecvFlags::CMSG_CLOEXEC)
}

/// Returns the address of a Unix socket in the abstract namespace.
///
/// # Errors
/// Fails if the name is too long.
pub fn abstract_socket_address(name: &[u8]) -> io::Result<unix::SocketAddr> {
    unix::SocketAddr::from_abstract_name(name)
}
