//! Schema registry access for SQL: either the cluster's built-in registry or a remote one.

mod remote;
mod schema_cache;

use crate::error::Error;
use client::Client;
use parking_lot::Mutex;
pub use remote::RemoteRegistry;
use schema_cache::ParsedSchemaCache;
use schema_formats::Schema;
use schema_formats::registry::{Guid, NewSchema, RegistryChange, RegistryState, VersionSelector};
use schema_registry::{ClusterConnectionConfig, SchemaCache};
use sql_planner::{FormatError, SchemaLookup, SchemaToRegister};
use std::sync::Arc;

/// The built-in registry in the `_schemas` topic, loaded when a record first refers to a schema.
pub struct BuiltInRegistry {
    follower: SchemaCache,
    cache: Mutex<ParsedSchemaCache>,
    ids_by_guid: Mutex<ParsedSchemaCache<Guid, i32>>,
}

/// Builds the request that registers a schema or finds its existing ID.
fn registration_change(schema: &SchemaToRegister) -> RegistryChange {
    let new = NewSchema {
        text: schema.text.clone(),
        kind: Some(schema.kind.name().to_owned()),
        ..NewSchema::default()
    };
    RegistryChange::Register {
        subject: schema.subject.clone(),
        schema: new,
        normalize: false,
    }
}

/// The schema registry in which the SQL engine registers the schemas of the records that it writes.
///
/// Users have no access to `_schemas`, so an engine writes to it under its own identity, as the registry does. This
/// type does not give its client to the code that uses it.
#[derive(Clone, Copy)]
pub(crate) struct SchemaRegistrar<'a>(Destination<'a>);

#[derive(Clone, Copy)]
enum Destination<'a> {
    BuiltIn(&'a Client),
    Remote(&'a RemoteRegistry),
}

impl<'a> SchemaRegistrar<'a> {
    /// Returns the built-in registry, which is accessed with the permissions of `client`.
    pub(crate) fn built_in(client: &'a Client) -> SchemaRegistrar<'a> {
        SchemaRegistrar(Destination::BuiltIn(client))
    }

    pub(crate) fn remote(registry: &'a RemoteRegistry) -> SchemaRegistrar<'a> {
        SchemaRegistrar(Destination::Remote(registry))
    }

    pub(crate) async fn register(self, schema: &SchemaToRegister) -> Result<(), Error> {
        let registered = match self.0 {
            Destination::BuiltIn(client) => {
                let changed = schema_registry::SchemaStore::open(client.clone())
                    .apply_change(registration_change(schema))
                    .await;
                changed.map(drop).map_err(|error| error.message)
            }
            Destination::Remote(remote) => Ok(remote.register(schema)?),
        };
        registered.map_err(|reason| {
            Error::other(format!(
                "failed to register the schema for subject {}: {reason}",
                schema.subject
            ))
        })
    }

    /// Registers the schema if its subject has none yet. If the subject already has a schema, records are written with
    /// that existing schema.
    pub(crate) async fn register_if_absent(self, schema: &SchemaToRegister) -> Result<(), Error> {
        let latest = match self.0 {
            Destination::BuiltIn(client) => {
                let state = schema_registry::SchemaStore::open(client.clone())
                    .read()
                    .await;
                state
                    .map(|state| latest_id(&state, &schema.subject))
                    .map_err(|error| read_error_message(&error.message))
            }
            Destination::Remote(remote) => Ok(remote.latest_id(&schema.subject)?),
        };
        if latest.map_err(Error::other)?.is_some() {
            Ok(())
        } else {
            self.register(schema).await
        }
    }
}

fn latest_id(state: &RegistryState, subject: &str) -> Option<i32> {
    // Convert the error to `None`, because it can only mean that the subject has no versions.
    state
        .find_version(subject, VersionSelector::Latest, false)
        .ok()
        .map(|version| version.id)
}

fn read_error_message(reason: &str) -> String {
    format!("failed to read the cluster's schemas: {reason}")
}

impl BuiltInRegistry {
    /// Creates a view of the cluster's built-in registry.
    #[must_use]
    pub fn new(cluster: ClusterConnectionConfig) -> BuiltInRegistry {
        BuiltInRegistry {
            follower: SchemaCache::new(cluster),
            cache: Mutex::default(),
            ids_by_guid: Mutex::default(),
        }
    }

    /// Returns the ID of the schema with this GUID in the default context, the only one in which SQL looks up IDs.
    pub(crate) fn id_for_guid(&self, guid: Guid) -> Result<Option<i32>, FormatError> {
        let found = self.ids_by_guid.lock().get(guid, || {
            let state = self.state()?;
            // The only possible error is an unknown GUID.
            let Ok((version, _)) = state.schema_by_guid(&guid.to_string()) else {
                return Ok(None);
            };

            let is_in_default_context = state
                .schema_by_id(version.id, None)
                .is_ok_and(|by_id| Arc::ptr_eq(by_id, version));
            Ok(is_in_default_context.then_some(version.id))
        })?;

        Ok(found.as_deref().copied())
    }

    pub(crate) fn state(&self) -> Result<RegistryState, FormatError> {
        Ok(self
            .follower
            .read_latest_blocking()
            .map_err(|reason| read_error_message(&reason.to_string()))?)
    }
}

impl SchemaLookup for BuiltInRegistry {
    fn schema_by_id(&self, id: i32) -> Result<Option<Arc<Schema>>, FormatError> {
        self.cache.lock().get(id, || {
            let state = self.state()?;
            // The only possible error is an unknown ID.
            let Ok(version) = state.schema_by_id(id, None) else {
                return Ok(None);
            };
            Ok(state
                .parse_version_schema(version)
                .map(Some)
                .map_err(|error| error.message)?)
        })
    }

    fn schema_by_guid(&self, guid: Guid) -> Result<Option<Arc<Schema>>, FormatError> {
        self.id_for_guid(guid)?
            .map_or(Ok(None), |id| self.schema_by_id(id))
    }

    fn latest_id(&self, subject: &str) -> Result<Option<i32>, FormatError> {
        Ok(latest_id(&self.state()?, subject))
    }

    fn lookup_id(&self, schema: &SchemaToRegister) -> Result<Option<i32>, FormatError> {
        let state = self.state()?;
        // Plan the registration without applying it. The schema is already registered only if the plan succeeds and has
        // no records to write.
        let known = state
            .plan_change(&registration_change(schema))
            .ok()
            .filter(|decision| decision.records.is_empty());
        Ok(known.and_then(|decision| i32::try_from(decision.response.get("id")?.as_i64()?).ok()))
    }
}

#[cfg(test)]
mod tests {
    use super::schema_cache::MissingSchemaIds;
    use super::schema_cache::UNKNOWN_ID_TTL;
    use super::schema_cache::UNKNOWN_MAX;
    use tokio::time::Instant;

    /// Regression test: lookups used to be limited to one per second across all schema IDs. When two new schemas
    /// appeared together, records that used the second schema were lost.
    #[test]
    fn each_new_schema_id_is_looked_up_immediately() {
        let (mut unknown, now) = (MissingSchemaIds::default(), Instant::now());
        assert_eq!(
            [1, 2, 1].map(|id| unknown.should_look_up(id, now)),
            [true, true, false]
        );
        assert_eq!(
            (3..1000)
                .filter(|id| unknown.should_look_up(*id, now))
                .count(),
            UNKNOWN_MAX - 2
        );
        assert!(unknown.should_look_up(1, now + UNKNOWN_ID_TTL));
    }
}
