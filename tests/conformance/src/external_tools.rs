//! Downloads third-party clients and tools through their package managers, and caches them.
//!
//! The cache is in `$THALWEG_PEERS` or `target/peers`. Each tool has a manifest in `tests/conformance/peers`. A copy of
//! the manifest is kept next to the installed files, to detect when they are out of date. If a tool is unavailable, the
//! test is skipped with an explanation.

pub mod containers;
pub mod engines;

use crate::error::{ErrorContext, TestError, fail};
use crate::process::{last_lines, run};
use std::path::{Path, PathBuf};
use std::process::Command;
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

/// Returns the directory in which downloaded third-party clients and tools are cached.
fn cache_dir() -> PathBuf {
    std::env::var_os("THALWEG_PEERS").map_or_else(
        || crate::harness::workspace_root().join("target/peers"),
        PathBuf::from,
    )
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
    let dir = get_or_fill_cache_dir("prometheus", &[], |dir| {
        require_binary("dpkg-deb", &["--version"])?;
        let script = "(apt-get download prometheus || (apt-get update && apt-get download prometheus)) && \
                      dpkg-deb --extract prometheus_*.deb . && rm prometheus_*.deb";
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(dir);
        skip_on_error(run(&mut command, FETCH_DEADLINE), "Prometheus")
    })?;
    Ok(dir.join("usr/bin"))
}

/// Returns the directory with the broker and tool jars of Apache Kafka 4.4.0.
pub fn kafka_jars() -> Result<PathBuf, TestError> {
    require_binary("java", &["-version"])?;
    let manifest = manifests_dir().join("kafka.pom.xml");
    get_or_fill_cache_dir("kafka", std::slice::from_ref(&manifest), |dir| {
        fetch_maven_jars(&manifest, dir, "Apache Kafka's jars")
    })
}

/// Returns the directory with the compiled classes of the Java test program (`Peer.java`) and its helpers.
pub fn java_peer(jars: &Path) -> Result<PathBuf, TestError> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("java");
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
    let sources = classes.map(|name| dir.join(format!("{name}.java")));
    get_or_fill_cache_dir("java", &sources, |dir| {
        require_binary("javac", &["-version"])?;
        let mut command = Command::new("javac");
        command
            .arg(format!("-J{C1_ONLY_JIT_FLAG}"))
            .arg("-cp")
            .arg(jars.join("*"))
            .arg("-d")
            .arg(dir)
            .args(&sources);
        run(&mut command, FETCH_DEADLINE).map(|_| ())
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
    let dir = get_or_fill_cache_dir(name, std::slice::from_ref(&manifest), |dir| {
        require_binary("python3", &["--version"])?;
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

/// Returns the directory with pg8000, a pure-Python Postgres client.
pub fn pg8000_dir() -> Result<PathBuf, TestError> {
    let manifest = manifests_dir().join("postgres.txt");
    get_or_fill_cache_dir("pg8000", std::slice::from_ref(&manifest), |dir| {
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
            "pg8000",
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
    candidates
        .find(|dir| dir.join("initdb").exists())
        .map_or_else(|| object_store_binaries("postgresql"), Ok)
}

/// Returns a command that compares the results of generated queries on the node `thalweg` and on PostgreSQL.
pub fn sql_diff_command(thalweg: &Path) -> Result<Command, TestError> {
    let mut command = Command::new(python_with_clients()?);
    command
        .arg(manifests_dir().join("sql_diff.py"))
        .env("PYTHONPATH", pg8000_dir()?);
    command
        .arg("--thalweg")
        .arg(thalweg)
        .arg("--postgres")
        .arg(postgres_server_dir()?);
    Ok(command)
}

/// Returns the directory with the executables of a conda-forge package that `stores/servers.txt` pins. The conda client
/// is a Python library, so conda need not be installed.
pub fn object_store_binaries(package: &str) -> Result<PathBuf, TestError> {
    let files = ["servers.txt", "install.py"].map(|name| manifests_dir().join("stores").join(name));
    let dir = get_or_fill_cache_dir(package, &files, |dir| {
        let mut command = Command::new(python_venv(
            "rattler",
            "stores/requirements.txt",
            "the conda client",
        )?);
        command.arg(&files[1]).arg(&files[0]).arg(package).arg(dir);
        skip_on_error(run(&mut command, FETCH_DEADLINE), package)
    })?;
    Ok(dir.join("bin"))
}

/// Returns the script that starts Azurite, an Azure Blob Storage emulator.
pub fn azurite_script() -> Result<PathBuf, TestError> {
    require_binary("node", &["--version"])?;
    let manifest = manifests_dir().join("stores/package.json");
    let dir = get_or_fill_cache_dir("azurite", std::slice::from_ref(&manifest), |dir| {
        require_binary("npm", &["--version"])?;
        std::fs::copy(&manifest, dir.join("package.json")).context("copying package.json")?;
        let mut command = Command::new("npm");
        command
            .args([
                "install",
                "--no-audit",
                "--no-fund",
                "--no-package-lock",
                "--ignore-scripts",
                "--omit=optional",
            ])
            .current_dir(dir);
        skip_on_error(run(&mut command, FETCH_DEADLINE), "azurite")
    })?;
    Ok(dir.join("node_modules/azurite/dist/src/blob/main.js"))
}

/// Returns the path of the test script that uses Confluent's Schema Registry client for Node.js. That client has a
/// hundred dependencies of its own.
pub fn node_schemas() -> Result<PathBuf, TestError> {
    require_binary("node", &["--version"])?;
    let source = manifests_dir().join("schemas");
    let files = ["package.json", "schemas.mjs"].map(|name| source.join(name));
    let dir = get_or_fill_cache_dir("schemas-node", &files, |dir| {
        require_binary("npm", &["--version"])?;
        for (name, file) in ["package.json", "schemas.mjs"].into_iter().zip(&files) {
            std::fs::copy(file, dir.join(name)).context(name)?;
        }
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
            "Confluent's Schema Registry client for Node",
        )
    })?;
    Ok(dir.join("schemas.mjs"))
}

/// Returns the script that drives Chromium, installed next to its packages.
pub fn browser_script(name: &str) -> Result<PathBuf, TestError> {
    require_binary("node", &["--version"])?;
    let source = manifests_dir().join("console");
    let files = [source.join("package.json")];
    let dir = get_or_fill_cache_dir("console", &files, |dir| {
        require_binary("npm", &["--version"])?;
        std::fs::copy(&files[0], dir.join("package.json")).context("copying package.json")?;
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
        skip_on_error(run(&mut command, FETCH_DEADLINE), "the browser driver")
    })?;
    // Replace the scripts atomically, because another test process may be loading them.
    let staged = dir.join(format!("staged-{}", std::process::id()));
    for script in ["browser.mjs", name] {
        std::fs::copy(source.join(script), &staged).context(script)?;
        std::fs::rename(&staged, dir.join(script)).context(script)?;
    }
    Ok(dir.join(name))
}

/// Returns the command prefix that runs a Java test program built on Apache Flink's Schema Registry serializer. That
/// serializer bundles Confluent's Java client.
pub fn java_schemas() -> Result<Vec<PathBuf>, TestError> {
    require_binary("java", &["-version"])?;
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("java/Schemas.java");
    let files = [manifests_dir().join("schemas/flink.pom.xml"), source];
    let dir = get_or_fill_cache_dir("schemas-java", &files, |dir| {
        fetch_maven_jars(&files[0], dir, "Apache Flink's Schema Registry format")?;
        let mut command = Command::new("javac");
        command
            .arg(format!("-J{C1_ONLY_JIT_FLAG}"))
            .arg("-cp")
            .arg(dir.join("*"))
            .arg("-d")
            .arg(dir)
            .arg(&files[1]);
        run(&mut command, FETCH_DEADLINE).map(|_| ())
    })?;
    let path = format!("{0}/*:{0}", dir.display());
    Ok(["java", C1_ONLY_JIT_FLAG, "-cp", &path, "Schemas"]
        .map(PathBuf::from)
        .into())
}

/// Returns the binary that uses Rust's `schema_registry_converter`, built in a separate workspace.
pub fn rust_schema_client_binary() -> Result<PathBuf, TestError> {
    let source = manifests_dir().join("schemas/rust");
    let files = ["Cargo.toml", "Cargo.lock", "src/main.rs"].map(|name| source.join(name));
    let dir = get_or_fill_cache_dir("schemas-rust", &files, |dir| {
        let mut command = Command::new("cargo");
        command
            .args(["build", "--quiet", "--locked", "--manifest-path"])
            .arg(source.join("Cargo.toml"));
        command.arg("--target-dir").arg(dir);
        skip_on_error(
            run(&mut command, FETCH_DEADLINE),
            "the Rust Schema Registry client",
        )
    })?;
    Ok(dir.join("debug/schemas-peer"))
}

/// Returns the named Node client script, copied next to the installed packages.
pub fn nodejs_client_script(name: &str) -> Result<PathBuf, TestError> {
    require_binary("node", &["--version"])?;
    let manifest = manifests_dir().join("node/package.json");
    let dir = get_or_fill_cache_dir("node", std::slice::from_ref(&manifest), |dir| {
        require_binary("npm", &["--version"])?;
        std::fs::copy(&manifest, dir.join("package.json")).context("copying package.json")?;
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
        skip_on_error(run(&mut command, FETCH_DEADLINE), "the Node clients")
    })?;
    for name in ["words.mjs", name] {
        // Replace the file atomically, because another process may be reading it.
        let temp_path = dir.join(format!("{}-{name}", std::process::id()));
        std::fs::copy(manifests_dir().join("node").join(name), &temp_path).context(name)?;
        std::fs::rename(&temp_path, dir.join(name)).context(name)?;
    }
    Ok(dir.join(name))
}

/// Returns the compiled Go test program with the given directory name. Its modules are pinned by `go.sum` and
/// downloaded through the module proxy.
pub fn go_binary(name: &str) -> Result<PathBuf, TestError> {
    require_binary("go", &["version"])?;
    let source = manifests_dir().join("go");
    let files = [
        "go.mod",
        "go.sum",
        "words/words.go",
        "franz/main.go",
        "franz/shares.go",
        "login/main.go",
        "mover/main.go",
        "sarama/main.go",
        "schemas/main.go",
        "soak/main.go",
    ]
    .map(|name| source.join(name));
    let dir = get_or_fill_cache_dir("go", &files, |dir| {
        let mut fetch = Command::new("go");
        skip_on_error(
            run(
                fetch.args(["mod", "download"]).current_dir(&source),
                FETCH_DEADLINE,
            ),
            "the Go clients",
        )?;
        let mut build = Command::new("go");
        build.arg("build").args(GO_FLAGS);
        build
            .args(["-mod=readonly", "-o"])
            .arg(dir)
            .arg("./...")
            .current_dir(&source);
        run(&mut build, FETCH_DEADLINE).map(|_| ())
    })?;
    Ok(dir.join(name))
}

/// Returns the cache directory `name`. Calls `fill` to populate the directory, unless it was already populated from
/// identical `manifests`.
fn get_or_fill_cache_dir(
    name: &str,
    manifests: &[PathBuf],
    fill: impl FnOnce(&Path) -> Result<(), TestError>,
) -> Result<PathBuf, TestError> {
    let dir = cache_dir().join(name);
    let stamp = dir.join("manifest.kept");
    // One process downloads while the others wait. The lock is released when the file is closed.
    std::fs::create_dir_all(cache_dir()).context(cache_dir().display())?;
    let lock = std::fs::File::create(cache_dir().join(format!("{name}.lock"))).context(name)?;
    lock.lock().context(name)?;
    let mut expected = Vec::new();
    for manifest in manifests {
        expected.extend(std::fs::read(manifest).context(manifest.display())?);
    }
    if std::fs::read(&stamp).is_ok_and(|stored| stored == expected) {
        return Ok(dir);
    }
    if dir.exists() {
        std::fs::remove_dir_all(&dir).context(dir.display())?;
    }
    std::fs::create_dir_all(&dir).context(dir.display())?;
    println!("fetching the peer `{name}` into {}", dir.display());
    fill(&dir)?;
    std::fs::write(&stamp, expected).context(stamp.display())?;
    Ok(dir)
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
    command.arg("org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies");
    command.arg(format!("-DoutputDirectory={}", dir.display()));
    skip_on_error(run(&mut command, FETCH_DEADLINE), description)
}

fn succeeds(command: &mut Command) -> bool {
    run(command, FETCH_DEADLINE).is_ok()
}

fn require_binary(binary: &str, version: &[&str]) -> Result<(), TestError> {
    if succeeds(Command::new(binary).args(version)) {
        Ok(())
    } else {
        skip(format!("`{binary}` is not installed"))
    }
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
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(
        || crate::harness::workspace_root().join("target"),
        PathBuf::from,
    );
    let path = target.join("testing/thalweg");
    if path.exists() {
        return Ok(path);
    }
    fail(format!(
        "{} is not built; run `cargo xtask test conformance`",
        path.display()
    ))
}
