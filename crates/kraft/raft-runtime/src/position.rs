//! Stores the position of the last committed metadata record in the log directories.

use crate::MetadataQuorum;
use crate::position_file::{FILE_NAME, format};
use partition_log::DiskError;
use raft::EpochEnd;
use std::path::Path;

impl MetadataQuorum {
    /// Stores the position of the last committed metadata record in `log_dir`. Does no I/O if it is unchanged.
    ///
    /// # Errors
    /// Returns an error if a disk operation fails.
    pub fn checkpoint_position(&self, log_dir: &Path) -> Result<(), DiskError> {
        let position = *self.committed_position.lock();
        self.store_position(log_dir, position)
    }

    pub(crate) fn store_position(
        &self,
        log_dir: &Path,
        position: EpochEnd,
    ) -> Result<(), DiskError> {
        // The lock is held during the write, because two writers would share one temporary file.
        let mut stored_positions = self.stored_positions.lock();
        let stored = stored_positions.get(log_dir).copied();
        if position <= stored.unwrap_or(EpochEnd::EMPTY) {
            return Ok(());
        }

        let path = log_dir.join(FILE_NAME);
        self.disk
            .replace_atomically(&path, format(position, &self.cluster_id).as_bytes())
            .map_err(DiskError::context("write", &path))?;

        stored_positions.insert(log_dir.to_owned(), position);
        Ok(())
    }
}
