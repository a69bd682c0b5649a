//! Makes the renames of partition directories durable.

use log_dirs::LogDirHandle;
use partition_log::LogError;
use std::collections::BTreeSet;

/// The directories renamed since the log directories were last synced.
#[derive(Default)]
pub(crate) struct UnsyncedRenames {
    pub(crate) dir_count: usize,
    /// The indexes of the affected log directories.
    pub(crate) dirs: BTreeSet<usize>,
}

pub(crate) fn sync_names(handle: &LogDirHandle) -> Result<(), LogError> {
    handle.mark_offline_on_disk_error(handle.dir.sync_names())
}
