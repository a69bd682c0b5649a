//! Test and CI steps. A step is a named command. Its output is streamed, its test results are totaled, and its wall
//! and CPU time are printed when it ends and again in a final table.
//!
//! Steps may run concurrently, in which case each line is prefixed with its step's name. Work that has no deadline gets
//! a low priority when it runs alongside tests that do.

use crate::process;
use crate::test_counts::TestCounts;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// A shell script that runs a command and then prints the CPU times of itself and its children.
const TIMING_SCRIPT: &str = "\"$@\"; status=$?; times; exit $status";

/// The prefix of a command that must not take CPU time from tests with deadlines.
pub(crate) const LOW_PRIORITY: [&str; 3] = ["nice", "-n", "10"];

/// Receives each line of a step's output, and returns the text to print for it.
type LineFilter<'a> = &'a mut dyn FnMut(&str) -> Option<String>;

/// Runs the named commands (steps) of one `cargo xtask` invocation, and collects their timings and test results.
pub(crate) struct StepRunner<'a> {
    /// The working directory of the commands.
    pub(crate) root: &'a Path,
    test_counts: Mutex<TestCounts>,
    timings: Mutex<Vec<StepTiming>>,
    started: Instant,
    /// The number of [`StepRunner::run_in_parallel`] calls in progress.
    active_parallel_calls: AtomicUsize,
}

/// The time that a step took.
struct StepTiming {
    name: String,
    seconds: f64,
    cpu_seconds: f64,
}

impl<'a> StepRunner<'a> {
    pub(crate) fn new(root: &'a Path) -> StepRunner<'a> {
        StepRunner {
            root,
            test_counts: Mutex::default(),
            timings: Mutex::default(),
            started: now(),
            active_parallel_calls: AtomicUsize::new(0),
        }
    }

    /// Runs a command, and fails if it does.
    pub(crate) fn run(&self, name: &str, command: &[&str]) -> Result<(), String> {
        self.run_filtered(name, command, &mut |line| Some(line.to_owned()))
    }

    /// Like [`StepRunner::run`], but prints what `filter` returns for each line of output.
    pub(crate) fn run_filtered(
        &self,
        name: &str,
        command: &[&str],
        filter: LineFilter<'_>,
    ) -> Result<(), String> {
        let status = self.run_timed(name, command, filter)?;
        if status.success() {
            Ok(())
        } else {
            Err(format!("{name} failed: `{}`: {status}", command.join(" ")))
        }
    }

    /// Runs a test command and adds its results to the totals. If the command fails without reporting a failed test,
    /// for example because of a compile error or a crash, that counts as one failure.
    pub(crate) fn run_tests(&self, name: &str, command: &[&str]) {
        let mut tally = TestCounts::default();
        let mut count = |line: &str| {
            tally.count_output_line(line);
            Some(line.to_owned())
        };

        match self.run_timed(name, command, &mut count) {
            Ok(status) if status.success() || tally.failed > 0 => {}
            Ok(status) => tally.record_runner_failure(&format!(
                "{name}: `{}` ended with {status} and no failing test",
                command.join(" ")
            )),
            Err(reason) => tally.record_runner_failure(&reason),
        }
        self.test_counts
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .add(tally);
    }

    /// Counts a failure that no test reported.
    pub(crate) fn record_failure(&self, reason: &str) {
        self.test_counts
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .record_runner_failure(reason);
    }

    /// Runs each lane on its own thread, and waits for all of them.
    pub(crate) fn run_in_parallel(&self, lanes: &[&(dyn Fn() + Sync)]) {
        self.active_parallel_calls.fetch_add(1, Relaxed);
        std::thread::scope(|scope| {
            for lane in lanes {
                scope.spawn(lane);
            }
        });
        self.active_parallel_calls.fetch_sub(1, Relaxed);
    }

    /// Prints each step's wall and CPU time.
    pub(crate) fn print_timings(&self) {
        println!("\n{:<24} {:>8} {:>12}", "step", "seconds", "CPU-seconds");
        let costs = self.timings.lock().unwrap_or_else(PoisonError::into_inner);
        for StepTiming {
            name,
            seconds,
            cpu_seconds,
        } in costs.iter()
        {
            println!("{name:<24} {seconds:>8.1} {cpu_seconds:>12.1}");
        }
        let all: f64 = costs.iter().map(|cost| cost.cpu_seconds).sum();
        println!(
            "{:<24} {:>8.1} {all:>12.1}\n",
            "all",
            self.started.elapsed().as_secs_f64()
        );
    }

    /// Prints the failures, the skipped tests and the summary line. Fails unless the run succeeded.
    pub(crate) fn print_test_summary(&self) -> Result<(), String> {
        self.test_counts
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .print_summary(process::is_ci())
    }

    fn run_timed(
        &self,
        name: &str,
        command: &[&str],
        filter: LineFilter<'_>,
    ) -> Result<ExitStatus, String> {
        let started = now();
        let command_line = command.join(" ");
        let failed = |error: std::io::Error| format!("`{command_line}`: {error}");
        self.print_progress(&format!("{name} started: {command_line}"));

        let (output, writer) = std::io::pipe().map_err(failed)?;
        let mut shell = process::command_without_cargo_env("sh");
        shell.args(["-c", TIMING_SCRIPT, "sh"]).args(command);
        shell.current_dir(self.root).stdin(Stdio::null());
        shell
            .stdout(writer.try_clone().map_err(failed)?)
            .stderr(writer);
        let mut child = shell.spawn().map_err(failed)?;
        // Close this process's write end of the pipe, or reading would never reach EOF.
        drop(shell);

        let mut cpu_seconds = 0.0;
        for line in BufReader::new(output).split(b'\n') {
            let line = String::from_utf8_lossy(&line.map_err(failed)?).into_owned();
            if let Some(seconds) = parse_cpu_seconds(&line) {
                cpu_seconds = seconds;
            } else if let Some(text) = filter(&line) {
                self.print(name, &text);
            }
        }

        let status = child.wait().map_err(failed)?;
        let seconds = started.elapsed().as_secs_f64();
        let verb = if status.success() {
            "finished"
        } else {
            "failed"
        };
        self.print_progress(&format!(
            "{name} {verb} after {seconds:.0} s and {cpu_seconds:.0} CPU-seconds"
        ));

        let mut timings = self.timings.lock().unwrap_or_else(PoisonError::into_inner);
        timings.push(StepTiming {
            name: name.to_owned(),
            seconds,
            cpu_seconds,
        });
        Ok(status)
    }

    /// Prints an event with the minutes and seconds since the start of the run.
    fn print_progress(&self, event: &str) {
        let elapsed_seconds = self.started.elapsed().as_secs();
        println!(
            "==> [{:02}:{:02}] {event}",
            elapsed_seconds / 60,
            elapsed_seconds % 60
        );
    }

    fn print(&self, name: &str, line: &str) {
        if self.active_parallel_calls.load(Relaxed) > 0 {
            println!("{name}: {line}");
        } else {
            println!("{line}");
        }
    }
}

/// Returns the current time.
#[expect(
    clippy::disallowed_methods,
    reason = "durations are reported and budgeted, but never asserted"
)]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Parses a line of the shell's `times`, such as `1m2.50s 0m0.50s`, and returns user plus system time.
fn parse_cpu_seconds(line: &str) -> Option<f64> {
    let seconds = |time: &str| {
        let (minutes, seconds) = time.strip_suffix('s')?.split_once('m')?;
        Some(f64::from(minutes.parse::<u32>().ok()?) * 60.0 + seconds.parse::<f64>().ok()?)
    };
    let (user, system) = line.split_once(' ')?;
    Some(seconds(user)? + seconds(system)?)
}

#[cfg(test)]
mod tests {
    use super::{StepRunner, parse_cpu_seconds};
    use std::path::Path;

    #[test]
    fn cpu_times_are_parsed_from_shell_output() {
        assert_eq!(parse_cpu_seconds("1m2.50s 0m0.50s"), Some(63.0));
        assert_eq!(parse_cpu_seconds("0m0.000000s 0m0.250000s"), Some(0.25));
        assert_eq!(parse_cpu_seconds("test a ... ok"), None);
        assert_eq!(parse_cpu_seconds("10m rest"), None);
    }

    #[test]
    fn failing_build_step_or_crashed_test_runner_fails_the_run() {
        let steps = StepRunner::new(Path::new("."));
        assert_eq!(steps.run("good", &["true"]), Ok(()));
        assert!(steps.run("bad", &["false"]).is_err());
        steps.run_tests("tests", &["echo", "test result: ok. 2 passed; 0 failed"]);
        assert_eq!(steps.print_test_summary(), Ok(()));
        steps.run_tests("died", &["false"]);
        assert!(steps.print_test_summary().is_err());
    }

    #[test]
    fn failure_in_one_parallel_lane_fails_the_run() {
        let steps = StepRunner::new(Path::new("."));
        let passing =
            || steps.run_tests("passing", &["echo", "test result: ok. 1 passed; 0 failed"]);
        let failing = || steps.run_tests("failing", &["false"]);

        steps.run_in_parallel(&[&passing, &failing]);

        assert_eq!(steps.timings.lock().unwrap().len(), 2);
        assert!(steps.print_test_summary().is_err());
    }
}
