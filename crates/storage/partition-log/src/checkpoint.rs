//! Kafka's checkpoint file format (a version, a count, then that many lines) and the four offset checkpoints in a log
//! directory.

use crate::disk::Disk;
use crate::error::{DiskError, LogError};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;
use types::{Offset, TopicPartition};

/// File names of the offset checkpoints in a log directory.
pub mod checkpoint_name {
    /// Each log's recovery point: the offset up to which it is known to be on disk.
    pub const RECOVERY_POINT_CHECKPOINT_FILE: &str = "recovery-point-offset-checkpoint";
    /// Each log's high watermark.
    pub const HIGH_WATERMARK: &str = "replication-offset-checkpoint";
    /// The high watermarks that have advanced since [`HIGH_WATERMARK`] was written. Kafka ignores this file.
    pub const HIGH_WATERMARK_DELTA: &str = "thalweg.high-watermarks";
    /// Each log's start offset, if it cannot be derived from the base offset in a segment's file name.
    pub const LOG_START: &str = "log-start-offset-checkpoint";
    /// The offset up to which each log is compacted.
    pub const CLEANER_CHECKPOINT_FILE: &str = "cleaner-offset-checkpoint";
}

/// The prefix of the topic name in an entry of the recovery point checkpoint that holds a synced offset. No valid
/// topic name has it, and the number is the version of the format.
///
/// Kafka ignores such entries, and drops them when it rewrites the file.
const SYNCED_OFFSET_PREFIX: &str = "#synced-1:";

/// The contents of an offset checkpoint file: one offset per partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OffsetCheckpoint(pub BTreeMap<TopicPartition, Offset>);

impl OffsetCheckpoint {
    /// Reads a checkpoint file. A missing file is treated as empty.
    ///
    /// # Errors
    ///
    /// Fails on a disk error or if the file is malformed.
    pub fn load(disk: &dyn Disk, path: &Path) -> Result<OffsetCheckpoint, LogError> {
        let mut offsets = BTreeMap::new();

        for [topic, partition, offset] in read_checkpoint_lines::<3>(disk, path)? {
            let (Ok(partition), Ok(offset)) = (partition.parse(), offset.parse()) else {
                return Err(LogError::malformed(
                    path,
                    "a partition or offset is not a number",
                ));
            };

            let tp = TopicPartition::new(topic.as_str(), partition);
            offsets.insert(tp, Offset(offset));
        }

        Ok(OffsetCheckpoint(offsets))
    }

    /// Writes a checkpoint file atomically.
    ///
    /// # Errors
    ///
    /// Fails on a disk error.
    pub fn store(&self, disk: &dyn Disk, path: &Path) -> Result<(), DiskError> {
        let mut lines = CheckpointBuilder::new(0);
        for (tp, offset) in &self.0 {
            lines.add_line(format_args!("{} {} {offset}", tp.topic, tp.partition));
        }
        disk.replace_atomically(path, lines.finish().as_bytes())
            .map_err(DiskError::context("write", path))
    }

    /// Returns the key under which the recovery point checkpoint lists the synced offset of `tp`.
    #[must_use]
    pub fn synced_offset_key(tp: &TopicPartition) -> TopicPartition {
        TopicPartition::new(
            format!("{SYNCED_OFFSET_PREFIX}{}", tp.topic),
            tp.partition.0,
        )
    }

    /// Leaves only the recovery points in a recovery point checkpoint, and returns its synced offsets by partition.
    ///
    /// Drops a synced offset whose partition has no recovery point, because that line was removed by a purge of deleted
    /// partitions or by an operator. Also drops entries of unknown versions.
    pub fn take_synced_offsets(&mut self) -> OffsetCheckpoint {
        let mut synced_offsets = BTreeMap::new();
        for (key, offset) in &self.0 {
            let Some(topic) = key.topic.strip_prefix(SYNCED_OFFSET_PREFIX) else {
                continue;
            };

            let tp = TopicPartition::new(topic, key.partition.0);
            if self.0.contains_key(&tp) {
                synced_offsets.insert(tp, *offset);
            }
        }

        self.0.retain(|key, _| !key.topic.starts_with('#'));
        OffsetCheckpoint(synced_offsets)
    }
}

/// Builder for the text of a checkpoint file.
pub(crate) struct CheckpointBuilder {
    version: u32,
    count: usize,
    body: String,
}

impl CheckpointBuilder {
    pub(crate) fn new(version: u32) -> Self {
        Self {
            version,
            count: 0,
            body: String::new(),
        }
    }

    pub(crate) fn add_line(&mut self, line: std::fmt::Arguments<'_>) {
        self.count += 1;
        let written = writeln!(self.body, "{line}");
        written.expect("writing to a string cannot fail");
    }

    pub(crate) fn finish(self) -> String {
        format!("{}\n{}\n{}", self.version, self.count, self.body)
    }
}

/// Reads a version 0 checkpoint file and returns the fields of each line.
///
/// A missing or empty file yields no lines. An empty file is valid because Kafka creates checkpoint files empty. Kafka
/// later replaces them atomically, so an interrupted write cannot leave one empty.
pub(crate) fn read_checkpoint_lines<const WORDS: usize>(
    disk: &dyn Disk,
    path: &Path,
) -> Result<Vec<[String; WORDS]>, LogError> {
    let Some(bytes) = disk.read(path).map_err(DiskError::context("read", path))? else {
        return Ok(Vec::new());
    };
    if bytes.is_empty() {
        return Ok(Vec::new());
    }

    let Ok(text) = String::from_utf8(bytes) else {
        return Err(LogError::malformed(path, "the file is not valid UTF-8"));
    };
    let mut lines = text.lines();

    if lines.next() != Some("0") {
        return Err(LogError::malformed(
            path,
            "unsupported version (expected 0)",
        ));
    }

    let count_line = lines.next().unwrap_or_default();
    let Ok(declared_count) = count_line.parse::<usize>() else {
        return Err(LogError::malformed(
            path,
            "the entry count is missing or invalid",
        ));
    };

    let mut rows = Vec::new();
    for line in lines {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let Ok(row) = words.try_into() else {
            return Err(LogError::malformed(
                path,
                "a line has the wrong number of fields",
            ));
        };
        rows.push(row);
    }

    if rows.len() != declared_count {
        let reason = "the number of entries does not match the declared count";
        return Err(LogError::malformed(path, reason));
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::{OffsetCheckpoint, checkpoint_name};
    use crate::{Disk, FaultyMemDisk, LogError, OpenMode};
    use std::path::Path;
    use types::{Offset, TopicPartition};

    #[test]
    fn file_format_matches_kafka() {
        let disk = FaultyMemDisk::new(1);
        let path = Path::new("/").join(checkpoint_name::HIGH_WATERMARK);
        let mut checkpoint = OffsetCheckpoint::default();
        checkpoint.0.insert(TopicPartition::new("b", 1), Offset(7));
        checkpoint.0.insert(TopicPartition::new("a", 0), Offset(0));
        checkpoint.store(&disk, &path).unwrap();
        assert_eq!(disk.read(&path).unwrap().unwrap(), b"0\n2\na 0 0\nb 1 7\n");
        assert_eq!(OffsetCheckpoint::load(&disk, &path).unwrap(), checkpoint);
    }

    #[test]
    fn synced_offset_needs_a_known_version_and_a_recovery_point() {
        let checkpoint = |entries: &[(&str, i64)]| {
            let entry =
                |(topic, offset): &(&str, i64)| (TopicPartition::new(*topic, 0), Offset(*offset));
            OffsetCheckpoint(entries.iter().map(entry).collect())
        };
        let mut recovery_points = checkpoint(&[
            ("a", 1),
            ("b", 2),
            ("#synced-1:a", 5),
            ("#synced-2:b", 6),
            ("#synced-1:removed", 7),
        ]);

        let synced_offsets = recovery_points.take_synced_offsets();

        assert_eq!(synced_offsets, checkpoint(&[("a", 5)]));
        assert_eq!(recovery_points, checkpoint(&[("a", 1), ("b", 2)]));
    }

    /// Kafka 4.4.0 leaves three of its four checkpoint files empty if it is killed in its first minute.
    #[test]
    fn empty_file_created_by_kafka_loads_as_empty() {
        let disk = FaultyMemDisk::new(1);
        let path = Path::new("/").join(checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE);
        disk.open(&path, OpenMode::Write).unwrap();
        assert_eq!(
            OffsetCheckpoint::load(&disk, &path).unwrap(),
            OffsetCheckpoint::default()
        );
    }

    #[test]
    fn loading_truncated_or_malformed_checkpoint_file_fails() {
        let disk = FaultyMemDisk::new(1);
        let path = Path::new("/c");
        for text in [
            "\n",
            "1\n0\n",
            "0\n",
            "0\n2\na 0 0\n",
            "0\n1\na 0\n",
            "0\n1\na x 0\n",
            "\u{1}\u{2}",
        ] {
            let file = disk.open(path, OpenMode::Truncate).unwrap();
            file.write_all_at(&[text.as_bytes()], 0).unwrap();
            assert!(
                matches!(
                    OffsetCheckpoint::load(&disk, path),
                    Err(LogError::Malformed { .. })
                ),
                "{text:?}"
            );
        }
    }
}
