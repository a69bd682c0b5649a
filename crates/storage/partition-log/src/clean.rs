//! Compaction: of each key the newest record stays (`cleanup.policy=compact`).
//!
//! A cleaning reads the part of a log that was never cleaned and notes the newest offset of each key; then it writes
//! all segments anew up to there, without what is superseded. It works on files that nobody appends to, and holds no
//! lock of the log but to plan, and to put each new segment into the place of the old ones
//! ([`Log::plan_cleaning`](crate::Log::plan_cleaning), [`Log::take_cleaned`](crate::Log::take_cleaned)). Batch by
//! batch, its result is that of Kafka's cleaner.
//!
//! Invariants: nothing above the last stable offset is touched. An aborted record supersedes nothing. The last batch of
//! a producer that the broker still knows stays, if only its header. A marker stays as long as a batch of its
//! transaction.

mod key_map;
mod segment;
mod transactions;

pub(crate) use segment::SUFFIXES;

use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::{DiskError, ReadError};
use crate::folder::Folder;
use crate::{LogConfig, TxnEntry};
use key_map::{KeyMap, NewestOffsets, Sought};
use record::control::ControlType;
use record::{BATCH_OVERHEAD, BatchHeader, BatchView, Horizon, Judge, Left, RecordView, Scratch};
use segment::NewSegment;
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use transactions::Transactions;
use types::{Offset, ProducerEpoch, ProducerId, Timestamp};

/// Bytes that are read at a time.
const READ: usize = 1 << 20;

/// Limits of a cleaning.
#[derive(Clone, Copy, Debug)]
pub struct CleanLimits {
    /// Memory for the map of keys (`log.cleaner.dedupe.buffer.size`).
    pub map_bytes_max: usize,
    /// A secret that no producer knows, so that none can make keys that are taken for another's.
    pub secret: (u64, u64),
}

/// How a cleaning shares its disk and its cores with producers.
pub trait Pace {
    /// Said before the disk is asked for something. Producers may wait for what the file system holds meanwhile.
    fn at_disk(&self);
    /// Said once `bytes` were read or written. It may wait before it returns.
    fn rest(&self, bytes: u64);
}

/// A segment as it is before a cleaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Source {
    pub(crate) base: Offset,
    /// Where the next one begins.
    pub(crate) end: Offset,
    pub(crate) bytes: u64,
    /// Bytes of its larger index.
    pub(crate) index_bytes: u64,
}

/// The last batch of a producer that the broker remembers; none when a marker is the last that it has written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LastOf {
    pub(crate) epoch: ProducerEpoch,
    pub(crate) records_end: Option<Offset>,
}

/// The part of a log that is to be cleaned, as it was when that was planned.
#[derive(Clone, Debug)]
pub struct CleaningPlan {
    pub(crate) folder: Folder,
    pub(crate) config: Arc<LogConfig>,
    pub(crate) now: Timestamp,
    pub(crate) sources: Vec<Source>,
    /// From here on it was never cleaned.
    pub(crate) dirty_from: Offset,
    pub(crate) producers: BTreeMap<ProducerId, LastOf>,
    pub(crate) aborted: Vec<TxnEntry>,
    /// How often the log was cut before.
    pub(crate) cuts: u64,
}

impl CleaningPlan {
    /// The offset that it ends before.
    #[must_use]
    pub fn end(&self) -> Offset {
        self.sources.last().map_or(self.dirty_from, |last| last.end)
    }

    /// Bytes that are read.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.sources.iter().map(|source| source.bytes).sum()
    }
}

/// A new segment, under names that do not count yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanedSegment {
    /// Its first offset, and that of the first segment that it replaces.
    pub(crate) base: Offset,
    /// It replaces those that begin before this.
    pub(crate) end: Offset,
    pub(crate) size: u64,
    pub(crate) has_aborted: bool,
}

/// How much a cleaning has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CleaningTally {
    /// Bytes read of old segments.
    pub read_bytes: u64,
    /// Bytes written to new ones.
    pub written_bytes: u64,
}

/// A cleaning under way.
pub struct Cleaning<'a> {
    disk: Arc<dyn Disk>,
    pace: &'a dyn Pace,
    plan: CleaningPlan,
    keys: KeyMap,
    /// The same for records that were never cleaned, if there is room for it.
    newest: Option<NewestOffsets>,
    /// Up to here the newest offset of each key is known, exclusive.
    known_to: Offset,
    transactions: Transactions,
    /// The sources that are left.
    left: Range<usize>,
    scratch: Scratch,
    tally: CleaningTally,
}

impl<'a> Cleaning<'a> {
    /// Reads what was never cleaned, for the newest offset of each key.
    ///
    /// # Errors
    /// Those of the disk, and damage.
    pub fn begin(
        disk: Arc<dyn Disk>,
        plan: CleaningPlan,
        limits: CleanLimits,
        pace: &'a dyn Pace,
    ) -> Result<Cleaning<'a>, ReadError> {
        let dirty = plan.aborted.iter().filter(|entry| entry.last_offset >= plan.dirty_from).copied().collect();
        let mut cleaning = Cleaning {
            keys: KeyMap::new(plan.dirty_from, limits.map_bytes_max, limits.secret),
            newest: None,
            known_to: plan.dirty_from,
            transactions: Transactions::new(dirty),
            left: 0..0,
            scratch: Scratch::default(),
            tally: CleaningTally::default(),
            plan,
            disk,
            pace,
        };
        cleaning.note_keys()?;
        cleaning.newest = cleaning.keys.newest_before(cleaning.known_to);
        // Whole segments are written anew, with the one that the map was full in.
        let known = cleaning.plan.sources.partition_point(|source| source.base < cleaning.known_to);
        cleaning.left = 0..known;
        cleaning.transactions = Transactions::new(cleaning.plan.aborted.clone());
        Ok(cleaning)
    }

    fn note_keys(&mut self) -> Result<(), ReadError> {
        let from = self.plan.dirty_from;
        for source in self.plan.sources.clone().into_iter().filter(|source| source.end > from) {
            let mut is_full = false;
            let mut batches = Source::open(&source, self.disk.as_ref(), &self.plan.folder, self.pace)?;
            while let Some(batch) = batches.next()? {
                is_full = !self.note_batch(&batch)?;
                if is_full {
                    break;
                }
            }
            self.tally.read_bytes += batches.position;
            if is_full {
                return Ok(());
            }
            self.known_to = source.end;
        }
        Ok(())
    }

    /// Notes the keys of a batch; false when there is no room for them.
    fn note_batch(&mut self, batch: &BatchView<'_>) -> Result<bool, ReadError> {
        let (header, from) = (&batch.header, self.plan.dirty_from);
        if header.is_control() {
            if let Some(commits) = commits(batch) {
                self.transactions.on_marker(header, commits);
            }
        } else if !self.transactions.on_records(header) {
            let (keys, mut has_room) = (&mut self.keys, true);
            batch.for_each_record(&mut self.scratch, self.plan.config.decompressed_bytes_max, |record| {
                if let Some(key) = record.key.filter(|_| record.offset >= from) {
                    has_room = keys.note(key, record.offset);
                }
                if has_room { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
            if !keys.settle() || !has_room {
                return Ok(false);
            }
        }
        self.known_to = self.known_to.max(header.next_offset());
        Ok(true)
    }

    /// Writes the next new segment; `None` when all is done. Each is to be taken into the log before the next is asked
    /// for.
    ///
    /// # Errors
    /// Those of the disk, and damage.
    pub fn next_segment(&mut self) -> Result<Option<CleanedSegment>, ReadError> {
        let group = self.next_group();
        let Some(first) = group.first().copied() else { return Ok(None) };
        let written = self.write_anew(&group, first);
        if written.is_err() {
            segment::remove(self.disk.as_ref(), &self.plan.folder, first.base);
        }
        written.map(Some)
    }

    fn write_anew(&mut self, group: &[Source], first: Source) -> Result<CleanedSegment, ReadError> {
        let end = group.last().map_or(first.end, |last| last.end);
        let interval = self.plan.config.index_interval_bytes;
        let mut new = NewSegment::create(self.disk.as_ref(), &self.plan.folder, first.base, interval, self.pace)?;
        for source in group {
            let mut batches = Source::open(source, self.disk.as_ref(), &self.plan.folder, self.pace)?;
            while let Some(batch) = batches.next()? {
                self.rewrite(&batch, &mut new)?;
            }
            self.tally.read_bytes += source.bytes;
        }
        let (size, has_aborted) = new.finish(self.disk.as_ref())?;
        self.tally.written_bytes += size;
        Ok(CleanedSegment { base: first.base, end, size, has_aborted })
    }

    /// Up to where the log is clean once all new segments are in it.
    #[must_use]
    pub fn clean_to(&self) -> Offset {
        self.known_to
    }

    /// How much was done by now.
    #[must_use]
    pub fn tally(&self) -> CleaningTally {
        self.tally
    }

    /// Neighbours whose sizes, as they are now, fit one segment.
    fn next_group(&mut self) -> Vec<Source> {
        let sources = &self.plan.sources[self.left.clone()];
        let Some(first) = sources.first() else { return Vec::new() };
        let config = &self.plan.config;
        let (mut bytes, mut index_bytes, mut count) = (0, 0, 0);
        for source in sources {
            (bytes, index_bytes) = (bytes + source.bytes, index_bytes + source.index_bytes);
            let fits = bytes <= config.segment_bytes
                && index_bytes <= config.segment_index_bytes
                && source.end.0 - 1 - first.base.0 <= i64::from(i32::MAX);
            if count > 0 && !fits {
                break;
            }
            count += 1;
        }
        let group = sources[..count].to_vec();
        self.left.start += count;
        group
    }

    /// Writes what is left of a batch.
    fn rewrite(&mut self, batch: &BatchView<'_>, new: &mut NewSegment<'_>) -> Result<(), ReadError> {
        let header = &batch.header;
        let now = self.plan.now;
        let (mut is_void, mut is_idle_marker) = (false, false);
        if !header.is_control() {
            is_void = self.transactions.on_records(header);
        } else if let Some(commits) = commits(batch) {
            let (is_idle, aborted) = self.transactions.on_marker(header, commits);
            aborted.into_iter().for_each(|entry| new.add_aborted(entry));
            is_idle_marker = is_idle;
            is_void = is_idle && header.has_delete_horizon() && header.base_timestamp <= now;
        }
        let horizon = Horizon { at: now.plus_millis(self.plan.config.delete_retention_ms), always: is_idle_marker };
        let mut newest = Newest {
            keys: &self.keys,
            newest: self.newest.as_ref(),
            known_to: self.known_to,
            now,
            header,
            is_void,
            kept: Vec::new(),
            sought: Vec::new(),
        };
        let (scratch, bytes_max) = (&mut self.scratch, self.plan.config.decompressed_bytes_max);
        let mut out = Vec::new();
        let left = batch.retain(scratch, bytes_max, horizon, &mut newest, &mut out)?;
        if left == Left::None && is_last_of_producer(&self.plan.producers, header) {
            batch.retain_header(&mut out);
        }
        Ok(new.add(|buffer| buffer.extend_from_slice(&out))?)
    }
}

/// Keeps the newest record of each key, and all of a marker's batch.
struct Newest<'a> {
    keys: &'a KeyMap,
    newest: Option<&'a NewestOffsets>,
    /// Records from here on stay as they are: no later ones are known.
    known_to: Offset,
    now: Timestamp,
    header: &'a BatchHeader,
    /// The batch is of an aborted transaction, or a marker that nothing needs.
    is_void: bool,
    kept: Vec<bool>,
    /// Records that the keys decide about, with their places among all.
    sought: Vec<(usize, Sought)>,
}

impl Judge for Newest<'_> {
    fn show(&mut self, record: &RecordView<'_>) {
        let keeps = !self.is_void && (self.header.is_control() || !is_over(self.header, record, self.now));
        let is_known = keeps && !self.header.is_control() && record.offset < self.known_to;
        let Some(key) = record.key.filter(|_| is_known) else {
            // A record without a key was written before the topic was compacted.
            return self.kept.push(keeps && !is_known);
        };
        let is_newest = self.newest.and_then(|newest| newest.has(record.offset));
        if is_newest.is_none() {
            self.sought.push((self.kept.len(), self.keys.seek(key, record.offset)));
        }
        self.kept.push(is_newest.unwrap_or(true));
    }

    fn verdicts(&mut self) -> Vec<bool> {
        let (places, sought): (Vec<usize>, Vec<Sought>) = self.sought.drain(..).unzip();
        for (at, is_newest) in places.into_iter().zip(self.keys.are_newest(&sought)) {
            self.kept[at] = is_newest;
        }
        std::mem::take(&mut self.kept)
    }
}

/// Whether it is a tombstone that every reader has had time to see.
fn is_over(header: &BatchHeader, record: &RecordView<'_>, now: Timestamp) -> bool {
    record.value.is_none() && header.has_delete_horizon() && header.base_timestamp <= now
}

/// Whether the batch is the last that its producer has written: it tells the sequence, or the epoch, that the next one
/// has to follow.
fn is_last_of_producer(producers: &BTreeMap<ProducerId, LastOf>, header: &BatchHeader) -> bool {
    let last = producers.get(&header.producer_id).filter(|_| header.has_producer_id());
    last.is_some_and(|last| match last.records_end {
        Some(end) => header.last_offset() == end,
        None => header.is_control() && header.producer_epoch == last.epoch,
    })
}

/// Whether a marker commits; `None` for a control batch of another kind, or one without its record.
fn commits(batch: &BatchView<'_>) -> Option<bool> {
    let mut scratch = Vec::new();
    let record = batch.records(&mut scratch, 1 << 20).ok()?.next()?.ok()?;
    match ControlType::from_key(record.key?)? {
        ControlType::Commit => Some(true),
        ControlType::Abort => Some(false),
        _ => None,
    }
}

/// The batches of a segment's file, read from its start.
struct SourceBatches<'a> {
    pace: &'a dyn Pace,
    file: Arc<dyn DiskFile>,
    path: std::path::PathBuf,
    bytes: u64,
    position: u64,
    buffer: Vec<u8>,
    /// Where the next batch begins in the buffer.
    at: usize,
}

impl Source {
    fn open<'a>(&self, disk: &dyn Disk, folder: &Folder, pace: &'a dyn Pace) -> Result<SourceBatches<'a>, DiskError> {
        let path = folder.file(self.base, "log");
        pace.at_disk();
        let file = disk.open(&path, OpenMode::Read).map_err(DiskError::on("open", &path))?;
        Ok(SourceBatches { pace, file, path, bytes: self.bytes, position: 0, buffer: Vec::new(), at: 0 })
    }
}

impl SourceBatches<'_> {
    /// The next batch, its checksum verified.
    fn next(&mut self) -> Result<Option<BatchView<'_>>, ReadError> {
        if self.at == self.buffer.len() && self.position >= self.bytes {
            return Ok(None);
        }
        self.hold(BATCH_OVERHEAD)?;
        let size = BatchHeader::parse(&self.buffer[self.at..])?.size;
        self.hold(size)?;
        let from = self.at;
        self.at = (from + size).min(self.buffer.len());
        let (batch, _) = BatchView::parse(&self.buffer[from..])?;
        batch.verify_crc()?;
        Ok(Some(batch))
    }

    /// Brings `len` bytes from the next batch's start on into the buffer, as far as the file has them.
    fn hold(&mut self, len: usize) -> Result<(), DiskError> {
        if self.buffer.len() - self.at >= len || self.position >= self.bytes {
            return Ok(());
        }
        self.buffer.drain(..self.at);
        self.at = 0;
        let held = self.buffer.len();
        let left = usize::try_from(self.bytes - self.position).unwrap_or(usize::MAX);
        let wanted = READ.max(len - held).min(left);
        self.buffer.resize(held + wanted, 0);
        // Records in memory stay there: they are read twice, and a disk that is read makes producers wait for their
        // syncs. Those that come from the disk have no other readers, and need not push the newest ones out of memory.
        self.pace.at_disk();
        let is_cold = !self.file.is_in_memory(self.position, wanted);
        let read =
            self.file.read_at(&mut self.buffer[held..], self.position).map_err(DiskError::on("read", &self.path))?;
        self.buffer.truncate(held + read);
        if is_cold {
            self.file.drop_behind(self.position, read);
        }
        self.pace.rest(read as u64);
        self.position = if read == 0 { self.bytes } else { self.position + read as u64 };
        Ok(())
    }
}

pub(crate) const CLEANED: &str = ".cleaned";
