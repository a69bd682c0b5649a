//! The names of a log's files.

use std::path::{Path, PathBuf};
use types::Offset;

/// The name of a file of the segment that begins at `base`.
pub(crate) fn name(base: Offset, suffix: &str) -> String {
    format!("{:020}.{suffix}", base.0)
}

/// A file of the segment that begins at `base`, in the partition's folder `dir`.
pub(crate) fn path(dir: &Path, base: Offset, suffix: &str) -> PathBuf {
    dir.join(name(base, suffix))
}

/// The base offset that a segment's file name tells, and its suffix.
#[must_use]
pub fn offset_of_file(name: &str) -> Option<(Offset, &str)> {
    let (digits, suffix) = name.split_once('.')?;
    (digits.len() == 20 && digits.bytes().all(|b| b.is_ascii_digit())).then_some(())?;
    Some((Offset(digits.parse().ok()?), suffix))
}
