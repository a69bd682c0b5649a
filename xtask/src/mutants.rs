//! `cargo xtask mutants [CRATE..] [--mutants N] [--seed S]`: checks that the tests notice small slips in the code.
//!
//! cargo-mutants changes one operator or function body at a time in a copy of the tree, and runs the tests of that
//! crate. A mutant survives if they still pass. Some survivors are harmless, and others are caught by the simulator or
//! the cluster tests, which are too slow to run for each mutant. The task therefore lists all survivors, but fails
//! only if a crate has too many.

use crate::{process, working_tree};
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

/// Holds the copy of the tree, its build, and a directory for each package with a diff and a log of each mutant.
const WORK_DIR: &str = "target/mutants";

/// The copy of the tree, relative to [`WORK_DIR`].
const TREE_DIR: &str = "tree";

/// A mutant hangs if its tests take this many times as long as the package's tests without it.
const TIMEOUT_MULTIPLIER: &str = "3";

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

    // All runs change one copy in place, so that they share its build.
    let work_dir = root.join(WORK_DIR);
    let tree = work_dir.join(TREE_DIR);
    create_empty_dir(&tree)?;
    working_tree::copy(root, &tree)?;

    // Each package has a run of its own, so that the time limit depends only on that package's tests.
    let mut weak_packages = Vec::new();
    for package in &options.packages {
        let mutants = list_mutants(root, &tool, package)?;
        let skipped = outside_sample(mutants, &options);

        let outcomes = test_mutants(&work_dir, &tool, package, &skipped)?;
        let score = score(&outcomes);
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
        "the tests of {} caught less than {MIN_CAUGHT_PERCENT}% of the mutants; see {WORK_DIR}",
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

/// Creates `dir`, after removing what an earlier run left there.
fn create_empty_dir(dir: &Path) -> Result<(), String> {
    let describe = |error| format!("failed to replace {}: {error}", dir.display());

    if dir.exists() {
        std::fs::remove_dir_all(dir).map_err(describe)?;
    }

    std::fs::create_dir_all(dir).map_err(describe)
}

/// Draws a sample that depends only on the seed and the names, and returns the other mutants. The shuffle of
/// cargo-mutants has no seed.
fn outside_sample(mut mutants: Vec<String>, options: &Options) -> Vec<String> {
    mutants.sort_by_cached_key(|name| {
        let mut hasher = DefaultHasher::new();
        (options.seed, name).hash(&mut hasher);
        hasher.finish()
    });

    mutants.into_iter().skip(options.sample_size).collect()
}

/// Tests the mutants of `package` except those in `skipped`, and returns the contents of `outcomes.json`.
fn test_mutants(
    work_dir: &Path,
    tool: &str,
    package: &str,
    skipped: &[String],
) -> Result<Value, String> {
    let output_dir = work_dir.join(package);
    let results_dir = output_dir.join("mutants.out");
    create_empty_dir(&results_dir)?;

    // cargo-mutants 27.1 ignores its name filters for mutants that delete a field from a struct expression.
    // `--iterate` skips exactly the mutants in this file.
    let skip_list = results_dir.join("previously_caught.txt");
    std::fs::write(&skip_list, skipped.join("\n"))
        .map_err(|error| format!("failed to write {}: {error}", skip_list.display()))?;

    let mut command = process::command_without_cargo_env(tool);
    command.current_dir(work_dir.join(TREE_DIR));
    command.env("CARGO_TARGET_DIR", work_dir.join("build"));
    command.args(["mutants", "--in-place", "--iterate", "--cargo-arg=--tests"]);
    command.args(["--package", package]);
    command.args(["--timeout-multiplier", TIMEOUT_MULTIPLIER]);
    command.arg("--output").arg(&output_dir);

    // One failed test decides a mutant. The test harness's option to stop there is not stable yet.
    command.env("RUSTC_BOOTSTRAP", "1");
    command.args(["--", "--", "-Zunstable-options", "--fail-fast"]);

    let status = command
        .status()
        .map_err(|error| format!("failed to run {tool}: {error}"))?;
    let is_complete = status
        .code()
        .is_some_and(|code| COMPLETE_RUN_EXIT_CODES.contains(&code));
    if !is_complete {
        return Err(format!("cargo-mutants failed: {status}"));
    }

    let path = results_dir.join("outcomes.json");
    let text = std::fs::read_to_string(&path)
        .map_err(|error| format!("failed to read {}: {error}", path.display()))?;
    serde_json::from_str(&text)
        .map_err(|error| format!("failed to parse {}: {error}", path.display()))
}

/// Counts the mutants in `outcomes.json` that compiled.
fn score(outcomes: &Value) -> Score {
    let mut score = Score::default();

    for outcome in outcomes["outcomes"].as_array().into_iter().flatten() {
        if outcome["scenario"] == "Baseline" {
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

        let skipped = outside_sample(names.clone(), &options("1"));

        assert_eq!(skipped.len(), 95);
        assert_eq!(skipped, outside_sample(reversed, &options("1")));
        assert_ne!(skipped, outside_sample(names, &options("2")));
    }

    /// Returns the score of a run whose mutants have these results.
    fn score_of(summaries: &[&str]) -> Score {
        let mut outcomes = vec![json!({"scenario": "Baseline", "summary": "Success"})];
        for summary in summaries {
            outcomes.push(json!({"scenario": {"Mutant": {}}, "summary": summary}));
        }

        score(&json!({"outcomes": outcomes}))
    }

    #[test]
    fn score_counts_only_mutants_that_compile() {
        let score = score_of(&["CaughtMutant", "Timeout", "Unviable", "MissedMutant"]);

        assert_eq!((score.caught, score.survived), (2, 1));
        assert!(score.is_sufficient());
        assert!(!score_of(&["CaughtMutant", "MissedMutant"]).is_sufficient());
        assert!(!score_of(&[]).is_sufficient());
    }
}
