//! Tests the user guide by running its code exactly as a reader would copy it. This covers every command, and the
//! sample programs in every language for which a client is installed.

mod cluster;
pub(super) mod engines;
pub(super) mod mirroring;
mod queries;
pub(super) mod security;

use super::cli_commands::thalweg_binary;
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::external_tools;
use conformance::guide_code_blocks::{CodeBlock, NumberMatching, check_output, code_blocks};
use conformance::harness::{ScenarioContext, workspace_root};
use conformance::java::{FAST_STARTUP_FLAGS, java_command};
use conformance::node::BrokerKind;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, run};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The guide's pages in reading order. Each page relies on the cluster state that the earlier pages created.
const GUIDE_PAGES: [&str; 23] = [
    "start.md",
    "quickstart.md",
    "sql.md",
    "clients.md",
    "schemas.md",
    "records.md",
    "http.md",
    "shares.md",
    "configure.md",
    "acls.md",
    "topic-policy.md",
    "command-line.md",
    "service.md",
    "monitor.md",
    "slow-produce.md",
    "disk-full.md",
    "recovery.md",
    "backup.md",
    "upgrade.md",
    "troubleshoot.md",
    "migrate-node.md",
    "tutorial.md",
    "apply.md",
];
/// Configs that enable the authorizer and make the test's user a super user, so that the commands in the guide's ACL
/// pages work.
pub(super) const AUTHORIZER_CONFIGS: [&str; 2] = [
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users=User:ANONYMOUS",
];
/// The guide's security page, whose commands run against the cluster that it sets up.
const SECURITY_PAGE: &str = "security.md";
/// The guide's cluster page, whose commands are written for three machines.
const CLUSTER_PAGE: &str = "cluster.md";
/// The guide's Kubernetes page, whose commands `cargo xtask kubernetes` runs.
const KUBERNETES_PAGE: &str = "kubernetes.md";
/// The guide's page whose commands need a container engine. `cargo xtask containers` runs them.
const CONTAINER_PAGE: &str = "docker-compose.md";
/// The code block types in the guide whose commands need a machine of their own. `cargo xtask package --try` runs these
/// blocks on a fresh Debian system.
const DEDICATED_HOST_BLOCK_TYPES: [&str; 3] = ["sh debian", "sh upgrade", "sh source"];
/// The code block types in the guide that are only displayed and never run.
const DISPLAY_ONLY_BLOCK_TYPES: [&str; 4] = ["text", "properties", "csharp", "haproxy"];

/// Runs the guide's commands as a reader would, replacing the addresses in the pages with those of the test node.
struct GuideRunner<'s> {
    ctx: &'s ScenarioContext<'s>,
    path: String,
    address: String,
    metrics: String,
    registry: String,
    proxy: String,
    sql: String,
    /// The output of the latest shell command (stdout, then stderr). It is compared with the guide's `text output` code
    /// block that follows the command.
    last_output: RefCell<String>,
}

pub(super) fn examples_run_verbatim(ctx: &ScenarioContext<'_>) -> Result<(), TestError> {
    if ctx.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "the guide only applies to Thalweg".to_owned(),
        ));
    }
    check_all_pages_covered()?;
    engines::check_pages()?;
    let bin = ctx.path("bin");
    std::fs::create_dir(&bin).context(bin.display())?;
    let exe = std::path::absolute(thalweg_binary(ctx)?).context("resolving the binary's path")?;
    std::os::unix::fs::symlink(&exe, bin.join("thalweg")).context("thalweg")?;
    let archive = [
        "-czf",
        "thalweg-0.1.0-linux-amd64.tar.gz",
        "-C",
        "bin",
        "thalweg",
    ];
    conformance::process::run(
        Command::new("tar").args(archive).current_dir(&ctx.dir),
        CLIENT_DEADLINE,
    )?;
    let free = || super::metrics::reserve_address(ctx);
    let (metrics, registry, proxy, sql) = (free()?, free()?, free()?, free()?);
    let mut command = Command::new(&exe);
    command.args([
        "server",
        "--data",
        "thalweg-data",
        "--listen",
        "127.0.0.1:0",
        "--set",
    ]);
    command
        .arg(format!("thalweg.metrics.listen={metrics}"))
        .args([
            "--schema-registry",
            &registry,
            "--rest-proxy",
            &proxy,
            "--sql",
            &sql,
        ]);
    command.current_dir(&ctx.dir);
    for setting in AUTHORIZER_CONFIGS {
        command.args(["--set", setting]);
    }
    let (node, address) = ChildProcess::start_until_ready(&mut command, &ctx.path("node.log"))?;
    let path = format!(
        "{}:{}",
        bin.display(),
        std::env::var("PATH").unwrap_or_default()
    );
    let reader = GuideRunner {
        ctx,
        path,
        address,
        metrics,
        registry,
        proxy,
        sql,
        last_output: RefCell::default(),
    };
    for page in GUIDE_PAGES {
        for block in code_blocks(page)? {
            reader
                .run_block(&block)
                .map_err(|error| error.context(&block.location))?;
        }
    }
    queries::check_exactly_once_after_kill(&reader)?;
    node.stop()?;
    cluster::run_cluster_page(&reader)
}

/// Checks that no page with commands is left untested.
fn check_all_pages_covered() -> Result<(), TestError> {
    let dir = workspace_root().join("docs/book");
    let mut others = BTreeSet::new();
    for entry in std::fs::read_dir(&dir).context(dir.display())?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        // Skip the image directories.
        if !name.ends_with(".md") {
            continue;
        }
        if !GUIDE_PAGES.contains(&&*name)
            && name != SECURITY_PAGE
            && name != security::certificates::PAGE
            && name != CLUSTER_PAGE
            && name != KUBERNETES_PAGE
            && name != CONTAINER_PAGE
            && name != super::test_broker::PAGE
            && name != super::kerberos::PAGE
            && !engines::PAGES.contains(&&*name)
            && !mirroring::PAGES.contains(&&*name)
            && code_blocks(&name)?
                .iter()
                .any(|block| block.info_string.starts_with("sh"))
        {
            others.insert(name);
        }
    }
    ensure(others.is_empty(), || {
        format!("pages with commands that no test runs: {others:?}")
    })
}

impl GuideRunner<'_> {
    fn run_block(&self, block: &CodeBlock) -> Result<(), TestError> {
        let text = block
            .text
            .replace("localhost:9092", &self.address)
            .replace("127.0.0.1:9404", &self.metrics);
        let text = text
            .replace("127.0.0.1:8081", &self.registry)
            .replace("127.0.0.1:8082", &self.proxy);
        let text = text.replace("127.0.0.1:8088", &self.sql);
        let kind = block.info_string.as_str();
        match kind {
            "sh" => self.run_shell(&text).map(drop),
            "sql" => self
                .run_shell(&format!("thalweg sql <<'END'\n{text}END\n"))
                .map(drop),
            "text output" => check_output(&text, &self.last_output.borrow(), NumberMatching::Exact),
            "text output varies" => {
                check_output(&text, &self.last_output.borrow(), NumberMatching::Any)
            }
            "sh here" => self.start_and_stop_node(&text),
            "java" => self.run_sample_program(kind, external_tools::kafka_jars(), |jars| {
                let file = self.write_file("Rides.java", &text)?;
                let mut command = java_command(jars, None, FAST_STARTUP_FLAGS);
                command.arg(file);
                Ok(command)
            }),
            "python" => {
                self.run_sample_program(kind, external_tools::python_with_clients(), |python| {
                    let mut command = Command::new(python);
                    command.arg(self.write_file("rides.py", &text)?);
                    Ok(command)
                })
            }
            "go" => self.run_sample_program(kind, external_tools::go_binary("franz"), |_| {
                let manifests = external_tools::manifests_dir().join("go");
                for name in ["go.mod", "go.sum"] {
                    std::fs::copy(manifests.join(name), self.ctx.path(name)).context(name)?;
                }
                let file = self.write_file("rides.go", &text)?;
                let mut command = Command::new("go");
                command
                    .args(["run", "-mod=mod"])
                    .args(external_tools::GO_FLAGS)
                    .arg(file);
                Ok(command)
            }),
            "js" => self.run_sample_program(
                kind,
                external_tools::nodejs_client_script("peer.mjs"),
                |peer| {
                    // Write the script next to the installed npm packages, so that Node.js can find them.
                    let file = peer.with_file_name(format!("guide-{}.mjs", std::process::id()));
                    std::fs::write(&file, &text).context(file.display())?;
                    let mut command = Command::new("node");
                    command.arg(file);
                    Ok(command)
                },
            ),
            kind if DEDICATED_HOST_BLOCK_TYPES.contains(&kind)
                || DISPLAY_ONLY_BLOCK_TYPES.contains(&kind) =>
            {
                Ok(())
            }
            other => fail(format!("no test handles blocks of kind `{other}`")),
        }
    }

    fn write_file(&self, name: &str, text: &str) -> Result<PathBuf, TestError> {
        let path = self.ctx.path(name);
        std::fs::write(&path, text).context(path.display())?;
        Ok(path)
    }

    fn with_dir_and_env(&self, mut command: Command) -> Command {
        command
            .current_dir(&self.ctx.dir)
            .env("PATH", &self.path)
            .env("THALWEG_BOOTSTRAP", &self.address);
        command.env("XDG_CONFIG_HOME", self.ctx.path("config"));
        command
    }

    fn run_shell(&self, text: &str) -> Result<String, TestError> {
        let output = run(
            &mut self.with_dir_and_env(fail_fast_shell_command(text)),
            CLIENT_DEADLINE,
        )?;
        self.last_output
            .replace(format!("{}\n{}", output.stdout_text(), output.stderr));
        Ok(output.stdout_text())
    }

    fn spawn_shell(&self, text: &str) -> Result<ChildProcess, TestError> {
        let mut shell = Command::new("bash");
        shell.args(["-c", &format!("exec {text}")]);
        let node =
            ChildProcess::start(&mut self.with_dir_and_env(shell), &self.ctx.path("own.log"))?;
        node.await_ready()?;
        Ok(node)
    }

    /// Runs the guide's command that starts a node, using a free port, and then stops the node.
    fn start_and_stop_node(&self, text: &str) -> Result<(), TestError> {
        let text = text.trim().trim_start_matches("./");
        let free_port = if text.starts_with("thalweg dev") {
            "--free-ports"
        } else {
            "--listen 127.0.0.1:0"
        };
        let node = self.spawn_shell(&format!("{text} {free_port}"))?;
        self.last_output.replace(node.output_text());
        node.stop()
    }

    /// Runs one of the guide's sample programs. Each sample produces one example record (a ride in Lagos) and prints
    /// the records that it consumes.
    fn run_sample_program(
        &self,
        language: &str,
        peer: Result<PathBuf, TestError>,
        command: impl FnOnce(&Path) -> Result<Command, TestError>,
    ) -> Result<(), TestError> {
        let Some(peer) = self.ctx.tool_or_skip(language, peer)? else {
            return Ok(());
        };
        let output =
            run(&mut self.with_dir_and_env(command(&peer)?), CLIENT_DEADLINE)?.stdout_text();
        ensure(output.contains("Lagos") && output.contains("120"), || {
            format!("the sample program did not print the ride: {output}")
        })
    }
}

/// Builds a shell command that exits at the first failure.
fn fail_fast_shell_command(text: &str) -> Command {
    let mut shell = Command::new("bash");
    shell.args(["-euo", "pipefail", "-c", text]);
    shell
}
