//! The write-ahead file of a log directory, `thalweg.wal`.
//!
//! When a group commit round has many dirty segments, or is one of many small rounds, the new bytes are also written to
//! this file, so that one sync makes all of them durable. The segments are synced later, after which the space is
//! reused ("retiring").
//!
//! ```text
//! control   the first generation with live blocks; duplicated in two 4 KiB slots, written one after the other
//! region 0  the blocks of one generation, one per round, each aligned to 4 KiB
//! region 1  same layout; rounds are written to one region while the other region's segments are synced
//! block     magic, generation, block number in the region, length, CRC-32C of the whole block; then records
//! record    kind, topic ID, directory name, segment base offset, position, length, bytes
//! ```
//!
//! The first block of a generation also records the block count of the previous generation. The file knows nothing
//! about batches, and uses offsets only to name segments.
//!
//! Invariants:
//!
//! - Every durable byte of a log is either synced in its segment or in a block of a generation that the control record
//!   marks as live.
//! - Before a generation is retired, the tails of its segments are written and the segments are synced.
//! - A block is written only after all earlier blocks are durable, so only the last block of a region can be torn.
//! - A sector that holds durable data is not rewritten until its generation is retired.
//! - A retired block is soon overwritten, by a new block or with zeros (see `erasure`).
//! - The file exists only together with a marker that Apache Kafka refuses (see `marker`).
//!
//! This module also records the log directory's first sync failure, for all threads that sync in it. A later sync can
//! succeed despite the lost pages, especially on another descriptor of the same file, so a successful sync counts only
//! if no sync has failed. Because all logs of the directory share it, it holds their [`LogDirChanges`] and their
//! [`TailCache`] too.

mod bulk_commits;
mod commits;
mod erasure;
mod live_blocks;
mod marker;
mod reader;
mod replay;
mod restore;
mod retirement;
mod used_space;

use crate::bulk_sync::{BulkSync, ParallelRunner};
use crate::changes::LogDirChanges;
use crate::disk::{Disk, DiskFile, OpenFile, OpenMode, TailCache};
use crate::error::DiskError;
use crate::journal::{Journal, JournalRound};
use crate::pending_sync::{FILES_MAX, PendingLogSync, UnsyncedWrite};
use crate::wal_block::{
    self, ALIGNMENT_BYTES, CONTROL_SLOT_POSITIONS, HEADER_BYTES, WalControlRecord, WriteAheadKey,
    put_data_record, put_prev_block_count, put_truncation, seal_block,
};
use commits::CommitTracker;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use types::{MonotonicTime, Offset, SeededRng};
use used_space::UsedSpace;

pub use marker::WAL_MARKER_DIR;
pub(crate) use marker::remove_marker;
pub(crate) use replay::skip_replay;
pub use replay::{STALE_WAL_FILE, WalReplayStats, replay};

/// Name of the write-ahead file in a log directory. Kafka ignores it, because it reads only directories and its own
/// files.
pub const WRITE_AHEAD_FILE: &str = "thalweg.wal";

/// Size in bytes of each of the write-ahead file's two regions, which are written alternately. After a crash, at most
/// both regions must be replayed.
pub const WAL_REGION_BYTES: u64 = 64 << 20;
/// Position of the first region.
const FIRST_WAL_REGION_POSITION: u64 = 2 * ALIGNMENT_BYTES;
/// The file is extended with zeros in steps of this many bytes, ahead of the blocks being written. Most writes then
/// leave the file length unchanged, so syncing them needs no file system journal commit.
const PREALLOCATION_STEP_BYTES: u64 = 1 << 20;
/// Zeros used to pad writes. They are kept in a static so that the buffer of a block does not have to include the
/// padding.
static ZEROS: [u8; 32 << 10] = [0; 32 << 10];
/// Number of bytes in each of the write-ahead file's two regions that are reserved for recording log truncations.
const TRUNCATION_RESERVE_BYTES: u64 = 16 * ALIGNMENT_BYTES;
/// The buffer of one group commit (shared disk sync) is reused for the next one only if its capacity is at most this
/// many bytes.
const MAX_REUSED_BUFFER_BYTES: usize = 4 << 20;
/// A round of the journal takes no more entries once it has this many bytes.
const MAX_ROUND_BYTES: usize = 4 << 20;
/// The memory limit of the tail cache in bytes, unless [`WriteAheadLog::with_tail_cache_bytes`] sets another.
const DEFAULT_TAIL_CACHE_BYTES: usize = 1 << 20;

/// A segment, identified by the name of its partition directory and its base offset.
type SegmentId = (Arc<str>, Offset);

/// Decides whether the write-ahead file may take more disk space.
pub trait WalGrowthLimit: std::fmt::Debug + Send + Sync {
    /// Claims `bytes` of disk space. Returns false if the disk cannot spare them.
    fn try_grow(&self, bytes: u64) -> bool;
}

/// The write-ahead file of a log directory. Each group commit (shared disk sync) that uses the file appends one block
/// to it. Once the segments have been synced, their blocks in this file are no longer needed, and the space is reused
/// ("retired"). This can happen while other blocks are being appended.
#[derive(Debug)]
pub struct WriteAheadLog {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    region_bytes: u64,
    growth_limit: Option<Arc<dyn WalGrowthLimit>>,
    /// The threads that sync many segments concurrently.
    runner: Option<Arc<dyn ParallelRunner>>,
    /// Held while a block is written and synced.
    inner: Mutex<WalState>,
    /// The first error, after which nothing is appended or synced. The tail cache records its errors here too.
    failure: Arc<OnceLock<DiskError>>,
    /// The retirement in progress. Held during each of its steps, and taken before `inner`. Commits never take it.
    retirement: Mutex<Option<Retirement>>,
    /// Whether `retirement` is set, for threads that must not wait for a step.
    is_retiring: AtomicBool,
    /// Whether freed blocks may be due to be erased. Changes only while `inner` is locked.
    is_erasing: AtomicBool,
    /// A commit counts as in progress from the start of its syncs until any resulting error has been recorded.
    commits: CommitTracker,
    changes: LogDirChanges,
    tail_cache: Arc<TailCache>,
    journal: Arc<Journal>,
    /// Number of truncations of any log in this directory. Changes only while `inner` is locked.
    truncation_count: AtomicU64,
    /// Number of appends that did not fit in the active region since [`WriteAheadLog::take_overflows`] was called.
    overflows: AtomicU64,
}

/// Two descriptors of the write-ahead file. The kernel reports a write error once per descriptor. If blocks and
/// control records shared one, the sync of a control record could consume the error of a block, whose commit would
/// succeed.
#[derive(Debug)]
struct WalFile {
    blocks: Arc<dyn DiskFile>,
    control: Arc<dyn DiskFile>,
}

/// A retirement in progress.
#[derive(Debug)]
struct Retirement {
    /// The generation of the region's blocks.
    generation: u64,
    /// The segments that have data in the region, in the order in which they are synced.
    segments: Vec<(SegmentId, CoveredSegment)>,
    /// The number of `segments` that have been synced.
    synced_count: usize,
    /// The time of the first paced step, if there has been one.
    started_at: Option<MonotonicTime>,
}

#[derive(Debug)]
struct WalState {
    file: Option<WalFile>,
    /// For each region, the file position up to which it has been written, including padding. The rest of a region is a
    /// hole that takes no disk space yet.
    allocated_ends: [u64; 2],
    /// For each region, the part that holds blocks, whether live or free.
    used_space: [UsedSpace; 2],
    /// The number of retirement intervals that have ended in the current erasure interval.
    intervals_since_erasure: usize,
    control: WalControlRecord,
    active: WalFileRegion,
    /// The region of the file that is being freed, by syncing the segments that have data in it.
    retiring_region: Option<WalFileRegion>,
    buffer: Vec<u8>,
}

/// State of one region of the write-ahead file. Blocks are written to one region while the other is being freed.
#[derive(Debug)]
struct WalFileRegion {
    index: u64,
    generation: u64,
    /// Number of blocks that were written to the other region before writing switched to this one.
    prev_region_block_count: u64,
    /// Number of blocks written so far.
    block_count: u64,
    /// Position of the next block, relative to the start of the region.
    end: u64,
    /// Segments that have data in this region and may not be synced yet.
    segments: BTreeMap<SegmentId, CoveredSegment>,
    /// The number of retirement intervals that have ended since the first block was written.
    intervals: usize,
}

/// A segment that has data in a region.
#[derive(Clone, Debug)]
struct CoveredSegment {
    /// The position of the first such data.
    from: u64,
    /// The files whose tails may hold some of that data. There are several if the segment was closed and opened again,
    /// because its tickets and its entries in the journal can reach the file in any order.
    files: Vec<Weak<OpenFile>>,
}

impl WalState {
    /// Returns whether either region has data of the log in the partition directory `dir`.
    fn has_data_for(&self, dir: &Arc<str>) -> bool {
        let mut regions = std::iter::once(&self.active).chain(&self.retiring_region);
        regions.any(|region| region.has_data_for(dir))
    }
}

impl WalFileRegion {
    fn new(index: u64, generation: u64) -> Self {
        Self {
            index,
            generation,
            prev_region_block_count: 0,
            block_count: 0,
            end: 0,
            segments: BTreeMap::new(),
            intervals: 0,
        }
    }

    /// Returns the initial state of the file's other region, for when writing switches to that region.
    fn next(&self) -> Self {
        Self {
            prev_region_block_count: self.block_count,
            ..Self::new(1 - self.index, self.generation + 1)
        }
    }

    /// Starts an empty block, reusing `buffer`.
    fn start_block(&self, buffer: Vec<u8>) -> Vec<u8> {
        let mut buffer = wal_block::start_block(buffer);
        if self.block_count == 0 && self.prev_region_block_count > 0 {
            put_prev_block_count(&mut buffer, self.prev_region_block_count);
        }
        buffer
    }

    /// Records that a block of this region has data from `position` on of a segment, which is open as `file`.
    fn cover(&mut self, id: SegmentId, file: &Weak<OpenFile>, position: u64) {
        let covered = self.segments.entry(id).or_insert(CoveredSegment {
            from: position,
            files: Vec::new(),
        });
        covered.from = covered.from.min(position);

        if !covered.files.iter().any(|known| known.ptr_eq(file)) {
            covered.files.retain(|known| known.strong_count() > 0);
            covered.files.push(Weak::clone(file));
        }
    }

    /// Prepares the unsealed block of a round to be this region's next one.
    fn adopt_block(&self, block: Vec<u8>) -> Vec<u8> {
        if self.block_count > 0 {
            return block;
        }

        let mut first = self.start_block(Vec::new());
        first.extend_from_slice(&block[HEADER_BYTES..]);
        first
    }

    fn has_data_for(&self, dir: &Arc<str>) -> bool {
        let first_from_dir = self
            .segments
            .range((Arc::clone(dir), Offset::ZERO)..)
            .next();

        first_from_dir.is_some_and(|((dir_name, _), _)| dir_name == dir)
    }
}

impl WriteAheadLog {
    /// Creates the write-ahead file state for log directory `root`. Any existing file must already have been replayed.
    /// The generation number in the block headers starts at a random value from `rng`, so that producers cannot craft
    /// record bytes that look like a block.
    #[must_use]
    pub fn new(disk: Arc<dyn Disk>, root: &Path, rng: &mut SeededRng) -> Self {
        Self::with_region_bytes(disk, root, rng, WAL_REGION_BYTES)
    }

    /// Works like [`WriteAheadLog::new`], with a custom region size.
    #[must_use]
    pub fn with_region_bytes(
        disk: Arc<dyn Disk>,
        root: &Path,
        rng: &mut SeededRng,
        region_bytes: u64,
    ) -> Self {
        // A random generation keeps producers from crafting records that look like a block. The shift
        // leaves room to count up without overflow.
        let first_live_generation = rng.next_u64() >> 1;
        let inner = WalState {
            file: None,
            allocated_ends: [0; 2],
            used_space: Default::default(),
            intervals_since_erasure: 0,
            control: WalControlRecord {
                sequence: 0,
                first_live_generation,
                wal_region_bytes: region_bytes,
            },
            active: WalFileRegion::new(0, first_live_generation),
            retiring_region: None,
            buffer: Vec::new(),
        };

        let failure = Arc::default();
        let max_round_bytes = usize::try_from(region_bytes / 8).unwrap_or(usize::MAX);
        Self {
            disk,
            root: root.to_owned(),
            region_bytes,
            growth_limit: None,
            runner: None,
            inner: Mutex::new(inner),
            retirement: Mutex::new(None),
            is_retiring: AtomicBool::new(false),
            is_erasing: AtomicBool::new(false),
            commits: CommitTracker::default(),
            changes: LogDirChanges::default(),
            tail_cache: Arc::new(TailCache::new(DEFAULT_TAIL_CACHE_BYTES, &failure)),
            journal: Arc::new(Journal::new(max_round_bytes.min(MAX_ROUND_BYTES))),
            failure,
            truncation_count: AtomicU64::new(0),
            overflows: AtomicU64::new(0),
        }
    }

    /// Returns this write-ahead file with a limit on its growth. Without disk space, [`WriteAheadLog::append`] returns
    /// false.
    #[must_use]
    pub fn with_growth_limit(self, limit: Arc<dyn WalGrowthLimit>) -> Self {
        Self {
            growth_limit: Some(limit),
            ..self
        }
    }

    /// Returns this write-ahead file with threads on which to sync many segments concurrently.
    #[must_use]
    pub fn with_runner(self, runner: Arc<dyn ParallelRunner>) -> Self {
        Self {
            runner: Some(runner),
            ..self
        }
    }

    /// Returns this write-ahead file with a limit of `max_bytes` on the newest batches that its logs keep in memory.
    #[must_use]
    pub fn with_tail_cache_bytes(self, max_bytes: usize) -> Self {
        Self {
            tail_cache: Arc::new(TailCache::new(max_bytes, &self.failure)),
            ..self
        }
    }

    /// Returns the cache in which the attached logs keep their newest batches.
    #[must_use]
    pub fn tail_cache(&self) -> &Arc<TailCache> {
        &self.tail_cache
    }

    /// Returns the journal, to which the attached logs can add their small batches.
    #[must_use]
    pub fn journal(&self) -> &Arc<Journal> {
        &self.journal
    }

    /// Returns the way to sync many files of this log directory while the node serves traffic.
    #[must_use]
    pub fn bulk_sync(&self) -> BulkSync<'_> {
        match &self.runner {
            Some(runner) => BulkSync::Concurrent(runner.as_ref()),
            None => BulkSync::Sequential,
        }
    }

    /// Returns the changes of the logs that are attached to this file.
    #[must_use]
    pub fn changes(&self) -> &LogDirChanges {
        &self.changes
    }

    /// Locks the state. Mutex poisoning is ignored: if a panicking thread left the state inconsistent, the error
    /// recorded for the log directory prevents that state from being used.
    fn lock(&self) -> MutexGuard<'_, WalState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn path(&self) -> PathBuf {
        self.root.join(WRITE_AHEAD_FILE)
    }

    /// Runs `work` unless an earlier error was recorded, and records its error. Failed operations are never retried.
    fn run_unless_failed<T>(
        &self,
        work: impl FnOnce(&Self, &mut WalState) -> Result<T, DiskError>,
    ) -> Result<T, DiskError> {
        let mut inner = self.lock();
        self.check_not_failed()?;
        work(self, &mut inner).inspect_err(|error| self.mark_failed(error))
    }

    /// Records a failure of the log directory. Nothing is appended or synced afterward, and no tail is written.
    pub fn mark_failed(&self, error: &DiskError) {
        self.failure.get_or_init(|| error.clone());
    }

    /// Checks that every sync so far has succeeded.
    ///
    /// # Errors
    ///
    /// Returns the first failure.
    pub fn check_not_failed(&self) -> Result<(), DiskError> {
        match self.failure.get() {
            Some(error) => Err(error.clone()),
            None => Ok(()),
        }
    }

    /// Waits until the commits in progress have recorded their results, and then runs
    /// [`WriteAheadLog::check_not_failed`].
    ///
    /// Call this after syncing a file concurrently with a group commit. The kernel may have reported a write error to
    /// the group commit instead of to the caller, so the caller's sync can be trusted only if this check passes.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`WriteAheadLog::check_not_failed`].
    pub fn await_commit_and_check_failure(&self) -> Result<(), DiskError> {
        self.commits.wait_for_current_commits();
        self.check_not_failed()
    }

    /// Runs `sync`, which performs the disk syncs of one group commit, and records any error that it returns. Does not
    /// run `sync` if an earlier sync has failed. Also fails if another thread records a failure while `sync` runs.
    /// Commits of different logs may run concurrently.
    ///
    /// # Errors
    ///
    /// Returns the error of `sync`, or fails as [`WriteAheadLog::check_not_failed`] does.
    pub fn run_commit<T>(
        &self,
        sync: impl FnOnce() -> Result<T, DiskError>,
    ) -> Result<T, DiskError> {
        let _in_progress = self.commits.begin();
        self.check_not_failed()?;

        let result = sync();
        if let Err(error) = &result {
            self.mark_failed(error);
        }

        self.check_not_failed()?;
        result
    }

    /// Records the start of a group commit (shared disk sync) in the log directory, whether or not it uses the
    /// write-ahead file.
    pub fn on_commit_start(&self, now: MonotonicTime) {
        self.commits.record_start(now);
    }

    /// Returns whether group commits (shared disk syncs) are starting in quick succession. When they are not, small
    /// group commits sync their segments directly. Using the write-ahead file would save little in that case, and
    /// bypassing it keeps all durable data in the segments.
    pub(crate) fn is_busy_for(&self, files: usize) -> bool {
        self.commits.is_busy_for(files)
    }

    /// Returns the maximum number of bytes that one group commit (shared disk sync) may write to the write-ahead file.
    /// This many bytes always fit in an empty region of the file.
    #[must_use]
    pub fn max_commit_bytes(&self) -> u64 {
        self.region_bytes / 4
    }

    /// Copies the segment data listed in `tickets` to the write-ahead file and makes it durable with one sync. Entries
    /// of `tickets` whose `key` is `None` are skipped.
    ///
    /// Returns false if the file has no space, or if a log was truncated after one of the entries was created. The
    /// caller must then sync the segments instead. A round of the journal is then abandoned, unless a ticket was stale.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, which must not be retried.
    pub fn append(&self, tickets: &[PendingLogSync]) -> Result<bool, DiskError> {
        self.run_unless_failed(|this, inner| this.append_locked(inner, tickets))
    }

    /// Returns and resets the number of group commits that could not use the file because its active region was full.
    pub fn take_overflows(&self) -> u64 {
        self.overflows.swap(0, Ordering::Relaxed)
    }

    /// Copies the writes of `tickets` into one block, and syncs it. Returns false without writing if a ticket is stale,
    /// or if the active region or the disk has no room for the block.
    fn append_locked(
        &self,
        inner: &mut WalState,
        tickets: &[PendingLogSync],
    ) -> Result<bool, DiskError> {
        // Refuse pending syncs that were created before a truncation. They may cover bytes that have since been removed
        // or overwritten, and crash recovery must not restore those bytes.
        let is_stale = |ticket: &PendingLogSync| {
            ticket.key.is_some() && ticket.log_dir_truncation_count != self.truncation_count()
        };
        if tickets.iter().any(is_stale) {
            return Ok(false);
        }

        let round = tickets.iter().find_map(PendingLogSync::pending_round);
        let written = self.write_tickets(inner, tickets, round)?;

        let Some(block) = written else {
            if let Some(round) = round {
                round.abandon(&self.journal);
            }
            return Ok(false);
        };
        self.on_block_written(inner, tickets, round, block);
        Ok(true)
    }

    /// Writes and syncs one block with `round` and the writes of `tickets`, and returns it. Returns `None` if the
    /// round's series has ended, or if the active region or the disk has no room.
    fn write_tickets(
        &self,
        inner: &mut WalState,
        tickets: &[PendingLogSync],
        round: Option<&JournalRound>,
    ) -> Result<Option<Vec<u8>>, DiskError> {
        let ticket_bytes: u64 = keyed_writes(tickets)
            .map(|(_, write)| write.end - write.start)
            .sum();
        if !self.fits_in_active_region(inner, ticket_bytes + round.map_or(0, JournalRound::bytes)) {
            self.overflows.fetch_add(1, Ordering::Relaxed);
            return Ok(None);
        }

        let mut block = match round.map(|round| round.take_block(&self.journal)) {
            Some(Some(block)) => inner.active.adopt_block(block),
            Some(None) => return Ok(None),
            None => inner.active.start_block(std::mem::take(&mut inner.buffer)),
        };
        for (key, write) in keyed_writes(tickets) {
            put_data_record(
                &mut block,
                key,
                write.base,
                write.start..write.end,
                |bytes| write.read(self.disk.as_ref(), &self.root, key, bytes),
            )?;
        }

        // With its headers and padding, the block is larger than its data.
        if !self.fits_in_active_region(inner, aligned_block_bytes(block.len())) {
            self.overflows.fetch_add(1, Ordering::Relaxed);
            return Ok(None);
        }

        let Some(padded_bytes) = self.allocate_block(inner, block.len()) else {
            return Ok(None);
        };
        self.write_block(inner, &mut block, padded_bytes)?;
        Ok(Some(block))
    }

    /// Records the segments that have data in `block`, and decides whether the next small batches go to the journal.
    fn on_block_written(
        &self,
        inner: &mut WalState,
        tickets: &[PendingLogSync],
        round: Option<&JournalRound>,
        block: Vec<u8>,
    ) {
        let region = &mut inner.active;
        let mut write_count = 0;
        for (key, write) in keyed_writes(tickets) {
            let id = (Arc::clone(&key.dir_name), write.base);
            region.cover(id, &Arc::downgrade(&write.file), write.start);
            write_count += 1;
        }

        match round {
            Some(round) => {
                write_count += round.on_written(block, region.generation, |segment, position| {
                    let id = (Arc::clone(&segment.key.dir_name), segment.base);
                    region.cover(id, &segment.file, position);
                });
            }
            // The next block reuses the buffer, unless this one was unusually large.
            None if block.capacity() <= MAX_REUSED_BUFFER_BYTES => inner.buffer = block,
            None => {}
        }

        let is_worthwhile = write_count > FILES_MAX || self.is_busy_for(FILES_MAX);
        self.journal.set_enabled(is_worthwhile);
    }

    /// Returns whether the active region can take `bytes` more, without using the space reserved for truncations.
    fn fits_in_active_region(&self, inner: &WalState, bytes: u64) -> bool {
        inner.active.end + bytes + TRUNCATION_RESERVE_BYTES <= self.region_bytes
    }

    fn next_block_position(&self, inner: &WalState) -> u64 {
        FIRST_WAL_REGION_POSITION + inner.active.index * self.region_bytes + inner.active.end
    }

    /// Claims disk space for the next block, which has `len` bytes. Returns the number of bytes to write, including the
    /// zeros that extend the file, or `None` if the disk cannot spare them.
    fn allocate_block(&self, inner: &mut WalState, len: usize) -> Option<u64> {
        let position = self.next_block_position(inner);
        let block_bytes = aligned_block_bytes(len);
        let region_end = FIRST_WAL_REGION_POSITION + (inner.active.index + 1) * self.region_bytes;

        let allocated_end = &mut inner.allocated_ends[inner.active.index as usize];
        if position + block_bytes <= *allocated_end {
            return Some(block_bytes);
        }

        // Extend the file ahead of the blocks. Most syncs then leave its length unchanged, and need no
        // file system journal commit.
        let new_end = (position + block_bytes)
            .next_multiple_of(PREALLOCATION_STEP_BYTES)
            .min(region_end);
        let padded_bytes = new_end - position;

        if let Some(limit) = &self.growth_limit {
            let is_granted = limit.try_grow(padded_bytes);
            if !is_granted {
                return None;
            }
        }

        *allocated_end = new_end;
        Some(padded_bytes)
    }

    /// Writes and syncs the next block, followed by zeros up to a total of `padded_bytes`.
    fn write_block(
        &self,
        inner: &mut WalState,
        buffer: &mut [u8],
        padded_bytes: u64,
    ) -> Result<(), DiskError> {
        let file = Arc::clone(&self.get_or_open_file(inner)?.blocks);
        seal_block(buffer, inner.active.generation, inner.active.block_count);

        let position = self.next_block_position(inner);
        let zeros = usize::try_from(padded_bytes)
            .unwrap_or(0)
            .saturating_sub(buffer.len());
        write_with_zeros(file.as_ref(), buffer, zeros, position)
            .map_err(DiskError::lazy_context("write", || self.path()))?;
        file.sync_data()
            .map_err(DiskError::lazy_context("sync", || self.path()))?;

        inner.active.end += aligned_block_bytes(buffer.len());
        inner.active.block_count += 1;
        inner.used_space[inner.active.index as usize].on_block_written(inner.active.end);
        Ok(())
    }

    fn get_or_open_file<'s>(&self, inner: &'s mut WalState) -> Result<&'s WalFile, DiskError> {
        let file = match inner.file.take() {
            Some(file) => file,
            None => self.create_file(&mut inner.control)?,
        };

        Ok(inner.file.insert(file))
    }

    /// Creates the file with its control record, which recovery needs to find the blocks.
    fn create_file(&self, record: &mut WalControlRecord) -> Result<WalFile, DiskError> {
        marker::create_marker(self.disk.as_ref(), &self.root)?;

        let path = self.path();
        let open = |mode| {
            self.disk
                .open(&path, mode)
                .map_err(DiskError::context("create", &path))
        };
        // The kernel reports a write error once per descriptor. With a shared one, the sync of a control
        // record could consume the error of a block.
        let blocks = open(OpenMode::Truncate)?;
        let control = open(OpenMode::Existing)?;

        record.sequence += 1;
        let encoded = record.encode();
        for position in CONTROL_SLOT_POSITIONS {
            control
                .write_all_at(&[&encoded], position)
                .map_err(DiskError::context("write", &path))?;
        }

        control
            .sync_data()
            .map_err(DiskError::context("sync", &path))?;
        self.disk
            .sync_dir(&self.root)
            .map_err(DiskError::context("sync", &self.root))?;

        Ok(WalFile { blocks, control })
    }

    /// Records a truncation, so that crash recovery does not restore any data at or after `position` in the segment
    /// with base offset `base`.
    ///
    /// Call this both before and after truncating. The first call is needed because new segments may reuse the old file
    /// names. The second is needed because a concurrent group commit (shared disk sync) may have copied the old bytes
    /// to the write-ahead file in the meantime.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn record_truncation(
        &self,
        key: &WriteAheadKey,
        base: Offset,
        position: u64,
    ) -> Result<(), DiskError> {
        self.changes.invalidate_high_watermarks();

        loop {
            let is_recorded = self.run_unless_failed(|this, inner| {
                this.record_truncation_locked(inner, key, base, position)
            })?;
            if is_recorded {
                return Ok(());
            }

            // A burst of truncations has used up the space reserved for truncation records.
            self.sync_and_retire_region()?;
        }
    }

    /// Implements [`WriteAheadLog::record_truncation`]. Returns false if the active region is full.
    fn record_truncation_locked(
        &self,
        inner: &mut WalState,
        key: &WriteAheadKey,
        base: Offset,
        position: u64,
    ) -> Result<bool, DiskError> {
        // Count the truncation even if no record is written, so that `append` refuses older pending syncs.
        self.truncation_count.fetch_add(1, Ordering::AcqRel);
        self.journal.end_series();

        // Replay can restore nothing of a log that has no data in the file.
        if !inner.has_data_for(&key.dir_name) {
            return Ok(true);
        }

        let mut buffer = inner.active.start_block(Vec::new());
        put_truncation(&mut buffer, key, base, position);
        let block_bytes = aligned_block_bytes(buffer.len());
        if inner.active.end + block_bytes > self.region_bytes {
            return Ok(false);
        }

        // A truncation must be recorded even if the disk is nearly full. Its block is then written without padding.
        let padded_bytes = self
            .allocate_block(inner, buffer.len())
            .unwrap_or(block_bytes);
        self.write_block(inner, &mut buffer, padded_bytes)?;
        Ok(true)
    }

    /// See [`PendingLogSync::log_dir_truncation_count`].
    pub(crate) fn truncation_count(&self) -> u64 {
        self.truncation_count.load(Ordering::Acquire)
    }

    /// Treats the region's segments as synced without syncing them. Used only by tests, to prove that they detect the
    /// resulting data loss.
    #[cfg(test)]
    fn assume_segments_synced(&self) {
        self.lock().active.segments.clear();
    }

    /// Lets the region be freed without writing the tails of its segments. Used only by tests, to prove that they
    /// detect the resulting data loss.
    #[cfg(test)]
    fn assume_tails_written(&self) {
        for segment in self.lock().active.segments.values_mut() {
            segment.files.clear();
        }
    }

    /// Returns whether all data in the write-ahead file has also been synced in the segments, so that nothing would
    /// need replaying.
    #[cfg(test)]
    fn is_empty(&self) -> bool {
        let inner = self.lock();
        inner.active.block_count == 0 && inner.retiring_region.is_none()
    }

    /// Removes the file and its marker during a clean shutdown. First syncs the segments that it covers, because the
    /// shutdown does not flush a log that is suspended.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn remove(&self) -> Result<(), DiskError> {
        self.retire_all(BulkSync::FileSystem(&self.root))?;

        self.run_unless_failed(|this, inner| {
            inner.file = None;
            this.journal.end_series();
            remove_wal_file(this.disk.as_ref(), &this.root)?;
            remove_marker(this.disk.as_ref(), &this.root)?;

            let first_live_generation = inner.active.generation + 1;
            inner.allocated_ends = [0; 2];
            inner.used_space = Default::default();
            inner.control = WalControlRecord {
                sequence: 0,
                first_live_generation,
                wal_region_bytes: this.region_bytes,
            };
            inner.active = WalFileRegion::new(0, first_live_generation);
            Ok(())
        })
    }
}

/// Returns the writes of those `tickets` that may use the write-ahead file, each with the key of its log.
fn keyed_writes(
    tickets: &[PendingLogSync],
) -> impl Iterator<Item = (&WriteAheadKey, &UnsyncedWrite)> {
    let keyed = tickets
        .iter()
        .filter_map(|ticket| Some((ticket.key.as_ref()?, &ticket.writes)));

    keyed.flat_map(|(key, writes)| writes.iter().map(move |write| (key, write)))
}

/// Returns the number of bytes that a block of `len` bytes occupies in the file.
fn aligned_block_bytes(len: usize) -> u64 {
    (len as u64).next_multiple_of(ALIGNMENT_BYTES)
}

/// Writes `bytes` at `position`, followed by `zeros` zero bytes. Allocates only if there are many zeros.
fn write_with_zeros(
    file: &dyn DiskFile,
    bytes: &[u8],
    zeros: usize,
    position: u64,
) -> std::io::Result<()> {
    if zeros <= ZEROS.len() {
        return file.write_all_at(&[bytes, &ZEROS[..zeros]], position);
    }

    let mut parts = Vec::with_capacity(1 + zeros.div_ceil(ZEROS.len()));
    parts.push(bytes);
    for start in (0..zeros).step_by(ZEROS.len()) {
        let len = ZEROS.len().min(zeros - start);
        parts.push(&ZEROS[..len]);
    }
    file.write_all_at(&parts, position)
}

/// Removes a log directory's write-ahead file. Returns whether it existed.
pub(crate) fn remove_wal_file(disk: &dyn Disk, root: &Path) -> Result<bool, DiskError> {
    let path = root.join(WRITE_AHEAD_FILE);
    match disk.remove_file(&path) {
        Ok(()) => {
            disk.sync_dir(root)
                .map_err(DiskError::context("sync", root))?;
            Ok(true)
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(DiskError::context("remove", &path)(error)),
    }
}

/// Writes a range back to the device one slice at a time, so that other syncs wait for at most one slice.
pub(crate) fn write_back(file: &dyn DiskFile, mut from: u64, end: u64) -> std::io::Result<()> {
    while from < end {
        let to = write_back_chunk_end(from, end);
        file.write_back(from, to - from)?;
        from = to;
    }
    Ok(())
}

pub(crate) fn write_back_chunk_end(from: u64, end: u64) -> u64 {
    (from + 1).next_multiple_of(WRITE_BACK_CHUNK_BYTES).min(end)
}

/// Size in bytes of the slices in which data is written to the device when no request is waiting for it. Smaller slices
/// would leave the device idle.
pub(crate) const WRITE_BACK_CHUNK_BYTES: u64 = 256 << 10;

#[cfg(test)]
mod tests;
