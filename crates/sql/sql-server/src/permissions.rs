//! Authorization of SQL users.
//!
//! The brokers authorize each request that is made for a user (see `user_clients`). The checks here cover what they do
//! not see: declarations, schemas and lookups in local table copies. They also reject a statement before it has any
//! effect, with a message that names the missing permission.

use crate::error::Error;
use crate::registry::BuiltInRegistry;
use authorizer::{Operation, Resource};
use parking_lot::Mutex;
use schema_formats::Schema;
use schema_formats::registry::Guid;
use schema_formats::rest::{AclResource, RequiredPermission};
use serde::{Deserialize, Serialize};
use sql_planner::{FormatError, PersistentQuery, SchemaLookup, SchemaToRegister};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a session or a persistent query takes to notice a change of ACLs.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// An authenticated user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct User {
    /// The principal, such as `User:alice`.
    pub principal: String,
    /// The address that the user connected from.
    pub host: IpAddr,
}

impl User {
    /// Returns the user that Kafka assumes for an unauthenticated client on the local machine.
    #[must_use]
    pub fn anonymous() -> User {
        User {
            principal: "User:ANONYMOUS".to_owned(),
            host: Ipv4Addr::LOCALHOST.into(),
        }
    }

    pub(crate) fn account(&self) -> fair_share::Account {
        fair_share::Account::of_principal(&self.principal)
    }

    /// Returns the principal without the type `User`.
    pub(crate) fn name(&self) -> &str {
        self.principal
            .strip_prefix("User:")
            .unwrap_or(&self.principal)
    }
}

/// The cluster's ACLs.
pub trait Authorizer: Send + Sync {
    /// Returns whether the ACLs allow an operation. Writes nothing to the audit log.
    fn allows_without_audit(
        &self,
        user: &User,
        operation: Operation,
        resource: Resource<'_>,
    ) -> bool;

    /// Returns whether the ACLs allow an operation, and records the decision in the audit log.
    fn authorize(&self, user: &User, operation: Operation, resource: Resource<'_>) -> bool;
}

/// The permissions of one user.
#[derive(Clone)]
pub(crate) struct Permissions {
    pub(crate) user: User,
    pub(crate) authorizer: Arc<dyn Authorizer>,
    pub(crate) schemas: Arc<BuiltInRegistry>,
}

impl Permissions {
    pub(crate) fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.authorizer
            .allows_without_audit(&self.user, operation, resource)
    }

    pub(crate) fn require(
        &self,
        operation: Operation,
        resource: Resource<'_>,
    ) -> Result<(), Error> {
        if self.authorizer.authorize(&self.user, operation, resource) {
            return Ok(());
        }
        Err(Error::Forbidden(format!(
            "{} is not authorized to {operation} {resource}",
            self.user.principal
        )))
    }

    /// Checks that the user is allowed at least one of the operations in `choices`. If none is allowed, the first
    /// choice is reported in the error and the audit log.
    pub(crate) fn require_any(&self, choices: &[(Operation, Resource<'_>)]) -> Result<(), Error> {
        let allowed = choices
            .iter()
            .find(|(operation, resource)| self.allows(*operation, *resource));

        match allowed.or(choices.first()) {
            Some(&(operation, resource)) => self.require(operation, resource),
            None => Ok(()),
        }
    }

    /// Returns whether the user may manage the declarations of all users.
    pub(crate) fn is_administrator(&self) -> bool {
        self.allows(Operation::Alter, Resource::CLUSTER)
    }

    pub(crate) fn require_to_create_topic(&self, topic: &str) -> Result<(), Error> {
        self.require_any(&[
            (Operation::Create, Resource::topic(topic)),
            (Operation::Create, Resource::CLUSTER),
        ])
    }

    pub(crate) fn require_read(&self, topics: &[String]) -> Result<(), Error> {
        topics
            .iter()
            .try_for_each(|topic| self.require(Operation::Read, Resource::topic(topic)))
    }

    /// Checks that the user has READ permission on the query's source topics and WRITE permission on its result topic.
    pub(crate) fn require_to_run(&self, query: &PersistentQuery) -> Result<(), Error> {
        self.require_read(&query.topics())?;
        self.require(Operation::Write, Resource::topic(&query.into.topic))
    }

    /// Checks that the user may perform `operation` on the schema subject `subject`, using the same ACL rules as the
    /// schema registry.
    pub(crate) fn require_on_subject(
        &self,
        operation: Operation,
        subject: &str,
    ) -> Result<(), Error> {
        let state = self
            .schemas
            .state()
            .map_err(|error| Error::Other(error.into()))?;
        RequiredPermission::for_subject(&state, operation, subject)
            .iter()
            .try_for_each(|needed| self.require_registry_permission(needed))
    }

    fn require_registry_permission(&self, needed: &RequiredPermission) -> Result<(), Error> {
        let choices = needed
            .any_of
            .iter()
            .map(|resource| (needed.operation, to_resource(resource)));
        self.require_any(&choices.collect::<Vec<_>>())
    }

    /// Returns the schemas that the user may read.
    pub(crate) fn schema_lookup(&self) -> Arc<dyn SchemaLookup> {
        Arc::new(UserSchemas {
            permissions: self.clone(),
            read_checks_by_id: Mutex::default(),
        })
    }
}

fn to_resource(resource: &AclResource) -> Resource<'_> {
    match resource {
        AclResource::Topic(name) => Resource::topic(name),
        AclResource::Cluster => Resource::CLUSTER,
    }
}

impl BuiltInRegistry {
    /// Returns a view of this registry with only the schemas that `authorizer` lets `user` read.
    pub fn for_user(self, user: User, authorizer: Arc<dyn Authorizer>) -> Arc<dyn SchemaLookup> {
        let permissions = Permissions {
            user,
            authorizer,
            schemas: Arc::new(self),
        };

        permissions.schema_lookup()
    }
}

/// A view of the schema registry, limited to the schemas that one user may read.
struct UserSchemas {
    permissions: Permissions,
    /// The last check for each registered schema ID. It is cached because a query looks up a schema for every record.
    read_checks_by_id: Mutex<BTreeMap<i32, ReadCheck>>,
}

/// The outcome of checking whether a user may read a schema.
struct ReadCheck {
    needed: Vec<RequiredPermission>,
    outcome: Result<(), FormatError>,
    checked_at: Instant,
}

impl UserSchemas {
    fn require_subject(&self, subject: &str) -> Result<(), FormatError> {
        Ok(self
            .permissions
            .require_on_subject(Operation::Describe, subject)
            .map_err(|error| error.to_string())?)
    }

    /// Checks that the user may read the schema `id`. The outcome is reused for [`RECHECK_INTERVAL`].
    fn require_schema(&self, id: i32) -> Result<(), FormatError> {
        let mut checks = self.read_checks_by_id.lock();

        if let Some(check) = checks.get_mut(&id) {
            if check.checked_at.elapsed() < RECHECK_INTERVAL {
                return check.outcome.clone();
            }

            // Try the known subjects first, so that a running query does not depend on the registry's availability.
            if check.outcome.is_ok() && self.require_all(&check.needed).is_ok() {
                check.checked_at = Instant::now();
                return Ok(());
            }
        }

        let mut needed =
            RequiredPermission::for_schema_subjects(&self.permissions.schemas.state()?, id);
        for permission in &mut needed {
            self.keep_one_resource(permission);
        }
        let outcome = self.require_all(&needed);

        let check = ReadCheck {
            needed,
            outcome: outcome.clone(),
            checked_at: Instant::now(),
        };
        checks.insert(id, check);
        outcome
    }

    /// Keeps the first resource on which the user has the permission, or else the first of all. Any number of subjects
    /// can share a schema, and the periodic check must stay cheap.
    fn keep_one_resource(&self, needed: &mut RequiredPermission) {
        let is_allowed = |resource| {
            self.permissions
                .allows(needed.operation, to_resource(resource))
        };
        let index = needed.any_of.iter().position(is_allowed).unwrap_or(0);

        needed.any_of.drain(..index);
        needed.any_of.truncate(1);
    }

    fn require_all(&self, needed: &[RequiredPermission]) -> Result<(), FormatError> {
        for permission in needed {
            self.permissions
                .require_registry_permission(permission)
                .map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

impl SchemaLookup for UserSchemas {
    fn schema_by_id(&self, id: i32) -> Result<Option<Arc<Schema>>, FormatError> {
        let Some(schema) = self.permissions.schemas.schema_by_id(id)? else {
            return Ok(None);
        };

        self.require_schema(id)?;
        Ok(Some(schema))
    }

    fn schema_by_guid(&self, guid: Guid) -> Result<Option<Arc<Schema>>, FormatError> {
        let id = self.permissions.schemas.id_for_guid(guid)?;
        id.map_or(Ok(None), |id| self.schema_by_id(id))
    }

    fn latest_id(&self, subject: &str) -> Result<Option<i32>, FormatError> {
        self.require_subject(subject)?;
        self.permissions.schemas.latest_id(subject)
    }

    fn lookup_id(&self, schema: &SchemaToRegister) -> Result<Option<i32>, FormatError> {
        self.require_subject(&schema.subject)?;
        self.permissions.schemas.lookup_id(schema)
    }
}
