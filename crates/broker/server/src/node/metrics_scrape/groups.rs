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
use types::{Offset, Timestamp};

/// Writes metrics for the groups that this node coordinates, for at most `max_partitions` partitions. Returns the lag
/// of the partitions that were included.
pub(super) async fn write_local_group_metrics(
    broker: &Arc<Broker>,
    max_partitions: usize,
    out: &mut PrometheusWriter,
) -> Vec<GroupPartitionLag> {
    let groups = lag::matching_groups(&broker.coordinators, |_| true);
    let mut partitions: Vec<GroupPartitionLag> = groups
        .iter()
        .flat_map(|(id, view)| lag::consumed_partitions(id, view))
        .take(max_partitions)
        .collect();

    // Exact record timestamps take too long to look up for all groups.
    lag::compute_lag(&broker.coordinators, &mut partitions, false).await;
    partitions.sort_by(|left, right| {
        (&left.group, &left.topic, left.partition).cmp(&(
            &right.group,
            &right.topic,
            right.partition,
        ))
    });

    write_group_metrics(broker, &groups, out);
    write_topic_metrics(&partitions, broker.context.clock.wall_time(), out);
    write_partition_lag("kafka_consumergroup_lag", &partitions, out);

    let committed_offsets = partitions.iter().map(|entry| {
        let offset = committed_offset(entry).unwrap_or(Offset::NONE.0);
        (lag_label_values(entry), offset)
    });
    out.write("kafka_consumergroup_current_offset", committed_offsets);

    partitions
}

/// Writes the per-partition lag again, under the metric name that the kminion monitoring tool uses. Call this after the
/// other group metrics have been written.
pub(super) fn write_kminion_lag(partitions: &[GroupPartitionLag], out: &mut PrometheusWriter) {
    write_partition_lag(
        "kminion_kafka_consumer_group_topic_partition_lag",
        partitions,
        out,
    );
}

/// Writes metric `name` for each partition whose lag is known.
fn write_partition_lag(name: &str, partitions: &[GroupPartitionLag], out: &mut PrometheusWriter) {
    let lags = partitions
        .iter()
        .filter_map(|entry| Some((lag_label_values(entry), entry.count.records?)));
    out.write(name, lags);
}

fn lag_label_values(entry: &GroupPartitionLag) -> [&dyn Display; 3] {
    [&entry.group, &entry.partition, &entry.topic]
}

/// Returns the committed offset, or `None` if it is negative. When kafkajs resets a group, it commits a negative value
/// to indicate where to start, and that value is not a real offset.
fn committed_offset(entry: &GroupPartitionLag) -> Option<i64> {
    entry.committed.filter(|offset| *offset >= 0)
}

/// Writes the member count, the protocol and the state of each group.
fn write_group_metrics(
    broker: &Broker,
    groups: &[(Arc<str>, GroupLagView)],
    out: &mut PrometheusWriter,
) {
    for name in [
        "kafka_consumergroup_members",
        "kminion_kafka_consumer_group_members",
    ] {
        let members = groups
            .iter()
            .map(|(id, view)| ([id as &dyn Display], view.members));
        out.write(name, members);
    }

    let info = groups.iter().map(|(id, view)| {
        let labels: [&dyn Display; 5] = [
            &broker.context.node_id,
            id,
            &view.protocol,
            &view.protocol_type,
            &view.state,
        ];
        (labels, 1)
    });
    out.write("kminion_kafka_consumer_group_info", info);
}

/// Writes sums by group and topic. A lag sum is written only if every partition's lag is known.
fn write_topic_metrics(
    partitions: &[GroupPartitionLag],
    now: Timestamp,
    out: &mut PrometheusWriter,
) {
    let mut sums_by_topic: BTreeMap<(&str, &str), TopicSums> = BTreeMap::new();
    for entry in partitions {
        let sums = sums_by_topic
            .entry((&entry.group, &entry.topic))
            .or_default();
        sums.total.add_partition(&entry.count, now);
        sums.committed_offsets += committed_offset(entry).unwrap_or(0) as f64;
    }

    type SumAccessor = fn(&TopicSums) -> Option<f64>;
    let lag_records: SumAccessor = TopicSums::lag_records;
    let offsets: SumAccessor = |sums| Some(sums.committed_offsets);
    let rows: [(&str, SumAccessor); 8] = [
        ("kafka_consumergroup_lag_sum", lag_records),
        ("kafka_consumergroup_current_offset_sum", offsets),
        ("kminion_kafka_consumer_group_topic_lag", lag_records),
        ("kminion_kafka_consumer_group_topic_offset_sum", offsets),
        ("thalweg_group_lag_records", lag_records),
        ("thalweg_group_lag_seconds", TopicSums::lag_seconds),
        ("thalweg_group_lost_records", |sums| {
            omit_zero(sums.total.deleted_unread_offsets)
        }),
        ("thalweg_group_records_in_transactions", |sums| {
            omit_zero(sums.total.unstable_offsets)
        }),
    ];

    for (name, value) in rows {
        let series = sums_by_topic.iter().filter_map(|((group, topic), sums)| {
            Some(([group as &dyn Display, topic], value(sums)?))
        });
        out.write(name, series);
    }
}

/// The sums over the partitions that one group consumes of one topic.
#[derive(Default)]
struct TopicSums {
    total: TotalLag,
    /// This sum is floating point, because clients can commit arbitrarily large offsets and an integer sum could
    /// overflow.
    committed_offsets: f64,
}

impl TopicSums {
    fn lag_records(&self) -> Option<f64> {
        if self.total.unreachable_partitions > 0 {
            return None;
        }
        Some(self.total.lag.records? as f64)
    }

    fn lag_seconds(&self) -> Option<f64> {
        if self.total.unreachable_partitions > 0 {
            return None;
        }
        Some(self.total.lag.time_lag_ms? as f64 / 1e3)
    }
}

fn omit_zero(count: u64) -> Option<f64> {
    (count > 0).then_some(count as f64)
}
