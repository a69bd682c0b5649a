//! `cargo xtask bench`: builds the node, downloads Apache Kafka and the clients, and runs the benchmarks described in
//! `bench/README.md`.
//! The performance regression check counts CPU instructions. It uses the same faster-to-compile build as the
//! conformance tests instead of the release build, so that CI only has to build once.

use crate::builds::{self, NODE_VARIABLE, Targets};
use crate::process;
use crate::steps::StepRunner;
use conformance::external_tools;
use conformance::harness::target_dir;
use std::path::Path;

/// The Python program that runs the timed benchmarks and generates their page.
const SUITE_DIR: &str = "bench/suite";
/// The benchmark of the test broker's startup.
const STARTUP_SCRIPT: &str = "bench/suite/startup.py";
/// The comparison of a mirror with MirrorMaker 2.
const MIRROR_SCRIPT: &str = "bench/suite/mirror.py";
/// The benchmark of the budgets for each user at the service ports.
const BUDGETS_SCRIPT: &str = "bench/suite/budgets.py";

/// Builds and downloads what the arguments need, then runs the gate or the timed benchmarks.
pub(crate) fn run(root: &Path, args: &[String]) -> Result<(), String> {
    let steps = StepRunner::new(root);
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let has_option = |names: &[&str]| {
        args.iter()
            .any(|arg| names.iter().any(|name| arg.starts_with(*name)))
    };

    if args.first() == Some(&"sql") {
        let mut command = [&["sh", "bench/sql/run"][..], &args[1..]].concat();

        let node;
        if !has_option(&["--binary", "--help", "-h"]) {
            node = measured_node(root)?;
            command.extend(["--binary", &node]);
        }
        return process::run(root, &command);
    }
    if has_option(&["--gate"]) {
        builds::build(&steps, Targets::Scenarios)?;
        return process::run(
            root,
            &[&[builds::executable("bench").as_str()], &args[..]].concat(),
        );
    }

    if let Some((&"client", options)) = args.split_first() {
        return compare_clients(root, options);
    }

    let python = external_tools::python_with_clients()?.display().to_string();
    let measures = !has_option(&["--page", "--list", "--help", "-h"]);
    if measures {
        external_tools::kafka_jars()?;
    }
    if measures && args.first() == Some(&"mirror") {
        external_tools::engines::jars("mirror-maker")?;
    }

    let needs_node = measures && !has_option(&["--binary", "--bootstrap-server"]);
    let node = if needs_node {
        measured_node(root)?
    } else {
        configured_node()
    };

    let runs_suite = !matches!(args.first(), Some(&("startup" | "mirror" | "budgets")));
    if measures && runs_suite {
        let build = ["cargo", "build", "--release", "--locked"];
        let programs = ["--package=bench-floor", "--package=bench-shape"];
        process::run(root, &[&build[..], &programs].concat())?;
    }

    let command = match args.split_first() {
        Some((&"startup", options)) => [&[python.as_str(), "-B", STARTUP_SCRIPT], options].concat(),
        Some((&"mirror", options)) => [&[python.as_str(), "-B", MIRROR_SCRIPT], options].concat(),
        Some((&"budgets", options)) => [&[python.as_str(), "-B", BUDGETS_SCRIPT], options].concat(),
        _ => [&[python.as_str(), "-B", SUITE_DIR], &args[..]].concat(),
    };
    process::run_with_env(root, &command, &[(NODE_VARIABLE, node.as_str())])
}

/// Returns the node that [`NODE_VARIABLE`] names, or an empty string.
fn configured_node() -> String {
    std::env::var(NODE_VARIABLE).unwrap_or_default()
}

/// Returns the node that [`NODE_VARIABLE`] names, or else builds and returns the one that we ship.
fn measured_node(root: &Path) -> Result<String, String> {
    let configured = configured_node();
    if !configured.is_empty() {
        return Ok(configured);
    }

    let dir = builds::build_shipped(root)?;
    Ok(dir.join("thalweg").display().to_string())
}

/// Builds and runs the comparison of the Rust client with rust-rdkafka, which is a workspace of its own.
fn compare_clients(root: &Path, options: &[&str]) -> Result<(), String> {
    let node = if options.contains(&"--binary") {
        configured_node()
    } else {
        measured_node(root)?
    };

    // The client is measured with the dependency versions that the workspace tests.
    std::fs::copy(
        root.join("Cargo.lock"),
        root.join("bench/client/Cargo.lock"),
    )
    .map_err(|error| format!("failed to copy Cargo.lock: {error}"))?;

    let target = format!(
        "--target-dir={}",
        target_dir().join("bench-client").display()
    );
    let run = [
        "cargo",
        "run",
        "--release",
        "--manifest-path=bench/client/Cargo.toml",
        &target,
        "--",
    ];
    process::run_with_env(
        root,
        &[&run[..], options].concat(),
        &[(NODE_VARIABLE, node.as_str())],
    )
}

/// Runs the performance regression check, which compares the number of CPU instructions per request with the recorded
/// baseline, and the tests of the benchmark report. The test build must be complete.
pub(crate) fn check_regressions(steps: &StepRunner<'_>) {
    steps.run_tests(
        "performance gate",
        &[&builds::executable("bench"), "--gate"],
    );
    steps.run_tests(
        "benchmark report",
        &[
            "python3", "-B", "-m", "unittest", "discover", "-s", SUITE_DIR,
        ],
    );
}
