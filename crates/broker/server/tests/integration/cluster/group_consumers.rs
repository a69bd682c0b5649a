//! The Rust client's group consumer, with each group protocol.

use super::nodes::{Cluster, wait_until};
use super::{WAIT_TIMEOUT, connect_client, produce};
use client::{
    Admin, Client, GroupConsumer, GroupConsumerEvent, GroupConsumerOptions, GroupProtocol,
    Isolation, NewTopic, OffsetResetPolicy, Producer, ProducerOptions, Start, TopicPartition,
};
use futures_util::StreamExt;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;

const PROTOCOLS: [GroupProtocol; 3] = [
    GroupProtocol::Consumer,
    GroupProtocol::ClassicCooperative,
    GroupProtocol::ClassicEager,
];

/// Starts a node whose topic `t` has two partitions, with the values 0 to 4 in the first.
async fn start_node(name: &str, migration_policy: &'static str) -> (Cluster, Client) {
    let configs = [
        ("group.consumer.assignment.interval.ms", "0"),
        ("group.consumer.heartbeat.interval.ms", "50"),
        ("group.consumer.min.heartbeat.interval.ms", "50"),
        ("group.consumer.migration.policy", migration_policy),
        ("offsets.topic.num.partitions", "1"),
        ("offsets.topic.replication.factor", "1"),
    ];
    let cluster = Cluster::start_with(name, 1, 1, &configs);
    cluster.wait_ready().await;

    let client = connect_client(&cluster).await;
    create_topic_with_values(&client, 0..5).await;

    (cluster, client)
}

async fn create_topic_with_values(client: &Client, values: std::ops::Range<u32>) {
    let topic = NewTopic {
        name: "t".to_owned(),
        partitions: Some(2),
        replication_factor: Some(1),
        ..NewTopic::default()
    };
    Admin::new(client.clone())
        .create_topic(&topic, false)
        .await
        .expect("the topic should be created");

    let producer = Producer::new(client.clone(), ProducerOptions::default())
        .await
        .expect("the producer should be created");
    produce(&producer, "t", values).await;
}

/// Returns the options of a member that commits only when it gives up a partition or leaves.
fn options(protocol: GroupProtocol) -> GroupConsumerOptions {
    GroupConsumerOptions {
        group: format!("{protocol:?}"),
        topics: vec!["t".to_owned()],
        protocol,
        auto_commit_interval: Some(Duration::MAX),
        session_timeout: Duration::from_secs(10),
        ..GroupConsumerOptions::default()
    }
}

async fn next_value(member: &mut GroupConsumer) -> u32 {
    let record = timeout(WAIT_TIMEOUT, member.next_record())
        .await
        .expect("a record should arrive in time")
        .expect("the poll should succeed");

    String::from_utf8(record.value.expect("the record should have a value"))
        .expect("the value should be text")
        .parse()
        .expect("the value should be a number")
}

async fn next_event(member: &mut GroupConsumer) -> GroupConsumerEvent {
    timeout(WAIT_TIMEOUT, member.poll())
        .await
        .expect("an event should arrive in time")
        .expect("the poll should succeed")
}

async fn wait_for_member_count(client: &Client, group: &str, count: usize) {
    let admin = Admin::new(client.clone());

    wait_until("the group has the expected members", async || {
        let described = admin.describe_group(group, false).await;
        described.is_ok_and(|group| group.members.len() == count)
    })
    .await;
}

async fn committed_offset(client: &Client, group: &str) -> Option<i64> {
    let admin = Admin::new(client.clone());
    let offsets = admin
        .group_offsets(group, Isolation::ReadUncommitted)
        .await
        .expect("the offsets should be returned");

    offsets
        .get(&("t".to_owned(), 0))
        .map(|committed| committed.offset)
}

/// Polls two members until each has one partition, and checks that they never have the same one.
async fn share_partitions(
    members: [&mut GroupConsumer; 2],
    mut held: [BTreeSet<TopicPartition>; 2],
) {
    let [first, second] = members;

    while held.iter().any(|partitions| partitions.len() != 1) {
        let (index, event) = tokio::select! {
            event = next_event(first) => (0, event),
            event = next_event(second) => (1, event),
        };

        match event {
            GroupConsumerEvent::Assigned(added) => held[index].extend(added.into_keys()),
            GroupConsumerEvent::Revoked(revoked) => {
                held[index].retain(|key| !revoked.contains(key))
            }
            GroupConsumerEvent::Lost(lost) => panic!("member {index} has lost {lost:?}"),
            GroupConsumerEvent::Records(_) => {}
        }
        assert!(held[0].is_disjoint(&held[1]), "{held:?}");
    }
}

fn both_partitions() -> BTreeSet<TopicPartition> {
    BTreeSet::from([("t".to_owned(), 0), ("t".to_owned(), 1)])
}

#[tokio::test]
async fn members_share_partitions_and_resume_after_the_last_returned_record() {
    let (_cluster, client) = start_node("group-share", "bidirectional").await;

    for protocol in PROTOCOLS {
        let mut first = GroupConsumer::new(client.clone(), options(protocol));
        assert_eq!(next_value(&mut first).await, 0);
        assert_eq!(next_value(&mut first).await, 1);
        first.leave().await.unwrap();

        let by_pattern = GroupConsumerOptions {
            topics: Vec::new(),
            pattern: Some("[s-u]".to_owned()),
            ..options(protocol)
        };
        let mut second = GroupConsumer::new(client.clone(), by_pattern);
        assert_eq!(next_value(&mut second).await, 2, "{protocol:?}");

        second.pause("t", 0);
        second.resume("t", 0);
        assert_eq!(next_value(&mut second).await, 3);

        second.seek("t", 0, Start::Offset(1)).await.unwrap();
        assert_eq!(next_value(&mut second).await, 1);

        let mut third = GroupConsumer::new(client.clone(), options(protocol));
        share_partitions(
            [&mut second, &mut third],
            [both_partitions(), BTreeSet::new()],
        )
        .await;
    }
}

#[tokio::test]
async fn member_that_stops_polling_loses_its_partitions_and_returns() {
    let (_cluster, client) = start_node("group-stall", "bidirectional").await;

    for protocol in [GroupProtocol::Consumer, GroupProtocol::ClassicEager] {
        let options = GroupConsumerOptions {
            max_poll_interval: Duration::from_secs(1),
            ..options(protocol)
        };
        let mut member = GroupConsumer::new(client.clone(), options.clone());

        assert_eq!(next_value(&mut member).await, 0);
        wait_for_member_count(&client, &options.group, 0).await;

        let offsets = [(("t".to_owned(), 0), 1)].into();
        assert!(
            member
                .commit(&offsets)
                .await
                .unwrap_err()
                .is_assignment_lost()
        );

        assert!(
            matches!(next_event(&mut member).await, GroupConsumerEvent::Lost(lost) if lost.len() == 2)
        );
        assert_eq!(next_value(&mut member).await, 0);
    }
}

#[tokio::test]
async fn busy_member_keeps_its_partitions_until_it_polls_and_commits() {
    let (_cluster, client) = start_node("group-busy", "bidirectional").await;

    for protocol in [GroupProtocol::Consumer, GroupProtocol::ClassicCooperative] {
        let options = options(protocol);

        let mut busy = GroupConsumer::new(client.clone(), options.clone());
        next_value(&mut busy).await;

        let mut newcomer = GroupConsumer::new(client.clone(), options.clone());
        let first_event = next_event(&mut newcomer).await;
        assert!(matches!(first_event, GroupConsumerEvent::Assigned(added) if added.is_empty()));

        wait_until("the busy member has heard of the newcomer", async || {
            busy.check_in()
        })
        .await;
        assert!(
            matches!(next_event(&mut busy).await, GroupConsumerEvent::Revoked(revoked) if revoked.len() == 1)
        );
        assert_eq!(committed_offset(&client, &options.group).await, None);

        let kept = BTreeSet::from([("kept".to_owned(), 0)]);
        share_partitions([&mut busy, &mut newcomer], [kept, BTreeSet::new()]).await;
        assert_eq!(committed_offset(&client, &options.group).await, Some(1));
    }
}

#[tokio::test]
async fn periodic_commit_covers_only_the_returned_records() {
    let (_cluster, client) = start_node("group-periodic", "bidirectional").await;
    let options = GroupConsumerOptions {
        auto_commit_interval: Some(Duration::ZERO),
        ..options(GroupProtocol::Auto)
    };
    let mut member = GroupConsumer::new(client.clone(), options.clone());

    for value in 0..5 {
        assert_eq!(next_value(&mut member).await, value);
        assert!(committed_offset(&client, &options.group).await <= Some(value.into()));
    }

    let is_committed = async || committed_offset(&client, &options.group).await == Some(5);
    tokio::select! {
        () = wait_until("the last record is committed", is_committed) => {}
        value = next_value(&mut member) => panic!("{value} was never produced"),
    }
}

#[tokio::test]
async fn automatic_protocol_falls_back_to_that_of_the_group() {
    let (_cluster, client) = start_node("group-fallback", "disabled").await;
    let eager_options = options(GroupProtocol::ClassicEager);

    let mut eager = GroupConsumer::new(client.clone(), eager_options.clone());
    next_value(&mut eager).await;

    let options = GroupConsumerOptions {
        protocol: GroupProtocol::Auto,
        ..eager_options
    };
    let mut automatic = GroupConsumer::new(client, options);
    share_partitions(
        [&mut eager, &mut automatic],
        [both_partitions(), BTreeSet::new()],
    )
    .await;
}

#[tokio::test]
async fn static_member_keeps_its_place_while_it_restarts() {
    let (_cluster, client) = start_node("group-static", "bidirectional").await;

    for protocol in [GroupProtocol::Consumer, GroupProtocol::ClassicCooperative] {
        let options = GroupConsumerOptions {
            instance: Some("pod-0".to_owned()),
            ..options(protocol)
        };

        for expected in 0..2 {
            let mut member = GroupConsumer::new(client.clone(), options.clone());
            assert_eq!(next_value(&mut member).await, expected);

            member.leave().await.unwrap();

            let group = Admin::new(client.clone())
                .describe_group(&options.group, false)
                .await
                .unwrap();
            assert_eq!(group.members[0].instance_id, options.instance);
        }
    }
}

#[tokio::test]
async fn position_in_a_deleted_topic_is_not_committed_for_its_successor() {
    let (_cluster, client) = start_node("group-recreated", "bidirectional").await;
    let admin = Admin::new(client.clone());
    let options = options(GroupProtocol::Consumer);

    let mut member = GroupConsumer::new(client.clone(), options.clone());
    next_value(&mut member).await;

    admin.delete_topic("t").await.unwrap();
    create_topic_with_values(&client, 10..15).await;

    let offsets = [(("t".to_owned(), 0), 1)].into();
    let error = member.commit(&offsets).await.unwrap_err();
    assert_eq!(error.code(), Some(client::ErrorCode::UnknownTopicId));

    member.leave().await.unwrap();

    assert_eq!(committed_offset(&client, &options.group).await, None);
}

#[tokio::test]
async fn offset_of_a_deleted_topic_is_rejected_after_the_stream_has_moved_to_its_successor() {
    let (_cluster, client) = start_node("group-successor", "bidirectional").await;
    let mut options = options(GroupProtocol::ClassicEager);
    options.consumer.offset_reset = OffsetResetPolicy::Earliest;

    let mut member = GroupConsumer::new(client.clone(), options);
    for expected in 0..5 {
        assert_eq!(next_value(&mut member).await, expected);
    }

    Admin::new(client.clone()).delete_topic("t").await.unwrap();
    create_topic_with_values(&client, 10..12).await;

    let first = timeout(WAIT_TIMEOUT, member.records().next()).await;
    let first = first.unwrap().unwrap().unwrap();
    assert_eq!(first.offset, 0);
    assert!(first.discontinuity.is_some());

    let commit = async |offset| member.commit(&[(("t".to_owned(), 0), offset)].into()).await;
    let error = commit(5).await.unwrap_err();
    assert_eq!(error.code(), Some(client::ErrorCode::UnknownTopicId));
    commit(1).await.unwrap();
}

#[tokio::test]
async fn classic_group_soon_notices_that_its_topic_has_been_created() {
    let (_cluster, client) = start_node("group-late-topic", "bidirectional").await;
    Admin::new(client.clone()).delete_topic("t").await.unwrap();
    wait_until("the topic is gone", async || {
        client.refresh_topic("t", false).await.is_err()
    })
    .await;

    let mut member = GroupConsumer::new(client.clone(), options(GroupProtocol::ClassicEager));
    let first_event = next_event(&mut member).await;
    assert!(matches!(first_event, GroupConsumerEvent::Assigned(offsets) if offsets.is_empty()));

    create_topic_with_values(&client, 10..11).await;

    // The leader looks for new partitions only once a minute.
    let value = timeout(Duration::from_secs(50), next_value(&mut member)).await;
    assert_eq!(value, Ok(10));
}
