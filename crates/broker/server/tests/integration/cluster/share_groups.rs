//! Share groups on three nodes. After a leader change, accepted records must stay acknowledged, and all other records
//! must be redelivered.

use super::nodes::Cluster;
use crate::cluster::{WAIT_TIMEOUT, produce, setup_topic_and_producer};
use client::{
    AcknowledgeType, Acks, Admin, Client, ConfigResource, Producer, ProducerOptions, ShareConsumer,
    ShareConsumerOptions,
};
use protocol::messages::share_fetch_request::{FetchPartition, FetchTopic, ShareFetchRequest};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;
use types::{ErrorCode, Uuid};

/// Configures a share group to start at the earliest offset, which is not the default.
pub(super) async fn set_offset_reset_earliest(client: &Client, group: &str) {
    let changes = BTreeMap::from([(
        "share.auto.offset.reset".to_owned(),
        Some("earliest".to_owned()),
    )]);
    let resource = ConfigResource::Group(group.to_owned());
    Admin::new(client.clone())
        .alter_configs(&resource, &changes)
        .await
        .expect("the group config should be set");
}

pub(super) fn new_share_consumer(client: &Client, group: &str) -> ShareConsumer {
    let options = ShareConsumerOptions {
        group: group.to_owned(),
        topics: vec!["t".to_owned()],
        ..ShareConsumerOptions::default()
    };
    ShareConsumer::new(client.clone(), options)
}

/// Consumes at least `count` records and returns each value with its delivery count. If `releases` is true, releases
/// every third record. Accepts every record that it does not release.
pub(super) async fn consume_and_acknowledge(
    member: &mut ShareConsumer,
    count: usize,
    releases: bool,
) -> Vec<(u32, i16)> {
    let mut received = Vec::new();
    while received.len() < count {
        let polled = tokio::time::timeout(WAIT_TIMEOUT, member.poll())
            .await
            .expect("the poll should not time out")
            .expect("the poll should succeed");
        for records in polled {
            let mut acks = Vec::new();
            let read = records.for_each(&mut |record, deliveries| {
                let value: u32 =
                    std::str::from_utf8(record.value.expect("the record should have a value"))
                        .expect("text")
                        .parse()
                        .expect("the value should be a number");
                acks.push((
                    record.offset.0,
                    if releases && value.is_multiple_of(3) {
                        AcknowledgeType::Released
                    } else {
                        AcknowledgeType::Accepted
                    },
                ));
                received.push((value, deliveries));
                ControlFlow::Continue(())
            });
            read.expect("the batches should decode");
            acks.iter().for_each(|(offset, ack_type)| {
                member.acknowledge_one(&records, *offset, *ack_type)
            });
        }
        member
            .commit()
            .await
            .expect("the acknowledgements should be committed");
    }
    received
}

#[tokio::test]
async fn accepted_records_are_not_redelivered_after_node_failures() {
    let configs = [("share.coordinator.state.topic.num.partitions", "3")];
    let (mut cluster, client, producer) =
        setup_topic_and_producer(Cluster::start_with("shares", 3, 3, &configs), 1).await;
    set_offset_reset_earliest(&client, "workers").await;
    produce(&producer, "t", 0..30).await;
    let mut first = new_share_consumer(&client, "workers");
    let received = consume_and_acknowledge(&mut first, 30, true).await;
    assert_eq!(
        received,
        (0..30).map(|value| (value, 1)).collect::<Vec<_>>()
    );
    first
        .leave()
        .await
        .expect("the member should leave the group");
    for node in 1..=3 {
        cluster.kill(node).await;
        let mut next = new_share_consumer(&client, "workers");
        let at = u32::try_from(node).expect("small") * 30;
        produce(&producer, "t", at..at + 3).await;
        // The released records are redelivered once. After that, only new records arrive.
        let again = if node == 1 {
            (0..30).step_by(3).collect()
        } else {
            Vec::new()
        };
        let mut received = consume_and_acknowledge(&mut next, again.len() + 3, false).await;
        received.sort_unstable();
        let expected = again
            .into_iter()
            .map(|value| (value, 2))
            .chain((at..at + 3).map(|value| (value, 1)));
        assert_eq!(
            received,
            expected.collect::<Vec<_>>(),
            "after node {node} went down"
        );
        next.leave()
            .await
            .expect("the member should leave the group");
        cluster.start_node(node);
        cluster.wait_ready().await;
        cluster.wait_in_sync("t", 3).await;
    }
}

#[tokio::test]
async fn records_acquired_by_a_leaving_member_are_redelivered_to_another_member() {
    let (_cluster, client, producer) =
        setup_topic_and_producer(Cluster::start("shares-partition", 3), 1).await;
    set_offset_reset_earliest(&client, "workers").await;
    produce(&producer, "t", 0..20).await;
    let (mut one, mut other) = (
        new_share_consumer(&client, "workers"),
        new_share_consumer(&client, "workers"),
    );
    one.set_max_records(5);
    let acquired: usize = loop {
        let polled = tokio::time::timeout(WAIT_TIMEOUT, one.poll())
            .await
            .expect("the poll should not time out")
            .expect("the poll should succeed");
        if !polled.is_empty() {
            break polled.len();
        }
    };
    assert_eq!(acquired, 1);
    let mut received = consume_and_acknowledge(&mut other, 15, false).await;
    // Leave without acknowledging the five acquired records.
    one.leave()
        .await
        .expect("the member should leave the group");
    received.extend(consume_and_acknowledge(&mut other, 5, false).await);
    received.sort_unstable();
    assert_eq!(
        received,
        (0..20)
            .map(|value| (value, if value < 5 { 2 } else { 1 }))
            .collect::<Vec<_>>()
    );
    let offsets = Admin::new(client.clone())
        .share_offsets("workers")
        .await
        .expect("the share group should exist");
    assert_eq!(
        offsets
            .values()
            .map(|offset| offset.lag)
            .collect::<Vec<_>>(),
        [Some(0)]
    );
}

/// Starts one node on which the empty group `workers` has acknowledged the only record of `t`.
async fn setup_idle_group(name: &str) -> (Cluster, Admin, Producer) {
    let configs = [
        ("offsets.topic.replication.factor", "1"),
        ("share.coordinator.state.topic.replication.factor", "1"),
        ("share.coordinator.state.topic.min.isr", "1"),
    ];
    let cluster = Cluster::start_with(name, 1, 1, &configs);
    cluster.wait_ready().await;
    let client = crate::cluster::connect_client(&cluster).await;
    set_offset_reset_earliest(&client, "workers").await;
    let options = ProducerOptions {
        acks: Acks::Leader,
        linger: Duration::ZERO,
        ..ProducerOptions::default()
    };
    let producer = Producer::new(client.clone(), options)
        .await
        .expect("the producer should be created");
    produce(&producer, "t", 0..1).await;
    let mut first = new_share_consumer(&client, "workers");
    consume_and_acknowledge(&mut first, 1, false).await;
    first
        .leave()
        .await
        .expect("the member should leave the group");
    (cluster, Admin::new(client), producer)
}

/// As in Apache Kafka 4.4, a deleted topic in a ShareFetch does not make the broker respond early. Members fetch again
/// as soon as they get a response, so responding early would cause a busy loop.
#[tokio::test]
async fn deleted_topic_does_not_end_share_fetch_wait_early() {
    let (cluster, admin, producer) = setup_idle_group("shares-deleted").await;
    let ids = [
        admin
            .describe_topic("t")
            .await
            .expect("the topic should exist")
            .id,
        Uuid(99),
    ];
    let topic = |topic_id| FetchTopic {
        topic_id,
        partitions: vec![FetchPartition::default()],
        ..Default::default()
    };
    let request = ShareFetchRequest {
        group_id: Some("workers".into()),
        member_id: Some("m".into()),
        max_wait_ms: i32::MAX,
        max_records: 10,
        batch_size: 10,
        topics: ids.map(topic).to_vec(),
        ..ShareFetchRequest::default()
    };
    let channel = crate::cluster::connect_client(&cluster)
        .await
        .any_channel()
        .await
        .expect("the connection should open");
    let waiting = channel
        .start_request(&request, 1, WAIT_TIMEOUT)
        .await
        .expect("the request should be sent");
    produce(&producer, "t", 1..2).await;
    let frame = waiting
        .response()
        .await
        .expect("the request should get a response");
    let response = frame
        .decode()
        .expect("the ShareFetch response should decode");
    let topic_response = |id| {
        &response
            .responses
            .iter()
            .find(|topic| topic.topic_id == id)
            .expect("the response should list the topic")
            .partitions[0]
    };
    assert_eq!(topic_response(ids[0]).acquired_records.len(), 1);
    assert_eq!(
        topic_response(ids[1]).error_code,
        ErrorCode::UnknownTopicId.code()
    );
}

#[tokio::test]
async fn share_fetch_with_a_negative_limit_or_an_unknown_mode_is_rejected() {
    let cluster = Cluster::start("shares-invalid", 1);
    cluster.wait_ready().await;
    let client = crate::cluster::connect_client(&cluster).await;
    let channel = client.any_channel().await.unwrap();

    for (max_records, share_acquire_mode) in [(-1, 0), (10, 2)] {
        let request = ShareFetchRequest {
            group_id: Some("workers".into()),
            member_id: Some("m".into()),
            max_records,
            share_acquire_mode,
            ..ShareFetchRequest::default()
        };
        let waiting = channel
            .start_request(&request, 2, WAIT_TIMEOUT)
            .await
            .unwrap();
        let frame = waiting.response().await.unwrap();
        assert_eq!(
            frame.decode().unwrap().error_code,
            ErrorCode::InvalidRequest.code()
        );
    }
}

#[tokio::test]
async fn share_group_lag_includes_each_record_as_soon_as_it_is_produced() {
    let (_cluster, admin, producer) = setup_idle_group("shares-lag").await;
    for value in 1..20 {
        produce(&producer, "t", value..value + 1).await;
        let offsets = admin
            .share_offsets("workers")
            .await
            .expect("the share group should exist");
        assert_eq!(
            offsets
                .values()
                .map(|offset| offset.lag)
                .collect::<Vec<_>>(),
            [Some(i64::from(value))]
        );
    }
}
