//! Tracks the topics and topic configs that the simulated cluster is expected to have. Only the admin client changes
//! topics, so changes take effect in the order in which that client sends them.

use std::collections::BTreeMap;
use types::Uuid;

/// A topic that exists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Topic {
    pub(crate) id: Uuid,
    pub(crate) partitions: i32,
    /// Topic-level config overrides.
    pub(crate) configs: BTreeMap<String, String>,
}

/// A requested topic change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TopicChange {
    Create {
        name: String,
        partitions: i32,
        configs: BTreeMap<String, String>,
    },
    Delete {
        name: String,
    },
    AddPartitions {
        name: String,
        partitions: i32,
    },
    Set {
        name: String,
        config: String,
        value: String,
    },
}

/// All topics created by clients.
#[derive(Debug, Default)]
pub(crate) struct TopicsModel {
    existing: BTreeMap<String, Topic>,
    /// A requested change whose outcome is not yet known.
    pending_change: Option<TopicChange>,
}

impl TopicsModel {
    pub(crate) fn get(&self, name: &str) -> Option<&Topic> {
        self.existing.get(name)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Topic)> {
        self.existing
            .iter()
            .map(|(name, topic)| (name.as_str(), topic))
    }

    /// Records a requested change. The state of the affected topic is uncertain until the change is acknowledged or the
    /// topics are listed.
    pub(crate) fn on_change_sent(&mut self, change: TopicChange) {
        self.pending_change = Some(change);
    }

    /// Applies the pending change after it was acknowledged.
    pub(crate) fn on_change_acked(&mut self, created: Option<Uuid>) {
        match self.pending_change.take() {
            Some(TopicChange::Create {
                name,
                partitions,
                configs,
            }) => {
                let id = created.unwrap_or(Uuid::ZERO);
                self.existing.insert(
                    name,
                    Topic {
                        id,
                        partitions,
                        configs,
                    },
                );
            }
            Some(TopicChange::Delete { name }) => drop(self.existing.remove(&name)),
            Some(TopicChange::AddPartitions { name, partitions }) => {
                if let Some(topic) = self.existing.get_mut(&name) {
                    topic.partitions = partitions;
                }
            }
            Some(TopicChange::Set {
                name,
                config,
                value,
            }) => {
                if let Some(topic) = self.existing.get_mut(&name) {
                    topic.configs.insert(config, value);
                }
            }
            None => {}
        }
    }

    /// Checks a listing of all topics, and resolves the pending change as either applied or not applied.
    pub(crate) fn check_listing(&mut self, found: &BTreeMap<String, Topic>) -> Result<(), String> {
        let doubtful = self.pending_change.take();
        let is_same = |ours: &BTreeMap<String, Topic>| {
            ours.len() == found.len()
                && ours
                    .iter()
                    .zip(found)
                    .all(|(a, b)| a.0 == b.0 && is_same_topic(a.1, b.1))
        };
        if is_same(&self.existing) {
            return Ok(());
        }
        let before = std::mem::take(&mut self.existing);
        self.existing.clone_from(&before);
        if let Some(change) = doubtful {
            let id = match &change {
                TopicChange::Create { name, .. } => found.get(name).map(|topic| topic.id),
                TopicChange::Delete { .. }
                | TopicChange::AddPartitions { .. }
                | TopicChange::Set { .. } => None,
            };
            self.pending_change = Some(change);
            self.on_change_acked(id);
            if is_same(&self.existing) {
                return Ok(());
            }
        }
        Err(format!(
            "topics are {found:?}; expected {before:?} or {:?}",
            self.existing
        ))
    }
}

fn is_same_topic(a: &Topic, b: &Topic) -> bool {
    a == b
}
