//! Compares two schema versions: the changed lines, and whether each version can read data written with the other.

use super::{RegistryError, RegistryState, SchemaVersion};
use crate::{ReaderWriterLabels, Schema, SchemaType};
use serde_json::Value as Json;

/// The maximum number of lines for which a diff is computed. For longer schemas, the output shows all old lines
/// followed by all new lines.
const MAX_DIFF_LINES: usize = 2000;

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
        let json = serde_json::from_str::<Json>(&self.text)
            .ok()
            .filter(|_| self.kind != SchemaType::Protobuf);
        let pretty = json.and_then(|json| serde_json::to_string_pretty(&json).ok());
        pretty.unwrap_or_else(|| self.text.trim_end().to_owned())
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
        let (older, newer) = (
            self.parse_version_schema(old)?,
            self.parse_version_schema(new)?,
        );
        let reasons = |reader: &Schema, writer: &Schema, roles| {
            let found = reader.find_incompatibilities(writer, roles)?;
            Some(
                found
                    .into_iter()
                    .map(|difference| difference.description)
                    .collect(),
            )
        };
        let (old, new) = (old.pretty_text(), new.pretty_text());
        Ok(VersionDiff {
            lines: diff_lines(&old, &new)
                .into_iter()
                .map(|(mark, text)| (mark, text.to_owned()))
                .collect(),
            backward: reasons(
                &newer,
                &older,
                ReaderWriterLabels {
                    reader: "newer",
                    writer: "older",
                },
            ),
            forward: reasons(
                &older,
                &newer,
                ReaderWriterLabels {
                    reader: "older",
                    writer: "newer",
                },
            ),
        })
    }
}

/// Returns a line diff based on the longest common subsequence, with each line marked as removed, added or unchanged.
fn diff_lines<'a>(old: &'a str, new: &'a str) -> Vec<(char, &'a str)> {
    let (old, new): (Vec<&str>, Vec<&str>) = (old.lines().collect(), new.lines().collect());
    if old.len().max(new.len()) > MAX_DIFF_LINES {
        return old
            .into_iter()
            .map(|line| ('-', line))
            .chain(new.into_iter().map(|line| ('+', line)))
            .collect();
    }
    // common[i][j] is the length of the longest common subsequence of old[i..] and new[j..].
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
    let (mut i, mut j, mut out) = (0, 0, Vec::new());
    while i < old.len() || j < new.len() {
        if i < old.len() && j < new.len() && old[i] == new[j] {
            out.push((' ', old[i]));
            (i, j) = (i + 1, j + 1);
        } else if j == new.len() || (i < old.len() && common[i + 1][j] >= common[i][j + 1]) {
            out.push(('-', old[i]));
            i += 1;
        } else {
            out.push(('+', new[j]));
            j += 1;
        }
    }
    out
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
