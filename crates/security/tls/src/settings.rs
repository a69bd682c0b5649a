//! Kafka's `ssl.*` configs and their conversion to rustls configs.

use super::cert_verification::{ClientVerifier, ServerVerifier};
use super::store_files::StoreFiles;
use auth::{KeyEntry, KeyStore, Secret, StoreKind, Version1Certificate};
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::{CryptoProvider, SupportedKxGroup, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{
    ClientConfig, InconsistentKeys, NamedGroup, RootCertStore, ServerConfig, SupportedCipherSuite,
    SupportedProtocolVersion,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::{ConfigError, Timestamp};

/// Paths of the system CA bundles, used by clients without a truststore.
const SYSTEM_CA_PATHS: &[&str] = &[
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/cert.pem",
];

/// The fast key exchange curves, in order of preference.
const FAST_CURVES: &[&dyn SupportedKxGroup] = &[X25519, SECP256R1];

/// `ssl.client.auth`: whether clients must present a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientAuth {
    /// No certificate is requested.
    #[default]
    None,
    /// A certificate is requested but optional.
    Requested,
    /// A certificate is required.
    Required,
}

/// The location of a keystore or truststore.
#[derive(Clone, Debug)]
enum StoreSource {
    File(PathBuf),
    /// PEM text in the config itself.
    Inline(Secret),
}

#[derive(Clone, Debug)]
struct StoreSettings {
    /// The name of the config that specifies this keystore or truststore, for error messages.
    config: &'static str,
    source: StoreSource,
    kind: StoreKind,
    password: Option<Secret>,
    key_password: Option<Secret>,
}

impl StoreSettings {
    fn load(&self, files: &StoreFiles) -> Result<KeyStore, ConfigError> {
        let bytes = match &self.source {
            StoreSource::File(path) => files
                .get_or_read(path)
                .map_err(|error| self.error_message(&error.to_string()))?,
            StoreSource::Inline(text) => Arc::from(text.expose_secret().as_bytes()),
        };
        let read = KeyStore::read(
            &bytes,
            self.kind,
            self.password.as_ref(),
            self.key_password.as_ref(),
        );
        Ok(read.map_err(|reason| self.error_message(&reason))?)
    }

    fn error_message(&self, reason: &str) -> String {
        match &self.source {
            StoreSource::File(path) => format!(
                "{} {} cannot be used: {reason}",
                self.config,
                path.display()
            ),
            StoreSource::Inline(_) => format!("{} cannot be used: {reason}", self.config),
        }
    }
}

/// The `ssl.*` configs of a listener or a client.
#[derive(Clone, Debug)]
pub struct TlsSettings {
    keys: Option<StoreSettings>,
    truststore: Option<StoreSettings>,
    pub(super) client_auth: ClientAuth,
    versions: Vec<&'static SupportedProtocolVersion>,
    cipher_suites: Vec<String>,
    verify_hostname: bool,
    /// `thalweg.ssl.kernel.enable`.
    pub(super) kernel_tls_enabled: bool,
    /// `ssl.allow.dn.changes`. It is a config of nodes, so it does not restrict a client that lacks it.
    pub(super) allows_dn_changes: bool,
    /// `ssl.allow.san.changes`, likewise.
    pub(super) allows_san_changes: bool,
    /// Whether the nodes connect to each other with these settings.
    pub(super) is_for_peers: bool,
    /// The contents that are used instead of the files on disk.
    pub(super) files: StoreFiles,
}

impl TlsSettings {
    /// Reads the `ssl.*` configs through `value`, which looks up a config by name. Both `None` and an empty string mean
    /// that the config is not set.
    ///
    /// # Errors
    ///
    /// Fails if a config is invalid. The error message names the config and its accepted values.
    pub fn from_configs(
        value: &dyn Fn(&str) -> Option<String>,
    ) -> Result<TlsSettings, ConfigError> {
        let value = |name: &str| value(name).filter(|value| !value.trim().is_empty());
        let client_auth = parse_client_auth(value("ssl.client.auth").as_deref())?;
        // These are configs of nodes, so they must not restrict a client that lacks them.
        let is_allowed =
            |name: &str| value(name).is_none_or(|value| !value.eq_ignore_ascii_case("false"));

        Ok(TlsSettings {
            allows_dn_changes: is_allowed("ssl.allow.dn.changes"),
            allows_san_changes: is_allowed("ssl.allow.san.changes"),
            is_for_peers: false,
            files: StoreFiles::default(),
            keys: key_source(&value)?,
            truststore: parse_truststore(&value)?,
            client_auth,
            versions: parse_tls_versions(&split_list(value("ssl.enabled.protocols").as_deref()))?,
            cipher_suites: split_list(value("ssl.cipher.suites").as_deref()),
            verify_hostname: true,
            kernel_tls_enabled: parse_kernel_tls(
                value("thalweg.ssl.kernel.enable").as_deref(),
                platform::IS_LINUX,
            )?,
        })
    }

    /// Disables hostname verification, so that a client accepts a trusted certificate for any host. Corresponds to an
    /// empty `ssl.endpoint.identification.algorithm`.
    #[must_use]
    pub fn skip_hostname_verification(self) -> Self {
        Self {
            verify_hostname: false,
            ..self
        }
    }

    /// Marks the settings as those of a listener on which nodes connect to each other. Replaced files are then
    /// installed only if their truststore accepts both the new and the previous certificate.
    #[must_use]
    pub fn for_peers(self) -> Self {
        Self {
            is_for_peers: true,
            ..self
        }
    }

    /// Makes a client or server start with the contents in `files`. At its first reload, it treats the files on disk
    /// as replacements of those.
    #[must_use]
    pub fn starting_with(self, files: StoreFiles) -> Self {
        Self { files, ..self }
    }

    /// Returns settings that always load the same contents: those in `preferred`, or else those that are on disk now.
    pub(super) fn snapshot(&self, preferred: &StoreFiles) -> TlsSettings {
        let mut files = StoreFiles::default();

        for path in self.store_paths() {
            // Loading the store reports the error. A listener that does not need its truststore never loads it.
            if let Ok(contents) = preferred.get_or_read(path) {
                files.insert(path, contents);
            }
        }

        self.clone().starting_with(files)
    }

    /// Returns the paths of the keystore and truststore files.
    pub(super) fn store_paths(&self) -> impl Iterator<Item = &PathBuf> {
        self.keys
            .iter()
            .chain(&self.truststore)
            .filter_map(|store| match &store.source {
                StoreSource::File(path) => Some(path),
                StoreSource::Inline(_) => None,
            })
    }

    /// Returns the crypto provider. If `ssl.cipher.suites` is set, it has only those suites, in that order.
    pub(super) fn crypto_provider(&self) -> Result<Arc<CryptoProvider>, ConfigError> {
        let mut provider = default_crypto_provider();
        if self.cipher_suites.is_empty() {
            return Ok(Arc::new(provider));
        }

        let rank = |suite: &SupportedCipherSuite| {
            let name = java_suite_name(suite);
            self.cipher_suites
                .iter()
                .position(|configured| *configured == name)
        };
        provider.cipher_suites.retain(|suite| rank(suite).is_some());
        provider.cipher_suites.sort_by_key(rank);

        if provider.cipher_suites.is_empty() {
            let supported = default_crypto_provider().cipher_suites;
            let names: Vec<String> = supported.iter().map(java_suite_name).collect();
            return Err(format!(
                "ssl.cipher.suites contains no supported cipher suite; supported: {}",
                names.join(", ")
            )
            .into());
        }

        Ok(Arc::new(provider))
    }

    /// Loads the keystore's first private key and its certificate chain. Returns `None` if there is no keystore.
    pub(super) fn load_certificates_and_key(
        &self,
    ) -> Result<Option<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)>, ConfigError> {
        let Some(store) = &self.keys else {
            return Ok(None);
        };

        let keys = store.load(&self.files)?.keys;
        let Some(KeyEntry { key, chain }) = keys.into_iter().next() else {
            return Err(store.error_message("it contains no private key").into());
        };
        if chain.is_empty() {
            return Err(store
                .error_message("its private key has no certificate")
                .into());
        }

        let key = PrivateKeyDer::try_from(key).map_err(|reason| store.error_message(reason))?;
        let chain = chain.into_iter().map(CertificateDer::from).collect();
        Ok(Some((chain, key)))
    }

    /// Loads the trusted certificates that peers' certificates are verified against.
    pub(super) fn load_trusted_roots(
        &self,
    ) -> Result<Option<(RootCertStore, Vec<CertificateDer<'static>>)>, ConfigError> {
        let Some(store) = &self.truststore else {
            return Ok(None);
        };
        let loaded = store.load(&self.files)?;

        // One file may serve as both keystore and truststore. In that case, the certificate chain that belongs to its
        // private key is trusted too.
        let mut certificates = loaded.certificates;
        for entry in loaded.keys {
            certificates.extend(entry.chain);
        }
        let trusted: Vec<_> = certificates.into_iter().map(CertificateDer::from).collect();
        if trusted.is_empty() {
            return Err(store.error_message("it contains no certificate").into());
        }

        let mut roots = RootCertStore::empty();
        for certificate in &trusted {
            if let Err(error) = roots.add(certificate.clone()) {
                let subject = auth::certificate_subject(certificate).unwrap_or_default();
                let reason = format!("invalid certificate `{subject}`: {error}");
                return Err(store.error_message(&reason).into());
            }
        }

        Ok(Some((roots, trusted)))
    }
}

/// Returns the standard name of a cipher suite, which Java uses. rustls prefixes the TLS 1.3 suites with their version.
fn java_suite_name(suite: &SupportedCipherSuite) -> String {
    format!("{:?}", suite.suite()).replace("TLS13_", "TLS_")
}

#[expect(
    deprecated,
    reason = "the alternative crypto provider takes longer to build than the rest of the node, and needs a C++ source tree"
)]
fn default_crypto_provider() -> CryptoProvider {
    let mut provider = ring::default_provider();
    // Put the fast curves first. The default list starts with P-384, which makes a handshake ten times as expensive.
    provider.kx_groups = [FAST_CURVES, &[SECP384R1]].concat();
    // Prefer AES-128 over AES-256, which comes first in the default list. AES-128 is faster per byte and will be just
    // as safe for decades.
    provider
        .cipher_suites
        .sort_by_key(|suite| !format!("{:?}", suite.suite()).contains("AES_128"));
    provider
}

fn parse_client_auth(value: Option<&str>) -> Result<ClientAuth, ConfigError> {
    match value {
        None | Some("none") => Ok(ClientAuth::None),
        Some("requested") => Ok(ClientAuth::Requested),
        Some("required") => Ok(ClientAuth::Required),
        Some(other) => {
            Err(format!("ssl.client.auth is {other}: expected none, requested or required").into())
        }
    }
}

/// Returns whether `thalweg.ssl.kernel.enable` is true. Fails if it is, and the system has no kernel TLS.
fn parse_kernel_tls(value: Option<&str>, is_supported: bool) -> Result<bool, ConfigError> {
    let is_enabled = value.is_some_and(|value| value.eq_ignore_ascii_case("true"));
    if is_enabled && !is_supported {
        let message = "thalweg.ssl.kernel.enable is true, but kernel TLS is available only on Linux: set it to false";
        return Err(message.to_owned().into());
    }

    Ok(is_enabled)
}

/// Returns the items of a comma-separated list, or none if the config is not set.
fn split_list(list: Option<&str>) -> Vec<String> {
    let Some(list) = list else {
        return Vec::new();
    };
    list.split(',').map(|item| item.trim().to_owned()).collect()
}

/// Returns where the keystore is: inline PEM text, which takes precedence, or a file.
fn key_source(
    value: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<StoreSettings>, ConfigError> {
    let key_password = value("ssl.key.password").map(Secret::new);

    if let Some(key) = value("ssl.keystore.key") {
        let chain = value("ssl.keystore.certificate.chain")
            .ok_or("ssl.keystore.key is set, but ssl.keystore.certificate.chain is missing")?;
        let source = StoreSource::Inline(Secret::new(format!("{key}\n{chain}")));
        return Ok(Some(StoreSettings {
            config: "ssl.keystore.key",
            source,
            kind: StoreKind::Pem,
            password: None,
            key_password,
        }));
    }

    let Some(path) = value("ssl.keystore.location") else {
        return Ok(None);
    };
    Ok(Some(StoreSettings {
        config: "ssl.keystore.location",
        source: StoreSource::File(path.into()),
        kind: parse_store_kind(value, "ssl.keystore.type")?,
        password: value("ssl.keystore.password").map(Secret::new),
        key_password,
    }))
}

fn parse_truststore(
    value: &dyn Fn(&str) -> Option<String>,
) -> Result<Option<StoreSettings>, ConfigError> {
    if let Some(text) = value("ssl.truststore.certificates") {
        return Ok(Some(StoreSettings {
            config: "ssl.truststore.certificates",
            source: StoreSource::Inline(Secret::new(text)),
            kind: StoreKind::Pem,
            password: value("ssl.truststore.password").map(Secret::new),
            key_password: None,
        }));
    }

    let Some(path) = value("ssl.truststore.location") else {
        return Ok(None);
    };
    Ok(Some(StoreSettings {
        config: "ssl.truststore.location",
        source: StoreSource::File(path.into()),
        kind: parse_store_kind(value, "ssl.truststore.type")?,
        password: value("ssl.truststore.password").map(Secret::new),
        key_password: None,
    }))
}

fn parse_store_kind(
    value: &dyn Fn(&str) -> Option<String>,
    config: &str,
) -> Result<StoreKind, ConfigError> {
    let kind = value(config).unwrap_or_else(|| "JKS".to_owned());
    StoreKind::parse(&kind).map_err(|reason| format!("{config}: {reason}").into())
}

fn parse_tls_versions(
    names: &[String],
) -> Result<Vec<&'static SupportedProtocolVersion>, ConfigError> {
    if names.is_empty() {
        return Ok(vec![&TLS13, &TLS12]);
    }
    names.iter().map(|name| parse_tls_version(name)).collect()
}

fn parse_tls_version(name: &str) -> Result<&'static SupportedProtocolVersion, ConfigError> {
    match name {
        "TLSv1.2" => Ok(&TLS12),
        "TLSv1.3" => Ok(&TLS13),
        _ => Err(format!(
            "unsupported protocol {name} in ssl.enabled.protocols: use TLSv1.2 or TLSv1.3 (older versions are insecure)"
        )
        .into()),
    }
}

/// A listener's two rustls server configs: one without the P-384 curve and one with only P-384.
///
/// P-384 costs ten times as much as the other curves. If a rustls server supports it, the server picks it whenever the
/// client offers it, regardless of preference order, and also requests a second ClientHello. P-384 is therefore kept in
/// a separate config that is used only for clients that need it.
#[derive(Debug)]
pub(super) struct ServerConfigsByCurve {
    /// The config without P-384.
    fast_curves: Arc<ServerConfig>,
    /// The config with only P-384.
    p384_only: Arc<ServerConfig>,
    /// When the loaded keystore and truststore expire.
    pub(super) expiries: Vec<(&'static str, Timestamp)>,
}

impl ServerConfigsByCurve {
    /// Returns the config to use for a client that supports `curves`. `curves` is `None` if the client did not list
    /// any.
    pub(super) fn for_client(&self, curves: Option<&[NamedGroup]>) -> Arc<ServerConfig> {
        let supports_fast_curve = match curves {
            Some(curves) => FAST_CURVES.iter().any(|fast| curves.contains(&fast.name())),
            None => true,
        };

        if supports_fast_curve {
            Arc::clone(&self.fast_curves)
        } else {
            Arc::clone(&self.p384_only)
        }
    }
}

/// Loads the files and builds both server configs.
pub(super) fn build_server_configs(
    settings: &TlsSettings,
) -> Result<ServerConfigsByCurve, ConfigError> {
    Ok(ServerConfigsByCurve {
        fast_curves: Arc::new(server_config_with_curves(settings, FAST_CURVES)?),
        p384_only: Arc::new(server_config_with_curves(settings, &[SECP384R1])?),
        expiries: certificate_expiries(settings)?,
    })
}

/// Returns when each store stops working. A chain is invalid once any of its certificates has expired, whereas a
/// truststore often keeps an expired CA next to its successor.
fn certificate_expiries(
    settings: &TlsSettings,
) -> Result<Vec<(&'static str, Timestamp)>, ConfigError> {
    let expiry =
        |certificate: CertificateDer<'_>| auth::certificate_expiry_ms(&certificate).map(Timestamp);
    let mut expiries = Vec::new();

    if let Some((chain, _)) = settings.load_certificates_and_key()?
        && let Some(earliest) = chain.into_iter().filter_map(expiry).min()
    {
        expiries.push(("keystore", earliest));
    }

    // Ignore an unusable truststore here. If the listener needs it, building the listener's config has already failed.
    if let Ok(Some((_, trusted))) = settings.load_trusted_roots()
        && let Some(latest) = trusted.into_iter().filter_map(expiry).max()
    {
        expiries.push(("truststore", latest));
    }

    Ok(expiries)
}

/// Builds a listener's rustls config that offers only these key exchange groups.
fn server_config_with_curves(
    settings: &TlsSettings,
    curves: &[&'static dyn SupportedKxGroup],
) -> Result<ServerConfig, ConfigError> {
    let provider = Arc::new(CryptoProvider {
        kx_groups: curves.to_vec(),
        ..(*settings.crypto_provider()?).clone()
    });

    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder
        .with_protocol_versions(&settings.versions)
        .map_err(|error| error.to_string())?;
    let builder = match settings.client_auth {
        ClientAuth::None => builder.with_no_client_auth(),
        ClientAuth::Requested | ClientAuth::Required => builder
            .with_client_cert_verifier(Arc::new(client_verifier(settings, Arc::clone(&provider))?)),
    };

    let (chain, key) = settings.load_certificates_and_key()?.ok_or(
        "TLS requires a certificate and its private key: set ssl.keystore.location (`thalweg security init` generates \
         them)",
    )?;
    let identity =
        certified_key(chain, key, &provider).map_err(|error| unusable_key_message(&error))?;
    let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));

    // Choose the cipher suite by the order of `ssl.cipher.suites` rather than by the client's preference, as Java
    // servers do.
    config.ignore_client_order = true;
    config.enable_secret_extraction = settings.kernel_tls_enabled;
    Ok(config)
}

/// Builds the verifier of client certificates for a listener that requests or requires them.
fn client_verifier(
    settings: &TlsSettings,
    provider: Arc<CryptoProvider>,
) -> Result<ClientVerifier, ConfigError> {
    let (roots, truststore_certificates) = settings.load_trusted_roots()?.ok_or(
        "ssl.client.auth requires a truststore to verify client certificates: set \
         ssl.truststore.location",
    )?;

    let mut verifier = ClientVerifier::new(roots, truststore_certificates, provider)
        .map_err(|error| error.to_string())?;
    verifier.is_mandatory = settings.client_auth == ClientAuth::Required;
    Ok(verifier)
}

/// Builds a client's rustls config.
pub(super) fn build_client_config(settings: &TlsSettings) -> Result<ClientConfig, ConfigError> {
    let provider = settings.crypto_provider()?;
    let (roots, trusted_certificates) = match settings.load_trusted_roots()? {
        Some(truststore) => truststore,
        None => (system_roots()?, Vec::new()),
    };
    let verifier = ServerVerifier {
        roots,
        trusted_certificates,
        verify_hostname: settings.verify_hostname,
        algorithms: provider.signature_verification_algorithms,
    };

    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider));
    let builder = builder
        .with_protocol_versions(&settings.versions)
        .map_err(|error| error.to_string())?;
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));

    let Some((chain, key)) = settings.load_certificates_and_key()? else {
        return Ok(builder.with_no_client_auth());
    };
    let identity =
        certified_key(chain, key, &provider).map_err(|error| unusable_key_message(&error))?;
    Ok(builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))))
}

/// Pairs a certificate chain with its private key. Fails if the key is unsupported or not that of the certificate.
fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, rustls::Error> {
    let Some(certificate) = chain
        .first()
        .and_then(|der| Version1Certificate::parse(der))
    else {
        return CertifiedKey::from_der(chain, key, provider);
    };

    let signing_key = provider.key_provider.load_private_key(key)?;
    let public_key = signing_key.public_key().ok_or(InconsistentKeys::Unknown)?;
    if public_key.as_ref() != certificate.public_key_info {
        return Err(InconsistentKeys::KeyMismatch.into());
    }

    Ok(CertifiedKey::new(chain, signing_key))
}

/// Formats the error for an unusable key and certificate.
fn unusable_key_message(error: &rustls::Error) -> String {
    if error.to_string().contains("failed to parse private key") {
        return "ssl.keystore.location: the private key is unsupported or does not match its certificate: use an RSA \
            key with 2048 to 4096 bits, an EC key on P-256 or P-384, or an Ed25519 key"
            .into();
    }
    format!("ssl.keystore.location: {error}")
}

fn system_roots() -> Result<RootCertStore, ConfigError> {
    let path = SYSTEM_CA_PATHS
        .iter()
        .map(Path::new)
        .find(|path| path.exists());
    let path =
        path.ok_or("no system CA certificates found: set ssl.truststore.location to the certificates you trust")?;

    let bytes =
        std::fs::read(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let store = KeyStore::read(&bytes, StoreKind::Pem, None, None);
    let store = store.map_err(|reason| format!("cannot read {}: {reason}", path.display()))?;

    let mut roots = RootCertStore::empty();
    // Skip certificates that cannot be parsed instead of failing, because a large system CA bundle may contain some.
    let _counts =
        roots.add_parsable_certificates(store.certificates.into_iter().map(CertificateDer::from));
    Ok(roots)
}

#[cfg(test)]
mod tests {
    use super::parse_kernel_tls;

    #[test]
    fn kernel_tls_is_rejected_on_a_system_without_it() {
        assert!(parse_kernel_tls(Some("TRUE"), true).unwrap());
        assert!(!parse_kernel_tls(Some("false"), false).unwrap());
        assert!(!parse_kernel_tls(None, false).unwrap());

        let error = parse_kernel_tls(Some("true"), false).unwrap_err();
        assert!(error.to_string().contains("only on Linux"), "{error}");
    }
}
