//! Wrapper for `sync_file_range(2)`, which writes a file range back to its device. Neither rustix nor the standard
//! library provides it.
#![expect(unsafe_code, reason = "a system call that no safe crate offers")]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// Starts the write-back without waiting.
const START_WRITE_FLAGS: libc::c_uint = libc::SYNC_FILE_RANGE_WRITE;
/// Waits until the device has accepted the range.
const WRITE_AND_WAIT_FLAGS: libc::c_uint =
    libc::SYNC_FILE_RANGE_WAIT_BEFORE | START_WRITE_FLAGS | libc::SYNC_FILE_RANGE_WAIT_AFTER;

/// Writes the dirty pages of a range to the device, and waits until it has accepted them. They are not yet durable.
///
/// # Errors
/// Returns any I/O error. The kernel reports each write error only once, so treat it like a failed sync.
pub fn write_back(file: &File, position: u64, len: u64) -> io::Result<()> {
    sync_file_range(file, position, len, WRITE_AND_WAIT_FLAGS)
}

/// Starts a write-back like [`write_back()`], but does not wait for the device.
///
/// # Errors
/// Fails in the same cases as [`write_back()`].
pub fn start_write_back(file: &File, position: u64, len: u64) -> io::Result<()> {
    sync_file_range(file, position, len, START_WRITE_FLAGS)
}

/// Does nothing if a sandbox blocks the system call. The next sync then writes all dirty pages.
fn sync_file_range(file: &File, position: u64, len: u64, flags: libc::c_uint) -> io::Result<()> {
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
