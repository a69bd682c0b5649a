//! Ties between the node and the services in its process: its users, its audit log, and the schemas that its topics may
//! ask for.

use crate::output::Failure;
use schema_registry::{Anonymous, Cluster, Decided, Entrance, Follower, Logins};
use server::{Decision, ForUsers, Judge, Node, RecordSchemas};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

/// The ways into the services for the node's users.
pub(super) fn entrance(node: &Node) -> Result<Entrance, Failure> {
    let ForUsers { open, logins, subject_claim, are_judged, tls, may_be_insecure } = node.for_users();
    let anonymous = match open {
        // Everybody may do everything.
        Some(_) if !are_judged => Anonymous::Trusted,
        Some(bootstrap) => Anonymous::Client(Cluster { bootstrap, security: None }),
        None if logins.is_some() => Anonymous::Refused,
        None => {
            return Err(Failure::said(
                "users of HTTP log in with a password, and no listener takes any: add one of SASL_SSL with \
                 sasl.enabled.mechanisms=SCRAM-SHA-512",
            ));
        }
    };
    let logins = logins.map(|(bootstrap, ways)| Logins { bootstrap, ways, subject_claim });
    let auditor = node.auditor();
    let audit = move |decided: &Decided<'_>| {
        let (kind, name) = decided.principal.split_once(':').unwrap_or(("User", decided.principal));
        auditor(&Decision {
            principal: authorizer::Principal { kind, name },
            host: decided.from,
            client_id: "",
            listener: "HTTP",
            api: decided.api,
            operation: decided.operation,
            resource: decided.resource,
            is_allowed: decided.is_allowed,
            because: &"of the rights on the topic or the cluster",
        });
    };
    let node = are_judged.then(|| super::own_cluster(node)).transpose()?;
    Ok(Entrance { anonymous, logins, node, audit: Some(Arc::new(audit)), tls, may_be_insecure })
}

/// The cluster's schemas, for topics whose records have to name them.
pub(super) struct Schemas(Follower);

impl Schemas {
    pub(super) fn new(cluster: Cluster) -> Schemas {
        Schemas(Follower::new(cluster))
    }
}

impl fmt::Debug for Schemas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Schemas")
    }
}

impl RecordSchemas for Schemas {
    fn judge(&self, topic: &str, parts: (bool, bool)) -> Judge {
        self.0.judge(topic, parts)
    }

    fn catch_up(&self) -> Pin<Box<dyn Future<Output = Result<(), String>>>> {
        Box::pin(self.0.catch_up())
    }
}
