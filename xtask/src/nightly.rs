//! `cargo xtask nightly`: the checks that are too slow for every commit, with new random seeds.
//!
//! The run consists of the [parts](parts::PARTS), one after another. A failure does not stop the other parts, and is
//! reported with the command that repeats it.

mod parts;

use crate::builds::{self, NODE_VARIABLE};
use crate::prerequisites;
use crate::steps::{self, StepRunner};
use parts::{Build, PARTS, Part, Round, Schedule};
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::time::Duration;

const USAGE: &str =
    "usage: cargo xtask nightly [--list] [--minutes N] [--seed S] [--executables DIR] [PART..]";

const DEFAULT_MINUTES_PER_PART: u64 = 10;
/// Random seeds are below this, which leaves room for the seeds of later rounds in every tool's integer type.
const SEED_LIMIT: u64 = 1_000_000_000;
/// The distance between the seeds of two rounds. A round may use all seeds up to that of the next.
const SEEDS_PER_ROUND: u64 = 10_000;

struct Options {
    parts: Vec<&'static Part>,
    /// The time budget of each part.
    minutes: u64,
    /// The seed of each part's first round.
    seed: u64,
    /// A directory with `thalweg` and `thalweg-sql`, to test instead of building those that we ship.
    executables: Option<PathBuf>,
}

/// A command that failed, and the command that repeats its round.
#[derive(Debug, PartialEq, Eq)]
struct Failure {
    command: String,
    repeat: String,
}

pub(crate) fn run(root: &Path, args: &[&str]) -> Result<(), String> {
    if args == ["--list"] {
        for part in &PARTS {
            println!("{:<20} {}", part.name, part.description);
        }
        return Ok(());
    }

    let options = Options::parse(args)?;
    prerequisites::check(root)?;
    println!(
        "nightly: seed {}, {} minutes for each part",
        options.seed, options.minutes
    );

    let steps = StepRunner::new(root);
    let node = shipped_node(root, &options)?;

    let mut failures = Vec::new();
    let mut failed_part_count = 0;
    for part in &options.parts {
        let part_failures = run_part(part, &options, &mut |command| {
            run_command(&steps, part, node.as_deref(), command)
        });
        failed_part_count += usize::from(!part_failures.is_empty());
        failures.extend(part_failures);
    }

    steps.print_timings();
    for failure in &failures {
        println!("failed: {}\nrepeat: {}\n", failure.command, failure.repeat);
    }
    println!(
        "{} passed, {failed_part_count} failed, 0 skipped",
        options.parts.len() - failed_part_count
    );

    if failures.is_empty() {
        Ok(())
    } else {
        Err(format!("{failed_part_count} nightly parts failed"))
    }
}

/// Returns the path of the node that we ship, if a selected part needs it.
fn shipped_node(root: &Path, options: &Options) -> Result<Option<String>, String> {
    if options
        .parts
        .iter()
        .all(|part| part.build != Build::Shipped)
    {
        return Ok(None);
    }

    let dir = match &options.executables {
        Some(dir) => dir.clone(),
        None => builds::build_shipped(root)?,
    };
    if let Some(missing) = ["thalweg", "thalweg-sql"]
        .iter()
        .find(|name| !dir.join(name).is_file())
    {
        return Err(format!("{} has no executable `{missing}`", dir.display()));
    }

    Ok(Some(dir.join("thalweg").display().to_string()))
}

/// Runs a shell command of `part`, and returns whether it succeeded.
fn run_command(
    steps: &StepRunner<'_>,
    part: &Part,
    shipped_node: Option<&str>,
    command: &str,
) -> bool {
    let node_setting = match (part.build, shipped_node) {
        (Build::Shipped, Some(node)) => format!("{NODE_VARIABLE}={node}"),
        _ => format!("--unset={NODE_VARIABLE}"),
    };

    // A check that is skipped has not run anywhere, so it fails as it does in CI.
    steps
        .run(
            part.name,
            &["env", &node_setting, "CI=true", "sh", "-c", command],
        )
        .is_ok()
}

/// Runs the rounds of a part until one fails or the part's schedule ends. `run_command` returns whether a command
/// succeeded.
fn run_part(
    part: &Part,
    options: &Options,
    run_command: &mut dyn FnMut(&str) -> bool,
) -> Vec<Failure> {
    let started = steps::now();
    let budget = Duration::from_secs(options.minutes * 60);
    let mut round = Round {
        seed: options.seed,
        minutes: options.minutes.max(1),
    };

    loop {
        let mut failures = Vec::new();
        for command in (part.commands)(round) {
            if !run_command(&command) {
                failures.push(Failure {
                    command,
                    repeat: repeat_command(part, options, round),
                });
            }
        }

        let has_time_left = started.elapsed() < budget;
        if !failures.is_empty() || part.schedule != Schedule::Rounds || !has_time_left {
            return failures;
        }
        round.seed += SEEDS_PER_ROUND;
    }
}

/// Returns the command that runs exactly `round` of `part`.
fn repeat_command(part: &Part, options: &Options, round: Round) -> String {
    let mut command = format!("cargo xtask nightly {} --seed {}", part.name, round.seed);

    match part.schedule {
        Schedule::Once => {}
        Schedule::Rounds => command += " --minutes 0",
        Schedule::Timed => command += &format!(" --minutes {}", round.minutes),
    }
    if let Some(dir) = &options.executables
        && part.build == Build::Shipped
    {
        command += &format!(" --executables {}", dir.display());
    }

    command
}

impl Options {
    fn parse(args: &[&str]) -> Result<Options, String> {
        let mut options = Options {
            parts: Vec::new(),
            minutes: DEFAULT_MINUTES_PER_PART,
            seed: RandomState::new().hash_one(()) % SEED_LIMIT,
            executables: None,
        };

        let mut args = args.iter().copied();
        while let Some(arg) = args.next() {
            match arg {
                "--minutes" => options.minutes = parse_number(arg, args.next())?,
                "--seed" => options.seed = parse_number(arg, args.next())?,
                "--executables" => {
                    let dir = std::path::absolute(args.next().unwrap_or_default());
                    options.executables =
                        Some(dir.map_err(|_| format!("{arg} needs a directory"))?);
                }
                name => match PARTS.iter().find(|part| part.name == name) {
                    Some(part) => options.parts.push(part),
                    None => {
                        return Err(format!(
                            "`{name}` is not an option or a part. --list shows the parts\n{USAGE}"
                        ));
                    }
                },
            }
        }

        if options.parts.is_empty() {
            options.parts.extend(&PARTS);
        }
        Ok(options)
    }
}

fn parse_number(option: &str, value: Option<&str>) -> Result<u64, String> {
    let number = value.and_then(|value| value.parse::<u32>().ok());
    number
        .map(u64::from)
        .ok_or_else(|| format!("{option} needs a number from 0 to {}", u32::MAX))
}

#[cfg(test)]
mod tests {
    use super::{Options, PARTS, run_part};

    /// Runs the only part that `args` select, in which the command with the 1-based number `failing` fails. Returns the
    /// commands that ran, and the repeat command of each failure.
    fn run(args: &str, failing: usize) -> (Vec<String>, Vec<String>) {
        let options = Options::parse(&Vec::from_iter(args.split(' '))).unwrap();

        let mut commands = Vec::new();
        let failures = run_part(options.parts[0], &options, &mut |command| {
            commands.push(command.to_owned());
            commands.len() != failing
        });

        (
            commands,
            failures.into_iter().map(|failure| failure.repeat).collect(),
        )
    }

    #[test]
    fn repeat_command_runs_exactly_the_round_that_failed() {
        let (commands, repeats) = run("sql-diff --seed 7 --minutes 60", 3);
        assert_eq!(commands.len(), 3);
        assert_ne!(commands[1], commands[2]);

        let (repeated, _) = run(repeats[0].strip_prefix("cargo xtask nightly ").unwrap(), 0);

        assert_eq!(repeated, commands[2..]);
    }

    #[test]
    fn timed_part_runs_once_for_its_budget() {
        let (commands, repeats) = run("soak --seed 7 --minutes 3", 1);

        assert_eq!(commands, ["cargo xtask soak --minutes 3 --seed 7"]);
        assert_eq!(repeats, ["cargo xtask nightly soak --seed 7 --minutes 3"]);
    }

    #[test]
    fn all_parts_are_selected_by_default_and_bad_arguments_are_rejected() {
        assert_eq!(Options::parse(&[]).unwrap().parts.len(), PARTS.len());

        for args in [
            &["soap"][..],
            &["--minutes"],
            &["--seed", "-1"],
            &["--executables"],
        ] {
            assert!(Options::parse(args).is_err(), "{args:?}");
        }
    }
}
