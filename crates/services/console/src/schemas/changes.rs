//! Compatibility checks, and changes to the schemas.
//!
//! Changes use the registry's transactional writer, which fences Thalweg's other registry instances. Other registry
//! implementations do not take part in that fencing, so the console never writes to their topic.

use super::{RestCall, SchemaRequest};
use crate::query::{JsonBody, Query};
use crate::response::{HandlerResult, HttpError, ok_empty_response, ok_json_response};
use axum::extract::Path;
use schema_formats::registry::{NewSchema, RegistryChange};
use schema_formats::rest::{RouteOutcome, route_request};
use schema_registry::SchemaStore;
use serde::Serialize;
use serde_json::{Value, json};

/// The protocol type of the group in which the instances of Confluent Schema Registry elect their leader.
const REGISTRY_GROUP_PROTOCOL: &str = "sr";
pub(super) const FOREIGN_REGISTRY: &str = "Another schema registry manages the _schemas topic, so the console does not \
    change it. Make changes through that registry. If you have replaced it with Thalweg's registry, make one change \
    there or with `thalweg schema` first.";

#[derive(Serialize)]
struct CompatibilityCheck {
    compatibility: &'static str,
    latest: Option<i32>,
    /// The version that already has the schema. Registering it then adds no version.
    existing: Option<i64>,
    conflict: Option<Conflict>,
}

/// An existing version with which a schema is incompatible.
#[derive(Serialize)]
struct Conflict {
    version: i32,
    reasons: Vec<String>,
}

/// The part of the registry's response that identifies a new version.
#[derive(Serialize)]
struct Registered<'a> {
    id: &'a Value,
    version: &'a Value,
}

#[derive(Serialize)]
struct Deleted {
    /// The registry's response, unchanged.
    deleted: Value,
}

impl SchemaRequest {
    pub(crate) async fn check_compatibility(
        self,
        Path(subject): Path<String>,
        JsonBody(body): JsonBody,
    ) -> HandlerResult {
        let schema = parse_schema(&body)?;
        let path = ["compatibility", "subjects", &subject, "versions"];
        self.authorize(&RestCall::new("POST", &path, &body)).await?;

        let conflict = self
            .state
            .test_compatibility(&subject, None, &schema, false)?;
        let conflict = conflict.map(|conflict| Conflict {
            version: conflict.version.version,
            reasons: conflict.readable_messages(),
        });

        let existing = self.state.lookup_schema(&subject, &schema, false, false);

        let subject = self.state.resolve_alias(&subject);
        let latest = self.state.live_versions(&subject).next_back();
        Ok(ok_json_response(&CompatibilityCheck {
            compatibility: self.state.compatibility_level(Some(&subject)).name(),
            latest: latest.map(|latest| latest.version),
            existing: existing.ok().and_then(|found| found["version"].as_i64()),
            conflict,
        }))
    }

    pub(crate) async fn register(
        self,
        Path(subject): Path<String>,
        JsonBody(body): JsonBody,
    ) -> HandlerResult {
        parse_schema(&body)?;

        let call = RestCall::new("POST", &["subjects", &subject, "versions"], &body);
        let registered = self.apply(call).await?;
        Ok(ok_json_response(&Registered {
            id: &registered["id"],
            version: &registered["version"],
        }))
    }

    /// Sets the level of a subject, or the global level. A null level deletes the settings.
    pub(crate) async fn set_compatibility(
        self,
        subject: Option<Path<String>>,
        JsonBody(body): JsonBody,
    ) -> HandlerResult {
        let path = match &subject {
            Some(Path(subject)) => vec!["config", subject.as_str()],
            None => vec!["config"],
        };
        let call = match body.get("compatibility") {
            Some(Value::Null) => RestCall::new("DELETE", &path, &Value::Null),
            Some(level) => RestCall::new("PUT", &path, &json!({"compatibility": level})),
            None => {
                return Err(HttpError::bad_request(
                    "`compatibility` is required: a level, or null to inherit one",
                ));
            }
        };

        self.apply(call).await?;
        Ok(ok_empty_response())
    }

    pub(crate) async fn delete_subject(
        self,
        Path(subject): Path<String>,
        query: Query,
        _: JsonBody,
    ) -> HandlerResult {
        self.delete(&["subjects", &subject], &query).await
    }

    pub(crate) async fn delete_version(
        self,
        Path((subject, version)): Path<(String, String)>,
        query: Query,
        _: JsonBody,
    ) -> HandlerResult {
        self.delete(&["subjects", &subject, "versions", &version], &query)
            .await
    }

    async fn delete(&self, path: &[&str], query: &Query) -> HandlerResult {
        let call = RestCall::new("DELETE", path, &Value::Null);
        let query = if query.get_parsed("permanent")? == Some(true) {
            "permanent=true"
        } else {
            ""
        };

        let deleted = self.apply(RestCall { query, ..call }).await?;
        Ok(ok_json_response(&Deleted { deleted }))
    }

    /// Authorizes a change and writes it to the schemas topic, unless another registry manages that topic.
    async fn apply(&self, call: RestCall) -> Result<Value, HttpError> {
        self.authorize(&call).await?;

        let change = self.to_change(&call)?;
        // Reject an invalid change before the writer is opened, which would create the topic.
        self.state.plan_change(&change)?;

        let client = self.service.service_client().await?;
        let groups = client::Admin::new(client.clone())
            .list_groups(&[], &[])
            .await?;
        let is_other_registry_running = groups
            .iter()
            .any(|group| group.protocol_type == REGISTRY_GROUP_PROTOCOL && group.state != "Empty");
        if self.has_foreign_writer || is_other_registry_running {
            return Err(HttpError::new(409, FOREIGN_REGISTRY));
        }

        let store = self
            .service
            .schemas
            .store
            .get_or_init(|| SchemaStore::open(client.clone()));
        Ok(store.apply_change(change).await?)
    }

    fn to_change(&self, call: &RestCall) -> Result<RegistryChange, HttpError> {
        match route_request(&self.state, "", &call.request()) {
            RouteOutcome::Change(change, _) => Ok(change),
            RouteOutcome::Respond(rejected) => {
                let error: Value = serde_json::from_str(&rejected.body).unwrap_or_default();
                Err(HttpError::new(
                    rejected.status,
                    error["message"].as_str().unwrap_or(&rejected.body),
                ))
            }
        }
    }
}

fn parse_schema(body: &Value) -> Result<NewSchema, HttpError> {
    let schema = NewSchema::from_json(body)?;
    if schema.text.trim().is_empty() {
        return Err(HttpError::bad_request(
            "`schema` must hold the text of the schema",
        ));
    }
    Ok(schema)
}
