//! The share group requests of the authorization test. They use three groups:
//!
//! - `own.share` has a member that subscribes to the topics `own` and `other`.
//! - `own.share2` is used to acquire records.
//! - `own.share3` has offsets but no members.

use super::requests::{AuthorizationProbe, TestResources};
use crate::script::RequestScript;
use protocol::messages as m;
use protocol::messages::alter_share_group_offsets_request as alter;
use protocol::messages::describe_share_group_offsets_request as describe;
use protocol::messages::share_acknowledge_request as acknowledge;
use protocol::messages::share_fetch_request as fetch;
use protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use std::borrow::Cow;

const TOPICS: [&str; 4] = ["own", "own.missing", "other", "other.missing"];
const OWN_AND_OTHER: [&str; 2] = ["own", "other"];

/// Shorthand for `Default::default`.
fn default<T: Default>() -> T {
    T::default()
}

fn to_cows(names: &[&'static str]) -> Vec<Cow<'static, str>> {
    names.iter().map(|name| Cow::Borrowed(*name)).collect()
}

/// Creates the share groups.
pub(super) fn create_groups(admin: &mut RequestScript) {
    // Partitions are assigned once the share coordinator has initialized them.
    for group in ["own.share", "own.share2"] {
        let joins = join_request(group, "stay", &OWN_AND_OTHER);
        let assigned =
            |response: &m::share_group_heartbeat_response::ShareGroupHeartbeatResponse<'_>| {
                assert_eq!(response.error_code, 0, "{response:?}");
                response
                    .assignment
                    .as_ref()
                    .map_or(0, |assignment| assignment.topic_partitions.len())
            };
        while admin.send_unrecorded(1, &joins, assigned) < OWN_AND_OTHER.len() {}
    }
    reset_offsets(admin);
}

/// Resets the offsets of the share group `own.share3` to the start of both test topics.
pub(super) fn reset_offsets(admin: &mut RequestScript) {
    admin.send_unrecorded(0, &alter_offsets_request(&OWN_AND_OTHER), |response| {
        let partitions = response
            .responses
            .iter()
            .flat_map(|topic| &topic.partitions);
        assert!(
            partitions.into_iter().all(|one| one.error_code == 0),
            "{response:?}"
        );
    });
}

fn join_request(
    group: &'static str,
    member: &'static str,
    topics: &[&'static str],
) -> ShareGroupHeartbeatRequest<'static> {
    ShareGroupHeartbeatRequest {
        group_id: group.into(),
        member_id: member.into(),
        subscribed_topic_names: Some(to_cows(topics)),
        ..default()
    }
}

fn alter_offsets_request(topics: &[&'static str]) -> alter::AlterShareGroupOffsetsRequest<'static> {
    let partition = alter::AlterShareGroupOffsetsRequestPartition::default();
    let topic = |name: &&'static str| alter::AlterShareGroupOffsetsRequestTopic {
        topic_name: (*name).into(),
        partitions: vec![partition.clone()],
        ..default()
    };
    alter::AlterShareGroupOffsetsRequest {
        group_id: "own.share3".into(),
        topics: topics.iter().map(topic).collect(),
        ..default()
    }
}

fn share_fetch_request(world: &TestResources) -> fetch::ShareFetchRequest<'static> {
    let topic = |name: &&str| fetch::FetchTopic {
        topic_id: world.topic_id(name),
        partitions: vec![default()],
        ..default()
    };
    fetch::ShareFetchRequest {
        group_id: Some("own.share2".into()),
        member_id: Some("taker".into()),
        max_bytes: 1 << 20,
        max_records: 10,
        batch_size: 10,
        topics: OWN_AND_OTHER.iter().map(topic).collect(),
        ..default()
    }
}

fn describe_offsets_request(
    group: &'static str,
    topics: Option<&[&'static str]>,
) -> describe::DescribeShareGroupOffsetsRequestGroup<'static> {
    let topic = |name: &&'static str| describe::DescribeShareGroupOffsetsRequestTopic {
        topic_name: (*name).into(),
        partitions: vec![0],
        ..default()
    };
    let topics = topics.map(|topics| topics.iter().map(topic).collect());
    describe::DescribeShareGroupOffsetsRequestGroup {
        group_id: group.into(),
        topics,
        ..default()
    }
}

/// Returns the function that sends the request of a test case. The test case that fetches from an unknown topic is
/// skipped, because Kafka fails on that request.
#[rustfmt::skip] // One line per request is easier to read.
pub(super) fn probe_for(api: &str, request: &str) -> Option<AuthorizationProbe> {
    let question: AuthorizationProbe = match (api, request) {
        ("ShareGroupHeartbeat", _) => |w, o| o.send(w, 1, &join_request("own.share2", "taker", &["own"])),
        ("ShareGroupDescribe", _) => |w, o| {
            let group_ids = to_cows(&["own.share", "own.missing", "other"]);
            o.send(w, 1, &m::share_group_describe_request::ShareGroupDescribeRequest { group_ids, include_authorized_operations: true, ..default() })
        },
        ("ShareFetch", "") => |w, o| o.send(w, 2, &share_fetch_request(o)),
        ("ShareAcknowledge", _) => |w, o| {
            o.send(w, 2, &share_fetch_request(o));
            let batch = acknowledge::AcknowledgementBatch { first_offset: 1 << 40, last_offset: 1 << 40, acknowledge_types: vec![1], ..default() };
            let partition = acknowledge::AcknowledgePartition { acknowledgement_batches: vec![batch], ..default() };
            let topic = |name: &&str| acknowledge::AcknowledgeTopic { topic_id: o.topic_id(name), partitions: vec![partition.clone()], ..default() };
            let (group_id, member_id) = (Some("own.share2".into()), Some("taker".into()));
            let result = o.send(w, 2, &acknowledge::ShareAcknowledgeRequest { group_id, member_id, share_session_epoch: 1, topics: OWN_AND_OTHER.iter().map(topic).collect(), ..default() });
            // Treat these two errors as equal. Which one occurs depends on the records that are in flight, not on ACLs.
            result.replace("INVALID_RECORD_STATE", "INVALID_REQUEST")
        },
        ("DescribeShareGroupOffsets", "by name") => |w, o| {
            let groups = vec![describe_offsets_request("own.share3", Some(&TOPICS)), describe_offsets_request("other", Some(&[]))];
            o.send(w, 1, &describe::DescribeShareGroupOffsetsRequest { groups, ..default() })
        },
        ("DescribeShareGroupOffsets", _) => |w, o| o.send(w, 1, &describe::DescribeShareGroupOffsetsRequest { groups: vec![describe_offsets_request("own.share3", None)], ..default() }),
        ("AlterShareGroupOffsets", _) => |w, o| o.send(w, 0, &alter_offsets_request(&TOPICS)),
        ("DeleteShareGroupOffsets", _) => |w, o| {
            use m::delete_share_group_offsets_request as r;
            let topic = |name: &&'static str| r::DeleteShareGroupOffsetsRequestTopic { topic_name: (*name).into(), ..default() };
            o.send(w, 0, &r::DeleteShareGroupOffsetsRequest { group_id: "own.share3".into(), topics: TOPICS.iter().map(topic).collect(), ..default() })
        },
        ("InitializeShareGroupState", _) => |w, o| {
            use m::initialize_share_group_state_request as r;
            let topic = r::InitializeStateData { topic_id: o.topic_id("own"), partitions: vec![default()], ..default() };
            o.send(w, 0, &r::InitializeShareGroupStateRequest { group_id: "own".into(), topics: vec![topic], ..default() })
        },
        ("ReadShareGroupState", _) => |w, o| {
            use m::read_share_group_state_request as r;
            let topic = r::ReadStateData { topic_id: o.topic_id("own"), partitions: vec![default()], ..default() };
            o.send(w, 0, &r::ReadShareGroupStateRequest { group_id: "own".into(), topics: vec![topic], ..default() })
        },
        ("WriteShareGroupState", _) => |w, o| {
            use m::write_share_group_state_request as r;
            let topic = r::WriteStateData { topic_id: o.topic_id("own"), partitions: vec![default()], ..default() };
            o.send(w, 1, &r::WriteShareGroupStateRequest { group_id: "own".into(), topics: vec![topic], ..default() })
        },
        ("ReadShareGroupStateSummary", _) => |w, o| {
            use m::read_share_group_state_summary_request as r;
            let topic = r::ReadStateSummaryData { topic_id: o.topic_id("own"), partitions: vec![default()], ..default() };
            o.send(w, 1, &r::ReadShareGroupStateSummaryRequest { group_id: "own".into(), topics: vec![topic], ..default() })
        },
        ("DeleteShareGroupState", _) => |w, o| {
            use m::delete_share_group_state_request as r;
            let topic = r::DeleteStateData { topic_id: o.topic_id("own"), partitions: vec![default()], ..default() };
            o.send(w, 0, &r::DeleteShareGroupStateRequest { group_id: "own".into(), topics: vec![topic], ..default() })
        },
        _ => return None,
    };
    Some(question)
}
