//! Mirrors: their lifecycle, and the topics that they keep read-only (`docs/rfcs/0004-mirroring.md`).
//!
//! The leader epoch of a mirrored partition stays at least [`LeaderEpoch::CLUSTER_GAP`] above the epochs of its
//! batches. It jumps by that much again whenever a topic becomes read-only or writable.

mod cutover;

use crate::resource_types::TOPIC_RESOURCE_TYPE;
use crate::restore::skip_producer_ids_record;
use crate::{Controller, ControllerResult, VersionedRecord};
use config::MirrorConfig;
use metadata::{
    MIRROR_LINK_RESOURCE_TYPE, MIRROR_RESOURCE_TYPE, MIRROR_STATE_TOPIC, Mirror, MirrorLink,
    PartitionRegistration, TopicImage, check_topic_name, partition_record,
};
use protocol::messages::alter_mirror_request::AlterMirrorRequest;
use protocol::messages::alter_mirror_response::AlterMirrorResponse;
use protocol::messages::alter_mirror_topics_request::{
    AlterMirrorTopicsRequest, MirrorTopicChange,
};
use protocol::messages::alter_mirror_topics_response::{
    AlterMirrorTopicsResponse, MirrorTopicFailure,
};
use protocol::messages::create_partitions_request::CreatePartitionsTopic;
use protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use protocol::mirror::{CutoverKind, MirrorOperation, MirrorState, MirrorTopicAction};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use types::{ApiError, ErrorCode, LeaderEpoch, ProducerId, Uuid};

const MAX_MIRRORS: usize = 100;
/// The number of links above which new topics no longer keep the source's topic ID. This bounds the links that outlive
/// their topics.
const MAX_RETAINED_LINKS: usize = 100_000;
/// The number of elections that the source can have before the local leader epoch must be raised again.
const EPOCH_HEADROOM: i32 = 1_000;
/// The highest leader epoch that mirroring may set. It leaves room for a cutover and for ordinary elections.
const MAX_MIRROR_EPOCH: i32 = 2_000_000_000;
/// The ranges of producer IDs from which a cluster with a mirror draws one, in units of [`ProducerId::RESTORE_GAP`].
/// All IDs are below 2^53, so they stay exact in JSON and JavaScript.
const PRIVATE_PRODUCER_ID_RANGES: Range<i64> = 1 << 16..1 << 20;

type Configs = BTreeMap<String, String>;

/// The state that the topics of one AlterMirrorTopics request share.
struct TopicChangeContext {
    mirror: Mirror,
    config: MirrorConfig,
    partition_budget: usize,
    keeps_topic_ids: bool,
    new_topic_ids: BTreeSet<Uuid>,
}

/// Returns a mirror's settings after the changes in `request`.
///
/// # Errors
///
/// Returns INVALID_CONFIG if the result is invalid.
pub fn merged_mirror_settings(
    mut settings: Configs,
    request: &AlterMirrorRequest<'_>,
) -> Result<(Configs, MirrorConfig), ApiError> {
    for setting in &request.settings {
        if setting.value.is_none() && config::is_mirror_setting(&setting.name) {
            settings.remove(&*setting.name);
        } else {
            settings.insert(
                setting.name.to_string(),
                setting.value.as_deref().unwrap_or_default().to_owned(),
            );
        }
    }

    let config = MirrorConfig::parse(&settings)
        .map_err(|error| ApiError::new(ErrorCode::InvalidConfig, error))?;
    Ok((settings, config))
}

impl Controller {
    /// Handles AlterMirror.
    pub(crate) fn alter_mirror(
        &mut self,
        request: &AlterMirrorRequest<'_>,
    ) -> Result<ControllerResult<AlterMirrorResponse<'static>>, ApiError> {
        let operation = MirrorOperation::from_name(&request.operation)
            .ok_or_else(|| invalid("unknown operation"))?;
        self.image.check_mirror_is_readable(&request.name)?;

        let records = match operation {
            MirrorOperation::Create => self.create_mirror(request)?,
            MirrorOperation::PreviewCreate => {
                return Err(invalid("only a broker can preview a mirror"));
            }
            MirrorOperation::Delete => self.delete_mirror(request)?,
            MirrorOperation::Alter => self.alter_mirror_settings(request)?,
            MirrorOperation::Pause => self.set_mirror_state(request, MirrorState::Paused)?,
            MirrorOperation::Resume => self.set_mirror_state(request, MirrorState::Mirroring)?,
            MirrorOperation::Promote
            | MirrorOperation::PromoteTopics
            | MirrorOperation::Failover
            | MirrorOperation::FailoverTopics => self.start_cutover(request, operation)?,
        };

        Ok(ControllerResult {
            records,
            response: AlterMirrorResponse::default(),
        })
    }

    /// Returns the records that create a mirror. Every broker must run Thalweg.
    fn create_mirror(
        &mut self,
        request: &AlterMirrorRequest<'_>,
    ) -> Result<Vec<VersionedRecord>, ApiError> {
        check_topic_name(&request.name)
            .map_err(|error| invalid(format!("Mirror name is invalid: {}", error.violation)))?;
        if self.image.mirror(&request.name).is_some() {
            let reason = format!("mirror {} already exists", request.name);
            return Err(ApiError::new(ErrorCode::DuplicateResource, reason));
        }
        if self.image.mirrors().count() >= MAX_MIRRORS {
            return Err(invalid(format!(
                "a cluster can have at most {MAX_MIRRORS} mirrors"
            )));
        }

        for broker in self.image.brokers() {
            if !crate::is_thalweg_incarnation(broker.record.incarnation_id) {
                return Err(invalid(format!(
                    "broker {} runs Apache Kafka, which cannot host a mirror",
                    broker.node()
                )));
            }
        }

        let id = self.random_uuid();
        let (settings, _) = merged_mirror_settings(Configs::new(), request)?;
        let source_cluster_id = request.source_cluster_id.to_string();
        let mirror = Mirror::new(request.name.to_string(), id, source_cluster_id, settings);

        let mut records = self.mirror_records(mirror);
        records.extend(self.private_producer_ids_record());
        Ok(records)
    }

    /// Returns the record that moves this cluster's producer IDs to a random range, unless they are in one already.
    ///
    /// A producer of the source may reach this cluster after a cutover. If another producer had the same ID here, the
    /// records of one of them would be acknowledged and dropped as duplicates. The range is random because the source
    /// may have been the destination of a mirror too.
    fn private_producer_ids_record(&mut self) -> Option<VersionedRecord> {
        let Range { start, end } = PRIVATE_PRODUCER_ID_RANGES;
        if self.image.next_producer_id() >= start * ProducerId::RESTORE_GAP {
            return None;
        }

        let range = start + self.rng.below(end.abs_diff(start)).cast_signed();
        Some(skip_producer_ids_record(range * ProducerId::RESTORE_GAP))
    }

    /// Returns the records that merge the requested settings into those of a mirror whose cutover has not begun.
    fn alter_mirror_settings(
        &self,
        request: &AlterMirrorRequest<'_>,
    ) -> Result<Vec<VersionedRecord>, ApiError> {
        // A cutover waits if it cannot set records aside, so the operator must be able to give them up.
        let only_sets_aside =
            matches!(&request.settings[..], [only] if only.name == config::SET_ASIDE_SETTING);
        let mut mirror = self.find_mirror(&request.name)?;
        let is_allowed_in_cutover = only_sets_aside && mirror.state == MirrorState::Stopping;
        if !is_allowed_in_cutover {
            mirror = self.mirror_before_cutover(&request.name)?;
        }

        let sets_failback = request
            .settings
            .iter()
            .any(|setting| setting.name == "failback");
        if sets_failback {
            return Err(invalid("failback can only be set when a mirror is created"));
        }

        let (settings, _) = merged_mirror_settings(mirror.settings.clone(), request)?;
        Ok(self.mirror_records(Mirror { settings, ..mirror }))
    }

    /// Pauses or resumes all topics, which cancels a cutover that is still waiting.
    fn set_mirror_state(
        &self,
        request: &AlterMirrorRequest<'_>,
        state: MirrorState,
    ) -> Result<Vec<VersionedRecord>, ApiError> {
        let mut mirror = self.mirror_before_cutover(&request.name)?;

        mirror.state = state;
        mirror.selection.clear();
        mirror.cutover = CutoverKind::Promotion;

        Ok(self.mirror_records(mirror))
    }

    /// Returns the records that delete a mirror, release its reserved topics, and delete its read-only topics. Fails if
    /// there is a read-only topic that may not be deleted.
    fn delete_mirror(
        &self,
        request: &AlterMirrorRequest<'_>,
    ) -> Result<Vec<VersionedRecord>, ApiError> {
        let Mirror { name, settings, .. } = self.find_mirror(&request.name)?;

        let mut topic_records = Vec::new();
        for (topic, link) in self.image.mirrored_topics(&name) {
            if link.is_reserved {
                topic_records.extend(self.link_records(topic.id(), &link.released()));
                continue;
            }

            if !request.delete_topics {
                return Err(invalid(format!(
                    "mirror {name} still has read-only topics, such as {}. Promote it or fail over to keep them, or \
                     delete them with --delete-topics",
                    topic.name()
                )));
            }
            if !self.settings.delete_topic_enable {
                return Err(ApiError::new(
                    ErrorCode::TopicDeletionDisabled,
                    "Topic deletion is disabled.",
                ));
            }
            topic_records.extend(self.topic_removal_records(topic.id()));
        }

        // Brokers set aside the topics that are removed after their mirror. The order is in the metadata log, so it
        // also reaches a broker that is down now.
        let mirror_records = self.config_records(MIRROR_RESOURCE_TYPE, &name, &Configs::new());
        if config::sets_records_aside(&settings) {
            Ok([mirror_records, topic_records].concat())
        } else {
            Ok([topic_records, mirror_records].concat())
        }
    }

    fn find_mirror(&self, name: &str) -> Result<Mirror, ApiError> {
        let missing = || ApiError::new(ErrorCode::ResourceNotFound, "the mirror does not exist");
        self.image.mirror(name).ok_or_else(missing)
    }

    fn mirror_before_cutover(&self, name: &str) -> Result<Mirror, ApiError> {
        let mirror = self.find_mirror(name)?;
        if mirror.state == MirrorState::Stopping || mirror.state.is_finished() {
            return Err(invalid(format!(
                "mirror {name} is {} and can no longer be changed",
                mirror.state.name()
            )));
        }
        Ok(mirror)
    }

    fn mirror_records(&self, mut mirror: Mirror) -> Vec<VersionedRecord> {
        mirror.version += 1;
        self.config_records(MIRROR_RESOURCE_TYPE, &mirror.name, &mirror.to_configs())
    }

    fn link_records(&self, topic_id: Uuid, link: &MirrorLink) -> Vec<VersionedRecord> {
        self.config_records(
            MIRROR_LINK_RESOURCE_TYPE,
            &topic_id.to_string(),
            &link.to_configs(),
        )
    }

    /// Fails if a user's change to a topic would be overwritten by its mirror.
    pub(crate) fn check_mirrored_configs(
        &self,
        topic: &str,
        before: &Configs,
        after: &Configs,
    ) -> Result<(), ApiError> {
        let link = self.image.active_mirror_link(topic);
        // The mirror cannot read the source's configs, so the operator sets them on this cluster.
        if link.is_some_and(|link| link.has_unknown_configs) {
            return Ok(());
        }

        let mirror_name = self.image.mirror_of_topic(topic);
        let Some(mirror) = mirror_name.and_then(|name| self.image.mirror(&name)) else {
            return Ok(());
        };
        let config = MirrorConfig::parse(&mirror.settings).map_err(invalid)?;

        for key in before.keys().chain(after.keys()) {
            let is_changed = before.get(key) != after.get(key);
            if is_changed && config.topic_configs.matches(key) {
                let reason = format!(
                    "Mirror {} copies {key} from the source. Change it there, or add it to the \
                     mirror's topic.properties.exclude.",
                    mirror.name
                );
                return Err(ApiError::new(ErrorCode::PolicyViolation, reason));
            }
        }

        Ok(())
    }

    /// Handles AlterMirrorTopics. Each topic succeeds or fails separately.
    pub(crate) fn alter_mirror_topics(
        &mut self,
        request: &AlterMirrorTopicsRequest<'_>,
    ) -> Result<ControllerResult<AlterMirrorTopicsResponse<'static>>, ApiError> {
        let mirror = self.find_mirror(&request.mirror)?;
        let is_stale = mirror.id != request.mirror_id || mirror.version != request.mirror_version;
        if is_stale || self.is_coordinator_fenced(request.coordinator_epoch) {
            let reason = "the mirror or its coordinator has changed";
            return Err(ApiError::new(ErrorCode::InvalidUpdateVersion, reason));
        }

        let mut result = ControllerResult::response_only(AlterMirrorTopicsResponse::default());
        if request.advance_cutover {
            result.records = self.advance_cutover(mirror)?;
            return Ok(result);
        }

        let mut context = self.topic_change_context(mirror)?;
        let mut collision_keys = BTreeSet::new();
        for change in &request.topics {
            // Names that differ only in `.` and `_` collide. The image cannot reveal that for two topics that this
            // request creates.
            let is_first = collision_keys.insert(change.name.replace('.', "_"));
            let outcome = if is_first {
                self.change_mirror_topic(&mut context, change)
            } else {
                Err(invalid(
                    "the topic's name collides with another one in the request",
                ))
            };

            match outcome {
                Ok(records) => result.records.extend(records),
                Err(error) => result.response.failures.push(MirrorTopicFailure {
                    topic: change.name.to_string().into(),
                    reason: error.message,
                    ..MirrorTopicFailure::default()
                }),
            }
        }

        Ok(result)
    }

    /// Returns whether a later mirror coordinator has taken over. A negative epoch is never fenced.
    fn is_coordinator_fenced(&self, coordinator_epoch: i32) -> bool {
        let state_topic = self.image.topics().by_name(MIRROR_STATE_TOPIC);
        match state_topic.and_then(|topic| topic.partition(0)) {
            Some(partition) => (0..partition.leader_epoch.0).contains(&coordinator_epoch),
            None => false,
        }
    }

    fn topic_change_context(&self, mirror: Mirror) -> Result<TopicChangeContext, ApiError> {
        let config = MirrorConfig::parse(&mirror.settings).map_err(invalid)?;
        let links = self.image.config_resources(MIRROR_LINK_RESOURCE_TYPE);

        Ok(TopicChangeContext {
            config,
            mirror,
            partition_budget: crate::topics::MAX_PARTITIONS_PER_REQUEST,
            keeps_topic_ids: links.count() < MAX_RETAINED_LINKS,
            new_topic_ids: BTreeSet::new(),
        })
    }

    /// Returns the records of one action on a topic. Fails if the action does not fit the topic's current link.
    fn change_mirror_topic(
        &mut self,
        context: &mut TopicChangeContext,
        change: &MirrorTopicChange<'_>,
    ) -> Result<Vec<VersionedRecord>, ApiError> {
        let action = MirrorTopicAction::from_name(&change.action)
            .ok_or_else(|| invalid("unknown action"))?;
        let new_link = self.new_link(&context.mirror, change, action);
        if action == MirrorTopicAction::Create {
            return self.create_mirror_topic(context, change, &new_link);
        }

        let topic = match self.image.topics().by_name(&change.name) {
            Some(topic) if topic.id() == change.topic_id => topic.clone(),
            _ => return Err(invalid("the topic was deleted")),
        };
        let active_link = self.image.active_mirror_link(&change.name);
        if let Some(link) = &active_link
            && link.mirror != new_link.mirror
        {
            return Err(invalid("the topic belongs to another mirror"));
        }

        let is_reserved = active_link.as_ref().is_some_and(|link| link.is_reserved);
        let is_unlinked = active_link.is_none();

        match (action, active_link) {
            (MirrorTopicAction::Reserve, None) => Ok(self.reserve_topic(&topic, new_link)),
            (MirrorTopicAction::Attach, _) if is_unlinked || is_reserved => {
                let min_epoch = epoch_above(change.source_leader_epoch)?;
                self.relink(&topic, &new_link, min_epoch)
            }
            // Partitions go first and alone, so that a config that this cluster rejects does not keep their records
            // out.
            (MirrorTopicAction::Update, Some(_)) if lacks_partitions(&topic, change) => {
                self.add_mirror_partitions(context, change)
            }
            (MirrorTopicAction::Update, Some(link)) => {
                self.update_mirror_configs(context, change, &topic, link)
            }
            (MirrorTopicAction::RaiseEpochs, Some(_)) => self.raise_listed_epochs(change, &topic),
            (MirrorTopicAction::Close | MirrorTopicAction::Open, Some(mut link)) => {
                link.needs_authorizer = action == MirrorTopicAction::Close;
                Ok(self.link_records(topic.id(), &link))
            }
            (MirrorTopicAction::Release, Some(link)) if link.is_reserved => {
                Ok(self.link_records(topic.id(), &link.released()))
            }
            (MirrorTopicAction::Release, Some(link)) if lists_current_epochs(change, &topic) => {
                self.release_topic(change, &topic, &link)
            }
            _ => Err(invalid("the topic or one of its leaders has just changed")),
        }
    }

    /// Returns the link that a topic has after `action` has created, reserved or attached it.
    fn new_link(
        &self,
        mirror: &Mirror,
        change: &MirrorTopicChange<'_>,
        action: MirrorTopicAction,
    ) -> MirrorLink {
        MirrorLink {
            mirror: Some(mirror.name.clone()),
            source_topic_id: change.source_topic_id,
            is_reserved: action == MirrorTopicAction::Reserve,
            is_failback: action == MirrorTopicAction::Attach
                && self.image.mirror_of_topic(&change.name).is_none(),
            has_unknown_configs: action == MirrorTopicAction::Create && change.has_unknown_configs,
            needs_authorizer: false,
        }
    }

    /// Returns the records that link a reserved topic to its mirror.
    fn reserve_topic(&self, topic: &TopicImage, mut link: MirrorLink) -> Vec<VersionedRecord> {
        // The source topic is recorded only once it is certain that the two topics share their history.
        link.source_topic_id = match self.image.mirror_link(topic.id()) {
            Some(previous) => previous.source_topic_id,
            None => Uuid::ZERO,
        };

        self.link_records(topic.id(), &link)
    }

    /// Raises the leader epochs of the listed partitions above the source's. Skips a partition whose epoch is no longer
    /// the listed one.
    fn raise_listed_epochs(
        &self,
        change: &MirrorTopicChange<'_>,
        topic: &TopicImage,
    ) -> Result<Vec<VersionedRecord>, ApiError> {
        let min_epoch = epoch_above(change.source_leader_epoch)?;

        let mut records = Vec::new();
        for (index, listed_epoch) in listed_epochs(change) {
            if let Some(partition) = topic.partition(index)
                && partition.leader_epoch == listed_epoch
            {
                records.push(self.raised_epoch_record(topic, index, 1, min_epoch)?);
            }
        }
        Ok(records)
    }

    /// Returns the records that create the read-only copy of a source topic.
    fn create_mirror_topic(
        &mut self,
        context: &mut TopicChangeContext,
        change: &MirrorTopicChange<'_>,
        link: &MirrorLink,
    ) -> Result<Vec<VersionedRecord>, ApiError> {
        let derived_factor = self.derived_replication_factor(change.replication_factor);
        let configs = change.configs.iter().map(|config| CreatableTopicConfig {
            name: config.name.clone(),
            value: Some(config.value.clone()),
            ..CreatableTopicConfig::default()
        });
        let topic = CreatableTopic {
            name: change.name.clone(),
            num_partitions: change.partition_count,
            replication_factor: context.config.replication_factor.unwrap_or(derived_factor),
            configs: configs.collect(),
            ..CreatableTopic::default()
        };
        let plan = self.plan_topic(&topic, &self.topic_policy(), &mut context.partition_budget)?;

        let topic_id = if self.may_keep_source_id(context, change) {
            // The image does not have this topic yet, so remember its ID for the rest of the request.
            context.new_topic_ids.insert(change.source_topic_id);
            change.source_topic_id
        } else {
            self.random_uuid()
        };
        let epoch = epoch_above(change.source_leader_epoch)?;

        let mut records = self.link_records(topic_id, link);
        records.extend(self.new_topic_records(&topic.name, topic_id, &plan, epoch));
        Ok(records)
    }

    /// Returns the source's replication factor, limited to the number of usable brokers, but at least the default.
    fn derived_replication_factor(&self, source_factor: i16) -> i16 {
        let usable = self.image.uncordoned_brokers();
        let broker_count = i16::try_from(usable.count()).unwrap_or(i16::MAX);

        source_factor
            .min(broker_count)
            .max(self.settings.default_replication_factor)
    }

    /// Returns whether a new topic may have the ID of its source topic. Brokers and tiered storage assume that the ID
    /// of a deleted topic never returns.
    fn may_keep_source_id(
        &self,
        context: &TopicChangeContext,
        change: &MirrorTopicChange<'_>,
    ) -> bool {
        let source_id = change.source_topic_id;
        if !context.keeps_topic_ids || source_id <= Uuid::METADATA_TOPIC {
            return false;
        }

        // A source topic whose epochs show that it was mirrored itself may have got its ID from this cluster.
        if change.source_leader_epoch >= LeaderEpoch::CLUSTER_GAP {
            return false;
        }

        self.image.topics().by_id(source_id).is_none()
            && self.image.mirror_link(source_id).is_none()
            && !context.new_topic_ids.contains(&source_id)
    }

    /// Returns the records that give a topic the partition count of its source.
    fn add_mirror_partitions(
        &mut self,
        context: &mut TopicChangeContext,
        change: &MirrorTopicChange<'_>,
    ) -> Result<Vec<VersionedRecord>, ApiError> {
        let policy = self.topic_policy();
        let requested = CreatePartitionsTopic {
            name: change.name.clone(),
            count: change.partition_count,
            assignments: None,
            ..Default::default()
        };
        let epoch = epoch_above(change.source_leader_epoch)?;

        self.add_partitions(&requested, &policy, &mut context.partition_budget, epoch)
    }

    /// Returns the records that give a topic the configs of its source, and note in its link whether those are known.
    fn update_mirror_configs(
        &self,
        context: &TopicChangeContext,
        change: &MirrorTopicChange<'_>,
        topic: &TopicImage,
        mut link: MirrorLink,
    ) -> Result<Vec<VersionedRecord>, ApiError> {
        let policy = self.topic_policy();
        let before = self.current_configs(TOPIC_RESOURCE_TYPE, topic.name());
        let configs = if change.has_unknown_configs {
            with_fallback_configs(before.clone(), change)
        } else {
            with_source_configs(before.clone(), change, &context.config)
        };

        self.check_values(TOPIC_RESOURCE_TYPE, topic.name(), &configs)?;
        self.check_topic_config_change(&policy, topic.name(), &before, &configs)?;

        link.has_unknown_configs = change.has_unknown_configs;
        let mut records = self.config_records(TOPIC_RESOURCE_TYPE, topic.name(), &configs);
        records.extend(self.link_records(topic.id(), &link));
        Ok(records)
    }

    /// Makes a topic writable, and sets the configs in `change` in the same batch. No topic policy applies to them,
    /// because a policy must neither block a failover nor make it delete records.
    fn release_topic(
        &self,
        change: &MirrorTopicChange<'_>,
        topic: &TopicImage,
        link: &MirrorLink,
    ) -> Result<Vec<VersionedRecord>, ApiError> {
        let mut records = Vec::new();

        if !change.configs.is_empty() {
            let mut configs = self.current_configs(TOPIC_RESOURCE_TYPE, topic.name());
            for config in &change.configs {
                configs.insert(config.name.to_string(), config.value.to_string());
            }

            self.check_values(TOPIC_RESOURCE_TYPE, topic.name(), &configs)?;
            records = self.config_records(TOPIC_RESOURCE_TYPE, topic.name(), &configs);
        }

        // Relinking raises each leader epoch anyway, so no minimum is needed.
        let min_epoch = LeaderEpoch(0);
        records.extend(self.relink(topic, &link.released(), min_epoch)?);
        Ok(records)
    }

    /// Replaces a topic's link, and moves all its partitions past a gap in their leader epochs.
    fn relink(
        &self,
        topic: &TopicImage,
        link: &MirrorLink,
        min_epoch: LeaderEpoch,
    ) -> Result<Vec<VersionedRecord>, ApiError> {
        let mut records = Vec::new();
        for (index, _) in topic.partitions_from(0) {
            let raised =
                self.raised_epoch_record(topic, index, LeaderEpoch::CLUSTER_GAP, min_epoch)?;
            records.push(raised);
        }

        records.extend(self.link_records(topic.id(), link));
        Ok(records)
    }

    /// Returns the record that raises a leader epoch by `step`, or to `min_epoch` if that is higher. It restates the
    /// whole partition, because a partition change record can only add 1.
    fn raised_epoch_record(
        &self,
        topic: &TopicImage,
        index: i32,
        step: i32,
        min_epoch: LeaderEpoch,
    ) -> Result<VersionedRecord, ApiError> {
        let before = topic
            .partition(index)
            .expect("the caller has found the partition");
        let Some(raised) = before.leader_epoch.0.checked_add(step) else {
            return Err(invalid("leader epochs are exhausted"));
        };

        let partition = PartitionRegistration {
            leader_epoch: LeaderEpoch(raised).max(min_epoch),
            partition_epoch: before.partition_epoch.saturating_add(1),
            ..before.clone()
        };

        let version = self.metadata_version();
        let record = partition_record(topic.id(), index, &partition, version);
        Ok((record.into(), version.partition_version()))
    }
}

/// Returns the leader epoch that `change` lists for each partition index.
fn listed_epochs(change: &MirrorTopicChange<'_>) -> BTreeMap<i32, LeaderEpoch> {
    change
        .partitions
        .iter()
        .map(|listed| (listed.partition_index, LeaderEpoch(listed.leader_epoch)))
        .collect()
}

/// Returns whether `change` lists every partition of `topic` with its current leader epoch.
fn lists_current_epochs(change: &MirrorTopicChange<'_>, topic: &TopicImage) -> bool {
    let listed = listed_epochs(change);
    topic
        .partitions_from(0)
        .all(|(index, partition)| listed.get(&index) == Some(&partition.leader_epoch))
}

/// Returns the leader epoch for a partition that stores batches of up to `source_epoch`.
fn epoch_above(source_epoch: i32) -> Result<LeaderEpoch, ApiError> {
    let epoch = source_epoch
        .max(0)
        .saturating_add(LeaderEpoch::CLUSTER_GAP + EPOCH_HEADROOM);
    if epoch > MAX_MIRROR_EPOCH {
        return Err(invalid(format!(
            "the source's leader epoch {source_epoch} is too large to mirror"
        )));
    }
    Ok(LeaderEpoch(epoch))
}

fn invalid(reason: impl ToString) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, reason.to_string())
}

/// Returns whether the source of `topic` has more partitions.
fn lacks_partitions(topic: &TopicImage, change: &MirrorTopicChange<'_>) -> bool {
    usize::try_from(change.partition_count).is_ok_and(|count| count > topic.partition_count())
}

/// Adds the configs in `change` that `configs` does not set. They only stand in for those of a source that cannot be
/// read, so they replace nothing.
fn with_fallback_configs(mut configs: Configs, change: &MirrorTopicChange<'_>) -> Configs {
    for config in &change.configs {
        configs
            .entry(config.name.to_string())
            .or_insert_with(|| config.value.to_string());
    }
    configs
}

/// Replaces all configs that `mirror` copies with those in `change`, so that one that the source no longer sets is
/// deleted here too.
fn with_source_configs(
    mut configs: Configs,
    change: &MirrorTopicChange<'_>,
    mirror: &MirrorConfig,
) -> Configs {
    configs.retain(|name, _| !mirror.topic_configs.matches(name));
    for config in &change.configs {
        configs.insert(config.name.to_string(), config.value.to_string());
    }
    configs
}
