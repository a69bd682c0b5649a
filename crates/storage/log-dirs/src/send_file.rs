//! A segment as something that a connection can send.

use network::SendFile;
use partition_log::SegmentReader;
use std::io;
use std::os::fd::BorrowedFd;

/// A segment's file, until it is removed from the disk.
#[derive(Debug)]
pub struct SegmentFile {
    /// Keeps the file open, but not on the disk.
    pub file: SegmentReader,
    /// From here on it was written lately.
    pub recent_from: u64,
}

impl SendFile for SegmentFile {
    fn with_fd(&self, send: &mut dyn FnMut(BorrowedFd<'_>) -> io::Result<usize>) -> Option<io::Result<usize>> {
        self.file.get()?.fd().map(send)
    }

    fn is_in_memory(&self, position: u64, len: usize) -> bool {
        // A file that is gone is not worth waiting for: sending it fails at once.
        position >= self.recent_from || self.file.get().is_none_or(|file| file.is_in_memory(position, len))
    }

    fn read_ahead(&self, position: u64, len: usize) {
        // After an error the connection reads the range itself, and tells the error if it meets it too.
        let _met_again = self.file.get().map(|file| file.read_ahead(position, len));
    }

    fn drop_behind(&self, position: u64, len: usize) {
        if let Some(file) = self.file.get() {
            file.drop_behind(position, len);
        }
    }

    fn read_at(&self, position: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(buf, position)
    }
}
