//! Wrapper for `quotactl_fd(2)` (Linux 5.14 and later), which neither rustix nor the standard library provides.
#![expect(unsafe_code, reason = "a system call that no safe crate offers")]

use crate::usage::DiskQuota;
use rustix::process::{getegid, geteuid};
use std::fs::File;
use std::os::fd::AsRawFd;

/// The system call number, identical on all architectures. libc defines it only for some.
const SYS_QUOTACTL_FD: libc::c_long = 443;
/// `QCMD(Q_GETQUOTA, USRQUOTA)` and `QCMD(Q_GETQUOTA, GRPQUOTA)`.
const GET_USER_QUOTA: u32 = 0x8000_0700;
const GET_GROUP_QUOTA: u32 = 0x8000_0701;
/// The unit of a quota's block limits.
const QUOTA_BLOCK_BYTES: u64 = 1024;

/// The kernel's `struct if_dqblk`.
#[repr(C)]
#[derive(Default)]
struct KernelQuota {
    hard_limit_blocks: u64,
    soft_limit_blocks: u64,
    used_bytes: u64,
    hard_limit_inodes: u64,
    soft_limit_inodes: u64,
    used_inodes: u64,
    _grace_times: [u64; 2],
    _valid_fields: u32,
}

/// Returns the quotas of this process's user and group on the file system of `dir`. Returns none if the file system has
/// no quotas, the kernel lacks the system call, or a sandbox blocks it.
#[must_use]
pub fn disk_quotas(dir: &File) -> Vec<DiskQuota> {
    let user = read_quota(dir, GET_USER_QUOTA, geteuid().as_raw());
    let group = read_quota(dir, GET_GROUP_QUOTA, getegid().as_raw());

    user.into_iter().chain(group).collect()
}

fn read_quota(dir: &File, command: u32, id: u32) -> Option<DiskQuota> {
    let mut quota = KernelQuota::default();
    // SAFETY: the pointer refers to a live value with the layout that the kernel documents for this command, and the
    // kernel does not retain it after the call.
    let result = unsafe {
        libc::syscall(
            SYS_QUOTACTL_FD,
            dir.as_raw_fd(),
            command,
            id,
            &raw mut quota,
        )
    };
    if result != 0 {
        return None;
    }

    Some(DiskQuota {
        hard_limit_bytes: quota.hard_limit_blocks.saturating_mul(QUOTA_BLOCK_BYTES),
        soft_limit_bytes: quota.soft_limit_blocks.saturating_mul(QUOTA_BLOCK_BYTES),
        used_bytes: quota.used_bytes,
        hard_limit_inodes: quota.hard_limit_inodes,
        soft_limit_inodes: quota.soft_limit_inodes,
        used_inodes: quota.used_inodes,
    })
}
