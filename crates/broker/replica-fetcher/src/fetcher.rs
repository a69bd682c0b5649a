//! Copies partitions from one leader: one fetch after the other, in a session of which only changes are named.
//!
//! Under fsync a follower asks for what follows the records that are on its disk, so that the leader may count on them.
//! So each round ends with one commit for all that it has brought. A follower that catches up leaves that commit to
//! the background, and waits for it only when [`durable::is_too_far_ahead`] says so. Without that bound the rounds of
//! its log dir would grow for as long as the network is faster than the disk.
//!
//! A fetch may wait at the leader for `replica.fetch.wait.max.ms`. When there is another partition to copy meanwhile,
//! the copier ends that wait with a nudge (`crates/broker/apis/src/api/records/fetch/followers.rs`).

mod truncate;

use super::durable::{Commits, Syncs};
use super::{Key, Side, durable};
use crate::Dependencies;
use network::{Address, Outbound, PeerError, Peers};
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

/// The version that nodes of one release speak to each other.
const FETCH_VERSION: i16 = 18;
/// Beyond the time that the leader may wait for records.
const PATIENCE: Duration = Duration::from_secs(3);
/// After an error of the leader. Most of them are over with the next change of the metadata.
const PAUSE: Duration = Duration::from_millis(50);
/// The pause after a partition's first error, which doubles up to [`PAUSE`]. A new leader hears of its election a few
/// milliseconds before or after its followers.
const FIRST_PAUSE: Duration = Duration::from_millis(4);
/// A throttle may be lifted meanwhile, so the copier looks again after this time.
const THROTTLED_MAX: Duration = Duration::from_secs(1);

/// The partitions to be copied from a leader, as they change.
#[derive(Default)]
pub(super) struct Line {
    changes: Mutex<BTreeMap<Key, Option<Arc<Partition>>>>,
    has_changed: Notify,
}

impl Line {
    /// Copies a partition, or looks at it anew.
    pub(super) fn add(&self, key: Key, partition: Arc<Partition>) {
        self.changes.lock().insert(key, Some(partition));
        self.has_changed.notify_one();
    }

    pub(super) fn remove(&self, key: Key) {
        self.changes.lock().insert(key, None);
        self.has_changed.notify_one();
    }

    /// Waits until there are changes, or `until` has come.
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

/// A partition that is copied.
struct Followed {
    partition: Arc<Partition>,
    /// The place that the session has it at; `None` when it is not in it.
    asked: Option<Copied>,
    /// Nothing is asked before.
    paused_until: Option<Instant>,
    /// The pause after its next error.
    backoff: Duration,
}

/// The outcome of a partition in a round, when it is not just records.
enum Outcome {
    /// So many bytes. `holds_start` when the log starts within their first batch: only the checkpoint can say so after
    /// a crash.
    Appended {
        bytes: usize,
        holds_start: bool,
    },
    /// The leader has deleted records.
    Starts,
    /// The log parts from the leader's: the newest epoch that both may have, and its end there.
    Diverges(LeaderEpoch, Offset),
    /// The log would go on at the leader's log start, after records that the leader can no longer vouch for.
    Unproven(Offset),
    /// The leader has nothing at this offset.
    OutOfRange,
    /// The leader has the records at this offset in tiered storage only.
    Tiered,
    Failed,
}

pub(super) struct Fetcher {
    deps: Arc<Dependencies>,
    leader: NodeId,
    line: Arc<Line>,
    commits: Rc<Commits>,
    followed: BTreeMap<Key, Followed>,
    /// Those whose place in the log may not be what the session has.
    changed: BTreeSet<Key>,
    /// Those that the session still has and that are not copied.
    forgotten: BTreeSet<Key>,
    session: (i32, i32),
    /// Bytes appended since it last waited for the commits in the background.
    ahead_bytes: usize,
}

impl Fetcher {
    pub(super) fn new(deps: Arc<Dependencies>, leader: NodeId, line: Arc<Line>, commits: Rc<Commits>) -> Self {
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
                    self.followed.insert(key, Followed { partition, asked, paused_until: None, backoff: FIRST_PAUSE });
                    self.changed.insert(key);
                }
                None if asked.is_some() => drop(self.forgotten.insert(key)),
                None => {}
            }
        }
    }

    /// Waits until each partition can be fetched from the end of its log, which mostly means that all of it is on disk.
    /// The records may be of the last round, of another copier, or from this node's time as the leader.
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

    /// Waits until the partitions that catch up have their records on disk. The next fetch is under way.
    async fn finish_background_commits(&self, wanted: &[(Key, Copied)]) {
        let partitions = wanted.iter().filter_map(|(key, _)| Some(&self.followed.get(key)?.partition));
        let unsynced: Vec<Arc<Partition>> = partitions.filter(|partition| partition.awaits_sync()).cloned().collect();
        if !unsynced.is_empty() {
            durable::wait(&self.deps, &unsynced, Syncs::ByCommitters).await;
        }
    }

    /// When the first pause of a partition ends. A paused partition stays among those that have changed.
    fn end_of_pause(&self) -> Option<Instant> {
        self.changed.iter().filter_map(|key| self.followed.get(key)?.paused_until).min()
    }

    /// The partitions that the session has to be told of, with their places.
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
                // It is led here by now, or its log dir has failed.
                None if one.asked.take().is_some() => drop(forgotten.insert(*key)),
                None => {}
            }
            false
        });
        wanted
    }

    /// The next fetch names everything. It also names the old session, so that the leader forgets it.
    fn begin_session(&mut self) {
        self.session.1 = 0;
        self.forgotten.clear();
        for (key, followed) in &mut self.followed {
            followed.asked = None;
            self.changed.insert(*key);
        }
    }

    /// One fetch, and what follows from it; false when the session is at an end.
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

    /// Appends what has come, while it is in the response's buffer.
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
            // The leader has no room for a session: each fetch names everything.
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

    /// Acts on the outcomes of a round: cuts logs, pauses partitions, and writes new log starts down.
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
        // The next fetch tells the leader where this log starts, which DeleteRecords waits for.
        for dir in starts {
            let _kept_or_offline = self.deps.manager.log_dirs[dir].flusher.want_log_starts().await;
        }
    }

    /// Leaves a partition alone for as long as the throttle of followers says.
    fn throttle(&mut self, key: Key, partition: &Partition, bytes: usize) {
        if throttled(&self.deps, partition).is_none() {
            return;
        }
        self.deps.replicas.throttle.count(Side::Follower, self.deps.context.clock.monotonic(), bytes);
        if let Some(wait) = throttled(&self.deps, partition).filter(|wait| !wait.is_zero()) {
            self.pause(key, wait);
        }
    }

    /// Pauses a partition after an error, for longer each time until the metadata say something new of it.
    fn back_off(&mut self, key: Key) {
        let Some(followed) = self.followed.get_mut(&key) else { return };
        let time = followed.backoff;
        followed.backoff = PAUSE.min(time * 2);
        self.pause(key, time);
    }

    /// Takes a partition out of the session for a moment.
    fn pause(&mut self, key: Key, time: Duration) {
        if let Some(followed) = self.followed.get_mut(&key) {
            followed.paused_until = Some(Instant::now() + time);
            if followed.asked.take().is_some() {
                self.forgotten.insert(key);
            }
        }
    }
}

/// How long a throttled partition has to pause, at most [`THROTTLED_MAX`]; `None` when it is not throttled.
fn throttled(deps: &Dependencies, partition: &Partition) -> Option<Duration> {
    let (image, now) = (deps.context.quorum.borrowed_image(), deps.context.clock.monotonic());
    let wait = deps.replicas.throttle.wait(Side::Follower, &image, &partition.tp, deps.context.node_id, now)?;
    Some(wait.min(THROTTLED_MAX))
}

/// Asks the leader to answer this follower's waiting fetch now. A nudge that fails only costs that wait.
fn nudge(peers: &dyn Peers, leader: &Address, follower: &ReplicaState, timeout: Duration) {
    let request = FetchRequest { replica_state: follower.clone(), session_epoch: -1, ..FetchRequest::default() };
    let request =
        Outbound::new(&request, FETCH_VERSION, timeout).expect("an empty Fetch request can always be encoded");
    peers.ask(leader, request, Box::new(drop));
}

fn tell(partition: &Partition, refusal: &Refusal) {
    // An answer that came after a change of leaders, or after the topic's deletion, is no fault.
    if !matches!(refusal.code, ErrorCode::NotLeaderOrFollower | ErrorCode::UnknownTopicOrPartition) {
        tracing::error!(partition = %partition.tp, %refusal, "replica fetch failed");
    }
}
