//! `thalweg bench produce`: the equivalent of `kafka-producer-perf-test`.

use super::{BenchResult, LatencyHistogram};
use cli_common::output::{Failure, ProgressReporter};
use cli_common::time::now_ms;
use client::{Client, Delivery, Producer, ProducerOptions, ProducerRecord};
use std::collections::VecDeque;
use tokio::time::Instant;
use types::SeededRng;

/// The number of distinct start positions for record values. Each value is a slice of one shared random text, and
/// starts at one of these positions.
const RANDOM_TEXT_BYTES: usize = 64 * 1024;

pub(super) struct ProduceWorkload<'a> {
    pub(super) topic: &'a str,
    pub(super) records: u64,
    /// Size of each value in bytes.
    pub(super) size: usize,
    /// Records per second.
    pub(super) rate: Option<u64>,
}

/// The send times of the records in one batch. A record's send time is when it was handed to the producer.
struct SentBatch {
    last_delivery: Delivery,
    send_times: Vec<Instant>,
}

/// Returns `size + RANDOM_TEXT_BYTES` pseudo-random letters.
pub(super) fn random_letters(size: usize) -> Vec<u8> {
    let mut rng = SeededRng::new(1);
    (0..size + RANDOM_TEXT_BYTES)
        .map(|_| b'A' + rng.below(26) as u8)
        .collect()
}

pub(super) async fn run(
    client: Client,
    load: &ProduceWorkload<'_>,
    options: ProducerOptions,
) -> Result<BenchResult, Failure> {
    let yield_bytes = options.batch_bytes;
    let producer = Producer::new(client, options).await?;
    let text = random_letters(load.size);
    let (mut in_flight, mut latencies) = (VecDeque::<SentBatch>::new(), LatencyHistogram::new());
    let mut progress = ProgressReporter::new("sent", true).with_total(load.records);
    let (started, mut bytes_since_yield) = (Instant::now(), 0);
    for number in 0..load.records {
        if let Some(rate) = load.rate {
            let due = started + std::time::Duration::from_secs_f64(number as f64 / rate as f64);
            if due > Instant::now() {
                tokio::time::sleep_until(due).await;
            }
        }
        let at = Instant::now();
        let from = number as usize % RANDOM_TEXT_BYTES;
        let value = Some(&text[from..from + load.size]);
        let record = ProducerRecord {
            value,
            timestamp_ms: Some(now_ms()),
            ..ProducerRecord::default()
        };
        let delivery = producer.send(load.topic, &record).await?;
        match in_flight
            .back_mut()
            .filter(|batch| batch.last_delivery.is_same_batch(&delivery))
        {
            Some(batch) => batch.send_times.push(at),
            None => in_flight.push_back(SentBatch {
                last_delivery: delivery,
                send_times: vec![at],
            }),
        }
        bytes_since_yield += load.size;
        if bytes_since_yield >= yield_bytes {
            // The producer's background task runs on this thread too, so yield to let it send the buffered records.
            tokio::task::yield_now().await;
            progress.add(
                (bytes_since_yield / load.size.max(1)) as u64,
                bytes_since_yield as u64,
            );
            bytes_since_yield = 0;
            record_completed(&mut in_flight, &mut latencies)?;
        }
    }
    producer.flush().await?;
    let elapsed = started.elapsed();
    progress.finish();
    record_completed(&mut in_flight, &mut latencies)?;
    let bytes = load.records * load.size as u64;
    Ok(BenchResult {
        records: load.records,
        bytes,
        elapsed,
        latencies,
        latency_label: "latency",
    })
}

/// Removes completed batches from the front of `in_flight` and adds the latencies of their records to `latencies`.
fn record_completed(
    in_flight: &mut VecDeque<SentBatch>,
    latencies: &mut LatencyHistogram,
) -> Result<(), Failure> {
    while let Some((result, since)) = in_flight
        .front()
        .and_then(|batch| batch.last_delivery.try_result())
    {
        result?;
        let batch = in_flight
            .pop_front()
            .expect("the front batch was just checked");
        batch
            .send_times
            .iter()
            .for_each(|at| latencies.add(since.saturating_duration_since(*at)));
    }
    Ok(())
}
