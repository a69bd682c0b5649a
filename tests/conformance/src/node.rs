//! A broker as a process: Thalweg, or Apache Kafka 4.4.0 in its place.

use crate::fault::{During, Fault, ensure};
use crate::java::{KAFKA_FLAGS, QUICK_FLAGS, jars, java};
use crate::peers;
use crate::process::{CLIENT_DEADLINE, Running, now, run};
use crate::rig::Scene;
use crate::wire;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::time::Duration;

/// Records of tests have fixed times, years ago. A broker that keeps them for a week deletes them half a minute after
/// its start, and only a quick machine has looked at them by then.
const RETENTION: (&str, &str) = ("log.retention.ms", "-1");
/// The history of lag is in a topic that a node makes when ten minutes are over by the clock: some runs of a test would
/// have one topic more than others.
const HISTORY: (&str, &str) = ("thalweg.group.lag.history", "false");

/// Which broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Ours.
    Thalweg,
    /// Apache Kafka 4.4.0.
    Kafka,
}

/// How to start a broker; starting it again uses the same folder and port.
pub struct Plan {
    /// Which broker it starts.
    pub kind: Kind,
    /// Its log dir; of two the one with the metadata.
    pub data: PathBuf,
    /// Its other log dir, where it has two.
    pub second: Option<PathBuf>,
    /// The address of its machine.
    pub host: String,
    /// Another build of Thalweg than the rig's.
    pub program: Option<PathBuf>,
    /// The words before the program: a wrapper that traces it, or that starts it on another machine.
    through: Vec<String>,
    /// Where clients connect.
    pub port: u16,
    /// Where controllers connect.
    pub controller_port: u16,
    /// Where clients are told to connect, when that is not `port`.
    advertised: Option<u16>,
    /// server.properties, for Kafka always, for Thalweg when [`Plan::configured`].
    pub config: PathBuf,
    configured: bool,
    measured: bool,
    settings: Vec<(String, String)>,
    /// More words for the command that starts it.
    further: Vec<String>,
    log: PathBuf,
    /// Its id and the line that says where the quorum is, where it is one of several nodes.
    member: Option<(usize, String)>,
}

/// A broker that runs.
pub struct Node {
    /// Which broker it is.
    pub kind: Kind,
    /// `HOST:PORT` for clients.
    pub address: String,
    /// Its process.
    pub running: Running,
    /// From the start of the process to its first answer.
    pub first_reply: Duration,
}

impl Plan {
    /// An empty data folder below `folder`; the ports are for clients and for the controller.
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

    /// Nodes 1, 2 and so on of one cluster.
    #[must_use]
    pub fn together(plans: Vec<Plan>) -> Vec<Plan> {
        let voter = |(id, plan): (usize, &Plan)| format!("{id}@{}:{}", plan.host, plan.controller_port);
        let voters = (1..).zip(&plans).map(voter).collect::<Vec<_>>().join(",");
        Self::members(plans, &format!("controller.quorum.voters={voters}"))
    }

    /// Formats and starts the nodes of [`Plan::together`], and waits until all of them serve.
    pub fn start_together(plans: Vec<Plan>, scene: &Scene<'_>) -> Result<(Vec<Plan>, Vec<Running>), Fault> {
        let plans = Plan::together(plans);
        plans.iter().try_for_each(|plan| plan.format(scene, &[]))?;
        let running = plans.iter().map(|plan| plan.launch(scene)).collect::<Result<Vec<_>, _>>()?;
        plans.iter().zip(&running).try_for_each(|(plan, running)| plan.await_ready(running).map(drop))?;
        Ok((plans, running))
    }

    /// Nodes of a cluster with a quorum that nodes join and leave. Each says when it is formatted how it begins.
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

    /// On another machine, whose processes are started with these words before them.
    #[must_use]
    pub fn on_machine(mut self, host: &str, through: &[String]) -> Plan {
        host.clone_into(&mut self.host);
        self.started_through(through).with("thalweg.insecure.listeners", "true")
    }

    /// Started by a wrapper: these words come before the program. The wrapper must become the node's process.
    #[must_use]
    pub fn started_through(mut self, wrapper: &[String]) -> Plan {
        self.through = wrapper.to_vec();
        self
    }

    /// `HOST:PORT` for clients.
    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    /// With one more broker config.
    pub fn with(mut self, key: &str, value: &str) -> Plan {
        self.settings.push((key.to_owned(), value.to_owned()));
        self
    }

    /// With more words for the command that starts it.
    pub fn started_with(mut self, words: &[&str]) -> Plan {
        self.further.extend(words.iter().map(|word| (*word).to_owned()));
        self
    }

    /// With Kafka's own retention, for those who look at the defaults: a week, which no record with a fixed time
    /// outlives.
    pub fn with_default_retention(mut self) -> Plan {
        self.settings.retain(|(key, _)| key != RETENTION.0);
        self
    }

    /// With two log dirs, which only a configuration file can name.
    pub fn with_two_log_dirs(mut self) -> Plan {
        self.second = Some(self.data.with_extension("second"));
        self.configured()
    }

    /// Started from a server.properties file, as Kafka is.
    pub fn configured(mut self) -> Plan {
        self.configured = true;
        self
    }

    /// Tells its clients to connect to another port, where something has to listen for it.
    pub fn behind_a_proxy(mut self, port: u16) -> Plan {
        self.advertised = Some(port);
        self.configured()
    }

    /// As Kafka's own scripts start it: for figures, and not for a quick start.
    pub fn measured(mut self) -> Plan {
        self.measured = true;
        self.settings.retain(|(key, _)| key != HISTORY.0);
        self.with_default_retention()
    }

    /// Starts Kafka with the flags for a quick start, and not with those for figures.
    #[must_use]
    pub fn quick(mut self) -> Plan {
        self.measured = false;
        self
    }

    /// The same folder, ports and config for the other kind of broker.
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

    /// Writes the server.properties that both kinds of broker read.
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

    /// The id in meta.properties, or 1 for a folder that is not formatted yet.
    fn node_id(&self) -> String {
        if let Some((id, _)) = &self.member {
            return id.to_string();
        }
        let meta = std::fs::read_to_string(self.data.join("meta.properties")).unwrap_or_default();
        meta.lines().find_map(|line| line.strip_prefix("node.id=")).unwrap_or("1").to_owned()
    }

    /// Formats the data folder with the broker's own tool and these further arguments.
    pub fn format(&self, scene: &Scene<'_>, further: &[&str]) -> Result<(), Fault> {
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

    /// Starts its process.
    pub fn launch(&self, scene: &Scene<'_>) -> Result<Running, Fault> {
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

    /// The same command on the node's machine.
    fn through(&self, command: Command) -> Command {
        let Some((first, rest)) = self.through.split_first() else { return command };
        let mut outer = Command::new(first);
        outer.args(rest).arg(command.get_program()).args(command.get_args());
        outer
    }

    /// Waits until it says that it serves; returns `HOST:PORT` for clients.
    pub fn await_ready(&self, running: &Running) -> Result<String, Fault> {
        match self.kind {
            Kind::Kafka => {
                running.await_line(CLIENT_DEADLINE, |line| line.contains("Kafka Server started").then_some(()))?;
                Ok(self.address())
            }
            Kind::Thalweg => running.await_line(CLIENT_DEADLINE, |line| line.strip_prefix("ready ").map(str::to_owned)),
        }
    }

    /// Starts it and waits until it has answered a request.
    pub fn start(&self, scene: &Scene<'_>) -> Result<Node, Fault> {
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
    /// SIGTERM; it must end by itself, in time and with status 0 (a JVM ends with 143).
    pub fn stop(self) -> Result<(), Fault> {
        let kind = self.kind;
        let status: ExitStatus = self.running.terminate(CLIENT_DEADLINE)?;
        let clean = status.success() || (kind == Kind::Kafka && status.code() == Some(143));
        ensure(clean, || format!("SIGTERM ended it with {status}"))
    }

    /// SIGKILL.
    pub fn kill(self) -> Result<(), Fault> {
        self.running.kill()
    }
}
