//! Checks that the common Cargo commands give each third-party crate the same features as the test build. Otherwise
//! they would compile the crate and all of its dependents again.

use super::{Finding, command_stdout};
use std::collections::BTreeSet;
use std::path::Path;

const MANIFEST: &str = "crates/common/dependency-features/Cargo.toml";

/// The `cargo tree` options that correspond to the demo, the SQL executable, xtask, and the tests of two crates.
const SELECTIONS: [[&str; 2]; 5] = [
    ["--package=thalweg", "--edges=no-dev"],
    ["--package=thalweg-sql", "--edges=no-dev"],
    ["--package=xtask", "--edges=no-dev"],
    ["--package=thalweg-server", "--edges=normal,build,dev"],
    ["--package=thalweg-types", "--edges=normal,build,dev"],
];

pub(super) fn check(root: &Path) -> Result<Vec<Finding>, String> {
    let cargo_tree = |selection: [&str; 2]| {
        let options = ["tree", "--prefix=none", "--format={p} [{f}]"];
        command_stdout(root, "cargo", &[&options[..], &selection].concat())
    };
    let workspace = cargo_tree(["--workspace", "--edges=normal,build,dev"])?;

    let mut findings = Vec::new();
    for selection in SELECTIONS {
        findings.extend(compare(selection[0], &cargo_tree(selection)?, &workspace));
    }

    Ok(findings)
}

/// Compares two outputs of `cargo tree`.
fn compare(selection_name: &str, selection: &str, workspace: &str) -> Vec<Finding> {
    let shared = third_party_crates(workspace);

    let mut findings = Vec::new();
    for unshared in third_party_crates(selection).difference(&shared) {
        let name_and_version = unshared.split('[').next().unwrap_or_default();
        let expected = shared
            .iter()
            .find(|line| line.starts_with(name_and_version));

        let message = format!(
            "{selection_name} compiles `{unshared}`, but the test build compiles `{}`: enable those features here",
            expected.unwrap_or(&name_and_version)
        );
        findings.push(Finding::new(MANIFEST, message));
    }

    findings
}

/// Returns a line such as `bytes v1.0.0 [default,std]` for each third-party crate.
fn third_party_crates(tree: &str) -> BTreeSet<&str> {
    let has_path = |line: &&str| line.contains(" (/");
    tree.lines()
        .filter(|line| !has_path(line))
        .map(|line| line.trim_end_matches(" (*)"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::compare;

    #[test]
    fn only_third_party_crates_with_other_features_are_reported() {
        let workspace = "ours v1 (/ours) [testing]\nbytes v1 [std]\ntokio v1 [fs,net]";
        let selection = "ours v1 (/ours) []\nbytes v1 [std] (*)\ntokio v1 [net]";

        let findings = compare("demo", selection, workspace);

        assert_eq!(findings.len(), 1);
        assert!(
            findings[0]
                .message
                .contains("`tokio v1 [net]`, but the test build compiles `tokio v1 [fs,net]`")
        );
    }
}
