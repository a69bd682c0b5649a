//! The table of a node's fetch sessions.
//!
//! Both the number of sessions and their total number of partitions are limited. If there is no room for a new session,
//! the client has to send full fetches. Followers have priority, because their full fetches would delay `acks=all`:
//!
//! - A session that has not been used for two minutes can be evicted by any client.
//! - A follower that finds no free slot evicts the least recently used consumer session, however recent.
//! - Consumers and followers have separate limits on partitions, so consumers cannot use up the followers' share.

use std::collections::BTreeMap;
use types::{MonotonicTime, SeededRng};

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

/// Counts of the events since the last call to [`FetchSessionCache::take_counters`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionCounters {
    /// Sessions that were removed for lack of space.
    pub evictions: u64,
    /// Sessions that were denied because all slots were in use.
    pub slot_denials: u64,
    /// Sessions that were denied because of the limit on partitions.
    pub partition_denials: u64,
}

struct CacheEntry<S> {
    session: S,
    last_used: MonotonicTime,
    is_follower: bool,
    partitions: usize,
}

impl<S> CacheEntry<S> {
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

/// All sessions of a node. `S` is a handle to a session, so that each session can have its own lock.
pub struct FetchSessionCache<S> {
    sessions: BTreeMap<i32, CacheEntry<S>>,
    max_sessions: usize,
    consumer_partitions: PartitionBudget,
    follower_partitions: PartitionBudget,
    counters: SessionCounters,
    rng: SeededRng,
}

impl<S> FetchSessionCache<S> {
    /// Creates an empty cache for up to `max_sessions` sessions. Zero disables sessions.
    #[must_use]
    pub fn new(max_sessions: usize, rng: SeededRng) -> Self {
        Self {
            sessions: BTreeMap::new(),
            max_sessions,
            consumer_partitions: PartitionBudget {
                used: 0,
                max: SESSION_PARTITIONS_MAX,
            },
            follower_partitions: PartitionBudget {
                used: 0,
                max: SESSION_PARTITIONS_MAX,
            },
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

    /// Returns a session and marks it as used.
    pub fn get(&mut self, now: MonotonicTime, id: i32) -> Option<&S> {
        let entry = self.sessions.get_mut(&id)?;
        entry.last_used = now;
        Some(&entry.session)
    }

    /// Adds a session with `partitions` partitions, and returns its ID. Returns `None` if there is no room.
    pub fn insert(
        &mut self,
        now: MonotonicTime,
        client: FetchClient,
        partitions: usize,
        session: S,
    ) -> Option<i32> {
        if self.max_sessions == 0 {
            return None;
        }

        let is_follower = client != FetchClient::Consumer;
        self.update_follower_limit(client);

        // Check the partitions first, so that no active consumer loses its slot to a session that is then denied.
        let can_ever_fit = partitions <= self.budget(is_follower).max;
        if !can_ever_fit {
            self.counters.partition_denials += 1;
            return None;
        }

        let has_room = self.make_room_for_partitions(now, is_follower, partitions);
        if !has_room {
            self.counters.partition_denials += 1;
            return None;
        }

        let has_slot = self.make_room_for_session(now, is_follower);
        if !has_slot {
            self.counters.slot_denials += 1;
            return None;
        }

        let id = self.unused_session_id();
        let entry = CacheEntry {
            session,
            last_used: now,
            is_follower,
            partitions,
        };
        self.insert_entry(id, entry);
        Some(id)
    }

    /// Evicts stale sessions of the same kind of client until `partitions` more fit. Returns whether they do.
    fn make_room_for_partitions(
        &mut self,
        now: MonotonicTime,
        is_follower: bool,
        partitions: usize,
    ) -> bool {
        while partitions > self.budget(is_follower).remaining() {
            let has_evicted =
                self.evict_oldest(|other| other.is_follower == is_follower && other.is_stale(now));
            if !has_evicted {
                return false;
            }
        }

        true
    }

    /// Evicts a session if all slots are in use. Returns whether a slot is free.
    fn make_room_for_session(&mut self, now: MonotonicTime, is_follower: bool) -> bool {
        if self.sessions.len() < self.max_sessions {
            return true;
        }

        self.evict_oldest(|other| other.is_stale(now) || (is_follower && !other.is_follower))
    }

    /// Returns a random positive ID that no session has.
    fn unused_session_id(&mut self) -> i32 {
        loop {
            let id = self.rng.below(i32::MAX as u64) as i32 + 1;
            if !self.sessions.contains_key(&id) {
                return id;
            }
        }
    }

    /// Records that a session now has `partitions` partitions. If the added ones do not fit even without the stale
    /// sessions, evicts the session. Returns whether the session is in the cache.
    pub fn resize(
        &mut self,
        now: MonotonicTime,
        id: i32,
        client: FetchClient,
        partitions: usize,
    ) -> bool {
        self.update_follower_limit(client);
        let Some(mut entry) = self.remove_entry(id) else {
            return false;
        };

        if partitions > entry.partitions {
            let has_room = self.make_room_for_partitions(now, entry.is_follower, partitions);
            if !has_room {
                self.counters.evictions += 1;
                return false;
            }
        }

        entry.partitions = partitions;
        self.insert_entry(id, entry);
        true
    }

    /// Removes a session, and returns it if it existed.
    pub fn remove(&mut self, id: i32) -> Option<S> {
        self.remove_entry(id).map(|entry| entry.session)
    }

    fn insert_entry(&mut self, id: i32, entry: CacheEntry<S>) {
        self.budget(entry.is_follower).used += entry.partitions;
        self.sessions.insert(id, entry);
    }

    fn remove_entry(&mut self, id: i32) -> Option<CacheEntry<S>> {
        let entry = self.sessions.remove(&id)?;
        self.budget(entry.is_follower).used -= entry.partitions;
        Some(entry)
    }

    fn update_follower_limit(&mut self, client: FetchClient) {
        if let FetchClient::Follower { local_replicas } = client {
            self.follower_partitions.max =
                SESSION_PARTITIONS_MAX + FOLLOWER_PARTITIONS_PER_REPLICA * local_replicas;
        }
    }

    fn budget(&mut self, is_follower: bool) -> &mut PartitionBudget {
        if is_follower {
            &mut self.follower_partitions
        } else {
            &mut self.consumer_partitions
        }
    }

    /// Evicts the least recently used session for which `is_evictable` holds. Returns false if there is none.
    fn evict_oldest(&mut self, is_evictable: impl Fn(&CacheEntry<S>) -> bool) -> bool {
        let oldest = self
            .sessions
            .iter()
            .filter(|(_, entry)| is_evictable(entry))
            .min_by_key(|(_, entry)| entry.last_used);
        let Some((&id, _)) = oldest else {
            return false;
        };

        self.remove(id);
        self.counters.evictions += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::{
        FetchClient, FetchSessionCache, MIN_EVICTION_AGE_MS, SESSION_PARTITIONS_MAX,
        SessionCounters,
    };
    use types::{MonotonicTime, SeededRng};

    const CONSUMER: FetchClient = FetchClient::Consumer;

    fn at(millis: i64) -> MonotonicTime {
        MonotonicTime(0).plus_millis(millis)
    }

    /// Covers attack S48 of `docs/internals/attacks.md`.
    #[test]
    fn full_session_cache_evicts_only_sessions_unused_for_two_minutes() {
        let mut cache = FetchSessionCache::new(2, SeededRng::new(1));
        let ids = [(); 2].map(|()| cache.insert(at(0), CONSUMER, 1, ()).unwrap());
        cache.get(at(1), ids[0]).unwrap();
        assert_eq!(cache.insert(at(119_999), CONSUMER, 1, ()), None);
        assert!(cache.insert(at(120_000), CONSUMER, 1, ()).is_some());
        assert_eq!(
            ids.map(|id| cache.sessions.contains_key(&id)),
            [true, false]
        );
    }

    /// Covers attack S48 of `docs/internals/attacks.md`.
    #[test]
    fn total_partitions_across_fetch_sessions_are_limited() {
        let mut cache = FetchSessionCache::new(100, SeededRng::new(1));
        cache.consumer_partitions.max = 10;
        let id = cache.insert(at(0), CONSUMER, 4, ()).unwrap();
        cache.insert(at(0), CONSUMER, 5, ()).unwrap();
        assert_eq!(cache.insert(at(0), CONSUMER, 2, ()), None);
        // A session may grow while there is room. Beyond that, the client has to start over.
        assert_eq!(
            [5, 6].map(|partitions| cache.resize(at(0), id, CONSUMER, partitions)),
            [true, false]
        );
        assert_eq!((cache.len(), cache.cached_partitions()), (1, 5));
        // Closing a session, removing its partitions or evicting it frees capacity.
        let other = cache.insert(at(0), CONSUMER, 5, ()).unwrap();
        assert!(cache.resize(at(0), other, CONSUMER, 3));
        assert_eq!(cache.cached_partitions(), 8);
        let later = at(MIN_EVICTION_AGE_MS);
        let last = cache.insert(later, CONSUMER, 1, ()).unwrap();
        assert!(cache.resize(later, last, CONSUMER, 8));
        assert_eq!((cache.len(), cache.cached_partitions()), (1, 8));
        assert_eq!(cache.insert(later, CONSUMER, 11, ()), None);
        assert_eq!(
            cache.take_counters(),
            SessionCounters {
                evictions: 3,
                slot_denials: 0,
                partition_denials: 2
            }
        );
    }

    #[test]
    fn follower_evicts_active_consumer_but_no_client_evicts_active_follower() {
        let follower = FetchClient::Follower { local_replicas: 1 };
        let mut cache = FetchSessionCache::new(3, SeededRng::new(1));
        let ids = [(0, follower), (1, CONSUMER), (2, CONSUMER)]
            .map(|(now_ms, client)| cache.insert(at(now_ms), client, 1, ()).unwrap());
        assert_eq!(cache.insert(at(3), CONSUMER, 1, ()), None);
        assert!(cache.insert(at(4), follower, 1, ()).is_some());
        assert_eq!(
            ids.map(|id| cache.sessions.contains_key(&id)),
            [true, false, true]
        );
        assert!(cache.insert(at(5), follower, 1, ()).is_some());
        assert_eq!(
            [CONSUMER, follower].map(|client| cache.insert(at(6), client, 1, ())),
            [None, None]
        );
        assert_eq!(
            cache.take_counters(),
            SessionCounters {
                evictions: 2,
                slot_denials: 3,
                partition_denials: 0
            }
        );
        assert!(
            cache.insert(at(120_000), CONSUMER, 1, ()).is_some(),
            "an unused follower is evictable"
        );
        assert_eq!(
            (
                cache.consumer_partitions.used,
                cache.follower_partitions.used
            ),
            (1, 2)
        );
    }

    #[test]
    fn follower_partition_limit_is_separate_and_grows_with_local_replicas() {
        let mut cache = FetchSessionCache::new(10, SeededRng::new(1));
        cache.consumer_partitions.max = 2;
        cache.insert(at(0), CONSUMER, 2, ()).unwrap();
        // Pretend that other followers have used up the fixed part of the limit.
        cache.follower_partitions.used = SESSION_PARTITIONS_MAX;
        let follower = |local_replicas| FetchClient::Follower { local_replicas };
        let id = cache.insert(at(0), follower(1), 4, ()).unwrap();
        assert_eq!(cache.insert(at(0), follower(1), 1, ()), None);
        assert!(cache.insert(at(0), follower(2), 1, ()).is_some());
        // A limit that has fallen below the number in use does not end a session that adds nothing.
        assert!(cache.resize(at(0), id, follower(0), 3));
        assert_eq!(
            cache.take_counters(),
            SessionCounters {
                evictions: 0,
                slot_denials: 0,
                partition_denials: 1
            }
        );
    }
}
