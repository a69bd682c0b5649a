//! Compares two schema versions. Shows the changed lines, and whether each version can read data written with the
//! other.

use super::{files, to_failure};
use cli_common::output::{Failure, OutputFormat, print_line};
use cli_common::style::Style;
use schema_formats::ReaderWriterLabels;
use schema_formats::registry::{RegistryState, SchemaVersion, VersionSelector};
use serde_json::json;

/// The maximum number of lines for which a diff is computed. For longer schemas, the output shows all old lines
/// followed by all new lines.
const MAX_DIFF_LINES: usize = 2000;

pub(super) fn run(
    state: &RegistryState,
    subject: &str,
    old: Option<VersionSelector>,
    new: VersionSelector,
    format: OutputFormat,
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
    let texts = [files::pretty_print(old), files::pretty_print(new)];
    let lines: Vec<String> =
        diff_lines(&texts[0], &texts[1]).iter().map(|(mark, text)| format!("{mark} {text}")).collect();
    let backward = incompatibilities(state, new, old, ReaderWriterLabels { reader: "newer", writer: "older" })?;
    let forward = incompatibilities(state, old, new, ReaderWriterLabels { reader: "older", writer: "newer" })?;
    if format == OutputFormat::Json {
        return print_line(json!({
            "subject": subject, "old": old.version, "new": new.version, "lines": lines,
            "backward_incompatibilities": backward, "forward_incompatibilities": forward,
        }));
    }
    for line in lines {
        print_line(match line.chars().next() {
            Some('+') => Style::Good.stdout(line),
            Some('-') => Style::Bad.stdout(line),
            _ => line,
        })?;
    }
    print_line("")?;
    print_compatibility(new.version, old.version, backward)?;
    print_compatibility(old.version, new.version, forward)
}

/// Returns why `reader` cannot read all data written with `writer`, or `None` if they have different schema types.
fn incompatibilities(
    state: &RegistryState,
    reader: &SchemaVersion,
    writer: &SchemaVersion,
    roles: ReaderWriterLabels,
) -> Result<Option<Vec<String>>, Failure> {
    let reader = state.parse_version_schema(reader).map_err(to_failure)?;
    let writer = state.parse_version_schema(writer).map_err(to_failure)?;
    let found = reader.find_incompatibilities(&writer, roles);
    Ok(found.map(|found| found.into_iter().map(|difference| difference.description).collect()))
}

fn print_compatibility(reader: i32, writer: i32, incompatibilities: Option<Vec<String>>) -> Result<(), Failure> {
    match incompatibilities {
        None => print_line(format_args!("version {reader} and version {writer} have different schema types")),
        Some(found) if found.is_empty() => {
            print_line(format_args!("version {reader} can read data written with version {writer}"))
        }
        Some(found) => {
            print_line(format_args!("version {reader} cannot read all data written with version {writer}:"))?;
            found.iter().try_for_each(|description| print_line(format_args!("  {description}")))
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
