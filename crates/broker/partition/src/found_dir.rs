//! A partition directory that startup has found, with its checkpointed offsets.

use types::Offset;

/// A partition directory found at startup.
#[derive(Clone, Debug)]
pub struct FoundPartitionDir {
    /// The index of the log directory.
    pub dir: usize,
    /// The offset below which the log is known to be on disk.
    pub recovery_point: Offset,
    /// See [`partition_log::LogOptions::synced_offset`].
    pub synced_offset: Offset,
    /// The offset below which records are committed.
    pub high_watermark: Offset,
    /// The log start offset.
    pub log_start: Offset,
    /// The offset up to which the log has been compacted.
    pub cleaner_offset: Offset,
    /// Whether the log directory was shut down cleanly.
    pub is_clean_shutdown: bool,
}
