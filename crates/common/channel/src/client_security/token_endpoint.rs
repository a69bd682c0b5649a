//! Fetches OAuth tokens from an identity provider with the client credentials grant (RFC 6749, 4.4).

use super::error::TokenError;
use crate::http_client::{HttpTimeouts, PostForm, fetch_from_identity_provider_with_timeouts};
use auth::{Secret, parse_login_module};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use std::sync::Arc;
use tls::{TlsClient, TlsSettings};
use tokio::time::{Duration, Instant};
use types::ConfigError;

/// How long a login waits for a new OAuth token before it falls back to the previous token, if that token is still
/// valid. The timeout is much shorter than a broker's session timeout.
const TOKEN_REFRESH_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct TokenEndpoint {
    url: String,
    tls: Arc<TlsClient>,
    authorization: Secret,
    body: String,
    timeouts: HttpTimeouts,
    /// The most recently fetched OAuth token and its expiration time.
    cached_token: Mutex<Option<(Secret, Instant)>>,
}

impl TokenEndpoint {
    /// Reads the client's credentials, scope and connection settings for the token endpoint at `url`.
    pub(super) fn from_configs(
        url: String,
        get_config: &dyn Fn(&str) -> Option<String>,
        jaas: Option<&str>,
    ) -> Result<TokenEndpoint, ConfigError> {
        let module = jaas
            .map(parse_login_module)
            .transpose()
            .map_err(|reason| format!("sasl.jaas.config: {reason}"))?;
        let option = |name: &str| Some(module.as_ref()?.option(name)?.to_owned());

        // Kafka 4.1 added dedicated configs for the OAuth client settings (KIP-1139). Fall back to the older JAAS
        // options if those configs are not set.
        let setting = |config: &str, jaas_option: &str| match get_config(config) {
            Some(value) if !value.is_empty() => Some(value),
            _ => option(jaas_option),
        };

        let id = setting("sasl.oauthbearer.client.credentials.client.id", "clientId");
        let secret = setting(
            "sasl.oauthbearer.client.credentials.client.secret",
            "clientSecret",
        );
        let (Some(id), Some(secret)) = (id, secret) else {
            return Err(
                "set both sasl.oauthbearer.client.credentials.client.id and \
                        sasl.oauthbearer.client.credentials.client.secret"
                    .into(),
            );
        };
        let encoded_credentials = STANDARD.encode(format!("{id}:{secret}"));
        let authorization = Secret::new(format!("Basic {encoded_credentials}"));

        let mut form = form_urlencoded::Serializer::new(String::new());
        form.append_pair("grant_type", "client_credentials");
        if let Some(scope) = setting("sasl.oauthbearer.scope", "scope") {
            form.append_pair("scope", &scope);
        }
        let body = form.finish();

        // As in Kafka, the `ssl.*` settings for the identity provider are JAAS options. The client's own `ssl.*`
        // configs apply only to brokers.
        let tls = Arc::new(TlsClient::new(TlsSettings::from_configs(&option)?)?);
        let timeouts = parse_timeouts(get_config)?;

        Ok(TokenEndpoint {
            url,
            tls,
            authorization,
            body,
            timeouts,
            cached_token: Mutex::default(),
        })
    }

    /// Returns a new OAuth token. If the identity provider is slow or fails, returns the previous token as long as it
    /// is still valid. This lets nodes stay connected to each other during an outage of the provider.
    pub(super) async fn token(&self) -> Result<Secret, TokenError> {
        let cached = self.cached_token.lock().clone();
        let fallback = match cached {
            Some((token, expires_at)) if Instant::now() + TOKEN_REFRESH_TIMEOUT < expires_at => {
                token
            }
            _ => return self.fetch_token().await,
        };

        match tokio::time::timeout(TOKEN_REFRESH_TIMEOUT, self.fetch_token()).await {
            Ok(Ok(token)) => Ok(token),
            Ok(Err(_)) | Err(_) => Ok(fallback),
        }
    }

    /// Requests a token from the identity provider, and caches it if the response says when it expires.
    async fn fetch_token(&self) -> Result<Secret, TokenError> {
        let requested_at = Instant::now();
        let form = PostForm {
            authorization: self.authorization.expose_secret(),
            body: &self.body,
        };
        let response = fetch_from_identity_provider_with_timeouts(
            &self.tls,
            &self.url,
            Some(form),
            self.timeouts,
        )
        .await
        .map_err(|error| TokenError::Request {
            url: self.url.clone(),
            error,
        })?;

        let response: serde_json::Value = serde_json::from_slice(&response).unwrap_or_default();
        let token = response["access_token"]
            .as_str()
            .ok_or_else(|| TokenError::MissingToken {
                url: self.url.clone(),
            })?;

        // The lifetime is counted from the request, so that a slow response cannot extend it.
        let expires_at = response["expires_in"]
            .as_u64()
            .and_then(|secs| requested_at.checked_add(Duration::from_secs(secs)));
        *self.cached_token.lock() = expires_at.map(|expires_at| (Secret::new(token), expires_at));

        Ok(Secret::new(token))
    }
}

/// Reads the timeouts of requests to the identity provider.
fn parse_timeouts(
    get_config: &dyn Fn(&str) -> Option<String>,
) -> Result<HttpTimeouts, ConfigError> {
    let defaults = HttpTimeouts::default();
    Ok(HttpTimeouts {
        connect: parse_timeout(
            get_config,
            "sasl.login.connect.timeout.ms",
            defaults.connect,
        )?,
        read: parse_timeout(get_config, "sasl.login.read.timeout.ms", defaults.read)?,
    })
}

/// Parses the config `name` as a positive number of milliseconds. Returns `default` if it is unset or blank.
fn parse_timeout(
    get_config: &dyn Fn(&str) -> Option<String>,
    name: &str,
    default: Duration,
) -> Result<Duration, ConfigError> {
    let text = get_config(name).unwrap_or_default();
    if text.trim().is_empty() {
        return Ok(default);
    }

    match text.trim().parse::<u32>() {
        Ok(millis @ 1..) => Ok(Duration::from_millis(millis.into())),
        _ => Err(format!("{name} is {text}: expected a positive number of milliseconds").into()),
    }
}
