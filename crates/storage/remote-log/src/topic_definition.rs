//! The definition of a tiered topic, kept so that the topic can be recreated after deletion.
//!
//! It is stored in a header of some `__remote_log_metadata` records. Apache Kafka ignores headers in that topic.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The highest value of the field `version` that this release reads. A definition without the field has version 1.
const FORMAT_VERSION: u64 = 1;

/// The reason why a header value is not a definition that this release can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TopicDefinitionError {
    /// No broker has written the value.
    #[error("the topic's definition is malformed")]
    Malformed,
    /// A later release has written the value, with this format version.
    #[error(
        "the topic's definition has format version {0}; use the release of Thalweg that wrote it, or a later one"
    )]
    NewerFormat(u64),
}

/// A topic's partition count, replication factor and configs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicDefinition {
    /// The number of partitions.
    pub partitions: i32,
    /// The replication factor.
    pub replicas: i16,
    /// The topic's config overrides.
    pub configs: BTreeMap<String, String>,
}

impl TopicDefinition {
    /// The record header key.
    pub const HEADER_KEY: &str = "topic";

    /// Serializes the definition as the header value.
    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("numbers and strings should serialize to JSON")
    }

    /// Parses a header value.
    ///
    /// # Errors
    ///
    /// Fails if the value is malformed or too new.
    pub fn from_json(text: &[u8]) -> Result<TopicDefinition, TopicDefinitionError> {
        let json: serde_json::Value =
            serde_json::from_slice(text).map_err(|_| TopicDefinitionError::Malformed)?;

        if let Some(version) = json["version"].as_u64()
            && version > FORMAT_VERSION
        {
            return Err(TopicDefinitionError::NewerFormat(version));
        }

        serde_json::from_value(json).map_err(|_| TopicDefinitionError::Malformed)
    }
}

#[cfg(test)]
mod tests {
    use super::{TopicDefinition, TopicDefinitionError};

    #[test]
    fn definition_of_a_later_release_is_refused_even_if_its_fields_parse() {
        let current = br#"{"partitions":3,"replicas":1,"configs":{}}"#;
        let newer = br#"{"version":2,"partitions":3,"replicas":1,"configs":{}}"#;

        assert_eq!(TopicDefinition::from_json(current).unwrap().partitions, 3);
        assert_eq!(
            TopicDefinition::from_json(newer),
            Err(TopicDefinitionError::NewerFormat(2))
        );
    }
}
