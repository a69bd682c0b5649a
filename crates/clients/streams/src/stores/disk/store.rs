//! A state store on disk. It keeps its newest rows in memory.
//!
//! Changes are written out as sorted files, which fjall takes over whole or not at all. They bypass its journal, which
//! a start would have to read back. The offsets that the rows are as of stand among them, in a row of their own.

use super::budget::Budget;
use crate::stores::Fault;
use fjall::{Keyspace, Slice};
use std::borrow::Cow;
use std::ops::Bound;
use std::sync::Arc;
use streams_dsl::{Bytes, Changes, RowMap, Scan, StateStore, overlay};
use types::{Offset, Uuid};

/// A store that holds changes back is this far behind its changelog at most, so that a start reads the rest quickly.
const HELD_BACK_RECORDS: i64 = 300_000;
const HELD_BACK_BYTES: usize = 64 * 1024 * 1024;
/// With so many files that wait for compaction, the writer compacts them itself.
const UNCOMPACTED_FILES_MAX: usize = 64;
/// Stands before the key of each row. fjall takes no empty key, and Kafka does.
const ROW: u8 = 0;
/// The key of the [`Progress`], after those of all rows.
const PROGRESS: &[u8] = &[1];
/// fjall counts the bytes of a key in 16 bits, and [`ROW`] is one of them.
const KEY_BYTES_MAX: usize = u16::MAX as usize - 1;

/// How far a store has read the topic that fills it.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) topic: Uuid,
    /// For each partition, the offset from which on the store lacks records.
    pub(super) offsets: Vec<Offset>,
}

impl Progress {
    /// `None` where nothing was written out yet.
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

    /// Whether it is of this topic, and the topic still has all that was read.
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
    /// The progress of all rows, and that of those that are written out.
    progress: Progress,
    written: Progress,
    /// No key below it is there; of the rows that are written out none below the other.
    floor: Vec<u8>,
    written_floor: Vec<u8>,
    /// Committed changes that are not written out.
    recent: RowMap,
    /// The bytes of those changes, also of the ones that later changes have replaced.
    applied_bytes: usize,
    /// The changes that were written out last, kept to be read.
    known: RowMap,
    /// The memory that the budget knows of.
    memory_bytes: usize,
    budget: Arc<Budget>,
    fault: Fault,
}

impl DiskStore {
    pub(super) fn new(rows: Keyspace, progress: Progress, budget: Arc<Budget>, fault: Fault) -> DiskStore {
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

    /// Takes over changes that bring a partition up to `offset`.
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

    /// Gives memory back, that of rows which are on disk already first. False when it has none to give.
    pub(super) fn shrink(&mut self) -> bool {
        if self.known.is_empty() {
            self.write_out();
        }
        let known = std::mem::take(&mut self.known);
        self.count_memory();
        !known.is_empty()
    }

    /// Writes the changes out as one piece, with the progress. After a fault they stay in memory.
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
        // The disk cannot have a key that is too long for it, so there is nothing to delete.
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

    /// The value, unless there was a fault.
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

/// A key as it stands on disk.
fn stored(key: &[u8]) -> fjall::Result<Bytes> {
    if key.len() > KEY_BYTES_MAX {
        let why = format!("a key has {} bytes, and the disk takes {KEY_BYTES_MAX}; use StateOn::Memory", key.len());
        return Err(std::io::Error::other(why).into());
    }
    let mut stored = Bytes::from_slice(&[ROW]);
    stored.extend_from_slice(key);
    Ok(stored)
}

/// The store as that of a task, which has one partition.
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
