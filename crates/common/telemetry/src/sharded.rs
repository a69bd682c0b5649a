//! State that every request updates, with a separate copy for each thread, so that cores do not compete for one cache
//! line. Threads are assigned to the copies in turn, so a copy must still be safe to share.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

const MAX_SHARDS: usize = 64;

/// There are two shards per core, because a node has about as many other busy threads as event loops.
static SHARD_COUNT: LazyLock<usize> = LazyLock::new(|| {
    (2 * std::thread::available_parallelism().map_or(1, usize::from)).min(MAX_SHARDS)
});
static NEXT_SHARD: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static THREAD_SHARD: usize = NEXT_SHARD.fetch_add(1, Ordering::Relaxed) % *SHARD_COUNT;
}

/// A value that shares no cache line with another.
#[derive(Debug)]
#[repr(align(64))]
struct CacheAligned<T>(T);

/// At least two instances of `T`, of which each thread uses one.
#[derive(Debug)]
pub struct Sharded<T>(Box<[CacheAligned<T>]>);

impl<T> Sharded<T> {
    /// Creates each instance by calling `create`.
    pub fn new(mut create: impl FnMut() -> T) -> Self {
        Self((0..*SHARD_COUNT).map(|_| CacheAligned(create())).collect())
    }

    /// Returns the calling thread's instance.
    pub fn local(&self) -> &T {
        &self.0[THREAD_SHARD.with(|shard| *shard)].0
    }

    /// Returns all instances, always in the same order.
    pub fn all(&self) -> impl Iterator<Item = &T> {
        self.0.iter().map(|shard| &shard.0)
    }
}

impl<T: Default> Default for Sharded<T> {
    fn default() -> Self {
        Self::new(T::default)
    }
}

/// A monotonically increasing counter that many threads add to.
#[derive(Debug, Default)]
pub struct ShardedCounter(Sharded<AtomicU64>);

impl ShardedCounter {
    /// Adds to the count.
    pub fn add(&self, by: u64) {
        self.0.local().fetch_add(by, Ordering::Relaxed);
    }

    /// Returns the count of all threads.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0
            .all()
            .map(|count| count.load(Ordering::Relaxed))
            .sum()
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_SHARDS, ShardedCounter};
    use std::sync::atomic::Ordering;

    #[test]
    fn threads_add_to_different_shards_and_all_are_counted() {
        let counter = ShardedCounter::default();
        std::thread::scope(|scope| {
            for _ in 0..MAX_SHARDS {
                scope.spawn(|| counter.add(3));
            }
        });
        assert_eq!(counter.get(), 3 * MAX_SHARDS as u64);
        assert!(
            counter
                .0
                .all()
                .filter(|count| count.load(Ordering::Relaxed) > 0)
                .count()
                > 1
        );
    }
}
