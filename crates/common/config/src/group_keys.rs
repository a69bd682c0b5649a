//! The keys with which group configs are read, sorted by name. To read another config, add its key here.
//!
//! A key does not compile unless it matches its row in the table of group configs.

use crate::key::{Text, keys};
use crate::resource_key::GroupKey;

keys! {
    CONSUMER_ASSIGNMENT_INTERVAL_MS: GroupKey<i32> = "consumer.assignment.interval.ms";
    CONSUMER_HEARTBEAT_INTERVAL_MS: GroupKey<i32> = "consumer.heartbeat.interval.ms";
    CONSUMER_SESSION_TIMEOUT_MS: GroupKey<i32> = "consumer.session.timeout.ms";
    ERRORS_DEADLETTERQUEUE_COPY_RECORD_ENABLE: GroupKey<bool> = "errors.deadletterqueue.copy.record.enable";
    ERRORS_DEADLETTERQUEUE_TOPIC_NAME: GroupKey<Text> = "errors.deadletterqueue.topic.name";
    SHARE_ASSIGNMENT_INTERVAL_MS: GroupKey<i32> = "share.assignment.interval.ms";
    SHARE_AUTO_OFFSET_RESET: GroupKey<Text> = "share.auto.offset.reset";
    SHARE_DELIVERY_COUNT_LIMIT: GroupKey<i32> = "share.delivery.count.limit";
    SHARE_HEARTBEAT_INTERVAL_MS: GroupKey<i32> = "share.heartbeat.interval.ms";
    SHARE_ISOLATION_LEVEL: GroupKey<Text> = "share.isolation.level";
    SHARE_KEY_ORDER_ENABLE: GroupKey<bool> = "share.key.order.enable";
    SHARE_PARTITION_MAX_RECORD_LOCKS: GroupKey<i32> = "share.partition.max.record.locks";
    SHARE_RECORD_LOCK_DURATION_MS: GroupKey<i32> = "share.record.lock.duration.ms";
    SHARE_RENEW_ACKNOWLEDGE_ENABLE: GroupKey<bool> = "share.renew.acknowledge.enable";
    SHARE_SESSION_TIMEOUT_MS: GroupKey<i32> = "share.session.timeout.ms";
    STREAMS_ASSIGNMENT_INTERVAL_MS: GroupKey<i32> = "streams.assignment.interval.ms";
    STREAMS_ASSIGNOR_NAME: GroupKey<Text> = "streams.assignor.name";
    STREAMS_HEARTBEAT_INTERVAL_MS: GroupKey<i32> = "streams.heartbeat.interval.ms";
    STREAMS_INITIAL_REBALANCE_DELAY_MS: GroupKey<i32> = "streams.initial.rebalance.delay.ms";
    STREAMS_NUM_STANDBY_REPLICAS: GroupKey<i32> = "streams.num.standby.replicas";
    STREAMS_RACK_AWARE_ASSIGNMENT_TAGS: GroupKey<Text> = "streams.rack.aware.assignment.tags";
    STREAMS_SESSION_TIMEOUT_MS: GroupKey<i32> = "streams.session.timeout.ms";
}
