//! The settings of a consumer, and the topics that it can subscribe to.

use std::collections::{BTreeMap, BTreeSet};
use types::{SeededRng, Uuid};

/// The session timeout of classic members, which the coordinator must allow.
pub const SESSION_TIMEOUT_MS: i32 = 3_000;
pub(crate) const REBALANCE_TIMEOUT_MS: i32 = 5_000;

/// A topic's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Topic {
    /// The topic ID.
    pub id: Uuid,
    /// The number of partitions, which may grow.
    pub partitions: i32,
}

/// The topics by name.
pub type Topics = BTreeMap<String, Topic>;

/// Partitions by topic name and index.
pub(crate) type Partitions = BTreeSet<(String, i32)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// The classic protocol, with all partitions revoked before each join.
    Eager,
    /// The classic protocol, with only the moving partitions revoked (KIP-429).
    Cooperative,
    /// Like `Cooperative`, with JoinGroup version 5 and user data in the assignments.
    Librdkafka,
    /// KIP-848.
    Consumer,
}

#[derive(Clone, Debug)]
pub(crate) struct Config {
    pub(crate) group: &'static str,
    pub(crate) protocol: Protocol,
    pub(crate) instance: Option<String>,
    /// The subscribed topics. It may be empty.
    pub(crate) topics: BTreeSet<String>,
    /// Whether `topics` are subscribed to by a pattern. Only with KIP-848 does the coordinator see it.
    pub(crate) has_pattern: bool,
}

impl Config {
    pub(crate) fn draw(
        group: &'static str,
        pod: usize,
        topics: &Topics,
        rng: &mut SeededRng,
    ) -> Config {
        Config {
            group,
            protocol: draw_protocol(rng),
            instance: draw_instance(pod, rng),
            topics: draw_topics(topics, rng),
            has_pattern: rng.below(3) == 0,
        }
    }

    /// Draws some of the settings again.
    pub(crate) fn mutate(&mut self, pod: usize, topics: &Topics, rng: &mut SeededRng) {
        if rng.below(2) == 0 {
            self.protocol = draw_protocol(rng);
        }
        if rng.below(4) == 0 {
            self.instance = draw_instance(pod, rng);
        }
        if rng.below(3) == 0 {
            self.resubscribe(topics, rng);
        }
    }

    pub(crate) fn resubscribe(&mut self, topics: &Topics, rng: &mut SeededRng) {
        self.topics = draw_topics(topics, rng);
        self.has_pattern = rng.below(3) == 0;
    }
}

fn draw_protocol(rng: &mut SeededRng) -> Protocol {
    match rng.below(4) {
        0 => Protocol::Eager,
        1 => Protocol::Cooperative,
        2 => Protocol::Librdkafka,
        _ => Protocol::Consumer,
    }
}

/// Draws an instance ID that no other pod uses.
fn draw_instance(pod: usize, rng: &mut SeededRng) -> Option<String> {
    match rng.below(4) {
        0 => None,
        1 => Some(format!("renamed-{pod}")),
        _ => Some(format!("pod-{pod}")),
    }
}

fn draw_topics(topics: &Topics, rng: &mut SeededRng) -> BTreeSet<String> {
    topics
        .keys()
        .filter(|_| rng.below(3) > 0)
        .cloned()
        .collect()
}

/// Returns the indexes of `partitions` by topic.
pub(crate) fn by_topic(partitions: &Partitions) -> BTreeMap<String, Vec<i32>> {
    let mut topics: BTreeMap<String, Vec<i32>> = BTreeMap::new();
    for (topic, index) in partitions {
        topics.entry(topic.clone()).or_default().push(*index);
    }
    topics
}
