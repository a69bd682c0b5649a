//! `cargo xtask test`: the single test command. It ends with the line `N passed, N failed, N skipped`.
//!
//! The tests with real clients run while the crates' own tests are compiled and run.

use crate::process;
use crate::steps::Steps;
use std::path::{Path, PathBuf};

/// A fixed seed, so that property tests try the same cases each time, like the fuzz targets. Plain `cargo test` tries
/// different ones.
const PROPERTIES_BEGIN_AT: &str = "PROPTEST_RNG_SEED=44";

/// The profile that optimizes the hot code of the node and the simulator.
pub(crate) const PROFILE: &str = "testing";
/// The fully optimized profile, for long simulator runs and timed workloads.
pub(crate) const FAST_PROFILE: &str = "release";

/// The node and its test drivers. Every optimized build names the same packages, because feature unification depends on
/// the set; a different set would recompile most crates.
const PACKAGES: [&str; 7] = [
    "--package=thalweg",
    "--package=thalweg-sql",
    "--package=thalweg-simulator",
    "--package=fuzz",
    "--package=conformance",
    "--package=crash",
    "--package=bench",
];

/// The executables of those packages that the tests with real clients need.
const EXECUTABLES: [&str; 5] =
    ["--bin=thalweg", "--bin=thalweg-sql", "--bin=conformance", "--bin=crash", "--bin=bench"];

/// A scenario that runs one of the crates' own tests, and so must come after them. Any earlier, it would time out
/// waiting for the compiler.
const AFTER_WORKSPACE: &str = "every_api_and_version_answers_as_kafka_does";

/// Runs the tests named in `args`, or all by default: `workspace`, or one of `sim`, `fuzz`, `conformance` and `crash`
/// with optional test name filters.
pub(crate) fn run(root: &Path, args: &[String]) -> Result<(), String> {
    let steps = Steps::new(root);
    let names: Vec<&str> = args.iter().skip(1).map(String::as_str).collect();
    match args.first().map(String::as_str) {
        None => {
            all(&steps, || Ok(()))?;
            steps.print_costs();
        }
        Some("workspace") => workspace(&steps),
        Some("sim") => optimised(&steps, "sim", "simulation", &names),
        Some("fuzz") => optimised(&steps, "fuzz", "inputs", &names),
        Some(rig @ ("conformance" | "crash")) => {
            build(&steps)?;
            drive(&steps, rig, &names);
        }
        Some(_) => {
            return Err("usage: cargo xtask test [workspace | {sim | fuzz | conformance | crash} [NAME..]]".to_owned());
        }
    }
    steps.close_tests()
}

/// Builds the node and the programs that drive it.
pub(crate) fn build(steps: &Steps<'_>) -> Result<(), String> {
    steps.run("build", &[&["cargo", "build", "--profile", PROFILE], &PACKAGES[..], &EXECUTABLES[..]].concat())
}

/// Builds the node and runs every test in two parallel tracks of similar duration. One runs `checks` and the crates'
/// own tests. The other builds the node, runs the conformance tests, which mostly wait, and then runs the crash tests
/// alongside the simulator. An error from `checks` only stops its own track.
pub(crate) fn all(steps: &Steps<'_>, checks: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    let driven = || {
        steps.beside(|| build(steps), || fetch_peers(steps)).0.map(|()| {
            drive_together(steps);
            steps.beside(|| optimised(steps, "sim and fuzz", "*", &[]), || drive(steps, "crash", &[]));
        })
    };
    let (built, checked) = steps.beside(driven, || checks().map(|()| workspace(steps)));
    match built {
        Ok(()) if checked.is_ok() => drive_as(steps, "clients 3", "conformance", &[AFTER_WORKSPACE]),
        Ok(()) => {}
        Err(why) => steps.fail(&why),
    }
    checked
}

/// Downloads the clients before the harnesses need them. Tests report any that are unavailable.
fn fetch_peers(steps: &Steps<'_>) -> Result<(), String> {
    let this = std::env::current_exe().map_err(|error| format!("the path of this program: {error}"))?;
    steps.run("peers", &[&this.display().to_string(), "peers"])
}

/// Runs the tests of all crates except those of [`optimised`].
fn workspace(steps: &Steps<'_>) {
    cargo_test(
        steps,
        "workspace",
        &["cargo", "test", "--workspace", "--exclude", "thalweg-simulator", "--exclude", "fuzz"],
        &[],
    );
}

/// Runs the `sim` and `fuzz` tests, which take minutes unless optimized. `files` is a test file name or `*`, and
/// `names` are test name filters. These tests have no deadlines, so they get a low priority.
fn optimised(steps: &Steps<'_>, step: &str, files: &str, names: &[&str]) {
    let chosen = ["--profile", PROFILE, "--test", files];
    cargo_test(steps, step, &[&["nice", "-n", "10", "cargo", "test"], &chosen[..], &PACKAGES].concat(), names);
}

/// Compiles and then runs the tests of `command`, a `cargo test` invocation.
fn cargo_test(steps: &Steps<'_>, name: &str, command: &[&str], names: &[&str]) {
    let command = [&["env", PROPERTIES_BEGIN_AT], command].concat();
    match steps.run_patiently(&format!("{name}, compiling"), &[&command[..], &["--no-run"]].concat()) {
        Ok(()) => steps.test(name, &[&command[..], &["--no-fail-fast", "--"], names].concat()),
        Err(why) => steps.fail(&why),
    }
}

/// Runs a black-box test harness.
fn drive(steps: &Steps<'_>, rig: &str, args: &[&str]) {
    drive_as(steps, rig, rig, args);
}

/// Runs the conformance harness as two processes that share its scenarios, because clients and nodes mostly wait for
/// each other.
fn drive_together(steps: &Steps<'_>) {
    let folder = steps.root.join(format!("target/shared-{}", std::process::id()));
    if let Err(error) = std::fs::create_dir_all(&folder) {
        return steps.fail(&format!("{}: {error}", folder.display()));
    }
    let shared = folder.display().to_string();
    let half = |name| drive_as(steps, name, "conformance", &["--share", &shared, "--skip", AFTER_WORKSPACE]);
    steps.beside(|| half("clients 1"), || half("clients 2"));
    if let Err(error) = std::fs::remove_dir_all(&folder) {
        steps.fail(&format!("{}: {error}", folder.display()));
    }
}

fn drive_as(steps: &Steps<'_>, step: &str, rig: &str, args: &[&str]) {
    let program = built(steps.root, PROFILE, rig).display().to_string();
    steps.test(step, &[&[program.as_str()], args].concat());
}

/// Returns the path of a built binary.
pub(crate) fn built(root: &Path, profile: &str, program: &str) -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
    target.join(profile).join(program)
}

/// The page that `cargo xtask diff` writes.
const DIFFERENCES: &str = "docs/book/differences.md";
/// Name filters for the scenarios in which one broker continues from the other's files.
const TAKEOVERS: [&str; 5] = ["takes_over", "taken_over", "is_shared", "kafka_starts_on", "same_workload"];

/// `cargo xtask diff [--only clients|requests]`: compares Thalweg with Apache Kafka and writes the differences page.
/// Fails on an unexplained difference.
pub(crate) fn diff(root: &Path, args: &[String]) -> Result<(), String> {
    build(&Steps::new(root))?;
    let program = built(root, PROFILE, "conformance").display().to_string();
    let args = args.iter().map(String::as_str);
    process::run(root, &[program.as_str(), "--diff", DIFFERENCES].into_iter().chain(args).collect::<Vec<_>>())
}

/// `cargo xtask takeover`: hands one data directory between the two brokers in both directions, and compares the files
/// that each writes for the same workload.
pub(crate) fn takeover(root: &Path) -> Result<(), String> {
    let args: Vec<String> = ["conformance"].iter().chain(&TAKEOVERS).map(|word| (*word).to_owned()).collect();
    run(root, &args)
}

/// `cargo xtask crash`: runs only the crash harness, passing the arguments through.
pub(crate) fn run_crash(root: &Path, args: &[String]) -> Result<(), String> {
    let steps = Steps::new(root);
    build(&steps)?;
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    drive(&steps, "crash", &args);
    if args.contains(&"--list") { Ok(()) } else { steps.close_tests() }
}
