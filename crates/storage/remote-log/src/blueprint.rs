//! The shape and configs of a tiered topic, so that it can be made again after its deletion.
//!
//! It stands in a header of some records of `__remote_log_metadata`. Apache Kafka reads no headers there.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The shape and the configs of a topic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blueprint {
    /// How many partitions it has.
    pub partitions: i32,
    /// How many replicas each has.
    pub replicas: i16,
    /// The configs that are set for it.
    pub configs: BTreeMap<String, String>,
}

impl Blueprint {
    /// The key of the header.
    pub const HEADER: &str = "topic";

    /// As the header has it.
    #[must_use]
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("numbers and strings serialize to JSON")
    }

    /// From a header; `None` for what is none.
    #[must_use]
    pub fn from_json(text: &[u8]) -> Option<Blueprint> {
        serde_json::from_slice(text).ok()
    }
}
