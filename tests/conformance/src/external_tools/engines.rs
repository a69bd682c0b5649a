//! Downloads the engines and connectors that the guide's pages `engines.md` and `connect.md` use, the older Kafka
//! releases of the mirroring scenarios, and MirrorMaker 2. Their manifests are in `tests/conformance/peers/engines`.

use super::cache::{self, CacheKey};
use super::{
    FETCH_DEADLINE, fetch_maven_jars, manifests_dir, maven_jars, python_venv, require_binary,
    skip_on_error,
};
use crate::error::{ErrorContext, TestError};
use crate::process::run;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The Maven coordinates of Spark's Kafka connector. The version must be the one in `spark.txt`.
const SPARK_KAFKA_PACKAGE: &str = "org.apache.spark:spark-sql-kafka-0-10_2.13:4.3.0";

/// Returns the path of a manifest or script.
pub fn manifest(name: &str) -> PathBuf {
    manifests_dir().join("engines").join(name)
}

/// Returns the directory with the jars that `NAME.pom.xml` lists, and their dependencies.
pub fn jars(name: &str) -> Result<PathBuf, TestError> {
    maven_jars(
        &format!("{name}-jars"),
        &manifest(&format!("{name}.pom.xml")),
    )
}

/// Returns the `bin` directory of a virtual environment with the packages that `NAME.txt` lists.
pub fn python_bin_dir(name: &str) -> Result<PathBuf, TestError> {
    let mut python = python_venv(name, &format!("engines/{name}.txt"), name)?;
    python.pop();
    Ok(python)
}

/// Returns a directory for Spark's `spark.jars.ivy` setting that already holds the Kafka connector, so that
/// `spark-submit --packages` works without a network.
pub fn spark_package_cache() -> Result<PathBuf, TestError> {
    require_binary("java", &["-version"])?;
    let bin = python_bin_dir("spark")?;
    cache::download("spark-packages", CacheKey::of(SPARK_KAFKA_PACKAGE), |dir| {
        std::fs::write(dir.join("empty.py"), "").context("empty.py")?;
        let mut command = Command::new(bin.join("spark-submit"));
        command
            .env("PYSPARK_PYTHON", bin.join("python"))
            .current_dir(dir);
        // Spark also searches `~/.m2`, and fails if it finds a pom there without its jar.
        command
            .arg("--driver-java-options")
            .arg(format!("-Duser.home={}", dir.display()));
        command
            .arg("--conf")
            .arg(format!("spark.jars.ivy={}", dir.display()));
        command.args(["--packages", SPARK_KAFKA_PACKAGE, "empty.py"]);
        skip_on_error(run(&mut command, FETCH_DEADLINE), "Spark's Kafka connector")
    })
}

/// Returns the directory of a Flink distribution, with `bin` and `lib`.
pub fn flink_home() -> Result<PathBuf, TestError> {
    let manifests = ["flink.txt", "flink-gateway.pom.xml"].map(manifest);
    let install = |dir: &Path| {
        require_binary("python3", &["--version"])?;
        let mut command = Command::new("python3");
        command.args([
            "-m",
            "pip",
            "install",
            "--quiet",
            "--disable-pip-version-check",
            "--no-compile",
            "--no-deps",
        ]);

        // Flink has no wheel for a later Python. The tests use only its jars and shell scripts.
        command.arg("--python-version=3.12");

        command
            .arg("--requirement")
            .arg(&manifests[0])
            .arg("--target")
            .arg(dir);
        skip_on_error(run(&mut command, FETCH_DEADLINE), "Flink")?;
        fetch_maven_jars(
            &manifests[1],
            &dir.join("pyflink/opt"),
            "Flink's SQL gateway",
        )
    };
    Ok(cache::download("flink", CacheKey::of_files(&manifests)?, install)?.join("pyflink"))
}
