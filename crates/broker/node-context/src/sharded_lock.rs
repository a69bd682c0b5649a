//! A reader-writer lock for data that every request reads and that rarely changes.

use parking_lot::{MappedRwLockReadGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use telemetry::Sharded;

/// A reader-writer lock whose readers on different threads write to different cache lines. A reader locks its thread's
/// shard, and a writer locks all shards. Each shard refers to the one value, except while a writer holds the lock.
pub struct ShardedRwLock<T>(Sharded<RwLock<Option<Arc<T>>>>);

/// Exclusive access to the value of a [`ShardedRwLock`]. Only the first shard refers to the value meanwhile.
pub struct ShardedWriteGuard<'a, T>(Vec<RwLockWriteGuard<'a, Option<Arc<T>>>>);

impl<T> ShardedRwLock<T> {
    /// Creates an unlocked lock.
    pub fn new(value: T) -> Self {
        let value = Arc::new(value);
        Self(Sharded::new(|| RwLock::new(Some(Arc::clone(&value)))))
    }

    /// Locks the value for reading.
    pub fn read(&self) -> MappedRwLockReadGuard<'_, T> {
        RwLockReadGuard::map(self.0.local().read(), |shard| {
            shard.as_deref().expect("a writer restores every shard")
        })
    }

    /// Locks the value for writing.
    pub fn write(&self) -> ShardedWriteGuard<'_, T> {
        let mut shards: Vec<_> = self.0.all().map(|shard| shard.write()).collect();
        for shard in &mut shards[1..] {
            **shard = None;
        }
        ShardedWriteGuard(shards)
    }
}

impl<T> Deref for ShardedWriteGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0[0]
            .as_deref()
            .expect("the first shard keeps the value")
    }
}

impl<T> DerefMut for ShardedWriteGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0[0]
            .as_mut()
            .and_then(Arc::get_mut)
            .expect("only the first shard refers to the value")
    }
}

impl<T> Drop for ShardedWriteGuard<'_, T> {
    fn drop(&mut self) {
        let value: Option<Arc<T>> = (*self.0[0]).clone();
        for shard in &mut self.0[1..] {
            (**shard).clone_from(&value);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ShardedRwLock;

    #[test]
    fn writer_excludes_every_shard_and_its_change_reaches_every_shard() {
        let lock = ShardedRwLock::new(vec![1]);
        for next in [2, 3] {
            let mut guard = lock.write();
            guard.push(next);
            assert!(lock.0.all().all(|shard| shard.try_read().is_none()));
        }
        assert!(
            lock.0
                .all()
                .all(|shard| shard.read().as_deref() == Some(&vec![1, 2, 3]))
        );
        let reading = lock.read();
        assert_eq!(
            (
                reading.len(),
                lock.0.all().filter(|shard| shard.is_locked()).count()
            ),
            (3, 1)
        );
    }
}
