//! Compares two schema versions: the changed lines, and whether each version can read data written with the other.

use super::{RegistryError, RegistryState, SchemaVersion};
use crate::{ReaderWriterLabels, Schema, SchemaType};
use serde_json::Value as Json;

/// The maximum number of lines for which a diff is computed. For longer schemas, the output shows all old lines
/// followed by all new lines.
const MAX_DIFF_LINES: usize = 2000;

const NEWER_READS_OLDER: ReaderWriterLabels = ReaderWriterLabels {
    reader: "newer",
    writer: "older",
};
const OLDER_READS_NEWER: ReaderWriterLabels = ReaderWriterLabels {
    reader: "older",
    writer: "newer",
};

/// The differences between an older and a newer version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionDiff {
    /// The lines of both texts, each marked with `-` (removed), `+` (added) or a space (unchanged).
    pub lines: Vec<(char, String)>,
    /// Why the newer version cannot read all data written with the older one. `None` if their schema types differ.
    pub backward: Option<Vec<String>>,
    /// Why the older version cannot read all data written with the newer one. `None` if their schema types differ.
    pub forward: Option<Vec<String>>,
}

impl SchemaVersion {
    /// Returns the schema text for display, with JSON indented.
    #[must_use]
    pub fn pretty_text(&self) -> String {
        if self.kind != SchemaType::Protobuf
            && let Ok(json) = serde_json::from_str::<Json>(&self.text)
            && let Ok(pretty) = serde_json::to_string_pretty(&json)
        {
            return pretty;
        }

        self.text.trim_end().to_owned()
    }
}

impl RegistryState {
    /// Compares two versions.
    ///
    /// # Errors
    /// Returns an error if a version cannot be parsed or one of its references no longer exists.
    pub fn diff_versions(
        &self,
        old: &SchemaVersion,
        new: &SchemaVersion,
    ) -> Result<VersionDiff, RegistryError> {
        let older = self.parse_version_schema(old)?;
        let newer = self.parse_version_schema(new)?;

        let lines = diff_lines(&old.pretty_text(), &new.pretty_text())
            .into_iter()
            .map(|(mark, text)| (mark, text.to_owned()))
            .collect();

        Ok(VersionDiff {
            lines,
            backward: incompatibilities(&newer, &older, NEWER_READS_OLDER),
            forward: incompatibilities(&older, &newer, OLDER_READS_NEWER),
        })
    }
}

/// Describes why `reader` cannot read all data written with `writer`. Returns `None` if their schema types differ.
fn incompatibilities(
    reader: &Schema,
    writer: &Schema,
    labels: ReaderWriterLabels,
) -> Option<Vec<String>> {
    let differences = reader.find_incompatibilities(writer, labels)?;
    Some(
        differences
            .into_iter()
            .map(|difference| difference.description)
            .collect(),
    )
}

/// Returns a line diff based on the longest common subsequence, with each line marked as removed, added or unchanged.
fn diff_lines<'a>(old: &'a str, new: &'a str) -> Vec<(char, &'a str)> {
    let old: Vec<&str> = old.lines().collect();
    let new: Vec<&str> = new.lines().collect();

    let mut lines = Vec::new();
    let mut i = 0;
    let mut j = 0;
    if old.len().max(new.len()) <= MAX_DIFF_LINES {
        // `common[i][j]` is the length of the longest common subsequence of `old[i..]` and `new[j..]`. Where two lines
        // differ, the one is dropped that leaves the longer subsequence.
        let common = common_subsequence_lengths(&old, &new);

        while i < old.len() && j < new.len() {
            if old[i] == new[j] {
                lines.push((' ', old[i]));
                i += 1;
                j += 1;
            } else if common[i + 1][j] >= common[i][j + 1] {
                lines.push(('-', old[i]));
                i += 1;
            } else {
                lines.push(('+', new[j]));
                j += 1;
            }
        }
    }

    // What remains is the end of one text, or all of both if they are too long to compare.
    lines.extend(old[i..].iter().map(|line| ('-', *line)));
    lines.extend(new[j..].iter().map(|line| ('+', *line)));
    lines
}

/// Returns a table whose entry `[i][j]` is the length of the longest common subsequence of `old[i..]` and `new[j..]`.
fn common_subsequence_lengths(old: &[&str], new: &[&str]) -> Vec<Vec<u32>> {
    let mut common = vec![vec![0_u32; new.len() + 1]; old.len() + 1];

    for i in (0..old.len()).rev() {
        for j in (0..new.len()).rev() {
            common[i][j] = if old[i] == new[j] {
                common[i + 1][j + 1] + 1
            } else {
                common[i + 1][j].max(common[i][j + 1])
            };
        }
    }

    common
}

#[cfg(test)]
mod tests {
    use super::diff_lines;

    #[test]
    fn only_changed_lines_are_marked() {
        let text: String = diff_lines("a\nb\nc\nd", "a\nx\nc\nd\ne")
            .into_iter()
            .map(|(mark, line)| format!("{mark}{line} "))
            .collect();
        assert_eq!(text, " a -b +x  c  d +e ");
        assert!(diff_lines("", "").is_empty());
    }
}
