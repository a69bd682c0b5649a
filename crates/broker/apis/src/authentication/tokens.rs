//! Validates OAuth tokens for a listener. Holds the validation rules and the identity provider's signing keys, which
//! are reloaded when they change.

use auth::{BearerToken, BearerValidator, KeySet, Mechanism, parse_login_module};
use config::NodeConfig;
use network::{TlsClient, TlsSettings, fetch_from_identity_provider};
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;
use tokio::time::{Duration, Instant};
use types::ConfigError;

/// The minimum interval between key refreshes triggered by a token signed with an unknown key. The limit is needed
/// because any unauthenticated client can send such tokens.
const MIN_REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// The rules and keys used to validate tokens.
#[derive(Debug)]
pub(super) struct OauthTokenValidator {
    validator: BearerValidator,
    source: SigningKeySource,
    /// The signing keys; `None` until an HTTPS provider has responded.
    keys: Mutex<Option<Arc<KeySet>>>,
    /// Set when a token fails validation, because the provider may have signed it with a key that this node has not
    /// loaded yet.
    may_be_missing_key: AtomicBool,
}

/// The source of the signing keys.
#[derive(Debug)]
enum SigningKeySource {
    /// A file that another process updates, and its modification time when the keys were loaded.
    File(PathBuf, Mutex<Option<SystemTime>>),
    /// The provider's URL, with the refresh interval and the time of the last request.
    Https {
        url: String,
        tls: Arc<TlsClient>,
        refresh_interval: Duration,
        last_fetch: Mutex<Option<Instant>>,
    },
}

impl OauthTokenValidator {
    pub(super) fn new(
        config: &NodeConfig,
        listener: &str,
    ) -> Result<OauthTokenValidator, ConfigError> {
        let value = |name: &str| {
            let found = config.mechanism_value(listener, Mechanism::OauthBearer.name(), name);
            found.filter(|value| !value.is_empty())
        };
        let provider = OauthTokenValidator {
            validator: validator_from_config(&value)?,
            source: key_source_from_config(&value)?,
            keys: Mutex::default(),
            may_be_missing_key: AtomicBool::default(),
        };
        // Load a key file now, so that a missing file is reported as a configuration error. An HTTPS provider may be
        // slow or restarting, so it is contacted only later, by `refresh_keys`.
        if matches!(provider.source, SigningKeySource::File(..)) {
            provider.load_signing_keys()?;
        }
        Ok(provider)
    }

    /// Reuses the signing keys that `previous` has fetched, if both validators have the same provider URL.
    pub(super) fn inherit_keys(&self, previous: &OauthTokenValidator) {
        if let (SigningKeySource::Https { url, .. }, SigningKeySource::Https { url: before, .. }) =
            (&self.source, &previous.source)
            && url == before
        {
            self.keys.lock().clone_from(&previous.keys.lock());
        }
    }

    /// Reloads the signing keys if a refresh is due. Blocks until the identity provider responds or the request times
    /// out.
    pub(super) fn refresh_keys(&self) {
        let is_due = match &self.source {
            SigningKeySource::File(path, changed) => modified_time(path) != *changed.lock(),
            SigningKeySource::Https {
                refresh_interval,
                last_fetch,
                ..
            } => {
                let may_be_missing_key =
                    self.may_be_missing_key.load(Ordering::Relaxed) || self.keys.lock().is_none();
                let after = if may_be_missing_key {
                    MIN_REFRESH_INTERVAL.min(*refresh_interval)
                } else {
                    *refresh_interval
                };
                last_fetch
                    .lock()
                    .is_none_or(|last_fetch| last_fetch.elapsed() >= after)
            }
        };
        if !is_due {
            return;
        }
        match self.load_signing_keys() {
            Ok(()) => tracing::info!("loaded the OAuth signing keys"),
            Err(error) => {
                tracing::error!(%error, "failed to refresh the OAuth signing keys; using the cached keys")
            }
        }
    }

    fn load_signing_keys(&self) -> Result<(), ConfigError> {
        let config_error = |reason: String| format!("sasl.oauthbearer.jwks.endpoint.url: {reason}");
        self.may_be_missing_key.store(false, Ordering::Relaxed);
        let text = match &self.source {
            SigningKeySource::File(path, changed) => {
                *changed.lock() = modified_time(path);
                std::fs::read(path)
                    .map_err(|error| config_error(format!("{}: {error}", path.display())))?
            }
            SigningKeySource::Https {
                url,
                tls,
                last_fetch,
                ..
            } => {
                *last_fetch.lock() = Some(Instant::now());
                tls.reload_if_changed();
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build();
                let runtime = runtime.map_err(|error| config_error(error.to_string()))?;
                let keys = runtime.block_on(fetch_from_identity_provider(tls, url, None));
                keys.map_err(|error| config_error(error.to_string()))?
                    .to_vec()
            }
        };
        *self.keys.lock() = Some(Arc::new(
            KeySet::parse(&text).map_err(|error| config_error(error.into()))?,
        ));
        Ok(())
    }

    pub(super) fn validate_token(
        &self,
        token: &str,
        now_ms: i64,
    ) -> Result<BearerToken, auth::AuthError> {
        let keys = self
            .keys
            .lock()
            .clone()
            .ok_or("the OAuth provider's signing keys have not been loaded yet")?;
        let checked = self.validator.validate_token(token, &keys, now_ms);
        if checked.is_err() {
            self.may_be_missing_key.store(true, Ordering::Relaxed);
        }
        checked
    }
}

fn validator_from_config<'c>(
    value: &dyn Fn(&str) -> Option<&'c str>,
) -> Result<BearerValidator, ConfigError> {
    let list = value("sasl.oauthbearer.expected.audience").unwrap_or_default();
    let audiences: Vec<String> = config::list_items(list).map(str::to_owned).collect();
    let issuer = value("sasl.oauthbearer.expected.issuer").map(str::to_owned);
    let allows = |name: &str| value(name).is_some_and(|text| text.eq_ignore_ascii_case("true"));
    // Require an expected audience unless the check is explicitly disabled. An identity provider signs tokens for many
    // applications, and without the check this broker would accept a token issued for any of them.
    if audiences.is_empty() && !allows("sasl.oauthbearer.allow.unverified.audience") {
        return Err("OAUTHBEARER would accept tokens issued for other applications: set sasl.oauthbearer.expected.audience, or sasl.oauthbearer.allow.unverified.audience=true".into());
    }
    if issuer.is_none() && !allows("sasl.oauthbearer.allow.unverified.issuer") {
        return Err("OAUTHBEARER would accept tokens from any issuer: set sasl.oauthbearer.expected.issuer, or sasl.oauthbearer.allow.unverified.issuer=true".into());
    }
    let skew =
        value("sasl.oauthbearer.clock.skew.seconds").and_then(|seconds| seconds.parse().ok());
    Ok(BearerValidator {
        audiences,
        issuer,
        clock_skew_seconds: skew.unwrap_or(30),
        subject_claim: value("sasl.oauthbearer.sub.claim.name")
            .unwrap_or("sub")
            .to_owned(),
    })
}

fn key_source_from_config<'c>(
    value: &dyn Fn(&str) -> Option<&'c str>,
) -> Result<SigningKeySource, ConfigError> {
    let url = value("sasl.oauthbearer.jwks.endpoint.url").unwrap_or_default();
    if let Some(path) = url.strip_prefix("file://") {
        return Ok(SigningKeySource::File(path.into(), Mutex::default()));
    }
    if !url.starts_with("https://") {
        return Err("OAUTHBEARER requires the provider's signing keys: set sasl.oauthbearer.jwks.endpoint.url to https://HOST/PATH or file:///PATH".into());
    }
    // As in Kafka, the JAAS options configure the trust store. Without any, the default trusted roots are used.
    let module = value("sasl.jaas.config")
        .map(parse_login_module)
        .transpose();
    let module = module.map_err(|reason| format!("sasl.jaas.config: {reason}"))?;
    let settings =
        TlsSettings::from_configs(&|name| Some(module.as_ref()?.option(name)?.to_owned()))?;
    let every =
        value("sasl.oauthbearer.jwks.endpoint.refresh.ms").and_then(|millis| millis.parse().ok());
    Ok(SigningKeySource::Https {
        url: url.to_owned(),
        tls: Arc::new(TlsClient::new(settings)?),
        refresh_interval: Duration::from_millis(every.unwrap_or(3_600_000)),
        last_fetch: Mutex::default(),
    })
}

fn modified_time(path: &Path) -> Option<SystemTime> {
    std::fs::metadata(path).ok()?.modified().ok()
}
