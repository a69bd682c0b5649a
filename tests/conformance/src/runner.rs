//! Runs scenarios sequentially, each in its own directory, and prints results in the format of cargo's test runner.

use crate::fault::Fault;
use crate::process::now;
use crate::rig::{Rig, ScenarioContext};
use crate::watchdog::Watchdog;
use std::fs::File;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::Duration;

/// The timeout per scenario. The longest takes minutes, and the first may have to download clients.
const SCENARIO_DEADLINE: Duration = Duration::from_secs(3_600);

/// Counts of scenario results.
#[derive(Default)]
struct ScenarioTotals {
    passed: usize,
    skipped: usize,
    failed: Vec<&'static str>,
}

/// Returns the scenarios whose names contain one of `words`, or all if there are none. A leading `--skip NAME` excludes
/// that scenario.
pub fn chosen<S: Copy>(all: &[(&'static str, S)], words: &[String]) -> Vec<(&'static str, S)> {
    if let [flag, skipped, words @ ..] = words
        && flag == "--skip"
    {
        return chosen(all, words).into_iter().filter(|(name, _)| name != skipped).collect();
    }
    let is_chosen = |name: &str| words.is_empty() || words.iter().any(|word| name.contains(word.as_str()));
    all.iter().filter(|(name, _)| is_chosen(name)).copied().collect()
}

/// A directory in which parallel test processes claim scenarios.
pub struct Share(PathBuf);

impl Share {
    /// Uses an existing directory for the claims.
    pub fn of(folder: &str) -> Share {
        Share(PathBuf::from(folder))
    }

    /// Claims a scenario. Returns `false` if another process already has.
    fn take(&self, name: &str) -> Result<bool, Fault> {
        match File::create_new(self.0.join(name)) {
            Ok(_) => Ok(true),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(false),
            Err(error) => Err(Fault::from(error).during(format!("taking {name} in {}", self.0.display()))),
        }
    }
}

/// Runs each scenario that no other process has claimed. Returns `true` if none failed.
pub fn run<S: Copy>(
    scenarios: &[(&'static str, S)],
    share: Option<&Share>,
    play: impl Fn(S, &ScenarioContext<'_>) -> Result<(), Fault>,
) -> Result<bool, Fault> {
    // Start the watchdog first, so that its thread does not count as leaked by a scenario.
    let watchdog = Watchdog::start(SCENARIO_DEADLINE)?;
    let rig = Rig::new()?;
    let mut tally = ScenarioTotals::default();
    for &(name, scenario) in scenarios {
        if !share.map_or(Ok(true), |share| share.take(name))? {
            continue;
        }
        let (started, scene) = (now(), rig.scene(name)?);
        let ended = watchdog.over(name, || rig.end(play(scenario, &scene)));
        tally.tell(&scene, &ended, (now() - started).as_secs_f64());
    }
    rig.close();
    tally.failed.iter().for_each(|name| println!("failed: {name}"));
    let word = if tally.failed.is_empty() { "ok" } else { "FAILED" };
    println!("test result: {word}. {} passed; {} failed; {} ignored", tally.passed, tally.failed.len(), tally.skipped);
    Ok(tally.failed.is_empty())
}

impl ScenarioTotals {
    fn tell(&mut self, scene: &ScenarioContext<'_>, ended: &Result<(), Fault>, seconds: f64) {
        let name = scene.name;
        for (part, why) in scene.skipped.borrow().iter() {
            println!("test {name}::{part} ... ignored, {}", why.replace('\n', " "));
            self.skipped += 1;
        }
        match ended {
            Ok(()) => {
                println!("test {name} ... ok ({seconds:.1} s)");
                self.passed += 1;
            }
            Err(Fault::Skipped(why)) => {
                println!("test {name} ... ignored, {}", why.replace('\n', " "));
                self.skipped += 1;
            }
            Err(Fault::Failed(why)) => {
                println!("test {name} ... FAILED ({seconds:.1} s): {why}\n    its files: {}", scene.folder.display());
                self.failed.push(name);
                return;
            }
        }
        // Only keep the files of failed scenarios.
        drop(std::fs::remove_dir_all(&scene.folder));
    }
}

#[cfg(test)]
mod tests {
    use super::{Share, chosen};

    #[test]
    fn scenario_is_claimed_by_only_one_process() {
        let folder = test_util::Scratch::new("shared-scenarios");
        let share = || Share::of(&folder.display().to_string());
        let take = |share: Share, name| share.take(name).expect("the folder is there");
        assert!(take(share(), "a") && !take(share(), "a") && take(share(), "b"));
        assert!(Share::of("no such folder").take("a").is_err());
    }

    #[test]
    fn scenarios_are_selected_by_substring() {
        let all = [("kill_9_under_load", 1), ("codec_gzip", 2), ("codec_zstd", 3)];
        let of = |words: &[&str]| chosen(&all, &words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>());
        assert_eq!(of(&[]), all);
        assert_eq!(of(&["kill_9", "zstd"]), [all[0], all[2]]);
        assert_eq!(of(&["none"]), []);
        assert_eq!(of(&["--skip", "codec_gzip"]), [all[0], all[2]]);
        assert_eq!(of(&["--skip", "codec_gzip", "codec"]), [all[2]]);
    }
}
