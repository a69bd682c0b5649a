//! Decides who may impersonate other users with [`IDENTITY_TAG`](protocol::custom_tagged_fields::IDENTITY_TAG).
//!
//! An impersonator needs no credentials of the user, so by default only the nodes may do it, for their services. A
//! broker does not know the principals of the other nodes, and recognizes them by what its configuration implies.

use crate::request::identity::{AuthenticationMethod, Identity};
use authorizer::SuperUsers;
use config::{CERTIFICATE_ONLY_USERS, NodeConfig, SecurityProtocol};
use types::ConfigError;

/// The config that names the impersonators.
pub(crate) const IMPERSONATION_USERS: &str = "thalweg.impersonation.users";

/// The clients that may impersonate other users.
#[derive(Default)]
pub(crate) enum Impersonators {
    /// No client.
    #[default]
    None,
    /// The principals in [`IMPERSONATION_USERS`], on any listener.
    Named(SuperUsers),
    /// The clients that cannot be told apart from a node.
    Nodes(NodeCriteria),
}

/// What every connection from a node has in common.
pub(crate) struct NodeCriteria {
    inter_broker_listener: String,
    /// `None` without an authorizer.
    super_users: Option<SuperUsers>,
    /// The value of [`CERTIFICATE_ONLY_USERS`], if it is set and the nodes authenticate with certificates.
    certificate_users: Option<String>,
}

impl Impersonators {
    /// Reads the impersonators from a node's config.
    ///
    /// # Errors
    /// Fails if a list of users has an invalid entry.
    pub(crate) fn new(config: &NodeConfig) -> Result<Self, ConfigError> {
        let value = |name: &str| config.value(name).filter(|value| !value.is_empty());

        if let Some(named) = value(IMPERSONATION_USERS) {
            let named = SuperUsers::parse(named).map_err(|_| {
                format!("invalid {IMPERSONATION_USERS}: expected a list such as User:a;User:b")
            })?;
            return Ok(Impersonators::Named(named));
        }

        let listener = config.inter_broker_listener();
        // The certificate-only users identify the nodes only if the nodes authenticate with certificates.
        let uses_certificates = config.security_protocol_for(listener) == SecurityProtocol::Ssl;
        let certificate_users = if uses_certificates {
            value(CERTIFICATE_ONLY_USERS)
        } else {
            None
        };

        let super_users = if config.has_authorizer {
            Some(SuperUsers::parse(value("super.users").unwrap_or_default())?)
        } else {
            None
        };

        Ok(Impersonators::Nodes(NodeCriteria {
            inter_broker_listener: listener.to_owned(),
            super_users,
            certificate_users: certificate_users.map(str::to_owned),
        }))
    }

    /// Returns whether `client` is an impersonator.
    pub(crate) fn contains(&self, client: &Identity) -> bool {
        // Neither the holder of a token nor an impersonated user has proved to be the principal.
        if client.auth_method == AuthenticationMethod::Token {
            return false;
        }

        match self {
            Impersonators::None => false,
            Impersonators::Named(named) => named.contains(client.principal.as_borrowed()),
            Impersonators::Nodes(criteria) => criteria.matches(client),
        }
    }
}

impl NodeCriteria {
    fn matches(&self, client: &Identity) -> bool {
        let principal = client.principal.as_borrowed();

        let is_on_listener = *client.listener == *self.inter_broker_listener;
        let is_super_user = self
            .super_users
            .as_ref()
            .is_none_or(|users| users.contains(principal));
        let has_node_certificate = self
            .certificate_users
            .as_deref()
            .is_none_or(|users| config::is_certificate_only_user(Some(users), principal.name));

        is_on_listener && is_super_user && has_node_certificate
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::identity::Principal;
    use config::Properties;

    const NODE: &str = "process.roles=broker,controller
        node.id=1
        listeners=CLIENT://127.0.0.1:9092,INTERNAL://127.0.0.1:9094
        listener.security.protocol.map=CLIENT:SASL_SSL,INTERNAL:SSL
        inter.broker.listener.name=INTERNAL
        authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
        super.users=User:admin;User:node";

    fn impersonators(extra: &str) -> Result<Impersonators, ConfigError> {
        let properties = Properties::parse(&format!("{NODE}\n{extra}"));
        Impersonators::new(&NodeConfig::from_properties(&properties).unwrap().config)
    }

    fn client(user: &str, listener: &str) -> Identity {
        Identity {
            principal: Principal::user(user.to_owned()),
            auth_method: AuthenticationMethod::UserCredentials,
            client_id: String::new(),
            host: String::new(),
            address: [127, 0, 0, 1].into(),
            listener: listener.into(),
            is_controller_listener: false,
            forwarded_attempt: None,
            impersonator: None,
        }
    }

    #[test]
    fn only_nodes_or_named_users_may_impersonate() {
        let certificates = "thalweg.certificate.only.users=User:node";
        let named = "thalweg.impersonation.users=User:gateway";

        for (extra, user, listener, expected) in [
            ("", "node", "INTERNAL", true),
            ("", "admin", "CLIENT", false),
            ("", "tool", "INTERNAL", false),
            (certificates, "node", "INTERNAL", true),
            (certificates, "admin", "INTERNAL", false),
            (named, "gateway", "CLIENT", true),
            (named, "node", "INTERNAL", false),
            ("authorizer.class.name=", "tool", "INTERNAL", true),
            ("authorizer.class.name=", "tool", "CLIENT", false),
        ] {
            let is_allowed = impersonators(extra)
                .unwrap()
                .contains(&client(user, listener));
            assert_eq!(is_allowed, expected, "{user} on {listener} with `{extra}`");
        }

        let with_token = Identity {
            auth_method: AuthenticationMethod::Token,
            ..client("node", "INTERNAL")
        };
        assert!(!impersonators("").unwrap().contains(&with_token));
        assert!(impersonators("thalweg.impersonation.users=gateway").is_err());
    }
}
