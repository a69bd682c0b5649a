//! sync_file_range(2): writes a range of a file back to its device. Neither rustix nor the standard library has it.
#![expect(unsafe_code, reason = "a system call that no safe crate offers")]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// Only begins to write.
pub(super) const WRITE: libc::c_uint = libc::SYNC_FILE_RANGE_WRITE;
/// Returns when the device has taken the range.
pub(super) const WRITE_AND_WAIT: libc::c_uint =
    libc::SYNC_FILE_RANGE_WAIT_BEFORE | WRITE | libc::SYNC_FILE_RANGE_WAIT_AFTER;

/// See [`crate::DiskFile::write_back`]. Where a sandbox lacks the call, the sync that follows writes everything.
pub(super) fn write_back(file: &File, position: u64, len: u64, flags: libc::c_uint) -> io::Result<()> {
    let (position, len) = (position.try_into().map_err(io::Error::other)?, len.try_into().map_err(io::Error::other)?);
    // SAFETY: the call takes no pointers, and the descriptor is open for as long as `file` is borrowed.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), position, len, flags) } == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) { Ok(()) } else { Err(error) }
}
