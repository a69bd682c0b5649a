//! A cache bounded by size in bytes. The first caller loads a value, and concurrent callers wait for that load.
//!
//! Plain LRU eviction fits poorly, because consumers read sequentially and rarely need the chunk that they have just
//! finished. Readers therefore report when they are done with a value, and such values are evicted first.
//!
//! A prefetched value never displaces one that is being read. Otherwise, concurrent readers would evict each other's
//! chunks and download each chunk many times.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::OnceCell;

/// A cached value becomes stale, and is evicted first, if none of this many consecutive cache lookups has used it. For
/// comparison, one fetch makes about four lookups per partition.
const STALE_AFTER_LOOKUPS: u64 = 512;

/// A cache of recently used values.
#[derive(Debug)]
pub(crate) struct Cache<K, V> {
    bytes_max: usize,
    state: Mutex<State<K, V>>,
}

#[derive(Debug)]
struct State<K, V> {
    entries: BTreeMap<K, CacheEntry<V>>,
    bytes: usize,
    lookup_count: u64,
}

#[derive(Debug)]
struct CacheEntry<V> {
    cell: Arc<OnceCell<V>>,
    bytes: usize,
    last_used: u64,
    priority: EvictionPriority,
}

/// Eviction priority of a value. The least needed values are evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum EvictionPriority {
    /// The value's most recent reader has finished with it.
    Consumed,
    /// The most recent reader has reached the end of the value, but its next fetch may read the last part again.
    ReadToEnd,
    /// The value was prefetched and may be read soon.
    Prefetched,
    /// The value is being read.
    InUse,
}

impl<K: Ord + Clone, V> Cache<K, V> {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            state: Mutex::new(State {
                entries: BTreeMap::new(),
                bytes: 0,
                lookup_count: 0,
            }),
        }
    }

    /// Returns the cell that holds the value for `key`. The cell is empty if the value still has to be loaded. `bytes`
    /// is the value's size.
    ///
    /// To make room, evicts stale values first (see `STALE_AFTER_LOOKUPS`) and then values in order of
    /// `EvictionPriority`. A value larger than the whole cache is still kept until the next value is requested.
    pub(crate) fn get_or_insert(&self, key: &K, bytes: usize) -> Arc<OnceCell<V>> {
        let mut state = self.state.lock();
        state.lookup_count += 1;
        let now = state.lookup_count;

        if let Some(entry) = state.entries.get_mut(key) {
            entry.last_used = now;
            entry.priority = EvictionPriority::InUse;
            return Arc::clone(&entry.cell);
        }

        let budget = self.bytes_max.saturating_sub(bytes);
        self.evict_consumed(&mut state, bytes);
        state.evict_stale(budget);
        state.evict(budget, |_| true);

        state.insert(key, bytes, EvictionPriority::InUse)
    }

    /// Reserves a cell for a value that is about to be prefetched. Returns `None` if the value is already cached, or if
    /// it would fit only by evicting values that are being read.
    pub(crate) fn reserve_for_prefetch(&self, key: &K, bytes: usize) -> Option<Arc<OnceCell<V>>> {
        let mut state = self.state.lock();
        let budget = self.bytes_max.checked_sub(bytes)?;
        let now = state.lookup_count;

        if let Some(entry) = state.entries.get_mut(key) {
            entry.last_used = now;
            entry.priority = entry.priority.max(EvictionPriority::Prefetched);
            return None;
        }

        self.evict_consumed(&mut state, bytes);
        state.evict_stale(budget);
        if state.bytes > budget {
            return None;
        }

        Some(state.insert(key, bytes, EvictionPriority::Prefetched))
    }

    /// Lowers the priority of a value to at most `priority`.
    pub(crate) fn lower_priority(&self, key: &K, priority: EvictionPriority) {
        if let Some(entry) = self.state.lock().entries.get_mut(key) {
            entry.priority = entry.priority.min(priority);
        }
    }

    /// Makes room for `bytes` more bytes by evicting values that their readers have finished with. Other readers may
    /// still need those values, so eviction stops once the cache, including the new bytes, is at most one third full.
    fn evict_consumed(&self, state: &mut State<K, V>, bytes: usize) {
        let budget = (self.bytes_max / 3).saturating_sub(bytes);
        state.evict(budget, |entry| entry.priority == EvictionPriority::Consumed);
    }

    /// Returns the total size in bytes of cached and loading values.
    pub(crate) fn size_bytes(&self) -> usize {
        self.state.lock().bytes
    }
}

impl<K: Ord + Clone, V> State<K, V> {
    /// Evicts stale values until at most `bytes_max` bytes remain.
    fn evict_stale(&mut self, bytes_max: usize) {
        let now = self.lookup_count;
        self.evict(bytes_max, |entry| {
            now - entry.last_used > STALE_AFTER_LOOKUPS
        });
    }

    /// Evicts values that pass `may_evict`, least needed and oldest first, until at most `bytes_max` bytes remain.
    fn evict(&mut self, bytes_max: usize, may_evict: impl Fn(&CacheEntry<V>) -> bool) {
        while self.bytes > bytes_max {
            let victim = self
                .entries
                .iter()
                .filter(|(_, entry)| may_evict(entry))
                .min_by_key(|(_, entry)| (entry.priority, entry.last_used));
            let Some((key, entry)) = victim else {
                break;
            };

            let key = key.clone();
            self.bytes -= entry.bytes;
            self.entries.remove(&key);
        }
    }

    fn insert(&mut self, key: &K, bytes: usize, priority: EvictionPriority) -> Arc<OnceCell<V>> {
        let cell = Arc::new(OnceCell::new());
        self.bytes += bytes;
        self.entries.insert(
            key.clone(),
            CacheEntry {
                cell: Arc::clone(&cell),
                bytes,
                last_used: self.lookup_count,
                priority,
            },
        );
        cell
    }
}

#[cfg(test)]
mod tests {
    use super::{Cache, EvictionPriority};

    #[test]
    fn full_cache_evicts_least_recently_used_values_first() {
        let cache: Cache<u8, u8> = Cache::new(100);
        for key in 0..4 {
            cache.get_or_insert(&key, 25).set(key).unwrap();
        }
        assert_eq!(
            cache.get_or_insert(&0, 25).get(),
            Some(&0),
            "the value should still be cached"
        );
        cache.get_or_insert(&9, 50).set(9).unwrap();
        assert_eq!(cache.size_bytes(), 100);
        let is_cached = |key| cache.get_or_insert(&key, 1).initialized();
        assert!(is_cached(0) && is_cached(9) && !is_cached(1));
        assert!(cache.get_or_insert(&7, 1000).get().is_none());
        assert_eq!(
            cache.size_bytes(),
            1000,
            "a value larger than the cache should evict all others"
        );
    }

    /// Simulates `readers` interleaved readers. Each reads every chunk in four parts and prefetches the next two
    /// chunks. Returns how many times a chunk was loaded on average, and the peak cache size.
    fn simulate_readers(readers: u8) -> (f64, usize) {
        const CHUNK_COUNT: u8 = 20;
        let cache: Cache<(u8, u8), ()> = Cache::new(120);
        let (mut loads, mut bytes) = (0, 0);
        for (chunk, part) in
            (0..CHUNK_COUNT).flat_map(|chunk| (0..4).map(move |part| (chunk, part)))
        {
            for reader in 0..readers {
                let next_chunks = (chunk + 1..CHUNK_COUNT).take(2);
                let requested = cache.get_or_insert(&(reader, chunk), 10);
                let cells = next_chunks
                    .filter_map(|chunk| cache.reserve_for_prefetch(&(reader, chunk), 10))
                    .chain([requested]);
                loads += cells
                    .filter(|cell| cell.set(()).is_ok())
                    .map(|_| 1_u32)
                    .sum::<u32>();
                bytes = bytes.max(cache.size_bytes());
                if part == 3 {
                    cache.lower_priority(&(reader, chunk), EvictionPriority::Consumed);
                }
            }
        }
        (
            f64::from(loads) / f64::from(readers) / f64::from(CHUNK_COUNT),
            bytes,
        )
    }

    #[test]
    fn interleaved_readers_rarely_load_a_chunk_twice() {
        assert_eq!(simulate_readers(1), (1.0, 40));
        assert_eq!(simulate_readers(4), (1.0, 120));
        let (loads, bytes) = simulate_readers(10);
        assert!(
            loads < 1.5 && bytes == 120,
            "{loads} loads of each chunk, {bytes} bytes"
        );
    }
}
