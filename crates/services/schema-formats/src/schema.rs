//! A schema of any of the three formats.

use crate::difference::{Difference, Roles};
use crate::parsing::{Import, Invalid};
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
    /// As the registry calls it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            SchemaType::Avro => "AVRO",
            SchemaType::Json => "JSON",
            SchemaType::Protobuf => "PROTOBUF",
        }
    }

    /// The format of this name, in capitals.
    #[must_use]
    pub fn from_name(name: &str) -> Option<SchemaType> {
        [SchemaType::Avro, SchemaType::Json, SchemaType::Protobuf].into_iter().find(|kind| kind.name() == name)
    }
}

/// A schema with all that it refers to.
#[derive(Clone, Debug)]
pub enum Schema {
    /// In Avro.
    Avro(avro::Schema),
    /// In JSON Schema.
    Json(json::Schema),
    /// In Protobuf.
    Protobuf(Box<protobuf::Schema>),
}

impl Schema {
    /// Parses a schema. `imports` hold all that it refers to, directly or not, each after those that it needs itself.
    ///
    /// # Errors
    /// When the text is no schema of this format, or refers to something that is not there.
    pub fn parse(kind: SchemaType, text: &str, imports: &[Import]) -> Result<Schema, Invalid> {
        Ok(match kind {
            SchemaType::Avro => Schema::Avro(avro::Schema::parse(text, imports)?),
            SchemaType::Json => Schema::Json(json::Schema::parse(text, imports)?),
            SchemaType::Protobuf => Schema::Protobuf(Box::new(protobuf::Schema::parse(text, imports)?)),
        })
    }

    /// Its format.
    #[must_use]
    pub fn kind(&self) -> SchemaType {
        match self {
            Schema::Avro(_) => SchemaType::Avro,
            Schema::Json(_) => SchemaType::Json,
            Schema::Protobuf(_) => SchemaType::Protobuf,
        }
    }

    /// The text that the registry keeps: one text for all spellings that differ by spaces, and in Avro and Protobuf
    /// also by the order of attributes.
    #[must_use]
    pub fn text(&self) -> String {
        match self {
            Schema::Avro(schema) => schema.text(),
            Schema::Json(schema) => schema.text(),
            Schema::Protobuf(schema) => schema.text(),
        }
    }

    /// The text under `normalize=true`: the order of whatever has no meaning is made the same too.
    #[must_use]
    pub fn normalized(&self) -> String {
        match self {
            Schema::Avro(schema) => schema.normalized(),
            Schema::Json(schema) => schema.normalized(),
            Schema::Protobuf(schema) => schema.normalized(),
        }
    }

    /// The reasons why this schema cannot read all that `writer` allows; none when it can. `None` for schemas of two
    /// formats.
    #[must_use]
    pub fn differences(&self, writer: &Schema, roles: Roles) -> Option<Vec<Difference>> {
        match (self, writer) {
            (Schema::Avro(reader), Schema::Avro(writer)) => Some(avro::differences(reader, writer, roles)),
            (Schema::Json(reader), Schema::Json(writer)) => Some(json::differences(reader, writer, roles)),
            (Schema::Protobuf(reader), Schema::Protobuf(writer)) => Some(protobuf::differences(reader, writer, roles)),
            _ => None,
        }
    }
}
