//! Cutting a log: when a follower truncates to its leader's, and in recovery.

use super::files::list;
use super::open::as_log_error;
use super::{Log, corrupt};
use crate::epochs::LeaderEpochs;
use crate::error::{DiskError, LogError};
use crate::producers::{ProducerStates, SNAPSHOT};
use crate::segment::Segment;
use std::path::Path;
use std::sync::Arc;
use types::Offset;

impl Log {
    /// Removes segments, the last one first, so that a crash midway leaves a log without a hole.
    pub(super) fn drop_segments_from(&mut self, at: usize, dropped_bytes: &mut u64) -> Result<(), LogError> {
        let dropped = self.segments.split_off(at);
        if dropped.is_empty() {
            return Ok(());
        }
        for segment in dropped.into_iter().rev() {
            *dropped_bytes += segment.size;
            self.remove_segment(segment)?;
        }
        self.sync_folder()?;
        Ok(())
    }

    /// Removes a segment's files at once, also from under those who read them: others will have the offsets that are
    /// cut off.
    fn remove_segment(&self, mut segment: Segment) -> Result<(), DiskError> {
        segment.take_file().iter().for_each(|file| file.revoke());
        ["log", "index", "timeindex", "txnindex", SNAPSHOT]
            .iter()
            .try_for_each(|suffix| self.remove(&self.folder.file(segment.base, suffix)))
    }

    /// Empties a log that ends below `offset`, where its checkpoint says that it begins, and begins again there, as
    /// Kafka does: else records that are appended now would be below that start at the next opening. The first segment
    /// goes first: without the last one, what is left would seem to have lost what was synced.
    pub(super) fn begin_above(&mut self, offset: Offset) -> Result<(), LogError> {
        let last = self.segments.pop().expect("a log has a segment");
        for segment in std::mem::take(&mut self.segments) {
            self.remove_segment(segment)?;
        }
        self.sync_folder()?;
        self.segments.push(last);
        self.unsynced.clear();
        self.truncate_fully(offset)
    }

    /// Cuts a segment for good. Records that were cut off may not come back beside those that are appended in their
    /// place, nor after them once the recovery point has passed the segment.
    pub(super) fn cut(&self, segment: &mut Segment, position: u64) -> Result<(), DiskError> {
        segment.truncate(self.disk.as_ref(), &self.folder, position)?;
        let log_path = self.folder.file(segment.base, "log");
        segment.file(self.disk.as_ref(), &self.folder)?.sync_data().map_err(DiskError::on("sync", &log_path))
    }

    /// Makes the names in the log's folder durable.
    fn sync_folder(&self) -> Result<(), DiskError> {
        let folder = self.folder.path();
        self.disk.sync_dir(&folder).map_err(DiskError::on("sync the directory", &folder))
    }

    /// Removes a file that may be missing.
    pub(super) fn remove(&self, file: &Path) -> Result<(), DiskError> {
        match self.disk.remove_file(file) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(DiskError::on("remove", file)(error)),
            _ => Ok(()),
        }
    }

    /// The highest value that the recovery point checkpoint may have while the log is cut at `offset`. The file system
    /// may lose the tail of a file that is being cut before it makes the file shorter; above the recovery point,
    /// recovery takes that for a torn tail, as it should. A cut that leaves nothing has a moment without any segment,
    /// which only a log that never was synced may have.
    #[must_use]
    pub fn recovery_point_for_cut(&self, offset: Offset) -> Offset {
        if offset <= self.segments[0].base {
            return Offset::ZERO;
        }
        let at = self.segments.partition_point(|segment| segment.base < offset).saturating_sub(1);
        self.recovery_point.min(self.segments[at].base)
    }

    /// Lowers the recovery point to what it may be while the log is cut at `offset`, before its checkpoint is written
    /// for that. A sync that is under way counts for nothing any more: see [`Log::sync_uncertain`].
    pub fn prepare_cut(&mut self, offset: Offset) {
        self.recovery_point = self.recovery_point_for_cut(offset);
        self.cuts += 1;
    }

    /// After a cut: makes everything in the log durable. Of syncs that were under way nobody can say what they covered.
    ///
    /// # Errors
    /// Disk errors.
    pub fn sync_uncertain(&mut self) -> Result<(), DiskError> {
        let (disk, folder) = (Arc::clone(&self.disk), self.folder.clone());
        let ends: Vec<Offset> = self.segments.iter().skip(1).map(|next| next.base).chain([self.log_end]).collect();
        for (segment, end) in self.segments.iter_mut().zip(ends) {
            if end >= self.recovery_point {
                let path = folder.file(segment.base, "log");
                segment.file(disk.as_ref(), &folder)?.sync_data().map_err(DiskError::on("sync", &path))?;
            }
        }
        self.sync_folder()
    }

    /// Cuts the log to end at `offset`, or at the start of the batch that holds it. The recovery point checkpoint must
    /// not say more than [`Log::recovery_point_for_cut`].
    ///
    /// # Errors
    /// Disk errors, and damage on the way.
    pub fn truncate_to(&mut self, offset: Offset) -> Result<(), LogError> {
        if offset >= self.log_end {
            return Ok(());
        }
        if offset <= self.segments[0].base {
            return self.truncate_fully(offset);
        }
        let at = self.segments.partition_point(|segment| segment.base < offset).saturating_sub(1);
        let disk = Arc::clone(&self.disk);
        let folder = self.folder.clone();
        let segment = &mut self.segments[at];
        let (base, log_path) = (segment.base, folder.file(segment.base, "log"));
        let found = segment.locate(disk.as_ref(), &folder, offset).map_err(|error| as_log_error(error, &log_path))?;
        let position = found.map_or(segment.size, |found| found.position);
        self.cuts += 1;
        self.walked = None;
        self.touched = true;
        self.note_cut(base, position)?;
        self.drop_segments_from(at + 1, &mut 0)?;
        if position < self.segments[at].size {
            let mut segment = self.segments.pop().expect("the segment that was searched exists");
            let cut = self.cut(&mut segment, position);
            self.segments.push(segment);
            cut?;
        }
        self.note_cut(base, position)?;
        self.find_end()?;
        if self.log_end > offset {
            // Nothing tells a damaged index but that the batch was not where it led.
            let what = format!("the log cannot be cut at offset {offset}: its index leads past it");
            return Err(corrupt(log_path, 0, what));
        }
        self.recovery_point = self.recovery_point.min(self.log_end);
        self.log_start = self.log_start.min(self.log_end);
        self.compacted_to = self.compacted_to.min(self.log_end);
        if self.epochs.truncate_end(self.log_end) {
            self.epochs.store(self.disk.as_ref(), &self.folder.path())?;
        }
        self.truncate_aborted(at, self.log_end)?;
        self.producers = ProducerStates::default();
        let files = list(self.disk.as_ref(), &self.folder.path())?;
        self.load_producers(&files, None)
    }

    /// Lets an empty log begin at `first`, before its start: the leader's log starts within a batch, and a replica gets
    /// batches whole. The log's start stays.
    ///
    /// # Errors
    /// Disk errors.
    ///
    /// # Panics
    /// When the log has records.
    pub fn begin_within(&mut self, first: Offset) -> Result<(), DiskError> {
        assert!(first < self.log_end && self.log_start >= self.log_end, "the log must be empty");
        // The new segment is there before the old one goes: a log without any would seem to have lost what was synced.
        let segment = Segment::create(self.disk.as_ref(), &self.folder, first)?;
        let old = std::mem::replace(&mut self.segments, vec![segment]);
        self.sync_folder()?;
        old.into_iter().try_for_each(|segment| self.remove_segment(segment))?;
        (self.log_end, self.recovery_point) = (first, self.recovery_point.min(first));
        (self.names_dirty, self.touched) = (true, true);
        Ok(())
    }

    /// Empties the log and begins again at `offset`. The recovery point checkpoint must say zero, or nothing: midway
    /// there is no segment.
    ///
    /// # Errors
    /// Disk errors.
    pub fn truncate_fully(&mut self, offset: Offset) -> Result<(), LogError> {
        self.cuts += 1;
        self.walked = None;
        self.touched = true;
        self.note_cut(Offset::ZERO, 0)?;
        self.drop_segments_from(0, &mut 0)?;
        for (offset, suffix) in list(self.disk.as_ref(), &self.folder.path())?.others.keys() {
            if suffix == SNAPSHOT {
                self.remove(&self.folder.file(*offset, suffix))?;
            }
        }
        self.segments.push(Segment::create(self.disk.as_ref(), &self.folder, offset)?);
        (self.log_start, self.log_end, self.recovery_point) = (offset, offset, offset);
        self.tiered_start = None;
        self.compacted_to = Offset::ZERO;
        self.producers = ProducerStates::default();
        self.epochs = LeaderEpochs::default();
        self.epochs.store(self.disk.as_ref(), &self.folder.path())?;
        self.names_dirty = true;
        self.note_cut(Offset::ZERO, 0).map_err(Into::into)
    }
}
