//! Cluster backups and restores, with a directory as the object store.

mod encryption;
mod later_changes;
mod selection;
mod tenants;

use super::health::await_problem;
use super::nodes::{Cluster, QuorumLayout, SINGLE_NODE_CONFIGS, features_at, wait_until};
use super::tiered_storage::{list_objects, tiered_storage_configs};
use crate::cluster::{
    WAIT_TIMEOUT, connect_client, create, produce, read_partition_values, set_config,
};
use backup_runtime::{BackupError, BackupSource, ExpiredRecords, RestoreOptions, RestorePlan};
use client::acl::Acl;
use client::{
    Admin, CommittedOffset, ConfigResource, Isolation, MirrorChange, NewTopic, Producer,
    ProducerOptions, ProducerRecord, TransactionOptions,
};
use config::{Properties, RestoreSource, TieredStorageConfig};
use metadata::MetadataVersion;
use protocol::messages::cluster_backup_response::BackupSummary;
use protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use protocol::messages::prepare_backup_request::PrepareBackupRequest;
use protocol::messages::restore_partition_request::RestorePartitionRequest;
use protocol::mirror::CutoverKind;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use test_util::TempDir;
use types::{ErrorCode, ProducerId, Uuid};

type Configs = &'static [(&'static str, &'static str)];

const TIERED: Configs = &[("remote.storage.enable", "true"), ("retention.ms", "-1")];
const COMPACTED: Configs = &[("cleanup.policy", "compact")];
const OWN_PREFIX: Configs = &[("rsm.config.key.prefix", "copy/")];
const AUTHORIZER: Configs = &[
    (
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ),
    ("allow.everyone.if.no.acl.found", "true"),
];
const SOURCE_PREFIX: &str = "source/";
const INTERVAL: &str = "thalweg.backup.interval.ms";

/// One of several clusters that share a store and a cluster ID.
struct TestCluster {
    nodes: Cluster,
    admin: Admin,
    tiering: TieredStorageConfig,
    /// The backup that this cluster restores, or `None` for the latest.
    backup_id: Option<Uuid>,
    allows_unencrypted: bool,
}

impl TestCluster {
    async fn start(store: &Path, number: u64, node_count: i32, more: Configs) -> TestCluster {
        let own = [
            ("rsm.config.key.prefix", SOURCE_PREFIX),
            (INTERVAL, "0"),
            ("thalweg.metrics.listen", "127.0.0.1:0"),
        ];
        let configs = [
            &tiered_storage_configs(store)[..],
            &SINGLE_NODE_CONFIGS,
            &own,
            more,
        ]
        .concat();
        let features = features_at(MetadataVersion::LATEST);
        let mut nodes = Cluster::format(
            "backups",
            node_count,
            QuorumLayout::Static(1),
            &configs,
            features,
        );
        nodes.vary_seeds(number);
        (1..=node_count).for_each(|id| nodes.start_node(id));
        nodes.wait_ready().await;
        let mut properties = Properties::default();
        configs
            .iter()
            .for_each(|(name, value)| properties.set(*name, *value));
        let tiering = TieredStorageConfig::from_properties(&properties)
            .expect("the configs should be valid")
            .expect("tiering should be enabled");
        let admin = Admin::new(connect_client(&nodes).await);
        let broker_count = async || {
            admin
                .client()
                .refresh_all()
                .await
                .expect("Metadata should succeed")
                .brokers
                .len()
        };
        wait_until("all brokers are known", async || {
            broker_count().await == node_count as usize
        })
        .await;
        TestCluster {
            nodes,
            admin,
            tiering,
            backup_id: None,
            allows_unencrypted: false,
        }
    }

    async fn create(&self, topic: &str, configs: Configs, values: Range<u32>) {
        create(self.admin.client(), topic, configs)
            .await
            .expect("the topic should be created");
        self.write(topic, values).await;
    }

    async fn write(&self, topic: &str, values: Range<u32>) {
        send(&self.producer(None).await, topic, values).await;
    }

    async fn producer(&self, transactional_id: Option<&str>) -> Producer {
        let transactional = transactional_id.map(|id| TransactionOptions {
            id: id.to_owned(),
            timeout: WAIT_TIMEOUT,
        });
        let options = ProducerOptions {
            transactional,
            ..ProducerOptions::default()
        };
        Producer::new(self.admin.client().clone(), options)
            .await
            .expect("the producer should be created")
    }

    async fn assert_values(&self, topic: &str, expected: impl IntoIterator<Item = u32>) {
        let expected: Vec<u32> = expected.into_iter().collect();
        let read = read_partition_values(
            self.admin.client(),
            Isolation::ReadCommitted,
            topic,
            0,
            expected.len(),
        );
        assert_eq!(read.await, expected, "{topic}");
    }

    async fn back_up(&self) -> BackupSummary<'static> {
        self.admin
            .take_cluster_backup()
            .await
            .expect("the backup should succeed")
            .latest
            .expect("a backup should exist")
    }

    async fn set_default(&self, name: &str, value: &str) {
        set_config(
            self.admin.client(),
            &ConfigResource::Broker(None),
            name,
            Some(value),
        )
        .await
        .expect("the config should be set");
    }

    /// Plans a restore at a time when all heartbeats have expired, unless `time_ms` gives another.
    async fn plan(
        &self,
        from_prefix: Option<&str>,
        time_ms: Option<i64>,
    ) -> Result<RestorePlan, BackupError> {
        let source = match from_prefix {
            Some(prefix) => BackupSource::Prefix(prefix.to_owned()),
            None => BackupSource::TakeOver,
        };
        let mut options = self.restore_options(source);
        options.time_ms = time_ms.unwrap_or(options.time_ms);

        RestorePlan::new(self.admin.clone(), options, &|_| {}).await
    }

    fn restore_options(&self, source: BackupSource) -> RestoreOptions {
        RestoreOptions {
            tiering: self.tiering.clone(),
            source,
            selection: None,
            expired_records: ExpiredRecords::Keep,
            backup_id: self.backup_id,
            allows_unencrypted: self.allows_unencrypted,
            time_ms: thalweg_server::NodeEnvironment::real().clock.wall_time().0 + 900_000,
        }
    }

    async fn restore(&self, from_prefix: Option<&str>) -> RestorePlan {
        let mut plan = self
            .plan(from_prefix, None)
            .await
            .expect("the restore should be possible");
        plan.execute(&|_| {})
            .await
            .expect("the restore should succeed");
        plan
    }

    async fn metric(&self, name: &str) -> i64 {
        let text = self.nodes.scrape_all_metrics().await;
        text.lines()
            .filter_map(|line| line.strip_prefix(name)?.trim().parse::<i64>().ok())
            .sum()
    }

    /// Deletes the records of topic `t` before `offset`, and waits until the counter `metric` increases.
    async fn trim_until_counted(&self, offset: i64, metric: &str) {
        let before = self.metric(metric).await;
        self.admin
            .delete_records("t", 0, offset)
            .await
            .expect("the records should be deleted");
        wait_until(metric, async || self.metric(metric).await > before).await;
    }
}

/// Sends the values as one batch, each with itself as the key.
async fn send(producer: &Producer, topic: &str, values: Range<u32>) {
    for value in values.map(|value| value.to_string()) {
        let bytes = Some(value.as_bytes());
        let record = ProducerRecord {
            partition: Some(0),
            key: bytes,
            value: bytes,
            ..ProducerRecord::default()
        };
        producer
            .send(topic, &record)
            .await
            .expect("the record should be buffered");
    }
    producer
        .flush()
        .await
        .expect("the records should be acknowledged");
}

/// Returns the objects whose paths contain `part`, sorted.
fn objects(store: &Path, part: &str) -> Vec<PathBuf> {
    let mut found = list_objects(store);
    found.retain(|path| {
        path.strip_prefix(store)
            .expect("the object should be in the store")
            .to_string_lossy()
            .contains(part)
    });
    found.sort();
    found
}

fn corrupt(object: &Path) {
    let mut bytes = std::fs::read(object).expect("the object should be read");
    *bytes.last_mut().expect("the object should not be empty") ^= 1;
    std::fs::write(object, bytes).expect("the object should be written");
}

#[track_caller]
fn assert_fails<T>(result: Result<T, impl ToString>, expected: &str) {
    let error = result.err().expect("the operation should fail").to_string();
    assert!(error.contains(expected), "{error}");
}

#[track_caller]
fn assert_warns(plan: &RestorePlan, expected: &str) {
    assert!(
        plan.warnings
            .iter()
            .any(|warning| warning.contains(expected)),
        "{:?}",
        plan.warnings
    );
}

#[tokio::test]
async fn restore_aborts_open_transactions_on_every_replica_and_forgets_producers() {
    let store = TempDir::new("backups");
    let old = TestCluster::start(&store, 0, 3, &[("default.replication.factor", "3")]).await;
    old.create("t", TIERED, 0..3).await;
    old.create("c", COMPACTED, 0..3).await;
    let producer = old.producer(Some("tx")).await;
    for values in [3..5, 90..92, 95..97] {
        producer.begin_transaction().unwrap();
        send(&producer, "t", values.clone()).await;
        send(&producer, "c", values.clone()).await;
        match values.start {
            3 => producer.commit().await.unwrap(),
            90 => producer.abort().await.unwrap(),
            _ => {}
        }
    }
    // The segment is rolled inside the transaction, and uploaded once that has ended.
    let commit = async {
        let has_rolled = |node| {
            old.nodes
                .log_dir_contains_file(node, "t-0/00000000000000000011.log")
        };
        wait_until("the leader has rolled", async || (1..=3).any(has_rolled)).await;
        producer.commit().await.unwrap();
    };
    tokio::join!(old.back_up(), commit);

    let mut new = TestCluster::start(&store, 1, 2, OWN_PREFIX).await;
    let _caches_low_producer_ids = new.producer(None).await;
    let plan = new.restore(Some(SOURCE_PREFIX)).await;
    assert_warns(&plan, "replication factor of 2 of 2 topics is reduced to 2");
    assert_eq!(
        plan.logs.values().map(|log| log.end).collect::<Vec<_>>(),
        [11, 11]
    );
    for node in [2, 1] {
        new.nodes.stop(node).await;
        new.nodes.start_node(node);
        new.nodes.wait_ready().await;
        for topic in ["t", "c"] {
            new.nodes.wait_in_sync(topic, 2).await;
            let value = 7 - node.unsigned_abs();
            new.write(topic, value..value + 1).await;
            new.assert_values(topic, 0..=value).await;
            let producers = new.admin.describe_producers(topic, 0).await.unwrap();
            assert!(
                producers
                    .iter()
                    .all(|producer| producer.producer_id >= ProducerId::RESTORE_GAP),
                "{producers:?}"
            );
        }
    }
}

#[tokio::test]
async fn interrupted_restore_continues_its_backup_and_never_changes_the_source() {
    let store = TempDir::new("backups");
    let old = TestCluster::start(&store, 0, 1, &[]).await;
    old.create("t", TIERED, 0..10).await;
    old.create(
        "c",
        &[("cleanup.policy", "compact,delete"), ("retention.ms", "-1")],
        0..10,
    )
    .await;
    old.create("local", &[("retention.ms", "-1")], 0..10).await;
    old.create("g-1-repartition", &[("retention.ms", "-1")], 0..10)
        .await;
    old.admin
        .delete_records("g-1-repartition", 0, 6)
        .await
        .unwrap();
    old.admin.delete_records("t", 0, 4).await.unwrap();
    old.admin.delete_records("c", 0, 4).await.unwrap();
    let offsets = |offsets: [i64; 3]| {
        ["t", "c", "local"]
            .map(|topic| (topic.to_owned(), 0))
            .into_iter()
            .zip(offsets)
    };
    let committed = |(tp, offset)| {
        (
            tp,
            CommittedOffset {
                offset,
                leader_epoch: -1,
                metadata: "m".to_owned(),
            },
        )
    };
    old.admin
        .commit_group_offsets("g", &offsets([7, 99, 2]).map(committed).collect())
        .await
        .unwrap();
    old.admin
        .alter_share_offsets("s", &offsets([7, 10, 2]).collect())
        .await
        .unwrap();
    let group = ConfigResource::Group("s".to_owned());
    set_config(
        old.admin.client(),
        &group,
        "share.auto.offset.reset",
        Some("earliest"),
    )
    .await
    .unwrap();
    old.set_default("thalweg.topic.policy.min.replication.factor", "2")
        .await;
    let first = old.back_up().await;
    assert_eq!(
        first
            .excluded_topics
            .iter()
            .map(|topic| &*topic.name)
            .collect::<Vec<_>>(),
        ["local"]
    );

    let mut new = TestCluster::start(&store, 1, 1, OWN_PREFIX).await;
    new.create("c", &[], 0..0).await;
    let (mut plan, interrupt) = (
        new.plan(Some(SOURCE_PREFIX), None).await.unwrap(),
        tokio::sync::Notify::new(),
    );
    let progress = |step: &str| {
        if step.contains("group offsets") {
            interrupt.notify_one();
        }
    };
    tokio::select! {
        biased;
        () = interrupt.notified() => {}
        result = plan.execute(&progress) => panic!("the restore was not interrupted: {result:?}"),
    }
    assert_eq!(
        latest_offset_error(&new, "t").await,
        ErrorCode::KafkaStorageError.code()
    );
    assert_fails(new.admin.take_cluster_backup().await, "is being restored");
    await_problem(&new.admin, "t-0", "is restoring the topic from a backup").await;
    new.nodes.kill(1).await;
    new.nodes.start_node(1);
    old.write("t", 10..15).await;
    old.write("c", 10..15).await;
    old.back_up().await;

    let (producer, source_segments) = (new.producer(None).await, objects(&store, "source/t-"));
    let (plan, ()) = tokio::join!(
        new.restore(Some(SOURCE_PREFIX)),
        produce(&producer, "t", 15..16)
    );
    assert_eq!(plan.name.id, first.backup_id);
    assert_warns(&plan, "topic local: records are not backed up");
    new.assert_values("t", 4..16).await;
    new.assert_values("c", 4..10).await;
    new.assert_values("g-1-repartition", 6..10).await;
    assert_eq!(plan.backup.running_applications_warning(), None);
    assert_eq!(
        new.admin
            .client()
            .offset_range("local", 0, Isolation::ReadCommitted)
            .await
            .unwrap(),
        (10, 10)
    );
    let restored = new
        .admin
        .group_offsets("g", Isolation::ReadCommitted)
        .await
        .unwrap();
    assert_eq!(restored, offsets([7, 10, 10]).map(committed).collect());
    let shared = new
        .admin
        .share_offsets("s")
        .await
        .unwrap()
        .into_iter()
        .map(|(tp, at)| (tp, at.start.unwrap()));
    assert_eq!(
        shared.collect::<BTreeMap<_, _>>(),
        offsets([7, 10, 10]).collect()
    );
    assert_eq!(
        new.admin.describe_configs(&group).await.unwrap(),
        old.admin.describe_configs(&group).await.unwrap()
    );
    assert_fails(
        create(new.admin.client(), "other", &[]).await,
        "violates the topic policy",
    );
    assert_fails(
        new.plan(Some(SOURCE_PREFIX), None).await,
        "the cluster is not empty",
    );
    new.trim_until_counted(15, "thalweg_remote_delete_segments_total")
        .await;
    assert_eq!(objects(&store, "source/t-"), source_segments);
}

async fn latest_offset_error(cluster: &TestCluster, topic: &str) -> i16 {
    let partitions = vec![ListOffsetsPartition {
        timestamp: -1,
        ..ListOffsetsPartition::default()
    }];
    let topics = vec![ListOffsetsTopic {
        name: topic.into(),
        partitions,
        ..ListOffsetsTopic::default()
    }];
    let (client, request) = (
        cluster.admin.client(),
        ListOffsetsRequest {
            replica_id: -1,
            topics,
            ..Default::default()
        },
    );
    let frame = client
        .send(
            &client
                .any_channel()
                .await
                .expect("a broker should be reachable"),
            &request,
        )
        .await
        .expect("the request should be sent");
    frame.decode().expect("the response should be valid").topics[0].partitions[0].error_code
}

#[tokio::test]
async fn takeover_fences_the_old_cluster_and_can_be_repeated() {
    let store = TempDir::new("backups");
    let mut first = TestCluster::start(&store, 0, 1, &[]).await;
    first.create("t", TIERED, 0..10).await;
    first.create("c", COMPACTED, 0..10).await;
    first.back_up().await;
    first.write("t", 10..20).await;
    let time = first.back_up().await.time;
    let mut second = TestCluster::start(&store, 1, 1, &[]).await;
    for _ in 0..5 {
        second.back_up().await;
    }
    assert_eq!(
        objects(&store, ".backup").len(),
        2 + 3,
        "each cluster should delete only its own backups"
    );
    tokio::select! {
        planned = second.plan(None, Some(time)) => assert_fails(planned, "still running"),
        () = wait_until("the restore fails", async || first.back_up().await.time < time) => unreachable!(),
    }
    assert_fails(second.plan(Some(SOURCE_PREFIX), None).await, "own prefix");
    first.nodes.kill(1).await;
    second.restore(None).await;
    second.write("t", 20..30).await;
    second.write("c", 10..20).await;
    second.back_up().await;

    second.nodes.kill(1).await;
    let third = TestCluster::start(&store, 2, 1, &[]).await;
    third.restore(None).await;
    third.assert_values("t", 0..30).await;
    third.assert_values("c", 0..20).await;
    third
        .trim_until_counted(10, "thalweg_remote_delete_segments_total")
        .await;
    assert_eq!(objects(&store, ".log").len(), 2);

    first.nodes.start_node(1);
    assert_fails(first.admin.take_cluster_backup().await, "has taken over");
    for cluster in [&first, &third] {
        cluster
            .trim_until_counted(20, "thalweg_remote_task_errors_total")
            .await;
    }
    assert_eq!(
        objects(&store, ".log").len(),
        2,
        "no cluster should delete segments while both are running"
    );
}

#[tokio::test]
async fn damage_and_gaps_in_backups_are_reported() {
    let store = TempDir::new("backups");
    let old = TestCluster::start(&store, 0, 1, &[]).await;
    old.create("t", TIERED, 0..0).await;
    old.create("c", COMPACTED, 0..0).await;
    for round in 0..5 {
        old.write("t", round..round + 1).await;
        old.write("c", round..round + 1).await;
        old.back_up().await;
    }
    old.trim_until_counted(1, "thalweg_remote_delete_segments_total")
        .await;
    let damaged = objects(&store, ".backup").remove(2);
    corrupt(&damaged);
    corrupt(&objects(&store, "/records/")[3]);
    let new = TestCluster::start(&store, 1, 1, OWN_PREFIX).await;
    assert_fails(
        new.plan(Some("other/"), None).await,
        "found no intact backup",
    );
    let plan = new.restore(Some(SOURCE_PREFIX)).await;
    assert_warns(&plan, "skipped backup");
    assert_warns(&plan, "c-0 is damaged");
    new.assert_values("t", 1..5).await;
    new.assert_values("c", 0..3).await;

    old.set_default("thalweg.backup.compacted.max.bytes", "1")
        .await;
    old.nodes.advance_minutes(60);
    let problems = old.back_up().await.problems;
    assert!(problems[0].starts_with("c-0: the log has"), "{problems:?}");
    wait_until("the backup is old", async || {
        old.metric("thalweg_backup_age_seconds").await >= 3_600
    })
    .await;
    old.set_default("thalweg.backup.compacted.max.bytes", "0")
        .await;

    // Nothing says which chunks the damaged backup uses, so they stay for as long as it does.
    let chunks = objects(&store, "source/thalweg-backups/records");
    for _ in 0..4 {
        old.back_up().await;
    }
    assert_eq!(objects(&store, "source/thalweg-backups/records"), chunks);
    std::fs::remove_file(damaged).unwrap();

    old.set_default(INTERVAL, "1").await;
    wait_until("scheduled backups delete the chunks", async || {
        objects(&store, "source/thalweg-backups/records").is_empty()
    })
    .await;
    wait_until("the backup is recent", async || {
        old.metric("thalweg_backup_age_seconds").await < 3_600
    })
    .await;
    assert_eq!(old.metric("thalweg_backup_excluded_topics").await, 1);
}

#[tokio::test]
async fn offline_partitions_and_groups_keep_their_earlier_state() {
    let store = TempDir::new("backups");
    let mut old = TestCluster::start(&store, 0, 2, &[]).await;
    for (name, node) in [("__consumer_offsets", 2), ("offline", 2), ("online", 1)] {
        let (assignments, configs) = (
            [(0, vec![node])].into(),
            [("cleanup.policy".into(), "compact".into())].into(),
        );
        let topic = NewTopic {
            name: name.to_owned(),
            assignments,
            configs,
            ..Default::default()
        };
        old.admin.create_topic(&topic, false).await.unwrap();
    }
    old.write("offline", 0..3).await;
    let committed = CommittedOffset {
        offset: 2,
        leader_epoch: -1,
        metadata: String::new(),
    };
    let offsets = BTreeMap::from([(("offline".to_owned(), 0), committed)]);
    old.admin.commit_group_offsets("g", &offsets).await.unwrap();
    let complete = old.back_up().await;
    old.nodes.stop(2).await;
    old.write("online", 0..5).await;
    let incomplete = old.back_up().await;
    assert_eq!(
        (incomplete.problems.len(), incomplete.complete_time),
        (2, complete.time),
        "{incomplete:?}"
    );

    let new = TestCluster::start(&store, 1, 1, OWN_PREFIX).await;
    assert_warns(
        &new.restore(Some(SOURCE_PREFIX)).await,
        "the backup is incomplete: offline-0",
    );
    new.assert_values("offline", 0..3).await;
    new.assert_values("online", 0..5).await;
    assert_eq!(
        new.admin
            .group_offsets("g", Isolation::ReadCommitted)
            .await
            .unwrap(),
        offsets
    );
}

#[tokio::test]
async fn backup_and_restore_requests_are_authorized() {
    let store = TempDir::new("backups");
    let cluster = TestCluster::start(&store, 0, 1, AUTHORIZER).await;
    let (admin, client) = (&cluster.admin, cluster.admin.client());
    let allow_describe = |resource_type, name| {
        Acl::from_codes([resource_type, 3, 8, 3], name, "User:*", "*").unwrap()
    };
    admin
        .create_acls(&[allow_describe(2, "secret")])
        .await
        .unwrap();
    cluster.create("t", &[], 0..1).await;
    cluster.back_up().await;
    let unprotected = TestCluster::start(&store, 1, 1, OWN_PREFIX).await;
    assert_fails(
        unprotected.plan(Some(SOURCE_PREFIX), None).await,
        "has no authorizer",
    );

    let (channel, topic_id) = (
        client.any_channel().await.unwrap(),
        admin.describe_topic("t").await.unwrap().id,
    );
    let request = RestorePartitionRequest {
        topic_id,
        log_start_offset: 1,
        ..RestorePartitionRequest::default()
    };
    let restore_partition = async || {
        client
            .send(&channel, &request)
            .await
            .unwrap()
            .decode()
            .unwrap()
            .error_code
    };
    assert_eq!(
        restore_partition().await,
        ErrorCode::InvalidRequest.code(),
        "the topic is not being restored"
    );
    admin
        .create_acls(&[allow_describe(4, "kafka-cluster")])
        .await
        .unwrap();
    let denied = ErrorCode::ClusterAuthorizationFailed;
    wait_until("the ACL applies", async || {
        restore_partition().await == denied.code()
    })
    .await;
    let prepared = client
        .send(&channel, &PrepareBackupRequest::default())
        .await
        .unwrap();
    assert_eq!(prepared.decode().unwrap().error_code, denied.code());
    assert!(admin.cluster_backup(false).await.unwrap().latest.is_some());
    assert_fails(admin.cluster_backup(true).await, denied.name());
    assert_fails(cluster.plan(None, None).await, denied.name());
    let stops_backups = &[(
        RestoreSource::CONFIG_NAME,
        "backup:6rhYFzCBSuSLQh4KGWsYhQ@1",
    )];
    assert_fails(create(client, "marked", stops_backups).await, denied.name());
}

#[tokio::test]
async fn mirrored_and_promoted_topics_are_restored() {
    let source = Cluster::start_second("backups-source", 1, &SINGLE_NODE_CONFIGS);
    source.wait_ready().await;
    let client = connect_client(&source).await;
    create(&client, "t", &[("retention.ms", "-1")])
        .await
        .unwrap();
    let transactional = Some(TransactionOptions {
        id: "tx".to_owned(),
        timeout: WAIT_TIMEOUT,
    });
    let producer = Producer::new(
        client.clone(),
        ProducerOptions {
            transactional,
            ..Default::default()
        },
    )
    .await
    .unwrap();
    for values in [0..2, 2..5, 90..92, 5..7] {
        producer.begin_transaction().unwrap();
        send(&producer, "t", values.clone()).await;
        if values.start == 90 {
            producer.abort().await
        } else {
            producer.commit().await
        }
        .unwrap();
    }
    Admin::new(client).delete_records("t", 0, 4).await.unwrap();

    let store = TempDir::new("backups");
    let old = TestCluster::start(&store, 0, 1, &[]).await;
    let settings = [
        ("bootstrap.servers".into(), source.bootstrap_servers()),
        ("sync.interval.ms".into(), "50".into()),
    ];
    old.admin
        .alter_mirror("m", &MirrorChange::Create(settings.into()))
        .await
        .unwrap();
    let range = async || {
        old.admin
            .client()
            .offset_range("t", 0, Isolation::ReadCommitted)
            .await
            .ok()
    };
    wait_until("the topic is mirrored", async || {
        range().await == Some((4, 13))
    })
    .await;
    let topic = ConfigResource::Topic("t".to_owned());
    set_config(
        old.admin.client(),
        &topic,
        "remote.storage.enable",
        Some("true"),
    )
    .await
    .unwrap();
    let assert_restores = async |number, end| {
        let backup = tokio::time::timeout(WAIT_TIMEOUT, old.back_up())
            .await
            .expect("all records should be uploaded");
        assert!(backup.problems.is_empty(), "{backup:?}");
        let new = TestCluster::start(&store, number, 1, OWN_PREFIX).await;
        new.restore(Some(SOURCE_PREFIX)).await;
        new.write("t", end..end + 1).await;
        new.assert_values("t", 3..=end).await;
    };
    assert_restores(1, 7).await;
    old.admin
        .alter_mirror("m", &MirrorChange::Cutover(CutoverKind::Promotion))
        .await
        .unwrap();
    let progress = async || {
        old.admin
            .describe_mirrors(Some("m"))
            .await
            .unwrap()
            .remove(0)
            .progress
    };
    wait_until("the mirror is promoted", async || {
        progress().await.is_some_and(|at| at.state == "promoted")
    })
    .await;
    old.write("t", 7..9).await;
    assert_restores(2, 9).await;
}

#[tokio::test]
async fn partition_that_lost_its_disk_aborts_the_transaction_at_the_end_of_its_remote_log() {
    let store = TempDir::new("backups");
    let mut cluster = TestCluster::start(&store, 0, 1, &[]).await;
    cluster.create("t", TIERED, 0..3).await;
    let producer = cluster.producer(Some("tx")).await;
    producer.begin_transaction().unwrap();
    send(&producer, "t", 90..92).await;
    let abort = async {
        let has_rolled = async || {
            cluster
                .nodes
                .log_dir_contains_file(1, "t-0/00000000000000000005.log")
        };
        wait_until("the leader has rolled", has_rolled).await;
        producer.abort().await.unwrap();
    };
    tokio::join!(cluster.back_up(), abort);
    cluster.nodes.stop(1).await;
    cluster.nodes.remove_partition_dir(1, "t-0");
    cluster.nodes.start_node(1);
    cluster.nodes.wait_ready().await;
    let producer = cluster.producer(Some("tx")).await;
    producer.begin_transaction().unwrap();
    send(&producer, "t", 3..5).await;
    producer.commit().await.unwrap();
    cluster.assert_values("t", 0..5).await;
}

#[tokio::test]
async fn topic_with_a_huge_leader_epoch_or_an_outdated_config_does_not_block_the_restore() {
    const UNDELETED: Configs = &[
        ("remote.storage.enable", "true"),
        ("retention.ms", "-1"),
        ("segment.jitter.ms", "7"),
        (
            RestoreSource::CONFIG_NAME,
            "6rhYFzCBSuSLQh4KGWsYhQ@1073741823",
        ),
    ];
    let store = TempDir::new("backups");
    let old = TestCluster::start(&store, 0, 1, &[]).await;
    old.create("t", UNDELETED, 0..3).await;
    old.back_up().await;
    let new = TestCluster::start(&store, 1, 1, OWN_PREFIX).await;
    let mut plan = new.plan(Some(SOURCE_PREFIX), None).await.unwrap();
    // Kafka 3 accepted this value, and a migrated cluster keeps it.
    plan.backup.topics[0]
        .configs
        .insert("segment.bytes".to_owned(), "100".to_owned());
    plan.execute(&|_| {}).await.unwrap();
    assert_warns(&plan, "topic t: segment.bytes was not restored");
    assert_eq!(
        new.admin
            .describe_topic_config(&["t"], "segment.jitter.ms")
            .await
            .unwrap()["t"],
        "7"
    );
    new.assert_values("t", 0..3).await;
}

#[tokio::test]
async fn restored_topics_keep_the_retention_from_the_old_properties_file() {
    let store = TempDir::new("backups");
    let mut old = TestCluster::start(&store, 0, 1, &[("log.retention.hours", "-1")]).await;
    old.create("t", &[("remote.storage.enable", "true")], 0..3)
        .await;
    old.back_up().await;
    old.nodes.kill(1).await;
    let new = TestCluster::start(&store, 1, 1, &[]).await;
    let plan = new.restore(None).await;
    assert_eq!(
        new.admin
            .describe_topic_config(&["t"], "retention.ms")
            .await
            .unwrap()["t"],
        "-1"
    );
    assert_warns(&plan, "log.retention.ms=-1");
    assert_eq!(plan.warnings.len(), 1, "{:?}", plan.warnings);
    new.assert_values("t", 0..3).await;
}

#[tokio::test]
async fn damaged_segments_are_reported_and_take_no_log_directory_offline() {
    let store = TempDir::new("backups");
    let old = TestCluster::start(&store, 0, 1, &[]).await;
    old.create("t", TIERED, 0..0).await;
    for round in 0..4 {
        old.write("t", round..round + 1).await;
        old.back_up().await;
    }
    let indexes = objects(&store, ".indexes");
    std::fs::remove_file(&indexes[1]).unwrap();
    let new = TestCluster::start(&store, 1, 1, OWN_PREFIX).await;
    let mut plan = new.plan(Some(SOURCE_PREFIX), None).await.unwrap();
    // The leader epochs are the last index of a segment without aborted transactions.
    let bytes = std::fs::read(&indexes[3]).unwrap();
    std::fs::write(
        &indexes[3],
        [bytes.strip_suffix(b"1\n0 0\n").unwrap(), b"9\n0 0\n"].concat(),
    )
    .unwrap();
    assert_fails(plan.execute(&|_| {}).await, ".indexes");
    let plan = new.restore(Some(SOURCE_PREFIX)).await;
    assert_warns(&plan, "the segment at offset 3 are corrupt");
    assert_warns(&plan, "no segment has offset 1");
    new.write("t", 10..11).await;
    new.assert_values("t", [2, 10]).await;
}

#[tokio::test]
async fn cluster_that_lost_its_logs_but_not_its_metadata_keeps_its_last_good_backup() {
    let store = TempDir::new("backups");
    let mut old = TestCluster::start(&store, 0, 1, &[]).await;
    old.create("t", TIERED, 0..5).await;
    old.create("c", COMPACTED, 0..5).await;
    let good = old.back_up().await.backup_id;
    old.nodes.stop(1).await;
    ["t-0", "c-0"]
        .into_iter()
        .for_each(|partition| old.nodes.remove_partition_dir(1, partition));
    (0..3).for_each(|index| {
        old.nodes
            .remove_partition_dir(1, &format!("__remote_log_metadata-{index}"))
    });
    old.nodes.start_node(1);
    old.nodes.wait_ready().await;
    old.write("t", 90..99).await;
    for _ in 0..4 {
        old.back_up().await;
    }
    assert_eq!(objects(&store, ".backup").len(), 4);

    let mut new = TestCluster::start(&store, 1, 1, OWN_PREFIX).await;
    assert_warns(
        &new.plan(Some(SOURCE_PREFIX), None).await.unwrap(),
        &format!("--backup={good}"),
    );
    new.backup_id = Some(good);
    assert_warns(
        &new.restore(Some(SOURCE_PREFIX)).await,
        "truncated to offset 0",
    );
    new.assert_values("t", 0..5).await;
    new.assert_values("c", 0..5).await;

    // A jump of the clock does not release the backup. A lone node accepts the new time when it restarts.
    old.nodes.advance_minutes(8 * 24 * 60);
    old.back_up().await;
    assert_eq!(objects(&store, ".backup").len(), 4);

    old.nodes.stop(1).await;
    old.nodes.start_node(1);
    old.nodes.wait_ready().await;
    old.back_up().await;
    assert_eq!(objects(&store, ".backup").len(), 3);
}
