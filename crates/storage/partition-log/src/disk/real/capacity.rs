//! Measures what a file system can run out of: blocks, inodes, and the quotas on both.
//!
//! `statvfs(2)` already accounts for project quotas and for the quota of a ZFS dataset. User and group quotas are
//! read separately.

use crate::disk::{DiskSpace, Inodes};
use platform::DiskQuota;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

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
    for quota in platform::disk_quotas(&dir) {
        restrict(&mut space, &quota);
    }
    Ok(space)
}

/// Reduces `space` to what `quota` leaves of it.
fn restrict(space: &mut DiskSpace, quota: &DiskQuota) {
    if let Some(total) = lower_limit(quota.soft_limit_bytes, quota.hard_limit_bytes) {
        let usable = total.saturating_sub(quota.used_bytes);
        space.total_bytes = space.total_bytes.min(total);
        space.usable_bytes = space.usable_bytes.min(usable);
    }

    if let Some(total) = lower_limit(quota.soft_limit_inodes, quota.hard_limit_inodes) {
        let usable = total.saturating_sub(quota.used_inodes);
        let inodes = space.inodes.get_or_insert(Inodes { total, usable });
        inodes.total = inodes.total.min(total);
        inodes.usable = inodes.usable.min(usable);
    }
}

/// Returns the lower of the limits that are set. A soft limit counts, because it is enforced after its grace period.
fn lower_limit(soft: u64, hard: u64) -> Option<u64> {
    [soft, hard].into_iter().filter(|limit| *limit > 0).min()
}

#[cfg(test)]
mod tests {
    use super::{DiskQuota, DiskSpace, Inodes, is_same_file_system, restrict};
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
        restrict(&mut space, &DiskQuota::default());
        assert_eq!(space, whole);

        let quota = DiskQuota {
            hard_limit_bytes: 20_480,
            soft_limit_bytes: 10_240,
            used_bytes: 240,
            hard_limit_inodes: 100,
            used_inodes: 101,
            ..DiskQuota::default()
        };
        restrict(&mut space, &quota);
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
