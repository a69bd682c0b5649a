//! The listening socket of a service.

use crate::connections::{Connection, ListenerLimits, OpenConnections, address_group};
use crate::stream::ConnectionStream;
use auth::Secret;
use network::TlsServer;
use socket2::{SockRef, TcpKeepalive};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::os::fd::{AsFd, BorrowedFd};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};
use tokio::task::spawn_local;

/// The pause after a failed accept(2), for example while the process has no free file descriptor.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// How long a connection is idle before TCP keepalive probes start. The probes detect clients that disappeared without
/// closing, so that their sessions and streams can be ended.
const TCP_KEEPALIVE_IDLE_TIME: Duration = Duration::from_secs(60);

/// The maximum number of unsent bytes in a socket's send buffer. Without this limit, a blocked write resumes only after
/// the client has read more than a megabyte, so a client that reads slowly would exceed the write timeout.
const MAX_UNSENT_BYTES: u32 = 128 << 10;

/// The security settings and limits of a listener.
#[derive(Clone, Debug, Default)]
pub struct ListenerOptions {
    /// The certificate for an `https://` address.
    pub tls: Option<Arc<TlsServer>>,
    /// Whether clients can authenticate.
    pub has_authentication: bool,
    /// Whether the protocol protects passwords without TLS, as SCRAM does.
    pub protocol_protects_passwords: bool,
    /// Whether the operator allows other machines to connect without authentication.
    pub allow_unauthenticated_remote: bool,
    /// The limits on connections and memory.
    pub limits: ListenerLimits,
}

/// The reason why a listener could not be opened.
#[derive(Debug, thiserror::Error)]
pub enum ListenError {
    /// The address has a scheme other than `http` or `https`.
    #[error("`{0}` is neither HOST:PORT nor https://HOST:PORT")]
    UnsupportedScheme(String),
    /// The address is `https://`, and no certificate is configured.
    #[error("{0} requires a private key and a certificate, but none is configured")]
    NoCertificate(String),
    /// The address could not be resolved.
    #[error("`{0}` is not HOST:PORT: {1}")]
    Address(String, io::Error),
    /// Other machines could connect without authentication.
    #[error(
        "{0} can be reached from other machines without authentication: use 127.0.0.1:PORT, or add a SASL listener \
         to the brokers so that this service can authenticate the brokers' users"
    )]
    Unauthenticated(String),
    /// The socket could not be bound.
    #[error("cannot listen on {0}: {1}")]
    Bind(String, io::Error),
}

/// A bound listener.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    address: SocketAddr,
    pub(crate) tls: Option<Arc<TlsServer>>,
    pub(crate) limits: ListenerLimits,
    pub(crate) allows_any_host: bool,
    pub(crate) forwarding_secret: Option<Secret>,
}

/// An address that a listener's options allow it to bind.
struct BindTarget {
    resolved: Vec<SocketAddr>,
    tls: Option<Arc<TlsServer>>,
    /// Whether only this machine can connect.
    is_local: bool,
}

impl BindTarget {
    /// Resolves `address`. Fails if it needs a certificate or authentication that `options` lacks.
    fn resolve(address: &str, options: &ListenerOptions) -> Result<BindTarget, ListenError> {
        let (scheme, authority) = address.split_once("://").unwrap_or(("http", address));
        let tls = match (scheme, &options.tls) {
            ("http", _) => None,
            ("https", Some(tls)) => Some(Arc::clone(tls)),
            ("https", None) => return Err(ListenError::NoCertificate(address.to_owned())),
            _ => return Err(ListenError::UnsupportedScheme(address.to_owned())),
        };

        let resolved = resolve_address(authority.trim_end_matches('/'))
            .map_err(|error| ListenError::Address(address.to_owned(), error))?;
        let is_local = resolved.iter().all(|address| address.ip().is_loopback());
        if !is_local && !options.has_authentication && !options.allow_unauthenticated_remote {
            return Err(ListenError::Unauthenticated(address.to_owned()));
        }

        Ok(BindTarget {
            resolved,
            tls,
            is_local,
        })
    }
}

impl Listener {
    /// Checks what [`Listener::open`] checks before it binds the port.
    ///
    /// # Errors
    /// See [`ListenError`].
    pub fn check(address: &str, options: &ListenerOptions) -> Result<(), ListenError> {
        BindTarget::resolve(address, options).map(drop)
    }

    /// Binds to `HOST:PORT`, or with TLS to `https://HOST:PORT`. An empty host means all interfaces.
    ///
    /// # Errors
    /// See [`ListenError`].
    pub fn open(address: &str, options: &ListenerOptions) -> Result<Listener, ListenError> {
        let BindTarget {
            resolved,
            tls,
            is_local,
        } = BindTarget::resolve(address, options)?;

        let listener = TcpListener::bind(resolved.as_slice())
            .and_then(|socket| Listener::from_socket(socket, tls, options.limits.clone()))
            .map_err(|error| ListenError::Bind(address.to_owned(), error))?;

        let protects_passwords = listener.is_secure() || options.protocol_protects_passwords;
        if !is_local && options.has_authentication && !protects_passwords {
            tracing::warn!(
                address,
                "passwords are sent in cleartext; use https:// unless a proxy terminates TLS"
            );
        }

        Ok(listener)
    }

    /// Uses a socket that is already bound, such as one that a parent process has opened.
    ///
    /// # Errors
    /// Fails if `socket` is not a bound TCP socket.
    pub fn from_socket(
        socket: TcpListener,
        tls: Option<Arc<TlsServer>>,
        limits: ListenerLimits,
    ) -> io::Result<Listener> {
        socket.set_nonblocking(true)?;
        let address = socket.local_addr()?;
        Ok(Listener {
            socket,
            address,
            tls,
            limits,
            allows_any_host: !address.ip().is_loopback(),
            forwarding_secret: None,
        })
    }

    /// Makes the listener accept any `Host` header, even if it is bound to loopback. Use this for a read-only endpoint
    /// that receives requests forwarded by a sidecar proxy.
    #[must_use]
    pub fn allowing_any_host(self) -> Listener {
        Listener {
            allows_any_host: true,
            ..self
        }
    }

    /// Lets a client that knows `secret` send requests for other addresses, with [`crate::FORWARDED_FOR_HEADER`].
    #[must_use]
    pub fn with_forwarding_secret(self, secret: Option<Secret>) -> Listener {
        Listener {
            forwarding_secret: secret,
            ..self
        }
    }

    /// Returns the bound address. If port 0 was requested, this has the port that the operating system chose.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns whether other machines can connect.
    #[must_use]
    pub fn is_remotely_reachable(&self) -> bool {
        !self.address.ip().is_loopback()
    }

    /// Returns whether connections start with a TLS handshake.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        self.tls.is_some()
    }

    /// Accepts connections and runs `serve` in a new task for each one. A task is aborted if its connection times out.
    /// Returns only if the listening socket fails. Must run inside a `LocalSet`.
    pub async fn accept_loop<F>(self, serve: impl Fn(ConnectionStream) -> F) -> io::Error
    where
        F: Future<Output = io::Result<()>> + 'static,
    {
        let socket = match tokio::net::TcpListener::from_std(self.socket) {
            Ok(socket) => socket,
            Err(error) => return error,
        };

        let connections = OpenConnections::new(self.limits);
        spawn_local(Rc::clone(&connections).enforce_deadlines());

        loop {
            let (socket, client) = match socket.accept().await {
                Ok((socket, client)) => (socket, client.ip().to_canonical()),
                Err(error) => {
                    tracing::warn!(%error, listener = %self.address, "failed to accept a connection");
                    // The process may be out of file descriptors, and closing an idle connection frees one.
                    connections.evict_idle(None);
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };

            if configure_socket(&socket).is_err() {
                continue;
            }
            let has_slot = connections.try_free_slot(address_group(client));
            if !has_slot {
                continue;
            }

            let connection = Connection::new(client, Rc::downgrade(&connections));
            let served = serve(ConnectionStream::new(socket, connection.clone()));
            let task = spawn_local(async move {
                if let Err(error) = served.await {
                    tracing::debug!(%error, %client, "connection closed");
                }
            });
            connections.add(task.abort_handle(), connection);

            // Yield so that the new connection can read its request. Until it does, it counts as idle and could be
            // closed to make room for the next connection.
            tokio::task::yield_now().await;
        }
    }
}

fn configure_socket(socket: &tokio::net::TcpStream) -> io::Result<()> {
    // Without TCP_NODELAY, each chunk of a response would wait for the acknowledgment of the previous one.
    socket.set_nodelay(true)?;
    platform::limit_unsent_bytes(socket.as_fd(), MAX_UNSENT_BYTES)?;
    SockRef::from(socket).set_tcp_keepalive(
        &TcpKeepalive::new()
            .with_time(TCP_KEEPALIVE_IDLE_TIME)
            .with_interval(TCP_KEEPALIVE_IDLE_TIME / 6),
    )
}

impl AsFd for Listener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Formats the listener's URL.
impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}://{}",
            if self.is_secure() { "https" } else { "http" },
            self.address
        )
    }
}

/// Resolves `HOST:PORT`. An empty host means all interfaces, and is special-cased because some C libraries return no
/// address for it.
pub(crate) fn resolve_address(address: &str) -> io::Result<Vec<SocketAddr>> {
    match address.strip_prefix(':') {
        Some(port) => {
            let port = port
                .parse()
                .map_err(|_| io::Error::other("the port must be a number from 0 to 65535"))?;
            Ok(vec![
                (Ipv6Addr::UNSPECIFIED, port).into(),
                (Ipv4Addr::UNSPECIFIED, port).into(),
            ])
        }
        None => Ok(address.to_socket_addrs()?.collect()),
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_UNSENT_BYTES, SockRef, configure_socket};
    use tokio::net::{TcpListener, TcpStream};

    #[tokio::test]
    async fn socket_limits_its_unsent_bytes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        configure_socket(&socket).unwrap();
        assert_eq!(
            SockRef::from(&socket).tcp_notsent_lowat().unwrap(),
            MAX_UNSENT_BYTES
        );
    }
}
