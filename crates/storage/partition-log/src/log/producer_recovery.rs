//! Restores producer state when a log is opened, from the latest trusted snapshot and the batches after it.

use super::Log;
use super::files::SegmentFileListing;
use super::open::read_error_to_log_error;
use crate::error::{DiskError, LogError};
use crate::producers::{ProducerStates, SNAPSHOT};
use std::sync::Arc;
use types::{Offset, Timestamp};

impl Log {
    /// Removes the transaction indexes of the segments that start at or after `untrusted`. After a crash,
    /// [`Log::load_producers`] rebuilds them.
    pub(super) fn remove_txn_indexes_from(
        &self,
        untrusted: Offset,
        files: &SegmentFileListing,
    ) -> Result<(), DiskError> {
        for base in files.offsets_of("txnindex") {
            if base >= untrusted {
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
            let bytes = self
                .disk
                .read(&file)
                .map_err(DiskError::context("read", &file))?;
            match bytes.as_deref().and_then(ProducerStates::from_snapshot) {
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
    /// have already been removed, so only the index of the segment that contains `untrusted` is truncated.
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

    fn replay_producer_state(
        &mut self,
        from: Offset,
        untrusted_from: Offset,
    ) -> Result<(), LogError> {
        let disk = Arc::clone(&self.disk);
        let dir = self.partition_dir.clone();
        let first = self
            .segments
            .partition_point(|segment| segment.base <= from)
            .saturating_sub(1);
        for at in first..self.segments.len() {
            // Write the producer snapshot at this segment's base offset again, because recovery removed it as possibly
            // invalid after the crash. The snapshot is needed once the earlier segments are deleted.
            if self.segments[at].base > untrusted_from {
                self.store_producers(self.segments[at].base)?;
            }
            let segment = &mut self.segments[at];
            let log_path = dir.segment_file_path(segment.base, "log");
            let mut found = segment
                .locate_by_offset(disk.as_ref(), &dir, from)
                .map_err(|error| read_error_to_log_error(error, &log_path))?;
            let mut written = None;
            while let Some(batch) = found {
                let header = batch.header;
                let mut bytes = Vec::new();
                if header.has_producer_id() && header.is_control() {
                    bytes = vec![0; header.size];
                    let file =
                        self.segments[at].write_buffered_and_get_file(disk.as_ref(), &dir)?;
                    file.read_at(&mut bytes, batch.position)
                        .map_err(DiskError::context("read", &log_path))?;
                }
                if header.has_producer_id() && written.is_none() {
                    // The time at which a batch was appended is not stored, so use the segment file's modification time
                    // as an upper bound.
                    written = Some(disk.modified_time(&log_path).map_err(DiskError::context(
                        "read the modification time of",
                        &log_path,
                    ))?);
                }
                let aborted = self.apply_producer_batch(
                    &header,
                    &[&bytes],
                    written.unwrap_or(Timestamp::NONE),
                );
                if let Some(entry) = aborted.filter(|entry| entry.last_offset >= untrusted_from) {
                    self.append_aborted(at, entry)?;
                }
                let next = batch.position + header.size as u64;
                let scanned = self.segments[at].scan_for_batch(disk.as_ref(), &dir, next, |_| true);
                found = scanned.map_err(|error| read_error_to_log_error(error, &log_path))?;
            }
            self.segments[at].release_resources();
        }
        // Make all replayed transaction markers take effect, by acting as if the high watermark were at the log end
        // offset. The markers apply whether or not the real high watermark has reached them yet.
        self.producers.on_high_watermark(self.log_end);
        Ok(())
    }
}
