//! `cargo xtask test`: the single test command. It ends with the line `N passed, N failed, N skipped`.
//!
//! The tests with real clients run while the crates' own tests are compiled and run.

use crate::process;
use crate::steps::StepRunner;
use std::path::{Path, PathBuf};

/// The environment setting that fixes the proptest seed, so that `cargo xtask test` tries the same cases on every run.
/// Plain `cargo test` tries different cases each time.
const PROPTEST_SEED_ENV: &str = "PROPTEST_RNG_SEED=44";

/// The Cargo profile for tests, which optimizes the performance-critical code of the node and the simulator.
pub(crate) const TEST_PROFILE: &str = "testing";
/// The fully optimized profile, for long simulator runs and timed workloads.
pub(crate) const RELEASE_PROFILE: &str = "release";

/// The packages of the node and of the programs that test it. Every optimized build must name exactly these packages:
/// Cargo unifies features across the named packages, so a different set would recompile most crates.
const OPTIMIZED_BUILD_PACKAGES: [&str; 7] = [
    "--package=thalweg",
    "--package=thalweg-sql",
    "--package=thalweg-simulator",
    "--package=fuzz",
    "--package=conformance",
    "--package=crash",
    "--package=bench",
];

/// The executables from [`OPTIMIZED_BUILD_PACKAGES`] that the tests with real clients need.
const EXECUTABLES: [&str; 5] =
    ["--bin=thalweg", "--bin=thalweg-sql", "--bin=conformance", "--bin=crash", "--bin=bench"];

/// The conformance scenario that must run last. It uses Cargo to run one of the workspace's tests. If it started before
/// those tests were built, it would time out waiting for the compiler.
const SCENARIO_TO_RUN_LAST: &str = "every_api_and_version_responds_as_kafka_does";

/// Runs the tests named in `args`, or all by default: `workspace`, or one of `sim`, `fuzz`, `conformance` and `crash`
/// with optional test name filters.
pub(crate) fn run(root: &Path, args: &[String]) -> Result<(), String> {
    let steps = StepRunner::new(root);
    let names: Vec<&str> = args.iter().skip(1).map(String::as_str).collect();
    match args.first().map(String::as_str) {
        None => {
            run_all(&steps, || Ok(()))?;
            steps.print_timings();
        }
        Some("workspace") => run_workspace_tests(&steps),
        Some("sim") => run_optimized_tests(&steps, "sim", "simulation", &names),
        Some("fuzz") => run_optimized_tests(&steps, "fuzz", "inputs", &names),
        Some(rig @ ("conformance" | "crash")) => {
            build(&steps)?;
            run_harness(&steps, rig, &names);
        }
        Some(_) => {
            return Err("usage: cargo xtask test [workspace | {sim | fuzz | conformance | crash} [NAME..]]".to_owned());
        }
    }
    steps.print_test_summary()
}

/// Builds the node and the programs that drive it.
pub(crate) fn build(steps: &StepRunner<'_>) -> Result<(), String> {
    steps.run(
        "build",
        &[&["cargo", "build", "--profile", TEST_PROFILE], &OPTIMIZED_BUILD_PACKAGES[..], &EXECUTABLES[..]].concat(),
    )
}

/// Builds the node and runs every test, in two parallel tracks of similar duration:
/// - The first track runs `checks` and then the crates' own tests. An error from `checks` stops only this track.
/// - The second track builds the node, runs the conformance tests (which use little CPU), and then runs the crash tests
///   alongside the simulator.
pub(crate) fn run_all(steps: &StepRunner<'_>, checks: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    let harness_tests = || {
        steps.run_in_parallel(|| build(steps), || fetch_external_tools(steps)).0.map(|()| {
            run_conformance_sharded(steps);
            steps.run_in_parallel(
                || run_optimized_tests(steps, "sim and fuzz", "*", &[]),
                || run_harness(steps, "crash", &[]),
            );
        })
    };
    let (built, checked) = steps.run_in_parallel(harness_tests, || checks().map(|()| run_workspace_tests(steps)));
    match built {
        Ok(()) if checked.is_ok() => run_harness_as_step(steps, "clients 3", "conformance", &[SCENARIO_TO_RUN_LAST]),
        Ok(()) => {}
        Err(reason) => steps.record_failure(&reason),
    }
    checked
}

/// Downloads the clients before the harnesses need them. Tests report any that are unavailable.
fn fetch_external_tools(steps: &StepRunner<'_>) -> Result<(), String> {
    let this =
        std::env::current_exe().map_err(|error| format!("failed to get the path of the xtask binary: {error}"))?;
    steps.run("peers", &[&this.display().to_string(), "peers"])
}

/// Runs the tests of all crates except the simulator and fuzz crates, which [`run_optimized_tests`] covers.
fn run_workspace_tests(steps: &StepRunner<'_>) {
    cargo_test(
        steps,
        "workspace",
        &["cargo", "test", "--workspace", "--exclude", "thalweg-simulator", "--exclude", "fuzz"],
        &[],
    );
}

/// Runs the `sim` and `fuzz` tests, which take minutes unless optimized. `files` is a test file name or `*`, and
/// `names` are test name filters. These tests have no deadlines, so they get a low priority.
fn run_optimized_tests(steps: &StepRunner<'_>, step: &str, files: &str, names: &[&str]) {
    let chosen = ["--profile", TEST_PROFILE, "--test", files];
    cargo_test(
        steps,
        step,
        &[&["nice", "-n", "10", "cargo", "test"], &chosen[..], &OPTIMIZED_BUILD_PACKAGES].concat(),
        names,
    );
}

/// Compiles and then runs the tests of `command`, a `cargo test` invocation.
fn cargo_test(steps: &StepRunner<'_>, name: &str, command: &[&str], names: &[&str]) {
    let command = [&["env", PROPTEST_SEED_ENV], command].concat();
    match steps.run_low_priority(&format!("{name}, compiling"), &[&command[..], &["--no-run"]].concat()) {
        Ok(()) => steps.run_tests(name, &[&command[..], &["--no-fail-fast", "--"], names].concat()),
        Err(reason) => steps.record_failure(&reason),
    }
}

/// Runs a black-box test harness.
fn run_harness(steps: &StepRunner<'_>, rig: &str, args: &[&str]) {
    run_harness_as_step(steps, rig, rig, args);
}

/// Runs the conformance harness as two processes that divide its scenarios between them. This is faster than one
/// process, because a scenario's clients and nodes spend most of their time waiting for each other.
fn run_conformance_sharded(steps: &StepRunner<'_>) {
    let dir = steps.root.join(format!("target/shared-{}", std::process::id()));
    if let Err(error) = std::fs::create_dir_all(&dir) {
        return steps.record_failure(&format!("{}: {error}", dir.display()));
    }
    let shared = dir.display().to_string();
    let half =
        |name| run_harness_as_step(steps, name, "conformance", &["--share", &shared, "--skip", SCENARIO_TO_RUN_LAST]);
    steps.run_in_parallel(|| half("clients 1"), || half("clients 2"));
    if let Err(error) = std::fs::remove_dir_all(&dir) {
        steps.record_failure(&format!("{}: {error}", dir.display()));
    }
}

fn run_harness_as_step(steps: &StepRunner<'_>, step: &str, rig: &str, args: &[&str]) {
    let binary = binary_path(steps.root, TEST_PROFILE, rig).display().to_string();
    steps.run_tests(step, &[&[binary.as_str()], args].concat());
}

/// Returns the path of a built binary.
pub(crate) fn binary_path(root: &Path, profile: &str, binary: &str) -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
    target.join(profile).join(binary)
}

/// The page that `cargo xtask diff` writes.
const DIFFERENCES_PAGE: &str = "docs/book/differences.md";
/// Name filters that select the migration scenarios, in which Thalweg starts from Kafka's files or vice versa.
const MIGRATION_SCENARIO_FILTERS: [&str; 5] =
    ["takes_over", "taken_over", "is_shared", "kafka_starts_on", "same_workload"];

/// `cargo xtask diff [--only clients|requests]`: compares Thalweg with Apache Kafka and writes the differences page.
/// Fails on an unexplained difference.
pub(crate) fn run_diff(root: &Path, args: &[String]) -> Result<(), String> {
    build(&StepRunner::new(root))?;
    let binary = binary_path(root, TEST_PROFILE, "conformance").display().to_string();
    let args = args.iter().map(String::as_str);
    process::run(root, &[binary.as_str(), "--diff", DIFFERENCES_PAGE].into_iter().chain(args).collect::<Vec<_>>())
}

/// `cargo xtask migration`: migrates a data directory from Kafka to Thalweg and vice versa, and compares the files that
/// each broker writes for the same workload.
pub(crate) fn run_migration_tests(root: &Path) -> Result<(), String> {
    let args: Vec<String> =
        ["conformance"].iter().chain(&MIGRATION_SCENARIO_FILTERS).map(|word| (*word).to_owned()).collect();
    run(root, &args)
}

/// `cargo xtask object-stores [NAME..]`: tests tiered storage against real S3-compatible servers.
pub(crate) fn run_object_store_tests(root: &Path, names: &[String]) -> Result<(), String> {
    run(root, &[&["conformance".to_owned(), "--object-stores".to_owned()], names].concat())
}

/// `cargo xtask crash` and `cargo xtask soak`: runs only the crash harness, passing the arguments through.
pub(crate) fn run_crash(root: &Path, args: &[String]) -> Result<(), String> {
    let steps = StepRunner::new(root);
    build(&steps)?;
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    run_harness(&steps, "crash", &args);
    if args.contains(&"--list") { Ok(()) } else { steps.print_test_summary() }
}
