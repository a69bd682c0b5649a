//! `cargo xtask upgrade [OPTION..]`: upgrades a cluster under load from the oldest supported version, and rolls it
//! back. The options are those of `cargo xtask crash`.

use crate::{process, test_suite};
use conformance::error::TestError;
use conformance::external_tools::cache::{self, CacheKey};
use conformance::harness::target_dir;
use std::path::Path;

/// The release to upgrade from.
const OLDEST_SUPPORTED_COMMIT: &str = "79b04e963";

pub(crate) fn run(root: &Path, options: &[&str]) -> Result<(), String> {
    let install = |dir: &Path| build_old_node(root, dir).map_err(TestError::Failed);
    let dir = cache::download(
        "old-thalweg",
        CacheKey::of(OLDEST_SUPPORTED_COMMIT),
        install,
    )?;

    let old_node = dir.join("thalweg").display().to_string();
    let args = [
        &["--old-binary", &old_node],
        options,
        &["survives_rolling_restarts"],
    ]
    .concat();
    test_suite::run_scenarios(root, "crash", &args)
}

/// Builds the old node without optimization, and copies it to `dir`.
fn build_old_node(root: &Path, dir: &Path) -> Result<(), String> {
    let work_dir = target_dir().join("upgrade");
    let io_error = |error| {
        format!(
            "failed to build the old node in {}: {error}",
            work_dir.display()
        )
    };
    std::fs::create_dir_all(&work_dir).map_err(io_error)?;

    let archive = format!("--output={}/source.tar", work_dir.display());
    process::run(root, &["git", "archive", &archive, OLDEST_SUPPORTED_COMMIT])?;
    process::run(&work_dir, &["tar", "--extract", "--file", "source.tar"])?;

    let build = ["cargo", "build", "--locked", "--target-dir", "target"];
    process::run_with_env(
        &work_dir,
        &build,
        &[
            ("CARGO_INCREMENTAL", "0"),
            ("CARGO_PROFILE_DEV_DEBUG", "false"),
        ],
    )?;

    std::fs::copy(work_dir.join("target/debug/thalweg"), dir.join("thalweg")).map_err(io_error)?;
    std::fs::remove_dir_all(&work_dir).map_err(io_error)
}
