//! Gives a node's child processes (such as the schema registry) access to the node's listeners, ACLs, users and audit
//! log.

use apis::Broker;
use apis::authentication::scram_credential;
use apis::request::audit::AuditEvent;
use auth::{ScramCredential, ScramHash};
use authorizer::Action;
use config::{CERTIFICATE_ONLY_USERS, NodeConfig, is_certificate_only_user};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// A handle to a running node, used by the supervisor of the child processes that run services such as the schema
/// registry.
#[derive(Clone)]
pub struct ServiceHost {
    pub(super) broker: Arc<Broker>,
    pub(super) bound_addrs: Vec<(String, SocketAddr)>,
}

impl ServiceHost {
    /// Returns the node's configuration, with the TLS and SASL settings that were changed at run time.
    #[must_use]
    pub fn config(&self) -> Arc<NodeConfig> {
        let config = &self.broker.context.config;
        let dynamic = self.broker.authentication.applied_dynamic_configs();
        if dynamic.is_empty() {
            return Arc::clone(config);
        }

        let pairs = dynamic
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()));
        match config.with_dynamic_configs(pairs) {
            Ok(changed) => Arc::new(changed),
            // If the dynamic configs are invalid, fall back to the static configuration. The error is not logged here,
            // because the node already logs it (and keeps its previous settings).
            Err(_) => Arc::clone(config),
        }
    }

    /// Returns the contents of the keystores and truststores that the node has accepted.
    #[must_use]
    pub fn tls_files(&self) -> network::StoreFiles {
        self.broker.authentication.current_tls_files()
    }

    /// Returns the `host:port` at which clients on this machine can reach a listener. The host is the advertised host,
    /// because the TLS certificate names that host. The port is the one that the listener is bound to.
    #[must_use]
    pub fn listener_address(&self, listener: &str) -> String {
        let named = self.bound_addrs.iter().find(|(name, _)| name == listener);
        let port = match named.or(self.bound_addrs.first()) {
            Some((_, address)) => address.port(),
            None => 0,
        };

        let host = match self.broker.context.config.listener(listener) {
            Some(configured) => configured.advertised_endpoint.host.as_str(),
            None => "",
        };

        if host.is_empty() {
            format!("localhost:{port}")
        } else {
            format!("{host}:{port}")
        }
    }

    /// Returns whether the ACLs allow `action`. If `api` is set, also records the decision in the audit log under that
    /// API name.
    #[must_use]
    pub fn authorize(&self, api: Option<&str>, action: &Action<'_>) -> bool {
        let authorization = &self.broker.authorization;
        match api {
            Some(api) => authorization.authorize_background_action(api, action),
            None => authorization.is_allowed(action),
        }
    }

    /// Records in the audit log that a service, such as the REST proxy, allowed or denied `action`. `api` is the name
    /// of the service.
    pub fn audit(&self, api: &str, action: &Action<'_>, is_allowed: bool, reason: &str) {
        let decision = AuditEvent {
            principal: action.principal,
            host: action.host,
            client_id: "",
            listener: "HTTP",
            api,
            operation: action.operation,
            resource: action.resource,
            is_allowed,
            decision_reason: &reason,
        };

        let audit = &self.broker.authorization.audit;
        audit.record_non_kafka_decision(&decision);
    }

    /// Records in the audit log that the service `api` rejected the credentials of a client at `host`.
    pub fn audit_failed_login(&self, api: &str, host: IpAddr, claimed_user: &str) {
        let audit = &self.broker.authorization.audit;
        audit.record_failed_login(api, host, claimed_user);
    }

    /// Returns the SCRAM credential with which a user can log in. A user who may log in only with a certificate has
    /// none, even if a credential was stored before that restriction.
    #[must_use]
    pub fn scram_credential(&self, hash: ScramHash, user: &str) -> Option<ScramCredential> {
        let certificate_only_users = self.broker.context.config.value(CERTIFICATE_ONLY_USERS);
        if is_certificate_only_user(certificate_only_users, user) {
            return None;
        }

        scram_credential(&self.broker.context.quorum.borrow_image(), hash, user)
    }
}
