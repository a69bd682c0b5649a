//! The state stores of a process, on disk or in memory. Their contents are kept when a task is revoked and assigned
//! again.
//!
//! A store on disk writes its changelog offset atomically with its rows. After a kill or a power loss, the store
//! therefore reflects some earlier commit, and only later changelog records have to be replayed.
//!
//! [`StateStore`] methods return no errors, because operators could not handle them. Disk errors are recorded in this
//! module instead. [`StoreManager::check_disk_error`] runs before every commit, so no result computed from a failed
//! read is published.

mod disk;
mod disk_error;
mod shared_store;

use crate::assignor::TaskOffsetSums;
use crate::error::Error;
use crate::memory::MemoryBudget;
use crate::task_id::TaskId;
pub(crate) use disk::StateDatabase;
use disk::{DiskStores, OpenStore};
use disk_error::DiskErrorSlot;
use parking_lot::Mutex;
use shared_store::SharedStore;
use std::collections::BTreeMap;
use std::path::Path;
use streams_dsl::{MemoryStore, StateStore};
use types::{Offset, Uuid};

/// A task ID and a store name.
type TaskStoreName = (TaskId, String);

pub(crate) struct StoreManager {
    backend: StoreBackend,
    disk_error: DiskErrorSlot,
}

enum StoreBackend {
    Disk(DiskStores),
    Memory(Mutex<BTreeMap<TaskStoreName, (Uuid, SharedStore<MemoryStore>)>>),
}

impl StoreManager {
    pub(crate) fn in_memory() -> StoreManager {
        StoreManager {
            backend: StoreBackend::Memory(Mutex::default()),
            disk_error: DiskErrorSlot::default(),
        }
    }

    /// Opens or creates the stores in a directory.
    pub(crate) fn on_disk(dir: &Path, memory: MemoryBudget) -> Result<StoreManager, Error> {
        Ok(StoreManager::in_shared_database(
            StateDatabase::open(dir, memory)?,
            String::new(),
        ))
    }

    /// Creates a store manager that keeps its stores in a database shared with other applications. All of its store
    /// names start with `prefix`.
    pub(crate) fn in_shared_database(files: StateDatabase, prefix: String) -> StoreManager {
        let disk_error = DiskErrorSlot::default();
        StoreManager {
            backend: StoreBackend::Disk(DiskStores::new(files, prefix, &disk_error)),
            disk_error,
        }
    }

    /// Opens a task's store. Discards the store's existing contents if they do not match the changelog, that is, if the
    /// changelog's topic ID has changed or the store's offset is beyond the changelog's end offset `end`.
    pub(crate) fn open(
        &self,
        task: TaskId,
        store: &str,
        changelog: Uuid,
        end: Offset,
    ) -> Result<Box<dyn StateStore>, Error> {
        match &self.backend {
            StoreBackend::Disk(disk) => {
                let name = format!("{task}/{store}");
                Ok(Box::new(disk.open_store(&name, changelog, &[end])?))
            }
            StoreBackend::Memory(stores) => {
                let mut stores = stores.lock();
                let (stored_changelog, rows) = stores.entry((task, store.to_owned())).or_default();

                let is_stale = *stored_changelog != changelog || rows.changelog() > end;
                if is_stale {
                    *stored_changelog = changelog;
                    *rows = SharedStore::default();
                }
                Ok(Box::new(rows.clone()))
            }
        }
    }

    /// Opens a global table's store. Discards the store's existing contents if they do not match the table's topic,
    /// that is, if the topic ID has changed or one of the store's offsets is beyond its partition's end offset in
    /// `ends`.
    pub(crate) fn open_global(
        &self,
        store: &str,
        topic: Uuid,
        ends: &[Offset],
    ) -> Result<GlobalStore, Error> {
        let backend = match &self.backend {
            StoreBackend::Disk(disk) => {
                let name = format!("global/{store}");
                GlobalStoreBackend::Disk(disk.open_store(&name, topic, ends)?)
            }
            StoreBackend::Memory(_) => GlobalStoreBackend::Memory(SharedStore::default()),
        };
        Ok(GlobalStore(backend))
    }

    /// Flushes the stores' buffered changes to disk.
    pub(crate) fn flush(&self) {
        if let StoreBackend::Disk(disk) = &self.backend {
            disk.flush();
        }
    }

    /// Returns the sum of the changelog offsets of each task that has local state.
    pub(crate) fn task_offset_sums(&self) -> Result<TaskOffsetSums, Error> {
        match &self.backend {
            StoreBackend::Disk(disk) => disk.task_offset_sums(),
            StoreBackend::Memory(stores) => {
                let mut stored = TaskOffsetSums::new();
                for ((task, _), (_, store)) in stores.lock().iter() {
                    *stored.entry(*task).or_default() += store.changelog().0;
                }
                Ok(stored)
            }
        }
    }

    /// Returns the committed rows of a task's store, or `None` if the store is not open.
    pub(crate) fn committed_rows(&self, task: TaskId, store: &str) -> Option<Box<dyn StateStore>> {
        match &self.backend {
            StoreBackend::Disk(disk) => disk.committed_rows(&format!("{task}/{store}")),
            StoreBackend::Memory(stores) => {
                let stores = stores.lock();
                let (_, rows) = stores.get(&(task, store.to_owned()))?;

                Some(Box::new(rows.clone()))
            }
        }
    }

    /// Returns the first disk error that occurred, if any. Values read from the stores after such an error may be
    /// wrong.
    pub(crate) fn check_disk_error(&self) -> Result<(), Error> {
        self.disk_error
            .get()
            .map_or(Ok(()), |reason| Err(Error::State(reason.clone())))
    }
}

/// The rows of a global table, from all partitions of its topic.
pub(crate) struct GlobalStore(GlobalStoreBackend);

enum GlobalStoreBackend {
    Disk(OpenStore),
    Memory(SharedStore<MemoryStore>),
}

impl GlobalStore {
    /// Returns a handle for applying the records of one partition to this store. All handles share the same data, but
    /// each tracks the offset of its own partition.
    pub(crate) fn for_partition(&self, partition: usize) -> Box<dyn StateStore> {
        match &self.0 {
            GlobalStoreBackend::Disk(store) => Box::new(store.for_partition(partition)),
            GlobalStoreBackend::Memory(store) => Box::new(store.clone()),
        }
    }

    /// Returns the offset at which to resume reading a partition after the store is opened.
    pub(crate) fn resume_offset(&self, partition: usize) -> Offset {
        match &self.0 {
            GlobalStoreBackend::Disk(store) => store.for_partition(partition).changelog(),
            GlobalStoreBackend::Memory(_) => Offset(0),
        }
    }

    pub(crate) fn rows(&self) -> &dyn StateStore {
        match &self.0 {
            GlobalStoreBackend::Disk(store) => store,
            GlobalStoreBackend::Memory(store) => store,
        }
    }
}

#[cfg(test)]
mod tests;
