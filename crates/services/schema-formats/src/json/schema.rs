//! The parsed form of a JSON Schema.

use super::validate::{Unchecked, Validator};
use crate::parsing::ValidationError;
use crate::write_rule::WriteRule;
use serde_json::Value as Json;
use std::sync::{Arc, OnceLock};

/// A schema, with the documents that it refers to.
#[derive(Clone, Debug)]
pub struct Schema {
    /// The documents, starting with the schema itself.
    pub(super) documents: Vec<Document>,
    /// Compiled on first use, because most schemas are parsed only to read data.
    pub(super) validator: OnceLock<Arc<Result<Validator, Unchecked>>>,
    pub(crate) write_rule: Option<WriteRule>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Document {
    /// The name by which `$ref` refers to this document.
    pub(super) name: String,
    pub(super) json: Json,
}

impl Document {
    pub(super) fn parse(name: &str, source: &str) -> Result<Document, ValidationError> {
        let json = serde_json::from_str(source)
            .map_err(|error| ValidationError(format!("the schema is not valid JSON: {error}")))?;

        Ok(Document {
            name: name.to_owned(),
            json,
        })
    }
}
