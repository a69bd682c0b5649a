//! Collects the license texts of the third-party code in the executables.

use super::{EXECUTABLES, path_error};
use crate::process;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The upper-case file name prefixes that identify license files, both in a crate and in any C library that the crate
/// bundles.
const LICENSE_PREFIXES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];
/// Notices for the code that is linked in without being a Cargo dependency.
const OTHER_NOTICES: [&str; 2] = [
    "packaging/runtime-notices.txt",
    "crates/services/console/assets/vendor/LICENSES.txt",
];

/// Returns the notices for `target`: a list of crates with their licenses, then each distinct license text once.
pub(super) fn render(root: &Path, target: &str) -> Result<String, String> {
    let mut tree = vec![
        "cargo",
        "tree",
        "--locked",
        "--no-default-features",
        "--target",
        target,
        "--edges=normal",
        "--prefix=none",
    ];
    tree.extend(EXECUTABLES.iter().flat_map(|name| ["--package", name]));
    let tree = process::run_for_stdout(root, &tree)?;
    let linked: BTreeSet<String> = tree
        .lines()
        .map(|line| line.split(' ').take(2).collect::<Vec<_>>().join(" "))
        .collect();
    let metadata = [
        "cargo",
        "metadata",
        "--locked",
        "--format-version=1",
        "--filter-platform",
        target,
    ];
    let metadata: Value = serde_json::from_str(&process::run_for_stdout(root, &metadata)?)
        .map_err(|error| format!("failed to parse the output of cargo metadata: {error}"))?;

    let mut out = String::from("Thalweg includes the following third-party software.\n\n");
    let mut crates_by_text = BTreeMap::<String, BTreeSet<String>>::new();
    for package in metadata["packages"].as_array().into_iter().flatten() {
        let field = |name: &str| package[name].as_str().unwrap_or_default();
        let id = format!("{} v{}", field("name"), field("version"));
        if package["source"].is_null() || !linked.contains(&id) {
            continue;
        }
        out.push_str(format!("{id} ({}) {}", field("license"), field("repository")).trim_end());
        out.push('\n');
        let dir = Path::new(field("manifest_path")).with_file_name("");
        for text in license_texts(&dir).map_err(path_error(&dir))? {
            crates_by_text.entry(text).or_default().insert(id.clone());
        }
    }
    for path in OTHER_NOTICES.map(|path| root.join(path)) {
        out.push_str(&format!(
            "\n{}",
            std::fs::read_to_string(&path).map_err(path_error(&path))?
        ));
    }
    for (text, crates) in crates_by_text {
        out.push_str(&format!(
            "\n{}\nUsed by {}:\n\n{text}\n",
            "=".repeat(80),
            Vec::from_iter(crates).join(", ")
        ));
    }
    Ok(out)
}

/// Returns the contents of all license files under `dir`.
fn license_texts(dir: &Path) -> std::io::Result<Vec<String>> {
    let mut texts = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().to_uppercase();
        if entry.file_type()?.is_dir() {
            texts.extend(license_texts(&entry.path())?);
        } else if LICENSE_PREFIXES
            .iter()
            .any(|prefix| name.starts_with(prefix))
            && !name.ends_with(".RS")
        {
            texts.push(
                String::from_utf8_lossy(&std::fs::read(entry.path())?)
                    .trim()
                    .to_owned(),
            );
        }
    }
    Ok(texts)
}
