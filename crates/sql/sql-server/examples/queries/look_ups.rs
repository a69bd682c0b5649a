//! Benchmarks key lookups in a table that is being updated.

use crate::node::{Node, failed, said};
use client::{Producer, ProducerOptions, ProducerRecord};
use std::time::Duration;
use thalweg_sql_server::Error;
use tokio::time::{Instant, interval};

const KEYS: u64 = 10_000;
/// Number of updates sent every 10 ms.
const TOGETHER: u64 = 100;
const PACE: Duration = Duration::from_millis(10);
/// Warm-up time before the first lookup. Updates continue during the lookups.
const BEFORE: Duration = Duration::from_secs(5);
const LOOK_UPS: usize = 10_000;
/// Pause between lookups.
const PAUSE: Duration = Duration::from_millis(1);

pub(crate) async fn run(program: &str) -> Result<(), Error> {
    let node = Node::start(program)?;
    node.execute(
        "CREATE STREAM sales (shop STRING KEY, n INT) WITH (KAFKA_TOPIC = 'sales', VALUE_FORMAT = 'JSON', PARTITIONS = 1);
         CREATE TABLE sold AS SELECT shop, SUM(n) AS n, COUNT(*) AS sales FROM sales GROUP BY shop;",
    )?;
    let producer = Producer::new(node.client().await?, ProducerOptions::default()).await?;
    let mut postgres = node.postgres()?;
    let begun = Instant::now();
    let (asked, mut answers) = tokio::sync::oneshot::channel();
    // Use a separate thread, so that delays in sending updates do not affect the measured latency.
    #[expect(clippy::disallowed_methods, reason = "a client of its own")]
    let asking = std::thread::spawn(move || {
        std::thread::sleep(BEFORE);
        let _ = asked.send(ask(&mut postgres));
    });
    let (mut paces, mut sent) = (interval(PACE), 0);
    let times = loop {
        tokio::select! {
            _ = paces.tick() => {
                for _ in 0..TOGETHER {
                    let (key, value) = (format!("shop-{}", sent * 7_919 % KEYS), format!("{{\"N\":{}}}", sent % 10));
                    let record = ProducerRecord { key: Some(key.as_bytes()), value: Some(value.as_bytes()), ..ProducerRecord::default() };
                    producer.send("sales", &record).await?;
                    sent += 1;
                }
            }
            times = &mut answers => break times.map_err(|_| said("nobody has asked"))??,
        }
    };
    asking.join().map_err(|_| said("the one who asks has panicked"))?;
    let rate = sent as f64 / begun.elapsed().as_secs_f64();
    let at = |share: usize| times[(times.len() - 1) * share / 1000];
    println!(
        "{} look-ups beside {rate:.0} updates a second: median {} us, p99 {} us, p99.9 {} us",
        times.len(),
        at(500),
        at(990),
        at(999)
    );
    Ok(())
}

/// Runs the lookups and returns their latencies in microseconds, sorted.
#[expect(clippy::disallowed_methods, reason = "a client of its own")]
fn ask(postgres: &mut crate::node::Postgres) -> Result<Vec<u128>, Error> {
    let mut times = Vec::with_capacity(LOOK_UPS);
    for number in 0..LOOK_UPS as u64 {
        let query = format!("SELECT * FROM sold WHERE shop = 'shop-{}'", number * 31 % KEYS);
        let begun = std::time::Instant::now();
        let rows = postgres.ask(&query)?;
        times.push(begun.elapsed().as_micros());
        if rows != 1 {
            return Err(failed(&query, format!("{rows} rows")));
        }
        std::thread::sleep(PAUSE);
    }
    times.sort_unstable();
    Ok(times)
}
