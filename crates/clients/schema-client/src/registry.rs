//! Blocking, cached access to a schema registry, and the classification of its failures.
//!
//! Only successes are cached, because a missing schema can be registered at any time.

use crate::error::{RegistryClientError, RequestFailure};
use crate::http_client::{RegistryClient, SchemaResponse};
use config::Properties;
use hyper::StatusCode;
use parking_lot::Mutex;
use schema_formats::registry::Guid;
use schema_formats::rest::percent_encode;
use schema_formats::{Schema, SchemaType};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use streams_dsl::SerdeError;
use types::ConfigError;

/// The number of entries in each cache.
pub(crate) const CACHE_ENTRIES_MAX: usize = 1_000;
/// How long a serde waits for the registry. This is half of the transaction timeout of a streams application.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The registry's error code for an unknown schema. A proxy whose registry is down can also respond with status 404.
const SCHEMA_NOT_FOUND: u64 = 40403;

/// A schema registry, as serdes use it. Cheap to clone; the clones share their caches.
///
/// A serde blocks its thread for a request when it first sees a schema or a subject. Each cache holds 1,000 entries.
#[derive(Clone)]
pub struct SchemaRegistry {
    shared: Arc<Shared>,
}

struct Shared {
    client: RegistryClient,
    registers_schemas: bool,
    schemas: Cache<SchemaRef, Arc<Schema>>,
    ids: Cache<Registration, i32>,
}

/// The way in which a record names its schema.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SchemaRef {
    Id(i32),
    Guid(Guid),
}

/// A schema under a subject.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Registration {
    pub(crate) subject: String,
    pub(crate) kind: SchemaType,
    pub(crate) text: Arc<str>,
}

impl SchemaRegistry {
    /// Uses the registry at `url`, which may be a comma-separated list of its instances. Does not connect to it.
    ///
    /// # Errors
    ///
    /// Fails if the URL is invalid.
    pub fn new(url: &str) -> Result<SchemaRegistry, ConfigError> {
        let client = RegistryClient::new(url, &|_| None)?;

        Ok(SchemaRegistry::with_client(client, true))
    }

    /// Reads the properties of Confluent's serializers: `schema.registry.url`, `basic.auth.user.info`,
    /// `schema.registry.ssl.*` and `auto.register.schemas`. If the last is `false`, a serde's schema must already be
    /// registered.
    ///
    /// # Errors
    ///
    /// Fails if the URL is missing, or a value is invalid.
    pub fn from_properties(properties: &Properties) -> Result<SchemaRegistry, ConfigError> {
        let Some(url) = properties.get("schema.registry.url") else {
            return Err("schema.registry.url is not set".to_owned().into());
        };

        let registers_schemas = match properties.get("auto.register.schemas") {
            None | Some("true") => true,
            Some("false") => false,
            Some(other) => {
                return Err(
                    format!("auto.register.schemas must be true or false, got {other}").into(),
                );
            }
        };

        let lookup = |name: &str| properties.get(name).map(str::to_owned);
        let client = RegistryClient::new(url, &lookup)?;

        Ok(SchemaRegistry::with_client(client, registers_schemas))
    }

    /// Creates an empty registry in this process, for topology tests. It checks compatibility as a real one does.
    #[must_use]
    pub fn in_memory() -> SchemaRegistry {
        SchemaRegistry::with_client(RegistryClient::in_memory(), true)
    }

    fn with_client(client: RegistryClient, registers_schemas: bool) -> SchemaRegistry {
        let shared = Shared {
            client,
            registers_schemas,
            schemas: Cache::new(),
            ids: Cache::new(),
        };

        SchemaRegistry {
            shared: Arc::new(shared),
        }
    }

    /// Returns the schema that a record was written with.
    pub(crate) fn writer_schema(&self, reference: SchemaRef) -> Result<Arc<Schema>, SerdeError> {
        let shared = &*self.shared;

        shared
            .schemas
            .get_or_load(reference, |_| block_on(|| shared.fetch_schema(reference)))
    }

    /// Returns the ID of a schema, and registers it first if that is enabled.
    pub(crate) fn schema_id(&self, registration: Registration) -> Result<i32, SerdeError> {
        let shared = &*self.shared;

        shared.ids.get_or_load(registration, |registration| {
            block_on(|| shared.fetch_id(registration))
        })
    }
}

impl Shared {
    /// Loads a writer's schema. An unknown or invalid schema is the record's fault, and a denial the configuration's.
    /// Any other failure may be temporary.
    async fn fetch_schema(&self, reference: SchemaRef) -> Result<Arc<Schema>, SerdeError> {
        let (path, name) = match reference {
            SchemaRef::Id(id) => (format!("/schemas/ids/{id}"), id.to_string()),
            SchemaRef::Guid(guid) => (format!("/schemas/guids/{guid}"), guid.to_string()),
        };

        let response = self.client.exchange("GET", &path, None).await;
        let (status, body) = response.map_err(|error| unavailable(&error))?;
        if error_code(&body) == Some(SCHEMA_NOT_FOUND) {
            return Err(SerdeError::InvalidData(format!(
                "schema {name} is not registered"
            )));
        }

        let version = match self.client.parse_response(&path, status, &body) {
            Ok(version) => version,
            Err(error) if is_denied(status) => {
                return Err(SerdeError::Misconfigured(error.to_string()));
            }
            Err(error) => return Err(unavailable(&error)),
        };

        match self.client.parse_schema(&path, version).await {
            Ok(schema) => Ok(Arc::new(schema)),
            Err(error) if error.is_invalid_schema() => {
                Err(SerdeError::InvalidData(error.to_string()))
            }
            Err(error) => Err(unavailable(&error)),
        }
    }

    /// Registers a schema, or only looks it up if `auto.register.schemas` is false, and returns its ID.
    async fn fetch_id(&self, registration: &Registration) -> Result<i32, SerdeError> {
        let Registration {
            subject,
            kind,
            text,
        } = registration;

        let (action, suffix) = if self.registers_schemas {
            ("register", "/versions")
        } else {
            ("find", "")
        };
        let path = format!("/subjects/{}{suffix}", percent_encode(subject));
        let request = json!({"schema": &**text, "schemaType": kind.name()});

        let response = self.client.exchange("POST", &path, Some(&request)).await;
        let (status, body) = response.map_err(|error| unavailable(&error))?;

        let error = match self.client.parse_response(&path, status, &body) {
            Ok(version @ SchemaResponse { id: Some(id), .. }) => {
                self.check_writable(subject, id, &version).await?;
                return Ok(id);
            }
            Ok(_) => self.client.request_error(&path, RequestFailure::MissingId),
            Err(error) => error,
        };
        let message = format!("cannot {action} the schema under subject {subject}: {error}");

        // The schema is missing, incompatible or invalid, so repeating the request would not help.
        let is_rejected = error_code(&body).is_some()
            && matches!(
                status,
                StatusCode::NOT_FOUND | StatusCode::CONFLICT | StatusCode::UNPROCESSABLE_ENTITY
            );
        if is_rejected || is_denied(status) {
            return Err(SerdeError::Misconfigured(message));
        }

        Err(SerdeError::Unavailable(message))
    }

    /// Fails if the subject has given the schema a rule that applies on write, because the serdes run no rules.
    async fn check_writable(
        &self,
        subject: &str,
        id: i32,
        version: &SchemaResponse,
    ) -> Result<(), SerdeError> {
        // Some registries respond to a registration with only the ID.
        let write_rule = if version.schema.is_some() {
            version.write_rule()
        } else {
            let schema = self.fetch_schema(SchemaRef::Id(id)).await?;
            schema.check_writable().err()
        };

        match write_rule {
            Some(rule) => Err(SerdeError::Misconfigured(format!(
                "cannot write with schema {id} of subject {subject}: {rule}"
            ))),
            None => Ok(()),
        }
    }
}

fn is_denied(status: StatusCode) -> bool {
    matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN)
}

/// Returns the `error_code` of a response, which only a registry sets.
fn error_code(body: &[u8]) -> Option<u64> {
    let json: Value = serde_json::from_slice(body).ok()?;

    json["error_code"].as_u64()
}

fn unavailable(error: &RegistryClientError) -> SerdeError {
    SerdeError::Unavailable(error.to_string())
}

/// Runs a request on a separate thread, because the caller may be on a Tokio runtime, which cannot be blocked on.
fn block_on<T: Send, F: Future<Output = Result<T, SerdeError>>>(
    request: impl FnOnce() -> F + Send,
) -> Result<T, SerdeError> {
    let start_failure = |error| {
        SerdeError::Unavailable(format!(
            "cannot start a request to the schema registry: {error}"
        ))
    };

    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        let runtime = runtime.map_err(start_failure)?;

        let finished =
            runtime.block_on(async { tokio::time::timeout(LOOKUP_TIMEOUT, request()).await });
        finished.unwrap_or_else(|_| {
            let reason = format!("the schema registry did not respond within {LOOKUP_TIMEOUT:?}");
            Err(SerdeError::Unavailable(reason))
        })
    };

    std::thread::scope(|scope| {
        let builder = std::thread::Builder::new().name("schema-registry".to_owned());
        let thread = builder.spawn_scoped(scope, run).map_err(start_failure)?;

        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// A map with at most [`CACHE_ENTRIES_MAX`] entries.
pub(crate) struct Cache<K, V> {
    entries: Mutex<BTreeMap<K, V>>,
}

impl<K: Ord, V: Clone> Cache<K, V> {
    pub(crate) fn new() -> Cache<K, V> {
        Cache {
            entries: Mutex::default(),
        }
    }

    /// Calls `load` without the lock, so that a slow request does not delay the threads whose entries are cached.
    pub(crate) fn get_or_load<E>(
        &self,
        key: K,
        load: impl FnOnce(&K) -> Result<V, E>,
    ) -> Result<V, E> {
        if let Some(value) = self.entries.lock().get(&key) {
            return Ok(value.clone());
        }

        let value = load(&key)?;

        // After this, only the entries that are still in use are loaded again.
        let mut entries = self.entries.lock();
        if entries.len() == CACHE_ENTRIES_MAX {
            entries.clear();
        }
        entries.insert(key, value.clone());

        Ok(value)
    }
}
