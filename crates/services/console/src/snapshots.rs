//! The data about topics and groups that is cached for each user. The modules that list them load it.

use admin_tools::lag::{Lag, LagReport};
use client::ListedGroup;
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::OnceLock;

/// All topics that a user can see, sorted by name.
pub(crate) struct TopicSnapshot {
    pub(crate) topics: Vec<TopicRow>,
    pub(crate) size_warning: Option<String>,
}

pub(crate) struct TopicRow {
    pub(crate) name: String,
    pub(crate) lowercase_name: String,
    pub(crate) is_internal: bool,
    pub(crate) partitions: usize,
    pub(crate) replicas: usize,
    pub(crate) under_replicated: usize,
    pub(crate) offline: usize,
    /// The size in bytes of the largest replica of each partition, summed over the partitions.
    pub(crate) size: Option<i64>,
    /// The cleanup policy, loaded when first needed. `None` if the user cannot describe the topic's configs.
    pub(crate) cleanup_policy: OnceLock<Option<String>>,
}

/// The progress of each topic whose partitions all have a leader.
pub(crate) struct RecordRates(pub(crate) BTreeMap<String, TopicProgress>);

pub(crate) struct TopicProgress {
    /// The sum of the log end offsets.
    pub(crate) end: i64,
    /// Offsets per second since the previous snapshot, if there was one.
    pub(crate) per_second: Option<f64>,
}

/// All groups that a user can see.
pub(crate) struct GroupSnapshot {
    pub(crate) groups: Vec<GroupRow>,
    /// The groups that have committed offsets in each topic, sorted by descending lag.
    pub(crate) consumers: BTreeMap<String, Vec<TopicConsumer>>,
}

/// A group and its lag in one topic.
#[derive(Serialize)]
pub(crate) struct TopicConsumer {
    pub(crate) id: String,
    #[serde(flatten)]
    pub(crate) lag: Lag,
}

pub(crate) struct GroupRow {
    pub(crate) group: ListedGroup,
    pub(crate) lowercase_id: String,
    pub(crate) lag: Option<LagReport>,
    /// The number of members, loaded when first needed. `None` if the group could not be described.
    pub(crate) members: OnceLock<Option<usize>>,
}

/// Lag summaries by group ID.
pub(crate) type LagsByGroup = BTreeMap<String, Option<LagReport>>;
