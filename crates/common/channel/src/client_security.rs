//! Client-side encryption and authentication: Kafka's `security.protocol`, `ssl.*` and `sasl.*` configs.

mod error;
#[cfg(feature = "kerberos")]
mod gssapi;
#[cfg(feature = "tls")]
mod token_endpoint;

use crate::socket::Socket;
use arc_swap::ArcSwap;
use auth::{Credentials, Mechanism, Secret, parse_login_module};
use ring::rand::{SecureRandom, SystemRandom};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
#[cfg(feature = "tls")]
use tls::{TlsClient, TlsSettings};
#[cfg(feature = "tls")]
use token_endpoint::TokenEndpoint;
use tokio::net::TcpStream;
use types::ConfigError;

pub use error::TokenError;

/// The TLS and SASL settings of a client's connections.
#[derive(Debug)]
pub struct ClientSecurity(ArcSwap<SecuritySettings>);

#[derive(Debug)]
struct SecuritySettings {
    #[cfg(feature = "tls")]
    tls: Option<TlsClient>,
    login: Option<Arc<SaslLogin>>,
}

#[derive(Debug)]
pub(crate) struct SaslLogin {
    pub(crate) mechanism: Mechanism,
    pub(crate) credentials: CredentialSource,
}

/// Who opens the connections.
enum Role {
    Client,
    /// A node, with a function that completes its TLS settings.
    #[cfg(feature = "tls")]
    Node(Box<dyn FnOnce(TlsSettings) -> TlsSettings>),
}

/// The source of a login's credentials.
#[derive(Debug)]
pub(crate) enum CredentialSource {
    /// The configuration.
    Static(Credentials),
    /// A token file that is renewed externally.
    TokenFile(PathBuf),
    /// An identity provider's token endpoint, using the client credentials grant (RFC 6749, 4.4).
    #[cfg(feature = "tls")]
    Endpoint(Box<TokenEndpoint>),
    /// A Kerberos keytab or ticket cache.
    #[cfg(feature = "kerberos")]
    Kerberos(Arc<kerberos::Initiator>),
}

impl ClientSecurity {
    /// Reads a client's security configs through `get_config`, which looks up a config by name and returns `None` if it
    /// is not set. The result is `None` if the security protocol is PLAINTEXT.
    ///
    /// # Errors
    ///
    /// Fails if a config is invalid or missing. The error message names the config and its accepted values.
    pub fn read(
        get_config: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Option<Arc<ClientSecurity>>, ConfigError> {
        let login = || SaslLogin::from_configs(get_config);

        ClientSecurity::from_properties_with_sasl(get_config, Role::Client, &login)
    }

    /// Like [`ClientSecurity::read`], for a node's own connections. `complete_tls` adds the TLS settings that are not
    /// configs, such as [`TlsSettings::for_peers`].
    ///
    /// # Errors
    ///
    /// See [`ClientSecurity::read`].
    #[cfg(feature = "tls")]
    pub fn read_for_node(
        get_config: &dyn Fn(&str) -> Option<String>,
        complete_tls: impl FnOnce(TlsSettings) -> TlsSettings + 'static,
    ) -> Result<Option<Arc<ClientSecurity>>, ConfigError> {
        let login = || SaslLogin::from_configs(get_config);

        ClientSecurity::from_properties_with_sasl(
            get_config,
            Role::Node(Box::new(complete_tls)),
            &login,
        )
    }

    /// Reads `security.protocol` and the settings that it needs. Calls `login` only for a protocol with SASL.
    #[cfg_attr(
        not(feature = "tls"),
        expect(unused_variables, reason = "only TLS depends on the role")
    )]
    fn from_properties_with_sasl(
        get_config: &dyn Fn(&str) -> Option<String>,
        role: Role,
        login: &dyn Fn() -> Result<SaslLogin, ConfigError>,
    ) -> Result<Option<Arc<ClientSecurity>>, ConfigError> {
        let get_config = &trimmed(get_config);
        let protocol = get_config("security.protocol").unwrap_or_else(|| "PLAINTEXT".to_owned());
        let (has_tls, has_login) = match protocol.to_ascii_uppercase().as_str() {
            "PLAINTEXT" => return Ok(None),
            "SSL" => (true, false),
            "SASL_PLAINTEXT" => (false, true),
            "SASL_SSL" => (true, true),
            _ => {
                return Err(format!(
                    "security.protocol is {protocol}: expected PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL"
                )
                .into());
            }
        };

        #[cfg(not(feature = "tls"))]
        if has_tls {
            return Err(missing_feature(
                &format!("security.protocol={protocol}"),
                "tls",
            ));
        }

        let settings = SecuritySettings {
            #[cfg(feature = "tls")]
            tls: has_tls.then(|| tls_client(get_config, role)).transpose()?,
            login: has_login.then(login).transpose()?.map(Arc::new),
        };
        Ok(Some(Arc::new(ClientSecurity(ArcSwap::from_pointee(
            settings,
        )))))
    }

    /// Reloads the TLS files if any has changed.
    #[cfg(feature = "tls")]
    pub fn reload_if_changed(&self) {
        if let Some(tls) = &self.0.load().tls {
            tls.reload_if_changed();
        }
    }

    /// Checks that the certificates of `other` may replace those of these settings.
    ///
    /// # Errors
    ///
    /// See [`TlsClient::check_renewal`].
    #[cfg(feature = "tls")]
    pub fn check_renewal(&self, other: &ClientSecurity) -> Result<(), ConfigError> {
        match (&self.0.load().tls, &other.0.load().tls) {
            (Some(current), Some(new)) => current.check_renewal(new),
            _ => Ok(()),
        }
    }

    /// Replaces these security settings with those of `other`. The change affects only new connections.
    pub fn update_from(&self, other: &ClientSecurity) {
        self.0.store(other.0.load_full());
    }

    /// Returns whether connections use TLS.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn uses_tls(&self) -> bool {
        self.0.load().tls.is_some()
    }

    /// Returns the SASL credentials, for logging in to one of the cluster's HTTP services. Returns `None` without SASL,
    /// and with Kerberos, which those services do not accept.
    ///
    /// # Errors
    ///
    /// Fails if an OAuth token cannot be read or fetched.
    pub async fn credentials(&self) -> Result<Option<Credentials>, TokenError> {
        let settings = self.0.load_full();
        let Some(login) = &settings.login else {
            return Ok(None);
        };
        login.current_credentials().await
    }

    /// Returns the user name and the password of the SASL login. Returns `None` for any other kind of credentials,
    /// including a delegation token.
    #[must_use]
    pub fn user_and_password(&self) -> Option<(String, Secret)> {
        let login = self.sasl_login()?;
        let CredentialSource::Static(Credentials::Password {
            user,
            password,
            is_token: false,
        }) = &login.credentials
        else {
            return None;
        };

        Some((user.clone(), password.clone()))
    }

    /// Runs the TLS handshake with `host`, if TLS is configured.
    #[cfg_attr(
        not(feature = "tls"),
        expect(unused_variables, reason = "only TLS needs the host")
    )]
    pub(crate) async fn connect_tls(&self, host: &str, stream: TcpStream) -> io::Result<Socket> {
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.0.load_full().tls {
            let stream = tls.connect(host, stream).await?;
            return Ok(Socket::Tls(Box::new(stream)));
        }

        Ok(Socket::Plain(stream))
    }

    pub(crate) fn sasl_login(&self) -> Option<Arc<SaslLogin>> {
        self.0.load().login.clone()
    }
}

/// Looks up a client config by name, returning `None` if it is not set.
pub type ConfigValues = Arc<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// The settings that a service embedded in the node uses to log in to a broker listener on behalf of its users. The
/// credentials come from each user rather than from `sasl.jaas.config`.
#[derive(Clone)]
pub struct UserLoginConfig {
    mechanism: Mechanism,
    value: ConfigValues,
}

impl UserLoginConfig {
    /// Creates login settings for the SASL mechanism `mechanism`. All other connection settings are read from
    /// `configs`.
    #[must_use]
    pub fn new(mechanism: Mechanism, configs: ConfigValues) -> UserLoginConfig {
        UserLoginConfig {
            mechanism,
            value: configs,
        }
    }

    /// Returns whether users authenticate with a name and password rather than a token.
    #[must_use]
    pub fn uses_password(&self) -> bool {
        self.mechanism != Mechanism::OauthBearer
    }

    /// Returns the security settings for connections with these credentials.
    ///
    /// # Errors
    ///
    /// See [`ClientSecurity::read`].
    pub fn for_credentials(
        &self,
        credentials: &Credentials,
    ) -> Result<Option<Arc<ClientSecurity>>, ConfigError> {
        let login = || {
            Ok(SaslLogin {
                mechanism: self.mechanism,
                credentials: CredentialSource::Static(credentials.clone()),
            })
        };
        ClientSecurity::from_properties_with_sasl(&*self.value, Role::Client, &login)
    }
}

impl SaslLogin {
    /// Reads the SASL mechanism, and the source of the credentials that it needs.
    fn from_configs(get_config: &dyn Fn(&str) -> Option<String>) -> Result<SaslLogin, ConfigError> {
        let get_config = &trimmed(get_config);
        let mechanism = get_config("sasl.mechanism").unwrap_or_else(|| "GSSAPI".to_owned());
        let mechanism =
            Mechanism::parse(&mechanism).map_err(|reason| format!("sasl.mechanism: {reason}"))?;
        let jaas = get_config("sasl.jaas.config").filter(|text| !text.is_empty());

        let credentials = match mechanism {
            Mechanism::OauthBearer => token_source(get_config, jaas.as_deref())?,
            #[cfg(feature = "kerberos")]
            Mechanism::Gssapi => {
                CredentialSource::Kerberos(gssapi::initiator(get_config, jaas.as_deref())?)
            }
            #[cfg(not(feature = "kerberos"))]
            Mechanism::Gssapi => {
                return Err(missing_feature(
                    "sasl.mechanism=GSSAPI, which is the default,",
                    "kerberos",
                ));
            }
            _ => CredentialSource::Static(password_credentials(jaas.as_deref())?),
        };

        Ok(SaslLogin {
            mechanism,
            credentials,
        })
    }

    /// Returns the password or token, or `None` for Kerberos, whose tickets are specific to a broker.
    pub(crate) async fn current_credentials(&self) -> Result<Option<Credentials>, TokenError> {
        match &self.credentials {
            CredentialSource::Static(credentials) => Ok(Some(credentials.clone())),
            CredentialSource::TokenFile(path) => {
                let token = std::fs::File::open(path)
                    .and_then(text_file::read_to_string)
                    .map_err(|error| TokenError::File {
                        path: path.clone(),
                        error,
                    })?;
                Ok(Some(Credentials::Bearer(Secret::new(token.trim()))))
            }
            #[cfg(feature = "tls")]
            CredentialSource::Endpoint(endpoint) => {
                Ok(Some(Credentials::Bearer(endpoint.token().await?)))
            }
            #[cfg(feature = "kerberos")]
            CredentialSource::Kerberos(_) => Ok(None),
        }
    }
}

/// Removes the spaces around each value, as Kafka's `ConfigDef` does. Those inside a JAAS option's quotes remain.
fn trimmed(get_config: &dyn Fn(&str) -> Option<String>) -> impl Fn(&str) -> Option<String> {
    move |name| get_config(name).map(|value| value.trim().to_owned())
}

/// Reads the user name and password from `sasl.jaas.config`.
fn password_credentials(jaas: Option<&str>) -> Result<Credentials, ConfigError> {
    let jaas =
        jaas.ok_or("sasl.jaas.config is missing: it must specify the user name and password")?;
    let module =
        parse_login_module(jaas).map_err(|reason| format!("sasl.jaas.config: {reason}"))?;
    let required_option = |name: &str| {
        module
            .option(name)
            .map(str::to_owned)
            .ok_or_else(|| format!("sasl.jaas.config is missing the {name} option"))
    };

    let user = required_option("username")?;
    let password = Secret::new(required_option("password")?);
    let is_token = module
        .option("tokenauth")
        .is_some_and(|flag| flag.eq_ignore_ascii_case("true"));

    Ok(Credentials::Password {
        user,
        password,
        is_token,
    })
}

/// Reads the OAuth token source from a client's configs.
fn token_source(
    get_config: &dyn Fn(&str) -> Option<String>,
    jaas: Option<&str>,
) -> Result<CredentialSource, ConfigError> {
    let url = get_config("sasl.oauthbearer.token.endpoint.url").unwrap_or_default();
    if let Some(path) = url.strip_prefix("file://") {
        return Ok(CredentialSource::TokenFile(path.into()));
    }
    if !url.starts_with("https://") {
        return Err(
            "OAUTHBEARER needs a token: set sasl.oauthbearer.token.endpoint.url to https://HOST/PATH or file:///PATH"
                .into(),
        );
    }

    #[cfg(feature = "tls")]
    {
        let endpoint = TokenEndpoint::from_configs(url, get_config, jaas)?;
        Ok(CredentialSource::Endpoint(Box::new(endpoint)))
    }
    #[cfg(not(feature = "tls"))]
    {
        let _unused = jaas;
        Err(missing_feature("an https:// token endpoint", "tls"))
    }
}

#[cfg(feature = "tls")]
fn tls_client(
    get_config: &dyn Fn(&str) -> Option<String>,
    role: Role,
) -> Result<TlsClient, ConfigError> {
    let mut settings = TlsSettings::from_configs(get_config)?;
    if let Role::Node(complete_tls) = role {
        settings = complete_tls(settings);
    }

    // In Kafka, an empty value disables hostname verification.
    let algorithm = get_config("ssl.endpoint.identification.algorithm");
    if algorithm.is_some_and(|algorithm| algorithm.trim().is_empty()) {
        settings = settings.skip_hostname_verification();
    }

    TlsClient::new(settings)
}

#[cfg(not(all(feature = "kerberos", feature = "tls")))]
fn missing_feature(setting: &str, feature: &str) -> ConfigError {
    format!("{setting} needs the Cargo feature `{feature}` of thalweg-client, which this program was built without").into()
}

/// Returns an unguessable, unique string of 32 hexadecimal digits.
///
/// # Panics
///
/// Panics if the system has no secure random generator.
#[must_use]
pub fn random_hex() -> String {
    random_bytes::<16>()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// Returns bytes from the operating system's secure random generator.
///
/// # Panics
/// Panics if the system has no such generator.
#[must_use]
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .expect("the system random number generator should be available");
    bytes
}

#[cfg(all(test, feature = "kerberos", feature = "tls"))]
mod tests {
    use super::ClientSecurity;

    fn is_security_configured(configs: &[(&str, &str)]) -> Result<bool, String> {
        let get_config = |name: &str| {
            configs
                .iter()
                .find(|(known, _)| *known == name)
                .map(|(_, get_config)| (*get_config).to_owned())
        };
        Ok(ClientSecurity::read(&get_config).map(|security| security.is_some())?)
    }

    #[test]
    fn parses_kafka_client_security_configs() {
        assert_eq!(is_security_configured(&[]), Ok(false));
        let jaas = "org.apache.kafka.common.security.scram.ScramLoginModule required username=\"a\" password=\"s3cret\";";
        let scram = [
            ("security.protocol", "sasl_plaintext"),
            ("sasl.mechanism", "SCRAM-SHA-256"),
            ("sasl.jaas.config", jaas),
        ];
        assert_eq!(is_security_configured(&scram), Ok(true));
        for (configs, reason) in [
            (
                vec![("security.protocol", "TLS")],
                "expected PLAINTEXT, SSL",
            ),
            (
                vec![("security.protocol", "SASL_PLAINTEXT")],
                "needs a Krb5LoginModule",
            ),
            (vec![scram[0], scram[1]], "sasl.jaas.config is missing"),
            (
                vec![
                    scram[0],
                    scram[1],
                    ("sasl.jaas.config", "C required username=\"a\";"),
                ],
                "missing the password",
            ),
            (
                vec![
                    ("security.protocol", "SSL"),
                    ("ssl.truststore.location", "/none"),
                ],
                "ssl.truststore.location /none",
            ),
            (
                vec![
                    ("security.protocol", "SSL"),
                    ("ssl.enabled.protocols", "TLSv1"),
                ],
                "ssl.enabled.protocols",
            ),
            (
                vec![scram[0], ("sasl.mechanism", "OAUTHBEARER")],
                "file:///PATH",
            ),
            (
                vec![
                    scram[0],
                    ("sasl.mechanism", "OAUTHBEARER"),
                    (
                        "sasl.oauthbearer.token.endpoint.url",
                        "https://id.example/token",
                    ),
                ],
                "client.id",
            ),
        ] {
            let message =
                is_security_configured(&configs).expect_err("the config should be rejected");
            assert!(message.contains(reason), "{message}");
        }
    }

    #[test]
    fn spaces_after_a_value_are_ignored_but_not_those_in_a_quoted_password() {
        let config = |name: &str| match name {
            "security.protocol" => Some("SASL_PLAINTEXT ".to_owned()),
            "sasl.mechanism" => Some("PLAIN\t".to_owned()),
            "sasl.jaas.config" => Some("C required username=a password=\" b \"; ".to_owned()),
            _ => None,
        };

        let security = super::ClientSecurity::read(&config).unwrap().unwrap();
        let (_, password) = security.user_and_password().unwrap();
        assert_eq!(password.expose_secret(), " b ");
    }
}
