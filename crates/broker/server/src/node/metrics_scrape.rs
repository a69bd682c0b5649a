//! Renders `/metrics` for a running node. The page has Thalweg's own metrics, as well as metrics under the names that
//! Kafka dashboards expect.
//!
//! Only counters are maintained continuously; everything else is computed at scrape time.

mod groups;
mod health;
mod mirrors;
mod process;
mod quorum;

use super::threads::{CLIENT_LOOP_NAME, CONTROLLER_LOOP_NAME};
use apis::Broker;
use config::keys;
use metadata::{MetadataImage, PartitionCondition, PartitionRegistration, TopicImage};
use node_context::NodeContext;
use std::fmt::Display;
use std::sync::Arc;
use telemetry::{
    Gauge, HardLimit, Metrics, PrometheusWriter, RequestKind, ServiceStatus, TopicTraffic,
};

/// Renders the metrics as text.
pub(crate) fn render_metrics(metrics: &Metrics) -> String {
    metrics.render(&|key| protocol::ApiKey::from_code(key).map(protocol::ApiKey::name))
}

/// Renders all metrics as text. Computing group lag may send requests to other nodes.
pub(crate) async fn render_all(broker: &Arc<Broker>, services: &[ServiceStatus]) -> String {
    update_gauges(broker);

    let context = &broker.context;
    let image = context.image();
    let series_max =
        usize::try_from(context.config.get(keys::THALWEG_METRICS_SERIES_MAX)).unwrap_or(0);
    let mut out = PrometheusWriter::new(series_max);

    // The order matters: once `series_max` is reached, the later series are omitted.
    process::write_process_metrics(&mut out);
    process::write_service_metrics(services, &mut out);
    health::write_health_metrics(broker, &mut out);
    write_node_metrics(broker, &image, &mut out);
    write_network_metrics(context, &mut out);
    quorum::write_quorum_metrics(context, &mut out);
    mirrors::write_mirror_metrics(broker, &image, &mut out);
    write_traffic_metrics(broker, &image, &mut out);

    let partition_lags = groups::write_local_group_metrics(broker, series_max, &mut out).await;
    write_partition_metrics(&leader_partitions(broker, &image), &mut out);
    groups::write_kminion_lag(&partition_lags, &mut out);

    let client_series = broker
        .client_telemetry
        .collect_series(context.clock.monotonic());
    for (metric, series) in &client_series {
        out.write_client_metric(metric, series);
    }

    let (exported, omitted) = out.finish();
    set_gauge(&context.metrics.omitted_series, omitted);
    // A maximum of zero turns these series off on purpose.
    let has_reached_limit = omitted > 0 && series_max > 0;
    let limits = &context.metrics.limits;
    limits.record(HardLimit::MetricSeries, u64::from(has_reached_limit));

    render_metrics(&context.metrics) + &exported
}

fn set_gauge(gauge: &Gauge, value: impl TryInto<i64>) {
    gauge.set(value.try_into().unwrap_or(i64::MAX));
}

/// Updates the node's gauges.
fn update_gauges(broker: &Broker) {
    let metrics = &broker.context.metrics;
    update_storage_gauges(broker);

    let coordinators = &broker.coordinators;
    coordinators.groups.update_metrics();
    coordinators.transactions.update_txn_metrics();
    coordinators.share_states.update_share_metrics();
    let share_sessions = coordinators.share_partitions.sessions().len();
    set_gauge(&metrics.share_groups.sessions, share_sessions);

    update_replica_gauges(broker);
    set_gauge(&metrics.fetch_sessions.sessions, broker.sessions.count());
    set_gauge(
        &metrics.fetch_sessions.cached_partitions,
        broker.sessions.cached_partitions(),
    );

    let damaged = broker.replica_manager.partitions.damaged_replicas();
    set_gauge(&metrics.replicas.damaged_replicas, damaged.len());

    let metadata_offset = broker.context.quorum.borrow_image().provenance().offset;
    metrics.metadata_offset.set(metadata_offset.0);

    set_gauge(&metrics.request_memory, broker.request_memory.used_bytes());
    set_gauge(
        &metrics.connections_awaiting_memory,
        broker.request_memory.waiter_count(),
    );
}

/// Updates the gauges of the node's logs and log directories.
fn update_storage_gauges(broker: &Broker) {
    let metrics = &broker.context.metrics;

    let partitions = broker.replica_manager.partitions.all();
    let size_bytes: u64 = partitions
        .iter()
        .map(|partition| partition.size_bytes())
        .sum();
    set_gauge(&metrics.partitions, partitions.len());
    set_gauge(&metrics.log_size_bytes, size_bytes);

    let log_dirs = &broker.replica_manager.log_dirs;
    let offline_dirs = log_dirs.iter().filter(|dir| dir.is_offline());
    let full_dirs = log_dirs.iter().filter(|dir| dir.space_budget.is_full());
    set_gauge(&metrics.offline_log_dirs, offline_dirs.count());
    set_gauge(&metrics.full_log_dirs, full_dirs.count());

    let blocked = partitions
        .iter()
        .filter_map(|partition| partition.follower_blocking_tombstone_removal());
    set_gauge(
        &metrics.cleaner.tombstone_removal_blocked_partitions,
        blocked.count(),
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
        .filter(move |(_, _, partition)| partition.leader == *node)
}

/// Counts this node's leaders and replicas. On the active controller, also updates the cluster-wide counts.
fn update_replica_gauges(broker: &Broker) {
    let metrics = &broker.context.metrics.replicas;
    let image = broker.context.image();
    let is_active_controller = broker.context.controller.is_local();
    update_leader_gauges(broker, &image);

    let mut offline_partitions = 0;
    let mut fenced_brokers = 0;
    if is_active_controller {
        offline_partitions = image
            .topics()
            .partitions_in(PartitionCondition::Leaderless)
            .count();
        fenced_brokers = image.brokers().filter(|other| other.is_fenced()).count();
    }

    set_gauge(&metrics.offline_partitions, offline_partitions);
    set_gauge(&metrics.fenced_brokers, fenced_brokers);
    metrics
        .active_controller
        .set(i64::from(is_active_controller));
}

/// Updates the gauges of the partitions that this node leads according to `image`.
fn update_leader_gauges(broker: &Broker, image: &MetadataImage) {
    let mut leader_count = 0;
    let mut under_replicated = 0;
    let mut under_min_isr = 0;
    let mut max_lag = 0;

    for (topic, index, registration) in led_partitions(broker, image) {
        leader_count += 1;
        if registration.isr.len() < registration.replicas.len() {
            under_replicated += 1;
        }

        if registration.replicas.len() > 1
            && let Some(partition) = broker.replica_manager.partitions.get(topic.id(), index)
        {
            let (is_under_min_isr, lag) = partition.under_min_isr_and_max_lag();
            if is_under_min_isr {
                under_min_isr += 1;
            }
            max_lag = max_lag.max(lag);
        }
    }

    let metrics = &broker.context.metrics.replicas;
    set_gauge(&metrics.leader_count, leader_count);
    set_gauge(&metrics.under_replicated_partitions, under_replicated);
    set_gauge(&metrics.under_min_isr_partitions, under_min_isr);
    metrics.lag_records.set(max_lag);
}

/// Writes node metrics, and cluster metrics if this node is the active controller.
fn write_node_metrics(broker: &Broker, image: &MetadataImage, out: &mut PrometheusWriter) {
    let context = &broker.context;
    let metrics = &context.metrics;
    let replicas = &metrics.replicas;

    let is_active_controller = replicas.active_controller.get() == 1;
    if is_active_controller {
        let unfenced = image.brokers().filter(|other| !other.is_fenced()).count();
        out.write("kafka_brokers", [([], unfenced)]);
    }

    if let Some(registration) = image.broker(context.node_id)
        && let Some((host, port)) = registration.endpoint(&context.inter_broker_listener)
    {
        let address = format!("{host}:{port}");
        let labels: [&dyn Display; 2] = [&address, &context.node_id];
        out.write("kafka_broker_info", [(labels, 1)]);
    }

    write_kafka_gauges(metrics, out);
    // Strimzi's dashboard counts the nodes that have these series as brokers.
    if context.config.roles.broker {
        write_replica_manager_gauges(metrics, out);
    }
}

/// Writes the node's gauges under the names that Kafka's JMX exporter gives them.
fn write_kafka_gauges(metrics: &telemetry::Metrics, out: &mut PrometheusWriter) {
    let replicas = &metrics.replicas;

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
    ] {
        out.write(name, [([], gauge.get())]);
    }
}

/// Writes the gauges that Kafka has only on brokers.
fn write_replica_manager_gauges(metrics: &Metrics, out: &mut PrometheusWriter) {
    let replicas = &metrics.replicas;

    for (name, gauge) in [
        ("leadercount", &replicas.leader_count),
        ("partitioncount", &metrics.partitions),
        (
            "underreplicatedpartitions",
            &replicas.under_replicated_partitions,
        ),
        (
            "underminisrpartitioncount",
            &replicas.under_min_isr_partitions,
        ),
    ] {
        let name = format!("kafka_server_replicamanager_{name}");
        out.write(&name, [([], gauge.get())]);
    }
}

/// Writes the connections of each listener, and how idle the event loops that serve them are.
fn write_network_metrics(context: &NodeContext, out: &mut PrometheusWriter) {
    let connections = context.metrics.listener_connections.counts();
    let by_listener = connections
        .iter()
        .map(|(listener, count)| ([listener as &dyn Display], *count));
    out.write(
        "kafka_server_socket_server_metrics_connection_count",
        by_listener,
    );

    let loop_name = if context.config.roles.broker {
        CLIENT_LOOP_NAME
    } else {
        CONTROLLER_LOOP_NAME
    };
    let Some(idle_fraction) = context.metrics.event_loops.recent_idle_fraction(loop_name) else {
        return;
    };

    // An event loop does the work of both of Kafka's thread pools.
    for name in [
        "kafka_network_socketserver_networkprocessoravgidle_percent",
        "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent",
    ] {
        out.write(name, [([], idle_fraction)]);
    }
}

/// Writes produce and fetch counters, in total and per topic. The totals include topics that have since been deleted.
fn write_traffic_metrics(broker: &Broker, image: &MetadataImage, out: &mut PrometheusWriter) {
    let partitions = &broker.replica_manager.partitions;
    let mut topics: Vec<(&Arc<str>, Arc<TopicTraffic>)> = Vec::new();
    for topic in image.topics().iter() {
        if let Some(traffic) = partitions.topic_traffic_stats(topic.id()) {
            topics.push((topic.name(), traffic));
        }
    }

    let metrics = &broker.context.metrics;
    type TrafficCounterAccessor = fn(&TopicTraffic) -> u64;
    let rows: [(&str, u64, TrafficCounterAccessor); 7] = [
        ("bytesin", metrics.produced_bytes.get(), |traffic| {
            traffic.produced_bytes.get()
        }),
        ("bytesout", metrics.fetched_bytes.get(), |traffic| {
            traffic.fetched_bytes.get()
        }),
        ("messagesin", metrics.produced_records.get(), |traffic| {
            traffic.produced_records.get()
        }),
        (
            "totalproducerequests",
            metrics.requests.count(RequestKind::PRODUCE),
            |traffic| traffic.produced_batches.get() + traffic.failed_produces.get(),
        ),
        (
            "totalfetchrequests",
            metrics.requests.count(RequestKind::ConsumerFetch),
            |traffic| traffic.fetches.get(),
        ),
        (
            "failedproducerequests",
            metrics.failed_produces.get(),
            |traffic| traffic.failed_produces.get(),
        ),
        (
            "failedfetchrequests",
            metrics.failed_fetches.get(),
            |traffic| traffic.failed_fetches.get(),
        ),
    ];

    for (name, total, counter) in rows {
        let name = format!("kafka_server_brokertopicmetrics_{name}_total");
        out.write(&name, [([], total)]);

        let per_topic = topics
            .iter()
            .map(|(topic, traffic)| ([topic as &dyn Display], counter(traffic)));
        out.write(&name, per_topic);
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

/// Writes the metrics of the partitions that this node leads. The leader of partition 0 also writes those of its topic.
fn write_partition_metrics(led: &[LeaderPartitionStats<'_>], out: &mut PrometheusWriter) {
    let partition_counts = led
        .iter()
        .filter(|stats| stats.index == 0)
        .map(|stats| ([&stats.topic as &dyn Display], stats.partition_count));
    out.write("kafka_topic_partitions", partition_counts);

    type PartitionStatAccessor = fn(&LeaderPartitionStats<'_>) -> i64;
    let rows: [(&str, PartitionStatAccessor); 11] = [
        ("kafka_topic_partition_current_offset", |stats| {
            stats.high_watermark
        }),
        ("kafka_topic_partition_oldest_offset", |stats| {
            stats.log_start
        }),
        ("kafka_topic_partition_leader", |stats| stats.leader.into()),
        ("kafka_topic_partition_leader_is_preferred", |stats| {
            stats.is_preferred.into()
        }),
        ("kafka_topic_partition_replicas", |stats| {
            stats.replicas as i64
        }),
        ("kafka_topic_partition_in_sync_replica", |stats| {
            stats.isr_size as i64
        }),
        (
            "kafka_topic_partition_under_replicated_partition",
            |stats| (stats.isr_size < stats.replicas).into(),
        ),
        ("kafka_cluster_partition_underminisr", |stats| {
            (stats.isr_size < stats.min_isr).into()
        }),
        ("kafka_cluster_partition_atminisr", |stats| {
            (stats.isr_size == stats.min_isr).into()
        }),
        ("kafka_cluster_partition_replicascount", |stats| {
            stats.replicas as i64
        }),
        ("kafka_log_log_size", |stats| {
            i64::try_from(stats.bytes).unwrap_or(i64::MAX)
        }),
    ];

    for (name, value) in rows {
        let series = led.iter().map(|stats| {
            let labels: [&dyn Display; 2] = [&stats.index, &stats.topic];
            (labels, value(stats))
        });
        out.write(name, series);
    }
}
