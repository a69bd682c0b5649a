//! The container engine, Docker Compose and Testcontainers, for `cargo xtask containers`.

use super::{
    FETCH_DEADLINE, binary_from_package, debian_binary, ensure_network_tools, fetch_maven_jars,
    get_or_fill_cache_dir, manifests_dir, python_venv, require_binary, skip_on_error,
};
use crate::error::{ErrorContext, TestError};
use crate::process::run;
use std::path::PathBuf;
use std::process::Command;

/// Returns the directory with the checks' scripts and manifests.
pub fn scripts_dir() -> PathBuf {
    manifests_dir().join("containers")
}

/// Installs Podman and the clients. Returns the environment variables by which the scripts find them.
pub fn install() -> Result<[(&'static str, PathBuf); 4], TestError> {
    ensure_network_tools()?;
    binary_from_package("netavark", "/usr/lib/podman/netavark", "--version")?;
    binary_from_package("aardvark-dns", "/usr/lib/podman/aardvark-dns", "--version")?;
    for name in ["runc", "podman", "debootstrap"] {
        debian_binary(name, "--version")?;
    }
    Ok([
        ("COMPOSE", docker_compose()?),
        (
            "PYTHON",
            python_venv(
                "containers-python",
                "containers/requirements.txt",
                "Testcontainers for Python",
            )?,
        ),
        ("JARS", java_jars()?),
        ("NODE_PATH", node_modules()?),
    ])
}

fn docker_compose() -> Result<PathBuf, TestError> {
    let files = [
        scripts_dir().join("conda.txt"),
        manifests_dir().join("stores/install.py"),
    ];
    let dir = get_or_fill_cache_dir("docker-compose", &files, |dir| {
        let mut command = Command::new(python_venv(
            "rattler",
            "stores/requirements.txt",
            "the conda client",
        )?);
        command
            .arg(&files[1])
            .arg(&files[0])
            .arg("docker-compose")
            .arg(dir);
        skip_on_error(run(&mut command, FETCH_DEADLINE), "Docker Compose")
    })?;
    Ok(dir.join("bin/docker-compose"))
}

fn java_jars() -> Result<PathBuf, TestError> {
    let pom = [scripts_dir().join("pom.xml")];
    get_or_fill_cache_dir("containers-java", &pom, |dir| {
        fetch_maven_jars(&pom[0], dir, "Testcontainers for Java")
    })
}

fn node_modules() -> Result<PathBuf, TestError> {
    let manifest = [scripts_dir().join("package.json")];
    let dir = get_or_fill_cache_dir("containers-node", &manifest, |dir| {
        require_binary("npm", &["--version"])?;
        std::fs::copy(&manifest[0], dir.join("package.json")).context("copying package.json")?;
        let mut command = Command::new("npm");
        command
            .args([
                "install",
                "--no-audit",
                "--no-fund",
                "--no-package-lock",
                "--ignore-scripts",
            ])
            .current_dir(dir);
        skip_on_error(
            run(&mut command, FETCH_DEADLINE),
            "Testcontainers for Node.js",
        )
    })?;
    Ok(dir.join("node_modules"))
}
