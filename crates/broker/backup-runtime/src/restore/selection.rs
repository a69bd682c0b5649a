//! Plans the restore of selected topics, and checks that it harms nothing in the running cluster.

use super::options::{BackupSource, TopicSelection};
use super::{RestorePlan, UnrestoredTopic};
use crate::error::BackupError;
use backup::{AclBackup, StoredTopic};
use client::acl::AclFilter;
use client::{Isolation, read_to_end};
use record::RecordView;
use remote_log::layout::is_read_only;
use remote_log::{METADATA_TOPIC, RemoteLogMetadataEvent, SegmentState};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use types::{ErrorCode, Uuid};

/// The topics of the new cluster that use a segment which is to be restored.
#[derive(Default)]
struct SegmentUsers {
    /// Whether the restored topic would only read the segment, by segment ID.
    planned: BTreeMap<Uuid, bool>,
    /// The names of the topics that conflict with that, by topic ID and segment ID.
    conflicts: BTreeMap<(Uuid, Uuid), String>,
}

impl SegmentUsers {
    /// Applies a record of `__remote_log_metadata`. A record that no broker has written says nothing about segments.
    fn apply(&mut self, record: &RecordView<'_>) {
        let Ok((tp, event)) = remote_log::decode(record.value.unwrap_or_default()) else {
            return;
        };

        match event {
            RemoteLogMetadataEvent::SegmentAdded(segment) => {
                // Topics can share a segment only if neither ever deletes it.
                if let Some(&is_planned_read_only) = self.planned.get(&segment.id) {
                    let can_share = is_planned_read_only && is_read_only(&segment);
                    if !can_share {
                        self.conflicts.insert((tp.topic_id, segment.id), tp.topic);
                    }
                }
            }
            RemoteLogMetadataEvent::SegmentUpdated {
                id,
                state: SegmentState::DeleteFinished,
                ..
            } => {
                self.conflicts.remove(&(tp.topic_id, id));
            }
            RemoteLogMetadataEvent::SegmentUpdated { .. }
            | RemoteLogMetadataEvent::Deleted { .. } => {}
        }
    }
}

impl RestorePlan {
    /// Reduces the backup to `selection`, which can also name those of the `stored` topics that the backup lacks.
    pub(super) async fn select_topics(
        &mut self,
        selection: &TopicSelection,
        stored: &[StoredTopic],
    ) -> Result<(), BackupError> {
        let unknown = self.backup.unknown_topics(stored);
        let schemas = self.backup.topic(backup::SCHEMAS_TOPIC).cloned();
        let applications = self.backup.application_groups();

        self.selected =
            self.backup
                .select(&selection.topics, selection.new_name.as_deref(), &unknown)?;
        if selection.skips_groups {
            self.backup.groups.clear();
        }

        self.warn_about_applications(applications);
        self.check_selected_topics(&unknown)?;

        match schemas {
            Some(schemas) if !selection.ignores_schemas => self.check_schemas(&schemas).await,
            Some(_) | None => Ok(()),
        }
    }

    /// Warns about each of the `applications` whose group offsets are restored.
    fn warn_about_applications(&mut self, applications: impl IntoIterator<Item = String>) {
        for group in applications {
            if self.backup.groups.contains_key(&group) {
                self.warnings.push(format!(
                    "group {group} belongs to a streams application or SQL query, which processes some records a \
                     second time unless you restore its internal topics and results too"
                ));
            }
        }
    }

    /// Checks that the names of the selected topics are free. Reports those that the backup lacks, and the `unknown`
    /// topics that had the same name as a selected one.
    fn check_selected_topics(&mut self, unknown: &[StoredTopic]) -> Result<(), BackupError> {
        for topic in &self.selected {
            self.target.check_name_is_free(&topic.name, self.name.id)?;

            if !topic.is_backed_up {
                self.warnings.push(format!(
                    "topic {}: the backup lacks it, so it has only its uploaded records, may have had more \
                     partitions, and keeps all records until you set its configs",
                    topic.name
                ));
            }

            let namesakes = unknown
                .iter()
                .filter(|other| other.name == topic.old_name && other.id != topic.id);
            self.unrestored.extend(namesakes.map(UnrestoredTopic::from));
        }

        Ok(())
    }

    /// Fails if another topic of the cluster uses a segment that is to be restored, and either of them may delete it.
    pub(super) async fn check_segments_are_unused(&self) -> Result<(), BackupError> {
        let segments = self.logs.values().flat_map(|log| &log.segments);
        let mut users = SegmentUsers {
            planned: segments
                .map(|segment| (segment.id, is_read_only(segment)))
                .collect(),
            ..SegmentUsers::default()
        };
        // A cluster without an instance ID has no `__remote_log_metadata`, and therefore no remote segments.
        if users.planned.is_empty() || self.target.instance.is_none() {
            return Ok(());
        }

        self.find_segment_users(&mut users).await?;

        // An interrupted run has already added the segments to the topics that this one continues.
        let continued = self.selected.iter();
        let continued = continued.filter_map(|topic| self.target.topics.get(&topic.name));
        let continued: BTreeSet<Uuid> = continued.map(|topic| topic.id).collect();
        users
            .conflicts
            .retain(|(topic_id, _), _| !continued.contains(topic_id));

        match users.conflicts.pop_first() {
            Some(((topic_id, _), name)) => Err(self.segment_conflict_error(topic_id, &name)),
            None => Ok(()),
        }
    }

    /// Returns the error for a topic of this cluster, existing or deleted, that uses a segment that is to be restored.
    fn segment_conflict_error(&self, topic_id: Uuid, name: &str) -> BackupError {
        let exists = self
            .target
            .topics
            .values()
            .any(|topic| topic.id == topic_id);

        let reason = if exists {
            format!(
                "topic {name} of this cluster uses the same remote segments, and one topic would delete those of the \
                 other; read the records there"
            )
        } else {
            format!(
                "the remote segments belong to the deleted topic {name} of this cluster, and are deleted with it; \
                 run `thalweg topic undelete {name}`"
            )
        };
        BackupError::Rejected(reason)
    }

    /// Applies all records of `__remote_log_metadata` to `users`.
    async fn find_segment_users(&self, users: &mut SegmentUsers) -> Result<(), BackupError> {
        let client = self.admin.client();
        let metadata_topic = client.refresh_topic(METADATA_TOPIC, false).await?;

        for partition in metadata_topic.partitions {
            let tp = (METADATA_TOPIC, partition.partition);
            read_to_end(client, tp, Isolation::ReadUncommitted, &mut |records| {
                records.for_each(&mut |record| {
                    users.apply(record);
                    ControlFlow::Continue(())
                })
            })
            .await?;
        }
        Ok(())
    }

    /// Fails if a group whose offsets are to be restored has members, or is of another kind in this cluster.
    pub(super) async fn check_groups(&self) -> Result<(), BackupError> {
        if self.backup.groups.is_empty() {
            return Ok(());
        }

        for existing in self.admin.list_groups(&[], &[]).await? {
            let Some(group) = self.backup.groups.get(&existing.id) else {
                continue;
            };

            let is_share_group = existing.group_type.eq_ignore_ascii_case("share");
            let obstacle = if is_share_group != group.is_share_group {
                "it is of another type in this cluster; delete it"
            } else if !existing.state.eq_ignore_ascii_case("empty") {
                "it has members; stop them"
            } else {
                continue;
            };
            return Err(BackupError::Rejected(format!(
                "cannot restore the offsets of group {}: {obstacle}, or use --skip-groups",
                existing.id
            )));
        }
        Ok(())
    }

    /// Replaces the backup's ACLs with those that the cluster lacks to protect the selected topics as before.
    pub(super) async fn select_acls(&mut self) -> Result<(), BackupError> {
        let existing = self.existing_acls().await?;

        // ACLs outlive their topics, and the cluster's own backup may have some that were revoked since.
        let backed_up = std::mem::take(&mut self.backup.acls);
        let old = match self.options.source {
            BackupSource::Own => &existing,
            BackupSource::TakeOver | BackupSource::Prefix(_) => &backed_up,
        };

        for topic in &self.selected {
            let changes = backup::acl_changes(topic, old, &existing);
            self.backup.acls.extend(changes.missing);

            if !changes.newly_allowed.is_empty() {
                self.warnings.push(format!(
                    "topic {}: this cluster's ACLs grant permissions that it did not have, to {}",
                    topic.name,
                    Vec::from_iter(changes.newly_allowed).join(", ")
                ));
            }
        }
        Ok(())
    }

    async fn existing_acls(&self) -> Result<Vec<AclBackup>, BackupError> {
        let acls = match self.admin.acls(&AclFilter::MATCH_ALL).await {
            Err(error) if error.code() == Some(ErrorCode::SecurityDisabled) => Vec::new(),
            listed => listed?,
        };

        let acls = acls.into_iter().map(|acl| AclBackup {
            codes: [
                acl.resource_type.code(),
                acl.pattern.code(),
                acl.operation.code(),
                acl.permission.code(),
            ],
            resource: acl.name.into(),
            principal: acl.principal.into(),
            host: acl.host.into(),
        });
        Ok(acls.collect())
    }
}
