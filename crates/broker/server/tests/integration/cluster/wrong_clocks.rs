//! One wrong clock deletes nothing early, and does not keep the cluster from deleting what is old.

use super::nodes::{Cluster, QuorumLayout, features_at, wait_until};
use crate::cluster::connect_client;
use client::{
    Admin, Client, CommittedOffset, GroupMetadata, Isolation, NewTopic, Producer, ProducerOptions,
    ProducerRecord,
};
use metadata::MetadataVersion;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use thalweg_server::NodeEnvironment;
use types::{Clock, MonotonicTime, Timestamp};

const DAY_MS: i64 = 86_400_000;
const MONTH_MS: i64 = 30 * DAY_MS;

const CONFIGS: [(&str, &str); 4] = [
    ("log.retention.check.interval.ms", "50"),
    ("offsets.retention.check.interval.ms", "50"),
    ("offsets.topic.num.partitions", "1"),
    ("offsets.topic.replication.factor", "1"),
];

#[derive(Debug)]
struct WrongClock {
    real: Arc<dyn Clock>,
    error_ms: Arc<AtomicI64>,
}

impl Clock for WrongClock {
    fn wall_time(&self) -> Timestamp {
        let error_ms = self.error_ms.load(Ordering::Relaxed);
        self.real.wall_time().plus_millis(error_ms)
    }

    fn monotonic(&self) -> MonotonicTime {
        self.real.monotonic()
    }
}

/// A cluster in which one broker has a clock that can be wrong. That broker leads all partitions and groups.
struct Fixture {
    cluster: Cluster,
    broker: i32,
    error_ms: Arc<AtomicI64>,
    client: Client,
    admin: Admin,
}

impl Fixture {
    async fn start(nodes: i32, quorum: QuorumLayout, broker: i32) -> Fixture {
        let features = features_at(MetadataVersion::LATEST);
        let mut cluster = Cluster::format("wrong-clock", nodes, quorum, &CONFIGS, features);
        let error_ms = Arc::default();
        for id in 1..=nodes {
            if id == broker {
                cluster.start_node_in_env(id, environment(&error_ms));
            } else {
                cluster.start_node(id);
            }
        }
        cluster.wait_ready().await;

        let client = connect_client(&cluster).await;
        let fixture = Fixture {
            cluster,
            broker,
            error_ms,
            admin: Admin::new(client.clone()),
            client,
        };

        let compacted = [("cleanup.policy", "compact")];
        fixture.create("__consumer_offsets", &compacted).await;
        fixture
    }

    async fn create(&self, name: &str, configs: &[(&str, &str)]) {
        let configs = configs.iter();
        let topic = NewTopic {
            name: name.to_owned(),
            assignments: [(0, vec![self.broker])].into(),
            configs: configs
                .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
                .collect(),
            ..NewTopic::default()
        };
        self.admin
            .create_topic(&topic, false)
            .await
            .expect("the topic should be created");
    }

    async fn write(&self, topic: &str, timestamp_ms: Option<i64>) {
        let options = ProducerOptions::default();
        let producer = Producer::new(self.client.clone(), options)
            .await
            .expect("the producer should be created");
        let record = ProducerRecord {
            value: Some(b"v"),
            timestamp_ms,
            ..ProducerRecord::default()
        };

        let delivery = producer
            .send(topic, &record)
            .await
            .expect("the record should be buffered");
        delivery
            .wait()
            .await
            .expect("the record should be acknowledged");
    }

    /// Stores a record with the broker's timestamp, and an offset.
    async fn store_new_data(&self) {
        self.create("new", &[("message.timestamp.type", "LogAppendTime")])
            .await;
        self.write("new", None).await;

        let committed = CommittedOffset {
            offset: 1,
            leader_epoch: -1,
            metadata: String::new(),
        };
        let offsets = BTreeMap::from([(("new".to_owned(), 0), committed)]);
        let member = GroupMetadata::without_members("g");
        let committed = self.admin.commit_member_offsets(&member, &offsets).await;
        committed.expect("the offset should be committed");
    }

    async fn offset_range(&self, topic: &str) -> Option<(i64, i64)> {
        let range = self
            .client
            .offset_range(topic, 0, Isolation::ReadUncommitted);
        range.await.ok()
    }

    /// Waits until retention has deleted a record that is eight days old, and then checks that the new data remains.
    async fn assert_only_old_data_expires(&self) {
        let now = NodeEnvironment::real().clock.wall_time();
        let any_timestamp = [("message.timestamp.after.max.ms", "9223372036854775807")];
        self.create("old", &any_timestamp).await;

        // The second record is deleted by a check that begins after a complete one.
        for end in 1..=2 {
            self.write("old", Some(now.0 - 8 * DAY_MS)).await;
            wait_until("the old record expires", async || {
                self.offset_range("old").await == Some((end, end))
            })
            .await;
        }

        let offsets = self.admin.group_offsets("g", Isolation::ReadUncommitted);
        assert_eq!(
            offsets.await.expect("the offsets should be fetched").len(),
            1
        );
        assert_eq!(self.offset_range("new").await, Some((0, 1)));
    }

    async fn await_report(&self, reason: &str) {
        let subject = format!("clock of broker {}", self.broker);
        wait_until(reason, async || {
            let health = admin_tools::check_health_with_mirrors(&self.admin).await;
            let problems = health.map(|health| health.problems).unwrap_or_default();
            problems
                .iter()
                .any(|problem| problem.subject == subject && problem.reason.ends_with(reason))
        })
        .await;
    }

    fn set_error(&self, error_ms: i64) {
        self.error_ms.store(error_ms, Ordering::Relaxed);
    }

    fn start_broker(&mut self) {
        self.cluster
            .start_node_in_env(self.broker, environment(&self.error_ms));
    }
}

fn environment(error_ms: &Arc<AtomicI64>) -> NodeEnvironment {
    let real = NodeEnvironment::real();
    let clock = WrongClock {
        real: Arc::clone(&real.clock),
        error_ms: Arc::clone(error_ms),
    };

    NodeEnvironment {
        clock: Arc::new(clock),
        ..real
    }
}

#[tokio::test]
async fn only_controller_that_boots_first_with_a_fast_clock_deletes_nothing_early() {
    let mut fixture = Fixture::start(3, QuorumLayout::Static(1), 1).await;
    fixture.store_new_data().await;
    for id in [3, 2, 1] {
        fixture.cluster.stop(id).await;
    }

    fixture.set_error(MONTH_MS);
    fixture.start_broker();
    fixture.cluster.wait_ready().await;
    assert_eq!(fixture.offset_range("new").await, Some((0, 1)));

    fixture.cluster.start_node(2);
    fixture.cluster.start_node(3);
    fixture.await_report("deletes data by their time").await;
    fixture.assert_only_old_data_expires().await;
}

#[tokio::test]
async fn slow_clock_does_not_stop_retention() {
    let fixture = Fixture::start(3, QuorumLayout::Static(3), 1).await;
    fixture.set_error(-MONTH_MS);
    fixture.await_report("deletes data by their time").await;

    fixture.store_new_data().await;
    fixture.assert_only_old_data_expires().await;
}

/// The controller is never asked for the time, so this is also how a broker works with Kafka's controllers.
#[tokio::test]
async fn only_broker_compares_its_clock_with_the_metadata_log() {
    let mut fixture = Fixture::start(2, QuorumLayout::DedicatedController, 2).await;
    fixture.set_error(-MONTH_MS);
    fixture.await_report("to the earlier time").await;
    fixture.store_new_data().await;

    fixture.cluster.stop(2).await;
    fixture.set_error(MONTH_MS);
    fixture.start_broker();
    fixture.await_report("to the earlier time").await;
    fixture.assert_only_old_data_expires().await;
}

#[tokio::test]
async fn lone_node_holds_back_after_a_jump() {
    let fixture = Fixture::start(1, QuorumLayout::Static(1), 1).await;
    fixture.store_new_data().await;

    fixture.set_error(MONTH_MS);
    fixture.await_report("to the earlier time").await;
    fixture.assert_only_old_data_expires().await;
}
