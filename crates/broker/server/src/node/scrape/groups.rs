//! How far groups are behind, under the names of kafka_exporter, of kminion, and our own: how many records a reader of
//! committed ones would still get, not a difference of offsets.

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

/// Writes what is known of the groups that this node coordinates, and looks at no more than `places_max` partitions.
/// Returns those that it has looked at.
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

/// Writes the lag of each partition once more, as kminion calls it: after all that has one name only.
pub(super) fn write_again(places: &[Place], out: &mut Exposition) {
    let lags = places.iter().filter_map(|place| Some((labels(place), place.count.records?)));
    out.write("kminion_kafka_consumer_group_topic_partition_lag", lags);
}

fn labels(place: &Place) -> [&dyn Display; 3] {
    [&place.group, &place.partition, &place.topic]
}

/// kafkajs resets a group with offsets below 0, which say where to begin.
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

/// The sums by group and topic. A sum of lags is only told when each of them is known.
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
