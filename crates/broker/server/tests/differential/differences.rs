//! The single list of responses that intentionally differ from Kafka 4.4.0 or are not implemented yet, each with its
//! reason.
//!
//! An error message where Kafka has none does not count as a difference (`only_adds_error_message` in main.rs).

/// A Kafka bug: an uncaught exception becomes UNKNOWN_SERVER_ERROR, or no response at all.
const KAFKA_UNCAUGHT_EXCEPTION: &str =
    "Kafka stumbles over this request; here it is answered, or refused with what is wrong";
const STRICTER_VALIDATION: &str = "no client sends this, and what is stored would say what is not so: refused";
const AUTO_CREATED_TOPIC_RETURNED: &str =
    "a topic that the request makes is told at once, which saves the client its next look-up";
const UNKNOWN_CONFIG_REJECTED: &str =
    "Kafka keeps any name for plug-ins of a broker; this node has none, and a wrong name is told";
const NO_CROSS_CONFIG_VALIDATION: &str =
    "configs of tiered storage and plug-ins that are set for a broker are checked by themselves only";
const TOPOLOGY_DESCRIPTION_BUILT_IN: &str =
    "the coordinator keeps the application's description of its topology; in Kafka a plug-in has to";
const ONE_CLEANER_PER_DIR: &str =
    "there is one cleaner a log dir, so its configs are not checked against a number of threads";
const THALWEG_ONLY_CONFIG: &str = "a config of ours";
const HIDDEN_AUTHORIZER_CONFIG: &str = "Kafka's authorizer has this config for itself, and shows it to nobody";
const DIFFERENT_LOG_LEVEL: &str = "it is the level that the node was started with, and Kafka was started with another";
const FASTER_FAILURE_DETECTION: &str = "a silent host is noticed within 3 s; in Kafka after 9";
const DUPLICATES_PROCESSED: &str = "Kafka drops one of the two silently; both are appended or read, in their order";
const KAFKA_RETRIES_FIRST: &str = "Kafka gives the same answer, but only after its own retries have run out";

/// Expected differences: a step label, or a prefix ending in `*`, and the reason.
pub(crate) const EXPECTED_DIFFERENCES: &[(&str, &str)] = &[
    ("AddPartitionsToTxn.frame.*", KAFKA_UNCAUGHT_EXCEPTION),
    (
        "AddPartitionsToTxn.other-epoch",
        "a leader that names a newer epoch than the coordinator knows has asked one that was deposed: it is to ask the next",
    ),
    ("AlterConfigs.resource-twice", KAFKA_UNCAUGHT_EXCEPTION),
    ("CreateTopics.config-padded", "a value is kept without the blanks around it, which mean nothing"),
    (
        "CreateTopics.name-internal",
        "a coordinator's topic is always compacted, because retention would delete live state",
    ),
    ("DescribeConfigs.broker-whole.broker.heartbeat.interval.ms", FASTER_FAILURE_DETECTION),
    ("DescribeConfigs.broker-whole.broker.session.timeout.ms", FASTER_FAILURE_DETECTION),
    ("DescribeConfigs.broker-whole.allow.everyone.if.no.acl.found", HIDDEN_AUTHORIZER_CONFIG),
    ("DescribeConfigs.broker-whole.log.durability", THALWEG_ONLY_CONFIG),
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
    ("Fetch.same-partition-twice", DUPLICATES_PROCESSED),
    ("GetTelemetrySubscriptions.*", "clients are asked for sums, as Prometheus wants them, and not for what was added"),
    ("IncrementalAlterConfigs.broker-unknown", UNKNOWN_CONFIG_REJECTED),
    ("IncrementalAlterConfigs.operation-*", KAFKA_UNCAUGHT_EXCEPTION),
    ("IncrementalAlterConfigs.values.broker.config.providers", "config providers are read at startup only"),
    ("IncrementalAlterConfigs.values.broker.log.cleaner.*", ONE_CLEANER_PER_DIR),
    ("IncrementalAlterConfigs.values.broker.log.local.retention.ms", NO_CROSS_CONFIG_VALIDATION),
    ("IncrementalAlterConfigs.values.broker.log.remote.copy.lag.ms", NO_CROSS_CONFIG_VALIDATION),
    ("IncrementalAlterConfigs.values.broker.metric.reporters", NO_CROSS_CONFIG_VALIDATION),
    ("IncrementalAlterConfigs.values.topic.confluent.*", THALWEG_ONLY_CONFIG),
    ("IncrementalAlterConfigs.values.topic.min.cleanable.dirty.ratio", STRICTER_VALIDATION),
    ("ListOffsets.isolation-2", KAFKA_UNCAUGHT_EXCEPTION),
    (
        "ListOffsets.max-timestamp-of-deleted-records",
        "Kafka names a record that was deleted and that nobody can read; here there is none",
    ),
    ("Metadata.auto-create", AUTO_CREATED_TOPIC_RETURNED),
    ("Metadata.colliding-auto", AUTO_CREATED_TOPIC_RETURNED),
    ("Metadata.zero-id-and-no-name", KAFKA_UNCAUGHT_EXCEPTION),
    ("OffsetForLeaderEpoch.epoch-minus-2", "an epoch below -1 is none, and has no end"),
    ("Produce.codec-7", KAFKA_UNCAUGHT_EXCEPTION),
    ("Produce.delete-horizon", STRICTER_VALIDATION),
    ("Produce.epoch-negative", STRICTER_VALIDATION),
    ("Produce.garbled-*", KAFKA_UNCAUGHT_EXCEPTION),
    ("Produce.log-append-time", STRICTER_VALIDATION),
    ("Produce.null", KAFKA_UNCAUGHT_EXCEPTION),
    ("Produce.same-partition-twice", DUPLICATES_PROCESSED),
    ("Produce.sequence-repeated*", "a repeated batch has no append time of its own in a topic of create times"),
    ("Produce.trailing-byte", STRICTER_VALIDATION),
    ("Produce.zeroes", "zeroes are no batch of format 2, which is said before their length is looked at"),
    ("RemoveRaftVoter.frame.*", "node 0 is no voter, which is said"),
    ("StreamsGroupHeartbeat.entry", TOPOLOGY_DESCRIPTION_BUILT_IN),
    ("StreamsGroupHeartbeat.internal-missing", TOPOLOGY_DESCRIPTION_BUILT_IN),
    ("StreamsGroupHeartbeat.source-missing", TOPOLOGY_DESCRIPTION_BUILT_IN),
    ("StreamsGroupTopologyDescriptionUpdate.told*", TOPOLOGY_DESCRIPTION_BUILT_IN),
];

/// Returns the index and reason of the expected difference for this step, if any.
pub(crate) fn reason(label: &str) -> Option<(usize, &'static str)> {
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

/// Steps for which Kafka delays its response and this node does not, with the reason.
pub(crate) const FASTER_THAN_KAFKA: &[(&str, &str)] = &[
    ("DescribeShareGroupOffsets.named", KAFKA_RETRIES_FIRST),
    ("DescribeShareGroupOffsets.reads-v1", KAFKA_RETRIES_FIRST),
    ("DescribeShareGroupOffsets.reads-v2", KAFKA_RETRIES_FIRST),
    ("IncrementalAlterConfigs.operation-9", KAFKA_UNCAUGHT_EXCEPTION),
    ("IncrementalAlterConfigs.operation-negative", KAFKA_UNCAUGHT_EXCEPTION),
];
