//! `cargo xtask bench`: builds the release binary and the load generators, and runs the benchmarks described in
//! `bench/README.md`.
//! The performance regression check counts CPU instructions. It uses the same faster-to-compile build as the
//! conformance tests instead of the release build, so that CI only has to build once.

use crate::process;
use crate::steps::StepRunner;
use crate::test_suite::{self, RELEASE_PROFILE, TEST_PROFILE, binary_path};
use std::path::Path;

/// The Cargo profile used to build the packages that users install.
const DIST_PROFILE: &str = "dist";

/// Builds the binaries, then runs `bench` with the arguments.
pub(crate) fn run(root: &Path, args: &[String]) -> Result<(), String> {
    let counts = args.iter().any(|arg| arg == "--gate");
    let measures = !args.iter().any(|arg| arg == "--list" || arg == "--page");
    let command = if counts {
        test_suite::build(&StepRunner::new(root))?;
        load_generator_command(root, TEST_PROFILE, TEST_PROFILE)
    } else {
        process::run(root, &["cargo", "build", "--profile", RELEASE_PROFILE, "--package", "bench"])?;
        if measures {
            process::run(root, &["cargo", "build", "--profile", DIST_PROFILE])?;
        }
        load_generator_command(root, RELEASE_PROFILE, DIST_PROFILE)
    };
    let args = command.iter().chain(args).map(String::as_str);
    process::run(root, &args.collect::<Vec<_>>())
}

/// Runs the performance regression check, which compares the number of CPU instructions per request with the recorded
/// baseline. The binaries must have been built with [`test_suite::build`] first.
pub(crate) fn check_regressions(steps: &StepRunner<'_>) {
    let command = load_generator_command(steps.root, TEST_PROFILE, TEST_PROFILE);
    steps.run_tests("gate", &command.iter().map(String::as_str).chain(["--gate"]).collect::<Vec<_>>());
}

/// Returns the command that runs the load generator against a node. `load_profile` and `node_profile` are the Cargo
/// profiles that the two binaries were built with. An environment variable can override the node binary.
fn load_generator_command(root: &Path, load_profile: &str, node_profile: &str) -> [String; 3] {
    let node = std::env::var("THALWEG_CONFORMANCE_BINARY")
        .unwrap_or_else(|_| binary_path(root, node_profile, "thalweg").display().to_string());
    let binary = binary_path(root, load_profile, "bench").display().to_string();
    ["env".to_owned(), format!("THALWEG_CONFORMANCE_BINARY={node}"), binary]
}
