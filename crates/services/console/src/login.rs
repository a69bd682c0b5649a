//! Browser side of an OIDC login: the redirect to the identity provider, and the callback with the authorization code.

use crate::ConsoleService;
use crate::oidc::{CALLBACK_PATH, OidcConfig, STATE_COOKIE};
use crate::query::Query;
use crate::response::HttpError;
use crate::session::set_cookie_header;
use auth::Credentials;
use http_server::{Body, Request, Response, ResponseWithHeaders};
use tokio::time::Instant;

/// Handles an OIDC login request and responds with a redirect to the next page. Errors are returned as plain text
/// instead of JSON, because the browser shows them directly to the user.
pub(crate) async fn handle_request(
    service: &ConsoleService,
    path: &[&str],
    request: &Request,
) -> ResponseWithHeaders {
    let Some(oidc) = &service.settings.oidc else {
        return Response::text(
            404,
            "no identity provider is configured: set one with --console-oidc",
        )
        .into();
    };
    let query = Query::parse(&request.query);
    let result = match path {
        [] => start_login(service, oidc, request, &query).await,
        _ => finish_login(service, oidc, request, &query).await,
    };
    // A 401 would make the browser show its own password dialog.
    let status = |failure: &HttpError| {
        if failure.status() == 401 {
            403
        } else {
            failure.status()
        }
    };
    result.unwrap_or_else(|failure| Response::text(status(&failure), failure.message()).into())
}

fn redirect_to(page: &str, cookie: (&'static str, String)) -> ResponseWithHeaders {
    let response = Response {
        status: 303,
        content_type: None,
        body: Body::from(String::new()),
    };
    ResponseWithHeaders {
        response,
        headers: vec![("location", page.to_owned()), cookie],
    }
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
    oidc: &OidcConfig,
    request: &Request,
    query: &Query,
) -> Result<ResponseWithHeaders, HttpError> {
    let prefix = service.settings.path_prefix();
    let then = query.get("then").unwrap_or(&prefix);
    let (state, page) = service
        .pending_logins
        .start(oidc, &redirect_uri(service, request), then)
        .await?;
    let secure = if request.is_secure { "; Secure" } else { "" };
    let cookie = format!(
        "{STATE_COOKIE}={state}; Path={prefix}/api/login; Max-Age=600; HttpOnly; SameSite=Lax{secure}"
    );
    Ok(redirect_to(&page, ("set-cookie", cookie)))
}

async fn finish_login(
    service: &ConsoleService,
    oidc: &OidcConfig,
    request: &Request,
    query: &Query,
) -> Result<ResponseWithHeaders, HttpError> {
    if let Some(error) = query.get("error") {
        let reason = query.get("error_description").unwrap_or(error);
        return Err(HttpError::new(
            403,
            format!("the identity provider denied the login: {reason}"),
        ));
    }
    let missing =
        |name| HttpError::bad_request(format!("the identity provider's response has no `{name}`"));
    let state = query.get("state").ok_or_else(|| missing("state"))?;
    let code = query.get("code").ok_or_else(|| missing("code"))?;
    // The `state` parameter must match the cookie set when this browser started the login. This prevents login CSRF, in
    // which an attacker's link logs the victim in to the attacker's account so that the attacker can see the victim's
    // activity.
    if request.cookie(STATE_COOKIE) != Some(state) {
        return Err(HttpError::new(
            403,
            "this login was started in another browser",
        ));
    }
    let (token, then) = service
        .pending_logins
        .finish(oidc, &redirect_uri(service, request), state, code)
        .await?;
    let credentials = Credentials::Bearer(token.token);
    service
        .users
        .authenticate(Some(credentials.clone()), request.client_ip)
        .await?;
    let name = service
        .sessions
        .borrow_mut()
        .create(Instant::now(), credentials, token.refresh);
    Ok(redirect_to(
        &then,
        set_cookie_header(
            &service.settings.path_prefix(),
            Some(&name),
            request.is_secure,
        ),
    ))
}

/// Refreshes a session's token shortly before it expires. Without a refresh token, the user must log in again.
pub(crate) async fn refresh_session_token(service: &ConsoleService, session: &str) {
    let due = service
        .sessions
        .borrow_mut()
        .take_due_refresh(Instant::now(), session);
    let (Some(oidc), Some(renewal)) = (&service.settings.oidc, due) else {
        return;
    };
    match service.pending_logins.refresh_token(oidc, &renewal).await {
        Ok(next) => service.sessions.borrow_mut().replace_token(session, next),
        Err(failure) => {
            tracing::info!(
                reason = failure.message(),
                "failed to refresh the token; the session will end when it expires"
            )
        }
    }
}
