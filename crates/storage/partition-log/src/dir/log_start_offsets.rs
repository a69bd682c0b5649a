//! Keeps a copy of the log start offset checkpoint, which is the only one that no log can rebuild. Without it, deleted
//! records would return unless their whole segment is gone.
//!
//! Kafka's file always takes precedence, because Kafka and release 0.1.0 do not update the copy. They may also have
//! created a topic again, so each entry of the copy has a topic ID, and applies only to that topic.

use crate::checkpoint::{
    CheckpointBuilder, OffsetCheckpoint, checkpoint_name, read_checkpoint_lines,
};
use crate::disk::Disk;
use crate::error::{DiskError, LogError};
use crate::topic_id::topic_id;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use types::{Offset, TopicPartition, Uuid};

/// The name of the copy in a log directory. It has the format of a checkpoint, with the topic ID as a fourth field.
const COPY_FILE: &str = "thalweg.log-start-offsets";

type Entries = BTreeMap<TopicPartition, (Offset, Uuid)>;

/// Reads the log start offsets of the log directory `dir`. Restores the checkpoint from the copy if it is missing,
/// empty or malformed, and otherwise updates the copy.
///
/// # Errors
///
/// Fails on a disk error, or if one file is malformed and the other cannot replace it.
pub(super) fn load(disk: &dyn Disk, dir: &Path) -> Result<OffsetCheckpoint, LogError> {
    let path = dir.join(checkpoint_name::LOG_START);

    let without_copy = match OffsetCheckpoint::load(disk, &path) {
        Ok(offsets) if has_contents(disk, &path)? => {
            update_copy(disk, dir, &offsets)?;
            return Ok(offsets);
        }
        lost @ (Ok(_) | Err(LogError::Malformed { .. })) => lost,
        Err(error) => return Err(error),
    };

    let copy = read_copy(disk, dir)?;
    if copy.is_empty() {
        return without_copy;
    }

    let mut offsets = OffsetCheckpoint::default();
    for (tp, (offset, id)) in copy {
        // A log whose topic ID cannot be read does not open until that is repaired, and then needs its offset.
        let is_same_topic = match topic_id(disk, &dir.join(tp.to_string())) {
            Ok(current) => current == Some(id),
            Err(_) => true,
        };
        if is_same_topic {
            offsets.0.insert(tp, offset);
        }
    }

    tracing::warn!(path = %path.display(), "the checkpoint is missing or damaged; restoring it from {COPY_FILE}");
    match offsets.store(disk, &path) {
        // The next start restores it again, unless it has been written by then.
        Err(error) if error.is_resource_shortage() => {}
        stored => stored?,
    }
    Ok(offsets)
}

/// Makes the copy in the log directory `dir` match `offsets`, which the checkpoint already has. Writes nothing if it
/// does.
///
/// # Errors
///
/// Fails on a disk error, other than a lack of space.
pub(super) fn update_copy(
    disk: &dyn Disk,
    dir: &Path,
    offsets: &OffsetCheckpoint,
) -> Result<(), DiskError> {
    let path = dir.join(COPY_FILE);

    match write_copy_if_changed(disk, dir, offsets) {
        // Deleting records must be able to free a full disk. An outdated copy could hide records after a truncation.
        Err(error) if error.is_resource_shortage() => disk
            .remove_file_if_exists(&path)
            .map_err(DiskError::context("remove", &path)),
        written => written,
    }
}

fn write_copy_if_changed(
    disk: &dyn Disk,
    dir: &Path,
    offsets: &OffsetCheckpoint,
) -> Result<(), DiskError> {
    let stored = match read_copy(disk, dir) {
        Ok(stored) => Some(stored),
        Err(LogError::Disk(error)) => return Err(error),
        Err(_) => None,
    };

    let mut entries = Entries::new();
    for (tp, offset) in &offsets.0 {
        let id = match stored.as_ref().and_then(|stored| stored.get(tp)) {
            Some((stored_offset, id)) if stored_offset == offset => Some(*id),
            // Opening the log reports a topic ID that cannot be read.
            Some(_) | None => topic_id(disk, &dir.join(tp.to_string())).ok().flatten(),
        };

        if let Some(id) = id {
            entries.insert(tp.clone(), (*offset, id));
        }
    }
    if stored.as_ref() == Some(&entries) {
        return Ok(());
    }

    let mut lines = CheckpointBuilder::new(0);
    for (tp, (offset, id)) in &entries {
        lines.add_line(format_args!("{} {} {offset} {id}", tp.topic, tp.partition));
    }

    let path = dir.join(COPY_FILE);
    disk.replace_atomically(&path, lines.finish().as_bytes())
        .map_err(DiskError::context("write", &path))
}

/// Reads the copy. A missing one has no entries.
fn read_copy(disk: &dyn Disk, dir: &Path) -> Result<Entries, LogError> {
    let path = dir.join(COPY_FILE);
    let mut entries = Entries::new();

    for [topic, partition, offset, id] in read_checkpoint_lines::<4>(disk, &path)? {
        let (Ok(partition), Ok(offset), Ok(id)) = (partition.parse(), offset.parse(), id.parse())
        else {
            let reason = "a partition, offset or topic ID is invalid";
            return Err(LogError::malformed(path, reason));
        };

        let tp = TopicPartition::new(topic.as_str(), partition);
        entries.insert(tp, (Offset(offset), id));
    }
    Ok(entries)
}

fn has_contents(disk: &dyn Disk, path: &Path) -> Result<bool, DiskError> {
    match disk.file_len(path) {
        Ok(len) => Ok(len > 0),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(DiskError::context("measure", path)(error)),
    }
}

#[cfg(test)]
mod tests;
