//! Reads the source's topics and configs, and applies the resulting plan through the controller.

use super::MirrorTask;
use crate::cluster::{Cluster, MirrorError, OffsetKind, check_code, send};
use client::TopicMetadata;
use metadata::{MetadataImage, MirrorLink, TopicImage};
use mirror_coordinator::{
    SourceConfig, SourceSample, SourceTopic, TopicPlan, TopicPlanner, TopicProblem,
};
use protocol::messages::describe_configs_request::{
    DescribeConfigsRequest, DescribeConfigsResource,
};
use protocol::mirror::MirrorTopicAction;
use std::collections::{BTreeMap, BTreeSet};
use types::{ErrorCode, LeaderEpoch};

const TOPIC_RESOURCE_TYPE: i8 = 2;
const TOPIC_CONFIG_SOURCE: i8 = 1;
const TOPICS_PER_REQUEST: usize = 200;

#[derive(Default)]
pub(super) struct TopicSync {
    sources: BTreeMap<String, SourceTopic>,
    /// The mirrored topics whose source topic was deleted.
    pub(super) orphans: BTreeSet<String>,
    /// The topics whose last change the controller rejected, with the reasons.
    failures: BTreeMap<String, String>,
    /// Whether the last cycle changed a topic.
    pub(super) has_changed: bool,
}

impl TopicSync {
    /// Returns whether a mirror of the source keeps one of the topics read-only that this `mirror` copies.
    fn is_source_a_mirror(&self, image: &MetadataImage, mirror: &str) -> bool {
        image
            .mirrored_topics(mirror)
            .filter_map(|(local, _)| self.sources.get(&**local.name())?.configs.as_ref().ok())
            .any(|configs| configs.contains_key(MirrorLink::MIRROR_CONFIG))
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
        self.read_source_configs(source, rereads_configs).await?;
        sample.is_from_mirror |= self.topics.is_source_a_mirror(image, &self.mirror.name);
        let TopicPlan {
            mut changes,
            orphans,
            problems,
            notes,
        } = self.plan_topics(image).await;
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
        self.core.stored.has_attached_topics |=
            !attaches && self.topics.sources.values().all(|one| one.configs.is_ok());
        // ACLs go first, so that a new topic is protected from the start.
        if rereads_configs
            || changes
                .iter()
                .any(|one| !self.topics.failures.contains_key(&*one.name))
        {
            self.sync_acls(source, &mut changes).await;
        }
        let count = changes.len();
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
        sample.is_consistent &= !self.topics.has_changed;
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
            let configs = Err(format!("Metadata failed with {}", code.name()));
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

    async fn read_source_configs(
        &mut self,
        source: &Cluster,
        rereads_all: bool,
    ) -> Result<(), MirrorError> {
        let due = self.topics.sources.iter().filter(|(_, topic)| {
            topic.partition_count > 0 && (rereads_all || topic.configs.is_err())
        });
        let resource = |(name, _): (&String, _)| DescribeConfigsResource {
            resource_type: TOPIC_RESOURCE_TYPE,
            resource_name: name.clone().into(),
            configuration_keys: None,
            ..DescribeConfigsResource::default()
        };
        for resources in due
            .map(resource)
            .collect::<Vec<_>>()
            .chunks(TOPICS_PER_REQUEST)
        {
            let request = DescribeConfigsRequest {
                resources: resources.to_vec(),
                ..Default::default()
            };
            for result in send(&source.last_refreshed().await?, &request)
                .await?
                .decode()?
                .results
            {
                let Some(topic) = self.topics.sources.get_mut(&*result.resource_name) else {
                    continue;
                };
                let configs = result.configs.into_iter().filter_map(|config| {
                    let is_override = config.config_source == TOPIC_CONFIG_SOURCE;
                    Some((
                        config.name.into_owned(),
                        SourceConfig {
                            value: config.value?.into_owned(),
                            is_override,
                        },
                    ))
                });
                let checked = check_code("DescribeConfigs", result.error_code);
                topic.configs = checked
                    .map(|()| configs.collect())
                    .map_err(|error| error.to_string());
            }
        }
        Ok(())
    }

    async fn plan_topics(&self, image: &MetadataImage) -> TopicPlan {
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
        let context = &self.manager.replicas.context;
        let defaults = context.topic_config_entries(image, "").into_iter();
        let planner = TopicPlanner {
            mirror: &self.mirror,
            config: &self.config,
            image,
            defaults: &defaults
                .filter_map(|entry| Some((entry.name.into_owned(), entry.value?)))
                .collect(),
            has_tiered_storage: context.config.tiered_storage.is_some(),
            has_authorizer: context.config.has_authorizer,
            may_fail_back: self.config.is_failback && !self.core.stored.has_attached_topics,
            is_empty: &is_empty,
        };
        planner.plan(&self.topics.sources)
    }
}

fn source_topic(topic: &TopicMetadata, known: Option<SourceTopic>) -> SourceTopic {
    // A partition that is being reassigned lists more replicas than the topic has.
    let replicas = topic
        .partitions
        .iter()
        .map(|partition| partition.replicas.len())
        .min()
        .unwrap_or(1);
    let epochs = topic
        .partitions
        .iter()
        .map(|partition| partition.leader_epoch);
    let leader_epoch = epochs.max().unwrap_or(0);

    // The epochs jump when a mirror of the source takes the topic over or releases it, which changes its configs.
    let known = known.filter(|known| {
        !LeaderEpoch(leader_epoch).is_past_cluster_gap(LeaderEpoch(known.leader_epoch))
    });

    SourceTopic {
        id: topic.id,
        partition_count: topic.partitions.len(),
        replication_factor: i16::try_from(replicas).unwrap_or(i16::MAX),
        leader_epoch,
        configs: known.map_or_else(
            || Err("the source has not returned its configs".to_owned()),
            |known| known.configs,
        ),
    }
}
