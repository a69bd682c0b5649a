//! Compatibility checks, and changes to the schemas.
//!
//! Changes use the registry's transactional writer, which fences Thalweg's other registry instances. Other registry
//! implementations do not take part in that fencing, so the console never writes to their topic.

use super::{RestCall, SchemaRequest};
use crate::query::{JsonBody, Query};
use crate::response::{HandlerResult, HttpError, ok_json_response};
use axum::extract::Path;
use schema_formats::registry::{NewSchema, RegistryChange};
use schema_formats::rest::{RouteOutcome, route_request};
use schema_registry::SchemaStore;
use serde_json::{Value, json};

/// The protocol type of the group in which the instances of Confluent Schema Registry elect their leader.
const REGISTRY_GROUP_PROTOCOL: &str = "sr";
pub(super) const FOREIGN_REGISTRY: &str = "Another schema registry manages the _schemas topic, so the console does not \
    change it. Make changes through that registry. If you have replaced it with Thalweg's registry, make one change \
    there or with `thalweg schema` first.";

impl SchemaRequest {
    pub(crate) async fn check_compatibility(
        self,
        Path(subject): Path<String>,
        JsonBody(body): JsonBody,
    ) -> HandlerResult {
        let schema = parse_schema(&body)?;
        self.authorize(&RestCall::new(
            "POST",
            &["compatibility", "subjects", &subject, "versions"],
            &body,
        ))
        .await?;
        let conflict = self
            .state
            .test_compatibility(&subject, None, &schema, false)?;
        let subject = self.state.resolve_alias(&subject);
        let conflict = conflict.map(
            |found| json!({"version": found.version.version, "reasons": found.readable_messages()}),
        );
        Ok(ok_json_response(&json!({
            "compatibility": self.state.compatibility_level(Some(&subject)).name(),
            "latest": self.state.live_versions(&subject).next_back().map(|latest| latest.version),
            "conflict": conflict,
        })))
    }

    pub(crate) async fn register(
        self,
        Path(subject): Path<String>,
        JsonBody(body): JsonBody,
    ) -> HandlerResult {
        parse_schema(&body)?;
        let registered = self
            .apply(RestCall::new(
                "POST",
                &["subjects", &subject, "versions"],
                &body,
            ))
            .await?;
        Ok(ok_json_response(
            &json!({"id": registered["id"], "version": registered["version"]}),
        ))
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
        Ok(ok_json_response(&json!({})))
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
        Ok(ok_json_response(&json!({"deleted": deleted})))
    }

    async fn apply(&self, call: RestCall) -> Result<Value, HttpError> {
        self.authorize(&call).await?;
        let change = self.to_change(&call)?;
        // Reject an invalid change before the writer is opened, which would create the topic.
        self.state.plan_change(&change)?;
        let client = self.service.service_client().await?;
        let groups = client::Admin::new(client.clone())
            .list_groups(&[], &[])
            .await?;
        let is_running = groups
            .iter()
            .any(|one| one.protocol_type == REGISTRY_GROUP_PROTOCOL && one.state != "Empty");
        if self.has_foreign_writer || is_running {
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
