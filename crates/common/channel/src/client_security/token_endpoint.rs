//! Fetches OAuth tokens from an identity provider with the client credentials grant (RFC 6749, 4.4).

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
        let either = |config: &str, older: &str| {
            get_config(config)
                .filter(|get_config| !get_config.is_empty())
                .or_else(|| option(older))
        };
        let id = either("sasl.oauthbearer.client.credentials.client.id", "clientId");
        let secret = either(
            "sasl.oauthbearer.client.credentials.client.secret",
            "clientSecret",
        );
        let (Some(id), Some(secret)) = (id, secret) else {
            return Err("set both sasl.oauthbearer.client.credentials.client.id and sasl.oauthbearer.client.credentials.client.secret".into());
        };
        let scope = either("sasl.oauthbearer.scope", "scope").map(|scope| ("scope", scope));
        let tls = Arc::new(TlsClient::new(TlsSettings::from_configs(&option)?)?);
        let authorization = Secret::new(format!(
            "Basic {}",
            STANDARD.encode(format!("{id}:{secret}"))
        ));
        let mut form = form_urlencoded::Serializer::new(String::new());
        let body = form
            .append_pair("grant_type", "client_credentials")
            .extend_pairs(scope)
            .finish();
        let timeout = |name: &str, default: Duration| match get_config(name)
            .filter(|millis| !millis.trim().is_empty())
        {
            None => Ok(default),
            Some(millis) => match millis.trim().parse::<u32>() {
                Ok(millis @ 1..) => Ok(Duration::from_millis(millis.into())),
                _ => Err(format!(
                    "{name} is {millis}: expected a positive number of milliseconds"
                )),
            },
        };
        let timeouts = HttpTimeouts {
            connect: timeout(
                "sasl.login.connect.timeout.ms",
                HttpTimeouts::default().connect,
            )?,
            read: timeout("sasl.login.read.timeout.ms", HttpTimeouts::default().read)?,
        };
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
    pub(super) async fn token(&self) -> Result<Secret, String> {
        let last = self
            .cached_token
            .lock()
            .clone()
            .filter(|(_, expires)| Instant::now() + TOKEN_REFRESH_TIMEOUT < *expires);
        let Some((last, _)) = last else {
            return self.fetch_token().await;
        };
        let fetched = tokio::time::timeout(TOKEN_REFRESH_TIMEOUT, self.fetch_token()).await;
        Ok(fetched.ok().and_then(Result::ok).unwrap_or(last))
    }

    async fn fetch_token(&self) -> Result<Secret, String> {
        let (form, requested) = (
            PostForm {
                authorization: self.authorization.expose_secret(),
                body: &self.body,
            },
            Instant::now(),
        );
        let response = fetch_from_identity_provider_with_timeouts(
            &self.tls,
            &self.url,
            Some(form),
            self.timeouts,
        )
        .await;
        let response = response
            .map_err(|error| format!("failed to get a token from {}: {error}", self.url))?;
        let response: serde_json::Value = serde_json::from_slice(&response).unwrap_or_default();
        let token = response["access_token"]
            .as_str()
            .ok_or_else(|| format!("the response from {} has no access_token", self.url))?;
        let expires = response["expires_in"]
            .as_u64()
            .and_then(|secs| requested.checked_add(Duration::from_secs(secs)));
        *self.cached_token.lock() = expires.map(|expires| (Secret::new(token), expires));
        Ok(Secret::new(token))
    }
}
