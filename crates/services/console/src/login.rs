//! Browser side of an OIDC login: the redirect to the identity provider, and the callback with the authorization code.

use crate::Service;
use crate::oidc::{COOKIE, Oidc, RETURN};
use crate::query::Query;
use crate::reply::Failure;
use crate::session::cookie;
use auth::Credentials;
use http_server::{Answer, Body, Request, Response};
use tokio::time::Instant;

/// Responds with a redirect to the next page. Errors are plain text, because a person reads them.
pub(crate) async fn answer(service: &Service, path: &[&str], request: &Request) -> Answer {
    let Some(oidc) = &service.settings.oidc else {
        return Response::text(404, "no identity provider is configured: set one with --console-oidc").into();
    };
    let query = Query::parse(&request.query);
    let answered = match path {
        [] => begin(service, oidc, request, &query).await,
        _ => end(service, oidc, request, &query).await,
    };
    // A 401 would make the browser show its own password dialog.
    let status = |failure: &Failure| if failure.status() == 401 { 403 } else { failure.status() };
    answered.unwrap_or_else(|failure| Response::text(status(&failure), failure.message()).into())
}

fn to(page: &str, cookie: (&'static str, String)) -> Answer {
    let response = Response { status: 303, content_type: None, body: Body::from(String::new()) };
    Answer { response, headers: vec![("location", page.to_owned()), cookie] }
}

/// Returns the redirect URI registered with the provider.
fn back(service: &Service, request: &Request) -> String {
    let base = service.settings.url.clone().unwrap_or_else(|| request.base("localhost"));
    format!("{}{RETURN}", base.trim_end_matches('/'))
}

async fn begin(service: &Service, oidc: &Oidc, request: &Request, query: &Query) -> Result<Answer, Failure> {
    let then = query.get("then").unwrap_or("/");
    let (state, page) = service.logins.begin(oidc, &back(service, request), then).await?;
    let secure = if request.is_secure { "; Secure" } else { "" };
    let kept = format!("{COOKIE}={state}; Path=/api/login; Max-Age=600; HttpOnly; SameSite=Lax{secure}");
    Ok(to(&page, ("set-cookie", kept)))
}

async fn end(service: &Service, oidc: &Oidc, request: &Request, query: &Query) -> Result<Answer, Failure> {
    if let Some(error) = query.get("error") {
        let why = query.get("error_description").unwrap_or(error);
        return Err(Failure::new(403, format!("the identity provider denied the login: {why}")));
    }
    let missing = |name| Failure::wrong(format!("the identity provider's response has no `{name}`"));
    let state = query.get("state").ok_or_else(|| missing("state"))?;
    let code = query.get("code").ok_or_else(|| missing("code"))?;
    // Prevents login CSRF: a link could otherwise log its victim in as an attacker, who then sees the victim's
    // activity.
    if request.cookie(COOKIE) != Some(state) {
        return Err(Failure::new(403, "this login was started in another browser"));
    }
    let (token, then) = service.logins.end(oidc, &back(service, request), state, code).await?;
    let credentials = Credentials::Bearer(token.token);
    service.users.find(Some(credentials.clone()), request.from).await?;
    let name = service.sessions.borrow_mut().begin(Instant::now(), credentials, token.renewal);
    Ok(to(&then, cookie(Some(&name), request.is_secure)))
}

/// Refreshes a session's token shortly before it expires. Without a refresh token, the user must log in again.
pub(crate) async fn renew(service: &Service, session: &str) {
    let due = service.sessions.borrow_mut().renewal(Instant::now(), session);
    let (Some(oidc), Some(renewal)) = (&service.settings.oidc, due) else { return };
    match service.logins.renew(oidc, &renewal).await {
        Ok(next) => service.sessions.borrow_mut().renewed(session, next),
        Err(failure) => {
            tracing::info!(why = failure.message(), "failed to refresh the token; the session will end when it expires")
        }
    }
}
