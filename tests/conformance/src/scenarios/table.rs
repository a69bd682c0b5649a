//! Runs the scenario table with every client family, concurrently on one node. Each client uses its own topics and
//! groups for each row.
//!
//! If the target is Kafka and `THALWEG_CONFORMANCE_RECORD` is set, Kafka's responses to its Java client are recorded as
//! the expectations.

use crate::table::{FILES, Row, TargetNodes, parse, written};
use conformance::fault::{ErrorContext, Fault, ensure, fail};
use conformance::node::{Kind, Node, Plan};
use conformance::process::{Running, now};
use conformance::rig::{ScenarioContext, workspace};
use conformance::table_peer::{FAMILIES, FURTHER, TablePeer};
use conformance::wire;
use std::path::PathBuf;

/// The result of a row for one client.
pub(crate) enum Outcome {
    /// The output matched the expectation.
    Same,
    /// The client does not support the row, for the given reason.
    Limited(String),
    /// The broker does not support the API that the row needs.
    NotServed,
    /// The output differed from the expectation.
    Different(String),
}

/// The outcome for each row and client.
pub(crate) type Outcomes = Vec<(String, &'static str, Outcome)>;

pub(super) fn every_row(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    if let Ok(nodes) = std::env::var("THALWEG_CONFORMANCE_NODES") {
        return on_a_cluster(
            scene,
            nodes.parse().map_err(|_| Fault::Failed(format!("{nodes} is no number of nodes")))?,
        );
    }
    let plan = plan(scene.plan()?);
    let node = plan.start(scene)?;
    if std::env::var_os("THALWEG_CONFORMANCE_RECORD").is_some() {
        return record(scene, &plan, &node);
    }
    let outcomes = outcomes(scene, plan.kind, &node.address, &TargetNodes::alone(&plan.data))?;
    judge(scene, &outcomes)?;
    let everyone = FAMILIES.iter().chain(FURTHER).all(|family| outcomes.iter().any(|(_, of, _)| of == family));
    if everyone && plan.kind == Kind::Thalweg {
        crate::diff::check_page(&rows()?, &outcomes)?;
    }
    node.stop()
}

/// Runs the table on a cluster. Every topic, including the internal ones, has a replica on each node, and a majority
/// must be in sync.
fn on_a_cluster(scene: &ScenarioContext<'_>, nodes: usize) -> Result<(), Fault> {
    let replicated = |plan: Plan| {
        let topics = ["offsets.topic", "transaction.state.log", "share.coordinator.state.topic"];
        let plan = plan.with("min.insync.replicas", &(nodes / 2 + 1).to_string());
        topics.iter().fold(plan, |plan, topic| plan.with(&format!("{topic}.replication.factor"), &nodes.to_string()))
    };
    let plans: Result<Vec<Plan>, Fault> = (0..nodes).map(|_| scene.plan().map(plan).map(replicated)).collect();
    let (plans, running) = Plan::start_together(plans?, scene)?;
    let [first, others @ ..] = &plans[..] else { return fail("a cluster has at least one node") };
    let site = TargetNodes { data: first.data.clone(), others: others.iter().map(Plan::address).collect() };
    judge(scene, &outcomes(scene, first.kind, &first.address(), &site)?)?;
    running.into_iter().try_for_each(Running::kill)
}

fn judge(scene: &ScenarioContext<'_>, outcomes: &Outcomes) -> Result<(), Fault> {
    let count = |wanted: fn(&Outcome) -> bool| outcomes.iter().filter(|(_, _, outcome)| wanted(outcome)).count();
    scene.figure(&format!(
        "{} rows by clients as expected, {} beyond a client, {} of an API that is not served",
        count(|outcome| matches!(outcome, Outcome::Same)),
        count(|outcome| matches!(outcome, Outcome::Limited(_))),
        count(|outcome| matches!(outcome, Outcome::NotServed)),
    ));
    let failed: Vec<String> = outcomes
        .iter()
        .filter_map(|(row, family, outcome)| match outcome {
            Outcome::Different(why) => Some(format!("{row} by {family}: {why}")),
            _ => None,
        })
        .collect();
    ensure(failed.is_empty(), || format!("{} rows differ:\n    {}", failed.len(), failed.join("\n    ")))
}

/// Adds the configuration that the rows expect.
pub(crate) fn plan(plan: Plan) -> Plan {
    // Members of the consumer protocol learn of rebalances through heartbeats, so keep those frequent.
    plan.with_default_retention()
        .with("group.initial.rebalance.delay.ms", "0")
        .with("auto.create.topics.enable", "false")
        .with("transaction.abort.timed.out.transaction.cleanup.interval.ms", "100")
        .with("group.consumer.min.heartbeat.interval.ms", "500")
        .with("group.consumer.heartbeat.interval.ms", "500")
        .with("group.share.min.heartbeat.interval.ms", "200")
        .with("group.share.heartbeat.interval.ms", "200")
        .with("group.share.assignment.interval.ms", "0")
        .with("group.share.min.record.lock.duration.ms", "1000")
        .with("share.coordinator.state.topic.num.partitions", "1")
}

/// Runs every row with every available client, then has each client read the shared rows written by the others.
pub(crate) fn outcomes(
    scene: &ScenarioContext<'_>,
    kind: Kind,
    address: &str,
    site: &TargetNodes,
) -> Result<Outcomes, Fault> {
    let rows = rows()?;
    let served: Vec<i16> = wire::api_versions(&mut wire::connect(address)?)?.iter().map(|(key, _, _)| *key).collect();
    let folder = scene.path(&format!("{kind:?}"));
    std::fs::create_dir_all(&folder).during(folder.display())?;
    let mut peers = Vec::new();
    for family in FAMILIES.iter().chain(FURTHER) {
        peers.extend(scene.peer(family, TablePeer::start(family, address, &[], &folder))?);
    }
    ensure(!peers.is_empty(), || "no client can be had".to_owned())?;
    let writers: Vec<&'static str> = peers.iter().map(|peer| peer.family).collect();
    let mut outcomes = at_once(&mut peers, |peer| {
        let mine = rows.iter().filter(|row| row.is_for(peer.family));
        mine.map(|row| (row.name.clone(), peer.family, outcome(row, peer, &served, site))).collect()
    })?;
    outcomes.extend(at_once(&mut peers, |peer| {
        let shared = rows.iter().filter(|row| row.shared && row.is_for(peer.family));
        shared.flat_map(|row| read_of_others(row, peer, &writers, site)).collect()
    })?);
    Ok(outcomes)
}

/// Runs `work` for each peer on its own thread.
fn at_once(peers: &mut [TablePeer], work: impl Fn(&mut TablePeer) -> Outcomes + Sync) -> Result<Outcomes, Fault> {
    let work = &work;
    let done = std::thread::scope(|scope| {
        let threads: Vec<_> = peers.iter_mut().map(|peer| scope.spawn(move || work(peer))).collect();
        threads.into_iter().map(std::thread::ScopedJoinHandle::join).collect::<Vec<_>>()
    });
    let mut all = Vec::new();
    for outcomes in done {
        all.extend(outcomes.map_err(|_| Fault::Failed("the thread of a peer panicked".to_owned()))?);
    }
    Ok(all)
}

fn outcome(row: &Row, peer: &mut TablePeer, served: &[i16], site: &TargetNodes) -> Outcome {
    if row.needs.is_some_and(|key| !served.contains(&key)) {
        return Outcome::NotServed;
    }
    let started = now();
    let outcome = match row.limit(peer.family) {
        Some(why) => Outcome::Limited(why.to_owned()),
        None => of(row.run(peer, site)),
    };
    if std::env::var_os("THALWEG_CONFORMANCE_VERBOSE").is_some() {
        let took = (now() - started).as_millis();
        let what = match &outcome {
            Outcome::Different(why) | Outcome::Limited(why) => why.as_str(),
            Outcome::Same | Outcome::NotServed => "ok",
        };
        println!("row {} by {} in {took} ms: {what}", row.name, peer.family);
    }
    outcome
}

fn of(ran: Result<(), Fault>) -> Outcome {
    match ran {
        Ok(()) => Outcome::Same,
        Err(Fault::Failed(why) | Fault::Skipped(why)) => Outcome::Different(why),
    }
}

fn read_of_others(row: &Row, reader: &mut TablePeer, writers: &[&'static str], site: &TargetNodes) -> Outcomes {
    let mut outcomes = Outcomes::new();
    let family = reader.family;
    let wrote = |writer: &&&str| **writer != family && row.is_for(writer) && row.limit(writer).is_none();
    for writer in writers.iter().filter(wrote) {
        let outcome = match row.limit(&format!("{family}<{writer}")) {
            Some(why) => Outcome::Limited(why.to_owned()),
            None => of(row.read_by(reader, writer, site)),
        };
        outcomes.push((format!("{} written by {writer}", row.name), family, outcome));
    }
    outcomes
}

fn folder() -> PathBuf {
    workspace().join("tests/conformance/table")
}

/// Parses the rows of all table files.
pub(crate) fn rows() -> Result<Vec<Row>, Fault> {
    let mut rows = Vec::new();
    for file in FILES {
        let path = folder().join(file);
        rows.extend(parse(&std::fs::read_to_string(&path).during(path.display())?).during(file)?);
    }
    Ok(rows)
}

fn record(scene: &ScenarioContext<'_>, plan: &Plan, node: &Node) -> Result<(), Fault> {
    if plan.kind != Kind::Kafka {
        return fail("expectations are recorded from Kafka: THALWEG_CONFORMANCE_TARGET=kafka");
    }
    let mut java = TablePeer::start("java", &node.address, &[], &scene.folder)?;
    for file in FILES {
        let path = folder().join(file);
        let mut rows = parse(&std::fs::read_to_string(&path).during(path.display())?).during(file)?;
        rows.iter_mut()
            .try_for_each(|row| row.record(&mut java, &TargetNodes::alone(&plan.data)).during(row.name.clone()))?;
        std::fs::write(&path, written(&rows)).during(path.display())?;
    }
    Ok(())
}
