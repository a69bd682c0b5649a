//! Runs the guide as a reader would copy it: every command, and the sample programs in every language that has a client
//! installed.

mod cluster;
mod queries;

use super::commands::program;
use conformance::fault::{ErrorContext, Fault, ensure, fail};
use conformance::guide::{Block, blocks};
use conformance::java::{QUICK_FLAGS, java};
use conformance::node::Kind;
use conformance::peers;
use conformance::process::{CLIENT_DEADLINE, Running, run};
use conformance::rig::{ScenarioContext, workspace};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The pages in reading order. Each builds on the state that the earlier ones created.
const PAGES: [&str; 15] = [
    "start.md",
    "sql.md",
    "clients.md",
    "schemas.md",
    "http.md",
    "shares.md",
    "configure.md",
    "acls.md",
    "service.md",
    "monitor.md",
    "disk-full.md",
    "backup.md",
    "upgrade.md",
    "troubleshoot.md",
    "migrate-node.md",
];
/// Configs that make the reader a super user, so that the pages on ACLs can be followed.
pub(super) const AUTHORIZER: [&str; 2] =
    ["authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer", "super.users=User:ANONYMOUS"];
/// A page that runs its own node, starting at its `sh node` block.
const SECURITY: &str = "security.md";
/// A page whose commands are for three machines.
const CLUSTER: &str = "cluster.md";
/// Kinds of blocks that need a dedicated machine. `cargo xtask package --try` runs them on a fresh Debian.
const ELSEWHERE: [&str; 3] = ["sh debian", "sh upgrade", "sh source"];
/// Kinds of blocks that are shown and not run.
const SHOWN: [&str; 3] = ["text", "properties", "csharp"];

/// A simulated reader, with the node addresses that replace those in the pages.
struct Reader<'s> {
    scene: &'s ScenarioContext<'s>,
    path: String,
    address: String,
    metrics: String,
    registry: String,
    proxy: String,
    sql: String,
}

pub(super) fn works_when_copied(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    if scene.rig.target == Kind::Kafka {
        return Err(Fault::Skipped("this is about Thalweg's own guide".to_owned()));
    }
    all_pages_are_read()?;
    let bin = scene.path("bin");
    std::fs::create_dir(&bin).during(bin.display())?;
    let program = std::path::absolute(program(scene)?).during("the program's path")?;
    std::os::unix::fs::symlink(&program, bin.join("thalweg")).during("thalweg")?;
    let archive = ["-czf", "thalweg-0.1.0-linux-amd64.tar.gz", "-C", "bin", "thalweg"];
    conformance::process::run(Command::new("tar").args(archive).current_dir(&scene.folder), CLIENT_DEADLINE)?;
    let free = || super::observe::free(scene);
    let (metrics, registry, proxy, sql) = (free()?, free()?, free()?, free()?);
    let mut command = Command::new(&program);
    command.args(["server", "--data", "thalweg-data", "--listen", "127.0.0.1:0", "--set"]);
    command.arg(format!("thalweg.metrics.listen={metrics}")).args([
        "--schema-registry",
        &registry,
        "--rest-proxy",
        &proxy,
        "--sql",
        &sql,
    ]);
    command.current_dir(&scene.folder);
    for setting in AUTHORIZER {
        command.args(["--set", setting]);
    }
    let node = Running::start(&mut command, &scene.path("node.log"))?;
    let address = node.await_line(CLIENT_DEADLINE, |line| line.strip_prefix("ready ").map(str::to_owned))?;
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap_or_default());
    let reader = Reader { scene, path, address, metrics, registry, proxy, sql };
    for page in PAGES {
        for block in blocks(page)? {
            reader.copy(&block).map_err(|fault| fault.during(&block.place))?;
        }
    }
    queries::count_once_when_killed(&reader)?;
    let status = node.terminate(CLIENT_DEADLINE)?;
    ensure(status.success(), || format!("the end of the node: {status}"))?;
    cluster::works_when_copied(&reader)
}

/// Runs the security page. Its node listens on the default port, which a test must not use, so the port is rewritten.
pub(super) fn security_works_when_copied(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    if scene.rig.target == Kind::Kafka {
        return Err(Fault::Skipped("this is about Thalweg's own guide".to_owned()));
    }
    let bin = scene.path("bin");
    std::fs::create_dir(&bin).during(bin.display())?;
    let program = std::path::absolute(program(scene)?).during("the program's path")?;
    std::os::unix::fs::symlink(&program, bin.join("thalweg")).during("thalweg")?;
    let path = format!("{}:{}", bin.display(), std::env::var("PATH").unwrap_or_default());
    let port = scene.port().to_string();
    let (address, none) = (format!("localhost:{port}"), String::new);
    let reader = Reader { scene, path, address, metrics: none(), registry: none(), proxy: none(), sql: none() };
    let mut node = None;
    for block in blocks(SECURITY)? {
        match block.kind.as_str() {
            "sh node" => node = Some(reader.start(&block.text).map_err(|fault| fault.during(&block.place))?),
            _ => reader.copy(&block).map_err(|fault| fault.during(&block.place))?,
        }
        let folder = scene.path("security");
        for file in std::fs::read_dir(&folder).during(folder.display())?.flatten().map(|entry| entry.path()) {
            let text = std::fs::read_to_string(&file).during(file.display())?;
            if text.contains(":9092") {
                std::fs::write(&file, text.replace(":9092", &format!(":{port}"))).during(file.display())?;
            }
        }
    }
    let node = node.ok_or_else(|| Fault::Failed(format!("{SECURITY} starts no node")))?;
    let status = node.terminate(CLIENT_DEADLINE)?;
    ensure(status.success(), || format!("the end of the node: {status}"))
}

/// Checks that no page with commands is left untested.
fn all_pages_are_read() -> Result<(), Fault> {
    let folder = workspace().join("docs/book");
    let mut others = BTreeSet::new();
    for entry in std::fs::read_dir(&folder).during(folder.display())?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        // Skip the image directories.
        if !name.ends_with(".md") {
            continue;
        }
        if !PAGES.contains(&&*name)
            && name != SECURITY
            && name != CLUSTER
            && blocks(&name)?.iter().any(|block| block.kind.starts_with("sh"))
        {
            others.insert(name);
        }
    }
    ensure(others.is_empty(), || format!("pages with commands that no test runs: {others:?}"))
}

impl Reader<'_> {
    fn copy(&self, block: &Block) -> Result<(), Fault> {
        let text = block.text.replace("localhost:9092", &self.address).replace("127.0.0.1:9404", &self.metrics);
        let text = text.replace("127.0.0.1:8081", &self.registry).replace("127.0.0.1:8082", &self.proxy);
        let text = text.replace("127.0.0.1:8088", &self.sql);
        let kind = block.kind.as_str();
        match kind {
            "sh" => self.shell(&text).map(drop),
            "sql" => self.shell(&format!("thalweg sql <<'END'\n{text}END\n")).map(drop),
            "sh here" => self.serve(&text),
            "java" => self.say_lagos(kind, peers::kafka_jars(), |jars| {
                let file = self.write("Rides.java", &text)?;
                let mut command = java(jars, None, QUICK_FLAGS);
                command.arg(file);
                Ok(command)
            }),
            "python" => self.say_lagos(kind, peers::python(), |python| {
                let mut command = Command::new(python);
                command.arg(self.write("rides.py", &text)?);
                Ok(command)
            }),
            "go" => self.say_lagos(kind, peers::go("franz"), |_| {
                let manifests = peers::manifests().join("go");
                for name in ["go.mod", "go.sum"] {
                    std::fs::copy(manifests.join(name), self.scene.path(name)).during(name)?;
                }
                let file = self.write("rides.go", &text)?;
                let mut command = Command::new("go");
                command.args(["run", "-mod=mod"]).args(peers::GO_FLAGS).arg(file);
                Ok(command)
            }),
            "js" => self.say_lagos(kind, peers::node_script("zstd.mjs"), |zstd| {
                // Write the script next to the packages, where Node looks for them.
                let file = zstd.with_file_name(format!("guide-{}.mjs", std::process::id()));
                std::fs::write(&file, &text).during(file.display())?;
                let mut command = Command::new("node");
                command.arg("--import").arg(zstd).arg(file);
                Ok(command)
            }),
            kind if ELSEWHERE.contains(&kind) || SHOWN.contains(&kind) => Ok(()),
            other => fail(format!("no test knows blocks of the kind `{other}`")),
        }
    }

    fn write(&self, name: &str, text: &str) -> Result<PathBuf, Fault> {
        let path = self.scene.path(name);
        std::fs::write(&path, text).during(path.display())?;
        Ok(path)
    }

    fn command(&self, mut command: Command) -> Command {
        command.current_dir(&self.scene.folder).env("PATH", &self.path).env("THALWEG_BOOTSTRAP", &self.address);
        command
    }

    fn shell(&self, text: &str) -> Result<String, Fault> {
        run(&mut self.command(strict_shell(text)), CLIENT_DEADLINE).map(|said| said.text())
    }

    fn start(&self, text: &str) -> Result<Running, Fault> {
        let mut shell = Command::new("bash");
        shell.args(["-c", &format!("exec {text}")]);
        let node = Running::start(&mut self.command(shell), &self.scene.path("own.log"))?;
        node.await_line(CLIENT_DEADLINE, |line| line.starts_with("ready ").then_some(()))?;
        Ok(node)
    }

    /// Starts and stops the reader's own node, on a free port.
    fn serve(&self, text: &str) -> Result<(), Fault> {
        let text = text.trim().trim_start_matches("./");
        let node = self.start(&format!("{text} --listen 127.0.0.1:0"))?;
        let status = node.terminate(CLIENT_DEADLINE)?;
        ensure(status.success(), || format!("its end: {status}"))
    }

    /// Runs a sample program that produces a ride from Lagos and prints what it consumes.
    fn say_lagos(
        &self,
        language: &str,
        peer: Result<PathBuf, Fault>,
        command: impl FnOnce(&Path) -> Result<Command, Fault>,
    ) -> Result<(), Fault> {
        let Some(peer) = self.scene.peer(language, peer)? else { return Ok(()) };
        let said = run(&mut self.command(command(&peer)?), CLIENT_DEADLINE)?.text();
        ensure(said.contains("Lagos") && said.contains("120"), || format!("no ride in what it says: {said}"))
    }
}

/// Builds a shell command that exits at the first failure.
fn strict_shell(text: &str) -> Command {
    let mut shell = Command::new("bash");
    shell.args(["-euo", "pipefail", "-c", text]);
    shell
}
