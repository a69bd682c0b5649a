//! `thalweg bench consume`: the equivalent of `kafka-consumer-perf-test`.

use super::{BenchResult, LatencyHistogram};
use cli_common::output::{Failure, ProgressReporter};
use client::{Client, Consumer, ConsumerOptions, Isolation, OffsetResetPolicy, Start};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use tokio::time::{Duration, Instant};

/// Reads all partitions up to their current end offsets, or until `records` records have been read.
pub(super) async fn run(
    client: Client,
    topic: &str,
    records: Option<u64>,
    timeout: Duration,
) -> Result<BenchResult, Failure> {
    let described = client.refresh_topic(topic, false).await?;
    let options = ConsumerOptions {
        offset_reset: OffsetResetPolicy::Earliest,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(client.clone(), options);
    let (mut ends, mut total) = (BTreeMap::new(), 0);
    for partition in described
        .partitions
        .iter()
        .map(|partition| partition.partition)
    {
        let (start, end) = client
            .offset_range(topic, partition, Isolation::ReadUncommitted)
            .await?;
        if start < end {
            consumer.assign(topic, partition, Start::Earliest).await?;
            ends.insert(partition, end);
            total += end.abs_diff(start);
        }
    }
    if ends.is_empty() {
        return Err(Failure::msg(format!(
            "topic {topic} is empty; fill it with `thalweg bench produce {topic}`"
        )));
    }
    let (mut left, mut latencies) = (records.unwrap_or(u64::MAX), LatencyHistogram::new());
    let mut progress = ProgressReporter::new("read", true).with_total(left.min(total));
    let started = Instant::now();
    while left > 0 && !consumer.is_idle() {
        let poll_start = Instant::now();
        let polled = consumer.poll_with_timeout(timeout).await;
        let polled = polled.map_err(|_| {
            Failure::msg(format!("received no records from {topic} for {timeout:?}"))
        })??;
        latencies.add(poll_start.elapsed());
        for records in polled {
            let (mut count, mut bytes) = (0, 0);
            records.for_each(&mut |record| {
                if left == 0 {
                    return ControlFlow::Break(());
                }
                left -= 1;
                count += 1;
                bytes += record.key.map_or(0, <[u8]>::len) + record.value.map_or(0, <[u8]>::len);
                ControlFlow::Continue(())
            })?;
            progress.add(count, bytes as u64);
            if ends
                .get(&records.partition)
                .is_some_and(|end| records.next_offset() >= *end)
            {
                consumer.unassign(topic, records.partition);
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
