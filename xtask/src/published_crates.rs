//! `cargo xtask libraries`: checks that the client and the streams library are usable from outside the workspace.

use crate::steps::StepRunner;
use crate::test_suite::WITH_TEST_FEATURES;
use std::path::Path;

/// The crates that can be published: the client and streams libraries and their dependencies. `cargo package` fails if
/// one of them depends on a workspace crate that is not listed here, such as a part of the broker.
const PUBLISHED_CRATES: [&str; 14] = [
    "thalweg-auth",
    "thalweg-authorizer",
    "thalweg-balancer",
    "thalweg-blocking-calls",
    "thalweg-client",
    "thalweg-config",
    "thalweg-kerberos",
    "thalweg-network",
    "thalweg-protocol",
    "thalweg-quota",
    "thalweg-record",
    "thalweg-streams",
    "thalweg-streams-dsl",
    "thalweg-types",
];

/// The guide page whose first `toml` block and first `rust` block make up the starter project.
const STARTER_PROJECT_GUIDE_PAGE: &str = "rust.md";
/// The relative path by which the starter project's `Cargo.toml` in the guide refers to the Thalweg repository.
const REPO_PATH_IN_GUIDE: &str = "../thalweg/";

/// Builds the API documentation with warnings denied, packages the libraries, and compiles the starter project.
pub(crate) fn check(steps: &StepRunner<'_>) -> Result<(), String> {
    let doc = [
        "env",
        "RUSTDOCFLAGS=-D warnings",
        "cargo",
        "doc",
        "--quiet",
        "--workspace",
        "--no-deps",
        "--lib",
        // Reuse the dependencies that Clippy has checked.
        WITH_TEST_FEATURES,
        "--document-private-items",
    ];
    steps.run_low_priority("API documentation", &doc)?;
    // Pass `--no-verify` to skip compiling the packages. Building the guide's starter project compiles the same sources
    // anyway.
    let mut package = vec![
        "cargo",
        "package",
        "--quiet",
        "--allow-dirty",
        "--no-verify",
    ];
    package.extend(["--target-dir", "target/libraries"]);
    package.extend(PUBLISHED_CRATES.iter().flat_map(|name| ["--package", name]));
    steps.run("library packages", &package)?;

    let dir = std::env::temp_dir().join(format!("thalweg-starter-{}", std::process::id()));
    let checked = check_starter_project(steps, &dir);
    let removed = std::fs::remove_dir_all(&dir)
        .map_err(|error| format!("failed to remove {}: {error}", dir.display()));
    checked.and(removed)
}

/// Creates the guide's starter project in `dir` and compiles it with the workspace's dependency versions.
fn check_starter_project(steps: &StepRunner<'_>, dir: &Path) -> Result<(), String> {
    let io_error = |error| {
        format!(
            "failed to create the starter project in {}: {error}",
            dir.display()
        )
    };
    std::fs::create_dir_all(dir.join("src")).map_err(io_error)?;
    let blocks = conformance::guide_code_blocks::code_blocks(STARTER_PROJECT_GUIDE_PAGE)
        .map_err(|error| format!("{error:?}"))?;
    for (kind, file) in [("toml", "Cargo.toml"), ("rust", "src/main.rs")] {
        let block = blocks.iter().find(|block| block.info_string == kind);
        let block =
            block.ok_or_else(|| format!("{STARTER_PROJECT_GUIDE_PAGE} has no `{kind}` block"))?;
        let text = block
            .text
            .replace(REPO_PATH_IN_GUIDE, &format!("{}/", steps.root.display()));
        std::fs::write(dir.join(file), text).map_err(io_error)?;
    }
    std::fs::copy(steps.root.join("Cargo.lock"), dir.join("Cargo.lock")).map_err(io_error)?;
    let manifest = dir.join("Cargo.toml").display().to_string();
    let check = [
        "cargo",
        "check",
        "--quiet",
        "--manifest-path",
        &manifest,
        "--target-dir",
        "target",
    ];
    steps.run_low_priority("starter project", &check)
}
