//! Request authorization. If `authorizer.class.name` is not set, every operation is allowed and an authorization check
//! only reads one field.
//!
//! ACLs are distributed with the cluster metadata. The response to a request that changes ACLs is sent only after this
//! node has applied the change.

use crate::request::audit::{AuditEvent, AuditLog};
use crate::request::caller::Caller;
use crate::request::identity::{Identity, Principal};
use crate::request::impersonation::{IMPERSONATION_USERS, Impersonators};
use arc_swap::ArcSwap;
use authorizer::{
    Acl, Action, AuthorizationResult, Authorizer, Operation, Resource, ResourceType, SuperUsers,
    TopicOrigins,
};
use config::{DERIVED_FROM_CONFIG, NodeConfig, keys, list_items};
use group_coordinator::TopicAuthorizer;
use metadata::{AclChange, AclRecords, MetadataImage};
use node_context::TOPIC_CONFIGS;
use parking_lot::Mutex;
use protocol::messages::access_control_entry_record::AccessControlEntryRecord;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use types::{ApiError, Clock, ConfigError, ErrorCode, Uuid};

/// The topic that stores SQL statements.
pub(crate) const SQL_TOPIC: &str = "_thalweg_sql";
/// The topics that store SQL statements and the status of persistent queries.
const SQL_TOPICS: [&str; 2] = [SQL_TOPIC, "_thalweg_sql_status"];

/// The authorizer and audit log for all callers.
#[derive(Default)]
pub struct Authorization {
    /// The authorizer; `None` if every operation is allowed.
    authorizer: Option<AuthorizerState>,
    impersonators: Impersonators,
    /// The audit log.
    pub audit: AuditLog,
}

struct AuthorizerState {
    /// The ACLs of `current`, and the version before. Requests no longer use that one, so it can be brought up to date
    /// in place, which takes only as long as the changes need.
    versions: Mutex<[AclVersion; 2]>,
    current: ArcSwap<Authorizer>,
    /// The number of times that `current` has been replaced.
    version: AtomicU64,
}

/// An authorizer and the records of its ACLs.
#[derive(Clone)]
struct AclVersion {
    authorizer: Authorizer,
    records: AclRecords,
}

impl AclVersion {
    fn update(&mut self, records: &AclRecords) {
        for change in records.changes_since(&self.records) {
            let (AclChange::Added(record) | AclChange::Removed(record)) = change;
            let Some(acl) = acl_from_record(record) else {
                continue;
            };

            match change {
                AclChange::Added(_) => self.authorizer.add_acl(record.id, Arc::new(acl)),
                AclChange::Removed(_) => self.authorizer.remove_acl(record.id, &acl),
            }
        }

        self.records = records.clone();
    }
}

impl AuthorizerState {
    /// Creates an authorizer without ACLs.
    fn new(config: &NodeConfig) -> Result<Self, ConfigError> {
        let super_users = config.text(keys::SUPER_USERS).unwrap_or_default();
        let super_users = Arc::new(SuperUsers::parse(super_users)?);
        let allow_everyone_if_no_acl = config.get(keys::ALLOW_EVERYONE_IF_NO_ACL_FOUND);

        let authorizer = Authorizer::new(super_users, allow_everyone_if_no_acl, &[]);
        let empty = AclVersion {
            authorizer: authorizer.clone(),
            records: AclRecords::default(),
        };
        Ok(Self {
            versions: Mutex::new([empty.clone(), empty]),
            current: ArcSwap::from_pointee(authorizer),
            version: AtomicU64::new(0),
        })
    }

    fn replace(&self, authorizer: Authorizer) {
        self.current.store(Arc::new(authorizer));
        self.version.fetch_add(1, Ordering::Release);
    }
}

impl Authorization {
    /// Creates the authorizer from the node's config, with no ACLs yet.
    ///
    /// # Errors
    /// Fails if a list of users has an invalid principal, or if the audit log cannot be written.
    pub fn new(config: &NodeConfig, clock: &Arc<dyn Clock>) -> Result<Self, ConfigError> {
        let authorizer = if config.has_authorizer {
            Some(AuthorizerState::new(config)?)
        } else {
            None
        };

        Ok(Self {
            authorizer,
            impersonators: Impersonators::new(config)?,
            audit: AuditLog::new(config, clock)?,
        })
    }

    /// Applies the cluster's current ACLs.
    pub fn on_metadata_update(&self, image: &MetadataImage) {
        let Some(state) = &self.authorizer else {
            return;
        };

        let mut versions = state.versions.lock();
        versions.swap(0, 1);
        let next = &mut versions[0];
        next.update(image.acl_records());

        let origins = Arc::clone(state.current.load().topic_origins());
        state.replace(next.authorizer.with_topic_origins(origins));
    }

    /// Applies `thalweg.acl.derived.from` of the topics in `changed`, and forgets the topics that no longer have it.
    pub fn on_topic_configs_update<'a>(
        &self,
        image: &MetadataImage,
        changed: impl Iterator<Item = &'a str>,
    ) {
        let Some(state) = &self.authorizer else {
            return;
        };
        let current = state.current.load();

        let mut origins = TopicOrigins::new();
        for topic in changed {
            load_topic_origins(image, topic, &mut origins);
        }
        for topic in current.topic_origins().keys() {
            load_topic_origins(image, topic, &mut origins);
        }

        if origins != **current.topic_origins() {
            state.replace(current.with_topic_origins(Arc::new(origins)));
        }
    }

    /// Returns a number that changes after each change of the ACLs.
    pub(crate) fn acl_version(&self) -> u64 {
        self.authorizer
            .as_ref()
            .map_or(0, |state| state.version.load(Ordering::Acquire))
    }

    /// Returns whether `action` is allowed.
    pub fn is_allowed(&self, action: &Action<'_>) -> bool {
        self.authorizer
            .as_ref()
            .is_none_or(|state| authorize_action(&state.current.load(), action).is_allowed)
    }

    /// Authorizes work that the broker does for a user outside of a request, and records the decision in the audit log.
    /// `api` is the API name shown in the log entry.
    pub fn authorize_background_action(&self, api: &str, action: &Action<'_>) -> bool {
        let Some(state) = &self.authorizer else {
            return true;
        };

        let current = state.current.load();
        let result = authorize_action(&current, action);

        self.audit.record_non_kafka_decision(&AuditEvent {
            principal: action.principal,
            host: action.host,
            client_id: "",
            listener: "",
            api,
            operation: action.operation,
            resource: action.resource,
            is_allowed: result.is_allowed,
            decision_reason: &result.reason,
        });

        result.is_allowed
    }

    fn can_describe_topic(&self, identity: &Identity, topic: &str) -> bool {
        self.is_allowed(&Action {
            principal: identity.principal.as_borrowed(),
            host: identity.address,
            operation: Operation::Describe,
            resource: Resource::topic(topic),
        })
    }
}

/// Converts a metadata record to an ACL. Returns `None` if the record is not a valid ACL for this version.
pub(crate) fn acl_from_record(record: &AccessControlEntryRecord<'_>) -> Option<Acl> {
    let codes = [
        record.resource_type,
        record.pattern_type,
        record.operation,
        record.permission_type,
    ];
    Acl::from_codes(
        codes,
        &record.resource_name,
        &record.principal,
        &record.host,
    )
}

/// Adds the topics that `topic` is derived from to `origins`, if it has the config that lists them.
fn load_topic_origins(image: &MetadataImage, topic: &str, origins: &mut TopicOrigins) {
    for (name, value) in image.configs(TOPIC_CONFIGS, topic) {
        if name == DERIVED_FROM_CONFIG {
            let listed = list_items(value).map(str::to_owned);
            origins.insert(topic.to_owned(), listed.collect());
        }
    }
}

impl Caller {
    /// Returns whether an authorizer is configured, so that operations can be denied.
    pub(crate) fn has_authorizer(&self) -> bool {
        self.authorization().authorizer.is_some()
    }

    /// Checks that the caller may perform `operation` on `resource`, and records the decision in the audit log.
    ///
    /// # Errors
    /// Returns the authorization error for the resource type. The error is the same whether or not the resource exists
    /// (attack S39 in `docs/internals/attacks.md`). Returns REQUEST_TIMED_OUT for a change that the audit log has no
    /// room to record.
    pub fn check(&self, operation: Operation, resource: Resource<'_>) -> Result<(), ApiError> {
        let Some(state) = &self.authorization().authorizer else {
            return Ok(());
        };

        let current = state.current.load();
        let result = authorize_caller(&current, self, operation, resource);
        self.authorization().audit.record(
            self,
            operation,
            resource,
            result.is_allowed,
            &result.reason,
        )?;

        if result.is_allowed {
            Ok(())
        } else {
            Err(authorization_error(self, operation, resource))
        }
    }

    /// Checks that the caller may impersonate `user`, and records the decision in the audit log.
    ///
    /// # Errors
    /// Returns CLUSTER_AUTHORIZATION_FAILED with the reason.
    pub(crate) fn check_impersonation(&self, user: &Principal) -> Result<(), ApiError> {
        let is_impersonator = self.authorization().impersonators.contains(self.identity());
        let has_permissions = [Operation::ClusterAction, Operation::Alter]
            .into_iter()
            .all(|operation| self.is_authorized(operation, Resource::CLUSTER));
        let is_allowed = is_impersonator && has_permissions;

        let reason = if !is_impersonator {
            format!("only the nodes, or else the users in {IMPERSONATION_USERS}, may impersonate")
        } else if !has_permissions {
            "impersonation requires CLUSTER_ACTION and ALTER on the cluster".to_owned()
        } else {
            format!("allowed by {IMPERSONATION_USERS}")
        };
        let resource = Resource {
            name: &format!("impersonation/{user}"),
            ..Resource::CLUSTER
        };
        self.authorization()
            .audit
            .record(self, Operation::Alter, resource, is_allowed, &reason)?;

        if !is_allowed {
            return Err(ApiError::new(ErrorCode::ClusterAuthorizationFailed, reason));
        }
        Ok(())
    }

    /// Like [`Caller::check`], but for a topic identified by ID. Succeeds if the ID is unknown, so that the handler can
    /// report that error itself.
    pub(crate) fn check_topic_id(
        &self,
        operation: Operation,
        image: &MetadataImage,
        id: Uuid,
    ) -> Result<(), ApiError> {
        if self.has_authorizer()
            && let Some(topic) = image.topics().by_id(id)
        {
            return self.check(operation, Resource::topic(topic.name()));
        }

        Ok(())
    }

    /// Returns whether the caller may perform `operation` on `resource`, without recording a denial in the audit log.
    /// Use this to filter listings, where the caller did not request the resource by name.
    pub(crate) fn is_authorized(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let Some(state) = &self.authorization().authorizer else {
            return true;
        };
        authorize_caller(&state.current.load(), self, operation, resource).is_allowed
    }

    /// Returns whether the caller may describe a topic.
    pub(crate) fn can_describe(&self, topic: &str) -> bool {
        self.is_authorized(Operation::Describe, Resource::topic(topic))
    }

    /// Returns whether the caller may perform `operation` on at least one resource of a type (KIP-679).
    pub(crate) fn is_authorized_for_any(&self, operation: Operation, kind: ResourceType) -> bool {
        let Some(state) = &self.authorization().authorizer else {
            return true;
        };
        state
            .current
            .load()
            .allows_any_resource(self.principal(), self.address(), operation, kind)
    }

    /// Returns a filter that accepts the topics that the caller may describe. The filter can outlive the request.
    /// Returns `None` if no authorizer is configured, in which case all topics are allowed.
    pub(crate) fn topic_filter(&self) -> Option<TopicAuthorizer> {
        if !self.has_authorizer() {
            return None;
        }

        let authorization = Arc::clone(self.authorization());
        let identity = Arc::clone(self.identity());
        let filter = move |topic: &str| authorization.can_describe_topic(&identity, topic);
        Some(TopicAuthorizer(Arc::new(filter)))
    }

    /// Returns the caller's authorized operations on a resource, as a bit set of operation codes (KIP-430).
    pub(crate) fn authorized_operations(&self, resource: Resource<'_>) -> i32 {
        let Some(state) = &self.authorization().authorizer else {
            let all_operations = resource.resource_type.operations().iter();
            return all_operations.fold(0, |bits, operation| bits | (1 << operation.code()));
        };

        let current = state.current.load();
        current.authorized_operations(self.principal(), self.address(), resource)
    }

    /// Returns the caller's authorized operations on the cluster. As in Kafka, the result is empty if the caller may
    /// not describe the cluster.
    pub(crate) fn cluster_operations(&self) -> i32 {
        if self.is_authorized(Operation::Describe, Resource::CLUSTER) {
            self.authorized_operations(Resource::CLUSTER)
        } else {
            0
        }
    }
}

fn authorize_caller<'a>(
    authorizer: &'a Authorizer,
    caller: &'a Caller,
    operation: Operation,
    resource: Resource<'a>,
) -> AuthorizationResult<'a> {
    let action = Action {
        principal: caller.principal(),
        host: caller.address(),
        operation,
        resource,
    };
    authorize_action(authorizer, &action)
}

/// Decides on `action` by the ACLs, with a stricter rule for writes to the SQL topics.
fn authorize_action<'a>(
    authorizer: &'a Authorizer,
    action: &Action<'a>,
) -> AuthorizationResult<'a> {
    let result = authorizer.authorize(action);

    // Writing to the SQL topics also requires CLUSTER_ACTION. Their records name the user that a persistent query runs
    // as and report its errors, so anyone who can write them could act as any user or hide a failure.
    if result.is_allowed && action.operation == Operation::Write && is_sql_topic(action.resource) {
        return authorizer.authorize(&Action {
            operation: Operation::ClusterAction,
            resource: Resource::CLUSTER,
            ..*action
        });
    }

    result
}

fn is_sql_topic(resource: Resource<'_>) -> bool {
    SQL_TOPICS
        .into_iter()
        .any(|topic| resource == Resource::topic(topic))
}

fn authorization_error(caller: &Caller, operation: Operation, resource: Resource<'_>) -> ApiError {
    let name = telemetry::truncate_and_escape(resource.name);
    let reason = format!(
        "{} is not authorized to {operation} {}:{name}",
        caller.principal(),
        resource.resource_type
    );
    ApiError::new(resource.resource_type.denied_error_code(), reason)
}
