//! Consumer group lag metrics, under the names used by kafka_exporter and kminion and under Thalweg's own. Lag is the
//! number of records that a `read_committed` consumer would still receive, not an offset difference.

use apis::Broker;
use consumer_lag::history::Sum;
use coordinator_runtime::lag;
use coordinator_runtime::lag::Place;
use group_coordinator::Reading;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use telemetry::Exposition;
use types::Timestamp;

/// Writes metrics for the groups that this node coordinates, covering at most `places_max` partitions. Returns the
/// partitions covered.
pub(super) async fn write(broker: &Arc<Broker>, places_max: usize, out: &mut Exposition) -> Vec<Place> {
    let groups = lag::groups(&broker.coordinators, |_| true);
    let all = groups.iter().flat_map(|(id, reading)| lag::places(id, reading));
    let mut places: Vec<Place> = all.take(places_max).collect();
    lag::count(&broker.coordinators, &mut places, false).await;
    places.sort_by(|one, other| {
        (&one.group, &one.topic, one.partition).cmp(&(&other.group, &other.topic, other.partition))
    });
    of_groups(broker, &groups, out);
    of_topics(&places, broker.context.clock.wall(), out);
    let lags = places.iter().filter_map(|place| Some((labels(place), place.count.records?)));
    out.write("kafka_consumergroup_lag", lags);
    let committed = places.iter().map(|place| (labels(place), committed(place).unwrap_or(-1)));
    out.write("kafka_consumergroup_current_offset", committed);
    places
}

/// Writes per-partition lag again under kminion's name. Called after the metrics that have only one name.
pub(super) fn write_again(places: &[Place], out: &mut Exposition) {
    let lags = places.iter().filter_map(|place| Some((labels(place), place.count.records?)));
    out.write("kminion_kafka_consumer_group_topic_partition_lag", lags);
}

fn labels(place: &Place) -> [&dyn Display; 3] {
    [&place.group, &place.partition, &place.topic]
}

/// Returns the committed offset. Ignores negative offsets, which kafkajs commits on a reset to indicate where to start.
fn committed(place: &Place) -> Option<i64> {
    place.committed.filter(|offset| *offset >= 0)
}

fn of_groups(broker: &Broker, groups: &[(Arc<str>, Reading)], out: &mut Exposition) {
    for name in ["kafka_consumergroup_members", "kminion_kafka_consumer_group_members"] {
        out.write(name, groups.iter().map(|(id, reading)| ([id as &dyn Display], reading.members)));
    }
    let info = groups.iter().map(|(id, reading)| {
        let Reading { protocol, protocol_type, state, .. } = reading;
        ([&broker.context.node_id as &dyn Display, id, protocol, protocol_type, state], 1)
    });
    out.write("kminion_kafka_consumer_group_info", info);
}

/// Writes sums by group and topic. A lag sum is written only if every partition's lag is known.
fn of_topics(places: &[Place], now: Timestamp, out: &mut Exposition) {
    let mut sums: BTreeMap<(&str, &str), (Sum, f64)> = BTreeMap::new();
    for place in places {
        let (sum, offsets) = sums.entry((&place.group, &place.topic)).or_default();
        sum.add(&place.count, now);
        // Clients can commit any offset, so an integer sum could overflow.
        *offsets += committed(place).unwrap_or(0) as f64;
    }
    type Value = fn(&(Sum, f64)) -> Option<f64>;
    let known: Value = |(sum, _)| sum.measure.records.filter(|_| sum.unreachable == 0).map(|records| records as f64);
    let offsets: Value = |(_, offsets)| Some(*offsets);
    let rows: [(&str, Value); 8] = [
        ("kafka_consumergroup_lag_sum", known),
        ("kafka_consumergroup_current_offset_sum", offsets),
        ("kminion_kafka_consumer_group_topic_lag", known),
        ("kminion_kafka_consumer_group_topic_offset_sum", offsets),
        ("thalweg_group_lag_records", known),
        ("thalweg_group_lag_seconds", |(sum, _)| {
            sum.measure.waiting_ms.filter(|_| sum.unreachable == 0).map(|waiting| waiting as f64 / 1e3)
        }),
        ("thalweg_group_lost_records", |(sum, _)| (sum.lost > 0).then_some(sum.lost as f64)),
        ("thalweg_group_records_in_transactions", |(sum, _)| {
            (sum.in_transactions > 0).then_some(sum.in_transactions as f64)
        }),
    ];
    for (name, value) in rows {
        let series =
            sums.iter().filter_map(|((group, topic), sums)| Some(([group as &dyn Display, topic], value(sums)?)));
        out.write(name, series);
    }
}
