//! Restores producer state and transaction indexes when a log is opened, from the latest trusted snapshot and the
//! batches after it.

use super::Log;
use super::corruption::read_error_to_log_error;
use super::files::SegmentFileListing;
use crate::TxnEntry;
use crate::error::{DiskError, LogError, ReadError};
use crate::producers::{ProducerStates, SNAPSHOT};
use crate::segment::LocatedBatch;
use crate::txn_index_checksum::TxnIndexChecksum;
use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use types::{Offset, Timestamp};

/// The end of an offset range that has no upper bound.
pub(super) const NO_END: Offset = Offset(i64::MAX);
/// The number of batch headers that a replay reads in one scan. A scan for each would read small batches many times.
const MAX_HEADERS_PER_SCAN: usize = 1_024;

impl Log {
    /// Removes the transaction indexes of the segments that start at or after `untrusted`. After a crash,
    /// [`Log::load_producers`] rebuilds them. An index with entries below the recovery point stays until that replaces
    /// it, because the recovery after another crash may trust it.
    pub(super) fn remove_txn_indexes_from(
        &self,
        untrusted: Offset,
        files: &SegmentFileListing,
    ) -> Result<(), DiskError> {
        for base in files.offsets_of("txnindex") {
            if base >= untrusted.max(self.recovery_point) {
                self.remove_file_if_exists(
                    &self.partition_dir.segment_file_path(base, "txnindex"),
                )?;
            }
        }
        Ok(())
    }

    /// Loads the latest valid producer snapshot and replays the batches after it. `snapshots` are the offsets of the
    /// snapshot files, in ascending order. Returns the offset at which the replay started.
    ///
    /// `untrusted_from` is set only after a crash. Producer snapshots above that offset are rebuilt, and so are aborted
    /// transaction index entries at or above it. Such snapshots and entries may not have reached the disk, or may refer
    /// to batches that were lost.
    pub(super) fn load_producers(
        &mut self,
        snapshots: &[Offset],
        untrusted_from: Option<Offset>,
    ) -> Result<Offset, LogError> {
        let from = self.load_latest_trusted_snapshot(snapshots, untrusted_from)?;

        if let Some(untrusted) = untrusted_from {
            self.discard_aborted_txns_from(untrusted)?;
        }

        if from < self.log_end && !self.config.disabled_checks.skip_producer_replay.is_active() {
            self.replay_producer_state(from, untrusted_from.unwrap_or(self.log_end))?;
        }
        Ok(from)
    }

    /// Loads the latest valid snapshot within the log and returns its offset, or the first segment's base offset if
    /// there is none. Removes the unusable snapshots that it finds. After a crash, it checks all of them.
    fn load_latest_trusted_snapshot(
        &mut self,
        snapshots: &[Offset],
        untrusted_from: Option<Offset>,
    ) -> Result<Offset, DiskError> {
        let first_base = self.segments[0].base;
        let trusted_end = self.log_end.min(untrusted_from.unwrap_or(NO_END));
        let is_after_crash = untrusted_from.is_some();

        // Go from the newest snapshot to the oldest, so that the first usable one is the one to load.
        let mut loaded_offset = None;
        for &offset in snapshots.iter().rev() {
            let file = self.partition_dir.segment_file_path(offset, SNAPSHOT);
            if offset > trusted_end {
                // The snapshot may describe truncated batches, whose offsets will be reused.
                self.remove_file_if_exists(&file)?;
                continue;
            }

            // A snapshot below the first segment is useless, because the batches after it cannot be replayed.
            let is_needed = loaded_offset.is_none() && offset >= first_base;
            if !is_needed && !is_after_crash {
                continue;
            }

            let Some(states) = self.read_snapshot(offset)? else {
                // Remove a snapshot that cannot be parsed, since a crash can leave any snapshot partially written. Even
                // if the log does not need the file, `storage verify` would report it as corrupt.
                self.remove_file_if_exists(&file)?;
                continue;
            };

            if is_needed {
                self.producers = states;
                loaded_offset = Some(offset);
            }
        }

        Ok(loaded_offset.unwrap_or(first_base))
    }

    /// Discards the aborted transaction index entries at or after offset `untrusted`. The index files of later segments
    /// have been removed or will be replaced, so only the index of the segment that contains `untrusted` is truncated.
    fn discard_aborted_txns_from(&mut self, untrusted: Offset) -> Result<(), LogError> {
        let first_untrusted = self
            .segments
            .partition_point(|segment| segment.base < untrusted);

        for segment in &mut self.segments[first_untrusted..] {
            segment.txn_index = TxnIndexChecksum::default();
        }
        if first_untrusted > 0 {
            self.truncate_txn_index(first_untrusted - 1, untrusted)?;
        }
        Ok(())
    }

    /// Applies the batches from offset `from` to the producer state. Writes the producer snapshots on the way, and
    /// indexes the aborted transactions from `untrusted_from` again.
    fn replay_producer_state(
        &mut self,
        from: Offset,
        untrusted_from: Offset,
    ) -> Result<(), LogError> {
        for segment_index in self.segment_index_for(from)..self.segments.len() {
            // This snapshot is missing. It is needed to upload the previous segment, and once that has been deleted.
            let base = self.segments[segment_index].base;
            if base > from.min(untrusted_from) {
                self.store_producers(base)?;
            }

            let aborted = self.replay_segment(segment_index, from..NO_END)?;
            self.reindex_aborted(segment_index, aborted, untrusted_from)?;
        }
        Ok(())
    }

    /// Restores a segment's transaction index from `untrusted_from` onward. `aborted` is the result of its replay.
    fn reindex_aborted(
        &mut self,
        segment_index: usize,
        aborted: Vec<TxnEntry>,
        untrusted_from: Offset,
    ) -> Result<(), LogError> {
        // Recovery after another crash may trust an index below the recovery point, so it is replaced
        // atomically and never left incomplete.
        let base = self.segments[segment_index].base;
        let has_synced_index = (untrusted_from..self.recovery_point).contains(&base);
        if has_synced_index {
            return Ok(self.replace_txn_index(segment_index, &aborted)?);
        }

        for entry in aborted {
            // The index still has the entries below `untrusted_from`.
            if entry.last_offset >= untrusted_from {
                self.append_aborted(segment_index, entry)?;
            }
        }
        Ok(())
    }

    /// Applies the batches of a segment within `offsets` to the producer state. Returns the transactions that they
    /// abort.
    pub(super) fn replay_segment(
        &mut self,
        segment_index: usize,
        offsets: Range<Offset>,
    ) -> Result<Vec<TxnEntry>, LogError> {
        let disk = Arc::clone(&self.disk);
        let dir = self.partition_dir.clone();
        let path = dir.segment_file_path(self.segments[segment_index].base, "log");
        let to_log_error = |error| read_error_to_log_error(error, &path);

        let mut aborted = Vec::new();
        let mut modified_time = None;
        let mut next = self.segments[segment_index]
            .locate_by_offset(disk.as_ref(), &dir, offsets.start)
            .map_err(to_log_error)?;

        let mut upcoming = VecDeque::new();
        while let Some(batch) = next {
            let header = batch.header;
            let marker = self.read_if_marker(segment_index, &batch)?;

            // The time at which a batch was appended is not stored. The file's modification time is an upper bound.
            if header.has_producer_id() && modified_time.is_none() {
                let time = disk
                    .modified_time(&path)
                    .map_err(DiskError::context("read the modification time of", &path))?;
                modified_time = Some(time);
            }

            let append_time = modified_time.unwrap_or(Timestamp::NONE);
            aborted.extend(self.apply_producer_batch(&header, &[&marker], append_time));

            // A replayed marker takes effect at once, whether or not the high watermark has reached it.
            self.producers.on_high_watermark(header.next_offset());

            if header.next_offset() >= offsets.end {
                break;
            }

            if upcoming.is_empty() {
                upcoming = self
                    .read_batch_headers(segment_index, batch.end_position(), offsets.end)
                    .map_err(to_log_error)?;
            }
            next = upcoming.pop_front();
        }

        self.segments[segment_index].release_resources();
        Ok(aborted)
    }

    /// Returns the next batches of a segment from `position`, up to the one that reaches offset `end`.
    fn read_batch_headers(
        &mut self,
        segment_index: usize,
        mut position: u64,
        end: Offset,
    ) -> Result<VecDeque<LocatedBatch>, ReadError> {
        let segment = &mut self.segments[segment_index];
        let mut batches = VecDeque::new();

        segment.scan_for_batch(
            self.disk.as_ref(),
            &self.partition_dir,
            position,
            |header| {
                batches.push_back(LocatedBatch {
                    position,
                    header: *header,
                });
                position += header.size as u64;

                batches.len() == MAX_HEADERS_PER_SCAN || header.next_offset() >= end
            },
        )?;
        Ok(batches)
    }

    /// Returns the bytes of `batch` if it is a transaction marker, and otherwise none. The header of any other batch
    /// is enough for the producer state.
    fn read_if_marker(
        &mut self,
        segment_index: usize,
        batch: &LocatedBatch,
    ) -> Result<Vec<u8>, DiskError> {
        let is_marker = batch.header.has_producer_id() && batch.header.is_control();
        if !is_marker {
            return Ok(Vec::new());
        }

        let dir = &self.partition_dir;
        let segment = &mut self.segments[segment_index];
        let base = segment.base;

        let mut bytes = vec![0; batch.header.size];
        segment
            .file(self.disk.as_ref(), dir)?
            .read_at(&mut bytes, batch.position)
            .map_err(DiskError::lazy_context("read", || {
                dir.segment_file_path(base, "log")
            }))?;
        Ok(bytes)
    }

    /// Writes the transaction index of each segment that has neither that nor an offset index. Reads only the batches
    /// below `synced_end`, because those above it may be incomplete.
    ///
    /// Most segments need no transaction index, so only the missing offset index shows that it may have been removed.
    /// Call this before the offset indexes are rebuilt, so that a crash cannot destroy that evidence.
    pub(super) fn restore_txn_indexes(
        &mut self,
        synced_end: Offset,
        files: &SegmentFileListing,
    ) -> Result<(), LogError> {
        // The producer state describes the segments before this one.
        let mut replayed_count = 0;

        let count = self
            .segments
            .partition_point(|segment| segment.base < synced_end);
        for segment_index in 0..count {
            let segment = &self.segments[segment_index];
            let base = segment.base;
            let may_have_lost_index =
                segment.size > 0 && !segment.has_aborted() && !files.contains(base, "index");
            if !may_have_lost_index {
                continue;
            }

            self.advance_producers_to_segment(replayed_count, segment_index, synced_end)?;

            let aborted = match self.replay_segment(segment_index, base..synced_end) {
                // Rebuilding the offset index fails too, and can tell corruption from a legacy format.
                Err(LogError::Corrupt { .. }) => break,
                result => result?,
            };
            self.replace_txn_index(segment_index, &aborted)?;
            replayed_count = segment_index + 1;
        }

        // The state was needed only for these indexes. `load_producers` restores the real one.
        self.producers = ProducerStates::default();
        Ok(())
    }

    /// Advances the producer state from the start of the segment at index `from` to the start of that at index `to`.
    /// A snapshot between them saves the replay of the segments before it.
    fn advance_producers_to_segment(
        &mut self,
        from: usize,
        to: usize,
        synced_end: Offset,
    ) -> Result<(), LogError> {
        let with_snapshot = self.load_latest_snapshot_among(from..=to)?;

        for segment_index in with_snapshot.unwrap_or(from)..to {
            self.replay_segment(segment_index, Offset::ZERO..synced_end)?;
        }
        Ok(())
    }

    /// Loads the producer state at the start of the last of `segments` that has a valid snapshot. Returns the index of
    /// that segment.
    pub(super) fn load_latest_snapshot_among(
        &mut self,
        segments: RangeInclusive<usize>,
    ) -> Result<Option<usize>, DiskError> {
        for segment_index in segments.rev() {
            if let Some(states) = self.read_snapshot(self.segments[segment_index].base)? {
                self.producers = states;
                return Ok(Some(segment_index));
            }
        }
        Ok(None)
    }

    /// Returns the producer snapshot at `offset`, or `None` if it is missing or invalid.
    fn read_snapshot(&self, offset: Offset) -> Result<Option<ProducerStates>, DiskError> {
        let path = self.partition_dir.segment_file_path(offset, SNAPSHOT);
        let bytes = self
            .disk
            .read(&path)
            .map_err(DiskError::context("read", &path))?;

        Ok(bytes.as_deref().and_then(ProducerStates::from_snapshot))
    }
}
