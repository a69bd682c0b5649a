//! The limited capacity of an in-memory disk. Every byte of a file counts, and removing the file frees its space.

use super::{DEFAULT_FREE_BYTES, DiskState, FaultyMemDisk, lock_unpoisoned};
use crate::disk::DiskSpace;
use std::io;
use std::path::Path;

impl FaultyMemDisk {
    /// Sets the size of the disk in bytes. `None` makes it unlimited.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        lock_unpoisoned(&self.shared).capacity.total_bytes = bytes;
    }

    /// Sets the size of the disk so that `free_bytes` are left, as if another program had filled the rest.
    pub fn fill(&self, free_bytes: u64) {
        let mut shared = lock_unpoisoned(&self.shared);
        shared.capacity.total_bytes = Some(shared.used_bytes() + free_bytes);
    }
}

impl DiskState {
    fn used_bytes(&self) -> u64 {
        let files = self
            .names
            .files_below(Path::new("/"))
            .expect("the root directory should exist");
        let file_bytes: u64 = files
            .into_iter()
            .map(|number| self.files[number].cached.len() as u64)
            .sum();
        file_bytes + self.capacity.emergency_bytes.values().sum::<u64>()
    }

    fn unused_bytes(&self) -> u64 {
        self.capacity
            .total_bytes
            .map_or(u64::MAX, |total| total.saturating_sub(self.used_bytes()))
    }

    pub(super) fn disk_space(&self) -> DiskSpace {
        DiskSpace {
            total_bytes: self.capacity.total_bytes.unwrap_or(DEFAULT_FREE_BYTES * 2),
            usable_bytes: self.free_bytes.min(self.unused_bytes()),
            inodes: None,
        }
    }

    pub(super) fn set_aside_space(&mut self, dir: &Path, bytes: u64) -> io::Result<()> {
        let unused_bytes = self.unused_bytes();
        let held = self
            .capacity
            .emergency_bytes
            .entry(dir.to_owned())
            .or_default();
        if bytes.saturating_sub(*held) > unused_bytes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        *held = bytes.max(*held);
        Ok(())
    }

    /// Releases emergency space until `bytes` are free or none is left. Returns the free space in bytes.
    pub(super) fn make_space_for(&mut self, bytes: u64) -> u64 {
        let mut unused_bytes = self.unused_bytes();
        for held in self.capacity.emergency_bytes.values_mut() {
            let released = bytes.saturating_sub(unused_bytes).min(*held);
            *held -= released;
            unused_bytes += released;
        }
        unused_bytes
    }
}

#[cfg(test)]
mod tests {
    use crate::{Disk, FaultyMemDisk};
    use std::io::ErrorKind;
    use std::path::Path;

    #[test]
    fn full_disk_uses_its_emergency_space_and_removing_a_file_frees_space() {
        let (disk, dir) = (FaultyMemDisk::new(1), Path::new("/d"));
        disk.create_dir(dir).unwrap();
        disk.set_aside_space(dir, 10).unwrap();
        disk.fill(100);
        disk.replace_atomically(&dir.join("a"), &[1; 105]).unwrap();
        let disk = disk.crash();
        assert_eq!(disk.disk_space(dir).unwrap().usable_bytes, 0);
        assert_eq!(
            disk.replace_atomically(&dir.join("b"), &[1; 6])
                .unwrap_err()
                .kind(),
            ErrorKind::StorageFull
        );
        disk.remove_file(&dir.join("a")).unwrap();
        assert_eq!(
            disk.disk_space(dir).unwrap().usable_bytes,
            110,
            "the partial file should have been removed"
        );
    }
}
