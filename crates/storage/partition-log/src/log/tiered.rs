//! A log that goes on in tiered storage (KIP-405): below its first segment its records are only there.
//!
//! The log start may lie below what is here. Retention drops a segment only when tiered storage holds all of it, which
//! the log has to be told after each start: until then it drops nothing.

use super::Log;
use crate::disk::{Disk, SegmentReader};
use crate::epochs::{self, LeaderEpochs};
use crate::error::{DiskError, LogError, ReadError};
use crate::producers::{ProducerStates, SNAPSHOT};
use std::path::PathBuf;
use std::sync::Arc;
use types::{Offset, Timestamp};

/// A segment that takes no more records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClosedSegment {
    /// Its first offset.
    pub first: Offset,
    /// The last offset before the next segment.
    pub last: Offset,
    /// Bytes of its file.
    pub bytes: u64,
    /// Its largest timestamp, or when it was written, where its records have none.
    pub newest: Timestamp,
}

/// The files of a closed segment, to be copied.
#[derive(Debug)]
pub struct SegmentFiles {
    /// The segment.
    pub log: SegmentReader,
    /// Its indexes: of offsets, of times, and the producers' snapshot at its end.
    pub indexes: [PathBuf; 3],
    /// Its aborted transactions, if it has any.
    pub aborted: Option<PathBuf>,
    /// The leader epochs of the log up to the segment's end, as their checkpoint has them.
    pub epochs: String,
}

/// The indexes of a closed segment, as their files have them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentIndexes {
    /// `.index`.
    pub offsets: Vec<u8>,
    /// `.timeindex`.
    pub times: Vec<u8>,
    /// The `.snapshot` of the producers at the segment's end.
    pub producers: Vec<u8>,
    /// `.txnindex`.
    pub aborted: Option<Vec<u8>>,
}

impl Log {
    /// The first offset that is here.
    #[must_use]
    pub fn local_start(&self) -> Offset {
        self.log_start
    }

    /// Up to where tiered storage is known to hold the log.
    #[must_use]
    pub fn tiered_to(&self) -> Offset {
        self.tiered_to
    }

    /// Tells the log what tiered storage holds: everything from `from` on to the first segment, and everything up to
    /// `to`. The log start moves up when records before `from` are lost.
    pub fn set_tiered(&mut self, from: Offset, to: Offset) {
        if self.config.tiered {
            self.tiered_start = self.tiered_start.map(|start| start.max(from)).filter(|start| *start < self.log_start);
            self.tiered_to = to;
        }
    }

    /// Moves the log start up, here or in tiered storage.
    pub(super) fn move_start(&mut self, offset: Offset) {
        self.tiered_start = self.tiered_start.map(|start| start.max(offset)).filter(|start| *start < self.log_start);
        if self.tiered_start.is_none() {
            self.log_start = self.log_start.max(offset);
        }
    }

    /// The log begins with the segment at `first` from now on, and with tiered storage where that holds more.
    pub(super) fn leave_to_tiers(&mut self, first: Offset) {
        let start = self.log_start();
        self.log_start = self.log_start.max(first);
        self.tiered_start = Some(start).filter(|start| self.config.tiered && *start < self.log_start);
    }

    /// The segments that take no more records and end at or below `upper`, in order.
    ///
    /// # Errors
    /// Disk errors; damage.
    pub fn closed_segments(&mut self, upper: Offset) -> Result<Vec<ClosedSegment>, ReadError> {
        let disk = Arc::clone(&self.disk);
        let mut closed = Vec::new();
        for at in 1..self.segments.len() {
            let end = self.segments[at].base;
            if end > upper {
                break;
            }
            let segment = &mut self.segments[at - 1];
            let (first, last, bytes) = (segment.base, Offset(end.0 - 1), segment.size);
            closed.push(ClosedSegment { first, last, bytes, newest: segment.newest(disk.as_ref(), &self.folder)? });
        }
        Ok(closed)
    }

    /// The files of the closed segment that begins at `first`; `None` when there is no such segment any more.
    ///
    /// # Errors
    /// Disk errors.
    pub fn segment_files(&mut self, first: Offset) -> Result<Option<SegmentFiles>, DiskError> {
        let at = self.segments.partition_point(|segment| segment.base < first);
        let Some(end) = self.segments.get(at + 1).map(|next| next.base) else { return Ok(None) };
        let disk = Arc::clone(&self.disk);
        let segment = &mut self.segments[at];
        if segment.base != first {
            return Ok(None);
        }
        // Recovery may have left the last entries in memory.
        segment.flush_indexes(disk.as_ref(), &self.folder, false)?;
        let log = segment.reader(disk.as_ref(), &self.folder)?;
        let has_aborted = segment.has_aborted;
        self.sync_indexes_of(first);
        let mut epochs = self.epochs.clone();
        epochs.truncate_end(end);
        Ok(Some(SegmentFiles {
            log,
            indexes: [
                self.folder.file(first, "index"),
                self.folder.file(first, "timeindex"),
                self.folder.file(end, SNAPSHOT),
            ],
            aborted: has_aborted.then(|| self.folder.file(first, "txnindex")),
            epochs: epochs.to_text(),
        }))
    }

    /// Empties the log and begins again at `offset`, with what tiered storage says of the records before it: the leader
    /// epochs and the producers at that offset. The log starts at `log_start`. The recovery point checkpoint must say
    /// zero, or nothing.
    ///
    /// # Errors
    /// Disk errors; epochs or producers that cannot be read.
    pub fn begin_tiered(
        &mut self,
        offset: Offset,
        log_start: Offset,
        epochs_text: &[u8],
        producers: &[u8],
    ) -> Result<(), LogError> {
        let folder = self.folder.path();
        let file = folder.join(epochs::FILE);
        let snapshot = ProducerStates::from_snapshot(producers);
        let producers = snapshot.ok_or_else(|| LogError::Malformed {
            path: self.folder.file(offset, SNAPSHOT),
            what: "the producer snapshot from tiered storage cannot be parsed".into(),
        })?;
        self.truncate_fully(offset)?;
        self.disk.replace(&file, epochs_text).map_err(DiskError::on("write", &file))?;
        self.epochs = LeaderEpochs::load(self.disk.as_ref(), &folder)?;
        if self.epochs.truncate_end(offset) {
            self.epochs.store(self.disk.as_ref(), &folder)?;
        }
        self.producers = producers;
        self.store_producers(offset)?;
        self.tiered_start = Some(log_start).filter(|start| *start < offset);
        Ok(())
    }
}

impl SegmentFiles {
    /// Reads the indexes; one that is missing is empty.
    ///
    /// # Errors
    /// Disk errors.
    pub fn read(&self, disk: &dyn Disk) -> Result<SegmentIndexes, DiskError> {
        let read = |path: &PathBuf| disk.read(path).map_err(DiskError::on("read", path));
        let [offsets, times, producers] = &self.indexes;
        Ok(SegmentIndexes {
            offsets: read(offsets)?.unwrap_or_default(),
            times: read(times)?.unwrap_or_default(),
            producers: read(producers)?.unwrap_or_default(),
            aborted: self.aborted.as_ref().map(read).transpose()?.flatten(),
        })
    }
}
