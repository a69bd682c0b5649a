//! Runs every example in every command's help, as a user would paste it into a shell.

use super::commands::program;
use super::guide::AUTHORIZER;
use conformance::fault::{ErrorContext, Fault, ensure, fail};
use conformance::node::Kind;
use conformance::process::{CLIENT_DEADLINE, Running, run, run_any, tail};
use conformance::rig::ScenarioContext;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Commands that create the topics and groups that the examples use. They are rerun after any example that may have
/// deleted them.
const THERE: [&str; 10] = [
    "thalweg topic create rides orders load copy users test-1 -p 2 --if-not-exists",
    "thalweg config set --topic rides retention.ms=-1 --unset retention.bytes",
    "thalweg config set --topic users cleanup.policy=delete",
    "seq 1 20 | thalweg produce rides",
    "seq 1 20 | thalweg produce load",
    "thalweg consume rides -g billing -n 1",
    "seq 1 20 | thalweg produce orders --transaction",
    r#"echo '{"type":"record","name":"Ride","fields":[{"name":"city","type":"string"}]}' > ride.avsc"#,
    "thalweg schema register rides-value ride.avsc",
    r#"sed 's/"Ride"/"Ride","doc":"by car"/' ride.avsc | thalweg schema register rides-value - -t avro"#,
];
/// The error returned to unauthenticated clients.
const NO_LOGIN: &str = "DELEGATION_TOKEN_REQUEST_NOT_ALLOWED";
/// Examples that need a different cluster, with the error expected from this single-node cluster without
/// authentication.
const REFUSED: [(&str, &str); 12] = [
    ("thalweg cluster drain 3", "there is no broker 3"),
    ("thalweg cluster drain 3 --execute", "there is no broker 3"),
    ("thalweg topic undelete rides", "there is a topic rides"),
    ("thalweg cluster unregister 3", "BROKER_ID_NOT_REGISTERED"),
    ("thalweg cluster add-controller 4", "node 4 does not copy the metadata"),
    ("thalweg cluster remove-controller 4", "there is no voter 4"),
    ("thalweg token create", NO_LOGIN),
    ("thalweg token create --renewer bob --lifetime 7d > job.properties", NO_LOGIN),
    ("thalweg token list", NO_LOGIN),
    ("thalweg token list --owner alice", NO_LOGIN),
    ("thalweg token renew 6rhYFzCBSuSLQh4KGWsYhQ --for 12h", NO_LOGIN),
    ("thalweg token end 6rhYFzCBSuSLQh4KGWsYhQ", NO_LOGIN),
];

/// A working directory and environment with `thalweg` on the `PATH`.
struct Shell {
    folder: PathBuf,
    path: String,
    address: String,
}

impl Shell {
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", line]).current_dir(&self.folder);
        command.env("PATH", &self.path).env("HOME", &self.folder).env("TMPDIR", &self.folder);
        command.env_remove("XDG_CONFIG_HOME").env("THALWEG_BOOTSTRAP", &self.address);
        command
    }

    fn text(&self, line: &str) -> Result<String, Fault> {
        run(&mut self.command(line), CLIENT_DEADLINE).map(|said| said.text())
    }

    /// Returns the examples of a command and all its subcommands, in help order.
    fn examples(&self, command: &str) -> Result<Vec<String>, Fault> {
        let help = self.text(&format!("{command} --help"))?;
        let section = |heading: &'static str| {
            let lines = help.lines().skip_while(move |line| *line != heading).skip(1);
            lines.take_while(|line| line.starts_with("  ")).filter_map(|line| line.strip_prefix("  "))
        };
        let mut examples: Vec<String> = section("Examples:").map(str::to_owned).collect();
        let names = section("Commands:").filter(|line| !line.starts_with(' '));
        for name in names.filter_map(|line| line.split(' ').next()).filter(|name| *name != "help") {
            examples.extend(self.examples(&format!("{command} {name}"))?);
        }
        Ok(examples)
    }
}

/// Runs all examples: first those that need a cluster, then those that read the stopped node's files, then those that
/// start a server.
pub(super) fn work(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    if scene.rig.target == Kind::Kafka {
        return Err(Fault::Skipped("examples are about Thalweg's own program".to_owned()));
    }
    let program = program(scene)?;
    let mut plan = scene.plan()?.with("group.initial.rebalance.delay.ms", "0");
    for setting in AUTHORIZER {
        let (name, value) = setting.split_once('=').expect("a name and a value");
        plan = plan.with(name, value);
    }
    let node = plan.start(scene)?;
    let folder = program.parent().unwrap_or(Path::new("/")).display().to_string();
    let path = format!("{folder}:{}", std::env::var("PATH").unwrap_or_default());
    let shell = Shell { folder: scene.folder.clone(), path, address: node.address.clone() };
    let examples = shell.examples("thalweg")?;
    ensure(examples.len() > 70, || format!("only {} examples were found", examples.len()))?;
    let is_of_files = |line: &str| line.starts_with("thalweg storage") || line.contains("server.properties");
    let (of_nodes, of_clients): (Vec<String>, Vec<String>) = examples.into_iter().partition(|line| serves(line));
    let (of_files, of_clients): (Vec<String>, Vec<String>) = of_clients.into_iter().partition(|line| is_of_files(line));
    let seed = THERE.join(" && ");
    let mut is_ready = false;
    for example in &of_clients {
        if !is_ready {
            shell.text(&seed).during(format!("making ready for `{example}`"))?;
        }
        try_one(&shell, example)?;
        is_ready = leaves_data_alone(example);
    }
    write_configuration(scene, &shell)?;
    for example in of_files.iter().filter(|line| line.contains("server.properties")) {
        try_one(&shell, example)?;
    }
    node.stop()?;
    let data = shell.folder.join("thalweg-data");
    std::os::unix::fs::symlink(&plan.data, &data).during(data.display())?;
    for example in of_files.iter().filter(|line| !line.contains("server.properties")) {
        try_one(&shell, example)?;
    }
    of_nodes.iter().try_for_each(|example| try_node(scene, &shell, example))
}

/// Returns whether an example is known to preserve everything that [`THERE`] creates.
fn leaves_data_alone(example: &str) -> bool {
    const WORDS: [&str; 8] = ["list", "describe", "get", "cluster", "token", "user", "acl", "security"];
    example.split(' ').skip(1).take(2).any(|word| WORDS.contains(&word))
}

/// Returns whether an example runs until it is stopped.
fn serves(example: &str) -> bool {
    let commands = ["server", "schema-registry", "rest-proxy", "console", "sql-server"];
    commands.iter().any(|command| example.starts_with(&format!("thalweg {command}")))
}

fn try_one(shell: &Shell, example: &str) -> Result<(), Fault> {
    let mut line = example.to_owned();
    if example.contains("topic create") {
        line = format!("thalweg topic delete rides orders users --if-exists && {line}");
    }
    if example.starts_with("thalweg security init") {
        line = format!("rm -rf security && {line}");
    }
    if example.contains(" payments") {
        let ids = shell.text("thalweg transaction list -o json")?;
        let id = ids.split("\"transactional_id\":\"").nth(1).and_then(|rest| rest.split('"').next());
        line = line.replace("payments", id.unwrap_or("no id"));
    }
    let said = run_any(&mut shell.command(&line), CLIENT_DEADLINE)?;
    let refusal = REFUSED.iter().find(|(refused, _)| *refused == example).map(|(_, refusal)| *refusal);
    match (said.status.success(), refusal) {
        (true, None) => Ok(()),
        (false, Some(refusal)) if said.stderr.contains(refusal) => Ok(()),
        _ => fail(format!(
            "`{example}`: {}; stdout: {}; stderr: {}",
            said.status,
            tail(&said.text()),
            tail(&said.stderr)
        )),
    }
}

/// Writes the `server.properties` that the examples use, for an unformatted node.
fn write_configuration(scene: &ScenarioContext<'_>, shell: &Shell) -> Result<(), Fault> {
    let (port, controller) = (scene.port(), scene.port());
    let text = format!(
        "process.roles=broker,controller\nnode.id=1\nlog.dirs={}/formatted\ncontroller.listener.names=CONTROLLER\n\
         listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}\n\
         controller.quorum.bootstrap.servers=127.0.0.1:{controller}\n\
         offsets.topic.replication.factor=1\ntransaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n",
        shell.folder.display()
    );
    let file = shell.folder.join("server.properties");
    std::fs::write(&file, text).during(file.display())
}

/// Runs an example that starts a server, then stops it. Its default ports are replaced, because they may be in use.
fn try_node(scene: &ScenarioContext<'_>, shell: &Shell, example: &str) -> Result<(), Fault> {
    const PORTS: [&str; 5] = [":9092", ":8080", ":8081", ":8082", ":8088"];
    let line = PORTS.iter().fold(example.to_owned(), |line, port| line.replace(port, &format!(":{}", scene.port())));
    let line = format!("exec {line}");
    let node = Running::start(&mut shell.command(&line), &scene.path("example.log"))?;
    node.await_line(CLIENT_DEADLINE, |line| line.starts_with("ready ").then_some(())).during(example)?;
    let status = node.terminate(CLIENT_DEADLINE)?;
    ensure(status.success(), || format!("`{example}` ended with {status}"))
}
