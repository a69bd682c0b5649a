//! SASL authentication of a connection: SaslHandshake and SaslAuthenticate.
//!
//! Any failure closes the connection. On an authenticated connection, the same two requests re-authenticate it
//! (KIP-368) as the same user.

use crate::Broker;
use crate::request::answer::ReplyTo;
use crate::request::caller::{AuthenticationMethod, Caller, Principal};
use crate::request::session::Session;
use auth::{Authenticated, Mechanism, Refused, ServerLogin, Step};
use network::{ConnContext, OutgoingResponse, Reply};
use protocol::ApiKey;
use protocol::messages::sasl_authenticate_request::SaslAuthenticateRequest;
use protocol::messages::sasl_authenticate_response::SaslAuthenticateResponse;
use protocol::messages::sasl_handshake_request::SaslHandshakeRequest;
use protocol::messages::sasl_handshake_response::SaslHandshakeResponse;
use std::borrow::Cow;
use std::sync::Arc;
use types::ErrorCode;

/// Handles SaslHandshake, in which the client chooses a mechanism.
pub(crate) fn handshake(
    broker: &Broker,
    caller: &Caller,
    cx: &mut ConnContext<Session>,
    request: &SaslHandshakeRequest<'_>,
) -> Reply {
    let mechanisms: Vec<Mechanism> = broker.authentication.mechanisms(&cx.peer.listener);
    let response = |code: ErrorCode| SaslHandshakeResponse {
        error_code: code.code(),
        mechanisms: mechanisms.iter().map(|mechanism| Cow::Borrowed(mechanism.name())).collect(),
    };
    // As in Kafka, a session that never expires cannot be re-authenticated.
    let login = cx.session.login().filter(|login| !login.is_done() || login.ends.is_some());
    let Some(login) = login else { return caller.now(&response(ErrorCode::IllegalSaslState)) };
    let Some(mechanism) = mechanisms.iter().find(|mechanism| mechanism.name() == request.mechanism) else {
        let refusal = caller.later(&response(ErrorCode::UnsupportedSaslMechanism));
        let reason =
            format!("the client requested SASL mechanism {}, which this listener does not serve", request.mechanism);
        return ended(refusal, reason);
    };
    login.exchange = Some(ServerLogin::new(*mechanism));
    login.is_bare = caller.version() == 0;
    caller.now(&response(ErrorCode::None))
}

/// Handles SaslAuthenticate, which carries the mechanism's next token.
pub(crate) fn authenticate(
    broker: &Arc<Broker>,
    caller: &Caller,
    cx: &mut ConnContext<Session>,
    request: &SaslAuthenticateRequest<'_>,
) -> Reply {
    if cx.session.login().is_none_or(|login| login.exchange.is_none()) {
        let why = "SaslAuthenticate request received after successful authentication";
        return caller.now(&SaslAuthenticateResponse {
            error_code: ErrorCode::IllegalSaslState.code(),
            error_message: Some(Cow::Borrowed(why)),
            ..SaslAuthenticateResponse::default()
        });
    }
    match step(broker, cx, &request.auth_bytes) {
        Ok((message, session_lifetime_ms)) => caller.now(&SaslAuthenticateResponse {
            auth_bytes: Cow::Owned(message),
            session_lifetime_ms,
            ..SaslAuthenticateResponse::default()
        }),
        Err(Refused { message, why }) => {
            let reason = format!("authentication failed: {}", why.as_ref().unwrap_or(&message));
            let refusal = caller.later(&SaslAuthenticateResponse {
                error_code: ErrorCode::SaslAuthenticationFailed.code(),
                error_message: Some(Cow::Owned(message)),
                ..SaslAuthenticateResponse::default()
            });
            after_a_while(broker, caller, refusal, reason)
        }
    }
}

/// Handles a raw SASL token without Kafka request framing. The response is raw too.
pub(crate) fn bare_message(broker: &Arc<Broker>, cx: &mut ConnContext<Session>, message: &[u8]) -> Reply {
    match step(broker, cx, message) {
        Ok((answer, _)) => {
            // A response is only as long as one or two hashes.
            let size = u32::try_from(answer.len()).unwrap_or(0).to_be_bytes();
            Reply::Now(OutgoingResponse::from_bytes([&size[..], &answer].concat()))
        }
        Err(Refused { message, why }) => {
            let to = ReplyTo { key: ApiKey::SaslAuthenticate, version: 0, correlation_id: 0 };
            let caller = cx.session.caller(None, to);
            after_a_while(broker, &caller, None, format!("authentication failed: {}", why.unwrap_or(message)))
        }
    }
}

/// Processes one SASL token. Returns the response and the session lifetime in ms, which is 0 if unlimited.
fn step(broker: &Broker, cx: &mut ConnContext<Session>, message: &[u8]) -> Result<(Vec<u8>, i64), Refused> {
    let listener = Arc::clone(&cx.peer.listener);
    let failed = |why: &str| Refused { message: why.to_owned(), why: None };
    let exchange = cx.session.login().and_then(|login| login.exchange.take());
    let mut exchange = exchange.ok_or_else(|| failed("no SASL mechanism was selected"))?;
    let mechanism = exchange.mechanism();
    let accounts = broker.authentication.accounts(&broker.context, &listener, mechanism);
    let accounts = accounts.ok_or_else(|| failed("the listener does not serve the mechanism"))?;
    let authenticated = match exchange.step(message, &accounts)? {
        Step::Continue(answer) => {
            if let Some(login) = cx.session.login() {
                login.exchange = Some(exchange);
            }
            return Ok((answer, 0));
        }
        Step::Done(answer, authenticated) => (answer, authenticated),
    };
    let (answer, Authenticated { user, ends_ms, by_token }) = authenticated;
    let of_token = ends_ms.map(|ends_ms| ends_ms.saturating_sub(accounts.now_ms).max(0));
    let lifetime_ms = of_token.into_iter().chain(accounts.users().session_ms).min();
    let proof = if by_token { AuthenticationMethod::Token } else { AuthenticationMethod::Own };
    finish(broker, cx, user, proof, lifetime_ms)?;
    Ok((answer, lifetime_ms.unwrap_or(0)))
}

fn finish(
    broker: &Broker,
    cx: &mut ConnContext<Session>,
    user: String,
    proof: AuthenticationMethod,
    lifetime_ms: Option<i64>,
) -> Result<(), Refused> {
    if let Some(login) = cx.session.login() {
        // S32: any request still pending on the connection was sent by the previous user.
        if login.user.as_ref().is_some_and(|before| *before != user) {
            let before = login.user.as_deref().unwrap_or_default();
            let message = format!("Cannot change principals during re-authentication from User.{before}: User.{user}");
            return Err(Refused { message, why: None });
        }
        login.user = Some(user.clone());
        login.ends = lifetime_ms.map(|millis| broker.context.clock.monotonic().plus_millis(millis));
    }
    cx.session.become_user(Principal::user(user), proof);
    Ok(())
}

/// Closes the connection with `refusal` after a delay that slows down password guessing (KIP-306). Nothing else is read
/// in the meantime.
fn after_a_while(broker: &Broker, caller: &Caller, refusal: Option<OutgoingResponse>, reason: String) -> Reply {
    let (caller, delay) = (caller.clone(), broker.authentication.failure_delay);
    Reply::Undecided(Box::pin(async move {
        let _time_is_over = caller.timers().within(delay, std::future::pending::<()>()).await;
        ended(refusal, reason)
    }))
}

fn ended(refusal: Option<OutgoingResponse>, reason: String) -> Reply {
    match refusal {
        Some(refusal) => Reply::Last(refusal, reason),
        None => Reply::Close(reason),
    }
}
