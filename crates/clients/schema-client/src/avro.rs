//! The Avro serde.

use crate::framing::{Framing, schema_mismatch, type_mismatch};
use crate::registry::SchemaRegistry;
use schema_formats::avro::{JsonForm, Value};
use schema_formats::{Schema, SchemaType};
use serde::Serialize;
use serde::de::DeserializeOwned;
use streams_dsl::{Serde, SerdeContext, SerdeError};
use types::ConfigError;

/// Reads and writes Avro, for any type that implements serde's traits.
///
/// It writes with its own schema, and resolves the records of other schemas to it. Data passes through JSON, so `bytes`
/// and `fixed` are strings with one character for each byte, and a Rust float must be finite.
#[derive(Clone)]
pub struct AvroSerde {
    framing: Framing,
    form: JsonForm,
}

impl AvroSerde {
    /// Creates a serde for `schema`, which must define all of its types.
    ///
    /// # Errors
    ///
    /// Fails if the schema is invalid.
    pub fn new(registry: &SchemaRegistry, schema: &str) -> Result<AvroSerde, ConfigError> {
        Ok(AvroSerde {
            framing: Framing::new(registry, SchemaType::Avro, schema)?,
            form: JsonForm::Plain,
        })
    }

    /// Registers the schema under `subject`, instead of `<topic>-key` or `<topic>-value`.
    #[must_use]
    pub fn with_subject(mut self, subject: &str) -> Self {
        self.framing.subject = Some(subject.to_owned());
        self
    }

    /// Sets how the Rust type represents unions and logical types. With the default, [`JsonForm::Plain`], a timestamp
    /// is a number. With [`JsonForm::HumanReadable`], timestamps and decimals are strings.
    #[must_use]
    pub fn with_json_form(self, form: JsonForm) -> Self {
        AvroSerde { form, ..self }
    }
}

impl<T: Serialize + DeserializeOwned> Serde<T> for AvroSerde {
    fn serialize(&self, context: SerdeContext<'_>, data: &T) -> Result<Vec<u8>, SerdeError> {
        let json = serde_json::to_value(data).map_err(type_mismatch)?;
        let encoded = self
            .framing
            .schema
            .encode(&json, self.form)
            .map_err(schema_mismatch)?;

        self.framing.frame(context, &encoded)
    }

    fn deserialize(&self, context: SerdeContext<'_>, bytes: &[u8]) -> Result<T, SerdeError> {
        let (writer, data) = self.framing.unframe(context, bytes)?;
        let (Schema::Avro(reader), Schema::Avro(writer)) = (&*self.framing.schema, &*writer) else {
            return Err(self.framing.wrong_format(&writer));
        };

        let written = if writer.is_plain_bytes() {
            Value::Bytes(data.into_owned())
        } else {
            writer.decode(&data).map_err(schema_mismatch)?
        };
        let resolved = reader.resolve(writer, written).map_err(schema_mismatch)?;

        serde_json::from_value(reader.to_json(&resolved, self.form)).map_err(type_mismatch)
    }
}
