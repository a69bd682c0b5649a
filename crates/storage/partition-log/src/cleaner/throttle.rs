//! The interface through which the caller of a compaction limits its disk I/O.

/// Throttles compaction so that it shares disk and CPU with producers.
pub trait CompactionThrottle {
    /// Called before each disk operation of the cleaner, because producers may be blocked on the file system while that
    /// operation runs.
    fn before_disk_io(&self);
    /// Called after `bytes` were read or written. May block to throttle the cleaner.
    fn maybe_throttle(&self, bytes: u64);
    /// Called after `bytes` were written to a new segment.
    fn on_written(&self, bytes: u64) {
        let _ = bytes;
    }
}
