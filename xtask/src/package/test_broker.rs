//! Builds the test broker packages: a wheel and an npm package that bundle `thalweg`, and the Rust crate.

use super::{BuiltExecutables, LICENSE_FILES, Release};
use crate::process;
use std::path::Path;

/// The script that writes the packages. The conformance tests run it too, with the test build's executable.
const BUILD_SCRIPT: &str = "packaging/test-broker/build.py";

/// Writes the packages for one architecture to `out`. The crate is the same for all architectures.
pub(super) fn build_packages(
    root: &Path,
    out: &Path,
    release: &Release,
    built: &BuiltExecutables,
) -> Result<(), String> {
    let mut options = vec![
        format!("--executable={}", built.dir.join("thalweg").display()),
        format!("--architecture={}", built.architecture),
        format!("--version={}", release.version),
        format!("--out={}", out.display()),
    ];
    options
        .extend(LICENSE_FILES.map(|name| format!("--license={}", built.dir.join(name).display())));
    let command: Vec<&str> = ["python3", BUILD_SCRIPT]
        .into_iter()
        .chain(options.iter().map(String::as_str))
        .collect();
    process::run(root, &command)
}
