//! Benchmarks Thalweg against Apache Kafka 4.4.0 and against a minimal reference broker that does only the unavoidable
//! kernel work. The brokers take turns running the same load, one round at a time. See `bench/README.md`.
//!
//! The reliable metrics are each broker's CPU time per GB or per request, and the ratios between brokers. Wall-clock
//! times are unreliable on a shared machine.

mod admin;
mod ci_gate;
mod cluster;
mod connection;
mod context;
mod load;
mod metrics;
mod options;
mod reference_broker;
mod report;
mod resource_usage;
mod rounds;
mod tls;
mod wire;
mod workloads;

use conformance::error::{TestError, ensure};
use conformance::harness::Harness;
use conformance::process::now;
use context::BenchContext;
use options::{Options, Task};
use report::Report;
use report::environment::RunEnvironment;
use std::process::ExitCode;
use workloads::WorkloadCase;

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    match options::parse(words).and_then(run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(TestError::Skipped(reason)) => {
            // `cargo xtask` counts an output line in this format as a skipped test.
            println!("test bench ... ignored, {reason}");
            ExitCode::SUCCESS
        }
        Err(TestError::Failed(reason)) => {
            eprintln!("bench: {reason}");
            ExitCode::FAILURE
        }
    }
}

fn run(task: Task) -> Result<(), TestError> {
    match task {
        Task::List => {
            workloads::all_cases().iter().for_each(|entry| println!("{:<18} {}", entry.workload, entry.case_name));
            Ok(())
        }
        Task::ServeReferenceBroker(words) => reference_broker::serve(&words),
        Task::Page(dir) => Report::read(&dir)?.write_page(&dir),
        Task::CiGate(record) => ci_gate::run(record),
        Task::Run(options) => run_benchmarks(&options),
    }
}

fn run_benchmarks(options: &Options) -> Result<(), TestError> {
    let entries: Vec<_> = workloads::all_cases();
    let chosen: Vec<_> = entries.iter().filter(|entry| options.selects(entry.workload, &entry.case_name)).collect();
    ensure(!chosen.is_empty(), || "no case matches the given names; see --list".to_owned())?;
    resource_usage::raise_open_file_limit()?;
    let _keep_awake_guard = options.keep_cores_awake.then(resource_usage::keep_cores_awake).transpose()?;
    let started = now();
    let mut report = Report { conditions: RunEnvironment::detect(options)?, rows: Vec::new(), failures: Vec::new() };
    let rig = Harness::new()?;
    let context = rig.scenario_context("bench")?;
    let lab = BenchContext::new(&context, options);
    for (number, entry) in chosen.iter().enumerate() {
        println!("{}/{} {} (after {} s)", number + 1, chosen.len(), entry.case_name, (now() - started).as_secs());
        run_case(entry, &lab, &mut report);
        // Write the report after each benchmark case, so that the results so far are kept if the run is interrupted.
        report.conditions.took_seconds = (now() - started).as_secs();
        report.write(&options.output_dir)?;
    }
    if let Err(TestError::Failed(reason) | TestError::Skipped(reason)) = lab.close() {
        report.failures.push(("stopping the nodes".to_owned(), reason));
    }
    if report.failures.is_empty() {
        drop(std::fs::remove_dir_all(&context.dir));
    }
    drop(context);
    rig.close();
    report.conditions.took_seconds = (now() - started).as_secs();
    report.write(&options.output_dir)?;
    println!("{} cases in {} s: {}", report.rows.len(), report.conditions.took_seconds, options.output_dir.display());
    let failed: Vec<&str> = report.failures.iter().map(|(case, _)| case.as_str()).collect();
    ensure(failed.is_empty(), || format!("failed: {}", failed.join(", ")))
}

/// Runs one benchmark case and adds its results to the report. If the case fails, the results of the other cases are
/// kept, but the run as a whole fails.
fn run_case(entry: &WorkloadCase, lab: &BenchContext<'_>, report: &mut Report) {
    let started = now();
    let ran = entry.run(lab);
    let elapsed_secs = (now() - started).as_secs_f64();
    match ran {
        Ok(mut row) => {
            row.seconds = elapsed_secs;
            report::text::print_case_results(&row);
            println!("  took {elapsed_secs:.1} s");
            report.rows.push(row);
        }
        Err(TestError::Failed(reason) | TestError::Skipped(reason)) => {
            println!("  FAILED after {elapsed_secs:.1} s: {reason}");
            report.failures.push((entry.case_name.clone(), reason));
            lab.kill_all();
        }
    }
}
