//! Benchmarks a large number of small, idle queries.

use crate::node::BrokerAndEngine;
use client::{
    Client, Consumer, ConsumerOptions, Isolation, Producer, ProducerOptions, ProducerRecord, Start,
};
use std::time::Duration;
use thalweg_sql_server::Error;
use tokio::time::{Instant, sleep};

/// Number of statements per request.
const STATEMENTS_PER_REQUEST: usize = 50;
/// Time to wait after the last statement for all queries to become idle.
const IDLE_WAIT: Duration = Duration::from_secs(20);
/// Duration over which idle CPU time is measured.
const IDLE_MEASUREMENT_TIME: Duration = Duration::from_secs(15);

pub(crate) async fn run(binary: &str, count: usize) -> Result<(), Error> {
    let node = BrokerAndEngine::start(binary)?;
    let client = node.client().await?;
    node.execute(
        "CREATE STREAM sales (shop STRING KEY, n INT) WITH (KAFKA_TOPIC = 'sales', VALUE_FORMAT = 'JSON', PARTITIONS = 1);",
    )?;
    let producer = Producer::new(client.clone(), ProducerOptions::default()).await?;
    let sale = ProducerRecord {
        key: Some(b"ulm"),
        value: Some(b"{\"N\":1}"),
        ..ProducerRecord::default()
    };
    producer.send("sales", &sale).await?.wait().await?;
    println!(
        "first query: first result after {} ms",
        time_to_first_result(&node, &client, "first").await?
    );
    sleep(IDLE_WAIT).await;
    let (cpu, memory) = measure_idle(&node).await?;
    let threads = node.engine_thread_count();
    println!("1 query: {memory:.0} MiB, {threads} threads, {cpu:.1} % of a core when idle");
    let started = Instant::now();
    for first in (0..count).step_by(STATEMENTS_PER_REQUEST) {
        let numbers = first..count.min(first + STATEMENTS_PER_REQUEST);
        node.execute(&numbers.map(create_query_statement).collect::<String>())?;
    }
    println!(
        "started {count} queries in {:.1} s",
        started.elapsed().as_secs_f64()
    );
    println!(
        "one more query: first result after {} ms",
        time_to_first_result(&node, &client, "last").await?
    );
    sleep(IDLE_WAIT).await;
    let (cpu_then, memory_then) = measure_idle(&node).await?;
    println!(
        "{count} more queries: {memory_then:.0} MiB, {} threads, {cpu_then:.1} % of a core when idle; {:.0} KiB each",
        node.engine_thread_count(),
        (memory_then - memory) * 1024.0 / count as f64
    );
    Ok(())
}

/// Returns the statement that creates benchmark query `number`: a filter query if `number` is even, and a count query
/// if it is odd.
fn create_query_statement(number: usize) -> String {
    match number % 2 {
        0 => format!("CREATE STREAM some_{number} AS SELECT * FROM sales WHERE n = {number};"),
        _ => format!(
            "CREATE TABLE sold_{number} AS SELECT shop, COUNT(*) AS n FROM sales GROUP BY shop;"
        ),
    }
}

/// Starts a query and returns the milliseconds until its first result can be consumed.
async fn time_to_first_result(
    node: &BrokerAndEngine,
    client: &Client,
    name: &str,
) -> Result<u128, Error> {
    let started = Instant::now();
    node.execute(&format!(
        "CREATE TABLE {name} AS SELECT shop, COUNT(*) AS n FROM sales GROUP BY shop;"
    ))?;
    let options = ConsumerOptions {
        isolation: Isolation::ReadCommitted,
        ..ConsumerOptions::default()
    };
    let mut results = Consumer::new(client.clone(), options);
    results
        .assign(&name.to_uppercase(), 0, Start::Earliest)
        .await?;
    while results
        .poll()
        .await?
        .iter()
        .all(|records| records.bytes().is_empty())
    {}
    Ok(started.elapsed().as_millis())
}

/// Returns the idle engine's CPU usage in percent of one core, and its memory in MiB.
async fn measure_idle(node: &BrokerAndEngine) -> Result<(f64, f64), Error> {
    let (before, _) = node.resource_usage()?;
    sleep(IDLE_MEASUREMENT_TIME).await;
    let (after, memory) = node.resource_usage()?;
    Ok((
        (after - before) * 100.0 / IDLE_MEASUREMENT_TIME.as_secs_f64(),
        memory,
    ))
}
