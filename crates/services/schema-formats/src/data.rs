//! Converts between record data and JSON, using the schema that the data references.

use crate::avro::Form;
use crate::parsing::Invalid;
use crate::registry::{Guid, State, Version};
use crate::schema::Schema;
use crate::wire;
use serde_json::Value as Json;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of cached parsed schemas.
const KNOWN_MAX: usize = 1000;

impl Schema {
    /// Decodes data that has no schema ID prefix. Protobuf data starts with its message indexes.
    ///
    /// # Errors
    /// Returns an error if the data was not written with this schema.
    pub fn decode(&self, data: &[u8], form: Form) -> Result<Json, Invalid> {
        match self {
            Schema::Avro(schema) if schema.is_plain_bytes() => {
                Ok(data.iter().copied().map(char::from).collect::<String>().into())
            }
            Schema::Avro(schema) => Ok(schema.to_json(&schema.decode(data)?, form)),
            Schema::Json(_) => {
                serde_json::from_slice(data).map_err(|error| Invalid(format!("the data is not JSON: {error}")))
            }
            Schema::Protobuf(schema) => {
                let place = wire::take_indexes(data)
                    .ok_or_else(|| Invalid("the data has no valid Protobuf message indexes".to_owned()))?;
                schema.decode(&place.0, place.1)
            }
        }
    }

    /// Encodes JSON with this schema. Protobuf uses the first message type.
    ///
    /// # Errors
    /// Returns an error if the JSON does not match the schema.
    pub fn encode(&self, json: &Json, form: Form) -> Result<Vec<u8>, Invalid> {
        match self {
            Schema::Avro(schema) if schema.is_plain_bytes() => {
                let text = json.as_str().ok_or_else(|| Invalid("expected bytes as a text string".to_owned()))?;
                text.chars()
                    .map(|c| {
                        u8::try_from(u32::from(c))
                            .map_err(|_| Invalid(format!("character {c} is out of range for a byte")))
                    })
                    .collect()
            }
            Schema::Avro(schema) => schema.encode(json, form),
            Schema::Json(schema) => {
                schema.validate(json)?;
                Ok(json.to_string().into_bytes())
            }
            Schema::Protobuf(schema) => {
                let mut data = wire::indexes(&[0]);
                data.extend(schema.encode(&[0], json)?);
                Ok(data)
            }
        }
    }
}

/// A schema, and data that was written with it.
pub type Named = (Arc<Schema>, Vec<u8>);

/// Decodes records using a registry's schemas. Parsed schemas are cached.
#[derive(Default)]
pub struct Reader {
    state: State,
    known: BTreeMap<i32, Arc<Schema>>,
}

impl Reader {
    /// Creates a reader over a registry's state.
    #[must_use]
    pub fn new(state: State) -> Reader {
        Reader { state, known: BTreeMap::new() }
    }

    /// Splits a key or value into its schema and payload. The schema is identified by an ID prefix or by a header.
    /// Returns `None` if the bytes reference no schema.
    ///
    /// # Errors
    /// Returns an error if the referenced schema is unavailable.
    pub fn split(&mut self, bytes: &[u8], header: Option<&[u8]>) -> Result<Option<Named>, Invalid> {
        if let Some((guid, place)) = header.and_then(wire::unframe_header) {
            let id = self.id_of(guid).ok_or_else(|| Invalid(format!("no schema {guid} is registered")))?;
            return Ok(Some((self.schema(id)?, [place, bytes].concat())));
        }
        match wire::unframe(bytes) {
            // Plain data can also start with a zero byte, so require a known ID.
            Some((id, data)) if self.state.by_id(id, None).is_ok() => Ok(Some((self.schema(id)?, data.to_vec()))),
            _ => Ok(None),
        }
    }

    fn id_of(&self, guid: Guid) -> Option<i32> {
        self.state.by_guid(&guid.to_string()).ok().map(|(version, _)| version.id)
    }

    fn schema(&mut self, id: i32) -> Result<Arc<Schema>, Invalid> {
        if let Some(known) = self.known.get(&id) {
            return Ok(Arc::clone(known));
        }
        let found = self.state.by_id(id, None).and_then(|version: &Arc<Version>| self.state.schema(version));
        let schema = Arc::new(found.map_err(|refusal| Invalid(refusal.message))?);
        if self.known.len() >= KNOWN_MAX {
            self.known.clear();
        }
        self.known.insert(id, Arc::clone(&schema));
        Ok(schema)
    }
}

#[cfg(test)]
mod tests {
    use crate::avro::Form;
    use crate::{Schema, SchemaType};

    /// Regression test: the last digit of such a number used to change on each round trip.
    #[test]
    fn long_numbers_are_stable_across_round_trips() {
        let schema = Schema::parse(SchemaType::Json, "{}", &[]).expect("a schema");
        let text = format!("[1{}.5]", "6".repeat(128));
        let read = schema.decode(text.as_bytes(), Form::People).expect("JSON");
        let again = schema.decode(&schema.encode(&read, Form::People).expect("JSON"), Form::People).expect("JSON");
        assert_eq!(read.to_string(), again.to_string());
    }
}
