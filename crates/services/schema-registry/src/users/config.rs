//! The settings with which a service authenticates its users and reports its decisions.

use super::ports::FailedLoginCallback;
use crate::cluster::ClusterConnectionConfig;
use auth::{Credentials, Secret, unverified_user};
use authorizer::{Operation, Resource};
use network::UserLoginConfig;
use std::net::IpAddr;
use std::sync::Arc;

/// The number of characters from the end of a bearer token that are included in the login key, to tell different tokens
/// apart.
const TOKEN_SUFFIX_LEN: usize = 16;

/// How a service authenticates its users, and how it connects to the cluster for them.
#[derive(Clone)]
pub struct AuthConfig {
    /// The permissions of requests without credentials.
    pub anonymous_policy: AnonymousPolicy,
    /// How credentials are verified. If `None`, they are ignored.
    pub login_config: Option<LoginConfig>,
    /// If set, this is the only login, and the service verifies it by itself.
    pub service_account: Option<ServiceAccount>,
    /// If this service was started by a Kafka node, the settings for connecting to the cluster with that node's
    /// identity. If they are set, host-based ACLs are checked against the user's real IP address. Otherwise, the
    /// brokers see the service's IP address.
    pub node: Option<ClusterConnectionConfig>,
    /// Callback for each authorization decision. Without one, denials are logged.
    pub audit_callback: Option<AuditCallback>,
    /// Callback for each failed login, which is logged in any case.
    pub failed_login_callback: Option<FailedLoginCallback>,
}

impl AuthConfig {
    /// Creates a configuration in which users cannot log in, so every request is anonymous.
    #[must_use]
    pub fn without_login(anonymous_policy: AnonymousPolicy) -> AuthConfig {
        AuthConfig {
            anonymous_policy,
            login_config: None,
            service_account: None,
            node: None,
            audit_callback: None,
            failed_login_callback: None,
        }
    }

    /// Creates a configuration that admits only `account`, or every client if there is none. Either has the service's
    /// own permissions.
    #[must_use]
    pub fn with_service_permissions(account: Option<ServiceAccount>) -> AuthConfig {
        let anonymous_policy = match account {
            Some(_) => AnonymousPolicy::Rejected,
            None => AnonymousPolicy::ServicePermissions,
        };

        AuthConfig {
            service_account: account,
            ..AuthConfig::without_login(anonymous_policy)
        }
    }
}

/// A login that grants the service's own permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceAccount {
    /// The user name.
    pub user: String,
    /// The password.
    pub password: Secret,
}

/// How requests without credentials are treated.
#[derive(Clone)]
pub enum AnonymousPolicy {
    /// Requests without credentials are rejected.
    Rejected,
    /// Requests without credentials get the permissions of an unauthenticated client of this cluster.
    Client(ClusterConnectionConfig),
    /// Requests without credentials get the service's own permissions.
    ServicePermissions,
}

/// The SASL listener that verifies users' credentials.
#[derive(Clone)]
pub struct LoginConfig {
    /// The listener's addresses.
    pub bootstrap: String,
    /// The listener's mechanisms. A login tries each one that matches its credentials.
    pub mechanisms: Vec<UserLoginConfig>,
    /// The token claim that holds the username.
    pub subject_claim: String,
}

impl LoginConfig {
    /// Returns whether any configured mechanism accepts a username and password, as opposed to only tokens.
    #[must_use]
    pub fn accepts_passwords(&self) -> bool {
        self.mechanisms.iter().any(UserLoginConfig::uses_password)
    }

    /// Returns the claimed, unverified username.
    pub(super) fn claimed_username(&self, credentials: &Credentials) -> String {
        match credentials {
            Credentials::Password { user, .. } => user.clone(),
            // A malformed token needs no special handling here, because the cluster rejects it during login.
            Credentials::Bearer(token) => {
                unverified_user(token.expose_secret(), &self.subject_claim).unwrap_or_default()
            }
        }
    }

    /// Returns a key that identifies a login. For tokens the username is not enough, because it is unverified and two
    /// tokens that claim the same name may belong to different users.
    pub(super) fn login_key(&self, credentials: &Credentials) -> String {
        match credentials {
            Credentials::Password { user, .. } => user.clone(),
            Credentials::Bearer(token) => {
                // Include only the last characters of the token's signature in the key. They distinguish tokens, but
                // are not enough for an attacker to log in.
                let token = token.expose_secret();
                let suffix_start = token.len().saturating_sub(TOKEN_SUFFIX_LEN);
                let suffix = token.get(suffix_start..).unwrap_or_default();

                format!("{} {suffix}", self.claimed_username(credentials))
            }
        }
    }
}

/// A callback that receives authorization decisions.
pub type AuditCallback = Arc<dyn Fn(&AuthzDecision<'_>) + Send + Sync>;

/// An authorization decision.
#[derive(Clone, Copy, Debug)]
pub struct AuthzDecision<'a> {
    /// The service's name in the audit log.
    pub api: &'static str,
    /// The user's principal, such as `User:alice`.
    pub principal: &'a str,
    /// The client's address.
    pub client_ip: IpAddr,
    /// The requested operation.
    pub operation: Operation,
    /// The target resource.
    pub resource: Resource<'a>,
    /// Whether the operation was allowed.
    pub is_allowed: bool,
    /// What has decided.
    pub reason: &'a str,
}
