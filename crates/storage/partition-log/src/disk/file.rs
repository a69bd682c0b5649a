//! The interface of an open file, which real and simulated disks implement.

use std::fmt::Debug;
use std::io::{self};
use std::os::fd::BorrowedFd;

/// An open file.
pub trait DiskFile: Send + Sync + Debug {
    /// Reads into `buf` at `position`. Returns fewer bytes than requested only at the end of the file.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize>;
    /// Writes all of `bufs` consecutively, starting at `position`.
    ///
    /// # Errors
    ///
    /// Returns any I/O error. Some bytes may have been written.
    fn write_all_at(&self, bufs: &[&[u8]], position: u64) -> io::Result<()>;
    /// Makes the file's contents and length durable.
    ///
    /// # Errors
    ///
    /// Returns any I/O error. After an error, treat the unsynced data as lost, because a retry can succeed without
    /// writing it (the "fsyncgate" problem).
    fn sync_data(&self) -> io::Result<()>;
    /// Truncates or extends the file.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Returns the file's length in bytes.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn len(&self) -> io::Result<u64>;
    /// Returns whether the file is empty.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Returns whether a range can be read without blocking on the device. Returns true if this cannot be determined.
    fn is_in_page_cache(&self, position: u64, len: usize) -> bool {
        let _ = (position, len);
        true
    }
    /// Loads a range into the page cache and waits until it is there.
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn read_ahead(&self, position: u64, len: usize) -> io::Result<()> {
        let _ = (position, len);
        Ok(())
    }
    /// Writes the dirty pages of a range to the device and waits until the device has accepted them. The pages are not
    /// durable until [`DiskFile::sync_data`] is called.
    ///
    /// # Errors
    ///
    /// Returns any I/O error, which the caller must treat like a failed sync. The kernel reports each write error only
    /// once, so a later sync would not report it again.
    fn write_back(&self, position: u64, len: u64) -> io::Result<()> {
        let _ = (position, len);
        Ok(())
    }
    /// Starts a write-back like [`DiskFile::write_back`], but does not wait for the device.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`DiskFile::write_back`].
    fn start_write_back(&self, position: u64, len: u64) -> io::Result<()> {
        let _ = (position, len);
        Ok(())
    }
    /// Asks the kernel to drop a range from the page cache. Use this for data that will not be read again soon, so that
    /// it does not displace other pages. Up to 2 MiB of data just before the range may be dropped as well. Has no
    /// effect on systems without `posix_fadvise`.
    fn evict_from_cache(&self, position: u64, len: usize) {
        let _ = (position, len);
    }
    /// Drops the file's clean pages from the page cache, so that the next read returns what is on the device. This is
    /// needed after a failed sync, because the kernel then marks pages as clean even though they never reached the
    /// device (the "fsyncgate" problem).
    ///
    /// # Errors
    ///
    /// Returns any I/O error.
    fn drop_cache(&self) -> io::Result<()> {
        Ok(())
    }
    /// Returns the file descriptor for `sendfile`, or `None` if this is not an operating system file.
    fn fd(&self) -> Option<BorrowedFd<'_>>;
}
