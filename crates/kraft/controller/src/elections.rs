//! Leader elections: ElectLeaders (KIP-460, KIP-183) and automatic leader rebalancing.

use crate::partition_change::{
    LastResort, LeaderElectionType, PartitionChangeSpec, compute_partition_change,
};
use crate::sweep_position::first_partition;
use crate::{Controller, ControllerResult, ResponseProgress, VersionedRecord, error_fields};
use config::{ConfigValue, TopicKey, topic_keys};
use metadata::{ELIGIBLE_REPLICAS, PartitionCondition, PartitionRegistration, TopicImage};
use protocol::custom_tagged_fields::UNCLEAN_DRY_RUN_ELECTION;
use protocol::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};
use protocol::messages::elect_leaders_response::{
    ElectLeadersResponse, PartitionResult, ReplicaElectionResult,
};
use protocol::messages::partition_change_record::PartitionChangeRecord;
use std::borrow::Cow;
use types::{ApiError, ErrorCode, NodeId, TopicPartition};

const PREFERRED_ELECTION: i8 = 0;
const UNCLEAN_ELECTION: i8 = 1;
/// Maximum number of leaders that one periodic run of automatic leader elections may elect.
pub const MAX_ELECTIONS_PER_PASS: usize = 1_000;

/// The election that an ElectLeaders request asks for.
#[derive(Clone, Copy, Debug)]
struct RequestedElection {
    elect: LeaderElectionType,
    /// Whether to describe the result instead of electing.
    is_dry_run: bool,
    /// Whether the request lists its partitions. Only then may a partition restart with an empty log.
    names_partitions: bool,
}

impl Controller {
    /// Handles ElectLeaders: elects preferred leaders, or runs unclean elections where no in-sync replica can lead.
    ///
    /// One call handles one batch of partitions, starting with the first that `response` does not have yet.
    #[must_use]
    pub fn elect_leaders(
        &self,
        request: &ElectLeadersRequest<'_>,
        mut response: ElectLeadersResponse<'static>,
    ) -> ControllerResult<ResponseProgress<ElectLeadersResponse<'static>>> {
        let elect = match request.election_type {
            PREFERRED_ELECTION => LeaderElectionType::Preferred,
            UNCLEAN_ELECTION | UNCLEAN_DRY_RUN_ELECTION => LeaderElectionType::Unclean,
            _ => {
                let response = unknown_type(request);
                return ControllerResult::response_only(ResponseProgress {
                    response,
                    is_complete: true,
                });
            }
        };
        let election = RequestedElection {
            elect,
            is_dry_run: request.election_type == UNCLEAN_DRY_RUN_ELECTION,
            names_partitions: request.topic_partitions.is_some(),
        };

        let mut records = Vec::new();
        let results = &mut response.replica_election_results;
        let is_complete = match &request.topic_partitions {
            Some(requested) => {
                self.elect_listed_partitions(requested, election, results, &mut records)
            }
            None => self.elect_all_partitions(election, results, &mut records),
        };

        ControllerResult {
            records,
            response: ResponseProgress {
                response,
                is_complete,
            },
        }
    }

    /// Runs the next batch of the `requested` elections. Returns whether it was the last.
    fn elect_listed_partitions(
        &self,
        requested: &[TopicPartitions<'_>],
        election: RequestedElection,
        results: &mut Vec<ReplicaElectionResult<'static>>,
        records: &mut Vec<VersionedRecord>,
    ) -> bool {
        let mut elections_left = self.settings.partition_changes_per_batch;

        // `results` has one entry for each topic that was started, in the order of the request. Only the last of these
        // can be unfinished.
        let resume_at = results.len().saturating_sub(1);
        for (position, listed) in requested.iter().enumerate().skip(resume_at) {
            if position == results.len() {
                results.push(topic_result(&listed.topic));
            }

            let topic = self.image.topics().by_name(&listed.topic);
            let topic_results = &mut results[position].partition_result;
            let remaining = &listed.partitions[topic_results.len()..];
            let batch = &remaining[..remaining.len().min(elections_left)];
            for index in batch {
                topic_results.push(self.run_requested_election(topic, *index, election, records));
            }

            if batch.len() < remaining.len() {
                return false;
            }
            elections_left -= batch.len();
        }

        true
    }

    /// Runs the next batch of elections for the partitions that need one. The response lists no other partitions.
    /// Returns whether the batch was the last.
    fn elect_all_partitions(
        &self,
        election: RequestedElection,
        results: &mut Vec<ReplicaElectionResult<'static>>,
        records: &mut Vec<VersionedRecord>,
    ) -> bool {
        let first = partition_after(results).unwrap_or_else(first_partition);
        let condition = election_condition(election.elect);
        let mut pending = self.image.topics().partitions_in_from(condition, first);

        let batch_size = self.settings.partition_changes_per_batch;
        for (topic, index, _) in pending.by_ref().take(batch_size) {
            let result = self.run_requested_election(Some(topic), index, election, records);

            match results.last_mut() {
                Some(last) if *last.topic == **topic.name() => last.partition_result.push(result),
                _ => results.push(ReplicaElectionResult {
                    partition_result: vec![result],
                    ..topic_result(topic.name())
                }),
            }
        }

        pending.next().is_none()
    }

    /// Runs or describes the election of one partition.
    fn run_requested_election(
        &self,
        topic: Option<&TopicImage>,
        index: i32,
        election: RequestedElection,
        records: &mut Vec<VersionedRecord>,
    ) -> PartitionResult<'static> {
        let (topic, partition) = match find_partition_to_elect(topic, index, election.elect) {
            Ok(found) => found,
            Err(error) => return partition_result(index, Err(error)),
        };
        let key = (topic.id(), index);

        let record = match self.requested_change(topic, index, partition, election) {
            Ok(record) => record,
            Err(error) => return partition_result(index, Err(error)),
        };

        let mut result = partition_result(index, Ok(()));
        if election.is_dry_run {
            let plan = self.describe_unclean_election(key, partition, NodeId(record.leader));
            result.error_message = Some(plan.into());
        } else {
            records.push(self.partition_record(key, record));
        }
        result
    }

    /// Returns the change that a requested election makes. As a last resort, it restarts the partition without a log.
    fn requested_change(
        &self,
        topic: &TopicImage,
        index: i32,
        partition: &PartitionRegistration,
        election: RequestedElection,
    ) -> Result<PartitionChangeRecord, ApiError> {
        // A disk that is merely unmounted looks like a lost one, so the operator must name the partition (RFC 0006).
        let may_restart_empty =
            election.elect == LeaderElectionType::Unclean && election.names_partitions;
        if may_restart_empty && let Some(record) = self.restart_without_log(topic, index, partition)
        {
            return Ok(record);
        }

        self.election_record(topic, index, partition, election.elect)
    }

    pub(crate) fn elect_partition(
        &self,
        topic: Option<&TopicImage>,
        index: i32,
        elect: LeaderElectionType,
        records: &mut Vec<VersionedRecord>,
    ) -> Result<(), ApiError> {
        let (topic, partition) = find_partition_to_elect(topic, index, elect)?;
        let record = self.election_record(topic, index, partition, elect)?;

        records.push(self.partition_record((topic.id(), index), record));
        Ok(())
    }

    /// Returns the change that gives a partition a new leader, without its topic ID and index.
    fn election_record(
        &self,
        topic: &TopicImage,
        index: i32,
        partition: &PartitionRegistration,
        elect: LeaderElectionType,
    ) -> Result<PartitionChangeRecord, ApiError> {
        let last_resort = match elect {
            LeaderElectionType::Unclean => {
                self.choose_unclean_leader((topic.id(), index), partition)?
            }
            LeaderElectionType::Online | LeaderElectionType::Preferred => LastResort::ByMetadata,
        };
        let spec = PartitionChangeSpec {
            elect,
            last_resort,
            ..PartitionChangeSpec::default()
        };

        let change = self.change_partition(topic, partition, spec);
        let record = change.map(|(_, record)| record);

        if elect == LeaderElectionType::Preferred {
            let reason = "The preferred leader was not available.";
            return record
                .ok_or_else(|| ApiError::new(ErrorCode::PreferredLeaderNotAvailable, reason));
        }

        match record {
            // A negative `leader` means that the leader is unchanged or that there is none.
            Some(record) if record.leader >= 0 => Ok(record),
            _ => Err(ApiError::new(
                ErrorCode::EligibleLeadersNotAvailable,
                "No eligible leaders are available.",
            )),
        }
    }

    /// Returns the type of election to use when a partition of `topic` needs a leader: `Unclean` if
    /// `unclean.leader.election.enable` is true for the topic, and `Online` otherwise.
    pub(crate) fn election_type_for(&self, topic: &TopicImage) -> LeaderElectionType {
        let is_enabled =
            self.effective_topic_config(topic, topic_keys::UNCLEAN_LEADER_ELECTION_ENABLE);
        if is_enabled == Some(true) {
            LeaderElectionType::Unclean
        } else {
            LeaderElectionType::Online
        }
    }

    /// Returns a topic's effective config: its own value, else the cluster-wide default, else the node's static config.
    fn effective_topic_config<T: ConfigValue>(
        &self,
        topic: &TopicImage,
        key: TopicKey<T>,
    ) -> Option<T::Parsed<'_>> {
        let configs = self.image.topic_configs(topic.name());
        if configs.is_set(key) {
            return configs.get(key);
        }

        key.parse(self.cluster_config_value(key.name())?)
    }

    /// Computes a partition change in which every [online](Controller::can_lead) replica may lead.
    pub(crate) fn change_partition(
        &self,
        topic: &TopicImage,
        partition: &PartitionRegistration,
        spec: PartitionChangeSpec,
    ) -> Option<(PartitionRegistration, PartitionChangeRecord)> {
        let can_lead = |node: NodeId| self.can_lead(partition, node);
        self.build_partition_change(topic, partition, spec, can_lead)
    }

    /// Computes a partition change by calling [`compute_partition_change`]. If the eligible leader replicas feature
    /// (KIP-966) is enabled, the topic's `min.insync.replicas` is added to `spec` first. So are the demoted replicas.
    pub(crate) fn build_partition_change(
        &self,
        topic: &TopicImage,
        partition: &PartitionRegistration,
        spec: PartitionChangeSpec,
        can_lead: impl Fn(NodeId) -> bool,
    ) -> Option<(PartitionRegistration, PartitionChangeRecord)> {
        // Kafka's rules elect a replica whatever its log contains. Where the logs can be compared, leave the
        // election to unclean recovery.
        let last_resort = match spec.last_resort {
            LastResort::ByMetadata if self.compares_logs(partition) => LastResort::Deferred,
            other => other,
        };

        // The list matters only for an election from outside the ISR. A single replica has no log to be compared with.
        let mut reporting_replicas = Vec::new();
        let has_isr_leader = partition
            .isr
            .iter()
            .any(|node| Some(*node) != spec.damaged && can_lead(*node));
        if !has_isr_leader && partition.replicas.len() > 1 {
            reporting_replicas.clone_from(&partition.replicas);
            reporting_replicas.retain(|node| self.sends_reports(*node));
        }

        let spec = PartitionChangeSpec {
            min_isr: self.min_isr(topic),
            demoted: self.demoted_replicas(partition),
            last_resort,
            reporting_replicas,
            ..spec
        };
        compute_partition_change(partition, spec, can_lead)
    }

    /// Returns the topic's `min.insync.replicas`, or `None` if eligible leader replicas are disabled.
    pub(crate) fn min_isr(&self, topic: &TopicImage) -> Option<usize> {
        let has_elr =
            self.image.feature_level(ELIGIBLE_REPLICAS) > 0 && self.metadata_version().has_elr();
        if !has_elr {
            return None;
        }

        let min_isr = self.effective_topic_config(topic, topic_keys::MIN_INSYNC_REPLICAS);
        let configured = min_isr.and_then(|min_isr| usize::try_from(min_isr).ok());
        Some(configured.unwrap_or(1))
    }

    /// Moves leadership back to preferred leaders (`auto.leader.rebalance.enable`), for a limited number of partitions
    /// per call.
    #[must_use]
    pub fn rebalance_leaders(&self) -> Vec<VersionedRecord> {
        let mut records = Vec::new();

        let topics = self.image.topics();
        for (topic, index, partition) in topics.partitions_in(PartitionCondition::NotLedByPreferred)
        {
            if records.len() >= MAX_ELECTIONS_PER_PASS {
                break;
            }

            let is_preferred_in_sync = partition
                .replicas
                .first()
                .is_some_and(|node| partition.isr.contains(node));
            // The sweep and unclean recovery take care of leaderless partitions.
            if partition.leader != NodeId::NONE && is_preferred_in_sync {
                // Ignore a failed election. It is retried the next time that automatic elections run.
                drop(self.elect_partition(
                    Some(topic),
                    index,
                    LeaderElectionType::Preferred,
                    &mut records,
                ));
            }
        }

        records
    }
}

/// Returns a partition that needs an election of the given type.
fn find_partition_to_elect(
    topic: Option<&TopicImage>,
    index: i32,
    elect: LeaderElectionType,
) -> Result<(&TopicImage, &PartitionRegistration), ApiError> {
    let (topic, partition) = find_requested_partition(topic, index)?;

    if !election_condition(elect).applies_to(partition) {
        return Err(ApiError::new(
            ErrorCode::ElectionNotNeeded,
            "Leader election not needed for topic partition.",
        ));
    }
    Ok((topic, partition))
}

/// Returns the partition that a request names. `topic` is `None` if the topic does not exist.
pub(crate) fn find_requested_partition(
    topic: Option<&TopicImage>,
    index: i32,
) -> Result<(&TopicImage, &PartitionRegistration), ApiError> {
    if let Some(topic) = topic
        && let Some(partition) = topic.partition(index)
    {
        return Ok((topic, partition));
    }

    let reason = "This server does not host this topic-partition.";
    Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, reason))
}

/// Returns the position that follows the last partition in `results`, if there is one.
fn partition_after(results: &[ReplicaElectionResult<'_>]) -> Option<TopicPartition> {
    let last_topic = results.last()?;
    let last_index = last_topic.partition_result.last()?.partition_id;
    Some(TopicPartition::new(
        &*last_topic.topic,
        last_index.saturating_add(1),
    ))
}

fn topic_result(name: &str) -> ReplicaElectionResult<'static> {
    ReplicaElectionResult {
        topic: Cow::Owned(name.to_owned()),
        ..ReplicaElectionResult::default()
    }
}

fn partition_result(partition_id: i32, outcome: Result<(), ApiError>) -> PartitionResult<'static> {
    let (error_code, error_message) = error_fields(outcome);
    PartitionResult {
        partition_id,
        error_code,
        error_message,
        ..PartitionResult::default()
    }
}

/// Returns the condition in which a partition needs an election of the given type.
fn election_condition(elect: LeaderElectionType) -> PartitionCondition {
    match elect {
        LeaderElectionType::Preferred => PartitionCondition::NotLedByPreferred,
        LeaderElectionType::Online | LeaderElectionType::Unclean => PartitionCondition::Leaderless,
    }
}

/// Builds the response for an unknown election type, which rejects the request and every listed partition.
fn unknown_type(request: &ElectLeadersRequest<'_>) -> ElectLeadersResponse<'static> {
    let error_code = ErrorCode::InvalidRequest.code();
    let reason = format!(
        "unknown election type {}: use 0 for preferred or 1 for unclean",
        request.election_type
    );

    let mut response = ElectLeadersResponse {
        error_code,
        ..ElectLeadersResponse::default()
    };
    for requested in request.topic_partitions.iter().flatten() {
        let mut result = topic_result(&requested.topic);
        for index in &requested.partitions {
            let error = ApiError::new(ErrorCode::InvalidRequest, reason.clone());
            result
                .partition_result
                .push(partition_result(*index, Err(error)));
        }
        response.replica_election_results.push(result);
    }

    response
}
