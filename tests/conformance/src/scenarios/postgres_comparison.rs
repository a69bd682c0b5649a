//! Compares the results of bounded queries with PostgreSQL's. `cargo xtask sql-diff` runs many more queries.

use super::cli_commands::thalweg_binary;
use conformance::error::{TestError, ensure};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::process::run_unchecked;
use std::time::Duration;

/// The timeout for the whole comparison, long enough for an unoptimized SQL service on a busy machine.
const DEADLINE: Duration = Duration::from_secs(900);

pub(super) fn sample_matches(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let mut command = external_tools::sql_diff_command(&thalweg_binary(context)?)?;
    let ports = [(); 3].map(|()| context.reserve_port().to_string());
    let output = run_unchecked(
        command.args(["--queries", "200", "--ports"]).args(ports),
        DEADLINE,
    )?;
    ensure(output.status.success(), || {
        format!(
            "the comparison failed:\n{}{}",
            output.stdout_text(),
            output.stderr
        )
    })
}
