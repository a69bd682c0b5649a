//! Benchmarks Thalweg against a kernel-only ceiling and Apache Kafka 4.4.0 under the same loads, alternating round by
//! round. See `bench/README.md`.
//!
//! The reliable metrics are each contestant's CPU time per GB or per request, and their ratios. Wall-clock time on a
//! shared machine means little.

mod admin;
mod ceiling;
mod cluster;
mod connection;
mod figures;
mod gate;
mod lab;
mod load;
mod options;
mod report;
mod rounds;
mod tls;
mod usage;
mod wire;
mod workloads;

use conformance::fault::{Fault, ensure};
use conformance::process::now;
use conformance::rig::Rig;
use lab::BenchContext;
use options::{Options, Task};
use report::Report;
use report::conditions::Conditions;
use std::process::ExitCode;
use workloads::Entry;

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    match options::parse(words).and_then(run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(Fault::Skipped(why)) => {
            // `cargo xtask` counts this format as a skipped test.
            println!("test bench ... ignored, {why}");
            ExitCode::SUCCESS
        }
        Err(Fault::Failed(why)) => {
            eprintln!("bench: {why}");
            ExitCode::FAILURE
        }
    }
}

fn run(task: Task) -> Result<(), Fault> {
    match task {
        Task::List => {
            workloads::all().iter().for_each(|entry| println!("{:<18} {}", entry.workload, entry.case));
            Ok(())
        }
        Task::Ceiling(words) => ceiling::serve(&words),
        Task::Page(folder) => Report::read(&folder)?.write_page(&folder),
        Task::Gate(record) => gate::run(record),
        Task::Run(options) => measure(&options),
    }
}

fn measure(options: &Options) -> Result<(), Fault> {
    let entries: Vec<_> = workloads::all();
    let chosen: Vec<_> = entries.iter().filter(|entry| options.selects(entry.workload, &entry.case)).collect();
    ensure(!chosen.is_empty(), || "no case has such a name: see --list".to_owned())?;
    usage::raise_open_files()?;
    let _awake = options.awake.then(usage::keep_cores_awake).transpose()?;
    let started = now();
    let mut report = Report { conditions: Conditions::observe(options)?, rows: Vec::new(), failures: Vec::new() };
    let rig = Rig::new()?;
    let scene = rig.scene("bench")?;
    let lab = BenchContext::new(&scene, options);
    for (number, entry) in chosen.iter().enumerate() {
        println!("{}/{} {} (after {} s)", number + 1, chosen.len(), entry.case, (now() - started).as_secs());
        one(entry, &lab, &mut report);
        // Write after each case, so that an interrupted run keeps its results.
        report.conditions.took_seconds = (now() - started).as_secs();
        report.write(&options.out)?;
    }
    if let Err(Fault::Failed(why) | Fault::Skipped(why)) = lab.close() {
        report.failures.push(("stopping the nodes".to_owned(), why));
    }
    if report.failures.is_empty() {
        drop(std::fs::remove_dir_all(&scene.folder));
    }
    drop(scene);
    rig.close();
    report.conditions.took_seconds = (now() - started).as_secs();
    report.write(&options.out)?;
    println!("{} cases in {} s: {}", report.rows.len(), report.conditions.took_seconds, options.out.display());
    let failed: Vec<&str> = report.failures.iter().map(|(case, _)| case.as_str()).collect();
    ensure(failed.is_empty(), || format!("failed: {}", failed.join(", ")))
}

/// Runs a case and adds it to the report. If it fails, the other results are kept but the run fails.
fn one(entry: &Entry, lab: &BenchContext<'_>, report: &mut Report) {
    let started = now();
    let ran = entry.run(lab);
    let took = (now() - started).as_secs_f64();
    match ran {
        Ok(mut row) => {
            row.seconds = took;
            report::text::print(&row);
            println!("  took {took:.1} s");
            report.rows.push(row);
        }
        Err(Fault::Failed(why) | Fault::Skipped(why)) => {
            println!("  FAILED after {took:.1} s: {why}");
            report.failures.push((entry.case.clone(), why));
            lab.forget();
        }
    }
}
