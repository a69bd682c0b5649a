//! Collects the license texts of the third-party code in the executables.

use super::dependencies::Dependency;
use super::path_error;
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

/// Returns a list of the crates with their licenses, followed by each distinct license text once.
pub(super) fn render(root: &Path, dependencies: &[Dependency]) -> Result<String, String> {
    let mut out = String::from("Thalweg includes the following third-party software.\n\n");
    let mut crates_by_text = BTreeMap::<String, BTreeSet<String>>::new();

    for dependency in dependencies {
        let id = dependency.id();
        let line = format!("{id} ({}) {}", dependency.license, dependency.repository);
        out.push_str(line.trim_end());
        out.push('\n');

        for text in license_texts(&dependency.dir).map_err(path_error(&dependency.dir))? {
            crates_by_text.entry(text).or_default().insert(id.clone());
        }
    }

    for path in OTHER_NOTICES.map(|path| root.join(path)) {
        out.push('\n');
        out.push_str(&std::fs::read_to_string(&path).map_err(path_error(&path))?);
    }

    let rule = "=".repeat(80);
    for (text, crates) in crates_by_text {
        let users = Vec::from_iter(crates).join(", ");
        out.push_str(&format!("\n{rule}\nUsed by {users}:\n\n{text}\n"));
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
