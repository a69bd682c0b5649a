//! Request authorization. Without `authorizer.class.name`, every operation is allowed and a check costs one field read.
//!
//! The cluster's ACLs arrive with the metadata. A request that changes them gets its response once this node has
//! applied the change.

use crate::request::audit::{Audit, Decision};
use crate::request::caller::{Caller, Identity};
use arc_swap::ArcSwap;
use authorizer::{Acl, Action, Authorizer, Operation, Resource, ResourceType, SuperUsers, Verdict};
use config::NodeConfig;
use group_coordinator::Sight;
use metadata::MetadataImage;
use std::sync::Arc;
use types::{Clock, ConfigError, Refusal, Uuid};

/// The topic that stores SQL statements.
const SQL_TOPIC: &str = "_thalweg_sql";

/// The authorizer and audit log for all callers.
#[derive(Default)]
pub struct Authorization {
    /// The authorizer; `None` if every operation is allowed.
    authorizer: Option<AuthorizerState>,
    /// The audit log.
    pub audit: Audit,
}

struct AuthorizerState {
    super_users: Arc<SuperUsers>,
    everybody_if_no_acl: bool,
    current: ArcSwap<Authorizer>,
}

impl Authorization {
    /// Creates the authorizer from the node's config, with no ACLs yet.
    ///
    /// # Errors
    /// Fails if `super.users` has an invalid principal, or if the audit log cannot be written.
    pub fn new(config: &NodeConfig, clock: &Arc<dyn Clock>) -> Result<Self, ConfigError> {
        let authorizer = if config.has_authorizer {
            let super_users = Arc::new(SuperUsers::parse(config.value("super.users").unwrap_or_default())?);
            let everybody_if_no_acl = config.value("allow.everyone.if.no.acl.found") == Some("true");
            let current = Authorizer::new(Arc::clone(&super_users), everybody_if_no_acl, &[]);
            Some(AuthorizerState { super_users, everybody_if_no_acl, current: ArcSwap::from_pointee(current) })
        } else {
            None
        };
        Ok(Self { authorizer, audit: Audit::new(config, clock)? })
    }

    /// Applies the cluster's current ACLs.
    pub fn publish(&self, image: &MetadataImage) {
        let Some(kept) = &self.authorizer else { return };
        let acls = image.acls().filter_map(|r| {
            let codes = [r.resource_type, r.pattern_type, r.operation, r.permission_type];
            Acl::from_codes(codes, &r.resource_name, &r.principal, &r.host).map(Arc::new)
        });
        let acls: Vec<Arc<Acl>> = acls.collect();
        let next = Authorizer::new(Arc::clone(&kept.super_users), kept.everybody_if_no_acl, &acls);
        kept.current.store(Arc::new(next));
    }

    /// Returns whether `action` is allowed.
    pub fn allow(&self, action: &Action<'_>) -> bool {
        self.authorizer.as_ref().is_none_or(|kept| verdict(&kept.current.load(), action).is_allowed)
    }

    /// Authorizes work that the broker does for a user outside of a request, and records it in the audit log as `api`.
    pub fn authorize_deferred(&self, api: &str, action: &Action<'_>) -> bool {
        let Some(kept) = &self.authorizer else { return true };
        let current = kept.current.load();
        let Verdict { is_allowed, because } = verdict(&current, action);
        let Action { principal, host, operation, resource } = *action;
        let (client_id, listener, because) = ("", "", &because);
        self.audit.tell_of(&Decision {
            principal,
            host,
            client_id,
            listener,
            api,
            operation,
            resource,
            is_allowed,
            because,
        });
        is_allowed
    }

    fn may_know(&self, identity: &Identity, topic: &str) -> bool {
        let (principal, host) = (identity.principal.borrowed(), identity.address);
        self.allow(&Action { principal, host, operation: Operation::Describe, resource: Resource::topic(topic) })
    }
}

impl Caller {
    /// Returns whether an authorizer is configured, so that operations can be denied.
    pub(crate) fn is_judged(&self) -> bool {
        self.rights().authorizer.is_some()
    }

    /// Checks that the caller may perform `operation` on `resource`, and records the decision in the audit log.
    ///
    /// # Errors
    /// Returns the authorization error for the resource type. It is the same whether or not the resource exists (S39).
    pub fn check(&self, operation: Operation, resource: Resource<'_>) -> Result<(), Refusal> {
        let Some(kept) = &self.rights().authorizer else { return Ok(()) };
        let current = kept.current.load();
        let verdict = decide(&current, self, operation, resource);
        self.rights().audit.tell(self, operation, resource, &verdict);
        if verdict.is_allowed { Ok(()) } else { Err(denied(self, operation, resource)) }
    }

    /// Checks like [`Caller::check`] for a topic identified by ID. An unknown ID passes, and is left for the handler to
    /// report.
    pub(crate) fn check_topic_id(&self, operation: Operation, image: &MetadataImage, id: Uuid) -> Result<(), Refusal> {
        match image.topics().by_id(id) {
            Some(topic) if self.is_judged() => self.check(operation, Resource::topic(topic.name())),
            _ => Ok(()),
        }
    }

    /// Returns whether the caller may see a resource that it did not request by name. Listings omit the rest. Denials
    /// are not recorded in the audit log.
    pub(crate) fn may(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let Some(kept) = &self.rights().authorizer else { return true };
        decide(&kept.current.load(), self, operation, resource).is_allowed
    }

    /// Returns whether the caller may describe a topic.
    pub(crate) fn may_describe(&self, topic: &str) -> bool {
        self.may(Operation::Describe, Resource::topic(topic))
    }

    /// Returns whether the caller may perform `operation` on at least one resource of a type (KIP-679).
    pub(crate) fn may_any(&self, operation: Operation, kind: ResourceType) -> bool {
        let Some(kept) = &self.rights().authorizer else { return true };
        kept.current.load().allows_any(self.principal(), self.address(), operation, kind)
    }

    /// Returns a filter for the topics that the caller may describe, for use after the request. `None` means all
    /// topics.
    pub(crate) fn sight(&self) -> Option<Sight> {
        self.is_judged().then(|| {
            let (rights, identity) = (Arc::clone(self.rights()), Arc::clone(self.identity()));
            Sight(Arc::new(move |topic| rights.may_know(&identity, topic)))
        })
    }

    /// Returns the caller's authorized operations on a resource, as a bit set of operation codes (KIP-430).
    pub(crate) fn operations(&self, resource: Resource<'_>) -> i32 {
        match &self.rights().authorizer {
            Some(kept) => kept.current.load().operations(self.principal(), self.address(), resource),
            None => resource.kind.operations().iter().fold(0, |bits, operation| bits | (1 << operation.code())),
        }
    }

    /// Returns the caller's authorized operations on the cluster. As in Kafka, there are none if it may not describe
    /// the cluster.
    pub(crate) fn cluster_operations(&self) -> i32 {
        if self.may(Operation::Describe, Resource::CLUSTER) { self.operations(Resource::CLUSTER) } else { 0 }
    }
}

fn decide<'a>(
    authorizer: &'a Authorizer,
    caller: &'a Caller,
    operation: Operation,
    resource: Resource<'a>,
) -> Verdict<'a> {
    verdict(authorizer, &Action { principal: caller.principal(), host: caller.address(), operation, resource })
}

fn verdict<'a>(authorizer: &'a Authorizer, action: &Action<'a>) -> Verdict<'a> {
    let verdict = authorizer.decide(action);
    // Records of this topic name the user that a persistent query runs as, so a writer could act as any user.
    if verdict.is_allowed && action.operation == Operation::Write && action.resource == Resource::topic(SQL_TOPIC) {
        return authorizer.decide(&Action {
            operation: Operation::ClusterAction,
            resource: Resource::CLUSTER,
            ..*action
        });
    }
    verdict
}

fn denied(caller: &Caller, operation: Operation, resource: Resource<'_>) -> Refusal {
    let name = telemetry::shown(resource.name);
    let why = format!("{} is not authorized to {operation} {}:{name}", caller.principal(), resource.kind);
    Refusal::new(resource.kind.denied(), why)
}
