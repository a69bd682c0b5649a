//! Decides what a mirror does about the source's schemas, and compares the two registries.
//!
//! While this cluster registers no schemas, `_schemas` is a mirrored topic. Once both clusters may register some, it is
//! writable, takes its IDs from a range of its own, and the mirror merges the source's schemas into it.

use metadata::MetadataImage;
use schema_formats::registry::{RegistryState, SubjectOwner, VersionMatch, topic_of};
use std::collections::BTreeMap;

/// What a mirror does with a source's `_schemas` topic that it does not keep read-only yet, or anymore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SchemaHandling {
    /// It is about to replace the local topic, so the local schemas do not matter.
    Replace,
    /// It imports the source's schemas into the local registry, and reports conflicting IDs.
    Merge,
    /// It only reports conflicting IDs.
    Compare,
}

/// The facts that decide the [`SchemaHandling`].
#[derive(Clone, Copy, Debug, Default)]
pub struct SchemaFacts {
    /// Whether the mirror's patterns select `_schemas`, and no other mirror has it.
    pub is_selected: bool,
    /// Whether a cutover has taken some topics out of the mirror.
    pub has_departed_topics: bool,
    /// Whether the mirror may still take over existing topics for a failback.
    pub may_fail_back: bool,
    /// Whether the source's topic is itself read-only.
    pub is_source_a_mirror: bool,
    /// Whether the local topic has ever had a record.
    pub has_local_records: bool,
    /// Whether one of the registries has an ID range that the other does not have.
    pub has_separate_ranges: bool,
}

impl SchemaFacts {
    /// Decides what the mirror does.
    #[must_use]
    pub fn handling(&self) -> SchemaHandling {
        if !self.is_selected {
            return SchemaHandling::Compare;
        }

        // The applications that have moved need a writable registry.
        if self.has_departed_topics {
            return SchemaHandling::Merge;
        }
        if !self.has_local_records {
            return SchemaHandling::Replace;
        }

        // Both registries may have schemas that are in use, so not even a failback removes any.
        if self.has_separate_ranges {
            return SchemaHandling::Merge;
        }

        if self.is_source_a_mirror {
            SchemaHandling::Compare
        } else if self.may_fail_back {
            SchemaHandling::Replace
        } else {
            SchemaHandling::Merge
        }
    }
}

/// Returns the cluster that decides which versions a subject has, in a merge by `mirror`.
#[must_use]
pub fn subject_owner(image: &MetadataImage, mirror: &str, subject: &str) -> SubjectOwner {
    let topic = topic_of(subject);
    if image.topics().by_name(topic).is_none() {
        return SubjectOwner::Both;
    }

    if image.mirror_of_topic(topic).as_deref() == Some(mirror) {
        SubjectOwner::Source
    } else {
        SubjectOwner::Local
    }
}

/// How a subject of the source differs on this cluster. The variants are in the order of their importance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SubjectDifference {
    /// The schema with this ID is live at the source, and soft-deleted here.
    Deleted(i32),
    /// The schema with this ID has another version number here.
    Renumbered(i32),
    /// The subject lacks the schema with this ID.
    Missing(i32),
    /// This ID stands for another schema here.
    Conflict(i32),
}

impl SubjectDifference {
    /// Describes the difference in `subject`, and its consequence.
    #[must_use]
    pub fn describe(self, subject: &str) -> String {
        match self {
            Self::Deleted(id) => format!(
                "schema {id} of subject {subject} is soft-deleted here, but not at the source. It still decodes records"
            ),
            Self::Renumbered(id) => format!(
                "both clusters have extended subject {subject}, so schema {id} has another version number here. The \
                 versions of the two clusters were not checked for compatibility"
            ),
            Self::Missing(id) => {
                format!("this cluster's registry lacks schema {id} of subject {subject}")
            }
            Self::Conflict(id) => format!(
                "schema ID {id} of subject {subject} stands for another schema on this cluster, whose registry would \
                 decode the source's records with the wrong fields. Mirror into a cluster without schemas, or keep \
                 these consumers on the source's registry"
            ),
        }
    }
}

/// Returns the most important difference of each of the source's subjects that has one.
#[must_use]
pub fn compare_registries(
    source: &RegistryState,
    local: &RegistryState,
) -> BTreeMap<String, SubjectDifference> {
    let mut differences = BTreeMap::new();

    for version in source.all_versions() {
        let is_deleted_only_here =
            !version.is_deleted && !local.subject_has_id(&version.subject, version.id);

        let difference = match local.match_version(source, version) {
            VersionMatch::Conflict => SubjectDifference::Conflict(version.id),
            VersionMatch::Missing => SubjectDifference::Missing(version.id),
            VersionMatch::Renumbered(_) => SubjectDifference::Renumbered(version.id),
            VersionMatch::Same if is_deleted_only_here => SubjectDifference::Deleted(version.id),
            VersionMatch::Same => continue,
        };

        let worst = differences
            .entry(version.subject.clone())
            .or_insert(difference);
        *worst = difference.max(*worst);
    }

    differences
}

#[cfg(test)]
mod tests {
    use super::{SchemaFacts, SchemaHandling};

    #[test]
    fn local_schemas_are_replaced_only_by_a_failback_from_a_copy_of_the_same_registry() {
        let used = SchemaFacts {
            is_selected: true,
            has_local_records: true,
            ..SchemaFacts::default()
        };
        let failback = SchemaFacts {
            may_fail_back: true,
            ..used
        };
        let failback_after_cutover_by_topic = SchemaFacts {
            has_separate_ranges: true,
            ..failback
        };

        assert_eq!(used.handling(), SchemaHandling::Merge);
        assert_eq!(failback.handling(), SchemaHandling::Replace);
        assert_eq!(
            failback_after_cutover_by_topic.handling(),
            SchemaHandling::Merge
        );
    }

    #[test]
    fn empty_registry_does_not_become_read_only_after_an_application_has_moved() {
        let empty = SchemaFacts {
            is_selected: true,
            ..SchemaFacts::default()
        };
        let after_cutover = SchemaFacts {
            has_departed_topics: true,
            ..empty
        };

        assert_eq!(empty.handling(), SchemaHandling::Replace);
        assert_eq!(after_cutover.handling(), SchemaHandling::Merge);
    }
}
