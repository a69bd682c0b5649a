//! `thalweg bench latency`: the equivalent of `kafka-e2e-latency`.

use super::produce::random_letters;
use super::{BenchResult, LatencyHistogram};
use cli_common::output::Failure;
use cli_common::progress::Progress;
use cli_common::time::now_ms;
use client::{Client, Consumer, ConsumerOptions, Producer, ProducerOptions, ProducerRecord, Start};
use tokio::time::{Duration, Instant};

/// The partition used for the measurement.
const MEASURED_PARTITION: i32 = 0;

/// Sends records one at a time, waiting until each is consumed before sending the next.
pub(super) async fn run(
    client: Client,
    topic: &str,
    records: u64,
    size: usize,
) -> Result<BenchResult, Failure> {
    let options = ProducerOptions {
        linger: Duration::ZERO,
        ..ProducerOptions::default()
    };
    let timeout = client.options().api_timeout;
    let producer = Producer::new(client.clone(), options).await?;
    client.refresh_topic(topic, true).await?;
    let mut consumer = Consumer::new(client, ConsumerOptions::default());
    let mut next = consumer
        .assign(topic, MEASURED_PARTITION, Start::Latest)
        .await?;
    let (text, mut latencies) = (random_letters(size), LatencyHistogram::new());
    let progress = Progress::bar("measuring round trips", records as usize);
    let started = Instant::now();
    for number in 0..records {
        let at = Instant::now();
        let from = number as usize % (text.len() - size);
        let value = Some(&text[from..from + size]);
        let record = ProducerRecord {
            partition: Some(MEASURED_PARTITION),
            value,
            timestamp_ms: Some(now_ms()),
            ..ProducerRecord::default()
        };
        let delivery = producer.send(topic, &record).await?;
        let read = async {
            while consumer
                .position(topic, MEASURED_PARTITION)
                .is_some_and(|position| position <= next)
            {
                consumer.poll().await?;
            }
            Ok::<_, client::Error>(())
        };
        let read = tokio::time::timeout(timeout, read).await;
        read.map_err(|_| {
            Failure::msg(format!(
                "timed out waiting to consume a record from {topic} after {timeout:?}"
            ))
        })??;
        latencies.add(at.elapsed());
        next = delivery.wait().await?.offset + 1;
        progress.add(1);
    }
    Ok(BenchResult {
        records,
        bytes: records * size as u64,
        elapsed: started.elapsed(),
        latencies,
        latency_label: "end-to-end latency",
    })
}
