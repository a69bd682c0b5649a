//! `cargo xtask test`: the single test command. It ends with the line `N passed, N failed, N skipped`.
//!
//! The tests with real clients run while the crates' own tests are compiled and run.
//!
//! DataFusion takes longer to compile than the rest of the workspace, so it is compiled only once: unoptimized, and
//! with the features of the crates' own tests. The scenarios that need SQL use the `thalweg-sql` of that build.

use crate::process;
use crate::steps::StepRunner;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::mpsc::sync_channel;

/// The environment setting that fixes the proptest seed, so that `cargo xtask test` tries the same cases on every run.
/// Plain `cargo test` tries different cases each time.
const PROPTEST_SEED_ENV: &str = "PROPTEST_RNG_SEED=44";

/// The Cargo profile for tests, which optimizes the performance-critical code of the node and the simulator.
pub(crate) const TEST_PROFILE: &str = "testing";
/// The fully optimized profile, for long simulator runs and timed workloads.
pub(crate) const RELEASE_PROFILE: &str = "release";

/// The packages of the node and of the programs that test it. Every optimized build must name exactly these packages:
/// Cargo unifies features across the named packages, so a different set would recompile most crates.
const OPTIMIZED_BUILD_PACKAGES: [&str; 6] = [
    "--package=thalweg",
    "--package=thalweg-simulator",
    "--package=fuzz",
    "--package=conformance",
    "--package=crash",
    "--package=bench",
];

/// The executables from [`OPTIMIZED_BUILD_PACKAGES`] that the tests with real clients need.
const EXECUTABLES: [&str; 4] = [
    "--bin=thalweg",
    "--bin=conformance",
    "--bin=crash",
    "--bin=bench",
];

/// The packages whose tests run unoptimized.
const WORKSPACE_TEST_PACKAGES: [&str; 3] = [
    "--workspace",
    "--exclude=thalweg-simulator",
    "--exclude=fuzz",
];

/// Makes a Cargo command that builds no tests use the same features as one that does, so that they share their compiled
/// dependencies. Cargo enables the features of dev-dependencies only if a test or an example is selected.
pub(crate) const WITH_TEST_FEATURES: &str = "--example=word_count";

/// Name filters that select the conformance and crash scenarios that need `thalweg-sql`. A new scenario only needs
/// `sql` in its name.
const SQL_SCENARIO_FILTERS: [&str; 14] = [
    "sql",
    "an_aggregate_stays_exact",
    "console_pages_work",
    "every_help_example_works",
    "http_services_authenticate",
    "queries_count_each_record",
    "services_authorize",
    "services_enforce_acls",
    "services_free_the_postgres_sessions",
    "services_over_their_memory_limit",
    "services_restart",
    "services_with_an_invalid_config",
    "surge_pricing_demo",
    "the_guide_works_when_copied",
];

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
            run_all(&steps, || Ok(()), || ())?;
            steps.print_timings();
        }
        Some("workspace") => run_workspace_tests(&steps, || ()),
        Some("sim") => run_optimized_tests(&steps, "sim", "simulation", &names),
        Some("fuzz") => run_optimized_tests(&steps, "fuzz", "inputs", &names),
        Some(rig @ ("conformance" | "crash")) => {
            build_for_scenarios(&steps, rig, &names)?;
            run_harness(&steps, rig, &names);
        }
        Some(_) => {
            return Err(
                "usage: cargo xtask test [workspace | {sim | fuzz | conformance | crash} [NAME..]]"
                    .to_owned(),
            );
        }
    }
    steps.print_test_summary()
}

/// Builds the node and the programs that drive it, but not `thalweg-sql`.
pub(crate) fn build(steps: &StepRunner<'_>) -> Result<(), String> {
    steps.run(
        "build",
        &[
            &["cargo", "build", "--profile", TEST_PROFILE],
            &OPTIMIZED_BUILD_PACKAGES[..],
            &EXECUTABLES[..],
        ]
        .concat(),
    )
}

/// Builds `thalweg-sql`, and links it into the directory of the node that [`build`] builds.
pub(crate) fn build_sql(steps: &StepRunner<'_>) -> Result<(), String> {
    let command = ["cargo", "build", "--bin=thalweg-sql", WITH_TEST_FEATURES];
    steps.run_low_priority(
        "build of thalweg-sql",
        &[&command[..], &WORKSPACE_TEST_PACKAGES[..]].concat(),
    )?;
    let link = binary_path(steps.root, TEST_PROFILE, "thalweg-sql");
    let failed =
        |error: std::io::Error| format!("failed to create the link {}: {error}", link.display());
    std::fs::create_dir_all(link.with_file_name("")).map_err(failed)?;
    match std::fs::remove_file(&link) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(failed(error)),
        _ => std::os::unix::fs::symlink("../debug/thalweg-sql", &link).map_err(failed),
    }
}

/// Builds the executables needed by the scenarios that `args` select from a harness.
fn build_for_scenarios(steps: &StepRunner<'_>, rig: &str, args: &[&str]) -> Result<(), String> {
    build(steps)?;
    if args.iter().any(|arg| {
        [
            "--list",
            "--object-stores",
            "--engines",
            "--mirroring",
            "--soak",
        ]
        .contains(arg)
    }) {
        return Ok(());
    }
    let binary = binary_path(steps.root, TEST_PROFILE, rig)
        .display()
        .to_string();
    let selected =
        process::run_for_stdout(steps.root, &[&[binary.as_str(), "--list"], args].concat())?;
    if selected.lines().any(needs_sql) {
        build_sql(steps)
    } else {
        Ok(())
    }
}

fn needs_sql(scenario: &str) -> bool {
    SQL_SCENARIO_FILTERS
        .iter()
        .any(|filter| scenario.contains(filter))
}

/// Builds the node and runs every test, in two parallel tracks:
/// - The first track runs `checks`, builds `thalweg-sql`, and then runs the crates' own tests alongside `late_checks`.
///   An error from `checks` stops this track and the scenarios that need `thalweg-sql`.
/// - The second track builds the node, runs the conformance tests (which use little CPU), and then runs the crash tests
///   alongside the simulator. It runs the scenarios that need `thalweg-sql` last, when the first track has built it.
pub(crate) fn run_all(
    steps: &StepRunner<'_>,
    checks: impl FnOnce() -> Result<(), String>,
    late_checks: impl FnOnce(),
) -> Result<(), String> {
    let (sql_built_tx, sql_built_rx) = sync_channel(1);
    let without_sql: Vec<&str> = SQL_SCENARIO_FILTERS
        .iter()
        .flat_map(|filter| ["--skip", *filter])
        .collect();
    let harness_tests = move || -> Result<(), String> {
        steps
            .run_in_parallel(|| build(steps), || fetch_external_tools(steps))
            .0?;
        run_conformance_sharded(steps, &without_sql);
        steps.run_in_parallel(
            || run_optimized_tests(steps, "sim and fuzz", "*", &[]),
            || run_harness(steps, "crash", &without_sql),
        );
        if sql_built_rx.recv().is_ok() {
            run_harness_as_step(
                steps,
                "clients with SQL",
                "conformance",
                &SQL_SCENARIO_FILTERS,
            );
            run_harness_as_step(steps, "crash with SQL", "crash", &SQL_SCENARIO_FILTERS);
        }
        Ok(())
    };
    let workspace_tests = move || -> Result<(), String> {
        checks()?;
        build_sql(steps)?;
        // The receiver is gone only if the node failed to build, which is reported below.
        sql_built_tx.send(()).unwrap_or_default();
        run_workspace_tests(steps, late_checks);
        Ok(())
    };
    let (built, checked) = steps.run_in_parallel(harness_tests, workspace_tests);
    match built {
        Ok(()) if checked.is_ok() => {
            run_harness_as_step(steps, "clients 3", "conformance", &[SCENARIO_TO_RUN_LAST])
        }
        Ok(()) => {}
        Err(reason) => steps.record_failure(&reason),
    }
    checked
}

/// Downloads the clients before the harnesses need them. Tests report any that are unavailable.
fn fetch_external_tools(steps: &StepRunner<'_>) -> Result<(), String> {
    let this = std::env::current_exe()
        .map_err(|error| format!("failed to get the path of the xtask binary: {error}"))?;
    steps.run("peers", &[&this.display().to_string(), "peers"])
}

/// Runs the tests of all crates except the simulator and fuzz crates, which [`run_optimized_tests`] covers. Examples
/// are left to Clippy, to save linking them. The tests leave a core idle, on which `meanwhile` runs.
fn run_workspace_tests(steps: &StepRunner<'_>, meanwhile: impl FnOnce()) {
    let command = [
        &["env", PROPTEST_SEED_ENV, "cargo", "test"],
        &WORKSPACE_TEST_PACKAGES[..],
    ]
    .concat();
    let compile = [&command[..], &["--tests", "--no-run"]].concat();
    if let Err(reason) = steps.run_low_priority("workspace, compiling", &compile) {
        return steps.record_failure(&reason);
    }
    let run = |name: &str, targets: &str| {
        steps.run_tests(name, &[&command[..], &[targets, "--no-fail-fast"]].concat())
    };
    steps.run_in_parallel(|| run("workspace", "--tests"), meanwhile);
    run("doctests", "--doc");
}

/// Runs the `sim` and `fuzz` tests, which take minutes unless optimized. `files` is a test file name or `*`, and
/// `names` are test name filters. These tests have no deadlines, so they get a low priority.
fn run_optimized_tests(steps: &StepRunner<'_>, step: &str, files: &str, names: &[&str]) {
    let chosen = ["--profile", TEST_PROFILE, "--test", files];
    cargo_test(
        steps,
        step,
        &[
            &["nice", "-n", "10", "cargo", "test"],
            &chosen[..],
            &OPTIMIZED_BUILD_PACKAGES,
        ]
        .concat(),
        names,
    );
}

/// Compiles and then runs the tests of `command`, a `cargo test` invocation.
fn cargo_test(steps: &StepRunner<'_>, name: &str, command: &[&str], names: &[&str]) {
    let command = [&["env", PROPTEST_SEED_ENV], command].concat();
    match steps.run_low_priority(
        &format!("{name}, compiling"),
        &[&command[..], &["--no-run"]].concat(),
    ) {
        Ok(()) => steps.run_tests(
            name,
            &[&command[..], &["--no-fail-fast", "--"], names].concat(),
        ),
        Err(reason) => steps.record_failure(&reason),
    }
}

/// Runs a black-box test harness.
fn run_harness(steps: &StepRunner<'_>, rig: &str, args: &[&str]) {
    run_harness_as_step(steps, rig, rig, args);
}

/// Runs the conformance harness as two processes that divide its scenarios between them. This is faster than one
/// process, because a scenario's clients and nodes spend most of their time waiting for each other.
fn run_conformance_sharded(steps: &StepRunner<'_>, filters: &[&str]) {
    let dir = steps
        .root
        .join(format!("target/shared-{}", std::process::id()));
    if let Err(error) = std::fs::create_dir_all(&dir) {
        return steps.record_failure(&format!("{}: {error}", dir.display()));
    }
    let shared = dir.display().to_string();
    let args = [
        &["--share", shared.as_str(), "--skip", SCENARIO_TO_RUN_LAST],
        filters,
    ]
    .concat();
    let half = |name| run_harness_as_step(steps, name, "conformance", &args);
    steps.run_in_parallel(|| half("clients 1"), || half("clients 2"));
    if let Err(error) = std::fs::remove_dir_all(&dir) {
        steps.record_failure(&format!("{}: {error}", dir.display()));
    }
}

fn run_harness_as_step(steps: &StepRunner<'_>, step: &str, rig: &str, args: &[&str]) {
    let binary = binary_path(steps.root, TEST_PROFILE, rig)
        .display()
        .to_string();
    steps.run_tests(step, &[&[binary.as_str()], args].concat());
}

/// Returns the path of a built binary.
pub(crate) fn binary_path(root: &Path, profile: &str, binary: &str) -> PathBuf {
    let target =
        std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
    target.join(profile).join(binary)
}

/// The page that `cargo xtask diff` writes.
const DIFFERENCES_PAGE: &str = "docs/book/differences.md";
/// Name filters that select the migration scenarios, in which Thalweg starts from Kafka's files or vice versa.
const MIGRATION_SCENARIO_FILTERS: [&str; 5] = [
    "takes_over",
    "taken_over",
    "is_shared",
    "kafka_starts_on",
    "same_workload",
];

/// `cargo xtask diff [--only clients|requests]`: compares Thalweg with Apache Kafka and writes the differences page.
/// Fails on an unexplained difference.
pub(crate) fn run_diff(root: &Path, args: &[String]) -> Result<(), String> {
    build(&StepRunner::new(root))?;
    let binary = binary_path(root, TEST_PROFILE, "conformance")
        .display()
        .to_string();
    let args = args.iter().map(String::as_str);
    process::run(
        root,
        &[binary.as_str(), "--diff", DIFFERENCES_PAGE]
            .into_iter()
            .chain(args)
            .collect::<Vec<_>>(),
    )
}

/// `cargo xtask migration`: migrates a data directory from Kafka to Thalweg and vice versa, and compares the files that
/// each broker writes for the same workload.
pub(crate) fn run_migration_tests(root: &Path) -> Result<(), String> {
    let args: Vec<String> = ["conformance"]
        .iter()
        .chain(&MIGRATION_SCENARIO_FILTERS)
        .map(|word| (*word).to_owned())
        .collect();
    run(root, &args)
}

/// `cargo xtask object-stores [NAME..]`: tests tiered storage against real S3-compatible servers.
pub(crate) fn run_object_store_tests(root: &Path, names: &[String]) -> Result<(), String> {
    run(
        root,
        &[
            &["conformance".to_owned(), "--object-stores".to_owned()],
            names,
        ]
        .concat(),
    )
}

/// `cargo xtask engines [NAME..]`: runs the guide's examples for Spark, Flink, ClickHouse and Kafka Connect.
pub(crate) fn run_engine_tests(root: &Path, names: &[String]) -> Result<(), String> {
    run(
        root,
        &[&["conformance".to_owned(), "--engines".to_owned()], names].concat(),
    )
}

/// `cargo xtask mirroring [NAME..]`: mirrors real Apache Kafka clusters, and moves their applications.
pub(crate) fn run_mirroring_tests(root: &Path, names: &[String]) -> Result<(), String> {
    run(
        root,
        &[&["conformance".to_owned(), "--mirroring".to_owned()], names].concat(),
    )
}

/// `cargo xtask crash` and `cargo xtask soak`: runs only the crash harness, passing the arguments through.
pub(crate) fn run_crash(root: &Path, args: &[String]) -> Result<(), String> {
    let steps = StepRunner::new(root);
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    build_for_scenarios(&steps, "crash", &args)?;
    run_harness(&steps, "crash", &args);
    if args.contains(&"--list") {
        Ok(())
    } else {
        steps.print_test_summary()
    }
}
