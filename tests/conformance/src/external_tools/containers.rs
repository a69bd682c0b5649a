//! The container engine, Docker Compose and Testcontainers, for `cargo xtask containers`.

use super::cache::{self, CacheKey};
use super::{
    binary_from_package, debian_binary, ensure_network_tools, install_conda_package, manifests_dir,
    maven_jars, npm_modules, python_venv,
};
use crate::error::TestError;
use std::path::PathBuf;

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
        (
            "JARS",
            maven_jars("containers-java", &scripts_dir().join("pom.xml"))?,
        ),
        ("NODE_PATH", npm_modules("containers", &[])?),
    ])
}

fn docker_compose() -> Result<PathBuf, TestError> {
    let manifest = scripts_dir().join("conda.txt");
    let install = |dir: &_| install_conda_package(&manifest, "docker-compose", dir);

    let dir = cache::download("docker-compose", CacheKey::of_files(&[&manifest])?, install)?;
    Ok(dir.join("bin/docker-compose"))
}
