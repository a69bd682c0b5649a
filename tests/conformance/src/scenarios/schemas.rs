//! Exchanges schema-encoded records between third-party clients and the `thalweg` CLI, using a node's Schema Registry.

use super::commands::program;
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::node::Kind;
use conformance::peers;
use conformance::process::{CLIENT_DEADLINE, Running, run, run_any};
use conformance::rig::ScenarioContext;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::process::Command;

const FORMATS: [&str; 3] = ["avro", "json", "protobuf"];

/// The environment variable that enables the Rust client, which takes minutes to compile.
const WITH_RUST: &str = "THALWEG_RUST_CLIENT";

/// A Schema Registry client.
struct Client {
    name: &'static str,
    /// The formats that the client writes and reads in these tests.
    formats: &'static [&'static str],
    /// The command prefix that runs the client.
    program: Vec<PathBuf>,
}

/// Returns the available clients.
fn clients(scene: &ScenarioContext<'_>) -> Result<Vec<Client>, Fault> {
    type Found = Result<Vec<PathBuf>, Fault>;
    let python = || -> Found { Ok(vec![peers::python()?, peers::manifests().join("python_schemas.py")]) };
    let mut found: Vec<(&str, &[&str], Found)> = vec![
        ("python", &FORMATS, python()),
        ("node", &["avro", "json"], peers::node_schemas().map(|script| vec![PathBuf::from("node"), script])),
        ("go", &["avro", "json"], peers::go("schemas").map(|program| vec![program])),
        ("java", &["avro"], peers::java_schemas()),
    ];
    if std::env::var_os(WITH_RUST).is_some() {
        found.push(("rust", &["avro"], peers::rust_schemas().map(|program| vec![program])));
    }
    let mut clients = Vec::new();
    for (name, formats, program) in found {
        clients.extend(scene.peer(name, program)?.map(|program| Client { name, formats, program }));
    }
    Ok(clients)
}

impl Client {
    fn topics(&self) -> Vec<String> {
        self.formats.iter().map(|format| format!("rides-{format}")).collect()
    }

    fn command(&self, registry: &str) -> Command {
        let mut command = Command::new(&self.program[0]);
        command.args(&self.program[1..]).arg(registry);
        command
    }
}

/// Each client writes a record in each of its formats using the node's registry, and reads those of all other clients.
pub(super) fn between_all(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    if scene.rig.target == Kind::Kafka {
        return Err(Fault::Skipped("Apache Kafka has no schema registry".to_owned()));
    }
    let (program, clients) = (program(scene)?, clients(scene)?);
    let registry = super::observe::free(scene)?;
    let mut command = Command::new(&program);
    command.args(["server", "--data", "data", "--listen", "127.0.0.1:0", "--schema-registry", &registry]);
    let node = Running::start(command.current_dir(&scene.folder), &scene.path("node.log"))?;
    let address = node.await_line(CLIENT_DEADLINE, |line| line.strip_prefix("ready ").map(str::to_owned))?;
    let registry = format!("http://{registry}");
    let thalweg = |line: &str| {
        let line = format!("{} {line}", program.display());
        run(Command::new("sh").args(["-c", &line]).env("THALWEG_BOOTSTRAP", &address), CLIENT_DEADLINE)
            .map(|said| said.text())
    };
    let mut records: BTreeMap<String, String> = BTreeMap::new();
    for client in &clients {
        let mut command = client.command(&registry);
        let said = run(command.args(["encode", client.name]).args(client.topics()), CLIENT_DEADLINE);
        for line in said.during(format!("{} writes", client.name))?.text().lines() {
            let (topic, hex) = line.split_once(' ').ok_or_else(|| Fault::Failed(format!("{}: {line}", client.name)))?;
            *records.entry(topic.to_owned()).or_default() += &format!("{{\"value\":{{\"hex\":\"{hex}\"}}}}\n");
        }
    }
    let mut lines = BTreeMap::new();
    for (topic, records) in records {
        thalweg(&format!("produce {topic} -i json <<'END'\n{records}END"))?;
        thalweg(&format!(
            "produce {topic} --value-schema {topic}-value <<'END'\n{{\"city\":\"thalweg\",\"km\":7}}\nEND"
        ))?;
        let ours = thalweg(&format!("consume {topic} --decode"))?;
        ensure(ours.lines().eq(rides(&clients, &topic)), || format!("of {topic} we read {ours}"))?;
        let stored = thalweg(&format!("consume {topic} -o json"))?;
        let stored: Result<String, Fault> =
            stored.lines().map(|line| Ok(format!("{topic} {}\n", hex(line)?))).collect();
        lines.insert(topic, stored?);
    }
    for client in &clients {
        let (input, topics) = (scene.path(client.name), client.topics());
        let all: String = topics.iter().map(|topic| lines[topic].as_str()).collect();
        std::fs::write(&input, all).during("writing what is read")?;
        let input = File::open(&input).during("opening what is read")?;
        let said = run(client.command(&registry).arg("decode").stdin(input), CLIENT_DEADLINE);
        let said = said.during(format!("{} reads", client.name))?.text();
        let wanted: Vec<String> = topics.iter().flat_map(|topic| rides(&clients, topic)).collect();
        ensure(said.lines().eq(wanted.iter()), || format!("{} reads {said}", client.name))?;
    }
    let status = node.terminate(CLIENT_DEADLINE)?;
    ensure(status.success(), || format!("the end of the node: {status}"))
}

/// Returns the expected records of a topic, in write order.
fn rides(clients: &[Client], topic: &str) -> Vec<String> {
    let writers = clients.iter().filter(|client| client.topics().iter().any(|own| own == topic));
    let names = writers.map(|client| client.name).chain(["thalweg"]);
    names.map(|name| format!("{{\"city\":\"{name}\",\"km\":7}}")).collect()
}

/// Returns the hex-encoded value of a record printed by `consume -o json`.
fn hex(line: &str) -> Result<String, Fault> {
    let record: Value = serde_json::from_str(line).map_err(std::io::Error::from).during("a record as JSON")?;
    match (&record["value"], &record["value"]["hex"]) {
        (Value::String(text), _) => Ok(text.bytes().map(|byte| format!("{byte:02x}")).collect()),
        (_, Value::String(hex)) => Ok(hex.clone()),
        _ => Err(Fault::Failed(format!("a record without a value: {line}"))),
    }
}

/// The Python client and the CLI read each other's records in every format.
pub(super) fn with_python(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    if scene.rig.target == Kind::Kafka {
        return Err(Fault::Skipped("Apache Kafka has no schema registry".to_owned()));
    }
    let (program, python) = (program(scene)?, peers::python()?);
    let registry = super::observe::free(scene)?;
    let mut command = Command::new(&program);
    command.args(["server", "--data", "data", "--listen", "127.0.0.1:0", "--schema-registry", &registry]);
    let node = Running::start(command.current_dir(&scene.folder), &scene.path("node.log"))?;
    let address = node.await_line(CLIENT_DEADLINE, |line| line.strip_prefix("ready ").map(str::to_owned))?;
    let peer = |what: &str, topics: &[String]| {
        let mut command = Command::new(&python);
        command.arg(peers::manifests().join("python_schemas.py")).args([&format!("http://{registry}"), what, &address]);
        run(command.args(topics), CLIENT_DEADLINE).map(|said| said.text())
    };
    let thalweg = |line: &str| {
        let line = format!("{} {line}", program.display());
        run(Command::new("sh").args(["-c", &line]).env("THALWEG_BOOTSTRAP", &address), CLIENT_DEADLINE)
            .map(|said| said.text())
    };
    let theirs = FORMATS.map(|format| format!("theirs-{format}"));
    peer("write", &theirs).during("Python writes")?;
    for topic in &theirs {
        let read = thalweg(&format!("consume {topic} --decode"))?;
        ensure(read == "{\"city\":\"lagos\",\"km\":7}\n", || format!("of {topic} we read {read}"))?;
    }
    let ours = FORMATS.map(|format| format!("ours-{format}"));
    for (format, topic) in FORMATS.iter().zip(&ours) {
        thalweg(&format!(
            "produce {topic} --value-schema theirs-{format}-value <<'END'\n{{\"city\":\"oslo\",\"km\":9}}\nEND"
        ))?;
    }
    let read = peer("read", &ours).during("Python reads")?;
    ensure(read == "{\"city\": \"oslo\", \"km\": 9}\n".repeat(3), || format!("Python reads {read}"))?;
    let status = node.terminate(CLIENT_DEADLINE)?;
    ensure(status.success(), || format!("the end of the node: {status}"))
}

/// A topic with schema validation accepts records that reference one of its schemas, even a just-registered one, and
/// explains why it rejects others.
pub(super) fn topics_ask_for_schemas(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    if scene.rig.target == Kind::Kafka {
        return Err(Fault::Skipped("Apache Kafka knows no schemas".to_owned()));
    }
    let (program, python) = (program(scene)?, peers::python()?);
    let registry = super::observe::free(scene)?;
    let mut command = Command::new(&program);
    command.args(["server", "--data", "data", "--listen", "127.0.0.1:0", "--schema-registry", &registry]);
    let node = Running::start(command.current_dir(&scene.folder), &scene.path("node.log"))?;
    let address = node.await_line(CLIENT_DEADLINE, |line| line.strip_prefix("ready ").map(str::to_owned))?;
    let thalweg = |line: &str| {
        let line = format!("{} {line}", program.display());
        run_any(Command::new("sh").args(["-c", &line]).env("THALWEG_BOOTSTRAP", &address), CLIENT_DEADLINE)
    };
    let well = |line: &str| {
        let said = thalweg(line)?;
        ensure(said.status.success(), || format!("{line}: {}", said.stderr)).map(|()| said.text())
    };
    well("topic create rides-avro other-avro -c confluent.value.schema.validation=true")?;
    let refused = thalweg("produce rides-avro <<'END'\nplain\nEND")?;
    let is_told = !refused.status.success() && refused.stderr.contains("names no schema");
    ensure(is_told, || format!("a record without a schema: {}; {}", refused.status, refused.stderr))?;
    let mut peer = Command::new(&python);
    peer.arg(peers::manifests().join("python_schemas.py")).args([&format!("http://{registry}"), "write", &address]);
    run(peer.args(["rides-avro", "other-avro"]), CLIENT_DEADLINE).during("Python writes")?;
    // A schema from another topic's subject is not valid for this topic.
    let ride = r#"{"city":"oslo","km":9}"#;
    well(&format!(
        "schema register strange-value - --type avro <<'END'\n{}\nEND",
        r#"{"type":"record","name":"Ride","fields":[{"name":"city","type":"string"},{"name":"km","type":"long"}]}"#
    ))?;
    let refused = thalweg(&format!("produce rides-avro --value-schema strange-value <<'END'\n{ride}\nEND"))?;
    let is_told = !refused.status.success() && refused.stderr.contains("which subject rides-avro-value lacks");
    ensure(is_told, || format!("a record with a strange schema: {}; {}", refused.status, refused.stderr))?;
    let read = well("consume rides-avro --decode")?;
    ensure(read == "{\"city\":\"lagos\",\"km\":7}\n", || format!("the topic holds {read}"))?;
    let described = well("topic describe rides-avro")?;
    ensure(described.contains("values are AVRO: id 1, version 1 of rides-avro-value"), || described)?;
    let status = node.terminate(CLIENT_DEADLINE)?;
    ensure(status.success(), || format!("the end of the node: {status}"))
}
