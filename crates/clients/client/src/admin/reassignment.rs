//! Leader election (KIP-183, KIP-460) and partition reassignment (KIP-455).

use super::Admin;
use crate::error::Error;
use protocol::custom_tagged_fields::UNCLEAN_DRY_RUN_ELECTION;
use protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use protocol::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};
use protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use std::borrow::Cow;
use std::collections::BTreeMap;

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

/// Groups partitions by topic.
fn group_by_topic<T>(all: impl IntoIterator<Item = (String, T)>) -> BTreeMap<String, Vec<T>> {
    let mut topics: BTreeMap<String, Vec<T>> = BTreeMap::new();
    all.into_iter()
        .for_each(|(topic, one)| topics.entry(topic).or_default().push(one));
    topics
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
        let mut failures = Vec::new();
        for election in self
            .request_elections(partitions, i8::from(unclean))
            .await?
        {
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
        let topics = partitions.map(|partitions| {
            let topics = group_by_topic(partitions.iter().cloned()).into_iter();
            let topic = |(topic, partitions)| TopicPartitions {
                topic: Cow::Owned(topic),
                partitions,
                ..TopicPartitions::default()
            };
            topics.map(topic).collect::<Vec<_>>()
        });
        let request = ElectLeadersRequest {
            election_type,
            topic_partitions: topics,
            timeout_ms: self.timeout_ms(),
            ..ElectLeadersRequest::default()
        };
        let context = "cannot elect leaders";
        let attempt = async || {
            let channel = self.client.controller_channel().await?;
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;
            Error::check_error_code(context, response.error_code, None)?;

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
            Ok(outcomes)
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
        let partition = |(topic, partition_index, replicas): &(String, i32, Option<Vec<i32>>)| {
            let (partition_index, replicas) = (*partition_index, replicas.clone());
            (
                topic.clone(),
                ReassignablePartition {
                    partition_index,
                    replicas,
                    ..ReassignablePartition::default()
                },
            )
        };
        let topic = |(name, partitions)| ReassignableTopic {
            name: Cow::Owned(name),
            partitions,
            ..ReassignableTopic::default()
        };
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: self.timeout_ms(),
            topics: group_by_topic(moves.iter().map(partition))
                .into_iter()
                .map(topic)
                .collect(),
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
            let mut failures = Vec::new();
            for topic in &response.responses {
                for result in &topic.partitions {
                    let subject =
                        format!("cannot reassign {}-{}", topic.name, result.partition_index);
                    if let Err(error) = Error::check_error_code(
                        &*subject,
                        result.error_code,
                        result.error_message.as_deref(),
                    ) {
                        let topic = topic.name.to_string();
                        failures.push(PartitionFailure {
                            topic,
                            partition: result.partition_index,
                            error,
                        });
                    }
                }
            }
            Ok(failures)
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
