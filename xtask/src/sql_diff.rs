//! `cargo xtask sql-diff [--queries N] [--seed S]`: compares the results of generated queries with PostgreSQL's.

use crate::builds;
use crate::steps::StepRunner;
use conformance::external_tools;
use std::path::Path;

pub(crate) fn run(root: &Path, args: &[String]) -> Result<(), String> {
    let node = builds::node_under_test(&StepRunner::new(root))?;

    let mut command = external_tools::sql_diff_command(&node)?;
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
