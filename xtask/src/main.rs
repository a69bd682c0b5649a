//! Developer tasks. CONTRIBUTING.md describes each of them.

mod bench;
mod book;
mod builds;
mod cargo;
mod ci;
mod claims;
mod codegen;
mod console_libraries;
mod containers;
mod crate_cache;
mod dependency_policy;
mod external_tools;
mod fuzz;
mod kafka_release;
mod kafka_tests;
mod kubernetes;
mod lint;
mod mutants;
mod nightly;
mod package;
mod prerequisites;
mod process;
mod published_crates;
mod repeat_tests;
mod sql_diff;
mod steps;
mod test_counts;
mod test_suite;
mod tidy;
mod upgrade;
mod working_tree;

use builds::Targets;
use conformance::external_tools::SqlComparison;
use std::path::Path;
use std::process::ExitCode;
use steps::StepRunner;

const USAGE: &str = "\
usage: cargo xtask TASK [ARGUMENT..]

  every commit:     test, ci, tidy, lint, libraries
  long checks:      nightly, sim, fuzz, crash, soak, upgrade, mirroring, rust-client, engines, object-stores,
                    certificates, containers, kubernetes, claims, mutants
  comparisons:      diff, migration, kafka-tests, kafka-release, sql-diff, view-diff, view-tpch, bench,
                    measurements
  other checks:     advisories, macos, workflows
  generated files:  codegen, book, console-libraries
  packages, tools:  package, peers

CONTRIBUTING.md describes each task.";

const TASKS_WITHOUT_ARGUMENTS: [&str; 11] = [
    "advisories",
    "book",
    "ci",
    "console-libraries",
    "kafka-release",
    "kubernetes",
    "libraries",
    "lint",
    "macos",
    "peers",
    "workflows",
];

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

fn main() -> ExitCode {
    let mut args = std::env::args().skip(1);
    let task = args.next().unwrap_or_default();
    let args: Vec<String> = args.collect();

    match run(&conformance::harness::workspace_root(), &task, &args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("xtask: {reason}");
            ExitCode::FAILURE
        }
    }
}

fn run(root: &Path, task: &str, args: &[String]) -> Result<(), String> {
    let steps = StepRunner::new(root);
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let run_harness = |harness, first_args: &[&str]| {
        test_suite::run_scenarios(root, harness, &[first_args, &words].concat())
    };

    if TASKS_WITHOUT_ARGUMENTS.contains(&task) && !args.is_empty() {
        return Err(format!("`{task}` takes no arguments"));
    }

    match task {
        "test" if repeat_tests::is_requested(args) => repeat_tests::run(root, args),
        "test" => test_suite::run(root, args),
        "ci" => ci::run(root),
        "tidy" => tidy::run(root, args),
        "lint" => lint::run(&steps),
        "libraries" => published_crates::check(&steps).map(drop),

        "nightly" => nightly::run(root, &words),
        "sim" => simulate(&steps, &words),
        "fuzz" => fuzz::run(root, args),
        "mutants" => mutants::run(root, &words),
        "crash" => run_harness("crash", &[]),
        "soak" => run_harness("crash", &["--soak"]),
        "upgrade" => upgrade::run(root, &words),
        "mirroring" => run_harness("conformance", &["--mirroring"]),
        "rust-client" => run_harness("conformance", &["--rust-client"]),
        "certificates" => run_harness("conformance", &["--certificates"]),
        "engines" => run_harness("conformance", &["--engines"]),
        "object-stores" => run_harness("conformance", &["--object-stores"]),
        "containers" => containers::run(root, args),
        "kubernetes" => kubernetes::run(root),
        "claims" => claims::run(&steps, &words),

        "diff" => run_harness("conformance", &["--diff", DIFFERENCES_PAGE]),
        "migration" => run_harness("conformance", &MIGRATION_SCENARIO_FILTERS),
        "kafka-tests" => kafka_tests::run(&steps, &words),
        "kafka-release" => kafka_release::run(root),
        "sql-diff" => sql_diff::run(root, SqlComparison::Queries, args),
        "view-diff" => sql_diff::run(root, SqlComparison::Views, args),
        "view-tpch" => sql_diff::run(root, SqlComparison::TpchViews, args),
        "bench" => bench::run(root, args),
        "measurements" => run_harness("conformance", &["--measurements"]),

        "advisories" => dependency_policy::check(&steps, &["advisories"]),
        "macos" => package::check_for_macos(root),
        "workflows" => lint_workflows(root),

        "codegen" => codegen::run(root, words.contains(&"--check")),
        "book" => book::run(root),
        "console-libraries" => console_libraries::run(root),

        "package" => package::run(root, args),
        "peers" => {
            external_tools::run();
            Ok(())
        }

        _ => Err(format!("`{task}` is not a task\n\n{USAGE}")),
    }
}

/// Runs the simulator of the test build with `args`.
fn simulate(steps: &StepRunner<'_>, args: &[&str]) -> Result<(), String> {
    builds::build(steps, Targets::Simulator)?;

    let simulator = builds::executable("thalweg-simulator");
    process::run(steps.root, &[&[simulator.as_str()], args].concat())
}

/// Checks the GitHub workflows with actionlint.
fn lint_workflows(root: &Path) -> Result<(), String> {
    let actionlint = conformance::external_tools::conda_binaries("actionlint")?.join("actionlint");
    process::run(root, &[&actionlint.display().to_string()])
}
