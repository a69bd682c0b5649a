//! Fetch sessions (KIP-227). A client lists all of its partitions in the first Fetch, and only changes in later ones.
//! The broker responds only with the partitions that have changed.
//! Both the number of sessions and their total number of partitions are limited. A session used within the last two
//! minutes is never evicted. If there is no room for a new session, the client has to send full fetches.

mod active_partitions;

use active_partitions::ActivePartitions;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use types::{ErrorCode, MonotonicTime, SeededRng, Uuid};

/// The session epoch with which a client fetches without a session. If the request has a session ID, that session is
/// closed.
const FINAL_EPOCH: i32 = -1;
/// The maximum number of partitions in all sessions together, at about 200 bytes each. Kafka limits only the number of
/// sessions. See attack S48 in `docs/internals/attacks.md`.
pub const SESSION_PARTITIONS_MAX: usize = 200_000;
/// How long a session is safe from eviction.
const MIN_EVICTION_AGE_MS: i64 = 120_000;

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
    partitions: Vec<CachedPartition>,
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
                self.partitions.push(CachedPartition {
                    key,
                    request,
                    high_watermark: -1,
                    log_start: -1,
                    tombstone_removal_offset: -1,
                });
                self.partitions.len() - 1
            }
        };
        let cached = &mut self.partitions[at];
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

    fn remove_partitions(&mut self, keys: &[PartitionKey]) {
        if keys.is_empty() {
            return;
        }
        let keys: BTreeSet<&PartitionKey> = keys.iter().collect();
        self.partitions.retain(|cached| !keys.contains(&cached.key));
        self.index = self.partitions.iter().enumerate().map(|(at, cached)| (cached.key.clone(), at)).collect();
        // Removing partitions shifts the positions of the remaining ones, so reset all state that refers to positions.
        (self.start, self.active) = (0, None);
    }

    /// Returns the partitions that a fetch reads.
    fn partitions_to_read(&mut self, now: MonotonicTime) -> Vec<(PartitionKey, PartitionRequest)> {
        let requested = |at: usize| self.partitions[at].to_request();
        match &mut self.active {
            Some(active) => active.start_fetch(now, self.start).map(requested).collect(),
            None => (self.start..self.partitions.len()).chain(0..self.start).map(requested).collect(),
        }
    }
}

/// All sessions of a node.
pub struct FetchSessions {
    sessions: BTreeMap<i32, Session>,
    max_sessions: usize,
    /// The total number of partitions in all sessions.
    cached_partitions: usize,
    max_partitions: usize,
    rng: SeededRng,
}

impl FetchSessions {
    /// Creates an empty cache for up to `max_sessions` sessions with `SESSION_PARTITIONS_MAX` partitions in total.
    #[must_use]
    pub fn new(max_sessions: usize, rng: SeededRng) -> Self {
        Self {
            sessions: BTreeMap::new(),
            max_sessions,
            cached_partitions: 0,
            max_partitions: SESSION_PARTITIONS_MAX,
            rng,
        }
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
        if request.epoch == 0 || request.epoch == FINAL_EPOCH {
            if let Some(session) = self.sessions.get(&request.session_id) {
                let partitions = session.partitions.len();
                self.remove(request.session_id, partitions);
            }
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
        let before = session.partitions.len();
        session.remove_partitions(&request.forgotten_partitions);
        // Counting which requested partitions are new takes time, so do it only if the request might exceed the
        // remaining capacity.
        let remaining = self.max_partitions - (self.cached_partitions - before) - session.partitions.len();
        if request.partitions.len() > remaining && session.count_new(&request.partitions) > remaining {
            // There is no room for the added partitions, so close the session. The client then sends a full fetch,
            // which is served without a session.
            self.remove(request.session_id, before);
            return Err(ErrorCode::FetchSessionIdNotFound);
        }
        request.partitions.into_iter().for_each(|(key, partition)| session.add_partition(key, partition));
        self.cached_partitions = self.cached_partitions - before + session.partitions.len();
        if session.partitions.is_empty() {
            self.sessions.remove(&request.session_id);
            return Ok((FetchKind::Sessionless, Vec::new()));
        }
        session.last_used = now;
        // Epochs run from 1 to 2^31-1 and then wrap around.
        session.epoch = if session.epoch == i32::MAX { 1 } else { session.epoch + 1 };
        Ok((FetchKind::Incremental(request.session_id), session.partitions_to_read(now)))
    }

    fn create_session(&mut self, now: MonotonicTime, request: &SessionRequest) -> Option<i32> {
        let requested = request.partitions.len();
        if self.max_sessions == 0 || requested > self.max_partitions {
            return None;
        }
        while self.sessions.len() >= self.max_sessions || self.cached_partitions + requested > self.max_partitions {
            let (id, oldest) = self.sessions.iter().min_by_key(|(_, session)| session.last_used)?;
            if oldest.last_used.plus_millis(MIN_EVICTION_AGE_MS) > now {
                return None;
            }
            let (id, partitions) = (*id, oldest.partitions.len());
            self.remove(id, partitions);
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
            partitions: Vec::with_capacity(requested),
            index: BTreeMap::new(),
            start: 0,
            active: None,
        };
        request.partitions.iter().for_each(|(key, partition)| session.add_partition(key.clone(), *partition));
        self.cached_partitions += session.partitions.len();
        self.sessions.insert(id, session);
        Some(id)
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
        let Some(Session { active, index, .. }) = self.sessions.get_mut(&id) else { return };
        let active = active.get_or_insert_with(|| ActivePartitions::new(index.len(), now, period));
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
        active.take_woken().into_iter().map(|at| partitions[at].to_request()).collect()
    }

    /// Removes a session that holds `partitions` partitions.
    fn remove(&mut self, id: i32, partitions: usize) {
        self.sessions.remove(&id);
        self.cached_partitions -= partitions;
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
            let cached = &mut session.partitions[at];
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
