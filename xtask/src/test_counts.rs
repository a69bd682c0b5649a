//! Totals the results of all test runners into the summary line `N passed, N failed, N skipped`.
//!
//! Each skipped test is listed with its reason. In CI a skip is a failure, so a green run means that everything ran.
//! Failures are repeated before the summary, because a CI service may keep only the end of the output.

/// The output of each failed test is repeated before the final summary, up to this many lines per test.
/// [`MAX_FAILURE_LINES`] limits the total for all failed tests.
const LINES_PER_FAILURE: usize = 12;
const MAX_FAILURE_LINES: usize = 120;

/// Counts over all runners.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct TestCounts {
    pub(crate) passed: u64,
    pub(crate) failed: u64,
    /// The tests that were skipped, and why.
    pub(crate) skipped_tests: Vec<String>,
    /// The first lines of each failure.
    failures: Vec<String>,
    /// How many more output lines may still be captured as part of the most recent failure.
    failure_lines_left: usize,
}

impl TestCounts {
    /// Parses one line of test runner output, and counts the results and ignored tests that it reports. Cargo and the
    /// conformance harness use the same format.
    pub(crate) fn count_output_line(&mut self, line: &str) {
        self.capture_failure(line);
        if let Some((_, counts)) = line.split_once("test result: ") {
            for part in counts
                .split_once(". ")
                .map_or("", |(_, rest)| rest)
                .split("; ")
            {
                match part.split_once(' ') {
                    Some((count, "passed")) => self.passed += count.parse().unwrap_or(0),
                    Some((count, "failed")) => self.failed += count.parse().unwrap_or(0),
                    _ => {}
                }
            }
        } else if let Some((name, reason)) = line
            .strip_prefix("test ")
            .and_then(|rest| rest.split_once(" ... ignored"))
        {
            let reason = reason.trim_start_matches([',', ' ']);
            let reason = if reason.is_empty() {
                "no reason given"
            } else {
                reason
            };
            self.skipped_tests.push(format!("{name}: {reason}"));
        }
    }

    /// Captures the output lines that explain a test failure. The conformance and crash test harnesses print these
    /// lines right after `FAILED`. Cargo prints them later, starting with the test thread's panic message.
    fn capture_failure(&mut self, line: &str) {
        if line.contains(" ... FAILED")
            || (line.starts_with("thread '") && line.contains(" panicked at "))
        {
            self.failure_lines_left = LINES_PER_FAILURE;
        } else if line.is_empty()
            || line.starts_with("test ")
            || line.starts_with("stack backtrace")
        {
            self.failure_lines_left = 0;
        }
        if self.failure_lines_left > 0 {
            self.failure_lines_left -= 1;
            self.failures.push(line.to_owned());
        }
    }

    /// Counts one failure for a test runner that failed without reporting a failed test.
    pub(crate) fn record_runner_failure(&mut self, reason: &str) {
        println!("{reason}: counted as one failure");
        self.failed += 1;
        self.failures.push(reason.to_owned());
    }

    /// Adds the counts of another tally.
    pub(crate) fn add(&mut self, other: TestCounts) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.skipped_tests.extend(other.skipped_tests);
        if other.failed > 0 {
            self.failures.extend(other.failures);
        }
    }

    /// Prints the failures, the skipped tests and the summary line. Fails if a test failed or none ran, or if one was
    /// skipped in CI.
    pub(crate) fn print_summary(&self, ci: bool) -> Result<(), String> {
        for line in self.failures.iter().take(MAX_FAILURE_LINES) {
            println!("| {line}");
        }
        for skip in &self.skipped_tests {
            println!("skipped {skip}");
        }
        println!(
            "{} passed, {} failed, {} skipped",
            self.passed,
            self.failed,
            self.skipped_tests.len()
        );
        if self.failed > 0 {
            return Err(format!("{} tests failed", self.failed));
        }
        if self.passed == 0 {
            return Err("no test ran".to_owned());
        }
        if ci && !self.skipped_tests.is_empty() {
            return Err(format!(
                "{} tests were skipped, which is not allowed with CI=true",
                self.skipped_tests.len()
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::TestCounts;

    fn counts_from_lines(lines: &[&str]) -> TestCounts {
        let mut tally = TestCounts::default();
        lines.iter().for_each(|line| tally.count_output_line(line));
        tally
    }

    #[test]
    fn test_counts_are_summed_across_test_binaries() {
        let tally = counts_from_lines(&[
            "test result: ok. 12 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.00s",
            "test result: FAILED. 3 passed; 2 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.00s",
        ]);
        assert_eq!((tally.passed, tally.failed), (15, 2));
        assert!(tally.print_summary(false).is_err());
    }

    #[test]
    fn skipped_test_is_listed_and_fails_only_in_ci() {
        let tally = counts_from_lines(&[
            "test result: ok. 1 passed; 0 failed; 1 ignored",
            "test kcat_round_trip ... ignored, kcat is not installed",
        ]);
        assert_eq!(
            tally.skipped_tests,
            ["kcat_round_trip: kcat is not installed"]
        );
        assert_eq!(tally.print_summary(false), Ok(()));
        assert!(tally.print_summary(true).is_err());
    }

    #[test]
    fn failure_reasons_are_captured_from_harness_and_cargo_output() {
        let rig = [
            "test kill_9 ... FAILED (3.2 s): 5 records are lost",
            "    its files: here",
        ];
        let cargo = [
            "test a::b ... FAILED",
            "thread 'a::b' (7) panicked at a.rs:1:1:",
            "1 is not 2",
        ];
        let lines = [
            rig[0],
            rig[1],
            "test c ... ok",
            cargo[0],
            "",
            "failures:",
            cargo[1],
            cargo[2],
            "stack backtrace:",
        ];
        assert_eq!(
            counts_from_lines(&lines).failures,
            [&rig[..], &cargo].concat()
        );
    }

    #[test]
    fn run_without_tests_fails() {
        assert!(TestCounts::default().print_summary(false).is_err());
    }

    #[test]
    fn output_lines_without_test_totals_do_not_change_counts() {
        assert_eq!(
            counts_from_lines(&["running 3 tests", "test a::b ... ok", "12 passed"]),
            TestCounts::default()
        );
    }
}
