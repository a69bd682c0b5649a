//! The dry run of a new mirror: which topics it would copy, and which records and ACLs a failback would remove.
//!
//! It compares the leader epochs of both clusters (KIP-279) as alignment does, but with requests only, because this
//! broker may lead none of the partitions. It does not compare batches, so alignment may still refuse a partition.

use super::acls::{SourceAcls, incoming_topics, is_cluster_state};
use super::topics::has_only_empty_partitions;
use super::users::describe_local_users;
use crate::cluster::{CONSUMER_REPLICA_ID, Cluster, MirrorError, OffsetKind, check_code};
use crate::manager::MirrorManager;
use crate::schema_log::SchemaLog;
use crate::source_topics::{read_source_configs, source_topic};
use config::MirrorConfig;
use futures_util::{StreamExt, stream};
use metadata::{MetadataImage, Mirror, TopicImage};
use mirror_coordinator::{
    AclPlanner, OtherMirrors, SchemaFacts, SchemaHandling, SourceTopic, TopicPlan, TopicPlanner,
    TopicRole, TopicRoles, local_acls,
};
use protocol::messages::alter_mirror_response::{MirrorPreview, PreviewedPartition};
use protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use protocol::mirror::{MirrorTopicAction, SCHEMAS_TOPIC};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use types::{TopicPartition, Uuid};

const MAX_CONCURRENT_COMPARISONS: usize = 32;
/// The most leader epochs that are compared for one partition. A failback normally needs one or two.
const MAX_COMPARED_EPOCHS: usize = 64;

type Offsets = BTreeMap<TopicPartition, i64>;

/// Describes what a mirror with this `name` and `config` would do.
pub(crate) async fn preview(
    manager: &MirrorManager,
    name: &str,
    config: &MirrorConfig,
    local: &Cluster,
    source: &Cluster,
) -> Result<MirrorPreview<'static>, MirrorError> {
    let image = manager.replicas.context.image();
    let mut sources = read_selected_topics(source, config).await?;
    local.refresh(None).await?;

    if merges_schemas(config, &sources, &image, local, source).await? {
        // A merge removes nothing, and a registry that is in use is no obstacle to it.
        sources.remove(SCHEMAS_TOPIC);
    }

    let existing: Vec<TopicPartition> = sources
        .keys()
        .flat_map(|topic| partitions_of(&image, topic))
        .collect();
    let comparison = LogComparison::read(config, local, source, &existing).await;

    let mirror = Mirror::new(name.to_owned(), Uuid::ZERO, source.id(), BTreeMap::new());
    let plan = plan_topics(manager, &mirror, config, &image, &sources, &comparison.ends);

    let partitions = comparison.describe_takeovers(&plan, &image).await;

    let revocations = describe_revocations(config, &plan, &image, source).await;
    let users = describe_local_users(config, &image, source).await;

    let problems = plan.problems.into_iter().map(|problem| problem.message);
    let problems = problems.chain(users).chain(revocations).map(Into::into);
    Ok(MirrorPreview {
        topic_count: i32::try_from(plan.changes.len()).unwrap_or(i32::MAX),
        problems: problems.collect(),
        partitions,
        ..MirrorPreview::default()
    })
}

/// Names the ACLs that a failback with this `plan` would delete.
async fn describe_revocations(
    config: &MirrorConfig,
    plan: &TopicPlan,
    image: &MetadataImage,
    source: &Cluster,
) -> Vec<String> {
    if !config.is_failback || config.discards_cutover {
        return Vec::new();
    }

    let at_source = match SourceAcls::read(source, config).await {
        Ok(SourceAcls::Listed(acls)) => acls,
        Ok(SourceAcls::Ignored) => return Vec::new(),
        Ok(SourceAcls::Hidden) => return vec!["the source denies the mirror its ACLs".to_owned()],
        Err(error) => return vec![format!("cannot read the source's ACLs: {error}")],
    };

    let mut topics = TopicRoles::new();
    for topic in image.topics().iter() {
        if !is_cluster_state(topic.name()) {
            topics.insert(topic.name().to_string(), TopicRole::Local);
        }
    }
    let incoming = incoming_topics(&plan.changes).into_keys();
    topics.extend(incoming.map(|name| (name, TopicRole::Following)));

    let planner = AclPlanner {
        config,
        topics: &topics,
        local: &local_acls(image),
        following_groups: &BTreeSet::new(),
        others: &OtherMirrors::default(),
        now: 0,
    };
    let revoked = planner.grants_revoked_at_source(&at_source);
    revoked
        .iter()
        .map(|acl| format!("the failback revokes the ACL `{acl}`, which the source does not have"))
        .collect()
}

/// Returns whether a new mirror would merge the source's schemas into this cluster's writable registry.
async fn merges_schemas(
    config: &MirrorConfig,
    sources: &BTreeMap<String, SourceTopic>,
    image: &MetadataImage,
    local: &Cluster,
    source: &Cluster,
) -> Result<bool, MirrorError> {
    let Some(topic) = sources.get(SCHEMAS_TOPIC) else {
        return Ok(false);
    };
    let is_registry_read_only = image.mirror_of_topic(SCHEMAS_TOPIC).is_some();
    if is_registry_read_only {
        return Ok(false);
    }

    let handling = schema_handling(config, topic, local, source).await?;
    Ok(handling == SchemaHandling::Merge)
}

/// Plans the topic changes of a new mirror. `local_ends` has the high watermarks of the topics that exist here.
fn plan_topics(
    manager: &MirrorManager,
    mirror: &Mirror,
    config: &MirrorConfig,
    image: &MetadataImage,
    sources: &BTreeMap<String, SourceTopic>,
    local_ends: &Offsets,
) -> TopicPlan {
    let node_config = &manager.replicas.context.config;
    let planner = TopicPlanner {
        mirror,
        config,
        image,
        defaults: &BTreeMap::new(),
        has_tiered_storage: node_config.tiered_storage.is_some(),
        has_authorizer: node_config.has_authorizer,
        may_fail_back: config.is_failback,
        is_empty: &|topic: &TopicImage| has_only_empty_partitions(topic, local_ends),
    };
    planner.plan(sources)
}

/// Returns what a new mirror would do with the source's `_schemas` topic, which it selects.
async fn schema_handling(
    config: &MirrorConfig,
    topic: &SourceTopic,
    local: &Cluster,
    source: &Cluster,
) -> Result<SchemaHandling, MirrorError> {
    let mut local_log = SchemaLog::default();
    local_log.catch_up(&local.client).await?;

    let mut source_log = SchemaLog::default();
    if local_log.has_records() {
        source_log.catch_up(&source.client).await?;
    }

    let facts = SchemaFacts {
        is_selected: true,
        has_departed_topics: false,
        may_fail_back: config.is_failback,
        is_source_a_mirror: topic.may_be_read_only(),
        has_local_records: local_log.has_records(),
        has_separate_ranges: local_log.state.id_range() != source_log.state.id_range(),
    };
    Ok(facts.handling())
}

/// Describes the source topics that `config` selects, with their configs. Fails if one cannot be described.
async fn read_selected_topics(
    source: &Cluster,
    config: &MirrorConfig,
) -> Result<BTreeMap<String, SourceTopic>, MirrorError> {
    // The mirror may take such a topic over as soon as it is available, so a preview without it would be too low.
    let errors = source.refresh(None).await?;
    if let Some((topic, code)) = errors.iter().find(|(name, _)| config.topics.matches(name)) {
        return Err(format!("the source cannot describe topic {topic}: {}", code.name()).into());
    }

    let mut sources = BTreeMap::new();
    for topic in source.client.metadata().topics.values() {
        if !topic.internal && config.topics.matches(&topic.name) {
            sources.insert(topic.name.clone(), source_topic(topic, None));
        }
    }

    let rereads_all = true;
    read_source_configs(source, &mut sources, rereads_all).await?;
    Ok(sources)
}

fn partitions_of(image: &MetadataImage, topic: &str) -> Vec<TopicPartition> {
    let Some(local) = image.topics().by_name(topic) else {
        return Vec::new();
    };

    let indexes = local.partitions_from(0).map(|(index, _)| index);
    indexes
        .map(|index| TopicPartition::new(topic, index))
        .collect()
}

async fn list_offsets(
    cluster: &Cluster,
    partitions: &[TopicPartition],
    kind: OffsetKind,
) -> Offsets {
    let mut by_leader = cluster.by_leader(partitions);
    cluster.list_offsets(&mut by_leader, kind).await
}

/// The offsets of one partition that decide what a failback keeps.
struct LogBounds {
    /// The log start offset on this cluster.
    start: i64,
    /// The first offset on this cluster that is not only in tiered storage.
    local_start: i64,
    /// The high watermark on this cluster.
    end: i64,
    /// The log start offset at the source.
    source_start: i64,
}

/// The two clusters, and the offsets of the partitions that both have. Unavailable partitions have no offsets.
struct LogComparison<'a> {
    config: &'a MirrorConfig,
    local: &'a Cluster,
    source: &'a Cluster,
    starts: Offsets,
    local_starts: Offsets,
    ends: Offsets,
    source_starts: Offsets,
}

impl<'a> LogComparison<'a> {
    /// Lists the offsets of the `existing` partitions on both clusters.
    async fn read(
        config: &'a MirrorConfig,
        local: &'a Cluster,
        source: &'a Cluster,
        existing: &[TopicPartition],
    ) -> Self {
        Self {
            config,
            local,
            source,
            starts: list_offsets(local, existing, OffsetKind::LogStart).await,
            local_starts: list_offsets(local, existing, OffsetKind::LocalStart).await,
            ends: list_offsets(local, existing, OffsetKind::HighWatermark).await,
            source_starts: list_offsets(source, existing, OffsetKind::LogStart).await,
        }
    }

    /// Describes the partitions of the existing topics that `plan` takes over.
    async fn describe_takeovers(
        &self,
        plan: &TopicPlan,
        image: &MetadataImage,
    ) -> Vec<PreviewedPartition<'static>> {
        let mut taken_over = Vec::new();
        for change in &plan.changes {
            if change.action == MirrorTopicAction::Attach.name() {
                taken_over.extend(partitions_of(image, &change.name));
            }
        }

        stream::iter(&taken_over)
            .map(|partition| self.describe(partition))
            .buffered(MAX_CONCURRENT_COMPARISONS)
            .collect()
            .await
    }

    async fn describe(&self, partition: &TopicPartition) -> PreviewedPartition<'static> {
        let mut described = PreviewedPartition {
            topic: partition.topic.to_string().into(),
            partition_index: partition.partition.0,
            log_start_offset: self.starts.get(partition).copied().unwrap_or(-1),
            log_end_offset: self.ends.get(partition).copied().unwrap_or(-1),
            ..PreviewedPartition::default()
        };

        match self.kept_offsets(partition).await {
            Ok(kept) => {
                described.first_kept_offset = kept.start;
                described.truncation_offset = kept.end;
            }
            Err(reason) => described.reason = reason.to_string().into(),
        }
        described
    }

    /// Returns the offsets of the local records that a failback would keep.
    async fn kept_offsets(&self, partition: &TopicPartition) -> Result<Range<i64>, MirrorError> {
        let LogBounds {
            start,
            local_start,
            end,
            source_start,
        } = self.bounds(partition)?;
        if start >= end {
            return Ok(end..end);
        }

        let common_end = self.common_end(partition).await?.min(end);
        let topic = &*partition.topic;
        let has_own_retention = self.config.standby_retention_ms(topic).is_some();
        let is_tiered = start < local_start;

        // If the logs end together, the local records conflict with none that the source still has.
        let ends_with_source = end == source_start && common_end == end;
        if has_own_retention && ends_with_source {
            return Ok(start..end);
        }

        // The common records are already deleted on one of the clusters, so alignment would restart the log.
        let must_restart = common_end <= source_start.max(start);
        if must_restart {
            if has_own_retention && start < source_start {
                return Err("the partition would fail: it must be copied again, despite standby.retention.ms".into());
            }
            if is_tiered && self.config.sets_records_aside {
                return Err(
                    "the partition would fail: its records in tiered storage cannot be set aside"
                        .into(),
                );
            }
            return Ok(start..start);
        }

        if common_end < end && common_end <= local_start {
            let reason = format!(
                "the partition would fail: the source lacks offsets {common_end} to {}, which are in tiered storage",
                end - 1
            );
            return Err(reason.into());
        }

        if has_own_retention {
            Ok(start..common_end)
        } else {
            Ok(start.max(source_start)..common_end)
        }
    }

    /// Returns the listed offsets of a partition. Fails if it is unavailable on either cluster.
    fn bounds(&self, partition: &TopicPartition) -> Result<LogBounds, MirrorError> {
        let unavailable_here = "the partition is unavailable on this cluster";
        let unavailable_at_source = "the partition is unavailable at the source";

        Ok(LogBounds {
            start: *self.starts.get(partition).ok_or(unavailable_here)?,
            local_start: *self.local_starts.get(partition).ok_or(unavailable_here)?,
            end: *self.ends.get(partition).ok_or(unavailable_here)?,
            source_start: *self
                .source_starts
                .get(partition)
                .ok_or(unavailable_at_source)?,
        })
    }

    /// Returns the end of the last leader epoch that both logs have.
    async fn common_end(&self, partition: &TopicPartition) -> Result<i64, MirrorError> {
        let mut epoch = i32::MAX;

        for _ in 0..MAX_COMPARED_EPOCHS {
            let local = epoch_end(self.local, partition, epoch).await?;
            let source = epoch_end(self.source, partition, local.epoch).await?;
            if source.epoch >= local.epoch {
                return Ok(local.offset.min(source.offset));
            }
            epoch = source.epoch;
        }

        Err("the two logs differ in too many leader epochs to compare".into())
    }
}

/// A leader epoch, and the offset at which it ends.
struct EpochEnd {
    epoch: i32,
    offset: i64,
}

/// Returns the last epoch of a partition's log that is at most `epoch`.
async fn epoch_end(
    cluster: &Cluster,
    name: &TopicPartition,
    epoch: i32,
) -> Result<EpochEnd, MirrorError> {
    let metadata = cluster.client.metadata();
    let current = metadata
        .partition(&name.topic, name.partition.0)
        .ok_or("the partition no longer exists")?;

    let partition = OffsetForLeaderPartition {
        partition: name.partition.0,
        current_leader_epoch: current.leader_epoch,
        // A leader reports no end offset for an epoch above its own.
        leader_epoch: epoch.min(current.leader_epoch),
        ..OffsetForLeaderPartition::default()
    };
    let request = OffsetForLeaderEpochRequest {
        replica_id: CONSUMER_REPLICA_ID,
        topics: vec![OffsetForLeaderTopic {
            topic: (*name.topic).into(),
            partitions: vec![partition],
            ..OffsetForLeaderTopic::default()
        }],
        ..OffsetForLeaderEpochRequest::default()
    };

    let frame = cluster.send(current.leader, &request).await?;
    let response = frame.decode()?;

    let mut results = response.topics.iter().flat_map(|topic| &topic.partitions);
    let result = results.next().ok_or("the response omits the partition")?;
    check_code("OffsetForLeaderEpoch", result.error_code)?;
    if result.leader_epoch < 0 || result.end_offset < 0 {
        return Err("a leader does not know its log's leader epochs".into());
    }

    Ok(EpochEnd {
        epoch: result.leader_epoch,
        offset: result.end_offset,
    })
}
