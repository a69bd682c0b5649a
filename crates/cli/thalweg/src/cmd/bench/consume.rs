//! `thalweg bench consume`: the equivalent of `kafka-consumer-perf-test`.

use super::latencies::LatencyHistogram;
use crate::cmd::bench::report::BenchResult;
use cli_common::output::{Failure, ProgressReporter};
use client::{
    Client, Consumer, ConsumerOptions, Isolation, OffsetResetPolicy, PartitionRecords, Start,
};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::ops::Range;
use tokio::time::{Duration, Instant};

/// Reads all partitions up to their current end offsets, or until `records` records have been read.
pub(super) async fn run(
    client: Client,
    topic: &str,
    records: Option<u64>,
    timeout: Duration,
) -> Result<BenchResult, Failure> {
    let options = ConsumerOptions {
        offset_reset: OffsetResetPolicy::Earliest,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(client.clone(), options);

    let unread = assign_non_empty_partitions(&client, &mut consumer, topic).await?;
    if unread.is_empty() {
        return Err(Failure::msg(format!(
            "topic {topic} is empty; fill it with `thalweg bench produce {topic}`"
        )));
    }

    let available_records: u64 = unread
        .values()
        .map(|range| range.end.abs_diff(range.start))
        .sum();
    let limit = records.unwrap_or(u64::MAX);
    let mut latencies = LatencyHistogram::new();
    let mut progress = ProgressReporter::new("read", true).with_total(limit.min(available_records));
    let started = Instant::now();

    // The consumer becomes idle when every partition has reached its end offset and is unassigned.
    while progress.records < limit && !consumer.is_idle() {
        let poll_start = Instant::now();
        let Ok(polled) = consumer.poll_with_timeout(timeout).await else {
            return Err(Failure::msg(format!(
                "received no records from {topic} for {timeout:?}"
            )));
        };
        let polled = polled?;
        latencies.add(poll_start.elapsed());

        for fetched in polled {
            let (count, bytes) = count_records(&fetched, limit - progress.records)?;
            progress.add(count, bytes);

            if let Some(range) = unread.get(&fetched.partition)
                && fetched.next_offset() >= range.end
            {
                consumer.unassign(topic, fetched.partition);
            }
        }
    }
    let elapsed = started.elapsed();
    progress.finish();

    Ok(BenchResult {
        records: progress.records,
        bytes: progress.bytes,
        elapsed,
        latencies,
        latency_label: "fetch latency",
    })
}

/// Assigns each partition of `topic` that has records, from its start. Returns their offset ranges, by partition.
async fn assign_non_empty_partitions(
    client: &Client,
    consumer: &mut Consumer,
    topic: &str,
) -> Result<BTreeMap<i32, Range<i64>>, Failure> {
    let described = client.refresh_topic(topic, false).await?;

    let mut ranges = BTreeMap::new();
    for partition in described.partitions.iter().map(|state| state.partition) {
        let (start, end) = client
            .offset_range(topic, partition, Isolation::ReadUncommitted)
            .await?;
        if start < end {
            consumer.assign(topic, partition, Start::Earliest).await?;
            ranges.insert(partition, start..end);
        }
    }
    Ok(ranges)
}

/// Counts up to `limit` records. Returns their number, and the total size of their keys and values in bytes.
fn count_records(records: &PartitionRecords, limit: u64) -> Result<(u64, u64), Failure> {
    let mut count = 0;
    let mut bytes = 0;

    records.for_each(&mut |record| {
        if count == limit {
            return ControlFlow::Break(());
        }
        count += 1;
        bytes += record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len);
        ControlFlow::Continue(())
    })?;

    Ok((count, bytes as u64))
}
