//! `cargo xtask sql-diff`, `view-diff` and `view-tpch`: compare the results of queries and views with PostgreSQL's.
//!
//! The arguments go to the Python script, which lists them with `--help`.

use crate::builds;
use crate::steps::StepRunner;
use conformance::external_tools::{self, SqlComparison};
use std::path::Path;

pub(crate) fn run(root: &Path, comparison: SqlComparison, args: &[String]) -> Result<(), String> {
    let node = builds::node_under_test(&StepRunner::new(root))?;

    let mut command = external_tools::sql_diff_command(comparison, &node)?;
    let status = command
        .args(args)
        .status()
        .map_err(|error| format!("failed to start Python: {error}"))?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("the comparison with PostgreSQL failed: {status}"))
    }
}
