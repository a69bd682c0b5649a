//! A cache bounded by size in bytes. The first caller loads a value, and concurrent callers wait for that load.
//!
//! Consumers read sequentially, so the most recently used value is often the least needed. Readers therefore report
//! when they are done with a value, and such values are evicted first. A prefetched value never displaces one that is
//! being read; otherwise concurrent readers would evict each other's chunks and fetch each many times.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::OnceCell;

/// Number of lookups of other keys after which a value counts as abandoned. A fetch does about four lookups per
/// partition.
const ABANDONED_AFTER: u64 = 512;

/// A cache of recently used values.
#[derive(Debug)]
pub(crate) struct Cache<K, V> {
    bytes_max: usize,
    state: Mutex<State<K, V>>,
}

#[derive(Debug)]
struct State<K, V> {
    slots: BTreeMap<K, Slot<V>>,
    bytes: usize,
    uses: u64,
}

#[derive(Debug)]
struct Slot<V> {
    cell: Arc<OnceCell<V>>,
    bytes: usize,
    used: u64,
    need: EvictionPriority,
}

/// Eviction priority of a value. The least needed values are evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EvictionPriority {
    /// The last reader is done with the value.
    Spent,
    /// The last reader has reached the end of the value, but may go back a little.
    Passed,
    /// The value was prefetched and may be read soon.
    Ahead,
    /// The value is being read.
    InUse,
}

impl<K: Ord + Clone, V> Cache<K, V> {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, state: Mutex::new(State { slots: BTreeMap::new(), bytes: 0, uses: 0 }) }
    }

    /// Returns the cell for a value of size `bytes`, which is empty if the value must be loaded.
    ///
    /// Makes room by evicting abandoned values first and then the least needed. The new value is kept until the next
    /// one is requested, even if it is larger than the cache.
    pub(crate) fn slot(&self, key: &K, bytes: usize) -> Arc<OnceCell<V>> {
        let mut state = self.state.lock();
        state.uses += 1;
        let used = state.uses;
        if let Some(slot) = state.slots.get_mut(key) {
            (slot.used, slot.need) = (used, EvictionPriority::InUse);
            return Arc::clone(&slot.cell);
        }
        self.drop_spent(&mut state, bytes);
        let room = self.bytes_max.saturating_sub(bytes);
        state.evict(room, |slot| used - slot.used > ABANDONED_AFTER);
        state.evict(room, |_| true);
        state.insert(key, bytes, EvictionPriority::InUse)
    }

    /// Returns a cell for a value to prefetch, or `None` if it is already cached or values in use leave no room.
    pub(crate) fn slot_ahead(&self, key: &K, bytes: usize) -> Option<Arc<OnceCell<V>>> {
        let mut state = self.state.lock();
        let (room, now) = (self.bytes_max.checked_sub(bytes)?, state.uses);
        if let Some(slot) = state.slots.get_mut(key) {
            (slot.used, slot.need) = (now, slot.need.max(EvictionPriority::Ahead));
            return None;
        }
        self.drop_spent(&mut state, bytes);
        state.evict(room, |slot| now - slot.used > ABANDONED_AFTER);
        (state.bytes <= room).then(|| state.insert(key, bytes, EvictionPriority::Ahead))
    }

    /// Lowers the priority of a value to at most `need`.
    pub(crate) fn lower(&self, key: &K, need: EvictionPriority) {
        if let Some(slot) = self.state.lock().slots.get_mut(key) {
            slot.need = slot.need.min(need);
        }
    }

    /// Evicts spent values, which are kept for other readers only while the cache, plus `bytes`, is at most one third
    /// full.
    fn drop_spent(&self, state: &mut State<K, V>, bytes: usize) {
        state.evict((self.bytes_max / 3).saturating_sub(bytes), |slot| slot.need == EvictionPriority::Spent);
    }

    /// Returns the total size in bytes of cached and loading values.
    pub(crate) fn bytes(&self) -> usize {
        self.state.lock().bytes
    }
}

impl<K: Ord + Clone, V> State<K, V> {
    /// Evicts values for which `may_go` is true, least needed and oldest first, until at most `bytes_max` bytes remain.
    fn evict(&mut self, bytes_max: usize, may_go: impl Fn(&Slot<V>) -> bool) {
        while self.bytes > bytes_max {
            let oldest =
                self.slots.iter().filter(|(_, slot)| may_go(slot)).min_by_key(|(_, slot)| (slot.need, slot.used));
            let Some(slot) = oldest.map(|(key, _)| key.clone()).and_then(|key| self.slots.remove(&key)) else { break };
            self.bytes -= slot.bytes;
        }
    }

    fn insert(&mut self, key: &K, bytes: usize, need: EvictionPriority) -> Arc<OnceCell<V>> {
        let cell = Arc::new(OnceCell::new());
        self.bytes += bytes;
        self.slots.insert(key.clone(), Slot { cell: Arc::clone(&cell), bytes, used: self.uses, need });
        cell
    }
}

#[cfg(test)]
mod tests {
    use super::{Cache, EvictionPriority};

    #[test]
    fn oldest_values_are_evicted_first_within_size_limit() {
        let cache: Cache<u8, u8> = Cache::new(100);
        for key in 0..4 {
            cache.slot(&key, 25).set(key).unwrap();
        }
        assert_eq!(cache.slot(&0, 25).get(), Some(&0), "used again");
        cache.slot(&9, 50).set(9).unwrap();
        assert_eq!(cache.bytes(), 100);
        let kept = |key| cache.slot(&key, 1).initialized();
        assert!(kept(0) && kept(9) && !kept(1));
        assert!(cache.slot(&7, 1000).get().is_none());
        assert_eq!(cache.bytes(), 1000, "one that is larger than all stands alone");
    }

    /// Simulates interleaved readers that each read their chunks in four parts and prefetch two chunks. Returns the
    /// average loads per chunk and the peak cache size.
    fn loads_of(readers: u8) -> (f64, usize) {
        const CHUNKS: u8 = 20;
        let cache: Cache<(u8, u8), ()> = Cache::new(120);
        let (mut loads, mut bytes) = (0, 0);
        for (chunk, part) in (0..CHUNKS).flat_map(|chunk| (0..4).map(move |part| (chunk, part))) {
            for reader in 0..readers {
                let ahead = (chunk + 1..CHUNKS).take(2);
                let wanted = cache.slot(&(reader, chunk), 10);
                let cells = ahead.filter_map(|chunk| cache.slot_ahead(&(reader, chunk), 10)).chain([wanted]);
                loads += cells.filter(|cell| cell.set(()).is_ok()).map(|_| 1_u32).sum::<u32>();
                bytes = bytes.max(cache.bytes());
                if part == 3 {
                    cache.lower(&(reader, chunk), EvictionPriority::Spent);
                }
            }
        }
        (f64::from(loads) / f64::from(readers) / f64::from(CHUNKS), bytes)
    }

    #[test]
    fn one_reader_uses_a_third_of_cache_and_many_do_not_thrash() {
        assert_eq!(loads_of(1), (1.0, 40));
        assert_eq!(loads_of(4), (1.0, 120));
        let (loads, bytes) = loads_of(10);
        assert!(loads < 1.5 && bytes == 120, "{loads} loads of each chunk, {bytes} bytes");
    }
}
