//! Consumer: reads assigned partitions in offset order.
//!
//! One fetch is in flight to each leader. When its response arrives, the next fetch is sent before the records are
//! returned, so network I/O overlaps with processing. Records borrow from the response and are copied only by
//! decompression. Fetch sessions are not used, which suits tens of partitions but is wasteful for thousands.

pub(crate) mod assignor;
pub(crate) mod idle_wait;
pub(crate) mod membership;
mod offsets;
mod records;
mod streams_membership;

use crate::client::{Client, INITIAL_BACKOFF, OwnedConnectionPool, PoolId};
use crate::consumer::idle_wait::IdleWaitRegistration;
use crate::error::Error;
use crate::fetch_types::{Isolation, TopicPartitionKey};
pub use assignor::{Assignment, Assignor, Subscription};
pub use membership::{GroupMetadata, Membership, MembershipOptions};
use network::ResponseFrame;
pub(crate) use offsets::{EARLIEST_TIMESTAMP, LATEST_TIMESTAMP};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::messages::fetch_response::PartitionData;
use protocol::wire::Records;
pub use records::PartitionRecords;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
pub use streams_membership::{
    StreamsAssignment, StreamsMembership, StreamsMembershipOptions, StreamsTask,
};
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant};
use types::{ErrorCode, Uuid};

/// Maximum time to wait for a response before fetching again.
const WAIT_MAX: Duration = Duration::from_secs(300);

/// The policy for an out-of-range position, like `auto.offset.reset`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OffsetResetPolicy {
    /// Return an error.
    #[default]
    Fail,
    /// Reset to the earliest offset.
    Earliest,
    /// Reset to the latest offset.
    Latest,
}

/// The position at which to start consuming.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Start {
    /// The earliest offset.
    Earliest,
    /// The latest offset, so that only new records are read.
    Latest,
    /// A specific offset.
    Offset(i64),
    /// The first record at or after this timestamp (milliseconds since the Unix epoch), or the latest offset if there
    /// is none.
    Timestamp(i64),
}

/// Consumer configuration.
#[derive(Clone, Debug)]
pub struct ConsumerOptions {
    /// `isolation.level`.
    pub isolation: Isolation,
    /// The policy for an out-of-range position.
    pub offset_reset: OffsetResetPolicy,
    /// `fetch.max.wait.ms`.
    pub max_wait: Duration,
    /// Whether this consumer, when it has no records to read, shares one long-polling fetch with the other idle
    /// consumers of the same client. Enable this if the client has many consumers that are mostly idle.
    pub shared_long_poll: bool,
    /// `fetch.min.bytes`.
    pub min_bytes: i32,
    /// `fetch.max.bytes`.
    pub max_bytes: i32,
    /// `max.partition.fetch.bytes`.
    pub partition_bytes: i32,
    /// Maximum decompressed batch size in bytes. Larger batches are rejected.
    pub max_decompressed_bytes: usize,
    /// `check.crcs`.
    pub check_crcs: bool,
}

impl Default for ConsumerOptions {
    fn default() -> Self {
        Self {
            isolation: Isolation::ReadUncommitted,
            offset_reset: OffsetResetPolicy::Fail,
            max_wait: Duration::from_millis(500),
            shared_long_poll: false,
            min_bytes: 1,
            max_bytes: 50 * 1024 * 1024,
            partition_bytes: 1024 * 1024,
            max_decompressed_bytes: 256 * 1024 * 1024,
            check_crcs: true,
        }
    }
}

/// The consumer's state for an assigned partition.
#[derive(Clone, Debug)]
struct AssignedPartition {
    position: i64,
    high_watermark: i64,
    last_stable_offset: i64,
    /// After an error, the partition is not fetched before this time.
    retry_at: Option<Instant>,
    is_paused: bool,
    /// Incremented when the position is reset, which invalidates fetches in flight.
    generation: u64,
    /// The topic ID and the highest leader epoch used so far to fetch this partition. Metadata with a lower epoch is
    /// stale and is ignored, because it may point to a former leader that lacks the newest records (KIP-320).
    latest_leader_epoch: (Uuid, i32),
}

impl AssignedPartition {
    fn fetch_state(&self) -> FetchState {
        FetchState {
            position: self.position,
            generation: self.generation,
            leader: self.latest_leader_epoch,
        }
    }
}

/// A partition's state at the time a fetch was sent. The response is ignored if the state has changed since. This
/// prevents duplicates after a leader change, when both the old and the new leader may answer a fetch for the same
/// position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FetchState {
    position: i64,
    generation: u64,
    leader: (Uuid, i32),
}

/// A completed fetch.
struct CompletedFetch {
    node: i32,
    requested: BTreeMap<TopicPartitionKey, FetchState>,
    ids: BTreeMap<Uuid, Arc<str>>,
    /// The fetch response, or `None` if the consumer sent no fetch of its own and only waited for the client's shared
    /// long poll to report new data.
    response: Result<Option<ResponseFrame<FetchRequest<'static>>>, Error>,
}

/// A consumer with manual partition assignment.
///
/// # Examples
///
/// ```no_run
/// use std::ops::ControlFlow;
/// use thalweg_client::{Consumer, ConsumerOptions, Start};
///
/// # async fn example(client: thalweg_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let mut consumer = Consumer::new(client, ConsumerOptions::default());
/// consumer.assign("orders", 0, Start::Earliest).await?;
/// for records in consumer.poll().await? {
///     records.for_each(&mut |record| {
///         println!("{}", String::from_utf8_lossy(record.value.unwrap_or_default()));
///         ControlFlow::Continue(())
///     })?;
/// }
/// # Ok(())
/// # }
/// ```
pub struct Consumer {
    client: Client,
    pool: OwnedConnectionPool,
    options: ConsumerOptions,
    assigned: BTreeMap<TopicPartitionKey, AssignedPartition>,
    in_flight_fetches: JoinSet<CompletedFetch>,
    nodes_with_pending_fetch: BTreeSet<i32>,
    /// For each broker, the number of fetch responses that came close to the size limit or left out a partition's
    /// records. Later fetches rotate their partition order by this count, so that each partition comes first in turn.
    size_limited_response_counts: BTreeMap<i32, usize>,
    /// Brokers whose last response had no records.
    idle_nodes: BTreeSet<i32>,
    /// For each broker, this consumer's registration in the long-polling fetch that the client's idle consumers share.
    /// Once a registration is dropped, the consumer sends its own fetches to that broker again.
    long_poll_registrations: BTreeMap<i32, IdleWaitRegistration>,
    generation_counter: u64,
    /// Records that have been fetched but not yet returned.
    ready: Vec<PartitionRecords>,
}

impl Consumer {
    /// Creates a consumer with its own connections on `client`.
    #[must_use]
    pub fn new(client: Client, options: ConsumerOptions) -> Consumer {
        let pool = client.new_pool();
        let (assigned, in_flight_fetches, nodes_with_pending_fetch) =
            (BTreeMap::new(), JoinSet::new(), BTreeSet::new());
        let idle_nodes = BTreeSet::new();
        Consumer {
            client,
            pool,
            options,
            assigned,
            in_flight_fetches,
            nodes_with_pending_fetch,
            size_limited_response_counts: BTreeMap::new(),
            idle_nodes,
            long_poll_registrations: BTreeMap::new(),
            generation_counter: 0,
            ready: Vec::new(),
        }
    }

    /// Assigns a partition, or seeks if it is already assigned. Returns the new position.
    ///
    /// # Errors
    /// Fails if the partition does not exist or the position cannot be resolved.
    pub async fn assign(
        &mut self,
        topic: &str,
        partition: i32,
        start: Start,
    ) -> Result<i64, Error> {
        let position = match start {
            Start::Offset(offset) if offset >= 0 => offset,
            Start::Offset(offset) => {
                return Err(Error::Invalid(format!("{offset} is not a valid offset")));
            }
            Start::Earliest => {
                self.client
                    .list_offset(
                        topic,
                        partition,
                        offsets::EARLIEST_TIMESTAMP,
                        self.options.isolation,
                    )
                    .await?
                    .0
            }
            Start::Latest => {
                self.client
                    .list_offset(
                        topic,
                        partition,
                        offsets::LATEST_TIMESTAMP,
                        self.options.isolation,
                    )
                    .await?
                    .0
            }
            Start::Timestamp(millis) => {
                match self
                    .client
                    .list_offset(topic, partition, millis, self.options.isolation)
                    .await?
                    .0
                {
                    -1 => {
                        self.client
                            .list_offset(
                                topic,
                                partition,
                                offsets::LATEST_TIMESTAMP,
                                self.options.isolation,
                            )
                            .await?
                            .0
                    }
                    found => found,
                }
            }
        };
        self.client.leader(topic, partition).await?;
        self.set_position((Arc::from(topic), partition), position);
        Ok(position)
    }

    /// Moves the position of an assigned partition back to `offset`, so that a later poll returns its records again.
    /// Does nothing if the partition is not assigned.
    pub fn rewind(&mut self, topic: &str, partition: i32, offset: i64) {
        if self.position(topic, partition).is_some() {
            self.set_position((Arc::from(topic), partition), offset);
        }
    }

    fn set_position(&mut self, key: TopicPartitionKey, position: i64) {
        self.generation_counter += 1;
        let generation = self.generation_counter;
        let fresh = AssignedPartition {
            position,
            high_watermark: -1,
            last_stable_offset: -1,
            retry_at: None,
            is_paused: false,
            generation,
            latest_leader_epoch: self
                .assigned
                .get(&key)
                .map_or((Uuid::ZERO, -1), |before| before.latest_leader_epoch),
        };
        self.discard_buffered(&key.0, key.1);
        self.assigned.insert(key, fresh);
        self.long_poll_registrations.clear();
    }

    /// Stops reading a partition.
    pub fn unassign(&mut self, topic: &str, partition: i32) {
        self.discard_buffered(topic, partition);
        self.assigned.remove(&(Arc::from(topic), partition));
    }

    /// Stops reading all partitions.
    pub fn unassign_all(&mut self) {
        self.ready.clear();
        self.assigned.clear();
    }

    /// Pauses or resumes fetching from a partition. Records already in flight are still returned.
    pub fn set_paused(&mut self, topic: &str, partition: i32, is_paused: bool) {
        if let Some(assigned) = self.assigned.get_mut(&(Arc::from(topic), partition)) {
            assigned.is_paused = is_paused;
            self.long_poll_registrations.clear();
        }
    }

    fn discard_buffered(&mut self, topic: &str, partition: i32) {
        self.ready
            .retain(|records| *records.topic != *topic || records.partition != partition);
    }

    /// Returns whether no partitions are assigned.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.assigned.is_empty()
    }

    /// Returns the next offset to read, or `None` if the partition is not assigned.
    #[must_use]
    pub fn position(&self, topic: &str, partition: i32) -> Option<i64> {
        self.assigned
            .get(&(Arc::from(topic), partition))
            .map(|assigned| assigned.position)
    }

    /// Returns the partition's end offset as of the last fetch, or -1 before the first fetch. This is the last stable
    /// offset under `read_committed`, and the high watermark otherwise.
    #[must_use]
    pub fn end(&self, topic: &str, partition: i32) -> Option<i64> {
        let assigned = self.assigned.get(&(Arc::from(topic), partition))?;
        Some(match self.options.isolation {
            Isolation::ReadUncommitted => assigned.high_watermark,
            Isolation::ReadCommitted => assigned.last_stable_offset,
        })
    }

    /// Waits for the next fetch response that contains records or advances a high watermark, and returns its records
    /// grouped by partition. This method is cancel-safe: records fetched by a canceled call are returned by the next
    /// call.
    ///
    /// # Errors
    /// Fails if no partitions are assigned, or on a non-retriable error.
    pub async fn poll(&mut self) -> Result<Vec<PartitionRecords>, Error> {
        if self.assigned.is_empty() {
            return Err(Error::Invalid(
                "the consumer has no partitions assigned".to_owned(),
            ));
        }
        loop {
            self.start_fetches().await?;
            if !self.ready.is_empty() {
                return Ok(std::mem::take(&mut self.ready));
            }
            let wake = self.next_retry();
            let fetched = tokio::select! {
                biased;
                Some(fetched) = self.in_flight_fetches.join_next(), if !self.in_flight_fetches.is_empty() => fetched,
                () = tokio::time::sleep_until(wake) => continue,
            };
            let fetched = fetched.map_err(|error| {
                Error::Invalid(format!("internal error in a fetch task: {error}"))
            })?;
            Box::pin(self.handle_response(fetched)).await?;
        }
    }

    /// Calls [`Consumer::poll`] with a timeout. The timeout restarts if it expires while a fetch response is arriving,
    /// so that a slow link is not mistaken for a lack of records.
    ///
    /// # Errors
    /// The outer error means that the timeout expired. For the inner error, see [`Consumer::poll`].
    pub async fn poll_with_timeout(
        &mut self,
        timeout: Duration,
    ) -> Result<Result<Vec<PartitionRecords>, Error>, tokio::time::error::Elapsed> {
        loop {
            let polled = tokio::time::timeout(timeout, self.poll()).await;
            if polled.is_ok() || !self.client.is_receiving(*self.pool) {
                return polled;
            }
        }
    }

    /// Returns the earliest time at which a partition in backoff can be fetched again.
    fn next_retry(&self) -> Instant {
        let next = self
            .assigned
            .values()
            .filter_map(|assigned| assigned.retry_at)
            .min();
        next.unwrap_or_else(|| Instant::now() + WAIT_MAX)
            .max(Instant::now() + Duration::from_millis(1))
    }

    async fn start_fetches(&mut self) -> Result<(), Error> {
        let now = Instant::now();
        let mut by_node: BTreeMap<i32, Vec<TopicPartitionKey>> = BTreeMap::new();
        let ready = |assigned: &AssignedPartition| {
            !assigned.is_paused && assigned.retry_at.is_none_or(|at| at <= now)
        };
        let keys: Vec<TopicPartitionKey> = self
            .assigned
            .iter()
            .filter(|(_, assigned)| ready(assigned))
            .map(|(key, _)| key.clone())
            .collect();
        for key in keys {
            let known = self
                .client
                .metadata()
                .partition(&key.0, key.1)
                .map_or(-1, |partition| partition.leader);
            // Box the leader lookup. It is rarely needed, and its large future would otherwise determine the size of
            // this function's future.
            let leader = if known >= 0 {
                known
            } else {
                Box::pin(self.client.leader(&key.0, key.1)).await?
            };
            if !self.try_update_leader_epoch(&key) {
                self.back_off_partitions([&key]);
            } else if !self.nodes_with_pending_fetch.contains(&leader) {
                by_node.entry(leader).or_default().push(key);
            }
        }
        for (node, keys) in by_node {
            self.start_fetch(node, keys);
        }
        Ok(())
    }

    /// Records the leader epoch that the client's metadata has for a partition. Returns false if that metadata is
    /// stale, meaning that the consumer has already fetched with a later epoch.
    fn try_update_leader_epoch(&mut self, key: &TopicPartitionKey) -> bool {
        let metadata = self.client.metadata();
        let Some(assigned) = self.assigned.get_mut(key) else {
            return true;
        };
        let (Some(topic), Some(partition)) = (
            metadata.topics.get(&*key.0),
            metadata.partition(&key.0, key.1),
        ) else {
            return true;
        };
        let (topic_id, epoch) = assigned.latest_leader_epoch;
        // A lower epoch means stale metadata, with two exceptions: a re-created topic (which has a new ID) starts again
        // at epoch 0, and brokers before Kafka 2.1 report no epoch.
        let is_stale = topic.id == topic_id && (0..epoch).contains(&partition.leader_epoch);
        if !is_stale {
            assigned.latest_leader_epoch = (topic.id, partition.leader_epoch);
        }
        !is_stale
    }

    fn start_fetch(&mut self, node: i32, keys: Vec<TopicPartitionKey>) {
        let (mut requested, mut positions) = (BTreeMap::new(), BTreeMap::new());
        for key in keys {
            let Some(assigned) = self.assigned.get_mut(&key) else {
                continue;
            };
            assigned.retry_at = None;
            positions.insert(key.clone(), assigned.position);
            requested.insert(key, assigned.fetch_state());
        }
        self.nodes_with_pending_fetch.insert(node);
        if let Some(data_ready) = self.join_shared_long_poll(node, &positions) {
            self.in_flight_fetches.spawn(async move {
                // Time out so that a lost notification cannot stall the consumer.
                let _ = tokio::time::timeout(WAIT_MAX, data_ready).await;
                CompletedFetch {
                    node,
                    requested,
                    ids: BTreeMap::new(),
                    response: Ok(None),
                }
            });
            return;
        }
        let (mut topics, ids) =
            fetch_topics(&self.client, &positions, self.options.partition_bytes);
        rotate_partitions(
            &mut topics,
            self.size_limited_response_counts
                .get(&node)
                .copied()
                .unwrap_or(0),
        );
        let wait = self.options.max_wait;
        let request = fetch_request(&self.options, topics, wait);
        let (client, pool) = (self.client.clone(), *self.pool);
        self.in_flight_fetches.spawn(async move {
            let response = send_fetch(&client, pool, node, request, wait)
                .await
                .map(Some);
            CompletedFetch {
                node,
                requested,
                ids,
                response,
            }
        });
    }

    /// Tries to wait for data from a broker through the long-polling fetch that the client's idle consumers share.
    /// Returns a future that completes when the broker has new data, or `None` if this consumer must send its own fetch
    /// instead.
    fn join_shared_long_poll(
        &mut self,
        node: i32,
        positions: &BTreeMap<TopicPartitionKey, i64>,
    ) -> Option<impl Future<Output = ()> + Send + use<>> {
        // Do not rely on the shared long poll while any partition is paused or in backoff, because that partition may
        // need to be fetched again at any moment.
        let needs_own_fetch =
            |assigned: &AssignedPartition| assigned.is_paused || assigned.retry_at.is_some();
        let is_idle =
            self.idle_nodes.contains(&node) && !self.assigned.values().any(needs_own_fetch);
        if !(self.options.shared_long_poll && is_idle) {
            self.long_poll_registrations.remove(&node);
            return None;
        }
        let register = || {
            IdleWaitRegistration::register(
                &self.client,
                (node, self.options.isolation),
                positions.clone(),
            )
        };
        let wait = self
            .long_poll_registrations
            .entry(node)
            .or_insert_with(register);
        wait.is_in_flight().then(|| wait.wait_for_new_data())
    }

    /// Handles a fetch response: advances positions and queues the records.
    async fn handle_response(&mut self, fetched: CompletedFetch) -> Result<(), Error> {
        self.nodes_with_pending_fetch.remove(&fetched.node);
        self.idle_nodes.remove(&fetched.node);
        let before = self.ready.len();
        let frame = match fetched.response {
            Ok(Some(frame)) => Arc::new(frame),
            Ok(None) => {
                self.long_poll_registrations.remove(&fetched.node);
                return Ok(());
            }
            Err(error) if error.is_retriable() => {
                tracing::debug!(%error, "fetch from node {} failed; retrying", fetched.node);
                self.back_off_partitions(fetched.requested.keys());
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        let response = frame.decode()?;
        if response.error_code != 0 {
            let error = Error::broker(
                format!("cannot fetch from node {}", fetched.node),
                response.error_code,
                None,
            );
            if !error.is_retriable() {
                return Err(error);
            }
            self.back_off_partitions(fetched.requested.keys());
            return Ok(());
        }

        let mut has_omissions = false;
        for topic in &response.responses {
            let name: Option<Arc<str>> = match topic.topic.is_empty() {
                true => fetched.ids.get(&topic.topic_id).cloned(),
                false => Some(Arc::from(&*topic.topic)),
            };
            let Some(name) = name else { continue };
            for data in &topic.partitions {
                let key = (Arc::clone(&name), data.partition_index);
                let Some(&requested) = fetched.requested.get(&key) else {
                    continue;
                };
                has_omissions |= has_omitted_records(data, requested.position);
                if self
                    .assigned
                    .get(&key)
                    .is_some_and(|assigned| assigned.fetch_state() == requested)
                {
                    let records = self
                        .handle_partition(&frame, key, data, requested.position)
                        .await?;
                    self.ready.extend(records);
                }
            }
        }

        let is_nearly_full =
            frame.body().len() >= self.options.max_bytes.unsigned_abs() as usize / 2;
        if is_nearly_full || has_omissions {
            *self
                .size_limited_response_counts
                .entry(fetched.node)
                .or_default() += 1;
        }

        if self.ready.len() == before {
            self.idle_nodes.insert(fetched.node);
        }
        Ok(())
    }

    async fn handle_partition(
        &mut self,
        frame: &Arc<ResponseFrame<FetchRequest<'static>>>,
        key: TopicPartitionKey,
        data: &PartitionData<'_>,
        position: i64,
    ) -> Result<Option<PartitionRecords>, Error> {
        if data.error_code != 0 {
            self.handle_error(key, data.error_code, position).await?;
            return Ok(None);
        }
        let Some(assigned) = self.assigned.get_mut(&key) else {
            return Ok(None);
        };
        let bytes: &[u8] = match &data.records {
            Records::Bytes(bytes) => bytes,
            _ => &[],
        };
        let moved = assigned.high_watermark != data.high_watermark
            || assigned.last_stable_offset != data.last_stable_offset;
        assigned.high_watermark = data.high_watermark;
        assigned.last_stable_offset = data.last_stable_offset;
        let fetched = records::FetchedPartition {
            frame,
            key: &key,
            data,
            bytes,
            position,
        };
        let records = PartitionRecords::new(&fetched, &self.options)?;
        assigned.position = records.next_offset();
        let has_new_data = moved || assigned.position > position;
        Ok(has_new_data.then_some(records))
    }

    async fn handle_error(
        &mut self,
        key: TopicPartitionKey,
        code: i16,
        position: i64,
    ) -> Result<(), Error> {
        let error = Error::broker(
            format!("cannot read {}-{} at offset {position}", key.0, key.1),
            code,
            None,
        );
        if error.code() == Some(ErrorCode::OffsetOutOfRange) {
            let start = match self.options.offset_reset {
                OffsetResetPolicy::Fail => return Err(error),
                OffsetResetPolicy::Earliest => offsets::EARLIEST_TIMESTAMP,
                OffsetResetPolicy::Latest => offsets::LATEST_TIMESTAMP,
            };
            let found = self
                .client
                .list_offset(&key.0, key.1, start, self.options.isolation)
                .await?
                .0;
            self.set_position(key, found);
            return Ok(());
        }
        if !error.is_retriable() {
            return Err(error);
        }
        self.back_off_partitions([&key]);
        Ok(())
    }

    /// Backs off these partitions briefly and invalidates their cached leaders.
    fn back_off_partitions<'a>(&mut self, keys: impl IntoIterator<Item = &'a TopicPartitionKey>) {
        for key in keys {
            self.client.invalidate_topic(&key.0);
            if let Some(assigned) = self.assigned.get_mut(key) {
                assigned.retry_at = Some(Instant::now() + INITIAL_BACKOFF);
            }
        }
        // Stop waiting on the shared long-polling fetches. A partition may have moved to a broker that this consumer is
        // waiting on, and the consumer would not fetch the partition from there until the wait ended.
        self.long_poll_registrations.clear();
    }
}

/// Builds the topics of a Fetch request, and a map from topic ID to name.
pub(crate) fn fetch_topics(
    client: &Client,
    positions: &BTreeMap<TopicPartitionKey, i64>,
    partition_bytes: i32,
) -> (Vec<FetchTopic<'static>>, BTreeMap<Uuid, Arc<str>>) {
    let metadata = client.metadata();
    let (mut topics, mut ids) = (Vec::<FetchTopic<'static>>::new(), BTreeMap::new());
    for (key, position) in positions {
        let partition = FetchPartition {
            partition: key.1,
            current_leader_epoch: metadata
                .partition(&key.0, key.1)
                .map_or(-1, |partition| partition.leader_epoch),
            fetch_offset: *position,
            partition_max_bytes: partition_bytes,
            ..FetchPartition::default()
        };
        match topics.last_mut().filter(|topic| topic.topic == *key.0) {
            Some(topic) => topic.partitions.push(partition),
            None => {
                let topic_id = metadata
                    .topics
                    .get(&*key.0)
                    .map_or(Uuid::ZERO, |topic| topic.id);
                ids.insert(topic_id, Arc::clone(&key.0));
                topics.push(FetchTopic {
                    topic: Cow::Owned(key.0.to_string()),
                    topic_id,
                    partitions: vec![partition],
                    ..FetchTopic::default()
                });
            }
        }
    }
    (topics, ids)
}

/// Returns whether a partition has records at `position` but the response contains none. A broker omits a batch that
/// exceeds the partition's size limit, unless it is the first batch of the response (KIP-74).
fn has_omitted_records(data: &PartitionData<'_>, position: i64) -> bool {
    let has_records = matches!(&data.records, Records::Bytes(bytes) if !bytes.is_empty());

    !has_records && position < data.high_watermark
}

/// Rotates the order of topics and partitions in a fetch request by `rotation` steps. A broker fills its response in
/// request order, so with a fixed order the later partitions would starve while the earlier ones have records (KIP-74).
fn rotate_partitions(topics: &mut [FetchTopic<'_>], rotation: usize) {
    let count = topics.len().max(1);
    topics.rotate_left(rotation % count);
    for FetchTopic { partitions, .. } in topics {
        let first = rotation / count % partitions.len();
        partitions.rotate_left(first);
    }
}

pub(crate) fn fetch_request(
    options: &ConsumerOptions,
    topics: Vec<FetchTopic<'static>>,
    wait: Duration,
) -> FetchRequest<'static> {
    FetchRequest {
        max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
        min_bytes: options.min_bytes,
        max_bytes: options.max_bytes,
        isolation_level: i8::from(options.isolation == Isolation::ReadCommitted),
        session_id: 0,
        session_epoch: -1,
        topics,
        ..FetchRequest::default()
    }
}

pub(crate) async fn send_fetch(
    client: &Client,
    pool: PoolId,
    node: i32,
    request: FetchRequest<'static>,
    wait: Duration,
) -> Result<ResponseFrame<FetchRequest<'static>>, Error> {
    let channel = client.channel(pool, node).await?;
    let with_ids = request
        .topics
        .iter()
        .all(|topic| topic.topic_id != Uuid::ZERO);
    // Version 4 is the first that supports record batch format 2. Version 13 and later use topic IDs (KIP-516).
    let version =
        channel.negotiate_version::<FetchRequest<'_>>(4..=if with_ids { i16::MAX } else { 12 })?;
    let timeout = client.options().channel.request_timeout + wait;
    Ok(channel
        .send_with_timeout(&request, version, timeout)
        .await?)
}

#[cfg(test)]
mod tests;
