//! `thalweg bench latency`: the equivalent of `kafka-e2e-latency`.

use super::latencies::LatencyHistogram;
use super::produce::{random_letters, record_value};
use crate::cmd::bench::report::BenchResult;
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
    // Create the topic if it is missing, because the consumer is assigned before the first record is sent.
    client.refresh_topic(topic, true).await?;

    let mut consumer = Consumer::new(client, ConsumerOptions::default());
    let mut next_offset = consumer
        .assign(topic, MEASURED_PARTITION, Start::Latest)
        .await?;

    let text = random_letters(size);
    let mut latencies = LatencyHistogram::new();
    let progress = Progress::bar("measuring round trips", records as usize);
    let started = Instant::now();
    for number in 0..records {
        let send_time = Instant::now();
        let record = ProducerRecord {
            partition: Some(MEASURED_PARTITION),
            value: Some(record_value(&text, number, size)),
            timestamp_ms: Some(now_ms()),
            ..ProducerRecord::default()
        };
        let delivery = producer.send(topic, &record).await?;

        let read = consume_past(&mut consumer, topic, next_offset);
        let Ok(read) = tokio::time::timeout(timeout, read).await else {
            return Err(Failure::msg(format!(
                "timed out waiting to consume a record from {topic} after {timeout:?}"
            )));
        };
        read?;
        latencies.add(send_time.elapsed());

        // The latency ends when the record is consumed, so wait for the acknowledgement only now.
        next_offset = delivery.wait().await?.offset + 1;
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

/// Polls until the consumer has read the record at `offset`.
async fn consume_past(
    consumer: &mut Consumer,
    topic: &str,
    offset: i64,
) -> Result<(), client::Error> {
    while let Some(position) = consumer.position(topic, MEASURED_PARTITION)
        && position <= offset
    {
        consumer.poll().await?;
    }
    Ok(())
}
