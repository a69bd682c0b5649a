//! `cargo xtask kubernetes`: installs, upgrades and resizes the Helm chart on a real one-machine Kubernetes cluster.
//! Needs root on Debian. The test is `tests/kubernetes/chart_test.py`.
//!
//! If `THALWEG_CONFORMANCE_BINARY` is set, that executable and the `thalweg-sql` next to it are tested instead of a new
//! build.

use crate::steps::StepRunner;
use crate::{builds, process};
use conformance::external_tools;
use std::path::Path;

/// The directory of the cluster's files and logs, relative to the workspace root.
const WORK_DIR: &str = "target/kubernetes";
const CONDA_PACKAGES: [&str; 4] = ["kubernetes-server", "kubernetes-helm", "etcd", "coredns"];
/// The container runtime, its network plugins, the pods' sandbox process, and the tools that the test calls.
const DEBIAN_PACKAGES: [&str; 8] = [
    "containerd",
    "containernetworking-plugins",
    "catatonit",
    "iproute2",
    "iptables",
    "openssl",
    "curl",
    "postgresql-client",
];

pub(crate) fn run(root: &Path) -> Result<(), String> {
    let binary = builds::node_under_test(&StepRunner::new(root))?;

    if !process::succeeds(
        root,
        &[&["dpkg", "--status"], &DEBIAN_PACKAGES[..]].concat(),
    ) {
        process::run(root, &["apt-get", "update"])?;
        let install = [
            "apt-get",
            "install",
            "-y",
            "--no-install-recommends",
            "--no-upgrade",
        ];
        process::run(root, &[&install[..], &DEBIAN_PACKAGES[..]].concat())?;
    }
    let mut path = std::env::var("PATH").unwrap_or_default();
    for package in CONDA_PACKAGES {
        let dir = external_tools::conda_binaries(package)?;
        path = format!("{}:{path}", dir.display());
    }
    let (binary, dir) = (
        binary.display().to_string(),
        root.join(WORK_DIR).display().to_string(),
    );
    let isolated = [
        "unshare",
        "--net",
        "--mount",
        "--uts",
        "--pid",
        "--fork",
        "--mount-proc",
        "--kill-child",
    ];
    let test = [
        "python3",
        "-B",
        "-u",
        "tests/kubernetes/chart_test.py",
        &binary,
        &dir,
    ];
    process::run_with_env(root, &[&isolated[..], &test].concat(), &[("PATH", &path)])
}
