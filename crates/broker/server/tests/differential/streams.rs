//! Streams groups (KIP-1071): the lifecycle of a member, topologies with missing topics, and rejected requests.
//!
//! Each group has one member and no initial rebalance delay, so that no response depends on timing.

use crate::groups::{describe_groups_request, join_group_request, offset_commit_request};
use crate::script::RequestScript;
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

pub(crate) fn streams_groups(script: &mut RequestScript) {
    // Set the group configs well before the groups are used, because the coordinator sees config changes only after a
    // short delay.
    for v in 0..=1 {
        ["streams", "streams-lacks", "streams-makes"]
            .iter()
            .for_each(|name| disable_rebalance_delay(script, &format!("{name}-v{v}")));
    }
    rejected_join_steps(script);
    for v in 0..=1 {
        member_lifecycle_steps(script, v);
        missing_topic_steps(script, v);
    }
    script.step_all_versions("unknown", |_| streams_group_describe_request(&["absent"]));
    script.step_all_versions("empty-name", |_| streams_group_describe_request(&[""]));
    script.step_all_versions("classic", |_| {
        streams_group_describe_request(&["simple-v7"])
    });
    script.step_all_versions("none", |_| streams_group_describe_request(&[]));
    script.step_all_versions("same-twice", |_| {
        streams_group_describe_request(&["absent", "absent"])
    });
}

/// Disables the group's initial rebalance delay, so that its first member gets tasks immediately.
fn disable_rebalance_delay(script: &mut RequestScript, name: &str) {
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
    let request = IncrementalAlterConfigsRequest {
        resources: vec![resource],
        ..IncrementalAlterConfigsRequest::default()
    };
    script.send_unrecorded(1, &request, |response| {
        assert_eq!(response.responses[0].error_code, 0, "{response:?}")
    });
}

fn heartbeat_request(
    group: &str,
    member: &str,
    member_epoch: i32,
) -> StreamsGroupHeartbeatRequest<'static> {
    StreamsGroupHeartbeatRequest {
        group_id: group.to_owned().into(),
        member_id: member.to_owned().into(),
        member_epoch,
        ..StreamsGroupHeartbeatRequest::default()
    }
}

fn subtopology_reading(topic: &'static str) -> Subtopology<'static> {
    Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec![topic.into()],
        ..Subtopology::default()
    }
}

/// Builds a member's first heartbeat.
fn first_heartbeat_request(
    group: &str,
    subtopologies: Vec<Subtopology<'static>>,
) -> StreamsGroupHeartbeatRequest<'static> {
    StreamsGroupHeartbeatRequest {
        rebalance_timeout_ms: 30_000,
        endpoint_information_epoch: -1,
        topology: Some(Topology {
            subtopologies,
            ..Topology::default()
        }),
        active_tasks: Some(vec![]),
        standby_tasks: Some(vec![]),
        warmup_tasks: Some(vec![]),
        process_id: Some("a-process".into()),
        client_tags: Some(vec![]),
        ..heartbeat_request(group, MEMBER, 0)
    }
}

fn member_lifecycle_steps(script: &mut RequestScript, v: i16) {
    let group = format!("streams-v{v}");
    let enters = || first_heartbeat_request(&group, vec![subtopology_reading(TOPIC)]);
    let owns = |subtopology: &'static str, partitions: &[i32], epoch: i32| {
        let tasks = TaskIds {
            subtopology_id: subtopology.into(),
            partitions: partitions.to_vec(),
            ..TaskIds::default()
        };
        StreamsGroupHeartbeatRequest {
            active_tasks: Some(vec![tasks]),
            standby_tasks: Some(vec![]),
            warmup_tasks: Some(vec![]),
            ..heartbeat_request(&group, MEMBER, epoch)
        }
    };
    script.step("entry", v, &enters());
    script.step("entry-again", v, &enters());
    script.step("beat", v, &owns("0", &[0, 1], 2));
    script.step(
        "beat-without-change",
        v,
        &heartbeat_request(&group, MEMBER, 2),
    );
    script.step("owns-a-task-of-no-subtopology", v, &owns("7", &[0], 2));
    script.step("owns-a-task-of-no-partition", v, &owns("0", &[2], 2));
    script.step("older-epoch", v, &heartbeat_request(&group, MEMBER, 1));
    script.step("later-epoch", v, &heartbeat_request(&group, MEMBER, 9));
    script.step("unknown-member", v, &heartbeat_request(&group, "nobody", 2));
    script.step("unknown-group", v, &heartbeat_request("absent", MEMBER, 2));
    script.step("odd-epoch", v, &heartbeat_request(&group, MEMBER, -3));
    let topology = enters().topology;
    script.step(
        "topology-later",
        v,
        &StreamsGroupHeartbeatRequest {
            topology,
            ..heartbeat_request(&group, MEMBER, 2)
        },
    );
    let mut changed = first_heartbeat_request(
        &group,
        vec![
            subtopology_reading(TOPIC),
            Subtopology {
                subtopology_id: "1".into(),
                ..subtopology_reading(TOPIC)
            },
        ],
    );
    changed.member_id = "another".into();
    script.step("other-topology", v, &changed);
    script.step("described", v, &streams_group_describe_request(&[&group]));
    if v == 1 {
        script.step("streams-described", 6, &describe_groups_request(&[&group]));
        script.step("streams-join", 9, &join_group_request(&group, ""));
        let description_update = |group: &str| StreamsGroupTopologyDescriptionUpdateRequest {
            group_id: group.to_owned().into(),
            member_id: MEMBER.into(),
            ..StreamsGroupTopologyDescriptionUpdateRequest::default()
        };
        script.step("told", 0, &description_update(&group));
        script.step("told-of-no-group", 0, &description_update("absent"));
    }
    for epoch in [2, 1, 9] {
        let request = OffsetCommitRequest {
            generation_id_or_member_epoch: epoch,
            member_id: MEMBER.into(),
            ..offset_commit_request(script, 9, &group, &[(0, 3)])
        };
        script.step(&format!("streams-v{v}-epoch-{epoch}"), 9, &request);
    }
    let deletes = || DeleteGroupsRequest {
        groups_names: vec![group.clone().into()],
        ..DeleteGroupsRequest::default()
    };
    script.step(&format!("streams-v{v}-not-empty"), 2, &deletes());
    script.step("leave", v, &heartbeat_request(&group, MEMBER, -1));
    script.step("leave-again", v, &heartbeat_request(&group, MEMBER, -1));
    script.step(
        "described-empty",
        v,
        &streams_group_describe_request(&[&group]),
    );
    script.step(&format!("streams-v{v}-empty"), 2, &deletes());
}

/// Joins with topologies whose source topics or internal topics are missing. The heartbeat status must report why the
/// application cannot run. The broker creates missing internal topics only after it has responded.
fn missing_topic_steps(script: &mut RequestScript, v: i16) {
    let group = format!("streams-lacks-v{v}");
    script.step(
        "source-missing",
        v,
        &first_heartbeat_request(&group, vec![subtopology_reading("no-such-topic")]),
    );
    script.step(
        "source-missing-described",
        v,
        &streams_group_describe_request(&[&group]),
    );
    let info = |name: String| TopicInfo {
        name: name.into(),
        ..TopicInfo::default()
    };
    let writes = Subtopology {
        repartition_sink_topics: vec![format!("by-key-v{v}").into()],
        ..subtopology_reading(TOPIC)
    };
    let counts = Subtopology {
        subtopology_id: "1".into(),
        repartition_source_topics: vec![info(format!("by-key-v{v}"))],
        state_changelog_topics: vec![info(format!("counts-v{v}"))],
        ..Subtopology::default()
    };
    let makes = format!("streams-makes-v{v}");
    script.step(
        "internal-missing",
        v,
        &first_heartbeat_request(&makes, vec![writes, counts]),
    );
    script.send_unrecorded(v, &heartbeat_request(&makes, MEMBER, -1), |_| ());
}

fn rejected_join_steps(script: &mut RequestScript) {
    type HeartbeatMutation = fn(&mut StreamsGroupHeartbeatRequest<'static>);
    let changes: [(&str, HeartbeatMutation); 12] = [
        ("empty-group", |request| request.group_id = "".into()),
        ("blank-member", |request| request.member_id = " ".into()),
        ("no-rebalance-timeout", |request| {
            request.rebalance_timeout_ms = -1
        }),
        ("no-topology", |request| request.topology = None),
        ("no-active-tasks", |request| request.active_tasks = None),
        ("no-warmup-tasks", |request| request.warmup_tasks = None),
        ("owns-already", |request| {
            request.standby_tasks = Some(vec![TaskIds::default()])
        }),
        ("empty-instance", |request| {
            request.instance_id = Some("".into())
        }),
        ("empty-rack", |request| request.rack_id = Some("".into())),
        ("leave-as-static-without-instance", |request| {
            request.member_epoch = -2
        }),
        ("of-a-classic-group", |request| {
            request.group_id = "simple-v7".into()
        }),
        ("some-tasks", |request| {
            (request.member_epoch, request.topology, request.active_tasks) = (2, None, None);
        }),
    ];
    for (label, change) in changes {
        script.step_all_versions(label, |_| {
            let mut request =
                first_heartbeat_request("streams-refused", vec![subtopology_reading(TOPIC)]);
            change(&mut request);
            request
        });
    }
    script.step_all_versions("topic-of-the-broker", |_| {
        first_heartbeat_request(
            "streams-refused",
            vec![subtopology_reading("__consumer_offsets")],
        )
    });
    script.step_all_versions("topic-without-a-name", |_| {
        first_heartbeat_request("streams-refused", vec![subtopology_reading("not a name")])
    });
    script.step_all_versions("pattern", |_| {
        first_heartbeat_request(
            "streams-refused",
            vec![Subtopology {
                source_topic_regex: vec!["t.*".into()],
                ..subtopology_reading(TOPIC)
            }],
        )
    });
    script.step_all_versions("changelog-with-a-size", |_| {
        let log = TopicInfo {
            name: "log".into(),
            partitions: 3,
            ..TopicInfo::default()
        };
        first_heartbeat_request(
            "streams-refused",
            vec![Subtopology {
                state_changelog_topics: vec![log],
                ..subtopology_reading(TOPIC)
            }],
        )
    });
    script.step_all_versions("loop", |_| {
        let again = TopicInfo {
            name: "again".into(),
            ..TopicInfo::default()
        };
        let looped = Subtopology {
            source_topics: vec![],
            repartition_sink_topics: vec!["again".into()],
            repartition_source_topics: vec![again],
            ..subtopology_reading(TOPIC)
        };
        first_heartbeat_request("streams-refused", vec![looped])
    });
}

fn streams_group_describe_request(groups: &[&str]) -> StreamsGroupDescribeRequest<'static> {
    let group_ids = groups
        .iter()
        .map(|group| (*group).to_owned().into())
        .collect();
    StreamsGroupDescribeRequest {
        group_ids,
        ..StreamsGroupDescribeRequest::default()
    }
}
