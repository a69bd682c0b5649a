//! Creating and deleting topics and partitions.

use crate::configs::{config_record, invalid_config};
use crate::internal_topics::InternalTopic;
use crate::partition_change::LEADER_RECOVERED;
use crate::placement::{UsableBroker, assign_replicas};
use crate::reassignments::target_replication_factor;
use crate::resource_types::{ALL_BROKERS, BROKER_RESOURCE_TYPE, TOPIC_RESOURCE_TYPE};
use crate::topic_policy::{ActiveTopicPolicy, is_restored_from_backup};
use crate::{ChargeMutationQuota, Controller, ControllerResult, VersionedRecord};
use config::{ConfigOverrides, RestoreSource, describe_topic, validate_topic};
use metadata::{
    PartitionRegistration, TopicImage, check_topic_name, has_collision, partition_record,
};
use protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsRequest, CreatePartitionsTopic,
};
use protocol::messages::create_partitions_response::{
    CreatePartitionsResponse, CreatePartitionsTopicResult,
};
use protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use protocol::messages::create_topics_response::{
    CreatableTopicConfigs, CreatableTopicResult, CreateTopicsResponse,
};
use protocol::messages::delete_topics_request::DeleteTopicsRequest;
use protocol::messages::delete_topics_response::{DeletableTopicResult, DeleteTopicsResponse};
use protocol::messages::remove_topic_record::RemoveTopicRecord;
use protocol::messages::topic_record::TopicRecord;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::{ApiError, BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Uuid};

/// Maximum number of partitions that one request may create, so that its records fit in one batch of the metadata log.
pub(crate) const MAX_PARTITIONS_PER_REQUEST: usize = 10_000;
/// The partition count or replication factor of a request that does not specify one.
const UNSPECIFIED: i16 = -1;
/// The topic of the metadata log itself.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// A validated topic that is ready to be created.
pub(crate) struct ValidatedTopic {
    assignments: Vec<Vec<NodeId>>,
    configs: BTreeMap<String, String>,
}

/// An entry of a DeleteTopics request. A valid one has either a name or a nonzero ID.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct TopicReference {
    name: Option<String>,
    id: Uuid,
}

impl Controller {
    /// Handles CreateTopics. Each topic is charged to the mutation quota separately, even in validate-only mode.
    pub fn create_topics(
        &mut self,
        request: &CreateTopicsRequest<'_>,
        spend: ChargeMutationQuota<'_>,
    ) -> ControllerResult<CreateTopicsResponse<'static>> {
        let duplicates = duplicate_names(request.topics.iter().map(|topic| &*topic.name));
        let policy = self.topic_policy();
        let mut budget = MAX_PARTITIONS_PER_REQUEST;

        let mut records = Vec::new();
        let mut response = CreateTopicsResponse::default();
        let mut responded = BTreeSet::new();
        for topic in &request.topics {
            // A name that is listed more than once gets a single result, which is an error.
            let is_first = responded.insert(&*topic.name);
            if !is_first {
                continue;
            }

            let planned = if duplicates.contains(&*topic.name) {
                Err(duplicate_name_error())
            } else {
                self.plan_topic(topic, &policy, &mut budget)
            };
            let charged = planned.and_then(|plan| {
                spend(plan.assignments.len())?;
                Ok(plan)
            });

            let result = match charged {
                Ok(plan) => {
                    self.create_validated_topic(topic, plan, request.validate_only, &mut records)
                }
                Err(error) => creation_error_result(&topic.name, error),
            };
            response.topics.push(result);
        }

        ControllerResult { records, response }
    }

    /// Validates a new topic and assigns its replicas. Subtracts its partitions from the request's `budget`.
    pub(crate) fn plan_topic(
        &mut self,
        topic: &CreatableTopic<'_>,
        policy: &ActiveTopicPolicy,
        budget: &mut usize,
    ) -> Result<ValidatedTopic, ApiError> {
        self.check_new_topic_name(&topic.name)?;
        let mut configs = self.new_topic_configs(topic)?;

        let assignments = if topic.assignments.is_empty() {
            let factor = match topic.replication_factor {
                UNSPECIFIED => self.apply_default_replication(&topic.name, policy, &mut configs),
                factor => factor,
            };
            self.automatic_assignment(topic, factor, budget)?
        } else {
            self.manual_assignment(topic, budget)?
        };
        if let Some(internal) = InternalTopic::by_name(&topic.name)
            && let Some(required_count) = internal.partition_count()
            && usize::try_from(required_count) != Ok(assignments.len())
        {
            return Err(internal.partition_count_error());
        }

        self.check_new_topic(policy, &topic.name, &assignments, &configs)?;
        Ok(ValidatedTopic {
            assignments,
            configs,
        })
    }

    /// Checks that a topic name is valid, is not reserved, and neither equals nor collides with that of another topic.
    fn check_new_topic_name(&self, name: &str) -> Result<(), ApiError> {
        check_topic_name(name)
            .map_err(|error| ApiError::new(ErrorCode::InvalidTopicException, error.to_string()))?;
        if name == METADATA_TOPIC {
            let reason = format!("Creation of internal topic {METADATA_TOPIC} is prohibited.");
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }

        if self.image.topics().by_name(name).is_some() {
            let reason = format!("Topic '{name}' already exists.");
            return Err(ApiError::new(ErrorCode::TopicAlreadyExists, reason));
        }
        if let Some(other) = self.image.topics().colliding_name(name) {
            let reason = format!("Topic '{name}' collides with existing topic: {other}");
            return Err(ApiError::new(ErrorCode::InvalidTopicException, reason));
        }

        // An internal topic may not exist yet, and a colliding name would prevent its creation.
        for internal in InternalTopic::names() {
            if internal != name && has_collision(internal, name) {
                let reason = format!("Topic '{name}' collides with internal topic: {internal}");
                return Err(ApiError::new(ErrorCode::InvalidTopicException, reason));
            }
        }

        Ok(())
    }

    /// Returns the validated configs of a new topic, including those that an internal topic requires.
    fn new_topic_configs(
        &self,
        topic: &CreatableTopic<'_>,
    ) -> Result<BTreeMap<String, String>, ApiError> {
        let mut configs = BTreeMap::new();
        for config in &topic.configs {
            let Some(value) = &config.value else {
                let reason = format!(
                    "Null value not supported for topic configs: {}",
                    config.name
                );
                return Err(ApiError::new(ErrorCode::InvalidConfig, reason));
            };
            configs.insert(config.name.to_string(), value.to_string());
        }

        if let Some(internal) = InternalTopic::by_name(&topic.name) {
            internal.add_required_configs(&mut configs)?;
        }

        validate_topic(&configs).map_err(invalid_config)?;
        self.check_tiered_storage(&BTreeMap::new(), &configs)
            .map_err(invalid_config)?;
        Ok(configs)
    }

    /// Chooses `factor` replicas for each partition of a topic that has no manual assignment.
    fn automatic_assignment(
        &mut self,
        topic: &CreatableTopic<'_>,
        factor: i16,
        budget: &mut usize,
    ) -> Result<Vec<Vec<NodeId>>, ApiError> {
        let partitions = if topic.num_partitions == i32::from(UNSPECIFIED) {
            let required =
                InternalTopic::by_name(&topic.name).and_then(InternalTopic::partition_count);
            required.unwrap_or(self.settings.num_partitions)
        } else {
            topic.num_partitions
        };
        if partitions < 1 {
            let reason = "Number of partitions was set to an invalid non-positive value.";
            return Err(ApiError::new(ErrorCode::InvalidPartitions, reason));
        }

        if factor < 1 {
            let reason =
                "Replication factor must be larger than 0, or -1 to use the default value.";
            return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, reason));
        }

        charge_partition_budget(budget, partitions)?;
        self.place_partitions(partitions as usize, factor as usize)
    }

    /// Chooses `factor` replicas for each of `partitions` new partitions, among the brokers that are not cordoned.
    fn place_partitions(
        &mut self,
        partitions: usize,
        factor: usize,
    ) -> Result<Vec<Vec<NodeId>>, ApiError> {
        let usable = self.usable_brokers();

        if factor > usable.len() {
            let reason = format!(
                "The target replication factor of {factor} cannot be reached because only {} \
                 broker(s) are registered or some brokers have all their log directories cordoned.",
                usable.len()
            );
            return Err(placement_error(factor, &reason));
        }
        if usable.iter().all(|broker| broker.is_inactive) {
            let reason =
                "All brokers are currently fenced, or have all their log directories cordoned.";
            return Err(placement_error(factor, reason));
        }

        Ok(assign_replicas(&usable, partitions, factor, &mut self.rng))
    }

    fn usable_brokers(&self) -> Vec<UsableBroker> {
        self.image
            .uncordoned_brokers()
            .map(|broker| UsableBroker {
                node: broker.node(),
                rack: broker.record.rack.as_deref().map(str::to_owned),
                is_inactive: broker.is_fenced() || broker.is_shutting_down(),
            })
            .collect()
    }

    /// Validates the manual assignment of a new topic, and returns the replicas of each partition.
    fn manual_assignment(
        &self,
        topic: &CreatableTopic<'_>,
        budget: &mut usize,
    ) -> Result<Vec<Vec<NodeId>>, ApiError> {
        if topic.replication_factor != UNSPECIFIED || topic.num_partitions != i32::from(UNSPECIFIED)
        {
            let reason = "A manual partition assignment was specified, but numPartitions or \
                          replicationFactor was not set to -1.";
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }

        let partition_count = i32::try_from(topic.assignments.len()).unwrap_or(i32::MAX);
        charge_partition_budget(budget, partition_count)?;

        let mut by_index = BTreeMap::new();
        for assignment in &topic.assignments {
            let index = assignment.partition_index;
            let replicas = self.check_new_replicas(&assignment.broker_ids)?;
            if by_index.contains_key(&index) {
                let reason =
                    format!("Found multiple manual partition assignments for partition {index}");
                return Err(invalid_assignment(reason));
            }

            by_index.insert(index, replicas);
        }

        let is_consecutive = by_index.keys().copied().eq(0..partition_count);
        if !is_consecutive {
            let reason = "partitions should be a consecutive 0-based integer sequence";
            return Err(invalid_assignment(reason));
        }

        Ok(by_index.into_values().collect())
    }

    /// Validates a replica list: it must name one or more distinct, registered brokers, which may be fenced.
    pub(crate) fn check_replicas(&self, ids: &[i32]) -> Result<Vec<NodeId>, ApiError> {
        if ids.is_empty() {
            let reason = "The manual partition assignment includes an empty replica list.";
            return Err(invalid_assignment(reason));
        }

        let mut seen = BTreeSet::new();
        for id in ids {
            let is_first = seen.insert(id);
            if !is_first {
                return Err(invalid_assignment(format!(
                    "The manual partition assignment includes the broker {id} more than once."
                )));
            }
            if self.image.broker(NodeId(*id)).is_none() {
                return Err(invalid_assignment(format!(
                    "The manual partition assignment includes broker {id}, but no such broker is registered."
                )));
            }
        }

        Ok(ids.iter().copied().map(NodeId).collect())
    }

    /// Validates the manual assignment of a new partition, which also needs a broker that can lead it.
    fn check_new_replicas(&self, ids: &[i32]) -> Result<Vec<NodeId>, ApiError> {
        let replicas = self.check_replicas(ids)?;

        let has_active_broker = replicas.iter().any(|node| self.is_active_broker(*node));
        if !has_active_broker {
            let reason = "All brokers specified in the manual partition assignment are fenced or \
                          in controlled shutdown.";
            return Err(invalid_assignment(reason));
        }

        Ok(replicas)
    }

    /// Returns whether a broker is registered, unfenced and not shutting down.
    fn is_active_broker(&self, node: NodeId) -> bool {
        self.image.is_isr_eligible(node, BrokerEpoch::NONE)
    }

    /// Adds the records of a topic to `records`, unless `validate_only` is set. Returns the topic's result.
    fn create_validated_topic(
        &mut self,
        topic: &CreatableTopic<'_>,
        plan: ValidatedTopic,
        validate_only: bool,
        records: &mut Vec<VersionedRecord>,
    ) -> CreatableTopicResult<'static> {
        // As in Kafka, a topic ID is returned even in validate-only mode.
        let topic_id = self.random_uuid();

        if !validate_only {
            // A topic that is restored from a backup contains batches that carry the original topic's leader epochs.
            // Its partitions therefore start at the leader epoch from the topic's restore config, rather than at 0.
            let restore_config = plan.configs.get(RestoreSource::CONFIG_NAME);
            let epoch = match restore_config.map(|text| text.parse::<RestoreSource>()) {
                Some(Ok(source)) => source.leader_epoch,
                Some(Err(_)) | None => LeaderEpoch(0),
            };
            records.extend(self.new_topic_records(&topic.name, topic_id, &plan, epoch));
        }

        CreatableTopicResult {
            name: Cow::Owned(topic.name.to_string()),
            topic_id,
            error_message: None,
            num_partitions: i32::try_from(plan.assignments.len()).unwrap_or(i32::MAX),
            replication_factor: match plan.assignments.first() {
                Some(replicas) => replicas.len() as i16,
                None => UNSPECIFIED,
            },
            configs: Some(self.describe_topic_configs(&plan.configs)),
            ..CreatableTopicResult::default()
        }
    }

    /// Returns the records that create a topic with its configs and partitions, which start at leader epoch `epoch`.
    pub(crate) fn new_topic_records(
        &self,
        name: &str,
        topic_id: Uuid,
        plan: &ValidatedTopic,
        epoch: LeaderEpoch,
    ) -> Vec<VersionedRecord> {
        let topic_record = TopicRecord {
            name: Cow::Owned(name.to_owned()),
            topic_id,
            ..TopicRecord::default()
        };
        let mut records = vec![(topic_record.into(), 0)];

        for (key, value) in &plan.configs {
            records.push(config_record(TOPIC_RESOURCE_TYPE, name, key, Some(value)));
        }
        for (replicas, index) in plan.assignments.iter().zip(0..) {
            records.push(self.new_partition(topic_id, index, replicas, epoch));
        }

        records
    }

    /// Returns the records that delete a topic. Its mirror link remains only if it reserves the source's topic ID.
    pub(crate) fn topic_removal_records(&self, topic_id: Uuid) -> Vec<VersionedRecord> {
        let removal = RemoveTopicRecord {
            topic_id,
            ..RemoveTopicRecord::default()
        };
        let mut records = vec![(removal.into(), 0)];

        let remaining_link = match self.image.mirror_link(topic_id) {
            Some(link) if link.source_topic_id == topic_id => link.released().to_configs(),
            _ => BTreeMap::new(),
        };
        records.extend(self.config_records(
            metadata::MIRROR_LINK_RESOURCE_TYPE,
            &topic_id.to_string(),
            &remaining_link,
        ));

        records
    }

    /// Returns the record that creates a partition. Its first active replica leads.
    fn new_partition(
        &self,
        topic_id: Uuid,
        index: i32,
        replicas: &[NodeId],
        leader_epoch: LeaderEpoch,
    ) -> VersionedRecord {
        // A broker that is shutting down does not lead new partitions and is left out of their ISR.
        let mut isr = replicas.to_vec();
        isr.retain(|node| self.is_active_broker(*node));

        let directories = replicas.iter().map(|node| self.default_directory(*node));
        let partition = PartitionRegistration {
            leader: isr.first().copied().unwrap_or(NodeId::NONE),
            isr,
            directories: directories.collect(),
            replicas: replicas.to_vec(),
            removing: Vec::new(),
            adding: Vec::new(),
            elr: Vec::new(),
            last_known_elr: Vec::new(),
            leader_recovery_state: LEADER_RECOVERED,
            leader_epoch,
            partition_epoch: 0,
        };

        let version = self.metadata_version();
        let record = partition_record(topic_id, index, &partition, version);
        (record.into(), version.partition_version())
    }

    /// Returns the log directory to record for a new replica on `node`. If the broker has only one log directory, that
    /// one is used. If it has several, the replica stays unassigned and the broker chooses later (KIP-858).
    pub(crate) fn default_directory(&self, node: NodeId) -> Uuid {
        let Some(broker) = self.image.broker(node) else {
            return Uuid::MIGRATING_DIR;
        };

        match broker.record.log_dirs[..] {
            [] => Uuid::MIGRATING_DIR,
            [only] => only,
            _ => Uuid::UNASSIGNED_DIR,
        }
    }

    /// Returns the effective configs of a topic with these `overrides`, for a CreateTopics response.
    fn describe_topic_configs(
        &self,
        overrides: &BTreeMap<String, String>,
    ) -> Vec<CreatableTopicConfigs<'static>> {
        let node_configs = ConfigOverrides {
            broker: &BTreeMap::new(),
            default_broker: &self.current_configs(BROKER_RESOURCE_TYPE, ALL_BROKERS),
            file: &self.settings.node_configs,
        };

        let entries = describe_topic(overrides, node_configs).into_iter();
        entries
            .map(|entry| CreatableTopicConfigs {
                name: entry.name,
                value: entry.value.map(Cow::Owned),
                read_only: entry.read_only,
                config_source: entry.source as i8,
                is_sensitive: entry.is_sensitive,
                ..CreatableTopicConfigs::default()
            })
            .collect()
    }

    /// Handles DeleteTopics. Topics are identified by name before version 6, and by name or ID from then on.
    #[must_use]
    pub fn delete_topics(
        &self,
        request: &DeleteTopicsRequest<'_>,
        version: i16,
        spend: ChargeMutationQuota<'_>,
    ) -> ControllerResult<DeleteTopicsResponse<'static>> {
        let references = topic_references(request, version);
        let mut records = Vec::new();
        let mut response = DeleteTopicsResponse::default();

        for (reference, topic) in self.resolve_references(&references) {
            let deletable = self.check_deletion(topic, version).and_then(|topic| {
                spend(topic.partition_count())?;
                Ok(topic)
            });

            let result = match deletable {
                Ok(topic) => {
                    records.extend(self.topic_removal_records(topic.id()));
                    DeletableTopicResult {
                        name: Some(Cow::Owned(topic.name().to_string())),
                        topic_id: topic.id(),
                        ..DeletableTopicResult::default()
                    }
                }
                Err(error) => deletion_error_result(reference.name, reference.id, error),
            };
            response.responses.push(result);
        }

        ControllerResult { records, response }
    }

    /// Finds the topic of each reference. A topic that the request lists twice, or lists by both name and ID, is
    /// rejected and appears only once in the result.
    fn resolve_references(
        &self,
        references: &[TopicReference],
    ) -> Vec<(TopicReference, Result<&TopicImage, ApiError>)> {
        let mut reference_counts: BTreeMap<&TopicReference, usize> = BTreeMap::new();
        for reference in references {
            *reference_counts.entry(reference).or_default() += 1;
        }
        let ambiguous_ids = self.topics_listed_repeatedly(references);

        let mut resolved = ResolvedTopics::default();
        for reference in references {
            let outcome = self.find_topic(reference.name.as_deref(), reference.id);

            if reference_counts[reference] > 1 {
                resolved.reject_repeated(reference);
            } else if let Ok(topic) = outcome
                && ambiguous_ids.contains(&topic.id())
            {
                resolved.reject_ambiguous(topic);
            } else {
                resolved.outcomes.push((reference.clone(), outcome));
            }
        }

        resolved.outcomes
    }

    /// Returns the IDs of the topics that more than one of `references` refers to.
    fn topics_listed_repeatedly(&self, references: &[TopicReference]) -> BTreeSet<Uuid> {
        let mut listed = BTreeSet::new();
        let mut repeated = BTreeSet::new();

        for reference in references {
            if let Ok(topic) = self.find_topic(reference.name.as_deref(), reference.id) {
                let is_first = listed.insert(topic.id());
                if !is_first {
                    repeated.insert(topic.id());
                }
            }
        }
        repeated
    }

    /// Returns the topic that a lookup has found, if a request of API version `version` may delete it. As in Kafka,
    /// disabled deletion is reported even if the lookup has failed.
    fn check_deletion<'t>(
        &self,
        lookup: Result<&'t TopicImage, ApiError>,
        version: i16,
    ) -> Result<&'t TopicImage, ApiError> {
        if !self.settings.delete_topic_enable {
            let code = if version < 3 {
                ErrorCode::InvalidRequest
            } else {
                ErrorCode::TopicDeletionDisabled
            };
            return Err(ApiError::new(code, "Topic deletion is disabled."));
        }

        let topic = lookup?;
        if let Some(internal) = InternalTopic::by_name(topic.name()) {
            internal.check_deletion()?;
        }

        Ok(topic)
    }

    /// Finds a topic by either its name or its ID. A zero ID counts as absent.
    fn find_topic(&self, name: Option<&str>, id: Uuid) -> Result<&TopicImage, ApiError> {
        let has_id = id != Uuid::ZERO;
        if name.is_some() && has_id {
            let reason = "You may not specify both topic name and topic id.";
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }
        if name.is_none() && !has_id {
            let reason = "Neither topic name nor id were specified.";
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }

        let topics = self.image.topics();
        let topic = match name {
            Some(name) => topics
                .by_name(name)
                .ok_or(ErrorCode::UnknownTopicOrPartition),
            None => topics.by_id(id).ok_or(ErrorCode::UnknownTopicId),
        };
        topic.map_err(|code| ApiError::new(code, "This server does not host this topic."))
    }

    /// Handles CreatePartitions.
    pub fn create_partitions(
        &mut self,
        request: &CreatePartitionsRequest<'_>,
        spend: ChargeMutationQuota<'_>,
    ) -> ControllerResult<CreatePartitionsResponse<'static>> {
        let duplicates = duplicate_names(request.topics.iter().map(|topic| &*topic.name));
        let policy = self.topic_policy();
        let mut budget = MAX_PARTITIONS_PER_REQUEST;

        let mut records = Vec::new();
        let mut response = CreatePartitionsResponse::default();
        let mut responded = BTreeSet::new();
        for topic in &request.topics {
            // A name that is listed more than once gets a single result, which is an error.
            let is_first = responded.insert(&*topic.name);
            if !is_first {
                continue;
            }

            let outcome = if duplicates.contains(&*topic.name) {
                Err(duplicate_name_error())
            } else {
                self.add_requested_partitions(topic, &policy, &mut budget, spend)
            };

            let mut result = CreatePartitionsTopicResult {
                name: Cow::Owned(topic.name.to_string()),
                ..CreatePartitionsTopicResult::default()
            };
            match outcome {
                Ok(_) if request.validate_only => {}
                Ok(partition_records) => records.extend(partition_records),
                Err(error) => {
                    result.error_code = error.code.code();
                    result.error_message = Some(error.message);
                }
            }
            response.results.push(result);
        }

        ControllerResult { records, response }
    }

    /// Returns the records that add partitions at a client's request, and charges them to its mutation quota.
    fn add_requested_partitions(
        &mut self,
        topic: &CreatePartitionsTopic<'_>,
        policy: &ActiveTopicPolicy,
        budget: &mut usize,
        spend: ChargeMutationQuota<'_>,
    ) -> Result<Vec<VersionedRecord>, ApiError> {
        if let Some(mirror) = self.image.mirror_of_topic(&topic.name) {
            let reason =
                format!("Mirror {mirror} copies this topic. Add the partitions at the source.");
            return Err(ApiError::new(ErrorCode::PolicyViolation, reason));
        }

        let epoch = self.initial_leader_epoch(&topic.name);
        let records = self.add_partitions(topic, policy, budget, epoch)?;
        spend(records.len())?;
        Ok(records)
    }

    /// Returns one record for each partition that a topic needs to reach the requested count. Subtracts them from the
    /// request's `budget`.
    pub(crate) fn add_partitions(
        &mut self,
        requested: &CreatePartitionsTopic<'_>,
        policy: &ActiveTopicPolicy,
        budget: &mut usize,
        leader_epoch: LeaderEpoch,
    ) -> Result<Vec<VersionedRecord>, ApiError> {
        let topic = self.find_topic(Some(&requested.name), Uuid::ZERO)?;
        let topic_id = topic.id();
        let current_count = i32::try_from(topic.partition_count()).unwrap_or(i32::MAX);
        check_partition_increase(requested, current_count)?;

        let added_count = requested.count - current_count;
        charge_partition_budget(budget, added_count)?;

        // The replicas that an ongoing reassignment removes do not count, because new partitions would keep them.
        let target_factor = topic.partition(0).map(target_replication_factor);
        let factor = target_factor.unwrap_or(1);

        let assignments = match &requested.assignments {
            Some(manual) => self.check_added_assignments(manual, added_count)?,
            None => self.place_partitions(added_count as usize, factor)?,
        };
        self.check_added_partitions(policy, requested, &assignments, target_factor)?;

        let mut records = Vec::new();
        for (replicas, index) in assignments.iter().zip(current_count..) {
            records.push(self.new_partition(topic_id, index, replicas, leader_epoch));
        }
        Ok(records)
    }

    /// Validates the manual assignments of `added_count` new partitions, and returns the replicas of each.
    fn check_added_assignments(
        &self,
        assignments: &[CreatePartitionsAssignment],
        added_count: i32,
    ) -> Result<Vec<Vec<NodeId>>, ApiError> {
        if assignments.len() as i64 != i64::from(added_count) {
            return Err(invalid_assignment(format!(
                "Attempted to add {added_count} additional partition(s), but only {} \
                 assignment(s) were specified.",
                assignments.len()
            )));
        }

        assignments
            .iter()
            .map(|assignment| self.check_new_replicas(&assignment.broker_ids))
            .collect()
    }

    /// Checks new partitions against the topic policy. The topic's `existing_factor` is allowed in any case.
    fn check_added_partitions(
        &self,
        policy: &ActiveTopicPolicy,
        requested: &CreatePartitionsTopic<'_>,
        assignments: &[Vec<NodeId>],
        existing_factor: Option<usize>,
    ) -> Result<(), ApiError> {
        let configs = self.current_configs(TOPIC_RESOURCE_TYPE, &requested.name);
        if is_restored_from_backup(&configs) {
            return Ok(());
        }

        policy.enforce(&requested.name, |policy| {
            policy.check_partitions(requested.count as usize)?;
            for replicas in assignments {
                if Some(replicas.len()) != existing_factor {
                    policy.check_replication_factor(replicas.len())?;
                }
            }
            Ok(())
        })
    }
}

/// Returns the names that occur more than once.
fn duplicate_names<'a>(names: impl Iterator<Item = &'a str>) -> BTreeSet<&'a str> {
    let mut seen = BTreeSet::new();
    let mut duplicates = BTreeSet::new();
    for name in names {
        let is_first = seen.insert(name);
        if !is_first {
            duplicates.insert(name);
        }
    }
    duplicates
}

/// Returns the entries of a DeleteTopics request, which has only names before version 6.
fn topic_references(request: &DeleteTopicsRequest<'_>, version: i16) -> Vec<TopicReference> {
    if version < 6 {
        let references = request.topic_names.iter().map(|name| TopicReference {
            name: Some(name.to_string()),
            id: Uuid::ZERO,
        });
        return references.collect();
    }

    let references = request.topics.iter().map(|topic| TopicReference {
        name: topic.name.as_deref().map(str::to_owned),
        id: topic.topic_id,
    });
    references.collect()
}

/// Returns both the name and the ID of a topic, for a response.
fn full_reference(topic: &TopicImage) -> TopicReference {
    TopicReference {
        name: Some(topic.name().to_string()),
        id: topic.id(),
    }
}

/// Checks that a request raises the partition count of a topic that is not internal.
fn check_partition_increase(
    requested: &CreatePartitionsTopic<'_>,
    current_count: i32,
) -> Result<(), ApiError> {
    if requested.count == current_count {
        let reason = format!("Topic already has {current_count} partition(s).");
        return Err(ApiError::new(ErrorCode::InvalidPartitions, reason));
    }
    if requested.count < current_count {
        let reason = format!(
            "The topic {} currently has {current_count} partition(s); {} would not be an increase.",
            requested.name, requested.count
        );
        return Err(ApiError::new(ErrorCode::InvalidPartitions, reason));
    }

    match InternalTopic::by_name(&requested.name) {
        Some(internal) => Err(internal.partition_count_error()),
        None => Ok(()),
    }
}

fn charge_partition_budget(budget: &mut usize, partitions: i32) -> Result<(), ApiError> {
    let partitions = usize::try_from(partitions).unwrap_or(usize::MAX);
    if partitions > *budget {
        let reason = format!(
            "Excessively large number of partitions per request: at most \
             {MAX_PARTITIONS_PER_REQUEST} can be created at once."
        );
        return Err(ApiError::new(ErrorCode::PolicyViolation, reason));
    }

    *budget -= partitions;
    Ok(())
}

fn duplicate_name_error() -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, "Duplicate topic name.")
}

fn placement_error(factor: usize, cause: &str) -> ApiError {
    let reason = format!("Unable to replicate the partition {factor} time(s): {cause}");
    ApiError::new(ErrorCode::InvalidReplicationFactor, reason)
}

fn invalid_assignment(reason: impl Into<Cow<'static, str>>) -> ApiError {
    ApiError::new(ErrorCode::InvalidReplicaAssignment, reason)
}

fn deletion_error_result(
    name: Option<String>,
    topic_id: Uuid,
    error: ApiError,
) -> DeletableTopicResult<'static> {
    DeletableTopicResult {
        name: name.map(Cow::Owned),
        topic_id,
        error_code: error.code.code(),
        error_message: Some(error.message),
        ..DeletableTopicResult::default()
    }
}

fn creation_error_result(name: &str, error: ApiError) -> CreatableTopicResult<'static> {
    CreatableTopicResult {
        name: Cow::Owned(name.to_owned()),
        error_code: error.code.code(),
        error_message: Some(error.message),
        ..CreatableTopicResult::default()
    }
}

/// The topics that the references of a DeleteTopics request resolve to.
#[derive(Default)]
struct ResolvedTopics<'a> {
    outcomes: Vec<(TopicReference, Result<&'a TopicImage, ApiError>)>,
    /// The references that have already been rejected, so that each gets only one error.
    rejected: BTreeSet<TopicReference>,
}

impl ResolvedTopics<'_> {
    fn reject_repeated(&mut self, reference: &TopicReference) {
        let is_first = self.rejected.insert(reference.clone());
        if is_first {
            let reason = "The topic appears more than once in the request.";
            let error = ApiError::new(ErrorCode::InvalidRequest, reason);
            self.outcomes.push((reference.clone(), Err(error)));
        }
    }

    fn reject_ambiguous(&mut self, topic: &TopicImage) {
        let by_id = TopicReference {
            name: None,
            id: topic.id(),
        };
        let is_first = self.rejected.insert(by_id);
        if is_first {
            let reason = "The request specifies the topic both by name and by ID.";
            let error = ApiError::new(ErrorCode::InvalidRequest, reason);
            self.outcomes.push((full_reference(topic), Err(error)));
        }
    }
}
