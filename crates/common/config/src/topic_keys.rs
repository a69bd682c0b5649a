//! The keys with which topic configs are read, sorted by name. To read another config, add its key here.
//!
//! A key does not compile unless it matches its row in the table of topic configs.

use crate::key::{Text, keys};
use crate::resource_key::TopicKey;

keys! {
    CLEANUP_POLICY: TopicKey<Text> = "cleanup.policy";
    CONFLUENT_KEY_SCHEMA_VALIDATION: TopicKey<bool> = "confluent.key.schema.validation";
    CONFLUENT_VALUE_SCHEMA_VALIDATION: TopicKey<bool> = "confluent.value.schema.validation";
    DELETE_RETENTION_MS: TopicKey<i64> = "delete.retention.ms";
    DURABILITY: TopicKey<Text> = "durability";
    ERRORS_DEADLETTERQUEUE_GROUP_ENABLE: TopicKey<bool> = "errors.deadletterqueue.group.enable";
    FOLLOWER_REPLICATION_THROTTLED_REPLICAS: TopicKey<Text> = "follower.replication.throttled.replicas";
    LEADER_REPLICATION_THROTTLED_REPLICAS: TopicKey<Text> = "leader.replication.throttled.replicas";
    LOCAL_RETENTION_BYTES: TopicKey<i64> = "local.retention.bytes";
    LOCAL_RETENTION_MS: TopicKey<i64> = "local.retention.ms";
    MAX_COMPACTION_LAG_MS: TopicKey<i64> = "max.compaction.lag.ms";
    MAX_MESSAGE_BYTES: TopicKey<i32> = "max.message.bytes";
    MESSAGE_TIMESTAMP_TYPE: TopicKey<Text> = "message.timestamp.type";
    MIN_COMPACTION_LAG_MS: TopicKey<i64> = "min.compaction.lag.ms";
    MIN_INSYNC_REPLICAS: TopicKey<i32> = "min.insync.replicas";
    REMOTE_COPY_LAG_BYTES: TopicKey<i64> = "remote.copy.lag.bytes";
    REMOTE_COPY_LAG_MS: TopicKey<i64> = "remote.copy.lag.ms";
    REMOTE_LOG_DELETE_ON_DISABLE: TopicKey<bool> = "remote.log.delete.on.disable";
    REMOTE_STORAGE_ENABLE: TopicKey<bool> = "remote.storage.enable";
    RETENTION_BYTES: TopicKey<i64> = "retention.bytes";
    RETENTION_MS: TopicKey<i64> = "retention.ms";
    SEGMENT_BYTES: TopicKey<i32> = "segment.bytes";
    UNCLEAN_LEADER_ELECTION_ENABLE: TopicKey<bool> = "unclean.leader.election.enable";
}
