//! SASL authentication of a connection: SaslHandshake and SaslAuthenticate.
//!
//! Any failure closes the connection. On an authenticated connection, the same two requests re-authenticate it
//! (KIP-368) as the same user.

use super::KnownUsers;
use crate::Broker;
use crate::request::caller::{AuthenticationMethod, Caller};
use crate::request::reply_to::ReplyTo;
use crate::request::sasl_state::VerifiedLogin;
use crate::request::session::Session;
use auth::{AuthenticatedClient, AuthenticationFailure, Mechanism, SaslServer, SaslStepResult};
use blocking_calls::BlockingCalls;
use network::{ConnectionContext, OutgoingResponse, Reply};
use protocol::ApiKey;
use protocol::messages::sasl_authenticate_request::SaslAuthenticateRequest;
use protocol::messages::sasl_authenticate_response::SaslAuthenticateResponse;
use protocol::messages::sasl_handshake_request::SaslHandshakeRequest;
use protocol::messages::sasl_handshake_response::SaslHandshakeResponse;
use std::borrow::Cow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use types::{ErrorCode, MonotonicTime};

/// The maximum size of a PLAIN message that waits for a worker thread. It bounds the memory of the queue.
const QUEUED_MESSAGE_BYTES_MAX: usize = 16 << 10;

static PASSWORD_CHECKS: BlockingCalls = BlockingCalls::new("password-check");

/// The response to a SASL token and the session lifetime in ms, which is 0 if unlimited.
type TokenResult = Result<(Vec<u8>, i64), AuthenticationFailure>;

/// How a client sends its SASL tokens.
#[derive(Clone, Copy)]
enum Framing {
    SaslAuthenticate,
    /// Only a length prefix, as after SaslHandshake v0.
    Raw,
}

/// Handles SaslHandshake, in which the client chooses a mechanism.
pub(crate) fn handle_handshake(
    broker: &Broker,
    caller: &Caller,
    cx: &mut ConnectionContext<Session>,
    request: &SaslHandshakeRequest<'_>,
) -> Reply {
    let mechanisms: Vec<Mechanism> = broker.authentication.mechanisms(&cx.peer.listener);
    let response = |code: ErrorCode| SaslHandshakeResponse {
        error_code: code.code(),
        mechanisms: mechanisms
            .iter()
            .map(|mechanism| Cow::Borrowed(mechanism.name()))
            .collect(),
    };
    // As in Kafka, an authenticated connection can re-authenticate only if its session has an expiration time.
    let login = cx
        .session
        .sasl()
        .filter(|login| !login.is_authenticated() || login.reauth_deadline.is_some());
    let Some(login) = login else {
        return caller.reply_now(&response(ErrorCode::IllegalSaslState));
    };
    let Some(mechanism) = mechanisms
        .iter()
        .find(|mechanism| mechanism.name() == request.mechanism)
    else {
        let error_response = caller.encode_delayed(&response(ErrorCode::UnsupportedSaslMechanism));
        let reason = format!(
            "the client requested SASL mechanism {}, which is not enabled on this listener",
            request.mechanism
        );
        return close_reply(error_response, reason);
    };
    login.exchange.replace(Some(SaslServer::new(*mechanism)));
    login.uses_raw_tokens = caller.version() == 0;
    caller.reply_now(&response(ErrorCode::None))
}

/// Handles SaslAuthenticate, which carries the mechanism's next token.
pub(crate) fn handle_authenticate(
    broker: &Arc<Broker>,
    caller: &Caller,
    cx: &mut ConnectionContext<Session>,
    request: &SaslAuthenticateRequest<'_>,
) -> Reply {
    if cx
        .session
        .sasl()
        .is_none_or(|login| login.exchange.borrow().is_none())
    {
        let detail = "SaslAuthenticate request received after successful authentication";
        return caller.reply_now(&SaslAuthenticateResponse {
            error_code: ErrorCode::IllegalSaslState.code(),
            error_message: Some(Cow::Borrowed(detail)),
            ..SaslAuthenticateResponse::default()
        });
    }
    handle_token(
        broker,
        caller,
        cx,
        &request.auth_bytes,
        Framing::SaslAuthenticate,
    )
}

/// Handles a raw SASL token without Kafka request framing. The response is raw too.
pub(crate) fn handle_raw_token(
    broker: &Arc<Broker>,
    cx: &mut ConnectionContext<Session>,
    message: &[u8],
) -> Reply {
    let to = ReplyTo {
        key: ApiKey::SaslAuthenticate,
        version: 0,
        correlation_id: 0,
    };
    let caller = cx.session.caller_for_request(None, to);
    handle_token(broker, &caller, cx, message, Framing::Raw)
}

fn handle_token(
    broker: &Broker,
    caller: &Caller,
    cx: &mut ConnectionContext<Session>,
    message: &[u8],
    framing: Framing,
) -> Reply {
    if let Some(reply) = handle_kerberos_ticket(broker, caller, cx, message, framing) {
        return reply;
    }
    let result = match LoginStep::take_from(broker, cx) {
        Ok(step) if step.accounts.hashes_passwords() => {
            return check_password_on_worker(caller, cx, step, message, framing);
        }
        Ok(step) => step.run(message).map(|outcome| match outcome {
            StepOutcome::Continue(challenge, exchange) => {
                if let Some(sasl) = cx.session.sasl() {
                    sasl.exchange.replace(Some(exchange));
                }
                (challenge, 0)
            }
            StepOutcome::Done(response, login) => {
                cx.session.apply_login(login);
                response
            }
        }),
        Err(failure) => Err(failure),
    };
    token_reply(broker.authentication.failure_delay, caller, framing, result)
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
    let (caller, delay) = (caller.clone(), step.accounts.authentication.failure_delay);
    let invalid = |detail: String| {
        Err(AuthenticationFailure::invalid_credentials(
            Mechanism::Plain,
            Some(detail),
        ))
    };
    if message.len() > QUEUED_MESSAGE_BYTES_MAX {
        let detail =
            format!("the user name and password are longer than {QUEUED_MESSAGE_BYTES_MAX} bytes");
        return token_reply(delay, &caller, framing, invalid(detail));
    }
    let verified = cx
        .session
        .sasl()
        .map(|sasl| Rc::clone(&sasl.verified))
        .unwrap_or_default();
    let message = message.to_vec();
    Reply::Blocking(Box::pin(async move {
        let result = match PASSWORD_CHECKS.run(move || step.run(&message)).await {
            Ok(Ok(StepOutcome::Done(response, login))) => {
                verified.replace(Some(login));
                Ok(response)
            }
            Ok(Ok(StepOutcome::Continue(..))) => invalid("PLAIN has only one message".to_owned()),
            Ok(Err(failure)) => Err(failure),
            // Clients give up after an error response, but reconnect after a disconnect.
            Err(error) => {
                return close_after_delay(
                    delay,
                    &caller,
                    None,
                    format!("cannot check a password: {error}"),
                );
            }
        };
        token_reply(delay, &caller, framing, result)
    }))
}

/// Validates the first token of a GSSAPI exchange on another thread, because that reads the keytab and writes to the
/// replay cache. The client is not authenticated until a later token. Returns `None` for any other token.
fn handle_kerberos_ticket(
    broker: &Broker,
    caller: &Caller,
    cx: &mut ConnectionContext<Session>,
    token: &[u8],
    framing: Framing,
) -> Option<Reply> {
    let exchange = &cx.session.sasl()?.exchange;
    if !exchange.borrow().as_ref()?.expects_kerberos_ticket() {
        return None;
    }
    let listeners = broker.authentication.listeners.load();
    let gssapi = listeners
        .get(&*cx.peer.listener)?
        .mechanisms
        .get(&Mechanism::Gssapi)?
        .gssapi
        .as_ref()?;
    let (ticket, name_rules) = (
        gssapi.acceptor.accept(token),
        Arc::clone(&gssapi.name_rules),
    );
    let (exchange, caller, delay) = (
        Rc::clone(exchange),
        caller.clone(),
        broker.authentication.failure_delay,
    );
    exchange.replace(None);
    Some(Reply::Blocking(Box::pin(async move {
        let continued = match ticket.await {
            Ok(ticket) => SaslServer::for_kerberos_ticket(ticket, &name_rules),
            // Clients give up after an error response, but reconnect after a disconnect.
            Err(error) if error.is_retriable => {
                return close_after_delay(
                    delay,
                    &caller,
                    None,
                    format!("authentication failed: {error}"),
                );
            }
            Err(error) => Err(AuthenticationFailure::invalid_credentials(
                Mechanism::Gssapi,
                Some(error.message),
            )),
        };
        let result = continued.map(|(server, challenge)| {
            exchange.replace(Some(server));
            (challenge, 0)
        });
        token_reply(delay, &caller, framing, result)
    })))
}

fn token_reply(
    failure_delay: Duration,
    caller: &Caller,
    framing: Framing,
    result: TokenResult,
) -> Reply {
    match (result, framing) {
        (Ok((message, session_lifetime_ms)), Framing::SaslAuthenticate) => {
            caller.reply_now(&SaslAuthenticateResponse {
                auth_bytes: Cow::Owned(message),
                session_lifetime_ms,
                ..SaslAuthenticateResponse::default()
            })
        }
        (Ok((challenge, _)), Framing::Raw) => {
            // The conversion cannot fail, because a SASL challenge has at most a few hundred bytes.
            let size = u32::try_from(challenge.len()).unwrap_or(0).to_be_bytes();
            Reply::Ready(OutgoingResponse::from_bytes(
                [&size[..], &challenge].concat(),
            ))
        }
        (Err(AuthenticationFailure { message, detail }), framing) => {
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
    }
}

/// Everything that processing one SASL token needs, detached from the connection so that another thread can do it.
struct LoginStep {
    exchange: SaslServer,
    accounts: KnownUsers,
    /// The connection's user, if it re-authenticates.
    previous_user: Option<String>,
    now: MonotonicTime,
}

enum StepOutcome {
    /// The challenge for the client, and the exchange that awaits its next token.
    Continue(Vec<u8>, SaslServer),
    /// The last message for the client with the session lifetime in ms, and the login.
    Done((Vec<u8>, i64), VerifiedLogin),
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
        broker: &Broker,
        cx: &mut ConnectionContext<Session>,
    ) -> Result<LoginStep, AuthenticationFailure> {
        let taken = cx
            .session
            .sasl()
            .and_then(|sasl| Some((sasl.exchange.take()?, sasl.user.clone())));
        let (exchange, previous_user) =
            taken.ok_or_else(|| login_failure("no SASL mechanism was selected"))?;
        let accounts = broker.authentication.known_users(
            &broker.context,
            &cx.peer.listener,
            exchange.mechanism(),
        );
        let accounts = accounts
            .ok_or_else(|| login_failure("the SASL mechanism is not enabled on this listener"))?;
        Ok(LoginStep {
            exchange,
            accounts,
            previous_user,
            now: broker.context.clock.monotonic(),
        })
    }

    fn run(self, message: &[u8]) -> Result<StepOutcome, AuthenticationFailure> {
        let LoginStep {
            mut exchange,
            accounts,
            previous_user,
            now,
        } = self;
        let (last_message, client) = match exchange.step(message, &accounts)? {
            SaslStepResult::Continue(challenge) => {
                return Ok(StepOutcome::Continue(challenge, exchange));
            }
            SaslStepResult::Done(last_message, client) => (last_message, client),
        };
        let AuthenticatedClient {
            user,
            credential_expiry_ms,
            via_delegation_token,
        } = client;
        if config::is_certificate_only_user(
            accounts
                .authentication
                .config
                .value(config::CERTIFICATE_ONLY_USERS),
            &user,
        ) {
            let reason = format!(
                "{user} can log in only with a certificate ({})",
                config::CERTIFICATE_ONLY_USERS
            );
            return Err(login_failure(format!("Authentication failed: {reason}")));
        }
        // Re-authentication must not change the user, because requests still pending on the connection were sent by the
        // previous user (attack S32 in `docs/internals/attacks.md`).
        if let Some(before) = previous_user.filter(|before| *before != user) {
            let message = format!(
                "Cannot change principals during re-authentication from User.{before}: User.{user}"
            );
            return Err(login_failure(message));
        }
        let of_token =
            credential_expiry_ms.map(|expiry_ms| expiry_ms.saturating_sub(accounts.now_ms).max(0));
        let lifetime_ms = of_token
            .into_iter()
            .chain(accounts.mechanism_config().session_ms)
            .min();
        let method = if via_delegation_token {
            AuthenticationMethod::Token
        } else {
            AuthenticationMethod::UserCredentials
        };
        let login = VerifiedLogin {
            user,
            method,
            reauth_deadline: lifetime_ms.map(|millis| now.plus_millis(millis)),
        };
        Ok(StepOutcome::Done(
            (last_message, lifetime_ms.unwrap_or(0)),
            login,
        ))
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
