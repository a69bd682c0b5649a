//! Rolling migration in a mixed cluster: Apache Kafka nodes are replaced by Thalweg and back, one at a time, while
//! clients of every kind keep running (`java/Bystanders.java`).
//!
//! Each node keeps its ID, ports and log directory, and all nodes are also controllers. `thalweg takeover` names the
//! next node. A Kafka broker takes ten CPU seconds to start, so by default only one of three nodes is switched to Kafka
//! and back. With `THALWEG_TAKEOVER_KILLS`, all nodes start as Kafka. They are restarted once for a baseline of the
//! pauses, then migrated and rolled back, and finally that many are killed and restarted as the other implementation.

use super::commands::{Cli, program};
use conformance::fault::{Fault, ensure};
use conformance::node::{Kind, Node, Plan};
use conformance::process::{CLIENT_DEADLINE, Running, until};
use conformance::rig::ScenarioContext;
use std::collections::BTreeSet;
use std::time::Duration;

/// The load in records per second. Five groups read all records.
const RECORDS: &str = "50";
const PARTITIONS: &str = "4";
/// The timeout in seconds for client work that takes one second on an idle machine.
const PATIENCE: &str = "300";

/// The nodes of the cluster, with IDs from 1.
struct Cluster<'s, 'r> {
    scene: &'s ScenarioContext<'r>,
    plans: Vec<Plan>,
    nodes: Vec<Option<Node>>,
}

impl<'s, 'r> Cluster<'s, 'r> {
    /// Starts all nodes concurrently, because electing a controller needs two.
    fn start(scene: &'s ScenarioContext<'r>, kinds: &[Kind]) -> Result<Self, Fault> {
        let configs = [
            ("offsets.topic.replication.factor", "3"),
            ("transaction.state.log.replication.factor", "3"),
            ("share.coordinator.state.topic.replication.factor", "3"),
            ("share.coordinator.state.topic.num.partitions", "1"),
            ("group.initial.rebalance.delay.ms", "0"),
        ];
        let plan = |kind: &Kind| {
            let plan = scene.plan_of(*kind)?;
            Ok(configs.iter().fold(plan, |plan, (name, value)| plan.with(name, value)))
        };
        let plans: Result<Vec<Plan>, Fault> = kinds.iter().map(plan).collect();
        let plans: Vec<Plan> = Plan::together(plans?).into_iter().map(Plan::quick).collect();
        for plan in &plans {
            // Thalweg's tool formats for both implementations and needs no JVM.
            plan.taken_over_by(Kind::Thalweg).format(scene, &[])?;
        }
        let running: Result<Vec<Running>, Fault> = plans.iter().map(|plan| plan.launch(scene)).collect();
        let serving = running?.into_iter().zip(&plans).map(|(running, plan)| {
            let address = plan.await_ready(&running)?;
            Ok(Some(Node { kind: plan.kind, address, running, first_reply: Duration::ZERO }))
        });
        let nodes = serving.collect::<Result<_, Fault>>()?;
        Ok(Self { scene, plans, nodes })
    }

    fn address(&self) -> String {
        self.plans.iter().map(Plan::address).collect::<Vec<_>>().join(",")
    }

    /// Restarts a stopped node as the given implementation.
    fn go_on(&mut self, id: usize, kind: Kind) -> Result<(), Fault> {
        let plan = self.plans[id - 1].taken_over_by(kind);
        self.nodes[id - 1] = Some(plan.start(self.scene)?);
        self.plans[id - 1] = plan;
        Ok(())
    }

    fn take(&mut self, id: usize) -> Result<Node, Fault> {
        self.nodes[id - 1].take().ok_or_else(|| Fault::Failed(format!("node {id} does not run")))
    }

    /// Follows the instructions of `thalweg takeover` for `count` nodes.
    fn follow(&mut self, cli: &Cli, words: &[&str], kind: Kind, count: usize) -> Result<(), Fault> {
        let log = self.scene.path("takeover.log");
        let leading = Running::start(&mut cli.command(&[&["takeover"], words].concat()), &log)?;
        let mut done = BTreeSet::new();
        for _ in 0..count {
            let next = |line: &str| {
                let id = line.strip_suffix(" is next. On its machine:")?.strip_prefix("node ")?.split(' ').next()?;
                id.parse::<usize>().ok().filter(|id| !done.contains(id))
            };
            let id = leading.await_line(CLIENT_DEADLINE, next)?;
            self.take(id)?.stop()?;
            self.go_on(id, kind)?;
            let back = format!("node {id} runs ");
            leading.await_line(CLIENT_DEADLINE, |line| line.starts_with(&back).then_some(()))?;
            done.insert(id);
            self.tell_pauses(&format!("node {id} goes on as {kind:?}"))?;
        }
        if self.plans.iter().all(|plan| plan.kind == kind) {
            leading.await_end(CLIENT_DEADLINE)?;
            ensure(leading.said().contains("all 3 nodes run "), || format!("it ended with {}", leading.said()))?;
        }
        leading.kill()
    }

    /// Restarts each node with the same implementation, waiting for its replicas to catch up before the next.
    fn restart_all(&mut self, cli: &Cli) -> Result<(), Fault> {
        for id in 1..=self.plans.len() {
            let kind = self.plans[id - 1].kind;
            self.take(id)?.stop()?;
            self.go_on(id, kind)?;
            let is_whole = || Ok(cli.text(&["cluster", "health"]).ok());
            until(CLIENT_DEADLINE, || format!("node {id} does not catch up"), is_whole)?;
            self.tell_pauses(&format!("node {id} is restarted as {kind:?}"))?;
        }
        Ok(())
    }

    /// Prints the longest pause of each client since the last call.
    fn tell_pauses(&self, event: &str) -> Result<(), Fault> {
        self.clients_go_on("20")?;
        let pauses = self.scene.java(|java| java.peer(&["bystanders-pauses"]))?;
        self.scene.figure(&format!("{event}; longest pauses in ms: {}", pauses.trim()));
        Ok(())
    }

    /// Waits until `records` more records are written and every group has read them.
    fn clients_go_on(&self, records: &str) -> Result<(), Fault> {
        self.scene.java(|java| java.peer(&["bystanders-await", records, PATIENCE])).map(drop)
    }
}

/// No record is lost or duplicated, and no group starts over.
pub(super) fn and_return_under_load(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let kills = std::env::var("THALWEG_TAKEOVER_KILLS").ok().and_then(|kills| kills.parse::<usize>().ok());
    let first = if kills.is_some() { [Kind::Kafka; 3] } else { [Kind::Thalweg; 3] };
    let program = program(scene)?;
    let mut cluster = Cluster::start(scene, &first)?;
    let cli = Cli { program, address: cluster.address() };
    for topic in ["rides", "copies", "streamed"] {
        let words = ["create", &cli.address, topic, PARTITIONS, "3", "min.insync.replicas=2"];
        scene.java(|java| java.peer(&words))?;
    }
    let state = scene.path("streams-state").display().to_string();
    scene.java(|java| java.peer(&["bystanders-start", &cli.address, PARTITIONS, RECORDS, &state]))?;
    cluster.tell_pauses("the clients have begun")?;
    if kills.is_some() {
        cluster.restart_all(&cli)?;
        cluster.follow(&cli, &[], Kind::Thalweg, first.len())?;
        cluster.follow(&cli, &["--back"], Kind::Kafka, first.len())?;
    } else {
        cluster.follow(&cli, &["--back"], Kind::Kafka, 1)?;
        cluster.follow(&cli, &[], Kind::Thalweg, 1)?;
    }
    for kill in 0..kills.unwrap_or(0) {
        let id = kill % first.len() + 1;
        let node = cluster.take(id)?;
        // Occasionally restart a node with the same implementation.
        let kind = if (node.kind == Kind::Kafka) == (kill % 5 != 4) { Kind::Thalweg } else { Kind::Kafka };
        node.kill()?;
        cluster.go_on(id, kind)?;
        // Vary the number of records, so that the next kill occurs at a different point of the node's recovery.
        cluster.clients_go_on(&(1 + 37 * (kill % 7)).to_string())?;
        cli.text(&["topic", "list"])?;
        println!("kill {kill}: node {id} goes on as {kind:?}");
    }
    let said = scene.java(|java| java.peer(&["bystanders-finish", PATIENCE]))?;
    scene.figure(said.trim());
    (1..=first.len()).try_for_each(|id| cluster.take(id)?.stop())
}
