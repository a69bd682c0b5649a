//! Authorization of a single action.

use crate::acl::{Acl, Operation, PatternType, Permission, Principal, Resource, ResourceType};
use crate::index::{AclIndex, AclRule};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use types::{ConfigError, Uuid};

/// The principals in `super.users`, which are allowed every operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SuperUsers(BTreeSet<Box<str>>);

impl SuperUsers {
    /// Parses a list such as `User:a;User:b`.
    ///
    /// # Errors
    /// Returns an error if an entry is not a valid principal, because it would never match.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let mut users = BTreeSet::new();

        for entry in text.split(';').map(str::trim) {
            if entry.is_empty() {
                continue;
            }

            let is_valid = Principal::parse(entry).is_some_and(|principal| {
                !principal.principal_type.is_empty() && !principal.name.is_empty()
            });
            if !is_valid {
                let reason = format!(
                    "invalid entry `{entry}` in super.users: expected KIND:NAME, such as User:admin"
                );
                return Err(reason.into());
            }
            users.insert(Box::from(entry));
        }

        Ok(Self(users))
    }

    /// Returns whether `principal` is a super user.
    #[must_use]
    pub fn contains(&self, principal: Principal<'_>) -> bool {
        self.0
            .iter()
            .any(|user| Principal::parse(user) == Some(principal))
    }
}

/// An operation that a principal requests on a resource.
#[derive(Clone, Copy, Debug)]
pub struct Action<'a> {
    /// The user.
    pub principal: Principal<'a>,
    /// The client's address, in canonical form.
    pub host: IpAddr,
    /// The requested operation.
    pub operation: Operation,
    /// The target resource.
    pub resource: Resource<'a>,
}

/// The reason for an authorization result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthorizationReason<'a> {
    /// The principal is in `super.users`.
    SuperUser,
    /// The result was decided by the given matching ACL.
    Acl(&'a Acl),
    /// The resource has ACLs, but none allows the action.
    NoAllowingAcl,
    /// There is no ACL for the resource: `allow.everyone.if.no.acl.found` decides.
    NoAclFound,
    /// The topic's records are derived from the given topic, which the principal may not read.
    OriginDenied(&'a str),
}

impl fmt::Display for AuthorizationReason<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AuthorizationReason::SuperUser => f.write_str("the principal is listed in super.users"),
            AuthorizationReason::Acl(acl) => write!(f, "{acl}"),
            AuthorizationReason::NoAllowingAcl => {
                f.write_str("the resource has ACLs, but none allows the operation")
            }
            AuthorizationReason::NoAclFound => {
                f.write_str("the resource has no ACLs, so allow.everyone.if.no.acl.found applies")
            }
            AuthorizationReason::OriginDenied(origin) => write!(
                f,
                "the topic is derived from topic {origin}, which the principal may not read"
            ),
        }
    }
}

/// An authorization result and its reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthorizationResult<'a> {
    /// Whether the action is allowed.
    pub is_allowed: bool,
    /// The reason for the result.
    pub reason: AuthorizationReason<'a>,
}

/// For each topic whose records are derived from other topics, the names of those topics.
pub type TopicOrigins = BTreeMap<String, Vec<String>>;

/// The cluster's ACLs, plus the node's authorizer configs. Clones share their ACLs until one of them is changed, which
/// then copies them all.
#[derive(Clone, Debug)]
pub struct Authorizer {
    super_users: Arc<SuperUsers>,
    allow_if_no_acl: bool,
    index_by_type: Arc<BTreeMap<ResourceType, AclIndex>>,
    topic_origins: Arc<TopicOrigins>,
}

impl Authorizer {
    /// Creates an authorizer. `allow_if_no_acl` is `allow.everyone.if.no.acl.found`.
    #[must_use]
    pub fn new(super_users: Arc<SuperUsers>, allow_if_no_acl: bool, acls: &[Arc<Acl>]) -> Self {
        let empty_indexes = ResourceType::ALL
            .iter()
            .map(|kind| (*kind, AclIndex::default()));
        let mut authorizer = Self {
            super_users,
            allow_if_no_acl,
            index_by_type: Arc::new(empty_indexes.collect()),
            topic_origins: Arc::default(),
        };

        for (position, acl) in (0..).zip(acls) {
            authorizer.add_acl(Uuid(position), Arc::clone(acl));
        }
        authorizer
    }

    /// Adds an ACL under an ID that no other has. Those given to [`Authorizer::new`] have their positions as IDs.
    pub fn add_acl(&mut self, id: Uuid, acl: Arc<Acl>) {
        self.index_mut(acl.resource_type).add(id, acl);
    }

    /// Removes an ACL.
    ///
    /// # Panics
    /// Panics unless `acl` was added with this ID.
    pub fn remove_acl(&mut self, id: Uuid, acl: &Acl) {
        self.index_mut(acl.resource_type).remove(id, acl);
    }

    fn index_mut(&mut self, resource_type: ResourceType) -> &mut AclIndex {
        let index = Arc::make_mut(&mut self.index_by_type).get_mut(&resource_type);
        index.expect("every resource type has an index")
    }

    /// Returns an authorizer with the same ACLs, for which using a derived topic also requires READ on its origins.
    #[must_use]
    pub fn with_topic_origins(&self, topic_origins: Arc<TopicOrigins>) -> Self {
        Self {
            topic_origins,
            ..self.clone()
        }
    }

    /// Returns the derived topics and their origins.
    #[must_use]
    pub fn topic_origins(&self) -> &Arc<TopicOrigins> {
        &self.topic_origins
    }

    /// Authorizes an action. A DENY ACL overrides every ALLOW ACL.
    ///
    /// Using a derived topic also requires READ on its origins, but not on the origins of those. That includes changing
    /// and deleting it, which would otherwise be ways to remove the requirement.
    #[must_use]
    pub fn authorize<'a>(&'a self, action: &Action<'a>) -> AuthorizationResult<'a> {
        let result = self.authorize_by_acls(action);
        if !result.is_allowed || action.resource.resource_type != ResourceType::Topic {
            return result;
        }

        let Some(origins) = self.topic_origins.get(action.resource.name) else {
            return result;
        };
        if self.is_exempt_from_origins(action) {
            return result;
        }

        for origin in origins {
            let read_origin = Action {
                operation: Operation::Read,
                resource: Resource::topic(origin),
                ..*action
            };
            if !self.authorize_by_acls(&read_origin).is_allowed {
                return AuthorizationResult {
                    is_allowed: false,
                    reason: AuthorizationReason::OriginDenied(origin),
                };
            }
        }

        result
    }

    fn is_exempt_from_origins(&self, action: &Action<'_>) -> bool {
        match action.operation {
            Operation::Describe | Operation::DescribeConfigs => true,
            Operation::Read | Operation::Write => false,
            // The owner of a topic must not be able to lock out those who manage the cluster's ACLs.
            _ => {
                let alter_cluster = Action {
                    operation: Operation::Alter,
                    resource: Resource::CLUSTER,
                    ..*action
                };
                self.authorize_by_acls(&alter_cluster).is_allowed
            }
        }
    }

    /// Authorizes an action by the super users and the ACLs alone. A DENY ACL overrides every ALLOW ACL.
    fn authorize_by_acls<'a>(&'a self, action: &Action<'a>) -> AuthorizationResult<'a> {
        if self.super_users.contains(action.principal) {
            return AuthorizationResult {
                is_allowed: true,
                reason: AuthorizationReason::SuperUser,
            };
        }

        let index = &self.index_by_type[&action.resource.resource_type];
        let mut has_acl = false;
        let mut allowing_acl = None;
        for rules in index.matching_rules(action.resource.name) {
            has_acl = true;
            for rule in rules.rules_for(action.principal) {
                if !rule_matches(rule, action) {
                    continue;
                }
                if rule.acl.permission == Permission::Deny {
                    return AuthorizationResult {
                        is_allowed: false,
                        reason: AuthorizationReason::Acl(&rule.acl),
                    };
                }
                allowing_acl.get_or_insert(&*rule.acl);
            }
        }

        match allowing_acl {
            Some(acl) => AuthorizationResult {
                is_allowed: true,
                reason: AuthorizationReason::Acl(acl),
            },
            None if has_acl => AuthorizationResult {
                is_allowed: false,
                reason: AuthorizationReason::NoAllowingAcl,
            },
            None => AuthorizationResult {
                is_allowed: self.allow_if_no_acl,
                reason: AuthorizationReason::NoAclFound,
            },
        }
    }

    /// Returns whether the principal may perform the operation on at least one resource of this type, whether or not
    /// that resource exists (KIP-679). Used to authorize idempotent producers, which need write access to at least one
    /// topic.
    #[must_use]
    pub fn allows_any_resource(
        &self,
        principal: Principal<'_>,
        host: IpAddr,
        operation: Operation,
        resource_type: ResourceType,
    ) -> bool {
        // As in Kafka, first check whether the operation is allowed by default. To do so, authorize it on a made-up
        // resource name that is unlikely to have an ACL of its own.
        let nameless = Action {
            principal,
            host,
            operation,
            resource: Resource {
                resource_type,
                name: "hardcode",
            },
        };

        self.authorize(&nameless).is_allowed
            || self.index_by_type[&resource_type].allows_any_resource(&nameless)
    }

    /// Returns the authorized operations for a resource as a bit field of `1 << code` (KIP-430).
    #[must_use]
    pub fn authorized_operations(
        &self,
        principal: Principal<'_>,
        host: IpAddr,
        resource: Resource<'_>,
    ) -> i32 {
        let mut bits = 0;

        for &operation in resource.resource_type.operations() {
            let action = Action {
                principal,
                host,
                operation,
                resource,
            };
            if self.authorize(&action).is_allowed {
                bits |= 1 << operation.code();
            }
        }

        bits
    }
}

/// Returns whether the rule's host and operation match the action. The caller has already matched the principal and the
/// resource.
fn rule_matches(rule: &AclRule, action: &Action<'_>) -> bool {
    let acl = &rule.acl;
    let is_implied =
        acl.permission == Permission::Allow && operation_implies(acl.operation, action.operation);
    let matches_operation =
        acl.operation == Operation::All || acl.operation == action.operation || is_implied;
    matches_operation && rule.host.matches(action.host)
}

/// Returns whether an ALLOW ACL for `granted` also allows `requested`. For example, READ implies DESCRIBE. Such
/// implications do not apply to DENY ACLs.
fn operation_implies(granted: Operation, requested: Operation) -> bool {
    match requested {
        Operation::Describe => {
            matches!(
                granted,
                Operation::Read | Operation::Write | Operation::Delete | Operation::Alter
            )
        }
        Operation::DescribeConfigs => granted == Operation::AlterConfigs,
        _ => false,
    }
}

impl AclIndex {
    /// Returns whether there is any resource name for which an ALLOW ACL permits the action and no DENY ACL forbids it.
    fn allows_any_resource(&self, action: &Action<'_>) -> bool {
        let mut denying: Vec<&Acl> = Vec::new();
        let mut allowing: Vec<&Acl> = Vec::new();
        for rule in self.all_rules().rules_for(action.principal) {
            if !rule_matches_exactly(rule, action) {
                continue;
            }
            match rule.acl.permission {
                Permission::Deny if has_wildcard_name(&rule.acl) => return false,
                Permission::Deny => denying.push(&rule.acl),
                Permission::Allow => allowing.push(&rule.acl),
            }
        }

        let denied_names = resource_names(&denying, PatternType::Literal);
        let denied_prefixes = resource_names(&denying, PatternType::Prefixed);
        allowing
            .iter()
            .any(|acl| !is_fully_denied(acl, &denied_names, &denied_prefixes))
    }
}

/// Returns whether DENY ACLs for these names and prefixes forbid every resource that an ALLOW ACL matches.
fn is_fully_denied(
    allowing: &Acl,
    denied_names: &BTreeSet<&str>,
    denied_prefixes: &BTreeSet<&str>,
) -> bool {
    if has_wildcard_name(allowing) {
        return false;
    }
    if allowing.pattern == PatternType::Literal && denied_names.contains(&*allowing.name) {
        return true;
    }

    denied_prefixes
        .iter()
        .any(|prefix| allowing.name.starts_with(prefix))
}

fn has_wildcard_name(acl: &Acl) -> bool {
    acl.pattern == PatternType::Literal && *acl.name == *"*"
}

/// Returns whether a rule's host and operation match the action. Unlike in normal authorization, implied operations do
/// not count: READ does not match DESCRIBE.
fn rule_matches_exactly(rule: &AclRule, action: &Action<'_>) -> bool {
    let operation = rule.acl.operation;
    (operation == Operation::All || operation == action.operation) && rule.host.matches(action.host)
}

fn resource_names<'a>(acls: &[&'a Acl], pattern: PatternType) -> BTreeSet<&'a str> {
    acls.iter()
        .filter(|acl| acl.pattern == pattern)
        .map(|acl| &*acl.name)
        .collect()
}
