//! Tests of ListGroups, DescribeGroups and DeleteGroups for cases that Kafka's test scripts do not cover.

use crate::testing::{World, first_beat, joining};
use crate::{Reply, Settings};

/// A request of a few megabytes can list a group a million times, and each description includes all members and the
/// rebalance history.
#[test]
fn repeated_group_is_described_only_once() {
    let mut world = World::new(Settings::default());
    world.join_new(&joining(""));
    let ids = ["g", "absent", "g", "absent", "g"];
    let ticket = world.ask(6, |groups, cx, effects| groups.describe(cx, &ids, true, effects));
    let Some(Ok(Reply::Describe(described))) = world.reply(ticket) else { panic!("it answers at once") };
    let told: Vec<&str> = described.iter().map(|group| &*group.group_id).collect();
    assert_eq!(told, ["g", "absent", "absent"], "what is not there is told as often as in Kafka");
    let mut world = World::new(Settings::default());
    world.beat(&first_beat("m")).expect("a new group");
    let ticket = world.ask(1, |groups, cx, effects| groups.describe_consumers(cx, &ids, true, effects));
    let Some(Ok(Reply::ConsumerDescribe(described))) = world.reply(ticket) else { panic!("it answers at once") };
    let told: Vec<&str> = described.iter().map(|group| &*group.group_id).collect();
    assert_eq!(told, ["g", "absent", "absent"]);
}
