//! Share groups (KIP-932): the lifecycle of a member that acquires and acknowledges records, group offsets, and share
//! coordinator requests.
//!
//! Each group has one member. The steps wait for work that Kafka does asynchronously, such as initializing a
//! partition's state.

use crate::batches::plain;
use crate::groups::{described, join};
use crate::read::{KEPT, append};
use crate::script::Script;
use protocol::messages as m;
use protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use protocol::messages::delete_groups_request::DeleteGroupsRequest;
use protocol::messages::delete_share_group_offsets_request::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequestTopic,
};
use protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
};
use protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use protocol::messages::share_acknowledge_request::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch, ShareAcknowledgeRequest,
};
use protocol::messages::share_fetch_request::{self, FetchPartition, FetchTopic, ForgottenTopic, ShareFetchRequest};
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

pub(crate) fn shares(script: &mut Script) {
    script.topic(TOPIC, 1, KEPT);
    // Offsets 0-11, three per batch.
    (0..4).for_each(|_| append(script, TOPIC, 0, plain(3)));
    // Set these first, because a coordinator learns of group configs with a short delay.
    (1..=2).for_each(|v| configure(script, &format!("shares-v{v}"), Some("earliest")));
    refused_entries(script);
    (1..=2).for_each(|v| life_of_a_member(script, v));
    script.all("unknown", |_| describe(&["absent"]));
    script.all("empty-name", |_| describe(&[""]));
    script.all("classic", |_| describe(&["simple-v7"]));
    script.all("none", |_| describe(&[]));
    offsets(script);
    states(script);
    (1..=2).for_each(|v| configure(script, &format!("shares-v{v}"), None));
}

/// Sets or deletes a group's `share.auto.offset.reset`.
fn configure(script: &mut Script, name: &str, reset: Option<&'static str>) {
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
    let request =
        IncrementalAlterConfigsRequest { resources: vec![resource], ..IncrementalAlterConfigsRequest::default() };
    script.look(1, &request, |response| assert_eq!(response.responses[0].error_code, 0, "{response:?}"));
}

fn beat(group: &str, member: &str, member_epoch: i32) -> ShareGroupHeartbeatRequest<'static> {
    ShareGroupHeartbeatRequest {
        group_id: group.to_owned().into(),
        member_id: member.to_owned().into(),
        member_epoch,
        ..ShareGroupHeartbeatRequest::default()
    }
}

fn entry(group: &str) -> ShareGroupHeartbeatRequest<'static> {
    ShareGroupHeartbeatRequest { subscribed_topic_names: Some(vec![TOPIC.into()]), ..beat(group, MEMBER, 0) }
}

fn refused_entries(script: &mut Script) {
    type Change = fn(&mut ShareGroupHeartbeatRequest<'static>);
    let changes: [(&str, Change); 10] = [
        ("empty-group", |asked| asked.group_id = "".into()),
        ("blank-group", |asked| asked.group_id = " ".into()),
        ("empty-member", |asked| asked.member_id = "".into()),
        ("blank-member", |asked| asked.member_id = " ".into()),
        ("long-member", |asked| asked.member_id = "m".repeat(37).into()),
        ("no-subscription", |asked| asked.subscribed_topic_names = None),
        ("empty-subscription", |asked| asked.subscribed_topic_names = Some(vec![])),
        ("empty-rack", |asked| asked.rack_id = Some("".into())),
        ("odd-epoch", |asked| asked.member_epoch = -2),
        ("of-a-classic-group", |asked| asked.group_id = "simple-v7".into()),
    ];
    for (label, change) in changes {
        script.all(label, |_| {
            let mut asked = entry("shares-refused");
            change(&mut asked);
            asked
        });
    }
}

/// Joins and waits until the topic is assigned. Returns the member epoch.
fn enter(script: &mut Script, group: &str) -> i32 {
    let (mut epoch, mut has_all) = (0, false);
    // Kafka's coordinator may be temporarily unavailable after rejecting a request.
    let is_moving = |code: i16| [14, 15, 16].contains(&code);
    while !has_all {
        let asked = if epoch == 0 { entry(group) } else { beat(group, MEMBER, epoch) };
        (epoch, has_all) = script.look(1, &asked, |response| {
            assert!(response.error_code == 0 || is_moving(response.error_code), "{response:?}");
            let given = response.assignment.as_ref();
            let has_all = given.is_some_and(|given| !given.topic_partitions.is_empty());
            (if response.error_code == 0 { response.member_epoch } else { epoch }, has_all)
        });
    }
    epoch
}

/// Builds a non-waiting fetch.
fn fetch(script: &Script, group: &str, share_session_epoch: i32) -> ShareFetchRequest<'static> {
    let partition = FetchPartition::default();
    let topic = FetchTopic { topic_id: script.id(TOPIC), partitions: vec![partition], ..FetchTopic::default() };
    ShareFetchRequest {
        group_id: Some(group.to_owned().into()),
        member_id: Some(MEMBER.into()),
        share_session_epoch,
        max_wait_ms: 0,
        min_bytes: 0,
        max_bytes: 1 << 20,
        max_records: 500,
        batch_size: 500,
        topics: if share_session_epoch == 0 { vec![topic] } else { vec![] },
        ..ShareFetchRequest::default()
    }
}

fn records(response: &ShareFetchResponse<'_>) -> String {
    let mut out = String::new();
    for partition in response.responses.iter().flat_map(|topic| &topic.partitions) {
        let Records::Bytes(bytes) = &partition.records else { continue };
        for batch in Batches::new(bytes) {
            let Ok(batch) = batch else {
                out.push_str(" | a part of a batch");
                continue;
            };
            out.push_str(&format!(" | offsets {}-{}", batch.header.base_offset.0, batch.header.last_offset().0));
        }
    }
    out
}

fn said(first_offset: i64, last_offset: i64, acknowledge_types: &[i8]) -> AcknowledgementBatch {
    AcknowledgementBatch {
        first_offset,
        last_offset,
        acknowledge_types: acknowledge_types.to_vec(),
        ..AcknowledgementBatch::default()
    }
}

fn acknowledge(
    topic_id: Uuid,
    group: &str,
    epoch: i32,
    batches: Vec<AcknowledgementBatch>,
) -> ShareAcknowledgeRequest<'static> {
    let partition = AcknowledgePartition { acknowledgement_batches: batches, ..AcknowledgePartition::default() };
    let topic = AcknowledgeTopic { topic_id, partitions: vec![partition], ..AcknowledgeTopic::default() };
    ShareAcknowledgeRequest {
        group_id: Some(group.to_owned().into()),
        member_id: Some(MEMBER.into()),
        share_session_epoch: epoch,
        topics: vec![topic],
        ..ShareAcknowledgeRequest::default()
    }
}

fn life_of_a_member(script: &mut Script, v: i16) {
    let group = format!("shares-v{v}");
    let epoch = enter(script, &group);
    if v == 1 {
        script.one("beat-without-change", 1, &beat(&group, MEMBER, epoch));
        script.one("older-epoch", 1, &beat(&group, MEMBER, epoch - 1));
        script.one("later-epoch", 1, &beat(&group, MEMBER, epoch + 7));
        script.one("unknown-member", 1, &beat(&group, "nobody", epoch));
        script.one("unknown-group", 1, &beat("absent", MEMBER, epoch));
        script.one("described", 1, &describe(&[&group]));
        script.one("share-described", 6, &described(&[&group]));
        script.one("share-join", 9, &join(&group, ""));
    }
    fetches_refused(script, v, &group);
    let patient = ShareFetchRequest { max_wait_ms: 30_000, min_bytes: 1, max_records: 4, ..fetch(script, &group, 0) };
    script.one_with("first", v, &patient, records);
    script.one_with("epoch-again", v, &fetch(script, &group, 0), records);
    let id = script.id(TOPIC);
    let mut epoch = 0;
    let mut next = || {
        epoch += 1;
        epoch
    };
    // All twelve records are now acquired.
    let steps: [(&str, Vec<AcknowledgementBatch>); 14] = [
        ("accepts", vec![said(0, 1, &[1])]),
        ("accepts-again", vec![said(0, 1, &[1])]),
        ("says-of-each", vec![said(2, 4, &[1, 2, 3])]),
        ("first-after-last", vec![said(6, 5, &[1])]),
        ("out-of-order", vec![said(7, 8, &[1]), said(5, 5, &[1])]),
        ("says-nothing", vec![said(5, 5, &[])]),
        ("says-too-much", vec![said(5, 5, &[1, 1])]),
        ("says-too-little", vec![said(5, 8, &[1, 1])]),
        ("type-5", vec![said(5, 5, &[5])]),
        ("type-negative", vec![said(5, 5, &[-1])]),
        ("renews-without-saying-so", vec![said(5, 5, &[4])]),
        ("never-delivered", vec![said(90, 95, &[1])]),
        ("gap", vec![said(5, 5, &[0])]),
        ("no-batches", vec![]),
    ];
    for (label, batches) in steps {
        script.one(label, v, &acknowledge(id, &group, next(), batches));
    }
    script.one("unknown-topic", v, &acknowledge(Uuid(77), &group, next(), vec![said(6, 6, &[1])]));
    let mut elsewhere = acknowledge(id, &group, next(), vec![said(6, 6, &[1])]);
    elsewhere.topics[0].partitions[0].partition_index = 9;
    script.one("unknown-partition", v, &elsewhere);
    script.one("epoch-0", v, &acknowledge(id, &group, 0, vec![]));
    script.one("wrong-epoch", v, &acknowledge(id, &group, 99, vec![]));
    if v == 2 {
        let renews =
            ShareAcknowledgeRequest { is_renew_ack: true, ..acknowledge(id, &group, next(), vec![said(6, 6, &[4])]) };
        script.one("renews", v, &renews);
    }
    script.one_with("released", v, &fetch(script, &group, next()), records);
    script.one_with("nothing-new", v, &fetch(script, &group, next()), records);
    says_with_a_fetch(script, v, &group, &mut epoch);
    leaves(script, v, &group);
}

fn says_with_a_fetch(script: &mut Script, v: i16, group: &str, epoch: &mut i32) {
    let id = script.id(TOPIC);
    let mut next = || {
        *epoch += 1;
        *epoch
    };
    let with_words = |script: &Script, epoch, batches: Vec<AcknowledgementBatch>| {
        let batches = batches.into_iter().map(|batch| share_fetch_request::AcknowledgementBatch {
            first_offset: batch.first_offset,
            last_offset: batch.last_offset,
            acknowledge_types: batch.acknowledge_types,
            ..share_fetch_request::AcknowledgementBatch::default()
        });
        let partition = FetchPartition { acknowledgement_batches: batches.collect(), ..FetchPartition::default() };
        let topic = FetchTopic { topic_id: id, partitions: vec![partition], ..FetchTopic::default() };
        ShareFetchRequest { topics: vec![topic], ..fetch(script, group, epoch) }
    };
    let released = with_words(script, next(), vec![said(3, 3, &[1]), said(6, 8, &[2])]);
    script.one_with("releases-and-fetches", v, &released, records);
    let wrong = with_words(script, next(), vec![said(0, 0, &[1])]);
    script.one_with("accepts-what-is-done-and-fetches", v, &wrong, records);
    if v == 2 {
        let renews = ShareFetchRequest { is_renew_ack: true, ..with_words(script, next(), vec![said(9, 9, &[4])]) };
        script.one("renews-and-fetches", v, &renews);
        let nothing = ShareFetchRequest { max_bytes: 0, max_records: 0, ..renews };
        script.one("renews", v, &nothing);
    }
    let forgets = ForgottenTopic { topic_id: id, partitions: vec![0], ..ForgottenTopic::default() };
    let epoch = if v == 2 { *epoch } else { next() };
    let forgets = ShareFetchRequest { forgotten_topics_data: vec![forgets], ..fetch(script, group, epoch) };
    script.one_with("forgets", v, &forgets, records);
}

fn leaves(script: &mut Script, v: i16, group: &str) {
    let id = script.id(TOPIC);
    script.one(&format!("reads-v{v}"), 1, &offsets_of(group, Some(&[(TOPIC, &[0, 5])])));
    script.look(v, &acknowledge(id, group, -1, vec![]), |response| assert_eq!(response.error_code, 0));
    script.one("ended", v, &acknowledge(id, group, -1, vec![]));
    let deletes =
        || DeleteGroupsRequest { groups_names: vec![group.to_owned().into()], ..DeleteGroupsRequest::default() };
    script.one(&format!("shares-v{v}-not-empty"), 2, &deletes());
    script.one(&format!("shares-v{v}-not-empty"), 0, &alter(group, TOPIC, 3));
    script.one(&format!("shares-v{v}-not-empty"), 0, &forget(group, TOPIC));
    script.one(&format!("leave-v{v}"), 1, &beat(group, MEMBER, -1));
    script.one(&format!("leave-again-v{v}"), 1, &beat(group, MEMBER, -1));
    script.one(&format!("described-empty-v{v}"), 1, &describe(&[group]));
    if v == 2 {
        script.one(&format!("shares-v{v}-empty"), 2, &deletes());
    }
}

fn fetches_refused(script: &mut Script, v: i16, group: &str) {
    type Change = fn(&mut ShareFetchRequest<'static>);
    let changes: [(&str, Change); 9] = [
        ("no-group", |asked| asked.group_id = None),
        ("no-member", |asked| asked.member_id = None),
        ("empty-member", |asked| asked.member_id = Some("".into())),
        ("long-member", |asked| asked.member_id = Some("m".repeat(37).into())),
        ("no-session", |asked| asked.share_session_epoch = 5),
        ("no-session-to-end", |asked| asked.share_session_epoch = -1),
        ("unknown-topic", |asked| asked.topics[0].topic_id = Uuid(77)),
        ("unknown-partition", |asked| asked.topics[0].partitions[0].partition_index = 9),
        ("says-at-once", |asked| {
            let batch = share_fetch_request::AcknowledgementBatch {
                acknowledge_types: vec![1],
                ..share_fetch_request::AcknowledgementBatch::default()
            };
            asked.topics[0].partitions[0].acknowledgement_batches.push(batch);
        }),
    ];
    for (label, change) in changes {
        let mut asked = fetch(script, group, 0);
        change(&mut asked);
        script.one(label, v, &asked);
    }
    script.one("no-group", v, &ShareAcknowledgeRequest { group_id: None, ..acknowledge(Uuid(77), group, 1, vec![]) });
    script.one("no-member", v, &ShareAcknowledgeRequest { member_id: None, ..acknowledge(Uuid(77), group, 1, vec![]) });
    let nobody =
        ShareAcknowledgeRequest { member_id: Some("nobody".into()), ..acknowledge(Uuid(77), group, 1, vec![]) };
    script.one("no-session", v, &nobody);
}

fn describe(groups: &[&str]) -> ShareGroupDescribeRequest<'static> {
    let group_ids = groups.iter().map(|group| (*group).to_owned().into()).collect();
    ShareGroupDescribeRequest { group_ids, ..ShareGroupDescribeRequest::default() }
}

fn offsets_of(group: &str, topics: Option<&[(&str, &[i32])]>) -> DescribeShareGroupOffsetsRequest<'static> {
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
    DescribeShareGroupOffsetsRequest { groups: vec![group], ..DescribeShareGroupOffsetsRequest::default() }
}

fn alter(group: &str, topic: &str, start_offset: i64) -> AlterShareGroupOffsetsRequest<'static> {
    let partition = AlterShareGroupOffsetsRequestPartition { start_offset, ..Default::default() };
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

fn forget(group: &str, topic: &str) -> DeleteShareGroupOffsetsRequest<'static> {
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

/// Tests the share group offset APIs. By now `shares-v1` is empty and idle.
fn offsets(script: &mut Script) {
    let group = "shares-v1";
    script.all("all", |_| offsets_of(group, None));
    script.all("named", |_| offsets_of(group, Some(&[(TOPIC, &[0, 5]), ("no-such-topic", &[0])])));
    script.all("no-topics", |_| offsets_of(group, Some(&[])));
    script.all("unknown-group", |_| offsets_of("absent", None));
    script.all("unknown-group-named", |_| offsets_of("absent", Some(&[(TOPIC, &[0])])));
    script.all("classic", |_| offsets_of("simple-v7", None));
    script.all("none", |_| DescribeShareGroupOffsetsRequest::default());
    script.all("altered", |_| alter(group, TOPIC, 7));
    script.all("of-an-unknown-topic", |_| alter(group, "no-such-topic", 7));
    script.all("of-a-classic-group", |_| alter("simple-v7", TOPIC, 7));
    script.all("empty-group", |_| alter("", TOPIC, 7));
    script.all("of-an-unknown-partition", |_| {
        let mut asked = alter(group, TOPIC, 7);
        asked.topics[0].partitions[0].partition_index = 9;
        asked
    });
    script.all("after-alter", |_| offsets_of(group, None));
    script.all("of-an-unknown-topic", |_| forget(group, "no-such-topic"));
    script.all("of-an-unknown-group", |_| forget("absent", TOPIC));
    script.all("of-a-classic-group", |_| forget("simple-v7", TOPIC));
    script.all("empty-group", |_| forget("", TOPIC));
    script.all("forgotten", |_| forget(group, TOPIC));
    script.all("forgotten-again", |_| forget(group, TOPIC));
    script.all("after-delete", |_| offsets_of(group, None));
}

type WriteRequest = m::write_share_group_state_request::WriteShareGroupStateRequest<'static>;

/// Builds a WriteShareGroupState request. `epochs` is the state epoch and the leader epoch.
fn write(topic_id: Uuid, epochs: [i32; 2], start_offset: i64, batches: &[(i64, i64, i8, i16)]) -> WriteRequest {
    use m::write_share_group_state_request as r;
    let batches = batches.iter().map(|(first, last, state, count)| r::StateBatch {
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
    let topic = r::WriteStateData { topic_id, partitions: vec![partition], ..Default::default() };
    r::WriteShareGroupStateRequest { group_id: "by-hand".into(), topics: vec![topic], ..Default::default() }
}

/// Tests the requests that brokers send to the share coordinator, using this run's topic ID and a group with no
/// members.
fn states(script: &mut Script) {
    let id = script.id(TOPIC);
    let key = format!("by-hand:{id}:0");
    let found = FindCoordinatorRequest { key_type: 2, coordinator_keys: vec![key.into()], ..Default::default() };
    while script.look(6, &found, |response| response.coordinators[0].error_code) != 0 {}
    let summary = |topic_id, partition| {
        use m::read_share_group_state_summary_request as r;
        let partition = r::PartitionData { partition, ..r::PartitionData::default() };
        let topic = r::ReadStateSummaryData { topic_id, partitions: vec![partition], ..Default::default() };
        r::ReadShareGroupStateSummaryRequest { group_id: "by-hand".into(), topics: vec![topic], ..Default::default() }
    };
    let initialize = |topic_id, state_epoch, start_offset| {
        use m::initialize_share_group_state_request as r;
        let partition = r::PartitionData { state_epoch, start_offset, ..r::PartitionData::default() };
        let topic = r::InitializeStateData { topic_id, partitions: vec![partition], ..Default::default() };
        r::InitializeShareGroupStateRequest { group_id: "by-hand".into(), topics: vec![topic], ..Default::default() }
    };
    let read = |topic_id, leader_epoch| {
        use m::read_share_group_state_request as r;
        let partition = r::PartitionData { leader_epoch, ..r::PartitionData::default() };
        let topic = r::ReadStateData { topic_id, partitions: vec![partition], ..Default::default() };
        r::ReadShareGroupStateRequest { group_id: "by-hand".into(), topics: vec![topic], ..Default::default() }
    };
    let delete = |topic_id| {
        use m::delete_share_group_state_request as r;
        let topic = r::DeleteStateData { topic_id, partitions: vec![Default::default()], ..Default::default() };
        r::DeleteShareGroupStateRequest { group_id: "by-hand".into(), topics: vec![topic], ..Default::default() }
    };
    script.all("before", |_| read(id, 0));
    script.all("before", |_| summary(id, 0));
    script.all("before", |_| write(id, [1, 0], 0, &[]));
    script.all("before", |_| delete(id));
    script.all("begins", |_| initialize(id, 3, 5));
    script.all("begins-again", |_| initialize(id, 3, 6));
    script.all("begins-earlier", |_| initialize(id, 2, 6));
    script.all("of-no-topic", |_| initialize(Uuid(77), 3, 5));
    script.all("of-no-topic", |_| read(Uuid(77), 0));
    script.all("of-no-topic", |_| summary(Uuid(77), 0));
    script.all("of-no-topic", |_| delete(Uuid(77)));
    script.all("begun", |_| read(id, 1));
    script.all("older-leader", |_| read(id, 0));
    script.all("written", |_| write(id, [3, 1], 5, &[(5, 6, 2, 1), (7, 9, 0, 2), (10, 12, 4, 5)]));
    script.all("written-over", |_| write(id, [3, 1], 7, &[(8, 8, 2, 3)]));
    script.all("older-state", |_| write(id, [2, 1], 7, &[]));
    script.all("older-leader", |_| write(id, [3, 0], 7, &[]));
    script.all("newer-state", |_| write(id, [4, 1], 7, &[]));
    script.all("written", |_| read(id, 2));
    script.all("written", |_| summary(id, 0));
    script.all("unknown-partition", |_| summary(id, 9));
    script.all("nothing", |_| m::read_share_group_state_request::ReadShareGroupStateRequest::default());
    script.all("nothing", |_| m::write_share_group_state_request::WriteShareGroupStateRequest::default());
    script.all("nothing", |_| m::initialize_share_group_state_request::InitializeShareGroupStateRequest::default());
    script.all("nothing", |_| m::delete_share_group_state_request::DeleteShareGroupStateRequest::default());
    script.all("nothing", |_| m::read_share_group_state_summary_request::ReadShareGroupStateSummaryRequest::default());
    script.all("gone", |_| delete(id));
    script.all("gone", |_| read(id, 2));
}
