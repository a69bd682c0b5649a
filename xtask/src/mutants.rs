//! `cargo xtask mutants [CRATE..] [--mutants N] [--seed S]`: checks that the tests notice small slips in the code.
//!
//! cargo-mutants changes one operator or function body at a time in a copy of the tree, and runs the tests of that
//! crate. A mutant survives if they still pass. Some survivors are harmless, and others are caught by the simulator or
//! the cluster tests, which are too slow to run for each mutant. The task therefore lists all survivors, but fails
//! only if a crate has too many.

use crate::process;
use conformance::error::TestError;
use conformance::external_tools::cache::{self, CacheKey};
use serde_json::Value;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};

const CARGO_MUTANTS_VERSION: &str = "27.1.0";

/// The crates that are tested by default. A slip in one of them can lose acknowledged records.
const DEFAULT_CRATES: [&str; 4] = ["replication", "txn-coordinator", "raft", "partition-log"];

/// The size of each crate's sample. It leaves about 50 mutants that compile.
const DEFAULT_SAMPLE_SIZE: usize = 60;

/// The share of a sample that the tests must catch. The margin to the usual result allows for an unlucky sample.
const MIN_CAUGHT_PERCENT: usize = 60;

/// cargo-mutants creates `mutants.out` here, with a diff and a log for each mutant.
const OUTPUT_DIR: &str = "target";

/// The exit codes of a complete run: all mutants were caught, some survived, or some timed out.
const COMPLETE_RUN_EXIT_CODES: [i32; 3] = [0, 2, 3];

#[derive(Debug, PartialEq, Eq)]
struct Options {
    packages: Vec<String>,
    sample_size: usize,
    seed: u64,
}

/// The results of the mutants of one package that compiled.
#[derive(Debug, Default, PartialEq, Eq)]
struct Score {
    /// The mutants that made a test fail or hang.
    caught: usize,
    survived: usize,
}

impl Score {
    fn is_sufficient(&self) -> bool {
        let tested = self.caught + self.survived;
        tested > 0 && self.caught * 100 >= tested * MIN_CAUGHT_PERCENT
    }
}

/// Tests a random sample of mutants of each crate that `args` names.
pub(crate) fn run(root: &Path, args: &[&str]) -> Result<(), String> {
    let options = parse_options(args)?;
    let tool = install(root)?;

    let mut sample = Vec::new();
    for package in &options.packages {
        let mutants = list_mutants(root, &tool, package)?;
        sample.extend(draw_sample(mutants, &options));
    }

    let outcomes = test_mutants(root, &tool, &options.packages, &sample)?;

    let mut weak_packages = Vec::new();
    for package in &options.packages {
        let score = score(&outcomes, package, &sample);
        println!(
            "{package}: {} caught, {} survived",
            score.caught, score.survived
        );

        if !score.is_sufficient() {
            weak_packages.push(package.as_str());
        }
    }

    if weak_packages.is_empty() {
        return Ok(());
    }
    Err(format!(
        "the tests of {} caught less than {MIN_CAUGHT_PERCENT}% of the mutants; see {OUTPUT_DIR}/mutants.out",
        weak_packages.join(" and ")
    ))
}

fn parse_options(args: &[&str]) -> Result<Options, String> {
    let mut crates = Vec::new();
    let mut sample_size = DEFAULT_SAMPLE_SIZE;
    let mut seed = 0;

    let mut args = args.iter().copied();
    while let Some(arg) = args.next() {
        match arg {
            "--mutants" => sample_size = parse_number(arg, args.next())?,
            "--seed" => seed = parse_number(arg, args.next())?,
            _ if arg.starts_with('-') => return Err(format!("`mutants` has no option {arg}")),
            name => crates.push(name),
        }
    }

    // Without any name filter, cargo-mutants would test all mutants.
    if sample_size == 0 {
        return Err("--mutants must be at least 1".into());
    }
    if crates.is_empty() {
        crates.extend(DEFAULT_CRATES);
    }

    let packages = crates
        .iter()
        .map(|name| format!("thalweg-{name}"))
        .collect();
    Ok(Options {
        packages,
        sample_size,
        seed,
    })
}

fn parse_number<T: std::str::FromStr>(option: &str, value: Option<&str>) -> Result<T, String> {
    let number = value.and_then(|value| value.parse().ok());
    number.ok_or_else(|| format!("{option} needs a number"))
}

/// Builds cargo-mutants unless it is cached, and returns the path of its executable.
fn install(root: &Path) -> Result<String, String> {
    let key = CacheKey::of((CARGO_MUTANTS_VERSION, std::env::consts::ARCH));

    let dir: PathBuf = cache::download("cargo-mutants", key, |dir| {
        let dir = dir.display().to_string();
        let package = format!("cargo-mutants@{CARGO_MUTANTS_VERSION}");

        // The tool only waits for Cargo, so optimizing it would gain nothing.
        let command = [
            "cargo", "install", "--quiet", "--locked", "--debug", "--root", &dir, &package,
        ];
        process::run(root, &command).map_err(TestError::Failed)
    })?;

    Ok(dir.join("bin/cargo-mutants").display().to_string())
}

/// Returns the names of all mutants of `package`.
fn list_mutants(root: &Path, tool: &str, package: &str) -> Result<Vec<String>, String> {
    let command = [
        tool,
        "mutants",
        "--list",
        "--colors=never",
        "--package",
        package,
    ];
    let list = process::run_for_stdout(root, &command)?;

    if list.is_empty() {
        return Err(format!("{package} has no mutants; check the crate's name"));
    }
    Ok(list.lines().map(str::to_owned).collect())
}

/// Draws a sample that depends only on the seed and the names. The shuffle of cargo-mutants has no seed.
fn draw_sample(mut mutants: Vec<String>, options: &Options) -> Vec<String> {
    mutants.sort_by_cached_key(|name| {
        let mut hasher = DefaultHasher::new();
        (options.seed, name).hash(&mut hasher);
        hasher.finish()
    });

    mutants.truncate(options.sample_size);
    mutants
}

/// Tests the named mutants, and returns the contents of `outcomes.json`.
fn test_mutants(
    root: &Path,
    tool: &str,
    packages: &[String],
    mutants: &[String],
) -> Result<Value, String> {
    let mut command = process::command_without_cargo_env(tool);
    command.current_dir(root);
    command.args(["mutants", "--output", OUTPUT_DIR, "--cargo-arg=--tests"]);

    for package in packages {
        command.arg(format!("--package={package}"));
    }
    for mutant in mutants {
        command.arg(format!("--re={}", exact_pattern(mutant)));
    }

    let status = command
        .status()
        .map_err(|error| format!("failed to run {tool}: {error}"))?;
    let is_complete = status
        .code()
        .is_some_and(|code| COMPLETE_RUN_EXIT_CODES.contains(&code));
    if !is_complete {
        return Err(format!("cargo-mutants failed: {status}"));
    }

    let path = root.join(OUTPUT_DIR).join("mutants.out/outcomes.json");
    let text = std::fs::read_to_string(&path)
        .map_err(|error| format!("failed to read {}: {error}", path.display()))?;
    serde_json::from_str(&text)
        .map_err(|error| format!("failed to parse {}: {error}", path.display()))
}

/// Returns a regular expression that matches only `text`.
fn exact_pattern(text: &str) -> String {
    let mut pattern = String::from("^");

    for character in text.chars() {
        if r"\.+*?()|[]{}^$".contains(character) {
            pattern.push('\\');
        }
        pattern.push(character);
    }

    pattern + "$"
}

/// Counts only the mutants in `sample`. cargo-mutants 27.1 also tests every mutant that deletes a field from a struct
/// expression, whatever the name filter says.
fn score(outcomes: &Value, package: &str, sample: &[String]) -> Score {
    let mut score = Score::default();

    for outcome in outcomes["outcomes"].as_array().into_iter().flatten() {
        let mutant = &outcome["scenario"]["Mutant"];
        let is_in_sample = sample.iter().any(|name| mutant["name"] == *name);
        if mutant["package"] != package || !is_in_sample {
            continue;
        }

        match outcome["summary"].as_str() {
            Some("CaughtMutant" | "Timeout") => score.caught += 1,
            Some("Unviable") => {}
            _ => score.survived += 1,
        }
    }

    score
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn sample_depends_only_on_the_seed() {
        let names: Vec<String> = (0..100).map(|number| number.to_string()).collect();
        let reversed = names.iter().rev().cloned().collect();
        let options = |seed| parse_options(&["--mutants", "5", "--seed", seed]).unwrap();

        let sample = draw_sample(names.clone(), &options("1"));

        assert_eq!(sample.len(), 5);
        assert_eq!(sample, draw_sample(reversed, &options("1")));
        assert_ne!(sample, draw_sample(names, &options("2")));
    }

    #[test]
    fn score_counts_only_sampled_mutants_of_the_package_that_compile() {
        let outcome = |package, name, summary| {
            let mutant = json!({"package": package, "name": name});
            json!({"scenario": {"Mutant": mutant}, "summary": summary})
        };
        let outcomes = json!({"outcomes": [
            {"scenario": "Baseline", "summary": "Success"},
            outcome("a", "drawn", "CaughtMutant"),
            outcome("a", "drawn", "Timeout"),
            outcome("a", "drawn", "Unviable"),
            outcome("a", "drawn", "MissedMutant"),
            outcome("a", "not drawn", "MissedMutant"),
            outcome("b", "drawn", "MissedMutant"),
        ]});
        let score_of = |package| score(&outcomes, package, &["drawn".to_owned()]);

        assert_eq!(
            score_of("a"),
            Score {
                caught: 2,
                survived: 1
            }
        );
        assert!(score_of("a").is_sufficient());
        assert!(!score_of("b").is_sufficient());
        assert!(!score_of("untested").is_sufficient());
    }
}
