//! Transactions, groups and share groups work at every feature level that a node accepts, and survive a restart.

use super::nodes::{
    Cluster, FeatureLevels, QuorumLayout, SINGLE_NODE_CONFIGS, features_at, parse_record_values,
};
use super::{share_groups, transactions};
use crate::cluster::{WAIT_TIMEOUT, connect_client, create, read_partition_values};
use client::{
    Admin, Client, GroupConsumer, GroupConsumerEvent, GroupConsumerOptions, Isolation, NewTopic,
    ProducerRecord,
};
use metadata::{MetadataVersion, SHARE_VERSION, SUPPORTED_FEATURES, TRANSACTION_VERSION};
use protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use std::collections::BTreeMap;
use types::ErrorCode;

async fn start_with_features(features: FeatureLevels) -> (Cluster, Client) {
    let mut cluster = Cluster::format(
        "features",
        1,
        QuorumLayout::Static(1),
        &SINGLE_NODE_CONFIGS,
        features,
    );
    cluster.start_node(1);
    let client = connect_client(&cluster).await;
    let topic = NewTopic {
        name: "t".to_owned(),
        partitions: Some(3),
        ..NewTopic::default()
    };
    Admin::new(client.clone())
        .create_topic(&topic, false)
        .await
        .expect("the topic should be created");
    (cluster, client)
}

async fn restart(cluster: &mut Cluster) -> Client {
    cluster.kill(1).await;
    cluster.start_node(1);
    connect_client(cluster).await
}

/// Joins a classic group, reads `count` records of `t` and commits the positions.
async fn consume_in_group(client: &Client, count: usize) -> Vec<u32> {
    let options = GroupConsumerOptions {
        group: "classic".to_owned(),
        topics: vec!["t".to_owned()],
        protocol: client::GroupProtocol::ClassicEager,
        ..GroupConsumerOptions::default()
    };
    let (mut member, mut read, mut offsets) = (
        GroupConsumer::new(client.clone(), options),
        vec![],
        BTreeMap::new(),
    );
    while read.len() < count {
        let polled = tokio::time::timeout(WAIT_TIMEOUT, member.poll())
            .await
            .expect("the poll should not time out")
            .expect("the poll should succeed");
        let GroupConsumerEvent::Records(polled) = polled else {
            continue;
        };
        for records in polled {
            read.extend(parse_record_values(&records));
            offsets.insert(("t".to_owned(), records.partition), records.next_offset());
        }
    }
    member
        .commit(&offsets)
        .await
        .expect("the offsets should be committed");
    member
        .leave()
        .await
        .expect("the member should leave the group");
    read.sort_unstable();
    read
}

/// Joins a group with the consumer protocol (KIP-848) and returns the error code.
async fn join_consumer_group(client: &Client) -> i16 {
    let request = ConsumerGroupHeartbeatRequest {
        group_id: "modern".into(),
        member_id: "m".into(),
        rebalance_timeout_ms: 60_000,
        subscribed_topic_names: Some(vec!["t".into()]),
        topic_partitions: Some(Vec::new()),
        ..ConsumerGroupHeartbeatRequest::default()
    };
    let channel = client
        .any_channel()
        .await
        .expect("the connection should open");
    client
        .send(&channel, &request)
        .await
        .expect("the request should get a response")
        .decode()
        .expect("the response should decode")
        .error_code
}

async fn exercise_coordinators(features: FeatureLevels) {
    println!("{features:?}");
    let level = |name: &str| features.get(name).copied().unwrap_or(0);
    let (mut cluster, mut client) = start_with_features(features.clone()).await;
    for round in [0, 10] {
        let producer = transactions::transactional_producer(&client).await;
        transactions::write_in_transaction(&producer, round, true).await;
        transactions::write_in_transaction(&producer, round + 1, false).await;
        assert_eq!(
            consume_in_group(&client, 6).await,
            [round, round, round, round + 1, round + 1, round + 1]
        );
        let expected = if level(metadata::GROUP_VERSION) > 0 {
            ErrorCode::None
        } else {
            ErrorCode::UnsupportedVersion
        };
        assert_eq!(join_consumer_group(&client).await, expected.code());
        share_groups::set_offset_reset_earliest(&client, "workers").await;
        let mut member = share_groups::new_share_consumer(&client, "workers");
        if level(SHARE_VERSION) > 0 {
            let mut received = share_groups::consume_and_acknowledge(&mut member, 6, false).await;
            received.sort_unstable();
            received.dedup();
            assert_eq!(received, [(round, 1), (round + 1, 1)]);
            member
                .leave()
                .await
                .expect("the member should leave the group");
        } else {
            assert_eq!(
                member.poll().await.err().and_then(|error| error.code()),
                Some(ErrorCode::UnsupportedVersion)
            );
        }
        client = restart(&mut cluster).await;
    }
    assert_eq!(
        read_partition_values(&client, Isolation::ReadCommitted, "t", 2, 2).await,
        [0, 10]
    );
    let offsets = Admin::new(client)
        .group_offsets("movers", Isolation::ReadCommitted)
        .await
        .expect("the group's offsets should be fetched");
    assert_eq!(
        offsets
            .values()
            .map(|committed| committed.offset)
            .collect::<Vec<_>>(),
        [11]
    );
}

#[tokio::test]
async fn coordinators_work_at_every_metadata_version() {
    for level in MetadataVersion::MINIMUM.level()..=MetadataVersion::LATEST.level() {
        exercise_coordinators(features_at(
            MetadataVersion::from_level(level).expect("the metadata version should be supported"),
        ))
        .await;
    }
}

#[tokio::test]
async fn coordinators_work_at_older_feature_levels() {
    let latest = features_at(MetadataVersion::LATEST);
    let is_optional =
        |name: &str| name != metadata::METADATA_VERSION && name != metadata::KRAFT_VERSION;
    for feature in SUPPORTED_FEATURES
        .iter()
        .filter(|feature| is_optional(feature.name))
    {
        for level in feature.min..feature.max {
            exercise_coordinators(
                latest
                    .clone()
                    .into_iter()
                    .chain([(feature.name, level)])
                    .collect(),
            )
            .await;
        }
    }
}

/// Changes `transaction.version` while a transaction is open, and then has a new producer abort a transaction that an
/// earlier producer left open.
///
/// Regression test: the record written for such an abort crashed the node at every start.
#[tokio::test]
async fn transaction_version_can_change_while_a_transaction_is_open() {
    for (from, to) in [(2, 0), (2, 1), (1, 0), (0, 2)] {
        let features = features_at(MetadataVersion::LATEST)
            .into_iter()
            .chain([(TRANSACTION_VERSION, from)]);
        let (mut cluster, client) = start_with_features(features.collect()).await;
        create(&client, "abandoned", &[])
            .await
            .expect("the topic should be created");
        let producer = transactions::transactional_producer(&client).await;
        let open = async |topic: &str, value: &[u8]| {
            producer
                .begin_transaction()
                .expect("no transaction should be open");
            let record = ProducerRecord {
                partition: Some(0),
                value: Some(value),
                ..ProducerRecord::default()
            };
            producer
                .send(topic, &record)
                .await
                .expect("the record should be buffered");
            producer.flush().await.expect("the flush should succeed");
        };
        open("t", b"1").await;
        let levels = BTreeMap::from([(TRANSACTION_VERSION.to_owned(), to)]);
        Admin::new(client.clone())
            .update_features(&levels, to < from, false)
            .await
            .expect("the feature level should be updated");
        producer
            .commit()
            .await
            .expect("the open transaction should commit");
        open("abandoned", b"2").await;
        let client = restart(&mut cluster).await;
        transactions::write_in_transaction(
            &transactions::transactional_producer(&client).await,
            3,
            true,
        )
        .await;
        let client = restart(&mut cluster).await;
        assert_eq!(
            read_partition_values(&client, Isolation::ReadCommitted, "t", 0, 2).await,
            [1, 3],
            "from {from} to {to}"
        );
        let stable = client
            .offset_range("abandoned", 0, Isolation::ReadCommitted)
            .await
            .expect("the group's offsets should be fetched");
        assert_eq!(stable, (0, 2), "expected one record and its abort marker");
    }
}
