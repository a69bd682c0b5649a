//! Restores data from the write-ahead file to a segment, unless the segment has since been changed by another program.
//!
//! Each write in the write-ahead file belongs at a certain position in a segment. After a Thalweg crash, that position
//! holds either the write or part of it. It never holds a different intact batch, because a truncation is recorded in
//! the write-ahead file before new records replace the truncated ones.
//!
//! Another program, such as Apache Kafka, may have appended to the log without knowing about the write-ahead file. Any
//! of the following shows that this happened:
//!
//! - The position holds a different intact batch.
//! - A batch spans the position.
//! - The log ends before the position.
//! - A later segment starts within the offsets of the write.
//!
//! The other program's records were acknowledged more recently, so they are kept.
//!
//! A write can be a single small batch. Consecutive writes therefore share their reads and their write to the segment.

use crate::batch_scan::ScanBuffer;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::{DiskError, LogError, ReadError};
use crate::index::{OffsetEntry, SparseIndex};
use crate::partition_dir::PartitionDirPath;
use crate::segment::Segment;
use record::BatchHeader;
use std::path::PathBuf;
use std::sync::Arc;
use types::Offset;

/// A write to replay: its position in the segment, and its bytes, which start with a batch.
pub(super) type Write<'a> = (u64, &'a [u8]);

/// A segment that data is being restored to.
pub(super) struct RestoreTarget<'d> {
    disk: &'d dyn Disk,
    dir: PartitionDirPath,
    log: PathBuf,
    base: Offset,
    /// Base offset of the next segment, if any.
    next_base: Option<Offset>,
    file: Arc<dyn DiskFile>,
    len: u64,
    known_boundary: BatchBoundary,
    /// Restored bytes that the file still lacks. They belong at `queue_position`.
    queue: Vec<u8>,
    queue_position: u64,
    written_bytes: u64,
}

/// A place in a segment where one batch ends and the next can start.
#[derive(Clone, Copy)]
struct BatchBoundary {
    position: u64,
    /// The lowest base offset that a batch starting there may have.
    min_offset: Offset,
}

impl BatchBoundary {
    fn segment_start(base: Offset) -> Self {
        Self {
            position: 0,
            min_offset: base,
        }
    }
}

/// What a [`RestoreTarget`] has learned about its segment, so that the next one need not scan the same batches.
#[derive(Clone, Copy)]
pub(super) struct RestoreCursor {
    known_boundary: BatchBoundary,
}

/// The outcome of restoring writes to a segment.
pub(super) enum RestoreOutcome {
    Restored,
    /// A write and all later ones were not restored, because the segment conflicts with it. Holds the reason.
    Rejected(String),
}

/// The state of a segment at the position where a batch should start.
enum BoundaryCheck {
    /// The preceding batches end exactly at the position. Holds the lowest base offset that the next batch may have.
    AtBatchBoundary(Offset),
    /// The preceding batches do not end at the position. Holds a description of the mismatch.
    Mismatch(String),
    /// The preceding batches are corrupt, so it is unknown whether the position is a batch boundary.
    Corrupt,
}

/// What a segment already holds where a write belongs.
enum ExistingData {
    /// This many bytes at the start of the write are present as intact batches.
    Prefix(usize),
    /// A different intact batch, with this base offset.
    OtherBatch(Offset),
}

impl<'d> RestoreTarget<'d> {
    /// Opens a segment. `cursor` is that of the previous target for this segment, if there was one.
    pub(super) fn open(
        disk: &'d dyn Disk,
        dir: &PartitionDirPath,
        base: Offset,
        next_base: Option<Offset>,
        cursor: Option<RestoreCursor>,
    ) -> Result<Self, LogError> {
        let log = dir.segment_file_path(base, "log");
        let file = disk
            .open(&log, OpenMode::Write)
            .map_err(DiskError::context("open", &log))?;

        // Drop the file from the page cache so that the checks see what is really on disk. After a failed sync, the
        // cache can hold data that never reached the device.
        if cursor.is_none() {
            file.drop_cache()
                .map_err(DiskError::context("drop the page cache of", &log))?;
        }

        let len = file.len().map_err(DiskError::context("measure", &log))?;
        let known_boundary = match cursor {
            Some(cursor) => cursor.known_boundary,
            None => BatchBoundary::segment_start(base),
        };

        Ok(Self {
            disk,
            dir: dir.clone(),
            log,
            base,
            next_base,
            file,
            len,
            known_boundary,
            queue: Vec::new(),
            queue_position: 0,
            written_bytes: 0,
        })
    }

    pub(super) fn cursor(&self) -> RestoreCursor {
        RestoreCursor {
            known_boundary: self.known_boundary,
        }
    }

    /// Returns the number of bytes that had to be written. All other restored bytes were already in the segment.
    pub(super) fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Overwrites the segment without checking for conflicts. Used only by tests, to prove that they fail without the
    /// checks.
    pub(super) fn restore_unchecked(
        &mut self,
        writes: &[Write<'_>],
    ) -> Result<RestoreOutcome, LogError> {
        for (position, data) in writes {
            self.enqueue(*position, data)?;
        }

        self.write_queue()?;
        Ok(RestoreOutcome::Restored)
    }

    /// Restores `writes` in order.
    pub(super) fn restore(&mut self, writes: &[Write<'_>]) -> Result<RestoreOutcome, LogError> {
        let are_consecutive = |(position, data): &Write<'_>, (next, _): &Write<'_>| {
            position + data.len() as u64 == *next
        };

        for run in writes.chunk_by(are_consecutive) {
            let outcome = self.restore_run(run)?;
            self.write_queue()?;

            if matches!(outcome, RestoreOutcome::Rejected(_)) {
                return Ok(outcome);
            }
        }
        Ok(RestoreOutcome::Restored)
    }

    /// Queues what the segment lacks of `run`, in which each write starts where the previous one ends.
    fn restore_run(&mut self, run: &[Write<'_>]) -> Result<RestoreOutcome, LogError> {
        // The buffer does not see later writes. That is safe, because the run never reads a position twice.
        let mut buffer = ScanBuffer::for_range(run.iter().map(|(_, data)| data.len()).sum());

        for (position, data) in run {
            let outcome = self.restore_write(&mut buffer, *position, data)?;
            if matches!(outcome, RestoreOutcome::Rejected(_)) {
                return Ok(outcome);
            }
        }
        Ok(RestoreOutcome::Restored)
    }

    /// Queues what the segment lacks of `data`, which belongs at `position`.
    fn restore_write(
        &mut self,
        buffer: &mut ScanBuffer,
        position: u64,
        data: &[u8],
    ) -> Result<RestoreOutcome, LogError> {
        let min_offset = match self.check_boundary(position)? {
            BoundaryCheck::AtBatchBoundary(offset) => Some(offset),
            BoundaryCheck::Mismatch(reason) => return Ok(RestoreOutcome::Rejected(reason)),
            // Restore the data without checking its offsets against those of the preceding batches. Those batches are
            // corrupt, so nothing after them can be read, and no readable record can be overwritten.
            BoundaryCheck::Corrupt => None,
        };

        let span = BatchSpan::of(data);
        if let Some(span) = &span
            && let Some(reason) = self.find_offset_conflict(span, min_offset)
        {
            return Ok(RestoreOutcome::Rejected(reason));
        }

        let min_offset = min_offset.unwrap_or(self.base);
        let present_len = match self.compare_with_existing(buffer, position, data, min_offset)? {
            ExistingData::Prefix(len) => len,
            ExistingData::OtherBatch(base_offset) => {
                let reason = format!(
                    "the segment already has a different intact batch, with base offset {base_offset}, at or after \
                     byte {position}"
                );
                return Ok(RestoreOutcome::Rejected(reason));
            }
        };

        self.enqueue(position + present_len as u64, &data[present_len..])?;

        if let Some(span) = span.filter(|span| span.len == data.len()) {
            self.known_boundary = BatchBoundary {
                position: position + data.len() as u64,
                min_offset: span.last.next_offset(),
            };
        }
        Ok(RestoreOutcome::Restored)
    }

    fn enqueue(&mut self, position: u64, data: &[u8]) -> Result<(), DiskError> {
        if data.is_empty() {
            return Ok(());
        }

        let continues_queue = position == self.queue_position + self.queue.len() as u64;
        if !continues_queue {
            self.write_queue()?;
            self.queue_position = position;
        }

        self.queue.extend_from_slice(data);
        Ok(())
    }

    fn write_queue(&mut self) -> Result<(), DiskError> {
        if self.queue.is_empty() {
            return Ok(());
        }

        self.file
            .write_all_at(&[&self.queue], self.queue_position)
            .map_err(DiskError::context("write", &self.log))?;

        self.written_bytes += self.queue.len() as u64;
        self.queue_position += self.queue.len() as u64;
        self.len = self.len.max(self.queue_position);
        self.queue.clear();
        Ok(())
    }

    /// Checks whether `position` is a batch boundary. Unless that is known, walks the segment's batch headers.
    fn check_boundary(&mut self, position: u64) -> Result<BoundaryCheck, LogError> {
        if position == self.known_boundary.position {
            return Ok(BoundaryCheck::AtBatchBoundary(
                self.known_boundary.min_offset,
            ));
        }

        self.write_queue()?;
        let mut segment = Segment::from_dir_listing(self.base, self.len);
        self.prepare_walk_to(&mut segment, position)?;

        // The walk stops at `position`, or at a batch that overlaps its predecessor.
        let mut reached = self.known_boundary;
        let scanned = segment.scan_for_batch(self.disk, &self.dir, reached.position, |header| {
            if reached.position >= position || header.base_offset < reached.min_offset {
                return true;
            }

            reached.position += header.size as u64;
            reached.min_offset = header.next_offset();
            false
        });
        if let Err(ReadError::Disk(error)) = scanned {
            return Err(error.into());
        }

        if reached.position == position {
            self.known_boundary = reached;
            return Ok(BoundaryCheck::AtBatchBoundary(reached.min_offset));
        }

        if reached.position > position {
            let reason = format!("no batch starts at byte {position}");
            return Ok(BoundaryCheck::Mismatch(reason));
        }

        // The walk has stopped short of `position`.
        let reason = match scanned {
            Ok(Some(batch)) => format!(
                "batch has invalid base offset {}; the preceding data ends at offset {}, byte {}",
                batch.header.base_offset, reached.min_offset, reached.position
            ),
            // A write beyond the end of the file would leave a hole, which recovery may skip by using the index.
            Err(_) if position <= self.len => return Ok(BoundaryCheck::Corrupt),
            Ok(None) | Err(_) => format!(
                "the log ends at byte {}, before byte {position}",
                reached.position
            ),
        };
        Ok(BoundaryCheck::Mismatch(reason))
    }

    /// Sets `known_boundary` to a boundary at or before `position`, and uses the index to skip the start of the file.
    fn prepare_walk_to(&mut self, segment: &mut Segment, position: u64) -> Result<(), LogError> {
        if self.known_boundary.position > position {
            // Batches can only be walked forward.
            self.known_boundary = BatchBoundary::segment_start(self.base);
        }

        if self.known_boundary.position == 0 {
            self.known_boundary = self.indexed_batch_before(segment, position)?;
        }
        Ok(())
    }

    /// Returns the boundary from which to scan toward `position`. This is the last batch before `position` that has an
    /// offset index entry, or the start of the segment if that entry is missing or invalid.
    fn indexed_batch_before(
        &self,
        segment: &mut Segment,
        position: u64,
    ) -> Result<BatchBoundary, LogError> {
        let start = BatchBoundary::segment_start(self.base);

        let path = self.dir.segment_file_path(self.base, "index");
        let index_bytes = match self.disk.file_len(&path) {
            Ok(len) => len,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(start),
            Err(error) => return Err(DiskError::context("measure", &path)(error).into()),
        };

        let is_before = |entry: OffsetEntry| entry.file_position() < position;
        let index = SparseIndex::load_while(self.disk, &path, index_bytes, is_before)?;
        let Some(entry) = index.last() else {
            return Ok(start);
        };

        let indexed_offset = segment.absolute_offset(entry.relative_offset);
        match segment.scan_for_batch(self.disk, &self.dir, entry.file_position(), |_| true) {
            Ok(Some(batch)) if batch.header.last_offset() == indexed_offset => Ok(BatchBoundary {
                position: batch.position,
                min_offset: batch.header.base_offset,
            }),
            Err(ReadError::Disk(error)) => Err(error.into()),
            _ => Ok(start),
        }
    }

    /// Checks that the offsets of `span` are at least `min_offset` and below the next segment's base offset. Returns a
    /// description of the conflict if they are not.
    fn find_offset_conflict(&self, span: &BatchSpan, min_offset: Option<Offset>) -> Option<String> {
        let first_offset = span.first_offset;
        let last_offset = span.last.last_offset();

        if let Some(min_offset) = min_offset
            && first_offset < min_offset
        {
            return Some(format!(
                "offset {first_offset} overlaps preceding data that ends at offset {min_offset}"
            ));
        }

        if let Some(next_base) = self.next_base
            && last_offset >= next_base
        {
            return Some(format!(
                "offset {last_offset} belongs to the segment that starts at offset {next_base}"
            ));
        }
        None
    }

    /// Compares `data` with the intact batches at `position`, the first of which may not start below `min_offset`.
    fn compare_with_existing(
        &self,
        buffer: &mut ScanBuffer,
        position: u64,
        data: &[u8],
        mut min_offset: Offset,
    ) -> Result<ExistingData, LogError> {
        let mut present_len = 0;

        while present_len < data.len() {
            let batch_position = position + present_len as u64;
            let Some(header) = self.read_intact_batch(buffer, batch_position)? else {
                break;
            };

            // A base offset that is too low also indicates a partial write, even if the CRC is valid. The CRC does not
            // cover the base offset, and a sector boundary can fall right after that field.
            if header.base_offset < min_offset {
                break;
            }
            min_offset = header.next_offset();

            // Compare no more bytes than `data` has. Its last batch can be incomplete if the log was truncated while
            // the data was being copied to the write-ahead file.
            let len = header.size.min(data.len() - present_len);
            let existing = buffer
                .buffered(batch_position, len)
                .expect("the batch that was just read should be in the buffer");

            if *existing != data[present_len..present_len + len] {
                return Ok(ExistingData::OtherBatch(header.base_offset));
            }
            present_len += len;
        }

        Ok(ExistingData::Prefix(present_len))
    }

    /// Returns the header of the batch at `position`, or `None` if the segment has no intact batch there.
    fn read_intact_batch(
        &self,
        buffer: &mut ScanBuffer,
        position: u64,
    ) -> Result<Option<BatchHeader>, LogError> {
        if position >= self.len {
            return Ok(None);
        }

        match buffer.read_batch(self.file.as_ref(), &self.log, position, self.len) {
            Ok(header) => Ok(Some(header)),
            Err(invalid) => {
                // A corrupt batch was only partially written, so no record after it can be read.
                let _reason = invalid.into_corruption(&self.log)?;
                Ok(None)
            }
        }
    }
}

/// The batches that start in a write. The last one may be incomplete.
struct BatchSpan {
    first_offset: Offset,
    last: BatchHeader,
    /// The total size in bytes that their headers declare.
    len: usize,
}

impl BatchSpan {
    /// Returns `None` if `data` does not start with a batch header.
    fn of(data: &[u8]) -> Option<Self> {
        let first = BatchHeader::parse(data).ok()?;
        let mut span = Self {
            first_offset: first.base_offset,
            last: first,
            len: first.size,
        };

        while let Ok(header) = BatchHeader::parse(data.get(span.len..).unwrap_or_default()) {
            span.last = header;
            span.len += header.size;
        }
        Some(span)
    }
}
