//! The registry that `thalweg schema` works on: the one at `schema.registry.url`, or else the `_schemas` topic.

use cli_common::options::ConnectionArgs;
use cli_common::output::Failure;
use client::Client;
use schema_formats::registry::{
    NewSchema, Reference, RegistryChange, RegistryError, RegistryState, RuleSet, VersionSelector,
};
use schema_formats::rest::percent_encode;
use schema_registry::{RegistryClient, SchemaStore};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use tokio::task::LocalSet;
use types::Timestamp;

/// The number of schema versions per request. A response must stay below the HTTP client's size limit.
const PAGE_SIZE: usize = 200;
/// The maximum number of schema versions that are loaded from a registry.
const VERSIONS_MAX: usize = 1_000_000;
/// The maximum number of subjects that are loaded to resolve references.
const SUBJECTS_MAX: usize = 1_000;

pub(super) enum Backend {
    Http(RegistryClient),
    Topic(Client),
}

impl Backend {
    pub(super) async fn connect(connection: &ConnectionArgs) -> Result<Backend, Failure> {
        let settings = connection.load_client_config()?;
        let Some(url) = settings.get("schema.registry.url") else {
            return Ok(Backend::Topic(connection.connect().await?));
        };
        RegistryClient::new(url, &|name| settings.get(name).map(str::to_owned))
            .map(Backend::Http)
            .map_err(Failure::msg)
    }

    /// Loads all schemas. Call [`Backend::load_config`] before you use a subject's configs.
    pub(super) async fn load(&self) -> Result<RegistryState, Failure> {
        let registry = match self {
            Backend::Topic(client) => return Ok(schema_registry::load_schemas(client).await?),
            Backend::Http(registry) => registry,
        };

        let mut state = RegistryState::default();
        let mut offset = 0;
        while offset < VERSIONS_MAX {
            // The prefix `:*:` selects all contexts.
            let path = format!(
                "/schemas?subjectPrefix=:*:&deleted=true&offset={offset}&limit={PAGE_SIZE}"
            );
            let page = registry
                .call("GET", &path, None)
                .await
                .map_err(Failure::msg)?;
            let versions = page
                .as_array()
                .ok_or_else(|| Failure::msg("the registry's /schemas is not a list"))?;

            for version in versions {
                apply_version(&mut state, version);
            }
            if versions.len() != PAGE_SIZE {
                return Ok(state);
            }
            offset += PAGE_SIZE;
        }

        Err(Failure::msg(format!(
            "the registry has more than {VERSIONS_MAX} schema versions"
        )))
    }

    /// Loads at least the `subjects`, their configs and the subjects that they reference. Unlike [`Backend::load`],
    /// this needs no permission on the cluster.
    pub(super) async fn load_subjects(
        &self,
        mut subjects: Vec<String>,
    ) -> Result<RegistryState, Failure> {
        let Backend::Http(registry) = self else {
            return self.load().await;
        };

        let mut state = RegistryState::default();
        let mut loaded = BTreeSet::new();
        while let Some(subject) = subjects.pop() {
            let is_new = loaded.insert(subject.clone());
            if !is_new {
                continue;
            }
            if loaded.len() > SUBJECTS_MAX {
                return Err(Failure::msg(format!(
                    "the schemas reference more than {SUBJECTS_MAX} subjects"
                )));
            }

            self.load_config(&mut state, Some(&subject)).await?;
            subjects.push(state.resolve_alias(&subject));
            let referenced = load_versions(registry, &mut state, &subject).await?;
            subjects.extend(referenced);
        }

        Ok(state)
    }

    /// Loads at least one subject that uses a schema ID.
    pub(super) async fn load_id(&self, id: i32) -> Result<RegistryState, Failure> {
        let Backend::Http(registry) = self else {
            return self.load().await;
        };
        let uses = registry
            .find(&format!("/schemas/ids/{id}/versions?deleted=true"))
            .await
            .map_err(Failure::msg)?;
        self.load_subjects(subject_names(uses.as_ref()).take(1).collect())
            .await
    }

    /// Adds the effective configs of a subject, or the global configs, to `state`.
    pub(super) async fn load_config(
        &self,
        state: &mut RegistryState,
        subject: Option<&str>,
    ) -> Result<(), Failure> {
        // The topic contains all configs.
        let Backend::Http(registry) = self else {
            return Ok(());
        };

        let path = format!("{}?defaultToGlobal=true", scoped_path("/config", subject));
        let config = registry
            .call("GET", &path, None)
            .await
            .map_err(Failure::msg)?;

        let key = json!({"keytype": "CONFIG", "subject": subject});
        apply_record(state, &key, &config);
        Ok(())
    }

    /// Applies a change, and returns the registry's response.
    pub(super) async fn apply(&self, change: RegistryChange) -> Result<Value, Failure> {
        match self {
            Backend::Topic(client) => write_registry_change(client, change).await,
            Backend::Http(registry) => send_change(registry, change).await,
        }
    }

    /// Applies the changes in order, including those after a failed one. Returns the first failure.
    pub(super) async fn apply_all(&self, changes: Vec<RegistryChange>) -> Result<(), Failure> {
        if let Backend::Topic(client) = self {
            let applying = async {
                SchemaStore::open(client.clone())
                    .apply_changes(changes)
                    .await
            };
            let replies = LocalSet::new().run_until(applying).await;
            return replies
                .into_iter()
                .try_for_each(|reply| reply.map(drop).map_err(to_failure));
        }

        let mut result = Ok(());
        for change in changes {
            let reply = self.apply(change).await;
            result = result.and(reply.map(drop));
        }
        result
    }
}

/// Adds all versions of a subject to `state`, including deleted ones. Returns the subjects that they reference.
async fn load_versions(
    registry: &RegistryClient,
    state: &mut RegistryState,
    subject: &str,
) -> Result<Vec<String>, Failure> {
    let path = format!("{}/versions", scoped_path("/subjects", Some(subject)));
    let numbers = registry
        .find(&format!("{path}?deleted=true"))
        .await
        .map_err(Failure::msg)?;

    let mut referenced = Vec::new();
    for number in list_items(numbers.as_ref()).filter_map(Value::as_i64) {
        let path = format!("{path}/{number}?deleted=true");
        let version = registry
            .call("GET", &path, None)
            .await
            .map_err(Failure::msg)?;
        referenced.extend(subject_names(version.get("references")));
        apply_version(state, &version);
    }
    Ok(referenced)
}

fn list_items(list: Option<&Value>) -> impl Iterator<Item = &Value> {
    list.and_then(Value::as_array).into_iter().flatten()
}

fn subject_names(list: Option<&Value>) -> impl Iterator<Item = String> {
    list_items(list).filter_map(|item| item["subject"].as_str().map(str::to_owned))
}

fn apply_version(state: &mut RegistryState, version: &Value) {
    let key =
        json!({"keytype": "SCHEMA", "subject": version["subject"], "version": version["version"]});
    apply_record(state, &key, version);
}

/// Applies a REST response to `state`. Responses have the format of the values in the `_schemas` topic.
fn apply_record(state: &mut RegistryState, key: &Value, value: &Value) {
    let written = Timestamp(value["ts"].as_i64().unwrap_or_default());
    state.apply(
        key.to_string().as_bytes(),
        Some(value.to_string().as_bytes()),
        written,
    );
}

fn scoped_path(root: &str, subject: Option<&str>) -> String {
    subject.map_or_else(
        || root.to_owned(),
        |subject| format!("{root}/{}", percent_encode(subject)),
    )
}

/// Sends the REST request that makes a change, and returns the response.
async fn send_change(registry: &RegistryClient, change: RegistryChange) -> Result<Value, Failure> {
    let reply = match change {
        RegistryChange::Register {
            subject,
            schema,
            normalize,
        } => return register(registry, &subject, &schema, normalize).await,
        RegistryChange::DeleteVersion {
            subject,
            version,
            permanent,
        } => {
            let version = match version {
                VersionSelector::Latest => "latest".to_owned(),
                VersionSelector::Number(number) => number.to_string(),
            };
            let subject = scoped_path("/subjects", Some(&subject));
            let path = format!("{subject}/versions/{version}?permanent={permanent}");
            registry.call("DELETE", &path, None).await
        }
        RegistryChange::DeleteSubject { subject, permanent } => {
            let subject = scoped_path("/subjects", Some(&subject));
            let path = format!("{subject}?permanent={permanent}");
            registry.call("DELETE", &path, None).await
        }
        RegistryChange::SetConfig { subject, config } => {
            let path = scoped_path("/config", subject.as_deref());
            registry.call("PUT", &path, Some(&config.into())).await
        }
        RegistryChange::SetMode {
            subject,
            mode,
            force,
        } => {
            let path = format!("{}?force={force}", scoped_path("/mode", subject.as_deref()));
            let body = json!({"mode": mode});
            registry.call("PUT", &path, Some(&body)).await
        }
        RegistryChange::DeleteMode { subject } => {
            let path = scoped_path("/mode", subject.as_deref());
            registry.call("DELETE", &path, None).await
        }
        _ => return Err(Failure::msg("this change cannot be sent to a registry URL")),
    };

    reply.map_err(Failure::msg)
}

/// Registers a schema, and returns a response with its ID and version.
async fn register(
    registry: &RegistryClient,
    subject: &str,
    schema: &NewSchema,
    normalize: bool,
) -> Result<Value, Failure> {
    let subject_path = scoped_path("/subjects", Some(subject));
    let body = schema_json(schema);

    let register_path = format!("{subject_path}/versions?normalize={normalize}");
    let reply = registry
        .call("POST", &register_path, Some(&body))
        .await
        .map_err(Failure::msg)?;
    if reply["version"].is_number() {
        return Ok(reply);
    }

    // Some registries return only the ID.
    let lookup_path = format!("{subject_path}?normalize={normalize}");
    registry
        .call("POST", &lookup_path, Some(&body))
        .await
        .map_err(Failure::msg)
}

fn schema_json(schema: &NewSchema) -> Value {
    let fields = [
        ("schema", json!(schema.text)),
        ("schemaType", json!(schema.kind)),
        (
            "references",
            schema.references.iter().map(Reference::to_json).collect(),
        ),
        (
            "metadata",
            json!(schema.metadata.as_ref().map(|metadata| metadata.to_json())),
        ),
        (
            "ruleSet",
            json!(schema.rules.as_ref().map(RuleSet::to_json)),
        ),
        ("version", json!(schema.version)),
        ("id", json!(schema.id)),
    ];
    fields
        .into_iter()
        .filter(|(_, value)| !value.is_null())
        .collect()
}

/// Writes a change to the `_schemas` topic in the same way that a schema registry would.
pub(crate) async fn write_registry_change(
    client: &Client,
    change: RegistryChange,
) -> Result<Value, Failure> {
    let client = client.clone();
    LocalSet::new()
        .run_until(async { SchemaStore::open(client).apply_change(change).await })
        .await
        .map_err(to_failure)
}

pub(super) fn to_failure(error: RegistryError) -> Failure {
    Failure::msg(error.message)
}
