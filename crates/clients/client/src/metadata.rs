//! The client's view of cluster metadata.

use protocol::messages::metadata_response::{MetadataResponse, MetadataResponseTopic};
use std::collections::BTreeMap;
use types::{ErrorCode, Uuid};

/// A broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerNode {
    /// The broker ID.
    pub id: i32,
    /// The host name or IP address.
    pub host: String,
    /// The port.
    pub port: i32,
    /// The rack, if configured.
    pub rack: Option<String>,
}

impl BrokerNode {
    /// Returns the address as `host:port`.
    #[must_use]
    pub fn address(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

/// A partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionMetadata {
    /// The partition number.
    pub partition: i32,
    /// The leader's broker ID, or -1 if there is no leader.
    pub leader: i32,
    /// The leader epoch, or -1 if the broker does not report it.
    pub leader_epoch: i32,
    /// The replicas, with the preferred leader first.
    pub replicas: Vec<i32>,
    /// The in-sync replicas.
    pub isr: Vec<i32>,
    /// The replicas that are offline.
    pub offline: Vec<i32>,
}

/// A topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicMetadata {
    /// The topic name.
    pub name: String,
    /// The topic ID, or zero if the broker does not report it.
    pub id: Uuid,
    /// Whether this is one of Kafka's internal topics.
    pub internal: bool,
    /// The partitions, sorted by number.
    pub partitions: Vec<PartitionMetadata>,
}

/// Cached metadata of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterMetadata {
    /// The cluster ID.
    pub cluster_id: Option<String>,
    /// The node that receives admin requests, or -1 if unknown.
    pub controller_id: i32,
    /// The brokers, by id.
    pub brokers: BTreeMap<i32, BrokerNode>,
    /// The address of the broker that returned this metadata.
    pub source_address: String,
    /// The topics requested so far, by name.
    pub topics: BTreeMap<String, TopicMetadata>,
}

impl ClusterMetadata {
    /// Returns the partition's metadata, if known.
    #[must_use]
    pub fn partition(&self, topic: &str, partition: i32) -> Option<&PartitionMetadata> {
        let partitions = &self.topics.get(topic)?.partitions;
        partitions
            .binary_search_by_key(&partition, |known| known.partition)
            .ok()
            .map(|at| &partitions[at])
    }

    /// Returns the highest replication factor among the known topics in `topics`.
    #[must_use]
    pub fn replication_factor<'t>(&self, topics: impl IntoIterator<Item = &'t str>) -> Option<i16> {
        // Use the smallest replica count among a topic's partitions, because a partition that is being reassigned lists
        // both its old and its new replicas.
        let of_topic = |name| {
            self.topics
                .get(name)?
                .partitions
                .iter()
                .map(|partition| partition.replicas.len())
                .min()
        };
        topics
            .into_iter()
            .filter_map(of_topic)
            .max()
            .and_then(|factor| i16::try_from(factor).ok())
    }

    /// Returns the name of the topic with this ID, if known.
    #[must_use]
    pub fn topic_name(&self, id: Uuid) -> Option<&str> {
        self.topics
            .values()
            .find(|topic| topic.id == id)
            .map(|topic| topic.name.as_str())
    }

    /// Applies a Metadata response and returns the topics that had errors.
    pub(crate) fn update(
        &mut self,
        response: MetadataResponse<'_>,
        all_topics: bool,
    ) -> Vec<(String, ErrorCode)> {
        self.cluster_id = response.cluster_id.map(|id| id.into_owned());
        self.controller_id = response.controller_id;
        self.brokers = response
            .brokers
            .into_iter()
            .map(|broker| {
                let node = BrokerNode {
                    id: broker.node_id,
                    host: broker.host.into_owned(),
                    port: broker.port,
                    rack: broker.rack.map(|rack| rack.into_owned()),
                };
                (node.id, node)
            })
            .collect();
        if all_topics {
            self.topics.clear();
        }
        let mut failed = Vec::new();
        for topic in response.topics {
            let name = topic.name.as_deref().unwrap_or_default().to_owned();
            match ErrorCode::from_code(topic.error_code).unwrap_or(ErrorCode::UnknownServerError) {
                ErrorCode::None => {
                    self.topics
                        .insert(name.clone(), topic_metadata(name, topic));
                }
                code => {
                    self.topics.remove(&name);
                    failed.push((name, code));
                }
            }
        }
        failed
    }
}

fn topic_metadata(name: String, topic: MetadataResponseTopic<'_>) -> TopicMetadata {
    let partitions = topic
        .partitions
        .into_iter()
        .map(|partition| PartitionMetadata {
            partition: partition.partition_index,
            leader: partition.leader_id,
            leader_epoch: partition.leader_epoch,
            replicas: partition.replica_nodes,
            isr: partition.isr_nodes,
            offline: partition.offline_replicas,
        });
    let mut partitions: Vec<_> = partitions.collect();
    partitions.sort_by_key(|partition| partition.partition);
    TopicMetadata {
        name,
        id: topic.topic_id,
        internal: topic.is_internal,
        partitions,
    }
}
