//! An on-disk state store that keeps its most recent rows in memory.
//!
//! Changes are flushed as sorted files, which fjall ingests atomically. This bypasses fjall's journal, which would have
//! to be replayed at startup. The offsets that the rows correspond to are stored among them in a dedicated row.

use super::budget::StoreMemoryBudget;
use crate::stores::Fault;
use fjall::{Keyspace, Slice};
use std::borrow::Cow;
use std::ops::Bound;
use std::sync::Arc;
use streams_dsl::{Bytes, Changes, RowMap, Scan, StateStore, overlay};
use types::{Offset, Uuid};

/// Limits on how far the disk may lag behind the changelog, so that replaying the rest at startup is fast.
const HELD_BACK_RECORDS: i64 = 300_000;
const HELD_BACK_BYTES: usize = 64 * 1024 * 1024;
/// Number of uncompacted files at which the writer compacts them itself.
const UNCOMPACTED_FILES_MAX: usize = 64;
/// Prefix of every row key. Kafka allows empty keys, but fjall does not.
const ROW: u8 = 0;
/// The key of the [`Progress`] row, which sorts after all other rows.
const PROGRESS: &[u8] = &[1];
/// Maximum key length: fjall stores it in 16 bits, and [`ROW`] takes one byte.
const KEY_BYTES_MAX: usize = u16::MAX as usize - 1;

/// How far a store has read the topic that fills it.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) topic: Uuid,
    /// For each partition, the offset of the first record not yet in the store.
    pub(super) offsets: Vec<Offset>,
}

impl Progress {
    /// Reads the stored progress, or returns `None` if nothing has been flushed yet.
    pub(super) fn read(rows: &Keyspace) -> fjall::Result<Option<Progress>> {
        let bytes = rows.get(PROGRESS)?;
        Ok(bytes.as_ref().and_then(|bytes| bytes.split_first_chunk()).map(|(topic, offsets)| Progress {
            topic: Uuid::from_bytes(*topic),
            offsets: offsets.as_chunks().0.iter().map(|offset| Offset(i64::from_be_bytes(*offset))).collect(),
        }))
    }

    fn to_bytes(&self) -> Vec<u8> {
        let offsets = self.offsets.iter().flat_map(|offset| offset.0.to_be_bytes());
        self.topic.to_bytes().into_iter().chain(offsets).collect()
    }

    /// Returns whether this progress belongs to `topic` and is not ahead of its end offsets.
    pub(super) fn fits(&self, topic: Uuid, ends: &[Offset]) -> bool {
        self.topic == topic
            && (0..).zip(&self.offsets).all(|(at, offset)| ends.get(at).is_some_and(|end| offset <= end))
    }

    pub(super) fn records(&self) -> i64 {
        self.offsets.iter().map(|offset| offset.0).sum()
    }
}

pub(super) struct DiskStore {
    rows: Keyspace,
    /// The progress of all rows, and of the flushed rows.
    progress: Progress,
    written: Progress,
    /// All keys below `floor` are deleted. `written_floor` is the floor of the flushed rows.
    floor: Vec<u8>,
    written_floor: Vec<u8>,
    /// Committed changes that have not been flushed.
    recent: RowMap,
    /// Total size of the unflushed changes in bytes, including overwritten ones.
    applied_bytes: usize,
    /// The most recently flushed changes, kept as a read cache.
    known: RowMap,
    /// The memory use last reported to the budget, in bytes.
    memory_bytes: usize,
    budget: Arc<StoreMemoryBudget>,
    fault: Fault,
}

impl DiskStore {
    pub(super) fn new(rows: Keyspace, progress: Progress, budget: Arc<StoreMemoryBudget>, fault: Fault) -> DiskStore {
        DiskStore {
            rows,
            written: progress.clone(),
            progress,
            floor: Vec::new(),
            written_floor: Vec::new(),
            recent: RowMap::default(),
            applied_bytes: 0,
            known: RowMap::default(),
            memory_bytes: 0,
            budget,
            fault,
        }
    }

    pub(super) fn offset(&self, partition: usize) -> Offset {
        self.progress.offsets[partition]
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    /// Applies changes that advance a partition to `offset`.
    pub(super) fn apply_from(&mut self, partition: usize, changes: Changes, offset: Offset) {
        let Changes { floor, rows } = changes;
        if floor > self.floor {
            self.floor = floor;
        }
        for (key, value) in rows.iter() {
            self.recent.insert(key, value);
            self.applied_bytes += key.len() + value.map_or(0, <[u8]>::len);
        }
        self.progress.offsets[partition] = offset;
        if self.progress.records() - self.written.records() > HELD_BACK_RECORDS || self.applied_bytes > HELD_BACK_BYTES
        {
            self.write_out();
        }
        self.count_memory();
    }

    /// Frees memory, starting with rows that are already on disk. Returns `false` if there is nothing to free.
    pub(super) fn shrink(&mut self) -> bool {
        if self.known.is_empty() {
            self.write_out();
        }
        let known = std::mem::take(&mut self.known);
        self.count_memory();
        !known.is_empty()
    }

    /// Flushes the changes and the progress atomically. After a disk error they stay in memory.
    pub(super) fn write_out(&mut self) {
        if (self.recent.is_empty() && self.progress == self.written) || self.fault.get().is_some() {
            return;
        }
        if self.checked(self.ingest()).is_some() {
            self.known = std::mem::take(&mut self.recent);
            self.applied_bytes = 0;
            self.written.clone_from(&self.progress);
            self.written_floor.clone_from(&self.floor);
            self.count_memory();
        }
    }

    fn ingest(&self) -> fjall::Result<()> {
        // An oversized key cannot be on disk, so it needs no tombstone.
        let counts = |(key, value): &(&[u8], Option<_>)| {
            *key >= &self.floor[..] && (value.is_some() || key.len() <= KEY_BYTES_MAX)
        };
        let mut changes: Vec<_> = self.recent.iter().filter(counts).collect();
        changes.sort_unstable_by_key(|(key, _)| *key);
        let mut files = self.rows.start_ingestion()?;
        if self.floor > self.written_floor {
            for row in self.rows.range(stored(&self.written_floor)?..stored(&self.floor)?) {
                files.write_tombstone(row.key()?)?;
            }
        }
        for (key, value) in changes {
            let key = Slice::from(&stored(key)?[..]);
            match value {
                Some(value) => files.write(key, value)?,
                None => files.write_tombstone(key)?,
            }
        }
        files.write(PROGRESS, self.progress.to_bytes())?;
        files.finish()?;
        if self.rows.l0_table_count() >= UNCOMPACTED_FILES_MAX { self.rows.major_compact() } else { Ok(()) }
    }

    fn count_memory(&mut self) {
        let now = self.recent.memory_bytes() + self.known.memory_bytes();
        self.budget.note(std::mem::replace(&mut self.memory_bytes, now), now);
    }

    /// Returns the value, or records the disk error and returns `None`.
    fn checked<T>(&self, outcome: fjall::Result<T>) -> Option<T> {
        let why = match outcome {
            Ok(value) => return Some(value),
            Err(fjall::Error::Io(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        self.fault.get_or_init(|| format!("the state of {} cannot be read or written: {why}", &**self.rows.name()));
        None
    }
}

/// Encodes a key for storage on disk.
fn stored(key: &[u8]) -> fjall::Result<Bytes> {
    if key.len() > KEY_BYTES_MAX {
        let why = format!("a key has {} bytes, and the disk takes {KEY_BYTES_MAX}; use StateOn::Memory", key.len());
        return Err(std::io::Error::other(why).into());
    }
    let mut stored = Bytes::from_slice(&[ROW]);
    stored.extend_from_slice(key);
    Ok(stored)
}

/// The store of a task, which has a single partition.
impl StateStore for DiskStore {
    fn get(&self, key: &[u8]) -> Option<Cow<'_, [u8]>> {
        if key < &self.floor[..] {
            return None;
        }
        if let Some(value) = self.recent.get(key).or_else(|| self.known.get(key)) {
            return value.map(Cow::Borrowed);
        }
        if key.len() > KEY_BYTES_MAX {
            return None;
        }
        let written = self.checked(stored(key).and_then(|key| self.rows.get(key)));
        written.flatten().map(|value| Cow::Owned(value.to_vec()))
    }

    fn scan<'a>(&'a self, from: Bound<&[u8]>) -> Scan<'a> {
        let (from, key) = match from {
            Bound::Included(key) | Bound::Excluded(key) if key >= &self.floor[..] => (from, key),
            _ => (Bound::Included(&self.floor[..]), &self.floor[..]),
        };
        let Some(first) = self.checked(stored(key)) else { return Box::new(std::iter::empty()) };
        let written = self.rows.range::<&[u8], _>((from.map(|_| &first[..]), Bound::Excluded(PROGRESS)));
        let written = written.map_while(|row| {
            let (key, value) = self.checked(row.into_inner())?;
            Some((Cow::Owned(key[1..].to_vec()), Cow::Owned(value.to_vec())))
        });
        Box::new(overlay(written, self.recent.range(from)))
    }

    fn apply(&mut self, changes: Changes, changelog: Offset) {
        self.apply_from(0, changes, changelog);
    }

    fn changelog(&self) -> Offset {
        self.offset(0)
    }
}

impl Drop for DiskStore {
    fn drop(&mut self) {
        self.budget.note(self.memory_bytes, 0);
    }
}
