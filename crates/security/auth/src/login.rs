//! The client and server sides of a SASL exchange, which ends with the client's identity.
//!
//! Failures use Kafka's messages and never reveal whether the username or the password was wrong.

use crate::bearer::{self, BearerToken};
use crate::error::AuthError;
use crate::mechanism::Mechanism;
use crate::plain;
use crate::scram::{Challenge, Client, ClientFirst, ScramCredential, ScramHash};
use crate::secret::Secret;

/// The server's source of user credentials.
pub trait CredentialStore {
    /// Returns whether `password` is the user's PLAIN password. Takes the same time for an unknown user.
    fn is_password(&self, user: &str, password: &Secret) -> bool;

    /// Returns a user's SCRAM credential.
    fn scram(&self, hash: ScramHash, user: &str) -> Option<ScramCredential>;

    /// Returns the owner, credential and expiration time of a currently valid delegation token.
    fn delegation_token(&self, hash: ScramHash, token_id: &str) -> Option<(String, ScramCredential, i64)>;

    /// Validates an OAuth bearer token.
    ///
    /// # Errors
    /// Returns the reason that the token is invalid, for the server log.
    fn bearer(&self, token: &str) -> Result<BearerToken, AuthError>;

    /// Returns a fresh nonce of printable characters without commas.
    fn nonce(&self) -> String;

    /// Returns the node's secret, used to derive salts for unknown users.
    fn secret(&self) -> &[u8];
}

/// The identity of an authenticated client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authenticated {
    /// The user's name.
    pub user: String,
    /// When the credential expires, in ms since the Unix epoch; `None` if it never does.
    pub ends_ms: Option<i64>,
    /// Whether the client authenticated with a delegation token, and so may not create further tokens.
    pub by_token: bool,
}

/// An authentication failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The message for the client, identical to Kafka's.
    pub message: String,
    /// Additional detail for the server log.
    pub why: Option<String>,
}

impl Refused {
    fn with_message(message: impl Into<String>) -> Self {
        Self { message: message.into(), why: None }
    }

    fn credentials(mechanism: Mechanism, why: Option<String>) -> Self {
        let message = format!(
            "Authentication failed during authentication due to invalid credentials with SASL mechanism {mechanism}"
        );
        Self { message, why }
    }
}

/// The server's response to a client message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The client must send another message.
    Continue(Vec<u8>),
    /// Authentication succeeded.
    Done(Vec<u8>, Authenticated),
}

/// The server side of a SASL exchange.
#[derive(Debug)]
pub struct ServerLogin {
    mechanism: Mechanism,
    /// The username, if the enclosing protocol has already provided it.
    named: Option<String>,
    state: State,
}

#[derive(Debug)]
enum State {
    Begun,
    Challenged(Box<Challenge>, Authenticated),
    /// The client's token was rejected, and the client has yet to acknowledge the error (RFC 7628).
    BearerRefused(String),
}

impl ServerLogin {
    /// Starts an exchange with the given mechanism.
    #[must_use]
    pub fn new(mechanism: Mechanism) -> Self {
        Self { mechanism, named: None, state: State::Begun }
    }

    /// Starts a SCRAM exchange for a protocol that sends the username first, as Postgres does. The username in the
    /// SCRAM messages is ignored.
    #[must_use]
    pub fn of_user(hash: ScramHash, user: &str) -> Self {
        Self { mechanism: Mechanism::Scram(hash), named: Some(user.to_owned()), state: State::Begun }
    }

    /// Returns the mechanism that the client chose.
    #[must_use]
    pub fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    /// Processes the client's next message.
    ///
    /// # Errors
    /// Returns an error if authentication failed, which ends the exchange.
    pub fn step(&mut self, message: &[u8], accounts: &dyn CredentialStore) -> Result<Step, Refused> {
        match (std::mem::replace(&mut self.state, State::Begun), self.mechanism) {
            (State::Challenged(challenge, authenticated), mechanism) => match challenge.finish(message) {
                Some(proof) => Ok(Step::Done(proof, authenticated)),
                None if challenge.is_of_old_librdkafka(message) => {
                    let why = "the client uses librdkafka older than 2.6.1, whose SCRAM neither Kafka 4 nor this node \
                         accepts";
                    Err(Refused::credentials(mechanism, Some(why.to_owned())))
                }
                None => Err(Refused::credentials(mechanism, None)),
            },
            (State::BearerRefused(why), mechanism) => {
                Err(Refused { message: bearer::REFUSED.to_owned(), why: Some(why) }.or_malformed(message, mechanism))
            }
            (State::Begun, Mechanism::Plain) => plain_login(message, accounts),
            (State::Begun, Mechanism::Scram(hash)) => self.challenge(hash, message, accounts),
            (State::Begun, Mechanism::OauthBearer) => self.bearer_login(message, accounts),
        }
    }

    fn challenge(&mut self, hash: ScramHash, message: &[u8], accounts: &dyn CredentialStore) -> Result<Step, Refused> {
        let first = match &self.named {
            None => ClientFirst::parse(message),
            Some(user) => ClientFirst::parse_for(user, message),
        };
        let first =
            first.ok_or_else(|| Refused::credentials(self.mechanism, Some("malformed SCRAM client message".into())))?;
        let found = match first.is_token {
            true => accounts.delegation_token(hash, &first.user).map(|(owner, key, ends)| (owner, key, Some(ends))),
            false => accounts.scram(hash, &first.user).map(|credential| (first.user.clone(), credential, None)),
        };
        let (user, credential, ends_ms) = found.unwrap_or_else(|| {
            (first.user.clone(), ScramCredential::of_nobody(hash, &first.user, accounts.secret()), None)
        });
        if !first.authorization_id.is_empty() && first.authorization_id != first.user {
            return Err(Refused::with_message(
                "Authentication failed: Client requested an authorization id that is different from username",
            ));
        }
        let authenticated = Authenticated { user, ends_ms, by_token: first.is_token };
        let challenge = Challenge::new(hash, credential, first, &accounts.nonce());
        let message = challenge.message().to_vec();
        self.state = State::Challenged(Box::new(challenge), authenticated);
        Ok(Step::Continue(message))
    }

    fn bearer_login(&mut self, message: &[u8], accounts: &dyn CredentialStore) -> Result<Step, Refused> {
        let first = bearer::parse_message(message)
            .ok_or_else(|| Refused::credentials(self.mechanism, Some("malformed OAUTHBEARER client message".into())))?;
        match accounts.bearer(first.token) {
            Ok(token) if !first.authorization_id.is_empty() && first.authorization_id != token.principal => {
                Err(Refused::with_message(
                    "Authentication failed: Client requested an authorization id that is different from the token's principal name",
                ))
            }
            Ok(BearerToken { principal: user, ends_ms }) => {
                Ok(Step::Done(Vec::new(), Authenticated { user, ends_ms: Some(ends_ms), by_token: false }))
            }
            Err(why) => {
                self.state = State::BearerRefused(why.into());
                Ok(Step::Continue(bearer::REFUSED.as_bytes().to_vec()))
            }
        }
    }
}

impl Refused {
    /// Returns this error if `message` is the one-byte acknowledgment, and a generic credentials error otherwise.
    fn or_malformed(self, message: &[u8], mechanism: Mechanism) -> Refused {
        if message == bearer::ACKNOWLEDGED { self } else { Refused::credentials(mechanism, self.why) }
    }
}

fn plain_login(message: &[u8], accounts: &dyn CredentialStore) -> Result<Step, Refused> {
    let plain::Message { authorization_id, user, password } = plain::parse(message).map_err(Refused::with_message)?;
    // S26: the client cannot distinguish an unknown user from a wrong password.
    if !accounts.is_password(user, &Secret::new(password)) {
        return Err(Refused::with_message("Authentication failed: Invalid username or password"));
    }
    if !authorization_id.is_empty() && authorization_id != user {
        return Err(Refused::with_message(
            "Authentication failed: Client requested an authorization id that is different from username",
        ));
    }
    Ok(Step::Done(Vec::new(), Authenticated { user: user.to_owned(), ends_ms: None, by_token: false }))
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
pub struct ClientLogin(ClientState);

#[derive(Debug)]
enum ClientState {
    /// The mechanism needs only one client message.
    Once(Vec<u8>),
    Scram(Client),
}

impl ClientLogin {
    /// Starts an exchange. `nonce` must be fresh printable text without commas.
    ///
    /// # Errors
    /// Returns an error if the credentials do not match the mechanism.
    pub fn new(mechanism: Mechanism, credentials: &Credentials, nonce: &str) -> Result<ClientLogin, AuthError> {
        let state = match (mechanism, credentials) {
            (Mechanism::Plain, Credentials::Password { user, password, .. }) => {
                ClientState::Once(plain::message(user, password.reveal()))
            }
            (Mechanism::Scram(hash), Credentials::Password { user, password, is_token }) => {
                ClientState::Scram(Client::new(hash, user, password, *is_token, nonce))
            }
            (Mechanism::OauthBearer, Credentials::Bearer(token)) => ClientState::Once(bearer::message(token.reveal())),
            (Mechanism::OauthBearer, Credentials::Password { .. }) => {
                return Err("OAUTHBEARER needs a token, and there are a name and a password".into());
            }
            (Mechanism::Plain | Mechanism::Scram(_), Credentials::Bearer(_)) => {
                return Err(format!("{mechanism} needs a name and a password, and there is a token").into());
            }
        };
        Ok(ClientLogin(state))
    }

    /// Returns the client's first message.
    #[must_use]
    pub fn first(&self) -> Vec<u8> {
        match &self.0 {
            ClientState::Once(message) => message.clone(),
            ClientState::Scram(client) => client.first(),
        }
    }

    /// Returns the response to a server message, or `None` if the exchange is complete.
    ///
    /// # Errors
    /// Returns an error if the server cannot be trusted or has rejected the client.
    pub fn respond(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>, AuthError> {
        match &mut self.0 {
            ClientState::Once(_) if message.is_empty() => Ok(None),
            // RFC 7628: the client must acknowledge the rejection before the server fails the request.
            ClientState::Once(_) => Ok(Some(bearer::ACKNOWLEDGED.to_vec())),
            ClientState::Scram(client) => client.respond(message),
        }
    }
}

#[cfg(test)]
mod tests;
