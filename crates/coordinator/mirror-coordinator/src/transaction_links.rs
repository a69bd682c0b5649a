//! Remembers which topics and groups share transactions, so that a cutover does not separate them.
//!
//! The logs name the producer of a fragment, but not its transaction. Everything that one producer has written to is
//! therefore taken to be linked.

use crate::as_pairs;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const HOUR_MS: i64 = 3_600_000;
/// How long a link lasts without another transaction. It is Kafka's default `producer.id.expiration.ms`.
const LINK_EXPIRATION_HOURS: i64 = 24;
/// The most topic sets that are stored. The oldest are forgotten first.
const MAX_TOPIC_SETS: usize = 1_000;
/// The most producers that are tracked. The lowest IDs, which are the oldest, are forgotten first.
const MAX_PRODUCERS: usize = 10_000;

type Topics = BTreeSet<String>;

/// The topics that each producer has written to in transactions, since this coordinator started.
#[derive(Debug, Default)]
pub(crate) struct ProducerTopics(BTreeMap<i64, Topics>);

impl ProducerTopics {
    /// Records a write, and returns all topics of the producer.
    pub(crate) fn add(&mut self, producer_id: i64, topic: &str) -> &Topics {
        if self.0.len() >= MAX_PRODUCERS && !self.0.contains_key(&producer_id) {
            self.0.pop_first();
        }

        let topics = self.0.entry(producer_id).or_default();
        if !topics.contains(topic) {
            topics.insert(topic.to_owned());
        }
        topics
    }

    pub(crate) fn of(&self, producer_id: i64) -> impl Iterator<Item = &String> {
        self.0.get(&producer_id).into_iter().flatten()
    }
}

/// The known transactions of a source. They may name topics that are not mirrored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TransactionLinks {
    /// Sets of two or more topics, each with the hour of its last transaction. A finer time would have to be stored
    /// in every cycle.
    #[serde(with = "as_pairs")]
    topic_sets: BTreeMap<Topics, i64>,
    /// For each group, the topics of the producers that may commit its offsets.
    group_outputs: BTreeMap<String, Topics>,
}

impl TransactionLinks {
    /// Records that one producer was writing to `topics` at this `time`.
    pub(crate) fn link_topics(&mut self, topics: &Topics, time: i64) {
        if topics.len() < 2 {
            return;
        }

        let hour = time / HOUR_MS;
        if let Some(last_hour) = self.topic_sets.get_mut(topics) {
            *last_hour = hour;
            return;
        }

        self.topic_sets.retain(|known, _| !known.is_subset(topics));
        if self.topic_sets.len() >= MAX_TOPIC_SETS {
            let oldest = self.topic_sets.iter().min_by_key(|(_, hour)| **hour);
            let oldest = oldest.map(|(topics, _)| topics.clone());
            self.topic_sets.remove(&oldest.expect("the map is full"));
        }
        self.topic_sets.insert(topics.clone(), hour);
    }

    /// Records that the source has named the producers of `group`, and that they write to `topics`.
    pub(crate) fn link_group<'a>(&mut self, group: &str, topics: impl Iterator<Item = &'a String>) {
        let outputs = self.group_outputs.entry(group.to_owned()).or_default();

        outputs.extend(topics.cloned());
    }

    /// Forgets the topic sets without a recent transaction, and the groups for which `is_linked` is false.
    pub(crate) fn expire(&mut self, time: i64, is_linked: impl Fn(&str) -> bool) {
        let oldest_hour = time / HOUR_MS - LINK_EXPIRATION_HOURS;

        self.topic_sets.retain(|_, hour| *hour >= oldest_hour);
        self.group_outputs.retain(|group, _| is_linked(group));
    }

    pub(crate) fn topic_sets(&self) -> impl Iterator<Item = &Topics> {
        self.topic_sets.keys()
    }

    /// Returns `None` if the source has not named the group's producers.
    pub(crate) fn group_outputs(&self, group: &str) -> Option<&Topics> {
        self.group_outputs.get(group)
    }
}
