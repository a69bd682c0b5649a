//! Elections of leaders (KIP-183, KIP-460), and moves of replicas (KIP-455).

use super::Admin;
use crate::error::Error;
use protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use protocol::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};
use protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// A partition that gets other replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reassignment {
    /// Its topic.
    pub topic: String,
    /// Its number.
    pub partition: i32,
    /// All replicas that it has now.
    pub replicas: Vec<i32>,
    /// New replicas, which still copy.
    pub adding: Vec<i32>,
    /// Old replicas, which leave when the new ones have everything.
    pub removing: Vec<i32>,
}

/// A partition that something could not be done with, and why.
#[derive(Debug)]
pub struct Refused {
    /// Its topic.
    pub topic: String,
    /// Its number.
    pub partition: i32,
    /// The broker's reason.
    pub error: Error,
}

/// Partitions by their topics.
fn by_topic<T>(all: impl IntoIterator<Item = (String, T)>) -> BTreeMap<String, Vec<T>> {
    let mut topics: BTreeMap<String, Vec<T>> = BTreeMap::new();
    all.into_iter().for_each(|(topic, one)| topics.entry(topic).or_default().push(one));
    topics
}

impl Admin {
    /// Elects leaders: the preferred ones, or with `unclean` any replica where none that is in sync can lead, which may
    /// lose records. `None` stands for all partitions. Returns those that kept their leader although it was not the
    /// wanted one.
    ///
    /// # Errors
    /// When the controller refuses the request as a whole.
    pub async fn elect_leaders(
        &self,
        partitions: Option<&[(String, i32)]>,
        unclean: bool,
    ) -> Result<Vec<Refused>, Error> {
        let topics = partitions.map(|partitions| {
            let topics = by_topic(partitions.iter().cloned()).into_iter();
            let topic = |(topic, partitions)| TopicPartitions {
                topic: Cow::Owned(topic),
                partitions,
                ..TopicPartitions::default()
            };
            topics.map(topic).collect::<Vec<_>>()
        });
        let request = ElectLeadersRequest {
            election_type: i8::from(unclean),
            topic_partitions: topics,
            timeout_ms: self.timeout_ms(),
            ..ElectLeadersRequest::default()
        };
        let what = "cannot elect leaders";
        let attempt = async || {
            let channel = self.client.controller_channel().await?;
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;
            Error::check(what, response.error_code, None)?;
            let mut refused = Vec::new();
            for topic in &response.replica_election_results {
                for result in &topic.partition_result {
                    let about = format!("{what} of {}-{}", topic.topic, result.partition_id);
                    let Err(error) = Error::check(&*about, result.error_code, result.error_message.as_deref()) else {
                        continue;
                    };
                    if error.code() != Some(types::ErrorCode::ElectionNotNeeded) {
                        let topic = topic.topic.to_string();
                        refused.push(Refused { topic, partition: result.partition_id, error });
                    }
                }
            }
            Ok(refused)
        };
        self.client.with_retries(what, attempt).await
    }

    /// Gives partitions other replicas, the preferred leader first; `None` cancels the move that is under way. Returns
    /// those that were refused; the others are being moved.
    ///
    /// # Errors
    /// When the controller refuses the request as a whole.
    pub async fn reassign(&self, moves: &[(String, i32, Option<Vec<i32>>)]) -> Result<Vec<Refused>, Error> {
        let partition = |(topic, partition_index, replicas): &(String, i32, Option<Vec<i32>>)| {
            let (partition_index, replicas) = (*partition_index, replicas.clone());
            (topic.clone(), ReassignablePartition { partition_index, replicas, ..ReassignablePartition::default() })
        };
        let topic = |(name, partitions)| ReassignableTopic {
            name: Cow::Owned(name),
            partitions,
            ..ReassignableTopic::default()
        };
        let request = AlterPartitionReassignmentsRequest {
            timeout_ms: self.timeout_ms(),
            topics: by_topic(moves.iter().map(partition)).into_iter().map(topic).collect(),
            ..AlterPartitionReassignmentsRequest::default()
        };
        let what = "cannot reassign partitions";
        let attempt = async || {
            let channel = self.client.controller_channel().await?;
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;
            Error::check(what, response.error_code, response.error_message.as_deref())?;
            let mut refused = Vec::new();
            for topic in &response.responses {
                for result in &topic.partitions {
                    let about = format!("cannot reassign {}-{}", topic.name, result.partition_index);
                    if let Err(error) = Error::check(&*about, result.error_code, result.error_message.as_deref()) {
                        let topic = topic.name.to_string();
                        refused.push(Refused { topic, partition: result.partition_index, error });
                    }
                }
            }
            Ok(refused)
        };
        self.client.with_retries(what, attempt).await
    }

    /// The partitions that are being moved.
    ///
    /// # Errors
    /// When the controller refuses.
    pub async fn reassignments(&self) -> Result<Vec<Reassignment>, Error> {
        let request = ListPartitionReassignmentsRequest {
            timeout_ms: self.timeout_ms(),
            topics: None,
            ..ListPartitionReassignmentsRequest::default()
        };
        let what = "cannot list partition reassignments";
        let attempt = async || {
            let channel = self.client.controller_channel().await?;
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;
            Error::check(what, response.error_code, response.error_message.as_deref())?;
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
        self.client.with_retries(what, attempt).await
    }
}
