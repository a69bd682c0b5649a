//! Avro schemas, compatibility checks and binary encoding.
//!
//! This is a custom implementation because the `apache-avro` crate disagrees with Avro's Java library on 25 of the 85
//! schema pairs in `testdata/avro-pairs.jsonl`. The crate uses a field's default even when an alias matches a field of
//! the writer schema, and chooses between two types by structure instead of by name. The crate also drops attributes
//! that must be kept in a registered schema's text.

mod compatibility;
mod decode;
mod encode;
mod logical_type;
mod parse;
mod print;
mod resolve;
mod sample;
mod schema;
mod to_json;
mod value;

use crate::parsing::{ReferencedSchema, ValidationError};
pub(crate) use compatibility::find_incompatibilities;
pub(crate) use sample::sample;
pub use schema::Schema;
use schema::TypeKind;
use serde_json::Value as Json;
pub use value::{JsonForm, Value};

impl Schema {
    /// Parses a schema. It may refer to the types in `imports` by name.
    ///
    /// # Errors
    /// Returns an error if the text is not a valid Avro schema.
    pub fn parse(text: &str, imports: &[ReferencedSchema]) -> Result<Schema, ValidationError> {
        parse::parse(text, imports)
    }

    /// Returns the schema as Avro's Java library prints it, which is the form that registries store.
    #[must_use]
    pub fn to_text(&self) -> String {
        print::print(self, print::PrintStyle::Registered)
    }

    /// Returns the schema text with custom attributes sorted by name.
    #[must_use]
    pub fn to_normalized_text(&self) -> String {
        print::print(self, print::PrintStyle::Normalized)
    }

    /// Returns the schema text with each referenced type inlined at its first use.
    #[must_use]
    pub fn to_resolved_text(&self) -> String {
        print::print(self, print::PrintStyle::Resolved)
    }

    /// Decodes one value that was written with this schema.
    ///
    /// # Errors
    /// Returns an error if the bytes are not exactly one valid value.
    pub fn decode(&self, bytes: &[u8]) -> Result<Value, ValidationError> {
        decode::decode(self, bytes)
    }

    /// Resolves a value written with `writer` to this schema. Matches fields by name or alias, fills in defaults for
    /// missing fields, and promotes numbers.
    ///
    /// # Errors
    /// Returns an error if this schema cannot represent the value.
    pub fn resolve(&self, writer: &Schema, value: Value) -> Result<Value, ValidationError> {
        resolve::resolve(self, writer, value)
    }

    /// Encodes a JSON value in Avro's binary encoding. Regardless of `form`, a union value may be given bare, as in
    /// `"x"`, or tagged with its type, as in `{"string": "x"}`.
    ///
    /// # Errors
    /// Returns an error if the JSON does not match the schema.
    pub fn encode(&self, json: &Json, form: JsonForm) -> Result<Vec<u8>, ValidationError> {
        encode::encode(self, json, form)
    }

    /// Converts a value to JSON.
    #[must_use]
    pub fn to_json(&self, value: &Value, form: JsonForm) -> Json {
        to_json::to_json(self, &self.root, value, form)
    }

    /// Returns whether the schema is just the primitive type `bytes`. Records with this schema contain the bytes
    /// without Avro's length prefix.
    #[must_use]
    pub fn is_plain_bytes(&self) -> bool {
        matches!(self.root.kind, TypeKind::Bytes)
    }
}

#[cfg(test)]
mod tests;
