//! On-disk state stores, built on the fjall storage engine, with one database per process and one keyspace per store.
//!
//! A bounded number of changed rows is buffered in memory, which saves writes because most rows change again before
//! they are flushed. If the process is killed, the buffered changes are lost and are replayed from the changelog.

mod memory_budget;
mod store;

use super::shared_store::{SharedStore, WeakSharedStore};
use crate::assignor::TaskOffsetSums;
use crate::error::Error;
use crate::memory::MemoryBudget;
use crate::stores::disk_error::DiskErrorSlot;
use crate::task_id::TaskId;
use fjall::config::PartitioningPolicy;
use fjall::{Database, Keyspace, KeyspaceCreateOptions};
use memory_budget::StoreMemoryBudget;
use parking_lot::Mutex;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use store::{ChangelogProgress, DiskStore};
use streams_dsl::{RowIter, StateStore, StoreChanges};
use types::{Offset, Uuid};

/// A database, which several applications may share.
#[derive(Clone)]
pub(crate) struct StateDatabase {
    database: Database,
    dir: PathBuf,
    budget: Arc<StoreMemoryBudget>,
    /// The bytes that the stores may still write.
    available_disk_bytes: Arc<AtomicU64>,
}

impl StateDatabase {
    pub(crate) fn open(dir: &Path, memory: MemoryBudget) -> Result<StateDatabase, Error> {
        let database = Database::builder(dir)
            .cache_size(memory.block_cache_bytes() as u64)
            .worker_threads(1);
        let database = database.open().map_err(|error| disk_error(dir, &error))?;
        Ok(StateDatabase {
            database,
            dir: dir.to_owned(),
            budget: Arc::new(StoreMemoryBudget::new(memory.rows_bytes())),
            available_disk_bytes: Arc::new(AtomicU64::new(u64::MAX)),
        })
    }

    pub(crate) fn limit_disk_space(&self, available_bytes: u64) {
        self.available_disk_bytes
            .store(available_bytes, Ordering::Relaxed);
    }

    /// Deletes all stores whose names start with `prefix`.
    pub(crate) fn delete_stores_with_prefix(&self, prefix: &str) -> Result<(), Error> {
        for name in self.database.list_keyspace_names() {
            if name.starts_with(prefix) {
                self.database
                    .keyspace(&name, keyspace_options)
                    .and_then(|rows| self.database.delete_keyspace(rows))
                    .map_err(|error| disk_error(&self.dir, &error))?;
            }
        }
        Ok(())
    }

    /// Opens a store's keyspace and returns it with the store's changelog offsets. Existing rows are deleted if they
    /// came from a different topic ID, or if the store's offsets exceed the topic's end offsets, `ends`.
    fn open_keyspace(
        &self,
        name: &str,
        topic: Uuid,
        ends: &[Offset],
    ) -> fjall::Result<(Keyspace, ChangelogProgress)> {
        let mut rows = self.database.keyspace(name, keyspace_options)?;
        let mut progress = match ChangelogProgress::read(&rows)? {
            Some(stored) if stored.is_valid_for(topic, ends) => stored,
            _ => ChangelogProgress {
                topic,
                offsets: Vec::new(),
            },
        };

        // Without valid offsets, nothing shows which changelog records the existing rows reflect.
        if progress.offsets.is_empty() && !rows.is_empty()? {
            tracing::info!(
                "state store {name} does not match its changelog; rebuilding it from the changelog"
            );
            self.database.delete_keyspace(rows)?;
            rows = self.database.keyspace(name, keyspace_options)?;
        }

        progress.offsets.resize(ends.len(), Offset(0));
        Ok((rows, progress))
    }
}

/// The stores of one application.
pub(super) struct DiskStores {
    files: StateDatabase,
    /// The prefix of every store name.
    prefix: String,
    /// The stores that are open.
    open: Mutex<BTreeMap<String, WeakSharedStore<DiskStore>>>,
    disk_error: DiskErrorSlot,
}

impl DiskStores {
    pub(super) fn new(
        files: StateDatabase,
        prefix: String,
        disk_error: &DiskErrorSlot,
    ) -> DiskStores {
        DiskStores {
            files,
            prefix,
            open: Mutex::default(),
            disk_error: disk_error.clone(),
        }
    }

    /// Opens a store that is filled from a topic. `ends` has the end offset of each partition that it reads.
    pub(super) fn open_store(
        &self,
        name: &str,
        topic: Uuid,
        ends: &[Offset],
    ) -> Result<OpenStore, Error> {
        let name = format!("{}{name}", self.prefix);
        let StateDatabase { dir, budget, .. } = &self.files;
        let (rows, progress) = self
            .files
            .open_keyspace(&name, topic, ends)
            .map_err(|error| disk_error(dir, &error))?;

        let store = SharedStore::new(DiskStore::new(
            rows,
            progress,
            budget.clone(),
            Arc::clone(&self.files.available_disk_bytes),
            self.disk_error.clone(),
        ));
        budget.register_store(store.downgrade());
        self.open.lock().insert(name, store.downgrade());

        Ok(OpenStore {
            store,
            partition: 0,
            budget: budget.clone(),
        })
    }

    /// Returns the committed rows of the named store, if that store is open.
    pub(super) fn committed_rows(&self, name: &str) -> Option<Box<dyn StateStore>> {
        let name = format!("{}{name}", self.prefix);
        let store = self.open.lock().get(&name)?.upgrade()?;

        Some(Box::new(store))
    }

    /// Flushes the buffered changes of all open stores.
    pub(super) fn flush(&self) {
        let open: Vec<SharedStore<DiskStore>> = self
            .open
            .lock()
            .values()
            .filter_map(WeakSharedStore::upgrade)
            .collect();
        open.iter().for_each(|store| store.write().flush());
    }

    pub(super) fn task_offset_sums(&self) -> Result<TaskOffsetSums, Error> {
        let StateDatabase { database, dir, .. } = &self.files;
        let mut stored = TaskOffsetSums::new();
        for name in database.list_keyspace_names() {
            let Some(task) = name.strip_prefix(&self.prefix).and_then(read_task) else {
                continue;
            };
            let progress = database
                .keyspace(&name, keyspace_options)
                .and_then(|rows| ChangelogProgress::read(&rows));
            if let Some(progress) = progress.map_err(|error| disk_error(dir, &error))? {
                *stored.entry(task).or_default() += progress.offset_sum();
            }
        }
        Ok(stored)
    }
}

/// A handle to an open store, which tracks the read offset in one partition of the store's topic. A task's store is
/// restored from a single partition, so it has one handle. A global table's store has one handle per partition.
pub(super) struct OpenStore {
    store: SharedStore<DiskStore>,
    partition: usize,
    budget: Arc<StoreMemoryBudget>,
}

impl OpenStore {
    /// Returns a handle to the same rows that tracks another partition's offset.
    pub(super) fn for_partition(&self, partition: usize) -> OpenStore {
        OpenStore {
            store: self.store.clone(),
            partition,
            budget: self.budget.clone(),
        }
    }
}

impl StateStore for OpenStore {
    fn get(&self, key: &[u8]) -> Option<Cow<'_, [u8]>> {
        self.store.get(key)
    }

    fn scan<'a>(&'a self, from: Bound<&[u8]>) -> RowIter<'a> {
        self.store.scan(from)
    }

    fn apply(&mut self, changes: StoreChanges, changelog: Offset) {
        self.store
            .write()
            .apply_for_partition(self.partition, changes, changelog);
        self.budget.enforce();
    }

    fn changelog(&self) -> Offset {
        self.store.read().changelog_offset(self.partition)
    }
}

/// Flushes all committed changes to disk when the task closes.
impl Drop for OpenStore {
    fn drop(&mut self) {
        self.store.write().flush();
    }
}

/// Returns the fjall options for a store's keyspace. They split each file's Bloom filter and index into small blocks.
/// Otherwise the filter of a large file would be one block, which would be evicted from the block cache and read again
/// on every lookup.
fn keyspace_options() -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default()
        .filter_block_partitioning_policy(PartitioningPolicy::all(true))
        .index_block_partitioning_policy(PartitioningPolicy::all(true))
}

fn disk_error(dir: &Path, error: &fjall::Error) -> Error {
    let dir = dir.display();
    Error::State(format!(
        "cannot use the state in {dir}: {error}; check its disk and permissions. Deleting the directory instead \
         restores the state from changelogs, and loses any store that has none"
    ))
}

/// Parses the task ID from a store name such as `0_3/counts`.
fn read_task(name: &str) -> Option<TaskId> {
    let (task, _) = name.split_once('/')?;
    let (subtopology, partition) = task.split_once('_')?;
    Some(TaskId {
        subtopology: subtopology.parse().ok()?,
        partition: partition.parse().ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::{
        DiskErrorSlot, DiskStores, MemoryBudget, Offset, StateDatabase, StateStore, StoreChanges,
        Uuid,
    };
    use test_util::TempDir;

    /// Three stores share one memory limit. Each in turn is filled with more data than the limit allows, and then goes
    /// idle.
    #[test]
    fn stores_share_memory_limit_without_losing_rows() {
        let (scratch, memory) = (
            TempDir::new("budget"),
            MemoryBudget {
                bytes_max: 256 * 1024,
                threads: 1,
            },
        );
        let files = StateDatabase::open(&scratch, memory).expect("the database should open");
        let disk = DiskStores::new(files.clone(), String::new(), &DiskErrorSlot::default());
        let mut stores = ["a", "b", "c"].map(|name| {
            disk.open_store(name, Uuid::ONE, &[Offset(0)])
                .expect("the store should open")
        });
        for store in &mut stores {
            for key in 0..=u8::MAX {
                let mut changes = StoreChanges::default();
                changes.rows.insert(&[key], Some(&[key; 1024]));
                store.apply(changes, Offset(i64::from(key) + 1));
                assert!(
                    files.budget.used_bytes() <= memory.rows_bytes(),
                    "{} bytes",
                    files.budget.used_bytes()
                );
            }
        }
        let has_all = |store: &dyn StateStore| {
            (0..=u8::MAX).all(|key| store.get(&[key]).as_deref() == Some(&[key; 1024]))
        };
        assert!(stores.iter().all(|store| has_all(store)));
        assert!(files.budget.used_bytes() > 0);
        drop(stores);
        assert_eq!(files.budget.used_bytes(), 0);
    }
}
