//! A connection to the source or to this cluster. It sends only requests that any Kafka client may send.

use client::{
    Channel, ChannelError, ChannelOptions, Client, ClientOptions, ClusterMetadata, PoolId,
    ResponseFrame,
};
use futures_util::future::join_all;
use metadata::MIRROR_STATE_TOPIC;
use node_context::NodeContext;
use protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use protocol::messages::list_offsets_response::ListOffsetsResponse;
use protocol::wire::{Encode, Request};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Duration;
use types::{ApiError, ErrorCode, TopicPartition, Uuid};

/// The largest response that is accepted. Kafka's default limit for a request, and so for a batch, is 100 MiB.
pub(crate) const MAX_RESPONSE_BYTES: usize = 256 << 20;
/// How long an admin request is retried. It is short, because the next cycle tries again.
const API_TIMEOUT: Duration = Duration::from_secs(1);
/// The replica ID in a request from a client.
pub(crate) const CONSUMER_REPLICA_ID: i32 = -1;
/// The special timestamps of a ListOffsets request.
pub(crate) const LATEST_TIMESTAMP: i64 = -1;
const EARLIEST_TIMESTAMP: i64 = -2;
const EARLIEST_LOCAL_TIMESTAMP: i64 = -4;
/// The isolation levels of a ListOffsets request.
const READ_UNCOMMITTED: i8 = 0;
const READ_COMMITTED: i8 = 1;

types::message_error! {
    /// A failure that is retried, and shown to users meanwhile.
    pub(crate) struct MirrorError
}

impl From<client::Error> for MirrorError {
    fn from(error: client::Error) -> Self {
        error.to_string().into()
    }
}

impl From<ChannelError> for MirrorError {
    fn from(error: ChannelError) -> Self {
        error.to_string().into()
    }
}

impl From<ApiError> for MirrorError {
    fn from(error: ApiError) -> Self {
        error.message.into_owned().into()
    }
}

/// Fails if a response to `api` has an error code.
pub(crate) fn check_code(api: &str, code: i16) -> Result<(), MirrorError> {
    match ErrorCode::from_code(code) {
        Some(ErrorCode::None) => Ok(()),
        Some(error) => Err(format!("{api} failed with {}", error.name()).into()),
        None => Err(format!("{api} failed with error code {code}").into()),
    }
}

/// Sends a request in the newest version that both sides support.
pub(crate) async fn send<R: Request + Encode>(
    channel: &Channel,
    request: &R,
) -> Result<ResponseFrame<R>, ChannelError> {
    let version = channel.negotiate_version::<R>(0..=i16::MAX)?;
    channel.send(request, version).await
}

/// The offset that a ListOffsets request asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OffsetKind {
    LogStart,
    /// The first offset that is not only in tiered storage (KIP-405).
    LocalStart,
    HighWatermark,
    LastStable,
}

/// Partition indexes and their leader epochs, by topic.
pub(crate) type PartitionsByTopic<'a> = BTreeMap<&'a str, Vec<(i32, i32)>>;

pub(crate) fn list_offsets_request<'a>(
    topics: &PartitionsByTopic<'a>,
    kind: OffsetKind,
) -> ListOffsetsRequest<'a> {
    let (timestamp, isolation_level) = match kind {
        OffsetKind::LogStart => (EARLIEST_TIMESTAMP, READ_UNCOMMITTED),
        OffsetKind::LocalStart => (EARLIEST_LOCAL_TIMESTAMP, READ_UNCOMMITTED),
        OffsetKind::HighWatermark => (LATEST_TIMESTAMP, READ_UNCOMMITTED),
        OffsetKind::LastStable => (LATEST_TIMESTAMP, READ_COMMITTED),
    };

    let partition = |&(partition_index, current_leader_epoch): &(i32, i32)| ListOffsetsPartition {
        partition_index,
        current_leader_epoch,
        timestamp,
        ..ListOffsetsPartition::default()
    };
    let topics = topics.iter().map(|(name, partitions)| ListOffsetsTopic {
        name: (*name).into(),
        partitions: partitions.iter().map(partition).collect(),
        ..ListOffsetsTopic::default()
    });

    ListOffsetsRequest {
        replica_id: CONSUMER_REPLICA_ID,
        isolation_level,
        topics: topics.collect(),
        timeout_ms: 10_000,
        ..Default::default()
    }
}

/// What tells this cluster from a source with the same cluster ID, such as the default ID of the container images.
pub(crate) struct LocalIdentity {
    cluster_id: String,
    /// The hosts and ports that the brokers advertise on any listener.
    endpoints: BTreeSet<(String, i32)>,
    /// This topic is never mirrored, so its ID reveals this cluster even behind a proxy that rewrites addresses.
    state_topic_id: Option<Uuid>,
}

impl LocalIdentity {
    pub(crate) fn of(context: &NodeContext) -> LocalIdentity {
        let image = context.image();

        let mut endpoints = BTreeSet::new();
        for endpoint in image.brokers().flat_map(|broker| &broker.record.end_points) {
            endpoints.insert((endpoint.host.to_string(), i32::from(endpoint.port)));
        }

        let state_topic = image.topics().by_name(MIRROR_STATE_TOPIC);
        LocalIdentity {
            cluster_id: context.cluster_id.to_string(),
            endpoints,
            state_topic_id: state_topic.map(|topic| topic.id()),
        }
    }

    /// Fails if `metadata` may describe this cluster.
    fn check_is_other(&self, metadata: &ClusterMetadata) -> Result<(), MirrorError> {
        if metadata.cluster_id.as_ref() != Some(&self.cluster_id) {
            return Ok(());
        }
        let address = &metadata.source_address;

        // Two clusters can have the same ID. This one is recognized by its state topic's ID or its addresses.
        let state_topic = metadata.topics.get(MIRROR_STATE_TOPIC);
        if state_topic.is_some_and(|topic| Some(topic.id) == self.state_topic_id) {
            return Err(
                format!("{address} belongs to this cluster, which cannot mirror itself").into(),
            );
        }

        for broker in metadata.brokers.values() {
            if self.endpoints.contains(&(broker.host.clone(), broker.port)) {
                return Err(format!(
                    "{address} has this cluster's ID and advertises its address {}:{}; a cluster cannot mirror \
                     itself. If it is another cluster, set its advertised.listeners to addresses at which this \
                     cluster reaches it",
                    broker.host, broker.port
                )
                .into());
            }
        }
        Ok(())
    }
}

pub(crate) struct Cluster {
    pub(crate) client: Client,
    id: String,
    /// For a source, the cluster that it must not turn out to be.
    local: Option<LocalIdentity>,
    /// The broker that was last asked for metadata.
    refreshed_from: Cell<i32>,
}

impl Cluster {
    /// Connects to a cluster. Fails if it does not have the `expected_id`.
    pub(crate) async fn connect(
        bootstrap: &str,
        channel: ChannelOptions,
        expected_id: Option<&str>,
    ) -> Result<Cluster, MirrorError> {
        let options = ClientOptions {
            channel,
            api_timeout: API_TIMEOUT,
        };
        let client = Client::connect(bootstrap, options).await?;

        let id = match expected_id {
            Some(id) => id.to_owned(),
            None => client.metadata().cluster_id.clone().unwrap_or_default(),
        };
        let cluster = Cluster {
            client,
            id,
            local: None,
            refreshed_from: Cell::new(-1),
        };

        cluster.check_id()?;
        Ok(cluster)
    }

    pub(crate) fn id(&self) -> String {
        self.id.clone()
    }

    /// Makes this connection fail, now or later, if it leads to the `local` cluster.
    pub(crate) fn apart_from(mut self, local: LocalIdentity) -> Result<Cluster, MirrorError> {
        self.local = Some(local);

        self.check_id()?;
        Ok(self)
    }

    /// Fails if the last metadata came from another cluster than the expected one.
    pub(crate) fn check_id(&self) -> Result<(), MirrorError> {
        let metadata = self.client.metadata();

        let actual_id = metadata.cluster_id.as_deref().unwrap_or_default();
        if actual_id != self.id {
            return Err(format!(
                "{} belongs to cluster {actual_id}, but the mirror was created for cluster {}",
                metadata.source_address, self.id
            )
            .into());
        }

        match &self.local {
            Some(local) => local.check_is_other(&metadata),
            None => Ok(()),
        }
    }

    /// Refreshes the metadata of `topics`, or of all topics, and returns those that have errors. Each call starts with
    /// another broker, so that one with stale metadata cannot hide a new leader.
    pub(crate) async fn refresh(
        &self,
        topics: Option<&[&str]>,
    ) -> Result<Vec<(String, ErrorCode)>, MirrorError> {
        let brokers = self.brokers();

        // Try each broker at most once, in round-robin order of their IDs.
        let mut result = Err("the cluster lists no brokers".into());
        for _ in 0..brokers.len() {
            let node = self.next_refresh_node(&brokers);
            result = self
                .client
                .refresh_from_broker(node, topics)
                .await
                .map_err(MirrorError::from);
            if result.is_ok() {
                break;
            }
        }

        // The address may lead to another cluster by now.
        self.check_id()?;
        result
    }

    /// Returns the first of `brokers`, which is sorted and not empty, after the one that this returned last.
    fn next_refresh_node(&self, brokers: &[i32]) -> i32 {
        let previous = self.refreshed_from.get();
        let next = brokers.iter().copied().find(|node| *node > previous);
        let node = next.unwrap_or(brokers[0]);

        self.refreshed_from.set(node);
        node
    }

    /// Returns a connection to the broker that returned the current metadata, and so knows all its topics.
    pub(crate) async fn last_refreshed(&self) -> Result<Channel, MirrorError> {
        self.channel(self.refreshed_from.get()).await
    }

    pub(crate) fn brokers(&self) -> Vec<i32> {
        self.client.metadata().brokers.keys().copied().collect()
    }

    pub(crate) async fn channel(&self, node: i32) -> Result<Channel, MirrorError> {
        Ok(self.client.channel(PoolId::SHARED, node).await?)
    }

    pub(crate) async fn send<R: Request + Encode>(
        &self,
        node: i32,
        request: &R,
    ) -> Result<ResponseFrame<R>, MirrorError> {
        Ok(send(&self.channel(node).await?, request).await?)
    }

    /// Groups partitions by their leader, and leaves out those that have none.
    pub(crate) fn by_leader<'a>(
        &self,
        partitions: impl IntoIterator<Item = &'a TopicPartition>,
    ) -> BTreeMap<i32, PartitionsByTopic<'a>> {
        let metadata = self.client.metadata();
        let mut by_leader = BTreeMap::<i32, PartitionsByTopic<'a>>::new();

        for name in partitions {
            let topic = &*name.topic;
            let index = name.partition.0;

            if let Some(partition) = metadata.partition(topic, index)
                && partition.leader >= 0
            {
                let topics = by_leader.entry(partition.leader).or_default();
                topics
                    .entry(topic)
                    .or_default()
                    .push((index, partition.leader_epoch));
            }
        }
        by_leader
    }

    /// Lists an offset of each partition, and leaves out those that are unavailable. A leader that does not respond is
    /// removed from `by_leader`, so that it delays only one of several calls.
    pub(crate) async fn list_offsets(
        &self,
        by_leader: &mut BTreeMap<i32, PartitionsByTopic<'_>>,
        kind: OffsetKind,
    ) -> BTreeMap<TopicPartition, i64> {
        let requests = by_leader
            .iter()
            .map(|(node, topics)| self.request_offsets(*node, topics, kind));
        let responses = join_all(requests).await;

        let nodes: Vec<i32> = by_leader.keys().copied().collect();
        let mut offsets = BTreeMap::new();
        for (node, response) in nodes.into_iter().zip(responses) {
            match response {
                Ok(response) => add_listed_offsets(&response, &mut offsets),
                Err(error) => {
                    tracing::debug!(node, %error, "failed to list offsets");
                    by_leader.remove(&node);
                }
            }
        }
        offsets
    }

    async fn request_offsets(
        &self,
        node: i32,
        topics: &PartitionsByTopic<'_>,
        kind: OffsetKind,
    ) -> Result<ListOffsetsResponse<'static>, MirrorError> {
        let frame = self.send(node, &list_offsets_request(topics, kind)).await?;
        Ok(frame.decode()?.into_owned())
    }
}

/// Adds the offsets of the partitions that `response` lists without an error.
fn add_listed_offsets(
    response: &ListOffsetsResponse<'_>,
    offsets: &mut BTreeMap<TopicPartition, i64>,
) {
    for topic in &response.topics {
        for partition in &topic.partitions {
            if partition.error_code == ErrorCode::None.code() && partition.offset >= 0 {
                let name = TopicPartition::new(&*topic.name, partition.partition_index);
                offsets.insert(name, partition.offset);
            }
        }
    }
}
