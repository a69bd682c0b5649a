//! Mirror fetcher: copies partitions from one source broker over one connection, with a fetch session (KIP-227).
//!
//! It fetches as a `read_uncommitted` consumer, so it gets open and aborted transactions, but nothing above the
//! source's high watermark. Unlike a follower's fetch, this acknowledges nothing, and so need not wait for the disk.

use super::leader::{Assignment, Problem};
use crate::MirrorManager;
use crate::cluster::{MirrorError, check_code};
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
use types::{AwaitedOffset, ErrorCode, Offset, Uuid};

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

/// A source address, the index of the connection to it, and whether the source has IDs for the topics.
type FetcherId = (String, usize, bool);
/// A partition as fetch responses name it: by topic ID or by topic name, with the other one empty.
type SessionKey = (Uuid, Arc<str>, i32);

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
            let index = self
                .added_partitions
                .replace(self.added_partitions.get().wrapping_add(1))
                % self.config.fetchers;
            let id = (
                assignment.source.address.clone(),
                index,
                assignment.source.topic_id != Uuid::ZERO,
            );
            let start = |id: &FetcherId| {
                self.manager
                    .spawn(Fetcher::new(Rc::clone(self), id.clone()).run());
                Vec::new()
            };
            self.mailboxes
                .borrow_mut()
                .entry(id)
                .or_insert_with_key(start)
                .push(assignment);
        }
    }
}

struct Fetcher {
    shared: Rc<Fetchers>,
    id: FetcherId,
    /// Each partition and its fetch offset.
    partitions: BTreeMap<SessionKey, (Assignment, Offset)>,
    /// The partitions to add to, update in or remove from the session.
    changed: BTreeSet<SessionKey>,
    /// The session's ID, and the epoch of the next request. Epoch 0 asks for a new session.
    session: (i32, i32),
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
        let throttled = shared
            .config
            .throttled_rate
            .and_then(|rate| usize::try_from(rate.div_ceil(8)).ok());
        Self {
            response_limit: ResponseLimit::new(
                1,
                64 << 10,
                throttled.unwrap_or(usize::MAX).min(MAX_RESPONSE_BYTES),
            ),
            shared,
            id,
            partitions: BTreeMap::new(),
            changed: BTreeSet::new(),
            session: (0, 0),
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
            tracing::warn!(source = self.id.0, %error, "mirror fetch failed; retrying");
            self.partitions
                .values()
                .map(|(one, _)| one)
                .chain(&queued)
                .for_each(|one| one.retry(error.clone().into()));
        }
    }

    async fn fetch_while_assigned(&mut self) -> Result<(), MirrorError> {
        let channel = self.shared.connect(&self.id.0).await?;
        let version = fetch_version(&channel, self.id.2)?;
        loop {
            let has_new = self.update_partitions(version);
            if self.partitions.is_empty() {
                return Ok(());
            }
            let (started_at, throttled_until) = (Instant::now(), self.shared.throttled_until.get());
            if started_at < throttled_until {
                tokio::time::sleep_until(throttled_until.min(started_at + PRUNE_INTERVAL)).await;
                continue;
            }
            // A new partition counts as mirroring from its first response, so do not let the source delay that.
            let request = self.next_request(if has_new { Duration::ZERO } else { MAX_WAIT });
            let frame = channel
                .send_with_timeout(
                    &request,
                    version,
                    MAX_WAIT + self.shared.config.request_timeout,
                )
                .await?;
            let (elapsed, response) = (started_at.elapsed(), frame.decode()?);
            let bytes = self.process_response(&response, version)?;
            self.response_limit.on_response(bytes, elapsed, MAX_WAIT);
            // A source that enforces a quota stops reading from the connection for this long (KIP-219).
            let mut delay = Duration::from_millis(
                response
                    .throttle_time_ms
                    .clamp(0, 60_000)
                    .unsigned_abs()
                    .into(),
            );
            if let Some(rate) = self.shared.config.throttled_rate {
                let cost = Duration::from_secs_f64(bytes as f64 / rate as f64);
                self.shared
                    .throttled_until
                    .set(self.shared.throttled_until.get().max(started_at) + cost);
                // Queue behind the other fetchers, which share the throttle.
                delay = delay.max(cost.min(MAX_WAIT) + Duration::from_millis(2));
            }
            // Do not spin on a source that responds immediately with nothing new.
            if self.changed.is_empty() && !has_new {
                delay = delay.max(MIN_IDLE_FETCH_INTERVAL.saturating_sub(elapsed));
            }
            drop(frame);
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            self.wait_for_commits(bytes).await;
        }
    }

    /// Adds new partitions and removes those that are no longer assigned. Returns whether there were new ones.
    fn update_partitions(&mut self, version: i16) -> bool {
        let added = self
            .shared
            .mailboxes
            .borrow_mut()
            .get_mut(&self.id)
            .map(std::mem::take)
            .unwrap_or_default();
        let has_new = !added.is_empty();
        for assignment in added.into_iter().filter(Assignment::is_current) {
            let (tp, offset) = (
                &assignment.leader.partition.tp,
                assignment.leader.partition.log_end(),
            );
            let key = match version >= TOPIC_IDS_MIN_VERSION {
                true => (assignment.source.topic_id, Arc::default(), tp.partition.0),
                false => (Uuid::ZERO, Arc::clone(&tp.topic), tp.partition.0),
            };
            self.partitions.insert(key, (assignment, offset));
            // A session omits a partition that it already had and that has not changed, so start a new one.
            self.session.1 = 0;
        }
        if self.pruned_at.elapsed() >= PRUNE_INTERVAL {
            self.pruned_at = Instant::now();
            self.changed.extend(
                self.partitions
                    .extract_if(.., |_, (one, _)| !one.is_current())
                    .map(|(key, _)| key),
            );
        }
        has_new
    }

    fn next_request(&mut self, max_wait: Duration) -> FetchRequest<'static> {
        let changed = std::mem::take(&mut self.changed);
        let mut keys: Vec<&SessionKey> = if self.session.1 == 0 {
            self.partitions.keys().collect()
        } else {
            changed.iter().collect()
        };
        self.rotation.apply(&mut keys, |key| *key);
        let (mut topics, mut forgotten_topics_data) = (Vec::new(), Vec::new());
        for of_topic in keys.chunk_by(|a, b| (a.0, &a.1) == (b.0, &b.1)) {
            let (mut topic, mut removed) = (None, Vec::new());
            for key in of_topic {
                match self.partitions.get(*key) {
                    Some((one, offset)) => topic
                        .get_or_insert_with(|| fetch_topic(one))
                        .partitions
                        .push(fetch_partition(one, *offset, MAX_RESPONSE_BYTES)),
                    None => removed.push(key.2),
                }
            }
            topics.extend(topic);
            if !removed.is_empty() {
                let (topic_id, topic) = (of_topic[0].0, of_topic[0].1.to_string().into());
                forgotten_topics_data.push(ForgottenTopic {
                    topic,
                    topic_id,
                    partitions: removed,
                    ..Default::default()
                });
            }
        }
        FetchRequest {
            max_wait_ms: max_wait.as_millis() as i32,
            min_bytes: 1,
            max_bytes: self.response_limit.bytes() as i32,
            session_id: self.session.0,
            session_epoch: self.session.1,
            topics,
            forgotten_topics_data,
            ..FetchRequest::default()
        }
    }

    /// Appends the records directly from the response buffer, and returns their size.
    fn process_response(
        &mut self,
        response: &FetchResponse<'_>,
        version: i16,
    ) -> Result<usize, MirrorError> {
        let is_session_lost = [
            ErrorCode::FetchSessionIdNotFound,
            ErrorCode::InvalidFetchSessionEpoch,
        ]
        .map(ErrorCode::code)
        .contains(&response.error_code);
        if is_session_lost && self.session.1 != 0 {
            self.session.1 = 0;
            return Ok(0);
        }
        check_code("Fetch", response.error_code)?;
        let has_session = response.session_id != 0 && version >= SESSIONS_MIN_VERSION;
        self.session = (
            response.session_id,
            if has_session {
                self.session.1.checked_add(1).unwrap_or(1)
            } else {
                0
            },
        );
        let (mut bytes, now) = (0, self.shared.manager.replicas.context.clock.wall_time());
        self.rotation.begin_response();
        for topic in &response.responses {
            let name: Arc<str> = (*topic.topic).into();
            for data in &topic.partitions {
                let (key, records) = (
                    (topic.topic_id, Arc::clone(&name), data.partition_index),
                    records_of(data),
                );
                let Some((assignment, offset)) = self.partitions.get_mut(&key) else {
                    continue;
                };
                let before = *offset;
                bytes += records.len();
                self.rotation.record(&key, turn_of(data, before));
                if assignment.is_current() {
                    let checked = check_code("Fetch", data.error_code).map_err(Problem::from);
                    match checked.and_then(|()| {
                        assignment
                            .leader
                            .append(*offset, records, data.high_watermark, now)
                    }) {
                        Ok(log_end) => *offset = log_end,
                        Err(problem) => assignment.retry(problem),
                    }
                }
                if !assignment.is_current() {
                    self.partitions.remove(&key);
                } else if *offset == before {
                    continue;
                }
                self.changed.insert(key);
            }
        }
        Ok(bytes)
    }

    /// Ends the commit window if it is full, and then waits until the records of the previous one are committed.
    async fn wait_for_commits(&mut self, appended_bytes: usize) {
        self.window_bytes += appended_bytes;
        if self.window_bytes < COMMIT_WINDOW_BYTES {
            return;
        }
        self.window_bytes = 0;
        let ends = self
            .partitions
            .values()
            .map(|(Assignment { leader, .. }, end)| {
                (
                    Arc::clone(&leader.partition),
                    AwaitedOffset {
                        end: *end,
                        epoch: leader.epoch,
                    },
                )
            });
        let signal = Arc::new(WakeupSignal::default());
        for (partition, awaited) in std::mem::replace(&mut self.window_start, ends.collect()) {
            // A partition that cannot commit rejects its next append, and must not hold up the others.
            while partition.check_min_isr().is_ok()
                && partition.wait_committed(awaited, &signal, &mut CommitGroup::default())
                    == Ok(false)
            {
                let _timed_out = tokio::time::timeout(MAX_WAIT, signal.notified()).await;
                partition.unwatch(&signal);
            }
        }
    }
}

pub(super) fn fetch_version(channel: &Channel, has_topic_ids: bool) -> Result<i16, ChannelError> {
    channel.negotiate_version::<FetchRequest<'_>>(
        0..=if has_topic_ids {
            i16::MAX
        } else {
            TOPIC_IDS_MIN_VERSION - 1
        },
    )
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
