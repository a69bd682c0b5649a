//! Runs a broker process: either Thalweg or Apache Kafka 4.4.0.

use crate::fault::{ErrorContext, Fault, ensure};
use crate::java::{KAFKA_FLAGS, QUICK_FLAGS, jars, java};
use crate::peers;
use crate::process::{CLIENT_DEADLINE, Running, now, run};
use crate::rig::ScenarioContext;
use crate::wire;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

/// Disables time-based retention. Test records have fixed timestamps from years ago, so with the default of one week
/// they would be deleted 30 seconds after startup, before a slow machine has read them.
const RETENTION: (&str, &str) = ("log.retention.ms", "-1");
/// Disables lag history. Its topic is created at a ten-minute mark of the wall clock, so some runs of a test would see
/// an extra topic.
const HISTORY: (&str, &str) = ("thalweg.group.lag.history", "false");

/// A broker implementation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Thalweg.
    Thalweg,
    /// Apache Kafka 4.4.0.
    Kafka,
}

/// The launch configuration of a broker. Restarts reuse the same directory and ports.
pub struct Plan {
    /// The broker implementation to start.
    pub kind: Kind,
    /// The log directory that holds the metadata log.
    pub data: PathBuf,
    /// The second log directory, if any.
    pub second: Option<PathBuf>,
    /// The broker's IP address.
    pub host: String,
    /// A Thalweg binary to use instead of the default one.
    pub program: Option<PathBuf>,
    /// A command prefix: a wrapper that traces the broker or starts it on another machine.
    through: Vec<String>,
    /// The client listener port.
    pub port: u16,
    /// The controller listener port.
    pub controller_port: u16,
    /// The advertised client port, if it differs from `port`.
    advertised: Option<u16>,
    /// The path of `server.properties`. Kafka always uses it; Thalweg does after [`Plan::configured`].
    pub config: PathBuf,
    configured: bool,
    measured: bool,
    settings: Vec<(String, String)>,
    /// Additional command-line arguments.
    further: Vec<String>,
    log: PathBuf,
    /// The node ID and the quorum config line, for a node in a cluster.
    member: Option<(usize, String)>,
}

/// A running broker.
pub struct Node {
    /// The broker implementation.
    pub kind: Kind,
    /// `HOST:PORT` for clients.
    pub address: String,
    /// The broker process.
    pub running: Running,
    /// The time from process start to the first response.
    pub first_reply: Duration,
}

impl Plan {
    /// Creates a plan with a new data directory under `folder`, and the given client and controller ports.
    pub fn new(kind: Kind, folder: &Path, number: u32, [port, controller_port]: [u16; 2]) -> Plan {
        let settings = if kind == Kind::Thalweg { &[RETENTION, HISTORY][..] } else { &[RETENTION] };
        Plan {
            kind,
            data: folder.join(format!("data{number}")),
            second: None,
            host: "127.0.0.1".to_owned(),
            program: None,
            through: Vec::new(),
            port,
            controller_port,
            advertised: None,
            config: folder.join(format!("server{number}.properties")),
            configured: kind == Kind::Kafka,
            measured: false,
            settings: settings.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
            further: Vec::new(),
            log: folder.join(format!("node{number}.log")),
            member: None,
        }
    }

    /// Makes the plans nodes 1, 2 and so on of one cluster with a static quorum.
    #[must_use]
    pub fn together(plans: Vec<Plan>) -> Vec<Plan> {
        let voter = |(id, plan): (usize, &Plan)| format!("{id}@{}:{}", plan.host, plan.controller_port);
        let voters = (1..).zip(&plans).map(voter).collect::<Vec<_>>().join(",");
        Self::members(plans, &format!("controller.quorum.voters={voters}"))
    }

    /// Formats and starts the nodes of [`Plan::together`], and waits until all are ready.
    pub fn start_together(plans: Vec<Plan>, scene: &ScenarioContext<'_>) -> Result<(Vec<Plan>, Vec<Running>), Fault> {
        let plans = Plan::together(plans);
        plans.iter().try_for_each(|plan| plan.format(scene, &[]))?;
        let running = plans.iter().map(|plan| plan.launch(scene)).collect::<Result<Vec<_>, _>>()?;
        plans.iter().zip(&running).try_for_each(|(plan, running)| plan.await_ready(running).map(drop))?;
        Ok((plans, running))
    }

    /// Makes the plans nodes of one cluster with a dynamic quorum. Each node's initial membership is set when it is
    /// formatted.
    #[must_use]
    pub fn joining(plans: Vec<Plan>) -> Vec<Plan> {
        let server = |plan: &Plan| format!("{}:{}", plan.host, plan.controller_port);
        let servers = plans.iter().map(server).collect::<Vec<_>>().join(",");
        Self::members(plans, &format!("controller.quorum.bootstrap.servers={servers}"))
    }

    fn members(plans: Vec<Plan>, quorum: &str) -> Vec<Plan> {
        let member =
            |(id, plan): (usize, Plan)| Plan { member: Some((id, quorum.to_owned())), ..plan.measured().configured() };
        (1..).zip(plans).map(member).collect()
    }

    /// Runs the broker on another machine, using `through` as the command prefix.
    #[must_use]
    pub fn on_machine(mut self, host: &str, through: &[String]) -> Plan {
        host.clone_into(&mut self.host);
        self.started_through(through).with("thalweg.insecure.listeners", "true")
    }

    /// Starts the broker through a wrapper command. The wrapper must become the node's process.
    #[must_use]
    pub fn started_through(mut self, wrapper: &[String]) -> Plan {
        self.through = wrapper.to_vec();
        self
    }

    /// Returns the client address as `HOST:PORT`.
    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// Adds a broker config.
    pub fn with(mut self, key: &str, value: &str) -> Plan {
        self.settings.push((key.to_owned(), value.to_owned()));
        self
    }

    /// Adds command-line arguments.
    pub fn started_with(mut self, words: &[&str]) -> Plan {
        self.further.extend(words.iter().map(|word| (*word).to_owned()));
        self
    }

    /// Uses Kafka's default retention of one week, for tests of the defaults. Records with fixed timestamps are then
    /// deleted.
    pub fn with_default_retention(mut self) -> Plan {
        self.settings.retain(|(key, _)| key != RETENTION.0);
        self
    }

    /// Uses two log directories, which requires a configuration file.
    pub fn with_two_log_dirs(mut self) -> Plan {
        self.second = Some(self.data.with_extension("second"));
        self.configured()
    }

    /// Starts the broker from a `server.properties` file, like Kafka.
    pub fn configured(mut self) -> Plan {
        self.configured = true;
        self
    }

    /// Advertises a different port to clients. A proxy must listen on it.
    pub fn behind_a_proxy(mut self, port: u16) -> Plan {
        self.advertised = Some(port);
        self.configured()
    }

    /// Uses the settings of Kafka's own start scripts, which suit measurements rather than fast startup.
    pub fn measured(mut self) -> Plan {
        self.measured = true;
        self.settings.retain(|(key, _)| key != HISTORY.0);
        self.with_default_retention()
    }

    /// Starts Kafka with the JVM flags for fast startup instead of those for measurements.
    #[must_use]
    pub fn quick(mut self) -> Plan {
        self.measured = false;
        self
    }

    /// Returns a plan with the same directories, ports and config for another broker implementation.
    pub fn taken_over_by(&self, kind: Kind) -> Plan {
        Plan {
            program: self.program.clone(),
            kind,
            data: self.data.clone(),
            second: self.second.clone(),
            host: self.host.clone(),
            through: self.through.clone(),
            port: self.port,
            controller_port: self.controller_port,
            advertised: self.advertised,
            config: self.config.clone(),
            configured: true,
            measured: self.measured,
            settings: self.settings.clone(),
            further: self.further.clone(),
            log: self.log.with_extension(format!("{kind:?}.log")),
            member: self.member.clone(),
        }
    }

    /// Writes the `server.properties` file that both broker implementations read.
    pub fn write_config(&self) -> Result<(), Fault> {
        let (host, port, controller) = (&self.host, self.port, self.controller_port);
        let dirs: Vec<String> =
            [&self.data].into_iter().chain(&self.second).map(|dir| dir.display().to_string()).collect();
        let mut lines = vec![
            "process.roles=broker,controller".to_owned(),
            format!("node.id={}", self.node_id()),
            match &self.member {
                Some((_, quorum)) => quorum.clone(),
                None => format!("controller.quorum.bootstrap.servers={host}:{controller}"),
            },
            format!("listeners=PLAINTEXT://{host}:{port},CONTROLLER://{host}:{controller}"),
            format!("advertised.listeners=PLAINTEXT://{host}:{}", self.advertised.unwrap_or(port)),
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
        lines.extend(self.settings.iter().map(|(key, value)| format!("{key}={value}")));
        std::fs::write(&self.config, lines.join("\n") + "\n").during(self.config.display())
    }

    /// Returns the node's ID in its cluster, or else the ID in `meta.properties`, or 1 for an unformatted directory.
    fn node_id(&self) -> String {
        if let Some((id, _)) = &self.member {
            return id.to_string();
        }
        let meta = std::fs::read_to_string(self.data.join("meta.properties")).unwrap_or_default();
        meta.lines().find_map(|line| line.strip_prefix("node.id=")).unwrap_or("1").to_owned()
    }

    /// Formats the data directory with the broker's own tool and the `further` arguments.
    pub fn format(&self, scene: &ScenarioContext<'_>, further: &[&str]) -> Result<(), Fault> {
        self.write_config()?;
        let config = self.config.display().to_string();
        let quorum: &[&str] = if self.member.is_some() { &[] } else { &["--standalone"] };
        let args = [&["format", "-t", "4L6g3nShT-eMCtK--X86sw", "-c", config.as_str()], quorum, further].concat();
        match self.kind {
            Kind::Kafka => scene.java(|java| java.tool("kafka.tools.StorageTool", &args)).map(|_| ()),
            Kind::Thalweg => {
                let mut command = Command::new(self.program()?);
                run(command.arg("storage").args(&args), CLIENT_DEADLINE).map(|_| ())
            }
        }
    }

    /// Starts the broker process.
    pub fn launch(&self, scene: &ScenarioContext<'_>) -> Result<Running, Fault> {
        let command = match self.kind {
            Kind::Kafka => {
                self.write_config()?;
                if !self.data.join("meta.properties").exists() {
                    self.format(scene, &[])?;
                }
                let quick = [QUICK_FLAGS, &["-Xmx512m"]].concat();
                let mut command = java(&jars()?, None, if self.measured { KAFKA_FLAGS } else { &quick });
                command.arg("kafka.Kafka").arg(&self.config);
                command
            }
            Kind::Thalweg => self.thalweg()?,
        };
        Running::start(&mut self.through(command), &self.log)
    }

    /// Wraps a command in the plan's command prefix.
    fn through(&self, command: Command) -> Command {
        let Some((first, rest)) = self.through.split_first() else { return command };
        let mut outer = Command::new(first);
        outer.args(rest).arg(command.get_program()).args(command.get_args());
        outer
    }

    /// Waits until the broker reports that it is ready. Returns the client address as `HOST:PORT`.
    pub fn await_ready(&self, running: &Running) -> Result<String, Fault> {
        match self.kind {
            Kind::Kafka => {
                running.await_line(CLIENT_DEADLINE, |line| line.contains("Kafka Server started").then_some(()))?;
                Ok(self.address())
            }
            Kind::Thalweg => running.await_line(CLIENT_DEADLINE, |line| line.strip_prefix("ready ").map(str::to_owned)),
        }
    }

    /// Starts the broker and waits until it has responded to a request.
    pub fn start(&self, scene: &ScenarioContext<'_>) -> Result<Node, Fault> {
        let started = now();
        let running = self.launch(scene)?;
        let address = self.await_ready(&running)?;
        wire::api_versions(&mut wire::connect(&address)?).during(format!("first request to {address}"))?;
        let first_reply = now() - started;
        ensure(self.port == 0 || address.ends_with(&format!(":{}", self.port)), || {
            format!("ready at {address}, asked for port {}", self.port)
        })?;
        Ok(Node { kind: self.kind, address, running, first_reply })
    }

    fn program(&self) -> Result<PathBuf, Fault> {
        self.program.clone().map_or_else(peers::thalweg, Ok)
    }

    fn thalweg(&self) -> Result<Command, Fault> {
        let mut command = Command::new(self.program()?);
        command.arg("server");
        if self.configured {
            self.write_config()?;
            command.arg("--config").arg(&self.config);
        } else {
            command.arg("--data").arg(&self.data).arg("--listen").arg(format!("127.0.0.1:{}", self.port));
            for (key, value) in &self.settings {
                command.arg("--set").arg(format!("{key}={value}"));
            }
        }
        command.args(&self.further);
        Ok(command)
    }
}

impl Node {
    /// Sends SIGTERM. Fails unless the broker exits in time with status 0, or 143 for a JVM.
    pub fn stop(self) -> Result<(), Fault> {
        let kind = self.kind;
        let status: ExitStatus = self.running.terminate(CLIENT_DEADLINE)?;
        let clean = status.success() || (kind == Kind::Kafka && status.code() == Some(143));
        ensure(clean, || format!("SIGTERM ended it with {status}"))
    }

    /// Kills the broker with SIGKILL.
    pub fn kill(self) -> Result<(), Fault> {
        self.running.kill()
    }
}
