//! The Rust client keeps running while its log or its whole cluster is replaced.
//!
//! In each scenario, the consumers read 20 records of two topics. After the change, the same producer makes one log
//! longer than that position, and leaves the other shorter. No send may fail, and no consumer may skip a new record.

use crate::members::GroupProtocol;
use crate::scenarios::groups::{supports_consumer_protocol, with_fast_rebalances};
use crate::scenarios::mirroring::cluster::{Cluster, KafkaRelease, retry};
use crate::scenarios::mirroring::mirror::Mirror;
use crate::table::await_leaders;
use conformance::error::{TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::LaunchConfig;
use conformance::table_peer::TablePeer;

/// Each topic, and the number of records that it gets after the change.
const TOPICS: [(&str, usize); 2] = [("longer", 30), ("shorter", 5)];
/// The number of records in each of the two rounds before the change.
const ROUND_RECORDS: usize = 10;

/// Whether the change removes records that the consumers have read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    Lossless,
    Lossy,
}

pub(crate) fn recreated_topic(
    context: &ScenarioContext<'_>,
    release: Option<KafkaRelease>,
) -> Result<(), TestError> {
    let mut cluster = Cluster::start(context, release, 1, with_fast_rebalances)?;
    let mut clients = RunningClients::start(context, &cluster, "")?;
    clients.write_and_read("lost")?;

    for (topic, _) in TOPICS {
        clients.expect(&format!("delete {topic}"), "deleted")?;
    }
    clients.create_topics("")?;

    clients.check_new_records(Change::Lossy)?;
    cluster.kill()
}

/// The topics are on nodes 2 and 3. Node 3 misses the second round, and is then elected.
pub(crate) fn unclean_election(
    context: &ScenarioContext<'_>,
    release: Option<KafkaRelease>,
) -> Result<(), TestError> {
    let configure = |config| {
        with_fast_rebalances(config)
            .with_config("broker.heartbeat.interval.ms", "500")
            .with_config("broker.session.timeout.ms", "4000")
    };
    let mut cluster = Cluster::start(context, release, 3, configure)?;

    let topic_options = "brokers=2,3 min.insync.replicas=1 unclean.leader.election.enable=true";
    let mut clients = RunningClients::start(context, &cluster, topic_options)?;

    cluster.processes.remove(2).kill()?;
    clients.write_and_read("lost")?;

    cluster.processes.remove(1).kill()?;
    cluster.processes.push(cluster.launch(&cluster.configs[2])?);
    for (topic, _) in TOPICS {
        retry(|| clients.expect(&format!("describe {topic}"), "partition 0 leader=3 "))?;
    }

    clients.check_new_records(Change::Lossy)?;
    cluster.kill()
}

/// A cluster with another ID and other topic IDs takes over the address.
pub(crate) fn unrelated_cluster(
    context: &ScenarioContext<'_>,
    old_release: Option<KafkaRelease>,
    new_release: Option<KafkaRelease>,
) -> Result<(), TestError> {
    let mut old = Cluster::start(context, old_release, 1, with_fast_rebalances)?;
    let mut new = Cluster::start(context, new_release, 1, with_fast_rebalances)?;

    let mut clients = RunningClients::start(context, &old, "")?;
    clients.write_and_read("lost")?;

    old.kill()?;
    new.take_address_of(&old)?;
    clients.create_topics("")?;

    clients.check_new_records(Change::Lossy)?;
    new.kill()
}

pub(crate) fn mirror_promotion(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let mut source = Cluster::start(context, Some(KafkaRelease::V4_4), 1, with_fast_rebalances)?;
    let mut destination = Cluster::start(context, None, 1, with_fast_rebalances)?;

    let mut clients = RunningClients::start(context, &source, "")?;
    let mirror = Mirror::create(&destination, &["--source", &source.cli.address])?;
    clients.write_and_read("mirrored")?;

    mirror.await_new_recovery_point()?;
    mirror.run("promote", &[])?;
    source.kill()?;
    destination.take_address_of(&source)?;

    clients.check_new_records(Change::Lossless)?;
    destination.kill()
}

pub(crate) fn mirror_failover(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let mut source = Cluster::start(context, Some(KafkaRelease::V4_4), 1, with_fast_rebalances)?;
    let mut destination = Cluster::start(context, None, 1, with_fast_rebalances)?;

    let mut clients = RunningClients::start(context, &source, "")?;
    let mirror = Mirror::create(&destination, &["--source", &source.cli.address])?;
    mirror.await_new_recovery_point()?;

    destination.stop()?;
    clients.write_and_read("lost")?;
    source.kill()?;

    destination.restart_as(None)?;
    mirror.run("failover", &["--yes", "--transactions=recovery-point"])?;
    destination.take_address_of(&source)?;

    clients.check_new_records(Change::Lossy)?;
    destination.kill()
}

pub(crate) fn cluster_restore(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let store = context.path("store");
    std::fs::create_dir(&store)?;

    let configure = |config: LaunchConfig| {
        with_fast_rebalances(config)
            .with_config("remote.log.storage.system.enable", "true")
            .with_config("rsm.config.storage.backend.class", "FileSystemStorage")
            .with_config("rsm.config.storage.root", &store.display().to_string())
            .with_config("rlmm.config.remote.log.metadata.topic.num.partitions", "1")
            .with_config(
                "rlmm.config.remote.log.metadata.topic.replication.factor",
                "1",
            )
            .with_config("thalweg.backup.interval.ms", "0")
    };

    let mut lost = Cluster::start(context, None, 1, configure)?;
    let mut clients = RunningClients::start(context, &lost, "remote.storage.enable=true")?;
    lost.cli.run_for_stdout(&["cluster", "backup", "--now"])?;
    clients.write_and_read("lost")?;
    lost.kill()?;

    let mut restored = Cluster::start(context, None, 1, configure)?;
    let config = restored.configs[0].config.display().to_string();
    restored
        .cli
        .run_for_stdout(&["cluster", "restore", "--config", &config, "--take-over"])?;
    restored.take_address_of(&lost)?;

    clients.check_new_records(Change::Lossy)?;
    restored.kill()
}

/// One idempotent producer, and for each topic a consumer without a group and a member with each group protocol.
struct RunningClients<'a> {
    context: &'a ScenarioContext<'a>,
    driver: TablePeer,
    /// The addresses of the cluster's nodes.
    addresses: Vec<String>,
    protocols: Vec<GroupProtocol>,
}

impl<'a> RunningClients<'a> {
    /// Creates the topics, starts the clients, and runs the first round.
    fn start(
        context: &'a ScenarioContext<'a>,
        cluster: &Cluster<'_>,
        topic_options: &str,
    ) -> Result<Self, TestError> {
        let addresses = Vec::from_iter(cluster.configs.iter().map(LaunchConfig::address));
        let mut clients = RunningClients {
            context,
            driver: TablePeer::start("rust", &cluster.cli.address, &[], &context.dir)?,
            protocols: GroupProtocol::supported(supports_consumer_protocol(&addresses[0])?),
            addresses,
        };
        clients.create_topics(topic_options)?;

        for (topic, _) in TOPICS {
            clients.expect(&format!("open {topic} {topic} 0"), "opened")?;

            for (member, protocol) in clients.members(topic) {
                let options = format!("{} autocommit=100", protocol.rust_option());
                clients.expect(
                    &format!("join {member} {member} {topic} {options}"),
                    "joined",
                )?;
            }
        }

        clients.write_and_read("kept")?;
        Ok(clients)
    }

    /// Returns the name and the protocol of each group member that reads `topic`. Each has a group of its own.
    fn members(&self, topic: &str) -> Vec<(String, GroupProtocol)> {
        let name = |protocol: &GroupProtocol| (format!("{topic}-{protocol:?}"), *protocol);

        self.protocols.iter().map(name).collect()
    }

    fn create_topics(&mut self, options: &str) -> Result<(), TestError> {
        for (topic, _) in TOPICS {
            let command = format!("create {topic} 1 {options}");

            self.expect(&command, "created")?;
            await_leaders(&command, &self.addresses)?;
        }

        Ok(())
    }

    /// Writes a round of records to each topic. Every consumer reads them, and every member commits.
    fn write_and_read(&mut self, prefix: &str) -> Result<(), TestError> {
        for (topic, _) in TOPICS {
            let values = self.write(topic, prefix, ROUND_RECORDS)?;
            self.read(topic, &values)?;

            for (member, _) in self.members(topic) {
                self.read(&member, &values)?;
                self.expect(&format!("commit {member}"), "committed")?;
            }
        }

        Ok(())
    }

    /// Writes the records that follow the change, and checks that every consumer reads them.
    fn check_new_records(mut self, change: Change) -> Result<(), TestError> {
        for (topic, count) in TOPICS {
            let values = self.write(topic, "new", count)?;

            // A member that has to rejoin may only repeat records. Without a group, nothing else tells of the loss.
            let lines = self.read(topic, &values)?;
            let is_reported = lines.iter().any(|line| is_report(line));
            ensure(is_reported == (change == Change::Lossy), || {
                format!("the consumer of {topic} has read {lines:?}")
            })?;
            self.report(topic, &lines, count);

            for (member, _) in self.members(topic) {
                let lines = self.read(&member, &values)?;
                self.report(&member, &lines, count);
            }
        }

        Ok(())
    }

    fn report(&self, consumer: &str, lines: &[String], new_count: usize) {
        let (reports, values): (Vec<_>, Vec<_>) = lines.iter().partition(|line| is_report(line));
        let repeated = values.len() - new_count;

        self.context.report_measurement(&format!(
            "{consumer} repeated {repeated} records, and reported {reports:?}"
        ));
    }

    /// Sends `count` records, and returns their values.
    fn write(&mut self, topic: &str, prefix: &str, count: usize) -> Result<Vec<String>, TestError> {
        let values = Vec::from_iter((0..count).map(|index| format!("{prefix}-{index}")));
        let records = Vec::from_iter(
            values
                .iter()
                .map(|value| format!("partition=0;value={value}")),
        );

        self.expect(&format!("send {topic} {}", records.join(" ")), "sent ")?;
        Ok(values)
    }

    /// Reads up to the last of `values`, and checks that none is skipped. Returns all values and reports.
    fn read(&mut self, consumer: &str, values: &[String]) -> Result<Vec<String>, TestError> {
        let last = values.last().expect("a round should have records");
        let lines = self
            .driver
            .run_command(&format!("until {consumer} {last}"))?;

        ensure(lines.ends_with(values), || {
            format!("{consumer} has read {lines:?}, which does not end with {values:?}")
        })?;
        Ok(lines)
    }

    /// Runs a command whose output lines must all start with `prefix`.
    fn expect(&mut self, command: &str, prefix: &str) -> Result<(), TestError> {
        let lines = self.driver.run_command(command)?;
        let is_expected = !lines.is_empty() && lines.iter().all(|line| line.starts_with(prefix));

        ensure(is_expected, || format!("`{command}`: {lines:?}"))
    }
}

/// Returns whether a line of the command `until` reports a discontinuity.
fn is_report(line: &str) -> bool {
    line.starts_with("moved: ")
}
