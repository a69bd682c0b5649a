//! Tests of the streams protocol. The request sequences were recorded from Kafka Streams 4.4.0 against Apache Kafka
//! 4.4.0 (2026-12-18). The expected responses are Kafka's unless a comment says otherwise.

use super::test_support::{
    heartbeat_with_active_tasks, join_heartbeat, no_delay_settings, plain_heartbeat, topic,
};
use super::{MemberState, State, StreamsGroup, records};
use crate::groups::consumer::TopicHashCache;
use crate::groups::consumer::test_support::{add_topic, image_with_topics};
use crate::groups::operation_context::ReplayableGroup;
use crate::testing::{Harness, join_request, to_error_code};
use crate::{Group, Record, Settings};
use metadata::MetadataImage;
use protocol::messages::streams_group_heartbeat_request as m;
use types::{ErrorCode, Uuid};

const KAFKA_TEST_VECTORS: &str = include_str!("../../../testdata/kafka-streams.txt");

/// Returns a metadata image that contains all topics of the word count topology, with two partitions each.
fn word_count_image() -> MetadataImage {
    image_with_topics(&[("text", 2), ("by-word", 2), ("counts", 2)])
}

fn streams_group(world: &Harness) -> &StreamsGroup {
    match world.shard.state_machine().group("g") {
        Some(Group::Streams(group, _)) => group,
        other => panic!("expected a streams group, got {other:?}"),
    }
}

/// Returns a short name for the type of each record that was written at or after position `mark` in the log.
fn record_types_since(world: &Harness, mark: usize) -> String {
    let kind = |record: &Record| {
        let name = match record {
            Record::Streams(..) => "epoch",
            Record::StreamsMember(..) => "member",
            Record::StreamsTarget(..) => "target",
            Record::StreamsTargetMember(..) => "its-target",
            Record::StreamsCurrent(..) => "current",
            Record::StreamsTopology(..) => "topology",
            _ => "other",
        };
        format!("{}{name}", if record.is_tombstone() { "-" } else { "" })
    };
    world.log[mark..]
        .iter()
        .map(kind)
        .collect::<Vec<_>>()
        .join(" ")
}

/// Regression test for a bug found by the simulator: after a metadata change during the initial rebalance delay, the
/// delay's timer computed an assignment with no tasks. The group then stayed stable without any tasks.
#[test]
fn metadata_change_during_initial_delay_defers_assignment_to_next_heartbeat() {
    let source = word_count_image().topics().by_name("text").unwrap().id();
    let mut world = Harness::with_image(Settings::default(), word_count_image());
    world.streams_heartbeat(&join_heartbeat("a", "p")).unwrap();
    world.publish_metadata(|_| {}, &[source]);
    world.advance_ms(3_000);
    assert_eq!(
        world.heartbeat_summary(&plain_heartbeat("a", 1)),
        "2 [0:0,1;1:0,1] "
    );
}

/// Expects the behavior observed in Kafka:
///
/// - The first group epoch is 2.
/// - A member that is waiting for its first assignment has epoch 1.
/// - The coordinator creates the internal topics.
/// - A new group delays its first assignment by 3 s.
#[test]
fn first_member_gets_tasks_after_initial_delay_and_internal_topic_creation() {
    let mut world = Harness::with_image(Settings::default(), image_with_topics(&[("text", 2)]));
    let (response, missing) = world.streams_heartbeat(&join_heartbeat("a", "p")).unwrap();
    let statuses =
        |response: &protocol::messages::streams_group_heartbeat_response::StreamsGroupHeartbeatResponse<'_>| {
            let all = response.status.iter().flatten();
            all.map(|status| (status.status_code, status.status_detail.to_string())).collect::<Vec<_>>()
        };
    let missing_status = (3, "Internal topics are missing: by-word, counts".to_owned());
    let waits = (
        5,
        "Assignment delayed due to the configured initial rebalance delay.".to_owned(),
    );
    assert_eq!(statuses(&response), [waits, missing_status.clone()]);
    assert_eq!(
        (response.member_epoch, response.active_tasks),
        (1, Some(vec![]))
    );
    assert_eq!(
        missing,
        [("by-word".to_owned(), 2), ("counts".to_owned(), 2)]
    );
    assert_eq!(
        record_types_since(&world, 0),
        "member topology epoch current"
    );
    let metadata = &streams_group(&world).members()["a"].metadata;
    assert_eq!(
        (&metadata.instance_id, &metadata.rack_id),
        (&None, &None),
        "the fields should be null, as in Kafka's records"
    );
    let mark = world.log.len();
    world.advance_ms(3_000);
    assert_eq!(record_types_since(&world, mark), "its-target target");
    let (response, _) = world.streams_heartbeat(&plain_heartbeat("a", 1)).unwrap();
    assert_eq!(
        (response.member_epoch, statuses(&response)),
        (2, vec![missing_status])
    );
    assert_eq!(streams_group(&world).state(), State::NotReady);
    let ids = [Uuid(7), Uuid(8)];
    world.publish_metadata(
        |image| {
            add_topic(image, Uuid(7), "by-word", &[vec![1], vec![1]]);
            add_topic(image, Uuid(8), "counts", &[vec![1], vec![1]]);
        },
        &ids,
    );
    let mark = world.log.len();
    // Thalweg assigns the tasks immediately here. Kafka differs: it makes the member wait for the assignment interval.
    assert_eq!(
        world.heartbeat_summary(&plain_heartbeat("a", 2)),
        "3 [0:0,1;1:0,1] "
    );
    assert_eq!(
        record_types_since(&world, mark),
        "epoch its-target target current"
    );
    assert_eq!(streams_group(&world).state(), State::Stable);
    assert_eq!(
        world.heartbeat_summary(&heartbeat_with_active_tasks("a", 3, "0:1,0;1:1,0")),
        "3 [-] "
    );
}

/// Expects the behavior observed in Kafka: the response has status code 1 (MISSING_SOURCE_TOPICS) and lists the missing
/// topics, and no topic is created.
#[test]
fn missing_source_topic_is_reported() {
    let mut world = Harness::with_image(no_delay_settings(), image_with_topics(&[]));
    let (response, missing) = world.streams_heartbeat(&join_heartbeat("a", "p")).unwrap();
    let status = &response.status.as_ref().unwrap()[0];
    assert_eq!(
        (status.status_code, &*status.status_detail),
        (1, "Source topics text are missing.")
    );
    assert_eq!((response.member_epoch, missing.len()), (2, 0));
}

/// Expects the behavior observed in Kafka: the second member immediately gets the latest epoch but no tasks, and the
/// first member keeps its old epoch until it has revoked the tasks that move.
#[test]
fn task_moves_only_after_revocation() {
    let mut world = Harness::with_image(no_delay_settings(), word_count_image());
    assert_eq!(
        world.heartbeat_summary(&join_heartbeat("a", "p")),
        "2 [0:0,1;1:0,1] "
    );
    assert_eq!(world.heartbeat_summary(&join_heartbeat("b", "q")), "3 [] ");
    assert_eq!(
        world.heartbeat_summary(&plain_heartbeat("a", 2)),
        "2 [0:0;1:0] "
    );
    assert_eq!(
        streams_group(&world).members()["a"].state,
        MemberState::UnrevokedTasks
    );
    assert_eq!(
        world.heartbeat_summary(&plain_heartbeat("b", 3)),
        "3 [-] ",
        "the tasks should still belong to a"
    );
    assert_eq!(
        world.heartbeat_summary(&heartbeat_with_active_tasks("a", 2, "0:0;1:0")),
        "3 [-] "
    );
    assert_eq!(
        world.heartbeat_summary(&plain_heartbeat("b", 3)),
        "3 [0:1;1:1] "
    );
    assert_eq!(streams_group(&world).state(), State::Stable);
}

/// Expects the behavior observed in Kafka: a silent member keeps its tasks until its session expires. The remaining
/// member then receives all tasks in its next heartbeat response.
#[test]
fn tasks_are_reassigned_when_their_member_times_out() {
    let mut world = Harness::with_image(no_delay_settings(), word_count_image());
    world.heartbeat_summary(&join_heartbeat("a", "p"));
    world.advance_ms(20_000);
    world.heartbeat_summary(&join_heartbeat("b", "q"));
    world.heartbeat_summary(&heartbeat_with_active_tasks("a", 2, "0:0;1:0"));
    world.advance_ms(30_000);
    world.heartbeat_summary(&plain_heartbeat("a", 3));
    let mark = world.log.len();
    world.advance_ms(15_000);
    assert_eq!(
        record_types_since(&world, mark),
        "-current -its-target -member epoch"
    );
    assert_eq!(
        world.heartbeat_summary(&plain_heartbeat("a", 3)),
        "4 [0:0,1;1:0,1] "
    );
    assert_eq!(
        world.heartbeat_summary(&plain_heartbeat("b", 3)),
        "UnknownMemberId"
    );
}

/// As in Kafka, a topology change is rejected with INVALID_REQUEST (error 42) while the group has members. Thalweg
/// accepts the change once the group is empty, whereas Kafka still rejects it and requires the group to be deleted.
#[test]
fn topology_change_is_rejected_while_group_has_members() {
    let mut world = Harness::with_image(no_delay_settings(), word_count_image());
    world.heartbeat_summary(&join_heartbeat("a", "p"));
    let mut changed = join_heartbeat("b", "q");
    let topology = changed.topology.as_mut().unwrap();
    topology.subtopologies[1]
        .state_changelog_topics
        .push(topic("sums", 0));
    let error = world.streams_heartbeat(&changed).unwrap_err();
    assert_eq!(
        (error.code, &*error.message),
        (
            ErrorCode::InvalidRequest,
            "Topology updates are not supported yet."
        )
    );
    assert_eq!(
        world.heartbeat_summary(&plain_heartbeat("a", -1)),
        "-1 [-] "
    );
    let (response, missing) = world.streams_heartbeat(&changed).unwrap();
    assert_eq!(
        (response.member_epoch, missing),
        (4, vec![("sums".to_owned(), 2)])
    );
}

/// The expected records match those in Kafka's log. When the last member leaves, Kafka also writes a record that resets
/// the target assignment's timestamp.
#[test]
fn group_can_be_deleted_after_its_last_member_leaves() {
    let mut world = Harness::with_image(no_delay_settings(), word_count_image());
    world.heartbeat_summary(&join_heartbeat("a", "p"));
    assert_eq!(world.delete("g"), ErrorCode::NonEmptyGroup);
    let mark = world.log.len();
    assert_eq!(
        world.heartbeat_summary(&plain_heartbeat("a", -1)),
        "-1 [-] "
    );
    assert_eq!(
        record_types_since(&world, mark),
        "-current -its-target -member epoch target"
    );
    let mark = world.log.len();
    assert_eq!(world.delete("g"), ErrorCode::None);
    assert_eq!(record_types_since(&world, mark), "-target -epoch -topology");
    assert_eq!(
        world.heartbeat_summary(&plain_heartbeat("a", 2)),
        "GroupIdNotFound"
    );
}

#[test]
fn wrong_member_epoch_is_fenced() {
    let mut world = Harness::with_image(no_delay_settings(), word_count_image());
    world.heartbeat_summary(&join_heartbeat("a", "p"));
    world.heartbeat_summary(&join_heartbeat("b", "q"));
    assert_eq!(
        world.heartbeat_summary(&plain_heartbeat("a", 9)),
        "FencedMemberEpoch"
    );
    world.heartbeat_summary(&plain_heartbeat("a", 2));
    world.heartbeat_summary(&heartbeat_with_active_tasks("a", 2, "0:0;1:0"));
    // Simulate a retry after a lost response. A heartbeat with the previous epoch is accepted only if all tasks that it
    // reports are in the member's current assignment.
    assert_eq!(
        world.heartbeat_summary(&heartbeat_with_active_tasks("a", 2, "0:0;1:0")),
        "3 [-] "
    );
    assert_eq!(
        world.heartbeat_summary(&heartbeat_with_active_tasks("a", 2, "0:0,1;1:0")),
        "FencedMemberEpoch"
    );
    assert_eq!(
        world.heartbeat_summary(&plain_heartbeat("nobody", 3)),
        "UnknownMemberId"
    );
}

#[test]
fn member_that_does_not_revoke_in_time_is_fenced() {
    let mut world = Harness::with_image(no_delay_settings(), word_count_image());
    world.heartbeat_summary(&join_heartbeat("a", "p"));
    world.heartbeat_summary(&join_heartbeat("b", "q"));
    world.heartbeat_summary(&plain_heartbeat("a", 2));
    world.advance_ms(40_000);
    world.heartbeat_summary(&plain_heartbeat("a", 2));
    world.heartbeat_summary(&plain_heartbeat("b", 3));
    world.advance_ms(20_000);
    assert_eq!(
        world.heartbeat_summary(&plain_heartbeat("a", 2)),
        "UnknownMemberId"
    );
    assert_eq!(
        world.heartbeat_summary(&plain_heartbeat("b", 3)),
        "4 [0:0,1;1:0,1] "
    );
}

#[test]
fn static_member_regains_its_tasks_after_temporary_leave() {
    let mut world = Harness::with_image(no_delay_settings(), word_count_image());
    let fixed = |member: &str| m::StreamsGroupHeartbeatRequest {
        instance_id: Some("one".into()),
        ..join_heartbeat(member, "p")
    };
    world.heartbeat_summary(&fixed("a"));
    assert_eq!(world.heartbeat_summary(&fixed("b")), "UnreleasedInstanceId");
    let leave = m::StreamsGroupHeartbeatRequest {
        instance_id: Some("one".into()),
        ..plain_heartbeat("a", -2)
    };
    assert_eq!(world.heartbeat_summary(&leave), "-2 [-] ");
    assert_eq!(
        world.heartbeat_summary(&fixed("b")),
        "2 [0:0,1;1:0,1] ",
        "the epoch should not be bumped"
    );
    let old = m::StreamsGroupHeartbeatRequest {
        instance_id: Some("one".into()),
        ..plain_heartbeat("a", 2)
    };
    assert_eq!(world.heartbeat_summary(&old), "FencedInstanceId");
}

#[test]
fn shutdown_request_is_reported_until_group_is_empty() {
    let mut world = Harness::with_image(no_delay_settings(), word_count_image());
    world.heartbeat_summary(&join_heartbeat("a", "p"));
    world.heartbeat_summary(&join_heartbeat("b", "q"));
    let fatal = m::StreamsGroupHeartbeatRequest {
        shutdown_application: true,
        ..plain_heartbeat("b", -1)
    };
    world.heartbeat_summary(&fatal);
    assert_eq!(world.heartbeat_summary(&plain_heartbeat("a", 2)), "4 [-] 4");
    world.heartbeat_summary(&plain_heartbeat("a", -1));
    assert_eq!(
        world.heartbeat_summary(&join_heartbeat("a", "p")),
        "6 [0:0,1;1:0,1] "
    );
}

#[test]
fn endpoint_partitions_are_sent_only_when_changed() {
    let mut world = Harness::with_image(no_delay_settings(), word_count_image());
    let endpoint = Some(m::Endpoint {
        host: "h".into(),
        port: 7,
        ..m::Endpoint::default()
    });
    let (response, _) = world
        .streams_heartbeat(&m::StreamsGroupHeartbeatRequest {
            user_endpoint: endpoint,
            ..join_heartbeat("a", "p")
        })
        .unwrap();
    let endpoints = response
        .partitions_by_user_endpoint
        .expect("a new member should receive the endpoints");
    let topics: Vec<_> = endpoints[0]
        .active_partitions
        .iter()
        .map(|entry| (&*entry.topic, &*entry.partitions))
        .collect();
    assert_eq!(topics, [("by-word", &[0, 1][..]), ("text", &[0, 1])]);
    let known = m::StreamsGroupHeartbeatRequest {
        endpoint_information_epoch: response.endpoint_information_epoch,
        ..plain_heartbeat("a", 2)
    };
    assert_eq!(
        world
            .streams_heartbeat(&known)
            .unwrap()
            .0
            .partitions_by_user_endpoint,
        None
    );
}

#[test]
fn group_configs_override_broker_defaults() {
    let mut world = Harness::with_image(no_delay_settings(), word_count_image());
    world.heartbeat_summary(&join_heartbeat("a", "p"));
    world.heartbeat_summary(&join_heartbeat("b", "q"));
    world.heartbeat_summary(&heartbeat_with_active_tasks("a", 2, "0:0;1:0"));
    assert_eq!(
        world.heartbeat_summary(&plain_heartbeat("b", 3)),
        "3 [0:1;1:1] "
    );
    world.set_config(32, "g", "streams.num.standby.replicas", "9");
    world.set_config(32, "g", "streams.heartbeat.interval.ms", "7000");
    let (response, _) = world.streams_heartbeat(&plain_heartbeat("a", 3)).unwrap();
    let standbys = response
        .standby_tasks
        .expect("the response should include the new standby tasks");
    assert_eq!(
        (response.heartbeat_interval_ms, response.member_epoch),
        (7_000, 4)
    );
    // Only stateful tasks get standbys, and each copy of a task must be in a different process. There are only two
    // processes here, so a task gets one standby. A second standby would need a third process.
    assert_eq!(
        (&*standbys[0].subtopology_id, &*standbys[0].partitions),
        ("1", &[1][..])
    );
}

#[test]
fn topology_description_is_requested_until_stored() {
    use protocol::messages::streams_group_topology_description_update_request as d;
    let mut world = Harness::with_image(no_delay_settings(), word_count_image());
    assert!(
        world
            .streams_heartbeat(&join_heartbeat("a", "p"))
            .unwrap()
            .0
            .topology_description_required
    );
    assert!(
        !world
            .streams_heartbeat(&join_heartbeat("b", "q"))
            .unwrap()
            .0
            .topology_description_required,
        "only one member should be asked for the description"
    );
    let described = |world: &mut Harness| {
        let options = super::DescribeOptions {
            topology_description: true,
            include_rebalance_history: false,
        };
        let ticket = world.send_request(1, |groups, cx, effects| {
            groups.describe_streams(cx, &["g"], options, effects)
        });
        match world.take_reply(ticket) {
            Some(Ok(crate::Reply::StreamsDescribe(mut all))) => all.remove(0),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(described(&mut world).topology_description_status, 1);
    let node = d::TopologyDescriptionNode {
        name: "KSTREAM-SOURCE-0000000000".into(),
        ..Default::default()
    };
    let subtopology = d::TopologyDescriptionSubtopology {
        nodes: vec![node],
        ..Default::default()
    };
    let mut request = d::StreamsGroupTopologyDescriptionUpdateRequest {
        group_id: "g".into(),
        member_id: "a".into(),
        topology_description: d::TopologyDescription {
            subtopologies: vec![subtopology],
            ..Default::default()
        },
        ..Default::default()
    };
    let mut update = |request: &d::StreamsGroupTopologyDescriptionUpdateRequest<'_>| {
        let ticket = world.send_request(0, |groups, cx, effects| {
            groups.update_topology_description(cx, request, effects)
        });
        world
            .take_reply(ticket)
            .expect("there should be a response")
            .map_err(|error| error.code)
    };
    assert_eq!(update(&request), Ok(crate::Reply::Done));
    request.topology_epoch = 3;
    assert_eq!(
        update(&request),
        Err(ErrorCode::StreamsInvalidTopologyEpoch)
    );
    let described = described(&mut world);
    assert_eq!(described.topology_description_status, 3);
    assert_eq!(
        described.topology_description.unwrap().subtopologies[0].nodes[0].name,
        "KSTREAM-SOURCE-0000000000"
    );
    world.advance_ms(60_000);
    assert!(
        !world
            .streams_heartbeat(&join_heartbeat("c", "p"))
            .unwrap()
            .0
            .topology_description_required,
        "a stored description should not be requested again"
    );
}

#[test]
fn invalid_heartbeats_are_rejected() {
    let mut world = Harness::with_image(no_delay_settings(), word_count_image());
    type RequestMutation = fn(&mut m::StreamsGroupHeartbeatRequest<'static>);
    let changes: [(&str, RequestMutation); 9] = [
        ("MemberId can't be empty.", |request| {
            request.member_id = " ".into()
        }),
        ("GroupId can't be empty.", |request| {
            request.group_id = "".into()
        }),
        (
            "RebalanceTimeoutMs must be provided in first request.",
            |request| request.rebalance_timeout_ms = -1,
        ),
        ("StandbyTasks must be empty when (re-)joining.", |request| {
            request.standby_tasks = None
        }),
        ("Topology must be non-null when (re-)joining.", |request| {
            request.topology = None
        }),
        ("InstanceId can't be null.", |request| {
            request.member_epoch = -2
        }),
        (
            "Regular expressions for source topics are not supported yet.",
            |request| {
                request.topology.as_mut().unwrap().subtopologies[0]
                    .source_topic_regex
                    .push("t.*".into());
            },
        ),
        (
            "Changelog topic counts must have an undefined partition count, but it is set to 4.",
            |request| {
                request.topology.as_mut().unwrap().subtopologies[1].state_changelog_topics[0]
                    .partitions = 4;
            },
        ),
        (
            "Use of Kafka internal topics __consumer_offsets in a Kafka Streams topology is prohibited.",
            |request| {
                request.topology.as_mut().unwrap().subtopologies[0]
                    .source_topics
                    .push("__consumer_offsets".into());
            },
        ),
    ];
    for (reason, change) in changes {
        let mut request = join_heartbeat("a", "p");
        change(&mut request);
        assert_eq!(
            world.streams_heartbeat(&request).unwrap_err().message,
            reason
        );
    }
    assert!(
        world.log.is_empty() && world.shard.state_machine().group("g").is_none(),
        "a rejected heartbeat should change nothing"
    );
    world.heartbeat_summary(&join_heartbeat("a", "p"));
    let foreign = world
        .streams_heartbeat(&heartbeat_with_active_tasks("a", 2, "7:0"))
        .unwrap_err();
    assert_eq!(
        foreign.message,
        "Subtopology 7 does not exist in the topology."
    );
}

#[test]
fn requests_for_another_group_type_are_rejected() {
    let mut world = Harness::with_image(no_delay_settings(), word_count_image());
    world.heartbeat_summary(&join_heartbeat("a", "p"));
    let ticket = world.join(&join_request("of-another-group"));
    let rejected = world.join_response(ticket);
    assert_eq!(
        (to_error_code(rejected.error_code), &*rejected.member_id),
        (ErrorCode::InconsistentGroupProtocol, "")
    );
    assert_eq!(
        world
            .consumer_heartbeat(&crate::testing::join_heartbeat("c"))
            .unwrap_err()
            .code,
        ErrorCode::GroupIdNotFound
    );
    let ticket = world.join(&crate::testing::TestJoin {
        group: "classic",
        ..join_request("")
    });
    world.join_response(ticket);
    let request = m::StreamsGroupHeartbeatRequest {
        group_id: "classic".into(),
        ..plain_heartbeat("a", 2)
    };
    assert_eq!(
        world.streams_heartbeat(&request).unwrap_err().message,
        "Group classic is not a streams group."
    );
}

/// Regression test: a Kafka Streams application failed at startup if its group ID had previously been used by a streams
/// group.
#[test]
fn empty_streams_group_keeps_offsets_when_it_becomes_a_classic_group() {
    let mut world = Harness::with_image(
        no_delay_settings(),
        image_with_topics(&[("t", 2), ("text", 2), ("by-word", 2), ("counts", 2)]),
    );
    world.heartbeat_summary(&join_heartbeat("a", "p"));
    assert_eq!(world.commit_offset("a", 2, 0, 5), ErrorCode::None);
    world
        .streams_heartbeat(&plain_heartbeat("a", super::group::LEAVE_EPOCH))
        .expect("the member should leave");
    let unknown_member = world.join(&join_request("stranger"));
    assert_eq!(
        to_error_code(world.join_response(unknown_member).error_code),
        ErrorCode::UnknownMemberId
    );
    world.join_new(&join_request(""));
    world.reload();
    assert!(matches!(
        world.shard.state_machine().group("g"),
        Some(Group::Classic(_))
    ));
    assert_eq!(
        world
            .shard
            .state_machine()
            .offsets()
            .get("g", "t", 0)
            .map(|known| known.offset),
        Some(5)
    );
}

#[test]
fn member_with_stale_epoch_can_commit_only_for_tasks_it_still_owns() {
    let mut world = Harness::with_image(no_delay_settings(), image_with_topics(&[("t", 2)]));
    let reads_t = |member: &str, process: &str| {
        let mut request = join_heartbeat(member, process);
        let reads = m::Subtopology {
            subtopology_id: "0".into(),
            source_topics: vec!["t".into()],
            ..m::Subtopology::default()
        };
        request.topology = Some(m::Topology {
            subtopologies: vec![reads],
            ..m::Topology::default()
        });
        request
    };
    world.heartbeat_summary(&reads_t("a", "p"));
    assert_eq!(world.commit_offset("a", 2, 0, 5), ErrorCode::None);
    assert_eq!(
        world.commit_offset("", -1, 0, 5),
        ErrorCode::UnknownMemberId,
        "an admin client should not commit while the group has members"
    );
    assert_eq!(
        world.commit_offset_v(8, "a", 2, 0, 5),
        ErrorCode::UnsupportedVersion
    );
    world.heartbeat_summary(&reads_t("b", "q"));
    world.heartbeat_summary(&heartbeat_with_active_tasks("a", 2, "0:0"));
    assert_eq!(
        world.commit_offset("a", 2, 0, 6),
        ErrorCode::None,
        "the member should be able to commit for a task it has owned since epoch 2"
    );
    assert_eq!(
        world.commit_offset("a", 2, 1, 6),
        ErrorCode::StaleMemberEpoch,
        "a commit for a revoked task should be rejected"
    );
    assert_eq!(
        world.commit_offset("a", 9, 0, 6),
        ErrorCode::StaleMemberEpoch
    );
    assert_eq!(world.fetch_offsets(Some("a"), 3), ErrorCode::None);
    assert_eq!(
        world.fetch_offsets(Some("a"), 2),
        ErrorCode::StaleMemberEpoch
    );
    assert_eq!(world.fetch_offsets(None, -1), ErrorCode::None);
}

#[test]
fn group_is_fully_restored_from_its_log() {
    let mut world = Harness::with_image(no_delay_settings(), word_count_image());
    world.heartbeat_summary(&join_heartbeat("a", "p"));
    world.heartbeat_summary(&join_heartbeat("b", "q"));
    world.heartbeat_summary(&heartbeat_with_active_tasks("a", 2, "0:0;1:0"));
    let before = streams_group(&world).clone();
    world.reload();
    assert_eq!(streams_group(&world), &before);
    assert_eq!(
        world.heartbeat_summary(&plain_heartbeat("b", 3)),
        "3 [0:1;1:1] "
    );
    world.advance_ms(45_000);
    assert_eq!(
        streams_group(&world).state(),
        State::Empty,
        "sessions should restart when the group is loaded"
    );
}

fn decode_hex(hex: &str) -> Vec<u8> {
    let pairs = (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16));
    pairs.collect::<Result<_, _>>().expect("hex")
}

#[test]
fn records_written_by_kafka_are_reproduced_byte_for_byte() {
    let (mut known, mut count) = (StreamsGroup::default(), 0);
    for line in KAFKA_TEST_VECTORS
        .lines()
        .filter_map(|line| line.strip_prefix("record "))
    {
        let (key, value) = line
            .split_once(' ')
            .expect("the line should have a key and a value");
        let (key, value) = (decode_hex(key), (value != "~").then(|| decode_hex(value)));
        let record = Record::decode(&key, value.as_deref()).expect("Kafka's record should decode");
        assert_eq!(record.encode(), (key, value), "{record:?}");
        known.apply(&record);
        let again = match &record {
            Record::StreamsCurrent(key, Some(_)) => records::current_assignment_record(
                "streams",
                &key.member_id,
                &known.members()[&*key.member_id],
            ),
            Record::StreamsTargetMember(key, Some(_)) => records::target_record(
                "streams",
                &key.member_id,
                known
                    .target_assignment(&key.member_id)
                    .expect("the member should have a target assignment"),
            ),
            _ => record.clone(),
        };
        assert_eq!(again, record);
        count += 1;
    }
    assert_eq!((count, known.is_empty()), (18, true));
}

/// The expected values are the hashes that Kafka computed for the streams group in the test vectors: first without the
/// group's internal topics, then with them.
#[test]
fn topology_metadata_hash_matches_kafka() {
    let mut image = MetadataImage::default();
    let mut names = Vec::new();
    for line in KAFKA_TEST_VECTORS
        .lines()
        .filter_map(|line| line.strip_prefix("topic "))
    {
        let parts: Vec<&str> = line.split(' ').collect();
        let replicas = vec![vec![1]; parts[2].parse().expect("the partition count should parse")];
        add_topic(
            &mut image,
            parts[0].parse().expect("the topic ID should parse"),
            parts[1],
            &replicas,
        );
        names.push(parts[1]);
    }
    let hash = |names: &[&str]| {
        TopicHashCache::default().combined_hash(&image, &names.iter().copied().collect())
    };
    assert_eq!(hash(&["t"]), 1_091_273_653_920_545_331);
    assert_eq!(hash(&names), -6_462_364_059_542_857_318);
}
