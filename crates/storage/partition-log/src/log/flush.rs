//! Log durability: sync tickets for group commit, flushes that advance the recovery point, and closing.
//!
//! A commit makes only the records durable, either in their segment or in the log directory's write-ahead file.
//! Indexes, producer snapshots and the leader epoch checkpoint are persisted only by a flush, which is rare. Until
//! then, recovery rebuilds them from the batches.

use super::{ActiveSegment, Log};
use crate::commit::{flush_files, flush_names};
use crate::error::DiskError;
use crate::file_names::offset_of_file;
use crate::producers::SNAPSHOT;
use crate::ticket::{PendingLogFlush, PendingLogSync, WriteAheadKey};
use crate::write_ahead::WriteAhead;
use std::path::PathBuf;
use std::sync::Arc;
use types::{Offset, Uuid};

impl Log {
    /// Lets commits write this log's data to the log directory's write-ahead file, tagged with `topic_id`. The same ID
    /// must be stored in the partition directory.
    pub fn attach(&mut self, write_ahead: Arc<WriteAhead>, topic_id: Uuid) {
        self.write_ahead = Some((write_ahead, topic_id));
    }

    /// Returns the key that identifies this log in the write-ahead file.
    fn key_of(&self, topic_id: Uuid) -> WriteAheadKey {
        WriteAheadKey { folder: Arc::clone(self.folder.name()), topic_id }
    }

    /// Returns the writes and directories to sync to make the log durable up to its end offset, or `None` if it already
    /// is. Clears the dirty flags, since a failed sync takes the log directory offline anyway.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be reopened or buffered batches cannot be written, now or in an earlier attempt.
    pub fn ticket(&mut self) -> Result<Option<PendingLogSync>, DiskError> {
        let mut writes = Vec::new();
        let keeps = self.write_ahead.is_none();
        for segment in &mut self.segments {
            writes.extend(segment.take_dirty(self.disk.as_ref(), &self.folder, keeps)?);
        }
        let mut dirs = Vec::new();
        if std::mem::take(&mut self.names_dirty) {
            dirs.push(self.folder.path());
        }
        if std::mem::take(&mut self.folder_is_new) {
            dirs.push(self.folder.log_dir().to_path_buf());
        }
        if writes.is_empty() && dirs.is_empty() {
            return Ok(None);
        }
        let key = self.write_ahead.as_ref().map(|(_, topic_id)| self.key_of(*topic_id));
        let dir_cuts = self.write_ahead.as_ref().map_or(0, |(write_ahead, _)| write_ahead.cuts());
        Ok(Some(PendingLogSync { writes, dirs, up_to: self.log_end, cuts: self.cuts, dir_cuts, key, gives_way: false }))
    }

    /// Returns the offset up to which the log is durable once `ticket` is committed, or `None` if the log has since
    /// been truncated or gone offline.
    #[must_use]
    pub fn durable_end(&self, ticket: &PendingLogSync) -> Option<Offset> {
        // The kernel reports a write error only once, so one of the log's own syncs may have received it instead of the
        // commit.
        (ticket.cuts == self.cuts && self.offline.is_none()).then_some(ticket.up_to)
    }

    /// Writes the indexes, producer snapshot and leader epochs that recovery would otherwise rebuild, and returns what
    /// must be synced. Returns `None` if nothing changed since the log was opened or last flushed.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn flush_ticket(&mut self) -> Result<Option<PendingLogFlush>, DiskError> {
        self.prepare_flush(false)
    }

    /// Works like [`Log::flush_ticket`], but also writes everything needed to skip recovery on the next start.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn close_ticket(&mut self) -> Result<Option<PendingLogFlush>, DiskError> {
        self.prepare_flush(true)
    }

    fn prepare_flush(&mut self, closes: bool) -> Result<Option<PendingLogFlush>, DiskError> {
        if let Some(error) = &self.offline {
            return Err(error.as_ref().clone());
        }
        let is_touched = std::mem::take(&mut self.touched) || (closes && self.unclosed);
        if !is_touched && !self.names_dirty {
            return Ok(None);
        }
        self.unclosed = !closes && (self.unclosed || is_touched);
        let disk = Arc::clone(&self.disk);
        let ActiveSegment { segment, folder } = self.active();
        segment.flush_indexes(disk.as_ref(), folder, closes)?;
        let base = segment.base;
        self.sync_indexes_of(base);
        self.store_producers(self.log_end)?;
        if closes {
            self.retire_snapshots()?;
        }
        let unsynced = std::mem::take(&mut self.unsynced);
        let mut files: Vec<PathBuf> = unsynced.iter().map(|(base, suffix)| self.folder.file(*base, suffix)).collect();
        for segment in &mut self.segments {
            if std::mem::take(&mut segment.is_unflushed) {
                files.push(self.folder.file(segment.base, "log"));
            }
        }
        let renames = std::mem::take(&mut self.epochs_dirty);
        if renames {
            files.push(self.epochs.store_beside(disk.as_ref(), &self.folder.path())?);
        }
        // Leave the directory dirty flags set: a concurrent commit must not rely on a sync that has not happened yet.
        let mut dirs = vec![self.folder.path()];
        if self.folder_is_new {
            dirs.push(self.folder.log_dir().to_path_buf());
        }
        Ok(Some(PendingLogFlush { files, dirs, up_to: self.log_end, cuts: self.cuts, renames }))
    }

    /// Renames temporary files into place. Call this after the files of `ticket` are synced.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn name_flushed(&mut self, ticket: &PendingLogFlush) -> Result<(), DiskError> {
        // A truncation writes a newer leader epoch checkpoint itself.
        if ticket.renames && ticket.cuts == self.cuts {
            crate::LeaderEpochs::take_place(self.disk.as_ref(), &self.folder.path())?;
        }
        Ok(())
    }

    /// Advances the recovery point. Call this after the files and directories of `ticket` are synced.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn on_flushed(&mut self, ticket: &PendingLogFlush) -> Result<(), DiskError> {
        if ticket.cuts != self.cuts {
            return Ok(());
        }
        self.recovery_point = self.recovery_point.max(ticket.up_to);
        let old = self.flushed_snapshot.replace(ticket.up_to);
        let is_spare = |offset: &Offset| *offset != ticket.up_to && !self.has_segment_at(*offset);
        match old.filter(is_spare) {
            Some(offset) => self.remove(&self.folder.file(offset, SNAPSHOT)),
            None => Ok(()),
        }
    }

    fn has_segment_at(&self, base: Offset) -> bool {
        self.segments.binary_search_by_key(&base, |segment| segment.base).is_ok()
    }

    /// Flushes the log synchronously.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn flush(&mut self) -> Result<(), DiskError> {
        let ticket = self.flush_ticket()?;
        self.flush_now(ticket)
    }

    /// Flushes the log so that the next start needs no recovery.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn close(&mut self) -> Result<(), DiskError> {
        let ticket = self.close_ticket()?;
        self.flush_now(ticket)
    }

    fn flush_now(&mut self, ticket: Option<PendingLogFlush>) -> Result<(), DiskError> {
        let Some(ticket) = ticket else { return Ok(()) };
        let (tickets, folder) = (std::slice::from_ref(&ticket), self.folder.path());
        flush_files(self.disk.as_ref(), &folder, tickets)?;
        self.name_flushed(&ticket)?;
        flush_names(self.disk.as_ref(), &folder, tickets)?;
        self.on_flushed(&ticket)
    }

    /// Removes all producer snapshots except the latest two and those at segment base offsets.
    fn retire_snapshots(&mut self) -> Result<(), DiskError> {
        let (mut found, folder) = (Vec::new(), self.folder.path());
        for entry in self.disk.list(&folder).map_err(DiskError::on("list", &folder))? {
            if let Some((offset, "snapshot")) = offset_of_file(&entry.name) {
                found.push(offset);
            }
        }
        let keep = found.len().saturating_sub(2);
        for offset in &found[..keep] {
            if !self.has_segment_at(*offset) {
                self.remove(&self.folder.file(*offset, SNAPSHOT))?;
            }
        }
        Ok(())
    }

    /// Records a truncation in the write-ahead file, so that nothing from `position` of the segment at `base` onward is
    /// replayed.
    pub(super) fn note_cut(&self, base: Offset, position: u64) -> Result<(), DiskError> {
        match &self.write_ahead {
            Some((write_ahead, topic_id)) => write_ahead.cut(&self.key_of(*topic_id), base, position),
            None => Ok(()),
        }
    }
}
