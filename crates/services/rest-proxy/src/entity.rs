//! Converts keys and values between JSON and bytes.

use crate::Proxy;
use crate::reply::Failure;
use authorizer::Operation;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use schema_formats::avro::Form;
use schema_formats::data::Reader;
use schema_formats::registry::{Change, NewSchema, State, VersionSelector};
use schema_formats::rest::Needed;
use schema_formats::{Schema, SchemaType, wire};
use serde_json::{Value, json};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The error code for a record that is not in its consumer's format.
pub(crate) const UNREADABLE: u32 = 50002;

/// Minimum interval between schema reloads triggered by bytes that may not be schema-encoded at all.
const SCHEMAS_HOLD: Duration = Duration::from_secs(1);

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

    /// Encodes data in a schemaless format. JSON `null` yields no bytes.
    pub(crate) fn encode(self, data: &Value) -> Result<Option<Vec<u8>>, Failure> {
        let wrong = |what: &str| Failure::new(400, format!("Bad Request: data={data} is not {what}."));
        Ok(match (self, data) {
            (_, Value::Null) => None,
            (Format::Json, data) => Some(data.to_string().into_bytes()),
            (Format::Text, Value::String(text)) => Some(text.clone().into_bytes()),
            (Format::Text, other) => Some(other.to_string().into_bytes()),
            (_, Value::String(text)) => Some(BASE64_STANDARD.decode(text).map_err(|_| wrong("a valid base64 string"))?),
            _ => return Err(wrong("a base64 string")),
        })
    }
}

/// A resolved schema for encoding data.
#[derive(Clone)]
pub(crate) struct Known {
    pub(crate) subject: String,
    pub(crate) id: i32,
    pub(crate) version: i32,
    pub(crate) kind: SchemaType,
    pub(crate) schema: Arc<Schema>,
}

impl Known {
    /// Encodes data and prefixes it with the schema ID.
    pub(crate) fn encode(&self, data: &Value) -> Result<Option<Vec<u8>>, Failure> {
        if data.is_null() {
            return Ok(None);
        }
        let written =
            self.schema.encode(data, Form::Avro).map_err(|why| Failure::new(400, format!("Bad Request: {why}")))?;
        Ok(Some(wire::frame(self.id, &written)))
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

fn known(state: &State, subject: &str, which: VersionSelector) -> Result<Known, Failure> {
    let version = state.version(subject, which, false)?;
    let schema = Arc::new(state.schema(version)?);
    Ok(Known { subject: subject.to_owned(), id: version.id, version: version.version, kind: version.kind, schema })
}

impl Proxy {
    /// Looks up or registers a schema. Defaults to the subject's latest version.
    pub(crate) async fn schema(
        &self,
        from: IpAddr,
        subject: &str,
        wanted: &SchemaSelector<'_>,
    ) -> Result<Known, Failure> {
        let schemas = self.schemas().await;
        let subject = wanted.subject.unwrap_or(subject).to_owned();
        let operation = if wanted.text.is_some() { Operation::Write } else { Operation::Describe };
        let state = schemas.read().await?;
        let mut needed = Needed::on_subject(&state, operation, &subject);
        if let (None, Some(id)) = (wanted.text, wanted.id) {
            needed.extend(Needed::on_any(&state.subjects_with(id, Some(&subject))));
        }
        self.user.check(from, &needed).await?;
        if let Some(text) = wanted.text {
            let kind = wanted.kind.unwrap_or(SchemaType::Avro);
            let schema =
                NewSchema { text: text.to_owned(), kind: Some(kind.name().to_owned()), ..NewSchema::default() };
            if state.parse(kind, text, &[]).is_err() {
                let what = format!("Error when parsing raw schema. format = {}, schema = {text}", kind.name());
                return Err(Failure::new(42205, format!("Invalid schema: {what}")));
            }
            // The schema is usually registered already, so avoid the write.
            if state.look_up(&subject, &schema, false, false).is_err() {
                let change = Change::Register { subject: subject.clone(), schema: schema.clone(), normalize: false };
                let refused = |why: schema_formats::registry::Refusal| {
                    Failure::new(
                        42207,
                        format!("Error serializing message. Error when registering schema. {}", why.message),
                    )
                };
                schemas.change(change).await.map_err(refused)?;
            }
            let state = schemas.read().await?;
            let found = state.look_up(&subject, &schema, false, false)?;
            let version = found["version"].as_i64().and_then(|version| i32::try_from(version).ok());
            return known(&state, &subject, version.map_or(VersionSelector::Latest, VersionSelector::Number));
        }
        if let Some(id) = wanted.id {
            let version = state.by_id(id, Some(&subject))?;
            let schema = Arc::new(state.schema(version)?);
            return Ok(Known { subject, id, version: version.version, kind: version.kind, schema });
        }
        known(&state, &subject, wanted.version.map_or(VersionSelector::Latest, VersionSelector::Number))
    }

    /// Decodes a key or value to JSON in a consumer's format.
    pub(crate) async fn decode(
        &self,
        format: Format,
        bytes: Option<&[u8]>,
        header: Option<&[u8]>,
    ) -> Result<Value, Failure> {
        let Some(bytes) = bytes else { return Ok(Value::Null) };
        let unreadable = |why: String| {
            Failure::new(UNREADABLE, format!("Kafka error: a record cannot be read as {}: {why}", format.name()))
        };
        match format {
            Format::Binary => Ok(json!(BASE64_STANDARD.encode(bytes))),
            Format::Text => Ok(json!(String::from_utf8_lossy(bytes))),
            Format::Json => serde_json::from_slice(bytes).map_err(|error| unreadable(error.to_string())),
            Format::Schema(_) => {
                let mut reader = self.known.reader.lock().await;
                let found = match reader.split(bytes, header) {
                    Ok(Some(found)) => found,
                    // The schema may be newer than the cached state.
                    Ok(None) | Err(_) => {
                        *reader = Reader::new(self.schemas().await.read().await?);
                        let found = reader.split(bytes, header).map_err(|why| unreadable(why.0))?;
                        found.ok_or_else(|| unreadable("it names no schema".to_owned()))?
                    }
                };
                let (schema, data) = found;
                schema.decode(&data, Form::Avro).map_err(|why| unreadable(why.0))
            }
        }
    }

    /// Decodes a key or value in its detected format, in the form that v3 produce accepts. `newest` is the time of the
    /// last schema reload; an unknown schema may be newer than that.
    pub(crate) async fn show(
        &self,
        bytes: Option<&[u8]>,
        header: Option<&[u8]>,
        newest: &mut Option<Instant>,
    ) -> Value {
        let Some(bytes) = bytes else { return Value::Null };
        let shown = |format: Format, data: Value| json!({"type": format.name(), "data": data});
        if header.is_some() || wire::unframe(bytes).is_some() {
            let mut reader = self.known.reader.lock().await;
            let mut found = reader.split(bytes, header).ok().flatten();
            if found.is_none() && newest.is_none_or(|read| read.elapsed() >= SCHEMAS_HOLD) {
                *newest = Some(Instant::now());
                if let Ok(state) = self.schemas().await.read().await {
                    *reader = Reader::new(state);
                    found = reader.split(bytes, header).ok().flatten();
                }
            }
            let read = found.and_then(|(schema, data)| Some((schema.kind(), schema.decode(&data, Form::Avro).ok()?)));
            if let Some((kind, data)) = read {
                return shown(Format::Schema(kind), data);
            }
        }
        match (serde_json::from_slice(bytes), std::str::from_utf8(bytes)) {
            (Ok(json), _) => shown(Format::Json, json),
            (_, Ok(text)) => shown(Format::Text, json!(text)),
            _ => shown(Format::Binary, json!(BASE64_STANDARD.encode(bytes))),
        }
    }
}
