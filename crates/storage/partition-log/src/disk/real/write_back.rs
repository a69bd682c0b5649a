//! Wrapper for `sync_file_range(2)`, which writes a file range back to its device. Neither rustix nor the standard
//! library provides it.
#![expect(unsafe_code, reason = "a system call that no safe crate offers")]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// Starts the write-back without waiting.
pub(super) const START_WRITE_FLAGS: libc::c_uint = libc::SYNC_FILE_RANGE_WRITE;
/// Waits until the device has accepted the range.
pub(super) const WRITE_AND_WAIT_FLAGS: libc::c_uint =
    libc::SYNC_FILE_RANGE_WAIT_BEFORE | START_WRITE_FLAGS | libc::SYNC_FILE_RANGE_WAIT_AFTER;

/// Implements [`crate::DiskFile::write_back`]. If a sandbox blocks the system call, nothing is written here, and the
/// next sync writes all dirty pages instead.
pub(super) fn write_back(
    file: &File,
    position: u64,
    len: u64,
    flags: libc::c_uint,
) -> io::Result<()> {
    let position = position.try_into().map_err(io::Error::other)?;
    let len = len.try_into().map_err(io::Error::other)?;

    // SAFETY: the call takes no pointers, and the descriptor is open for as long as `file` is borrowed.
    let result = unsafe { libc::sync_file_range(file.as_raw_fd(), position, len, flags) };
    if result == 0 {
        return Ok(());
    }

    let error = io::Error::last_os_error();
    if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) {
        Ok(())
    } else {
        Err(error)
    }
}
