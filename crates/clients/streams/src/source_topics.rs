//! Detects that a source topic was deleted and created again, so that an application never combines the state from one
//! topic with the records of another.
//!
//! The broker deletes a group's offsets together with their topic, so the IDs of the topics must be kept elsewhere:
//! in [`StreamsOptions::original_topic_ids`](crate::StreamsOptions::original_topic_ids), or in the state directory.

use crate::error::Error;
use crate::resolved_topology::ResolvedTopology;
use client::{Admin, Client, ClusterMetadata, Discontinuity, Isolation, PartitionRecords};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use streams_dsl::Topology;
use types::Uuid;

/// The file in the state directory that holds [`SavedTopicIds`].
const FILE_NAME: &str = "topic-ids.json";
const FILE_VERSION: u32 = 1;

/// The ID of each source topic when the application started.
///
/// Omits the topics that match a pattern, which may come and go, and those of global tables, which are loaded again
/// when their ID changes. Brokers before Kafka 2.8 report no IDs.
pub(crate) struct SourceTopicIds(BTreeMap<String, Uuid>);

/// The topics with which a process last ran.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
struct SavedTopicIds {
    version: u32,
    sources: BTreeMap<String, String>,
    /// Identifies the state that was built from the sources. A reset of the application deletes these topics.
    internal: Vec<String>,
}

impl SourceTopicIds {
    pub(crate) fn new(
        topology: &Topology,
        layout: &ResolvedTopology,
        metadata: &ClusterMetadata,
    ) -> SourceTopicIds {
        let mut ids = BTreeMap::new();

        for (&index, &reader) in &layout.subtopology_by_source {
            let name = &*topology.topics()[index];
            let is_exempt = topology.is_internal(index)
                || layout.subtopologies[reader].is_global
                || topology.subtopology_matching(name).is_some();

            if !is_exempt
                && let Some(topic) = metadata.topics.get(name)
                && topic.id != Uuid::ZERO
            {
                ids.insert(name.to_owned(), topic.id);
            }
        }

        SourceTopicIds(ids)
    }

    /// Fails if `topic` had another ID when the application started.
    pub(crate) fn check_id(&self, topic: &str, id: Uuid) -> Result<(), Error> {
        match self.0.get(topic) {
            Some(known) if *known != id && id != Uuid::ZERO => Err(Error::source_recreated(topic)),
            _ => Ok(()),
        }
    }

    /// Fails if the consumer has moved on to a new topic, which it does if `auto.offset.reset` is set.
    pub(crate) fn check_records(&self, records: &PartitionRecords) -> Result<(), Error> {
        if is_from_new_topic(records) && self.0.contains_key(&*records.topic) {
            return Err(Error::source_recreated(&records.topic));
        }

        Ok(())
    }

    /// Fails if a source topic has another ID than in `original`, unless all those topics were mirrored or restored
    /// together with the group's offsets.
    pub(crate) async fn check_original(
        &self,
        original: &BTreeMap<String, Uuid>,
        metadata: &ClusterMetadata,
        client: &Client,
        application: &str,
    ) -> Result<(), Error> {
        let may_be_copy =
            may_be_restored(original, metadata) || may_be_mirrored(original, metadata);

        for (name, id) in original {
            let Err(recreated) = self.check_id(name, *id) else {
                continue;
            };
            if !may_be_copy {
                return Err(recreated);
            }

            // Deleting a topic deletes the group's offsets for it, whereas a restore or a mirror keeps them.
            let offsets = Admin::new(client.clone())
                .group_offsets(application, Isolation::ReadUncommitted)
                .await?;
            if !offsets.keys().any(|(topic, _)| topic == name) {
                return Err(recreated);
            }
        }

        Ok(())
    }

    /// Fails if the last process that used `state_dir` built the present state from other source topics. Otherwise
    /// saves the IDs for the next process. `internal` has the IDs of the application's internal topics.
    pub(crate) fn check_and_save(
        &self,
        state_dir: &Path,
        internal: &BTreeMap<Arc<str>, Uuid>,
    ) -> Result<(), Error> {
        let path = state_dir.join(FILE_NAME);
        let failed = |error| Error::State(format!("cannot use {}: {error}", path.display()));

        let sources = self.0.iter();
        let current = SavedTopicIds {
            version: FILE_VERSION,
            sources: sources
                .map(|(name, id)| (name.clone(), id.to_string()))
                .collect(),
            internal: internal.values().map(Uuid::to_string).collect(),
        };

        if let Some(saved) = SavedTopicIds::read(&path).map_err(failed)? {
            if saved == current {
                return Ok(());
            }
            if let Some(topic) = saved.find_recreated_source(&current) {
                return Err(Error::source_recreated(topic));
            }
        }

        let text = serde_json::to_vec(&current).expect("strings should serialize to JSON");
        std::fs::write(&path, text).map_err(failed)
    }
}

impl SavedTopicIds {
    /// Returns `None` if the file is missing or invalid, for example because a power loss has left it empty.
    /// Fails if a later release has written it.
    fn read(path: &Path) -> std::io::Result<Option<SavedTopicIds>> {
        let text = match std::fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            text => text?,
        };

        let json: serde_json::Value = serde_json::from_slice(&text).unwrap_or_default();
        if let Some(version) = json["version"].as_u64()
            && version > u64::from(FILE_VERSION)
        {
            return Err(std::io::Error::other(format!(
                "it has format version {version}, which needs a later release of Thalweg"
            )));
        }

        match serde_json::from_value::<SavedTopicIds>(json) {
            Ok(saved) if saved.version == FILE_VERSION => Ok(Some(saved)),
            _ => {
                let path = path.display();
                tracing::warn!(%path, "replacing an unreadable file; cannot check for recreated source topics");
                Ok(None)
            }
        }
    }

    fn find_recreated_source(&self, current: &SavedTopicIds) -> Option<&str> {
        let has_same_state = self.internal.iter().any(|id| current.internal.contains(id));
        if !has_same_state {
            return None;
        }

        let has_new_id = |(name, id): &(&String, &String)| {
            current.sources.get(*name).is_some_and(|new| new != *id)
        };
        let (name, _) = self.sources.iter().find(has_new_id)?;
        Some(name)
    }
}

/// Returns whether these are the first records that a consumer has fetched since their topic was created again.
pub(crate) fn is_from_new_topic(records: &PartitionRecords) -> bool {
    matches!(
        records.discontinuity,
        Some(Discontinuity::TopicRecreated { .. })
    )
}

/// Returns whether no topic still has its `original` ID. A restore gives every topic a new ID.
fn may_be_restored(original: &BTreeMap<String, Uuid>, metadata: &ClusterMetadata) -> bool {
    original.iter().all(|(name, id)| {
        let topic = metadata.topics.get(name);
        topic.is_none_or(|topic| topic.id != *id)
    })
}

/// Returns whether all `original` topics are copies. A mirror keeps the IDs of only some topics, and one topic that was
/// restored alone is older than the state.
fn may_be_mirrored(original: &BTreeMap<String, Uuid>, metadata: &ClusterMetadata) -> bool {
    original.keys().all(|name| {
        let topic = metadata.topics.get(name);
        topic.is_some_and(|topic| topic.generation() > 0)
    })
}

#[cfg(test)]
mod tests {
    use super::{BTreeMap, FILE_NAME, SourceTopicIds};
    use test_util::TempDir;

    #[test]
    fn topic_ids_of_a_later_release_are_kept_and_damaged_ones_are_replaced() {
        let scratch = TempDir::new("topic-ids");
        let path = scratch.join(FILE_NAME);
        let save_over = |contents: &str| {
            std::fs::write(&path, contents).expect("the file should be written");
            let saved = SourceTopicIds(BTreeMap::new()).check_and_save(&scratch, &BTreeMap::new());

            let after = std::fs::read_to_string(&path).expect("the file should exist");
            (saved.is_ok(), after == contents)
        };

        assert_eq!(save_over(r#"{"version":2}"#), (false, true));
        assert_eq!(save_over(r#"{"vers"#), (true, false));
    }
}
