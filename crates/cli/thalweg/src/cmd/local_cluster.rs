//! A cluster of node processes on this machine, for `thalweg dev` and `thalweg demo`.
//!
//! The cluster's directory contains:
//!
//! ```text
//! cluster.properties          the cluster ID and the number of nodes; locked while the cluster runs
//! node-1/server.properties    written again at each start, because ports can change
//! node-1/data/                the node's log directory
//! node-1/log                  the node's standard error
//! ```
//!
//! The kernel kills a node when the thread that started it ends, so nodes must be started from the main thread.

mod data_dir;
mod ports;

use crate::cmd::server::single_node_config;
use crate::cmd::storage::{check_config, format_with_cluster_id};
use cli_common::output::Failure;
use config::{NodeConfig, Properties};
pub(crate) use data_dir::DataDir;
use data_dir::{ClusterLock, path_error};
use partition_log::RealDisk;
pub(crate) use ports::ReservedPort;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::time::{Duration, Instant};

/// The largest number of nodes.
pub(crate) const NODES_MAX: usize = 9;
/// The configs that the launcher sets, and that callers must leave alone.
pub(crate) const RESERVED_CONFIGS: [&str; 10] = [
    "advertised.listeners",
    "broker.id",
    "controller.listener.names",
    "controller.quorum.bootstrap.servers",
    "controller.quorum.voters",
    "listeners",
    "log.dir",
    "log.dirs",
    "node.id",
    "process.roles",
];
/// The time that the nodes have to recover their logs and find each other.
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// The time that a node has to exit after SIGTERM, before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// The interval between checks of whether a stopping node has exited.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The maximum length of a node's `ready` line.
const READY_LINE_BYTES_MAX: u64 = 1024;

/// The settings of one node.
pub(crate) struct NodeSpec {
    /// The port for clients.
    pub(crate) port: ReservedPort,
    /// Configs that override the launcher's defaults.
    pub(crate) configs: Properties,
}

/// The nodes of a cluster, with IDs from 1. Dropping it kills those that still run.
pub(crate) struct LocalCluster {
    nodes: Vec<NodeProcess>,
    _controller_ports: Vec<ReservedPort>,
    _lock: ClusterLock,
}

/// One node, which may be running or not.
pub(crate) struct NodeProcess {
    pub(crate) id: i32,
    port: ReservedPort,
    dir: PathBuf,
    skips_syncs: bool,
    process: Option<Child>,
}

impl LocalCluster {
    /// Configures one node for each of `specs` in `data`, and formats those that are new. Starts none. If
    /// `skips_syncs` is true, the nodes never sync their files, so the data does not survive a power loss.
    ///
    /// Fails if a config is invalid, or if `data` is in use or contains a cluster of another size.
    pub(crate) fn prepare(
        data: &Path,
        specs: Vec<NodeSpec>,
        skips_syncs: bool,
    ) -> Result<LocalCluster, Failure> {
        // No other node connects to a single node's controller, so it needs no port.
        let controller_count = if specs.len() == 1 { 0 } else { specs.len() };
        let controller_ports: Vec<ReservedPort> = (0..controller_count)
            .map(|_| ReservedPort::any())
            .collect::<Result<_, _>>()?;

        // Validate all configs first, so that an invalid one leaves `data` untouched.
        let mut checked = Vec::new();
        for (id, spec) in (1..).zip(specs) {
            let node = NodeProcess {
                id,
                port: spec.port,
                dir: data.join(format!("node-{id}")),
                skips_syncs,
                process: None,
            };
            let (config, properties) = node.checked_config(&controller_ports, &spec.configs)?;
            checked.push((config, properties, node));
        }

        let lock = ClusterLock::acquire(data, checked.len())?;
        let disk = if skips_syncs {
            RealDisk::without_syncs()
        } else {
            RealDisk::new()
        };
        let mut nodes = Vec::new();
        for (config, properties, node) in checked {
            node.write_files(&config, &properties, lock.cluster_id, &disk)?;
            nodes.push(node);
        }

        Ok(LocalCluster {
            nodes,
            _controller_ports: controller_ports,
            _lock: lock,
        })
    }

    /// Starts all nodes, and waits until they are ready.
    pub(crate) async fn start(&mut self) -> Result<(), Failure> {
        self.nodes.iter_mut().try_for_each(NodeProcess::spawn)?;
        self.wait_until_ready().await
    }

    /// Starts a node that is not running, and waits until it is ready. Does not wait while too few nodes are running
    /// to elect a controller.
    pub(crate) async fn restart(&mut self, id: i32) -> Result<(), Failure> {
        let node = self.node_mut(id)?;
        if node.is_running() {
            return Err(Failure::msg(format!(
                "cannot restart node {id}: it is running; kill it first"
            )));
        }

        node.spawn()?;
        if self.has_majority() {
            self.wait_until_ready().await
        } else {
            Ok(())
        }
    }

    /// Sends SIGKILL to a running node, and waits for it to exit.
    pub(crate) fn kill(&mut self, id: i32) -> Result<(), Failure> {
        let node = self.node_mut(id)?;
        if !node.is_running() {
            return Err(Failure::msg(format!(
                "cannot kill node {id}: it is not running"
            )));
        }
        node.kill()
    }

    /// Shuts the nodes down cleanly. Node 1 stops first, because services that run on it still need the other nodes.
    pub(crate) async fn stop(&mut self) -> Result<(), Failure> {
        let (first, others) = self.nodes.split_at_mut(1);
        stop_together(first).await.and(stop_together(others).await)
    }

    /// Returns a description of each node that has exited by itself since the last call.
    pub(crate) fn take_exits(&mut self) -> Result<Vec<String>, Failure> {
        let mut exits = Vec::new();
        for node in &mut self.nodes {
            if let Some(status) = node.try_wait()? {
                exits.push(node.describe_exit(status));
            }
        }
        Ok(exits)
    }

    pub(crate) fn nodes(&self) -> &[NodeProcess] {
        &self.nodes
    }

    pub(crate) fn running_nodes(&self) -> impl Iterator<Item = &NodeProcess> {
        self.nodes.iter().filter(|node| node.is_running())
    }

    /// Returns whether enough nodes are running to elect a controller.
    pub(crate) fn has_majority(&self) -> bool {
        2 * self.running_nodes().count() > self.nodes.len()
    }

    /// Returns the addresses of all nodes, separated by commas.
    pub(crate) fn bootstrap(&self) -> String {
        self.nodes
            .iter()
            .map(|node| node.address().to_string())
            .collect::<Vec<_>>()
            .join(",")
    }

    fn node_mut(&mut self, id: i32) -> Result<&mut NodeProcess, Failure> {
        let count = self.nodes.len();
        let unknown = || {
            Failure::msg(format!(
                "node {id} does not exist: node IDs range from 1 to {count}"
            ))
        };
        self.nodes
            .iter_mut()
            .find(|node| node.id == id)
            .ok_or_else(unknown)
    }

    /// Waits for the `ready` line of each starting node. Fails as soon as one exits, because the others might then
    /// wait for it forever.
    async fn wait_until_ready(&mut self) -> Result<(), Failure> {
        let mut readiness = self.watch_starting_nodes()?;
        let deadline = Instant::now() + START_TIMEOUT;

        loop {
            let Ok(next) = tokio::time::timeout_at(deadline, readiness.join_next()).await else {
                let seconds = START_TIMEOUT.as_secs();
                return Err(Failure::msg(format!(
                    "the nodes were not ready after {seconds} s"
                )));
            };
            let Some(joined) = next else {
                return Ok(());
            };

            let (id, is_ready) = joined.map_err(Failure::msg)?;
            if !is_ready {
                let node = self.node_mut(id)?;
                node.kill()?;
                return Err(Failure::msg(format!(
                    "node {id} failed to start: {}",
                    node.last_log_line()
                )));
            }
        }
    }

    /// Spawns a task for each node whose output has not been read yet. It returns the node's ID and whether the node
    /// has become ready.
    fn watch_starting_nodes(&mut self) -> Result<tokio::task::JoinSet<(i32, bool)>, Failure> {
        let mut readiness = tokio::task::JoinSet::new();
        for node in &mut self.nodes {
            let Some(process) = &mut node.process else {
                continue;
            };
            let Some(output) = process.stdout.take() else {
                continue;
            };

            let output =
                tokio::process::ChildStdout::from_std(output).map_err(path_error(&node.dir))?;
            let id = node.id;
            readiness.spawn(async move { (id, reports_ready(output).await) });
        }
        Ok(readiness)
    }
}

/// Returns whether the first line of a node's output is its `ready` line.
async fn reports_ready(output: tokio::process::ChildStdout) -> bool {
    let mut line = String::new();
    let read = BufReader::new(output.take(READY_LINE_BYTES_MAX))
        .read_line(&mut line)
        .await;

    read.is_ok() && line.starts_with("ready")
}

impl NodeProcess {
    /// Returns the address for clients.
    pub(crate) fn address(&self) -> SocketAddr {
        self.port.address()
    }

    /// Returns the ID of the running process.
    pub(crate) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Child::id)
    }

    pub(crate) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    pub(crate) fn log_file(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// Returns this node's validated configuration with `overrides` applied, and the properties that it was read from.
    fn checked_config(
        &self,
        controllers: &[ReservedPort],
        overrides: &Properties,
    ) -> Result<(NodeConfig, Properties), Failure> {
        let mut properties = self.base_config(controllers);
        for (name, value) in overrides.iter() {
            properties.set(name, value);
        }

        // All nodes would report the same warnings.
        let warn = |warning: &str| {
            if self.id == 1 {
                eprintln!("thalweg: {warning}");
            }
        };
        let config = check_config(&properties, "the configuration", warn)?;
        Ok((config, properties))
    }

    /// Creates the node's directory, formats its log directory if that is new, and writes its `server.properties`.
    fn write_files(
        &self,
        config: &NodeConfig,
        properties: &Properties,
        cluster_id: types::Uuid,
        disk: &RealDisk,
    ) -> Result<(), Failure> {
        std::fs::create_dir_all(&self.dir).map_err(path_error(&self.dir))?;
        format_with_cluster_id(config, cluster_id, disk)?;

        let file = self.dir.join("server.properties");
        std::fs::write(&file, properties_text(properties)).map_err(path_error(&file))
    }

    /// Returns the configs that make this node a member of the cluster whose controllers listen at `controllers`.
    fn base_config(&self, controllers: &[ReservedPort]) -> Properties {
        let mut properties = if controllers.is_empty() {
            single_node_config()
        } else {
            Properties::default()
        };

        let mut listeners = format!("PLAINTEXT://{}", self.address());
        let mut voters = Vec::new();
        for (id, controller) in (1..).zip(controllers.iter().map(ReservedPort::address)) {
            voters.push(format!("{id}@{controller}"));
            if id == self.id {
                listeners += &format!(",CONTROLLER://{controller}");
            }
        }
        if !voters.is_empty() {
            properties.set("controller.quorum.voters", voters.join(","));
            properties.set("controller.listener.names", "CONTROLLER");
        }

        properties.set("process.roles", "broker,controller");
        properties.set("node.id", self.id.to_string());
        properties.set("listeners", listeners);
        properties.set("log.dirs", self.dir.join("data").display().to_string());
        // Nodes stop only with the whole cluster, when no other node remains to take over their partitions.
        properties.set("controlled.shutdown.enable", "false");
        properties
    }

    /// Starts `thalweg server` for this node as a child process, which appends its log to the node's log file.
    fn spawn(&mut self) -> Result<(), Failure> {
        let log = self.log_file();
        let log = File::options()
            .create(true)
            .append(true)
            .open(&log)
            .map_err(path_error(&log))?;

        let executable = std::env::current_exe().map_err(path_error(Path::new("thalweg")))?;
        let mut command = Command::new(&executable);
        command
            .arg("server")
            .arg("--config")
            .arg(self.dir.join("server.properties"));
        command.arg(format!("--parent-pid={}", std::process::id()));
        if self.skips_syncs {
            command.arg("--no-sync");
        }

        // These variables are meant for other programs, but would override the node's configuration.
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"KAFKA_") {
                command.env_remove(name);
            }
        }
        command.env_remove("CLUSTER_ID").env_remove("NOTIFY_SOCKET");

        // Use a separate process group, so terminal signals reach only this process, which then stops its nodes.
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .process_group(0);
        self.process = Some(command.spawn().map_err(path_error(&executable))?);
        Ok(())
    }

    fn kill(&mut self) -> Result<(), Failure> {
        let Some(mut process) = self.process.take() else {
            return Ok(());
        };
        let killed = process.kill().and_then(|()| process.wait());
        killed
            .map(drop)
            .map_err(|error| Failure::msg(format!("failed to kill node {}: {error}", self.id)))
    }

    /// Returns the exit status if the process has exited since the last call.
    fn try_wait(&mut self) -> Result<Option<ExitStatus>, Failure> {
        let Some(process) = &mut self.process else {
            return Ok(None);
        };
        let status = process.try_wait();
        let status = status
            .map_err(|error| Failure::msg(format!("failed to check node {}: {error}", self.id)))?;
        if status.is_some() {
            self.process = None;
        }
        Ok(status)
    }

    /// Waits for the process to exit after SIGTERM, and kills it at `deadline`.
    async fn wait_for_exit(&mut self, deadline: Instant) -> Result<(), Failure> {
        while self.is_running() {
            match self.try_wait()? {
                // A node that is still starting has no signal handler yet, and so has no exit code.
                Some(status) if status.code().is_none_or(|code| code == 0) => {}
                Some(status) => return Err(Failure::msg(self.describe_exit(status))),
                None if Instant::now() >= deadline => {
                    self.kill()?;
                    let id = self.id;
                    let seconds = STOP_TIMEOUT.as_secs();
                    return Err(Failure::msg(format!(
                        "node {id} did not stop within {seconds} s and was killed"
                    )));
                }
                None => tokio::time::sleep(STOP_POLL_INTERVAL).await,
            }
        }
        Ok(())
    }

    fn describe_exit(&self, status: ExitStatus) -> String {
        match status.code() {
            Some(1..) => format!(
                "node {} failed ({status}): {}",
                self.id,
                self.last_log_line()
            ),
            _ => format!("node {} exited ({status})", self.id),
        }
    }

    fn last_log_line(&self) -> String {
        match std::fs::read_to_string(self.log_file()) {
            Ok(log) => log
                .lines()
                .last()
                .unwrap_or("no log output")
                .trim_start_matches("thalweg: ")
                .to_owned(),
            Err(error) => format!("cannot read {}: {error}", self.log_file().display()),
        }
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if let Err(failure) = self.kill() {
            eprintln!("thalweg: {}", failure.into_message());
        }
    }
}

async fn stop_together(nodes: &mut [NodeProcess]) -> Result<(), Failure> {
    for process in nodes.iter().filter_map(|node| node.process.as_ref()) {
        // A node that has already exited needs no signal.
        let _has_ended = kill_process(Pid::from_child(process), Signal::TERM);
    }

    let deadline = Instant::now() + STOP_TIMEOUT;
    let mut outcome = Ok(());
    for node in nodes {
        let stopped = node.wait_for_exit(deadline).await;
        outcome = outcome.and(stopped);
    }
    outcome
}

/// Formats `properties` as a properties file.
fn properties_text(properties: &Properties) -> String {
    let escape = |text: &str| {
        text.replace('\\', r"\\")
            .replace('\n', r"\n")
            .replace('\r', r"\r")
    };
    properties
        .iter()
        .map(|(name, value)| format!("{}={}\n", escape(name), escape(value)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{Properties, properties_text};

    #[test]
    fn config_values_survive_the_properties_file() {
        let mut properties = Properties::default();
        properties.set("pattern", "^a\\.b=c$\nsecond line \u{e9}");
        assert_eq!(Properties::parse(&properties_text(&properties)), properties);
    }
}
