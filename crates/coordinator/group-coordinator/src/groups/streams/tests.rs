//! Tests of the streams protocol. The request sequences were recorded from Kafka Streams 4.4.0 against Apache Kafka
//! 4.4.0 (2026-12-18). The expected responses are Kafka's unless a comment says otherwise.

use super::tests_support::{at_once, beats, first_beat, has, topic};
use super::{MemberState, State, StreamsGroup, records};
use crate::groups::consumer::TopicHashes;
use crate::groups::consumer::tests_support::{add_topic, image};
use crate::groups::step::ReplayableGroup;
use crate::testing::{World, code, joining};
use crate::{Group, Record, Settings};
use metadata::MetadataImage;
use protocol::messages::streams_group_heartbeat_request as m;
use types::{ErrorCode, Uuid};

const VECTORS: &str = include_str!("../../../testdata/kafka-streams.txt");

/// Returns an image with all word count topics, two partitions each.
fn ready() -> MetadataImage {
    image(&[("text", 2), ("by-word", 2), ("counts", 2)])
}

fn group(world: &World) -> &StreamsGroup {
    match world.shard.machine().group("g") {
        Some(Group::Streams(group, _)) => group,
        other => panic!("no streams group: {other:?}"),
    }
}

/// Returns the short type names of the records written since `mark`.
fn kinds(world: &World, mark: usize) -> String {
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
    world.log[mark..].iter().map(kind).collect::<Vec<_>>().join(" ")
}

/// Regression test, found by the simulator: the timer assigned no tasks, and the group stayed stable without them.
#[test]
fn leader_change_in_initial_delay_defers_to_next_heartbeat() {
    let source = ready().topics().by_name("text").unwrap().id();
    let mut world = World::with_image(Settings::default(), ready());
    world.streams(&first_beat("a", "p")).unwrap();
    world.publish(|_| {}, &[source]);
    world.pass(3_000);
    assert_eq!(world.told(&beats("a", 1)), "2 [0:0,1;1:0,1] ");
}

/// Observed in Kafka: the first group epoch is 2, a waiting member has epoch 1, the coordinator creates internal
/// topics, and a new group has a 3 s delay.
#[test]
fn first_member_gets_tasks_after_delay_and_topic_creation() {
    let mut world = World::with_image(Settings::default(), image(&[("text", 2)]));
    let (answer, missing) = world.streams(&first_beat("a", "p")).unwrap();
    let statuses =
        |answer: &protocol::messages::streams_group_heartbeat_response::StreamsGroupHeartbeatResponse<'_>| {
            let all = answer.status.iter().flatten();
            all.map(|status| (status.status_code, status.status_detail.to_string())).collect::<Vec<_>>()
        };
    let lacks = (3, "Internal topics are missing: by-word, counts".to_owned());
    let waits = (5, "Assignment delayed due to the configured initial rebalance delay.".to_owned());
    assert_eq!(statuses(&answer), [waits, lacks.clone()]);
    assert_eq!((answer.member_epoch, answer.active_tasks), (1, Some(vec![])));
    assert_eq!(missing, [("by-word".to_owned(), 2), ("counts".to_owned(), 2)]);
    assert_eq!(kinds(&world, 0), "member topology epoch current");
    let said = &group(&world).members()["a"].said;
    assert_eq!((&said.instance_id, &said.rack_id), (&None, &None), "null in Kafka's records too");
    let mark = world.log.len();
    world.pass(3_000);
    assert_eq!(kinds(&world, mark), "its-target target");
    let (answer, _) = world.streams(&beats("a", 1)).unwrap();
    assert_eq!((answer.member_epoch, statuses(&answer)), (2, vec![lacks]));
    assert_eq!(group(&world).state(), State::NotReady);
    let ids = [Uuid(7), Uuid(8)];
    world.publish(
        |image| {
            add_topic(image, Uuid(7), "by-word", &[vec![1], vec![1]]);
            add_topic(image, Uuid(8), "counts", &[vec![1], vec![1]]);
        },
        &ids,
    );
    let mark = world.log.len();
    // Kafka makes the member wait for the assignment interval here.
    assert_eq!(world.told(&beats("a", 2)), "3 [0:0,1;1:0,1] ");
    assert_eq!(kinds(&world, mark), "epoch its-target target current");
    assert_eq!(group(&world).state(), State::Stable);
    assert_eq!(world.told(&has("a", 3, "0:1,0;1:1,0")), "3 [-] ");
}

/// Observed in Kafka: status code 1 lists the source topics, and no topic is created.
#[test]
fn missing_source_topic_is_reported() {
    let mut world = World::with_image(at_once(), image(&[]));
    let (answer, missing) = world.streams(&first_beat("a", "p")).unwrap();
    let status = &answer.status.as_ref().unwrap()[0];
    assert_eq!((status.status_code, &*status.status_detail), (1, "Source topics text are missing."));
    assert_eq!((answer.member_epoch, missing.len()), (2, 0));
}

/// Observed in Kafka: the second member immediately gets the latest epoch with no tasks, and the first keeps its epoch
/// until it has revoked.
#[test]
fn task_moves_only_after_revocation() {
    let mut world = World::with_image(at_once(), ready());
    assert_eq!(world.told(&first_beat("a", "p")), "2 [0:0,1;1:0,1] ");
    assert_eq!(world.told(&first_beat("b", "q")), "3 [] ");
    assert_eq!(world.told(&beats("a", 2)), "2 [0:0;1:0] ");
    assert_eq!(group(&world).members()["a"].state, MemberState::UnrevokedTasks);
    assert_eq!(world.told(&beats("b", 3)), "3 [-] ", "the tasks are still those of a");
    assert_eq!(world.told(&has("a", 2, "0:0;1:0")), "3 [-] ");
    assert_eq!(world.told(&beats("b", 3)), "3 [0:1;1:1] ");
    assert_eq!(group(&world).state(), State::Stable);
}

/// Observed in Kafka: nothing happens until the session expires, then the other member's next heartbeat returns all
/// tasks.
#[test]
fn expired_members_tasks_are_reassigned() {
    let mut world = World::with_image(at_once(), ready());
    world.told(&first_beat("a", "p"));
    world.pass(20_000);
    world.told(&first_beat("b", "q"));
    world.told(&has("a", 2, "0:0;1:0"));
    world.pass(30_000);
    world.told(&beats("a", 3));
    let mark = world.log.len();
    world.pass(15_000);
    assert_eq!(kinds(&world, mark), "-current -its-target -member epoch");
    assert_eq!(world.told(&beats("a", 3)), "4 [0:0,1;1:0,1] ");
    assert_eq!(world.told(&beats("b", 3)), "UnknownMemberId");
}

/// Observed in Kafka: error 42 while the group has members. Kafka also rejects the change in an empty group, which then
/// has to be deleted.
#[test]
fn topology_change_is_rejected_while_group_has_members() {
    let mut world = World::with_image(at_once(), ready());
    world.told(&first_beat("a", "p"));
    let mut changed = first_beat("b", "q");
    let topology = changed.topology.as_mut().unwrap();
    topology.subtopologies[1].state_changelog_topics.push(topic("sums", 0));
    let refusal = world.streams(&changed).unwrap_err();
    assert_eq!(
        (refusal.code, &*refusal.message),
        (ErrorCode::InvalidRequest, "Topology updates are not supported yet.")
    );
    assert_eq!(world.told(&beats("a", -1)), "-1 [-] ");
    let (answer, missing) = world.streams(&changed).unwrap();
    assert_eq!((answer.member_epoch, missing), (4, vec![("sums".to_owned(), 2)]));
}

/// Matches Kafka's log, where the last member's leave also resets the target timestamp.
#[test]
fn members_leave_and_empty_group_can_be_deleted() {
    let mut world = World::with_image(at_once(), ready());
    world.told(&first_beat("a", "p"));
    assert_eq!(world.delete("g"), ErrorCode::NonEmptyGroup);
    let mark = world.log.len();
    assert_eq!(world.told(&beats("a", -1)), "-1 [-] ");
    assert_eq!(kinds(&world, mark), "-current -its-target -member epoch target");
    let mark = world.log.len();
    assert_eq!(world.delete("g"), ErrorCode::None);
    assert_eq!(kinds(&world, mark), "-target -epoch -topology");
    assert_eq!(world.told(&beats("a", 2)), "GroupIdNotFound");
}

#[test]
fn wrong_member_epoch_is_fenced() {
    let mut world = World::with_image(at_once(), ready());
    world.told(&first_beat("a", "p"));
    world.told(&first_beat("b", "q"));
    assert_eq!(world.told(&beats("a", 9)), "FencedMemberEpoch");
    world.told(&beats("a", 2));
    world.told(&has("a", 2, "0:0;1:0"));
    // The response was lost. A retry with the previous epoch is accepted only if it reports no tasks beyond the
    // assignment.
    assert_eq!(world.told(&has("a", 2, "0:0;1:0")), "3 [-] ");
    assert_eq!(world.told(&has("a", 2, "0:0,1;1:0")), "FencedMemberEpoch");
    assert_eq!(world.told(&beats("nobody", 3)), "UnknownMemberId");
}

#[test]
fn member_that_does_not_revoke_in_time_is_fenced() {
    let mut world = World::with_image(at_once(), ready());
    world.told(&first_beat("a", "p"));
    world.told(&first_beat("b", "q"));
    world.told(&beats("a", 2));
    world.pass(40_000);
    world.told(&beats("a", 2));
    world.told(&beats("b", 3));
    world.pass(20_000);
    assert_eq!(world.told(&beats("a", 2)), "UnknownMemberId");
    assert_eq!(world.told(&beats("b", 3)), "4 [0:0,1;1:0,1] ");
}

#[test]
fn static_member_regains_its_tasks() {
    let mut world = World::with_image(at_once(), ready());
    let fixed =
        |member: &str| m::StreamsGroupHeartbeatRequest { instance_id: Some("one".into()), ..first_beat(member, "p") };
    world.told(&fixed("a"));
    assert_eq!(world.told(&fixed("b")), "UnreleasedInstanceId");
    let away = m::StreamsGroupHeartbeatRequest { instance_id: Some("one".into()), ..beats("a", -2) };
    assert_eq!(world.told(&away), "-2 [-] ");
    assert_eq!(world.told(&fixed("b")), "2 [0:0,1;1:0,1] ", "no epoch begins");
    let old = m::StreamsGroupHeartbeatRequest { instance_id: Some("one".into()), ..beats("a", 2) };
    assert_eq!(world.told(&old), "FencedInstanceId");
}

#[test]
fn shutdown_request_is_reported_until_group_is_empty() {
    let mut world = World::with_image(at_once(), ready());
    world.told(&first_beat("a", "p"));
    world.told(&first_beat("b", "q"));
    let fatal = m::StreamsGroupHeartbeatRequest { shutdown_application: true, ..beats("b", -1) };
    world.told(&fatal);
    assert_eq!(world.told(&beats("a", 2)), "4 [-] 4");
    world.told(&beats("a", -1));
    assert_eq!(world.told(&first_beat("a", "p")), "6 [0:0,1;1:0,1] ");
}

#[test]
fn endpoint_partitions_are_sent_only_when_changed() {
    let mut world = World::with_image(at_once(), ready());
    let endpoint = Some(m::Endpoint { host: "h".into(), port: 7, ..m::Endpoint::default() });
    let (answer, _) =
        world.streams(&m::StreamsGroupHeartbeatRequest { user_endpoint: endpoint, ..first_beat("a", "p") }).unwrap();
    let told = answer.partitions_by_user_endpoint.expect("it knew nothing");
    let topics: Vec<_> = told[0].active_partitions.iter().map(|of| (&*of.topic, &*of.partitions)).collect();
    assert_eq!(topics, [("by-word", &[0, 1][..]), ("text", &[0, 1])]);
    let known = m::StreamsGroupHeartbeatRequest {
        endpoint_information_epoch: answer.endpoint_information_epoch,
        ..beats("a", 2)
    };
    assert_eq!(world.streams(&known).unwrap().0.partitions_by_user_endpoint, None);
}

#[test]
fn group_configs_override_broker_defaults() {
    let mut world = World::with_image(at_once(), ready());
    world.told(&first_beat("a", "p"));
    world.told(&first_beat("b", "q"));
    world.told(&has("a", 2, "0:0;1:0"));
    assert_eq!(world.told(&beats("b", 3)), "3 [0:1;1:1] ");
    world.set_config(32, "g", "streams.num.standby.replicas", "9");
    world.set_config(32, "g", "streams.heartbeat.interval.ms", "7000");
    let (answer, _) = world.streams(&beats("a", 3)).unwrap();
    let standbys = answer.standby_tasks.expect("they are new");
    assert_eq!((answer.heartbeat_interval_ms, answer.member_epoch), (7_000, 4));
    // Only stateful tasks get standbys, and only in another process. Two standbys would need three processes.
    assert_eq!((&*standbys[0].subtopology_id, &*standbys[0].partitions), ("1", &[1][..]));
}

#[test]
fn topology_description_is_requested_until_stored() {
    use protocol::messages::streams_group_topology_description_update_request as d;
    let mut world = World::with_image(at_once(), ready());
    assert!(world.streams(&first_beat("a", "p")).unwrap().0.topology_description_required);
    assert!(!world.streams(&first_beat("b", "q")).unwrap().0.topology_description_required, "one is enough");
    let described = |world: &mut World| {
        let wanted = super::Wanted { topology_description: true, journal: false };
        let ticket = world.ask(1, |groups, cx, effects| groups.describe_streams(cx, &["g"], wanted, effects));
        match world.reply(ticket) {
            Some(Ok(crate::Reply::StreamsDescribe(mut all))) => all.remove(0),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(described(&mut world).topology_description_status, 1);
    let node = d::TopologyDescriptionNode { name: "KSTREAM-SOURCE-0000000000".into(), ..Default::default() };
    let subtopology = d::TopologyDescriptionSubtopology { nodes: vec![node], ..Default::default() };
    let mut request = d::StreamsGroupTopologyDescriptionUpdateRequest {
        group_id: "g".into(),
        member_id: "a".into(),
        topology_description: d::TopologyDescription { subtopologies: vec![subtopology], ..Default::default() },
        ..Default::default()
    };
    let mut update = |request: &d::StreamsGroupTopologyDescriptionUpdateRequest<'_>| {
        let ticket = world.ask(0, |groups, cx, effects| groups.update_topology_description(cx, request, effects));
        world.reply(ticket).expect("an answer").map_err(|refusal| refusal.code)
    };
    assert_eq!(update(&request), Ok(crate::Reply::Done));
    request.topology_epoch = 3;
    assert_eq!(update(&request), Err(ErrorCode::StreamsInvalidTopologyEpoch));
    let described = described(&mut world);
    assert_eq!(described.topology_description_status, 3);
    assert_eq!(described.topology_description.unwrap().subtopologies[0].nodes[0].name, "KSTREAM-SOURCE-0000000000");
    world.pass(60_000);
    assert!(!world.streams(&first_beat("c", "p")).unwrap().0.topology_description_required, "it is known");
}

#[test]
fn invalid_heartbeats_are_rejected() {
    let mut world = World::with_image(at_once(), ready());
    type Change = fn(&mut m::StreamsGroupHeartbeatRequest<'static>);
    let changes: [(&str, Change); 9] = [
        ("MemberId can't be empty.", |asked| asked.member_id = " ".into()),
        ("GroupId can't be empty.", |asked| asked.group_id = "".into()),
        ("RebalanceTimeoutMs must be provided in first request.", |asked| asked.rebalance_timeout_ms = -1),
        ("StandbyTasks must be empty when (re-)joining.", |asked| asked.standby_tasks = None),
        ("Topology must be non-null when (re-)joining.", |asked| asked.topology = None),
        ("InstanceId can't be null.", |asked| asked.member_epoch = -2),
        ("Regular expressions for source topics are not supported yet.", |asked| {
            asked.topology.as_mut().unwrap().subtopologies[0].source_topic_regex.push("t.*".into());
        }),
        ("Changelog topic counts must have an undefined partition count, but it is set to 4.", |asked| {
            asked.topology.as_mut().unwrap().subtopologies[1].state_changelog_topics[0].partitions = 4;
        }),
        ("Use of Kafka internal topics __consumer_offsets in a Kafka Streams topology is prohibited.", |asked| {
            asked.topology.as_mut().unwrap().subtopologies[0].source_topics.push("__consumer_offsets".into());
        }),
    ];
    for (why, change) in changes {
        let mut asked = first_beat("a", "p");
        change(&mut asked);
        assert_eq!(world.streams(&asked).unwrap_err().message, why);
    }
    assert!(world.log.is_empty() && world.shard.machine().group("g").is_none(), "nothing has happened");
    world.told(&first_beat("a", "p"));
    let foreign = world.streams(&has("a", 2, "7:0")).unwrap_err();
    assert_eq!(foreign.message, "Subtopology 7 does not exist in the topology.");
}

#[test]
fn requests_for_another_group_type_are_rejected() {
    let mut world = World::with_image(at_once(), ready());
    world.told(&first_beat("a", "p"));
    let ticket = world.join(&joining("of-another-group"));
    let refused = world.joined(ticket);
    assert_eq!((code(refused.error_code), &*refused.member_id), (ErrorCode::InconsistentGroupProtocol, ""));
    assert_eq!(world.beat(&crate::testing::first_beat("c")).unwrap_err().code, ErrorCode::GroupIdNotFound);
    let ticket = world.join(&crate::testing::Joining { group: "classic", ..joining("") });
    world.joined(ticket);
    let asked = m::StreamsGroupHeartbeatRequest { group_id: "classic".into(), ..beats("a", 2) };
    assert_eq!(world.streams(&asked).unwrap_err().message, "Group classic is not a streams group.");
}

/// Regression test: a Kafka Streams application failed at startup if a streams group with its name had existed before.
#[test]
fn empty_streams_group_becomes_classic_and_keeps_offsets() {
    let mut world = World::with_image(at_once(), image(&[("t", 2), ("text", 2), ("by-word", 2), ("counts", 2)]));
    world.told(&first_beat("a", "p"));
    assert_eq!(world.commit_offset("a", 2, 0, 5), ErrorCode::None);
    world.streams(&beats("a", super::LEAVE)).expect("it leaves");
    let stranger = world.join(&joining("stranger"));
    assert_eq!(code(world.joined(stranger).error_code), ErrorCode::UnknownMemberId);
    world.join_new(&joining(""));
    world.reload();
    assert!(matches!(world.shard.machine().group("g"), Some(Group::Classic(_))));
    assert_eq!(world.shard.machine().offsets().get("g", "t", 0).map(|known| known.offset), Some(5));
}

#[test]
fn stale_epoch_can_commit_only_for_owned_tasks() {
    let mut world = World::with_image(at_once(), image(&[("t", 2)]));
    let reads_t = |member: &str, process: &str| {
        let mut request = first_beat(member, process);
        let reads =
            m::Subtopology { subtopology_id: "0".into(), source_topics: vec!["t".into()], ..m::Subtopology::default() };
        request.topology = Some(m::Topology { subtopologies: vec![reads], ..m::Topology::default() });
        request
    };
    world.told(&reads_t("a", "p"));
    assert_eq!(world.commit_offset("a", 2, 0, 5), ErrorCode::None);
    assert_eq!(world.commit_offset("", -1, 0, 5), ErrorCode::UnknownMemberId, "an operator's, while members are there");
    assert_eq!(world.commit_offset_v(8, "a", 2, 0, 5), ErrorCode::UnsupportedVersion);
    world.told(&reads_t("b", "q"));
    world.told(&has("a", 2, "0:0"));
    assert_eq!(world.commit_offset("a", 2, 0, 6), ErrorCode::None, "it has had the task since epoch 2");
    assert_eq!(world.commit_offset("a", 2, 1, 6), ErrorCode::StaleMemberEpoch, "that one it has given up");
    assert_eq!(world.commit_offset("a", 9, 0, 6), ErrorCode::StaleMemberEpoch);
    assert_eq!(world.fetch_offsets(Some("a"), 3), ErrorCode::None);
    assert_eq!(world.fetch_offsets(Some("a"), 2), ErrorCode::StaleMemberEpoch);
    assert_eq!(world.fetch_offsets(None, -1), ErrorCode::None);
}

#[test]
fn group_is_fully_restored_from_its_log() {
    let mut world = World::with_image(at_once(), ready());
    world.told(&first_beat("a", "p"));
    world.told(&first_beat("b", "q"));
    world.told(&has("a", 2, "0:0;1:0"));
    let before = group(&world).clone();
    world.reload();
    assert_eq!(group(&world), &before);
    assert_eq!(world.told(&beats("b", 3)), "3 [0:1;1:1] ");
    world.pass(45_000);
    assert_eq!(group(&world).state(), State::Empty, "sessions began anew");
}

fn bytes(hex: &str) -> Vec<u8> {
    let pairs = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16));
    pairs.collect::<Result<_, _>>().expect("hex")
}

#[test]
fn records_are_kafkas_bytes_and_a_group_is_all_that_they_say() {
    let (mut known, mut count) = (StreamsGroup::default(), 0);
    for line in VECTORS.lines().filter_map(|line| line.strip_prefix("record ")) {
        let (key, value) = line.split_once(' ').expect("a key and a value");
        let (key, value) = (bytes(key), (value != "~").then(|| bytes(value)));
        let record = Record::decode(&key, value.as_deref()).expect("Kafka wrote it");
        assert_eq!(record.encode(), (key, value), "{record:?}");
        known.apply(&record);
        let again = match &record {
            Record::StreamsCurrent(key, Some(_)) => {
                records::current("streams", &key.member_id, &known.members()[&*key.member_id])
            }
            Record::StreamsTargetMember(key, Some(_)) => {
                records::target("streams", &key.member_id, known.target(&key.member_id).expect("it has one"))
            }
            _ => record.clone(),
        };
        assert_eq!(again, record);
        count += 1;
    }
    assert_eq!((count, known.is_empty()), (18, true));
}

/// Kafka's hashes for that group's topics: first without its internal topics, then with them.
#[test]
fn topology_metadata_hash_matches_kafka() {
    let mut image = MetadataImage::default();
    let mut names = Vec::new();
    for line in VECTORS.lines().filter_map(|line| line.strip_prefix("topic ")) {
        let parts: Vec<&str> = line.split(' ').collect();
        let replicas = vec![vec![1]; parts[2].parse().expect("a number")];
        add_topic(&mut image, parts[0].parse().expect("an id"), parts[1], &replicas);
        names.push(parts[1]);
    }
    let hash = |names: &[&str]| TopicHashes::default().of_topics(&image, &names.iter().copied().collect());
    assert_eq!(hash(&["t"]), 1_091_273_653_920_545_331);
    assert_eq!(hash(&names), -6_462_364_059_542_857_318);
}
