//! `thalweg bench produce`: the equivalent of `kafka-producer-perf-test`.

use super::latencies::LatencyHistogram;
use crate::cmd::bench::report::BenchResult;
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

/// Returns the value of record `number`, given `text` from [`random_letters`] for the same `size`. Each value is
/// another window into that text, so records differ without being generated one by one.
pub(super) fn record_value(text: &[u8], number: u64, size: usize) -> &[u8] {
    let start = number as usize % RANDOM_TEXT_BYTES;
    &text[start..start + size]
}

/// Returns `size + RANDOM_TEXT_BYTES` pseudo-random letters.
pub(super) fn random_letters(size: usize) -> Vec<u8> {
    let mut rng = SeededRng::new(1);
    (0..size + RANDOM_TEXT_BYTES)
        .map(|_| b'A' + rng.below(26) as u8)
        .collect()
}

/// Sends the records of `load`, at its rate if it has one, and measures the time until each is acknowledged.
pub(super) async fn run(
    client: Client,
    load: &ProduceWorkload<'_>,
    options: ProducerOptions,
) -> Result<BenchResult, Failure> {
    let yield_bytes = options.batch_bytes;
    let producer = Producer::new(client, options).await?;
    let text = random_letters(load.size);

    let mut in_flight = VecDeque::new();
    let mut latencies = LatencyHistogram::new();
    let mut progress = ProgressReporter::new("sent", true).with_total(load.records);
    let mut bytes_since_yield = 0;
    let started = Instant::now();

    for number in 0..load.records {
        if let Some(rate) = load.rate {
            wait_until_due(started, number, rate).await;
        }

        let send_time = Instant::now();
        let record = ProducerRecord {
            value: Some(record_value(&text, number, load.size)),
            timestamp_ms: Some(now_ms()),
            ..ProducerRecord::default()
        };
        let delivery = producer.send(load.topic, &record).await?;
        record_sent(&mut in_flight, delivery, send_time);

        bytes_since_yield += load.size;
        if bytes_since_yield >= yield_bytes {
            // The producer's background task runs on this thread too, so yield to let it send the buffered records.
            tokio::task::yield_now().await;
            let records_since_yield = bytes_since_yield / load.size.max(1);
            progress.add(records_since_yield as u64, bytes_since_yield as u64);
            bytes_since_yield = 0;
            record_completed(&mut in_flight, &mut latencies)?;
        }
    }

    producer.flush().await?;
    let elapsed = started.elapsed();
    progress.finish();
    record_completed(&mut in_flight, &mut latencies)?;

    Ok(BenchResult {
        records: load.records,
        bytes: load.records * load.size as u64,
        elapsed,
        latencies,
        latency_label: "latency",
    })
}

/// Waits until the record with the index `number` is due at `rate` records per second.
async fn wait_until_due(started: Instant, number: u64, rate: u64) {
    let due = started + std::time::Duration::from_secs_f64(number as f64 / rate as f64);
    if due > Instant::now() {
        tokio::time::sleep_until(due).await;
    }
}

/// Adds a record to the last batch in `in_flight` if it belongs to that batch, and otherwise starts a new one.
fn record_sent(in_flight: &mut VecDeque<SentBatch>, delivery: Delivery, send_time: Instant) {
    match in_flight.back_mut() {
        Some(batch) if batch.last_delivery.is_same_batch(&delivery) => {
            batch.send_times.push(send_time)
        }
        _ => in_flight.push_back(SentBatch {
            last_delivery: delivery,
            send_times: vec![send_time],
        }),
    }
}

/// Removes completed batches from the front of `in_flight` and adds the latencies of their records to `latencies`.
fn record_completed(
    in_flight: &mut VecDeque<SentBatch>,
    latencies: &mut LatencyHistogram,
) -> Result<(), Failure> {
    while let Some(batch) = in_flight.front()
        && let Some((result, completed_at)) = batch.last_delivery.try_result()
    {
        result?;

        for send_time in &batch.send_times {
            latencies.add(completed_at.saturating_duration_since(*send_time));
        }
        in_flight.pop_front();
    }
    Ok(())
}
