//! Finds corrupt batches in an open log, and overwrites them with intact copies from another replica.
//!
//! A [`SegmentScan`] has its own file descriptor, so it reads without access to the log. A patch changes neither the
//! size of a segment nor the position of a batch, so indexes and readers are unaffected, and an interrupted patch can
//! be repeated.

use super::corruption::{corruption_error, invalid_base_offset_reason};
use super::{Log, read_marker};
use crate::TxnEntry;
use crate::batch_scan::{InvalidBatchReason, ScanBuffer};
use crate::disk::{DiskFile, OpenMode, has_wrong_epoch};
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

    /// Returns whether the segment's transaction index lacks an aborted transaction.
    #[must_use]
    pub fn is_in_txn_index(&self) -> bool {
        self.kind == CorruptionKind::TxnIndex
    }
}

/// The first or last readable offset of a segment. A fetch from there shows whether another replica has that end of it.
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

/// The start of a batch in a segment.
#[derive(Clone, Copy)]
struct BatchStart {
    position: u64,
    /// The offset at which the preceding batch ends.
    expected_offset: Offset,
}

/// How the bytes at a position in a segment relate to another replica's batch.
enum LocalCopy {
    /// The batch was not written at that position.
    Unrelated,
    /// The bytes equal the batch.
    Intact,
    /// The batch was written at that position, but the bytes differ from it.
    Damaged,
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
    epochs: LeaderEpochs,
    truncation_count: u64,
    position: u64,
    next_offset: Offset,
    /// The offset that was looked up in the index, until the batch at the indexed position has proved the index right.
    unconfirmed_lookup: Option<Offset>,
    /// The start of the previous batch, if an offset gap precedes that batch.
    after_gap: Option<BatchStart>,
    /// The segment's transaction index by marker offset.
    aborted: BTreeMap<Offset, TxnEntry>,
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
            self.record_page_cache_state();
        }

        let mut verified = 0;
        while self.position < self.size && verified < bytes_max {
            let start = self.position;
            verified += self.verify_batch()?;
            self.restore_page_cache(start..self.position);
        }

        Ok(verified)
    }

    /// Records which chunks of the file are in the page cache.
    fn record_page_cache_state(&mut self) {
        for start in (0..self.size).step_by(CACHE_CHUNK_BYTES) {
            let remaining_bytes = usize::try_from(self.size - start).unwrap_or(usize::MAX);
            let len = remaining_bytes.min(CACHE_CHUNK_BYTES);
            self.was_cached.push(self.file.is_in_page_cache(start, len));
        }
    }

    fn next_batch_start(&self) -> BatchStart {
        BatchStart {
            position: self.position,
            expected_offset: self.next_offset,
        }
    }

    /// Verifies the next batch and returns its size, or restarts the scan if the index was wrong.
    fn verify_batch(&mut self) -> Result<u64, Corruption> {
        let read = self
            .buffer
            .read_batch(self.file.as_ref(), &self.path, self.position, self.size);

        if let Some(lookup_offset) = self.unconfirmed_lookup.take() {
            // Indexes have no checksum. Trust the position only if it has a valid batch that starts at or
            // before the offset that was looked up.
            let plausible_bases = self.offsets.start..=lookup_offset;
            if let Ok(header) = &read
                && plausible_bases.contains(&header.base_offset)
            {
                self.next_offset = header.base_offset;
            } else {
                self.position = 0;
                return Ok(0);
            }
        }

        let start = self.next_batch_start();
        let header = read.map_err(|reason| self.corruption(start, self.describe(reason)))?;
        self.check_unprotected_fields(&header)?;
        self.check_txn_index(&header)?;

        self.advance_past(&header);
        Ok(header.size as u64)
    }

    /// Adds the batch that was just verified to the running CRC, and moves the scan to the next batch.
    fn advance_past(&mut self, header: &BatchHeader) {
        let bytes = self.buffer.buffered(self.position, header.size);
        self.verified_crc
            .update(bytes.expect("the batch that was just read should be in the buffer"));

        let follows_gap = header.base_offset > self.next_offset;
        self.after_gap = follows_gap.then_some(self.next_batch_start());
        self.position += header.size as u64;
        self.next_offset = header.next_offset();
    }

    fn describe(&self, reason: InvalidBatchReason) -> String {
        match reason {
            InvalidBatchReason::Disk(error) => error.to_string(),
            InvalidBatchReason::Bytes(reason) => reason,
            InvalidBatchReason::LegacyFormat(version) => {
                let path = self.path.clone();
                LogError::LegacyFormat { path, version }.to_string()
            }
        }
    }

    /// Checks the base offset and the leader epoch, which the CRC does not cover.
    fn check_unprotected_fields(&self, header: &BatchHeader) -> Result<(), Corruption> {
        let start = self.next_batch_start();
        let base = header.base_offset;

        let has_valid_offsets = (self.next_offset..self.offsets.end).contains(&base)
            && header.last_offset() < self.offsets.end;
        if !has_valid_offsets {
            let reason = invalid_base_offset_reason(base, self.next_offset);

            // If the previous batch seemed to follow a gap, its base offset may be the corrupt one.
            return Err(self.corruption(self.after_gap.unwrap_or(start), reason));
        }

        if let Some(epoch) = self.epochs.epoch_for_offset(base)
            && has_wrong_epoch(header, Some(epoch))
        {
            let reason = format!(
                "batch has leader epoch {}, but epoch {epoch} was expected",
                header.leader_epoch
            );
            return Err(self.corruption(start, reason));
        }
        Ok(())
    }

    /// Checks that the transaction index lists an aborted transaction whose records the scan has seen. Without that
    /// entry, `read_committed` consumers receive the records.
    fn check_txn_index(&mut self, header: &BatchHeader) -> Result<(), Corruption> {
        let Some(first) = self.track_transaction(header) else {
            return Ok(());
        };
        if self.is_in_txn_index(header, first) {
            return Ok(());
        }

        // After an offset gap, the marker's base offset may be what is corrupt.
        let follows_gap = header.base_offset > self.next_offset;
        if follows_gap || !self.is_abort_marker(header) {
            return Ok(());
        }

        let reason = format!(
            "the .txnindex file has no valid entry for the aborted transaction at offset {first}"
        );
        Err(Corruption {
            kind: CorruptionKind::TxnIndex,
            ..self.corruption(self.next_batch_start(), reason)
        })
    }

    /// Updates the open transactions with a batch. If it is a marker that ends one of them, returns the first offset
    /// of that transaction that the scan has seen.
    fn track_transaction(&mut self, header: &BatchHeader) -> Option<Offset> {
        let is_deleted = header.last_offset() < self.log_start;
        if !header.has_producer_id() || is_deleted {
            return None;
        }

        if header.is_control() {
            return self.open_txns.remove(&header.producer_id);
        }

        if header.is_transactional() && header.record_count > 0 {
            self.open_txns
                .entry(header.producer_id)
                .or_insert(header.base_offset);
        }
        None
    }

    /// Returns whether the index has a valid entry for the transaction that includes offset `first` and ends with
    /// `marker`.
    fn is_in_txn_index(&self, marker: &BatchHeader, first: Offset) -> bool {
        let Some(entry) = self.aborted.get(&marker.last_offset()) else {
            return false;
        };

        // The scan may have started inside the transaction, so the entry can start earlier.
        entry.producer_id == marker.producer_id
            && entry.first_offset <= first
            && entry.last_stable_offset <= marker.next_offset()
    }

    /// Returns whether the control batch that is being verified can be read, and is an abort marker.
    fn is_abort_marker(&mut self, header: &BatchHeader) -> bool {
        let read = self
            .buffer
            .read_at(self.file.as_ref(), self.position, header.size, header.size);
        let Some(batch) = read.ok().and_then(|bytes| bytes.get(..header.size)) else {
            return false;
        };

        match read_marker(header, &[batch]) {
            Some((_, is_commit)) => !is_commit,
            None => false,
        }
    }

    /// Evicts the chunks that end within `range`, unless they were cached before the scan.
    fn restore_page_cache(&self, range: Range<u64>) {
        let chunk_bytes = CACHE_CHUNK_BYTES as u64;
        let first_chunk = range.start / chunk_bytes;
        let end_chunk = if range.end >= self.size {
            self.size.div_ceil(chunk_bytes)
        } else {
            range.end / chunk_bytes
        };

        for chunk in first_chunk..end_chunk {
            let index = usize::try_from(chunk).unwrap_or(usize::MAX);
            if self.was_cached.get(index) == Some(&false) {
                self.file
                    .evict_from_cache(chunk * chunk_bytes, CACHE_CHUNK_BYTES);
            }
        }
    }

    fn corruption(&self, batch: BatchStart, reason: String) -> Corruption {
        Corruption {
            segment: self.offsets.start,
            position: batch.position,
            offset: batch.expected_offset,
            reason,
            closed_size: self.is_closed.then_some(self.size),
            truncation_count: self.truncation_count,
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
                "the segment file is missing or was cut short, and the next one starts at offset {}",
                offsets.end
            ),
            closed_size: Some(0),
            truncation_count: self.truncation_count,
            kind: CorruptionKind::MissingSegment,
        };
        self.missing_segments().map(describe).collect()
    }

    /// Returns the start of each segment whose base offset is at least `base`, including the missing ones. Adds the
    /// last offset of each closed one, because another replica's file may have been cut short.
    #[must_use]
    pub fn segment_starts_from(&self, base: Offset) -> Vec<SegmentStart> {
        let mut offsets = Vec::new();
        for segment in self.segments.iter().filter(|segment| segment.base >= base) {
            if segment.base > base {
                offsets.push(segment.base.plus(-1).max(self.log_start));
            }
            offsets.push(segment.base.max(self.log_start));
        }
        offsets.dedup();

        let to_start = |offset: Offset| SegmentStart {
            offset,
            may_be_compacted: self.may_have_gap_before(offset.plus(1)),
        };
        offsets.into_iter().map(to_start).collect()
    }

    /// Returns the end offset of the segment that contains `offset`.
    #[must_use]
    pub fn end_of_segment_with(&self, offset: Offset) -> Offset {
        self.segment_end(self.segment_index_for(offset))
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
        let first_base = self
            .segments
            .first()
            .map_or(self.log_end, |first| first.base);
        let from = from.max(first_base);
        if from >= self.log_end || self.offline.is_some() {
            return Ok(None);
        }

        // Missing segments are reported when the log is opened. The active segment is never one of them.
        let mut segment_index = self.segment_index_for(from);
        while self.segments[segment_index].is_missing {
            segment_index += 1;
        }

        self.open_segment_scan(segment_index, from).map(Some)
    }

    /// Opens a segment for a verification that starts at or shortly before offset `from`.
    fn open_segment_scan(
        &mut self,
        segment_index: usize,
        from: Offset,
    ) -> Result<SegmentScan, DiskError> {
        let offsets = self.segments[segment_index].base..self.segment_end(segment_index);
        let is_closed = segment_index + 1 < self.segments.len();

        let aborted = self.read_txn_index(segment_index)?;

        // The scan reads through its own descriptor, which does not see buffered batches.
        self.segments[segment_index].write_buffered()?;
        let position = self.verification_start_position(segment_index, from)?;

        let path = self.segment_path(segment_index, "log");
        let file = self
            .disk
            .open(&path, OpenMode::Read)
            .map_err(DiskError::context("open", &path))?;

        Ok(SegmentScan {
            file,
            path,
            next_offset: offsets.start,
            offsets,
            log_start: self.log_start,
            size: self.segments[segment_index].size,
            is_closed,
            epochs: self.epochs.clone(),
            truncation_count: self.truncation_count,
            position,
            unconfirmed_lookup: (position > 0).then_some(from),
            after_gap: None,
            aborted,
            open_txns: BTreeMap::new(),
            buffer: ScanBuffer::default(),
            verified_crc: RunningCrc32c::default(),
            was_cached: Vec::new(),
        })
    }

    /// Returns the position of an indexed batch before offset `from`, or 0 if the segment has none.
    fn verification_start_position(
        &mut self,
        segment_index: usize,
        from: Offset,
    ) -> Result<u64, DiskError> {
        let segment = &mut self.segments[segment_index];
        if from <= segment.base {
            return Ok(0);
        }

        // Start at an earlier batch, because an indexed batch that is corrupt cannot be told from a corrupt index.
        let indexed = segment.indexed_position_for_offset(
            self.disk.as_ref(),
            &self.partition_dir,
            from.plus(-1),
        )?;
        Ok(if indexed < segment.size { indexed } else { 0 })
    }

    /// Returns the transaction index of a segment by marker offset.
    fn read_txn_index(
        &self,
        segment_index: usize,
    ) -> Result<BTreeMap<Offset, TxnEntry>, DiskError> {
        let bytes = self.read_txn_index_file(&self.segments[segment_index])?;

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
        corruption_error(path, corruption.position, &corruption.reason)
    }

    /// Returns whether `corruption` still applies. It does not if the log has since been truncated, or if the segment
    /// has been deleted or compacted.
    #[must_use]
    pub fn has_corruption(&self, corruption: &Corruption) -> bool {
        self.corrupt_segment(corruption).is_some()
    }

    /// Returns the index of the segment that has `corruption`, or `None` if that no longer applies.
    fn corrupt_segment(&self, corruption: &Corruption) -> Option<usize> {
        let segment_index = self
            .segments
            .binary_search_by_key(&corruption.segment, |segment| segment.base)
            .ok()?;

        let still_applies = if corruption.kind == CorruptionKind::MissingSegment {
            self.missing_segments()
                .any(|offsets| offsets.start == corruption.segment)
        } else if let Some(closed_size) = corruption.closed_size {
            // A truncation does not shorten a closed segment without changing its size.
            closed_size == self.segments[segment_index].size
        } else {
            corruption.truncation_count == self.truncation_count
        };

        still_applies.then_some(segment_index)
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
        if self.offline.is_some() || corruption.kind == CorruptionKind::TxnIndex {
            return Ok(PatchOutcome::Mismatch);
        }
        let Some(segment_index) = self.corrupt_segment(corruption) else {
            return Ok(PatchOutcome::Mismatch);
        };
        if self.segments[segment_index].is_missing {
            return Ok(self.check_source_of_missing_segment(segment_index, fetched));
        }

        let file = self.segments[segment_index].file(self.disk.as_ref(), &self.partition_dir)?;
        self.segments[segment_index].clear_tail()?;

        self.overwrite_batches(segment_index, file.as_ref(), corruption, fetched)
            .inspect_err(|error| self.mark_offline(error.clone()))
    }

    /// Writes the batches of `fetched` over the local ones from the corrupt batch onward, until one is intact or does
    /// not belong there. Syncs the file if anything was written.
    fn overwrite_batches(
        &self,
        segment_index: usize,
        file: &dyn DiskFile,
        corruption: &Corruption,
        fetched: &[u8],
    ) -> Result<PatchOutcome, DiskError> {
        let path = self.segment_path(segment_index, "log");
        let mut target = BatchStart {
            position: corruption.position,
            expected_offset: corruption.offset,
        };
        let mut has_match = false;
        let mut written_bytes = 0;

        for batch in Batches::new(fetched) {
            let batch = match batch {
                Ok(batch) if batch.verify_crc().is_ok() => batch,
                // A fetch response can end with a partial batch, which is not corruption.
                _ if has_match || ends_after_valid_batches(fetched) => break,
                _ => return Ok(PatchOutcome::SourceCorrupt),
            };

            match self.compare_with_local(segment_index, file, target, &batch) {
                // The damage ends here.
                LocalCopy::Unrelated | LocalCopy::Intact if has_match => break,
                // The other replica may have batches that compaction has removed from this log.
                LocalCopy::Unrelated => continue,
                LocalCopy::Intact => {}
                LocalCopy::Damaged => {
                    file.write_all_at(&[batch.bytes()], target.position)
                        .map_err(DiskError::context("repair", &path))?;
                    written_bytes += batch.header.size;
                }
            }

            has_match = true;
            target.position += batch.header.size as u64;
            target.expected_offset = batch.header.next_offset();
        }

        if !has_match {
            return Ok(PatchOutcome::Mismatch);
        }
        if written_bytes > 0 {
            file.sync_data()
                .map_err(DiskError::context("sync", &path))?;
        }
        Ok(PatchOutcome::Patched(written_bytes))
    }

    /// Compares another replica's `batch` with the bytes at `target` in a segment's `file`.
    fn compare_with_local(
        &self,
        segment_index: usize,
        file: &dyn DiskFile,
        target: BatchStart,
        batch: &BatchView<'_>,
    ) -> LocalCopy {
        let local = read_or_empty(file, target.position, batch.header.size);

        if !self.belongs_at(segment_index, target, batch, &local) {
            LocalCopy::Unrelated
        } else if local == batch.bytes() {
            LocalCopy::Intact
        } else {
            LocalCopy::Damaged
        }
    }

    /// Returns whether the replica that sent `fetched` can replace a missing segment. A segment cannot be
    /// patched, so the best outcome is a mismatch, after which the replica fetches the end of its log again.
    fn check_source_of_missing_segment(
        &self,
        segment_index: usize,
        fetched: &[u8],
    ) -> PatchOutcome {
        let end = self.segments[segment_index + 1].base;
        let first = Batches::new(fetched).next().and_then(Result::ok);
        let has_skipped_segment = first.is_some_and(|batch| batch.header.base_offset >= end);

        if has_skipped_segment && !self.may_have_gap_before(end) {
            PatchOutcome::SourceCorrupt
        } else {
            PatchOutcome::Mismatch
        }
    }

    /// Returns whether `batch` is the batch that was written at `target` in a segment, where `local` is now stored.
    fn belongs_at(
        &self,
        segment_index: usize,
        target: BatchStart,
        batch: &BatchView<'_>,
        local: &[u8],
    ) -> bool {
        let header = &batch.header;
        let end = self.segment_end(segment_index);
        let epoch = self
            .epochs
            .epoch_for_offset(header.base_offset.max(self.log_start));

        let fits = (target.expected_offset..end).contains(&header.base_offset)
            && header.last_offset() < end
            && target.position + header.size as u64 <= self.segments[segment_index].size
            && epoch == Some(header.leader_epoch);
        if !fits {
            return false;
        }

        // If either the CRC or the bytes that it covers have survived, they identify the batch.
        let has_same_crc = local.get(CRC_FIELD) == batch.bytes().get(CRC_FIELD);
        let after_crc = CRC_FIELD.end..header.size;
        if has_same_crc || local.get(after_crc.clone()) == batch.bytes().get(after_crc) {
            return true;
        }

        // Without compaction, all replicas store the same bytes for an offset of a leader epoch.
        let has_all_records = header.record_count.checked_sub(1) == Some(header.last_offset_delta);
        let is_original = !self.may_have_gap_before(end)
            && header.base_offset == target.expected_offset
            && has_all_records;
        is_original && !is_valid_batch(local)
    }
}

/// Reads up to `len` bytes at `position`. An unreadable sector is repaired by writing it, so its contents count as
/// unknown, and the result is empty.
fn read_or_empty(file: &dyn DiskFile, position: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    let read_len = file.read_at(&mut bytes, position).unwrap_or(0);

    bytes.truncate(read_len);
    bytes
}

fn is_valid_batch(bytes: &[u8]) -> bool {
    BatchView::parse(bytes).is_ok_and(|(batch, _)| batch.verify_crc().is_ok())
}

/// Returns whether `bytes` holds at least one batch, and only valid batches except for a partial last one.
fn ends_after_valid_batches(bytes: &[u8]) -> bool {
    let mut complete = Batches::new(bytes).map_while(Result::ok).peekable();
    complete.peek().is_some() && complete.all(|batch| batch.verify_crc().is_ok())
}
