//! `cargo xtask ci`: the checks that must pass before a change is merged. It adds formatting, lints, dependency checks,
//! the documentation and the performance gate to `cargo xtask test`.

use crate::cargo::BuildReport;
use crate::steps::StepRunner;
use crate::{
    bench, book, crate_cache, dependency_policy, lint, prerequisites, published_crates, test_suite,
};
use std::path::Path;

pub(crate) fn run(root: &Path) -> Result<(), String> {
    let steps = StepRunner::new(root);
    if let Err(reason) = run_checks(&steps) {
        steps.record_failure(&reason);
    }

    steps.print_timings();
    steps.print_test_summary()
}

/// Runs the checks, the cheapest first. Returns an error if a failure makes the remaining checks pointless.
fn run_checks(steps: &StepRunner<'_>) -> Result<(), String> {
    prerequisites::check(steps.root)?;
    run_static_checks(steps)?;

    let build = test_suite::build_all(steps)?;
    if !build.warnings.is_empty() {
        crate_cache::save(steps, &build.third_party_units);
        return Err(format!(
            "the compiler and Clippy have warnings:\n{}",
            String::from_iter(build.warnings)
        ));
    }

    test_suite::run_all(steps, &|| check_documentation(steps, &build));

    // The performance gate runs while nothing else does.
    bench::check_regressions(steps);
    Ok(())
}

/// Runs the checks that need no compiler.
fn run_static_checks(steps: &StepRunner<'_>) -> Result<(), String> {
    steps.run("format", &["cargo", "fmt", "--all", "--check"])?;
    steps.run(
        "format of other workspaces",
        &[
            "rustfmt",
            "--check",
            "--edition",
            "2024",
            "bench/client/src/main.rs",
            "fuzz/fuzz_targets/guided.rs",
        ],
    )?;

    let xtask = std::env::current_exe()
        .map_err(|error| format!("failed to get the path of xtask: {error}"))?;
    steps.run("tidy", &[&xtask.display().to_string(), "tidy"])?;
    lint::run(steps)?;

    dependency_policy::check(steps, &["bans", "licenses", "sources"])
}

/// Builds the guide and checks the published libraries. These are the last steps that compile third-party crates, so
/// the cache is saved afterward.
fn check_documentation(steps: &StepRunner<'_>, build: &BuildReport) {
    if let Err(reason) = book::build(steps) {
        steps.record_failure(&reason);
    }

    let mut third_party_units = build.third_party_units.clone();
    match published_crates::check(steps) {
        Ok(units) => third_party_units.extend(units),
        Err(reason) => steps.record_failure(&reason),
    }

    crate_cache::save(steps, &third_party_units);
}
