//! The client's view of cluster metadata.

use protocol::messages::metadata_response::{MetadataResponse, MetadataResponseTopic};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Instant;
use types::{ErrorCode, LeaderEpoch, Uuid};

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

impl PartitionMetadata {
    pub(crate) fn known_leader(&self) -> Option<i32> {
        (self.leader >= 0).then_some(self.leader)
    }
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

impl TopicMetadata {
    /// Returns a number that grows whenever a Thalweg mirror takes over or releases the topic, and when the topic is
    /// restored from a backup. It is 0 for a topic whose records were all written to this cluster.
    ///
    /// Each of these events can give an offset to another record, even if the topic keeps its ID.
    #[must_use]
    pub fn generation(&self) -> u32 {
        let epochs = self
            .partitions
            .iter()
            .map(|partition| partition.leader_epoch);
        let highest = epochs.fold(0, i32::max);

        (highest / LeaderEpoch::CLUSTER_GAP).unsigned_abs()
    }

    /// Returns the smallest replica count among the partitions, because a partition that is being reassigned lists both
    /// its old and its new replicas.
    fn replication_factor(&self) -> Option<usize> {
        self.partitions
            .iter()
            .map(|partition| partition.replicas.len())
            .min()
    }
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
        let index = partitions
            .binary_search_by_key(&partition, |metadata| metadata.partition)
            .ok()?;

        Some(&partitions[index])
    }

    /// Returns the highest replication factor among the known topics in `topics`.
    #[must_use]
    pub fn replication_factor<'t>(&self, topics: impl IntoIterator<Item = &'t str>) -> Option<i16> {
        let known_topics = topics.into_iter().filter_map(|name| self.topics.get(name));
        let highest = known_topics
            .filter_map(TopicMetadata::replication_factor)
            .max()?;

        i16::try_from(highest).ok()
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
    fn update(
        &mut self,
        response: MetadataResponse<'_>,
        all_topics: bool,
    ) -> Vec<(String, ErrorCode)> {
        self.cluster_id = response.cluster_id.map(|id| id.into_owned());
        self.controller_id = response.controller_id;

        self.brokers.clear();
        for broker in response.brokers {
            let node = BrokerNode {
                id: broker.node_id,
                host: broker.host.into_owned(),
                port: broker.port,
                rack: broker.rack.map(|rack| rack.into_owned()),
            };
            self.brokers.insert(node.id, node);
        }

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

/// The metadata that all users of a client share, and the age of each topic's entry. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct MetadataCache {
    pub(crate) cluster: Arc<ClusterMetadata>,
    /// The response that each topic of `cluster` comes from.
    refreshes: Arc<BTreeMap<String, Refresh>>,
    refresh_count: u64,
}

/// Identifies a Metadata response.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Refresh {
    /// Starts at 1, and grows with each response.
    pub(crate) number: u64,
    pub(crate) received_at: Instant,
}

impl MetadataCache {
    /// Returns a topic's metadata, and the response that it comes from.
    pub(crate) fn topic(&self, name: &str) -> Option<(&TopicMetadata, Refresh)> {
        let topic = self.cluster.topics.get(name)?;
        let refresh = self.refreshes.get(name)?;

        Some((topic, *refresh))
    }

    /// Applies a response from the broker at `source_address`. Returns the topics that had errors.
    pub(crate) fn update(
        &mut self,
        now: Instant,
        source_address: String,
        response: MetadataResponse<'_>,
        all_topics: bool,
    ) -> Vec<(String, ErrorCode)> {
        self.refresh_count += 1;
        let refresh = Refresh {
            number: self.refresh_count,
            received_at: now,
        };

        // Copying is expensive with many topics. `make_mut` does so only while a reader holds a snapshot.
        let refreshes = Arc::make_mut(&mut self.refreshes);
        let cluster = Arc::make_mut(&mut self.cluster);

        if all_topics {
            refreshes.clear();
        }
        for topic in &response.topics {
            let name = topic.name.as_deref().unwrap_or_default();
            refreshes.insert(name.to_owned(), refresh);
        }

        cluster.source_address = source_address;
        let failed = cluster.update(response, all_topics);
        for (name, _) in &failed {
            refreshes.remove(name);
        }

        failed
    }

    /// Forgets a topic.
    pub(crate) fn remove_topic(&mut self, name: &str) {
        if self.refreshes.contains_key(name) {
            Arc::make_mut(&mut self.refreshes).remove(name);
            Arc::make_mut(&mut self.cluster).topics.remove(name);
        }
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
