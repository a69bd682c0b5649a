//! Compiles the executables that we ship. Zig compiles their few C parts, and links them against an old glibc, so that
//! one file runs on every current distribution and can still load MIT Kerberos.

use super::EXECUTABLES;
use crate::process;
use conformance::harness::target_dir;
use std::path::{Path, PathBuf};

/// The oldest glibc on which the executables run: that of RHEL 8 and Debian 10.
pub(super) const GLIBC_VERSION: &str = "2.28";

/// The directory where the compiler and linker are cached between runs, relative to the workspace root.
const TOOLCHAIN_DIR: &str = "target/tools/builder";
const TOOLCHAIN_REQUIREMENTS: &str = "packaging/builder.txt";

const MACOS_TARGET: &str = "aarch64-apple-darwin";
/// The packages that must compile for macOS. The other published libraries are their dependencies.
const MACOS_PACKAGES: [&str; 4] = [
    "thalweg",
    "thalweg-schema-client",
    "thalweg-streams",
    "thalweg-test-broker",
];

/// A processor architecture for which we build packages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Architecture {
    Amd64,
    Arm64,
}

impl Architecture {
    pub(super) const ALL: [Architecture; 2] = [Architecture::Amd64, Architecture::Arm64];

    /// Returns the architecture of this machine.
    pub(crate) fn host() -> Result<Architecture, String> {
        match std::env::consts::ARCH {
            "x86_64" => Ok(Architecture::Amd64),
            "aarch64" => Ok(Architecture::Arm64),
            other => Err(format!(
                "there are no packages for the architecture {other}"
            )),
        }
    }

    /// Returns the name that Debian and container images use.
    pub(super) fn name(self) -> &'static str {
        match self {
            Architecture::Amd64 => "amd64",
            Architecture::Arm64 => "arm64",
        }
    }

    /// Returns Rust's target triple.
    pub(super) fn target(self) -> &'static str {
        match self {
            Architecture::Amd64 => "x86_64-unknown-linux-gnu",
            Architecture::Arm64 => "aarch64-unknown-linux-gnu",
        }
    }
}

/// Compiles the executables that the packages contain, and returns their directory.
pub(crate) fn compile(root: &Path, architecture: Architecture) -> Result<PathBuf, String> {
    let target = architecture.target();
    install_target(root, target)?;

    let target_option = format!("--target={target}.{GLIBC_VERSION}");
    let mut build = vec!["cargo", "zigbuild", &target_option, "--profile=dist"];
    build.extend(["--locked", "--no-default-features"]);
    for name in EXECUTABLES {
        build.extend(["--package", name]);
    }

    let path = path_with_toolchain(root)?;
    process::run_with_env(root, &build, &[("PATH", &path)])?;

    Ok(target_dir().join(target).join("dist"))
}

/// Checks that the CLI and the libraries compile for macOS. Nothing is linked, so this needs no Apple SDK.
pub(crate) fn check_for_macos(root: &Path) -> Result<(), String> {
    install_target(root, MACOS_TARGET)?;

    let mut check = vec!["cargo-zigbuild", "check", "--locked", "--keep-going"];
    check.extend(["--target", MACOS_TARGET]);

    // The C code of mimalloc needs a header that only Apple's SDK has. This setting replaces its build script.
    let skip_mimalloc = format!("target.{MACOS_TARGET}.mimalloc.rustc-link-lib=[]");
    check.extend(["--config", &skip_mimalloc]);

    for name in MACOS_PACKAGES {
        check.extend(["--package", name]);
    }

    let path = path_with_toolchain(root)?;
    process::run_with_env(root, &check, &[("PATH", &path)])
}

fn install_target(root: &Path, target: &str) -> Result<(), String> {
    let installed = process::run_for_stdout(root, &["rustup", "target", "list", "--installed"])?;
    if installed.lines().any(|line| line == target) {
        return Ok(());
    }

    process::run(root, &["rustup", "target", "add", target])
}

/// Returns a `PATH` that has the compiler and linker. Installs them unless they are cached or already on the `PATH`.
fn path_with_toolchain(root: &Path) -> Result<String, String> {
    let path = std::env::var("PATH").unwrap_or_default();
    if process::succeeds(root, &["cargo-zigbuild", "--version"]) {
        return Ok(path);
    }

    let dir = root.join(TOOLCHAIN_DIR);
    if !dir.join("bin/cargo-zigbuild").exists() {
        install_toolchain(root, &dir.display().to_string())?;
    }

    Ok(format!("{}/bin:{path}", dir.display()))
}

fn install_toolchain(root: &Path, dir: &str) -> Result<(), String> {
    process::run(root, &["python3", "-m", "venv", dir])?;

    let python = format!("{dir}/bin/python");
    let mut install = vec![python.as_str(), "-m", "pip", "install", "--quiet"];
    install.extend(["--no-deps", "--require-hashes", "--only-binary=:all:"]);
    install.extend(["--requirement", TOOLCHAIN_REQUIREMENTS]);
    process::run(root, &install)
}
