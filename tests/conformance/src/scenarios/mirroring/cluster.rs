//! The source and destination clusters of the mirroring scenarios. Every node has a replica of every partition.

use crate::scenarios::cli_commands::{Cli, thalweg_binary};
use crate::scenarios::disk::{ensure_no_dump_errors, find_partition_files, join_paths};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools::{self, engines};
use conformance::harness::ScenarioContext;
use conformance::java::{FAST_STARTUP_FLAGS, java_command};
use conformance::node::{BrokerKind, LaunchConfig};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until, run};
use std::process::Command;

/// The destination has the harness's usual cluster ID, and the source has another, as most do.
const SOURCE_CLUSTER_ID: &str = "bWlycm9yLXNvdXJjZS0wMQ";
/// Makes the older releases log only warnings and their startup.
const LOG_FLAGS: [&str; 3] = [
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
    "-Dorg.slf4j.simpleLogger.log.kafka.server.KafkaRaftServer=info",
    "-Dorg.slf4j.simpleLogger.log.kafka.server.KafkaServer=info",
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KafkaRelease {
    V2_1,
    V3_9,
    V4_4,
}

impl KafkaRelease {
    /// Returns a command that runs a class of this release.
    pub(super) fn command(self, class: &str) -> Result<Command, TestError> {
        let jars = match self {
            KafkaRelease::V2_1 => engines::jars("kafka-2.1"),
            KafkaRelease::V3_9 => engines::jars("kafka-3.9"),
            KafkaRelease::V4_4 => external_tools::kafka_jars(),
        };
        let mut command = java_command(&jars?, None, FAST_STARTUP_FLAGS);
        command.args(LOG_FLAGS).args(["-Xmx512m", class]);
        Ok(command)
    }
}

pub(in crate::scenarios) struct Cluster<'a> {
    pub(super) context: &'a ScenarioContext<'a>,
    pub(in crate::scenarios) cli: Cli,
    pub(in crate::scenarios) configs: Vec<LaunchConfig>,
    pub(in crate::scenarios) processes: Vec<ChildProcess>,
    /// The Kafka release that the nodes run, or `None` for Thalweg.
    pub(super) release: Option<KafkaRelease>,
}

impl<'a> Cluster<'a> {
    pub(super) fn kafka(
        context: &'a ScenarioContext<'a>,
        release: KafkaRelease,
        size: usize,
    ) -> Result<Self, TestError> {
        Self::start(context, Some(release), size, |config| match release {
            KafkaRelease::V3_9 => {
                config.with_config("group.coordinator.rebalance.protocols", "classic,consumer")
            }
            KafkaRelease::V2_1 | KafkaRelease::V4_4 => config,
        })
    }

    pub(super) fn thalweg(
        context: &'a ScenarioContext<'a>,
        size: usize,
    ) -> Result<Self, TestError> {
        Self::start(context, None, size, |config| config)
    }

    /// Formats and starts a cluster of Kafka's `release`, or else of Thalweg.
    pub(in crate::scenarios) fn start(
        context: &'a ScenarioContext<'a>,
        release: Option<KafkaRelease>,
        size: usize,
        configure: impl Fn(LaunchConfig) -> LaunchConfig,
    ) -> Result<Self, TestError> {
        let (replicas, majority) = (size.to_string(), (size / 2 + 1).to_string());
        let settings = [
            ("default.replication.factor", &*replicas),
            ("offsets.topic.replication.factor", &replicas),
            ("transaction.state.log.replication.factor", &replicas),
            ("min.insync.replicas", &majority),
            ("transaction.state.log.min.isr", &majority),
            ("auto.create.topics.enable", "false"),
            // A controlled shutdown waits for a quorum, which is gone when all nodes stop together.
            ("controlled.shutdown.enable", "false"),
            ("group.initial.rebalance.delay.ms", "0"),
            ("log.cleaner.backoff.ms", "200"),
        ];
        let config = |_| {
            let config = context
                .launch_config_for(release.map_or(BrokerKind::Thalweg, |_| BrokerKind::Kafka))?;
            Ok(configure(
                settings.iter().fold(config, |config, (name, value)| {
                    config.with_config(name, value)
                }),
            ))
        };
        let configs =
            LaunchConfig::static_cluster((0..size).map(config).collect::<Result<_, TestError>>()?);
        for config in &configs {
            config.write_config()?;
            match release {
                None => config.format_storage(context, &[])?,
                Some(KafkaRelease::V2_1) => {}
                Some(release @ (KafkaRelease::V3_9 | KafkaRelease::V4_4)) => {
                    let mut command = release.command("kafka.tools.StorageTool")?;
                    run(
                        command
                            .args(["format", "-t", SOURCE_CLUSTER_ID, "-c"])
                            .arg(&config.config),
                        CLIENT_DEADLINE,
                    )?;
                }
            }
        }
        let address = configs
            .iter()
            .map(LaunchConfig::address)
            .collect::<Vec<_>>()
            .join(",");
        let cli = Cli {
            binary: thalweg_binary(context)?,
            address,
        };
        let mut cluster = Self {
            context,
            cli,
            configs,
            processes: Vec::new(),
            release,
        };
        cluster.restart_as(release)?;
        Ok(cluster)
    }

    /// Stops the nodes that are running, and starts Kafka's `release` or else Thalweg on their directories.
    pub(in crate::scenarios) fn restart_as(
        &mut self,
        release: Option<KafkaRelease>,
    ) -> Result<(), TestError> {
        self.stop()?;
        self.release = release;
        self.processes = self
            .configs
            .iter()
            .map(|config| self.launch(config))
            .collect::<Result<_, _>>()?;
        self.await_ready()
    }

    /// Restarts the only node on the client port of `other`, which must have stopped.
    pub(in crate::scenarios) fn take_address_of(
        &mut self,
        other: &Cluster<'_>,
    ) -> Result<(), TestError> {
        assert_eq!(self.configs.len(), 1, "the cluster should have one node");

        self.configs[0].port = other.configs[0].port;
        self.configs[0].write_config()?;
        self.cli.address = self.configs[0].address();

        self.restart_as(self.release)
    }

    pub(super) fn kill_and_restart(&mut self, index: usize) -> Result<(), TestError> {
        self.processes.remove(index).kill()?;
        self.processes
            .insert(index, self.launch(&self.configs[index])?);
        self.await_ready()
    }

    pub(in crate::scenarios) fn stop(&mut self) -> Result<(), TestError> {
        self.processes
            .iter()
            .try_for_each(ChildProcess::send_sigterm)?;
        self.processes
            .drain(..)
            .try_for_each(|process| process.await_exit(CLIENT_DEADLINE))
    }

    pub(in crate::scenarios) fn kill(&mut self) -> Result<(), TestError> {
        self.processes
            .iter()
            .try_for_each(ChildProcess::send_sigkill)?;
        self.processes.drain(..).try_for_each(ChildProcess::kill)
    }

    pub(in crate::scenarios) fn launch(
        &self,
        config: &LaunchConfig,
    ) -> Result<ChildProcess, TestError> {
        let Some(release) = self.release else {
            return config.launch(self.context);
        };
        ChildProcess::start(
            release.command("kafka.Kafka")?.arg(&config.config),
            &config.config.with_extension("log"),
        )
    }

    /// Waits until all nodes have started, and all replicas are in sync.
    fn await_ready(&self) -> Result<(), TestError> {
        let is_ready = |line: &str| {
            line.starts_with("ready ") || line.contains("Server") && line.ends_with(" started")
        };
        for process in &self.processes {
            process.await_line(CLIENT_DEADLINE, |line| is_ready(line).then_some(()))?;
        }
        retry(|| {
            let metadata = self.kcat(&["-L"])?;
            let is_in_sync = |(_, isr): (&str, &str)| isr.split(',').count() == self.configs.len();
            let is_healthy = metadata.contains(&format!(" {} brokers:", self.configs.len()))
                && !metadata.contains("leader -1")
                && metadata
                    .lines()
                    .filter_map(|line| line.split_once("isrs: "))
                    .all(is_in_sync);
            ensure(is_healthy, || {
                format!("the cluster is not healthy: {metadata}")
            })
        })
    }

    pub(super) fn kcat(&self, args: &[&str]) -> Result<String, TestError> {
        let mut command = Command::new(external_tools::kcat_binary()?);
        Ok(run(
            command
                .args(["-b", &self.cli.address, "-m", "60"])
                .args(args),
            CLIENT_DEADLINE,
        )?
        .stdout_text())
    }

    /// Writes `KEY:VALUE` lines to partition 0, with a new idempotent producer.
    pub(super) fn produce(&self, topic: &str, lines: &str) -> Result<(), TestError> {
        let file = self.context.path("records.txt").display().to_string();
        std::fs::write(&file, format!("{lines}\n")).context(&file)?;
        self.kcat(&[
            "-P",
            "-t",
            topic,
            "-p",
            "0",
            "-K:",
            "-X",
            "enable.idempotence=true",
            "-l",
            &file,
        ])
        .map(drop)
    }

    /// Returns a topic's committed records in kcat's `format`, ordered by partition and offset.
    pub(super) fn read(&self, topic: &str, format: &str) -> Result<Vec<String>, TestError> {
        let options = [
            "-X",
            "isolation.level=read_committed",
            "-X",
            "check.crcs=true",
            "-X",
            "fetch.wait.max.ms=1",
        ];
        let output = self.kcat(
            &[
                &["-C", "-e", "-t", topic, "-f", &format!("%p {format}\n")],
                &options[..],
            ]
            .concat(),
        )?;
        let mut records: Vec<_> = output
            .lines()
            .filter_map(|line| line.split_once(' '))
            .collect();
        records.sort_by_key(|(partition, _)| *partition);
        Ok(records
            .into_iter()
            .map(|(_, record)| record.to_owned())
            .collect())
    }

    /// Waits until a topic has exactly these values.
    pub(super) fn await_values(&self, topic: &str, expected: &[&str]) -> Result<(), TestError> {
        retry(|| {
            let values = self.read(topic, "%s")?;
            ensure(values == expected, || {
                format!("{topic} has {values:?}, expected {expected:?}")
            })
        })
    }

    /// Checks that Kafka's dump tool shows the same batches here and on every node of `other`. Returns the dump.
    pub(super) fn compare_batches(
        &self,
        other: &Cluster<'_>,
        topic: &str,
        partitions: usize,
    ) -> Result<String, TestError> {
        let compare = |index| {
            let partition = format!("{topic}-{index}");
            let expected = self.dump(&self.configs[0], &partition)?;
            for config in &other.configs {
                let found = other.dump(config, &partition)?;
                ensure(found == expected, || {
                    let at = found
                        .iter()
                        .zip(&expected)
                        .take_while(|(found, expected)| found == expected)
                        .count();
                    format!(
                        "{partition} in {} has {:?}, expected {:?}",
                        config.data.display(),
                        found.get(at),
                        expected.get(at)
                    )
                })?;
            }
            Ok(expected.join("\n"))
        };
        // A replica that has fallen out of sync may still be catching up.
        (0..partitions)
            .map(|index| retry(|| compare(index)))
            .collect()
    }

    /// Returns a line for each batch and record. It omits file positions, because each cluster rolls its own segments.
    pub(super) fn dump(
        &self,
        config: &LaunchConfig,
        partition: &str,
    ) -> Result<Vec<String>, TestError> {
        let files = join_paths(&find_partition_files(&config.data, partition, ".log")?);
        let args = ["--print-data-log", "--files", &files];
        let dump = self
            .context
            .with_shared_jvm(|java| java.run_tool("DumpLogSegments", &args))?;
        ensure_no_dump_errors(partition, &dump)?;
        let without_position = |line: &str| match line.split_once(" position: ") {
            Some((before, after)) => {
                format!("{before}{}", after.trim_start_matches(char::is_numeric))
            }
            None => line.to_owned(),
        };
        let lines = dump
            .lines()
            .filter(|line| line.starts_with("baseOffset") || line.starts_with('|'));
        let lines: Vec<String> = lines.map(without_position).collect();
        ensure(!lines.is_empty(), || {
            format!("{partition} has no batches: {dump}")
        })?;
        Ok(lines)
    }
}

/// Repeats `attempt` until it succeeds. At the deadline, returns its last error.
pub(in crate::scenarios) fn retry<T>(
    mut attempt: impl FnMut() -> Result<T, TestError>,
) -> Result<T, TestError> {
    let mut last_error = None;
    let result = poll_until(CLIENT_DEADLINE, String::new, || match attempt() {
        Err(error @ TestError::Failed(_)) => {
            last_error = Some(error);
            Ok(None)
        }
        result => result.map(Some),
    });
    result.map_err(|error| last_error.unwrap_or(error))
}
