//! Replica fetcher: replicates partitions from one leader, one Fetch at a time, using an incremental fetch session.
//!
//! With fsync durability, a follower fetches from the end of what is on its disk, so the leader can treat the fetch
//! offset as an acknowledgement. Each iteration therefore ends with one commit of everything it fetched. A follower
//! that is catching up commits in the background and waits only when [`durable::is_too_far_ahead`] requires it. Without
//! that bound, its log directory's group commits would keep growing as long as the network is faster than the disk.
//!
//! A fetch may wait at the leader for `replica.fetch.wait.max.ms`. If another partition needs fetching in the meantime,
//! the fetcher ends the wait with a nudge, an empty Fetch (`crates/broker/apis/src/api/records/fetch/followers.rs`).

mod truncate;

use super::durable::{FetcherCommitState, FollowerSyncMode};
use super::{Key, Side, durable};
use crate::Dependencies;
use network::{Address, Outbound, PeerError, PeerTransport};
use parking_lot::Mutex;
use partition::partition::{Copied, Partition};
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic, ForgottenTopic, ReplicaState};
use protocol::messages::fetch_response::{FetchResponse, PartitionData};
use protocol::wire::Records;
use record::BatchHeader;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::Notify;
use tokio::time::{Duration, Instant};
use types::{ErrorCode, LeaderEpoch, NodeId, Offset, Refusal};

/// The Fetch version used between nodes of the same release.
const FETCH_VERSION: i16 = 18;
/// The request timeout, in addition to the time the leader may wait for records.
const PATIENCE: Duration = Duration::from_secs(3);
/// The backoff after an error from the leader. Most errors clear with the next metadata change.
const PAUSE: Duration = Duration::from_millis(50);
/// The backoff after a partition's first error, which doubles up to [`PAUSE`]. A new leader learns of its election a
/// few milliseconds before or after its followers.
const FIRST_PAUSE: Duration = Duration::from_millis(4);
/// The maximum pause of a throttled partition before rechecking, since the throttle may be lifted.
const THROTTLED_MAX: Duration = Duration::from_secs(1);

/// Pending changes to the set of partitions fetched from one leader.
#[derive(Default)]
pub(super) struct FetcherMailbox {
    changes: Mutex<BTreeMap<Key, Option<Arc<Partition>>>>,
    has_changed: Notify,
}

impl FetcherMailbox {
    /// Adds a partition, or makes the fetcher re-evaluate it.
    pub(super) fn add(&self, key: Key, partition: Arc<Partition>) {
        self.changes.lock().insert(key, Some(partition));
        self.has_changed.notify_one();
    }

    pub(super) fn remove(&self, key: Key) {
        self.changes.lock().insert(key, None);
        self.has_changed.notify_one();
    }

    /// Waits for a change, or until `until`.
    async fn wait(&self, until: Option<Instant>) {
        let changed = async {
            while self.changes.lock().is_empty() {
                self.has_changed.notified().await;
            }
        };
        match until {
            Some(until) => drop(tokio::time::timeout_at(until, changed).await),
            None => changed.await,
        }
    }
}

/// The fetch state of one partition.
struct PartitionFetchState {
    partition: Arc<Partition>,
    /// The fetch position stored in the session; `None` if the partition is not in the session.
    asked: Option<Copied>,
    /// The partition is not fetched before this time.
    paused_until: Option<Instant>,
    /// The backoff after the partition's next error.
    backoff: Duration,
}

/// A partition's result in a fetch response that requires follow-up.
enum Outcome {
    /// Records were appended. `holds_start` is set if the log start offset is inside their first batch, which only the
    /// checkpoint can record across a crash.
    Appended {
        bytes: usize,
        holds_start: bool,
    },
    /// The leader's log start offset advanced.
    Starts,
    /// The log diverges from the leader's. Holds the latest epoch that both may have and its end offset on the leader.
    Diverges(LeaderEpoch, Offset),
    /// The log would continue at the leader's log start offset, after records that the leader can no longer validate.
    Unproven(Offset),
    /// The fetch offset is out of the leader's range.
    OutOfRange,
    /// The leader has the records at this offset in tiered storage only.
    Tiered,
    Failed,
}

pub(super) struct Fetcher {
    deps: Arc<Dependencies>,
    leader: NodeId,
    line: Arc<FetcherMailbox>,
    commits: Rc<FetcherCommitState>,
    followed: BTreeMap<Key, PartitionFetchState>,
    /// The partitions whose fetch position may differ from the session's.
    changed: BTreeSet<Key>,
    /// The partitions that are still in the session but are no longer fetched.
    forgotten: BTreeSet<Key>,
    session: (i32, i32),
    /// The bytes appended since the fetcher last waited for background commits.
    ahead_bytes: usize,
}

impl Fetcher {
    pub(super) fn new(
        deps: Arc<Dependencies>,
        leader: NodeId,
        line: Arc<FetcherMailbox>,
        commits: Rc<FetcherCommitState>,
    ) -> Self {
        let (followed, changed, forgotten) = Default::default();
        Self { deps, leader, line, commits, followed, changed, forgotten, session: (0, 0), ahead_bytes: 0 }
    }

    pub(super) async fn run(mut self) {
        let deps = Arc::clone(&self.deps);
        let _vital = deps.context.halt.on_panic("a replica fetcher");
        loop {
            self.take_changes();
            self.finish_commits().await;
            let wanted = self.wanted();
            if !self.followed.values().any(|followed| followed.asked.is_some()) && wanted.is_empty() {
                self.line.wait(self.end_of_pause()).await;
                continue;
            }
            if !self.round(&wanted).await {
                self.begin_session();
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    fn take_changes(&mut self) {
        for (key, partition) in std::mem::take(&mut *self.line.changes.lock()) {
            let before = self.followed.remove(&key);
            let asked = before.and_then(|before| before.asked);
            match partition {
                Some(partition) => {
                    self.followed.insert(
                        key,
                        PartitionFetchState { partition, asked, paused_until: None, backoff: FIRST_PAUSE },
                    );
                    self.changed.insert(key);
                }
                None if asked.is_some() => drop(self.forgotten.insert(key)),
                None => {}
            }
        }
    }

    /// Waits until each partition can be fetched from its log end offset, which usually means that it is fully on disk.
    /// The unsynced records may come from the last fetch, from another fetcher, or from when this node was the leader.
    async fn finish_commits(&self) {
        let partitions =
            self.changed.iter().filter_map(|key| self.followed.get(key)).map(|followed| &followed.partition);
        let is_behind =
            |partition: &&Arc<Partition>| partition.copied().is_some_and(|copied| copied.next < copied.log_end);
        let behind: Vec<Arc<Partition>> = partitions.filter(is_behind).cloned().collect();
        if !behind.is_empty() {
            self.commits.wait(&self.deps, self.leader, &behind).await;
        }
    }

    /// Waits until the partitions that are catching up have their records on disk. The next fetch is already in flight.
    async fn finish_background_commits(&self, wanted: &[(Key, Copied)]) {
        let partitions = wanted.iter().filter_map(|(key, _)| Some(&self.followed.get(key)?.partition));
        let unsynced: Vec<Arc<Partition>> = partitions.filter(|partition| partition.awaits_sync()).cloned().collect();
        if !unsynced.is_empty() {
            durable::wait(&self.deps, &unsynced, FollowerSyncMode::ByCommitters).await;
        }
    }

    /// Returns when the earliest partition pause ends. A paused partition stays in the changed set.
    fn end_of_pause(&self) -> Option<Instant> {
        self.changed.iter().filter_map(|key| self.followed.get(key)?.paused_until).min()
    }

    /// Returns the partitions to add to or update in the session, with their fetch positions.
    fn wanted(&mut self) -> Vec<(Key, Copied)> {
        let now = Instant::now();
        let mut wanted = Vec::new();
        let (deps, followed, forgotten) = (&self.deps, &mut self.followed, &mut self.forgotten);
        self.changed.retain(|key| {
            let Some(one) = followed.get_mut(key) else { return false };
            if one.paused_until.is_some_and(|until| until <= now) {
                one.paused_until = throttled(deps, &one.partition).map(|wait| now + wait);
            }
            if one.paused_until.is_some_and(|until| until > now) {
                return true;
            }
            one.paused_until = None;
            match one.partition.copied() {
                Some(copied) if one.asked == Some(copied) => {}
                Some(copied) => {
                    one.asked = Some(copied);
                    forgotten.remove(key);
                    wanted.push((*key, copied));
                }
                // This node is now the leader, or the log directory has failed.
                None if one.asked.take().is_some() => drop(forgotten.insert(*key)),
                None => {}
            }
            false
        });
        wanted
    }

    /// Makes the next fetch a full one. It carries the old session ID, so that the leader closes that session.
    fn begin_session(&mut self) {
        self.session.1 = 0;
        self.forgotten.clear();
        for (key, followed) in &mut self.followed {
            followed.asked = None;
            self.changed.insert(*key);
        }
    }

    /// Sends one fetch and processes its response. Returns false if the session has ended.
    async fn round(&mut self, wanted: &[(Key, Copied)]) -> bool {
        let Some(address) = self.deps.context.address_of(self.leader) else { return false };
        let request = self.request(wanted);
        let waits = Duration::from_millis(u64::from(request.max_wait_ms.unsigned_abs())) + PATIENCE;
        let (peers, line) = (Arc::clone(&self.deps.replicas.peers), Arc::clone(&self.line));
        let Ok(asked) = peers.begin(&address, &request, FETCH_VERSION, waits) else { return false };
        if durable::is_too_far_ahead(self.ahead_bytes, self.deps.manager.log_dirs.iter().map(|dir| &*dir.committer)) {
            self.finish_background_commits(wanted).await;
            self.ahead_bytes = 0;
        }
        let has_more = line.wait(self.end_of_pause());
        let mut outcomes = Vec::new();
        let answered = {
            let take = |response: FetchResponse<'_>| self.take(&response, &mut outcomes);
            let mut answer = std::pin::pin!(asked.response(take));
            tokio::select! {
                biased;
                answered = &mut answer => answered,
                () = has_more => {
                    nudge(&*peers, &address, &request.replica_state, waits);
                    answer.await
                }
            }
        };
        match answered {
            Ok(Ok(())) => {}
            Ok(Err(code)) => {
                tracing::debug!(leader = %self.leader, ?code, "fetch session with the leader ended");
                return false;
            }
            Err(PeerError::Gone | PeerError::Broken(_) | PeerError::Silent) => return false,
        }
        self.settle(outcomes).await;
        true
    }

    fn request(&mut self, wanted: &[(Key, Copied)]) -> FetchRequest<'static> {
        let number = |name: &str| i32::try_from(self.deps.context.config.number(name)).unwrap_or(i32::MAX);
        let partition_max_bytes = number("replica.fetch.max.bytes");
        let mut topics: Vec<FetchTopic<'static>> = Vec::new();
        for ((topic_id, index), copied) in wanted {
            let partition = FetchPartition {
                partition: *index,
                current_leader_epoch: copied.leader_epoch.0,
                fetch_offset: copied.next.0,
                last_fetched_epoch: copied.last_epoch.0,
                log_start_offset: copied.log_start.0,
                partition_max_bytes,
                ..FetchPartition::default()
            };
            match topics.last_mut().filter(|topic| topic.topic_id == *topic_id) {
                Some(topic) => topic.partitions.push(partition),
                None => {
                    let partitions = vec![partition];
                    topics.push(FetchTopic { topic_id: *topic_id, partitions, ..FetchTopic::default() });
                }
            }
        }
        let forgotten = std::mem::take(&mut self.forgotten).into_iter().map(|(topic_id, index)| ForgottenTopic {
            topic_id,
            partitions: vec![index],
            ..ForgottenTopic::default()
        });
        FetchRequest {
            replica_state: ReplicaState {
                replica_id: self.deps.context.node_id.0,
                replica_epoch: self.deps.context.epoch.load(Ordering::Acquire),
                ..ReplicaState::default()
            },
            max_wait_ms: number("replica.fetch.wait.max.ms"),
            min_bytes: number("replica.fetch.min.bytes"),
            max_bytes: number("replica.fetch.response.max.bytes"),
            session_id: self.session.0,
            session_epoch: self.session.1,
            forgotten_topics_data: if self.session.1 == 0 { Vec::new() } else { forgotten.collect() },
            topics,
            ..FetchRequest::default()
        }
    }

    /// Appends the fetched records directly from the response buffer.
    fn take(
        &mut self,
        response: &FetchResponse<'_>,
        outcomes: &mut Vec<(Key, LeaderEpoch, Outcome)>,
    ) -> Result<(), ErrorCode> {
        match ErrorCode::from_code(response.error_code) {
            Some(ErrorCode::None) => {}
            code => return Err(code.unwrap_or(ErrorCode::UnknownServerError)),
        }
        self.session = match (response.session_id, self.session.1) {
            // The leader has no room for a session, so every fetch is a full fetch.
            (0, _) => (0, 0),
            (id, i32::MAX) => (id, 1),
            (id, epoch) => (id, epoch + 1),
        };
        for topic in &response.responses {
            for data in &topic.partitions {
                let key = (topic.topic_id, data.partition_index);
                let Some(followed) = self.followed.get(&key) else { continue };
                let Some(asked) = followed.asked else { continue };
                let outcome = self.taken(key, &followed.partition, asked, data);
                outcomes.extend(outcome.map(|outcome| (key, asked.leader_epoch, outcome)));
            }
        }
        if self.session.0 == 0 {
            self.begin_session();
        }
        Ok(())
    }

    fn taken(&self, key: Key, partition: &Arc<Partition>, asked: Copied, data: &PartitionData<'_>) -> Option<Outcome> {
        match ErrorCode::from_code(data.error_code) {
            Some(ErrorCode::None) => {}
            Some(ErrorCode::OffsetOutOfRange) => return Some(Outcome::OutOfRange),
            Some(ErrorCode::OffsetMovedToTieredStorage) => return Some(Outcome::Tiered),
            _ => return Some(Outcome::Failed),
        }
        let (high_watermark, log_start) = (Offset(data.high_watermark), Offset(data.log_start_offset));
        let diverges_at = Some(Offset(data.diverging_epoch.end_offset)).filter(|end| end.0 >= 0);
        if diverges_at.unwrap_or(asked.log_end) == log_start && self.is_unproven(key, partition, asked, log_start) {
            return Some(Outcome::Unproven(log_start));
        }
        if let Some(end) = diverges_at {
            return Some(Outcome::Diverges(LeaderEpoch(data.diverging_epoch.epoch), end));
        }
        let bytes: &[u8] = match &data.records {
            Records::Bytes(bytes) => bytes,
            Records::Null | Records::Spliced(_) => &[],
        };
        let holds_start = BatchHeader::parse(bytes).is_ok_and(|first| first.base_offset < asked.log_start);
        match partition.append_copied(
            asked.leader_epoch,
            bytes,
            high_watermark,
            log_start,
            self.deps.context.clock.wall(),
        ) {
            Ok(true) => Some(Outcome::Appended { bytes: bytes.len(), holds_start }),
            Ok(false) => partition.wants_start().then_some(Outcome::Starts),
            Err(refusal) => {
                tell(partition, &refusal);
                Some(Outcome::Failed)
            }
        }
    }

    /// Acts on the outcomes of a fetch: truncates logs, pauses partitions and checkpoints new log start offsets.
    async fn settle(&mut self, outcomes: Vec<(Key, LeaderEpoch, Outcome)>) {
        let mut starts = BTreeSet::new();
        for (key, epoch, outcome) in outcomes {
            let Some(partition) = self.followed.get(&key).map(|followed| Arc::clone(&followed.partition)) else {
                continue;
            };
            self.changed.insert(key);
            let settled = match outcome {
                Outcome::Starts => {
                    starts.insert(partition.dir());
                    continue;
                }
                Outcome::Appended { bytes, holds_start } => {
                    self.ahead_bytes += bytes;
                    self.throttle(key, &partition, bytes);
                    if holds_start || partition.wants_start() {
                        starts.insert(partition.dir());
                    }
                    continue;
                }
                Outcome::Diverges(shared, end) => self.cut(&partition, epoch, (shared, end)),
                Outcome::Unproven(start) => self.begin_at(&partition, epoch, start),
                Outcome::OutOfRange => self.find_place(&partition, epoch).await,
                Outcome::Tiered => self.begin_after_tiers(key, &partition, epoch).await,
                Outcome::Failed => Err(None),
            };
            if let Err(refusal) = settled {
                refusal.iter().for_each(|refusal| tell(&partition, refusal));
                self.back_off(key);
            }
        }
        if !starts.is_empty() {
            self.finish_commits().await;
        }
        // The next fetch reports this log's start offset to the leader, which DeleteRecords waits for.
        for dir in starts {
            let _kept_or_offline = self.deps.manager.log_dirs[dir].flusher.want_log_starts().await;
        }
    }

    /// Pauses a partition for as long as the follower replication throttle requires.
    fn throttle(&mut self, key: Key, partition: &Partition, bytes: usize) {
        if throttled(&self.deps, partition).is_none() {
            return;
        }
        self.deps.replicas.throttle.count(Side::Follower, self.deps.context.clock.monotonic(), bytes);
        if let Some(wait) = throttled(&self.deps, partition).filter(|wait| !wait.is_zero()) {
            self.pause(key, wait);
        }
    }

    /// Pauses a partition after an error. The backoff grows until the partition's metadata changes.
    fn back_off(&mut self, key: Key) {
        let Some(followed) = self.followed.get_mut(&key) else { return };
        let time = followed.backoff;
        followed.backoff = PAUSE.min(time * 2);
        self.pause(key, time);
    }

    /// Removes a partition from the session for `time`.
    fn pause(&mut self, key: Key, time: Duration) {
        if let Some(followed) = self.followed.get_mut(&key) {
            followed.paused_until = Some(Instant::now() + time);
            if followed.asked.take().is_some() {
                self.forgotten.insert(key);
            }
        }
    }
}

/// Returns how long a throttled partition must pause, at most [`THROTTLED_MAX`], or `None` if it is not throttled.
fn throttled(deps: &Dependencies, partition: &Partition) -> Option<Duration> {
    let (image, now) = (deps.context.quorum.borrowed_image(), deps.context.clock.monotonic());
    let wait = deps.replicas.throttle.wait(Side::Follower, &image, &partition.tp, deps.context.node_id, now)?;
    Some(wait.min(THROTTLED_MAX))
}

/// Asks the leader to complete this follower's delayed fetch now. If this fails, the fetch simply waits out its
/// timeout.
fn nudge(peers: &dyn PeerTransport, leader: &Address, follower: &ReplicaState, timeout: Duration) {
    let request = FetchRequest { replica_state: follower.clone(), session_epoch: -1, ..FetchRequest::default() };
    let request =
        Outbound::new(&request, FETCH_VERSION, timeout).expect("an empty Fetch request can always be encoded");
    peers.ask(leader, request, Box::new(drop));
}

fn tell(partition: &Partition, refusal: &Refusal) {
    // A response that arrives after a leader change or topic deletion is not an error.
    if !matches!(refusal.code, ErrorCode::NotLeaderOrFollower | ErrorCode::UnknownTopicOrPartition) {
        tracing::error!(partition = %partition.tp, %refusal, "replica fetch failed");
    }
}
