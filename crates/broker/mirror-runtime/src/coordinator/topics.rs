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
use types::ErrorCode;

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
        // The source may have been promoted since the sample, so check both before and after reading its configs.
        sample.is_from_mirror = self.topics.is_source_a_mirror(image, &self.mirror.name);
        let unavailable = self.read_source_topics(source, image).await?;
        self.core
            .set_source_topics(sample.time, source.client.metadata().topics.keys());
        read_source_configs(source, &mut self.topics.sources, rereads_configs).await?;
        sample.is_from_mirror |= self.topics.is_source_a_mirror(image, &self.mirror.name);
        let schemas = self.sync_schemas(source, image).await;
        let TopicPlan {
            mut changes,
            orphans,
            problems,
            notes,
        } = self.plan_topics(image, &schemas).await;
        let lacks_partitions = |(local, _): (&TopicImage, _)| {
            let source = self
                .topics
                .sources
                .get(&**local.name())
                .filter(|_| !orphans.contains(&**local.name()));
            source.is_some_and(|source| source.partition_count > local.partition_count())
        };
        sample.is_consistent &= unavailable == 0
            && orphans == self.topics.orphans
            && !image
                .mirrored_topics(&self.mirror.name)
                .any(lacks_partitions);
        sample
            .partitions
            .retain(|(topic, _), _| !orphans.contains(topic));
        sample.groups.values_mut().for_each(|group| {
            group
                .offsets
                .retain(|(topic, _), _| !orphans.contains(topic))
        });
        self.topics.orphans = orphans;
        for TopicProblem { topic, message } in problems {
            self.report_topic_problem(&topic, message);
        }
        self.messages.notes.extend(notes);
        if !self.mirror.state.is_fetching() {
            sample.is_consistent &= changes.is_empty();
            return Ok(());
        }
        let attaches = changes
            .iter()
            .any(|one| one.action == MirrorTopicAction::Attach.name());
        let has_all_configs = self
            .topics
            .sources
            .values()
            .all(SourceTopic::has_config_response);
        self.core.stored.has_attached_topics |=
            !attaches && has_all_configs && !schemas.holds_all_topics;
        // ACLs go first, so that a new topic is protected from the start.
        if rereads_configs
            || changes
                .iter()
                .any(|one| !self.topics.failures.contains_key(&*one.name))
        {
            self.sync_acls(source, &mut changes).await;
        }
        let count = changes.len();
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
                return Ok(());
            }
        };
        // A first failure may only mean that this node's metadata was behind.
        let repeated: Vec<_> = failures
            .iter()
            .filter(|(topic, _)| self.topics.failures.contains_key(*topic))
            .collect();
        self.topics.has_changed = count > repeated.len();

        let is_rejected = |topic: &String| repeated.iter().any(|(failed, _)| *failed == topic);
        sample.is_consistent &= added_topics.iter().all(is_rejected);

        self.topics.awaits_schemas = schemas.holds_all_topics;
        for (topic, reason) in repeated {
            self.report_topic_problem(topic, format!("topic {topic}: {reason}"));
        }
        self.topics.failures = failures;
        Ok(())
    }

    /// Updates the source topics that are selected or already mirrored. Returns how many could not be described.
    async fn read_source_topics(
        &mut self,
        source: &Cluster,
        image: &MetadataImage,
    ) -> Result<usize, MirrorError> {
        let mut errors = source.refresh(None).await?;
        let mirrored: BTreeSet<&str> = image
            .mirrored_topics(&self.mirror.name)
            .map(|(topic, _)| &**topic.name())
            .collect();
        // A list of all topics also omits those that the mirror may no longer describe.
        let missing: Vec<&str> = mirrored
            .iter()
            .copied()
            .filter(|name| !source.client.metadata().topics.contains_key(*name))
            .collect();
        if !missing.is_empty() {
            errors.extend(source.refresh(Some(&missing)).await?);
        }
        let is_wanted = |name: &str| {
            let has_departed = self.mirror.departed.contains_key(name);
            !has_departed && (mirrored.contains(name) || self.config.topics.matches(name))
        };
        let mut before = std::mem::take(&mut self.topics.sources);
        for topic in source
            .client
            .metadata()
            .topics
            .values()
            .filter(|topic| !topic.internal && is_wanted(&topic.name))
        {
            let known = before
                .remove(&topic.name)
                .filter(|known| known.id == topic.id);
            self.topics
                .sources
                .insert(topic.name.clone(), source_topic(topic, known));
        }
        errors
            .retain(|(name, code)| *code != ErrorCode::UnknownTopicOrPartition && is_wanted(name));
        for (name, code) in &errors {
            let configs = Err(ConfigsError::Unavailable(format!(
                "Metadata failed with {}",
                code.name()
            )));
            let topic = SourceTopic {
                id: types::Uuid::ZERO,
                partition_count: 0,
                replication_factor: 0,
                leader_epoch: 0,
                configs,
            };
            self.topics.sources.insert(name.clone(), topic);
        }
        Ok(errors.len())
    }

    async fn plan_topics(&self, image: &MetadataImage, schemas: &SchemaRestrictions) -> TopicPlan {
        let is_writable = |topic: &TopicImage| image.mirror_of_topic(topic.name()).is_none();
        let names_of = |topic: &TopicImage| -> Vec<_> {
            topic
                .partitions_from(0)
                .map(|(index, _)| (topic.name().to_string(), index))
                .collect()
        };
        let existing = self
            .topics
            .sources
            .keys()
            .filter_map(|name| image.topics().by_name(name));
        let writable: Vec<_> = existing
            .filter(|topic| is_writable(topic))
            .flat_map(names_of)
            .collect();
        // Without offsets, the plan reports these topics as unavailable.
        let ends = match !writable.is_empty() && self.local.refresh(None).await.is_ok() {
            true => {
                self.local
                    .list_offsets(
                        &mut self.local.by_leader(&writable),
                        OffsetKind::HighWatermark,
                    )
                    .await
            }
            false => BTreeMap::new(),
        };
        let is_empty = |topic: &TopicImage| match is_writable(topic) {
            true => names_of(topic).iter().try_fold(true, |is_empty, name| {
                Some(is_empty & (*ends.get(name)? == 0))
            }),
            false => self.core.is_empty(topic),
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
                Err(reason) => waiting_for.push(reason),
            }
        }

        for (topic, reason) in self.change_topics(releases).await? {
            waiting_for.push(format!("topic {topic}: {reason}"));
        }
        Ok(waiting_for)
    }
}
