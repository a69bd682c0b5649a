//! Share consumer (KIP-932): acquires records as a member of a share group and acknowledges each one.
//!
//! At most one request per broker is in flight, because each request must carry the next share session epoch.
//! Heartbeats are sent from [`ShareConsumer::poll`]. If it is not called within the session timeout, the acquired
//! records are redelivered to other members.

mod records;

use crate::client::{Client, INITIAL_BACKOFF, OwnedConnectionPool, PoolId};
use crate::coordinator::CoordinatorKind;
use crate::error::Error;
use channel::ResponseFrame;
use protocol::messages::share_acknowledge_request::{
    self, AcknowledgePartition, AcknowledgeTopic, ShareAcknowledgeRequest,
};
use protocol::messages::share_fetch_request::{
    AcknowledgementBatch, FetchPartition, FetchTopic, ForgottenTopic, ShareFetchRequest,
};
use protocol::messages::share_fetch_response::{PartitionData, ShareFetchableTopicResponse};
use protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use protocol::messages::share_group_heartbeat_response::Assignment;
pub use records::ShareRecords;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::sync::Arc;
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant};
use types::{ErrorCode, PartitionId, SeededRng, TopicIdPartition, Uuid};

/// The special share session epochs: the initial epoch opens a session, and the final epoch closes it.
const INITIAL_EPOCH: i32 = 0;
const FINAL_EPOCH: i32 = -1;
/// First ShareFetch version with the record-limit acquire mode, in which a broker returns no more records than
/// requested (KIP-1206).
const RECORD_LIMIT_MIN_VERSION: i16 = 2;
const RECORD_LIMIT: i8 = 1;
/// The special member epochs that a heartbeat carries to join or leave the group.
const JOIN_GROUP_MEMBER_EPOCH: i32 = 0;
const LEAVE_GROUP_MEMBER_EPOCH: i32 = -1;
const FETCH_BYTES_MAX: i32 = 50 * 1024 * 1024;

/// How strictly a broker applies [`ShareConsumerOptions::max_records`] (`share.acquire.mode`, KIP-1206).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AcquireMode {
    /// A fetch acquires no more records than that. A broker before Kafka 4.2 acquires whole batches anyway.
    #[default]
    RecordLimit,
    /// A fetch acquires whole batches, and so can exceed the limit.
    BatchOptimized,
}

/// The outcome that a share consumer reports when it acknowledges records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AcknowledgeType {
    /// The records were processed successfully.
    Accepted,
    /// The records should be redelivered.
    Released,
    /// The records cannot be processed and should not be redelivered.
    Rejected,
}

impl AcknowledgeType {
    fn code(self) -> i8 {
        match self {
            AcknowledgeType::Accepted => 1,
            AcknowledgeType::Released => 2,
            AcknowledgeType::Rejected => 3,
        }
    }
}

/// Configuration of a share consumer.
#[derive(Clone, Debug)]
pub struct ShareConsumerOptions {
    /// `group.id`.
    pub group: String,
    /// The subscribed topics.
    pub topics: Vec<String>,
    /// `fetch.max.wait.ms`.
    pub max_wait: Duration,
    /// `max.poll.records`.
    pub max_records: i32,
    /// `share.acquire.mode`.
    pub acquire_mode: AcquireMode,
    /// Maximum decompressed size of a batch in bytes. Larger batches cause an error.
    pub max_decompressed_bytes: usize,
}

impl Default for ShareConsumerOptions {
    fn default() -> Self {
        Self {
            group: String::new(),
            topics: Vec::new(),
            max_wait: Duration::from_millis(500),
            max_records: 500,
            acquire_mode: AcquireMode::RecordLimit,
            max_decompressed_bytes: 256 * 1024 * 1024,
        }
    }
}

/// Acknowledgments: maps the first offset of a range to its last offset and acknowledge type.
type AcknowledgedRanges = BTreeMap<i64, (i64, AcknowledgeType)>;

/// The share session with one broker.
#[derive(Debug, Default)]
struct ShareSession {
    /// Epoch of the next request.
    epoch: i32,
    partitions: BTreeSet<TopicIdPartition>,
    /// Acknowledgments not yet sent to the broker.
    pending_acks: BTreeMap<TopicIdPartition, AcknowledgedRanges>,
    has_in_flight_request: bool,
    /// Whether the fetch in flight carries acknowledgments.
    has_in_flight_acks: bool,
    /// Why acknowledgments were rejected or dropped since the last commit, which has yet to report it.
    ack_error: Option<Error>,
    /// Whether the last response contained no records.
    is_idle: bool,
    retry_at: Option<Instant>,
}

impl ShareSession {
    /// Forgets a backoff that has expired. Otherwise, a session with nothing to fetch would keep waking `poll`.
    fn clear_expired_backoff(&mut self, now: Instant) {
        if self.retry_at.is_some_and(|retry_at| retry_at <= now) {
            self.retry_at = None;
        }
    }

    /// Returns whether to send a fetch now, given the assigned partitions that the broker leads.
    fn should_fetch(&self, assigned: &BTreeSet<TopicIdPartition>) -> bool {
        let is_backing_off = self.retry_at.is_some();
        if self.has_in_flight_request || self.is_idle || is_backing_off {
            return false;
        }

        !assigned.is_empty() || !self.partitions.is_empty() || !self.pending_acks.is_empty()
    }

    /// Returns the topics of the next fetch: the partitions that join the session, and those with acknowledgments.
    /// Leaves no acknowledgments pending.
    fn take_fetch_topics(&mut self, assigned: &BTreeSet<TopicIdPartition>) -> Vec<FetchTopic> {
        let is_opening = self.epoch == INITIAL_EPOCH;

        let mut requested = BTreeMap::new();
        for key in assigned {
            if is_opening || !self.partitions.contains(key) {
                requested.insert(*key, AcknowledgedRanges::new());
            }
        }

        // The request that opens a session cannot carry acknowledgments.
        let pending_acks = std::mem::take(&mut self.pending_acks);
        if !is_opening {
            self.has_in_flight_acks = !pending_acks.is_empty();
            requested.extend(pending_acks);
        } else if !pending_acks.is_empty() {
            self.ack_error = Some(acks_without_session());
        }

        fetch_topics(requested)
    }

    /// Returns the partitions that the next fetch removes from the session.
    fn forgotten_topics(&self, assigned: &BTreeSet<TopicIdPartition>) -> Vec<ForgottenTopic> {
        if self.epoch == INITIAL_EPOCH {
            return Vec::new();
        }

        let revoked = self.partitions.difference(assigned);
        let forgotten = revoked.map(|key| ForgottenTopic {
            topic_id: key.topic_id,
            partitions: vec![key.partition.0],
            ..ForgottenTopic::default()
        });
        forgotten.collect()
    }

    /// Starts a new session after a backoff. The broker will redeliver any records that were not acknowledged.
    fn reset(&mut self, node: i32, error: &Error) {
        tracing::debug!(%error, "resetting the share session with node {node}");

        if self.has_in_flight_acks || !self.pending_acks.is_empty() {
            self.ack_error = Some(error.clone());
        }

        *self = ShareSession {
            ack_error: self.ack_error.take(),
            retry_at: Some(Instant::now() + INITIAL_BACKOFF),
            ..ShareSession::default()
        };
    }
}

/// A completed fetch.
struct CompletedShareFetch {
    node: i32,
    partitions: BTreeSet<TopicIdPartition>,
    response: Result<ResponseFrame<ShareFetchRequest<'static>>, Error>,
}

/// A consumer that reads as a member of a share group.
///
/// # Examples
///
/// ```no_run
/// use std::ops::ControlFlow;
/// use thalweg_client::{AcknowledgeType, ShareConsumer, ShareConsumerOptions};
///
/// # async fn example(client: thalweg_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let options = ShareConsumerOptions { group: "workers".into(), topics: vec!["jobs".into()], ..Default::default() };
/// let mut consumer = ShareConsumer::new(client, options);
/// loop {
///     for records in consumer.poll().await? {
///         records.for_each(&mut |record, delivery_count| {
///             println!("attempt {delivery_count}: {}", String::from_utf8_lossy(record.value.unwrap_or_default()));
///             ControlFlow::Continue(())
///         })?;
///         consumer.acknowledge(&records, AcknowledgeType::Accepted);
///     }
///     consumer.commit().await?;
/// }
/// # }
/// ```
pub struct ShareConsumer {
    client: Client,
    pool: OwnedConnectionPool,
    options: ShareConsumerOptions,
    member: String,
    epoch: i32,
    next_heartbeat_at: Instant,
    /// Whether the last heartbeat succeeded. After a failure, the next heartbeat must include all fields, so that the
    /// coordinator resends the assignment.
    last_heartbeat_ok: bool,
    assigned: BTreeSet<TopicIdPartition>,
    /// The names of the fetched topics. The client's metadata can be invalidated while a fetch is in flight.
    topic_names: BTreeMap<Uuid, String>,
    sessions: BTreeMap<i32, ShareSession>,
    in_flight_fetches: JoinSet<CompletedShareFetch>,
    ready: Vec<ShareRecords>,
}

impl ShareConsumer {
    /// Creates a consumer with dedicated connections on `client`. The first poll joins the group.
    #[must_use]
    pub fn new(client: Client, options: ShareConsumerOptions) -> ShareConsumer {
        // A member ID only needs to be unique, so `RandomState`, which is seeded by the OS, is a sufficient source of
        // randomness.
        let seed = RandomState::new().build_hasher().finish();
        ShareConsumer {
            pool: client.new_pool(),
            client,
            options,
            member: Uuid::random(&mut SeededRng::new(seed)).to_string(),
            epoch: JOIN_GROUP_MEMBER_EPOCH,
            next_heartbeat_at: Instant::now(),
            last_heartbeat_ok: false,
            assigned: BTreeSet::new(),
            topic_names: BTreeMap::new(),
            sessions: BTreeMap::new(),
            in_flight_fetches: JoinSet::new(),
            ready: Vec::new(),
        }
    }

    /// Sets the maximum number of records for subsequent fetches.
    pub fn set_max_records(&mut self, records: i32) {
        self.options.max_records = records;
    }

    fn error_context(&self, action: &str) -> String {
        format!("cannot {action} share group {}", self.options.group)
    }

    /// Waits for records. An empty result means that no broker currently has any for this member. Acknowledge all
    /// returned records, or they are redelivered when their acquisition lock expires.
    ///
    /// # Errors
    ///
    /// Fails if the coordinator rejects the member or a partition cannot be read.
    pub async fn poll(&mut self) -> Result<Vec<ShareRecords>, Error> {
        // Empty responses from before this call say nothing about whether a broker has records now.
        for session in self.sessions.values_mut() {
            session.is_idle = false;
        }

        loop {
            if Instant::now() >= self.next_heartbeat_at {
                self.heartbeat().await?;
            }

            if !self.ready.is_empty() {
                return Ok(std::mem::take(&mut self.ready));
            }
            if self.are_all_brokers_idle() {
                return Ok(Vec::new());
            }

            self.start_fetches().await?;

            let retry_times = self
                .sessions
                .values()
                .filter_map(|session| session.retry_at);
            let wake_at = retry_times.fold(self.next_heartbeat_at, Instant::min);
            tokio::select! {
                Some(fetched) = self.in_flight_fetches.join_next(), if !self.in_flight_fetches.is_empty() => {
                    self.handle_response(flatten_task_result(fetched)?)?;
                }
                () = tokio::time::sleep_until(wake_at) => {}
            }
        }
    }

    /// Returns whether this member fetches from at least one broker, and none of them had records.
    fn are_all_brokers_idle(&self) -> bool {
        let mut active = self
            .sessions
            .values()
            .filter(|session| !session.partitions.is_empty())
            .peekable();
        let is_fetching = !self.assigned.is_empty() && active.peek().is_some();

        is_fetching && active.all(|session| session.is_idle)
    }

    /// Acknowledges records. The acknowledgments are sent with the next poll or [`ShareConsumer::commit`].
    pub fn acknowledge(&mut self, records: &ShareRecords, ack_type: AcknowledgeType) {
        for range in &records.acquired {
            self.queue_ack(records, range.first_offset, range.last_offset, ack_type);
        }
    }

    /// Acknowledges a single record. See [`ShareConsumer::acknowledge`].
    pub fn acknowledge_one(
        &mut self,
        records: &ShareRecords,
        offset: i64,
        ack_type: AcknowledgeType,
    ) {
        self.queue_ack(records, offset, offset, ack_type);
    }

    fn queue_ack(
        &mut self,
        records: &ShareRecords,
        first: i64,
        last: i64,
        ack_type: AcknowledgeType,
    ) {
        let session = self.sessions.entry(records.node).or_default();
        session
            .pending_acks
            .entry(records.topic_id_partition)
            .or_default()
            .insert(first, (last, ack_type));
    }

    /// Sends the pending acknowledgments and waits until they are persisted.
    ///
    /// # Errors
    ///
    /// Fails if a broker rejected any acknowledgment since the last commit, including one that a poll sent, or if one
    /// was lost with its share session. The records may then be redelivered.
    pub async fn commit(&mut self) -> Result<(), Error> {
        self.wait_for_fetches().await?;

        let mut earlier_outcome = Ok(());
        for session in self.sessions.values_mut() {
            if let Some(error) = session.ack_error.take() {
                earlier_outcome = Err(error);
            }
        }

        let nodes: Vec<i32> = self.sessions.keys().copied().collect();
        for node in nodes {
            let Some(session) = self.sessions.get_mut(&node) else {
                continue;
            };
            if session.pending_acks.is_empty() {
                continue;
            }

            let acks = std::mem::take(&mut session.pending_acks);
            let epoch = session.epoch;
            session.epoch = next_session_epoch(epoch);

            self.send_acks(node, epoch, acks).await?;
        }

        earlier_outcome
    }

    /// Leaves the group, which immediately releases the acquired records to other members.
    ///
    /// # Errors
    ///
    /// Fails if a broker cannot be reached, or if an acknowledgment since the last commit was rejected or lost, as in
    /// [`ShareConsumer::commit`]. The records may then be redelivered.
    pub async fn leave(mut self) -> Result<(), Error> {
        self.wait_for_fetches().await?;

        // Close every session even if one fails, and keep the first error.
        let mut result = Ok(());
        for (node, session) in std::mem::take(&mut self.sessions) {
            let outcome = self.close_session(node, session).await;
            result = result.and(outcome);
        }

        if self.epoch > JOIN_GROUP_MEMBER_EPOCH {
            let request = ShareGroupHeartbeatRequest {
                member_epoch: LEAVE_GROUP_MEMBER_EPOCH,
                ..self.heartbeat_request()
            };
            self.send_heartbeat(&request).await?;
        }

        result
    }

    /// Closes a session with its final acknowledgments. Fails if those, or any since the last commit, did not apply.
    async fn close_session(&self, node: i32, session: ShareSession) -> Result<(), Error> {
        let is_open = session.epoch != INITIAL_EPOCH;
        if is_open {
            self.send_acks(node, FINAL_EPOCH, session.pending_acks)
                .await?;
        } else if !session.pending_acks.is_empty() {
            return Err(acks_without_session());
        }

        match session.ack_error {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }

    /// Waits for in-flight fetches, since a session allows only one request at a time.
    async fn wait_for_fetches(&mut self) -> Result<(), Error> {
        while let Some(fetched) = self.in_flight_fetches.join_next().await {
            self.handle_response(flatten_task_result(fetched)?)?;
        }
        Ok(())
    }

    async fn send_acks(
        &self,
        node: i32,
        epoch: i32,
        acks: BTreeMap<TopicIdPartition, AcknowledgedRanges>,
    ) -> Result<(), Error> {
        let request = ShareAcknowledgeRequest {
            group_id: Some(Cow::Borrowed(&self.options.group)),
            member_id: Some(Cow::Borrowed(&self.member)),
            share_session_epoch: epoch,
            topics: acknowledge_topics(acks),
            ..ShareAcknowledgeRequest::default()
        };

        let channel = self.client.channel(*self.pool, node).await?;
        let frame = self.client.send(&channel, &request).await?;
        let response = frame.decode()?;

        let context = self.error_context("acknowledge records of");
        let message = response.error_message.as_deref();
        Error::check_error_code(&*context, response.error_code, message)?;

        for topic in &response.responses {
            for partition in &topic.partitions {
                let message = partition.error_message.as_deref();
                Error::check_error_code(&*context, partition.error_code, message)?;
            }
        }
        Ok(())
    }

    fn heartbeat_request(&self) -> ShareGroupHeartbeatRequest<'static> {
        let subscribed_topic_names = if self.last_heartbeat_ok {
            None
        } else {
            let topics = self.options.topics.iter();
            Some(topics.cloned().map(Cow::Owned).collect())
        };

        ShareGroupHeartbeatRequest {
            group_id: Cow::Owned(self.options.group.clone()),
            member_id: Cow::Owned(self.member.clone()),
            member_epoch: self.epoch,
            subscribed_topic_names,
            ..ShareGroupHeartbeatRequest::default()
        }
    }

    /// Sends one heartbeat to the coordinator, takes the epoch and assignment of its response, and schedules the next.
    async fn send_heartbeat(
        &mut self,
        request: &ShareGroupHeartbeatRequest<'static>,
    ) -> Result<(), Error> {
        let node = self
            .client
            .find_coordinator(CoordinatorKind::Group, &self.options.group)
            .await?;
        let channel = self.client.channel(PoolId::SHARED, node).await?;

        // The flag stays false if the request fails or is canceled.
        self.last_heartbeat_ok = false;
        let frame = self.client.send(&channel, request).await?;
        let response = frame.decode()?;
        Error::check_error_code(
            self.error_context("join"),
            response.error_code,
            response.error_message.as_deref(),
        )?;
        self.last_heartbeat_ok = true;

        self.epoch = response.member_epoch;
        if let Some(assignment) = &response.assignment {
            self.assigned = assigned_partitions(assignment);
        }

        let interval_ms = u64::try_from(response.heartbeat_interval_ms).unwrap_or(0);
        // The group's first member gets no assignment until the share coordinator has initialized the partitions.
        let interval = if self.assigned.is_empty() {
            INITIAL_BACKOFF
        } else {
            Duration::from_millis(interval_ms).max(INITIAL_BACKOFF)
        };
        self.next_heartbeat_at = Instant::now() + interval;

        Ok(())
    }

    /// Sends a heartbeat and updates the assignment.
    async fn heartbeat(&mut self) -> Result<(), Error> {
        let request = self.heartbeat_request();
        let Err(error) = self.send_heartbeat(&request).await else {
            return Ok(());
        };

        let is_fenced = matches!(
            error.code(),
            Some(ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch)
        );
        if is_fenced && self.epoch > JOIN_GROUP_MEMBER_EPOCH {
            self.epoch = JOIN_GROUP_MEMBER_EPOCH;
            return Ok(());
        }
        if !error.is_retriable() {
            return Err(error);
        }

        tracing::debug!(%error, "heartbeat failed; retrying");
        self.next_heartbeat_at = Instant::now() + INITIAL_BACKOFF;
        Ok(())
    }

    /// Sends a fetch to every leader that has none in flight.
    async fn start_fetches(&mut self) -> Result<(), Error> {
        let mut by_leader: BTreeMap<i32, BTreeSet<TopicIdPartition>> = BTreeMap::new();
        for key in self.assigned.clone() {
            let Some(topic) = self.find_topic_name(key.topic_id).await? else {
                // The topic was just deleted. The next heartbeat removes it from the assignment.
                continue;
            };

            let leader = self.client.leader(&topic, key.partition.0).await?;
            by_leader.entry(leader).or_default().insert(key);
            self.topic_names.insert(key.topic_id, topic);
        }

        // A broker that leads no assigned partition may still have partitions to forget, or acknowledgments to receive.
        for node in self.sessions.keys() {
            by_leader.entry(*node).or_default();
        }

        let now = Instant::now();
        for (node, partitions) in by_leader {
            let session = self.sessions.entry(node).or_default();
            session.clear_expired_backoff(now);
            if session.should_fetch(&partitions) {
                self.start_fetch(node, partitions);
            }
        }

        Ok(())
    }

    /// Returns the name of a subscribed topic, and refreshes the metadata if the ID is unknown.
    async fn find_topic_name(&self, topic_id: Uuid) -> Result<Option<String>, Error> {
        if let Some(name) = self.client.metadata().topic_name(topic_id) {
            return Ok(Some(name.to_owned()));
        }

        for topic in &self.options.topics {
            self.client.refresh_topic(topic, false).await?;
        }
        Ok(self
            .client
            .metadata()
            .topic_name(topic_id)
            .map(str::to_owned))
    }

    /// Sends a fetch for `partitions` to a broker in the background. The fetch carries the pending acknowledgments.
    fn start_fetch(&mut self, node: i32, partitions: BTreeSet<TopicIdPartition>) {
        let Some(session) = self.sessions.get_mut(&node) else {
            return;
        };

        let topics = session.take_fetch_topics(&partitions);
        let request = ShareFetchRequest {
            group_id: Some(Cow::Owned(self.options.group.clone())),
            member_id: Some(Cow::Owned(self.member.clone())),
            share_session_epoch: session.epoch,
            max_wait_ms: i32::try_from(self.options.max_wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: 1,
            max_bytes: FETCH_BYTES_MAX,
            max_records: self.options.max_records,
            batch_size: self.options.max_records,
            topics,
            forgotten_topics_data: session.forgotten_topics(&partitions),
            ..ShareFetchRequest::default()
        };

        session.has_in_flight_request = true;
        session.partitions = partitions.clone();
        session.epoch = next_session_epoch(session.epoch);

        let client = self.client.clone();
        let pool = *self.pool;
        let wait = self.options.max_wait;
        let mode = self.options.acquire_mode;
        self.in_flight_fetches.spawn(async move {
            let response = send_share_fetch(&client, pool, node, request, wait, mode).await;
            CompletedShareFetch {
                node,
                partitions,
                response,
            }
        });
    }

    /// Takes in the result of a ShareFetch. A retriable error or a lost session resets the broker's session, and any
    /// other error is returned.
    fn handle_response(&mut self, fetched: CompletedShareFetch) -> Result<(), Error> {
        let context = self.error_context("fetch as a member of");
        let Some(session) = self.sessions.get_mut(&fetched.node) else {
            return Ok(());
        };
        session.has_in_flight_request = false;

        let frame = match fetched.response {
            Ok(frame) => Arc::new(frame),
            Err(error) if error.is_retriable() => {
                session.reset(fetched.node, &error);
                // A broker that is down cannot report that its partitions have a new leader.
                self.invalidate_leaders(&fetched.partitions);
                return Ok(());
            }
            Err(error) => return Err(error),
        };

        let response = frame.decode()?;
        let message = response.error_message.as_deref();
        if let Err(error) = Error::check_error_code(&*context, response.error_code, message) {
            if !is_session_lost(&error) && !error.is_retriable() {
                return Err(error);
            }
            session.reset(fetched.node, &error);
            return Ok(());
        }

        session.has_in_flight_acks = false;
        // A fetch that requested no partitions always comes back empty, so it must not mark the session as idle.
        session.is_idle = !fetched.partitions.is_empty();

        for topic in &response.responses {
            self.handle_fetched_topic(fetched.node, &frame, topic, &context)?;
        }
        Ok(())
    }

    /// Queues the acquired records of one topic in a response from `node`, and notes rejected acknowledgments. Records
    /// or a stale leader mean that the session is not idle.
    fn handle_fetched_topic(
        &mut self,
        node: i32,
        frame: &Arc<ResponseFrame<ShareFetchRequest<'static>>>,
        topic: &ShareFetchableTopicResponse<'_>,
        context: &str,
    ) -> Result<(), Error> {
        let Some(name) = self.topic_names.get(&topic.topic_id) else {
            return Ok(());
        };
        let session = self
            .sessions
            .get_mut(&node)
            .expect("the caller has found the session");

        for data in &topic.partitions {
            if let Err(error) = check_acks(&self.options.group, name, data) {
                tracing::warn!(%error, "records were acknowledged too late and will be redelivered");
                session.ack_error = Some(error);
            }

            if has_stale_metadata(context, name, data)? {
                self.client.invalidate_topic(name);
                session.is_idle = false;
                session.retry_at = Some(Instant::now() + INITIAL_BACKOFF);
            } else if !data.acquired_records.is_empty() {
                session.is_idle = false;
                let bytes_max = self.options.max_decompressed_bytes;
                let records = ShareRecords::new(frame, node, topic.topic_id, name, data, bytes_max);
                self.ready.push(records);
            }
        }
        Ok(())
    }

    /// Makes the next fetch look up the leaders of these partitions again.
    fn invalidate_leaders(&self, partitions: &BTreeSet<TopicIdPartition>) {
        for key in partitions {
            if let Some(name) = self.topic_names.get(&key.topic_id) {
                self.client.invalidate_topic(name);
            }
        }
    }
}

/// Returns the error for acknowledgments that cannot be sent, because their share session no longer exists.
fn acks_without_session() -> Error {
    let code = ErrorCode::ShareSessionNotFound.code();
    Error::broker("cannot acknowledge records", code, None)
}

fn is_session_lost(error: &Error) -> bool {
    matches!(
        error.code(),
        Some(
            ErrorCode::ShareSessionNotFound
                | ErrorCode::InvalidShareSessionEpoch
                | ErrorCode::ShareSessionLimitReached
        )
    )
}

/// Fails if the broker rejected the acknowledgments that a fetch carried for this partition.
fn check_acks(group: &str, topic: &str, data: &PartitionData<'_>) -> Result<(), Error> {
    let partition = data.partition_index;
    Error::check_error_code(
        format!("cannot acknowledge records of share group {group}, {topic}-{partition}"),
        data.acknowledge_error_code,
        data.acknowledge_error_message.as_deref(),
    )
}

/// Checks the error of a fetched partition, and returns whether to look up its leader again before retrying.
fn has_stale_metadata(context: &str, topic: &str, data: &PartitionData<'_>) -> Result<bool, Error> {
    let label = format!("{topic}-{}", data.partition_index);

    let Err(error) = Error::check_error_code(format!("{context}, {label}"), data.error_code, None)
    else {
        return Ok(false);
    };

    let is_moving = matches!(
        error.code(),
        Some(ErrorCode::UnknownTopicId | ErrorCode::UnknownTopicOrPartition)
    );
    if is_moving || error.is_retriable() {
        Ok(true)
    } else {
        Err(error)
    }
}

fn assigned_partitions(assignment: &Assignment) -> BTreeSet<TopicIdPartition> {
    let mut assigned = BTreeSet::new();

    for topic in &assignment.topic_partitions {
        for index in &topic.partitions {
            assigned.insert(TopicIdPartition {
                topic_id: topic.topic_id,
                partition: PartitionId(*index),
            });
        }
    }
    assigned
}

/// Groups partitions and their acknowledgments by topic, for ShareFetch.
fn fetch_topics(requested: BTreeMap<TopicIdPartition, AcknowledgedRanges>) -> Vec<FetchTopic> {
    let mut topics: Vec<FetchTopic> = Vec::new();

    for (key, ranges) in requested {
        let batches = ranges
            .into_iter()
            .map(|(first, (last, ack_type))| AcknowledgementBatch {
                first_offset: first,
                last_offset: last,
                acknowledge_types: vec![ack_type.code()],
                ..AcknowledgementBatch::default()
            });
        let partition = FetchPartition {
            partition_index: key.partition.0,
            acknowledgement_batches: batches.collect(),
            ..FetchPartition::default()
        };

        match topics.last_mut() {
            Some(topic) if topic.topic_id == key.topic_id => topic.partitions.push(partition),
            _ => topics.push(FetchTopic {
                topic_id: key.topic_id,
                partitions: vec![partition],
                ..FetchTopic::default()
            }),
        }
    }

    topics
}

/// Groups acknowledgments by topic, for ShareAcknowledge.
fn acknowledge_topics(
    acks: BTreeMap<TopicIdPartition, AcknowledgedRanges>,
) -> Vec<AcknowledgeTopic> {
    let mut topics: Vec<AcknowledgeTopic> = Vec::new();

    for (key, ranges) in acks {
        let batches = ranges.into_iter().map(|(first, (last, ack_type))| {
            share_acknowledge_request::AcknowledgementBatch {
                first_offset: first,
                last_offset: last,
                acknowledge_types: vec![ack_type.code()],
                ..share_acknowledge_request::AcknowledgementBatch::default()
            }
        });
        let partition = AcknowledgePartition {
            partition_index: key.partition.0,
            acknowledgement_batches: batches.collect(),
            ..AcknowledgePartition::default()
        };

        match topics.last_mut() {
            Some(topic) if topic.topic_id == key.topic_id => topic.partitions.push(partition),
            _ => topics.push(AcknowledgeTopic {
                topic_id: key.topic_id,
                partitions: vec![partition],
                ..AcknowledgeTopic::default()
            }),
        }
    }

    topics
}

fn next_session_epoch(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

fn flatten_task_result(
    fetched: Result<CompletedShareFetch, tokio::task::JoinError>,
) -> Result<CompletedShareFetch, Error> {
    fetched.map_err(|error| Error::TaskFailed(error.to_string()))
}

async fn send_share_fetch(
    client: &Client,
    pool: PoolId,
    node: i32,
    mut request: ShareFetchRequest<'static>,
    wait: Duration,
    mode: AcquireMode,
) -> Result<ResponseFrame<ShareFetchRequest<'static>>, Error> {
    let channel = client.channel(pool, node).await?;
    let version = channel.negotiate_version::<ShareFetchRequest<'_>>(1..=i16::MAX)?;
    if mode == AcquireMode::RecordLimit && version >= RECORD_LIMIT_MIN_VERSION {
        request.share_acquire_mode = RECORD_LIMIT;
    }

    let timeout = client.options().channel.request_timeout + wait;
    Ok(channel
        .send_with_timeout(&request, version, timeout)
        .await?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{ProduceFault, TOPIC, with_broker};
    use std::collections::VecDeque;

    /// Regression test: if the heartbeat response with a member's assignment was lost, the member never consumed any
    /// records again. The coordinator resends an assignment only in response to a full heartbeat, so the member must
    /// send one. The simulator found this bug.
    #[tokio::test]
    async fn sends_full_heartbeat_after_lost_response() {
        let faults = [
            ProduceFault::None,
            ProduceFault::None,
            ProduceFault::CloseAfterAppend,
            ProduceFault::Code(ErrorCode::GroupAuthorizationFailed),
        ];
        with_broker(
            1,
            |state| state.faults = VecDeque::from(faults),
            async |client, broker| {
                let options = ShareConsumerOptions {
                    group: "g".into(),
                    topics: vec![TOPIC.into()],
                    ..ShareConsumerOptions::default()
                };
                assert!(
                    ShareConsumer::new(client, options).poll().await.is_err(),
                    "the last heartbeat response should be an error"
                );
                let all = "all of itself";
                assert_eq!(
                    broker.state.borrow().coordinator_requests,
                    [all, "nothing new", "nothing new", all]
                );
            },
        )
        .await;
    }

    #[tokio::test]
    async fn expired_backoff_is_cleared_with_nothing_to_fetch() {
        with_broker(
            1,
            |_| {},
            async |client, _| {
                let mut consumer = ShareConsumer::new(client, ShareConsumerOptions::default());
                consumer.sessions.entry(1).or_default().retry_at = Some(Instant::now());

                consumer
                    .start_fetches()
                    .await
                    .expect("there should be no leader to look up");

                assert_eq!(consumer.sessions[&1].retry_at, None);
            },
        )
        .await;
    }

    /// Returns a fetch of the mock broker's partition from node 1 that failed with a retriable error.
    fn failed_fetch() -> CompletedShareFetch {
        let key = TopicIdPartition {
            topic_id: Uuid::ZERO,
            partition: PartitionId(0),
        };
        CompletedShareFetch {
            node: 1,
            partitions: BTreeSet::from([key]),
            response: Err(Error::broker(
                "fetch",
                ErrorCode::RequestTimedOut.code(),
                None,
            )),
        }
    }

    #[tokio::test]
    async fn failed_fetch_invalidates_the_leader() {
        with_broker(
            1,
            |_| {},
            async |client, _| {
                let mut consumer =
                    ShareConsumer::new(client.clone(), ShareConsumerOptions::default());
                client
                    .leader(TOPIC, 0)
                    .await
                    .expect("the partition should have a leader");
                consumer.topic_names.insert(Uuid::ZERO, TOPIC.into());
                consumer.sessions.insert(1, ShareSession::default());

                consumer
                    .handle_response(failed_fetch())
                    .expect("the error should be retriable");

                assert!(client.metadata().partition(TOPIC, 0).is_none());
            },
        )
        .await;
    }

    #[tokio::test]
    async fn commit_reports_acknowledgments_lost_with_a_fetch() {
        with_broker(
            1,
            |_| {},
            async |client, _| {
                let mut consumer = ShareConsumer::new(client, ShareConsumerOptions::default());
                let fetch = failed_fetch();
                let session = consumer.sessions.entry(1).or_default();
                session.epoch = 1;
                for key in &fetch.partitions {
                    let ranges = AcknowledgedRanges::from([(0, (0, AcknowledgeType::Accepted))]);
                    session.pending_acks.insert(*key, ranges);
                }
                session.take_fetch_topics(&fetch.partitions);
                consumer.in_flight_fetches.spawn(std::future::ready(fetch));

                assert!(consumer.commit().await.is_err());
                assert!(
                    consumer.commit().await.is_ok(),
                    "the loss should be reported once"
                );
            },
        )
        .await;
    }

    #[tokio::test]
    async fn leave_reports_lost_acknowledgments() {
        with_broker(
            1,
            |_| {},
            async |client, _| {
                // At epoch 1, a failed fetch loses the acknowledgments. Otherwise, they have no session to be sent in.
                for epoch in [1, INITIAL_EPOCH] {
                    let mut consumer =
                        ShareConsumer::new(client.clone(), ShareConsumerOptions::default());
                    let fetch = failed_fetch();
                    let session = consumer.sessions.entry(1).or_default();
                    session.epoch = epoch;
                    for key in &fetch.partitions {
                        let ranges =
                            AcknowledgedRanges::from([(0, (0, AcknowledgeType::Accepted))]);
                        session.pending_acks.insert(*key, ranges);
                    }
                    if epoch != INITIAL_EPOCH {
                        session.take_fetch_topics(&fetch.partitions);
                        consumer.in_flight_fetches.spawn(std::future::ready(fetch));
                    }

                    assert!(consumer.leave().await.is_err(), "at epoch {epoch}");
                }
            },
        )
        .await;
    }
}
