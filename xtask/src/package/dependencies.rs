//! Lists the third-party crates that are linked into the executables.

use super::{Architecture, EXECUTABLES};
use crate::process;
use serde_json::Value;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// A third-party crate in the executables.
pub(super) struct Dependency {
    pub(super) name: String,
    pub(super) version: String,
    /// An SPDX expression, or empty if the crate has only a license file.
    pub(super) license: String,
    /// The URL of the source repository, or empty.
    pub(super) repository: String,
    /// The directory of the crate's unpacked sources.
    pub(super) dir: PathBuf,
}

impl Dependency {
    /// Returns the name and version as `cargo tree` prints them.
    pub(super) fn id(&self) -> String {
        format!("{} v{}", self.name, self.version)
    }
}

/// Returns the third-party crates in the executables for `architecture`, sorted by name.
pub(super) fn list(root: &Path, architecture: Architecture) -> Result<Vec<Dependency>, String> {
    let linked_ids = linked_ids(root, architecture)?;

    let platform = format!("--filter-platform={}", architecture.target());
    let command = [
        "cargo",
        "metadata",
        "--locked",
        "--format-version=1",
        &platform,
    ];
    let metadata: Value = serde_json::from_str(&process::run_for_stdout(root, &command)?)
        .map_err(|error| format!("failed to parse the output of cargo metadata: {error}"))?;

    let mut dependencies = Vec::new();
    for package in metadata["packages"].as_array().into_iter().flatten() {
        let field = |name: &str| package[name].as_str().unwrap_or_default().to_owned();
        let dependency = Dependency {
            name: field("name"),
            version: field("version"),
            license: field("license"),
            repository: field("repository"),
            dir: Path::new(&field("manifest_path")).with_file_name(""),
        };

        let is_third_party = !package["source"].is_null();
        if is_third_party && linked_ids.contains(&dependency.id()) {
            dependencies.push(dependency);
        }
    }

    Ok(dependencies)
}

/// Returns the ID of each linked crate. `cargo metadata` cannot tell, because it merges the features of all packages.
fn linked_ids(root: &Path, architecture: Architecture) -> Result<BTreeSet<String>, String> {
    let mut command = vec!["cargo", "tree", "--locked", "--no-default-features"];
    command.extend(["--target", architecture.target()]);
    command.extend(["--edges=normal", "--prefix=none"]);
    for name in EXECUTABLES {
        command.extend(["--package", name]);
    }

    let mut ids = BTreeSet::new();
    for line in process::run_for_stdout(root, &command)?.lines() {
        let name_and_version: Vec<&str> = line.split(' ').take(2).collect();
        ids.insert(name_and_version.join(" "));
    }
    Ok(ids)
}
