//! The single list of responses that intentionally differ from Kafka 4.4.0 or are not implemented yet, each with its
//! reason.
//!
//! An error message where Kafka has none does not count as a difference (`only_adds_error_message` in main.rs).

/// The reason given for differences caused by a Kafka bug: Kafka throws an uncaught exception, and then returns
/// UNKNOWN_SERVER_ERROR or no response at all.
const KAFKA_UNCAUGHT_EXCEPTION: &str = "Kafka fails with an uncaught exception; Thalweg serves the request or returns a specific error";
const STRICTER_VALIDATION: &str =
    "rejected: no client sends this, and the stored data would be incorrect";
const AUTO_CREATED_TOPIC_RETURNED: &str =
    "an auto-created topic is returned immediately, which saves the client a second lookup";
const UNKNOWN_CONFIG_REJECTED: &str = "Kafka accepts any config name for broker plugins; Thalweg has no plugins and rejects unknown names";
const NO_CROSS_CONFIG_VALIDATION: &str = "broker configs for tiered storage and plugins are validated individually, not against other configs";
const TOPOLOGY_DESCRIPTION_BUILT_IN: &str =
    "the coordinator stores the application's topology description; Kafka needs a plugin for this";
const ONE_CLEANER_PER_DIR: &str = "each log directory has its own cleaner, whose configs are not validated against a thread count";
const THALWEG_ONLY_CONFIG: &str = "a Thalweg-only config";
const HIDDEN_AUTHORIZER_CONFIG: &str =
    "in Kafka, this config is private to the authorizer and is never shown";
const DIFFERENT_LOG_LEVEL: &str = "the two brokers were started with different log levels";
const FASTER_FAILURE_DETECTION: &str =
    "an unresponsive host is detected within 3 s; Kafka takes 9 s";
const LARGER_REPLICA_FETCHES: &str =
    "a long round trip must not limit a partition to 1 MiB per trip";
const FASTER_RECONNECTION: &str =
    "a node retries sooner; its timeouts do not limit a transfer that makes progress";
const ADAPTIVE_SOCKET_BUFFERS: &str =
    "the operating system sizes socket buffers, which is faster than a fixed size";
const DUPLICATES_PROCESSED_REASON: &str =
    "Kafka silently drops one of the duplicates; Thalweg appends or reads both, in order";
const KAFKA_RETRIES_FIRST_REASON: &str =
    "Kafka returns the same response, but only after exhausting its internal retries";

/// The test requests whose responses are expected to differ from Kafka's. Each entry has the request's label (or a
/// label prefix ending in `*`) and the reason.
#[rustfmt::skip]
pub(crate) const EXPECTED_DIFFERENCES: &[(&str, &str)] = &[
    ("AddPartitionsToTxn.frame.*", KAFKA_UNCAUGHT_EXCEPTION),
    (
        "AddPartitionsToTxn.other-epoch",
        "a newer epoch than the coordinator knows means that the coordinator was replaced, so the leader must retry with the new one",
    ),
    ("AlterConfigs.resource-twice", KAFKA_UNCAUGHT_EXCEPTION),
    ("CreateTopics.config-padded", "whitespace around the value is trimmed"),
    (
        "CreateTopics.name-internal",
        "a coordinator's topic is always compacted, because retention would delete live state",
    ),
    ("DescribeConfigs.broker-whole.broker.heartbeat.interval.ms", FASTER_FAILURE_DETECTION),
    ("DescribeConfigs.broker-whole.broker.session.timeout.ms", FASTER_FAILURE_DETECTION),
    ("DescribeConfigs.broker-whole.allow.everyone.if.no.acl.found", HIDDEN_AUTHORIZER_CONFIG),
    ("DescribeConfigs.broker-whole.log.durability", THALWEG_ONLY_CONFIG),
    ("DescribeConfigs.broker-whole.replica.fetch.backoff.ms", FASTER_RECONNECTION),
    ("DescribeConfigs.broker-whole.replica.fetch.max.bytes", LARGER_REPLICA_FETCHES),
    ("DescribeConfigs.broker-whole.replica.socket.receive.buffer.bytes", ADAPTIVE_SOCKET_BUFFERS),
    ("DescribeConfigs.broker-whole.replica.socket.timeout.ms", FASTER_RECONNECTION),
    ("DescribeConfigs.broker-whole.socket.connection.setup.timeout.ms", FASTER_RECONNECTION),
    ("DescribeConfigs.broker-whole.socket.receive.buffer.bytes", ADAPTIVE_SOCKET_BUFFERS),
    ("DescribeConfigs.broker-whole.socket.send.buffer.bytes", ADAPTIVE_SOCKET_BUFFERS),
    ("DescribeConfigs.broker-whole.super.users", HIDDEN_AUTHORIZER_CONFIG),
    ("DescribeConfigs.broker-whole.thalweg.*", THALWEG_ONLY_CONFIG),
    ("DescribeConfigs.incremental-broker-unknown-shown", UNKNOWN_CONFIG_REJECTED),
    ("DescribeConfigs.logger", DIFFERENT_LOG_LEVEL),
    ("DescribeConfigs.topic-whole.confluent.*", THALWEG_ONLY_CONFIG),
    ("DescribeConfigs.topic-whole.durability", THALWEG_ONLY_CONFIG),
    ("DescribeConfigs.topic-whole.thalweg.*", THALWEG_ONLY_CONFIG),
    ("Fetch.isolation--1", KAFKA_UNCAUGHT_EXCEPTION),
    ("Fetch.isolation-2", KAFKA_UNCAUGHT_EXCEPTION),
    ("Fetch.max-bytes-negative", KAFKA_UNCAUGHT_EXCEPTION),
    ("Fetch.partition-max-bytes-negative", KAFKA_UNCAUGHT_EXCEPTION),
    ("Fetch.same-partition-twice", DUPLICATES_PROCESSED_REASON),
    (
        "GetTelemetrySubscriptions.*",
        "clients are asked for cumulative values, as Prometheus expects, instead of deltas",
    ),
    ("IncrementalAlterConfigs.broker-unknown", UNKNOWN_CONFIG_REJECTED),
    ("IncrementalAlterConfigs.operation-*", KAFKA_UNCAUGHT_EXCEPTION),
    ("IncrementalAlterConfigs.values.broker.config.providers", "config providers are read at startup only"),
    ("IncrementalAlterConfigs.values.broker.log.cleaner.*", ONE_CLEANER_PER_DIR),
    ("IncrementalAlterConfigs.values.broker.log.local.retention.ms", NO_CROSS_CONFIG_VALIDATION),
    ("IncrementalAlterConfigs.values.broker.log.remote.copy.lag.ms", NO_CROSS_CONFIG_VALIDATION),
    ("IncrementalAlterConfigs.values.broker.metric.reporters", NO_CROSS_CONFIG_VALIDATION),
    ("IncrementalAlterConfigs.values.group.errors.deadletterqueue.topic.name", "an invalid topic name is rejected, as in Kafka 4.4.1"),
    ("IncrementalAlterConfigs.values.topic.confluent.*", THALWEG_ONLY_CONFIG),
    ("IncrementalAlterConfigs.values.topic.min.cleanable.dirty.ratio", STRICTER_VALIDATION),
    ("ListOffsets.isolation-2", KAFKA_UNCAUGHT_EXCEPTION),
    (
        "ListOffsets.max-timestamp-of-deleted-records",
        "Kafka returns a deleted record that cannot be read; Thalweg returns none",
    ),
    ("Metadata.auto-create", AUTO_CREATED_TOPIC_RETURNED),
    ("Metadata.colliding-auto", AUTO_CREATED_TOPIC_RETURNED),
    ("Metadata.zero-id-and-no-name", KAFKA_UNCAUGHT_EXCEPTION),
    ("OffsetForLeaderEpoch.epoch-minus-2", "an epoch below -1 is invalid and has no end offset"),
    ("Produce.codec-7", KAFKA_UNCAUGHT_EXCEPTION),
    ("Produce.delete-horizon", STRICTER_VALIDATION),
    ("Produce.epoch-negative", STRICTER_VALIDATION),
    ("Produce.garbled-*", KAFKA_UNCAUGHT_EXCEPTION),
    ("Produce.log-append-time", STRICTER_VALIDATION),
    ("Produce.null", KAFKA_UNCAUGHT_EXCEPTION),
    ("Produce.same-partition-twice", DUPLICATES_PROCESSED_REASON),
    ("Produce.sequence-repeated*", "a duplicate batch has no log append time in a CreateTime topic"),
    ("Produce.trailing-byte", STRICTER_VALIDATION),
    ("Produce.zeroes", "the batch format is checked before the length, and all zeros is not format 2"),
    ("RemoveRaftVoter.frame.*", "the error reports that node 0 is not a voter"),
    ("StreamsGroupHeartbeat.entry", TOPOLOGY_DESCRIPTION_BUILT_IN),
    ("StreamsGroupHeartbeat.internal-missing", TOPOLOGY_DESCRIPTION_BUILT_IN),
    ("StreamsGroupHeartbeat.source-missing", TOPOLOGY_DESCRIPTION_BUILT_IN),
    ("StreamsGroupTopologyDescriptionUpdate.told*", TOPOLOGY_DESCRIPTION_BUILT_IN),
];

/// If the response to the test request with this label is expected to differ from Kafka's, returns the index in
/// `EXPECTED_DIFFERENCES` and the reason.
pub(crate) fn find_expected_difference(label: &str) -> Option<(usize, &'static str)> {
    let matches = |pattern: &str| match pattern.strip_suffix('*') {
        Some(prefix) => label.starts_with(prefix),
        None => label == pattern,
    };
    EXPECTED_DIFFERENCES
        .iter()
        .enumerate()
        .find(|(_, (pattern, _))| matches(pattern))
        .map(|(at, (_, message))| (at, *message))
}

/// The test requests for which Kafka delays its response and Thalweg does not, each with the reason.
pub(crate) const FASTER_THAN_KAFKA: &[(&str, &str)] = &[
    (
        "DescribeShareGroupOffsets.named",
        KAFKA_RETRIES_FIRST_REASON,
    ),
    (
        "DescribeShareGroupOffsets.reads-v1",
        KAFKA_RETRIES_FIRST_REASON,
    ),
    (
        "DescribeShareGroupOffsets.reads-v2",
        KAFKA_RETRIES_FIRST_REASON,
    ),
    (
        "IncrementalAlterConfigs.operation-9",
        KAFKA_UNCAUGHT_EXCEPTION,
    ),
    (
        "IncrementalAlterConfigs.operation-negative",
        KAFKA_UNCAUGHT_EXCEPTION,
    ),
];
