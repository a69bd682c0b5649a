//! `cargo xtask bench`: builds the node, downloads Apache Kafka and the clients, and runs the benchmarks described in
//! `bench/README.md`.
//! The performance regression check counts CPU instructions. It uses the same faster-to-compile build as the
//! conformance tests instead of the release build, so that CI only has to build once.

use crate::process;
use crate::steps::StepRunner;
use crate::test_suite::{self, TEST_PROFILE, binary_path};
use conformance::error::TestError;
use conformance::external_tools;
use std::path::Path;

/// The Cargo profile used to build the packages that users install.
const DIST_PROFILE: &str = "dist";
/// The Python program that runs the timed benchmarks and generates their page.
const SUITE_DIR: &str = "bench/suite";
/// The benchmark of the test broker's startup.
const STARTUP_SCRIPT: &str = "bench/suite/startup.py";
/// The comparison of a mirror with MirrorMaker 2.
const MIRROR_SCRIPT: &str = "bench/suite/mirror.py";
/// The environment variable that names the node binary to measure.
const BINARY_VARIABLE: &str = "THALWEG_CONFORMANCE_BINARY";

/// Builds and downloads what the arguments need, then runs the gate or the timed benchmarks.
pub(crate) fn run(root: &Path, args: &[String]) -> Result<(), String> {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    if args.first() == Some(&"sql") {
        return process::run(root, &[&["sh", "bench/sql/run"][..], &args[1..]].concat());
    }
    let has_option = |names: &[&str]| {
        args.iter()
            .any(|arg| names.iter().any(|name| arg.starts_with(*name)))
    };
    if has_option(&["--gate"]) {
        test_suite::build(&StepRunner::new(root))?;
        let gate = gate_command(root);
        let mut command: Vec<&str> = gate.iter().map(String::as_str).collect();
        command.extend_from_slice(&args);
        return process::run(root, &command);
    }
    let python = external_tools::python_with_clients()
        .map_err(error_message)?
        .display()
        .to_string();
    if !has_option(&["--page", "--list", "--help", "-h"]) {
        external_tools::kafka_jars().map_err(error_message)?;
        if args.first() == Some(&"mirror") {
            external_tools::engines::jars("mirror-maker").map_err(error_message)?;
        }
        if !has_option(&["--binary", "--bootstrap-server"])
            && std::env::var_os(BINARY_VARIABLE).is_none()
        {
            process::run(root, &["cargo", "build", "--profile", DIST_PROFILE])?;
        }
    }
    let command = match args.split_first() {
        Some((&"startup", options)) => [&[python.as_str(), "-B", STARTUP_SCRIPT], options].concat(),
        Some((&"mirror", options)) => [&[python.as_str(), "-B", MIRROR_SCRIPT], options].concat(),
        _ => [&[python.as_str(), "-B", SUITE_DIR], &args[..]].concat(),
    };
    let node = node_binary(root, DIST_PROFILE);
    process::run_with_env(root, &command, &[(BINARY_VARIABLE, node.as_str())])
}

/// Runs the performance regression check, which compares the number of CPU instructions per request with the recorded
/// baseline, and the tests of the benchmark report. The binaries must have been built with [`test_suite::build`] first.
pub(crate) fn check_regressions(steps: &StepRunner<'_>) {
    let command = gate_command(steps.root);
    steps.run_tests(
        "gate",
        &command
            .iter()
            .map(String::as_str)
            .chain(["--gate"])
            .collect::<Vec<_>>(),
    );
    steps.run_tests(
        "benchmark report",
        &[
            "python3", "-B", "-m", "unittest", "discover", "-s", SUITE_DIR,
        ],
    );
}

/// Returns the command that runs the gate against the test build.
fn gate_command(root: &Path) -> [String; 3] {
    let binary = binary_path(root, TEST_PROFILE, "bench")
        .display()
        .to_string();
    [
        "env".to_owned(),
        format!("{BINARY_VARIABLE}={}", node_binary(root, TEST_PROFILE)),
        binary,
    ]
}

/// Returns the node binary that [`BINARY_VARIABLE`] names, or else the one built with the Cargo profile `profile`.
fn node_binary(root: &Path, profile: &str) -> String {
    std::env::var(BINARY_VARIABLE)
        .unwrap_or_else(|_| binary_path(root, profile, "thalweg").display().to_string())
}

fn error_message(error: TestError) -> String {
    match error {
        TestError::Failed(reason) | TestError::Skipped(reason) => reason,
    }
}
