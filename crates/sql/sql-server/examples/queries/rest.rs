//! Benchmarks a large number of small, idle queries.

use crate::node::Node;
use client::{Client, Consumer, ConsumerOptions, Isolation, Producer, ProducerOptions, ProducerRecord, Start};
use std::time::Duration;
use thalweg_sql_server::Error;
use tokio::time::{Instant, sleep};

/// Number of statements per request.
const TOGETHER: usize = 50;
/// Time to wait after the last statement for all queries to become idle.
const SETTLING: Duration = Duration::from_secs(20);
/// Duration over which idle CPU time is measured.
const RESTING: Duration = Duration::from_secs(15);

pub(crate) async fn run(program: &str, count: usize) -> Result<(), Error> {
    let node = Node::start(program)?;
    let client = node.client().await?;
    node.execute(
        "CREATE STREAM sales (shop STRING KEY, n INT) WITH (KAFKA_TOPIC = 'sales', VALUE_FORMAT = 'JSON', PARTITIONS = 1);",
    )?;
    let producer = Producer::new(client.clone(), ProducerOptions::default()).await?;
    let sale = ProducerRecord { key: Some(b"ulm"), value: Some(b"{\"N\":1}"), ..ProducerRecord::default() };
    producer.send("sales", &sale).await?.wait().await?;
    println!("the first result of the first query after {} ms", first_result(&node, &client, "first").await?);
    sleep(SETTLING).await;
    let (cpu, memory) = rest(&node).await?;
    let threads = node.threads();
    println!("1 query: {memory:.0} MiB, {threads} threads, {cpu:.1} % of a core at rest");
    let begun = Instant::now();
    for first in (0..count).step_by(TOGETHER) {
        let numbers = first..count.min(first + TOGETHER);
        node.execute(&numbers.map(statement).collect::<String>())?;
    }
    println!("{count} queries begun in {:.1} s", begun.elapsed().as_secs_f64());
    println!("the first result of another one after {} ms", first_result(&node, &client, "last").await?);
    sleep(SETTLING).await;
    let (cpu_then, memory_then) = rest(&node).await?;
    println!(
        "{count} queries more: {memory_then:.0} MiB, {} threads, {cpu_then:.1} % of a core at rest; {:.0} KiB each",
        node.threads(),
        (memory_then - memory) * 1024.0 / count as f64
    );
    Ok(())
}

/// Returns a statement that filters for even numbers and counts for odd ones.
fn statement(number: usize) -> String {
    match number % 2 {
        0 => format!("CREATE STREAM some_{number} AS SELECT * FROM sales WHERE n = {number};"),
        _ => format!("CREATE TABLE sold_{number} AS SELECT shop, COUNT(*) AS n FROM sales GROUP BY shop;"),
    }
}

/// Starts a query and returns the milliseconds until its first result can be consumed.
async fn first_result(node: &Node, client: &Client, name: &str) -> Result<u128, Error> {
    let begun = Instant::now();
    node.execute(&format!("CREATE TABLE {name} AS SELECT shop, COUNT(*) AS n FROM sales GROUP BY shop;"))?;
    let options = ConsumerOptions { isolation: Isolation::ReadCommitted, ..ConsumerOptions::default() };
    let mut results = Consumer::new(client.clone(), options);
    results.assign(&name.to_uppercase(), 0, Start::Earliest).await?;
    while results.poll().await?.iter().all(|records| records.bytes().is_empty()) {}
    Ok(begun.elapsed().as_millis())
}

/// Returns the idle engine's CPU usage in percent of one core, and its memory in MiB.
async fn rest(node: &Node) -> Result<(f64, f64), Error> {
    let (before, _) = node.usage()?;
    sleep(RESTING).await;
    let (after, memory) = node.usage()?;
    Ok(((after - before) * 100.0 / RESTING.as_secs_f64(), memory))
}
