//! Opens the data directories that earlier releases have written. See `tests/released-data/README.md`.

use conformance::error::TestError;
use conformance::external_tools::thalweg_binary;
use conformance::harness::{ScenarioContext, workspace_root};
use conformance::process::run;
use std::process::Command;
use std::time::Duration;

/// The number of ports that the script's nodes need.
const PORT_COUNT: usize = 9;
/// Longer than the script's own deadlines, so that it reports what it was waiting for.
const SCRIPT_DEADLINE: Duration = Duration::from_secs(240);

/// Checks that this build serves the records, groups, mirror, views, tiered segments and backups of every release.
pub(super) fn still_opens(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let mut command = Command::new("python3");
    command.arg(workspace_root().join("tests/released-data/check.py"));
    command.arg(thalweg_binary()?);
    command.arg("--work-dir").arg(&context.dir);

    command.arg("--ports");
    for _ in 0..PORT_COUNT {
        command.arg(context.reserve_port().to_string());
    }

    run(&mut command, SCRIPT_DEADLINE)?;
    Ok(())
}
