//! Finds the topics that must be cut over together, and the transactions that a cutover cannot keep whole.

use super::MirrorCoordinator;
use crate::sample::SourceSample;
use protocol::messages::describe_mirrors_response::TopicLink;
use protocol::mirror::is_exempt_from_rollback;
use std::collections::BTreeSet;
use types::TopicPartition;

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
            let topics = producers.iter().flat_map(|id| self.producer_topics.of(*id));
            links.link_group(group, topics);
        }

        links.expire(sample.time, |group| sample.groups.contains_key(group));
    }

    /// Records the transactions that the leaders have reported.
    pub(super) fn link_reported_transactions(&mut self) {
        let Some(time) = self.stored.source_contact_time else {
            return;
        };

        for (name, leader) in &self.leaders {
            let topic = &*name.topic;
            if is_exempt_from_rollback(topic) {
                continue;
            }

            let producers: BTreeSet<i64> = leader
                .transactions
                .iter()
                .map(|fragment| fragment.producer_id)
                .collect();
            for producer_id in producers {
                let all_topics = self.producer_topics.add(producer_id, topic);
                self.stored.transaction_links.link_topics(all_topics, time);
            }
        }
    }

    fn is_mirrored(&self, topic: &str) -> bool {
        self.stored
            .partitions
            .contains_key(&TopicPartition::new(topic, 0))
    }

    /// Returns the mirrored topics that may have records in the transactions of a group.
    pub(super) fn possible_outputs(&self, group: &str) -> BTreeSet<String> {
        if self.stored.plain_groups.contains(group) {
            return BTreeSet::new();
        }

        match self.stored.transaction_links.group_outputs(group) {
            Some(outputs) => self.mirrored_among(outputs),
            None => {
                let transactional = self
                    .partitions()
                    .filter(|(_, has_transactions)| *has_transactions);
                transactional
                    .map(|(name, _)| name.topic.to_string())
                    .collect()
            }
        }
    }

    /// Returns the sets of mirrored topics that a cutover must not split.
    pub(super) fn topic_links(&self) -> Vec<TopicLink<'static>> {
        let mut links = Vec::new();

        for topics in self.stored.transaction_links.topic_sets() {
            links.push(link(
                &self.mirrored_among(topics),
                "a transactional producer writes to".to_owned(),
            ));
        }

        for (id, group) in &self.stored.groups {
            let inputs = self.mirrored_among(group.offsets.keys().map(|name| &*name.topic));

            // A streams application can move with its own topics, and read its mirrored input on this cluster.
            let mut input_link = link(&inputs, format!("group {id} reads"));
            let own_topics = input_link
                .topics
                .iter()
                .filter(|topic| is_streams_topic(topic, id));
            input_link.may_go_first = own_topics.cloned().collect();
            links.push(input_link);

            // After a failover of its output alone, the group's offsets would follow the source past what is missing.
            let outputs = self.possible_outputs(id);
            let has_other_outputs = !outputs.is_subset(&inputs);
            if has_other_outputs && !inputs.is_empty() {
                let topics = &inputs | &outputs;
                links.push(TopicLink {
                    binds_only_failover: true,
                    ..link(&topics, format!("group {id} may have transactions with"))
                });
            }
        }

        links.retain(|link| link.topics.len() > 1);
        remove_duplicate_links(&mut links);
        links
    }

    fn mirrored_among(
        &self,
        topics: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> BTreeSet<String> {
        let mirrored = topics
            .into_iter()
            .filter(|topic| self.is_mirrored(topic.as_ref()));

        mirrored.map(|topic| topic.as_ref().to_owned()).collect()
    }

    /// Returns why a transaction may be visible in part even after a rollback to the recovery point.
    pub(super) fn atomicity_caveat(&self) -> Option<String> {
        let point = self.stored.recovery_point.as_ref()?;
        if point.is_from_mirror && self.has_transactions() {
            return Some("the source is itself a mirror".to_owned());
        }

        for topics in self.stored.transaction_links.topic_sets() {
            let has_departed = |topic: &String| {
                self.stored
                    .departed
                    .contains_key(&TopicPartition::new(topic.as_str(), 0))
            };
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

/// Keeps only the first of the links that differ in nothing but their reason.
fn remove_duplicate_links(links: &mut Vec<TopicLink<'static>>) {
    let mut seen = BTreeSet::new();

    links.retain(|link| {
        let rule = (
            link.topics.clone(),
            link.may_go_first.clone(),
            link.binds_only_failover,
        );
        seen.insert(rule)
    });
}

fn link(topics: &BTreeSet<String>, reason: String) -> TopicLink<'static> {
    TopicLink {
        topics: topics.iter().cloned().map(Into::into).collect(),
        reason: reason.into(),
        ..TopicLink::default()
    }
}

/// Returns whether Kafka Streams names an internal topic so that the application with this ID both writes and reads.
fn is_streams_topic(topic: &str, application_id: &str) -> bool {
    topic.starts_with(&format!("{application_id}-")) && config::is_repartition_topic(topic)
}
