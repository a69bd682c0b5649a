//! The definition of a tiered topic, kept so that the topic can be recreated after deletion.
//!
//! It is stored in a header of some `__remote_log_metadata` records. Apache Kafka ignores headers in that topic.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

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

    /// Parses a header value. Returns `None` if it is malformed.
    #[must_use]
    pub fn from_json(text: &[u8]) -> Option<TopicDefinition> {
        serde_json::from_slice(text).ok()
    }
}
