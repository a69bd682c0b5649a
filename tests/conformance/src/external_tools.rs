//! Downloads third-party clients and tools through their package managers, and caches them.
//!
//! Each tool has a manifest in `tests/conformance/peers`. If a tool is unavailable, the test is skipped with an
//! explanation.

pub mod cache;
pub mod containers;
pub mod engines;

use crate::error::{ErrorContext, TestError, fail};
use crate::process::{last_lines, run};
use cache::CacheKey;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The download timeout, long enough for a slow mirror.
const FETCH_DEADLINE: Duration = Duration::from_secs(900);
/// Disables the optimizing JIT compiler, which does not pay off in a JVM that runs for seconds.
const C1_ONLY_JIT_FLAG: &str = "-XX:TieredStopAtLevel=1";
/// Go build flags that disable debug information and inlining, which take much of the build time. Building with other
/// flags would recompile Go's standard library and the clients.
pub const GO_FLAGS: [&str; 2] = ["-gcflags=all=-dwarf=false -l", "-ldflags=-s -w"];

/// Returns the directory that holds the package manifests and scripts for the third-party clients and tools.
pub fn manifests_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("peers")
}

/// Returns Debian's kcat.
pub fn kcat_binary() -> Result<PathBuf, TestError> {
    debian_binary("kcat", "-V")
}

/// Returns the binary from the Debian package of the same name. Installs it if it is missing and the user is root.
pub fn debian_binary(name: &str, version: &str) -> Result<PathBuf, TestError> {
    binary_from_package(name, name, version)
}

/// Returns `psql`, the Postgres command-line client.
pub fn psql_binary() -> Result<PathBuf, TestError> {
    binary_from_package("postgresql-client", "psql", "--version")
}

/// Ensures that Chromium's headless shell is installed. It has the same engine as the full browser, but spends no CPU
/// time on a user interface.
pub fn ensure_chromium() -> Result<(), TestError> {
    debian_binary("chromium-headless-shell", "--version").map(drop)
}

/// Ensures that `ip` and `iptables` are installed, for creating and partitioning network namespaces.
pub fn ensure_network_tools() -> Result<(), TestError> {
    binary_from_package("iproute2", "ip", "-Version")?;
    debian_binary("iptables", "--version").map(drop)
}

/// Returns a binary from a Debian package, installing the package if needed.
fn binary_from_package(name: &str, binary: &str, version: &str) -> Result<PathBuf, TestError> {
    let path = PathBuf::from(binary);
    if succeeds(Command::new(&path).arg(version)) {
        return Ok(path);
    }
    install_debian_package(name).map(|()| path)
}

/// Ensures that MIT's KDC, its tools and librdkafka's GSSAPI plugin are installed. The packages' own services do not
/// run, because the machine has no realm.
pub fn ensure_kerberos_packages() -> Result<(), TestError> {
    let is_missing = |name: &&str| {
        let status = run(
            Command::new("dpkg-query").args(["--status", name]),
            FETCH_DEADLINE,
        );
        !status.is_ok_and(|status| status.stdout_text().contains("ok installed"))
    };
    let packages = [
        "krb5-admin-server",
        "krb5-kdc",
        "krb5-user",
        "libsasl2-modules-gssapi-mit",
    ];
    packages
        .into_iter()
        .filter(is_missing)
        .try_for_each(install_debian_package)
}

fn install_debian_package(name: &str) -> Result<(), TestError> {
    if !rustix::process::geteuid().is_root() {
        return skip(format!(
            "{name} is not installed, and installing it requires root (apt-get install {name})"
        ));
    }
    let install = || {
        let mut command = Command::new("apt-get");
        command
            .args(["install", "-y", "--no-install-recommends", name])
            .env("DEBIAN_FRONTEND", "noninteractive");
        run(&mut command, FETCH_DEADLINE)
    };
    if install().is_err() {
        skip_on_error(
            run(Command::new("apt-get").arg("update"), FETCH_DEADLINE),
            name,
        )?;
        skip_on_error(install(), name)?;
    }
    Ok(())
}

/// Returns the directory with Debian's `prometheus` and `promtool`. The package is unpacked rather than installed,
/// because installing it starts a service.
pub fn prometheus_dir() -> Result<PathBuf, TestError> {
    let dir = cache::download("prometheus", os_release_key(), |dir| {
        require_binary("dpkg-deb", &["--version"])?;
        let script = "(apt-get download prometheus || (apt-get update && apt-get download prometheus)) && \
                      dpkg-deb --extract prometheus_*.deb . && rm prometheus_*.deb";
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(dir);
        skip_on_error(run(&mut command, FETCH_DEADLINE), "Prometheus")
    })?;
    Ok(dir.join("usr/bin"))
}

/// Returns a cache key that changes with the release of the operating system.
fn os_release_key() -> CacheKey {
    CacheKey::of(std::fs::read("/etc/os-release").ok())
}

/// Returns the directory with the broker and tool jars of Apache Kafka 4.4.0.
pub fn kafka_jars() -> Result<PathBuf, TestError> {
    maven_jars("kafka", &manifests_dir().join("kafka.pom.xml"))
}

/// Returns the directory with the compiled classes of the Java test program (`Peer.java`) and its helpers.
pub fn java_peer(jars: &Path) -> Result<PathBuf, TestError> {
    let classes = [
        "Peer",
        "Bystanders",
        "Command",
        "Members",
        "MirrorLoad",
        "GroupScript",
        "TablePeer",
        "SharePeer",
        "Soak",
    ];
    let sources = classes.map(|name| java_sources_dir().join(format!("{name}.java")));
    compile_java("java", &sources, jars)
}

fn java_sources_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("java")
}

/// Returns the directories with the classes of `tests/kafka-integration`, and with the jars of Kafka's tests.
pub fn kafka_integration_tests() -> Result<(PathBuf, PathBuf), TestError> {
    let suite_dir = crate::harness::workspace_root().join("tests/kafka-integration");
    let jars = maven_jars("kafka-integration-jars", &suite_dir.join("pom.xml"))?;

    let sources = cache::list_files(&suite_dir.join("src"))?;
    let classes = compile_java("kafka-integration", &sources, &jars)?;
    Ok((classes, jars))
}

/// Compiles `sources` against the jars in `jars`, and returns the directory with the classes.
fn compile_java(name: &str, sources: &[PathBuf], jars: &Path) -> Result<PathBuf, TestError> {
    let compiler_version = require_binary("javac", &["-version"])?;
    let key = CacheKey::of_files(sources)?
        .and(jars.canonicalize()?)
        .and(compiler_version);

    cache::build_in_clone(name, key, |dir| {
        let mut command = Command::new("javac");
        command.arg(format!("-J{C1_ONLY_JIT_FLAG}"));
        command.arg("-cp").arg(jars.join("*"));
        command.arg("-d").arg(dir).args(sources);
        run(&mut command, FETCH_DEADLINE).map(drop)
    })
}

/// Returns the system Python, for scripts that need no packages.
pub fn system_python() -> Result<PathBuf, TestError> {
    require_binary("python3", &["--version"])?;
    Ok(PathBuf::from("python3"))
}

/// Returns the interpreter of a virtual environment with the Python clients.
pub fn python_with_clients() -> Result<PathBuf, TestError> {
    python_venv("python", "requirements.txt", "the Python clients")
}

/// Returns the interpreter of a virtual environment with the packages in `manifest`.
fn python_venv(name: &str, manifest: &str, description: &str) -> Result<PathBuf, TestError> {
    let manifest = manifests_dir().join(manifest);
    let dir = cache::download(name, python_key(&manifest)?, |dir| {
        skip_on_error(
            run(
                Command::new("python3").args(["-m", "venv"]).arg(dir),
                FETCH_DEADLINE,
            ),
            "a Python environment",
        )?;
        let mut command = Command::new(dir.join("bin/python"));
        // Skip byte-compiling, because few of the modules are ever imported.
        command.args([
            "-m",
            "pip",
            "install",
            "--quiet",
            "--disable-pip-version-check",
            "--no-compile",
        ]);
        command.arg("--requirement").arg(&manifest);
        skip_on_error(run(&mut command, FETCH_DEADLINE), description)
    })?;
    Ok(dir.join("bin/python"))
}

/// Returns the cache key of the packages in `manifest`. A virtual environment works only with the interpreter that
/// created it.
fn python_key(manifest: &Path) -> Result<CacheKey, TestError> {
    let interpreter = require_binary(
        "python3",
        &["-c", "import sys; print(sys.executable, sys.version)"],
    )?;
    Ok(CacheKey::of_files(&[manifest])?.and(interpreter))
}

/// Returns the directory with pg8000, a pure-Python Postgres client.
pub fn pg8000_dir() -> Result<PathBuf, TestError> {
    python_packages_dir("pg8000", "postgres.txt")
}

/// Returns a directory for `PYTHONPATH` with the packages that the file `manifest_name` pins.
fn python_packages_dir(name: &str, manifest_name: &str) -> Result<PathBuf, TestError> {
    let manifest = manifests_dir().join(manifest_name);
    cache::download(name, python_key(&manifest)?, |dir| {
        let mut command = Command::new(python_with_clients()?);
        command.args([
            "-m",
            "pip",
            "install",
            "--quiet",
            "--disable-pip-version-check",
            "--requirement",
        ]);
        skip_on_error(
            run(
                command.arg(&manifest).arg("--target").arg(dir),
                FETCH_DEADLINE,
            ),
            name,
        )
    })
}

/// Returns the directory with `initdb` and `postgres`: an installed PostgreSQL server, or else conda-forge's.
pub fn postgres_server_dir() -> Result<PathBuf, TestError> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let debian = std::fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .flatten();
    let mut candidates =
        std::env::split_paths(&path).chain(debian.map(|version| version.path().join("bin")));
    if let Some(installed) = candidates.find(|dir| dir.join("initdb").exists()) {
        return Ok(installed);
    }

    // When the tests run as root, PostgreSQL runs as `nobody`, who cannot read root's cache.
    let manifest = conda_manifest();
    let key = CacheKey::of_files(&[&manifest])?;
    let dir = cache::build_in_clone("postgresql", key, |dir| {
        install_conda_package(&manifest, "postgresql", dir)
    })?;
    Ok(dir.join("bin"))
}

/// A script that compares Thalweg's SQL results with PostgreSQL's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SqlComparison {
    /// Generated bounded queries.
    Queries,
    /// Generated queries as materialized views.
    Views,
    /// The TPC-H queries as materialized views.
    TpchViews,
}

/// Returns a command that runs `comparison` with the executable `thalweg`. The script starts its own servers.
pub fn sql_diff_command(comparison: SqlComparison, thalweg: &Path) -> Result<Command, TestError> {
    let script = match comparison {
        SqlComparison::Queries => "sql_diff.py",
        SqlComparison::Views => "view_diff.py",
        SqlComparison::TpchViews => "view_tpch.py",
    };

    let mut python_path = pg8000_dir()?.into_os_string();
    if comparison == SqlComparison::TpchViews {
        python_path.push(":");
        python_path.push(python_packages_dir("tpch", "tpch.txt")?);
    }

    let mut command = Command::new(python_with_clients()?);
    command
        .arg(manifests_dir().join(script))
        .env("PYTHONPATH", python_path)
        .arg("--thalweg")
        .arg(thalweg)
        .arg("--postgres")
        .arg(postgres_server_dir()?);
    Ok(command)
}

/// Returns the directory with the executables of a conda-forge package that `stores/servers.txt` pins.
pub fn conda_binaries(package: &str) -> Result<PathBuf, TestError> {
    let manifest = conda_manifest();
    let pins = std::fs::read_to_string(&manifest).context(manifest.display())?;
    let pin = pins
        .lines()
        .find(|line| line.starts_with(&format!("{package}==")));

    let dir = cache::download(package, os_release_key().and(pin), |dir| {
        install_conda_package(&manifest, package, dir)
    })?;
    Ok(dir.join("bin"))
}

fn conda_manifest() -> PathBuf {
    manifests_dir().join("stores/servers.txt")
}

/// Installs the version of `package` that `manifest` pins. The conda client is a Python library, so conda need not be
/// installed.
fn install_conda_package(manifest: &Path, package: &str, dir: &Path) -> Result<(), TestError> {
    let python = python_venv("rattler", "stores/requirements.txt", "the conda client")?;

    let mut command = Command::new(python);
    command.arg(manifests_dir().join("stores/install.py"));
    command.arg(manifest).arg(package).arg(dir);
    skip_on_error(run(&mut command, FETCH_DEADLINE), package)
}

/// Returns `ruff`, `mypy` or `shellcheck`.
pub fn python_linter(name: &str) -> Result<PathBuf, TestError> {
    let python = python_venv("linters", "lint/requirements.txt", "the linters")?;
    Ok(python.with_file_name(name))
}

/// Returns a directory with ESLint's configuration, and with ESLint and TypeScript in `node_modules`.
pub fn javascript_linters_dir() -> Result<PathBuf, TestError> {
    npm_project("lint")
}

/// Returns the script that starts Azurite, an Azure Blob Storage emulator.
pub fn azurite_script() -> Result<PathBuf, TestError> {
    let modules = npm_modules("stores", &["--omit=optional"])?;
    Ok(modules.join("azurite/dist/src/blob/main.js"))
}

/// Returns the path of the test script that uses Confluent's Schema Registry client for Node.js. That client has a
/// hundred dependencies of its own.
pub fn node_schemas() -> Result<PathBuf, TestError> {
    Ok(npm_project("schemas")?.join("schemas.mjs"))
}

/// Returns the named script that drives Chromium.
pub fn browser_script(name: &str) -> Result<PathBuf, TestError> {
    Ok(npm_project("console")?.join(name))
}

/// Returns the named Node.js client script.
pub fn nodejs_client_script(name: &str) -> Result<PathBuf, TestError> {
    Ok(npm_project("node")?.join(name))
}

/// Returns a directory with the scripts of `peers/PROJECT` and with their packages.
fn npm_project(project: &str) -> Result<PathBuf, TestError> {
    let modules = npm_modules(project, &[])?;
    let mut scripts = cache::list_files(&manifests_dir().join(project))?;
    scripts.retain(|file| file.extension().is_some_and(|extension| extension == "mjs"));

    cache::build_in_clone(
        project,
        CacheKey::of_files(&scripts)?.and(&modules),
        |dir| {
            for script in &scripts {
                let copy = dir.join(script.file_name().unwrap_or_default());
                std::fs::copy(script, copy).context(script.display())?;
            }
            std::os::unix::fs::symlink(&modules, dir.join("node_modules"))
                .context(modules.display())
        },
    )
}

/// Returns the `node_modules` directory for `peers/PROJECT/package.json`. `options` are passed to `npm install`.
fn npm_modules(project: &str, options: &[&str]) -> Result<PathBuf, TestError> {
    let manifest = manifests_dir().join(project).join("package.json");
    let node_version = require_binary("node", &["--version"])?;
    let key = CacheKey::of_files(&[&manifest])?
        .and(node_version)
        .and(options);

    let dir = cache::download(&format!("{project}-npm"), key, |dir| {
        require_binary("npm", &["--version"])?;
        std::fs::copy(&manifest, dir.join("package.json")).context(manifest.display())?;

        let mut command = Command::new("npm");
        command.args([
            "install",
            "--no-audit",
            "--no-fund",
            "--no-package-lock",
            "--ignore-scripts",
        ]);
        command.args(options).current_dir(dir);
        skip_on_error(
            run(&mut command, FETCH_DEADLINE),
            &format!("the npm packages of `{project}`"),
        )
    })?;
    Ok(dir.join("node_modules"))
}

/// Returns the command prefix that runs a Java test program built on Apache Flink's Schema Registry serializer. That
/// serializer bundles Confluent's Java client.
pub fn java_schemas() -> Result<Vec<PathBuf>, TestError> {
    let jars = maven_jars(
        "schemas-jars",
        &manifests_dir().join("schemas/flink.pom.xml"),
    )?;
    let classes = compile_java(
        "schemas-java",
        &[java_sources_dir().join("Schemas.java")],
        &jars,
    )?;

    let class_path = format!("{}/*:{}", jars.display(), classes.display());
    Ok(["java", C1_ONLY_JIT_FLAG, "-cp", &class_path, "Schemas"]
        .map(PathBuf::from)
        .into())
}

/// Returns the binary that uses Rust's `schema_registry_converter`, built in a separate workspace.
pub fn rust_schema_client_binary() -> Result<PathBuf, TestError> {
    let source = manifests_dir().join("schemas/rust");
    let files = ["Cargo.toml", "Cargo.lock", "src/main.rs"].map(|name| source.join(name));

    let dir = cache::build_in_clone("schemas-rust", CacheKey::of_files(&files)?, |dir| {
        let mut command = Command::new("cargo");
        command.args(["build", "--quiet", "--locked"]);
        command
            .arg("--manifest-path")
            .arg(source.join("Cargo.toml"));
        command.arg("--target-dir").arg(dir);
        skip_on_error(
            run(&mut command, FETCH_DEADLINE),
            "the Rust Schema Registry client",
        )
    })?;
    Ok(dir.join("debug/schemas-peer"))
}

/// Returns the compiled Go test program with the given directory name. Its modules are pinned by `go.sum`. Go keeps
/// them, and their compiled packages, in its own caches.
pub fn go_binary(name: &str) -> Result<PathBuf, TestError> {
    let source = manifests_dir().join("go");
    let go_version = require_binary("go", &["version"])?;
    let key = CacheKey::of_files(&cache::list_files(&source)?)?.and(go_version);

    let dir = cache::build_in_clone("go", key, |dir| {
        let mut fetch = Command::new("go");
        fetch.args(["mod", "download"]).current_dir(&source);
        skip_on_error(run(&mut fetch, FETCH_DEADLINE), "the Go clients")?;

        let mut build = Command::new("go");
        build.arg("build").args(GO_FLAGS).arg("-mod=readonly");
        build.arg("-o").arg(dir).arg("./...").current_dir(&source);
        run(&mut build, FETCH_DEADLINE).map(drop)
    })?;
    Ok(dir.join(name))
}

/// Returns a directory with the jars that a pom depends on.
fn maven_jars(name: &str, pom: &Path) -> Result<PathBuf, TestError> {
    require_binary("java", &["-version"])?;
    cache::download(name, CacheKey::of_files(&[pom])?, |dir| {
        fetch_maven_jars(pom, dir, name)
    })
}

/// Copies the jars that a pom depends on to `dir`.
fn fetch_maven_jars(pom: &Path, dir: &Path, description: &str) -> Result<(), TestError> {
    require_binary("mvn", &["-version"])?;
    let mut command = Command::new("mvn");
    let options = std::env::var("MAVEN_OPTS").unwrap_or_default();
    command
        .env("MAVEN_OPTS", format!("{C1_ONLY_JIT_FLAG} {options}"))
        .args(["-q", "-B", "-f"])
        .arg(pom);
    command.arg("org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies");
    command.arg(format!("-DoutputDirectory={}", dir.display()));
    skip_on_error(run(&mut command, FETCH_DEADLINE), description)
}

fn succeeds(command: &mut Command) -> bool {
    run(command, FETCH_DEADLINE).is_ok()
}

/// Returns what `binary` prints when it is run with `args`, which ask for its version. Skips the test if that fails.
/// Each command runs only once per process, because some take a tenth of a second.
fn require_binary(binary: &str, args: &[&str]) -> Result<String, TestError> {
    static VERSIONS: Mutex<BTreeMap<String, String>> = Mutex::new(BTreeMap::new());

    let command_line = format!("{binary} {}", args.join(" "));
    let mut versions = VERSIONS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(version) = versions.get(&command_line) {
        return Ok(version.clone());
    }

    let Ok(output) = run(Command::new(binary).args(args), FETCH_DEADLINE) else {
        return skip(format!("`{binary}` is not installed"));
    };
    let version = output.stdout_text();
    versions.insert(command_line, version.clone());
    Ok(version)
}

fn skip<T>(reason: impl Into<String>) -> Result<T, TestError> {
    Err(TestError::Skipped(reason.into()))
}

/// Converts a download failure into a skipped test, because it means that the third-party tool is unavailable on this
/// machine.
fn skip_on_error<T>(done: Result<T, TestError>, description: &str) -> Result<(), TestError> {
    match done {
        Ok(_) => Ok(()),
        Err(TestError::Failed(reason)) => skip(format!(
            "could not fetch {description}: {}",
            last_lines(&reason).replace('\n', " ")
        )),
        Err(skipped) => Err(skipped),
    }
}

/// Returns the path of the binary under test, or an error that explains how to build it.
pub fn thalweg_binary() -> Result<PathBuf, TestError> {
    if let Some(path) = std::env::var_os("THALWEG_CONFORMANCE_BINARY") {
        return Ok(PathBuf::from(path));
    }

    test_build_executable("thalweg")
}

/// Returns the program that drives the Rust client.
pub fn client_driver() -> Result<PathBuf, TestError> {
    test_build_executable("client-driver")
}

fn test_build_executable(name: &str) -> Result<PathBuf, TestError> {
    let path = crate::harness::target_dir().join("testing").join(name);
    if path.exists() {
        return Ok(path);
    }
    fail(format!(
        "{} is not built; run `cargo xtask test conformance`",
        path.display()
    ))
}
