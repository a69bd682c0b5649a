//! Tests of ListGroups, DescribeGroups and DeleteGroups for cases that Kafka's test scripts do not cover.

use crate::testing::{Harness, join_heartbeat, join_request};
use crate::{Reply, Settings};

/// Duplicates must be skipped to bound the response size. A request of a few megabytes can list the same group a
/// million times, and each description includes all members and the rebalance history.
#[test]
fn repeated_group_is_described_only_once() {
    let mut world = Harness::new(Settings::default());
    world.join_new(&join_request(""));
    let ids = ["g", "absent", "g", "absent", "g"];
    let ticket = world.send_request(6, |groups, cx, effects| {
        groups.describe(cx, &ids, true, effects)
    });
    let Some(Ok(Reply::Describe(described))) = world.take_reply(ticket) else {
        panic!("expected an immediate DescribeGroups response")
    };
    let group_ids: Vec<&str> = described.iter().map(|group| &*group.group_id).collect();
    assert_eq!(
        group_ids,
        ["g", "absent", "absent"],
        "a missing group should be reported once per occurrence, as in Kafka"
    );
    let mut world = Harness::new(Settings::default());
    world
        .consumer_heartbeat(&join_heartbeat("m"))
        .expect("the group should be created");
    let ticket = world.send_request(1, |groups, cx, effects| {
        groups.describe_consumer_groups(cx, &ids, true, effects)
    });
    let Some(Ok(Reply::ConsumerDescribe(described))) = world.take_reply(ticket) else {
        panic!("expected an immediate DescribeGroups response")
    };
    let group_ids: Vec<&str> = described.iter().map(|group| &*group.group_id).collect();
    assert_eq!(group_ids, ["g", "absent", "absent"]);
}
