//! Builds the errors that describe corrupt data in a segment.

use crate::error::{LogError, ReadError};
use std::path::{Path, PathBuf};
use types::Offset;

/// Creates a corruption error.
pub(super) fn corruption_error(
    path: PathBuf,
    position: u64,
    reason: impl std::fmt::Display,
) -> LogError {
    LogError::Corrupt {
        path,
        position,
        reason: reason.to_string(),
    }
}

/// Describes a batch whose base offset does not fit after the preceding batches, which end at `preceding_end`.
pub(super) fn invalid_base_offset_reason(base_offset: Offset, preceding_end: Offset) -> String {
    format!(
        "batch has invalid base offset {base_offset}; the preceding data ends at offset {preceding_end}"
    )
}

pub(super) fn read_error_to_log_error(error: ReadError, log: &Path) -> LogError {
    match error {
        ReadError::Disk(error) => error.into(),
        other => corruption_error(log.to_owned(), 0, other),
    }
}
