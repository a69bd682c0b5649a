//! Fetch sessions (KIP-227). A client lists all of its partitions in the first Fetch, and only changes in later ones.
//! The broker responds only with the partitions that have changed.
//!
//! A partition of which the client has everything is *idle*. Fetches skip it until a request lists it or the partition
//! reports a change, so the cost of a fetch depends on what has changed and not on the size of the session. A partition
//! reports a change with its *token*, which is its position in the session.
//!
//! A partition whose response has all records up to the high watermark is *drained*. If the next request moves its
//! fetch offset there, it is idle without being read again.

mod buffered;
mod cache;
mod token_set;

use crate::fetch_rotation::{FetchRotation, FetchTurn};
use crate::{FollowerIdentity, Isolation};
use buffered::BufferedPartitions;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use token_set::TokenSet;
use types::{ErrorCode, MonotonicTime, Uuid};

pub use cache::{FetchClient, FetchSessionCache, SessionCounters};

const MAX_TOPIC_NAME_BYTES: usize = 249;
/// The cached value of an offset that the client may not have.
const UNSENT_OFFSET: i64 = -1;

/// A topic as identified in a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SessionTopic {
    /// A topic name, used by Fetch versions before 13.
    Name(Arc<str>),
    /// A topic ID, used by Fetch version 13 and later (KIP-516).
    Id(Uuid),
}

/// A partition as identified in a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionKey {
    /// The topic name or ID.
    pub topic: SessionTopic,
    /// The partition index.
    pub index: i32,
}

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

/// Everything besides a partition's state and request that determines its response. If it changes, no partition is
/// idle any longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchContext {
    /// The fetching follower; `None` for a consumer.
    pub follower: Option<FollowerIdentity>,
    /// The offset that bounds the reads.
    pub isolation: Isolation,
    /// A number that changes whenever the ACLs change.
    pub acl_version: u64,
}

/// The part of a Fetch request that concerns its session.
#[derive(Clone, Debug)]
pub struct SessionRequest {
    /// The session epoch: 0 for a new session, -1 for no session, otherwise the session's next epoch.
    pub epoch: i32,
    /// Partitions that are new or changed.
    pub partitions: Vec<(PartitionKey, PartitionRequest)>,
    /// Partitions to remove from the session.
    pub forgotten_partitions: Vec<PartitionKey>,
    /// Whether topics are identified by ID.
    pub uses_topic_ids: bool,
    /// The reader.
    pub context: FetchContext,
}

impl SessionRequest {
    /// Returns whether the request names a topic that cannot exist. Such a name can take 32 KiB, so it is never kept.
    #[must_use]
    pub fn has_overlong_name(&self) -> bool {
        self.partitions.iter().any(|(key, _)| match &key.topic {
            SessionTopic::Name(name) => name.len() > MAX_TOPIC_NAME_BYTES,
            SessionTopic::Id(_) => false,
        })
    }
}

/// A partition that a fetch must read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionToRead {
    /// The partition.
    pub key: PartitionKey,
    /// The fetch parameters.
    pub request: PartitionRequest,
    /// The number with which the partition reports a change.
    pub token: usize,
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
    /// Whether the partition has records for the client, of which none fit in the response.
    pub has_omitted_records: bool,
    /// Whether the client cannot use the offsets in this partition's response, for example because of an error. The
    /// partition is then included in the next response too.
    pub failed: bool,
    /// Whether the client has everything, and the partition will report its next change.
    pub is_idle: bool,
    /// Whether the records reach the high watermark, and the partition will report its next change.
    pub is_drained: bool,
}

impl PartitionResponseSummary {
    fn turn(self) -> FetchTurn {
        if self.must_respond {
            FetchTurn::Served
        } else if self.has_omitted_records {
            FetchTurn::Omitted
        } else {
            FetchTurn::Empty
        }
    }
}

struct CachedPartition {
    key: PartitionKey,
    request: PartitionRequest,
    high_watermark: i64,
    log_start: i64,
    tombstone_removal_offset: i64,
    is_drained: bool,
    /// Whether the last response had records, and no request has listed the partition since.
    was_served: bool,
}

impl CachedPartition {
    /// Returns whether `request` only confirms that the client has received the last response.
    fn is_idle_after(&self, request: &PartitionRequest) -> bool {
        let moved = PartitionRequest {
            fetch_offset: self.high_watermark,
            ..self.request
        };

        self.is_drained && *request == moved
    }

    /// Makes the next response include the partition's offsets, even if they have not changed.
    fn forget_sent_offsets(&mut self) {
        self.high_watermark = UNSENT_OFFSET;
        self.log_start = UNSENT_OFFSET;
    }

    /// Records the offsets of a response. Returns whether they differ from those that the client has.
    fn record_offsets(&mut self, fetched: &PartitionResponseSummary) -> bool {
        let has_changed = self.high_watermark != fetched.high_watermark
            || self.log_start != fetched.log_start
            || self.tombstone_removal_offset != fetched.tombstone_removal_offset;

        self.tombstone_removal_offset = fetched.tombstone_removal_offset;
        self.is_drained = fetched.is_drained;
        self.was_served = fetched.must_respond && !fetched.failed;
        if fetched.failed {
            self.forget_sent_offsets();
        } else {
            self.high_watermark = fetched.high_watermark;
            self.log_start = fetched.log_start;
        }

        has_changed
    }
}

/// The partitions of one client, and the offsets that were last sent for each.
pub struct FetchSession {
    epoch: i32,
    uses_topic_ids: bool,
    context: FetchContext,
    /// The partitions in the order in which they were added. A removed partition leaves `None`, so that the tokens of
    /// the others stay valid. At most half of the entries are `None`.
    partitions: Vec<Option<CachedPartition>>,
    tokens: BTreeMap<PartitionKey, usize>,
    /// The token at which the next response starts.
    rotation: FetchRotation<usize>,
    /// The tokens of the partitions that are not idle.
    active: TokenSet,
    buffered: BufferedPartitions,
}

impl FetchSession {
    /// Creates a session without partitions. Call [`FetchSession::add_initial_partitions`] next.
    #[must_use]
    pub fn new(uses_topic_ids: bool, context: FetchContext) -> Self {
        Self {
            epoch: 1,
            uses_topic_ids,
            context,
            partitions: Vec::new(),
            tokens: BTreeMap::new(),
            rotation: FetchRotation::default(),
            active: TokenSet::default(),
            buffered: BufferedPartitions::default(),
        }
    }

    /// Adds the partitions of the full fetch that created the session, and returns them in the same order.
    pub fn add_initial_partitions(
        &mut self,
        requested: Vec<(PartitionKey, PartitionRequest)>,
    ) -> Vec<PartitionToRead> {
        let mut partitions = Vec::with_capacity(requested.len());
        for (key, request) in requested {
            let token = self.add_partition(key.clone(), request);
            partitions.push(PartitionToRead {
                key,
                request,
                token,
            });
        }

        self.partitions.shrink_to_fit();
        partitions
    }

    /// Returns the epoch that the next request must have.
    #[must_use]
    pub fn epoch(&self) -> i32 {
        self.epoch
    }

    /// Returns the number of partitions, including idle ones.
    #[must_use]
    pub fn partition_count(&self) -> usize {
        self.tokens.len()
    }

    /// Applies an incremental fetch. Returns the partitions that it removed from the session.
    ///
    /// # Errors
    /// Returns INVALID_FETCH_SESSION_EPOCH or FETCH_SESSION_TOPIC_ID_ERROR, and leaves the session unchanged.
    pub fn update(&mut self, request: SessionRequest) -> Result<Vec<PartitionKey>, ErrorCode> {
        if self.epoch != request.epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if self.uses_topic_ids != request.uses_topic_ids {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }

        // Epochs run from 1 to 2^31-1 and then wrap around.
        self.epoch = if self.epoch == i32::MAX {
            1
        } else {
            self.epoch + 1
        };

        self.rotation.begin_response();
        let removed = self.remove_partitions(request.forgotten_partitions);
        for (key, partition) in request.partitions {
            self.add_partition(key, partition);
        }

        // Another follower identity, isolation level or ACL version can change the response of an idle partition.
        if self.context != request.context {
            self.context = request.context;
            self.active = self.tokens.values().copied().collect();
        }

        Ok(removed)
    }

    /// Returns for how long the latest request may wait for records, or `None` if only its own limit applies. Call it
    /// after each [`FetchSession::update`].
    pub fn wait_max(&mut self, now: MonotonicTime) -> Option<Duration> {
        let is_consumer = self.context.follower.is_none();
        self.buffered.wait_max(now).filter(|_| is_consumer)
    }

    fn cached_mut(&mut self, token: usize) -> &mut CachedPartition {
        self.partitions[token]
            .as_mut()
            .expect("a token should refer to a cached partition")
    }

    /// Adds a partition or replaces its request, and activates it unless it is known to be idle. Returns its token.
    fn add_partition(&mut self, key: PartitionKey, request: PartitionRequest) -> usize {
        let next_token = self.partitions.len();
        let token = *self.tokens.entry(key.clone()).or_insert(next_token);

        let is_new = token == next_token;
        if is_new {
            self.partitions.push(Some(CachedPartition {
                key,
                request,
                high_watermark: UNSENT_OFFSET,
                log_start: UNSENT_OFFSET,
                tombstone_removal_offset: UNSENT_OFFSET,
                is_drained: false,
                was_served: false,
            }));
            self.buffered.on_added();
        }

        let cached = self.cached_mut(token);
        let is_idle = cached.is_idle_after(&request);
        cached.is_drained = false;
        cached.was_served = false;

        // If the partition's leader epoch has changed, send its offsets again. A follower discards a response that
        // arrives after an epoch change, so it may have missed them.
        if cached.request.current_leader_epoch != request.current_leader_epoch {
            cached.forget_sent_offsets();
        }
        cached.request = request;

        if is_idle {
            self.active.remove(token);
        } else {
            self.active.insert(token);
        }
        token
    }

    /// Removes partitions in amortized O(log n) time each. Returns those that were in the session.
    fn remove_partitions(&mut self, mut keys: Vec<PartitionKey>) -> Vec<PartitionKey> {
        keys.retain(|key| {
            let Some(token) = self.tokens.remove(key) else {
                return false;
            };
            let removed = self.partitions[token].take();
            if removed.is_some_and(|cached| cached.was_served) {
                self.buffered.on_removed();
            }
            self.active.remove(token);
            true
        });

        if self.partitions.len() > 2 * self.tokens.len() {
            self.compact();
        }
        keys
    }

    /// Frees the entries of removed partitions. The others get new tokens, so they must all be read again.
    fn compact(&mut self) {
        self.partitions.retain(Option::is_some);
        for cached in self.partitions.iter_mut().flatten() {
            cached.is_drained = false;
        }
        self.partitions.shrink_to_fit();
        self.tokens = self
            .partitions
            .iter()
            .flatten()
            .enumerate()
            .map(|(token, cached)| (cached.key.clone(), token))
            .collect();
        self.rotation = FetchRotation::default();
        self.active = (0..self.partitions.len()).collect();
    }

    fn to_read(&self, token: usize) -> Option<PartitionToRead> {
        let cached = self.partitions.get(token)?.as_ref()?;

        Some(PartitionToRead {
            key: cached.key.clone(),
            request: cached.request,
            token,
        })
    }

    /// Returns the partitions that are not idle, in the order in which a fetch must read them.
    #[must_use]
    pub fn active_partitions(&self) -> Vec<PartitionToRead> {
        let start = self.rotation.start_after().map_or(0, |token| token + 1);

        let mut partitions = Vec::with_capacity(self.active.len());
        partitions.extend(self.active.iter().filter_map(|token| self.to_read(token)));

        let before_start = partitions.partition_point(|partition| partition.token < start);
        partitions.rotate_left(before_start);
        partitions
    }

    /// Activates the partitions that have reported a change, and returns those that were idle. Ignores the tokens of
    /// removed partitions.
    pub fn activate(&mut self, tokens: &[usize]) -> Vec<PartitionToRead> {
        let mut activated = Vec::with_capacity(tokens.len());
        for &token in tokens {
            let Some(partition) = self.to_read(token) else {
                continue;
            };
            self.cached_mut(token).is_drained = false;

            let was_idle = self.active.insert(token);
            if was_idle {
                activated.push(partition);
            }
        }

        activated
    }

    /// Records a partition's part of the response to the session's latest request. Returns whether an incremental
    /// response must include the partition.
    ///
    /// # Panics
    /// Panics if `token` was not returned since the latest [`FetchSession::update`].
    pub fn record_response(&mut self, token: usize, fetched: PartitionResponseSummary) -> bool {
        let has_changed = self.cached_mut(token).record_offsets(&fetched);
        self.rotation.record(&token, fetched.turn());

        // A full fetch can list a partition twice. The last entry decides, because the session stores its request.
        if fetched.is_idle {
            self.active.remove(token);
        } else {
            self.active.insert(token);
        }

        has_changed || fetched.must_respond
    }
}

#[cfg(test)]
mod tests;
