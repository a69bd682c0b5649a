//! `thalweg bench produce`: the equivalent of `kafka-producer-perf-test`.

use super::{Figures, Latencies};
use cli_common::output::{Failure, Progress};
use cli_common::time::now_millis;
use client::{Client, Delivery, Producer, ProducerOptions, ProducerRecord};
use std::collections::VecDeque;
use tokio::time::Instant;
use types::SeededRng;

/// Number of distinct start positions in the random text that record values are sliced from.
const TEXT_BYTES: usize = 64 * 1024;

pub(super) struct Load<'a> {
    pub(super) topic: &'a str,
    pub(super) records: u64,
    /// Size of each value in bytes.
    pub(super) size: usize,
    /// Records per second.
    pub(super) rate: Option<u64>,
}

/// The records of one batch, with the time each was handed to the producer.
struct SentBatch {
    last: Delivery,
    at: Vec<Instant>,
}

/// Returns `size + TEXT_BYTES` pseudo-random letters.
pub(super) fn letters(size: usize) -> Vec<u8> {
    let mut rng = SeededRng::new(1);
    (0..size + TEXT_BYTES).map(|_| b'A' + rng.below(26) as u8).collect()
}

pub(super) async fn run(client: Client, load: &Load<'_>, options: ProducerOptions) -> Result<Figures, Failure> {
    let turn_bytes = options.batch_bytes;
    let producer = Producer::new(client, options).await?;
    let text = letters(load.size);
    let (mut under_way, mut latencies) = (VecDeque::<SentBatch>::new(), Latencies::new());
    let mut progress = Progress::new("sent", true);
    let (begun, mut since_turn) = (Instant::now(), 0);
    for number in 0..load.records {
        if let Some(rate) = load.rate {
            let due = begun + std::time::Duration::from_secs_f64(number as f64 / rate as f64);
            if due > Instant::now() {
                tokio::time::sleep_until(due).await;
            }
        }
        let at = Instant::now();
        let from = number as usize % TEXT_BYTES;
        let value = Some(&text[from..from + load.size]);
        let record = ProducerRecord { value, timestamp_ms: now_millis(), ..ProducerRecord::default() };
        let delivery = producer.send(load.topic, &record).await?;
        match under_way.back_mut().filter(|batch| batch.last.is_with(&delivery)) {
            Some(batch) => batch.at.push(at),
            None => under_way.push_back(SentBatch { last: delivery, at: vec![at] }),
        }
        since_turn += load.size;
        if since_turn >= turn_bytes {
            // The producer runs on this thread, so yield to let it send.
            tokio::task::yield_now().await;
            progress.add((since_turn / load.size.max(1)) as u64, since_turn as u64);
            since_turn = 0;
            take_known(&mut under_way, &mut latencies)?;
        }
    }
    producer.flush().await?;
    let took = begun.elapsed();
    progress.end();
    take_known(&mut under_way, &mut latencies)?;
    let bytes = load.records * load.size as u64;
    Ok(Figures { records: load.records, bytes, took, latencies, of: "latency" })
}

/// Records the latencies of the oldest batches that have completed.
fn take_known(under_way: &mut VecDeque<SentBatch>, latencies: &mut Latencies) -> Result<(), Failure> {
    while let Some((fate, since)) = under_way.front().and_then(|batch| batch.last.known()) {
        fate?;
        let batch = under_way.pop_front().expect("the front batch was just checked");
        batch.at.iter().for_each(|at| latencies.add(since.saturating_duration_since(*at)));
    }
    Ok(())
}
