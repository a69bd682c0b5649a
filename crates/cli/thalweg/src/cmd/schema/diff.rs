//! Compares two schema versions. Shows the changed lines, and whether each version can read data written with the
//! other.

use super::{files, to_failure};
use cli_common::output::{Failure, print_line};
use schema_formats::ReaderWriterLabels;
use schema_formats::registry::{RegistryState, SchemaVersion, VersionSelector};

/// The maximum number of lines for which a diff is computed. For longer schemas, the output shows all old lines
/// followed by all new lines.
const MAX_DIFF_LINES: usize = 2000;

pub(super) fn run(
    state: &RegistryState,
    subject: &str,
    old: Option<VersionSelector>,
    new: VersionSelector,
) -> Result<(), Failure> {
    let new = state.find_version(subject, new, true).map_err(to_failure)?;
    let before = || state.live_versions(subject).rev().find(|version| version.version < new.version).map(|v| v.version);
    let old = match old {
        Some(old) => old,
        None => {
            let none = || Failure::msg(format!("{subject} has no earlier version to compare with"));
            VersionSelector::Number(before().ok_or_else(none)?)
        }
    };
    let old = state.find_version(subject, old, true).map_err(to_failure)?;
    for (mark, text) in diff_lines(&files::pretty_print(old), &files::pretty_print(new)) {
        print_line(format_args!("{mark} {text}"))?;
    }
    print_line("")?;
    print_compatibility(state, new, old, ReaderWriterLabels { reader: "newer", writer: "older" })?;
    print_compatibility(state, old, new, ReaderWriterLabels { reader: "older", writer: "newer" })
}

fn print_compatibility(
    state: &RegistryState,
    reader: &SchemaVersion,
    writer: &SchemaVersion,
    roles: ReaderWriterLabels,
) -> Result<(), Failure> {
    let (new, old) = (
        state.parse_version_schema(reader).map_err(to_failure)?,
        state.parse_version_schema(writer).map_err(to_failure)?,
    );
    let (reader, writer) = (reader.version, writer.version);
    match new.find_incompatibilities(&old, roles) {
        None => print_line(format_args!("version {reader} and version {writer} have different schema types")),
        Some(found) if found.is_empty() => {
            print_line(format_args!("version {reader} can read data written with version {writer}"))
        }
        Some(found) => {
            print_line(format_args!("version {reader} cannot read all data written with version {writer}:"))?;
            found.iter().try_for_each(|difference| print_line(format_args!("  {}", difference.description)))
        }
    }
}

/// Returns a line diff based on the longest common subsequence, with each line marked as removed, added or unchanged.
fn diff_lines<'a>(old: &'a str, new: &'a str) -> Vec<(char, &'a str)> {
    let (old, new): (Vec<&str>, Vec<&str>) = (old.lines().collect(), new.lines().collect());
    if old.len().max(new.len()) > MAX_DIFF_LINES {
        return old.into_iter().map(|line| ('-', line)).chain(new.into_iter().map(|line| ('+', line))).collect();
    }
    // common[i][j] is the length of the longest common subsequence of old[i..] and new[j..].
    let mut common = vec![vec![0_u32; new.len() + 1]; old.len() + 1];
    for i in (0..old.len()).rev() {
        for j in (0..new.len()).rev() {
            common[i][j] =
                if old[i] == new[j] { common[i + 1][j + 1] + 1 } else { common[i + 1][j].max(common[i][j + 1]) };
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
