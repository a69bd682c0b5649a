//! Mirror fetcher: copies partitions from one source broker over one connection, with a fetch session (KIP-227).
//!
//! It fetches as a `read_uncommitted` consumer, so it gets open and aborted transactions, but nothing above the
//! source's high watermark. Unlike a follower's fetch, this acknowledges nothing, and so need not wait for the disk.

use super::leader::{Assignment, Problem};
use crate::cluster::{MirrorError, check_code};
use crate::manager::MirrorManager;
use client::{Channel, ChannelError};
use config::MirrorConfig;
use partition::partition::{CommitGroup, Partition, WakeupSignal};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic, ForgottenTopic};
use protocol::messages::fetch_response::{FetchResponse, PartitionData};
use protocol::wire::Records;
use replication::{FetchRotation, FetchTurn, ResponseLimit};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use tokio::time::{Duration, Instant};
use types::{AwaitedOffset, ErrorCode, Offset, Timestamp, Uuid};

const MAX_WAIT: Duration = Duration::from_millis(500);
const MIN_IDLE_FETCH_INTERVAL: Duration = Duration::from_millis(5);
/// The size limit of a response. One partition may fill it, because a link with high latency carries one at a time.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
/// A fetcher has at most twice this many bytes that are not committed, so it outruns neither disks nor followers.
const COMMIT_WINDOW_BYTES: usize = 16 << 20;
/// How often a busy fetcher looks for partitions that were taken from it.
const PRUNE_INTERVAL: Duration = Duration::from_millis(200);
const TOPIC_IDS_MIN_VERSION: i16 = 13;
const SESSIONS_MIN_VERSION: i16 = 7;
/// The session ID of a fetch without a session.
const NO_SESSION_ID: i32 = 0;
/// The session epoch of a full fetch, which asks for a new session.
const INITIAL_SESSION_EPOCH: i32 = 0;
/// The longest delay that a source's quota may impose.
const MAX_SOURCE_THROTTLE_MS: i32 = 60_000;

/// Identifies a fetcher among those of one mirror.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct FetcherId {
    /// The address of the source broker.
    address: String,
    /// The index of the connection to that broker.
    connection: usize,
    /// Whether the source has IDs for the topics.
    has_topic_ids: bool,
}

/// A partition as fetch responses name it: by topic ID or by topic name, with the other one empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct SessionKey {
    topic_id: Uuid,
    topic: Arc<str>,
    partition: i32,
}

impl SessionKey {
    /// Returns the key under which responses of this Fetch `version` name the partition.
    fn new(assignment: &Assignment, version: i16) -> Self {
        let tp = &assignment.leader.partition.tp;
        if version >= TOPIC_IDS_MIN_VERSION {
            Self {
                topic_id: assignment.source.topic_id,
                topic: Arc::default(),
                partition: tp.partition.0,
            }
        } else {
            Self {
                topic_id: Uuid::ZERO,
                topic: Arc::clone(&tp.topic),
                partition: tp.partition.0,
            }
        }
    }

    fn has_same_topic(&self, other: &SessionKey) -> bool {
        self.topic_id == other.topic_id && self.topic == other.topic
    }
}

/// A partition that a fetcher copies.
struct FetchedPartition {
    assignment: Assignment,
    fetch_offset: Offset,
}

impl FetchedPartition {
    /// Appends the partition's part of a response and advances the fetch offset.
    fn append(&mut self, data: &PartitionData<'_>, now: Timestamp) -> Result<(), Problem> {
        check_code("Fetch", data.error_code)?;

        let leader = &self.assignment.leader;
        self.fetch_offset = leader.append(
            self.fetch_offset,
            records_of(data),
            data.high_watermark,
            now,
        )?;
        Ok(())
    }
}

/// The result of one fetch.
struct FetchOutcome {
    record_bytes: usize,
    elapsed: Duration,
    /// A source that enforces a quota stops reading from the connection for this long (KIP-219).
    source_throttle: Duration,
}

/// The fetchers of one mirror on this node.
pub(super) struct Fetchers {
    manager: Arc<MirrorManager>,
    pub(super) config: MirrorConfig,
    /// The new partitions of each running fetcher.
    mailboxes: RefCell<BTreeMap<FetcherId, Vec<Assignment>>>,
    added_partitions: Cell<usize>,
    /// The time until which the throttle forbids fetching.
    throttled_until: Cell<Instant>,
}

impl Fetchers {
    pub(super) fn new(manager: Arc<MirrorManager>, config: MirrorConfig) -> Self {
        Self {
            manager,
            config,
            mailboxes: RefCell::default(),
            added_partitions: Cell::new(0),
            throttled_until: Cell::new(Instant::now()),
        }
    }

    pub(super) async fn connect(&self, address: &str) -> Result<Channel, MirrorError> {
        Ok(Channel::connect(address, self.manager.source_options(&self.config)?).await?)
    }

    /// Starts fetching aligned partitions.
    pub(super) fn add(self: &Rc<Self>, assignments: Vec<Assignment>) {
        for assignment in assignments {
            // Partitions are spread over the connections in round-robin order.
            let added_partitions = self.added_partitions.get();
            self.added_partitions.set(added_partitions.wrapping_add(1));
            let id = FetcherId {
                address: assignment.source.address.clone(),
                connection: added_partitions % self.config.fetchers,
                has_topic_ids: assignment.source.topic_id != Uuid::ZERO,
            };

            let mut mailboxes = self.mailboxes.borrow_mut();
            if !mailboxes.contains_key(&id) {
                let fetcher = Fetcher::new(Rc::clone(self), id.clone());
                self.manager.spawn(fetcher.run());
            }
            mailboxes.entry(id).or_default().push(assignment);
        }
    }

    /// Removes and returns the partitions that were added to a fetcher since the last call.
    fn take_new_partitions(&self, id: &FetcherId) -> Vec<Assignment> {
        match self.mailboxes.borrow_mut().get_mut(id) {
            Some(mailbox) => std::mem::take(mailbox),
            None => Vec::new(),
        }
    }

    /// Charges a fetch to the mirror's throttle, if it has one, and returns how long that fetcher must pause.
    fn charge_throttle(&self, bytes: usize, started_at: Instant) -> Duration {
        let Some(rate) = self.config.throttled_rate else {
            return Duration::ZERO;
        };

        let cost = Duration::from_secs_f64(bytes as f64 / rate as f64);
        let throttled_until = self.throttled_until.get().max(started_at) + cost;
        self.throttled_until.set(throttled_until);

        // Queue behind the other fetchers, which share the throttle.
        cost.min(MAX_WAIT) + Duration::from_millis(2)
    }
}

struct Fetcher {
    shared: Rc<Fetchers>,
    id: FetcherId,
    partitions: BTreeMap<SessionKey, FetchedPartition>,
    /// The partitions to add to, update in or remove from the session.
    changed: BTreeSet<SessionKey>,
    session_id: i32,
    /// The session epoch of the next request.
    session_epoch: i32,
    /// The order of the partitions in a request. Within a session, the source rotates them instead.
    rotation: FetchRotation<SessionKey>,
    pruned_at: Instant,
    response_limit: ResponseLimit,
    window_bytes: usize,
    /// The log end offsets at the start of the current commit window.
    window_start: Vec<(Arc<Partition>, AwaitedOffset)>,
}

impl Fetcher {
    fn new(shared: Rc<Fetchers>, id: FetcherId) -> Self {
        // Small responses keep a throttled transfer smooth.
        let mut max_response_bytes = MAX_RESPONSE_BYTES;
        if let Some(rate) = shared.config.throttled_rate
            && let Ok(throttled_bytes) = usize::try_from(rate.div_ceil(8))
        {
            max_response_bytes = max_response_bytes.min(throttled_bytes);
        }

        Self {
            response_limit: ResponseLimit::new(1, 64 << 10, max_response_bytes),
            shared,
            id,
            partitions: BTreeMap::new(),
            changed: BTreeSet::new(),
            session_id: NO_SESSION_ID,
            session_epoch: INITIAL_SESSION_EPOCH,
            rotation: FetchRotation::default(),
            pruned_at: Instant::now(),
            window_bytes: 0,
            window_start: Vec::new(),
        }
    }

    /// Fetches until the connection fails or no partition is left.
    async fn run(mut self) {
        let result = self.fetch_while_assigned().await;
        let queued = self
            .shared
            .mailboxes
            .borrow_mut()
            .remove(&self.id)
            .unwrap_or_default();

        if let Err(error) = result {
            tracing::warn!(source = self.id.address, %error, "mirror fetch failed; retrying");

            let active = self
                .partitions
                .values()
                .map(|partition| &partition.assignment);
            for assignment in active.chain(&queued) {
                assignment.retry(error.clone().into());
            }
        }
    }

    /// Connects, and then fetches until no partition is left. Waits between fetches as the throttles require.
    async fn fetch_while_assigned(&mut self) -> Result<(), MirrorError> {
        let channel = self.shared.connect(&self.id.address).await?;
        let version = fetch_version(&channel, self.id.has_topic_ids)?;

        loop {
            let has_new_partitions = self.update_partitions(version);
            if self.partitions.is_empty() {
                return Ok(());
            }

            let started_at = Instant::now();
            let throttled_until = self.shared.throttled_until.get();
            if started_at < throttled_until {
                tokio::time::sleep_until(throttled_until.min(started_at + PRUNE_INTERVAL)).await;
                continue;
            }

            // A new partition counts as mirroring from its first response, so do not let the source delay that.
            let max_wait = if has_new_partitions {
                Duration::ZERO
            } else {
                MAX_WAIT
            };
            let outcome = self.fetch(&channel, version, max_wait, started_at).await?;

            let mirror_throttle = self
                .shared
                .charge_throttle(outcome.record_bytes, started_at);
            let is_idle = self.changed.is_empty() && !has_new_partitions;
            let delay = outcome.delay(mirror_throttle, is_idle);
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }

            self.wait_for_commits(outcome.record_bytes).await;
        }
    }

    /// Sends one fetch and appends the records in its response.
    async fn fetch(
        &mut self,
        channel: &Channel,
        version: i16,
        max_wait: Duration,
        started_at: Instant,
    ) -> Result<FetchOutcome, MirrorError> {
        let request = self.next_request(max_wait);
        let timeout = MAX_WAIT + self.shared.config.request_timeout;
        let frame = channel
            .send_with_timeout(&request, version, timeout)
            .await?;
        let elapsed = started_at.elapsed();

        let response = frame.decode()?;
        let record_bytes = self.process_response(&response, version)?;
        self.response_limit
            .on_response(record_bytes, elapsed, MAX_WAIT);

        let throttle_ms = response.throttle_time_ms.clamp(0, MAX_SOURCE_THROTTLE_MS);
        Ok(FetchOutcome {
            record_bytes,
            elapsed,
            source_throttle: Duration::from_millis(throttle_ms.unsigned_abs().into()),
        })
    }

    /// Adds new partitions and removes those that are no longer assigned. Returns whether there were new ones.
    fn update_partitions(&mut self, version: i16) -> bool {
        let added = self.shared.take_new_partitions(&self.id);
        let has_new_partitions = !added.is_empty();

        for assignment in added.into_iter().filter(Assignment::is_current) {
            let key = SessionKey::new(&assignment, version);
            let fetch_offset = assignment.leader.partition.log_end();
            self.partitions.insert(
                key,
                FetchedPartition {
                    assignment,
                    fetch_offset,
                },
            );

            // A session omits a partition that it already had and that has not changed, so start a new one.
            self.session_epoch = INITIAL_SESSION_EPOCH;
        }

        if self.pruned_at.elapsed() >= PRUNE_INTERVAL {
            self.pruned_at = Instant::now();
            let unassigned = self
                .partitions
                .extract_if(.., |_, partition| !partition.assignment.is_current());
            self.changed.extend(unassigned.map(|(key, _)| key));
        }
        has_new_partitions
    }

    /// Builds the next request. The first of a session has all partitions, and later ones only those that have changed.
    fn next_request(&mut self, max_wait: Duration) -> FetchRequest<'static> {
        let changed = std::mem::take(&mut self.changed);
        let mut keys: Vec<&SessionKey> = if self.session_epoch == INITIAL_SESSION_EPOCH {
            self.partitions.keys().collect()
        } else {
            changed.iter().collect()
        };
        self.rotation.apply(&mut keys, |key| *key);

        let mut request = FetchRequest {
            max_wait_ms: max_wait.as_millis() as i32,
            min_bytes: 1,
            max_bytes: self.response_limit.bytes() as i32,
            session_id: self.session_id,
            session_epoch: self.session_epoch,
            ..FetchRequest::default()
        };
        for topic_keys in keys.chunk_by(|a, b| a.has_same_topic(b)) {
            self.add_topic(&mut request, topic_keys);
        }
        request
    }

    /// Adds partitions of one topic to `request`. Those that this fetcher no longer has are removed from the session.
    fn add_topic(&self, request: &mut FetchRequest<'static>, keys: &[&SessionKey]) {
        let mut fetched_topic = None;
        let mut removed_partitions = Vec::new();
        for key in keys {
            let Some(FetchedPartition {
                assignment,
                fetch_offset,
            }) = self.partitions.get(*key)
            else {
                removed_partitions.push(key.partition);
                continue;
            };

            let topic = fetched_topic.get_or_insert_with(|| fetch_topic(assignment));
            topic.partitions.push(fetch_partition(
                assignment,
                *fetch_offset,
                MAX_RESPONSE_BYTES,
            ));
        }

        request.topics.extend(fetched_topic);
        if !removed_partitions.is_empty() {
            request.forgotten_topics_data.push(ForgottenTopic {
                topic: keys[0].topic.to_string().into(),
                topic_id: keys[0].topic_id,
                partitions: removed_partitions,
                ..Default::default()
            });
        }
    }

    /// Appends the records directly from the response buffer, and returns their size.
    fn process_response(
        &mut self,
        response: &FetchResponse<'_>,
        version: i16,
    ) -> Result<usize, MirrorError> {
        let is_session_lost = matches!(
            ErrorCode::from_code(response.error_code),
            Some(ErrorCode::FetchSessionIdNotFound | ErrorCode::InvalidFetchSessionEpoch)
        );
        if is_session_lost && self.session_epoch != INITIAL_SESSION_EPOCH {
            self.session_epoch = INITIAL_SESSION_EPOCH;
            return Ok(0);
        }
        check_code("Fetch", response.error_code)?;
        self.advance_session(response.session_id, version);

        let now = self.shared.manager.replicas.context.clock.wall_time();
        let mut record_bytes = 0;
        self.rotation.begin_response();
        for topic in &response.responses {
            let name: Arc<str> = (*topic.topic).into();
            for data in &topic.partitions {
                let key = SessionKey {
                    topic_id: topic.topic_id,
                    topic: Arc::clone(&name),
                    partition: data.partition_index,
                };
                let partition_bytes = self.process_partition(key, data, now);
                record_bytes += partition_bytes;
            }
        }
        Ok(record_bytes)
    }

    /// Moves to the next session epoch. If the source has not created a session, the next fetch is a full one again.
    fn advance_session(&mut self, session_id: i32, version: i16) {
        let has_session = session_id != NO_SESSION_ID && version >= SESSIONS_MIN_VERSION;

        self.session_id = session_id;
        self.session_epoch = if has_session {
            // The epoch wraps around to 1.
            self.session_epoch.checked_add(1).unwrap_or(1)
        } else {
            INITIAL_SESSION_EPOCH
        };
    }

    /// Appends one partition's records, and returns their size. Returns 0 if this fetcher does not have the partition.
    fn process_partition(
        &mut self,
        key: SessionKey,
        data: &PartitionData<'_>,
        now: Timestamp,
    ) -> usize {
        let Some(partition) = self.partitions.get_mut(&key) else {
            return 0;
        };
        let previous_offset = partition.fetch_offset;
        self.rotation.record(&key, turn_of(data, previous_offset));

        if partition.assignment.is_current() {
            let appended = partition.append(data, now);
            if let Err(problem) = appended {
                partition.assignment.retry(problem);
            }
        }

        // The append may have ended the assignment, so check it again.
        if !partition.assignment.is_current() {
            self.partitions.remove(&key);
            self.changed.insert(key);
        } else if partition.fetch_offset != previous_offset {
            self.changed.insert(key);
        }
        records_of(data).len()
    }

    /// Ends the commit window if it is full, and then waits until the records of the previous one are committed.
    async fn wait_for_commits(&mut self, appended_bytes: usize) {
        self.window_bytes += appended_bytes;
        if self.window_bytes < COMMIT_WINDOW_BYTES {
            return;
        }

        self.window_bytes = 0;
        let window_end = self.log_ends();
        let previous_window_end = std::mem::replace(&mut self.window_start, window_end);

        let signal = Arc::new(WakeupSignal::default());
        for (partition, awaited) in previous_window_end {
            wait_for_commit(&partition, awaited, &signal).await;
        }
    }

    fn log_ends(&self) -> Vec<(Arc<Partition>, AwaitedOffset)> {
        let mut ends = Vec::with_capacity(self.partitions.len());
        for FetchedPartition {
            assignment,
            fetch_offset,
        } in self.partitions.values()
        {
            let leader = &assignment.leader;
            let awaited = AwaitedOffset {
                end: *fetch_offset,
                epoch: leader.epoch,
            };
            ends.push((Arc::clone(&leader.partition), awaited));
        }
        ends
    }
}

impl FetchOutcome {
    /// Returns how long to wait before the next fetch. `is_idle` means that this one has brought nothing new.
    fn delay(&self, mirror_throttle: Duration, is_idle: bool) -> Duration {
        let throttle = self.source_throttle.max(mirror_throttle);
        if !is_idle {
            return throttle;
        }

        // Do not spin on a source that responds immediately with nothing new.
        throttle.max(MIN_IDLE_FETCH_INTERVAL.saturating_sub(self.elapsed))
    }
}

/// Waits until `awaited` is committed, or the partition cannot commit it.
async fn wait_for_commit(
    partition: &Arc<Partition>,
    awaited: AwaitedOffset,
    signal: &Arc<WakeupSignal>,
) {
    // A partition that cannot commit rejects its next append, and must not hold up the others.
    while partition.check_min_isr().is_ok() {
        let is_committed = partition.wait_committed(awaited, signal, &mut CommitGroup::default());
        if is_committed != Ok(false) {
            return;
        }

        let _timed_out = tokio::time::timeout(MAX_WAIT, signal.notified()).await;
        partition.unwatch(signal);
    }
}

pub(super) fn fetch_version(channel: &Channel, has_topic_ids: bool) -> Result<i16, ChannelError> {
    let max_version = if has_topic_ids {
        i16::MAX
    } else {
        TOPIC_IDS_MIN_VERSION - 1
    };
    channel.negotiate_version::<FetchRequest<'_>>(0..=max_version)
}

pub(super) fn fetch_topic(assignment: &Assignment) -> FetchTopic<'static> {
    let topic = assignment.leader.partition.tp.topic.to_string().into();
    FetchTopic {
        topic,
        topic_id: assignment.source.topic_id,
        ..FetchTopic::default()
    }
}

pub(super) fn fetch_partition(
    assignment: &Assignment,
    offset: Offset,
    bytes_max: usize,
) -> FetchPartition {
    FetchPartition {
        partition: assignment.leader.partition.tp.partition.0,
        current_leader_epoch: assignment.source.epoch.0,
        fetch_offset: offset.0,
        partition_max_bytes: bytes_max as i32,
        ..FetchPartition::default()
    }
}

/// Classifies the response to a fetch from `offset`.
fn turn_of(data: &PartitionData<'_>, offset: Offset) -> FetchTurn {
    if !records_of(data).is_empty() || data.error_code != ErrorCode::None.code() {
        FetchTurn::Served
    } else if offset < Offset(data.high_watermark) {
        FetchTurn::Omitted
    } else {
        FetchTurn::Empty
    }
}

pub(super) fn records_of<'a>(data: &'a PartitionData<'_>) -> &'a [u8] {
    match &data.records {
        Records::Bytes(bytes) => bytes,
        Records::Null | Records::FileRegionLen(_) => &[],
    }
}
