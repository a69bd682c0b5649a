//! Runs the Postgres handshake on a socket.

use auth::CredentialStore;
use http_server::ConnectionStream;
use network::TlsServer;
use pgwire::{CancelKey, Connection, Handshake, HandshakeStep};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Delays the response to a wrong password, to slow down guessing.
const FAILED_LOGIN_DELAY: Duration = Duration::from_secs(1);

/// The outcome of a handshake.
pub(super) enum HandshakeOutcome {
    /// The client has authenticated, or does not have to.
    Session(ConnectionStream, Box<Connection>),
    /// The client connected to cancel the statement of the session with this key.
    Cancel(CancelKey),
    /// The client failed to authenticate, or disconnected.
    Closed,
}

/// Negotiates TLS and authenticates the client against `accounts`, if there are any.
pub(super) async fn perform_handshake(
    mut stream: ConnectionStream,
    key: CancelKey,
    accounts: Option<&dyn CredentialStore>,
    tls: Option<Arc<TlsServer>>,
) -> io::Result<HandshakeOutcome> {
    let mut handshake = Handshake::new(key, accounts, tls.is_some());
    let mut bytes = vec![0; 4096];
    loop {
        let length = stream.read(&mut bytes).await?;
        if length == 0 {
            return Ok(HandshakeOutcome::Closed);
        }
        let mut output = Vec::new();
        let progress = handshake
            .receive(&bytes[..length], &mut output)
            .map_err(io::Error::other)?;
        if let HandshakeStep::Rejected(user) = &progress {
            schema_registry::log_failed_login("Postgres", stream.connection().address(), user);
            tokio::time::sleep(FAILED_LOGIN_DELAY).await;
        }
        stream.write_all(&output).await?;
        handshake = match progress {
            HandshakeStep::Pending(next) => next,
            HandshakeStep::StartTls(next) => {
                stream = stream
                    .upgrade_to_tls(
                        tls.as_ref()
                            .expect("TLS is offered only when it is configured"),
                    )
                    .await?;
                next
            }
            HandshakeStep::Ready(connection) => {
                return Ok(HandshakeOutcome::Session(stream, connection));
            }
            HandshakeStep::Cancel(key) => return Ok(HandshakeOutcome::Cancel(key)),
            HandshakeStep::Rejected(_) => return Ok(HandshakeOutcome::Closed),
        };
    }
}
