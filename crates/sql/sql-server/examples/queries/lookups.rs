//! Benchmarks key lookups in a table that is being updated.

use crate::node::{BrokerAndEngine, error_with_context, message_error};
use client::{Producer, ProducerOptions, ProducerRecord};
use std::time::Duration;
use thalweg_sql_server::Error;
use tokio::time::{Instant, interval};

const KEY_COUNT: u64 = 10_000;
/// Number of table updates that the benchmark sends every 10 ms.
const UPDATES_PER_TICK: u64 = 100;
const TICK_INTERVAL: Duration = Duration::from_millis(10);
/// Warm-up time before the first lookup. Updates continue during the lookups.
const WARM_UP_DURATION: Duration = Duration::from_secs(5);
const LOOKUP_COUNT: usize = 10_000;
/// Pause between lookups.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(1);

pub(crate) async fn run(binary: &str) -> Result<(), Error> {
    let node = BrokerAndEngine::start(binary)?;
    node.execute(
        "CREATE STREAM sales (shop STRING KEY, n INT) WITH (KAFKA_TOPIC = 'sales', VALUE_FORMAT = 'JSON', PARTITIONS = 1);
         CREATE TABLE sold AS SELECT shop, SUM(n) AS n, COUNT(*) AS sales FROM sales GROUP BY shop;",
    )?;
    let producer = Producer::new(node.client().await?, ProducerOptions::default()).await?;
    let mut postgres = node.connect_postgres()?;
    let started = Instant::now();
    let (result_tx, mut result_rx) = tokio::sync::oneshot::channel();
    // Use a separate thread, so that delays in sending updates do not affect the measured latency.
    #[expect(
        clippy::disallowed_methods,
        reason = "the lookup client runs on its own thread"
    )]
    let lookup_thread = std::thread::spawn(move || {
        std::thread::sleep(WARM_UP_DURATION);
        let _ = result_tx.send(run_lookups(&mut postgres));
    });
    let (mut paces, mut sent) = (interval(TICK_INTERVAL), 0);
    let times = loop {
        tokio::select! {
            _ = paces.tick() => {
                for _ in 0..UPDATES_PER_TICK {
                    let (key, value) = (format!("shop-{}", sent * 7_919 % KEY_COUNT), format!("{{\"N\":{}}}", sent % 10));
                    let record = ProducerRecord { key: Some(key.as_bytes()), value: Some(value.as_bytes()), ..ProducerRecord::default() };
                    producer.send("sales", &record).await?;
                    sent += 1;
                }
            }
            times = &mut result_rx => break times.map_err(|_| message_error("the lookup thread returned no result"))??,
        }
    };
    lookup_thread
        .join()
        .map_err(|_| message_error("the lookup thread panicked"))?;
    let rate = sent as f64 / started.elapsed().as_secs_f64();
    let at = |share: usize| times[(times.len() - 1) * share / 1000];
    println!(
        "{} lookups during {rate:.0} updates/s: median {} us, p99 {} us, p99.9 {} us",
        times.len(),
        at(500),
        at(990),
        at(999)
    );
    Ok(())
}

/// Runs the lookups and returns their latencies in microseconds, sorted.
#[expect(
    clippy::disallowed_methods,
    reason = "the lookup client runs on its own thread"
)]
fn run_lookups(postgres: &mut crate::node::PostgresConnection) -> Result<Vec<u128>, Error> {
    let mut times = Vec::with_capacity(LOOKUP_COUNT);
    for number in 0..LOOKUP_COUNT as u64 {
        let query = format!(
            "SELECT * FROM sold WHERE shop = 'shop-{}'",
            number * 31 % KEY_COUNT
        );
        let started = std::time::Instant::now();
        let rows = postgres.query(&query)?;
        times.push(started.elapsed().as_micros());
        if rows != 1 {
            return Err(error_with_context(&query, format!("{rows} rows")));
        }
        std::thread::sleep(LOOKUP_INTERVAL);
    }
    times.sort_unstable();
    Ok(times)
}
