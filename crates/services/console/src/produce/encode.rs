//! Encodes the key and value of a record to produce.
//!
//! If the topic has a registered schema, input is encoded with it or rejected, because the topic's consumers could not
//! read plain text. Only `base64` input and `"raw": true` bypass the schema. `thalweg produce` follows the same rules.

use super::input::decode_input_bytes;
use crate::caller::Caller;
use crate::records::OwnedRecord;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use crate::{ConsoleService, UserContext, editable_json};
use authorizer::Operation;
use axum::extract::Path;
use record_filter::filter::Headers;
use schema_formats::registry::{RegistryState, SchemaVersion};
use schema_formats::rest::RequiredPermission;
use schema_formats::{Schema, ValidationError, wire_format};
use serde::Serialize;
use serde_json::Value;
use std::fmt;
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

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordField {
    Key,
    Value,
}

impl RecordField {
    fn name(self) -> &'static str {
        match self {
            RecordField::Key => "key",
            RecordField::Value => "value",
        }
    }

    /// Returns the name of the header that can identify the field's schema.
    fn schema_header(self) -> &'static str {
        match self {
            RecordField::Key => wire_format::KEY_HEADER,
            RecordField::Value => wire_format::VALUE_HEADER,
        }
    }
}

impl fmt::Display for RecordField {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

/// The key or value of the record that a request copies.
#[derive(Clone, Copy)]
struct OriginalField<'a> {
    topic: &'a str,
    bytes: &'a [u8],
    schema_header: Option<&'a [u8]>,
    schema_id: Option<i32>,
}

#[derive(Serialize)]
struct TopicSchemas {
    key: Option<FieldSchema>,
    value: Option<FieldSchema>,
    warning: Option<String>,
}

#[derive(Serialize)]
struct FieldSchema {
    subject: String,
    version: i32,
    id: i32,
    #[serde(rename = "type")]
    schema_type: &'static str,
    samples: Vec<Sample>,
}

#[derive(Serialize)]
struct Sample {
    /// The Protobuf message type.
    message: Option<String>,
    text: String,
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
    fn latest(&self, field: RecordField) -> Option<&Arc<SchemaVersion>> {
        let subject = self.state.subject_for_topic(self.topic, field.name());
        self.state.live_versions(&subject).next_back()
    }

    /// Parses a schema, if the user may read it and the schemas that it references.
    async fn parse(&self, version: &SchemaVersion) -> Result<Schema, HttpError> {
        let mut needed = Vec::new();
        needed.extend(RequiredPermission::for_subject(
            &self.state,
            Operation::Describe,
            &version.subject,
        ));
        for subject in self.state.referenced_subjects(version) {
            needed.extend(RequiredPermission::for_subject(
                &self.state,
                Operation::Describe,
                subject.as_ref(),
            ));
        }

        self.ctx
            .user
            .check_permissions(self.client_ip, &needed)
            .await?;
        Ok(self.state.parse_version_schema(version)?)
    }

    /// Returns the bytes of a record's key or value. Without `input`, they are copied from `original`.
    /// Removes the field's schema header from `headers` if the result has a schema ID prefix instead.
    pub(super) async fn encode(
        &self,
        field: RecordField,
        input: Option<&Value>,
        original: Option<Original<'_>>,
        headers: &mut Headers,
    ) -> Result<Option<Vec<u8>>, HttpError> {
        let original = original.and_then(|original| self.original_field(field, original));
        let Some(input) = input else {
            return self.copy_unedited(field, original);
        };
        check_input(field, input)?;

        let json = input["json"].as_str();
        let names_message_type = !input["message"].is_null();
        // An edited copy keeps the schema version and message type of its original, if the topic accepts
        // that schema.
        if let (Some(json), Some(original)) = (json, original)
            && let Some(schema_id) = original.schema_id
            && self.accepts_schema(field, Some(schema_id))
            && !names_message_type
        {
            let edited = self
                .encode_like_original(field, json, original, schema_id)
                .await?;
            return Ok(Some(edited));
        }

        self.encode_with_latest(field, input, headers).await
    }

    /// Encodes `input` with the topic's latest schema for `field`. Returns its plain bytes if the topic has no such
    /// schema, or if the input is `base64` or `raw`.
    async fn encode_with_latest(
        &self,
        field: RecordField,
        input: &Value,
        headers: &mut Headers,
    ) -> Result<Option<Vec<u8>>, HttpError> {
        let json = input["json"].as_str();
        let Some(latest) = self.latest(field) else {
            let needs_schema = json.is_some() || !input["message"].is_null();
            if needs_schema {
                return Err(self.no_schema_error(field));
            }
            return decode_input_bytes(field.name(), input);
        };

        let is_raw = input["raw"] == true;
        let text = match (json, input["text"].as_str()) {
            (Some(json), _) => json,
            (None, Some(text)) if !is_raw => text,
            _ => return decode_input_bytes(field.name(), input),
        };

        let encoded = self
            .encode_with_schema_id(field, latest, text, &input["message"])
            .await?;
        headers.retain(|(name, _)| name != field.schema_header());
        Ok(Some(encoded))
    }

    /// Returns the key or value of `original`, or `None` if it is null.
    fn original_field<'o>(
        &self,
        field: RecordField,
        original: Original<'o>,
    ) -> Option<OriginalField<'o>> {
        let Original { topic, record } = original;
        let bytes = match field {
            RecordField::Key => record.key.as_deref()?,
            RecordField::Value => record.value.as_deref()?,
        };

        let header = record
            .headers
            .iter()
            .find(|(name, _)| name == field.schema_header());
        let schema_header = header.and_then(|(_, value)| value.as_deref());
        let schema_id = self.service.reader.lock().schema_id(bytes, schema_header);

        Some(OriginalField {
            topic,
            bytes,
            schema_header,
            schema_id,
        })
    }

    /// Returns whether the topic accepts a key or value that was written with `schema_id`, or without a schema.
    fn accepts_schema(&self, field: RecordField, schema_id: Option<i32>) -> bool {
        let Some(latest) = self.latest(field) else {
            return true;
        };

        // Any version of the topic's subject is acceptable, so that an edited copy keeps the schema of its original.
        self.state
            .versions(&latest.subject)
            .any(|version| Some(version.id) == schema_id)
    }

    /// Returns the bytes of `original` unchanged, if the topic accepts them.
    fn copy_unedited(
        &self,
        field: RecordField,
        original: Option<OriginalField<'_>>,
    ) -> Result<Option<Vec<u8>>, HttpError> {
        let Some(original) = original else {
            return Ok(None);
        };

        // A key that is already in the topic must keep its bytes, or a tombstone could not delete it.
        let is_same_key = field == RecordField::Key && original.topic == self.topic;
        let is_accepted = is_same_key || self.accepts_schema(field, original.schema_id);
        if !is_accepted && let Some(latest) = self.latest(field) {
            let reason = "the original was not written with this subject";
            return Err(mismatch_error(field, latest, reason));
        }

        Ok(Some(original.bytes.to_vec()))
    }

    /// Encodes edited JSON with `schema_id`, the schema of `original`, if the user may read that schema.
    async fn encode_like_original(
        &self,
        field: RecordField,
        json: &str,
        original: OriginalField<'_>,
        schema_id: i32,
    ) -> Result<Vec<u8>, HttpError> {
        // A mismatch would reveal the schema's field names.
        let needed = RequiredPermission::for_schema_subjects(&self.state, schema_id);
        self.ctx
            .user
            .check_permissions(self.client_ip, &needed)
            .await?;

        let edited = editable_json::encode_edited_json(
            &mut self.service.reader.lock(),
            json,
            original.bytes,
            original.schema_header,
        );
        edited.map_err(|reason| {
            HttpError::new(
                422,
                format!("the {field} does not match its schema: {reason}"),
            )
        })
    }

    /// Encodes `text` with a schema, and prefixes it with that schema's ID.
    async fn encode_with_schema_id(
        &self,
        field: RecordField,
        version: &SchemaVersion,
        text: &str,
        message_type: &Value,
    ) -> Result<Vec<u8>, HttpError> {
        let schema = self.parse(version).await?;
        if let Err(rule) = schema.check_writable() {
            return Err(HttpError::new(
                422,
                format!("cannot encode the {field}: {rule}"),
            ));
        }
        let indexes = message_indexes(&schema, message_type)?;

        let payload = schema
            .encode_user_text(text, &indexes)
            .map_err(|ValidationError(reason)| mismatch_error(field, version, &reason))?;
        Ok(wire_format::prefix_with_schema_id(version.id, &payload))
    }

    fn no_schema_error(&self, field: RecordField) -> HttpError {
        let topic = self.topic;
        let message =
            format!("cannot encode the {field}: {topic} has no schema for it. Send it as `text`");
        HttpError::new(422, message)
    }

    /// Describes the latest schema of the topic's keys or values, with one sample per message type.
    async fn describe(&self, field: RecordField) -> Result<Option<FieldSchema>, HttpError> {
        let Some(latest) = self.latest(field) else {
            return Ok(None);
        };

        let schema = self.parse(latest).await?;
        let names = match &schema {
            Schema::Protobuf(schema) => schema.message_names().into_iter().map(Some).collect(),
            Schema::Avro(_) | Schema::Json(_) => vec![None],
        };

        let mut samples = Vec::new();
        for (index, message) in names.into_iter().take(MAX_MESSAGE_TYPES).enumerate() {
            let text = format!("{:#}", schema.sample(&[index]));
            samples.push(Sample { message, text });
        }

        Ok(Some(FieldSchema {
            subject: latest.subject.clone(),
            version: latest.version,
            id: latest.id,
            schema_type: latest.kind.name(),
            samples,
        }))
    }
}

/// Rejects a key or value whose properties contradict each other or are unknown.
fn check_input(field: RecordField, input: &Value) -> Result<(), HttpError> {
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
    let indexes = match (schema, name) {
        (_, Value::Null) => Some(vec![0]),
        (Schema::Protobuf(schema), Value::String(name)) => schema.message_indexes(name),
        _ => None,
    };
    indexes.ok_or_else(|| {
        HttpError::new(
            422,
            format!("the topic's schema has no Protobuf message type {name}"),
        )
    })
}

fn mismatch_error(field: RecordField, schema: &SchemaVersion, reason: &str) -> HttpError {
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

    let key = encoder.describe(RecordField::Key).await?;
    let value = encoder.describe(RecordField::Value).await?;
    Ok(ok_json_response(&TopicSchemas {
        key,
        value,
        warning: encoder.warning,
    }))
}
