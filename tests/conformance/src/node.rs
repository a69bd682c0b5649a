//! Runs a broker process: either Thalweg or Apache Kafka 4.4.0.

use crate::error::{ErrorContext, TestError, ensure};
use crate::external_tools;
use crate::harness::ScenarioContext;
use crate::java::{FAST_STARTUP_FLAGS, KAFKA_FLAGS, jars_dir, java_command};
use crate::process::{CLIENT_DEADLINE, ChildProcess, now, run};
use crate::wire;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

/// Disables time-based retention. Test records have fixed timestamps from years ago, so with the default of one week
/// they would be deleted 30 seconds after startup, before a slow machine has read them.
const NO_RETENTION_LIMIT_CONFIG: (&str, &str) = ("log.retention.ms", "-1");
/// A config that disables Thalweg's consumer lag history. The broker creates the history topic when the wall clock
/// reaches a multiple of ten minutes, so with the feature enabled, a test would see an extra topic in some runs but not
/// in others.
const NO_LAG_HISTORY_CONFIG: (&str, &str) = ("thalweg.group.lag.history", "false");

/// A broker implementation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerKind {
    /// Thalweg.
    Thalweg,
    /// Apache Kafka 4.4.0.
    Kafka,
}

/// The launch configuration of a broker. Restarts reuse the same directory and ports.
pub struct LaunchConfig {
    /// The broker implementation to start.
    pub kind: BrokerKind,
    /// The log directory that holds the metadata log.
    pub data: PathBuf,
    /// The second log directory, if any.
    pub second_log_dir: Option<PathBuf>,
    /// The broker's IP address.
    pub host: String,
    /// A Thalweg binary to use instead of the default one.
    pub binary: Option<PathBuf>,
    /// A command to prepend to the broker's command line, for example to trace the broker or to start it on another
    /// machine.
    wrapper_command: Vec<String>,
    /// The client listener port.
    pub port: u16,
    /// The controller listener port.
    pub controller_port: u16,
    /// The advertised client port, if it differs from `port`.
    advertised_port: Option<u16>,
    /// The path of `server.properties`. Kafka always reads this file; Thalweg only reads it after
    /// [`LaunchConfig::with_config_file`].
    pub config: PathBuf,
    uses_config_file: bool,
    uses_benchmark_flags: bool,
    settings: Vec<(String, String)>,
    /// Additional command-line arguments.
    extra_args: Vec<String>,
    log: PathBuf,
    /// For a node in a cluster, its node ID and the `controller.quorum.*` line of its config file.
    member: Option<(usize, String)>,
}

/// A running broker.
pub struct Node {
    /// The broker implementation.
    pub kind: BrokerKind,
    /// `HOST:PORT` for clients.
    pub address: String,
    /// The broker process.
    pub child: ChildProcess,
    /// The time from process start to the first response.
    pub time_to_first_response: Duration,
}

impl LaunchConfig {
    /// Creates a launch configuration with a new data directory under `dir`, and the given client and controller ports.
    pub fn new(
        kind: BrokerKind,
        dir: &Path,
        number: u32,
        [port, controller_port]: [u16; 2],
    ) -> LaunchConfig {
        let settings = if kind == BrokerKind::Thalweg {
            &[NO_RETENTION_LIMIT_CONFIG, NO_LAG_HISTORY_CONFIG][..]
        } else {
            &[NO_RETENTION_LIMIT_CONFIG]
        };
        LaunchConfig {
            kind,
            data: dir.join(format!("data{number}")),
            second_log_dir: None,
            host: "127.0.0.1".to_owned(),
            binary: None,
            wrapper_command: Vec::new(),
            port,
            controller_port,
            advertised_port: None,
            config: dir.join(format!("server{number}.properties")),
            uses_config_file: kind == BrokerKind::Kafka,
            uses_benchmark_flags: false,
            settings: settings
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect(),
            extra_args: Vec::new(),
            log: dir.join(format!("node{number}.log")),
            member: None,
        }
    }

    /// Turns the launch configurations in `plans` into those of one cluster with a static quorum. Node IDs start at 1.
    #[must_use]
    pub fn static_cluster(plans: Vec<LaunchConfig>) -> Vec<LaunchConfig> {
        let voter = |(id, plan): (usize, &LaunchConfig)| {
            format!("{id}@{}:{}", plan.host, plan.controller_port)
        };
        let voters = (1..).zip(&plans).map(voter).collect::<Vec<_>>().join(",");
        Self::cluster_members(plans, &format!("controller.quorum.voters={voters}"))
    }

    /// Configures `plans` as a cluster with a static quorum ([`LaunchConfig::static_cluster`]), then formats and starts
    /// the nodes and waits until all are ready.
    pub fn start_cluster(
        plans: Vec<LaunchConfig>,
        context: &ScenarioContext<'_>,
    ) -> Result<(Vec<LaunchConfig>, Vec<ChildProcess>), TestError> {
        let plans = LaunchConfig::static_cluster(plans);
        plans
            .iter()
            .try_for_each(|plan| plan.format_storage(context, &[]))?;
        let running = plans
            .iter()
            .map(|plan| plan.launch(context))
            .collect::<Result<Vec<_>, _>>()?;
        plans
            .iter()
            .zip(&running)
            .try_for_each(|(plan, running)| plan.await_ready(running).map(drop))?;
        Ok((plans, running))
    }

    /// Turns the launch configurations in `plans` into those of one cluster with a dynamic quorum. Whether a node
    /// starts as a voter is decided when its storage is formatted.
    #[must_use]
    pub fn dynamic_cluster(plans: Vec<LaunchConfig>) -> Vec<LaunchConfig> {
        let server = |plan: &LaunchConfig| format!("{}:{}", plan.host, plan.controller_port);
        let servers = plans.iter().map(server).collect::<Vec<_>>().join(",");
        Self::cluster_members(
            plans,
            &format!("controller.quorum.bootstrap.servers={servers}"),
        )
    }

    fn cluster_members(plans: Vec<LaunchConfig>, quorum: &str) -> Vec<LaunchConfig> {
        let member = |(id, plan): (usize, LaunchConfig)| LaunchConfig {
            member: Some((id, quorum.to_owned())),
            ..plan.with_benchmark_flags().with_config_file()
        };
        (1..).zip(plans).map(member).collect()
    }

    /// Configures the broker to run on the machine with address `host`. `through` is the command prefix that starts a
    /// process there.
    #[must_use]
    pub fn on_machine(mut self, host: &str, through: &[String]) -> LaunchConfig {
        host.clone_into(&mut self.host);
        self.with_wrapper(through)
            .with_config("thalweg.insecure.listeners", "true")
    }

    /// Starts the broker through a wrapper command. The wrapper must `exec` the broker, so that the spawned process is
    /// the broker itself.
    #[must_use]
    pub fn with_wrapper(mut self, wrapper: &[String]) -> LaunchConfig {
        self.wrapper_command = wrapper.to_vec();
        self
    }

    /// Returns the client address as `HOST:PORT`.
    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Adds a broker config.
    pub fn with_config(mut self, key: &str, value: &str) -> LaunchConfig {
        self.settings.push((key.to_owned(), value.to_owned()));
        self
    }

    /// Adds command-line arguments.
    pub fn with_args(mut self, words: &[&str]) -> LaunchConfig {
        self.extra_args
            .extend(words.iter().map(|word| (*word).to_owned()));
        self
    }

    /// Uses Kafka's default retention of one week, for tests of the defaults. Records with fixed timestamps are then
    /// deleted.
    pub fn with_default_retention(mut self) -> LaunchConfig {
        self.settings
            .retain(|(key, _)| key != NO_RETENTION_LIMIT_CONFIG.0);
        self
    }

    /// Uses two log directories, which requires a configuration file.
    pub fn with_two_log_dirs(mut self) -> LaunchConfig {
        self.second_log_dir = Some(self.data.with_extension("second"));
        self.with_config_file()
    }

    /// Starts the broker from a `server.properties` file, like Kafka.
    pub fn with_config_file(mut self) -> LaunchConfig {
        self.uses_config_file = true;
        self
    }

    /// Advertises a different port to clients. A proxy must listen on it.
    pub fn behind_proxy(mut self, port: u16) -> LaunchConfig {
        self.advertised_port = Some(port);
        self.with_config_file()
    }

    /// Configures the broker for benchmarks: restores the default retention and lag history, and gives Kafka the JVM
    /// flags of its own start scripts instead of the flags for fast startup.
    pub fn with_benchmark_flags(mut self) -> LaunchConfig {
        self.uses_benchmark_flags = true;
        self.settings
            .retain(|(key, _)| key != NO_LAG_HISTORY_CONFIG.0);
        self.with_default_retention()
    }

    /// Starts Kafka with the JVM flags for fast startup instead of the benchmark flags.
    #[must_use]
    pub fn with_fast_startup(mut self) -> LaunchConfig {
        self.uses_benchmark_flags = false;
        self
    }

    /// Returns a launch configuration that runs another broker implementation with the same directories, ports and
    /// config.
    pub fn for_broker_kind(&self, kind: BrokerKind) -> LaunchConfig {
        LaunchConfig {
            binary: self.binary.clone(),
            kind,
            data: self.data.clone(),
            second_log_dir: self.second_log_dir.clone(),
            host: self.host.clone(),
            wrapper_command: self.wrapper_command.clone(),
            port: self.port,
            controller_port: self.controller_port,
            advertised_port: self.advertised_port,
            config: self.config.clone(),
            uses_config_file: true,
            uses_benchmark_flags: self.uses_benchmark_flags,
            settings: self.settings.clone(),
            extra_args: self.extra_args.clone(),
            log: self.log.with_extension(format!("{kind:?}.log")),
            member: self.member.clone(),
        }
    }

    /// Writes the `server.properties` file that both broker implementations read.
    pub fn write_config(&self) -> Result<(), TestError> {
        let (host, port, controller) = (&self.host, self.port, self.controller_port);
        let dirs: Vec<String> = [&self.data]
            .into_iter()
            .chain(&self.second_log_dir)
            .map(|dir| dir.display().to_string())
            .collect();
        let mut lines = vec![
            "process.roles=broker,controller".to_owned(),
            format!("node.id={}", self.node_id()),
            match &self.member {
                Some((_, quorum)) => quorum.clone(),
                None => format!("controller.quorum.bootstrap.servers={host}:{controller}"),
            },
            format!("listeners=PLAINTEXT://{host}:{port},CONTROLLER://{host}:{controller}"),
            format!(
                "advertised.listeners=PLAINTEXT://{host}:{}",
                self.advertised_port.unwrap_or(port)
            ),
            "controller.listener.names=CONTROLLER".to_owned(),
            format!("log.dirs={}", dirs.join(",")),
            "offsets.topic.replication.factor=1".to_owned(),
            "offsets.topic.num.partitions=1".to_owned(),
            "transaction.state.log.replication.factor=1".to_owned(),
            "transaction.state.log.min.isr=1".to_owned(),
            "transaction.state.log.num.partitions=1".to_owned(),
            "share.coordinator.state.topic.replication.factor=1".to_owned(),
            "share.coordinator.state.topic.min.isr=1".to_owned(),
        ];
        lines.extend(
            self.settings
                .iter()
                .map(|(key, value)| format!("{key}={value}")),
        );
        std::fs::write(&self.config, lines.join("\n") + "\n").context(self.config.display())
    }

    /// Returns the node's ID in its cluster, or else the ID in `meta.properties`, or 1 for an unformatted directory.
    fn node_id(&self) -> String {
        if let Some((id, _)) = &self.member {
            return id.to_string();
        }
        let meta = std::fs::read_to_string(self.data.join("meta.properties")).unwrap_or_default();
        meta.lines()
            .find_map(|line| line.strip_prefix("node.id="))
            .unwrap_or("1")
            .to_owned()
    }

    /// Completes the segments of a Thalweg node that was killed, so that Kafka finds all of its records.
    pub fn replay_write_ahead_logs(&self) -> Result<(), TestError> {
        let mut command = Command::new(external_tools::thalweg_binary()?);
        command.args(["storage", "replay-wal"]);
        command.arg(&self.data).args(&self.second_log_dir);

        run(&mut command, CLIENT_DEADLINE).map(drop)
    }

    /// Formats the data directory with the broker's own storage tool, passing `further` as additional arguments.
    pub fn format_storage(
        &self,
        context: &ScenarioContext<'_>,
        further: &[&str],
    ) -> Result<(), TestError> {
        self.write_config()?;
        let config = self.config.display().to_string();
        let quorum: &[&str] = if self.member.is_some() {
            &[]
        } else {
            &["--standalone"]
        };
        let args = [
            &[
                "format",
                "-t",
                "4L6g3nShT-eMCtK--X86sw",
                "-c",
                config.as_str(),
            ],
            quorum,
            further,
        ]
        .concat();
        match self.kind {
            BrokerKind::Kafka => context
                .with_shared_jvm(|java| java.run_tool("kafka.tools.StorageTool", &args))
                .map(|_| ()),
            BrokerKind::Thalweg => {
                let mut command = Command::new(self.binary()?);
                run(command.arg("storage").args(&args), CLIENT_DEADLINE).map(|_| ())
            }
        }
    }

    /// Starts the broker process.
    pub fn launch(&self, context: &ScenarioContext<'_>) -> Result<ChildProcess, TestError> {
        let command = match self.kind {
            BrokerKind::Kafka => {
                self.write_config()?;
                if !self.data.join("meta.properties").exists() {
                    self.format_storage(context, &[])?;
                }
                let quick = [FAST_STARTUP_FLAGS, &["-Xmx512m"]].concat();
                let mut command = java_command(
                    &jars_dir()?,
                    None,
                    if self.uses_benchmark_flags {
                        KAFKA_FLAGS
                    } else {
                        &quick
                    },
                );
                command.arg("kafka.Kafka").arg(&self.config);
                command
            }
            BrokerKind::Thalweg => self.thalweg_command()?,
        };
        ChildProcess::start(&mut self.wrap_command(command), &self.log)
    }

    /// Prepends the wrapper command, if any, to `command`.
    fn wrap_command(&self, command: Command) -> Command {
        let Some((first, rest)) = self.wrapper_command.split_first() else {
            return command;
        };
        let mut outer = Command::new(first);
        outer
            .args(rest)
            .arg(command.get_program())
            .args(command.get_args());
        outer
    }

    /// Waits until the broker reports that it is ready. Returns the client address as `HOST:PORT`.
    pub fn await_ready(&self, running: &ChildProcess) -> Result<String, TestError> {
        match self.kind {
            BrokerKind::Kafka => {
                running.await_line(CLIENT_DEADLINE, |line| {
                    line.contains("Kafka Server started").then_some(())
                })?;
                Ok(self.address())
            }
            BrokerKind::Thalweg => running.await_ready(),
        }
    }

    /// Starts the broker and waits until it has responded to a request.
    pub fn start(&self, context: &ScenarioContext<'_>) -> Result<Node, TestError> {
        let started = now();
        let child = self.launch(context)?;
        let address = self.await_ready(&child)?;
        wire::api_versions(&mut wire::connect(&address)?)
            .context(format!("first request to {address}"))?;
        let time_to_first_response = now() - started;
        ensure(
            self.port == 0 || address.ends_with(&format!(":{}", self.port)),
            || {
                format!(
                    "the broker is ready at {address}, but port {} was requested",
                    self.port
                )
            },
        )?;
        Ok(Node {
            kind: self.kind,
            address,
            child,
            time_to_first_response,
        })
    }

    fn binary(&self) -> Result<PathBuf, TestError> {
        self.binary
            .clone()
            .map_or_else(external_tools::thalweg_binary, Ok)
    }

    fn thalweg_command(&self) -> Result<Command, TestError> {
        let mut command = Command::new(self.binary()?);
        command.arg("server");
        if self.uses_config_file {
            self.write_config()?;
            command.arg("--config").arg(&self.config);
        } else {
            command
                .arg("--data")
                .arg(&self.data)
                .arg("--listen")
                .arg(format!("127.0.0.1:{}", self.port));
            for (key, value) in &self.settings {
                command.arg("--set").arg(format!("{key}={value}"));
            }
        }
        command.args(&self.extra_args);
        Ok(command)
    }
}

impl Node {
    /// Sends SIGTERM. Fails unless the broker exits in time with status 0, or 143 for a JVM.
    pub fn stop(self) -> Result<(), TestError> {
        let kind = self.kind;
        let status: ExitStatus = self.child.terminate(CLIENT_DEADLINE)?;
        let clean = status.success() || (kind == BrokerKind::Kafka && status.code() == Some(143));
        ensure(clean, || {
            format!("the broker exited with {status} after SIGTERM")
        })
    }

    /// Kills the broker with SIGKILL.
    pub fn kill(self) -> Result<(), TestError> {
        self.child.kill()
    }
}

/// Returns the command that runs a single Thalweg node in `dir`, on a free port. Unlike a [`LaunchConfig`], it leaves
/// every config at its default.
pub fn single_node_command(binary: &Path, dir: &Path) -> Command {
    let mut command = Command::new(binary);
    command
        .args(["server", "--data", "data", "--listen", "127.0.0.1:0"])
        .current_dir(dir);
    command
}
