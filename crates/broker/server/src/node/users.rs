//! The users of a node, for a service in its process whose protocol is not Kafka's: who they are, and what they may do.

use super::Node;
use crate::broker::Broker;
use auth::{Accounts, BearerToken, ScramCredential, ScramHash, Secret};
use authorizer::Action;
use network::random_text;
use std::sync::Arc;

/// The users of a node.
pub struct NodeUsers {
    broker: Arc<Broker>,
}

impl Node {
    /// Its users, who log in by SCRAM.
    #[must_use]
    pub fn users(&self) -> NodeUsers {
        NodeUsers { broker: Arc::clone(&self.broker) }
    }
}

impl NodeUsers {
    /// Returns whether the ACLs allow `action`. Writes nothing to the audit log.
    #[must_use]
    pub fn allows(&self, action: &Action<'_>) -> bool {
        self.broker.rights.allow(action)
    }

    /// Returns whether the ACLs allow `action`, and records the decision in the audit log under `api`.
    #[must_use]
    pub fn authorize(&self, api: &str, action: &Action<'_>) -> bool {
        self.broker.rights.authorize_deferred(api, action)
    }
}

impl Accounts for NodeUsers {
    fn is_password(&self, _: &str, _: &Secret) -> bool {
        false
    }

    fn scram(&self, hash: ScramHash, user: &str) -> Option<ScramCredential> {
        crate::authentication::scram_credential(&self.broker.quorum.borrowed_image(), hash, user)
    }

    fn delegation_token(&self, _: ScramHash, _: &str) -> Option<(String, ScramCredential, i64)> {
        None
    }

    fn bearer(&self, _: &str) -> Result<BearerToken, String> {
        Err("only passwords are taken here".to_owned())
    }

    fn nonce(&self) -> String {
        random_text()
    }

    fn secret(&self) -> &[u8] {
        self.broker.authentication.secret()
    }
}
