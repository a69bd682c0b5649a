//! Runs the guide's cluster page: three nodes with the page's config files, and all its commands.

use super::{CLUSTER, Reader, SHOWN, strict_shell};
use conformance::fault::{ErrorContext, Fault, ensure, fail};
use conformance::guide::{Block, blocks};
use conformance::process::{CLIENT_DEADLINE, Running, run};
use conformance::rig::ScenarioContext;
use std::path::PathBuf;

/// The hosts in the page, in node ID order.
const HOSTS: [&str; 3] = ["one.example", "two.example", "three.example"];
/// The ports of each host.
const PORTS: [&str; 2] = ["9092", "9093"];

/// The page's machines, mapped to local directories and ports.
struct Machines {
    /// Each address in the page, with its local replacement.
    addresses: Vec<(String, String)>,
    folders: Vec<PathBuf>,
    running: Vec<Running>,
}

pub(super) fn works_when_copied(reader: &Reader<'_>) -> Result<(), Fault> {
    let scene = reader.scene;
    let (mut fixed, mut dynamic) = (Machines::new(scene, "fixed")?, Machines::new(scene, "dynamic")?);
    let mut file = String::new();
    for block in blocks(CLUSTER)? {
        let done = match block.kind.as_str() {
            "properties" => {
                file.clone_from(&block.text);
                fixed.configure(&file)
            }
            "properties dynamic" => dynamic.configure(&with_other_quorum(&file, &block.text)),
            "sh node" => fixed.start(reader, &block),
            "sh dynamic format" => dynamic.start_joining(reader, &block),
            "sh cluster" => fixed.ask(reader, &block),
            "sh dynamic" => dynamic.ask(reader, &block),
            kind if SHOWN.contains(&kind) => Ok(()),
            other => fail(format!("no test knows blocks of the kind `{other}` here")),
        };
        done.map_err(|fault| fault.during(&block.place))?;
    }
    for machines in [fixed, dynamic] {
        ensure(machines.running.len() == HOSTS.len(), || "the page starts no nodes".to_owned())?;
        machines.running.into_iter().try_for_each(Running::kill)?;
    }
    Ok(())
}

/// Returns a node's config file with `line` in place of `controller.quorum.voters`.
fn with_other_quorum(file: &str, line: &str) -> String {
    let others = file.lines().filter(|line| !line.starts_with("controller.quorum.voters"));
    others.chain([line]).flat_map(|line| [line, "\n"]).collect()
}

impl Machines {
    fn new(scene: &ScenarioContext<'_>, name: &str) -> Result<Machines, Fault> {
        let named = HOSTS.iter().flat_map(|host| PORTS.map(|port| format!("{host}:{port}")));
        let addresses = named.map(|named| (named, format!("127.0.0.1:{}", scene.port()))).collect();
        let folders: Vec<PathBuf> = HOSTS.iter().map(|host| scene.path(name).join(host)).collect();
        for folder in &folders {
            std::fs::create_dir_all(folder).during(folder.display())?;
        }
        Ok(Machines { addresses, folders, running: Vec::new() })
    }

    fn here(&self, text: &str) -> String {
        self.addresses.iter().fold(text.to_owned(), |text, (there, here)| text.replace(there, here))
    }

    /// Writes the config files. Node 1 gets the page's file, and the others differ as the page describes.
    fn configure(&self, file: &str) -> Result<(), Fault> {
        for ((id, host), folder) in (1..).zip(HOSTS).zip(&self.folders) {
            let line = |line: &str| match line.split_once('=') {
                Some(("node.id", _)) => format!("node.id={id}\n"),
                Some(("listeners", _)) => line.replace(HOSTS[0], host) + "\n",
                Some(("log.dirs", _)) => "log.dirs=data\n".to_owned(),
                _ => line.to_owned() + "\n",
            };
            let text: String = file.lines().map(line).collect();
            std::fs::write(folder.join("server.properties"), self.here(&text)).during(host)?;
        }
        Ok(())
    }

    /// Runs the block's first line on each machine, and leaves its second line running.
    fn start(&mut self, reader: &Reader<'_>, block: &Block) -> Result<(), Fault> {
        let [format, serve] = two_lines(block)?;
        self.run(reader, [format; 3], serve)
    }

    /// Formats the first machine with the block's first line and the others with its second, then starts the nodes.
    fn start_joining(&mut self, reader: &Reader<'_>, block: &Block) -> Result<(), Fault> {
        let [first, others] = two_lines(block)?;
        self.run(reader, [first, others, others], "thalweg server --config server.properties")
    }

    fn run(&mut self, reader: &Reader<'_>, formats: [&str; 3], serve: &str) -> Result<(), Fault> {
        let id = reader.shell("thalweg storage random-uuid")?;
        for (folder, format) in self.folders.iter().zip(formats) {
            let format = format.replace("ID", id.trim());
            run(reader.command(strict_shell(&format)).current_dir(folder), CLIENT_DEADLINE)?;
            let mut command = reader.command(strict_shell(&format!("exec {serve}")));
            self.running.push(Running::start(command.current_dir(folder), &folder.join("node.log"))?);
        }
        let is_ready = |line: &str| line.starts_with("ready ").then_some(());
        self.running.iter().try_for_each(|node| node.await_line(CLIENT_DEADLINE, is_ready))
    }

    fn ask(&self, reader: &Reader<'_>, block: &Block) -> Result<(), Fault> {
        let mut command = reader.command(strict_shell(&self.here(&block.text)));
        command.env("THALWEG_BOOTSTRAP", self.here("one.example:9092"));
        run(&mut command, CLIENT_DEADLINE).map(drop)
    }
}

fn two_lines(block: &Block) -> Result<[&str; 2], Fault> {
    let lines: Vec<&str> = block.text.lines().collect();
    <[&str; 2]>::try_from(lines).map_err(|lines| Fault::Failed(format!("two lines were expected: {lines:?}")))
}
