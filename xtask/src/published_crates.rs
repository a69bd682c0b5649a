//! `cargo xtask libraries`: checks that the client and the streams library are usable from outside the workspace.

use crate::cargo::BuildReport;
use crate::steps::{LOW_PRIORITY, StepRunner};
use std::collections::BTreeSet;
use std::path::Path;

/// The published crates that the starter project uses: the client and streams libraries and their dependencies.
const STARTER_PROJECT_CRATES: [&str; 13] = [
    "thalweg-auth",
    "thalweg-authorizer",
    "thalweg-channel",
    "thalweg-client",
    "thalweg-config",
    "thalweg-platform",
    "thalweg-protocol",
    "thalweg-record",
    "thalweg-streams",
    "thalweg-streams-dsl",
    "thalweg-text-file",
    "thalweg-tls",
    "thalweg-types",
];
/// The other published crates. `cargo package` fails if a published crate depends on a workspace crate that is in
/// neither list, such as a part of the broker.
const OPTIONAL_CRATES: [&str; 5] = [
    "thalweg-blocking-calls",
    "thalweg-decimal",
    "thalweg-kerberos",
    "thalweg-schema-client",
    "thalweg-schema-formats",
];

/// The guide page whose first `toml` block and first `rust` block make up the starter project.
const STARTER_PROJECT_GUIDE_PAGE: &str = "rust.md";
/// The relative path by which the starter project's `Cargo.toml` in the guide refers to the Thalweg repository.
const REPO_PATH_IN_GUIDE: &str = "../thalweg/";

/// Turns off what only helps a project that is compiled again or debugged.
const ONE_OFF_BUILD_ENV: [&str; 3] = [
    "env",
    "CARGO_INCREMENTAL=0",
    "CARGO_PROFILE_DEV_DEBUG=false",
];

/// Packages the libraries, compiles the guide's starter project, and builds the libraries' API documentation with
/// warnings denied. Returns the third-party units that this needed.
pub(crate) fn check(steps: &StepRunner<'_>) -> Result<BTreeSet<String>, String> {
    // The starter project compiles the same sources, so the packages need not be verified.
    let package = [
        "cargo",
        "package",
        "--quiet",
        "--allow-dirty",
        "--no-verify",
        "--target-dir",
        "target/libraries",
    ];
    steps.run(
        "library packages",
        &[
            &package[..],
            &package_options(&STARTER_PROJECT_CRATES),
            &package_options(&OPTIONAL_CRATES),
        ]
        .concat(),
    )?;

    let dir = std::env::temp_dir().join(format!("thalweg-starter-{}", std::process::id()));
    let checked =
        create_starter_project(steps.root, &dir).and_then(|()| check_starter_project(steps, &dir));
    std::fs::remove_dir_all(&dir)
        .map_err(|error| format!("failed to remove {}: {error}", dir.display()))?;
    checked
}

fn package_options(crates: &[&'static str]) -> Vec<&'static str> {
    crates.iter().flat_map(|name| ["--package", name]).collect()
}

/// Creates the guide's starter project in `dir`, with the workspace's dependency versions.
fn create_starter_project(root: &Path, dir: &Path) -> Result<(), String> {
    let io_error = |error| {
        format!(
            "failed to create the starter project in {}: {error}",
            dir.display()
        )
    };
    std::fs::create_dir_all(dir.join("src")).map_err(io_error)?;
    std::fs::copy(root.join("Cargo.lock"), dir.join("Cargo.lock")).map_err(io_error)?;

    let blocks = conformance::guide_code_blocks::code_blocks(STARTER_PROJECT_GUIDE_PAGE)?;
    for (kind, file) in [("toml", "Cargo.toml"), ("rust", "src/main.rs")] {
        let Some(block) = blocks.iter().find(|block| block.info_string == kind) else {
            return Err(format!(
                "{STARTER_PROJECT_GUIDE_PAGE} has no `{kind}` block"
            ));
        };

        let text = block
            .text
            .replace(REPO_PATH_IN_GUIDE, &format!("{}/", root.display()));
        std::fs::write(dir.join(file), text).map_err(io_error)?;
    }

    Ok(())
}

fn check_starter_project(steps: &StepRunner<'_>, dir: &Path) -> Result<BTreeSet<String>, String> {
    let manifest = format!("--manifest-path={}", dir.join("Cargo.toml").display());
    let target_dir = format!(
        "--target-dir={}",
        conformance::harness::target_dir().display()
    );
    let project = ["--quiet", &manifest, &target_dir];

    let check = [
        &LOW_PRIORITY[..],
        &ONE_OFF_BUILD_ENV,
        &["cargo", "check"],
        &project,
    ]
    .concat();
    let mut report = BuildReport::default();
    report.run_cargo(steps, "starter project", &check)?;

    // Within the starter project, rustdoc reuses the crates that have just been checked, and sees the features that
    // users get.
    let doc = [
        "env",
        "RUSTDOCFLAGS=-D warnings",
        "cargo",
        "doc",
        "--no-deps",
        "--document-private-items",
    ];
    steps.run(
        "API documentation",
        &[
            &LOW_PRIORITY[..],
            &ONE_OFF_BUILD_ENV,
            &doc,
            &project,
            &package_options(&STARTER_PROJECT_CRATES),
        ]
        .concat(),
    )?;

    Ok(report.third_party_units)
}
