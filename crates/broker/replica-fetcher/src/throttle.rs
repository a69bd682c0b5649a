//! Replication throttling (KIP-73): replicas that are catching up after a reassignment leave bandwidth for clients. An
//! in-sync replica is never throttled, or acks=all would wait for the throttle.
//!
//! `leader.replication.throttled.rate` and its follower counterpart are broker configs, and topic configs list the
//! replicas they apply to. `kafka-reassign-partitions --throttle` sets both.
//!
//! While automatic balancing is enabled, its rate applies to every other replica that a reassignment is adding. The
//! balancer therefore sets no config that it would have to remove, or that could overwrite an operator's.

use config::{NodeConfig, keys, topic_keys};
use metadata::MetadataImage;
use node_context::{BROKER_CONFIGS, DynamicConfig, broker_config, quota_window};
use parking_lot::Mutex;
use quota::{Rate, RateWindow};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use types::{MonotonicTime, NodeId, TopicPartition};

/// The most bytes of a throttled partition in one response, unless its first batch is larger. A throttle delays only
/// the next fetch, so larger responses would exceed a low rate for a long time.
pub const THROTTLED_FETCH_BYTES_MAX: usize = 1 << 20;

/// The node's role in replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicationRole {
    /// `leader.replication.throttled.rate`.
    Leader,
    /// `follower.replication.throttled.rate`.
    Follower,
}

impl ReplicationRole {
    fn name(self) -> &'static str {
        match self {
            ReplicationRole::Leader => "leader",
            ReplicationRole::Follower => "follower",
        }
    }
    /// Returns the name of the broker config that holds the role's rate.
    fn rate_config(self) -> String {
        format!("{}.replication.throttled.rate", self.name())
    }
}

/// The replication quota for either the leader or the follower role, in bytes per second, and the recently measured
/// rate.
#[derive(Default)]
struct ReplicationQuota {
    quota: Option<f64>,
    /// The quota for added replicas to which `quota` does not apply. Set while automatic balancing is enabled.
    balancer_quota: Option<f64>,
    rate: Rate,
}

/// A node's leader and follower replication throttles.
pub struct ReplicationThrottle {
    node: NodeId,
    window: RateWindow,
    leader: Mutex<ReplicationQuota>,
    follower: Mutex<ReplicationQuota>,
    /// Whether any quota is set. Without one, replication takes neither lock.
    is_enabled: AtomicBool,
}

impl ReplicationThrottle {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        Self {
            node: NodeId(config.node_id),
            window: quota_window(
                config,
                keys::REPLICATION_QUOTA_WINDOW_NUM,
                keys::REPLICATION_QUOTA_WINDOW_SIZE_SECONDS,
            ),
            leader: Mutex::default(),
            follower: Mutex::default(),
            is_enabled: AtomicBool::new(false),
        }
    }

    fn quota_for(&self, side: ReplicationRole) -> &Mutex<ReplicationQuota> {
        match side {
            ReplicationRole::Leader => &self.leader,
            ReplicationRole::Follower => &self.follower,
        }
    }

    /// Applies the current broker configs.
    pub fn reconfigure(&self, config: &NodeConfig, image: &MetadataImage) {
        let dynamic = DynamicConfig::new(config, image);
        let balancer_quota = if dynamic.is_balancer_enabled() {
            Some(dynamic.balancer_throttle_bytes_per_second())
        } else {
            None
        };

        let mut is_enabled = balancer_quota.is_some();
        for side in [ReplicationRole::Leader, ReplicationRole::Follower] {
            self.quota_for(side).lock().balancer_quota = balancer_quota;

            let quota = configured_quota(side, config, image);
            self.quota_for(side).lock().quota = quota;
            is_enabled |= quota.is_some();
        }

        self.is_enabled.store(is_enabled, Ordering::Relaxed);
    }

    /// Returns whether any replica may be throttled.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled.load(Ordering::Relaxed)
    }

    /// Returns the current limit for a role in bytes per second, if there is one.
    pub fn bytes_per_second(&self, side: ReplicationRole) -> Option<f64> {
        self.quota_for(side).lock().quota
    }

    /// Returns how long replication of a partition to `follower` must wait, or `None` if no throttle applies.
    pub fn required_delay(
        &self,
        side: ReplicationRole,
        image: &MetadataImage,
        partition: &TopicPartition,
        follower: NodeId,
        now: MonotonicTime,
    ) -> Option<Duration> {
        if !self.is_enabled() {
            return None;
        }

        let registration = image
            .topics()
            .by_name(&partition.topic)?
            .partition(partition.partition.0)?;
        // An in-sync replica is never throttled, or acks=all would wait for the throttle.
        if registration.isr.contains(&follower) {
            return None;
        }

        let mut limit = self.quota_for(side).lock();
        let quota = if let Some(quota) = limit.quota
            && is_listed(side, image, partition, self.node)
        {
            quota
        } else if let Some(quota) = limit.balancer_quota
            && registration.adding.contains(&follower)
        {
            quota
        } else {
            return None;
        };

        Some(limit.rate.throttle_time(now, self.window, quota))
    }

    /// Records bytes replicated for a throttled partition.
    pub fn record_bytes(&self, side: ReplicationRole, now: MonotonicTime, bytes: usize) {
        self.quota_for(side)
            .lock()
            .rate
            .record(now, self.window, bytes as f64);
    }
}

/// Returns this broker's rate for a role in bytes per second, or `None` if it is unlimited.
fn configured_quota(
    side: ReplicationRole,
    config: &NodeConfig,
    image: &MetadataImage,
) -> Option<f64> {
    let rate: f64 = broker_config(config, image, &side.rate_config())?
        .parse()
        .ok()?;
    let is_limited = rate < i64::MAX as f64;
    is_limited.then_some(rate)
}

/// Returns whether the topic lists the partition's replica on `broker` as throttled.
fn is_listed(
    side: ReplicationRole,
    image: &MetadataImage,
    partition: &TopicPartition,
    broker: NodeId,
) -> bool {
    let key = match side {
        ReplicationRole::Leader => topic_keys::LEADER_REPLICATION_THROTTLED_REPLICAS,
        ReplicationRole::Follower => topic_keys::FOLLOWER_REPLICATION_THROTTLED_REPLICAS,
    };
    let throttled_replicas = image.topic_configs(&partition.topic).get(key);

    let replica = format!("{}:{broker}", partition.partition.0);
    config::list_items(throttled_replicas.unwrap_or_default())
        .any(|item| item == "*" || item == replica)
}

/// Describes the throttle, on either broker, that applies while `follower` is out of sync. Returns `None` if there is
/// none.
pub(crate) fn describe_throttle(
    image: &MetadataImage,
    partition: &TopicPartition,
    leader: NodeId,
    follower: NodeId,
) -> Option<String> {
    let sides = [
        (ReplicationRole::Follower, follower),
        (ReplicationRole::Leader, leader),
    ];

    let mut throttles = Vec::new();
    for (side, broker) in sides {
        if !is_listed(side, image, partition, broker) {
            continue;
        }

        let name = side.rate_config();
        if let Some(rate) = rate_on_broker(image, broker, &name) {
            throttles.push((rate, format!("{name} is {rate} on broker {broker}")));
        }
    }

    let (_, lowest_rate_description) = throttles.into_iter().min()?;
    Some(lowest_rate_description)
}

/// Returns the rate that the metadata sets for `broker` or for all brokers, or `None` if it is unlimited.
fn rate_on_broker(image: &MetadataImage, broker: NodeId, config_name: &str) -> Option<i64> {
    let broker_id = broker.to_string();
    let per_broker = image.configs(BROKER_CONFIGS, &broker_id);
    let cluster_wide = image.configs(BROKER_CONFIGS, "");
    let (_, value) = per_broker
        .chain(cluster_wide)
        .find(|(key, _)| *key == config_name)?;

    let rate: i64 = value.parse().ok()?;
    (rate < i64::MAX).then_some(rate)
}

#[cfg(test)]
mod tests {
    use super::ReplicationRole;
    use super::ReplicationThrottle;
    use config::{NodeConfig, Properties};
    use metadata::{MetadataChanges, MetadataImage};
    use protocol::messages::config_record::ConfigRecord;
    use protocol::messages::partition_record::PartitionRecord;
    use protocol::messages::topic_record::TopicRecord;
    use types::{MonotonicTime, NodeId, TopicPartition, Uuid};

    fn config_record(
        kind: i8,
        name: &'static str,
        key: &'static str,
        value: &'static str,
    ) -> ConfigRecord<'static> {
        ConfigRecord {
            resource_type: kind,
            resource_name: name.into(),
            name: key.into(),
            value: Some(value.into()),
            ..ConfigRecord::default()
        }
    }

    #[test]
    fn only_out_of_sync_replicas_are_throttled() {
        let lines = "process.roles=broker,controller\nnode.id=1\nlog.dirs=/d\nlisteners=PLAINTEXT://127.0.0.1:0\n";
        let node = NodeConfig::from_properties(&Properties::parse(lines))
            .expect("the properties should be valid")
            .config;
        let mut image = MetadataImage::default();
        let topic = TopicRecord {
            name: "t".into(),
            topic_id: Uuid(7),
            ..TopicRecord::default()
        };
        let partition = PartitionRecord {
            topic_id: Uuid(7),
            partition_id: 0,
            replicas: vec![1, 2, 3],
            isr: vec![1, 2],
            leader: 1,
            ..PartitionRecord::default()
        };
        let rate = config_record(4, "1", "leader.replication.throttled.rate", "1000");
        let replicas = config_record(2, "t", "leader.replication.throttled.replicas", "0:1");
        for record in [topic.into(), partition.into(), rate.into(), replicas.into()] {
            image.apply(&record, &mut MetadataChanges::default());
        }
        let throttle = ReplicationThrottle::new(&node);
        throttle.reconfigure(&node, &image);
        let t0 = TopicPartition::new("t", 0);
        let wait = |follower| {
            throttle.required_delay(
                ReplicationRole::Leader,
                &image,
                &t0,
                NodeId(follower),
                MonotonicTime(0),
            )
        };
        assert!(wait(3).is_some_and(|wait| wait.is_zero()));
        throttle.record_bytes(ReplicationRole::Leader, MonotonicTime(0), 100_000);
        assert!(wait(3).is_some_and(|wait| !wait.is_zero()));
        assert_eq!(wait(2), None, "an in-sync replica should not be throttled");
        assert_eq!(
            throttle.required_delay(
                ReplicationRole::Follower,
                &image,
                &t0,
                NodeId(3),
                MonotonicTime(0)
            ),
            None,
            "nothing should be throttled without a configured rate"
        );
    }

    #[test]
    fn balancer_rate_applies_to_added_replicas_that_no_other_throttle_lists() {
        let lines = "process.roles=broker,controller\nnode.id=1\nlog.dirs=/d\nlisteners=PLAINTEXT://127.0.0.1:0\n";
        let node = NodeConfig::from_properties(&Properties::parse(lines))
            .unwrap()
            .config;
        let mut image = MetadataImage::default();
        let topic = TopicRecord {
            name: "t".into(),
            topic_id: Uuid(7),
            ..TopicRecord::default()
        };
        let partition = PartitionRecord {
            topic_id: Uuid(7),
            partition_id: 0,
            replicas: vec![1, 2, 3],
            adding_replicas: vec![3],
            isr: vec![1],
            leader: 1,
            ..PartitionRecord::default()
        };
        for record in [topic.into(), partition.into()] {
            image.apply(&record, &mut MetadataChanges::default());
        }
        let throttle = ReplicationThrottle::new(&node);
        throttle.record_bytes(ReplicationRole::Leader, MonotonicTime(0), 100_000);
        let mut waits_after = |config: ConfigRecord<'static>| {
            image.apply(&config.into(), &mut MetadataChanges::default());
            throttle.reconfigure(&node, &image);
            let t0 = TopicPartition::new("t", 0);
            [2, 3].map(|follower| {
                let (side, now) = (ReplicationRole::Leader, MonotonicTime(0));
                throttle
                    .required_delay(side, &image, &t0, NodeId(follower), now)
                    .map(|wait| wait.as_secs())
            })
        };
        let rate = config_record(4, "", "thalweg.balancer.throttle.bytes.per.second", "1000");
        assert_eq!(waits_after(rate), [None, None]);
        assert_eq!(
            waits_after(config_record(4, "", "thalweg.balancer.enable", "true")),
            [None, Some(90)]
        );
        assert_eq!(
            waits_after(config_record(
                4,
                "1",
                "leader.replication.throttled.rate",
                "2000"
            )),
            [None, Some(90)]
        );
        assert_eq!(
            waits_after(config_record(
                2,
                "t",
                "leader.replication.throttled.replicas",
                "*"
            )),
            [Some(40); 2]
        );
    }
}
