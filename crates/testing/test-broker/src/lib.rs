//! Starts a real Kafka-compatible cluster for a test, without Docker.
//!
//! Each cluster has free ports and temporary storage, so tests can run in parallel. It stops when it is dropped or the
//! test process exits. The crate runs the executable that `THALWEG_EXECUTABLE` names, or else `thalweg` on the `PATH`.
//!
//! ```no_run
//! let cluster = thalweg_test_broker::Cluster::builder().nodes(3).start()?;
//! cluster.create_topic("orders", 1)?;
//! println!("connect to {}", cluster.bootstrap_servers());
//! if let Some(leader) = cluster.leader("orders", 0)? {
//!     cluster.kill_node(leader)?;
//! }
//! # Ok::<(), thalweg_test_broker::Error>(())
//! ```

use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::{Mutex, PoisonError};

/// The environment variable with the path of the `thalweg` executable.
const EXECUTABLE_VARIABLE: &str = "THALWEG_EXECUTABLE";

/// The reason why a cluster did not start, or an operation failed.
#[derive(Debug)]
pub struct Error(String);

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

/// The options of a cluster. See [`Cluster::builder`].
#[derive(Clone, Debug)]
#[must_use]
pub struct ClusterBuilder {
    nodes: u32,
    configs: BTreeMap<String, String>,
    has_schema_registry: bool,
}

impl ClusterBuilder {
    /// Sets the number of nodes, from 1 to 9. Their IDs start at 1. Three nodes survive the loss of one.
    pub fn nodes(self, nodes: u32) -> Self {
        Self { nodes, ..self }
    }

    /// Sets a broker config, such as `auto.create.topics.enable`, on every node.
    pub fn config(mut self, name: &str, value: &str) -> Self {
        self.configs.insert(name.to_owned(), value.to_owned());
        self
    }

    /// Also starts a schema registry. See [`Cluster::schema_registry_url`].
    pub fn schema_registry(self) -> Self {
        Self {
            has_schema_registry: true,
            ..self
        }
    }

    /// Starts the cluster, and waits until it accepts records.
    ///
    /// # Errors
    /// Fails if the executable is not found, or an option is invalid.
    pub fn start(&self) -> Result<Cluster, Error> {
        let executable =
            std::env::var_os(EXECUTABLE_VARIABLE).map_or_else(|| "thalweg".into(), PathBuf::from);
        let services = if self.has_schema_registry {
            "schema-registry"
        } else {
            "none"
        };
        let mut command = Command::new(&executable);
        command.args([
            "dev",
            "--control",
            "--temporary",
            "--free-ports",
            "--services",
            services,
        ]);
        command.arg(format!("--nodes={}", self.nodes));
        command.args(
            self.configs
                .iter()
                .map(|(name, value)| format!("--set={name}={value}")),
        );
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().map_err(|error| {
            Error(format!(
                "cannot run {}: {error}. Put thalweg on the PATH, or set {EXECUTABLE_VARIABLE} to its path",
                executable.display()
            ))
        })?;
        let pipes = child.stdin.take().zip(child.stdout.take());
        let (input, output) = pipes.ok_or_else(|| Error("thalweg dev has no pipes".to_owned()))?;
        let mut process = ControlledProcess {
            child,
            input,
            output: BufReader::new(output),
        };
        Ok(Cluster {
            description: process.read()?,
            process: Mutex::new(process),
        })
    }
}

/// A running cluster. Each operation returns when all running nodes have applied it.
#[derive(Debug)]
pub struct Cluster {
    description: Value,
    process: Mutex<ControlledProcess>,
}

impl Cluster {
    /// Starts one node with the default configs.
    ///
    /// # Errors
    /// See [`ClusterBuilder::start`].
    pub fn start() -> Result<Cluster, Error> {
        Cluster::builder().start()
    }

    /// Returns the options of one node with the default configs and no schema registry.
    pub fn builder() -> ClusterBuilder {
        ClusterBuilder {
            nodes: 1,
            configs: BTreeMap::new(),
            has_schema_registry: false,
        }
    }

    /// Returns the value for a client's `bootstrap.servers`: `HOST:PORT` of each node, separated by commas.
    #[must_use]
    pub fn bootstrap_servers(&self) -> &str {
        self.description["bootstrap_servers"]
            .as_str()
            .unwrap_or_default()
    }

    /// Returns the URL of the schema registry, if one was requested.
    #[must_use]
    pub fn schema_registry_url(&self) -> Option<&str> {
        self.description["schema_registry_url"].as_str()
    }

    /// Returns the temporary directory, in which node 1 logs to `node-1/log`.
    #[must_use]
    pub fn data_dir(&self) -> &Path {
        Path::new(self.description["data_dir"].as_str().unwrap_or_default())
    }

    /// Creates a topic with a replica on each node, up to three.
    ///
    /// # Errors
    /// Fails if the topic exists or an argument is invalid.
    pub fn create_topic(&self, topic: &str, partitions: i32) -> Result<(), Error> {
        self.create_topic_with(topic, partitions, None, &[])
    }

    /// Creates a topic with the given replication factor, or the default one, and with topic configs.
    ///
    /// # Errors
    /// Fails if the topic exists or an argument is invalid.
    pub fn create_topic_with(
        &self,
        topic: &str,
        partitions: i32,
        replication_factor: Option<i16>,
        configs: &[(&str, &str)],
    ) -> Result<(), Error> {
        let request = json!({
            "command": "create_topic",
            "topic": topic,
            "partitions": partitions,
            "replication_factor": replication_factor,
            "configs": configs.iter().copied().collect::<Value>(),
        });
        self.call(&request).map(drop)
    }

    /// Returns the ID of the node that leads a partition, or `None` if it has no leader.
    ///
    /// # Errors
    /// Fails if the partition does not exist, or no majority of the nodes is running.
    pub fn leader(&self, topic: &str, partition: i32) -> Result<Option<i32>, Error> {
        self.call(&json!({"command": "leader", "topic": topic, "partition": partition}))
            .map(|id| node_id(&id))
    }

    /// Makes node `to`, or else another in-sync replica, the leader of a partition. Returns the new leader's ID.
    ///
    /// # Errors
    /// Fails if the partition does not exist or has no such in-sync replica.
    pub fn move_leader(&self, topic: &str, partition: i32, to: Option<i32>) -> Result<i32, Error> {
        let id = self.call(
            &json!({"command": "move_leader", "topic": topic, "partition": partition, "to": to}),
        )?;
        node_id(&id).ok_or_else(|| Error(format!("thalweg dev returned {id} instead of a node ID")))
    }

    /// Kills a node with SIGKILL. If a majority remains, waits until other nodes lead its partitions.
    ///
    /// # Errors
    /// Fails if the node does not exist or is not running.
    pub fn kill_node(&self, node: i32) -> Result<(), Error> {
        self.call(&json!({"command": "kill_node", "node": node}))
            .map(drop)
    }

    /// Restarts a killed node with its data and port. If a majority is then running, waits until the node is in sync.
    ///
    /// # Errors
    /// Fails if the node does not exist, is running, or does not start.
    pub fn restart_node(&self, node: i32) -> Result<(), Error> {
        self.call(&json!({"command": "restart_node", "node": node}))
            .map(drop)
    }

    fn call(&self, request: &Value) -> Result<Value, Error> {
        let mut process = self.process.lock().unwrap_or_else(PoisonError::into_inner);
        process.write(request)?;
        Ok(process.read()?["result"].take())
    }
}

fn node_id(value: &Value) -> Option<i32> {
    value.as_i64().and_then(|id| i32::try_from(id).ok())
}

/// The `thalweg dev --control` process.
#[derive(Debug)]
struct ControlledProcess {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl ControlledProcess {
    fn write(&mut self, request: &Value) -> Result<(), Error> {
        let written = self.input.write_all(format!("{request}\n").as_bytes());
        written.map_err(|error| {
            Error(format!(
                "thalweg dev has exited ({error}); see its standard error"
            ))
        })
    }

    fn read(&mut self) -> Result<Value, Error> {
        let mut line = String::new();
        let read = self.output.read_line(&mut line);
        if read.map_err(|error| Error(format!("cannot read from thalweg dev: {error}")))? == 0 {
            return Err(Error(
                "thalweg dev has exited; see its standard error".to_owned(),
            ));
        }
        let response: Value = serde_json::from_str(&line).map_err(|error| {
            Error(format!(
                "thalweg dev printed invalid JSON ({error}): {line}"
            ))
        })?;
        match response["error"].as_str() {
            Some(message) => Err(Error(message.to_owned())),
            None => Ok(response),
        }
    }
}

impl Drop for ControlledProcess {
    fn drop(&mut self) {
        // Writing fails only if the process has exited already.
        drop(self.write(&json!({"command": "stop"})));
        if let Err(error) = self.child.wait() {
            eprintln!("failed to wait for thalweg dev to exit: {error}");
        }
    }
}
