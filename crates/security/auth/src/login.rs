//! One login of SASL, of both sides: messages in, messages out, and at the end who the client is.
//!
//! A refusal says to a client what Kafka says, and never which of name and password was wrong.

use crate::bearer::{self, BearerToken};
use crate::error::AuthError;
use crate::mechanism::Mechanism;
use crate::plain;
use crate::scram::{Challenge, Client, ClientFirst, ScramCredential, ScramHash};
use crate::secret::Secret;

/// The users that a server knows.
pub trait Accounts {
    /// Whether this is the password of the user, for PLAIN. It takes as long for a user that does not exist.
    fn is_password(&self, user: &str, password: &Secret) -> bool;

    /// The SCRAM credential of a user.
    fn scram(&self, hash: ScramHash, user: &str) -> Option<ScramCredential>;

    /// The owner of a delegation token that is good now, its credential, and when it ends.
    fn delegation_token(&self, hash: ScramHash, token_id: &str) -> Option<(String, ScramCredential, i64)>;

    /// Checks a token of an identity provider.
    ///
    /// # Errors
    /// Why it is not good, for the node's own log.
    fn bearer(&self, token: &str) -> Result<BearerToken, AuthError>;

    /// Text that was never used: printable, without a comma.
    fn nonce(&self) -> String;

    /// The node's own secret, for salts of users that do not exist.
    fn secret(&self) -> &[u8];
}

/// The client at the end of a login.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authenticated {
    /// The user's name.
    pub user: String,
    /// When the credential ends, in ms since 1970; `None` when it has no end.
    pub ends_ms: Option<i64>,
    /// Whether it came with a delegation token, which may not make others.
    pub by_token: bool,
}

/// A login that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// For the client, in Kafka's words.
    pub message: String,
    /// For the node's log, where there is more to say.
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

/// The server's answer to a client's message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The client has to say more.
    Continue(Vec<u8>),
    /// The login is over.
    Done(Vec<u8>, Authenticated),
}

/// The server's side of one login.
#[derive(Debug)]
pub struct ServerLogin {
    mechanism: Mechanism,
    /// The user, where another protocol has named him before.
    named: Option<String>,
    state: State,
}

#[derive(Debug)]
enum State {
    Begun,
    Challenged(Box<Challenge>, Authenticated),
    /// The client has been told that its token is not good, and has yet to acknowledge it (RFC 7628).
    BearerRefused(String),
}

impl ServerLogin {
    /// Begins one.
    #[must_use]
    pub fn new(mechanism: Mechanism) -> Self {
        Self { mechanism, named: None, state: State::Begun }
    }

    /// Begins one by SCRAM in a protocol that names the user before, as Postgres' does: the name in the messages means
    /// nothing then.
    #[must_use]
    pub fn of_user(hash: ScramHash, user: &str) -> Self {
        Self { mechanism: Mechanism::Scram(hash), named: Some(user.to_owned()), state: State::Begun }
    }

    /// The mechanism that the client has chosen.
    #[must_use]
    pub fn mechanism(&self) -> Mechanism {
        self.mechanism
    }

    /// Takes the client's next message.
    ///
    /// # Errors
    /// When the login has failed: there is no further message.
    pub fn step(&mut self, message: &[u8], accounts: &dyn Accounts) -> Result<Step, Refused> {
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

    fn challenge(&mut self, hash: ScramHash, message: &[u8], accounts: &dyn Accounts) -> Result<Step, Refused> {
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

    fn bearer_login(&mut self, message: &[u8], accounts: &dyn Accounts) -> Result<Step, Refused> {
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
    /// The acknowledgement of a refusal is one byte; anything else is no answer at all.
    fn or_malformed(self, message: &[u8], mechanism: Mechanism) -> Refused {
        if message == bearer::ACKNOWLEDGED { self } else { Refused::credentials(mechanism, self.why) }
    }
}

fn plain_login(message: &[u8], accounts: &dyn Accounts) -> Result<Step, Refused> {
    let plain::Message { authorization_id, user, password } = plain::parse(message).map_err(Refused::with_message)?;
    // S26: an unknown user and a wrong password are the same to the client.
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

/// The secret that a client logs in with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credentials {
    /// A user's name and password.
    Password {
        /// The name, or the id of a delegation token.
        user: String,
        /// The password, or the HMAC of the token.
        password: Secret,
        /// Whether they are a delegation token's.
        is_token: bool,
    },
    /// A token of an identity provider.
    Bearer(Secret),
}

/// The client's side of one login.
#[derive(Debug)]
pub struct ClientLogin(ClientState);

#[derive(Debug)]
enum ClientState {
    /// One message says everything.
    Once(Vec<u8>),
    Scram(Client),
}

impl ClientLogin {
    /// Begins one; `nonce` is printable text without a comma that was never used.
    ///
    /// # Errors
    /// When the credentials are of another kind than the mechanism's.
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

    /// The first message.
    #[must_use]
    pub fn first(&self) -> Vec<u8> {
        match &self.0 {
            ClientState::Once(message) => message.clone(),
            ClientState::Scram(client) => client.first(),
        }
    }

    /// Answers a message of the server; `None` when there is nothing more to say.
    ///
    /// # Errors
    /// Why the server is not to be trusted, or has refused.
    pub fn respond(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>, AuthError> {
        match &mut self.0 {
            ClientState::Once(_) if message.is_empty() => Ok(None),
            // RFC 7628: the server's refusal has to be acknowledged before it says so with an error.
            ClientState::Once(_) => Ok(Some(bearer::ACKNOWLEDGED.to_vec())),
            ClientState::Scram(client) => client.respond(message),
        }
    }
}

#[cfg(test)]
mod tests;
