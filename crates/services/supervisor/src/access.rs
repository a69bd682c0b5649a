//! Serializable settings that tell a service how to connect to its cluster and authenticate its users. They can be sent
//! to another process.

use auth::Mechanism;
use network::{ClientSecurity, TlsServer, TlsSettings, UserLoginConfig};
use schema_registry::{AnonymousPolicy, AuthConfig, ClusterConnectionConfig, LoginConfig};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A Kafka listener, and the client configuration for it.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KafkaEndpoint {
    /// `HOST:PORT[,HOST:PORT]..`.
    pub bootstrap: String,
    /// `security.protocol`, `ssl.*` and `sasl.*`. May contain secrets.
    pub properties: BTreeMap<String, String>,
}

impl KafkaEndpoint {
    /// Returns whether a client with this configuration authenticates, with SASL or with a certificate.
    #[must_use]
    pub fn has_credentials(&self) -> bool {
        let value = |name: &str| self.properties.get(name).map_or("", |value| value.trim());

        let protocol = value("security.protocol").to_ascii_uppercase();
        let has_key =
            !value("ssl.keystore.location").is_empty() || !value("ssl.keystore.key").is_empty();

        protocol.starts_with("SASL_") || (protocol == "SSL" && has_key)
    }
}

/// The permissions of a request without credentials.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AnonymousAccess {
    /// No access.
    Rejected,
    /// The permissions of an unauthenticated client of the plaintext listener at this address.
    Listener(String),
    /// All permissions that the service itself has.
    #[default]
    Trusted,
}

/// The SASL listener that verifies users' credentials.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoginSettings {
    /// The listener.
    pub endpoint: KafkaEndpoint,
    /// The names of the listener's SASL mechanisms.
    pub mechanisms: Vec<String>,
}

/// Everything that a service needs to know about its cluster.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterAccess {
    /// The endpoint that the service uses for its own connection to the cluster.
    pub service: KafkaEndpoint,
    /// The permissions of requests without credentials.
    pub anonymous: AnonymousAccess,
    /// The settings for verifying user logins; `None` if users cannot log in.
    pub logins: Option<LoginSettings>,
    /// Whether the service may send requests on behalf of users. True if the service connects with a node's identity
    /// and the cluster has an authorizer.
    pub acts_for_users: bool,
    /// The `ssl.*` configuration for `https://` listeners. May contain secrets.
    pub tls: Option<BTreeMap<String, String>>,
}

/// An invalid security configuration.
#[derive(Debug, thiserror::Error)]
#[error("invalid security configuration: {0}")]
pub struct AccessError(String);

fn to_access_error(error: impl ToString) -> AccessError {
    AccessError(error.to_string())
}

impl ClusterAccess {
    /// Returns the access settings for a cluster that has no TLS, authentication or ACLs.
    #[must_use]
    pub fn unsecured(bootstrap: &str) -> ClusterAccess {
        let service = KafkaEndpoint {
            bootstrap: bootstrap.to_owned(),
            ..KafkaEndpoint::default()
        };
        ClusterAccess {
            service,
            ..ClusterAccess::default()
        }
    }

    /// Returns the settings for the service's own connection to the cluster.
    ///
    /// # Errors
    /// Fails if a setting is invalid or a key store cannot be read.
    pub fn cluster(&self) -> Result<ClusterConnectionConfig, AccessError> {
        let security = ClientSecurity::read(&|name| self.service.properties.get(name).cloned())
            .map_err(to_access_error)?;
        Ok(ClusterConnectionConfig {
            bootstrap: self.service.bootstrap.clone(),
            security,
        })
    }

    /// Returns how the service authenticates its users.
    ///
    /// # Errors
    /// Fails if a setting is invalid or a key store cannot be read.
    pub fn auth_config(&self) -> Result<AuthConfig, AccessError> {
        let anonymous_policy = match &self.anonymous {
            AnonymousAccess::Rejected => AnonymousPolicy::Rejected,
            AnonymousAccess::Listener(address) => {
                AnonymousPolicy::Client(ClusterConnectionConfig {
                    bootstrap: address.clone(),
                    security: None,
                })
            }
            AnonymousAccess::Trusted => AnonymousPolicy::ServicePermissions,
        };

        let login_config = match &self.logins {
            Some(logins) => Some(logins.to_login_config()?),
            None => None,
        };
        let node = if self.acts_for_users {
            Some(self.cluster()?)
        } else {
            None
        };

        Ok(AuthConfig {
            anonymous_policy,
            login_config,
            service_account: None,
            node,
            audit_callback: None,
            failed_login_callback: None,
        })
    }

    /// Loads the certificate for `https://` listeners, if there is one.
    ///
    /// # Errors
    /// Fails if a setting is invalid or a key store cannot be read.
    pub fn tls_server(&self) -> Result<Option<Arc<TlsServer>>, AccessError> {
        let Some(configs) = &self.tls else {
            return Ok(None);
        };

        let settings = TlsSettings::from_configs(&|name| configs.get(name).cloned())
            .map_err(to_access_error)?;
        TlsServer::new(settings).map(Some).map_err(to_access_error)
    }
}

impl LoginSettings {
    fn to_login_config(&self) -> Result<LoginConfig, AccessError> {
        let properties = self.endpoint.properties.clone();
        let subject_claim = match properties.get("sasl.oauthbearer.sub.claim.name") {
            Some(claim) if !claim.is_empty() => claim.clone(),
            _ => "sub".to_owned(),
        };

        let lookup = Arc::new(move |name: &str| properties.get(name).cloned());
        let mut mechanisms = Vec::new();
        for name in &self.mechanisms {
            let mechanism = Mechanism::parse(name).map_err(to_access_error)?;
            mechanisms.push(UserLoginConfig::new(mechanism, lookup.clone()));
        }

        Ok(LoginConfig {
            bootstrap: self.endpoint.bootstrap.clone(),
            mechanisms,
            subject_claim,
        })
    }
}
