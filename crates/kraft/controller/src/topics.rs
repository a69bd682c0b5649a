//! Creating and deleting topics and partitions.

use crate::internal_topics::InternalTopic;
use crate::placement::{UsableBroker, assign_replicas};
use crate::reassignments::target_replication_factor;
use crate::topic_policy::{ActiveTopicPolicy, is_restored_from_backup};
use crate::{ChargeMutationQuota, Controller, ControllerResult, VersionedRecord};
use config::{ConfigOverrides, ConfigSource, RestoreSource, describe_topic, validate_topic};
use metadata::{
    BrokerRegistration, PartitionRegistration, TopicImage, check_topic_name, has_collision,
    partition_record,
};
use protocol::messages::config_record::ConfigRecord;
use protocol::messages::create_partitions_request::{
    CreatePartitionsRequest, CreatePartitionsTopic,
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
const TOPIC_RESOURCE_TYPE: i8 = 2;
/// The topic of the metadata log itself.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// A validated topic that is ready to be created.
pub(crate) struct ValidatedTopic {
    assignments: Vec<Vec<NodeId>>,
    configs: BTreeMap<String, String>,
}

impl Controller {
    /// Handles CreateTopics. Each topic is charged to the mutation quota separately, even in validate-only mode.
    pub fn create_topics(
        &mut self,
        request: &CreateTopicsRequest<'_>,
        spend: ChargeMutationQuota<'_>,
    ) -> ControllerResult<CreateTopicsResponse<'static>> {
        let mut seen = BTreeSet::new();
        let twice: BTreeSet<&str> = request
            .topics
            .iter()
            .map(|t| &*t.name)
            .filter(|name| !seen.insert(*name))
            .collect();
        let mut records = Vec::new();
        let mut responded = BTreeSet::new();
        let mut topics = Vec::new();
        let mut budget = MAX_PARTITIONS_PER_REQUEST;
        let policy = self.topic_policy();
        for topic in &request.topics {
            if !responded.insert(&*topic.name) {
                continue;
            }
            let planned = if twice.contains(&*topic.name) {
                Err(ApiError::new(
                    ErrorCode::InvalidRequest,
                    "Duplicate topic name.",
                ))
            } else {
                self.plan_topic(topic, &policy, &mut budget)
            };
            let paid = planned.and_then(|plan| spend(plan.assignments.len()).map(|()| plan));
            topics.push(match paid {
                Ok(plan) => {
                    self.create_validated_topic(topic, plan, request.validate_only, &mut records)
                }
                Err(error) => creation_error_result(&topic.name, error),
            });
        }
        ControllerResult {
            records,
            response: CreateTopicsResponse {
                topics,
                ..CreateTopicsResponse::default()
            },
        }
    }

    pub(crate) fn plan_topic(
        &mut self,
        topic: &CreatableTopic<'_>,
        policy: &ActiveTopicPolicy,
        budget: &mut usize,
    ) -> Result<ValidatedTopic, ApiError> {
        check_topic_name(&topic.name)
            .map_err(|reason| ApiError::new(ErrorCode::InvalidTopicException, reason))?;
        if topic.name == METADATA_TOPIC {
            let reason = format!("Creation of internal topic {METADATA_TOPIC} is prohibited.");
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }
        if self.image.topics().by_name(&topic.name).is_some() {
            return Err(ApiError::new(
                ErrorCode::TopicAlreadyExists,
                format!("Topic '{}' already exists.", topic.name),
            ));
        }
        if let Some(other) = self.image.topics().colliding_name(&topic.name) {
            let reason = format!(
                "Topic '{}' collides with existing topic: {other}",
                topic.name
            );
            return Err(ApiError::new(ErrorCode::InvalidTopicException, reason));
        }
        if let Some(other) = InternalTopic::names()
            .find(|other| *other != topic.name && has_collision(other, &topic.name))
        {
            let reason = format!(
                "Topic '{}' collides with internal topic: {other}",
                topic.name
            );
            return Err(ApiError::new(ErrorCode::InvalidTopicException, reason));
        }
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
        let internal = InternalTopic::by_name(&topic.name);
        internal.map_or(Ok(()), |internal| {
            internal.add_required_configs(&mut configs)
        })?;
        let checked = validate_topic(&configs)
            .and_then(|()| self.check_tiered_storage(&BTreeMap::new(), &configs));
        checked.map_err(|reason| ApiError::new(ErrorCode::InvalidConfig, reason))?;
        let assignments = if topic.assignments.is_empty() {
            self.automatic_assignment(topic, budget)?
        } else {
            self.manual_assignment(topic, budget)?
        };
        if let Some(internal) = internal
            && internal
                .partition_count()
                .is_some_and(|count| usize::try_from(count) != Ok(assignments.len()))
        {
            return Err(internal.partition_count_error());
        }
        self.check_new_topic(policy, &topic.name, &assignments, &configs)?;
        Ok(ValidatedTopic {
            assignments,
            configs,
        })
    }

    fn automatic_assignment(
        &mut self,
        topic: &CreatableTopic<'_>,
        budget: &mut usize,
    ) -> Result<Vec<Vec<NodeId>>, ApiError> {
        let required = InternalTopic::by_name(&topic.name).and_then(InternalTopic::partition_count);
        let default = required.unwrap_or(self.settings.num_partitions);
        let partitions = if topic.num_partitions == -1 {
            default
        } else {
            topic.num_partitions
        };
        if partitions < 1 {
            let reason = "Number of partitions was set to an invalid non-positive value.";
            return Err(ApiError::new(ErrorCode::InvalidPartitions, reason));
        }
        let factor = match topic.replication_factor {
            -1 => self.settings.default_replication_factor,
            factor => factor,
        };
        if factor < 1 {
            let reason =
                "Replication factor must be larger than 0, or -1 to use the default value.";
            return Err(ApiError::new(ErrorCode::InvalidReplicationFactor, reason));
        }
        charge_partition_budget(budget, partitions)?;
        self.place_partitions(partitions as usize, factor as usize)
    }

    fn place_partitions(
        &mut self,
        partitions: usize,
        factor: usize,
    ) -> Result<Vec<Vec<NodeId>>, ApiError> {
        let usable = |broker: &BrokerRegistration| UsableBroker {
            node: broker.node(),
            rack: broker.record.rack.as_deref().map(str::to_owned),
            is_inactive: broker.is_fenced() || broker.is_shutting_down(),
        };
        let usable: Vec<UsableBroker> = self
            .image
            .brokers()
            .filter(|broker| !broker.is_cordoned())
            .map(usable)
            .collect();
        let reject = |reason: &str| {
            let reason = format!("Unable to replicate the partition {factor} time(s): {reason}");
            Err(ApiError::new(ErrorCode::InvalidReplicationFactor, reason))
        };
        if factor > usable.len() {
            return reject(&format!(
                "The target replication factor of {factor} cannot be reached because only {} broker(s) are registered or some \
                 brokers have all their log directories cordoned.",
                usable.len()
            ));
        }
        if usable.iter().all(|broker| broker.is_inactive) {
            return reject(
                "All brokers are currently fenced, or have all their log directories cordoned.",
            );
        }
        Ok(assign_replicas(&usable, partitions, factor, &mut self.rng))
    }

    fn manual_assignment(
        &self,
        topic: &CreatableTopic<'_>,
        budget: &mut usize,
    ) -> Result<Vec<Vec<NodeId>>, ApiError> {
        if topic.replication_factor != -1 || topic.num_partitions != -1 {
            let reason = "A manual partition assignment was specified, but numPartitions or replicationFactor was not set to -1.";
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }
        charge_partition_budget(
            budget,
            i32::try_from(topic.assignments.len()).unwrap_or(i32::MAX),
        )?;
        let mut by_index = BTreeMap::new();
        for assignment in &topic.assignments {
            if by_index
                .insert(
                    assignment.partition_index,
                    self.check_new_replicas(&assignment.broker_ids)?,
                )
                .is_some()
            {
                let reason = format!(
                    "Found multiple manual partition assignments for partition {}",
                    assignment.partition_index
                );
                return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, reason));
            }
        }
        if !by_index
            .keys()
            .copied()
            .eq(0..i32::try_from(by_index.len()).unwrap_or(i32::MAX))
        {
            let reason = "partitions should be a consecutive 0-based integer sequence";
            return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, reason));
        }
        Ok(by_index.into_values().collect())
    }

    /// Validates a replica list: it must name one or more distinct, registered brokers, which may be fenced.
    pub(crate) fn check_replicas(&self, ids: &[i32]) -> Result<Vec<NodeId>, ApiError> {
        let invalid =
            |reason: String| Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, reason));
        if ids.is_empty() {
            return invalid(
                "The manual partition assignment includes an empty replica list.".into(),
            );
        }
        let mut seen = BTreeSet::new();
        for id in ids {
            if !seen.insert(id) {
                return invalid(format!(
                    "The manual partition assignment includes the broker {id} more than once."
                ));
            }
            if self.image.broker(NodeId(*id)).is_none() {
                return invalid(format!(
                    "The manual partition assignment includes broker {id}, but no such broker is registered."
                ));
            }
        }
        Ok(ids.iter().copied().map(NodeId).collect())
    }

    /// Validates the manual assignment of a new partition, which also needs a broker that can lead it.
    fn check_new_replicas(&self, ids: &[i32]) -> Result<Vec<NodeId>, ApiError> {
        let replicas = self.check_replicas(ids)?;
        if !replicas
            .iter()
            .any(|node| self.image.is_isr_eligible(*node, BrokerEpoch::NONE))
        {
            let reason = "All brokers specified in the manual partition assignment are fenced or in controlled shutdown.";
            return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, reason));
        }
        Ok(replicas)
    }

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
            let origin = plan
                .configs
                .get(RestoreSource::CONFIG_NAME)
                .and_then(|text| text.parse::<RestoreSource>().ok());
            let epoch = origin.map_or(LeaderEpoch(0), |origin| origin.leader_epoch);
            records.extend(self.new_topic_records(&topic.name, topic_id, &plan, epoch));
        }
        CreatableTopicResult {
            name: Cow::Owned(topic.name.to_string()),
            topic_id,
            error_message: None,
            num_partitions: i32::try_from(plan.assignments.len()).unwrap_or(i32::MAX),
            replication_factor: plan
                .assignments
                .first()
                .map_or(-1, |replicas| replicas.len() as i16),
            configs: Some(self.describe_topic_configs(&plan.configs)),
            ..CreatableTopicResult::default()
        }
    }

    pub(crate) fn new_topic_records(
        &self,
        name: &str,
        topic_id: Uuid,
        plan: &ValidatedTopic,
        epoch: LeaderEpoch,
    ) -> Vec<VersionedRecord> {
        let name: Cow<'static, str> = Cow::Owned(name.to_owned());
        let mut records = vec![(
            TopicRecord {
                name: name.clone(),
                topic_id,
                ..TopicRecord::default()
            }
            .into(),
            0,
        )];
        records.extend(plan.configs.iter().map(|(key, value)| {
            let record = ConfigRecord {
                resource_type: TOPIC_RESOURCE_TYPE,
                resource_name: name.clone(),
                name: Cow::Owned(key.clone()),
                value: Some(Cow::Owned(value.clone())),
                ..ConfigRecord::default()
            };
            (record.into(), 0)
        }));
        let new = |(replicas, index): (&Vec<NodeId>, i32)| {
            self.new_partition(topic_id, index, replicas, epoch)
        };
        records.extend(plan.assignments.iter().zip(0..).map(new));
        records
    }

    /// Returns the records that delete a topic. Its mirror link remains only if it reserves the source's topic ID.
    pub(crate) fn topic_removal_records(&self, topic_id: Uuid) -> Vec<VersionedRecord> {
        let link = self
            .image
            .mirror_link(topic_id)
            .filter(|link| link.source_topic_id == topic_id);
        let remaining = link
            .map(|link| link.released().to_configs())
            .unwrap_or_default();
        let mut records = vec![(
            RemoveTopicRecord {
                topic_id,
                ..RemoveTopicRecord::default()
            }
            .into(),
            0,
        )];
        records.extend(self.config_records(
            metadata::MIRROR_LINK_RESOURCE_TYPE,
            &topic_id.to_string(),
            &remaining,
        ));
        records
    }

    fn new_partition(
        &self,
        topic_id: Uuid,
        index: i32,
        replicas: &[NodeId],
        leader_epoch: LeaderEpoch,
    ) -> VersionedRecord {
        let version = self.metadata_version();
        // A broker that is shutting down does not lead new partitions and is left out of their ISR.
        let serves = |node: &NodeId| {
            self.image
                .broker(*node)
                .is_some_and(|b| !b.is_fenced() && !b.is_shutting_down())
        };
        let isr: Vec<NodeId> = replicas.iter().copied().filter(serves).collect();
        let partition = PartitionRegistration {
            leader: isr.first().copied().unwrap_or(NodeId::NONE),
            isr,
            directories: replicas
                .iter()
                .map(|node| self.default_directory(*node))
                .collect(),
            replicas: replicas.to_vec(),
            removing: Vec::new(),
            adding: Vec::new(),
            elr: Vec::new(),
            last_known_elr: Vec::new(),
            leader_recovery_state: 0,
            leader_epoch,
            partition_epoch: 0,
        };
        (
            partition_record(topic_id, index, &partition, version).into(),
            version.partition_version(),
        )
    }

    /// Returns the log directory to record for a new replica on `node`. If the broker has only one log directory, that
    /// one is used. If it has several, the replica stays unassigned and the broker chooses later (KIP-858).
    pub(crate) fn default_directory(&self, node: NodeId) -> Uuid {
        match self
            .image
            .broker(node)
            .map(|broker| broker.record.log_dirs.as_slice())
        {
            Some([only]) => *only,
            None | Some([]) => Uuid::MIGRATING_DIR,
            Some(_) => Uuid::UNASSIGNED_DIR,
        }
    }

    fn describe_topic_configs(
        &self,
        overrides: &BTreeMap<String, String>,
    ) -> Vec<CreatableTopicConfigs<'static>> {
        let set = |name: &str| {
            self.image
                .configs(4, name)
                .map(|(k, v)| (k.to_owned(), v.to_owned()))
                .collect::<BTreeMap<_, _>>()
        };
        let (default_broker, broker) = (set(""), BTreeMap::new());
        let node = ConfigOverrides {
            broker: &broker,
            default_broker: &default_broker,
            file: &self.settings.node_configs,
        };
        let entries = describe_topic(overrides, node).into_iter();
        entries
            .map(|entry| CreatableTopicConfigs {
                name: entry.name,
                value: entry.value.map(Cow::Owned),
                read_only: entry.read_only,
                config_source: match entry.source {
                    ConfigSource::Topic => 1,
                    other => other as i8,
                },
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
        let named = request
            .topic_names
            .iter()
            .map(|name| (Some(name.to_string()), Uuid::ZERO));
        let states = request
            .topics
            .iter()
            .map(|t| (t.name.as_deref().map(str::to_owned), t.topic_id));
        let requested: Vec<_> = if version < 6 {
            named.collect()
        } else {
            states.collect()
        };
        // A topic that the request lists twice, or lists by both name and ID, is rejected and appears only once in the
        // response.
        let (mut words, mut topics) = (BTreeMap::<_, usize>::new(), BTreeMap::<Uuid, usize>::new());
        for (name, id) in &requested {
            *words.entry((name, id)).or_default() += 1;
            if let Ok((_, topic_id)) = self.find_topic(name.as_deref(), *id) {
                *topics.entry(topic_id).or_default() += 1;
            }
        }
        let mut records = Vec::new();
        let mut responses = Vec::new();
        let mut responded = BTreeSet::new();
        for (name, id) in &requested {
            let found = self.find_topic(name.as_deref(), *id);
            let repeated = words[&(name, id)] > 1;
            let twofold = found
                .as_ref()
                .is_ok_and(|(_, topic_id)| topics[topic_id] > 1);
            let key = match &found {
                Ok((_, topic_id)) if twofold && !repeated => (None, *topic_id),
                _ => (name.clone(), *id),
            };
            if !responded.insert(key) {
                continue;
            }
            let twice = |reason: &'static str| ApiError::new(ErrorCode::InvalidRequest, reason);
            responses.push(match found {
                _ if repeated => deletion_error_result(
                    name.clone(),
                    *id,
                    twice("The topic appears more than once in the request."),
                ),
                Ok((topic, topic_id)) if twofold => deletion_error_result(
                    Some(topic),
                    topic_id,
                    twice("The request specifies the topic both by name and by ID."),
                ),
                Ok(_) if !self.settings.delete_topic_enable => {
                    let code = if version < 3 {
                        ErrorCode::InvalidRequest
                    } else {
                        ErrorCode::TopicDeletionDisabled
                    };
                    deletion_error_result(
                        name.clone(),
                        *id,
                        ApiError::new(code, "Topic deletion is disabled."),
                    )
                }
                Ok((topic, topic_id)) => {
                    let partitions = self
                        .image
                        .topics()
                        .by_id(topic_id)
                        .map_or(0, TopicImage::partition_count);
                    let checked = InternalTopic::by_name(&topic)
                        .map_or(Ok(()), InternalTopic::check_deletion);
                    match checked.and_then(|()| spend(partitions)) {
                        Ok(()) => {
                            records.extend(self.topic_removal_records(topic_id));
                            let name = Some(Cow::Owned(topic));
                            DeletableTopicResult {
                                name,
                                topic_id,
                                ..DeletableTopicResult::default()
                            }
                        }
                        Err(error) => deletion_error_result(name.clone(), *id, error),
                    }
                }
                Err(error) => deletion_error_result(name.clone(), *id, error),
            });
        }
        ControllerResult {
            records,
            response: DeleteTopicsResponse {
                responses,
                ..DeleteTopicsResponse::default()
            },
        }
    }

    fn find_topic(&self, name: Option<&str>, id: Uuid) -> Result<(String, Uuid), ApiError> {
        let found = match name {
            Some(_) if id != Uuid::ZERO => {
                return Err(ApiError::new(
                    ErrorCode::InvalidRequest,
                    "You may not specify both topic name and topic id.",
                ));
            }
            Some(name) => self.image.topics().by_name(name),
            None if id == Uuid::ZERO => {
                return Err(ApiError::new(
                    ErrorCode::InvalidRequest,
                    "Neither topic name nor id were specified.",
                ));
            }
            None => self.image.topics().by_id(id),
        };
        let missing = if name.is_some() {
            ErrorCode::UnknownTopicOrPartition
        } else {
            ErrorCode::UnknownTopicId
        };
        let topic =
            found.ok_or_else(|| ApiError::new(missing, "This server does not host this topic."))?;
        Ok((topic.name().to_string(), topic.id()))
    }

    /// Handles CreatePartitions.
    pub fn create_partitions(
        &mut self,
        request: &CreatePartitionsRequest<'_>,
        spend: ChargeMutationQuota<'_>,
    ) -> ControllerResult<CreatePartitionsResponse<'static>> {
        let mut seen = BTreeSet::new();
        let twice: BTreeSet<&str> = request
            .topics
            .iter()
            .map(|t| &*t.name)
            .filter(|name| !seen.insert(*name))
            .collect();
        let mut records = Vec::new();
        let mut budget = MAX_PARTITIONS_PER_REQUEST;
        let policy = self.topic_policy();
        let mut results = Vec::new();
        let mut responded = BTreeSet::new();
        for topic in request
            .topics
            .iter()
            .filter(|topic| responded.insert(&*topic.name))
        {
            let added = if twice.contains(&*topic.name) {
                Err(ApiError::new(
                    ErrorCode::InvalidRequest,
                    "Duplicate topic name.",
                ))
            } else if let Some(mirror) = self.image.mirror_of_topic(&topic.name) {
                let reason =
                    format!("Mirror {mirror} copies this topic. Add the partitions at the source.");
                Err(ApiError::new(ErrorCode::PolicyViolation, reason))
            } else {
                let epoch = self.initial_leader_epoch(&topic.name);
                self.add_partitions(topic, &policy, &mut budget, epoch)
            };
            let added = added.and_then(|new| spend(new.len()).map(|()| new));
            let name = Cow::Owned(topic.name.to_string());
            results.push(match added {
                Ok(new) => {
                    if !request.validate_only {
                        records.extend(new);
                    }
                    CreatePartitionsTopicResult {
                        name,
                        ..CreatePartitionsTopicResult::default()
                    }
                }
                Err(error) => CreatePartitionsTopicResult {
                    name,
                    error_code: error.code.code(),
                    error_message: Some(error.message),
                    ..CreatePartitionsTopicResult::default()
                },
            });
        }
        ControllerResult {
            records,
            response: CreatePartitionsResponse {
                results,
                ..CreatePartitionsResponse::default()
            },
        }
    }

    pub(crate) fn add_partitions(
        &mut self,
        requested: &CreatePartitionsTopic<'_>,
        policy: &ActiveTopicPolicy,
        budget: &mut usize,
        leader_epoch: LeaderEpoch,
    ) -> Result<Vec<VersionedRecord>, ApiError> {
        let (_, id) = self.find_topic(Some(&requested.name), Uuid::ZERO)?;
        let topic = self
            .image
            .topics()
            .by_id(id)
            .expect("the topic was just found");
        let now = i32::try_from(topic.partition_count()).unwrap_or(i32::MAX);
        let invalid = |reason: String| Err(ApiError::new(ErrorCode::InvalidPartitions, reason));
        if requested.count == now {
            return invalid(format!("Topic already has {now} partition(s)."));
        }
        if requested.count < now {
            return invalid(format!(
                "The topic {} currently has {now} partition(s); {} would not be an increase.",
                requested.name, requested.count
            ));
        }
        if let Some(internal) = InternalTopic::by_name(&requested.name) {
            return Err(internal.partition_count_error());
        }
        let factor = topic.partition(0).map_or(1, |first| first.replicas.len());
        let more = requested.count - now;
        charge_partition_budget(budget, more)?;
        let assignments = match &requested.assignments {
            Some(manual_assignments) if manual_assignments.len() as i64 != i64::from(more) => {
                let reason = format!(
                    "Attempted to add {more} additional partition(s), but only {} assignment(s) were specified.",
                    manual_assignments.len()
                );
                return Err(ApiError::new(ErrorCode::InvalidReplicaAssignment, reason));
            }
            Some(manual_assignments) => manual_assignments
                .iter()
                .map(|one| self.check_new_replicas(&one.broker_ids))
                .collect::<Result<_, _>>()?,
            None => self.place_partitions(more as usize, factor)?,
        };
        // `factor` includes the extra replicas of an ongoing reassignment, which the new partitions would keep.
        let existing = self
            .image
            .topics()
            .by_id(id)
            .and_then(|topic| topic.partition(0))
            .map(target_replication_factor);
        let configs = self.current_configs(TOPIC_RESOURCE_TYPE, &requested.name);
        if !is_restored_from_backup(&configs) {
            policy.enforce(&requested.name, |policy| {
                policy.check_partitions(requested.count as usize)?;
                let mut other_factors = assignments
                    .iter()
                    .map(Vec::len)
                    .filter(|replicas| Some(*replicas) != existing);
                other_factors.try_for_each(|replicas| policy.check_replication_factor(replicas))
            })?;
        }

        let new = |(replicas, index): (&Vec<NodeId>, i32)| {
            self.new_partition(id, index, replicas, leader_epoch)
        };
        Ok(assignments.iter().zip(now..).map(new).collect())
    }
}

fn charge_partition_budget(budget: &mut usize, partitions: i32) -> Result<(), ApiError> {
    match budget.checked_sub(usize::try_from(partitions).unwrap_or(usize::MAX)) {
        Some(left) => {
            *budget = left;
            Ok(())
        }
        None => {
            let reason = format!(
                "Excessively large number of partitions per request: at most {MAX_PARTITIONS_PER_REQUEST} can be created at once."
            );
            Err(ApiError::new(ErrorCode::PolicyViolation, reason))
        }
    }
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
