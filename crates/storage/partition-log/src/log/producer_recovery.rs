//! Restores producer state and transaction indexes when a log is opened, from the latest trusted snapshot and the
//! batches after it.

use super::Log;
use super::files::SegmentFileListing;
use super::open::read_error_to_log_error;
use crate::TxnEntry;
use crate::error::{DiskError, LogError};
use crate::producers::{ProducerStates, SNAPSHOT};
use crate::segment::LocatedBatch;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use types::{Offset, Timestamp};

/// The end of an offset range that has no upper bound.
pub(super) const NO_END: Offset = Offset(i64::MAX);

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
        let mut from = self.segments[0].base;
        let mut is_found = false;
        for offset in snapshots.iter().rev() {
            let file = self.partition_dir.segment_file_path(*offset, SNAPSHOT);
            if *offset > self.log_end.min(untrusted_from.unwrap_or(self.log_end)) {
                // Remove a snapshot whose offset is above the log end offset or above `untrusted_from`. It may describe
                // truncated batches, whose offsets will be reused.
                self.remove_file_if_exists(&file)?;
                continue;
            }
            if untrusted_from.is_none() && (is_found || *offset < from) {
                continue;
            }
            match self.read_snapshot(*offset)? {
                // Remove a snapshot that cannot be parsed, since a crash can leave any snapshot partially written. Even
                // if the log does not need the file, `storage verify` would report it as corrupt.
                None => self.remove_file_if_exists(&file)?,
                Some(_) if is_found || *offset < from => {}
                Some(states) => {
                    self.producers = states;
                    from = *offset;
                    is_found = true;
                }
            }
        }
        if let Some(untrusted) = untrusted_from {
            self.discard_aborted_txns_from(untrusted)?;
        }
        if from < self.log_end && !self.config.disabled_checks.skip_producer_replay.is_active() {
            self.replay_producer_state(from, untrusted_from.unwrap_or(self.log_end))?;
        }
        Ok(from)
    }

    /// Discards the aborted transaction index entries at or after offset `untrusted`. The index files of later segments
    /// have been removed or will be replaced, so only the index of the segment that contains `untrusted` is truncated.
    fn discard_aborted_txns_from(&mut self, untrusted: Offset) -> Result<(), LogError> {
        let first = self
            .segments
            .partition_point(|segment| segment.base < untrusted);
        self.segments[first..]
            .iter_mut()
            .for_each(|segment| segment.has_aborted = false);
        match first.checked_sub(1) {
            Some(at) => self.truncate_txn_index(at, untrusted).map_err(Into::into),
            None => Ok(()),
        }
    }

    /// Applies the batches from offset `from` to the producer state. Writes the producer snapshots on the way, and
    /// indexes the aborted transactions from `untrusted_from` again.
    fn replay_producer_state(
        &mut self,
        from: Offset,
        untrusted_from: Offset,
    ) -> Result<(), LogError> {
        let first = self
            .segments
            .partition_point(|segment| segment.base <= from)
            .saturating_sub(1);

        for at in first..self.segments.len() {
            // This snapshot is missing. It is needed to upload the previous segment, and once that has been deleted.
            let base = self.segments[at].base;
            if base > from.min(untrusted_from) {
                self.store_producers(base)?;
            }

            let aborted = self.replay_segment(at, from..NO_END)?;

            let has_synced_index = (untrusted_from..self.recovery_point).contains(&base);
            if has_synced_index {
                self.replace_txn_index(at, &aborted)?;
                continue;
            }

            for entry in aborted {
                if entry.last_offset >= untrusted_from {
                    self.append_aborted(at, entry)?;
                }
            }
        }
        Ok(())
    }

    /// Applies the batches of segment `at` within `offsets` to the producer state. Returns the transactions that they
    /// abort.
    pub(super) fn replay_segment(
        &mut self,
        at: usize,
        offsets: Range<Offset>,
    ) -> Result<Vec<TxnEntry>, LogError> {
        let disk = Arc::clone(&self.disk);
        let dir = self.partition_dir.clone();
        let path = dir.segment_file_path(self.segments[at].base, "log");
        let to_log_error = |error| read_error_to_log_error(error, &path);

        let mut aborted = Vec::new();
        let mut modified_time = None;
        let mut next = self.segments[at]
            .locate_by_offset(disk.as_ref(), &dir, offsets.start)
            .map_err(to_log_error)?;

        while let Some(LocatedBatch { position, header }) = next {
            let mut marker = Vec::new();
            if header.has_producer_id() && header.is_control() {
                marker.resize(header.size, 0);
                self.segments[at]
                    .file(disk.as_ref(), &dir)?
                    .read_at(&mut marker, position)
                    .map_err(DiskError::context("read", &path))?;
            }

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
            next = self.segments[at]
                .scan_for_batch(disk.as_ref(), &dir, position + header.size as u64, |_| true)
                .map_err(to_log_error)?;
        }

        self.segments[at].release_resources();
        Ok(aborted)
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
        let mut replayed = 0;

        let count = self
            .segments
            .partition_point(|segment| segment.base < synced_end);
        for at in 0..count {
            let segment = &self.segments[at];
            let base = segment.base;
            if segment.size == 0 || segment.has_aborted || files.contains(base, "index") {
                continue;
            }

            let first = self.load_latest_snapshot_among(replayed..=at)?;
            for earlier in first.unwrap_or(replayed)..at {
                self.replay_segment(earlier, Offset::ZERO..synced_end)?;
            }

            let aborted = match self.replay_segment(at, base..synced_end) {
                // Rebuilding the offset index fails too, and can tell corruption from a legacy format.
                Err(LogError::Corrupt { .. }) => break,
                result => result?,
            };
            self.replace_txn_index(at, &aborted)?;
            replayed = at + 1;
        }

        self.producers = ProducerStates::default();
        Ok(())
    }

    /// Loads the producer state at the start of the last of `segments` that has a valid snapshot. Returns the index of
    /// that segment.
    pub(super) fn load_latest_snapshot_among(
        &mut self,
        segments: RangeInclusive<usize>,
    ) -> Result<Option<usize>, DiskError> {
        for at in segments.rev() {
            if let Some(states) = self.read_snapshot(self.segments[at].base)? {
                self.producers = states;
                return Ok(Some(at));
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
