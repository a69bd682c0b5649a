//! Share groups (KIP-932): the lifecycle of a member that acquires and acknowledges records, group offsets, and share
//! coordinator requests.
//!
//! Each group has one member. The test waits for work that Kafka does asynchronously, such as initializing a
//! partition's state.

use crate::batches::plain_batch;
use crate::groups::{describe_groups_request, join_group_request};
use crate::read::{INFINITE_RETENTION, append_unrecorded};
use crate::script::RequestScript;
use protocol::messages as m;
use protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition,
    AlterShareGroupOffsetsRequestTopic,
};
use protocol::messages::delete_groups_request::DeleteGroupsRequest;
use protocol::messages::delete_share_group_offsets_request::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequestTopic,
};
use protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
    DescribeShareGroupOffsetsRequestTopic,
};
use protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch, ShareAcknowledgeRequest,
};
use protocol::messages::share_fetch_request::{
    self, FetchPartition, FetchTopic, ForgottenTopic, ShareFetchRequest,
};
use protocol::messages::share_fetch_response::ShareFetchResponse;
use protocol::messages::share_group_describe_request::ShareGroupDescribeRequest;
use protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use protocol::wire::Records;
use record::Batches;
use types::Uuid;

const TOPIC: &str = "of-shares";
const MEMBER: &str = "a-member-of-its-own";
/// The config resource type for groups.
const GROUP_RESOURCE: i8 = 32;

pub(crate) fn share_group_steps(script: &mut RequestScript) {
    script.create_topic(TOPIC, 1, INFINITE_RETENTION);
    // Offsets 0-11, three per batch.
    (0..4).for_each(|_| append_unrecorded(script, TOPIC, 0, plain_batch(3)));
    // Set the group configs well before the groups are used, because the coordinator sees config changes only after a
    // short delay.
    (1..=2).for_each(|v| set_offset_reset(script, &format!("shares-v{v}"), Some("earliest")));
    rejected_join_steps(script);
    (1..=2).for_each(|v| member_lifecycle_steps(script, v));
    script.step_all_versions("unknown", |_| share_group_describe_request(&["absent"]));
    script.step_all_versions("empty-name", |_| share_group_describe_request(&[""]));
    script.step_all_versions("classic", |_| share_group_describe_request(&["simple-v7"]));
    script.step_all_versions("none", |_| share_group_describe_request(&[]));
    share_offset_steps(script);
    share_state_steps(script);
    (1..=2).for_each(|v| set_offset_reset(script, &format!("shares-v{v}"), None));
}

/// Sets or deletes a group's `share.auto.offset.reset`.
fn set_offset_reset(script: &mut RequestScript, name: &str, reset: Option<&'static str>) {
    let config = AlterableConfig {
        name: "share.auto.offset.reset".into(),
        config_operation: i8::from(reset.is_none()),
        value: reset.map(Into::into),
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
) -> ShareGroupHeartbeatRequest<'static> {
    ShareGroupHeartbeatRequest {
        group_id: group.to_owned().into(),
        member_id: member.to_owned().into(),
        member_epoch,
        ..ShareGroupHeartbeatRequest::default()
    }
}

fn first_heartbeat_request(group: &str) -> ShareGroupHeartbeatRequest<'static> {
    ShareGroupHeartbeatRequest {
        subscribed_topic_names: Some(vec![TOPIC.into()]),
        ..heartbeat_request(group, MEMBER, 0)
    }
}

fn rejected_join_steps(script: &mut RequestScript) {
    type HeartbeatMutation = fn(&mut ShareGroupHeartbeatRequest<'static>);
    let changes: [(&str, HeartbeatMutation); 10] = [
        ("empty-group", |request| request.group_id = "".into()),
        ("blank-group", |request| request.group_id = " ".into()),
        ("empty-member", |request| request.member_id = "".into()),
        ("blank-member", |request| request.member_id = " ".into()),
        ("long-member", |request| {
            request.member_id = "m".repeat(37).into()
        }),
        ("no-subscription", |request| {
            request.subscribed_topic_names = None
        }),
        ("empty-subscription", |request| {
            request.subscribed_topic_names = Some(vec![])
        }),
        ("empty-rack", |request| request.rack_id = Some("".into())),
        ("odd-epoch", |request| request.member_epoch = -2),
        ("of-a-classic-group", |request| {
            request.group_id = "simple-v7".into()
        }),
    ];
    for (label, change) in changes {
        script.step_all_versions(label, |_| {
            let mut request = first_heartbeat_request("shares-refused");
            change(&mut request);
            request
        });
    }
}

/// Joins and waits until the topic is assigned. Returns the member epoch.
fn join_group(script: &mut RequestScript, group: &str) -> i32 {
    let (mut epoch, mut has_all) = (0, false);
    // Kafka's coordinator may be temporarily unavailable after rejecting a request.
    let is_moving = |code: i16| [14, 15, 16].contains(&code);
    while !has_all {
        let request = if epoch == 0 {
            first_heartbeat_request(group)
        } else {
            heartbeat_request(group, MEMBER, epoch)
        };
        (epoch, has_all) = script.send_unrecorded(1, &request, |response| {
            assert!(
                response.error_code == 0 || is_moving(response.error_code),
                "{response:?}"
            );
            let assignment = response.assignment.as_ref();
            let has_all =
                assignment.is_some_and(|assignment| !assignment.topic_partitions.is_empty());
            (
                if response.error_code == 0 {
                    response.member_epoch
                } else {
                    epoch
                },
                has_all,
            )
        });
    }
    epoch
}

/// Builds a ShareFetch request that does not wait for records.
fn share_fetch_request(
    script: &RequestScript,
    group: &str,
    share_session_epoch: i32,
) -> ShareFetchRequest<'static> {
    let partition = FetchPartition::default();
    let topic = FetchTopic {
        topic_id: script.topic_id(TOPIC),
        partitions: vec![partition],
        ..FetchTopic::default()
    };
    ShareFetchRequest {
        group_id: Some(group.to_owned().into()),
        member_id: Some(MEMBER.into()),
        share_session_epoch,
        max_wait_ms: 0,
        min_bytes: 0,
        max_bytes: 1 << 20,
        max_records: 500,
        batch_size: 500,
        topics: if share_session_epoch == 0 {
            vec![topic]
        } else {
            vec![]
        },
        ..ShareFetchRequest::default()
    }
}

fn format_acquired_records(response: &ShareFetchResponse<'_>) -> String {
    let mut out = String::new();
    for partition in response
        .responses
        .iter()
        .flat_map(|topic| &topic.partitions)
    {
        let Records::Bytes(bytes) = &partition.records else {
            continue;
        };
        for batch in Batches::new(bytes) {
            let Ok(batch) = batch else {
                out.push_str(" | a part of a batch");
                continue;
            };
            out.push_str(&format!(
                " | offsets {}-{}",
                batch.header.base_offset.0,
                batch.header.last_offset().0
            ));
        }
    }
    out
}

fn ack_batch(
    first_offset: i64,
    last_offset: i64,
    acknowledge_types: &[i8],
) -> AcknowledgementBatch {
    AcknowledgementBatch {
        first_offset,
        last_offset,
        acknowledge_types: acknowledge_types.to_vec(),
        ..AcknowledgementBatch::default()
    }
}

fn share_acknowledge_request(
    topic_id: Uuid,
    group: &str,
    epoch: i32,
    batches: Vec<AcknowledgementBatch>,
) -> ShareAcknowledgeRequest<'static> {
    let partition = AcknowledgePartition {
        acknowledgement_batches: batches,
        ..AcknowledgePartition::default()
    };
    let topic = AcknowledgeTopic {
        topic_id,
        partitions: vec![partition],
        ..AcknowledgeTopic::default()
    };
    ShareAcknowledgeRequest {
        group_id: Some(group.to_owned().into()),
        member_id: Some(MEMBER.into()),
        share_session_epoch: epoch,
        topics: vec![topic],
        ..ShareAcknowledgeRequest::default()
    }
}

fn member_lifecycle_steps(script: &mut RequestScript, v: i16) {
    let group = format!("shares-v{v}");
    let epoch = join_group(script, &group);
    if v == 1 {
        script.step(
            "beat-without-change",
            1,
            &heartbeat_request(&group, MEMBER, epoch),
        );
        script.step(
            "older-epoch",
            1,
            &heartbeat_request(&group, MEMBER, epoch - 1),
        );
        script.step(
            "later-epoch",
            1,
            &heartbeat_request(&group, MEMBER, epoch + 7),
        );
        script.step(
            "unknown-member",
            1,
            &heartbeat_request(&group, "nobody", epoch),
        );
        script.step(
            "unknown-group",
            1,
            &heartbeat_request("absent", MEMBER, epoch),
        );
        script.step("described", 1, &share_group_describe_request(&[&group]));
        script.step("share-described", 6, &describe_groups_request(&[&group]));
        script.step("share-join", 9, &join_group_request(&group, ""));
    }
    rejected_fetch_steps(script, v, &group);
    let patient = ShareFetchRequest {
        max_wait_ms: 30_000,
        min_bytes: 1,
        max_records: 4,
        ..share_fetch_request(script, &group, 0)
    };
    script.step_with("first", v, &patient, format_acquired_records);
    script.step_with(
        "epoch-again",
        v,
        &share_fetch_request(script, &group, 0),
        format_acquired_records,
    );
    let id = script.topic_id(TOPIC);
    let mut epoch = 0;
    let mut next = || {
        epoch += 1;
        epoch
    };
    // All twelve records are now acquired.
    let steps: [(&str, Vec<AcknowledgementBatch>); 14] = [
        ("accepts", vec![ack_batch(0, 1, &[1])]),
        ("accepts-again", vec![ack_batch(0, 1, &[1])]),
        ("says-of-each", vec![ack_batch(2, 4, &[1, 2, 3])]),
        ("first-after-last", vec![ack_batch(6, 5, &[1])]),
        (
            "out-of-order",
            vec![ack_batch(7, 8, &[1]), ack_batch(5, 5, &[1])],
        ),
        ("says-nothing", vec![ack_batch(5, 5, &[])]),
        ("says-too-much", vec![ack_batch(5, 5, &[1, 1])]),
        ("says-too-little", vec![ack_batch(5, 8, &[1, 1])]),
        ("type-5", vec![ack_batch(5, 5, &[5])]),
        ("type-negative", vec![ack_batch(5, 5, &[-1])]),
        ("renews-without-saying-so", vec![ack_batch(5, 5, &[4])]),
        ("never-delivered", vec![ack_batch(90, 95, &[1])]),
        ("gap", vec![ack_batch(5, 5, &[0])]),
        ("no-batches", vec![]),
    ];
    for (label, batches) in steps {
        script.step(
            label,
            v,
            &share_acknowledge_request(id, &group, next(), batches),
        );
    }
    script.step(
        "unknown-topic",
        v,
        &share_acknowledge_request(Uuid(77), &group, next(), vec![ack_batch(6, 6, &[1])]),
    );
    let mut elsewhere = share_acknowledge_request(id, &group, next(), vec![ack_batch(6, 6, &[1])]);
    elsewhere.topics[0].partitions[0].partition_index = 9;
    script.step("unknown-partition", v, &elsewhere);
    script.step(
        "epoch-0",
        v,
        &share_acknowledge_request(id, &group, 0, vec![]),
    );
    script.step(
        "wrong-epoch",
        v,
        &share_acknowledge_request(id, &group, 99, vec![]),
    );
    if v == 2 {
        let renews = ShareAcknowledgeRequest {
            is_renew_ack: true,
            ..share_acknowledge_request(id, &group, next(), vec![ack_batch(6, 6, &[4])])
        };
        script.step("renews", v, &renews);
    }
    script.step_with(
        "released",
        v,
        &share_fetch_request(script, &group, next()),
        format_acquired_records,
    );
    script.step_with(
        "nothing-new",
        v,
        &share_fetch_request(script, &group, next()),
        format_acquired_records,
    );
    piggybacked_ack_steps(script, v, &group, &mut epoch);
    leave_group_steps(script, v, &group);
}

fn piggybacked_ack_steps(script: &mut RequestScript, v: i16, group: &str, epoch: &mut i32) {
    let id = script.topic_id(TOPIC);
    let mut next = || {
        *epoch += 1;
        *epoch
    };
    let with_words = |script: &RequestScript, epoch, batches: Vec<AcknowledgementBatch>| {
        let batches = batches
            .into_iter()
            .map(|batch| share_fetch_request::AcknowledgementBatch {
                first_offset: batch.first_offset,
                last_offset: batch.last_offset,
                acknowledge_types: batch.acknowledge_types,
                ..share_fetch_request::AcknowledgementBatch::default()
            });
        let partition = FetchPartition {
            acknowledgement_batches: batches.collect(),
            ..FetchPartition::default()
        };
        let topic = FetchTopic {
            topic_id: id,
            partitions: vec![partition],
            ..FetchTopic::default()
        };
        ShareFetchRequest {
            topics: vec![topic],
            ..share_fetch_request(script, group, epoch)
        }
    };
    let released = with_words(
        script,
        next(),
        vec![ack_batch(3, 3, &[1]), ack_batch(6, 8, &[2])],
    );
    script.step_with(
        "releases-and-fetches",
        v,
        &released,
        format_acquired_records,
    );
    let invalid = with_words(script, next(), vec![ack_batch(0, 0, &[1])]);
    script.step_with(
        "accepts-what-is-done-and-fetches",
        v,
        &invalid,
        format_acquired_records,
    );
    if v == 2 {
        let renews = ShareFetchRequest {
            is_renew_ack: true,
            ..with_words(script, next(), vec![ack_batch(9, 9, &[4])])
        };
        script.step("renews-and-fetches", v, &renews);
        let nothing = ShareFetchRequest {
            max_bytes: 0,
            max_records: 0,
            ..renews
        };
        script.step("renews", v, &nothing);
    }
    let forgets = ForgottenTopic {
        topic_id: id,
        partitions: vec![0],
        ..ForgottenTopic::default()
    };
    let epoch = if v == 2 { *epoch } else { next() };
    let forgets = ShareFetchRequest {
        forgotten_topics_data: vec![forgets],
        ..share_fetch_request(script, group, epoch)
    };
    script.step_with("forgets", v, &forgets, format_acquired_records);
}

fn leave_group_steps(script: &mut RequestScript, v: i16, group: &str) {
    let id = script.topic_id(TOPIC);
    script.step(
        &format!("reads-v{v}"),
        1,
        &describe_offsets_request(group, Some(&[(TOPIC, &[0, 5])])),
    );
    script.send_unrecorded(
        v,
        &share_acknowledge_request(id, group, -1, vec![]),
        |response| assert_eq!(response.error_code, 0),
    );
    script.step(
        "ended",
        v,
        &share_acknowledge_request(id, group, -1, vec![]),
    );
    let deletes = || DeleteGroupsRequest {
        groups_names: vec![group.to_owned().into()],
        ..DeleteGroupsRequest::default()
    };
    script.step(&format!("shares-v{v}-not-empty"), 2, &deletes());
    script.step(
        &format!("shares-v{v}-not-empty"),
        0,
        &alter_offsets_request(group, TOPIC, 3),
    );
    script.step(
        &format!("shares-v{v}-not-empty"),
        0,
        &delete_offsets_request(group, TOPIC),
    );
    script.step(
        &format!("leave-v{v}"),
        1,
        &heartbeat_request(group, MEMBER, -1),
    );
    script.step(
        &format!("leave-again-v{v}"),
        1,
        &heartbeat_request(group, MEMBER, -1),
    );
    script.step(
        &format!("described-empty-v{v}"),
        1,
        &share_group_describe_request(&[group]),
    );
    if v == 2 {
        script.step(&format!("shares-v{v}-empty"), 2, &deletes());
    }
}

fn rejected_fetch_steps(script: &mut RequestScript, v: i16, group: &str) {
    type HeartbeatMutation = fn(&mut ShareFetchRequest<'static>);
    let changes: [(&str, HeartbeatMutation); 9] = [
        ("no-group", |request| request.group_id = None),
        ("no-member", |request| request.member_id = None),
        ("empty-member", |request| {
            request.member_id = Some("".into())
        }),
        ("long-member", |request| {
            request.member_id = Some("m".repeat(37).into())
        }),
        ("no-session", |request| request.share_session_epoch = 5),
        ("no-session-to-end", |request| {
            request.share_session_epoch = -1
        }),
        ("unknown-topic", |request| {
            request.topics[0].topic_id = Uuid(77)
        }),
        ("unknown-partition", |request| {
            request.topics[0].partitions[0].partition_index = 9
        }),
        ("says-at-once", |request| {
            let batch = share_fetch_request::AcknowledgementBatch {
                acknowledge_types: vec![1],
                ..share_fetch_request::AcknowledgementBatch::default()
            };
            request.topics[0].partitions[0]
                .acknowledgement_batches
                .push(batch);
        }),
    ];
    for (label, change) in changes {
        let mut request = share_fetch_request(script, group, 0);
        change(&mut request);
        script.step(label, v, &request);
    }
    script.step(
        "no-group",
        v,
        &ShareAcknowledgeRequest {
            group_id: None,
            ..share_acknowledge_request(Uuid(77), group, 1, vec![])
        },
    );
    script.step(
        "no-member",
        v,
        &ShareAcknowledgeRequest {
            member_id: None,
            ..share_acknowledge_request(Uuid(77), group, 1, vec![])
        },
    );
    let unknown_member = ShareAcknowledgeRequest {
        member_id: Some("nobody".into()),
        ..share_acknowledge_request(Uuid(77), group, 1, vec![])
    };
    script.step("no-session", v, &unknown_member);
}

fn share_group_describe_request(groups: &[&str]) -> ShareGroupDescribeRequest<'static> {
    let group_ids = groups
        .iter()
        .map(|group| (*group).to_owned().into())
        .collect();
    ShareGroupDescribeRequest {
        group_ids,
        ..ShareGroupDescribeRequest::default()
    }
}

fn describe_offsets_request(
    group: &str,
    topics: Option<&[(&str, &[i32])]>,
) -> DescribeShareGroupOffsetsRequest<'static> {
    let topic = |(name, partitions): &(&str, &[i32])| DescribeShareGroupOffsetsRequestTopic {
        topic_name: (*name).to_owned().into(),
        partitions: partitions.to_vec(),
        ..DescribeShareGroupOffsetsRequestTopic::default()
    };
    let group = DescribeShareGroupOffsetsRequestGroup {
        group_id: group.to_owned().into(),
        topics: topics.map(|topics| topics.iter().map(topic).collect()),
        ..DescribeShareGroupOffsetsRequestGroup::default()
    };
    DescribeShareGroupOffsetsRequest {
        groups: vec![group],
        ..DescribeShareGroupOffsetsRequest::default()
    }
}

fn alter_offsets_request(
    group: &str,
    topic: &str,
    start_offset: i64,
) -> AlterShareGroupOffsetsRequest<'static> {
    let partition = AlterShareGroupOffsetsRequestPartition {
        start_offset,
        ..Default::default()
    };
    let topic = AlterShareGroupOffsetsRequestTopic {
        topic_name: topic.to_owned().into(),
        partitions: vec![partition],
        ..AlterShareGroupOffsetsRequestTopic::default()
    };
    AlterShareGroupOffsetsRequest {
        group_id: group.to_owned().into(),
        topics: vec![topic],
        ..AlterShareGroupOffsetsRequest::default()
    }
}

fn delete_offsets_request(group: &str, topic: &str) -> DeleteShareGroupOffsetsRequest<'static> {
    let topic = DeleteShareGroupOffsetsRequestTopic {
        topic_name: topic.to_owned().into(),
        ..DeleteShareGroupOffsetsRequestTopic::default()
    };
    DeleteShareGroupOffsetsRequest {
        group_id: group.to_owned().into(),
        topics: vec![topic],
        ..DeleteShareGroupOffsetsRequest::default()
    }
}

/// Tests the share group offset APIs. When this runs, the group `shares-v1` has no members and is idle.
fn share_offset_steps(script: &mut RequestScript) {
    let group = "shares-v1";
    script.step_all_versions("all", |_| describe_offsets_request(group, None));
    script.step_all_versions("named", |_| {
        describe_offsets_request(group, Some(&[(TOPIC, &[0, 5]), ("no-such-topic", &[0])]))
    });
    script.step_all_versions("no-topics", |_| describe_offsets_request(group, Some(&[])));
    script.step_all_versions("unknown-group", |_| {
        describe_offsets_request("absent", None)
    });
    script.step_all_versions("unknown-group-named", |_| {
        describe_offsets_request("absent", Some(&[(TOPIC, &[0])]))
    });
    script.step_all_versions("classic", |_| describe_offsets_request("simple-v7", None));
    script.step_all_versions("none", |_| DescribeShareGroupOffsetsRequest::default());
    script.step_all_versions("altered", |_| alter_offsets_request(group, TOPIC, 7));
    script.step_all_versions("of-an-unknown-topic", |_| {
        alter_offsets_request(group, "no-such-topic", 7)
    });
    script.step_all_versions("of-a-classic-group", |_| {
        alter_offsets_request("simple-v7", TOPIC, 7)
    });
    script.step_all_versions("empty-group", |_| alter_offsets_request("", TOPIC, 7));
    script.step_all_versions("of-an-unknown-partition", |_| {
        let mut request = alter_offsets_request(group, TOPIC, 7);
        request.topics[0].partitions[0].partition_index = 9;
        request
    });
    script.step_all_versions("after-alter", |_| describe_offsets_request(group, None));
    script.step_all_versions("of-an-unknown-topic", |_| {
        delete_offsets_request(group, "no-such-topic")
    });
    script.step_all_versions("of-an-unknown-group", |_| {
        delete_offsets_request("absent", TOPIC)
    });
    script.step_all_versions("of-a-classic-group", |_| {
        delete_offsets_request("simple-v7", TOPIC)
    });
    script.step_all_versions("empty-group", |_| delete_offsets_request("", TOPIC));
    script.step_all_versions("forgotten", |_| delete_offsets_request(group, TOPIC));
    script.step_all_versions("forgotten-again", |_| delete_offsets_request(group, TOPIC));
    script.step_all_versions("after-delete", |_| describe_offsets_request(group, None));
}

type WriteRequest = m::write_share_group_state_request::WriteShareGroupStateRequest<'static>;

/// Builds a WriteShareGroupState request. `epochs` is the state epoch and the leader epoch.
fn write_share_state_request(
    topic_id: Uuid,
    epochs: [i32; 2],
    start_offset: i64,
    batches: &[(i64, i64, i8, i16)],
) -> WriteRequest {
    use m::write_share_group_state_request as r;
    let batches = batches
        .iter()
        .map(|(first, last, state, count)| r::StateBatch {
            first_offset: *first,
            last_offset: *last,
            delivery_state: *state,
            delivery_count: *count,
            ..r::StateBatch::default()
        });
    let partition = r::PartitionData {
        state_epoch: epochs[0],
        leader_epoch: epochs[1],
        start_offset,
        delivery_complete_count: 2,
        state_batches: batches.collect(),
        ..r::PartitionData::default()
    };
    let topic = r::WriteStateData {
        topic_id,
        partitions: vec![partition],
        ..Default::default()
    };
    r::WriteShareGroupStateRequest {
        group_id: "by-hand".into(),
        topics: vec![topic],
        ..Default::default()
    }
}

/// Tests the requests that brokers send to the share coordinator, using this run's topic ID and a group with no
/// members.
fn share_state_steps(script: &mut RequestScript) {
    let id = script.topic_id(TOPIC);
    let key = format!("by-hand:{id}:0");
    let found = FindCoordinatorRequest {
        key_type: 2,
        coordinator_keys: vec![key.into()],
        ..Default::default()
    };
    while script.send_unrecorded(6, &found, |response| response.coordinators[0].error_code) != 0 {}
    let summary = |topic_id, partition| {
        use m::read_share_group_state_summary_request as r;
        let partition = r::PartitionData {
            partition,
            ..r::PartitionData::default()
        };
        let topic = r::ReadStateSummaryData {
            topic_id,
            partitions: vec![partition],
            ..Default::default()
        };
        r::ReadShareGroupStateSummaryRequest {
            group_id: "by-hand".into(),
            topics: vec![topic],
            ..Default::default()
        }
    };
    let initialize = |topic_id, state_epoch, start_offset| {
        use m::initialize_share_group_state_request as r;
        let partition = r::PartitionData {
            state_epoch,
            start_offset,
            ..r::PartitionData::default()
        };
        let topic = r::InitializeStateData {
            topic_id,
            partitions: vec![partition],
            ..Default::default()
        };
        r::InitializeShareGroupStateRequest {
            group_id: "by-hand".into(),
            topics: vec![topic],
            ..Default::default()
        }
    };
    let read = |topic_id, leader_epoch| {
        use m::read_share_group_state_request as r;
        let partition = r::PartitionData {
            leader_epoch,
            ..r::PartitionData::default()
        };
        let topic = r::ReadStateData {
            topic_id,
            partitions: vec![partition],
            ..Default::default()
        };
        r::ReadShareGroupStateRequest {
            group_id: "by-hand".into(),
            topics: vec![topic],
            ..Default::default()
        }
    };
    let delete = |topic_id| {
        use m::delete_share_group_state_request as r;
        let topic = r::DeleteStateData {
            topic_id,
            partitions: vec![Default::default()],
            ..Default::default()
        };
        r::DeleteShareGroupStateRequest {
            group_id: "by-hand".into(),
            topics: vec![topic],
            ..Default::default()
        }
    };
    script.step_all_versions("before", |_| read(id, 0));
    script.step_all_versions("before", |_| summary(id, 0));
    script.step_all_versions("before", |_| write_share_state_request(id, [1, 0], 0, &[]));
    script.step_all_versions("before", |_| delete(id));
    script.step_all_versions("begins", |_| initialize(id, 3, 5));
    script.step_all_versions("begins-again", |_| initialize(id, 3, 6));
    script.step_all_versions("begins-earlier", |_| initialize(id, 2, 6));
    script.step_all_versions("of-no-topic", |_| initialize(Uuid(77), 3, 5));
    script.step_all_versions("of-no-topic", |_| read(Uuid(77), 0));
    script.step_all_versions("of-no-topic", |_| summary(Uuid(77), 0));
    script.step_all_versions("of-no-topic", |_| delete(Uuid(77)));
    script.step_all_versions("begun", |_| read(id, 1));
    script.step_all_versions("older-leader", |_| read(id, 0));
    script.step_all_versions("written", |_| {
        write_share_state_request(id, [3, 1], 5, &[(5, 6, 2, 1), (7, 9, 0, 2), (10, 12, 4, 5)])
    });
    script.step_all_versions("written-over", |_| {
        write_share_state_request(id, [3, 1], 7, &[(8, 8, 2, 3)])
    });
    script.step_all_versions("older-state", |_| {
        write_share_state_request(id, [2, 1], 7, &[])
    });
    script.step_all_versions("older-leader", |_| {
        write_share_state_request(id, [3, 0], 7, &[])
    });
    script.step_all_versions("newer-state", |_| {
        write_share_state_request(id, [4, 1], 7, &[])
    });
    script.step_all_versions("written", |_| read(id, 2));
    script.step_all_versions("written", |_| summary(id, 0));
    script.step_all_versions("unknown-partition", |_| summary(id, 9));
    script.step_all_versions("nothing", |_| {
        m::read_share_group_state_request::ReadShareGroupStateRequest::default()
    });
    script.step_all_versions("nothing", |_| {
        m::write_share_group_state_request::WriteShareGroupStateRequest::default()
    });
    script.step_all_versions("nothing", |_| {
        m::initialize_share_group_state_request::InitializeShareGroupStateRequest::default()
    });
    script.step_all_versions("nothing", |_| {
        m::delete_share_group_state_request::DeleteShareGroupStateRequest::default()
    });
    script.step_all_versions("nothing", |_| {
        m::read_share_group_state_summary_request::ReadShareGroupStateSummaryRequest::default()
    });
    script.step_all_versions("gone", |_| delete(id));
    script.step_all_versions("gone", |_| read(id, 2));
}
