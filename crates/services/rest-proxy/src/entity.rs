//! Converts keys and values between JSON and bytes.

use crate::format::{Format, KeyOrValue};
use crate::reply::{ProxyError, as_i32};
use crate::user_proxy::UserProxy;
use authorizer::Operation;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use schema_formats::avro::JsonForm;
use schema_formats::data::{SchemaAndPayload, SchemaRecordDecoder};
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

/// Returns a version of a subject, or its latest version if `number` is `None`.
fn lookup_schema(
    state: &RegistryState,
    subject: &str,
    number: Option<i32>,
) -> Result<ResolvedSchema, ProxyError> {
    let selector = number.map_or(VersionSelector::Latest, VersionSelector::Number);
    let version = state.find_version(subject, selector, false)?;
    let schema = Arc::new(state.parse_version_schema(version)?);

    Ok(ResolvedSchema {
        subject: subject.to_owned(),
        id: version.id,
        version: version.version,
        kind: version.kind,
        schema,
    })
}

fn unreadable_error(format: Format, reason: &str) -> ProxyError {
    ProxyError::new(
        UNREADABLE_RECORD_CODE,
        format!(
            "Kafka error: failed to decode a record as {}: {reason}",
            format.name()
        ),
    )
}

/// Returns the permissions that a user needs to produce with the schema that `selector` identifies.
fn required_permissions(
    state: &RegistryState,
    subject: &str,
    selector: &SchemaSelector<'_>,
) -> Vec<RequiredPermission> {
    if selector.text.is_some() {
        return RequiredPermission::for_subject(state, Operation::Write, subject);
    }

    let mut needed = RequiredPermission::for_subject(state, Operation::Describe, subject);
    if let Some(id) = selector.id {
        let subjects = state.subjects_with_id(id, Some(subject));
        needed.extend(RequiredPermission::for_any_subject(&subjects));
    }
    needed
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
        let subject = selector.subject.unwrap_or(subject);
        let state = self.schemas().await.read().await?;

        let needed = required_permissions(&state, subject, selector);
        self.user.check_permissions(from, &needed).await?;

        if let Some(text) = selector.text {
            let kind = selector.kind.unwrap_or(SchemaType::Avro);
            return self.register_schema(&state, subject, kind, text).await;
        }
        let Some(id) = selector.id else {
            return lookup_schema(&state, subject, selector.version);
        };

        let version = state.schema_by_id(id, Some(subject))?;
        Ok(ResolvedSchema {
            subject: subject.to_owned(),
            id,
            version: version.version,
            kind: version.kind,
            schema: Arc::new(state.parse_version_schema(version)?),
        })
    }

    /// Registers the schema `text` under `subject`, unless `state` already has it, and returns it.
    async fn register_schema(
        &self,
        state: &RegistryState,
        subject: &str,
        kind: SchemaType,
        text: &str,
    ) -> Result<ResolvedSchema, ProxyError> {
        if state.parse_schema(kind, text, &[]).is_err() {
            let format = kind.name();
            let reason =
                format!("Error when parsing raw schema. format = {format}, schema = {text}");
            return Err(ProxyError::new(42205, format!("Invalid schema: {reason}")));
        }

        let schemas = self.schemas().await;
        let schema = NewSchema {
            text: text.to_owned(),
            kind: Some(kind.name().to_owned()),
            ..NewSchema::default()
        };

        // Register the schema only if the lookup fails. It is usually registered already, and a lookup needs no
        // write to the `_schemas` topic.
        let normalize = false;
        let deleted_too = false;
        if state
            .lookup_schema(subject, &schema, normalize, deleted_too)
            .is_err()
        {
            let change = RegistryChange::Register {
                subject: subject.to_owned(),
                schema: schema.clone(),
                normalize,
            };
            if let Err(error) = schemas.apply_change(change).await {
                let context = "Error serializing message. Error when registering schema.";
                return Err(ProxyError::new(
                    42207,
                    format!("{context} {}", error.message),
                ));
            }
        }

        let state = schemas.read().await?;
        let registered = state.lookup_schema(subject, &schema, normalize, deleted_too)?;
        lookup_schema(&state, subject, as_i32(&registered["version"]))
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

        match format {
            Format::Binary => Ok(json!(BASE64_STANDARD.encode(bytes))),
            Format::Text => Ok(json!(String::from_utf8_lossy(bytes))),
            Format::Json => serde_json::from_slice(bytes)
                .map_err(|error| unreadable_error(format, &error.to_string())),
            Format::Schema(_) => self.decode_with_schema(format, bytes, header).await,
        }
    }

    /// Decodes a key or value with the schema that it references, if the user may read that schema.
    async fn decode_with_schema(
        &self,
        format: Format,
        bytes: &[u8],
        header: Option<&[u8]>,
    ) -> Result<Value, ProxyError> {
        let unreadable = |reason: &str| unreadable_error(format, reason);

        let mut reader = self.shared.reader.lock().await;
        let mut split = reader.split_schema_and_payload(bytes, header);
        if !matches!(split, Ok(Some(_))) {
            // The schema may have been registered after the schemas were cached, so reload them and try again.
            *reader = SchemaRecordDecoder::new(self.schemas().await.read().await?);
            split = reader.split_schema_and_payload(bytes, header);
        }

        let (schema, data) = match split {
            Ok(Some(split)) => split,
            Ok(None) => return Err(unreadable("the record does not reference a schema")),
            Err(error) => return Err(unreadable(&error.0)),
        };

        if !self.may_decode(reader, bytes, header).await? {
            let reason = format!(
                "{} is not authorized to read the record's schema",
                self.user
            );
            return Err(unreadable(&reason));
        }

        schema
            .decode(&data, JsonForm::Avro)
            .map_err(|error| unreadable(&error.0))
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
    /// If the bytes reference an unknown schema, the cached schemas are reloaded. `reloaded_at` holds the time of the
    /// last reload, which is used to rate-limit reloads.
    pub(crate) async fn detect_format_and_decode(
        &self,
        entity: &KeyOrValue,
        reloaded_at: &mut Option<Instant>,
    ) -> Value {
        let Some(bytes) = entity.data.as_deref() else {
            return Value::Null;
        };
        let header = entity.schema_header.as_deref();
        let to_json = |format: Format, data: Value| json!({"type": format.name(), "data": data});

        let may_reference_schema =
            header.is_some() || wire_format::split_schema_id(bytes).is_some();
        if may_reference_schema
            && let Some((schema, payload)) =
                self.find_readable_schema(bytes, header, reloaded_at).await
            && let Ok(data) = schema.decode(&payload, JsonForm::Avro)
        {
            return to_json(Format::Schema(schema.kind()), data);
        }

        if let Ok(json) = serde_json::from_slice(bytes) {
            to_json(Format::Json, json)
        } else if let Ok(text) = std::str::from_utf8(bytes) {
            to_json(Format::Text, json!(text))
        } else {
            to_json(Format::Binary, json!(BASE64_STANDARD.encode(bytes)))
        }
    }

    /// Returns the schema that a key or value references and its payload, if the user may read that schema.
    async fn find_readable_schema(
        &self,
        bytes: &[u8],
        header: Option<&[u8]>,
        reloaded_at: &mut Option<Instant>,
    ) -> Option<SchemaAndPayload> {
        let mut reader = self.shared.reader.lock().await;
        let mut split = reader
            .split_schema_and_payload(bytes, header)
            .unwrap_or(None);

        let may_reload =
            reloaded_at.is_none_or(|time| time.elapsed() >= MIN_SCHEMA_RELOAD_INTERVAL);
        if split.is_none() && may_reload {
            *reloaded_at = Some(Instant::now());
            if let Ok(state) = self.schemas().await.read().await {
                *reader = SchemaRecordDecoder::new(state);
                split = reader
                    .split_schema_and_payload(bytes, header)
                    .unwrap_or(None);
            }
        }

        // Without a definite permission, the record is returned as bytes.
        match self.may_decode(reader, bytes, header).await {
            Ok(true) => split,
            Ok(false) | Err(_) => None,
        }
    }
}
