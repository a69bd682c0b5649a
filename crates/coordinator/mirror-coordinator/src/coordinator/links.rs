//! Finds the topics that must be cut over together, and the transactions that a cutover cannot keep whole.

use super::MirrorCoordinator;
use crate::sample::SourceSample;
use protocol::messages::describe_mirrors_response::TopicLink;
use protocol::mirror::is_exempt_from_rollback;
use std::collections::{BTreeMap, BTreeSet};

impl MirrorCoordinator {
    /// Records the transactions that the source has described, and the producers of its groups.
    pub(super) fn link_sampled_transactions(&mut self, sample: &SourceSample) {
        let links = &mut self.stored.transaction_links;

        for (producer_id, topics) in &sample.transaction_topics {
            for topic in topics {
                let all_topics = self.producer_topics.add(*producer_id, topic);
                links.link_topics(all_topics, sample.time);
            }
        }

        for (group, producers) in &sample.offset_producers {
            for topic in producers.iter().flat_map(|id| self.producer_topics.of(*id)) {
                links.link_group(group, topic);
            }
        }

        links.expire(sample.time, |group| {
            sample.groups.contains_key(group) && !sample.is_plain_group(group)
        });
    }

    /// Records the transactions that the leaders have reported.
    pub(super) fn link_reported_transactions(&mut self) {
        let Some(time) = self.stored.source_contact_time else {
            return;
        };

        for ((topic, _), leader) in &self.leaders {
            if is_exempt_from_rollback(topic) {
                continue;
            }

            let producers: BTreeSet<i64> = leader
                .transactions
                .iter()
                .map(|one| one.producer_id)
                .collect();
            for producer_id in producers {
                let all_topics = self.producer_topics.add(producer_id, topic);
                self.stored.transaction_links.link_topics(all_topics, time);
            }
        }
    }

    fn is_mirrored(&self, topic: &str) -> bool {
        self.stored.partitions.contains_key(&(topic.to_owned(), 0))
    }

    /// Returns the sets of mirrored topics that a cutover must not split, each with one of its reasons.
    pub(super) fn topic_links(&self) -> Vec<TopicLink<'static>> {
        let mut always = BTreeMap::new();
        let mut in_failover = BTreeMap::new();

        for topics in self.stored.transaction_links.topic_sets() {
            let reason = "a transactional producer writes to".to_owned();
            always.insert(self.mirrored_among(topics), reason);
        }

        for (id, group) in &self.stored.groups {
            let inputs = self.mirrored_among(group.offsets.keys().map(|(topic, _)| topic));

            // After a promotion of its output alone, the group can read its mirrored input on this cluster. After a
            // failover, its offsets would follow the source past the output that is missing.
            if let Some(outputs) = self.stored.transaction_links.group_outputs(id) {
                let topics = self.mirrored_among(inputs.iter().chain(outputs));
                in_failover.insert(topics, format!("the transactions of group {id} may cover"));
            }

            always.insert(inputs, format!("group {id} reads"));
        }

        let mut links = Vec::new();
        for (sets, binds_only_failover) in [(always, false), (in_failover, true)] {
            for (topics, reason) in sets.into_iter().filter(|(topics, _)| topics.len() > 1) {
                links.push(TopicLink {
                    topics: topics.into_iter().map(Into::into).collect(),
                    reason: reason.into(),
                    binds_only_failover,
                    ..TopicLink::default()
                });
            }
        }
        links
    }

    fn mirrored_among<'a>(&self, topics: impl IntoIterator<Item = &'a String>) -> BTreeSet<String> {
        let mirrored = topics.into_iter().filter(|topic| self.is_mirrored(topic));

        mirrored.cloned().collect()
    }

    /// Returns why a transaction may be visible in part even after a rollback to the recovery point.
    pub(super) fn atomicity_caveat(&self) -> Option<String> {
        let point = self.stored.recovery_point.as_ref()?;
        if point.is_from_mirror && self.has_transactions() {
            return Some("the source is itself a mirror".to_owned());
        }

        for topics in self.stored.transaction_links.topic_sets() {
            let has_departed =
                |topic: &String| self.stored.departed.contains_key(&(topic.clone(), 0));
            let inside = topics.iter().find(|topic| self.is_mirrored(topic));
            let outside = topics
                .iter()
                .find(|topic| !self.is_mirrored(topic) && !has_departed(topic));

            if let (Some(inside), Some(outside)) = (inside, outside) {
                return Some(format!(
                    "a producer of topic {inside} also writes to topic {outside}, which this mirror does not copy"
                ));
            }
        }

        None
    }
}
