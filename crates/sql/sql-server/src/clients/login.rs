//! Runs the Postgres handshake on a socket, by the rules of the port's [`LoginGate`].

use auth::{CredentialStore, ScramCredential, ScramHash};
use http_server::ConnectionStream;
use network::TlsServer;
use pgwire::{CancelKey, Connection, Handshake, HandshakeStep};
use schema_registry::{AnonymousPolicy, AuthConfig, LoginGate, ServicePort};
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// How the Postgres port admits its clients.
pub struct PostgresLogin {
    gate: LoginGate,
    /// `None` if the gate requires no login.
    accounts: Option<Arc<dyn CredentialStore + Send + Sync>>,
    tls: Option<Arc<TlsServer>>,
}

/// The outcome of a handshake.
pub(super) enum HandshakeOutcome {
    /// The client has authenticated, or does not have to.
    Session(ConnectionStream, Box<Connection>, Option<VerifiedLogin>),
    /// The client connected to cancel the statement of the session with this key.
    Cancel(CancelKey),
    /// The client was rejected, or disconnected.
    Closed,
}

/// A user, and the stored credential against which the user's password was verified.
pub(super) struct VerifiedLogin {
    user: String,
    credential: ScramCredential,
}

impl PostgresLogin {
    /// Verifies passwords against `accounts` if `gate` requires a login. With `tls`, clients can request TLS.
    ///
    /// # Panics
    /// Panics if `gate` requires a login without `accounts`, or TLS without `tls`.
    #[must_use]
    pub fn new(
        gate: LoginGate,
        accounts: Option<Arc<dyn CredentialStore + Send + Sync>>,
        tls: Option<Arc<TlsServer>>,
    ) -> PostgresLogin {
        assert!(
            accounts.is_some() || !gate.requires_login(),
            "a port that requires a login needs accounts"
        );
        assert!(
            tls.is_some() || !gate.requires_tls(),
            "a port that requires TLS needs a certificate"
        );

        PostgresLogin {
            accounts: accounts.filter(|_| gate.requires_login()),
            gate,
            tls,
        }
    }

    /// Admits every client, without TLS. The port must be on a loopback address.
    #[must_use]
    pub fn trusting_local_clients() -> PostgresLogin {
        let auth_config = AuthConfig::without_login(AnonymousPolicy::ServicePermissions);
        let gate = LoginGate::new(ServicePort::Postgres, &auth_config, false);

        PostgresLogin::new(gate, None, None)
    }

    /// Negotiates TLS and authenticates the client. Each iteration reads from the client, sends the handshake's
    /// response, and then takes the step that the handshake asks for.
    pub(super) async fn perform_handshake(
        &self,
        mut stream: ConnectionStream,
        key: CancelKey,
    ) -> io::Result<HandshakeOutcome> {
        let address = stream.connection().address();
        let mut handshake = self.start_handshake(key);

        let mut login = None;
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

            match &progress {
                // Read the credential when the exchange starts, or a client could pause until its password has changed.
                HandshakeStep::Pending(next) if login.is_none() => {
                    login = next.claimed_user().and_then(|user| self.stored_login(user));
                }
                HandshakeStep::Rejected(user) => self.gate.reject_login(address, user).await,
                _ => {}
            }
            stream.write_all(&output).await?;

            handshake = match progress {
                HandshakeStep::Pending(next) => next,
                HandshakeStep::StartTls(next) => {
                    let tls = self.tls.as_ref();
                    let tls = tls.expect("TLS is offered only when it is configured");
                    stream = stream.upgrade_to_tls(tls).await?;
                    next
                }
                // The user was deleted during the exchange.
                HandshakeStep::Ready(_) if self.accounts.is_some() && login.is_none() => {
                    return Ok(HandshakeOutcome::Closed);
                }
                HandshakeStep::Ready(connection) => {
                    return Ok(HandshakeOutcome::Session(stream, connection, login));
                }
                HandshakeStep::Cancel(key) => return Ok(HandshakeOutcome::Cancel(key)),
                HandshakeStep::Rejected(_) | HandshakeStep::TlsRequired => {
                    return Ok(HandshakeOutcome::Closed);
                }
            };
        }
    }

    fn start_handshake(&self, key: CancelKey) -> Handshake<'_> {
        let accounts = self.accounts.as_deref().map(|accounts| accounts as _);
        let handshake = Handshake::new(key, accounts, self.tls.is_some());

        if self.gate.requires_tls() {
            handshake.requiring_tls()
        } else {
            handshake
        }
    }

    /// Returns when the user of `login` has been deleted or has a new password, and never for an anonymous client.
    pub(super) async fn revoked(&self, login: Option<VerifiedLogin>) {
        let Some(VerifiedLogin { user, credential }) = login else {
            return std::future::pending().await;
        };

        let has_changed = || async {
            let stored = self.stored_login(&user);
            stored.is_none_or(|stored| stored.credential != credential)
        };
        self.gate.login_revoked(&user, has_changed).await;
    }

    fn stored_login(&self, user: &str) -> Option<VerifiedLogin> {
        let accounts = self.accounts.as_ref()?;

        Some(VerifiedLogin {
            user: user.to_owned(),
            credential: accounts.scram_credential(ScramHash::Sha256, user)?,
        })
    }
}
