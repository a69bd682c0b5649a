use super::ConsumedTopic;
use crate::Settings;
use crate::groups::consumer::test_support::image_with_topics;
use crate::groups::streams;
use crate::groups::streams::test_support::{heartbeat_with_active_tasks, no_delay_settings};
use crate::testing::{Harness, join_heartbeat, plain_heartbeat};
use std::collections::BTreeMap;
use types::{ErrorCode, Uuid};

/// Returns the name, partition count and committed offsets of each of the group's topics.
fn consumed_topic_summaries(world: &Harness) -> Vec<(String, usize, BTreeMap<i32, i64>)> {
    let reading = world
        .shard
        .state_machine()
        .lag_view("g")
        .expect("the group should exist");
    let summarize = |topic: ConsumedTopic| {
        (
            topic.name.to_string(),
            topic.partitions.len(),
            topic.committed,
        )
    };
    reading.topics.into_iter().map(summarize).collect()
}

fn partition_owners(world: &Harness) -> Vec<(String, i32)> {
    world
        .shard
        .state_machine()
        .partition_owners("g")
        .into_keys()
        .map(|(topic, partition)| (topic.to_string(), partition))
        .collect()
}

/// Kafka's `kafka-consumer-groups.sh` reports no lag for partitions without a committed offset, so a group that has
/// committed nothing appears to have no lag. Thalweg includes those partitions.
#[test]
fn lag_covers_partitions_without_committed_offsets() {
    let mut world = Harness::with_image(
        Settings::default(),
        image_with_topics(&[("t", 3), ("u", 1)]),
    );
    assert!(world.shard.state_machine().lag_view("g").is_none());
    let joined = world
        .consumer_heartbeat(&join_heartbeat("m"))
        .expect("the member should join");
    assert_eq!(
        consumed_topic_summaries(&world),
        [("t".to_owned(), 3, BTreeMap::new())]
    );
    world
        .consumer_heartbeat(&crate::testing::TestHeartbeat {
            owned: Some(vec![(Uuid(1), vec![0, 1, 2])]),
            ..plain_heartbeat("m", joined.member_epoch)
        })
        .expect("the heartbeat should succeed");
    assert_eq!(
        partition_owners(&world),
        [0, 1, 2].map(|partition| ("t".to_owned(), partition))
    );
    assert_eq!(
        world.commit_offset("m", joined.member_epoch, 1, 7),
        ErrorCode::None
    );
    assert_eq!(
        consumed_topic_summaries(&world),
        [("t".to_owned(), 3, BTreeMap::from([(1, 7)]))]
    );
}

#[test]
fn streams_group_lag_includes_repartition_topics() {
    let mut world = Harness::with_image(
        no_delay_settings(),
        image_with_topics(&[("text", 2), ("by-word", 2), ("counts", 2)]),
    );
    let joined = world
        .streams_heartbeat(&streams::test_support::join_heartbeat("m", "p"))
        .expect("the member should join");
    world
        .streams_heartbeat(&heartbeat_with_active_tasks(
            "m",
            joined.0.member_epoch,
            "0:0,1;1:0,1",
        ))
        .expect("the heartbeat should succeed");
    let names: Vec<String> = consumed_topic_summaries(&world)
        .into_iter()
        .map(|(name, ..)| name)
        .collect();
    assert_eq!(names, ["by-word", "text"]);
    let all = ["by-word", "text"]
        .into_iter()
        .flat_map(|topic| [0, 1].map(|task| (topic.to_owned(), task)));
    assert_eq!(partition_owners(&world), all.collect::<Vec<_>>());
}
