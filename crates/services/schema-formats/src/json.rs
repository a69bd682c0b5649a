//! JSON Schema: its text, what it refers to, and the compatibility of two versions.
//!
//! Comparing schemas is our own: no library does it. The rules are those that Confluent documents for its registry,
//! which differ from pure logic in one place: a property that is added to an object of open content is refused, since
//! old data may hold anything under that name.

mod compatibility;
mod shape;
mod validate;

use crate::parsing::{Import, Invalid};
use crate::text;
pub(crate) use compatibility::differences;
use serde_json::Value as Json;

/// A schema, with the documents that it refers to.
#[derive(Clone, Debug)]
pub struct Schema {
    /// The schema itself first.
    documents: Vec<Document>,
}

#[derive(Clone, Debug)]
struct Document {
    /// The name that references use.
    name: String,
    json: Json,
}

impl Schema {
    /// Parses a schema. `$ref` finds the documents of `imports` by their names.
    ///
    /// # Errors
    /// When the text is no JSON Schema, or refers to a document that is not there.
    pub fn parse(source: &str, imports: &[Import]) -> Result<Schema, Invalid> {
        let document = |name: &str, source: &str| {
            let json =
                serde_json::from_str(source).map_err(|error| Invalid(format!("the schema is not JSON: {error}")))?;
            Ok(Document { name: name.to_owned(), json })
        };
        let mut documents = vec![document("", source)?];
        for import in imports {
            documents.push(document(&import.name, &import.text)?);
        }
        let schema = Schema { documents };
        shape::check(&schema)?;
        Ok(schema)
    }

    /// The text without spaces. The order of attributes stays.
    #[must_use]
    pub fn text(&self) -> String {
        self.print(false)
    }

    /// The text with attributes in the order of their names.
    #[must_use]
    pub fn normalized(&self) -> String {
        self.print(true)
    }

    /// Checks a value.
    ///
    /// # Errors
    /// With the place in the value, when it is not valid.
    pub fn validate(&self, value: &Json) -> Result<(), Invalid> {
        validate::validate(self, value).map_err(Invalid)
    }

    fn print(&self, is_sorted: bool) -> String {
        let mut out = String::new();
        text::json(&mut out, &self.documents[0].json, is_sorted);
        out
    }
}
