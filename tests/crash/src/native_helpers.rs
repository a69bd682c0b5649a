//! Builds the two programs in `tests/crash/native`. They are written in C because they need system calls that safe Rust
//! lacks. A machine that builds Rust normally has `cc`; if not, the scenarios that need them are skipped.

use conformance::error::{ErrorContext, TestError};
use conformance::harness::workspace_root;
use conformance::process::{CLIENT_DEADLINE, run};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Returns the program that simulates a power loss on a file system.
pub fn power_loss_binary() -> Result<PathBuf, TestError> {
    compile_if_stale("powercut")
}

/// Returns the program that runs a command with its syncs turned into no-ops.
pub fn no_sync_wrapper() -> Result<PathBuf, TestError> {
    compile_if_stale("liar")
}

/// Compiles a program unless the binary is newer than its source.
fn compile_if_stale(name: &str) -> Result<PathBuf, TestError> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("native")
        .join(format!("{name}.c"));
    let dir = workspace_root().join("target/crash");
    std::fs::create_dir_all(&dir).context(dir.display())?;
    let binary = dir.join(name);
    let modified = |path: &Path| path.metadata().and_then(|meta| meta.modified()).ok();
    if modified(&binary)
        .is_some_and(|built| modified(&source).is_some_and(|written| written < built))
    {
        return Ok(binary);
    }
    let mut command = Command::new("cc");
    command
        .args(["-std=gnu23", "-O1", "-Wall", "-o"])
        .arg(&binary)
        .arg(&source);
    match run(&mut command, CLIENT_DEADLINE) {
        Ok(_) => Ok(binary),
        Err(TestError::Failed(reason)) => Err(TestError::Skipped(format!(
            "failed to compile {name}.c: {reason}"
        ))),
        Err(skipped) => Err(skipped),
    }
}
