//! Exports metrics under the names that existing Kafka dashboards and alerts use. These are the names from
//! `kafka_exporter`, and the names that the JMX exporter produces with Strimzi's rules.
//!
//! Each series is reported by only one node, so summing over all nodes counts nothing twice. A partition's metrics are
//! reported by its leader, a group's metrics by its coordinator, and cluster-wide metrics by the active controller.
//!
//! Because clients can increase the number of series by creating topics and groups, the number of series is capped.
//! Series beyond the cap are omitted and counted.

use crate::format::{MetricFamily, MetricKind, Sample, Series};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Display;

/// A metric that is published under the name that another Kafka exporter, such as `kafka_exporter`, uses for it.
#[derive(Clone, Copy, Debug)]
pub struct ExportedMetric {
    /// Metric name.
    pub name: &'static str,
    /// Metric type.
    pub kind: MetricKind,
    /// Label names, in order.
    pub labels: &'static [&'static str],
    /// One-sentence description.
    pub help: &'static str,
}

/// The status of a child process that a node runs to host its embedded services.
#[derive(Clone, Debug)]
pub struct ServiceStatus {
    /// The name of the child process: `services` or `sql`.
    pub name: &'static str,
    /// The process ID, or `None` if the process is not running.
    pub pid: Option<u32>,
    /// Whether the process is running and ready.
    pub is_up: bool,
    /// Number of restarts.
    pub restarts: u64,
    /// Anonymous resident memory of the process, in bytes.
    pub memory_bytes: usize,
    /// The reason for the last exit.
    pub last_failure: Option<String>,
    /// The number of failed logins, by the name of the port.
    pub failed_logins: BTreeMap<&'static str, u64>,
}

impl Display for ServiceStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let state = if self.is_up { "up" } else { "down" };
        write!(f, "{}: {state}", self.name)?;

        if let Some(pid) = self.pid {
            write!(f, ", pid {pid}")?;
        }
        write!(f, ", {} restarts", self.restarts)?;

        if let Some(reason) = &self.last_failure {
            write!(f, ", last exit: {reason}")?;
        }
        Ok(())
    }
}

const PARTITION_LABELS: &[&str] = &["partition", "topic"];
const GROUP_PARTITION: &[&str] = &["consumergroup", "partition", "topic"];
const GROUP_TOPIC: &[&str] = &["consumergroup", "topic"];
/// The group and topic label names used by KMinion, a Prometheus exporter for Kafka.
const GROUP_ID_TOPIC: &[&str] = &["group_id", "topic_name"];
/// Label names used by Thalweg's own metrics.
const GROUP_LABELS: &[&str] = &["group", "topic"];

macro_rules! exported {
    ($($name:literal $kind:ident $labels:expr, $help:literal;)*) => {
        /// All metrics that are published under another Kafka exporter's names. When the limit on the number of series
        /// is reached, metrics earlier in this list take priority.
        pub const EXPORTED: &[ExportedMetric] =
            &[$(ExportedMetric { name: $name, kind: MetricKind::$kind, labels: $labels, help: $help },)*];
    };
}

exported! {
    "process_cpu_seconds_total" Counter &[], "CPU time used by the node, in seconds.";
    "process_start_time_seconds" Gauge &[], "Start time of the process, in seconds since the Unix epoch.";
    "process_resident_memory_bytes" Gauge &[], "Resident memory of the process.";
    "thalweg_anonymous_memory_bytes" Gauge &[], "Resident memory of the node that is not file-backed: its heap and stacks.";
    "thalweg_service_up" Gauge &["service"], "1 while a service process of this node is running and ready.";
    "thalweg_service_restarts_total" Counter &["service"], "Restarts of a service process.";
    "thalweg_service_memory_bytes" Gauge &["service"], "Anonymous memory of a service process. The memory limit applies to this value.";
    "thalweg_service_failed_logins_total" Counter &["port"], "Logins with wrong credentials at a service port of this node.";
    "thalweg_mirror_state" Gauge &["mirror", "state"], "1 for the current state of a mirror.";
    "thalweg_mirror_problems" Gauge &["mirror"], "Problems that keep topics, groups or ACLs from being mirrored. Reported by the mirror coordinator.";
    "thalweg_mirror_failed_partitions" Gauge &["mirror"], "Mirrored partitions that cannot continue without an operator. Reported by the mirror coordinator.";
    "thalweg_mirror_recovery_point_timestamp_seconds" Gauge &["mirror"], "The time to which a failover would roll back a mirror that has transactions, or 0 if it has no recovery point. Reported by the mirror coordinator.";
    "thalweg_mirror_lag_seconds" Gauge &["mirror", "topic"], "The longest time since a partition of the topic had all of the source's records. Grows while the source is unreachable. Reported by the mirror coordinator.";
    "thalweg_mirror_lag_records" Gauge &["mirror", "topic"], "Offsets that the source is known to have and this cluster lacks. Reported by the mirror coordinator.";
    "thalweg_sql_query_failed" Gauge &["query"], "1 while a persistent query has failed on any node. Served by the SQL service's HTTP port.";
    "thalweg_sql_skipped_records_total" Counter &["query", "reason"], "Records that a persistent query has skipped on all nodes, and its failed expressions. Served by the SQL service's HTTP port.";
    "process_open_fds" Gauge &[], "Open file descriptors.";
    "kafka_server_kafkaserver_linux_disk_read_bytes" Gauge &[], "Bytes that the node's process has read from disks since it started. Reads from the page cache do not count.";
    "kafka_server_kafkaserver_linux_disk_write_bytes" Gauge &[], "Bytes that the node's process has written to disks since it started, including the write-ahead log.";
    "thalweg_build_info" Gauge &["version"], "Always 1. The label gives the node's version.";
    "thalweg_panics_total" Counter &[], "Panics in the node's process. Each one is a bug; the log has its message.";
    "thalweg_log_dir_free_bytes" Gauge &["path"], "Free space on the disk of an online log directory, including the disk reserve.";
    "thalweg_log_dir_capacity_bytes" Gauge &["path"], "Size of the disk of an online log directory.";
    "thalweg_certificate_expiry_timestamp_seconds" Gauge &["listener", "store"], "When the certificates that a TLS listener has loaded expire, in seconds since the Unix epoch: the first certificate to expire in the keystore's chain, and the last in the truststore.";
    "thalweg_stalled_replicas" Gauge &["cause"], "Replicas on this node that are corrupt or unreadable, cannot replicate, or are out of sync and have stored nothing for 30 s, by cause.";
    "kafka_brokers" Gauge &[], "Active brokers, reported by the active controller.";
    "kafka_broker_info" Gauge &["address", "id"], "Always 1. The labels give this broker's address and ID.";
    "kafka_controller_kafkacontroller_activecontrollercount" Gauge &[], "1 if this node is the active controller.";
    "kafka_controller_kafkacontroller_offlinepartitionscount" Gauge &[], "Partitions without a leader, reported by the active controller.";
    "kafka_log_logmanager_offlinelogdirectorycount" Gauge &[], "Log directories that are offline after a failure.";
    "kafka_server_replicamanager_leadercount" Gauge &[], "Partitions that this node leads. A dedicated controller reports no replica manager metrics.";
    "kafka_server_replicamanager_partitioncount" Gauge &[], "Partitions on this node.";
    "kafka_server_replicamanager_underreplicatedpartitions" Gauge &[], "Under-replicated partitions that this node leads.";
    "kafka_server_replicamanager_underminisrpartitioncount" Gauge &[], "Partitions that this node leads and that reject acks=all writes because too few replicas are in sync.";
    "kafka_server_socket_server_metrics_connection_count" Untyped &["listener"], "Open connections of a listener.";
    "kafka_network_socketserver_networkprocessoravgidle_percent" Gauge &[], "The fraction of the recent past, from 0 to 1, that the event loops of the client listeners were idle on average. A dedicated controller reports the loop of its controller listener.";
    "kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent" Gauge &[], "The same as kafka_network_socketserver_networkprocessoravgidle_percent, because the event loop that reads a request also handles it.";
    "kafka_server_raftmetrics_current_state" Gauge &["current_state"], "1 for this node's role in the metadata quorum: leader, follower, observer, candidate, prospective, unattached or resigned.";
    "kafka_server_raftmetrics_current_leader" Gauge &[], "The node ID of the quorum's leader, or -1 if this node knows none.";
    "kafka_server_raftmetrics_current_vote" Gauge &[], "The node ID that this node voted for in the current epoch, or -1 if it has not voted. A restart can reset it to -1.";
    "kafka_server_raftmetrics_current_epoch" Gauge &[], "The highest quorum epoch that this node has seen.";
    "kafka_server_raftmetrics_high_watermark" Gauge &[], "The high watermark of the metadata log on this node.";
    "kafka_server_raftmetrics_log_end_offset" Gauge &[], "The log end offset of the metadata log on this node.";
    "kafka_server_raftmetrics_append_records_rate" Gauge &[], "Metadata records per second that this node has recently appended as the quorum's leader.";
    "kafka_server_raftmetrics_fetch_records_rate" Gauge &[], "Metadata records per second that this node has recently fetched from the quorum's leader.";
    "kafka_server_raftmetrics_commit_latency_avg" Gauge &[], "Average milliseconds from the append of a metadata record to its commit. Reported only by a node that has recently committed a record as the quorum's leader.";
    "kafka_server_raftchannelmetrics_request_total" Counter &[], "Raft requests that this node has sent or tried to send.";
    "kafka_server_raftchannelmetrics_response_total" Counter &[], "Responses to this node's Raft requests.";
    "kafka_server_raftchannelmetrics_outgoing_byte_total" Counter &[], "Bytes of this node's Raft requests, without their headers.";
    "kafka_server_raftchannelmetrics_incoming_byte_total" Counter &[], "Bytes of the responses to this node's Raft requests, without their headers.";
    "kafka_controller_controllerstats_uncleanleaderelections_total" Counter &[], "Partition leaders that this node has elected as the active controller although they were neither in sync nor eligible leader replicas.";
    "kafka_server_brokertopicmetrics_bytesin_total" Counter &["topic"], "Bytes of record batches appended for producers, by topic. The unlabeled series is the total for all topics.";
    "kafka_server_brokertopicmetrics_bytesout_total" Counter &["topic"], "Bytes of record batches sent to consumers, by topic. The unlabeled series is the total for all topics.";
    "kafka_server_brokertopicmetrics_messagesin_total" Counter &["topic"], "Records appended for producers, by topic. The unlabeled series is the total for all topics.";
    "kafka_server_brokertopicmetrics_totalproducerequests_total" Counter &["topic"], "Batches that were appended or rejected, by topic. The unlabeled series counts Produce requests.";
    "kafka_server_brokertopicmetrics_totalfetchrequests_total" Counter &["topic"], "Consumer fetches, counted once per partition, by topic. The unlabeled series counts Fetch requests of consumers.";
    "kafka_server_brokertopicmetrics_failedproducerequests_total" Counter &["topic"], "Batches that a partition rejected for a reason other than a leader change, by topic. The unlabeled series is the total for all topics.";
    "kafka_server_brokertopicmetrics_failedfetchrequests_total" Counter &["topic"], "Consumer fetches that a partition failed to serve, by topic. Leader changes and offsets out of range do not count. The unlabeled series is the total for all topics.";
    "kafka_consumergroup_members" Gauge &["consumergroup"], "Members of a group, reported by its coordinator.";
    "kafka_consumergroup_lag_sum" Untyped GROUP_TOPIC, "Consumer group lag in records, by topic.";
    "kafka_consumergroup_current_offset_sum" Untyped GROUP_TOPIC, "Sum of a group's committed offsets, by topic.";
    "kafka_consumergroup_lag" Gauge GROUP_PARTITION, "Consumer group lag: the number of committed records that the group has not read yet. Counted from the group's offset, or from the log start offset if that is higher.";
    "kafka_consumergroup_current_offset" Gauge GROUP_PARTITION, "The group's committed offset, or -1 if there is none.";
    "kminion_kafka_consumer_group_members" Gauge &["group_id"], "Members of a group, under kminion's metric name.";
    "kminion_kafka_consumer_group_info" Gauge &["coordinator_id", "group_id", "protocol", "protocol_type", "state"], "1 for each group, reported by its coordinator.";
    "kminion_kafka_consumer_group_topic_lag" Gauge GROUP_ID_TOPIC, "The same as kafka_consumergroup_lag_sum.";
    "kminion_kafka_consumer_group_topic_offset_sum" Untyped GROUP_ID_TOPIC, "The same as kafka_consumergroup_current_offset_sum.";
    "kminion_kafka_consumer_group_topic_partition_lag" Gauge &["group_id", "partition_id", "topic_name"], "The same as kafka_consumergroup_lag.";
    "thalweg_group_lag_records" Gauge GROUP_LABELS, "Group lag: records that the group has not read yet.";
    "thalweg_group_lag_seconds" Gauge GROUP_LABELS, "Time lag: how long the group's oldest unread record has been waiting.";
    "thalweg_group_lost_records" Gauge GROUP_LABELS, "Offsets that were deleted before the group read them.";
    "thalweg_group_records_in_transactions" Gauge GROUP_LABELS, "Offsets after the start of an open transaction, which the group cannot read yet.";
    "kafka_topic_partitions" Gauge &["topic"], "Partitions of a topic, reported by the leader of its first partition.";
    "kafka_topic_partition_current_offset" Gauge PARTITION_LABELS, "The high watermark. Like all per-partition log and replica metrics, it is reported by the partition leader.";
    "kafka_topic_partition_oldest_offset" Gauge PARTITION_LABELS, "The log start offset.";
    "kafka_topic_partition_leader" Gauge PARTITION_LABELS, "The node ID of the partition leader.";
    "kafka_topic_partition_leader_is_preferred" Gauge PARTITION_LABELS, "1 if the preferred (first) replica is the leader.";
    "kafka_topic_partition_replicas" Gauge PARTITION_LABELS, "Number of replicas of the partition.";
    "kafka_topic_partition_in_sync_replica" Gauge PARTITION_LABELS, "Number of in-sync replicas of the partition.";
    "kafka_topic_partition_under_replicated_partition" Gauge PARTITION_LABELS, "1 if the partition is under-replicated (a replica is out of sync).";
    "kafka_cluster_partition_underminisr" Gauge PARTITION_LABELS, "1 if the partition has too few in-sync replicas for acks=all.";
    "kafka_cluster_partition_atminisr" Gauge PARTITION_LABELS, "1 if the partition has exactly the minimum number of in-sync replicas for acks=all.";
    "kafka_cluster_partition_replicascount" Gauge PARTITION_LABELS, "The same as kafka_topic_partition_replicas.";
    "kafka_log_log_size" Gauge PARTITION_LABELS, "Size of the partition's log in bytes.";
}

/// Builds the Prometheus text for exported metrics, up to a maximum number of series.
#[derive(Debug)]
pub struct PrometheusWriter {
    text: String,
    /// The metric that was written last. It is encoded once the next one starts, because it may still get more series.
    last_metric: Option<MetricFamily>,
    remaining_series: usize,
    omitted_series: u64,
}

impl PrometheusWriter {
    /// Creates an empty writer that outputs at most `series_max` series.
    #[must_use]
    pub fn new(series_max: usize) -> Self {
        Self {
            text: String::new(),
            last_metric: None,
            remaining_series: series_max,
            omitted_series: 0,
        }
    }

    /// Writes one series of the metric `name` for each item in `series`. An item is a pair of label values and a sample
    /// value. It must provide either a value for every label of the metric, or no label values at all. All series of a
    /// metric must be written consecutively.
    ///
    /// # Panics
    ///
    /// Panics if `name` is not in the table of exported metrics.
    pub fn write<'v, const N: usize>(
        &mut self,
        name: &str,
        series: impl IntoIterator<Item = ([&'v dyn Display; N], impl Into<Sample>)>,
    ) {
        let row = EXPORTED
            .iter()
            .find(|row| row.name == name)
            .unwrap_or_else(|| panic!("{name} is not in the table of exported metrics"));

        self.start_metric(Cow::Borrowed(row.name), row.kind, row.help);

        for (label_values, sample) in series {
            let label_names = row.labels.iter().map(|name| Cow::Borrowed(*name));
            self.add_series(label_names.zip(label_values), sample.into());
        }
    }

    /// Writes the series of a metric that clients pushed to the broker (KIP-714). The names of these metrics start with
    /// `kafka_client_`.
    pub fn write_client_metric(
        &mut self,
        metric: &ClientMetricName,
        series: &BTreeMap<ClientMetricLabels, f64>,
    ) {
        let help = "A client metric pushed to the broker (KIP-714).";
        self.start_metric(Cow::Owned(metric.0.clone()), MetricKind::Gauge, help);

        for (ClientMetricLabels(labels), value) in series {
            let labels = labels
                .iter()
                .map(|(name, value)| (Cow::Owned(name.clone()), value as &dyn Display));
            self.add_series(labels, Sample::from(*value));
        }
    }

    /// Returns the text and the number of omitted series.
    #[must_use]
    pub fn finish(mut self) -> (String, u64) {
        self.encode_last_metric();
        (self.text, self.omitted_series)
    }

    fn start_metric(&mut self, name: Cow<'static, str>, kind: MetricKind, help: &'static str) {
        if let Some(last) = &self.last_metric
            && last.name == name
        {
            return;
        }

        self.encode_last_metric();
        self.last_metric = Some(MetricFamily {
            name,
            kind,
            help,
            series: Vec::new(),
        });
    }

    fn add_series<'v>(
        &mut self,
        labels: impl Iterator<Item = (Cow<'static, str>, &'v dyn Display)>,
        sample: Sample,
    ) {
        if self.remaining_series == 0 {
            self.omitted_series += 1;
            return;
        }
        self.remaining_series -= 1;

        let labels = labels
            .map(|(name, value)| (name, value.to_string()))
            .collect();
        let metric = self
            .last_metric
            .as_mut()
            .expect("a metric has been started");
        metric.series.push(Series { labels, sample });
    }

    fn encode_last_metric(&mut self) {
        if let Some(metric) = self.last_metric.take()
            && !metric.series.is_empty()
        {
            metric.write_to(&mut self.text);
        }
    }
}

/// The Prometheus name of a metric pushed by a client. Two different client metrics may map to the same name, but the
/// name never collides with one of the node's own metrics.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientMetricName(String);

impl ClientMetricName {
    /// Converts a client metric name. For example, `org.apache.kafka.producer.record.send.total` becomes
    /// `kafka_client_producer_record_send_total`.
    #[must_use]
    pub fn new(name: &str) -> Self {
        let name = name.strip_prefix("org.apache.kafka.").unwrap_or(name);
        Self(format!("kafka_client_{}", sanitize_name(name)))
    }
}

/// The labels of a metric pushed by a client. Label names are kept unique, because a duplicate label name would make
/// Prometheus reject the node's entire scrape.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientMetricLabels(BTreeMap<String, String>);

impl ClientMetricLabels {
    /// Creates a label set, sanitizing the label names. If a name occurs more than once, the last value wins. Pass the
    /// client's labels before the broker's, so that the broker's take precedence.
    #[must_use]
    pub fn new<'l>(labels: impl Iterator<Item = (&'l str, &'l str)>) -> Self {
        // Prefix a label name with `x` unless it starts with a letter, because names that start with an underscore have
        // a special meaning in Prometheus.
        let name = |name: &str| {
            if name.starts_with(|c: char| c.is_ascii_alphabetic()) {
                sanitize_name(name)
            } else {
                format!("x{}", sanitize_name(name))
            }
        };
        Self(
            labels
                .map(|(key, value)| (name(key), value.to_owned()))
                .collect(),
        )
    }
}

fn sanitize_name(name: &str) -> String {
    name.chars()
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '_' })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{ClientMetricLabels, ClientMetricName, PrometheusWriter};

    #[test]
    fn series_use_prometheus_text_format() {
        let mut out = PrometheusWriter::new(10);
        out.write("kafka_brokers", [([], 3)]);
        out.write("kafka_consumergroup_members", [([&"a \"b\"\\\n" as _], 1)]);
        let (text, left_out) = out.finish();
        let lines: Vec<&str> = text
            .lines()
            .filter(|line| !line.starts_with("# HELP"))
            .collect();
        assert_eq!(
            lines,
            [
                "# TYPE kafka_brokers gauge",
                "kafka_brokers 3",
                "# TYPE kafka_consumergroup_members gauge",
                r#"kafka_consumergroup_members{consumergroup="a \"b\"\\\n"} 1"#
            ]
        );
        assert_eq!(left_out, 0);
    }

    /// Label names pushed by a client must be sanitized, because Prometheus drops the entire scrape if a label name is
    /// duplicated or reserved.
    #[test]
    fn client_pushed_metrics_cannot_break_the_scrape() {
        let labels =
            ClientMetricLabels::new([("a.b", "1"), ("a_b", "2"), ("__name__", "x\"")].into_iter());
        let mut out = PrometheusWriter::new(10);
        out.write_client_metric(
            &ClientMetricName::new("org.apache.kafka.producer.a{} 1\nup"),
            &[(labels, 1.5)].into(),
        );
        let (text, _) = out.finish();
        let last = text.lines().last();
        assert_eq!(
            last,
            Some(r#"kafka_client_producer_a___1_up{a_b="2",x__name__="x\""} 1.5"#)
        );
    }

    #[test]
    fn series_are_capped_and_omitted_ones_are_counted() {
        let mut out = PrometheusWriter::new(2);
        out.write(
            "kafka_topic_partitions",
            ["a", "b", "c"].iter().map(|topic| ([topic as _], 1)),
        );
        out.write("kafka_brokers", [([], 3)]);
        let (text, left_out) = out.finish();
        assert_eq!(
            (
                text.lines().filter(|line| !line.starts_with('#')).count(),
                left_out
            ),
            (2, 2)
        );
        assert!(!text.contains("kafka_brokers"), "{text}");
    }
}
