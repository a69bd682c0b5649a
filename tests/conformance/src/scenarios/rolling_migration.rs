//! Rolling migration in a mixed cluster: Apache Kafka nodes are replaced by Thalweg and back, one at a time, while
//! clients of every kind keep running (`java/Bystanders.java`).
//!
//! Each node keeps its ID, ports and log directory, and all nodes are also controllers. `thalweg migrate` tells the
//! test which node to switch next. A Kafka broker takes ten CPU seconds to start, so by default only one of the three
//! nodes is switched to Kafka and back.
//!
//! With `THALWEG_MIGRATION_KILLS=N`, all nodes start as Kafka, and the test:
//! 1. Restarts each node once, to measure how long an ordinary rolling restart pauses the clients.
//! 2. Migrates the cluster and rolls it back.
//! 3. Kills a node and restarts it as the other implementation, N times.

use super::cli_commands::{Cli, thalweg_binary};
use conformance::error::{TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, LaunchConfig, Node};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until};
use std::collections::BTreeSet;
use std::time::Duration;

/// The load in records per second. Five groups read all records.
const RECORDS_PER_SECOND: &str = "50";
const PARTITION_COUNT: &str = "4";
/// The timeout, in seconds, for client operations. On an idle machine they take about one second.
const TIMEOUT_SECONDS: &str = "300";

/// The nodes of the cluster, with IDs from 1.
struct Cluster<'s, 'r> {
    ctx: &'s ScenarioContext<'r>,
    launch_configs: Vec<LaunchConfig>,
    nodes: Vec<Option<Node>>,
}

impl<'s, 'r> Cluster<'s, 'r> {
    /// Starts all nodes concurrently, because a controller can only be elected once two nodes are running.
    fn start(ctx: &'s ScenarioContext<'r>, kinds: &[BrokerKind]) -> Result<Self, TestError> {
        let configs = [
            ("offsets.topic.replication.factor", "3"),
            ("transaction.state.log.replication.factor", "3"),
            ("share.coordinator.state.topic.replication.factor", "3"),
            ("share.coordinator.state.topic.num.partitions", "1"),
            ("group.initial.rebalance.delay.ms", "0"),
        ];
        let plan = |kind: &BrokerKind| {
            let plan = ctx.launch_config_for(*kind)?;
            Ok(configs
                .iter()
                .fold(plan, |plan, (name, value)| plan.with_config(name, value)))
        };
        let launch_configs: Result<Vec<LaunchConfig>, TestError> = kinds.iter().map(plan).collect();
        let launch_configs: Vec<LaunchConfig> = LaunchConfig::static_cluster(launch_configs?)
            .into_iter()
            .map(LaunchConfig::with_fast_startup)
            .collect();
        for plan in &launch_configs {
            // Format with Thalweg's tool even for a Kafka node: both implementations accept the result, and the tool
            // needs no JVM.
            plan.for_broker_kind(BrokerKind::Thalweg)
                .format_storage(ctx, &[])?;
        }
        let child: Result<Vec<ChildProcess>, TestError> =
            launch_configs.iter().map(|plan| plan.launch(ctx)).collect();
        let serving = child?
            .into_iter()
            .zip(&launch_configs)
            .map(|(child, plan)| {
                let address = plan.await_ready(&child)?;
                Ok(Some(Node {
                    kind: plan.kind,
                    address,
                    child,
                    time_to_first_response: Duration::ZERO,
                }))
            });
        let nodes = serving.collect::<Result<_, TestError>>()?;
        Ok(Self {
            ctx,
            launch_configs,
            nodes,
        })
    }

    fn address(&self) -> String {
        self.launch_configs
            .iter()
            .map(LaunchConfig::address)
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Restarts a stopped node as the given implementation.
    fn restart_as(&mut self, id: usize, kind: BrokerKind) -> Result<(), TestError> {
        let plan = self.launch_configs[id - 1].for_broker_kind(kind);
        self.nodes[id - 1] = Some(plan.start(self.ctx)?);
        self.launch_configs[id - 1] = plan;
        Ok(())
    }

    fn take_node(&mut self, id: usize) -> Result<Node, TestError> {
        self.nodes[id - 1]
            .take()
            .ok_or_else(|| TestError::Failed(format!("node {id} is not running")))
    }

    /// Runs `thalweg migrate`, which names the next node to migrate, and restarts that node as the broker
    /// implementation `kind`. Repeats until `count` nodes have been switched.
    fn follow_migration_steps(
        &mut self,
        cli: &Cli,
        words: &[&str],
        kind: BrokerKind,
        count: usize,
    ) -> Result<(), TestError> {
        let log = self.ctx.path("migrate.log");
        let leading = ChildProcess::start(
            &mut cli.build_command(&[&["migrate"], words].concat()),
            &log,
        )?;
        let mut done = BTreeSet::new();
        for _ in 0..count {
            let next = |line: &str| {
                let id = line
                    .strip_suffix(" is next. On its machine:")?
                    .strip_prefix("node ")?
                    .split(' ')
                    .next()?;
                id.parse::<usize>().ok().filter(|id| !done.contains(id))
            };
            let id = leading.await_line(CLIENT_DEADLINE, next)?;
            self.take_node(id)?.stop()?;
            self.restart_as(id, kind)?;
            let back = format!("node {id} runs ");
            leading.await_line(CLIENT_DEADLINE, |line| {
                line.starts_with(&back).then_some(())
            })?;
            done.insert(id);
            self.report_longest_client_stalls(&format!("node {id} restarted as {kind:?}"))?;
        }
        if self.launch_configs.iter().all(|plan| plan.kind == kind) {
            leading.await_exit(CLIENT_DEADLINE)?;
            ensure(leading.output_text().contains("all 3 nodes run "), || {
                format!(
                    "unexpected output from `thalweg migrate`: {}",
                    leading.output_text()
                )
            })?;
        }
        leading.kill()
    }

    /// Restarts each node with the same implementation, waiting for its replicas to catch up before the next.
    fn restart_all(&mut self, cli: &Cli) -> Result<(), TestError> {
        for id in 1..=self.launch_configs.len() {
            let kind = self.launch_configs[id - 1].kind;
            self.take_node(id)?.stop()?;
            self.restart_as(id, kind)?;
            let is_healthy = || Ok(cli.run_for_stdout(&["cluster", "health"]).ok());
            poll_until(
                CLIENT_DEADLINE,
                || format!("node {id} did not catch up"),
                is_healthy,
            )?;
            self.report_longest_client_stalls(&format!("node {id} restarted as {kind:?}"))?;
        }
        Ok(())
    }

    /// Prints, for each client, the longest time that it made no progress since the previous call.
    fn report_longest_client_stalls(&self, event: &str) -> Result<(), TestError> {
        self.await_client_progress("20")?;
        let pauses = self
            .ctx
            .with_shared_jvm(|java| java.run_java_client_command(&["bystanders-pauses"]))?;
        self.ctx
            .report_measurement(&format!("{event}; longest pauses in ms: {}", pauses.trim()));
        Ok(())
    }

    /// Waits until `records` more records are written and every group has read them.
    fn await_client_progress(&self, records: &str) -> Result<(), TestError> {
        self.ctx
            .with_shared_jvm(|java| {
                java.run_java_client_command(&["bystanders-await", records, TIMEOUT_SECONDS])
            })
            .map(drop)
    }
}

/// Migrates the cluster and rolls it back while clients are running. No record may be lost or duplicated, and no group
/// may lose its position and start over.
pub(super) fn migrate_and_roll_back_under_load(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let kills = std::env::var("THALWEG_MIGRATION_KILLS")
        .ok()
        .and_then(|kills| kills.parse::<usize>().ok());
    let first = if kills.is_some() {
        [BrokerKind::Kafka; 3]
    } else {
        [BrokerKind::Thalweg; 3]
    };
    let exe = thalweg_binary(context)?;
    let mut cluster = Cluster::start(context, &first)?;
    let cli = Cli {
        binary: exe,
        address: cluster.address(),
    };
    for topic in ["rides", "copies", "streamed"] {
        let words = [
            "create",
            &cli.address,
            topic,
            PARTITION_COUNT,
            "3",
            "min.insync.replicas=2",
        ];
        context.with_shared_jvm(|java| java.run_java_client_command(&words))?;
    }
    let state = context.path("streams-state").display().to_string();
    context.with_shared_jvm(|java| {
        java.run_java_client_command(&[
            "bystanders-start",
            &cli.address,
            PARTITION_COUNT,
            RECORDS_PER_SECOND,
            &state,
        ])
    })?;
    cluster.report_longest_client_stalls("the clients have started")?;
    if kills.is_some() {
        cluster.restart_all(&cli)?;
        cluster.follow_migration_steps(&cli, &[], BrokerKind::Thalweg, first.len())?;
        cluster.follow_migration_steps(&cli, &["--rollback"], BrokerKind::Kafka, first.len())?;
    } else {
        cluster.follow_migration_steps(&cli, &["--rollback"], BrokerKind::Kafka, 1)?;
        cluster.follow_migration_steps(&cli, &[], BrokerKind::Thalweg, 1)?;
    }
    for kill in 0..kills.unwrap_or(0) {
        let id = kill % first.len() + 1;
        let node = cluster.take_node(id)?;
        // Occasionally restart a node with the same implementation.
        let kind = if (node.kind == BrokerKind::Kafka) == (kill % 5 != 4) {
            BrokerKind::Thalweg
        } else {
            BrokerKind::Kafka
        };
        let is_rollback = node.kind == BrokerKind::Thalweg && kind == BrokerKind::Kafka;
        node.kill()?;
        if is_rollback {
            cluster.launch_configs[id - 1].replay_write_ahead_logs()?;
        }
        cluster.restart_as(id, kind)?;
        // Vary the number of records, so that the next kill occurs at a different point of the node's recovery.
        cluster.await_client_progress(&(1 + 37 * (kill % 7)).to_string())?;
        cli.run_for_stdout(&["topic", "list"])?;
        println!("kill {kill}: node {id} restarted as {kind:?}");
    }
    let output = context.with_shared_jvm(|java| {
        java.run_java_client_command(&["bystanders-finish", TIMEOUT_SECONDS])
    })?;
    context.report_measurement(output.trim());
    (1..=first.len()).try_for_each(|id| cluster.take_node(id)?.stop())
}
