//! Determines which topic a partition directory belongs to, from the topic ID in its `partition.metadata`.
//!
//! The file has no checksum. Topic IDs are random, so two IDs that differ in only one or two bytes indicate corruption,
//! never two different topics. A flipped bit must not cause a topic's data to be treated as another topic's.

use crate::disk::Disk;
use crate::error::{DiskError, LogError};
use std::path::Path;
use types::Uuid;

/// Name of the file in a partition directory.
pub(crate) const PARTITION_METADATA_FILE: &str = "partition.metadata";
/// If `partition.metadata` differs from its expected contents in at most this many bytes, it is considered corrupt. If
/// more bytes differ, it is considered to belong to another topic.
const MAX_CORRUPT_BYTES: usize = 2;

/// The topic that owns a partition directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionDirOwner {
    /// The expected topic.
    Expected,
    /// No topic yet: the file or the directory is missing.
    Unassigned,
    /// Another topic, such as a deleted one with the same name.
    OtherTopic(Uuid),
}

/// Returns the contents of the `partition.metadata` file for topic `id`.
pub(crate) fn partition_metadata_text(id: Uuid) -> String {
    format!("version: 0\ntopic_id: {id}")
}

fn parse_topic_id(text: &str) -> Option<Uuid> {
    text.lines()
        .find_map(|line| line.strip_prefix("topic_id: "))
        .and_then(|id| id.trim().parse().ok())
}

/// Reads the topic ID from a partition directory. Returns `None` if the file does not exist.
///
/// # Errors
///
/// Fails on a disk error or if the file contains no topic ID.
pub fn topic_id(disk: &dyn Disk, dir: &Path) -> Result<Option<Uuid>, LogError> {
    let file = dir.join(PARTITION_METADATA_FILE);
    let contents = disk
        .read(&file)
        .map_err(DiskError::context("read", &file))?;
    let Some(bytes) = contents else {
        return Ok(None);
    };

    match parse_topic_id(&String::from_utf8_lossy(&bytes)) {
        Some(id) => Ok(Some(id)),
        None => Err(LogError::malformed(file, "topic_id is missing")),
    }
}

/// Determines whether the directory belongs to topic `id`.
///
/// # Errors
///
/// Fails on a disk error or if the file is corrupt, in which case the message states the expected contents.
pub fn read_dir_owner(
    disk: &dyn Disk,
    dir: &Path,
    id: Uuid,
) -> Result<PartitionDirOwner, LogError> {
    let file = dir.join(PARTITION_METADATA_FILE);
    let contents = disk
        .read(&file)
        .map_err(DiskError::context("read", &file))?;
    let Some(bytes) = contents else {
        return Ok(PartitionDirOwner::Unassigned);
    };

    let problem = match parse_topic_id(&String::from_utf8_lossy(&bytes)) {
        Some(stored_id) if stored_id == id => return Ok(PartitionDirOwner::Expected),
        Some(stored_id) if !is_corrupt(&bytes, id) => {
            return Ok(PartitionDirOwner::OtherTopic(stored_id));
        }
        Some(stored_id) => format!(
            "it contains topic id {stored_id}, which appears to be a corrupted copy of {id} (two random ids are never \
             this similar)"
        ),
        None => "topic_id is missing".to_owned(),
    };

    let reason = format!(
        "{problem}. The records in this directory are untouched. If it belongs to the topic with id {id}, set \
         `topic_id: {id}` in the file and restart the node"
    );
    Err(LogError::Malformed { path: file, reason })
}

/// Returns whether `bytes` differ from the `partition.metadata` contents of topic `id`, but only in a few bytes.
pub(crate) fn is_corrupt(bytes: &[u8], id: Uuid) -> bool {
    let actual = bytes.trim_ascii_end();
    let expected = partition_metadata_text(id);
    if actual.len() != expected.len() {
        return false;
    }

    let byte_pairs = actual.iter().zip(expected.as_bytes());
    let differences = byte_pairs
        .filter(|(actual, expected)| actual != expected)
        .count();
    (1..=MAX_CORRUPT_BYTES).contains(&differences)
}

/// Works like [`read_dir_owner`], but treats a slightly corrupt `partition.metadata` as belonging to topic `id`. Use
/// this if the directory is known to have belonged to that topic.
pub(crate) fn read_owner_allowing_corruption(
    disk: &dyn Disk,
    dir: &Path,
    id: Uuid,
) -> Result<PartitionDirOwner, LogError> {
    match read_dir_owner(disk, dir, id) {
        Err(LogError::Malformed { path, reason }) => {
            let bytes = disk
                .read(&path)
                .map_err(DiskError::context("read", &path))?
                .unwrap_or_default();

            if is_corrupt(&bytes, id) {
                Ok(PartitionDirOwner::Expected)
            } else {
                Err(LogError::Malformed { path, reason })
            }
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::{PartitionDirOwner, partition_metadata_text, read_dir_owner};
    use crate::{Disk, FaultyMemDisk, LogError, OpenMode};
    use std::path::Path;
    use types::{SeededRng, Uuid};

    fn owner_from_file_contents(bytes: &[u8], id: Uuid) -> Result<PartitionDirOwner, LogError> {
        let disk = FaultyMemDisk::new(1);
        let dir = Path::new("/d/t-0");
        disk.create_dir(dir).unwrap();
        disk.open(&dir.join("partition.metadata"), OpenMode::Truncate)
            .unwrap()
            .write_all_at(&[bytes], 0)
            .unwrap();
        read_dir_owner(&disk, dir, id)
    }

    #[test]
    fn bit_flip_is_not_mistaken_for_another_topic() {
        let id = Uuid(0x1f0e_2d3c_4b5a_6978_8796_a5b4_c3d2_e1f0);
        let intact = partition_metadata_text(id).into_bytes();
        assert_eq!(
            owner_from_file_contents(&intact, id).unwrap(),
            PartitionDirOwner::Expected
        );
        for at in 0..intact.len() {
            for bit in 0..8 {
                let mut turned = intact.clone();
                turned[at] ^= 1 << bit;
                match owner_from_file_contents(&turned, id) {
                    // The flipped bit is harmless: it is in an ignored part of the file, or among the unused bits of
                    // the topic ID's last digit.
                    Ok(PartitionDirOwner::Expected) => {}
                    Err(LogError::Malformed { reason, .. }) => {
                        assert!(reason.contains(&format!("`topic_id: {id}`")), "{reason}")
                    }
                    other => panic!("byte {at} bit {bit}: {other:?}"),
                }
            }
        }
    }

    #[test]
    fn different_topic_id_is_reported_as_other_topic_not_as_corruption() {
        let (id, other) = (
            Uuid::random(&mut SeededRng::new(1)),
            Uuid::random(&mut SeededRng::new(2)),
        );
        assert_eq!(
            owner_from_file_contents(partition_metadata_text(other).as_bytes(), id).unwrap(),
            PartitionDirOwner::OtherTopic(other)
        );
        assert_eq!(
            read_dir_owner(&FaultyMemDisk::new(1), Path::new("/d/t-0"), id).unwrap(),
            PartitionDirOwner::Unassigned
        );
    }
}
