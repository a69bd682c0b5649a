//! File names of log segments.

use std::path::{Path, PathBuf};
use types::Offset;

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

#[cfg(test)]
mod tests {
    use super::parse_file_name;
    use types::Offset;

    #[test]
    fn base_offset_must_have_exactly_twenty_digits() {
        assert_eq!(
            parse_file_name("00000000000000000007.log.deleted"),
            Some((Offset(7), "log.deleted"))
        );

        for name in ["7.log", "+0000000000000000007.log", "00000000000000000007"] {
            assert_eq!(parse_file_name(name), None, "{name}");
        }
    }
}
