//! The memory budget for the key-value data that stores keep in memory. All stores in a database share it, so a busy
//! store may use whatever the other stores are not using.

use super::store::DiskStore;
use crate::stores::shared_store::WeakSharedStore;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

pub(super) struct StoreMemoryBudget {
    bytes_max: usize,
    bytes: AtomicUsize,
    stores: Mutex<Vec<WeakSharedStore<DiskStore>>>,
}

impl StoreMemoryBudget {
    pub(super) fn new(bytes_max: usize) -> StoreMemoryBudget {
        StoreMemoryBudget {
            bytes_max,
            bytes: AtomicUsize::new(0),
            stores: Mutex::default(),
        }
    }

    /// Registers a store with the budget, and unregisters any stores that have been closed.
    pub(super) fn register_store(&self, store: WeakSharedStore<DiskStore>) {
        let mut stores = self.stores.lock();
        stores.retain(WeakSharedStore::is_open);
        stores.push(store);
    }

    /// Records that a store's memory use changed from `before` to `now` bytes.
    pub(super) fn record_usage(&self, before: usize, now: usize) {
        self.bytes.fetch_add(now, Ordering::Relaxed);
        self.bytes.fetch_sub(before, Ordering::Relaxed);
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Shrinks the largest stores until the total fits the budget. The caller must not hold any store's lock.
    pub(super) fn enforce(&self) {
        while self.used_bytes() > self.bytes_max {
            let open: Vec<_> = self
                .stores
                .lock()
                .iter()
                .filter_map(WeakSharedStore::upgrade)
                .collect();
            let Some(largest) = open.iter().max_by_key(|store| store.read().memory_bytes()) else {
                return;
            };

            let has_freed_memory = largest.write().free_memory();
            if !has_freed_memory {
                return;
            }
        }
    }
}
