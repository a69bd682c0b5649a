//! Access to a segment's `.log` file and to its tail in memory.

use super::{Segment, WriteMode};
use crate::disk::{Disk, DiskFile, OpenFile, OpenMode, OwnedFile, SegmentReader, TailCache};
use crate::error::DiskError;
use crate::partition_dir::PartitionDirPath;
use crate::pending_sync::UnsyncedWrite;
use std::ops::Range;
use std::sync::Arc;
use types::Offset;

impl Segment {
    /// Returns the file that the segment has opened last. It may have been closed since.
    pub(crate) fn open_file(&self) -> Option<&Arc<OpenFile>> {
        self.file.as_ref().map(|file| &file.0)
    }

    /// Returns the segment's file, with all batches written to it. The caller must finish using it before the next
    /// operation on the log; use [`Segment::reader`] for longer access.
    pub(crate) fn file(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
    ) -> Result<Arc<dyn DiskFile>, DiskError> {
        self.check_no_write_failed()?;

        if let Some(open_file) = self.open_file()
            && let Some(file) = open_file.file_if_open()?
        {
            return Ok(file);
        }

        let reader = self.reopen(disk, dir)?;
        let file = reader.shared_file().file_if_open()?;
        Ok(file.expect("a file should stay open while it has a reader"))
    }

    /// Returns a reader that stays usable during other operations on the log.
    pub(crate) fn reader(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
    ) -> Result<SegmentReader, DiskError> {
        self.check_no_write_failed()?;

        match self.open_file().and_then(OpenFile::new_reader) {
            Some(reader) => Ok(reader),
            None => self.reopen(disk, dir),
        }
    }

    /// Returns a reader and the positions of the batches from base offset `from` up to base offset `end`, or to the end
    /// of the segment, if they are in memory.
    pub(crate) fn tail_reader(
        &self,
        from: Offset,
        end: Option<Offset>,
    ) -> Option<(SegmentReader, Range<u64>)> {
        self.check_no_write_failed().ok()?;

        self.open_file()?.new_tail_reader(from, end, self.size)
    }

    fn reopen(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
    ) -> Result<SegmentReader, DiskError> {
        // A new descriptor would hide that the old one failed to write its tail.
        self.write_buffered()?;

        // Never create the file here: if the topic was recreated, this directory now belongs to another log.
        let path = dir.segment_file_path(self.base, "log");
        let reader = disk
            .open_segment(&path, OpenMode::Existing)
            .map_err(DiskError::context("open", &path))?;

        self.file = Some(OwnedFile(Arc::clone(reader.shared_file())));
        Ok(reader)
    }

    /// Releases the file and the cached index pages. They are loaded again on demand.
    pub(crate) fn release_resources(&mut self) {
        self.offsets.drop_cached_page();
        self.time_index.drop_cached_page();

        // A log that takes no part in group commits keeps its dirty position. Only a flush syncs its data.
        let awaits_sync = self.first_dirty_position.is_some() && self.is_unflushed;
        if awaits_sync {
            return;
        }

        let Some(file) = self.open_file() else {
            return;
        };

        file.close();

        // While readers have the file open, keep the handle, so that a deletion can still force it closed. After a
        // failed write, keep it because it holds the error.
        if file.is_closed() && !file.has_unwritten_batches() {
            self.file = None;
        }
    }

    /// Writes the tail of a segment that is leaving its log, and returns its open file.
    pub(crate) fn take_file(&mut self) -> Option<Arc<OpenFile>> {
        let file = Arc::clone(self.open_file()?);

        // Dropping the handle writes the tail.
        self.file = None;
        Some(file)
    }

    /// Starts to keep the newest batches in memory, of which the next has `batch_bytes`. Does nothing if the file is
    /// closed or already has a tail.
    pub(crate) fn create_tail(
        &self,
        cache: &Arc<TailCache>,
        dir: &PartitionDirPath,
        batch_bytes: usize,
    ) {
        if let Some(file) = self.open_file() {
            file.create_tail(cache, (dir, self.base), batch_bytes);
        }
    }

    /// Makes reads of the batches so far go to the file. Call this before changing them, or to see corruption there.
    pub(crate) fn clear_tail(&self) -> Result<(), DiskError> {
        self.check_no_write_failed()?;

        self.open_file().map_or(Ok(()), |file| file.clear_tail())
    }

    /// Returns the position of a batch in memory that starts at or shortly before `offset`, if `offset` was written
    /// recently. A search from there needs no index.
    pub(super) fn recent_position_before(&self, offset: Offset) -> Option<u64> {
        Some(self.open_file()?.landmark_before(offset)?.position)
    }

    /// Passes the bytes from `position` to the end of the segment to `read`, if there are any and all are in memory.
    pub(crate) fn with_bytes_from<T>(
        &self,
        position: u64,
        read: impl FnOnce(&[u8]) -> T,
    ) -> Option<T> {
        self.open_file()?.with_tail_from(position, |bytes| {
            // A file that is being closed keeps its tail, but later batches bypass it.
            let is_complete = position + bytes.len() as u64 == self.size;
            is_complete.then(|| read(bytes))
        })?
    }

    /// Reads into `buf` at `position`, from memory if possible. Returns fewer bytes only at the end of the segment.
    pub(super) fn read_at(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        buf: &mut [u8],
        position: u64,
    ) -> Result<usize, DiskError> {
        if let Some(file) = self.open_file()
            && file.read_from_tail(buf, position)
        {
            return Ok(buf.len());
        }

        self.file(disk, dir)?
            .read_at(buf, position)
            .map_err(DiskError::lazy_context("read", || {
                dir.segment_file_path(self.base, "log")
            }))
    }

    /// Writes whole batches at `position`, which follows the earlier ones.
    pub(super) fn write_batches(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        parts: &[&[u8]],
        position: u64,
        mode: WriteMode,
    ) -> Result<(), DiskError> {
        if let Some(file) = self.open_file()
            && file.push_to_tail(position, parts)?
        {
            return match mode {
                WriteMode::Immediate => file.write_tail(),
                WriteMode::Buffered => Ok(()),
            };
        }

        self.file(disk, dir)?
            .write_all_at(parts, position)
            .map_err(DiskError::lazy_context("append to", || {
                dir.segment_file_path(self.base, "log")
            }))
    }

    /// Writes the batches appended with [`super::BatchWrite::ByCaller`]. `bytes` must contain all of them.
    pub(crate) fn write_appended(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        bytes: &[u8],
        mode: WriteMode,
    ) -> Result<(), DiskError> {
        let position = self.size - bytes.len() as u64;

        self.write_batches(disk, dir, &[bytes], position, mode)
    }

    /// Writes the batches that only the tail has. After a failure, every later call returns the same error.
    pub(crate) fn write_buffered(&self) -> Result<(), DiskError> {
        self.check_no_write_failed()?;

        self.open_file().map_or(Ok(()), |file| file.write_tail())
    }

    /// Returns whether [`Segment::write_buffered`] has anything to write or to report.
    pub(crate) fn has_buffered_batches(&self) -> bool {
        self.open_file()
            .is_some_and(|file| file.has_unwritten_batches())
    }

    /// Records that [`Segment::write_appended`] will not complete the file. Every later use of it returns `error`.
    pub(crate) fn mark_write_failed(&mut self, error: DiskError) {
        self.write_failure = Some(Box::new(error));
    }

    fn check_no_write_failed(&self) -> Result<(), DiskError> {
        match &self.write_failure {
            Some(failure) => Err(failure.as_ref().clone()),
            None => Ok(()),
        }
    }

    /// Records that the bytes below `position` are durable without a ticket.
    pub(crate) fn on_durable_up_to(&mut self, position: u64) {
        self.first_dirty_position = self
            .first_dirty_position
            .map(|dirty| dirty.max(position))
            .filter(|dirty| *dirty < self.size);
    }

    /// Returns whether the segment has data, all of which has already been included in a `PendingLogSync`.
    pub(crate) fn is_sync_requested(&self) -> bool {
        self.size > 0 && self.first_dirty_position.is_none()
    }

    /// Returns the byte range that was appended since the previous call and must be made durable.
    ///
    /// The returned value normally does not keep the file open, because one group commit (shared disk sync) can cover
    /// 10,000 logs. Set `keep_open` if the caller cannot reopen the file.
    pub(crate) fn take_unsynced_range(
        &mut self,
        disk: &dyn Disk,
        dir: &PartitionDirPath,
        keep_open: bool,
    ) -> Result<Option<UnsyncedWrite>, DiskError> {
        self.check_no_write_failed()?;

        let Some(start) = self.first_dirty_position.take() else {
            return Ok(None);
        };
        if start >= self.size {
            return Ok(None);
        }

        let file = match self.open_file() {
            Some(open) if !keep_open => Arc::clone(open),
            _ => OpenFile::new(self.file(disk, dir)?),
        };
        Ok(Some(UnsyncedWrite {
            file,
            base: self.base,
            start,
            end: self.size,
        }))
    }
}
