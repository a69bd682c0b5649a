//! Reads the source's topics and configs, and applies the resulting plan through the controller.

use super::MirrorTask;
use super::schemas::SchemaRestrictions;
use crate::cluster::{Cluster, MirrorError, OffsetKind};
use crate::source_topics::{local_topic_defaults, read_source_configs, source_topic};
use metadata::{MetadataImage, TopicImage};
use mirror_coordinator::{
    ConfigsError, SourceSample, SourceTopic, TopicPlan, TopicPlanner, TopicProblem,
};
use protocol::messages::alter_mirror_topics_request::MirrorTopicChange;
use protocol::mirror::{MirrorState, MirrorTopicAction, SCHEMAS_TOPIC};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::{ErrorCode, TopicPartition};

#[derive(Default)]
pub(super) struct TopicSync {
    sources: BTreeMap<String, SourceTopic>,
    /// The mirrored topics whose source topic was deleted.
    pub(super) orphans: BTreeSet<String>,
    /// The topics whose last change the controller rejected, with the reasons.
    failures: BTreeMap<String, String>,
    /// Whether the last cycle changed a topic.
    pub(super) has_changed: bool,
    /// Whether the last cycle added no topic, because the schemas have not been compared yet.
    pub(super) awaits_schemas: bool,
}

impl TopicSync {
    /// Returns whether a mirror of the source keeps one of the topics read-only that this `mirror` copies.
    fn is_source_a_mirror(&self, image: &MetadataImage, mirror: &str) -> bool {
        image
            .mirrored_topics(mirror)
            .any(|(local, _)| self.may_be_read_only_at_source(local.name()))
    }

    /// Returns whether a mirror of the source keeps a topic read-only, or may do so.
    pub(super) fn may_be_read_only_at_source(&self, name: &str) -> bool {
        self.sources
            .get(name)
            .is_some_and(SourceTopic::may_be_read_only)
    }

    /// Returns whether a topic of this `mirror` has fewer partitions than its source topic. `orphans` do not count.
    fn lacks_partitions(
        &self,
        image: &MetadataImage,
        mirror: &str,
        orphans: &BTreeSet<String>,
    ) -> bool {
        for (local, _) in image.mirrored_topics(mirror) {
            let name = &**local.name();
            if !orphans.contains(name)
                && let Some(source) = self.sources.get(name)
                && source.partition_count > local.partition_count()
            {
                return true;
            }
        }
        false
    }
}

impl MirrorTask {
    /// Makes the local topics follow the source's. Marks `sample`, which was taken just before, as inconsistent if it
    /// may lack a partition.
    pub(super) async fn sync_topics(
        &mut self,
        source: &Cluster,
        image: &MetadataImage,
        rereads_configs: bool,
        sample: &mut SourceSample,
    ) -> Result<(), MirrorError> {
        let unavailable_count = self
            .read_topics_and_configs(source, image, rereads_configs, sample)
            .await?;

        let schemas = self.sync_schemas(source, image).await;
        let TopicPlan {
            changes,
            orphans,
            problems,
            notes,
        } = self.plan_topics(image, &schemas).await;

        let has_all_partitions = unavailable_count == 0
            && orphans == self.topics.orphans
            && !self
                .topics
                .lacks_partitions(image, &self.mirror.name, &orphans);
        sample.is_consistent &= has_all_partitions;
        remove_topics(sample, &orphans);
        self.topics.orphans = orphans;

        for TopicProblem { topic, message } in problems {
            self.report_topic_problem(&topic, message);
        }
        self.messages.notes.extend(notes);

        if self.mirror.state.is_fetching() {
            self.follow_source_topics(source, changes, &schemas, rereads_configs, sample)
                .await;
        } else {
            sample.is_consistent &= changes.is_empty();
        }
        Ok(())
    }

    /// Reads the source's topics and their configs, and marks `sample` if the source is itself a mirror. Returns how
    /// many topics could not be described.
    async fn read_topics_and_configs(
        &mut self,
        source: &Cluster,
        image: &MetadataImage,
        rereads_configs: bool,
        sample: &mut SourceSample,
    ) -> Result<usize, MirrorError> {
        // The source may have been promoted since the sample, so check both before and after reading its configs.
        sample.is_from_mirror = self.topics.is_source_a_mirror(image, &self.mirror.name);

        let unavailable_count = self.read_source_topics(source, image).await?;
        self.core
            .set_source_topics(sample.time, source.client.metadata().topics.keys());
        read_source_configs(source, &mut self.topics.sources, rereads_configs).await?;

        sample.is_from_mirror |= self.topics.is_source_a_mirror(image, &self.mirror.name);
        Ok(unavailable_count)
    }

    /// Copies the source's ACLs if they are due or `changes` has new topics, and then applies the changes.
    async fn follow_source_topics(
        &mut self,
        source: &Cluster,
        mut changes: Vec<MirrorTopicChange<'static>>,
        schemas: &SchemaRestrictions,
        are_acls_due: bool,
        sample: &mut SourceSample,
    ) {
        let is_held = self.hold_failback_for_users(source, &mut changes).await;
        if !is_held && self.is_attachment_complete(&changes, schemas) {
            self.core.stored.has_attached_topics = true;
        }

        // ACLs go first, so that a new topic is protected from the start.
        let has_new_changes = changes
            .iter()
            .any(|change| !self.topics.failures.contains_key(&*change.name));
        if are_acls_due || has_new_changes {
            self.sync_acls(source, &mut changes).await;
        }

        self.apply_topic_changes(changes, schemas, sample).await;
    }

    /// Returns whether no existing topic remains to be attached, and nothing has kept the plan from finding one.
    fn is_attachment_complete(
        &self,
        changes: &[MirrorTopicChange<'_>],
        schemas: &SchemaRestrictions,
    ) -> bool {
        let attaches = changes
            .iter()
            .any(|change| change.action == MirrorTopicAction::Attach.name());
        let has_all_configs = self
            .topics
            .sources
            .values()
            .all(SourceTopic::has_config_response);

        !attaches && has_all_configs && !schemas.holds_all_topics
    }

    /// Sends `changes` to the controller, and reports those that it keeps rejecting. Marks `sample` as inconsistent if
    /// it lacks a topic that may have been added.
    async fn apply_topic_changes(
        &mut self,
        changes: Vec<MirrorTopicChange<'static>>,
        schemas: &SchemaRestrictions,
        sample: &mut SourceSample,
    ) {
        let change_count = changes.len();
        let mut added_topics = Vec::new();
        for change in &changes {
            // An update changes configs, or adds the partitions that `lacks_partitions` has found.
            if change.action != MirrorTopicAction::Update.name() {
                added_topics.push(change.name.to_string());
            }
        }

        let failures = match self.change_topics(changes).await {
            Ok(failures) => failures,
            Err(error) => {
                self.messages
                    .problems
                    .push(format!("cannot change the mirrored topics: {error}"));
                sample.is_consistent = false;
                return;
            }
        };

        // A first failure may only mean that this node's metadata was behind.
        let mut repeated_failures = failures.clone();
        repeated_failures.retain(|topic, _| self.topics.failures.contains_key(topic));

        let may_have_added_topic = added_topics
            .iter()
            .any(|topic| !repeated_failures.contains_key(topic));
        if may_have_added_topic {
            sample.is_consistent = false;
        }

        self.topics.has_changed = change_count > repeated_failures.len();
        self.topics.awaits_schemas = schemas.holds_all_topics;
        self.topics.failures = failures;

        for (topic, reason) in repeated_failures {
            self.report_topic_problem(&topic, format!("topic {topic}: {reason}"));
        }
    }

    /// Updates the source topics that are selected or already mirrored. Returns how many could not be described.
    async fn read_source_topics(
        &mut self,
        source: &Cluster,
        image: &MetadataImage,
    ) -> Result<usize, MirrorError> {
        let mirrored: BTreeSet<&str> = image
            .mirrored_topics(&self.mirror.name)
            .map(|(topic, _)| &**topic.name())
            .collect();
        let mut errors = refresh_all_topics(source, &mirrored).await?;

        let is_wanted = |name: &str| {
            let has_departed = self.mirror.departed.contains_key(name);
            !has_departed && (mirrored.contains(name) || self.config.topics.matches(name))
        };

        let mut previous_sources = std::mem::take(&mut self.topics.sources);
        for topic in source.client.metadata().topics.values() {
            if topic.internal || !is_wanted(&topic.name) {
                continue;
            }

            // A recreated topic does not inherit the configs of its predecessor.
            let previous = previous_sources
                .remove(&topic.name)
                .filter(|previous| previous.id == topic.id);
            self.topics
                .sources
                .insert(topic.name.clone(), source_topic(topic, previous));
        }

        errors
            .retain(|(name, code)| *code != ErrorCode::UnknownTopicOrPartition && is_wanted(name));
        for (name, code) in &errors {
            self.topics
                .sources
                .insert(name.clone(), unavailable_topic(*code));
        }
        Ok(errors.len())
    }

    /// Plans the changes that make the local topics follow the source's, as far as the `schemas` allow.
    async fn plan_topics(&self, image: &MetadataImage, schemas: &SchemaRestrictions) -> TopicPlan {
        let writable_ends = self.list_writable_ends(image).await;
        let is_empty = |topic: &TopicImage| {
            if is_writable(image, topic) {
                has_only_empty_partitions(topic, &writable_ends)
            } else {
                self.core.is_empty(topic)
            }
        };
        let defaults = local_topic_defaults(&self.manager.replicas.context, image);
        let planner = self.topic_planner(image, &defaults, &is_empty);

        let mut sources = Cow::Borrowed(&self.topics.sources);
        if schemas.hides_schemas_topic {
            sources.to_mut().remove(SCHEMAS_TOPIC);
        }

        let mut plan = planner.plan(&sources);
        plan.changes.retain(|change| schemas.allows(change));
        plan
    }

    /// Lists the high watermarks of the writable local topics that have the name of a source topic.
    async fn list_writable_ends(&self, image: &MetadataImage) -> BTreeMap<TopicPartition, i64> {
        let mut partitions = Vec::new();
        for name in self.topics.sources.keys() {
            if let Some(topic) = image.topics().by_name(name)
                && is_writable(image, topic)
            {
                partitions.extend(partition_names(topic));
            }
        }
        if partitions.is_empty() {
            return BTreeMap::new();
        }

        // Without offsets, the plan reports these topics as unavailable.
        if self.local.refresh(None).await.is_err() {
            return BTreeMap::new();
        }

        let mut by_leader = self.local.by_leader(&partitions);
        self.local
            .list_offsets(&mut by_leader, OffsetKind::HighWatermark)
            .await
    }

    fn topic_planner<'a>(
        &'a self,
        image: &'a MetadataImage,
        defaults: &'a BTreeMap<String, String>,
        is_empty: &'a dyn Fn(&TopicImage) -> Option<bool>,
    ) -> TopicPlanner<'a> {
        let node_config = &self.manager.replicas.context.config;

        TopicPlanner {
            mirror: &self.mirror,
            config: &self.config,
            image,
            defaults,
            has_tiered_storage: node_config.tiered_storage.is_some(),
            has_authorizer: node_config.has_authorizer,
            may_fail_back: self.config.is_failback && !self.core.stored.has_attached_topics,
            is_empty,
        }
    }

    /// Makes each stopping topic writable whose partitions are ready, and returns what the others are waiting for.
    pub(super) async fn release_topics(
        &self,
        image: &MetadataImage,
    ) -> Result<Vec<String>, MirrorError> {
        let defaults = local_topic_defaults(&self.manager.replicas.context, image);
        let planner = self.topic_planner(image, &defaults, &|_| None);

        let mut releases = Vec::new();
        let mut waiting_for = Vec::new();
        for (topic, link) in image.mirrored_topics(&self.mirror.name) {
            if self.mirror.state_of(topic.name()) != MirrorState::Stopping {
                continue;
            }

            match self.core.release(topic) {
                // The operator has chosen the retention of a topic whose configs the source does not reveal.
                Ok(change) if link.has_unknown_configs => releases.push(change),
                Ok(change) => releases.push(MirrorTopicChange {
                    configs: planner.release_configs(topic.name()),
                    ..change
                }),
                Err(reason) => waiting_for.push(reason.to_string()),
            }
        }

        for (topic, reason) in self.change_topics(releases).await? {
            waiting_for.push(format!("topic {topic}: {reason}"));
        }
        Ok(waiting_for)
    }
}

/// Refreshes the metadata of all of the source's topics, and returns those that have errors.
async fn refresh_all_topics(
    source: &Cluster,
    mirrored: &BTreeSet<&str>,
) -> Result<Vec<(String, ErrorCode)>, MirrorError> {
    let mut errors = source.refresh(None).await?;

    // A list of all topics also omits those that the mirror may no longer describe.
    let missing: Vec<&str> = mirrored
        .iter()
        .copied()
        .filter(|name| !source.client.metadata().topics.contains_key(*name))
        .collect();
    if !missing.is_empty() {
        errors.extend(source.refresh(Some(&missing)).await?);
    }
    Ok(errors)
}

/// Returns the placeholder for a source topic whose metadata request failed with `code`.
fn unavailable_topic(code: ErrorCode) -> SourceTopic {
    let reason = format!("Metadata failed with {}", code.name());
    SourceTopic {
        id: types::Uuid::ZERO,
        partition_count: 0,
        replication_factor: 0,
        leader_epoch: 0,
        configs: Err(ConfigsError::Unavailable(reason)),
    }
}

/// Removes the partitions of `topics` from `sample`, and from its groups' offsets.
fn remove_topics(sample: &mut SourceSample, topics: &BTreeSet<String>) {
    sample
        .partitions
        .retain(|name, _| !topics.contains(&*name.topic));
    for group in sample.groups.values_mut() {
        group
            .offsets
            .retain(|name, _| !topics.contains(&*name.topic));
    }
}

fn is_writable(image: &MetadataImage, topic: &TopicImage) -> bool {
    image.mirror_of_topic(topic.name()).is_none()
}

fn partition_names(topic: &TopicImage) -> Vec<TopicPartition> {
    topic
        .partitions_from(0)
        .map(|(index, _)| TopicPartition::new(&**topic.name(), index))
        .collect()
}

/// Returns whether all partitions of `topic` end at offset 0, or `None` if `ends` lacks one of them.
pub(super) fn has_only_empty_partitions(
    topic: &TopicImage,
    ends: &BTreeMap<TopicPartition, i64>,
) -> Option<bool> {
    let mut is_empty = true;
    for name in partition_names(topic) {
        let end = *ends.get(&name)?;
        is_empty &= end == 0;
    }
    Some(is_empty)
}
