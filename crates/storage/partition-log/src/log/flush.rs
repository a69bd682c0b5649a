//! Makes a log durable: prepares its pending syncs for group commit (one disk sync shared by many logs), flushes it to
//! advance the recovery point, and closes it.
//!
//! A group commit makes only the records durable, either in their segment or in the log directory's write-ahead file.
//! Indexes, producer snapshots and the leader epoch checkpoint are persisted only by a flush, which is rare. If the
//! node crashes before a flush, recovery rebuilds them from the batches.

use super::files::SEGMENT_LIST_FILE;
use super::synced_offset::MAX_DEFERRED_FLUSHES;
use super::{ActiveSegment, Log};
use crate::bulk_sync::BulkSync;
use crate::commit::{flush_files, flush_names};
use crate::disk::OpenMode;
use crate::error::DiskError;
use crate::file_names::parse_file_name;
use crate::pending_sync::{
    FlushScope, PendingLogFlush, PendingLogSync, SMALL_COMMIT_BYTES, UnsyncedWrite,
};
use crate::producers::SNAPSHOT;
use crate::wal_block::WriteAheadKey;
use crate::write_ahead::WriteAheadLog;
use std::path::PathBuf;
use std::sync::Arc;
use types::{Offset, Uuid};

/// The number of most recent producer snapshots that closing a log keeps.
const RETAINED_SNAPSHOTS: usize = 2;
/// The name of a producer snapshot that a flush renames into place once it is synced.
const STAGED_SNAPSHOT_FILE: &str = "thalweg.snapshot.tmp";

/// What happens to a log after a flush.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AfterFlush {
    StaysOpen,
    Closes,
}

impl Log {
    /// Allows this log's data to be made durable through the log directory's write-ahead file, where it is tagged with
    /// `topic_id`. The same topic ID must be stored in the partition directory.
    pub fn attach_wal(&mut self, write_ahead: Arc<WriteAheadLog>, topic_id: Uuid) {
        // Recovery may have ended the log below its checkpointed high watermark.
        write_ahead.changes().invalidate_high_watermarks();
        self.wal = Some((write_ahead, topic_id.0.to_ne_bytes()));
        self.report_flush_state();
    }

    /// Sets whether the log has writes that the next flush must cover.
    pub(super) fn set_unflushed(&mut self, is_unflushed: bool) {
        if self.has_unflushed_writes != is_unflushed {
            self.has_unflushed_writes = is_unflushed;
            self.report_flush_state();
        }
    }

    /// Adds the log to its log directory's unflushed logs, or removes it.
    pub(super) fn report_flush_state(&self) {
        let Some((write_ahead, topic_id)) = &self.wal else {
            return;
        };

        if !self.has_unflushed_writes {
            self.leave_bulk_writers();
        }

        let unflushed = &write_ahead.changes().unflushed;
        unflushed.set(self.wal_key(*topic_id), self.has_unflushed_writes);
    }

    /// Removes the log from its log directory's logs that have recently had a commit of many bytes.
    pub(super) fn leave_bulk_writers(&self) {
        if let Some((write_ahead, topic_id)) = &self.wal {
            let bulk_writers = &write_ahead.changes().bulk_writers;
            bulk_writers.set(self.wal_key(*topic_id), false);
        }
    }

    /// Records that the current high watermark is being checkpointed, so that the log reports its next advance again.
    pub fn on_high_watermark_checkpoint(&mut self) {
        self.set_high_watermark_advanced(false);
    }

    /// Adds the log to its log directory's logs whose high watermark has advanced, or removes it.
    pub(super) fn set_high_watermark_advanced(&mut self, has_advanced: bool) {
        if let Some((write_ahead, topic_id)) = &self.wal
            && self.has_high_watermark_advanced != has_advanced
        {
            write_ahead
                .changes()
                .advanced
                .set(self.wal_key(*topic_id), has_advanced);
            self.has_high_watermark_advanced = has_advanced;
        }
    }

    /// Returns the key that identifies this log in the write-ahead file.
    pub(super) fn wal_key(&self, topic_id: [u8; 16]) -> WriteAheadKey {
        WriteAheadKey {
            dir_name: Arc::clone(self.partition_dir.name()),
            topic_id: Uuid(u128::from_ne_bytes(topic_id)),
        }
    }

    /// Returns the writes and directories that must be synced to make the log durable up to its end offset, or `None`
    /// if the log is already durable.
    ///
    /// The dirty flags are cleared immediately. They never need to be restored, because a failed sync takes the log
    /// directory offline.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be reopened, or if replicated batches could not be written.
    pub fn prepare_sync(&mut self) -> Result<Option<PendingLogSync>, DiskError> {
        let uses_journal = self.skip_journaled_bytes();
        let writes = self.take_unsynced_writes()?;
        let dirs = self.take_unsynced_dirs();
        // The caller may not know yet what the journal has made durable, and learns it from an empty ticket.
        if writes.is_empty() && dirs.is_empty() && !uses_journal {
            return Ok(None);
        }

        let mut ticket = PendingLogSync {
            writes,
            dirs,
            end_offset: self.log_end,
            truncation_count: self.truncation_count,
            log_dir_truncation_count: 0,
            key: None,
            is_low_priority: false,
            bypasses_wal: false,
            round: None,
        };
        self.is_bulk_writer = ticket.unsynced_bytes() > SMALL_COMMIT_BYTES;

        if let Some((write_ahead, topic_id)) = &self.wal {
            let key = self.wal_key(*topic_id);
            ticket.log_dir_truncation_count = write_ahead.truncation_count();
            ticket.bypasses_wal = write_ahead.should_bypass(&key, ticket.unsynced_bytes());
            ticket.key = Some(key);
        }

        Ok(Some(ticket))
    }

    /// Returns the byte ranges that were appended since the previous call.
    fn take_unsynced_writes(&mut self) -> Result<Vec<UnsyncedWrite>, DiskError> {
        // Only a ticket with a write-ahead key can reopen its files.
        let keep_open = self.wal.is_none();

        // Appends go to the last segment, so no segment before a synced one has new data.
        let last_requested = self
            .segments
            .iter()
            .rposition(|segment| segment.is_sync_requested())
            .unwrap_or(0);
        // A log that has just switched to `fsync` has flushed segments that no commit has covered. They may be under
        // compaction, so the write-ahead file must not get a copy of them.
        let first = last_requested.max(self.segment_index_for(self.recovery_point));

        let mut writes = Vec::new();
        for segment in &mut self.segments[first..] {
            let write =
                segment.take_unsynced_range(self.disk.as_ref(), &self.partition_dir, keep_open)?;
            writes.extend(write);
        }
        Ok(writes)
    }

    /// Returns the directories whose entries have changed since the previous call.
    fn take_unsynced_dirs(&mut self) -> Vec<PathBuf> {
        let mut dirs = Vec::new();
        if self.dir_entries_dirty {
            dirs.push(self.partition_dir.path());
        }
        if self.dir_is_new {
            dirs.push(self.partition_dir.log_dir().to_path_buf());
        }

        self.dir_entries_dirty = false;
        self.dir_is_new = false;
        dirs
    }

    /// Returns the offset up to which the log is durable once the writes listed in `ticket` have been synced to disk.
    /// Returns `None` if the log has been truncated or has gone offline since `ticket` was created.
    #[must_use]
    pub fn durable_end_offset(&self, ticket: &PendingLogSync) -> Option<Offset> {
        // If the log is offline, its data may not be durable even though the group commit's sync succeeded. The kernel
        // reports a write error only once, and may have reported it to a separate sync that the log made itself.
        if self.offline.is_some() || ticket.truncation_count != self.truncation_count {
            return None;
        }
        Some(ticket.end_offset)
    }

    /// Writes the indexes, producer snapshot and leader epochs that recovery would otherwise rebuild, and returns what
    /// must be synced. Returns `None` if nothing changed since the log was opened or last flushed.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn start_flush(&mut self) -> Result<Option<PendingLogFlush>, DiskError> {
        self.prepare_flush(AfterFlush::StaysOpen)
    }

    /// Works like [`Log::start_flush`], but also writes everything needed to skip recovery on the next start.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn start_close(&mut self) -> Result<Option<PendingLogFlush>, DiskError> {
        self.prepare_flush(AfterFlush::Closes)
    }

    /// Writes the state that a flush persists and returns what must be synced, or `None` if nothing has changed.
    fn prepare_flush(&mut self, after: AfterFlush) -> Result<Option<PendingLogFlush>, DiskError> {
        if let Some(error) = &self.offline {
            return Err(error.as_ref().clone());
        }

        let needs_flush = self.take_flush_need(after);
        if !needs_flush {
            return Ok(None);
        }

        self.flush_active_segment(after)?;
        let staged_snapshot = self.flush_producers()?;
        if after == AfterFlush::Closes {
            self.delete_old_snapshots()?;
        }

        let mut files = self.take_unflushed_files();
        files.extend(self.flush_txn_index_list()?);
        let has_staged_snapshot = staged_snapshot.is_some();
        files.extend(staged_snapshot);

        let has_pending_rename = std::mem::take(&mut self.epochs_dirty);
        if has_pending_rename {
            let dir = self.partition_dir.path();
            files.push(self.epochs.write_temp_file(self.disk.as_ref(), &dir)?);
        }

        // Do not clear the flags that mark the directory as unsynced. This flush has not synced the directory yet, so a
        // concurrent group commit (shared disk sync) must still do so.
        let mut dirs = vec![self.partition_dir.path()];
        if self.dir_is_new {
            dirs.push(self.partition_dir.log_dir().to_path_buf());
        }

        Ok(Some(PendingLogFlush {
            scope: FlushScope::WholeLog,
            files,
            dirs,
            end_offset: self.log_end,
            truncation_count: self.truncation_count,
            has_pending_rename,
            has_staged_snapshot,
        }))
    }

    /// Writes the producer snapshot at the log end offset. If a crash must not leave it incomplete, writes a temporary
    /// file instead, and returns its path.
    fn flush_producers(&mut self) -> Result<Option<PathBuf>, DiskError> {
        if !self.is_snapshot_irreplaceable(self.log_end) {
            self.store_producers(self.log_end)?;
            return Ok(None);
        }
        let Some(snapshot) = self.changed_producer_snapshot(self.log_end)? else {
            return Ok(None);
        };

        let path = self.partition_dir.join(STAGED_SNAPSHOT_FILE);
        self.disk
            .open(&path, OpenMode::Truncate)
            .and_then(|file| file.write_all_at(&[&snapshot], 0))
            .map_err(DiskError::context("write", &path))?;
        Ok(Some(path))
    }

    /// Returns whether a flush has anything to do, and clears the flags that this flush will satisfy.
    fn take_flush_need(&mut self, after: AfterFlush) -> bool {
        let closes = after == AfterFlush::Closes;
        let has_changes = self.has_unflushed_writes || (closes && self.needs_write_on_close);
        self.set_unflushed(false);

        if !has_changes && !self.dir_entries_dirty {
            return false;
        }

        if closes {
            self.needs_write_on_close = false;
        } else if has_changes {
            // Closing writes data that a flush skips, such as the final time index entry.
            self.needs_write_on_close = true;
        }
        true
    }

    /// Writes the buffered batches and index entries of the active segment, and schedules the sync of its indexes.
    fn flush_active_segment(&mut self, after: AfterFlush) -> Result<(), DiskError> {
        let disk = Arc::clone(&self.disk);
        let ActiveSegment {
            segment,
            partition_dir,
        } = self.active_segment();

        match after {
            AfterFlush::StaysOpen => segment.flush_indexes(disk.as_ref(), partition_dir)?,
            AfterFlush::Closes => segment.finish_indexes(disk.as_ref(), partition_dir)?,
        }

        let base = segment.base;
        self.flushed_segment_bytes = u32::try_from(segment.size).unwrap_or(u32::MAX);
        self.remaining_deferrals = MAX_DEFERRED_FLUSHES;
        self.schedule_index_sync(base);
        Ok(())
    }

    /// Returns the indexes, snapshots and segments that were written since the previous flush.
    fn take_unflushed_files(&mut self) -> Vec<PathBuf> {
        let mut files = Vec::new();

        // Recovery will no longer scan the segments that have rolled, so only their listed sizes can reveal a loss.
        if self.segments.len() > 1 && self.recovery_point <= self.active_segment_base() {
            files.push(self.partition_dir.join(SEGMENT_LIST_FILE));
        }

        for (base, suffix) in std::mem::take(&mut self.unsynced_files) {
            files.push(self.partition_dir.segment_file_path(base, suffix));
        }

        for segment in &mut self.segments {
            if segment.is_unflushed {
                segment.is_unflushed = false;
                files.push(self.partition_dir.segment_file_path(segment.base, "log"));
            }
        }

        files
    }

    /// Renames the temporary files of a flush to their final names. Call this after the files listed in `ticket` are
    /// synced.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn rename_flushed_files(&mut self, ticket: &PendingLogFlush) -> Result<(), DiskError> {
        if !ticket.has_pending_rename && !ticket.has_staged_snapshot {
            return Ok(());
        }

        if ticket.truncation_count != self.truncation_count {
            // A truncation may have written newer files, or none at all. Leave them to the next flush.
            self.epochs_dirty |= ticket.has_pending_rename;
            self.require_flush();
            return Ok(());
        }

        if ticket.has_staged_snapshot {
            let staged = self.partition_dir.join(STAGED_SNAPSHOT_FILE);
            let path = self
                .partition_dir
                .segment_file_path(ticket.end_offset, SNAPSHOT);
            self.disk
                .rename(&staged, &path)
                .map_err(DiskError::context("rename", &staged))?;
        }
        if ticket.has_pending_rename {
            crate::LeaderEpochs::rename_temp_file(self.disk.as_ref(), &self.partition_dir.path())?;
        }
        Ok(())
    }

    /// Advances the recovery point or the synced offset. Call this after the files and directories of `ticket` are
    /// synced.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn on_flushed(&mut self, ticket: &PendingLogFlush) -> Result<(), DiskError> {
        // After a truncation, the flushed offsets may belong to other records.
        if ticket.truncation_count != self.truncation_count {
            return Ok(());
        }

        if ticket.scope == FlushScope::Records {
            self.advance_synced_offset(ticket.end_offset);
            return Ok(());
        }

        self.recovery_point = self.recovery_point.max(ticket.end_offset);

        self.remove_flushed_roll_markers(ticket.end_offset)?;
        self.replace_flushed_snapshot(ticket.end_offset)
    }

    /// Records that the producer snapshot at `offset` is synced, and removes the snapshot of the previous flush.
    fn replace_flushed_snapshot(&mut self, offset: Offset) -> Result<(), DiskError> {
        let previous = std::mem::replace(&mut self.flushed_snapshot_offset, offset);
        if previous == Offset::NONE || previous == offset {
            return Ok(());
        }

        // A snapshot at a base offset lasts as long as its segment.
        if self.has_segment_at(previous) {
            return Ok(());
        }

        self.remove_file_if_exists(&self.partition_dir.segment_file_path(previous, SNAPSHOT))
    }

    fn has_segment_at(&self, base: Offset) -> bool {
        self.segments
            .binary_search_by_key(&base, |segment| segment.base)
            .is_ok()
    }

    /// Flushes the log synchronously.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn flush(&mut self) -> Result<(), DiskError> {
        let ticket = self.start_flush()?;
        self.complete_pending_flush(ticket)
    }

    /// Flushes the log so that the next start needs no recovery.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn close(&mut self) -> Result<(), DiskError> {
        let ticket = self.start_close()?;
        self.complete_pending_flush(ticket)
    }

    fn complete_pending_flush(&mut self, ticket: Option<PendingLogFlush>) -> Result<(), DiskError> {
        let Some(ticket) = ticket else { return Ok(()) };
        let tickets = std::slice::from_ref(&ticket);

        flush_files(self.disk.as_ref(), BulkSync::Sequential, tickets)?;
        self.rename_flushed_files(&ticket)?;
        flush_names(self.disk.as_ref(), BulkSync::Sequential, tickets)?;
        self.on_flushed(&ticket)
    }

    /// Removes all producer snapshots except the latest two and those at segment base offsets.
    fn delete_old_snapshots(&mut self) -> Result<(), DiskError> {
        let dir = self.partition_dir.path();
        let entries = self
            .disk
            .list_entries(&dir)
            .map_err(DiskError::context("list", &dir))?;

        let mut snapshots = Vec::new();
        for entry in entries {
            if let Some((offset, SNAPSHOT)) = parse_file_name(&entry.name) {
                snapshots.push(offset);
            }
        }

        let old_count = snapshots.len().saturating_sub(RETAINED_SNAPSHOTS);
        for offset in &snapshots[..old_count] {
            if !self.has_segment_at(*offset) {
                let path = self.partition_dir.segment_file_path(*offset, SNAPSHOT);
                self.remove_file_if_exists(&path)?;
            }
        }

        Ok(())
    }

    /// Records a truncation in the write-ahead file, so that crash recovery does not restore any data at or after
    /// `position` in the segment with base offset `base`.
    pub(super) fn record_truncation_in_wal(
        &self,
        base: Offset,
        position: u64,
    ) -> Result<(), DiskError> {
        match &self.wal {
            Some((write_ahead, topic_id)) => {
                write_ahead.record_truncation(&self.wal_key(*topic_id), base, position)
            }
            None => Ok(()),
        }
    }
}
