//! Converts keys and values between JSON and bytes.

use crate::UserProxy;
use crate::reply::ProxyError;
use authorizer::Operation;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use schema_formats::avro::JsonForm;
use schema_formats::data::SchemaRecordDecoder;
use schema_formats::registry::{NewSchema, RegistryChange, RegistryState, VersionSelector};
use schema_formats::rest::RequiredPermission;
use schema_formats::{Schema, SchemaType, wire_format};
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::MutexGuard;
use tokio::time::Instant;

/// The error code for a record that cannot be decoded in the format that the consumer instance was created with.
pub(crate) const UNREADABLE_RECORD_CODE: u32 = 50002;

/// Minimum interval between schema reloads caused by an unknown schema ID. The first bytes of schemaless data can
/// resemble a schema ID, so without this limit every such record would cause a reload.
const MIN_SCHEMA_RELOAD_INTERVAL: Duration = Duration::from_secs(1);

/// How record data is embedded in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Binary,
    Text,
    Json,
    Schema(SchemaType),
}

impl Format {
    /// Parses a format name from v3 (uppercase) or v2.
    pub(crate) fn parse(name: &str) -> Option<Format> {
        Some(match name.to_ascii_uppercase().as_str() {
            "BINARY" => Format::Binary,
            "STRING" => Format::Text,
            "JSON" => Format::Json,
            "AVRO" => Format::Schema(SchemaType::Avro),
            "JSONSCHEMA" => Format::Schema(SchemaType::Json),
            "PROTOBUF" => Format::Schema(SchemaType::Protobuf),
            _ => return None,
        })
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Format::Binary => "BINARY",
            Format::Text => "STRING",
            Format::Json => "JSON",
            Format::Schema(SchemaType::Json) => "JSONSCHEMA",
            Format::Schema(kind) => kind.name(),
        }
    }

    /// Encodes JSON `data` as key or value bytes in this format, which must be one that needs no schema. Returns `None`
    /// for JSON `null`.
    pub(crate) fn encode(self, data: &Value) -> Result<Option<Vec<u8>>, ProxyError> {
        let invalid = |description: &str| {
            ProxyError::new(
                400,
                format!("Bad Request: data={data} is not {description}."),
            )
        };
        Ok(match (self, data) {
            (_, Value::Null) => None,
            (Format::Json, data) => Some(data.to_string().into_bytes()),
            (Format::Text, Value::String(text)) => Some(text.clone().into_bytes()),
            (Format::Text, other) => Some(other.to_string().into_bytes()),
            (_, Value::String(text)) => Some(
                BASE64_STANDARD
                    .decode(text)
                    .map_err(|_| invalid("a valid base64 string"))?,
            ),
            _ => return Err(invalid("a base64 string")),
        })
    }
}

/// A resolved schema for encoding data.
#[derive(Clone)]
pub(crate) struct ResolvedSchema {
    pub(crate) subject: String,
    pub(crate) id: i32,
    pub(crate) version: i32,
    pub(crate) kind: SchemaType,
    pub(crate) schema: Arc<Schema>,
}

impl ResolvedSchema {
    /// Encodes data and prefixes it with the schema ID.
    pub(crate) fn encode(&self, data: &Value) -> Result<Option<Vec<u8>>, ProxyError> {
        if data.is_null() {
            return Ok(None);
        }
        let written = self
            .schema
            .encode(data, JsonForm::Avro)
            .map_err(|reason| ProxyError::new(400, format!("Bad Request: {reason}")))?;
        Ok(Some(wire_format::prefix_with_schema_id(self.id, &written)))
    }
}

/// How a request identifies its schema.
#[derive(Default)]
pub(crate) struct SchemaSelector<'a> {
    pub(crate) kind: Option<SchemaType>,
    pub(crate) subject: Option<&'a str>,
    /// The schema text to register.
    pub(crate) text: Option<&'a str>,
    pub(crate) id: Option<i32>,
    pub(crate) version: Option<i32>,
}

fn lookup_schema(
    state: &RegistryState,
    subject: &str,
    which: VersionSelector,
) -> Result<ResolvedSchema, ProxyError> {
    let version = state.find_version(subject, which, false)?;
    let schema = Arc::new(state.parse_version_schema(version)?);
    Ok(ResolvedSchema {
        subject: subject.to_owned(),
        id: version.id,
        version: version.version,
        kind: version.kind,
        schema,
    })
}

impl UserProxy {
    /// Returns the schema that `selector` identifies, registering it if necessary. If the selector does not identify a
    /// schema, returns the subject's latest version.
    pub(crate) async fn resolve_schema(
        &self,
        from: IpAddr,
        subject: &str,
        selector: &SchemaSelector<'_>,
    ) -> Result<ResolvedSchema, ProxyError> {
        let schemas = self.schemas().await;
        let subject = selector.subject.unwrap_or(subject).to_owned();
        let operation = if selector.text.is_some() {
            Operation::Write
        } else {
            Operation::Describe
        };
        let state = schemas.read().await?;
        let mut needed = RequiredPermission::for_subject(&state, operation, &subject);
        if let (None, Some(id)) = (selector.text, selector.id) {
            needed.extend(RequiredPermission::for_any_subject(
                &state.subjects_with_id(id, Some(&subject)),
            ));
        }
        self.user.check_permissions(from, &needed).await?;
        if let Some(text) = selector.text {
            let kind = selector.kind.unwrap_or(SchemaType::Avro);
            let schema = NewSchema {
                text: text.to_owned(),
                kind: Some(kind.name().to_owned()),
                ..NewSchema::default()
            };
            if state.parse_schema(kind, text, &[]).is_err() {
                let description = format!(
                    "Error when parsing raw schema. format = {}, schema = {text}",
                    kind.name()
                );
                return Err(ProxyError::new(
                    42205,
                    format!("Invalid schema: {description}"),
                ));
            }
            // Register the schema only if the lookup fails. It is usually registered already, and a lookup needs no
            // write to the `_schemas` topic.
            if state
                .lookup_schema(&subject, &schema, false, false)
                .is_err()
            {
                let change = RegistryChange::Register {
                    subject: subject.clone(),
                    schema: schema.clone(),
                    normalize: false,
                };
                let to_error = |reason: schema_formats::registry::RegistryError| {
                    ProxyError::new(
                        42207,
                        format!(
                            "Error serializing message. Error when registering schema. {}",
                            reason.message
                        ),
                    )
                };
                schemas.apply_change(change).await.map_err(to_error)?;
            }
            let state = schemas.read().await?;
            let found = state.lookup_schema(&subject, &schema, false, false)?;
            let version = found["version"]
                .as_i64()
                .and_then(|version| i32::try_from(version).ok());
            return lookup_schema(
                &state,
                &subject,
                version.map_or(VersionSelector::Latest, VersionSelector::Number),
            );
        }
        if let Some(id) = selector.id {
            let version = state.schema_by_id(id, Some(&subject))?;
            let schema = Arc::new(state.parse_version_schema(version)?);
            return Ok(ResolvedSchema {
                subject,
                id,
                version: version.version,
                kind: version.kind,
                schema,
            });
        }
        lookup_schema(
            &state,
            &subject,
            selector
                .version
                .map_or(VersionSelector::Latest, VersionSelector::Number),
        )
    }

    /// Decodes a key or value to JSON in a consumer's format.
    pub(crate) async fn decode_in_format(
        &self,
        format: Format,
        bytes: Option<&[u8]>,
        header: Option<&[u8]>,
    ) -> Result<Value, ProxyError> {
        let Some(bytes) = bytes else {
            return Ok(Value::Null);
        };
        let unreadable = |reason: String| {
            ProxyError::new(
                UNREADABLE_RECORD_CODE,
                format!(
                    "Kafka error: failed to decode a record as {}: {reason}",
                    format.name()
                ),
            )
        };
        match format {
            Format::Binary => Ok(json!(BASE64_STANDARD.encode(bytes))),
            Format::Text => Ok(json!(String::from_utf8_lossy(bytes))),
            Format::Json => {
                serde_json::from_slice(bytes).map_err(|error| unreadable(error.to_string()))
            }
            Format::Schema(_) => {
                let mut reader = self.shared.reader.lock().await;
                let found = match reader.split_schema_and_payload(bytes, header) {
                    Ok(Some(found)) => found,
                    // The schema may have been registered after the schemas were cached, so reload them and try again.
                    Ok(None) | Err(_) => {
                        *reader = SchemaRecordDecoder::new(self.schemas().await.read().await?);
                        let found = reader
                            .split_schema_and_payload(bytes, header)
                            .map_err(|reason| unreadable(reason.0))?;
                        found.ok_or_else(|| {
                            unreadable("the record does not reference a schema".to_owned())
                        })?
                    }
                };
                if !self.may_decode(reader, bytes, header).await? {
                    let reason = format!(
                        "{} is not authorized to read the record's schema",
                        self.user
                    );
                    return Err(unreadable(reason));
                }

                let (schema, data) = found;
                schema
                    .decode(&data, JsonForm::Avro)
                    .map_err(|reason| unreadable(reason.0))
            }
        }
    }

    /// Returns whether the user may read the schema that a key or value references. Releases the shared decoder first,
    /// so that other users do not wait for this user's request to the cluster.
    async fn may_decode(
        &self,
        reader: MutexGuard<'_, SchemaRecordDecoder>,
        bytes: &[u8],
        header: Option<&[u8]>,
    ) -> Result<bool, ProxyError> {
        let Some(id) = reader.schema_id(bytes, header) else {
            return Ok(false);
        };
        let state = reader.state().clone();
        drop(reader);

        Ok(self.user.may_read_schema(&state, id).await?)
    }

    /// Detects the format of a key or value and decodes it to the JSON form that the v3 produce API accepts.
    ///
    /// If the bytes reference an unknown schema, the cached schemas are reloaded. `newest` holds the time of the last
    /// reload, which is used to rate-limit reloads.
    pub(crate) async fn detect_format_and_decode(
        &self,
        bytes: Option<&[u8]>,
        header: Option<&[u8]>,
        newest: &mut Option<Instant>,
    ) -> Value {
        let Some(bytes) = bytes else {
            return Value::Null;
        };
        let to_json = |format: Format, data: Value| json!({"type": format.name(), "data": data});
        if header.is_some() || wire_format::split_schema_id(bytes).is_some() {
            let mut reader = self.shared.reader.lock().await;
            let mut found = reader
                .split_schema_and_payload(bytes, header)
                .ok()
                .flatten();
            if found.is_none()
                && newest.is_none_or(|read| read.elapsed() >= MIN_SCHEMA_RELOAD_INTERVAL)
            {
                *newest = Some(Instant::now());
                if let Ok(state) = self.schemas().await.read().await {
                    *reader = SchemaRecordDecoder::new(state);
                    found = reader
                        .split_schema_and_payload(bytes, header)
                        .ok()
                        .flatten();
                }
            }

            // Without a definite permission, the record is returned as bytes.
            if !matches!(self.may_decode(reader, bytes, header).await, Ok(true)) {
                found = None;
            }

            let read = found.and_then(|(schema, data)| {
                Some((schema.kind(), schema.decode(&data, JsonForm::Avro).ok()?))
            });
            if let Some((kind, data)) = read {
                return to_json(Format::Schema(kind), data);
            }
        }
        match (serde_json::from_slice(bytes), std::str::from_utf8(bytes)) {
            (Ok(json), _) => to_json(Format::Json, json),
            (_, Ok(text)) => to_json(Format::Text, json!(text)),
            _ => to_json(Format::Binary, json!(BASE64_STANDARD.encode(bytes))),
        }
    }
}
