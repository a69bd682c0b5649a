//! The crash test harness: black-box tests of a real node with power losses, kills and disk failures under load.
//!
//! `cargo xtask crash [--power-losses N] [--kills N] [--seed S] [--partitions N] [--queries N] [--old-binary PROGRAM]
//! [--list] [NAME..]` runs the scenarios whose names contain one of the given names, or all by default, and prints
//! results in the format of cargo's test runner. `cargo xtask soak [--minutes N] [--seed S]` runs the soak test. See
//! `tests/crash/README.md`.

mod cluster;
mod committed;
mod fault_series;
mod load;
mod native_helpers;
mod node;
mod rng;
mod scenarios;
mod session;
mod soak;
mod strace;
mod volume;
mod wire;

use conformance::error::{ErrorContext, TestError, fail};
use conformance::runner;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

const DEFAULT_SOAK_MINUTES: u64 = 60;

/// The command-line options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The number of power losses under load.
    pub power_loss_count: u32,
    /// The number of kills under load. If unset, each scenario uses its own default.
    pub kill_count: Option<u32>,
    /// The seed for all random choices.
    pub seed: u64,
    /// The number of partitions that the load writes to.
    pub partitions: i32,
    /// The number of SQL queries that a node runs while it is killed.
    pub queries: u32,
    /// Another Thalweg version, which rolling restarts upgrade from and downgrade to.
    pub older_binary: Option<PathBuf>,
    /// How long the soak test injects faults. If set, no other scenario runs.
    pub soak_minutes: Option<u64>,
    /// Whether to only print the scenario names.
    pub list: bool,
    /// Substrings of the scenario names to run. Empty means all.
    pub name_filters: Vec<String>,
}

impl Options {
    /// Parses the command-line arguments.
    fn parse(args: impl Iterator<Item = String>) -> Result<Options, TestError> {
        // These defaults are used by `cargo xtask test`. They inject enough faults to find bugs, but are fast enough
        // for every test run.
        let mut options = Options {
            power_loss_count: 12,
            kill_count: None,
            seed: 1,
            partitions: 4,
            queries: 3,
            older_binary: None,
            soak_minutes: None,
            list: false,
            name_filters: Vec::new(),
        };
        let mut args = args;
        while let Some(arg) = args.next() {
            let mut number = || {
                let value = args.next().unwrap_or_default();
                value.parse().map_err(|_| {
                    TestError::Failed(format!("{arg} expects a number, not `{value}`"))
                })
            };
            match arg.as_str() {
                "--power-losses" => {
                    options.power_loss_count = u32::try_from(number()?).unwrap_or(u32::MAX)
                }
                "--kills" => {
                    options.kill_count = Some(u32::try_from(number()?).unwrap_or(u32::MAX))
                }
                "--queries" => options.queries = u32::try_from(number()?).unwrap_or(u32::MAX),
                "--seed" => options.seed = number()?,
                "--partitions" => {
                    options.partitions = i32::try_from(number()?).unwrap_or(1).clamp(1, 10_000)
                }
                "--old-binary" => {
                    let binary = args.next().unwrap_or_default();
                    options.older_binary = Some(
                        std::fs::canonicalize(&binary)
                            .context(format!("--old-binary `{binary}`"))?,
                    );
                }
                "--soak" => options.soak_minutes = Some(DEFAULT_SOAK_MINUTES),
                "--minutes" if options.soak_minutes.is_some() => {
                    options.soak_minutes = Some(number()?)
                }
                "--list" => options.list = true,
                other if other.starts_with('-') && other != "--skip" => {
                    return fail(format!("unknown option `{other}`"));
                }
                word => options.name_filters.push(word.to_owned()),
            }
        }
        Ok(options)
    }

    /// Returns the number of partitions per request of an idempotent producer, which grows with the partition count.
    fn partitions_per_request(&self) -> usize {
        usize::try_from(self.partitions / 4)
            .unwrap_or(1)
            .clamp(2, 64)
    }
}

fn main() -> ExitCode {
    let done = Options::parse(std::env::args().skip(1)).and_then(|options| run(&options));
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(TestError::Failed(reason) | TestError::Skipped(reason)) => {
            eprintln!("crash: {reason}");
            ExitCode::FAILURE
        }
    }
}

fn run(options: &Options) -> Result<bool, TestError> {
    volume::enter_own_mount_namespace()?;

    if let Some(minutes) = options.soak_minutes {
        let duration = Duration::from_secs(minutes.saturating_mul(60));
        let timeout = duration.saturating_add(runner::SCENARIO_DEADLINE);
        return runner::run(&[("soak", ())], None, timeout, |(), context| {
            soak::run(context, duration, options.seed)
        });
    }
    let chosen = runner::select_scenarios(scenarios::ALL_SCENARIOS, &options.name_filters);
    if options.list {
        chosen.iter().for_each(|(name, _)| println!("{name}"));
        return Ok(true);
    }
    runner::run(
        &chosen,
        None,
        runner::SCENARIO_DEADLINE,
        |scenario, context| scenario(context, options),
    )
}

#[cfg(test)]
mod tests {
    use super::Options;

    #[test]
    fn options_are_parsed_and_invalid_ones_rejected() {
        let parse = |line: &str| Options::parse(line.split_whitespace().map(str::to_owned));
        let read = parse("--power-losses 100 --seed 7 kill").expect("sound");
        assert_eq!(
            (
                read.power_loss_count,
                read.kill_count,
                read.seed,
                read.name_filters
            ),
            (100, None, 7, vec!["kill".to_owned()])
        );
        assert!(parse("--power-losses many").is_err());
        assert!(parse("--old-binary /no/such/program").is_err());
        assert!(parse("--all").is_err());
    }
}
