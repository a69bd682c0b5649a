//! SQL queries that run in the node. The node is killed while they work, and each must resume and count every record
//! exactly once.

use crate::Options;
use crate::cluster::{Blow, Cluster, Own, Reader};
use crate::node::{Node, Plan};
use crate::rng::Rng;
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::peers;
use conformance::process::{CLIENT_DEADLINE, Running, run, until};
use conformance::rig::ScenarioContext;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

/// The default number of kills.
const KILLS: u32 = 2;
/// The number of records before each kill. The next constant is the number of shops that they are spread over.
const SALES: u64 = 20_000;
const SHOPS: u64 = 7;
/// The number of records per leader change.
const ROUND: u64 = 2_000 * SHOPS;

pub(super) fn go_on(scene: &ScenarioContext<'_>, options: &Options) -> Result<(), Fault> {
    let (mut rng, port) = (Rng::new(options.seed), scene.port());
    let plan = Plan::new(&[scene.path("data")], &scene.path("node.log")).serving_sql(port);
    write_sales(scene, SALES)?;
    let sell = |node: &Node| {
        let mut command = Command::new(peers::thalweg()?);
        run(command.args(["produce", "-b", &node.address, "sales"]).arg(scene.path("sales")), CLIENT_DEADLINE)
    };
    let mut node = plan.start()?;
    ask(
        port,
        "/ksql",
        "CREATE STREAM sales (shop STRING) WITH (kafka_topic='sales', value_format='JSON', partitions=2);",
    )?;
    for query in 0..options.queries {
        ask(
            port,
            "/ksql",
            &format!("CREATE TABLE sold_{query} AS SELECT shop, COUNT(*) AS n FROM sales GROUP BY shop;"),
        )?;
    }
    let kills = options.kills.unwrap_or(KILLS);
    for kill in 0..u64::from(kills) {
        sell(&node)?;
        // Kill at a random point of the processing.
        let (wanted, late) = (SALES * kill + rng.below(SALES), || "the first query does not go on".to_owned());
        until(CLIENT_DEADLINE, late, || Ok(Some(sold(port, 0)?).filter(|sold| *sold >= wanted)))?;
        node.kill()?;
        node = plan.start()?;
    }
    sell(&node)?;
    let wanted = SALES * u64::from(kills + 1);
    for query in 0..options.queries {
        let few = || format!("query {query} does not get to {wanted} sales");
        let sold = until(CLIENT_DEADLINE, few, || Ok(Some(sold(port, query)?).filter(|sold| *sold >= wanted)))?;
        ensure(sold == wanted, || format!("query {query} has counted {sold} of {wanted} sales"))?;
    }
    node.stop()
}

/// Three nodes run one exactly-once `GROUP BY` while the leader of its input is stopped and killed in turn. The counts
/// must also become complete while the first node that stops is down, which needs replicas of every internal topic.
pub(super) fn leader_changes(scene: &ScenarioContext<'_>, options: &Options) -> Result<(), Fault> {
    let (mut rng, ports) = (Rng::new(options.seed), RefCell::new(Vec::new()));
    let mut cluster = Cluster::start_with(scene, Own::Process, None, |plan| {
        let port = scene.port();
        ports.borrow_mut().push(port);
        plan.started_with(&["--sql", &format!("127.0.0.1:{port}")])
    })?;
    let statements = "CREATE STREAM sales (shop STRING) WITH (kafka_topic='sales', value_format='JSON', partitions=3, replicas=3); \
        CREATE TABLE sold WITH (kafka_topic='sold', value_format='DELIMITED') AS SELECT shop, COUNT(*) AS n FROM sales GROUP BY shop;";
    ask(ports.borrow()[0], "/ksql", statements)?;
    write_sales(scene, ROUND)?;
    let mut results: Vec<Reader> = (0..3).map(|partition| Reader::new("sold", partition)).collect();
    let changes = options.kills.unwrap_or(KILLS);
    for (change, sent) in (0..changes).zip((ROUND..).step_by(ROUND as usize)) {
        let mut command = Command::new(peers::thalweg()?);
        command.args(["produce", "-b", &cluster.bootstrap(), "sales"]).arg(scene.path("sales"));
        let producer = Running::start(&mut command, &scene.path("producer.log"))?;
        await_count(&cluster, &mut results, sent - ROUND + rng.below(2), sent)?;
        let (leader, blow) =
            (cluster.leader("sales", rng.below(3) as i32)?, [Blow::Stop, Blow::Kill][change as usize % 2]);
        cluster.strike(leader, blow)?;
        results.iter_mut().for_each(Reader::hang_up);
        if change == 0 {
            await_count(&cluster, &mut results, sent, sent).during(format!("while node {leader} is down"))?;
        }
        cluster.revive()?;
        producer.await_end(CLIENT_DEADLINE)?;
        await_count(&cluster, &mut results, sent, sent)
            .during(format!("change {change}: {blow:?} of node {leader}"))?;
    }
    let stored = (0..3).map(|partition| {
        let mut input = Reader::new("sales", partition);
        input.read_all(&cluster, 0).map(|()| input.values.len() as u64)
    });
    let (stored, counts) = (stored.sum::<Result<u64, Fault>>()?, latest_counts(&cluster, &mut results)?);
    let is_exact = stored == u64::from(changes) * ROUND && counts.values().all(|count| *count == stored / SHOPS);
    ensure(is_exact, || format!("{stored} sales are counted as {counts:?}"))?;
    scene.figure(&format!("{changes} leader changes, {stored} sales counted once; seed {}", options.seed));
    cluster.stop()
}

/// Waits until at least `wanted` sales are counted. Fails if more than `sent` are.
fn await_count(cluster: &Cluster<'_>, results: &mut [Reader], wanted: u64, sent: u64) -> Result<(), Fault> {
    let total = std::cell::Cell::new(0);
    until(
        CLIENT_DEADLINE,
        || format!("only {} of {wanted} sales are counted", total.get()),
        || {
            total.set(latest_counts(cluster, results)?.values().sum());
            ensure(total.get() <= sent, || format!("{} sales are counted, but only {sent} were sent", total.get()))?;
            Ok((total.get() >= wanted).then_some(()))
        },
    )
}

/// Reads new results, and returns the latest committed count of each shop.
fn latest_counts(cluster: &Cluster<'_>, results: &mut [Reader]) -> Result<BTreeMap<String, u64>, Fault> {
    results.iter_mut().try_for_each(|reader| reader.read(cluster).map(drop))?;
    let rows = results.iter().flat_map(|reader| reader.keys.iter().zip(&reader.values));
    Ok(rows.map(|(shop, count)| (shop.clone(), count.parse().unwrap_or(u64::from(u32::MAX)))).collect())
}

fn write_sales(scene: &ScenarioContext<'_>, count: u64) -> Result<(), Fault> {
    let sales: String = (0..count).map(|sale| format!("{{\"SHOP\":\"{}\"}}\n", sale % SHOPS)).collect();
    std::fs::write(scene.path("sales"), sales).during("writing sales")
}

/// Returns the total that a query has counted.
fn sold(port: u16, query: u32) -> Result<u64, Fault> {
    let said = ask(port, "/query", &format!("SELECT n FROM sold_{query};"))?;
    let counts = said.split("\"columns\":[").skip(1);
    Ok(counts.filter_map(|rest| rest.split(']').next()?.parse::<u64>().ok()).sum())
}

/// Sends a statement to the node, as ksqlDB's clients do.
fn ask(port: u16, path: &str, statement: &str) -> Result<String, Fault> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).during("connecting to SQL")?;
    stream.set_read_timeout(Some(CLIENT_DEADLINE)).during(path)?;
    let body = format!("{{\"ksql\":\"{statement}\"}}");
    let head =
        format!("POST {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\nConnection: close\r\n");
    write!(stream, "{head}Content-Length: {}\r\n\r\n{body}", body.len()).during(path)?;
    let mut said = String::new();
    stream.read_to_string(&mut said).during(path)?;
    ensure(said.starts_with("HTTP/1.1 200"), || format!("{statement}: {said}"))?;
    Ok(said)
}
