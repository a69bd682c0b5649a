//! Properties and tags that a schema is registered with. They count: the same text with others is another version.

use serde_json::{Map, Value as Json, json};
use std::collections::{BTreeMap, BTreeSet};

/// The metadata of a schema.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// Tags by the path of what they are for.
    pub tags: BTreeMap<String, BTreeSet<String>>,
    /// Properties by name.
    pub properties: BTreeMap<String, String>,
    /// The names of properties that are secret.
    pub sensitive: BTreeSet<String>,
}

impl Metadata {
    /// From JSON; `None` when there is nothing in it.
    #[must_use]
    pub fn from_json(json: &Json) -> Option<Metadata> {
        let texts =
            |json: &Json| json.as_array().into_iter().flatten().filter_map(Json::as_str).map(str::to_owned).collect();
        let part = |name: &str| json.get(name).and_then(Json::as_object).into_iter().flatten();
        let property = |(name, value): (&String, &Json)| {
            (name.clone(), value.as_str().map_or_else(|| value.to_string(), str::to_owned))
        };
        let metadata = Metadata {
            tags: part("tags").map(|(path, tags)| (path.clone(), texts(tags))).collect(),
            properties: part("properties").map(property).collect(),
            sensitive: json.get("sensitive").map(texts).unwrap_or_default(),
        };
        (metadata != Metadata::default()).then_some(metadata)
    }

    /// As JSON, in the order in which the registry keeps it.
    #[must_use]
    pub fn to_json(&self) -> Json {
        let mut json = Map::new();
        if !self.tags.is_empty() {
            json.insert(
                "tags".to_owned(),
                json!(self.tags.iter().map(|(k, v)| (k.clone(), json!(v))).collect::<Map<_, _>>()),
            );
        }
        if !self.properties.is_empty() {
            let properties = self.properties.iter().map(|(k, v)| (k.clone(), Json::from(v.as_str())));
            json.insert("properties".to_owned(), Json::Object(properties.collect()));
        }
        if !self.sensitive.is_empty() {
            json.insert("sensitive".to_owned(), json!(self.sensitive));
        }
        Json::Object(json)
    }

    /// These with those of `over`, which win.
    #[must_use]
    pub fn merged(mut self, over: Option<&Metadata>) -> Metadata {
        if let Some(over) = over {
            self.tags.extend(over.tags.clone());
            self.properties.extend(over.properties.clone());
            self.sensitive.extend(over.sensitive.clone());
        }
        self
    }

    /// All texts in the order in which the guid has them.
    pub(super) fn texts(&self) -> impl Iterator<Item = &str> {
        let tags = self.tags.iter().flat_map(|(path, tags)| std::iter::once(path).chain(tags));
        let properties = self.properties.iter().flat_map(|(name, value)| [name, value]);
        tags.chain(properties).chain(&self.sensitive).map(String::as_str)
    }
}
