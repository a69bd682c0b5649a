//! A connection to the source or to this cluster. It sends only requests that any Kafka client may send.

use client::{Channel, ChannelError, ChannelOptions, Client, ClientOptions, PoolId, ResponseFrame};
use futures_util::future::join_all;
use mirror_coordinator::PartitionName;
use protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use protocol::wire::{Encode, Request};
use std::cell::Cell;
use std::collections::BTreeMap;
use tokio::time::Duration;
use types::{ApiError, ErrorCode};

/// The largest response that is accepted. Kafka's default limit for a request, and so for a batch, is 100 MiB.
pub(crate) const MAX_RESPONSE_BYTES: usize = 256 << 20;
/// How long an admin request is retried. It is short, because the next cycle tries again.
const API_TIMEOUT: Duration = Duration::from_secs(1);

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
        Some(known) => Err(format!("{api} failed with {}", known.name()).into()),
        None => Err(format!("{api} failed with error code {code}").into()),
    }
}

/// Sends a request in the newest version that both sides support.
pub(crate) async fn send<R: Request + Encode>(
    channel: &Channel,
    request: &R,
) -> Result<ResponseFrame<R>, ChannelError> {
    channel
        .send(request, channel.negotiate_version::<R>(0..=i16::MAX)?)
        .await
}

/// The offset that a ListOffsets request asks for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum OffsetKind {
    LogStart,
    HighWatermark,
    LastStable,
}

/// Partition indexes and their leader epochs, by topic.
pub(crate) type PartitionsByTopic<'a> = BTreeMap<&'a str, Vec<(i32, i32)>>;

pub(crate) fn list_offsets_request<'a>(
    topics: &PartitionsByTopic<'a>,
    kind: OffsetKind,
) -> ListOffsetsRequest<'a> {
    let timestamp = if kind == OffsetKind::LogStart { -2 } else { -1 };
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
    let isolation_level = i8::from(kind == OffsetKind::LastStable);
    ListOffsetsRequest {
        replica_id: -1,
        isolation_level,
        topics: topics.collect(),
        timeout_ms: 10_000,
        ..Default::default()
    }
}

pub(crate) struct Cluster {
    pub(crate) client: Client,
    id: String,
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
        let client = Client::connect(
            bootstrap,
            ClientOptions {
                channel,
                api_timeout: API_TIMEOUT,
            },
        )
        .await?;
        let id = expected_id
            .map(str::to_owned)
            .or_else(|| client.metadata().cluster_id.clone())
            .unwrap_or_default();
        let cluster = Cluster {
            client,
            id,
            refreshed_from: Cell::new(-1),
        };
        cluster.check_id()?;
        Ok(cluster)
    }

    pub(crate) fn id(&self) -> String {
        self.id.clone()
    }

    fn check_id(&self) -> Result<(), MirrorError> {
        let metadata = self.client.metadata();
        let (found, address) = (
            metadata.cluster_id.as_deref().unwrap_or_default(),
            &metadata.source_address,
        );
        if found == self.id {
            return Ok(());
        }
        Err(format!(
            "{address} belongs to cluster {found}, but the mirror was created for cluster {}",
            self.id
        )
        .into())
    }

    /// Refreshes the metadata of `topics`, or of all topics, and returns those that have errors. Each call starts with
    /// another broker, so that one with stale metadata cannot hide a new leader.
    pub(crate) async fn refresh(
        &self,
        topics: Option<&[&str]>,
    ) -> Result<Vec<(String, ErrorCode)>, MirrorError> {
        let (brokers, mut result) = (self.brokers(), Err("the cluster lists no brokers".into()));
        for _ in &brokers {
            let node = brokers
                .iter()
                .copied()
                .find(|node| *node > self.refreshed_from.get())
                .unwrap_or(brokers[0]);
            self.refreshed_from.set(node);
            result = self
                .client
                .refresh_from_broker(node, topics)
                .await
                .map_err(MirrorError::from);
            if result.is_ok() {
                break;
            }
        }
        self.check_id().and(result)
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
        partitions: impl IntoIterator<Item = &'a PartitionName>,
    ) -> BTreeMap<i32, PartitionsByTopic<'a>> {
        let (metadata, mut by_leader) = (
            self.client.metadata(),
            BTreeMap::<i32, PartitionsByTopic<'a>>::new(),
        );
        for (topic, index) in partitions {
            if let Some(known) = metadata
                .partition(topic, *index)
                .filter(|known| known.leader >= 0)
            {
                by_leader
                    .entry(known.leader)
                    .or_default()
                    .entry(topic)
                    .or_default()
                    .push((*index, known.leader_epoch));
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
    ) -> BTreeMap<PartitionName, i64> {
        let send = async |(node, topics): (&i32, &PartitionsByTopic<'_>)| {
            let frame = self
                .send(*node, &list_offsets_request(topics, kind))
                .await?;
            Ok::<_, MirrorError>(frame.decode()?.into_owned())
        };
        let (mut responses, mut offsets) = (
            join_all(by_leader.iter().map(send)).await.into_iter(),
            BTreeMap::new(),
        );
        by_leader.retain(|node, _| {
            let response = responses.next().expect("each leader has a response");
            for topic in response.iter().flat_map(|response| &response.topics) {
                let found = topic
                    .partitions
                    .iter()
                    .filter(|one| one.error_code == 0 && one.offset >= 0);
                offsets.extend(
                    found.map(|one| ((topic.name.to_string(), one.partition_index), one.offset)),
                );
            }
            response
                .inspect_err(|error| tracing::debug!(node, %error, "failed to list offsets"))
                .is_ok()
        });
        offsets
    }
}
