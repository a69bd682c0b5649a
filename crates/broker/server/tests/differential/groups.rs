//! The group coordinator: FindCoordinator, classic groups from the first JoinGroup to DeleteGroups, their offsets, and
//! consumer protocol groups (KIP-848).
//!
//! Groups whose responses are recorded have a single member, so that no response depends on another client's timing.

use crate::read::INFINITE_RETENTION;
use crate::script::RequestScript;
use protocol::messages::consumer_group_describe_request::ConsumerGroupDescribeRequest;
use protocol::messages::consumer_group_heartbeat_request::{
    ConsumerGroupHeartbeatRequest, TopicPartitions,
};
use protocol::messages::delete_groups_request::DeleteGroupsRequest;
use protocol::messages::describe_groups_request::DescribeGroupsRequest;
use protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use protocol::messages::heartbeat_request::HeartbeatRequest;
use protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use protocol::messages::list_groups_request::ListGroupsRequest;
use protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use protocol::messages::offset_delete_request::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use protocol::messages::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use types::Uuid;

/// The topic that offsets are committed for.
const TOPIC: &str = "of-groups";
/// First JoinGroup version in which a member must request its member ID first (KIP-394).
const MEMBER_ID_REQUIRED_VERSION: i16 = 4;

pub(crate) fn group_steps(script: &mut RequestScript) {
    wait_for_coordinator(script);
    script.create_topic(TOPIC, 2, INFINITE_RETENTION);
    find_coordinator(script);
    rejected_join_steps(script);
    for v in 0..=9 {
        member_lifecycle_steps(script, v);
    }
    simple_commit_steps(script);
    offset_fetch_steps(script);
    describe_and_list_steps(script);
    deletion_steps(script);
    consumer_groups(script);
}

fn wait_for_coordinator(script: &mut RequestScript) {
    let request = FindCoordinatorRequest {
        key: "any".into(),
        ..FindCoordinatorRequest::default()
    };
    while script.send_unrecorded(3, &request, |response| response.error_code) != 0 {}
    let fetch = offset_fetch_request("any", None);
    while script.send_unrecorded(7, &fetch, |response| response.error_code) != 0 {}
}

fn find_coordinator_request(
    v: i16,
    keys: &[&str],
    key_type: i8,
) -> FindCoordinatorRequest<'static> {
    if v < 4 {
        FindCoordinatorRequest {
            key: keys[0].to_owned().into(),
            key_type: if v == 0 { 0 } else { key_type },
            ..FindCoordinatorRequest::default()
        }
    } else {
        let coordinator_keys = keys.iter().map(|key| (*key).to_owned().into()).collect();
        FindCoordinatorRequest {
            key_type,
            coordinator_keys,
            ..FindCoordinatorRequest::default()
        }
    }
}

/// Looks up transaction and share coordinators. These requests are sent late in the test, because the first lookup
/// makes Kafka create an internal topic.
pub(crate) fn txn_and_share_coordinator_steps(script: &mut RequestScript) {
    let not_yet = types::ErrorCode::CoordinatorNotAvailable.code();
    while script.send_unrecorded(3, &find_coordinator_request(3, &["some"], 1), |response| {
        response.error_code
    }) == not_yet
    {}
    script.step_versions("transaction", 1..=6, |v| {
        find_coordinator_request(v, &["some"], 1)
    });
    script.step_versions("share", 1..=6, |v| {
        find_coordinator_request(v, &["some"], 2)
    });
}

fn find_coordinator(script: &mut RequestScript) {
    script.step_all_versions("group", |v| find_coordinator_request(v, &["some"], 0));
    script.step_all_versions("empty-key", |v| find_coordinator_request(v, &[""], 0));
    script.step_versions("key-type-7", 1..=6, |v| {
        find_coordinator_request(v, &["some"], 7)
    });
    script.step_versions("key-type-negative", 1..=6, |v| {
        find_coordinator_request(v, &["some"], -1)
    });
    script.step_versions("two-keys", 4..=6, |v| {
        find_coordinator_request(v, &["some", "other"], 0)
    });
    script.step_versions("same-key-twice", 4..=6, |v| {
        find_coordinator_request(v, &["some", "some"], 0)
    });
    script.step_versions("no-keys", 4..=6, |v| find_coordinator_request(v, &[], 0));
}

pub(crate) fn join_group_request(group: &str, member: &str) -> JoinGroupRequest<'static> {
    let protocol = JoinGroupRequestProtocol {
        name: "mine".into(),
        metadata: vec![1, 2, 3].into(),
        ..JoinGroupRequestProtocol::default()
    };
    JoinGroupRequest {
        group_id: group.to_owned().into(),
        session_timeout_ms: 30_000,
        rebalance_timeout_ms: 30_000,
        member_id: member.to_owned().into(),
        protocol_type: "consumer".into(),
        protocols: vec![protocol],
        ..JoinGroupRequest::default()
    }
}

fn rejected_join_steps(script: &mut RequestScript) {
    script.step_all_versions("empty-group", |_| join_group_request("", ""));
    script.step_all_versions("session-too-short", |_| JoinGroupRequest {
        session_timeout_ms: 1,
        ..join_group_request("refused", "")
    });
    script.step_all_versions("session-negative", |_| JoinGroupRequest {
        session_timeout_ms: -1,
        ..join_group_request("refused", "")
    });
    script.step_all_versions("session-too-long", |_| JoinGroupRequest {
        session_timeout_ms: i32::MAX,
        ..join_group_request("refused", "")
    });
    script.step_all_versions("no-protocols", |_| JoinGroupRequest {
        protocols: vec![],
        ..join_group_request("refused", "")
    });
    script.step_all_versions("no-protocol-type", |_| JoinGroupRequest {
        protocol_type: "".into(),
        ..join_group_request("refused", "")
    });
    script.step_all_versions("unknown-member", |_| {
        join_group_request("refused", "nobody")
    });
    script.step_versions("unknown-static-member", 5..=9, |_| JoinGroupRequest {
        group_instance_id: Some("one".into()),
        ..join_group_request("refused", "nobody")
    });
    script.step_versions("empty-instance", 5..=9, |_| JoinGroupRequest {
        group_instance_id: Some("".into()),
        ..join_group_request("refused", "")
    });
}

/// Runs a group member's lifecycle: join, sync, commit, invalid requests, and leave. JoinGroup uses version `v`. Every
/// other API uses `v` or its own highest version, whichever is lower.
fn member_lifecycle_steps(script: &mut RequestScript, v: i16) {
    let group = format!("life-v{v}");
    let mut member = String::new();
    let first = join_group_request(&group, "");
    script.step_with("first", v, &first, |response| {
        member = response.member_id.to_string();
        String::new()
    });
    if v >= MEMBER_ID_REQUIRED_VERSION {
        script.step("with-its-id", v, &join_group_request(&group, &member));
    }
    script.step(
        "other-protocol-type",
        v,
        &JoinGroupRequest {
            protocol_type: "other".into(),
            ..join_group_request(&group, "")
        },
    );
    let other = JoinGroupRequestProtocol {
        name: "another".into(),
        ..JoinGroupRequestProtocol::default()
    };
    script.step(
        "no-protocol-in-common",
        v,
        &JoinGroupRequest {
            protocols: vec![other],
            ..join_group_request(&group, "")
        },
    );
    sync_group_steps(script, v.min(5), &group, &member);
    if v <= 4 {
        heartbeat_steps(script, v, &group, &member);
    }
    if (2..=9).contains(&v) {
        offset_commit_steps(script, v, &group, &member);
    }
    script.step(
        &format!("stable.{group}"),
        v.min(6),
        &describe_groups_request(&[&group]),
    );
    if v <= 3 {
        let names = vec![group.clone().into()];
        script.step(
            "not-empty",
            v,
            &DeleteGroupsRequest {
                groups_names: names,
                ..DeleteGroupsRequest::default()
            },
        );
    }
    if v == 0 {
        script.step(
            "subscribed-or-not",
            0,
            &deleted_offsets(&group, TOPIC, &[0]),
        );
    }
    leave_group_steps(script, v.min(5), &group, &member);
    script.step(
        &format!("left.{group}"),
        v.min(6),
        &describe_groups_request(&[&group]),
    );
}

fn sync_group_steps(script: &mut RequestScript, v: i16, group: &str, member: &str) {
    let sync = |generation: i32, member: &str| SyncGroupRequest {
        group_id: group.to_owned().into(),
        generation_id: generation,
        member_id: member.to_owned().into(),
        protocol_type: Some("consumer".into()),
        protocol_name: Some("mine".into()),
        assignments: vec![SyncGroupRequestAssignment {
            member_id: member.to_owned().into(),
            assignment: vec![7, 8, 9].into(),
            ..SyncGroupRequestAssignment::default()
        }],
        ..SyncGroupRequest::default()
    };
    // Include the group name in each request's label to keep it unique. Once `v` exceeds an API's highest version,
    // several calls send that API at the same version, so they would otherwise record the same label and version.
    let label = |name: &str| format!("{name}.{group}");
    script.step(
        &label("unknown-group"),
        v,
        &SyncGroupRequest {
            group_id: "absent".into(),
            ..sync(1, member)
        },
    );
    script.step(
        &label("empty-group"),
        v,
        &SyncGroupRequest {
            group_id: "".into(),
            ..sync(1, member)
        },
    );
    script.step(&label("unknown-member"), v, &sync(1, "nobody"));
    script.step(&label("generation-7"), v, &sync(7, member));
    script.step(&label("generation-minus-1"), v, &sync(-1, member));
    let other = SyncGroupRequest {
        protocol_name: Some("other".into()),
        ..sync(1, member)
    };
    if v >= 5 {
        script.step(&label("other-protocol"), v, &other);
        script.step(
            &label("other-type"),
            v,
            &SyncGroupRequest {
                protocol_type: Some("x".into()),
                ..sync(1, member)
            },
        );
        script.step(
            &label("no-protocol"),
            v,
            &SyncGroupRequest {
                protocol_name: None,
                ..sync(1, member)
            },
        );
    }
    script.step(&label("leader"), v, &sync(1, member));
    script.step(
        &label("again"),
        v,
        &SyncGroupRequest {
            assignments: vec![],
            ..sync(1, member)
        },
    );
}

fn heartbeat_steps(script: &mut RequestScript, v: i16, group: &str, member: &str) {
    let heartbeat = |group: &str, generation_id: i32, member: &str| HeartbeatRequest {
        group_id: group.to_owned().into(),
        generation_id,
        member_id: member.to_owned().into(),
        ..HeartbeatRequest::default()
    };
    script.step("member", v, &heartbeat(group, 1, member));
    script.step("generation-0", v, &heartbeat(group, 0, member));
    script.step("generation-2", v, &heartbeat(group, 2, member));
    script.step("generation-minus-1", v, &heartbeat(group, -1, member));
    script.step("unknown-member", v, &heartbeat(group, 1, "nobody"));
    script.step("empty-member", v, &heartbeat(group, 1, ""));
    script.step("unknown-group", v, &heartbeat("absent", 1, member));
    script.step("empty-group", v, &heartbeat("", 1, member));
    if v >= 3 {
        let named = HeartbeatRequest {
            group_instance_id: Some("one".into()),
            ..heartbeat(group, 1, member)
        };
        script.step("not-static", v, &named);
    }
}

pub(crate) fn offset_commit_request(
    script: &RequestScript,
    v: i16,
    group: &str,
    offsets: &[(i32, i64)],
) -> OffsetCommitRequest<'static> {
    let partition = |(index, offset): &(i32, i64)| OffsetCommitRequestPartition {
        partition_index: *index,
        committed_offset: *offset,
        committed_metadata: Some("note".into()),
        ..OffsetCommitRequestPartition::default()
    };
    let topic = OffsetCommitRequestTopic {
        name: if v < 10 { TOPIC.into() } else { "".into() },
        topic_id: if v < 10 {
            Uuid::ZERO
        } else {
            script.topic_id(TOPIC)
        },
        partitions: offsets.iter().map(partition).collect(),
        ..OffsetCommitRequestTopic::default()
    };
    OffsetCommitRequest {
        group_id: group.to_owned().into(),
        generation_id_or_member_epoch: -1,
        retention_time_ms: -1,
        topics: vec![topic],
        ..OffsetCommitRequest::default()
    }
}

fn offset_commit_steps(script: &mut RequestScript, v: i16, group: &str, member: &str) {
    let by = |script: &RequestScript, generation: i32, member: &str| OffsetCommitRequest {
        generation_id_or_member_epoch: generation,
        member_id: member.to_owned().into(),
        ..offset_commit_request(script, v, group, &[(0, 11)])
    };
    let request = by(script, 1, member);
    script.step("by-member", v, &request);
    let request = by(script, 0, member);
    script.step("by-older-generation", v, &request);
    let request = by(script, 2, member);
    script.step("by-later-generation", v, &request);
    let request = by(script, 1, "nobody");
    script.step("by-nobody", v, &request);
    let request = by(script, -1, "");
    script.step("by-no-member", v, &request);
    let request = OffsetCommitRequest {
        group_id: "absent".into(),
        ..by(script, 1, member)
    };
    script.step("unknown-group", v, &request);
    if v >= 7 {
        let request = OffsetCommitRequest {
            group_instance_id: Some("one".into()),
            ..by(script, 1, member)
        };
        script.step("not-static", v, &request);
    }
}

/// Commits offsets from a client that is not a group member. The first commit creates the group.
fn simple_commit_steps(script: &mut RequestScript) {
    for v in 2..=10 {
        let group = format!("simple-v{v}");
        let request = offset_commit_request(script, v, &group, &[(0, 5), (1, 0)]);
        script.step("simple", v, &request);
        let request = offset_commit_request(script, v, "", &[(0, 5)]);
        script.step("empty-group", v, &request);
        let request = offset_commit_request(script, v, &group, &[(0, -5), (1, i64::MAX)]);
        script.step("odd-offsets", v, &request);
        let request = offset_commit_request(script, v, &group, &[(99, 1), (-1, 1)]);
        script.step("odd-partitions", v, &request);
        let request = offset_commit_request(script, v, &group, &[(0, 6), (0, 7)]);
        script.step("same-partition-twice", v, &request);
        let request = offset_commit_request(script, v, &group, &[]);
        script.step("no-partitions", v, &request);
        let request = OffsetCommitRequest {
            topics: vec![],
            ..offset_commit_request(script, v, &group, &[])
        };
        script.step("no-topics", v, &request);
        let mut request = offset_commit_request(script, v, &group, &[(0, 8)]);
        request.topics[0].partitions[0].committed_metadata = Some("x".repeat(5_000).into());
        script.step("long-metadata", v, &request);
        request.topics[0].partitions[0].committed_metadata = None;
        script.step("null-metadata", v, &request);
        let mut request = offset_commit_request(script, v, &group, &[(0, 8)]);
        request.topics[0].name = "absent".into();
        request.topics[0].topic_id = Uuid(77);
        script.step("unknown-topic", v, &request);
        let request = OffsetCommitRequest {
            generation_id_or_member_epoch: 0,
            ..offset_commit_request(script, v, &group, &[(0, 9)])
        };
        script.step("generation-without-member", v, &request);
    }
}

/// Builds an OffsetFetch request for versions below 8. `None` requests all of the group's offsets.
fn offset_fetch_request(
    group: &str,
    topics: Option<&[(&str, &[i32])]>,
) -> OffsetFetchRequest<'static> {
    let topic = |(name, partitions): &(&str, &[i32])| OffsetFetchRequestTopic {
        name: (*name).to_owned().into(),
        partition_indexes: partitions.to_vec(),
        ..OffsetFetchRequestTopic::default()
    };
    OffsetFetchRequest {
        group_id: group.to_owned().into(),
        topics: topics.map(|topics| topics.iter().map(topic).collect()),
        ..OffsetFetchRequest::default()
    }
}

fn offset_fetch_steps(script: &mut RequestScript) {
    let id = script.topic_id(TOPIC);
    let request = |v: i16, groups: &[&str], topics: Option<&[(&str, &[i32])]>| {
        if v < 8 {
            return offset_fetch_request(groups[0], topics);
        }
        let topic = |(name, partitions): &(&str, &[i32])| OffsetFetchRequestTopics {
            name: if v < 10 {
                (*name).to_owned().into()
            } else {
                "".into()
            },
            topic_id: match *name {
                _ if v < 10 => Uuid::ZERO,
                TOPIC => id,
                _ => Uuid(77),
            },
            partition_indexes: partitions.to_vec(),
            ..OffsetFetchRequestTopics::default()
        };
        let group = |group: &&str| OffsetFetchRequestGroup {
            group_id: (*group).to_owned().into(),
            topics: topics.map(|topics| topics.iter().map(topic).collect()),
            ..OffsetFetchRequestGroup::default()
        };
        OffsetFetchRequest {
            groups: groups.iter().map(group).collect(),
            ..OffsetFetchRequest::default()
        }
    };
    let known: &[&str] = &["simple-v7"];
    script.step_all_versions("committed", |v| {
        request(v, known, Some(&[(TOPIC, &[0, 1])]))
    });
    script.step_versions("all", 2..=10, |v| request(v, known, None));
    script.step_all_versions("unknown-group", |v| {
        request(v, &["absent"], Some(&[(TOPIC, &[0])]))
    });
    script.step_versions("all-of-unknown-group", 2..=10, |v| {
        request(v, &["absent"], None)
    });
    script.step_all_versions("empty-group", |v| request(v, &[""], Some(&[(TOPIC, &[0])])));
    script.step_all_versions("unknown-topic", |v| {
        request(v, known, Some(&[("absent", &[0])]))
    });
    script.step_all_versions("odd-partitions", |v| {
        request(v, known, Some(&[(TOPIC, &[9, -1])]))
    });
    script.step_all_versions("same-partition-twice", |v| {
        request(v, known, Some(&[(TOPIC, &[0, 0])]))
    });
    script.step_all_versions("no-partitions", |v| {
        request(v, known, Some(&[(TOPIC, &[])]))
    });
    script.step_all_versions("no-topics", |v| request(v, known, Some(&[])));
    script.step_versions("two-groups", 8..=10, |v| {
        request(v, &["simple-v7", "absent"], Some(&[(TOPIC, &[0])]))
    });
    script.step_versions("no-groups", 8..=10, |v| request(v, &[], None));
    script.step_versions("same-group-twice", 8..=10, |v| {
        request(v, &["simple-v7", "simple-v7"], None)
    });
    script.step_versions("by-nobody", 9..=10, |v| {
        let mut req = request(v, known, None);
        req.groups[0].member_id = Some("nobody".into());
        req.groups[0].member_epoch = 3;
        req
    });
}

pub(crate) fn describe_groups_request(groups: &[&str]) -> DescribeGroupsRequest<'static> {
    let groups = groups
        .iter()
        .map(|group| (*group).to_owned().into())
        .collect();
    DescribeGroupsRequest {
        groups,
        ..DescribeGroupsRequest::default()
    }
}

fn describe_and_list_steps(script: &mut RequestScript) {
    script.step_all_versions("simple", |_| describe_groups_request(&["simple-v7"]));
    script.step_all_versions("unknown", |_| describe_groups_request(&["absent"]));
    script.step_all_versions("empty-name", |_| describe_groups_request(&[""]));
    script.step_all_versions("none", |_| describe_groups_request(&[]));
    script.step_all_versions("same-twice", |_| {
        describe_groups_request(&["absent", "absent"])
    });
    script.step_versions("operations", 3..=6, |_| DescribeGroupsRequest {
        include_authorized_operations: true,
        ..describe_groups_request(&["simple-v7"])
    });
    let listed = |states: &[&str], types: &[&str]| ListGroupsRequest {
        states_filter: states
            .iter()
            .map(|state| (*state).to_owned().into())
            .collect(),
        types_filter: types.iter().map(|kind| (*kind).to_owned().into()).collect(),
        ..ListGroupsRequest::default()
    };
    script.step_all_versions("all", |_| listed(&[], &[]));
    script.step_versions("empty-ones", 4..=5, |_| listed(&["Empty"], &[]));
    script.step_versions("in-lower-case", 4..=5, |_| listed(&["stable"], &[]));
    script.step_versions("odd-state", 4..=5, |_| listed(&["Sleeping"], &[]));
    script.step_versions("classic-ones", 5..=5, |_| listed(&[], &["classic"]));
    script.step_versions("share-ones", 5..=5, |_| listed(&[], &["share"]));
    script.step_versions("odd-type", 5..=5, |_| listed(&[], &["odd"]));
}

fn deleted_offsets(group: &str, topic: &str, partitions: &[i32]) -> OffsetDeleteRequest<'static> {
    let partition = |index: &i32| OffsetDeleteRequestPartition {
        partition_index: *index,
    };
    let topic = OffsetDeleteRequestTopic {
        name: topic.to_owned().into(),
        partitions: partitions.iter().map(partition).collect(),
    };
    OffsetDeleteRequest {
        group_id: group.to_owned().into(),
        topics: vec![topic],
    }
}

fn leave_group_steps(script: &mut RequestScript, v: i16, group: &str, member: &str) {
    let leave = |group: &str, members: &[(&str, Option<&str>)]| {
        if v < 3 {
            return LeaveGroupRequest {
                group_id: group.to_owned().into(),
                member_id: members
                    .first()
                    .map_or("", |(member, _)| *member)
                    .to_owned()
                    .into(),
                ..LeaveGroupRequest::default()
            };
        }
        let member = |(member, instance): &(&str, Option<&str>)| MemberIdentity {
            member_id: (*member).to_owned().into(),
            group_instance_id: instance.map(|instance| instance.to_owned().into()),
            ..MemberIdentity::default()
        };
        LeaveGroupRequest {
            group_id: group.to_owned().into(),
            members: members.iter().map(member).collect(),
            ..LeaveGroupRequest::default()
        }
    };
    let label = |name: &str| format!("{name}.{group}");
    script.step(
        &label("unknown-group"),
        v,
        &leave("absent", &[(member, None)]),
    );
    script.step(&label("empty-group"), v, &leave("", &[(member, None)]));
    script.step(
        &label("unknown-member"),
        v,
        &leave(group, &[("nobody", None)]),
    );
    script.step(&label("no-member"), v, &leave(group, &[]));
    if v >= 3 {
        script.step(
            &label("unknown-instance"),
            v,
            &leave(group, &[("", Some("one"))]),
        );
        script.step(
            &label("one-of-two"),
            v,
            &leave(group, &[(member, None), ("nobody", None)]),
        );
    } else {
        script.step(&label("member"), v, &leave(group, &[(member, None)]));
    }
    script.step(&label("again"), v, &leave(group, &[(member, None)]));
}

fn deletion_steps(script: &mut RequestScript) {
    script.step("plain", 0, &deleted_offsets("simple-v7", TOPIC, &[0]));
    script.step("again", 0, &deleted_offsets("simple-v7", TOPIC, &[0, 9]));
    script.step(
        "same-partition-twice",
        0,
        &deleted_offsets("simple-v7", TOPIC, &[1, 1]),
    );
    script.step(
        "negative-partition",
        0,
        &deleted_offsets("simple-v7", TOPIC, &[-1]),
    );
    script.step(
        "invalid-topic",
        0,
        &deleted_offsets("simple-v7", "a b", &[0]),
    );
    script.step("empty-topic", 0, &deleted_offsets("simple-v7", "", &[0]));
    script.step(
        "unknown-topic",
        0,
        &deleted_offsets("simple-v7", "absent", &[0]),
    );
    script.step("unknown-group", 0, &deleted_offsets("absent", TOPIC, &[0]));
    script.step("empty-group", 0, &deleted_offsets("", TOPIC, &[0]));
    script.step(
        "no-partitions",
        0,
        &deleted_offsets("simple-v7", TOPIC, &[]),
    );
    let none = OffsetDeleteRequest {
        topics: vec![],
        ..deleted_offsets("simple-v7", TOPIC, &[])
    };
    script.step("no-topics", 0, &none);
    let deleted = |groups: &[&str]| DeleteGroupsRequest {
        groups_names: groups
            .iter()
            .map(|group| (*group).to_owned().into())
            .collect(),
        ..DeleteGroupsRequest::default()
    };
    for v in 0..=2 {
        let group = format!("life-v{v}");
        script.step("plain", v, &deleted(&[&group]));
        script.step("again", v, &deleted(&[&group]));
    }
    script.step_all_versions("unknown", |_| deleted(&["absent"]));
    script.step_all_versions("empty-name", |_| deleted(&[""]));
    script.step_all_versions("none", |_| deleted(&[]));
    script.step_all_versions("same-twice", |_| deleted(&["absent", "absent"]));
}

fn heartbeat_request(
    group: &str,
    member: &str,
    member_epoch: i32,
) -> ConsumerGroupHeartbeatRequest<'static> {
    ConsumerGroupHeartbeatRequest {
        group_id: group.to_owned().into(),
        member_id: member.to_owned().into(),
        member_epoch,
        rebalance_timeout_ms: -1,
        ..ConsumerGroupHeartbeatRequest::default()
    }
}

/// Builds a member's first heartbeat.
fn first_heartbeat_request(group: &str, member: &str) -> ConsumerGroupHeartbeatRequest<'static> {
    ConsumerGroupHeartbeatRequest {
        rebalance_timeout_ms: 30_000,
        subscribed_topic_names: Some(vec![TOPIC.into()]),
        topic_partitions: Some(vec![]),
        ..heartbeat_request(group, member, 0)
    }
}

fn consumer_groups(script: &mut RequestScript) {
    rejected_consumer_join_steps(script);
    let id = script.topic_id(TOPIC);
    let owned = |partitions: &[i32]| {
        Some(vec![TopicPartitions {
            topic_id: id,
            partitions: partitions.to_vec(),
            ..TopicPartitions::default()
        }])
    };
    for v in 0..=1 {
        let group = format!("new-v{v}");
        let member = "a-member-of-its-own";
        script.step("entry", v, &first_heartbeat_request(&group, member));
        script.step("entry-again", v, &first_heartbeat_request(&group, member));
        script.step(
            "beat",
            v,
            &ConsumerGroupHeartbeatRequest {
                topic_partitions: owned(&[0, 1]),
                ..heartbeat_request(&group, member, 1)
            },
        );
        script.step(
            "beat-without-change",
            v,
            &heartbeat_request(&group, member, 1),
        );
        script.step("older-epoch", v, &heartbeat_request(&group, member, 0));
        script.step("later-epoch", v, &heartbeat_request(&group, member, 9));
        script.step("unknown-member", v, &heartbeat_request(&group, "nobody", 1));
        script.step("unknown-group", v, &heartbeat_request("absent", member, 1));
        script.step("odd-epoch", v, &heartbeat_request(&group, member, -3));
        script.step("described", v, &describe_consumer(&[&group]));
        if v == 1 {
            script.step("classic-join", 9, &join_group_request(&group, ""));
            commit_by_epoch_steps(script, &group, member);
            script.step("consumer-described", 6, &describe_groups_request(&[&group]));
            let names = vec![group.clone().into()];
            script.step(
                "consumer-not-empty",
                2,
                &DeleteGroupsRequest {
                    groups_names: names,
                    ..DeleteGroupsRequest::default()
                },
            );
        }
        script.step("leave", v, &heartbeat_request(&group, member, -1));
        script.step("leave-again", v, &heartbeat_request(&group, member, -1));
        script.step("described-empty", v, &describe_consumer(&[&group]));
    }
    script.step_all_versions("unknown", |_| describe_consumer(&["absent"]));
    script.step_all_versions("empty-name", |_| describe_consumer(&[""]));
    script.step_all_versions("classic", |_| describe_consumer(&["simple-v7"]));
    script.step_all_versions("none", |_| describe_consumer(&[]));
    script.step_all_versions("same-twice", |_| describe_consumer(&["absent", "absent"]));
}

fn rejected_consumer_join_steps(script: &mut RequestScript) {
    type HeartbeatMutation = fn(&mut ConsumerGroupHeartbeatRequest<'static>);
    let changes: [(&str, HeartbeatMutation); 12] = [
        ("empty-group", |request| request.group_id = "".into()),
        ("blank-group", |request| request.group_id = " ".into()),
        ("no-rebalance-timeout", |request| {
            request.rebalance_timeout_ms = -1
        }),
        ("rebalance-timeout-0", |request| {
            request.rebalance_timeout_ms = 0
        }),
        ("no-subscription", |request| {
            request.subscribed_topic_names = None
        }),
        ("empty-subscription", |request| {
            request.subscribed_topic_names = Some(vec![])
        }),
        ("no-partitions", |request| request.topic_partitions = None),
        ("owns-already", |request| {
            let owned = TopicPartitions {
                topic_id: Uuid(77),
                partitions: vec![0],
                ..TopicPartitions::default()
            };
            request.topic_partitions = Some(vec![owned]);
        }),
        ("unknown-assignor", |request| {
            request.server_assignor = Some("mine".into())
        }),
        ("empty-instance", |request| {
            request.instance_id = Some("".into())
        }),
        ("empty-rack", |request| request.rack_id = Some("".into())),
        ("leave-as-static-without-instance", |request| {
            request.member_epoch = -2
        }),
    ];
    for (label, change) in changes {
        script.step_all_versions(label, |_| {
            let mut request = first_heartbeat_request("refused-new", "a-member-of-its-own");
            change(&mut request);
            request
        });
    }
    script.step_versions("no-member-id", 1..=1, |_| {
        first_heartbeat_request("refused-new", "")
    });
    script.step_versions("bad-regex", 1..=1, |_| ConsumerGroupHeartbeatRequest {
        subscribed_topic_names: None,
        subscribed_topic_regex: Some("(".into()),
        ..first_heartbeat_request("refused-new", "a-member-of-its-own")
    });
    script.step_versions("of-a-classic-group", 1..=1, |_| {
        first_heartbeat_request("simple-v7", "a-member-of-its-own")
    });
}

/// From OffsetCommit and OffsetFetch version 9, requests from a consumer protocol member are validated against its
/// epoch.
fn commit_by_epoch_steps(script: &mut RequestScript, group: &str, member: &str) {
    for v in 8..=10 {
        for epoch in [1, 0, 5] {
            let request = OffsetCommitRequest {
                generation_id_or_member_epoch: epoch,
                member_id: member.to_owned().into(),
                ..offset_commit_request(script, v, group, &[(0, 3)])
            };
            script.step(&format!("epoch-{epoch}"), v, &request);
        }
    }
    for v in 9..=10 {
        for epoch in [1, 0, 5] {
            let req = OffsetFetchRequestGroup {
                group_id: group.to_owned().into(),
                member_id: Some(member.to_owned().into()),
                member_epoch: epoch,
                ..OffsetFetchRequestGroup::default()
            };
            let request = OffsetFetchRequest {
                groups: vec![req],
                ..OffsetFetchRequest::default()
            };
            script.step(&format!("epoch-{epoch}"), v, &request);
        }
    }
}

fn describe_consumer(groups: &[&str]) -> ConsumerGroupDescribeRequest<'static> {
    let group_ids = groups
        .iter()
        .map(|group| (*group).to_owned().into())
        .collect();
    ConsumerGroupDescribeRequest {
        group_ids,
        ..ConsumerGroupDescribeRequest::default()
    }
}
