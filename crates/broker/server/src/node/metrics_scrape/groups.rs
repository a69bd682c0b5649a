//! Consumer group lag metrics. They are exported under Thalweg's own names, and under the names that the kafka_exporter
//! and kminion monitoring tools use.
//!
//! Lag is the number of records that a `read_committed` consumer would still receive, not an offset difference.

use apis::Broker;
use consumer_lag::history::TotalLag;
use coordinator_runtime::lag;
use coordinator_runtime::lag::GroupPartitionLag;
use group_coordinator::GroupLagView;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use telemetry::PrometheusWriter;
use types::Timestamp;

/// Writes metrics for the groups that this node coordinates, for at most `max_partitions` partitions. Returns the lag
/// of the partitions that were included.
pub(super) async fn write_local_group_metrics(
    broker: &Arc<Broker>,
    max_partitions: usize,
    out: &mut PrometheusWriter,
) -> Vec<GroupPartitionLag> {
    let groups = lag::matching_groups(&broker.coordinators, |_| true);
    let all = groups
        .iter()
        .flat_map(|(id, reading)| lag::consumed_partitions(id, reading));
    let mut partitions: Vec<GroupPartitionLag> = all.take(max_partitions).collect();
    lag::compute_lag(&broker.coordinators, &mut partitions, false).await;
    partitions.sort_by(|one, other| {
        (&one.group, &one.topic, one.partition).cmp(&(&other.group, &other.topic, other.partition))
    });
    write_group_metrics(broker, &groups, out);
    write_topic_metrics(&partitions, broker.context.clock.wall_time(), out);
    let lags = partitions
        .iter()
        .filter_map(|entry| Some((lag_label_values(entry), entry.count.records?)));
    out.write("kafka_consumergroup_lag", lags);
    let committed = partitions.iter().map(|entry| {
        (
            lag_label_values(entry),
            committed_offset(entry).unwrap_or(-1),
        )
    });
    out.write("kafka_consumergroup_current_offset", committed);
    partitions
}

/// Writes the per-partition lag again, under the metric name that the kminion monitoring tool uses. Call this after the
/// other group metrics have been written.
pub(super) fn write_kminion_lag(partitions: &[GroupPartitionLag], out: &mut PrometheusWriter) {
    let lags = partitions
        .iter()
        .filter_map(|entry| Some((lag_label_values(entry), entry.count.records?)));
    out.write("kminion_kafka_consumer_group_topic_partition_lag", lags);
}

fn lag_label_values(entry: &GroupPartitionLag) -> [&dyn Display; 3] {
    [&entry.group, &entry.partition, &entry.topic]
}

/// Returns the committed offset, or `None` if it is negative. When kafkajs resets a group, it commits a negative value
/// to indicate where to start, and that value is not a real offset.
fn committed_offset(entry: &GroupPartitionLag) -> Option<i64> {
    entry.committed.filter(|offset| *offset >= 0)
}

fn write_group_metrics(
    broker: &Broker,
    groups: &[(Arc<str>, GroupLagView)],
    out: &mut PrometheusWriter,
) {
    for name in [
        "kafka_consumergroup_members",
        "kminion_kafka_consumer_group_members",
    ] {
        out.write(
            name,
            groups
                .iter()
                .map(|(id, reading)| ([id as &dyn Display], reading.members)),
        );
    }
    let info = groups.iter().map(|(id, reading)| {
        let GroupLagView {
            protocol,
            protocol_type,
            state,
            ..
        } = reading;
        (
            [
                &broker.context.node_id as &dyn Display,
                id,
                protocol,
                protocol_type,
                state,
            ],
            1,
        )
    });
    out.write("kminion_kafka_consumer_group_info", info);
}

/// Writes sums by group and topic. A lag sum is written only if every partition's lag is known.
fn write_topic_metrics(
    partitions: &[GroupPartitionLag],
    now: Timestamp,
    out: &mut PrometheusWriter,
) {
    let mut sums: BTreeMap<(&str, &str), (TotalLag, f64)> = BTreeMap::new();
    for entry in partitions {
        let (sum, offsets) = sums.entry((&entry.group, &entry.topic)).or_default();
        sum.add_partition(&entry.count, now);
        // Sum as floating point, because clients can commit arbitrarily large offsets and an integer sum could
        // overflow.
        *offsets += committed_offset(entry).unwrap_or(0) as f64;
    }
    type LagValueAccessor = fn(&(TotalLag, f64)) -> Option<f64>;
    let known: LagValueAccessor = |(sum, _)| {
        sum.lag
            .records
            .filter(|_| sum.unreachable_partitions == 0)
            .map(|records| records as f64)
    };
    let offsets: LagValueAccessor = |(_, offsets)| Some(*offsets);
    let rows: [(&str, LagValueAccessor); 8] = [
        ("kafka_consumergroup_lag_sum", known),
        ("kafka_consumergroup_current_offset_sum", offsets),
        ("kminion_kafka_consumer_group_topic_lag", known),
        ("kminion_kafka_consumer_group_topic_offset_sum", offsets),
        ("thalweg_group_lag_records", known),
        ("thalweg_group_lag_seconds", |(sum, _)| {
            sum.lag
                .time_lag_ms
                .filter(|_| sum.unreachable_partitions == 0)
                .map(|waiting| waiting as f64 / 1e3)
        }),
        ("thalweg_group_lost_records", |(sum, _)| {
            (sum.deleted_unread_offsets > 0).then_some(sum.deleted_unread_offsets as f64)
        }),
        ("thalweg_group_records_in_transactions", |(sum, _)| {
            (sum.unstable_offsets > 0).then_some(sum.unstable_offsets as f64)
        }),
    ];
    for (name, value) in rows {
        let series = sums.iter().filter_map(|((group, topic), sums)| {
            Some(([group as &dyn Display, topic], value(sums)?))
        });
        out.write(name, series);
    }
}
