//! Properties and tags registered with a schema. They are part of its identity: the same text with different metadata
//! is a new version.

use serde_json::{Map, Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};

/// The metadata of a schema.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SchemaMetadata {
    /// Tags, keyed by the path of the element that they apply to.
    pub tags: BTreeMap<String, BTreeSet<String>>,
    /// Properties by name.
    pub properties: BTreeMap<String, String>,
    /// The names of sensitive properties.
    pub sensitive: BTreeSet<String>,
}

impl SchemaMetadata {
    /// Parses metadata from JSON. Returns `None` if it is empty.
    #[must_use]
    pub fn from_json(json: &Json) -> Option<SchemaMetadata> {
        let mut metadata = SchemaMetadata::default();

        if let Json::Object(tags_by_path) = &json["tags"] {
            for (path, tags) in tags_by_path {
                metadata.tags.insert(path.clone(), string_set(tags));
            }
        }

        if let Json::Object(properties) = &json["properties"] {
            for (name, value) in properties {
                let text = match value {
                    Json::String(text) => text.clone(),
                    other => other.to_string(),
                };
                metadata.properties.insert(name.clone(), text);
            }
        }

        metadata.sensitive = string_set(&json["sensitive"]);

        (metadata != SchemaMetadata::default()).then_some(metadata)
    }

    /// Converts the metadata to JSON, with its fields in the order in which the registry stores them.
    #[must_use]
    pub fn to_json(&self) -> Json {
        let mut json = Map::new();

        if !self.tags.is_empty() {
            json.insert("tags".to_owned(), json!(self.tags));
        }
        if !self.properties.is_empty() {
            json.insert("properties".to_owned(), json!(self.properties));
        }
        if !self.sensitive.is_empty() {
            json.insert("sensitive".to_owned(), json!(self.sensitive));
        }

        Json::Object(json)
    }

    /// Merges `overrides` into this metadata. If both have an entry with the same name, the entry from `overrides` is
    /// used.
    #[must_use]
    pub fn merged(mut self, overrides: Option<&SchemaMetadata>) -> SchemaMetadata {
        if let Some(overrides) = overrides {
            self.tags.extend(overrides.tags.clone());
            self.properties.extend(overrides.properties.clone());
            self.sensitive.extend(overrides.sensitive.clone());
        }
        self
    }

    /// Returns all tags, properties and sensitive property names as strings, in the order in which they are hashed to
    /// compute the schema's GUID.
    pub(super) fn strings_in_hash_order(&self) -> impl Iterator<Item = &str> {
        let tags = self
            .tags
            .iter()
            .flat_map(|(path, tags)| std::iter::once(path).chain(tags));
        let properties = self
            .properties
            .iter()
            .flat_map(|(name, value)| [name, value]);
        tags.chain(properties)
            .chain(&self.sensitive)
            .map(String::as_str)
    }
}

/// Returns the strings in a JSON array. Ignores any other value.
fn string_set(json: &Json) -> BTreeSet<String> {
    let Json::Array(items) = json else {
        return BTreeSet::new();
    };

    items
        .iter()
        .filter_map(Json::as_str)
        .map(str::to_owned)
        .collect()
}
