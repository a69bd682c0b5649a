//! Third-party clients and tools (peers), downloaded once through their package managers and cached.
//!
//! They are stored in `$THALWEG_PEERS` or `target/peers`. Each has a manifest in `tests/conformance/peers`, and a copy
//! next to the installed files shows whether they are up to date. If a peer is unavailable, the test is skipped with an
//! explanation.

use crate::fault::{ErrorContext, Fault, fail};
use crate::process::{run, tail};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The download timeout, long enough for a slow mirror.
const FETCH_DEADLINE: Duration = Duration::from_secs(900);
/// Disables the optimizing JIT compiler, which does not pay off in a JVM that runs for seconds.
const FIRST_TIER: &str = "-XX:TieredStopAtLevel=1";
/// Go build flags that disable debug information and inlining, which take much of the build time. Building with other
/// flags would recompile Go's standard library and the clients.
pub const GO_FLAGS: [&str; 2] = ["-gcflags=all=-dwarf=false -l", "-ldflags=-s -w"];

/// Returns the directory of the manifests and scripts.
pub fn manifests() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("peers")
}

/// Returns the peer cache directory.
fn home() -> PathBuf {
    std::env::var_os("THALWEG_PEERS").map_or_else(|| crate::rig::workspace().join("target/peers"), PathBuf::from)
}

/// Returns Debian's kcat.
pub fn kcat() -> Result<PathBuf, Fault> {
    debian("kcat", "-V")
}

/// Returns the binary from the Debian package of the same name. Installs it if it is missing and the user is root.
pub fn debian(name: &str, version: &str) -> Result<PathBuf, Fault> {
    program_of(name, name, version)
}

/// Returns `psql`, the Postgres command-line client.
pub fn psql() -> Result<PathBuf, Fault> {
    program_of("postgresql-client", "psql", "--version")
}

/// Ensures that `ip` and `iptables` are installed, for creating and partitioning network namespaces.
pub fn network_tools() -> Result<(), Fault> {
    program_of("iproute2", "ip", "-Version")?;
    debian("iptables", "--version").map(drop)
}

/// Returns a binary from a Debian package, installing the package if needed.
fn program_of(name: &str, program: &str, version: &str) -> Result<PathBuf, Fault> {
    let path = PathBuf::from(program);
    if runs(Command::new(&path).arg(version)) {
        return Ok(path);
    }
    if !rustix::process::geteuid().is_root() {
        return skip(format!("{name} is not installed, and only root may install it (apt-get install {name})"));
    }
    let install =
        || run(Command::new("apt-get").args(["install", "-y", "--no-install-recommends", name]), FETCH_DEADLINE);
    if install().is_err() {
        or_skip(run(Command::new("apt-get").arg("update"), FETCH_DEADLINE), name)?;
        or_skip(install(), name)?;
    }
    Ok(path)
}

/// Returns the directory with Debian's `prometheus` and `promtool`. The package is unpacked rather than installed,
/// because installing it starts a service.
pub fn prometheus() -> Result<PathBuf, Fault> {
    let folder = kept("prometheus", &[], |folder| {
        needs("dpkg-deb", &["--version"])?;
        let script = "(apt-get download prometheus || (apt-get update && apt-get download prometheus)) && \
                      dpkg-deb --extract prometheus_*.deb . && rm prometheus_*.deb";
        let mut command = Command::new("sh");
        command.args(["-c", script]).current_dir(folder);
        or_skip(run(&mut command, FETCH_DEADLINE), "Prometheus")
    })?;
    Ok(folder.join("usr/bin"))
}

/// Returns the directory with the broker and tool jars of Apache Kafka 4.4.0.
pub fn kafka_jars() -> Result<PathBuf, Fault> {
    needs("java", &["-version"])?;
    let manifest = manifests().join("kafka.pom.xml");
    kept("kafka", std::slice::from_ref(&manifest), |folder| maven(&manifest, folder, "Apache Kafka's jars"))
}

/// Returns the directory with the compiled `Peer.java` and its helper classes.
pub fn java_peer(jars: &Path) -> Result<PathBuf, Fault> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("java");
    let classes = ["Peer", "Bystanders", "Command", "Members", "GroupScript", "TablePeer", "SharePeer"];
    let sources = classes.map(|name| folder.join(format!("{name}.java")));
    kept("java", &sources, |folder| {
        needs("javac", &["-version"])?;
        let mut command = Command::new("javac");
        command.arg(format!("-J{FIRST_TIER}")).arg("-cp").arg(jars.join("*")).arg("-d").arg(folder).args(&sources);
        run(&mut command, FETCH_DEADLINE).map(|_| ())
    })
}

/// Returns the system Python, for scripts that need no packages.
pub fn plain_python() -> Result<PathBuf, Fault> {
    needs("python3", &["--version"])?;
    Ok(PathBuf::from("python3"))
}

/// Returns the interpreter of a virtual environment with the Python clients.
pub fn python() -> Result<PathBuf, Fault> {
    environment("python", "requirements.txt", "the Python clients")
}

/// Returns the interpreter of a virtual environment with the packages in `manifest`.
fn environment(name: &str, manifest: &str, what: &str) -> Result<PathBuf, Fault> {
    let manifest = manifests().join(manifest);
    let folder = kept(name, std::slice::from_ref(&manifest), |folder| {
        needs("python3", &["--version"])?;
        or_skip(run(Command::new("python3").args(["-m", "venv"]).arg(folder), FETCH_DEADLINE), "a Python environment")?;
        let mut command = Command::new(folder.join("bin/python"));
        // Skip byte-compiling, because few of the modules are ever imported.
        command.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]);
        command.arg("--requirement").arg(&manifest);
        or_skip(run(&mut command, FETCH_DEADLINE), what)
    })?;
    Ok(folder.join("bin/python"))
}

/// Returns the directory with pg8000, a pure-Python Postgres client.
pub fn pg8000() -> Result<PathBuf, Fault> {
    let manifest = manifests().join("postgres.txt");
    kept("pg8000", std::slice::from_ref(&manifest), |folder| {
        let mut command = Command::new(python()?);
        command.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--requirement"]);
        or_skip(run(command.arg(&manifest).arg("--target").arg(folder), FETCH_DEADLINE), "pg8000")
    })
}

/// Returns a Python interpreter with moto, an S3 emulator.
pub fn moto() -> Result<PathBuf, Fault> {
    environment("moto", "stores/requirements.txt", "moto")
}

/// Returns the script that starts Azurite, an Azure Blob Storage emulator.
pub fn azurite() -> Result<PathBuf, Fault> {
    needs("node", &["--version"])?;
    let manifest = manifests().join("stores/package.json");
    let folder = kept("azurite", std::slice::from_ref(&manifest), |folder| {
        needs("npm", &["--version"])?;
        std::fs::copy(&manifest, folder.join("package.json")).during("copying package.json")?;
        let mut command = Command::new("npm");
        command
            .args(["install", "--no-audit", "--no-fund", "--no-package-lock", "--ignore-scripts", "--omit=optional"])
            .current_dir(folder);
        or_skip(run(&mut command, FETCH_DEADLINE), "azurite")
    })?;
    Ok(folder.join("node_modules/azurite/dist/src/blob/main.js"))
}

/// Returns the script for Confluent's Node Schema Registry client, which has a hundred dependencies of its own.
pub fn node_schemas() -> Result<PathBuf, Fault> {
    needs("node", &["--version"])?;
    let source = manifests().join("schemas");
    let files = ["package.json", "schemas.mjs"].map(|name| source.join(name));
    let folder = kept("schemas-node", &files, |folder| {
        needs("npm", &["--version"])?;
        for (name, file) in ["package.json", "schemas.mjs"].into_iter().zip(&files) {
            std::fs::copy(file, folder.join(name)).during(name)?;
        }
        let mut command = Command::new("npm");
        command
            .args(["install", "--no-audit", "--no-fund", "--no-package-lock", "--ignore-scripts"])
            .current_dir(folder);
        or_skip(run(&mut command, FETCH_DEADLINE), "Confluent's Node client of schema registries")
    })?;
    Ok(folder.join("schemas.mjs"))
}

/// Returns the script that drives Chromium, installed next to its packages.
pub fn browser_script(name: &str) -> Result<PathBuf, Fault> {
    needs("node", &["--version"])?;
    let source = manifests().join("console");
    let files = ["package.json", name].map(|name| source.join(name));
    let folder = kept("console", &files[..1], |folder| {
        needs("npm", &["--version"])?;
        std::fs::copy(&files[0], folder.join("package.json")).during("copying package.json")?;
        let mut command = Command::new("npm");
        command
            .args(["install", "--no-audit", "--no-fund", "--no-package-lock", "--ignore-scripts"])
            .current_dir(folder);
        or_skip(run(&mut command, FETCH_DEADLINE), "the driver of browsers")
    })?;
    std::fs::copy(&files[1], folder.join(name)).during(name)?;
    Ok(folder.join(name))
}

/// Returns the command prefix that runs Apache Flink's serializer, which bundles Confluent's Java client.
pub fn java_schemas() -> Result<Vec<PathBuf>, Fault> {
    needs("java", &["-version"])?;
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("java/Schemas.java");
    let files = [manifests().join("schemas/flink.pom.xml"), source];
    let folder = kept("schemas-java", &files, |folder| {
        maven(&files[0], folder, "Apache Flink's format for schema registries")?;
        let mut command = Command::new("javac");
        command.arg(format!("-J{FIRST_TIER}")).arg("-cp").arg(folder.join("*")).arg("-d").arg(folder).arg(&files[1]);
        run(&mut command, FETCH_DEADLINE).map(|_| ())
    })?;
    let path = format!("{0}/*:{0}", folder.display());
    Ok(["java", FIRST_TIER, "-cp", &path, "Schemas"].map(PathBuf::from).into())
}

/// Returns the binary that uses Rust's `schema_registry_converter`, built in a separate workspace.
pub fn rust_schemas() -> Result<PathBuf, Fault> {
    let source = manifests().join("schemas/rust");
    let files = ["Cargo.toml", "Cargo.lock", "src/main.rs"].map(|name| source.join(name));
    let folder = kept("schemas-rust", &files, |folder| {
        let mut command = Command::new("cargo");
        command.args(["build", "--quiet", "--locked", "--manifest-path"]).arg(source.join("Cargo.toml"));
        command.arg("--target-dir").arg(folder);
        or_skip(run(&mut command, FETCH_DEADLINE), "the Rust client of schema registries")
    })?;
    Ok(folder.join("debug/schemas-peer"))
}

/// Returns the named Node client script, copied next to the installed packages.
pub fn node_script(name: &str) -> Result<PathBuf, Fault> {
    needs("node", &["--version"])?;
    let manifest = manifests().join("node/package.json");
    let folder = kept("node", std::slice::from_ref(&manifest), |folder| {
        needs("npm", &["--version"])?;
        std::fs::copy(&manifest, folder.join("package.json")).during("copying package.json")?;
        let mut command = Command::new("npm");
        command
            .args(["install", "--no-audit", "--no-fund", "--no-package-lock", "--ignore-scripts"])
            .current_dir(folder);
        or_skip(run(&mut command, FETCH_DEADLINE), "the Node clients")
    })?;
    for name in ["words.mjs", name] {
        // Replace the file atomically, because another process may be reading it.
        let beside = folder.join(format!("{}-{name}", std::process::id()));
        std::fs::copy(manifests().join("node").join(name), &beside).during(name)?;
        std::fs::rename(&beside, folder.join(name)).during(name)?;
    }
    Ok(folder.join(name))
}

/// Returns a compiled Go peer by its directory name. Its modules are pinned by `go.sum` and downloaded through the
/// module proxy.
pub fn go(name: &str) -> Result<PathBuf, Fault> {
    needs("go", &["version"])?;
    let source = manifests().join("go");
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
    ]
    .map(|name| source.join(name));
    let folder = kept("go", &files, |folder| {
        let mut fetch = Command::new("go");
        or_skip(run(fetch.args(["mod", "download"]).current_dir(&source), FETCH_DEADLINE), "the Go clients")?;
        let mut build = Command::new("go");
        build.arg("build").args(GO_FLAGS);
        build.args(["-mod=readonly", "-o"]).arg(folder).arg("./...").current_dir(&source);
        run(&mut build, FETCH_DEADLINE).map(|_| ())
    })?;
    Ok(folder.join(name))
}

/// Returns the cache directory `name`. Calls `fill` to populate it unless it already matches `manifests`.
fn kept(name: &str, manifests: &[PathBuf], fill: impl FnOnce(&Path) -> Result<(), Fault>) -> Result<PathBuf, Fault> {
    let folder = home().join(name);
    let stamp = folder.join("manifest.kept");
    // One process downloads while the others wait. The lock is released when the file is closed.
    std::fs::create_dir_all(home()).during(home().display())?;
    let lock = std::fs::File::create(home().join(format!("{name}.lock"))).during(name)?;
    lock.lock().during(name)?;
    let mut wanted = Vec::new();
    for manifest in manifests {
        wanted.extend(std::fs::read(manifest).during(manifest.display())?);
    }
    if std::fs::read(&stamp).is_ok_and(|kept| kept == wanted) {
        return Ok(folder);
    }
    if folder.exists() {
        std::fs::remove_dir_all(&folder).during(folder.display())?;
    }
    std::fs::create_dir_all(&folder).during(folder.display())?;
    println!("fetching the peer `{name}` into {}", folder.display());
    fill(&folder)?;
    std::fs::write(&stamp, wanted).during(stamp.display())?;
    Ok(folder)
}

/// Copies the jars that a pom depends on to `folder`.
fn maven(pom: &Path, folder: &Path, what: &str) -> Result<(), Fault> {
    needs("mvn", &["-version"])?;
    let mut command = Command::new("mvn");
    let options = std::env::var("MAVEN_OPTS").unwrap_or_default();
    command.env("MAVEN_OPTS", format!("{FIRST_TIER} {options}")).args(["-q", "-B", "-f"]).arg(pom);
    command.arg("org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies");
    command.arg(format!("-DoutputDirectory={}", folder.display()));
    or_skip(run(&mut command, FETCH_DEADLINE), what)
}

fn runs(command: &mut Command) -> bool {
    run(command, FETCH_DEADLINE).is_ok()
}

fn needs(program: &str, version: &[&str]) -> Result<(), Fault> {
    if runs(Command::new(program).args(version)) { Ok(()) } else { skip(format!("`{program}` is not installed")) }
}

fn skip<T>(why: impl Into<String>) -> Result<T, Fault> {
    Err(Fault::Skipped(why.into()))
}

/// Turns a failed download into a skip, because the peer is unavailable on this machine.
fn or_skip<T>(done: Result<T, Fault>, what: &str) -> Result<(), Fault> {
    match done {
        Ok(_) => Ok(()),
        Err(Fault::Failed(why)) => skip(format!("could not fetch {what}: {}", tail(&why).replace('\n', " "))),
        Err(skipped) => Err(skipped),
    }
}

/// Returns the path of the binary under test, or an error that explains how to build it.
pub fn thalweg() -> Result<PathBuf, Fault> {
    if let Some(path) = std::env::var_os("THALWEG_CONFORMANCE_BINARY") {
        return Ok(PathBuf::from(path));
    }
    let target =
        std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| crate::rig::workspace().join("target"), PathBuf::from);
    let path = target.join("testing/thalweg");
    if path.exists() {
        return Ok(path);
    }
    fail(format!("{} is not built: cargo xtask test conformance", path.display()))
}
