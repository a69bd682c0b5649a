//! JSON Schema: parsing, references, and compatibility between versions.
//!
//! The compatibility check is implemented here, because it must limit its work and name each incompatibility as
//! Confluent Schema Registry does. For example, adding a property to an object that allows undeclared properties (an
//! open content model) is incompatible, because old data may already have a value of any type under that name.

mod compatibility;
mod draft;
mod graph;
mod patterns;
mod references;
mod sample;
mod schema;
mod types;
mod validate;
mod well_formed;

use crate::parsing::{ReferencedSchema, ValidationError};
use crate::text;
pub(crate) use compatibility::find_incompatibilities;
pub(crate) use sample::sample;
use schema::Document;
pub use schema::Schema;
use serde_json::Value as Json;
use std::sync::{Arc, OnceLock};
use validate::Validator;

impl Schema {
    /// Parses a JSON Schema. A `$ref` in the schema can refer to a document in `imports` by its name.
    ///
    /// # Errors
    /// Returns an error if the text is not a valid JSON Schema or refers to a missing document.
    pub fn parse(source: &str, imports: &[ReferencedSchema]) -> Result<Schema, ValidationError> {
        let mut documents = vec![Document::parse("", source)?];
        for import in imports {
            documents.push(Document::parse(&import.name, &import.text)?);
        }

        let schema = Schema {
            documents,
            validator: OnceLock::new(),
            write_rule: None,
        };
        well_formed::check_well_formed(&schema)?;
        Ok(schema)
    }

    /// Returns the text without whitespace, preserving attribute order.
    #[must_use]
    pub fn to_json_text(&self) -> String {
        self.print(false)
    }

    /// Returns the text with attributes sorted by name.
    #[must_use]
    pub fn to_normalized_json(&self) -> String {
        self.print(true)
    }

    /// Returns the target of the `$ref` value `reference` and the index of the document that contains the target.
    /// `document` is the index of the document that contains the reference. The schema itself has index 0, so the
    /// reference `#` in document 0 is the whole schema. Returns `None` if the target does not exist.
    #[must_use]
    pub fn resolve_reference(&self, document: usize, reference: &str) -> Option<(usize, &Json)> {
        self.documents.get(document)?;
        self.resolve_by_name(document, reference).ok()
    }

    /// Validates a value. Like most validators, this does not check `format`.
    ///
    /// # Errors
    /// Returns an error with the path of the invalid part, or if the validation exceeds a limit.
    pub fn validate(&self, value: &Json) -> Result<(), ValidationError> {
        match &**self
            .validator
            .get_or_init(|| Arc::new(Validator::for_schema(self)))
        {
            Ok(validator) => validator.validate(value),
            Err(reason) => Err(reason.clone().into()),
        }
    }

    fn print(&self, is_sorted: bool) -> String {
        let mut out = String::new();
        text::write_json(&mut out, &self.documents[0].json, is_sorted);
        out
    }
}
