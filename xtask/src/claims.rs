//! `cargo xtask claims [CHECK..]`: tests 10 MB records through replication, tiered storage and mirroring, and
//! bootstrapping through HAProxy.

use crate::steps::StepRunner;
use crate::{builds, process};
use conformance::external_tools;

const SCRIPT: &str = "tests/claims/check.py";

pub(crate) fn run(steps: &StepRunner<'_>, checks: &[&str]) -> Result<(), String> {
    let python = external_tools::python_with_clients()?.display().to_string();
    let haproxy = external_tools::debian_binary("haproxy", "-v")?
        .display()
        .to_string();
    let node = builds::node_under_test(steps)?.display().to_string();

    let command = [&python, "-B", SCRIPT, &node, &haproxy];
    process::run(steps.root, &[&command[..], checks].concat())
}
