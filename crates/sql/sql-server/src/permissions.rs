//! Authorization of SQL users.
//!
//! The engine connects to the brokers with the node's identity, so the brokers do not enforce the SQL user's ACLs. The
//! engine checks those ACLs itself when it executes a statement, and again every few seconds while a persistent query
//! runs.

use crate::error::Error;
use crate::registry::BuiltInRegistry;
use authorizer::{Operation, Resource};
use parking_lot::Mutex;
use schema_formats::Schema;
use schema_formats::rest::{AclResource, RequiredPermission};
use serde::{Deserialize, Serialize};
use sql_planner::{Catalog, FormatError, PersistentQuery, SchemaLookup, SchemaToRegister};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// How long a session or a persistent query takes to notice a change of ACLs.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// An authenticated user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The principal, such as `User:alice`.
    pub principal: String,
    /// The address that the user connected from.
    pub host: IpAddr,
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
        allowed
            .or(choices.first())
            .map_or(Ok(()), |(operation, resource)| {
                self.require(*operation, *resource)
            })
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
        let choices = needed.any_of.iter().map(|resource| match resource {
            AclResource::Topic(name) => (needed.operation, Resource::topic(name)),
            AclResource::Cluster => (needed.operation, Resource::CLUSTER),
        });
        self.require_any(&choices.collect::<Vec<_>>())
    }

    /// Restricts `catalog` to what the user may see. Schema lookups are limited to the schemas that the user may read,
    /// and streams and tables are removed if the user may not describe their topics. Returns the names of the removed
    /// streams and tables.
    pub(crate) fn restrict_catalog(&self, catalog: &mut Catalog) -> BTreeSet<String> {
        let schemas = UserSchemas {
            permissions: self.clone(),
            read_checks_by_id: Mutex::default(),
        };
        *catalog = catalog.clone().with_schema_lookup(Arc::new(schemas));
        let hidden = catalog
            .sources()
            .filter(|resource| !self.allows(Operation::Describe, Resource::topic(&resource.topic)));
        let hidden: BTreeSet<String> = hidden.map(|source| source.name.clone()).collect();
        hidden.iter().for_each(|name| catalog.remove_source(name));
        hidden
    }
}

/// A view of the schema registry, limited to the schemas that one user may read.
struct UserSchemas {
    permissions: Permissions,
    /// Cached result of the read permission check for each schema ID. The results are cached because a query looks up a
    /// schema for every record.
    read_checks_by_id: Mutex<BTreeMap<i32, Result<(), FormatError>>>,
}

impl UserSchemas {
    fn require_subject(&self, subject: &str) -> Result<(), FormatError> {
        Ok(self
            .permissions
            .require_on_subject(Operation::Describe, subject)
            .map_err(|error| error.to_string())?)
    }
}

impl SchemaLookup for UserSchemas {
    fn schema_by_id(&self, id: i32) -> Result<Option<Arc<Schema>>, FormatError> {
        let Some(schema) = self.permissions.schemas.schema_by_id(id)? else {
            return Ok(None);
        };
        let readable = match self.read_checks_by_id.lock().entry(id) {
            Entry::Occupied(known) => known.get().clone(),
            Entry::Vacant(unknown) => {
                let needed =
                    RequiredPermission::for_schema_subjects(&self.permissions.schemas.state()?, id);
                let allowed = needed
                    .iter()
                    .try_for_each(|needed| self.permissions.require_registry_permission(needed));
                unknown
                    .insert(Ok(allowed.map_err(|error| error.to_string())?))
                    .clone()
            }
        };
        readable.map(|()| Some(schema))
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
