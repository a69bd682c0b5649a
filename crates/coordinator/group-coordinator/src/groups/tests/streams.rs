//! Regression tests for streams members that miss a response, restart or list their topics in another order.

use crate::Reply;
use crate::groups::consumer::test_support::image_with_topics;
use crate::groups::streams::test_support::{
    heartbeat_with_active_tasks, join_heartbeat, no_delay_settings, plain_heartbeat,
};
use crate::testing::Harness;
use protocol::messages::streams_group_describe_response::Member;
use protocol::messages::streams_group_heartbeat_request::{
    CopartitionGroup, Endpoint, StreamsGroupHeartbeatRequest,
};

fn new_harness() -> Harness {
    let topics = [("text", 2), ("by-word", 2), ("counts", 2), ("more", 2)];
    Harness::with_image(no_delay_settings(), image_with_topics(&topics))
}

fn describe_first_member(world: &mut Harness) -> Member<'static> {
    let ticket = world.send_request(1, |groups, cx, effects| {
        groups.describe_streams(cx, &["g"], Default::default(), effects)
    });
    match world.take_reply(ticket) {
        Some(Ok(Reply::StreamsDescribe(mut groups))) => groups.remove(0).members.remove(0),
        other => panic!("expected a StreamsGroupDescribe response, got {other:?}"),
    }
}

fn with_instance(
    instance: &'static str,
    request: StreamsGroupHeartbeatRequest<'static>,
) -> StreamsGroupHeartbeatRequest<'static> {
    StreamsGroupHeartbeatRequest {
        instance_id: Some(instance.into()),
        ..request
    }
}

#[test]
fn member_that_missed_its_tasks_gets_them_again() {
    let mut world = new_harness();
    let joined = world.heartbeat_summary(&join_heartbeat("a", "p"));
    assert_eq!(joined, "2 [0:0,1;1:0,1] ");

    let retried = world.heartbeat_summary(&heartbeat_with_active_tasks("a", 2, ""));
    assert_eq!(retried, joined);
}

#[test]
fn task_is_described_until_it_is_revoked() {
    let mut world = new_harness();
    world.heartbeat_summary(&join_heartbeat("a", "p"));
    world.heartbeat_summary(&join_heartbeat("b", "q"));
    assert_eq!(
        world.heartbeat_summary(&plain_heartbeat("a", 2)),
        "2 [0:0;1:0] "
    );

    let tasks = describe_first_member(&mut world).assignment.active_tasks;
    assert_eq!(
        tasks.iter().map(|ids| ids.partitions.len()).sum::<usize>(),
        4
    );
}

#[test]
fn static_member_does_not_inherit_the_rack_or_endpoint_of_its_previous_process() {
    let mut world = new_harness();
    let mut first = with_instance("i", join_heartbeat("a", "p"));
    first.rack_id = Some("east".into());
    first.user_endpoint = Some(Endpoint::default());
    world.streams_heartbeat(&first).unwrap();
    world
        .streams_heartbeat(&with_instance("i", plain_heartbeat("a", -2)))
        .unwrap();

    world
        .streams_heartbeat(&with_instance("i", join_heartbeat("b", "p")))
        .unwrap();
    let member = describe_first_member(&mut world);
    assert_eq!((member.rack_id, member.user_endpoint), (None, None));
}

#[test]
fn member_cannot_change_its_instance_id() {
    let mut world = new_harness();
    world
        .streams_heartbeat(&with_instance("i", join_heartbeat("a", "p")))
        .unwrap();

    let changed = with_instance("j", join_heartbeat("a", "p"));
    assert_eq!(world.heartbeat_summary(&changed), "InvalidRequest");
}

#[test]
fn member_with_an_endpoint_can_join_before_its_topics_exist() {
    let mut world = Harness::new(no_delay_settings());
    let mut join = join_heartbeat("a", "p");
    join.user_endpoint = Some(Endpoint::default());

    assert_eq!(world.heartbeat_summary(&join), "2 [] 1");
}

#[test]
fn order_of_copartitioned_topics_is_no_topology_change() {
    let mut world = new_harness();
    for (member, source_topics) in [("a", vec![0, 1]), ("b", vec![1, 0])] {
        let mut join = join_heartbeat(member, member);
        let sub = &mut join.topology.as_mut().unwrap().subtopologies[0];
        sub.source_topics.push("more".into());
        sub.copartition_groups.push(CopartitionGroup {
            source_topics,
            ..CopartitionGroup::default()
        });

        assert!(world.streams_heartbeat(&join).is_ok(), "{member}");
    }
}

#[test]
fn negative_topology_epoch_is_rejected() {
    let mut join = join_heartbeat("a", "p");
    join.topology.as_mut().unwrap().epoch = -1;

    assert_eq!(new_harness().heartbeat_summary(&join), "InvalidRequest");
}
