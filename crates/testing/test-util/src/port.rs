//! A port of the loopback interface for one test.

use socket2::{Domain, Socket, Type};
use std::net::{Ipv4Addr, SocketAddr};

/// A port that the system gives to nobody else while this lives.
///
/// It is bound and not listened on, so connections to it are refused, until the test has something listen there. The
/// usual way, to bind a port, release it and name it to a server, loses it now and then to another process.
#[derive(Debug)]
pub struct ReservedPort {
    address: SocketAddr,
    _socket: Socket,
}

impl ReservedPort {
    /// Reserves a port.
    ///
    /// # Panics
    /// When there is none.
    #[must_use]
    #[expect(clippy::new_without_default, reason = "no port is the default one")]
    pub fn new() -> ReservedPort {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).expect("a free port");
        // Linux lets several sockets have a port when all say so and none of them listens; servers say so. Said before
        // the search for a port, it could find one that another test has reserved.
        socket.set_reuse_address(true).expect("every system knows it");
        let address = socket.local_addr().ok().and_then(|address| address.as_socket()).expect("bound");
        ReservedPort { address, _socket: socket }
    }

    /// `127.0.0.1` and the port.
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
    fn connections_are_refused_until_somebody_listens_and_again_after() {
        let port = ReservedPort::new();
        let refused = || TcpStream::connect(port.address()).expect_err("nobody listens").kind();
        assert_eq!(refused(), ErrorKind::ConnectionRefused);
        for _ in 0..2 {
            let listener = TcpListener::bind(port.address()).expect("it is free for who knows it");
            TcpStream::connect(port.address()).expect("connects");
            drop(listener);
            assert_eq!(refused(), ErrorKind::ConnectionRefused);
            let stranger = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
            assert!(stranger.bind(&port.address().into()).is_err(), "a search for a port passes it over");
        }
    }
}
