//! Leader election (KIP-183, KIP-460) and partition reassignment (KIP-455).

use super::Admin;
use crate::error::Error;
use protocol::custom_tagged_fields::UNCLEAN_DRY_RUN_ELECTION;
use protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use protocol::messages::alter_partition_reassignments_response::AlterPartitionReassignmentsResponse;
use protocol::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};
use protocol::messages::elect_leaders_response::ElectLeadersResponse;
use protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The values of ElectLeaders' `election_type`.
const PREFERRED_ELECTION: i8 = 0;
const UNCLEAN_ELECTION: i8 = 1;

/// The result of a partition's election, or of its dry run.
#[derive(Debug)]
pub struct ElectionOutcome {
    /// The topic.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The controller's description of the new leader and of the records that are lost, or why there is no leader.
    pub outcome: Result<String, Error>,
}

/// A partition reassignment in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// All current replicas.
    pub replicas: Vec<i32>,
    /// Replicas being added, which are still catching up.
    pub adding: Vec<i32>,
    /// Replicas that will be removed once the new ones have caught up.
    pub removing: Vec<i32>,
}

/// A per-partition failure of an admin request.
#[derive(Debug)]
pub struct PartitionFailure {
    /// The topic name.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The error returned by the broker.
    pub error: Error,
}

impl PartitionFailure {
    /// Converts the failures of a request into one error.
    ///
    /// # Errors
    /// Fails if there is any failure. The error describes the first and counts the others.
    pub fn check(failures: Vec<PartitionFailure>) -> Result<(), Error> {
        let others = failures.len().saturating_sub(1);
        match failures.into_iter().next() {
            None => Ok(()),
            Some(first) if others == 0 => Err(first.error),
            Some(first) => Err(Error::Invalid(format!(
                "{}, and {others} others",
                first.error
            ))),
        }
    }
}

impl Admin {
    /// Elects the preferred leader of each of `partitions`, or of all partitions if `None`. If `unclean` is true,
    /// elects an out-of-sync replica for partitions that have no available in-sync replica, which may lose records.
    /// Returns the partitions whose election failed, not counting those that needed no election.
    ///
    /// # Errors
    /// Fails if the controller rejects the whole request.
    pub async fn elect_leaders(
        &self,
        partitions: Option<&[(String, i32)]>,
        unclean: bool,
    ) -> Result<Vec<PartitionFailure>, Error> {
        let election_type = if unclean {
            UNCLEAN_ELECTION
        } else {
            PREFERRED_ELECTION
        };
        let elections = self.request_elections(partitions, election_type).await?;

        let mut failures = Vec::new();
        for election in elections {
            if let Err(error) = election.outcome {
                failures.push(PartitionFailure {
                    topic: election.topic,
                    partition: election.partition,
                    error,
                });
            }
        }
        Ok(failures)
    }

    /// Describes the unclean election of each of `partitions` that has no leader, or of all such partitions if `None`.
    /// Changes nothing.
    ///
    /// # Errors
    /// Fails if the controller rejects the whole request. An Apache Kafka controller always does.
    pub async fn plan_unclean_elections(
        &self,
        partitions: Option<&[(String, i32)]>,
    ) -> Result<Vec<ElectionOutcome>, Error> {
        self.request_elections(partitions, UNCLEAN_DRY_RUN_ELECTION)
            .await
    }

    /// Sends ElectLeaders, and returns the outcome for each partition that needs an election.
    async fn request_elections(
        &self,
        partitions: Option<&[(String, i32)]>,
        election_type: i8,
    ) -> Result<Vec<ElectionOutcome>, Error> {
        let request = ElectLeadersRequest {
            election_type,
            topic_partitions: partitions.map(election_topics),
            timeout_ms: self.timeout_ms(),
            ..ElectLeadersRequest::default()
        };

        let context = "cannot elect leaders";
        let attempt = async || {
            let channel = self.client.controller_channel().await?;
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;
            Error::check_error_code(context, response.error_code, None)?;

            Ok(election_outcomes(&response, context))
        };

        self.client.with_retries(context, attempt).await
    }

    /// Reassigns partitions to new replicas, preferred leader first. `None` cancels a reassignment in progress. Returns
    /// the partitions that were rejected; the others are being reassigned.
    ///
    /// # Errors
    /// Fails if the controller rejects the whole request.
    pub async fn reassign(
        &self,
        moves: &[(String, i32, Option<Vec<i32>>)],
    ) -> Result<Vec<PartitionFailure>, Error> {
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: self.timeout_ms(),
            topics: reassignable_topics(moves),
            ..AlterPartitionReassignmentsRequest::default()
        };

        let context = "cannot reassign partitions";
        let attempt = async || {
            let channel = self.client.controller_channel().await?;
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;
            Error::check_error_code(
                context,
                response.error_code,
                response.error_message.as_deref(),
            )?;

            Ok(reassignment_failures(&response))
        };

        self.client.with_retries(context, attempt).await
    }

    /// Lists the reassignments in progress.
    ///
    /// # Errors
    /// Fails if the controller rejects the request.
    pub async fn reassignments(&self) -> Result<Vec<Reassignment>, Error> {
        let request = ListPartitionReassignmentsRequest {
            timeout_ms: self.timeout_ms(),
            topics: None,
            ..ListPartitionReassignmentsRequest::default()
        };

        let context = "cannot list partition reassignments";
        let attempt = async || {
            let channel = self.client.controller_channel().await?;
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;
            Error::check_error_code(
                context,
                response.error_code,
                response.error_message.as_deref(),
            )?;

            let mut moves = Vec::new();
            for topic in &response.topics {
                moves.extend(topic.partitions.iter().map(|partition| Reassignment {
                    topic: topic.name.to_string(),
                    partition: partition.partition_index,
                    replicas: partition.replicas.clone(),
                    adding: partition.adding_replicas.clone(),
                    removing: partition.removing_replicas.clone(),
                }));
            }
            Ok(moves)
        };

        self.client.with_retries(context, attempt).await
    }
}

fn election_topics(partitions: &[(String, i32)]) -> Vec<TopicPartitions<'_>> {
    let mut by_topic: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for (topic, partition) in partitions {
        by_topic.entry(topic).or_default().push(*partition);
    }

    let topics = by_topic
        .into_iter()
        .map(|(topic, partitions)| TopicPartitions {
            topic: Cow::Borrowed(topic),
            partitions,
            ..TopicPartitions::default()
        });
    topics.collect()
}

/// Returns the outcome for each partition that needs an election.
fn election_outcomes(response: &ElectLeadersResponse<'_>, context: &str) -> Vec<ElectionOutcome> {
    let mut outcomes = Vec::new();
    for topic in &response.replica_election_results {
        for result in &topic.partition_result {
            if result.error_code == types::ErrorCode::ElectionNotNeeded.code() {
                continue;
            }

            let subject = format!("{context} of {}-{}", topic.topic, result.partition_id);
            let message = result.error_message.as_deref();
            let checked = Error::check_error_code(&*subject, result.error_code, message);
            outcomes.push(ElectionOutcome {
                topic: topic.topic.to_string(),
                partition: result.partition_id,
                outcome: checked.map(|()| message.unwrap_or_default().to_owned()),
            });
        }
    }

    outcomes
}

fn reassignable_topics(moves: &[(String, i32, Option<Vec<i32>>)]) -> Vec<ReassignableTopic<'_>> {
    let mut by_topic: BTreeMap<&str, Vec<ReassignablePartition>> = BTreeMap::new();
    for (topic, partition, replicas) in moves {
        let partition = ReassignablePartition {
            partition_index: *partition,
            replicas: replicas.clone(),
            ..ReassignablePartition::default()
        };
        by_topic.entry(topic).or_default().push(partition);
    }

    let topics = by_topic
        .into_iter()
        .map(|(name, partitions)| ReassignableTopic {
            name: Cow::Borrowed(name),
            partitions,
            ..ReassignableTopic::default()
        });
    topics.collect()
}

fn reassignment_failures(
    response: &AlterPartitionReassignmentsResponse<'_>,
) -> Vec<PartitionFailure> {
    let mut failures = Vec::new();

    for topic in &response.responses {
        for result in &topic.partitions {
            let subject = format!("cannot reassign {}-{}", topic.name, result.partition_index);
            let message = result.error_message.as_deref();

            if let Err(error) = Error::check_error_code(subject, result.error_code, message) {
                failures.push(PartitionFailure {
                    topic: topic.name.to_string(),
                    partition: result.partition_index,
                    error,
                });
            }
        }
    }

    failures
}
