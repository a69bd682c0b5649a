//! Converts between record data and JSON, using the schema that the data references.

use crate::avro::{JsonForm, Value};
use crate::memory_budget::MemoryBudget;
use crate::parsing::ValidationError;
use crate::registry::{Guid, RegistryState, SchemaVersion};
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
                let indexes = wire_format::read_message_indexes(data)
                    .ok_or_else(|| ValidationError("the data has no valid Protobuf message indexes".to_owned()))?;
                schema.decode(&indexes.0, indexes.1)
            }
        }
    }

    /// Encodes JSON with this schema. For Protobuf, the data is encoded as the schema's first message type.
    ///
    /// # Errors
    /// Returns an error if the JSON does not match the schema.
    pub fn encode(&self, json: &Json, form: JsonForm) -> Result<Vec<u8>, ValidationError> {
        match self {
            // Encode with the schema, which applies a logical type such as `decimal`, and remove the length prefix.
            Schema::Avro(schema) if schema.is_plain_bytes() => match schema.decode(&schema.encode(json, form)?)? {
                Value::Bytes(bytes) => Ok(bytes),
                _ => unreachable!("the type bytes should decode to bytes"),
            },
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
        SchemaRecordDecoder { state, cache: BTreeMap::new() }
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
            let id =
                self.id_for_guid(guid).ok_or_else(|| ValidationError(format!("schema {guid} is not registered")))?;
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
        self.state.schema_by_guid(&guid.to_string()).ok().map(|(version, _)| version.id)
    }

    fn schema(&mut self, id: i32) -> Result<Arc<Schema>, ValidationError> {
        if let Some(known) = self.cache.get(&id) {
            return Ok(Arc::clone(known));
        }
        let found = self
            .state
            .schema_by_id(id, None)
            .and_then(|version: &Arc<SchemaVersion>| self.state.parse_version_schema(version));
        let schema = Arc::new(found.map_err(|error| ValidationError(error.message))?);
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

    /// Regression test: a decimal that is a whole key or value was written as its text.
    #[test]
    fn top_level_avro_decimal_is_written_as_its_unscaled_bytes() {
        let text = r#"{"type": "bytes", "logicalType": "decimal", "precision": 8, "scale": 2}"#;
        let schema = Schema::parse(SchemaType::Avro, text, &[]).expect("the schema should parse");
        assert_eq!(schema.encode(&"12.50".into(), JsonForm::HumanReadable).expect("a decimal"), [0x04, 0xe2]);
        assert_eq!(schema.decode(&[0x04, 0xe2], JsonForm::HumanReadable).expect("a decimal"), "12.50");
    }

    /// Regression test: the last digit of a very long JSON number used to change each time it was decoded and encoded.
    #[test]
    fn large_numbers_are_stable_across_round_trips() {
        let schema = Schema::parse(SchemaType::Json, "{}", &[]).expect("the schema should parse");
        let text = format!("[1{}.5]", "6".repeat(128));
        let read = schema.decode(text.as_bytes(), JsonForm::HumanReadable).expect("JSON");
        let again = schema
            .decode(&schema.encode(&read, JsonForm::HumanReadable).expect("JSON"), JsonForm::HumanReadable)
            .expect("JSON");
        assert_eq!(read.to_string(), again.to_string());
    }
}
