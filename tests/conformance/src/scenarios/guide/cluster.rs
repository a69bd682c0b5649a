//! Runs the guide's cluster page: three nodes with the page's config files, and all its commands.

use super::{CLUSTER_PAGE, DISPLAY_ONLY_BLOCK_TYPES, GuideRunner, fail_fast_shell_command};
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::guide_code_blocks::{CodeBlock, code_blocks};
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, run};
use std::path::PathBuf;

/// The hosts in the page, in node ID order.
const HOSTS: [&str; 3] = ["one.example", "two.example", "three.example"];
/// The ports of each host.
const PORTS: [&str; 2] = ["9092", "9093"];

/// Local stand-ins for the three machines in the guide's cluster page. Each machine is mapped to a local directory and
/// local ports.
struct LocalGuideCluster {
    /// Each address in the page, with its local replacement.
    addresses: Vec<(String, String)>,
    dirs: Vec<PathBuf>,
    processes: Vec<ChildProcess>,
}

pub(super) fn run_cluster_page(reader: &GuideRunner<'_>) -> Result<(), TestError> {
    let context = reader.ctx;
    let (mut fixed, mut dynamic) = (
        LocalGuideCluster::new(context, "fixed")?,
        LocalGuideCluster::new(context, "dynamic")?,
    );
    let mut file = String::new();
    for block in code_blocks(CLUSTER_PAGE)? {
        let done = match block.info_string.as_str() {
            "properties" => {
                file.clone_from(&block.text);
                fixed.write_configs(&file)
            }
            "properties dynamic" => {
                dynamic.write_configs(&replace_quorum_voters_line(&file, &block.text))
            }
            "sh node" => fixed.start(reader, &block),
            "sh dynamic format" => dynamic.start_dynamic_quorum(reader, &block),
            "sh cluster" => fixed.run_block(reader, &block),
            "sh dynamic" => dynamic.run_block(reader, &block),
            kind if DISPLAY_ONLY_BLOCK_TYPES.contains(&kind) => Ok(()),
            other => fail(format!(
                "no test handles blocks of kind `{other}` on this page"
            )),
        };
        done.map_err(|error| error.context(&block.location))?;
    }
    for machines in [fixed, dynamic] {
        ensure(machines.processes.len() == HOSTS.len(), || {
            "the page starts no nodes".to_owned()
        })?;
        machines
            .processes
            .into_iter()
            .try_for_each(ChildProcess::kill)?;
    }
    Ok(())
}

/// Returns a node's config file with `line` in place of `controller.quorum.voters`.
fn replace_quorum_voters_line(file: &str, line: &str) -> String {
    let others = file
        .lines()
        .filter(|line| !line.starts_with("controller.quorum.voters"));
    others.chain([line]).flat_map(|line| [line, "\n"]).collect()
}

impl LocalGuideCluster {
    fn new(context: &ScenarioContext<'_>, name: &str) -> Result<LocalGuideCluster, TestError> {
        let named = HOSTS
            .iter()
            .flat_map(|host| PORTS.map(|port| format!("{host}:{port}")));
        let addresses = named
            .map(|named| (named, format!("127.0.0.1:{}", context.reserve_port())))
            .collect();
        let dirs: Vec<PathBuf> = HOSTS
            .iter()
            .map(|host| context.path(name).join(host))
            .collect();
        for dir in &dirs {
            std::fs::create_dir_all(dir).context(dir.display())?;
        }
        Ok(LocalGuideCluster {
            addresses,
            dirs,
            processes: Vec::new(),
        })
    }

    fn localize_addresses(&self, text: &str) -> String {
        self.addresses
            .iter()
            .fold(text.to_owned(), |text, (documented, local)| {
                text.replace(documented, local)
            })
    }

    /// Writes the config files. Node 1 gets the page's file, and the others differ as the page describes.
    fn write_configs(&self, file: &str) -> Result<(), TestError> {
        for ((id, host), dir) in (1..).zip(HOSTS).zip(&self.dirs) {
            let line = |line: &str| match line.split_once('=') {
                Some(("node.id", _)) => format!("node.id={id}\n"),
                Some(("listeners", _)) => line.replace(HOSTS[0], host) + "\n",
                Some(("log.dirs", _)) => "log.dirs=data\n".to_owned(),
                _ => line.to_owned() + "\n",
            };
            let text: String = file.lines().map(line).collect();
            std::fs::write(
                dir.join("server.properties"),
                self.localize_addresses(&text),
            )
            .context(host)?;
        }
        Ok(())
    }

    /// Runs a two-line code block on each machine: the first command runs to completion, and the second keeps running
    /// in the background.
    fn start(&mut self, reader: &GuideRunner<'_>, block: &CodeBlock) -> Result<(), TestError> {
        let [format, serve] = expect_two_lines(block)?;
        self.format_and_start(reader, [format; 3], serve)
    }

    /// Starts a cluster with a dynamic quorum from a two-line code block. The first line formats the first machine's
    /// storage, and the second line formats that of the other machines.
    fn start_dynamic_quorum(
        &mut self,
        reader: &GuideRunner<'_>,
        block: &CodeBlock,
    ) -> Result<(), TestError> {
        let [first, others] = expect_two_lines(block)?;
        self.format_and_start(
            reader,
            [first, others, others],
            "thalweg server --config server.properties",
        )
    }

    fn format_and_start(
        &mut self,
        reader: &GuideRunner<'_>,
        formats: [&str; 3],
        serve: &str,
    ) -> Result<(), TestError> {
        let id = reader.run_shell("thalweg storage random-uuid")?;
        for (dir, format) in self.dirs.iter().zip(formats) {
            let format = format.replace("ID", id.trim());
            run(
                reader
                    .with_dir_and_env(fail_fast_shell_command(&format))
                    .current_dir(dir),
                CLIENT_DEADLINE,
            )?;
            let mut command =
                reader.with_dir_and_env(fail_fast_shell_command(&format!("exec {serve}")));
            self.processes.push(ChildProcess::start(
                command.current_dir(dir),
                &dir.join("node.log"),
            )?);
        }
        self.processes
            .iter()
            .try_for_each(|node| node.await_ready().map(drop))
    }

    fn run_block(&self, reader: &GuideRunner<'_>, block: &CodeBlock) -> Result<(), TestError> {
        let mut command = reader.with_dir_and_env(fail_fast_shell_command(
            &self.localize_addresses(&block.text),
        ));
        command.env(
            "THALWEG_BOOTSTRAP",
            self.localize_addresses("one.example:9092"),
        );
        run(&mut command, CLIENT_DEADLINE).map(drop)
    }
}

fn expect_two_lines(block: &CodeBlock) -> Result<[&str; 2], TestError> {
    let lines: Vec<&str> = block.text.lines().collect();
    <[&str; 2]>::try_from(lines)
        .map_err(|lines| TestError::Failed(format!("two lines were expected: {lines:?}")))
}
