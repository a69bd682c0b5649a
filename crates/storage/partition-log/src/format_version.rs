//! Refuses the files that a later release has written in a newer format. See `docs/internals/formats.md`.
//!
//! The readers of these files treat what they cannot parse as damage, and rebuild or replace it. These checks therefore
//! run first. They change nothing, and leave all other problems, including disk errors, to the readers.

use crate::checkpoint::checkpoint_name::HIGH_WATERMARK_DELTA;
use crate::disk::{Disk, OpenMode};
use crate::error::LogError;
use crate::file_names::{
    METADATA_POSITION_FILE, REMOVAL_OFFSET_FILE, SEGMENT_LIST_FILE, WRITE_AHEAD_FILE,
};
use std::path::Path;

/// The number of bytes at the start of a file that contain its version.
const HEAD_BYTES: usize = 32;

/// A file that starts with `prefix` and its version in decimal digits.
struct VersionedFile {
    name: &'static str,
    prefix: &'static str,
    /// The highest version that this release reads.
    supported: u32,
}

const LOG_DIR_FILES: [VersionedFile; 3] = [
    VersionedFile {
        name: WRITE_AHEAD_FILE,
        prefix: "thalctl",
        supported: 1,
    },
    VersionedFile {
        name: HIGH_WATERMARK_DELTA,
        prefix: "",
        supported: 0,
    },
    VersionedFile {
        name: METADATA_POSITION_FILE,
        prefix: "",
        supported: 0,
    },
];

const PARTITION_FILES: [VersionedFile; 2] = [
    VersionedFile {
        name: SEGMENT_LIST_FILE,
        prefix: "version ",
        supported: 2,
    },
    VersionedFile {
        name: REMOVAL_OFFSET_FILE,
        prefix: "",
        supported: 0,
    },
];

/// Fails with [`LogError::NewerFormat`] if a file at the top of a log directory is too new.
pub(crate) fn check_log_dir_files(disk: &dyn Disk, log_dir: &Path) -> Result<(), LogError> {
    for file in &LOG_DIR_FILES {
        file.check(disk, log_dir)?;
    }
    Ok(())
}

/// Fails with [`LogError::NewerFormat`] if a file in a partition directory is too new. `names` is the directory's
/// listing, which saves opening files that do not exist.
pub(crate) fn check_partition_files(
    disk: &dyn Disk,
    partition_dir: &Path,
    names: &[(String, bool)],
) -> Result<(), LogError> {
    for file in &PARTITION_FILES {
        if names.iter().any(|(name, _)| name == file.name) {
            file.check(disk, partition_dir)?;
        }
    }
    Ok(())
}

impl VersionedFile {
    fn check(&self, disk: &dyn Disk, dir: &Path) -> Result<(), LogError> {
        let path = dir.join(self.name);

        match self.read_version(disk, &path) {
            Some(version) if version > self.supported => Err(LogError::NewerFormat {
                path,
                version,
                supported: self.supported,
            }),
            Some(_) | None => Ok(()),
        }
    }

    /// Returns `None` if the file is missing or unreadable, or does not start with a version.
    fn read_version(&self, disk: &dyn Disk, path: &Path) -> Option<u32> {
        let mut head = [0; HEAD_BYTES];
        let file = disk.open(path, OpenMode::Read).ok()?;
        let head_len = file.read_at(&mut head, 0).ok()?;

        let rest = head[..head_len].strip_prefix(self.prefix.as_bytes())?;
        let digit_count = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();

        String::from_utf8_lossy(&rest[..digit_count]).parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use crate::{Disk, FaultyMemDisk, LogDir, LogError, check_partition_formats};
    use std::path::Path;
    use std::sync::Arc;

    const META_PROPERTIES: &str = "version=1\ncluster.id=c\nnode.id=1\n";

    /// Returns a disk with the log directory `/d`, which has the partition `t-0` and the file `name`.
    fn disk_with(name: &str, contents: &str) -> FaultyMemDisk {
        let disk = FaultyMemDisk::new(1);
        disk.create_dir(Path::new("/d")).unwrap();
        disk.create_dir(Path::new("/d/t-0")).unwrap();

        for (name, contents) in [("meta.properties", META_PROPERTIES), (name, contents)] {
            disk.replace_atomically(&Path::new("/d").join(name), contents.as_bytes())
                .unwrap();
        }
        disk
    }

    fn open(disk: &FaultyMemDisk) -> Result<(), LogError> {
        LogDir::open(Arc::new(disk.clone()), Path::new("/d"))?;
        check_partition_formats(disk, Path::new("/d/t-0"))
    }

    #[test]
    fn newer_file_prevents_startup_and_stays_unchanged() {
        let newer_dir = format!("{META_PROPERTIES}thalweg.format.version=2\n");
        let files = [
            ("meta.properties", newer_dir.as_str()),
            ("thalweg.wal", "thalctl2\0"),
            ("thalweg.high-watermarks", "1\nnew"),
            ("thalweg.metadata-position", "10\nnew"),
            ("t-0/.thalweg-segment-list.deleted", "version 3\nnew"),
            ("t-0/thalweg.tombstone-removal-offset", "1\nnew"),
        ];

        for (name, contents) in files {
            let disk = disk_with(name, contents);
            let path = Path::new("/d").join(name);

            let error = open(&disk).unwrap_err();

            assert!(
                matches!(&error, LogError::NewerFormat { path: refused, .. } if *refused == path),
                "{name}: {error}"
            );
            assert!(error.into_dir_failure().is_err(), "{name}");
            assert_eq!(disk.read(&path).unwrap().unwrap(), contents.as_bytes());
        }
    }

    #[test]
    fn current_and_damaged_files_are_left_to_their_readers() {
        let current_dir = format!("{META_PROPERTIES}thalweg.format.version=1\n");
        let files = [
            ("meta.properties", current_dir.as_str()),
            ("thalweg.wal", "thalctl1\0"),
            ("thalweg.high-watermarks", "garbage"),
            ("thalweg.metadata-position", ""),
            ("t-0/.thalweg-segment-list.deleted", "version 2\n"),
            ("t-0/thalweg.tombstone-removal-offset", "0\n1\n7\n"),
        ];

        for (name, contents) in files {
            open(&disk_with(name, contents)).unwrap();
        }
    }
}
