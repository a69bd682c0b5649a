//! The start of a connection: TLS negotiation, cancel requests and authentication with SCRAM-SHA-256 (RFC 7677).
//!
//! Only a successful [`Handshake`] creates a [`Connection`], so an unauthenticated client cannot run a statement.

use crate::connection::Connection;
use crate::error::ProtocolError;
use crate::messages::{Reader, Writer, take_message, write_error};
use crate::settings::SERVER_VERSION;
use auth::{CredentialStore, SaslServer, SaslStepResult, ScramHash};

/// Special request codes that a client sends instead of a protocol version in its first message.
const SSL_REQUEST_CODE: i32 = 80_877_103;
const GSS_REQUEST_CODE: i32 = 80_877_104;
const CANCEL_REQUEST_CODE: i32 = 80_877_102;

/// The protocol version that the server implements, 3.0. The high 16 bits hold the major version.
const PROTOCOL_VERSION: i32 = 3 << 16;
/// The prefix of a startup parameter that requests an extension of the protocol.
const PROTOCOL_OPTION_PREFIX: &str = "_pq_.";

/// The codes of the server's Authentication messages.
const AUTHENTICATION_OK: i32 = 0;
const AUTHENTICATION_SASL: i32 = 10;
const AUTHENTICATION_SASL_CONTINUE: i32 = 11;
const AUTHENTICATION_SASL_FINAL: i32 = 12;

/// The settings that the server reports to a client after its login.
const REPORTED_SETTINGS: [(&str, &str); 7] = [
    ("server_version", SERVER_VERSION),
    ("server_encoding", "UTF8"),
    ("client_encoding", "UTF8"),
    ("DateStyle", "ISO, MDY"),
    ("TimeZone", "UTC"),
    ("integer_datetimes", "on"),
    ("standard_conforming_strings", "on"),
];

const SCRAM_MECHANISM: &str = "SCRAM-SHA-256";

/// The size limit for messages of an unauthenticated client, in bytes.
const MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// The process ID and secret key with which a client cancels its statement from another connection.
pub type CancelKey = (i32, i32);

/// A connection that has not authenticated yet.
pub struct Handshake<'a> {
    key: CancelKey,
    credential_store: Option<&'a dyn CredentialStore>,
    offers_tls: bool,
    /// Whether the client still has to request TLS before it can start a session.
    needs_tls: bool,
    input: Vec<u8>,
    startup_parameters: Vec<(String, String)>,
    /// The state of the SCRAM login. `None` until the startup message has been received.
    login: Option<Box<Login<'a>>>,
}

struct Login<'a> {
    store: &'a dyn CredentialStore,
    user: String,
    sasl_server: SaslServer,
    has_started: bool,
}

/// The state of a handshake after some input.
pub enum HandshakeStep<'a> {
    /// More input is needed.
    Pending(Handshake<'a>),
    /// The client requested TLS. The caller must send the pending output and then continue the handshake over TLS.
    StartTls(Handshake<'a>),
    /// The client asks to cancel the statement running on another connection, identified by this key. The caller must
    /// close the connection that sent the request.
    Cancel(CancelKey),
    /// Authentication as this user failed. The caller must send the pending output and close the connection.
    Rejected(String),
    /// The client tried to start a session without TLS. The caller must send the pending output and close the
    /// connection.
    TlsRequired,
    /// The handshake is complete, and the client can run statements. The connection's buffers may already hold input to
    /// process and output to send.
    Ready(Box<Connection>),
}

impl<'a> Handshake<'a> {
    /// Starts a handshake. Without `credential_store`, every client is accepted. `key` must be unpredictable, because
    /// any client that knows it can cancel this connection's statements.
    #[must_use]
    pub fn new(
        key: CancelKey,
        credential_store: Option<&'a dyn CredentialStore>,
        offers_tls: bool,
    ) -> Handshake<'a> {
        Handshake {
            key,
            credential_store,
            offers_tls,
            needs_tls: false,
            input: Vec::new(),
            startup_parameters: Vec::new(),
            login: None,
        }
    }

    /// Rejects a client that starts a session without TLS. As in PostgreSQL, a cancel request needs no TLS, because
    /// most drivers send it in cleartext.
    #[must_use]
    pub fn requiring_tls(self) -> Handshake<'a> {
        Handshake {
            needs_tls: true,
            ..self
        }
    }

    /// Returns the user as whom the client is trying to authenticate, once it has named one.
    #[must_use]
    pub fn claimed_user(&self) -> Option<&str> {
        self.login.as_ref().map(|login| login.user.as_str())
    }

    /// Processes bytes from the client, and appends the response to `output`.
    ///
    /// # Errors
    /// Returns [`ProtocolError`] if the client violates the protocol.
    pub fn receive(
        mut self,
        bytes: &[u8],
        output: &mut Vec<u8>,
    ) -> Result<HandshakeStep<'a>, ProtocolError> {
        self.input.extend_from_slice(bytes);

        // Messages have a type byte only after the startup message, which starts the login.
        while let Some((kind, body)) =
            take_message(&mut self.input, self.login.is_some(), MESSAGE_BYTES_MAX)?
        {
            let progress = match self.login.take() {
                None => self.handle_startup_message(&mut Reader(&body), output)?,
                Some(login) if kind == b'p' => {
                    self.authenticate(login, &mut Reader(&body), output)?
                }
                Some(_) => return Err(ProtocolError("the client must authenticate first")),
            };

            let HandshakeStep::Pending(next) = progress else {
                return Ok(progress);
            };
            self = next;
        }

        Ok(HandshakeStep::Pending(self))
    }

    fn handle_startup_message(
        mut self,
        body: &mut Reader<'_>,
        output: &mut Vec<u8>,
    ) -> Result<HandshakeStep<'a>, ProtocolError> {
        match body.read_i32()? {
            SSL_REQUEST_CODE if self.offers_tls => self.start_tls(output),
            SSL_REQUEST_CODE | GSS_REQUEST_CODE => {
                // `N` declines the encryption. The client may then continue on the same connection.
                output.push(b'N');
                Ok(HandshakeStep::Pending(self))
            }
            CANCEL_REQUEST_CODE => {
                let process_id = body.read_i32()?;
                let secret = body.read_i32()?;
                Ok(HandshakeStep::Cancel((process_id, secret)))
            }
            _ if self.needs_tls => {
                let message = "this server requires TLS: connect with sslmode=verify-full";
                write_error(output, "28000", message, None);
                Ok(HandshakeStep::TlsRequired)
            }
            version if version >> 16 == PROTOCOL_VERSION >> 16 => {
                self.read_startup_parameters(body)?;
                self.negotiate_protocol(version, output);
                Ok(self.start_login(output))
            }
            _ => Err(ProtocolError("only protocol version 3 is supported")),
        }
    }

    /// Accepts the client's request for TLS, which is offered only once.
    fn start_tls(mut self, output: &mut Vec<u8>) -> Result<HandshakeStep<'a>, ProtocolError> {
        if !self.input.is_empty() {
            return Err(ProtocolError("received unencrypted data after SSL request"));
        }

        output.push(b'S');
        self.offers_tls = false;
        self.needs_tls = false;
        Ok(HandshakeStep::StartTls(self))
    }

    fn read_startup_parameters(&mut self, body: &mut Reader<'_>) -> Result<(), ProtocolError> {
        while body.0.first().is_some_and(|byte| *byte != 0) {
            let name = body.read_cstring()?.to_owned();
            let value = body.read_cstring()?.to_owned();
            self.startup_parameters.push((name, value));
        }

        Ok(())
    }

    /// Sends NegotiateProtocolVersion if the client has requested a later minor version or any extension. The client
    /// then continues with version 3.0, or disconnects.
    fn negotiate_protocol(&mut self, requested_version: i32, output: &mut Vec<u8>) {
        let options: Vec<(String, String)> = self
            .startup_parameters
            .extract_if(.., |(name, _)| name.starts_with(PROTOCOL_OPTION_PREFIX))
            .collect();
        if requested_version == PROTOCOL_VERSION && options.is_empty() {
            return;
        }

        Writer::write_message(output, b'v', |to| {
            // libpq expects the major version too, although the protocol's documentation names only the minor one.
            to.write_i32(PROTOCOL_VERSION);
            to.write_i32(options.len() as i32);
            for (name, _) in &options {
                to.write_cstring(name);
            }
        });
    }

    /// Asks the client to log in with SCRAM, or accepts it if the server requires no authentication.
    fn start_login(mut self, output: &mut Vec<u8>) -> HandshakeStep<'a> {
        let Some(store) = self.credential_store else {
            return self.accept(None);
        };

        let user = self
            .startup_parameters
            .iter()
            .rfind(|(name, _)| name == "user");
        let user = user.map_or("", |(_, value)| value.as_str());
        // Postgres takes the user from the startup message, and ignores the name in the SCRAM messages.
        let sasl_server = SaslServer::scram_for_user(ScramHash::Sha256, user);
        self.login = Some(Box::new(Login {
            store,
            user: user.to_owned(),
            sasl_server,
            has_started: false,
        }));

        write_authentication(
            output,
            AUTHENTICATION_SASL,
            // Each mechanism name ends with a zero byte, and another one ends the list.
            format!("{SCRAM_MECHANISM}\0\0").as_bytes(),
        );
        HandshakeStep::Pending(self)
    }

    /// Handles one message of the SCRAM exchange.
    fn authenticate(
        mut self,
        mut login: Box<Login<'a>>,
        body: &mut Reader<'_>,
        output: &mut Vec<u8>,
    ) -> Result<HandshakeStep<'a>, ProtocolError> {
        let message = if login.has_started {
            body.0
        } else {
            read_initial_response(body)?
        };
        login.has_started = true;

        Ok(match login.sasl_server.step(message, login.store) {
            Ok(SaslStepResult::Continue(challenge)) => {
                write_authentication(output, AUTHENTICATION_SASL_CONTINUE, &challenge);
                self.login = Some(login);
                HandshakeStep::Pending(self)
            }
            Ok(SaslStepResult::Done(server_final, authenticated)) => {
                write_authentication(output, AUTHENTICATION_SASL_FINAL, &server_final);
                self.accept(Some(authenticated.user))
            }
            // Every failure gets the same message, which does not reveal whether the user exists.
            Err(_) => {
                let message = format!("password authentication failed for user \"{}\"", login.user);
                write_error(output, "28P01", &message, None);
                HandshakeStep::Rejected(login.user)
            }
        })
    }

    fn accept(self, user: Option<String>) -> HandshakeStep<'a> {
        let mut connection = Connection::new(user, self.startup_parameters, self.input);
        let output = connection.output_buffer();
        write_authentication(output, AUTHENTICATION_OK, &[]);

        for (name, value) in REPORTED_SETTINGS {
            Writer::write_message(output, b'S', |to| {
                to.write_cstring(name);
                to.write_cstring(value);
            });
        }

        let (process_id, secret) = self.key;
        Writer::write_message(output, b'K', |to| {
            to.write_i32(process_id);
            to.write_i32(secret);
        });

        connection.send_ready_for_query();
        HandshakeStep::Ready(Box::new(connection))
    }
}

/// Reads a SASLInitialResponse, which names the mechanism before the client's first SCRAM message.
fn read_initial_response<'b>(body: &mut Reader<'b>) -> Result<&'b [u8], ProtocolError> {
    if body.read_cstring()? != SCRAM_MECHANISM {
        return Err(ProtocolError(
            "only SCRAM-SHA-256 authentication is supported",
        ));
    }

    let length = usize::try_from(body.read_i32()?)
        .map_err(|_| ProtocolError("a login must include an initial SASL response"))?;
    body.read_bytes(length)
}

fn write_authentication(output: &mut Vec<u8>, code: i32, data: &[u8]) {
    Writer::write_message(output, b'R', |to| {
        to.write_i32(code);
        to.write_raw(data);
    });
}
