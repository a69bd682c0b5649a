//! Where `produce` and `consume` find schemas: a registry's HTTP API, or the cluster's `_schemas` topic.

use super::SchemaId;
use crate::cmd::schema::backend::write_registry_change;
use clap::Args;
use cli_common::options::ConnectionArgs;
use cli_common::output::Failure;
use client::Client;
use schema_formats::registry::{
    NewSchema, RegistryChange, RegistryError, RegistryState, VersionSelector,
};
use schema_formats::{Schema, SchemaType};
use schema_registry::{RegistryClient, RegistryClientError, SchemaSnapshot};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of cached schemas.
const MAX_CACHED_SCHEMAS: usize = 10_000;

#[derive(Args, Clone, Default)]
pub(super) struct RegistryArgs {
    /// Schema registry [default: schema.registry.url in the client config, or else the cluster's _schemas topic]
    #[arg(long, value_name = "URL", conflicts_with = "raw")]
    schema_registry: Option<String>,
}

/// The reason why a schema could not be looked up.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LookupError {
    /// The registry could not be reached, rejected the request, or holds an invalid schema.
    #[error("{0}")]
    Registry(RegistryClientError),
    /// The `_schemas` topic holds an invalid schema.
    #[error("{}", .0.message)]
    InvalidSchema(RegistryError),
    #[error("the schema registry did not respond within {seconds} s")]
    RegistryTimedOut { seconds: f32 },
    #[error("schema {0} is not registered")]
    NotRegistered(SchemaId),
    /// `produce` could not read the `_schemas` topic.
    #[error("{0}")]
    RefreshFailed(client::Error),
    #[error("timed out reading the _schemas topic")]
    RefreshTimedOut,
    /// `consume` could not read the `_schemas` topic.
    #[error("{0}; set --schema-registry to use a registry's HTTP API")]
    TopicUnreadable(client::Error),
    #[error("timed out after {seconds} s reading the _schemas topic")]
    TopicTimedOut { seconds: f32 },
}

impl LookupError {
    /// Returns whether the user may not describe the topic.
    pub(super) fn is_describe_denied(&self) -> bool {
        matches!(self, LookupError::Registry(error) if error.is_describe_denied())
    }
}

/// A registry, and the schemas that were found in it.
pub(super) struct SchemaSource {
    registry: Registry,
    cache: BTreeMap<SchemaId, Arc<Schema>>,
}

enum Registry {
    Http(RegistryClient),
    /// The `_schemas` topic, as it was last read.
    Topic {
        client: Client,
        snapshot: Box<SchemaSnapshot>,
    },
}

impl SchemaSource {
    /// Selects the registry, without contacting it.
    pub(super) fn new(
        args: &RegistryArgs,
        connection: &ConnectionArgs,
        client: &Client,
    ) -> Result<Self, Failure> {
        let settings = connection.load_registry_config(args.schema_registry.as_deref())?;
        let config = |name: &str| settings.get(name).map(str::to_owned);

        let url = args
            .schema_registry
            .as_deref()
            .or(settings.get("schema.registry.url"));
        let registry = match url {
            Some(url) => Registry::Http(RegistryClient::new(url, &config).map_err(Failure::msg)?),
            None => Registry::Topic {
                client: client.clone(),
                snapshot: Box::default(),
            },
        };

        Ok(SchemaSource {
            registry,
            cache: BTreeMap::new(),
        })
    }

    pub(super) fn is_http(&self) -> bool {
        matches!(self.registry, Registry::Http(_))
    }

    /// Reads the `_schemas` topic again if it has grown. Does nothing for an HTTP registry.
    pub(super) async fn refresh(&mut self) -> Result<(), client::Error> {
        let Registry::Topic { client, snapshot } = &mut self.registry else {
            return Ok(());
        };
        snapshot.refresh(client).await.map(drop)
    }

    /// Empties the cache if it is full.
    pub(super) fn trim_cache(&mut self) {
        if self.cache.len() >= MAX_CACHED_SCHEMAS {
            self.cache.clear();
        }
    }

    pub(super) fn cached(&self, id: SchemaId) -> Option<&Arc<Schema>> {
        self.cache.get(&id)
    }

    /// Returns and caches a schema, or returns `None` if it is not registered.
    pub(super) async fn find(&mut self, id: SchemaId) -> Result<Option<Arc<Schema>>, LookupError> {
        if let Some(schema) = self.cache.get(&id) {
            return Ok(Some(Arc::clone(schema)));
        }

        let schema = match (&self.registry, id) {
            (Registry::Http(registry), SchemaId::Prefix(id)) => registry
                .schema_by_id(id)
                .await
                .map_err(LookupError::Registry)?,
            (Registry::Http(registry), SchemaId::Header(guid)) => registry
                .schema_by_guid(guid)
                .await
                .map_err(LookupError::Registry)?,
            (Registry::Topic { snapshot, .. }, id) => {
                find_in_state(&snapshot.state, id).map_err(LookupError::InvalidSchema)?
            }
        };
        let Some(schema) = schema else {
            return Ok(None);
        };

        let schema = Arc::new(schema);
        self.cache.insert(id, Arc::clone(&schema));
        Ok(Some(schema))
    }

    /// Returns the subject for a topic's `key` or `value` schemas.
    pub(super) fn subject_for_topic(&self, topic: &str, field: &str) -> String {
        match &self.registry {
            Registry::Http(_) => format!("{topic}-{field}"),
            Registry::Topic { snapshot, .. } => snapshot.state.subject_for_topic(topic, field),
        }
    }

    /// Returns the schema ID of a subject's version, or `None` if the subject or the version does not exist.
    pub(super) async fn version_id(
        &self,
        subject: &str,
        version: VersionSelector,
    ) -> Result<Option<i32>, LookupError> {
        match &self.registry {
            Registry::Http(registry) => registry
                .version_id(subject, version)
                .await
                .map_err(LookupError::Registry),
            Registry::Topic { snapshot, .. } => {
                let stored = snapshot.state.find_version(subject, version, false).ok();
                Ok(stored.map(|stored| stored.id))
            }
        }
    }

    /// Returns whether a version of `subject`, even a deleted one, has the schema `id`.
    pub(super) async fn is_version_of(
        &mut self,
        subject: &str,
        id: i32,
    ) -> Result<bool, LookupError> {
        // The version may have been registered since the command started.
        self.refresh().await.map_err(LookupError::RefreshFailed)?;

        match &self.registry {
            Registry::Http(registry) => {
                let path = format!("/schemas/ids/{id}/subjects?deleted=true");
                let found = registry.find(&path).await.map_err(LookupError::Registry)?;
                let subjects = found.as_ref().and_then(Value::as_array);
                Ok(subjects.is_some_and(|subjects| subjects.iter().any(|name| name == subject)))
            }
            Registry::Topic { snapshot, .. } => Ok(snapshot
                .state
                .versions(subject)
                .any(|version| version.id == id)),
        }
    }

    /// Registers a schema under `subject` unless it is there already, and returns its ID.
    pub(super) async fn register(
        &mut self,
        subject: &str,
        kind: SchemaType,
        schema: NewSchema,
    ) -> Result<i32, Failure> {
        let client = match &self.registry {
            Registry::Http(registry) => {
                return registry
                    .register(subject, kind, &schema.text)
                    .await
                    .map_err(Failure::msg);
            }
            Registry::Topic { client, .. } => client,
        };

        let change = RegistryChange::Register {
            subject: subject.to_owned(),
            schema,
            normalize: false,
        };
        let reply = write_registry_change(client, change).await?;
        // The caller looks the new schema up next, so the snapshot of the topic must include it.
        self.refresh().await?;

        let id = reply["id"].as_i64().and_then(|id| i32::try_from(id).ok());
        Ok(id.expect("the response to a registration should contain the schema ID"))
    }
}

/// Parses a schema from the `_schemas` topic. Returns `None` if it is not registered.
fn find_in_state(state: &RegistryState, id: SchemaId) -> Result<Option<Schema>, RegistryError> {
    // These lookups fail only if the schema is not registered.
    let version = match id {
        SchemaId::Prefix(id) => state.schema_by_id(id, None).ok(),
        SchemaId::Header(guid) => state
            .schema_by_guid(&guid.to_string())
            .ok()
            .map(|(version, _)| version),
    };

    version
        .map(|version| state.parse_version_schema(version))
        .transpose()
}
