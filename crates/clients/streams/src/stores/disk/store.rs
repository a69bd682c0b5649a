//! An on-disk state store that keeps its most recently changed entries in memory.
//!
//! A flush writes the changes to sorted files, which the fjall storage engine adds to the store atomically. This
//! bypasses fjall's journal, so there is no journal to replay at startup. Each flush also writes a special entry that
//! records the changelog offsets of the flushed data.

use super::memory_budget::StoreMemoryBudget;
use crate::stores::disk_error::DiskErrorSlot;
use fjall::{Keyspace, Slice};
use std::borrow::Cow;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use streams_dsl::{Bytes, RowIter, RowMap, StateStore, StoreChanges, overlay};
use types::{Offset, Uuid};

/// The store is flushed when its unflushed changes reach this many changelog records or `MAX_UNFLUSHED_BYTES` bytes.
/// This limits how much of the changelog must be replayed after a crash.
const MAX_UNFLUSHED_RECORDS: i64 = 300_000;
const MAX_UNFLUSHED_BYTES: usize = 64 * 1024 * 1024;
/// If the LSM tree has at least this many level-0 files after a flush, the flush also runs a major compaction.
const MAX_UNCOMPACTED_FILES: usize = 64;
/// A byte that is prepended to every record key on disk, because Kafka allows empty keys but fjall does not.
const ROW_KEY_PREFIX: u8 = 0;
/// The key of the [`ChangelogProgress`] row, which sorts after all other rows.
const CHANGELOG_PROGRESS_KEY: &[u8] = &[1];
/// Maximum key length: fjall stores it in 16 bits, and [`ROW_KEY_PREFIX`] takes one byte.
const KEY_BYTES_MAX: usize = u16::MAX as usize - 1;

/// A store's position in the topic that it is restored from.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct ChangelogProgress {
    pub(super) topic: Uuid,
    /// For each partition, the offset of the first record not yet in the store.
    pub(super) offsets: Vec<Offset>,
}

impl ChangelogProgress {
    /// Reads the stored progress, or returns `None` if nothing has been flushed yet.
    pub(super) fn read(rows: &Keyspace) -> fjall::Result<Option<ChangelogProgress>> {
        let Some(bytes) = rows.get(CHANGELOG_PROGRESS_KEY)? else {
            return Ok(None);
        };
        let Some((topic, rest)) = bytes.split_first_chunk() else {
            return Ok(None);
        };
        let (offsets, _) = rest.as_chunks();

        Ok(Some(ChangelogProgress {
            topic: Uuid::from_bytes(*topic),
            offsets: offsets
                .iter()
                .map(|offset| Offset(i64::from_be_bytes(*offset)))
                .collect(),
        }))
    }

    fn to_bytes(&self) -> Vec<u8> {
        let offsets = self
            .offsets
            .iter()
            .flat_map(|offset| offset.0.to_be_bytes());
        self.topic.to_bytes().into_iter().chain(offsets).collect()
    }

    /// Returns whether the stored offsets are still usable: they must refer to the topic with ID `topic`, and must not
    /// exceed its end offsets `ends`.
    pub(super) fn is_valid_for(&self, topic: Uuid, ends: &[Offset]) -> bool {
        self.topic == topic
            && self.offsets.len() <= ends.len()
            && self
                .offsets
                .iter()
                .zip(ends)
                .all(|(offset, end)| offset <= end)
    }

    pub(super) fn offset_sum(&self) -> i64 {
        self.offsets.iter().map(|offset| offset.0).sum()
    }
}

pub(super) struct DiskStore {
    rows: Keyspace,
    /// The changelog offsets that the store has reached, including unflushed changes.
    progress: ChangelogProgress,
    flushed_progress: ChangelogProgress,
    /// All keys that sort before this key are deleted. `flushed_deleted_below` holds the value of this field as of the
    /// last flush.
    deleted_below: Vec<u8>,
    flushed_deleted_below: Vec<u8>,
    /// Committed changes that have not been flushed.
    unflushed_changes: RowMap,
    /// Total size of the unflushed changes in bytes, including overwritten ones.
    applied_bytes: usize,
    /// The most recently flushed changes, kept as a read cache.
    read_cache: RowMap,
    /// The memory use last reported to the budget, in bytes.
    memory_bytes: usize,
    budget: Arc<StoreMemoryBudget>,
    /// The bytes that all stores of the database may still write.
    available_disk_bytes: Arc<AtomicU64>,
    disk_error: DiskErrorSlot,
}

impl DiskStore {
    pub(super) fn new(
        rows: Keyspace,
        progress: ChangelogProgress,
        budget: Arc<StoreMemoryBudget>,
        available_disk_bytes: Arc<AtomicU64>,
        disk_error: DiskErrorSlot,
    ) -> DiskStore {
        DiskStore {
            rows,
            flushed_progress: progress.clone(),
            progress,
            deleted_below: Vec::new(),
            flushed_deleted_below: Vec::new(),
            unflushed_changes: RowMap::default(),
            applied_bytes: 0,
            read_cache: RowMap::default(),
            memory_bytes: 0,
            budget,
            available_disk_bytes,
            disk_error,
        }
    }

    pub(super) fn changelog_offset(&self, partition: usize) -> Offset {
        self.progress.offsets[partition]
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Applies changes that were read from `partition`, and advances the store's offset for that partition to `offset`.
    pub(super) fn apply_for_partition(
        &mut self,
        partition: usize,
        changes: StoreChanges,
        offset: Offset,
    ) {
        let StoreChanges {
            deleted_below,
            rows,
        } = changes;
        if deleted_below > self.deleted_below {
            self.deleted_below = deleted_below;
        }

        for (key, value) in rows.iter() {
            self.unflushed_changes.insert(key, value);
            self.applied_bytes += key.len() + value.map_or(0, <[u8]>::len);
        }
        self.progress.offsets[partition] = offset;

        let unflushed_records = self.progress.offset_sum() - self.flushed_progress.offset_sum();
        if unflushed_records > MAX_UNFLUSHED_RECORDS || self.applied_bytes > MAX_UNFLUSHED_BYTES {
            self.flush();
        }
        self.count_memory();
    }

    /// Frees memory, starting with rows that are already on disk. Returns `false` if there is nothing to free.
    pub(super) fn free_memory(&mut self) -> bool {
        if self.read_cache.is_empty() {
            self.flush();
        }

        let freed = std::mem::take(&mut self.read_cache);
        self.count_memory();
        !freed.is_empty()
    }

    /// Atomically writes the unflushed changes and the changelog offsets to disk. If the write fails, the changes stay
    /// in memory.
    pub(super) fn flush(&mut self) {
        let is_flushed =
            self.unflushed_changes.is_empty() && self.progress == self.flushed_progress;
        if is_flushed || self.disk_error.get().is_some() {
            return;
        }

        let ingested = self.ingest_unflushed();
        if self.ok_or_record_error(ingested).is_some() {
            self.read_cache = std::mem::take(&mut self.unflushed_changes);
            self.applied_bytes = 0;
            self.flushed_progress.clone_from(&self.progress);
            self.flushed_deleted_below.clone_from(&self.deleted_below);
            self.count_memory();
        }
    }

    /// Claims disk space for `bytes`. Returns false if they do not fit.
    fn try_claim(&self, bytes: u64) -> bool {
        let subtract = |available: u64| available.checked_sub(bytes);
        self.available_disk_bytes
            .try_update(Ordering::Relaxed, Ordering::Relaxed, subtract)
            .is_ok()
    }

    /// Writes the unflushed changes and the changelog offsets to disk in one ingestion, and compacts the store if it
    /// has too many files.
    fn ingest_unflushed(&self) -> fjall::Result<()> {
        if !self.try_claim(self.applied_bytes as u64) {
            let reason = "its disk is nearly full; free some space";
            return Err(std::io::Error::new(std::io::ErrorKind::StorageFull, reason).into());
        }

        let changes = self.changes_to_write();

        // Ingestion needs ascending keys. The deleted range sorts before the changes, and the progress row after
        // them.
        let mut files = self.rows.start_ingestion()?;
        if self.deleted_below > self.flushed_deleted_below {
            let start = encode_row_key(&self.flushed_deleted_below)?;
            let end = encode_row_key(&self.deleted_below)?;
            for row in self.rows.range(start..end) {
                files.write_tombstone(row.key()?)?;
            }
        }
        for (key, value) in changes {
            let key = Slice::from(&encode_row_key(key)?[..]);
            match value {
                Some(value) => files.write(key, value)?,
                None => files.write_tombstone(key)?,
            }
        }
        files.write(CHANGELOG_PROGRESS_KEY, self.progress.to_bytes())?;
        files.finish()?;

        // A major compaction copies the whole store. Without space for that, a later flush tries again.
        if self.rows.l0_table_count() >= MAX_UNCOMPACTED_FILES
            && self.try_claim(self.rows.disk_space())
        {
            self.rows.major_compact()
        } else {
            Ok(())
        }
    }

    /// Returns the unflushed changes that must reach the disk, in key order.
    fn changes_to_write(&self) -> Vec<(&[u8], Option<&[u8]>)> {
        let mut changes = Vec::new();
        for (key, value) in self.unflushed_changes.iter() {
            let is_in_deleted_range = key < &self.deleted_below[..];
            // A key that exceeds the maximum length can never have been written to disk, so it needs no tombstone.
            let is_needless_tombstone = value.is_none() && key.len() > KEY_BYTES_MAX;
            if !is_in_deleted_range && !is_needless_tombstone {
                changes.push((key, value));
            }
        }

        changes.sort_unstable_by_key(|(key, _)| *key);
        changes
    }

    fn count_memory(&mut self) {
        let current_bytes = self.unflushed_changes.memory_bytes() + self.read_cache.memory_bytes();
        self.budget.record_usage(self.memory_bytes, current_bytes);
        self.memory_bytes = current_bytes;
    }

    /// Unwraps the result of a disk operation. If the operation failed, saves the error so that it is reported before
    /// the next commit, and returns `None`.
    fn ok_or_record_error<T>(&self, outcome: fjall::Result<T>) -> Option<T> {
        let reason = match outcome {
            Ok(value) => return Some(value),
            Err(fjall::Error::Io(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        self.disk_error.get_or_init(|| {
            format!(
                "cannot read or write state store {}: {reason}",
                &**self.rows.name()
            )
        });
        None
    }
}

/// Encodes a key for storage on disk.
fn encode_row_key(key: &[u8]) -> fjall::Result<Bytes> {
    if key.len() > KEY_BYTES_MAX {
        let reason = format!(
            "a key has {} bytes, but on-disk stores allow at most {KEY_BYTES_MAX}; use StateStorage::Memory",
            key.len()
        );
        return Err(std::io::Error::other(reason).into());
    }
    let mut stored = Bytes::from([ROW_KEY_PREFIX]);
    stored.extend(key);
    Ok(stored)
}

/// Implements `StateStore` for a task's store, which is restored from a single changelog partition.
impl StateStore for DiskStore {
    fn get(&self, key: &[u8]) -> Option<Cow<'_, [u8]>> {
        if key < &self.deleted_below[..] {
            return None;
        }

        if let Some(value) = self
            .unflushed_changes
            .get(key)
            .or_else(|| self.read_cache.get(key))
        {
            return value.map(Cow::Borrowed);
        }

        if key.len() > KEY_BYTES_MAX {
            return None;
        }
        let written =
            self.ok_or_record_error(encode_row_key(key).and_then(|key| self.rows.get(key)));
        written.flatten().map(|value| Cow::Owned(value.to_vec()))
    }

    /// Iterates over the rows on disk with the unflushed changes applied, skipping the deleted range.
    fn scan<'a>(&'a self, from: Bound<&[u8]>) -> RowIter<'a> {
        let deleted_below = &self.deleted_below[..];
        let (from, first_key) = match from {
            Bound::Included(key) | Bound::Excluded(key) if key >= deleted_below => (from, key),
            _ => (Bound::Included(deleted_below), deleted_below),
        };
        let Some(first_row_key) = self.ok_or_record_error(encode_row_key(first_key)) else {
            return Box::new(std::iter::empty());
        };

        let start = from.map(|_| &first_row_key[..]);
        let end = Bound::Excluded(CHANGELOG_PROGRESS_KEY);
        let flushed_rows = self.rows.range::<&[u8], _>((start, end)).map_while(|row| {
            let (row_key, value) = self.ok_or_record_error(row.into_inner())?;
            let key = &row_key[size_of_val(&ROW_KEY_PREFIX)..];
            Some((Cow::Owned(key.to_vec()), Cow::Owned(value.to_vec())))
        });

        Box::new(overlay(flushed_rows, &self.unflushed_changes, from))
    }

    fn apply(&mut self, changes: StoreChanges, changelog: Offset) {
        self.apply_for_partition(0, changes, changelog);
    }

    fn changelog(&self) -> Offset {
        self.changelog_offset(0)
    }
}

impl Drop for DiskStore {
    fn drop(&mut self) {
        self.budget.record_usage(self.memory_bytes, 0);
    }
}
