//! Adapts a segment file so that a connection can send it.
//!
//! A connection sends a range only after it has found it in memory or has had it loaded. The base offsets are checked at
//! those two points, where that does not wait for the disk. After a failed check, the send fails.

use network::SendFile;
use partition_log::SegmentReader;
use std::io;
use std::os::fd::BorrowedFd;

/// A segment file, readable until it is removed from disk.
#[derive(Debug)]
pub struct SegmentFile {
    /// The reader, which keeps the file open but does not prevent its removal.
    pub file: SegmentReader,
    /// The file position at which recently written data starts. Data from this position onward is assumed to be in the
    /// page cache.
    pub page_cache_start_position: u64,
}

impl SegmentFile {
    fn is_cached(&self, position: u64, len: usize) -> bool {
        if position >= self.page_cache_start_position {
            return true;
        }

        match self.file.file_if_open() {
            Ok(Some(file)) => file.is_in_page_cache(position, len),
            // A removed or failed file has nothing to prefetch, and the send will fail immediately.
            Ok(None) | Err(_) => true,
        }
    }

    fn check_offsets(&self, position: u64, len: usize) {
        let _repeated_by_send = self.file.check_offsets(position + len as u64);
    }
}

impl SendFile for SegmentFile {
    fn with_fd(
        &self,
        send: &mut dyn FnMut(BorrowedFd<'_>) -> io::Result<usize>,
    ) -> Option<io::Result<usize>> {
        match self.file.file_if_open() {
            Ok(file) => file?.fd().map(send),
            Err(error) => Some(Err(error)),
        }
    }

    fn is_in_memory(&self, position: u64, len: usize) -> bool {
        let is_cached = self.is_cached(position, len);
        if is_cached {
            self.check_offsets(position, len);
        }
        is_cached
    }

    fn read_ahead(&self, position: u64, len: usize) {
        let Ok(Some(file)) = self.file.file_if_open() else {
            return;
        };

        // The connection then reads the range itself, and reports the error if it happens again.
        if file.read_ahead(position, len).is_err() {
            self.file.record_failed_read(position);
        }
        self.check_offsets(position, len);
    }

    fn on_read_failed(&self, position: u64) {
        self.file.record_failed_read(position);
    }

    fn evict_from_cache(&self, position: u64, len: usize) {
        if let Ok(Some(file)) = self.file.file_if_open() {
            file.evict_from_cache(position, len);
        }
    }

    fn read_at(&self, position: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(buf, position)
    }
}
