//! Reduces a backup to selected topics, so that restoring it into a running cluster changes nothing else there.

use crate::bucket::StoredTopic;
use crate::format::{AclBackup, Backup, TopicBackup};
use remote_log::RemoteTopicPartition;
use remote_log::layout::SegmentDirectory;
use std::collections::BTreeSet;
use types::Uuid;

/// Kafka's codes in an ACL.
const TOPIC_RESOURCE: i8 = 2;
const LITERAL_PATTERN: i8 = 3;
const PREFIXED_PATTERN: i8 = 4;
const ALLOW_PERMISSION: i8 = 3;

/// A topic that the operator has selected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SelectedTopic {
    /// The name that the topic had.
    pub old_name: String,
    /// The name of the restored topic.
    pub name: String,
    /// The ID that the topic had.
    pub id: Uuid,
    /// Whether the backup has the topic. Otherwise only its segments are left.
    pub is_backed_up: bool,
}

/// The reason why a selection of topics cannot be restored.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum SelectionError {
    /// No topic has this name or ID.
    #[error("neither the backup nor the bucket has topic {0}")]
    Unknown(String),
    /// Several topics that are not in the backup have had this name.
    #[error("the bucket has several topics named {name}; choose one by its ID: {}", .ids.join(", "))]
    Ambiguous {
        /// The name.
        name: String,
        /// The IDs of the topics.
        ids: Vec<String>,
    },
    /// Two selected topics would get this name.
    #[error("more than one topic would be named {0}; restore them one at a time, with --as")]
    SameName(String),
}

impl Backup {
    /// Returns the topic with this name, or else with this ID.
    #[must_use]
    pub fn topic(&self, name_or_id: &str) -> Option<&TopicBackup> {
        let id = name_or_id.parse::<Uuid>().ok();
        let by_name = self.topics.iter().find(|topic| topic.name == name_or_id);
        by_name.or_else(|| self.topics.iter().find(|topic| Some(topic.id) == id))
    }

    /// Removes everything other than the topics with these names or IDs, and their group offsets. Takes a topic that
    /// this backup lacks from `unknown`. With `new_name`, renames the topic and removes the offsets too, because no
    /// group has read a topic of that name. The ACLs and the retention defaults stay, but must not be restored as such.
    ///
    /// # Errors
    /// Fails unless each name identifies one topic, and the restored names differ.
    pub fn select(
        &mut self,
        names_or_ids: &[String],
        new_name: Option<&str>,
        unknown: &[StoredTopic],
    ) -> Result<Vec<SelectedTopic>, SelectionError> {
        let mut topics = Vec::<TopicBackup>::new();
        let mut selected = Vec::new();

        for name_or_id in names_or_ids {
            let backed_up = self.topic(name_or_id);
            let mut topic = match backed_up {
                Some(topic) => topic.clone(),
                None => find_stored(name_or_id, unknown)?.to_backup(),
            };

            let old_name = topic.name.clone();
            if let Some(new_name) = new_name {
                topic.rename(new_name);
            }
            if topics.iter().any(|other| other.name == topic.name) {
                return Err(SelectionError::SameName(topic.name));
            }

            selected.push(SelectedTopic {
                old_name,
                name: topic.name.clone(),
                id: topic.id,
                is_backed_up: backed_up.is_some(),
            });
            topics.push(topic);
        }

        self.topics = topics;
        self.retain_offsets_of(&selected);
        self.cluster_configs.clear();
        self.group_configs.clear();
        self.client_metrics.clear();
        self.users.clear();
        self.quotas.clear();
        Ok(selected)
    }

    /// Removes all group offsets other than those of the `selected` topics that keep their names.
    fn retain_offsets_of(&mut self, selected: &[SelectedTopic]) {
        let same_names = selected.iter().filter(|topic| topic.name == topic.old_name);
        let ids_with_offsets: BTreeSet<Uuid> = same_names.map(|topic| topic.id).collect();

        self.groups.retain(|_, group| {
            group
                .offsets
                .retain(|offset| ids_with_offsets.contains(&offset.topic_id));
            !group.offsets.is_empty()
        });
    }
}

impl TopicBackup {
    fn rename(&mut self, new_name: &str) {
        // The directories of the segments keep the old name.
        for (partition, index) in self.partitions.iter_mut().zip(0..) {
            let tp = RemoteTopicPartition {
                topic: self.name.clone(),
                topic_id: self.id,
                partition: index,
            };
            partition
                .directories
                .push(SegmentDirectory::for_uploads(&tp));
        }

        new_name.clone_into(&mut self.name);
    }
}

fn find_stored<'a>(
    name_or_id: &str,
    stored: &'a [StoredTopic],
) -> Result<&'a StoredTopic, SelectionError> {
    let id = name_or_id.parse::<Uuid>().ok();
    let matches: Vec<_> = stored
        .iter()
        .filter(|topic| topic.name == name_or_id || Some(topic.id) == id)
        .collect();

    match matches[..] {
        [] => Err(SelectionError::Unknown(name_or_id.to_owned())),
        [only] => Ok(only),
        _ => Err(SelectionError::Ambiguous {
            name: name_or_id.to_owned(),
            ids: matches.iter().map(|topic| topic.id.to_string()).collect(),
        }),
    }
}

/// How the ACLs of a running cluster differ from those that a restored topic had.
#[derive(Debug, Default)]
pub struct AclChanges {
    /// The ACLs to create. They name the topic literally, so that they grant nothing on the cluster's other topics.
    pub missing: Vec<AclBackup>,
    /// The principals that the cluster's ACLs allow an operation that no ACL of the topic allowed them.
    pub newly_allowed: BTreeSet<String>,
}

/// Compares the `old` ACLs that applied to `topic` with the `existing` ones that apply to its restored name.
#[must_use]
pub fn acl_changes(topic: &SelectedTopic, old: &[AclBackup], existing: &[AclBackup]) -> AclChanges {
    let old = literal_acls(old, &topic.old_name, &topic.name);
    let existing = literal_acls(existing, &topic.name, &topic.name);

    let mut newly_allowed = BTreeSet::new();
    for acl in existing.difference(&old) {
        let [.., permission] = acl.codes;
        if permission == ALLOW_PERMISSION {
            newly_allowed.insert(acl.principal.clone());
        }
    }

    AclChanges {
        missing: old.difference(&existing).cloned().collect(),
        newly_allowed,
    }
}

/// Returns the `acls` that apply to `topic`, as literal ACLs of the topic `new_name`.
fn literal_acls(acls: &[AclBackup], topic: &str, new_name: &str) -> BTreeSet<AclBackup> {
    let mut literal = BTreeSet::new();

    for acl in acls {
        let [resource_type, pattern, operation, permission] = acl.codes;
        let matches_name = match pattern {
            PREFIXED_PATTERN => topic.starts_with(&acl.resource),
            _ => acl.resource == topic || acl.resource == "*",
        };

        if resource_type == TOPIC_RESOURCE && matches_name {
            literal.insert(AclBackup {
                codes: [TOPIC_RESOURCE, LITERAL_PATTERN, operation, permission],
                resource: new_name.to_owned(),
                ..acl.clone()
            });
        }
    }
    literal
}
