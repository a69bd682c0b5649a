//! The JSON Schema serde.

use crate::framing::{Framing, schema_mismatch, type_mismatch};
use crate::registry::SchemaRegistry;
use schema_formats::SchemaType;
use serde::Serialize;
use serde::de::DeserializeOwned;
use streams_dsl::{Serde, SerdeContext, SerdeError};
use types::ConfigError;

/// Reads and writes JSON with a JSON Schema, for any type that implements serde's traits.
///
/// It validates the data that it writes. The data that it reads only has to fit the Rust type.
#[derive(Clone)]
pub struct JsonSchemaSerde {
    framing: Framing,
}

impl JsonSchemaSerde {
    /// Creates a serde for `schema`, which must not refer to other documents.
    ///
    /// # Errors
    ///
    /// Fails if the schema is invalid.
    pub fn new(registry: &SchemaRegistry, schema: &str) -> Result<JsonSchemaSerde, ConfigError> {
        let framing = Framing::new(registry, SchemaType::Json, schema)?;

        Ok(JsonSchemaSerde { framing })
    }

    /// Registers the schema under `subject`, instead of `<topic>-key` or `<topic>-value`.
    #[must_use]
    pub fn with_subject(mut self, subject: &str) -> Self {
        self.framing.subject = Some(subject.to_owned());
        self
    }
}

impl<T: Serialize + DeserializeOwned> Serde<T> for JsonSchemaSerde {
    fn serialize(&self, context: SerdeContext<'_>, data: &T) -> Result<Vec<u8>, SerdeError> {
        let text = serde_json::to_vec(data).map_err(type_mismatch)?;
        let validated = self
            .framing
            .schema
            .encode_json_text(&text, &[])
            .map_err(schema_mismatch)?;

        self.framing.frame(context, &validated)
    }

    fn deserialize(&self, context: SerdeContext<'_>, bytes: &[u8]) -> Result<T, SerdeError> {
        let (writer, data) = self.framing.unframe(context, bytes)?;
        if writer.kind() != SchemaType::Json {
            return Err(self.framing.wrong_format(&writer));
        }

        serde_json::from_slice(&data).map_err(type_mismatch)
    }
}
