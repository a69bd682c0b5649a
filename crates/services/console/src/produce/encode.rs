//! Encodes the key and value of a record to produce.
//!
//! If the topic has a registered schema, input is encoded with it or rejected, because the topic's consumers could not
//! read plain text. Only `base64` input and `"raw": true` bypass the schema. `thalweg produce` follows the same rules.

use super::decode_input_bytes;
use crate::caller::Caller;
use crate::records::OwnedRecord;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use crate::{ConsoleService, UserContext, editable_json};
use authorizer::Operation;
use axum::extract::Path;
use record_filter::filter::Headers;
use schema_formats::registry::{RegistryState, SchemaVersion};
use schema_formats::rest::RequiredPermission;
use schema_formats::{Schema, wire_format};
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;

/// Maximum number of Protobuf message types that the produce form offers.
const MAX_MESSAGE_TYPES: usize = 50;

/// Encodes keys and values for one topic, with one user's permissions.
pub(super) struct TopicEncoder<'a> {
    service: &'a ConsoleService,
    ctx: &'a UserContext,
    client_ip: IpAddr,
    topic: &'a str,
    state: RegistryState,
    /// Why it is unknown whether the topic has a schema.
    pub(super) warning: Option<String>,
}

/// The existing record that a request copies.
#[derive(Clone, Copy)]
pub(super) struct Original<'a> {
    pub(super) topic: &'a str,
    pub(super) record: &'a OwnedRecord,
}

fn schema_header(field: &str) -> &'static str {
    if field == "key" {
        wire_format::KEY_HEADER
    } else {
        wire_format::VALUE_HEADER
    }
}

impl<'a> Original<'a> {
    /// Returns the bytes of the key or value, and its schema header.
    fn field(self, field: &str) -> Option<(&'a [u8], Option<&'a [u8]>)> {
        let bytes = if field == "key" {
            &self.record.key
        } else {
            &self.record.value
        };
        let header = self
            .record
            .headers
            .iter()
            .find(|(name, _)| name == schema_header(field));
        Some((
            bytes.as_deref()?,
            header.and_then(|(_, value)| value.as_deref()),
        ))
    }
}

impl<'a> TopicEncoder<'a> {
    pub(super) async fn new(
        service: &'a ConsoleService,
        ctx: &'a UserContext,
        client_ip: IpAddr,
        topic: &'a str,
    ) -> Result<TopicEncoder<'a>, HttpError> {
        // Check that the topic exists first. An unknown topic name is probably a typo, and producing to it would make
        // the broker auto-create it.
        ctx.admin.describe_topic(topic).await?;
        let (state, warning) = match service.read_schemas().await {
            Ok(snapshot) => (snapshot.state, None),
            // Brokers deny access whether or not `_schemas` exists, so this must not stop users of clusters that have
            // ACLs and no registry.
            Err(denied) if denied.status() == 403 => {
                let warning = format!(
                    "Records are not checked against a schema, because {}",
                    denied.message()
                );
                (RegistryState::default(), Some(warning))
            }
            Err(failure) => return Err(failure),
        };
        Ok(TopicEncoder {
            service,
            ctx,
            client_ip,
            topic,
            state,
            warning,
        })
    }

    /// Returns the latest schema for the topic's keys or values.
    fn latest(&self, field: &str) -> Option<&Arc<SchemaVersion>> {
        self.state
            .live_versions(&self.state.subject_for_topic(self.topic, field))
            .next_back()
    }

    /// Parses a schema, if the user may read it and the schemas that it references.
    async fn parse(&self, version: &SchemaVersion) -> Result<Schema, HttpError> {
        let subjects = self.state.referenced_subjects(version);
        let subjects =
            std::iter::once(version.subject.as_str()).chain(subjects.iter().map(AsRef::as_ref));
        let needed: Vec<RequiredPermission> = subjects
            .flat_map(|name| {
                RequiredPermission::for_subject(&self.state, Operation::Describe, name)
            })
            .collect();
        self.ctx
            .user
            .check_permissions(self.client_ip, &needed)
            .await?;
        Ok(self.state.parse_version_schema(version)?)
    }

    /// Returns the bytes of `field`, which is `key` or `value`. Without `input`, they are copied from `original`.
    /// Removes the field's schema header from `headers` if the result has a schema ID prefix instead.
    pub(super) async fn encode(
        &self,
        field: &str,
        input: Option<&Value>,
        original: Option<Original<'_>>,
        headers: &mut Headers,
    ) -> Result<Option<Vec<u8>>, HttpError> {
        let latest = self.latest(field);
        let source = original.and_then(|original| original.field(field));
        let source_id =
            source.and_then(|(bytes, header)| self.service.reader.lock().schema_id(bytes, header));
        // Any version of the topic's subject is acceptable, so that an edited copy keeps the schema of its original.
        let fits_topic = latest.is_none_or(|latest| {
            self.state
                .versions(&latest.subject)
                .any(|version| Some(version.id) == source_id)
        });
        let Some(input) = input else {
            // A key that is already in the topic must keep its bytes, or a tombstone could not delete it.
            let is_same_key =
                field == "key" && original.is_some_and(|original| original.topic == self.topic);
            return match latest.filter(|_| source.is_some() && !fits_topic && !is_same_key) {
                Some(latest) => Err(mismatch_error(
                    field,
                    latest,
                    "the original was not written with this subject",
                )),
                None => Ok(source.map(|(bytes, _)| bytes.to_vec())),
            };
        };
        check_input(field, input)?;
        let json = input["json"].as_str();
        let keeps_schema = source_id.is_some() && fits_topic && input["message"].is_null();
        if let (Some(text), Some((bytes, header)), true) = (json, source, keeps_schema) {
            // A mismatch would reveal the schema's field names.
            if let Some(id) = source_id {
                let needed = RequiredPermission::for_schema_subjects(&self.state, id);
                self.ctx
                    .user
                    .check_permissions(self.client_ip, &needed)
                    .await?;
            }

            let edited = editable_json::encode_edited_json(
                &mut self.service.reader.lock(),
                text,
                bytes,
                header,
            );
            let mismatch = |reason| {
                HttpError::new(
                    422,
                    format!("the {field} does not match its schema: {reason}"),
                )
            };
            return edited.map(Some).map_err(mismatch);
        }
        let text = json.or(input["text"].as_str().filter(|_| input["raw"] != true));
        match (text, latest) {
            (Some(text), Some(latest)) => {
                let schema = self.parse(latest).await?;
                let payload =
                    schema.encode_user_text(text, &message_indexes(&schema, &input["message"])?);
                let payload = payload.map_err(|reason| mismatch_error(field, latest, &reason.0))?;
                headers.retain(|(name, _)| name != schema_header(field));
                Ok(Some(wire_format::prefix_with_schema_id(
                    latest.id, &payload,
                )))
            }
            (_, None) if json.is_some() || !input["message"].is_null() => Err(HttpError::new(
                422,
                format!(
                    "cannot encode the {field}: {} has no schema for it. Send it as `text`",
                    self.topic
                ),
            )),
            _ => decode_input_bytes(field, input),
        }
    }

    async fn describe(&self, field: &str) -> Result<Value, HttpError> {
        let Some(latest) = self.latest(field) else {
            return Ok(Value::Null);
        };
        let schema = self.parse(latest).await?;
        let names = match &schema {
            Schema::Protobuf(schema) => schema.message_names().into_iter().map(Some).collect(),
            Schema::Avro(_) | Schema::Json(_) => vec![None],
        };
        let sample = |(index, name)| json!({"message": name, "text": format!("{:#}", schema.sample(&[index]))});
        Ok(json!({
            "subject": latest.subject, "version": latest.version, "id": latest.id, "type": latest.kind.name(),
            "samples": names.into_iter().take(MAX_MESSAGE_TYPES).enumerate().map(sample).collect::<Vec<_>>(),
        }))
    }
}

/// Rejects a key or value whose properties contradict each other or are unknown.
fn check_input(field: &str, input: &Value) -> Result<(), HttpError> {
    let given = input
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, value)| !value.is_null());
    let mut names: Vec<&str> = given.map(|(name, _)| name.as_str()).collect();
    names.sort_unstable();
    match names[..] {
        [] | ["base64" | "json" | "text"] | ["json", "message"] | ["message" | "raw", "text"] => {
            Ok(())
        }
        _ => Err(HttpError::bad_request(format!(
            "`{field}` takes one of `text`, `json` and `base64`. `raw` applies to `text`, and `message` to encoded data"
        ))),
    }
}

/// Returns the indexes of the Protobuf message type `name`, or of the first one if `name` is null.
fn message_indexes(schema: &Schema, name: &Value) -> Result<Vec<usize>, HttpError> {
    let found = match (schema, name) {
        (_, Value::Null) => Some(vec![0]),
        (Schema::Protobuf(schema), Value::String(name)) => schema.message_indexes(name),
        _ => None,
    };
    found.ok_or_else(|| {
        HttpError::new(
            422,
            format!("the topic's schema has no Protobuf message type {name}"),
        )
    })
}

fn mismatch_error(field: &str, schema: &SchemaVersion, reason: &str) -> HttpError {
    let SchemaVersion {
        subject, version, ..
    } = schema;
    let message = format!(
        "the {field} does not match the {} schema of {subject} version {version}: {reason}. Send JSON that matches \
         it, or send raw bytes to bypass the schema",
        schema.kind.name()
    );
    HttpError::new(422, message)
}

/// Responds with the schemas that encode new keys and values of `topic`, each with samples.
pub(crate) async fn describe_topic_schemas(
    Caller {
        service,
        ctx,
        client_ip,
        ..
    }: Caller,
    Path(topic): Path<String>,
) -> HandlerResult {
    let encoder = TopicEncoder::new(&service, &ctx, client_ip, &topic).await?;
    let (key, value) = (
        encoder.describe("key").await?,
        encoder.describe("value").await?,
    );
    Ok(ok_json_response(
        &json!({"key": key, "value": value, "warning": encoder.warning}),
    ))
}
