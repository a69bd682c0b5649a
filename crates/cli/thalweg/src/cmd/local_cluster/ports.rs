//! Loopback ports that stay reserved while their node is down.

use cli_common::output::Failure;
use socket2::{Domain, Socket, Type};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

/// A port on 127.0.0.1 that is bound with `SO_REUSEADDR`, but not listening. A node can listen on it, but the kernel
/// never picks it for a process that asks for a free port, or for an outgoing connection.
pub(crate) struct ReservedPort {
    address: SocketAddr,
    _socket: Socket,
}

impl ReservedPort {
    /// Reserves `port`, or a free port if it is 0. Fails if another process listens on it.
    pub(crate) fn new(port: u16) -> io::Result<ReservedPort> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into())?;
        let address = socket
            .local_addr()?
            .as_socket()
            .ok_or(io::ErrorKind::AddrNotAvailable)?;
        Ok(ReservedPort {
            address,
            _socket: socket,
        })
    }

    /// Reserves a free port.
    pub(crate) fn any() -> Result<ReservedPort, Failure> {
        ReservedPort::new(0)
            .map_err(|error| Failure::msg(format!("failed to find a free port: {error}")))
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }
}
