//! Who a client is: its principal, how it has authenticated, and where it connects from.

use std::borrow::Cow;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

/// A principal as used in ACLs and quotas, such as `User:alice`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Principal {
    pub(super) principal_type: Cow<'static, str>,
    pub(super) name: Cow<'static, str>,
}

impl Principal {
    pub(crate) fn new(kind: String, name: String) -> Self {
        Self {
            principal_type: Cow::Owned(kind),
            name: Cow::Owned(name),
        }
    }

    /// The principal that Kafka assigns to every client on a listener without authentication.
    pub(crate) const ANONYMOUS: Principal = Principal {
        principal_type: Cow::Borrowed("User"),
        name: Cow::Borrowed("ANONYMOUS"),
    };
}

impl Principal {
    /// Returns the borrowed form used by the authorizer and by quotas.
    pub(crate) fn as_borrowed(&self) -> authorizer::Principal<'_> {
        authorizer::Principal {
            principal_type: &self.principal_type,
            name: &self.name,
        }
    }

    /// Creates the principal of an authenticated user.
    pub fn user(name: String) -> Principal {
        Principal {
            principal_type: Cow::Borrowed("User"),
            name: Cow::Owned(name),
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.principal_type, self.name)
    }
}

/// How a client authenticated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum AuthenticationMethod {
    /// Not authenticated: the listener does not require it, or accepts clients without a certificate.
    #[default]
    None,
    /// A delegation token, which another user may have created on the client's behalf.
    Token,
    /// The user's own credentials: a password, a certificate or an identity provider.
    UserCredentials,
}

/// A principal and the address that it connects from, as the tagged fields for impersonation carry them.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct PrincipalAndHost {
    pub(crate) principal: Principal,
    /// The IP address, in canonical form.
    pub(crate) host: IpAddr,
}

impl PrincipalAndHost {
    /// Parses `HOST TYPE:NAME`.
    pub(crate) fn from_tag(value: &[u8]) -> Option<Self> {
        let (host, principal) = std::str::from_utf8(value).ok()?.split_once(' ')?;
        let host: IpAddr = host.parse().ok()?;
        let principal = authorizer::Principal::parse(principal)?;

        Some(Self {
            principal: Principal::new(
                principal.principal_type.to_owned(),
                principal.name.to_owned(),
            ),
            host: host.to_canonical(),
        })
    }

    pub(crate) fn to_tag(&self) -> Vec<u8> {
        format!("{} {}", self.host, self.principal).into_bytes()
    }
}

/// The information about a client that stays the same across the requests on one connection.
#[derive(Clone, Debug)]
pub struct Identity {
    pub principal: Principal,
    pub(crate) auth_method: AuthenticationMethod,
    /// The `client.id`; empty if the client sends none.
    pub client_id: String,
    /// The client's address in the format Kafka uses for group members, such as `/127.0.0.1`.
    pub host: String,
    /// The client's IP address, in canonical form.
    pub address: IpAddr,
    /// The name of the listener that accepted the connection.
    pub listener: Arc<str>,
    /// Whether the listener is a controller listener.
    pub(crate) is_controller_listener: bool,
    /// For a request in an Envelope from a Thalweg broker, that broker's attempt to have it executed.
    pub(crate) forwarded_attempt: Option<raft_runtime::RequestAttempt>,
    /// The client that really opened the connection, if it impersonates `principal`. Only logs use it.
    pub(crate) impersonator: Option<Box<PrincipalAndHost>>,
}

impl Identity {
    /// Returns whom the connection's requests are authorized for.
    pub(crate) fn principal_and_host(&self) -> PrincipalAndHost {
        PrincipalAndHost {
            principal: self.principal.clone(),
            host: self.address,
        }
    }
}

impl fmt::Display for Identity {
    /// Formats the client for logs: `User:ANONYMOUS (client-7 at 127.0.0.1)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let principal = self.principal.to_string();
        let client = if self.client_id.is_empty() {
            "a client"
        } else {
            &self.client_id
        };

        write!(
            f,
            "{} ({} at {})",
            principal.escape_debug(),
            telemetry::truncate_and_escape(client),
            self.host.trim_start_matches('/')
        )?;

        if let Some(impersonator) = &self.impersonator {
            let name = impersonator.principal.to_string();
            write!(f, " impersonated by {}", name.escape_debug())?;
        }

        Ok(())
    }
}
