//! Runs a browser test from `tests/conformance/peers/console`.

use conformance::error::{TestError, ensure};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::process::ChildProcess;
use std::process::Command;
use std::time::Duration;

/// The timeout for a whole script.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(400);

/// A running browser test.
pub(super) struct Browser(ChildProcess);

impl Browser {
    /// Starts `script` with `args`, and installs Chromium and its driver first if needed.
    pub(super) fn start(
        context: &ScenarioContext<'_>,
        script: &str,
        args: &[&str],
    ) -> Result<Browser, TestError> {
        external_tools::ensure_chromium()?;
        let mut command = Command::new("node");
        command
            .arg(external_tools::browser_script(script)?)
            .args(args);
        ChildProcess::start(&mut command, &context.path(&format!("{script}.log"))).map(Browser)
    }

    /// Waits until the script prints `expected`. Returns the script's output as an error if it fails first.
    pub(super) fn await_line(&self, expected: &str) -> Result<(), TestError> {
        let outcome = |line: &str| (line == expected || line == "failed").then(|| line == expected);
        ensure(self.0.await_line(SCRIPT_TIMEOUT, outcome)?, || {
            self.0.output_text()
        })
    }

    /// Waits until the script has passed and exited. Its exit handlers stop the processes that it started.
    pub(super) fn finish(self) -> Result<(), TestError> {
        self.await_line("done")?;
        self.0.await_exit(SCRIPT_TIMEOUT)
    }
}
