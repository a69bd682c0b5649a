//! The configs of a subject or context, or the global ones.

use super::compatibility_level::CompatibilityLevel;
use super::metadata::SchemaMetadata;
use super::record::{Record, RecordKey};
use serde_json::{Map, Value as Json};

/// The names of the configs that the registry stores, in serialization order.
pub(super) const CONFIG_NAMES: [&str; 8] = [
    "alias",
    "normalize",
    "compatibilityLevel",
    "compatibilityGroup",
    "defaultMetadata",
    "overrideMetadata",
    "defaultRuleSet",
    "overrideRuleSet",
];

pub(super) const COMPATIBILITY_LEVEL_CONFIG: &str = "compatibilityLevel";

/// The configs that are explicitly set for one subject, for one context, or globally.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Config(pub(super) Map<String, Json>);

impl Config {
    /// Parses configs as stored in the topic.
    pub(super) fn from_stored(value: &Json) -> Config {
        let mut configs = Map::new();
        for name in CONFIG_NAMES {
            if !value[name].is_null() {
                configs.insert(name.to_owned(), value[name].clone());
            }
        }

        Config(configs)
    }

    pub(super) fn string_field(&self, name: &str) -> Option<&str> {
        self.0.get(name)?.as_str()
    }

    pub(super) fn compatibility_level(&self) -> Option<CompatibilityLevel> {
        self.string_field(COMPATIBILITY_LEVEL_CONFIG)
            .and_then(CompatibilityLevel::parse)
    }

    pub(super) fn compatibility_group(&self) -> Option<&str> {
        self.string_field("compatibilityGroup")
    }

    pub(super) fn default_metadata(&self) -> Option<SchemaMetadata> {
        SchemaMetadata::from_json(self.0.get("defaultMetadata")?)
    }

    /// Returns the record that gives a subject these configs.
    pub(super) fn to_record(&self, subject: &str) -> Record {
        let key = RecordKey::Config {
            subject: Some(subject.to_owned()),
        };

        key.settings_record(Some(subject), self.0.clone())
    }

    /// Formats the configs for the response to a config update. That response uses the name `compatibility` instead of
    /// `compatibilityLevel`.
    pub(super) fn to_update_response(&self) -> Json {
        let mut response = Map::new();
        for (name, value) in &self.0 {
            let name = if name == COMPATIBILITY_LEVEL_CONFIG {
                "compatibility"
            } else {
                name.as_str()
            };
            response.insert(name.to_owned(), value.clone());
        }

        Json::Object(response)
    }
}
