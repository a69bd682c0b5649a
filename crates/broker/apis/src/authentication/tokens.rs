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
const DEFAULT_REFRESH_INTERVAL_MS: u64 = 3_600_000;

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
    /// Reads a listener's OAUTHBEARER settings, and loads the signing keys if they are in a file.
    pub(super) fn new(
        config: &NodeConfig,
        listener: &str,
    ) -> Result<OauthTokenValidator, ConfigError> {
        let value = |name: &str| {
            config
                .mechanism_value(listener, Mechanism::OauthBearer.name(), name)
                .filter(|value| !value.is_empty())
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
        if let SigningKeySource::Https { url, .. } = &self.source
            && let SigningKeySource::Https {
                url: previous_url, ..
            } = &previous.source
            && url == previous_url
        {
            self.keys.lock().clone_from(&previous.keys.lock());
        }
    }

    /// Reloads the signing keys if a refresh is due. Blocks until the identity provider responds or the request times
    /// out.
    pub(super) fn refresh_keys(&self) {
        if !self.is_refresh_due() {
            return;
        }

        match self.load_signing_keys() {
            Ok(()) => tracing::info!("loaded the OAuth signing keys"),
            Err(error) => {
                tracing::error!(%error, "failed to refresh the OAuth signing keys; using the cached keys")
            }
        }
    }

    /// Returns whether the key file has changed, or whether it is time to ask the provider again.
    fn is_refresh_due(&self) -> bool {
        match &self.source {
            SigningKeySource::File(path, loaded_mtime) => {
                modified_time(path) != *loaded_mtime.lock()
            }
            SigningKeySource::Https {
                refresh_interval,
                last_fetch,
                ..
            } => {
                let may_be_missing_key =
                    self.may_be_missing_key.load(Ordering::Relaxed) || self.keys.lock().is_none();
                let interval = if may_be_missing_key {
                    MIN_REFRESH_INTERVAL.min(*refresh_interval)
                } else {
                    *refresh_interval
                };

                let last_fetch = *last_fetch.lock();
                last_fetch.is_none_or(|last_fetch| last_fetch.elapsed() >= interval)
            }
        }
    }

    /// Reads the keys from their source. If that fails, keeps the current keys until the next refresh is due.
    fn load_signing_keys(&self) -> Result<(), ConfigError> {
        self.may_be_missing_key.store(false, Ordering::Relaxed);

        let key_set_json = match &self.source {
            SigningKeySource::File(path, loaded_mtime) => {
                // Record the time before reading, so that a change during the read causes another reload.
                *loaded_mtime.lock() = modified_time(path);
                std::fs::read(path)
                    .map_err(|error| key_source_error(format!("{}: {error}", path.display())))?
            }
            SigningKeySource::Https {
                url,
                tls,
                last_fetch,
                ..
            } => {
                *last_fetch.lock() = Some(Instant::now());
                tls.reload_if_changed();
                fetch_signing_keys(tls, url)?
            }
        };

        let keys = KeySet::parse(&key_set_json).map_err(|error| key_source_error(error.into()))?;
        *self.keys.lock() = Some(Arc::new(keys));
        Ok(())
    }

    pub(super) fn validate_token(
        &self,
        token: &str,
        now_ms: i64,
    ) -> Result<BearerToken, auth::AuthError> {
        let keys = self.keys.lock().clone();
        let keys = keys.ok_or("the OAuth provider's signing keys have not been loaded yet")?;

        let result = self.validator.validate_token(token, &keys, now_ms);
        if result.is_err() {
            self.may_be_missing_key.store(true, Ordering::Relaxed);
        }

        result
    }
}

/// Downloads the provider's key set. Blocks the calling thread.
fn fetch_signing_keys(tls: &Arc<TlsClient>, url: &str) -> Result<Vec<u8>, ConfigError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| key_source_error(error.to_string()))?;

    match runtime.block_on(fetch_from_identity_provider(tls, url, None)) {
        Ok(body) => Ok(body.to_vec()),
        Err(error) => Err(key_source_error(error.to_string())),
    }
}

fn key_source_error(reason: String) -> ConfigError {
    format!("sasl.oauthbearer.jwks.endpoint.url: {reason}").into()
}

/// Returns the rules that a token must satisfy. `value` looks up the listener's configs.
fn validator_from_config<'c>(
    value: &dyn Fn(&str) -> Option<&'c str>,
) -> Result<BearerValidator, ConfigError> {
    let audience_list = value("sasl.oauthbearer.expected.audience").unwrap_or_default();
    let audiences: Vec<String> = config::list_items(audience_list)
        .map(str::to_owned)
        .collect();
    let issuer = value("sasl.oauthbearer.expected.issuer").map(str::to_owned);
    let allows = |name: &str| value(name).is_some_and(|text| text.eq_ignore_ascii_case("true"));

    // Require an expected audience unless the check is explicitly disabled. An identity provider signs tokens for many
    // applications, and without the check this broker would accept a token issued for any of them.
    if audiences.is_empty() && !allows("sasl.oauthbearer.allow.unverified.audience") {
        let reason = "OAUTHBEARER would accept tokens issued for other applications: set \
            sasl.oauthbearer.expected.audience, or sasl.oauthbearer.allow.unverified.audience=true";
        return Err(reason.into());
    }
    if issuer.is_none() && !allows("sasl.oauthbearer.allow.unverified.issuer") {
        let reason = "OAUTHBEARER would accept tokens from any issuer: set \
            sasl.oauthbearer.expected.issuer, or sasl.oauthbearer.allow.unverified.issuer=true";
        return Err(reason.into());
    }

    let clock_skew_seconds = value("sasl.oauthbearer.clock.skew.seconds")
        .and_then(|seconds| seconds.parse().ok())
        .unwrap_or(30);
    let subject_claim = value("sasl.oauthbearer.sub.claim.name").unwrap_or("sub");

    Ok(BearerValidator {
        audiences,
        issuer,
        clock_skew_seconds,
        subject_claim: subject_claim.to_owned(),
    })
}

/// Returns the file or provider from which signing keys are loaded. `value` looks up the listener's configs.
fn key_source_from_config<'c>(
    value: &dyn Fn(&str) -> Option<&'c str>,
) -> Result<SigningKeySource, ConfigError> {
    let url = value("sasl.oauthbearer.jwks.endpoint.url").unwrap_or_default();
    if let Some(path) = url.strip_prefix("file://") {
        return Ok(SigningKeySource::File(path.into(), Mutex::default()));
    }
    if !url.starts_with("https://") {
        let reason = "OAUTHBEARER requires the provider's signing keys: set \
            sasl.oauthbearer.jwks.endpoint.url to https://HOST/PATH or file:///PATH";
        return Err(reason.into());
    }

    // As in Kafka, the JAAS options configure the trust store. Without any, the default trusted roots are used.
    let module = value("sasl.jaas.config")
        .map(parse_login_module)
        .transpose()
        .map_err(|reason| format!("sasl.jaas.config: {reason}"))?;
    let jaas_option = |name: &str| module.as_ref()?.option(name).map(str::to_owned);
    let settings = TlsSettings::from_configs(&jaas_option)?;

    let refresh_interval_ms = value("sasl.oauthbearer.jwks.endpoint.refresh.ms")
        .and_then(|millis| millis.parse().ok())
        .unwrap_or(DEFAULT_REFRESH_INTERVAL_MS);

    Ok(SigningKeySource::Https {
        url: url.to_owned(),
        tls: Arc::new(TlsClient::new(settings)?),
        refresh_interval: Duration::from_millis(refresh_interval_ms),
        last_fetch: Mutex::default(),
    })
}

fn modified_time(path: &Path) -> Option<SystemTime> {
    std::fs::metadata(path).ok()?.modified().ok()
}
