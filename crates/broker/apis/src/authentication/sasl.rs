//! SASL authentication of a connection: SaslHandshake and SaslAuthenticate.
//!
//! Any failure closes the connection. On an authenticated connection, the same two requests re-authenticate it
//! (KIP-368) as the same user.

use super::{Authentication, KnownUsers};
use crate::request::caller::Caller;
use crate::request::identity::AuthenticationMethod;
use crate::request::open_logins::{Credential, Login, OpenLogin};
use crate::request::reply_to::ReplyTo;
use crate::request::sasl_state::VerifiedLogin;
use crate::request::session::Session;
use auth::{AuthenticatedClient, AuthenticationFailure, Mechanism, SaslServer, SaslStepResult};
use blocking_calls::BlockingCalls;
use network::{ConnectionCloser, ConnectionContext, OutgoingResponse, Reply};
use node_context::NodeContext;
use protocol::ApiKey;
use protocol::messages::sasl_authenticate_request::SaslAuthenticateRequest;
use protocol::messages::sasl_authenticate_response::SaslAuthenticateResponse;
use protocol::messages::sasl_handshake_request::SaslHandshakeRequest;
use protocol::messages::sasl_handshake_response::SaslHandshakeResponse;
use std::borrow::Cow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use types::{ErrorCode, MonotonicTime, Timestamp};

/// The maximum size of a PLAIN message that waits for a worker thread. It bounds the memory of the queue.
const QUEUED_MESSAGE_BYTES_MAX: usize = 16 << 10;

static PASSWORD_CHECKS: BlockingCalls = BlockingCalls::new("password-check");

/// The parts of a node that a SASL exchange needs.
#[derive(Clone, Copy)]
pub(crate) struct SaslNode<'a> {
    pub(crate) authentication: &'a Arc<Authentication>,
    pub(crate) context: &'a NodeContext,
}

/// The response to a SASL token.
struct TokenResponse {
    message: Vec<u8>,
    /// The session lifetime, which is 0 if it is unlimited or the exchange continues.
    session_lifetime_ms: i64,
}

impl TokenResponse {
    fn challenge(message: Vec<u8>) -> Self {
        Self {
            message,
            session_lifetime_ms: 0,
        }
    }
}

type TokenResult = Result<TokenResponse, AuthenticationFailure>;

/// How a client sends its SASL tokens.
#[derive(Clone, Copy)]
enum Framing {
    SaslAuthenticate,
    /// Only a length prefix, as after SaslHandshake v0.
    Raw,
}

/// Handles SaslHandshake, in which the client chooses a mechanism.
pub(crate) fn handle_handshake(
    node: SaslNode<'_>,
    caller: &Caller,
    cx: &mut ConnectionContext<Session>,
    request: &SaslHandshakeRequest<'_>,
) -> Reply {
    let mechanisms: Vec<Mechanism> = node.authentication.mechanisms(&cx.peer.listener);
    let response = |code| handshake_response(&mechanisms, code);

    let Some(sasl) = cx.session.sasl() else {
        return caller.reply_now(&response(ErrorCode::IllegalSaslState));
    };

    // As in Kafka, an authenticated connection can re-authenticate only if its session has an expiration time.
    if sasl.is_authenticated() && sasl.reauth_deadline.is_none() {
        return caller.reply_now(&response(ErrorCode::IllegalSaslState));
    }

    let requested = mechanisms
        .iter()
        .find(|mechanism| mechanism.name() == request.mechanism);
    let Some(mechanism) = requested else {
        let error_response = caller.encode_delayed(&response(ErrorCode::UnsupportedSaslMechanism));
        let reason = format!(
            "the client requested SASL mechanism {}, which is not enabled on this listener",
            request.mechanism
        );
        return close_reply(error_response, reason);
    };

    sasl.exchange.replace(Some(SaslServer::new(*mechanism)));
    // After a version 0 handshake, the client sends its tokens without SaslAuthenticate requests (KIP-152).
    sasl.uses_raw_tokens = caller.version() == 0;
    caller.reply_now(&response(ErrorCode::None))
}

fn handshake_response(enabled: &[Mechanism], code: ErrorCode) -> SaslHandshakeResponse<'static> {
    SaslHandshakeResponse {
        error_code: code.code(),
        mechanisms: enabled
            .iter()
            .map(|mechanism| Cow::Borrowed(mechanism.name()))
            .collect(),
    }
}

/// Handles SaslAuthenticate, which carries the mechanism's next token.
pub(crate) fn handle_authenticate(
    node: SaslNode<'_>,
    caller: &Caller,
    cx: &mut ConnectionContext<Session>,
    request: &SaslAuthenticateRequest<'_>,
) -> Reply {
    let is_exchange_in_progress = cx
        .session
        .sasl()
        .is_some_and(|sasl| sasl.exchange.borrow().is_some());
    if !is_exchange_in_progress {
        let detail = "SaslAuthenticate request received after successful authentication";
        return caller.reply_now(&SaslAuthenticateResponse {
            error_code: ErrorCode::IllegalSaslState.code(),
            error_message: Some(Cow::Borrowed(detail)),
            ..SaslAuthenticateResponse::default()
        });
    }

    handle_token(
        node,
        caller,
        cx,
        &request.auth_bytes,
        Framing::SaslAuthenticate,
    )
}

/// Handles a raw SASL token without Kafka request framing. The response is raw too.
pub(crate) fn handle_raw_token(
    node: SaslNode<'_>,
    cx: &mut ConnectionContext<Session>,
    message: &[u8],
) -> Reply {
    let to = ReplyTo {
        key: ApiKey::SaslAuthenticate,
        version: 0,
        correlation_id: 0,
    };
    let caller = cx.session.caller_for_request(None, to);
    handle_token(node, &caller, cx, message, Framing::Raw)
}

/// Passes a token to the connection's SASL exchange. Logs the client in if that completes the exchange.
fn handle_token(
    node: SaslNode<'_>,
    caller: &Caller,
    cx: &mut ConnectionContext<Session>,
    message: &[u8],
    framing: Framing,
) -> Reply {
    if let Some(reply) = handle_kerberos_ticket(node, caller, cx, message, framing) {
        return reply;
    }

    let failure_delay = node.authentication.failure_delay;
    let step = match LoginStep::take_from(node, cx) {
        Ok(step) => step,
        Err(failure) => return token_reply(failure_delay, caller, framing, Err(failure)),
    };

    if step.accounts.hashes_passwords() {
        return check_password_on_worker(caller, cx, step, message, framing);
    }

    let result = match step.run(message) {
        Ok(StepOutcome::Continue(challenge, exchange)) => {
            if let Some(sasl) = cx.session.sasl() {
                sasl.exchange.replace(Some(exchange));
            }
            Ok(TokenResponse::challenge(challenge))
        }
        Ok(StepOutcome::Done(response, login)) => {
            cx.session.apply_login(login);
            Ok(response)
        }
        Err(failure) => Err(failure),
    };

    token_reply(failure_delay, caller, framing, result)
}

/// Checks a PLAIN password against SCRAM credentials on another thread. On the event loop, an unauthenticated client
/// could delay all other connections with key derivations. The connection reads no requests until the check ends.
fn check_password_on_worker(
    caller: &Caller,
    cx: &mut ConnectionContext<Session>,
    step: LoginStep,
    message: &[u8],
    framing: Framing,
) -> Reply {
    let failure_delay = step.accounts.authentication.failure_delay;
    if message.len() > QUEUED_MESSAGE_BYTES_MAX {
        let detail =
            format!("the user name and password are longer than {QUEUED_MESSAGE_BYTES_MAX} bytes");
        return token_reply(failure_delay, caller, framing, Err(plain_failure(detail)));
    }

    // The connection picks up the login from this slot once the check has succeeded.
    let verified_login = match cx.session.sasl() {
        Some(sasl) => Rc::clone(&sasl.verified),
        None => Rc::default(),
    };
    let caller = caller.clone();
    let message = message.to_vec();

    Reply::Blocking(Box::pin(async move {
        let outcome = match PASSWORD_CHECKS.run(move || step.run(&message)).await {
            Ok(outcome) => outcome,
            // Clients give up after an error response, but reconnect after a disconnect.
            Err(error) => {
                let reason = format!("cannot check a password: {error}");
                return close_after_delay(failure_delay, &caller, None, reason);
            }
        };

        let result = match outcome {
            Ok(StepOutcome::Done(response, login)) => {
                verified_login.replace(Some(login));
                Ok(response)
            }
            Ok(StepOutcome::Continue(..)) => {
                Err(plain_failure("PLAIN has only one message".to_owned()))
            }
            Err(failure) => Err(failure),
        };

        token_reply(failure_delay, &caller, framing, result)
    }))
}

fn plain_failure(detail: String) -> AuthenticationFailure {
    AuthenticationFailure::invalid_credentials(Mechanism::Plain, Some(detail))
}

/// Validates the first token of a GSSAPI exchange on another thread, because that reads the keytab and writes to the
/// replay cache. The client is not authenticated until a later token. Returns `None` for any other token.
fn handle_kerberos_ticket(
    node: SaslNode<'_>,
    caller: &Caller,
    cx: &mut ConnectionContext<Session>,
    token: &[u8],
    framing: Framing,
) -> Option<Reply> {
    let exchange = &cx.session.sasl()?.exchange;
    if !exchange.borrow().as_ref()?.expects_kerberos_ticket() {
        return None;
    }

    let listeners = node.authentication.listeners.load();
    let mechanisms = &listeners.get(&*cx.peer.listener)?.mechanisms;
    let gssapi = mechanisms.get(&Mechanism::Gssapi)?.gssapi.as_ref()?;
    let validation = gssapi.acceptor.accept(token);

    let name_rules = Arc::clone(&gssapi.name_rules);
    let failure_delay = node.authentication.failure_delay;
    let caller = caller.clone();

    // The connection has an exchange again only if the ticket is accepted.
    let exchange = Rc::clone(exchange);
    exchange.replace(None);

    Some(Reply::Blocking(Box::pin(async move {
        let accepted = match validation.await {
            Ok(ticket) => SaslServer::for_kerberos_ticket(ticket, &name_rules),
            // Clients give up after an error response, but reconnect after a disconnect.
            Err(error) if error.is_retriable => {
                let reason = format!("authentication failed: {error}");
                return close_after_delay(failure_delay, &caller, None, reason);
            }
            Err(error) => Err(AuthenticationFailure::invalid_credentials(
                Mechanism::Gssapi,
                Some(error.message),
            )),
        };

        let result = match accepted {
            Ok((server, challenge)) => {
                exchange.replace(Some(server));
                Ok(TokenResponse::challenge(challenge))
            }
            Err(failure) => Err(failure),
        };

        token_reply(failure_delay, &caller, framing, result)
    })))
}

/// Returns the reply to a token in the client's framing. A failure closes the connection after `failure_delay`.
fn token_reply(
    failure_delay: Duration,
    caller: &Caller,
    framing: Framing,
    result: TokenResult,
) -> Reply {
    let response = match result {
        Ok(response) => response,
        Err(failure) => return failure_reply(failure_delay, caller, framing, failure),
    };

    match framing {
        Framing::SaslAuthenticate => caller.reply_now(&SaslAuthenticateResponse {
            auth_bytes: Cow::Owned(response.message),
            session_lifetime_ms: response.session_lifetime_ms,
            ..SaslAuthenticateResponse::default()
        }),
        Framing::Raw => {
            // The conversion cannot fail, because a SASL challenge has at most a few hundred bytes.
            let size = u32::try_from(response.message.len())
                .unwrap_or(0)
                .to_be_bytes();
            let frame = [&size[..], &response.message].concat();
            Reply::Ready(OutgoingResponse::from_bytes(frame))
        }
    }
}

/// Closes the connection after `failure_delay`. Raw framing has no way to send the error to the client first.
fn failure_reply(
    failure_delay: Duration,
    caller: &Caller,
    framing: Framing,
    failure: AuthenticationFailure,
) -> Reply {
    let AuthenticationFailure { message, detail } = failure;
    let reason = format!(
        "authentication failed: {}",
        detail.as_ref().unwrap_or(&message)
    );

    let error_response = match framing {
        Framing::Raw => None,
        Framing::SaslAuthenticate => caller.encode_delayed(&SaslAuthenticateResponse {
            error_code: ErrorCode::SaslAuthenticationFailed.code(),
            error_message: Some(Cow::Owned(message)),
            ..SaslAuthenticateResponse::default()
        }),
    };

    close_after_delay(failure_delay, caller, error_response, reason)
}

/// Everything that processing one SASL token needs, detached from the connection so that another thread can do it.
struct LoginStep {
    exchange: SaslServer,
    accounts: KnownUsers,
    /// The connection's user, if it re-authenticates.
    previous_user: Option<String>,
    is_on_node_listener: bool,
    closer: ConnectionCloser,
    now: MonotonicTime,
}

enum StepOutcome {
    /// The challenge for the client, and the exchange that awaits its next token.
    Continue(Vec<u8>, SaslServer),
    /// The last response for the client, and the login.
    Done(TokenResponse, VerifiedLogin),
}

fn login_failure(message: impl Into<String>) -> AuthenticationFailure {
    AuthenticationFailure {
        message: message.into(),
        detail: None,
    }
}

impl LoginStep {
    /// Takes the exchange in progress from the connection.
    fn take_from(
        node: SaslNode<'_>,
        cx: &mut ConnectionContext<Session>,
    ) -> Result<LoginStep, AuthenticationFailure> {
        let no_mechanism = || login_failure("no SASL mechanism was selected");
        let sasl = cx.session.sasl().ok_or_else(no_mechanism)?;
        let exchange = sasl.exchange.take().ok_or_else(no_mechanism)?;
        let previous_user = sasl.user.clone();

        let accounts =
            node.authentication
                .known_users(node.context, &cx.peer.listener, exchange.mechanism());
        let accounts = accounts
            .ok_or_else(|| login_failure("the SASL mechanism is not enabled on this listener"))?;

        let is_on_node_listener = cx.session.is_on_controller_listener()
            || *cx.peer.listener == *node.context.inter_broker_listener;

        Ok(LoginStep {
            exchange,
            accounts,
            previous_user,
            is_on_node_listener,
            closer: cx.closer.clone(),
            now: node.context.clock.monotonic(),
        })
    }

    /// Processes the client's token. If that completes the exchange, checks that the user may log in.
    fn run(mut self, message: &[u8]) -> Result<StepOutcome, AuthenticationFailure> {
        let challenged = self
            .exchange
            .challenged_account()
            .map(|(name, credential)| (name.to_owned(), credential.stored_key.clone()));

        let (last_message, client) = match self.exchange.step(message, &self.accounts)? {
            SaslStepResult::Continue(challenge) => {
                return Ok(StepOutcome::Continue(challenge, self.exchange));
            }
            SaslStepResult::Done(last_message, client) => (last_message, client),
        };

        self.check_user(&client.user)?;
        let open_login = match self.proven_credential(&client, challenged) {
            Some(credential) => Some(self.watch(&client.user, credential)?),
            None => None,
        };

        let lifetime_ms = self.session_lifetime_ms(&client);
        let method = if client.via_delegation_token {
            AuthenticationMethod::Token
        } else {
            AuthenticationMethod::UserCredentials
        };

        let response = TokenResponse {
            message: last_message,
            session_lifetime_ms: lifetime_ms.unwrap_or(0),
        };
        let login = VerifiedLogin {
            user: client.user,
            method,
            open_login,
            reauth_deadline: lifetime_ms.map(|millis| self.now.plus_millis(millis)),
        };
        Ok(StepOutcome::Done(response, login))
    }

    /// Returns the credential with which `client` has logged in, or `None` for Kerberos. `challenged` is the name and
    /// the stored key of a SCRAM exchange.
    fn proven_credential(
        &self,
        client: &AuthenticatedClient,
        challenged: Option<(String, Vec<u8>)>,
    ) -> Option<Credential> {
        match self.exchange.mechanism() {
            Mechanism::Scram(hash) => {
                let (name, stored_key) = challenged.expect("a SCRAM proof follows a challenge");
                Some(if client.via_delegation_token {
                    Credential::DelegationToken(name)
                } else {
                    Credential::Scram(hash, stored_key)
                })
            }
            Mechanism::Plain => self.accounts.matched_password.take(),
            Mechanism::OauthBearer => {
                // A token is accepted for a while after its expiry, to allow for clock skew.
                let expiry_ms = client.credential_expiry_ms?.max(self.accounts.now_ms);
                Some(Credential::Bearer(Timestamp(expiry_ms)))
            }
            Mechanism::Gssapi => None,
        }
    }

    /// Arranges for the connection to be closed when `credential` becomes invalid. Fails if it already has.
    fn watch(
        &self,
        user: &str,
        credential: Credential,
    ) -> Result<OpenLogin, AuthenticationFailure> {
        let login = Login {
            user: user.to_owned(),
            credential,
            is_on_node_listener: self.is_on_node_listener,
            closer: self.closer.clone(),
        };

        let open_logins = &self.accounts.authentication.open_logins;
        open_logins
            .register(login, Timestamp(self.accounts.now_ms))
            .map_err(|invalidity| {
                let detail = format!("{invalidity} during the login");
                AuthenticationFailure::invalid_credentials(self.exchange.mechanism(), Some(detail))
            })
    }

    /// Checks that a user with valid credentials may log in with SASL on this connection.
    fn check_user(&self, user: &str) -> Result<(), AuthenticationFailure> {
        let node_config = &self.accounts.authentication.config;
        let certificate_only_users = node_config.value(config::CERTIFICATE_ONLY_USERS);
        if config::is_certificate_only_user(certificate_only_users, user) {
            let reason = format!(
                "{user} can log in only with a certificate ({})",
                config::CERTIFICATE_ONLY_USERS
            );
            return Err(login_failure(format!("Authentication failed: {reason}")));
        }

        // Re-authentication must not change the user, because requests still pending on the connection were sent by the
        // previous user (attack S32 in `docs/internals/attacks.md`).
        if let Some(previous) = &self.previous_user
            && previous != user
        {
            let message = format!(
                "Cannot change principals during re-authentication from User.{previous}: User.{user}"
            );
            return Err(login_failure(message));
        }

        Ok(())
    }

    /// Returns the time until the credential expires or `connections.max.reauth.ms` passes, whichever is first.
    /// Returns `None` if neither applies.
    fn session_lifetime_ms(&self, client: &AuthenticatedClient) -> Option<i64> {
        let reauth_ms_max = self.accounts.mechanism_config().session_ms;
        let Some(expiry_ms) = client.credential_expiry_ms else {
            return reauth_ms_max;
        };

        let credential_lifetime_ms = expiry_ms.saturating_sub(self.accounts.now_ms).max(0);
        Some(credential_lifetime_ms.min(reauth_ms_max.unwrap_or(i64::MAX)))
    }
}

/// Waits for a delay that slows down password guessing (KIP-306), then sends `error_response` and closes the
/// connection. No further requests are read during the delay.
fn close_after_delay(
    delay: Duration,
    caller: &Caller,
    error_response: Option<OutgoingResponse>,
    reason: String,
) -> Reply {
    let caller = caller.clone();
    Reply::Blocking(Box::pin(async move {
        let _time_is_over = caller
            .timers()
            .timeout(delay, std::future::pending::<()>())
            .await;
        close_reply(error_response, reason)
    }))
}

fn close_reply(error_response: Option<OutgoingResponse>, reason: String) -> Reply {
    match error_response {
        Some(error_response) => Reply::RespondAndClose(error_response, reason),
        None => Reply::Close(reason),
    }
}
