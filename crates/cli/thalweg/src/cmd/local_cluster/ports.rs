//! Loopback ports that stay reserved while their node is down.

use cli_common::output::Failure;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::OwnedFd;

/// A port on 127.0.0.1 that a node can listen on. On Linux, the kernel never picks it as a free port.
pub(crate) struct ReservedPort {
    address: SocketAddr,
    _socket: Option<OwnedFd>,
}

impl ReservedPort {
    /// Reserves `port`, or a free port if it is 0. Fails if another process listens on it.
    pub(crate) fn new(port: u16) -> io::Result<ReservedPort> {
        let (address, socket) = platform::reserve_address((Ipv4Addr::LOCALHOST, port).into())?;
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
