//! Developer tasks, each with its own arguments:
//! - checks: `tidy`, `test [STAGE]`, `libraries`, `fuzz [TARGET..] [--seconds N]`, `sim`, `crash`, `ci`
//! - long checks: `object-stores`, `engines [NAME..]`, `mirroring [NAME..]`, `kubernetes`, `soak [--minutes N]`
//! - the container images: `containers [--images DIR] [NAME..]`
//! - comparisons with Apache Kafka: `diff`, `migration`, `bench [CASE..]`
//! - comparison with PostgreSQL: `sql-diff [--queries N] [--seed S]`
//! - generated files: `codegen [--check]`, `book`, `console-libraries`
//! - packages and downloads: `package [--try] [ARCHITECTURE..]`, `peers`

mod bench;
mod book;
mod ci;
mod codegen;
mod console_libraries;
mod containers;
mod external_tools;
mod fuzz;
mod kubernetes;
mod package;
mod process;
mod published_crates;
mod repeat_tests;
mod sql_diff;
mod steps;
mod test_counts;
mod test_suite;
mod tidy;

use std::path::PathBuf;
use std::process::ExitCode;

fn main() -> ExitCode {
    let mut args = std::env::args().skip(1);
    let task = args.next().unwrap_or_default();
    let rest: Vec<String> = args.collect();
    let done = match task.as_str() {
        "codegen" => codegen::run(&workspace_root(), rest.iter().any(|arg| arg == "--check")),
        "book" => book::run(&workspace_root()),
        "console-libraries" => console_libraries::run(&workspace_root()),
        "libraries" => published_crates::check(&steps::StepRunner::new(&workspace_root())),
        "tidy" => tidy::run(&workspace_root(), &rest),
        "test" if repeat_tests::is_requested(&rest) => repeat_tests::run(&workspace_root(), &rest),
        "test" => test_suite::run(&workspace_root(), &rest),
        "diff" => test_suite::run_diff(&workspace_root(), &rest),
        "sql-diff" => sql_diff::run(&workspace_root(), &rest),
        "migration" => test_suite::run_migration_tests(&workspace_root()),
        "object-stores" => test_suite::run_object_store_tests(&workspace_root(), &rest),
        "engines" => test_suite::run_engine_tests(&workspace_root(), &rest),
        "mirroring" => test_suite::run_mirroring_tests(&workspace_root(), &rest),
        "kubernetes" => kubernetes::run(&workspace_root()),
        "containers" => containers::run(&workspace_root(), &rest),
        "peers" => {
            external_tools::run();
            Ok(())
        }
        "crash" => test_suite::run_crash(&workspace_root(), &rest),
        "soak" => test_suite::run_crash(
            &workspace_root(),
            &[vec!["--soak".to_owned()], rest].concat(),
        ),
        "bench" => bench::run(&workspace_root(), &rest),
        "fuzz" => fuzz::run(&workspace_root(), &rest),
        "package" => package::run(&workspace_root(), &rest),
        "sim" => simulate(&rest),
        "ci" => ci::run(&workspace_root()),
        other => Err(format!(
            "`{other}` is not a task: try codegen, book, console-libraries, containers, \
             tidy, test, object-stores, libraries, diff, \
             sql-diff, migration, engines, mirroring, kubernetes, crash, soak, peers, sim, bench, fuzz, package or ci"
        )),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("xtask: {reason}");
            ExitCode::FAILURE
        }
    }
}

/// Runs the simulator, passing the arguments through.
fn simulate(args: &[String]) -> Result<(), String> {
    let mut command = vec![
        "cargo",
        "run",
        "--quiet",
        "--profile",
        test_suite::RELEASE_PROFILE,
        "--package",
        "thalweg-simulator",
        "--",
    ];
    command.extend(args.iter().map(String::as_str));
    process::run(&workspace_root(), &command)
}

/// Returns the workspace root.
fn workspace_root() -> PathBuf {
    let manifest_dir = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    manifest_dir
        .parent()
        .map_or(manifest_dir.clone(), PathBuf::from)
}
