//! Converts between record data and JSON, using the schema that the data references.

use crate::avro::{JsonForm, Value};
use crate::memory_budget::MemoryBudget;
use crate::parsing::ValidationError;
use crate::registry::{DEFAULT_CONTEXT, Guid, RegistryState, SchemaVersion, context_of};
use crate::sample_budget::SampleBudget;
use crate::schema::Schema;
use crate::wire_format;
use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of cached parsed schemas.
const MAX_CACHED_SCHEMAS: usize = 1000;

impl Schema {
    /// Decodes a key or value whose schema ID prefix has been removed. For Protobuf, `data` must start with the indexes
    /// that identify its message type.
    ///
    /// # Errors
    /// Returns an error if the data was not written with this schema.
    pub fn decode(&self, data: &[u8], form: JsonForm) -> Result<Json, ValidationError> {
        match self {
            Schema::Avro(schema) if schema.is_plain_bytes() => {
                MemoryBudget::default().reserve(2 * data.len())?;
                Ok(schema.to_json(&Value::Bytes(data.to_vec()), form))
            }
            Schema::Avro(schema) => Ok(schema.to_json(&schema.decode(data)?, form)),
            Schema::Json(_) => serde_json::from_slice(data)
                .map_err(|error| ValidationError(format!("the data is not valid JSON: {error}"))),
            Schema::Protobuf(schema) => {
                let (indexes, payload) =
                    wire_format::read_message_indexes(data).ok_or_else(|| {
                        ValidationError("the data has no valid Protobuf message indexes".to_owned())
                    })?;
                schema.decode(&indexes, payload)
            }
        }
    }

    /// Encodes JSON with this schema. For Protobuf, the data is encoded as the schema's first message type.
    ///
    /// # Errors
    /// Returns an error if the JSON does not match the schema, or the schema has a write rule.
    pub fn encode(&self, json: &Json, form: JsonForm) -> Result<Vec<u8>, ValidationError> {
        self.check_writable()?;

        match self {
            // Encode with the schema, which applies a logical type such as `decimal`, and remove the length prefix.
            Schema::Avro(schema) if schema.is_plain_bytes() => {
                let with_length = schema.encode(json, form)?;
                match schema.decode(&with_length)? {
                    Value::Bytes(bytes) => Ok(bytes),
                    _ => unreachable!("the type bytes should decode to bytes"),
                }
            }
            Schema::Avro(schema) => schema.encode(json, form),
            Schema::Json(schema) => {
                schema.validate(json)?;
                Ok(json.to_string().into_bytes())
            }
            Schema::Protobuf(schema) => {
                let mut data = wire_format::encode_message_indexes(&[0]);
                data.extend(schema.encode(&[0], json)?);
                Ok(data)
            }
        }
    }

    /// Encodes JSON text as a key or value without its schema ID prefix. For Protobuf, `message` holds the indexes of
    /// the message type, and the result starts with them. JSON Schema data keeps its text, and so every digit.
    ///
    /// # Errors
    /// Returns an error if the text is not JSON or does not match the schema, or the schema has a write rule.
    pub fn encode_json_text(
        &self,
        text: &[u8],
        message: &[usize],
    ) -> Result<Vec<u8>, ValidationError> {
        self.check_writable()?;

        let json = serde_json::from_slice(text)
            .map_err(|error| ValidationError(format!("invalid JSON: {error}")))?;

        match self {
            Schema::Avro(_) => self.encode(&json, JsonForm::HumanReadable),
            Schema::Json(schema) => schema.validate(&json).map(|()| text.to_vec()),
            Schema::Protobuf(schema) => Ok([
                wire_format::encode_message_indexes(message),
                schema.encode(message, &json)?,
            ]
            .concat()),
        }
    }

    /// Encodes text that a user typed, like [`Schema::encode_json_text`]. Text that does not match as JSON is tried as
    /// a string, so that users can omit the quotes.
    ///
    /// # Errors
    /// Returns an error if the text matches the schema in neither way.
    pub fn encode_user_text(
        &self,
        text: &str,
        message: &[usize],
    ) -> Result<Vec<u8>, ValidationError> {
        let as_string = || self.encode_json_text(Json::from(text).to_string().as_bytes(), message);
        // A JSON Schema that only constrains objects accepts any string, so a malformed object must not become one.
        let must_be_json =
            text.trim_start().starts_with(['{', '[']) && !matches!(self, Schema::Avro(_));

        match self.encode_json_text(text.as_bytes(), message) {
            Err(reason) if !must_be_json => as_string().map_err(|_| reason),
            encoded => encoded,
        }
    }

    /// Returns a value with the schema's fields and placeholder contents, for a user to edit. For Protobuf, `message`
    /// holds the indexes of the message type. The value may violate constraints such as a JSON Schema's `pattern`.
    #[must_use]
    pub fn sample(&self, message: &[usize]) -> Json {
        let budget = &mut SampleBudget::default();
        let sample = match self {
            Schema::Avro(schema) => crate::avro::sample(schema, budget),
            Schema::Json(schema) => crate::json::sample(schema, budget),
            Schema::Protobuf(schema) => crate::protobuf::sample(schema, message, budget),
        };
        sample.unwrap_or_default()
    }
}

/// A schema, and data that was written with it.
pub type SchemaAndPayload = (Arc<Schema>, Vec<u8>);

/// Decodes records using a registry's schemas. Parsed schemas are cached.
#[derive(Default)]
pub struct SchemaRecordDecoder {
    state: RegistryState,
    cache: BTreeMap<i32, Arc<Schema>>,
}

impl SchemaRecordDecoder {
    /// Creates a decoder that looks up schemas in the given registry state.
    #[must_use]
    pub fn new(state: RegistryState) -> SchemaRecordDecoder {
        SchemaRecordDecoder {
            state,
            cache: BTreeMap::new(),
        }
    }

    /// Returns the registry state in which schemas are looked up.
    #[must_use]
    pub fn state(&self) -> &RegistryState {
        &self.state
    }

    /// Returns the ID of the registered schema that a key or value references, by its prefix or by `header`.
    #[must_use]
    pub fn schema_id(&self, bytes: &[u8], header: Option<&[u8]>) -> Option<i32> {
        if let Some((guid, _)) = header.and_then(wire_format::split_header_guid) {
            return self.id_for_guid(guid);
        }

        let (id, _) = wire_format::split_schema_id(bytes)?;
        let version = self.state.schema_by_id(id, None).ok()?;
        Some(version.id)
    }

    /// Splits a key or value into its schema and payload. The schema is identified by an ID prefix or by a header.
    /// Returns `None` if the bytes reference no schema.
    ///
    /// # Errors
    /// Returns an error if the referenced schema is unavailable.
    pub fn split_schema_and_payload(
        &mut self,
        bytes: &[u8],
        header: Option<&[u8]>,
    ) -> Result<Option<SchemaAndPayload>, ValidationError> {
        if let Some((guid, indexes)) = header.and_then(wire_format::split_header_guid) {
            let id = self
                .id_for_guid(guid)
                .ok_or_else(|| self.unknown_guid_error(guid))?;
            return Ok(Some((self.schema(id)?, [indexes, bytes].concat())));
        }

        match wire_format::split_schema_id(bytes) {
            // Data without a schema can also start with a zero byte, so treat the prefix as a schema ID only if that ID
            // is registered.
            Some((id, data)) if self.state.schema_by_id(id, None).is_ok() => {
                Ok(Some((self.schema(id)?, data.to_vec())))
            }
            _ => Ok(None),
        }
    }

    fn id_for_guid(&self, guid: Guid) -> Option<i32> {
        let (version, _) = self.state.schema_by_guid(&guid.to_string()).ok()?;

        // Each context counts its own IDs, so the ID of another context would select an unrelated schema.
        (context_of(&version.subject) == DEFAULT_CONTEXT).then_some(version.id)
    }

    fn unknown_guid_error(&self, guid: Guid) -> ValidationError {
        match self.state.schema_by_guid(&guid.to_string()) {
            Ok(_) => ValidationError(format!("schema {guid} is not in the default context")),
            Err(_) => ValidationError(format!("schema {guid} is not registered")),
        }
    }

    fn schema(&mut self, id: i32) -> Result<Arc<Schema>, ValidationError> {
        if let Some(cached) = self.cache.get(&id) {
            return Ok(Arc::clone(cached));
        }

        let parsed = self
            .state
            .schema_by_id(id, None)
            .and_then(|version: &Arc<SchemaVersion>| self.state.parse_version_schema(version));
        let schema = Arc::new(parsed.map_err(|error| ValidationError(error.message))?);

        if self.cache.len() >= MAX_CACHED_SCHEMAS {
            self.cache.clear();
        }
        self.cache.insert(id, Arc::clone(&schema));
        Ok(schema)
    }
}

#[cfg(test)]
mod tests {
    use crate::avro::JsonForm;
    use crate::{Schema, SchemaType};

    #[test]
    fn samples_match_their_schemas() {
        let avro = r#"{"type":"record","name":"R","fields":[{"name":"next","type":["null","R"]},
            {"name":"all","type":{"type":"array","items":"R"}},{"name":"m","type":{"type":"map","values":"double"}},
            {"name":"at","type":{"type":"long","logicalType":"timestamp-millis"}},
            {"name":"local","type":{"type":"long","logicalType":"local-timestamp-micros"}},
            {"name":"time","type":{"type":"int","logicalType":"time-millis"}},
            {"name":"day","type":{"type":"int","logicalType":"date"}},
            {"name":"sum","type":{"type":"bytes","logicalType":"decimal","precision":2,"scale":2}},
            {"name":"e","type":{"type":"enum","name":"E","symbols":["A"]}},
            {"name":"f","type":{"type":"fixed","name":"F","size":2}},{"name":"name","type":["null","string"]}]}"#;
        let json = r##"{"type":"object","required":["name","n"],"properties":{"name":{"type":["null","string"]},
            "n":{"$ref":"#/$defs/n"},"next":{"$ref":"#"},"e":{"enum":["a"]},"l":{"type":"array","items":{"const":1}}},
            "$defs":{"n":{"type":"integer","minimum":3}}}"##;
        let protobuf = r#"syntax = "proto3"; import "google/protobuf/timestamp.proto"; enum E { A = 0; }
            message R { string name = 1; R next = 2; map<int32, E> m = 3; repeated bytes b = 4;
            oneof o { int64 x = 5; bool y = 6; } google.protobuf.Timestamp at = 7; }"#;
        for (kind, text) in [
            (SchemaType::Avro, avro),
            (SchemaType::Json, json),
            (SchemaType::Protobuf, protobuf),
        ] {
            let schema = Schema::parse(kind, text, &[]).expect("the schema should parse");
            let sample = schema.sample(&[0]);
            assert_eq!(sample["name"], "", "{sample}");
            assert_eq!(
                schema.encode_user_text(&sample.to_string(), &[0]).err(),
                None,
                "{sample}"
            );
        }
    }

    #[test]
    fn protobuf_mismatch_names_the_field() {
        let text = r#"syntax = "proto3"; message R { string a = 1; repeated L lines = 2; } message L { int32 n = 1; }"#;
        let schema =
            Schema::parse(SchemaType::Protobuf, text, &[]).expect("the schema should parse");
        let error = schema
            .encode_user_text(r#"{"a":"x","lines":[{"n":1},{"n":true}]}"#, &[0])
            .expect_err("not an int");
        assert!(
            error.0.starts_with(r#"field "lines": field "n": "#),
            "{error}"
        );
    }

    /// Regression test: a decimal that is a whole key or value was written as its text.
    #[test]
    fn top_level_avro_decimal_is_written_as_its_unscaled_bytes() {
        let text = r#"{"type": "bytes", "logicalType": "decimal", "precision": 8, "scale": 2}"#;
        let schema = Schema::parse(SchemaType::Avro, text, &[]).expect("the schema should parse");
        assert_eq!(
            schema
                .encode(&"12.50".into(), JsonForm::HumanReadable)
                .expect("a decimal"),
            [0x04, 0xe2]
        );
        assert_eq!(
            schema
                .decode(&[0x04, 0xe2], JsonForm::HumanReadable)
                .expect("a decimal"),
            "12.50"
        );
    }

    /// Regression test: the last digit of a very long JSON number used to change each time it was decoded and encoded.
    #[test]
    fn large_numbers_are_stable_across_round_trips() {
        let schema = Schema::parse(SchemaType::Json, "{}", &[]).expect("the schema should parse");
        let text = format!("[1{}.5]", "6".repeat(128));
        let read = schema
            .decode(text.as_bytes(), JsonForm::HumanReadable)
            .expect("JSON");
        let again = schema
            .decode(
                &schema.encode(&read, JsonForm::HumanReadable).expect("JSON"),
                JsonForm::HumanReadable,
            )
            .expect("JSON");
        assert_eq!(read.to_string(), again.to_string());
    }
}
