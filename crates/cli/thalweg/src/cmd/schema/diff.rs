//! Compares two schema versions. Shows the changed lines, and whether each version can read data written with the
//! other.

use crate::cmd::schema::backend::to_failure;
use cli_common::output::{Failure, OutputFormat, print_line, print_styled};
use cli_common::style::Style;
use schema_formats::registry::{RegistryState, VersionDiff, VersionSelector};
use serde_json::json;

/// Prints the difference between two versions of a subject, and whether each can read the other's data. `old` defaults
/// to the version before `new`.
pub(super) fn run(
    state: &RegistryState,
    subject: &str,
    old: Option<VersionSelector>,
    new: VersionSelector,
    format: OutputFormat,
) -> Result<(), Failure> {
    // Soft-deleted versions can be compared too.
    let new = state.find_version(subject, new, true).map_err(to_failure)?;
    let old = match old {
        Some(old) => old,
        None => VersionSelector::Number(previous_version(state, subject, new.version)?),
    };
    let old = state.find_version(subject, old, true).map_err(to_failure)?;

    let VersionDiff {
        lines,
        backward,
        forward,
    } = state.diff_versions(old, new).map_err(to_failure)?;
    let lines: Vec<String> = lines
        .iter()
        .map(|(mark, text)| format!("{mark} {text}"))
        .collect();

    if format == OutputFormat::Json {
        return print_line(json!({
            "subject": subject, "old": old.version, "new": new.version, "lines": lines,
            "backward_incompatibilities": backward, "forward_incompatibilities": forward,
        }));
    }

    for line in lines {
        match line.chars().next() {
            Some('+') => print_styled(Style::Good, line, "")?,
            Some('-') => print_styled(Style::Bad, line, "")?,
            _ => print_line(line)?,
        }
    }

    print_line("")?;
    print_compatibility(new.version, old.version, backward)?;
    print_compatibility(old.version, new.version, forward)
}

/// Returns the number of the last version before `version` that is not deleted.
fn previous_version(state: &RegistryState, subject: &str, version: i32) -> Result<i32, Failure> {
    let mut newest_first = state.live_versions(subject).rev();
    match newest_first.find(|other| other.version < version) {
        Some(previous) => Ok(previous.version),
        None => Err(Failure::msg(format!(
            "{subject} has no earlier version to compare with"
        ))),
    }
}

fn print_compatibility(
    reader: i32,
    writer: i32,
    incompatibilities: Option<Vec<String>>,
) -> Result<(), Failure> {
    match incompatibilities {
        None => print_line(format_args!(
            "version {reader} and version {writer} have different schema types"
        )),
        Some(reasons) if reasons.is_empty() => print_line(format_args!(
            "version {reader} can read data written with version {writer}"
        )),
        Some(reasons) => {
            print_line(format_args!(
                "version {reader} cannot read all data written with version {writer}:"
            ))?;
            for reason in reasons {
                print_line(format_args!("  {reason}"))?;
            }
            Ok(())
        }
    }
}
