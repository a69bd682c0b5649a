//! Measures what a file system can run out of: blocks, inodes, and the quotas on both.
//!
//! `statvfs(2)` already accounts for project quotas and for the quota of a ZFS dataset. User and group quotas need
//! `quotactl_fd(2)` (Linux 5.14 and later), which neither rustix nor the standard library provides.
#![expect(unsafe_code, reason = "a system call that no safe crate offers")]

use crate::disk::{DiskSpace, Inodes};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The system call number, identical on all architectures. libc defines it only for some.
const SYS_QUOTACTL_FD: libc::c_long = 443;
/// `QCMD(Q_GETQUOTA, USRQUOTA)` and `QCMD(Q_GETQUOTA, GRPQUOTA)`.
const GET_USER_QUOTA: u32 = 0x8000_0700;
const GET_GROUP_QUOTA: u32 = 0x8000_0701;
/// The unit of a quota's block limits.
const QUOTA_BLOCK_BYTES: u64 = 1024;

/// The kernel's `struct if_dqblk`. A limit of 0 means that there is none.
#[repr(C)]
#[derive(Default)]
struct Quota {
    hard_limit_blocks: u64,
    soft_limit_blocks: u64,
    used_bytes: u64,
    hard_limit_inodes: u64,
    soft_limit_inodes: u64,
    used_inodes: u64,
    _grace_times: [u64; 2],
    _valid_fields: u32,
}

/// Returns whether two paths are on one file system. A path that does not exist is where it would be created.
#[must_use]
pub fn is_same_file_system(path: &Path, other: &Path) -> bool {
    let device = device_of(path);
    device.is_some() && device == device_of(other)
}

/// Returns the device ID of `path`, or else of its closest ancestor that exists.
pub(super) fn device_of(path: &Path) -> Option<u64> {
    let path = std::path::absolute(path).ok()?;
    let existing = path
        .ancestors()
        .find_map(|ancestor| std::fs::metadata(ancestor).ok())?;
    Some(existing.dev())
}

/// Implements [`crate::Disk::disk_space`].
pub(super) fn measure(path: &Path) -> io::Result<DiskSpace> {
    let stat = rustix::fs::statvfs(path)?;
    let inodes = Inodes {
        total: stat.f_files,
        usable: stat.f_favail,
    };
    let mut space = DiskSpace {
        total_bytes: stat.f_blocks.saturating_mul(stat.f_frsize),
        usable_bytes: stat.f_bavail.saturating_mul(stat.f_frsize),
        // A file system without a fixed number of inodes, such as Btrfs, reports a total of 0.
        inodes: (inodes.total > 0).then_some(inodes),
    };

    // A process that is out of file descriptors still needs the measurement, so it goes without the quotas.
    let Ok(dir) = File::open(path) else {
        return Ok(space);
    };
    let owners = [
        (GET_USER_QUOTA, rustix::process::geteuid().as_raw()),
        (GET_GROUP_QUOTA, rustix::process::getegid().as_raw()),
    ];
    for (command, id) in owners {
        if let Some(quota) = read_quota(&dir, command, id) {
            quota.restrict(&mut space);
        }
    }
    Ok(space)
}

/// Returns `None` if the file system has no such quotas, the kernel lacks the system call, or a sandbox blocks it.
fn read_quota(dir: &File, command: u32, id: u32) -> Option<Quota> {
    let mut quota = Quota::default();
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
    (result == 0).then_some(quota)
}

impl Quota {
    /// Reduces `space` to what the quota leaves of it.
    fn restrict(&self, space: &mut DiskSpace) {
        if let Some(blocks) = lower_limit(self.soft_limit_blocks, self.hard_limit_blocks) {
            let limit_bytes = blocks.saturating_mul(QUOTA_BLOCK_BYTES);
            space.total_bytes = space.total_bytes.min(limit_bytes);
            space.usable_bytes = space
                .usable_bytes
                .min(limit_bytes.saturating_sub(self.used_bytes));
        }

        if let Some(total) = lower_limit(self.soft_limit_inodes, self.hard_limit_inodes) {
            let usable = total.saturating_sub(self.used_inodes);
            let inodes = space.inodes.get_or_insert(Inodes { total, usable });
            inodes.total = inodes.total.min(total);
            inodes.usable = inodes.usable.min(usable);
        }
    }
}

/// Returns the lower of the limits that are set. A soft limit counts, because it is enforced after its grace period.
fn lower_limit(soft: u64, hard: u64) -> Option<u64> {
    [soft, hard].into_iter().filter(|limit| *limit > 0).min()
}

#[cfg(test)]
mod tests {
    use super::{DiskSpace, Inodes, Quota, is_same_file_system};
    use std::path::Path;
    use test_util::TempDir;

    #[test]
    fn quota_restricts_only_what_it_limits() {
        let whole = DiskSpace {
            total_bytes: 1 << 30,
            usable_bytes: 1 << 29,
            inodes: None,
        };
        let mut space = whole;
        Quota::default().restrict(&mut space);
        assert_eq!(space, whole);

        let quota = Quota {
            hard_limit_blocks: 20,
            soft_limit_blocks: 10,
            used_bytes: 240,
            hard_limit_inodes: 100,
            used_inodes: 101,
            ..Quota::default()
        };
        quota.restrict(&mut space);
        assert_eq!((space.total_bytes, space.usable_bytes), (10_240, 10_000));
        assert_eq!(
            space.inodes,
            Some(Inodes {
                total: 100,
                usable: 0
            })
        );
    }

    #[test]
    fn missing_file_is_on_the_file_system_of_its_directory() {
        let dir = TempDir::new("same-file-system");
        assert!(is_same_file_system(&dir, &dir.join("missing")));
        assert!(!is_same_file_system(&dir, Path::new("/proc")));
    }
}
