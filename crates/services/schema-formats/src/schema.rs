//! A schema of any of the three formats.

use crate::incompatibility::{Incompatibility, ReaderWriterLabels};
use crate::parsing::{ReferencedSchema, ValidationError};
use crate::write_rule::WriteRule;
use crate::{avro, json, protobuf};

/// The format of a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SchemaType {
    /// Apache Avro.
    Avro,
    /// JSON Schema.
    Json,
    /// Protocol Buffers.
    Protobuf,
}

impl SchemaType {
    /// Returns the name that the registry uses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            SchemaType::Avro => "AVRO",
            SchemaType::Json => "JSON",
            SchemaType::Protobuf => "PROTOBUF",
        }
    }

    /// Parses an uppercase schema type name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<SchemaType> {
        [SchemaType::Avro, SchemaType::Json, SchemaType::Protobuf]
            .into_iter()
            .find(|kind| kind.name() == name)
    }
}

/// A parsed schema, including its references.
#[derive(Clone, Debug)]
pub enum Schema {
    /// An Avro schema.
    Avro(avro::Schema),
    /// A JSON Schema.
    Json(json::Schema),
    /// A Protobuf schema.
    Protobuf(Box<protobuf::Schema>),
}

impl Schema {
    /// Parses a schema. `imports` holds its direct and transitive references, in dependency order.
    ///
    /// # Errors
    /// Returns an error if the text is not a valid schema of this type, or a reference is missing.
    pub fn parse(
        kind: SchemaType,
        text: &str,
        imports: &[ReferencedSchema],
    ) -> Result<Schema, ValidationError> {
        Ok(match kind {
            SchemaType::Avro => Schema::Avro(avro::Schema::parse(text, imports)?),
            SchemaType::Json => Schema::Json(json::Schema::parse(text, imports)?),
            SchemaType::Protobuf => {
                Schema::Protobuf(Box::new(protobuf::Schema::parse(text, imports)?))
            }
        })
    }

    pub(crate) fn with_write_rule(mut self, write_rule: Option<WriteRule>) -> Schema {
        match &mut self {
            Schema::Avro(schema) => schema.write_rule = write_rule,
            Schema::Json(schema) => schema.write_rule = write_rule,
            Schema::Protobuf(schema) => schema.write_rule = write_rule,
        }
        self
    }

    /// Checks that data can be written with this schema without running a rule, such as one that encrypts a field.
    /// [`Schema::encode`] and the other methods that encode data call this.
    ///
    /// # Errors
    /// Returns the first rule that a writer would have to run.
    pub fn check_writable(&self) -> Result<(), WriteRule> {
        let write_rule = match self {
            Schema::Avro(schema) => &schema.write_rule,
            Schema::Json(schema) => &schema.write_rule,
            Schema::Protobuf(schema) => &schema.write_rule,
        };

        write_rule.clone().map_or(Ok(()), Err)
    }

    /// Returns the schema type.
    #[must_use]
    pub fn kind(&self) -> SchemaType {
        match self {
            Schema::Avro(_) => SchemaType::Avro,
            Schema::Json(_) => SchemaType::Json,
            Schema::Protobuf(_) => SchemaType::Protobuf,
        }
    }

    /// Returns the schema text that the registry stores. Whitespace in the original text does not affect the result.
    /// For Avro and Protobuf, neither does the order of attributes.
    #[must_use]
    pub fn text(&self) -> String {
        match self {
            Schema::Avro(schema) => schema.to_text(),
            Schema::Json(schema) => schema.to_json_text(),
            Schema::Protobuf(schema) => schema.to_proto_text(),
        }
    }

    /// Returns the schema text used for requests with `normalize=true`, in which all elements whose order does not
    /// matter are sorted.
    #[must_use]
    pub fn normalized_text(&self) -> String {
        match self {
            Schema::Avro(schema) => schema.to_normalized_text(),
            Schema::Json(schema) => schema.to_normalized_json(),
            Schema::Protobuf(schema) => schema.to_normalized_proto(),
        }
    }

    /// Returns the reasons why this schema cannot read all data that is valid under `writer`. The list is empty if the
    /// schemas are compatible. Returns `None` if they have different schema types.
    #[must_use]
    pub fn find_incompatibilities(
        &self,
        writer: &Schema,
        roles: ReaderWriterLabels,
    ) -> Option<Vec<Incompatibility>> {
        match (self, writer) {
            (Schema::Avro(reader), Schema::Avro(writer)) => {
                Some(avro::find_incompatibilities(reader, writer, roles))
            }
            (Schema::Json(reader), Schema::Json(writer)) => {
                Some(json::find_incompatibilities(reader, writer, roles))
            }
            (Schema::Protobuf(reader), Schema::Protobuf(writer)) => {
                Some(protobuf::find_incompatibilities(reader, writer, roles))
            }
            _ => None,
        }
    }
}
