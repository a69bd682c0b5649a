//! `cargo xtask test`: the tests that gate every commit. It ends with the line `N passed, N failed, N skipped`.
//!
//! The command compiles everything once, and then runs the tests in parallel lanes. All seeds are fixed.

use crate::builds::{self, FUZZ_TESTS, SIMULATION_TESTS, TESTING_CARGO, Targets};
use crate::cargo::BuildReport;
use crate::steps::{LOW_PRIORITY, StepRunner};
use crate::{crate_cache, prerequisites};
use conformance::harness::target_dir;
use std::path::Path;
use std::sync::OnceLock;

const USAGE: &str =
    "usage: cargo xtask test [{workspace | sim | fuzz | conformance | crash} [NAME..]]";

const PROPTEST_SEED_VARIABLE: &str = "PROPTEST_RNG_SEED";
/// The seed of the property tests, unless the environment sets another. Plain `cargo test` uses a random one.
const PROPTEST_SEED: &str = "44";

/// Lets Python save its bytecode. Many container images forbid that, and each start then compiles the clients again.
const WITH_PYTHON_BYTECODE: [&str; 3] = ["env", "-u", "PYTHONDONTWRITEBYTECODE"];

/// Runs all tests, or the kind that `args` name. The remaining arguments select tests by name.
pub(crate) fn run(root: &Path, args: &[String]) -> Result<(), String> {
    let steps = StepRunner::new(root);
    let names: Vec<&str> = args.iter().skip(1).map(String::as_str).collect();

    match args.first().map(String::as_str) {
        None => {
            prerequisites::check(root)?;
            let build = build_all(&steps)?;
            crate_cache::save(&steps, &build.third_party_units);

            run_all(&steps, &|| ());
            steps.print_timings();
        }
        Some("workspace") => {
            crate_cache::restore(&steps)?;
            run_crate_tests(&steps, &names);
        }
        Some("sim") => {
            crate_cache::restore(&steps)?;
            run_optimized_tests(&steps, "simulator", SIMULATION_TESTS, &names);
        }
        Some("fuzz") => {
            crate_cache::restore(&steps)?;
            run_optimized_tests(&steps, "fuzz inputs", FUZZ_TESTS, &names);
        }
        Some(harness @ ("conformance" | "crash")) => return run_scenarios(root, harness, &names),
        Some(_) => return Err(USAGE.to_owned()),
    }

    steps.print_test_summary()
}

/// Compiles everything, and meanwhile downloads the third-party clients and tools.
pub(crate) fn build_all(steps: &StepRunner<'_>) -> Result<BuildReport, String> {
    let xtask = std::env::current_exe()
        .map_err(|error| format!("failed to get the path of xtask: {error}"))?;
    let xtask = xtask.display().to_string();
    let download = || {
        if let Err(reason) = steps.run("peers", &[&xtask, "peers"]) {
            steps.record_failure(&reason);
        }
    };

    let report = OnceLock::new();
    let build = || {
        report.get_or_init(|| builds::build(steps, Targets::All));
    };

    steps.run_in_parallel(&[&download, &build]);
    report.into_inner().expect("the build lane has ended")
}

/// Runs every test of a complete build. `background_checks` follows the tests that have no deadlines.
pub(crate) fn run_all(steps: &StepRunner<'_>, background_checks: &(dyn Fn() + Sync)) {
    // A scenario's clients and nodes mostly wait for each other, so several harnesses divide the scenarios.
    let claims_dir = target_dir().join(format!("scenario-claims-{}", std::process::id()));
    if let Err(error) = std::fs::create_dir(&claims_dir) {
        return steps.record_failure(&format!(
            "failed to create {}: {error}",
            claims_dir.display()
        ));
    }
    let claims = claims_dir.display().to_string();
    let harness = builds::executable("conformance");
    let run_clients = |name| {
        let command = [harness.as_str(), "--share", claims.as_str()];
        steps.run_tests(name, &[&WITH_PYTHON_BYTECODE[..], &command[..]].concat())
    };

    steps.run_in_parallel(&[
        &|| run_clients("clients 1"),
        &|| run_clients("clients 2"),
        &|| {
            run_crate_tests(steps, &[]);
            steps.run_tests("crash", &[&builds::executable("crash")]);
            run_clients("clients 3");
        },
        &|| {
            run_optimized_tests(steps, "simulator", SIMULATION_TESTS, &[]);
            run_optimized_tests(steps, "fuzz inputs", FUZZ_TESTS, &[]);
            background_checks();
        },
    ]);

    if let Err(error) = std::fs::remove_dir_all(&claims_dir) {
        steps.record_failure(&format!(
            "failed to remove {}: {error}",
            claims_dir.display()
        ));
    }
}

/// Runs the tests that plain `cargo test --workspace` runs, but in the test build.
fn run_crate_tests(steps: &StepRunner<'_>, names: &[&str]) {
    let seed = std::env::var(PROPTEST_SEED_VARIABLE).unwrap_or_else(|_| PROPTEST_SEED.to_owned());
    let seed_setting = format!("{PROPTEST_SEED_VARIABLE}={seed}");

    for (step, targets) in [("crates", "--tests"), ("doctests", "--doc")] {
        steps.run_tests(
            step,
            &[&["env", &seed_setting], &cargo_test(targets, names)[..]].concat(),
        );
    }
}

/// Runs the simulator's or the fuzz targets' tests. They have no deadlines, so they get a low priority.
fn run_optimized_tests(steps: &StepRunner<'_>, step: &str, targets: &str, names: &[&str]) {
    steps.run_tests(
        step,
        &[&LOW_PRIORITY[..], &cargo_test(targets, names)].concat(),
    );
}

fn cargo_test<'a>(targets: &'a str, names: &[&'a str]) -> Vec<&'a str> {
    [
        &TESTING_CARGO[..],
        &["test", "--workspace", "--no-fail-fast", targets, "--"],
        names,
    ]
    .concat()
}

/// Builds what scenarios need, and runs the harness `conformance` or `crash` with `args`.
pub(crate) fn run_scenarios(root: &Path, harness: &str, args: &[&str]) -> Result<(), String> {
    let steps = StepRunner::new(root);
    builds::build(&steps, Targets::Scenarios)?;

    let executable = builds::executable(harness);
    let command = [&[executable.as_str()], args].concat();
    let reports_tests = !args.contains(&"--list") && !args.contains(&"--diff");
    if !reports_tests {
        return steps.run(harness, &command);
    }

    steps.run_tests(harness, &command);
    steps.print_test_summary()
}
