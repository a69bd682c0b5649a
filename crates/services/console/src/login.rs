//! Browser side of an OIDC login: the redirect to the identity provider, and the callback with the authorization code.

use crate::ConsoleService;
use crate::oidc::{CALLBACK_PATH, OidcConfig, STATE_COOKIE};
use crate::query::Query;
use crate::response::HttpError;
use crate::session::set_cookie_header;
use auth::Credentials;
use axum::Extension;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use http_server::Request;
use std::sync::Arc;
use tokio::time::Instant;

/// Redirects the browser to the identity provider.
pub(crate) async fn start(
    Extension(service): Extension<Arc<ConsoleService>>,
    request: Request,
    query: Query,
) -> Response {
    let started = start_login(&service, &request, &query).await;
    started.unwrap_or_else(error_page)
}

/// Handles the identity provider's callback, and redirects the browser to the page that the user requested.
pub(crate) async fn finish(
    Extension(service): Extension<Arc<ConsoleService>>,
    request: Request,
    query: Query,
) -> Response {
    let finished = finish_login(&service, &request, &query).await;
    finished.unwrap_or_else(error_page)
}

/// Returns an error as plain text instead of JSON, because the browser shows it directly to the user.
fn error_page(failure: HttpError) -> Response {
    let status = match failure.status() {
        // A 401 would make the browser show its own password dialog.
        401 => 403,
        status => status,
    };

    http_server::Response::text(status, failure.message()).into_response()
}

fn oidc_config(service: &ConsoleService) -> Result<&OidcConfig, HttpError> {
    let message = "no identity provider is configured: set one with --console-oidc";
    let oidc = service.settings.oidc.as_deref();
    oidc.ok_or_else(|| HttpError::new(404, message))
}

fn redirect_to(page: &str, cookie: (&'static str, String)) -> Response {
    let headers = [("location", page.to_owned()), cookie];
    (StatusCode::SEE_OTHER, headers).into_response()
}

/// Returns the redirect URI registered with the provider.
fn redirect_uri(service: &ConsoleService, request: &Request) -> String {
    let base = service
        .settings
        .url
        .clone()
        .unwrap_or_else(|| request.base_url("localhost"));
    format!(
        "{}{}{CALLBACK_PATH}",
        base.trim_end_matches('/'),
        service.settings.path_prefix()
    )
}

async fn start_login(
    service: &ConsoleService,
    request: &Request,
    query: &Query,
) -> Result<Response, HttpError> {
    let oidc = oidc_config(service)?;

    let prefix = service.settings.path_prefix();
    let then = query.get("then").unwrap_or(&prefix);
    let (state, page) = service
        .pending_logins
        .start(oidc, &redirect_uri(service, request), then)
        .await?;

    let secure = if request.is_secure() { "; Secure" } else { "" };
    let cookie = format!(
        "{STATE_COOKIE}={state}; Path={prefix}/api/login; Max-Age=600; HttpOnly; SameSite=Lax{secure}"
    );
    Ok(redirect_to(&page, ("set-cookie", cookie)))
}

/// Handles the identity provider's redirect: exchanges its code for a token, and creates a session for that token.
async fn finish_login(
    service: &ConsoleService,
    request: &Request,
    query: &Query,
) -> Result<Response, HttpError> {
    let oidc = oidc_config(service)?;

    let (state, code) = checked_state_and_code(request, query)?;

    let (token, then) = service
        .pending_logins
        .finish(oidc, &redirect_uri(service, request), state, code)
        .await?;

    let credentials = Credentials::Bearer(token.token);
    // Create a session only if the brokers accept the token too.
    service
        .users
        .log_in(credentials.clone(), request.client_ip())
        .await
        .map_err(|error| explain_rejected_token(error.into()))?;

    let session = service
        .sessions
        .lock()
        .create(Instant::now(), credentials, token.refresh);
    let cookie = set_cookie_header(
        &service.settings.path_prefix(),
        Some(&session),
        request.is_secure(),
    );
    Ok(redirect_to(&then, cookie))
}

/// Adds the likely fixes to the brokers' rejection of a token that the provider has just issued.
fn explain_rejected_token(error: HttpError) -> HttpError {
    if error.status() != 401 {
        return error;
    }

    let fix = "check the issuer and audience that the brokers expect. If the provider issues access tokens for its \
               own API, request the brokers' scope with --console-oidc-scope, or pass --console-oidc-token id";
    HttpError::new(401, format!("{}; {fix}", error.message()))
}

/// Returns the `state` and `code` of the provider's redirect, if it completes a login that this browser has started.
fn checked_state_and_code<'q>(
    request: &Request,
    query: &'q Query,
) -> Result<(&'q str, &'q str), HttpError> {
    if let Some(error) = query.get("error") {
        let reason = query.get("error_description").unwrap_or(error);
        return Err(HttpError::new(
            403,
            format!("the identity provider denied the login: {reason}"),
        ));
    }

    let state = callback_parameter(query, "state")?;
    let code = callback_parameter(query, "code")?;

    // The `state` parameter must match the cookie set when this browser started the login. This prevents login CSRF, in
    // which an attacker's link logs the victim in to the attacker's account so that the attacker can see the victim's
    // activity.
    if request.cookie(STATE_COOKIE) != Some(state) {
        return Err(HttpError::new(
            403,
            "this login was started in another browser",
        ));
    }
    Ok((state, code))
}

fn callback_parameter<'q>(query: &'q Query, name: &str) -> Result<&'q str, HttpError> {
    let missing =
        || HttpError::bad_request(format!("the identity provider's response has no `{name}`"));
    query.get(name).ok_or_else(missing)
}

/// Refreshes a session's token shortly before it expires. Without a refresh token, the user must log in again.
pub(crate) async fn refresh_session_token(service: &ConsoleService, session: &str) {
    let due = service
        .sessions
        .lock()
        .take_due_refresh(Instant::now(), session);
    let (Some(oidc), Some(renewal)) = (&service.settings.oidc, due) else {
        return;
    };

    match service.pending_logins.refresh_token(oidc, &renewal).await {
        Ok(next) => service.sessions.lock().replace_token(session, next),
        Err(failure) => {
            tracing::info!(
                reason = failure.message(),
                "failed to refresh the token; the session will end when it expires"
            )
        }
    }
}
