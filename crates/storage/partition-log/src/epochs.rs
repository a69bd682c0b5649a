//! The leader epoch cache (KIP-101): the start offset of each leader epoch in a log, stored in
//! `leader-epoch-checkpoint`.

use crate::checkpoint::{self, CheckpointBuilder};
use crate::disk::{Disk, OpenMode};
use crate::error::{DiskError, LogError};
use std::path::{Path, PathBuf};
use types::{LeaderEpoch, Offset};

/// A leader epoch and its start offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEntry {
    /// The leader epoch.
    pub epoch: LeaderEpoch,
    /// The first offset appended in this epoch.
    pub start: Offset,
}

/// The leader epoch history of one log. Epochs and start offsets are both strictly increasing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderEpochs {
    entries: Vec<EpochEntry>,
}

/// Name of the checkpoint file in a partition directory.
pub(crate) const CHECKPOINT_FILE_NAME: &str = "leader-epoch-checkpoint";
/// Name of the temporary file used when many checkpoints are written together. It differs from the temporary name that
/// [`Disk::replace_atomically`] uses, so that the two ways of writing the checkpoint cannot interfere.
const TEMP_FILE_NAME: &str = "leader-epoch-checkpoint.new.tmp";

impl LeaderEpochs {
    /// Reads the checkpoint file from a partition directory. A missing file is treated as empty.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or if the file is malformed.
    pub fn load(disk: &dyn Disk, dir: &Path) -> Result<LeaderEpochs, LogError> {
        let path = dir.join(CHECKPOINT_FILE_NAME);
        let mut epochs = LeaderEpochs::default();

        for [epoch, start] in checkpoint::read_checkpoint_lines::<2>(disk, &path)? {
            let (Ok(epoch), Ok(start)) = (epoch.parse(), start.parse()) else {
                return Err(LogError::malformed(
                    path,
                    "an epoch or offset is not a number",
                ));
            };
            epochs.assign(LeaderEpoch(epoch), Offset(start));
        }

        Ok(epochs)
    }

    /// Writes the checkpoint file to a partition directory.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn store(&self, disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
        let path: PathBuf = dir.join(CHECKPOINT_FILE_NAME);
        disk.replace_atomically(&path, self.to_text().as_bytes())
            .map_err(DiskError::context("write", &path))
    }

    pub(crate) fn to_text(&self) -> String {
        let mut lines = CheckpointBuilder::new(0);
        for entry in &self.entries {
            lines.add_line(format_args!("{} {}", entry.epoch, entry.start));
        }
        lines.finish()
    }

    /// Writes the checkpoint to a temporary file and returns its path. This is the first step of
    /// [`LeaderEpochs::store`], split out so that the files of many logs can be synced together.
    pub(crate) fn write_temp_file(
        &self,
        disk: &dyn Disk,
        dir: &Path,
    ) -> Result<PathBuf, DiskError> {
        let path = dir.join(TEMP_FILE_NAME);
        let file = disk
            .open(&path, OpenMode::Truncate)
            .map_err(DiskError::context("create", &path))?;
        file.write_all_at(&[self.to_text().as_bytes()], 0)
            .map_err(DiskError::context("write", &path))?;
        Ok(path)
    }

    /// Renames the synced temporary file over the checkpoint file. The caller must then sync the directory.
    pub(crate) fn rename_temp_file(disk: &dyn Disk, dir: &Path) -> Result<(), DiskError> {
        let path = dir.join(TEMP_FILE_NAME);
        disk.rename(&path, &dir.join(CHECKPOINT_FILE_NAME))
            .map_err(DiskError::context("rename", &path))
    }

    /// Records that `epoch` starts at `start`, dropping any conflicting entries. Returns true if this added an entry.
    pub fn assign(&mut self, epoch: LeaderEpoch, start: Offset) -> bool {
        if epoch.0 < 0 {
            return false;
        }
        if let Some(last) = self.entries.last()
            && last.epoch == epoch
            && start >= last.start
        {
            return false;
        }

        self.entries
            .retain(|entry| entry.epoch < epoch && entry.start < start);

        // Grow by exactly one entry to save memory. Most logs have only one or a few epochs, and `Vec` would otherwise
        // allocate room for four.
        self.entries.reserve_exact(1);
        self.entries.push(EpochEntry { epoch, start });
        true
    }

    /// Like [`LeaderEpochs::assign`], for an epoch from a batch header, which the CRC does not cover. A corrupt epoch
    /// never leaves a batch without an entry, so the scrubber can find the mismatch.
    pub(crate) fn assign_unverified(&mut self, epoch: LeaderEpoch, start: Offset) {
        let old_first_start = self.entries.first().map(|first| first.start);

        let would_leave_no_entry = epoch < LeaderEpoch::NONE && self.entries.is_empty();
        let assigned_epoch = if would_leave_no_entry {
            LeaderEpoch(0)
        } else {
            epoch
        };
        self.assign(assigned_epoch, start);

        if let Some(old_first_start) = old_first_start
            && let Some(first) = self.entries.first_mut()
        {
            first.start = first.start.min(old_first_start);
        }
    }

    /// Returns all entries, oldest first.
    #[must_use]
    pub fn entries(&self) -> &[EpochEntry] {
        &self.entries
    }

    /// Returns the latest epoch.
    #[must_use]
    pub fn latest(&self) -> Option<LeaderEpoch> {
        self.entries.last().map(|entry| entry.epoch)
    }

    /// Returns the epoch in which `offset` was, or would be, appended.
    #[must_use]
    pub fn epoch_for_offset(&self, offset: Offset) -> Option<LeaderEpoch> {
        self.entries
            .iter()
            .rev()
            .find(|entry| entry.start <= offset)
            .map(|entry| entry.epoch)
    }

    /// Returns whether the latest epoch directly follows those of another cluster, as after a mirror's cutover.
    #[must_use]
    pub fn is_latest_first_of_its_cluster(&self) -> bool {
        self.entries
            .last()
            .is_some_and(|latest| self.last_cluster_change(latest.start) == Some(latest.start))
    }

    /// Returns the offset of the last change of cluster at or before `offset`. See [`LeaderEpoch::CLUSTER_GAP`]. If
    /// the epochs before the first entry have been deleted, they count as epoch 0.
    pub(crate) fn last_cluster_change(&self, offset: Offset) -> Option<Offset> {
        let started_count = self.entries.partition_point(|entry| entry.start <= offset);

        for index in (0..started_count).rev() {
            let entry = self.entries[index];
            let previous_epoch = match index {
                0 => LeaderEpoch(0),
                _ => self.entries[index - 1].epoch,
            };

            if entry.epoch.is_past_cluster_gap(previous_epoch) {
                return Some(entry.start);
            }
        }
        None
    }

    /// Returns the largest known epoch that is at most `epoch`, together with its end offset (KIP-279).
    ///
    /// If `epoch` is older than all entries, returns `epoch` itself and the start offset of the oldest entry. Returns
    /// `None` if there are no entries, or if `epoch` is negative or newer than the latest epoch.
    #[must_use]
    pub fn end_offset_for(
        &self,
        epoch: LeaderEpoch,
        log_end: Offset,
    ) -> Option<(LeaderEpoch, Offset)> {
        let latest = self.latest()?;
        if epoch == latest {
            return Some((latest, log_end));
        }
        if epoch > latest || epoch.0 < 0 {
            return None;
        }

        let next = self.entries.iter().position(|entry| entry.epoch > epoch)?;
        let end_offset = self.entries[next].start;
        match self.entries[..next].last() {
            Some(floor) => Some((floor.epoch, end_offset)),
            // An epoch older than all remaining entries ends where the first known epoch starts.
            None => Some((epoch, end_offset)),
        }
    }

    /// Removes the entries that start at or after `end`. Returns true if any were removed.
    pub fn truncate_from_end(&mut self, end: Offset) -> bool {
        let before = self.entries.len();
        self.entries.retain(|entry| entry.start < end);
        before != self.entries.len()
    }

    /// Removes the epochs that end at or before `start`. The epoch that contains `start` is kept, and its start offset
    /// is raised to `start`. Returns true if anything changed.
    pub fn truncate_from_start(&mut self, start: Offset) -> bool {
        let Some(first_retained) = self.entries.iter().rposition(|entry| entry.start <= start)
        else {
            return false;
        };
        if first_retained == 0 && self.entries[0].start == start {
            return false;
        }

        self.entries.drain(..first_retained);
        self.entries[0].start = start;
        true
    }
}

#[cfg(test)]
mod tests;
