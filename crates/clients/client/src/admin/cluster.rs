//! Cluster-level admin requests: brokers, features, log directories, producers and the metadata quorum.

use super::Admin;
use crate::client::PoolId;
use crate::error::Error;
use crate::metadata::{BrokerNode, TopicMetadata};
use channel::Channel;
use protocol::ApiKey;
use protocol::custom_tagged_fields::{DEFAULT_REPLICATION_FACTOR_TAG, UNCLEANABLE_PARTITION_TAG};
use protocol::messages::add_raft_voter_request::{self, AddRaftVoterRequest};
use protocol::messages::api_versions_request::ApiVersionsRequest;
use protocol::messages::api_versions_response::ApiVersionsResponse;
use protocol::messages::describe_cluster_request::DescribeClusterRequest;
use protocol::messages::describe_cluster_response::DescribeClusterResponse;
use protocol::messages::describe_log_dirs_request::{
    DescribableLogDirTopic, DescribeLogDirsRequest,
};
use protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;
use protocol::messages::describe_producers_request::{DescribeProducersRequest, TopicRequest};
use protocol::messages::describe_quorum_request::{self, DescribeQuorumRequest};
use protocol::messages::describe_quorum_response::{self, ReplicaState};
use protocol::messages::remove_raft_voter_request::RemoveRaftVoterRequest;
use protocol::messages::unregister_broker_request::UnregisterBrokerRequest;
use protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};
use protocol::wire::UnknownTags;
use std::borrow::Cow;
use std::collections::BTreeMap;
use types::Uuid;

/// First DescribeCluster version that can list fenced brokers (KIP-1073).
const FENCED_BROKERS_MIN_VERSION: i16 = 2;
/// The values of UpdateFeatures' `upgrade_type`.
const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;

/// A cluster's ID, controller and brokers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterDescription {
    /// The cluster ID.
    pub cluster_id: String,
    /// The node that receives admin requests, or -1 if unknown.
    pub controller_id: i32,
    /// The brokers, sorted by ID. The flag is true if the broker is fenced. Kafka versions before 4.0 do not list
    /// fenced brokers.
    pub brokers: Vec<(BrokerNode, bool)>,
}

/// A feature's levels (KIP-584).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeatureLevel {
    /// The feature name, such as `metadata.version`.
    pub name: String,
    /// The lowest and highest level that the node supports.
    pub supported: Option<(i16, i16)>,
    /// The cluster's finalized level.
    pub finalized: Option<i16>,
}

/// An API that a broker supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SupportedApi {
    /// The API key.
    pub key: i16,
    /// The API name, such as `Produce`.
    pub name: &'static str,
    /// The oldest supported version.
    pub min_version: i16,
    /// The newest supported version.
    pub max_version: i16,
}

/// A replica in a log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogDirReplica {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// Total size of the replica's segments in bytes.
    pub size_bytes: i64,
    /// The replica's lag in offsets.
    pub offset_lag: i64,
    /// Whether this is a future replica, meaning a copy that is being moved into this log directory from another one.
    pub is_future: bool,
    /// Whether compaction has stopped because the log is corrupt. Only Thalweg brokers report this.
    pub is_uncleanable: bool,
}

/// A broker's log directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogDirDescription {
    /// The directory's path.
    pub path: String,
    /// The error, if the directory is offline.
    pub error: Option<String>,
    /// Size of the volume in bytes, or -1 if not reported.
    pub total_bytes: i64,
    /// Free space in bytes, or -1 if not reported.
    pub usable_bytes: i64,
    /// Whether the directory takes no new replicas (KIP-1066).
    pub is_cordoned: bool,
    /// The replicas in the directory.
    pub replicas: Vec<LogDirReplica>,
}

/// The state that a partition keeps for an idempotent producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProducerDescription {
    /// The producer ID.
    pub producer_id: i64,
    /// The producer epoch.
    pub producer_epoch: i32,
    /// The last sequence number appended.
    pub last_sequence: i32,
    /// Timestamp of the last append, in milliseconds since the Unix epoch.
    pub last_timestamp_ms: i64,
    /// Coordinator epoch of the producer's last transaction, or -1 if none.
    pub coordinator_epoch: i32,
    /// First offset of the producer's open transaction, or -1 if none.
    pub transaction_start_offset: i64,
}

/// A controller's listener endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerEndpoint {
    /// The listener's name.
    pub listener: String,
    /// Host name or address.
    pub host: String,
    /// Port.
    pub port: u16,
}

/// A voter or observer of the metadata quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuorumReplica {
    /// The node ID.
    pub node_id: i32,
    /// ID of the replica's metadata directory; [`Uuid::ZERO`] before Kafka 3.9.
    pub directory_id: Uuid,
    /// The replica's log end offset.
    pub log_end_offset: i64,
    /// Time of the last fetch in milliseconds since the Unix epoch, or -1 if unknown.
    pub last_fetch_ms: i64,
    /// Time the replica was last caught up in milliseconds since the Unix epoch, or -1 if unknown.
    pub last_caught_up_ms: i64,
}

/// The metadata quorum (KIP-595).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumDescription {
    /// The active controller.
    pub leader_id: i32,
    /// The leader epoch.
    pub leader_epoch: i32,
    /// The high watermark of the metadata log.
    pub high_watermark: i64,
    /// The voting replicas.
    pub voters: Vec<QuorumReplica>,
    /// The non-voting replicas.
    pub observers: Vec<QuorumReplica>,
    /// Each controller's endpoints. Reported since Kafka 3.9.
    pub controllers: BTreeMap<i32, Vec<ControllerEndpoint>>,
    /// The active controller's `default.replication.factor`, if its file sets one. Apache Kafka does not report it.
    pub default_replication_factor: Option<i16>,
}

impl Admin {
    /// Returns the cluster ID and the brokers.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn describe_cluster(&self) -> Result<ClusterDescription, Error> {
        let context = "cannot describe the cluster";
        let attempt = async || {
            let channel = self.client.any_channel().await?;
            if channel.broker_versions(ApiKey::DescribeCluster).is_none() {
                return self.describe_cluster_from_metadata().await;
            }

            let version = channel.negotiate_version::<DescribeClusterRequest>(0..=i16::MAX)?;
            let request = DescribeClusterRequest {
                include_fenced_brokers: version >= FENCED_BROKERS_MIN_VERSION,
                ..DescribeClusterRequest::default()
            };
            let frame = channel.send(&request, version).await?;
            let response = frame.decode()?;

            let message = response.error_message.as_deref();
            Error::check_error_code(context, response.error_code, message)?;
            Ok(cluster_description(response))
        };

        self.client.with_retries(context, attempt).await
    }

    /// Describes a cluster before Kafka 2.8, which does not support DescribeCluster. A Metadata request returns the
    /// same information.
    async fn describe_cluster_from_metadata(&self) -> Result<ClusterDescription, Error> {
        let metadata = self.client.refresh_all().await?;
        let brokers = metadata.brokers.values();

        Ok(ClusterDescription {
            cluster_id: metadata.cluster_id.clone().unwrap_or_default(),
            controller_id: metadata.controller_id,
            brokers: brokers.map(|broker| (broker.clone(), false)).collect(),
        })
    }

    /// Returns the supported and finalized feature levels, sorted by name.
    ///
    /// # Errors
    /// Fails if no broker responds.
    pub async fn features(&self) -> Result<Vec<FeatureLevel>, Error> {
        let attempt = async || {
            let channel = self.client.any_channel().await?;
            let software = &self.client.options().channel;
            let request = ApiVersionsRequest {
                client_software_name: Cow::Borrowed(&software.software_name),
                client_software_version: Cow::Borrowed(&software.software_version),
                ..ApiVersionsRequest::default()
            };

            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;
            Error::check_error_code("cannot describe the features", response.error_code, None)?;

            Ok(feature_levels(&response))
        };

        self.client
            .with_retries("cannot describe the features", attempt)
            .await
    }

    /// Atomically sets the cluster's feature levels. A level can be lowered only if `downgrade` is true.
    ///
    /// # Errors
    /// Fails if the broker rejects the request.
    pub async fn update_features(
        &self,
        levels: &BTreeMap<String, i16>,
        downgrade: bool,
        validate_only: bool,
    ) -> Result<(), Error> {
        let upgrade_type = if downgrade { SAFE_DOWNGRADE } else { UPGRADE };
        let updates = levels.iter().map(|(name, level)| FeatureUpdateKey {
            feature: Cow::Owned(name.clone()),
            max_version_level: *level,
            upgrade_type,
            ..FeatureUpdateKey::default()
        });
        let request = UpdateFeaturesRequest {
            timeout_ms: self.timeout_ms(),
            feature_updates: updates.collect(),
            validate_only,
            ..UpdateFeaturesRequest::default()
        };

        let context = "cannot update the features";
        let attempt = async || {
            let channel = self.client.controller_channel().await?;
            // Version 1 is the first with `upgrade_type` and `validate_only`.
            let version = channel.negotiate_version::<UpdateFeaturesRequest<'_>>(1..=i16::MAX)?;
            let frame = channel.send(&request, version).await?;
            let response = frame.decode()?;

            for result in &response.results {
                let context = format!("{context}, {}", result.feature);
                let message = result.error_message.as_deref();
                Error::check_error_code(context, result.error_code, message)?;
            }

            let message = response.error_message.as_deref();
            Error::check_error_code(context, response.error_code, message)
        };

        self.client.with_retries(context, attempt).await
    }

    /// Unregisters a broker that has been permanently removed from the cluster.
    pub async fn unregister_broker(&self, broker_id: i32) -> Result<(), Error> {
        let context = format!("cannot unregister broker {broker_id}");
        let request = UnregisterBrokerRequest {
            broker_id,
            ..UnregisterBrokerRequest::default()
        };

        let attempt = async || {
            let channel = self.client.controller_channel().await?;
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;
            Error::check_error_code(
                &*context,
                response.error_code,
                response.error_message.as_deref(),
            )
        };

        self.client.with_retries(&context, attempt).await
    }

    /// Promotes a controller from observer to voter in the metadata quorum (KIP-853).
    ///
    /// # Errors
    /// Fails if the other controllers cannot reach the new voter, or if the quorum rejects the request.
    pub async fn add_controller(
        &self,
        controller: &QuorumReplica,
        endpoints: &[ControllerEndpoint],
    ) -> Result<(), Error> {
        let context = format!("cannot add controller {}", controller.node_id);

        let listener = |endpoint: &ControllerEndpoint| add_raft_voter_request::Listener {
            name: Cow::Owned(endpoint.listener.clone()),
            host: Cow::Owned(endpoint.host.clone()),
            port: endpoint.port,
            ..add_raft_voter_request::Listener::default()
        };
        let request = AddRaftVoterRequest {
            cluster_id: None,
            timeout_ms: self.timeout_ms(),
            voter_id: controller.node_id,
            voter_directory_id: controller.directory_id,
            listeners: endpoints.iter().map(listener).collect(),
            ack_when_committed: true,
            ..AddRaftVoterRequest::default()
        };

        let channel = self.client.controller_channel().await?;
        let frame = self.client.send(&channel, &request).await?;
        let response = frame.decode()?;

        Error::check_error_code(
            &*context,
            response.error_code,
            response.error_message.as_deref(),
        )
    }

    /// Removes a voter from the metadata quorum (KIP-853).
    ///
    /// # Errors
    /// Fails if the remaining voters could not form a quorum, or if the quorum rejects the request.
    pub async fn remove_controller(&self, controller: &QuorumReplica) -> Result<(), Error> {
        let context = format!("cannot remove controller {}", controller.node_id);
        let request = RemoveRaftVoterRequest {
            cluster_id: None,
            voter_id: controller.node_id,
            voter_directory_id: controller.directory_id,
            ..RemoveRaftVoterRequest::default()
        };

        let channel = self.client.controller_channel().await?;
        let frame = self.client.send(&channel, &request).await?;
        let response = frame.decode()?;

        Error::check_error_code(
            &*context,
            response.error_code,
            response.error_message.as_deref(),
        )
    }

    /// Returns the API versions that a broker supports, limited to APIs known to Kafka 4.4.
    ///
    /// # Errors
    /// Fails if the broker cannot be reached.
    pub async fn api_versions(&self, node: i32) -> Result<Vec<SupportedApi>, Error> {
        let channel = self.client.channel_to_known_broker(node).await?;

        let mut supported = Vec::new();
        for key in ApiKey::ALL.iter() {
            if let Some(versions) = channel.broker_versions(*key) {
                supported.push(SupportedApi {
                    name: key.name(),
                    key: key.code(),
                    min_version: versions.min,
                    max_version: versions.max,
                });
            }
        }
        Ok(supported)
    }

    /// Returns a broker's log directories with all their replicas.
    ///
    /// # Errors
    /// Fails if the broker does not respond.
    pub async fn describe_log_dirs(&self, node: i32) -> Result<Vec<LogDirDescription>, Error> {
        self.log_dirs(node, None).await
    }

    /// Returns a broker's log directories with the replicas of `topics`.
    ///
    /// # Errors
    /// Fails if the broker does not respond.
    pub async fn describe_topic_log_dirs(
        &self,
        node: i32,
        topics: &[TopicMetadata],
    ) -> Result<Vec<LogDirDescription>, Error> {
        let mut requested = Vec::new();
        for topic in topics {
            let partitions = topic.partitions.iter().map(|metadata| metadata.partition);
            requested.push(DescribableLogDirTopic {
                topic: Cow::Owned(topic.name.clone()),
                partitions: partitions.collect(),
                ..DescribableLogDirTopic::default()
            });
        }

        self.log_dirs(node, Some(requested)).await
    }

    async fn log_dirs(
        &self,
        node: i32,
        topics: Option<Vec<DescribableLogDirTopic<'static>>>,
    ) -> Result<Vec<LogDirDescription>, Error> {
        let request = DescribeLogDirsRequest {
            topics,
            ..DescribeLogDirsRequest::default()
        };

        let context = format!("cannot describe the log dirs of broker {node}");
        let attempt = async || {
            let channel = self.client.channel(PoolId::SHARED, node).await?;
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;

            Error::check_error_code(&*context, response.error_code, None)?;
            Ok(response.results.into_iter().map(log_dir).collect())
        };

        self.client.with_retries(&context, attempt).await
    }

    /// Returns the active idempotent producers of a partition.
    ///
    /// # Errors
    /// Fails if the leader rejects the request.
    pub async fn describe_producers(
        &self,
        topic: &str,
        partition: i32,
    ) -> Result<Vec<ProducerDescription>, Error> {
        let context = format!("cannot describe the producers of {topic}-{partition}");
        let send = async |channel| {
            self.try_describe_producers(&channel, topic, partition)
                .await
        };
        self.client
            .send_to_leader(&context, topic, partition, send)
            .await
    }

    /// Sends one DescribeProducers request to the partition leader, without the retries that
    /// [`Admin::describe_producers`] adds.
    pub(crate) async fn try_describe_producers(
        &self,
        channel: &Channel,
        topic: &str,
        partition: i32,
    ) -> Result<Vec<ProducerDescription>, Error> {
        let context = format!("cannot describe the producers of {topic}-{partition}");
        let topic_request = TopicRequest {
            name: Cow::Borrowed(topic),
            partition_indexes: vec![partition],
            ..TopicRequest::default()
        };
        let request = DescribeProducersRequest {
            topics: vec![topic_request],
            ..DescribeProducersRequest::default()
        };

        let frame = self.client.send(channel, &request).await?;
        let response = frame.decode()?;

        let result = response
            .topics
            .first()
            .and_then(|topic| topic.partitions.first());
        let result = result.ok_or_else(|| Error::empty_response(&context))?;
        Error::check_error_code(
            &*context,
            result.error_code,
            result.error_message.as_deref(),
        )?;

        let producers = result
            .active_producers
            .iter()
            .map(|producer| ProducerDescription {
                producer_id: producer.producer_id,
                producer_epoch: producer.producer_epoch,
                last_sequence: producer.last_sequence,
                last_timestamp_ms: producer.last_timestamp,
                coordinator_epoch: producer.coordinator_epoch,
                transaction_start_offset: producer.current_txn_start_offset,
            });
        Ok(producers.collect())
    }

    /// Describes the metadata quorum.
    ///
    /// # Errors
    /// Fails if the broker rejects the request or does not support it (before Kafka 3.3).
    pub async fn describe_quorum(&self) -> Result<QuorumDescription, Error> {
        let context = "cannot describe the metadata quorum";
        let topic_data = describe_quorum_request::TopicData {
            topic_name: Cow::Borrowed("__cluster_metadata"),
            partitions: vec![describe_quorum_request::PartitionData::default()],
            ..describe_quorum_request::TopicData::default()
        };
        let request = DescribeQuorumRequest {
            topics: vec![topic_data],
            unknown_tags: UnknownTags::single(DEFAULT_REPLICATION_FACTOR_TAG, Vec::new()),
        };

        let attempt = async || {
            let channel = self.client.any_channel().await?;
            let frame = self.client.send(&channel, &request).await?;
            let response = frame.decode()?;
            Error::check_error_code(
                context,
                response.error_code,
                response.error_message.as_deref(),
            )?;

            let quorum = response
                .topics
                .first()
                .and_then(|topic| topic.partitions.first());
            let quorum = quorum.ok_or_else(|| Error::empty_response(context))?;
            Error::check_error_code(context, quorum.error_code, quorum.error_message.as_deref())?;

            Ok(QuorumDescription {
                leader_id: quorum.leader_id,
                leader_epoch: quorum.leader_epoch,
                high_watermark: quorum.high_watermark,
                voters: quorum.current_voters.iter().map(quorum_replica).collect(),
                observers: quorum.observers.iter().map(quorum_replica).collect(),
                controllers: response.nodes.iter().map(controller_endpoints).collect(),
                default_replication_factor: response
                    .unknown_tags
                    .get(DEFAULT_REPLICATION_FACTOR_TAG)
                    .and_then(|value| value.try_into().ok())
                    .map(i16::from_be_bytes),
            })
        };

        self.client.with_retries(context, attempt).await
    }
}

fn cluster_description(response: DescribeClusterResponse<'_>) -> ClusterDescription {
    let mut brokers = Vec::new();
    for broker in response.brokers {
        let node = BrokerNode {
            id: broker.broker_id,
            host: broker.host.into_owned(),
            port: broker.port,
            rack: broker.rack.map(Cow::into_owned),
        };
        brokers.push((node, broker.is_fenced));
    }
    brokers.sort_by_key(|(node, _)| node.id);

    ClusterDescription {
        cluster_id: response.cluster_id.into_owned(),
        controller_id: response.controller_id,
        brokers,
    }
}

/// Merges the supported and the finalized features, sorted by name.
fn feature_levels(response: &ApiVersionsResponse<'_>) -> Vec<FeatureLevel> {
    let mut features = BTreeMap::<&str, FeatureLevel>::new();
    let without_levels = |name: &&str| FeatureLevel {
        name: (*name).to_owned(),
        supported: None,
        finalized: None,
    };

    for supported in &response.supported_features {
        let feature = features
            .entry(&supported.name)
            .or_insert_with_key(without_levels);
        feature.supported = Some((supported.min_version, supported.max_version));
    }
    for finalized in &response.finalized_features {
        let feature = features
            .entry(&finalized.name)
            .or_insert_with_key(without_levels);
        feature.finalized = Some(finalized.max_version_level);
    }

    features.into_values().collect()
}

fn log_dir(dir: DescribeLogDirsResult<'_>) -> LogDirDescription {
    let mut replicas = Vec::new();
    for topic in dir.topics {
        for partition in &topic.partitions {
            let uncleanable_tag = partition.unknown_tags.get(UNCLEANABLE_PARTITION_TAG);
            replicas.push(LogDirReplica {
                topic: topic.name.to_string(),
                partition: partition.partition_index,
                size_bytes: partition.partition_size,
                offset_lag: partition.offset_lag,
                is_future: partition.is_future_key,
                is_uncleanable: uncleanable_tag.is_some(),
            });
        }
    }

    let error_code = match Error::check_error_code("", dir.error_code, None) {
        Ok(()) => None,
        Err(error) => error.code(),
    };

    LogDirDescription {
        path: dir.log_dir.into_owned(),
        error: error_code.map(|code| code.name().to_owned()),
        total_bytes: dir.total_bytes,
        usable_bytes: dir.usable_bytes,
        is_cordoned: dir.is_cordoned,
        replicas,
    }
}

fn controller_endpoints(
    node: &describe_quorum_response::Node<'_>,
) -> (i32, Vec<ControllerEndpoint>) {
    let endpoint = |listener: &describe_quorum_response::Listener<'_>| ControllerEndpoint {
        listener: listener.name.to_string(),
        host: listener.host.to_string(),
        port: listener.port,
    };
    (node.node_id, node.listeners.iter().map(endpoint).collect())
}

fn quorum_replica(replica: &ReplicaState) -> QuorumReplica {
    QuorumReplica {
        node_id: replica.replica_id,
        directory_id: replica.replica_directory_id,
        log_end_offset: replica.log_end_offset,
        last_fetch_ms: replica.last_fetch_timestamp,
        last_caught_up_ms: replica.last_caught_up_timestamp,
    }
}
