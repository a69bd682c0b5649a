//! A common interface to the third-party Kafka clients. Each client can produce the lines of a file to partition 0 with
//! a given compression codec, and can print the records of partition 0, one per line.

use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, run};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Kafka's compression codec names.
pub(crate) const CODECS: &[&str] = &["none", "gzip", "snappy", "lz4", "zstd"];

/// An installed client.
pub(crate) enum Client {
    /// librdkafka in Debian's kcat.
    Kcat(PathBuf),
    /// Apache Kafka's console producer (idempotent, acks=all) and console consumer.
    JavaConsole,
    /// confluent-kafka or kafka-python.
    Python {
        interpreter: PathBuf,
        client: &'static str,
    },
    /// @platformatic/kafka.
    Node(PathBuf),
}

/// Returns the clients that are available on this machine. Each missing client is recorded as a skipped part of the
/// scenario.
pub(crate) fn available_clients(
    context: &ScenarioContext<'_>,
) -> Result<Vec<(&'static str, Client)>, TestError> {
    let mut clients = Vec::new();
    clients.extend(
        context
            .tool_or_skip("kcat", external_tools::kcat_binary())?
            .map(|path| ("kcat", Client::Kcat(path))),
    );
    clients.extend(
        context
            .tool_or_skip("java-console", external_tools::kafka_jars())?
            .map(|_| ("java-console", Client::JavaConsole)),
    );
    for (name, client) in [("confluent-kafka", "confluent"), ("kafka-python", "pure")] {
        let found = context.tool_or_skip(name, external_tools::python_with_clients())?;
        clients.extend(found.map(|interpreter| {
            (
                name,
                Client::Python {
                    interpreter,
                    client,
                },
            )
        }));
    }
    clients.extend(
        context
            .tool_or_skip("node", external_tools::nodejs_client_script("peer.mjs"))?
            .map(|script| ("node", Client::Node(script))),
    );
    Ok(clients)
}

impl Client {
    /// Sends every line of `file` to partition 0 of `topic`.
    pub(crate) fn produce(
        &self,
        context: &ScenarioContext<'_>,
        address: &str,
        topic: &str,
        codec: &str,
        file: &Path,
    ) -> Result<(), TestError> {
        let mut command = match self {
            Client::JavaConsole => {
                let args = [
                    "--bootstrap-server",
                    address,
                    "--topic",
                    topic,
                    "--compression-codec",
                    codec,
                ];
                let output = context.with_shared_jvm(|java| {
                    java.run_tool_unchecked("ConsoleProducer", Some(file), &args)
                })?;
                return ensure(
                    output.code == 0 && !output.stderr.contains("Error when sending"),
                    || output.stderr,
                );
            }
            Client::Kcat(path) => {
                let mut command = Command::new(path);
                command.args([
                    "-P",
                    "-b",
                    address,
                    "-t",
                    topic,
                    "-p",
                    "0",
                    "-z",
                    codec,
                    "-X",
                    "linger.ms=5",
                    "-l",
                ]);
                command
            }
            Client::Python {
                interpreter,
                client,
            } => {
                let mut command = Command::new(interpreter);
                command
                    .arg(external_tools::manifests_dir().join("python_peer.py"))
                    .args([client, "produce", address, topic, codec]);
                command
            }
            Client::Node(script) => {
                let mut command = Command::new("node");
                command.arg(script).args(["produce", address, topic, codec]);
                command
            }
        };
        run(command.arg(file), CLIENT_DEADLINE).map(|_| ())
    }

    /// Returns whether this client can read batches that the client named `producer` compressed with `codec`.
    ///
    /// The Node.js client can only read raw Snappy blocks, the format written by itself and by librdkafka. It cannot
    /// read the framed Snappy format of the Java client and kafka-python, even when the broker is Apache Kafka.
    pub(crate) fn can_read(&self, codec: &str, producer: &str) -> bool {
        !(matches!(self, Client::Node(_))
            && codec == "snappy"
            && matches!(producer, "java-console" | "kafka-python"))
    }

    /// Consumes partition 0 of each topic from start to end, one line per record. Uses a single process for clients
    /// that are slow to start.
    pub(crate) fn consume(
        &self,
        context: &ScenarioContext<'_>,
        address: &str,
        topics: &[String],
        count: usize,
    ) -> Result<Vec<Vec<u8>>, TestError> {
        let mut command = match self {
            Client::JavaConsole => {
                return topics
                    .iter()
                    .map(|topic| consume_with_java_console(context, address, topic, count))
                    .collect();
            }
            Client::Kcat(path) => {
                let from = [
                    "-p",
                    "0",
                    "-o",
                    "beginning",
                    "-e",
                    "-q",
                    "-X",
                    "check.crcs=true",
                ];
                let one = |topic: &String| {
                    let output = run(
                        Command::new(path)
                            .args(["-C", "-b", address, "-t", topic])
                            .args(from),
                        CLIENT_DEADLINE,
                    )?;
                    Ok(output.stdout)
                };
                return topics.iter().map(one).collect();
            }
            Client::Python {
                interpreter,
                client,
            } => {
                let mut command = Command::new(interpreter);
                command
                    .arg(external_tools::manifests_dir().join("python_peer.py"))
                    .args([client, "consume", address]);
                command
            }
            Client::Node(script) => {
                let mut command = Command::new("node");
                command.arg(script).args(["consume", address]);
                command
            }
        };
        let dir = context.path("back");
        std::fs::create_dir_all(&dir).context(dir.display())?;
        run(command.arg(&dir).args(topics), CLIENT_DEADLINE)?;
        topics
            .iter()
            .map(|topic| std::fs::read(dir.join(topic)).context(topic))
            .collect()
    }
}

/// Consumes the first `count` records of a topic's partition 0 with Kafka's console consumer, one per line.
pub(crate) fn consume_with_java_console(
    context: &ScenarioContext<'_>,
    address: &str,
    topic: &str,
    count: usize,
) -> Result<Vec<u8>, TestError> {
    let count = count.to_string();
    let args = [
        "--bootstrap-server",
        address,
        "--topic",
        topic,
        "--partition",
        "0",
        "--offset",
        "earliest",
    ];
    let limits = ["--max-messages", count.as_str(), "--timeout-ms", "30000"];
    let class = "org.apache.kafka.tools.consumer.ConsoleConsumer";
    context
        .with_shared_jvm(|java| java.run_tool(class, &[&args[..], &limits].concat()))
        .map(String::into_bytes)
}
