//! A log segment: a `.log` file and its indexes.
//!
//! The file is opened on first use. It can be released while idle, so that an idle partition holds no descriptor, or be
//! closed externally when too many files are open.

use crate::disk::{Disk, DiskFile, OpenFile, OpenMode, SegmentReader};
use crate::error::{DiskError, ReadError};
use crate::folder::Folder;
use crate::index::{Index, OffsetEntry, TimeEntry};
use crate::ticket::UnsyncedWrite;
use record::{BATCH_OVERHEAD, BatchError, BatchHeader};
use std::sync::Arc;
use types::{Offset, Timestamp};

/// Read size in bytes when scanning for a batch.
const SCAN: usize = 4 * 1024;
/// Index entries at least this many bytes apart correspond to one batch each, unless the index interval is larger.
const LARGE: u64 = 4 * SCAN as u64;

/// Number of bytes at the end of the log that are assumed to be in the page cache.
const RECENT_BYTES: u64 = 4 << 20;

/// Maximum size of a buffered batch. Copying a larger one costs more than writing it separately.
const BUFFERED_BATCH_BYTES_MAX: usize = 16 << 10;
/// Maximum size of the write buffer in bytes.
const BUFFER_BYTES_MAX: usize = 64 << 10;
/// Initial buffer capacity, in batches the size of the first. Producers have five batches in flight, and the first is
/// usually written immediately.
const BUFFERED_BATCHES_USUAL: usize = 4;

/// When the bytes of an append are written to the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    /// Before the append returns. A small batch is written together with the buffered ones.
    Through,
    /// No later than the next read or sync, together with the batches that follow.
    Buffered,
    /// By [`Segment::write_last`], or never after [`Segment::fail`]. The caller must call one of the two before any
    /// other use of the file.
    ByCaller,
}

/// A batch header and its position in a segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocatedBatch {
    pub(crate) position: u64,
    pub(crate) header: BatchHeader,
}

/// The segment's last batches, which are not written to its file yet.
#[derive(Debug, Default)]
struct BufferedBatches {
    bytes: Vec<u8>,
    /// The error from writing the batches. A failed write is never retried.
    failure: Option<DiskError>,
}

#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) base: Offset,
    /// Size in bytes of all complete batches, in the `.log` file and in `unwritten`.
    pub(crate) size: u64,
    /// Buffered batches, written before any other use of the file. Boxed because few segments have any.
    unwritten: Option<Box<BufferedBatches>>,
    pub(crate) offsets: Index<OffsetEntry>,
    pub(crate) times: Index<TimeEntry>,
    bytes_since_index: u64,
    /// The largest timestamp and the last offset of its batch. `None` until computed, for a segment loaded from a
    /// directory listing.
    max_timestamp: Option<(Timestamp, Offset)>,
    /// Max timestamp of the first batch, from which the segment's age is measured.
    first_timestamp: Option<Timestamp>,
    /// Time of this process's first append, used for the age if the first batch has no timestamp. `NONE` until then.
    begun: Timestamp,
    file: Option<Arc<OpenFile>>,
    /// Position of the first batch appended since the segment was opened, or `u64::MAX` if there is none.
    appended_from: u64,
    /// Position of the first byte not yet covered by a sync ticket.
    dirty_from: Option<u64>,
    /// Whether bytes were written since the last flush.
    pub(crate) is_unflushed: bool,
    /// Whether a `.txnindex` file may exist. Most logs have no transactions, so their fetches skip the lookup.
    pub(crate) has_aborted: bool,
}

/// Returns [`Segment::can_hold`] for a segment with base offset `base`.
pub(crate) fn is_in_reach(base: Offset, offset: Offset) -> bool {
    offset.0.checked_sub(base.0).is_some_and(|relative| (0..=i64::from(i32::MAX)).contains(&relative))
}

impl Segment {
    /// Creates an empty segment. All its files are created immediately, so that Kafka can find them.
    pub(crate) fn create(disk: &dyn Disk, folder: &Folder, base: Offset) -> Result<Segment, DiskError> {
        let log = folder.file(base, "log");
        let file = disk.open_segment(&log, OpenMode::Truncate).map_err(DiskError::on("create", &log))?;
        for suffix in ["index", "timeindex"] {
            let index = folder.file(base, suffix);
            disk.open(&index, OpenMode::Truncate).map_err(DiskError::on("create", &index))?;
        }
        Ok(Segment {
            file: Some(Arc::clone(file.shared())),
            max_timestamp: Some((Timestamp::NONE, base)),
            ..Segment::listed(base, 0)
        })
    }

    /// Creates a segment from a directory listing, with empty indexes.
    pub(crate) fn listed(base: Offset, size: u64) -> Segment {
        Segment {
            base,
            size,
            unwritten: None,
            offsets: Index::empty(),
            times: Index::empty(),
            bytes_since_index: 0,
            max_timestamp: None,
            first_timestamp: None,
            begun: Timestamp::NONE,
            file: None,
            appended_from: u64::MAX,
            dirty_from: None,
            is_unflushed: false,
            has_aborted: false,
        }
    }

    /// Returns the file, for work that finishes before the next operation on the log.
    pub(crate) fn file(&mut self, disk: &dyn Disk, folder: &Folder) -> Result<Arc<dyn DiskFile>, DiskError> {
        self.write_out(disk, folder)?;
        self.descriptor(disk, folder)
    }

    /// Writes the buffered batches to the file. After a failure, every later call returns the same error, so a failure
    /// during a read also fails the next commit and takes the log directory offline.
    pub(crate) fn write_out(&mut self, disk: &dyn Disk, folder: &Folder) -> Result<(), DiskError> {
        let Some(unwritten) = &self.unwritten else { return Ok(()) };
        if let Some(failure) = &unwritten.failure {
            return Err(failure.clone());
        }
        let file = self.descriptor(disk, folder)?;
        let bytes = self.unwritten();
        let written = file.write_all_at(&[bytes], self.size - bytes.len() as u64);
        let written = written.map_err(DiskError::at("append to", || folder.file(self.base, "log")));
        match &written {
            Ok(()) => self.unwritten = None,
            Err(error) => self.fail(error.clone()),
        }
        written
    }

    /// Records that the last batches could not be written. Every later use of the file returns `error`.
    pub(crate) fn fail(&mut self, error: DiskError) {
        self.unwritten.get_or_insert_default().failure = Some(error);
    }

    /// Returns the buffered batches.
    pub(crate) fn unwritten(&self) -> &[u8] {
        self.unwritten.as_deref().map_or(&[], |unwritten| &unwritten.bytes)
    }

    fn descriptor(&mut self, disk: &dyn Disk, folder: &Folder) -> Result<Arc<dyn DiskFile>, DiskError> {
        match self.file.as_ref().and_then(|file| file.get()) {
            Some(file) => Ok(file),
            None => Ok(self.open(disk, folder)?.get().expect("a newly opened file is not shared yet")),
        }
    }

    /// Returns a reader that stays usable during other operations on the log.
    pub(crate) fn reader(&mut self, disk: &dyn Disk, folder: &Folder) -> Result<SegmentReader, DiskError> {
        self.write_out(disk, folder)?;
        match self.file.as_ref().and_then(OpenFile::read) {
            Some(reader) => Ok(reader),
            None => self.open(disk, folder),
        }
    }

    fn open(&mut self, disk: &dyn Disk, folder: &Folder) -> Result<SegmentReader, DiskError> {
        let log = folder.file(self.base, "log");
        // Never create the file here: if the topic was recreated, this directory now belongs to another log.
        let reader = disk.open_segment(&log, OpenMode::Existing).map_err(DiskError::on("open", &log))?;
        self.file = Some(Arc::clone(reader.shared()));
        Ok(reader)
    }

    /// Releases the file and the cached index pages. They are loaded again on demand.
    pub(crate) fn release(&mut self) {
        self.offsets.release();
        self.times.release();
        if self.dirty_from.is_none() {
            self.file.iter().for_each(|file| file.close());
            // Keep the handle until the file's readers have closed it, because the segment may be deleted before then.
            self.file = self.file.take().filter(|file| !file.is_closed());
        }
    }

    /// Takes the file of a deleted segment and discards its buffered batches.
    pub(crate) fn take_file(&mut self) -> Option<Arc<OpenFile>> {
        self.unwritten = None;
        self.file.take()
    }

    /// Takes the byte range not yet covered by a sync ticket. The ticket normally holds no descriptor of its own,
    /// because a round can cover ten thousand logs. With `keeps` it does, for callers that cannot reopen the file.
    pub(crate) fn take_dirty(
        &mut self,
        disk: &dyn Disk,
        folder: &Folder,
        keeps: bool,
    ) -> Result<Option<UnsyncedWrite>, DiskError> {
        self.write_out(disk, folder)?;
        let Some(from) = self.dirty_from.take().filter(|from| *from < self.size) else { return Ok(None) };
        let file = match &self.file {
            Some(open) if !keeps => Arc::clone(open),
            _ => OpenFile::new(self.file(disk, folder)?),
        };
        Ok(Some(UnsyncedWrite { file, base: self.base, from, to: self.size }))
    }

    /// Appends a batch.
    pub(crate) fn append(
        &mut self,
        disk: &dyn Disk,
        folder: &Folder,
        bytes: &[&[u8]],
        write: Write,
        header: &BatchHeader,
        index_interval: u64,
    ) -> Result<(), DiskError> {
        self.know_max_timestamp(disk, folder)?;
        // Write the first batch after a commit immediately. It is often the only one, and the committer would otherwise
        // do the writes of all partitions sequentially.
        let may_wait = write == Write::Buffered && self.dirty_from.is_some();
        let ends_buffer = write == Write::Through && !self.unwritten().is_empty();
        let is_buffered = (may_wait || ends_buffer) && header.size <= BUFFERED_BATCH_BYTES_MAX;
        if !is_buffered || self.unwritten().len() + header.size > BUFFER_BYTES_MAX {
            self.write_out(disk, folder)?;
        }
        // Mark the segment dirty first, because a failed write may have written part of the data.
        self.dirty_from.get_or_insert(self.size);
        self.is_unflushed = true;
        self.appended_from = self.appended_from.min(self.size);
        if is_buffered {
            let unwritten = self.unwritten.get_or_insert_default();
            if unwritten.bytes.is_empty() {
                unwritten.bytes.reserve(BUFFERED_BATCHES_USUAL * header.size);
            }
            bytes.iter().for_each(|piece| unwritten.bytes.extend_from_slice(piece));
        } else if write != Write::ByCaller {
            let written = self.descriptor(disk, folder)?.write_all_at(bytes, self.size);
            written.map_err(DiskError::at("append to", || folder.file(self.base, "log")))?;
        }
        self.note(disk, folder, header, self.size, index_interval)?;
        self.size += header.size as u64;
        if ends_buffer { self.write_out(disk, folder) } else { Ok(()) }
    }

    /// Writes the batches appended with [`Write::ByCaller`]. `bytes` must contain all of them.
    pub(crate) fn write_last(&mut self, disk: &dyn Disk, folder: &Folder, bytes: &[u8]) -> Result<(), DiskError> {
        let written = self.descriptor(disk, folder)?.write_all_at(&[bytes], self.size - bytes.len() as u64);
        written.map_err(DiskError::at("append to", || folder.file(self.base, "log")))
    }

    /// Returns the time of this process's first append to the segment, recording `now` if there was none.
    pub(crate) fn begun_by(&mut self, now: Timestamp) -> Timestamp {
        if self.begun == Timestamp::NONE {
            self.begun = now;
        }
        self.begun
    }

    /// Returns the position from which data is recent enough to be in the page cache. This covers at most the last few
    /// MiB of the active segment.
    pub(crate) fn recent_from(&self, is_active: bool) -> u64 {
        let appended = if is_active { self.appended_from } else { u64::MAX };
        appended.max(self.size.saturating_sub(RECENT_BYTES))
    }

    /// Updates the indexes for a batch at `position`. As in Kafka, adds an entry once more than the index interval has
    /// been written.
    pub(crate) fn note(
        &mut self,
        disk: &dyn Disk,
        folder: &Folder,
        header: &BatchHeader,
        position: u64,
        index_interval: u64,
    ) -> Result<(), DiskError> {
        self.first_timestamp.get_or_insert(header.max_timestamp);
        let (max, _) = self.max_timestamp.unwrap_or((Timestamp::NONE, self.base));
        if header.max_timestamp > max {
            self.max_timestamp = Some((header.max_timestamp, header.last_offset()));
        }
        if self.bytes_since_index > index_interval {
            let relative_offset = self.relative(header.last_offset());
            let position = i32::try_from(position).expect("a segment is smaller than 2 GiB");
            let entry = OffsetEntry { relative_offset, position };
            self.offsets.append(disk, || folder.file(self.base, "index"), entry)?;
            self.note_time(disk, folder)?;
            self.bytes_since_index = 0;
        }
        self.bytes_since_index += header.size as u64;
        Ok(())
    }

    fn note_time(&mut self, disk: &dyn Disk, folder: &Folder) -> Result<(), DiskError> {
        let Some((timestamp, offset)) = self.max_timestamp else { return Ok(()) };
        if timestamp.0 < 0 {
            return Ok(());
        }
        let entry = TimeEntry { timestamp, relative_offset: self.relative(offset) };
        self.times.append(disk, || folder.file(self.base, "timeindex"), entry)
    }

    /// Writes the buffered batches and both indexes. `last` adds the final time index entry of a rolled or closed
    /// segment.
    pub(crate) fn flush_indexes(&mut self, disk: &dyn Disk, folder: &Folder, last: bool) -> Result<(), DiskError> {
        self.write_out(disk, folder)?;
        if last {
            self.note_time(disk, folder)?;
        }
        self.offsets.flush(disk, &folder.file(self.base, "index"))?;
        self.times.flush(disk, &folder.file(self.base, "timeindex"))
    }

    /// Converts a relative offset from an index entry to an absolute offset.
    pub(crate) fn at(&self, relative: i32) -> Offset {
        Offset(self.base.0.saturating_add(relative.into()))
    }

    fn relative(&self, offset: Offset) -> i32 {
        i32::try_from(offset.0 - self.base.0).expect("a segment rolls before its relative offsets exceed 32 bits")
    }

    /// Returns whether `offset` fits in a 32-bit offset relative to the base offset.
    pub(crate) fn can_hold(&self, offset: Offset) -> bool {
        is_in_reach(self.base, offset)
    }

    /// Reads the batch header at `position`. Returns `None` at the end of the segment.
    fn header_at(&mut self, disk: &dyn Disk, folder: &Folder, position: u64) -> Result<Option<BatchHeader>, ReadError> {
        if position >= self.size {
            return Ok(None);
        }
        let mut raw = [0_u8; BATCH_OVERHEAD];
        let file = self.file(disk, folder)?;
        let read = file.read_at(&mut raw, position).map_err(DiskError::at("read", || folder.file(self.base, "log")))?;
        Ok(Some(self.whole(position, BatchHeader::parse(&raw[..read])?)?))
    }

    /// Checks that the batch ends within the segment, so that a corrupt length cannot cause a huge allocation.
    fn whole(&self, position: u64, header: BatchHeader) -> Result<BatchHeader, ReadError> {
        let left = self.size - position;
        if header.size as u64 <= left {
            return Ok(header);
        }
        let left = usize::try_from(left).unwrap_or(usize::MAX);
        Err(BatchError::Truncated { needed: header.size, left }.into())
    }

    /// Returns the first batch from position `from` onward for which `wanted` is true.
    pub(crate) fn scan(
        &mut self,
        disk: &dyn Disk,
        folder: &Folder,
        from: u64,
        wanted: impl FnMut(&BatchHeader) -> bool,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        self.scan_through(&mut [0; SCAN], disk, folder, from, wanted)
    }

    /// Works like [`Segment::scan`], but reads through `window`, which must be large enough for a batch header.
    fn scan_through(
        &mut self,
        window: &mut [u8],
        disk: &dyn Disk,
        folder: &Folder,
        from: u64,
        mut wanted: impl FnMut(&BatchHeader) -> bool,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        let mut position = from;
        let (mut start, mut len) = (position, 0_usize);
        loop {
            if position >= self.size {
                return Ok(None);
            }
            let inside = usize::try_from(position - start).unwrap_or(usize::MAX);
            if inside.saturating_add(BATCH_OVERHEAD) > len {
                let want = usize::try_from(self.size - position).unwrap_or(usize::MAX).min(window.len());
                let file = self.file(disk, folder)?;
                let read = file.read_at(&mut window[..want], position);
                len = read.map_err(DiskError::at("read", || folder.file(self.base, "log")))?;
                start = position;
            }
            let inside = usize::try_from(position - start).unwrap_or(usize::MAX);
            let header = self.whole(position, BatchHeader::parse(&window[inside..len])?)?;
            // Consumers verify the CRC of what they receive, but a header whose last offset is too low would make reads
            // skip the batch.
            let offsets = header.last_offset().0 - header.base_offset.0 + 1;
            if offsets < i64::from(header.record_count) {
                return Err(ReadError::Corrupt(BatchError::Record { index: 0, what: "more records than offsets" }));
            }
            if wanted(&header) {
                return Ok(Some(LocatedBatch { position, header }));
            }
            position += header.size as u64;
        }
    }

    /// Returns the batch that contains `offset`, or the first one after it.
    pub(crate) fn locate(
        &mut self,
        disk: &dyn Disk,
        folder: &Folder,
        offset: Offset,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        if let Some(found) = self.locate_large(disk, folder, offset)? {
            return Ok(Some(found));
        }
        self.search(disk, folder, offset, |header| header.last_offset() >= offset)
    }

    /// Fast path for large batches, where each index entry covers one batch, so the preceding batch need not be read.
    /// Trusts the index entry only if it points to exactly that batch.
    fn locate_large(
        &mut self,
        disk: &dyn Disk,
        folder: &Folder,
        offset: Offset,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        let Some((before, entry)) = self.offsets.known_around(offset.0 - self.base.0) else { return Ok(None) };
        let (Ok(from), Ok(position)) = (u64::try_from(before.position), u64::try_from(entry.position)) else {
            return Ok(None);
        };
        if position.saturating_sub(from) < LARGE {
            return Ok(None);
        }
        let last = Offset(self.base.0 + i64::from(entry.relative_offset));
        match self.scan_through(&mut [0; BATCH_OVERHEAD], disk, folder, position, |_| true) {
            Ok(found) => {
                Ok(found.filter(|batch| batch.header.base_offset <= offset && batch.header.last_offset() == last))
            }
            Err(ReadError::Disk(error)) => Err(error.into()),
            Err(_) => Ok(None),
        }
    }

    /// Returns the first batch for which `wanted` is true, which must not precede the batch that contains `offset`.
    ///
    /// Indexes have no checksum, and trusting a corrupt one would skip records. The index is therefore used only if it
    /// points to a batch that starts at or before `offset`; otherwise the segment is scanned from its start.
    fn search(
        &mut self,
        disk: &dyn Disk,
        folder: &Folder,
        offset: Offset,
        wanted: impl Fn(&BatchHeader) -> bool,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        let from = self.position_before(disk, folder, offset)?;
        let mut first = None;
        let found = self.scan(disk, folder, from, |header| {
            let begins = *first.get_or_insert(header.base_offset);
            begins > offset || wanted(header)
        });
        match found {
            Err(ReadError::Disk(error)) => Err(error.into()),
            Ok(found) if from == 0 || first.is_some_and(|begins| begins <= offset) => Ok(found),
            Err(error) if from == 0 => Err(error),
            _ => self.scan(disk, folder, 0, wanted),
        }
    }

    /// Returns the position of the first batch whose base offset is at least `offset`, or the segment size if there is
    /// none.
    pub(crate) fn end_before(&mut self, disk: &dyn Disk, folder: &Folder, offset: Offset) -> Result<u64, ReadError> {
        let found = self.search(disk, folder, offset, |header| header.base_offset >= offset)?;
        Ok(found.map_or(self.size, |found| found.position))
    }

    fn position_before(&mut self, disk: &dyn Disk, folder: &Folder, offset: Offset) -> Result<u64, DiskError> {
        let base = self.base;
        let entry = self.offsets.floor(disk, || folder.file(base, "index"), offset.0 - base.0)?;
        Ok(entry.map_or(0, |entry| u64::try_from(entry.position).unwrap_or(0)))
    }

    /// Returns the position of the last indexed batch at or before `position`, or 0 if there is none.
    pub(crate) fn batch_before(&mut self, disk: &dyn Disk, folder: &Folder, position: u64) -> Result<u64, DiskError> {
        let begin = |entry: OffsetEntry| u64::try_from(entry.position).unwrap_or(0);
        let base = self.base;
        let entry = self.offsets.floor_by(disk, || folder.file(base, "index"), |entry| begin(entry) <= position)?;
        Ok(entry.map_or(0, begin))
    }

    /// Ensures that the segment's largest timestamp is loaded, so that new batches can be compared with it.
    fn know_max_timestamp(&mut self, disk: &dyn Disk, folder: &Folder) -> Result<(), DiskError> {
        match self.max_timestamp(disk, folder) {
            Ok(_) => Ok(()),
            Err(ReadError::Disk(error)) => Err(error),
            Err(other) => {
                Err(DiskError::at("read", || folder.file(self.base, "log"))(std::io::Error::other(other.to_string())))
            }
        }
    }

    /// Returns the largest timestamp and the last offset of its batch. The timestamp is `NONE` for an empty segment.
    pub(crate) fn max_timestamp(&mut self, disk: &dyn Disk, folder: &Folder) -> Result<(Timestamp, Offset), ReadError> {
        if let Some(known) = self.max_timestamp {
            return Ok(known);
        }
        let mut max = self.times.last().map_or((Timestamp::NONE, self.base), |entry| {
            (entry.timestamp, Offset(self.base.0 + i64::from(entry.relative_offset)))
        });
        let from = self.offsets.last().map_or(0, |entry| u64::try_from(entry.position).unwrap_or(0));
        let mut position = from;
        while let Some(header) = self.header_at(disk, folder, position)? {
            if header.max_timestamp > max.0 {
                max = (header.max_timestamp, header.last_offset());
            }
            position += header.size as u64;
        }
        self.max_timestamp = Some(max);
        Ok(max)
    }

    /// Returns the time from which a segment's age is measured: its largest timestamp, or its modification time if the
    /// records have no timestamps.
    pub(crate) fn newest(&mut self, disk: &dyn Disk, folder: &Folder) -> Result<Timestamp, ReadError> {
        let (newest, _) = self.max_timestamp(disk, folder)?;
        if newest.0 >= 0 {
            return Ok(newest);
        }
        let log = folder.file(self.base, "log");
        Ok(disk.modified(&log).map_err(DiskError::on("look at", &log))?)
    }

    /// Returns the max timestamp of the first batch, or `None` for an empty segment.
    pub(crate) fn first_timestamp(&mut self, disk: &dyn Disk, folder: &Folder) -> Result<Option<Timestamp>, ReadError> {
        if self.first_timestamp.is_none() {
            self.first_timestamp = self.header_at(disk, folder, 0)?.map(|header| header.max_timestamp);
        }
        Ok(self.first_timestamp)
    }

    /// Returns the first batch whose max timestamp is at least `time`.
    pub(crate) fn locate_time(
        &mut self,
        disk: &dyn Disk,
        folder: &Folder,
        time: Timestamp,
    ) -> Result<Option<LocatedBatch>, ReadError> {
        // An entry with a timestamp of at most `time - 1` guarantees that everything up to it is older than `time`.
        let base = self.base;
        let entry = self.times.floor(disk, || folder.file(base, "timeindex"), time.0.saturating_sub(1))?;
        let mut position = 0;
        if let Some(entry) = entry {
            let offset = Offset(self.base.0 + i64::from(entry.relative_offset));
            // As with the offset index, verify that the batch matches the entry.
            if let Some(batch) = self.locate(disk, folder, offset)?
                && batch.header.max_timestamp == entry.timestamp
            {
                position = batch.position;
            }
        }
        self.scan(disk, folder, position, |header| header.max_timestamp >= time)
    }

    /// Resumes indexing as if all batches up to `header`, the batch of the last index entry, had been processed.
    pub(crate) fn go_on_after(&mut self, header: &BatchHeader, newest: (Timestamp, Offset)) {
        self.max_timestamp = Some(newest);
        self.bytes_since_index = header.size as u64;
    }

    /// Restores the number of bytes since the last index entry, which appends need after a clean start.
    pub(crate) fn resume(&mut self) {
        let indexed = self.offsets.last().map_or(0, |entry| u64::try_from(entry.position).unwrap_or(0));
        self.bytes_since_index = self.size.saturating_sub(indexed);
    }

    /// Truncates the segment to `size` bytes, which must be a batch boundary, and removes the later index entries.
    pub(crate) fn truncate(&mut self, disk: &dyn Disk, folder: &Folder, size: u64) -> Result<(), DiskError> {
        let log = folder.file(self.base, "log");
        let file = self.file(disk, folder)?;
        file.set_len(size).map_err(DiskError::on("cut", &log))?;
        self.dirty_from = self.dirty_from.filter(|from| *from < size);
        self.is_unflushed = true;
        self.size = size;
        self.appended_from = if self.appended_from < size { self.appended_from } else { u64::MAX };
        let beyond = |entry: OffsetEntry| u64::try_from(entry.position).unwrap_or(0) >= size;
        self.offsets.truncate(disk, &folder.file(self.base, "index"), beyond)?;
        let last = self.offsets.last().map_or(-1, |entry| entry.relative_offset);
        self.times.truncate(disk, &folder.file(self.base, "timeindex"), |entry| entry.relative_offset > last)?;
        self.max_timestamp = None;
        self.first_timestamp = None;
        self.resume();
        Ok(())
    }
}
