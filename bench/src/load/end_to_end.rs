//! Measures end-to-end latency from a producer to a waiting consumer. Records are sent either one at a time or on a
//! fixed schedule.
//!
//! With a fixed schedule, a record's latency is measured from its *intended* send time. If the broker stalls, the stall
//! therefore shows in the latency of every record that it delays, not only in that of the record in flight.

use super::consume::parse_fetch_response;
use super::stats::LoadStats;
use crate::connection::Connection;
use crate::wire::{batch, requests};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::process::now;
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

/// How long the producer waits before sending a record, so that the consumer's Fetch request reaches the broker first.
const FETCH_HEAD_START: Duration = Duration::from_micros(5);
/// The consumer's fetch size in bytes.
const FETCH_BYTES: i32 = 64 << 10;
/// A record that has not arrived within this time counts as lost.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The records to send and their destination.
pub struct LatencyLoadPlan<'a> {
    /// The topic. Only partition 0 is used, and nothing else writes to it.
    pub topic: &'a str,
    /// The acks setting: 1, or -1 for all.
    pub acks: i16,
    /// The size in bytes of each batch's single record.
    pub record: usize,
    /// The offset of the first record, which is the current log end offset.
    pub start: i64,
}

/// Sends one record at a time for `time`. Each is sent once the previous one is consumed and acknowledged.
pub fn run_sequential(address: &str, plan: &LatencyLoadPlan<'_>, time: Duration) -> Result<LoadStats, TestError> {
    let batch = batch::batch_with_record_count(1, plan.record);
    let mut produce = requests::produce_request(plan.topic, plan.acks, 0..1, &batch);
    let (mut producer, mut consumer) = (Connection::open(address)?, Connection::open(address)?);
    let mut counts = LoadStats::default();
    let (started, mut offset) = (now(), plan.start);
    while now() - started < time {
        consumer.send(&mut requests::fetch_request(plan.topic, 0, offset, FETCH_BYTES))?;
        spin_until(now() + FETCH_HEAD_START);
        let sent = now();
        producer.send(&mut produce)?;
        let arrived = loop {
            let next = read_fetch_response(&mut consumer, plan, offset)?;
            let arrived = now();
            if next > offset {
                ensure(next == offset + 1, || {
                    format!("expected one record at offset {offset}, but the next offset is {next}")
                })?;
                break arrived;
            }
            ensure(arrived - sent < DELIVERY_TIMEOUT, || format!("timed out waiting for record {offset}"))?;
            consumer.send(&mut requests::fetch_request(plan.topic, 0, offset, FETCH_BYTES))?;
        };
        read_produce_ack(&mut producer, plan)?;
        counts.record_request(batch.len(), arrived - sent);
        offset += 1;
    }
    Ok(counts)
}

/// Sends `count` records, one every `gap`, regardless of the broker's responses.
pub fn run_at_fixed_rate(
    address: &str,
    plan: &LatencyLoadPlan<'_>,
    count: u32,
    gap: Duration,
) -> Result<LoadStats, TestError> {
    let batch = batch::batch_with_record_count(1, plan.record);
    let mut confirmations = Connection::open(address)?;
    let mut sender = confirmations.send_half()?;
    let mut consumer = Connection::open(address)?;
    // Delay the first record so that the consumer is already waiting when it is sent.
    let first = now() + gap * 5;
    std::thread::scope(|scope| {
        let sending = scope.spawn(|| {
            // Linux lets a thread oversleep by its timer slack, which defaults to 50 us.
            rustix::thread::set_current_timer_slack(NonZeroU64::new(1)).context("setting the timer slack")?;
            let mut produce = requests::produce_request(plan.topic, plan.acks, 0..1, &batch);
            for index in 0..count {
                sleep_until(first + gap * index);
                sender.send(&mut produce)?;
            }
            Ok::<(), TestError>(())
        });
        let confirming = scope.spawn(|| (0..count).try_for_each(|_| read_produce_ack(&mut confirmations, plan)));
        let mut counts = LoadStats::default();
        let end = plan.start + i64::from(count);
        let mut offset = plan.start;
        while offset < end {
            consumer.send(&mut requests::fetch_request(plan.topic, 0, offset, FETCH_BYTES))?;
            let next = read_fetch_response(&mut consumer, plan, offset)?;
            let arrived = now();
            for index in offset - plan.start..next - plan.start {
                let scheduled_at = first + gap * u32::try_from(index).unwrap_or(u32::MAX);
                counts.record_request(batch.len(), arrived.saturating_duration_since(scheduled_at));
            }
            offset = next;
            let last = first + gap * count;
            ensure(arrived < last + DELIVERY_TIMEOUT, || format!("timed out waiting for record {offset}"))?;
        }
        for thread in [sending, confirming] {
            thread.join().map_err(|_| TestError::Failed("a sender's thread panicked".to_owned()))??;
        }
        Ok(counts)
    })
}

/// Reads a Fetch response, checks that each batch is intact, and returns the offset after its records.
fn read_fetch_response(consumer: &mut Connection, plan: &LatencyLoadPlan<'_>, offset: i64) -> Result<i64, TestError> {
    let found = parse_fetch_response(consumer.read_response()?, plan.topic)?;
    batch::for_each_batch(found.records, offset, |view| {
        ensure(view.has_valid_crc() && view.count == 1, || {
            format!("the batch at offset {} is corrupt or does not have exactly one record", view.base)
        })
    })
}

fn read_produce_ack(producer: &mut Connection, plan: &LatencyLoadPlan<'_>) -> Result<(), TestError> {
    let error_at = 4 + 4 + 2 + plan.topic.len() + 4 + 4;
    let error = producer.read_response()?.get(error_at..error_at + 2);
    ensure(error == Some(&[0, 0]), || format!("Produce returned error {error:?}"))
}

fn spin_until(time: Instant) {
    while now() < time {
        std::hint::spin_loop();
    }
}

#[expect(clippy::disallowed_methods, reason = "this load sends on a real-time schedule")]
fn sleep_until(time: Instant) {
    std::thread::sleep(time.saturating_duration_since(now()));
}
