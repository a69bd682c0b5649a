//! Exchanges schema-encoded records between third-party clients and the `thalweg` CLI, using a node's Schema Registry.

use super::cli_commands::thalweg_binary;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, single_node_command};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, run, run_unchecked};
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::process::Command;

const FORMATS: [&str; 3] = ["avro", "json", "protobuf"];

/// The environment variable that enables the Rust client, which takes minutes to compile.
const RUST_CLIENT_ENV: &str = "THALWEG_RUST_CLIENT";

/// A Schema Registry client.
struct Client {
    name: &'static str,
    /// The formats that the client writes and reads in these tests.
    formats: &'static [&'static str],
    /// The command prefix that runs the client.
    command: Vec<PathBuf>,
}

/// Returns the available clients.
fn available_clients(context: &ScenarioContext<'_>) -> Result<Vec<Client>, TestError> {
    type ClientCommandResult = Result<Vec<PathBuf>, TestError>;
    let python = || -> ClientCommandResult {
        Ok(vec![
            external_tools::python_with_clients()?,
            external_tools::manifests_dir().join("python_schemas.py"),
        ])
    };
    let mut found: Vec<(&str, &[&str], ClientCommandResult)> = vec![
        ("python", &FORMATS, python()),
        (
            "node",
            &["avro", "json"],
            external_tools::node_schemas().map(|script| vec![PathBuf::from("node"), script]),
        ),
        (
            "go",
            &["avro", "json"],
            external_tools::go_binary("schemas").map(|command| vec![command]),
        ),
        ("java", &["avro"], external_tools::java_schemas()),
    ];
    if std::env::var_os(RUST_CLIENT_ENV).is_some() {
        found.push((
            "rust",
            &["avro"],
            external_tools::rust_schema_client_binary().map(|command| vec![command]),
        ));
    }
    let mut clients = Vec::new();
    for (name, formats, command) in found {
        clients.extend(context.tool_or_skip(name, command)?.map(|command| Client {
            name,
            formats,
            command,
        }));
    }
    Ok(clients)
}

impl Client {
    fn topics(&self) -> Vec<String> {
        self.formats
            .iter()
            .map(|format| format!("rides-{format}"))
            .collect()
    }

    fn build_client_command(&self, registry: &str) -> Command {
        let mut command = Command::new(&self.command[0]);
        command.args(&self.command[1..]).arg(registry);
        command
    }
}

/// Each client writes a record in each of its formats using the node's registry, and reads those of all other clients.
pub(super) fn all_clients_interoperate(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "Apache Kafka has no schema registry".to_owned(),
        ));
    }
    let (exe, clients) = (thalweg_binary(context)?, available_clients(context)?);
    let registry = super::metrics::reserve_address(context)?;
    let mut command = single_node_command(&exe, &context.dir);
    command.args(["--schema-registry", &registry]);
    let (node, address) = ChildProcess::start_until_ready(&mut command, &context.path("node.log"))?;
    let registry = format!("http://{registry}");
    let thalweg = |line: &str| {
        let line = format!("{} {line}", exe.display());
        run(
            Command::new("sh")
                .args(["-c", &line])
                .env("THALWEG_BOOTSTRAP", &address),
            CLIENT_DEADLINE,
        )
        .map(|output| output.stdout_text())
    };
    let mut records: BTreeMap<String, String> = BTreeMap::new();
    for client in &clients {
        let mut command = client.build_client_command(&registry);
        let output = run(
            command.args(["encode", client.name]).args(client.topics()),
            CLIENT_DEADLINE,
        );
        for line in output
            .context(format!("{} writes", client.name))?
            .stdout_text()
            .lines()
        {
            let (topic, hex) = line
                .split_once(' ')
                .ok_or_else(|| TestError::Failed(format!("{}: {line}", client.name)))?;
            *records.entry(topic.to_owned()).or_default() +=
                &format!("{{\"value\":{{\"hex\":\"{hex}\"}}}}\n");
        }
    }
    let mut lines = BTreeMap::new();
    for (topic, records) in records {
        thalweg(&format!("produce {topic} -i json <<'END'\n{records}END"))?;
        thalweg(&format!(
            "produce {topic} --value-schema {topic}-value <<'END'\n{{\"city\":\"thalweg\",\"km\":7}}\nEND"
        ))?;
        let ours = thalweg(&format!("consume {topic}"))?;
        ensure(ours.lines().eq(expected_records(&clients, &topic)), || {
            format!("unexpected records in {topic}: {ours}")
        })?;
        let stored = thalweg(&format!("consume {topic} --raw -o json"))?;
        let stored: Result<String, TestError> = stored
            .lines()
            .map(|line| Ok(format!("{topic} {}\n", value_hex(line)?)))
            .collect();
        lines.insert(topic, stored?);
    }
    for client in &clients {
        let (input, topics) = (context.path(client.name), client.topics());
        let all: String = topics.iter().map(|topic| lines[topic].as_str()).collect();
        std::fs::write(&input, all).context("writing the consumed records")?;
        let input = File::open(&input).context("opening the consumed records")?;
        let output = run(
            client
                .build_client_command(&registry)
                .arg("decode")
                .stdin(input),
            CLIENT_DEADLINE,
        );
        let output = output
            .context(format!("{} reads", client.name))?
            .stdout_text();
        let expected: Vec<String> = topics
            .iter()
            .flat_map(|topic| expected_records(&clients, topic))
            .collect();
        ensure(output.lines().eq(expected.iter()), || {
            format!("{} reads {output}", client.name)
        })?;
    }
    node.stop()
}

/// Returns the expected records of a topic, in write order.
fn expected_records(clients: &[Client], topic: &str) -> Vec<String> {
    let writers = clients
        .iter()
        .filter(|client| client.topics().iter().any(|candidate| candidate == topic));
    let names = writers.map(|client| client.name).chain(["thalweg"]);
    names
        .map(|name| format!("{{\"city\":\"{name}\",\"km\":7}}"))
        .collect()
}

/// Returns the hex-encoded value of a record printed by `consume -o json`.
fn value_hex(line: &str) -> Result<String, TestError> {
    let record: Value = serde_json::from_str(line)
        .map_err(std::io::Error::from)
        .context("parsing a record as JSON")?;
    match (&record["value"], &record["value"]["hex"]) {
        (Value::String(text), _) => Ok(text.bytes().map(|byte| format!("{byte:02x}")).collect()),
        (_, Value::String(hex)) => Ok(hex.clone()),
        _ => Err(TestError::Failed(format!(
            "a record without a value: {line}"
        ))),
    }
}

/// The Python client and the CLI read each other's records in every format.
pub(super) fn python_and_cli_interoperate(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "Apache Kafka has no schema registry".to_owned(),
        ));
    }
    let (exe, python) = (
        thalweg_binary(context)?,
        external_tools::python_with_clients()?,
    );
    let registry = super::metrics::reserve_address(context)?;
    let mut command = single_node_command(&exe, &context.dir);
    command.args(["--schema-registry", &registry]);
    let (node, address) = ChildProcess::start_until_ready(&mut command, &context.path("node.log"))?;
    let peer = |action: &str, topics: &[String]| {
        let mut command = Command::new(&python);
        command
            .arg(external_tools::manifests_dir().join("python_schemas.py"))
            .args([&format!("http://{registry}"), action, &address]);
        run(command.args(topics), CLIENT_DEADLINE).map(|output| output.stdout_text())
    };
    let thalweg = |line: &str| {
        let line = format!("{} {line}", exe.display());
        run(
            Command::new("sh")
                .args(["-c", &line])
                .env("THALWEG_BOOTSTRAP", &address),
            CLIENT_DEADLINE,
        )
        .map(|output| output.stdout_text())
    };
    let theirs = FORMATS.map(|format| format!("theirs-{format}"));
    peer("write", &theirs).context("producing with Python")?;
    for topic in &theirs {
        let read = thalweg(&format!("consume {topic}"))?;
        ensure(read == "{\"city\":\"lagos\",\"km\":7}\n", || {
            format!("unexpected records in {topic}: {read}")
        })?;
    }
    let ours = FORMATS.map(|format| format!("ours-{format}"));
    for (format, topic) in FORMATS.iter().zip(&ours) {
        thalweg(&format!(
            "produce {topic} --value-schema theirs-{format}-value <<'END'\n{{\"city\":\"oslo\",\"km\":9}}\nEND"
        ))?;
    }
    let read = peer("read", &ours).context("consuming with Python")?;
    ensure(
        read == "{\"city\": \"oslo\", \"km\": 9}\n".repeat(3),
        || format!("Python consumed {read}"),
    )?;
    node.stop()
}

/// A topic with schema validation must accept records that reference one of its schemas, even a schema that was only
/// just registered. It must reject other records with an explanation.
pub(super) fn topic_schema_validation(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "Apache Kafka has no schema validation".to_owned(),
        ));
    }
    let (exe, python) = (
        thalweg_binary(context)?,
        external_tools::python_with_clients()?,
    );
    let registry = super::metrics::reserve_address(context)?;
    let mut command = single_node_command(&exe, &context.dir);
    command.args(["--schema-registry", &registry]);
    let (node, address) = ChildProcess::start_until_ready(&mut command, &context.path("node.log"))?;
    let thalweg = |line: &str| {
        let line = format!("{} {line}", exe.display());
        run_unchecked(
            Command::new("sh")
                .args(["-c", &line])
                .env("THALWEG_BOOTSTRAP", &address),
            CLIENT_DEADLINE,
        )
    };
    let well = |line: &str| {
        let output = thalweg(line)?;
        ensure(output.status.success(), || {
            format!("{line}: {}", output.stderr)
        })
        .map(|()| output.stdout_text())
    };
    well("topic create rides-avro other-avro -c confluent.value.schema.validation=true")?;
    let rejected = thalweg("produce rides-avro <<'END'\nplain\nEND")?;
    let is_reported = !rejected.status.success() && rejected.stderr.contains("has no schema ID");
    ensure(is_reported, || {
        format!(
            "a record without a schema: {}; {}",
            rejected.status, rejected.stderr
        )
    })?;
    let mut peer = Command::new(&python);
    peer.arg(external_tools::manifests_dir().join("python_schemas.py"))
        .args([&format!("http://{registry}"), "write", &address]);
    run(peer.args(["rides-avro", "other-avro"]), CLIENT_DEADLINE)
        .context("producing with Python")?;
    // A record must be rejected if its schema is registered under another topic's subject.
    let ride = r#"{"city":"oslo","km":9}"#;
    well(&format!(
        "schema register strange-value - --type avro <<'END'\n{}\nEND",
        r#"{"type":"record","name":"Ride","fields":[{"name":"city","type":"string"},{"name":"km","type":"long"}]}"#
    ))?;
    let rejected = thalweg(&format!(
        "produce rides-avro --value-schema strange-value <<'END'\n{ride}\nEND"
    ))?;
    let is_reported = !rejected.status.success()
        && rejected
            .stderr
            .contains("which is not registered under subject rides-avro-value");
    ensure(is_reported, || {
        format!(
            "a record with another subject's schema: {}; {}",
            rejected.status, rejected.stderr
        )
    })?;
    let read = well("consume rides-avro")?;
    ensure(read == "{\"city\":\"lagos\",\"km\":7}\n", || {
        format!("the topic contains {read}")
    })?;
    let described = well("topic describe rides-avro")?;
    ensure(
        described.contains("values are AVRO: id 1, version 1 of rides-avro-value"),
        || described,
    )?;
    node.stop()
}
