//! Cluster client: manages broker connections, metadata and retries.
//!
//! A client has several connection pools, each with one connection per broker. Brokers respond to a connection's
//! requests in order, so a long-polling fetch must not share a connection with other requests.

pub(crate) mod members;
pub(crate) mod shared_long_polls;

use crate::client::members::HeartbeatScheduler;
use crate::client::shared_long_polls::SharedLongPolls;
use crate::error::{AdvertisedUnreachable, Error};
use crate::metadata::{BrokerNode, ClusterMetadata, MetadataCache, TopicMetadata};
use channel::{Channel, ChannelError, ChannelOptions, ResponseFrame};
use parking_lot::Mutex;
use protocol::ApiKey;
use protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use protocol::wire::{Encode, Request};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use tokio::time::{Duration, Instant};

/// Initial retry backoff. It doubles up to [`MAX_BACKOFF`] (KIP-580).
pub(crate) const INITIAL_BACKOFF: Duration = Duration::from_millis(50);
pub(crate) const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// Time after which a warning is logged if a broker does not respond at its advertised address.
const CONNECT_WARNING_DELAY: Duration = Duration::from_secs(2);

/// Client configuration.
#[derive(Clone, Debug)]
pub struct ClientOptions {
    /// Options for each connection.
    pub channel: ChannelOptions,
    /// `default.api.timeout.ms`: how long retriable errors are retried.
    pub api_timeout: Duration,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            channel: ChannelOptions::default(),
            api_timeout: Duration::from_secs(60),
        }
    }
}

/// Identifies a connection pool with one connection per broker. See the module docs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PoolId(u32);

impl PoolId {
    /// The pool for metadata and admin requests.
    pub const SHARED: PoolId = PoolId(0);
    /// The pool that all group members use for heartbeats. They can share it because brokers respond to heartbeats
    /// immediately.
    pub(crate) const HEARTBEATS: PoolId = PoolId(1);
    /// The lowest ID of a pool that belongs to a single consumer or producer. Lower IDs are reserved for the shared
    /// pools.
    const FIRST_OWNED_POOL_ID: u32 = 2;

    /// Returns a number that no other pool of the client has.
    pub(crate) fn number(self) -> u32 {
        self.0
    }
}

/// A connection pool owned by one consumer or producer. Dropping it releases its connections.
pub(crate) struct OwnedConnectionPool {
    pool_id: PoolId,
    client: Client,
}

impl Deref for OwnedConnectionPool {
    type Target = PoolId;

    fn deref(&self) -> &PoolId {
        &self.pool_id
    }
}

impl Drop for OwnedConnectionPool {
    fn drop(&mut self) {
        self.client.inner.released_pools.lock().push(self.pool_id);
    }
}

/// A client for one cluster. Cheap to clone.
///
/// # Examples
///
/// ```no_run
/// use thalweg_client::{Client, ClientOptions};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let client = Client::connect("localhost:9092", ClientOptions::default()).await?;
/// for broker in client.refresh_all().await?.brokers.values() {
///     println!("broker {} is at {}", broker.id, broker.address());
/// }
/// # Ok(())
/// # }
/// ```
///
/// Connect with TLS and SASL, using Kafka's client configs:
///
/// ```no_run
/// use thalweg_client::{Client, ClientOptions, ClientSecurity};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let config = std::collections::HashMap::from([
///     ("security.protocol", "SASL_SSL"),
///     ("ssl.truststore.type", "PEM"),
///     ("ssl.truststore.location", "ca.pem"),
///     ("sasl.mechanism", "SCRAM-SHA-256"),
///     (
///         "sasl.jaas.config",
///         r#"org.apache.kafka.common.security.scram.ScramLoginModule required username="alice" password="secret";"#,
///     ),
/// ]);
/// let mut options = ClientOptions::default();
/// options.channel.security = ClientSecurity::read(&|name| config.get(name).map(|value| value.to_string()))?;
/// let client = Client::connect("broker.example.com:9093", options).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Client {
    inner: Arc<ClientInner>,
}

type ConnectLock = tokio::sync::Mutex<()>;

struct ClientInner {
    bootstrap: Vec<String>,
    options: ClientOptions,
    next_pool_id: AtomicU32,
    /// Pools whose owning consumer or producer was dropped. The client closes their connections the next time it looks
    /// up a connection.
    released_pools: Mutex<Vec<PoolId>>,
    /// The open connections.
    channels: Mutex<BTreeMap<(PoolId, i32), Channel>>,
    /// A lock for each connection that is being opened. Concurrent callers then do not open duplicate connections, and
    /// a broker that is slow to reach does not delay requests to the others.
    connect_locks: Mutex<BTreeMap<(PoolId, i32), Weak<ConnectLock>>>,
    /// The last time closed connections were removed.
    last_channel_cleanup_at: Mutex<Instant>,
    metadata: Mutex<MetadataCache>,
    /// The advertised addresses that have been connected to successfully.
    known_reachable_addresses: Mutex<BTreeSet<String>>,
    pub(crate) members: HeartbeatScheduler,
    pub(crate) shared_long_polls: SharedLongPolls,
}

/// The future type of common operations, such as getting a connection or refreshing metadata. It is boxed so that each
/// operation is compiled once instead of once per caller.
type BoxedRequestFuture<'a, T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + 'a>>;

/// Pseudo node ID for the connection to a bootstrap address.
const BOOTSTRAP_NODE: i32 = i32::MIN;

impl Client {
    /// Connects to the first reachable address in `bootstrap` (`host:port,host:port`) and discovers the brokers.
    ///
    /// # Errors
    /// Fails if `bootstrap` is malformed or no address responds.
    pub async fn connect(bootstrap: &str, options: ClientOptions) -> Result<Client, Error> {
        let addresses: Vec<String> = crate::bootstrap_addresses(bootstrap)
            .map(str::to_owned)
            .collect();

        if addresses.is_empty() {
            return Err(Error::config(
                "bootstrap.servers",
                "a bootstrap address (HOST:PORT) is required",
            ));
        }
        if let Some(malformed) = addresses.iter().find(|address| !is_host_and_port(address)) {
            return Err(Error::config(
                "bootstrap.servers",
                format!("`{}` is not HOST:PORT", malformed.escape_debug()),
            ));
        }

        let inner = ClientInner {
            bootstrap: addresses,
            options,
            next_pool_id: AtomicU32::new(PoolId::FIRST_OWNED_POOL_ID),
            released_pools: Mutex::default(),
            channels: Mutex::default(),
            connect_locks: Mutex::default(),
            last_channel_cleanup_at: Mutex::new(Instant::now()),
            metadata: Mutex::default(),
            known_reachable_addresses: Mutex::default(),
            members: HeartbeatScheduler::default(),
            shared_long_polls: SharedLongPolls::default(),
        };
        let client = Client {
            inner: Arc::new(inner),
        };

        client.refresh_brokers().await?;
        Ok(client)
    }

    /// Refreshes the cached brokers and controller, but no topic.
    pub(crate) async fn refresh_brokers(&self) -> Result<(), Error> {
        // An empty topic list requests only the brokers, whereas `None` would request all topics.
        let auto_create_topics = false;
        self.refresh_metadata(Some(&[]), auto_create_topics).await?;
        Ok(())
    }

    /// Returns the client's options.
    #[must_use]
    pub fn options(&self) -> &ClientOptions {
        &self.inner.options
    }

    /// Allocates a dedicated connection pool.
    pub(crate) fn new_pool(&self) -> OwnedConnectionPool {
        OwnedConnectionPool {
            pool_id: PoolId(self.inner.next_pool_id.fetch_add(1, Ordering::Relaxed)),
            client: self.clone(),
        }
    }

    /// Returns the heartbeat scheduler that all group members on this client share.
    pub(crate) fn heartbeat_scheduler(&self) -> &HeartbeatScheduler {
        &self.inner.members
    }

    /// Returns the registry of this client's idle consumers, which wait for new data through a shared fetch.
    pub(crate) fn shared_long_polls(&self) -> &SharedLongPolls {
        &self.inner.shared_long_polls
    }

    /// Returns the cached cluster metadata.
    #[must_use]
    pub fn metadata(&self) -> Arc<ClusterMetadata> {
        Arc::clone(&self.inner.metadata.lock().cluster)
    }

    /// Returns a snapshot of the cached metadata, with the age of each topic.
    pub(crate) fn metadata_cache(&self) -> MetadataCache {
        self.inner.metadata.lock().clone()
    }

    /// Returns a connection to a broker from the given pool, connecting if needed.
    ///
    /// # Errors
    /// Fails if the broker is unknown or cannot be reached.
    pub async fn channel(&self, pool: PoolId, node: i32) -> Result<Channel, Error> {
        if let Some(channel) = self.open_channel(pool, node) {
            return Ok(channel);
        }

        // Another caller may open the connection while this one waits for the lock.
        let connect_lock = self.connect_lock(pool, node);
        let _connecting = connect_lock.lock().await;
        if let Some(channel) = self.open_channel(pool, node) {
            return Ok(channel);
        }

        let metadata = self.metadata();
        let broker = metadata.brokers.get(&node).ok_or_else(|| {
            Error::broker(
                format!("broker {node} is unknown"),
                types::ErrorCode::LeaderNotAvailable.code(),
                None,
            )
        })?;

        match self.connect_to_broker(&metadata, broker).await {
            Ok(channel) => {
                self.inner
                    .channels
                    .lock()
                    .insert((pool, node), channel.clone());
                Ok(channel)
            }
            Err(Error::AdvertisedUnreachable(advertised)) => {
                // If the cluster has only one broker and we have an open connection, the broker is clearly running. In
                // that case its advertised address must be wrong, so retrying cannot help.
                let is_broker_running = metadata.brokers.len() == 1 && self.has_open_channel();
                Err(Error::AdvertisedUnreachable(AdvertisedUnreachable {
                    is_broker_running,
                    ..advertised
                }))
            }
            Err(error) => Err(error),
        }
    }

    fn has_open_channel(&self) -> bool {
        let channels = self.inner.channels.lock();
        channels.values().any(|channel| !channel.is_closed())
    }

    /// Returns a pool's connection to a broker if it is open. Also drops the connections that are no longer needed.
    fn open_channel(&self, pool: PoolId, node: i32) -> Option<Channel> {
        let mut channels = self.inner.channels.lock();

        for released in std::mem::take(&mut *self.inner.released_pools.lock()) {
            let pool_keys = (released, i32::MIN)..=(released, i32::MAX);
            while let Some((&key, _)) = channels.range(pool_keys.clone()).next() {
                channels.remove(&key);
            }
        }
        if self.is_channel_cleanup_due() {
            channels.retain(|_, channel| !channel.is_closed());
        }

        channels
            .get(&(pool, node))
            .filter(|channel| !channel.is_closed())
            .cloned()
    }

    /// Returns whether a response is arriving on any connection of a pool.
    pub(crate) fn is_receiving(&self, pool: PoolId) -> bool {
        self.inner
            .channels
            .lock()
            .range((pool, i32::MIN)..=(pool, i32::MAX))
            .any(|(_, channel)| channel.is_receiving())
    }

    /// Returns the lock that a caller holds while it opens a pool's connection to a broker.
    fn connect_lock(&self, pool: PoolId, node: i32) -> Arc<ConnectLock> {
        let mut locks = self.inner.connect_locks.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);

        let lock = locks
            .get(&(pool, node))
            .and_then(Weak::upgrade)
            .unwrap_or_default();
        locks.insert((pool, node), Arc::downgrade(&lock));
        lock
    }

    /// Returns whether it is time to remove closed connections from `channels`. Without this periodic cleanup, a
    /// connection that was closed for being idle would stay in the map as long as its pool exists.
    fn is_channel_cleanup_due(&self) -> bool {
        let Some(idle_max) = self.inner.options.channel.idle_max else {
            return false;
        };

        let mut last_cleanup_at = self.inner.last_channel_cleanup_at.lock();
        if last_cleanup_at.elapsed() < idle_max {
            return false;
        }

        *last_cleanup_at = Instant::now();
        true
    }

    /// Connects to a broker at its advertised address. Logs a warning if the attempt is slow and the client has never
    /// reached that address, because the address may be misconfigured. Without the warning, the user would see nothing
    /// until all retries had failed, which takes a long time.
    fn connect_to_broker<'a>(
        &'a self,
        metadata: &'a ClusterMetadata,
        broker: &'a BrokerNode,
    ) -> BoxedRequestFuture<'a, Channel> {
        Box::pin(self.try_connect_to_broker(metadata, broker))
    }

    /// Opens a connection to a broker's advertised address. If that address has never worked, warns about a slow
    /// attempt, and reports a failure as [`Error::AdvertisedUnreachable`].
    async fn try_connect_to_broker(
        &self,
        metadata: &ClusterMetadata,
        broker: &BrokerNode,
    ) -> Result<Channel, Error> {
        let address = broker.address();
        let was_reached = self
            .inner
            .known_reachable_addresses
            .lock()
            .contains(&address);
        let unreachable = |reason: String| AdvertisedUnreachable {
            broker: broker.id,
            address: address.clone(),
            metadata_source: metadata.source_address.clone(),
            reason,
            is_broker_running: false,
        };

        let options = self.inner.options.channel.clone();
        let mut connecting = pin!(Channel::connect(&address, options));
        let connected = tokio::select! {
            biased;
            connected = &mut connecting => connected,
            () = tokio::time::sleep(CONNECT_WARNING_DELAY), if !was_reached => {
                let reason = format!("no response for {} s", CONNECT_WARNING_DELAY.as_secs());
                tracing::warn!("{}", unreachable(reason));
                connecting.await
            }
        };

        match connected {
            Ok(channel) => {
                self.remember_reachable(metadata, broker);
                Ok(channel)
            }
            // Blame the advertised address only if it has never worked. Otherwise this is an ordinary outage.
            Err(ChannelError::Connect { reason, .. }) if !was_reached => {
                Err(Error::AdvertisedUnreachable(unreachable(reason)))
            }
            // The connection was accepted and then closed. A service other than a Kafka broker may be listening at the
            // advertised address.
            Err(ChannelError::Closed { reason, .. }) if !was_reached => {
                let reason = format!("no broker responded at that address: {reason}");
                Err(Error::AdvertisedUnreachable(unreachable(reason)))
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Records that `broker` was reached, and forgets the addresses that no broker advertises anymore.
    fn remember_reachable(&self, metadata: &ClusterMetadata, broker: &BrokerNode) {
        let is_advertised = |address: &String| {
            metadata
                .brokers
                .values()
                .any(|node| node.address() == *address)
        };

        let mut reachable = self.inner.known_reachable_addresses.lock();
        reachable.retain(is_advertised);
        reachable.insert(broker.address());
    }

    /// Returns a connection to the broker with a user-supplied ID. If the cluster has no such broker, fails immediately
    /// instead of retrying.
    ///
    /// # Errors
    /// Fails if there is no such broker or it cannot be reached.
    pub(crate) async fn channel_to_known_broker(&self, node: i32) -> Result<Channel, Error> {
        if !self.metadata().brokers.contains_key(&node) {
            self.refresh_metadata(Some(&[]), false).await?;
        }

        let metadata = self.metadata();
        if !metadata.brokers.contains_key(&node) {
            let known: Vec<String> = metadata.brokers.keys().map(i32::to_string).collect();
            return Err(Error::Invalid(format!(
                "broker {node} is offline or does not exist; the online brokers are {}",
                known.join(", ")
            )));
        }

        self.channel(PoolId::SHARED, node).await
    }

    /// Returns a connection to any broker. Tries open connections, then known brokers, then the bootstrap addresses.
    ///
    /// # Errors
    /// Fails if no broker can be reached.
    pub fn any_channel(&self) -> BoxedRequestFuture<'_, Channel> {
        Box::pin(self.find_any_channel())
    }

    /// Returns the first of these that works: an open shared connection, a known broker, or a bootstrap address.
    async fn find_any_channel(&self) -> Result<Channel, Error> {
        if let Some(channel) = self.any_open_shared_channel() {
            return Ok(channel);
        }

        for node in self.metadata().brokers.keys() {
            if let Ok(channel) = self.channel(PoolId::SHARED, *node).await {
                return Ok(channel);
            }
        }

        let mut last_error = None;
        for address in &self.inner.bootstrap {
            match Channel::connect(address, self.inner.options.channel.clone()).await {
                Ok(channel) => {
                    self.inner
                        .channels
                        .lock()
                        .insert((PoolId::SHARED, BOOTSTRAP_NODE), channel.clone());
                    return Ok(channel);
                }
                Err(error) => last_error = Some(error),
            }
        }

        Err(Error::Unreachable {
            bootstrap: self.inner.bootstrap.join(","),
            was_closed: matches!(last_error, Some(ChannelError::Closed { .. })),
            last_error: last_error
                .map(|error| error.to_string())
                .unwrap_or_default(),
        })
    }

    fn any_open_shared_channel(&self) -> Option<Channel> {
        let channels = self.inner.channels.lock();

        for ((pool, _), channel) in channels.iter() {
            if *pool == PoolId::SHARED && !channel.is_closed() {
                return Some(channel.clone());
            }
        }
        None
    }

    /// Drops the connections of the shared pool, so that later admin requests open new ones. Call this after abandoning
    /// a request, because a broker responds in order and the abandoned request would block later requests on the same
    /// connection.
    pub fn reset_shared_channels(&self) {
        self.inner
            .channels
            .lock()
            .retain(|(pool, _), _| *pool != PoolId::SHARED);
    }

    /// Returns a connection to the node that handles admin requests.
    ///
    /// # Errors
    /// Fails if the node cannot be reached.
    pub async fn controller_channel(&self) -> Result<Channel, Error> {
        let cached = self.metadata();
        if cached.brokers.contains_key(&cached.controller_id) {
            match self.channel(PoolId::SHARED, cached.controller_id).await {
                Ok(channel) => return Ok(channel),
                // The controller may have changed.
                Err(error) => {
                    tracing::debug!(%error, "failed to connect to the controller; looking it up again")
                }
            }
            self.refresh_brokers().await?;
        }

        let metadata = self.metadata();
        if metadata.brokers.contains_key(&metadata.controller_id) {
            return self.channel(PoolId::SHARED, metadata.controller_id).await;
        }

        self.any_channel().await
    }

    /// Sends a request using the newest version that both sides support.
    ///
    /// # Errors
    /// Fails if there is no common version or the connection fails.
    pub async fn send<R: Request + Encode>(
        &self,
        channel: &Channel,
        request: &R,
    ) -> Result<ResponseFrame<R>, Error> {
        let version = channel.negotiate_version::<R>(0..=i16::MAX)?;
        Ok(channel.send(request, version).await?)
    }

    /// Sends one Metadata request for `topics`, or for all topics if `None`. Returns the topics that had errors.
    pub(crate) fn refresh_metadata<'a>(
        &'a self,
        topics: Option<&'a [&'a str]>,
        create: bool,
    ) -> BoxedRequestFuture<'a, Vec<(String, types::ErrorCode)>> {
        Box::pin(async move {
            self.try_refresh_metadata(self.any_channel().await?, topics, create)
                .await
        })
    }

    /// Refreshes the metadata of `topics`, or of all topics, with one request to the given broker. Returns the topics
    /// that had errors.
    ///
    /// # Errors
    /// Fails if the broker is unknown or does not respond.
    pub async fn refresh_from_broker(
        &self,
        node: i32,
        topics: Option<&[&str]>,
    ) -> Result<Vec<(String, types::ErrorCode)>, Error> {
        self.try_refresh_metadata(self.channel(PoolId::SHARED, node).await?, topics, false)
            .await
    }

    /// Sends one Metadata request for `topics`, or for all topics if `None`, and caches the response. Returns the
    /// topics that had errors. If `create` is true, the broker may auto-create them.
    async fn try_refresh_metadata(
        &self,
        channel: Channel,
        topics: Option<&[&str]>,
        create: bool,
    ) -> Result<Vec<(String, types::ErrorCode)>, Error> {
        let is_controller_listener = channel.broker_versions(ApiKey::Metadata).is_none()
            && channel.broker_versions(ApiKey::Vote).is_some();
        if is_controller_listener {
            let address = channel.address();
            return Err(Error::Invalid(format!(
                "{address} is a controller listener: specify a broker address instead"
            )));
        }

        // Version 4 is the first that can disable topic auto-creation. Every broker since 0.11 supports it.
        let version = channel.negotiate_version::<MetadataRequest<'_>>(4..=i16::MAX)?;
        let named = |name: &&str| MetadataRequestTopic {
            name: Some(Cow::Owned((*name).to_owned())),
            ..MetadataRequestTopic::default()
        };
        let request = MetadataRequest {
            topics: topics.map(|topics| topics.iter().map(named).collect()),
            allow_auto_topic_creation: create,
            ..MetadataRequest::default()
        };

        let frame = channel.send(&request, version).await?;
        let response = frame.decode()?;
        Error::check_error_code("cannot describe the cluster", response.error_code, None)?;

        let source_address = channel.address().to_string();
        let has_all_topics = topics.is_none();
        let mut cache = self.inner.metadata.lock();
        Ok(cache.update(Instant::now(), source_address, response, has_all_topics))
    }

    /// Refreshes the metadata of `topics` with one request, and returns the error of each topic that failed. If
    /// `create` is true, the broker may auto-create them.
    pub(crate) async fn refresh_for_routing(
        &self,
        topics: &[Arc<str>],
        create: bool,
    ) -> Vec<(String, Error)> {
        let names = Vec::from_iter(topics.iter().map(|topic| &**topic));
        let mut errors = Vec::new();

        match self.refresh_metadata(Some(&names), create).await {
            Ok(failed) => {
                for (name, code) in failed {
                    let context = format!("cannot describe topic {name}");
                    errors.push((name, Error::broker(context, code.code(), None)));
                }
            }
            Err(error) => {
                for name in names {
                    errors.push((name.to_owned(), error.clone()));
                }
            }
        }

        errors
    }

    /// Refreshes the metadata of all topics.
    ///
    /// # Errors
    /// Fails if no broker responds in time.
    pub async fn refresh_all(&self) -> Result<Arc<ClusterMetadata>, Error> {
        self.with_retries("cannot list the topics", async || {
            self.refresh_metadata(None, false).await.map(drop)
        })
        .await?;
        Ok(self.metadata())
    }

    /// Refreshes the metadata of these topics. Nonexistent topics are absent from the result.
    ///
    /// # Errors
    /// Fails if no broker responds in time.
    pub async fn refresh_topics(&self, topics: &[&str]) -> Result<Arc<ClusterMetadata>, Error> {
        self.with_retries("cannot describe topics", async || {
            self.refresh_metadata(Some(topics), false).await.map(drop)
        })
        .await?;
        Ok(self.metadata())
    }

    /// Refreshes the metadata of one topic, retrying while the topic has a retriable error. If `create` is true, the
    /// broker may auto-create the topic. Partitions in the result may have no leader.
    ///
    /// # Errors
    /// Fails if the topic does not exist or is not available in time.
    pub async fn refresh_topic(&self, topic: &str, create: bool) -> Result<TopicMetadata, Error> {
        let mut retry = self.new_retry_state();
        loop {
            let error = match self.try_refresh_topic(topic, create).await {
                Ok(metadata) => return Ok(metadata),
                Err(error) => error,
            };

            let is_unknown = error.code() == Some(types::ErrorCode::UnknownTopicOrPartition);
            if is_unknown && !create {
                return Err(error);
            }

            let context = format!("cannot describe topic {topic}");
            retry.back_off(&context, error).await?;
        }
    }

    async fn try_refresh_topic(&self, topic: &str, create: bool) -> Result<TopicMetadata, Error> {
        let failed = self.refresh_metadata(Some(&[topic]), create).await?;
        if let Some((_, code)) = failed.iter().find(|(name, _)| name == topic) {
            return Err(Error::broker(
                format!("cannot describe topic {topic}"),
                code.code(),
                None,
            ));
        }

        let found = self.metadata().topics.get(topic).cloned();
        found.ok_or_else(|| Error::empty_response(&format!("cannot describe topic {topic}")))
    }

    /// Returns the leader of a partition, refreshing metadata if it is unknown.
    ///
    /// # Errors
    /// Fails if the partition does not exist or has no leader in time.
    pub async fn leader(&self, topic: &str, partition: i32) -> Result<i32, Error> {
        if let Some(cached) = self.metadata().partition(topic, partition)
            && let Some(leader) = cached.known_leader()
        {
            return Ok(leader);
        }

        let mut retry = self.new_retry_state();
        loop {
            match self.find_leader(topic, partition).await {
                Ok(leader) => return Ok(leader),
                Err(error) => {
                    let context = format!("cannot find the leader of {topic}-{partition}");
                    retry.back_off(&context, error).await?;
                }
            }
        }
    }

    async fn find_leader(&self, topic: &str, partition: i32) -> Result<i32, Error> {
        leader_of(&self.refresh_topic(topic, false).await?, partition)
    }

    /// Sends a request to a partition's leader, with retries. The leader is looked up again after each error, because
    /// it may have changed.
    pub(crate) async fn send_to_leader<T, F: Future<Output = Result<T, Error>>>(
        &self,
        context: &str,
        topic: &str,
        partition: i32,
        send: impl Fn(Channel) -> F,
    ) -> Result<T, Error> {
        let attempt = async || {
            let result = match self.leader_channel(topic, partition).await {
                Ok(channel) => send(channel).await,
                Err(error) => Err(error),
            };

            if result.is_err() {
                self.invalidate_topic(topic);
            }
            result
        };

        self.with_retries(context, attempt).await
    }

    async fn leader_channel(&self, topic: &str, partition: i32) -> Result<Channel, Error> {
        let leader = self.leader(topic, partition).await?;
        self.channel(PoolId::SHARED, leader).await
    }

    /// Removes a topic from the metadata cache, so that its leaders are looked up again.
    pub(crate) fn invalidate_topic(&self, topic: &str) {
        self.inner.metadata.lock().remove_topic(topic);
    }

    /// Retries `attempt` on retriable errors until `default.api.timeout.ms` expires.
    ///
    /// The bound is not `AsyncFn`, because the compiler cannot prove that the futures of such a function are `Send`.
    ///
    /// # Errors
    /// Returns the first error that is not retriable, or [`Error::Deadline`] with `context`.
    pub async fn with_retries<T, F: Future<Output = Result<T, Error>>>(
        &self,
        context: &str,
        attempt: impl Fn() -> F,
    ) -> Result<T, Error> {
        self.with_retries_unless(context, attempt, |_| false).await
    }

    pub(crate) async fn with_retries_unless<T, F: Future<Output = Result<T, Error>>>(
        &self,
        context: &str,
        attempt: impl Fn() -> F,
        fatal: impl Fn(&Error) -> bool,
    ) -> Result<T, Error> {
        let mut retry = self.new_retry_state();
        loop {
            match attempt().await {
                Ok(value) => return Ok(value),
                Err(error) if fatal(&error) => return Err(error),
                Err(error) => retry.back_off(context, error).await?,
            }
        }
    }

    pub(crate) fn new_retry_state(&self) -> RetryState {
        RetryState {
            started_at: Instant::now(),
            backoff: INITIAL_BACKOFF,
            timeout: self.inner.options.api_timeout,
        }
    }
}

fn leader_of(topic: &TopicMetadata, partition: i32) -> Result<i32, Error> {
    let mut partitions = topic.partitions.iter();
    let Some(metadata) = partitions.find(|metadata| metadata.partition == partition) else {
        return Err(Error::unknown_partition(topic, partition));
    };

    metadata.known_leader().ok_or_else(|| {
        let context = format!("{}-{partition}", topic.name);
        Error::broker(context, types::ErrorCode::LeaderNotAvailable.code(), None)
    })
}

/// Returns the backoff of an operation that has been failing for `elapsed`. It adds about an eighth to an outage.
pub(crate) fn backoff_after(elapsed: Duration) -> Duration {
    (elapsed / 8).clamp(INITIAL_BACKOFF, MAX_BACKOFF)
}

/// The backoff and deadline of a retry loop.
pub(crate) struct RetryState {
    started_at: Instant,
    backoff: Duration,
    timeout: Duration,
}

impl RetryState {
    /// Backs off before the next attempt.
    ///
    /// # Errors
    /// Returns `error` if it is not retriable, or a deadline error if the timeout would expire.
    pub(crate) async fn back_off(&mut self, context: &str, error: Error) -> Result<(), Error> {
        if !error.is_retriable() {
            return Err(error);
        }
        if self.started_at.elapsed() + self.backoff >= self.timeout {
            return Err(Error::Deadline {
                context: context.to_owned(),
                millis: self.timeout.as_millis(),
                last_error: error.to_string(),
            });
        }

        tracing::debug!(%error, "{context}; retrying");
        tokio::time::sleep(self.backoff).await;
        self.backoff = (self.backoff * 2).min(MAX_BACKOFF);
        Ok(())
    }
}

fn is_host_and_port(address: &str) -> bool {
    let Some((host, port)) = address.rsplit_once(':') else {
        return false;
    };

    !host.is_empty() && !host.contains('/') && port.parse::<u16>().is_ok()
}

#[cfg(test)]
mod tests;
