//! Connects fetch sessions (KIP-227) to the partitions that they watch.
//!
//! Each session has its own lock, and one signal that all of its partitions notify. The node-wide table is locked only
//! to look up a session or to record a change of its size.
//!
//! A consumer that does not ask for a session gets the same savings from its connection's [`LastFetch`].

use crate::request::last_fetch::{LastFetch, OwnedSignal};
use crate::request::session::Session;
use node_context::NodeContext;
use parking_lot::Mutex;
use partition::partition::WakeupSignal;
use replication::{
    FetchClient, FetchSession, FetchSessionCache, PartitionKey, PartitionResponseSummary,
    PartitionToRead, SessionCounters, SessionRequest,
};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use telemetry::HardLimit;
use types::{ErrorCode, SeededRng};

/// The session epoch of a request that creates a session.
const INITIAL_EPOCH: i32 = 0;
/// The session epoch with which a client fetches without a session. If the request has a session ID, that session is
/// closed.
const FINAL_EPOCH: i32 = -1;
/// The sizes of the fetches that are remembered, in partitions. A single partition usually has a new offset each time,
/// and the upper limit leaves room for the other connections of the event loop.
const REMEMBERED_SIZES: RangeInclusive<usize> = 2..=5_000;

/// The fetch sessions of a node.
pub struct FetchSessions(Mutex<FetchSessionCache<Arc<SharedSession>>>);

impl FetchSessions {
    /// Creates an empty table for up to `max_sessions` sessions. Zero disables sessions.
    #[must_use]
    pub fn new(max_sessions: usize, rng: SeededRng) -> Self {
        Self(Mutex::new(FetchSessionCache::new(max_sessions, rng)))
    }

    /// Returns the number of sessions.
    pub fn count(&self) -> usize {
        self.0.lock().len()
    }

    /// Returns the total number of partitions in all sessions.
    pub fn cached_partitions(&self) -> usize {
        self.0.lock().cached_partitions()
    }
}

pub(crate) struct SharedSession {
    state: Mutex<FetchSession>,
    signal: OwnedSignal,
}

/// The relation of one Fetch request to a session.
pub(crate) enum SessionUse {
    /// The response includes all partitions, and no session is created.
    Sessionless(OwnedSignal),
    /// The response includes all partitions, but the request does not read those that the last one left idle.
    Remembered {
        has_idle_partitions: bool,
        last: Rc<LastFetch>,
    },
    InSession {
        id: i32,
        /// The session's epoch after this request. It differs once a later request has superseded this one.
        epoch: i32,
        /// Whether the request created the session, so that the response includes all partitions.
        is_full: bool,
        /// Whether the session has partitions that the request does not read.
        has_idle_partitions: bool,
        /// A limit on the request's wait, besides its own.
        wait_max: Option<Duration>,
        shared: Arc<SharedSession>,
    },
}

/// A Fetch request after its session has been applied.
pub(crate) struct StartedFetch {
    pub(crate) session: SessionUse,
    pub(crate) to_read: Vec<PartitionToRead>,
    /// The partitions that the request removed from the session, and that must no longer notify its signal.
    pub(crate) removed: Vec<PartitionKey>,
}

impl StartedFetch {
    fn sessionless(to_read: Vec<PartitionToRead>) -> Self {
        Self {
            session: SessionUse::Sessionless(OwnedSignal::default()),
            to_read,
            removed: Vec::new(),
        }
    }
}

impl SessionUse {
    /// Returns the ID for the response; 0 if there is no session.
    pub(crate) fn id(&self) -> i32 {
        if let Self::InSession { id, .. } = self {
            *id
        } else {
            0
        }
    }

    pub(crate) fn is_incremental(&self) -> bool {
        matches!(self, Self::InSession { is_full: false, .. })
    }

    pub(crate) fn has_idle_partitions(&self) -> bool {
        match self {
            Self::Sessionless(_) => false,
            Self::Remembered {
                has_idle_partitions,
                ..
            }
            | Self::InSession {
                has_idle_partitions,
                ..
            } => *has_idle_partitions,
        }
    }

    /// Returns for how long a request that asks for `requested_ms` waits for records.
    pub(crate) fn wait_ms(&self, requested_ms: i32) -> i32 {
        match self {
            Self::InSession {
                wait_max: Some(wait_max),
                ..
            } => requested_ms.min(i32::try_from(wait_max.as_millis()).unwrap_or(i32::MAX)),
            Self::InSession { .. } | Self::Sessionless(_) | Self::Remembered { .. } => requested_ms,
        }
    }

    /// Returns whether a later request will learn of the changes that the partitions report.
    pub(crate) fn outlives_request(&self) -> bool {
        !matches!(self, Self::Sessionless(_))
    }

    /// Returns the signal that the partitions notify.
    pub(crate) fn signal(&self) -> &Arc<WakeupSignal> {
        match self {
            Self::Sessionless(signal) => &signal.0,
            Self::Remembered { last, .. } => &last.signal.0,
            Self::InSession { shared, .. } => &shared.signal.0,
        }
    }

    /// Returns the sorted tokens of the partitions that have changed since the last call, and those of them that the
    /// request has not read yet. Returns `None` if a later request has taken over the session.
    pub(crate) fn take_changes(&self) -> Option<(Vec<usize>, Vec<PartitionToRead>)> {
        match self {
            Self::Sessionless(signal) => Some((signal.0.take_changed_tokens(), Vec::new())),
            Self::Remembered { last, .. } => {
                let tokens = last.signal.0.take_changed_tokens();
                let activated = last.partitions.borrow_mut().activate(&tokens);
                Some((tokens, activated))
            }
            Self::InSession { epoch, shared, .. } => {
                let mut state = shared.state.lock();
                if state.epoch() != *epoch {
                    return None;
                }

                let tokens = shared.signal.0.take_changed_tokens();
                let activated = state.activate(&tokens);
                Some((tokens, activated))
            }
        }
    }

    /// Records the response that is about to be sent, and returns for each partition whether it must be included.
    /// Returns `None` if all must be.
    pub(crate) fn record_response(
        &self,
        responses: impl ExactSizeIterator<Item = (usize, PartitionResponseSummary)>,
    ) -> Option<Vec<bool>> {
        let Self::InSession {
            epoch,
            is_full,
            shared,
            ..
        } = self
        else {
            return None;
        };

        // A request that has been superseded must not change the session.
        let mut state = shared.state.lock();
        if state.epoch() != *epoch {
            return None;
        }

        let mut included = Vec::with_capacity(responses.len());
        for (token, summary) in responses {
            let must_report = state.record_response(token, summary);
            included.push(must_report || *is_full);
        }

        Some(included)
    }
}

/// Starts a consumer's request from the last one on its connection. Returns `None` if the request concerns a session,
/// or cannot be remembered.
pub(crate) fn start_remembered_fetch(
    connection: &mut Session,
    version: i16,
    id: i32,
    request: &SessionRequest,
) -> Option<(SessionUse, Vec<PartitionToRead>)> {
    let is_sessionless = id == 0 && request.epoch == FINAL_EPOCH;
    let fits = REMEMBERED_SIZES.contains(&request.partitions.len()) && !request.has_overlong_name();
    if !is_sessionless || !fits {
        return None;
    }

    let last = connection.remember_fetch(version, request.context, &request.partitions)?;

    let mut partitions = last.partitions.borrow_mut();
    partitions.activate(&last.signal.0.take_changed_tokens());
    let to_read = partitions.active_partitions();
    drop(partitions);

    let session = SessionUse::Remembered {
        has_idle_partitions: to_read.len() < request.partitions.len(),
        last,
    };
    Some((session, to_read))
}

/// Applies a request to the session `id`, which is 0 for none.
///
/// # Errors
/// FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH, FETCH_SESSION_TOPIC_ID_ERROR.
pub(crate) fn start_fetch(
    sessions: &FetchSessions,
    context: &NodeContext,
    id: i32,
    client: FetchClient,
    request: SessionRequest,
) -> Result<StartedFetch, ErrorCode> {
    if request.epoch == INITIAL_EPOCH || request.epoch == FINAL_EPOCH {
        return Ok(start_full_fetch(sessions, context, id, client, request));
    }

    // Such a name can take 32 KiB, so no session may store it. This error makes the client send a full fetch, which is
    // served without a session.
    if request.has_overlong_name() {
        return Err(ErrorCode::FetchSessionIdNotFound);
    }

    start_incremental_fetch(sessions, context, id, client, request)
}

/// Applies a request to the existing session `id`. Closes the session if the request leaves it without partitions.
fn start_incremental_fetch(
    sessions: &FetchSessions,
    context: &NodeContext,
    id: i32,
    client: FetchClient,
    request: SessionRequest,
) -> Result<StartedFetch, ErrorCode> {
    let now = context.clock.monotonic();
    let shared = sessions.0.lock().get(now, id).cloned();
    let shared = shared.ok_or(ErrorCode::FetchSessionIdNotFound)?;

    let mut state = shared.state.lock();
    let previous_count = state.partition_count();
    let removed = state.update(request)?;
    let epoch = state.epoch();
    let wait_max = state.wait_max(now);
    let partition_count = state.partition_count();

    if partition_count == 0 {
        close(sessions, id);
        return Ok(StartedFetch::sessionless(Vec::new()));
    }

    if partition_count != previous_count {
        // If the added partitions do not fit, the session is evicted, and the client sends a full fetch.
        let fits = update_cache(sessions, context, |cache| {
            cache.resize(now, id, client, partition_count)
        });
        if !fits {
            return Err(ErrorCode::FetchSessionIdNotFound);
        }
    }

    state.activate(&shared.signal.0.take_changed_tokens());
    let to_read = state.active_partitions();
    drop(state);

    let session = SessionUse::InSession {
        id,
        epoch,
        is_full: false,
        has_idle_partitions: to_read.len() < partition_count,
        wait_max,
        shared,
    };
    Ok(StartedFetch {
        session,
        to_read,
        removed,
    })
}

/// Closes the client's previous session, if any. Creates a new one if the client asks for it and the table has room.
fn start_full_fetch(
    sessions: &FetchSessions,
    context: &NodeContext,
    previous_id: i32,
    client: FetchClient,
    request: SessionRequest,
) -> StartedFetch {
    if previous_id != 0 {
        close(sessions, previous_id);
    }

    if request.epoch != INITIAL_EPOCH || request.has_overlong_name() {
        return start_sessionless_fetch(request);
    }

    let shared = Arc::new(SharedSession {
        state: Mutex::new(FetchSession::new(request.uses_topic_ids, request.context)),
        signal: OwnedSignal::default(),
    });
    let now = context.clock.monotonic();

    let mut state = shared.state.lock();
    let inserted = update_cache(sessions, context, |cache| {
        cache.insert(now, client, request.partitions.len(), Arc::clone(&shared))
    });
    let Some(id) = inserted else {
        return start_sessionless_fetch(request);
    };

    // Correct the session's size, because the request may list a partition several times.
    let to_read = state.add_initial_partitions(request.partitions);
    update_cache(sessions, context, |cache| {
        cache.resize(now, id, client, state.partition_count())
    });
    let epoch = state.epoch();
    drop(state);

    let session = SessionUse::InSession {
        id,
        epoch,
        is_full: true,
        wait_max: None,
        has_idle_partitions: false,
        shared,
    };
    StartedFetch {
        session,
        to_read,
        removed: Vec::new(),
    }
}

/// Starts a fetch that reads all partitions of the request. Their positions serve as their tokens.
fn start_sessionless_fetch(request: SessionRequest) -> StartedFetch {
    let partitions = request.partitions.into_iter().enumerate();
    let to_read = partitions
        .map(|(token, (key, request))| PartitionToRead {
            key,
            request,
            token,
        })
        .collect();

    StartedFetch::sessionless(to_read)
}

fn close(sessions: &FetchSessions, id: i32) {
    // Free the session after releasing the table's lock.
    let _closed = sessions.0.lock().remove(id);
}

/// Changes the table, and counts the evictions and denials that result.
fn update_cache<T>(
    sessions: &FetchSessions,
    context: &NodeContext,
    change: impl FnOnce(&mut FetchSessionCache<Arc<SharedSession>>) -> T,
) -> T {
    let mut cache = sessions.0.lock();
    let result = change(&mut cache);
    let counters = cache.take_counters();
    drop(cache);

    if counters != SessionCounters::default() {
        let metrics = &context.metrics.fetch_sessions;
        metrics.evictions.add(counters.evictions);
        metrics
            .denials
            .add(counters.slot_denials + counters.partition_denials);

        let limits = &context.metrics.limits;
        limits.record(HardLimit::FetchSessionSlots, counters.slot_denials);
        limits.record(
            HardLimit::FetchSessionPartitions,
            counters.partition_denials,
        );
    }

    result
}
