//! OIDC login using the authorization code flow with PKCE (RFC 7636).
//!
//! ```text
//! browser                console                       provider
//!   GET /api/login   ->    state, nonce, challenge   ->  its own page: the user logs in there
//!   GET /api/login/done <- - - - - - - - - - - - - - -   a code
//!                          code and verifier         ->  a token
//!                          the token                 ->  the brokers, which check it (OAUTHBEARER)
//! ```
//!
//! The console does not validate tokens. The brokers determine their validity and principal, as for any client.

use crate::json_fields::non_empty_text;
use crate::response::HttpError;
use auth::{Secret, unverified_user};
use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use hyper::{Request, StatusCode};
use network::{TlsClient, fetch, fetch_from_identity_provider, random_hex};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use schema_formats::rest::percent_encode;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::OnceLock;
use std::time::Duration;
use tokio::time::Instant;

/// The callback path that the provider redirects browsers to.
pub(crate) const CALLBACK_PATH: &str = "/api/login/done";
/// The name of the cookie that holds the OIDC `state` of a pending login. The cookie cannot use `SameSite=Strict`,
/// because the browser would then omit it from the provider's cross-site redirect to the callback.
pub(crate) const STATE_COOKIE: &str = "thalweg-console-login";
/// Time limit for a login, long enough for users to complete two-factor authentication.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Maximum number of pending logins. The limit is needed because unauthenticated clients can start logins.
const MAX_PENDING_LOGINS: usize = 1_000;
/// The assumed token lifetime if the provider does not specify one.
const DEFAULT_TOKEN_LIFETIME: Duration = Duration::from_secs(5 * 60);
/// The longest time for which a token is used without a refresh.
const MAX_TOKEN_LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);
/// How long before expiry a token is refreshed, so that no request uses an expired one.
const REFRESH_MARGIN: Duration = Duration::from_secs(30);
const MAX_TOKEN_RESPONSE_BYTES: usize = 1 << 20;
/// The length of the provider's reason for an error that is shown and logged.
const MAX_REASON_CHARS: usize = 500;

/// An identity provider and the console's client registration with it.
#[derive(Debug)]
pub struct OidcConfig {
    /// The issuer URL, under which the discovery document is published.
    pub issuer: String,
    /// The console's client ID.
    pub client: String,
    /// The client secret; empty for a public client.
    pub client_secret: Secret,
    /// The scopes to request in addition to `openid`.
    pub scope: String,
    /// The token with which users authenticate to the brokers.
    pub token_kind: OidcTokenKind,
    /// The TLS client for connections to the provider.
    pub tls: Arc<TlsClient>,
}

/// Selects one of the tokens that a provider issues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OidcTokenKind {
    /// The access token if it is a JWT, and otherwise the ID token.
    Access,
    /// The ID token. Some providers issue access tokens that are JWTs, but that only their own APIs can validate.
    Id,
}

/// The provider's endpoints.
#[derive(Clone, Debug, PartialEq, Eq)]
struct OidcProviderEndpoints {
    authorization: String,
    token: String,
}

/// The reason that a provider's discovery document is rejected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum DiscoveryError {
    #[error("the discovery document is not valid JSON: {reason}")]
    InvalidJson { reason: String },
    #[error("the discovery document has a different issuer: `{issuer}`")]
    DifferentIssuer { issuer: String },
    #[error("the discovery document's {field} is not an https:// URL")]
    NotHttps { field: &'static str },
}

impl OidcProviderEndpoints {
    fn from_discovery_document(
        document: &[u8],
        issuer: &str,
    ) -> Result<OidcProviderEndpoints, DiscoveryError> {
        let document: Value =
            serde_json::from_slice(document).map_err(|error| DiscoveryError::InvalidJson {
                reason: error.to_string(),
            })?;

        let document_issuer = document["issuer"].as_str().unwrap_or_default();
        if document_issuer.trim_end_matches('/') != issuer.trim_end_matches('/') {
            return Err(DiscoveryError::DifferentIssuer {
                issuer: document_issuer.to_owned(),
            });
        }

        Ok(OidcProviderEndpoints {
            authorization: https_url(&document, "authorization_endpoint")?,
            token: https_url(&document, "token_endpoint")?,
        })
    }
}

/// Returns the URL in a `field` of a discovery document.
fn https_url(document: &Value, field: &'static str) -> Result<String, DiscoveryError> {
    match document[field].as_str() {
        Some(url) if url.starts_with("https://") => Ok(url.to_owned()),
        _ => Err(DiscoveryError::NotHttps { field }),
    }
}

/// A pending login that is waiting for the callback.
struct PendingLogin {
    code_verifier: String,
    nonce: String,
    /// The page that the user originally requested.
    return_to: String,
    started_at: Instant,
}

/// A user's token for the cluster, with its refresh token if there is one.
#[derive(Clone, Debug)]
pub(crate) struct OidcTokens {
    pub(crate) token: Secret,
    pub(crate) refresh: Option<TokenRefresh>,
}

/// A refresh token and the time at which to use it.
#[derive(Clone, Debug)]
pub(crate) struct TokenRefresh {
    token: Secret,
    due_at: Instant,
}

impl TokenRefresh {
    pub(crate) fn is_due(&self, now: Instant) -> bool {
        now >= self.due_at
    }
}

/// The logins in progress.
#[derive(Default)]
pub(crate) struct PendingLogins {
    endpoints: OnceLock<OidcProviderEndpoints>,
    /// Pending logins, keyed by their `state` parameter.
    pending: Mutex<HashMap<String, PendingLogin>>,
}

impl PendingLogins {
    /// Starts an OIDC login. Returns the login's `state` parameter and the provider's authorization URL.
    pub(crate) async fn start(
        &self,
        oidc: &OidcConfig,
        redirect_uri: &str,
        return_to: &str,
    ) -> Result<(String, String), HttpError> {
        let endpoints = self.endpoints(oidc).await?;

        let state = random_hex();
        let nonce = random_hex();
        // PKCE (RFC 7636) requires a verifier of at least 43 characters.
        let code_verifier = random_hex() + &random_hex();
        let challenge = BASE64_URL_SAFE_NO_PAD.encode(digest(&SHA256, code_verifier.as_bytes()));

        let scope = format!("openid {}", oidc.scope);
        let query = encode_form(&[
            ("response_type", "code"),
            ("client_id", &oidc.client),
            ("redirect_uri", redirect_uri),
            ("scope", scope.trim()),
            ("state", &state),
            ("nonce", &nonce),
            ("code_challenge", &challenge),
            ("code_challenge_method", "S256"),
        ]);
        let separator = if endpoints.authorization.contains('?') {
            '&'
        } else {
            '?'
        };
        let page = format!("{}{separator}{query}", endpoints.authorization);

        let login = PendingLogin {
            code_verifier,
            nonce,
            return_to: local_path_or_root(return_to).to_owned(),
            started_at: Instant::now(),
        };
        self.insert(state.clone(), login);
        Ok((state, page))
    }

    /// Stores a login that has just started. Drops the expired logins, and the oldest one if the limit is reached.
    fn insert(&self, state: String, new_login: PendingLogin) {
        let now = new_login.started_at;
        let mut pending = self.pending.lock();
        pending.retain(|_, login| now.duration_since(login.started_at) < LOGIN_TIMEOUT);

        if pending.len() >= MAX_PENDING_LOGINS
            && let Some((oldest, _)) = pending.iter().min_by_key(|(_, login)| login.started_at)
        {
            let oldest = oldest.clone();
            pending.remove(&oldest);
        }

        pending.insert(state, new_login);
    }

    /// Completes a login with the provider's authorization code. Returns the user's token and the originally requested
    /// page.
    pub(crate) async fn finish(
        &self,
        oidc: &OidcConfig,
        redirect_uri: &str,
        state: &str,
        code: &str,
    ) -> Result<(OidcTokens, String), HttpError> {
        // Removing the login ensures that its `state` is used only once.
        let pending = self.pending.lock().remove(state);
        let pending = match pending {
            Some(login) if login.started_at.elapsed() < LOGIN_TIMEOUT => login,
            _ => return Err(HttpError::new(403, "this login has expired: log in again")),
        };

        let grant = [
            ("grant_type", "authorization_code"),
            ("code", code),
            ("redirect_uri", redirect_uri),
            ("code_verifier", &pending.code_verifier),
        ];
        let response = self.request_token(oidc, &grant).await?;

        // The ID token came directly from the provider over TLS, so its signature need not be checked (OpenID Connect,
        // 3.1.3.7).
        let id_token = response["id_token"].as_str().unwrap_or_default();
        if unverified_user(id_token, "nonce").as_deref() != Some(pending.nonce.as_str()) {
            return Err(HttpError::new(
                502,
                "the identity provider's response is for a different login (nonce mismatch)",
            ));
        }

        let tokens = token_from_response(&response, oidc.token_kind, None)?;
        Ok((tokens, pending.return_to))
    }

    /// Exchanges a refresh token for a new token.
    pub(crate) async fn refresh_token(
        &self,
        oidc: &OidcConfig,
        renewal: &TokenRefresh,
    ) -> Result<OidcTokens, HttpError> {
        let grant = [
            ("grant_type", "refresh_token"),
            ("refresh_token", renewal.token.expose_secret()),
        ];
        let response = self.request_token(oidc, &grant).await?;

        token_from_response(&response, oidc.token_kind, Some(&renewal.token))
    }

    /// Returns the provider's endpoints. The first successful call reads them from its discovery document.
    async fn endpoints(&self, oidc: &OidcConfig) -> Result<&OidcProviderEndpoints, HttpError> {
        if let Some(endpoints) = self.endpoints.get() {
            return Ok(endpoints);
        }

        let issuer = oidc.issuer.trim_end_matches('/');
        let unavailable = |reason: String| {
            HttpError::new(
                502,
                format!("login with {issuer} is currently unavailable: {reason}"),
            )
        };

        let url = format!("{issuer}/.well-known/openid-configuration");
        let document = fetch_from_identity_provider(&oidc.tls, &url, None)
            .await
            .map_err(|error| unavailable(error.to_string()))?;
        let endpoints = OidcProviderEndpoints::from_discovery_document(&document, issuer)
            .map_err(|error| unavailable(error.to_string()))?;

        Ok(self.endpoints.get_or_init(|| endpoints))
    }

    async fn request_token(
        &self,
        oidc: &OidcConfig,
        grant: &[(&str, &str)],
    ) -> Result<Value, HttpError> {
        let endpoints = self.endpoints(oidc).await?;
        let failed = |reason: String| {
            let message = format!("failed to get a token from the identity provider: {reason}");
            HttpError::new(502, message)
        };

        let request = token_request(&endpoints.token, &oidc.client, &oidc.client_secret, grant)
            .map_err(|error| failed(error.to_string()))?;
        let tls = Some(Arc::clone(&oidc.tls));
        let response = fetch(tls, request, MAX_TOKEN_RESPONSE_BYTES)
            .await
            .map_err(|error| failed(error.to_string()))?;

        if response.status() != StatusCode::OK {
            return Err(failed(describe_refusal(response.status(), response.body())));
        }
        serde_json::from_slice(response.body())
            .map_err(|_| failed("its response is not valid JSON".to_owned()))
    }
}

/// Builds a request to the token endpoint. It names the client in only one way, as RFC 6749, section 2.3 requires.
fn token_request(
    url: &str,
    client: &str,
    client_secret: &Secret,
    grant: &[(&str, &str)],
) -> Result<Request<String>, hyper::http::Error> {
    let request = Request::post(url)
        .header(ACCEPT, "application/json")
        .header(CONTENT_TYPE, "application/x-www-form-urlencoded");

    let secret = client_secret.expose_secret();
    let is_public_client = secret.is_empty();
    if is_public_client {
        return request.body(encode_form(&[grant, &[("client_id", client)]].concat()));
    }

    // RFC 6749, section 2.3.1: the client ID and secret are URL-encoded before they are joined.
    let login = format!("{}:{}", percent_encode(client), percent_encode(secret));
    let authorization = format!("Basic {}", BASE64_STANDARD.encode(login));
    request
        .header(AUTHORIZATION, authorization)
        .body(encode_form(grant))
}

/// Describes an error response of the token endpoint (RFC 6749, section 5.2).
fn describe_refusal(status: StatusCode, body: &[u8]) -> String {
    // A proxy in front of the provider may respond with a page instead.
    let body: Value = serde_json::from_slice(body).unwrap_or_default();

    let mut description = format!("status {status}");
    for field in ["error", "error_description"] {
        if let Some(text) = non_empty_text(&body[field]) {
            description.push_str(": ");
            description.extend(text.chars().take(MAX_REASON_CHARS));
        }
    }
    description
}

/// Selects the token to send to the brokers. If the response has no new refresh token, the previous one (`before`) is
/// kept.
fn token_from_response(
    response: &Value,
    kind: OidcTokenKind,
    before: Option<&Secret>,
) -> Result<OidcTokens, HttpError> {
    let token = match non_empty_text(&response["access_token"]) {
        Some(token) if kind == OidcTokenKind::Access && is_jwt(token) => Some(token),
        _ => non_empty_text(&response["id_token"]),
    };
    let token = token.ok_or_else(|| {
        HttpError::new(
            502,
            "the identity provider returned no JWT; brokers cannot validate opaque tokens",
        )
    })?;

    // `expires_in` describes the access token, and the ID token can expire earlier.
    let lifetimes = [response["expires_in"].as_u64(), jwt_lifetime_seconds(token)];
    let lifetime = match lifetimes.into_iter().flatten().min() {
        Some(seconds) => Duration::from_secs(seconds).min(MAX_TOKEN_LIFETIME),
        None => DEFAULT_TOKEN_LIFETIME,
    };
    let refresh_token = match non_empty_text(&response["refresh_token"]) {
        Some(refresh_token) => Some(Secret::new(refresh_token)),
        None => before.cloned(),
    };
    let refresh = refresh_token.map(|token| TokenRefresh {
        token,
        due_at: Instant::now() + lifetime.saturating_sub(REFRESH_MARGIN),
    });

    Ok(OidcTokens {
        token: Secret::new(token),
        refresh,
    })
}

/// Returns the time from a JWT's `iat` to its `exp`, which does not depend on this machine's clock.
fn jwt_lifetime_seconds(token: &str) -> Option<u64> {
    let claims = BASE64_URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?);
    let claims: Value = serde_json::from_slice(&claims.ok()?).ok()?;

    claims["exp"].as_u64()?.checked_sub(claims["iat"].as_u64()?)
}

/// Returns whether a token has the three parts of a JWT.
fn is_jwt(token: &str) -> bool {
    token.split('.').count() == 3
}

/// Returns the redirect target `then` if it is a path on this server, and `/` otherwise. This prevents open redirects
/// to other sites.
fn local_path_or_root(then: &str) -> &str {
    let is_local = then.starts_with('/')
        && !then.starts_with("//")
        && then
            .bytes()
            .all(|byte| byte.is_ascii_graphic() && byte != b'\\');
    if is_local { then } else { "/" }
}

fn encode_form(fields: &[(&str, &str)]) -> String {
    fields
        .iter()
        .map(|(name, value)| format!("{name}={}", percent_encode(value)))
        .collect::<Vec<_>>()
        .join("&")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn discovery_requires_matching_issuer_and_https() {
        let document = |issuer: &str, token: &str| {
            json!({"issuer": issuer, "authorization_endpoint": "https://id.example/a", "token_endpoint": token})
                .to_string()
        };
        let read = |text: &str| {
            OidcProviderEndpoints::from_discovery_document(
                text.as_bytes(),
                "https://id.example/realm",
            )
        };
        assert!(
            read(&document(
                "https://id.example/realm/",
                "https://id.example/t"
            ))
            .is_ok()
        );
        assert!(read(&document("https://other.example", "https://id.example/t")).is_err());
        assert!(read(&document("https://id.example/realm", "http://id.example/t")).is_err());
        assert!(read("<html>").is_err());
    }

    #[test]
    fn login_redirects_only_to_console_pages() {
        assert_eq!(
            local_path_or_root("/topics/rides?find=a"),
            "/topics/rides?find=a"
        );
        for other in [
            "",
            "//other.example",
            "/\\other.example",
            "https://other.example",
            "/a\r\nb",
            "topics",
        ] {
            assert_eq!(local_path_or_root(other), "/", "{other}");
        }
    }

    #[test]
    fn token_request_names_the_client_once() {
        let request = |secret| {
            let secret = Secret::new(secret);
            token_request("https://id.example/t", "app", &secret, &[("code", "1")]).unwrap()
        };

        let confidential = request("a b");
        let basic = format!("Basic {}", BASE64_STANDARD.encode("app:a%20b"));
        assert_eq!(confidential.headers()[AUTHORIZATION], basic);
        assert_eq!(confidential.body(), "code=1");

        let public = request("");
        assert!(!public.headers().contains_key(AUTHORIZATION));
        assert_eq!(public.body(), "code=1&client_id=app");
    }

    #[test]
    fn refusal_has_the_reason_of_the_provider() {
        let body = br#"{"error": "invalid_client", "error_description": "the secret has expired"}"#;
        assert_eq!(
            describe_refusal(StatusCode::BAD_REQUEST, body),
            "status 400 Bad Request: invalid_client: the secret has expired"
        );
        assert_eq!(
            describe_refusal(StatusCode::BAD_GATEWAY, b"<html>"),
            "status 502 Bad Gateway"
        );
    }

    #[test]
    fn selected_id_token_is_refreshed_before_its_own_expiry() {
        let claims = BASE64_URL_SAFE_NO_PAD.encode(r#"{"iat": 1000, "exp": 4600}"#);
        let id_token = format!("d.{claims}.f");
        let response = json!({"access_token": "a.b.c", "id_token": id_token, "refresh_token": "r", "expires_in": 5400});

        let before = Instant::now();
        let tokens = token_from_response(&response, OidcTokenKind::Id, None).unwrap();
        assert_eq!(tokens.token.expose_secret(), id_token);

        let refresh = tokens.refresh.unwrap();
        assert!(!refresh.is_due(before + Duration::from_secs(3500)));
        assert!(refresh.is_due(Instant::now() + Duration::from_secs(3590)));
    }

    #[test]
    fn id_token_is_used_if_access_token_is_opaque() {
        let token_from = |response| {
            token_from_response(&response, OidcTokenKind::Access, None)
                .map(|token| token.token.expose_secret().to_owned())
                .map_err(|_| ())
        };
        assert_eq!(
            token_from(json!({"access_token": "a.b.c", "id_token": "d.e.f"})),
            Ok("a.b.c".to_owned())
        );
        assert_eq!(
            token_from(json!({"access_token": "opaque", "id_token": "d.e.f"})),
            Ok("d.e.f".to_owned())
        );
        assert_eq!(token_from(json!({"access_token": ""})), Err(()));
        assert_eq!(percent_encode("a b&c=\u{eb}"), "a%20b%26c%3D%C3%AB");
    }
}
