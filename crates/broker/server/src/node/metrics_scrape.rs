//! Renders `/metrics` for a running node. The page has Thalweg's own metrics, as well as metrics under the names that
//! Kafka dashboards expect.
//!
//! Only counters are maintained continuously; everything else is computed at scrape time.

mod groups;
mod health;
mod mirrors;
mod process;

use apis::Broker;
use metadata::{MetadataImage, PartitionCondition, PartitionRegistration, TopicImage};
use std::fmt::Display;
use std::sync::Arc;
use telemetry::{
    Counter, Gauge, HardLimit, Metrics, PrometheusWriter, RequestKind, ServiceStatus, TopicTraffic,
};

/// Renders the metrics as text.
pub(crate) fn render_metrics(metrics: &Metrics) -> String {
    metrics.render(&|key| protocol::ApiKey::from_code(key).map(protocol::ApiKey::name))
}

/// Renders all metrics as text. Computing group lag may send requests to other nodes.
pub(crate) async fn render_all(broker: &Arc<Broker>, services: &[ServiceStatus]) -> String {
    update_gauges(broker);
    let image = broker.context.image();
    let series_max =
        usize::try_from(broker.context.config.get_i64("thalweg.metrics.series.max")).unwrap_or(0);
    let mut out = PrometheusWriter::new(series_max);
    process::write_process_metrics(&mut out);
    process::write_service_metrics(services, &mut out);
    health::write_health_metrics(broker, &mut out);
    write_node_metrics(broker, &image, &mut out);
    mirrors::write_mirror_metrics(broker, &image, &mut out);
    write_traffic_metrics(broker, &image, &mut out);
    let partition_lags = groups::write_local_group_metrics(broker, series_max, &mut out).await;
    write_partition_metrics(&leader_partitions(broker, &image), &mut out);
    groups::write_kminion_lag(&partition_lags, &mut out);
    for (metric, series) in &broker
        .client_telemetry
        .collect_series(broker.context.clock.monotonic())
    {
        out.write_client_metric(metric, series);
    }
    let (exported, left_out) = out.finish();
    set_gauge(&broker.context.metrics.omitted_series, left_out);
    // A maximum of zero turns these series off on purpose.
    broker.context.metrics.limits.record(
        HardLimit::MetricSeries,
        u64::from(left_out > 0 && series_max > 0),
    );
    render_metrics(&broker.context.metrics) + &exported
}

fn set_gauge(gauge: &Gauge, value: impl TryInto<i64>) {
    gauge.set(value.try_into().unwrap_or(i64::MAX));
}

/// Updates the node's gauges.
fn update_gauges(broker: &Broker) {
    let (metrics, partitions) = (
        &broker.context.metrics,
        broker.replica_manager.partitions.all(),
    );
    set_gauge(&metrics.partitions, partitions.len());
    set_gauge(
        &metrics.log_size_bytes,
        partitions
            .iter()
            .map(|partition| partition.size_bytes())
            .sum::<u64>(),
    );
    set_gauge(
        &metrics.offline_log_dirs,
        broker
            .replica_manager
            .log_dirs
            .iter()
            .filter(|dir| dir.is_offline())
            .count(),
    );
    set_gauge(
        &metrics.full_log_dirs,
        broker
            .replica_manager
            .log_dirs
            .iter()
            .filter(|dir| dir.space_budget.is_full())
            .count(),
    );
    let blocked = partitions
        .iter()
        .filter_map(|partition| partition.follower_blocking_tombstone_removal());
    set_gauge(
        &metrics.cleaner.tombstone_removal_blocked_partitions,
        blocked.count(),
    );
    broker.coordinators.groups.update_metrics();
    broker.coordinators.transactions.update_txn_metrics();
    broker.coordinators.share_states.update_share_metrics();
    broker.context.metrics.share_groups.sessions.set(
        i64::try_from(broker.coordinators.share_partitions.sessions().len()).unwrap_or(i64::MAX),
    );
    update_replica_gauges(broker);
    set_gauge(&metrics.fetch_sessions.sessions, broker.sessions.count());
    set_gauge(
        &metrics.fetch_sessions.cached_partitions,
        broker.sessions.cached_partitions(),
    );
    set_gauge(
        &metrics.replicas.damaged_replicas,
        broker.replica_manager.partitions.damaged_replicas().len(),
    );
    metrics
        .metadata_offset
        .set(broker.context.quorum.borrow_image().provenance().offset.0);
    set_gauge(&metrics.request_memory, broker.request_memory.used_bytes());
    set_gauge(
        &metrics.connections_awaiting_memory,
        broker.request_memory.waiter_count(),
    );
}

/// Returns the partitions that this node leads according to `image`, sorted by topic name and index.
fn led_partitions<'i>(
    broker: &'i Broker,
    image: &'i MetadataImage,
) -> impl Iterator<Item = (&'i TopicImage, i32, &'i PartitionRegistration)> {
    let node = &broker.context.node_id;
    image
        .topics()
        .partitions_on(std::slice::from_ref(node))
        .filter(move |(_, _, one)| one.leader == *node)
}

/// Counts this node's leaders and replicas. On the active controller, also updates the cluster-wide counts.
fn update_replica_gauges(broker: &Broker) {
    let (replicas, image) = (&broker.context.metrics.replicas, broker.context.image());
    let is_active = broker.context.controller.is_local();
    let offline = if is_active {
        image
            .topics()
            .partitions_in(PartitionCondition::Leaderless)
            .count()
    } else {
        0
    };
    let (mut led, mut under_replicated, mut short, mut lag) = (0, 0, 0, 0);
    for (topic, index, partition) in led_partitions(broker, &image) {
        led += 1;
        under_replicated += usize::from(partition.isr.len() < partition.replicas.len());
        if partition.replicas.len() > 1
            && let Some(partition) = broker.replica_manager.partitions.get(topic.id(), index)
        {
            let (is_short, behind) = partition.under_min_isr_and_max_lag();
            short += usize::from(is_short);
            lag = lag.max(behind);
        }
    }
    set_gauge(&replicas.leader_count, led);
    set_gauge(&replicas.under_replicated_partitions, under_replicated);
    set_gauge(&replicas.under_min_isr_partitions, short);
    set_gauge(&replicas.offline_partitions, offline);
    set_gauge(
        &replicas.fenced_brokers,
        image
            .brokers()
            .filter(|broker| is_active && broker.is_fenced())
            .count(),
    );
    replicas.lag_records.set(lag);
    replicas.active_controller.set(i64::from(is_active));
}

/// Writes node metrics, and cluster metrics if this node is the active controller.
fn write_node_metrics(broker: &Broker, image: &MetadataImage, out: &mut PrometheusWriter) {
    let (metrics, replicas) = (&broker.context.metrics, &broker.context.metrics.replicas);
    let is_active = replicas.active_controller.get() == 1;
    let brokers = image.brokers().filter(|broker| !broker.is_fenced()).count();
    out.write("kafka_brokers", is_active.then_some(([], brokers)));
    let this_broker = image
        .broker(broker.context.node_id)
        .and_then(|this_broker| this_broker.endpoint(&broker.context.inter_broker_listener));
    let address = this_broker.map(|(host, port)| format!("{host}:{port}"));
    out.write(
        "kafka_broker_info",
        address
            .iter()
            .map(|address| ([address as _, &broker.context.node_id as _], 1)),
    );
    for (name, gauge) in [
        (
            "kafka_controller_kafkacontroller_activecontrollercount",
            &replicas.active_controller,
        ),
        (
            "kafka_controller_kafkacontroller_offlinepartitionscount",
            &replicas.offline_partitions,
        ),
        (
            "kafka_log_logmanager_offlinelogdirectorycount",
            &metrics.offline_log_dirs,
        ),
        (
            "kafka_server_replicamanager_leadercount",
            &replicas.leader_count,
        ),
        (
            "kafka_server_replicamanager_partitioncount",
            &metrics.partitions,
        ),
        (
            "kafka_server_replicamanager_underreplicatedpartitions",
            &replicas.under_replicated_partitions,
        ),
        (
            "kafka_server_replicamanager_underminisrpartitioncount",
            &replicas.under_min_isr_partitions,
        ),
    ] {
        out.write(name, [([], gauge.get())]);
    }
}

/// Writes produce and fetch counters, in total and per topic. The totals include topics that have since been deleted.
fn write_traffic_metrics(broker: &Broker, image: &MetadataImage, out: &mut PrometheusWriter) {
    let topics = image.topics().iter().filter_map(|topic| {
        Some((
            topic.name(),
            broker
                .replica_manager
                .partitions
                .topic_traffic_stats(topic.id())?,
        ))
    });
    let topics: Vec<(&Arc<str>, Arc<TopicTraffic>)> = topics.collect();
    let metrics = &broker.context.metrics;
    type TrafficCounterAccessor = fn(&TopicTraffic) -> &Counter;
    let rows: [(&str, u64, TrafficCounterAccessor); 5] = [
        ("bytesin", metrics.produced_bytes.get(), |traffic| {
            &traffic.produced_bytes
        }),
        ("bytesout", metrics.fetched_bytes.get(), |traffic| {
            &traffic.fetched_bytes
        }),
        ("messagesin", metrics.produced_records.get(), |traffic| {
            &traffic.produced_records
        }),
        (
            "totalproducerequests",
            metrics.requests.count(RequestKind::PRODUCE),
            |traffic| &traffic.produced_batches,
        ),
        (
            "totalfetchrequests",
            metrics.requests.count(RequestKind::ConsumerFetch),
            |traffic| &traffic.fetches,
        ),
    ];
    for (name, all, count) in rows {
        let name = format!("kafka_server_brokertopicmetrics_{name}_total");
        out.write(&name, [([], all)]);
        out.write(
            &name,
            topics
                .iter()
                .map(|(topic, traffic)| ([topic as _], count(traffic).get())),
        );
    }
}

/// A partition that this node leads.
struct LeaderPartitionStats<'i> {
    topic: &'i str,
    index: i32,
    /// The topic's partition count.
    partition_count: usize,
    high_watermark: i64,
    log_start: i64,
    leader: i32,
    is_preferred: bool,
    replicas: usize,
    isr_size: usize,
    min_isr: usize,
    bytes: u64,
}

/// Returns the partitions that this node leads, sorted by topic and index.
fn leader_partitions<'i>(
    broker: &'i Broker,
    image: &'i MetadataImage,
) -> Vec<LeaderPartitionStats<'i>> {
    let mut led = Vec::new();
    for (topic, index, registration) in led_partitions(broker, image) {
        // Skip a partition whose log could not be opened. Another node will soon become its leader.
        let Some(partition) = broker.replica_manager.partitions.get(topic.id(), index) else {
            continue;
        };
        let view = partition.view(topic.id());
        led.push(LeaderPartitionStats {
            topic: topic.name(),
            index,
            partition_count: topic.partition_count(),
            high_watermark: view.high_watermark.0,
            log_start: view.log_start.0,
            leader: registration.leader.0,
            is_preferred: registration.replicas.first() == Some(&registration.leader),
            replicas: registration.replicas.len(),
            isr_size: registration.isr.len(),
            min_isr: partition
                .effective_min_isr()
                .min(registration.min_isr_cap()),
            bytes: partition.size_bytes(),
        });
    }
    led
}

fn write_partition_metrics(led: &[LeaderPartitionStats<'_>], out: &mut PrometheusWriter) {
    let first = led.iter().filter(|one| one.index == 0);
    out.write(
        "kafka_topic_partitions",
        first.map(|one| ([&one.topic as _], one.partition_count)),
    );
    type PartitionStatAccessor = fn(&LeaderPartitionStats<'_>) -> i64;
    let rows: [(&str, PartitionStatAccessor); 10] = [
        ("kafka_topic_partition_current_offset", |one| {
            one.high_watermark
        }),
        ("kafka_topic_partition_oldest_offset", |one| one.log_start),
        ("kafka_topic_partition_leader", |one| one.leader.into()),
        ("kafka_topic_partition_leader_is_preferred", |one| {
            one.is_preferred.into()
        }),
        ("kafka_topic_partition_replicas", |one| one.replicas as i64),
        ("kafka_topic_partition_in_sync_replica", |one| {
            one.isr_size as i64
        }),
        ("kafka_topic_partition_under_replicated_partition", |one| {
            (one.isr_size < one.replicas).into()
        }),
        ("kafka_cluster_partition_underminisr", |one| {
            (one.isr_size < one.min_isr).into()
        }),
        ("kafka_cluster_partition_atminisr", |one| {
            (one.isr_size == one.min_isr).into()
        }),
        ("kafka_log_log_size", |one| {
            i64::try_from(one.bytes).unwrap_or(i64::MAX)
        }),
    ];
    for (name, value) in rows {
        let series = led
            .iter()
            .map(|one| ([&one.index as &dyn Display, &one.topic as _], value(one)));
        out.write(name, series);
    }
}
