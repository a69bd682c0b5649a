//! JSON Schema: parsing, references, and compatibility between versions.
//!
//! The compatibility check is implemented here because no library provides one. It follows the rules that Confluent
//! documents for its registry. For example, adding a property to an object that allows undeclared properties (an open
//! content model) is incompatible, because old data may already have a value of any type under that name.

mod compatibility;
mod sample;
mod schema;
mod shape;
mod validate;

use crate::parsing::{ReferencedSchema, ValidationError};
use crate::text;
pub(crate) use compatibility::find_incompatibilities;
pub(crate) use sample::sample;
use schema::Document;
pub use schema::Schema;
use serde_json::Value as Json;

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
            write_rule: None,
        };
        shape::check_well_formed(&schema)?;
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
        self.resolve_ref(document, reference)
            .ok()
            .map(|target| (target.document_index, target.json))
    }

    /// Validates a value.
    ///
    /// # Errors
    /// Returns an error with the path of the invalid part.
    pub fn validate(&self, value: &Json) -> Result<(), ValidationError> {
        validate::validate(self, value).map_err(|rejection| ValidationError(rejection.to_string()))
    }

    fn print(&self, is_sorted: bool) -> String {
        let mut out = String::new();
        text::write_json(&mut out, &self.documents[0].json, is_sorted);
        out
    }
}
