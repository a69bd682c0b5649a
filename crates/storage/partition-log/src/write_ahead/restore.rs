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

use crate::batch_scan::{InvalidBatchReason, ScanBuffer};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::{DiskError, LogError, ReadError};
use crate::index::{OffsetEntry, SparseIndex};
use crate::partition_dir::PartitionDirPath;
use crate::segment::Segment;
use record::BatchHeader;
use std::path::PathBuf;
use std::sync::Arc;
use types::Offset;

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
    /// The file position of a known batch boundary, and the lowest base offset that a batch starting there may have.
    known_boundary: (u64, Offset),
}

/// What a [`RestoreTarget`] has learned about its segment, so that the next one need not scan the same batches.
#[derive(Clone, Copy)]
pub(super) struct RestoreCursor {
    known_boundary: (u64, Offset),
}

/// The outcome of restoring one write.
pub(super) enum RestoreOutcome {
    /// The write was restored. Holds the number of bytes that had to be written; all other bytes were already in the
    /// segment.
    BytesWritten(u64),
    /// The write was not restored, because the segment's contents conflict with it. Holds the reason.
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
        Ok(Self {
            disk,
            dir: dir.clone(),
            log,
            base,
            next_base,
            file,
            len,
            known_boundary: cursor.map_or((0, base), |cursor| cursor.known_boundary),
        })
    }

    pub(super) fn cursor(&self) -> RestoreCursor {
        RestoreCursor {
            known_boundary: self.known_boundary,
        }
    }

    /// Overwrites the segment without checking for conflicts. Used only by tests, to prove that they fail without the
    /// checks.
    pub(super) fn restore_unchecked(
        &mut self,
        position: u64,
        data: &[u8],
    ) -> Result<RestoreOutcome, LogError> {
        self.write(position, data).map(RestoreOutcome::BytesWritten)
    }

    fn write(&mut self, position: u64, data: &[u8]) -> Result<u64, LogError> {
        if !data.is_empty() {
            self.file
                .write_all_at(&[data], position)
                .map_err(DiskError::context("write", &self.log))?;
            self.len = self.len.max(position + data.len() as u64);
        }
        Ok(data.len() as u64)
    }

    /// Restores `data`, which starts with a batch, at `position`.
    pub(super) fn restore(
        &mut self,
        position: u64,
        data: &[u8],
    ) -> Result<RestoreOutcome, LogError> {
        let least = match self.check_boundary(position)? {
            BoundaryCheck::AtBatchBoundary(offset) => Some(offset),
            BoundaryCheck::Mismatch(reason) => return Ok(RestoreOutcome::Rejected(reason)),
            // Restore the data without checking its offsets against those of the preceding batches. Those batches are
            // corrupt, so nothing after them can be read, and no readable record can be overwritten.
            BoundaryCheck::Corrupt => None,
        };
        if let Some(reason) = self.find_offset_conflict(data, least) {
            return Ok(RestoreOutcome::Rejected(reason));
        }
        let present_len = match self.already_present_bytes(
            position,
            data,
            least.unwrap_or(self.base),
        )? {
            Ok(present_len) => present_len,
            Err(header) => {
                let reason = format!(
                    "the segment already has a different intact batch, with base offset {}, at or after byte {position}",
                    header.base_offset
                );
                return Ok(RestoreOutcome::Rejected(reason));
            }
        };
        self.write(position + present_len as u64, &data[present_len..])
            .map(RestoreOutcome::BytesWritten)
    }

    /// Walks the segment's batch headers to check whether `position` is a batch boundary.
    fn check_boundary(&mut self, position: u64) -> Result<BoundaryCheck, LogError> {
        let mut segment = Segment::from_dir_listing(self.base, self.len);
        if self.known_boundary.0 > position {
            self.known_boundary = (0, self.base);
        }
        if self.known_boundary.0 == 0 {
            self.known_boundary = self.indexed_batch_before(&mut segment, position)?;
        }
        let (mut at, mut offset) = self.known_boundary;
        let walked = segment.scan_for_batch(self.disk, &self.dir, at, |header| {
            if at >= position || header.base_offset < offset {
                return true;
            }
            at += header.size as u64;
            offset = header.next_offset();
            false
        });
        match walked {
            Err(ReadError::Disk(error)) => Err(error.into()),
            Ok(Some(found)) if at < position => Ok(BoundaryCheck::Mismatch(format!(
                "batch has invalid base offset {}; the preceding data ends at offset {offset}, byte {at}",
                found.header.base_offset
            ))),
            // A write beyond the end of the file would leave a hole, which recovery may skip by using the index.
            Err(_) if at < position && position <= self.len => Ok(BoundaryCheck::Corrupt),
            Ok(_) | Err(_) if at == position => {
                self.known_boundary = (at, offset);
                Ok(BoundaryCheck::AtBatchBoundary(offset))
            }
            Ok(_) | Err(_) => Ok(BoundaryCheck::Mismatch(if at < position {
                format!("the log ends at byte {at}, before byte {position}")
            } else {
                format!("no batch starts at byte {position}")
            })),
        }
    }

    /// Returns the position and offset from which to scan toward `position`. This is the last batch before `position`
    /// that has an offset index entry, or the start of the segment if that entry is missing or invalid.
    fn indexed_batch_before(
        &self,
        segment: &mut Segment,
        position: u64,
    ) -> Result<(u64, Offset), LogError> {
        let start = (0, self.base);
        let index = self.dir.segment_file_path(self.base, "index");
        let Some(bytes) = self
            .disk
            .read(&index)
            .map_err(DiskError::context("read", &index))?
        else {
            return Ok(start);
        };
        let position_of = |entry: OffsetEntry| u64::try_from(entry.position).unwrap_or(0);
        let before = SparseIndex::load_while(self.disk, &index, bytes.len() as u64, |entry| {
            position_of(entry) < position
        })?;
        let Some(entry) = before.last() else {
            return Ok(start);
        };
        let offset = segment.absolute_offset(entry.relative_offset);
        let found = segment.scan_for_batch(self.disk, &self.dir, position_of(entry), |_| true);
        match found {
            Err(ReadError::Disk(error)) => Err(error.into()),
            Ok(Some(found)) if found.header.last_offset() == offset => {
                Ok((found.position, found.header.base_offset))
            }
            _ => Ok(start),
        }
    }

    /// Checks that the offsets of the batches in `data` are at least `least` and below the next segment's base offset.
    /// Returns a description of the conflict if they are not.
    fn find_offset_conflict(&self, data: &[u8], least: Option<Offset>) -> Option<String> {
        let batches: Vec<BatchHeader> = batch_headers(data);
        let (first, last) = (batches.first()?.base_offset, batches.last()?.last_offset());
        if least.is_some_and(|least| first < least) {
            return Some(format!(
                "offset {first} overlaps preceding data that ends at offset {}",
                least.unwrap_or(first)
            ));
        }
        let next = self.next_base.filter(|next| last >= *next)?;
        Some(format!(
            "offset {last} belongs to the segment that starts at offset {next}"
        ))
    }

    /// Returns how many bytes of `data` are already present at `position` as intact batches, or the header of a
    /// different intact batch found there.
    fn already_present_bytes(
        &self,
        position: u64,
        data: &[u8],
        mut least: Offset,
    ) -> Result<Result<usize, BatchHeader>, LogError> {
        let (mut window, mut existing) = (ScanBuffer::default(), Vec::new());
        let mut present_len = 0;
        while present_len < data.len() {
            let at = position + present_len as u64;
            if at >= self.len {
                break;
            }
            let header = match window.read_batch(self.file.as_ref(), &self.log, at, self.len) {
                Ok(header) => header,
                Err(InvalidBatchReason::Disk(error)) => return Err(error.into()),
                // The batch was only partially written, so no record after it can be read.
                Err(InvalidBatchReason::Bytes(_)) => break,
                Err(InvalidBatchReason::LegacyFormat(version)) => {
                    let path = self.log.clone();
                    return Err(LogError::LegacyFormat { path, version });
                }
            };
            // A base offset that is too low also indicates a partial write, even if the CRC is valid. The CRC does not
            // cover the base offset, and a sector boundary can fall right after that field.
            if header.base_offset < least {
                break;
            }
            least = header.next_offset();
            // Compare no more bytes than `data` has. Its last batch can be incomplete if the log was truncated while
            // the data was being copied to the write-ahead file.
            let len = header.size.min(data.len() - present_len);
            existing.resize(len, 0);
            let read = self
                .file
                .read_at(&mut existing, at)
                .map_err(DiskError::context("read", &self.log))?;
            if existing[..read] != data[present_len..present_len + len] {
                return Ok(Err(header));
            }
            present_len += len;
        }
        Ok(Ok(present_len))
    }
}

/// Returns the headers of the batches that start in `data`. The last batch may be incomplete.
fn batch_headers(mut data: &[u8]) -> Vec<BatchHeader> {
    let mut found = Vec::new();
    while let Ok(header) = BatchHeader::parse(data) {
        found.push(header);
        data = data.get(header.size..).unwrap_or_default();
    }
    found
}
