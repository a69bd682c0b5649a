//! Reserves a loopback port for one test.

use socket2::{Domain, Socket, Type};
use std::net::{Ipv4Addr, SocketAddr};

/// A reserved port. The OS does not assign it to anyone else until this value is dropped.
///
/// The port is bound but not listening, so connections are refused until the test starts a listener on it. The usual
/// approach of binding a port, releasing it and passing it to a server occasionally loses the port to another process.
#[derive(Debug)]
pub struct ReservedPort {
    address: SocketAddr,
    _socket: Socket,
}

impl ReservedPort {
    /// Reserves a port.
    ///
    /// # Panics
    ///
    /// Panics if no port is available.
    #[must_use]
    #[expect(
        clippy::new_without_default,
        reason = "reserving a port is not a sensible default value"
    )]
    pub fn new() -> ReservedPort {
        let socket =
            Socket::new(Domain::IPV4, Type::STREAM, None).expect("the socket should be created");
        socket
            .bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into())
            .expect("a port should be available");
        // Set `SO_REUSEADDR` so that the test's server can bind this port too. Linux allows that if every socket sets
        // the option, as servers do, and none is listening. Set it only after `bind`, which could otherwise select a
        // port that another test has reserved.
        socket
            .set_reuse_address(true)
            .expect("SO_REUSEADDR should be supported");
        let address = socket
            .local_addr()
            .ok()
            .and_then(|address| address.as_socket())
            .expect("bound");
        ReservedPort {
            address,
            _socket: socket,
        }
    }

    /// Returns the reserved address on `127.0.0.1`.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }
}

#[cfg(test)]
mod tests {
    use super::{Domain, ReservedPort, Socket, Type};
    use std::io::ErrorKind;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn reserved_port_refuses_connections_until_a_listener_is_bound() {
        let port = ReservedPort::new();
        let refused = || {
            TcpStream::connect(port.address())
                .expect_err("nothing should be listening")
                .kind()
        };
        assert_eq!(refused(), ErrorKind::ConnectionRefused);
        for _ in 0..2 {
            let listener = TcpListener::bind(port.address())
                .expect("a listener should be able to bind the reserved port");
            TcpStream::connect(port.address()).expect("connects");
            drop(listener);
            assert_eq!(refused(), ErrorKind::ConnectionRefused);
            let other_socket = Socket::new(Domain::IPV4, Type::STREAM, None)
                .expect("the socket should be created");
            assert!(
                other_socket.bind(&port.address().into()).is_err(),
                "a socket without SO_REUSEADDR should not bind the reserved port"
            );
        }
    }
}
