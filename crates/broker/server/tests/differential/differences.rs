//! The single list of responses that intentionally differ from Kafka 4.4.0 or are not implemented yet, each with its
//! reason.
//!
//! An error message where Kafka has none does not count as a difference (`explains_more` in main.rs).

/// A Kafka bug: an uncaught exception becomes UNKNOWN_SERVER_ERROR, or no response at all.
const STUMBLES: &str = "Kafka stumbles over this request; here it is answered, or refused with what is wrong";
const STRICTER: &str = "no client sends this, and what is stored would say what is not so: refused";
const AT_ONCE: &str = "a topic that the request makes is told at once, which saves the client its next look-up";
const TYPOS: &str = "Kafka keeps any name for plug-ins of a broker; this node has none, and a wrong name is told";
const NOT_YET: &str = "configs of tiered storage and plug-ins that are set for a broker are checked by themselves only";
const DESCRIPTIONS: &str =
    "the coordinator keeps the application's description of its topology; in Kafka a plug-in has to";
const CLEANERS: &str = "there is one cleaner a log dir, so its configs are not checked against a number of threads";
const OURS: &str = "a config of ours";
const AUTHORIZER: &str = "Kafka's authorizer has this config for itself, and shows it to nobody";
const LOGGERS: &str = "it is the level that the node was started with, and Kafka was started with another";
const SOONER: &str = "a silent host is noticed within 3 s; in Kafka after 9";
const REPEATED: &str = "Kafka drops one of the two silently; both are appended or read, in their order";
const RETRIES: &str = "Kafka gives the same answer, but only after its own retries have run out";

/// Expected differences: a step label, or a prefix ending in `*`, and the reason.
pub(crate) const WANTED: &[(&str, &str)] = &[
    ("AddPartitionsToTxn.frame.*", STUMBLES),
    (
        "AddPartitionsToTxn.other-epoch",
        "a leader that names a newer epoch than the coordinator knows has asked one that was deposed: it is to ask the next",
    ),
    ("AlterConfigs.resource-twice", STUMBLES),
    ("CreateTopics.config-padded", "a value is kept without the blanks around it, which mean nothing"),
    (
        "CreateTopics.name-internal",
        "a coordinator's topic is always compacted, because retention would delete live state",
    ),
    ("DescribeConfigs.broker-whole.broker.heartbeat.interval.ms", SOONER),
    ("DescribeConfigs.broker-whole.broker.session.timeout.ms", SOONER),
    ("DescribeConfigs.broker-whole.allow.everyone.if.no.acl.found", AUTHORIZER),
    ("DescribeConfigs.broker-whole.log.durability", OURS),
    ("DescribeConfigs.broker-whole.super.users", AUTHORIZER),
    ("DescribeConfigs.broker-whole.thalweg.*", OURS),
    ("DescribeConfigs.incremental-broker-unknown-shown", TYPOS),
    ("DescribeConfigs.logger", LOGGERS),
    ("DescribeConfigs.topic-whole.confluent.*", OURS),
    ("DescribeConfigs.topic-whole.durability", OURS),
    ("DescribeConfigs.topic-whole.thalweg.*", OURS),
    ("Fetch.isolation--1", STUMBLES),
    ("Fetch.isolation-2", STUMBLES),
    ("Fetch.max-bytes-negative", STUMBLES),
    ("Fetch.partition-max-bytes-negative", STUMBLES),
    ("Fetch.same-partition-twice", REPEATED),
    ("GetTelemetrySubscriptions.*", "clients are asked for sums, as Prometheus wants them, and not for what was added"),
    ("IncrementalAlterConfigs.broker-unknown", TYPOS),
    ("IncrementalAlterConfigs.operation-*", STUMBLES),
    ("IncrementalAlterConfigs.values.broker.config.providers", "config providers are read at startup only"),
    ("IncrementalAlterConfigs.values.broker.log.cleaner.*", CLEANERS),
    ("IncrementalAlterConfigs.values.broker.log.local.retention.ms", NOT_YET),
    ("IncrementalAlterConfigs.values.broker.log.remote.copy.lag.ms", NOT_YET),
    ("IncrementalAlterConfigs.values.broker.metric.reporters", NOT_YET),
    ("IncrementalAlterConfigs.values.topic.confluent.*", OURS),
    ("IncrementalAlterConfigs.values.topic.min.cleanable.dirty.ratio", STRICTER),
    ("ListOffsets.isolation-2", STUMBLES),
    (
        "ListOffsets.max-timestamp-of-deleted-records",
        "Kafka names a record that was deleted and that nobody can read; here there is none",
    ),
    ("Metadata.auto-create", AT_ONCE),
    ("Metadata.colliding-auto", AT_ONCE),
    ("Metadata.zero-id-and-no-name", STUMBLES),
    ("OffsetForLeaderEpoch.epoch-minus-2", "an epoch below -1 is none, and has no end"),
    ("Produce.codec-7", STUMBLES),
    ("Produce.delete-horizon", STRICTER),
    ("Produce.epoch-negative", STRICTER),
    ("Produce.garbled-*", STUMBLES),
    ("Produce.log-append-time", STRICTER),
    ("Produce.null", STUMBLES),
    ("Produce.same-partition-twice", REPEATED),
    ("Produce.sequence-repeated*", "a repeated batch has no append time of its own in a topic of create times"),
    ("Produce.trailing-byte", STRICTER),
    ("Produce.zeroes", "zeroes are no batch of format 2, which is said before their length is looked at"),
    ("RemoveRaftVoter.frame.*", "node 0 is no voter, which is said"),
    ("StreamsGroupHeartbeat.entry", DESCRIPTIONS),
    ("StreamsGroupHeartbeat.internal-missing", DESCRIPTIONS),
    ("StreamsGroupHeartbeat.source-missing", DESCRIPTIONS),
    ("StreamsGroupTopologyDescriptionUpdate.told*", DESCRIPTIONS),
];

/// Returns the index and reason of the expected difference for this step, if any.
pub(crate) fn reason(label: &str) -> Option<(usize, &'static str)> {
    let matches = |pattern: &str| match pattern.strip_suffix('*') {
        Some(prefix) => label.starts_with(prefix),
        None => label == pattern,
    };
    WANTED.iter().enumerate().find(|(_, (pattern, _))| matches(pattern)).map(|(at, (_, why))| (at, *why))
}

/// Steps for which Kafka delays its response and this node does not, with the reason.
pub(crate) const SOONER_THAN_KAFKA: &[(&str, &str)] = &[
    ("DescribeShareGroupOffsets.named", RETRIES),
    ("DescribeShareGroupOffsets.reads-v1", RETRIES),
    ("DescribeShareGroupOffsets.reads-v2", RETRIES),
    ("IncrementalAlterConfigs.operation-9", STUMBLES),
    ("IncrementalAlterConfigs.operation-negative", STUMBLES),
];
