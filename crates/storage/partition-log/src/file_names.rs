//! The names of segment files, and of Thalweg's own files that have a format version.

use std::path::{Path, PathBuf};
use types::Offset;

/// Name of the write-ahead file in a log directory. Kafka ignores it, because it reads only directories and its own
/// files.
pub const WRITE_AHEAD_FILE: &str = "thalweg.wal";
/// The name of the file in a log directory with the last metadata record that the node knows to be committed.
pub const METADATA_POSITION_FILE: &str = "thalweg.metadata-position";
/// The name of the segment list in a partition directory. The file exists only if the log has had a closed segment.
pub const SEGMENT_LIST_FILE: &str = ".thalweg-segment-list.deleted";
/// The name of the file with the tombstone removal offset. It exists only if that offset has been above zero.
pub(crate) const REMOVAL_OFFSET_FILE: &str = "thalweg.tombstone-removal-offset";

/// Returns the name of a file of the segment with base offset `base`.
pub(crate) fn segment_file_name(base: Offset, suffix: &str) -> String {
    format!("{:020}.{suffix}", base.0)
}

/// Returns the path of a segment file in the partition directory `dir`.
pub(crate) fn segment_file_path(dir: &Path, base: Offset, suffix: &str) -> PathBuf {
    dir.join(segment_file_name(base, suffix))
}

/// Parses a segment file name into its base offset and suffix.
#[must_use]
pub fn parse_file_name(name: &str) -> Option<(Offset, &str)> {
    let (digits, suffix) = name.split_once('.')?;
    let is_base_offset = digits.len() == 20 && digits.bytes().all(|byte| byte.is_ascii_digit());
    if !is_base_offset {
        return None;
    }

    let base = Offset(digits.parse().ok()?);
    Some((base, suffix))
}
