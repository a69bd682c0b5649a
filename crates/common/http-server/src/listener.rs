//! The address of a service: who can reach it, and how its connections are protected.

use crate::addresses;
use network::TlsServer;
use std::fmt;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

/// The protection of a service's listener.
#[derive(Clone, Debug, Default)]
pub struct Protection {
    /// For an address with `https://` before it.
    pub tls: Option<Arc<TlsServer>>,
    /// Whether its users can log in.
    pub users_log_in: bool,
    /// Whether its protocol sends no password in clear text.
    pub hides_passwords: bool,
    /// Others may reach it though nobody logs in: the operator has said that he means it.
    pub may_be_insecure: bool,
}

/// An open listener of a service.
#[derive(Debug)]
pub struct Listener {
    socket: TcpListener,
    tls: Option<Arc<TlsServer>>,
    address: SocketAddr,
}

impl Listener {
    /// Opens one at `HOST:PORT`, or with TLS at `https://HOST:PORT`. Others may reach it only where users log in, or
    /// the operator has said so.
    ///
    /// # Errors
    /// As a sentence, with the way out; also when the port is taken.
    pub fn open(address: &str, protection: &Protection) -> Result<Listener, String> {
        let (scheme, place) = address.split_once("://").unwrap_or(("http", address));
        let place = place.trim_end_matches('/');
        let tls = match (scheme, &protection.tls) {
            ("http", _) => None,
            ("https", Some(tls)) => Some(Arc::clone(tls)),
            ("https", None) => return Err(format!("{address} needs a key with its certificate, and there is none")),
            _ => return Err(format!("`{address}` is neither HOST:PORT nor https://HOST:PORT")),
        };
        let found = addresses(place).map_err(|error| format!("`{address}` is not HOST:PORT: {error}"))?;
        let is_ours = found.iter().all(|address| address.ip().is_loopback());
        if !is_ours && !protection.users_log_in && !protection.may_be_insecure {
            return Err(format!(
                "{address} can be reached from other machines, and nobody would have to log in: use 127.0.0.1:PORT, or \
                 give the brokers a listener with SASL, whose users HTTP then has too"
            ));
        }
        if !is_ours && protection.users_log_in && tls.is_none() && !protection.hides_passwords {
            tracing::warn!(address, "passwords travel in clear text, unless TLS ends before this port: see https://");
        }
        let open = || {
            let socket = TcpListener::bind(found.as_slice())?;
            socket.set_nonblocking(true)?;
            let address = socket.local_addr()?;
            io::Result::Ok(Listener { socket, tls, address })
        };
        open().map_err(|error| format!("cannot listen on {address}: {error}"))
    }

    /// Where it listens, with its real port.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Whether other machines can reach it.
    #[must_use]
    pub fn is_for_others(&self) -> bool {
        !self.address.ip().is_loopback()
    }

    /// The socket alone, for another protocol than HTTP.
    #[must_use]
    pub fn into_socket(self) -> TcpListener {
        self.socket
    }

    pub(crate) fn into_parts(self) -> (TcpListener, Option<Arc<TlsServer>>) {
        (self.socket, self.tls)
    }
}

/// Its URL.
impl fmt::Display for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        write!(f, "{scheme}://{}", self.address)
    }
}
