//! `cargo xtask sql-diff [--queries N] [--seed S]`: compares the results of generated queries with PostgreSQL's.

use crate::steps::StepRunner;
use crate::test_suite::{self, TEST_PROFILE};
use conformance::error::TestError;
use conformance::external_tools;
use std::path::Path;

pub(crate) fn run(root: &Path, args: &[String]) -> Result<(), String> {
    let steps = StepRunner::new(root);
    test_suite::build(&steps)?;
    test_suite::build_sql(&steps)?;
    let mut command =
        external_tools::sql_diff_command(&test_suite::binary_path(root, TEST_PROFILE, "thalweg"))
            .map_err(|(TestError::Failed(reason) | TestError::Skipped(reason))| reason)?;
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
