//! Crash tests for SQL queries that run inside the node. The node is killed while the queries are running, and each
//! query must resume and count every record exactly once.

use crate::Options;
use crate::cluster::{Cluster, NodeFault, NodeIsolation, ReadCommittedConsumer};
use crate::node::{LaunchConfig, Node};
use crate::rng::Rng;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, poll_until, run};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

/// The default number of kills.
const DEFAULT_KILL_COUNT: u32 = 2;
/// The number of sale records produced before each kill. They are spread over [`SHOP_COUNT`] shops.
const SALES_PER_KILL: u64 = 20_000;
const SHOP_COUNT: u64 = 7;
/// The number of records per leader change.
const RECORDS_PER_LEADER_CHANGE: u64 = 2_000 * SHOP_COUNT;

pub(super) fn queries_resume_after_kill(
    context: &ScenarioContext<'_>,
    options: &Options,
) -> Result<(), TestError> {
    let (mut rng, port) = (Rng::new(options.seed), context.reserve_port());
    let plan =
        LaunchConfig::new(&[context.path("data")], &context.path("node.log")).with_sql_port(port);
    write_sales(context, SALES_PER_KILL)?;
    let sell = |node: &Node| {
        let mut command = Command::new(external_tools::thalweg_binary()?);
        run(
            command
                .args(["produce", "-b", &node.address, "sales"])
                .arg(context.path("sales")),
            CLIENT_DEADLINE,
        )
    };
    let mut node = plan.start()?;
    send_statement(
        port,
        "/ksql",
        "CREATE STREAM sales (shop STRING) WITH (kafka_topic='sales', value_format='JSON', partitions=2);",
    )?;
    for query in 0..options.queries {
        send_statement(
            port,
            "/ksql",
            &format!(
                "CREATE TABLE sold_{query} AS SELECT shop, COUNT(*) AS n FROM sales GROUP BY shop;"
            ),
        )?;
    }
    let kills = options.kill_count.unwrap_or(DEFAULT_KILL_COUNT);
    for kill in 0..u64::from(kills) {
        sell(&node)?;
        // Kill at a random point of the processing.
        let (expected, late) = (SALES_PER_KILL * kill + rng.below(SALES_PER_KILL), || {
            "the first query makes no progress".to_owned()
        });
        poll_until(CLIENT_DEADLINE, late, || {
            Ok(Some(total_sold(port, 0)?).filter(|sold| *sold >= expected))
        })?;
        node.kill()?;
        node = plan.start()?;
    }
    sell(&node)?;
    let expected = SALES_PER_KILL * u64::from(kills + 1);
    for query in 0..options.queries {
        let few = || format!("query {query} did not reach {expected} sales");
        let sold = poll_until(CLIENT_DEADLINE, few, || {
            Ok(Some(total_sold(port, query)?).filter(|sold| *sold >= expected))
        })?;
        ensure(sold == expected, || {
            format!("query {query} has counted {sold} of {expected} sales")
        })?;
    }
    node.stop()
}

/// Runs an exactly-once `GROUP BY` query on three nodes, while the leader of its input partition is alternately shut
/// down and killed. The query must also finish counting while the first node that was shut down is still down. This
/// only works if every internal topic is replicated.
pub(super) fn query_survives_leader_changes(
    context: &ScenarioContext<'_>,
    options: &Options,
) -> Result<(), TestError> {
    let (mut rng, ports) = (Rng::new(options.seed), RefCell::new(Vec::new()));
    let mut cluster = Cluster::start_with(context, NodeIsolation::Process, None, |plan| {
        let port = context.reserve_port();
        ports.borrow_mut().push(port);
        plan.with_args(&["--sql", &format!("127.0.0.1:{port}")])
    })?;
    let statements = "CREATE STREAM sales (shop STRING) WITH (kafka_topic='sales', value_format='JSON', partitions=3, replicas=3); \
        CREATE TABLE sold WITH (kafka_topic='sold', value_format='DELIMITED') AS SELECT shop, COUNT(*) AS n FROM sales GROUP BY shop;";
    send_statement(ports.borrow()[0], "/ksql", statements)?;
    write_sales(context, RECORDS_PER_LEADER_CHANGE)?;
    let mut results: Vec<ReadCommittedConsumer> = (0..3)
        .map(|partition| ReadCommittedConsumer::new("sold", partition))
        .collect();
    let changes = options.kill_count.unwrap_or(DEFAULT_KILL_COUNT);
    for (change, sent) in
        (0..changes).zip((RECORDS_PER_LEADER_CHANGE..).step_by(RECORDS_PER_LEADER_CHANGE as usize))
    {
        let mut command = Command::new(external_tools::thalweg_binary()?);
        command
            .args(["produce", "-b", &cluster.bootstrap_servers(), "sales"])
            .arg(context.path("sales"));
        let producer = ChildProcess::start(&mut command, &context.path("producer.log"))?;
        await_count(
            &cluster,
            &mut results,
            sent - RECORDS_PER_LEADER_CHANGE + rng.below(2),
            sent,
        )?;
        let (leader, fault) = (
            cluster.leader("sales", rng.below(3) as i32)?,
            [NodeFault::Terminate, NodeFault::Kill][change as usize % 2],
        );
        cluster.inject_fault(leader, fault)?;
        results
            .iter_mut()
            .for_each(ReadCommittedConsumer::disconnect);
        if change == 0 {
            await_count(&cluster, &mut results, sent, sent)
                .context(format!("while node {leader} is down"))?;
        }
        cluster.recover_all()?;
        producer.await_exit(CLIENT_DEADLINE)?;
        await_count(&cluster, &mut results, sent, sent)
            .context(format!("change {change}: {fault:?} of node {leader}"))?;
    }
    let stored = (0..3).map(|partition| {
        let mut input = ReadCommittedConsumer::new("sales", partition);
        input
            .read_all(&cluster, 0)
            .map(|()| input.values.len() as u64)
    });
    let (stored, counts) = (
        stored.sum::<Result<u64, TestError>>()?,
        latest_counts(&cluster, &mut results)?,
    );
    let is_exact = stored == u64::from(changes) * RECORDS_PER_LEADER_CHANGE
        && counts.values().all(|count| *count == stored / SHOP_COUNT);
    ensure(is_exact, || {
        format!("{stored} sales are counted as {counts:?}")
    })?;
    context.report_measurement(&format!(
        "{changes} leader changes, {stored} sales counted once; seed {}",
        options.seed
    ));
    cluster.stop()
}

/// Waits until at least `expected` sales are counted. Fails if more than `sent` are.
fn await_count(
    cluster: &Cluster<'_>,
    results: &mut [ReadCommittedConsumer],
    expected: u64,
    sent: u64,
) -> Result<(), TestError> {
    let total = std::cell::Cell::new(0);
    poll_until(
        CLIENT_DEADLINE,
        || format!("only {} of {expected} sales are counted", total.get()),
        || {
            total.set(latest_counts(cluster, results)?.values().sum());
            ensure(total.get() <= sent, || {
                format!(
                    "{} sales are counted, but only {sent} were sent",
                    total.get()
                )
            })?;
            Ok((total.get() >= expected).then_some(()))
        },
    )
}

/// Reads new results, and returns the latest committed count of each shop.
fn latest_counts(
    cluster: &Cluster<'_>,
    results: &mut [ReadCommittedConsumer],
) -> Result<BTreeMap<String, u64>, TestError> {
    results
        .iter_mut()
        .try_for_each(|reader| reader.read(cluster).map(drop))?;
    let rows = results
        .iter()
        .flat_map(|reader| reader.keys.iter().zip(&reader.values));
    Ok(rows
        .map(|(shop, count)| (shop.clone(), count.parse().unwrap_or(u64::from(u32::MAX))))
        .collect())
}

fn write_sales(context: &ScenarioContext<'_>, count: u64) -> Result<(), TestError> {
    let sales: String = (0..count)
        .map(|sale| format!("{{\"SHOP\":\"{}\"}}\n", sale % SHOP_COUNT))
        .collect();
    std::fs::write(context.path("sales"), sales).context("writing sales")
}

/// Returns the total that a query has counted.
fn total_sold(port: u16, query: u32) -> Result<u64, TestError> {
    let response = send_statement(port, "/query", &format!("SELECT n FROM sold_{query};"))?;
    let counts = response.split("\"columns\":[").skip(1);
    Ok(counts
        .filter_map(|rest| rest.split(']').next()?.parse::<u64>().ok())
        .sum())
}

/// Sends a statement to the node, as ksqlDB's clients do.
fn send_statement(port: u16, path: &str, statement: &str) -> Result<String, TestError> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).context("connecting to SQL")?;
    stream
        .set_read_timeout(Some(CLIENT_DEADLINE))
        .context(path)?;
    let body = format!("{{\"ksql\":\"{statement}\"}}");
    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\nConnection: close\r\n"
    );
    write!(stream, "{head}Content-Length: {}\r\n\r\n{body}", body.len()).context(path)?;
    let mut response = String::new();
    stream.read_to_string(&mut response).context(path)?;
    ensure(response.starts_with("HTTP/1.1 200"), || {
        format!("{statement}: {response}")
    })?;
    Ok(response)
}
