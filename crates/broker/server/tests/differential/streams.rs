//! Streams groups (KIP-1071): the lifecycle of a member, topologies with missing topics, and rejected requests.
//!
//! Each group has one member and no initial rebalance delay, so that no response depends on timing.

use crate::groups::{commit, described, join};
use crate::script::Script;
use protocol::messages::delete_groups_request::DeleteGroupsRequest;
use protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use protocol::messages::offset_commit_request::OffsetCommitRequest;
use protocol::messages::streams_group_describe_request::StreamsGroupDescribeRequest;
use protocol::messages::streams_group_heartbeat_request::{
    StreamsGroupHeartbeatRequest, Subtopology, TaskIds, TopicInfo, Topology,
};
use protocol::messages::streams_group_topology_description_update_request::StreamsGroupTopologyDescriptionUpdateRequest;

/// A topic with two partitions.
const TOPIC: &str = "of-groups";
const MEMBER: &str = "a-member-of-its-own";
/// The config resource type for groups.
const GROUP_RESOURCE: i8 = 32;

pub(crate) fn streams_groups(script: &mut Script) {
    // Set these first, because a coordinator learns of group configs with a short delay.
    for v in 0..=1 {
        ["streams", "streams-lacks", "streams-makes"].iter().for_each(|name| at_once(script, &format!("{name}-v{v}")));
    }
    refused_entries(script);
    for v in 0..=1 {
        life_of_a_member(script, v);
        lacking_topics(script, v);
    }
    script.all("unknown", |_| describe(&["absent"]));
    script.all("empty-name", |_| describe(&[""]));
    script.all("classic", |_| describe(&["simple-v7"]));
    script.all("none", |_| describe(&[]));
    script.all("same-twice", |_| describe(&["absent", "absent"]));
}

/// Disables the group's initial rebalance delay, so that its first member gets tasks immediately.
fn at_once(script: &mut Script, name: &str) {
    let config = AlterableConfig {
        name: "streams.initial.rebalance.delay.ms".into(),
        value: Some("0".into()),
        ..AlterableConfig::default()
    };
    let resource = AlterConfigsResource {
        resource_type: GROUP_RESOURCE,
        resource_name: name.to_owned().into(),
        configs: vec![config],
        ..AlterConfigsResource::default()
    };
    let request =
        IncrementalAlterConfigsRequest { resources: vec![resource], ..IncrementalAlterConfigsRequest::default() };
    script.look(1, &request, |response| assert_eq!(response.responses[0].error_code, 0, "{response:?}"));
}

fn beat(group: &str, member: &str, member_epoch: i32) -> StreamsGroupHeartbeatRequest<'static> {
    StreamsGroupHeartbeatRequest {
        group_id: group.to_owned().into(),
        member_id: member.to_owned().into(),
        member_epoch,
        ..StreamsGroupHeartbeatRequest::default()
    }
}

fn reads(topic: &'static str) -> Subtopology<'static> {
    Subtopology { subtopology_id: "0".into(), source_topics: vec![topic.into()], ..Subtopology::default() }
}

/// Builds a member's first heartbeat.
fn entry(group: &str, subtopologies: Vec<Subtopology<'static>>) -> StreamsGroupHeartbeatRequest<'static> {
    StreamsGroupHeartbeatRequest {
        rebalance_timeout_ms: 30_000,
        endpoint_information_epoch: -1,
        topology: Some(Topology { subtopologies, ..Topology::default() }),
        active_tasks: Some(vec![]),
        standby_tasks: Some(vec![]),
        warmup_tasks: Some(vec![]),
        process_id: Some("a-process".into()),
        client_tags: Some(vec![]),
        ..beat(group, MEMBER, 0)
    }
}

fn life_of_a_member(script: &mut Script, v: i16) {
    let group = format!("streams-v{v}");
    let enters = || entry(&group, vec![reads(TOPIC)]);
    let owns = |subtopology: &'static str, partitions: &[i32], epoch: i32| {
        let tasks =
            TaskIds { subtopology_id: subtopology.into(), partitions: partitions.to_vec(), ..TaskIds::default() };
        StreamsGroupHeartbeatRequest {
            active_tasks: Some(vec![tasks]),
            standby_tasks: Some(vec![]),
            warmup_tasks: Some(vec![]),
            ..beat(&group, MEMBER, epoch)
        }
    };
    script.one("entry", v, &enters());
    script.one("entry-again", v, &enters());
    script.one("beat", v, &owns("0", &[0, 1], 2));
    script.one("beat-without-change", v, &beat(&group, MEMBER, 2));
    script.one("owns-a-task-of-no-subtopology", v, &owns("7", &[0], 2));
    script.one("owns-a-task-of-no-partition", v, &owns("0", &[2], 2));
    script.one("older-epoch", v, &beat(&group, MEMBER, 1));
    script.one("later-epoch", v, &beat(&group, MEMBER, 9));
    script.one("unknown-member", v, &beat(&group, "nobody", 2));
    script.one("unknown-group", v, &beat("absent", MEMBER, 2));
    script.one("odd-epoch", v, &beat(&group, MEMBER, -3));
    let topology = enters().topology;
    script.one("topology-later", v, &StreamsGroupHeartbeatRequest { topology, ..beat(&group, MEMBER, 2) });
    let mut changed = entry(&group, vec![reads(TOPIC), Subtopology { subtopology_id: "1".into(), ..reads(TOPIC) }]);
    changed.member_id = "another".into();
    script.one("other-topology", v, &changed);
    script.one("described", v, &describe(&[&group]));
    if v == 1 {
        script.one("streams-described", 6, &described(&[&group]));
        script.one("streams-join", 9, &join(&group, ""));
        let tells = |group: &str| StreamsGroupTopologyDescriptionUpdateRequest {
            group_id: group.to_owned().into(),
            member_id: MEMBER.into(),
            ..StreamsGroupTopologyDescriptionUpdateRequest::default()
        };
        script.one("told", 0, &tells(&group));
        script.one("told-of-no-group", 0, &tells("absent"));
    }
    for epoch in [2, 1, 9] {
        let request = OffsetCommitRequest {
            generation_id_or_member_epoch: epoch,
            member_id: MEMBER.into(),
            ..commit(script, 9, &group, &[(0, 3)])
        };
        script.one(&format!("streams-v{v}-epoch-{epoch}"), 9, &request);
    }
    let deletes = || DeleteGroupsRequest { groups_names: vec![group.clone().into()], ..DeleteGroupsRequest::default() };
    script.one(&format!("streams-v{v}-not-empty"), 2, &deletes());
    script.one("leave", v, &beat(&group, MEMBER, -1));
    script.one("leave-again", v, &beat(&group, MEMBER, -1));
    script.one("described-empty", v, &describe(&[&group]));
    script.one(&format!("streams-v{v}-empty"), 2, &deletes());
}

/// The heartbeat status reports why an application cannot run. Internal topics are created afterward.
fn lacking_topics(script: &mut Script, v: i16) {
    let lacks = format!("streams-lacks-v{v}");
    script.one("source-missing", v, &entry(&lacks, vec![reads("no-such-topic")]));
    script.one("source-missing-described", v, &describe(&[&lacks]));
    let info = |name: String| TopicInfo { name: name.into(), ..TopicInfo::default() };
    let writes = Subtopology { repartition_sink_topics: vec![format!("by-key-v{v}").into()], ..reads(TOPIC) };
    let counts = Subtopology {
        subtopology_id: "1".into(),
        repartition_source_topics: vec![info(format!("by-key-v{v}"))],
        state_changelog_topics: vec![info(format!("counts-v{v}"))],
        ..Subtopology::default()
    };
    let makes = format!("streams-makes-v{v}");
    script.one("internal-missing", v, &entry(&makes, vec![writes, counts]));
    script.look(v, &beat(&makes, MEMBER, -1), |_| ());
}

fn refused_entries(script: &mut Script) {
    type Change = fn(&mut StreamsGroupHeartbeatRequest<'static>);
    let changes: [(&str, Change); 12] = [
        ("empty-group", |asked| asked.group_id = "".into()),
        ("blank-member", |asked| asked.member_id = " ".into()),
        ("no-rebalance-timeout", |asked| asked.rebalance_timeout_ms = -1),
        ("no-topology", |asked| asked.topology = None),
        ("no-active-tasks", |asked| asked.active_tasks = None),
        ("no-warmup-tasks", |asked| asked.warmup_tasks = None),
        ("owns-already", |asked| asked.standby_tasks = Some(vec![TaskIds::default()])),
        ("empty-instance", |asked| asked.instance_id = Some("".into())),
        ("empty-rack", |asked| asked.rack_id = Some("".into())),
        ("leave-as-static-without-instance", |asked| asked.member_epoch = -2),
        ("of-a-classic-group", |asked| asked.group_id = "simple-v7".into()),
        ("some-tasks", |asked| {
            (asked.member_epoch, asked.topology, asked.active_tasks) = (2, None, None);
        }),
    ];
    for (label, change) in changes {
        script.all(label, |_| {
            let mut asked = entry("streams-refused", vec![reads(TOPIC)]);
            change(&mut asked);
            asked
        });
    }
    script.all("topic-of-the-broker", |_| entry("streams-refused", vec![reads("__consumer_offsets")]));
    script.all("topic-without-a-name", |_| entry("streams-refused", vec![reads("not a name")]));
    script.all("pattern", |_| {
        entry("streams-refused", vec![Subtopology { source_topic_regex: vec!["t.*".into()], ..reads(TOPIC) }])
    });
    script.all("changelog-with-a-size", |_| {
        let log = TopicInfo { name: "log".into(), partitions: 3, ..TopicInfo::default() };
        entry("streams-refused", vec![Subtopology { state_changelog_topics: vec![log], ..reads(TOPIC) }])
    });
    script.all("loop", |_| {
        let again = TopicInfo { name: "again".into(), ..TopicInfo::default() };
        let looped = Subtopology {
            source_topics: vec![],
            repartition_sink_topics: vec!["again".into()],
            repartition_source_topics: vec![again],
            ..reads(TOPIC)
        };
        entry("streams-refused", vec![looped])
    });
}

fn describe(groups: &[&str]) -> StreamsGroupDescribeRequest<'static> {
    let group_ids = groups.iter().map(|group| (*group).to_owned().into()).collect();
    StreamsGroupDescribeRequest { group_ids, ..StreamsGroupDescribeRequest::default() }
}
