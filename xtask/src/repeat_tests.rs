//! `cargo xtask test --repeat N [--under-load] ..`: runs the same tests repeatedly and lists which tests failed in
//! which runs. Use it to find flaky tests.

use crate::process;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

const USAGE: &str =
    "usage: cargo xtask test --repeat N [--under-load] [arguments of `cargo xtask test`]";

/// The parsed arguments.
#[derive(Debug, PartialEq, Eq)]
struct RepeatOptions<'a> {
    runs: u32,
    under_load: bool,
    /// The arguments passed to each run.
    tests: Vec<&'a str>,
}

/// The numbers of the runs in which each test failed, by test name.
type Failures = BTreeMap<String, Vec<u32>>;

/// Returns whether the arguments request repeated runs.
pub(crate) fn is_requested(args: &[String]) -> bool {
    args.iter().any(|arg| arg == "--repeat")
}

/// Executes all runs, even after failures. Fails unless every run passed.
pub(crate) fn run(root: &Path, args: &[String]) -> Result<(), String> {
    let plan = parse_options(args)?;
    let _load = plan.under_load.then(CpuLoad::start).transpose()?;
    let command = [&["cargo", "xtask", "test"], &plan.tests[..]].concat();
    let mut failures = Failures::new();
    for run in 1..=plan.runs {
        println!("run {run} of {}", plan.runs);
        let known = failures.len();
        let mut has_failed = false;
        let status = process::run_streaming(root, &command, &mut |line| {
            if let Some(name) = parse_failed_test_name(line) {
                record_failure(&mut failures, name, run);
                has_failed = true;
            }
        })?;
        if !status.success() && !has_failed {
            record_failure(
                &mut failures,
                &format!("the run exited with {status} without a failing test"),
                run,
            );
        }
        println!(
            "run {run} of {}: {status}; {} new failures",
            plan.runs,
            failures.len() - known
        );
    }
    report_failures(&failures, plan.runs)
}

fn parse_options(args: &[String]) -> Result<RepeatOptions<'_>, String> {
    let mut plan = RepeatOptions {
        runs: 0,
        under_load: false,
        tests: Vec::new(),
    };
    let mut args = args.iter().map(String::as_str);
    while let Some(arg) = args.next() {
        match arg {
            "--repeat" => {
                plan.runs = args
                    .next()
                    .and_then(|count| count.parse().ok())
                    .ok_or(USAGE)?
            }
            "--under-load" => plan.under_load = true,
            other => plan.tests.push(other),
        }
    }
    if plan.runs == 0 {
        Err(USAGE.to_owned())
    } else {
        Ok(plan)
    }
}

/// Parses a line of output that reports a failed test or a crashed test runner, and returns its name. Returns `None`
/// for other lines. The line may be prefixed with a step name.
fn parse_failed_test_name(line: &str) -> Option<&str> {
    if line.ends_with("counted as one failure") {
        return Some(line);
    }
    let (name, _) = line.split_once(" ... FAILED")?;
    name.split_once("test ").map(|(_, name)| name)
}

fn record_failure(failures: &mut Failures, name: &str, run: u32) {
    let runs = failures.entry(name.to_owned()).or_default();
    if runs.last() != Some(&run) {
        runs.push(run);
    }
}

fn report_failures(failures: &Failures, runs: u32) -> Result<(), String> {
    for (name, failed) in failures {
        let numbers: Vec<String> = failed.iter().map(u32::to_string).collect();
        println!(
            "failed in {} of {runs} runs ({}): {name}",
            failed.len(),
            numbers.join(", ")
        );
    }
    if failures.is_empty() {
        println!("{runs} runs passed");
        return Ok(());
    }
    Err(format!(
        "{} tests failed in at least one run",
        failures.len()
    ))
}

/// CPU load: one busy thread per core, until this is dropped.
struct CpuLoad(Arc<AtomicBool>);

impl CpuLoad {
    fn start() -> Result<CpuLoad, String> {
        let load = CpuLoad(Arc::default());
        let cores = std::thread::available_parallelism()
            .map_err(|error| format!("failed to get the number of cores: {error}"))?;
        for _ in 0..cores.get() {
            let is_over = Arc::clone(&load.0);
            let busy = move || while !is_over.load(Relaxed) {};
            std::thread::Builder::new()
                .spawn(busy)
                .map_err(|error| format!("failed to spawn a load thread: {error}"))?;
        }
        Ok(load)
    }
}

impl Drop for CpuLoad {
    fn drop(&mut self) {
        self.0.store(true, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::{
        Failures, RepeatOptions, parse_failed_test_name, parse_options, record_failure,
        report_failures,
    };

    #[test]
    fn repeat_passes_its_remaining_arguments_to_each_test_run() {
        let args = |line: &str| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let line = args("conformance --repeat 3 kill_9 --under-load");
        assert_eq!(
            parse_options(&line),
            Ok(RepeatOptions {
                runs: 3,
                under_load: true,
                tests: vec!["conformance", "kill_9"]
            })
        );
        assert!(parse_options(&args("--repeat")).is_err());
        assert!(parse_options(&args("--repeat all")).is_err());
        assert!(parse_options(&args("--repeat 0")).is_err());
    }

    #[test]
    fn failures_are_parsed_from_every_runner_format() {
        assert_eq!(parse_failed_test_name("test a::b ... FAILED"), Some("a::b"));
        assert_eq!(
            parse_failed_test_name(
                "conformance: test kill_9 ... FAILED (3.2 s): 5 records are lost"
            ),
            Some("kill_9")
        );
        assert_eq!(
            parse_failed_test_name("test crates/a/src/lib.rs - b (line 3) ... FAILED"),
            Some("crates/a/src/lib.rs - b (line 3)")
        );
        let died =
            "`cargo test` ended with exit status: 101 and no failing test: counted as one failure";
        assert_eq!(parse_failed_test_name(died), Some(died));
        assert_eq!(parse_failed_test_name("test a::b ... ok"), None);
        assert_eq!(
            parse_failed_test_name("test result: FAILED. 3 passed; 2 failed"),
            None
        );
    }

    #[test]
    fn failure_in_any_run_fails_the_whole_task() {
        let mut failures = Failures::new();
        assert_eq!(report_failures(&failures, 5), Ok(()));
        record_failure(&mut failures, "a", 2);
        record_failure(&mut failures, "a", 2);
        record_failure(&mut failures, "a", 4);
        assert_eq!(failures["a"], [2, 4]);
        assert!(report_failures(&failures, 5).is_err());
    }
}
