//! Detects logs with message format v0 or v1, so that a node refuses them before it changes any file.

use crate::batch_scan::{InvalidBatchReason, ScanBuffer};
use crate::disk::{Disk, OpenMode};
use crate::error::{DiskError, LogError};
use crate::file_names::parse_file_name;
use record::{BATCH_OVERHEAD, LegacyMessage};
use std::path::Path;

/// Checks that the oldest data in a partition directory is not in message format v0 or v1. Changes nothing.
///
/// Reads only the start of the log. Newer data can have an older format only if the topic's format was downgraded.
///
/// # Errors
///
/// Returns [`LogError::LegacyFormat`] or a disk error. Corrupt data is not an error here.
pub fn check_message_format(disk: &dyn Disk, partition_dir: &Path) -> Result<(), LogError> {
    let names = disk
        .list_names(partition_dir)
        .map_err(DiskError::context("list", partition_dir))?;
    let segments = names
        .iter()
        .filter(|(name, _)| matches!(parse_file_name(name), Some((_, "log"))));

    for (name, _) in segments {
        let path = partition_dir.join(name);
        let file = disk
            .open(&path, OpenMode::Read)
            .map_err(DiskError::context("open", &path))?;

        let mut head = [0; BATCH_OVERHEAD];
        let head_len = file
            .read_at(&mut head, 0)
            .map_err(DiskError::context("read", &path))?;
        if head_len == 0 {
            // Compaction has removed all records of this segment.
            continue;
        }
        if LegacyMessage::declared_size(&head[..head_len]).is_none() {
            return Ok(());
        }

        let size = file.len().map_err(DiskError::context("measure", &path))?;
        return match ScanBuffer::default().read_batch(file.as_ref(), &path, 0, size) {
            Err(InvalidBatchReason::LegacyFormat(version)) => {
                Err(LogError::LegacyFormat { path, version })
            }
            Err(InvalidBatchReason::Disk(error)) => Err(error.into()),
            Err(InvalidBatchReason::Bytes(_)) | Ok(_) => Ok(()),
        };
    }

    Ok(())
}
