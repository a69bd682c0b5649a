//! Finds corrupt batches in an open log, and overwrites them with intact copies from another replica.
//!
//! A [`SegmentScan`] has its own file descriptor, so it reads without access to the log. A patch changes neither the
//! size of a segment nor the position of a batch, so indexes and readers are unaffected, and an interrupted patch can
//! be repeated.

use super::{Log, read_marker};
use crate::TxnEntry;
use crate::batch_scan::{InvalidBatchReason, ScanBuffer};
use crate::disk::{DiskFile, OpenMode};
use crate::epochs::LeaderEpochs;
use crate::error::{DiskError, LogError};
use record::{BatchHeader, BatchView, Batches, RunningCrc32c};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use types::{Offset, ProducerId};

/// The unit in which a scan restores the page cache to its previous state. It matches the alignment of
/// [`DiskFile::evict_from_cache`].
const CACHE_CHUNK_BYTES: usize = 2 << 20;
/// The position of the CRC in a batch. The CRC covers everything after itself.
const CRC_FIELD: Range<usize> = 17..21;

/// The first invalid batch of a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corruption {
    /// The base offset of the segment.
    pub segment: Offset,
    /// The byte position of the batch in the segment.
    pub position: u64,
    /// The first offset that may be affected.
    pub offset: Offset,
    /// A description of the corruption.
    pub reason: String,
    /// The segment's size if it was closed when the scan started. Compaction changes the size.
    closed_size: Option<u64>,
    truncation_count: u64,
    kind: CorruptionKind,
}

impl Corruption {
    /// Returns whether the whole segment is missing.
    #[must_use]
    pub fn is_missing_segment(&self) -> bool {
        self.kind == CorruptionKind::MissingSegment
    }
}

/// The first readable offset of a segment. A fetch from there shows whether another replica has the segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentStart {
    /// The offset to fetch.
    pub offset: Offset,
    may_be_compacted: bool,
}

impl SegmentStart {
    /// Returns whether a replica that answered that fetch with the batches in `fetched` has skipped records.
    #[must_use]
    pub fn is_skipped_by(self, fetched: &[u8]) -> bool {
        let Some(Ok(first)) = Batches::new(fetched).next() else {
            return false;
        };

        first.header.base_offset > self.offset && !self.may_be_compacted
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CorruptionKind {
    /// The batch is invalid or cannot be read.
    Batch,
    /// The batch is an intact abort marker whose entry in the transaction index is missing or wrong.
    TxnIndex,
    /// The segment's file has vanished.
    MissingSegment,
}

/// The result of [`Log::patch`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PatchOutcome {
    /// The batches now equal the other replica's. Holds the number of bytes that were overwritten.
    Patched(usize),
    /// The other replica's copy is corrupt too.
    SourceCorrupt,
    /// The other replica lacks the batch, or its copy does not fit, for example because it was compacted differently.
    Mismatch,
}

/// A verification of one segment's batches that is in progress.
pub struct SegmentScan {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    /// The offsets that the segment may hold.
    offsets: Range<Offset>,
    log_start: Offset,
    size: u64,
    is_closed: bool,
    /// Whether the records may end before `offsets` does.
    may_end_early: bool,
    epochs: LeaderEpochs,
    truncation_count: u64,
    position: u64,
    next_offset: Offset,
    /// The offset that was looked up in the index, until the batch at the indexed position has proved the index right.
    unconfirmed_lookup: Option<Offset>,
    /// The position and expected offset of the previous batch, if an offset gap precedes that batch.
    after_gap: Option<(u64, Offset)>,
    /// The segment's transaction index by marker offset. `None` if compaction may have rewritten the segment.
    aborted: Option<BTreeMap<Offset, TxnEntry>>,
    /// For each open transaction, the first of its offsets that the scan has seen.
    open_txns: BTreeMap<ProducerId, Offset>,
    buffer: ScanBuffer,
    verified_crc: RunningCrc32c,
    /// For each chunk of the file, whether it was in the page cache before the scan. This is determined in advance,
    /// because the kernel reads ahead of the scan.
    was_cached: Vec<bool>,
}

impl SegmentScan {
    /// Returns the offsets that the segment may hold.
    #[must_use]
    pub fn offsets(&self) -> Range<Offset> {
        self.offsets.clone()
    }

    /// Returns the offset up to which the segment has been verified.
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.next_offset
    }

    /// Returns the CRC-32C of the bytes that have been verified. A later read of the file can return other bytes.
    #[must_use]
    pub fn verified_crc(&self) -> u32 {
        self.verified_crc.value()
    }

    /// Verifies about `bytes_max` more bytes. Returns the number of bytes verified, which is 0 once the whole segment
    /// has been verified.
    ///
    /// # Errors
    ///
    /// Returns the first invalid batch. A batch that cannot be read counts as invalid.
    pub fn verify_next(&mut self, bytes_max: u64) -> Result<u64, Corruption> {
        if self.was_cached.is_empty() {
            let len = |start: u64| {
                usize::try_from(self.size - start)
                    .unwrap_or(usize::MAX)
                    .min(CACHE_CHUNK_BYTES)
            };
            let starts = (0..self.size).step_by(CACHE_CHUNK_BYTES);
            self.was_cached = starts
                .map(|start| self.file.is_in_page_cache(start, len(start)))
                .collect();
        }
        let mut verified = 0;
        while self.position < self.size && verified < bytes_max {
            let start = self.position;
            verified += self.verify_batch()?;
            self.restore_page_cache(start..self.position);
        }
        if self.position >= self.size && self.next_offset < self.offsets.end && !self.may_end_early
        {
            let reason = format!(
                "the segment ends at offset {} instead of {}",
                self.next_offset, self.offsets.end
            );
            return Err(self.corruption((self.position, self.next_offset), reason));
        }
        Ok(verified)
    }

    /// Verifies the next batch and returns its size, or restarts the scan if the index was wrong.
    fn verify_batch(&mut self) -> Result<u64, Corruption> {
        let read = self
            .buffer
            .read_batch(self.file.as_ref(), &self.path, self.position, self.size);
        if let Some(wanted) = self.unconfirmed_lookup.take() {
            match &read {
                Ok(header) if (self.offsets.start..=wanted).contains(&header.base_offset) => {
                    self.next_offset = header.base_offset;
                }
                Ok(_) | Err(_) => {
                    self.position = 0;
                    return Ok(0);
                }
            }
        }
        let here = (self.position, self.next_offset);
        let header = read.map_err(|reason| match reason {
            InvalidBatchReason::Disk(error) => self.corruption(here, error.to_string()),
            InvalidBatchReason::Bytes(reason) => self.corruption(here, reason),
            InvalidBatchReason::LegacyFormat(version) => {
                let path = self.path.clone();
                self.corruption(here, LogError::LegacyFormat { path, version }.to_string())
            }
        })?;
        self.check_unprotected_fields(&header)?;
        self.check_txn_index(&header)?;

        let bytes = self.buffer.buffered(self.position, header.size);
        self.verified_crc
            .update(bytes.expect("the batch that was just read should be in the buffer"));

        self.after_gap = (header.base_offset > self.next_offset).then_some(here);
        self.position += header.size as u64;
        self.next_offset = header.next_offset();
        Ok(header.size as u64)
    }

    /// Checks the base offset and the leader epoch, which the CRC does not cover.
    fn check_unprotected_fields(&self, header: &BatchHeader) -> Result<(), Corruption> {
        let (here, base) = ((self.position, self.next_offset), header.base_offset);
        if base < self.next_offset
            || base >= self.offsets.end
            || header.last_offset() >= self.offsets.end
        {
            let reason = format!(
                "batch has invalid base offset {base}; the preceding data ends at offset {}",
                here.1
            );
            // If the previous batch seemed to follow a gap, its base offset may be the corrupt one.
            return Err(self.corruption(self.after_gap.unwrap_or(here), reason));
        }
        match self.epochs.epoch_for_offset(base) {
            Some(epoch) if header.leader_epoch.0 != -1 && epoch != header.leader_epoch => {
                let reason = format!(
                    "batch has leader epoch {}, but epoch {epoch} was expected",
                    header.leader_epoch
                );
                Err(self.corruption(here, reason))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the transaction index lists an aborted transaction whose records the scan has seen. Without that
    /// entry, `read_committed` consumers receive the records.
    fn check_txn_index(&mut self, header: &BatchHeader) -> Result<(), Corruption> {
        let is_relevant = header.has_producer_id() && header.last_offset() >= self.log_start;
        let Some(aborted) = self.aborted.as_ref().filter(|_| is_relevant) else {
            return Ok(());
        };
        if !header.is_control() {
            if header.is_transactional() && header.record_count > 0 {
                self.open_txns
                    .entry(header.producer_id)
                    .or_insert(header.base_offset);
            }
            return Ok(());
        }
        let Some(first) = self.open_txns.remove(&header.producer_id) else {
            return Ok(());
        };
        let is_listed = aborted.get(&header.last_offset()).is_some_and(|entry| {
            entry.producer_id == header.producer_id
                && entry.first_offset <= first
                && entry.last_stable_offset <= header.next_offset()
        });
        // After an offset gap, the marker's base offset may be what is corrupt.
        if is_listed || header.base_offset > self.next_offset {
            return Ok(());
        }
        let here = (self.position, self.next_offset);
        let bytes = self
            .buffer
            .read_at(self.file.as_ref(), self.position, header.size, header.size)
            .ok();
        let marker = bytes.and_then(|bytes| read_marker(header, &[bytes.get(..header.size)?]));
        if marker.is_none_or(|(_, commits)| commits) {
            return Ok(());
        }
        let reason = format!(
            "the .txnindex file has no valid entry for the aborted transaction at offset {first}"
        );
        Err(Corruption {
            kind: CorruptionKind::TxnIndex,
            ..self.corruption(here, reason)
        })
    }

    /// Evicts the chunks that end within `range`, unless they were cached before the scan.
    fn restore_page_cache(&self, range: Range<u64>) {
        let chunk = CACHE_CHUNK_BYTES as u64;
        let end = if range.end >= self.size {
            self.size.div_ceil(chunk)
        } else {
            range.end / chunk
        };
        let is_cold =
            |at: &u64| usize::try_from(*at).is_ok_and(|at| self.was_cached.get(at) == Some(&false));
        for at in (range.start / chunk..end).filter(is_cold) {
            self.file.evict_from_cache(at * chunk, CACHE_CHUNK_BYTES);
        }
    }

    fn corruption(&self, (position, offset): (u64, Offset), reason: String) -> Corruption {
        let (segment, closed_size) = (self.offsets.start, self.is_closed.then_some(self.size));
        let truncation_count = self.truncation_count;
        Corruption {
            segment,
            position,
            offset,
            reason,
            closed_size,
            truncation_count,
            kind: CorruptionKind::Batch,
        }
    }
}

impl Log {
    /// Describes each missing segment as a corruption that starts at its first readable offset.
    #[must_use]
    pub fn missing_segment_damage(&self) -> Vec<Corruption> {
        let describe = |offsets: Range<Offset>| Corruption {
            segment: offsets.start,
            position: 0,
            offset: offsets.start.max(self.log_start),
            reason: format!(
                "the segment file is missing, and the next one starts at offset {}",
                offsets.end
            ),
            closed_size: Some(0),
            truncation_count: self.truncation_count,
            kind: CorruptionKind::MissingSegment,
        };
        self.missing_segments().map(describe).collect()
    }

    /// Returns the start of each segment whose base offset is at least `base`, including the missing ones.
    #[must_use]
    pub fn segment_starts_from(&self, base: Offset) -> Vec<SegmentStart> {
        let mut starts = Vec::new();
        for segment in self.segments.iter().filter(|segment| segment.base >= base) {
            let offset = segment.base.max(self.log_start);
            starts.push(SegmentStart {
                offset,
                may_be_compacted: self.may_have_gap_before(offset.plus(1)),
            });
        }
        starts
    }

    /// Starts verifying the local segment that contains `from`, at or shortly before that offset. Returns `None` if the
    /// log has no local batches at or after `from`. Batches below the log start offset are verified too, because reads
    /// and recovery pass through them.
    ///
    /// # Errors
    ///
    /// Fails if the segment or its index cannot be opened.
    pub fn start_verification(&mut self, from: Offset) -> Result<Option<SegmentScan>, DiskError> {
        // An offline log may have no segment.
        let from = from.max(
            self.segments
                .first()
                .map_or(self.log_end, |first| first.base),
        );
        if from >= self.log_end || self.offline.is_some() {
            return Ok(None);
        }
        let mut at = self
            .segments
            .partition_point(|segment| segment.base <= from)
            .saturating_sub(1);
        // Missing segments are reported when the log is opened. The active segment is never one of them.
        while self.segments[at].is_missing {
            at += 1;
        }

        let next_base = self.segments.get(at + 1).map(|next| next.base);
        let may_end_early = next_base.is_none_or(|next| self.may_have_gap_before(next));
        let is_original = !self.may_have_gap_before(next_base.unwrap_or(self.log_end));
        let aborted = is_original.then(|| self.read_txn_index(at)).transpose()?;
        let segment = &mut self.segments[at];
        segment.write_buffered()?;
        let size = segment.size;
        // Start at an earlier batch, because an indexed batch that is corrupt cannot be told from a corrupt index.
        let indexed = match from > segment.base {
            true => segment.indexed_position_for_offset(
                self.disk.as_ref(),
                &self.partition_dir,
                from.plus(-1),
            )?,
            false => 0,
        };
        let position = if indexed < size { indexed } else { 0 };
        let path = self.partition_dir.segment_file_path(segment.base, "log");
        Ok(Some(SegmentScan {
            file: self
                .disk
                .open(&path, OpenMode::Read)
                .map_err(DiskError::context("open", &path))?,
            path,
            offsets: segment.base..next_base.unwrap_or(self.log_end),
            log_start: self.log_start,
            size,
            is_closed: next_base.is_some(),
            may_end_early,
            epochs: self.epochs.clone(),
            truncation_count: self.truncation_count,
            position,
            next_offset: segment.base,
            unconfirmed_lookup: (position > 0).then_some(from),
            after_gap: None,
            aborted,
            open_txns: BTreeMap::new(),
            buffer: ScanBuffer::default(),
            verified_crc: RunningCrc32c::default(),
            was_cached: Vec::new(),
        }))
    }

    /// Returns the transaction index of segment `at` by marker offset.
    fn read_txn_index(&self, at: usize) -> Result<BTreeMap<Offset, TxnEntry>, DiskError> {
        if !self.segments[at].has_aborted {
            return Ok(BTreeMap::new());
        }
        let path = self
            .partition_dir
            .segment_file_path(self.segments[at].base, "txnindex");
        let bytes = self
            .disk
            .read(&path)
            .map_err(DiskError::context("read", &path))?
            .unwrap_or_default();
        Ok(TxnEntry::parse_all(&bytes)
            .map(|entry| (entry.last_offset, entry))
            .collect())
    }

    /// Converts `corruption` into the error that opening the log would have if it found the same damage.
    #[must_use]
    pub fn corruption_to_error(&self, corruption: &Corruption) -> LogError {
        let path = self
            .partition_dir
            .segment_file_path(corruption.segment, "log");
        super::corruption_error(path, corruption.position, &corruption.reason)
    }

    /// Returns whether `corruption` still applies. It does not if the log has since been truncated, or if the segment
    /// has been deleted or compacted.
    #[must_use]
    pub fn has_corruption(&self, corruption: &Corruption) -> bool {
        self.corrupt_segment(corruption).is_some()
    }

    fn corrupt_segment(&self, corruption: &Corruption) -> Option<usize> {
        let at = self
            .segments
            .binary_search_by_key(&corruption.segment, |segment| segment.base)
            .ok()?;
        if corruption.kind == CorruptionKind::MissingSegment {
            let is_needed = |offsets: Range<Offset>| offsets.start == corruption.segment;
            return self.missing_segments().any(is_needed).then_some(at);
        }

        let is_same = corruption
            .closed_size
            .is_none_or(|size| size == self.segments[at].size);
        // A truncation does not shorten a closed segment without changing its size.
        let is_kept = corruption.closed_size.is_some()
            || corruption.truncation_count == self.truncation_count;
        (is_same && is_kept).then_some(at)
    }

    /// Overwrites corrupt batches with their copies in `fetched`, which holds another replica's batches from
    /// `corruption.offset` onward, and syncs the segment. A batch is written only where it provably belongs.
    ///
    /// # Errors
    ///
    /// Fails if a write or the sync fails, which takes the log offline.
    pub fn patch(
        &mut self,
        corruption: &Corruption,
        fetched: &[u8],
    ) -> Result<PatchOutcome, DiskError> {
        // A transaction index cannot be fetched. It is written again when the replica is rebuilt.
        let can_patch = self.offline.is_none() && corruption.kind != CorruptionKind::TxnIndex;
        let Some(at) = self.corrupt_segment(corruption).filter(|_| can_patch) else {
            return Ok(PatchOutcome::Mismatch);
        };
        if self.segments[at].is_missing {
            return Ok(self.check_source_of_missing_segment(at, fetched));
        }

        let path = self
            .partition_dir
            .segment_file_path(corruption.segment, "log");
        let file = self.segments[at].file(self.disk.as_ref(), &self.partition_dir)?;
        self.segments[at].clear_tail()?;

        let (mut position, mut next_offset) = (corruption.position, corruption.offset);
        let (mut outcome, mut written) = (PatchOutcome::Mismatch, 0);
        for batch in Batches::new(fetched) {
            let Some(batch) = batch.ok().filter(|batch| batch.verify_crc().is_ok()) else {
                if outcome == PatchOutcome::Mismatch && !ends_after_valid_batches(fetched) {
                    outcome = PatchOutcome::SourceCorrupt;
                }
                break;
            };
            let mut local = vec![0; batch.header.size];
            // An unreadable sector is repaired by writing it, so treat its contents as unknown.
            let read = file.read_at(&mut local, position).unwrap_or(0);
            let local = &local[..read];
            if !self.belongs_at((at, position, next_offset), &batch, local) {
                match outcome {
                    // The other replica may have batches that compaction has removed from this log.
                    PatchOutcome::Mismatch | PatchOutcome::SourceCorrupt => continue,
                    PatchOutcome::Patched(_) => break,
                }
            }
            if local != batch.bytes() {
                let write = file
                    .write_all_at(&[batch.bytes()], position)
                    .map_err(DiskError::context("repair", &path));
                write.inspect_err(|error| self.mark_offline(error.clone()))?;
                written += batch.header.size;
            } else if position > corruption.position {
                break;
            }
            outcome = PatchOutcome::Patched(written);
            (position, next_offset) = (
                position + batch.header.size as u64,
                batch.header.next_offset(),
            );
        }
        if written > 0 {
            let synced = file.sync_data().map_err(DiskError::context("sync", &path));
            synced.inspect_err(|error| self.mark_offline(error.clone()))?;
        }
        Ok(outcome)
    }

    /// Returns whether the replica that sent `fetched` can replace the missing segment `at`. A segment cannot be
    /// patched, so the best outcome is a mismatch, after which the replica fetches the end of its log again.
    fn check_source_of_missing_segment(&self, at: usize, fetched: &[u8]) -> PatchOutcome {
        let end = self.segments[at + 1].base;
        let first = Batches::new(fetched).next().and_then(Result::ok);
        let has_skipped_segment = first.is_some_and(|batch| batch.header.base_offset >= end);

        if has_skipped_segment && !self.may_have_gap_before(end) {
            PatchOutcome::SourceCorrupt
        } else {
            PatchOutcome::Mismatch
        }
    }

    /// Returns whether `batch` is the batch that was written at `position` of segment `at`, where `local` is now stored
    /// and the preceding batch ends at `offset`.
    fn belongs_at(
        &self,
        (at, position, offset): (usize, u64, Offset),
        batch: &BatchView<'_>,
        local: &[u8],
    ) -> bool {
        let (header, end) = (
            &batch.header,
            self.segments
                .get(at + 1)
                .map_or(self.log_end, |next| next.base),
        );
        let epoch = self
            .epochs
            .epoch_for_offset(header.base_offset.max(self.log_start));
        let fits = (offset..end).contains(&header.base_offset)
            && header.last_offset() < end
            && position + header.size as u64 <= self.segments[at].size
            && epoch == Some(header.leader_epoch);
        let is_equal = |range: Range<usize>| local.get(range.clone()) == batch.bytes().get(range);
        let is_same_batch = is_equal(CRC_FIELD) || is_equal(CRC_FIELD.end..header.size);
        // Without compaction, all replicas store the same bytes for an offset of a leader epoch.
        let is_original = !self.may_have_gap_before(end)
            && header.base_offset == offset
            && header.record_count.checked_sub(1) == Some(header.last_offset_delta);
        let is_local_valid =
            || BatchView::parse(local).is_ok_and(|(local, _)| local.verify_crc().is_ok());
        fits && (is_same_batch || is_original && !is_local_valid())
    }
}

/// Returns whether `bytes` holds at least one batch, and only valid batches except for a partial last one.
fn ends_after_valid_batches(bytes: &[u8]) -> bool {
    let mut complete = Batches::new(bytes).map_while(Result::ok).peekable();
    complete.peek().is_some() && complete.all(|batch| batch.verify_crc().is_ok())
}
