//! Compares the results of bounded queries and materialized views with PostgreSQL's. `cargo xtask sql-diff` and
//! `cargo xtask view-diff` run many more.

use super::cli_commands::thalweg_binary;
use conformance::error::{TestError, ensure};
use conformance::external_tools::{self, SqlComparison};
use conformance::harness::ScenarioContext;
use conformance::process::run_unchecked;
use std::time::Duration;

/// The timeout for the whole comparison, long enough for an unoptimized SQL service on a busy machine.
const DEADLINE: Duration = Duration::from_secs(900);

pub(super) fn sample_matches(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    compare(context, SqlComparison::Queries, &["--queries", "80"])
}

/// Runs one round of views over streams and one over tables.
pub(super) fn sample_of_views_matches(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let size = ["--views", "12", "--round-size", "6"];
    compare(context, SqlComparison::Views, &size)
}

fn compare(
    context: &ScenarioContext<'_>,
    comparison: SqlComparison,
    args: &[&str],
) -> Result<(), TestError> {
    let mut command = external_tools::sql_diff_command(comparison, &thalweg_binary(context)?)?;
    let ports = [(); 4].map(|()| context.reserve_port().to_string());

    let output = run_unchecked(command.args(args).arg("--ports").args(ports), DEADLINE)?;

    ensure(output.status.success(), || {
        format!(
            "the comparison failed:\n{}{}",
            output.stdout_text(),
            output.stderr
        )
    })
}
