//! Fetch sessions (KIP-227). A client lists all of its partitions in the first Fetch, and only changes in later ones.
//! The broker responds only with the partitions that have changed.
//!
//! Both the number of sessions and their total number of partitions are limited. If there is no room for a new session,
//! the client has to send full fetches. Followers have priority, because their full fetches would delay `acks=all`:
//!
//! - A session that has not been used for two minutes can be evicted by any client.
//! - A follower that finds no free slot evicts the least recently used consumer session, however recent.
//! - Consumers and followers have separate limits on partitions, so consumers cannot use up the followers' share.

mod active_partitions;

use active_partitions::ActivePartitions;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::{ErrorCode, MonotonicTime, SeededRng, Uuid};

/// The session epoch with which a client fetches without a session. If the request has a session ID, that session is
/// closed.
const FINAL_EPOCH: i32 = -1;
/// The maximum number of partitions in all consumer sessions together, at about 200 bytes each. Kafka limits only the
/// number of sessions. See attack S48 in `docs/internals/attacks.md`.
const SESSION_PARTITIONS_MAX: usize = 200_000;
/// Follower sessions may hold `SESSION_PARTITIONS_MAX` partitions, plus this many for each replica on the node. That is
/// enough for a node that leads all of its partitions with a replication factor of five.
const FOLLOWER_PARTITIONS_PER_REPLICA: usize = 4;
/// How long after its last use a session is safe from eviction, except that a follower may evict a consumer's session.
const MIN_EVICTION_AGE_MS: i64 = 120_000;

/// The sender of a Fetch request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchClient {
    /// Any client that is not an authorized follower.
    Consumer,
    /// A follower that is authorized to replicate.
    Follower {
        /// The number of replicas on this node, which determines how many partitions follower sessions may hold.
        local_replicas: usize,
    },
}

/// Counts of the events since the last call to [`FetchSessions::take_counters`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionCounters {
    /// Sessions that were removed for lack of space.
    pub evictions: u64,
    /// Sessions that were denied because all slots were in use.
    pub slot_denials: u64,
    /// Sessions that were denied because of the limit on partitions.
    pub partition_denials: u64,
}

/// A topic as identified in a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SessionTopic {
    /// A topic name, used by Fetch versions before 13.
    Name(Arc<str>),
    /// A topic ID, used by Fetch version 13 and later (KIP-516).
    Id(Uuid),
}

/// A partition as identified in a request.
pub type PartitionKey = (SessionTopic, i32);

/// The fetch parameters for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionRequest {
    /// The first offset to read.
    pub fetch_offset: i64,
    /// The leader epoch known to the consumer; -1 for any.
    pub current_leader_epoch: i32,
    /// The epoch of the last fetched record; -1 if unknown.
    pub last_fetched_epoch: i32,
    /// The soft limit on the bytes to return.
    pub bytes_max: i32,
    /// The fetching replica's log start offset; -1 for a consumer.
    pub log_start: i64,
}

/// The part of a Fetch request that concerns its session.
#[derive(Clone, Debug)]
pub struct SessionRequest {
    /// The session ID; 0 for none.
    pub session_id: i32,
    /// The session epoch: 0 for a new session, -1 for no session, otherwise the session's next epoch.
    pub epoch: i32,
    /// Partitions that are new or changed.
    pub partitions: Vec<(PartitionKey, PartitionRequest)>,
    /// Partitions to remove from the session.
    pub forgotten_partitions: Vec<PartitionKey>,
    /// Whether topics are identified by ID.
    pub uses_topic_ids: bool,
    /// The sender of the request.
    pub client: FetchClient,
}

/// The kind of response that a Fetch gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchKind {
    /// The response includes all partitions, and no session is created.
    Sessionless,
    /// The response includes all partitions, and a new session with this ID is created.
    Full(i32),
    /// The response includes only the partitions that changed in the session with this ID.
    Incremental(i32),
}

impl FetchKind {
    /// Returns the session ID, if there is one.
    #[must_use]
    pub fn session_id(self) -> Option<i32> {
        match self {
            FetchKind::Sessionless => None,
            FetchKind::Full(id) | FetchKind::Incremental(id) => Some(id),
        }
    }
}

/// The part of a partition's response that determines whether it has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionResponseSummary {
    /// The high watermark.
    pub high_watermark: i64,
    /// The log start offset.
    pub log_start: i64,
    /// The tombstone removal offset that is reported to a follower; -1 if there is none.
    pub tombstone_removal_offset: i64,
    /// Whether the partition has records, an error or anything else that must be sent.
    pub must_respond: bool,
    /// Whether the client cannot use the offsets in this partition's response, for example because of an error. The
    /// partition is then included in the next response too.
    pub failed: bool,
}

struct CachedPartition {
    key: PartitionKey,
    request: PartitionRequest,
    high_watermark: i64,
    log_start: i64,
    tombstone_removal_offset: i64,
}

impl CachedPartition {
    fn to_request(&self) -> (PartitionKey, PartitionRequest) {
        (self.key.clone(), self.request)
    }
}

struct Session {
    epoch: i32,
    last_used: MonotonicTime,
    uses_topic_ids: bool,
    is_follower: bool,
    /// The partitions in the order in which they were added. A removed partition leaves `None`, so that the positions
    /// of the others stay valid. At most half of the entries are `None`.
    partitions: Vec<Option<CachedPartition>>,
    index: BTreeMap<PartitionKey, usize>,
    /// The index of the partition that the next response starts with. It rotates so that busy partitions do not starve
    /// others.
    start: usize,
    /// The partitions that are not idle and must be read by each fetch. `None` means that no partition is idle, which
    /// is always the case in consumer sessions.
    active: Option<ActivePartitions>,
}

impl Session {
    fn add_partition(&mut self, key: PartitionKey, request: PartitionRequest) {
        let at = match self.index.get(&key) {
            Some(at) => *at,
            None => {
                self.index.insert(key.clone(), self.partitions.len());
                self.partitions.push(Some(CachedPartition {
                    key,
                    request,
                    high_watermark: -1,
                    log_start: -1,
                    tombstone_removal_offset: -1,
                }));
                self.partitions.len() - 1
            }
        };
        let cached = self.partitions[at].as_mut().expect("the index should refer only to cached partitions");
        // If the partition's leader epoch has changed, send its offsets again. A follower discards a response that
        // arrives after an epoch change, so it may have missed them.
        if cached.request.current_leader_epoch != request.current_leader_epoch {
            (cached.high_watermark, cached.log_start) = (-1, -1);
        }
        cached.request = request;
        self.active.iter_mut().for_each(|active| active.wake(at));
    }

    fn count_new(&self, requested: &[(PartitionKey, PartitionRequest)]) -> usize {
        requested.iter().filter(|(key, _)| !self.index.contains_key(key)).count()
    }

    /// Removes partitions in amortized O(log n) time each.
    fn remove_partitions(&mut self, keys: &[PartitionKey]) {
        for key in keys {
            let Some(at) = self.index.remove(key) else { continue };
            self.partitions[at] = None;
            self.active.iter_mut().for_each(|active| active.mark_idle(at));
        }
        if self.partitions.len() > 2 * self.index.len() {
            self.compact();
        }
    }

    /// Frees the entries of removed partitions.
    fn compact(&mut self) {
        self.partitions.retain(Option::is_some);
        self.partitions.shrink_to_fit();
        self.index =
            self.partitions.iter().flatten().enumerate().map(|(at, cached)| (cached.key.clone(), at)).collect();
        // The positions of the remaining partitions have shifted, so reset all state that refers to positions.
        (self.start, self.active) = (0, None);
    }

    /// Returns the partitions that a fetch reads.
    fn partitions_to_read(&mut self, now: MonotonicTime) -> Vec<(PartitionKey, PartitionRequest)> {
        let (partitions, start) = (&self.partitions, self.start);
        let requested = |at: usize| partitions[at].as_ref().map(CachedPartition::to_request);
        match &mut self.active {
            Some(active) => {
                active.sweep(now, |at| partitions[at].is_some());
                active.start_fetch(start).filter_map(requested).collect()
            }
            None => {
                let mut all = Vec::with_capacity(self.index.len());
                all.extend((start..partitions.len()).chain(0..start).filter_map(requested));
                all
            }
        }
    }

    fn is_stale(&self, now: MonotonicTime) -> bool {
        self.last_used.plus_millis(MIN_EVICTION_AGE_MS) <= now
    }
}

/// The number of partitions in the sessions of either all consumers or all followers, and its limit.
struct PartitionBudget {
    used: usize,
    max: usize,
}

impl PartitionBudget {
    /// Returns how many more partitions fit. The followers' limit can fall below the number in use.
    fn remaining(&self) -> usize {
        self.max.saturating_sub(self.used)
    }
}

/// All sessions of a node.
pub struct FetchSessions {
    sessions: BTreeMap<i32, Session>,
    max_sessions: usize,
    consumer_partitions: PartitionBudget,
    follower_partitions: PartitionBudget,
    counters: SessionCounters,
    rng: SeededRng,
}

impl FetchSessions {
    /// Creates an empty cache for up to `max_sessions` sessions. Zero disables sessions.
    #[must_use]
    pub fn new(max_sessions: usize, rng: SeededRng) -> Self {
        Self {
            sessions: BTreeMap::new(),
            max_sessions,
            consumer_partitions: PartitionBudget { used: 0, max: SESSION_PARTITIONS_MAX },
            follower_partitions: PartitionBudget { used: 0, max: SESSION_PARTITIONS_MAX },
            counters: SessionCounters::default(),
            rng,
        }
    }

    /// Returns the total number of partitions in all sessions.
    #[must_use]
    pub fn cached_partitions(&self) -> usize {
        self.consumer_partitions.used + self.follower_partitions.used
    }

    /// Returns and resets the event counters.
    pub fn take_counters(&mut self) -> SessionCounters {
        std::mem::take(&mut self.counters)
    }

    /// Returns the number of sessions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.sessions.len()
    }

    /// Returns whether there are no sessions.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.sessions.is_empty()
    }

    /// Applies a request to its session. Returns the kind of response and the partitions to read, excluding idle ones.
    ///
    /// # Errors
    /// FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH, FETCH_SESSION_TOPIC_ID_ERROR.
    pub fn start_fetch(
        &mut self,
        now: MonotonicTime,
        request: SessionRequest,
    ) -> Result<(FetchKind, Vec<(PartitionKey, PartitionRequest)>), ErrorCode> {
        if let FetchClient::Follower { local_replicas } = request.client {
            self.follower_partitions.max = SESSION_PARTITIONS_MAX + FOLLOWER_PARTITIONS_PER_REPLICA * local_replicas;
        }
        if request.epoch == 0 || request.epoch == FINAL_EPOCH {
            self.remove(request.session_id);
            let session_id = if request.epoch == 0 { self.create_session(now, &request) } else { None };
            return Ok((session_id.map_or(FetchKind::Sessionless, FetchKind::Full), request.partitions));
        }
        let session = self.sessions.get_mut(&request.session_id).ok_or(ErrorCode::FetchSessionIdNotFound)?;
        if session.epoch != request.epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if session.uses_topic_ids != request.uses_topic_ids {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }
        let budget = if session.is_follower { &mut self.follower_partitions } else { &mut self.consumer_partitions };
        let before = session.index.len();
        session.remove_partitions(&request.forgotten_partitions);
        budget.used -= before - session.index.len();
        // Counting which requested partitions are new takes time, so do it only if the request might exceed the
        // remaining capacity.
        let remaining = budget.remaining();
        if request.partitions.len() > remaining && session.count_new(&request.partitions) > remaining {
            // There is no room for the added partitions, so close the session. The client then sends a full fetch.
            self.remove(request.session_id);
            self.counters.evictions += 1;
            return Err(ErrorCode::FetchSessionIdNotFound);
        }
        let before = session.index.len();
        request.partitions.into_iter().for_each(|(key, partition)| session.add_partition(key, partition));
        budget.used += session.index.len() - before;
        if session.index.is_empty() {
            self.sessions.remove(&request.session_id);
            return Ok((FetchKind::Sessionless, Vec::new()));
        }
        session.last_used = now;
        // Epochs run from 1 to 2^31-1 and then wrap around.
        session.epoch = if session.epoch == i32::MAX { 1 } else { session.epoch + 1 };
        Ok((FetchKind::Incremental(request.session_id), session.partitions_to_read(now)))
    }

    fn create_session(&mut self, now: MonotonicTime, request: &SessionRequest) -> Option<i32> {
        let (requested, is_follower) = (request.partitions.len(), request.client != FetchClient::Consumer);
        if self.max_sessions == 0 {
            return None;
        }
        // Check the partitions first, so that no active consumer loses its slot to a session that is then denied.
        while requested > self.budget(is_follower).remaining() {
            let can_fit = requested <= self.budget(is_follower).max;
            if !(can_fit && self.evict_oldest(|other| other.is_follower == is_follower && other.is_stale(now))) {
                self.counters.partition_denials += 1;
                return None;
            }
        }
        if self.sessions.len() >= self.max_sessions
            && !self.evict_oldest(|other| other.is_stale(now) || (is_follower && !other.is_follower))
        {
            self.counters.slot_denials += 1;
            return None;
        }
        let id = loop {
            let id = self.rng.below(i32::MAX as u64) as i32 + 1;
            if !self.sessions.contains_key(&id) {
                break id;
            }
        };
        let mut session = Session {
            epoch: 1,
            last_used: now,
            uses_topic_ids: request.uses_topic_ids,
            is_follower,
            partitions: Vec::with_capacity(requested),
            index: BTreeMap::new(),
            start: 0,
            active: None,
        };
        request.partitions.iter().for_each(|(key, partition)| session.add_partition(key.clone(), *partition));
        // A request may list a partition many times, which must not reserve memory that the budget does not count.
        session.partitions.shrink_to_fit();
        self.budget(is_follower).used += session.index.len();
        self.sessions.insert(id, session);
        Some(id)
    }

    fn budget(&mut self, is_follower: bool) -> &mut PartitionBudget {
        if is_follower { &mut self.follower_partitions } else { &mut self.consumer_partitions }
    }

    /// Evicts the least recently used session for which `is_evictable` holds. Returns false if there is none.
    fn evict_oldest(&mut self, is_evictable: impl Fn(&Session) -> bool) -> bool {
        let evictable = self.sessions.iter().filter(|(_, session)| is_evictable(session));
        let Some(id) = evictable.min_by_key(|(_, session)| session.last_used).map(|(id, _)| *id) else { return false };
        self.remove(id);
        self.counters.evictions += 1;
        true
    }

    /// Marks partitions as idle. The session's fetches skip an idle partition until it is woken or listed in a request,
    /// or at the latest until one to two times `period` has passed. A session keeps the `period` from the first call
    /// and ignores later values.
    pub fn mark_idle<'k>(
        &mut self,
        id: i32,
        keys: impl Iterator<Item = &'k PartitionKey>,
        now: MonotonicTime,
        period: Duration,
    ) {
        let Some(Session { active, index, partitions, .. }) = self.sessions.get_mut(&id) else { return };
        let active = active.get_or_insert_with(|| {
            ActivePartitions::new(index.values().copied().collect(), partitions.len(), now, period)
        });
        keys.filter_map(|key| index.get(key)).for_each(|at| active.mark_idle(*at));
    }

    /// Reactivates an idle partition. Does nothing if it is not idle or the session has ended.
    pub fn wake(&mut self, id: i32, key: &PartitionKey) {
        if let Some(Session { active: Some(active), index, .. }) = self.sessions.get_mut(&id)
            && let Some(at) = index.get(key)
        {
            active.wake(*at);
        }
    }

    /// Returns and clears the list of idle partitions that were reactivated since the session's current fetch started,
    /// or since the last call.
    pub fn take_woken(&mut self, id: i32) -> Vec<(PartitionKey, PartitionRequest)> {
        let Some(Session { active: Some(active), partitions, .. }) = self.sessions.get_mut(&id) else {
            return Vec::new();
        };
        active
            .take_woken()
            .into_iter()
            .filter_map(|at| partitions[at].as_ref().map(CachedPartition::to_request))
            .collect()
    }

    /// Removes a session, if it exists.
    fn remove(&mut self, id: i32) {
        if let Some(session) = self.sessions.remove(&id) {
            self.budget(session.is_follower).used -= session.index.len();
        }
    }

    /// Records the response that is about to be sent, and returns for each partition whether it must be included.
    pub fn record_response(
        &mut self,
        kind: FetchKind,
        responses: &[(PartitionKey, PartitionResponseSummary)],
    ) -> Vec<bool> {
        let (id, full) = match kind {
            FetchKind::Sessionless => return vec![true; responses.len()],
            FetchKind::Full(id) => (id, true),
            FetchKind::Incremental(id) => (id, false),
        };
        // The session may have been evicted, or replaced by the client, while this fetch was delayed.
        let Some(session) = self.sessions.get_mut(&id) else { return vec![true; responses.len()] };
        let mut last_included = None;
        let included = responses.iter().map(|(key, fetched)| {
            let Some(at) = session.index.get(key).copied() else { return true };
            let cached = session.partitions[at].as_mut().expect("the index should refer only to cached partitions");
            let changed = cached.high_watermark != fetched.high_watermark
                || cached.log_start != fetched.log_start
                || cached.tombstone_removal_offset != fetched.tombstone_removal_offset;
            cached.tombstone_removal_offset = fetched.tombstone_removal_offset;
            (cached.high_watermark, cached.log_start) =
                if fetched.failed { (-1, -1) } else { (fetched.high_watermark, fetched.log_start) };
            if fetched.must_respond {
                last_included = Some(at);
            }
            full || changed || fetched.must_respond
        });
        let included: Vec<bool> = included.collect();
        if let Some(at) = last_included {
            session.start = (at + 1) % session.partitions.len();
        }
        included
    }
}

#[cfg(test)]
mod tests;
