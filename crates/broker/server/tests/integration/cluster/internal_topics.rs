//! Internal topics: their replication, and the admin changes that would break them.

use super::nodes::{Cluster, QuorumLayout, SINGLE_NODE_CONFIGS, features_at, wait_until};
use super::transactions;
use crate::cluster::{WAIT_TIMEOUT, connect_client, create, set_config, setup_topic_and_producer};
use client::{
    Admin, CommittedOffset, ConfigResource, PartitionRecords, Producer, ProducerOptions,
    ProducerRecord, ReplayState, StateTopic, TransactionOptions,
};
use metadata::MetadataVersion;
use protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::ErrorCode;

const REMOTE_LOG_METADATA: &str = "__remote_log_metadata";
const COMPACTED_TOPICS: [&str; 4] = [
    "__consumer_offsets",
    "__transaction_state",
    "_schemas",
    "_thalweg_sql",
];
const RETAINED_TOPICS: [&str; 2] = [REMOTE_LOG_METADATA, "__share_group_state"];
/// Counters of how often a coordinator has loaded a partition.
const PARTITION_LOAD_METRICS: [&str; 2] = [
    "thalweg_group_coordinator_load_seconds_count",
    "thalweg_transaction_coordinator_load_seconds_count",
];

fn error_code_of<T>(result: Result<T, client::Error>) -> Option<ErrorCode> {
    result.err().and_then(|error| error.code())
}

#[tokio::test]
async fn admin_changes_that_would_break_an_internal_topic_are_rejected() {
    let cluster = Cluster::start_with("internal", 1, 1, &SINGLE_NODE_CONFIGS);
    let client = connect_client(&cluster).await;
    let admin = Admin::new(client.clone());
    let set = async |topic: &str, name: &str, value: Option<&str>| {
        error_code_of(
            set_config(
                &client,
                &ConfigResource::Topic(topic.to_owned()),
                name,
                value,
            )
            .await,
        )
    };
    let invalid = Some(ErrorCode::InvalidConfig);
    assert_eq!(
        error_code_of(create(&client, "__remote.log_metadata", &[]).await),
        Some(ErrorCode::InvalidTopicException)
    );
    for topic in COMPACTED_TOPICS {
        assert_eq!(
            error_code_of(create(&client, topic, &[("cleanup.policy", "delete")]).await),
            invalid,
            "{topic}"
        );
        create(&client, topic, &[])
            .await
            .expect("the topic should be created with its required configs added");
        assert_eq!(
            set(topic, "cleanup.policy", Some("compact,delete")).await,
            invalid,
            "{topic}"
        );
        assert_eq!(set(topic, "cleanup.policy", None).await, invalid, "{topic}");
    }
    for topic in RETAINED_TOPICS {
        create(&client, topic, &[])
            .await
            .expect("the topic should be created with its required configs added");
        for (name, value) in [
            ("retention.ms", "1000"),
            ("retention.bytes", "1000"),
            ("cleanup.policy", "compact"),
        ] {
            assert_eq!(
                set(topic, name, Some(value)).await,
                invalid,
                "{topic} {name}"
            );
        }
        assert_eq!(set(topic, "retention.ms", None).await, invalid, "{topic}");
        assert_eq!(
            error_code_of(admin.delete_records(topic, 0, -1).await),
            Some(ErrorCode::InvalidTopicException)
        );
    }
    for topic in COMPACTED_TOPICS.into_iter().chain(RETAINED_TOPICS) {
        assert_eq!(
            error_code_of(admin.create_partitions(topic, 7, false).await),
            Some(ErrorCode::InvalidPartitions),
            "{topic}"
        );
        for (name, value) in [
            ("durability", "pagecache"),
            ("max.message.bytes", "1"),
            ("delete.retention.ms", "0"),
            ("unclean.leader.election.enable", "true"),
            ("confluent.value.schema.validation", "true"),
        ] {
            assert_eq!(
                set(topic, name, Some(value)).await,
                invalid,
                "{topic} {name}"
            );
        }
        assert_eq!(
            set(topic, "segment.ms", Some("3600000")).await,
            None,
            "{topic}"
        );
        // Topics whose names start with `__` cannot be deleted. A topic that stores the state of a built-in service can
        // be deleted, which resets that service.
        let expected = topic.starts_with("__").then_some(ErrorCode::InvalidRequest);
        assert_eq!(
            error_code_of(admin.delete_topic(topic).await),
            expected,
            "{topic}"
        );
    }
}

struct NoOpReplayState;

impl ReplayState for NoOpReplayState {
    fn reset(&self) {}

    fn apply(&self, _: &PartitionRecords) -> Result<BTreeSet<i64>, client::Error> {
        Ok(BTreeSet::new())
    }
}

#[tokio::test]
async fn schemas_topic_waits_for_a_third_broker_to_get_three_replicas() {
    let mut cluster = Cluster::format(
        "late",
        3,
        QuorumLayout::Static(3),
        &[],
        features_at(MetadataVersion::LATEST),
    );
    (1..=2).for_each(|node| cluster.start_node(node));
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;
    let topic = StateTopic::new(client.clone(), "_schemas");
    let check = async {
        assert!(
            !topic.wait_until_applied(0, Duration::from_secs(2)).await,
            "two brokers should not be enough"
        );
        cluster.start_node(3);
        assert!(topic.wait_until_applied(0, WAIT_TIMEOUT).await);
    };
    tokio::select! {
        () = topic.replay_forever(&NoOpReplayState) => unreachable!("replay_forever never returns"),
        () = check => {}
    }
    let described = Admin::new(client)
        .describe_topic("_schemas")
        .await
        .expect("the topic should exist");
    assert_eq!(described.partitions[0].replicas.len(), 3);
}

/// Regression test: a consumer that subscribed to an internal topic created it with the defaults for ordinary topics,
/// which are one partition and one replica.
#[tokio::test]
async fn metadata_request_does_not_create_an_internal_topic_with_ordinary_defaults() {
    let configs = [
        ("offsets.topic.num.partitions", "5"),
        ("offsets.topic.replication.factor", "3"),
    ];
    let cluster = Cluster::start_with("auto-internal", 3, 3, &configs);
    cluster.wait_ready().await;
    let client = connect_client(&cluster).await;

    let offsets = client
        .refresh_topic("__consumer_offsets", true)
        .await
        .expect("the topic should be created");
    assert_eq!(offsets.partitions.len(), 5);
    assert_eq!(offsets.partitions[0].replicas.len(), 3);

    let topic = MetadataRequestTopic {
        name: Some(REMOTE_LOG_METADATA.into()),
        ..MetadataRequestTopic::default()
    };
    let request = MetadataRequest {
        topics: Some(vec![topic]),
        allow_auto_topic_creation: true,
        ..MetadataRequest::default()
    };
    let channel = client
        .any_channel()
        .await
        .expect("a broker should be reachable");
    let frame = client
        .send(&channel, &request)
        .await
        .expect("the broker should respond");
    let response = frame.decode().expect("the response should be valid");
    assert_eq!(
        response.topics[0].error_code,
        ErrorCode::UnknownTopicOrPartition.code()
    );
}

/// Returns the sum of all series of a metric.
fn sum_metric_series(metrics: &str, name: &str) -> f64 {
    let values = metrics
        .lines()
        .filter(|line| line.starts_with(name))
        .filter_map(|line| line.rsplit(' ').next());
    values
        .map(|value| {
            value
                .parse::<f64>()
                .expect("the metric value should be a number")
        })
        .sum()
}

/// Regression test: when an append failed, the coordinator reloaded its partition, found the timed-out transaction, and
/// tried the append again, in a loop.
#[tokio::test]
async fn a_coordinator_below_min_isr_waits_without_reloading_its_partition() {
    let configs = [
        ("transaction.state.log.num.partitions", "1"),
        ("offsets.topic.num.partitions", "1"),
        ("min.insync.replicas", "2"),
        ("thalweg.metrics.listen", "127.0.0.1:0"),
    ];
    let (mut cluster, client, _) =
        setup_topic_and_producer(Cluster::start_with("below-min-isr", 3, 1, &configs), 3).await;
    transactions::write_in_transaction(
        &transactions::transactional_producer(&client).await,
        0,
        true,
    )
    .await;
    let timeout = Duration::from_secs(3);
    let transactional = Some(TransactionOptions {
        id: "abandoned".to_owned(),
        timeout,
    });
    let options = ProducerOptions {
        transactional,
        ..ProducerOptions::default()
    };
    let producer = Producer::new(client.clone(), options)
        .await
        .expect("the producer should be created");
    producer
        .begin_transaction()
        .expect("no transaction should be open");
    producer
        .send(
            "t",
            &ProducerRecord {
                partition: Some(0),
                ..ProducerRecord::default()
            },
        )
        .await
        .expect("the record should be buffered");
    producer.flush().await.expect("the flush should succeed");
    let since = tokio::time::Instant::now();
    cluster.kill(2).await;
    cluster.kill(3).await;
    cluster.wait_in_sync("__transaction_state", 1).await;
    let admin = Admin::new(client.clone());
    admin
        .group_offsets("movers", client::Isolation::ReadUncommitted)
        .await
        .expect("the coordinator should still serve reads");

    let loads = async |cluster: &Cluster| {
        let metrics = cluster.scrape_all_metrics().await;
        PARTITION_LOAD_METRICS.map(|name| sum_metric_series(&metrics, name))
    };
    let before = loads(&cluster).await;
    assert!(before.iter().all(|loads| *loads > 0.0));
    let offset = CommittedOffset {
        offset: 7,
        leader_epoch: -1,
        metadata: String::new(),
    };
    let offsets = BTreeMap::from([(("t".to_owned(), 0), offset)]);
    tokio::select! {
        committed = admin.commit_group_offsets("movers", &offsets) => panic!("the commit should keep retrying, but returned {committed:?}"),
        () = wait_until("the transaction has timed out", async || since.elapsed() > 2 * timeout) => {}
    }
    let after = loads(&cluster).await;
    // Allow one reload, because the ISR may have shrunk just after the coordinator decided to append.
    assert!(
        before
            .iter()
            .zip(after)
            .all(|(before, after)| after <= before + 1.0),
        "{before:?} {after:?}"
    );

    cluster.start_node(2);
    let is_aborted = async || {
        admin
            .describe_transaction("abandoned")
            .await
            .is_ok_and(|found| found.state == "CompleteAbort")
    };
    wait_until("the transaction is aborted", is_aborted).await;
}
