//! The high watermarks that have advanced since Kafka's checkpoint file was last written.
//!
//! Kafka's file lists every replica, so rewriting it for a few active partitions is expensive in a large log directory.
//! Writing it less often is not an option, because the detection of lost records needs a recent checkpoint
//! (docs/rfcs/0003-damaged-replicas.md). The changes therefore go to a second file in the same format, which Kafka
//! ignores. That file names the checkpoint that it extends by a hash, so it has no effect once Kafka has written
//! another.

use crate::checkpoint::OffsetCheckpoint;
use types::{Offset, TopicPartition};

/// The name of the entry that holds the hash of the extended checkpoint. It is not a valid topic name.
const BASE_ENTRY: &str = "#base";
/// A checkpoint with fewer entries is always rewritten in full.
const MIN_BASE_ENTRIES: usize = 1_000;
/// A delta may list at most one in this many of the checkpoint's entries.
const BASE_ENTRIES_PER_CHANGE: usize = 8;
/// The number of intervals after which a change reaches Kafka's file.
const MAX_INTERVALS: u32 = 60;

/// The changes to one high watermark checkpoint.
#[derive(Debug)]
pub struct CheckpointDelta {
    /// The contents of the delta file: the changes and [`BASE_ENTRY`].
    entries: OffsetCheckpoint,
    max_changes: usize,
    /// The number of intervals that have ended since the first change.
    intervals: u32,
}

/// The file that must be written at the end of a checkpoint interval.
#[derive(Debug, PartialEq, Eq)]
pub enum CheckpointUpdate<'d> {
    /// The files are current.
    Nothing,
    /// The delta file must be written with these contents.
    Delta(&'d OffsetCheckpoint),
    /// Kafka's file must be rewritten.
    Full,
}

impl CheckpointDelta {
    /// Creates an empty delta to the checkpoint `base`, which has just been written.
    #[must_use]
    pub fn new(base: &OffsetCheckpoint) -> Self {
        let base_entry = (TopicPartition::new(BASE_ENTRY, 0), hash_entries(base));
        let entries = OffsetCheckpoint([base_entry].into());

        let max_changes = if base.0.len() < MIN_BASE_ENTRIES {
            0
        } else {
            base.0.len() / BASE_ENTRIES_PER_CHANGE
        };

        Self {
            entries,
            max_changes,
            intervals: 0,
        }
    }

    /// Applies the changes to `base`, if it is the checkpoint that they extend.
    pub fn apply_to(&self, base: &mut OffsetCheckpoint) {
        apply_delta(base, &self.entries);
    }

    /// Adds the high watermarks that have advanced in one checkpoint interval, and returns the file to write.
    pub fn on_interval(&mut self, advanced: Vec<(TopicPartition, Offset)>) -> CheckpointUpdate<'_> {
        let has_advanced = !advanced.is_empty();
        self.entries.0.extend(advanced);

        // One entry is `BASE_ENTRY`.
        let changes = self.entries.0.len() - 1;
        if changes > 0 {
            self.intervals = self.intervals.saturating_add(1);
        }

        if changes > self.max_changes || self.intervals >= MAX_INTERVALS {
            CheckpointUpdate::Full
        } else if has_advanced {
            CheckpointUpdate::Delta(&self.entries)
        } else {
            CheckpointUpdate::Nothing
        }
    }
}

/// Applies the contents of a delta file to `base`, if the file extends that checkpoint.
pub(crate) fn apply_delta(base: &mut OffsetCheckpoint, delta: &OffsetCheckpoint) {
    let Some(base_hash) = delta.0.get(&TopicPartition::new(BASE_ENTRY, 0)) else {
        return;
    };
    if *base_hash != hash_entries(base) {
        return;
    }

    for (tp, offset) in &delta.0 {
        if let Some(high_watermark) = base.0.get_mut(tp) {
            *high_watermark = *offset;
        }
    }
}

/// Returns 63 bits of the FNV-1a hash of a checkpoint's entries.
fn hash_entries(checkpoint: &OffsetCheckpoint) -> Offset {
    const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const FNV_PRIME: u64 = 0x0100_0000_01b3;

    let mut hash = FNV_OFFSET_BASIS;
    for (tp, offset) in &checkpoint.0 {
        let partition_bytes = tp.partition.0.to_be_bytes();
        let offset_bytes = offset.0.to_be_bytes();
        for byte in tp.topic.bytes().chain(partition_bytes).chain(offset_bytes) {
            hash = (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
        }
    }

    Offset((hash >> 1).cast_signed())
}

#[cfg(test)]
mod tests {
    use super::{CheckpointDelta, CheckpointUpdate, MAX_INTERVALS};
    use crate::checkpoint_name::{HIGH_WATERMARK, HIGH_WATERMARK_DELTA};
    use crate::{Disk, FaultyMemDisk, LogDir, MetaProperties, OffsetCheckpoint};
    use std::path::Path;
    use std::sync::Arc;
    use types::{Offset, TopicPartition};

    fn entries(partitions: i32, offset: i64) -> Vec<(TopicPartition, Offset)> {
        (0..partitions)
            .map(|index| (TopicPartition::new("t", index), Offset(offset)))
            .collect()
    }

    fn checkpoint(partitions: i32, offset: i64) -> OffsetCheckpoint {
        OffsetCheckpoint(entries(partitions, offset).into_iter().collect())
    }

    #[test]
    fn work_per_interval_is_proportional_to_the_change() {
        let mut delta = CheckpointDelta::new(&checkpoint(1_000, 0));
        assert!(
            (0..2 * MAX_INTERVALS)
                .all(|_| delta.on_interval(Vec::new()) == CheckpointUpdate::Nothing)
        );
        assert!(
            matches!(delta.on_interval(entries(2, 5)), CheckpointUpdate::Delta(file) if file.0.len() == 3)
        );
        assert!(
            (2..MAX_INTERVALS).all(|_| delta.on_interval(Vec::new()) == CheckpointUpdate::Nothing)
        );
        assert_eq!(
            delta.on_interval(Vec::new()),
            CheckpointUpdate::Full,
            "Kafka's file should catch up"
        );
        for (replicas, changes) in [(1_000, 126), (999, 1)] {
            let mut delta = CheckpointDelta::new(&checkpoint(replicas, 0));
            assert_eq!(
                delta.on_interval(entries(changes, 5)),
                CheckpointUpdate::Full
            );
        }
    }

    #[test]
    fn delta_applies_after_a_crash_until_the_checkpoint_is_rewritten() {
        let (disk, root) = (FaultyMemDisk::new(1), Path::new("/d"));
        disk.create_dir(root).unwrap();
        MetaProperties {
            cluster_id: "c".into(),
            node_id: 1,
            directory_id: None,
        }
        .store(&disk, root)
        .unwrap();
        disk.sync_filesystem(root).unwrap();
        let first_two_after_crash = || {
            let (_, state) = LogDir::open(Arc::new(disk.crash()), root).unwrap();
            assert_eq!(state.high_watermarks.0.len(), 1_000);
            state
                .high_watermarks
                .0
                .values()
                .take(2)
                .map(|offset| offset.0)
                .collect::<Vec<_>>()
        };
        let (dir, _) = LogDir::open(Arc::new(disk.clone()), root).unwrap();
        let base = checkpoint(1_000, 3);
        let mut delta = CheckpointDelta::new(&base);
        let CheckpointUpdate::Delta(file) = delta.on_interval(entries(1, 7)) else {
            panic!("expected a delta")
        };
        dir.store_checkpoint(HIGH_WATERMARK, &base).unwrap();
        dir.store_checkpoint(HIGH_WATERMARK_DELTA, file).unwrap();
        assert_eq!(first_two_after_crash(), [7, 3]);
        // Kafka replaces its file and leaves the delta.
        checkpoint(1_000, 4)
            .store(&disk, &root.join(HIGH_WATERMARK))
            .unwrap();
        assert_eq!(first_two_after_crash(), [4, 4]);
        // A truncation can restore the contents that the delta extends.
        dir.store_checkpoint(HIGH_WATERMARK, &base).unwrap();
        assert_eq!(first_two_after_crash(), [3, 3]);
    }
}
