//! Overwrites the freed blocks of the write-ahead file with zeros. Otherwise a record that compaction, retention or the
//! deletion of its topic has removed would stay in the file until as much traffic came again.
//!
//! Only blocks that both copies of the control record mark as free are overwritten, so replay needs none of them, and a
//! power loss during an erasure is harmless. `used_space` decides when a block is due.

use super::used_space::UsedSpace;
use super::{FIRST_WAL_REGION_POSITION, WalState, WriteAheadLog, write_with_zeros};
use crate::disk::DiskFile;
use crate::error::DiskError;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The number of retirement intervals in one erasure interval. A freed block is due after one to two erasure intervals.
pub(super) const RETIREMENT_INTERVALS_PER_ERASURE: usize = 6;
/// The number of bytes that one step erases at most. A concurrent commit may have to sync them too.
const ERASURE_STEP_BYTES: u64 = 1 << 20;

impl WalState {
    /// Returns the end of the blocks in the region `index` that are not durably free.
    fn live_end(&self, index: u64) -> u64 {
        std::iter::once(&self.active)
            .chain(&self.retiring_region)
            .find(|region| region.index == index)
            .map_or(0, |region| region.end)
    }
}

impl WriteAheadLog {
    /// Returns whether [`WriteAheadLog::advance_erasure`] has work to do. Never waits for the disk.
    #[must_use]
    pub fn is_erasing(&self) -> bool {
        self.is_erasing.load(Ordering::Relaxed)
    }

    /// Durably overwrites some of the freed blocks that are due. Call this several times per second while
    /// [`WriteAheadLog::is_erasing`] is true.
    ///
    /// # Errors
    ///
    /// Fails on a disk error, which must not be retried.
    pub fn advance_erasure(&self) -> Result<(), DiskError> {
        if !self.is_erasing() {
            return Ok(());
        }

        // A retirement syncs the same descriptor, and the sync below must not consume its write error.
        let _retirement = self.lock_retirement();

        // Commits wait for the write, because the active region may grow into the range. They do not wait for the sync.
        let Some(file) = self.run_unless_failed(Self::write_zeros_over_due_blocks)? else {
            return Ok(());
        };

        file.sync_data()
            .map_err(DiskError::lazy_context("sync", || self.path()))
            .inspect_err(|error| self.mark_failed(error))
    }

    /// Counts one retirement interval toward the erasure interval.
    pub(super) fn count_erasure_interval(&self, inner: &mut WalState) {
        inner.intervals_since_erasure += 1;
        if inner.intervals_since_erasure < RETIREMENT_INTERVALS_PER_ERASURE {
            return;
        }
        inner.intervals_since_erasure = 0;

        for index in 0..2 {
            let live_end = inner.live_end(index);
            inner.used_space[index as usize].start_interval(live_end);
        }

        let has_due_blocks = inner.used_space.iter().any(UsedSpace::has_due_blocks);
        self.is_erasing.store(has_due_blocks, Ordering::Relaxed);
    }

    /// Writes the zeros of one step, and returns the descriptor to sync. Returns `None` if no block is due.
    fn write_zeros_over_due_blocks(
        &self,
        inner: &mut WalState,
    ) -> Result<Option<Arc<dyn DiskFile>>, DiskError> {
        for index in 0..2 {
            let Some(due) = inner.used_space[index as usize].take_due(ERASURE_STEP_BYTES) else {
                continue;
            };

            let live_end = inner.live_end(index);
            assert!(
                live_end <= due.start,
                "erasing {due:?} of region {index} would overwrite live blocks up to {live_end}"
            );

            let file = inner.file.as_ref().expect("a block should have a file");
            let position = FIRST_WAL_REGION_POSITION + index * self.region_bytes + due.start;
            let len = (due.end - due.start) as usize;
            write_with_zeros(file.control.as_ref(), &[], len, position)
                .map_err(DiskError::lazy_context("write", || self.path()))?;

            return Ok(Some(Arc::clone(&file.control)));
        }

        self.is_erasing.store(false, Ordering::Relaxed);
        Ok(None)
    }
}
