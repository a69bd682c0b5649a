//! The client and server sides of a SASL exchange, which ends with the client's identity.
//!
//! Failures use Kafka's messages and never reveal whether the username or the password was wrong.

use crate::error::AuthError;
use crate::gssapi::{self, AcceptedTicket, KerberosNameRules, SecurityContext};
use crate::mechanism::Mechanism;
use crate::oauth_bearer::{self, BearerToken};
use crate::plain;
use crate::scram::{ClientFirstMessage, ScramChallenge, ScramClient, ScramCredential, ScramHash};
use crate::secret::Secret;

/// The server's source of user credentials.
pub trait CredentialStore {
    /// Returns whether `password` is the user's PLAIN password. Takes the same time for an unknown user.
    fn is_password(&self, user: &str, password: &Secret) -> bool;

    /// Returns a user's SCRAM credential.
    fn scram_credential(&self, hash: ScramHash, user: &str) -> Option<ScramCredential>;

    /// Returns the owner, credential and expiration time of a currently valid delegation token.
    fn delegation_token(
        &self,
        hash: ScramHash,
        token_id: &str,
    ) -> Option<(String, ScramCredential, i64)>;

    /// Validates an OAuth bearer token.
    ///
    /// # Errors
    /// Returns the reason that the token is invalid, for the server log.
    fn validate_bearer_token(&self, token: &str) -> Result<BearerToken, AuthError>;

    /// Returns a fresh nonce of printable characters without commas.
    fn new_nonce(&self) -> String;

    /// Returns the node's secret for deriving fake SCRAM salts. Unknown users get such a salt, so that a client cannot
    /// tell them from existing users.
    fn fake_salt_secret(&self) -> &[u8];
}

/// The identity of an authenticated client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthenticatedClient {
    /// The user's name.
    pub user: String,
    /// When the credential expires, in ms since the Unix epoch; `None` if it never does.
    pub credential_expiry_ms: Option<i64>,
    /// Whether the client authenticated with a delegation token, and so may not create further tokens.
    pub via_delegation_token: bool,
}

/// An authentication failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthenticationFailure {
    /// The message for the client, identical to Kafka's.
    pub message: String,
    /// Additional detail for the server log.
    pub detail: Option<String>,
}

impl AuthenticationFailure {
    fn with_message(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            detail: None,
        }
    }

    /// Returns the failure for rejected credentials. Only the server's log gets the `detail`.
    #[must_use]
    pub fn invalid_credentials(mechanism: Mechanism, detail: Option<String>) -> Self {
        let message = format!(
            "Authentication failed during authentication due to invalid credentials with SASL mechanism {mechanism}"
        );
        Self { message, detail }
    }
}

/// The server's response to a client message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SaslStepResult {
    /// The client must send another message.
    Continue(Vec<u8>),
    /// Authentication succeeded.
    Done(Vec<u8>, AuthenticatedClient),
}

/// The server side of a SASL exchange.
#[derive(Debug)]
pub struct SaslServer {
    mechanism: Mechanism,
    /// The username, if the application protocol sent it before the SASL exchange began, as Postgres does.
    preset_username: Option<String>,
    state: SaslServerState,
}

#[derive(Debug)]
enum SaslServerState {
    Initial,
    ChallengeSent(Box<ScramChallenge>, AuthenticatedClient),
    /// The client's token was rejected, and the client has yet to acknowledge the error (RFC 7628).
    BearerRejected(String),
    /// The server has proved its Kerberos identity, and the client has yet to acknowledge that with an empty message.
    KerberosReplySent(Box<dyn SecurityContext>, String),
    /// The user with the given name has a valid Kerberos ticket, and has yet to select a security layer.
    SecurityLayerOffered(Box<dyn SecurityContext>, String),
}

impl SaslServer {
    /// Starts an exchange with the given mechanism.
    #[must_use]
    pub fn new(mechanism: Mechanism) -> Self {
        Self {
            mechanism,
            preset_username: None,
            state: SaslServerState::Initial,
        }
    }

    /// Starts a SCRAM exchange for a protocol that sends the username first, as Postgres does. The username in the
    /// SCRAM messages is ignored.
    #[must_use]
    pub fn scram_for_user(hash: ScramHash, user: &str) -> Self {
        Self {
            mechanism: Mechanism::Scram(hash),
            preset_username: Some(user.to_owned()),
            state: SaslServerState::Initial,
        }
    }

    /// Continues a GSSAPI exchange after a Kerberos library has validated the ticket in the client's first message.
    /// Returns the exchange and the response to that message.
    ///
    /// # Errors
    /// Fails if `rules` yield no username for the ticket's principal.
    pub fn for_kerberos_ticket(
        ticket: AcceptedTicket,
        rules: &KerberosNameRules,
    ) -> Result<(Self, Vec<u8>), AuthenticationFailure> {
        let AcceptedTicket {
            context,
            client_principal,
            reply_token,
        } = ticket;

        // The client has proved its identity, so it may learn why it has no username.
        let user = rules
            .apply(&client_principal)
            .map_err(|reason| AuthenticationFailure {
                message: format!("Authentication failed: {reason}"),
                detail: Some(reason.into()),
            })?;

        let mut server = Self::new(Mechanism::Gssapi);
        // There is a reply token only if the client requested mutual authentication.
        if reply_token.is_empty() {
            let offer = server.offer_security_layer(context, user)?;
            return Ok((server, offer));
        }

        server.state = SaslServerState::KerberosReplySent(context, user);
        Ok((server, reply_token))
    }

    /// Returns whether the next message contains a Kerberos ticket. Validating it needs I/O, so the caller must do that
    /// and call [`SaslServer::for_kerberos_ticket`] instead of [`SaslServer::step`].
    #[must_use]
    pub fn expects_kerberos_ticket(&self) -> bool {
        self.mechanism == Mechanism::Gssapi && matches!(self.state, SaslServerState::Initial)
    }

    /// Returns the mechanism that the client chose.
    #[must_use]
    pub fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    /// If the next message is a SCRAM proof, returns the user name or token ID and the credential that it must match.
    /// The credential was read at the start of the exchange, and may have been replaced since.
    #[must_use]
    pub fn challenged_account(&self) -> Option<(&str, &ScramCredential)> {
        let SaslServerState::ChallengeSent(challenge, _) = &self.state else {
            return None;
        };
        Some(challenge.account())
    }

    /// Processes the client's next message.
    ///
    /// # Errors
    /// Returns an error if authentication failed, which ends the exchange.
    pub fn step(
        &mut self,
        message: &[u8],
        accounts: &dyn CredentialStore,
    ) -> Result<SaslStepResult, AuthenticationFailure> {
        match std::mem::replace(&mut self.state, SaslServerState::Initial) {
            SaslServerState::Initial => match self.mechanism {
                Mechanism::Plain => authenticate_plain(message, accounts),
                Mechanism::Scram(hash) => self.scram_challenge(hash, message, accounts),
                Mechanism::OauthBearer => self.authenticate_bearer(message, accounts),
                Mechanism::Gssapi => Err(gssapi_failure("no Kerberos ticket was validated")),
            },
            SaslServerState::ChallengeSent(challenge, client) => {
                let server_final = self.verify_scram_proof(&challenge, message)?;
                Ok(SaslStepResult::Done(server_final, client))
            }
            SaslServerState::BearerRejected(reason) => Err(self.bearer_failure(message, reason)),
            SaslServerState::KerberosReplySent(context, user) => {
                if !message.is_empty() {
                    return Err(gssapi_failure(
                        "expected an empty message after mutual authentication",
                    ));
                }

                let offer = self.offer_security_layer(context, user)?;
                Ok(SaslStepResult::Continue(offer))
            }
            SaslServerState::SecurityLayerOffered(mut context, user) => {
                gssapi::check_selected_layer(&mut *context, message).map_err(gssapi_failure)?;

                // As in Kafka, the session outlives the ticket unless `connections.max.reauth.ms` ends it.
                let client = AuthenticatedClient {
                    user,
                    credential_expiry_ms: None,
                    via_delegation_token: false,
                };
                Ok(SaslStepResult::Done(Vec::new(), client))
            }
        }
    }

    /// Verifies a SCRAM client-final message, and returns the server-final message.
    fn verify_scram_proof(
        &self,
        challenge: &ScramChallenge,
        message: &[u8],
    ) -> Result<Vec<u8>, AuthenticationFailure> {
        if let Some(server_final) = challenge.verify_client_final(message) {
            return Ok(server_final);
        }

        if challenge.is_from_old_librdkafka(message) {
            let reason = "the client uses librdkafka older than 2.6.1, whose SCRAM messages are \
                          rejected by Kafka 4 and by this node: upgrade the client";
            return Err(self.invalid_credentials(reason));
        }
        Err(AuthenticationFailure::invalid_credentials(
            self.mechanism,
            None,
        ))
    }

    /// Returns the failure to report after the server has sent an OAUTHBEARER error: that error if the client's
    /// `message` is the expected one-byte acknowledgement, and a generic "invalid credentials" failure otherwise.
    fn bearer_failure(&self, message: &[u8], reason: String) -> AuthenticationFailure {
        if message != oauth_bearer::ERROR_ACK {
            return self.invalid_credentials(reason);
        }

        AuthenticationFailure {
            message: oauth_bearer::INVALID_TOKEN_RESPONSE.to_owned(),
            detail: Some(reason),
        }
    }

    fn invalid_credentials(&self, detail: impl Into<String>) -> AuthenticationFailure {
        AuthenticationFailure::invalid_credentials(self.mechanism, Some(detail.into()))
    }

    fn offer_security_layer(
        &mut self,
        mut context: Box<dyn SecurityContext>,
        user: String,
    ) -> Result<Vec<u8>, AuthenticationFailure> {
        let offer = gssapi::offer_security_layer(&mut *context).map_err(gssapi_failure)?;
        self.state = SaslServerState::SecurityLayerOffered(context, user);
        Ok(offer)
    }

    /// Responds to a SCRAM client-first message with a challenge.
    fn scram_challenge(
        &mut self,
        hash: ScramHash,
        message: &[u8],
        accounts: &dyn CredentialStore,
    ) -> Result<SaslStepResult, AuthenticationFailure> {
        let first = match &self.preset_username {
            None => ClientFirstMessage::parse(message),
            Some(user) => ClientFirstMessage::parse_for_user(user, message),
        };
        let Some(first) = first else {
            return Err(self.invalid_credentials("malformed SCRAM client message"));
        };

        let (client, credential) = look_up_scram_user(hash, &first, accounts);
        if !first.authorization_id.is_empty() && first.authorization_id != first.user {
            return Err(AuthenticationFailure::with_message(
                "Authentication failed: Client requested an authorization id that is different from username",
            ));
        }

        let challenge = ScramChallenge::new(hash, credential, first, &accounts.new_nonce());
        let message = challenge.server_first_message().to_vec();
        self.state = SaslServerState::ChallengeSent(Box::new(challenge), client);
        Ok(SaslStepResult::Continue(message))
    }

    /// Validates the token in an OAUTHBEARER message. If it is invalid, the exchange fails only at the next step.
    fn authenticate_bearer(
        &mut self,
        message: &[u8],
        accounts: &dyn CredentialStore,
    ) -> Result<SaslStepResult, AuthenticationFailure> {
        let Some(first) = oauth_bearer::parse_message(message) else {
            return Err(self.invalid_credentials("malformed OAUTHBEARER client message"));
        };

        let token = match accounts.validate_bearer_token(first.token) {
            Ok(token) => token,
            Err(reason) => {
                // RFC 7628, section 3.2.2: the server sends the error as a challenge, and fails the exchange only
                // after the client has acknowledged it.
                self.state = SaslServerState::BearerRejected(reason.into());
                let response = oauth_bearer::INVALID_TOKEN_RESPONSE.as_bytes().to_vec();
                return Ok(SaslStepResult::Continue(response));
            }
        };

        if !first.authorization_id.is_empty() && first.authorization_id != token.principal {
            return Err(AuthenticationFailure::with_message(
                "Authentication failed: Client requested an authorization id that is different from the token's \
                 principal name",
            ));
        }

        let client = AuthenticatedClient {
            user: token.principal,
            credential_expiry_ms: Some(token.expires_at_ms),
            via_delegation_token: false,
        };
        Ok(SaslStepResult::Done(Vec::new(), client))
    }
}

/// Returns the identity that a SCRAM client claims, and the credential that its proof must match. An unknown user or
/// token gets a fake credential, so that the client cannot tell it from an existing one.
fn look_up_scram_user(
    hash: ScramHash,
    first: &ClientFirstMessage,
    accounts: &dyn CredentialStore,
) -> (AuthenticatedClient, ScramCredential) {
    let mut client = AuthenticatedClient {
        user: first.user.clone(),
        credential_expiry_ms: None,
        via_delegation_token: first.is_token,
    };

    if first.is_token {
        if let Some((owner, credential, expiry_ms)) = accounts.delegation_token(hash, &first.user) {
            client.user = owner;
            client.credential_expiry_ms = Some(expiry_ms);
            return (client, credential);
        }
    } else if let Some(credential) = accounts.scram_credential(hash, &first.user) {
        return (client, credential);
    }

    let fake = ScramCredential::for_unknown_user(hash, &first.user, accounts.fake_salt_secret());
    (client, fake)
}

fn gssapi_failure(detail: impl Into<String>) -> AuthenticationFailure {
    AuthenticationFailure::invalid_credentials(Mechanism::Gssapi, Some(detail.into()))
}

fn authenticate_plain(
    message: &[u8],
    accounts: &dyn CredentialStore,
) -> Result<SaslStepResult, AuthenticationFailure> {
    let plain::ClientMessage {
        authorization_id,
        user,
        password,
    } = plain::parse_client_message(message).map_err(AuthenticationFailure::with_message)?;

    // An unknown user and a wrong password produce the same failure, so a client cannot learn which users exist (attack
    // S26 in `docs/internals/attacks.md`).
    if !accounts.is_password(user, &Secret::new(password)) {
        return Err(AuthenticationFailure::with_message(
            "Authentication failed: Invalid username or password",
        ));
    }

    if !authorization_id.is_empty() && authorization_id != user {
        return Err(AuthenticationFailure::with_message(
            "Authentication failed: Client requested an authorization id that is different from username",
        ));
    }

    let client = AuthenticatedClient {
        user: user.to_owned(),
        credential_expiry_ms: None,
        via_delegation_token: false,
    };
    Ok(SaslStepResult::Done(Vec::new(), client))
}

/// The credentials that a client authenticates with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credentials {
    /// A username and password.
    Password {
        /// The username, or the ID of a delegation token.
        user: String,
        /// The password, or the HMAC of the token.
        password: Secret,
        /// Whether these are delegation token credentials.
        is_token: bool,
    },
    /// An OAuth bearer token.
    Bearer(Secret),
}

/// The client side of a SASL exchange.
#[derive(Debug)]
pub struct SaslClient(ClientState);

#[derive(Debug)]
enum ClientState {
    /// The mechanism needs only one client message.
    SingleMessage(Vec<u8>),
    Scram(ScramClient),
}

impl SaslClient {
    /// Starts an exchange. `nonce` must be fresh printable text without commas.
    ///
    /// # Errors
    /// Returns an error if the credentials do not match the mechanism.
    pub fn new(
        mechanism: Mechanism,
        credentials: &Credentials,
        nonce: &str,
    ) -> Result<SaslClient, AuthError> {
        let state = match (mechanism, credentials) {
            (Mechanism::Plain, Credentials::Password { user, password, .. }) => {
                let message = plain::encode_client_message(user, password.expose_secret());
                ClientState::SingleMessage(message)
            }
            (
                Mechanism::Scram(hash),
                Credentials::Password {
                    user,
                    password,
                    is_token,
                },
            ) => ClientState::Scram(ScramClient::new(hash, user, password, *is_token, nonce)),
            (Mechanism::OauthBearer, Credentials::Bearer(token)) => {
                ClientState::SingleMessage(oauth_bearer::initial_response(token.expose_secret()))
            }
            (Mechanism::OauthBearer, Credentials::Password { .. }) => {
                return Err(
                    "OAUTHBEARER requires a token, but a username and password were given".into(),
                );
            }
            (Mechanism::Plain | Mechanism::Scram(_), Credentials::Bearer(_)) => {
                return Err(format!(
                    "{mechanism} requires a username and password, but a token was given"
                )
                .into());
            }
            (Mechanism::Gssapi, _) => {
                return Err("GSSAPI requires a Kerberos ticket, not a password or token".into());
            }
        };

        Ok(SaslClient(state))
    }

    /// Returns the client's first message.
    #[must_use]
    pub fn first_message(&self) -> Vec<u8> {
        match &self.0 {
            ClientState::SingleMessage(message) => message.clone(),
            ClientState::Scram(client) => client.client_first_message(),
        }
    }

    /// Returns the response to a server message, or `None` if the exchange is complete.
    ///
    /// # Errors
    /// Returns an error if the server cannot be trusted or has rejected the client.
    pub fn respond(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>, AuthError> {
        match &mut self.0 {
            ClientState::SingleMessage(_) if message.is_empty() => Ok(None),
            // RFC 7628: the client must acknowledge the rejection before the server fails the request.
            ClientState::SingleMessage(_) => Ok(Some(oauth_bearer::ERROR_ACK.to_vec())),
            ClientState::Scram(client) => client.respond(message),
        }
    }
}

#[cfg(test)]
mod tests;
