//! The two builds that tests run against: the test build, and the build that we ship.

use crate::cargo::BuildReport;
use crate::steps::StepRunner;
use crate::{crate_cache, package};
use conformance::harness::target_dir;
use std::path::{Path, PathBuf};

/// Cargo with the configuration of the test build.
pub(crate) const TESTING_CARGO: [&str; 3] = ["cargo", "--config", ".cargo/testing.toml"];

/// The environment variable that makes the harnesses test another node than that of the test build.
pub(crate) const NODE_VARIABLE: &str = "THALWEG_CONFORMANCE_BINARY";

/// The test executables that are too slow without optimization. Plain `cargo test` leaves them out.
pub(crate) const SIMULATION_TESTS: &str = "--test=simulation";
pub(crate) const FUZZ_TESTS: &str = "--test=inputs";

/// The programs that drive a node. The conformance harness runs `client-driver` and the test executable `differential`.
const HARNESSES: [&str; 5] = [
    "conformance",
    "crash",
    "bench",
    "client-driver",
    "differential",
];
const NODE_EXECUTABLES: [&str; 2] = ["thalweg", "thalweg-sql"];

/// A part of the test build.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Targets {
    /// The harnesses, and the node unless [`NODE_VARIABLE`] names another.
    Scenarios,
    /// The simulator's command line.
    Simulator,
    /// Every library, executable, test and example.
    All,
}

impl Targets {
    /// Returns the name and the target options of each Cargo command. Each selection includes a test, because only
    /// then does Cargo enable the features of dev-dependencies, and other features would recompile every crate.
    fn commands(self) -> Vec<(&'static str, Vec<&'static str>)> {
        match self {
            Targets::Scenarios => {
                let mut options = vec![
                    "--bin=conformance",
                    "--bin=crash",
                    "--bin=bench",
                    "--bin=client-driver",
                    "--test=differential",
                ];
                if std::env::var_os(NODE_VARIABLE).is_none() {
                    options.extend(["--bin=thalweg", "--bin=thalweg-sql"]);
                }
                vec![("build", options)]
            }
            Targets::Simulator => {
                vec![("build", vec!["--bin=thalweg-simulator", SIMULATION_TESTS])]
            }
            // With `--tests`, Cargo ignores the options that name a test.
            Targets::All => vec![
                ("build", vec!["--lib", "--bins", "--tests", "--examples"]),
                ("build of slow tests", vec![SIMULATION_TESTS, FUZZ_TESTS]),
            ],
        }
    }
}

/// Builds `targets` of the test build, and makes their executables available through [`executable`].
pub(crate) fn build(steps: &StepRunner<'_>, targets: Targets) -> Result<BuildReport, String> {
    crate_cache::restore(steps)?;

    let mut report = BuildReport::default();
    for (name, options) in targets.commands() {
        let command = [&TESTING_CARGO[..], &["build", "--workspace"], &options].concat();
        report.run_cargo(steps, name, &command)?;
    }

    // The next `cargo run` replaces the executables in `target/debug`, possibly while the tests are running.
    for name in HARNESSES
        .iter()
        .chain(&NODE_EXECUTABLES)
        .chain(&["thalweg-simulator"])
    {
        if let Some(built) = report.executables.get(*name) {
            let link = executable(name);
            replace_hard_link(built, Path::new(&link))
                .map_err(|error| format!("failed to create {link}: {error}"))?;
        }
    }

    Ok(report)
}

fn replace_hard_link(original: &Path, link: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(link.with_file_name(""))?;
    if link.symlink_metadata().is_ok() {
        std::fs::remove_file(link)?;
    }

    std::fs::hard_link(original, link)
}

/// Returns the path of an executable of the test build.
pub(crate) fn executable(name: &str) -> String {
    target_dir()
        .join("testing")
        .join(name)
        .display()
        .to_string()
}

/// Returns the node that [`NODE_VARIABLE`] names, or else builds and returns that of the test build. `thalweg-sql` is
/// next to it.
pub(crate) fn node_under_test(steps: &StepRunner<'_>) -> Result<PathBuf, String> {
    if let Some(node) = std::env::var_os(NODE_VARIABLE) {
        return std::path::absolute(node).map_err(|error| format!("{NODE_VARIABLE}: {error}"));
    }

    build(steps, Targets::Scenarios)?;
    Ok(executable("thalweg").into())
}

/// Builds the executables that the packages for this machine contain. Returns their directory.
pub(crate) fn build_shipped(root: &Path) -> Result<PathBuf, String> {
    package::compile(root, package::Architecture::host()?)
}
