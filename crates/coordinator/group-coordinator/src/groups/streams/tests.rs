//! Transcripts of the streams protocol: the steps are those of Kafka Streams 4.4.0 against Apache Kafka 4.4.0 as they
//! were recorded (2026-12-18), and the answers are Kafka's where a comment does not say otherwise.

use super::tests_support::{at_once, beats, first_beat, has, topic};
use super::{MemberState, State, StreamsGroup, records};
use crate::groups::consumer::TopicHashes;
use crate::groups::consumer::tests_support::{add_topic, image};
use crate::groups::step::KeptGroup;
use crate::testing::{World, code, joining};
use crate::{Group, Record, Settings};
use metadata::MetadataImage;
use protocol::messages::streams_group_heartbeat_request as m;
use types::{ErrorCode, Uuid};

const VECTORS: &str = include_str!("../../../testdata/kafka-streams.txt");

/// All topics of the word count, with two partitions each.
fn ready() -> MetadataImage {
    image(&[("text", 2), ("by-word", 2), ("counts", 2)])
}

fn group(world: &World) -> &StreamsGroup {
    match world.shard.machine().group("g") {
        Some(Group::Streams(group, _)) => group,
        other => panic!("no streams group: {other:?}"),
    }
}

/// The kinds of the records since `mark`, in short.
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

/// Found by the simulator: the timer assigned no tasks, and the group stayed stable without them.
#[test]
fn a_leader_change_during_the_initial_delay_leaves_the_tasks_to_the_next_heartbeat() {
    let source = ready().topics().by_name("text").unwrap().id();
    let mut world = World::with_image(Settings::default(), ready());
    world.streams(&first_beat("a", "p")).unwrap();
    world.publish(|_| {}, &[source]);
    world.pass(3_000);
    assert_eq!(world.told(&beats("a", 1)), "2 [0:0,1;1:0,1] ");
}

/// Seen: the first epoch is 2, a member that waits has 1, internal topics are made by the coordinator, and a delay of
/// 3 s holds for a new group.
#[test]
fn the_first_member_waits_then_lacks_topics_then_has_all_tasks() {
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

/// Seen: code 1 names the source topics, and nothing is made.
#[test]
fn a_missing_source_topic_is_named() {
    let mut world = World::with_image(at_once(), image(&[]));
    let (answer, missing) = world.streams(&first_beat("a", "p")).unwrap();
    let status = &answer.status.as_ref().unwrap()[0];
    assert_eq!((status.status_code, &*status.status_detail), (1, "Source topics text are missing."));
    assert_eq!((answer.member_epoch, missing.len()), (2, 0));
}

/// Seen: the second member is at the newest epoch at once, with nothing to do; the first keeps its epoch until it has
/// let go.
#[test]
fn a_task_moves_when_its_owner_no_longer_reports_it() {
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

/// Seen: nothing happens for a session; then the next heartbeat of the other one brings all tasks.
#[test]
fn a_silent_members_tasks_go_to_the_others() {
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

/// Seen: error 42 while a member is there. In an empty group Kafka refuses it too, and the group has to be deleted.
#[test]
fn another_topology_is_refused_while_members_run_the_old_one() {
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

/// Seen: as in the log of Kafka, where the last one's leaving also ends the time of the target.
#[test]
fn members_leave_and_an_empty_group_can_be_deleted() {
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
fn r43_an_epoch_that_is_not_the_members_is_fenced() {
    let mut world = World::with_image(at_once(), ready());
    world.told(&first_beat("a", "p"));
    world.told(&first_beat("b", "q"));
    assert_eq!(world.told(&beats("a", 9)), "FencedMemberEpoch");
    world.told(&beats("a", 2));
    world.told(&has("a", 2, "0:0;1:0"));
    // The answer was lost; with tasks that are its own it may ask again, with others not.
    assert_eq!(world.told(&has("a", 2, "0:0;1:0")), "3 [-] ");
    assert_eq!(world.told(&has("a", 2, "0:0,1;1:0")), "FencedMemberEpoch");
    assert_eq!(world.told(&beats("nobody", 3)), "UnknownMemberId");
}

#[test]
fn a_member_that_does_not_let_go_in_time_is_out() {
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
fn a_static_member_takes_its_tasks_up_again() {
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
fn all_members_hear_of_a_fatal_error_until_the_group_is_empty() {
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
fn members_with_an_endpoint_are_told_where_each_partition_is() {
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
fn the_groups_own_settings_hold() {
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
    // Only what keeps state is copied, and by another process; two copies would need three processes.
    assert_eq!((&*standbys[0].subtopology_id, &*standbys[0].partitions), ("1", &[1][..]));
}

#[test]
fn a_member_is_asked_to_describe_its_topology_until_one_has() {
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
fn requests_that_cannot_be_are_refused() {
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
fn groups_of_other_kinds_keep_to_themselves() {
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

/// An application of Kafka Streams died at its start when a streams group of its name had been there before.
#[test]
fn an_empty_streams_group_gives_way_to_a_classic_one_and_its_offsets_stay() {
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
fn r43_offsets_of_a_member_count_while_the_tasks_are_its() {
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
fn r41_a_group_is_all_that_its_log_says() {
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

/// Kafka's hashes of the topics of that group: first without its internal topics, then with them.
#[test]
fn the_hash_of_a_topologys_topics_is_kafkas() {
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
