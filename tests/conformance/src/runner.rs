//! Runs scenarios sequentially, each in its own directory, and prints results in the format of cargo's test runner.

use crate::error::TestError;
use crate::harness::{Harness, ScenarioContext};
use crate::process::now;
use crate::watchdog::Watchdog;
use std::fs::File;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

/// The usual timeout for each scenario. The slowest scenario takes minutes, and the first one to run may also have to
/// download clients.
pub const SCENARIO_DEADLINE: Duration = Duration::from_secs(3_600);

/// Counts of scenario results.
#[derive(Default)]
struct ScenarioTotals {
    passed: usize,
    skipped: usize,
    failed: Vec<&'static str>,
}

/// Returns the scenarios whose names contain one of `words`, or all if there are none. Each leading `--skip WORD`
/// excludes the scenarios whose names contain `WORD`.
pub fn select_scenarios<S: Copy>(
    all: &[(&'static str, S)],
    words: &[String],
) -> Vec<(&'static str, S)> {
    if let [flag, skipped, words @ ..] = words
        && flag == "--skip"
    {
        return select_scenarios(all, words)
            .into_iter()
            .filter(|(name, _)| !name.contains(skipped.as_str()))
            .collect();
    }
    let is_chosen =
        |name: &str| words.is_empty() || words.iter().any(|word| name.contains(word.as_str()));
    all.iter()
        .filter(|(name, _)| is_chosen(name))
        .copied()
        .collect()
}

/// A directory through which parallel test processes divide the scenarios among themselves. A process claims a scenario
/// there before running it.
pub struct ScenarioClaimDir(PathBuf);

impl ScenarioClaimDir {
    /// Uses an existing directory for the claims.
    pub fn from_dir(dir: &str) -> ScenarioClaimDir {
        ScenarioClaimDir(PathBuf::from(dir))
    }

    /// Claims a scenario. Returns `false` if another process already has.
    fn try_claim(&self, name: &str) -> Result<bool, TestError> {
        match File::create_new(self.0.join(name)) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
            Err(error) => {
                Err(TestError::from(error)
                    .context(format!("claiming {name} in {}", self.0.display())))
            }
        }
    }
}

/// Runs each scenario that no other process has claimed, for at most `timeout` each. Returns `true` if none failed.
pub fn run<S: Copy>(
    scenarios: &[(&'static str, S)],
    share: Option<&ScenarioClaimDir>,
    timeout: Duration,
    play: impl Fn(S, &ScenarioContext<'_>) -> Result<(), TestError>,
) -> Result<bool, TestError> {
    // Start the watchdog first, so that its thread does not count as leaked by a scenario.
    let watchdog = Watchdog::start(timeout)?;
    let rig = Harness::new()?;
    let mut tally = ScenarioTotals::default();
    for &(name, scenario) in scenarios {
        if !share.map_or(Ok(true), |share| share.try_claim(name))? {
            continue;
        }

        let context = rig.scenario_context(name)?;
        let started = now();
        let cpu_seconds_before = rig.cpu_seconds();
        let ended = watchdog.run_with_timeout(name, || rig.end_scenario(play(scenario, &context)));

        let seconds = (now() - started).as_secs_f64();
        let cpu_seconds = rig.cpu_seconds() - cpu_seconds_before;
        tally.report_result(
            &context,
            &ended,
            &format!("{seconds:.1} s, {cpu_seconds:.1} CPU-s"),
        );
    }
    rig.close();
    tally
        .failed
        .iter()
        .for_each(|name| println!("failed: {name}"));
    let word = if tally.failed.is_empty() {
        "ok"
    } else {
        "FAILED"
    };
    println!(
        "test result: {word}. {} passed; {} failed; {} ignored",
        tally.passed,
        tally.failed.len(),
        tally.skipped
    );
    Ok(tally.failed.is_empty())
}

impl ScenarioTotals {
    fn report_result(
        &mut self,
        context: &ScenarioContext<'_>,
        ended: &Result<(), TestError>,
        cost: &str,
    ) {
        let name = context.name;
        for (part, reason) in context.skipped_parts.borrow().iter() {
            println!(
                "test {name}::{part} ... ignored, {}",
                reason.replace('\n', " ")
            );
            self.skipped += 1;
        }
        match ended {
            Ok(()) => {
                println!("test {name} ... ok ({cost})");
                self.passed += 1;
            }
            Err(TestError::Skipped(reason)) => {
                println!("test {name} ... ignored, {}", reason.replace('\n', " "));
                self.skipped += 1;
            }
            Err(TestError::Failed(reason)) => {
                println!(
                    "test {name} ... FAILED ({cost}): {reason}\n    its files: {}",
                    context.dir.display()
                );
                self.failed.push(name);
                return;
            }
        }
        // Only keep the files of failed scenarios.
        drop(std::fs::remove_dir_all(&context.dir));
    }
}

#[cfg(test)]
mod tests {
    use super::{ScenarioClaimDir, select_scenarios};

    #[test]
    fn scenario_is_claimed_by_only_one_process() {
        let dir = test_util::TempDir::new("shared-scenarios");
        let share = || ScenarioClaimDir::from_dir(&dir.display().to_string());
        let take = |share: ScenarioClaimDir, name| {
            share.try_claim(name).expect("the directory should exist")
        };
        assert!(take(share(), "a") && !take(share(), "a") && take(share(), "b"));
        assert!(
            ScenarioClaimDir::from_dir("no such folder")
                .try_claim("a")
                .is_err()
        );
    }

    #[test]
    fn scenarios_are_selected_by_substring() {
        let all = [
            ("kill_9_under_load", 1),
            ("codec_gzip", 2),
            ("codec_zstd", 3),
        ];
        let select = |words: &[&str]| {
            select_scenarios(
                &all,
                &words
                    .iter()
                    .map(|word| (*word).to_owned())
                    .collect::<Vec<_>>(),
            )
        };
        assert_eq!(select(&[]), all);
        assert_eq!(select(&["kill_9", "zstd"]), [all[0], all[2]]);
        assert_eq!(select(&["none"]), []);
        assert_eq!(select(&["--skip", "codec_gzip"]), [all[0], all[2]]);
        assert_eq!(select(&["--skip", "codec_gzip", "codec"]), [all[2]]);
        assert_eq!(select(&["--skip", "gzip", "--skip", "kill"]), [all[2]]);
    }
}
