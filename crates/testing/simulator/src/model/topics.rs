//! The model of topics and their configs. Only one client changes them, so changes apply in that client's order.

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
pub(crate) enum Change {
    Create { name: String, partitions: i32, configs: BTreeMap<String, String> },
    Delete { name: String },
    Grow { name: String, partitions: i32 },
    Set { name: String, config: String, value: String },
}

/// All topics created by clients.
#[derive(Debug, Default)]
pub(crate) struct Topics {
    existing: BTreeMap<String, Topic>,
    /// A requested change whose outcome is not yet known.
    doubtful: Option<Change>,
}

impl Topics {
    pub(crate) fn get(&self, name: &str) -> Option<&Topic> {
        self.existing.get(name)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &Topic)> {
        self.existing.iter().map(|(name, topic)| (name.as_str(), topic))
    }

    /// Records a requested change. Its topic's state is uncertain until the change is acknowledged or the topics are
    /// listed.
    pub(crate) fn ask(&mut self, change: Change) {
        self.doubtful = Some(change);
    }

    /// Applies the pending change after it was acknowledged.
    pub(crate) fn confirmed(&mut self, created: Option<Uuid>) {
        match self.doubtful.take() {
            Some(Change::Create { name, partitions, configs }) => {
                let id = created.unwrap_or(Uuid::ZERO);
                self.existing.insert(name, Topic { id, partitions, configs });
            }
            Some(Change::Delete { name }) => drop(self.existing.remove(&name)),
            Some(Change::Grow { name, partitions }) => {
                if let Some(topic) = self.existing.get_mut(&name) {
                    topic.partitions = partitions;
                }
            }
            Some(Change::Set { name, config, value }) => {
                if let Some(topic) = self.existing.get_mut(&name) {
                    topic.configs.insert(config, value);
                }
            }
            None => {}
        }
    }

    /// Checks a listing of all topics, and resolves the pending change as either applied or not applied.
    pub(crate) fn looked_up(&mut self, found: &BTreeMap<String, Topic>) -> Result<(), String> {
        let doubtful = self.doubtful.take();
        let is_same = |ours: &BTreeMap<String, Topic>| {
            ours.len() == found.len() && ours.iter().zip(found).all(|(a, b)| a.0 == b.0 && same(a.1, b.1))
        };
        if is_same(&self.existing) {
            return Ok(());
        }
        let before = std::mem::take(&mut self.existing);
        self.existing.clone_from(&before);
        if let Some(change) = doubtful {
            let id = match &change {
                Change::Create { name, .. } => found.get(name).map(|topic| topic.id),
                Change::Delete { .. } | Change::Grow { .. } | Change::Set { .. } => None,
            };
            self.doubtful = Some(change);
            self.confirmed(id);
            if is_same(&self.existing) {
                return Ok(());
            }
        }
        Err(format!("topics are {found:?} and should be {before:?}, or {:?}", self.existing))
    }
}

fn same(a: &Topic, b: &Topic) -> bool {
    a == b
}
